//! The queue of compressed batches that wait for the collector.
//!
//! The queue has a limit in bytes. For example, 100 rejected flows a second fill about 13 MB in ten minutes.

use super::ExportCounts;
use hyper::body::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

#[derive(Debug)]
pub(super) struct BatchQueue {
    state: Mutex<QueueState>,
    limit: usize,
    changed: Notify,
    closed: Notify,
    counts: Arc<ExportCounts>,
}

#[derive(Debug, Default)]
struct QueueState {
    batches: VecDeque<Batch>,
    /// The length of all batches in bytes.
    size: usize,
    is_closed: bool,
}

/// An encoded and compressed request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Batch {
    pub(super) content: BatchContent,
    pub(super) body: Bytes,
    pub(super) records: u64,
    /// The number of lost records that a notice in this batch reports. Zero if the batch has no notice.
    pub(super) reported_loss: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BatchContent {
    /// Flows that are exported one by one. By default, these are the `rejected` and `undetermined` ones.
    Records,
    /// Counts of all other flows. They are less important, so a full queue evicts them first.
    Summaries,
}

impl BatchQueue {
    pub(super) fn new(limit: usize, counts: Arc<ExportCounts>) -> Self {
        Self { state: Mutex::default(), limit, changed: Notify::new(), closed: Notify::new(), counts }
    }

    /// Adds a batch. A full queue evicts batches of summaries first, and then batches of records, each starting with
    /// the oldest.
    pub(super) fn push(&self, batch: Batch) {
        self.counts.waiting.fetch_add(batch.records, Relaxed);
        let mut state = self.lock();
        state.size += batch.body.len();
        state.batches.push_back(batch);
        self.evict(&mut state);
        drop(state);
        self.changed.notify_one();
    }

    /// Puts a batch back to the front after a failed delivery.
    pub(super) fn put_back(&self, batch: Batch) {
        let mut state = self.lock();
        state.size += batch.body.len();
        state.batches.push_front(batch);
        self.evict(&mut state);
    }

    /// Waits for the oldest batch and takes it. Returns `None` once the queue is closed and empty.
    pub(super) async fn next(&self) -> Option<Batch> {
        loop {
            {
                let mut state = self.lock();
                if let Some(batch) = state.batches.pop_front() {
                    state.size -= batch.body.len();
                    return Some(batch);
                }
                if state.is_closed {
                    return None;
                }
            }
            // If `notify_one` was called before this line, `notified` returns at once.
            self.changed.notified().await;
        }
    }

    /// Counts the records of a batch as lost. If the batch has a notice of earlier losses, this notice is lost too. Its
    /// number is therefore added to the next notice.
    pub(super) fn count_lost(&self, batch: &Batch) {
        self.counts.waiting.fetch_sub(batch.records, Relaxed);
        self.counts.add_lost(batch.records);
        self.counts.unreported.fetch_add(batch.reported_loss, Relaxed);
    }

    /// Closes the queue. The batches in it can still be taken.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
        self.closed.notify_one();
    }

    /// Waits until the queue is closed.
    pub(super) async fn wait_until_closed(&self) {
        self.closed.notified().await;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    fn evict(&self, state: &mut QueueState) {
        while state.size > self.limit {
            let summaries = state.batches.iter().position(|batch| batch.content == BatchContent::Summaries);
            let Some(batch) = state.batches.remove(summaries.unwrap_or(0)) else { return };
            state.size -= batch.body.len();
            self.count_lost(&batch);
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
impl BatchQueue {
    pub(super) fn take_all(&self) -> Vec<Batch> {
        let mut state = self.lock();
        state.size = 0;
        state.batches.drain(..).collect()
    }
}
