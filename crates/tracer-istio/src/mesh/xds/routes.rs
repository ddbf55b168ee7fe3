//! Step S4 of `docs/classification.md`: the virtual host that matches a request's Host, and the route that the request
//! takes (`httproute.go BuildSidecarOutboundVirtualHosts`).

use crate::mesh::facts::{HttpMatch, HttpRoute, RouteDestination, StringMatch};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::hosts_overlap;
use crate::mesh::index::HasCreationTime;
use crate::mesh::proxy_scope::{EgressImports, EgressScope, ProxyScope};
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::release::ReleaseDifference;
use crate::mesh::request::{MaybeMatch, RequestHead, all_match, any_matches};
use crate::net::Name;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::sync::Arc;

/// The virtual host that matches a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VirtualHost<'a> {
    /// The virtual host of a Service. `routes` are those of a VirtualService or of the Gateway API, if there are any.
    Service { service: &'a Arc<RegistryService>, port: &'a RegistryPort, routes: Option<&'a HostRoutes> },
    /// The virtual host of a VirtualService, for a host without a Service.
    WithoutService(&'a HostRoutes),
    /// The virtual host `*`, which applies the outbound policy: `allow_any` or `block_all`.
    CatchAll,
    /// No virtual host: the proxy answers 404.
    None,
}

/// Returns whether Envoy accepts this Host. Envoy answers 400 to a request with an invalid Host or without a Host
/// (`HeaderUtility::authorityIsValid`).
pub(crate) fn is_valid_authority(host: &str) -> bool {
    !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"#/<>?\\^`{|}".contains(&byte))
}

/// Returns a Host as Envoy compares it: in lower case, and without its port (`HeaderUtility::getPortStart`). For
/// example, `Web:80` becomes `web`.
pub fn normalize_host(host: &str) -> String {
    let bracket = host.rfind(']');
    let colon = host.rfind(':').filter(|colon| bracket.is_none_or(|bracket| bracket < *colon));
    host[..colon.unwrap_or(host.len())].to_ascii_lowercase()
}

/// Parses a Host that is an IP address. IPv6 needs brackets.
pub(crate) fn parse_ip_host(host: &str) -> Option<IpAddr> {
    let inner = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    match inner {
        Some(inner) => inner.parse().ok(),
        None => host.parse().ok().filter(IpAddr::is_ipv4),
    }
}

/// Returns the most specific virtual host for a normalized `host` on the listener `0.0.0.0:port`. This listener is
/// shared: it can serve several Services that have this port.
pub(crate) fn find_virtual_host<'a>(scope: &ProxyScope<'a>, port: u16, host: &str) -> VirtualHost<'a> {
    let Some(egress) = scope.egress_listener_for(port) else { return VirtualHost::CatchAll };
    let routes = RouteConfiguration { scope, egress, port, imports: EgressImports::new(*scope, egress) };
    let (virtual_services, services) = (scope.index.virtual_services_by_host(), scope.index.services_by_host());
    if let Some(virtual_service) = routes.find_host_without_service(host, virtual_services.for_host(host)) {
        return VirtualHost::WithoutService(virtual_service);
    }
    if let Some(virtual_host) = routes.find_service_host(host, false) {
        return virtual_host;
    }
    // Look for a wildcard that matches a suffix of the Host, beginning with the longest suffix. The `*` stands for at
    // least one character, so the loop skips the Host's first character. A client can send a Host with thousands of
    // dots, and building the string `*{suffix}` for each dot would be slow. So the loop builds this string only if a
    // VirtualService has that wildcard.
    //
    // In most wildcards, such as `*.example.com`, the suffix begins at a dot. Other positions matter only if some
    // wildcard covers only a part of a DNS label, such as `*-db.example.com`.
    let has_partial_labels = virtual_services.has_partial_labels() || services.has_partial_labels();
    for (start, character) in host.char_indices().skip(1) {
        if character != '.' && !has_partial_labels {
            continue;
        }
        let suffix = &host[start..];
        let wildcards = virtual_services.for_suffix(suffix);
        if !wildcards.is_empty()
            && let Some(virtual_service) = routes.find_host_without_service(&format!("*{suffix}"), wildcards)
        {
            return VirtualHost::WithoutService(virtual_service);
        }
        if let Some(virtual_host) = routes.choose_service(services.for_suffix(suffix).iter()) {
            return virtual_host;
        }
        // A headless Service also matches the names of its pods, such as `db-0.db`. Envoy does not check whether the
        // client really connected to the IP of `db-0`.
        if character == '.'
            && let Some(virtual_host) = routes.find_service_host(&suffix[1..], true)
        {
            return virtual_host;
        }
    }
    VirtualHost::CatchAll
}

/// Returns the virtual host for a listener that serves a single Service. Such a listener has only this virtual host,
/// and uses it for every Host (`getVirtualHostsForSniffedServicePort`).
pub(crate) fn find_own_virtual_host<'a>(
    scope: &ProxyScope<'a>,
    service: &'a Arc<RegistryService>,
    port: &'a RegistryPort,
) -> VirtualHost<'a> {
    // A `Sidecar` can have one `egress` entry for exactly this port and another one for all ports. Istio takes the
    // routes only from the entry for this port. If only the entry for all ports imports the Service, Envoy has a
    // listener for the Service, but no routes, and answers 404.
    match scope.egress_listener_for(port.number).filter(|egress| scope.imports(*egress, service)) {
        Some(egress) => {
            let routes = find_service_routes(scope, egress, service, port.number);
            VirtualHost::Service { service, port, routes }
        }
        None => VirtualHost::None,
    }
}

/// The virtual hosts of a shared listener on one port. They come from the objects that `egress` imports.
struct RouteConfiguration<'s, 'a> {
    scope: &'s ProxyScope<'a>,
    egress: EgressScope<'a>,
    port: u16,
    imports: EgressImports<'a>,
}

impl<'a> RouteConfiguration<'_, 'a> {
    /// Returns the virtual host of the Service that `name` refers to. `name` is a full host name, a short name such as
    /// `web` or `web.shop`, or an IP address. istiod generates these names from a Service
    /// (`generateVirtualHostDomains`), and this function goes from the name back to the Service.
    fn find_service_host(&self, name: &str, headless_only: bool) -> Option<VirtualHost<'a>> {
        let index = self.scope.index;
        let is_eligible = |service: &&'a Arc<RegistryService>| !headless_only || service.is_headless();
        let by_hostname = |hostname: &str| {
            let services = index.services_named(hostname).iter().chain(self.find_alias_targets(hostname));
            self.choose_service(services.filter(is_eligible))
        };
        if let Some(ip) = parse_ip_host(name) {
            let has_address = |service: &&Arc<RegistryService>| !self.scope.addresses_of(service).is_empty();
            return self.choose_service(index.services_with_ip(ip).iter().filter(has_address).filter(is_eligible));
        }
        let without_dot = name.strip_suffix('.').filter(|_| !self.scope.has_difference(ReleaseDifference::NoFinalDot));
        if let Some(virtual_host) = by_hostname(without_dot.unwrap_or(name)) {
            return Some(virtual_host);
        }
        let suffix = index.domain().suffix();
        let mut labels = name.splitn(4, '.');
        match (labels.next()?, labels.next(), labels.next(), labels.next()) {
            (service, None, ..) => by_hostname(&format!("{service}.{}{suffix}", self.scope.proxy.key.namespace)),
            (service, Some(namespace), None | Some("svc"), None) => {
                by_hostname(&format!("{service}.{namespace}{suffix}"))
            }
            _ => None,
        }
    }

    /// If `hostname` belongs to an ExternalName Service, returns the Services that it points to. Follows a chain of
    /// ExternalName Services to its end (`resolveServiceAliases`).
    fn find_alias_targets(&self, hostname: &str) -> &'a [Arc<RegistryService>] {
        let index = self.scope.index;
        let next = |host: &str| index.services_named(host).iter().find_map(|service| service.alias_of.as_ref());
        let mut seen: SmallVec<&'a Name, 2> = next(hostname).into_iter().collect();
        while let Some(target) = seen.last().and_then(|host| next(host)) {
            if seen.contains(&target) {
                return &[];
            }
            seen.push(target);
        }
        seen.last().map_or(&[], |target| index.services_named(target))
    }

    /// Chooses the Service that Istio prefers among `services`, and returns its virtual host. The Service must be
    /// visible to the client. It must declare the listener's port, and the protocol of this port must be HTTP or
    /// detected from the first bytes. An ExternalName Service can be chosen only if a VirtualService or the Gateway API
    /// defines routes for it.
    fn choose_service(&self, services: impl Iterator<Item = &'a Arc<RegistryService>>) -> Option<VirtualHost<'a>> {
        let scope = self.scope;
        let eligible = services.filter_map(|service| {
            let port = service.port(self.port).filter(|port| port.protocol.is_http_or_sniffed())?;
            let rank = self.imports.contains(service).then(|| scope.export_rank(service))??;
            let routes = find_service_routes(scope, self.egress, service, self.port);
            (service.alias_of.is_none() || routes.is_some()).then_some((rank, service, port, routes))
        });
        let preferred = eligible.min_by(|a, b| {
            let order = |(rank, service): (u8, &'a Arc<RegistryService>)| {
                (service.alias_of.is_none(), rank, service.creation_order())
            };
            order((a.0, a.1)).cmp(&order((b.0, b.1)))
        });
        preferred.map(|(_, service, port, routes)| VirtualHost::Service { service, port, routes })
    }

    /// Returns the VirtualService that creates a virtual host of its own for `host`. Returns `None` if `host` has a
    /// Service with the listener's port (`separateVSHostsAndServices`). Routes of the Gateway API do not count.
    ///
    /// The VirtualService needs an `http` route for this proxy and port. On port 80, that is enough. On any other port,
    /// the VirtualService must also list a host that, unlike `host`, does have a Service with the listener's port.
    fn find_host_without_service(&self, host: &str, virtual_services: &'a [Arc<HostRoutes>]) -> Option<&'a HostRoutes> {
        if virtual_services.is_empty() || self.has_service(host, |_| true) {
            return None;
        }
        sort_by_precedence(self.scope, self.egress, virtual_services.iter()).into_iter().find(|routes| {
            let is_served = |host: &Name| {
                let hostname = self.scope.index.domain().resolve_short_name(host, &routes.key.namespace);
                self.has_service(&hostname, |port| port.protocol.is_http_or_sniffed())
            };
            !routes.is_gateway_api()
                && has_routes(self.scope, routes, self.port)
                && (self.port == 80 || routes.hosts.iter().any(is_served))
        })
    }

    /// Returns whether the client can see a Service that matches `host` and declares the listener's port. A Service
    /// counts only if `is_eligible` returns true for its port.
    fn has_service(&self, host: &str, is_eligible: impl Fn(&RegistryPort) -> bool) -> bool {
        let has_port = |service: &RegistryService| {
            self.imports.contains(service) && service.port(self.port).is_some_and(&is_eligible)
        };
        if !host.starts_with('*') {
            return self.scope.index.services_named(host).iter().any(|service| has_port(service));
        }
        let on_port = self.scope.index.services_on_port(self.port);
        let mut services = on_port.into_iter().flat_map(|on_port| on_port.by_namespace.values().flatten());
        services.any(|service| hosts_overlap(host, &service.hostname) && has_port(service))
    }
}

/// Returns the routes that a VirtualService or the Gateway API defines for a Service, if there are any.
fn find_service_routes<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'a>,
    service: &RegistryService,
    port: u16,
) -> Option<&'a HostRoutes> {
    find_exact_or_wildcard_routes(scope, egress, &service.hostname)
        .into_iter()
        .find(|routes| has_routes(scope, routes, port) && routes.can_apply(service, &scope.proxy.key.namespace))
}

/// The action of a route.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RouteAction<'a> {
    Forward(&'a RouteDestination),
    /// The proxy itself answers with this status: a redirect or a direct response.
    Respond(u16),
    /// A fault aborts the request with this status.
    Abort(u16),
    /// No route matches: the proxy answers 404.
    NotFound,
}

/// A route that a request may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PossibleRoute<'a> {
    pub(crate) action: RouteAction<'a>,
    /// `None` if no route matches.
    pub(crate) route: Option<&'a HttpRoute>,
    /// An unknown part of the request, such as a header, decides whether the request takes this route.
    pub(crate) depends_on_unseen: bool,
}

/// The known properties of a request. The `match` conditions of a route are checked against them.
pub(crate) struct HttpRequest<'a> {
    pub(crate) port: u16,
    pub(crate) authority: Option<&'a str>,
    pub(crate) head: Option<&'a RequestHead>,
    /// Whether the proxy has ended the client's TLS.
    pub(crate) is_https: bool,
}

/// Returns the routes for `hostname` and for all wildcards that match it. The routes are in the order in which Istio
/// tries them (`getConfigsForHost`).
pub(crate) fn find_matching_routes<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'_>,
    hostname: &str,
) -> Vec<&'a HostRoutes> {
    let found = scope.index.virtual_services_by_host().matching(hostname).flatten();
    sort_by_precedence(scope, egress, found)
}

/// Returns the routes for exactly this host, or else the routes for the most specific wildcard
/// (`computeWildcardHostVirtualServiceIndex`).
fn find_exact_or_wildcard_routes<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'_>,
    hostname: &str,
) -> Vec<&'a HostRoutes> {
    let hosts = scope.index.virtual_services_by_host();
    let exact = sort_by_precedence(scope, egress, hosts.exact(hostname).iter());
    if !exact.is_empty() {
        return exact;
    }
    hosts
        .wildcards(hostname)
        .map(|found| sort_by_precedence(scope, egress, found.iter()))
        .find(|routes| !routes.is_empty())
        .unwrap_or_default()
}

/// Sorts routes as istiod does (`VirtualServicesForGateway`, `SelectVirtualServices`). The `exportTo` of a route puts
/// it into one of three groups, in this order:
/// 1. exported to the client's namespace, and defined there
/// 2. exported to the client's namespace, and defined in another namespace
/// 3. exported to `*`
///
/// Within group 3, Gateway API routes from the client's namespace come first. If the client has a `Sidecar`, this
/// preference applies in all three groups. Routes that are still tied are sorted from oldest to newest.
fn sort_by_precedence<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'_>,
    found: impl Iterator<Item = &'a Arc<HostRoutes>>,
) -> Vec<&'a HostRoutes> {
    let mut sorted: Vec<&HostRoutes> =
        found.map(AsRef::as_ref).filter(|routes| scope.imports_routes(egress, routes)).collect();
    sorted.sort_by_key(|routes| {
        let rank = scope.virtual_service_export_rank(routes);
        let prefers_client = rank == Some(2) || egress.listener.is_some();
        let is_of_client = routes.is_gateway_api() && routes.key.namespace == scope.proxy.key.namespace;
        (rank, !(prefers_client && is_of_client), routes.creation_order())
    });
    sorted.dedup_by(|a, b| std::ptr::eq(*a, *b));
    sorted
}

/// Returns whether there is an `http` route for this proxy and port (`BuildHTTPRoutesForVirtualService`).
pub(crate) fn has_routes(scope: &ProxyScope<'_>, routes: &HostRoutes, port: u16) -> bool {
    routes.http.iter().any(|route| {
        route.matches.is_empty() || route.matches.iter().any(|matched| matches_source_and_port(scope, port, matched))
    })
}

/// Returns the routes that the request may take, in order, up to the first one that certainly matches.
pub(crate) fn find_possible_routes<'a>(
    scope: &ProxyScope<'_>,
    routes: &'a HostRoutes,
    request: &HttpRequest<'_>,
) -> Vec<PossibleRoute<'a>> {
    let mut possible = Vec::new();
    let mut depends_on_unseen = false;
    for route in &routes.http {
        let is_match = if route.matches.is_empty() {
            Some(true)
        } else {
            let applying = route.matches.iter().filter(|matched| matches_source_and_port(scope, request.port, matched));
            any_matches(applying.map(|matched| matches_request(matched, request)))
        };
        if is_match != Some(false) {
            depends_on_unseen |= is_match.is_none();
            let possible_route = |action| PossibleRoute { action, route: Some(route), depends_on_unseen };
            possible.extend(route_actions(route).map(possible_route));
        }
        if is_match == Some(true) {
            return possible;
        }
    }
    possible.push(PossibleRoute { action: RouteAction::NotFound, route: None, depends_on_unseen });
    possible
}

/// Returns the actions of a route: a response by the proxy itself, or else one `Forward` for each destination with a
/// weight above 0. If the route has only one destination, its weight is ignored (`applyHTTPRouteDestination`). A fault
/// comes before all of them.
pub(crate) fn route_actions(route: &HttpRoute) -> impl Iterator<Item = RouteAction<'_>> {
    let is_only = route.route.len() == 1;
    let destinations = route.route.iter().filter(move |destination| is_only || destination.weight > 0);
    let response = route.response.map(RouteAction::Respond).or(route.route.is_empty().then_some(RouteAction::NotFound));
    let routed = destinations.map(RouteAction::Forward).filter(move |_| response.is_none()).chain(response);
    let is_routed = route.abort.is_none_or(|abort| !abort.is_certain());
    routed.filter(move |_| is_routed).chain(route.abort.map(|abort| RouteAction::Abort(abort.status)))
}

/// Returns whether a match applies to this proxy and port (`sourceMatchHTTP`).
fn matches_source_and_port(scope: &ProxyScope<'_>, port: u16, matched: &HttpMatch) -> bool {
    // A waypoint does not know the client's labels, so istiod drops every match that has `sourceLabels`
    // (`waypointInboundRoute`).
    if !matched.source_labels.is_empty() && scope.proxy.is_waypoint() {
        return false;
    }
    let by_source = || {
        scope.index.selects_proxy(&matched.source_labels, scope.proxy)
            && matched.source_namespace.as_ref().is_none_or(|own| *own == scope.proxy.key.namespace)
    };
    let by_gateway = matched.gateways.iter().any(|gateway| &**gateway == "mesh");
    matched.port.is_none_or(|own| own == port) && if matched.gateways.is_empty() { by_source() } else { by_gateway }
}

/// Returns whether the request fulfils all conditions of a match (`TranslateRouteMatch`).
pub(crate) fn matches_request(matched: &HttpMatch, request: &HttpRequest<'_>) -> MaybeMatch {
    let head = request.head;
    let matches_path = |uri: &StringMatch| {
        if uri.matches_every_path() {
            return Some(true);
        }
        let path = head?.path_only();
        if matched.ignore_uri_case && !matches!(uri, StringMatch::Regex(_)) {
            uri.to_lowercase().matches(Some(&path.to_ascii_lowercase()))
        } else {
            uri.matches(Some(path))
        }
    };
    // For a condition in `withoutHeaders`, a missing header counts as a header with an empty value. The exception is
    // `StringMatch::Present`, which tests only whether the header exists.
    let lacks_header = |name: &Name, value: &StringMatch| {
        let found = head?.header(name);
        let missing = if *value == StringMatch::Present { None } else { Some("") };
        value.matches(found.as_deref().or(missing)).map(|matches| !matches)
    };
    let single = [
        matched.uri.as_ref().map(matches_path),
        matched.authority.as_ref().map(|authority| authority.matches(Some(request.authority?))),
        matched.method.as_ref().map(|method| method.matches(Some(&head?.method))),
        matched.scheme.as_ref().map(|scheme| scheme.matches(Some(if request.is_https { "https" } else { "http" }))),
        matched.has_unread_condition.then_some(None),
    ];
    // A name with `@` stands for a claim of a token that the gateway has verified.
    let head_for = |name: &Name| head.filter(|head| !name.starts_with('@') || head.tokens.is_empty());
    let headers = matched.headers.iter().map(|(name, value)| match name.as_str() {
        "host" | ":authority" => value.matches(Some(request.authority?)),
        _ => value.matches(head_for(name)?.header(name).as_deref()),
    });
    let without_headers = matched.without_headers.iter().map(|(name, value)| lacks_header(name, value));
    let query = matched.query_params.iter().map(|(name, value)| value.matches(head?.query_param(name)));
    all_match(single.into_iter().flatten().chain(headers).chain(without_headers).chain(query))
}
