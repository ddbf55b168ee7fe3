//! Finds the istiods that a change takes away from the proxies that use them.
//!
//! No call shows this at once. A proxy keeps its configuration, and fails when its certificate expires or its pod is
//! replaced.

use super::{ChangedFacts, ObjectAction};
use crate::mesh::facts::{Enrolment, Fact, Kind, ObjectKey, Pod, name_for_revision};
use crate::mesh::index::Index;
use crate::mesh::network_policy::XDS_PORT;
use crate::net::{Ktime, Name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The istiod of one revision before a change, and the pods that it configures.
#[derive(Debug)]
pub struct UsedIstiod {
    revision: Name,
    deployment: ObjectKey,
    has_deployment: bool,
    service: ObjectKey,
    service_state: ServiceState,
    pods: Vec<Arc<Pod>>,
}

/// An istiod that proxies cannot reach after a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostIstiod {
    /// What the change does, as in `Service istio-system/istiod is deleted`.
    pub cause: String,
    /// The workloads that still use it, as in `shop/web`.
    pub workloads: BTreeSet<String>,
}

/// How far a Service leads a proxy. Facts from files may end at any of these steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ServiceState {
    Missing,
    WithoutPort,
    WithoutEndpoint,
    Ready,
}

impl UsedIstiod {
    pub fn find_all(index: &Index, as_of: Ktime) -> Vec<Self> {
        let mut by_revision = BTreeMap::new();
        let keys = index.keys(Kind::Pod);
        let pods = keys.iter().filter_map(|key| index.known_pod(key));
        for pod in pods.filter(|pod| has_proxy(pod) && index.missing_revision(pod).is_none()) {
            let istiod = &index.revision_of(pod).istiod;
            let used = by_revision.entry(&istiod.revision).or_insert_with(|| {
                let service = ObjectKey { name: name_for_revision("istiod", &istiod.revision), ..istiod.key.clone() };
                Self {
                    revision: istiod.revision.clone(),
                    deployment: istiod.key.clone(),
                    has_deployment: index.has_object(Kind::ControlPlane, &istiod.key),
                    service_state: ServiceState::of(index, &service, as_of),
                    service,
                    pods: Vec::new(),
                }
            });
            used.pods.push(Arc::clone(pod));
        }
        by_revision.into_values().collect()
    }

    /// `is_stopped` returns whether the change scales a Deployment to 0.
    pub fn find_loss(&self, changed: &ChangedFacts<'_>, is_stopped: impl Fn(&ObjectKey) -> bool) -> Option<LostIstiod> {
        let (Self { deployment, service, .. }, index) = (self, changed.index());
        // Facts from files may lack an object that every cluster with these proxies has.
        let is_deleted_unseen = |kind, key: &ObjectKey| {
            changed.objects().iter().any(|own| (own.kind, &own.key, own.action) == (kind, key, ObjectAction::NotFound))
        };
        let is_serving = index.keys(Kind::ControlPlane).iter().filter(|key| !is_stopped(key)).any(|key| {
            let delta = index.undo_delta(Kind::ControlPlane, key);
            matches!(delta.fact(), Some(Fact::ControlPlane(own))
                if own.revision == self.revision && key.namespace == deployment.namespace)
        });
        let cause = match ServiceState::of(index, service, changed.as_of) {
            _ if !is_serving && is_stopped(deployment) => format!("Deployment {deployment} is scaled to 0"),
            _ if !is_serving && (self.has_deployment || is_deleted_unseen(Kind::ControlPlane, deployment)) => {
                format!("no Deployment runs the istiod of revision {} any more", self.revision)
            }
            ServiceState::Missing if is_deleted_unseen(Kind::Service, service) => {
                format!("Service {service} is deleted")
            }
            state if state >= self.service_state => return None,
            ServiceState::Missing => format!("Service {service} is deleted"),
            ServiceState::WithoutPort => format!("Service {service} loses port {XDS_PORT}"),
            ServiceState::WithoutEndpoint | ServiceState::Ready => format!("Service {service} loses its endpoints"),
        };
        let stays = |old: &&Arc<Pod>| {
            index.known_pod(&old.key).is_some_and(|new| has_proxy(new) && new.revision() == old.revision())
        };
        let workloads =
            self.pods.iter().filter(stays).map(|pod| format!("{}/{}", pod.key.namespace, pod.workload.name));
        Some(LostIstiod { cause, workloads: workloads.collect() }).filter(|lost| !lost.workloads.is_empty())
    }
}

fn has_proxy(pod: &Pod) -> bool {
    !pod.gone && *pod.enrolment != Enrolment::None
}

impl ServiceState {
    fn of(index: &Index, key: &ObjectKey, as_of: Ktime) -> Self {
        let Some(service) = index.service(key) else { return Self::Missing };
        let Some(port) = service.port(XDS_PORT) else { return Self::WithoutPort };
        let is_ready = service.alias_of.is_some() || index.endpoints(service, port, as_of).iter().any(|own| own.ready);
        if is_ready { Self::Ready } else { Self::WithoutEndpoint }
    }
}
