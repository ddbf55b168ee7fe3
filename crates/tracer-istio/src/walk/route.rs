//! What a route does with a call. Sidecars, waypoints and gateways each search for their routes in their own way, as in
//! istiod, and then take them here.

use super::context::{CallContext, SourcePath, Trace};
use super::hop::{self, SourceEnd};
use super::outcome::{Caveat, Component, Outcomes};
use crate::mesh::facts::RouteDestination;
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::virtual_host::{route_field, stream_field};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::xds::routes::{PossibleRoute, RouteAction, normalize_host};
use crate::verdict::{Cause, Reason};

/// Takes an HTTP route. Returns the destination to connect to, or the answer that the proxy gives itself.
pub(super) fn take_http_route<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    routes: &'a HostRoutes,
    PossibleRoute { action, route, depends_on_unseen }: PossibleRoute<'a>,
) -> Result<&'a RouteDestination, SourceEnd> {
    (path.decisions.routes, path.decisions.route) = (Some(routes), route);
    path.caveats.extend(depends_on_unseen.then(|| Caveat::UnseenMatch { routes: routes.to_string().into() }));
    let (proxy, field) = (name_proxy(context), |part| route_field(context.index, routes, route, part));
    let (what, end, part) = match action {
        RouteAction::Forward(destination) => {
            choose_destination(context, path, destination, field([".route", ".backendRefs"]));
            return Ok(destination);
        }
        RouteAction::Abort(status) => (
            format!("a fault answers the request with {status}"),
            SourceEnd::new(Reason::AnsweredByRoute, Some(Cause::FaultInjected), Some(status)),
            [".fault.abort", ""],
        ),
        RouteAction::Respond(status) => {
            (format!("{proxy} itself answers {status}"), SourceEnd::answered(Reason::AnsweredByRoute, status), ["", ""])
        }
        RouteAction::NotFound => (
            format!("no route matches, {proxy} answers 404"),
            SourceEnd::answered(Reason::NoRoute, 404),
            [".match", ".matches"],
        ),
    };
    // A waypoint chooses its routes by the called address, whatever the Host is.
    decide(context, path, context.proxy != Component::Waypoint, &|| what.clone(), field(part));
    Err(end)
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
        choose_destination(context, &mut path, destination, stream_field(routes, destinations));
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
    destination: &RouteDestination,
    field: ObjectField,
) {
    let decision = || {
        let subset = destination.subset.as_ref().map_or_else(String::new, |subset| format!(", subset {subset}"));
        format!("route to {}{subset}", destination.host)
    };
    let shows_host = context.proxy == Component::SourceProxy && path.decisions.took_http_chain;
    decide(context, path, shows_host, &decision, field);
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
