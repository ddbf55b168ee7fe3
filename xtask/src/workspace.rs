//! The folders of this checkout, and the cargo commands for its workspaces.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::shell;

/// The checkout from which this xtask was built.
pub(crate) struct Workspace {
    root: PathBuf,
}

/// How programs are compiled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Profile {
    /// Compiles fast. The tests use this profile too, so they reuse the compiled crates.
    Dev,
    /// For `cargo xtask build` and for benchmarks.
    Release,
}

impl Workspace {
    pub(crate) fn current() -> Self {
        let xtask = Path::new(env!("CARGO_MANIFEST_DIR"));
        Self { root: xtask.parent().unwrap_or(xtask).to_path_buf() }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the folder of the tools that `setup` downloads or builds. Git ignores this folder, and you can delete it
    /// at any time.
    pub(crate) fn tools(&self) -> PathBuf {
        self.root.join(".setup")
    }

    /// Returns the folder of cargo's build results: `target`, unless cargo's settings name another one.
    pub(crate) fn target_folder(&self) -> Result<PathBuf> {
        let metadata = shell::read_output(&mut self.cargo(&["metadata", "--no-deps", "--format-version", "1"]))?;
        let metadata: Value = serde_json::from_str(&metadata).context("cargo metadata is not JSON")?;
        metadata["target_directory"].as_str().map(PathBuf::from).context("cargo metadata names no target_directory")
    }

    /// Builds programs of the workspace and returns their folder.
    ///
    /// Always passes `--workspace`, even for one program. Cargo derives the features of a dependency from the selected
    /// packages, so selecting different packages each time would compile the dependency again with other features.
    pub(crate) fn build_programs(&self, profile: Profile, programs: &[&str]) -> Result<PathBuf> {
        let (flags, folder): (&[&str], _) = match profile {
            Profile::Dev => (&[], "debug"),
            Profile::Release => (&["--release"], "release"),
        };
        let mut cargo = self.cargo(&["build", "--workspace", "--locked"]);
        shell::run(cargo.args(flags).args(programs.iter().flat_map(|program| ["--bin", program])))?;
        Ok(self.target_folder()?.join(folder))
    }

    /// Returns a cargo command for the workspace. Its PATH contains the installed tools, because cargo must find
    /// bpf-linker.
    pub(crate) fn cargo(&self, args: &[&str]) -> Command {
        let mut cargo = Command::new("cargo");
        cargo.args(args).current_dir(&self.root).env("PATH", self.search_path());
        // Remove the variables that `cargo run` has set for xtask. They would make build scripts run again (see
        // `xtask_variables`).
        for name in shell::xtask_variables() {
            cargo.env_remove(name);
        }
        cargo
    }

    /// Returns PATH with the folder of the installed tools in front.
    pub(crate) fn search_path(&self) -> OsString {
        let folders = std::iter::once(self.tools().join("bin")).chain(shell::search_path());
        std::env::join_paths(folders).expect("the path of the checkout contains no colon")
    }
}

/// The cargo arguments that select the eBPF target and compile `core` for it. A stable cargo accepts `-Z` only if
/// `RUSTC_BOOTSTRAP` is set. `ebpf_cargo` sets this variable.
pub(crate) const EBPF_TARGET: [&str; 4] = ["--target", "bpfel-unknown-none", "-Z", "build-std=core"];

/// Returns a cargo command for `tracer-ebpf`. That crate is a separate workspace, because it is compiled for the eBPF
/// target.
pub(crate) fn ebpf_cargo(workspace: &Workspace, subcommand: &str) -> Command {
    let mut cargo = workspace.cargo(&[subcommand]);
    cargo.current_dir(workspace.root().join("tracer-ebpf")).env("RUSTC_BOOTSTRAP", "1");
    cargo
}
