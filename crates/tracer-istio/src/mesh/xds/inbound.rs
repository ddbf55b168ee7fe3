//! Step D2 of `docs/classification.md`: the ports for which a destination's proxy has filter chains
//! (`listener_inbound.go buildInboundChainConfigs`).

use crate::mesh::facts::{Labels, ObjectKey, Pod};
use crate::mesh::index::Index;
use crate::mesh::protocol::{ListenerProtocol, Protocol};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::net::{INBOUND_PORT, OUTBOUND_PORT};
use std::sync::Arc;

/// The ports of the proxy's own listeners. istiod creates no inbound filter chains for a `targetPort` with one of these
/// numbers. It also creates no outbound listener on `0.0.0.0` for a Service `port` with one of these numbers
/// (`conflictWithReservedListener`).
pub(crate) const RESERVED_PORTS: [u16; 4] = [OUTBOUND_PORT, INBOUND_PORT, 15021, 15090];

/// A port for which the proxy of a pod has filter chains.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct InboundPort<'a> {
    pub(crate) protocol: ListenerProtocol,
    /// The protocol as the object declares it.
    pub(crate) declared: Protocol,
    /// The object that declares the port.
    pub(crate) declared_by: DeclaringObject<'a>,
}

/// A Service or ServiceEntry, or a Sidecar with `ingress`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum DeclaringObject<'a> {
    Service(&'a RegistryService),
    Sidecar(&'a ObjectKey),
}

impl<'a> InboundPort<'a> {
    fn new(declared: Protocol, declared_by: DeclaringObject<'a>) -> Self {
        Self { protocol: declared.inbound_listener(), declared, declared_by }
    }

    /// Describes the port for a step of `explain`.
    pub(crate) fn describe(&self) -> String {
        let protocol = match self.protocol {
            ListenerProtocol::Http => "HTTP",
            ListenerProtocol::Tcp => "TCP",
            ListenerProtocol::Auto => "protocol detected",
        };
        match self.declared_by {
            DeclaringObject::Service(service) => format!("{protocol}, {}", service.display_name()),
            DeclaringObject::Sidecar(key) => format!("{protocol}, Sidecar {key}"),
        }
    }
}

/// Returns the inbound port with this number in the configuration of the pod's proxy. If the pod's `Sidecar` has
/// `ingress` listeners, only these listeners declare ports. If several Services declare the port, the oldest Service
/// decides.
pub(crate) fn find_inbound_port<'a>(scope: &ProxyScope<'a>, port: u16) -> Option<InboundPort<'a>> {
    if let Some(sidecar) = scope.sidecar.filter(|sidecar| !sidecar.ingress.is_empty()) {
        let listener = sidecar.ingress.iter().find(|listener| listener.port.number == port)?;
        return Some(InboundPort::new(
            Protocol::parse(&listener.port.protocol),
            DeclaringObject::Sidecar(&sidecar.key),
        ));
    }
    if RESERVED_PORTS.contains(&port) {
        return None;
    }
    let (protocol, service) = find_target_ports(scope.index, scope.proxy)
        .filter(|(_, _, number)| *number == port)
        .min_by_key(|(service, _, _)| (service.created, service.hostname.clone()))
        .map(|(service, protocol, _)| (protocol, service))?;
    Some(InboundPort::new(protocol, DeclaringObject::Service(service)))
}

/// Returns the target ports, with their protocols, of the Services and ServiceEntries that have this pod as an endpoint
/// (`GetProxyServiceTargets`).
///
/// Only objects in the pod's own namespace are used, whatever their `exportTo` is. If a Service selects the pod, all
/// Services without a selector are ignored.
fn find_target_ports<'a>(
    index: &'a Index,
    pod: &'a Pod,
) -> impl Iterator<Item = (&'a Arc<RegistryService>, Protocol, u16)> {
    let namespace = &pod.key.namespace;
    let in_slices = move || {
        let services = pod.ips.iter().flat_map(|ip| index.services_with_endpoint(ip.to_canonical()));
        services.filter(move |(service, port, _)| service.key.namespace == *namespace && !port.is_datagram())
    };
    let selects_pod = |selector: &Labels| !selector.is_empty() && selector.selects(&pod.labels);
    let is_selected = in_slices().any(|(service, _, _)| selects_pod(&service.selector));
    let services = in_slices()
        .filter(move |(service, _, _)| !is_selected || selects_pod(&service.selector))
        .map(|(service, port, number)| (service, port.protocol, number));
    let entries = pod.ips.iter().flat_map(move |ip| {
        index.service_entries_with_endpoint(ip.to_canonical(), Some(pod)).map(move |entry| (entry, ip))
    });
    let entries = entries.filter(move |(entry, _)| entry.key.namespace == *namespace).flat_map(move |(entry, ip)| {
        let endpoint = entry.endpoints().iter().find(|endpoint| endpoint.address.parse() == Ok(ip.to_canonical()));
        entry.ports.iter().map(move |port| {
            let number = match endpoint {
                Some(endpoint) => {
                    let own = endpoint.ports.iter().find(|(name, _)| *name == port.name).map(|(_, number)| *number);
                    own.or(port.target).unwrap_or(port.number)
                }
                None => port.at_selected_pod(pod),
            };
            (entry, port.protocol, number)
        })
    });
    services.chain(entries)
}
