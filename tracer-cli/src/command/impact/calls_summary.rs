//! The part of the answer of `impact --calls` that is about the whole change.

use super::answer_text::{MAX_WIDTH, MIN_WIDTH, write_coverage};
use crate::command::text::{BOLD, write_wrapped};
use std::collections::HashSet;
use std::fmt::{self, Write};
use tracer_api::Coverage;
use tracer_istio::assumed::hide_placeholders;
use tracing::warn;

pub(super) struct CallsSummary<'c> {
    /// The affected objects and routes of gateways, each as a sentence.
    pub(super) effects: Vec<String>,
    pub(super) coverage: &'c Coverage,
}

impl CallsSummary<'_> {
    /// Returns the text that follows the lines of the calls.
    pub(super) fn to_text(&self, columns: usize) -> String {
        let mut text = String::new();
        // Writing into a String cannot fail.
        _ = self.write_text(columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut text);
        hide_placeholders(&text).into_owned()
    }

    /// Warns about what the JSON lacks, which has exactly one line for each call. `shown` has the texts of its gaps.
    pub(super) fn warn_beside_json(&self, shown: &HashSet<String>) {
        for effect in &self.effects {
            warn!("{effect}");
        }
        self.warn_about_notes();
        for gap in self.coverage.gaps().iter().filter(|gap| !shown.contains(&gap.says)) {
            warn!("{gap}");
        }
    }

    /// Warns about the notes, for which neither JSON nor SARIF has a place.
    pub(super) fn warn_about_notes(&self) {
        self.coverage.notes().for_each(|note| warn!("{}", note.says));
    }

    fn write_text(&self, columns: usize, out: &mut String) -> fmt::Result {
        if !self.effects.is_empty() {
            writeln!(out, "\n{BOLD}Other effects:{BOLD:#}")?;
            self.effects.iter().try_for_each(|effect| write_wrapped(effect, "  - ", columns, None, out))?;
        }
        if self.coverage.limitations().next().is_some() {
            write_coverage(self.coverage, columns, out)?;
        }
        Ok(())
    }
}
