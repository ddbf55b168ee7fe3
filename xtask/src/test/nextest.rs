//! Runs tests with nextest, and counts them. `.config/nextest.toml` has the timeouts and the groups.

use anyhow::{Context, Result};

use crate::setup::{self, Part};
use crate::test_programs::{self, PROGRAMS, Tally};
use crate::workspace::{Profile, Workspace};

/// Runs the tests that match `filter`, an expression of nextest. `flags` select the test programs to build.
pub(super) fn run_tests(workspace: &Workspace, flags: &[&str], filter: &str) -> Result<Tally> {
    setup::ensure(workspace, &[Part::Nextest])?;
    workspace.build_programs(Profile::Dev, &PROGRAMS)?;
    // The flags overrule the user's variables: a retry would hide a failure, and colours would hide the summary.
    let mut nextest = workspace.cargo(&["nextest", "run", "--workspace", "--locked", "--retries=0", "--color=never"]);
    test_programs::run_and_count(nextest.args(flags).args(["--filterset", filter]), parse_summary)
}

/// Returns a filter for the packages that plain `cargo test` runs.
pub(super) fn default_members(workspace: &Workspace) -> Result<String> {
    let metadata = workspace.metadata()?;
    let members = metadata["workspace_default_members"].as_array().context("cargo lists no default members")?;
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?.iter();
    let names =
        packages.filter(|package| members.contains(&package["id"])).filter_map(|package| package["name"].as_str());
    Ok(names.map(|name| format!("package(={name})")).collect::<Vec<_>>().join(" or "))
}

/// Parses a line such as `Summary [ 3.1s] 5 tests run: 4 passed, 1 timed out`. Each selected test that has not passed
/// counts as failed.
fn parse_summary(line: &str) -> Option<Tally> {
    let (selected, results) = line.trim_start().strip_prefix("Summary [")?.split_once("] ")?.1.split_once(" run: ")?;
    // A cancelled run has `3/5 tests`.
    let selected: usize = selected.split(' ').next()?.rsplit('/').next()?.parse().ok()?;
    let passed = results.split_once(" passed")?.0.parse().ok()?;
    Some(Tally { passed, failed: selected.checked_sub(passed)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_has_not_passed_has_failed() {
        for (line, passed, failed) in [
            ("     Summary [   0.010s] 1 test run: 1 passed, 7 skipped", 1, 0),
            ("     Summary [ 130.2s] 9 tests run: 6 passed (1 slow), 2 failed, 1 timed out, 0 skipped", 6, 3),
            ("     Summary [   2.000s] 3/5 tests run: 3 passed, 0 skipped", 3, 2),
        ] {
            assert_eq!(parse_summary(line), Some(Tally { passed, failed }), "{line}");
        }
        assert_eq!(parse_summary("        PASS [   0.010s] (1/1) xtask summary"), None);
    }
}
