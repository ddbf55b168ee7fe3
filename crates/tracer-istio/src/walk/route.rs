//! What a route does with a call. Sidecars, waypoints and gateways each search for their routes in their own way, as in
//! istiod, and then take them here.

use super::context::{CallContext, SourcePath, Trace};
use super::hop::{self, SourceEnd};
use super::outcome::{Caveat, Component, Outcomes, RouteResult};
use crate::gap::GapKind;
use crate::mesh::facts::{HttpRoute, RouteDestination, StringMatch};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::virtual_host::{route_field, stream_field};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::path::normalize_path;
use crate::mesh::request::effects::RewrittenRequest;
use crate::mesh::xds::routes::{HttpRequest, PossibleRoute, RouteAction, matches_request, normalize_host};
use crate::verdict::{Cause, Reason};
use std::sync::Arc;

/// The largest number of a split's destinations that its step lists.
const MAX_SHARES: usize = 32;

/// Takes an HTTP route. Returns the destination to connect to, or the answer that the proxy gives itself.
pub(super) fn take_http_route<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    request: &HttpRequest<'_>,
    routes: &'a HostRoutes,
    PossibleRoute { action, route, depends_on_unseen }: PossibleRoute<'a>,
) -> Result<&'a RouteDestination, SourceEnd> {
    (path.decisions.routes, path.decisions.route) = (Some(routes), route);
    path.caveats.extend(depends_on_unseen.then(|| Caveat::UnseenMatch { routes: routes.to_string().into() }));
    let (proxy, field) = (name_proxy(context), |part| route_field(context.index, routes, route, part));
    let mut location = None;
    let (what, end, part) = match action {
        RouteAction::Forward(destination) => {
            let Some((cause, what)) = route.and_then(|route| check_preflight(route, request, &mut path.caveats)) else {
                let all = route.map_or(&[][..], |route| &route.route);
                choose_destination(context, path, all, destination, field([".route", ".backendRefs"]));
                rewrite_request(context, path, request, &|| field([".rewrite", ".filters"]));
                describe_timeouts(context, path, &|| field(["", ".timeouts"]));
                return Ok(destination);
            };
            let end = SourceEnd::new(Reason::AnsweredByRoute, Some(cause), Some(200));
            (
                format!("{proxy} itself answers the CORS preflight with 200, and {what}"),
                end,
                [".corsPolicy", ".filters"],
            )
        }
        RouteAction::Abort(status) => (
            format!("a fault answers the request with {status}"),
            SourceEnd::new(Reason::AnsweredByRoute, Some(Cause::FaultInjected), Some(status)),
            [".fault.abort", ""],
        ),
        RouteAction::Respond(status) => {
            location = route.and_then(|route| {
                route.effects.as_ref()?.redirect.as_ref()?.find_location(request, find_path_condition(route, request)?)
            });
            let target = location.as_ref().map_or_else(String::new, |url| format!(", to {url}"));
            (
                format!("{proxy} itself answers {status}{target}"),
                SourceEnd::answered(Reason::AnsweredByRoute, status),
                ["", ""],
            )
        }
        RouteAction::NotFound => (
            format!("no route matches, {proxy} answers 404"),
            SourceEnd::answered(Reason::NoRoute, 404),
            [".match", ".matches"],
        ),
    };
    // A waypoint chooses its routes by the called address, whatever the Host is.
    decide(context, path, context.proxy != Component::Waypoint, &|| what.clone(), field(part));
    if let Some(url) = location {
        path.trace.set_route(&|| RouteResult::Redirect(url.clone()));
    }
    Err(end)
}

/// Returns the cause and the result, if the proxy answers the request as a CORS preflight. Envoy does so after its
/// policies and faults, and only on a route with a backend.
fn check_preflight(route: &HttpRoute, request: &HttpRequest<'_>, caveats: &mut Vec<Caveat>) -> Option<(Cause, String)> {
    let cors = route.effects.as_ref()?.cors.as_ref()?;
    let origin = request.head?.find_preflight_origin()?;
    match cors.allows(&origin) {
        Some(true) => return Some((Cause::CorsPreflight, format!("allows the origin {origin}"))),
        Some(false) if !cors.forwards_others => {
            return Some((Cause::OriginNotAllowed, format!("does not allow the origin {origin}")));
        }
        Some(false) => {
            let text = format!("the route's corsPolicy lacks the origin {origin}, so the backend gets the preflight");
            caveats.push(Caveat::Note(GapKind::Server, text));
        }
        None => {
            caveats.push(Caveat::Unsimulated("an origin of the route's CORS policy cannot be evaluated".to_owned()));
        }
    }
    None
}

/// Returns the condition on the path by which a request takes a route, or `None` if that is unknown.
fn find_path_condition<'r>(route: &'r HttpRoute, request: &HttpRequest<'_>) -> Option<&'r StringMatch> {
    let mut found = None;
    for matched in route.matches.iter().filter(|matched| matched.port.is_none_or(|port| port == request.port)) {
        let (is_match, condition) =
            (matches_request(matched, request), matched.uri.as_ref().unwrap_or(&StringMatch::Present));
        if is_match != Some(false) && *found.get_or_insert(condition) != condition {
            return None;
        }
        // A match for certain proxies may not apply to this one, so the later matches must agree with it.
        let is_for_all =
            matched.gateways.is_empty() && matched.source_labels.is_empty() && matched.source_namespace.is_none();
        if is_match == Some(true) && is_for_all {
            break;
        }
    }
    found.or(Some(&StringMatch::Present))
}

/// Records the request that the backend gets, with a step if its Host or its path changes.
fn rewrite_request<T: Trace>(
    context: &CallContext<'_>,
    path: &mut SourcePath<'_, T>,
    request: &HttpRequest<'_>,
    field: &dyn Fn() -> ObjectField,
) {
    let route = path.decisions.route.filter(|_| request.head.is_some() && path.decisions.rewrites());
    let forward = |route: &HttpRoute| {
        RewrittenRequest::new(route.effects.as_ref()?, request, find_path_condition(route, request)?)
    };
    let Some(mut forwarded) = route.and_then(forward) else { return };
    let host = forwarded.host.clone().filter(|host| Some(host.as_str()) != request.authority);
    let new_path = Some(forwarded.head.path.clone()).filter(|new| request.head.is_some_and(|old| old.path != *new));
    let parts = [("Host", &host), ("path", &new_path)];
    let parts: Vec<_> =
        parts.iter().filter_map(|(part, new)| Some(format!("the {part} to {}", new.as_ref()?))).collect();
    if !parts.is_empty() {
        path.trace.add_field_step(context.proxy, &|| format!("rewrites {}", parts.join(" and ")), &field());
        path.trace.set_route(&|| RouteResult::Rewrite { host: host.clone(), path: new_path.clone() });
    }
    // The next proxy normalizes the new path before its policies see it.
    let level = context.source.map(|pod| context.index.mesh_config_of(pod).path_normalization);
    if let Some(normal) = level.and_then(|level| normalize_path(&forwarded.head.path, level)) {
        Arc::make_mut(&mut forwarded.head).path = normal.into();
    }
    path.decisions.forwarded = Some(Arc::new(forwarded));
}

/// Adds a step with the time that the route leaves to the backend. No question shows how long an answer takes.
fn describe_timeouts<T: Trace>(
    context: &CallContext<'_>,
    path: &mut SourcePath<'_, T>,
    field: &dyn Fn() -> ObjectField,
) {
    let Some(route) = path.decisions.route.filter(|_| context.is_predicted()) else { return };
    let limits = [(&route.timeouts.request, "the answer"), (&route.timeouts.per_try, "each try")];
    let limits = limits.iter().filter_map(|(timeout, what)| Some((timeout.as_ref()?.duration, what)));
    let limits = limits.filter(|(duration, _)| !duration.is_zero());
    if limits.clone().next().is_some() {
        let describe = || {
            let parts: Vec<_> = limits.clone().map(|(duration, what)| format!("{duration:?} for {what}")).collect();
            format!("waits at most {}, and then answers 504", parts.join(" and "))
        };
        path.trace.add_field_step(context.proxy, &describe, &field());
    }
}

/// Takes a `tcp` or `tls` route. Returns one path for each destination that gets connections.
pub(super) fn take_stream_route<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    routes: &'a HostRoutes,
    destinations: &'a [RouteDestination],
) -> Vec<(SourcePath<'a, T>, &'a RouteDestination)> {
    let mut paths = Vec::new();
    for destination in destinations.iter().filter(|destination| destinations.len() == 1 || destination.weight > 0) {
        let mut path = path.clone();
        path.decisions.routes = Some(routes);
        choose_destination(context, &mut path, destinations, destination, stream_field(routes, destinations));
        paths.push((path, destination));
    }
    paths
}

/// Adds the outcome of a route whose destination has no cluster.
pub(super) fn end_without_cluster<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    destination: &RouteDestination,
    out: &mut Outcomes,
) {
    let routes = path.decisions.routes.filter(|_| path.decisions.took_http_chain);
    let status = routes.map(HostRoutes::missing_backend_status);
    let decision = || match status {
        Some(status) => format!("{} has no cluster: {} answers {status}", destination.host, name_proxy(context)),
        None => format!("{} has no cluster: closed", destination.host),
    };
    if let Some(field) = &path.decisions.decided_by {
        path.trace.add_field_step(context.proxy, &decision, field);
    }
    hop::end_at_source(context, path, SourceEnd::backend_missing(status), out);
}

fn choose_destination<T: Trace>(
    context: &CallContext<'_>,
    path: &mut SourcePath<'_, T>,
    all: &[RouteDestination],
    destination: &RouteDestination,
    field: ObjectField,
) {
    if context.is_predicted() && list_shares(all).nth(1).is_some() {
        path.trace.add_field_step(context.proxy, &|| describe_split(all), &field);
        path.trace.set_route(&|| RouteResult::Split(list_shares(all).take(MAX_SHARES).cloned().collect()));
    }
    // Only `BackendHost::Unsimulated` gives a host with a slash.
    if destination.host.contains('/') && path.decisions.routes.is_some_and(HostRoutes::is_gateway_api) {
        path.caveats.push(Caveat::Unsimulated(format!("{field}: the backend {} is not simulated", destination.host)));
    }
    let shows_host = context.proxy == Component::SourceProxy && path.decisions.took_http_chain;
    decide(context, path, shows_host, &|| format!("route to {}", describe_destination(destination)), field);
}

fn list_shares(all: &[RouteDestination]) -> impl Iterator<Item = &RouteDestination> {
    all.iter().filter(|destination| destination.weight > 0)
}

fn describe_split(all: &[RouteDestination]) -> String {
    let total: f64 = all.iter().map(|destination| f64::from(destination.weight)).sum();
    let has_one_port = list_shares(all).all(|destination| destination.port == all[0].port);
    let describe = |destination: &RouteDestination| {
        let percent = (f64::from(destination.weight) * 1e4 / total).round() / 100.0;
        let port = destination.port.filter(|_| !has_one_port).map_or_else(String::new, |port| format!(", port {port}"));
        format!("{percent}% to {}{port}", describe_destination(destination))
    };
    let mut shares: Vec<_> = list_shares(all).take(MAX_SHARES).map(describe).collect();
    shares.extend(list_shares(all).nth(MAX_SHARES).map(|_| "the rest to further backends".to_owned()));
    format!("splits the calls: {}", shares.join("; "))
}

fn describe_destination(RouteDestination { host, subset, .. }: &RouteDestination) -> String {
    subset.as_ref().map_or_else(|| host.to_string(), |subset| format!("{host}, subset {subset}"))
}

/// Records the deciding field, and its step.
fn decide<T: Trace>(
    context: &CallContext<'_>,
    path: &mut SourcePath<'_, T>,
    shows_host: bool,
    what: &dyn Fn() -> String,
    field: ObjectField,
) {
    let decision = || match path.sends.host().filter(|_| shows_host) {
        Some(host) => format!("Host {}: {}", normalize_host(host), what()),
        None => what(),
    };
    path.trace.add_field_step(context.proxy, &decision, &field);
    path.decisions.decided_by = Some(field);
}

fn name_proxy(context: &CallContext<'_>) -> &'static str {
    match context.proxy {
        Component::Gateway => "the gateway",
        Component::Waypoint => "the waypoint",
        _ => "the proxy",
    }
}
