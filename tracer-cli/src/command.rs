//! The commands of `mesh-tracer`, except `run` and the `check` of a node, which are in `tracer-daemon`.
//!
//! Each command gets its options in parsed form, writes its output to a writer, and returns a result that becomes the
//! exit status (see [`tracer_program::exit`]).

pub mod analyze;
pub mod check;
pub mod explain;
pub mod facts;
pub mod impact;
pub mod install;
pub mod observe;
pub mod overlay;
pub mod page;
pub mod relay;
pub mod replay;
pub mod status;
pub mod version;
pub mod why;

mod batch;
mod finding_text;
mod gap_lines;
mod sarif;
mod text;

use clap::ValueEnum;
use std::path::PathBuf;
use tracer_api::{Candidate, Coverage, Gap, GuardStatus};
use tracer_istio::gap::GapKind;

/// The values of `--fail-on` and `--allow-gaps` of `explain`, `why` and `observe`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClassGuard {
    /// Classes of verdicts, such as `rejected`. Without any, the command is no guard.
    pub fail_on: Vec<String>,
    pub allowed: Vec<GapKind>,
}

impl ClassGuard {
    fn fails_on(&self, class: &str) -> bool {
        self.fail_on.iter().any(|code| code == class)
    }

    /// Returns a gap if an undetermined flow with a problem may have a class that fails the guard. `is_delivered` means
    /// that the flow is known to have reached its server.
    fn find_open_outcome(&self, reason: Option<&str>, candidates: &[Candidate], is_delivered: bool) -> Option<Gap> {
        let (class, reason) = match candidates.iter().find(|own| self.fails_on(&own.class)) {
            Some(Candidate { class, reason, .. }) => (&**class, &**reason),
            None if is_delivered => return None,
            // `Record::has_problem` has already passed the flows whose candidates are exhaustive and all work.
            None => (self.fail_on.first()?.as_str(), reason.unwrap_or("not all candidates are known")),
        };
        let gap = Gap::new(GapKind::OpenOutcome, format!("an undetermined flow may be {class} ({reason})"));
        Some(gap.with_remedy("ask `mesh-tracer explain` about that flow"))
    }

    /// Returns the status for an answer with these classes.
    fn judge<'c>(&self, coverage: &Coverage, classes: impl IntoIterator<Item = &'c str>) -> GuardStatus {
        coverage.judge_on_request(&self.fail_on, &self.allowed, classes.into_iter().any(|class| self.fails_on(class)))
    }
}

/// The output formats of commands that answer a question.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum AnswerFormat {
    Text,
    Json,
}

/// The output formats of commands that review manifests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ReviewFormat {
    Text,
    Json,
    Sarif,
}

/// How a review of manifests is written.
#[derive(Clone, Debug)]
pub struct ReviewOutput {
    pub format: ReviewFormat,
    /// The maximum width of text.
    pub columns: usize,
    /// The directory of the Helm chart from which the manifests were rendered.
    pub chart: Option<PathBuf>,
}

impl ReviewOutput {
    pub fn new(format: ReviewFormat, columns: usize) -> Self {
        Self { format, columns, chart: None }
    }
}

/// The output formats of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum RecordFormat {
    Compact,
    Wide,
    Json,
}
