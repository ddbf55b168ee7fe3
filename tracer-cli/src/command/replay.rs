//! `mesh-tracer replay`: reads the tape of a daemon, and prints the same records that this daemon wrote.
//!
//! A tape has only the inputs of the engine. The replay runs the engine on these inputs, which produces the same
//! records again.

use anyhow::anyhow;
use std::fmt;
use std::io::{BufRead, Write};
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_recording::replay::{JoinedReplay, PlayedTape, ReplayCounts, ReplayItem};
use tracer_recording::tape::TapeHeader;

/// The summary of a replay: each tape with the number of its records.
#[derive(Debug, Default)]
pub struct ReplaySummary(Vec<(PlayedTape, u64)>);

/// Writes all records to `out`.
///
/// Returns `CommandAnswer::No` if a tape ends early, for example because the daemon was killed. If a tape is damaged,
/// writes the records from the inputs before the damage and those of the other tapes, and then returns an error.
pub fn replay(
    tapes: JoinedReplay<impl BufRead>,
    out: &mut (impl Write + ?Sized),
) -> Result<(CommandAnswer, ReplaySummary), CommandError> {
    let (mut summary, mut records) = (ReplaySummary::default(), 0);
    for item in tapes.with_folds() {
        match item {
            ReplayItem::Record(record) => {
                records += u64::from(record.flow().is_some());
                out.write_all(record.line().as_bytes()).map_err(CommandError::output)?;
            }
            ReplayItem::End(tape, ..) => summary.0.push((*tape, std::mem::take(&mut records))),
        }
    }
    out.flush().map_err(CommandError::output)?;
    for (PlayedTape { file, damage, counts, .. }, _) in &summary.0 {
        if let Some(error) = damage {
            return Err(CommandError::input(anyhow!("{file}: {error}; {} inputs were replayed", counts.inputs)));
        }
    }
    let is_whole = summary.0.iter().all(|(tape, _)| tape.cut.is_none());
    Ok((if is_whole { CommandAnswer::Yes } else { CommandAnswer::No }, summary))
}

impl fmt::Display for ReplaySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (tape, records)) in self.0.iter().enumerate() {
            let PlayedTape { header, counts: ReplayCounts { inputs, lost, was_blind, unreadable }, cut, .. } = tape;
            f.write_str(if position == 0 { "" } else { "\n" })?;
            let TapeHeader { node, kernel, .. } = header;
            write!(f, "{inputs} inputs of {node} (kernel {kernel}), {records} records")?;
            if *lost > 0 {
                write!(f, ", {lost} kernel events lost (some flows may be missing or undetermined)")?;
            }
            if *was_blind {
                f.write_str(", pods outside the cgroup mount (their payload was not seen)")?;
            }
            if let Some(first) = unreadable.first() {
                write!(f, ", {} unreadable objects ignored, such as {first}", unreadable.len())?;
            }
            if let Some(cut) = cut {
                write!(f, "\n{cut}")?;
            }
        }
        Ok(())
    }
}
