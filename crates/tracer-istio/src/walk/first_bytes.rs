//! Step S3 of `docs/classification.md`: which filter chain the first bytes select, and which first bytes are possible
//! if they are not known.

use super::outcome::{ClientBytes, MaybeKnown};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::mesh::xds::listener::{HttpChain, OutboundListener, TcpChain};
use crate::net::{Endpoint, Name};
use smallvec::SmallVec;
use std::sync::Arc;

/// The filter chain that the first bytes select.
#[derive(Clone, Copy, Debug)]
pub(super) enum ChosenChain<'l, 'a> {
    /// No chain: the listener waits for first bytes that never come, and the proxy opens no upstream connection.
    Stalls,
    Http(HttpChain<'a>),
    /// The HTTP chain, although the client does not send HTTP. This happens on a listener that chooses the HTTP chain
    /// without inspecting the first bytes. The HTTP codec answers 400, or waits if the client sends nothing.
    NotHttp,
    Tcp(&'l TcpChain<'a>),
    /// No chain matches. Istio's `outboundTrafficPolicy` then decides whether the proxy forwards or closes the
    /// connection, as it does on the listener `virtualOutbound`.
    CatchAll,
}

/// If the Host of a request is not known, the call is simulated once for each possible Host. This is the maximum number
/// of such Hosts. Thousands of Services may share a port, but most of their Hosts lead to the same few outcomes.
const MAX_HOSTS: usize = 64;

impl<'a> OutboundListener<'a> {
    /// Returns whether the listener inspects the first bytes before it chooses a filter chain
    /// (`buildListenerFromEntry`).
    pub(super) fn inspects_first_bytes(&self) -> bool {
        matches!(self.http_chain, Some(HttpChain::Own { .. } | HttpChain::Shared { inspected: true }))
            || self.tcp_chains.iter().any(|chain| !chain.server_names.is_empty())
    }

    /// Chooses a filter chain by address, then by SNI, then by the detected protocol. If no chain matches, chooses the
    /// default chain, which has no conditions. Without a default chain, returns `ChosenChain::CatchAll`
    /// (`active_tcp_listener`, `filter_chain_manager_impl.cc findFilterChain`).
    pub(super) fn choose_chain(
        &self,
        scope: &ProxyScope<'_>,
        to: Endpoint,
        sends: &ClientBytes,
    ) -> ChosenChain<'_, 'a> {
        let uninspected = self.http_chain.filter(|http| matches!(http, HttpChain::Shared { inspected: false }));
        let is_http = matches!(sends, ClientBytes::Http { .. });
        if *sends == ClientBytes::Nothing && self.inspects_first_bytes() {
            let times_out =
                self.http_chain.is_some() && uninspected.is_none() && !scope.mesh.protocol_detection_timeout.is_zero();
            if !times_out {
                return ChosenChain::Stalls;
            }
        }
        let fallback = || {
            if let Some(http) = uninspected {
                return if is_http { ChosenChain::Http(http) } else { ChosenChain::NotHttp };
            }
            let unconditional = self.tcp_chains.iter().find(|chain| chain.cidrs.is_empty() && chain.matches_any_sni());
            unconditional.map_or(ChosenChain::CatchAll, ChosenChain::Tcp)
        };
        let prefix_length = |chain: &&TcpChain<'a>| {
            chain.cidrs.iter().filter(|net| net.contains(&to.ip)).map(ipnet::IpNet::prefix_len).max()
        };
        let longest = self.tcp_chains.iter().filter_map(|chain| prefix_length(&chain)).max();
        let by_address = self
            .tcp_chains
            .iter()
            .filter(|chain| prefix_length(chain) == longest && (longest.is_some() || chain.cidrs.is_empty()));
        let by_sni = sni_of(sends).and_then(|sni| {
            by_address.clone().filter_map(|chain| Some((chain.sni_match_length(&sni)?, chain))).max_by_key(|(l, _)| *l)
        });
        if let Some((_, chain)) = by_sni {
            return ChosenChain::Tcp(chain);
        }
        match self.http_chain {
            Some(http) if longest.is_none() && is_http => ChosenChain::Http(http),
            _ => by_address.clone().find(|chain| chain.matches_any_sni()).map_or_else(fallback, ChosenChain::Tcp),
        }
    }
}

impl TcpChain<'_> {
    pub(crate) fn matches_any_sni(&self) -> bool {
        self.server_names.is_empty() || self.server_names.iter().any(|name| &**name == "*")
    }

    /// Returns how specifically the chain matches this SNI: the length of the wildcard's suffix, or `usize::MAX` for an
    /// exact name.
    fn sni_match_length(&self, sni: &str) -> Option<usize> {
        let match_length = |name: &Name| match name.strip_prefix('*') {
            Some("") => None,
            Some(suffix) => sni.ends_with(suffix).then_some(suffix.len()),
            None => (**name == *sni).then_some(usize::MAX),
        };
        self.server_names.iter().filter_map(match_length).max()
    }
}

/// Returns the SNI in lower case, as Envoy reads it (`ConnectionSocketImpl::setRequestedServerName`).
pub(super) fn sni_of(sends: &ClientBytes) -> Option<Name> {
    match sends {
        ClientBytes::Tls { sni: MaybeKnown::Known(Some(name)), .. } => Some(to_lowercase(name)),
        _ => None,
    }
}

fn to_lowercase(name: &Name) -> Name {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) { name.to_ascii_lowercase().into() } else { name.clone() }
}

/// Returns the possible kinds of first bytes for a connection that no sidecar captures at the source. Host and SNI make
/// no difference for such a connection, because only a sidecar's listener compares them.
pub(super) fn possible_payload_kinds(sends: &ClientBytes) -> Vec<ClientBytes> {
    match sends {
        ClientBytes::Unknown => vec![
            ClientBytes::Nothing,
            ClientBytes::Other,
            client_hello(None, &SmallVec::new()),
            http_request(false, None),
        ],
        known => vec![known.clone()],
    }
}

/// Returns the possible first bytes, with one entry for each Host and SNI that this listener distinguishes.
pub(super) fn possible_first_bytes(
    scope: &ProxyScope<'_>,
    to: Endpoint,
    sends: &ClientBytes,
    listener: Option<&OutboundListener<'_>>,
) -> Vec<ClientBytes> {
    let is_shared = listener.is_some_and(|listener| matches!(listener.http_chain, Some(HttpChain::Shared { .. })));
    let requests = |http2: bool| -> Vec<ClientBytes> {
        let hosts = if is_shared { possible_hosts(scope, to) } else { Vec::new() };
        let with_host = hosts.into_iter().map(|host| http_request(http2, Some(host)));
        std::iter::once(http_request(http2, None)).chain(with_host).collect()
    };
    let hellos = |alpn: &SmallVec<Name, 4>| -> Vec<ClientBytes> {
        let chains = listener.into_iter().flat_map(|listener| &listener.tcp_chains);
        let chains = chains.filter(|chain| chain.accepts_address(to.ip));
        let with_sni = chains.flat_map(|chain| &chain.server_names).map(|name| client_hello(Some(name.clone()), alpn));
        std::iter::once(client_hello(None, alpn)).chain(with_sni).collect()
    };
    match sends {
        ClientBytes::Unknown => {
            let others = [ClientBytes::Nothing, ClientBytes::Other];
            others.into_iter().chain(hellos(&SmallVec::new())).chain(requests(false)).collect()
        }
        ClientBytes::Http { http2, host: MaybeKnown::Unknown } => requests(*http2),
        ClientBytes::Tls { sni: MaybeKnown::Unknown, alpn } => hellos(alpn),
        known => vec![known.clone()],
    }
}

/// Returns the Hosts to try, in this order:
/// - the destination address
/// - the hosts of the destination's Services, and of the VirtualServices for them
/// - the hosts of all other Services on the port, and of the VirtualServices for them
/// - on port 80, the hosts of all VirtualServices, except wildcards
fn possible_hosts(scope: &ProxyScope<'_>, to: Endpoint) -> Vec<Name> {
    let index = scope.index;
    let ip = if to.ip.is_ipv6() { format!("[{}]", to.ip) } else { to.ip.to_string() };
    let mut hosts: Vec<Name> = vec![ip.into()];
    let mut add = |host: &Name| {
        let has_room = hosts.len() < MAX_HOSTS;
        if has_room && !hosts.contains(host) {
            hosts.push(host.clone());
        }
        has_room
    };
    let on_port = index.services_on_port(to.port);
    let has_virtual_host = |service: &&Arc<RegistryService>| {
        service.port(to.port).is_some_and(|port| port.protocol.is_http_or_sniffed()) && scope.can_see(service)
    };
    let of_destination =
        index.services_with_endpoint(to.ip).map(|(service, _, _)| service).chain(index.services_with_ip(to.ip));
    let others = on_port.into_iter().flat_map(|on_port| on_port.by_namespace.values().flatten());
    for service in of_destination.chain(others).filter(has_virtual_host) {
        if !add(&service.hostname) {
            break;
        }
        for virtual_service in index.virtual_services_by_host().matching(&service.hostname).flatten() {
            virtual_service.hosts.iter().for_each(|host| {
                add(host);
            });
        }
    }
    if to.port == 80 {
        let _ = index.virtual_services_by_host().exact_hosts().all(add);
    }
    hosts
}

/// Creates the first bytes of an HTTP request. If `host` is `None`, the Host is unknown, not absent. On a listener that
/// several Services share, the simulation treats an unknown Host like one that matches no virtual host.
fn http_request(http2: bool, host: Option<Name>) -> ClientBytes {
    ClientBytes::Http { http2, host: host.map_or(MaybeKnown::Unknown, |host| MaybeKnown::Known(Some(host))) }
}

fn client_hello(sni: Option<Name>, alpn: &SmallVec<Name, 4>) -> ClientBytes {
    ClientBytes::Tls { sni: sni.map_or(MaybeKnown::Unknown, |name| MaybeKnown::Known(Some(name))), alpn: alpn.clone() }
}
