//! The service registry: Kubernetes Services and ServiceEntries, merged into one type as in istiod (`model.Service`).

use super::facts::WaypointLabels;
use super::facts::{
    ExportTo, IstioPort, Labels, Manager, ObjectKey, Pod, Service, ServiceEntry, ServiceEntryLocation,
    ServiceEntryResolution, ServiceKind, ServicePort, TargetPort, Timestamp, Transport, WorkloadEntry,
};
use super::hosts::ClusterDomain;
use super::protocol::{ListenerProtocol, Protocol};
use crate::net::Name;
use ipnet::IpNet;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::sync::Arc;

/// A Kubernetes Service, or one host of a ServiceEntry.
#[derive(Clone, PartialEq, Debug)]
pub struct RegistryService {
    /// `name.namespace.svc.cluster.local`, or the host of a ServiceEntry, in lower case.
    pub hostname: Name,
    /// The Service or ServiceEntry.
    pub key: ObjectKey,
    pub registry: ServiceRegistry,
    pub created: Timestamp,
    pub resolution: ServiceResolution,
    /// The virtual addresses. If there are none, a client's sidecar binds its listeners to the addresses of the
    /// endpoints, or to 0.0.0.0.
    pub addresses: SmallVec<IpNet, 1>,
    pub ports: Arc<[RegistryPort]>,
    pub export_to: Option<ExportTo>,
    pub mesh_external: bool,
    /// `selector` of a Service, or `workloadSelector` of a ServiceEntry. Empty if the object has no selector, or a
    /// selector without labels.
    pub selector: Labels,
    pub waypoint: Option<Box<WaypointLabels>>,
    /// `publishNotReadyAddresses` of a Service. Only `mesh::endpoint_controller` uses it.
    pub publish_not_ready: bool,
    /// The Service has a `trafficDistribution`, or Istio's annotation with the same meaning.
    pub prefers_near_endpoints: bool,
    /// The manager of a Service.
    pub manager: Option<Manager>,
    /// The host to which a Service of type ExternalName points.
    pub alias_of: Option<Name>,
    /// The values that only a ServiceEntry has.
    pub entry: Option<Box<ServiceEntryDetails>>,
}

/// The values of a [`RegistryService`] that only a ServiceEntry has.
#[derive(Clone, PartialEq, Debug)]
pub struct ServiceEntryDetails {
    /// The addresses that istiod has allocated for this host. Only ztunnel, waypoints and sidecars with DNS capture use
    /// them.
    pub allocated: Box<[IpNet]>,
    /// The server identities that clients accept.
    pub subject_alt_names: Box<[Name]>,
    /// The `endpoints` that the ServiceEntry lists. A Kubernetes Service has its endpoints in EndpointSlices instead.
    pub endpoints: Box<[WorkloadEntry]>,
    /// The ServiceEntry has a `workloadSelector` without labels.
    pub has_empty_selector: bool,
}

/// The kind of object behind a [`RegistryService`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ServiceRegistry {
    Kubernetes,
    ServiceEntry,
}

/// How an Envoy cluster finds its endpoints (`model.Resolution`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ServiceResolution {
    /// The proxy chooses an endpoint.
    ClientSideLb,
    /// The proxy connects to the address that the client called. This applies to headless Services, and to
    /// ServiceEntries with resolution NONE.
    Passthrough,
    Dns,
    /// A Service of type ExternalName. It is only another name for a host, and has no listener or cluster of its own.
    Alias,
}

/// A port of a [`RegistryService`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct RegistryPort {
    pub name: Name,
    pub number: u16,
    pub protocol: Protocol,
    pub transport: Transport,
    /// The target port, if it is a number. For a named target port, the EndpointSlices contain the number.
    pub target: Option<u16>,
    pub target_name: Option<Name>,
    /// The port at which every node accepts connections for the Service.
    pub node_port: Option<u16>,
    pub app_protocol: Option<Name>,
}

impl RegistryService {
    /// Converts a Kubernetes Service (`kube.ConvertService`).
    pub fn from_service(service: &Service, domain: &ClusterDomain) -> Self {
        let Service {
            key,
            created,
            kind,
            ports,
            selector,
            export_to,
            waypoint,
            publish_not_ready,
            prefers_near_endpoints,
            manager,
        } = service;
        let (resolution, addresses) = match kind {
            ServiceKind::ClusterIp(ips) => {
                (ServiceResolution::ClientSideLb, ips.iter().map(|ip| IpNet::from(*ip)).collect())
            }
            ServiceKind::Headless => (ServiceResolution::Passthrough, SmallVec::new()),
            ServiceKind::ExternalName(_) => (ServiceResolution::Alias, SmallVec::new()),
        };
        Self {
            hostname: domain.service_host(key),
            key: key.clone(),
            registry: ServiceRegistry::Kubernetes,
            created: *created,
            resolution,
            addresses,
            ports: ports.iter().map(RegistryPort::from_service_port).collect(),
            export_to: export_to.clone(),
            mesh_external: matches!(kind, ServiceKind::ExternalName(_)),
            selector: selector.clone(),
            waypoint: waypoint.clone(),
            publish_not_ready: *publish_not_ready,
            prefers_near_endpoints: *prefers_near_endpoints,
            manager: manager.clone(),
            alias_of: match kind {
                ServiceKind::ExternalName(target) => Some(target.to_ascii_lowercase().trim_end_matches('.').into()),
                ServiceKind::ClusterIp(_) | ServiceKind::Headless => None,
            },
            entry: None,
        }
    }

    /// Converts back into a Kubernetes Service. Returns `None` for a ServiceEntry.
    ///
    /// The host of an ExternalName is returned in lower case and without a trailing dot.
    pub fn to_service(&self) -> Option<Service> {
        let ips = || self.addresses.iter().map(IpNet::addr).collect();
        let kind = match (self.registry, self.resolution, &self.alias_of) {
            (ServiceRegistry::ServiceEntry, ..) => return None,
            (_, _, Some(target)) => ServiceKind::ExternalName(target.clone()),
            (_, ServiceResolution::Passthrough, None) => ServiceKind::Headless,
            (_, _, None) => ServiceKind::ClusterIp(ips()),
        };
        Some(Service {
            key: self.key.clone(),
            created: self.created,
            kind,
            ports: self.ports.iter().map(RegistryPort::to_service_port).collect(),
            selector: self.selector.clone(),
            export_to: self.export_to.clone(),
            waypoint: self.waypoint.clone(),
            publish_not_ready: self.publish_not_ready,
            prefers_near_endpoints: self.prefers_near_endpoints,
            manager: self.manager.clone(),
        })
    }

    /// Converts a ServiceEntry into one service for each host (`serviceentry/conversion.go convertServices`).
    pub fn from_service_entry(entry: &ServiceEntry) -> impl Iterator<Item = Self> + '_ {
        entry.hosts.iter().map(|host| Self {
            hostname: host.to_ascii_lowercase().into(),
            key: entry.key.clone(),
            registry: ServiceRegistry::ServiceEntry,
            created: entry.created,
            resolution: match entry.resolution {
                ServiceEntryResolution::None => ServiceResolution::Passthrough,
                ServiceEntryResolution::Static => ServiceResolution::ClientSideLb,
                ServiceEntryResolution::Dns
                | ServiceEntryResolution::DnsRoundRobin
                | ServiceEntryResolution::DynamicDns => ServiceResolution::Dns,
            },
            addresses: entry.addresses.iter().copied().collect(),
            ports: entry.ports.iter().map(RegistryPort::from_istio_port).collect(),
            export_to: entry.export_to.clone(),
            mesh_external: entry.location == ServiceEntryLocation::MeshExternal,
            selector: entry.workload_selector.clone().unwrap_or_default(),
            waypoint: entry.waypoint.clone(),
            publish_not_ready: false,
            prefers_near_endpoints: false,
            manager: None,
            alias_of: None,
            entry: Some(Box::new(ServiceEntryDetails {
                allocated: entry
                    .allocated
                    .iter()
                    .flatten()
                    .filter(|(own, _)| own == host)
                    .map(|(_, ip)| IpNet::from(*ip))
                    .collect(),
                subject_alt_names: entry.subject_alt_names.as_slice().into(),
                endpoints: entry.endpoints.as_slice().into(),
                has_empty_selector: entry.workload_selector.as_ref().is_some_and(Labels::is_empty),
            })),
        })
    }

    /// Returns the port with this number. A TCP port takes precedence over a UDP port.
    pub fn port(&self, number: u16) -> Option<&RegistryPort> {
        let mut ports = self.ports.iter().filter(|port| port.number == number);
        let first = ports.next()?;
        if first.is_datagram() { ports.find(|port| !port.is_datagram()).or(Some(first)) } else { Some(first) }
    }

    /// Returns the `endpoints` of a ServiceEntry.
    pub fn endpoints(&self) -> &[WorkloadEntry] {
        self.entry.as_ref().map_or(&[], |entry| &entry.endpoints)
    }

    /// Returns the addresses in the status of a ServiceEntry.
    pub(crate) fn allocated_addresses(&self) -> &[IpNet] {
        self.entry.as_ref().map_or(&[], |entry| &entry.allocated)
    }

    /// Returns whether this is a ServiceEntry whose `workloadSelector` has no labels.
    pub(crate) fn has_empty_selector(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.has_empty_selector)
    }

    /// Returns the server identities that clients of a ServiceEntry accept.
    pub fn subject_alt_names(&self) -> &[Name] {
        self.entry.as_ref().map_or(&[], |entry| &entry.subject_alt_names)
    }

    pub fn is_headless(&self) -> bool {
        self.registry == ServiceRegistry::Kubernetes && self.resolution == ServiceResolution::Passthrough
    }

    pub fn has_vip(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|address| is_single_address(address) && address.addr() == ip)
    }

    /// Returns whether a client's sidecar has a separate listener for each endpoint of this port (`listener.go
    /// buildSidecarOutboundListeners`).
    pub fn has_listener_per_endpoint(&self, port: &RegistryPort) -> bool {
        let is_tcp_or_auto =
            matches!(port.protocol.outbound_listener(), Some(ListenerProtocol::Tcp | ListenerProtocol::Auto));
        self.resolution == ServiceResolution::Passthrough
            && self.addresses.is_empty()
            && is_tcp_or_auto
            && (self.registry == ServiceRegistry::Kubernetes
                || !self.endpoints().is_empty()
                || !self.selector.is_empty())
    }

    /// Returns the kind and name of the object.
    pub fn display_name(&self) -> String {
        match self.registry {
            ServiceRegistry::Kubernetes => format!("Service {}", self.key),
            ServiceRegistry::ServiceEntry => format!("ServiceEntry {}", self.key),
        }
    }

    /// Returns the sort key by which the oldest service comes first (`model.SortServicesByCreationTime`).
    pub fn creation_order(&self) -> (Timestamp, &str, &str) {
        let name = match self.registry {
            ServiceRegistry::Kubernetes => &self.key.name,
            ServiceRegistry::ServiceEntry => &self.hostname,
        };
        (self.created, name, &self.key.namespace)
    }

    /// Returns whether istiod merges this service with `other`, a service with the same host (`canMergeServices`).
    /// After a merge, clients of this service also see the ports of `other`. istiod also compares the labels of the two
    /// objects, but the facts do not contain these labels.
    pub(crate) fn can_merge(&self, other: &Self) -> bool {
        self.key.namespace == other.key.namespace
            && self.registry == other.registry
            && self.resolution == other.resolution
            && self.selector == other.selector
            && self.export_to == other.export_to
    }

    /// Returns the sort key for services with the same host (`selectServices`). The preferred service comes first. A
    /// Kubernetes Service is preferred to a ServiceEntry. In a tie, a service whose `exportTo` limits its visibility is
    /// preferred to one that all namespaces see. If that is also a tie, the older service is preferred.
    pub(crate) fn order_within_host(&self) -> (bool, bool, (Timestamp, &str, &str)) {
        let is_public = matches!(self.export_to, None | Some(ExportTo::All));
        (self.registry != ServiceRegistry::Kubernetes, is_public, self.creation_order())
    }
}

impl RegistryPort {
    /// Returns the pod's port number for this ServiceEntry port. `pod` is a pod that the ServiceEntry selects. If a
    /// container port has the same name as the ServiceEntry port, the container port has priority over `targetPort`.
    pub(crate) fn at_selected_pod(&self, pod: &Pod) -> u16 {
        let mut named = pod.template.named_ports.iter().filter(|known| known.transport == Transport::Tcp);
        let own = named.find(|known| known.name == self.name).map(|known| known.number);
        own.or(self.target).unwrap_or(self.number)
    }

    fn from_service_port(port: &ServicePort) -> Self {
        let target = match port.target {
            TargetPort::Number(number) if number != 0 => Some(number),
            TargetPort::Number(_) => Some(port.port),
            TargetPort::Name(_) => None,
        };
        Self {
            name: port.name.clone(),
            number: port.port,
            protocol: Protocol::of_service_port(port),
            transport: port.transport,
            target,
            target_name: match &port.target {
                TargetPort::Name(name) => Some(name.clone()),
                TargetPort::Number(_) => None,
            },
            node_port: port.node_port,
            app_protocol: port.app_protocol.clone(),
        }
    }

    fn to_service_port(&self) -> ServicePort {
        let Self { name, number, transport, target, target_name, node_port, app_protocol, protocol: _ } = self;
        ServicePort {
            name: name.clone(),
            port: *number,
            target: match target_name {
                Some(name) => TargetPort::Name(name.clone()),
                None => TargetPort::Number(target.unwrap_or(*number)),
            },
            node_port: *node_port,
            transport: *transport,
            app_protocol: app_protocol.clone(),
        }
    }

    fn from_istio_port(port: &IstioPort) -> Self {
        Self {
            name: port.name.clone(),
            number: port.number,
            protocol: Protocol::parse(&port.protocol),
            transport: Transport::Tcp,
            target: port.target,
            target_name: None,
            node_port: None,
            app_protocol: None,
        }
    }

    /// Returns whether the port is UDP. TCP connections never reach such a port, even if its name is `tcp` or `http`.
    pub fn is_datagram(&self) -> bool {
        self.transport == Transport::Udp
    }
}

/// Returns whether the network is a single address.
pub fn is_single_address(net: &IpNet) -> bool {
    net.prefix_len() == net.max_prefix_len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_a_service_and_back() {
        let port = |name: &str, port, target, transport| ServicePort {
            name: name.into(),
            port,
            target,
            node_port: (name == "http").then_some(30080),
            transport,
            app_protocol: (name == "api").then(|| "kubernetes.io/h2c".into()),
        };
        let service = |kind| Service {
            key: ObjectKey { namespace: "shop".into(), name: "web".into() },
            created: Timestamp(7),
            kind,
            ports: vec![
                port("http", 80, TargetPort::Name("web".into()), Transport::Tcp),
                port("api", 81, TargetPort::Number(8081), Transport::Tcp),
                port("dns", 53, TargetPort::Number(53), Transport::Udp),
                port("dns-tcp", 53, TargetPort::Number(53), Transport::Tcp),
                port("diameter", 3868, TargetPort::Number(3868), Transport::Sctp),
            ],
            selector: [("app".into(), "web".into())].into_iter().collect(),
            export_to: Some(ExportTo::Namespaces(vec!["shop".into(), "other".into()])),
            waypoint: Some("waypoint".into()),
            publish_not_ready: true,
            prefers_near_endpoints: true,
            manager: None,
        };
        let domain = ClusterDomain::default();
        let ips = ["10.0.0.1", "fd00::1"].map(|ip| ip.parse().expect("an address"));
        let kinds = [
            ServiceKind::Headless,
            ServiceKind::ClusterIp(SmallVec::new()),
            ServiceKind::ClusterIp(ips.into_iter().collect()),
            ServiceKind::ExternalName("db.example.com".into()),
        ];
        for service in kinds.map(service) {
            assert_eq!(RegistryService::from_service(&service, &domain).to_service(), Some(service));
        }
        let alias =
            RegistryService::from_service(&service(ServiceKind::ExternalName("DB.example.com.".into())), &domain);
        let again = alias.to_service().map(|service| RegistryService::from_service(&service, &domain));
        assert_eq!(again, Some(alias), "the spelling of the host must not matter");
    }
}
