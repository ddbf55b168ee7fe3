//! `cargo xtask test`: selects the parts of the tests, runs them, and reports their results.

mod inputs;
mod nextest;
mod part;
mod release_image;
mod results;

use std::process::Command;

use anyhow::Result;

use crate::test_programs::Tally;
use crate::workspace::Workspace;
use crate::{checkout, shell};
use inputs::Inputs;
pub(crate) use part::TestPart;
use results::{PartResult, Results};

/// The disk space in GB that a test run needs on a clean clone: first for the default parts, then for all.
const DISK_SPACE_GB: [u64; 2] = [8, 30];

#[derive(clap::Args, Default)]
pub(crate) struct TestArgs {
    /// Run all parts. After an interruption, skip those that the interrupted run has passed on the same files
    #[arg(long)]
    full: bool,
    /// Run only these parts, separated by commas
    #[arg(long, value_name = "PART", value_enum, value_delimiter = ',', conflicts_with = "full")]
    only: Vec<TestPart>,
    /// Skip each part that has passed on the same files. Without --only, consider all parts
    #[arg(long)]
    stale: bool,
    /// Run nothing, and print the last result of each part
    #[arg(long, exclusive = true)]
    results: bool,
}

impl TestArgs {
    pub(crate) fn only(parts: &[TestPart]) -> Self {
        Self { only: parts.to_vec(), ..Self::default() }
    }

    /// Returns the selected parts, each once and in the order of their declaration.
    fn parts(&self) -> Vec<TestPart> {
        let is_selected = |part: &TestPart| match &self.only[..] {
            [] => self.full || self.stale || TestPart::DEFAULT.contains(part),
            only => only.contains(part),
        };
        TestPart::all().filter(is_selected).collect()
    }
}

/// Runs the selected parts, and returns whether they passed. Ends with a table, and the line `N passed, N failed`.
pub(crate) fn run_tests(workspace: &Workspace, args: &TestArgs) -> Result<bool> {
    let results = Results::open(workspace.target_folder()?.join("test-results"))?;
    let read_inputs = || checkout::read_files(workspace).map(Inputs::new);
    if args.results {
        println!("{}", results.table(&read_inputs()?));
        return Ok(true);
    }
    let elapsed = shell::start_stopwatch();
    let mut parts = args.parts();
    warn_about_disk_space(workspace, parts.iter().any(|part| !TestPart::DEFAULT.contains(part)));
    let mut remarks = Vec::new();
    // A part that --only names must run, and fails with the same reason.
    parts.retain(|part| {
        let obstacle = part.find_obstacle().filter(|_| args.only.is_empty());
        remarks.extend(obstacle.iter().map(|why| format!("not run: {}: {why}\n", part.name())));
        obstacle.is_none()
    });
    let total = run_parts(args, &parts, &results, read_inputs, |part, inputs| {
        let commit = checkout::describe_commit(workspace)?;
        let started = shell::read_output(Command::new("date").args(["-u", "+%F %R"]))?.trim().to_owned();
        let elapsed = shell::start_stopwatch();
        let tally = require_tests(part.run(workspace)).unwrap_or_else(|error| {
            let remark = format!("FAILED: {}: {error:#}\n", part.name());
            print!("{remark}");
            remarks.push(remark);
            Tally { passed: 0, failed: 1 }
        });
        Ok(PartResult { tally, commit, inputs, started, seconds: elapsed() as u64 })
    })?;
    println!("\n== the last result of each part\n{}\n{}", results.table(&read_inputs()?), remarks.concat());
    println!("total time: {:.0} s\n{total}", elapsed());
    Ok(total.is_success())
}

/// Calls `run` with each part that needs it and the digest of its files, also after a part has failed. Returns the sum
/// of all tests, including those of the skipped parts.
fn run_parts(
    args: &TestArgs,
    parts: &[TestPart],
    results: &Results,
    read_inputs: impl Fn() -> Result<Inputs>,
    mut run: impl FnMut(TestPart, u64) -> Result<PartResult>,
) -> Result<Tally> {
    let resumed = if args.full { results.finished_parts() } else { Vec::new() };
    let mut total = Tally::default();
    for &part in parts {
        // A run takes hours, in which the files may change.
        let inputs = read_inputs()?;
        if let Some(tally) = results.find_pass(part, &inputs).filter(|_| args.stale || resumed.contains(&part)) {
            println!("\n== {}: skipped, because it has passed on the same files", part.name());
            total += tally;
            continue;
        }
        println!("\n== {}", part.name());
        let result = run(part, inputs.digest_for(part))?;
        results.record(part, &result)?;
        if args.full {
            results.add_finished_part(part)?;
        }
        total += result.tally;
    }
    if args.full {
        results.end_full_run()?;
    }
    Ok(total)
}

fn require_tests(result: Result<Tally>) -> Result<Tally> {
    let tally = result?;
    anyhow::ensure!(tally != Tally::default(), "this part found no test");
    Ok(tally)
}

/// Warns if the disk may become full. A full disk makes the linker or a test fail with an error that hides the cause.
fn warn_about_disk_space(workspace: &Workspace, full: bool) {
    let needed = DISK_SPACE_GB[usize::from(full)];
    match shell::free_disk_space_gb(workspace.root()) {
        Ok(free) if free < needed => {
            println!("warning: {free} GB of disk space are free, but a run on a clean clone may need {needed} GB");
        }
        Ok(_) => {}
        Err(error) => println!("warning: cannot read the free disk space: {error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;
    use TestPart::{Apps, Check, Fuzz, Unit, Vm};

    const PARTS: [TestPart; 4] = [Check, Vm, Apps, Fuzz];
    const FULL: TestArgs = TestArgs { full: true, only: Vec::new(), stale: false, results: false };
    const STALE: TestArgs = TestArgs { full: false, only: Vec::new(), stale: true, results: false };

    /// A checkout whose only file is in `testing/apps`, and has the name of the commit as its content.
    struct FakeCheckout {
        folder: PathBuf,
        commit: &'static str,
        failing: Option<TestPart>,
        interrupted: Option<TestPart>,
    }

    impl FakeCheckout {
        fn new(name: &str) -> Self {
            let folder = std::env::temp_dir().join(format!("xtask-{name}-{}", std::process::id()));
            Self { folder, commit: "first", failing: None, interrupted: None }
        }

        fn inputs(&self) -> Inputs {
            Inputs::new(vec![("testing/apps/case.rs".into(), self.commit.into())])
        }

        /// Returns the parts that were finished, and the total unless the run was interrupted.
        fn run(&self, args: &TestArgs) -> (Vec<TestPart>, Option<Tally>) {
            let mut finished = Vec::new();
            let run = |part, inputs| {
                anyhow::ensure!(self.interrupted != Some(part));
                finished.push(part);
                let tally = Tally { passed: 2, failed: usize::from(self.failing == Some(part)) };
                Ok(PartResult { tally, commit: self.commit.into(), inputs, started: "noon".into(), seconds: 61 })
            };
            let total =
                run_parts(args, &PARTS, &Results::open(self.folder.clone()).unwrap(), || Ok(self.inputs()), run);
            (finished, total.ok())
        }

        fn row(&self, part: TestPart) -> String {
            let table = Results::open(self.folder.clone()).unwrap().table(&self.inputs()).to_string();
            let row = table.lines().find(|row| row.starts_with(&format!("| {} ", part.name()))).unwrap();
            row.split('|').map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>().join(", ")
        }
    }

    impl Drop for FakeCheckout {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.folder).unwrap();
        }
    }

    #[test]
    fn flags_select_parts() {
        assert_eq!(TestArgs::default().parts(), TestPart::DEFAULT);
        assert!(TestPart::all().eq(FULL.parts()) && TestPart::all().eq(STALE.parts()));
        assert_eq!(TestArgs { stale: true, ..TestArgs::only(&[Vm, Unit, Vm]) }.parts(), [Unit, Vm]);
    }

    #[test]
    fn a_full_run_goes_on_after_a_failure_and_resumes_once() {
        let mut checkout = FakeCheckout::new("resume");
        checkout.run(&FULL);
        (checkout.failing, checkout.interrupted) = (Some(Vm), Some(Fuzz));
        assert_eq!(checkout.run(&FULL), (vec![Check, Vm, Apps], None));
        checkout.interrupted = None;
        assert_eq!(checkout.run(&FULL), (vec![Vm, Fuzz], Some(Tally { passed: 8, failed: 1 })));
        assert_eq!(checkout.run(&FULL).0, PARTS);
    }

    #[test]
    fn a_resumed_run_repeats_what_has_changed() {
        let mut checkout = FakeCheckout::new("change");
        checkout.interrupted = Some(Fuzz);
        checkout.run(&FULL);
        (checkout.commit, checkout.interrupted) = ("second", None);
        assert_eq!(checkout.run(&FULL).0, [Check, Apps, Fuzz]);
    }

    #[test]
    fn stale_runs_what_has_changed_or_failed() {
        let mut checkout = FakeCheckout::new("stale");
        assert_eq!(checkout.run(&STALE).0, PARTS);
        assert_eq!(checkout.run(&STALE).0, []);
        assert_eq!(checkout.run(&TestArgs::only(&PARTS)).0, PARTS);
        (checkout.commit, checkout.failing) = ("second", Some(Apps));
        assert_eq!(checkout.row(Apps), "apps, stale, 2 of 2, first, noon, 1 min 1 s, first");
        assert_eq!(checkout.run(&STALE).0, [Check, Apps]);
        assert_eq!(checkout.row(Apps), "apps, FAILED, 2 of 3, second, noon, 1 min 1 s, first");
        assert_eq!(checkout.row(Vm), "vm, passed, 2 of 2, first, noon, 1 min 1 s, first");
        assert_eq!(checkout.row(Unit), "unit, not run");
        fs::write(checkout.folder.join("vm.json"), "{").unwrap();
        assert_eq!(checkout.run(&STALE).0, [Vm, Apps]);
    }

    #[test]
    fn a_part_without_tests_fails() {
        assert!(require_tests(Ok(Tally::default())).is_err());
        assert!(require_tests(Ok(Tally { passed: 1, failed: 0 })).is_ok());
    }
}
