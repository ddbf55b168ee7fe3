//! Sets what the probes trace: the cgroups and the addresses of this node's pods.

mod mount;
mod other_nodes;

use crate::config::ScopeConfig;
use crate::own_pods::OwnPods;
use ipnet::IpNet;
use mount::MountWatch;
use other_nodes::OtherNodes;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;
use tracer_engine::Engine;
use tracer_engine::socket::KernelEvent;
use tracer_istio::mesh::facts::{Delta, Fact, Kind, Node, ObjectKey, Pod};
use tracer_istio::net::{Ktime, Name};
use tracer_probes::{BlindMount, NodeCgroups, ProbeConfig, TraceScope};
use tracing::{info, warn};

/// Keeps the probes' scope up to date. By default, the probes trace the sockets in the cgroups of this node's pods. The
/// pods' addresses add the node's own connections to these pods, and dropped packets without a socket.
#[derive(Debug)]
pub(super) struct ScopeUpdater {
    /// The addresses that the probes trace. `None` before `attach`.
    probes: Option<TraceScope>,
    /// Whether the user has fixed the traced addresses with `--pod-cidr` or `--scope all`.
    is_fixed: bool,
    own_pods: OwnPods,
    mount: MountWatch,
    /// `None` with `--scope all`.
    other_nodes: Option<OtherNodes>,
    /// The podCIDRs of this node.
    ranges: Vec<IpNet>,
    pods: UncoveredPods,
    cgroups: CgroupSearch,
}

/// The search for the cgroups of this node's pods.
#[derive(Debug, Default)]
struct CgroupSearch {
    /// The value of `--cgroup`.
    mount: Option<PathBuf>,
    state: SearchState,
    /// The earliest time of the next search.
    next: Ktime,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum SearchState {
    /// The pods have changed since the last search.
    #[default]
    Due,
    NotFound,
    /// The result is final, because a kubelet keeps its cgroup.
    Found,
}

/// The shortest time between two searches for the cgroups.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Pods of this node whose addresses are outside the node's podCIDRs.
#[derive(Debug, Default)]
struct UncoveredPods {
    known: Vec<(ObjectKey, Vec<IpNet>)>,
    /// Addresses of deleted pods, with the time of the deletion. The probes trace these addresses for a while longer,
    /// so that a failed call to a deleted pod still gets a record.
    gone: VecDeque<(Ktime, Vec<IpNet>)>,
}

/// How long the addresses of deleted pods are traced. For the same time, the engine keeps a tombstone that attributes
/// such an address to the deleted pod.
const TRACE_DELETED: Duration = Duration::from_mins(5);

impl ScopeUpdater {
    /// Sets the scope at the start in `probes`. `facts` has the objects from files, and is empty if they come from the
    /// API server.
    pub(super) fn new(config: &ScopeConfig, node: Name, facts: &[&Delta], probes: &mut ProbeConfig) -> Self {
        let cgroups = CgroupSearch { mount: probes.cgroup2.clone(), ..CgroupSearch::default() };
        let mut scope = Self {
            probes: None,
            is_fixed: true,
            own_pods: OwnPods::new(node),
            mount: MountWatch::new(),
            other_nodes: None,
            ranges: Vec::new(),
            pods: UncoveredPods::default(),
            cgroups,
        };
        if let ScopeConfig::Pods(ranges) = config {
            scope.is_fixed = !ranges.is_empty();
            scope.other_nodes = Some(OtherNodes::new(ranges.clone()));
            probes.scope.clone_from(ranges);
        }
        for delta in facts {
            scope.apply(Ktime(0), delta);
        }
        if !scope.is_fixed {
            let pods = scope.pods.known.iter().flat_map(|(_, ips)| ips);
            probes.scope = scope.ranges.iter().chain(pods).copied().collect();
            probes.node_cgroups = scope.cgroups.search(&scope.own_pods);
        }
        scope
    }

    /// Connects this updater to the probes. From now on, it updates the probes when the addresses change.
    pub(super) fn attach(&mut self, probes: Option<TraceScope>) {
        self.probes = probes;
    }

    pub(super) fn apply(&mut self, at: Ktime, delta: &Delta) {
        if self.own_pods.apply(delta) {
            self.mount.is_due = true;
            self.cgroups.repeat();
        }
        let own_node = self.own_pods.node();
        if let (Some(Fact::Node(node)), Some(other_nodes)) = (delta.fact(), &mut self.other_nodes)
            && node.name == *own_node
        {
            other_nodes.own_addresses = node.addresses.iter().copied().collect();
        }
        if self.is_fixed {
            return;
        }
        match delta {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => match &**fact {
                Fact::Node(Node { name, pod_cidrs, .. }) if name == own_node => self.set_ranges(pod_cidrs),
                Fact::Pod(Pod { key, node, ips, host_network: false, gone: false, .. }) if node == own_node => {
                    let ips = ips.iter().copied().map(IpNet::from).filter(|ip| !is_covered(&self.ranges, ip)).collect();
                    self.set_pod(at, key, ips);
                }
                // This pod has no address to trace, but an earlier pod with the same name may have had one. For
                // example, a pod of a StatefulSet keeps its name when it moves to another node.
                Fact::Pod(Pod { key, .. }) => self.set_pod(at, key, Vec::new()),
                _ => {}
            },
            Delta::Remove(Kind::Pod, key) => self.set_pod(at, key, Vec::new()),
            Delta::Remove(..) | Delta::Synced(_) | Delta::Withheld(_) | Delta::OnDemand(_) => {}
        }
    }

    /// Returns whether the event belongs to another node on the same kernel.
    pub(super) fn is_of_other_node(&mut self, engine: &Engine, event: &KernelEvent) -> bool {
        // With a node name that the facts lack, every pod would seem to run elsewhere.
        let other_nodes = self.other_nodes.as_mut().filter(|_| self.own_pods.is_node_known());
        other_nodes.is_some_and(|other_nodes| other_nodes.has_event(engine, self.own_pods.node(), event))
    }

    /// Returns which pods the cgroup mount lacks.
    pub(super) fn mount_problem(&self) -> Option<&BlindMount> {
        self.mount.problem()
    }

    /// Does what is due at `now`, and returns whether [`Self::mount_problem`] has changed. Call this at least once a
    /// second.
    pub(super) fn refresh(&mut self, now: Ktime) -> bool {
        self.expire(now);
        let has_changed = self.mount.refresh(self.cgroups.mount.as_deref(), &self.own_pods, now);
        if has_changed {
            self.cgroups.repeat();
        }
        self.refresh_cgroups(now);
        has_changed
    }

    fn refresh_cgroups(&mut self, now: Ktime) {
        let is_due = self.cgroups.state == SearchState::Due && now >= self.cgroups.next;
        if self.is_fixed || !is_due || !self.own_pods.is_synced() {
            return;
        }
        self.cgroups.next = now + SEARCH_INTERVAL;
        let found = self.cgroups.search(&self.own_pods);
        if let Some(Err(error)) = self.probes.as_mut().map(|probes| probes.set_cgroups(found.as_ref())) {
            warn!("cannot update the traced cgroups: {error}; flows of some pods may be missing");
        }
    }

    /// Stops tracing the addresses of pods that were deleted at least `TRACE_DELETED` ago.
    pub(super) fn expire(&mut self, now: Ktime) {
        while self.pods.gone.front().is_some_and(|(at, _)| now.since(*at) >= TRACE_DELETED) {
            let Some((_, ips)) = self.pods.gone.pop_front() else { return };
            let UncoveredPods { known, gone } = &self.pods;
            let is_reused = |ip: &IpNet| {
                known.iter().any(|(_, ips)| ips.contains(ip)) || gone.iter().any(|(_, ips)| ips.contains(ip))
            };
            let unused: Vec<IpNet> = ips.into_iter().filter(|ip| !is_reused(ip)).collect();
            self.update_probes(&[], &unused);
        }
    }

    fn set_ranges(&mut self, ranges: &[IpNet]) {
        let before = std::mem::replace(&mut self.ranges, ranges.to_vec());
        let removed: Vec<IpNet> = before.into_iter().filter(|range| !ranges.contains(range)).collect();
        self.update_probes(ranges, &removed);
    }

    fn set_pod(&mut self, at: Ktime, key: &ObjectKey, ips: Vec<IpNet>) {
        let known = self.pods.known.iter().position(|(known, _)| known == key);
        let before = known.map_or_default(|index| self.pods.known.swap_remove(index).1);
        let removed: Vec<IpNet> = before.into_iter().filter(|ip| !ips.contains(ip)).collect();
        if !removed.is_empty() {
            self.pods.gone.push_back((at, removed));
        }
        if !ips.is_empty() {
            self.update_probes(&ips, &[]);
            self.pods.known.push((key.clone(), ips));
        }
    }

    /// Adds the new ranges before it removes the old ones. In between, the probes trace too much, but never too little.
    fn update_probes(&mut self, added: &[IpNet], removed: &[IpNet]) {
        let Some(probes) = &mut self.probes else { return };
        let result = added.iter().try_for_each(|range| probes.add(*range));
        let result = result.and_then(|()| removed.iter().try_for_each(|range| probes.remove(*range)));
        if let Err(error) = result {
            warn!("cannot update the traced addresses: {error}; flows of some pods may be missing");
        }
    }
}

impl CgroupSearch {
    fn repeat(&mut self) {
        if self.state == SearchState::NotFound {
            self.state = SearchState::Due;
        }
    }

    /// Until the pods are synced, every pod below the mount point counts as a pod of this node.
    fn search(&mut self, pods: &OwnPods) -> Option<NodeCgroups> {
        let mount = self.mount.as_deref();
        if !pods.is_synced() {
            return NodeCgroups::find(mount, |_| true);
        }
        let found = NodeCgroups::find(mount, |uid| pods.has_uid(uid));
        if found.is_some() {
            info!("found the cgroups of this node's pods: a pod is traced from its first connection");
            self.state = SearchState::Found;
        } else {
            self.state = SearchState::NotFound;
        }
        found
    }
}

fn is_covered(ranges: &[IpNet], ip: &IpNet) -> bool {
    ranges.iter().any(|range| range.contains(ip))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;
    use tracer_objects::IstioInstallation;

    fn node(cidrs: &[&str]) -> Delta {
        let pod_cidrs = cidrs.iter().map(|cidr| cidr.parse().expect("a range")).collect();
        Delta::Upsert(Box::new(Fact::Node(Node {
            name: "n1".into(),
            addresses: [].into_iter().collect(),
            pod_cidrs,
            kubelet_minor: None,
            locality: None,
        })))
    }

    fn start(config: &ScopeConfig, node: &str, facts: &[&Delta], mount: &Path) -> (ScopeUpdater, ProbeConfig) {
        let mut probes = ProbeConfig { cgroup2: Some(mount.to_owned()), ..ProbeConfig::default() };
        (ScopeUpdater::new(config, node.into(), facts, &mut probes), probes)
    }

    #[test]
    fn traces_the_pod_ranges_of_its_own_node() {
        let (config, facts) = (ScopeConfig::Pods(Vec::new()), node(&["10.244.1.0/24", "fd00::/64"]));
        let ranges = |config, node| start(config, node, &[&facts], Path::new("/proc")).1.scope;
        assert_eq!(ranges(&config, "n1").len(), 2);
        assert_eq!(ranges(&config, "n2"), []);
        assert_eq!(ranges(&ScopeConfig::All, "n1"), []);
    }

    #[test]
    fn traces_only_pods_until_the_facts_show_that_they_are_another_nodes() {
        let root = tempfile::tempdir().expect("a folder");
        fs::write(root.path().join("cgroup.controllers"), "").expect("a file");
        fs::create_dir_all(root.path().join("kubepods/pod0c8a1d1e-3b7e-4d5a-9c8f-6b1f0a2d3e4f")).expect("folders");
        let (mut scope, probes) = start(&ScopeConfig::Pods(Vec::new()), "n1", &[], root.path());
        assert!(probes.node_cgroups.is_some());
        scope.apply(Ktime(1), &Delta::Synced(Kind::Pod));
        scope.refresh(Ktime(2));
        assert_eq!(scope.cgroups.state, SearchState::NotFound);
        for fixed in [ScopeConfig::All, ScopeConfig::Pods(vec!["10.9.0.0/16".parse().expect("a range")])] {
            assert_eq!(start(&fixed, "n1", &[], root.path()).1.node_cgroups, None);
        }
    }

    #[test]
    fn misses_pods_from_their_start_until_their_cgroups_are_in_the_mount() {
        const UID: &str = "0c8a1d1e-3b7e-4d5a-9c8f-6b1f0a2d3e4f";
        let root = tempfile::tempdir().expect("a folder");
        let file = |name: &str, text: &str| fs::write(root.path().join(name), text).expect("a file");
        file("cgroup.controllers", "");
        file("cgroup.type", "");
        let pod = |status: &str| {
            let head = format!("apiVersion: v1, kind: Pod, metadata: {{name: web, namespace: shop, uid: {UID}}}");
            file(
                "pod.yaml",
                &format!("{{{head}, spec: {{nodeName: n1, containers: [{{name: c}}]}}, status: {status}}}"),
            );
            tracer_objects::read_facts(&[root.path().join("pod.yaml")], &IstioInstallation::default())
                .expect("a pod")
                .deltas
        };
        let (mut scope, _) = start(&ScopeConfig::Pods(Vec::new()), "n1", &[], root.path());
        let mut now = Ktime(1);
        let mut is_blind_after = |deltas: Vec<Delta>| {
            now = now + Duration::from_secs(2);
            for delta in &deltas {
                scope.apply(now, delta);
            }
            scope.refresh(now);
            (scope.mount_problem().is_some(), scope.cgroups.state == SearchState::Found)
        };
        assert_eq!(is_blind_after(vec![node(&[]), Delta::Synced(Kind::Pod)]), (false, false), "no pods yet");
        assert_eq!(is_blind_after(pod("{phase: Pending}")), (false, false));
        let running = "{phase: Running, podIP: 10.9.0.7, podIPs: [{ip: 10.9.0.7}]}";
        assert_eq!(is_blind_after(pod(running)), (true, false));
        fs::create_dir_all(root.path().join(format!("kubepods/pod{UID}"))).expect("folders");
        assert_eq!(is_blind_after(Vec::new()), (false, true));
        fs::remove_dir(root.path().join(format!("kubepods/pod{UID}"))).expect("a folder");
        assert_eq!(is_blind_after(pod(running)), (false, true), "the facts are behind a pod that has ended");
    }

    #[test]
    fn traces_a_deleted_pod_a_while_longer() {
        let (mut scope, _) = start(&ScopeConfig::Pods(Vec::new()), "n1", &[], Path::new("/proc"));
        let key = ObjectKey { namespace: "shop".into(), name: "web-0".into() };
        let ip: IpNet = "10.9.0.7/32".parse().expect("an address");
        scope.set_pod(Ktime(1), &key, vec![ip]);
        scope.apply(Ktime(2), &Delta::Remove(Kind::Pod, key));
        assert_eq!(scope.pods.gone.len(), 1);
        scope.expire(Ktime(3));
        assert_eq!(scope.pods.gone.len(), 1);
        scope.expire(Ktime(2) + TRACE_DELETED);
        assert!(scope.pods.gone.is_empty() && scope.pods.known.is_empty());
    }
}
