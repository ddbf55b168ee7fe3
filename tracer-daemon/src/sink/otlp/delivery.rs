//! Queues batches and delivers them to the collector, one after the other.
//!
//! A batch is sent again after a temporary failure (<https://opentelemetry.io/docs/specs/otlp/#failures>).

use super::{ExportCounts, RecordSpan};
use crate::config::Collector;
use flate2::read::GzDecoder;
use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper::body::Bytes;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, RETRY_AFTER, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use jiff::fmt::rfc2822;
use opentelemetry_proto::tonic::collector::logs::v1::{ExportLogsPartialSuccess, ExportLogsServiceResponse};
use prost::Message;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tracer_program::http_client::HttpClient;
use tracer_system::clock;
use tracer_text::message;
use tracing::{info, warn};

/// The delay after the first failure. Each further failure doubles it.
const FIRST_DELAY: Duration = Duration::from_secs(1);
const LONGEST_DELAY: Duration = Duration::from_secs(30);
/// The longest delay that a collector can ask for with `Retry-After`.
const LONGEST_RETRY_AFTER: Duration = Duration::from_mins(5);
/// The length of the longest answer that is read, in bytes.
const LONGEST_ANSWER: usize = 64 << 10;

pub(super) struct Delivery {
    /// `None` as long as the certificates cannot be read.
    client: Option<HttpClient>,
    collector: Collector,
    queue: Arc<BatchQueue>,
    counts: Arc<ExportCounts>,
    failures: u32,
}

/// The reason why a batch was not delivered.
#[derive(Clone, PartialEq, Eq, Debug)]
enum DeliveryError {
    /// The batch can be sent again. `retry_after` is the delay that the collector asked for, if any.
    Temporary { why: String, retry_after: Option<Duration> },
    /// The collector will never take this batch.
    Refused { why: String },
}

impl Delivery {
    pub(super) fn new(collector: Collector, queue: Arc<BatchQueue>, counts: Arc<ExportCounts>) -> Self {
        let mut delivery = Self { client: None, collector, queue, counts, failures: 0 };
        if let Err(why) = delivery.open_client() {
            delivery.report_error(&format!("{why}; the records are kept and will be sent later"));
        }
        delivery
    }

    fn open_client(&mut self) -> Result<HttpClient, String> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let client = HttpClient::new(&self.collector.url, &self.collector.tls).map_err(|error| format!("{error:#}"))?;
        Ok(self.client.insert(client).clone())
    }

    /// Delivers batches until the queue is closed and empty. Once the queue is closed, there are no retries: the first
    /// temporary failure ends the delivery, even if batches remain.
    pub(super) async fn run(mut self) {
        while let Some(batch) = self.queue.next().await {
            match self.deliver(&batch).await {
                Ok(refused) => self.count_delivered(&batch, refused),
                Err(DeliveryError::Refused { why }) => {
                    self.queue.count_lost(&batch);
                    self.report_error(&format!("{why}; {} records are lost", batch.records.count));
                }
                Err(DeliveryError::Temporary { why, retry_after }) => {
                    self.queue.put_back(batch);
                    self.report_error(&format!("{why}; the records are kept and will be sent later"));
                    if self.queue.is_closed() {
                        return;
                    }
                    tokio::select! {
                        () = tokio::time::sleep(self.next_delay(retry_after)) => {}
                        () = self.queue.wait_until_closed() => {}
                    }
                }
            }
        }
    }

    /// Counts the records of a delivered batch. The collector may have refused some of them.
    fn count_delivered(
        &mut self,
        batch: &Batch,
        ExportLogsPartialSuccess { rejected_log_records, error_message }: ExportLogsPartialSuccess,
    ) {
        let refused = u64::try_from(rejected_log_records).unwrap_or_default().min(batch.records.count);
        self.failures = 0;
        self.counts.waiting.fetch_sub(batch.records.count, Relaxed);
        self.counts.sent.fetch_add(batch.records.count - refused, Relaxed);
        if refused > 0 {
            self.counts.add_lost(RecordSpan { count: refused, ..batch.records });
            self.report_error(&format!("the collector refused {refused} records: {}", message(&error_message)));
        } else if self.counts.set_error(None).is_some() {
            info!("the export to {} works again", self.collector.url);
        }
    }

    /// Stores an error for `mesh-tracer status`. If several deliveries fail in a row, only the first error is logged.
    fn report_error(&self, why: &str) {
        if self.counts.set_error(Some(why.to_owned())).is_none() {
            warn!(
                "cannot export records to {}: {why}; `mesh-tracer status` shows the current state",
                self.collector.url
            );
        }
    }

    fn next_delay(&mut self, retry_after: Option<Duration>) -> Duration {
        let delay = FIRST_DELAY.saturating_mul(1 << self.failures.min(16)).min(LONGEST_DELAY);
        self.failures += 1;
        let delay = retry_after.map_or(delay, |asked| asked.clamp(FIRST_DELAY, LONGEST_RETRY_AFTER));
        // Add up to 50 % at random, so that the nodes do not all retry at once. `hash_one` serves as the random number
        // generator: each `RandomState` has new keys, so it hashes 0 to a different value.
        delay.mul_f64(1.0 + RandomState::new().hash_one(0) as f64 / u64::MAX as f64 / 2.0)
    }

    async fn deliver(&mut self, batch: &Batch) -> Result<ExportLogsPartialSuccess, DeliveryError> {
        let temporary = |why: String| DeliveryError::Temporary { why, retry_after: None };
        let client = self.open_client().map_err(temporary)?;
        let Collector { url, headers, gzip, timeout, tls: _ } = &self.collector;
        let body = if *gzip { batch.body.clone() } else { decompress(&batch.body).map_err(temporary)? };
        let mut request = Request::builder().method(Method::POST).uri(url);
        if let Some(all) = request.headers_mut() {
            all.extend(headers.clone());
        }
        request = request.header(CONTENT_TYPE, "application/x-protobuf");
        request = request.header(USER_AGENT, concat!("mesh-tracer/", env!("CARGO_PKG_VERSION")));
        if *gzip {
            request = request.header(CONTENT_ENCODING, "gzip");
        }
        let request = request.body(Full::new(body)).map_err(|error| temporary(error.to_string()))?;
        let exchange = async {
            let response = client.send(request).await?;
            let (head, body) = response.into_parts();
            // The HTTP status alone shows whether the delivery worked, so ignore errors while reading the body.
            let body = Limited::new(body, LONGEST_ANSWER).collect().await;
            Ok::<_, String>((head, body.map_or_default(Collected::to_bytes)))
        };
        let exchange = tokio::time::timeout(*timeout, exchange).await;
        let (head, body) =
            exchange.unwrap_or_else(|_| Err(format!("no answer within {timeout:?}"))).map_err(temporary)?;
        if head.status.is_success() {
            let answer = ExportLogsServiceResponse::decode(body).unwrap_or_default();
            return Ok(answer.partial_success.unwrap_or_default());
        }
        Err(DeliveryError::from_answer(head.status, &head.headers, &body))
    }
}

impl DeliveryError {
    fn from_answer(status: StatusCode, headers: &HeaderMap, body: &Bytes) -> Self {
        let is_text = headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/"));
        let text = if is_text { String::from_utf8_lossy(body) } else { "".into() };
        let why = message(format!("the collector answered {status} {}", text.trim()).trim_end()).into_owned();
        match status {
            StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => Self::Temporary { why, retry_after: parse_retry_after(headers) },
            _ => Self::Refused { why },
        }
    }
}

/// Parses `Retry-After`, which contains a number of seconds or a date.
fn parse_retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = rfc2822::DateTimeParser::new().parse_timestamp(value).ok()?;
    date.duration_since(clock::wall()).try_into().ok()
}

fn decompress(body: &[u8]) -> Result<Bytes, String> {
    let mut plain = Vec::new();
    GzDecoder::new(body).read_to_end(&mut plain).map_err(|error| error.to_string())?;
    Ok(plain.into())
}

/// The queue of compressed batches that wait for the collector.
///
/// The queue has a limit in bytes. For example, 100 rejected flows a second fill about 13 MB in ten minutes.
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
    pub(super) records: RecordSpan,
    /// Besides its records, a batch can contain a notice that informs the collector of records that were lost earlier.
    /// This field has the lost records of that notice, or none if the batch has no notice.
    pub(super) reported_loss: RecordSpan,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BatchContent {
    /// Summaries of the flows that are not exported one by one.
    Summaries,
    /// Gaps, and single flows that are not rejected. By default, these are the `undetermined` ones.
    Records,
    /// Failures and rejected flows.
    Failures,
}

impl BatchQueue {
    pub(super) fn new(limit: usize, counts: Arc<ExportCounts>) -> Self {
        Self { state: Mutex::default(), limit, changed: Notify::new(), closed: Notify::new(), counts }
    }

    /// Adds a batch. A full queue evicts batches in the order of `BatchContent`, each starting with the oldest.
    pub(super) fn push(&self, batch: Batch) {
        self.counts.waiting.fetch_add(batch.records.count, Relaxed);
        let mut state = self.lock();
        state.size += batch.body.len();
        state.batches.push_back(batch);
        self.evict(&mut state);
        drop(state);
        self.changed.notify_one();
    }

    /// Puts a batch back to the front after a failed delivery.
    fn put_back(&self, batch: Batch) {
        let mut state = self.lock();
        state.size += batch.body.len();
        state.batches.push_front(batch);
        self.evict(&mut state);
    }

    /// Waits for the oldest batch and takes it. Returns `None` once the queue is closed and empty.
    async fn next(&self) -> Option<Batch> {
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

    /// Counts the records of a batch as lost. If the batch has a notice of earlier losses, this notice is lost too, so
    /// the next notice must report these earlier losses again.
    fn count_lost(&self, batch: &Batch) {
        self.counts.waiting.fetch_sub(batch.records.count, Relaxed);
        self.counts.add_lost(batch.records);
        self.counts.add_unreported(batch.reported_loss);
    }

    /// Closes the queue. The batches in it can still be taken.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
        self.closed.notify_one();
    }

    /// Waits until the queue is closed.
    async fn wait_until_closed(&self) {
        self.closed.notified().await;
    }

    fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    fn evict(&self, state: &mut QueueState) {
        while state.size > self.limit {
            let find = |content| state.batches.iter().position(|batch| batch.content == content);
            let position = find(BatchContent::Summaries).or_else(|| find(BatchContent::Records));
            let Some(batch) = state.batches.remove(position.unwrap_or(0)) else { return };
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
