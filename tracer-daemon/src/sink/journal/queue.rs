//! The journal's queue, and the thread that empties it.

use super::state::JournalProgress;
use super::{Journal, JournalCounts, StdoutClosed};
use crate::sink::queue::{CAPACITY, Queued, SinkQueue};
use jiff::Timestamp;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TrySendError};
use std::sync::{Arc, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tracer_api::OutageCause;
use tracer_istio::net::Ktime;
use tracer_recording::output::OutputRecord;
use tracer_recording::retention::Retention;
use tracer_system::clock::Epoch;

/// The interval at which the state file is updated, and at which a notice is tried again.
const STATE_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of records that are written at once.
const BATCH: usize = 512;

/// The queue of records for the journal's thread. Adding a record never waits: if the queue is full, the record is
/// lost, and the journal later gets a notice with the number of lost records.
#[derive(Debug)]
pub struct JournalQueue {
    sender: SinkQueue<Arc<OutputRecord>>,
    counts: Arc<JournalCounts>,
    cause: OutageCause,
    longest_verdict: Duration,
    /// The earliest time for the next report of progress.
    next_report: Ktime,
    failures: Option<Box<JournalQueue>>,
}

impl Journal {
    /// Starts a thread that writes until the queue is dropped. The thread calls `on_closed` if the reader of stdout
    /// closes the pipe. It ends after the thread of the failure journal.
    pub fn start(mut self, on_closed: impl FnOnce() + Send + 'static) -> io::Result<(JournalQueue, JoinHandle<()>)> {
        let failures =
            self.failures.take().map(|journal| journal.spawn("failures", |journal, _| journal)).transpose()?;
        let (failures, failures_thread) = failures.unzip();
        let (queue, thread) = self.spawn("journal", move |_, ended| {
            if ended == Err(StdoutClosed) {
                on_closed();
            }
            if let Some(thread) = failures_thread {
                let mut failures = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                // The last rotation may have come after the end of that thread. Only stdout returns an error.
                let _ = failures.write_notice();
            }
        })?;
        Ok((JournalQueue { failures: failures.map(Box::new), ..queue }, thread))
    }

    fn spawn<T: Send + 'static>(
        mut self,
        name: &str,
        on_end: impl FnOnce(Self, Result<(), StdoutClosed>) -> T + Send + 'static,
    ) -> io::Result<(JournalQueue, JoinHandle<T>)> {
        let (sender, receiver) = SinkQueue::new();
        let queue = JournalQueue {
            sender,
            counts: self.counts(),
            cause: self.cause,
            longest_verdict: self.longest_verdict,
            next_report: Ktime(0),
            failures: None,
        };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let ended = write_batches(&mut self, &receiver);
            on_end(self, ended)
        })?;
        Ok((queue, thread))
    }
}

impl JournalQueue {
    pub fn push(&mut self, record: &Arc<OutputRecord>) {
        if let Some(failures) = self.failures.as_mut().filter(|_| record.is_kept_apart()) {
            failures.push(record);
        }
        if record.retention() == Retention::Gap {
            self.counts.add_gaps(record.to_outage(OutageCause::GapsWritten));
        }
        match self.sender.try_send(Arc::clone(record), record.is_kept_apart()) {
            // `Disconnected` means that the reader of stdout is gone. The daemon is about to stop.
            Ok(()) | Err(TrySendError::Disconnected(())) => {}
            Err(TrySendError::Full(())) => {
                self.counts.add_unwritten(record.to_outage(self.cause));
                self.counts.lost.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Notes for the state file that the engine has read its inputs up to `now`, and has pushed their records.
    /// `find_waiting` returns the times of the oldest flows that wait in a group and in a fold.
    pub fn report_progress(
        &mut self,
        now: Ktime,
        epoch: Epoch,
        find_waiting: impl FnOnce() -> (Option<Ktime>, Option<Ktime>),
    ) {
        if now < self.next_report {
            return;
        }
        self.next_report = now + STATE_INTERVAL / 2;
        let (grouped, folded) = find_waiting();
        let undecided = now.before(self.longest_verdict);
        self.set_progress(JournalProgress {
            time: epoch.at(now),
            held_since: Some(epoch.at(grouped.map_or(undecided, |since| since.min(undecided)))),
            folded_since: folded.map(|since| epoch.at(since)),
        });
    }

    /// Adds the last folds, and notes that the daemon holds no other records. The folds may be more than the queue
    /// takes, so this method waits for the disk.
    pub fn finish(self, folds: Vec<Arc<OutputRecord>>, time: Timestamp) {
        if folds.into_iter().all(|record| self.sender.send(record)) {
            self.set_progress(JournalProgress { time, held_since: None, folded_since: None });
        }
    }

    fn set_progress(&self, progress: JournalProgress) {
        *self.counts.progress.lock().unwrap_or_else(PoisonError::into_inner) = Some(progress);
    }
}

fn write_batches(journal: &mut Journal, receiver: &Receiver<Queued<Arc<OutputRecord>>>) -> Result<(), StdoutClosed> {
    let mut batch = Vec::with_capacity(BATCH);
    loop {
        let first = receiver.recv_timeout(STATE_INTERVAL);
        let has_ended = matches!(first, Err(RecvTimeoutError::Disconnected));
        // The progress is read before the queue, so the state file never claims a record that still waits there.
        let progress = *journal.counts.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let mut records = first.into_iter().chain(receiver.try_iter().take(CAPACITY)).map(|queued| queued.message);
        loop {
            batch.extend(records.by_ref().take(BATCH));
            journal.write_notice()?;
            if batch.is_empty() {
                break;
            }
            journal.write_records(&batch)?;
            batch.clear();
        }
        if let Some((state, progress)) = journal.state.as_mut().zip(progress) {
            state.update(progress, &journal.counts);
        }
        if has_ended {
            return Ok(());
        }
    }
}
