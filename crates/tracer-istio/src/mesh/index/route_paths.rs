//! Finds the routes that a path can match, so that a request does not try all of a host's thousands of routes.

use super::Index;
use crate::mesh::facts::{HttpMatch, Kind, ObjectKey, StringMatch};
use crate::mesh::gateway::attachment::list_named_gateways;
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::request::find_literal_start;
use rustc_hash::FxHashMap as HashMap;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The largest number of objects, and of routes in one object, that are tried one after the other.
const MAX_SCANNED: usize = 16;

/// The routes of a list that a request to one Gateway can match.
pub(crate) struct PathMatches {
    /// The position of the first object that names the Gateway, or the length of the list.
    pub(crate) first: usize,
    /// For each object, by its position, the positions of its routes that the path can match.
    pub(crate) routes: BTreeMap<usize, Vec<usize>>,
}

#[derive(Debug, Default)]
struct PathTable {
    /// The positions of objects and routes, by the text with which their paths begin.
    by_prefix: HashMap<Box<str>, Vec<(usize, usize)>>,
    first_by_gateway: HashMap<(Kind, ObjectKey), usize>,
}

/// A table for each list of routes that a request has needed, by the address of the list. Only questions about a
/// request fill it, so the flows of a daemon cost no memory here.
#[derive(Debug, Default)]
pub(super) struct RoutePaths(RefCell<HashMap<usize, PathTable>>);

impl RoutePaths {
    /// Must be called whenever a list of routes changes.
    pub(super) fn clear(&mut self) {
        if !self.0.get_mut().is_empty() {
            *self = Self::default();
        }
    }
}

impl Index {
    /// Returns the HTTP routes that can match a path without its query. `list` is from `routes_for_gateway_host`.
    /// Returns `None` if the list is so short that the caller should try all routes.
    pub(crate) fn find_path_matches(
        &self,
        list: &[Arc<HostRoutes>],
        (kind, gateway): (Kind, &ObjectKey),
        path: &str,
    ) -> Option<PathMatches> {
        if list.len() <= MAX_SCANNED && list.iter().all(|routes| routes.http.len() <= MAX_SCANNED) {
            return None;
        }
        let mut tables = self.virtual_services.of_gateways.paths.0.borrow_mut();
        let table = tables.entry(list.as_ptr().addr()).or_insert_with(|| build_table(self, list));
        let prefixes = (0..=path.len()).filter_map(|end| path.get(..end));
        let mut found: Vec<_> = prefixes.filter_map(|prefix| table.by_prefix.get(prefix)).flatten().copied().collect();
        found.sort_unstable();
        found.dedup();
        let first = table.first_by_gateway.get(&(kind, gateway.clone())).copied().unwrap_or(list.len());
        let mut matches = PathMatches { first, routes: BTreeMap::new() };
        for (object, route) in found {
            matches.routes.entry(object).or_default().push(route);
        }
        Some(matches)
    }
}

fn build_table(index: &Index, list: &[Arc<HostRoutes>]) -> PathTable {
    let mut table = PathTable::default();
    for (object, routes) in list.iter().enumerate() {
        for gateway in list_named_gateways(index, routes) {
            table.first_by_gateway.entry(gateway).or_insert(object);
        }
        for (at, route) in routes.http.iter().enumerate() {
            for prefix in route.matches.iter().map(find_prefix).chain(route.matches.is_empty().then_some("")) {
                table.by_prefix.entry(prefix.into()).or_default().push((object, at));
            }
        }
    }
    table
}

/// Returns a text with which every path begins that fulfils the match.
fn find_prefix(matched: &HttpMatch) -> &str {
    match matched.uri.as_ref().filter(|uri| !matched.ignore_uri_case && !uri.matches_every_path()) {
        Some(StringMatch::Exact(text) | StringMatch::Prefix(text)) => text,
        Some(StringMatch::PathPrefix(text)) => text.trim_end_matches('/'),
        Some(StringMatch::Regex(regex)) => find_literal_start(regex),
        Some(StringMatch::Present) | None => "",
    }
}
