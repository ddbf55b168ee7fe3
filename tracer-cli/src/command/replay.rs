//! `mesh-tracer replay`: reads the tape of a daemon, and prints the same records that this daemon wrote.
//!
//! A tape has only the inputs of the engine. The replay runs the engine on these inputs, which produces the same
//! records again.

use anyhow::{Error, anyhow};
use std::fmt;
use std::io::{BufRead, Write};
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_recording::replay::{Replay, ReplayCounts};
use tracer_recording::tape::{TapeCut, TapeHeader, TapeReader};

/// The summary of a replay: the origin of the tape, the counts of inputs and records, and whether the tape ends early.
#[derive(Debug)]
pub struct ReplaySummary {
    header: TapeHeader,
    counts: ReplayCounts,
    records: u64,
    cut: Option<TapeCut>,
}

/// Writes all records to `out`.
///
/// Returns `CommandAnswer::No` if the tape ends early, for example because the daemon was killed. If the tape is
/// damaged, writes the records from the inputs before the damage, and then returns an error.
pub fn replay(
    tape: impl BufRead,
    out: &mut (impl Write + ?Sized),
) -> Result<(CommandAnswer, ReplaySummary), CommandError> {
    let mut tape = TapeReader::open(tape).map_err(CommandError::input)?;
    let header = tape.header().clone();
    let mut replay = Replay::new(&header, &mut tape);
    let (mut records, mut damage) = (0, None);
    for record in &mut replay {
        match record {
            Ok(record) => {
                records += u64::from(record.flow().is_some());
                out.write_all(record.line().as_bytes()).map_err(CommandError::output)?;
            }
            Err(error) => damage = Some(error),
        }
    }
    out.flush().map_err(CommandError::output)?;
    let counts = replay.counts().clone();
    if let Some(error) = damage {
        let before = format!("the {} inputs before it were replayed", counts.inputs);
        return Err(CommandError::input(anyhow!("{:#}; {before}", Error::new(error))));
    }
    let cut = tape.cut();
    let answer = if cut.is_none() { CommandAnswer::Yes } else { CommandAnswer::No };
    Ok((answer, ReplaySummary { header, counts, records, cut }))
}

impl fmt::Display for ReplaySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { header, counts: ReplayCounts { inputs, lost, unreadable }, records, cut } = self;
        let TapeHeader { node, kernel, .. } = header;
        write!(f, "{inputs} inputs of {node} (kernel {kernel}), {records} records")?;
        if *lost > 0 {
            write!(f, ", {lost} kernel events lost (some flows may be missing or undetermined)")?;
        }
        if let Some(first) = unreadable.first() {
            write!(f, ", {} unreadable objects ignored, such as {first}", unreadable.len())?;
        }
        if let Some(cut) = cut {
            write!(f, "\n{cut}")?;
        }
        Ok(())
    }
}
