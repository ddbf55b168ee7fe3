//! What the facts show of this node's pods, for `run` and `check`.

use std::collections::HashMap;
use tracer_istio::mesh::facts::{Delta, Fact, Kind, ObjectKey, PodUid};
use tracer_istio::net::Name;
use tracer_probes::ExpectedPods;

#[derive(Debug)]
pub(crate) struct OwnPods {
    node: Name,
    /// The UID of each pod, and whether the pod must have a cgroup.
    pods: HashMap<ObjectKey, (PodUid, bool)>,
    /// Whether the facts have had this node, or a pod on it.
    is_node_known: bool,
    has_other_pods: bool,
    is_synced: bool,
}

impl OwnPods {
    pub(crate) fn new(node: Name) -> Self {
        Self { node, pods: HashMap::new(), is_node_known: false, has_other_pods: false, is_synced: false }
    }

    /// Returns whether the change concerns the pods of this node.
    pub(crate) fn apply(&mut self, delta: &Delta) -> bool {
        match (delta, delta.fact()) {
            (Delta::Synced(Kind::Pod), _) => !std::mem::replace(&mut self.is_synced, true),
            (Delta::Remove(Kind::Pod, key), _) => self.pods.remove(key).is_some(),
            (_, Some(Fact::Node(node))) if node.name == self.node => !std::mem::replace(&mut self.is_node_known, true),
            (_, Some(Fact::Pod(pod))) if pod.node == self.node => {
                self.is_node_known = true;
                // The kubelet creates the cgroup before the pod's network, and removes it once the pod has stopped. A pod
                // with `hostNetwork` has its address before it starts.
                let has_started = if pod.host_network { pod.ready } else { !pod.ips.is_empty() };
                let state = (pod.uid, has_started && !pod.gone && !pod.is_terminating());
                self.pods.insert(pod.key.clone(), state) != Some(state)
            }
            (_, Some(Fact::Pod(pod))) => {
                let is_first = !std::mem::replace(&mut self.has_other_pods, true);
                self.pods.remove(&pod.key).is_some() || is_first
            }
            _ => false,
        }
    }

    pub(crate) fn node(&self) -> &Name {
        &self.node
    }

    pub(crate) fn is_node_known(&self) -> bool {
        self.is_node_known
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced
    }

    pub(crate) fn has_uid(&self, uid: &str) -> bool {
        let uid = PodUid::from(uid);
        self.pods.values().any(|(own, _)| *own == uid)
    }

    pub(crate) fn expected(&self) -> ExpectedPods {
        if !self.is_synced || !self.is_node_known && self.has_other_pods {
            return ExpectedPods::Unknown;
        }
        ExpectedPods::Running(self.pods.values().filter(|(_, runs)| *runs).map(|(uid, _)| *uid).collect())
    }
}
