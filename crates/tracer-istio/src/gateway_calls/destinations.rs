//! The destinations of routes that fail for every client, whichever proxy has the route.

use crate::mesh::facts::{Kind, Labels, ObjectKey, RouteDestination};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::list_patterns;
use crate::mesh::index::Index;
use crate::net::{Ktime, Name};
use rustc_hash::FxHashMap as HashMap;
use std::fmt;

/// What a destination lacks. The first value is its host.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum DestinationFault {
    /// Other manifests may have the Service.
    Service(Name),
    Port(Name, u16),
    /// No DestinationRule of any namespace has the subset.
    Subset(Name, Name),
    /// The Service has endpoints, but the subset has none.
    PodsOfSubset(Name, Name),
}

/// Checks the destinations of many routes.
#[derive(Debug)]
pub struct DestinationCheck<'i> {
    index: &'i Index,
    /// The labels of the subsets, by the host of their rule and their name.
    subsets: HashMap<(Name, Name), Vec<&'i Labels>>,
    as_of: Ktime,
}

impl<'i> DestinationCheck<'i> {
    pub fn new(index: &'i Index, as_of: Ktime) -> Self {
        let mut subsets: HashMap<_, Vec<_>> = HashMap::default();
        for rule in index.all_destination_rules() {
            let host = index.domain().resolve_short_name(&rule.host, &rule.key.namespace);
            for subset in &rule.subsets {
                subsets.entry((host.clone(), subset.name.clone())).or_default().push(&subset.labels);
            }
        }
        Self { index, subsets, as_of }
    }

    /// `destination` has a full host name.
    pub fn find_fault(&self, destination: &RouteDestination) -> Option<DestinationFault> {
        let RouteDestination { host, port, subset, .. } = destination;
        let services = self.index.services_named(host);
        let Some(service) = services.first() else { return Some(DestinationFault::Service(host.clone())) };
        if service.alias_of.is_some() {
            return None;
        }
        if let Some(port) = port.filter(|port| services.iter().all(|service| service.port(*port).is_none())) {
            return Some(DestinationFault::Port(host.clone(), port));
        }
        let subset = subset.as_ref().filter(|_| !self.index.is_withheld(Kind::DestinationRule))?;
        let selectors: Vec<_> =
            list_patterns(host).filter_map(|pattern| self.subsets.get(&(pattern, subset.clone()))).flatten().collect();
        if selectors.is_empty() {
            return Some(DestinationFault::Subset(host.clone(), subset.clone()));
        }
        // istiod and controllers add these labels.
        let is_added = |key: &str| key.starts_with("topology.") || key.ends_with("/hostname") || key.ends_with("-hash");
        let selects = |labels: &Labels| {
            selectors.iter().any(|all| all.iter().all(|(key, value)| is_added(key) || labels.get(key) == Some(value)))
        };
        let port = port.map_or(service.ports.first(), |port| service.port(port))?;
        let endpoints = self.index.endpoints(service, port, self.as_of);
        (!endpoints.is_empty() && !service.is_headless() && !endpoints.iter().any(|end| end.labels.is_none_or(selects)))
            .then(|| DestinationFault::PodsOfSubset(host.clone(), subset.clone()))
    }

    /// Returns the destinations of all rules of a VirtualService, or of a route for a Gateway.
    pub fn list_destinations(&self, kind: Kind, key: &ObjectKey) -> Vec<RouteDestination> {
        let Some(routes) = self.index.routes_of_object(kind, key) else { return Vec::new() };
        let streams = routes.tcp.iter().chain(&routes.tls).map(|route| &route.route);
        let rules = routes.http.iter().map(|route| &route.route).chain(streams);
        rules.flat_map(|rule| list_used(self.index, routes, rule)).collect()
    }
}

/// Returns the destinations of one rule that get calls, with their full host names.
pub(super) fn list_used(index: &Index, routes: &HostRoutes, rule: &[RouteDestination]) -> Vec<RouteDestination> {
    let used = rule.iter().filter(|to| !to.host.is_empty() && (rule.len() == 1 || to.weight > 0));
    let resolve = |host| index.domain().resolve_short_name(host, &routes.key.namespace);
    used.map(|to| RouteDestination { host: resolve(&to.host), ..to.clone() }).collect()
}

impl fmt::Display for DestinationFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(host) => write!(f, "{host}, which no Service or ServiceEntry has"),
            Self::Port(host, port) => write!(f, "port {port} of {host}, which has no such port"),
            Self::Subset(host, subset) => write!(f, "the subset {subset} of {host}, which no DestinationRule has"),
            Self::PodsOfSubset(host, subset) => write!(f, "the subset {subset} of {host}, which selects no pod"),
        }
    }
}
