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
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Facts that a look-up needed, but the index did not have.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FactRequest {
    /// All pods and EndpointSlices of this namespace.
    Namespace(Name),
    /// The pods with this address. `node` is the node on which they run, if it is known.
    Address { ip: IpAddr, node: Option<Name> },
    /// The pods with an address that had none at its last look-up. Flows wait only for the first recheck.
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
/// How long "no pod" stays valid for an address outside of the pod CIDRs while connections keep using the address. Such
/// an address usually belongs to a database or a load balancer. A [`FactRequest::Recheck`] renews the answer earlier.
const USED_LOOKUP_LIFETIME: Duration = Duration::from_mins(15);
/// The longest pause between two connections to an address that is in use. It covers one scrape a minute.
const MAX_USE_PAUSE: Duration = Duration::from_secs(90);
/// The age at which the first, the second and each later answer "no pod" is rechecked. The first can be wrong, because
/// the kubelet reports the address of a new pod up to ten seconds late.
const RECHECK_AGES: [Duration; 3] = [Duration::from_secs(12), Duration::from_mins(1), Duration::from_mins(5)];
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
    /// The addresses whose request was answered. At the time of the answer, either no pod had the address, or all pods
    /// with the address were in known namespaces.
    resolved: HashMap<IpAddr, ResolvedAddress>,
    /// The requests since the last call of `take_requests`. Look-ups borrow the index immutably and still add requests,
    /// so this is a `RefCell`.
    requests: RefCell<BTreeSet<FactRequest>>,
    /// The number of look-ups so far that needed unknown facts.
    misses: Cell<u64>,
}

/// The latest answer for an address.
#[derive(Debug)]
struct ResolvedAddress {
    at: Ktime,
    /// The number of earlier answers while the address was in use.
    rechecks: u8,
    /// When a connection last used the address as one outside the cluster.
    used: Cell<Option<Ktime>>,
}

impl ResolvedAddress {
    fn is_in_use(&self, at: Ktime) -> bool {
        self.used.get().is_some_and(|used| at.since(used) < MAX_USE_PAUSE) && at.since(self.at) < USED_LOOKUP_LIFETIME
    }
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

    pub(super) fn expire(&mut self, now: Ktime) {
        self.resolved.retain(|_, resolved| now.since(resolved.at) < NODE_LOOKUP_LIFETIME);
    }

    fn request(&self, request: FactRequest) {
        self.misses.set(self.misses.get() + 1);
        self.add_request(request);
    }

    fn add_request(&self, request: FactRequest) {
        let mut requests = self.requests.borrow_mut();
        if requests.len() < MAX_REQUESTS {
            requests.insert(request);
        }
    }

    fn is_resolved(&self, ip: IpAddr, at: Ktime, lifetime: Duration) -> bool {
        self.resolved.get(&ip).is_some_and(|resolved| at.since(resolved.at) < lifetime || resolved.is_in_use(at))
    }

    /// Records a connection to or from an address outside the cluster. Returns whether it requested a recheck.
    fn use_outside_address(&self, ip: IpAddr, at: Ktime) -> bool {
        let Some(resolved) = self.resolved.get(&ip) else { return false };
        resolved.used.set(resolved.used.get().max(Some(at)));
        let is_due = at.since(resolved.at) >= RECHECK_AGES[usize::from(resolved.rechecks).min(RECHECK_AGES.len() - 1)];
        if is_due {
            self.add_request(FactRequest::Recheck(ip));
        }
        is_due
    }
}

impl Index {
    /// Reads facts on demand from now on. The pods of `own_node` are always known.
    pub fn read_on_demand(&mut self, own_node: Name) {
        self.known_part = Some(KnownPart::new(own_node));
    }

    /// Returns whether `take_requests` would return any. This is cheap enough for each event.
    #[inline]
    pub fn has_requests(&self) -> bool {
        self.known_part.as_ref().is_some_and(|known| !known.requests.borrow().is_empty())
    }

    /// Returns the unknown facts that look-ups have needed since the last call.
    pub fn take_requests(&self) -> BTreeSet<FactRequest> {
        self.known_part.as_ref().map_or_default(|known| known.requests.take())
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

    /// Returns the name of this node. The index knows it only if it reads facts on demand.
    pub(super) fn own_node(&self) -> Option<&Name> {
        self.known_part.as_ref().map(|known| &known.own_node)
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
    /// `address_owner`. Returns whether it requested anything.
    pub fn need_client(&self, ip: IpAddr, at: Ktime) -> bool {
        let Some(known) = &self.known_part else { return false };
        let misses = self.count_misses();
        let is_outside = self.address_owner(ip, at) == AddressOwner::External;
        is_outside && self.use_outside_address(known, ip, at) || self.count_misses() != misses
    }

    /// Requests what a verdict on a connection to `ip` will need. Returns whether it requested anything.
    pub fn need_destination(&self, ip: IpAddr, at: Ktime) -> bool {
        let Some(known) = &self.known_part else { return false };
        let misses = self.count_misses();
        match self.address_owner(ip, at) {
            AddressOwner::Service(service) => self.need_namespace(&service.key.namespace),
            AddressOwner::External if self.use_outside_address(known, ip, at) => return true,
            _ => self.need_namespaces_of(ip),
        }
        self.count_misses() != misses
    }

    /// Records the use of an address outside the cluster, unless the pod CIDRs prove that no pod can have it. Returns
    /// whether it requested a recheck.
    fn use_outside_address(&self, known: &KnownPart, ip: IpAddr, at: Ktime) -> bool {
        known.resolved.contains_key(&ip)
            && self.possible_request(known, ip).is_some()
            && known.use_outside_address(ip, at)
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

    /// Returns the time of the answer "no pod" for an address outside the pod CIDRs, and the time of its recheck, until
    /// that recheck has confirmed it.
    pub fn find_unconfirmed_absence(&self, ip: IpAddr) -> Option<Range<Ktime>> {
        let known = self.known_part.as_ref()?;
        let first = known.resolved.get(&ip).filter(|resolved| resolved.rechecks == 0)?;
        self.possible_request(known, ip).map(|_| first.at..first.at + RECHECK_AGES[0])
    }

    /// Requests a recheck for which a flow waits.
    pub fn need_recheck(&self, ip: IpAddr) {
        if let Some(known) = &self.known_part {
            known.request(FactRequest::Recheck(ip));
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
                self.addresses.node_of_pod_cidr(ip).is_some_and(|node| *node != known.own_node)
                    && self.sample_pods(ip).1
            }
        }
    }

    /// Returns the addresses and nodes of a few pods, and whether all of them are in their node's pod CIDR. Some network
    /// plugins, such as Calico, ignore the pod CIDRs. A dual-stack pod contributes its address of the same family as
    /// `like`, because the nodes may have pod CIDRs for only one family.
    fn sample_pods(&self, like: IpAddr) -> (SmallVec<(IpAddr, &Name), SAMPLED_PODS>, bool) {
        // The index no longer has the pod CIDR of a deleted node, so that node's pods would wrongly suggest that the
        // plugin ignores the pod CIDRs.
        let known_pods = self.pods.values().flat_map(ObjectMap::iter).take(MAX_EXAMINED_PODS);
        let known_pods = known_pods.filter(|pod| !pod.host_network && !pod.gone && self.nodes.contains_key(&pod.node));
        let address = |pod: &Pod| pod.ips.iter().find(|ip| ip.is_ipv4() == like.is_ipv4()).or(pod.ips.first()).copied();
        let sample: SmallVec<(IpAddr, &Name), SAMPLED_PODS> =
            known_pods.filter_map(|pod| Some((address(pod)?, &pod.node))).take(SAMPLED_PODS).collect();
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
        let request = self.possible_request(known, ip)?;
        let lifetime = match request {
            FactRequest::Address { node: Some(_), .. } => POD_LOOKUP_LIFETIME,
            _ if self.addresses.is_in_pod_cidr(ip) => EXPENSIVE_LOOKUP_LIFETIME,
            _ => OUTSIDE_LOOKUP_LIFETIME,
        };
        (!known.is_resolved(ip, at, lifetime)).then_some(request)
    }

    /// Returns the request that finds the pods with this address, or `None` if no pod of another node can have it.
    fn possible_request(&self, known: &KnownPart, ip: IpAddr) -> Option<FactRequest> {
        let cidr_node = self.addresses.node_of_pod_cidr(ip);
        let (sample, follows_cidrs) = self.sample_pods(ip);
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
        match (change, &mut self.known_part) {
            (OnDemandChange::GatewayRoutesKept(are_kept), _) => {
                std::mem::replace(&mut self.gateways.lacks_routes, !are_kept) == *are_kept
            }
            (_, None) => false,
            (OnDemandChange::NamespaceKnown(namespace), Some(known)) => known.namespaces.insert(namespace.clone()),
            (OnDemandChange::NamespaceForgotten(namespace), Some(known)) => {
                known.namespaces.remove(namespace);
                // An entry in `resolved` means that the index has all pods with that address. This may no longer be
                // true after the pods of this namespace are removed. The answers for other addresses stay valid.
                let addresses = &self.addresses;
                let has_owner = |ip| addresses.owner_at(ip, at).is_some() || addresses.node(ip).is_some();
                known.resolved.retain(|ip, _| !has_owner(*ip));
                let own_node = known.own_node.clone();
                // Remove the pods even if the namespace was not in `known.namespaces`. That set lists only completely
                // known namespaces, and this one may have been partly known.
                self.forget_namespace(namespace, &own_node);
                true
            }
            (OnDemandChange::AddressResolved(ip), Some(known)) => {
                if known.resolved.len() >= MAX_RESOLVED {
                    known.resolved.clear();
                }
                // Report a change even if `ip` was already in `resolved`. Its old entry may have expired, and then the
                // new entry changes the results of look-ups.
                let previous = known.resolved.get(ip).filter(|previous| previous.is_in_use(at));
                // Two requests for one address can get their answers right after each other.
                let count = |previous: &ResolvedAddress| {
                    previous.rechecks.saturating_add((at.since(previous.at) >= RECHECK_AGES[0]).into())
                };
                // The connection that caused the request is the first use of an address outside the cluster.
                let is_outside = self.addresses.owner_at(*ip, at).is_none()
                    && self.addresses.node(*ip).is_none()
                    && !self.addresses.is_in_pod_cidr(*ip);
                let (rechecks, used) =
                    previous.map_or((0, Some(at)), |previous| (count(previous), previous.used.get()));
                let used = used.filter(|_| is_outside);
                known.resolved.insert(*ip, ResolvedAddress { at, rechecks, used: Cell::new(used) });
                true
            }
        }
    }

    /// Removes the EndpointSlices and network policies of a namespace, and its pods on other nodes. These pods leave no tombstones, because
    /// they may still exist.
    fn forget_namespace(&mut self, namespace: &Name, own_node: &Name) {
        let slices: Vec<_> = self.slices.keys().filter(|key| key.namespace == *namespace).cloned().collect();
        for key in &slices {
            self.slices.remove(key);
            self.unread.clear(Kind::EndpointSlice, || key.clone());
        }
        for (kind, key) in self.network_policies.forget_namespace(namespace) {
            self.unread.clear(kind, || key);
        }
        let pods = self.pods.get(namespace).into_iter().flat_map(ObjectMap::iter);
        let foreign: Vec<_> = pods.filter(|pod| pod.node != *own_node).cloned().collect();
        for pod in foreign {
            self.pod_groups = None;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::facts::Delta;

    const DATABASE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(172, 20, 0, 1));

    fn second(seconds: u64) -> Ktime {
        Ktime::default() + Duration::from_secs(seconds)
    }

    /// Connects to `DATABASE` at these times. Returns the times at which a flow had to wait, and those of the rechecks.
    fn connect(times: impl IntoIterator<Item = u64>, answers_rechecks: bool) -> (Vec<u64>, Vec<u64>) {
        let mut index = Index::new();
        index.read_on_demand("n1".into());
        for kind in Kind::ALL {
            index.apply(second(0), &Delta::Synced(*kind));
        }
        let (mut waits, mut rechecks) = (Vec::new(), Vec::new());
        for time in times {
            index.apply(second(time), &Delta::OnDemand(OnDemandChange::NamespaceForgotten("other".into())));
            if !index.need_destination(DATABASE, second(time)) {
                continue;
            }
            let is_recheck = index.take_requests() == [FactRequest::Recheck(DATABASE)].into();
            if is_recheck { &mut rechecks } else { &mut waits }.push(time);
            if answers_rechecks || !is_recheck {
                index.apply(second(time), &Delta::OnDemand(OnDemandChange::AddressResolved(DATABASE)));
            }
        }
        (waits, rechecks)
    }

    #[test]
    fn rechecks_an_outside_address_in_use_ever_more_rarely() {
        assert_eq!(connect((0..900).step_by(15), true), (vec![0], vec![15, 75, 375, 675]));
        assert_eq!(connect((0..500).step_by(61), true), (vec![0], vec![61, 122, 427]));
    }

    #[test]
    fn waits_for_a_lookup_after_a_pause_or_without_rechecks() {
        assert_eq!(connect([0, 15, 200], true), (vec![0, 200], vec![15]));
        assert_eq!(connect((0..1000).step_by(15), false).0, [0, 900]);
    }

    #[test]
    fn a_miss_beyond_the_limit_is_counted_and_requested_later() {
        let mut index = Index::new();
        index.read_on_demand("n1".into());
        let request = |number: usize| FactRequest::Namespace(number.to_string().into());
        for number in 0..=MAX_REQUESTS {
            index.known_part.as_ref().unwrap().request(request(number));
        }
        assert_eq!(index.take_requests(), (0..MAX_REQUESTS).map(request).collect());
        assert_eq!(index.count_misses(), MAX_REQUESTS as u64 + 1);
        index.known_part.as_ref().unwrap().request(request(MAX_REQUESTS));
        assert_eq!(index.take_requests(), [request(MAX_REQUESTS)].into());
    }

    #[test]
    fn answers_beyond_the_limit_are_asked_for_again() {
        let mut index = Index::new();
        index.read_on_demand("n1".into());
        for kind in Kind::ALL {
            index.apply(second(0), &Delta::Synced(*kind));
        }
        let address = |number: usize| IpAddr::V4(std::net::Ipv4Addr::from_bits((10 << 24) + number as u32));
        let count_answers = |index: &Index| index.known_part.as_ref().unwrap().resolved.len();
        for number in 0..=MAX_RESOLVED {
            assert_eq!(count_answers(&index), number);
            index.apply(second(0), &Delta::OnDemand(OnDemandChange::AddressResolved(address(number))));
        }
        assert_eq!([0, MAX_RESOLVED].map(|number| index.need_destination(address(number), second(0))), [true, false]);
        index.expire(second(0) + NODE_LOOKUP_LIFETIME);
        assert_eq!(count_answers(&index), 0);
    }
}
