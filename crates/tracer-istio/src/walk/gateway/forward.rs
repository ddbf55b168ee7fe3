//! Steps G3 to G5 of `docs/gateways.md`: a gateway's policies, its routes, and its connection to a backend.

use super::{GatewayPath, GatewayProxy};
use crate::mesh::facts::{RouteDestination, ServerTlsMode};
use crate::mesh::gateway::attachment::find_forbidden_backend;
use crate::mesh::gateway::diagnosis::{self, GatewayFault};
use crate::mesh::gateway::listener::{ChainFilter, FilterChain, StreamRoute};
use crate::mesh::gateway::server::AnyServer;
use crate::mesh::gateway::virtual_host::find_host_for_path;
use crate::mesh::gateway::{RouteSummary, backend};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::request::RequestHead;
use crate::mesh::xds::client_tls::HopEncryption;
use crate::mesh::xds::cluster::OutboundCluster;
use crate::mesh::xds::routes::{HttpRequest, normalize_host};
use crate::verdict::{Cause, Reason};
use crate::walk::access::{self, GatewayCall, Refusal};
use crate::walk::context::{CallContext, Trace};
use crate::walk::hop::{self, SourceEnd};
use crate::walk::outcome::{Caveat, ClientBytes, Component, Outcomes, RouteResult};
use crate::walk::{hop_steps, mismatch, route, source, waypoint};

/// The largest number of routes that are followed for a request whose path is unknown.
const MAX_ROUTES: usize = 64;

impl<'a> GatewayProxy<'_, 'a> {
    /// Follows a connection that a filter chain has accepted.
    pub(super) fn forward<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        chain: &FilterChain<'o>,
        mut path: GatewayPath<'o, T>,
        out: &mut Outcomes,
    ) where
        'a: 'o,
    {
        let server = chain.server;
        let is_http = matches!(chain.filter, ChainFilter::Http(_));
        let what = match (server.ends_tls(), server.tls_mode(), is_http) {
            (true, _, true) => "ends the TLS and reads HTTP",
            (true, _, false) => "ends the TLS",
            (false, _, true) => "reads HTTP",
            (false, Some(_), false) => "passes the TLS on",
            (false, None, false) => "forwards TCP",
        };
        let is_repeated = |(pod, port, sends): &(&crate::mesh::facts::Pod, u16, &ClientBytes)| {
            (&pod.key.namespace, &pod.workload, *port, *sends)
                == (&self.pod.key.namespace, &self.pod.workload, self.address.port, &self.arrived.sends)
        };
        if self.client.passed.iter().any(is_repeated) {
            let end = SourceEnd::closed(Reason::GatewayLoop);
            return self.end(
                onward,
                path,
                end,
                "the gateway gets its own call again, without end",
                server.field("", ""),
                out,
            );
        }
        // All plaintext servers of a port share one chain, so the Host shows which of them is meant.
        let host = path.source.sends.host().map_or_default(normalize_host);
        let servers = if let ChainFilter::Http(servers) = &chain.filter { &servers[..] } else { &[] };
        let named = servers.iter().copied().find(|server| server.has_host(&host)).unwrap_or(server);
        path.source.trace.add_step(Component::Gateway, || self.describe(false, what), || named.field("", ""));
        path.is_named = true;
        (path.passage.reads_http, path.source.decisions.took_http_chain) = (is_http, is_http);
        match &chain.filter {
            ChainFilter::Http(servers) => {
                match Self::check_form(onward, &mut path).or_else(|| self.check_access(onward, server, &mut path)) {
                    Some(end) => {
                        self.join(&path.passage, out, |ends| hop::end_at_source(onward, path.source, end, ends));
                    }
                    None => self.route_request(onward, servers, &host, path, out),
                }
            }
            ChainFilter::Stream(stream) => self.route_stream(onward, server, *stream, &path, out),
            ChainFilter::AutoPassthrough | ChainFilter::Unsimulated => {}
        }
    }

    /// Returns the end of a request that Envoy's codec refuses.
    fn check_form<'o, T: Trace>(onward: &CallContext<'o>, path: &mut GatewayPath<'o, T>) -> Option<SourceEnd> {
        let source = &mut path.source;
        if let Some(refusal) = mismatch::find_refusal_by(onward, onward.source, &source.sends) {
            refusal.add_step(Component::Gateway, &mut source.trace);
            let (reason, cause) = refusal.reason();
            return Some(SourceEnd::new(reason, cause, refusal.status()));
        }
        let (what, end) = match &source.sends {
            ClientBytes::Nothing => ("waits for a request", SourceEnd::stalled(Cause::HttpCodec)),
            sends if sends.is_invalid_request() => {
                ("no valid Host, the gateway answers 400", SourceEnd::invalid_request())
            }
            _ => return None,
        };
        source.trace.add_step(Component::Gateway, || what.to_owned(), || "Envoy's HTTP codec");
        Some(end)
    }

    /// G3: returns the end of a call that the gateway's policies refuse. Envoy checks a request before it routes.
    fn check_access<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        server: AnyServer<'_>,
        path: &mut GatewayPath<'o, T>,
    ) -> Option<SourceEnd> {
        let has_identity = server.tls_mode() == Some(ServerTlsMode::IstioMutual);
        let call = GatewayCall {
            encryption: if has_identity { self.encryption } else { HopEncryption::AsSent },
            destination: self.address,
            sni: self.server_name.clone().unwrap_or_default(),
            sends: &path.source.sends,
            is_http: path.passage.reads_http,
            has_other_identity: matches!(
                server.tls_mode(),
                Some(ServerTlsMode::Mutual | ServerTlsMode::OptionalMutual)
            ),
        };
        let check = access::check_at_gateway(self.client, &self.scope, &call);
        hop_steps::add_access_step(Component::Gateway, &mut path.source.trace, &check);
        path.source.caveats.extend(check.caveats(onward.source?));
        let status = |status| path.passage.reads_http.then_some(status);
        let end = match check.refusal? {
            Refusal::Token(_) => SourceEnd::new(Reason::TokenRefused, None, status(401)),
            Refusal::Denied(_) => SourceEnd::new(Reason::AuthorizationDenied, None, status(403)),
        };
        path.passage.decided_by = check.refusal.map(hop_steps::find_refusing_field);
        Some(end)
    }

    /// G4: follows every route that a request may take.
    fn route_request<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        servers: &[AnyServer<'o>],
        host: &str,
        mut path: GatewayPath<'o, T>,
        out: &mut Outcomes,
    ) where
        'a: 'o,
    {
        let (scope, index, is_https) = (&self.scope, self.scope.index, servers[0].ends_tls());
        let found =
            find_host_for_path(scope, servers, host, onward.call.request.as_deref().map(RequestHead::path_only));
        if let Some(server) = found.as_ref().and_then(|found| found.redirect).filter(|_| !is_https) {
            let end = SourceEnd::new(Reason::AnsweredByRoute, Some(Cause::HttpsRedirect), Some(301));
            let url = onward.call.request.as_ref().map(|head| format!("https://{host}{}", head.path));
            let what = format!("Host {host}: the gateway answers 301, to {}", url.as_deref().unwrap_or("HTTPS"));
            let field = server.field(".tls.httpsRedirect", "");
            path.source.trace.add_field_step(Component::Gateway, &|| what.clone(), &field);
            if let Some(url) = url {
                path.source.trace.set_route(&|| RouteResult::Redirect(url.clone()));
            }
            path.passage.decided_by = Some(field);
            return self.join(&path.passage, out, |ends| hop::end_at_source(onward, path.source, end, ends));
        }
        let (port, head) = (servers[0].port(), onward.call.request.as_deref());
        let request = HttpRequest { port, authority: path.source.sends.host(), head, is_https };
        let mut possible = found.map_or_default(|found| found.find_routes(scope, &request));
        if possible.is_empty() {
            let diagnosis = diagnosis::explain_missing_host(scope, &self.listener, servers, (self.address.port, host));
            let what = format!("no virtual host for {host}, the gateway answers 404");
            return self.end_by_diagnosis(onward, path, (Reason::GatewayUnknownHost, Some(404)), &what, diagnosis, out);
        }
        let left_out = possible.len().saturating_sub(MAX_ROUTES);
        // The last route is the one that remains if no other matches.
        possible.drain(possible.len() - 1 - left_out..possible.len() - 1);
        for (server, routes, route) in possible {
            let mut path = path.clone();
            path.passage.server = Some(server.field("", ""));
            path.passage.route = Some(RouteSummary::new(index, routes, None));
            let limit = (left_out > 0).then(|| {
                Caveat::Gap(
                    crate::gap::GapKind::Limit,
                    format!("the request may take more routes for {host} than are simulated"),
                )
            });
            path.source.caveats.extend(limit);
            match route::take_http_route(onward, &mut path.source, &request, routes, route) {
                Ok(destination) => self.connect(onward, (server, routes, destination), path, out),
                Err(end) => self.join(&path.passage, out, |ends| hop::end_at_source(onward, path.source, end, ends)),
            }
        }
    }

    /// G4: follows a `tcp` or `tls` route to each of its destinations.
    fn route_stream<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        server: AnyServer<'o>,
        stream: StreamRoute<'o>,
        path: &GatewayPath<'o, T>,
        out: &mut Outcomes,
    ) where
        'a: 'o,
    {
        for (source, destination) in route::take_stream_route(onward, &path.source, stream.routes, &stream.route.route)
        {
            let path = GatewayPath { source, passage: path.passage.clone(), ..*path };
            self.connect(onward, (server, stream.routes, destination), path, out);
        }
    }

    /// G5: connects to the cluster of the destination that a route has chosen.
    fn connect<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        (server, routes, destination): (AnyServer<'o>, &'o HostRoutes, &RouteDestination),
        mut path: GatewayPath<'o, T>,
        out: &mut Outcomes,
    ) where
        'a: 'o,
    {
        let (scope, is_http) = (&self.scope, path.passage.reads_http);
        path.passage.route = Some(RouteSummary::new(scope.index, routes, Some(destination)));
        let Some(field) = path.source.decisions.decided_by.clone() else { return };
        // With one port in its Service, a destination needs none, on every kind of route.
        let cluster = OutboundCluster::for_route(scope, destination, &routes.key.namespace, server.port(), true);
        let (status, diagnosis) = match (find_forbidden_backend(scope.index, routes, destination), &cluster) {
            (Some(service), _) => {
                let (kind, from) = (field.kind.name(), &routes.key.namespace);
                let detail = format!(
                    "no ReferenceGrant in {} lets the {kind}s of {from} use the Service {service}",
                    service.namespace
                );
                (500, GatewayFault::new(Cause::BackendNotGranted, field, detail))
            }
            (None, None) => (
                routes.missing_backend_status(),
                backend::explain_missing_cluster(scope, routes, destination, server, field),
            ),
            (None, Some(cluster)) => {
                let Some(diagnosis) = backend::explain_missing_address(scope, cluster) else {
                    // On a TCP chain, Envoy looks for the cluster at once, and checks its policies at the first byte.
                    if let Some(end) = (!is_http).then(|| self.check_access(onward, server, &mut path)).flatten() {
                        return self
                            .join(&path.passage, out, |ends| hop::end_at_source(onward, path.source, end, ends));
                    }
                    path.passage.decided_by = Some(field);
                    return self.join(&path.passage, out, |ends| {
                        let port = (cluster.service, cluster.port.number);
                        if waypoint::simulate_from_gateway(onward, &path.source, port, ends) {
                            source::connect_to_cluster(onward, *scope, path.source, cluster, Reason::FromGateway, ends);
                        }
                    });
                };
                path.source.decisions.cluster = Some(crate::walk::context::ChosenCluster::new(cluster));
                (503, diagnosis)
            }
        };
        let what = if is_http {
            format!("no backend, the gateway answers {status}")
        } else {
            "no backend, the connection is closed".to_owned()
        };
        self.end_by_diagnosis(
            onward,
            path,
            (Reason::NoHealthyUpstream, is_http.then_some(status)),
            &what,
            diagnosis,
            out,
        );
    }
}
