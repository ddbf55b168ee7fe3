//! The Services, workloads and ports that a call may reach. Two of these show whether a change diverts the call.

use crate::mesh::facts::{Enrolment, ObjectKey, Pod};
use crate::mesh::index::{AddressOwner, Index};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::net::{Endpoint, Ktime, Name};
use crate::verdict::Reason;
use crate::walk::outcome::{HopTarget, Outcome};
use smallvec::SmallVec;
use std::fmt;

/// The ports on which the proxy of a pod serves its metrics and its health.
pub(super) const STATUS_PORTS: [u16; 3] = [15020, 15021, 15090];

/// The destinations of all outcomes of one call.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Reach {
    pub(super) namespaces: SmallVec<Name, 1>,
    /// The hosts of the Services and ServiceEntries that choose the endpoint.
    pub(super) hosts: SmallVec<Name, 1>,
    /// The namespace and name of each workload.
    pub(super) workloads: SmallVec<ObjectKey, 1>,
    /// The same, with each port at which the call arrives.
    pub(super) servers: SmallVec<(ObjectKey, u16), 1>,
    /// Whether an endpoint is neither a pod nor a node.
    is_outside: bool,
    /// A workload and a listener that the call reaches, although no container declares it.
    undeclared: Option<(ObjectKey, Listener)>,
    /// The listener to which a Sidecar's `defaultEndpoint` leads, unless that is the called port.
    forwarded: Option<Listener>,
    /// Whether the call reaches a port that is not known to be declared. Older tapes have only the ports with a name.
    has_other_port: bool,
}

/// The place in a pod at which a call ends.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Listener {
    Port(u16),
    /// A Unix socket, as in `unix:///run/app.sock`.
    Socket(Name),
}

/// The new destination of a call that a change sends to another Service or out of the cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Diversion {
    /// The host of the Service or ServiceEntry. `None` if the call keeps its Service, or has none.
    pub host: Option<Name>,
    pub leaves_cluster: bool,
}

impl Reach {
    pub(super) fn new(index: &Index, outcomes: &[Outcome], as_of: Ktime) -> Self {
        let mut reach = Self::default();
        for outcome in outcomes {
            outcome.gateways.iter().for_each(|passage| add(&mut reach.namespaces, &passage.pod.namespace));
            let Some(hop) = outcome.gateways.last().map_or(&outcome.path.hop, |passage| &passage.hop) else { continue };
            let cluster = outcome.routing.cluster.as_ref().or(hop.cluster.as_ref());
            if let Some(cluster) = cluster {
                add(&mut reach.hosts, &cluster.host);
                index.services_named(&cluster.host).iter().for_each(|service| reach.add_namespace(service));
            }
            let addresses = match &hop.to {
                HopTarget::OriginalDst(address) => std::slice::from_ref(address),
                HopTarget::OneOf(addresses) => addresses,
                // ztunnel's tunnel leads to the same Service in another cluster.
                HopTarget::Unknown if outcome.reason == Reason::AmbientHbone && cluster.is_none() => &[],
                HopTarget::Unknown => {
                    let services = cluster.into_iter().flat_map(|cluster| index.services_named(&cluster.host));
                    let is_entry = |service: &RegistryService| service.registry == ServiceRegistry::ServiceEntry;
                    reach.is_outside |= services.map(AsRef::as_ref).all(is_entry);
                    &[]
                }
            };
            let is_captured = outcome.path.arrival.is_some_and(|arrival| arrival.captured && !arrival.by_ztunnel);
            for address in addresses {
                reach.add_address(index, *address, is_captured, as_of);
            }
        }
        reach
    }

    /// `is_captured` is set if the sidecar of the destination gets the connection.
    fn add_address(&mut self, index: &Index, address: Endpoint, is_captured: bool, as_of: Ktime) {
        let forward = |pod: &Pod, port| is_captured.then(|| find_default_endpoint(index, pod, port, as_of)).flatten();
        let owner = index.address_owner(address.ip, as_of);
        match owner {
            AddressOwner::Pod(pod) => self.add_pod(pod, address.port, forward(pod, address.port)),
            AddressOwner::Service(service) => self.add_namespace(service),
            AddressOwner::External | AddressOwner::Unknown(_) => self.is_outside = true,
            AddressOwner::Node(_) | AddressOwner::Tombstone(_) => {}
        }
        if let Some(service) = index.find_exposed_service(address) {
            add(&mut self.namespaces, &service.namespace);
        }
        let Some((service, port)) = index.forwarded_port(owner, address.port) else { return };
        self.add_namespace(service);
        add(&mut self.hosts, &service.hostname);
        for endpoint in index.kube_proxy_endpoints(service, port, as_of).iter().filter(|endpoint| endpoint.ready) {
            match index.address_owner(endpoint.ip, as_of) {
                AddressOwner::Pod(pod) => self.add_pod(pod, endpoint.port, forward(pod, endpoint.port)),
                AddressOwner::External | AddressOwner::Unknown(_) => self.is_outside = true,
                _ => {}
            }
        }
    }

    fn add_namespace(&mut self, service: &RegistryService) {
        add(&mut self.namespaces, &service.key.namespace);
    }

    fn add_pod(&mut self, pod: &Pod, port: u16, forwarded: Option<Listener>) {
        add(&mut self.namespaces, &pod.key.namespace);
        let workload = ObjectKey { namespace: pod.key.namespace.clone(), name: pod.workload.name.clone() };
        add(&mut self.workloads, &workload);
        add(&mut self.servers, &(workload.clone(), port));
        self.forwarded = self.forwarded.take().or(forwarded.clone());
        let port = match forwarded.unwrap_or(Listener::Port(port)) {
            Listener::Port(port) => port,
            socket @ Listener::Socket(_) => {
                self.has_other_port = true;
                self.undeclared.get_or_insert((workload, socket));
                return;
            }
        };
        let has_envoy = matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Gateway);
        let declared = if has_envoy && STATUS_PORTS.contains(&port) {
            Some(true)
        } else {
            pod.template.container_ports.as_ref().map(|ports| ports.contains(&port))
        };
        self.has_other_port |=
            !declared.unwrap_or_else(|| pod.template.named_ports.iter().any(|own| own.number == port));
        if declared == Some(false) {
            self.undeclared.get_or_insert((workload, Listener::Port(port)));
        }
    }

    pub(super) fn undeclared_listener(&self) -> Option<&Listener> {
        self.undeclared.as_ref().map(|(_, listener)| listener)
    }

    /// Returns whether the call reaches a Service or a workload.
    pub(super) fn has_owner(&self) -> bool {
        !self.hosts.is_empty() || !self.workloads.is_empty()
    }

    /// Returns the destination that a change has added, if it is another Service or outside the cluster. A Service that
    /// only takes over the call to the same pod is no diversion.
    pub(super) fn find_diversion(&self, before: &Self) -> Option<Diversion> {
        let leaves_cluster = self.is_outside && !before.is_outside;
        let has_new_workload = self.workloads.iter().any(|workload| !before.workloads.contains(workload));
        let is_moved = leaves_cluster || has_new_workload || !before.hosts.is_empty();
        let host = self.hosts.iter().find(|host| is_moved && !before.hosts.contains(host)).cloned();
        (leaves_cluster || host.is_some()).then_some(Diversion { host, leaves_cluster })
    }

    /// Returns the workload and the undeclared listener to which a change leads the call. Before the change, the call
    /// has reached only declared ports, or had another `defaultEndpoint`.
    pub(super) fn find_lost_port(&self, before: &Self) -> Option<(ObjectKey, Listener)> {
        let is_new = !before.has_other_port || self.forwarded != before.forwarded;
        self.undeclared.clone().filter(|_| is_new && !before.workloads.is_empty())
    }
}

/// Returns where the pod's sidecar sends the calls of a port, if that is not the same port
/// (`buildInboundClustersFromSidecar`).
fn find_default_endpoint(index: &Index, pod: &Pod, port: u16, as_of: Ktime) -> Option<Listener> {
    let listeners = &ProxyScope::new(index, pod, as_of).sidecar?.ingress;
    let listener = listeners.iter().find(|listener| listener.port.number == port)?;
    let endpoint = listener.default_endpoint.as_ref()?;
    if endpoint.starts_with("unix://") {
        return Some(Listener::Socket(endpoint.clone()));
    }
    listener.forwarded_port().map(Listener::Port)
}

fn add<T: PartialEq + Clone>(known: &mut SmallVec<T, 1>, value: &T) {
    if !known.contains(value) {
        known.push(value.clone());
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(port) => write!(f, "port {port}"),
            Self::Socket(path) => f.write_str(path),
        }
    }
}

impl fmt::Display for Diversion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.leaves_cluster) {
            (Some(host), true) => write!(f, "{host}, outside the cluster"),
            (Some(host), false) => f.write_str(host),
            (None, _) => f.write_str("an address outside the cluster"),
        }
    }
}
