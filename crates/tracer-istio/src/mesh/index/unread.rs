//! Gaps in the facts: unread values of objects, and missing mesh configurations of Istio revisions.

use super::Index;
use super::maps::ObjectMap;
use crate::mesh::facts::{
    ControlPlane, DEFAULT_REVISION, FieldScope, Kind, ObjectKey, Pod, UnreadObject, UnreadValue, UnsimulatedField,
    name_for_revision,
};
use crate::mesh::registry::RegistryService;
use crate::net::{Endpoint, Name};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The objects whose facts lack a part. A kind without such objects has no entry.
#[derive(Debug, Default)]
pub(super) struct UnreadObjects {
    by_kind: BTreeMap<Kind, BTreeMap<ObjectKey, UnreadObject>>,
    /// The keys of those that have unreadable values.
    unreadable: BTreeMap<Kind, BTreeSet<ObjectKey>>,
    /// The Services by their external addresses.
    by_address: BTreeSet<(IpAddr, ObjectKey)>,
}

impl UnreadObjects {
    /// Records the parts that the fact of an object lacks. Returns whether anything changed.
    pub(super) fn set(&mut self, kind: Kind, key: ObjectKey, unread: &UnreadObject) -> bool {
        self.remove_addresses(kind, &key);
        self.by_address.extend(find_addresses(unread).map(|ip| (ip, key.clone())));
        if unread.values.is_empty() {
            self.remove_unreadable(kind, &key);
        } else {
            self.unreadable.entry(kind).or_default().insert(key.clone());
        }
        self.by_kind.entry(kind).or_default().insert(key, unread.clone()).as_ref() != Some(unread)
    }

    /// Removes the entry of an object, so that its fact counts as whole. Returns whether anything changed.
    pub(super) fn clear(&mut self, kind: Kind, key: impl FnOnce() -> ObjectKey) -> bool {
        let Some(key) = self.by_kind.contains_key(&kind).then(key) else { return false };
        self.remove_addresses(kind, &key);
        let objects = self.by_kind.entry(kind).or_default();
        let cleared = objects.remove(&key).is_some();
        if objects.is_empty() {
            self.by_kind.remove(&kind);
        }
        self.remove_unreadable(kind, &key);
        cleared
    }

    fn remove_addresses(&mut self, kind: Kind, key: &ObjectKey) {
        for ip in self.by_kind.get(&kind).and_then(|objects| objects.get(key)).into_iter().flat_map(find_addresses) {
            self.by_address.remove(&(ip, key.clone()));
        }
    }

    fn remove_unreadable(&mut self, kind: Kind, key: &ObjectKey) {
        if self.unreadable.get_mut(&kind).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
            self.unreadable.remove(&kind);
        }
    }
}

fn find_addresses(unread: &UnreadObject) -> impl Iterator<Item = IpAddr> {
    unread.unsimulated.iter().filter_map(UnsimulatedField::address)
}

impl Index {
    /// Returns the first Service that has this address in `externalIPs` or from a load balancer, and this port.
    pub(crate) fn find_exposed_service(&self, Endpoint { ip, port }: Endpoint) -> Option<&ObjectKey> {
        self.services_exposed_at(ip).find(|service| service.port(port).is_some()).map(|service| &service.key)
    }

    fn services_exposed_at(&self, ip: IpAddr) -> impl Iterator<Item = &Arc<RegistryService>> {
        let first = (ip, ObjectKey { namespace: Name::default(), name: Name::default() });
        let keys = self.unread.by_address.range(first..).take_while(move |(own, _)| *own == ip);
        keys.filter_map(|(_, key)| self.service(key))
    }

    /// Returns the Service of a gateway behind the address of a load balancer, preferably one with the port.
    pub fn find_balanced_gateway(&self, Endpoint { ip, port }: Endpoint) -> Option<&Arc<RegistryService>> {
        let service = self.services_exposed_at(ip).min_by_key(|service| service.port(port).is_none())?;
        let mut pods = self.pods_in(&service.key.namespace).filter(|_| !service.selector.is_empty());
        pods.any(|pod| pod.is_gateway() && service.selector.selects(&pod.labels)).then_some(service)
    }

    /// Returns whether kube-proxy itself forwards a pod's call to this external address of a Service. It leaves only
    /// the addresses with `ipMode: Proxy` to the load balancer.
    pub(crate) fn is_forwarded_by_nodes(&self, service: &ObjectKey, ip: IpAddr) -> bool {
        let mut fields = self.left_out_of(Kind::Service, service).into_iter().flat_map(|own| &own.unsimulated);
        fields.any(|own| own.address() == Some(ip) && matches!(&*own.path, "status.loadBalancer" | "spec.externalIPs"))
    }

    /// Returns the addresses at which a Service is reached from outside.
    pub fn load_balancer_addresses(&self, service: &ObjectKey) -> impl Iterator<Item = IpAddr> + use<'_> {
        self.left_out_of(Kind::Service, service)
            .into_iter()
            .flat_map(|own| &own.unsimulated)
            .filter_map(UnsimulatedField::address)
    }

    /// Returns the Service whose load balancer has this DNS name.
    pub fn find_service_by_balancer_name(&self, name: &str) -> Option<&Arc<RegistryService>> {
        let has_name = |field: &UnsimulatedField| {
            field.scope == FieldScope::Address
                && field.subject.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(name))
        };
        let services = self.unread.by_kind.get(&Kind::Service)?.iter();
        self.service(services.filter(|(_, own)| own.unsimulated.iter().any(has_name)).map(|(key, _)| key).min()?)
    }

    /// Returns the objects of this kind with values that could not be read.
    pub fn unread_objects(&self, kind: Kind) -> impl ExactSizeIterator<Item = &UnreadObject> {
        static NONE: BTreeSet<ObjectKey> = BTreeSet::new();
        self.unread.unreadable.get(&kind).unwrap_or(&NONE).iter().map(move |key| &self.unread.by_kind[&kind][key])
    }

    pub(crate) fn has_unread(&self) -> bool {
        !self.unread.unreadable.is_empty()
    }

    /// Returns the unreadable values of an object.
    pub(crate) fn unread_of(&self, kind: Kind, key: &ObjectKey) -> Option<&UnreadObject> {
        self.left_out_of(kind, key).filter(|unread| !unread.values.is_empty())
    }

    /// Returns whether the fact of any object lacks a part.
    pub(crate) fn has_left_out(&self) -> bool {
        !self.unread.by_kind.is_empty()
    }

    /// Returns whether the fact of an object of this kind lacks a part.
    pub(crate) fn has_left_out_kind(&self, kind: Kind) -> bool {
        self.unread.by_kind.contains_key(&kind)
    }

    /// Returns the parts of an object that its fact lacks.
    pub fn left_out_of(&self, kind: Kind, key: &ObjectKey) -> Option<&UnreadObject> {
        self.unread.by_kind.get(&kind)?.get(key)
    }
}

/// The largest number of revisions in `MissingRevisions`. A real mesh has two or three, but the annotations of pods can
/// name any number of revisions.
const MAX_REVISIONS: usize = 20;

/// The revisions whose mesh configuration is unknown, with the number of their pods.
#[derive(Debug, Default)]
pub(super) struct MissingRevisions {
    pods: BTreeMap<Name, usize>,
}

impl MissingRevisions {
    fn add(&mut self, revision: &Name) {
        if let Some(count) = self.pods.get_mut(revision) {
            *count += 1;
        } else if self.pods.len() < MAX_REVISIONS {
            self.pods.insert(revision.clone(), 1);
        }
    }
}

impl Index {
    /// Records the revision of a new pod.
    pub(super) fn add_revision_of(&mut self, pod: &Pod) {
        self.revisions.add_pod(pod);
        if let Some(revision) = self.missing_revision(pod) {
            self.missing_revisions.add(revision);
        }
    }

    /// Reverses `add_revision_of` for a pod that is removed or replaced.
    pub(super) fn remove_revision_of(&mut self, pod: &Pod) {
        self.revisions.remove_pod(pod);
        let Some(revision) = self.missing_revision(pod) else { return };
        if let Some(count) = self.missing_revisions.pods.get_mut(revision) {
            *count -= 1;
            if *count == 0 {
                self.missing_revisions.pods.remove(revision);
            }
        }
    }

    /// Counts the pods again after the revisions have changed.
    pub(super) fn recount_missing_revisions(&mut self) {
        let mut missing = MissingRevisions::default();
        let pods = self.pods.values().flat_map(ObjectMap::iter);
        pods.filter_map(|pod| self.missing_revision(pod)).for_each(|revision| missing.add(revision));
        self.missing_revisions = missing;
    }

    /// Returns the revision of this pod if that revision is unknown. For such a pod, the main revision is used.
    ///
    /// The revision `default` never counts as missing, because the injector and the charts also write this name if the
    /// user has chosen no revision.
    pub(crate) fn missing_revision<'p>(&self, pod: &'p Pod) -> Option<&'p Name> {
        pod.revision().filter(|name| **name != DEFAULT_REVISION && self.revisions.find_injected(name).is_none())
    }

    pub fn count_missing_revisions(&self) -> usize {
        self.missing_revisions.pods.len()
    }

    /// Returns an `UnreadObject` for each missing mesh configuration, so that records can list it like other unreadable
    /// objects.
    pub fn missing_revisions(&self) -> impl Iterator<Item = UnreadObject> {
        let ControlPlane { key: ObjectKey { namespace, .. }, revision: main, .. } = &self.main_revision().istiod;
        let used = name_for_revision("istio", main);
        self.missing_revisions.pods.keys().map(move |revision| {
            // This text starts in mid-sentence, because the output puts "the whole object" in front of it.
            let why = format!(
                "is not read. For pods of revision {revision}, mesh-tracer uses the ConfigMap {used} and treats the mesh's outbound policy as unknown. Add it to the facts, or {revision} to --revisions if that flag is set"
            );
            let value = UnreadValue { field: "the whole object".into(), value: "".into(), why: why.into() };
            UnreadObject { object: format!("ConfigMap {namespace}/istio-{revision}").into(), values: vec![value], ..UnreadObject::default() }
        })
    }
}
