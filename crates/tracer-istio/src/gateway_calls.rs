//! The ways into the mesh: the gateways that serve a host, and a call for each of their routes.

mod destinations;
mod in_mesh;
mod sample;
mod shadows;

pub use destinations::{DestinationCheck, DestinationFault};
pub use in_mesh::{MeshRouteCall, MeshRouteCalls, find_mesh_route_calls};
pub use shadows::{ShadowedRule, find_shadowed_rules};

use crate::mesh::facts::{Kind, ObjectKey, Pod, RouteDestination, ServerTlsMode};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::attachment::{check_attachment, is_isolated};
use crate::mesh::gateway::listener::{ChainFilter, PortListener};
use crate::mesh::gateway::server::{
    AnyServer, ServiceTarget, find_controller, find_gateways, find_servers, find_service_targets,
};
use crate::mesh::gateway::virtual_host::{find_gateway_host, list_matches, route_field};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::hosts::is_subset_of;
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::request::RequestHead;
use crate::net::{Endpoint, Ktime, Name, OUTSIDE_CLIENT};
use crate::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use destinations::list_used;
use sample::{RequestSample, build_request};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The label that replaces the `*` of a host in a derived call.
const ANY_LABEL: &str = "any-host";

/// An address at which outside clients reach a gateway.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayEntry {
    pub pod: ObjectKey,
    /// The load balancer, or else the gateway's Service, or else the pod.
    pub address: Endpoint,
    /// Whether the port has a route for the host.
    pub is_routed: bool,
    /// What the server for the host expects, as a value of `--send`.
    pub send: Option<&'static str>,
}

/// How closely a gateway is set up for a host. The closest is last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Closeness {
    /// A Gateway that selects no pod has the host, and this gateway has the port.
    Unselected,
    /// A server takes every host, and a route has this one.
    AnyHost,
    /// A server on another port has the host.
    OtherPort,
    AnyServer,
    /// The port has a route for the host.
    Route,
}

/// A call that a route of a gateway is meant to take.
#[derive(Clone, PartialEq, Debug)]
pub struct RouteCall {
    pub call: Call,
    pub gateway: ObjectKey,
    pub server: ObjectField,
    pub route: ObjectField,
    /// The call as a user would write it, such as `https://shop.example.com/cart`.
    pub url: String,
    /// Whether the call fulfils the route's conditions. It may miss a regular expression or a claim of a token.
    pub is_exact: bool,
    /// The regular expressions among these conditions.
    pub expressions: Vec<Name>,
    /// The same call with a longer path and another method, as far as the route takes them too.
    pub wider: Option<(Call, String)>,
    /// The hosts of the route's destinations.
    pub backends: Vec<Name>,
    /// The destinations that get calls, with their full host names.
    pub destinations: Vec<RouteDestination>,
}

/// Returns the gateways that come closest to serving a normalized host on a port. The result is empty if no object of
/// a gateway has the host.
pub fn find_entries(index: &Index, host: &str, port: u16, as_of: Ktime) -> Vec<GatewayEntry> {
    let gateways = find_gateways(index);
    let has_route = has_named_route(index, host);
    let names_host = |server: &AnyServer<'_>| is_named_by(server, host);
    let is_unselected = index.istio_gateways().any(|gateway| {
        AnyServer::of_istio(gateway).any(|server| names_host(&server) || has_route && server.has_host(host))
            && !gateways.iter().any(|pod| gateway.selector.selects(&pod.labels))
    });
    let judge = |pod: &&Arc<Pod>| {
        let (scope, targets) = (ProxyScope::new(index, pod, as_of), find_service_targets(index, pod));
        let target = targets.iter().find(|own| own.port == port).map(|own| own.target);
        let listener = PortListener::build(&scope, Endpoint::new(pod.ips[0], target.unwrap_or(port)));
        let servers = find_servers(&scope, &targets);
        let is_routed = listener.choose_chain(Some(host)).is_some_and(|chain| match &chain.filter {
            ChainFilter::Http(servers) => find_gateway_host(&scope, servers, host).is_some(),
            ChainFilter::Stream(_) | ChainFilter::AutoPassthrough | ChainFilter::Unsimulated => {
                chain.server.has_host(host)
            }
        });
        let signs = [
            (is_routed, Closeness::Route),
            (servers.iter().any(|server| server.port() == port && names_host(server)), Closeness::AnyServer),
            (servers.iter().any(names_host), Closeness::OtherPort),
            (has_route && servers.iter().any(|server| server.has_host(host)), Closeness::AnyHost),
            (is_unselected && target.is_some(), Closeness::Unselected),
        ];
        let closeness = signs.into_iter().find_map(|(applies, closeness)| applies.then_some(closeness))?;
        let is_called = |server: &&AnyServer<'_>| server.port() == port;
        let server = servers.iter().filter(is_called).max_by_key(|server| server.has_host(host));
        let send = match server {
            Some(server) if server.is_plain_http() => Some("http"),
            Some(server) => server.tls_mode().map(|_| "tls"),
            None => Some(if port % 1000 == 443 { "tls" } else { "http" }),
        };
        let address = find_address(index, pod, &targets, port);
        Some((closeness, GatewayEntry { pod: pod.key.clone(), address, is_routed, send }))
    };
    let judged: Vec<_> = gateways.iter().filter_map(judge).collect();
    let best = judged.iter().map(|(closeness, _)| *closeness).max();
    judged.into_iter().filter(|(closeness, _)| Some(*closeness) == best).map(|(_, entry)| entry).collect()
}

/// Returns whether an address belongs to a gateway: to its pod, its Service, its node port or its load balancer.
pub fn is_gateway_address(index: &Index, to: Endpoint, as_of: Ktime) -> bool {
    let owner = index.address_owner(to.ip, as_of);
    let service = owner.kubernetes_service().or_else(|| Some(index.forwarded_port(owner, to.port)?.0));
    let is_behind = |pod: &Arc<Pod>| match service {
        Some(own) => {
            own.key.namespace == pod.key.namespace && !own.selector.is_empty() && own.selector.selects(&pod.labels)
        }
        None => pod.ips.contains(&to.ip),
    };
    index.find_balanced_gateway(to).is_some() || index.gateway_pods().any(is_behind)
}

/// Returns the hosts that the servers and the routes of Istio's gateways have, without `*`.
pub fn list_hosts(index: &Index) -> BTreeSet<&str> {
    let of_routes = index.routes_of_gateways().flat_map(|routes| &routes.hosts).map(Name::as_str);
    let of_servers = AnyServer::all(index).flat_map(AnyServer::hosts).map(|(_, host)| host);
    of_servers.chain(of_routes).filter(|host| *host != "*").collect()
}

/// Returns the objects that claim a host for a gateway that is not simulated: Ingresses, and the Gateways of other
/// vendors, each with its class.
pub fn find_foreign_entries(index: &Index, host: &str) -> Vec<(ObjectField, Option<Name>)> {
    let matches = |own: &str| is_subset_of(host, own);
    let ingresses = index.ingresses().filter(|ingress| ingress.hosts.iter().any(|own| matches(own)));
    let ingresses = ingresses.map(|ingress| (ObjectField::new(Kind::Ingress, &ingress.key, ""), ingress.class.clone()));
    let routed: BTreeSet<&ObjectKey> = index
        .routes_for_gateway_host(host)
        .flat_map(|(_, routes)| routes)
        .filter_map(|routes| crate::mesh::gateway::attachment::find_source(index, routes))
        .flat_map(|(_, route)| route.gateways.iter().map(|parent| &parent.key))
        .collect();
    let is_foreign = |gateway: &&crate::mesh::facts::Gateway| {
        !matches!(find_controller(index, gateway), Some(name) if name.starts_with("istio.io/"))
            && AnyServer::of_api(gateway).any(|server| {
                server.hosts().any(|(_, own)| matches(own) && (own != "*" || routed.contains(&gateway.key)))
            })
    };
    let gateways = index.gateways().filter(is_foreign);
    let gateways =
        gateways.map(|gateway| (ObjectField::new(Kind::Gateway, &gateway.key, ""), Some(gateway.class.clone())));
    let mut found: Vec<_> = ingresses.chain(gateways).collect();
    found.sort_by(|(one, _), (other, _)| (one.kind, &one.key).cmp(&(other.kind, &other.key)));
    found
}

/// Returns the Secrets that the gateways need, each with its Gateway.
pub fn find_certificates(index: &Index, as_of: Ktime) -> Vec<(ObjectField, ObjectKey)> {
    crate::mesh::gateway::certificate::list_certificates(index, as_of)
}

/// Returns the address at which a port of a gateway is called.
fn find_address(index: &Index, pod: &Pod, targets: &[ServiceTarget<'_>], port: u16) -> Endpoint {
    let services = targets.iter().filter(|own| own.port == port).map(|own| own.service);
    let balanced = services.clone().find_map(|service| index.load_balancer_addresses(&service.key).next());
    let virtual_ip = || services.clone().find_map(|service| service.addresses.first()).map(ipnet::IpNet::addr);
    // A port that the gateway's Service lacks does not reach the pod, unless clients call the pod's node.
    let closed = || {
        targets
            .iter()
            .filter(|_| !pod.host_network)
            .find_map(|own| own.service.addresses.first())
            .map(ipnet::IpNet::addr)
    };
    let is_target = targets.iter().any(|own| own.target == port && own.port != port);
    Endpoint::new(balanced.or_else(virtual_ip).or_else(|| closed().filter(|_| !is_target)).unwrap_or(pod.ips[0]), port)
}

/// Returns a call of an outside client for each host and each route that attaches to a server of a gateway.
///
/// Servers for the mesh's own TLS have no outside clients, and a server that redirects to HTTPS uses no routes.
pub fn find_route_calls(index: &Index, as_of: Ktime) -> Vec<RouteCall> {
    let mut calls = Vec::new();
    for door in find_gateways(index).into_iter().flat_map(|pod| find_doors(index, pod, as_of)) {
        for routes in door.find_attached(|_| true) {
            for host in door.find_hosts(routes) {
                door.add_calls(routes, &host, |_, _| true, &mut calls);
            }
        }
    }
    calls
}

/// Returns a call for each set of destinations to which this gateway routes a normalized host. The calls for TLS come
/// first.
///
/// If no route has the host, the call is for the path `/` of a server that names it.
pub fn find_host_calls(index: &Index, pod: &Arc<Pod>, host: &Name, as_of: Ktime) -> Vec<RouteCall> {
    let mut doors = find_doors(index, pod, as_of);
    doors.retain(|door| door.server.has_host(host));
    doors.sort_by_key(|door| door.server.tls_mode().is_none());
    let (mut calls, mut seen) = (Vec::new(), BTreeSet::new());
    let has_host = |routes: &HostRoutes| routes.hosts.iter().any(|own| is_subset_of(host, own));
    for door in &doors {
        for routes in door.find_attached(has_host) {
            // A policy may refuse the first sample on purpose, as for `/admin`. The last route usually is the widest.
            let is_new = |route: &[RouteDestination], is_last: bool| {
                let destinations = route.iter().map(|own| (own.host.clone(), own.port, own.subset.clone()));
                seen.insert((routes.key.namespace.clone(), destinations.collect::<Vec<_>>(), is_last))
            };
            door.add_calls(routes, host, is_new, &mut calls);
        }
    }
    let names_host =
        |door: &&ServerDoor<'_>| door.server.reads_http() && door.server.hosts().any(|(_, own)| own == host.as_str());
    if let Some(door) = doors.iter().find(names_host).filter(|_| calls.is_empty()) {
        calls.push(door.build_call(host, build_request(None).head, door.server.field("", "")));
    }
    calls
}

/// Returns whether a route or a server of this gateway has the host other than by `*`.
pub fn is_host_named(index: &Index, pod: &Arc<Pod>, host: &str, as_of: Ktime) -> bool {
    has_named_route(index, host) || find_doors(index, pod, as_of).iter().any(|door| is_named_by(&door.server, host))
}

fn has_named_route(index: &Index, host: &str) -> bool {
    index.routes_for_gateway_host(host).any(|(rank, routes)| {
        rank > 0
            && routes.iter().any(|routes| routes.is_gateway_api() || routes.gateways.iter().any(|name| *name != "mesh"))
    })
}

fn is_named_by(server: &AnyServer<'_>, host: &str) -> bool {
    server.hosts().any(|(_, own)| own != "*" && is_subset_of(host, own))
}

/// Returns the servers of a gateway that outside clients call for its routes.
fn find_doors<'a>(index: &'a Index, pod: &'a Arc<Pod>, as_of: Ktime) -> Vec<ServerDoor<'a>> {
    let (scope, targets) = (ProxyScope::new(index, pod, as_of), find_service_targets(index, pod));
    let has_routes = |server: &AnyServer<'_>| {
        let is_for_mesh =
            matches!(server.tls_mode(), Some(ServerTlsMode::IstioMutual | ServerTlsMode::AutoPassthrough));
        !(is_for_mesh || server.is_plain_http() && server.redirects_to_https() || server.port() == 0)
    };
    let servers = find_servers(&scope, &targets).into_iter().filter(has_routes);
    servers.map(|server| ServerDoor { scope, server, to: find_address(index, pod, &targets, server.port()) }).collect()
}

/// A server, and the address at which its clients call it.
struct ServerDoor<'a> {
    scope: ProxyScope<'a>,
    server: AnyServer<'a>,
    to: Endpoint,
}

impl<'a> ServerDoor<'a> {
    /// Returns the wanted routes that attach to the server.
    fn find_attached(&self, is_wanted: impl Fn(&HostRoutes) -> bool) -> Vec<&'a HostRoutes> {
        let mut attached: Vec<_> = self.scope.index.routes_of_gateway(self.server.gateway().1).collect();
        attached.retain(|routes| is_wanted(routes) && check_attachment(&self.scope, self.server, routes).is_ok());
        attached.sort_by_key(|routes| routes.object());
        attached
    }

    /// `is_wanted` gets the destinations of each HTTP route.
    fn add_calls(
        &self,
        routes: &'a HostRoutes,
        host: &Name,
        mut is_wanted: impl FnMut(&[RouteDestination], bool) -> bool,
        calls: &mut Vec<RouteCall>,
    ) {
        let (server, (kind, key)) = (self.server, routes.object());
        if server.reads_http() {
            let mut matches = list_matches(&self.scope, server, routes).peekable();
            while let Some((route, matched)) = matches.next() {
                if !is_wanted(&route.route, matches.peek().is_none()) {
                    continue;
                }
                let RequestSample { head, wider, is_exact, expressions } = build_request(matched);
                let field = route_field(self.scope.index, routes, Some(route), ["", ""]);
                let build = |head| {
                    self.build_call(host, if kind == Kind::GRPCRoute { as_grpc(head) } else { head }, field.clone())
                };
                let wider = wider.map(build).map(|own| (own.call, own.url));
                calls.push(RouteCall {
                    is_exact,
                    expressions,
                    wider,
                    backends: list_backends(&route.route),
                    destinations: list_used(self.scope.index, routes, &route.route),
                    ..build(head)
                });
            }
        } else if !routes.tcp.is_empty() || !routes.tls.is_empty() {
            let backends = list_backends(routes.tcp.iter().chain(&routes.tls).flat_map(|route| &route.route));
            let field = ObjectField::new(kind, key, "");
            let rules = routes.tcp.iter().chain(&routes.tls);
            let destinations = rules.flat_map(|rule| list_used(self.scope.index, routes, &rule.route)).collect();
            calls.push(RouteCall { backends, destinations, ..self.build_call(host, RequestHead::default(), field) });
        }
    }

    /// Returns a name for each host that the server and the routes have in common.
    fn find_hosts(&self, routes: &HostRoutes) -> BTreeSet<Name> {
        let offered = self.server.hosts().filter(|(own, _)| own.is_none_or(|own| *own == *routes.key.namespace));
        let pairs = offered.flat_map(|(_, offered)| routes.hosts.iter().map(move |own| (offered, &**own)));
        let common = pairs.filter(|(_, own)| !is_isolated(self.server, own)).filter_map(|(offered, own)| {
            if is_subset_of(own, offered) { Some(own) } else { is_subset_of(offered, own).then_some(offered) }
        });
        let name =
            |host: &str| if host == "*" { format!("{ANY_LABEL}.example") } else { host.replacen('*', ANY_LABEL, 1) };
        common.map(|host| name(host).to_ascii_lowercase().into()).collect()
    }

    fn build_call(&self, host: &Name, mut head: RequestHead, route: ObjectField) -> RouteCall {
        let (server, name) = (self.server, || MaybeKnown::Known(Some(host.clone())));
        let (scheme, usual_port, sends) = match (server.tls_mode(), server.reads_http()) {
            (None, true) => ("http", 80, ClientBytes::Http { http2: head.is_grpc(), host: name() }),
            (None, false) => ("tcp", 0, ClientBytes::Unknown),
            (Some(_), true) => ("https", 443, ClientBytes::hello(Some(host.clone()))),
            (Some(_), false) => ("tls", 0, ClientBytes::hello(Some(host.clone()))),
        };
        head.host_in_tls = (scheme == "https").then(|| host.clone());
        head.has_client_certificate = server.tls_mode() == Some(ServerTlsMode::Mutual);
        let port = if self.to.port == usual_port { String::new() } else { format!(":{}", self.to.port) };
        let url = format!("{scheme}://{host}{port}{}", if server.reads_http() { &head.path } else { "" });
        let (from, request) = (CallSource::Ip(OUTSIDE_CLIENT), Some(Arc::new(head)));
        let call = Call { from, to: self.to, sends, uid: None, request, circumstances: Circumstances::default() };
        RouteCall {
            call,
            gateway: self.scope.proxy.key.clone(),
            server: server.field("", ""),
            route,
            url,
            is_exact: true,
            expressions: Vec::new(),
            wider: None,
            backends: Vec::new(),
            destinations: Vec::new(),
        }
    }
}

fn list_backends<'d>(destinations: impl IntoIterator<Item = &'d RouteDestination>) -> Vec<Name> {
    destinations.into_iter().map(|destination| destination.host.clone()).collect()
}

fn as_grpc(mut head: RequestHead) -> RequestHead {
    head.headers.push(("content-type".into(), "application/grpc".into()));
    RequestHead { method: "POST".into(), ..head }
}
