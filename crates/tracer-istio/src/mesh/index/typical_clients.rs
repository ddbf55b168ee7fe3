//! Typical clients: one pod of each [`ClientKind`]. When the effect of a fix is simulated, these pods represent all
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

/// The way in which a client's calls leave its pod. A fix can break the calls of one kind and leave the others intact.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientKind {
    Sidecar,
    Ambient,
    /// A pod outside the mesh, which sends plaintext.
    Plain,
}

impl ClientKind {
    pub(crate) const ALL: [Self; 3] = [Self::Sidecar, Self::Ambient, Self::Plain];

    /// Returns `None` for a gateway. A gateway calls only the destinations of its routes, and these routes are not
    /// among the facts.
    fn of(pod: &Pod) -> Option<Self> {
        match *pod.enrolment {
            Enrolment::Sidecar(_) => Some(Self::Sidecar),
            Enrolment::Ambient(_) => Some(Self::Ambient),
            Enrolment::None => Some(Self::Plain),
            Enrolment::Gateway => None,
        }
    }
}

/// The first two pods of one kind, in the order of their names. Normally, the first pod is the typical client. If the
/// first pod is the destination of the call, the second pod is used instead.
type FirstPods = SmallVec<ObjectKey, 2>;

/// The cached pods by namespace. Each array has one element for each [`ClientKind`]. The key `None` stands for all
/// namespaces together.
#[derive(Default, Debug)]
pub(super) struct TypicalClients(RefCell<HashMap<Option<Name>, [FirstPods; ClientKind::ALL.len()]>>);

impl TypicalClients {
    pub(super) fn forget(&mut self) {
        self.0.get_mut().clear();
    }
}

impl Index {
    /// Returns a pod of this kind. If there are several, returns the first by name. If `namespace` is `None`, the pod
    /// can be in any namespace. Never returns the pod `destination` or a pod with `hostNetwork`.
    pub(crate) fn typical_client(
        &self,
        namespace: Option<&Name>,
        kind: ClientKind,
        destination: &ObjectKey,
    ) -> Option<&Arc<Pod>> {
        let mut known = self.typical_clients.0.borrow_mut();
        let first_pods = known.entry(namespace.cloned()).or_insert_with(|| match namespace {
            Some(namespace) => first_pods(self.known_pods_in(namespace)),
            None => first_pods(self.pods.values().flat_map(ObjectMap::iter)),
        });
        let key = first_pods[kind as usize].iter().find(|key| *key != destination)?;
        self.known_pod(key)
    }
}

/// Returns the first pods of each kind.
fn first_pods<'a>(pods: impl Iterator<Item = &'a Arc<Pod>>) -> [FirstPods; ClientKind::ALL.len()] {
    let mut first = ClientKind::ALL.map(|_| FirstPods::new());
    for pod in pods.filter(|pod| !pod.gone && !pod.host_network) {
        let Some(kind) = ClientKind::of(pod) else { continue };
        let first = &mut first[kind as usize];
        let position = first.partition_point(|known| *known < pod.key);
        if position < 2 {
            first.insert(position, pod.key.clone());
            first.truncate(2);
        }
    }
    first
}
