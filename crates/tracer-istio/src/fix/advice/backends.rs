//! Advice for a route that leads nowhere. It names the fault, or the Service, port or subset that is missing or empty.

use super::CaseTexts;
use crate::fix::context::FixContext;
use crate::fix::phrases::{describe_ports, name_some};
use crate::fix::routes::service_at_called_address;
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{DestinationRule, Kind, RouteDestination};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::is_subset_of;
use crate::mesh::proxy_scope::{ProxyScope, is_discovered};
use crate::mesh::registry::RegistryService;
use crate::mesh::waypoint::{WaypointScope, WaypointState, find_service_waypoint};
use crate::mesh::xds::cluster::OutboundCluster;
use crate::mesh::xds::listener::{HttpChain, TcpChain, find_listener};
use crate::mesh::xds::routes::{self, HttpRequest, RouteAction, VirtualHost};
use crate::net::Name;
use crate::walk::outcome::{ClientBytes, MaybeKnown};
use std::collections::BTreeSet;

/// The actions that the routes may take for a call.
struct RoutedCall<'a> {
    /// The configuration of the client's sidecar or of the waypoint.
    scope: ProxyScope<'a>,
    actions: Vec<(&'a HostRoutes, RouteAction<'a>)>,
    /// Whether a destination without a port leads to the only port of its Service.
    takes_only_port: bool,
}

/// Describes the first destination of the call's routes that has no cluster, or whose subset selects no endpoint.
pub(super) fn describe_missing_backend(context: &FixContext<'_>) -> Option<CaseTexts> {
    let RoutedCall { scope, actions, takes_only_port } = find_actions(context)?;
    let (called, proxy) = (context.call.to.port, name_proxy(context));
    let (routes, (problem, remedy)) = actions.into_iter().find_map(|(routes, action)| {
        let RouteAction::Forward(destination) = action else { return None };
        let find_cluster = |destination: &RouteDestination| {
            OutboundCluster::for_route(&scope, destination, &routes.key.namespace, called, takes_only_port)
        };
        let whole = find_cluster(&RouteDestination { subset: None, ..destination.clone() });
        let texts = match (find_cluster(destination), whole.zip(destination.subset.as_ref())) {
            (Some(cluster), _) => describe_empty_subset(&scope, &cluster)?,
            (None, Some((whole, subset))) => describe_subset(&scope, whole.service, subset, proxy),
            (None, None) => describe_service(&scope, routes, destination, called)?,
        };
        Some((routes, texts))
    })?;
    Some(CaseTexts {
        explanation: Some(format!(
            "A route of {routes} leads to {problem}, so {proxy} rejects the calls that take it."
        )),
        remedy: Some(format!("{remedy}, or correct the route's destination in {routes}.")),
        ..CaseTexts::default()
    })
}

/// Names the object whose fault aborts the request.
pub(super) fn describe_fault(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (routes, status) = find_actions(context)?.actions.into_iter().find_map(|(routes, action)| match action {
        RouteAction::Abort(status) => Some((routes, status)),
        _ => None,
    })?;
    let proxy = name_proxy(context);
    Some(CaseTexts {
        explanation: Some(format!(
            "A route of {routes} has a `fault.abort`, so {proxy} answers {status} to the percentage of requests that it names. A gRPC client gets a status of gRPC instead."
        )),
        remedy: Some(format!("If the fault is left over from a test, remove it from {routes}.")),
        ..CaseTexts::default()
    })
}

fn name_proxy(context: &FixContext<'_>) -> &'static str {
    if context.outcome.path.enters_waypoint() { "the waypoint" } else { "the client's proxy" }
}

/// Follows the routes of the proxy that has rejected the call.
fn find_actions<'a>(context: &FixContext<'a>) -> Option<RoutedCall<'a>> {
    let FixContext { index, call, outcome, as_of, .. } = *context;
    let name = match &outcome.sends {
        ClientBytes::Http { host: MaybeKnown::Known(name), .. }
        | ClientBytes::Tls { sni: MaybeKnown::Known(name), .. } => name.as_deref(),
        _ => None,
    };
    let (port, is_http) = (call.to.port, outcome.path.http_chain);
    let request = HttpRequest { port, authority: name, head: call.request.as_deref(), is_https: false };
    let of_tcp = |(routes, all): (&'a HostRoutes, &'a [RouteDestination])| {
        all.iter()
            .filter(move |own| all.len() == 1 || own.weight > 0)
            .map(move |own| (routes, RouteAction::Forward(own)))
    };
    if outcome.path.enters_waypoint() {
        let service = service_at_called_address(context)?;
        let waypoint = find_service_waypoint(index, service)?;
        let WaypointState::Ready(pods) = &waypoint.state else { return None };
        let scope = WaypointScope::new(&waypoint.key, ProxyScope::new(index, pods.first()?, as_of));
        let actions = if is_http {
            scope
                .find_http_routes(service, &request)
                .into_iter()
                .map(|(routes, route)| (routes, route.action))
                .collect()
        } else {
            of_tcp(scope.find_tcp_route(service, port)?).collect()
        };
        return Some(RoutedCall { scope: scope.proxy, actions, takes_only_port: true });
    }
    let scope = context.client_scope()?.for_call_to(call.to.ip);
    let listener = find_listener(&scope, call.to)?;
    let actions = if is_http {
        let virtual_host = match listener.http_chain? {
            HttpChain::Own { service, port } => routes::find_own_virtual_host(&scope, service, port),
            HttpChain::Shared { .. } => routes::find_virtual_host(&scope, port, &routes::normalize_host(name?)),
        };
        let (VirtualHost::Service { routes: Some(own), .. } | VirtualHost::WithoutService(own)) = virtual_host else {
            return None;
        };
        routes::find_possible_routes(&scope, own, &request).into_iter().map(|route| (own, route.action)).collect()
    } else {
        let sni = name.filter(|_| matches!(outcome.sends, ClientBytes::Tls { .. })).map(str::to_ascii_lowercase);
        let has_name = |chain: &TcpChain<'_>| {
            sni.as_ref().is_some_and(|sni| chain.server_names.iter().any(|own| is_subset_of(sni, own)))
        };
        let mut chains: Vec<&TcpChain<'a>> = listener.tcp_chains.iter().collect();
        chains.retain(|chain| chain.accepts_address(call.to.ip) && (has_name(chain) || chain.matches_any_sni()));
        chains.sort_by_key(|chain| (chain.cidrs.is_empty(), chain.matches_any_sni()));
        chains.into_iter().filter_map(|chain| chain.route).flat_map(of_tcp).collect()
    };
    Some(RoutedCall { scope, actions, takes_only_port: !is_http })
}

/// Describes a destination whose Service or port is missing, and returns the remedy.
fn describe_service(
    scope: &ProxyScope<'_>,
    routes: &HostRoutes,
    destination: &RouteDestination,
    called: u16,
) -> Option<(String, String)> {
    let (index, namespace) = (scope.index, &routes.key.namespace);
    if destination.host.is_empty() {
        return Some(("a backend of a kind that Istio does not support".into(), "Use a Service as the backend".into()));
    }
    if routes.is_gateway_api() && destination.port.is_none() {
        return Some(("no backend with a weight above zero".into(), "Give a backend a weight".into()));
    }
    let host = index.domain().resolve_short_name(&destination.host, namespace);
    let Some(target) = scope.find_route_target(&host) else {
        let client = &scope.proxy.key.namespace;
        return Some(match index.services_named(&host).first() {
            Some(hidden) if !is_discovered(index, scope.mesh, &hidden.key.namespace) => (
                format!("{}, whose namespace the mesh's `discoverySelectors` leave out", hidden.display_name()),
                format!("Add a selector for namespace {} to `discoverySelectors`", hidden.key.namespace),
            ),
            Some(hidden) => (
                format!("{}, which is not exported to namespace {client}", hidden.display_name()),
                format!("Add namespace {client} to `exportTo` of {}", hidden.display_name()),
            ),
            None => {
                let is_short = !destination.host.contains('.');
                let rule = if is_short { " (a short name means the route's own namespace)" } else { "" };
                (
                    format!("the host {host}{rule}, which no Service or ServiceEntry has"),
                    "Create that Service".to_owned(),
                )
            }
        });
    };
    let (name, number) = (target.first.display_name(), destination.port.unwrap_or(called));
    if let Some(alias) = &target.first.alias_of {
        let problem = format!("{name}, an ExternalName for {alias}, to whose port {number} the proxy has no route");
        return Some((
            problem,
            format!("Declare {alias} and port {number} in a Service or ServiceEntry that the proxy can see"),
        ));
    }
    if target.port(number).is_some_and(|port| !port.is_datagram()) {
        return None;
    }
    let own: Vec<u16> = target.first.ports.iter().filter(|port| !port.is_datagram()).map(|port| port.number).collect();
    let own = if own.is_empty() { "no TCP port".to_owned() } else { format!("only {}", describe_ports(own)) };
    let rule = if destination.port.is_none() { " (a destination without a port keeps the called one)" } else { "" };
    Some((format!("port {number}{rule} of {name}, which has {own}"), format!("Add port {number} to {name}")))
}

/// Describes a subset whose labels no endpoint of its Service has, and returns the remedy.
fn describe_empty_subset<'a>(scope: &ProxyScope<'a>, cluster: &OutboundCluster<'a>) -> Option<(String, String)> {
    let (subset, rule) = (cluster.subset.as_ref()?, cluster.rule.as_ref()?.key());
    let labels: Vec<String> =
        cluster.find_unmatched_labels(scope)?.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let (name, labels) = (cluster.service.display_name(), labels.join(","));
    Some((
        format!("the subset {subset} of {name}, whose labels ({labels}) no endpoint has"),
        format!("Start pods with these labels, correct the subset {subset} in DestinationRule {rule}"),
    ))
}

/// Describes a subset that the proxy's DestinationRule lacks, and returns the remedy.
fn describe_subset(scope: &ProxyScope<'_>, service: &RegistryService, subset: &Name, proxy: &str) -> (String, String) {
    let (index, client) = (scope.index, &scope.proxy.key.namespace);
    let namespaces: BTreeSet<Name> = index.keys(Kind::DestinationRule).into_iter().map(|key| key.namespace).collect();
    let hosts = namespaces.iter().filter_map(|namespace| index.destination_rules(namespace));
    let rules: Vec<&DestinationRule> =
        hosts.flat_map(|own| own.matching(&service.hostname).flatten()).map(AsRef::as_ref).collect();
    let used = MergedDestinationRule::find(scope, service).map(|rule| rule.key());
    let target = format!("the subset {subset} of {}", service.display_name());
    let Some(other) = rules.iter().find(|rule| rule.subsets.iter().any(|own| own.name == *subset)) else {
        let Some(used) = rules.iter().find(|rule| Some(&rule.key) == used) else {
            let remedy = format!("Create a DestinationRule for {} with the subset {subset}", service.hostname);
            return (format!("{target}, which no DestinationRule defines"), remedy);
        };
        let own: Vec<String> = used.subsets.iter().map(|own| own.name.to_string()).collect();
        let own = if own.is_empty() { "it has no subsets".to_owned() } else { format!("it has {}", name_some(&own)) };
        let rule = format!("DestinationRule {}", used.key);
        return (format!("{target}, which {rule} lacks ({own})"), format!("Add the subset {subset} to {rule}"));
    };
    let (rule, owner) = (format!("DestinationRule {}", other.key), &other.key.namespace);
    let export = other.export_to.as_ref().unwrap_or(&scope.mesh.default_destination_rule_export_to);
    let (cause, remedy) = match used {
        Some(used) => (
            format!("DestinationRule {used} takes precedence"),
            format!("Add the subset {subset} to DestinationRule {used}"),
        ),
        None if other.workload_selector.is_some() => (
            "its `workloadSelector` does not select that proxy".to_owned(),
            "Define the subset in a rule without a `workloadSelector`".to_owned(),
        ),
        None if !is_discovered(index, scope.mesh, owner)
            || ![client, &service.key.namespace, &scope.mesh.root_namespace].contains(&owner) =>
        {
            (
                format!("that proxy reads no rules from namespace {owner}"),
                format!("Move {rule} to namespace {}", service.key.namespace),
            )
        }
        None if export.rank(owner, client).is_none() => (
            format!("its `exportTo` leaves out namespace {client}"),
            format!("Add namespace {client} to `exportTo` of {rule}"),
        ),
        None => (
            "a rule for a more specific host hides it".to_owned(),
            format!("Define the subset in a rule for {}", service.hostname),
        ),
    };
    (format!("{target}. {rule} defines it, but does not apply to {proxy}, because {cause}"), remedy)
}
