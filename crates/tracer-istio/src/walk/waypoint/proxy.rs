//! Steps W1 to W4: what a waypoint's Envoy does with a connection from a tunnel.

use super::{WaypointProxy, end_unsimulated};
use crate::mesh::facts::{ClientTlsMode, RouteDestination};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::registry::{RegistryPort, RegistryService, ServiceRegistry};
use crate::mesh::xds::client_tls::HopEncryption;
use crate::mesh::xds::cluster::{ClusterEndpoints, OutboundCluster};
use crate::mesh::xds::routes::HttpRequest;
use crate::verdict::{Cause, Reason};
use crate::walk::access::Refusal;
use crate::walk::context::{ChosenCluster, HopEndpoint, SourcePath, Trace, VisibleTarget};
use crate::walk::hop::{self, SourceEnd};
use crate::walk::outcome::{Caveat, ClientBytes, Component, Outcomes};
use crate::walk::{ambient, backend_tls, hop_steps, left_out, mismatch, route, source};
use std::sync::Arc;

impl<'a> WaypointProxy<'_, 'a> {
    /// W1: finds the filter chain for the called address and the first bytes (`buildWaypointInternal`).
    pub(super) fn choose_filter_chain<T: Trace>(&self, mut path: SourcePath<'a, T>, out: &mut Outcomes) {
        let (to, key) = (self.onward.to, self.scope.key);
        let port = self.service.and_then(|service| service.port(to.port));
        let protocol = match self.service {
            Some(_) => port.and_then(|port| port.protocol.outbound_listener()),
            None => Some(ListenerProtocol::Auto),
        };
        let mut add_step = |what: &str| {
            let because = || match self.service {
                Some(service) => service.display_name(),
                None => "a waypoint detects the protocol of calls to a pod's address".to_owned(),
            };
            path.trace.add_step(Component::Waypoint, || format!("{key}, port {}: {what}", to.port), because);
        };
        let (what, end) = match (protocol, &path.sends) {
            (None, _) => ("no filter chain matches, closed", SourceEnd::closed(Reason::NoHealthyUpstream)),
            (Some(ListenerProtocol::Http), ClientBytes::Nothing) => {
                ("the HTTP codec waits for a request", SourceEnd::stalled(Cause::HttpCodec))
            }
            (Some(protocol), ClientBytes::Nothing)
                if protocol == ListenerProtocol::Auto
                    || self.service.is_some_and(|service| self.scope.inspects_tcp_port(service, to.port)) =>
            {
                ("waits for the client's first bytes", SourceEnd::stalled(Cause::WaypointSniffs))
            }
            (Some(ListenerProtocol::Http | ListenerProtocol::Auto), sends) if sends.is_invalid_request() => {
                ("no valid Host, the waypoint answers 400", SourceEnd::invalid_request())
            }
            (Some(ListenerProtocol::Http), ClientBytes::Tls { .. }) => {
                ("not HTTP, the waypoint answers 400", SourceEnd::answered(Reason::TlsToHttpPort, 400))
            }
            (Some(ListenerProtocol::Http), ClientBytes::Other) => {
                ("not HTTP, the waypoint answers 400", SourceEnd::answered(Reason::NotHttpOnHttpPort, 400))
            }
            (Some(protocol), sends) => {
                let is_http = protocol != ListenerProtocol::Tcp && matches!(sends, ClientBytes::Http { .. });
                add_step(if is_http { "handled as HTTP" } else { "handled as TCP" });
                path.decisions.took_http_chain = is_http;
                return match mismatch::find_refusal_by(self.onward, self.onward.source.filter(|_| is_http), &path.sends)
                {
                    Some(refusal) => hop::end_by_refusal(self.onward, path, &refusal, out),
                    None => self.apply_policies(path, port, out),
                };
            }
        };
        add_step(what);
        hop::end_at_source(self.onward, path, end, out);
    }

    /// W2: applies the policies whose `targetRefs` name the waypoint or the called Service. If these policies allow the
    /// call, routes it.
    fn apply_policies<T: Trace>(
        &self,
        mut path: SourcePath<'a, T>,
        port: Option<&'a RegistryPort>,
        out: &mut Outcomes,
    ) {
        let check = self.check_access(&path, port);
        hop_steps::add_access_step(Component::Waypoint, &mut path.trace, &check);
        let doubts = check.caveats(self.scope.proxy.proxy);
        path.caveats.extend(doubts.map(|doubt| Caveat::WaypointPolicy(Box::new(doubt))));
        left_out::add_waypoint_caveats(self.onward, &mut path, &self.scope, self.service.map(AsRef::as_ref));
        let end = match check.refusal {
            Some(Refusal::Token(_)) => SourceEnd::answered(Reason::TokenRefused, 401),
            Some(Refusal::Denied(_)) => reject(&path, Reason::AuthorizationDenied, 403),
            None => return self.forward(path, port, out),
        };
        // For TCP, Envoy connects before it checks its policies, so the connection may end for another reason first.
        let mut earlier = Outcomes::new();
        if !path.decisions.took_http_chain {
            self.forward(path.clone(), port, &mut earlier);
            earlier.retain(|own| matches!(own.reason, Reason::AmbientPolicyDenied | Reason::NoHealthyUpstream));
        }
        hop::end_at_source(self.onward, path, end, out);
        out.extend(earlier);
    }

    fn forward<T: Trace>(&self, path: SourcePath<'a, T>, port: Option<&'a RegistryPort>, out: &mut Outcomes) {
        match self.service.zip(port) {
            None => self.connect_to_pod(path, out),
            Some((service, port)) if path.decisions.took_http_chain => self.route_request(path, service, port, out),
            Some((service, port)) => self.route_connection(path, service, port, out),
        }
    }

    /// W3: follows every route that a request to a Service may take. The called address selects the Service, whatever
    /// the request's Host is.
    fn route_request<T: Trace>(
        &self,
        path: SourcePath<'a, T>,
        service: &'a Arc<RegistryService>,
        port: &'a RegistryPort,
        out: &mut Outcomes,
    ) {
        let head = self.onward.call.request.as_deref();
        let request = HttpRequest { port: port.number, authority: path.sends.host(), head, is_https: false };
        let possible = self.scope.find_http_routes(service, &request);
        if possible.is_empty() {
            return self.follow_default_route(path, service, port, out);
        }
        for (routes, route) in possible {
            let mut path = path.clone();
            match route::take_http_route(self.onward, &mut path, &request, routes, route) {
                Ok(destination) => self.follow_route(path, routes, destination, out),
                Err(end) => hop::end_at_source(self.onward, path, end, out),
            }
        }
    }

    /// W3: follows the route of a TCP connection to a Service (`buildWaypointNetworkFilters`).
    fn route_connection<T: Trace>(
        &self,
        path: SourcePath<'a, T>,
        service: &'a Arc<RegistryService>,
        port: &'a RegistryPort,
        out: &mut Outcomes,
    ) {
        let route = self.scope.find_tcp_route(service, port.number);
        let Some((routes, destinations)) = route.filter(|(_, destinations)| !destinations.is_empty()) else {
            return self.follow_default_route(path, service, port, out);
        };
        for (path, destination) in route::take_stream_route(self.onward, &path, routes, destinations) {
            self.follow_route(path, routes, destination, out);
        }
    }

    fn follow_default_route<T: Trace>(
        &self,
        path: SourcePath<'a, T>,
        service: &'a Arc<RegistryService>,
        port: &'a RegistryPort,
        out: &mut Outcomes,
    ) {
        if let Some(cluster) = OutboundCluster::for_service(&self.scope.proxy, service, port) {
            return self.connect_to_cluster(path, &cluster, out);
        }
        let status = path.decisions.took_http_chain.then_some(503);
        hop::end_at_source(self.onward, path, SourceEnd::backend_missing(status), out);
    }

    /// Follows a route to one of its destinations (`getWaypointDestinationCluster`).
    fn follow_route<T: Trace>(
        &self,
        path: SourcePath<'a, T>,
        routes: &HostRoutes,
        destination: &RouteDestination,
        out: &mut Outcomes,
    ) {
        // If the destination specifies no port and its Service has a single port, the route leads to that port. A
        // sidecar has this rule only for TCP routes, but a waypoint has it for all routes.
        let (namespace, port, is_like_tcp) = (&routes.key.namespace, self.onward.to.port, true);
        match OutboundCluster::for_route(&self.scope.proxy, destination, namespace, port, is_like_tcp) {
            Some(cluster) => self.connect_to_cluster(path, &cluster, out),
            None => route::end_without_cluster(self.onward, path, destination, out),
        }
    }

    /// W4: finds the endpoints that the waypoint may choose, and how the connection to each is secured
    /// (`buildWaypointInboundVIPCluster`).
    fn connect_to_cluster<T: Trace>(
        &self,
        mut path: SourcePath<'a, T>,
        cluster: &OutboundCluster<'a>,
        out: &mut Outcomes,
    ) {
        let (context, key) = (self.onward, self.scope.key);
        let is_called = self.service.is_some_and(|service| service.hostname == cluster.service.hostname)
            && cluster.port.number == context.to.port;
        let reason = match self.service.map(|service| service.registry) {
            _ if !is_called && !path.decisions.took_http_chain => Reason::VirtualServiceTcp,
            Some(ServiceRegistry::ServiceEntry) => Reason::ServiceEntryTakeover,
            _ if path.decisions.took_http_chain => Reason::ServiceVip,
            _ => Reason::ServiceVipTcp,
        };
        if cluster.keeps_destination() {
            let host = &cluster.service.hostname;
            let why = format!("waypoint {key} forwards to {host} without load balancing, which is not simulated");
            return end_unsimulated(path, why, out);
        }
        if !self.scope.serves_service(cluster.service) {
            // The route leads to a Service with another waypoint or with none. For such a Service, this waypoint has
            // the same Envoy clusters as a sidecar, and connects directly to the endpoints.
            return source::connect_to_cluster(context, self.scope.proxy, path, cluster, reason, out);
        }
        let mut endpoints = cluster.endpoints(&self.scope.proxy, context.to);
        // `cluster.endpoints` follows the rules for sidecars: in panic mode, it also returns endpoints that are not
        // ready. A waypoint never uses them, because istiod does not apply the mesh's panic threshold (in
        // `defaultTrafficPolicy`) to a waypoint's Services (`buildWaypointInboundVIPCluster`).
        if let ClusterEndpoints::Balanced(all) = &mut endpoints {
            all.retain(|endpoint| endpoint.ready);
        }
        path.trace.add_step(
            Component::Waypoint,
            || format!("{}, port {}: {}", cluster.service.hostname, cluster.port.number, endpoints.describe()),
            || cluster.service.display_name(),
        );
        (path.decisions.delivered_reason, path.decisions.cluster) = (reason, Some(ChosenCluster::new(cluster)));
        if let Some(end) = backend_tls::check(context, &self.scope.proxy, &mut path, cluster) {
            return hop::end_at_source(context, path, end, out);
        }
        let ready = match endpoints {
            ClusterEndpoints::Balanced(ready) if !ready.is_empty() => ready,
            _ => {
                let end = reject(&path, Reason::NoHealthyUpstream, 503);
                hop::end_at_source(context, path.clone(), end, out);
                Vec::new()
            }
        };
        let first = out.len();
        // For the Services that it serves, the waypoint never uses the mesh mTLS of sidecars. An endpoint that does not
        // accept HBONE gets plaintext, unless a DestinationRule adds TLS (`buildWaypointTLSContext`).
        let mode = cluster.policy.and_then(|policy| policy.tls).map(|tls| tls.mode);
        let adds_tls = matches!(mode, Some(ClientTlsMode::Simple | ClientTlsMode::Mutual));
        let secure = |endpoint: HopEndpoint<'a>| match endpoint {
            _ if ambient::accepts_hbone(&endpoint) => endpoint.over_hbone(),
            _ if adds_tls => HopEndpoint { encryption: HopEncryption::ForeignTls, ..endpoint },
            _ => endpoint,
        };
        let (names, addresses): (Vec<_>, Vec<_>) = ready.iter().partition(|endpoint| endpoint.is_dns_name());
        let addresses: Vec<_> =
            addresses.into_iter().map(|known| secure(HopEndpoint::of_service(context, known))).collect();
        let (tunnelled, direct): (Vec<_>, Vec<_>) =
            addresses.into_iter().partition(|endpoint| endpoint.encryption == HopEncryption::Hbone);
        self.open_tunnels(path.clone(), &tunnelled, out);
        hop::end_at_endpoints(context, &path, VisibleTarget::Endpoints, &direct, out);
        hop::remote::add_for_tunnel(context, &path, cluster.service, first, out);
        if !names.is_empty() {
            hop::end_at_endpoints(
                context,
                &path,
                VisibleTarget::Unknown,
                &[secure(HopEndpoint::unknown(context))],
                out,
            );
        }
    }

    /// W4: forwards a call to the pod whose address the client called. The waypoint always uses HBONE for this, through
    /// its Envoy cluster named `encap`.
    fn connect_to_pod<T: Trace>(&self, mut path: SourcePath<'a, T>, out: &mut Outcomes) {
        let context = self.onward;
        let endpoints = hop::destination_endpoints(context, context.to, None);
        if !endpoints.iter().all(ambient::accepts_hbone) {
            path.trace.add_step(
                Component::Waypoint,
                || format!("to {}: HBONE, which the pod does not accept", context.to.ip),
                || "the pod has a waypoint, but is not in ambient mode",
            );
            let end = reject(&path, Reason::Refused, 503);
            return hop::end_at_source(context, path, end, out);
        }
        path.decisions.delivered_reason = Reason::AmbientHbone;
        let endpoints: Vec<_> = endpoints.into_iter().map(HopEndpoint::over_hbone).collect();
        self.open_tunnels(path, &endpoints, out);
    }

    fn open_tunnels<T: Trace>(&self, mut path: SourcePath<'a, T>, endpoints: &[HopEndpoint<'a>], out: &mut Outcomes) {
        let pod = self.scope.proxy.proxy;
        path.trace.add_step(
            Component::Waypoint,
            || "HBONE: the destination sees the waypoint's identity".to_owned(),
            || format!("service account {}/{}", pod.key.namespace, pod.template.service_account),
        );
        hop::end_at_endpoints(self.onward, &path, VisibleTarget::Endpoints, endpoints, out);
    }
}

/// Returns the end of a call that the waypoint rejects. A request gets `status`, and a TCP connection is closed.
fn reject<T>(path: &SourcePath<'_, T>, reason: Reason, status: u16) -> SourceEnd {
    if path.decisions.took_http_chain { SourceEnd::answered(reason, status) } else { SourceEnd::closed(reason) }
}
