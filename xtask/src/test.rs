//! `cargo xtask test`, which runs the checks and tests that a code change must pass, and `cargo xtask fuzz`, which runs
//! the fuzz targets.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::setup::rust_tools::FUZZ_TOOLCHAIN;
use crate::setup::{self, KernelSeries, Part};
use crate::test_programs::{self, BuiltTests, Tally, TestProgram};
use crate::workspace::Workspace;
use crate::{check, cluster, demo, release, shell, vm};

/// Seconds for each fuzz target in `cargo xtask test --full`. By default, `cargo xtask fuzz` runs each target longer.
const FUZZ_SECONDS: u32 = 15;

/// The disk space in GB that a test run needs on a clean clone: first without `--full`, then with it.
const DISK_SPACE_GB: [u64; 2] = [8, 30];

/// Runs the checks and the fast tests. With `full`, it also runs the slow tests, such as those marked
/// `#[ignore = "full: REASON"]`.
pub(crate) fn run_all_tests(workspace: &Workspace, full: bool) -> Tally {
    let elapsed = shell::start_stopwatch();
    warn_about_disk_space(workspace, full);
    let mut tally = match setup::ensure(workspace, &Part::TEST) {
        Ok(()) => check::all(workspace),
        Err(error) => report_failure("setup", &error),
    };
    if full && let Err(error) = cluster::prepare_tests(workspace) {
        tally += report_failure("the image and the programs of a node", &error);
    }
    let mut ignored = 0;
    match test_programs::build_tests(workspace, &[]) {
        Ok(built) => {
            println!("ok      build of {} test programs", built.test_programs.len());
            tally.passed += 1;
            for test_program in &built.test_programs {
                ignored += run_test_program(workspace, test_program, full, &mut tally);
            }
            ignored += run_kernel_tests(workspace, &built, full, &mut tally);
        }
        Err(error) => tally += report_failure("build of the test programs", &error),
    }
    tally += run_fuzz_targets(workspace, full, &mut ignored);
    tally += run_demos(workspace, full, &mut ignored);
    tally += run_istio_tests(workspace, full, &mut ignored);
    tally += run_release_test(workspace, full, &mut ignored);
    println!("total time: {:.0} s", elapsed());
    match ignored {
        0 => {}
        1 => println!("1 slow test was not run; `cargo xtask test --full` includes it"),
        left => println!("{left} slow tests were not run; `cargo xtask test --full` includes them"),
    }
    println!("{} passed, {} failed", tally.passed, tally.failed);
    tally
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

/// Runs a test program and adds its results to `tally`. Returns the number of ignored tests.
fn run_test_program(workspace: &Workspace, test_program: &TestProgram, full: bool, tally: &mut Tally) -> usize {
    println!("\n-- {}", test_program.name);
    let elapsed = shell::start_stopwatch();
    match test_program.run(workspace, full) {
        Ok(outcome) => {
            let status = if outcome.tally.failed == 0 { "ok    " } else { "FAILED" };
            let Tally { passed, failed } = outcome.tally;
            println!("{status}  {} ({:.1} s): {passed} passed, {failed} failed", test_program.name, elapsed());
            *tally += outcome.tally;
            outcome.ignored
        }
        Err(error) => {
            *tally += report_failure(&test_program.name, &error);
            0
        }
    }
}

/// Runs the kernel tests (`crates/tracer-probes/tests/kernel`) again in virtual machines, with the oldest and the newest
/// supported kernel. With `full`, it also uses the kernels in between. Returns the number of ignored tests.
fn run_kernel_tests(workspace: &Workspace, built: &BuiltTests, full: bool, tally: &mut Tally) -> usize {
    println!("\n-- kernel tests in virtual machines");
    let kernels = if full { &KernelSeries::SUPPORTED[..] } else { &KernelSeries::OLDEST_AND_NEWEST[..] };
    match vm::run_kernel_tests(workspace, built, kernels, full, tally) {
        Ok(ignored) => ignored,
        Err(error) => {
            *tally += report_failure("kernel tests in virtual machines", &error);
            0
        }
    }
}

/// Runs every fuzz target for a short time if `full` is set. Each target counts as one test.
fn run_fuzz_targets(workspace: &Workspace, full: bool, ignored: &mut usize) -> Tally {
    if !full {
        return match list_fuzz_targets(workspace) {
            Ok(targets) => {
                *ignored += targets.len();
                Tally::default()
            }
            Err(error) => report_failure("fuzz", &error),
        };
    }
    println!("\n-- fuzz");
    fuzz_decoders(workspace, FUZZ_SECONDS, None).unwrap_or_else(|error| report_failure("fuzz", &error))
}

/// Runs the demo twice if `full` is set: with facts from a file, and with facts from an API server.
fn run_demos(workspace: &Workspace, full: bool, ignored: &mut usize) -> Tally {
    const BOTH: [bool; 2] = [false, true];
    if !full {
        *ignored += BOTH.len();
        return Tally::default();
    }
    let mut tally = Tally::default();
    for kube in BOTH {
        let what = if kube { "demo --kube" } else { "demo" };
        println!("\n-- {what}");
        tally += match demo::run_demo(workspace, false, kube) {
            Ok(true) => Tally { passed: 1, failed: 0 },
            Ok(false) => report_failure(
                what,
                &anyhow::anyhow!("a verdict is wrong, or mesh-tracer uses too much memory; see above"),
            ),
            Err(error) => report_failure(what, &error),
        };
    }
    tally
}

/// Checks the verdicts on a mesh with a real Istio if `full` is set.
fn run_istio_tests(workspace: &Workspace, full: bool, ignored: &mut usize) -> Tally {
    if !full {
        *ignored += 1;
        return Tally::default();
    }
    println!("\n-- a real Istio");
    cluster::run_istio_tests(workspace).unwrap_or_else(|error| report_failure("a real Istio", &error))
}

/// Builds and publishes a release on this machine if `full` is set.
fn run_release_test(workspace: &Workspace, full: bool, ignored: &mut usize) -> Tally {
    if !full {
        *ignored += 1;
        return Tally::default();
    }
    println!("\n-- release");
    let mut tally = Tally::default();
    tally.run_item("release", || release::test_release(workspace).map(|()| String::new()));
    tally
}

/// Reports a failure and counts it.
fn report_failure(what: &str, error: &anyhow::Error) -> Tally {
    println!("FAILED  {what}: {error:#}");
    Tally { passed: 0, failed: 1 }
}

/// Runs each fuzz target for `seconds`. If `selected` names a target, runs only that target. Failing inputs are kept in
/// `fuzz/artifacts`, and the corpus in `fuzz/corpus`.
pub(crate) fn fuzz_decoders(workspace: &Workspace, seconds: u32, selected: Option<&str>) -> Result<Tally> {
    setup::ensure(workspace, &Part::FUZZ)?;
    let mut targets = list_fuzz_targets(workspace)?;
    if let Some(selected) = selected {
        if !targets.iter().any(|target| target == selected) {
            bail!("there is no fuzz target {selected:?}; there are: {}", targets.join(", "));
        }
        targets.retain(|target| target == selected);
    }
    println!("compiling the fuzz targets: about 8 minutes on 2 cores the first time");
    let mut tally = Tally::default();
    let build = ["build", "--fuzz-dir", "fuzz", "--sanitizer", "none"];
    tally.run_item("build of the fuzz targets", || {
        shell::run(&mut cargo_fuzz(workspace, &build)).map(|()| String::new())
    });
    if tally.failed > 0 {
        return Ok(tally);
    }
    for target in targets {
        tally.run_item(&format!("fuzz {target}, {seconds} s"), || run_fuzz_target(workspace, &target, seconds));
    }
    Ok(tally)
}

fn run_fuzz_target(workspace: &Workspace, target: &str, seconds: u32) -> Result<String> {
    let mut cargo = cargo_fuzz(workspace, &["run", "--fuzz-dir", "fuzz", "--sanitizer", "none", target, "--"]);
    // The fuzzer tries inputs of up to 4 KiB, which is longer than any event of the probes. The run fails if the target
    // uses more than 512 MB of memory, or more than 5 s for one input.
    cargo.args([format!("-max_total_time={seconds}"), "-max_len=4096".to_owned()]);
    cargo.args(["-rss_limit_mb=512", "-timeout=5", "-print_final_stats=1"]);
    shell::run(&mut cargo)?;
    Ok(String::new())
}

/// Returns a `cargo fuzz` command. The callers pass `--sanitizer none`, because a sanitizer looks for memory errors,
/// and the fuzzed decoders have no unsafe code that could cause them. Without a sanitizer, the fuzzer still detects
/// panics, excessive memory use and timeouts.
fn cargo_fuzz(workspace: &Workspace, args: &[&str]) -> Command {
    let mut cargo = workspace.cargo(&[&format!("+{FUZZ_TOOLCHAIN}"), "fuzz"]);
    cargo.args(args);
    cargo
}

/// Returns the names of the fuzz targets: one for each `.rs` file in `fuzz/fuzz_targets`.
fn list_fuzz_targets(workspace: &Workspace) -> Result<Vec<String>> {
    let folder = workspace.root().join("fuzz/fuzz_targets");
    let entries = fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut targets = Vec::new();
    for entry in entries {
        let path = entry.with_context(|| format!("cannot read {}", folder.display()))?.path();
        if let Some(name) = path.file_stem().filter(|_| path.extension().is_some_and(|ext| ext == "rs")) {
            targets.push(name.to_string_lossy().into_owned());
        }
    }
    targets.sort();
    Ok(targets)
}
