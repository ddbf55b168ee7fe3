//! Starts `replay`.

use super::process::stdout;
use crate::cli::{GlobalArgs, ReplayArgs};
use crate::command::replay::replay;
use anyhow::anyhow;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use tracer_program::exit::{CommandAnswer, CommandError};

pub(super) fn run_replay(args: &ReplayArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let out = &mut BufWriter::new(stdout(global));
    let (answer, summary) = if args.tape.as_os_str() == "-" {
        replay(io::stdin().lock(), out)?
    } else {
        let path = args.tape.display();
        let tape = File::open(&args.tape).map_err(|error| {
            CommandError::input(anyhow!(
                "cannot read the tape {path}: {error}; try a file that `run --tape FILE` wrote"
            ))
        })?;
        replay(BufReader::new(tape), out)?
    };
    let _ = writeln!(io::stderr(), "{summary}");
    Ok(answer)
}
