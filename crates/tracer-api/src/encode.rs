//! Converts the engine's records to the public ones.
//!
//! Every record of the engine is destructured with all its fields. So a new field breaks the build until this module
//! handles it.

use crate::codes::{OwnerKind, PublicCode};
use crate::record::{
    Candidate, Client, DroppedPackets, Evidence, FailedServer, Failure, GatewayVisit, Leg, Record, RepeatedFlows,
    RevisedVerdict, Server, Symptom,
};
use crate::{ClusterFlags, Code, FixStep, ObjectRef, Plan, SentPayload, Step, VERSION};
use jiff::Timestamp;
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::record::{
    self as engine, Attribution, DataplaneMode, EvidenceKind, FlowId, FlowOutcome, FlowRecord, PodIdentity, Reporter,
    SeenFrom, VerdictScope,
};
use tracer_engine::socket::Handshake;
use tracer_istio::impact::SentBytes;
use tracer_istio::impact::SentKind;
use tracer_istio::mesh::facts::{ObjectKey, Workload};
use tracer_istio::net::Name;
use tracer_istio::verdict::{self, Verdict, VerdictText};
use tracer_istio::walk::outcome::ClientBytes;
use tracer_istio::walk::outcome::Component;
use tracer_system::clock::Epoch;

/// The identity of the daemon that writes a record.
#[derive(Clone, Debug)]
pub struct Origin {
    pub node: Name,
    /// The time at which the daemon started. Each record's id contains it, so that ids stay unique after a restart.
    pub started: Timestamp,
}

impl Origin {
    /// Returns the id of a flow's records.
    pub fn record_id(&self, id: FlowId) -> String {
        format!("{}-{:x}-{}", self.node, self.started.as_millisecond(), id.0)
    }

    /// Parses the id of a record. Returns `None` if the id comes from another node, or from an earlier run of this
    /// daemon.
    pub fn parse_record_id(&self, id: &str) -> Option<FlowId> {
        let started = format!("{:x}-", self.started.as_millisecond());
        let serial = id.strip_prefix(&*self.node)?.strip_prefix('-')?.strip_prefix(&started)?;
        serial.parse().ok().map(FlowId)
    }
}

impl Record {
    pub fn new(record: &FlowRecord, origin: &Origin, epoch: Epoch) -> Self {
        let VerdictText { explanation, remedy, fix_goal: _ } = verdict_text(record);
        let causes: Vec<Code> = record.verdict.cause_codes().map(|cause| Code::Owned(cause.to_owned())).collect();
        let FlowRecord {
            at,
            id,
            reporter,
            client,
            client_unconfirmed,
            server,
            verdict: Verdict { class, reason, causes: _, kernel: _, security, basis, candidates },
            ended_at,
            symptom,
            handshake,
            seen_from,
            traffic,
            legs_ambiguous,
            scope,
            revises,
            outcome,
            connect,
            bytes_sent,
            bytes_received,
            syn_retransmits,
            legs,
            evidence,
            drops,
            events_lost,
            simulation,
            failure,
            gateway,
            proxy_logs,
            lookup,
            reads_dns,
        } = record;
        Self {
            version: Code::Borrowed(VERSION),
            time: epoch.at(*at),
            node: origin.node.clone(),
            id: origin.record_id(*id),
            reporter: reporter.code().into(),
            client: Client { unconfirmed: *client_unconfirmed, ..client.into() },
            server: server.into(),
            class: class.code().into(),
            reason: reason.map(|reason| reason.code().into()),
            cause: causes.first().cloned(),
            causes,
            security: security.code().into(),
            basis: basis.code().into(),
            candidates: candidates.iter().map(Candidate::from).collect(),
            ended_at: ended_at.map(|place| place.code().into()),
            symptom: symptom.map(|symptom| Symptom::with_evidence(symptom, evidence)),
            scope: scope.code().into(),
            handshake: handshake.map(hash_handshake),
            handshake_unknown: handshake
                .is_none()
                .then(|| explain_missing_handshake(*seen_from, *outcome, connect.is_some())),
            seen_from: seen_from.code().into(),
            first_bytes: match (reporter, &simulation.calls[..]) {
                (Reporter::Source, [call]) => Some(SentPayload::new(&call.sends)),
                _ => None,
            },
            traffic: traffic.code().into(),
            legs_ambiguous: *legs_ambiguous,
            revises: revises.map(|(class, reason)| RevisedVerdict {
                class: class.code().into(),
                reason: reason.map(|reason| reason.code().into()),
            }),
            outcome: outcome.code().into(),
            connect_us: connect.map(micros),
            connect_us_unknown: connect
                .is_none()
                .then(|| explain_missing_connect_time(*reporter, *seen_from, *outcome)),
            bytes_sent: *bytes_sent,
            bytes_received: *bytes_received,
            syn_retransmits: *syn_retransmits,
            repeated: failure.as_ref().filter(|failure| failure.count != 1).map(|failure| RepeatedFlows {
                count: failure.count,
                since: epoch.at(failure.since),
                various: Vec::new(),
                each: None,
            }),
            failure: failure.as_deref().map(|failure| Box::new(failure.into())),
            gateway: gateway.as_deref().map(|gateway| Box::new(gateway.into())),
            proxy_logs: proxy_logs.iter().map(|log| encode_proxy_log(log, epoch.at(simulation.as_of))).collect(),
            lookup: lookup.as_deref().map(|lookup| Box::new(lookup.into())),
            reads_dns: *reads_dns,
            legs: legs.iter().map(Leg::from).collect(),
            evidence: evidence.iter().map(Evidence::from).collect(),
            drops: drops.iter().map(DroppedPackets::from).collect(),
            explanation: add_details(explanation, record),
            remedy: extend_remedy(remedy, record),
            events_lost: *events_lost,
        }
    }
}

fn encode_proxy_log(engine::ProxyLog { at, pod, is_enabled }: &engine::ProxyLog, since: Timestamp) -> crate::ProxyLog {
    let (namespace, pod) = (pod.namespace.clone(), pod.name.clone());
    crate::ProxyLog { at: at.code().into(), namespace, pod, since, enabled: *is_enabled }
}

impl From<&engine::Failure> for Failure {
    fn from(failure: &engine::Failure) -> Self {
        let engine::Failure {
            count: _,
            gap,
            since: _,
            status,
            grpc_status,
            written_by,
            response_flag,
            details: _,
            server_pod,
            fix,
            push_again,
            denied_by,
            server_node,
        } = failure;
        Self {
            gap: gap.map(|gap| gap.code().into()),
            // The engine judges a gRPC error by the HTTP status of the same meaning, which was not on the wire.
            status: status.filter(|_| grpc_status.is_none()),
            grpc_status: *grpc_status,
            written_by: written_by.map(|component| component.code().into()),
            response_flag: response_flag.map(Code::Borrowed),
            server: server_pod.as_ref().map(|PodIdentity { pod, workload, .. }| FailedServer {
                namespace: pod.namespace.clone(),
                pod: pod.name.clone(),
                workload: workload.name.clone(),
            }),
            server_node: server_node.clone(),
            denied_by: denied_by.clone(),
            fix: fix.as_ref().map(encode_fix).or_else(|| push_again.as_ref().map(relabel_service)),
        }
    }
}

impl From<&engine::GatewayVisit> for GatewayVisit {
    fn from(visit: &engine::GatewayVisit) -> Self {
        let engine::GatewayVisit {
            pod,
            host,
            other_hosts,
            status,
            unreadable,
            backends,
            depends_on_request,
            ended_by,
            path,
        } = visit;
        Self {
            namespace: pod.pod.namespace.clone(),
            workload: pod.workload.name.clone(),
            host: host.clone(),
            other_hosts: *other_hosts,
            status: *status,
            unreadable: *unreadable,
            backends: backends.iter().map(ToString::to_string).collect(),
            depends_on_request: *depends_on_request,
            ended_by: ended_by.clone(),
            path: path.iter().map(Step::from).collect(),
        }
    }
}

fn encode_fix(fix: &tracer_istio::fix::Fix) -> crate::Fix {
    let restarts: Vec<_> = fix.repairs.iter().flatten().filter_map(|repair| repair.restart.clone()).collect();
    crate::Fix::with_restarts(&fix.changes, &restarts, &ClusterFlags::default())
}

/// Returns the fix that makes istiod push a Service again.
fn relabel_service(ObjectKey { namespace, name }: &ObjectKey) -> crate::Fix {
    let plan = Plan::merge([FixStep::Relabel(ObjectRef::new(namespace, name))]);
    crate::Fix { commands: plan.commands(&ClusterFlags::default()), plan, ..crate::Fix::default() }
}

impl From<&engine::Party> for Client {
    fn from(party: &engine::Party) -> Self {
        let Server { ip, port, namespace, pod, pod_unknown, pod_gone, workload, workload_kind, service: _, mesh } =
            Server::from(party);
        Self { ip, port, namespace, pod, pod_unknown, pod_gone, unconfirmed: false, workload, workload_kind, mesh }
    }
}

impl From<&engine::Party> for Server {
    fn from(engine::Party { ip, port, identity, service }: &engine::Party) -> Self {
        match identity {
            Attribution::Pod(identity) => {
                Self { service: service_name(service.as_ref()), ..server_with_pod(*ip, *port, identity) }
            }
            Attribution::Tombstone(identity) => Self {
                service: service_name(service.as_ref()),
                pod_gone: true,
                ..server_with_pod(*ip, *port, identity)
            },
            Attribution::Service(own) => Self {
                namespace: Some(own.namespace.clone()),
                service: service_name(Some(service.as_ref().unwrap_or(own))),
                ..server_without_pod(*ip, *port, OwnerKind::Service.code(), DataplaneMode::Unknown)
            },
            Attribution::Node(name) => Self {
                workload: Some(name.clone()),
                workload_kind: Some("Node".into()),
                service: service_name(service.as_ref()),
                ..server_without_pod(*ip, *port, OwnerKind::Node.code(), DataplaneMode::None)
            },
            Attribution::External => Self {
                service: service_name(service.as_ref()),
                ..server_without_pod(*ip, *port, OwnerKind::External.code(), DataplaneMode::None)
            },
            Attribution::Unknown(why) => Self {
                service: service_name(service.as_ref()),
                ..server_without_pod(*ip, *port, why.code(), DataplaneMode::Unknown)
            },
        }
    }
}

impl From<&verdict::CandidateReason> for Candidate {
    fn from(verdict::CandidateReason { reason, cause }: &verdict::CandidateReason) -> Self {
        Self {
            class: reason.class().code().into(),
            reason: reason.code().into(),
            cause: cause.map(|cause| cause.code().into()),
        }
    }
}

impl Symptom {
    /// Returns the symptom, with the objects of this case in its explanation.
    fn with_evidence(symptom: verdict::Symptom, evidence: &[engine::EvidenceLine]) -> Self {
        let general = Self::from(symptom);
        match evidence.iter().find(|line| line.kind == engine::EvidenceKind::Bypass) {
            Some(line) => {
                Self { explanation: format!("{} Here, {}.", general.explanation, line.text).into(), ..general }
            }
            None => general,
        }
    }
}

impl From<verdict::Symptom> for Symptom {
    fn from(symptom: verdict::Symptom) -> Self {
        let VerdictText { explanation, remedy, fix_goal: _ } = symptom.text();
        Self { code: symptom.code().into(), explanation: explanation.into(), remedy: remedy.into() }
    }
}

impl From<&engine::LegRecord> for Leg {
    fn from(engine::LegRecord { kind, client, server, outcome, reset_by }: &engine::LegRecord) -> Self {
        Self {
            kind: kind.code().into(),
            client: client.to_string(),
            server: server.to_string(),
            outcome: outcome.code().into(),
            reset_by: reset_by.map(|by| by.code().into()),
        }
    }
}

impl From<&engine::EvidenceLine> for Evidence {
    fn from(engine::EvidenceLine { kind, leg, text }: &engine::EvidenceLine) -> Self {
        Self { kind: kind.code().into(), leg: leg.code().into(), says: text.clone().into_owned() }
    }
}

impl From<&engine::DropSummary> for DroppedPackets {
    fn from(engine::DropSummary { reason, count }: &engine::DropSummary) -> Self {
        Self { reason: reason.clone(), count: *count }
    }
}

fn server_with_pod(ip: IpAddr, port: u16, identity: &PodIdentity) -> Server {
    let PodIdentity { pod: ObjectKey { namespace, name }, workload: Workload { kind, name: workload }, mesh, node: _ } =
        identity;
    Server {
        ip,
        port,
        namespace: Some(namespace.clone()),
        pod: Some(name.clone()),
        pod_unknown: None,
        pod_gone: false,
        workload: Some(workload.clone()),
        workload_kind: Some(kind.clone()),
        service: None,
        mesh: mesh.code().into(),
    }
}

fn server_without_pod(ip: IpAddr, port: u16, why: &'static str, mesh: DataplaneMode) -> Server {
    Server {
        ip,
        port,
        namespace: None,
        pod: None,
        pod_unknown: Some(why.into()),
        pod_gone: false,
        workload: None,
        workload_kind: None,
        service: None,
        mesh: mesh.code().into(),
    }
}

fn service_name(service: Option<&ObjectKey>) -> Option<String> {
    service.map(|ObjectKey { namespace, name }| format!("{namespace}/{name}"))
}

/// Returns the first 64 bits of SHA-256 over the client's and then the server's initial sequence number, both
/// big-endian. The nodes of both endpoints compute the same value. The hash hides the sequence numbers, because an
/// attacker could use them to inject data into the connection.
pub fn hash_handshake(Handshake { client_isn, server_isn }: Handshake) -> String {
    use std::fmt::Write;
    let digest = Sha256::new().chain_update(client_isn.to_be_bytes()).chain_update(server_isn.to_be_bytes()).finalize();
    digest.iter().take(8).fold(String::with_capacity(16), |mut hex, byte| {
        // Writing into a String cannot fail.
        let _ = write!(hex, "{byte:02x}");
        hex
    })
}

fn explain_missing_handshake(seen_from: SeenFrom, outcome: FlowOutcome, connected: bool) -> Code {
    match (seen_from, outcome) {
        (SeenFrom::Middle, _) => "opened-before-the-tracer",
        (SeenFrom::Start, outcome) if !connected && was_never_established(outcome) => "not-established",
        (SeenFrom::Start, _) => "not-seen",
    }
    .into()
}

fn explain_missing_connect_time(reporter: Reporter, seen_from: SeenFrom, outcome: FlowOutcome) -> Code {
    match (reporter, seen_from) {
        (Reporter::Destination, _) => "seen-at-destination",
        (Reporter::Source, SeenFrom::Middle) => "opened-before-the-tracer",
        (Reporter::Source, SeenFrom::Start) if was_never_established(outcome) => "not-established",
        (Reporter::Source, SeenFrom::Start) => "not-seen",
    }
    .into()
}

fn was_never_established(outcome: FlowOutcome) -> bool {
    match outcome {
        FlowOutcome::Refused
        | FlowOutcome::TimedOut
        | FlowOutcome::Unreachable
        | FlowOutcome::Abandoned
        | FlowOutcome::Dropped
        | FlowOutcome::StillConnecting => true,
        FlowOutcome::Established | FlowOutcome::Reset | FlowOutcome::Closed => false,
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

/// Returns the general explanation of a verdict, followed by the details of the record's failure.
pub(crate) fn add_details(explanation: &str, record: &FlowRecord) -> String {
    let details = record.failure.as_ref().map(|failure| &failure.details).filter(|details| !details.is_empty());
    // The general texts name the status of HTTP.
    let of_proxy = record.failure.as_ref().filter(|failure| failure.written_by != Some(Component::Application));
    let explanation = match of_proxy.and_then(|failure| failure.status.and(failure.grpc_status)) {
        Some(status) => format!("{explanation} The client got this answer as gRPC status {status}."),
        None => explanation.to_owned(),
    };
    let explanation = match (record.verdict.cause(), &record.simulation.calls[..]) {
        (Some(verdict::Cause::HostUnknown), [call]) => match call.sends.host().filter(|host| !host.is_empty()) {
            Some(host) => format!("{explanation} The Host was {host}."),
            None => explanation,
        },
        _ => explanation,
    };
    match details {
        Some(details) => format!("{explanation} {details}"),
        None => explanation,
    }
}

/// Adds the setting of the network plugin, or advice for the case that the client already does what the remedy asks for.
pub(crate) fn extend_remedy(remedy: &str, record: &FlowRecord) -> String {
    const TRANSLATED: &str = "If the client does connect to the Service, the network plugin replaces the Service's address \
                              before the sidecar sees it: in Cilium, set `socketLB.hostNamespaceOnly: true`.";
    let find = |kind| record.evidence.iter().find(|line| line.kind == kind);
    if let Some(setting) = find(EvidenceKind::PluginSetting) {
        return format!("{remedy} {}.", setting.text);
    }
    let blames_address = |cause| matches!(cause, &(verdict::Cause::TargetPortDialled | verdict::Cause::PortUndeclared));
    let may_be_translated =
        find(EvidenceKind::ServiceTranslated).is_some() && record.verdict.causes.iter().any(blames_address);
    if may_be_translated { format!("{remedy} {TRANSLATED}") } else { remedy.to_owned() }
}

const FAILED_DIAL: VerdictText = VerdictText {
    explanation: "The client's `connect()` failed before it sent a SYN.",
    remedy: "For a Service, check its `internalTrafficPolicy` and the network plugin's agent on the client's node; for another \
             address, check `ip route get` in the client's pod.",
    fix_goal: verdict::FixGoal::Nothing,
};

pub(crate) fn verdict_text(
    FlowRecord { verdict, outcome, server, scope, symptom, lookup, ended_at, .. }: &FlowRecord,
) -> VerdictText {
    if let Some(text) = lookup.as_ref().and_then(|lookup| crate::lookup::notice_text(lookup.result)) {
        return text;
    }
    if let (VerdictScope::Failure, Some(symptom)) = (scope, symptom) {
        return symptom.text();
    }
    match (verdict.reason, outcome) {
        (None, FlowOutcome::StillConnecting) => verdict::still_connecting_text(),
        (Some(verdict::Reason::Unreachable), _) if *ended_at == Some(Component::Source) => FAILED_DIAL,
        _ => verdict.text(server.is_outside()),
    }
}

impl From<&SentBytes> for SentPayload {
    fn from(SentBytes { kind, name, is_name_unseen, alpn }: &SentBytes) -> Self {
        let is_tls = *kind == SentKind::Tls;
        Self {
            send: kind.code().into(),
            host: name.clone().filter(|_| !is_tls),
            sni: name.clone().filter(|_| is_tls),
            alpn: alpn.clone(),
            name_unseen: *is_name_unseen,
        }
    }
}

impl SentPayload {
    /// Returns the payload for a record. If the Host is the destination's IP address, a record keeps the address,
    /// whereas an inventory replaces it with the text `destination ip`.
    fn new(sends: &ClientBytes) -> Self {
        (&SentBytes::new(sends, None)).into()
    }
}
