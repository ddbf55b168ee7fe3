//! Turns a finding into a record.

use super::case::{Case, SLACK, has_sidecar};
use super::clues::{Clue, ClueKind, InboundClient};
use super::finding::{Finding, Time};
use super::gateway::{GatewayCall, Passage};
use super::groups::Group;
use super::sign::{Sighting, Sign, Unanswered, Vantage};
use crate::classify::{find_assumption, traffic_of_connection};
use crate::evidence::describe_body;
use crate::flow::{FlowTable, Side, SocketRole};
use crate::record::{
    EvidenceKind, EvidenceLine, Failure, FlowId, FlowOutcome, FlowRecord, LegKind, LegRecord, PodIdentity, Reporter,
    ResetBy, SeenFrom, Simulation, Traffic, VerdictScope,
};
use crate::socket::{AnswerError, Protocol, ReplyForm, Unfinished};
use std::net::IpAddr;
use tracer_istio::gap::GapKind;
use tracer_istio::limits;
use tracer_istio::mesh::gateway::open_tls::has_tls_server;
use tracer_istio::mesh::index::AddressOwner;
use tracer_istio::net::Endpoint;
use tracer_istio::party::{called_party, party};
use tracer_istio::predict::predict_from;
use tracer_istio::verdict::{Basis, CandidateReason, Causes, Class, Reason, Security, Symptom, Verdict};
use tracer_istio::walk::outcome::Component;

/// Returns the record of a group. Health checks and the control plane get none, and neither do the failures on a local
/// leg that the clients on this node have reported.
pub(super) fn failure_record(
    case: &Case<'_>,
    flows: &FlowTable,
    group: &Group,
    finding: Finding,
) -> Option<FlowRecord> {
    let (seen, index) = (case.seen, case.known.index);
    let (client, flow, count) = match seen.vantage {
        Vantage::Local => unreported_share(case, flows, &finding)?,
        Vantage::Source | Vantage::Destination => (seen.client, seen.flow, seen.count),
    };
    let client_owner = match seen.vantage {
        Vantage::Source if seen.role != SocketRole::Capture => index.socket_owner(seen.socket.origin(), seen.at),
        _ if client.ip.is_unspecified() => AddressOwner::External,
        _ => index.address_owner(client.ip, seen.at),
    };
    let client = party(client, client_owner, None);
    let service = case.limits.services.first().filter(|_| case.limits.services.len() == 1).cloned();
    let server = called_party(index, seen.server, index.address_owner(seen.server.ip, seen.at), service);
    let traffic = match traffic_of_connection(&client, &server, seen.vantage == Vantage::Source) {
        Traffic::Probe | Traffic::ControlPlane => return None,
        traffic => traffic,
    };
    let (leg, outcome) = (leg_kind(seen), outcome(seen));
    let reset_by = (outcome == FlowOutcome::Reset).then_some(ResetBy::Server);
    let mut failure = Failure { count: if finding.gap.is_some() { 0 } else { count }, ..describe(seen, &finding) };
    if group.others > 0 {
        failure.details =
            format!("{} {} of these requests had another destination or error.", failure.details, group.others);
    }
    let remaining =
        finding.reason.filter(|_| finding.is_simulated).map(|reason| CandidateReason { reason, cause: finding.cause });
    let (calls, mut gateway) = match finding.passage.clone().map(|passage| *passage) {
        Some(Passage { call, visit }) => ([call].into(), Some(visit)),
        None => (case.call.iter().cloned().collect(), case.gateway.as_ref().map(GatewayCall::visit)),
    };
    if let Some(visit) = &mut gateway {
        visit.other_hosts |= group.others > 0;
    }
    let assumption = find_assumption(index, &client, &server);
    Some(FlowRecord {
        at: group.last,
        id: FlowId(flow),
        reporter: if seen.vantage == Vantage::Source { Reporter::Source } else { Reporter::Destination },
        client,
        client_unconfirmed: false,
        server,
        verdict: if finding.is_app_error || finding.gap.is_some() {
            route_verdict(case)
        } else {
            verdict(case, &finding)
        },
        ended_at: finding.ended_at,
        symptom: finding.is_app_error.then_some(Symptom::ApplicationError),
        handshake: None,
        seen_from: if seen.is_adopted { SeenFrom::Middle } else { SeenFrom::Start },
        traffic,
        legs_ambiguous: false,
        scope: VerdictScope::Failure,
        revises: None,
        outcome,
        connect: None,
        bytes_sent: 0,
        bytes_received: 0,
        syn_retransmits: 0,
        legs: vec![LegRecord { kind: leg, client: seen.client, server: seen.server, outcome, reset_by }],
        evidence: [sign_line(seen, finding.written_by)].into_iter().chain(finding.evidence).chain(assumption).collect(),
        drops: Vec::new(),
        events_lost: 0,
        proxy_logs: Vec::new(),
        simulation: Simulation { as_of: seen.at, calls, remaining: remaining.into_iter().collect() },
        failure: Some(Box::new(failure)),
        gateway: gateway.map(Box::new),
        lookup: None,
        reads_dns: false,
    })
}

/// Returns the client, the flow and the number of the failures on a local leg that no client on this node has seen. They
/// belong to clients on other nodes or to a gateway whose TLS hides its answers, or a sidecar on this node has repeated the
/// request. The client stays unknown if the pod has several, or if the probes may have left out the true one.
fn unreported_share(case: &Case<'_>, flows: &FlowTable, finding: &Finding) -> Option<(Endpoint, u64, u64)> {
    let (seen, known) = (case.seen, case.known);
    let all = known.clues.inbound_clients(seen.server.ip, seen.at.before(SLACK));
    let (near, mut remote): (Vec<&InboundClient>, Vec<_>) = all.partition(|client| client.is_on_this_node);
    let find_tls_gateway = |ip| known.pod_with(ip, seen.at).filter(|pod| has_tls_server(known.index, pod));
    let (gateways, near): (Vec<_>, Vec<_>) =
        near.into_iter().partition(|client| find_tls_gateway(client.address.ip).is_some());
    remote.extend(&gateways);
    let can_retry =
        |client: &&InboundClient| known.pod_with(client.address.ip, seen.at).is_some_and(|pod| has_sidecar(pod));
    let is_retried_here = remote.is_empty() && finding.is_app_error && near.iter().all(can_retry);
    let clients = if is_retried_here { &near } else { &remote };
    let first = clients.first()?;
    let leads_to = |called: Endpoint, ip: IpAddr| match known.index.address_owner(called.ip, seen.at) {
        AddressOwner::Service(service) => {
            let pod = known.pod_with(ip, seen.at);
            pod.is_some_and(|pod| limits::serves(known.index, std::slice::from_ref(&service.key), pod))
        }
        _ => called.ip == ip,
    };
    // Such a gateway can also have plaintext ports. Its 4xx are mostly for stray clients, and no failure of a backend.
    let is_at_gateway = |clue: &Clue| {
        !matches!(clue.kind, ClueKind::Failed { is_4xx: true, .. })
            && gateways.iter().any(|gateway| leads_to(clue.peer, gateway.address.ip))
    };
    // A route can lead here from any address.
    let is_of_client = |pod| is_retried_here && near.iter().any(|client| client.address.ip == pod);
    let nearby = known.clues.between(seen.at.before(SLACK), case.until + SLACK);
    // These failed connects make failures of the unread replies that the server's proxy can have written.
    let explains_replies = finding.response_flag == Some("UF") && super::unread_reply::has_used_local_attempts(case);
    let reported = nearby.filter(|(pod, clue)| {
        let has_failed = match clue.kind {
            ClueKind::UnreadReply(ReplyForm::MaybeForwarded) => explains_replies,
            ClueKind::UnreadReply(ReplyForm::Own) => {
                explains_replies && !known.pod_with(*pod, seen.at).is_some_and(|pod| has_sidecar(pod))
            }
            kind => matches!(kind, ClueKind::Failed { .. }),
        };
        has_failed && (leads_to(clue.peer, seen.server.ip) || is_at_gateway(clue) || is_of_client(*pod))
    });
    let reported: u64 = reported.map(|(_, clue)| clue.count).sum();
    // The count of requests without an answer includes earlier ones, which the gateway's own timeout has reported too.
    let is_timeout = reported > 0 && remote.len() == gateways.len() && matches!(seen.sign, Sign::Unanswered(_));
    let count = if is_timeout { 0 } else { seen.count.saturating_sub(reported) };
    let mut pods = near.iter().chain(&gateways).map(|client| client.address.ip).chain([seen.server.ip]);
    let may_be_retried = !gateways.is_empty() && finding.is_app_error && near.iter().any(can_retry);
    let is_only_client =
        clients.len() == 1 && !may_be_retried && !pods.any(|pod| flows.may_hide_connections_of(pod, seen.at));
    let (client, flow) = if is_only_client { (first.address, first.flow) } else { (seen.client, seen.flow) };
    (count > 0 || seen.count == 0).then_some((client, flow, count))
}

/// Requests the pod that the record of a sidecar's local leg may name as its client. The facts about another node's pod
/// can expire while its connection stays open.
pub(super) fn request_client(Case { seen, known, .. }: &Case<'_>) {
    if seen.vantage == Vantage::Local {
        let all = known.clues.inbound_clients(seen.server.ip, seen.at.before(SLACK));
        let mut remote = all.filter(|client| !client.is_on_this_node);
        if let (Some(only), None) = (remote.next(), remote.next()) {
            known.index.need_client(only.address.ip, seen.at);
        }
    }
}

pub(super) fn verdict(case: &Case<'_>, finding: &Finding) -> Verdict {
    let is_observed = finding.reason.is_some() && !finding.is_inferred;
    // The probes can read the answer of a sidecar to another pod only if it is plaintext.
    let is_plaintext = case.seen.role == SocketRole::Inbound && matches!(case.seen.sign, Sign::Answer(_));
    let unpredicted = if is_plaintext { Security::None } else { Security::Unknown };
    Verdict {
        class: Class::Rejected,
        reason: finding.reason,
        causes: Causes::from_iter(finding.cause),
        kernel: finding.kernel.clone(),
        security: predicted(case).map_or(unpredicted, |verdict| verdict.security),
        basis: if is_observed { Basis::Observed } else { Basis::Predicted },
        candidates: finding.candidates.clone(),
    }
}

fn predicted(case: &Case<'_>) -> Option<Verdict> {
    Some(predict_from(case.known.index, case.call.as_ref()?, case.seen.at, &case.outcomes))
}

/// Returns the verdict on a route that has delivered a request.
pub(super) fn route_verdict(case: &Case<'_>) -> Verdict {
    let predicted = predicted(case).filter(|verdict| verdict.class != Class::Rejected);
    let reported = case.seen.verdict.filter(|verdict| verdict.class != Class::Rejected && verdict.reason.is_some());
    let unknown = Verdict { class: Class::Undetermined, reason: None, ..verdict(case, &Finding::default()) };
    match (reported, predicted) {
        (Some(reported), Some(predicted)) if reported.reason == predicted.reason => {
            Verdict { basis: Basis::Observed, ..predicted }
        }
        (Some(reported), _) => {
            Verdict { class: reported.class, reason: reported.reason, basis: Basis::Observed, ..unknown }
        }
        (None, predicted) => predicted.unwrap_or(unknown),
    }
}

pub(super) fn describe(seen: &Sighting, finding: &Finding) -> Failure {
    let (status, grpc_status) = match seen.sign {
        Sign::Answer(AnswerError::Response { head, grpc_status }) => (Some(head.status), grpc_status),
        Sign::Answer(AnswerError::Trailers { grpc_status }) => (None, Some(grpc_status)),
        // The sidecar answers its client with this status. On HTTP/2, it may send a gRPC status or a reset instead.
        _ if seen.vantage == Vantage::Local
            && seen.ending.is_none_or(|ending| ending.protocol != Protocol::Http2)
            && matches!(seen.sign, Sign::Cut { .. })
            && finding.response_flag.is_some() =>
        {
            (Some(503), None)
        }
        _ => (None, None),
    };
    // Without a reason, the general text says nothing about this failure.
    let receiver = match seen.role {
        SocketRole::Local if seen.vantage == Vantage::Local => "The server's proxy",
        SocketRole::Inbound => "The client or its proxy",
        _ => "The client",
    };
    let lacks_text = finding.reason.is_none_or(|reason| reason == Reason::AnswerCut);
    let what = lacks_text.then(|| format!("{receiver} got {}.", describe_sign(seen, finding.written_by)));
    let details: Vec<String> = what.into_iter().chain(finding.details.iter().cloned()).collect();
    Failure {
        count: seen.count,
        gap: finding.gap,
        since: seen.at,
        status,
        grpc_status,
        written_by: finding.written_by,
        response_flag: finding.response_flag,
        details: details.join(" "),
        server_pod: finding.server.as_ref().map(|pod| PodIdentity::of(pod)),
        fix: finding.fix.clone(),
        push_again: finding.push_again.clone(),
        denied_by: None,
        server_node: None,
    }
}

fn leg_kind(seen: &Sighting) -> LegKind {
    match seen.role {
        SocketRole::App | SocketRole::Accepted => LegKind::App,
        SocketRole::Proxy => LegKind::Upstream,
        SocketRole::Local => LegKind::Local,
        SocketRole::Capture | SocketRole::Dns => LegKind::Capture,
        SocketRole::Inbound => LegKind::Inbound,
    }
}

fn outcome(seen: &Sighting) -> FlowOutcome {
    match seen.sign {
        Sign::Answer(_) | Sign::NotTls | Sign::Hung | Sign::Unknown(_) | Sign::Unanswered(Unanswered::Hanging) => {
            FlowOutcome::Established
        }
        Sign::Cut { reset: true, .. } | Sign::CutAnswer { reset: true } | Sign::StateLost => FlowOutcome::Reset,
        Sign::Shape(_) if seen.ending.is_some_and(|ending| ending.reset && ending.by == Side::Server) => {
            FlowOutcome::Reset
        }
        Sign::Cut { reset: false, .. }
        | Sign::CutAnswer { reset: false }
        | Sign::Unanswered(_)
        | Sign::HandshakeFailed
        | Sign::Shape(_)
        | Sign::GaveUp(_) => FlowOutcome::Closed,
        Sign::ConnectFailed(_) => FlowOutcome::Refused,
    }
}

fn sign_line(seen: &Sighting, written_by: Option<Component>) -> EvidenceLine {
    let kind = match seen.sign {
        Sign::Answer(_) | Sign::NotTls | Sign::Unanswered(_) | Sign::Unknown(_) => EvidenceKind::Answer,
        Sign::Cut { .. } | Sign::CutAnswer { .. } | Sign::HandshakeFailed | Sign::GaveUp(_) | Sign::Shape(_) => {
            EvidenceKind::Closed
        }
        Sign::Hung => EvidenceKind::Retransmit,
        Sign::StateLost => EvidenceKind::Reset,
        Sign::ConnectFailed(_) => EvidenceKind::LocalRefused,
    };
    EvidenceLine { kind, leg: leg_kind(seen), text: describe_sign(seen, written_by).into() }
}

fn describe_sign(seen: &Sighting, written_by: Option<Component>) -> String {
    let from = match written_by {
        Some(Component::SourceProxy) => " from its own proxy",
        Some(Component::DestinationProxy) => " from the server's proxy",
        Some(Component::Waypoint) => " from the waypoint",
        Some(Component::Gateway) => " from the gateway",
        Some(Component::Application) => " from the application",
        Some(Component::Source | Component::Network) | None => "",
    };
    let after = seen.waited.map_or_default(|waited| format!(" after {}", Time(waited)));
    match seen.sign {
        Sign::Answer(AnswerError::Response { head, grpc_status }) => {
            let status =
                grpc_status.map_or_else(|| format!("HTTP {}", head.status), |status| format!("gRPC status {status}"));
            format!("{status}{from}{after}{}", describe_body(head.body))
        }
        Sign::Answer(AnswerError::Trailers { grpc_status }) => format!("gRPC status {grpc_status}{from}{after}"),
        Sign::Answer(AnswerError::StreamReset(code)) => format!("RST_STREAM with error code {code}{from}{after}"),
        Sign::Answer(AnswerError::StreamCut(code)) => {
            format!("RST_STREAM with error code {code}{from}{after}, within the answer")
        }
        Sign::CutAnswer { reset } => {
            let place = match seen.ending.and_then(|ending| ending.unfinished) {
                Some(Unfinished::Body(u32::MAX)) => "more than 4 GB before the end of the body".to_owned(),
                Some(Unfinished::Body(missing)) => format!("{missing} bytes before the end of the body"),
                Some(Unfinished::Chunks) => "before the last chunk of the body".to_owned(),
                Some(Unfinished::Head) | None => "within the head of the answer".to_owned(),
            };
            format!("{}{after}, {place}", if reset { "a reset" } else { "a FIN" })
        }
        Sign::Answer(AnswerError::TooLarge) => "an answer that it reset with `ENHANCE_YOUR_CALM`".to_owned(),
        Sign::Answer(AnswerError::UnreadReply(_)) => {
            format!("a gRPC answer without a message{from}{after}, whose status cannot be read")
        }
        Sign::Unknown(GapKind::GrpcStatus) => "an answer whose status cannot be read".to_owned(),
        Sign::Unknown(GapKind::UnreadConnection) => "answers that were not recognized as HTTP".to_owned(),
        Sign::Unanswered(Unanswered::Hanging) | Sign::Unknown(_) => format!("no answer yet{after}"),
        Sign::Unanswered(_) => format!("no answer, and gave up{after}"),
        Sign::Answer(AnswerError::GoAway(code)) => format!("GOAWAY with error code {code}"),
        Sign::Cut { reset, .. } => {
            let end = if reset { "a reset" } else { "a FIN" };
            match seen.ending {
                Some(ending) if ending.is_unread => {
                    format!("{end} for a request that was never read, after {} idle", Time(ending.idle))
                }
                Some(ending) if !ending.is_open => format!("{end}, {} after the last payload", Time(ending.idle)),
                _ => format!("{end} instead of an answer{after}"),
            }
        }
        Sign::Hung => {
            format!("no acknowledgement of {} retransmissions", seen.stall.map_or(0, |stall| stall.retransmits))
        }
        Sign::GaveUp(_) => format!("no answer, and the gateway closed its connection{after}"),
        Sign::StateLost => "packets without the connection's address translation".to_owned(),
        Sign::HandshakeFailed => "a TLS alert in the handshake".to_owned(),
        Sign::NotTls => "plaintext in answer to its ClientHello".to_owned(),
        Sign::Shape(shape) => super::shapes::describe_shape(shape, seen.ending),
        Sign::ConnectFailed(_) => "a refused connect".to_owned(),
    }
}
