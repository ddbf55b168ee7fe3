//! Starts `observe`.

use super::process::{block_on, stdout, terminal_columns, wait_for_interrupt};
use super::sources::{copy_joined_pipes, record_source, resolve_range};
use crate::cli::{GlobalArgs, ObserveArgs, TimeArg};
use crate::command::observe::{ObserveOptions, observe};
use crate::command::why::DEFAULT_RANGE;
use crate::command::{ClassGuard, RecordFormat};
use crate::records::{Filters, StreamEnd};
use anyhow::anyhow;
use std::io::{self, Write};
use tracer_api::GuardStatus;
use tracer_program::exit::{CommandError, keep_result};

pub(super) fn run_observe(args: ObserveArgs, global: &GlobalArgs) -> Result<GuardStatus, CommandError> {
    let ObserveArgs { follow, last, since, until, all, output, fail_on, gaps, source, nodes, filters, .. } = args;
    if args.summary && output != RecordFormat::Json {
        return Err(CommandError::input(anyhow!(
            "--summary needs -o json; other formats have their summary on stderr"
        )));
    }
    let range = resolve_range(since, until, DEFAULT_RANGE)?;
    let source = record_source(source, nodes, range, global);
    let (source, _pipes) = if follow { (source, Vec::new()) } else { copy_joined_pipes(source)? };
    let options = ObserveOptions {
        source,
        follow,
        last,
        since: since.map(|_| range.0),
        until: until.map(|_| range.1),
        now: matches!(since, Some(TimeArg::Ago(_))).then_some(range.1),
        all,
        filters: Filters(filters),
        format: output,
        columns: terminal_columns(),
        guard: ClassGuard { fail_on, allowed: gaps.allow_gaps },
    };
    let out = &mut stdout(global);
    let summary = block_on(observe(options, out, wait_for_interrupt()))?;
    // Ignore a closed stderr: the records on stdout are a valid answer even without the summary.
    let _ = writeln!(io::stderr(), "{summary}");
    let last_line = if args.summary { summary.conclusion.to_line() } else { "".into() };
    let status = keep_result(summary.status, out.write_all(last_line.as_bytes()).and_then(|()| out.flush()))?;
    match &summary.end {
        StreamEnd::Disconnected => Err(CommandError::unavailable(anyhow!("{}", summary.end))),
        StreamEnd::Tapes(tapes) if tapes.iter().any(|tape| tape.damage.is_some()) => {
            Err(CommandError::input(anyhow!("{}", summary.end)))
        }
        StreamEnd::Complete | StreamEnd::MissingNodes(_) | StreamEnd::Tapes(_) => Ok(status),
    }
}
