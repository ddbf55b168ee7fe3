//! Step G4 of `docs/gateways.md`: the virtual host for a request's Host, and the routes that the request may take
//! (`buildGatewayHTTPRouteConfig`).

use super::ObjectField;
use super::attachment::{check_attachment, is_isolated, names_server, rank_routes};
use super::server::{AnyServer, rank_host};
use crate::mesh::facts::{HttpMatch, HttpRoute, Kind, L4Route, RouteDestination, StringMatch};
use crate::mesh::gateway_api::{HostRoutes, match_precedence};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::request::MaybeMatch;
use crate::mesh::xds::routes::{HttpRequest, PossibleRoute, RouteAction, matches_request, route_actions};

/// The routes of the most specific domain that matches a Host.
#[derive(Debug)]
pub(crate) struct GatewayHost<'a> {
    /// The server whose `httpsRedirect` applies to the domain.
    pub(crate) redirect: Option<AnyServer<'a>>,
    /// In the order of Envoy's route table.
    pub(crate) tables: Vec<RouteTable<'a>>,
}

/// A VirtualService, or the routes of the Gateway API that istiod merges into one, because they have the same hostname.
#[derive(Debug)]
pub(crate) struct RouteTable<'a> {
    pub(crate) server: AnyServer<'a>,
    /// The oldest first, each with the positions of the routes to try. `None` stands for all. Never empty.
    members: Vec<(&'a HostRoutes, Option<Vec<usize>>)>,
}

/// A route that a request may take, with its server and its object.
pub(crate) type PossibleGatewayRoute<'a> = (AnyServer<'a>, &'a HostRoutes, PossibleRoute<'a>);

/// One entry of Envoy's route table.
#[derive(Clone, Copy)]
struct TableEntry<'a> {
    server: AnyServer<'a>,
    routes: &'a HostRoutes,
    route: &'a HttpRoute,
    is_catch_all: bool,
    is_match: MaybeMatch,
}

/// Returns the virtual host that these servers have for a normalized Host.
pub(crate) fn find_gateway_host<'a>(
    scope: &ProxyScope<'a>,
    servers: &[AnyServer<'a>],
    host: &str,
) -> Option<GatewayHost<'a>> {
    find_host_for_path(scope, servers, host, None)
}

/// Like [`find_gateway_host`]. With a path, the virtual host may lack routes that cannot match it.
pub(crate) fn find_host_for_path<'a>(
    scope: &ProxyScope<'a>,
    servers: &[AnyServer<'a>],
    host: &str,
    path: Option<&str>,
) -> Option<GatewayHost<'a>> {
    // A domain is the more specific one of a server's host and a route's host. Both match `host`, so the rank
    // identifies the domain.
    let mut tables: Vec<(usize, RouteTable<'a>)> = Vec::new();
    for &server in servers.iter().filter(|server| server.has_host(host)) {
        let before = tables.len();
        for (route_rank, candidates) in scope.index.routes_for_gateway_host(host) {
            let route_host = if route_rank == usize::MAX {
                host.to_owned()
            } else {
                format!("*{}", &host[host.len() - route_rank..])
            };
            let is_isolated = is_isolated(server, &route_host);
            let mut merged: Option<(usize, RouteTable<'a>)> = None;
            let matches = path.and_then(|path| scope.index.find_path_matches(candidates, server.gateway(), path));
            let best_rank = server.hosts().filter_map(|(_, own)| rank_host(own, host)).max();
            // Whatever their paths are, the first routes with the best rank decide the domain and the table's age.
            let (mut next, mut has_domain) = (matches.as_ref().map_or(0, |own| own.first), false);
            loop {
                let at = match matches.as_ref().filter(|_| has_domain) {
                    Some(matches) => matches.routes.range(next..).next().map_or(candidates.len(), |(at, _)| *at),
                    None => next,
                };
                let Some(routes) = candidates.get(at).map(AsRef::as_ref) else { break };
                next = at + 1;
                let offered = server.hosts().filter(|(own, _)| own.is_none_or(|own| *own == *routes.key.namespace));
                let Some(rank) = offered.filter_map(|(_, own)| rank_host(own, host)).max() else { continue };
                if check_attachment(scope, server, routes).is_err() || !has_http_routes(scope, server, routes) {
                    continue;
                }
                has_domain |= Some(rank) == best_rank || route_rank == usize::MAX;
                let member = || (routes, matches.as_ref().map(|own| own.routes.get(&at).cloned().unwrap_or_default()));
                let table = || (rank.max(route_rank), RouteTable { server, members: vec![member()] });
                match &mut merged {
                    _ if !routes.is_gateway_api() => tables.push(table()),
                    _ if is_isolated => {}
                    Some((_, merged)) => merged.members.push(member()),
                    None => merged = Some(table()),
                }
            }
            if let Some((_, table)) = &mut merged {
                table.members.sort_by_key(|(routes, _)| (routes.created, &routes.key));
            }
            // Among merged routes of the same age, istiod's order by name puts the wildcards first.
            tables.splice(before..before, merged);
        }
        tables[before..].sort_by_key(|(_, table)| {
            let first = table.members[0].0;
            let (rank, is_later, (created, name, namespace)) = rank_routes(scope, first);
            (rank, is_later, created, (!first.is_gateway_api()).then_some((name, namespace)))
        });
    }
    // A server that redirects has its own hosts as domains. A host with a namespace is no valid domain.
    let redirects = servers.iter().filter(|server| server.redirects_to_https()).flat_map(|server| {
        let hosts = server.hosts().filter(|(namespace, _)| namespace.is_none());
        hosts.filter_map(|(_, own)| Some((rank_host(own, host)?, *server)))
    });
    let best = tables.iter().map(|(rank, _)| *rank).chain(redirects.clone().map(|(rank, _)| rank)).max()?;
    tables.retain(|(rank, _)| *rank == best);
    let mut sources = tables.iter().map(|(rank, table)| (*rank, table.server)).chain(redirects);
    let redirect =
        sources.find(|(rank, server)| *rank == best && server.redirects_to_https()).map(|(_, server)| server);
    Some(GatewayHost { redirect, tables: tables.into_iter().map(|(_, table)| table).collect() })
}

impl<'a> GatewayHost<'a> {
    /// Returns the routes that a request may take, in order, up to the first one that certainly matches. If none
    /// does, the last item is [`RouteAction::NotFound`]. The result is empty only if the host has no routes.
    pub(crate) fn find_routes(
        &self,
        scope: &ProxyScope<'a>,
        request: &HttpRequest<'_>,
    ) -> Vec<PossibleGatewayRoute<'a>> {
        let mut entries = Vec::new();
        for table in &self.tables {
            entries.extend(table.find_entries(scope, request));
        }
        // Routes that match everything go last, whichever object they come from (`SortVHostRoutes`).
        entries.sort_by_key(|entry| entry.is_catch_all);
        entries.dedup_by(|later, first| std::ptr::eq(later.route, first.route) && later.is_match.is_none());
        let (mut possible, mut depends_on_unseen) = (Vec::new(), false);
        for TableEntry { server, routes, route, is_match, .. } in entries {
            depends_on_unseen |= is_match.is_none();
            let to_route = |action| (server, routes, PossibleRoute { action, route: Some(route), depends_on_unseen });
            possible.extend(route_actions(route).map(to_route));
            if is_match == Some(true) {
                return possible;
            }
        }
        let not_found = PossibleRoute { action: RouteAction::NotFound, route: None, depends_on_unseen };
        possible.extend(self.tables.first().map(|table| (table.server, table.members[0].0, not_found)));
        possible
    }
}

impl<'a> RouteTable<'a> {
    /// Returns the entries that the request may match. istiod drops those behind a route that matches everything.
    fn find_entries(&self, scope: &ProxyScope<'a>, request: &HttpRequest<'_>) -> Vec<TableEntry<'a>> {
        let (server, mut entries) = (self.server, Vec::new());
        for (routes, positions) in &self.members {
            let all = routes.http.iter().take(if positions.is_none() { usize::MAX } else { 0 });
            let tried = all.chain(positions.iter().flatten().map(|at| &routes.http[*at]));
            for (route, matched) in list_matches_among(scope, server, routes, tried) {
                let is_match = matched.map_or(Some(true), |matched| matches_request(matched, request));
                if is_match != Some(false) {
                    entries.push(TableEntry {
                        server,
                        routes,
                        route,
                        is_catch_all: matched.is_none_or(is_catch_all),
                        is_match,
                    });
                }
            }
        }
        if self.members[0].0.is_gateway_api() {
            entries.sort_by_key(|entry| match_precedence(entry.route));
        }
        entries.truncate(entries.iter().position(|entry| entry.is_catch_all).map_or(usize::MAX, |at| at + 1));
        entries
    }
}

/// Returns each match that applies to the server, with its route (`sourceMatchHTTP`). `None`: the route has no match.
pub(crate) fn list_matches<'a>(
    scope: &ProxyScope<'a>,
    server: AnyServer<'a>,
    routes: &'a HostRoutes,
) -> impl Iterator<Item = (&'a HttpRoute, Option<&'a HttpMatch>)> + use<'a> {
    list_matches_among(scope, server, routes, routes.http.iter())
}

fn list_matches_among<'a, R: Iterator<Item = &'a HttpRoute>>(
    scope: &ProxyScope<'a>,
    server: AnyServer<'a>,
    routes: &'a HostRoutes,
    tried: R,
) -> impl Iterator<Item = (&'a HttpRoute, Option<&'a HttpMatch>)> + use<'a, R> {
    let (index, pod) = (scope.index, scope.proxy);
    let applies = move |matched: &&HttpMatch| {
        let by_source = || {
            index.selects_proxy(&matched.source_labels, pod)
                && matched.source_namespace.as_ref().is_none_or(|own| *own == pod.key.namespace)
        };
        matched.port.is_none_or(|port| port == server.port())
            && if matched.gateways.is_empty() {
                by_source()
            } else {
                names_server(&matched.gateways, &routes.key.namespace, server)
            }
    };
    tried.flat_map(move |route| {
        let matches = route.matches.iter().filter(applies).map(Some).chain(route.matches.is_empty().then_some(None));
        matches.map(move |matched| (route, matched))
    })
}

pub(crate) fn has_http_routes<'a>(scope: &ProxyScope<'a>, server: AnyServer<'a>, routes: &'a HostRoutes) -> bool {
    list_matches(scope, server, routes).next().is_some()
}

/// Returns whether istiod regards a match as one for every request (`IsCatchAllRoute`).
fn is_catch_all(matched: &HttpMatch) -> bool {
    let has_every_path = match &matched.uri {
        Some(StringMatch::Prefix(path) | StringMatch::PathPrefix(path)) => *path == "/",
        Some(StringMatch::Regex(regex)) => *regex == ".*",
        Some(StringMatch::Exact(_)) => false,
        Some(StringMatch::Present) | None => true,
    };
    has_every_path
        && !matched.has_unread_condition
        && [&matched.authority, &matched.method, &matched.scheme].iter().all(|own| own.is_none())
        && [&matched.headers, &matched.without_headers, &matched.query_params].iter().all(|own| own.is_empty())
}

/// Returns the field of a route, or that of all routes. `part` is a field of the route, by its name in a
/// VirtualService and in the Gateway API.
pub(crate) fn route_field(
    index: &Index,
    routes: &HostRoutes,
    route: Option<&HttpRoute>,
    part: [&str; 2],
) -> ObjectField {
    let (kind, key) = route.and_then(|route| routes.find_owner(route)).unwrap_or_else(|| routes.object());
    let path = if kind == Kind::VirtualService {
        // The routes of delegates shift the positions.
        let at = route.and_then(|route| routes.http.element_offset(route));
        let at = at.filter(|_| index.delegates_of(key).is_empty()).map_or_else(|| "*".to_owned(), |at| at.to_string());
        format!("spec.http[{at}]{}", part[0])
    } else {
        format!("spec.rules[{}]{}", route.and_then(|route| route.name.rsplit('.').next()).unwrap_or("*"), part[1])
    };
    ObjectField::new(kind, key, path)
}

/// Returns the field with these destinations of a `tcp` or `tls` route.
pub(crate) fn stream_field(routes: &HostRoutes, destinations: &[RouteDestination]) -> ObjectField {
    let position = |list: &[L4Route]| list.iter().position(|route| route.route.as_ptr() == destinations.as_ptr());
    let (list, at) = position(&routes.tcp).map_or(("tls", position(&routes.tls)), |at| ("tcp", Some(at)));
    let at = at.unwrap_or_default();
    match routes.object() {
        (Kind::VirtualService, key) => ObjectField::new(Kind::VirtualService, key, format!("spec.{list}[{at}].route")),
        (kind, key) => ObjectField::new(kind, key, format!("spec.rules[{at}].backendRefs")),
    }
}
