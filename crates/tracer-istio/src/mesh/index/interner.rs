//! Shares equal names, labels and ports between facts. Every fact arrives with its own copies of these values, but
//! 100,000 pods usually have only a few thousand distinct values.

use crate::mesh::facts::{
    EndpointSlice, Enrolment, LabelPairs, NamedPort, Pod, PodTemplate, Service, SlicePort, TargetPort,
};
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::net::Name;
use rustc_hash::FxHashSet as HashSet;
use std::hash::Hash;
use std::sync::Arc;

/// One pool for each type of value that facts share.
#[derive(Default, Debug)]
pub(super) struct Interner {
    names: InternPool<Name>,
    labels: InternPool<LabelPairs>,
    ports: InternPool<Arc<[RegistryPort]>>,
    slice_ports: InternPool<Arc<[SlicePort]>>,
    named_ports: InternPool<Arc<[NamedPort]>>,
    /// The ways in which pods take part in the mesh. A cluster has only a few distinct values, because most sidecars
    /// have the same settings.
    enrolments: InternPool<Arc<Enrolment>>,
    templates: InternPool<Arc<PodTemplate>>,
}

/// The known values of one type.
#[derive(Debug)]
struct InternPool<T> {
    known: HashSet<T>,
    /// When the pool reaches this size, its unused values are removed.
    limit: usize,
}

/// A value with a reference count. The pool itself holds one reference.
trait RefCounted: Clone + Eq + Hash {
    fn reference_count(&self) -> usize;
}

/// Copies a name into a new allocation. `tracer-kube` allocated the original on a memory page that mostly holds
/// temporary data. Keeping the original would keep that whole page in use after the temporary data is freed.
fn copy_name(name: &Name) -> Name {
    Name::from(&**name)
}

impl Interner {
    /// Replaces the values of a pod with shared ones. If an EndpointSlice in the index already holds the pod's name,
    /// pass that string as `name`, so that the pod shares it.
    pub(super) fn intern_pod(&mut self, pod: &mut Pod, name: Option<Name>) {
        self.names.intern_in_place(&mut pod.key.namespace);
        pod.key.name = name.unwrap_or_else(|| copy_name(&pod.key.name));
        for name in [&mut pod.node, &mut pod.workload.kind, &mut pod.workload.name] {
            self.names.intern_in_place(name);
        }
        let names = &mut self.names;
        pod.labels.shared = self.labels.get_or_insert(&pod.labels.shared, |pairs| names.intern_pairs(pairs));
        pod.labels.own = self.intern_pod_labels(pod);
        pod.enrolment = self.enrolments.get_or_insert(&pod.enrolment, Arc::clone);
        let names = &mut self.names;
        pod.template = self.templates.get_or_insert(&pod.template, |template| {
            let PodTemplate { service_account, named_ports, .. } = &**template;
            let intern_port = |port: &NamedPort| NamedPort { name: names.intern(&port.name), ..port.clone() };
            let named_ports = self.named_ports.get_or_insert(named_ports, |all| all.iter().map(intern_port).collect());
            Arc::new(PodTemplate {
                service_account: names.intern(service_account),
                named_ports,
                ..PodTemplate::clone(template)
            })
        });
    }

    /// Replaces the values of an EndpointSlice with shared ones. `names` has one entry per endpoint: the name of the
    /// endpoint's pod if the index already holds that string, or else `None`.
    pub(super) fn intern_slice(&mut self, slice: &mut EndpointSlice, names: Vec<Option<Name>>) {
        self.names.intern_in_place(&mut slice.key.namespace);
        slice.key.name = copy_name(&slice.key.name);
        slice.service.iter_mut().for_each(|service| self.names.intern_in_place(service));
        for (endpoint, name) in slice.endpoints.iter_mut().zip(names) {
            endpoint.pod = name.or_else(|| endpoint.pod.as_ref().map(copy_name));
        }
        let names = &mut self.names;
        let mut intern_port = |port: &SlicePort| SlicePort { name: names.intern(&port.name), ..port.clone() };
        slice.ports =
            self.slice_ports.get_or_insert(&slice.ports, |ports| ports.iter().map(&mut intern_port).collect());
    }

    pub(super) fn intern_service(&mut self, service: &mut Service) {
        for name in [&mut service.key.namespace, &mut service.key.name] {
            self.names.intern_in_place(name);
        }
        // Selectors differ between Services, so only the keys and values in them are shared.
        service.selector.shared = self.names.intern_pairs(&service.selector.shared);
        service.selector.own = self.names.intern_pairs(&service.selector.own);
        for port in &mut service.ports {
            self.names.intern_in_place(&mut port.name);
            port.app_protocol.iter_mut().for_each(|protocol| self.names.intern_in_place(protocol));
            if let TargetPort::Name(name) = &mut port.target {
                self.names.intern_in_place(name);
            }
        }
    }

    /// Replaces a service's list of ports with a shared one. `intern_service` has already interned the port names.
    pub(super) fn intern_registry_service(&mut self, service: &mut RegistryService) {
        service.ports = self.ports.get_or_insert(&service.ports, Arc::clone);
    }

    /// Interns the labels that differ from pod to pod. For a pod of a StatefulSet, one of the values is the pod's name.
    /// This value reuses the string in `pod.key.name`.
    fn intern_pod_labels(&mut self, pod: &Pod) -> LabelPairs {
        let intern = |(key, value): &(Name, Name)| {
            let value = if *value == pod.key.name { pod.key.name.clone() } else { self.names.intern(value) };
            (self.names.intern(key), value)
        };
        pod.labels.own.iter().map(intern).collect()
    }
}

impl<T: RefCounted> InternPool<T> {
    /// Returns the value in the pool that equals `value`. If the pool has none, the function `copy` creates one for the
    /// pool.
    fn get_or_insert(&mut self, value: &T, copy: impl FnOnce(&T) -> T) -> T {
        if let Some(known) = self.known.get(value) {
            return known.clone();
        }
        if self.known.len() >= self.limit {
            self.known.retain(|known| known.reference_count() > 1);
            self.limit = 2 * self.known.len().max(512);
        }
        let copied = copy(value);
        self.known.insert(copied.clone());
        copied
    }
}

impl InternPool<Name> {
    fn intern(&mut self, name: &Name) -> Name {
        self.get_or_insert(name, copy_name)
    }

    fn intern_in_place(&mut self, name: &mut Name) {
        *name = self.intern(name);
    }

    fn intern_pairs(&mut self, labels: &LabelPairs) -> LabelPairs {
        labels.iter().map(|(key, value)| (self.intern(key), self.intern(value))).collect()
    }
}

impl<T> Default for InternPool<T> {
    fn default() -> Self {
        Self { known: HashSet::default(), limit: 1024 }
    }
}

impl RefCounted for Name {
    fn reference_count(&self) -> usize {
        // A name in static memory has no reference count. `usize::MAX` keeps such a name in the pool.
        Name::strong_count(self).unwrap_or(usize::MAX)
    }
}

impl<T: Eq + Hash> RefCounted for Arc<[T]> {
    fn reference_count(&self) -> usize {
        Arc::strong_count(self)
    }
}

impl RefCounted for Arc<PodTemplate> {
    fn reference_count(&self) -> usize {
        Arc::strong_count(self)
    }
}

impl RefCounted for Arc<Enrolment> {
    fn reference_count(&self) -> usize {
        Arc::strong_count(self)
    }
}

impl RefCounted for LabelPairs {
    fn reference_count(&self) -> usize {
        LabelPairs::reference_count(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_equal_names_and_removes_unused_ones() {
        let mut names = InternPool::default();
        let (first, again): (Name, Name) = (names.intern(&"shop".into()), names.intern(&"shop".into()));
        assert!(Name::ptr_eq(&first, &again));
        for number in 0..100_000 {
            drop(names.intern(&Name::from(number.to_string())));
        }
        assert!(names.known.len() <= 1024, "{}", names.known.len());
        assert!(Name::ptr_eq(&first, &names.intern(&"shop".into())), "a name in use must stay in the pool");
    }
}
