//! Starts the commands that print something to install: `install`, `rbac` and `completions`.

use super::process::block_on;
use crate::cli::{Cli, InstallArgs, RbacArgs};
use crate::command::install::install;
use std::io::{self, Write};
use tracer_kube::watch::Rbac;
use tracer_objects::IstioInstallation;
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_program::source::api_server;

pub(super) fn run_install(args: InstallArgs) -> Result<CommandAnswer, CommandError> {
    let InstallArgs { kube, offline, flags } = args;
    let target = (!offline).then(|| api_server(kube));
    block_on(install(target, &flags, &mut io::stdout().lock(), &mut io::stderr()))
}

pub(super) fn print_rbac(args: RbacArgs) -> Result<CommandAnswer, CommandError> {
    let RbacArgs { namespace, istio_namespace, revisions, events } = args;
    let istio = IstioInstallation { namespace: istio_namespace, revisions };
    print_all(Rbac { namespace, istio, events }.manifest().as_bytes())
}

pub(super) fn print_completions(shell: clap_complete::Shell) -> Result<CommandAnswer, CommandError> {
    print_all(&Cli::completions(shell))
}

fn print_all(text: &[u8]) -> Result<CommandAnswer, CommandError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text).and_then(|()| stdout.flush()).map_err(CommandError::output)?;
    Ok(CommandAnswer::Yes)
}
