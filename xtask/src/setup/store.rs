//! Builds the OpenTelemetry Collector and VictoriaLogs from their Go modules, for the tests that export records.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::downloads::create_build_folder;
use super::{InstallStamp, istio, move_into_place};
use crate::shell;
use crate::workspace::Workspace;

const PROGRAMS: [&str; 2] = ["collector", "victoria-logs"];

pub(super) fn missing(workspace: &Workspace) -> Option<String> {
    let is_installed = stamp(workspace).is_ok_and(|stamp| stamp.is_current())
        && PROGRAMS.iter().all(|program| folder(workspace).join(program).is_file());
    (!is_installed)
        .then(|| "OpenTelemetry Collector and VictoriaLogs, built from Go modules: 2 to 5 minutes".to_owned())
}

pub(super) fn install(workspace: &Workspace) -> Result<()> {
    let build_folder = create_build_folder(workspace, "store")?;
    // For `go build`, the argument `tool` means all programs that go.mod lists as tools.
    shell::run(istio::go_build(&source_folder(workspace), &build_folder).args(["tool", "./collector"]))?;
    move_into_place(&build_folder, &folder(workspace))?;
    stamp(workspace)?.write()
}

fn folder(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("store")
}

fn source_folder(workspace: &Workspace) -> PathBuf {
    workspace.root().join("testing/lab/store")
}

fn stamp(workspace: &Workspace) -> Result<InstallStamp> {
    let read = |file: &str| {
        let file = source_folder(workspace).join(file);
        fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))
    };
    let content = ["go.mod", "collector/main.go"].map(read).into_iter().collect::<Result<String>>()?;
    Ok(InstallStamp::new(workspace, "store", content))
}
