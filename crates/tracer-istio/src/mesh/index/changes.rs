//! Applies changes to the index, either permanently or temporarily (see [`Trial`]), and takes them back.
//!
//! Most `match`es over [`Kind`] and [`Fact`] are here. A new kind of object needs an arm in each of them.

use super::maps::{HasCreationTime, ObjectMap};
use super::on_demand::remove_pod;
use super::{Index, MAX_PUSH_DELAY};
use crate::mesh::facts::{
    Delta, DestinationRule, ExportTo, Fact, GatewayRoute, Kind, ObjectKey, OnDemandChange, Pod, RouteParentKind,
    UnreadObject,
};
use crate::mesh::hosts::{SharedObjects, resolve_short_name};
use crate::mesh::registry::RegistryService;
use crate::net::{Ktime, Name};
use rustc_hash::FxHashMap as HashMap;
use std::collections::VecDeque;
use std::hash::Hash;
use std::ops::Deref;
use std::sync::Arc;

impl Index {
    /// Applies a change. Returns whether anything changed.
    pub(super) fn apply_delta(&mut self, at: Ktime, delta: &Delta) -> bool {
        match delta {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => self.upsert(at, fact),
            Delta::Remove(kind, key) => self.remove(at, *kind, key),
            Delta::Synced(kind) => {
                let before = self.synced;
                self.synced |= 1 << *kind as u32;
                self.synced != before
            }
            Delta::OnDemand(change) => self.apply_on_demand(at, change),
        }
    }

    /// Adds or replaces an object. Returns whether anything changed.
    pub(super) fn upsert(&mut self, at: Ktime, fact: &Fact) -> bool {
        match fact {
            Fact::Namespace(namespace) => insert_if_changed(&mut self.namespaces, &namespace.name, namespace),
            Fact::MeshConfig(config) => {
                self.missing_revisions.remove(&config.revision);
                insert_if_changed(&mut self.mesh_configs, &config.revision, config) && self.remerge_delegates()
            }
            Fact::Node(node) => {
                if self.nodes.get(&node.name) == Some(node) {
                    return false;
                }
                self.remove_node(&node.name);
                self.addresses.add_node(node);
                self.nodes.insert(node.name.clone(), node.clone());
                true
            }
            Fact::Pod(pod) => self.upsert_pod(at, pod),
            Fact::Service(service) => self.services.upsert_service(service, &mut self.interner),
            Fact::ServiceEntry(entry) => {
                let changed = self.services.upsert_entry(entry);
                changed && self.relink_gateway_routes(&entry.key)
            }
            Fact::EndpointSlice(slice) => self.slices.upsert(slice, &mut self.interner, &self.pods),
            Fact::PeerAuthentication(policy) => self.peer_authentications.upsert(policy).is_some(),
            Fact::Sidecar(sidecar) => self.sidecars.upsert(sidecar).is_some(),
            Fact::ControlPlane(istiod) => insert_if_changed(&mut self.control_planes, &istiod.revision, istiod),
            Fact::WorkloadEntry(workload) => self.external_workloads.upsert(workload),
            Fact::AuthorizationPolicy(policy) => self.authorization_policies.upsert(policy).is_some(),
            Fact::RequestAuthentication(policy) => self.request_authentications.upsert(policy).is_some(),
            Fact::EnvoyFilter(filter) => self.envoy_filters.upsert(filter).is_some(),
            Fact::WasmPlugin(plugin) => self.wasm_plugins.upsert(plugin).is_some(),
            Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
                let entry_hosts = |key: &ObjectKey| self.services.entry_hosts(key);
                self.virtual_services.upsert_gateway_route(fact.kind(), route, entry_hosts)
            }
            Fact::DestinationRule(rule) => {
                let Some((rule, replaced)) = self.destination_rules.upsert(rule) else { return false };
                if let Some(replaced) = &replaced {
                    self.unlink_rule(replaced);
                }
                let host = resolve_short_name(&rule.host, &rule.key.namespace);
                let hosts = self.rules_by_host.entry(rule.key.namespace.clone()).or_default();
                hosts.insert(&host, &rule, |a, b| a.creation_order() < b.creation_order());
                true
            }
            Fact::VirtualService(service) => {
                self.virtual_services.upsert(service, &self.default_virtual_service_export())
            }
        }
    }

    /// Removes an object. Returns whether anything changed.
    pub(super) fn remove(&mut self, at: Ktime, kind: Kind, key: &ObjectKey) -> bool {
        match kind {
            Kind::Namespace => self.namespaces.remove(&key.name).is_some(),
            Kind::MeshConfig => {
                let existed = self.mesh_configs.remove(&key.name).is_some();
                if existed {
                    self.recount_revision(&key.name);
                }
                existed && self.remerge_delegates()
            }
            Kind::Node => self.remove_node(&key.name),
            Kind::Pod => {
                let Some(pod) = remove_pod(&mut self.pods, key) else { return false };
                self.remove_revision_of(&pod);
                self.typical_clients.forget();
                self.addresses.release(at, &pod, None);
                true
            }
            Kind::Service => self.services.remove_service(key),
            Kind::ServiceEntry => self.services.remove_entry(key) && self.relink_gateway_routes(key),
            Kind::EndpointSlice => self.slices.remove(key),
            Kind::PeerAuthentication => self.peer_authentications.remove(key).is_some(),
            Kind::Sidecar => self.sidecars.remove(key).is_some(),
            Kind::ControlPlane => self.control_planes.remove(&key.name).is_some(),
            Kind::WorkloadEntry => self.external_workloads.remove(key),
            Kind::AuthorizationPolicy => self.authorization_policies.remove(key).is_some(),
            Kind::RequestAuthentication => self.request_authentications.remove(key).is_some(),
            Kind::EnvoyFilter => self.envoy_filters.remove(key).is_some(),
            Kind::WasmPlugin => self.wasm_plugins.remove(key).is_some(),
            Kind::HTTPRoute | Kind::GRPCRoute | Kind::TCPRoute | Kind::TLSRoute => {
                let entry_hosts = |key: &ObjectKey| self.services.entry_hosts(key);
                self.virtual_services.remove_gateway_route(kind, key, entry_hosts)
            }
            Kind::DestinationRule => {
                self.destination_rules.remove(key).inspect(|rule| self.unlink_rule(rule)).is_some()
            }
            Kind::VirtualService => self.virtual_services.remove(key, &self.default_virtual_service_export()),
        }
    }

    fn upsert_pod(&mut self, at: Ktime, pod: &Pod) -> bool {
        let known = self.known_pod(&pod.key).cloned();
        if known.as_deref() == Some(pod) {
            return false;
        }
        if let Some(known) = known {
            // If the uid differs, `pod` is a new pod that reuses the name. The old pod no longer exists, and releases
            // all its addresses.
            self.addresses.release(at, &known, (known.uid == pod.uid).then_some(pod));
            self.remove_revision_of(&known);
        }
        let synced = self.is_watched(&pod.key.namespace, &pod.node);
        let mut pod = pod.clone();
        let name = pod.ips.iter().find_map(|ip| self.slices.find_pod_name(&pod.key.namespace, &pod.key.name, *ip));
        self.interner.intern_pod(&mut pod, name.cloned());
        self.add_revision_of(&pod);
        let pod = Arc::new(pod);
        self.addresses.assign(at, &pod, synced);
        self.typical_clients.forget();
        self.pods.entry(pod.key.namespace.clone()).or_default().insert(pod);
        true
    }

    fn remove_node(&mut self, name: &Name) -> bool {
        self.nodes.remove(name).inspect(|node| self.addresses.remove_node(node)).is_some()
    }

    fn unlink_rule(&mut self, rule: &Arc<DestinationRule>) {
        let namespace = &rule.key.namespace;
        if let Some(hosts) = self.rules_by_host.get_mut(namespace) {
            hosts.remove(&resolve_short_name(&rule.host, namespace), rule);
        }
    }

    /// Merges the routes of all delegate VirtualServices again into the VirtualServices that refer to them. This is
    /// needed when the mesh configuration changes, because its default `exportTo` decides which delegates are visible.
    fn remerge_delegates(&mut self) -> bool {
        self.virtual_services.remerge(None, &self.default_virtual_service_export());
        true
    }

    /// Updates the hosts of the Gateway API routes whose parent is this ServiceEntry.
    fn relink_gateway_routes(&mut self, entry: &ObjectKey) -> bool {
        let parent = (RouteParentKind::ServiceEntry, entry.clone());
        self.virtual_services.relink_parent(&parent, |key| self.services.entry_hosts(key));
        true
    }

    fn default_virtual_service_export(&self) -> ExportTo {
        self.mesh_config(None).default_virtual_service_export_to.clone()
    }
}

fn insert_if_changed<K: Hash + Eq + Clone, V: PartialEq + Clone>(map: &mut HashMap<K, V>, key: &K, value: &V) -> bool {
    map.get(key) != Some(value) && {
        map.insert(key.clone(), value.clone());
        true
    }
}

impl Index {
    /// Returns whether the index already contains this change. For example, a relist reports every object again, and
    /// this function returns `true` for the objects that did not change.
    pub fn is_applied(&self, delta: &Delta) -> bool {
        match delta {
            Delta::Upsert(fact) => self.contains_fact(fact) && self.has_unread_values(fact, &[]),
            Delta::UpsertPartly(fact, unread) => {
                self.contains_fact(fact) && self.has_unread_values(fact, &unread.values)
            }
            Delta::Remove(kind, key) => !self.has_object(*kind, key),
            Delta::Synced(kind) => self.is_synced(*kind),
            Delta::OnDemand(OnDemandChange::NamespaceKnown(namespace)) => self.is_namespace_known(namespace),
            Delta::OnDemand(_) => false,
        }
    }

    /// Returns whether the index contains exactly this object.
    fn contains_fact(&self, fact: &Fact) -> bool {
        match fact {
            Fact::Namespace(namespace) => self.namespaces.get(&namespace.name) == Some(namespace),
            Fact::MeshConfig(config) => self.mesh_configs.get(&config.revision) == Some(config),
            Fact::Node(node) => self.nodes.get(&node.name) == Some(node),
            Fact::Pod(pod) => self.known_pod(&pod.key).is_some_and(|known| **known == *pod),
            Fact::Service(service) => self.services.contains_service(service),
            Fact::ServiceEntry(entry) => self.services.contains_entry(entry),
            Fact::EndpointSlice(slice) => self.slices.get(&slice.key).is_some_and(|known| **known == *slice),
            Fact::PeerAuthentication(policy) => self.peer_authentications.contains(policy),
            Fact::Sidecar(sidecar) => self.sidecars.contains(sidecar),
            Fact::ControlPlane(istiod) => self.control_planes.get(&istiod.revision) == Some(istiod),
            Fact::WorkloadEntry(workload) => self.external_workloads.contains(workload),
            Fact::AuthorizationPolicy(policy) => self.authorization_policies.contains(policy),
            Fact::RequestAuthentication(policy) => self.request_authentications.contains(policy),
            Fact::EnvoyFilter(filter) => self.envoy_filters.contains(filter),
            Fact::WasmPlugin(plugin) => self.wasm_plugins.contains(plugin),
            Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
                self.virtual_services.gateway_route(fact.kind(), &route.key).is_some_and(|known| **known == *route)
            }
            Fact::DestinationRule(rule) => self.destination_rules.contains(rule),
            Fact::VirtualService(service) => self.virtual_services.contains(service),
        }
    }

    pub(crate) fn has_object(&self, kind: Kind, key: &ObjectKey) -> bool {
        match kind {
            Kind::Namespace => self.namespaces.contains_key(&key.name),
            Kind::MeshConfig => self.mesh_configs.contains_key(&key.name),
            Kind::Node => self.nodes.contains_key(&key.name),
            Kind::Pod => self.known_pod(key).is_some(),
            Kind::Service => self.services.service(key).is_some(),
            Kind::ServiceEntry => self.services.has_entry(key),
            Kind::EndpointSlice => self.slices.get(key).is_some(),
            Kind::PeerAuthentication => self.peer_authentications.get(key).is_some(),
            Kind::Sidecar => self.sidecars.get(key).is_some(),
            Kind::ControlPlane => self.control_planes.contains_key(&key.name),
            Kind::WorkloadEntry => self.external_workloads.get(key).is_some(),
            Kind::AuthorizationPolicy => self.authorization_policies.get(key).is_some(),
            Kind::RequestAuthentication => self.request_authentications.get(key).is_some(),
            Kind::EnvoyFilter => self.envoy_filters.get(key).is_some(),
            Kind::WasmPlugin => self.wasm_plugins.get(key).is_some(),
            Kind::HTTPRoute | Kind::GRPCRoute | Kind::TCPRoute | Kind::TLSRoute => {
                self.virtual_services.gateway_route(kind, key).is_some()
            }
            Kind::DestinationRule => self.destination_rules.get(key).is_some(),
            Kind::VirtualService => self.virtual_services.get(key).is_some(),
        }
    }

    /// Returns the keys of all objects of this kind, as `Delta::Remove` uses them.
    pub fn keys(&self, kind: Kind) -> Vec<ObjectKey> {
        let cluster_scoped = |name: &Name| ObjectKey { namespace: "".into(), name: name.clone() };
        match kind {
            Kind::Namespace => self.namespaces.keys().map(cluster_scoped).collect(),
            Kind::MeshConfig => self.mesh_configs.keys().map(cluster_scoped).collect(),
            Kind::Node => self.nodes.keys().map(cluster_scoped).collect(),
            Kind::Pod => self.pods.values().flat_map(ObjectMap::iter).map(|pod| pod.key.clone()).collect(),
            Kind::Service => self.services.service_keys().cloned().collect(),
            Kind::ServiceEntry => self.services.entry_keys().cloned().collect(),
            Kind::EndpointSlice => self.slices.keys().cloned().collect(),
            Kind::PeerAuthentication => self.peer_authentications.keys().cloned().collect(),
            Kind::Sidecar => self.sidecars.keys().cloned().collect(),
            Kind::ControlPlane => self.control_planes.keys().map(cluster_scoped).collect(),
            Kind::WorkloadEntry => self.external_workloads.keys().cloned().collect(),
            Kind::AuthorizationPolicy => self.authorization_policies.keys().cloned().collect(),
            Kind::RequestAuthentication => self.request_authentications.keys().cloned().collect(),
            Kind::EnvoyFilter => self.envoy_filters.keys().cloned().collect(),
            Kind::WasmPlugin => self.wasm_plugins.keys().cloned().collect(),
            Kind::HTTPRoute | Kind::GRPCRoute | Kind::TCPRoute | Kind::TLSRoute => {
                self.virtual_services.gateway_route_keys(kind).cloned().collect()
            }
            Kind::DestinationRule => self.destination_rules.keys().cloned().collect(),
            Kind::VirtualService => self.virtual_services.keys().cloned().collect(),
        }
    }
}

/// An index with temporary changes, which are taken back when the `Trial` is dropped. Dropping it also restores the
/// index's change counter, `generation`, because a different value would invalidate all cached simulations.
#[derive(Debug)]
pub struct Trial<'i> {
    index: &'i mut Index,
    generation: u64,
    /// For each change of the trial, how to take it back. The last entry is applied first.
    undo: Vec<Undo>,
}

/// A change that takes back another one.
#[derive(Debug)]
enum Undo {
    Delta(Ktime, Delta),
    /// Restores a ServiceEntry from its [`RegistryService`]s, because the index does not keep the original
    /// `Fact::ServiceEntry`.
    ServiceEntry(ObjectKey, SharedObjects<RegistryService>, Option<UnreadObject>),
}

impl Index {
    pub(crate) fn trial(&mut self) -> Trial<'_> {
        Trial { generation: self.generation, index: self, undo: Vec::new() }
    }
}

impl Trial<'_> {
    /// Adds or replaces an object. The caller must not change the uid or the addresses of a pod, because a trial cannot
    /// undo such a change. The index keeps a history of the pods that have had each address, and a new entry would stay
    /// in this history after the trial.
    pub(crate) fn apply(&mut self, at: Ktime, fact: &Fact) {
        self.remember(at, fact.kind(), &fact.key());
        self.index.unread.clear(fact.kind(), || fact.key());
        self.index.upsert(at, fact);
    }

    /// Removes an object. Returns whether it existed.
    pub(crate) fn remove(&mut self, at: Ktime, kind: Kind, key: &ObjectKey) -> bool {
        self.remember(at, kind, key);
        self.index.unread.clear(kind, || key.clone());
        self.index.remove(at, kind, key)
    }

    /// Starts a trial on top of this one.
    pub(crate) fn nested(&mut self) -> Trial<'_> {
        self.index.trial()
    }

    /// Takes back a permanent change for the duration of the trial. `at` is the time of that change, and `undo` is the
    /// delta that reverses it.
    fn undo_change(&mut self, at: Ktime, undo: &Delta) {
        match undo {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => self.remember(at, fact.kind(), &fact.key()),
            Delta::Remove(kind, key) => self.remember(at, *kind, key),
            Delta::Synced(_) | Delta::OnDemand(_) => return,
        }
        self.index.apply(at, undo);
    }

    /// Records how to restore the current state of an object.
    fn remember(&mut self, at: Ktime, kind: Kind, key: &ObjectKey) {
        let entry = (kind == Kind::ServiceEntry).then(|| self.index.services.entry(key).cloned()).flatten();
        self.undo.push(match entry {
            Some(entry) => Undo::ServiceEntry(key.clone(), entry, self.index.unread_of(kind, key).cloned()),
            None => Undo::Delta(at, self.index.undo_delta(kind, key)),
        });
    }

    /// Returns the number of changes so far. Pass it to `revert_to` to return to the current state later.
    pub(crate) fn change_count(&self) -> usize {
        self.undo.len()
    }

    /// Takes back all changes that were made since `change_count` returned `point`.
    pub(crate) fn revert_to(&mut self, point: usize) {
        for undo in self.undo.drain(point..).rev() {
            match undo {
                Undo::ServiceEntry(key, entry, unread) => {
                    if let Some(unread) = &unread {
                        self.index.unread.set(Kind::ServiceEntry, key.clone(), unread);
                    }
                    self.index.services.restore_entry(&key, entry);
                    self.index.relink_gateway_routes(&key);
                }
                Undo::Delta(at, delta) => {
                    self.index.apply(at, &delta);
                    if let Some(Fact::Pod(pod)) = delta.fact() {
                        self.index.addresses.undo_release(pod);
                    }
                }
            }
        }
    }

    /// Returns an object as it was before the trial. Returns `None` if the object is new, or if the trial did not
    /// change it. For a ServiceEntry, the result is always `None`.
    pub(crate) fn original(&self, object: &Fact) -> Option<Fact> {
        let (kind, key) = (object.kind(), object.key());
        let first = self.undo.iter().find_map(|undo| match undo {
            Undo::Delta(_, Delta::Remove(removed, removed_key)) if *removed == kind && *removed_key == key => {
                Some(None)
            }
            Undo::Delta(_, delta) => {
                delta.fact().filter(|fact| fact.kind() == kind && fact.key() == key).map(|fact| Some(Fact::clone(fact)))
            }
            Undo::ServiceEntry(..) => None,
        });
        first.flatten()
    }
}

impl Deref for Trial<'_> {
    type Target = Index;

    fn deref(&self) -> &Index {
        self.index
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        self.revert_to(0);
        self.index.generation = self.generation;
    }
}

impl Index {
    /// Returns a delta that, if applied later, puts an object back into its current state.
    pub(crate) fn undo_delta(&self, kind: Kind, key: &ObjectKey) -> Delta {
        let known = match kind {
            Kind::Namespace => self.namespaces.get(&key.name).cloned().map(Fact::Namespace),
            Kind::Node => self.nodes.get(&key.name).cloned().map(Fact::Node),
            Kind::Pod => self.known_pod(key).map(|pod| Fact::Pod(clone_object(pod))),
            Kind::Service => self.service(key).and_then(|service| service.to_service()).map(Fact::Service),
            Kind::EndpointSlice => self.slices.get(key).map(|slice| Fact::EndpointSlice(clone_object(slice))),
            Kind::MeshConfig => self.mesh_configs.get(&key.name).cloned().map(Fact::MeshConfig),
            Kind::PeerAuthentication => {
                self.peer_authentications.get(key).map(|policy| Fact::PeerAuthentication(clone_object(policy)))
            }
            Kind::DestinationRule => {
                self.destination_rules.get(key).map(|rule| Fact::DestinationRule(clone_object(rule)))
            }
            Kind::Sidecar => self.sidecars.get(key).map(|sidecar| Fact::Sidecar(clone_object(sidecar))),
            Kind::VirtualService => {
                self.virtual_services.get(key).map(|service| Fact::VirtualService(clone_object(service)))
            }
            Kind::AuthorizationPolicy => {
                self.authorization_policies.get(key).map(|policy| Fact::AuthorizationPolicy(clone_object(policy)))
            }
            Kind::ControlPlane => self.control_planes.get(&key.name).cloned().map(Fact::ControlPlane),
            Kind::WorkloadEntry => {
                self.external_workloads.get(key).map(|workload| Fact::WorkloadEntry(clone_object(workload)))
            }
            Kind::RequestAuthentication => {
                self.request_authentications.get(key).map(|policy| Fact::RequestAuthentication(clone_object(policy)))
            }
            Kind::EnvoyFilter => self.envoy_filters.get(key).map(|filter| Fact::EnvoyFilter(clone_object(filter))),
            Kind::WasmPlugin => self.wasm_plugins.get(key).map(|plugin| Fact::WasmPlugin(clone_object(plugin))),
            Kind::HTTPRoute => self.gateway_route(kind, key).map(Fact::HTTPRoute),
            Kind::GRPCRoute => self.gateway_route(kind, key).map(Fact::GRPCRoute),
            Kind::TCPRoute => self.gateway_route(kind, key).map(Fact::TCPRoute),
            Kind::TLSRoute => self.gateway_route(kind, key).map(Fact::TLSRoute),
            // The index does not keep the original `Fact::ServiceEntry`, only the `RegistryService`s made from it.
            // `Trial` restores a ServiceEntry from these services instead.
            Kind::ServiceEntry => None,
        };
        match (known.map(Box::new), self.unread_of(kind, key)) {
            (None, _) => Delta::Remove(kind, key.clone()),
            (Some(fact), None) => Delta::Upsert(fact),
            (Some(fact), Some(unread)) => Delta::UpsertPartly(fact, unread.clone()),
        }
    }

    fn gateway_route(&self, kind: Kind, key: &ObjectKey) -> Option<GatewayRoute> {
        self.virtual_services.gateway_route(kind, key).map(clone_object)
    }
}

fn clone_object<T: Clone>(shared: &Arc<T>) -> T {
    T::clone(shared)
}

/// The latest changes of Istio's configuration. Until istiod has pushed a change, proxies use the previous
/// configuration.
#[derive(Debug, Default)]
pub struct ConfigHistory {
    /// The time of each change, and the delta that reverses the change. The entries are in chronological order.
    changes: VecDeque<(Ktime, Delta)>,
}

/// The largest number of changes that a `ConfigHistory` keeps. This limit bounds the memory use if a controller
/// rewrites objects all the time.
const MAX_CHANGES: usize = 256;

impl ConfigHistory {
    /// Records a change that is about to be applied. Ignores the objects that mesh-tracer gets when it first lists a
    /// kind. They existed before mesh-tracer started, so the proxies already have them.
    pub fn record(&mut self, index: &Index, at: Ktime, delta: &Delta) {
        let (kind, key) = match delta {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => (fact.kind(), fact.key()),
            Delta::Remove(kind, key) => (*kind, key.clone()),
            Delta::Synced(_) | Delta::OnDemand(_) => return,
        };
        if !is_configuration(kind) || !index.is_synced(kind) {
            return;
        }
        let is_outdated = |(changed, _): &(Ktime, Delta)| at.since(*changed) > 2 * MAX_PUSH_DELAY;
        while self.changes.len() >= MAX_CHANGES || self.changes.front().is_some_and(is_outdated) {
            self.changes.pop_front();
        }
        self.changes.push_back((at, index.undo_delta(kind, &key)));
    }

    /// Returns the index with the configuration that proxies may still have had at the time `since`. This takes back
    /// all changes after `since`. It also takes back the changes made less than `MAX_PUSH_DELAY` before `since`,
    /// because istiod may not have pushed them by then. Returns `None` if there is nothing to take back.
    pub fn before<'i>(&self, index: &'i mut Index, since: Ktime) -> Option<Trial<'i>> {
        let is_recent = |changed: Ktime| changed >= since || since.since(changed) < MAX_PUSH_DELAY;
        let mut recent = self.changes.iter().rev().take_while(|(changed, _)| is_recent(*changed)).peekable();
        recent.peek()?;
        let mut trial = index.trial();
        recent.for_each(|(changed, undo)| trial.undo_change(*changed, undo));
        Some(trial)
    }
}

/// Returns whether `ConfigHistory` records changes of this kind. It records the kinds from which istiod builds the
/// routes and policies of proxies, with these exceptions:
///
/// - Endpoints: istiod pushes them separately and faster.
/// - ServiceEntries: `undo_delta` cannot restore them.
/// - EnvoyFilters and WasmPlugins: their effect is not simulated.
fn is_configuration(kind: Kind) -> bool {
    match kind {
        Kind::Service
        | Kind::MeshConfig
        | Kind::PeerAuthentication
        | Kind::DestinationRule
        | Kind::Sidecar
        | Kind::VirtualService
        | Kind::HTTPRoute
        | Kind::GRPCRoute
        | Kind::TCPRoute
        | Kind::TLSRoute
        | Kind::RequestAuthentication
        | Kind::AuthorizationPolicy => true,
        Kind::Namespace
        | Kind::Node
        | Kind::Pod
        | Kind::EndpointSlice
        | Kind::ControlPlane
        | Kind::ServiceEntry
        | Kind::WorkloadEntry
        | Kind::EnvoyFilter
        | Kind::WasmPlugin => false,
    }
}
