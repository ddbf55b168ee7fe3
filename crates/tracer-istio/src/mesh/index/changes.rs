//! Applies changes to the index.
//!
//! Most `match`es over [`Kind`] and [`Fact`] are here and in `trial`. A new kind of object needs an arm in each of them.

use super::Index;
use super::maps::{HasCreationTime, ObjectMap};
use super::on_demand::remove_pod;
use crate::mesh::facts::{
    Delta, DestinationRule, ExportTo, Fact, Kind, ObjectKey, OnDemandChange, Pod, RouteParentKind, UnreadObject,
};
use crate::net::{Ktime, Name};
use crate::{gateway_kind, plugin_config, plugin_policy};
use rustc_hash::FxHashMap as HashMap;
use std::hash::Hash;
use std::sync::Arc;

impl Index {
    /// Applies a change. Returns whether anything changed.
    pub(super) fn apply_delta(&mut self, at: Ktime, delta: &Delta) -> bool {
        match delta {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => self.upsert(at, fact),
            Delta::Remove(kind, key) => self.remove(at, *kind, key),
            Delta::Synced(kind) => {
                let before = (self.synced, self.withheld);
                self.synced |= 1 << *kind as u32;
                self.withheld &= !(1 << *kind as u32);
                (self.synced, self.withheld) != before
            }
            Delta::Withheld(kind) => {
                let is_new = !self.is_withheld(*kind);
                self.withheld |= 1 << *kind as u32;
                is_new
            }
            Delta::OnDemand(change) => self.apply_on_demand(at, change),
        }
    }

    /// Adds or replaces an object. Returns whether anything changed.
    pub(super) fn upsert(&mut self, at: Ktime, fact: &Fact) -> bool {
        match fact {
            Fact::Namespace(namespace) => insert_if_changed(&mut self.namespaces, &namespace.name, namespace),
            Fact::MeshConfig(config_map) => {
                let old = self.revisions.config_maps.insert(config_map.key.clone(), config_map.clone());
                old.as_ref() != Some(config_map) && self.update_revisions()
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
            Fact::Service(service) => {
                self.services.upsert_service(service, &self.domain, &mut self.interner)
                    && self.update_service(&service.key)
            }
            Fact::ServiceEntry(entry) => {
                let changed = self.services.upsert_entry(entry);
                changed && self.relink_gateway_routes(&entry.key)
            }
            Fact::EndpointSlice(slice) => self.slices.upsert(slice, &mut self.interner, &self.pods),
            Fact::PeerAuthentication(policy) => self.peer_authentications.upsert(policy).is_some(),
            Fact::Sidecar(sidecar) => self.sidecars.upsert(sidecar).is_some(),
            Fact::ControlPlane(istiod) => {
                let old = self.revisions.deployments.insert(istiod.key.clone(), istiod.clone());
                old.as_ref() != Some(istiod) && self.update_revisions()
            }
            Fact::WorkloadEntry(workload) => self.external_workloads.upsert(workload),
            Fact::AuthorizationPolicy(policy) => self.authorization_policies.upsert(policy).is_some(),
            Fact::RequestAuthentication(policy) => self.request_authentications.upsert(policy).is_some(),
            Fact::EnvoyFilter(filter) => self.envoy_filters.upsert(filter).is_some(),
            Fact::WasmPlugin(plugin) => self.wasm_plugins.upsert(plugin).is_some(),
            Fact::TrafficExtension(plugin) => self.traffic_extensions.upsert(plugin).is_some(),
            Fact::BackendTLSPolicy(policy) => self.backend_tls_policies.upsert(policy).is_some(),
            Fact::ProxyConfig(config) => self.proxy_configs.upsert(config).is_some(),
            gateway_kind!(Fact(_)) => self.gateways.upsert(fact),
            Fact::NetworkPolicy(policy) => {
                self.network_policies.upsert(fact.kind(), &policy.key, std::slice::from_ref(policy))
            }
            plugin_policy!(Fact(policy)) => self.network_policies.upsert(fact.kind(), &policy.key, &policy.parts),
            plugin_config!(Fact(config)) => self.plugins.upsert(fact.kind(), config),
            Fact::RevisionTag(tag) => {
                insert_if_changed(&mut self.revisions.webhooks, &tag.name, tag) && self.update_revisions()
            }
            Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
                let entry_hosts = |key: &ObjectKey| self.services.entry_hosts(key);
                self.virtual_services.upsert_gateway_route(fact.kind(), route, entry_hosts)
            }
            Fact::DestinationRule(rule) => {
                let Some((rule, replaced)) = self.destination_rules.upsert(rule) else { return false };
                if let Some(replaced) = &replaced {
                    self.unlink_rule(replaced);
                }
                self.link_rule(&rule);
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
            Kind::MeshConfig => self.revisions.config_maps.remove(key).is_some() && self.update_revisions(),
            Kind::Node => self.remove_node(&key.name),
            Kind::Pod => {
                let Some(pod) = remove_pod(&mut self.pods, key) else { return false };
                self.pod_groups = None;
                self.remove_revision_of(&pod);
                self.typical_clients.forget();
                self.addresses.release(at, &pod, None);
                true
            }
            Kind::Service => self.services.remove_service(key) && self.update_service(key),
            Kind::ServiceEntry => self.services.remove_entry(key) && self.relink_gateway_routes(key),
            Kind::EndpointSlice => self.slices.remove(key),
            Kind::PeerAuthentication => self.peer_authentications.remove(key).is_some(),
            Kind::Sidecar => self.sidecars.remove(key).is_some(),
            Kind::ControlPlane => self.revisions.deployments.remove(key).is_some() && self.update_revisions(),
            Kind::WorkloadEntry => self.external_workloads.remove(key),
            Kind::AuthorizationPolicy => self.authorization_policies.remove(key).is_some(),
            Kind::RequestAuthentication => self.request_authentications.remove(key).is_some(),
            Kind::EnvoyFilter => self.envoy_filters.remove(key).is_some(),
            Kind::WasmPlugin => self.wasm_plugins.remove(key).is_some(),
            Kind::TrafficExtension => self.traffic_extensions.remove(key).is_some(),
            Kind::BackendTLSPolicy => self.backend_tls_policies.remove(key).is_some(),
            Kind::ProxyConfig => self.proxy_configs.remove(key).is_some(),
            Kind::NetworkPolicy | plugin_policy!(Kind) => self.network_policies.remove(kind, key),
            plugin_config!(Kind) => self.plugins.remove(kind, key),
            gateway_kind!(Kind) => self.gateways.remove(kind, key),
            Kind::RevisionTag => self.revisions.webhooks.remove(&key.name).is_some() && self.update_revisions(),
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
        self.pod_groups = None;
        self.pods.entry(pod.key.namespace.clone()).or_default().insert(pod);
        true
    }

    fn remove_node(&mut self, name: &Name) -> bool {
        self.nodes.remove(name).inspect(|node| self.addresses.remove_node(node)).is_some()
    }

    fn link_rule(&mut self, rule: &Arc<DestinationRule>) {
        let host = self.domain.resolve_short_name(&rule.host, &rule.key.namespace);
        let hosts = self.rules_by_host.entry(rule.key.namespace.clone()).or_default();
        hosts.insert(&host, rule, |a, b| a.creation_order() < b.creation_order());
    }

    fn unlink_rule(&mut self, rule: &Arc<DestinationRule>) {
        let namespace = &rule.key.namespace;
        if let Some(hosts) = self.rules_by_host.get_mut(namespace) {
            let host = self.domain.resolve_short_name(&rule.host, namespace);
            hosts.remove_sorted(&host, rule, |a, b| a.creation_order() < b.creation_order());
        }
    }

    fn update_revisions(&mut self) -> bool {
        self.resolve_revisions();
        true
    }

    fn update_service(&mut self, key: &ObjectKey) -> bool {
        self.note_service(key);
        true
    }

    /// Updates the tables that depend on the revisions and their settings.
    pub(super) fn follow_revisions(&mut self) {
        self.recount_missing_revisions();
        self.typical_clients.forget();
        // The default `exportTo` decides which delegate VirtualServices are visible.
        let default_export = self.default_virtual_service_export();
        let domain = self.main_revision().istiod.domain.clone();
        if domain == self.domain {
            return self.virtual_services.remerge(None, &default_export);
        }
        self.domain = domain;
        let services = self.services.service_keys().filter_map(|key| self.services.service(key)?.to_service());
        for service in services.collect::<Vec<_>>() {
            self.services.upsert_service(&service, &self.domain, &mut self.interner);
        }
        self.rules_by_host.clear();
        for rule in self.destination_rules.iter().cloned().collect::<Vec<_>>() {
            self.link_rule(&rule);
        }
        self.virtual_services.set_domain(&self.domain, &default_export, |key| self.services.entry_hosts(key));
    }

    /// Updates the hosts of the Gateway API routes whose parent is this ServiceEntry.
    pub(super) fn relink_gateway_routes(&mut self, entry: &ObjectKey) -> bool {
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
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => self.has_fact(fact, delta.left_out()),
            Delta::Remove(kind, key) => !self.has_object(*kind, key),
            Delta::Synced(kind) => self.is_synced(*kind) && !self.is_withheld(*kind),
            Delta::Withheld(kind) => self.is_withheld(*kind),
            Delta::OnDemand(OnDemandChange::NamespaceKnown(namespace)) => self.is_namespace_known(namespace),
            Delta::OnDemand(_) => false,
        }
    }

    /// Returns whether the index contains exactly this fact, and has recorded exactly these parts as left out.
    pub(crate) fn has_fact(&self, fact: &Fact, left_out: Option<&UnreadObject>) -> bool {
        let known = self.has_left_out().then(|| self.left_out_of(fact.kind(), &fact.key())).flatten();
        known == left_out && self.contains_fact(fact)
    }

    /// Returns whether the index contains exactly this object.
    fn contains_fact(&self, fact: &Fact) -> bool {
        match fact {
            Fact::Namespace(namespace) => self.namespaces.get(&namespace.name) == Some(namespace),
            Fact::MeshConfig(config_map) => self.revisions.config_maps.get(&config_map.key) == Some(config_map),
            Fact::Node(node) => self.nodes.get(&node.name) == Some(node),
            Fact::Pod(pod) => self.known_pod(&pod.key).is_some_and(|known| **known == *pod),
            Fact::Service(service) => self.services.contains_service(service, &self.domain),
            Fact::ServiceEntry(entry) => self.services.contains_entry(entry),
            Fact::EndpointSlice(slice) => self.slices.get(&slice.key).is_some_and(|known| **known == *slice),
            Fact::PeerAuthentication(policy) => self.peer_authentications.contains(policy),
            Fact::Sidecar(sidecar) => self.sidecars.contains(sidecar),
            Fact::ControlPlane(istiod) => self.revisions.deployments.get(&istiod.key) == Some(istiod),
            Fact::WorkloadEntry(workload) => self.external_workloads.contains(workload),
            Fact::AuthorizationPolicy(policy) => self.authorization_policies.contains(policy),
            Fact::RequestAuthentication(policy) => self.request_authentications.contains(policy),
            Fact::EnvoyFilter(filter) => self.envoy_filters.contains(filter),
            Fact::WasmPlugin(plugin) => self.wasm_plugins.contains(plugin),
            Fact::TrafficExtension(plugin) => self.traffic_extensions.contains(plugin),
            Fact::BackendTLSPolicy(policy) => self.backend_tls_policies.contains(policy),
            Fact::ProxyConfig(config) => self.proxy_configs.contains(config),
            Fact::NetworkPolicy(policy) => {
                self.network_policies.get(fact.kind(), &policy.key) == Some(std::slice::from_ref(policy))
            }
            plugin_config!(Fact(config)) => self.plugins.of_kind(fact.kind()).get(&config.key) == Some(config),
            plugin_policy!(Fact(policy)) => self.network_policies.get(fact.kind(), &policy.key) == Some(&policy.parts),
            gateway_kind!(Fact(_)) => self.gateways.to_fact(fact.kind(), &fact.key()).as_ref() == Some(fact),
            Fact::RevisionTag(tag) => self.revisions.webhooks.get(&tag.name) == Some(tag),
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
            Kind::MeshConfig => self.revisions.config_maps.contains_key(key),
            Kind::Node => self.nodes.contains_key(&key.name),
            Kind::Pod => self.known_pod(key).is_some(),
            Kind::Service => self.services.service(key).is_some(),
            Kind::ServiceEntry => self.services.has_entry(key),
            Kind::EndpointSlice => self.slices.get(key).is_some(),
            Kind::PeerAuthentication => self.peer_authentications.get(key).is_some(),
            Kind::Sidecar => self.sidecars.get(key).is_some(),
            Kind::ControlPlane => self.revisions.deployments.contains_key(key),
            Kind::WorkloadEntry => self.external_workloads.get(key).is_some(),
            Kind::AuthorizationPolicy => self.authorization_policies.get(key).is_some(),
            Kind::RequestAuthentication => self.request_authentications.get(key).is_some(),
            Kind::EnvoyFilter => self.envoy_filters.get(key).is_some(),
            Kind::WasmPlugin => self.wasm_plugins.get(key).is_some(),
            Kind::TrafficExtension => self.traffic_extensions.get(key).is_some(),
            Kind::BackendTLSPolicy => self.backend_tls_policies.get(key).is_some(),
            Kind::ProxyConfig => self.proxy_configs.get(key).is_some(),
            plugin_config!(Kind) => self.plugins.of_kind(kind).contains_key(key),
            Kind::NetworkPolicy | plugin_policy!(Kind) => self.network_policies.get(kind, key).is_some(),
            gateway_kind!(Kind) => self.gateways.to_fact(kind, key).is_some(),
            Kind::RevisionTag => self.revisions.webhooks.contains_key(&key.name),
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
            Kind::MeshConfig => self.revisions.config_maps.keys().cloned().collect(),
            Kind::Node => self.nodes.keys().map(cluster_scoped).collect(),
            Kind::Pod => self.pods.values().flat_map(ObjectMap::iter).map(|pod| pod.key.clone()).collect(),
            Kind::Service => self.services.service_keys().cloned().collect(),
            Kind::ServiceEntry => self.services.entry_keys().cloned().collect(),
            Kind::EndpointSlice => self.slices.keys().cloned().collect(),
            Kind::PeerAuthentication => self.peer_authentications.keys().cloned().collect(),
            Kind::Sidecar => self.sidecars.keys().cloned().collect(),
            Kind::ControlPlane => self.revisions.deployments.keys().cloned().collect(),
            Kind::WorkloadEntry => self.external_workloads.keys().cloned().collect(),
            Kind::AuthorizationPolicy => self.authorization_policies.keys().cloned().collect(),
            Kind::RequestAuthentication => self.request_authentications.keys().cloned().collect(),
            Kind::EnvoyFilter => self.envoy_filters.keys().cloned().collect(),
            Kind::WasmPlugin => self.wasm_plugins.keys().cloned().collect(),
            Kind::TrafficExtension => self.traffic_extensions.keys().cloned().collect(),
            Kind::BackendTLSPolicy => self.backend_tls_policies.keys().cloned().collect(),
            Kind::ProxyConfig => self.proxy_configs.keys().cloned().collect(),
            Kind::NetworkPolicy | plugin_policy!(Kind) => self.network_policies.keys(kind),
            plugin_config!(Kind) => self.plugins.of_kind(kind).keys().cloned().collect(),
            gateway_kind!(Kind) => self.gateways.keys(kind),
            Kind::RevisionTag => self.revisions.webhooks.keys().map(cluster_scoped).collect(),
            Kind::HTTPRoute | Kind::GRPCRoute | Kind::TCPRoute | Kind::TLSRoute => {
                self.virtual_services.gateway_route_keys(kind).cloned().collect()
            }
            Kind::DestinationRule => self.destination_rules.keys().cloned().collect(),
            Kind::VirtualService => self.virtual_services.keys().cloned().collect(),
        }
    }
}
