//! Records: the engine's output. `tracer-api` converts them to the public JSON, `tracer-daemon` to metrics.

pub use tracer_istio::mesh::index::{Attribution, DataplaneMode, PodIdentity, UnknownReason};
pub use tracer_istio::party::Party;

use crate::socket::{Handshake, Lookup, ShedCounts};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::fix::Fix;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{Kind, ObjectKey, UnreadObject};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::{Endpoint, Ktime, Name};
use tracer_istio::verdict::{CandidateReason, Class, FixGoal, Reason, Symptom, Verdict, reason_text};
use tracer_istio::walk::outcome::{Call, Component, Step};

/// A sentence of an explanation that stays true when advice replaces the rest.
pub const INEXACT_COUNT: &str = "The count can include statuses that the application sent without a text.";
/// The start of the evidence `service-translated` if the kernel has shown the translation.
pub const SEEN_TRANSLATION: &str = "the client dialled ";

/// Any record that the engine emits.
#[derive(Clone, PartialEq, Debug)]
pub enum Record {
    /// A flow and its verdict. The engine emits one per flow, and another one if it revises the verdict.
    Flow(Box<FlowRecord>),
    /// The end of a flow for which a `Flow` record was emitted. Only the `End` record has the final byte counts.
    End(FlowEnd),
    /// A connection attempt without an answer, emitted at the first and the third retransmission of its SYN.
    Connecting(Box<FlowRecord>),
    /// Requests that failed on a flow whose own record does not report them. The record has the ID of that flow, the
    /// scope [`VerdictScope::Failure`], and a [`Failure`]. It neither revises the flow nor counts as one.
    ///
    /// The records of DNS look-ups come this way too, each with an ID of its own. Those with the scope
    /// [`VerdictScope::Lookup`] have no `Failure`.
    Failure(Box<FlowRecord>),
    /// What the probes have only counted of a pod that is past its budget.
    Shed(Box<ShedRecord>),
    /// A count of packets that the kernel dropped.
    Drops(DropsRecord),
    /// The number of known objects of one kind, such as Service. It is emitted after each update of these objects.
    Facts(FactsRecord),
    /// A request for missing facts that a verdict needs. `pod` is the address of the pod whose connection needs the
    /// facts. The engine emits requests only if it reads facts on demand.
    Request { request: FactRequest, pod: IpAddr },
}

/// One flow with its verdict, its legs and the evidence.
#[derive(Clone, PartialEq, Debug)]
pub struct FlowRecord {
    /// When the engine reached the verdict.
    pub at: Ktime,
    pub id: FlowId,
    pub reporter: Reporter,
    pub client: Party,
    /// Whether the client's address may be forged. This is the case if only a SYN was seen: the sender of a SYN can use
    /// any source address, and only a completed handshake confirms it.
    pub client_unconfirmed: bool,
    /// The address that the application connected to.
    pub server: Party,
    pub verdict: Verdict,
    /// The component that accepted the flow, refused it, or could not be reached. `None` if several are possible.
    pub ended_at: Option<Component>,
    /// A problem that the flow has although it reached the application, such as an answer that is not HTTP.
    pub symptom: Option<Symptom>,
    /// The initial sequence numbers of the leg between the pods. If they are unknown, those of the application's leg
    /// are used instead.
    pub handshake: Option<Handshake>,
    pub seen_from: SeenFrom,
    pub traffic: Traffic,
    /// `true` if the engine cannot determine which of the proxy's connections belong to this flow.
    pub legs_ambiguous: bool,
    pub scope: VerdictScope,
    /// The class and reason of the previous record, if this one revises them.
    pub revises: Option<(Class, Option<Reason>)>,
    pub outcome: FlowOutcome,
    /// The time from SYN_SENT to ESTABLISHED on the application's leg.
    pub connect: Option<Duration>,
    pub bytes_sent: u64,
    pub bytes_received: u64,
    /// The number of SYN retransmissions on all legs.
    pub syn_retransmits: u32,
    pub legs: Vec<LegRecord>,
    pub evidence: Vec<EvidenceLine>,
    pub drops: Vec<DropSummary>,
    /// The number of kernel events that were lost during this flow. The lost events can belong to any flow.
    pub events_lost: u64,
    pub simulation: Simulation,
    /// Set if the scope is [`VerdictScope::Failure`], and in a rejected flow if the probes saw how its first request failed.
    pub failure: Option<Box<Failure>>,
    /// Set if the client called a gateway, or if a gateway's route ended a request to a backend.
    pub gateway: Option<Box<GatewayVisit>>,
    /// Set if the record is about DNS look-ups. It then has no legs.
    pub lookup: Option<Box<Lookup>>,
    /// Whether the daemon reads DNS look-ups. `conclude` sets it.
    pub reads_dns: bool,
    /// The proxies whose access logs can show why the call failed, if the verdict is `rejected` without a reason.
    pub proxy_logs: Vec<ProxyLog>,
}

/// The access log of one Envoy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProxyLog {
    pub at: Component,
    pub pod: ObjectKey,
    /// Whether the mesh configuration of the pod turns access logs on.
    pub is_enabled: bool,
}

/// What a flow or its failed requests asked of a gateway, and where the gateway's routes lead.
#[derive(Clone, PartialEq, Debug)]
pub struct GatewayVisit {
    /// The gateway's pod. If the client called a Service, it can be another pod than the one that served the call.
    pub pod: PodIdentity,
    /// The Host or the server name of the connection's first bytes, in lower case and without a port.
    pub host: Option<Name>,
    /// Whether the failed calls may have been for other hosts than `host`.
    pub other_hosts: bool,
    /// The status of the connection's first answer, in the record of a flow.
    pub status: Option<u16>,
    /// Whether the gateway may write answers that the probes cannot read, because it terminates TLS.
    pub unreadable: bool,
    /// The Services to which the calls may go, and the workloads behind them.
    pub backends: Vec<ObjectKey>,
    /// Whether another request for the same host can work while these fail.
    pub depends_on_request: bool,
    /// The object and the field that end the failed calls.
    pub ended_by: Option<String>,
    /// The steps of the failed calls, from the gateway to their end.
    pub path: Vec<Step>,
}

/// What is known of requests that failed in the same way.
#[derive(Clone, PartialEq, Debug)]
pub struct Failure {
    /// The number of failed requests. All have the same client pod and called address, but not always the same flow.
    /// It is 0 for a gap, and for news of requests that were counted while they hung.
    pub count: u64,
    /// Set if no request is known to have failed, but one may have. The record then has the verdict of its route.
    pub gap: Option<GapKind>,
    /// The time of the first of them. The record's `at` is the time of the last one, or of the flow's verdict.
    pub since: Ktime,
    /// The HTTP status that the client got. `None` if the connection or the stream ended without one.
    pub status: Option<u16>,
    pub grpc_status: Option<u8>,
    /// The component that wrote the status, if that is known.
    pub written_by: Option<Component>,
    /// The flag that Envoy's access log has for such a request, such as `UC`.
    pub response_flag: Option<&'static str>,
    /// Whole sentences with the objects, times and limits of this case. They follow the reason's general text.
    pub details: String,
    /// The pod behind the called Service, if the evidence shows which one failed.
    pub server_pod: Option<PodIdentity>,
    /// The change of objects that prevents the failure. Its `repairs` have only restarts, because the route of
    /// a new connection already works.
    pub fix: Option<Fix>,
    /// The Service that istiod must push to the proxies again.
    pub push_again: Option<ObjectKey>,
    /// The rule of a network policy that denies the connection, or the list that lacks a rule for it.
    pub denied_by: Option<String>,
    /// The server's node, if the connect has timed out between two nodes.
    pub server_node: Option<Name>,
}

impl FlowRecord {
    /// Returns the evidence that a healthy cluster has this failure too.
    pub fn find_noise(&self) -> Option<EvidenceKind> {
        let mut kinds = self.evidence.iter().map(|line| line.kind);
        kinds.find(|kind| matches!(kind, EvidenceKind::StrayClient | EvidenceKind::OptionalName))
    }

    /// Returns the reason and cause for which to look for a fix. Without a reason, that is the only candidate that a
    /// change of objects can repair. An undetermined flow has one only if no candidate is a route that works.
    pub fn reason_to_repair(&self) -> Option<CandidateReason> {
        let Verdict { reason, candidates, .. } = &self.verdict;
        if let Some(reason) = *reason {
            return Some(CandidateReason { reason, cause: self.verdict.cause() });
        }
        let may_work = |one: &CandidateReason| !matches!(one.reason.class(), Class::Rejected | Class::Undetermined);
        let is_repairable = |one: &&CandidateReason| reason_text(one.reason, one.cause).fix_goal != FixGoal::Nothing;
        let mut repairable = candidates.iter().filter(is_repairable);
        let first = repairable.next()?;
        let is_single = repairable.all(|other| other.reason == first.reason);
        (is_single && !candidates.iter().any(may_work)).then(|| first.clone())
    }
}

impl Failure {
    /// Returns one failure at this time, of which nothing else is known.
    pub(crate) fn without_answer(since: Ktime) -> Self {
        let (status, grpc_status, written_by, response_flag, server_pod, fix, push_again) = Default::default();
        Self {
            count: 1,
            since,
            status,
            grpc_status,
            written_by,
            response_flag,
            details: String::new(),
            server_pod,
            fix,
            push_again,
            gap: None,
            denied_by: None,
            server_node: None,
        }
    }
}

/// The simulation behind a verdict: its input and the outcomes that the evidence did not rule out. With this input,
/// `explain` can repeat the simulation later.
#[derive(Clone, PartialEq, Debug)]
pub struct Simulation {
    /// The simulated point in time. An address can pass from pod to pod, so its owner is looked up as of this time.
    pub as_of: Ktime,
    /// The simulated calls. There is exactly one if the source's sockets were seen. If only the destination's sockets
    /// were seen, the address that the client connected to is unknown: it could be the pod's IP or a Service's IP. In
    /// that case, there is at least one call for each possible address. Empty if no socket was seen.
    pub calls: SmallVec<Call, 1>,
    pub remaining: SmallVec<CandidateReason, 2>,
}

/// The end of a flow, with its byte counts.
#[derive(Clone, PartialEq, Debug)]
pub struct FlowEnd {
    pub at: Ktime,
    pub id: FlowId,
    pub reporter: Reporter,
    pub class: Class,
    pub reason: Option<Reason>,
    pub outcome: FlowOutcome,
    pub bytes_sent: u64,
    pub bytes_received: u64,
    pub duration: Duration,
}

impl FlowEnd {
    /// Returns the end record for a flow that ends as soon as it is reported. The duration and the byte counts are 0.
    /// Such a flow is an unused tunnel, a call to a sidecar's address, or a connection attempt from another node whose
    /// SYN this node dropped.
    pub(crate) fn immediate(record: &FlowRecord) -> Self {
        Self {
            at: record.at,
            id: record.id,
            reporter: record.reporter,
            class: record.verdict.class,
            reason: record.verdict.reason,
            outcome: record.outcome,
            bytes_sent: 0,
            bytes_received: 0,
            duration: Duration::ZERO,
        }
    }
}

/// A count of dropped packets with the same reason, source and destination. The count is exact, and includes packets
/// that no flow record mentions.
#[derive(Clone, PartialEq, Debug)]
pub struct DropsRecord {
    pub at: Ktime,
    pub reason: Name,
    /// Source and destination of the packets. `None` if they are unknown, or if the probes had no room to count this
    /// pair of addresses separately.
    pub between: Option<(Attribution, Attribution)>,
    pub count: u64,
}

/// The counts of one container since its last such record. At least one is not 0.
#[derive(Clone, PartialEq, Debug)]
pub struct ShedRecord {
    pub at: Ktime,
    pub since: Ktime,
    /// The address of the pod, or a loopback address if no other one is known.
    pub ip: IpAddr,
    pub owner: Attribution,
    pub counts: ShedCounts,
    /// Whether an address with which a failure was counted has no record of a failure.
    pub hides_peers: bool,
}

/// How many objects of one kind the engine knows, and which of them it cannot read in full.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FactsRecord {
    pub kind: Kind,
    pub objects: usize,
    pub synced: bool,
    /// The number of objects with values that cannot be read.
    pub unread: usize,
    /// The first few objects with such values, as examples.
    pub unread_first: Vec<UnreadObject>,
    pub at: Ktime,
}

/// The ID of a flow, unique on this node until the daemon restarts. The ID in the public JSON also contains the node
/// and the daemon's start time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct FlowId(pub u64);

/// The side whose node reports the flow.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reporter {
    Source,
    Destination,
}

/// Whether the tracer saw the connection from its start.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum SeenFrom {
    Start,
    /// The socket was open before the tracer started, or the probes cannot track it.
    Middle,
}

/// The purpose of a flow.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Traffic {
    App,
    /// Probes of the kubelet, health checks on port 15021, and checks that only open a port.
    Probe,
    /// Metrics: port 15090, merged metrics on port 15020, or those of this tracer.
    Scrape,
    /// Connections that the mesh or this tracer needs, for example from a proxy's agent to istiod, or from the tracer
    /// to the API server.
    ControlPlane,
}

/// The part of the connection that the verdict covers (`docs/classification.md#corner-cases`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum VerdictScope {
    Connection,
    /// Only the first HTTP request. Later requests get a record only if they fail.
    FirstRequest,
    /// Only the requests that [`FlowRecord::failure`] counts.
    Failure,
    /// No connection and no failure, but a DNS look-up that works again or was not read.
    Lookup,
}

/// The state of a connection at the time of the record, or the way in which it ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum FlowOutcome {
    Established,
    Refused,
    Reset,
    TimedOut,
    Unreachable,
    Abandoned,
    Dropped,
    StillConnecting,
    Closed,
}

/// A leg, as one of its two sockets sees it. If a proxy captures a connection, the two sockets can see different server
/// addresses. Such a connection therefore has two `LegRecord`s: `app` has the addresses of the application's socket,
/// and `capture` has the addresses of the proxy's socket.
#[derive(Clone, PartialEq, Debug)]
pub struct LegRecord {
    pub kind: LegKind,
    pub client: Endpoint,
    pub server: Endpoint,
    pub outcome: FlowOutcome,
    pub reset_by: Option<ResetBy>,
}

/// The position of a leg on the path from the client's application to the server's.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum LegKind {
    App,
    Capture,
    Upstream,
    Inbound,
    Local,
}

/// The side that reset a leg.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ResetBy {
    Client,
    Server,
}

/// One piece of evidence as the record shows it: `{"kind":"first-bytes","leg":"upstream","says":"plaintext"}`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EvidenceLine {
    pub kind: EvidenceKind,
    pub leg: LegKind,
    /// The description of the evidence, which the JSON calls `says`. Most texts are constants, so a record can borrow
    /// them instead of copying them.
    pub text: Cow<'static, str>,
}

/// The kind of a piece of evidence (`docs/classification.md#evidence`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EvidenceKind {
    Captured,
    UpstreamConnect,
    FirstBytes,
    InboundCaptured,
    LocalLeg,
    LocalRefused,
    Reset,
    ClosedUnread,
    Hbone,
    Dropped,
    SynRetransmit,
    TimedOut,
    Unreachable,
    Abandoned,
    Refused,
    Silent,
    /// An error that was read after the first bytes, such as an HTTP status or RST_STREAM.
    Answer,
    /// The way in which a connection ended.
    Closed,
    /// Retransmissions on an established connection.
    Retransmit,
    /// The route works, but the flow's first request got an error, or no answer yet.
    NoSuccess,
    /// A part of the record may be forged, or was inferred. The text names this part.
    Unconfirmed,
    /// The verdict rests on an assumption, because the facts lack a part of the mesh's configuration.
    Assumed,
    /// The client has or may have called a Service, whose address the network plugin replaced in `connect()`.
    ServiceTranslated,
    /// The setting of the network plugin that causes the verdict, and the value that repairs it.
    PluginSetting,
    /// The client's address may be that of a node or gateway which forwarded the connection.
    Masqueraded,
    /// NetworkPolicies deny a connection of this flow.
    NetworkPolicy,
    /// The daemon's cgroup mount lacked pods of its node.
    Blind,
    /// A scanner or a broken client outside the cluster has failed at a gateway.
    StrayClient,
    /// Libraries are known to probe the missing DNS name.
    OptionalName,
    /// The call has bypassed a waypoint or ztunnel. The text explains the flow's symptom.
    Bypass,
}

/// The number of packets of a flow that the kernel dropped for one reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DropSummary {
    /// The name of the drop reason in the running kernel, such as `NETFILTER_DROP`.
    pub reason: Name,
    pub count: u64,
}
