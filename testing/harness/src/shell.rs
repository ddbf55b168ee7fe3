//! Runs and finds other programs. Errors name the command line that failed.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};

/// Runs `command`, which prints to the stdout and stderr of this process. If the command fails, the returned error
/// contains the command line and the exit status.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {}", command_line(command)))?;
    if !status.success() {
        bail!("{} ended with {status}", command_line(command));
    }
    Ok(())
}

/// Runs `command` and returns its stdout. If the command fails, the returned error contains its stderr.
pub fn read_output(command: &mut Command) -> Result<String> {
    let output =
        command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {}", command_line(command)))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{} ended with {}: {}", command_line(command), output.status, stderr.trim_end());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns whether `command` succeeds. Its output is discarded.
pub fn succeeds(command: &mut Command) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// Returns the folders of PATH, followed by `/usr/sbin` and `/sbin`. After `su`, PATH may lack these two folders.
pub fn search_path() -> Vec<PathBuf> {
    #[expect(clippy::disallowed_methods, reason = "only this file of the harness reads the environment")]
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from)).collect()
}

/// Returns the folder that `KUBEBUILDER_ASSETS` names, if the variable is set. The variable comes from Kubebuilder's
/// envtest, and its folder contains etcd, kube-apiserver and kubectl.
pub fn kubebuilder_assets() -> Option<PathBuf> {
    read_path_variable("KUBEBUILDER_ASSETS")
}

/// Returns the path in an environment variable, unless it is unset or empty.
pub fn read_path_variable(name: &str) -> Option<PathBuf> {
    #[expect(clippy::disallowed_methods, reason = "only this file of the harness reads the environment")]
    let value = std::env::var_os(name);
    value.filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns the folder of the Rust toolchain.
pub fn sysroot() -> Result<PathBuf> {
    Ok(PathBuf::from(read_output(Command::new("rustc").args(["--print", "sysroot"]))?.trim()))
}

/// Returns the folder in which cargo keeps its downloads.
pub fn cargo_home() -> Option<PathBuf> {
    read_path_variable("CARGO_HOME").or_else(|| Some(read_path_variable("HOME")?.join(".cargo")))
}

/// Returns the names of the environment variables that `cargo run` sets for the package xtask.
///
/// When xtask starts cargo, it must remove these variables from cargo's environment. Some build scripts watch them, and
/// cargo reruns a build script whenever a watched variable changes. A plain `cargo` from a shell lacks the variables,
/// so every switch between `cargo xtask` and plain `cargo` would rerun these scripts.
pub fn xtask_variables() -> Vec<OsString> {
    #[expect(clippy::disallowed_methods, reason = "only this file of the harness reads the environment")]
    let names = std::env::vars_os().map(|(name, _)| name);
    let ours = ["CARGO_PKG_", "CARGO_MANIFEST_"];
    names.filter(|name| ours.iter().any(|prefix| name.to_string_lossy().starts_with(prefix))).collect()
}

pub fn is_on_path(program: &str) -> bool {
    find_program(program).is_some()
}

pub fn find_program(program: &str) -> Option<PathBuf> {
    search_path().into_iter().map(|folder| folder.join(program)).find(|path| path.is_file())
}

/// Returns the free disk space on the file system of `folder`, in GB.
pub fn free_disk_space_gb(folder: &Path) -> Result<u64> {
    let table = read_output(Command::new("df").arg("-Pk").arg(folder))?;
    // The second line is: device, size, used, free, use in percent, mount point. All sizes are in KiB.
    let free = table.lines().nth(1).and_then(|line| line.split_whitespace().nth(3)?.parse::<u64>().ok());
    free.map(|kib| kib >> 20).with_context(|| format!("df printed {table:?}"))
}

/// Starts a stopwatch. Returns a function that gives the elapsed seconds.
pub fn start_stopwatch() -> impl Fn() -> f64 {
    #[expect(clippy::disallowed_methods, reason = "only this function of the harness reads a clock, to time a step")]
    let start = Instant::now();
    move || start.elapsed().as_secs_f64()
}

/// Returns the exit status of a task: 0 if it succeeded, 1 if a test failed or a target was missed, and 3 if the task
/// could not run. Prints the error.
pub fn exit_code(done: Result<bool>) -> ExitCode {
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(3)
        }
    }
}

fn command_line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.collect::<Vec<_>>().join(&OsString::from(" ")).to_string_lossy().into_owned()
}
