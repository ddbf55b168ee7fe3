//! Finds pods by a label or by their workload, without a scan of their namespace.

use super::Index;
use super::maps::ObjectMap;
use crate::mesh::facts::{Labels, Pod};
use crate::net::Name;
use rustc_hash::FxHashMap as HashMap;
use std::sync::Arc;

/// The pods of one moment. It takes memory for each label of each pod, so the daemon keeps none.
#[derive(Debug, Default)]
pub(crate) struct PodGroups {
    /// By namespace, key and value.
    by_label: HashMap<[Name; 3], Vec<Arc<Pod>>>,
    /// By namespace and name.
    by_workload: HashMap<[Name; 2], Vec<Arc<Pod>>>,
}

impl PodGroups {
    pub(crate) fn new(index: &Index) -> Self {
        let mut groups = Self::default();
        for pod in index.pods.values().flat_map(ObjectMap::iter) {
            let namespace = || pod.key.namespace.clone();
            for (key, value) in pod.labels.iter() {
                groups.by_label.entry([namespace(), key.clone(), value.clone()]).or_default().push(Arc::clone(pod));
            }
            groups.by_workload.entry([namespace(), pod.workload.name.clone()]).or_default().push(Arc::clone(pod));
        }
        groups
    }

    /// Returns the pods with the rarest label of a selector, or `None` if it is empty.
    pub(crate) fn find_candidates(&self, namespace: &Name, selector: &Labels) -> Option<&[Arc<Pod>]> {
        let with_label = |(key, value): &(Name, Name)| {
            self.by_label.get(&[namespace.clone(), key.clone(), value.clone()]).map_or(&[][..], Vec::as_slice)
        };
        selector.iter().map(with_label).min_by_key(|pods| pods.len())
    }
}

impl Index {
    /// Speeds up the planning of many fixes, until a pod changes.
    pub fn group_pods(&mut self) {
        self.pod_groups = Some(PodGroups::new(self));
    }

    /// Returns the pods of a namespace that have the labels of a selector.
    pub fn pods_matching(&self, namespace: &Name, selector: &Labels) -> Vec<&Arc<Pod>> {
        let group = self.pod_groups.as_ref().and_then(|groups| groups.find_candidates(namespace, selector));
        self.filter_pods(namespace, group, |pod| selector.selects(&pod.labels))
    }

    /// Returns the pods that have the workload of this one.
    pub(crate) fn sibling_pods(&self, pod: &Pod) -> Vec<&Arc<Pod>> {
        let key = [pod.key.namespace.clone(), pod.workload.name.clone()];
        let group = self.pod_groups.as_ref().and_then(|groups| groups.by_workload.get(&key));
        self.filter_pods(&pod.key.namespace, group.map(Vec::as_slice), |other| other.workload == pod.workload)
    }

    fn filter_pods<'i>(
        &'i self,
        namespace: &Name,
        group: Option<&'i [Arc<Pod>]>,
        matches: impl Fn(&Pod) -> bool,
    ) -> Vec<&'i Arc<Pod>> {
        match group {
            Some(pods) => pods.iter().filter(|pod| matches(pod)).collect(),
            None => self.pods_in(namespace).filter(|pod| matches(pod)).collect(),
        }
    }
}
