//! Routes of the Gateway API. istiod turns them into VirtualServices
//! (`config/kube/gateway/route_collections.go`), and so does this module.

use super::facts::{
    BackendHost, GatewayHttpRule, GatewayRoute, GatewayRouteRules, HttpMatch, HttpRoute, Kind, L4Match, L4Route,
    ObjectKey, RouteBackend, RouteDestination, RouteParentKind, StringMatch, Timestamp, VirtualService,
};
use super::hosts::{ClusterDomain, hosts_overlap};
use super::registry::RegistryService;
use crate::net::Name;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// The routes for some hosts, in the form of a VirtualService.
#[derive(Clone, PartialEq, Debug)]
pub struct HostRoutes {
    routes: Arc<VirtualService>,
    /// The objects of the Gateway API that the routes come from. Empty if the routes come from a VirtualService.
    sources: Box<[RouteObject]>,
}

/// The kind and key of a route of the Gateway API.
pub(crate) type RouteObject = (Kind, ObjectKey);

/// The Service or ServiceEntry to which routes apply. Unlike a `RouteParent`, it has no port.
pub(crate) type ParentKey = (RouteParentKind, ObjectKey);

/// An HTTPRoute or GRPCRoute with its rules.
type HttpRouteRules<'r> = (Kind, &'r GatewayRoute, &'r [GatewayHttpRule]);

/// The HTTP status with which a proxy answers if the matching rule has no backend with a weight above zero.
const NO_WEIGHT_STATUS: u16 = 500;

impl HostRoutes {
    pub(crate) fn of_virtual_service(service: Arc<VirtualService>) -> Self {
        Self { routes: service, sources: Box::default() }
    }

    /// Returns whether the routes come from the Gateway API.
    pub(crate) fn is_gateway_api(&self) -> bool {
        !self.sources.is_empty()
    }

    /// Returns the objects that the routes come from.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (Kind, &ObjectKey)> {
        let own = (!self.is_gateway_api()).then_some((Kind::VirtualService, &self.routes.key));
        own.into_iter().chain(self.sources.iter().map(|(kind, key)| (*kind, key)))
    }

    /// Returns the destinations of all routes.
    pub(crate) fn destinations(&self) -> impl Iterator<Item = &RouteDestination> {
        let streams = self.tcp.iter().chain(&self.tls).flat_map(|route| &route.route);
        self.http.iter().flat_map(|route| &route.route).chain(streams)
    }

    /// Returns the first of these objects. Routes for a gateway have only one.
    pub(crate) fn object(&self) -> (Kind, &ObjectKey) {
        self.sources.first().map_or((Kind::VirtualService, &self.routes.key), |(kind, key)| (*kind, key))
    }

    /// Returns the object of the Gateway API that one of the merged routes comes from.
    pub(crate) fn find_owner(&self, route: &HttpRoute) -> Option<(Kind, &ObjectKey)> {
        let (namespace, name) = route.name.rsplit_once('.')?.0.split_once('.')?;
        self.sources
            .iter()
            .find(|(_, key)| key.name == name && key.namespace == namespace)
            .map(|(kind, key)| (*kind, key))
    }

    /// Returns the HTTP status with which a proxy answers if the Envoy cluster of a route does not exist
    /// (`applyHTTPRouteDestination`).
    pub(crate) fn missing_backend_status(&self) -> u16 {
        if self.is_gateway_api() { 500 } else { 503 }
    }

    /// Returns whether these routes can apply to calls to `service`. `client` is the namespace of the client.
    ///
    /// Routes of the Gateway API must be in the namespace of the Service or of the client
    /// (`buildSidecarVirtualHostsForVirtualService`). They never apply to a ServiceEntry that has only wildcard hosts
    /// (`separateVSHostsAndServices`).
    pub(crate) fn can_apply(&self, service: &RegistryService, client: &str) -> bool {
        let namespace = &self.routes.key.namespace;
        !self.is_gateway_api()
            || (*namespace == service.key.namespace || **namespace == *client)
                && self.routes.hosts.contains(&service.hostname)
                && self.routes.hosts.iter().any(|host| !host.starts_with('*'))
    }
}

impl Deref for HostRoutes {
    type Target = VirtualService;

    fn deref(&self) -> &VirtualService {
        &self.routes
    }
}

impl fmt::Display for HostRoutes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (kind, key)) in self.objects().enumerate() {
            let separator = if position == 0 { "" } else { ", " };
            write!(f, "{separator}{} {key}", kind.name())?;
        }
        Ok(())
    }
}

/// Converts all routes for one parent into the form of VirtualServices. `hosts` are the hosts of the parent.
pub(crate) fn convert_routes(
    parent: &ParentKey,
    hosts: &[Name],
    routes: &[(Kind, Arc<GatewayRoute>)],
    domain: &ClusterDomain,
) -> Vec<HostRoutes> {
    let mut converted = Vec::new();
    // HTTPRoutes and GRPCRoutes are merged if they are in the same namespace and apply to the same port.
    let mut groups: BTreeMap<(&Name, Option<u16>), Vec<HttpRouteRules<'_>>> = BTreeMap::new();
    for (kind, route) in routes {
        for port in parent_ports(route, parent) {
            match &route.rules {
                GatewayRouteRules::Http(rules) if rules.is_empty() => {}
                GatewayRouteRules::Http(rules) => {
                    groups.entry((&route.key.namespace, port)).or_default().push((*kind, route, rules));
                }
                GatewayRouteRules::Tcp(rules) => {
                    let tcp = rules.iter().map(|backends| convert_tcp_rule(backends, port, domain)).collect();
                    let service = virtual_service(route, "tcp", hosts.to_vec());
                    converted.push(host_routes(*kind, route, VirtualService { tcp, ..service }));
                }
                GatewayRouteRules::Tls(rules) => converted.extend(hosts.iter().map(|host| {
                    let server_names = find_server_names(&route.hostnames, hosts, host);
                    let has_weight = |backends: &&Vec<RouteBackend>| backends.iter().any(|backend| backend.weight > 0);
                    let convert = |backends: &Vec<RouteBackend>| L4Route {
                        matches: vec![L4Match { port, sni_hosts: server_names.clone(), ..L4Match::default() }],
                        route: convert_backends(backends, domain),
                    };
                    let tls = rules.iter().filter(has_weight).map(convert).collect();
                    let service = virtual_service(route, "tls", vec![host.clone()]);
                    host_routes(*kind, route, VirtualService { tls, ..service })
                })),
            }
        }
    }
    converted.extend(
        groups.into_iter().map(|((namespace, port), group)| merge_group(namespace, port, hosts, group, domain)),
    );
    converted
}

/// Converts a route for the Gateways among its parents. Which listeners take it is decided for each call.
pub(crate) fn convert_for_gateways(kind: Kind, route: &GatewayRoute, domain: &ClusterDomain) -> HostRoutes {
    let mut hosts: Vec<Name> = route.hostnames.iter().map(|host| host.to_ascii_lowercase().into()).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts.extend(hosts.is_empty().then(|| "*".into()));
    let gateways = route.gateways.iter().map(|parent| parent.key.to_string().into()).collect();
    let mut service =
        VirtualService { key: route.key.clone(), created: route.created, gateways, ..virtual_service_for(hosts) };
    match &route.rules {
        GatewayRouteRules::Http(rules) => service.http = convert_http_rules(&route.key, rules, None, domain).collect(),
        GatewayRouteRules::Tcp(rules) => {
            service.tcp = rules.iter().map(|own| convert_tcp_rule(own, None, domain)).collect();
        }
        GatewayRouteRules::Tls(rules) => {
            let matches = vec![L4Match { sni_hosts: service.hosts.clone(), ..L4Match::default() }];
            let convert =
                |own: &Vec<RouteBackend>| L4Route { matches: matches.clone(), route: convert_backends(own, domain) };
            service.tls = rules.iter().map(convert).collect();
        }
    }
    host_routes(kind, route, service)
}

/// Returns the parent's ports to which the route applies. `None` stands for all ports.
fn parent_ports(route: &GatewayRoute, parent: &ParentKey) -> Vec<Option<u16>> {
    let is_parent = |known: &&super::facts::RouteParent| known.kind == parent.0 && known.key == parent.1;
    let mut ports: Vec<_> = route.parents.iter().filter(is_parent).map(|known| known.port).collect();
    ports.sort_unstable();
    ports.dedup();
    ports
}

/// Merges the rules of several HTTPRoutes and GRPCRoutes into one sorted list. Rules with more specific conditions come
/// first. If two rules are equally specific, the rule of the older route comes first (`mergeHTTPRoutes`).
fn merge_group(
    namespace: &Name,
    port: Option<u16>,
    hosts: &[Name],
    mut group: Vec<HttpRouteRules<'_>>,
    domain: &ClusterDomain,
) -> HostRoutes {
    group.sort_by_key(|(_, route, _)| (route.created, &route.key));
    let mut http: Vec<HttpRoute> =
        group.iter().flat_map(|(_, route, rules)| convert_http_rules(&route.key, rules, port, domain)).collect();
    http.sort_by_key(match_precedence);
    let port = port.map_or_else(String::new, |port| format!("~{port}"));
    let host = hosts.first().map_or("", |host| host);
    let routes = VirtualService {
        key: ObjectKey { namespace: namespace.clone(), name: format!("{namespace}{port}~{host}").into() },
        created: group.first().map_or(Timestamp::default(), |(_, route, _)| route.created),
        http,
        ..virtual_service_for(hosts.to_vec())
    };
    let sources = group.iter().map(|(kind, route, _)| (*kind, route.key.clone())).collect();
    HostRoutes { routes: Arc::new(routes), sources }
}

/// Converts each rule into one `HttpRoute` per entry of the rule's `matches`, or into a single `HttpRoute` if `matches`
/// is empty (`convertHTTPRoute`).
fn convert_http_rules<'r>(
    key: &'r ObjectKey,
    rules: &'r [GatewayHttpRule],
    port: Option<u16>,
    domain: &'r ClusterDomain,
) -> impl Iterator<Item = HttpRoute> + 'r {
    rules.iter().enumerate().flat_map(move |(position, rule)| {
        let has_weight = rule.backends.iter().any(|backend| backend.weight > 0);
        let route = HttpRoute {
            name: format!("{}.{}.{position}", key.namespace, key.name).into(),
            matches: Vec::new(),
            route: if has_weight { convert_backends(&rule.backends, domain) } else { Vec::new() },
            response: rule.redirect.or((!has_weight).then_some(NO_WEIGHT_STATUS)),
            abort: None,
            effects: rule.effects.clone(),
            timeouts: rule.timeouts.clone(),
            delegate: None,
        };
        let any = port.map(|port| HttpMatch { port: Some(port), ..HttpMatch::default() });
        let matches = rule.matches.iter().map(move |matched| Some(HttpMatch { port, ..matched.clone() }));
        let without_match = rule.matches.is_empty().then_some(any);
        matches
            .chain(without_match)
            .map(move |matched| HttpRoute { matches: matched.into_iter().collect(), ..route.clone() })
    })
}

/// Returns the sort key of a route (`sortHTTPRoutes`). Exact paths come first, then prefixes, then regular expressions.
/// Ties are broken in this order: a longer path, a condition on the method, more conditions on headers, more conditions
/// on query parameters.
pub(crate) fn match_precedence(route: &HttpRoute) -> Reverse<(bool, u8, usize, bool, usize, usize)> {
    let Some(matched) = route.matches.first() else { return Reverse((false, 0, 0, false, 0, 0)) };
    let (rank, length) = match &matched.uri {
        Some(StringMatch::Exact(path)) => (3, path.len()),
        Some(StringMatch::Prefix(path) | StringMatch::PathPrefix(path)) => (2, path.len()),
        Some(StringMatch::Regex(path)) => (1, path.len()),
        Some(StringMatch::Present) | None => (0, 0),
    };
    Reverse((true, rank, length, matched.method.is_some(), matched.headers.len(), matched.query_params.len()))
}

/// Converts a rule of a TCPRoute. If no backend has a weight above zero, the route leads to an Envoy cluster that does
/// not exist (`convertTCPRoute`).
fn convert_tcp_rule(backends: &[RouteBackend], port: Option<u16>, domain: &ClusterDomain) -> L4Route {
    let matches = port.map(|port| L4Match { port: Some(port), ..L4Match::default() });
    let mut route = convert_backends(backends, domain);
    if route.is_empty() {
        route.push(RouteDestination { host: "internal.cluster.local".into(), port: None, subset: None, weight: 0 });
    }
    L4Route { matches: matches.into_iter().collect(), route }
}

/// Returns the server names (SNI) that a TLSRoute matches for `host`. `hosts` are all hosts of the route's parent, and
/// `host` is one of them.
///
/// The names come from the route's `hostnames`, or from `hosts` if `hostnames` is empty or `*`. If there are several
/// names, only those that overlap with `host` are returned. If none of them overlaps, the result is empty, which means
/// that the route matches every server name (`compatibleRoutesForHost`).
fn find_server_names(hostnames: &[Name], hosts: &[Name], host: &Name) -> Vec<Name> {
    let is_any = hostnames.is_empty() || matches!(hostnames, [only] if &**only == "*");
    let names = if is_any { hosts } else { hostnames };
    if names.len() < 2 {
        return names.to_vec();
    }
    names.iter().filter(|name| hosts_overlap(host, name)).cloned().collect()
}

/// Converts the backends with a weight above zero (`buildDestination`).
fn convert_backends(backends: &[RouteBackend], domain: &ClusterDomain) -> Vec<RouteDestination> {
    let weighted = backends.iter().filter(|backend| backend.weight > 0);
    let convert = |backend: &RouteBackend| RouteDestination {
        host: match &backend.host {
            BackendHost::Service(key) => domain.service_host(key),
            BackendHost::Hostname(host) | BackendHost::Unsimulated(host) => host.clone(),
            BackendHost::Unsupported => "".into(),
        },
        port: Some(backend.port),
        subset: None,
        weight: backend.weight,
    };
    weighted.map(convert).collect()
}

fn virtual_service(route: &GatewayRoute, protocol: &str, hosts: Vec<Name>) -> VirtualService {
    let name = format!("{}~{protocol}~{}", route.key.name, hosts.first().map_or("", |host| host)).into();
    let key = ObjectKey { namespace: route.key.namespace.clone(), name };
    VirtualService { key, created: route.created, ..virtual_service_for(hosts) }
}

fn virtual_service_for(hosts: Vec<Name>) -> VirtualService {
    VirtualService {
        key: ObjectKey { namespace: "".into(), name: "".into() },
        created: Timestamp::default(),
        hosts,
        gateways: Vec::new(),
        export_to: None,
        http: Vec::new(),
        tls: Vec::new(),
        tcp: Vec::new(),
        manager: None,
    }
}

fn host_routes(kind: Kind, route: &GatewayRoute, routes: VirtualService) -> HostRoutes {
    HostRoutes { routes: Arc::new(routes), sources: [(kind, route.key.clone())].into() }
}
