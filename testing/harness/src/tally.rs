//! Counts the tests and checks that passed and failed.

use std::fmt;
use std::ops::AddAssign;

use anyhow::Result;

use crate::shell;

/// A count of passed and failed tests or checks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Tally {
    pub passed: usize,
    pub failed: usize,
}

impl Tally {
    /// Runs one test or check, counts it, and prints its result and duration. On success, `work` returns a remark that
    /// is printed after the duration. The remark may be empty.
    pub fn run_item(&mut self, name: &str, work: impl FnOnce() -> Result<String>) {
        let elapsed = shell::start_stopwatch();
        match work() {
            Ok(remark) if remark.is_empty() => println!("ok      {name} ({:.1} s)", elapsed()),
            Ok(remark) => println!("ok      {name} ({:.1} s): {remark}", elapsed()),
            Err(error) => {
                println!("FAILED  {name} ({:.1} s): {error:#}", elapsed());
                self.failed += 1;
                return;
            }
        }
        self.passed += 1;
    }

    /// Returns whether something passed and nothing failed.
    pub fn is_success(self) -> bool {
        self.failed == 0 && self.passed > 0
    }

    /// Parses the text that `Display` writes.
    pub fn parse(line: &str) -> Option<Self> {
        let (passed, failed) = line.strip_suffix(" failed")?.split_once(" passed, ")?;
        Some(Self { passed: passed.parse().ok()?, failed: failed.parse().ok()? })
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} passed, {} failed", self.passed, self.failed)
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, Tally { passed, failed }: Tally) {
        self.passed += passed;
        self.failed += failed;
    }
}
