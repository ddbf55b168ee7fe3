//! A waypoint between the client's ztunnel and the destination (`docs/classification.md#waypoints`).
//!
//! A call through a waypoint has two parts: the tunnel from the client's ztunnel to the waypoint, and the waypoint's
//! own connection to an endpoint. The second part is simulated as a call whose source is the waypoint's pod. So the
//! destination sees the identity and the address of the waypoint. `join_parts` makes one outcome of both parts.

mod policies;

use super::access::Refusal;
use super::context::{CallContext, ChosenCluster, HopEndpoint, SourceCapture, SourcePath, Trace, VisibleTarget};
use super::hop::{self, SourceEnd};
use super::outcome::{
    ArrivalEnd, Call, CallSource, Caveat, ClientBytes, Component, DestinationArrival, ExpectedPath, Hop, HopBytes,
    HopTarget, Outcome, Outcomes, Step,
};
use super::{ambient, caveats, left_out, mismatch, network_policy, source};
use crate::gap::GapKind;
use crate::mesh::facts::{ClientTlsMode, ObjectKey, Pod, RouteDestination};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::AddressOwner;
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService, ServiceRegistry};
use crate::mesh::waypoint::{self, Waypoint, WaypointScope, WaypointState};
use crate::mesh::xds::client_tls::HopEncryption;
use crate::mesh::xds::cluster::{ClusterEndpoints, OutboundCluster};
use crate::mesh::xds::routes::{HttpRequest, RouteAction};
use crate::net::{Endpoint, HBONE_PORT};
use crate::verdict::{Cause, Causes, Reason, Security};
use std::sync::Arc;

/// A waypoint, with one connection to forward.
struct WaypointProxy<'c, 'a> {
    /// The call as the client made it.
    client: &'c CallContext<'a>,
    /// The same call with the waypoint as its source.
    onward: &'c CallContext<'a>,
    scope: WaypointScope<'c, 'a>,
    /// The called Service. `None` if the client called the address of a pod.
    service: Option<&'a Arc<RegistryService>>,
}

/// Follows a connection to a Service or pod that is configured to use `waypoint`. `service` is the called Service, or
/// `None` if the client called the address of a pod.
///
/// Returns whether the client's ztunnel may bypass the waypoint. If so, the caller continues `path` as if there were no
/// waypoint.
pub(super) fn simulate<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    waypoint: &Waypoint<'a>,
    service: Option<&'a Arc<RegistryService>>,
    out: &mut Outcomes,
) -> bool {
    let Waypoint { key, state } = waypoint;
    if let Some(pod) = find_gone_pod(context, key) {
        out.push(end_at_gone_pod(context, path.clone(), key, pod));
        return false;
    }
    match state {
        WaypointState::Ready(pods) => {
            enter_waypoint(context, path.clone(), key, pods, service, out);
            return false;
        }
        WaypointState::PodUnknown => {
            end_unsimulated(path.clone(), format!("no pod of waypoint {key} is among the facts"), out);
            return false;
        }
        // The waypoint has no ready pod at the moment. istiod sends calls through a waypoint as soon as its Gateway has
        // an address. The Gateway gets this address when the first pod becomes ready, and keeps it from then on
        // (`reportGatewayStatus`). So ztunnel closes the connection if the waypoint once had a ready pod, and bypasses
        // the waypoint if it never had one. The facts do not show which is the case, so both paths are possible.
        WaypointState::NotReady => {
            path.caveats.push(Caveat::Gap(
                GapKind::Waypoint,
                format!(
                    "waypoint {key} has no ready pod: ztunnel closes the connection if the waypoint's Gateway has an \
                 address in its status, and bypasses the waypoint if not"
                ),
            ));
            let mut closed = path.clone();
            closed.trace.add_step(
                Component::SourceProxy,
                || format!("waypoint {key} has no ready pod: closed"),
                || "the label istio.io/use-waypoint",
            );
            hop::end_at_source(context, closed, SourceEnd::waypoint_not_ready(), out);
            path.trace.add_step(
                Component::SourceProxy,
                || format!("bypasses waypoint {key}"),
                || "istiod ignores a waypoint that has never had a ready pod",
            );
        }
        WaypointState::Missing => path.caveats.push(Caveat::Gap(
            GapKind::Waypoint,
            format!(
                "a label requests waypoint {key}, but no pod or Service of it is among the facts; ztunnel bypasses a \
             waypoint that does not exist"
            ),
        )),
    }
    true
}

/// If ztunnel was seen to connect to a deleted pod of the waypoint, returns this pod and the address of the tunnel.
fn find_gone_pod<'a>(context: &CallContext<'a>, waypoint: &ObjectKey) -> Option<(&'a ObjectKey, Endpoint)> {
    let ip = context.call.circumstances.tunnel_to_gone_pod?;
    match context.index.address_owner(ip, context.as_of) {
        AddressOwner::Tombstone(pod) if waypoint::is_pod_of(pod, waypoint) => {
            Some((&pod.key, Endpoint::new(ip, HBONE_PORT)))
        }
        _ => None,
    }
}

fn end_at_gone_pod<'a, T: Trace>(
    context: &CallContext<'a>,
    mut path: SourcePath<'a, T>,
    waypoint: &ObjectKey,
    (pod, tunnel): (&ObjectKey, Endpoint),
) -> Outcome {
    caveats::add_caveats(context, &mut path, std::iter::empty());
    path.trace.add_step(
        Component::Network,
        || format!("waypoint {waypoint} cannot be reached at {tunnel}"),
        || format!("Pod {pod} had this IP and no longer exists"),
    );
    let hop = Hop { to: HopTarget::OneOf(vec![tunnel]), via: vec![tunnel], begins: HopBytes::Hbone, cluster: None };
    let causes = Causes::from_slice(&[Cause::WaypointNotReady]);
    Outcome { causes, ..uncertain_outcome(path, Reason::StalePodIp, hop, None) }
}

/// Returns an outcome in which the security of the connection to the destination is unknown.
fn uncertain_outcome<T: Trace>(
    path: SourcePath<'_, T>,
    reason: Reason,
    hop: Hop,
    arrival: Option<DestinationArrival>,
) -> Outcome {
    let SourcePath { sends, trace, caveats, decisions } = path;
    let path = ExpectedPath {
        captured: true,
        source_sniffs: false,
        source_gives_up: false,
        http_chain: false,
        by_waypoint: true,
        proxy_answers: None,
        hop: Some(hop),
        arrival,
    };
    let (causes, security) = (Causes::new(), Security::Unknown);
    Outcome {
        reason,
        causes,
        security,
        sends,
        path,
        routing: decisions.routing(),
        gateways: Vec::new(),
        steps: trace.into_steps(),
        caveats,
    }
}

/// Adds the outcome of a path on which the waypoint's next step is not simulated. The outcome assumes that the waypoint
/// delivers the call. `why` becomes a caveat.
fn end_unsimulated<T: Trace>(mut path: SourcePath<'_, T>, why: String, out: &mut Outcomes) {
    path.caveats.push(Caveat::Gap(GapKind::Waypoint, why));
    let hop = Hop { to: HopTarget::Unknown, via: Vec::new(), begins: HopBytes::Hbone, cluster: None };
    out.push(uncertain_outcome(
        path,
        Reason::AmbientHbone,
        hop,
        Some(DestinationArrival::at_proxy(ArrivalEnd::Delivered)),
    ));
}

/// Follows the call through the tunnel to one of the waypoint's `pods`, and from the waypoint to the destination.
fn enter_waypoint<'a, T: Trace>(
    context: &CallContext<'a>,
    mut tunnel: SourcePath<'a, T>,
    key: &ObjectKey,
    pods: &[&'a Arc<Pod>],
    service: Option<&'a Arc<RegistryService>>,
    out: &mut Outcomes,
) {
    // All pods of a waypoint have the same identity and configuration, so simulating one pod is enough.
    let Some(pod) = pods.first().copied() else { return };
    let ips = pods.iter().flat_map(|pod| pod.ips.iter());
    let via: Vec<_> = ips.map(|ip| Endpoint::new(*ip, HBONE_PORT)).collect();
    tunnel.trace.add_step(
        Component::SourceProxy,
        || format!("to waypoint {key}: HBONE"),
        || "the label istio.io/use-waypoint",
    );
    caveats::add_caveats(context, &mut tunnel, std::iter::empty());
    left_out::add_caveats(context, &mut tunnel, &[], None);
    if !pass_network_policies(context, &mut tunnel, pods, &via, out) {
        return;
    }

    let call = Call { from: CallSource::Pod(pod.key.clone()), ..context.call.clone() };
    let onward = CallContext { call: &call, source: Some(pod), caveats: Vec::new(), ..*context };
    let path = SourcePath::new(&onward, tunnel.sends.clone(), T::default(), SourceCapture::Ztunnel);
    let mut outcomes = Outcomes::new();
    if pod.is_waypoint() {
        tunnel.caveats.push(Caveat::Waypoint(key.clone()));
        let home = service.map(|service| &service.key).or(context.destination_pod().map(|pod| &pod.key));
        if let Some(ObjectKey { namespace, .. }) = home.filter(|home| home.namespace != key.namespace) {
            let text = format!("waypoint {key} serves namespace {namespace} only if its Gateway allows that");
            tunnel.caveats.push(Caveat::Gap(GapKind::Waypoint, text));
        }
        let scope = WaypointScope::new(key, ProxyScope::new(context.index, pod, context.as_of));
        tunnel.caveats.extend(caveats::find_waypoint_extension_caveats(&scope, service.map(AsRef::as_ref)));
        WaypointProxy { client: context, onward: &onward, scope, service }.choose_filter_chain(path, &mut outcomes);
    } else {
        let why = format!("waypoint {key} is not Istio's own proxy: its routes and policies are not simulated");
        end_unsimulated(path, why, &mut outcomes);
    }
    out.extend(outcomes.into_iter().map(|outcome| join_parts(&tunnel, &via, outcome)));
}

/// Adds the outcome in which NetworkPolicies deny the tunnel to the waypoint. Returns whether the tunnel may reach one
/// of the waypoint's `pods`.
fn pass_network_policies<'a, T: Trace>(
    context: &CallContext<'a>,
    tunnel: &mut SourcePath<'a, T>,
    pods: &[&'a Arc<Pod>],
    via: &[Endpoint],
    out: &mut Outcomes,
) -> bool {
    let mut checks: Vec<_> = pods.iter().filter_map(|pod| network_policy::check_tunnel(context, pod)).collect();
    let is_checked = !checks.is_empty();
    if let Some((check, side)) = checks.iter().find_map(|check| Some((check, check.possible_denial()?))) {
        let mut denied = tunnel.clone();
        network_policy::describe(context, &mut denied, std::slice::from_ref(check), true);
        let hop = Hop { to: HopTarget::OneOf(via.to_vec()), via: via.to_vec(), begins: HopBytes::Hbone, cluster: None };
        let causes = Causes::from_slice(&[side.cause()]);
        out.push(Outcome { causes, ..uncertain_outcome(denied, Reason::NetworkPolicyDenied, hop, None) });
    }
    checks.retain(|check| check.denial().is_none());
    network_policy::describe(context, tunnel, &checks, false);
    !is_checked || !checks.is_empty()
}

/// Makes one outcome from the two parts of a call. `tunnel` is the path from the client to the waypoint, and `onward`
/// is an outcome of the waypoint's own call. `via` has the addresses of the waypoint.
///
/// In `onward`, `Component::SourceProxy` means the waypoint. In the result, it means the client's ztunnel, and the
/// waypoint is `Component::Waypoint`.
fn join_parts<T: Trace>(tunnel: &SourcePath<'_, T>, via: &[Endpoint], onward: Outcome) -> Outcome {
    let Outcome {
        reason,
        causes,
        security,
        sends,
        path,
        routing,
        gateways,
        steps: onward_steps,
        caveats: onward_caveats,
    } = onward;
    let rename = |at| if at == Component::SourceProxy { Component::Waypoint } else { at };
    let mut steps = tunnel.trace.clone().into_steps();
    steps.extend(onward_steps.into_iter().map(|step| Step { at: rename(step.at), ..step }));
    let mut caveats = tunnel.caveats.clone();
    caveats.extend(onward_caveats.into_iter().filter(|caveat| !tunnel.caveats.contains(caveat)));
    let (to, arrival, security) = if let Some(hop) = path.hop {
        // The tunnel to the waypoint always has mutual TLS. So the call is as secure as the waypoint's own connection.
        (hop.to, path.arrival.map(|arrival| DestinationArrival { at: rename(arrival.at), ..arrival }), security)
    } else {
        let arrival =
            DestinationArrival { at: Component::Waypoint, ..DestinationArrival::at_proxy(ArrivalEnd::NotForwarded) };
        (HopTarget::OneOf(via.to_vec()), Some(arrival), Security::MutualTls)
    };
    let hop = Some(Hop { to, via: via.to_vec(), begins: HopBytes::Hbone, cluster: None });
    let path = ExpectedPath { by_waypoint: true, hop, arrival, ..path };
    Outcome { reason, causes, security, sends, path, routing, gateways, steps, caveats }
}

impl<'a> WaypointProxy<'_, 'a> {
    /// W1: finds the filter chain for the called address and the first bytes (`buildWaypointInternal`).
    fn choose_filter_chain<T: Trace>(&self, mut path: SourcePath<'a, T>, out: &mut Outcomes) {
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
            path.trace.add_step(Component::SourceProxy, || format!("{key}, port {}: {what}", to.port), because);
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
        check.add_step(Component::SourceProxy, &mut path.trace);
        let doubts = check.caveats(self.scope.proxy.proxy);
        path.caveats.extend(doubts.map(|doubt| Caveat::WaypointPolicy(Box::new(doubt))));
        left_out::add_waypoint_caveats(self.onward, &mut path, &self.scope, self.service.map(AsRef::as_ref));
        let end = match (check.refusal, self.service.zip(port)) {
            (Some(Refusal::Token(_)), _) => SourceEnd::answered(Reason::TokenRefused, 401),
            (Some(Refusal::Denied(_)), _) => reject(&path, Reason::AuthorizationDenied, 403),
            (None, None) => return self.connect_to_pod(path, out),
            (None, Some((service, port))) if path.decisions.took_http_chain => {
                return self.route_request(path, service, port, out);
            }
            (None, Some((service, port))) => return self.route_connection(path, service, port, out),
        };
        hop::end_at_source(self.onward, path, end, out);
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
            (path.decisions.routes, path.decisions.route) = (Some(routes), route.route);
            path.caveats
                .extend(route.depends_on_unseen.then(|| Caveat::UnseenMatch { routes: routes.to_string().into() }));
            let (what, reason, status) = match route.action {
                RouteAction::Forward(destination) => {
                    self.follow_route(path, routes, destination, out);
                    continue;
                }
                RouteAction::Abort(status) => {
                    hop::end_by_fault(self.onward, path, routes, status, out);
                    continue;
                }
                RouteAction::Respond(status) => ("the waypoint itself answers", Reason::AnsweredByRoute, status),
                RouteAction::NotFound => ("no route matches, the waypoint answers", Reason::NoRoute, 404),
            };
            path.trace.add_step(Component::SourceProxy, || format!("{what} {status}"), || routes);
            hop::end_at_source(self.onward, path, SourceEnd::answered(reason, status), out);
        }
    }

    /// W3: follows the route of a TCP connection to a Service (`buildWaypointNetworkFilters`).
    fn route_connection<T: Trace>(
        &self,
        mut path: SourcePath<'a, T>,
        service: &'a Arc<RegistryService>,
        port: &'a RegistryPort,
        out: &mut Outcomes,
    ) {
        let route = self.scope.find_tcp_route(service, port.number);
        let Some((routes, destinations)) = route.filter(|(_, destinations)| !destinations.is_empty()) else {
            return self.follow_default_route(path, service, port, out);
        };
        path.decisions.routes = Some(routes);
        for destination in destinations.iter().filter(|destination| destinations.len() == 1 || destination.weight > 0) {
            self.follow_route(path.clone(), routes, destination, out);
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
        mut path: SourcePath<'a, T>,
        routes: &HostRoutes,
        destination: &RouteDestination,
        out: &mut Outcomes,
    ) {
        // If the destination specifies no port and its Service has a single port, the route leads to that port. A
        // sidecar has this rule only for TCP routes, but a waypoint has it for all routes.
        let (namespace, port, is_like_tcp) = (&routes.key.namespace, self.onward.to.port, true);
        let cluster = OutboundCluster::for_route(&self.scope.proxy, destination, namespace, port, is_like_tcp);
        let note = if cluster.is_some() { "" } else { ", which has no cluster" };
        path.trace.add_step(Component::SourceProxy, || format!("route to {}{note}", destination.host), || routes);
        if let Some(cluster) = cluster {
            return self.connect_to_cluster(path, &cluster, out);
        }
        let status = path.decisions.took_http_chain.then(|| routes.missing_backend_status());
        hop::end_at_source(self.onward, path, SourceEnd::backend_missing(status), out);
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
            Component::SourceProxy,
            || format!("{}, port {}: {}", cluster.service.hostname, cluster.port.number, endpoints.describe()),
            || cluster.service.display_name(),
        );
        (path.decisions.delivered_reason, path.decisions.cluster) = (reason, Some(ChosenCluster::new(cluster)));
        let ready = match endpoints {
            ClusterEndpoints::Balanced(ready) if !ready.is_empty() => ready,
            _ => {
                let end = reject(&path, Reason::NoHealthyUpstream, 503);
                return hop::end_at_source(context, path, end, out);
            }
        };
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
                Component::SourceProxy,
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
            Component::SourceProxy,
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
