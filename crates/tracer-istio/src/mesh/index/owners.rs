//! The owners of addresses.
//!
//! Addresses are reused. A connection belongs to the pod that had the address when the connection was opened. That pod
//! may be deleted before the connection is classified, so a deleted pod stays as a tombstone for a while.

use super::maps::IpMap;
use crate::mesh::facts::{Enrolment, Node, ObjectKey, Pod, PodUid, Workload};
use crate::mesh::push::MAX_PUSH_DELAY;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::net::{Ktime, Name};
use ipnet::IpNet;
use rustc_hash::FxHashMap as HashMap;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a pod that no longer exists still counts as the last owner of its address, after its end or after the
/// last failed connect to that address.
const TOMBSTONE_LIFETIME: Duration = Duration::from_mins(5);

/// The limit on the number of current and former owners that are kept for one address. Former owners are needed to
/// explain earlier flows. Only owners that lost the address at least `TOMBSTONE_LIFETIME` ago are evicted, so an
/// address can have more owners than this limit.
const MAX_OWNERS: usize = 16;

/// The longest expected delay of a list of pods, in nanoseconds. With facts on demand, a connection starts first, and
/// then the daemon asks the API server for the pods that it needs for the verdict. The delay is the time from the start
/// of the connection to the arrival of the list.
const LIST_DELAY: u64 = 10_000_000_000;

/// The owner of an address at a point in time, as records show it. Unlike `AddressOwner`, it does not borrow from the
/// index.
#[derive(Clone, PartialEq, Hash, Debug)]
pub enum Attribution {
    Pod(PodIdentity),
    /// The last pod that had the address. The pod was deleted or has finished.
    Tombstone(PodIdentity),
    Service(ObjectKey),
    Node(Name),
    /// An address outside the cluster: the facts are complete and do not contain it.
    External,
    Unknown(UnknownReason),
}

/// The reason why the owner of an address is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum UnknownReason {
    FactsNotSynced,
    /// The address may belong to a pod that is not among the facts yet. For example, a pod CIDR contains the address.
    PodNotSeenYet,
    /// According to the facts, several pods have the address.
    AddressNotUnique,
}

/// The identity of a pod.
#[derive(Clone, PartialEq, Hash, Debug)]
pub struct PodIdentity {
    pub pod: ObjectKey,
    pub workload: Workload,
    pub mesh: DataplaneMode,
    pub node: Name,
}

/// The way in which a pod takes part in the mesh.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum DataplaneMode {
    Sidecar,
    Ambient,
    /// A gateway or waypoint.
    Gateway,
    None,
    Unknown,
}

impl PodIdentity {
    pub fn of(pod: &Pod) -> Self {
        let mesh = match *pod.enrolment {
            Enrolment::Sidecar(_) => DataplaneMode::Sidecar,
            Enrolment::Ambient(_) => DataplaneMode::Ambient,
            Enrolment::Gateway => DataplaneMode::Gateway,
            Enrolment::None => DataplaneMode::None,
        };
        Self { pod: pod.key.clone(), workload: pod.workload.clone(), mesh, node: pod.node.clone() }
    }
}

/// The owner of an address at a point in time, as the index finds it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum AddressOwner<'a> {
    Pod(&'a Arc<Pod>),
    /// The last pod that had the address. The pod was deleted or has finished.
    Tombstone(&'a Arc<Pod>),
    Service(&'a Arc<RegistryService>),
    /// A node, or any of the pods that use the node's network.
    Node(&'a Name),
    External,
    Unknown(UnknownReason),
}

impl<'a> AddressOwner<'a> {
    /// Returns the owner if it is a Service, and not a ServiceEntry.
    pub fn kubernetes_service(self) -> Option<&'a Arc<RegistryService>> {
        match self {
            AddressOwner::Service(service) if service.registry == ServiceRegistry::Kubernetes => Some(service),
            _ => None,
        }
    }

    pub fn attribution(&self) -> Attribution {
        match self {
            AddressOwner::Pod(pod) => Attribution::Pod(PodIdentity::of(pod)),
            AddressOwner::Tombstone(pod) => Attribution::Tombstone(PodIdentity::of(pod)),
            AddressOwner::Service(service) => Attribution::Service(service.key.clone()),
            AddressOwner::Node(name) => Attribution::Node((*name).clone()),
            AddressOwner::External => Attribution::External,
            AddressOwner::Unknown(reason) => Attribution::Unknown(*reason),
        }
    }
}

/// The pods and nodes to which addresses and pod CIDRs belong.
#[derive(Default, Debug)]
pub(super) struct AddressTable {
    histories: IpMap<AddressHistory>,
    /// The latest time passed to `assign` or `release`, even if no address changed. All stored owners got their
    /// addresses at or before this time.
    changed_at: Ktime,
    /// hostNetwork pods by their node's addresses.
    host_network: IpMap<SmallVec<Arc<Pod>, 1>>,
    /// hostNetwork pods by uid. They can connect from any address of their node, even from one that no Kubernetes
    /// object lists, such as the address of a bridge.
    host_network_by_uid: HashMap<PodUid, Arc<Pod>>,
    nodes: IpMap<Name>,
    pod_cidrs: HashMap<IpNet, Name>,
    /// The number of pod CIDRs by prefix length. A look-up tries only these lengths.
    prefix_lengths: BTreeMap<u8, usize>,
}

impl AddressTable {
    /// Makes the pod the owner of its addresses. The pod became known at `at`. `synced` is false if the pod comes from
    /// an initial list instead of a watch event. Such a pod may have existed long before `at`.
    pub(super) fn assign(&mut self, at: Ktime, pod: &Arc<Pod>, synced: bool) {
        self.changed_at = self.changed_at.max(at);
        if pod.host_network && !pod.gone {
            self.host_network_by_uid.insert(pod.uid, Arc::clone(pod));
        }
        for ip in &pod.ips {
            if pod.host_network {
                self.host_network.or_default(*ip).push(Arc::clone(pod));
            } else {
                // A pod from an initial list may be much older than the list, so its assignment starts at time 0.
                //
                // If the listed pod has already finished, we do not know when it finished. The daemon may have
                // requested the list because of a connection that started up to `LIST_DELAY` ago. If we assumed that
                // the pod finished at `at`, it would count as the live owner of the address for that connection. To
                // avoid this, assume that the pod finished `LIST_DELAY` before `at`.
                let (from, until) = if synced { (at, at) } else { (Ktime(0), Ktime(at.0.saturating_sub(LIST_DELAY))) };
                self.histories.or_default(*ip).assign(from, until, pod);
            }
        }
    }

    /// Ends the assignment of the pod's addresses. `next` is the updated pod, or `None` if the pod was deleted. The
    /// addresses that `next` still has stay assigned.
    pub(super) fn release(&mut self, at: Ktime, pod: &Arc<Pod>, next: Option<&Pod>) {
        self.changed_at = self.changed_at.max(at);
        let kept = next.map_or(&[][..], |next| &next.ips[..]);
        let can_resume = next.is_some_and(|next| !next.gone);
        for ip in pod.ips.iter().filter(|ip| !kept.contains(ip)) {
            if let Some(history) = self.histories.get_mut(*ip) {
                history.release(at, pod.uid, can_resume);
            }
        }
        self.forget_host_network(pod);
    }

    fn forget_host_network(&mut self, pod: &Pod) {
        if pod.host_network {
            self.host_network_by_uid.remove(&pod.uid);
        }
        for ip in &pod.ips {
            if let Some(pods) = self.host_network.get_mut(*ip) {
                pods.retain(|known| known.uid != pod.uid);
                if pods.is_empty() {
                    self.host_network.remove(*ip);
                }
            }
        }
    }

    /// Removes a pod that is no longer watched. The pod may still exist, so it leaves no tombstone.
    pub(super) fn forget(&mut self, pod: &Pod) {
        for ip in &pod.ips {
            if self.histories.get_mut(*ip).is_some_and(|history| !history.forget(pod.uid)) {
                self.histories.remove(*ip);
            }
        }
        self.forget_host_network(pod);
    }

    /// Gives a pod its addresses back. A `Trial`, which changes the index only temporarily, calls this when it restores
    /// a removed pod.
    pub(super) fn undo_release(&mut self, pod: &Pod) {
        for ip in pod.ips.iter().filter(|_| !pod.gone) {
            if let Some(history) = self.histories.get_mut(*ip) {
                history.undo_release(pod.uid);
            }
        }
    }

    pub(super) fn note_failed_connect(&mut self, ip: IpAddr, at: Ktime) -> bool {
        self.histories.get_mut(ip).is_some_and(|history| history.note_failed_connect(at))
    }

    /// Removes tombstones that are too old at `now`. Calls `visit` with each pod that had an entry.
    pub(super) fn expire(&mut self, now: Ktime, mut visit: impl FnMut(PodUid)) {
        self.host_network_by_uid.keys().copied().for_each(&mut visit);
        self.histories.retain(|history| {
            history.assignments().for_each(|assignment| visit(assignment.pod.uid));
            history.expire(now)
        });
    }

    pub(super) fn add_node(&mut self, node: &Node) {
        for ip in &node.addresses {
            self.nodes.insert(*ip, node.name.clone());
        }
        for cidr in &node.pod_cidrs {
            if self.pod_cidrs.insert(cidr.trunc(), node.name.clone()).is_none() {
                *self.prefix_lengths.entry(cidr.prefix_len()).or_default() += 1;
            }
        }
    }

    pub(super) fn add_node_address(&mut self, ip: IpAddr, node: &Name) {
        if self.nodes.get(ip).is_none() {
            self.nodes.insert(ip, node.clone());
        }
    }

    /// Removes the addresses of a node, apart from those that a newer node has taken over.
    pub(super) fn remove_node(&mut self, node: &Node) {
        for ip in &node.addresses {
            if self.nodes.get(*ip) == Some(&node.name) {
                self.nodes.remove(*ip);
            }
        }
        for cidr in &node.pod_cidrs {
            let is_own = self.pod_cidrs.get(&cidr.trunc()) == Some(&node.name);
            if is_own && self.pod_cidrs.remove(&cidr.trunc()).is_some() {
                let left = self.prefix_lengths.entry(cidr.prefix_len()).or_default();
                *left = left.saturating_sub(1);
                if *left == 0 {
                    self.prefix_lengths.remove(&cidr.prefix_len());
                }
            }
        }
    }

    /// Returns the owner of `ip` at the time `at`. If no pod had the address then, returns the latest tombstone, or
    /// else the next pod that got the address.
    pub(super) fn owner_at(&self, ip: IpAddr, at: Ktime) -> Option<AddressOwner<'_>> {
        self.histories.get(ip)?.owner_at(at)
    }

    /// Returns the pod with this uid, if that pod has or had the address `ip`. A hostNetwork pod is returned for any
    /// `ip`.
    pub(super) fn pod_with_uid(&self, ip: IpAddr, uid: PodUid) -> Option<&Arc<Pod>> {
        let with_address = self.histories.get(ip).and_then(|history| history.pod_with_uid(uid));
        with_address.or_else(|| self.host_network_by_uid.get(&uid))
    }

    /// For an address that was free at the time `at`, returns when the next pod got it. Returns `None` if the address
    /// was in use at that time.
    pub(super) fn next_assignment(&self, ip: IpAddr, at: Ktime) -> Option<Ktime> {
        self.histories.get(ip)?.next_assignment(at)
    }

    pub(super) fn has_changed_since(&self, at: Ktime) -> bool {
        self.changed_at > at
    }

    /// Returns whether the address was assigned so shortly before `at` that a proxy may not know the pod yet.
    pub(super) fn is_recently_assigned(&self, ip: IpAddr, at: Ktime) -> bool {
        let latest_assignment = self.histories.get(ip).map_or_default(|history| history.latest_assignment(at));
        latest_assignment > Ktime(0) && at.since(latest_assignment) < MAX_PUSH_DELAY
    }

    /// Returns the node that has this address. Unlike `node_with_address`, this also finds a node whose address is
    /// known only from its hostNetwork pods.
    pub(super) fn node(&self, ip: IpAddr) -> Option<&Name> {
        self.nodes.get(ip).or_else(|| Some(&self.host_network.get(ip)?.first()?.node))
    }

    /// Returns the node that has this address. The address must be in the Node object, or come from `add_node_address`.
    pub(super) fn node_with_address(&self, ip: IpAddr) -> Option<&Name> {
        self.nodes.get(ip)
    }

    /// Returns the known hostNetwork pods of the node with this address.
    pub(super) fn host_network_pods(&self, ip: IpAddr) -> &[Arc<Pod>] {
        self.host_network.get(ip).map_or(&[], |pods| &pods[..])
    }

    pub(super) fn has_pod_cidrs(&self) -> bool {
        !self.pod_cidrs.is_empty()
    }

    pub(super) fn is_in_pod_cidr(&self, ip: IpAddr) -> bool {
        self.node_of_pod_cidr(ip).is_some()
    }

    /// Returns the node whose pod CIDR contains this address.
    pub(super) fn node_of_pod_cidr(&self, ip: IpAddr) -> Option<&Name> {
        let mut longest_first = self.prefix_lengths.keys().rev();
        longest_first.find_map(|length| self.pod_cidrs.get(&IpNet::new(ip, *length).ok()?.trunc()))
    }
}

/// The pods that have or had one address. In the usual case of a single pod, the history takes only two machine words.
#[derive(Debug)]
pub(super) enum AddressHistory {
    /// This pod has had the address since `from`.
    Single { pod: Arc<Pod>, from: Ktime },
    /// Several pods, or pods that no longer exist.
    Several(Box<Assignments>),
}

pub(super) type Assignments = SmallVec<Assignment, 2>;

/// The time in which a pod had an address.
#[derive(Debug)]
pub(super) struct Assignment {
    pod: Arc<Pod>,
    from: Ktime,
    until: Option<Ktime>,
    /// Whether the pod can get the address back. This is true if an update showed the pod as live but without the
    /// address. That update may have been stale, because a watch can lag behind.
    can_resume: bool,
    /// The last failed connect to the address since `until`, or 0.
    missed_at: Ktime,
}

/// An [`Assignment`] by reference, for both variants of [`AddressHistory`].
#[derive(Clone, Copy)]
struct AssignmentRef<'a> {
    pod: &'a Arc<Pod>,
    from: Ktime,
    until: Option<Ktime>,
    missed_at: Ktime,
}

impl AddressHistory {
    /// Records that `pod` has had the address since `from`. If the history already contains the pod, the start of its
    /// assignment does not change. If `pod.gone` is true, the assignment ends at `until`.
    ///
    /// A live pod can get a lost address back. A deleted or finished pod stays a tombstone, even if a stale update
    /// later shows the pod as live.
    pub(super) fn assign(&mut self, from: Ktime, until: Ktime, pod: &Arc<Pod>) {
        self.update(|assignments| {
            // Remove this pod's own assignment if it has expired. Keep the expired assignments of other pods, because
            // `explain` needs them for earlier flows. Evict them only to stay within `MAX_OWNERS`.
            assignments.retain(|assignment| assignment.pod.uid != pod.uid || !assignment.is_expired(until));
            while assignments.len() >= MAX_OWNERS
                && let Some(oldest) = assignments.iter().position(|assignment| assignment.is_expired(until))
            {
                assignments.remove(oldest);
            }
            let until = pod.gone.then_some(until);
            if let Some(known) = assignments.iter_mut().find(|assignment| assignment.pod.uid == pod.uid) {
                known.until = if known.can_resume { until } else { known.until.or(until) };
                known.can_resume = false;
                known.pod = Arc::clone(pod);
            } else {
                // `from` is 0 for a pod from an initial list, because a list does not show when the pod got its
                // address. But the pod cannot have got the address before the previous owner was deleted, so start the
                // assignment at that deletion.
                let deleted = assignments.iter().filter(|previous| from == Ktime(0) && !previous.pod.gone);
                let from = deleted.filter_map(|previous| previous.until).max().unwrap_or(from);
                assignments.push(Assignment {
                    pod: Arc::clone(pod),
                    from,
                    until,
                    can_resume: false,
                    missed_at: Ktime(0),
                });
            }
        });
    }

    /// Ends the assignment to the pod with this uid.
    pub(super) fn release(&mut self, at: Ktime, uid: PodUid, can_resume: bool) {
        self.update(|assignments| {
            for assignment in assignments.iter_mut().filter(|assignment| assignment.pod.uid == uid) {
                assignment.can_resume = can_resume && assignment.until.is_none();
                assignment.until.get_or_insert(at);
            }
        });
    }

    /// Removes the pod with this uid. Returns whether any other pod remains.
    pub(super) fn forget(&mut self, uid: PodUid) -> bool {
        self.update(|assignments| assignments.retain(|assignment| assignment.pod.uid != uid));
        self.assignments().next().is_some()
    }

    pub(super) fn undo_release(&mut self, uid: PodUid) {
        if let Self::Several(_) = self {
            self.update(|assignments| {
                for assignment in assignments.iter_mut().filter(|assignment| assignment.pod.uid == uid) {
                    assignment.until = None;
                }
            });
        }
    }

    /// Renews the tombstone of the last owner, unless a pod has the address. Returns whether it has outlived a further
    /// `TOMBSTONE_LIFETIME` since the last renewal.
    fn note_failed_connect(&mut self, at: Ktime) -> bool {
        if let Self::Several(assignments) = self
            && assignments.iter().all(|own| own.until.is_some_and(|until| until <= at))
            && let Some(last) = assignments.iter_mut().max_by_key(|own| own.until).filter(|last| !last.is_expired(at))
        {
            let lifetimes = |time: Ktime| time.since(last.until.unwrap_or(at)).as_secs() / TOMBSTONE_LIFETIME.as_secs();
            let has_outlived = lifetimes(at) > lifetimes(last.missed_at);
            last.missed_at = last.missed_at.max(at);
            return has_outlived;
        }
        false
    }

    /// Removes outdated assignments. Returns whether any remains.
    pub(super) fn expire(&mut self, now: Ktime) -> bool {
        if let Self::Several(_) = self {
            self.update(|assignments| assignments.retain(|assignment| !assignment.is_expired(now)));
        }
        self.assignments().next().is_some()
    }

    /// Returns the owner at the time `at`. If no pod had the address then, returns the latest tombstone, or else the
    /// next pod that got the address.
    pub(super) fn owner_at(&self, at: Ktime) -> Option<AddressOwner<'_>> {
        if let Self::Single { pod, .. } = self {
            // The pod is the owner even before `from`, because a pod can open its first connection before the API
            // server reports the pod.
            return Some(AddressOwner::Pod(pod));
        }
        if let Some(owner) = self.current_owner(at) {
            return Some(owner);
        }
        let is_tombstone = |assignment: &AssignmentRef<'_>| {
            assignment
                .until
                .is_some_and(|until| until <= at && at.since(until.max(assignment.missed_at)) < TOMBSTONE_LIFETIME)
        };
        if let Some(last) = self.assignments().filter(is_tombstone).max_by_key(|assignment| assignment.until) {
            return Some(AddressOwner::Tombstone(last.pod));
        }
        let next =
            self.assignments().filter(|assignment| assignment.from > at).min_by_key(|assignment| assignment.from);
        next.map(|assignment| AddressOwner::Pod(assignment.pod))
    }

    pub(super) fn pod_with_uid(&self, uid: PodUid) -> Option<&Arc<Pod>> {
        self.assignments().map(|assignment| assignment.pod).find(|pod| pod.uid == uid)
    }

    /// For an address that was free at the time `at`, returns when the next pod got it. Returns `None` if the address
    /// was in use at that time.
    pub(super) fn next_assignment(&self, at: Ktime) -> Option<Ktime> {
        let is_assigned = self.assignments().any(|assignment| assignment.contains(at));
        let next = || self.assignments().map(|assignment| assignment.from).filter(|from| *from > at).min();
        if is_assigned { None } else { next() }
    }

    /// Returns the start of the latest assignment. Assignments that had ended by the time `at` do not count.
    pub(super) fn latest_assignment(&self, at: Ktime) -> Ktime {
        let has_not_ended = |assignment: &AssignmentRef<'_>| assignment.until.is_none_or(|until| at < until);
        self.assignments().filter(has_not_ended).map(|assignment| assignment.from).max().unwrap_or_default()
    }

    /// Returns the owner at `at`. If several pods have the address, the owner is the pod that got the address last. If
    /// they got it at the same time, the owner is the youngest pod. If they also have the same age, the owner is
    /// unknown.
    fn current_owner(&self, at: Ktime) -> Option<AddressOwner<'_>> {
        let current = || self.assignments().filter(|assignment| assignment.contains(at));
        let rank = |assignment: &AssignmentRef<'_>| (assignment.from, assignment.pod.created);
        let last = current().max_by_key(rank)?;
        let is_unique = current().filter(|assignment| rank(assignment) == rank(&last)).count() == 1;
        Some(if is_unique {
            AddressOwner::Pod(last.pod)
        } else {
            AddressOwner::Unknown(UnknownReason::AddressNotUnique)
        })
    }

    fn assignments(&self) -> impl Iterator<Item = AssignmentRef<'_>> {
        let (single, several) = match self {
            Self::Single { pod, from } => {
                (Some(AssignmentRef { pod, from: *from, until: None, missed_at: Ktime(0) }), &[][..])
            }
            Self::Several(several) => (None, &several[..]),
        };
        let several = several.iter().map(|own| AssignmentRef {
            pod: &own.pod,
            from: own.from,
            until: own.until,
            missed_at: own.missed_at,
        });
        single.into_iter().chain(several)
    }

    fn update(&mut self, edit: impl FnOnce(&mut Assignments)) {
        let mut assignments: Assignments = match std::mem::take(self) {
            Self::Single { pod, from } => {
                [Assignment { pod, from, until: None, can_resume: false, missed_at: Ktime(0) }].into()
            }
            Self::Several(assignments) => *assignments,
        };
        edit(&mut assignments);
        *self = match &assignments[..] {
            [Assignment { pod, from, until: None, .. }] => Self::Single { pod: Arc::clone(pod), from: *from },
            _ => Self::Several(Box::new(assignments)),
        };
    }
}

impl Default for AddressHistory {
    /// Returns the history of an address that no pod has had.
    fn default() -> Self {
        Self::Several(Box::default())
    }
}

impl Assignment {
    fn is_expired(&self, now: Ktime) -> bool {
        self.until.is_some_and(|until| now.since(until.max(self.missed_at)) >= TOMBSTONE_LIFETIME)
    }
}

impl AssignmentRef<'_> {
    fn contains(&self, at: Ktime) -> bool {
        self.from <= at && self.until.is_none_or(|until| at < until)
    }
}

const _: () = assert!(size_of::<AddressHistory>() == 16);
