//! Lines of the journal and of the live stream: records (`docs/records.md`) and notices of loss.

pub(crate) mod fold;
pub(crate) mod shed;

use crate::line::json_line;
use crate::{Code, Fix, JsonLine, PublicCode, ShedNotice, Step, VERSION};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use tracer_engine::record::{EvidenceKind, FlowOutcome, VerdictScope};
use tracer_istio::net::Name;
use tracer_istio::verdict::{Class, Reason};
use tracer_text::read_json;

/// A parsed line of the journal or of the live stream.
#[derive(Clone, PartialEq, Debug)]
pub enum Line {
    Record(Box<Record>),
    /// Records or events are missing at this place.
    Lost(Loss),
    /// Connections or failures of one pod were only counted.
    Shed(Box<ShedNotice>),
}

/// The reason why a line cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InvalidLine {
    #[error("not a record: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the record has version {0:?}, but this program reads {VERSION:?}")]
    Version(Code),
}

/// One flow and its verdict.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The version of the format: `v1`.
    pub version: Code,
    /// The time of the verdict, in UTC.
    #[serde(with = "crate::record::time")]
    pub time: Timestamp,
    /// The node that reported the flow.
    pub node: Name,
    /// The id of the flow, for `explain`. It is unique in the cluster, even across restarts of the daemon. If two nodes
    /// report the same connection, their records have different ids. If a later record revises the flow's verdict, both
    /// records have the same id.
    pub id: String,
    /// The side that this node saw: `source` or `destination`.
    pub reporter: Code,
    /// The endpoint that opened the connection.
    pub client: Client,
    /// The endpoint that the client connected to.
    pub server: Server,
    /// The class of the verdict (`docs/classification.md#classes`).
    pub class: Code,
    /// The reason of the verdict (`docs/reasons.md`). Null if no single reason is certain.
    pub reason: Option<Code>,
    /// The most specific cause of the reason, such as a port that no Service declares.
    pub cause: Option<Code>,
    /// All causes that apply, the most specific one first. `cause` is the first of them.
    #[serde(default)]
    pub causes: Vec<Code>,
    /// `mutual-tls`, `tls` (begun by a proxy), `app-tls`, `none` or `unknown`.
    pub security: Code,
    /// `observed` if the evidence decides the verdict, `predicted` if the configuration does.
    pub basis: Code,
    /// The verdicts that are still possible.
    pub candidates: Vec<Candidate>,
    /// The component that accepted or refused the flow, or that could not be reached: `source`, `source-proxy`,
    /// `network`, `waypoint`, `gateway`, `destination-proxy`, `application`. Null if the component is unknown, or if an
    /// older version of mesh-tracer wrote the record.
    #[serde(default)]
    pub ended_at: Option<Code>,
    /// What went wrong although the route worked.
    #[serde(default)]
    pub symptom: Option<Symptom>,
    /// What the verdict covers: the whole `connection`, for HTTP only the `first-request`, or a `failure`
    /// (`docs/records.md#failures`). A `lookup` is a DNS look-up that works again, or was not read.
    pub scope: Code,
    /// The id of the TCP connection. Both nodes report the same value, unless ztunnel carried the connection in a
    /// tunnel.
    pub handshake: Option<String>,
    /// Why `handshake` is null: `opened-before-the-tracer`, `not-established` or `not-seen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handshake_unknown: Option<Code>,
    /// `start`, or `middle` for a connection that is older than the daemon.
    pub seen_from: Code,
    /// What the client sent first. Null if `reporter` is `destination`, because a proxy may have changed or encrypted
    /// these bytes on the way.
    #[serde(default)]
    pub first_bytes: Option<SentPayload>,
    /// `app`, `probe` (the kubelet, or a check that only opens a port), `scrape` (metrics) or `control-plane` (a proxy to istiod, mesh-tracer to the API
    /// server).
    pub traffic: Code,
    /// Whether it is unclear which of the proxy's connections belong to this flow.
    pub legs_ambiguous: bool,
    /// The earlier verdict with the same `id`, if this record corrects it.
    pub revises: Option<RevisedVerdict>,
    /// `established`, `closed`, `refused`, `reset`, `timed-out`, `unreachable`, `abandoned`, `dropped` or
    /// `still-connecting`.
    pub outcome: Code,
    /// Microseconds until the application's connection was established.
    pub connect_us: Option<u64>,
    /// Why `connect_us` is null: `seen-at-destination`, or a value of `handshake_unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connect_us_unknown: Option<Code>,
    /// The bytes of payload that the client sent until the verdict.
    pub bytes_sent: u64,
    /// The bytes of payload that the client received until the verdict.
    pub bytes_received: u64,
    /// The number of repeated SYN packets.
    #[serde(default)]
    pub syn_retransmits: u32,
    /// Present if the record stands for several flows or failed requests. The record's other fields describe just one
    /// of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeated: Option<RepeatedFlows>,
    /// Present if `scope` is `failure`, and in a rejected flow if the probes saw how its first request failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<Failure>>,
    /// Present if the client called a gateway, or if a gateway's route ended a request to a backend.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Box<GatewayVisit>>,
    /// If the class is `rejected` and there is no reason: the proxies whose access logs can show it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxy_logs: Vec<crate::ProxyLog>,
    /// Present if the record is about DNS look-ups instead of a connection (`docs/dns.md#records`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookup: Option<Box<Lookup>>,
    /// The daemon reads DNS look-ups, so it has a record of each one that failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_dns: bool,
    /// The TCP connections of the flow.
    pub legs: Vec<Leg>,
    /// What the kernel showed.
    pub evidence: Vec<Evidence>,
    /// The packets that the kernel dropped.
    pub drops: Vec<DroppedPackets>,
    /// What happened. For a failure, further sentences name the objects, times and limits of this case.
    pub explanation: String,
    /// What to do.
    pub remedy: String,
    /// The number of kernel events that were lost during the flow. If it is not 0, missing evidence proves nothing.
    pub events_lost: u64,
}

/// The endpoint that opened the connection.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Client {
    /// The client's address.
    pub ip: IpAddr,
    /// The client's port.
    pub port: u16,
    /// The namespace of `pod`.
    pub namespace: Option<Name>,
    /// The pod that had the address when the connection began. If the address was unused at that time but a pod had it
    /// shortly before, this is that pod, and `pod_gone` is true.
    pub pod: Option<Name>,
    /// Why no pod is named: `facts-not-synced`, `pod-not-seen-yet`, `address-not-unique`, `service`, `node`,
    /// `external`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_unknown: Option<Code>,
    /// The pod had ended before the connection began.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pod_gone: bool,
    /// The client completed no handshake, so its address may be forged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// The pod's workload, such as `web`.
    pub workload: Option<Name>,
    /// The kind of the workload, such as `Deployment`.
    pub workload_kind: Option<Name>,
    /// `sidecar`, `ambient`, `gateway`, `none` or `unknown`.
    pub mesh: Code,
}

/// The endpoint that the client connected to. It may be a Service instead of a pod.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Server {
    /// The address that the client connected to.
    pub ip: IpAddr,
    /// The port that the client connected to.
    pub port: u16,
    /// As for a [`Client`].
    pub namespace: Option<Name>,
    /// As for a [`Client`].
    pub pod: Option<Name>,
    /// As for a [`Client`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_unknown: Option<Code>,
    /// As for a [`Client`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pod_gone: bool,
    /// As for a [`Client`].
    pub workload: Option<Name>,
    /// As for a [`Client`].
    pub workload_kind: Option<Name>,
    /// The Service, as `namespace/name`.
    pub service: Option<String>,
    /// As for a [`Client`].
    pub mesh: Code,
}

/// A verdict that is still possible.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Candidate {
    /// As in a [`Record`].
    pub class: Code,
    /// As in a [`Record`].
    pub reason: Code,
    /// As in a [`Record`].
    pub cause: Option<Code>,
}

/// The flows that one record stands for. Several flows share a record in three cases: a pod opens very many similar
/// connections, a journal folds healthy repeats, or the record is a summary for an OpenTelemetry collector.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RepeatedFlows {
    /// The number of flows, including the one that the record's other fields describe. In a failure, it is the
    /// number of requests, and 0 if the record has only a gap or news of requests that an earlier record has counted.
    pub count: u64,
    /// Time of the first flow. The record's `time` is the time of the last one.
    #[serde(with = "crate::record::time")]
    pub since: Timestamp,
    /// The properties that differ among the flows: `client` and `server` (IP addresses), `port` (the server's port),
    /// `host` (the host that was asked of a gateway, or of DNS).
    pub various: Vec<Code>,
    /// Present in a folded record (`docs/records.md#folds`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub each: Option<Box<crate::FoldedFlows>>,
}

/// How a request failed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// Set if no request is known to have failed, but one may have: `grpc-status`, `unread-connection` or `long-wait`
    /// (`docs/gaps.md`). The record then has the class and reason of its flow, and counts no request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<Code>,
    /// The HTTP status that the client got. Null if the connection or the stream ended without one, and for an error of
    /// gRPC.
    pub status: Option<u16>,
    /// gRPC's status, if it could be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc_status: Option<u8>,
    /// The component that wrote the status, with the same values as `ended_at`.
    pub written_by: Option<Code>,
    /// The flag that Envoy's access log has for such a request, such as `UC`.
    pub response_flag: Option<Code>,
    /// The pod behind the called Service, if the evidence shows which one failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<FailedServer>,
    /// The server's node, if the connect has timed out between two nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_node: Option<Name>,
    /// The rule of a network policy that denies the connection, or the list of rules that lacks one for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied_by: Option<String>,
    /// The commands that prevent the failure, with their patch if they change objects. They can also restart the
    /// client.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::fix::read_fix")]
    pub fix: Option<Fix>,
}

/// What a flow or its failed requests asked of a gateway, and where the gateway's routes lead.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct GatewayVisit {
    /// The namespace of the gateway's pod.
    pub namespace: Name,
    /// The workload of the gateway's pod.
    pub workload: Name,
    /// The Host or the server name of the connection's first bytes, in lower case and without a port. The client chose
    /// this text.
    pub host: Option<Name>,
    /// The record counts calls that may have been for other hosts: their host was not seen, or they were so many that
    /// they share a record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_hosts: bool,
    /// The status of the connection's first answer, in the record of a flow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The gateway's answers cannot be read, because it terminates the client's TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreadable: bool,
    /// The first few Services to which the calls may go, and the workloads behind them, as `namespace/name`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<String>,
    /// Another request for the same host can work while these fail, such as one with another path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub depends_on_request: bool,
    /// The object and the field that end the failed calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_by: Option<String>,
    /// The steps of the failed calls, from the gateway to their end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub path: Vec<Step>,
}

/// A name that a pod has looked up in DNS.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lookup {
    /// The name in lower case, usually without the domains of the search path. The client chose this text.
    pub name: Name,
    /// `nxdomain`, `no-address`, `servfail`, `refused`, `error` or `no-answer`. If the scope is `lookup`: `resolved` or
    /// `unread`.
    pub result: Code,
    /// `udp` or `tcp`
    pub transport: Code,
    /// The record also counts look-ups of other names, because the client has too many that fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_names: bool,
}

/// A text that the line of a record contains if [`GatewayVisit::other_hosts`] is set.
pub const OTHER_HOSTS_TEXT: &str = r#""other_hosts":true"#;

/// The pod at which a request failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedServer {
    /// The pod's namespace.
    pub namespace: Name,
    /// The pod's name.
    pub pod: Name,
    /// The pod's workload.
    pub workload: Name,
}

/// A problem that a call has although its route worked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Symptom {
    /// One of the symptoms in `docs/reasons.md`, such as `answer-not-http`.
    pub code: Code,
    /// What went wrong.
    pub explanation: Code,
    /// What to do.
    pub remedy: Code,
}

/// The verdict of the previous record with the same id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevisedVerdict {
    /// As in a [`Record`].
    pub class: Code,
    /// As in a [`Record`].
    pub reason: Option<Code>,
}

/// One TCP connection of the flow. A connection that a proxy accepted can have an entry for each of its two sockets.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Leg {
    /// `app`, `capture`, `upstream`, `inbound` or `local` (`docs/kernel.md#sidecar`). For example, `app` and `capture`
    /// are the same connection, as the application and its sidecar see it.
    pub kind: Code,
    /// The end that connected, as `ip:port` or `[ip6]:port`.
    pub client: String,
    /// The other end.
    pub server: String,
    /// As in a [`Record`].
    pub outcome: Code,
    /// The side that reset the connection: `client` or `server`.
    pub reset_by: Option<Code>,
}

/// The first bytes of a client, with the same field names as in a question of `explain --batch`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SentPayload {
    /// `http`, `http2`, `tls`, `tcp`, `none` or `unknown`
    pub send: Code,
    /// The HTTP Host. If the Host is the destination's IP address, an inventory replaces the address with the text
    /// `destination ip`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Name>,
    /// The TLS server name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sni: Option<Name>,
    /// The ALPN protocols, separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alpn: Option<Name>,
    /// The Host or SNI was not seen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub name_unseen: bool,
}

/// One thing that the kernel showed of the flow.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Evidence {
    /// The kind of evidence (`docs/classification.md#evidence`).
    pub kind: Code,
    /// The `kind` of the [`Leg`] that showed it.
    pub leg: Code,
    /// The evidence as text.
    pub says: String,
}

/// Packets of the flow that the kernel dropped for the same reason.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DroppedPackets {
    /// The kernel's drop reason.
    pub reason: Name,
    /// The number of packets.
    pub count: u64,
}

/// The content of a notice of loss: how many events and records are missing from a stream since the previous notice.
///
/// On the daemon's socket, a notice in which both counts are 0 is a marker. The first marker follows the last record of
/// the backlog, and the second marker ends the stream. If the reader requested only the backlog, the stream ends with
/// the first marker. A journal has no markers: it has a notice only where something was lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Loss {
    /// Kernel events that never reached the daemon. Flows may be missing, or have less certain verdicts.
    pub events: u64,
    /// Records that a sink or a reader did not get.
    pub records: u64,
}

/// A text that identifies notices of loss without parsing: every notice contains it, and no record does. Records have
/// no field `lost`. A string value cannot contain the text either, because JSON escapes the quotes inside strings.
pub const LOSS_TEXT: &str = r#","lost":{"#;

/// A line that counts what is missing before it.
#[derive(Serialize, Deserialize)]
struct LossNotice {
    /// As in a [`Record`].
    version: Code,
    /// The time of the notice.
    #[serde(with = "crate::record::time")]
    time: Timestamp,
    /// The node that reported the loss.
    node: Name,
    /// What is missing.
    lost: Loss,
}

/// The `version` field of a line. It can be read even from a line of another format version, whose remaining fields may
/// differ.
#[derive(Deserialize)]
struct VersionOnly {
    version: Code,
}

impl Record {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    /// Returns whether the record stands for failed requests of a flow, and not for the flow itself.
    pub fn is_failure(&self) -> bool {
        self.scope == VerdictScope::Failure.code()
    }

    /// Returns whether the record stands for neither a flow nor a failure, but for the state of a pod's DNS look-ups.
    pub fn is_lookup_notice(&self) -> bool {
        self.scope == VerdictScope::Lookup.code()
    }

    /// Returns whether the daemon's cgroup mount lacked pods of its node when it wrote this record.
    pub fn is_blind(&self) -> bool {
        self.evidence.iter().any(|line| line.kind == EvidenceKind::Blind.code())
    }

    /// Returns whether the flow or the request failed, or may have failed. A flow whose candidates all work has not.
    pub fn has_problem(&self) -> bool {
        // A pool or a check of the port opens connections and never uses them.
        let is_trouble = |class: &str, reason: Option<&str>| {
            matches!(Class::from_code(class), Some(Class::Rejected | Class::Undetermined))
                && reason != Some(Reason::NoPayload.code())
        };
        // A single candidate means that the owner of an address is unknown, so further outcomes are possible.
        let is_only_route_open = self.reason.is_none()
            && self.failure.is_none()
            && self.outcome != FlowOutcome::StillConnecting.code()
            && self.candidates.len() > 1
            && !self.candidates.iter().any(|candidate| is_trouble(&candidate.class, Some(&candidate.reason)));
        (is_trouble(&self.class, self.reason.as_deref()) && !is_only_route_open && self.gap().is_none())
            || self.symptom.is_some()
    }

    /// Returns the code of the gap, if the record only says that something could not be seen.
    pub fn gap(&self) -> Option<&str> {
        self.failure.as_ref()?.gap.as_deref()
    }

    /// Returns the number of flows that this record stands for, or of requests if it is a failure.
    pub fn flow_count(&self) -> u64 {
        self.repeated.as_ref().map_or(1, |repeated| repeated.count.max(u64::from(!self.is_failure())))
    }
}

impl GatewayVisit {
    /// Returns the gateway's workload as `namespace/name`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.workload)
    }

    /// Returns the namespace and the name of each backend.
    pub fn backend_names(&self) -> impl Iterator<Item = (&str, &str)> {
        self.backends.iter().filter_map(|backend| backend.split_once('/'))
    }
}

impl Loss {
    pub fn to_line(self, time: Timestamp, node: &Name) -> JsonLine {
        json_line(&LossNotice { version: VERSION.into(), time, node: node.clone(), lost: self })
    }

    pub fn is_zero(self) -> bool {
        self == Self::default()
    }
}

impl std::ops::AddAssign for Loss {
    fn add_assign(&mut self, Self { events, records }: Self) {
        self.events = self.events.saturating_add(events);
        self.records = self.records.saturating_add(records);
    }
}

/// Parses a line of a journal or of the live stream.
pub fn read_line(line: &str) -> Result<Line, InvalidLine> {
    let invalid = match read_json::<Record>(tracer_text::hide_passwords(line).as_bytes()) {
        Ok(record) if record.version == VERSION => return Ok(Line::Record(Box::new(record))),
        Ok(record) => return Err(InvalidLine::Version(record.version)),
        Err(invalid) => invalid,
    };
    if let Some(notice) = read_json::<ShedNotice>(line.as_bytes()).ok().filter(|notice| notice.version == VERSION) {
        return Ok(Line::Shed(Box::new(notice)));
    }
    match (read_json::<LossNotice>(line.as_bytes()), read_json::<VersionOnly>(line.as_bytes())) {
        (Ok(LossNotice { version, lost, .. }), _) if version == VERSION => Ok(Line::Lost(lost)),
        (_, Ok(VersionOnly { version })) if version != VERSION => Err(InvalidLine::Version(version)),
        _ => Err(InvalidLine::Json(invalid)),
    }
}

/// The text before the value of `time`, in every line that mesh-tracer writes.
const HEAD: &[u8] = br#"{"version":"v1","time":""#;
/// Length of `2026-11-23T10:00:00.123456789Z`.
const TIME_LENGTH: usize = 30;

/// Splits a line into its time and the text after it, without parsing either. This makes it faster to search for a few
/// lines among many. The times can be compared as text, because they all have the same length.
///
/// Returns `None` if another program wrote or reformatted the line. The caller must then parse the line.
pub fn split_time(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let (time, rest) = line.strip_prefix(HEAD)?.split_at_checked(TIME_LENGTH)?;
    let rest = rest.strip_prefix(br#"","#)?;
    (time[10] == b'T' && time.last() == Some(&b'Z') && time.first().is_some_and(u8::is_ascii_digit))
        .then_some((time, rest))
}

/// Times in JSON: RFC 3339 in UTC, always with nine digits after the second, so that lines sort as text.
pub(crate) mod time {
    use jiff::Timestamp;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use std::borrow::Cow;

    pub(crate) fn serialize<S: Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{time:.9}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(|_| D::Error::custom(format_args!("{text:?} is not an RFC 3339 time")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_off_the_time_of_a_line_without_parsing_it() {
        let loss = Loss { events: 1, records: 0 };
        let line = loss.to_line("2026-11-23T10:00:00.5Z".parse().unwrap(), &"n1".into());
        let (time, rest) = split_time(line.as_bytes()).unwrap();
        assert_eq!(time, b"2026-11-23T10:00:00.500000000Z");
        assert!(rest.starts_with(br#""node":"n1""#));
        assert_eq!(split_time(line.replace("23T10", "23 10").as_bytes()), None, "this time does not sort as text");
        for other in
            [&b""[..], b"{}", br#"{"version":"v2","time":"2026"#, br#"{"version":"v1","time":"2026-11-23T10:00:00Z"}"#]
        {
            assert_eq!(split_time(other), None);
        }
    }
}
