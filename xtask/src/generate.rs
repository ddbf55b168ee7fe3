//! `cargo xtask generate`: runs `tracer-codegen`, which writes the generated docs and manifests.

use std::process::Command;

use anyhow::Result;

use crate::shell;
use crate::workspace::{Profile, Workspace};

const PROGRAM: &str = "tracer-codegen";

pub(crate) fn write_files(workspace: &Workspace) -> Result<()> {
    shell::run(&mut build_generator(workspace)?)
}

/// Fails if a generated file is stale. The returned remark for `cargo xtask check` is always empty.
pub(crate) fn check_files(workspace: &Workspace) -> Result<String> {
    shell::run(build_generator(workspace)?.arg("--check"))?;
    Ok(String::new())
}

/// Builds the generator, and returns a command that runs it on this checkout.
fn build_generator(workspace: &Workspace) -> Result<Command> {
    let mut generator = Command::new(workspace.build_programs(Profile::Dev, &[PROGRAM])?.join(PROGRAM));
    generator.arg(workspace.root());
    Ok(generator)
}
