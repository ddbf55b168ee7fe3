//! Proposes fixes that change the protocol of a port, or make a destination visible. Each `Proposal` creates or changes
//! Services, a ServiceEntry or a `Sidecar`.

use super::context::{FixContext, PROPOSAL_TIME, is_wrong_protocol};
use super::obstacles::needs_http;
use super::{Proposal, ProposedObject, Weakening};
use crate::assumed::is_stand_in;
use crate::mesh::facts::{
    ExportTo, Fact, IstioPort, Kind, Service, ServiceEntry, ServiceEntryLocation, ServiceEntryResolution, ServicePort,
    Sidecar, Transport,
};
use crate::mesh::index::{AddressOwner, Index};
use crate::mesh::port_hints::PodPort;
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::walk::outcome::ClientBytes;
use ipnet::IpNet;
use std::sync::Arc;

/// The protocol that a Service port should declare.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PortProtocol {
    Tcp,
    Tls,
    /// No protocol, so that proxies detect it. The route of such a port accepts any `Host`.
    Detected,
}

impl PortProtocol {
    pub(super) fn of_call(context: &FixContext<'_>) -> Self {
        match context.call.sends {
            ClientBytes::Http { .. } => Self::Detected,
            ClientBytes::Tls { .. } => Self::Tls,
            ClientBytes::Unknown | ClientBytes::Nothing | ClientBytes::Other => Self::Tcp,
        }
    }

    /// Sets `appProtocol`, which takes precedence over the port's name. The name stays, because Ingresses,
    /// ServiceMonitors and SRV records refer to it. For Istio, an unknown value such as `auto` declares no protocol.
    pub(super) fn declare(self, port: &mut ServicePort) {
        let name = match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Detected => "auto",
        };
        port.app_protocol = Some(name.into());
    }
}

/// The new versions of the Services of one proposal.
#[derive(Clone, Default)]
pub(super) struct ChangedServices(Vec<Service>);

impl ChangedServices {
    /// Returns the new version of a Service. The first call for each Service begins with a copy of `service`.
    pub(super) fn get_or_insert(&mut self, service: &Service) -> &mut Service {
        let position = self.0.iter().position(|known| known.key == service.key).unwrap_or_else(|| {
            self.0.push(service.clone());
            self.0.len() - 1
        });
        &mut self.0[position]
    }

    /// Sets the protocol of a port. Returns `false` for a ServiceEntry and for a Service without a selector, whose
    /// EndpointSlices another program writes.
    pub(super) fn set_protocol(&mut self, service: &RegistryService, number: u16, protocol: PortProtocol) -> bool {
        let Some(old) = service.to_service().filter(|old| !old.selector.is_empty() && service.alias_of.is_none())
        else {
            return false;
        };
        let mut ports = self.get_or_insert(&old).ports.iter_mut();
        ports
            .find(|port| port.port == number && port.transport == Transport::Tcp)
            .map(|port| protocol.declare(port))
            .is_some()
    }

    /// Returns the Services that differ from their current versions, ordered by name.
    pub(super) fn into_proposal(mut self, index: &Index) -> Proposal {
        self.0.retain(|new| index.service(&new.key).and_then(|old| old.to_service()).as_ref() != Some(new));
        self.0.sort_by(|a, b| a.key.cmp(&b.key));
        self.0.into_iter().map(|service| Fact::Service(service).into()).collect()
    }
}

/// Returns whether the port can do without its protocol. A gateway detects none, and would call an HTTP/2 port with
/// HTTP/1.1.
pub(super) fn can_detect_protocol(index: &Index, service: &RegistryService, port: &RegistryPort) -> bool {
    port.protocol != Protocol::Http2 || index.virtual_services_routing_to(&service.hostname).is_empty()
}

/// Corrects every Service that leads to this port with a protocol that cannot carry the client's bytes.
pub(super) fn correct_protocols(context: &FixContext<'_>, port: &PodPort<'_>) -> ChangedServices {
    let mut changed = ChangedServices::default();
    for (service, port) in port.services.iter().filter(|(_, port)| is_wrong_protocol(context, port.protocol)) {
        changed.set_protocol(service, port.number, PortProtocol::of_call(context));
    }
    changed
}

/// Corrects the protocol of the called Service port: with the destination's other Services, or else alone.
pub(super) fn change_called_port(context: &FixContext<'_>) -> Vec<Proposal> {
    let number = context.call.to.port;
    let is_wrong = |service: &&Arc<RegistryService>| {
        service.port(number).is_some_and(|port| is_wrong_protocol(context, port.protocol))
    };
    let Some(service) = service_at_called_address(context).filter(is_wrong).filter(|_| !needs_http(context)) else {
        return Vec::new();
    };
    let all = context.server_port().map(|port| correct_protocols(context, &port));
    let change = |mut changed: ChangedServices| {
        changed
            .set_protocol(service, number, PortProtocol::of_call(context))
            .then(|| changed.into_proposal(context.index))
    };
    all.into_iter().chain([ChangedServices::default()]).filter_map(change).collect()
}

/// Corrects the protocol that Services declare for the destination port: in all of them, or else in the oldest one,
/// which the destination's proxy follows.
pub(super) fn change_inbound_port(context: &FixContext<'_>) -> Vec<Proposal> {
    let Some(mut port) = context.server_port().filter(|_| !needs_http(context)) else { return Vec::new() };
    let all = correct_protocols(context, &port);
    port.services.truncate(1);
    let proposals = [all, correct_protocols(context, &port)].map(|changed| changed.into_proposal(context.index));
    proposals.into_iter().filter(|proposal| !proposal.is_empty()).collect()
}

/// Returns the Services that declare the called address and port, but that the client cannot see.
pub(super) fn find_hidden_services<'a>(
    context: &FixContext<'a>,
    scope: &ProxyScope<'_>,
) -> Vec<&'a Arc<RegistryService>> {
    let services = context.index.services_with_endpoint(context.call.to.ip);
    services
        .filter(|(service, port, _)| service.is_headless() && port.number == context.call.to.port)
        .map(|(service, ..)| service)
        .chain(service_at_called_address(context))
        .filter(|service| !scope.can_see(service))
        .collect()
}

/// Makes the Services that declare the called port visible to the client.
pub(super) fn make_service_visible(context: &FixContext<'_>) -> Vec<Proposal> {
    let Some(scope) = context.client_scope() else { return Vec::new() };
    let mut proposals: Vec<Proposal> = Vec::new();
    for service in find_hidden_services(context, &scope) {
        proposals.extend(if scope.export_rank(service).is_none() {
            export_to_client(&scope, service)
        } else {
            add_to_sidecar_egress(&scope, service)
        });
    }
    proposals
}

pub(super) fn service_at_called_address<'a>(context: &FixContext<'a>) -> Option<&'a Arc<RegistryService>> {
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
    let to = Some(context.call.to).filter(|to| !is_stand_in(to.ip))?;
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
