//! Starts `why`.

use super::process::{block_on, stdout, terminal_columns};
use super::sources::{DEFAULT_RANGE, copy_stdin, record_source, resolve_range};
use crate::cli::{GlobalArgs, WhyArgs};
use crate::command::why::{Detail, WhyOptions, why};
use tracer_program::exit::{CommandAnswer, CommandError};

pub(super) fn run_why(args: WhyArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let WhyArgs { subject, namespace, since, until, all, problem, details, output, fail_on, source, nodes } = args;
    let (since, until) = resolve_range(since, until, DEFAULT_RANGE)?;
    let (source, _stdin) = copy_stdin(record_source(source, nodes, (since, until), global))?;
    let options = WhyOptions {
        subject: subject.unwrap_or_default().in_namespace(namespace.as_deref())?,
        source,
        since,
        until,
        all,
        format: output,
        detail: if details { Detail::All } else { problem.map_or(Detail::First, Detail::Problem) },
        columns: terminal_columns(),
        fail_on,
    };
    block_on(why(options, &mut stdout(global)))
}
