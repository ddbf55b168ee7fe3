//! Steps G1 and G2 of `docs/gateways.md`: the filter chains that the servers of one port give a gateway
//! (`mergeGateways`, `buildGatewayListeners`), and the chain that a connection takes.

use super::attachment::{check_attachment, names_server, rank_routes, shares_host};
use super::certificate::{Certificate, check_certificate, check_client_authority};
use super::server::{AnyServer, ServerHost, ServiceTarget, find_servers, find_service_targets, rank_host};
use crate::mesh::facts::{L4Match, L4Route, RouteNamespaces, ServerTlsMode};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::is_subset_of;
use crate::mesh::proxy_scope::ProxyScope;
use crate::net::Endpoint;
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet};

/// What a gateway has for one port of its pod.
#[derive(Debug)]
pub(crate) struct PortListener<'a> {
    /// If there is none, the gateway does not listen on the port.
    pub(crate) chains: Vec<FilterChain<'a>>,
    /// The servers of this port that give no filter chain.
    pub(crate) skipped: Vec<(AnyServer<'a>, Omission<'a>)>,
    /// The servers of the pod that are on other ports.
    pub(crate) others: Vec<AnyServer<'a>>,
    pub(crate) targets: Vec<ServiceTarget<'a>>,
}

#[derive(Debug)]
pub(crate) struct FilterChain<'a> {
    pub(crate) server: AnyServer<'a>,
    /// The server names that the chain takes. If empty, it takes every connection.
    pub(crate) names: Vec<&'a str>,
    pub(crate) filter: ChainFilter<'a>,
}

#[derive(Debug)]
pub(crate) enum ChainFilter<'a> {
    /// Reads HTTP, with the virtual hosts of these servers.
    Http(Vec<AnyServer<'a>>),
    Stream(StreamRoute<'a>),
    /// Stands for one chain for each port and subset of the Services that the server exposes.
    AutoPassthrough,
    /// The mode is unknown.
    Unsimulated,
}

/// A `tcp` or `tls` route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamRoute<'a> {
    pub(crate) routes: &'a HostRoutes,
    pub(crate) route: &'a L4Route,
}

/// Why a server gives no filter chain.
#[derive(Clone, Debug)]
pub(crate) enum Omission<'a> {
    /// An earlier server has the port with a protocol that cannot be merged.
    ProtocolOf(AnyServer<'a>),
    /// An earlier server with `tls` has one of the hosts.
    HostOf(AnyServer<'a>),
    /// An earlier HTTPS server of the same Gateway has the port's name.
    PortNameOf(AnyServer<'a>),
    /// The protocol is not supported, or needs a `tls` that the server lacks.
    Invalid,
    /// The pod is unprivileged, and the port is below 1024.
    Privileged,
    Bind,
    /// The listener has no certificate. The text says why.
    Certificate(String),
    /// The authority for the certificates of clients is missing. The text says why.
    Authority(String),
    NoRoute,
}

impl<'a> PortListener<'a> {
    /// Builds the listener for an address of the proxy's pod.
    pub(crate) fn build(scope: &ProxyScope<'a>, address: Endpoint) -> Self {
        let targets = find_service_targets(scope.index, scope.proxy);
        let is_here = |server: &AnyServer<'a>| server.target_ports(scope.index, &targets).contains(&address.port);
        let (servers, others): (Vec<_>, Vec<_>) = find_servers(scope, &targets).into_iter().partition(is_here);
        let mut listener = Self { chains: Vec::new(), skipped: Vec::new(), others, targets };
        let mut merged = MergedServers::default();
        let conflicts = find_conflicts(&servers);
        for (server, conflict) in servers.into_iter().zip(conflicts) {
            let omission = conflict.or_else(|| find_own_omission(scope, server, address));
            if let Some(omission) = omission.or_else(|| merged.add(server).err()) {
                listener.skipped.push((server, omission));
            }
        }
        let mut taken = HashSet::default();
        for server in merged.with_tls {
            listener.add_chains(scope, server, &mut taken);
        }
        match merged.plain.first().copied() {
            Some(server) if server.is_plain_http() => {
                listener.chains.push(FilterChain {
                    server,
                    names: Vec::new(),
                    filter: ChainFilter::Http(merged.plain),
                });
            }
            Some(server) => listener.add_chains(scope, server, &mut taken),
            None => {}
        }
        listener
    }

    /// Adds the chains of a server that has them to itself. `taken` has the server names of earlier `tls` routes.
    fn add_chains(&mut self, scope: &ProxyScope<'a>, server: AnyServer<'a>, taken: &mut HashSet<&'a str>) {
        let before = self.chains.len();
        let own_names = || server.hosts().map(|(_, host)| host).filter(|_| server.tls_mode().is_some()).collect();
        let mut add = |mut names: Vec<&'a str>, filter| {
            names.sort_unstable();
            names.dedup();
            let names = if names.contains(&"*") { Vec::new() } else { names };
            self.chains.push(FilterChain { server, names, filter });
        };
        match server.tls_mode() {
            Some(ServerTlsMode::AutoPassthrough) => add(own_names(), ChainFilter::AutoPassthrough),
            Some(ServerTlsMode::Unknown) => add(own_names(), ChainFilter::Unsimulated),
            Some(ServerTlsMode::Passthrough) => {
                for routes in find_stream_routes(scope, server) {
                    for route in routes.tls.iter().filter(|route| !route.route.is_empty()) {
                        for matched in route.matches.iter().filter(|matched| applies_to(server, routes, matched)) {
                            let names = find_server_names(server, routes, matched);
                            if !names.is_empty() && !names.iter().any(|name| taken.contains(name)) {
                                taken.extend(&names);
                                add(names, ChainFilter::Stream(StreamRoute { routes, route }));
                            }
                        }
                    }
                }
            }
            _ if server.reads_http() => add(own_names(), ChainFilter::Http(vec![server])),
            _ => {
                if let Some(route) = find_tcp_route(scope, server) {
                    add(own_names(), ChainFilter::Stream(route));
                }
            }
        }
        if self.chains.len() == before {
            self.skipped.push((server, Omission::NoRoute));
        }
    }

    /// Returns the chain for a connection with this server name, or without one. The chains of AUTO_PASSTHROUGH are left out.
    pub(crate) fn choose_chain(&self, name: Option<&str>) -> Option<&FilterChain<'a>> {
        let rank = |chain: &FilterChain<'_>| match &chain.names[..] {
            _ if matches!(chain.filter, ChainFilter::AutoPassthrough) => None,
            [] => Some(0),
            names => names.iter().filter_map(|own| rank_host(own, name?)).max(),
        };
        let ranked = self.chains.iter().rev().filter_map(|chain| Some((rank(chain)?, chain)));
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, chain)| chain)
    }

    /// Returns two chains that take the same connections. Envoy refuses such a listener.
    pub(crate) fn find_overlap(&self) -> Option<(AnyServer<'a>, AnyServer<'a>)> {
        let mut owners: HashMap<&str, AnyServer<'a>> = HashMap::default();
        let simulated =
            self.chains.iter().filter(|chain| matches!(chain.filter, ChainFilter::Http(_) | ChainFilter::Stream(_)));
        simulated.into_iter().find_map(|chain| {
            let mut names = chain.names.iter().copied().chain(chain.names.is_empty().then_some("*"));
            names.find_map(|name| owners.insert(name, chain.server)).map(|first| (first, chain.server))
        })
    }
}

/// The servers of a port that istiod has accepted so far.
#[derive(Default)]
struct MergedServers<'a> {
    plain: Vec<AnyServer<'a>>,
    with_tls: Vec<AnyServer<'a>>,
    tls_hosts: HashMap<ServerHost<'a>, AnyServer<'a>>,
}

impl<'a> MergedServers<'a> {
    fn add(&mut self, server: AnyServer<'a>) -> Result<(), Omission<'a>> {
        if server.tls_mode().is_some() || server.as_istio().is_some_and(|own| own.tls.is_some()) {
            // istiod compares the hosts with their namespaces (`CheckDuplicates`).
            let is_local = server.as_listener().is_some_and(|own| own.namespaces != RouteNamespaces::All);
            let local = is_local.then_some(&*server.gateway().1.namespace);
            let hosts = server.hosts().map(|(namespace, host)| (namespace.or(local), host));
            if let Some(first) = hosts.clone().find_map(|host| self.tls_hosts.get(&host)) {
                return Err(Omission::HostOf(*first));
            }
            self.tls_hosts.extend(hosts.map(|host| (host, server)));
        }
        match self.plain.first() {
            Some(first) if !(first.is_plain_http() && server.is_plain_http()) => {
                return Err(Omission::ProtocolOf(*first));
            }
            _ if server.tls_mode().is_none() => self.plain.push(server),
            _ => {
                let port = |server: AnyServer<'a>| server.as_istio().map(|own| (own.port, &own.port_name));
                // The servers of a Gateway are in a row.
                let mut siblings = self.with_tls.iter().rev().take_while(|other| other.gateway() == server.gateway());
                let is_twin = |other: &&AnyServer<'a>| {
                    other.reads_http() && port(server).is_some() && port(**other) == port(server)
                };
                if let Some(first) = siblings.find(is_twin).filter(|_| server.reads_http()) {
                    return Err(Omission::PortNameOf(*first));
                }
                self.with_tls.push(server);
            }
        }
        Ok(())
    }
}

/// Returns why a server gives no filter chain, whichever other Gateways there are.
fn find_own_omission<'a>(scope: &ProxyScope<'a>, server: AnyServer<'a>, address: Endpoint) -> Option<Omission<'a>> {
    if let Some(own) = server.as_listener() {
        if !matches!(&*own.protocol, "HTTP" | "HTTPS" | "TLS" | "TCP") {
            return Some(Omission::Invalid);
        }
        if let Certificate::Missing(why) = check_certificate(scope, server) {
            return Some(Omission::Certificate(why));
        }
        if let Certificate::Missing(why) = check_client_authority(scope.index, server) {
            return Some(Omission::Authority(why));
        }
    }
    let needs_tls = ["HTTPS", "TLS"].iter().any(|name| server.protocol().eq_ignore_ascii_case(name));
    let omissions = [
        (needs_tls && server.tls_mode().is_none(), Omission::Invalid),
        (scope.proxy.template.is_unprivileged && address.port < 1024, Omission::Privileged),
        (!server.is_bound_to(address.ip), Omission::Bind),
    ];
    omissions.into_iter().find_map(|(applies, omission)| applies.then_some(omission))
}

/// Returns for each server the conflict that it loses to another listener of its Gateway. The Gateway's own listeners
/// come first, and then those of its oldest ListenerSet (`ComputeGatewayListenerConflicts`).
fn find_conflicts<'a>(servers: &[AnyServer<'a>]) -> Vec<Option<Omission<'a>>> {
    let mut order: Vec<usize> = (0..servers.len()).filter(|at| servers[*at].parent().is_some()).collect();
    order.sort_unstable_by_key(|at| match servers[*at] {
        AnyServer::Set(_, set, position) => (Some((set.created, &set.key)), position),
        AnyServer::Api(_, position) | AnyServer::Istio(_, position) => (None, position),
    });
    let has_hosts = |server: AnyServer<'_>| !matches!(server.protocol(), "TCP" | "UDP");
    // The first listener of each port, without a host, and the first one for each of its hosts.
    let (mut winners, mut conflicts) = (HashMap::default(), vec![None; servers.len()]);
    for at in order {
        let server = servers[at];
        let port = (server.parent().map(|gateway| &gateway.key), server.port());
        let mut winner = *winners.entry((port, None)).or_insert(server);
        if has_hosts(winner) && has_hosts(server) {
            winner = *winners.entry((port, server.hosts().next())).or_insert(server);
        }
        let is_by_host = has_hosts(server) && winner.protocol() == server.protocol();
        let omission = if is_by_host { Omission::HostOf(winner) } else { Omission::ProtocolOf(winner) };
        conflicts[at] = (!winner.is_same(server)).then_some(omission);
    }
    conflicts
}

/// Returns the objects with `tcp` or `tls` routes that attach to a server, in istiod's order.
fn find_stream_routes<'a>(scope: &ProxyScope<'a>, server: AnyServer<'a>) -> Vec<&'a HostRoutes> {
    let mut found: Vec<_> = scope.index.stream_routes_of_gateway(server.gateway().1).collect();
    found.retain(|routes| check_attachment(scope, server, routes).is_ok() && shares_host(server, routes));
    found.sort_by_key(|routes| rank_routes(scope, routes));
    found
}

/// Returns the one route of a server that forwards plaintext as TCP (`buildGatewayNetworkFiltersFromTCPRoutes`).
fn find_tcp_route<'a>(scope: &ProxyScope<'a>, server: AnyServer<'a>) -> Option<StreamRoute<'a>> {
    find_stream_routes(scope, server).into_iter().find_map(|routes| {
        let mut all = routes.tcp.iter().chain(routes.tls.iter().filter(|_| routes.is_gateway_api()));
        let route = all.find(|route| {
            !route.route.is_empty()
                && (route.matches.is_empty() || route.matches.iter().any(|matched| applies_to(server, routes, matched)))
        })?;
        Some(StreamRoute { routes, route })
    })
}

/// Returns whether a match is for this server. A gateway ignores its other conditions (`l4SingleMatch`).
fn applies_to(server: AnyServer<'_>, routes: &HostRoutes, matched: &L4Match) -> bool {
    matched.port.is_none_or(|port| port == server.port())
        && (matched.gateways.is_empty() || names_server(&matched.gateways, &routes.key.namespace, server))
}

/// Returns the server names of a `tls` route. A listener narrows those of a TLSRoute to its own hostname
/// (`constrainTLSRoutesToListenerHost`).
fn find_server_names<'a>(server: AnyServer<'a>, routes: &HostRoutes, matched: &'a L4Match) -> Vec<&'a str> {
    let limit = server.as_listener().and_then(|own| own.hostname.as_deref()).filter(|_| routes.is_gateway_api());
    let narrow = |name: &'a str| match limit {
        Some(limit) if is_subset_of(limit, name) => Some(limit),
        Some(limit) if !is_subset_of(name, limit) => None,
        _ => Some(name),
    };
    matched.sni_hosts.iter().filter_map(|name| narrow(name)).collect()
}
