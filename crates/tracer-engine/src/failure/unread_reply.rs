//! Judges a gRPC answer that looks like Envoy's own reply, but whose status is unknown (`docs/failures.md#unread-statuses`).

use super::case::Case;
use super::clues::{ATTEMPTS, ClueKind};
use super::configuration::by_configuration;
use super::finding::Finding;
use super::{PATIENCE, answers, connects, local_reply};
use crate::record::{INEXACT_COUNT, LegKind};
use crate::replies::Feature;
use crate::socket::ReplyForm;
use tracer_istio::gap::GapKind;
use tracer_istio::proxy_headers::HiddenHeaders;
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::{Caveat, ClientBytes, Component, HopTarget, Outcome};
use tracer_istio::walk::walk_mesh;

/// Returns a gap unless the form is certain, or the facts or other sockets show why a proxy replies.
pub(super) fn explain(case: &Case<'_>, form: ReplyForm) -> Finding {
    let simulated = simulate_any_request(case);
    let case = simulated.as_ref().unwrap_or(case);
    let finding = match form {
        ReplyForm::Own if case.is_by_sidecar() => by_own_proxy(case),
        _ if is_certain(case, form) => by_servers_proxy(case, true).or_else(|| Some(by_form(case))),
        _ => by_servers_proxy(case, false),
    };
    let basis = "The status is in a part of HPACK's table that was not seen, but the headers have the order of Envoy's own reply.";
    match finding {
        Some(finding) => Finding { is_inferred: true, is_simulated: false, ..finding }.say(basis.to_owned()),
        None => Finding { gap: Some(GapKind::GrpcStatus), ..Finding::default() },
    }
}

/// Returns the case with the outcomes of all requests, which evaluate the policies.
fn simulate_any_request<'a>(case: &Case<'a>) -> Option<Case<'a>> {
    let (index, at) = (case.known.index, case.seen.at);
    let mut call = case.call.clone().filter(|_| case.new_route.is_none())?;
    call.circumstances.any_request = true;
    if let ClientBytes::Http { http2, .. } = &mut call.sends {
        *http2 = true;
    }
    let (outcomes, limits, clues) = (walk_mesh(index, &call, at), case.limits.clone(), case.clues.clone());
    Some(Case { call: Some(call), outcomes, limits, clues, new_route: None, gateway: None, ..*case })
}

fn by_own_proxy(case: &Case<'_>) -> Option<Finding> {
    let by = Component::SourceProxy;
    let lacks_endpoints =
        !case.outcomes.is_empty() && case.outcomes.iter().all(|own| own.reason == Reason::NoHealthyUpstream);
    by_configuration(case)
        .or_else(|| lacks_endpoints.then(|| answers::no_healthy_upstream(case, by)))
        .or_else(|| {
            connects::by_handshake(case).or_else(|| connects::by_upstream(case)).filter(|_| has_no_way_left(case))
        })
        .or_else(|| answers::matching_timeout(case).map(|_| answers::route_timeout(case, by)))
        .or_else(|| by_fault(case))
}

/// Explains the reply by a fault that aborts a share of the requests, whatever their headers are.
fn by_fault(case: &Case<'_>) -> Option<Finding> {
    let is_general_fault = |outcome: &Outcome| {
        outcome.causes.contains(&Cause::FaultInjected)
            && !outcome.caveats.iter().any(|caveat| matches!(caveat, Caveat::UnseenMatch { .. }))
    };
    case.outcomes.iter().any(is_general_fault).then(|| {
        let by = Component::SourceProxy;
        let finding = Finding { written_by: Some(by), ..Finding::new(Reason::AnsweredByRoute, by) };
        local_reply::add_fault(case, finding.cause(Cause::FaultInjected)).say(INEXACT_COUNT.to_owned())
    })
}

/// Returns whether no retry of the client's proxy can have reached an application.
fn has_no_way_left(case: &Case<'_>) -> bool {
    use ClueKind::{AnsweredInPlaintext, ConnectFailed, HandshakeFailed, HelloUnanswered};
    let failed = case.clues.iter().map(|related| related.clue).filter(|clue| {
        clue.leg == LegKind::Upstream
            && matches!(clue.kind, ConnectFailed(_) | HandshakeFailed(_) | HelloUnanswered | AnsweredInPlaintext)
    });
    let has_failed = |ip| failed.clone().any(|clue| clue.peer.ip == ip);
    let called = case.seen.server.ip;
    if has_failed(called) && case.known.index.pod_at(called, case.until).is_none_or(|pod| pod.gone) {
        return true;
    }
    let mut hops = case.outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
    failed.clone().map(|clue| clue.count).sum::<u64>() >= u64::from(ATTEMPTS)
        && !hops.any(|hop| matches!(&hop.to, HopTarget::OneOf(all) if !all.iter().all(|to| has_failed(to.ip))))
}

/// Returns whether the server's proxy has failed to connect to its application as often as it tries for one request.
pub(super) fn has_used_local_attempts(case: &Case<'_>) -> bool {
    let clues = case.clues.iter().map(|related| related.clue);
    let failed = clues.filter(|clue| clue.leg == LegKind::Local && matches!(clue.kind, ClueKind::ConnectFailed(_)));
    failed.map(|clue| clue.count).sum::<u64>() >= u64::from(ATTEMPTS)
}

fn by_servers_proxy(case: &Case<'_>, is_certain: bool) -> Option<Finding> {
    let refused = case.find(LegKind::Local, |kind| matches!(kind, ClueKind::ConnectFailed(_)));
    let refused = refused.filter(|_| is_certain || has_used_local_attempts(case));
    by_configuration(case).or_else(|| refused.map(|_| connects::refused_by_app(case, refused)))
}

/// Returns whether the form of this reply or of the next ones shows a second Envoy as the writer. An application's answer
/// can have the same form, unless that Envoy exists and adds its service time.
fn is_certain(case: &Case<'_>, form: ReplyForm) -> bool {
    let mut later = case.known.clues.of_pod(case.seen.own_ip(), case.seen.at, case.until + PATIENCE);
    let is_forwarded = form == ReplyForm::Forwarded
        || form == ReplyForm::MaybeForwarded
            && later
                .any(|clue| clue.kind == ClueKind::UnreadReply(ReplyForm::Forwarded) && clue.peer == case.seen.server);
    let has_two_envoys = |Outcome { path, .. }: &Outcome| {
        (path.enters_waypoint() || path.http_chain && case.is_by_sidecar()) && path.reaches_envoy()
    };
    let shows_headers = |client| {
        HiddenHeaders::of_call(case.known.index, client, &case.outcomes, case.seen.at) == HiddenHeaders::default()
    };
    let mut sent = case.outcomes.iter().filter(|outcome| outcome.path.hop.is_some()).peekable();
    is_forwarded
        && sent.peek().is_some()
        && sent.all(has_two_envoys)
        && shows_headers(None)
        && shows_headers(case.client.map(AsRef::as_ref))
}

/// Explains a reply whose form is certain.
fn by_form(case: &Case<'_>) -> Finding {
    let by = Component::DestinationProxy;
    let has = |feature| local_reply::has_feature(case, by, feature);
    let has_rival = [Feature::Pool, Feature::TokenRule, Feature::Provider, Feature::Extension].into_iter().any(has)
        || case.closes(LegKind::Local).next().is_some();
    match (has(Feature::Policy) && !has_rival, local_reply::are_answers_seen(case)) {
        (true, true) => Finding { written_by: Some(by), ..Finding::new(Reason::AuthorizationDenied, by) },
        (true, false) => Finding::one_of(&[Reason::AuthorizationDenied, Reason::AppNotListening]),
        (false, _) => Finding::default(),
    }
}
