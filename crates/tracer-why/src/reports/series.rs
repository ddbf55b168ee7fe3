//! Sorts the records that have a problem into series. A series has the records of one node about one client and one
//! server, with the same verdict and the same response.
//!
//! A series keeps the names and the texts, so each record needs only a small `Report`.

use super::call::{FlowOrder, ObservedCall};
use super::flows::is_opaque;
use crate::phrases::describe_response;
use crate::records::{ProxyPool, RecordEndpoint, RecordStanding, describe_lookup, list_server_names, rank_gateway};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use tracer_api::{Candidate, Code, Failure, GatewayVisit, PublicCode, Record, Server};
use tracer_engine::record::{DataplaneMode, FlowOutcome, Reporter, SeenFrom, VerdictScope};
use tracer_istio::impact::SentKind;
use tracer_istio::net::Name;
use tracer_istio::verdict::Class;

/// The number of recent flows that a series keeps as possible examples.
const MAX_NEWEST: usize = 4;
/// The port to which a pod redirects all connections for its sidecar.
const INBOUND_PORT: u16 = 15006;
/// The reasons for which a request waits or breaks off. The client's proxy does not repeat it, and the client's node may
/// miss it.
const NEVER_RETRIED: [&str; 4] = [NO_ANSWER, "answer-cut", "packets-lost", "connection-state-lost"];
pub(crate) const NO_ANSWER: &str = "no-answer";
/// Envoy's flags for a request that it answered without a try to reach the server.
const NOT_FORWARDED: [&str; 8] = ["UO", "UH", "NR", "NC", "FI", "RL", "DF", "DPE"];
/// Request Timeout, Conflict and Too Many Requests.
const TRANSIENT_4XX: [u16; 3] = [408, 409, 429];

#[derive(Debug, Default)]
pub(crate) struct SeriesTable {
    pub(crate) series: Vec<Series>,
    indexes: HashMap<SeriesKey, usize>,
}

#[derive(Debug)]
pub(crate) struct Series {
    pub(crate) key: SeriesKey,
    pub(crate) client_ip: IpAddr,
    /// The client's workload as `namespace/name`, or its short name if it has none.
    pub(crate) client: String,
    /// The server's address, and its workload and Service as `namespace/name`.
    pub(crate) server_names: BTreeSet<String>,
    /// The server's pod, if the record names it.
    pub(crate) server_pod: Option<Name>,
    /// The port of that pod. `None` if the client called a Service, whose port can differ.
    pub(crate) pod_port: Option<u16>,
    /// Present if these are undetermined connections of a sidecar.
    pub(crate) open_pool: Option<ProxyPool>,
    pub(crate) has_sidecar_client: bool,
    pub(crate) has_gateway_client: bool,
    pub(crate) has_outside_client: bool,
    /// Whether the client is not in the mesh and sends HTTP, so that it may forward the requests of others. `None` if
    /// no record shows what it sends.
    pub(crate) may_forward: Option<bool>,
    /// Whether the node saw only a SYN, so that no handshake identifies the connection.
    pub(crate) is_only_syn: bool,
    /// Whether the client's proxy may have repeated such a request, so that it did not fail for the client.
    pub(crate) can_be_retried: bool,
    /// Whether a record shows that the calls use HTTP.
    pub(crate) is_http: bool,
    pub(crate) newest: RecordTexts,
    /// Time and id of the latest flows, the newest first, and whether their first bytes are known. Keeping one flow is
    /// not enough, because a later record can change the flow's verdict and so move the flow out of the series.
    pub(crate) examples: Vec<(Timestamp, String, bool)>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct SeriesKey {
    pub(crate) problem: ProblemKey,
    pub(crate) from: String,
    pub(crate) to: String,
    /// The pod behind the called Service, as `namespace/name`.
    pub(crate) failed_pod: Option<String>,
    /// The host that the client asked a gateway for.
    pub(crate) host: Option<Name>,
    pub(crate) node: Name,
    pub(crate) by_source: bool,
    /// Whether the records have the field `failure`.
    pub(crate) has_failure: bool,
    /// Such as `503 UC`.
    pub(crate) response: Option<String>,
    /// The server's node, if the connects have timed out between two nodes.
    pub(crate) server_node: Option<Name>,
}

/// The fields that all flows and requests of one problem have in common.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ProblemKey {
    pub(crate) class: Code,
    pub(crate) reason: Option<Code>,
    pub(crate) cause: Option<Code>,
    /// Class, reason and cause of each candidate, sorted.
    pub(crate) candidates: Vec<(Code, Code, Option<Code>)>,
    pub(crate) ended_at: Option<Code>,
    pub(crate) symptom: Option<Code>,
    /// Whether the flow is a connection attempt without an answer so far.
    pub(crate) connecting: bool,
    pub(crate) traffic: Code,
    pub(crate) to: String,
    /// For a gateway, the field that ends the calls, and their backends. The host is left out, because a client can
    /// make up any number of hosts.
    pub(crate) gateway_route: Option<(Option<String>, Vec<String>)>,
    /// The field of a network policy that denies the calls.
    pub(crate) denied_by: Option<String>,
}

/// The parts of a record that describe its particular case.
#[derive(Debug)]
pub(crate) struct RecordTexts {
    pub(crate) time: Timestamp,
    pub(crate) id: String,
    pub(crate) explanation: String,
    pub(crate) remedy: String,
    pub(crate) failure: Option<Box<Failure>>,
    pub(crate) gateway: Option<Box<GatewayVisit>>,
    pub(crate) proxy_logs: Vec<tracer_api::ProxyLog>,
}

/// The flows or requests of one record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    /// The index of the record's series.
    pub(crate) series: usize,
    /// The index of the series whose verdict and texts apply. It differs from `series` if the other node knows more.
    pub(crate) explained_by: usize,
    /// The index of the call in `ClientRoutes`, if the client's node has reported it.
    pub(crate) route: Option<usize>,
    pub(crate) kind: ReportKind,
    pub(crate) standing: RecordStanding,
    pub(crate) call: ObservedCall,
    pub(crate) order: Option<FlowOrder>,
    /// Whether these are tries that the client's proxy has repeated.
    pub(crate) is_retried: bool,
    /// Whether the other node has reported a problem for the same connection.
    pub(crate) is_confirmed: bool,
    /// Whether the connection is older than the daemon.
    pub(crate) is_older: bool,
    /// The series of that problem, if it is a failed request too, so that this report already stands for both nodes.
    pub(crate) paired_with: Option<usize>,
    /// The series of the server's node that has reported the same requests.
    pub(crate) served_by: Option<usize>,
    /// Whether the record only states that a failure goes on. An earlier record has counted its requests.
    pub(crate) is_reminder: bool,
    pub(crate) since: Timestamp,
    pub(crate) time: Timestamp,
    pub(crate) count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReportKind {
    Flow,
    RepeatedFlows,
    FailedRequests,
    /// A record that does not name the subject. It is not counted, but it may explain a failure of the subject.
    Related,
}

impl SeriesTable {
    /// Returns the index of a record's series, which may be new.
    pub(crate) fn find_series(&mut self, record: &Record) -> usize {
        *self.indexes.entry(SeriesKey::new(record)).or_insert_with_key(|key| {
            self.series.push(Series::new(key.clone(), record));
            self.series.len() - 1
        })
    }

    /// Adds a record to the series with this index.
    pub(crate) fn add(
        &mut self,
        index: usize,
        record: &Record,
        kind: ReportKind,
        call: ObservedCall,
        route: Option<usize>,
    ) -> Report {
        let Series { newest, examples, may_forward, .. } = &mut self.series[index];
        let is_in_mesh = [DataplaneMode::Sidecar.code(), DataplaneMode::Ambient.code()].contains(&&*record.client.mesh);
        if is_in_mesh || is_http(record) || is_opaque(record) {
            *may_forward = (*may_forward).max(Some(!is_in_mesh && is_http(record)));
        }
        if record.time > newest.time {
            *newest = RecordTexts::new(record);
        }
        let position = examples.partition_point(|(time, ..)| *time >= record.time);
        if position < MAX_NEWEST && examples[..position].iter().all(|(_, id, _)| *id != record.id) {
            examples.retain(|(_, id, _)| *id != record.id);
            let has_bytes = record.first_bytes.as_ref().is_none_or(|bytes| bytes.send != SentKind::Unknown.code());
            examples.insert(position, (record.time, record.id.clone(), has_bytes));
            examples.truncate(MAX_NEWEST);
        }
        let since = record.repeated.as_ref().map_or(record.time, |repeated| repeated.since);
        let count = record.flow_count();
        Report {
            series: index,
            explained_by: index,
            route,
            kind,
            standing: RecordStanding::of(record),
            call,
            order: FlowOrder::of(&record.id),
            is_retried: false,
            is_confirmed: false,
            is_older: record.seen_from == SeenFrom::Middle.code(),
            paired_with: None,
            served_by: None,
            is_reminder: count == 0,
            since,
            time: record.time,
            count,
        }
    }
}

impl Series {
    fn new(key: SeriesKey, record: &Record) -> Self {
        let Server { port, pod, .. } = &record.server;
        let failed = record.failure.as_ref().and_then(|failure| failure.server.as_ref());
        let client = record.client.namespace.as_ref().zip(record.client.workload.as_ref());
        let has_error = record.failure.as_ref().is_some_and(|own| own.status >= Some(400) || own.grpc_status.is_some());
        Self {
            is_only_syn: record.client.unconfirmed,
            has_gateway_client: record.client.mesh == DataplaneMode::Gateway.code(),
            has_sidecar_client: record.client.mesh == DataplaneMode::Sidecar.code(),
            can_be_retried: (has_error
                || record.outcome == FlowOutcome::Refused.code()
                || record.class == Class::Rejected.code() && !record.is_failure())
                && record.reason.as_deref().is_none_or(|reason| !NEVER_RETRIED.contains(&reason)),
            is_http: is_http(record),
            may_forward: None,
            client: client.map_or_else(|| key.from.clone(), |(namespace, name)| format!("{namespace}/{name}")),
            key,
            client_ip: record.client.ip,
            server_names: list_server_names(record),
            has_outside_client: record.client.pod.is_none(),
            open_pool: ProxyPool::of_open(record),
            server_pod: pod.as_ref().or(failed.map(|server| &server.pod)).cloned(),
            pod_port: (pod.is_some() && !has_unknown_port(record)).then_some(*port),
            newest: RecordTexts::new(record),
            examples: Vec::new(),
        }
    }

    /// Returns the HTTP status and gRPC's status of the newest failure.
    pub(crate) fn statuses(&self) -> Option<(Option<u16>, Option<u8>)> {
        self.newest.failure.as_ref().map(|failure| (failure.status, failure.grpc_status))
    }

    /// Returns whether the answer blames the request itself, so that another try would get it again.
    pub(crate) fn has_final_answer(&self) -> bool {
        let status = self.statuses().and_then(|(status, _)| status);
        self.is_denial() || status.is_some_and(|status| status / 100 == 4 && !TRANSIENT_4XX.contains(&status))
    }

    /// Returns whether the answer is 401 or 403, or gRPC's `PERMISSION_DENIED` or `UNAUTHENTICATED`.
    pub(crate) fn is_denial(&self) -> bool {
        matches!(self.statuses(), Some((Some(401 | 403), _) | (_, Some(7 | 16))))
    }

    /// Returns whether the client's proxy may have tried to send the requests to the server.
    pub(crate) fn was_forwarded(&self) -> bool {
        let flag = self.newest.failure.as_ref().and_then(|failure| failure.response_flag.as_deref());
        flag.is_none_or(|flag| !NOT_FORWARDED.contains(&flag))
    }

    pub(crate) fn rank_gateway(&self) -> u8 {
        rank_gateway(&self.key.problem.class, self.newest.gateway.as_deref())
    }
}

impl SeriesKey {
    fn new(record: &Record) -> Self {
        let [from, to] = RecordEndpoint::both(record).map(|endpoint| endpoint.short_name());
        let to = describe_lookup(record).unwrap_or(to);
        let failure = record.failure.as_deref();
        let failed = failure.and_then(|failure| failure.server.as_ref()).filter(|_| record.server.pod.is_none());
        Self {
            problem: ProblemKey::new(record),
            from,
            to: without_unknown_port(record, to),
            failed_pod: failed.map(|server| format!("{}/{}", server.namespace, server.pod)),
            host: record.gateway.as_ref().and_then(|gateway| gateway.host.clone()),
            node: record.node.clone(),
            by_source: record.reporter == Reporter::Source.code(),
            has_failure: failure.is_some() || record.is_failure(),
            response: failure.and_then(describe_response),
            server_node: failure.and_then(|failure| failure.server_node.clone()),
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
            connecting: record.outcome == FlowOutcome::StillConnecting.code(),
            traffic: record.traffic.clone(),
            // If a DNS server does not answer, all names fail alike.
            to: describe_lookup(record)
                .filter(|_| record.outcome != FlowOutcome::TimedOut.code())
                .unwrap_or_else(|| without_unknown_port(record, describe_destination(&record.server))),
            gateway_route: record.gateway.as_ref().map(|own| (own.ended_by.clone(), own.backends.clone())),
            denied_by: record.failure.as_ref().and_then(|failure| failure.denied_by.clone()),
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
        Self {
            time: record.time,
            id: record.id.clone(),
            explanation,
            remedy,
            failure,
            gateway,
            proxy_logs: record.proxy_logs.clone(),
        }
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

/// Returns whether a record shows that its node reads the answers as HTTP.
pub(crate) fn is_http(record: &Record) -> bool {
    record.scope == VerdictScope::FirstRequest.code()
        || record.first_bytes.as_ref().is_some_and(|payload| payload.send.starts_with("http"))
        || record.failure.as_ref().is_some_and(|failure| failure.status.is_some() || failure.grpc_status.is_some())
}

/// Returns whether the server's node saw only the port of the server's sidecar.
fn has_unknown_port(record: &Record) -> bool {
    record.reporter == Reporter::Destination.code()
        && record.server.mesh == DataplaneMode::Sidecar.code()
        && record.server.port == INBOUND_PORT
}

fn without_unknown_port(record: &Record, destination: String) -> String {
    match destination.rsplit_once(':') {
        Some((name, _)) if has_unknown_port(record) => format!("{name}:?"),
        _ => destination,
    }
}
