//! Turns Kubernetes and Istio objects into the engine's facts (`docs/classification.md#facts`).
//!
//! A value can be unreadable, for example because only a newer Istio knows it. The object still becomes a fact, with
//! all its other values. The unreadable value is listed as unread, and answers that depend on this value are uncertain.
//! `lower` rejects only objects without a name or namespace.

mod containers;
mod control_plane;
mod extensions;
mod gateway;
mod gateway_api;
mod injector;
mod istio;
mod kubernetes;
mod limits;
mod managed_by;
mod marks;
mod network_policy;
mod plugin_config;
mod plugin_policy;
mod pod;
mod route_effects;
mod security;
mod values;

pub(crate) use gateway_api::ROUTE_IGNORED;
pub use pod::raise_ended_pod;
pub use values::parse_go_bool;
pub(crate) use values::to_labels;

use crate::IstioInstallation;
use crate::object::{ClusterEvent, Metadata, Object, ObjectKind, ObjectRef};
use std::collections::HashSet;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, ObjectKey, OnDemandChange, UnreadObject, UnreadValue};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::plugin::CILIUM_NAMESPACES;
use values::{ValueParser, parse_time, to_name};

/// An object that cannot become a fact, because its name or its namespace is missing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct LowerError {
    pub object: ObjectRef,
    /// The missing fields: `metadata.name`, `metadata.namespace` or both.
    pub missing: Vec<UnreadValue>,
}

/// A change of the cluster: the event from the API server or a file, and the resulting change of the facts.
#[derive(Clone, PartialEq, Debug)]
pub struct ClusterChange {
    pub event: ClusterEvent,
    pub delta: Delta,
}

/// The objects that a watch listed again after an interruption.
///
/// The list shows which objects were deleted in the meantime. For example, if the pods of node `n1` were listed,
/// then a pod of `n1` that is in the engine's `Index` but not in `keys` was deleted.
#[derive(Debug)]
pub struct Relist {
    pub kind: ObjectKind,
    /// The node whose pods were listed.
    pub node: Option<String>,
    /// The namespace whose objects were listed. If both `node` and `namespace` are `None`, all objects of the kind were
    /// listed.
    pub namespace: Option<String>,
    pub keys: KeySet,
}

/// The names of many objects, as hashes.
///
/// For 100,000 pods, the hashes take 1 MB, while the names would take 10 MB. If the name of a deleted object has the
/// same hash as a name in the set, the deletion is missed. The probability of such a collision is 1 in 10^14.
#[derive(Default, Debug)]
pub struct KeySet {
    hasher: RandomState,
    hashes: HashSet<u64>,
}

/// Returns how an event changes the facts. Returns `None` if the facts stay the same, as for a Deployment that is not
/// istiod's.
pub fn lower(event: &ClusterEvent, istio: &IstioInstallation) -> Result<Option<Delta>, LowerError> {
    let on_demand = |change| Ok(Some(Delta::OnDemand(change)));
    match event {
        ClusterEvent::Applied(object) => lower_object(object, istio),
        ClusterEvent::Deleted { object, .. } => {
            Ok(fact_key(object, istio).map(|key| Delta::Remove(object.kind.fact_kind(), key)))
        }
        ClusterEvent::Synced(kind) => Ok(Some(Delta::Synced(kind.fact_kind()))),
        ClusterEvent::Withheld(kind) => Ok(Some(Delta::Withheld(kind.fact_kind()))),
        ClusterEvent::NamespaceKnown(name) => on_demand(OnDemandChange::NamespaceKnown(to_name(name))),
        ClusterEvent::NamespaceForgotten(name) => on_demand(OnDemandChange::NamespaceForgotten(to_name(name))),
        ClusterEvent::AddressResolved(ip) => on_demand(OnDemandChange::AddressResolved(*ip)),
        ClusterEvent::GatewayRoutesKept(are_kept) => on_demand(OnDemandChange::GatewayRoutesKept(*are_kept)),
    }
}

/// Returns the fact of an object, without the parts that it lacks.
pub fn to_fact(object: &Object, istio: &IstioInstallation) -> Option<Fact> {
    match lower_object(object, istio).ok()?? {
        Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => Some(*fact),
        _ => None,
    }
}

fn lower_object(object: &Object, installation: &IstioInstallation) -> Result<Option<Delta>, LowerError> {
    let reference = object.reference();
    let Some(key) = fact_key(&reference, installation) else { return Ok(None) };
    let istiod = installation.find_istiod(object);
    let has_usual_name = || installation.has_usual_name(reference.kind, &reference.namespace, &reference.name);
    if reference.kind == ObjectKind::Deployment && istiod.is_none() && !has_usual_name() {
        return Ok(None);
    }
    let missing = missing_names(object.metadata(), object.kind());
    if !missing.is_empty() {
        return Err(LowerError { object: reference, missing });
    }
    let mut parser = ValueParser::default();
    parser.add_skipped(&object.metadata().unread);
    let values = &mut parser;
    let fact = match object {
        Object::Namespace(o) => Some(Fact::Namespace(kubernetes::lower_namespace(o))),
        Object::Node(o) => Some(Fact::Node(kubernetes::lower_node(o, values))),
        Object::Pod(o) => Some(Fact::Pod(pod::lower_pod(o, values))),
        Object::Service(o) => Some(Fact::Service(kubernetes::lower_service(o, values))),
        Object::EndpointSlice(o) => Some(Fact::EndpointSlice(kubernetes::lower_endpoint_slice(o, values))),
        Object::ConfigMap(o) => control_plane::lower_config_map(o, installation, values).map(Fact::MeshConfig),
        Object::Deployment(o) => {
            istiod.map(|istiod| Fact::ControlPlane(control_plane::lower_control_plane(o, &istiod, values)))
        }
        Object::PeerAuthentication(o) => Some(Fact::PeerAuthentication(security::lower_peer_authentication(o, values))),
        Object::RequestAuthentication(o) => {
            Some(Fact::RequestAuthentication(security::lower_request_authentication(o)))
        }
        Object::AuthorizationPolicy(o) => {
            Some(Fact::AuthorizationPolicy(security::lower_authorization_policy(o, values)))
        }
        Object::HTTPRoute(o) => gateway_api::lower_http_route(o, values).map(Fact::HTTPRoute),
        Object::GRPCRoute(o) => gateway_api::lower_grpc_route(o, values).map(Fact::GRPCRoute),
        Object::TCPRoute(o) => gateway_api::lower_tcp_route(o, values).map(Fact::TCPRoute),
        Object::TLSRoute(o) => gateway_api::lower_tls_route(o, values).map(Fact::TLSRoute),
        Object::IstioGateway(o) => Some(Fact::IstioGateway(gateway::lower_istio_gateway(o, values))),
        Object::Gateway(o) => Some(Fact::Gateway(gateway::lower_gateway(o, values))),
        Object::ListenerSet(o) => gateway::lower_listener_set(o, values).map(Fact::ListenerSet),
        Object::GatewayClass(o) => Some(Fact::GatewayClass(gateway::lower_class(o))),
        Object::ReferenceGrant(o) => Some(Fact::ReferenceGrant(gateway::lower_grant(o))),
        Object::Ingress(o) => Some(Fact::Ingress(gateway::lower_ingress(o))),
        Object::Secret(o) => Some(Fact::Secret(gateway::lower_secret(o))),
        Object::WorkloadEntry(o) => Some(Fact::WorkloadEntry(istio::lower_external_workload(o, values))),
        Object::EnvoyFilter(o) => Some(Fact::EnvoyFilter(extensions::lower_envoy_filter(o))),
        Object::WasmPlugin(o) => Some(Fact::WasmPlugin(extensions::lower_wasm_plugin(o))),
        Object::TrafficExtension(o) => Some(Fact::TrafficExtension(extensions::lower_traffic_extension(o))),
        Object::BackendTLSPolicy(o) => Some(Fact::BackendTLSPolicy(gateway::lower_backend_tls_policy(o, values))),
        Object::ProxyConfig(o) => Some(Fact::ProxyConfig(extensions::lower_proxy_config(o))),
        Object::MutatingWebhookConfiguration(o) => injector::lower_webhook(o, values).map(Fact::RevisionTag),
        Object::NetworkPolicy(o) => Some(Fact::NetworkPolicy(network_policy::lower_network_policy(o, values))),
        tracer_istio::plugin_policy!(Object(o)) => plugin_policy::lower_policy(reference.kind.fact_kind(), o, values),
        Object::CalicoTier(o) => plugin_config::lower_tier(o, values).map(Fact::CalicoTier),
        Object::CiliumConfig(o) => Some(Fact::CiliumConfig(plugin_config::lower_cilium(o, values))),
        Object::FelixConfiguration(o) => Some(Fact::FelixConfiguration(plugin_config::lower_felix(o, values))),
        Object::DestinationRule(o) => Some(Fact::DestinationRule(istio::lower_destination_rule(o, values))),
        Object::ServiceEntry(o) => Some(Fact::ServiceEntry(istio::lower_service_entry(o, values))),
        Object::Sidecar(o) => Some(Fact::Sidecar(istio::lower_sidecar(o, values))),
        Object::VirtualService(o) => Some(Fact::VirtualService(istio::lower_virtual_service(o, values))),
    };
    let (values, unsimulated) = (parser.into_unread(), marks::find_unsimulated(object));
    Ok(Some(match fact {
        Some(fact) if values.is_empty() && unsimulated.is_empty() => Delta::Upsert(Box::new(fact)),
        Some(fact) => Delta::UpsertPartly(
            Box::new(fact),
            UnreadObject { object: reference.to_string().into(), values, unsimulated, injection: Vec::new() },
        ),
        // This version of the object gives no fact, for example because it is a route without a known kind of parent.
        // An earlier version may have given a fact, which must now be removed.
        None => Delta::Remove(reference.kind.fact_kind(), key),
    }))
}

/// Returns the key of the object's fact, or `None` for settings with another name or namespace than counts.
fn fact_key(object: &ObjectRef, istio: &IstioInstallation) -> Option<ObjectKey> {
    let ObjectRef { kind, namespace, name } = object;
    let is_excluded = kind.is_of_control_plane() && !istio.reads_namespace(namespace)
        || kind.only_name().is_some_and(|only| only != name)
        || *kind == ObjectKind::CiliumConfig && !CILIUM_NAMESPACES.contains(&&**namespace);
    (!is_excluded).then(|| ObjectKey { namespace: to_name(namespace), name: to_name(name) })
}

/// Returns which of the fields `metadata.name` and `metadata.namespace` are missing.
fn missing_names(metadata: &Metadata, kind: ObjectKind) -> Vec<UnreadValue> {
    let mut parser = ValueParser::default();
    if metadata.name.is_empty() {
        parser.add_unread("metadata.name", "", "is missing");
    }
    if kind.is_namespaced() && metadata.namespace.is_empty() {
        parser.add_unread("metadata.namespace", "", "is missing");
    }
    parser.into_unread()
}

impl ClusterChange {
    /// Lowers an event. Returns `None` if the event changes no fact.
    pub fn from_event(event: ClusterEvent, istio: &IstioInstallation) -> Result<Option<Self>, LowerError> {
        Ok(lower(&event, istio)?.map(|delta| Self { event, delta }))
    }

    /// Returns a deletion for each object in `index` that a relist no longer contains.
    pub fn deletions(relist: &Relist, index: &Index) -> Vec<Self> {
        let Relist { kind, node, namespace, keys } = relist;
        let fact_kind = kind.fact_kind();
        let mut deleted = index.keys(fact_kind);
        deleted.retain(|key| !keys.contains(&key.namespace, &key.name));
        if let Some(namespace) = namespace {
            deleted.retain(|key| *key.namespace == **namespace);
        }
        if let Some(node) = node {
            deleted.retain(|key| index.known_pod(key).is_some_and(|pod| *pod.node == **node));
        }
        let deletions = deleted.into_iter().map(|key| {
            let object = ObjectRef { kind: *kind, namespace: key.namespace.to_string(), name: key.name.to_string() };
            Self { event: ClusterEvent::deleted(object), delta: Delta::Remove(fact_kind, key) }
        });
        deletions.collect()
    }

    /// Returns whether this change must be applied. Returns `false` if the index already contains the change, or if the
    /// index has a newer pod with the same name.
    ///
    /// Two watches can report the same pod: the watch of its node and the watch of its namespace. If one watch lags
    /// behind, it may report a pod that was already replaced by a new pod with the same name.
    pub fn is_new_to(&self, index: &Index) -> bool {
        let is_replaced = match (&self.event, &self.delta) {
            (ClusterEvent::Deleted { created, .. }, Delta::Remove(Kind::Pod, key)) => {
                let known = index.known_pod(key).map(|known| known.created);
                parse_time(created).is_some_and(|created| known > Some(created))
            }
            (_, delta) => match delta.fact() {
                Some(Fact::Pod(pod)) => {
                    index.known_pod(&pod.key).is_some_and(|known| known.uid != pod.uid && known.created > pod.created)
                }
                _ => false,
            },
        };
        !is_replaced && !index.is_applied(&self.delta)
    }

    /// Logs the unreadable values of the object.
    pub fn log_unread_values(&self) {
        if let Some(unread) = self.delta.unread() {
            tracing::warn!("facts: {unread}; the rest of the object is used; verdicts that may be wrong get a note");
        }
    }
}

impl KeySet {
    pub fn insert(&mut self, namespace: &str, name: &str) {
        self.hashes.insert(self.hasher.hash_one((namespace, name)));
    }

    pub fn contains(&self, namespace: &str, name: &str) -> bool {
        self.hashes.contains(&self.hasher.hash_one((namespace, name)))
    }
}

impl fmt::Display for LowerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.object)?;
        for (at, value) in self.missing.iter().enumerate() {
            let separator = if at == 0 { "" } else { "; " };
            write!(f, "{separator}{value}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_istio::net::Ktime;

    /// The watch of a node can lag behind the watch of a namespace, for example after an outage.
    #[test]
    fn a_late_watch_does_not_change_the_successor_of_its_pod() {
        let istio = IstioInstallation::default();
        let pod = |uid: &str, node: &str, created: &str| {
            let text = format!(
                r#"{{
                    "metadata": {{
                        "name": "db-0", "namespace": "data", "uid": "{uid}", "creationTimestamp": "{created}"
                    }},
                    "spec": {{ "nodeName": "{node}" }}
                }}"#
            );
            let object = ObjectKind::Pod.decode(text.parse::<serde_json::Value>().expect("JSON")).expect("a pod");
            ClusterEvent::Applied(Box::new(object))
        };
        let deleted = |created: &str| ClusterEvent::Deleted {
            object: ObjectRef { kind: ObjectKind::Pod, namespace: "data".to_owned(), name: "db-0".to_owned() },
            created: created.to_owned(),
        };
        let (before, after) = ("2026-12-01T00:00:00Z", "2026-12-02T00:00:00Z");
        let mut index = Index::new();
        let mut apply = |event| {
            let change = ClusterChange::from_event(event, &istio).expect("valid names").expect("a change of a pod");
            let is_new = change.is_new_to(&index);
            if is_new {
                index.apply(Ktime(1), &change.delta);
            }
            is_new
        };
        assert!(apply(pod("old", "n1", before)));
        assert!(apply(pod("new", "n2", after)));
        assert!(!apply(pod("old", "n1", before)) && !apply(deleted(before)));
        assert!(apply(deleted(after)), "the successor itself can be deleted");
    }
}
