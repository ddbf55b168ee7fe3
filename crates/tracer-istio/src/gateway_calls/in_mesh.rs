//! A call for each HTTP rule of the routes that sidecars and waypoints follow. The other rules take the plain calls
//! to a Service.

use super::as_grpc;
use super::destinations::list_used;
use super::sample::{RequestSample, build_request};
use crate::assumed::OUTSIDE_ADDRESS;
use crate::mesh::facts::{Enrolment, HttpMatch, HttpRoute, Kind, Labels, ObjectKey, Pod, RouteDestination};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::virtual_host::route_field;
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::Index;
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::request::RequestHead;
use crate::mesh::xds::routes::{find_matching_routes, has_routes};
use crate::net::{Endpoint, Ktime, Name};
use crate::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use rustc_hash::FxHashMap as HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The largest number of ports on which one rule is tried.
const MAX_PORTS: usize = 4;
/// The largest number of workloads of a namespace that are tried as the client of one rule.
const MAX_CLIENTS: usize = 256;

/// The call that a rule of a route inside the mesh is meant to take.
#[derive(Clone, PartialEq, Debug)]
pub struct MeshRouteCall {
    /// One for each port that the rule may be meant for. Never empty.
    pub calls: Vec<Call>,
    pub host: Name,
    pub route: ObjectField,
    /// The request with a longer path and another method, as far as the rule takes them too.
    pub wider: Option<Arc<RequestHead>>,
    /// The regular expressions among the conditions.
    pub expressions: Vec<Name>,
    pub destinations: Vec<RouteDestination>,
    /// The object whose routes a sidecar uses for the host instead.
    pub hidden_by: Option<ObjectField>,
}

/// The calls for the routes inside the mesh.
#[derive(Debug, Default)]
pub struct MeshRouteCalls {
    pub calls: Vec<MeshRouteCall>,
    /// The rules for whose conditions no request or no client is found.
    pub inexact: Vec<ObjectField>,
}

struct RuleSearch<'i> {
    index: &'i Index,
    stand_in: Option<&'i Arc<Pod>>,
    /// One pod of each workload, by its namespace.
    clients: HashMap<Name, Vec<&'i Arc<Pod>>>,
    as_of: Ktime,
    found: MeshRouteCalls,
}

/// The routes of one object for one Service.
struct RoutedService<'i> {
    routes: &'i HostRoutes,
    service: &'i RegistryService,
    address: IpAddr,
    is_ambient: bool,
}

/// Derives the calls. The pod `stand_in` makes them if its sidecar has the rule, and otherwise a pod beside the route.
pub fn find_mesh_route_calls(index: &Index, stand_in: &ObjectKey, as_of: Ktime) -> MeshRouteCalls {
    let (clients, found) = Default::default();
    let mut search = RuleSearch { index, stand_in: index.known_pod(stand_in), clients, as_of, found };
    let mut hosts: Vec<&Name> = index.virtual_services_by_host().exact_hosts().collect();
    hosts.sort_unstable();
    for service in hosts.into_iter().filter_map(|host| index.services_named(host).first()) {
        let Some(port) = service.ports.first().filter(|_| service.alias_of.is_none()) else { continue };
        let endpoints = index.endpoints(service, port, as_of);
        let pod = endpoints.iter().find_map(|endpoint| endpoint.pod);
        let address = service.addresses.first().map(ipnet::IpNet::addr).or_else(|| pod?.ips.first().copied());
        let Some(address) = address.or(service.entry.as_ref().map(|_| OUTSIDE_ADDRESS)) else { continue };
        let is_ambient = pod.is_some_and(|pod| matches!(*pod.enrolment, Enrolment::Ambient(_)));
        for routes in index.virtual_services_by_host().exact(&service.hostname) {
            if is_for_mesh(&routes.gateways) {
                search.add_rules(&RoutedService { routes, service, address, is_ambient });
            }
        }
    }
    search.found
}

fn is_for_mesh(gateways: &[Name]) -> bool {
    gateways.is_empty() || gateways.iter().any(|name| name == "mesh")
}

impl<'i> RuleSearch<'i> {
    fn add_rules(&mut self, routed: &RoutedService<'i>) {
        let (routes, any) = (routed.routes, HttpMatch::default());
        for rule in &routes.http {
            let matches = rule.matches.iter().chain(rule.matches.is_empty().then_some(&any));
            for matched in matches.filter(|matched| is_for_mesh(&matched.gateways)) {
                self.add_http_rule(routed, rule, matched);
            }
        }
    }

    fn add_http_rule(&mut self, routed: &RoutedService<'i>, rule: &'i HttpRoute, matched: &HttpMatch) {
        let RoutedService { routes, service, address, is_ambient } = *routed;
        let is_http = |port: &&RegistryPort| {
            matches!(port.protocol, Protocol::Http | Protocol::Http2 | Protocol::Auto)
                && matched.port.is_none_or(|number| number == port.number)
        };
        let ports: Vec<_> = service.ports.iter().filter(is_http).take(MAX_PORTS).collect();
        let Some(first) = ports.first().map(|port| port.number) else { return };
        let route = route_field(self.index, routes, Some(rule), ["", ""]);
        let RequestSample { head, wider, is_exact, expressions } = build_request(Some(matched));
        let client = self.find_client(routed, first, (&matched.source_labels, matched.source_namespace.as_ref()));
        let Some(scope) = client.filter(|_| is_exact && matched.scheme.is_none()) else {
            return self.found.inexact.push(route);
        };
        let complete = |head| Arc::new(if route.kind == Kind::GRPCRoute { as_grpc(head) } else { head });
        let (head, wider) = (complete(head), wider.map(complete));
        let call = |port: &RegistryPort| Call {
            from: CallSource::Pod(scope.proxy.key.clone()),
            to: Endpoint::new(address, port.number),
            sends: ClientBytes::Http {
                http2: head.is_grpc() || port.protocol == Protocol::Http2,
                host: MaybeKnown::Known(Some(service.hostname.clone())),
            },
            uid: None,
            request: Some(Arc::clone(&head)),
            circumstances: Circumstances::default(),
        };
        let egress = scope.egress_listener_for(first).filter(|_| !is_ambient);
        let candidates = egress.map(|egress| find_matching_routes(&scope, egress, &service.hostname));
        let used = candidates
            .into_iter()
            .flatten()
            .find(|other| other.hosts.iter().any(|host| !host.starts_with('*')) && has_routes(&scope, other, first));
        self.found.calls.push(MeshRouteCall {
            calls: ports.into_iter().map(call).collect(),
            host: service.hostname.clone(),
            route,
            wider,
            expressions,
            destinations: list_used(self.index, routes, &rule.route),
            hidden_by: used
                .filter(|used| used.object() != routes.object())
                .map(|used| ObjectField::new(used.object().0, used.object().1, "")),
        });
    }

    /// Returns a client whose calls meet the routes, and that has these labels and this namespace.
    fn find_client(
        &mut self,
        &RoutedService { routes, service, is_ambient, .. }: &RoutedService<'i>,
        port: u16,
        (labels, namespace): (&Labels, Option<&Name>),
    ) -> Option<ProxyScope<'i>> {
        let Self { index, as_of, stand_in, .. } = *self;
        let home = namespace.unwrap_or(&routes.key.namespace);
        let pods = self.clients.entry(home.clone()).or_insert_with(|| {
            let mut pods: Vec<_> = index.known_pods_in(home).filter_map(|pod| index.known_pod(&pod.key)).collect();
            pods.retain(|pod| !pod.gone && !pod.ips.is_empty());
            pods.sort_unstable_by_key(|pod| &pod.key);
            pods.dedup_by(|later, first| later.workload == first.workload);
            pods
        });
        let candidates = stand_in.filter(|_| namespace.is_none()).into_iter().chain(pods.iter().copied());
        let selected = candidates.take(MAX_CLIENTS).filter(|pod| labels.selects(&pod.labels));
        selected.map(|pod| ProxyScope::new(index, pod, as_of)).find(|scope| match *scope.proxy.enrolment {
            Enrolment::Ambient(_) => is_ambient,
            Enrolment::Sidecar(_) => {
                !is_ambient
                    && routes.can_apply(service, &scope.proxy.key.namespace)
                    && scope.egress_listener_for(port).is_some_and(|egress| scope.imports_routes(egress, routes))
                    && scope.can_see(service)
            }
            Enrolment::Gateway | Enrolment::None => false,
        })
    }
}
