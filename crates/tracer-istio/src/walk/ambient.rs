//! Ambient mode: ztunnel at the source and at the destination.

use super::context::{
    ArrivalDecision, CallContext, HopEndpoint, SourceCapture, SourcePath, Trace, VisibleTarget, is_in_mesh,
};
use super::first_bytes::possible_payload_kinds;
use super::hop::{self, SourceEnd};
use super::outcome::{ArrivalEnd, CallSource, ClientBytes, Component, DestinationArrival, MaybeKnown, Outcomes};
use super::waypoint;
use crate::mesh::enrolment::{self, AgentState, NodeAgent};
use crate::mesh::facts::{AmbientCapture, Enrolment, MtlsMode, Pod};
use crate::mesh::index::AddressOwner;
use crate::mesh::peer_authentication::EffectiveMtlsMode;
use crate::mesh::registry::{RegistryService, ServiceRegistry, ServiceResolution};
use crate::mesh::waypoint::{find_pod_waypoint, find_service_waypoint};
use crate::mesh::xds::client_tls::HopEncryption;
use crate::net::PROBE_ADDRESSES;
use crate::verdict::{Cause, Reason};
use smallvec::SmallVec;
use std::sync::Arc;

/// The port of DNS. Firewall rules in the pod redirect DNS queries to ztunnel's own DNS server.
const DNS_PORT: u16 = 53;

/// Where ztunnel sends a connection.
struct Upstream<'a> {
    target: VisibleTarget,
    endpoints: Vec<HopEndpoint<'a>>,
}

/// Returns whether the mesh's DNS server in the client's pod accepts the connection. This server is part of ztunnel or
/// of the sidecar's agent.
pub(super) fn has_dns_proxy(context: &CallContext<'_>, pod: &Pod) -> bool {
    let by_default = matches!(&*pod.enrolment, Enrolment::Ambient(AmbientCapture { dns: true, .. }))
        && !context.call.circumstances.lost_at_source;
    context.call.circumstances.by_dns_proxy.unwrap_or(by_default && context.to.port == DNS_PORT)
}

/// Follows a connection that ztunnel captured. If the destination accepts HBONE, ztunnel uses HBONE for every port.
/// Otherwise, ztunnel forwards the connection unchanged (`proxy/outbound.rs build_request`).
pub(super) fn simulate_source<T: Trace>(context: &CallContext<'_>, mut trace: T, out: &mut Outcomes) {
    if let Some((pod, cause)) = context.source.and_then(|pod| Some((pod, find_fault(context, pod)?))) {
        let decision = || format!("{} is redirected to ztunnel's port, where nothing listens", context.to);
        trace.add_step(Component::SourceProxy, decision, || describe_fault(context, pod));
        for sends in possible_payload_kinds(&context.call.sends) {
            let path = SourcePath::new(context, sends, trace.clone(), SourceCapture::Ztunnel);
            hop::end_at_source(context, path, SourceEnd::new(Reason::ZtunnelNotServing, Some(cause), None), out);
        }
        return;
    }
    trace.add_step(
        Component::Source,
        || format!("ztunnel captures {}", context.to),
        || "ambient.istio.io/redirection: enabled",
    );
    let service = find_service(context);
    // The called address alone decides which waypoint applies. A call to a Service does not pass the waypoint of the
    // chosen pod, and a call to a pod's address does not pass the waypoint of the pod's Service.
    let waypoint = match service {
        Some(service) => find_service_waypoint(context.index, service),
        // ztunnel has no configuration for the destination pod yet, so it cannot use the pod's waypoint.
        None if context.call.circumstances.outdated_ztunnel => None,
        None => context.destination_pod().and_then(|pod| find_pod_waypoint(context.index, pod)),
    };
    let upstream = find_upstream(context, service);
    let kinds: &[ClientBytes] = &[
        ClientBytes::Nothing,
        ClientBytes::Other,
        ClientBytes::Tls { sni: MaybeKnown::Unknown, alpn: SmallVec::new() },
        ClientBytes::Http { http2: false, host: MaybeKnown::Unknown },
    ];
    let known = std::slice::from_ref(&context.call.sends);
    for sends in if context.call.sends == ClientBytes::Unknown { kinds } else { known } {
        let mut path = SourcePath::new(context, sends.clone(), trace.clone(), SourceCapture::Ztunnel);
        if let Some(waypoint) = &waypoint {
            let may_bypass = waypoint::simulate(context, &mut path, waypoint, service, out);
            if !may_bypass {
                continue;
            }
        }
        if upstream.endpoints.is_empty() {
            hop::end_at_source(context, path.clone(), SourceEnd::closed(Reason::NoHealthyUpstream), out);
        }
        let first = out.len();
        connect(context, path.clone(), &upstream, out);
        if let Some(service) = service.filter(|service| service.port(context.to.port).is_some()) {
            hop::remote::add_for_tunnel(context, &path, service, first, out);
        }
    }
}

/// Returns why no ztunnel serves the pod, for a question. For an observed flow, the evidence shows whether one did.
fn find_fault(context: &CallContext<'_>, pod: &Pod) -> Option<Cause> {
    context.call.request.as_ref().and_then(|_| enrolment::find_fault(context.index, pod))
}

/// Returns why no ztunnel accepts a connection that the endpoint's pod redirects to it.
pub(super) fn find_fault_at(context: &CallContext<'_>, endpoint: &HopEndpoint<'_>) -> Option<Cause> {
    let pod = endpoint.pod?;
    let Enrolment::Ambient(capture) = *pod.enrolment else { return None };
    is_captured(context, pod, capture, endpoint.encryption).then(|| find_fault(context, pod))?
}

pub(super) fn describe_fault(context: &CallContext<'_>, pod: &Pod) -> String {
    match (enrolment::find_fault(context.index, pod), context.index.find_agent(NodeAgent::Ztunnel, &pod.node)) {
        (Some(Cause::EnrolmentPending), _) => format!("Pod {}: ambient.istio.io/redirection: pending", pod.key),
        (_, AgentState::Unready(ztunnel)) => format!("Pod {} is not ready", ztunnel.key),
        _ => format!("node {} has no ztunnel", pod.node),
    }
}

fn is_captured(context: &CallContext<'_>, pod: &Pod, capture: AmbientCapture, encryption: HopEncryption) -> bool {
    encryption == HopEncryption::Hbone
        || capture.inbound && !is_from_own_node(context, pod) && !context.call.circumstances.lost_at_destination
}

/// Finds where ztunnel sends a connection that passes no waypoint. `service` is the Service with the destination
/// address. Without such a Service, ztunnel looks for a pod with that address (`state.rs find_upstream`).
fn find_upstream<'a>(context: &CallContext<'a>, service: Option<&'a Arc<RegistryService>>) -> Upstream<'a> {
    let service = service.filter(|service| service.resolution != ServiceResolution::Passthrough);
    let Some(service) = service else {
        let endpoints = hop::destination_endpoints(context, context.to, None);
        return Upstream { target: VisibleTarget::OriginalDst(context.to), endpoints };
    };
    let known = service.port(context.to.port).map(|port| context.index.endpoints(service, port, context.as_of));
    let (target, endpoints) = match known {
        Some(known) if known.is_empty() && service.resolution == ServiceResolution::Dns => {
            (VisibleTarget::Unknown, vec![HopEndpoint::unknown(context)])
        }
        known => {
            let ready = known.iter().flatten().filter(|endpoint| endpoint.ready);
            (VisibleTarget::Endpoints, ready.map(|endpoint| HopEndpoint::of_service(context, endpoint)).collect())
        }
    };
    Upstream { target, endpoints }
}

/// Returns the Service that has the destination address, or else a ServiceEntry that has it. Among ServiceEntries, one
/// in the client's namespace is preferred. ztunnel ignores a ServiceEntry that the mesh setting
/// `serviceEntryVisibility` hides from the client.
fn find_service<'a>(context: &CallContext<'a>) -> Option<&'a Arc<RegistryService>> {
    if let AddressOwner::Service(service) = context.destination {
        return Some(service);
    }
    let entries = context.index.services_with_ip(context.to.ip).iter();
    let namespace = context.source.map(|pod| &pod.key.namespace);
    let is_elsewhere = |service: &&Arc<RegistryService>| Some(&service.key.namespace) != namespace;
    let limit = context.index.mesh_config(None).service_entry_visibility.as_ref().zip(namespace);
    let entries =
        entries.filter(|service| limit.is_none_or(|(limit, client)| limit.shows(context.index, service, client)));
    entries.filter(|service| service.registry == ServiceRegistry::ServiceEntry).min_by_key(is_elsewhere)
}

/// Connects to the endpoints. ztunnel uses HBONE for each endpoint that accepts it, and plaintext for all others.
fn connect<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    upstream: &Upstream<'a>,
    out: &mut Outcomes,
) {
    let Upstream { target, endpoints } = upstream;
    if matches!(context.destination, AddressOwner::Tombstone(pod) if is_ambient(pod)) {
        // The address belonged to an ambient pod that was deleted. ztunnel uses HBONE until it learns of the deletion,
        // and connects directly after that. It is unknown whether ztunnel has learned of it yet, so both are possible.
        let endpoints: Vec<_> = endpoints.iter().cloned().map(HopEndpoint::with_tunnel).collect();
        return hop::end_at_endpoints(context, &path, VisibleTarget::Endpoints, &endpoints, out);
    }
    // ztunnel does not know which pods are behind a node port, so it uses plaintext.
    let is_node = matches!(context.destination, AddressOwner::Node(_));
    let uses_hbone = |endpoint: &HopEndpoint<'_>| !is_node && accepts_hbone(endpoint);
    let (hbone, plain): (Vec<_>, Vec<_>) = endpoints.iter().cloned().partition(uses_hbone);
    hop::end_at_endpoints(context, &path, *target, &plain, out);
    if context.call.circumstances.outdated_ztunnel {
        // ztunnel did not know yet that these endpoints accept HBONE, so it connected in plaintext.
        path.decisions.endpoint_too_new = true;
        return hop::end_at_endpoints(context, &path, *target, &hbone, out);
    }
    path.decisions.delivered_reason = Reason::AmbientHbone;
    let hbone: Vec<_> = hbone.into_iter().map(HopEndpoint::over_hbone).collect();
    hop::end_at_endpoints(context, &path, VisibleTarget::Endpoints, &hbone, out);
}

/// Decides what happens to a connection to an ambient pod. Only HBONE gives the client an identity, so under STRICT,
/// ztunnel denies every captured connection that does not use HBONE.
///
/// ztunnel does not wait for the client's first bytes to detect the protocol. So a connection does not stall if the
/// server sends first.
pub(super) fn simulate_destination<'a>(
    context: &CallContext<'a>,
    pod: &Pod,
    capture: AmbientCapture,
    mode: Option<EffectiveMtlsMode<'a>>,
    encryption: HopEncryption,
) -> ArrivalDecision<'a> {
    if !is_captured(context, pod, capture, encryption) {
        let is_understood = encryption != HopEncryption::MeshTls;
        let end = if is_understood { ArrivalEnd::Delivered } else { ArrivalEnd::MtlsNotTerminated };
        return ArrivalDecision::without_proxy(end);
    }
    let end = match encryption {
        HopEncryption::Hbone => ArrivalEnd::Delivered,
        _ if mode.is_some_and(|mode| mode.mode == MtlsMode::Strict) => ArrivalEnd::PolicyDenied,
        HopEncryption::MeshTls => ArrivalEnd::MtlsNotTerminated,
        HopEncryption::ForeignTls | HopEncryption::AsSent => ArrivalEnd::Delivered,
    };
    ArrivalDecision { arrival: DestinationArrival::at_ztunnel(end), waits_in_codec: false, mode, port: None }
}

/// Returns whether a process of the pod's own node opens the connection: the kubelet, or a pod with `hostNetwork`. The
/// rules of istio-cni exempt such connections from ztunnel (`iptables.go AppendHostRules`).
fn is_from_own_node(context: &CallContext<'_>, pod: &Pod) -> bool {
    if let Some(source) = context.source {
        return source.host_network && source.node == pod.node;
    }
    let CallSource::Ip(ip) = &context.call.from else { return false };
    let is_own = |owner: AddressOwner<'_>| matches!(owner, AddressOwner::Node(node) if *node == pod.node);
    PROBE_ADDRESSES.contains(ip)
        || !context.call.circumstances.forwarded_by_node
            && is_own(context.index.address_owner(ip.to_canonical(), context.as_of))
}

/// Returns whether the endpoint accepts HBONE. Pods in ambient mode do, and so do pods with a sidecar and the label
/// `networking.istio.io/tunnel: http` (`serviceregistry/ambient/workloads.go`).
pub(super) fn accepts_hbone(endpoint: &HopEndpoint<'_>) -> bool {
    let has_hbone_sidecar = |pod: &Pod| pod.accepts_hbone() && matches!(*pod.enrolment, Enrolment::Sidecar(_));
    let is_served = |pod: &Pod| matches!(*pod.enrolment, Enrolment::Ambient(AmbientCapture { is_pending: false, .. }));
    endpoint.pod.is_some_and(|pod| is_in_mesh(pod) && (is_served(pod) || has_hbone_sidecar(pod)))
}

pub(super) fn is_ambient(pod: &Pod) -> bool {
    matches!(*pod.enrolment, Enrolment::Ambient(_))
}
