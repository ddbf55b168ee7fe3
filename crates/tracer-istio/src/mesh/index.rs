//! The `Index`: all facts, stored in maps that serve the simulation's look-ups.
//!
//! The order of changes does not matter: objects that belong together, such as a pod and its EndpointSlice, are joined
//! only when a look-up needs both.
//!
//! To add a kind of object, extend [`Fact`](crate::mesh::facts::Fact) and correct the errors that the compiler then
//! reports. Most of them are in `changes.rs`.

mod cgroups;
mod changes;
mod clusters;
mod doubts;
mod endpoints;
mod gateway_routes;
mod gateways;
mod interner;
mod maps;
mod network_policies;
mod plugins;
mod on_demand;
mod owners;
mod pod_groups;
mod revisions;
mod route_paths;
mod selectors;
mod services;
mod trial;
mod typical_clients;
mod unread;
mod virtual_services;

pub(crate) use endpoints::{EndpointName, ServiceEndpoint, TlsModeLabel};
pub(crate) use maps::HasCreationTime;
pub(crate) use network_policies::SelectingPolicies;
pub use on_demand::FactRequest;
pub use owners::{AddressOwner, Attribution, DataplaneMode, PodIdentity, UnknownReason};
pub(crate) use pod_groups::PodGroups;
pub use revisions::Revision;
pub use trial::{ConfigHistory, Trial};
pub(crate) use typical_clients::ClientKind;

use super::facts::{
    AuthorizationPolicy, BackendTlsPolicy, Delta, DestinationRule, EnvoyFilter, Kind, Namespace, Node, ObjectKey,
    PeerAuthentication, Pod, ProxyConfig, RequestAuthentication, RouteParentKind, Sidecar, Timestamp, WasmPlugin,
};
use super::gateway_api::{HostRoutes, RouteObject};
use super::hosts::{ClusterDomain, HostMap};
use super::registry::{RegistryPort, RegistryService, ServiceRegistry};
use crate::net::{CgroupId, CgroupOwner, Ktime, Name, SocketOrigin, ZTUNNEL_MARK};
use crate::{gateway_kind, plugin_config, plugin_policy};
use cgroups::{CgroupTable, ProcessOwner};
use endpoints::{EndpointSlices, ExternalWorkloads, FoundSlices};
use gateways::GatewayTable;
use interner::Interner;
use maps::{NamespaceMap, ObjectMap};
use network_policies::NetworkPolicies;
use on_demand::KnownPart;
use owners::AddressTable;
use revisions::Revisions;
use rustc_hash::FxHashMap as HashMap;
use services::{PortServices, ServiceTable};
use std::net::IpAddr;
use std::sync::Arc;
use typical_clients::TypicalClients;
use unread::{MissingRevisions, UnreadObjects};
use virtual_services::VirtualServiceTable;

/// All facts, and the recent owners of each address.
#[derive(Debug, Default)]
pub struct Index {
    /// Incremented by every change.
    generation: u64,
    /// The latest time at which a change became known.
    latest_change: Ktime,
    /// A bit for each kind whose initial list is complete.
    synced: u64,
    /// A bit for each kind that may not be read.
    withheld: u64,
    interner: Interner,
    namespaces: HashMap<Name, Namespace>,
    nodes: HashMap<Name, Node>,
    pods: PodMap,
    /// Each change of `pods` drops it.
    pod_groups: Option<PodGroups>,
    addresses: AddressTable,
    services: ServiceTable,
    slices: EndpointSlices,
    cgroups: CgroupTable,
    revisions: Revisions,
    /// The domain with which the hosts of services, rules and routes were completed.
    domain: ClusterDomain,
    peer_authentications: NamespaceMap<PeerAuthentication>,
    destination_rules: NamespaceMap<DestinationRule>,
    /// The same DestinationRules by namespace, and then by host.
    rules_by_host: HashMap<Name, HostMap<DestinationRule>>,
    sidecars: NamespaceMap<Sidecar>,
    virtual_services: VirtualServiceTable,
    external_workloads: ExternalWorkloads,
    authorization_policies: NamespaceMap<AuthorizationPolicy>,
    request_authentications: NamespaceMap<RequestAuthentication>,
    envoy_filters: NamespaceMap<EnvoyFilter>,
    wasm_plugins: NamespaceMap<WasmPlugin>,
    traffic_extensions: NamespaceMap<WasmPlugin>,
    backend_tls_policies: NamespaceMap<BackendTlsPolicy>,
    proxy_configs: NamespaceMap<ProxyConfig>,
    network_policies: NetworkPolicies,
    plugins: plugins::PluginConfigs,
    gateways: GatewayTable,
    unread: UnreadObjects,
    missing_revisions: MissingRevisions,
    /// The part of the cluster that has been read so far, if facts are read on demand. `None` if all facts are read up
    /// front.
    known_part: Option<KnownPart>,
    typical_clients: TypicalClients,
}

/// Pods by namespace.
type PodMap = HashMap<Name, ObjectMap<Pod>>;

impl Index {
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a change that became known at `at`. Applying it again has no effect.
    pub fn apply(&mut self, at: Ktime, delta: &Delta) {
        let unread_changed = match delta {
            Delta::Upsert(fact) => self.unread.clear(fact.kind(), || fact.key()),
            Delta::UpsertPartly(fact, unread) => self.unread.set(fact.kind(), fact.key(), unread),
            Delta::Remove(kind, key) => self.unread.clear(*kind, || key.clone()),
            Delta::Synced(_) | Delta::Withheld(_) | Delta::OnDemand(_) => false,
        };
        let changed = self.apply_delta(at, delta) || unread_changed;
        self.generation += u64::from(changed);
        self.latest_change = self.latest_change.max(at);
    }

    /// Keeps the tombstone of an address, so that calls to a deleted pod keep their reason for as long as they go on.
    ///
    /// A pod that is not watched may get the address meanwhile, so this requests the pods there every few minutes.
    /// Returns whether it has.
    pub fn note_failed_connect(&mut self, ip: IpAddr, at: Ktime) -> bool {
        self.addresses.note_failed_connect(ip, at) && self.need_pods_at(ip, at)
    }

    /// Removes the tombstones and the answers for addresses that are too old at `now`, and the cgroups of pods that were
    /// no longer known then. This only frees memory.
    pub fn expire(&mut self, now: Ktime) {
        let mut unknown = self.cgroups.list_pods();
        self.addresses.expire(now, |uid| _ = unknown.remove(&uid));
        self.cgroups.expire(&unknown, self.latest_change, now);
        if let Some(known) = &mut self.known_part {
            known.expire(now);
        }
    }

    /// Returns a number that changes with every change of the facts. Cached simulations are valid as long as this
    /// number stays the same.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether the initial list of this kind is complete.
    pub fn is_synced(&self, kind: Kind) -> bool {
        self.synced & (1 << kind as u32) != 0
    }

    /// Returns the number of known objects of this kind.
    pub fn count_objects(&self, kind: Kind) -> usize {
        match kind {
            Kind::Namespace => self.namespaces.len(),
            Kind::Node => self.nodes.len(),
            Kind::Pod => self.pods.values().map(ObjectMap::len).sum(),
            Kind::Service => self.services.service_count(),
            Kind::EndpointSlice => self.slices.len(),
            Kind::MeshConfig => self.revisions.config_maps.len(),
            Kind::PeerAuthentication => self.peer_authentications.len(),
            Kind::DestinationRule => self.destination_rules.len(),
            Kind::ServiceEntry => self.services.entry_count(),
            Kind::Sidecar => self.sidecars.len(),
            Kind::VirtualService => self.virtual_services.len(),
            Kind::HTTPRoute | Kind::GRPCRoute | Kind::TCPRoute | Kind::TLSRoute => {
                self.virtual_services.gateway_route_keys(kind).count()
            }
            Kind::ControlPlane => self.revisions.deployments.len(),
            Kind::WorkloadEntry => self.external_workloads.len(),
            Kind::AuthorizationPolicy => self.authorization_policies.len(),
            Kind::RequestAuthentication => self.request_authentications.len(),
            Kind::EnvoyFilter => self.envoy_filters.len(),
            Kind::WasmPlugin => self.wasm_plugins.len(),
            Kind::TrafficExtension => self.traffic_extensions.len(),
            Kind::BackendTLSPolicy => self.backend_tls_policies.len(),
            Kind::ProxyConfig => self.proxy_configs.len(),
            Kind::RevisionTag => self.revisions.webhooks.len(),
            gateway_kind!(Kind) => self.gateways.count(kind),
            Kind::NetworkPolicy | plugin_policy!(Kind) => self.network_policies.count(kind),
            plugin_config!(Kind) => self.plugins.of_kind(kind).len(),
        }
    }

    pub fn pod(&self, key: &ObjectKey) -> Option<&Arc<Pod>> {
        let pod = self.known_pod(key);
        if pod.is_none() {
            self.need_namespace(&key.namespace);
        }
        pod
    }

    /// Returns the pod if it is known. Unlike [`pod`](Self::pod), this never asks the daemon to read a missing pod from
    /// the API server (see [`FactRequest`]).
    pub fn known_pod(&self, key: &ObjectKey) -> Option<&Arc<Pod>> {
        self.pods.get(&key.namespace)?.get(key)
    }

    pub fn namespace(&self, name: &str) -> Option<&Namespace> {
        self.namespaces.get(name)
    }

    /// Returns the first address of a node.
    pub(crate) fn node_address(&self, name: &Name) -> Option<IpAddr> {
        self.nodes.get(name)?.addresses.first().copied()
    }

    /// Returns the addresses and the pod ranges of all nodes.
    pub(crate) fn node_ranges(&self) -> impl Iterator<Item = ipnet::IpNet> {
        self.nodes.values().flat_map(|node| node.addresses.iter().map(|ip| (*ip).into()).chain(node.pod_cidrs.clone()))
    }

    /// Returns the minor version of the oldest kubelet whose version is known.
    pub fn oldest_kubelet(&self) -> Option<u16> {
        self.nodes.values().filter_map(|node| node.kubelet_minor).min()
    }

    /// Returns the Kubernetes Service with this key.
    pub fn service(&self, key: &ObjectKey) -> Option<&Arc<RegistryService>> {
        self.services.service(key)
    }

    /// Returns one service for each host of a ServiceEntry.
    pub(crate) fn service_entry(&self, key: &ObjectKey) -> &[Arc<RegistryService>] {
        self.services.entry(key).map_or(&[], |services| services)
    }

    /// Returns when a ServiceEntry was created.
    pub(crate) fn service_entry_created(&self, key: &ObjectKey) -> Option<Timestamp> {
        self.services.entry(key)?.first().map(|service| service.created)
    }

    pub(crate) fn endpoint_slices(&self, service: &ObjectKey) -> FoundSlices<'_> {
        self.need_namespace(&service.namespace);
        self.slices.for_service(service)
    }

    pub fn pods_in(&self, namespace: &Name) -> impl Iterator<Item = &Arc<Pod>> {
        self.need_namespace(namespace);
        self.known_pods_in(namespace)
    }

    /// Returns the known pods of a namespace. Unlike [`pods_in`](Self::pods_in), this never causes a [`FactRequest`].
    pub(crate) fn known_pods_in(&self, namespace: &str) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.get(namespace).into_iter().flat_map(ObjectMap::iter)
    }

    /// Returns the owner of an address at `at`.
    pub fn address_owner(&self, ip: IpAddr, at: Ktime) -> AddressOwner<'_> {
        match self.addresses.owner_at(ip, at) {
            Some(live @ (AddressOwner::Pod(_) | AddressOwner::Unknown(_))) => return live,
            previous => {
                let mut services = self.services.with_ip(ip).iter();
                if let Some(service) = services.find(|service| service.registry == ServiceRegistry::Kubernetes) {
                    return AddressOwner::Service(service);
                }
                if let Some(node) = self.addresses.node(ip) {
                    return AddressOwner::Node(node);
                }
                if let Some(tombstone) = previous {
                    self.need_successor(ip, at);
                    return tombstone;
                }
            }
        }
        if self.need_pods_at(ip, at) || self.slices.is_pod_address(ip) || self.addresses.is_in_pod_cidr(ip) {
            AddressOwner::Unknown(UnknownReason::PodNotSeenYet)
        } else if self.is_synced(Kind::Pod) && self.is_synced(Kind::Service) && self.is_synced(Kind::Node) {
            AddressOwner::External
        } else {
            AddressOwner::Unknown(UnknownReason::FactsNotSynced)
        }
    }

    /// Returns the Service and Service port to which a connection is forwarded. `owner` is the owner of the destination
    /// address, and `port` is the destination port. If `owner` is a node, `port` is looked up as a `nodePort`. It does
    /// not matter which node it is, because every node forwards the node ports of all Services.
    pub fn forwarded_port<'a>(
        &'a self,
        owner: AddressOwner<'a>,
        port: u16,
    ) -> Option<(&'a Arc<RegistryService>, &'a RegistryPort)> {
        match owner {
            AddressOwner::Service(service) => Some((service, service.port(port)?)),
            AddressOwner::Node(_) => self.services.with_node_port(port),
            _ => None,
        }
    }

    /// Records which pod a cgroup belongs to.
    pub fn set_cgroup_owner(&mut self, owner: &CgroupOwner) {
        self.cgroups.insert(owner);
    }

    /// Returns the owner of a socket on this node at `at`.
    ///
    /// Pods can share an address, but not a cgroup (trap 16 in `docs/kernel.md`). Therefore, if the socket's cgroup
    /// belongs to a pod, that pod is the owner. Otherwise, the owner of the socket's local address is returned.
    ///
    /// ztunnel is an exception: it opens sockets in the network namespaces of other pods. Such a socket has ztunnel's
    /// cgroup, but counts as a socket of the other pod. So for ztunnel's sockets, the local address alone decides the
    /// owner.
    pub fn socket_owner(&self, socket: SocketOrigin, at: Ktime) -> AddressOwner<'_> {
        let by_address = self.address_owner(socket.ip, at);
        if socket.mark == ZTUNNEL_MARK {
            return by_address;
        }
        // Without pod CIDRs, the address of a bridge shows nothing about its node.
        let own_node = || self.own_node().filter(|_| !self.addresses.has_pod_cidrs());
        let uid = match self.cgroups.process_owner(socket.cgroup) {
            ProcessOwner::Pod(uid) => uid,
            // The kubelet's health checks come from the address of the node's network bridge. This address is in the
            // node's pod CIDR, but no Kubernetes object lists it, so it looks like the address of an unknown pod. The
            // cgroup shows that the socket belongs to the node.
            ProcessOwner::Node if matches!(by_address, AddressOwner::Unknown(UnknownReason::PodNotSeenYet)) => {
                let node = self.addresses.node_of_pod_cidr(socket.ip.to_canonical());
                return node.or_else(own_node).map_or(by_address, AddressOwner::Node);
            }
            ProcessOwner::Node if matches!(by_address, AddressOwner::External) => {
                return own_node().map_or(by_address, AddressOwner::Node);
            }
            ProcessOwner::Node | ProcessOwner::Unknown => return by_address,
        };
        match self.addresses.pod_with_uid(socket.ip, uid) {
            Some(pod) => AddressOwner::Pod(pod),
            // The cgroup belongs to one pod, but in the facts, the address belongs to another pod or to none. Conclude
            // that the facts are not up to date yet.
            None if matches!(
                by_address,
                AddressOwner::Pod(_) | AddressOwner::Tombstone(_) | AddressOwner::External
            ) =>
            {
                AddressOwner::Unknown(UnknownReason::PodNotSeenYet)
            }
            None => by_address,
        }
    }

    /// Returns whether the socket's cgroup and its local address belong to the same pod. If so, that pod opened the
    /// socket itself. Returns `false` if the cgroup's owner is unknown, or is another pod, such as the ztunnel pod.
    pub fn is_opened_by_its_pod(&self, socket: SocketOrigin) -> bool {
        let ProcessOwner::Pod(uid) = self.cgroups.process_owner(socket.cgroup) else { return false };
        let ip = socket.ip;
        self.addresses.pod_with_uid(ip, uid).is_some_and(|pod| pod.ips.contains(&ip))
    }

    pub fn belong_to_different_pods(&self, one: CgroupId, other: CgroupId) -> bool {
        match (self.cgroups.process_owner(one), self.cgroups.process_owner(other)) {
            (ProcessOwner::Pod(one), ProcessOwner::Pod(other)) => one != other,
            _ => false,
        }
    }

    /// Adds an address that a node uses in its connections. The facts lack some of these addresses, such as the address
    /// of the node's network bridge, because no Kubernetes object lists them.
    pub fn add_node_address(&mut self, ip: IpAddr, node: &Name) {
        self.addresses.add_node_address(ip, node);
    }

    /// Returns the owner of an address at `at`, in the form that is written to records.
    pub fn resolve(&self, ip: IpAddr, at: Ktime) -> Attribution {
        self.address_owner(ip, at).attribution()
    }

    /// Returns the live pod with this address. Pods with `hostNetwork` have no address of their own, so this never
    /// returns them.
    pub fn pod_at(&self, ip: IpAddr, at: Ktime) -> Option<&Arc<Pod>> {
        match self.addresses.owner_at(ip, at) {
            Some(AddressOwner::Pod(pod)) => Some(pod),
            _ => None,
        }
    }

    /// Returns the time of the address's first assignment to a pod after `at`. Returns `None` if the address was in use
    /// at `at`, or if it has been free ever since.
    pub fn next_assignment(&self, ip: IpAddr, at: Ktime) -> Option<Ktime> {
        self.addresses.next_assignment(ip, at)
    }

    /// Returns whether a pod may have got or given up an address after `at`.
    pub fn have_addresses_changed_since(&self, at: Ktime) -> bool {
        self.addresses.has_changed_since(at)
    }

    /// Returns whether a pod got the address less than `MAX_PUSH_DELAY` before `at`. If so, proxies may have no
    /// configuration for this pod yet.
    pub fn is_recently_assigned(&self, ip: IpAddr, at: Ktime) -> bool {
        self.addresses.is_recently_assigned(ip, at)
    }

    pub(crate) fn services_with_ip(&self, ip: IpAddr) -> &[Arc<RegistryService>] {
        self.services.with_ip(ip)
    }

    pub(crate) fn services_on_port(&self, port: u16) -> Option<&PortServices> {
        self.services.on_port(port)
    }

    pub fn services_named(&self, host: &str) -> &[Arc<RegistryService>] {
        self.services.hosts.exact(host)
    }

    /// Returns whether a Service or ServiceEntry has this host, also as a wildcard.
    pub fn is_registered(&self, host: &str) -> bool {
        self.services.hosts.matching(host).next().is_some()
    }

    pub(crate) fn services_by_host(&self) -> &HostMap<RegistryService> {
        &self.services.hosts
    }

    /// Returns the ServiceEntries with an endpoint at `ip`. `pod` is the pod with this address, if there is one. A
    /// ServiceEntry counts if it lists `ip` in its `endpoints`, selects `pod`, or selects a WorkloadEntry at `ip`.
    pub(crate) fn service_entries_with_endpoint<'a>(
        &'a self,
        ip: IpAddr,
        pod: Option<&'a Pod>,
    ) -> impl Iterator<Item = &'a Arc<RegistryService>> {
        let selecting = pod.into_iter().flat_map(|pod| {
            let entries = self.services.selecting_entries(&pod.key.namespace);
            let selecting =
                entries.iter().filter(|entry| self.has_selector(entry) && entry.selector.selects(&pod.labels));
            selecting.filter(|_| pod.ready || self.selects_unready_pods(&pod.key.namespace))
        });
        let workloads = self.external_workloads.at(ip).iter();
        let selecting_workloads = workloads.flat_map(|workload| {
            let entries = self.services.selecting_entries(&workload.key.namespace);
            entries.iter().filter(|entry| self.has_selector(entry) && entry.selector.selects(&workload.entry.labels))
        });
        self.services.with_entry_endpoint(ip).iter().chain(selecting).chain(selecting_workloads)
    }

    pub fn peer_authentications(&self, namespace: &str) -> &[Arc<PeerAuthentication>] {
        self.peer_authentications.in_namespace(namespace)
    }

    pub(crate) fn destination_rules(&self, namespace: &str) -> Option<&HostMap<DestinationRule>> {
        self.rules_by_host.get(namespace)
    }

    pub(crate) fn sidecars(&self, namespace: &str) -> &[Arc<Sidecar>] {
        self.sidecars.in_namespace(namespace)
    }

    pub(crate) fn virtual_services_by_host(&self) -> &HostMap<HostRoutes> {
        &self.virtual_services.by_host
    }

    /// Returns the Gateway API routes that name `service` in their `parentRefs`, including routes that have no effect.
    pub(crate) fn gateway_routes_of(&self, service: &RegistryService) -> impl Iterator<Item = &RouteObject> + use<'_> {
        let kind = match service.registry {
            ServiceRegistry::Kubernetes => RouteParentKind::Service,
            ServiceRegistry::ServiceEntry => RouteParentKind::ServiceEntry,
        };
        self.virtual_services.routes_of_parent(&(kind, service.key.clone()))
    }

    /// Returns the VirtualServices with a route to this host.
    pub fn virtual_services_routing_to(&self, host: &str) -> &[Arc<HostRoutes>] {
        self.virtual_services.by_target.exact(host)
    }

    pub fn authorization_policies(&self, namespace: &str) -> &[Arc<AuthorizationPolicy>] {
        self.authorization_policies.in_namespace(namespace)
    }

    pub(crate) fn request_authentications(&self, namespace: &str) -> &[Arc<RequestAuthentication>] {
        self.request_authentications.in_namespace(namespace)
    }

    /// Returns every RequestAuthentication.
    pub fn all_request_authentications(&self) -> impl Iterator<Item = &RequestAuthentication> {
        self.request_authentications.iter().map(AsRef::as_ref)
    }

    pub(crate) fn envoy_filters(&self, namespace: &str) -> &[Arc<EnvoyFilter>] {
        self.envoy_filters.in_namespace(namespace)
    }

    /// Returns the WasmPlugins and TrafficExtensions of a namespace.
    pub(crate) fn plugins(&self, namespace: &str) -> impl Iterator<Item = (Kind, &WasmPlugin)> + use<'_> {
        let wasm = self.wasm_plugins.in_namespace(namespace).iter().map(|plugin| (Kind::WasmPlugin, &**plugin));
        wasm.chain(
            self.traffic_extensions.in_namespace(namespace).iter().map(|plugin| (Kind::TrafficExtension, &**plugin)),
        )
    }

    pub fn backend_tls_policies(&self, namespace: &str) -> &[Arc<BackendTlsPolicy>] {
        self.backend_tls_policies.in_namespace(namespace)
    }

    pub(crate) fn proxy_configs(&self, namespace: &str) -> &[Arc<ProxyConfig>] {
        self.proxy_configs.in_namespace(namespace)
    }

    /// Returns whether any EnvoyFilter, WasmPlugin or TrafficExtension exists.
    pub fn has_extensions(&self) -> bool {
        self.envoy_filters.len() + self.wasm_plugins.len() + self.traffic_extensions.len() > 0
    }

    /// Returns whether this address belongs to a workload that runs outside of Kubernetes and has a mesh proxy. Such a
    /// workload is declared in a WorkloadEntry or in the `endpoints` of a ServiceEntry.
    pub(crate) fn has_external_proxy(&self, ip: IpAddr) -> bool {
        self.services.has_entry_proxy(ip) || self.external_workloads.at(ip).iter().any(|known| known.entry.has_proxy())
    }

    /// Returns the WorkloadEntries with this address.
    pub(crate) fn workload_entries_at(&self, ip: IpAddr) -> impl Iterator<Item = &ObjectKey> {
        self.external_workloads.at(ip).iter().map(|workload| &workload.key)
    }

    /// Returns whether a Service or ServiceEntry has this host. `host` may have the form `namespace/host`.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        match host.split_once('/') {
            Some((namespace, host)) => {
                self.services_named(host).iter().any(|service| *service.key.namespace == *namespace)
            }
            None => !self.services_named(host).is_empty(),
        }
    }
}
