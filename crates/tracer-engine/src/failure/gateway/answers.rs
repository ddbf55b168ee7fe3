//! Explains an HTTP answer that came from a gateway or through it.
//!
//! A gateway treats a request as a client's sidecar does. So the usual rules judge a second case, in which the gateway
//! is the client's proxy, and its connections to the backends are the upstream legs.

use super::{End, GatewayCall, Passage, Progress, list_distinct, passage_of};
use crate::failure::answers::{self, matching_timeout};
use crate::failure::case::{Case, SLACK};
use crate::failure::clues::ClueKind;
use crate::failure::finding::{Finding, Time};
use crate::failure::sign::Sign;
use crate::record::{GatewayVisit, LegKind, PodIdentity};
use crate::replies;
use crate::socket::HttpResponse;
use std::sync::Arc;
use tracer_istio::limits;
use tracer_istio::mesh::gateway::ObjectField;
use tracer_istio::verdict::{CandidateReason, Class, Origin, Reason};
use tracer_istio::walk::outcome::{Call, CallSource, Caveat, Component, ExpectedPath, Outcome, Step};

/// Returns `None` for an application's own 4xx.
pub(in crate::failure) fn explain(case: &Case<'_>, gateway: &GatewayCall, head: HttpResponse) -> Option<Finding> {
    let sign = case.seen.sign;
    let routes: Vec<&Outcome> = gateway.outcomes().iter().filter(|outcome| can_answer(outcome, sign, head)).collect();
    let call = Call { from: CallSource::Pod(gateway.pod.key.clone()), ..gateway.call.clone() };
    let behind = case.at_gateway(&gateway.pod, call, routes.iter().map(|outcome| as_own_call(outcome, sign)).collect());
    let mut finding = answers::explain_at(&behind, head)?;
    let rename = |at| if at == Component::SourceProxy { Component::Gateway } else { at };
    (finding.written_by, finding.ended_at) = (finding.written_by.map(rename), finding.ended_at.map(rename));
    let is_by_routes = |one: &CandidateReason| matches!(one.reason, Reason::NoRoute | Reason::NoHealthyUpstream);
    let is_guess = finding.written_by == Some(Component::Gateway) && finding.candidates.iter().any(is_by_routes);
    if is_guess {
        finding.is_final = true;
        finding.details.push(explain_guess(case, gateway).to_owned());
    }
    let fitting: Vec<&Outcome> = routes.into_iter().filter(|outcome| fits(&behind, outcome, &finding)).collect();
    let fitting = if is_guess { &[] } else { &fitting[..] };
    let end = (!finding.is_simulated || fitting.is_empty()).then(|| describe_end(gateway, fitting, &finding, head));
    let mut passage = gateway.failed(case.known.index, fitting, end, case.seen.at);
    let visit = &mut passage.visit;
    visit.depends_on_request |= !finding.is_simulated && depends_on_request(&finding);
    // The probes read only the Host of a connection's first request.
    if is_guess && !case.seen.is_first {
        (visit.other_hosts, visit.backends) = (true, Vec::new());
    }
    Some(Finding { passage: Some(Box::new(passage)), ..finding })
}

/// Takes the finding for an answer of the proxy before a gateway. If that proxy got no working connection, and the
/// gateway's configuration explains why, returns that reason instead.
pub(in crate::failure) fn blame_connection(case: &Case<'_>, gateway: &GatewayCall, finding: Finding) -> Finding {
    use Reason::{GatewayHandshakeFailed, GatewayNotListening, GatewayWrongProtocol};
    let routes: Vec<&Outcome> = gateway.outcomes().iter().collect();
    let is_cause = |first: &&&Outcome| {
        matches!(first.reason, GatewayNotListening | GatewayHandshakeFailed | GatewayWrongProtocol)
            && matches!(finding.response_flag, Some("UF" | "UC"))
            && routes.iter().all(|outcome| outcome.reason == first.reason && outcome.gateways.len() == 1)
    };
    let Some(first) = routes.first().filter(is_cause) else { return finding };
    let passage = Some(Box::new(gateway.failed(case.known.index, &routes, None, case.seen.at)));
    let simulated = Finding::new(first.reason, Component::Gateway).cause(first.causes.first().copied());
    let Finding { written_by, response_flag, .. } = finding;
    Finding { written_by, response_flag, is_simulated: true, passage, ..simulated }
}

/// Returns whether this answer is possible on a route.
fn can_answer(outcome: &Outcome, sign: Sign, head: HttpResponse) -> bool {
    if outcome.gateways.iter().all(|passage| passage.hop.is_some()) && !ends_at_waypoint(outcome) {
        return true;
    }
    let phrase = replies::find_phrase(outcome.reason, outcome.causes.first().copied());
    // For gRPC, the status is only an equivalent of the route's.
    if phrase.is_some() && head.body == phrase {
        return true;
    }
    let is_unread = head.body.is_none() && head.empty_body != Some(true);
    sign.translate_answer(outcome) == Some(head.status)
        && (is_unread || head.body.filter(|body| body.is_phrase()) == phrase)
}

fn ends_at_waypoint(outcome: &Outcome) -> bool {
    outcome.path.ends_at_waypoint() && outcome.path.proxy_answers.is_some()
}

/// Returns the part of an outcome that begins at the gateway.
fn as_own_call(outcome: &Outcome, sign: Sign) -> Outcome {
    let passage = passage_of(outcome);
    let reason = match outcome.reason {
        _ if passage.hop.is_some() && outcome.gateways.len() > 1 => Reason::ToGateway,
        reason if reason.class() == Class::Rejected => reason,
        _ => Reason::FromGateway,
    };
    let path = ExpectedPath {
        captured: true,
        http_chain: passage.reads_http,
        proxies: outcome.path.proxies.iter().copied().skip_while(|at| *at != Component::Gateway).skip(1).collect(),
        proxy_answers: sign
            .translate_answer(outcome)
            .filter(|_| passage.hop.is_none() || outcome.gateways.len() == 1 && ends_at_waypoint(outcome)),
        hop: passage.hop.clone(),
        arrival: outcome.path.arrival.filter(|_| passage.hop.is_some()),
        ..outcome.path
    };
    Outcome {
        reason,
        causes: outcome.causes.clone(),
        security: passage.security,
        sends: outcome.sends.clone(),
        path,
        routing: outcome.routing.clone(),
        gateways: Vec::new(),
        steps: Vec::new(),
        caveats: outcome.caveats.clone(),
    }
}

fn explain_guess(case: &Case<'_>, gateway: &GatewayCall) -> &'static str {
    match &gateway.routes {
        None => "So many new hosts arrived that the routes of this one were not simulated.",
        Some(_) if case.known.index.lacks_gateway_routes() => "Only the daemon on the gateway's node has its routes.",
        Some(_) if !case.seen.is_first => {
            "The request may have had another Host than its connection's first one, which is the only one that is read."
        }
        Some(routes) if routes.outcomes.is_empty() => "The gateway's routes for this call are unknown.",
        Some(_) => "The current routes give no such answer, so the gateway may have had other ones at that time.",
    }
}

/// Returns whether the failed requests can have taken this route.
fn fits(behind: &Case<'_>, outcome: &Outcome, finding: &Finding) -> bool {
    if finding.is_simulated {
        return finding.reason == Some(outcome.reason) && finding.cause == outcome.causes.first().copied();
    }
    if is_before_routing(finding) {
        return true;
    }
    let index = behind.known.index;
    let has_server = finding.server.as_ref().is_none_or(|pod| {
        let services = outcome.routing.cluster.iter().flat_map(|cluster| index.services_named(&cluster.host));
        outcome.gateways.len() > 1
            || limits::serves(index, &services.map(|service| service.key.clone()).collect::<Vec<_>>(), pod)
    });
    let has_timeout =
        matching_timeout(behind).filter(|_| finding.reason == Some(Reason::RouteTimeout)).is_none_or(|met| {
            let timeouts = &outcome.routing.timeouts;
            timeouts.request.iter().chain(&timeouts.per_try).any(|own| own.duration == met.value)
        });
    passage_of(outcome).hop.is_some() && has_server && has_timeout
}

fn is_before_routing(finding: &Finding) -> bool {
    use Reason::{
        AnsweredByFilter, AuthorizationDenied, NotHttpOnHttpPort, RateLimited, RequestTooLarge, TokenRefused,
        UpgradeRefused,
    };
    let checks = [
        AuthorizationDenied,
        TokenRefused,
        NotHttpOnHttpPort,
        UpgradeRefused,
        RequestTooLarge,
        RateLimited,
        AnsweredByFilter,
    ];
    let is_check = finding.reason.is_some_and(|reason| checks.contains(&reason));
    is_check && finding.written_by == Some(Component::Gateway)
}

/// Returns whether the failure can be due to a part of the request that no record has, such as its path.
fn depends_on_request(finding: &Finding) -> bool {
    finding.reason.is_none_or(|reason| {
        reason.origin_with(finding.cause) == Origin::Request
            || matches!(reason, Reason::RouteTimeout | Reason::RateLimited)
    })
}

fn describe_end(gateway: &GatewayCall, routes: &[&Outcome], finding: &Finding, head: HttpResponse) -> End {
    let at = finding.ended_at.or(finding.written_by).unwrap_or(Component::DestinationProxy);
    let is_own = finding.written_by == Some(Component::Gateway);
    let caveats = || routes.iter().flat_map(|outcome| &outcome.caveats);
    let is_of_writer = |pod: &str| finding.written_by.is_none() || (pod == &*gateway.pod.key.name) == is_own;
    let field = match finding.reason {
        Some(Reason::RouteTimeout) => list_distinct(routes.iter().copied().filter_map(timeout_field)),
        Some(Reason::AuthorizationDenied) => list_distinct(caveats().filter_map(|caveat| match caveat {
            Caveat::AuthorizationPolicy { policy, pod, .. } if is_of_writer(pod) => {
                Some(format!("AuthorizationPolicy {policy}, spec.rules"))
            }
            _ => None,
        })),
        Some(Reason::TokenRefused) => list_distinct(caveats().filter_map(|caveat| match caveat {
            Caveat::UnknownToken { policy, pod } if is_of_writer(pod) => {
                Some(format!("RequestAuthentication {policy}, spec.jwtRules"))
            }
            _ => None,
        })),
        _ => None,
    };
    let writer = match finding.written_by {
        Some(Component::Gateway) => "the gateway",
        Some(Component::Application) => "the application",
        Some(Component::Waypoint) => "the waypoint",
        Some(_) => "the backend's proxy",
        None => "the gateway or its backend",
    };
    let flag = finding.response_flag.map_or_default(|flag| format!(" {flag}"));
    let reason = finding.reason.map_or_default(|reason| format!("{}: ", reason.code()));
    let decision = format!("{reason}{writer} answers {}{flag}", head.status);
    let last_simulated = match at {
        _ if is_before_routing(finding) => Progress::Listener,
        Component::Gateway | Component::Network => Progress::Route,
        _ => Progress::Backend,
    };
    End { step: Step::new(at, decision, field.clone().unwrap_or_else(|| OBSERVED.to_owned())), field, last_simulated }
}

pub(super) const OBSERVED: &str = "observed";

/// Returns the field with the timeout of the outcome's route, which lies beside the route's destinations.
fn timeout_field(outcome: &Outcome) -> Option<String> {
    let (route, timeouts) = (outcome.gateways.last()?.decided_by.as_ref()?, &outcome.routing.timeouts);
    let (rule, destinations) = route.path.rsplit_once('.')?;
    let field = match (destinations == "route", timeouts.request.is_some(), timeouts.per_try.is_some()) {
        (true, true, false) => ".timeout",
        (true, false, true) => ".retries.perTryTimeout",
        (true, true, true) => ".timeout or .retries.perTryTimeout",
        (_, false, false) => return None,
        (false, ..) => ".timeouts",
    };
    Some(ObjectField { path: format!("{rule}{field}").into(), ..route.clone() }.to_string())
}

/// Explains that a gateway closed its connection to a backend when a route's timeout had passed. If the gateway's
/// clients use TLS, nothing else shows the 504. Returns `None` if no route to this backend has that timeout, or if the
/// answers themselves were read.
pub(in crate::failure) fn explain_timeout(case: &Case<'_>) -> Option<Finding> {
    let (seen, gateway) = (case.seen, case.client?);
    let timeout = matching_timeout(case)?;
    let is_timeout = |kind| matches!(kind, ClueKind::GatewayTimedOut);
    let nearby = case.known.clues.between(seen.at.before(SLACK), case.until + SLACK);
    let read = nearby.filter(|(pod, clue)| *pod == seen.client.ip && clue.leg == LegKind::App && is_timeout(clue.kind));
    if read.map(|(_, clue)| clue.count).sum::<u64>() >= seen.count {
        return None;
    }
    let field = format!("the timeout of {}", timeout.source);
    let decision =
        format!("{}: no answer from {} in {}, the gateway gives up", gateway.key, seen.server, Time(timeout.value));
    let visit = GatewayVisit {
        pod: PodIdentity::of(gateway),
        host: None,
        other_hosts: false,
        status: None,
        unreadable: true,
        backends: case.limits.services.clone(),
        depends_on_request: true,
        ended_by: Some(field.clone()),
        path: vec![Step::new(Component::Gateway, decision, field)],
    };
    let passage = Passage { call: case.call.clone()?, visit };
    let finding = answers::route_timeout(case, Component::Gateway)
        .say("The gateway's answer was not read; it is 504 unless the client left at that moment.".to_owned());
    let server = case.called_pod.map(Arc::clone);
    Some(Finding { response_flag: Some("UT"), is_inferred: true, passage: Some(Box::new(passage)), server, ..finding })
}
