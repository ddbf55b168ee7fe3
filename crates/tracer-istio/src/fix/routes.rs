//! Proposes fixes that add a route for a call, or change the protocol of a port. Each `Proposal` creates or changes a
//! Service, a ServiceEntry or a `Sidecar`.

use super::proposals::{FixContext, PROPOSAL_TIME, find_selectors};
use super::{Proposal, ProposedObject, Weakening};
use crate::mesh::facts::{
    ExportTo, Fact, IstioPort, Kind, ObjectKey, Pod, Service, ServiceEntry, ServiceEntryLocation,
    ServiceEntryResolution, ServiceKind, ServicePort, Sidecar, TargetPort, Transport,
};
use crate::mesh::index::AddressOwner;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::mesh::xds::inbound::{DeclaringObject, find_inbound_port};
use crate::net::Name;
use ipnet::IpNet;
use rustc_hash::FxHashSet as HashSet;
use std::sync::Arc;

/// Declares the called port in a headless Service of the pod, so that the pod's address gets a route. The proposals
/// that extend an existing Service come before those that create a new Service.
pub(super) fn declare_in_headless_service(context: &FixContext<'_>) -> Vec<Proposal> {
    let Some(pod) = context.called_pod.filter(|pod| !pod.host_network) else { return Vec::new() };
    let mut proposals: Vec<Proposal> =
        extensible_services(context, pod).map(|service| add_port(context, &service)).collect();
    let Some(key) = context.unused_key(Kind::Service, &pod.key.namespace, &pod.workload.name, "headless") else {
        return proposals;
    };
    for selector in find_selectors(context, pod) {
        let service = Service {
            key: key.clone(),
            created: PROPOSAL_TIME,
            kind: ServiceKind::Headless,
            ports: vec![new_port(context)],
            selector,
            export_to: export_if_hidden(context, pod),
            waypoint: None,
            publish_not_ready: false,
            prefers_near_endpoints: false,
            manager: None,
        };
        proposals.push(vec![Fact::Service(service).into()]);
    }
    proposals
}

/// Returns a Service port for the called port number. Istio derives the protocol from the port's name.
///
/// If the client sends HTTP, the name declares no protocol (`port-8080`), so that the route accepts any `Host`. A port
/// named `http` would have routes only for the Service's host names. For all other clients, the name declares TCP
/// (`tcp-9300`), so that no proxy waits for the first bytes.
fn new_port(context: &FixContext<'_>) -> ServicePort {
    let number = context.call.to.port;
    let prefix = if context.sends_http() { "port" } else { "tcp" };
    ServicePort {
        name: format!("{prefix}-{number}").into(),
        port: number,
        target: TargetPort::Number(number),
        node_port: None,
        transport: Transport::Tcp,
        app_protocol: None,
    }
}

/// Returns the pod's headless Services to which the called port can be added. Such a Service has a selector and does
/// not declare this port yet. All its ports must have names, as Kubernetes requires of a Service with several ports.
fn extensible_services<'a>(context: &FixContext<'a>, pod: &'a Pod) -> impl Iterator<Item = Service> {
    let number = context.call.to.port;
    let index = context.index;
    let mut keys: Vec<_> = index
        .services_with_endpoint(context.call.to.ip)
        .filter(|(service, ..)| service.is_headless() && service.key.namespace == pod.key.namespace)
        .map(|(service, ..)| &service.key)
        .collect();
    keys.sort();
    keys.dedup();
    let can_add_port = move |service: &Service| {
        let selects = !service.selector.is_empty() && service.selector.selects(&pod.labels);
        selects && service.ports.iter().all(|port| !port.name.is_empty() && port.port != number)
    };
    keys.into_iter().filter_map(move |key| index.service(key)?.to_service()).filter(can_add_port)
}

fn add_port(context: &FixContext<'_>, old: &Service) -> Proposal {
    let mut new = old.clone();
    let mut port = new_port(context);
    if new.ports.iter().any(|known| known.name == port.name) {
        port.name = format!("{}-ip", port.name).into();
    }
    new.ports.push(port);
    vec![Fact::Service(new).into()]
}

/// Returns an `exportTo` with the client's namespace, if the mesh's default `exportTo` may hide the Service.
fn export_if_hidden(context: &FixContext<'_>, pod: &Pod) -> Option<ExportTo> {
    let scope = context.client_scope()?;
    let client: &Name = &scope.proxy.key.namespace;
    let is_hidden = scope.mesh.default_service_export_to != ExportTo::All && *client != pod.key.namespace;
    is_hidden.then(|| ExportTo::Namespaces(vec![pod.key.namespace.clone(), client.clone()]))
}

/// The protocol that a Service port should declare.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PortProtocol {
    Tcp,
    Tls,
    /// No protocol, so that proxies detect it.
    Undeclared,
}

/// Changes the protocol of the called port if the pod's headless Service declares it as HTTP. An HTTP port has routes
/// only for the Service's host names, and none for the pod's address.
pub(super) fn open_headless_http_port(context: &FixContext<'_>) -> Option<Proposal> {
    let scope = context.client_scope()?;
    let number = context.call.to.port;
    let services = context.index.services_with_endpoint(context.call.to.ip);
    let (service, ..) = services
        .filter(|(_, port, _)| port.number == number && port.protocol.is_http())
        .find(|(service, ..)| service.is_headless() && scope.can_see(service))?;
    let protocol = if context.sends_http() { PortProtocol::Undeclared } else { PortProtocol::Tcp };
    change_protocol(context, &service.key, number, protocol)
}

/// Declares the called Service port as TCP, so that the client's proxy does not wait for bytes to detect the protocol.
pub(super) fn change_called_port(context: &FixContext<'_>) -> Option<Proposal> {
    let number = context.call.to.port;
    let scope = context.client_scope()?;
    let headless = context
        .index
        .services_with_endpoint(context.call.to.ip)
        .filter(|(service, port, _)| port.number == number && service.is_headless() && scope.can_see(service));
    let service = service_at_called_address(context)
        .or_else(|| headless.map(|(service, ..)| service).min_by_key(|service| service.creation_order()))?;
    change_protocol(context, &service.key, number, PortProtocol::Tcp)
}

/// Changes the protocol that a Service declares for the destination port.
pub(super) fn change_inbound_port(context: &FixContext<'_>, protocol: PortProtocol) -> Vec<Proposal> {
    let Some((pod, number)) = context.destination else { return Vec::new() };
    let scope = ProxyScope::new(context.index, pod, context.as_of);
    let Some(DeclaringObject::Service(service)) = find_inbound_port(&scope, number).map(|port| port.declared_by) else {
        return Vec::new();
    };
    if service.registry != ServiceRegistry::Kubernetes {
        return Vec::new();
    }
    let services = context.index.services_with_endpoint(pod.ips.first().copied().unwrap_or(context.call.to.ip));
    let own_ports = services.filter(|(own, _, target)| own.key == service.key && *target == number);
    let ports: Vec<u16> = own_ports.map(|(_, port, _)| port.number).collect();
    ports.into_iter().filter_map(|port| change_protocol(context, &service.key, port, protocol)).collect()
}

/// Sets the protocol of a Service port in `appProtocol`. The port keeps its name, because Ingresses and ServiceMonitors
/// may refer to it. The exception is `Undeclared`: the port is then renamed, because an old name such as `http` would
/// still declare a protocol.
///
/// Returns `None` for a Service without a selector. The EndpointSlices of such a Service are written by hand, so they
/// would keep the old name and protocol of the port.
fn change_protocol(context: &FixContext<'_>, key: &ObjectKey, number: u16, protocol: PortProtocol) -> Option<Proposal> {
    let old = context.index.service(key)?.to_service()?;
    if old.selector.is_empty() || matches!(old.kind, ServiceKind::ExternalName(_)) {
        return None;
    }
    let mut new = old.clone();
    let port = new.ports.iter_mut().find(|port| port.port == number && port.transport == Transport::Tcp)?;
    match protocol {
        PortProtocol::Tcp => port.app_protocol = Some("tcp".into()),
        PortProtocol::Tls => port.app_protocol = Some("tls".into()),
        PortProtocol::Undeclared => {
            port.app_protocol = None;
            port.name = format!("port-{number}").into();
        }
    }
    let names: HashSet<&Name> = new.ports.iter().map(|port| &port.name).collect();
    if names.len() < new.ports.len() {
        return None;
    }
    Some(vec![Fact::Service(new).into()])
}

/// Makes the Services that declare the called port visible to the client.
pub(super) fn make_service_visible(context: &FixContext<'_>) -> Vec<Proposal> {
    let Some(scope) = context.client_scope() else { return Vec::new() };
    let number = context.call.to.port;
    let services = context.index.services_with_endpoint(context.call.to.ip);
    let hidden = services
        .filter(|(service, port, _)| service.is_headless() && port.number == number)
        .map(|(service, ..)| service)
        .chain(service_at_called_address(context))
        .filter(|service| !scope.can_see(service));
    let mut proposals: Vec<Proposal> = Vec::new();
    for service in hidden {
        proposals.extend(if scope.export_rank(service).is_none() {
            export_to_client(&scope, service)
        } else {
            add_to_sidecar_egress(&scope, service)
        });
    }
    proposals
}

fn service_at_called_address<'a>(context: &FixContext<'a>) -> Option<&'a Arc<RegistryService>> {
    match context.index.address_owner(context.call.to.ip, context.as_of) {
        AddressOwner::Service(service) => Some(service),
        _ => None,
    }
}

fn export_to_client(scope: &ProxyScope<'_>, service: &RegistryService) -> Option<Proposal> {
    let mut new = service.to_service()?;
    let (owner, client) = (service.key.namespace.clone(), scope.proxy.key.namespace.clone());
    let mut namespaces = match new.export_to.take().unwrap_or_else(|| scope.mesh.default_service_export_to.clone()) {
        ExportTo::Namespaces(namespaces) => namespaces,
        ExportTo::OwnNamespace => vec![owner],
        ExportTo::NoNamespace => Vec::new(),
        ExportTo::All => return None,
    };
    namespaces.push(client);
    new.export_to = Some(ExportTo::Namespaces(namespaces));
    Some(vec![Fact::Service(new).into()])
}

/// Adds the Service to the hosts of the egress listener in the client's `Sidecar`. Returns `None` if there are several
/// listeners. Also returns `None` if the listener has a port or address, because the YAML of a fix would lose them: it
/// contains only the listener's hosts.
fn add_to_sidecar_egress(scope: &ProxyScope<'_>, service: &Arc<RegistryService>) -> Option<Proposal> {
    let mut sidecar = Sidecar::clone(scope.sidecar?);
    let [listener] = &mut sidecar.egress[..] else { return None };
    if listener.port.is_some() || listener.bind.is_some() {
        return None;
    }
    listener.hosts.push(format!("{}/{}", service.key.namespace, service.hostname).into());
    Some(vec![Fact::Sidecar(sidecar).into()])
}

/// Declares an external address in a ServiceEntry that only the client's namespace can see. `REGISTRY_ONLY` blocks
/// addresses that no ServiceEntry declares.
pub(super) fn declare_in_service_entry(context: &FixContext<'_>) -> Option<Proposal> {
    let to = context.call.to;
    let AddressOwner::External = context.index.address_owner(to.ip, context.as_of) else { return None };
    let namespace = &context.client_scope()?.proxy.key.namespace;
    let port = to.port.to_string();
    let key = context.unused_key(Kind::ServiceEntry, namespace, &format!("external-{}", to.ip), &port)?;
    let entry = ServiceEntry {
        allocated: None,
        created: PROPOSAL_TIME,
        hosts: vec![format!("{}.external", key.name).into()],
        addresses: vec![IpNet::from(to.ip)],
        ports: vec![IstioPort {
            number: to.port,
            // A TCP port accepts any bytes, and therefore also HTTP with any `Host`.
            protocol: "TCP".into(),
            name: format!("tcp-{port}").into(),
            target: None,
        }],
        resolution: ServiceEntryResolution::None,
        location: ServiceEntryLocation::MeshExternal,
        endpoints: Vec::new(),
        workload_selector: None,
        export_to: Some(ExportTo::OwnNamespace),
        subject_alt_names: Vec::new(),
        waypoint: None,
        key,
    };
    let weakens = Some(Weakening::AllowsOutbound { namespace: namespace.clone(), to });
    Some(vec![ProposedObject { weakens, ..ProposedObject::from(Fact::ServiceEntry(entry)) }])
}
