//! `cargo xtask fuzz`: runs the fuzz targets.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::setup::{self, Part};
use crate::shell;
use crate::test_programs::Tally;
use crate::workspace::Workspace;

const FOLDER: &str = "testing/fuzz";

/// A run of fewer seconds for each target takes less time than the optimization of the largest crates.
const MIN_OPTIMIZED_SECONDS: u32 = 60;

/// Runs each fuzz target for `seconds`. If `selected` names a target, runs only that target. Failing inputs are kept in
/// `testing/fuzz/artifacts`, and the corpus in `testing/fuzz/corpus`.
pub(crate) fn fuzz_decoders(workspace: &Workspace, seconds: u32, selected: Option<&str>) -> Result<Tally> {
    setup::ensure(workspace, &Part::FUZZ)?;
    let mut targets = list_fuzz_targets(workspace)?;
    if let Some(selected) = selected {
        if !targets.iter().any(|target| target == selected) {
            bail!("there is no fuzz target {selected:?}; there are: {}", targets.join(", "));
        }
        targets.retain(|target| target == selected);
    }
    let mut tally = Tally::default();
    tally.run_item("build of the fuzz targets", || {
        shell::run(&mut cargo_fuzz(workspace, "build", seconds)).map(|()| String::new())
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
    let mut cargo = cargo_fuzz(workspace, "run", seconds);
    cargo.args([target, "--"]);
    // The fuzzer tries inputs of up to 4 KiB, which is longer than any event of the probes. The run fails if the target
    // uses more than 512 MB of memory, or more than 5 s for one input.
    cargo.args([format!("-max_total_time={seconds}"), "-max_len=4096".to_owned()]);
    cargo.args(["-rss_limit_mb=512", "-timeout=5", "-print_final_stats=1"]);
    shell::run(&mut cargo)?;
    Ok(String::new())
}

/// Returns a `cargo fuzz` command. It uses no sanitizer, because a sanitizer looks for memory errors,
/// and the fuzzed decoders have no unsafe code that could cause them. Without a sanitizer, the fuzzer still detects
/// panics, excessive memory use and timeouts, and it needs no nightly compiler.
fn cargo_fuzz(workspace: &Workspace, subcommand: &str, seconds: u32) -> Command {
    let mut cargo = workspace.cargo(&["fuzz"]);
    let folder = workspace.root().join(FOLDER);
    if seconds < MIN_OPTIMIZED_SECONDS {
        // The settings in this folder turn that optimization off.
        cargo.current_dir(&folder);
    }
    cargo.args([subcommand, "--fuzz-dir"]).arg(&folder);
    cargo.args(["--sanitizer", "none", "--features", "libfuzzer"]);
    cargo
}

/// Returns the names of the fuzz targets: one for each `.rs` file in `testing/fuzz/fuzz_targets`.
fn list_fuzz_targets(workspace: &Workspace) -> Result<Vec<String>> {
    let folder = workspace.root().join(FOLDER).join("fuzz_targets");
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
