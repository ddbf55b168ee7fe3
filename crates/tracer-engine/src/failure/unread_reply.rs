//! Judges a gRPC answer that looks like Envoy's own reply, but whose status is unknown (`docs/failures.md#unread-statuses`).

use super::case::Case;
use super::clues::ClueKind;
use super::configuration::by_configuration;
use super::finding::Finding;
use super::{PATIENCE, answers, connects, local_reply};
use crate::record::LegKind;
use crate::replies::Feature;
use crate::socket::ReplyForm;
use tracer_istio::gap::GapKind;
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::{ClientBytes, Component};
use tracer_istio::walk::walk_mesh;

/// Returns a gap unless the form is certain, or the facts or other sockets show why a proxy replies.
pub(super) fn explain(case: &Case<'_>, form: ReplyForm) -> Finding {
    let simulated = simulate_any_request(case);
    let case = simulated.as_ref().unwrap_or(case);
    let finding = match form {
        ReplyForm::Own if case.is_by_sidecar() => by_own_proxy(case),
        ReplyForm::Own => by_servers_proxy(case),
        ReplyForm::Forwarded | ReplyForm::MaybeForwarded => by_servers_proxy(case).or_else(|| by_form(case, form)),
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
        .or_else(|| connects::by_handshake(case))
        .or_else(|| connects::by_upstream(case))
        .or_else(|| answers::matching_timeout(case).map(|_| answers::route_timeout(case, by)))
}

fn by_servers_proxy(case: &Case<'_>) -> Option<Finding> {
    let refused = case.find(LegKind::Local, |kind| matches!(kind, ClueKind::ConnectFailed(_)));
    by_configuration(case).or_else(|| refused.map(|_| connects::refused_by_app(case, refused)))
}

/// Explains a reply whose form is certain, or has become so with the next answers.
fn by_form(case: &Case<'_>, form: ReplyForm) -> Option<Finding> {
    let mut later = case.known.clues.of_pod(case.seen.own_ip(), case.seen.at, case.until + PATIENCE);
    if form != ReplyForm::Forwarded
        && !later.any(|clue| clue.kind == ClueKind::ProxyReplied && clue.peer == case.seen.server)
    {
        return None;
    }
    let by = Component::DestinationProxy;
    let has = |feature| local_reply::has_feature(case, by, feature);
    let has_rival = [Feature::Pool, Feature::TokenRule, Feature::Provider, Feature::Extension].into_iter().any(has)
        || case.closes(LegKind::Local).next().is_some();
    Some(match (has(Feature::Policy) && !has_rival, local_reply::are_answers_seen(case)) {
        (true, true) => Finding { written_by: Some(by), ..Finding::new(Reason::AuthorizationDenied, by) },
        (true, false) => Finding::one_of(&[Reason::AuthorizationDenied, Reason::AppNotListening]),
        (false, _) => Finding::default(),
    })
}
