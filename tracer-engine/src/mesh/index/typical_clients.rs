//! Typical clients: one pod with a sidecar and one pod without. When a fix is tried, these two pods represent all
//! clients of their namespace.
//!
//! Finding them means reading every pod of a namespace, or even of the cluster, which can have 100,000 pods. So the
//! result is cached until a pod changes.

use super::Index;
use super::maps::ObjectMap;
use crate::mesh::facts::{Enrolment, ObjectKey, Pod};
use crate::net::Name;
use rustc_hash::FxHashMap as HashMap;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::sync::Arc;

/// The first two pods of a group, in the order of their names. A group is either the pods with a sidecar or the pods
/// without. The second pod is the client if the first pod is itself the destination of the call.
type FirstPods = SmallVec<[ObjectKey; 2]>;

/// The cached pods by namespace. Each array has the pods without a sidecar at index 0, and those with a sidecar at
/// index 1. The key `None` stands for all namespaces together.
#[derive(Default, Debug)]
pub(super) struct TypicalClients(RefCell<HashMap<Option<Name>, [FirstPods; 2]>>);

impl TypicalClients {
    pub(super) fn forget(&mut self) {
        self.0.get_mut().clear();
    }
}

impl Index {
    /// Returns a pod with a sidecar, or without one if `with_sidecar` is false. If there are several, returns the first
    /// by name. If `namespace` is `None`, the pod can be in any namespace. Never returns the pod `destination` or a pod
    /// with `hostNetwork`.
    pub(crate) fn typical_client(
        &self,
        namespace: Option<&Name>,
        with_sidecar: bool,
        destination: &ObjectKey,
    ) -> Option<&Arc<Pod>> {
        let mut known = self.typical_clients.0.borrow_mut();
        let first_pods = known.entry(namespace.cloned()).or_insert_with(|| match namespace {
            Some(namespace) => first_pods(self.known_pods_in(namespace)),
            None => first_pods(self.pods.values().flat_map(ObjectMap::iter)),
        });
        let key = first_pods[usize::from(with_sidecar)].iter().find(|key| *key != destination)?;
        self.known_pod(key)
    }
}

/// Returns the first pods without a sidecar, and the first pods with one.
fn first_pods<'a>(pods: impl Iterator<Item = &'a Arc<Pod>>) -> [FirstPods; 2] {
    let mut first = [FirstPods::new(), FirstPods::new()];
    for pod in pods.filter(|pod| !pod.gone && !pod.host_network) {
        let first = &mut first[usize::from(matches!(*pod.enrolment, Enrolment::Sidecar(_)))];
        let position = first.partition_point(|known| *known < pod.key);
        if position < 2 {
            first.insert(position, pod.key.clone());
            first.truncate(2);
        }
    }
    first
}
