//! Converts records to OTLP logs.
//!
//! The body of each log is the record's line of JSON, exactly as in the journal, so no field is lost. The attributes
//! are for searching. Their names are from OpenTelemetry's semantic conventions, or begin with `mesh_tracer`.

use super::RecordSpan;
use super::delivery::{Batch, BatchContent};
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs, SeverityNumber};
use opentelemetry_proto::tonic::resource::v1::Resource;
use prost::Message;
use std::io::Write;
use tracer_api::{Client, Origin, Outage, PublicCode, Record, Server, Shedding};
use tracer_engine::record::Reporter;
use tracer_istio::verdict::Class;
use tracer_recording::output::OutputRecord;

const SCOPE: &str = "mesh-tracer";

/// Encodes and compresses the records of one daemon.
pub(super) struct BatchEncoder {
    resource: Resource,
}

impl BatchEncoder {
    /// The user's `attributes` replace the default attributes with the same name.
    pub(super) fn new(attributes: &[(String, String)], origin: &Origin) -> Self {
        let defaults =
            [("service.name", SCOPE), ("service.version", env!("CARGO_PKG_VERSION")), ("k8s.node.name", &*origin.node)];
        let is_given = |key: &str| attributes.iter().any(|(given, _)| given == key);
        let defaults: Vec<_> = defaults.into_iter().filter(|(key, _)| !is_given(key)).collect();
        let given = attributes.iter().map(|(key, value)| (&**key, &**value));
        let attributes = defaults.into_iter().chain(given).map(|(key, value)| attribute(key, text(value))).collect();
        Self { resource: Resource { attributes, ..Resource::default() } }
    }

    /// Encodes a batch. `log_records` may include a notice of lost records. `count` is the number of records, not
    /// counting this notice. `reported_loss` is the number of lost records in the notice, or zero if there is no
    /// notice.
    pub(super) fn encode(
        &self,
        content: BatchContent,
        log_records: Vec<LogRecord>,
        records: RecordSpan,
        reported_loss: RecordSpan,
    ) -> Batch {
        let scope = InstrumentationScope {
            name: SCOPE.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..InstrumentationScope::default()
        };
        let scope_logs = vec![ScopeLogs { scope: Some(scope), log_records, schema_url: String::new() }];
        let resource = Some(self.resource.clone());
        let resource_logs = vec![ResourceLogs { resource, scope_logs, schema_url: String::new() }];
        let request = ExportLogsServiceRequest { resource_logs }.encode_to_vec();
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        // Writing to a Vec cannot fail.
        let _ = gzip.write_all(&request);
        let mut body = gzip.finish().unwrap_or_default();
        body.shrink_to_fit();
        Batch { content, body: body.into(), records, reported_loss }
    }
}

pub(super) fn to_log_record(record: &OutputRecord) -> LogRecord {
    let time = unix_nanoseconds(record.time());
    match record.to_public() {
        Some(public) if public.is_failure() => {
            log_record(time, SeverityNumber::Warn, "mesh_tracer.failure", record.line(), flow_attributes(&public))
        }
        Some(public) if public.is_lookup_notice() => {
            log_record(time, SeverityNumber::Info, "mesh_tracer.lookup", record.line(), flow_attributes(&public))
        }
        Some(public) => {
            let is_rejected = public.class == Class::Rejected.code();
            let severity = if is_rejected { SeverityNumber::Warn } else { SeverityNumber::Info };
            log_record(time, severity, "mesh_tracer.flow", record.line(), flow_attributes(&public))
        }
        None => {
            let attributes = record.shedding().as_ref().map_or_default(shed_attributes);
            log_record(time, SeverityNumber::Warn, LOSS, record.line(), attributes)
        }
    }
}

const LOSS: &str = "mesh_tracer.loss";

/// Returns a notice that records are missing.
pub(super) fn loss_notice(outage: &Outage) -> LogRecord {
    log_record(unix_nanoseconds(outage.time), SeverityNumber::Warn, LOSS, &outage.to_line(), Vec::new())
}

fn log_record(time: u64, severity: SeverityNumber, event: &str, line: &str, attributes: Vec<KeyValue>) -> LogRecord {
    LogRecord {
        time_unix_nano: time,
        observed_time_unix_nano: time,
        severity_number: severity.into(),
        body: Some(AnyValue { value: Some(text(line.trim_end())) }),
        attributes,
        event_name: event.to_owned(),
        ..LogRecord::default()
    }
}

/// Returns the attributes of a loss that belongs to one pod.
fn shed_attributes(shed: &Shedding) -> Vec<KeyValue> {
    let number = |value: u64| Some(Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX)));
    let attributes = [
        ("k8s.namespace.name", shed.namespace.as_deref().map(text)),
        ("k8s.pod.name", shed.pod.as_deref().map(text)),
        ("mesh_tracer.shed.sockets", number(shed.connects.saturating_add(shed.accepts))),
        ("mesh_tracer.shed.failures", number(shed.counts().failures())),
    ];
    attributes.into_iter().filter_map(|(key, value)| Some(attribute(key, value?))).collect()
}

/// Returns the attributes that have a value.
fn flow_attributes(record: &Record) -> Vec<KeyValue> {
    let Record { client, server, .. } = record;
    let Client { namespace: from_namespace, pod: from_pod, workload: from_workload, .. } = client;
    let Server { namespace: to_namespace, pod: to_pod, workload: to_workload, service, .. } = server;
    // `k8s.namespace.name` and `k8s.pod.name` identify the pod on this daemon's node. The pod's own telemetry uses
    // these two attributes too, so one query finds both the pod's telemetry and its flows.
    let (namespace, pod) =
        if record.reporter == Reporter::Source.code() { (from_namespace, from_pod) } else { (to_namespace, to_pod) };
    let known = |value: Option<&str>| value.map(text);
    let number = |value: u64| Some(Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX)));
    let failure = record.failure.as_deref();
    let lookup = record.lookup.as_deref();
    let count = number(record.flow_count());
    let attributes = [
        ("source.address", Some(text(client.ip.to_string()))),
        ("source.port", number(client.port.into())),
        ("destination.address", Some(text(server.ip.to_string()))),
        ("destination.port", number(server.port.into())),
        ("network.transport", known(Some(lookup.map_or("tcp", |lookup| &lookup.transport)))),
        ("dns.question.name", known(lookup.map(|lookup| &*lookup.name).filter(|name| !name.is_empty()))),
        ("k8s.namespace.name", known(namespace.as_deref())),
        ("k8s.pod.name", known(pod.as_deref())),
        ("mesh_tracer.source.namespace", known(from_namespace.as_deref())),
        ("mesh_tracer.source.pod", known(from_pod.as_deref())),
        ("mesh_tracer.source.workload", known(from_workload.as_deref())),
        ("mesh_tracer.destination.namespace", known(to_namespace.as_deref())),
        ("mesh_tracer.destination.pod", known(to_pod.as_deref())),
        ("mesh_tracer.destination.workload", known(to_workload.as_deref())),
        ("mesh_tracer.destination.service", known(service.as_deref())),
        ("mesh_tracer.class", known(Some(&record.class))),
        ("mesh_tracer.reason", known(record.reason.as_deref())),
        ("mesh_tracer.cause", known(record.cause.as_deref())),
        ("mesh_tracer.security", known(Some(&record.security))),
        ("mesh_tracer.reporter", known(Some(&record.reporter))),
        ("mesh_tracer.traffic", known(Some(&record.traffic))),
        ("mesh_tracer.flow.id", known(Some(&record.id))),
        ("mesh_tracer.flow.count", count.clone().filter(|_| !record.is_failure() && lookup.is_none())),
        ("mesh_tracer.failure.count", count.filter(|_| failure.is_some())),
        ("mesh_tracer.symptom", known(record.symptom.as_ref().map(|symptom| &*symptom.code))),
        ("mesh_tracer.response_flag", known(failure.and_then(|failure| failure.response_flag.as_deref()))),
        ("http.response.status_code", failure.and_then(|failure| number(failure.status?.into()))),
        ("rpc.grpc.status_code", failure.and_then(|failure| number(failure.grpc_status?.into()))),
    ];
    attributes.into_iter().filter_map(|(key, value)| Some(attribute(key, value?))).collect()
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), key_strindex: 0 }
}

fn text(value: impl Into<String>) -> Value {
    Value::StringValue(value.into())
}

fn unix_nanoseconds(time: Timestamp) -> u64 {
    time.as_nanosecond().try_into().unwrap_or_default()
}
