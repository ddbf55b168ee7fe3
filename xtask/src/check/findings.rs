//! The places at which a file breaks a rule, and their report.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

/// A place in a file that breaks a rule.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Finding {
    file: PathBuf,
    pub(super) line: usize,
    rule: String,
}

impl Finding {
    pub(super) fn new(file: &Path, line: usize, rule: impl Into<String>) -> Self {
        Self { file: file.to_path_buf(), line, rule: rule.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file.display(), self.line, self.rule)
    }
}

/// Prints the findings, and fails if there are any.
pub(super) fn report(mut findings: Vec<Finding>) -> Result<String> {
    if findings.is_empty() {
        return Ok(String::new());
    }
    findings.sort();
    findings.dedup();
    for finding in &findings {
        println!("  {finding}");
    }
    bail!("{} found", findings.len())
}
