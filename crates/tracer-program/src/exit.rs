//! The result of a command, which `main` turns into the exit status of the program.

use std::io;

/// The result of a command that ran without a `CommandError`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandAnswer {
    Yes,
    /// The answer is negative (for example, `status` found a problem) or incomplete (for example, a node did not
    /// reply).
    No,
}

/// The reason why a command could not do its work.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// An argument or an input file is invalid.
    #[error("{0:#}")]
    Input(anyhow::Error),
    /// Something that the command needs is unavailable, such as the daemon or the API server.
    #[error("{0:#}")]
    Unavailable(anyhow::Error),
    /// The program that reads the output has closed the pipe before the command knew its result.
    #[error("the output was closed")]
    ClosedPipe,
}

/// Returns the result of a command that has written its answer. A closed pipe does not change the result.
pub fn keep_result<T>(result: T, written: io::Result<()>) -> Result<T, CommandError> {
    match written.map_err(CommandError::output) {
        Ok(()) | Err(CommandError::ClosedPipe) => Ok(result),
        Err(error) => Err(error),
    }
}

impl CommandError {
    pub fn input(error: impl Into<anyhow::Error>) -> Self {
        Self::Input(error.into())
    }

    pub fn unavailable(error: impl Into<anyhow::Error>) -> Self {
        Self::Unavailable(error.into())
    }

    /// Converts an error that occurred while the command wrote its output.
    pub fn output(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::ClosedPipe,
            _ => Self::Unavailable(anyhow::Error::new(error).context("cannot write the output")),
        }
    }
}
