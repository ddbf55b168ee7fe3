//! Calls that have a route, but whose form a proxy refuses or the application cannot read.
//!
//! These rules apply only to predictions. For an observed flow, the evidence shows what happened.

use super::access;
use super::context::{ArrivalDecision, CallContext, HopEndpoint, SourceCapture, SourcePath, Trace};
use super::outcome::{ArrivalEnd, Caveat, ClientBytes, Component};
use crate::gap::GapKind;
use crate::mesh::connection_pool::find_inbound_pool;
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{ConnectionPool, Enrolment, ObjectKey, Pod, UpstreamVersion};
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::client_tls::{HopEncryption, TlsReason};
use crate::mesh::xds::inbound::DeclaringObject;
use crate::net::Name;
use crate::verdict::{Cause, Reason};
use std::sync::Arc;

/// The reason why a call fails although it has a route.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Mismatch<'a> {
    Http10,
    /// The request asks for an upgrade to this protocol.
    Upgrade(Name),
    /// A proxy forwards gRPC as HTTP/1.1 because of this port.
    GrpcOverHttp1(DeclaredPort<'a>),
    /// The proxy wraps the application's TLS in its own. The DestinationRule is missing if something else asks for it.
    TlsInTls(Option<&'a ObjectKey>),
    /// The sidecar ignores the TLS that this DestinationRule asks for.
    CredentialIgnored(&'a ObjectKey),
}

/// A port that is declared as `http`, and the object that declares it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct DeclaredPort<'a>(u16, DeclaringObject<'a>);

/// Returns why an Envoy that reads HTTP answers the request before it looks at routes and policies.
pub(super) fn find_refusal_by<'a>(
    context: &CallContext<'a>,
    proxy: Option<&'a Arc<Pod>>,
    sends: &ClientBytes,
) -> Option<Mismatch<'a>> {
    let head = context.call.request.as_ref().filter(|_| matches!(sends, ClientBytes::Http { http2: false, .. }))?;
    let proxy = proxy?;
    let accepts_http10 = || {
        let scope = ProxyScope::new(context.index, proxy, context.as_of);
        scope.control_plane().accepts_http10
            || proxy.template.proxy.or(scope.mesh.limits.proxy).accepts_http10 == Some(true)
    };
    if head.is_http10 && !accepts_http10() {
        return Some(Mismatch::Http10);
    }
    // Istio configures no other upgrade (`buildHTTPConnectionManager`).
    let upgrade = head.upgrade().filter(|protocol| !protocol.eq_ignore_ascii_case("websocket"))?;
    Some(Mismatch::Upgrade(upgrade.chars().take(32).collect::<String>().into()))
}

/// Returns the refusal by the destination's sidecar, if it is the first proxy that reads the request.
pub(super) fn find_refusal_at_destination<'a, T>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoint: &HopEndpoint<'a>,
    decision: &ArrivalDecision<'a>,
) -> Option<Mismatch<'a>> {
    let is_first = !path.decisions.took_http_chain && decision.arrival.end == ArrivalEnd::Delivered;
    find_refusal_by(
        context,
        endpoint.pod.filter(|_| is_first && is_read_by_sidecar(path, endpoint, decision)),
        &path.sends,
    )
}

fn is_read_by_sidecar<T>(path: &SourcePath<'_, T>, endpoint: &HopEndpoint<'_>, decision: &ArrivalDecision<'_>) -> bool {
    decision.arrival.captured && !decision.arrival.by_ztunnel && access::reads_http(path, endpoint.encryption, decision)
}

/// Returns why the application cannot read the bytes that reach it.
pub(super) fn find_at_application<'a, T>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoint: &HopEndpoint<'a>,
    decision: &ArrivalDecision<'a>,
) -> Option<Mismatch<'a>> {
    // A gateway can end the outer TLS, and forward the inner one.
    if !context.is_predicted() || endpoint.pod.is_some_and(|pod| *pod.enrolment == Enrolment::Gateway) {
        return None;
    }
    let is_grpc = || context.call.request.as_ref().is_some_and(|head| head.is_grpc());
    match (&path.sends, endpoint.tls_choice.map(|choice| choice.reason)) {
        (ClientBytes::Tls { .. }, reason) if endpoint.encryption == HopEncryption::ForeignTls => {
            let Some(TlsReason::DestinationRule(rule)) = reason else { return Some(Mismatch::TlsInTls(None)) };
            Some(Mismatch::TlsInTls(Some(rule)))
        }
        (ClientBytes::Tls { .. }, _) => None,
        (_, Some(TlsReason::CredentialIgnored(rule))) => Some(Mismatch::CredentialIgnored(rule)),
        (ClientBytes::Http { http2: true, .. }, _) if is_grpc() => {
            find_version(context, path, endpoint, decision, UpstreamVersion::AsDeclared).map(Mismatch::GrpcOverHttp1)
        }
        _ => None,
    }
}

/// Returns the port for which a proxy forwards requests in this version (`setUpstreamProtocol`, `shouldH2Upgrade`). On
/// ports that are not declared as `http`, proxies use HTTP/2 or the client's version.
fn find_version<'a, T>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoint: &HopEndpoint<'a>,
    decision: &ArrivalDecision<'a>,
    version: UpstreamVersion,
) -> Option<DeclaredPort<'a>> {
    let scope_of = |pod: &'a Arc<Pod>| ProxyScope::new(context.index, pod, context.as_of);
    let has_version = |scope: &ProxyScope<'_>, pool: Option<&ConnectionPool>| {
        let of_mesh = if scope.mesh.upgrades_to_http2 { UpstreamVersion::Http2 } else { UpstreamVersion::AsDeclared };
        pool.and_then(|pool| pool.http_version).unwrap_or(of_mesh) == version
    };
    let is_http1 = |protocol| matches!(protocol, Protocol::Http | Protocol::HttpProxy);
    // Unlike a sidecar, a gateway does not keep the client's version on a port without a protocol.
    let is_gateway = path.decisions.capture == SourceCapture::Gateway;
    let is_http1_at_source = |protocol| is_http1(protocol) || is_gateway && protocol != Protocol::Http2;
    let at_source = || {
        let cluster = path
            .decisions
            .cluster
            .as_ref()
            .filter(|own| path.decisions.took_http_chain && is_http1_at_source(own.port.protocol))?;
        let (scope, number) = (scope_of(context.source?), cluster.port.number);
        let pool = MergedDestinationRule::find(&scope, cluster.service)
            .and_then(|rule| rule.find_setting(number, cluster.subset.as_deref(), |policy| policy.pool.as_deref()));
        let pool = pool.map(|(_, pool)| pool).or(scope.mesh.limits.pool.as_ref());
        has_version(&scope, pool).then_some(DeclaredPort(number, DeclaringObject::Service(cluster.service)))
    };
    let at_destination = || {
        let port =
            decision.port.filter(|port| is_http1(port.declared) && is_read_by_sidecar(path, endpoint, decision))?;
        let (scope, number) = (scope_of(endpoint.pod?), endpoint.address.port);
        let pool = find_inbound_pool(&scope, number).map(|(_, pool)| pool);
        has_version(&scope, pool).then_some(DeclaredPort(number, port.declared_by))
    };
    at_source().or_else(at_destination)
}

/// Adds a caveat if a delivered call probably differs from what the application expects. No object shows that for sure.
pub(super) fn add_caveats<'a, T>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    endpoint: &HopEndpoint<'a>,
    decision: &ArrivalDecision<'a>,
) {
    path.caveats.extend(find_undeclared_endpoint(context, endpoint, decision));
    if !context.is_predicted() || context.call.sends == ClientBytes::Unknown {
        return;
    }
    let is_read = path.decisions.took_http_chain || is_read_by_sidecar(path, endpoint, decision);
    if let Some(part) = context.call.request.as_ref().filter(|_| is_read).and_then(|head| head.find_refused_part()) {
        let text = format!("a proxy reads this request, and by default Envoy refuses {part}");
        path.caveats.push(Caveat::Gap(GapKind::Unsimulated, text));
    }
    let (port, cluster) = (endpoint.address.port, path.decisions.cluster.as_ref());
    let version = |version| find_version(context, path, endpoint, decision, version);
    // At a gateway, most clients of HTTP/2 are browsers.
    let is_gateway = path.decisions.capture == SourceCapture::Gateway;
    let may_be_grpc = || {
        let head = context.call.request.as_ref();
        head.is_none_or(|head| head.header("content-type").is_none() && (!is_gateway || head.has_grpc_path()))
    };
    let expects_tls =
        cluster.is_some_and(|own| own.port.protocol == Protocol::Tls || own.service.mesh_external && port == 443);
    let expects_plaintext =
        cluster.is_some_and(|own| own.port.protocol.is_http()) && endpoint.pod.is_some() && port % 1000 != 443;
    let text = match (&path.sends, endpoint.encryption) {
        (_, HopEncryption::ForeignTls) if port == 80 => Some(
            "the proxy adds TLS but connects to port 80, where servers usually expect plaintext; the port may lack `targetPort: 443`".to_owned(),
        ),
        (_, HopEncryption::ForeignTls) if expects_plaintext => Some(format!(
            "the proxy adds TLS, but port {port} is declared as HTTP, so the server probably expects plaintext"
        )),
        (ClientBytes::Http { .. }, encryption) if expects_tls && encryption != HopEncryption::ForeignTls => Some(format!(
            "the server gets plain HTTP on port {port}, where it probably expects TLS"
        )),
        (ClientBytes::Http { http2: true, .. }, _) if may_be_grpc() => version(UpstreamVersion::AsDeclared)
            .map(|port| format!("{port}, so the proxy forwards HTTP/2 as HTTP/1.1, which breaks gRPC")),
        (ClientBytes::Http { http2: false, .. }, _) => version(UpstreamVersion::Http2).map(|_| {
            format!("h2UpgradePolicy makes the proxy send HTTP/2 to port {port}, and no object shows whether the server accepts it")
        }),
        _ => None,
    };
    path.caveats.extend(text.map(|text| Caveat::Gap(GapKind::Server, text)));
}

/// Returns a caveat if the pod's containers declare ports, but not the one to which a Sidecar forwards the call.
fn find_undeclared_endpoint(
    context: &CallContext<'_>,
    endpoint: &HopEndpoint<'_>,
    decision: &ArrivalDecision<'_>,
) -> Option<Caveat> {
    let pod = endpoint
        .pod
        .filter(|_| context.call.request.is_some() && decision.arrival.captured && !decision.arrival.by_ztunnel)?;
    let sidecar = ProxyScope::new(context.index, pod, context.as_of).sidecar?;
    let port = sidecar.ingress.iter().find(|own| own.port.number == endpoint.address.port)?.forwarded_port()?;
    pod.template.container_ports.as_ref().filter(|ports| !ports.is_empty() && !ports.contains(&port))?;
    let text = format!("Sidecar {} forwards the call to port {port}, which no container declares", sidecar.key);
    Some(Caveat::Gap(GapKind::Server, text))
}

impl Mismatch<'_> {
    pub(super) fn reason(&self) -> (Reason, Option<Cause>) {
        match self {
            Self::Http10 => (Reason::NotHttpOnHttpPort, Some(Cause::Http10)),
            Self::Upgrade(_) => (Reason::UpgradeRefused, None),
            Self::GrpcOverHttp1(_) => (Reason::GrpcOverHttp1, None),
            Self::TlsInTls(_) => (Reason::TlsInTls, None),
            Self::CredentialIgnored(_) => (Reason::TlsNotAdded, Some(Cause::CredentialIgnored)),
        }
    }

    /// Returns the status with which a proxy refuses the request.
    pub(super) fn status(&self) -> Option<u16> {
        match self {
            Self::Http10 => Some(426),
            Self::Upgrade(_) => Some(403),
            Self::GrpcOverHttp1(_) | Self::TlsInTls(_) | Self::CredentialIgnored(_) => None,
        }
    }

    pub(super) fn add_step(&self, at: Component, trace: &mut impl Trace) {
        let decision = || match self {
            Self::Http10 => "HTTP/1.0: the proxy answers 426".to_owned(),
            Self::Upgrade(protocol) => format!("Upgrade: {protocol}: the proxy answers 403 (upgrade_failed)"),
            Self::GrpcOverHttp1(_) => "gets gRPC as HTTP/1.1, which it cannot read".to_owned(),
            Self::TlsInTls(_) => "finds a second TLS handshake in place of a request".to_owned(),
            Self::CredentialIgnored(_) => "gets plaintext in place of TLS".to_owned(),
        };
        trace.add_step(at, decision, || match self {
            Self::Http10 => "neither ISTIO_META_HTTP10 nor PILOT_HTTP10 is set".to_owned(),
            Self::Upgrade(_) => "Istio allows only the upgrade to websocket".to_owned(),
            Self::GrpcOverHttp1(port) => port.to_string(),
            Self::TlsInTls(None) => "the proxy adds TLS".to_owned(),
            Self::TlsInTls(Some(rule)) => format!("DestinationRule {rule} adds TLS"),
            Self::CredentialIgnored(rule) => format!("DestinationRule {rule} asks for TLS"),
        });
    }
}

impl std::fmt::Display for DeclaredPort<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.1 {
            DeclaringObject::Service(service) if service.port(self.0).is_some_and(|port| !port.protocol.is_http()) => {
                write!(f, "{} does not declare port {} as grpc or http2", service.display_name(), self.0)
            }
            DeclaringObject::Service(service) => {
                write!(f, "{} declares port {} as http", service.display_name(), self.0)
            }
            DeclaringObject::Sidecar(key) => write!(f, "Sidecar {key} declares port {} as http", self.0),
        }
    }
}
