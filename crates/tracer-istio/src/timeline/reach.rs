//! The sidecars whose listeners depend on an object. The rules compare kinds, namespaces, selectors and hosts. They do
//! not build the listeners, so an object may also cover a listener that its change leaves the same.

use super::ListenerSide;
use crate::mesh::facts::{
    Fact, Kind, Labels, ObjectKey, PatchContext, PatchTarget, Pod, PolicyTarget, RouteParentKind, name_for_revision,
};
use crate::mesh::hosts::{ClusterDomain, hosts_overlap};
use crate::mesh::index::Index;
use crate::net::Name;

/// The largest number of hosts, and of a selector's labels, that are kept for one version of an object.
pub(super) const MAX_ITEMS: usize = 32;

/// A set of listeners.
#[derive(Clone, Debug)]
pub(super) enum ChangeReach {
    /// The listeners of all sidecars with the revision of this mesh configuration.
    Revision,
    /// The listeners of the selected pods in the object's namespace. If `is_mesh_wide` is set, an object in the root
    /// namespace selects pods of all namespaces.
    Pods { selector: Labels, is_mesh_wide: bool, inbound: bool, outbound: bool },
    /// The outbound listeners for a host, which may be a wildcard.
    Host(Name),
}

impl ChangeReach {
    /// Returns whether the set has a listener of this pod on this side. `object` is the changed object.
    pub(super) fn covers(&self, index: &Index, object: &ObjectKey, pod: &Pod, side: ListenerSide<'_>) -> bool {
        let revision = index.revision_of(pod);
        match (self, side) {
            (Self::Revision, _) => {
                let own = pod.revision().map(|own| name_for_revision("istio", own));
                revision.config_maps.contains(object)
                    || object.namespace == revision.istiod.key.namespace && own.as_ref() == Some(&object.name)
            }
            (Self::Pods { selector, is_mesh_wide, inbound, outbound }, _) => {
                let is_in_scope = object.namespace == pod.key.namespace
                    || *is_mesh_wide && object.namespace == revision.mesh.root_namespace;
                let is_on_side = if matches!(side, ListenerSide::Inbound) { inbound } else { outbound };
                *is_on_side && is_in_scope && selector.selects(&pod.labels)
            }
            (Self::Host(host), ListenerSide::Outbound { services }) => {
                services.iter().any(|service| hosts_overlap(host, &index.domain().service_host(service)))
            }
            (Self::Host(_), ListenerSide::Inbound) => false,
        }
    }
}

/// Returns whether istiod builds listeners from this kind. Envoy updates HTTP routes and endpoints without a drain.
pub(super) fn can_change_listeners(kind: Kind) -> bool {
    !matches!(
        kind,
        Kind::Namespace
            | Kind::Node
            | Kind::Pod
            | Kind::EndpointSlice
            | Kind::ControlPlane
            | Kind::WorkloadEntry
            | Kind::HTTPRoute
            | Kind::GRPCRoute
            | Kind::NetworkPolicy
            | crate::plugin_policy!(Kind)
            | crate::plugin_config!(Kind)
            | crate::gateway_kind!(Kind)
    )
}

/// Returns the listeners that depend on the index's version of an object.
pub(super) fn of_known_object(index: &Index, kind: Kind, key: &ObjectKey) -> Vec<ChangeReach> {
    if kind == Kind::ServiceEntry {
        let services = index.service_entry(key);
        let hosts = services.iter().map(|service| service.hostname.clone());
        return of_service(hosts, services.first().map(|service| &service.selector));
    }
    index.undo_delta(kind, key).fact().map_or_default(|fact| of_object(fact, index.domain()))
}

/// Returns the listeners that depend on an object.
pub(super) fn of_object(fact: &Fact, domain: &ClusterDomain) -> Vec<ChangeReach> {
    match fact {
        Fact::MeshConfig(_) => vec![ChangeReach::Revision],
        Fact::AuthorizationPolicy(policy) => of_policy(policy.selector.as_ref(), &policy.targets, &[INBOUND]),
        Fact::RequestAuthentication(policy) => of_policy(policy.selector.as_ref(), &policy.targets, &[INBOUND]),
        Fact::EnvoyFilter(filter) => {
            let is_in_listener =
                |target| !matches!(target, PatchTarget::Route | PatchTarget::Cluster | PatchTarget::Unused);
            let patches = filter.patches.iter().filter(|patch| is_in_listener(patch.target));
            let contexts: Vec<_> = patches.map(|patch| patch.context).collect();
            of_policy(filter.selector.as_ref(), &filter.targets, &contexts)
        }
        Fact::WasmPlugin(plugin) | Fact::TrafficExtension(plugin) => {
            let all = plugin.traffic.is_empty().then_some(PatchContext::Any);
            let contexts: Vec<_> = plugin.traffic.iter().map(|traffic| traffic.context).chain(all).collect();
            of_policy(plugin.selector.as_ref(), &plugin.targets, &contexts)
        }
        Fact::PeerAuthentication(policy) => of_namespace_default(policy.selector.as_ref(), false),
        Fact::Sidecar(sidecar) => of_namespace_default(sidecar.workload_selector.as_ref(), true),
        Fact::Service(service) => of_service([domain.service_host(&service.key)].into_iter(), Some(&service.selector)),
        Fact::ServiceEntry(entry) => of_service(entry.hosts.iter().cloned(), entry.workload_selector.as_ref()),
        Fact::DestinationRule(rule) => {
            vec![ChangeReach::Host(domain.resolve_short_name(&rule.host, &rule.key.namespace))]
        }
        Fact::VirtualService(service) if !service.tcp.is_empty() || !service.tls.is_empty() => {
            of_service(service.hosts.iter().map(|host| domain.resolve_short_name(host, &service.key.namespace)), None)
        }
        Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
            let parents = route.parents.iter().filter(|parent| parent.kind == RouteParentKind::Service);
            of_service(parents.map(|parent| domain.service_host(&parent.key)), None)
        }
        Fact::Namespace(_)
        | Fact::Node(_)
        | Fact::Pod(_)
        | Fact::EndpointSlice(_)
        | Fact::ControlPlane(_)
        | Fact::WorkloadEntry(_)
        | Fact::BackendTLSPolicy(_)
        | Fact::ProxyConfig(_)
        | Fact::RevisionTag(_)
        | Fact::NetworkPolicy(_)
        | crate::plugin_policy!(Fact(_))
        | crate::plugin_config!(Fact(_))
        | crate::gateway_kind!(Fact(_))
        | Fact::VirtualService(_)
        | Fact::HTTPRoute(_)
        | Fact::GRPCRoute(_) => Vec::new(),
    }
}

const INBOUND: PatchContext = PatchContext::SidecarInbound;

/// Returns the listeners of a policy or extension. An object with `targetRefs` applies to no sidecar.
fn of_policy(selector: Option<&Labels>, targets: &[PolicyTarget], contexts: &[PatchContext]) -> Vec<ChangeReach> {
    let has_side = |side| contexts.contains(&side) || contexts.contains(&PatchContext::Any);
    let (inbound, outbound) = (has_side(INBOUND), has_side(PatchContext::SidecarOutbound));
    if !targets.is_empty() || !(inbound || outbound) {
        return Vec::new();
    }
    vec![ChangeReach::Pods { selector: shorten(selector), is_mesh_wide: true, inbound, outbound }]
}

/// Returns the listeners of a PeerAuthentication or Sidecar. These kinds are mesh-wide only without a selector.
fn of_namespace_default(selector: Option<&Labels>, outbound: bool) -> Vec<ChangeReach> {
    let selector = shorten(selector);
    vec![ChangeReach::Pods { is_mesh_wide: selector.is_empty(), selector, inbound: true, outbound }]
}

/// Returns the clients' listeners for these hosts, and the inbound listeners of the selected pods.
fn of_service(hosts: impl Iterator<Item = Name>, selector: Option<&Labels>) -> Vec<ChangeReach> {
    let selector = Some(shorten(selector)).filter(|selector| !selector.is_empty());
    let pods =
        selector.map(|selector| ChangeReach::Pods { selector, is_mesh_wide: false, inbound: true, outbound: false });
    hosts.take(MAX_ITEMS).map(ChangeReach::Host).chain(pods).collect()
}

/// Limits the memory of a selector. The result selects at least the same pods.
fn shorten(selector: Option<&Labels>) -> Labels {
    selector.into_iter().flat_map(Labels::iter).take(MAX_ITEMS).cloned().collect()
}
