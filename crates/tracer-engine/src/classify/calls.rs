//! The possible calls behind a flow, as input for the simulation. If the source's sockets were seen, there is exactly
//! one possible call. If only the destination's sockets were seen, the address that the client called is unknown: it
//! may be the pod's own address or a Service address. In that case, each address that leads to the pod gives at least
//! one possible call.

use super::{init_container, late_facts, older};
use crate::evidence::{Evidence, EvidenceList, arrival_port};
use crate::flow::{FirstBytes, FlowView, LegSocket, PROXY_ID, SocketRole, is_nodes_own_client};
use crate::socket::{Payload, Socket};
use smallvec::SmallVec;
use std::net::{IpAddr, SocketAddr};
use tracer_istio::mesh::authorization;
use tracer_istio::mesh::enrolment::is_labelled;
use tracer_istio::mesh::facts::{AmbientCapture, Attribute, Enrolment, Pod, VirtualService};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::xds::cluster::ClusterSni;
use tracer_istio::net::{Endpoint, HBONE_PORT, Ktime, Name};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};

pub(super) type Calls = SmallVec<Call, 1>;

/// A placeholder for `Call::uid` in calls from a gateway.
///
/// For a gateway, the simulation uses `Call::uid` only as a flag, so the number does not matter. `Some` means that
/// `Call::sends` has the bytes as they left the gateway, after any encryption. The simulation then does not add mutual
/// TLS to them.
const GATEWAY_UID: u32 = 1337;

/// The largest number of called addresses that are simulated for one flow.
const MAX_DESTINATIONS: usize = 64;
/// A port that no Service declares. It stands in for the real destination port if that port is unknown and no Service
/// leads to the pod.
pub(super) const UNDECLARED_PORT: u16 = 1;
/// The port on which a VirtualService applies even if its hosts belong to no Service (`selectVirtualServices` in
/// Istio's `httproute.go`).
const HTTP_PORT: u16 = 80;

/// What is known of a connection that arrived at a pod.
#[derive(Clone, Copy, Debug)]
struct ArrivedConnection<'a> {
    ip: IpAddr,
    /// The pod's port at which the connection arrived. `None` if the pod's proxy accepted the connection but has not
    /// connected to the application. Until then, the sockets show only the proxy's own port.
    port: Option<u16>,
    /// The Envoy cluster that the source's proxy chose, if the proxy's ClientHello names it.
    cluster: Option<ClusterSni<'a>>,
    at: Ktime,
}

/// Returns the call of a flow whose source was seen. `upstream` is the address to which the source's proxy connected.
pub(super) fn from_source(
    index: &Index,
    flow: &FlowView<'_>,
    sends: ClientBytes,
    upstream: Option<Endpoint>,
) -> Option<Call> {
    let client = flow.root.client.as_ref()?;
    let as_of = late_facts::lookup_time(index, flow);
    // The user ID matters only for a gateway, or if the application runs with the user ID of the proxy.
    let has_proxy_uid = client.role == SocketRole::Proxy || client.lookalike.is_some();
    let pod = match index.socket_owner(client.socket.origin(), as_of) {
        AddressOwner::Pod(pod) => Some(pod),
        _ => None,
    };
    let uid = (has_proxy_uid || pod.is_some_and(|pod| is_gateway(pod))).then_some(client.socket.owner.uid);
    // The capture rules exempt the proxy's group just like its user.
    let is_exempt_by_group =
        client.socket.owner.has_proxy_group && pod.and_then(|pod| sidecar_uid(pod)) == Some(PROXY_ID);
    let uid = if is_exempt_by_group { Some(PROXY_ID) } else { uid };
    // Without its ClientHello, only the facts show which TLS a gateway has added.
    let is_hidden =
        older::is_older(flow) && pod.is_some_and(|pod| is_gateway(pod)) && !matches!(sends, ClientBytes::Http { .. });
    let (uid, sends) = if is_hidden { (None, ClientBytes::Unknown) } else { (uid, sends) };
    let skips_tunnel =
        |to: Endpoint| to.port != HBONE_PORT && index.pod_at(to.ip, as_of).is_some_and(|pod| is_ambient(pod));
    let is_to_gone_pod = |to: &Endpoint| {
        to.port == HBONE_PORT && matches!(index.address_owner(to.ip, as_of), AddressOwner::Tombstone(_))
    };
    let circumstances = Circumstances {
        through_gateways: false,
        outdated_ztunnel: pod.is_some_and(|pod| is_ambient(pod)) && upstream.is_some_and(skips_tunnel),
        lost_at_source: pod.is_some_and(|pod| is_redirection_expected(index, pod)) && has_left_directly(flow, client),
        lost_at_destination: is_accepted_directly(index, flow, as_of),
        by_dns_proxy: flow.root.server.as_ref().map(|server| server.role == SocketRole::Dns),
        forwarded_by_node: false,
        tunnel_to_gone_pod: upstream.filter(is_to_gone_pod).map(|to| to.ip),
        kept_on: None,
        any_request: false,
        before_capture: pod.is_some_and(|pod| init_container::is_before_capture(index, flow, pod, uid, as_of)),
    };
    let from = pod.map_or(CallSource::Ip(client.socket.local.ip), |pod| CallSource::Pod(pod.key.clone()));
    Some(Call { from, to: client.socket.remote, sends, uid, request: None, circumstances })
}

/// Returns the possible calls of a flow of which only the destination was seen.
pub(super) fn from_destination(index: &Index, flow: &FlowView<'_>, evidence: &EvidenceList<'_>) -> Calls {
    let mut calls = Calls::new();
    let Some((client_ip, pod_ip, port)) = find_arrival(flow) else { return calls };
    let as_of = late_facts::lookup_time(index, flow);
    let from = source(index, client_ip, as_of);
    let client_pod = index.pod_at(client_ip, as_of);
    let proxy_uid = client_pod.and_then(|pod| sidecar_uid(pod));
    // Find out what the client's application sent. Without mesh TLS, this is the first payload that arrived at the pod.
    // With mesh TLS from the client's proxy, that payload is a ClientHello. In that case, use the decrypted bytes that
    // the destination's proxy forwarded.
    let sends = match proxy_uid {
        _ if flow.is_unused_tunnel => ClientBytes::Unknown,
        Some(_) if begins_mesh_tls(flow.root.first_from_client()) => forwarded_payload(flow),
        _ => first_payload(flow, evidence),
    };
    let cluster = chosen_cluster(flow.root.first_from_client());
    let is_probe = cluster.is_some_and(|cluster| may_be_probe(index, &sends, cluster.host, pod_ip));
    let sends = if is_probe { ClientBytes::Unknown } else { sends };
    let arrived = ArrivedConnection { ip: pod_ip, port, cluster, at: as_of };
    // If the request's Host header is unknown, the simulation tries a limited number of values. The host name of the
    // chosen cluster may not be among them, so add a call with that name as its Host header.
    let cluster_host = cluster.filter(|_| sends == ClientBytes::Unknown).map(|cluster| cluster.host.into());
    let to_cluster_host =
        cluster_host.map(|host| ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(host)) });
    // `GATEWAY_UID` is only a flag. It means that `sends` has the bytes as they left the gateway. The destination
    // normally sees exactly these bytes. But if the call came through a tunnel, `sends` is the decrypted request from
    // inside the tunnel, so the call does not get `GATEWAY_UID`.
    let is_tunnelled = flow.is_from_tunnel || flow.is_unused_tunnel;
    let by_gateway = client_pod.is_some_and(|pod| is_gateway(pod)) && !is_tunnelled;
    let app_uid = by_gateway.then_some(GATEWAY_UID);
    // istio-cni rewrites the source address of a node's own connections to an ambient pod, such as the kubelet's
    // probes. If a connection still has a node's address, the node did not open it. The node forwarded it, for example
    // from a node port. For pods outside ambient mode, `forwarded_by_node` has no effect.
    let forwarded_by_node = matches!(index.address_owner(client_ip, as_of), AddressOwner::Node(_));
    let by_tunnel = is_tunnelled || port == Some(HBONE_PORT);
    let lost_at_destination = is_accepted_directly(index, flow, as_of);
    let usual = Circumstances {
        outdated_ztunnel: !by_tunnel,
        forwarded_by_node,
        lost_at_destination,
        ..Circumstances::default()
    };
    // Plaintext from a pod in ambient mode comes from an outdated ztunnel, or has bypassed it.
    let may_be_lost = !by_tunnel
        && client_pod.is_some_and(|pod| is_redirection_expected(index, pod))
        && index.pod_at(pod_ip, as_of).is_some_and(|pod| is_ambient(pod));
    let lost = may_be_lost.then_some(Circumstances { lost_at_source: true, ..usual });
    // A proxy outside the cluster has chosen the pod itself.
    let is_outside = matches!(index.address_owner(client_ip, as_of), AddressOwner::External | AddressOwner::Node(_));
    let is_by_proxy = is_outside && cluster.is_some();
    for to in possible_destinations(index, arrived).into_iter().filter(|to| !is_by_proxy || to.ip == pod_ip) {
        for uid in [app_uid].into_iter().chain(proxy_uid.map(Some)) {
            for sends in [&sends].into_iter().chain(&to_cluster_host) {
                for circumstances in [usual].into_iter().chain(lost) {
                    calls.push(Call {
                        from: from.clone(),
                        to,
                        sends: sends.clone(),
                        uid,
                        request: None,
                        circumstances,
                    });
                }
            }
        }
    }
    calls
}

/// Returns whether a forwarded request has the pod's address as its Host, although the client's proxy chose a Service with
/// a cluster IP. The sidecar's agent sends the kubelet's probes like that, from the same address as Envoy.
fn may_be_probe(index: &Index, sends: &ClientBytes, service: &str, pod_ip: IpAddr) -> bool {
    let address = sends.host().and_then(|host| host.parse::<SocketAddr>().ok());
    address.is_some_and(|own| own.ip() == pod_ip) && index.services_named(service).iter().all(|own| !own.is_headless())
}

/// istio-cni removes the redirection after the label, and the annotation last.
fn is_redirection_expected(index: &Index, pod: &Pod) -> bool {
    is_ambient(pod) && is_labelled(index, pod) && !pod.is_terminating()
}

/// Returns whether the client's connection was established, and all its sockets show that no proxy accepted it.
fn has_left_directly(flow: &FlowView<'_>, client: &LegSocket) -> bool {
    let is_redirected = |server: &LegSocket| matches!(server.role, SocketRole::Capture | SocketRole::Dns);
    client.established_at.is_some()
        && client.lookalike.is_none()
        && is_seen_whole(flow)
        && !flow.root.server.as_ref().is_some_and(is_redirected)
}

/// Returns whether the application of a pod in ambient mode has accepted a connection that did not come from its
/// ztunnel, from its node or from itself.
fn is_accepted_directly(index: &Index, flow: &FlowView<'_>, as_of: Ktime) -> bool {
    let server = flow.hop().and_then(|hop| hop.server.as_ref());
    let Some(LegSocket { socket, .. }) = server.filter(|own| own.role == SocketRole::Accepted) else { return false };
    let is_captured = |pod: &Pod| {
        matches!(*pod.enrolment, Enrolment::Ambient(AmbientCapture { inbound: true, .. }))
            && is_redirection_expected(index, pod)
            && !pod.ips.contains(&socket.remote.ip)
    };
    !flow.is_from_tunnel
        && !is_nodes_own_client(socket.remote.ip)
        && is_seen_whole(flow)
        && index.pod_at(socket.local.ip, as_of).is_some_and(|pod| is_captured(pod))
}

fn is_seen_whole(flow: &FlowView<'_>) -> bool {
    flow.events_lost == 0 && !flow.is_adopted() && !flow.may_lack_parent()
}

/// Returns the client's address, and the address and port at which its connection arrived. The port may be unknown.
fn find_arrival(flow: &FlowView<'_>) -> Option<(IpAddr, IpAddr, Option<u16>)> {
    match (&flow.root.client, &flow.root.server) {
        (Some(LegSocket { socket, .. }), _) if flow.is_from_tunnel => {
            Some((socket.local.ip, socket.remote.ip, Some(socket.remote.port)))
        }
        (_, server) => {
            server.as_ref().map(|LegSocket { socket, .. }| (socket.remote.ip, socket.local.ip, arrival_port(flow)))
        }
    }
}

/// Returns the call behind the socket `accepted`, assuming that the client called `port` of the accepting pod.
///
/// The argument `sends` is the first payload as it arrived at the pod, so it has already passed the client's proxy. The
/// simulation must not pass the payload through that proxy again. To bypass the proxy, this function pretends that the
/// client has the sidecar's user ID, whose connections are never captured. A call from a gateway gets `GATEWAY_UID` for
/// the same purpose.
pub(crate) fn to_accepting_pod(index: &Index, accepted: &Socket, at: Ktime, port: u16, sends: ClientBytes) -> Call {
    let from = source(index, accepted.remote.ip, at);
    let to = Endpoint::new(accepted.local.ip, port);
    let uid = index
        .pod_at(accepted.remote.ip, at)
        .and_then(|pod| if is_gateway(pod) { Some(GATEWAY_UID) } else { sidecar_uid(pod) });
    Call { from, to, sends, uid, request: None, circumstances: Circumstances::default() }
}

/// Returns what the application sends first, as far as it was seen. Returns `ClientBytes::Nothing` if the application
/// waits for the server: the server sent first, or both sides stayed silent.
pub(super) fn first_payload(flow: &FlowView<'_>, evidence: &EvidenceList<'_>) -> ClientBytes {
    if let Some(first) = flow.root.first_from_client() {
        return unprompted_payload(first, flow.root.first_from_server());
    }
    let is_server_first = flow.root.first_from_server().is_some();
    if is_server_first || evidence.contains(&Evidence::Silent) {
        ClientBytes::Nothing
    } else {
        older::infer_first_bytes(flow)
    }
}

/// Returns what the client sends without waiting for the server. If the server sent first, we assume that the client
/// waited, and return `ClientBytes::Nothing`. The exception is an HTTP request, because an HTTP client never waits.
fn unprompted_payload(first: &FirstBytes, answer: Option<&FirstBytes>) -> ClientBytes {
    let is_http = matches!(first.payload, Payload::Http1 { .. } | Payload::Http2 { .. });
    let is_server_first = answer.is_some_and(|answer| answer.at < first.at);
    if is_server_first && !is_http { ClientBytes::Nothing } else { client_bytes(&first.payload) }
}

pub(crate) fn client_bytes(payload: &Payload) -> ClientBytes {
    let known = |name: &Option<Name>| match name {
        Some(name) => MaybeKnown::Known(Some(name.clone())),
        None => MaybeKnown::Unknown,
    };
    match payload {
        Payload::Http1 { host } => ClientBytes::Http { http2: false, host: known(host) },
        Payload::Http2 { authority } => ClientBytes::Http { http2: true, host: known(authority) },
        Payload::ClientHello(hello) => {
            let sni = if hello.sni.is_none() && hello.complete { MaybeKnown::Known(None) } else { known(&hello.sni) };
            ClientBytes::Tls { sni, alpn: hello.alpn.clone() }
        }
        Payload::TlsAnswer { .. }
        | Payload::HttpResponse(_)
        | Payload::Http2Response { .. }
        | Payload::Http10 { .. }
        | Payload::Greeting(_)
        | Payload::Other => ClientBytes::Other,
    }
}

/// Returns what the destination's proxy forwarded to the application first.
fn forwarded_payload(flow: &FlowView<'_>) -> ClientBytes {
    let Some(first) = flow.local.iter().rev().find_map(|leg| leg.first_from_client()) else {
        return ClientBytes::Unknown;
    };
    if begins_mesh_tls(Some(first)) {
        return ClientBytes::Unknown;
    }
    unprompted_payload(
        first,
        flow.local.iter().filter_map(|leg| leg.first_from_server()).min_by_key(|answer| answer.at),
    )
}

pub(super) fn begins_mesh_tls(first: Option<&FirstBytes>) -> bool {
    matches!(first.map(|first| &first.payload), Some(Payload::ClientHello(hello)) if hello.is_mesh())
}

/// Returns the cluster that the SNI of a mesh ClientHello names. Normally, the source's proxy chose this cluster, but
/// an application can send such a ClientHello itself.
fn chosen_cluster(first: Option<&FirstBytes>) -> Option<ClusterSni<'_>> {
    match &first?.payload {
        Payload::ClientHello(hello) if hello.is_mesh() => ClusterSni::parse(hello.sni.as_deref()?),
        _ => None,
    }
}

/// Returns the pod's port behind the cluster that the client's proxy names in its ClientHello.
pub(super) fn find_cluster_port(index: &Index, flow: &FlowView<'_>, pod: IpAddr) -> Option<u16> {
    let cluster = chosen_cluster(flow.root.first_from_client())?;
    let mut services = index.registry_services_with_endpoint(pod, flow.root.started_at());
    let chosen = services.find(|(service, port, _)| cluster.host == &*service.hostname && cluster.port == port.number);
    chosen.map(|(_, _, target_port)| target_port)
}

/// Returns the user ID of the pod's sidecar. The sidecar does not capture connections of this user.
fn sidecar_uid(pod: &Pod) -> Option<u32> {
    match &*pod.enrolment {
        Enrolment::Sidecar(sidecar) => sidecar.capture.proxy_uids.first().copied(),
        _ => None,
    }
}

fn is_gateway(pod: &Pod) -> bool {
    *pod.enrolment == Enrolment::Gateway
}

fn is_ambient(pod: &Pod) -> bool {
    matches!(*pod.enrolment, Enrolment::Ambient(_))
}

fn source(index: &Index, ip: IpAddr, at: Ktime) -> CallSource {
    index.pod_at(ip, at).map_or(CallSource::Ip(ip), |pod| CallSource::Pod(pod.key.clone()))
}

/// Returns the addresses that the client may have called, given that the connection arrived at this pod.
fn possible_destinations(index: &Index, arrived: ArrivedConnection<'_>) -> SmallVec<Endpoint, 8> {
    let ArrivedConnection { ip, port, cluster, at } = arrived;
    let mut destinations = SmallVec::new();
    destinations.extend(port.map(|port| Endpoint::new(ip, port)));
    // The chosen Envoy cluster may have the type ORIGINAL_DST, which connects to the address that the client called. In
    // that case, the client called the pod's own address, on `cluster.port`.
    if let Some(cluster) = cluster {
        add_destination(&mut destinations, Endpoint::new(ip, cluster.port));
    }
    for (service, service_port, target_port) in index.registry_services_with_endpoint(ip, at) {
        let fits_port = port.is_none_or(|port| port == target_port);
        let fits_cluster =
            cluster.is_none_or(|chosen| chosen.host == &*service.hostname && chosen.port == service_port.number);
        if !fits_port || !fits_cluster {
            continue;
        }
        add_destination(&mut destinations, Endpoint::new(ip, target_port));
        add_destination(&mut destinations, Endpoint::new(ip, service_port.number));
        for vip in &service.addresses {
            add_destination(&mut destinations, Endpoint::new(vip.addr(), service_port.number));
        }
        for virtual_service in index.virtual_services_routing_to(&service.hostname) {
            add_rerouted(index, virtual_service, ip, at, &mut destinations);
        }
    }
    // If the called port of an ambient pod is unknown, the ports of its Services are not enough: a policy can deny a
    // call depending on its port. So try each port that appears in a policy, and `UNDECLARED_PORT` for all others.
    if let (None, Some(pod)) = (port, index.pod_at(ip, at).filter(|pod| is_ambient(pod))) {
        for port in [UNDECLARED_PORT].into_iter().chain(ports_in_policies(index, pod)) {
            add_destination(&mut destinations, Endpoint::new(ip, port));
        }
    }
    if destinations.is_empty() {
        destinations.push(Endpoint::new(ip, UNDECLARED_PORT));
    }
    destinations
}

/// Returns the ports that appear in the AuthorizationPolicies and PeerAuthentications of an ambient pod.
pub(super) fn ports_in_policies<'a>(index: &'a Index, pod: &'a Pod) -> impl Iterator<Item = u16> {
    let policies = authorization::find_policies(index, index.mesh_config_of(pod), &pod.key.namespace, &pod.labels);
    let rules = policies.flat_map(|policy| &policy.rules);
    let conditions = rules.flat_map(|rule| rule.to.iter().flatten().chain(&rule.when));
    let on_ports = conditions.filter(|condition| condition.attribute == Attribute::DestinationPort);
    let values = on_ports.flat_map(|condition| condition.values.iter().chain(&condition.not_values));
    let selecting = index.peer_authentications(&pod.key.namespace).iter();
    let selecting =
        selecting.filter(|policy| policy.selector.as_ref().is_some_and(|labels| labels.selects(&pod.labels)));
    let with_own_mode = selecting.flat_map(|policy| &policy.port_level).map(|(port, _)| *port);
    values.filter_map(|value| value.parse().ok()).chain(with_own_mode)
}

/// Adds addresses at which the routes of this VirtualService apply, because the client may have called one of them:
/// - For each Service among the VirtualService's hosts, the VIP. For a Service without a VIP, one of its endpoints is
///   enough, because the same routes apply at all endpoints.
/// - Port 80 of the pod's own address `ip`. On port 80, the routes apply at every address, so one address is enough.
fn add_rerouted(
    index: &Index,
    virtual_service: &VirtualService,
    ip: IpAddr,
    at: Ktime,
    destinations: &mut SmallVec<Endpoint, 8>,
) {
    for host in &virtual_service.hosts {
        for service in index.services_named(&index.domain().resolve_short_name(host, &virtual_service.key.namespace)) {
            for port in &*service.ports {
                let endpoint = || index.endpoints(service, port, at).first().map(|endpoint| endpoint.ip);
                let vip = service.addresses.first().map(ipnet::IpNet::addr);
                if let Some(address) = vip.or_else(endpoint) {
                    add_destination(destinations, Endpoint::new(address, port.number));
                }
            }
        }
    }
    add_destination(destinations, Endpoint::new(ip, HTTP_PORT));
}

fn add_destination(destinations: &mut SmallVec<Endpoint, 8>, to: Endpoint) {
    if !destinations.contains(&to) && destinations.len() < MAX_DESTINATIONS {
        destinations.push(to);
    }
}
