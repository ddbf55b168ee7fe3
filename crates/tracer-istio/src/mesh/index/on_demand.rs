//! Facts on demand: facts that the daemon fetches from the API server only when a look-up in the [`Index`] needs them.
//!
//! The pods of a node connect to only a few namespaces of a large cluster. So the index has the pods and EndpointSlices
//! of a namespace only while this node needs them for its connections. Services, Istio's configuration and the node's
//! own pods are always known. If a look-up needs facts that are missing, the index records a [`FactRequest`].

use super::maps::ObjectMap;
use super::owners::AddressOwner;
use super::{Index, PodMap};
use crate::mesh::facts::{Kind, ObjectKey, OnDemandChange, Pod};
use crate::net::{Ktime, Name};
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet};
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Facts that a look-up needed, but the index did not have.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FactRequest {
    /// All pods and EndpointSlices of this namespace.
    Namespace(Name),
    /// The pods with this address. `node` is the node on which they run, if it is known.
    Address { ip: IpAddr, node: Option<Name> },
    /// The pods with an address that had none at its last look-up. No flow waits for the answer.
    Recheck(IpAddr),
}

/// How long the answer to a [`FactRequest::Address`] is valid for an address in a pod CIDR. After this time, a new pod
/// may have the address.
const POD_LOOKUP_LIFETIME: Duration = Duration::from_secs(4);
/// The lifetime that replaces `POD_LOOKUP_LIFETIME` if the network plugin assigns addresses without regard to the
/// nodes' pod CIDRs. A pod's address then does not show on which node the pod runs, so the API server has to read all
/// pods to answer a request. The longer lifetime makes these expensive requests less frequent.
const EXPENSIVE_LOOKUP_LIFETIME: Duration = Duration::from_secs(20);
/// How long the answer to a [`FactRequest::Address`] is valid for an address outside of the pod CIDRs. Most such
/// addresses belong to no pod, and a request for them is expensive.
const OUTSIDE_LOOKUP_LIFETIME: Duration = Duration::from_mins(1);
/// How long the answer to a [`FactRequest::Address`] is valid for the address of a node. The pods that use the node's
/// address rarely change.
const NODE_LOOKUP_LIFETIME: Duration = Duration::from_mins(30);
/// The largest number of addresses whose answer is kept. A pod that scans the network could cause any number of
/// requests.
const MAX_RESOLVED: usize = 65_536;
/// The largest number of requests between two calls of `take_requests`.
const MAX_REQUESTS: usize = 1024;
/// The number of pods whose addresses are compared with the pod CIDRs of their nodes. The comparison shows whether the
/// network plugin uses the pod CIDRs.
const SAMPLED_PODS: usize = 8;
/// The largest number of pods that are examined to find `SAMPLED_PODS` suitable ones. Pods that use the address of
/// their node are not suitable, and there may be many of them.
const MAX_EXAMINED_PODS: usize = 512;

/// The part of the cluster that is known.
#[derive(Debug)]
pub(super) struct KnownPart {
    own_node: Name,
    /// Namespaces whose pods and EndpointSlices are all known.
    namespaces: HashSet<Name>,
    /// The addresses whose request was answered, with the time of the answer. At that time, either no pod had the
    /// address, or all pods with the address were in known namespaces.
    resolved: HashMap<IpAddr, Ktime>,
    /// The requests since the last call of `take_requests`. Look-ups borrow the index immutably and still add requests,
    /// so this is a `RefCell`.
    requests: RefCell<BTreeSet<FactRequest>>,
    /// The number of look-ups so far that needed unknown facts.
    misses: Cell<u64>,
}

impl KnownPart {
    pub(super) fn new(own_node: Name) -> Self {
        Self {
            own_node,
            namespaces: HashSet::default(),
            resolved: HashMap::default(),
            requests: RefCell::default(),
            misses: Cell::default(),
        }
    }

    fn request(&self, request: FactRequest) {
        self.misses.set(self.misses.get() + 1);
        let mut requests = self.requests.borrow_mut();
        if requests.len() < MAX_REQUESTS {
            requests.insert(request);
        }
    }

    fn is_resolved(&self, ip: IpAddr, at: Ktime, lifetime: Duration) -> bool {
        self.resolved.get(&ip).is_some_and(|resolved| at.since(*resolved) < lifetime)
    }
}

impl Index {
    /// Reads facts on demand from now on. The pods of `own_node` are always known.
    pub fn read_on_demand(&mut self, own_node: Name) {
        self.known_part = Some(KnownPart::new(own_node));
    }

    /// Returns the unknown facts that look-ups have needed since the last call.
    pub fn take_requests(&self) -> BTreeSet<FactRequest> {
        self.known_part.as_ref().map(|known| known.requests.take()).unwrap_or_default()
    }

    /// Returns the number of look-ups so far that needed unknown facts. If a simulation increases this number, its
    /// result is incomplete.
    pub fn count_misses(&self) -> u64 {
        self.known_part.as_ref().map_or(0, |known| known.misses.get())
    }

    /// Returns whether all pods and EndpointSlices of this namespace are known.
    pub(super) fn is_namespace_known(&self, namespace: &Name) -> bool {
        self.known_part.as_ref().is_none_or(|known| known.namespaces.contains(namespace))
    }

    /// Returns whether the index already has the complete list of pods for `namespace` or for `node`. If so, a pod that
    /// is new to the index comes from a watch event, which means that the pod was just created.
    pub(super) fn is_watched(&self, namespace: &Name, node: &Name) -> bool {
        let is_own = self.known_part.as_ref().is_some_and(|known| known.own_node == *node);
        self.is_synced(Kind::Pod) && (is_own || self.is_namespace_known(namespace))
    }

    /// Requests the pods and EndpointSlices of a namespace if they are unknown.
    pub(super) fn need_namespace(&self, namespace: &Name) {
        let Some(known) = &self.known_part else { return };
        // The name may come from a user or from a field of an object, so the namespace may not exist. Request it only
        // if it exists.
        if !known.namespaces.contains(namespace) && self.namespaces.contains_key(namespace) {
            known.request(FactRequest::Namespace(namespace.clone()));
        }
    }

    /// Requests the pods with the client address `ip` if they are unknown. The request is a side effect of calling
    /// `address_owner`. Returns whether anything is missing.
    pub fn need_client(&self, ip: IpAddr, at: Ktime) -> bool {
        let misses = self.count_misses();
        if self.known_part.is_some() {
            self.address_owner(ip, at);
        }
        self.count_misses() != misses
    }

    /// Requests what a verdict on a connection to `ip` will need. Returns whether anything is missing.
    pub fn need_destination(&self, ip: IpAddr, at: Ktime) -> bool {
        let misses = self.count_misses();
        if self.known_part.is_some() {
            match self.address_owner(ip, at) {
                AddressOwner::Service(service) => self.need_namespace(&service.key.namespace),
                _ => self.need_namespaces_of(ip),
            }
        }
        self.count_misses() != misses
    }

    /// Requests the namespaces of all pods with this address.
    pub(super) fn need_namespaces_of(&self, ip: IpAddr) {
        let Some(known) = &self.known_part else { return };
        for pod in self.addresses.host_network_pods(ip) {
            self.need_namespace(&pod.key.namespace);
        }
        if let Some(node) = self.addresses.node_with_address(ip)
            && *node != known.own_node
            && !known.is_resolved(ip, self.latest_change, NODE_LOOKUP_LIFETIME)
        {
            known.request(FactRequest::Address { ip, node: Some(node.clone()) });
        }
        let owner = self.addresses.owner_at(ip, Ktime(u64::MAX));
        if let Some(AddressOwner::Pod(pod) | AddressOwner::Tombstone(pod)) = owner {
            self.need_namespace(&pod.key.namespace);
        }
    }

    /// Requests the pods with this address if the index may lack them. Returns whether it requested them.
    pub fn need_pods_at(&self, ip: IpAddr, at: Ktime) -> bool {
        let Some(known) = &self.known_part else { return false };
        self.address_request(known, ip, at).map(|request| known.request(request)).is_some()
    }

    /// Requests the pods at an address that has a tombstone. A new pod in an unwatched namespace may have this address
    /// now.
    ///
    /// Requests nothing if the node of the address is unknown, because the API server would then have to read all pods.
    /// A rollout creates many tombstones at once, and an expensive request for each of them would exceed the rate limit
    /// for requests. If traffic shows that the address is in use, `classify::late_facts` makes the request anyway.
    pub(super) fn need_successor(&self, ip: IpAddr, at: Ktime) {
        if let Some(known) = &self.known_part
            && let Some(request @ FactRequest::Address { node: Some(_), .. }) = self.address_request(known, ip, at)
        {
            known.request(request);
        }
    }

    /// Returns whether the API server has answered a request for the pods with this address.
    pub fn was_looked_up(&self, ip: IpAddr) -> bool {
        self.known_part.as_ref().is_some_and(|known| known.resolved.contains_key(&ip))
    }

    /// Returns whether a pod of another node has this address. This is known only if facts are read on demand.
    pub fn is_on_other_node(&self, ip: IpAddr, at: Ktime) -> bool {
        let Some(known) = self.known_part.as_ref().filter(|known| self.nodes.contains_key(&known.own_node)) else {
            return false;
        };
        match self.addresses.owner_at(ip, at) {
            Some(AddressOwner::Pod(pod)) => pod.node != known.own_node,
            _ => {
                self.addresses.node_of_pod_cidr(ip).is_some_and(|node| *node != known.own_node) && self.sample_pods().1
            }
        }
    }

    /// Returns the addresses and nodes of a few pods, and whether all of them are in their node's pod CIDR. Some network
    /// plugins, such as Calico, ignore the pod CIDRs.
    fn sample_pods(&self) -> (SmallVec<[(IpAddr, &Name); SAMPLED_PODS]>, bool) {
        // The index no longer has the pod CIDR of a deleted node, so that node's pods would wrongly suggest that the
        // plugin ignores the pod CIDRs.
        let known_pods = self.pods.values().flat_map(ObjectMap::iter).take(MAX_EXAMINED_PODS);
        let known_pods = known_pods.filter(|pod| !pod.host_network && !pod.gone && self.nodes.contains_key(&pod.node));
        let sample: SmallVec<[(IpAddr, &Name); SAMPLED_PODS]> =
            known_pods.filter_map(|pod| Some((*pod.ips.first()?, &pod.node))).take(SAMPLED_PODS).collect();
        let follows_cidrs = sample.iter().all(|(ip, node)| self.addresses.node_of_pod_cidr(*ip) == Some(*node));
        (sample, follows_cidrs)
    }

    /// Returns the request for the pods with this address. Returns `None` if the index has a recent answer, or if no
    /// pod of another node can have the address.
    fn address_request(&self, known: &KnownPart, ip: IpAddr, at: Ktime) -> Option<FactRequest> {
        // Request nothing until the initial lists are complete. These lists may contain the owner of this address.
        if ![Kind::Pod, Kind::Node, Kind::Service].into_iter().all(|kind| self.is_synced(kind)) {
            return None;
        }
        if known.is_resolved(ip, at, POD_LOOKUP_LIFETIME) {
            return None;
        }
        let cidr_node = self.addresses.node_of_pod_cidr(ip);
        let (sample, follows_cidrs) = self.sample_pods();
        let lifetime = match cidr_node {
            Some(_) if follows_cidrs => POD_LOOKUP_LIFETIME,
            Some(_) => EXPENSIVE_LOOKUP_LIFETIME,
            None => OUTSIDE_LOOKUP_LIFETIME,
        };
        if known.is_resolved(ip, at, lifetime) {
            return None;
        }
        let is_surely_no_pod = if follows_cidrs {
            // An address in the pod CIDR of `own_node` needs no request, because the pods of that node are always
            // known. An address outside of all pod CIDRs has no pod. This second rule needs a sample with at least one
            // pod, because an empty sample does not prove that the network plugin uses the pod CIDRs.
            cidr_node == Some(&known.own_node) || cidr_node.is_none() && !sample.is_empty()
        } else {
            is_public(ip) && !sample.iter().any(|(ip, _)| is_public(*ip))
        };
        (!is_surely_no_pod).then(|| FactRequest::Address { ip, node: cidr_node.filter(|_| follows_cidrs).cloned() })
    }

    /// Changes what is known of the cluster. Returns whether anything changed.
    pub(super) fn apply_on_demand(&mut self, at: Ktime, change: &OnDemandChange) -> bool {
        let Some(known) = &mut self.known_part else { return false };
        match change {
            OnDemandChange::NamespaceKnown(namespace) => known.namespaces.insert(namespace.clone()),
            OnDemandChange::NamespaceForgotten(namespace) => {
                known.namespaces.remove(namespace);
                // An entry in `resolved` means that the index has all pods with that address. This may no longer be
                // true after the pods of this namespace are removed.
                known.resolved.clear();
                let own_node = known.own_node.clone();
                // Remove the pods even if the namespace was not in `known.namespaces`. That set lists only completely
                // known namespaces, and this one may have been partly known.
                self.forget_namespace(namespace, &own_node);
                true
            }
            OnDemandChange::AddressResolved(ip) => {
                if known.resolved.len() >= MAX_RESOLVED {
                    known.resolved.clear();
                }
                // Report a change even if `ip` was already in `resolved`. Its old entry may have expired, and then the
                // new entry changes the results of look-ups.
                known.resolved.insert(*ip, at);
                true
            }
        }
    }

    /// Removes the EndpointSlices of a namespace, and its pods on other nodes. These pods leave no tombstones, because
    /// they may still exist.
    fn forget_namespace(&mut self, namespace: &Name, own_node: &Name) {
        let slices: Vec<_> = self.slices.keys().filter(|key| key.namespace == *namespace).cloned().collect();
        for key in &slices {
            self.slices.remove(key);
            self.unread.clear(Kind::EndpointSlice, || key.clone());
        }
        let pods = self.pods.get(namespace).into_iter().flat_map(ObjectMap::iter);
        let foreign: Vec<_> = pods.filter(|pod| pod.node != *own_node).cloned().collect();
        for pod in foreign {
            remove_pod(&mut self.pods, &pod.key);
            self.unread.clear(Kind::Pod, || pod.key.clone());
            self.remove_revision_of(&pod);
            self.typical_clients.forget();
            self.addresses.forget(&pod);
        }
    }
}

/// Removes a pod, and the entry of its namespace if no other pod is left there.
pub(super) fn remove_pod(pods: &mut PodMap, key: &ObjectKey) -> Option<Arc<Pod>> {
    let in_namespace = pods.get_mut(&key.namespace)?;
    let pod = in_namespace.remove(key)?;
    if in_namespace.is_empty() {
        pods.remove(&key.namespace);
    }
    Some(pod)
}

fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let [first, second, ..] = ip.octets();
            // 100.64.0.0/10 is shared address space, which clusters use for pods.
            !(ip.is_private() || ip.is_link_local() || ip.is_loopback() || first == 100 && second & 0xc0 == 64)
        }
        // IPv6 pods commonly have global addresses. So even a global IPv6 address may belong to a pod, and does not
        // count as public here.
        IpAddr::V6(_) => false,
    }
}
