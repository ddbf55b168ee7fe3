//! Merges one manifest with the existing object, as the API server and the controllers would.

use crate::mesh::enrolment::{DATAPLANE_MODE, requests_ambient};
use crate::mesh::facts::{
    AmbientCapture, Enrolment, Fact, Gateway, GatewayListener, Kind, Labels, ListenerStatus, ObjectKey, PluginPolicy,
    Pod, Service, ServiceKind, Timestamp,
};
use crate::mesh::index::Index;
use crate::net::Name;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The creation time of the objects that a change creates. The value makes these objects younger than all existing
/// ones. In a conflict, Istio prefers the older object, so the existing objects take precedence. The objects of a
/// proposed fix are even younger (`PROPOSAL_TIME`), because a fix is applied after the change.
const CREATED_BY_CHANGE: Timestamp = Timestamp(u32::MAX - 1);

/// Prefixes of labels that usually come from a controller, a webhook, the kubelet or `kubectl label`. An object keeps
/// such a label even if its manifest lacks the label.
const MANAGED_LABEL_PREFIXES: [&str; 9] = [
    "apps.kubernetes.io/",
    "batch.kubernetes.io/",
    "controller-revision-hash",
    DATAPLANE_MODE,
    "kubernetes.io/metadata.name",
    "pod-template-hash",
    "security.istio.io/tlsMode",
    "service.istio.io/",
    "statefulset.kubernetes.io/pod-name",
];

/// Returns the object as the cluster will have it, or `None` for a new pod or node. Fails with the reason why the API
/// server would reject it.
pub(super) fn merge_with_current(index: &Index, fact: &Fact) -> Result<Option<Fact>, String> {
    let created = creation_time(index, fact.kind(), &fact.key()).unwrap_or(CREATED_BY_CHANGE);
    let mut merged = fact.clone();
    match &mut merged {
        Fact::Namespace(namespace) => {
            namespace.labels = merge_labels(&namespace_labels(index, &namespace.name), &namespace.labels);
        }
        Fact::Node(_) => return Ok(current_fact(index, fact)),
        Fact::Pod(pod) => return Ok(index.pod(&pod.key).map(|current| Fact::Pod(merge_pod(index, current, pod)))),
        Fact::Service(service) => {
            let current = index.service(&service.key).and_then(|current| current.to_service());
            service.created = created;
            keep_node_ports(service, current.as_ref());
            service.kind = merge_service_kind(index, current.as_ref(), service)?;
        }
        Fact::ServiceEntry(entry) => {
            entry.created = created;
            // A manifest cannot change the status, in which istiod keeps the allocated addresses.
            let current = index.service_entry(&entry.key).iter().flat_map(|service| {
                service.allocated_addresses().iter().map(|address| (service.hostname.clone(), address.addr()))
            });
            entry.allocated = entry.allocated.is_some().then(|| current.collect());
        }
        Fact::ControlPlane(istiod) => istiod.created = created,
        Fact::PeerAuthentication(policy) => policy.created = created,
        Fact::DestinationRule(rule) => rule.created = created,
        Fact::Sidecar(sidecar) => sidecar.created = created,
        Fact::IstioGateway(gateway) => {
            gateway.created = created;
            gateway.manager =
                index.istio_gateway(&gateway.key).map_or(gateway.manager.take(), |own| own.manager.clone());
        }
        Fact::Gateway(gateway) => {
            gateway.created = created;
            keep_gateway_status(gateway, index.gateway(&gateway.key));
        }
        Fact::ListenerSet(set) => {
            set.created = created;
            keep_listener_status(
                &mut set.listeners,
                index.listener_set(&set.key).map_or(&[], |current| &current.listeners),
            );
        }
        Fact::BackendTLSPolicy(policy) => {
            let mut current = index.backend_tls_policies(&policy.key.namespace).iter();
            policy.created = created;
            policy.is_unresolved = current
                .any(|known| known.key == policy.key && known.authority == policy.authority && known.is_unresolved);
        }
        Fact::VirtualService(service) => service.created = created,
        Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
            route.created = created;
        }
        crate::plugin_policy!(Fact(policy)) => keep_first_version(policy, current_fact(index, fact).as_ref()),
        Fact::EndpointSlice(_)
        | Fact::MeshConfig(_)
        | Fact::WorkloadEntry(_)
        | Fact::RequestAuthentication(_)
        | Fact::AuthorizationPolicy(_)
        | Fact::EnvoyFilter(_)
        | Fact::WasmPlugin(_)
        | Fact::TrafficExtension(_)
        | Fact::ProxyConfig(_)
        | Fact::NetworkPolicy(_)
        | crate::plugin_config!(Fact(_))
        | Fact::GatewayClass(_)
        | Fact::ReferenceGrant(_)
        | Fact::Ingress(_)
        | Fact::Secret(_)
        | Fact::RevisionTag(_) => {}
    }
    Ok(Some(merged))
}

/// Keeps the status that istiod has written, as far as it is about the same certificates.
fn keep_gateway_status(gateway: &mut Gateway, current: Option<&Gateway>) {
    gateway.addresses = current.map_or_default(|own| own.addresses.clone());
    gateway.manager = current.map_or(gateway.manager.take(), |own| own.manager.clone());
    let current = current.filter(|current| current.client_checks == gateway.client_checks);
    keep_listener_status(&mut gateway.listeners, current.map_or(&[], |current| &current.listeners));
}

fn keep_listener_status(listeners: &mut [GatewayListener], current: &[GatewayListener]) {
    for listener in listeners {
        let same = current.iter().find(|known| known.name == listener.name && known.tls == listener.tls);
        listener.status = same.map_or(ListenerStatus::Unknown, |known| known.status.clone());
    }
}

/// The API server ignores the `generation` of a manifest, and raises it only if a spec changes.
fn keep_first_version(policy: &mut PluginPolicy, current: Option<&Fact>) {
    let current = if let Some(crate::plugin_policy!(Fact(current))) = current { &current.parts[..] } else { &[] };
    let is_same = policy.parts.iter().map(|own| own.terms.digest).eq(current.iter().map(|own| own.terms.digest));
    let is_first = is_same && current.iter().any(|own| own.terms.is_first_version);
    policy.parts.iter_mut().for_each(|own| own.terms.is_first_version = is_first);
}

/// Keeps the node ports that the API server has chosen, because manifests usually have none.
fn keep_node_ports(service: &mut Service, current: Option<&Service>) {
    for port in service.ports.iter_mut().filter(|port| port.node_port.is_none()) {
        let mut known = current.iter().flat_map(|current| &current.ports);
        let known = known.find(|known| known.port == port.port && known.transport == port.transport);
        port.node_port = known.and_then(|known| known.node_port);
    }
}

fn current_fact(index: &Index, fact: &Fact) -> Option<Fact> {
    index.undo_delta(fact.kind(), &fact.key()).fact().cloned()
}

/// Returns when an existing object was created.
fn creation_time(index: &Index, kind: Kind, key: &ObjectKey) -> Option<Timestamp> {
    if kind == Kind::ServiceEntry {
        return index.service_entry_created(key);
    }
    match index.undo_delta(kind, key).fact()? {
        Fact::Service(service) => Some(service.created),
        Fact::ControlPlane(istiod) => Some(istiod.created),
        Fact::PeerAuthentication(policy) => Some(policy.created),
        Fact::DestinationRule(rule) => Some(rule.created),
        Fact::Sidecar(sidecar) => Some(sidecar.created),
        Fact::IstioGateway(gateway) => Some(gateway.created),
        Fact::Gateway(gateway) => Some(gateway.created),
        Fact::ListenerSet(set) => Some(set.created),
        Fact::BackendTLSPolicy(policy) => Some(policy.created),
        Fact::VirtualService(service) => Some(service.created),
        Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
            Some(route.created)
        }
        Fact::Namespace(_)
        | Fact::Node(_)
        | Fact::Pod(_)
        | Fact::ServiceEntry(_)
        | Fact::EndpointSlice(_)
        | Fact::MeshConfig(_)
        | Fact::WorkloadEntry(_)
        | Fact::RequestAuthentication(_)
        | Fact::AuthorizationPolicy(_)
        | Fact::EnvoyFilter(_)
        | Fact::WasmPlugin(_)
        | Fact::TrafficExtension(_)
        | Fact::ProxyConfig(_)
        | Fact::NetworkPolicy(_)
        | crate::plugin_policy!(Fact(_))
        | crate::plugin_config!(Fact(_))
        | Fact::GatewayClass(_)
        | Fact::ReferenceGrant(_)
        | Fact::Ingress(_)
        | Fact::Secret(_)
        | Fact::RevisionTag(_) => None,
    }
}

/// Returns a running pod with the labels of its manifest. The rest of the manifest is ignored, because most of a
/// running pod's spec cannot change. New labels can move the pod into or out of ambient mode.
fn merge_pod(index: &Index, current: &Pod, manifest: &Pod) -> Pod {
    let labels = merge_labels(&current.labels, &manifest.labels);
    let tls_mode_istio = labels.get("security.istio.io/tlsMode").is_some_and(|mode| *mode == "istio");
    let namespace = namespace_labels(index, &current.key.namespace);
    let [before, after] = [&current.labels, &labels].map(|labels| requests_ambient(labels, &namespace));
    let enrolment = change_enrolment(current, before, after).unwrap_or_else(|| Arc::clone(&current.enrolment));
    Pod { labels, enrolment, tls_mode_istio, ..current.clone() }
}

pub(super) fn namespace_labels(index: &Index, name: &Name) -> Labels {
    index.namespace(name).map_or_default(|known| known.labels.clone())
}

/// Returns how the pod takes part in the mesh after its labels have changed, or `None` if nothing changes.
///
/// istio-cni redirects the traffic of running pods to ztunnel as soon as their labels request it. A pod with a sidecar
/// keeps the sidecar until the pod is created again.
pub(super) fn change_enrolment(pod: &Pod, requested_before: bool, requests_now: bool) -> Option<Arc<Enrolment>> {
    match (&*pod.enrolment, requested_before, requests_now) {
        (Enrolment::None, false, true) if !pod.host_network => {
            Some(Arc::new(Enrolment::Ambient(AmbientCapture::default())))
        }
        (Enrolment::Ambient(_), true, false) => Some(Arc::new(Enrolment::None)),
        _ => None,
    }
}

pub(super) fn is_managed(label: &str) -> bool {
    MANAGED_LABEL_PREFIXES.iter().any(|prefix| label.starts_with(prefix))
}

fn merge_labels(current: &Labels, manifest: &Labels) -> Labels {
    let kept = current.iter().filter(|(key, _)| is_managed(key) && manifest.get(key).is_none());
    kept.chain(manifest.iter()).cloned().collect()
}

/// Returns the `ServiceKind`, including the cluster IPs, that the Service will have after the change. Like the API
/// server, this function rejects a manifest that would change the cluster IP (`patchAllocatedValues` and
/// `ValidateServiceUpdate` in Kubernetes).
fn merge_service_kind(index: &Index, current: Option<&Service>, service: &Service) -> Result<ServiceKind, String> {
    let name = |kind: &ServiceKind| match kind {
        ServiceKind::ClusterIp(ips) => ips.first().map_or_default(IpAddr::to_string),
        ServiceKind::Headless => "None".to_owned(),
        ServiceKind::ExternalName(_) => String::new(),
    };
    let is_unset = |kind: &ServiceKind| matches!(kind, ServiceKind::ClusterIp(ips) if ips.is_empty());
    match (current.map(|current| &current.kind), &service.kind) {
        (_, ServiceKind::ExternalName(_)) => Ok(service.kind.clone()),
        (None | Some(ServiceKind::ExternalName(_)), kind) if is_unset(kind) => {
            Ok(ServiceKind::ClusterIp([unallocated_address(index)].into()))
        }
        (None | Some(ServiceKind::ExternalName(_)), kind) => Ok(kind.clone()),
        (Some(current), kind) if is_unset(kind) || is_unset(current) || name(current) == name(kind) => {
            Ok(if is_unset(current) { kind } else { current }.clone())
        }
        (Some(current), kind) => Err(format!(
            "spec.clusterIP is {} and cannot become {}: delete the Service first, with --delete",
            name(current),
            name(kind)
        )),
    }
}

/// Returns a placeholder for the cluster IP that a new Service will get. The placeholder is from the reserved range
/// 240.0.0.0/4.
fn unallocated_address(index: &Index) -> IpAddr {
    let mut addresses = (u32::from(Ipv4Addr::new(240, 0, 0, 1))..).map(|bits| IpAddr::from(Ipv4Addr::from(bits)));
    let is_free = |ip: &IpAddr| index.services_with_ip(*ip).is_empty();
    addresses.find(is_free).unwrap_or(IpAddr::from(Ipv4Addr::BROADCAST))
}
