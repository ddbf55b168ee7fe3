//! The export of records as OTLP logs to an OpenTelemetry collector.
//!
//! By default, `rejected` and `undetermined` flows are exported one by one. All other flows are counted in summaries.
//! Failures are always exported one by one.
//!
//! The engine's thread puts records and summaries into a queue. The thread "export" encodes and compresses them in
//! batches. The batches wait in a second queue, from which a task delivers them. Both queues are bounded, and the
//! engine never waits for them. If records are lost, the collector gets a notice with their number and time.

mod delivery;
mod log_record;
mod summary;

use super::queue::{Queued, SinkQueue};
use crate::config::{OtlpConfig, OtlpConfigError};
use delivery::{BatchContent, BatchQueue, Delivery};
use jiff::Timestamp;
use log_record::{BatchEncoder, to_log_record};
use opentelemetry_proto::tonic::logs::v1::LogRecord;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle as Thread};
use std::time::Duration;
use summary::FlowSummaries;
use tokio::task::JoinHandle as Task;
use tracer_api::{ExportStatus, Loss, Origin, Outage, OutageCause};
use tracer_engine::record::{FlowRecord, VerdictScope};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Class;
use tracer_recording::output::OutputRecord;
use tracer_system::clock::Epoch;
use tracing::warn;

/// The number of records in a batch.
const BATCH: usize = 256;
/// The longest time that a record waits for its batch to fill up.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for delivering the last batches after the engine has ended.
const LAST_DELIVERY: Duration = Duration::from_millis(1500);

/// The part of the export that runs on the engine's thread. It never blocks.
#[derive(Debug)]
pub struct RecordExporter {
    sender: SinkQueue<ExportMessage>,
    /// Flows of these classes are exported one by one.
    full: Vec<Class>,
    summaries: FlowSummaries,
    next_flush: Ktime,
    counts: Arc<ExportCounts>,
}

/// The thread that encodes the records, and the task that delivers them.
#[derive(Debug)]
pub struct ExportTasks {
    encoding: Thread<()>,
    delivery: Task<()>,
    queue: Arc<BatchQueue>,
    counts: Arc<ExportCounts>,
}

/// Counts for the status and the metrics.
#[derive(Debug, Default)]
pub struct ExportCounts {
    collector: String,
    sent: AtomicU64,
    lost: AtomicU64,
    /// Records that wait in batches.
    waiting: AtomicU64,
    /// Lost records that the next notice will report.
    unreported: Mutex<RecordSpan>,
    /// Why the last delivery failed.
    error: Mutex<Option<String>>,
}

/// A number of records, and the time that they are about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct RecordSpan {
    count: u64,
    since: Timestamp,
    until: Timestamp,
}

#[derive(Clone, Debug)]
enum ExportMessage {
    Record(Arc<OutputRecord>),
    Summary(Arc<OutputRecord>),
    /// Completes the current batches, even if they have only a few records.
    Flush,
}

/// Starts the export. While the certificates cannot be read, records wait as for a collector that is down.
pub fn start(config: OtlpConfig, origin: &Arc<Origin>) -> io::Result<(RecordExporter, ExportTasks)> {
    let OtlpConfig { collector, resource, full, summary_interval, queue_size } = config;
    let counts = Arc::new(ExportCounts { collector: collector.url.to_string(), ..ExportCounts::default() });
    let queue = Arc::new(BatchQueue::new(queue_size, Arc::clone(&counts)));
    let (sender, receiver) = SinkQueue::new();
    let mut batches = BatchBuilder {
        encoder: BatchEncoder::new(&resource, origin),
        origin: Arc::clone(origin),
        queue: Arc::clone(&queue),
        counts: Arc::clone(&counts),
        open: Default::default(),
    };
    let encoding = thread::Builder::new().name("export".to_owned()).spawn(move || batches.run(&receiver))?;
    let delivery = Delivery::new(collector, Arc::clone(&queue), Arc::clone(&counts));
    let delivery = tokio::spawn(delivery.run());
    let exporter = RecordExporter {
        sender,
        full,
        summaries: FlowSummaries::new(summary_interval),
        next_flush: Ktime(0),
        counts: Arc::clone(&counts),
    };
    Ok((exporter, ExportTasks { encoding, delivery, queue, counts }))
}

impl RecordExporter {
    /// Counts a flow in a summary. Ignores flows that are exported one by one, because `push` handles those.
    pub fn count_flow(&mut self, flow: &FlowRecord) {
        if !self.is_full(flow) {
            self.summaries.add(flow);
        }
    }

    /// Exports a record. Ignores the records of flows that belong in a summary, because `count_flow` handles those.
    pub fn push(&mut self, record: &Arc<OutputRecord>) {
        if record.flow().is_none_or(|flow| self.is_full(flow)) {
            self.send(&ExportMessage::Record(Arc::clone(record)));
        }
    }

    /// Exports the summaries that are due, and the batches that are not full yet.
    pub fn flush(&mut self, now: Ktime, origin: &Arc<Origin>, epoch: Epoch) {
        if now < self.next_flush {
            return;
        }
        self.next_flush = now + FLUSH_INTERVAL;
        if self.summaries.is_due(now) {
            self.export_summaries(origin, epoch);
        }
        self.send(&ExportMessage::Flush);
    }

    /// Exports all summaries.
    pub fn export_summaries(&mut self, origin: &Arc<Origin>, epoch: Epoch) {
        for (flow, repeated) in self.summaries.take_all() {
            self.send(&ExportMessage::Summary(OutputRecord::from_flow(flow, repeated, origin, epoch)));
        }
    }

    /// Returns whether a flow is exported as a record of its own.
    ///
    /// This is the case for the classes that `self.full` lists. It is also the case if the flow has a previous record
    /// with one of these classes. The collector already has that record, so it must also get the new record, which
    /// corrects the previous one.
    ///
    /// A flow has a previous record in two cases: its verdict was revised, or its client had to repeat the SYN. In the
    /// second case, the previous record reported that the SYN had no answer yet. Such a record has the class
    /// `undetermined`.
    fn is_full(&self, flow: &FlowRecord) -> bool {
        // Summaries count flows, so they have no place for a failure.
        if matches!(flow.scope, VerdictScope::Failure | VerdictScope::Lookup) {
            return true;
        }
        let was_connecting = (flow.syn_retransmits > 0).then_some(Class::Undetermined);
        let revised = flow.revises.map(|(class, _)| class).or(was_connecting);
        self.full.contains(&flow.verdict.class) || revised.is_some_and(|class| self.full.contains(&class))
    }

    fn send(&self, message: &ExportMessage) {
        let record = match message {
            ExportMessage::Record(record) | ExportMessage::Summary(record) => Some(record),
            ExportMessage::Flush => None,
        };
        if self.sender.try_send(message.clone(), record.is_some_and(|record| record.is_kept_apart())).is_err()
            && let Some(record) = record
        {
            self.counts.add_lost(RecordSpan::of(record));
        }
    }
}

impl ExportTasks {
    pub fn counts(&self) -> Arc<ExportCounts> {
        Arc::clone(&self.counts)
    }

    /// Delivers the remaining records after the `RecordExporter` was dropped. Gives up soon if the collector does not
    /// answer.
    pub async fn finish(self) {
        let Self { encoding, mut delivery, queue, counts } = self;
        let joined = tokio::task::spawn_blocking(move || encoding.join()).await;
        if !matches!(joined, Ok(Ok(()))) {
            tracing::error!("export: the thread panicked");
        }
        queue.close();
        if tokio::time::timeout(LAST_DELIVERY, &mut delivery).await.is_err() {
            delivery.abort();
        }
        let waiting = counts.waiting.load(Relaxed);
        if waiting > 0 {
            warn!("{waiting} records were not exported: the collector did not accept them before mesh-tracer stopped");
        }
    }
}

impl ExportCounts {
    /// Returns the counts of an export that cannot start.
    pub fn without_export(error: &OtlpConfigError) -> Arc<Self> {
        warn!("cannot export records: {error}; tracing goes on without the export");
        Arc::new(Self { error: Mutex::new(Some(error.to_string())), ..Self::default() })
    }

    pub fn status(&self) -> ExportStatus {
        // A delivery changes the counts before the error. In the opposite order, the counts are never older than it.
        let why = self.error.lock().unwrap_or_else(PoisonError::into_inner).clone();
        ExportStatus {
            collector: self.collector.clone(),
            sent: self.sent.load(Relaxed),
            lost: self.lost(),
            waiting: self.waiting.load(Relaxed),
            why,
        }
    }

    pub fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }

    fn add_lost(&self, records: RecordSpan) {
        self.lost.fetch_add(records.count, Relaxed);
        self.add_unreported(records);
    }

    fn add_unreported(&self, records: RecordSpan) {
        self.unreported.lock().unwrap_or_else(PoisonError::into_inner).join(records);
    }

    /// Stores the error of the last delivery, or `None` if it succeeded. Returns the previous error.
    fn set_error(&self, error: Option<String>) -> Option<String> {
        std::mem::replace(&mut *self.error.lock().unwrap_or_else(PoisonError::into_inner), error)
    }
}

impl RecordSpan {
    fn of(record: &OutputRecord) -> Self {
        let Outage { since, time, .. } = record.to_outage(OutageCause::Unexported);
        Self { count: 1, since, until: time }
    }

    fn join(&mut self, Self { count, since, until }: Self) {
        *self = Self { count: self.count + count, since: self.since.min(since), until: self.until.max(until) };
    }
}

impl Default for RecordSpan {
    fn default() -> Self {
        Self { count: 0, since: Timestamp::MAX, until: Timestamp::MIN }
    }
}

/// Combines records into batches. Each `BatchContent` has batches of its own, so that a full `BatchQueue` can evict the
/// less important ones.
struct BatchBuilder {
    encoder: BatchEncoder,
    origin: Arc<Origin>,
    queue: Arc<BatchQueue>,
    counts: Arc<ExportCounts>,
    /// The next batch of each `BatchContent`.
    open: [(Vec<LogRecord>, RecordSpan); 3],
}

impl BatchBuilder {
    fn run(&mut self, messages: &Receiver<Queued<ExportMessage>>) {
        while let Ok(Queued { message, .. }) = messages.recv() {
            self.handle(message);
        }
        self.handle(ExportMessage::Flush);
    }

    fn handle(&mut self, message: ExportMessage) {
        let (content, record) = match message {
            ExportMessage::Record(record) if record.is_kept_apart() => (BatchContent::Failures, record),
            ExportMessage::Record(record) => (BatchContent::Records, record),
            ExportMessage::Summary(record) => (BatchContent::Summaries, record),
            ExportMessage::Flush => {
                for content in [BatchContent::Records, BatchContent::Failures, BatchContent::Summaries] {
                    self.add_batch(content);
                }
                return;
            }
        };
        let (records, span) = &mut self.open[content as usize];
        records.push(to_log_record(&record));
        span.join(RecordSpan::of(&record));
        if records.len() >= BATCH {
            self.add_batch(content);
        }
    }

    /// Adds a batch to the queue. If earlier records were lost, the batch also gets a notice of the loss.
    fn add_batch(&mut self, content: BatchContent) {
        let (mut records, span) = std::mem::take(&mut self.open[content as usize]);
        if records.is_empty() {
            return;
        }
        let lost = std::mem::take(&mut *self.counts.unreported.lock().unwrap_or_else(PoisonError::into_inner));
        if lost.count > 0 {
            let time = Outage::new(OutageCause::Unexported, &self.origin.node, lost.since, lost.until);
            records.push(log_record::loss_notice(&Outage { lost: Loss { events: 0, records: lost.count }, ..time }));
        }
        self.queue.push(self.encoder.encode(content, records, span, lost));
    }
}

#[cfg(test)]
mod tests;
