//! Starts `why`.

use super::process::{block_on, stdout, terminal_columns};
use super::sources::{DEFAULT_RANGE, copy_stdin, record_source, resolve_range};
use crate::cli::{GlobalArgs, WhyArgs};
use crate::command::why::{WhyOptions, why};
use tracer_program::exit::{CommandAnswer, CommandError};

pub(super) fn run_why(args: WhyArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let WhyArgs { subject, since, until, all, output, fail_on, source, nodes } = args;
    let (since, until) = resolve_range(since, until, DEFAULT_RANGE)?;
    let (source, _stdin) = copy_stdin(record_source(source, nodes, (since, until), global))?;
    let options = WhyOptions {
        subject: subject.unwrap_or_default(),
        source,
        since,
        until,
        all,
        format: output,
        columns: terminal_columns(),
        fail_on,
    };
    block_on(why(options, &mut stdout(global)))
}
