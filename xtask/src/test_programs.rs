//! Test programs: cargo builds all of them at once, and xtask runs them one by one and counts their tests.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;
pub(crate) use tracer_harness::tally::Tally;

use crate::shell;
use crate::workspace::{Profile, Workspace};

/// The programs that tests start. Cargo itself builds a program only for the tests of the same package.
const PROGRAMS: [&str; 3] = ["mesh-tracer", "tracer-lab", "guest-init"];

/// A test program: the unit tests of a crate, or one file of its `tests/`.
#[derive(Debug)]
pub(crate) struct TestProgram {
    /// The package and the target, such as `tracer-engine lib` or `tracer-probes tests/kernel`.
    pub(crate) name: String,
    /// Whether the package is in `default-members`, so that plain `cargo test` runs this program.
    pub(crate) is_default_member: bool,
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

/// Builds test programs, and the programs that they start. `targets` is the flag of cargo that selects the test
/// programs: `--tests` for all, or for example `--test=kernel`.
pub(crate) fn build_tests(workspace: &Workspace, targets: &str) -> Result<BuiltTests> {
    let mut cargo = workspace.build_command(Profile::Dev, &PROGRAMS);
    cargo.args([targets, "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
    let output = cargo.output().context("cannot start cargo build")?;
    if !output.status.success() {
        bail!("the build of the tests ended with {}; its output is above", output.status);
    }
    parse_cargo_messages(&String::from_utf8_lossy(&output.stdout), &workspace.metadata()?)
}

/// Runs the examples in doc comments. They have no test program, because rustdoc compiles and runs them.
pub(crate) fn run_doc_tests(workspace: &Workspace) -> Result<Tally> {
    let mut cargo = workspace.cargo(&["test", "--workspace", "--locked", "--doc", "--no-fail-fast", "--quiet"]);
    // Each library has its own line with a result.
    let mut sum = Tally::default();
    run_and_count(&mut cargo, |line| {
        sum += parse_tally(line)?;
        Some(sum)
    })
}

/// Runs a command and passes on its output. Returns the last result that `parse` finds in its lines. Fails if
/// there is no result, or if the exit status contradicts the result.
pub(crate) fn run_and_count(command: &mut Command, parse: impl FnMut(&str) -> Option<Tally>) -> Result<Tally> {
    run_and_show(command, parse, |line| println!("{line}"))
}

fn run_and_show(
    command: &mut Command,
    mut parse: impl FnMut(&str) -> Option<Tally>,
    mut show: impl FnMut(&str),
) -> Result<Tally> {
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
    let mut last = None;
    for line in BufReader::new(child.stdout.take().context("stdout is not a pipe")?).lines() {
        let line = line.context("cannot read what the test program prints")?;
        show(&line);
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
    /// Runs the tests that `args` select. Without arguments, it runs all tests that are not ignored.
    pub(crate) fn run(&self, workspace: &Workspace, args: &[&str]) -> Result<Tally> {
        run_and_count(self.command(workspace).args(args), parse_tally)
    }

    /// Runs all tests that are not ignored, and appends the program's output to `output` instead of printing it.
    pub(crate) fn run_into(&self, workspace: &Workspace, output: &mut String) -> Result<Tally> {
        run_and_show(&mut self.command(workspace), parse_tally, |line| output.extend([line, "\n"]))
    }

    /// Returns the names of the ignored tests.
    pub(crate) fn list_ignored(&self, workspace: &Workspace) -> Result<Vec<String>> {
        let list = shell::read_output(self.command(workspace).args(["--list", "--ignored", "--format", "terse"]))?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    fn command(&self, workspace: &Workspace) -> Command {
        let mut program = Command::new(&self.program);
        program.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder).env("PATH", workspace.search_path());
        program
    }
}

/// Finds the programs in cargo's messages, and sorts the test programs by name. `metadata` is the output of
/// `cargo metadata`.
fn parse_cargo_messages(messages: &str, metadata: &Value) -> Result<BuiltTests> {
    let packages = metadata["packages"].as_array().context("cargo metadata lists no packages")?;
    let default_members = metadata["workspace_default_members"].as_array().context("cargo lists no default members")?;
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
        let id = &message["package_id"];
        let package = packages.iter().find(|package| package["id"] == *id).and_then(|package| package["name"].as_str());
        let package = package.with_context(|| format!("cargo metadata does not list the package {id}"))?;
        let kind = message["target"]["kind"][0].as_str().unwrap_or_default();
        let name = match kind {
            "test" => format!("{package} tests/{target}"),
            "lib" => format!("{package} lib"),
            _ => format!("{package} {kind}/{target}"),
        };
        let is_default_member = default_members.contains(id);
        test_programs.push(TestProgram { name, is_default_member, program: program.into(), folder });
    }
    test_programs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(BuiltTests { test_programs, programs })
}

fn parse_tally(line: &str) -> Option<Tally> {
    parse_result_line(line).map(|outcome| outcome.tally)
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
    use serde_json::json;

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
        let artifact = |folder: &str, kind: &str, target: &str, test: bool| {
            json!({"package_id": folder, "manifest_path": format!("/w/{folder}/Cargo.toml"), "profile": {"test": test},
                   "target": {"kind": [kind], "name": target}, "executable": format!("/t/{target}")})
            .to_string()
        };
        let messages = [
            artifact("testing/lab", "test", "mesh", true),
            artifact("tracer-cli", "bin", "mesh-tracer", false),
            artifact("tracer-cli", "lib", "tracer_cli", true),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ];
        let metadata = json!({
            "packages": [{"id": "testing/lab", "name": "tracer-lab"}, {"id": "tracer-cli", "name": "mesh-tracer"}],
            "workspace_default_members": ["tracer-cli"],
        });
        let built = parse_cargo_messages(&messages.join("\n"), &metadata).unwrap();
        let found: Vec<_> = built.test_programs.iter().map(|found| (&*found.name, found.is_default_member)).collect();
        assert_eq!(found, [("mesh-tracer lib", true), ("tracer-lab tests/mesh", false)]);
        assert_eq!(built.test_programs[0].folder, Path::new("/w/tracer-cli"));
        assert_eq!(built.program("mesh-tracer").unwrap(), Path::new("/t/mesh-tracer"));
        assert!(built.test_program("tracer-daemon tests/kernel").is_err());
    }

    #[test]
    fn a_test_program_without_result_fails() {
        let test_program = |script: &str| TestProgram {
            name: "x".to_owned(),
            is_default_member: true,
            program: script.into(),
            folder: "/".into(),
        };
        // `false` prints nothing and fails, `true` prints nothing and succeeds. Neither runs a test.
        assert!(test_program("/bin/false").run(&Workspace::current(), &[]).is_err());
        assert!(test_program("/bin/true").run(&Workspace::current(), &[]).is_err());
        assert!(test_program("/no/such/program").run(&Workspace::current(), &[]).is_err());
    }
}
