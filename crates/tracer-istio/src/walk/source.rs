//! The source, steps S1 to S6 of `docs/classification.md`: from the application's `connect()` to the upstream
//! connection that its sidecar opens.

use super::context::{
    CallContext, ChosenCluster, HopEndpoint, HostMatch, SourceCapture, SourcePath, Trace, VisibleTarget,
};
use super::first_bytes::{ChosenChain, possible_first_bytes, possible_payload_kinds};
use super::hop::{self, SourceEnd};
use super::outcome::{CallSource, ClientBytes, Component, MaybeKnown, Outcomes};
use super::{ambient, backend_tls, dynamic_dns, from_gateway, mismatch, route, shared_chain};
use crate::mesh::capture::{self, CaptureBypass};
use crate::mesh::enrolment::awaits_capture;
use crate::mesh::extensions::UsedRoutes;
use crate::mesh::facts::{Enrolment, RouteDestination};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{ServiceRegistry, ServiceResolution};
use crate::mesh::xds::client_tls;
use crate::mesh::xds::cluster::{ClusterEndpoints, OutboundCluster};
use crate::mesh::xds::listener::{self, HttpChain, ListenerBind, OutboundListener, TcpChain};
use crate::mesh::xds::routes::{self, HttpRequest, VirtualHost};
use crate::net::{Endpoint, OUTBOUND_PORT};
use crate::verdict::{Cause, Reason};

/// S1: decides whether a proxy captures the connection, and simulates the rest of the path.
pub(super) fn simulate<T: Trace>(context: &CallContext<'_>, mut trace: T, out: &mut Outcomes) {
    // A connection to the client's own address normally stays local. The exception is a node that connects to one of
    // its own node ports, because kube-proxy forwards this connection to a Service.
    let stays_local = || context.forwarded_port().is_none();
    let bypass = match context.source {
        None if matches!(context.call.from, CallSource::Ip(ip) if ip.to_canonical() == context.to.ip)
            && stays_local() =>
        {
            CaptureBypass::OwnAddress
        }
        None if from_gateway::simulate_outside_proxy(context, &trace, out) => return,
        None => CaptureBypass::Excluded(Cause::SourceNotInMesh),
        // The connection is a DNS query, and the mesh's DNS server in the client's pod accepts it.
        Some(pod) if !pod.host_network && ambient::has_dns_proxy(context, pod) => {
            for sends in possible_payload_kinds(&context.call.sends) {
                let capture = SourceCapture::None(Cause::SourceNotInMesh);
                hop::end_at_dns_proxy(context, SourcePath::new(context, sends, trace.clone(), capture), out);
            }
            return;
        }
        Some(pod) if capture::is_own_address(pod, context.to.ip) && stays_local() => CaptureBypass::OwnAddress,
        Some(pod) if pod.host_network && *pod.enrolment != Enrolment::Gateway => {
            CaptureBypass::Excluded(Cause::SourceNotInMesh)
        }
        Some(pod) => match &*pod.enrolment {
            Enrolment::Ambient(_) if context.call.circumstances.lost_at_source => {
                CaptureBypass::Excluded(Cause::RedirectionLost)
            }
            Enrolment::Ambient(_) => return ambient::simulate_source(context, trace, out),
            Enrolment::Gateway => return from_gateway::simulate(context, &pod.key, trace, out),
            Enrolment::None if awaits_capture(context.index, pod) => CaptureBypass::Excluded(Cause::NotCaptured),
            Enrolment::None => CaptureBypass::Excluded(Cause::SourceNotInMesh),
            Enrolment::Sidecar(_) if context.call.circumstances.before_capture => {
                CaptureBypass::Excluded(Cause::InitContainer)
            }
            Enrolment::Sidecar(proxy) => {
                match capture::check_outbound(pod, &proxy.capture, context.call.uid, context.to) {
                    Ok(()) => {
                        trace.add_step(
                            Component::Source,
                            || format!("the sidecar captures {}", context.to),
                            || format!("capture rules of Pod {}", pod.key),
                        );
                        let scope = ProxyScope::new(context.index, pod, context.as_of).for_call_to(context.to.ip);
                        return SourceProxy { context, scope }.choose_listener(trace, out);
                    }
                    Err(bypass) => bypass,
                }
            }
        },
    };
    let (cause, reason) = match bypass {
        CaptureBypass::OwnAddress => (Cause::SourceNotInMesh, Reason::SelfCall),
        CaptureBypass::Excluded(cause) => (cause, Reason::SourceUncaptured),
    };
    trace.add_step(
        Component::Source,
        || format!("no proxy captures {}", context.to),
        || match context.source {
            Some(pod) => format!("Pod {}: {bypass}", pod.key),
            None => format!("not a pod: {bypass}"),
        },
    );
    for sends in possible_payload_kinds(&context.call.sends) {
        let mut path = SourcePath::new(context, sends, trace.clone(), SourceCapture::None(cause));
        path.decisions.delivered_reason = reason;
        if reason == Reason::SelfCall {
            hop::end_at_own_address(context, path, out);
        } else {
            hop::end_at_destination(context, &path, out);
        }
    }
}

/// Simulates S5 and S6 for another proxy that has the same Envoy clusters as a sidecar, such as a waypoint. `scope` is
/// that proxy's configuration.
pub(super) fn connect_to_cluster<'a, T: Trace>(
    context: &CallContext<'a>,
    scope: ProxyScope<'a>,
    path: SourcePath<'a, T>,
    cluster: &OutboundCluster<'a>,
    delivered_reason: Reason,
    out: &mut Outcomes,
) {
    SourceProxy { context, scope }.connect_to_cluster(path, cluster, delivered_reason, out);
}

/// The sidecar of the source, with one connection to route.
struct SourceProxy<'c, 'a> {
    context: &'c CallContext<'a>,
    scope: ProxyScope<'a>,
}

impl<'a> SourceProxy<'_, 'a> {
    /// S2: finds the listener that accepts the connection.
    fn choose_listener<T: Trace>(&self, trace: T, out: &mut Outcomes) {
        let to = self.context.to;
        let kept_on = self.context.call.circumstances.kept_on;
        if let Some(chain) = kept_on.filter(|chain| shared_chain::exists(&self.scope, to, *chain)) {
            let listener = shared_chain::build_listener(&self.scope, to, chain);
            return self.choose_filter_chain(trace, listener.as_ref(), false, out);
        }
        let listener = listener::find_listener(&self.scope, to);
        let at_endpoint = listener.as_ref().is_some_and(OutboundListener::is_at_endpoint);
        // If `at_endpoint` is true, the listener or one of its filter chains exists only because the destination pod is
        // an endpoint of a Service. If that pod is new, the proxy may not have received this configuration yet. So also
        // simulate the call with the listener that the proxy used before the pod existed.
        if at_endpoint && self.context.index.is_recently_assigned(to.ip, self.context.as_of) {
            let previous = listener::find_listener_without_endpoint(&self.scope, to);
            self.choose_filter_chain(trace.clone(), previous.as_ref(), true, out);
        }
        self.choose_filter_chain(trace, listener.as_ref(), false, out);
    }

    /// S3: finds the filter chain for the first bytes. If the bytes are unknown, follows one path for each kind of
    /// bytes that the client may send.
    ///
    /// `endpoint_too_new` is set if this path assumes that the proxy has no configuration for the endpoint yet.
    fn choose_filter_chain<T: Trace>(
        &self,
        mut trace: T,
        listener: Option<&OutboundListener<'a>>,
        endpoint_too_new: bool,
        out: &mut Outcomes,
    ) {
        let to = self.context.to;
        trace.add_step(
            Component::SourceProxy,
            || describe_listener(listener, to),
            || match listener {
                _ if endpoint_too_new => format!("{} has no configuration for this pod yet", self.scope.proxy.key),
                Some(listener) => listener.describe_origin(&self.scope, to),
                None => format!("no Service or ServiceEntry that {} can see creates one", self.scope.proxy.key),
            },
        );
        // With the outbound policy ALLOW_ANY_DYNAMIC_DNS, the listener `virtualOutbound` inspects the first bytes of
        // every connection, before it passes the connection to any other listener (`buildVirtualOutboundListener`).
        let inspects_all = self.scope.uses_dynamic_dns();
        for sends in possible_first_bytes(&self.scope, to, &self.context.call.sends, listener) {
            let mut path = SourcePath::new(self.context, sends, trace.clone(), SourceCapture::Sidecar);
            path.decisions.bind = Some(listener.map_or(ListenerBind::CatchAll, |listener| listener.bind));
            path.decisions.has_http_chain = listener.is_some_and(|listener| listener.http_chain.is_some());
            path.decisions.inspects = inspects_all || listener.is_some_and(OutboundListener::inspects_first_bytes);
            path.decisions.endpoint_too_new = endpoint_too_new;
            let chain =
                listener.map_or(ChosenChain::CatchAll, |listener| listener.choose_chain(&self.scope, to, &path.sends));
            let is_http = matches!(path.sends, ClientBytes::Http { .. });
            match chain {
                // Istio sets no timeout for the inspection in `virtualOutbound`, so Envoy's default of 15 s applies.
                _ if inspects_all && path.sends == ClientBytes::Nothing => {
                    path.trace.add_step(
                        Component::SourceProxy,
                        || {
                            "the proxy waits for the client's first bytes, and closes the connection after 15 s"
                                .to_owned()
                        },
                        || self.scope.outbound_policy(),
                    );
                    hop::end_at_source(self.context, path, SourceEnd::stalled_until_closed(), out);
                }
                // With ALLOW_ANY_DYNAMIC_DNS, `virtualOutbound` also has an HTTP filter chain, whose only virtual host
                // is `*`.
                ChosenChain::CatchAll if inspects_all && is_http && listener.is_none() && to.port != OUTBOUND_PORT => {
                    self.choose_virtual_host(path, None, out);
                }
                ChosenChain::Stalls => {
                    path.trace.add_step(
                        Component::SourceProxy,
                        || "the listener waits for the client's first bytes, without a timeout".to_owned(),
                        || "protocolDetectionTimeout: 0s",
                    );
                    hop::end_at_source(self.context, path, SourceEnd::stalled(Cause::SourceSniffs), out);
                }
                ChosenChain::NotHttp if path.sends == ClientBytes::Nothing => {
                    path.trace.add_step(
                        Component::SourceProxy,
                        || "the HTTP codec waits for a request".to_owned(),
                        || "no protocol detection: appProtocol http_proxy, or a Sidecar listener with `bind`",
                    );
                    hop::end_at_source(self.context, path, SourceEnd::stalled(Cause::HttpCodec), out);
                }
                ChosenChain::NotHttp => {
                    path.decisions.took_http_chain = true;
                    path.trace.add_step(
                        Component::SourceProxy,
                        || "not HTTP: the proxy answers 400".to_owned(),
                        || "no protocol detection: appProtocol http_proxy, or a Sidecar listener with `bind`",
                    );
                    hop::end_at_source(self.context, path, SourceEnd::answered(Reason::NotHttpOnHttpPort, 400), out);
                }
                ChosenChain::CatchAll => self.apply_outbound_policy(path, out),
                ChosenChain::Tcp(chain) => self.follow_tcp_chain(path, chain, out),
                ChosenChain::Http(chain) => self.choose_virtual_host(path, Some(chain), out),
            }
        }
    }

    /// Routes the connection to PassthroughCluster or BlackHoleCluster (`buildOutboundCatchAllNetworkFiltersOnly`).
    fn apply_outbound_policy<T: Trace>(&self, mut path: SourcePath<'a, T>, out: &mut Outcomes) {
        let policy = self.scope.outbound_policy();
        path.decisions.by_outbound_policy = true;
        // Port 15001 is the proxy's own outbound port. The proxy closes connections with this destination port, because
        // forwarding them could create a loop through the proxy.
        let loops = self.context.to.port == OUTBOUND_PORT;
        for allows in if loops { &[false][..] } else { policy.possible_decisions() } {
            let mut path = path.clone();
            let cluster = if *allows { "PassthroughCluster: forwarded unchanged" } else { "BlackHoleCluster: closed" };
            let because = || if loops { "port 15001 is the proxy's own port".to_owned() } else { policy.to_string() };
            path.trace.add_step(Component::SourceProxy, || cluster.to_owned(), because);
            if *allows {
                hop::end_at_destination(self.context, &path, out);
            } else {
                hop::end_at_source(self.context, path, SourceEnd::closed(Reason::Blackhole), out);
            }
        }
    }

    /// Follows a filter chain that ends in `tcp_proxy`. If the chain has a route, follows each destination of the
    /// route.
    fn follow_tcp_chain<T: Trace>(&self, mut path: SourcePath<'a, T>, chain: &TcpChain<'a>, out: &mut Outcomes) {
        let Some((routes, destinations)) = chain.route else {
            let Some(cluster) = OutboundCluster::for_service(&self.scope, chain.service, chain.port) else {
                path.trace.add_step(
                    Component::SourceProxy,
                    || format!("{}, port {}: no cluster, closed", chain.service.hostname, chain.port.number),
                    || chain.service.display_name(),
                );
                return hop::end_at_source(self.context, path, SourceEnd::backend_missing(None), out);
            };
            let reason = tcp_reason(&cluster);
            return self.connect_to_cluster(path, &cluster, reason, out);
        };
        for (path, destination) in route::take_stream_route(self.context, &path, routes, destinations) {
            let Some(cluster) = self.find_cluster(destination, routes, true) else {
                route::end_without_cluster(self.context, path, destination, out);
                continue;
            };
            let elsewhere =
                cluster.service.hostname != chain.service.hostname || cluster.port.number != chain.port.number;
            let reason = if elsewhere { Reason::VirtualServiceTcp } else { tcp_reason(&cluster) };
            self.connect_to_cluster(path, &cluster, reason, out);
        }
    }

    /// S4: finds the virtual host for the request's Host, and follows its routes. `chain` is `None` for the HTTP filter
    /// chain of `virtualOutbound`.
    fn choose_virtual_host<T: Trace>(
        &self,
        mut path: SourcePath<'a, T>,
        chain: Option<HttpChain<'a>>,
        out: &mut Outcomes,
    ) {
        path.decisions.took_http_chain = true;
        if let Some(refusal) = mismatch::find_refusal_by(self.context, self.context.source, &path.sends) {
            return hop::end_by_refusal(self.context, path, &refusal, out);
        }
        let authority = match &path.sends {
            ClientBytes::Http { host: MaybeKnown::Known(Some(host)), .. } => Some(host.clone()),
            _ => None,
        };
        if path.sends.is_invalid_request() {
            let invalid = authority.as_deref().filter(|host| !host.is_empty());
            path.trace.add_step(
                Component::SourceProxy,
                || {
                    invalid.map_or_else(
                        || "no Host: the proxy answers 400".to_owned(),
                        |host| format!("invalid Host {host}: the proxy answers 400"),
                    )
                },
                || "Envoy's HTTP codec",
            );
            return hop::end_at_source(self.context, path, SourceEnd::invalid_request(), out);
        }
        let host = authority.as_deref().map(routes::normalize_host);
        let Some(chain) = chain else {
            return self.apply_outbound_policy_to_host(path, host.as_deref().unwrap_or("(unknown)"), out);
        };
        let virtual_host = match chain {
            HttpChain::Own { service, port } => routes::find_own_virtual_host(&self.scope, service, port),
            HttpChain::Shared { .. } => host.as_deref().map_or(VirtualHost::CatchAll, |host| {
                routes::find_virtual_host(&self.scope, self.context.to.port, host)
            }),
        };
        let own_listener = matches!(chain, HttpChain::Own { .. });
        if !own_listener {
            let is_destination = host.as_deref().and_then(routes::parse_ip_host) == Some(self.context.to.ip);
            path.decisions.host = match virtual_host {
                VirtualHost::CatchAll if is_destination => HostMatch::DestinationIp,
                VirtualHost::CatchAll => HostMatch::Unmatched,
                VirtualHost::Service { .. } | VirtualHost::WithoutService(_) | VirtualHost::None => HostMatch::Matched,
            };
        }
        let host = host.unwrap_or_else(|| "(unknown)".to_owned());
        if self.context.index.has_extensions() {
            path.decisions.route_configuration =
                Some(describe_routes(self.context.to.port, &chain, &virtual_host, &host));
        }
        let routes = match virtual_host {
            VirtualHost::CatchAll => return self.apply_outbound_policy_to_host(path, &host, out),
            VirtualHost::None => {
                path.trace.add_step(
                    Component::SourceProxy,
                    || format!("Host {host}: no routes for this port, the proxy answers 404"),
                    || "the Sidecar object's `egress` entry for this port does not import the Service; another `egress` entry does",
                );
                return hop::end_at_source(self.context, path, SourceEnd::answered(Reason::NoRoute, 404), out);
            }
            VirtualHost::Service { service, port, routes: None } => {
                let cluster = OutboundCluster::for_service(&self.scope, service, port);
                let note = if cluster.is_some() { "" } else { ", which has no cluster: the proxy answers 503" };
                path.trace.add_step(
                    Component::SourceProxy,
                    || format!("Host {host}: routes of {}{note}", service.hostname),
                    || service.display_name(),
                );
                return match cluster {
                    Some(cluster) => {
                        let reason = self.http_reason(&cluster, own_listener);
                        self.connect_to_cluster(path, &cluster, reason, out);
                    }
                    None => hop::end_at_source(self.context, path, SourceEnd::backend_missing(Some(503)), out),
                };
            }
            VirtualHost::Service { routes: Some(routes), .. } | VirtualHost::WithoutService(routes) => routes,
        };
        let request = HttpRequest {
            port: self.context.to.port,
            authority: authority.as_deref(),
            head: self.context.call.request.as_deref(),
            is_https: false,
        };
        for route in routes::find_possible_routes(&self.scope, routes, &request) {
            let mut path = path.clone();
            match route::take_http_route(self.context, &mut path, &request, routes, route) {
                Ok(destination) => match self.find_cluster(destination, routes, false) {
                    Some(cluster) => {
                        self.connect_to_cluster(path, &cluster, self.http_reason(&cluster, own_listener), out);
                    }
                    None => route::end_without_cluster(self.context, path, destination, out),
                },
                Err(end) => hop::end_at_source(self.context, path, end, out),
            }
        }
    }

    /// Applies the outbound policy to a request whose Host matches no virtual host: the proxy forwards the request
    /// unchanged, forwards it to the address of its Host, or answers 502 (`buildCatchAllVirtualHost`).
    fn apply_outbound_policy_to_host<T: Trace>(&self, mut path: SourcePath<'a, T>, host: &str, out: &mut Outcomes) {
        let policy = self.scope.outbound_policy();
        path.decisions.by_outbound_policy = true;
        if self.scope.uses_dynamic_dns() {
            let decision = || format!("no virtual host for {host}: forwarded to the address and port of the Host");
            path.trace.add_step(Component::SourceProxy, decision, || policy);
            name_catch_all(&mut path, "allow_any_dynamic_dns");
            return dynamic_dns::forward_by_host(self.context, &self.scope, &path, out);
        }
        for allows in policy.possible_decisions() {
            let mut path = path.clone();
            name_catch_all(&mut path, if *allows { "allow_any" } else { "block_all" });
            let what = if *allows { "forwarded unchanged (PassthroughCluster)" } else { "the proxy answers 502" };
            path.trace.add_step(Component::SourceProxy, || format!("no virtual host for {host}: {what}"), || policy);
            if *allows {
                hop::end_at_destination(self.context, &path, out);
            } else {
                hop::end_at_source(self.context, path, SourceEnd::answered(Reason::NoVirtualHost, 502), out);
            }
        }
    }

    fn find_cluster(
        &self,
        destination: &RouteDestination,
        routes: &HostRoutes,
        is_tcp: bool,
    ) -> Option<OutboundCluster<'a>> {
        OutboundCluster::for_route(&self.scope, destination, &routes.key.namespace, self.context.to.port, is_tcp)
    }

    /// S5 and S6: finds the endpoints that the cluster may choose, and how the connection to each is secured.
    fn connect_to_cluster<T: Trace>(
        &self,
        mut path: SourcePath<'a, T>,
        cluster: &OutboundCluster<'a>,
        delivered_reason: Reason,
        out: &mut Outcomes,
    ) {
        let context = self.context;
        path.decisions.delivered_reason = delivered_reason;
        let endpoints = cluster.endpoints(&self.scope, context.to);
        path.trace.add_step(
            context.proxy,
            || format!("cluster {}: {}", cluster.name(), endpoints.describe()),
            || cluster.service.display_name(),
        );
        path.decisions.cluster = Some(ChosenCluster::new(cluster));
        if let Some(end) = backend_tls::check(context, &self.scope, &mut path, cluster) {
            return hop::end_at_source(context, path, end, out);
        }
        match endpoints {
            ClusterEndpoints::OriginalDst(address) => {
                for choice in client_tls::choose_for_original_dst(&self.scope, cluster) {
                    let endpoints = hop::destination_endpoints(context, address, Some((choice, cluster, &self.scope)));
                    hop::end_at_endpoints(context, &path, VisibleTarget::OriginalDst(address), &endpoints, out);
                }
            }
            ClusterEndpoints::Balanced(endpoints) if endpoints.is_empty() => {
                let end = if path.decisions.took_http_chain {
                    SourceEnd::answered(Reason::NoHealthyUpstream, 503)
                } else {
                    SourceEnd::closed(Reason::NoHealthyUpstream)
                };
                hop::end_at_source(context, path.clone(), end, out);
                hop::remote::add_for_envoy(context, &path, (&self.scope, cluster), out.len(), out);
            }
            ClusterEndpoints::Balanced(endpoints) => {
                let earlier = out.len();
                let (names, addresses): (Vec<_>, Vec<_>) =
                    endpoints.iter().partition(|endpoint| endpoint.is_dns_name());
                for (target, endpoints) in [(VisibleTarget::Endpoints, addresses), (VisibleTarget::Unknown, names)] {
                    let with_choices = |endpoint| {
                        let choices = client_tls::choose_for_endpoint(&self.scope, cluster, endpoint);
                        choices.into_iter().map(move |choice| {
                            HopEndpoint::for_cluster_endpoint(context, &self.scope, cluster, endpoint, choice)
                        })
                    };
                    let endpoints: Vec<_> = endpoints.into_iter().flat_map(with_choices).collect();
                    hop::end_at_endpoints(context, &path, target, &endpoints, out);
                }
                hop::remote::add_for_envoy(context, &path, (&self.scope, cluster), earlier, out);
            }
        }
    }

    /// Returns the `Reason` that an HTTP request to this cluster gets if the destination accepts the request.
    fn http_reason(&self, cluster: &OutboundCluster<'_>, own_listener: bool) -> Reason {
        let is_service_entry = cluster.service.registry == ServiceRegistry::ServiceEntry;
        if cluster.service.has_vip(self.context.to.ip) && !is_service_entry {
            Reason::ServiceVip
        } else if cluster.keeps_destination() {
            if own_listener && cluster.service.is_headless() { Reason::AnyHost } else { Reason::HostMatched }
        } else if own_listener && is_service_entry && !cluster.has_route {
            Reason::ServiceEntryTakeover
        } else {
            Reason::HostBalanced
        }
    }
}

/// Returns the `Reason` that a TCP connection to this cluster gets if the destination accepts the connection. If a
/// VirtualService sends the connection to another Service or port, `follow_tcp_chain` uses `Reason::VirtualServiceTcp`
/// instead.
fn tcp_reason(cluster: &OutboundCluster<'_>) -> Reason {
    match (cluster.service.registry, cluster.service.resolution) {
        (ServiceRegistry::Kubernetes, ServiceResolution::Passthrough) if cluster.keeps_destination() => {
            Reason::HeadlessTcp
        }
        (ServiceRegistry::Kubernetes, ServiceResolution::Passthrough) => Reason::HeadlessTcpBalanced,
        (ServiceRegistry::Kubernetes, _) => Reason::ServiceVipTcp,
        (ServiceRegistry::ServiceEntry, _) if cluster.keeps_destination() => Reason::Passthrough,
        (ServiceRegistry::ServiceEntry, _) => Reason::ServiceEntryTakeover,
    }
}

fn describe_listener(listener: Option<&OutboundListener<'_>>, to: Endpoint) -> String {
    match listener {
        None => format!("no listener for {to}"),
        Some(listener) if listener.bind == ListenerBind::Exact => format!("listener {}_{}", to.ip, to.port),
        Some(_) => format!("listener 0.0.0.0_{}", to.port),
    }
}

/// Stores in `path` the name of the virtual host `*` in Envoy's configuration, such as `allow_any`.
fn name_catch_all<T>(path: &mut SourcePath<'_, T>, name: &str) {
    if let Some(routes) = &mut path.decisions.route_configuration {
        name.clone_into(&mut routes.virtual_host);
    }
}

/// Returns the names of the route configuration and virtual host in Envoy. The name of the virtual host `*` depends on
/// the outbound policy, so [`name_catch_all`] sets it later.
fn describe_routes(port: u16, chain: &HttpChain<'_>, virtual_host: &VirtualHost<'_>, host: &str) -> UsedRoutes {
    UsedRoutes {
        name: match chain {
            HttpChain::Own { service, port } => format!("{}:{}", service.hostname, port.number),
            HttpChain::Shared { .. } => port.to_string(),
        },
        port: Some(port),
        virtual_host: match virtual_host {
            VirtualHost::Service { service, port, .. } => format!("{}:{}", service.hostname, port.number),
            VirtualHost::WithoutService(_) => format!("{host}:{port}"),
            VirtualHost::CatchAll | VirtualHost::None => String::new(),
        },
    }
}
