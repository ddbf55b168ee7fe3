//! Reports each flaw of the facts once: as a gap of the answer, or else as a warning after it.

use std::collections::BTreeMap;
use std::ops::Bound;
use tracer_api::Gap;
use tracer_istio::mesh::facts::Delta;
use tracer_objects::{FactsRemark, FactsReport, Mistake};
use tracing::warn;

/// The schema and the decoder describe a wrong type alike up to these words.
const WRONG_TYPE: &str = " has the wrong type";

/// The flaws of the facts that no answer has shown yet.
///
/// They are printed when this value is dropped, so a command that fails reports them too. An unreadable object is
/// often the reason why a name is not found.
#[derive(Debug, Default)]
pub struct FactsWarnings {
    /// The position and the text of each warning, by the words that it shares with the gap for the same flaw.
    pending: BTreeMap<String, (usize, String)>,
    /// The mistakes in files, by the words with which the simulation reports them. It knows neither line nor correction.
    mistakes: BTreeMap<String, Mistake>,
}

impl FactsWarnings {
    /// Adds the probable mistakes in files, and logs the rest of the report, which no answer repeats.
    pub(super) fn add_report(&mut self, report: &FactsReport) {
        let mut remarks = Vec::new();
        for remark in &report.remarks {
            match remark {
                FactsRemark::NoPorts(_) | FactsRemark::NoIp(_) => remarks.push(remark.clone()),
                FactsRemark::Mistake(mistake @ Mistake { object, field, why, .. }) => {
                    self.add(locate_flaw(mistake), remark.to_string());
                    // The simulation names a setting of Istio without the ConfigMap's key.
                    let field = field.strip_prefix("data.mesh.").unwrap_or(field);
                    let words = if why.contains(WRONG_TYPE) {
                        format!("{object}: {field}{WRONG_TYPE}")
                    } else {
                        format!("{object} sets {field}, which this version does not know")
                    };
                    self.mistakes.insert(words, mistake.clone());
                }
                _ => self.add(remark.to_string(), remark.to_string()),
            }
        }
        FactsReport { objects: report.objects, unknown_kinds: report.unknown_kinds.clone(), remarks }.log();
    }

    /// Adds the objects that were left out, and the values that this version cannot read.
    pub(super) fn add_unread(&mut self, left_out: impl Iterator<Item = String>, deltas: &[Delta]) {
        for why in left_out {
            let text = format!("facts: {why}");
            self.add(why, text);
        }
        for unread in deltas.iter().filter_map(Delta::unread) {
            for value in &unread.values {
                let flaw = format!("{}: {value}", unread.object);
                if find_start(&self.mistakes, &flaw).is_none() {
                    let text = format!("facts: {flaw}; the rest of the object is used");
                    self.add(flaw, text);
                }
            }
        }
    }

    /// Removes the warnings that would repeat these gaps of an answer, or leaves only what the gap lacks.
    pub fn remove_shown<'g>(&mut self, gaps: impl IntoIterator<Item = &'g Gap>) {
        for Gap { says, .. } in gaps {
            // A gap begins with the flaw, or has it after a label such as `not considered: `.
            for text in says.split_once(": ").map(|(_, rest)| rest).into_iter().chain([says.as_str()]) {
                if let Some(flaw) = find_start(&self.pending, text).map(|(flaw, _)| flaw.clone()) {
                    self.pending.remove(&flaw);
                }
                if let Some((_, mistake @ Mistake { place, line, object, fix, .. })) = find_start(&self.mistakes, text)
                    && let Some((_, warning)) = self.pending.get_mut(&locate_flaw(mistake))
                {
                    *warning = format!("{place}:{line}: to close the gap of {object}, {fix}");
                }
            }
        }
    }

    fn add(&mut self, flaw: String, text: String) {
        let position = self.pending.len();
        self.pending.entry(flaw).or_insert((position, text));
    }
}

fn locate_flaw(Mistake { place, line, object, why, .. }: &Mistake) -> String {
    format!("{place}:{line}: {object}: {why}")
}

/// Returns the entry with whose key `text` begins.
fn find_start<'m, T>(entries: &'m BTreeMap<String, T>, text: &str) -> Option<(&'m String, &'m T)> {
    let nearest = entries.range::<str, _>((Bound::Unbounded, Bound::Included(text))).next_back();
    nearest.filter(|(key, _)| text.starts_with(*key))
}

impl Drop for FactsWarnings {
    fn drop(&mut self) {
        let mut warnings: Vec<_> = self.pending.values().collect();
        warnings.sort_unstable();
        for (_, text) in warnings {
            warn!("{text}");
        }
    }
}
