//! Turns the arguments of each command into its options, and runs it on the standard streams of the process.

mod analyze;
mod explain;
mod impact;
mod install;
mod log;
mod node;
mod observe;
mod page;
mod process;
mod replay;
mod sources;
mod status;
mod why;

pub use log::start_log;

use crate::cli::{Command, GlobalArgs};
use crate::command::relay::relay;
use std::io::{self, BufReader};
use tracer_api::GuardStatus;
use tracer_program::exit::{CommandAnswer, CommandError};

/// Runs the command to its end.
pub fn run_command(command: Command, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    // These commands check nothing, so their reader may stop at any time.
    let is_viewer = matches!(&command, Command::Observe(args) if args.fail_on.is_empty())
        || matches!(
            command,
            Command::Run(_)
                | Command::Replay(_)
                | Command::Install(_)
                | Command::Relay { .. }
                | Command::Page(_)
                | Command::Rbac(_)
                | Command::Completions { .. }
        );
    match dispatch(command, global) {
        Err(CommandError::ClosedPipe) if is_viewer => Ok(CommandAnswer::Yes),
        result => result,
    }
}

/// Turns the status of a guard into that of the process.
fn to_answer(status: GuardStatus) -> CommandAnswer {
    if status.is_passed() { CommandAnswer::Yes } else { CommandAnswer::No }
}

fn dispatch(command: Command, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    match command {
        Command::Run(args) => node::run_daemon(*args),
        Command::Observe(args) => observe::run_observe(*args, global).map(to_answer),
        Command::Why(args) => why::run_why(*args, global).map(to_answer),
        Command::Explain(args) => explain::run_explain(*args, global).map(to_answer),
        Command::Impact(args) => impact::run_impact(*args, global).map(to_answer),
        Command::Analyze(args) => analyze::run_analyze(*args, global).map(to_answer),
        Command::Replay(args) => replay::run_replay(&args, global),
        Command::Install(args) => install::run_install(*args),
        Command::Check(args) => node::run_check(*args, global),
        Command::Status(args) => status::run_status(args, global),
        Command::Version(args) => status::run_version(args, global),
        Command::Relay { socket } => {
            relay(&socket, BufReader::new(io::stdin()), &mut io::stdout().lock()).map(|()| CommandAnswer::Yes)
        }
        Command::Page(args) => page::run_page(*args, global),
        Command::Rbac(args) => install::print_rbac(args),
        Command::Completions { shell } => install::print_completions(shell),
    }
}
