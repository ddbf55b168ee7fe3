//! The arguments of `replay`.

use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct ReplayArgs {
    /// Replay these tapes written by `run --tape`, or - for stdin. Tapes of older versions work too
    #[arg(value_name = "TAPE", required = true)]
    pub tape: Vec<PathBuf>,
}
