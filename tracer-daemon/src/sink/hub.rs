//! The backlog, and the distribution of new records to the readers of the socket.
//!
//! Both use a limited amount of memory. The backlog keeps `BACKLOG` records. If a reader falls more than `LAG` records
//! behind, it misses its oldest unread records.

use jiff::Timestamp;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::broadcast::{self, Receiver, Sender};
use tracer_api::{JsonLine, Loss, Origin, Refusal};
use tracer_recording::fair::{FairStore, RecordOwner};
use tracer_recording::output::OutputRecord;
use tracer_system::clock;

/// The number of records in the backlog.
const BACKLOG: usize = 2048;
/// The maximum number of records by which a reader may be behind.
const LAG: usize = 2048;

#[derive(Debug)]
pub struct RecordHub {
    state: Mutex<HubState>,
    origin: Arc<Origin>,
    pub readers: AtomicU64,
    /// Readers that were disconnected because they stopped reading.
    pub dropped: AtomicU64,
    /// Records that slow readers missed.
    pub skipped: AtomicU64,
}

#[derive(Debug)]
struct HubState {
    backlog: FairStore<RecordOwner, Arc<OutputRecord>>,
    /// Time of the newest evicted record.
    evicted: Option<Timestamp>,
    /// `None` once the hub is closed.
    sender: Option<Sender<Arc<OutputRecord>>>,
}

/// A guard that counts one reader in `RecordHub::readers` until the guard is dropped.
#[derive(Debug)]
pub struct ReaderGuard(Arc<RecordHub>);

impl RecordHub {
    pub fn new(origin: Arc<Origin>) -> Arc<Self> {
        let (sender, _) = broadcast::channel(LAG);
        let state = Mutex::new(HubState { backlog: FairStore::new(BACKLOG), evicted: None, sender: Some(sender) });
        Arc::new(Self {
            state,
            origin,
            readers: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            skipped: AtomicU64::new(0),
        })
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    pub fn publish(&self, batch: &[Arc<OutputRecord>]) {
        let mut state = self.lock();
        for record in batch {
            let (_, evicted) = state.backlog.push(record.owner(), Arc::clone(record));
            state.evicted = state.evicted.max(evicted.map(|evicted| evicted.time()));
            if let Some(sender) = &state.sender {
                // An error means that there are no readers.
                let _ = sender.send(Arc::clone(record));
            }
        }
    }

    /// Ends the stream of each reader after the last record.
    pub fn close(&self) {
        self.lock().sender = None;
    }

    /// Searches the backlog for the flow with this `id`, and returns its latest record.
    pub fn find(&self, id: &str) -> Result<Arc<OutputRecord>, Refusal> {
        let refused = |error: String| Refusal { error };
        let Some(flow) = self.origin.parse_record_id(id) else {
            return Err(refused(format!(
                "{id:?} is not a flow that this daemon on {} reported; `observe -o json` shows the ids",
                self.origin.node
            )));
        };
        let has_id = |record: &&Arc<OutputRecord>| record.flow().is_some_and(|record| record.id == flow);
        let found = self.lock().backlog.iter().rev().find(has_id).cloned();
        found
            .ok_or_else(|| refused(format!("flow {id} is no longer in the daemon's memory; see `mesh-tracer observe`")))
    }

    /// Returns the time of the newest evicted record: the backlog has every record after this time. Returns `None` if
    /// no record was evicted.
    pub fn complete_since(&self) -> Option<Timestamp> {
        self.lock().evicted
    }

    /// Returns the time of the oldest record in the backlog.
    pub fn oldest(&self) -> Option<Timestamp> {
        self.lock().backlog.iter().map(|record| record.time()).min()
    }

    /// Returns the backlog and a receiver of all later records. Together they have no gap and no duplicates. The
    /// receiver is `None` once the hub is closed.
    pub fn subscribe(&self) -> (Vec<Arc<OutputRecord>>, Option<Receiver<Arc<OutputRecord>>>) {
        let state = self.lock();
        (state.backlog.iter().cloned().collect(), state.sender.as_ref().map(Sender::subscribe))
    }

    /// Returns a notice that a reader has missed this many records, and adds the number to `self.skipped`. A notice of
    /// zero records has another meaning: it marks the end of the backlog or of the stream.
    pub fn loss_notice(&self, records: u64) -> JsonLine {
        self.skipped.fetch_add(records, Ordering::Relaxed);
        Loss { events: 0, records }.to_line(clock::wall(), &self.origin.node)
    }

    pub fn add_reader(self: &Arc<Self>) -> ReaderGuard {
        self.readers.fetch_add(1, Ordering::Relaxed);
        ReaderGuard(Arc::clone(self))
    }

    fn lock(&self) -> MutexGuard<'_, HubState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, Ordering::Relaxed);
    }
}
