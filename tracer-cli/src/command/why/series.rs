//! Sorts the records that have a problem into series. A series has the records of one node about one client and one
//! server, with the same verdict and the same response.
//!
//! A series keeps the names and the texts, so each record needs only a small `Report`.

use super::call::ObservedCall;
use crate::command::text::describe_response;
use crate::records::RecordEndpoint;
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use tracer_api::{Candidate, Code, Failure, GatewayVisit, Record, Server};
use tracer_istio::net::Name;

/// The number of recent flows that a series keeps as possible examples.
const MAX_NEWEST: usize = 4;

#[derive(Debug, Default)]
pub(super) struct SeriesTable {
    pub(super) series: Vec<Series>,
    indexes: HashMap<SeriesKey, usize>,
}

#[derive(Debug)]
pub(super) struct Series {
    pub(super) key: SeriesKey,
    pub(super) client_ip: IpAddr,
    /// The client's workload as `namespace/name`, or its short name if it has none.
    pub(super) client: String,
    /// The server's address, and its workload and Service as `namespace/name`.
    pub(super) server_names: BTreeSet<String>,
    /// The server's pod, if the record names it.
    pub(super) server_pod: Option<Name>,
    /// The port of that pod. `None` if the client called a Service, whose port can differ.
    pub(super) pod_port: Option<u16>,
    pub(super) newest: RecordTexts,
    /// Time and id of the latest flows, the newest first. Keeping one flow is not enough, because a later record can
    /// change the flow's verdict and so move the flow out of the series.
    pub(super) examples: Vec<(Timestamp, String)>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct SeriesKey {
    pub(super) problem: ProblemKey,
    pub(super) from: String,
    pub(super) to: String,
    /// The pod behind the called Service, as `namespace/name`.
    pub(super) failed_pod: Option<String>,
    /// The host that the client asked a gateway for.
    pub(super) host: Option<Name>,
    pub(super) node: Name,
    pub(super) by_source: bool,
    /// Whether the records have the field `failure`.
    pub(super) has_failure: bool,
    /// Such as `503 UC`.
    pub(super) response: Option<String>,
}

/// The fields that all flows and requests of one problem have in common.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct ProblemKey {
    pub(super) class: Code,
    pub(super) reason: Option<Code>,
    pub(super) cause: Option<Code>,
    /// Class, reason and cause of each candidate, sorted.
    pub(super) candidates: Vec<(Code, Code, Option<Code>)>,
    pub(super) ended_at: Option<Code>,
    pub(super) symptom: Option<Code>,
    /// Whether the flow is a connection attempt without an answer so far.
    pub(super) connecting: bool,
    pub(super) traffic: Code,
    pub(super) to: String,
    /// For a gateway, the field that ends the calls, and their backends. The host is left out, because a client can
    /// make up any number of hosts.
    pub(super) gateway_route: Option<(Option<String>, Vec<String>)>,
}

/// The parts of a record that describe its particular case.
#[derive(Debug)]
pub(super) struct RecordTexts {
    pub(super) time: Timestamp,
    pub(super) id: String,
    pub(super) explanation: String,
    pub(super) remedy: String,
    pub(super) failure: Option<Box<Failure>>,
    pub(super) gateway: Option<Box<GatewayVisit>>,
}

/// The flows or requests of one record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report {
    /// The index of the record's series.
    pub(super) series: usize,
    /// The index of the series whose verdict and texts apply. It differs from `series` if the other node knows more.
    pub(super) explained_by: usize,
    pub(super) kind: ReportKind,
    pub(super) call: ObservedCall,
    pub(super) since: Timestamp,
    pub(super) time: Timestamp,
    pub(super) count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReportKind {
    Flow,
    RepeatedFlows,
    FailedRequests,
    /// A record that does not name the subject. It is not counted, but it may explain a failure of the subject.
    Related,
}

impl SeriesTable {
    /// Adds a record to its series.
    pub(super) fn add(&mut self, record: &Record, kind: ReportKind) -> Report {
        let index = *self.indexes.entry(SeriesKey::new(record)).or_insert_with_key(|key| {
            self.series.push(Series::new(key.clone(), record));
            self.series.len() - 1
        });
        let Series { newest, examples, .. } = &mut self.series[index];
        if record.time > newest.time {
            *newest = RecordTexts::new(record);
        }
        let position = examples.partition_point(|(time, _)| *time >= record.time);
        if position < MAX_NEWEST && examples[..position].iter().all(|(_, id)| *id != record.id) {
            examples.retain(|(_, id)| *id != record.id);
            examples.insert(position, (record.time, record.id.clone()));
            examples.truncate(MAX_NEWEST);
        }
        let since = record.repeated.as_ref().map_or(record.time, |repeated| repeated.since);
        let (call, count) = (record.into(), record.flow_count());
        Report { series: index, explained_by: index, kind, call, since, time: record.time, count }
    }
}

impl Series {
    fn new(key: SeriesKey, record: &Record) -> Self {
        let Server { ip, port, namespace, pod, workload, service, .. } = &record.server;
        let failed = record.failure.as_ref().and_then(|failure| failure.server.as_ref());
        let workloads =
            [namespace.as_ref().zip(workload.as_ref()), failed.map(|server| (&server.namespace, &server.workload))];
        let workloads = workloads.into_iter().flatten().map(|(namespace, name)| format!("{namespace}/{name}"));
        let gateway = record.gateway.as_ref().filter(|_| record.client.mesh != "gateway").map(|own| own.full_name());
        let client = record.client.namespace.as_ref().zip(record.client.workload.as_ref());
        Self {
            client: client.map_or_else(|| key.from.clone(), |(namespace, name)| format!("{namespace}/{name}")),
            key,
            client_ip: record.client.ip,
            server_names: workloads.chain(service.clone()).chain(gateway).chain([ip.to_string()]).collect(),
            server_pod: pod.as_ref().or(failed.map(|server| &server.pod)).cloned(),
            pod_port: pod.is_some().then_some(*port),
            newest: RecordTexts::new(record),
            examples: Vec::new(),
        }
    }

    /// Returns whether the series has the path through a gateway, which only the gateway's node knows.
    pub(super) fn has_path(&self) -> bool {
        self.newest.gateway.as_ref().is_some_and(|gateway| !gateway.path.is_empty())
    }
}

impl SeriesKey {
    fn new(record: &Record) -> Self {
        let [from, to] = RecordEndpoint::both(record).map(|endpoint| endpoint.short_name());
        let failure = record.failure.as_deref();
        let failed = failure.and_then(|failure| failure.server.as_ref()).filter(|_| record.server.pod.is_none());
        Self {
            problem: ProblemKey::new(record),
            from,
            to,
            failed_pod: failed.map(|server| format!("{}/{}", server.namespace, server.pod)),
            host: record.gateway.as_ref().and_then(|gateway| gateway.host.clone()),
            node: record.node.clone(),
            by_source: record.reporter == "source",
            has_failure: failure.is_some() || record.is_failure(),
            response: failure.and_then(describe_response),
        }
    }
}

impl ProblemKey {
    fn new(record: &Record) -> Self {
        let codes = |Candidate { class, reason, cause }: &Candidate| (class.clone(), reason.clone(), cause.clone());
        let mut candidates: Vec<_> = record.candidates.iter().map(codes).collect();
        candidates.sort();
        Self {
            class: record.class.clone(),
            reason: record.reason.clone(),
            cause: record.cause.clone(),
            candidates,
            ended_at: record.ended_at.clone(),
            symptom: record.symptom.as_ref().map(|symptom| symptom.code.clone()),
            connecting: record.outcome == "still-connecting",
            traffic: record.traffic.clone(),
            to: describe_destination(&record.server),
            gateway_route: record.gateway.as_ref().map(|own| (own.ended_by.clone(), own.backends.clone())),
        }
    }
}

impl RecordTexts {
    fn new(record: &Record) -> Self {
        // The texts of a flow describe its route. Those of a failure already describe its symptom.
        let (explanation, remedy) = match &record.symptom {
            Some(symptom) if !record.is_failure() => (symptom.explanation.to_string(), symptom.remedy.to_string()),
            _ => (record.explanation.clone(), record.remedy.clone()),
        };
        let (failure, gateway) = (record.failure.clone(), record.gateway.clone());
        Self { time: record.time, id: record.id.clone(), explanation, remedy, failure, gateway }
    }
}

/// Returns the workload with its port, or the endpoint's short name if there is no workload. The pod is left out,
/// because the same fix repairs all pods of a workload.
fn describe_destination(server: &Server) -> String {
    match (&server.namespace, &server.workload, &server.pod) {
        (Some(namespace), Some(workload), Some(_)) => format!("{namespace}/{workload}:{}", server.port),
        _ => RecordEndpoint::from(server).short_name(),
    }
}
