//! Step S2 of `docs/classification.md`: the outbound listeners of a sidecar and their filter chains (`listener.go
//! buildSidecarOutboundListeners`).
//!
//! A listener is bound to the Service port, never to the target port. If several Services need the same listener,
//! istiod merges their filter chains.
//!
//! A headless Service has no IP of its own. For its TCP ports, istiod creates either a listener for each endpoint, or a
//! filter chain for each endpoint in the listener `0.0.0.0:port` (see `has_chain_per_endpoint`).
//!
//! This module builds only the listener for one destination address and port, which the functions call `to`.

use super::inbound::RESERVED_PORTS;
use super::routes::find_matching_routes;
use crate::mesh::facts::{L4Match, L4Route, RouteDestination};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::protocol::{ListenerProtocol, Protocol};
use crate::mesh::proxy_scope::{EgressImports, EgressScope, ProxyScope};
use crate::mesh::registry::{RegistryPort, RegistryService, is_single_address};
use crate::net::{Endpoint, Name};
use ipnet::IpNet;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::sync::Arc;

/// The listener that accepts the connections to one address and port.
#[derive(Clone, Debug)]
pub(crate) struct OutboundListener<'a> {
    pub(crate) bind: ListenerBind,
    pub(crate) tcp_chains: SmallVec<TcpChain<'a>, 1>,
    pub(crate) http_chain: Option<HttpChain<'a>>,
    /// The first Service that needs the listener.
    first_service: &'a Arc<RegistryService>,
    /// The protocol of the listener. It can change each time another Service port is merged into the listener
    /// (`outboundListenerEntry.protocol`).
    merged_protocol: Protocol,
    /// Whether the called address is an endpoint of a Service, and has its own filter chain in this listener. Only a
    /// listener on `0.0.0.0:port` can have such a chain (see `has_chain_per_endpoint`).
    has_endpoint_chain: bool,
}

/// The address that a listener is bound to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListenerBind {
    /// `ip:port`
    Exact,
    /// `0.0.0.0:port`
    Wildcard,
    /// Any port: `virtualOutbound`.
    CatchAll,
}

/// The filter chain for HTTP.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HttpChain<'a> {
    /// The chain belongs to one Service, and uses the routes of this Service for every Host.
    Own { service: &'a Arc<RegistryService>, port: &'a RegistryPort },
    /// The chain has the routes of every Service on the port, and the request's Host selects among them.
    Shared {
        /// If `true`, the listener inspects the first bytes, and the chain gets only HTTP connections. If `false`, the
        /// chain accepts every connection, for example on a port with the protocol `http_proxy`.
        inspected: bool,
    },
}

/// A Service port that needs a listener.
struct ListenerCandidate<'a> {
    /// How widely the Service is exported, from 0 (private) to 2 (public); see `ExportTo::rank`. Services with a lower
    /// rank are added to the listener first.
    rank: u8,
    service: &'a Arc<RegistryService>,
    port: &'a RegistryPort,
    protocol: Protocol,
    cidr: Option<IpNet>,
    /// Whether the destination is an endpoint of this Service, and has its own filter chain in the listener
    /// `0.0.0.0:port` (see `has_chain_per_endpoint`).
    is_for_endpoint: bool,
}

/// Returns the listener that is bound to exactly `to`, or else the listener on `0.0.0.0:port`.
pub(crate) fn find_listener<'a>(scope: &ProxyScope<'a>, to: Endpoint) -> Option<OutboundListener<'a>> {
    let build = |bind| build_listener(scope, to, bind, true);
    build(ListenerBind::Exact).or_else(|| build(ListenerBind::Wildcard))
}

/// Returns the listener that the proxy uses as long as it does not know that `to` is an endpoint of a Service. For
/// example, `to` is a new pod, and istiod's update has not reached the proxy yet.
pub(crate) fn find_listener_without_endpoint<'a>(scope: &ProxyScope<'a>, to: Endpoint) -> Option<OutboundListener<'a>> {
    build_listener(scope, to, ListenerBind::Wildcard, false)
}

/// Builds the listener for `to` with this kind of `bind`. If `knows_endpoint` is false, the listener lacks the filter
/// chain that exists only because `to` is an endpoint.
fn build_listener<'a>(
    scope: &ProxyScope<'a>,
    to: Endpoint,
    bind: ListenerBind,
    knows_endpoint: bool,
) -> Option<OutboundListener<'a>> {
    if bind == ListenerBind::Wildcard && RESERVED_PORTS.contains(&to.port) {
        return None;
    }
    let mut listener = None;
    for egress in scope.egress_listeners() {
        match egress.port() {
            Some(port) if port.number != to.port => continue,
            // This `egress` entry of the `Sidecar` is for all ports. It is ignored if an entry for exactly this port
            // has already created the listener.
            None if listener.is_some() => break,
            _ => {}
        }
        let mut candidates = find_candidates(scope, egress, to, bind);
        candidates.sort_by(|a, b| (a.rank, a.service.creation_order()).cmp(&(b.rank, b.service.creation_order())));
        candidates.retain(|candidate| knows_endpoint || !candidate.is_for_endpoint);
        for candidate in &candidates {
            listener = add_candidate(scope, egress, (bind, to), listener, candidate);
        }
        if let Some(listener) = &mut listener {
            listener.has_endpoint_chain |= candidates.iter().any(|candidate| candidate.is_for_endpoint);
        }
    }
    listener
}

/// Returns the Service ports that need the listener for `to` with this kind of `bind`.
///
/// All Service ports with the protocol HTTP or HTTP/2 have the same effect on the listener `0.0.0.0:port`, so the
/// result contains only one of them. Usually, any of them will do. But another Service may use the same port number for
/// a protocol that conflicts with HTTP, such as MySQL. istiod adds the Service ports to the listener one by one, and in
/// a conflict the earlier port wins. So if a conflict is possible, the result contains the earliest HTTP port in
/// istiod's order.
fn find_candidates<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'a>,
    to: Endpoint,
    bind: ListenerBind,
) -> Vec<ListenerCandidate<'a>> {
    let index = scope.index;
    let imports = EgressImports::new(*scope, egress);
    let candidate = |service: &'a Arc<RegistryService>, port: &'a RegistryPort| -> Option<ListenerCandidate<'a>> {
        let protocol = egress.port().map_or(port.protocol, |own| Protocol::parse(&own.protocol));
        let (service_bind, cidr) = find_bind(scope, service, port, protocol, egress, to)?;
        if has_chain_per_endpoint(scope, egress, service, port) {
            return None;
        }
        let is_candidate = service_bind == bind && service.alias_of.is_none() && imports.contains(service);
        let rank = is_candidate.then(|| scope.export_rank(service))??;
        Some(ListenerCandidate { rank, service, port, protocol, cidr, is_for_endpoint: false })
    };
    if egress.port().is_some() {
        let on_port = index.services_on_port(to.port);
        let services = on_port.into_iter().flat_map(|on_port| on_port.by_namespace.values().flatten());
        return services.filter_map(|service| candidate(service, service.port(to.port)?)).collect();
    }
    if bind == ListenerBind::Exact {
        let by_endpoint = index.services_with_endpoint(to.ip).map(|(service, port, _)| (service, port));
        let entries = index.service_entries_with_endpoint(to.ip, index.pod_at(to.ip, scope.as_of).map(AsRef::as_ref));
        let by_address = index.services_with_ip(to.ip).iter().chain(entries);
        let by_address = by_address.filter_map(|service| Some((service, service.port(to.port)?)));
        let all = by_endpoint.filter(|(_, port)| port.number == to.port).chain(by_address);
        return all.filter_map(|(service, port)| candidate(service, port)).collect();
    }
    let Some(on_port) = index.services_on_port(to.port) else { return Vec::new() };
    let of_service = |service: &'a Arc<RegistryService>| candidate(service, service.port(to.port)?);
    let mut candidates: Vec<_> = on_port.wildcard.iter().filter_map(of_service).collect();
    candidates.extend(find_endpoint_chain_candidates(scope, egress, to));
    let in_namespace = |namespace: &str| on_port.plain_http.get(namespace).into_iter().flatten();
    let mut plain: Box<dyn Iterator<Item = ListenerCandidate<'a>>> = match egress.namespaces(&scope.proxy.key.namespace)
    {
        Some(namespaces) => Box::new(namespaces.flat_map(in_namespace).filter_map(of_service)),
        None => Box::new(on_port.plain_http.values().flatten().filter_map(of_service)),
    };
    // Thousands of Services can have an HTTP port with this number, so it is expensive to find the one that istiod adds
    // first. If all other candidates are plain TCP or TLS, any HTTP port will do, because HTTP never conflicts with
    // these protocols.
    if candidates.iter().all(|candidate| matches!(candidate.protocol, Protocol::Tcp | Protocol::Tls)) {
        candidates.extend(plain.next());
    } else {
        candidates.extend(
            plain.min_by(|a, b| (a.rank, a.service.creation_order()).cmp(&(b.rank, b.service.creation_order()))),
        );
    }
    candidates
}

/// Returns whether each endpoint of this Service port has a filter chain in the listener `0.0.0.0:port`, instead of a
/// listener of its own. istiod does this only for TCP ports, and not for ports with protocol detection
/// (`EnableHeadlessFilterChainListener`).
fn has_chain_per_endpoint(
    scope: &ProxyScope<'_>,
    egress: EgressScope<'_>,
    service: &RegistryService,
    port: &RegistryPort,
) -> bool {
    service.has_listener_per_endpoint(port)
        && port.protocol.outbound_listener() == Some(ListenerProtocol::Tcp)
        && egress.listener.is_none_or(|listener| listener.port.is_none() && listener.bind.is_none())
        && scope.control_plane().shares_headless_listeners
}

/// Returns the Service ports whose endpoints have filter chains in the listener `0.0.0.0:port`.
///
/// istiod creates a chain for every endpoint of a Service, but the simulation builds the chain of only one endpoint.
/// It uses the called address if that is an endpoint of the Service, and an arbitrary endpoint otherwise. The field
/// `cidr` of each candidate holds the chosen address.
///
/// The chain of this arbitrary endpoint does not match the called address, but can still affect the connection:
/// - The chain's protocol can conflict with the protocol of another Service (see `is_exclusive`). The listener then
///   keeps only one of the two protocols.
/// - A VirtualService for the endpoint's Service can add chains that match other addresses, or that make the listener
///   wait for an SNI.
/// - The chain makes istiod create a TCP listener on the port. With the outbound policy `ALLOW_ANY_DYNAMIC_DNS`, this
///   listener prevents the proxy from forwarding an HTTP request to the name in its Host header.
///
/// The result omits Services that cannot affect the call. This avoids reading their endpoints.
fn find_endpoint_chain_candidates<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'a>,
    to: Endpoint,
) -> Vec<ListenerCandidate<'a>> {
    let index = scope.index;
    let on_port = index.services_on_port(to.port).filter(|_| scope.control_plane().shares_headless_listeners);
    let Some(on_port) = on_port else { return Vec::new() };
    let ports =
        || on_port.by_namespace.values().flatten().filter_map(|service| Some((service, service.port(to.port)?)));
    let can_conflict = ports().any(|(_, port)| is_exclusive(port.protocol));
    let of_destination: Vec<_> = index.registry_services_with_endpoint(to.ip, scope.as_of).collect();
    let imports = EgressImports::new(*scope, egress);
    let mut needs_any_chain = scope.uses_dynamic_dns();
    let candidate = |(service, port): (&'a Arc<RegistryService>, &'a RegistryPort)| {
        if !has_chain_per_endpoint(scope, egress, service, port) || !imports.contains(service) {
            return None;
        }
        let is_for_endpoint = of_destination.iter().any(|(known, own, _)| Arc::ptr_eq(known, service) && *own == port);
        let ip = if is_for_endpoint {
            to.ip
        } else if needs_any_chain || can_conflict || !find_matching_routes(scope, egress, &service.hostname).is_empty()
        {
            // A proxy has no filter chain for its own address.
            let mut ips = index.endpoints(service, port, scope.as_of).into_iter().map(|endpoint| endpoint.ip);
            ips.find(|ip| scope.proxy.ips.first() != Some(ip))?
        } else {
            return None;
        };
        let rank = scope.export_rank(service)?;
        needs_any_chain = false;
        Some(ListenerCandidate { rank, service, port, protocol: port.protocol, cidr: Some(ip.into()), is_for_endpoint })
    };
    ports().filter_map(candidate).collect()
}

/// Returns whether the protocol cannot share a listener with another protocol (`isConflictWithWellKnownPort`).
fn is_exclusive(protocol: Protocol) -> bool {
    matches!(protocol, Protocol::Mongo | Protocol::MySql)
}

/// Returns the address that the listener of a Service port is bound to. Returns `None` if this listener cannot accept a
/// connection to `to`.
///
/// For a ServiceEntry with an address range (CIDR), also returns this range. If there are several ranges, returns the
/// one that contains `to`, or else the first range. The listener also accepts connections to addresses outside the
/// range, but the ServiceEntry's filter chain does not match such connections.
fn find_bind(
    scope: &ProxyScope<'_>,
    service: &RegistryService,
    port: &RegistryPort,
    protocol: Protocol,
    egress: EgressScope<'_>,
    to: Endpoint,
) -> Option<(ListenerBind, Option<IpNet>)> {
    if let Some(bind) = egress.listener.and_then(|listener| listener.bind) {
        let wildcard = bind.is_unspecified().then_some((ListenerBind::Wildcard, None));
        return if bind.to_canonical() == to.ip { Some((ListenerBind::Exact, None)) } else { wildcard };
    }
    match protocol.outbound_listener()? {
        ListenerProtocol::Http => Some((ListenerBind::Wildcard, None)),
        ListenerProtocol::Tcp | ListenerProtocol::Auto => {
            if egress.port().is_none() && (service.is_headless() || service.has_listener_per_endpoint(port)) {
                return Some((ListenerBind::Exact, None));
            }
            let addresses = scope.addresses_of(service);
            if addresses.is_empty() {
                return Some((ListenerBind::Wildcard, None));
            }
            if addresses.contains(&IpNet::from(to.ip)) {
                return Some((ListenerBind::Exact, None));
            }
            let mut ranges = addresses.iter().filter(|net| !is_single_address(net));
            let cidr = ranges.clone().find(|net| net.contains(&to.ip)).or_else(|| ranges.next())?;
            Some((ListenerBind::Wildcard, Some(*cidr)))
        }
    }
}

/// Adds a Service port to the listener, or creates or replaces the listener. A listener for both HTTP and TCP inspects
/// the first bytes (`buildSidecarOutboundListener`).
fn add_candidate<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'a>,
    (bind, to): (ListenerBind, Endpoint),
    listener: Option<OutboundListener<'a>>,
    candidate: &ListenerCandidate<'a>,
) -> Option<OutboundListener<'a>> {
    let ListenerCandidate { service, port, protocol, .. } = *candidate;
    let shared_chain = HttpChain::Shared { inspected: bind == ListenerBind::Wildcard };
    if protocol == Protocol::HttpProxy {
        let http_chain = Some(HttpChain::Shared { inspected: false });
        return Some(OutboundListener {
            bind,
            tcp_chains: SmallVec::new(),
            http_chain,
            first_service: service,
            merged_protocol: Protocol::HttpProxy,
            has_endpoint_chain: false,
        });
    }
    let Some(candidate_protocol) = protocol.outbound_listener() else { return listener };
    let build_tcp = || build_tcp_chains(scope, egress, bind, candidate);
    let own_chain = if bind == ListenerBind::Wildcard { shared_chain } else { HttpChain::Own { service, port } };
    let can_merge = |listener: &OutboundListener<'_>| {
        candidate_protocol != ListenerProtocol::Auto || listener.merged_protocol != Protocol::HttpProxy
    };
    let Some(mut listener) = listener.filter(can_merge) else {
        let (tcp_chains, http_chain, merged_protocol) = match candidate_protocol {
            ListenerProtocol::Http if bind == ListenerBind::Wildcard => {
                (SmallVec::new(), Some(shared_chain), Protocol::Auto)
            }
            ListenerProtocol::Http => (SmallVec::new(), Some(shared_chain), protocol),
            ListenerProtocol::Tcp => (build_tcp(), None, protocol),
            ListenerProtocol::Auto => (build_tcp(), Some(own_chain), Protocol::Auto),
        };
        return Some(OutboundListener {
            bind,
            tcp_chains,
            http_chain,
            first_service: service,
            merged_protocol,
            has_endpoint_chain: false,
        });
    };
    let is_tcp = listener.merged_protocol.outbound_listener() == Some(ListenerProtocol::Tcp);
    let is_conflict =
        (is_exclusive(protocol) || is_exclusive(listener.merged_protocol)) && protocol != listener.merged_protocol;
    match candidate_protocol {
        _ if is_conflict => {}
        ListenerProtocol::Http if is_tcp => {
            listener.http_chain = Some(shared_chain);
            listener.merged_protocol = Protocol::Auto;
        }
        ListenerProtocol::Auto if is_tcp => {
            listener.merge_tcp_chains(to, build_tcp());
            listener.http_chain = Some(own_chain);
            listener.merged_protocol = Protocol::Auto;
        }
        ListenerProtocol::Tcp => {
            listener.merge_tcp_chains(to, build_tcp());
            if listener.merged_protocol.is_http() {
                listener.merged_protocol = Protocol::Auto;
            }
        }
        ListenerProtocol::Auto if scope.release().merges_detected_ports() => listener.merge_tcp_chains(to, build_tcp()),
        ListenerProtocol::Http | ListenerProtocol::Auto => {}
    }
    Some(listener)
}

impl<'a> OutboundListener<'a> {
    /// Returns whether the listener or one of its filter chains exists only because the destination is an endpoint of a
    /// Service.
    pub(crate) fn is_at_endpoint(&self) -> bool {
        self.has_endpoint_chain
            || self.bind == ListenerBind::Exact
                && self.first_service.addresses.is_empty()
                && self.first_service.allocated_addresses().is_empty()
    }

    /// Describes the Service behind the listener. If several Services share the listener, describes one of them,
    /// preferably a Service that has the destination as an address or endpoint.
    pub(crate) fn describe_origin(&self, scope: &ProxyScope<'_>, to: Endpoint) -> String {
        let for_destination = self.tcp_chains.iter().find(|chain| chain.accepts_address(to.ip));
        match (for_destination.or(self.tcp_chains.first()), self.http_chain) {
            (_, Some(HttpChain::Own { service, .. })) => service.display_name(),
            (Some(chain), _) => chain.service.display_name(),
            (None, _) => {
                let has_http_port = |service: &&Arc<RegistryService>| {
                    service.port(to.port).is_some_and(|port| port.protocol.is_http()) && scope.can_see(service)
                };
                let mut services = scope.index.services_with_endpoint(to.ip).map(|(service, ..)| service);
                let of_destination = services.find(has_http_port);
                format!("HTTP port {} of {}", to.port, of_destination.unwrap_or(self.first_service).display_name())
            }
        }
    }

    /// Adds each incoming filter chain, unless an existing chain has the same conditions (`mergeTCPFilterChains`).
    ///
    /// A chain whose address ranges exclude `to` never gets the simulated connection. Such a chain still has one
    /// effect: if it matches on an SNI, the whole listener waits for the first bytes. Nothing else about these chains
    /// matters, so this function keeps at most two of them: one with an SNI and one without.
    ///
    /// On some ports, the HTTP chain accepts every connection, for example if the protocol is `http_proxy`. On such
    /// ports, TCP chains without conditions are left out.
    fn merge_tcp_chains(&mut self, to: Endpoint, incoming: impl IntoIterator<Item = TcpChain<'a>>) {
        let accepts_everything = matches!(self.http_chain, Some(HttpChain::Shared { inspected: false }));
        for chain in incoming {
            if accepts_everything && chain.cidrs.is_empty() && chain.matches_any_sni() {
                continue;
            }
            let is_known = |known: &TcpChain<'_>| {
                if chain.accepts_address(to.ip) {
                    known.conflicts_with(&chain)
                } else {
                    !known.accepts_address(to.ip) && known.server_names.is_empty() == chain.server_names.is_empty()
                }
            };
            if !self.tcp_chains.iter().any(is_known) {
                self.tcp_chains.push(chain);
            }
        }
    }
}

/// A filter chain that ends in `tcp_proxy`.
#[derive(Clone, Debug)]
pub(crate) struct TcpChain<'a> {
    /// The destination addresses that select the chain. Empty: any address.
    pub(crate) cidrs: SmallVec<IpNet, 1>,
    /// The SNIs that select the chain. Empty: any SNI, or no SNI.
    pub(crate) server_names: SmallVec<Name, 1>,
    pub(crate) service: &'a Arc<RegistryService>,
    pub(crate) port: &'a RegistryPort,
    /// The route of a VirtualService, TCPRoute or TLSRoute. `None`: the chain leads to the Service itself.
    pub(crate) route: Option<(&'a HostRoutes, &'a [RouteDestination])>,
}

impl TcpChain<'_> {
    pub(crate) fn accepts_address(&self, ip: IpAddr) -> bool {
        self.cidrs.is_empty() || self.cidrs.iter().any(|net| net.contains(&ip))
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let sorted_names = |chain: &Self| {
            let mut names: Vec<_> = chain.server_names.iter().filter(|name| &***name != "*").cloned().collect();
            names.sort();
            names
        };
        let sorted_ranges = |chain: &Self| {
            let mut ranges: Vec<_> = chain.cidrs.iter().map(IpNet::trunc).collect();
            ranges.sort();
            ranges
        };
        sorted_names(self) == sorted_names(other) && sorted_ranges(self) == sorted_ranges(other)
    }
}

/// Builds the TCP filter chains of a Service port: those of VirtualServices with `tls` or `tcp` routes, and the
/// Service's own chain (`tls.go buildSidecarOutboundTLSFilterChainOpts`, `buildSidecarOutboundTCPFilterChainOpts`).
///
/// A matching `tls` route replaces the Service's own chain. A matching `tcp` route replaces this chain only if the
/// route is for all destination addresses.
fn build_tcp_chains<'a>(
    scope: &ProxyScope<'a>,
    egress: EgressScope<'a>,
    bind: ListenerBind,
    candidate: &ListenerCandidate<'a>,
) -> SmallVec<TcpChain<'a>, 1> {
    let ListenerCandidate { service, port, protocol, cidr, .. } = *candidate;
    let chain = |route, cidrs, server_names| TcpChain { cidrs, server_names, service, port, route };
    let service_cidr = || cidr.into_iter().collect::<SmallVec<IpNet, 1>>();
    let subnets = |matched: &L4Match| {
        if matched.destination_subnets.is_empty() {
            service_cidr()
        } else {
            matched.destination_subnets.iter().copied().collect()
        }
    };
    let applies = |matched: &&L4Match| l4_matches_source_and_port(scope, port.number, matched);
    let owners = find_matching_routes(scope, egress, &service.hostname);
    let leads_somewhere = |(_, route): &(&'a HostRoutes, &'a L4Route)| !route.route.is_empty();
    let mut chains = SmallVec::new();
    if protocol == Protocol::Tls {
        let routes = owners.iter().flat_map(|owner| owner.tls.iter().map(move |route| (*owner, route)));
        for (owner, route) in routes.filter(leads_somewhere) {
            for matched in route.matches.iter().filter(applies) {
                let names = matched.sni_hosts.iter().map(|name| name.to_ascii_lowercase().into()).collect();
                chains.push(chain(Some((owner, &route.route[..])), subnets(matched), names));
            }
        }
        if chains.is_empty() {
            // If a Service has an address range or no address, it shares the listener `0.0.0.0:port` with other
            // Services. Its chain then matches on the SNI, to distinguish it from these Services. A chain for a single
            // endpoint needs no SNI, because it matches on the endpoint's address.
            let is_shared = cidr.is_some() || (service.addresses.is_empty() && bind == ListenerBind::Wildcard);
            let needs_sni = is_shared && !has_chain_per_endpoint(scope, egress, service, port);
            let names = needs_sni.then(|| service.hostname.clone()).into_iter().collect();
            chains.push(chain(None, service_cidr(), names));
        }
        return chains;
    }
    let routes = owners.iter().flat_map(|owner| owner.tcp.iter().map(move |route| (*owner, route)));
    for (owner, route) in routes.filter(leads_somewhere) {
        let target = Some((owner, &route.route[..]));
        let matches: Vec<&L4Match> = route.matches.iter().filter(applies).collect();
        if route.matches.is_empty() || matches.iter().any(|matched| matched.destination_subnets.is_empty()) {
            chains.push(chain(target, service_cidr(), SmallVec::new()));
            return chains;
        }
        let cidrs: SmallVec<IpNet, 1> =
            matches.iter().flat_map(|matched| matched.destination_subnets.iter().copied()).collect();
        if !cidrs.is_empty() {
            chains.push(chain(target, cidrs, SmallVec::new()));
        }
    }
    chains.push(chain(None, service_cidr(), SmallVec::new()));
    chains
}

/// Returns whether a `match` of a `tcp` or `tls` route applies to this proxy and port (`matchTLS`, `matchTCP`).
fn l4_matches_source_and_port(scope: &ProxyScope<'_>, port: u16, matched: &L4Match) -> bool {
    (matched.gateways.is_empty() || matched.gateways.iter().any(|gateway| &**gateway == "mesh"))
        && matched.port.is_none_or(|own| own == port)
        && scope.index.selects_proxy(&matched.source_labels, scope.proxy)
        && matched.source_namespace.as_ref().is_none_or(|own| *own == scope.proxy.key.namespace)
}
