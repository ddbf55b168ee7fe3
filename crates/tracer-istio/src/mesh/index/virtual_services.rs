//! VirtualServices by host. If a VirtualService (the root) delegates to other VirtualServices, their routes are merged
//! into the root (`model/virtualservice.go mergeVirtualServicesIfNeeded`). Routes of the Gateway API are here too, in
//! the form of VirtualServices.

use super::Index;
use super::gateway_routes::GatewayRoutes;
use super::maps::{HasCreationTime, NamespaceMap};
use crate::mesh::facts::{
    ExportTo, GatewayRoute, HttpMatch, HttpRoute, Kind, ObjectKey, RouteEffects, RouteParentKind, StringMatch,
    Timestamp, VirtualService,
};
use crate::mesh::gateway_api::{HostRoutes, ParentKey, RouteObject, convert_for_gateways, convert_routes};
use crate::mesh::hosts::{ClusterDomain, HostMap};
use crate::net::Name;
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// All VirtualServices, with delegates merged, and all routes of the Gateway API.
#[derive(Debug, Default)]
pub(super) struct VirtualServiceTable {
    domain: ClusterDomain,
    /// The VirtualServices as the cluster has them, before delegates are merged.
    services: NamespaceMap<VirtualService>,
    /// The routes of each VirtualService that has a host.
    linked: HashMap<ObjectKey, Arc<HostRoutes>>,
    /// The delegates of each VirtualService that has any.
    delegates: HashMap<ObjectKey, Vec<ObjectKey>>,
    /// The VirtualServices that delegate to each key.
    roots: HashMap<ObjectKey, HashSet<ObjectKey>>,
    gateway_routes: HashMap<RouteObject, Arc<GatewayRoute>>,
    parents: HashMap<ParentKey, RoutesOfParent>,
    pub(super) by_host: HostMap<HostRoutes>,
    /// The same routes as in `by_host`, but indexed by the hosts of their destinations.
    pub(super) by_target: HostMap<HostRoutes>,
    pub(super) of_gateways: GatewayRoutes,
}

/// The routes of the Gateway API that have the same parent. In this file, a parent is a Service or ServiceEntry that a
/// route names in its `parentRefs`.
#[derive(Debug, Default)]
struct RoutesOfParent {
    /// The valid routes, the oldest first.
    valid: BTreeMap<RouteOrder, Arc<GatewayRoute>>,
    /// The routes that istiod ignores. They have no rules in the facts, and must not displace valid routes.
    ignored: BTreeMap<RouteOrder, Arc<GatewayRoute>>,
    /// The routes that are in effect, followed by those that istiod ignores. Each of the two groups has at most
    /// `MAX_ROUTES_PER_PARENT` routes.
    listed: Vec<RouteObject>,
    linked: Vec<Arc<HostRoutes>>,
}

type RouteOrder = (Timestamp, ObjectKey, Kind);

/// The largest number of routes that are used for one parent. It bounds the work after each change of a route.
const MAX_ROUTES_PER_PARENT: usize = 256;

impl Index {
    /// Returns the VirtualServices to which a VirtualService delegates.
    pub fn delegates_of(&self, root: &ObjectKey) -> &[ObjectKey] {
        self.virtual_services.delegates.get(root).map_or(&[], Vec::as_slice)
    }

    /// Returns the routes of an object as a gateway gets them.
    pub(crate) fn routes_of_object(&self, kind: Kind, key: &ObjectKey) -> Option<&HostRoutes> {
        let table = &self.virtual_services;
        let routes = match kind {
            Kind::VirtualService => table.linked.get(key),
            kind => table.of_gateways.converted.get(&(kind, key.clone())),
        };
        routes.map(AsRef::as_ref)
    }

    /// Returns whether one of the parents of a Gateway API route has more routes than are simulated.
    pub fn is_route_past_limit(&self, kind: Kind, key: &ObjectKey) -> bool {
        let table = &self.virtual_services;
        let is_full = |parent: &ParentKey| {
            table.parents.get(parent).is_some_and(|routes| routes.valid.len() > MAX_ROUTES_PER_PARENT)
        };
        table.gateway_route(kind, key).is_some_and(|route| parents_of(route).iter().any(is_full))
    }
}

impl RoutesOfParent {
    /// Adds a route, or removes it. Returns whether the route is one of those that are used.
    fn update(&mut self, kind: Kind, route: &Arc<GatewayRoute>, is_added: bool) -> bool {
        let routes = if route.rules.is_ignored() { &mut self.ignored } else { &mut self.valid };
        let order = (route.created, route.key.clone(), kind);
        let is_used = routes.keys().nth(MAX_ROUTES_PER_PARENT - 1).is_none_or(|last| order <= *last);
        if is_added {
            routes.insert(order, Arc::clone(route));
        } else {
            routes.remove(&order);
        }
        is_used
    }
}

impl VirtualServiceTable {
    /// Adds all routes again, with their short names completed by another domain.
    pub(super) fn set_domain(
        &mut self,
        domain: &ClusterDomain,
        default_export: &ExportTo,
        entry_hosts: impl Fn(&ObjectKey) -> Vec<Name>,
    ) {
        let old = std::mem::replace(self, Self { domain: domain.clone(), ..Self::default() });
        for service in old.services.iter() {
            self.upsert(service, default_export);
        }
        for ((kind, _), route) in &old.gateway_routes {
            self.upsert_gateway_route(*kind, route, &entry_hosts);
        }
    }

    /// Adds or replaces a VirtualService. Returns whether anything changed.
    ///
    /// `default_export` applies to VirtualServices without an `exportTo`.
    pub(super) fn upsert(&mut self, service: &VirtualService, default_export: &ExportTo) -> bool {
        let Some((service, _)) = self.services.upsert(service) else { return false };
        self.unlink(&service.key);
        self.link(&service, default_export);
        self.remerge(Some(&service.key), default_export);
        true
    }

    /// Removes a VirtualService. Returns whether it existed.
    pub(super) fn remove(&mut self, key: &ObjectKey, default_export: &ExportTo) -> bool {
        if self.services.remove(key).is_none() {
            return false;
        }
        self.unlink(key);
        self.remerge(Some(key), default_export);
        true
    }

    /// Adds or replaces a route of the Gateway API. Returns whether anything changed.
    ///
    /// `entry_hosts` returns the hosts of a ServiceEntry.
    pub(super) fn upsert_gateway_route(
        &mut self,
        kind: Kind,
        route: &GatewayRoute,
        entry_hosts: impl Fn(&ObjectKey) -> Vec<Name>,
    ) -> bool {
        let object = (kind, route.key.clone());
        if self.gateway_routes.get(&object).is_some_and(|known| **known == *route) {
            return false;
        }
        self.remove_gateway_route(kind, &route.key, &entry_hosts);
        let route = Arc::new(route.clone());
        for parent in parents_of(&route) {
            if self.parents.entry(parent.clone()).or_default().update(kind, &route, true) {
                self.relink_parent(&parent, &entry_hosts);
            }
        }
        if !route.gateways.is_empty() {
            let routes = Arc::new(convert_for_gateways(kind, &route, &self.domain));
            self.of_gateways.update(&routes, true);
            self.link_targets(&routes);
            self.of_gateways.converted.insert(object.clone(), routes);
        }
        self.gateway_routes.insert(object, route);
        true
    }

    /// Removes a route of the Gateway API. Returns whether it existed.
    pub(super) fn remove_gateway_route(
        &mut self,
        kind: Kind,
        key: &ObjectKey,
        entry_hosts: impl Fn(&ObjectKey) -> Vec<Name>,
    ) -> bool {
        let object = (kind, key.clone());
        let Some(route) = self.gateway_routes.remove(&object) else { return false };
        if let Some(routes) = self.of_gateways.converted.remove(&object) {
            self.of_gateways.update(&routes, false);
            self.unlink_targets(&routes);
        }
        for parent in parents_of(&route) {
            if self.parents.get_mut(&parent).is_some_and(|routes| routes.update(kind, &route, false)) {
                self.relink_parent(&parent, &entry_hosts);
            }
        }
        true
    }

    /// Returns the routes of the Gateway API with this parent, including those that istiod ignores (see
    /// `RoutesOfParent::listed`).
    pub(super) fn routes_of_parent(&self, parent: &ParentKey) -> impl Iterator<Item = &RouteObject> + use<'_> {
        self.parents.get(parent).into_iter().flat_map(|routes| &routes.listed)
    }

    /// Converts the routes of a parent into VirtualServices again, for example because the parent's hosts changed.
    pub(super) fn relink_parent(&mut self, parent: &ParentKey, entry_hosts: impl Fn(&ObjectKey) -> Vec<Name>) {
        let Some(mut routes) = self.parents.remove(parent) else { return };
        for linked in routes.linked.drain(..) {
            self.unlink_routes(&linked);
        }
        if routes.valid.is_empty() && routes.ignored.is_empty() {
            return;
        }
        let hosts = match parent.0 {
            RouteParentKind::Service => vec![self.domain.service_host(&parent.1)],
            RouteParentKind::ServiceEntry => entry_hosts(&parent.1),
        };
        let used = [&routes.valid, &routes.ignored].map(|routes| routes.iter().take(MAX_ROUTES_PER_PARENT));
        let objects: Vec<_> = used[0].clone().map(|((.., kind), route)| (*kind, Arc::clone(route))).collect();
        routes.listed = used.into_iter().flatten().map(|((_, key, kind), _)| (*kind, key.clone())).collect();
        if !hosts.is_empty() {
            routes.linked = convert_routes(parent, &hosts, &objects, &self.domain).into_iter().map(Arc::new).collect();
        }
        for linked in &routes.linked {
            self.link_routes(linked);
        }
        self.parents.insert(parent.clone(), routes);
    }

    pub(super) fn gateway_route(&self, kind: Kind, key: &ObjectKey) -> Option<&Arc<GatewayRoute>> {
        self.gateway_routes.get(&(kind, key.clone()))
    }

    pub(super) fn gateway_route_keys(&self, kind: Kind) -> impl Iterator<Item = &ObjectKey> {
        self.gateway_routes.keys().filter(move |(known, _)| *known == kind).map(|(_, key)| key)
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<&Arc<VirtualService>> {
        self.services.get(key)
    }

    pub(super) fn contains(&self, service: &VirtualService) -> bool {
        self.services.contains(service)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.services.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.services.len()
    }

    /// Updates the VirtualServices that delegate to `delegate`. If `delegate` is `None`, updates all VirtualServices
    /// that have a delegate.
    pub(super) fn remerge(&mut self, delegate: Option<&ObjectKey>, default_export: &ExportTo) {
        let keys: Vec<&ObjectKey> = match delegate {
            Some(key) => self.roots.get(key).into_iter().flatten().collect(),
            None => self.delegates.keys().collect(),
        };
        let roots: Vec<_> = keys.into_iter().filter_map(|key| self.services.get(key)).cloned().collect();
        for root in roots {
            self.unlink(&root.key);
            self.link(&root, default_export);
        }
    }

    /// Adds the routes of a VirtualService, with those of its delegates, to the maps by host. A VirtualService without
    /// hosts is only a delegate, and is not added itself.
    fn link(&mut self, original: &Arc<VirtualService>, default_export: &ExportTo) {
        if original.hosts.is_empty() {
            return;
        }
        let mut service = Arc::clone(original);
        if original.http.iter().any(|route| route.delegate.is_some()) {
            let http =
                original.http.iter().flat_map(|route| self.expand_delegate(original, route, default_export)).collect();
            service = Arc::new(VirtualService { http, ..VirtualService::clone(original) });
            let delegates: Vec<_> = original.http.iter().filter_map(|route| route.delegate.clone()).collect();
            for delegate in &delegates {
                self.roots.entry(delegate.clone()).or_default().insert(original.key.clone());
            }
            self.delegates.insert(original.key.clone(), delegates);
        }
        let routes = Arc::new(HostRoutes::of_virtual_service(service));
        self.link_routes(&routes);
        self.of_gateways.update(&routes, true);
        self.linked.insert(original.key.clone(), routes);
    }

    fn unlink(&mut self, key: &ObjectKey) {
        for delegate in self.delegates.remove(key).unwrap_or_default() {
            if self.roots.get_mut(&delegate).is_some_and(|roots| roots.remove(key) && roots.is_empty()) {
                self.roots.remove(&delegate);
            }
        }
        if let Some(routes) = self.linked.remove(key) {
            self.unlink_routes(&routes);
            self.of_gateways.update(&routes, false);
        }
    }

    fn link_routes(&mut self, routes: &Arc<HostRoutes>) {
        self.of_gateways.paths.clear();
        for host in &routes.hosts {
            self.by_host.insert(&self.domain.resolve_short_name(host, &routes.key.namespace), routes, is_older);
        }
        self.link_targets(routes);
    }

    fn link_targets(&mut self, routes: &Arc<HostRoutes>) {
        for host in find_route_hosts(routes, &self.domain) {
            self.by_target.insert(&host, routes, is_older);
        }
    }

    fn unlink_routes(&mut self, routes: &Arc<HostRoutes>) {
        self.of_gateways.paths.clear();
        for host in &routes.hosts {
            self.by_host.remove_sorted(&self.domain.resolve_short_name(host, &routes.key.namespace), routes, is_older);
        }
        self.unlink_targets(routes);
    }

    fn unlink_targets(&mut self, routes: &Arc<HostRoutes>) {
        for host in find_route_hosts(routes, &self.domain) {
            self.by_target.remove_sorted(&host, routes, is_older);
        }
    }

    /// Returns the route itself, or the routes of its delegate. `root` is the VirtualService that contains `route`.
    ///
    /// The result is empty if the delegate does not exist, or if its `exportTo` hides it from the namespace of `root`.
    /// Delegates of delegates are ignored, so there are no loops.
    fn expand_delegate(&self, root: &VirtualService, route: &HttpRoute, default_export: &ExportTo) -> Vec<HttpRoute> {
        let Some(key) = &route.delegate else { return vec![route.clone()] };
        let is_visible = |service: &&Arc<VirtualService>| {
            let export = service.export_to.as_ref().unwrap_or(default_export);
            service.hosts.is_empty() && export.rank(&service.key.namespace, &root.key.namespace).is_some()
        };
        let Some(service) = self.services.get(key).filter(is_visible) else { return Vec::new() };
        let merge = |delegate: &HttpRoute| {
            let matches = merge_matches(&route.matches, &delegate.matches)?;
            // A value that the delegate's route lacks comes from the root's route (`mergeHTTPRoute`).
            let response = delegate.response.or(route.response);
            let timeouts = delegate.timeouts.or(&route.timeouts);
            let mut merged = HttpRoute {
                matches,
                response,
                abort: delegate.abort.or(route.abort),
                effects: RouteEffects::inherit(delegate.effects.as_ref(), route.effects.as_ref()),
                timeouts,
                ..delegate.clone()
            };
            for destination in &mut merged.route {
                destination.host = self.domain.resolve_short_name(&destination.host, &service.key.namespace);
            }
            Some(merged)
        };
        service.http.iter().filter_map(merge).collect()
    }
}

fn is_older(a: &HostRoutes, b: &HostRoutes) -> bool {
    a.creation_order() < b.creation_order()
}

/// Returns every parent of a route once.
fn parents_of(route: &GatewayRoute) -> BTreeSet<ParentKey> {
    route.parents.iter().map(|parent| (parent.kind, parent.key.clone())).collect()
}

/// Returns all hosts to which the routes of a VirtualService lead.
fn find_route_hosts(service: &VirtualService, domain: &ClusterDomain) -> BTreeSet<Name> {
    let http = service.http.iter().flat_map(|route| &route.route);
    let l4 = service.tcp.iter().chain(&service.tls).flat_map(|route| &route.route);
    http.chain(l4).map(|destination| domain.resolve_short_name(&destination.host, &service.key.namespace)).collect()
}

/// Merges the conditions of a delegate's route into those of the root's route. Each match of the delegate must stay
/// within at least one match of the root. For example, the path prefix `/shop/cart` stays within `/shop`. Returns
/// `None` if a match breaks this rule (`mergeHTTPMatchRequests`).
fn merge_matches(root: &[HttpMatch], delegate: &[HttpMatch]) -> Option<Vec<HttpMatch>> {
    if root.is_empty() || delegate.is_empty() {
        return Some(if root.is_empty() { delegate } else { root }.to_vec());
    }
    let mut merged = Vec::new();
    for delegate in delegate {
        let before = merged.len();
        merged.extend(root.iter().filter(|root| is_within(delegate, root)).map(|root| merge_match(root, delegate)));
        if merged.len() == before {
            return None;
        }
    }
    Some(merged)
}

/// Returns whether the conditions of `delegate` stay within those of `root` (the opposite of istiod's `hasConflict`).
fn is_within(delegate: &HttpMatch, root: &HttpMatch) -> bool {
    string_is_within(delegate.uri.as_ref(), root.uri.as_ref())
        && string_is_within(delegate.scheme.as_ref(), root.scheme.as_ref())
        && string_is_within(delegate.method.as_ref(), root.method.as_ref())
        && string_is_within(delegate.authority.as_ref(), root.authority.as_ref())
        && strings_are_within(&delegate.headers, &root.headers)
        && strings_are_within(&delegate.without_headers, &root.without_headers)
        && strings_are_within(&delegate.query_params, &root.query_params)
        && delegate.ignore_uri_case == root.ignore_uri_case
        && is_compatible(delegate.port.as_ref(), root.port.as_ref())
        && (root.source_namespace.is_none() || delegate.source_namespace == root.source_namespace)
        && (root.gateways.is_empty() || delegate.gateways.iter().all(|gateway| root.gateways.contains(gateway)))
        && root.source_labels.iter().all(|(key, value)| delegate.source_labels.get(key).is_none_or(|own| own == value))
}

/// Returns whether two conditions can both hold. A condition that is `None` always holds.
fn is_compatible<T: PartialEq>(a: Option<&T>, b: Option<&T>) -> bool {
    a.is_none() || b.is_none() || a == b
}

fn strings_are_within(delegate: &[(Name, StringMatch)], root: &[(Name, StringMatch)]) -> bool {
    root.iter().all(|(name, root)| {
        let own = delegate.iter().find(|(known, _)| known == name);
        string_is_within(own.map(|(_, own)| own), Some(root))
    })
}

/// Returns whether `root` matches every string that `delegate` matches (the opposite of istiod's
/// `stringMatchConflict`). If one of the two conditions is missing, returns `true`.
fn string_is_within(delegate: Option<&StringMatch>, root: Option<&StringMatch>) -> bool {
    match (delegate, root) {
        (None, _) | (_, None) => true,
        (Some(StringMatch::Exact(delegate)), Some(StringMatch::Exact(root))) => delegate == root,
        (Some(StringMatch::Exact(delegate) | StringMatch::Prefix(delegate)), Some(StringMatch::Prefix(root))) => {
            delegate.starts_with(&**root)
        }
        _ => false,
    }
}

/// Merges two conditions. A value that the delegate lacks comes from the root (`mergeHTTPMatchRequest`).
fn merge_match(root: &HttpMatch, delegate: &HttpMatch) -> HttpMatch {
    let labels = root.source_labels.iter().chain(delegate.source_labels.iter());
    let with_gaps_filled = |root: &[(Name, StringMatch)], delegate: &[(Name, StringMatch)]| {
        let is_missing = |(name, _): &&(Name, StringMatch)| !delegate.iter().any(|(known, _)| known == name);
        delegate.iter().chain(root.iter().filter(is_missing)).cloned().collect()
    };
    HttpMatch {
        uri: delegate.uri.clone().or_else(|| root.uri.clone()),
        ignore_uri_case: delegate.ignore_uri_case,
        authority: delegate.authority.clone().or_else(|| root.authority.clone()),
        method: delegate.method.clone().or_else(|| root.method.clone()),
        scheme: delegate.scheme.clone().or_else(|| root.scheme.clone()),
        headers: with_gaps_filled(&root.headers, &delegate.headers),
        without_headers: with_gaps_filled(&root.without_headers, &delegate.without_headers),
        query_params: with_gaps_filled(&root.query_params, &delegate.query_params),
        port: delegate.port.or(root.port),
        source_labels: labels.cloned().collect(),
        source_namespace: delegate.source_namespace.clone().or_else(|| root.source_namespace.clone()),
        gateways: if delegate.gateways.is_empty() { root.gateways.clone() } else { delegate.gateways.clone() },
        has_unread_condition: delegate.has_unread_condition || root.has_unread_condition,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::facts::{Delta, Fact, GatewayHttpRule, GatewayRouteRules, RouteParent};
    use crate::net::Ktime;

    #[test]
    fn the_youngest_route_beyond_the_limit_waits_for_room() {
        let key = |name: &str| ObjectKey { namespace: "shop".into(), name: name.into() };
        let mut index = Index::new();
        let add_route = |number: usize| {
            let route = GatewayRoute {
                key: key(&number.to_string()),
                created: Timestamp(number as u32),
                parents: vec![RouteParent { kind: RouteParentKind::Service, key: key("web"), port: None }],
                gateways: Vec::new(),
                hostnames: Vec::new(),
                manager: None,
                rules: GatewayRouteRules::Http(vec![GatewayHttpRule::default()]),
            };
            Delta::Upsert(Box::new(Fact::HTTPRoute(route)))
        };
        for number in 0..=MAX_ROUTES_PER_PARENT {
            index.apply(Ktime(0), &add_route(number));
        }
        let check = |index: &Index, first: usize, is_past_limit: bool| {
            let used = index.virtual_services.routes_of_parent(&(RouteParentKind::Service, key("web")));
            let expected = (first..first + MAX_ROUTES_PER_PARENT).map(|number| key(&number.to_string()));
            assert!(used.map(|(_, key)| key.clone()).eq(expected));
            assert_eq!(index.is_route_past_limit(Kind::HTTPRoute, &key("1")), is_past_limit);
        };
        check(&index, 0, true);
        index.apply(Ktime(0), &Delta::Remove(Kind::HTTPRoute, key("0")));
        check(&index, 1, false);
    }
}
