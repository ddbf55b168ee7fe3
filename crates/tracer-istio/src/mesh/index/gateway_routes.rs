//! The routes that name a gateway, by their Gateways and by their hosts.

use super::Index;
use super::maps::HasCreationTime;
use super::route_paths::RoutePaths;
use crate::mesh::facts::{GatewayRoute, HttpMatch, Kind, ObjectKey, StringMatch};
use crate::mesh::gateway::attachment::{find_generating_gateway, resolve_gateway_name};
use crate::mesh::gateway_api::{HostRoutes, RouteObject};
use crate::mesh::hosts::HostMap;
use crate::mesh::request::is_invalid_regex;
use rustc_hash::FxHashMap as HashMap;
use std::collections::BTreeMap;
use std::sync::Arc;

type RoutesByObject = BTreeMap<RouteObject, Arc<HostRoutes>>;

/// VirtualServices with `gateways`, and the routes of the Gateway API with a Gateway as a parent.
#[derive(Debug, Default)]
pub(super) struct GatewayRoutes {
    /// The routes of the Gateway API, each converted on its own.
    pub(super) converted: HashMap<RouteObject, Arc<HostRoutes>>,
    /// The same routes by their hostnames. VirtualServices are in the map of all hosts.
    by_host: HostMap<HostRoutes>,
    by_gateway: HashMap<ObjectKey, RoutesByObject>,
    /// Those with `tcp` or `tls` routes, which a gateway finds by their Gateway and not by a host.
    streams_by_gateway: HashMap<ObjectKey, RoutesByObject>,
    /// Those with a regular expression that cannot be parsed.
    with_invalid_regex: RoutesByObject,
    pub(super) paths: RoutePaths,
}

impl GatewayRoutes {
    /// Adds routes, or removes them.
    pub(super) fn update(&mut self, routes: &Arc<HostRoutes>, is_added: bool) {
        self.paths.clear();
        let (kind, key) = routes.object();
        let set = |map: &mut RoutesByObject| {
            if is_added {
                map.insert((kind, key.clone()), Arc::clone(routes));
            } else {
                map.remove(&(kind, key.clone()));
            }
        };
        let is_stream = !routes.tcp.is_empty() || !routes.tls.is_empty();
        for name in routes.gateways.iter().filter(|name| **name != "mesh") {
            let (namespace, name) = resolve_gateway_name(name, &key.namespace);
            let name = find_generating_gateway(name).unwrap_or(name);
            let gateway = ObjectKey { namespace: namespace.into(), name: name.into() };
            for map in
                [Some(&mut self.by_gateway), is_stream.then_some(&mut self.streams_by_gateway)].into_iter().flatten()
            {
                let of_gateway = map.entry(gateway.clone()).or_default();
                set(of_gateway);
                if of_gateway.is_empty() {
                    map.remove(&gateway);
                }
            }
        }
        let is_for_gateway = routes.gateways.iter().any(|name| *name != "mesh");
        if !is_added || is_for_gateway && routes.http.iter().flat_map(|route| &route.matches).any(has_invalid_regex) {
            set(&mut self.with_invalid_regex);
        }
        if kind == Kind::VirtualService {
            return;
        }
        let is_older = |one: &HostRoutes, other: &HostRoutes| one.creation_order() < other.creation_order();
        for host in &routes.hosts {
            if is_added {
                self.by_host.insert(host, routes, is_older);
            } else {
                self.by_host.remove_sorted(host, routes, is_older);
            }
        }
    }
}

fn has_invalid_regex(matched: &HttpMatch) -> bool {
    let named = matched.headers.iter().chain(&matched.query_params).map(|(_, condition)| condition);
    matched.uri.iter().chain(named).any(|own| matches!(own, StringMatch::Regex(regex) if is_invalid_regex(regex)))
}

impl Index {
    /// Returns the VirtualServices and the gateways' routes whose hosts match a name, each list with the rank of its
    /// host (see `rank_host`).
    pub(crate) fn routes_for_gateway_host<'a, 'h>(
        &'a self,
        name: &'h str,
    ) -> impl Iterator<Item = (usize, &'a [Arc<HostRoutes>])> + use<'a, 'h> {
        let table = &self.virtual_services;
        table.by_host.ranked(name).chain(table.of_gateways.by_host.ranked(name))
    }

    /// Returns the routes that name a Gateway with this key, in either API.
    pub(crate) fn routes_of_gateway(&self, gateway: &ObjectKey) -> impl Iterator<Item = &HostRoutes> + use<'_> {
        list(self.virtual_services.of_gateways.by_gateway.get(gateway))
    }

    pub(crate) fn stream_routes_of_gateway(&self, gateway: &ObjectKey) -> impl Iterator<Item = &HostRoutes> + use<'_> {
        list(self.virtual_services.of_gateways.streams_by_gateway.get(gateway))
    }

    /// Returns the routes that name any Gateway, once for each of their Gateways.
    pub(crate) fn routes_of_gateways(&self) -> impl Iterator<Item = &HostRoutes> {
        self.virtual_services.of_gateways.by_gateway.values().flat_map(|routes| list(Some(routes)))
    }

    pub(crate) fn routes_with_invalid_regex(&self) -> impl Iterator<Item = &HostRoutes> {
        list(Some(&self.virtual_services.of_gateways.with_invalid_regex))
    }

    pub fn route_of_gateway_api(&self, kind: Kind, key: &ObjectKey) -> Option<&GatewayRoute> {
        self.virtual_services.gateway_route(kind, key).map(AsRef::as_ref)
    }
}

fn list(routes: Option<&RoutesByObject>) -> impl Iterator<Item = &HostRoutes> {
    routes.into_iter().flat_map(BTreeMap::values).map(AsRef::as_ref)
}
