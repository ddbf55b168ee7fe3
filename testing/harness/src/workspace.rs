//! The folders of this checkout, and the cargo commands for its workspaces.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::shell;

/// The checkout from which this program was built.
pub struct Workspace {
    root: PathBuf,
    /// Environment variables of all cargo commands.
    variables: Vec<(&'static str, String)>,
}

/// How programs are compiled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Profile {
    /// Compiles fast. The demo and the tests share this profile, and thus all compiled crates.
    Dev,
    /// For `cargo xtask build` and for benchmarks.
    Release,
}

impl Workspace {
    pub fn current() -> Self {
        let harness = Path::new(env!("CARGO_MANIFEST_DIR"));
        Self { root: harness.ancestors().nth(2).unwrap_or(harness).to_path_buf(), variables: Vec::new() }
    }

    /// Returns this workspace with an environment variable that its cargo commands pass to the compiler.
    #[must_use]
    pub fn with_build_variable(&self, name: &'static str, value: String) -> Self {
        Self { root: self.root.clone(), variables: self.variables.iter().cloned().chain([(name, value)]).collect() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the folder of the tools that `setup` downloads or builds. Git ignores this folder, and you can delete it
    /// at any time.
    pub fn tools(&self) -> PathBuf {
        self.root.join(".setup")
    }

    /// Returns the folder of cargo's build results: `target`, unless cargo's settings name another one.
    pub fn target_folder(&self) -> Result<PathBuf> {
        let metadata = self.metadata()?;
        metadata["target_directory"].as_str().map(PathBuf::from).context("cargo metadata names no target_directory")
    }

    /// Returns the output of `cargo metadata`, without the dependencies.
    pub fn metadata(&self) -> Result<Value> {
        let metadata = shell::read_output(&mut self.cargo(&["metadata", "--no-deps", "--format-version", "1"]))?;
        serde_json::from_str(&metadata).context("cargo metadata is not JSON")
    }

    /// Builds programs of the workspace and returns their folder.
    pub fn build_programs(&self, profile: Profile, programs: &[&str]) -> Result<PathBuf> {
        shell::run(&mut self.build_command(profile, programs))?;
        let folder = match profile {
            Profile::Dev => "debug",
            Profile::Release => "release",
        };
        Ok(self.target_folder()?.join(folder))
    }

    /// Returns the cargo command that builds programs of the workspace.
    ///
    /// Cargo compiles a dependency again for each set of features. It derives this set from the selected packages, and
    /// adds the features of their dev-dependencies if any test is selected. So that the set is always the same, the
    /// command selects the whole workspace. For `Profile::Dev`, it also selects the small test program of this crate.
    pub fn build_command(&self, profile: Profile, programs: &[&str]) -> Command {
        let flags: &[&str] = match profile {
            Profile::Dev => &["--profile", "test", "--test", "harness"],
            Profile::Release => &["--release"],
        };
        let mut cargo = self.cargo(&["build", "--workspace", "--locked"]);
        cargo.args(flags).args(programs.iter().flat_map(|program| ["--bin", program]));
        cargo
    }

    /// Returns a cargo command for the workspace. Its PATH contains the installed tools, such as cargo-deny.
    pub fn cargo(&self, args: &[&str]) -> Command {
        let mut cargo = Command::new("cargo");
        cargo.args(args).current_dir(&self.root).env("PATH", self.search_path());
        cargo.envs(self.variables.iter().cloned());
        // Remove the variables that `cargo run` has set for xtask. They would make build scripts run again (see
        // `xtask_variables`).
        for name in shell::xtask_variables() {
            cargo.env_remove(name);
        }
        cargo
    }

    /// Returns PATH with the folder of the installed tools in front.
    pub fn search_path(&self) -> OsString {
        let folders = std::iter::once(self.tools().join("bin")).chain(shell::search_path());
        std::env::join_paths(folders).expect("the path of the checkout contains no colon")
    }
}

/// The cargo arguments that select the eBPF target and compile `core` for it. A stable cargo accepts `-Z` only if
/// `RUSTC_BOOTSTRAP` is set. `ebpf_cargo` sets this variable.
pub const EBPF_TARGET: [&str; 4] = ["--target", "bpfel-unknown-none", "-Z", "build-std=core"];

/// Returns a cargo command for `tracer-ebpf`. That crate is a separate workspace, because it is compiled for the eBPF
/// target.
pub fn ebpf_cargo(workspace: &Workspace, subcommand: &str) -> Command {
    let mut cargo = workspace.cargo(&[subcommand]);
    cargo.current_dir(workspace.root().join("tracer-ebpf")).env("RUSTC_BOOTSTRAP", "1");
    cargo
}
