//! The backlog, and the distribution of new records to the readers of the socket.
//!
//! Both use a limited amount of memory. The backlog keeps `BACKLOG` records. If a reader falls more than `LAG` records
//! behind, it misses its oldest unread records. Failures and rejected flows are also kept in a second backlog, from
//! which healthy traffic cannot evict them. Gaps have a third one.
//!
//! The journal's folds are here too. The backlog and the readers get each flow at once, whereas a search returns the
//! folds of the journal and those that are still open. One lock thus lets a reader see each flow exactly once.

use super::journal::{JournalFiles, RecordSearch};
use jiff::{SignedDuration, Timestamp};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::broadcast::{self, Receiver, Sender};
use tracer_api::{JsonLine, Loss, Origin, Outage, OutageCause, Refusal, SearchTexts};
use tracer_engine::record::FlowRecord;
use tracer_istio::net::Ktime;
use tracer_recording::fair::{FairStore, RecordOwner};
use tracer_recording::fold::RecordFolder;
use tracer_recording::output::OutputRecord;
use tracer_recording::retention::Retention;
use tracer_system::clock;

/// The number of records in the backlog.
const BACKLOG: usize = 2048;
/// The number of records in the backlog of failures, and in that of gaps.
const FAILURES: usize = 2048;
/// A full backlog evicts records of this age first. Otherwise, the single records of pods that ended long ago, such as
/// those of a CronJob, would leave each running pod room for only one.
const STALE: SignedDuration = SignedDuration::from_hours(1);
/// The number of records in `HubState::returned`. It is at least the number of groups.
const RETURNED: usize = 1024;
/// The maximum number of records by which a reader may be behind.
const LAG: usize = 2048;
/// The approximate number of bytes in `JournalFolds::emitted`.
const EMITTED_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub struct RecordHub {
    state: Mutex<HubState>,
    origin: Arc<Origin>,
    journal: JournalFiles,
    pub readers: AtomicU64,
    /// Readers that were disconnected because they stopped reading.
    pub dropped: AtomicU64,
    /// Records that slow readers missed.
    pub skipped: AtomicU64,
}

#[derive(Debug)]
struct HubState {
    backlog: RecentRecords,
    failures: RecentRecords,
    gaps: RecentRecords,
    /// The time of the records that `gaps` has evicted.
    evicted_gaps: Option<Outage>,
    folds: Option<JournalFolds>,
    /// The problems that wait in the aggregator's groups.
    waiting: Vec<Arc<OutputRecord>>,
    /// The latest of them that searches have returned. A reader asks about their ids after the groups have changed.
    returned: VecDeque<Arc<OutputRecord>>,
    /// `None` once the hub is closed.
    sender: Option<Sender<Arc<OutputRecord>>>,
}

#[derive(Debug)]
struct RecentRecords {
    records: FairStore<RecordOwner, Arc<OutputRecord>>,
    /// Time of the newest evicted record.
    evicted: Option<Timestamp>,
}

#[derive(Debug)]
struct JournalFolds {
    folder: RecordFolder,
    /// The latest records for the journal, which may not have written them yet.
    emitted: VecDeque<Arc<OutputRecord>>,
    emitted_bytes: u64,
}

/// A guard that counts one reader in `RecordHub::readers` until the guard is dropped.
#[derive(Debug)]
pub struct ReaderGuard(Arc<RecordHub>);

impl RecordHub {
    pub fn new(origin: Arc<Origin>) -> Arc<Self> {
        Self::with_journal(origin, JournalFiles::default())
    }

    /// Returns a hub whose searches include these files.
    pub fn with_journal(origin: Arc<Origin>, journal: JournalFiles) -> Arc<Self> {
        let (sender, _) = broadcast::channel(LAG);
        let [backlog, failures, gaps] = [BACKLOG, FAILURES, FAILURES].map(RecentRecords::new);
        let (waiting, returned) = Default::default();
        let state = Mutex::new(HubState {
            backlog,
            failures,
            gaps,
            evicted_gaps: None,
            folds: None,
            waiting,
            returned,
            sender: Some(sender),
        });
        Arc::new(Self {
            state,
            origin,
            journal,
            readers: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            skipped: AtomicU64::new(0),
        })
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    pub fn journal(&self) -> &JournalFiles {
        &self.journal
    }

    /// Makes `publish` fold healthy repeats for the journal, at this interval.
    pub fn set_fold(&self, interval: Option<Duration>) {
        let folder = interval.map(RecordFolder::new);
        self.lock().folds = folder.map(|folder| JournalFolds { folder, emitted: VecDeque::new(), emitted_bytes: 0 });
    }

    /// Passes records to the backlog and the readers. Returns the records that the journal must now get.
    pub fn publish(&self, batch: &[Arc<OutputRecord>]) -> Vec<Arc<OutputRecord>> {
        self.publish_with_waiting(batch, None)
    }

    /// Like `publish`, but can replace the waiting problems in the same step, so that a search has each flow once.
    pub fn publish_with_waiting(
        &self,
        batch: &[Arc<OutputRecord>],
        waiting: Option<Vec<Arc<OutputRecord>>>,
    ) -> Vec<Arc<OutputRecord>> {
        let mut state = self.lock();
        if let Some(waiting) = waiting {
            state.waiting = waiting;
        }
        for record in batch {
            state.backlog.push(record);
            match record.retention() {
                Retention::Flow => {}
                Retention::Failure => drop(state.failures.push(record)),
                Retention::Gap => {
                    if let Some(evicted) = state.gaps.push(record) {
                        evicted.to_outage(OutageCause::GapsEvicted).add_to(&mut state.evicted_gaps);
                    }
                }
            }
            if let Some(sender) = &state.sender {
                // An error means that there are no readers.
                let _ = sender.send(Arc::clone(record));
            }
        }
        match &mut state.folds {
            Some(folds) => folds.emit(|folder, out| batch.iter().for_each(|record| folder.take(record, out))),
            None => batch.to_vec(),
        }
    }

    /// Lets `step` emit folds, and returns them for the journal.
    pub fn emit_folds(
        &self,
        step: impl FnOnce(&mut RecordFolder, &mut Vec<Arc<OutputRecord>>),
    ) -> Vec<Arc<OutputRecord>> {
        self.lock().folds.as_mut().map_or_default(|folds| folds.emit(step))
    }

    /// Returns when the next fold is due.
    pub fn next_fold(&self) -> Option<Ktime> {
        self.lock().folds.as_ref()?.folder.next_tick()
    }

    /// Returns the time of the oldest flow that waits in a fold.
    pub fn folded_since(&self) -> Option<Ktime> {
        self.lock().folds.as_ref()?.folder.waiting_since()
    }

    /// Ends the stream of each reader after the last record.
    pub fn close(&self) {
        self.lock().sender = None;
    }

    /// Returns whether this daemon has given out `id` since its start, as far as its form shows.
    pub fn is_own_id(&self, id: &str) -> bool {
        self.origin.parse_record_id(id).is_some()
    }

    /// Searches the backlogs for the flow with this `id`. Returns the latest record that `is_preferred` selects, and
    /// otherwise the latest of all its records.
    pub fn find(&self, id: &str, is_preferred: impl Fn(&FlowRecord) -> bool) -> Result<Arc<OutputRecord>, Refusal> {
        let refused = |error: String| Refusal { error };
        let Some(flow) = self.origin.parse_record_id(id) else {
            return Err(refused(format!(
                "{id:?} is not a flow that this daemon on {} reported since its start; `observe -o json` shows the ids",
                self.origin.node
            )));
        };
        let state = self.lock();
        let latest = |is_wanted: &dyn Fn(&FlowRecord) -> bool| {
            let records = state.backlog.records.iter().rev().chain(state.failures.records.iter().rev());
            let mut records = records.chain(state.gaps.records.iter().rev()).chain(&state.returned);
            records.find(|record| record.flow().is_some_and(|record| record.id == flow && is_wanted(record))).cloned()
        };
        latest(&is_preferred)
            .or_else(|| latest(&|_| true))
            .ok_or_else(|| refused(format!("flow {id} is no longer in the daemon's memory; see `mesh-tracer observe`")))
    }

    /// Returns the time of the newest evicted record: the backlog has every record after this time. Returns `None` if
    /// no record was evicted.
    pub fn complete_since(&self) -> Option<Timestamp> {
        self.lock().backlog.evicted
    }

    /// Returns the time from which `search` finds all failures and rejected flows.
    pub fn failures_since(&self) -> Timestamp {
        let in_memory = self.lock().failures.evicted.unwrap_or(self.origin.started);
        self.journal.failures_since().map_or(in_memory, |in_files| in_files.min(in_memory))
    }

    /// Returns the time of the oldest record in the backlog.
    pub fn oldest(&self) -> Option<Timestamp> {
        self.lock().backlog.records.iter().map(|record| record.time()).min()
    }

    /// Returns the backlog and a receiver of all later records. Together they have no gap and no duplicates. The
    /// receiver is `None` once the hub is closed.
    pub fn subscribe(&self) -> (Vec<Arc<OutputRecord>>, Option<Receiver<Arc<OutputRecord>>>) {
        let state = self.lock();
        (state.backlog.records.iter().cloned().collect(), state.sender.as_ref().map(Sender::subscribe))
    }

    /// Like `subscribe`, but begins a search for the records since a time, in the journals and in the backlogs. This
    /// method reads files, so it blocks. A reader that `is_following` gets the waiting problems only from the receiver.
    pub fn search(
        &self,
        since: Timestamp,
        texts: &SearchTexts,
        is_following: bool,
    ) -> (RecordSearch, Option<Receiver<Arc<OutputRecord>>>) {
        // The journal may write this notice at any time, so it is read before the files are opened.
        let unwritten = self.journal.unwritten();
        // The files are opened next, so the receiver gets none of their lines again. The records that still wait for
        // the journal are in memory.
        let search = self.journal.search(since, texts);
        let journal_since = self.journal.journal_since();
        let mut state = self.lock();
        let waiting = if is_following { Vec::new() } else { state.waiting.clone() };
        for record in &waiting {
            state.returned.truncate(RETURNED - 1);
            state.returned.push_front(Arc::clone(record));
        }
        let folds = state.folds.as_ref().filter(|_| journal_since.is_some());
        let mut records: Vec<_> = match folds {
            Some(folds) => folds.emitted.iter().cloned().chain(folds.folder.copy_waiting()).collect(),
            // The files have the records of earlier daemons, possibly with other bytes than the copies in the backlog.
            None => state.backlog.records.iter().filter(|record| !record.is_from_journal()).cloned().collect(),
        };
        records.extend(state.failures.records.iter().chain(state.gaps.records.iter()).cloned().chain(waiting));
        let gaps = self.journal.earlier_gaps().into_iter().chain(state.evicted_gaps.clone());
        let evicted_gaps = gaps.filter_map(|gaps| gaps.to_evicted_gaps(journal_since.unwrap_or(Timestamp::MAX)));
        // The backlog makes up for what the journal has lost, as long as it has evicted none of that.
        let complete_since = state.backlog.evicted.unwrap_or(self.origin.started);
        let unwritten = unwritten.filter(|outage| folds.is_some() || outage.since <= complete_since);
        let receiver = state.sender.as_ref().map(Sender::subscribe);
        drop(state);
        let notices: Vec<_> = evicted_gaps.chain(unwritten).map(|outage| outage.to_line()).collect();
        (search.with_backlog(records.iter().map(|record| record.line()).chain(&notices)), receiver)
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

impl RecentRecords {
    fn new(capacity: usize) -> Self {
        Self { records: FairStore::new(capacity), evicted: None }
    }

    /// Adds a record, and returns the one that it evicts.
    fn push(&mut self, record: &Arc<OutputRecord>) -> Option<Arc<OutputRecord>> {
        let is_stale = |oldest: &Arc<OutputRecord>| record.time().duration_since(oldest.time()) > STALE;
        let has_stale = self.records.is_full() && self.records.iter().next().is_some_and(is_stale);
        let stale = if has_stale { self.records.pop_oldest() } else { None };
        let evicted = self.records.push(record.owner(), Arc::clone(record)).1.or(stale)?;
        self.evicted = self.evicted.max(Some(evicted.time()));
        Some(evicted)
    }
}

impl JournalFolds {
    fn emit(&mut self, step: impl FnOnce(&mut RecordFolder, &mut Vec<Arc<OutputRecord>>)) -> Vec<Arc<OutputRecord>> {
        let estimate_bytes = |record: &OutputRecord| 4096 + 64 * record.count_repeats().min(256);
        let mut records = Vec::new();
        step(&mut self.folder, &mut records);
        self.emitted_bytes += records.iter().map(|record| estimate_bytes(record)).sum::<u64>();
        self.emitted.extend(records.iter().cloned());
        while self.emitted_bytes > EMITTED_BYTES
            && let Some(oldest) = self.emitted.pop_front()
        {
            self.emitted_bytes -= estimate_bytes(&oldest);
        }
        records
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, Ordering::Relaxed);
    }
}
