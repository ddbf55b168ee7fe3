//! The maps that the index is built from: by key, by namespace, and by IP address. `mesh::hosts` has the map by host.

use super::selectors::{Candidates, SelectorTables};
use crate::mesh::facts::{
    AuthorizationPolicy, BackendTlsPolicy, DestinationRule, EndpointSlice, EnvoyFilter, ExternalWorkload, Gateway,
    GatewayClass, Ingress, IstioGateway, Labels, ListenerSet, ObjectKey, PeerAuthentication, Pod, ProxyConfig,
    ReferenceGrant, RequestAuthentication, SecretName, Sidecar, Timestamp, VirtualService, WasmPlugin,
};
use crate::mesh::registry::RegistryService;
use crate::net::Name;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use rustc_hash::{FxBuildHasher, FxHashMap as HashMap};
use std::hash::BuildHasher;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

/// An object with a namespace and name.
pub(crate) trait HasKey {
    fn key(&self) -> &ObjectKey;
}

/// Objects by key. The key is read from the object itself, so that an entry takes only one pointer.
#[derive(Debug)]
pub(super) struct ObjectMap<T> {
    objects: HashTable<Arc<T>>,
}

impl<T: HasKey> ObjectMap<T> {
    pub(super) fn get(&self, key: &ObjectKey) -> Option<&Arc<T>> {
        self.objects.find(hash(key), |known| known.key() == key)
    }

    /// Adds an object. Returns the previous object with the same key.
    pub(super) fn insert(&mut self, object: Arc<T>) -> Option<Arc<T>> {
        let key = object.key();
        match self.objects.entry(hash(key), |known| known.key() == key, |known| hash(known.key())) {
            Entry::Occupied(mut known) => Some(mem::replace(known.get_mut(), object)),
            Entry::Vacant(entry) => {
                entry.insert(object);
                None
            }
        }
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) -> Option<Arc<T>> {
        let known = self.objects.find_entry(hash(key), |known| known.key() == key).ok()?;
        Some(known.remove().0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.objects.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.objects.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }
}

impl<T> Default for ObjectMap<T> {
    fn default() -> Self {
        Self { objects: HashTable::new() }
    }
}

fn hash(key: &ObjectKey) -> u64 {
    FxBuildHasher.hash_one(key)
}

macro_rules! implement_key {
    ($($kind:ident),*) => { $(impl HasKey for $kind {
        fn key(&self) -> &ObjectKey {
            &self.key
        }
    })* };
}

implement_key!(
    AuthorizationPolicy,
    DestinationRule,
    EndpointSlice,
    EnvoyFilter,
    ExternalWorkload,
    PeerAuthentication,
    Pod,
    RegistryService,
    RequestAuthentication,
    Sidecar,
    VirtualService,
    WasmPlugin,
    BackendTlsPolicy,
    ProxyConfig,
    IstioGateway,
    Gateway,
    ListenerSet,
    GatewayClass,
    ReferenceGrant,
    Ingress,
    SecretName
);

/// Objects by namespace, the oldest first. As in Istio, objects of the same age are sorted by name.
#[derive(Debug)]
pub(super) struct NamespaceMap<T> {
    by_namespace: HashMap<Name, Vec<Arc<T>>>,
    by_key: ObjectMap<T>,
    selectors: SelectorTables,
}

/// An object with a creation time. If several objects of a kind apply, the oldest wins.
pub(crate) trait HasCreationTime: HasKey {
    fn created(&self) -> Timestamp;

    /// Returns a sort key that puts the oldest object first, like `model.sortConfigByCreationTime` in Istio.
    fn creation_order(&self) -> (Timestamp, &str, &str) {
        (self.created(), &self.key().name, &self.key().namespace)
    }
}

impl<T> Default for NamespaceMap<T> {
    fn default() -> Self {
        Self { by_namespace: HashMap::default(), by_key: ObjectMap::default(), selectors: SelectorTables::default() }
    }
}

impl<T: HasCreationTime + PartialEq + Clone> NamespaceMap<T> {
    /// Adds or replaces an object. Returns the new object and the replaced one, or `None` if nothing changed.
    pub(super) fn upsert(&mut self, object: &T) -> Option<(Arc<T>, Option<Arc<T>>)> {
        if self.contains(object) {
            return None;
        }
        let object = Arc::new(object.clone());
        let replaced = self.by_key.insert(Arc::clone(&object));
        self.selectors.forget(&object.key().namespace);
        let objects = self.by_namespace.entry(object.key().namespace.clone()).or_default();
        let position = find_position(objects, &object);
        match replaced.as_deref() {
            Some(old) if old.created() == object.created() => objects[position] = Arc::clone(&object),
            old => {
                objects.insert(position, Arc::clone(&object));
                if let Some(old) = old {
                    objects.remove(find_position(objects, old));
                }
            }
        }
        Some((object, replaced))
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) -> Option<Arc<T>> {
        let removed = self.by_key.remove(key)?;
        self.selectors.forget(&key.namespace);
        let objects = self.by_namespace.get_mut(&key.namespace)?;
        objects.remove(find_position(objects, &removed));
        if objects.is_empty() {
            self.by_namespace.remove(&key.namespace);
        }
        Some(removed)
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<&Arc<T>> {
        self.by_key.get(key)
    }

    /// Returns whether the map contains exactly this object.
    pub(super) fn contains(&self, object: &T) -> bool {
        self.get(object.key()).is_some_and(|known| **known == *object)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.by_namespace.values().flatten().map(|object| object.key())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.by_namespace.values().flatten()
    }

    pub(super) fn in_namespace(&self, namespace: &str) -> &[Arc<T>] {
        self.by_namespace.get(namespace).map_or(&[], |objects| objects)
    }

    pub(super) fn find_candidates(
        &self,
        namespace: &str,
        labels: &Labels,
        selector_of: fn(&T) -> Option<&Labels>,
    ) -> Candidates<'_, T> {
        self.selectors.find((namespace, self.in_namespace(namespace)), labels, selector_of)
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }
}

/// Returns the position that an object has, or would have, among objects that are sorted by age.
fn find_position<T: HasCreationTime>(objects: &[Arc<T>], object: &T) -> usize {
    objects.partition_point(|known| known.creation_order() < object.creation_order())
}

macro_rules! implement_creation_time {
    ($($kind:ident),*) => { $(impl HasCreationTime for $kind {
        fn created(&self) -> Timestamp {
            self.created
        }
    })* };
}

implement_creation_time!(
    PeerAuthentication,
    DestinationRule,
    Sidecar,
    VirtualService,
    IstioGateway,
    Gateway,
    ListenerSet,
    BackendTlsPolicy
);

macro_rules! implement_order_by_name {
    ($($kind:ident),*) => { $(impl HasCreationTime for $kind {
        /// Returns the same time for all objects, because nothing depends on their age.
        fn created(&self) -> Timestamp {
            Timestamp::default()
        }
    })* };
}

implement_order_by_name!(
    AuthorizationPolicy,
    EnvoyFilter,
    ExternalWorkload,
    RequestAuthentication,
    WasmPlugin,
    ProxyConfig,
    GatewayClass,
    ReferenceGrant,
    Ingress,
    SecretName
);

/// Values by IP address. IPv4-mapped addresses count as IPv4 (trap 11 in `docs/kernel.md`).
///
/// IPv4 has a table of its own, so that its entries need no space for an IPv6 address.
#[derive(Debug)]
pub(super) struct IpMap<V> {
    v4: HashMap<u32, V>,
    v6: HashMap<u128, V>,
}

impl<V> IpMap<V> {
    pub(super) fn get(&self, ip: IpAddr) -> Option<&V> {
        match ip.to_canonical() {
            IpAddr::V4(ip) => self.v4.get(&ip.to_bits()),
            IpAddr::V6(ip) => self.v6.get(&ip.to_bits()),
        }
    }

    pub(super) fn get_mut(&mut self, ip: IpAddr) -> Option<&mut V> {
        match ip.to_canonical() {
            IpAddr::V4(ip) => self.v4.get_mut(&ip.to_bits()),
            IpAddr::V6(ip) => self.v6.get_mut(&ip.to_bits()),
        }
    }

    pub(super) fn insert(&mut self, ip: IpAddr, value: V) {
        match ip.to_canonical() {
            IpAddr::V4(ip) => self.v4.insert(ip.to_bits(), value),
            IpAddr::V6(ip) => self.v6.insert(ip.to_bits(), value),
        };
    }

    pub(super) fn remove(&mut self, ip: IpAddr) {
        match ip.to_canonical() {
            IpAddr::V4(ip) => self.v4.remove(&ip.to_bits()),
            IpAddr::V6(ip) => self.v6.remove(&ip.to_bits()),
        };
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut V) -> bool) {
        self.v4.retain(|_, value| keep(value));
        self.v6.retain(|_, value| keep(value));
    }
}

impl<V: Default> IpMap<V> {
    pub(super) fn or_default(&mut self, ip: IpAddr) -> &mut V {
        match ip.to_canonical() {
            IpAddr::V4(ip) => self.v4.entry(ip.to_bits()).or_default(),
            IpAddr::V6(ip) => self.v6.entry(ip.to_bits()).or_default(),
        }
    }
}

impl<V> Default for IpMap<V> {
    fn default() -> Self {
        Self { v4: HashMap::default(), v6: HashMap::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl HasKey for (ObjectKey, u32) {
        fn key(&self) -> &ObjectKey {
            &self.0
        }
    }

    #[test]
    fn keeps_one_object_for_each_key() {
        let key = |name: u32| ObjectKey { namespace: "shop".into(), name: name.to_string().into() };
        let mut objects = ObjectMap::default();
        for name in 0..1000 {
            assert!(objects.insert(Arc::new((key(name), 1))).is_none());
        }
        assert_eq!(objects.insert(Arc::new((key(7), 2))).map(|replaced| replaced.1), Some(1));
        assert_eq!(objects.get(&key(7)).map(|known| known.1), Some(2));
        assert_eq!(objects.remove(&key(7)).map(|removed| removed.1), Some(2));
        assert!(objects.get(&key(7)).is_none() && objects.remove(&key(7)).is_none());
        assert_eq!((objects.len(), objects.iter().count()), (999, 999));
    }

    #[test]
    fn trap_11_treats_a_mapped_address_as_ipv4() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let mut map = IpMap::default();
        map.insert(ip("10.0.0.1"), "four");
        // `::a00:1` has the same number as 10.0.0.1, but it is an IPv6 address.
        map.insert(ip("::a00:1"), "six");
        assert_eq!(map.get(ip("::ffff:10.0.0.1")), Some(&"four"));
        assert_eq!(map.get(ip("::a00:1")), Some(&"six"));
        map.remove(ip("::ffff:10.0.0.1"));
        assert_eq!((map.get(ip("10.0.0.1")), map.get(ip("::a00:1"))), (None, Some(&"six")));
    }
}
