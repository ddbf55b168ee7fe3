//! Checks that the documents and anchors that comments cite exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::findings::Finding;

const STEPS_DOCUMENT: &str = "docs/classification.md";
const WAYPOINT_DOCUMENT: &str = "docs/ambient.md";
const TRAPS_DOCUMENT: &str = "docs/kernel.md";

/// The documents of the repository with their anchors. The code may cite only these.
pub(super) struct CitedDocuments {
    anchors: BTreeMap<PathBuf, BTreeSet<String>>,
}

impl CitedDocuments {
    pub(super) fn new<'t>(files: impl Iterator<Item = (&'t Path, &'t str)>) -> Self {
        let documents = files.filter(|(path, _)| path.extension().is_some_and(|end| end == "md"));
        Self { anchors: documents.map(|(path, text)| (path.to_owned(), anchors_in(text))).collect() }
    }

    /// Returns a finding for each comment in a Rust file that cites a missing document or anchor.
    pub(super) fn findings(&self, file: &Path, text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (number, line) in text.lines().enumerate() {
            let comment = line.trim_start().strip_prefix("//").unwrap_or_default();
            for (document, anchor) in citations_in(comment) {
                let known = self.anchors.get(Path::new(&document));
                if !known.is_some_and(|anchors| anchor.is_empty() || anchors.contains(&anchor)) {
                    let anchor = if anchor.is_empty() { anchor } else { format!("#{anchor}") };
                    findings.push(Finding::new(file, number + 1, format!("`{document}{anchor}` does not exist")));
                }
            }
        }
        findings
    }
}

/// Returns the documents and anchors that a comment cites.
///
/// A citation has one of three forms. A path in backticks cites a document directly. The words "trap 7" or "Trap 7"
/// cite a row of the table in `docs/kernel.md`. A name such as "S1" or "D1" cites a decision in
/// `docs/classification.md`, and "W1" one in `docs/ambient.md`.
fn citations_in(comment: &str) -> Vec<(String, String)> {
    let mut citations = Vec::new();
    for quoted in comment.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("docs/")) {
        let (document, anchor) = quoted.split_once('#').unwrap_or((quoted, ""));
        citations.push((document.to_owned(), anchor.to_owned()));
    }
    let words: Vec<&str> =
        comment.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    for pair in words.windows(2) {
        if matches!(pair[0], "trap" | "Trap") && pair[1].bytes().all(|byte| byte.is_ascii_digit()) {
            citations.push((TRAPS_DOCUMENT.to_owned(), format!("trap-{}", pair[1])));
        }
    }
    let is_step = |word: &&&str| word.len() == 2 && matches!(word.as_bytes(), [b'S' | b'D' | b'W', b'0'..=b'9']);
    let document = |step: &str| if step.starts_with('W') { WAYPOINT_DOCUMENT } else { STEPS_DOCUMENT };
    citations.extend(words.iter().filter(is_step).map(|step| (document(step).to_owned(), step.to_lowercase())));
    citations
}

/// Returns the anchors of a document: explicit ones and those of headings.
fn anchors_in(text: &str) -> BTreeSet<String> {
    let written = text.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next()).map(str::to_owned);
    let headings = text.lines().filter_map(|line| line.strip_prefix('#')).map(|line| {
        let words = line.trim_start_matches('#').trim().to_lowercase();
        words
            .chars()
            .filter_map(|c| match c {
                ' ' => Some('-'),
                c if c.is_alphanumeric() || c == '-' => Some(c),
                _ => None,
            })
            .collect()
    });
    written.chain(headings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_citations_without_target() {
        let documents = [
            (Path::new("docs/classification.md"), "## Facts\n<a id=\"s1\"></a>\n### S1: captured?\n"),
            (Path::new("docs/kernel.md"), "| <a id=\"trap-7\"></a>7 |"),
        ];
        let references = CitedDocuments::new(documents.into_iter());
        let found = |line: &str| references.findings(Path::new("a.rs"), line).len();
        for exists in
            ["/// S1", "/// As `docs/classification.md#facts` has it (trap 7).", "let s = \"S9\";", "// RFC 9110"]
        {
            assert_eq!(found(exists), 0, "{exists}");
        }
        for wrong in ["/// S9", "// trap 8", "/// `docs/gone.md`", "/// `docs/kernel.md#gone`"] {
            assert_eq!(found(wrong), 1, "{wrong}");
        }
    }

    #[test]
    fn checks_capitalized_traps_and_the_steps_of_a_waypoint() {
        let documents = [
            (Path::new("docs/ambient.md"), "- <a id=\"w1\"></a>**W1: Which filter chain matches?**"),
            (Path::new("docs/kernel.md"), "| <a id=\"trap-7\"></a>7 |"),
        ];
        let references = CitedDocuments::new(documents.into_iter());
        let findings = references.findings(Path::new("a.rs"), "// Trap 7\n// Trap 8\n// W1\n// W9\n");
        assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [2, 4]);
    }
}
