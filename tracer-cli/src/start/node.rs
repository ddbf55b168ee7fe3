//! Starts `run` and `check`. On a node, both need Linux.

use super::process::{block_on, stdout};
use crate::cli::{CheckCommandArgs, GlobalArgs};
use crate::command::check::check_cluster;
use tracer_program::daemon_args::{CheckArgs, RunArgs};
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_program::source::api_server;

#[cfg(target_os = "linux")]
pub(super) fn run_daemon(args: RunArgs) -> Result<CommandAnswer, CommandError> {
    tracer_daemon::run::run(args).map(|()| CommandAnswer::Yes)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn run_daemon(_args: RunArgs) -> Result<CommandAnswer, CommandError> {
    Err(CommandError::unavailable(anyhow::anyhow!(
        "cannot use `run` on this system: it needs Linux; to ask the daemons of a cluster, try `mesh-tracer status -A`"
    )))
}

#[cfg(not(target_os = "linux"))]
fn check_node(_args: CheckArgs, _global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    Err(CommandError::unavailable(anyhow::anyhow!(
        "cannot use `check` on this system: it needs Linux; to check the nodes of a cluster, try `mesh-tracer check --kube`"
    )))
}

#[cfg(target_os = "linux")]
fn check_node(args: CheckArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    use tracer_daemon::check::{CheckOptions, check};
    use tracer_system::process;
    let CheckArgs { cgroup, node_name, facts } = args;
    let options = CheckOptions { cgroup2: cgroup, node: node_name.unwrap_or_else(process::host_name), facts };
    // Loading the probes needs a tokio runtime.
    block_on(async { check(&options, &mut stdout(global)) })
}

pub(super) fn run_check(args: CheckCommandArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let CheckCommandArgs { node, kube, flags } = args;
    if kube.selects_cluster() {
        block_on(check_cluster(api_server(kube), &flags, &mut stdout(global)))
    } else {
        check_node(node, global)
    }
}
