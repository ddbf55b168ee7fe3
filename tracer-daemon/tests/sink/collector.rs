//! A fake OpenTelemetry collector, and `TestExport`, which runs the daemon's OTLP export to send records to it.

use crate::http_server::{self, HttpRequest};
use crate::sample;
use clap::{Args, FromArgMatches};
use flate2::read::GzDecoder;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::logs::v1::LogRecord;
use prost::Message;
use rcgen::{CertifiedKey, KeyPair};
use std::collections::{BTreeMap, VecDeque};
use std::io::Read;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracer_api::Origin;
use tracer_daemon::config::OtlpConfig;
use tracer_daemon::sink::otlp::{self, ExportTasks, RecordExporter};
use tracer_engine::record::FlowRecord;
use tracer_istio::net::Ktime;
use tracer_program::otlp_args::{OtelVariables, OtlpArgs};
use tracer_recording::output::OutputRecord;
use tracer_system::clock::Epoch;

/// An answer of the fake collector. A test chooses the answers to the first requests. The collector accepts all later
/// requests.
pub(crate) enum Answer {
    Status(&'static str, &'static str),
    Silence,
}

pub(crate) struct FakeCollector {
    pub(crate) address: SocketAddr,
    batches: Receiver<Batch>,
}

/// A request as the collector got it.
pub(crate) struct Batch {
    pub(crate) head: String,
    pub(crate) resource: BTreeMap<String, String>,
    pub(crate) records: Vec<LogRecord>,
}

impl FakeCollector {
    pub(crate) fn start(answers: impl Into<VecDeque<Answer>>) -> Self {
        Self::start_with(None, answers)
    }

    pub(crate) fn start_with(
        certificate: Option<&CertifiedKey<KeyPair>>,
        answers: impl Into<VecDeque<Answer>>,
    ) -> Self {
        let answers = Arc::new(Mutex::new(answers.into()));
        let (sender, batches) = sync_channel(1024);
        let address = http_server::serve(certificate, move |request| {
            sender.send(Batch::decode(&request)).unwrap();
            match answers.lock().unwrap().pop_front() {
                Some(Answer::Silence) => None,
                Some(Answer::Status(status, headers)) => Some(http_server::response(status, headers, b"")),
                None => Some(http_server::response("200 OK", "", b"")),
            }
        });
        Self { address, batches }
    }

    pub(crate) fn next_batch(&self) -> Batch {
        self.batches.recv_timeout(Duration::from_mins(2)).expect("a request of the export")
    }
}

impl Batch {
    fn decode(HttpRequest { head, body }: &HttpRequest) -> Self {
        let mut plain = Vec::new();
        if head.contains("content-encoding: gzip") {
            GzDecoder::new(&body[..]).read_to_end(&mut plain).unwrap();
        } else {
            plain.clone_from(body);
        }
        let mut request = ExportLogsServiceRequest::decode(&plain[..]).unwrap();
        let mut logs = request.resource_logs.pop().unwrap();
        let resource = attributes(&logs.resource.unwrap().attributes);
        Self { head: head.clone(), resource, records: logs.scope_logs.pop().unwrap().log_records }
    }

    /// Returns the body of each record, which is a line of JSON.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.records.iter().map(|record| text(record.body.as_ref().unwrap().value.as_ref().unwrap())).collect()
    }
}

pub(crate) fn attributes(attributes: &[KeyValue]) -> BTreeMap<String, String> {
    let pair =
        |KeyValue { key, value, .. }: &KeyValue| (key.clone(), text(value.as_ref().unwrap().value.as_ref().unwrap()));
    attributes.iter().map(pair).collect()
}

fn text(value: &Value) -> String {
    match value {
        Value::StringValue(text) => text.clone(),
        Value::IntValue(number) => number.to_string(),
        other => panic!("{other:?}"),
    }
}

/// Returns the export settings of a daemon with these flags and environment variables.
pub(crate) fn config(args: &[&str], variables: &[(&str, &str)]) -> OtlpConfig {
    let matches = OtlpArgs::augment_args(clap::Command::new("run")).get_matches_from(["run"].iter().chain(args));
    let flags = OtlpArgs::from_arg_matches(&matches).unwrap();
    let find = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    OtlpConfig::new(OtlpArgs { variables: OtelVariables::read(find), ..flags }).unwrap().unwrap()
}

/// An export with a simulated clock. In the daemon, the time comes from the engine. Here, the test advances the time
/// with `pass`.
pub(crate) struct TestExport {
    exporter: RecordExporter,
    pub(crate) tasks: ExportTasks,
    origin: Arc<Origin>,
    epoch: Epoch,
    now: Ktime,
}

impl TestExport {
    pub(crate) fn start(config: OtlpConfig) -> Self {
        Self::start_on(config, sample::origin(), sample::epoch())
    }

    /// Starts an export with this origin and epoch, instead of those in `sample`.
    pub(crate) fn start_on(config: OtlpConfig, origin: Arc<Origin>, epoch: Epoch) -> Self {
        let (exporter, tasks) = otlp::start(config, &origin).unwrap();
        Self { exporter, tasks, origin, epoch, now: Ktime(1) }
    }

    /// Passes a flow to `count` and then to `push`, as the daemon does. Between these two calls, the daemon also
    /// combines similar flows into one record. This function skips that work.
    pub(crate) fn add(&mut self, flow: FlowRecord) {
        self.count(&flow);
        self.push(&OutputRecord::from_flow(Box::new(flow), None, &self.origin, self.epoch));
    }

    pub(crate) fn count(&mut self, flow: &FlowRecord) {
        self.exporter.count_flow(flow);
    }

    pub(crate) fn push(&mut self, record: &Arc<OutputRecord>) {
        self.exporter.push(record);
    }

    /// Advances the clock by `time`, and flushes the export.
    pub(crate) fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        self.exporter.flush(self.now, &self.origin, self.epoch);
    }

    /// Ends the export as the daemon does.
    pub(crate) async fn finish(self) {
        let Self { mut exporter, tasks, origin, epoch, .. } = self;
        exporter.export_summaries(&origin, epoch);
        drop(exporter);
        tasks.finish().await;
    }
}
