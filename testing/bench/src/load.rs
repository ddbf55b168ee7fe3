//! `cargo xtask bench load` and `storm`: run a script of `testing/load` on a release build.

use std::process::Command;

use anyhow::{Context, Result, bail};
use tracer_harness::workspace::{Profile, Workspace};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct LoadBenchArgs {
    /// What to measure, and its sizes. --help lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Returns whether all figures meet their targets.
pub(crate) fn run_script(workspace: &Workspace, script: &str, LoadBenchArgs { words }: &LoadBenchArgs) -> Result<bool> {
    let mut python = Command::new("python3");
    python.arg("-B").arg(workspace.root().join("testing/load").join(script));
    if !words.iter().any(|word| word == "--help" || word == "-h") {
        python.env("RUN_DAEMON", workspace.build_programs(Profile::Dev, &["run-daemon"])?.join("run-daemon"));
        python.arg(workspace.build_programs(Profile::Release, &["mesh-tracer"])?.join("mesh-tracer"));
    }
    match python.args(words).status().context("cannot start python3")?.code() {
        Some(code @ (0 | 1)) => Ok(code == 0),
        _ => bail!("cannot run the checks as planned; the reason is above"),
    }
}
