//! Changes the facts in the same way as `kubectl apply` and `kubectl delete` would change the cluster.
//!
//! The values in a manifest replace all values that users have set in the existing object. Values from the API server,
//! a controller or a webhook, such as creation times and cluster IPs, do not change. For a running pod, only the labels
//! are taken from the manifest. New labels can move the pod into or out of ambient mode. The EndpointSlices of a
//! changed Service are computed as Kubernetes would write them.

use super::ChangedFacts;
use super::applied::{change_enrolment, merge_with_current, namespace_labels};
use super::refused_edits::may_refuse_object;
use crate::mesh::endpoint_controller::write_slices_among;
use crate::mesh::enrolment::requests_ambient;
use crate::mesh::facts::{Delta, Fact, Kind, Labels, ObjectKey, Pod, Service, UnreadObject};
use crate::mesh::index::Index;
use crate::net::{Ktime, Name};
use rustc_hash::FxHashMap as HashMap;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// An object of a change, and what happened to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedObject {
    pub kind: Kind,
    pub key: ObjectKey,
    pub action: ObjectAction,
    /// Whether the old or the new object can affect a call in a way that the simulation leaves out.
    pub is_unsimulated: bool,
}

/// What a change does to an object, in the words of kubectl.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectAction {
    Created,
    Configured,
    Unchanged,
    Deleted,
    /// There is no such object to delete.
    NotFound,
    /// A new pod or node. Its address and its proxy are known only when it runs.
    NotEvaluated,
}

/// An object that the API server would reject.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InvalidChange {
    pub kind: Kind,
    pub key: ObjectKey,
    pub why: String,
}

/// The Services whose EndpointSlices must be computed again.
#[derive(Default)]
struct StaleServices {
    keys: BTreeSet<ObjectKey>,
    /// The old and new labels of the changed pods, each with its namespace.
    pod_labels: Vec<(Name, Labels)>,
}

/// Items by their namespace and each of their labels, so that a selector need not try all items.
struct LabelIndex<T>(HashMap<[Name; 3], Vec<T>>);

impl ChangedFacts<'_> {
    /// Applies a change in addition to the earlier ones. Deleting a namespace deletes all objects in it.
    pub fn apply(&mut self, change: &[Delta]) -> Result<(), InvalidChange> {
        let mut stale_services = StaleServices::default();
        for delta in change {
            let renamed = self.trial.use_stored_name(delta);
            let delta = renamed.as_ref().unwrap_or(delta);
            let is_unsimulated = match delta {
                Delta::Remove(kind, key) => self.has_unsimulated(*kind, key),
                _ => delta
                    .fact()
                    .is_some_and(|new| is_unsimulated_fact(new) || self.has_unsimulated(new.kind(), &new.key())),
            };
            let (kind, key, action) = match delta {
                Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => {
                    let (kind, key) = (fact.kind(), fact.key());
                    let action = match merge_with_current(&self.trial, fact) {
                        Ok(None) => ObjectAction::NotEvaluated,
                        Ok(Some(merged)) => self.upsert(&merged, delta.left_out(), &mut stale_services),
                        Err(why) => return Err(InvalidChange { kind, key, why }),
                    };
                    (kind, key, action)
                }
                Delta::Remove(kind, key) => {
                    let is_deleted = self.delete(*kind, key, &mut stale_services);
                    (*kind, key.clone(), if is_deleted { ObjectAction::Deleted } else { ObjectAction::NotFound })
                }
                Delta::Synced(_) | Delta::Withheld(_) | Delta::OnDemand(_) => continue,
            };
            if matches!(action, ObjectAction::Created | ObjectAction::Configured | ObjectAction::Deleted) {
                self.changed.insert((kind, key.clone()));
                self.changed_namespaces
                    .insert(if kind == Kind::Namespace { &key.name } else { &key.namespace }.clone());
            }
            // Certificates are not read, so the backend may not fit the new policy.
            let is_unsimulated = is_unsimulated || kind == Kind::BackendTLSPolicy && self.has_changed(kind, &key);
            self.objects.push(ChangedObject { kind, key, action, is_unsimulated });
        }
        // Cilium's settings may follow the policy in the change.
        for object in self.objects.iter_mut().filter(|own| own.action == ObjectAction::Configured) {
            object.is_unsimulated |= may_refuse_object(&self.trial, object.kind, &object.key);
        }
        self.rewrite_slices(stale_services);
        Ok(())
    }

    fn has_unsimulated(&self, kind: Kind, key: &ObjectKey) -> bool {
        is_unsimulated(kind) && self.trial.undo_delta(kind, key).fact().is_some_and(is_unsimulated_fact)
    }

    /// Adds or replaces `pods` and deletes `deleted`, as the controllers of workloads do. A replaced pod must keep its
    /// uid and its addresses, and a new one must have addresses that no pod ever had.
    pub fn replace_pods(&mut self, pods: Vec<Pod>, deleted: &[ObjectKey]) {
        let mut stale_services = StaleServices::default();
        for key in deleted {
            self.delete(Kind::Pod, key, &mut stale_services);
        }
        for pod in pods {
            let current = self.trial.known_pod(&pod.key);
            // At time 0, a new pod is old enough for all proxies to know it.
            let at = if current.is_some() { self.as_of } else { Ktime(0) };
            if let Some(current) = current {
                stale_services.add_pod(current);
            }
            stale_services.add_pod(&pod);
            self.trial.apply(at, &Fact::Pod(pod));
        }
        self.rewrite_slices(stale_services);
    }

    /// Sets the parts of their template that the facts of replaced pods lack.
    pub fn set_left_out_of_pods(&mut self, pods: &[(ObjectKey, Option<UnreadObject>)]) {
        for (key, left_out) in pods {
            self.trial.set_left_out(Kind::Pod, key, left_out.as_ref());
        }
    }

    /// Takes the node ports from an applied Service whose type has none. The facts lack the type.
    pub fn drop_node_ports(&mut self, key: &ObjectKey) {
        let service = self.trial.service(key).and_then(|service| service.to_service());
        let Some(mut service) = service.filter(|own| own.ports.iter().any(|port| port.node_port.is_some())) else {
            return;
        };
        self.release_addresses(key);
        for port in &mut service.ports {
            port.node_port = None;
        }
        self.trial.apply(self.as_of, &Fact::Service(service));
        for object in self.objects.iter_mut().filter(|own| own.kind == Kind::Service && own.key == *key) {
            if object.action == ObjectAction::Unchanged {
                object.action = ObjectAction::Configured;
            }
        }
    }

    fn rewrite_slices(&mut self, StaleServices { mut keys, pod_labels }: StaleServices) {
        if !pod_labels.is_empty() {
            let changed = LabelIndex::new(pod_labels.iter().map(|(namespace, labels)| (namespace, labels, labels)));
            let selects_changed_pod = |key: &ObjectKey| {
                self.trial.service(key).is_some_and(|service| {
                    let candidates = changed.find_candidates(&key.namespace, &service.selector);
                    candidates.iter().any(|labels| service.selector.selects(labels))
                })
            };
            keys.extend(self.trial.keys(Kind::Service).into_iter().filter(selects_changed_pod));
        }
        let namespaces: BTreeSet<&Name> = keys.iter().map(|key| &key.namespace).collect();
        let pods = namespaces.into_iter().flat_map(|namespace| self.trial.pods_in(namespace));
        let pods = LabelIndex::new(pods.map(|pod| (&pod.key.namespace, &pod.labels, pod)));
        let services = keys.iter().filter_map(|key| self.trial.service(key)?.to_service());
        let write = |service: Service| {
            write_slices_among(
                &self.trial,
                &service,
                pods.find_candidates(&service.key.namespace, &service.selector).to_vec(),
            )
        };
        let slices: Vec<_> = services.flat_map(write).collect();
        drop(pods);
        for slice in slices {
            self.trial.apply(self.as_of, &Fact::EndpointSlice(slice));
        }
    }

    /// Adds or replaces an object.
    fn upsert(
        &mut self,
        fact: &Fact,
        left_out: Option<&UnreadObject>,
        stale_services: &mut StaleServices,
    ) -> ObjectAction {
        let left_out = keep_status(self.trial.left_out_of(fact.kind(), &fact.key()), left_out);
        let left_out = left_out.as_ref();
        // The facts have too little of an object that is not simulated to show that it stays the same.
        if !is_unsimulated_fact(fact) && self.trial.has_fact(fact, left_out) {
            return ObjectAction::Unchanged;
        }
        match fact {
            Fact::Service(service) => {
                self.release_addresses(&service.key);
                stale_services.keys.insert(service.key.clone());
            }
            Fact::Pod(pod) => {
                stale_services.add_pod(pod);
                self.trial.pod(&pod.key).into_iter().for_each(|current| stale_services.add_pod(current));
            }
            Fact::Namespace(namespace) => {
                let current = namespace_labels(&self.trial, &namespace.name);
                let pods = self.trial.pods_in(&namespace.name);
                let changed: Vec<Fact> = pods
                    .filter_map(|pod| {
                        let [before, after] =
                            [&current, &namespace.labels].map(|labels| requests_ambient(&pod.labels, labels));
                        let enrolment = change_enrolment(pod, before, after)?;
                        Some(Fact::Pod(Pod { enrolment, ..Pod::clone(pod) }))
                    })
                    .collect();
                for pod in &changed {
                    self.trial.apply(self.as_of, pod);
                }
            }
            _ => {}
        }
        let is_new = !self.trial.has_object(fact.kind(), &fact.key());
        self.trial.apply(self.as_of, fact);
        self.trial.set_left_out(fact.kind(), &fact.key(), left_out);
        if is_new { ObjectAction::Created } else { ObjectAction::Configured }
    }

    /// Deletes an object and its dependents, such as the EndpointSlices of a Service. Returns whether the object
    /// existed.
    fn delete(&mut self, kind: Kind, key: &ObjectKey, stale_services: &mut StaleServices) -> bool {
        match kind {
            Kind::Service => {
                self.release_addresses(key);
                let slices: Vec<ObjectKey> =
                    self.trial.endpoint_slices(key).iter().map(|slice| slice.key.clone()).collect();
                for slice in slices {
                    self.trial.remove(self.as_of, Kind::EndpointSlice, &slice);
                }
            }
            Kind::Namespace => {
                for kind in Kind::ALL {
                    for object in self.trial.keys(*kind).iter().filter(|object| object.namespace == key.name) {
                        self.delete(*kind, object, &mut StaleServices::default());
                    }
                }
            }
            Kind::Pod => {
                if let Some(current) = self.trial.known_pod(key) {
                    stale_services.add_pod(current);
                    self.deleted_pods.insert(key.clone(), Arc::clone(current));
                }
            }
            _ => {}
        }
        self.trial.remove(self.as_of, kind, key)
    }

    /// Remembers the addresses and ports of a Service that is about to be replaced or deleted. With them,
    /// `ChangedFacts::leads_nowhere` recognizes a call to an address or a port that the change has removed.
    fn release_addresses(&mut self, key: &ObjectKey) {
        let Some(service) = self.trial.service(key) else { return };
        let ports = || service.ports.iter().filter(|port| !port.is_datagram());
        for address in &service.addresses {
            let released = || (key.clone(), ports().map(|port| port.number).collect());
            self.released.entry(address.addr().to_canonical()).or_insert_with(released);
        }
        self.released_node_ports.extend(ports().filter_map(|port| port.node_port));
    }
}

impl<T: Copy> LabelIndex<T> {
    fn new<'l>(items: impl Iterator<Item = (&'l Name, &'l Labels, T)>) -> Self {
        let mut index: HashMap<[Name; 3], Vec<T>> = HashMap::default();
        for (namespace, labels, item) in items {
            for (key, value) in labels.iter() {
                index.entry([namespace, key, value].map(Name::clone)).or_default().push(item);
            }
        }
        Self(index)
    }

    /// Returns the items that have the selector's rarest label. There are none for an empty selector.
    fn find_candidates(&self, namespace: &Name, selector: &Labels) -> &[T] {
        let find = |(key, value): &(Name, Name)| self.0.get(&[namespace, key, value].map(Name::clone));
        let lists = selector.iter().map(|label| find(label).map_or(&[][..], Vec::as_slice));
        lists.min_by_key(|list| list.len()).unwrap_or_default()
    }
}

impl StaleServices {
    fn add_pod(&mut self, pod: &Pod) {
        if !pod.gone {
            self.pod_labels.push((pod.key.namespace.clone(), pod.labels.clone()));
        }
    }
}

/// Returns the parts that the fact of a manifest lacks. A manifest cannot change the status of the current object.
fn keep_status(current: Option<&UnreadObject>, applied: Option<&UnreadObject>) -> Option<UnreadObject> {
    let Some(current) = current else { return applied.cloned() };
    let mut merged = UnreadObject { object: current.object.clone(), ..applied.cloned().unwrap_or_default() };
    merged.unsimulated.retain(|field| !field.path.starts_with("status."));
    merged.unsimulated.extend(current.unsimulated.iter().filter(|field| field.path.starts_with("status.")).cloned());
    (applied.is_some() || !merged.unsimulated.is_empty()).then_some(merged)
}

/// Returns whether objects of this kind can affect a call in a way that the simulation leaves out.
pub fn is_unsimulated(kind: Kind) -> bool {
    matches!(kind, Kind::EnvoyFilter | Kind::WasmPlugin | Kind::TrafficExtension)
        || Kind::PLUGIN_POLICIES.contains(&kind)
}

fn is_unsimulated_fact(fact: &Fact) -> bool {
    match fact {
        Fact::EnvoyFilter(filter) => !filter.is_passive(),
        crate::plugin_policy!(Fact(policy)) => policy.parts.iter().any(|part| part.is_partial || part.is_for_nodes()),
        _ => is_unsimulated(fact.kind()),
    }
}

impl Index {
    /// Returns a manifest's object with the age and the status of the existing one, which `kubectl apply` keeps.
    pub fn keep_status(&self, manifest: Delta) -> Delta {
        let manifest = self.use_stored_name(&manifest).unwrap_or(manifest);
        let has_status = |fact: &&Fact| fact.kind().is_of_plugin() || self.has_object(fact.kind(), &fact.key());
        let Some(fact) = manifest.fact().filter(has_status) else {
            return manifest;
        };
        let merged = match fact {
            // The caller decides which labels and addresses these keep.
            Fact::Namespace(_) | Fact::Node(_) | Fact::Pod(_) | Fact::Service(_) => None,
            _ => merge_with_current(self, fact).ok().flatten(),
        };
        let merged = Box::new(merged.unwrap_or_else(|| fact.clone()));
        match keep_status(self.left_out_of(fact.kind(), &fact.key()), manifest.left_out()) {
            Some(left_out) => Delta::UpsertPartly(merged, left_out),
            None => Delta::Upsert(merged),
        }
    }
}

impl fmt::Display for InvalidChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.kind.api_name(), self.key, self.why)
    }
}

impl std::error::Error for InvalidChange {}

impl ObjectAction {
    /// Returns the name of the action in the output, such as `created`.
    pub const fn code(self) -> &'static str {
        match self {
            ObjectAction::Created => "created",
            ObjectAction::Configured => "configured",
            ObjectAction::Unchanged => "unchanged",
            ObjectAction::Deleted => "deleted",
            ObjectAction::NotFound => "not-found",
            ObjectAction::NotEvaluated => "not-evaluated",
        }
    }
}
