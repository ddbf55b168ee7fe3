//! Counts the tests that nextest does not run: those in virtual machines, in doc comments and in the programs for Istio.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;
pub(crate) use tracer_harness::tally::Tally;

use crate::shell;
use crate::workspace::Workspace;

/// The programs that tests start. Cargo itself builds a program only for the tests of the same package.
pub(crate) const PROGRAMS: [&str; 3] = ["mesh-tracer", "tracer-lab", "guest-init"];

/// The results of a test program.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct TestOutcome {
    pub(crate) tally: Tally,
    pub(crate) ignored: usize,
}

/// The programs that cargo has built, by the name of their target.
pub(crate) struct BuiltTests(BTreeMap<String, PathBuf>);

/// Runs a command of `Workspace::build_command`, and also builds the test program of this name.
pub(crate) fn build_tests(mut cargo: Command, name: &str) -> Result<BuiltTests> {
    cargo.args(["--test", name, "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
    let programs = shell::read_output(&mut cargo)?;
    let programs = programs.lines().filter_map(|line| {
        let message: Value = line.parse().ok()?;
        Some((message["target"]["name"].as_str()?.to_owned(), message["executable"].as_str()?.into()))
    });
    Ok(BuiltTests(programs.collect()))
}

/// Runs the examples in doc comments. They have no test program, because rustdoc compiles and runs them.
pub(crate) fn run_doc_tests(workspace: &Workspace) -> Result<Tally> {
    let mut cargo = workspace.cargo(&["test", "--workspace", "--locked", "--doc", "--no-fail-fast", "--quiet"]);
    // Each library has its own line with a result.
    let mut sum = Tally::default();
    run_and_count(&mut cargo, |line| {
        sum += parse_result_line(line)?.tally;
        Some(sum)
    })
}

/// Runs a command and passes on its output. Returns the last result that `parse` finds in its lines. Fails if
/// there is no result, or if the exit status contradicts the result.
pub(crate) fn run_and_count(command: &mut Command, mut parse: impl FnMut(&str) -> Option<Tally>) -> Result<Tally> {
    let (output, writer) = std::io::pipe().context("cannot create a pipe")?;
    let child = command.stderr(writer.try_clone()?).stdout(writer).spawn();
    // The output ends only after `command` has closed its copies of the pipe.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
    let mut last = None;
    for line in BufReader::new(output).split(b'\n') {
        let line = line.context("cannot read what the test program prints")?;
        let line = String::from_utf8_lossy(&line);
        println!("{line}");
        last = parse(&line).or(last);
    }
    let status = child.wait().context("cannot read the exit status of the test program")?;
    let tally = last.with_context(|| format!("it ended with {status} and no result"))?;
    if status.success() != (tally.failed == 0) {
        bail!("it reported {} failed tests and ended with {status}", tally.failed);
    }
    Ok(tally)
}

impl BuiltTests {
    pub(crate) fn program(&self, name: &str) -> Result<&Path> {
        self.0.get(name).map(PathBuf::as_path).with_context(|| format!("cargo built no program {name}"))
    }
}

/// Parses the last line that a test program prints: `test result: ok. 3 passed; 0 failed; 1 ignored; ..`.
pub(crate) fn parse_result_line(line: &str) -> Option<TestOutcome> {
    let counts = line.trim_start().strip_prefix("test result: ")?.split_once(". ")?.1;
    let count = |what: &str| counts.split("; ").find_map(|part| part.strip_suffix(what)?.trim().parse().ok());
    let tally = Tally { passed: count("passed")?, failed: count("failed")? };
    Some(TestOutcome { tally, ignored: count("ignored")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_result_line() {
        let line = "test result: FAILED. 33 passed; 2 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s";
        let tally = Tally { passed: 33, failed: 2 };
        assert_eq!(parse_result_line(line), Some(TestOutcome { tally, ignored: 1 }));
        assert_eq!(parse_result_line("test x ... ok"), None);
        assert_eq!(parse_result_line("test result: who knows"), None);
    }

    #[test]
    fn a_result_must_exist_and_fit_the_exit_status() {
        let run = |script| run_and_count(Command::new("sh").args(["-c", script]), Tally::parse).ok();
        assert_eq!(run("echo 2 passed, 1 failed >&2; false"), Some(Tally { passed: 2, failed: 1 }));
        for script in ["true", "false", "echo 2 passed, 0 failed; false", "echo 2 passed, 1 failed"] {
            assert_eq!(run(script), None, "{script}");
        }
    }
}
