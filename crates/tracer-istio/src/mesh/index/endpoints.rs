//! The endpoints of Services, from EndpointSlices, ServiceEntries and WorkloadEntries (`model.IstioEndpoint`).

use super::interner::Interner;
use super::maps::{IpMap, NamespaceMap, ObjectMap};
use super::{Index, PodMap};
use crate::mesh::facts::{
    ControlPlane, EndpointSlice, ExternalWorkload, Labels, ObjectKey, Pod, SliceEndpoint, WorkloadEntry,
};
use crate::mesh::hosts::SharedObjects;
use crate::mesh::registry::{RegistryPort, RegistryService, ServiceRegistry, ServiceResolution};
use crate::mesh::release::IstioRelease;
use crate::net::{Endpoint, Ktime, Name};
use hashbrown::HashTable;
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;
use std::cell::LazyCell;
use std::hash::BuildHasher;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// An endpoint of a Service port.
#[derive(Clone, Debug)]
pub struct ServiceEndpoint<'a> {
    /// `0.0.0.0` if the endpoint has a DNS name instead of an address.
    pub ip: IpAddr,
    pub port: u16,
    pub pod: Option<&'a Arc<Pod>>,
    pub labels: Option<&'a Labels>,
    pub ready: bool,
    pub terminating: bool,
    /// The endpoint is terminating, but still serves.
    pub is_draining: bool,
    pub tls_mode_label: TlsModeLabel,
    /// The namespace and name of the service account in the endpoint's certificate.
    pub account: Option<(&'a Name, &'a Name)>,
    /// The name of the endpoint in a step of `explain`.
    pub name: EndpointName<'a>,
}

/// Whether the endpoint has the label `security.istio.io/tlsMode: istio`. Clients use mTLS towards endpoints with this
/// label.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsModeLabel {
    Yes,
    No,
    /// The endpoint has no `targetRef`, but its address belongs to a pod with the label. istiod uses the pod's label
    /// only if istiod received the pod before the EndpointSlice. mesh-tracer cannot know which came first.
    Unsure,
}

/// The pod, address or DNS name of an endpoint.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum EndpointName<'a> {
    Pod(&'a ObjectKey),
    Address(IpAddr),
    Host(&'a Name),
}

impl ServiceEndpoint<'_> {
    /// Returns whether the endpoint has a DNS name instead of an address.
    pub(crate) fn is_dns_name(&self) -> bool {
        matches!(self.name, EndpointName::Host(_))
    }
}

impl Index {
    /// Returns the endpoints of a Service port, including those that are not ready. Endpoints with a DNS name are left
    /// out.
    pub fn endpoints<'a>(
        &'a self,
        service: &'a RegistryService,
        port: &RegistryPort,
        at: Ktime,
    ) -> Vec<ServiceEndpoint<'a>> {
        let mut endpoints = self.endpoints_with_dns_names(service, port, at);
        endpoints.retain(|endpoint| !endpoint.is_dns_name());
        endpoints
    }

    /// Returns the endpoints of a Service port, including those that are not ready (`ServiceEndpointsByPort`). The
    /// result also has the endpoints with a DNS name, which Envoy uses only in clusters with DNS resolution.
    pub(crate) fn endpoints_with_dns_names<'a>(
        &'a self,
        service: &'a RegistryService,
        port: &RegistryPort,
        at: Ktime,
    ) -> Vec<ServiceEndpoint<'a>> {
        match service.registry {
            ServiceRegistry::Kubernetes => {
                let mut endpoints = self.kube_proxy_endpoints(service, port, at);
                endpoints.extend(self.selected_external_workloads(service, port));
                endpoints
            }
            ServiceRegistry::ServiceEntry => {
                if self.has_selector(service) {
                    self.need_namespace(&service.key.namespace);
                }
                let listed = service.endpoints().iter().map(|entry| service_entry_endpoint(service, port, entry));
                let selected = self.selected_pods(service, port);
                let host = host_endpoint(service, port).into_iter();
                host.chain(listed).chain(selected).chain(self.selected_external_workloads(service, port)).collect()
            }
        }
    }

    /// Returns the endpoints among which kube-proxy chooses: those of the EndpointSlices. kube-proxy does not know
    /// WorkloadEntries.
    pub fn kube_proxy_endpoints<'a>(
        &'a self,
        service: &RegistryService,
        port: &RegistryPort,
        at: Ktime,
    ) -> Vec<ServiceEndpoint<'a>> {
        let slices = self.endpoint_slices(&service.key);
        slices.into_iter().flat_map(|slice| self.slice_endpoints(slice, port, at)).collect()
    }

    /// Returns the ports of all Services and ServiceEntries that have `ip` as an endpoint. The `u16` is the port number
    /// at this endpoint.
    pub fn registry_services_with_endpoint<'a>(
        &'a self,
        ip: IpAddr,
        at: Ktime,
    ) -> impl Iterator<Item = (&'a Arc<RegistryService>, &'a RegistryPort, u16)> {
        let entries = self.service_entries_with_endpoint(ip, self.pod_at(ip, at).map(AsRef::as_ref));
        let in_entries = entries.flat_map(move |service| {
            let port_at_endpoint = move |port: &'a RegistryPort| {
                let endpoints = self.endpoints(service, port, at);
                Some((service, port, endpoints.into_iter().find(|endpoint| endpoint.ip == ip)?.port))
            };
            service.ports.iter().filter_map(port_at_endpoint)
        });
        self.services_with_endpoint(ip).chain(in_entries)
    }

    /// Returns whether this is a headless Service whose name does not resolve to `ip`.
    pub(crate) fn is_headless_without(&self, service: &RegistryService, ip: IpAddr) -> bool {
        service.is_headless() && self.services_with_endpoint(ip).all(|(own, ..)| own.key != service.key)
    }

    /// Returns the ports of all Services that have `ip` in their EndpointSlices. The `u16` is the port number at this
    /// endpoint.
    pub fn services_with_endpoint(
        &self,
        ip: IpAddr,
    ) -> impl Iterator<Item = (&Arc<RegistryService>, &RegistryPort, u16)> {
        self.need_namespaces_of(ip);
        self.known_services_with_endpoint(ip)
    }

    /// Returns whether a known Service or ServiceEntry declares HTTP for this address: its own, a node port, or an
    /// endpoint in an EndpointSlice. Requests no facts, so it may be called again and again.
    pub fn declares_http(&self, to: Endpoint) -> bool {
        let own = self.services.with_ip(to.ip).iter().filter_map(|service| service.port(to.port));
        let node_port = self.addresses.node(to.ip).and_then(|_| self.services.with_node_port(to.port));
        let served = self.known_services_with_endpoint(to.ip).filter(|(.., target)| *target == to.port);
        let mut ports = own.chain(node_port.map(|(_, port)| port)).chain(served.map(|(_, port, _)| port));
        ports.any(|port| port.protocol.is_http())
    }

    fn known_services_with_endpoint<'a>(
        &'a self,
        ip: IpAddr,
    ) -> impl Iterator<Item = (&'a Arc<RegistryService>, &'a RegistryPort, u16)> {
        self.slices.with_address(ip).into_iter().flat_map(move |slice| {
            let key = slice
                .service
                .as_ref()
                .map(|name| ObjectKey { namespace: slice.key.namespace.clone(), name: name.clone() });
            let service = key.and_then(|key| self.services.service(&key));
            service.into_iter().flat_map(move |service| {
                let port_at_endpoint =
                    move |port: &'a RegistryPort| Some((service, port, find_slice_port(slice, port)?));
                service.ports.iter().filter_map(port_at_endpoint)
            })
        })
    }

    fn slice_endpoints<'a>(
        &'a self,
        slice: &'a EndpointSlice,
        port: &RegistryPort,
        at: Ktime,
    ) -> impl Iterator<Item = ServiceEndpoint<'a>> {
        let number = find_slice_port(slice, port);
        let endpoints =
            number.into_iter().flat_map(move |number| slice.endpoints.iter().zip(std::iter::repeat(number)));
        endpoints.filter_map(move |(endpoint, number)| self.slice_endpoint(slice, endpoint, number, at))
    }

    /// Returns an endpoint of a slice. If the `targetRef` of the endpoint names an unknown pod, istiod omits the
    /// endpoint until the pod is known (`endpointslice.go updateEndpointSliceForService`).
    fn slice_endpoint<'a>(
        &'a self,
        slice: &EndpointSlice,
        endpoint: &SliceEndpoint,
        port: u16,
        at: Ktime,
    ) -> Option<ServiceEndpoint<'a>> {
        let ip = endpoint.address.to_canonical();
        let pod = match slice.pod_of(endpoint) {
            Some(key) => Some(self.pod(&key)?),
            None => None,
        };
        let tls_mode_label = match pod {
            Some(pod) if pod.tls_mode_istio => TlsModeLabel::Yes,
            None if self.pod_at(ip, at).is_some_and(|pod| pod.tls_mode_istio) => TlsModeLabel::Unsure,
            _ => TlsModeLabel::No,
        };
        Some(ServiceEndpoint {
            ip,
            port,
            pod,
            labels: pod.map(|pod| &pod.labels),
            ready: endpoint.ready,
            terminating: endpoint.terminating,
            is_draining: endpoint.is_draining,
            tls_mode_label,
            account: pod.map(|pod| (&pod.key.namespace, &pod.template.service_account)),
            name: pod.map_or(EndpointName::Address(ip), |pod| EndpointName::Pod(&pod.key)),
        })
    }

    /// Returns the pods that the `workloadSelector` of a ServiceEntry selects. If a pod has a container port with the
    /// same name as `port`, its endpoint uses that container port instead of `port.target`
    /// (`convertWorkloadInstanceToServiceInstance`).
    fn selected_pods<'a>(
        &'a self,
        service: &'a RegistryService,
        port: &RegistryPort,
    ) -> impl Iterator<Item = ServiceEndpoint<'a>> {
        let pods = self.has_selector(service).then(|| self.pods.get(&service.key.namespace)).flatten();
        let selects_unready = LazyCell::new(|| self.selects_unready_pods(&service.key.namespace));
        let is_selected = move |pod: &&Arc<Pod>| {
            !pod.gone && service.selector.selects(&pod.labels) && (pod.ready || *selects_unready)
        };
        pods.into_iter().flat_map(ObjectMap::iter).filter(is_selected).filter_map(move |pod| {
            Some(ServiceEndpoint {
                ip: pod.ips.first()?.to_canonical(),
                port: port.at_selected_pod(pod),
                pod: Some(pod),
                labels: Some(&pod.labels),
                ready: pod.ready,
                terminating: false,
                is_draining: false,
                tls_mode_label: if pod.tls_mode_istio { TlsModeLabel::Yes } else { TlsModeLabel::No },
                account: Some((&pod.key.namespace, &pod.template.service_account)),
                name: EndpointName::Pod(&pod.key),
            })
        })
    }

    /// Returns the WorkloadEntries that a Service or ServiceEntry selects. istiod adds none to a headless Service
    /// (`serviceInstancesFromWorkloadInstances`, `convertWorkloadInstanceToServiceInstance`).
    fn selected_external_workloads<'a>(
        &'a self,
        service: &'a RegistryService,
        port: &RegistryPort,
    ) -> impl Iterator<Item = ServiceEndpoint<'a>> {
        let can_select = match service.registry {
            ServiceRegistry::Kubernetes => {
                let is_balanced = service.resolution == ServiceResolution::ClientSideLb;
                is_balanced && self.main_control_plane().selects_workload_entries && !service.selector.is_empty()
            }
            ServiceRegistry::ServiceEntry => self.has_selector(service),
        };
        let namespace = &service.key.namespace;
        let workloads = if can_select { self.external_workloads.in_namespace(namespace) } else { &[] };
        let selected = workloads.iter().filter(|workload| service.selector.selects(&workload.entry.labels));
        selected.filter_map(move |workload| match service.registry {
            ServiceRegistry::Kubernetes => {
                let name = port.target_name.as_ref().unwrap_or(&port.name);
                let own_port = workload.entry.ports.iter().find(|(known, _)| known == name).map(|(_, number)| *number);
                Some(external_endpoint(namespace, &workload.entry, own_port.or(port.target)?))
            }
            ServiceRegistry::ServiceEntry => Some(service_entry_endpoint(service, port, &workload.entry)),
        })
    }

    /// Returns whether a ServiceEntry has a `workloadSelector` that can select workloads. An empty selector selects all
    /// workloads of the namespace in older releases of Istio, and none in newer releases.
    pub(super) fn has_selector(&self, entry: &RegistryService) -> bool {
        !entry.selector.is_empty()
            || entry.has_empty_selector() && self.release_in(&entry.key.namespace).selects_all_if_empty()
    }

    /// Returns whether a ServiceEntry of this namespace also selects pods that are not ready.
    pub(super) fn selects_unready_pods(&self, namespace: &Name) -> bool {
        self.release_in(namespace).selects_unready_pods(self.main_control_plane())
    }

    /// Returns the release of the istiod that reads the objects of this namespace.
    fn release_in(&self, namespace: &Name) -> IstioRelease {
        // `IstioRelease::of` iterates over `pods` only if istiod's version is unknown. `flat_map` is lazy, so `pods_in`
        // also runs only in that case. This matters with facts on demand, because `pods_in` can then cause a request to
        // the API server.
        let pods = std::iter::once(namespace).flat_map(|namespace| self.pods_in(namespace));
        IstioRelease::of(self.main_control_plane(), pods.map(AsRef::as_ref))
    }

    /// Returns the istiod whose settings decide which workloads are endpoints.
    fn main_control_plane(&self) -> &ControlPlane {
        &self.main_revision().istiod
    }
}

/// Converts a workload of a ServiceEntry into an endpoint. `entry` is either an item of the ServiceEntry's `endpoints`,
/// or a WorkloadEntry that the ServiceEntry selects (`serviceentry/conversion.go convertEndpoint`).
fn service_entry_endpoint<'a>(
    service: &'a RegistryService,
    port: &RegistryPort,
    entry: &'a WorkloadEntry,
) -> ServiceEndpoint<'a> {
    let own_port = entry.ports.iter().find(|(name, _)| *name == port.name).map(|(_, number)| *number);
    external_endpoint(&service.key.namespace, entry, own_port.or(port.target).unwrap_or(port.number))
}

fn external_endpoint<'a>(namespace: &'a Name, entry: &'a WorkloadEntry, port: u16) -> ServiceEndpoint<'a> {
    let ip = entry.address.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    ServiceEndpoint {
        ip: ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        port,
        pod: None,
        labels: Some(&entry.labels),
        ready: true,
        terminating: false,
        is_draining: false,
        tls_mode_label: if entry.has_proxy() { TlsModeLabel::Yes } else { TlsModeLabel::No },
        account: entry.service_account.as_ref().map(|account| (namespace, account)),
        name: ip.map_or(EndpointName::Host(&entry.address), EndpointName::Address),
    }
}

/// Returns the host of a ServiceEntry as its endpoint, if the ServiceEntry has DNS resolution and declares no endpoints
/// (`convertServiceEntryToInstances`).
fn host_endpoint<'a>(service: &'a RegistryService, port: &RegistryPort) -> Option<ServiceEndpoint<'a>> {
    let declares_endpoints =
        !service.endpoints().is_empty() || !service.selector.is_empty() || service.has_empty_selector();
    (service.resolution == ServiceResolution::Dns && !declares_endpoints).then(|| ServiceEndpoint {
        ip: Ipv4Addr::UNSPECIFIED.into(),
        port: port.target.unwrap_or(port.number),
        pod: None,
        labels: None,
        ready: true,
        terminating: false,
        is_draining: false,
        tls_mode_label: TlsModeLabel::No,
        account: None,
        name: EndpointName::Host(&service.hostname),
    })
}

impl WorkloadEntry {
    /// Returns whether the workload has a proxy of the mesh. If so, clients use mTLS.
    pub(crate) fn has_proxy(&self) -> bool {
        match self.labels.get("security.istio.io/tlsMode") {
            Some(mode) => &**mode == "istio",
            None => self.service_account.is_some(),
        }
    }
}

/// Returns the port number that the endpoints of `slice` use for `port`.
fn find_slice_port(slice: &EndpointSlice, port: &RegistryPort) -> Option<u16> {
    slice.ports.iter().find(|known| known.name == port.name)?.port
}

impl std::fmt::Display for EndpointName<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            EndpointName::Pod(key) => write!(f, "{}/{}", key.namespace, key.name),
            EndpointName::Address(ip) => write!(f, "{ip}"),
            EndpointName::Host(host) => f.write_str(host),
        }
    }
}

/// EndpointSlices by key, Service and address.
///
/// Several slices can share a Service or an address. The table `services` has an entry for each slice of a Service. The
/// table `addresses` has an entry for each endpoint. To save memory, an entry does not store its key (the Service or
/// the address). The entry points to the slice, which contains the key.
#[derive(Default, Debug)]
pub(super) struct EndpointSlices {
    objects: ObjectMap<EndpointSlice>,
    services: HashTable<Arc<EndpointSlice>>,
    addresses: HashTable<EndpointRef>,
}

/// EndpointSlices, sorted by key.
pub(super) type FoundSlices<'a> = SmallVec<&'a Arc<EndpointSlice>, 2>;

/// A reference to one endpoint of a slice.
#[derive(Debug)]
struct EndpointRef {
    slice: Arc<EndpointSlice>,
    endpoint: u32,
}

impl EndpointSlices {
    /// Adds or replaces a slice. To save memory, its pod names reuse the strings that `pods` or other slices already
    /// hold. Returns whether anything changed.
    pub(super) fn upsert(&mut self, slice: &EndpointSlice, interner: &mut Interner, pods: &PodMap) -> bool {
        if self.objects.get(&slice.key).is_some_and(|known| **known == *slice) {
            return false;
        }
        self.remove(&slice.key);
        let names = slice.endpoints.iter().map(|endpoint| self.find_shared_name(slice, endpoint, pods)).collect();
        let mut slice = slice.clone();
        interner.intern_slice(&mut slice, names);
        let slice = Arc::new(slice);
        if let Some(service) = &slice.service {
            let hash = hash_service(&slice.key.namespace, service);
            self.services.insert_unique(hash, Arc::clone(&slice), |known| hash_slice_service(known));
        }
        for (hash, entry) in EndpointRef::for_slice(&slice) {
            self.addresses.insert_unique(hash, entry, EndpointRef::hash);
        }
        self.objects.insert(slice);
        true
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) -> bool {
        let Some(slice) = self.objects.remove(key) else { return false };
        let is_same = |known: &Arc<EndpointSlice>| Arc::ptr_eq(known, &slice);
        if let Ok(entry) = self.services.find_entry(hash_slice_service(&slice), is_same) {
            entry.remove();
        }
        for (hash, entry) in EndpointRef::for_slice(&slice) {
            let is_same = |known: &EndpointRef| known.endpoint == entry.endpoint && Arc::ptr_eq(&known.slice, &slice);
            if let Ok(entry) = self.addresses.find_entry(hash, is_same) {
                entry.remove();
            }
        }
        true
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.iter().map(|slice| &slice.key)
    }

    pub(super) fn len(&self) -> usize {
        self.objects.len()
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<&Arc<EndpointSlice>> {
        self.objects.get(key)
    }

    pub(super) fn for_service(&self, service: &ObjectKey) -> FoundSlices<'_> {
        let key = (&service.name, &service.namespace);
        let same_hash = self.services.iter_hash(hash_service(&service.namespace, &service.name));
        sort_slices(
            same_hash.filter(|slice| slice.service.as_ref().map(|name| (name, &slice.key.namespace)) == Some(key)),
        )
    }

    pub(super) fn with_address(&self, ip: IpAddr) -> FoundSlices<'_> {
        let ip = ip.to_canonical();
        let entries = self.addresses.iter_hash(hash_address(ip)).filter(|entry| entry.address() == ip);
        sort_slices(entries.map(|entry| &entry.slice))
    }

    /// Returns the copy of a pod's name that a slice already holds. Reusing this copy saves memory.
    pub(super) fn find_pod_name(&self, namespace: &Name, name: &Name, ip: IpAddr) -> Option<&Name> {
        let entries = self.addresses.iter_hash(hash_address(ip.to_canonical()));
        let mut in_namespace = entries.filter(|entry| entry.slice.key.namespace == *namespace);
        in_namespace.find_map(|entry| entry.endpoint().pod.as_ref().filter(|known| *known == name))
    }

    /// Returns an existing copy of the name of an endpoint's pod.
    fn find_shared_name(&self, slice: &EndpointSlice, endpoint: &SliceEndpoint, pods: &PodMap) -> Option<Name> {
        // A `targetRef` to another namespace is stored as `namespace/name`. This text differs from the pod's name, so
        // the two cannot share a copy.
        let key = slice.pod_of(endpoint).filter(|key| endpoint.pod.as_ref() == Some(&key.name))?;
        let pod = pods.get(&key.namespace).and_then(|pods| pods.get(&key));
        let name = pod.map(|pod| &pod.key.name);
        name.or_else(|| self.find_pod_name(&key.namespace, &key.name, endpoint.address)).cloned()
    }

    /// Returns whether an EndpointSlice names a pod for this address. Endpoints without a pod do not count: a user may
    /// have written them by hand, with any address.
    pub(super) fn is_pod_address(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let mut entries = self.addresses.iter_hash(hash_address(ip)).filter(|entry| entry.address() == ip);
        entries.any(|entry| entry.endpoint().pod.is_some())
    }
}

impl EndpointRef {
    /// Returns a reference to each endpoint of a slice, with the hash of the endpoint's address.
    fn for_slice(slice: &Arc<EndpointSlice>) -> impl Iterator<Item = (u64, Self)> {
        (0..).zip(&slice.endpoints).map(|(position, endpoint)| {
            let hash = hash_address(endpoint.address.to_canonical());
            (hash, Self { slice: Arc::clone(slice), endpoint: position })
        })
    }

    fn endpoint(&self) -> &SliceEndpoint {
        &self.slice.endpoints[self.endpoint as usize]
    }

    fn address(&self) -> IpAddr {
        self.endpoint().address.to_canonical()
    }

    fn hash(&self) -> u64 {
        hash_address(self.address())
    }
}

fn sort_slices<'a>(slices: impl Iterator<Item = &'a Arc<EndpointSlice>>) -> FoundSlices<'a> {
    let mut slices: FoundSlices<'a> = slices.collect();
    slices.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    // A slice can contain an address twice.
    slices.dedup_by(|a, b| Arc::ptr_eq(a, b));
    slices
}

fn hash_address(ip: IpAddr) -> u64 {
    FxBuildHasher.hash_one(ip)
}

fn hash_service(namespace: &Name, service: &Name) -> u64 {
    FxBuildHasher.hash_one((namespace, service))
}

/// Hashes the Service of a slice. Slices without a Service have no entry in `EndpointSlices::services`.
fn hash_slice_service(slice: &EndpointSlice) -> u64 {
    slice.service.as_ref().map_or(0, |service| hash_service(&slice.key.namespace, service))
}

/// All WorkloadEntries, by namespace and address.
#[derive(Debug, Default)]
pub(super) struct ExternalWorkloads {
    objects: NamespaceMap<ExternalWorkload>,
    by_address: IpMap<SharedObjects<ExternalWorkload>>,
}

impl ExternalWorkloads {
    /// Adds or replaces a WorkloadEntry. Returns whether anything changed.
    pub(super) fn upsert(&mut self, workload: &ExternalWorkload) -> bool {
        let Some((workload, replaced)) = self.objects.upsert(workload) else { return false };
        if let Some(replaced) = replaced {
            self.unlink(&replaced);
        }
        if let Some(ip) = workload.ip() {
            self.by_address.or_default(ip).push(workload);
        }
        true
    }

    /// Removes a WorkloadEntry. Returns whether it existed.
    pub(super) fn remove(&mut self, key: &ObjectKey) -> bool {
        self.objects.remove(key).inspect(|workload| self.unlink(workload)).is_some()
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<&Arc<ExternalWorkload>> {
        self.objects.get(key)
    }

    pub(super) fn contains(&self, workload: &ExternalWorkload) -> bool {
        self.objects.contains(workload)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.objects.len()
    }

    pub(super) fn in_namespace(&self, namespace: &str) -> &[Arc<ExternalWorkload>] {
        self.objects.in_namespace(namespace)
    }

    pub(super) fn at(&self, ip: IpAddr) -> &[Arc<ExternalWorkload>] {
        self.by_address.get(ip).map_or(&[], |workloads| workloads)
    }

    fn unlink(&mut self, workload: &Arc<ExternalWorkload>) {
        let Some(ip) = workload.ip() else { return };
        if let Some(workloads) = self.by_address.get_mut(ip) {
            workloads.retain(|known| !Arc::ptr_eq(known, workload));
            if workloads.is_empty() {
                self.by_address.remove(ip);
            }
        }
    }
}

impl ExternalWorkload {
    /// Returns the IP address, or `None` if the address is a DNS name.
    fn ip(&self) -> Option<IpAddr> {
        self.entry.address.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice(name: &str, addresses: &[&str]) -> EndpointSlice {
        let endpoint = |ip: &&str| SliceEndpoint {
            address: ip.parse().expect("an address"),
            ready: true,
            terminating: false,
            is_draining: false,
            pod: None,
        };
        EndpointSlice {
            key: ObjectKey { namespace: "shop".into(), name: name.into() },
            service: Some("web".into()),
            endpoints: addresses.iter().map(endpoint).collect(),
            ports: [].into(),
        }
    }

    #[test]
    fn uses_the_only_istiod_or_else_the_default_revision() {
        let mut index = Index::new();
        for (revision, version, expected) in [("canary", "1.30.3", false), ("default", "1.32.0", true)] {
            let istiod = ControlPlane { version: Some(version.into()), ..ControlPlane::with_defaults(revision.into()) };
            index.upsert(Ktime(1), &crate::mesh::facts::Fact::ControlPlane(istiod));
            assert_eq!(index.selects_unready_pods(&"shop".into()), expected, "{revision}");
        }
    }

    #[test]
    fn sorts_slices_that_share_a_service_or_address() {
        let mut slices = EndpointSlices::default();
        let mut interner = Interner::default();
        let named = |found: FoundSlices<'_>| found.iter().map(|slice| slice.key.name.to_string()).collect::<Vec<_>>();
        let (ip, web) =
            ("10.0.0.1".parse().expect("an address"), ObjectKey { namespace: "shop".into(), name: "web".into() });
        for name in ["c", "a", "b"] {
            assert!(slices.upsert(&slice(name, &["10.0.0.1", "::ffff:10.0.0.1"]), &mut interner, &PodMap::default()));
        }
        assert!(
            !slices.upsert(&slice("a", &["10.0.0.1", "::ffff:10.0.0.1"]), &mut interner, &PodMap::default()),
            "an equal slice must not count as a change"
        );
        assert_eq!(
            (named(slices.with_address(ip)), named(slices.for_service(&web))),
            (
                vec!["a", "b", "c"].into_iter().map(String::from).collect(),
                vec!["a", "b", "c"].into_iter().map(String::from).collect()
            )
        );
        assert!(
            slices.upsert(&slice("a", &["10.0.0.2"]), &mut interner, &PodMap::default()),
            "a new address must count as a change"
        );
        assert!(slices.remove(&slice("b", &[]).key));
        assert_eq!(
            (named(slices.with_address(ip)), named(slices.for_service(&web))),
            (vec!["c".to_owned()], vec!["a".to_owned(), "c".to_owned()])
        );
        assert_eq!((slices.addresses.len(), slices.services.len(), slices.len()), (3, 2, 2));
    }

    #[test]
    fn shares_the_name_of_a_pod_between_its_slices() {
        let listing = |name: &str, pod: &str| {
            let mut slice = slice(name, &["10.0.0.1"]);
            slice.endpoints[0].pod = Some(pod.into());
            slice
        };
        let (mut slices, mut interner) = (EndpointSlices::default(), Interner::default());
        for (name, pod) in [("a", "db-0"), ("b", "data/db-0"), ("c", "db-0"), ("d", "shop/db-0")] {
            slices.upsert(&listing(name, pod), &mut interner, &PodMap::default());
        }
        let pod_name = |name: &str| slices.get(&slice(name, &[]).key).and_then(|slice| slice.endpoints[0].pod.clone());
        let [first, foreign, second, qualified] = ["a", "b", "c", "d"].map(|name| pod_name(name).expect("a name"));
        assert!(Name::ptr_eq(&first, &second));
        assert_eq!((&*foreign, &*qualified), ("data/db-0", "shop/db-0"), "a name with a namespace must not change");
        let ip = "10.0.0.1".parse().expect("an address");
        let shared = slices.find_pod_name(&"shop".into(), &"db-0".into(), ip).expect("a shared name");
        assert!(Name::ptr_eq(shared, &first));
        assert!(slices.find_pod_name(&"data".into(), &"db-0".into(), ip).is_none());
        assert!(
            !slices.upsert(&listing("d", "shop/db-0"), &mut interner, &PodMap::default()),
            "an equal slice must not count as a change"
        );
    }
}
