//! The program `mesh-tracer`: parses the command line, runs the command, and returns its exit status.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use tracer_cli::cli::{Cli, UsageError};
use tracer_cli::start::{run_command, start_log};
use tracer_program::exit::{CommandAnswer, CommandError};

fn main() -> ExitCode {
    let Cli { global, command } = match Cli::from_env() {
        Ok(cli) => cli,
        Err(UsageError::Clap(message)) => return print_usage(&message),
        Err(UsageError::ConfigFile(error)) => return print_error(&error, 2),
    };
    if let Err(error) = start_log(&global.log, &command) {
        return print_error(&format_args!("{error:#}"), 2);
    }
    match run_command(command, &global) {
        Ok(CommandAnswer::Yes) => ExitCode::SUCCESS,
        // A shell reports this status for a program that SIGPIPE has ended.
        Err(CommandError::ClosedPipe) => ExitCode::from(141),
        Ok(CommandAnswer::No) => ExitCode::from(1),
        Err(error @ CommandError::Input(_)) => print_error(&error, 2),
        Err(error @ CommandError::Unavailable(_)) => print_error(&error, 3),
    }
}

/// Prints a message of clap, which may be the text of `--help` or `--version`.
fn print_usage(message: &clap::Error) -> ExitCode {
    // A closed pipe is no error here.
    let _ = message.print();
    ExitCode::from(u8::try_from(message.exit_code()).unwrap_or(2))
}

fn print_error(error: &impl Display, status: u8) -> ExitCode {
    // If stderr is closed, the exit status alone shows the error.
    let _ = writeln!(io::stderr(), "mesh-tracer: {error}");
    ExitCode::from(status)
}
