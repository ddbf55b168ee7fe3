//! A gateway on the way of a call, steps G1 to G5 of `docs/gateways.md`.
//!
//! A call through a gateway has two parts: the connection to the gateway, and the gateway's own connection to a
//! backend. As for a waypoint, the second part is simulated as a call whose source is the gateway's pod, and `join`
//! makes one outcome of both. This file finds the filter chain, and `forward` follows it.

mod doubts;
mod east_west;
mod forward;

use super::context::{CallContext, HopEndpoint, SourceCapture, SourcePath, Trace};
use super::hop::{self, SourceEnd};
use super::outcome::{
    ArrivalEnd, Call, CallSource, Caveat, ClientBytes, Component, DestinationArrival, GatewayPassage, MaybeKnown,
    Outcome, Outcomes,
};
use super::{access, left_out};
use crate::gap::GapKind;
use crate::mesh::facts::{Kind, Pod, ServerTlsMode, TlsDemand};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::certificate::{Certificate, certificate_field, check_certificate};
use crate::mesh::gateway::diagnosis::{self, GatewayFault};
use crate::mesh::gateway::listener::{ChainFilter, FilterChain, PortListener};
use crate::mesh::gateway::server::AnyServer;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::request::RequestHead;
use crate::mesh::xds::client_tls::HopEncryption;
use crate::mesh::xds::routes::normalize_host;
use crate::net::{Endpoint, Name, OUTSIDE_CLIENT};
use crate::verdict::{Cause, Class, Reason};
use std::sync::Arc;

/// The ports on which the gateway's own agent answers, for health checks and metrics.
const STATUS_PORTS: [u16; 3] = [15020, 15021, 15090];

/// A gateway, with one connection that has reached it.
struct GatewayProxy<'c, 'a> {
    /// The call as the gateway's client made it.
    client: &'c CallContext<'a>,
    /// The outcome of the call up to the gateway.
    arrived: &'c Outcome,
    pod: &'a Arc<Pod>,
    scope: ProxyScope<'a>,
    address: Endpoint,
    /// What the client's proxy has added to the application's bytes.
    encryption: HopEncryption,
    /// The server name of the outermost TLS.
    server_name: Option<Name>,
    listener: PortListener<'a>,
}

/// A path through a gateway.
#[derive(Clone)]
struct GatewayPath<'a, T> {
    source: SourcePath<'a, T>,
    passage: GatewayPassage,
    /// Whether a step has named the gateway's pod and port.
    is_named: bool,
}

/// Returns the gateway at an endpoint, if the simulation goes on through it.
pub(super) fn find_followed<'a>(context: &CallContext<'a>, endpoint: &HopEndpoint<'a>) -> Option<&'a Arc<Pod>> {
    endpoint.pod.filter(|pod| context.follows_gateways() && pod.is_gateway() && !is_status_port(endpoint))
}

pub(super) fn is_status_port(endpoint: &HopEndpoint<'_>) -> bool {
    STATUS_PORTS.contains(&endpoint.address.port)
}

/// Adds the outcome of a path that has reached `endpoints`, or its outcomes behind them if they are gateways.
pub(super) fn follow<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoints: &[&HopEndpoint<'a>],
    arrived: Outcome,
    out: &mut Outcomes,
) {
    let is_open = arrived.reason.class() != Class::Rejected && arrived.path.arrival.is_some();
    let gateways = endpoints.iter().filter_map(|endpoint| Some((find_followed(context, endpoint)?, *endpoint)));
    let mut gateways: Vec<_> = gateways.filter(|_| is_open).collect();
    if gateways.is_empty() {
        return out.push(arrived);
    }
    if gateways.len() < endpoints.len() {
        out.push(arrived.clone());
    }
    // The pods of a workload have the same identity and configuration, so simulating one of them is enough.
    gateways.sort_by_key(|(pod, endpoint)| (&pod.key.namespace, &pod.workload, endpoint.address.port, &pod.key.name));
    gateways.dedup_by_key(|(pod, endpoint)| (&pod.key.namespace, &pod.workload, endpoint.address.port));
    for (pod, endpoint) in gateways {
        if let Some(gap) = doubts::find_obstacle(context, path, pod, out.len()) {
            out.push(with_caveat(&arrived, gap));
            continue;
        }
        let (scope, address, encryption) =
            (ProxyScope::new(context.index, pod, context.as_of), endpoint.address, endpoint.encryption);
        let (listener, server_name) = (PortListener::build(&scope, address), find_server_name(path, encryption));
        let gateway =
            GatewayProxy { client: context, arrived: &arrived, pod, scope, address, encryption, server_name, listener };
        gateway.accept::<T>(out);
    }
}

fn with_caveat(outcome: &Outcome, caveat: Caveat) -> Outcome {
    let mut outcome = outcome.clone();
    outcome.caveats.push(caveat);
    outcome
}

/// Returns the server name that the gateway sees. A proxy that adds TLS without one takes the request's Host
/// (`auto_sni`).
fn find_server_name<T>(path: &SourcePath<'_, T>, encryption: HopEncryption) -> Option<Name> {
    let cluster = path.decisions.cluster.as_ref();
    let name = match (encryption, &path.sends) {
        (HopEncryption::MeshTls, _) => cluster?.sni(),
        (HopEncryption::ForeignTls, _) if cluster?.sni.is_some() => cluster?.sni(),
        (HopEncryption::ForeignTls, sends) => normalize_host(sends.host()?).into(),
        (_, ClientBytes::Tls { sni: MaybeKnown::Known(name), .. }) => name.clone()?,
        _ => return None,
    };
    Some(name.to_ascii_lowercase().into())
}

impl<'a> GatewayProxy<'_, 'a> {
    fn has_tls(&self) -> bool {
        self.encryption != HopEncryption::AsSent || matches!(self.arrived.sends, ClientBytes::Tls { .. })
    }

    /// G1 and G2: finds the listener and its filter chain.
    fn accept<T: Trace>(&self, out: &mut Outcomes) {
        let (scope, listener, port) = (&self.scope, &self.listener, self.address.port);
        let host = self.arrived.sends.host().map(normalize_host);
        let name = self.server_name.as_deref().or(host.as_deref());
        let refuse = |reason, what: &str, diagnosis: GatewayFault, out: &mut Outcomes| {
            self.run::<T>(None, self.arrived.sends.clone(), out, |onward, path, out| {
                self.end_by_diagnosis(onward, path, (reason, None), what, diagnosis, out);
            });
        };
        if listener.chains.is_empty() {
            let diagnosis = diagnosis::explain_closed_port(scope, listener, port, name);
            return refuse(Reason::GatewayNotListening, "no listener, the connection is refused", diagnosis, out);
        }
        if let Some((first, second)) = listener.find_overlap() {
            let detail = format!("its filter chain takes the same connections as that of {}", first.field("", ""));
            let diagnosis = GatewayFault::new(Cause::ServerRefused, second.hosts_field(), detail);
            return refuse(Reason::GatewayNotListening, "Envoy refuses the listener", diagnosis, out);
        }
        let is_name_unknown = self.encryption == HopEncryption::AsSent
            && matches!(self.arrived.sends, ClientBytes::Tls { sni: MaybeKnown::Unknown, .. });
        if is_name_unknown
            && listener
                .chains
                .iter()
                .any(|chain| !chain.names.is_empty() || matches!(chain.filter, ChainFilter::AutoPassthrough))
        {
            return self.stop(GapKind::OpenOutcome, "chooses its server by the server name, which is unknown", out);
        }
        if self.pass_mesh_tls::<T>(out) {
            return;
        }
        match listener.choose_chain(self.server_name.as_deref()) {
            Some(chain) => self.shake_hands::<T>(chain, out),
            None if self.has_tls() => {
                let diagnosis = diagnosis::explain_missing_chain(scope, listener, port, self.server_name.as_deref());
                refuse(
                    Reason::GatewayHandshakeFailed,
                    "no filter chain matches, the connection is reset",
                    diagnosis,
                    out,
                );
            }
            None => self.refuse_protocol::<T>(
                listener.chains[0].server,
                "plaintext on a port for TLS, the connection is reset",
                None,
                out,
            ),
        }
    }

    /// G2: ends the client's TLS, if the server does that.
    fn shake_hands<T: Trace>(&self, chain: &FilterChain<'a>, out: &mut Outcomes) {
        let (server, sends) = (chain.server, &self.arrived.sends);
        let is_mesh_tls = self.encryption == HopEncryption::MeshTls;
        if matches!(chain.filter, ChainFilter::Unsimulated) || is_mesh_tls && !server.ends_tls() && !server.reads_http()
        {
            let what = format!(
                "forwards the mesh's own TLS or has an unknown mode ({}), which is not simulated",
                server.field(".tls", ".tls")
            );
            return self.stop(GapKind::Gateway, &what, out);
        }
        if !server.ends_tls() {
            let sends = if self.encryption == HopEncryption::AsSent {
                sends.clone()
            } else {
                ClientBytes::hello(self.server_name.clone())
            };
            return self.read::<T>(chain, &sends, &[], out);
        }
        if !self.has_tls() {
            return self.refuse_protocol::<T>(
                server,
                "plaintext on a port for TLS, the connection is closed",
                None,
                out,
            );
        }
        let fail = |cause, field: ObjectField, detail: &str, out: &mut Outcomes| {
            let diagnosis = GatewayFault::new(cause, field, detail.to_owned());
            self.run::<T>(Some(server), sends.clone(), out, |onward, path, out| {
                self.end_by_diagnosis(
                    onward,
                    path,
                    (Reason::GatewayHandshakeFailed, None),
                    "the TLS handshake fails",
                    diagnosis,
                    out,
                );
            });
        };
        let caveat = match check_certificate(&self.scope, server) {
            Certificate::Missing(why) => return fail(Cause::CertificateMissing, certificate_field(server), &why, out),
            Certificate::Doubtful(key) => {
                Some(Caveat::Gap(GapKind::Facts, format!("the Secret {key} is not among the manifests")))
            }
            Certificate::Unread(key) => Some(Caveat::Note(
                GapKind::Facts,
                format!("Secrets are not read, so {key} is assumed to hold a valid certificate"),
            )),
            Certificate::Present => None,
        };
        // An observed client may be an old one.
        if server.tls_demand() == TlsDemand::NoCurrentVersion && self.client.is_predicted() {
            let field = server.field(".tls.maxProtocolVersion", "");
            return fail(Cause::TlsVersionRefused, field, "the server offers neither TLS 1.2 nor TLS 1.3", out);
        }
        let mode = server.field(".tls.mode", ".tls");
        match (server.tls_mode(), is_mesh_tls) {
            (Some(ServerTlsMode::IstioMutual), true) => {}
            (Some(ServerTlsMode::IstioMutual), false) => {
                return fail(Cause::ClientCertificateMissing, mode, "the server needs the mesh's mutual TLS", out);
            }
            (_, true) => {
                return self.refuse_protocol::<T>(
                    server,
                    "the client's proxy expects a mesh certificate, and closes the connection",
                    None,
                    out,
                );
            }
            // No object shows whether the client has a certificate, so both paths are possible.
            (Some(ServerTlsMode::Mutual), false)
                if !self.client.call.request.as_ref().is_some_and(|head| head.has_client_certificate) =>
            {
                fail(Cause::ClientCertificateMissing, mode, "the server needs a client certificate", out);
            }
            _ => {}
        }
        let mut caveats = doubts::describe_handshake(&self.scope, server);
        caveats.extend(caveat);
        let may_be_browser = self.client.is_predicted() && self.client.source.is_none() && server.reads_http();
        if let Some(name) = self.server_name.as_ref().filter(|_| may_be_browser) {
            caveats.extend(doubts::find_shared_certificate(&self.scope, &self.listener, server, name));
        }
        self.read::<T>(chain, &self.decrypt(chain), &caveats, out);
    }

    /// Returns what the gateway finds inside the TLS. Without a Host, a request is assumed to have its server name.
    fn decrypt(&self, chain: &FilterChain<'a>) -> ClientBytes {
        if self.encryption != HopEncryption::AsSent {
            return self.arrived.sends.clone();
        }
        let head = self.client.call.request.as_deref();
        // The version towards the backend follows from its port, so it matters only for gRPC.
        let http2 = head.is_some_and(RequestHead::is_grpc);
        match (head.and_then(|head| head.host_in_tls.clone()), &chain.filter) {
            (Some(host), _) => ClientBytes::Http { http2, host: MaybeKnown::Known(Some(host)) },
            (None, ChainFilter::Http(_)) => {
                let host = self.server_name.clone().map_or(MaybeKnown::Unknown, |name| MaybeKnown::Known(Some(name)));
                ClientBytes::Http { http2, host }
            }
            (None, _) => ClientBytes::Unknown,
        }
    }

    /// Hands the plaintext to the filter of the chain.
    fn read<T: Trace>(&self, chain: &FilterChain<'a>, sends: &ClientBytes, caveats: &[Caveat], out: &mut Outcomes) {
        match (&chain.filter, sends) {
            (ChainFilter::Http(_), ClientBytes::Tls { .. }) => {
                return self.refuse_protocol::<T>(
                    chain.server,
                    "TLS on a port for plain HTTP, the gateway answers 400",
                    Some(400),
                    out,
                );
            }
            (ChainFilter::Http(_), ClientBytes::Other) => {
                return self.refuse_protocol::<T>(chain.server, "not HTTP, the gateway answers 400", Some(400), out);
            }
            (ChainFilter::Http(_), ClientBytes::Http { host: MaybeKnown::Unknown, .. }) => {
                return self.stop(GapKind::OpenOutcome, "chooses its routes by the Host, which is unknown", out);
            }
            _ => {}
        }
        for sends in super::first_bytes::possible_payload_kinds(sends) {
            self.run::<T>(Some(chain.server), sends, out, |onward, mut path, out| {
                path.source.caveats.extend_from_slice(caveats);
                self.forward(onward, chain, path, out);
            });
        }
    }

    fn refuse_protocol<T: Trace>(&self, server: AnyServer<'a>, what: &str, status: Option<u16>, out: &mut Outcomes) {
        self.run::<T>(Some(server), self.arrived.sends.clone(), out, |onward, mut path, out| {
            path.source.caveats.extend(doubts::doubt_load_balancer(self.client, self.has_tls()));
            let end = SourceEnd::new(Reason::GatewayWrongProtocol, status.map(|_| Cause::NotHttp), status);
            self.end(onward, path, end, what, server.field(".port.protocol", ".protocol"), out);
        });
    }

    /// Adds the outcome that ends at the gateway, with a gap for the rest.
    fn stop(&self, kind: GapKind, what: &str, out: &mut Outcomes) {
        out.push(with_caveat(self.arrived, Caveat::Gap(kind, format!("{} {what}", doubts::describe(self.pod)))));
    }

    /// Runs `simulate` with the gateway's own call, which sends `sends`.
    fn run<T: Trace>(
        &self,
        server: Option<AnyServer<'a>>,
        sends: ClientBytes,
        out: &mut Outcomes,
        simulate: impl for<'o> FnOnce(&CallContext<'o>, GatewayPath<'o, T>, &mut Outcomes),
    ) {
        let request = self.add_forwarded_headers(server);
        let call = Call {
            from: CallSource::Pod(self.pod.key.clone()),
            to: self.address,
            sends,
            request,
            ..self.client.call.clone()
        };
        let passed: Vec<_> =
            self.client.passed.iter().copied().chain([(&**self.pod, self.address.port, &self.arrived.sends)]).collect();
        let destination = self.client.index.address_owner(self.address.ip, self.client.as_of);
        let onward = CallContext {
            call: &call,
            to: self.address,
            source: Some(self.pod),
            proxy: Component::Gateway,
            destination,
            caveats: Vec::new(),
            passed: &passed,
            has_replaced_scheme: self
                .client
                .call
                .request
                .iter()
                .flat_map(|head| &head.headers)
                .any(|(name, _)| name == "x-forwarded-proto")
                && self.client.passed.is_empty(),
            is_through_load_balancer: false,
            ..*self.client
        };
        let mut source = SourcePath::new(&onward, call.sends.clone(), T::default(), SourceCapture::Gateway);
        source.caveats.extend(doubts::find_doubts(
            &self.scope,
            &self.listener,
            server,
            call.sends.host().or(self.server_name.as_deref()),
        ));
        let all =
            self.listener.chains.iter().map(|chain| chain.server).chain(self.listener.skipped.iter().map(|own| own.0));
        let concerned: Vec<_> =
            server.map_or_else(|| all.chain(self.listener.others.iter().copied()).collect(), |server| vec![server]);
        left_out::add_gateway_caveats(&onward, &mut source, &concerned, &self.listener.targets);
        let passage = GatewayPassage {
            pod: self.pod.key.clone(),
            port: self.address.port,
            reads_http: false,
            sends: call.sends.clone(),
            detail: None,
            server: server.map(|server| server.field("", "")),
            tls: server.and_then(AnyServer::tls_mode),
            route: None,
            decided_by: None,
            hop: None,
            security: crate::verdict::Security::Unknown,
        };
        simulate(&onward, GatewayPath { source, passage, is_named: false }, out);
    }

    /// Returns the request with the headers that a gateway sets before it routes (`use_remote_address`).
    fn add_forwarded_headers(&self, server: Option<AnyServer<'a>>) -> Option<Arc<RequestHead>> {
        let head = self.client.call.request.as_ref()?;
        let Some(server) = server.filter(|server| server.reads_http()) else { return Some(Arc::clone(head)) };
        let client = access::find_source_ip(self.client, self.address.ip).unwrap_or(OUTSIDE_CLIENT);
        let scheme = if server.ends_tls() { "https" } else { "http" };
        let kept = head.headers.iter().filter(|(name, _)| name != "x-forwarded-proto").cloned();
        let added =
            [("x-forwarded-for".into(), client.to_string().into()), ("x-forwarded-proto".into(), scheme.into())];
        Some(Arc::new(RequestHead { headers: kept.chain(added).collect(), ..RequestHead::clone(head) }))
    }

    /// Adds the outcome in which the gateway ends the call because of `field`.
    fn end<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        mut path: GatewayPath<'o, T>,
        end: SourceEnd,
        what: &str,
        field: ObjectField,
        out: &mut Outcomes,
    ) {
        path.source.trace.add_field_step(Component::Gateway, &|| self.describe(path.is_named, what), &field);
        path.passage.decided_by = Some(field);
        self.join(&path.passage, out, |ends| hop::end_at_source(onward, path.source, end, ends));
    }

    fn end_by_diagnosis<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        mut path: GatewayPath<'o, T>,
        (reason, status): (Reason, Option<u16>),
        what: &str,
        GatewayFault { cause, field, detail, server, route }: GatewayFault,
        out: &mut Outcomes,
    ) {
        let because = || field.as_ref().map_or_else(|| detail.clone(), |field| format!("{field}: {detail}"));
        path.source.trace.add_step(Component::Gateway, || self.describe(path.is_named, what), because);
        path.source.trace.set_object(&|| field.clone());
        let (server, route) = (server.or(path.passage.server), route.or(path.passage.route));
        let passage = GatewayPassage { decided_by: field, detail: Some(detail), server, route, ..path.passage };
        self.join(&passage, out, |ends| {
            hop::end_at_source(onward, path.source, SourceEnd::new(reason, Some(cause), status), ends);
        });
    }

    /// Puts the pod and the port before the text of a step, unless an earlier step has named them.
    fn describe(&self, is_named: bool, what: &str) -> String {
        if is_named { what.to_owned() } else { format!("{}, port {}: {what}", self.pod.key, self.address.port) }
    }

    /// Joins each outcome of the gateway's own call with the part up to the gateway.
    ///
    /// A delivered call keeps the verdict of its first connection, as the record of that connection does.
    fn join(&self, passage: &GatewayPassage, out: &mut Outcomes, simulate: impl FnOnce(&mut Outcomes)) {
        let mut ends = Outcomes::new();
        simulate(&mut ends);
        for onward in ends {
            let mut joined = self.arrived.clone();
            // The gateway's steps replace the one that says only that it gets the connection.
            joined.steps.pop_if(|step| step.at == Component::DestinationProxy);
            joined.steps.extend(onward.steps);
            joined.path.proxies.push(Component::Gateway);
            joined.path.proxies.extend(onward.path.proxies);
            joined.caveats.extend(onward.caveats.into_iter().filter(|caveat| !self.arrived.caveats.contains(caveat)));
            if onward.reason.class() == Class::Rejected {
                (joined.reason, joined.causes) = (onward.reason, onward.causes);
            }
            joined.path.proxy_answers = onward.path.proxy_answers;
            joined.path.arrival = match &onward.path.hop {
                Some(_) => onward.path.arrival,
                None => Some(DestinationArrival {
                    at: Component::Gateway,
                    ..DestinationArrival::at_proxy(ArrivalEnd::NotForwarded)
                }),
            };
            // A BackendTLSPolicy can end the call after the route has forwarded it.
            let last = onward.routing.decided_by.as_ref();
            let last = last.filter(|field| passage.decided_by.is_none() || field.kind == Kind::BackendTLSPolicy);
            let decided_by = last.or(passage.decided_by.as_ref()).cloned();
            joined.routing = onward.routing;
            joined.gateways.push(GatewayPassage {
                decided_by,
                hop: onward.path.hop,
                security: onward.security,
                ..passage.clone()
            });
            joined.gateways.extend(onward.gateways);
            out.push(joined);
        }
    }
}
