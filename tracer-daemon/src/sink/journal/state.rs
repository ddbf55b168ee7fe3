//! The state file, `FILE.state`: the notices that the journal would need if the daemon ended now.
//!
//! A killed daemon cannot write a notice, and a full disk takes none. So this file has a fixed size, and is overwritten
//! in place. Readers read it with the journal, and the next daemon moves its notices into the journal. The daemon holds
//! a lock on the file, which shows a reader that the daemon still runs.

use super::JournalCounts;
use super::search::open_regular;
use jiff::Timestamp;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use tracer_api::{Loss, Outage, OutageCause};
use tracer_istio::net::Name;
use tracer_recording::journal::{STATE_SIZE, state_file};
use tracer_system::private_file;
use tracing::debug;

/// The number of restarts that are kept apart. Older ones are joined, so that the file has room for any node's name.
const MAX_RESTARTS: usize = 5;

/// How far the engine has got. The journal's queue has had all records that the engine has emitted until then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct JournalProgress {
    /// The time up to which the engine has read its inputs.
    pub(super) time: Timestamp,
    /// The time of the oldest connection whose record the daemon may still hold. `None` once the engine has stopped.
    pub(super) held_since: Option<Timestamp>,
    /// The time of the oldest flow that waits in a fold.
    pub(super) folded_since: Option<Timestamp>,
}

#[derive(Debug)]
pub(super) struct StateFile {
    path: PathBuf,
    /// `None` until the file could be opened.
    file: Option<File>,
    is_locked: bool,
    node: Name,
    /// The time from which this daemon traces.
    began: Timestamp,
    /// The times in which no daemon ran, the oldest first.
    pub(super) restarts: Vec<Outage>,
    written: Option<(JournalProgress, [Option<Outage>; 2])>,
}

impl StateFile {
    /// Reads the state of the previous daemon. Also returns the notices that this daemon could not write, and
    /// the time of its gaps.
    pub(super) fn resume(journal: &Path, node: &Name, began: Timestamp) -> (Self, Vec<Outage>) {
        let path = state_file(journal);
        let (mut restarts, mut notices) = (Vec::new(), Vec::new());
        for outage in read_outages(&path).unwrap_or_default() {
            // The clock may have been set back.
            let until = began.max(outage.time);
            if matches!(outage.cause, OutageCause::Unfinished | OutageCause::Stopped) {
                restarts.push(Outage::new(OutageCause::Restart, node, outage.time, until));
            }
            match outage.cause {
                // Older readers ignore a notice that counts nothing.
                OutageCause::Unfinished => notices.push(Outage {
                    lost: Loss { events: 0, records: 1 },
                    ..Outage::new(OutageCause::Killed, node, outage.since, until)
                }),
                OutageCause::Restart => restarts.push(Outage { node: node.clone(), ..outage }),
                OutageCause::Unwritten => notices.extend((!outage.lost.is_zero()).then_some(outage)),
                OutageCause::GapsWritten => notices.push(Outage { node: node.clone(), ..outage }),
                OutageCause::GapsEvicted
                | OutageCause::Unexported
                | OutageCause::FailuresUnwritten
                | OutageCause::Killed
                | OutageCause::Folding
                | OutageCause::Stopped => {}
            }
        }
        while restarts.len() > MAX_RESTARTS {
            let oldest = restarts.remove(0);
            restarts[0].join(&oldest);
        }
        (Self { path, file: None, is_locked: false, node: node.clone(), began, restarts, written: None }, notices)
    }

    /// Writes the state if it has changed. If that fails, the earlier state stays, which admits a longer time.
    pub(super) fn update(&mut self, progress: JournalProgress, counts: &JournalCounts) {
        let state = (progress, [counts.gaps(), counts.unwritten()]);
        if self.written.as_ref() != Some(&state) {
            match self.write(&self.format(progress, state.1.clone())) {
                Ok(()) => self.written = Some(state),
                Err(error) => debug!("cannot write {}: {error}", self.path.display()),
            }
        }
    }

    fn format(
        &self,
        JournalProgress { time, held_since, folded_since }: JournalProgress,
        notices: [Option<Outage>; 2],
    ) -> String {
        let time = time.max(self.began);
        let until_now = |cause, since: Timestamp| Outage::new(cause, &self.node, since.clamp(self.began, time), time);
        let end = held_since.map_or_else(
            || until_now(OutageCause::Stopped, time),
            |since| until_now(OutageCause::Unfinished, since.min(folded_since.unwrap_or(since))),
        );
        let folding = folded_since.map(|since| until_now(OutageCause::Folding, since));
        let outages = self.restarts.iter().cloned().chain(notices.into_iter().flatten()).chain(folding).chain([end]);
        let lines: Vec<_> = outages.map(|outage| outage.to_line()).collect();
        format!("{:width$}\n", lines.concat().trim_end(), width = STATE_SIZE - 1)
    }

    fn write(&mut self, text: &str) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(open_for_overwrite(&self.path)?),
        };
        // A reader takes the lock for a moment, so the first attempt may fail.
        self.is_locked = self.is_locked || file.try_lock().is_ok();
        file.write_all_at(text.as_bytes(), 0)
    }
}

fn open_for_overwrite(path: &Path) -> io::Result<File> {
    // With `read`, opening a named pipe does not block.
    private_file::open(path, private_file::MODE, OpenOptions::new().create(true).truncate(false).read(true).write(true))
}

fn read_outages(path: &Path) -> io::Result<Vec<Outage>> {
    let mut text = Vec::new();
    if let Some(file) = open_regular(path)? {
        file.take(STATE_SIZE as u64).read_to_end(&mut text)?;
    }
    Ok(text.split(|byte| *byte == b'\n').filter_map(Outage::from_line).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_old_restarts_and_keeps_its_size() {
        let (dir, node) = (tempfile::tempdir().unwrap(), Name::from("n".repeat(253)));
        let (path, time) = (dir.path().join("flows.jsonl"), |second| Timestamp::from_second(second).unwrap());
        let (counts, lost) = (JournalCounts::default(), Loss { events: u64::MAX, records: u64::MAX });
        counts.add_gaps(Outage::new(OutageCause::GapsWritten, &node, time(0), time(1)));
        counts.add_unwritten(Outage { lost, ..Outage::new(OutageCause::Unwritten, &node, time(0), time(1)) });
        for now in (1..20).map(time) {
            let progress = JournalProgress { time: now, held_since: Some(now), folded_since: Some(now) };
            StateFile::resume(&path, &node, now).0.update(progress, &counts);
        }
        assert_eq!(state_file(&path).metadata().unwrap().len(), STATE_SIZE as u64);
        let restarts = StateFile::resume(&path, &node, time(20)).0.restarts;
        assert_eq!((restarts.len(), restarts[0].since), (MAX_RESTARTS, time(1)));
    }
}
