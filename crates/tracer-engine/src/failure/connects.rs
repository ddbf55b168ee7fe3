//! Explains a request whose proxy got no connection: to the server's pod, or to the application within it.

use super::case::{Case, Related, has_sidecar};
use super::clues::ClueKind;
use super::configuration::by_configuration;
use super::finding::Finding;
use super::lifecycle::{self, lost_istiod, out_of_date};
use super::sign::Sign;
use super::{added_tls, far_end, network};
use crate::flow::Side;
use crate::record::{EvidenceKind, EvidenceLine, Failure, FlowRecord, LegKind};
use crate::socket::{AnswerError, ConnectError, ConntrackFull, ResponseBody};
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::{Component, HopBytes};

/// Explains the phrase `connection failure` or `connection timeout`, which `writer` wrote.
pub(super) fn explain(case: &Case<'_>, writer: Option<Component>) -> Finding {
    let local = case.find(LegKind::Local, |kind| matches!(kind, ClueKind::ConnectFailed(_)));
    let upstream = || by_configuration(case).or_else(|| by_handshake(case)).or_else(|| by_upstream(case));
    let is_timeout = matches!(case.seen.sign, Sign::Answer(AnswerError::Response { head, .. }) if head.body == Some(ResponseBody::ConnectTimeout));
    let unseen = |others: &[Reason]| Finding::one_of(if is_timeout { &[Reason::TimedOut] } else { others });
    // The timeout also covers the TLS handshake.
    let stalled = || is_timeout.then(|| lifecycle::explain(case, writer)).flatten();
    let upstream = || upstream().or_else(|| network::by_network(case).filter(|_| is_timeout));
    match writer {
        Some(Component::SourceProxy) => upstream().or_else(stalled).unwrap_or_else(|| {
            unseen(&[]).say(format!(
                "The {}'s proxy got no working connection, but none of its connects or handshakes was seen to fail.",
                case.client_noun()
            ))
        }),
        _ if local.is_some() => refused_by_app(case, local),
        _ => {
            upstream().filter(|_| writer.is_none()).or_else(|| lifecycle::explain(case, writer)).unwrap_or_else(|| {
                let doubt = "This node did not see the attempt, and an application can also pass on such an answer.";
                unseen(&[Reason::AppNotListening])
                    .say(format!("A proxy on the server's side could not connect. {doubt}"))
            })
        }
    }
}

/// Explains that a proxy could not connect to its own application.
pub(super) fn refused_by_app(case: &Case<'_>, local: Option<Related<'_>>) -> Finding {
    let reason = match local.map(|related| related.clue.kind) {
        Some(ClueKind::ConnectFailed(error)) if error != ConnectError::Refused => Reason::TimedOut,
        _ => Reason::AppNotListening,
    };
    let finding = lifecycle::explain(case, Some(Component::DestinationProxy));
    let finding = finding.unwrap_or_else(|| Finding::new(reason, Component::Application).tentative().shown_by(local));
    Finding { response_flag: Some("UF"), ..finding }
}

/// Explains a failure by a TLS handshake of the client's proxy that failed during the request.
pub(super) fn by_handshake(case: &Case<'_>) -> Option<Finding> {
    added_tls::explain_unanswered(case).or_else(|| by_mesh_handshake(case)).or_else(|| far_end::by_other_cluster(case))
}

fn by_mesh_handshake(case: &Case<'_>) -> Option<Finding> {
    let mut hops = case.outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
    if !hops.any(|hop| matches!(hop.begins, HopBytes::MeshTls { .. } | HopBytes::Hbone)) {
        return None;
    }
    let related = case.find(LegKind::Upstream, |kind| matches!(kind, ClueKind::HandshakeFailed(_)))?;
    let ClueKind::HandshakeFailed(side) = related.clue.kind else { return None };
    Some(handshake_failed(case, side, related.server).shown_by(Some(related)))
}

/// `by` is the side that gave up.
pub(super) fn handshake_failed(case: &Case<'_>, by: Side, server: Option<&Arc<Pod>>) -> Finding {
    let (ended_at, who, whose, other) = match by {
        Side::Client => (Component::SourceProxy, "client's", "server's", server),
        Side::Server => (Component::DestinationProxy, "server's", "client's", case.client),
    };
    let state = lost_istiod(case, other).map_or_else(
        || "This node saw no sign that the other proxy has lost istiod.".to_owned(),
        |lost| format!("{lost} Its certificate has probably expired."),
    );
    let gave_up = format!("The {who} proxy gave up after it had seen the {whose} part of the handshake.");
    Finding::new(Reason::MeshHandshakeFailed, ended_at).at_pod(server).say(gave_up).say(state)
}

/// Explains a failure by the last connect of the client's proxy that failed during the request.
pub(super) fn by_upstream(case: &Case<'_>) -> Option<Finding> {
    let related = case.find(LegKind::Upstream, |kind| matches!(kind, ClueKind::ConnectFailed(_)))?;
    let ClueKind::ConnectFailed(error) = related.clue.kind else { return None };
    if let Some(finding) = lifecycle::explain_connect(case, Some(Component::SourceProxy), Some(related))
        .or_else(|| by_stale_endpoint(case, related))
    {
        return Some(finding);
    }
    // A missing route or neighbour also drops the SYN, but the error of the connect says more.
    let is_cause = |drop: &Related<'_>| {
        !matches!(error, ConnectError::Unreachable(_)) || drop.clue.drop_reason.as_deref() == Some("NETFILTER_DROP")
    };
    if let Some(drop) = case.find(LegKind::Upstream, |kind| kind == ClueKind::SynDropped).filter(is_cause) {
        let finding =
            Finding { kernel: drop.clue.drop_reason.clone(), ..Finding::new(Reason::Dropped, Component::Network) };
        return Some(finding.shown_by(Some(drop)));
    }
    let has_proxy = |pod: &Arc<Pod>| has_sidecar(pod) || matches!(*pod.enrolment, Enrolment::Ambient(_));
    let finding = match (error, related.server) {
        (_, Some(pod)) if pod.gone || case.known.index.pod(&pod.key).is_none() => {
            Finding::new(Reason::StalePodIp, Component::Network)
        }
        (ConnectError::Refused, Some(pod)) if has_proxy(pod) => {
            Finding::new(Reason::Refused, Component::DestinationProxy)
        }
        (ConnectError::Refused, Some(_)) => Finding::new(Reason::AppNotListening, Component::Application),
        (ConnectError::Refused, None) => Finding::new(Reason::Refused, Component::Application),
        (ConnectError::RefusedByIcmp, _) => {
            Finding::new(Reason::Refused, Component::Network).cause(Cause::IcmpPortUnreachable)
        }
        (ConnectError::NoLocalPort, _) => Finding::new(Reason::Abandoned, Component::Source).cause(Cause::NoLocalPort),
        (ConnectError::TimedOut | ConnectError::Abandoned, _) => Finding::new(Reason::TimedOut, Component::Network),
        (ConnectError::Unreachable(_) | ConnectError::Other(_), _) => {
            Finding::new(Reason::Unreachable, Component::Network)
        }
    };
    Some(finding.tentative().shown_by(Some(related)))
}

/// Returns a finding if the client's proxy chose an address that is no pod of the called Service any more.
pub(super) fn by_stale_endpoint(case: &Case<'_>, related: Related<'_>) -> Option<Finding> {
    let address = related.clue.peer.ip;
    let is_gone = case.known.index.pod_at(address, case.until).is_none_or(|pod| pod.gone);
    let is_known = related.server.is_some() || lost_istiod(case, case.client).is_some();
    let is_chosen = address != case.seen.server.ip && !case.limits.services.is_empty();
    (is_gone && is_known && is_chosen).then(|| out_of_date(case, related.server).shown_by(Some(related)))
}

/// Gives a flow that netfilter dropped the cause `conntrack-full`, if the table dropped packets during its connect.
pub(super) fn explain_drop(record: &mut FlowRecord, full: Option<ConntrackFull>) {
    const TOLERANCE: Duration = Duration::from_secs(2);
    // A proxy gives up its connect ten seconds after the drop, and its retransmissions are dropped until then.
    let started = record.simulation.as_of.before(if record.failure.is_some() { TOLERANCE * 3 } else { Duration::ZERO });
    let Some(ConntrackFull { size, .. }) = full.filter(|full| full.at + TOLERANCE >= started) else { return };
    if record.verdict.reason != Some(Reason::Dropped) || record.verdict.kernel.as_deref() != Some("NETFILTER_DROP") {
        return;
    }
    record.verdict.kernel = None;
    record.verdict.causes.insert(0, Cause::ConntrackFull);
    let text = "the node's conntrack table dropped packets at that time".into();
    record.evidence.push(EvidenceLine { kind: EvidenceKind::Dropped, leg: LegKind::App, text });
    let failure = record.failure.get_or_insert_with(|| Box::new(Failure::without_answer(record.simulation.as_of)));
    failure.details = format!("The table has room for {size} connections.");
}
