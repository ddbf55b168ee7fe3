//! The gaps of an answer, as lines of text.

use std::collections::BTreeMap;
use tracer_api::Gap;

/// The largest number of gaps with one code that a text shows.
const MAX_PER_CODE: usize = 5;

/// Returns a line for the first gaps of each code, and one that counts its other gaps.
pub(super) fn list_gaps(gaps: &[Gap]) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut lines = Vec::new();
    for gap in gaps {
        let count = counts.entry(&gap.code).or_default();
        *count += 1;
        lines.extend((*count <= MAX_PER_CODE).then(|| gap.to_string()));
    }
    let crowded = counts.into_iter().filter(|(_, count)| *count > MAX_PER_CODE);
    lines.extend(crowded.map(|(code, count)| format!("gap ({code}): {} more; see -o json", count - MAX_PER_CODE)));
    lines
}
