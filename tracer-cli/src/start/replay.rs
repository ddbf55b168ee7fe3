//! Starts `replay`.

use super::process::stdout;
use crate::cli::{GlobalArgs, ReplayArgs};
use crate::command::replay::replay;
use crate::records::open_tapes;
use std::io::{self, BufWriter, Write};
use tracer_program::exit::{CommandAnswer, CommandError};

pub(super) fn run_replay(args: &ReplayArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let (answer, summary) = replay(open_tapes(&args.tape)?, &mut BufWriter::new(stdout(global)))?;
    let _ = writeln!(io::stderr(), "{summary}");
    Ok(answer)
}
