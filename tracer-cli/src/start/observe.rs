//! Starts `observe`.

use super::process::{block_on, stdout, terminal_columns, wait_for_interrupt};
use super::sources::{DEFAULT_RANGE, record_source, resolve_range};
use crate::cli::{GlobalArgs, ObserveArgs};
use crate::command::observe::{ObserveOptions, observe};
use crate::records::{Filters, StreamEnd};
use anyhow::anyhow;
use std::io::{self, Write};
use tracer_program::exit::{CommandAnswer, CommandError};

pub(super) fn run_observe(args: ObserveArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let ObserveArgs { follow, last, since, until, all, output, source, nodes, filters, .. } = args;
    let range = resolve_range(since, until, DEFAULT_RANGE)?;
    let (since, until) = (since.map(|_| range.0), until.map(|_| range.1));
    let options = ObserveOptions {
        source: record_source(source, nodes, range, global),
        follow,
        last,
        since,
        until,
        all,
        filters: Filters(filters),
        format: output,
        columns: terminal_columns(),
    };
    let summary = block_on(observe(options, &mut stdout(global), wait_for_interrupt()))?;
    // Ignore a closed stderr: the records on stdout are a valid answer even without the summary.
    let _ = writeln!(io::stderr(), "{summary}");
    if let Some(gap) = summary.describe_gap() {
        let _ = writeln!(io::stderr(), "mesh-tracer: {gap}");
    }
    match &summary.end {
        StreamEnd::Complete => Ok(CommandAnswer::Yes),
        StreamEnd::Disconnected => Err(CommandError::unavailable(anyhow!("{}", summary.end))),
        StreamEnd::MissingNodes(_) | StreamEnd::TapeCut(_) => {
            let _ = writeln!(io::stderr(), "mesh-tracer: {}", summary.end);
            Ok(CommandAnswer::No)
        }
        StreamEnd::TapeDamaged(_) => Err(CommandError::input(anyhow!("{}", summary.end))),
    }
}
