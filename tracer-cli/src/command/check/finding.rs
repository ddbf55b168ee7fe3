//! The lines that `check --kube` prints.

use anstyle::{AnsiColor, Style};
use std::io::{self, Write};

/// Longer names, such as those of nodes, do not widen the other lines.
const MAX_NAME_COLUMN: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Finding {
    pub(super) state: FindingState,
    pub(super) name: String,
    /// What was found, and how to fix it.
    pub(super) details: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FindingState {
    Met,
    /// Tracing works but shows less, or it may fail later.
    Degraded,
    /// A daemon does not start, or a node is not traced.
    Unmet,
    /// The check could not run, for example because the user lacks a permission.
    Unknown,
    /// The check does not apply, or no request can answer it before the installation.
    Skipped,
}

impl FindingState {
    pub(super) fn of(self, name: impl Into<String>, details: impl Into<String>) -> Finding {
        Finding { state: self, name: name.into(), details: details.into() }
    }
}

pub(super) fn write_findings(findings: &[Finding], out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    let width = findings.iter().map(|finding| finding.name.len()).max().unwrap_or_default().min(MAX_NAME_COLUMN);
    for Finding { state, name, details } in findings {
        let (label, style) = match state {
            FindingState::Met => ("OK", AnsiColor::Cyan.on_default()),
            FindingState::Degraded => ("WARN", AnsiColor::Yellow.on_default()),
            FindingState::Unmet => ("FAIL", AnsiColor::Red.on_default().bold()),
            FindingState::Unknown => ("?", AnsiColor::Yellow.on_default()),
            FindingState::Skipped => ("-", Style::new().dimmed()),
        };
        writeln!(out, "{style}{label:<4}{style:#} {name:<width$}  {details}")?;
    }
    Ok(())
}
