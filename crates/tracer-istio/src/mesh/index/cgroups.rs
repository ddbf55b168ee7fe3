//! The owners of cgroups.

use crate::mesh::facts::{Pod, PodUid};
use crate::net::{CgroupId, CgroupOwner, Ktime};
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet};

/// The owners of this node's cgroups.
#[derive(Debug, Default)]
pub(super) struct CgroupTable {
    pods: HashMap<CgroupId, CgroupAssignment>,
}

/// The pod that a cgroup belongs to, as of `at`.
#[derive(Debug)]
struct CgroupAssignment {
    at: Ktime,
    /// `None` for a cgroup without a pod.
    uid: Option<PodUid>,
    /// When the facts last had the pod. They never have the uid of a static pod, whose cgroup must stay.
    known_at: Option<Ktime>,
}

/// The owner of the processes in a cgroup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProcessOwner {
    /// The pod with this uid.
    Pod(PodUid),
    /// The node itself: the cgroup belongs to no pod.
    Node,
    Unknown,
}

/// The largest number of cgroups in the table. The older half is evicted when `CgroupTable` reaches this size.
///
/// Eviction never removes the cgroup of a running pod. The module `tracer_probes::cgroups` reports all running pods
/// again whenever it has seen 65,536 cgroups (its `MAX_KNOWN`). This table is twice as large, so the entries of running
/// pods are renewed before they fall into the older half.
const MAX_CGROUPS: usize = 2 * 65_536;

impl super::Index {
    /// Returns the pod of a cgroup. This searches all pods, so use it only for a socket without an address.
    pub fn search_pod_of_cgroup(&self, cgroup: CgroupId) -> Option<&Pod> {
        let ProcessOwner::Pod(uid) = self.cgroups.process_owner(cgroup) else { return None };
        self.pods.values().flat_map(super::ObjectMap::iter).find(|pod| pod.uid == uid).map(AsRef::as_ref)
    }
}

impl CgroupTable {
    pub(super) fn insert(&mut self, owner: &CgroupOwner) {
        if self.pods.len() >= MAX_CGROUPS {
            self.evict_older_half();
        }
        self.pods.insert(
            owner.cgroup,
            CgroupAssignment { at: owner.at, known_at: None, uid: owner.pod.as_deref().map(PodUid::from) },
        );
    }

    pub(super) fn list_pods(&self) -> HashSet<PodUid> {
        self.pods.values().filter_map(|assignment| assignment.uid).collect()
    }

    /// Removes the cgroups of the pods that left the facts before `before`. The facts lack the `unknown` pods at `now`.
    pub(super) fn expire(&mut self, unknown: &HashSet<PodUid>, now: Ktime, before: Ktime) {
        self.pods.retain(|_, own| {
            let is_known = own.uid.is_some_and(|uid| !unknown.contains(&uid));
            own.known_at = if is_known { Some(now) } else { own.known_at };
            is_known || own.known_at.is_none_or(|at| at >= before)
        });
    }

    pub(super) fn process_owner(&self, cgroup: CgroupId) -> ProcessOwner {
        match self.pods.get(&cgroup) {
            Some(CgroupAssignment { uid: Some(uid), .. }) => ProcessOwner::Pod(*uid),
            Some(CgroupAssignment { uid: None, .. }) => ProcessOwner::Node,
            None => ProcessOwner::Unknown,
        }
    }

    /// Evicts the older half of the entries. Without eviction, the table would grow forever, because every new
    /// container has a cgroup with a new id.
    fn evict_older_half(&mut self) {
        let mut times: Vec<Ktime> = self.pods.values().map(|assignment| assignment.at).collect();
        let (_, median, _) = times.select_nth_unstable(MAX_CGROUPS / 2);
        let median = *median;
        self.pods.retain(|_, assignment| assignment.at >= median);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cgroups_of_deleted_pods_expire() {
        let mut cgroups = CgroupTable::default();
        for (number, pod) in (0..).zip([Some("deleted"), Some("running"), Some("static"), None]) {
            cgroups.insert(&CgroupOwner { at: Ktime(1), cgroup: CgroupId(number), pod: pod.map(Into::into) });
        }
        cgroups.expire(&HashSet::from_iter(["static".into()]), Ktime(10), Ktime(5));
        cgroups.expire(&HashSet::from_iter(["static".into(), "deleted".into()]), Ktime(20), Ktime(15));
        let is_kept = |number| cgroups.process_owner(CgroupId(number)) != ProcessOwner::Unknown;
        assert_eq!([0, 1, 2, 3].map(is_kept), [false, true, true, true]);
    }

    #[test]
    fn keeps_the_latest_cgroups_within_the_limit() {
        let mut cgroups = CgroupTable::default();
        for number in 0..3 * MAX_CGROUPS as u64 {
            let owner = CgroupOwner { at: Ktime(number), cgroup: CgroupId(number), pod: Some("uid".into()) };
            cgroups.insert(&owner);
            assert!(cgroups.pods.len() <= MAX_CGROUPS);
        }
        let last = 3 * MAX_CGROUPS as u64 - 1;
        let kept = (last - MAX_CGROUPS as u64 / 4..=last)
            .all(|number| cgroups.process_owner(CgroupId(number)) != ProcessOwner::Unknown);
        assert!(kept);
        assert_eq!(cgroups.process_owner(CgroupId(0)), ProcessOwner::Unknown);
    }
}
