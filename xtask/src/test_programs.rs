//! Test programs: cargo builds all of them at once, and xtask runs them one by one and counts their tests.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::Workspace;

/// A count of passed and failed tests or checks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Tally {
    pub(crate) passed: usize,
    pub(crate) failed: usize,
}

impl Tally {
    /// Runs one test or check, counts it, and prints its result and duration. On success, `work` returns a remark that
    /// is printed after the duration. The remark may be empty.
    pub(crate) fn run_item(&mut self, name: &str, work: impl FnOnce() -> Result<String>) {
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
    pub(crate) fn is_success(self) -> bool {
        self.failed == 0 && self.passed > 0
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, Tally { passed, failed }: Tally) {
        self.passed += passed;
        self.failed += failed;
    }
}

/// A test program: the unit tests of a crate, or one file of its `tests/`.
#[derive(Debug)]
pub(crate) struct TestProgram {
    pub(crate) name: String,
    pub(crate) program: PathBuf,
    /// The crate's folder. It is the working directory of the tests, as with `cargo test`.
    folder: PathBuf,
}

/// The results of a test program.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct TestOutcome {
    pub(crate) tally: Tally,
    pub(crate) ignored: usize,
}

/// The test programs and the other programs that cargo has built.
pub(crate) struct BuiltTests {
    pub(crate) test_programs: Vec<TestProgram>,
    /// The programs that the tests start, by name.
    pub(crate) programs: BTreeMap<String, PathBuf>,
}

/// Builds the test programs. `targets` contains cargo arguments that select test programs, such as `--test kernel`. If
/// `targets` is empty, cargo builds all test programs.
pub(crate) fn build_tests(workspace: &Workspace, targets: &[&str]) -> Result<BuiltTests> {
    let mut cargo = workspace.cargo(&["test", "--locked", "--workspace", "--no-run"]);
    cargo.args(targets).arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit());
    let output = cargo.output().context("cannot start cargo test")?;
    if !output.status.success() {
        bail!("cargo test --no-run ended with {}; its output is above", output.status);
    }
    let built = parse_cargo_messages(&String::from_utf8_lossy(&output.stdout))?;
    if built.test_programs.is_empty() {
        bail!("cargo test --no-run built no test program");
    }
    Ok(built)
}

impl BuiltTests {
    pub(crate) fn test_program(&self, name: &str) -> Result<&TestProgram> {
        self.test_programs
            .iter()
            .find(|test_program| test_program.name == name)
            .with_context(|| format!("cargo built no {name}"))
    }

    pub(crate) fn program(&self, name: &str) -> Result<&Path> {
        self.programs.get(name).map(PathBuf::as_path).with_context(|| format!("cargo built no program {name}"))
    }
}

impl TestProgram {
    pub(crate) fn run(&self, workspace: &Workspace, full: bool) -> Result<TestOutcome> {
        let mut program = Command::new(&self.program);
        program.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder).env("PATH", workspace.search_path());
        if full {
            setup::ensure(workspace, self.full_test_parts())?;
            program.arg("--include-ignored");
        }
        let mut child = program.stdout(Stdio::piped()).spawn();
        let child =
            child.as_mut().map_err(|error| anyhow::anyhow!("cannot start {}: {error}", self.program.display()))?;
        let mut outcome = None;
        for line in BufReader::new(child.stdout.take().context("stdout is not a pipe")?).lines() {
            let line = line.context("cannot read what the test program prints")?;
            println!("{line}");
            outcome = parse_result_line(&line).or(outcome);
        }
        let status = child.wait().context("cannot read the exit status of the test program")?;
        let outcome = outcome.with_context(|| format!("it ended with {status} and no result"))?;
        if status.success() != (outcome.tally.failed == 0) {
            bail!("it reported {} failed tests and ended with {status}", outcome.tally.failed);
        }
        Ok(outcome)
    }

    /// Returns the parts of the setup that this test program needs only with `--full`.
    fn full_test_parts(&self) -> &'static [Part] {
        match self.name.as_str() {
            "tracer-daemon tests/page" => &[Part::Chromium],
            "tracer-daemon tests/cluster" | "tracer-daemon tests/export" => &[Part::Store],
            _ => &[],
        }
    }
}

/// Finds the programs in cargo's messages. Sorts the test programs by crate: first xtask, then the basic crates that
/// `build_order` lists, then all other crates.
fn parse_cargo_messages(messages: &str) -> Result<BuiltTests> {
    let mut test_programs = Vec::new();
    let mut programs = BTreeMap::new();
    for line in messages.lines() {
        let message: Value =
            serde_json::from_str(line).with_context(|| format!("the output of cargo is not JSON: {line}"))?;
        let Some(program) = message["executable"].as_str() else { continue };
        let target = message["target"]["name"].as_str().unwrap_or_default();
        if message["profile"]["test"] != true {
            programs.insert(target.to_owned(), PathBuf::from(program));
            continue;
        }
        let manifest = Path::new(message["manifest_path"].as_str().context("an artifact without a manifest")?);
        let folder = manifest.parent().context("a manifest without a folder")?.to_path_buf();
        let package = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let kind = message["target"]["kind"][0].as_str().unwrap_or_default();
        let name = if kind == "test" { format!("{package} tests/{target}") } else { format!("{package} {kind}") };
        test_programs.push(TestProgram { name, program: program.into(), folder });
    }
    let build_order = |test_program: &TestProgram| {
        let crates =
            ["xtask", "tracer-common", "tracer-engine", "tracer-text", "tracer-system", "tracer-api", "tracer-kube"];
        crates.iter().position(|name| test_program.folder.ends_with(name)).unwrap_or(crates.len())
    };
    test_programs.sort_by(|a, b| (build_order(a), &a.name).cmp(&(build_order(b), &b.name)));
    Ok(BuiltTests { test_programs, programs })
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
    fn finds_test_programs_in_cargos_messages() {
        let artifact = |package: &str, kind: &str, target: &str, test: bool| {
            format!(
                r#"{{"reason":"compiler-artifact","manifest_path":"/w/{package}/Cargo.toml","profile":{{"test":{test}}},"#,
            ) + &format!(r#""target":{{"kind":["{kind}"],"name":"{target}"}},"executable":"/t/{target}"}}"#)
        };
        let messages = [
            artifact("tracer-lab", "test", "mesh", true),
            artifact("tracer-daemon", "bin", "mesh-tracer", false),
            artifact("tracer-engine", "lib", "tracer_engine", true),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ];
        let built = parse_cargo_messages(&messages.join("\n")).unwrap();
        let names: Vec<_> = built.test_programs.iter().map(|test_program| test_program.name.as_str()).collect();
        assert_eq!(names, ["tracer-engine lib", "tracer-lab tests/mesh"]);
        assert_eq!(built.test_programs[0].folder, Path::new("/w/tracer-engine"));
        assert_eq!(built.program("mesh-tracer").unwrap(), Path::new("/t/mesh-tracer"));
        assert!(built.test_program("tracer-daemon tests/kernel").is_err());
    }

    #[test]
    fn a_test_program_without_result_fails() {
        let test_program =
            |script: &str| TestProgram { name: "x".to_owned(), program: script.into(), folder: "/".into() };
        // `false` prints nothing and fails, `true` prints nothing and succeeds. Neither runs a test.
        assert!(test_program("/bin/false").run(&Workspace::current(), false).is_err());
        assert!(test_program("/bin/true").run(&Workspace::current(), false).is_err());
        assert!(test_program("/no/such/program").run(&Workspace::current(), false).is_err());
    }
}
