//! Explains an error answer. `writer` and the clues show who wrote it, and Envoy's phrase in the body shows why.

use super::case::{Case, Related, has_sidecar};
use super::clues::ClueKind;
use super::cut_answer::DELAYED_CLOSE;
use super::finding::{Finding, Time};
use super::sign::{Sign, Vantage};
use super::{connects, cuts, gateway, lifecycle, local_reply, network};
use crate::classify::explain_unresolved;
use crate::flow::SocketRole;
use crate::record::LegKind;
use crate::replies::{self, Feature, Features, Inquiry, LocalReply, Naming};
use crate::socket::{HttpResponse, ResponseBody};
use crate::writer::{Marks, Prescribed, Proxy, possible_writers};
use std::time::Duration;
use tracer_istio::limits::{self, Setting};
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::network_policy::WireInspection;
use tracer_istio::proxy_headers::HiddenHeaders;
use tracer_istio::verdict::{Cause, Class, Reason};
use tracer_istio::walk::find_wire_connections;
use tracer_istio::walk::outcome::{Component, Outcome};

/// Explains a response. Returns `None` for an application's own 4xx.
pub(super) fn explain(case: &Case<'_>, head: HttpResponse) -> Option<Finding> {
    if head.body == Some(ResponseBody::PluginDenied) {
        return by_http_rule(case, head)
            .or_else(|| explain(case, HttpResponse { body: Some(ResponseBody::Other), ..head }));
    }
    let Some(gateway) = &case.gateway else { return explain_at(case, head) };
    let proxies = find_proxies(case, head);
    if proxies.first().is_none_or(|nearest| nearest.component == Component::DestinationProxy) {
        return gateway::answers::explain(case, gateway, head);
    }
    match possible_writers(head, &proxies, find_hidden_headers(case)).nearest {
        Some(_) => explain_at(case, head).map(|finding| gateway::answers::blame_connection(case, gateway, finding)),
        // The proxy before the gateway has replaced the gateway's marks by its own.
        None => gateway::answers::explain(case, gateway, HttpResponse { upstream_service_time: None, ..head }),
    }
}

/// Explains the refusal of Cilium's proxy, if a policy puts that proxy on the call's way.
fn by_http_rule(case: &Case<'_>, head: HttpResponse) -> Option<Finding> {
    let is_same = |kind| matches!(kind, ClueKind::AppAnswered { status: 403, body } if body == head.body);
    // Without a sidecar at the client, this header shows that Cilium's proxy has forwarded the answer.
    let is_forwarded = head.upstream_service_time == Some(true) && !case.is_by_sidecar();
    (head.status == 403 && !is_forwarded && case.find(LegKind::Local, is_same).is_none()).then_some(())?;
    let index = case.known.index;
    let rule = find_wire_connections(index, case.call.as_ref()?, case.seen.at).into_iter().find_map(|connection| {
        connection
            .check(index)
            .with_payload(true)
            .sides
            .iter()
            .find_map(|side| side.inspection.filter(WireInspection::parses_http))
    })?;
    let finding = Finding::new(Reason::NetworkPolicyDenied, Component::Network).cause(Some(Cause::PolicyHttpRule));
    let finding = Finding { written_by: Some(Component::Network), is_decisive: true, ..finding };
    Some(finding.say(format!("The request matches none of the HTTP rules in {}.", rule.by)))
}

/// Explains a response by the proxies in the case's outcomes.
pub(super) fn explain_at(case: &Case<'_>, head: HttpResponse) -> Option<Finding> {
    let proxies = find_proxies(case, head);
    let writers = possible_writers(head, &proxies, find_hidden_headers(case));
    let is_same = |kind| matches!(kind, ClueKind::AppAnswered { status, body } if status == head.status && (body == head.body || body.is_none() || head.body.is_none()));
    // The client's own proxy marks the answers that it forwards. Without the mark, the application's answer at the same
    // time was to another request.
    let from_app = case.find(LegKind::Local, is_same);
    let from_app = from_app.filter(|_| writers.marks != Marks::Own || writers.only() != Some(Component::SourceProxy));
    if let Some(finding) = local_reply::explain_lookalike(case, head, &proxies, writers).filter(|_| from_app.is_none())
    {
        return Some(finding);
    }
    let writer = if from_app.is_some() { Some(Component::Application) } else { writers.only() };
    let is_server_error =
        head.status >= 500 || matches!(case.seen.sign, Sign::Answer(error) if error.is_grpc_server_error());
    if writer == Some(Component::Application) {
        return is_server_error.then(|| app_error(case, from_app));
    }
    // Applications answer 4xx all the time. One that may be theirs counts only if a header or a route points to a proxy.
    let is_predicted = case.outcomes.iter().any(|outcome| {
        let has_own_body = case.is_at_gateway && outcome.reason == Reason::AnsweredByRoute;
        outcome.path.proxy_answers == Some(head.status)
            && (head.body.is_none() || head.empty_body == Some(true) || has_own_body)
    });
    if head.status < 500 && writers.application && writers.marks != Marks::Own && !is_predicted {
        // Envoy's own UNIMPLEMENTED, for a call without a route, has no message. Known routes would predict it.
        let has_gateway = case.is_at_gateway
            || case.gateway.is_some()
            || case.outcomes.iter().any(|own| own.reason == Reason::ToGateway);
        let is_of_app = head.body == Some(ResponseBody::Other) || !has_gateway;
        return is_server_error.then(|| if is_of_app { app_error(case, None) } else { Finding::default() });
    }
    let finding = match replies::find_by_phrase(head.status, head.body) {
        Some(row) => by_phrase(case, row, writer),
        None => by_route(case, head, writer).unwrap_or_else(|| local_reply::explain_head(case, head, writer)),
    };
    Some(Finding { written_by: writer, ended_at: finding.ended_at.or(writer), ..finding })
}

/// Explains an answer that has the phrase of this row.
fn by_phrase(case: &Case<'_>, row: &LocalReply, writer: Option<Component>) -> Finding {
    let by = writer.unwrap_or(Component::DestinationProxy);
    let Naming::Traced(inquiry) = row.naming else { return local_reply::name(case, row, by) };
    let finding = match inquiry {
        Inquiry::Pool => overflow(case, by),
        Inquiry::Endpoints => no_healthy_upstream(case, by),
        Inquiry::Timeout => network::by_network(case).unwrap_or_else(|| route_timeout(case, by)),
        Inquiry::IdleTimeout => stream_timeout(case, by),
        Inquiry::Connect => connects::explain(case, writer),
        Inquiry::Protocol => Finding::new(Reason::InvalidResponse, Component::Application),
        Inquiry::Cut => {
            let (response_flag, finding) = cuts::explain_answer(case, writer);
            let is_open = finding.reason.is_none_or(|reason| reason == Reason::AppClosedConnection);
            let mismatch = is_open.then(|| local_reply::explain_grpc_over_http1(case)).flatten();
            return Finding { response_flag, ..mismatch.unwrap_or(finding) };
        }
    };
    Finding { response_flag: row.flag, ..finding }
}

fn find_hidden_headers(case: &Case<'_>) -> HiddenHeaders {
    let index = case.known.index;
    if let Some(gateway) = case.client.filter(|_| case.is_at_gateway) {
        let service_time = gateway.ips.iter().any(|ip| case.known.clues.lacks_service_time(*ip))
            || case.known.clues.lacks_service_time(case.seen.client.ip);
        return HiddenHeaders::of_pod(index, gateway) | HiddenHeaders { server: false, service_time };
    }
    let configured = match case.called_pod.filter(|_| case.outcomes.is_empty()) {
        Some(pod) => HiddenHeaders::of_pod(index, pod),
        None => HiddenHeaders::of_call(index, case.client.map(AsRef::as_ref), &case.outcomes, case.seen.at),
    };
    configured | HiddenHeaders { server: false, service_time: case.known.clues.lacks_service_time(case.seen.client.ip) }
}

/// Returns the Envoys on the simulated path, from the client's side.
fn find_proxies(case: &Case<'_>, head: HttpResponse) -> Vec<Proxy> {
    let any = |test: fn(&Outcome) -> bool| case.outcomes.iter().any(test);
    let mut proxies = Vec::new();
    if case.is_at_gateway {
        let mut on_route = Proxy::on_route(Component::SourceProxy, case.outcomes.iter(), head);
        let has_waypoint = any(|own| own.path.enters_waypoint() && own.reason.class() == Class::Rejected)
            || any(|own| own.path.enters_waypoint()) && !any(|own| own.path.reaches_envoy());
        let waypoint =
            has_waypoint.then_some(Proxy { component: Component::Waypoint, features: Features::ALL, ..on_route });
        if has_waypoint && !any(|own| !own.path.enters_waypoint()) {
            on_route.prescribed = Prescribed::Never;
        }
        proxies.push(Proxy { features: Features::ALL, ..on_route });
        proxies.extend(waypoint);
        // A gateway with unknown routes can have any Envoy behind it.
        if case.outcomes.is_empty() {
            return vec![proxies[0], Proxy::at(Component::DestinationProxy).without([Feature::Routes])];
        }
    } else if any(|outcome| outcome.path.enters_waypoint()) {
        proxies.push(Proxy::on_route(Component::Waypoint, case.outcomes.iter(), head));
    } else if case.is_by_sidecar() && any(|outcome| outcome.path.http_chain || outcome.path.proxy_answers.is_some()) {
        proxies.push(Proxy::on_route(Component::SourceProxy, case.outcomes.iter(), head));
    }
    let has_gateway = any(|outcome| outcome.reason == Reason::ToGateway)
        || case.called_pod.is_some_and(|pod| *pod.enrolment == Enrolment::Gateway);
    let has_sidecar = match if case.is_at_gateway { Vantage::Source } else { case.seen.vantage } {
        // Without a ready endpoint, the simulation has no path to a server. The answer still came from one.
        Vantage::Source => any(|outcome| outcome.path.reaches_envoy() || outcome.path.hop.is_none()),
        Vantage::Destination => {
            case.seen.role == SocketRole::Inbound && case.called_pod.is_none_or(|pod| has_sidecar(pod))
        }
        Vantage::Local => return Vec::new(),
    };
    let at_server = Proxy::at(Component::DestinationProxy);
    if has_gateway {
        // These outcomes end at the gateway, so any Envoy can follow it.
        proxies.extend([at_server; 2]);
    } else if has_sidecar {
        // Behind another proxy, only the body points to this one. So the facts must have the object that it needs.
        let optional = [Feature::Pool, Feature::Policy, Feature::TokenRule, Feature::Provider, Feature::Extension];
        let is_lacking =
            |own: &Feature| !proxies.is_empty() && !local_reply::has_feature(case, at_server.component, *own);
        let sidecar = at_server.without([Feature::Routes]).without(optional.into_iter().filter(is_lacking));
        proxies.push(sidecar);
    }
    proxies
}

pub(super) fn app_error(case: &Case<'_>, shown: Option<Related<'_>>) -> Finding {
    let by = Some(Component::Application);
    let finding = Finding { is_app_error: true, is_final: true, ended_at: by, written_by: by, ..Finding::default() };
    finding.shown_by(shown).at_pod(case.called_pod)
}

/// Explains RST_STREAM or GOAWAY.
pub(super) fn explain_reset(case: &Case<'_>) -> Finding {
    if matching_timeout(case).is_some() {
        let by_waypoint = case.outcomes.iter().any(|outcome| outcome.path.enters_waypoint());
        let by = if by_waypoint { Component::Waypoint } else { Component::SourceProxy };
        return Finding { response_flag: Some("UT"), written_by: Some(by), ..route_timeout(case, by) };
    }
    let is_upstream_closed = case.closes(LegKind::Upstream).next().is_some();
    let response_flag = case.is_by_sidecar().then_some(if is_upstream_closed { "UC" } else { "UR" });
    Finding { response_flag, ..cuts::explain_unanswered(case, None) }
}

pub(super) fn matching_timeout<'c>(case: &'c Case<'_>) -> Option<&'c Setting<Duration>> {
    let waited = case.seen.waited?;
    let delayed = waited.checked_sub(DELAYED_CLOSE).filter(|_| matches!(case.seen.sign, Sign::CutAnswer { .. }));
    let has_expired = |timeout| [Some(waited), delayed].into_iter().flatten().any(|at| cuts::has_expired(timeout, at));
    let timeouts = case.limits.route_timeouts.iter().filter(|timeout| has_expired(timeout.value));
    timeouts.max_by_key(|timeout| timeout.value)
}

pub(super) fn route_timeout(case: &Case<'_>, by: Component) -> Finding {
    let waited = case.seen.waited.map(|waited| format!("The request ended after {}.", Time(waited)));
    let all = &case.limits.route_timeouts;
    // With retries, the request can take several times the timeout of one try.
    let setting = match matching_timeout(case).or(all.first().filter(|_| all.len() == 1)) {
        Some(Setting { value, source }) => format!("A timeout of {} is set in {source}.", Time(*value)),
        None if case.is_at_gateway && case.outcomes.is_empty() => {
            "Only the daemon on the gateway's node has the routes with their timeouts.".to_owned()
        }
        None if all.len() > 1 => {
            let sources: Vec<&str> = all.iter().take(3).map(|timeout| &*timeout.source).collect();
            format!("Timeouts are set in several routes, such as {}.", sources.join(" and "))
        }
        None => "No known route has this timeout; a client can set one itself, by the header `grpc-timeout` or \
                 `x-envoy-upstream-rq-timeout-ms`."
            .to_owned(),
    };
    Finding::new(Reason::RouteTimeout, by).say(waited).say(setting)
}

fn stream_timeout(case: &Case<'_>, by: Component) -> Finding {
    let after = case.seen.waited.map_or_default(|waited| format!(" after {}", Time(waited)));
    Finding::new(Reason::ProxyIdleTimeout, by).say(format!("Envoy's `stream_idle_timeout` ended the request{after}."))
}

fn overflow(case: &Case<'_>, by: Component) -> Finding {
    let inbound = || limits::inbound_pool(case.known.index, case.called_pod?, case.seen.server.port);
    let limit = match case.limits.pool.clone().or_else(inbound) {
        Some(Setting { value, source }) => format!("The limits are in {source}: {value}."),
        None => "No known DestinationRule limits this pool; look for a Sidecar or an EnvoyFilter that does.".to_owned(),
    };
    Finding::new(Reason::CircuitBreakerOpen, by).say(limit)
}

pub(super) fn no_healthy_upstream(case: &Case<'_>, by: Component) -> Finding {
    /// How far back the errors before an ejection are counted.
    const ERRORS_BEFORE: Duration = Duration::from_mins(2);
    let finding = Finding::new(Reason::NoHealthyUpstream, by);
    let count_errors = || {
        let is_error = |kind| matches!(kind, ClueKind::Failed { is_ejection: false, .. });
        let earlier = case.known.clues.between(case.seen.at.before(ERRORS_BEFORE), case.seen.at);
        let own = earlier
            .filter(|(pod, clue)| *pod == case.seen.own_ip() && clue.peer == case.seen.server && is_error(clue.kind));
        own.map(|(_, clue)| clue.count).sum::<u64>()
    };
    if let Some((cause, details)) = explain_unresolved(case.known.index, &case.outcomes, &case.limits)
        && (cause.is_some() || count_errors() == 0)
    {
        return finding.cause(cause).say(details).say(lifecycle::lost_istiod(case, case.client));
    }
    let simulated = case.outcomes.iter().find(|outcome| outcome.reason == Reason::NoHealthyUpstream);
    if simulated.is_some() || lifecycle::has_readiness_changed(case) {
        let cause = simulated.and_then(|outcome| outcome.causes.first().copied());
        return Finding {
            is_simulated: simulated.is_some(),
            ..finding.cause(cause).say(lifecycle::earlier_exit(case))
        };
    }
    let Some(Setting { source, .. }) = &case.limits.outlier_detection else {
        return finding.say(lifecycle::lost_istiod(case, case.client)).tentative();
    };
    let errors = match count_errors() {
        0 => "The client saw no error in the two minutes before; retries may have hidden them.".to_owned(),
        count => format!("In the two minutes before, {count} of the client's requests got other errors."),
    };
    finding.cause(Cause::OutliersEjected).say(format!("The `outlierDetection` is in {source}.")).say(errors)
}

/// Explains a proxy's answer without a phrase by a simulated route that prescribes its status.
fn by_route(case: &Case<'_>, head: HttpResponse, writer: Option<Component>) -> Option<Finding> {
    let by = writer.filter(|writer| *writer != Component::DestinationProxy)?;
    let outcome = case.outcomes.iter().find(|outcome| outcome.path.proxy_answers == Some(head.status))?;
    let cause = outcome.causes.first().copied();
    let response_flag = match outcome.reason {
        reason if case.is_at_gateway || cause == Some(Cause::FaultInjected) => reason.response_flag(cause),
        Reason::NoRoute => Some("NR"),
        Reason::NoHealthyUpstream if head.empty_body == Some(true) => Some("NC"),
        _ => None,
    };
    Some(Finding { is_simulated: true, response_flag, ..Finding::new(outcome.reason, by).cause(cause) })
}
