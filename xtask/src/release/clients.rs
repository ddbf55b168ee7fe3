//! Builds the client for macOS and Windows.

use std::path::PathBuf;

use anyhow::Result;

use super::{UNOPTIMIZED, executable, wine};
use crate::image;
use crate::setup::client_targets::ClientTarget;
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::{Profile, Workspace};

const PACKAGE: [&str; 5] = ["--locked", "--package", "mesh-tracer", "--bin", "mesh-tracer"];

/// Builds the client for all targets without optimization, and runs the client for Windows under Wine.
pub(crate) fn test_clients(workspace: &Workspace) -> Result<()> {
    for target in ClientTarget::ALL {
        let program = build_client(workspace, target, Profile::Dev)?;
        if target == ClientTarget::Windows {
            let linux = workspace.build_programs(Profile::Dev, &["mesh-tracer"])?.join("mesh-tracer");
            wine::compare_with_linux(workspace, &program, &linux)?;
        } else {
            println!("{}: compiled and its headers checked, but not run", target.rust_target());
        }
    }
    Ok(())
}

/// Builds the client and checks its format. Returns the program's path.
pub(super) fn build_client(workspace: &Workspace, target: ClientTarget, profile: Profile) -> Result<PathBuf> {
    let program_in = |profile: &str| [target.rust_target(), profile, target.program_name()].iter().collect::<PathBuf>();
    let program = match profile {
        Profile::Dev => {
            let mut cargo = workspace.cargo(&["build"]);
            cargo.args(PACKAGE).args(UNOPTIMIZED).env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
            target.prepare(workspace, profile, &mut cargo)?;
            shell::run(&mut cargo)?;
            workspace.target_folder()?.join(program_in("debug"))
        }
        Profile::Release => {
            setup::ensure(workspace, &[Part::CargoAuditable])?;
            let mut cargo = workspace.cargo(&["auditable", "build", "--release"]);
            target.prepare(workspace, profile, cargo.args(PACKAGE))?;
            image::run_release_build(workspace, cargo, &[], &program_in("release"))?
        }
    };
    executable::check_format(&program, target)?;
    Ok(program)
}
