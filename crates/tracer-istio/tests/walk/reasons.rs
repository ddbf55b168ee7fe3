//! Tests each reason and cause that follows from the configuration alone. Each test case builds a small mesh and
//! simulates a call in it.
//!
//! `tests/flow/failures.rs` tests the reasons that only observed connections can have.

use crate::mesh::*;
use crate::network_policy::deny;
use crate::waypoint;
use std::collections::BTreeSet;
use std::sync::Arc;
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Reason, reason_rows};
use tracer_istio::walk::outcome::{Call, Circumstances, ClientBytes, Outcome};
use tracer_istio::walk::walk;

/// The reasons and causes that the engine's tests and the recorded failures cover. They have no row in the table `ROWS`
/// below. The simulation never returns these reasons, except `Refused` in a few cases, such as a Service without a
/// ready endpoint.
const TESTED_WITH_EVENTS: [(Reason, Option<Cause>); 58] = [
    (Reason::FactsMissing, None),
    (Reason::NoPayload, None),
    (Reason::AppNotListening, None),
    (Reason::TimedOut, None),
    (Reason::Unreachable, None),
    (Reason::Abandoned, None),
    (Reason::Abandoned, Some(Cause::NoLocalPort)),
    (Reason::Dropped, None),
    (Reason::AppMtls, None),
    (Reason::FromOutsideProxy, None),
    (Reason::FactsContradictEvidence, None),
    (Reason::Refused, None),
    (Reason::Refused, Some(Cause::SidecarNotReady)),
    (Reason::Refused, Some(Cause::InitContainer)),
    // Only `explain` has these two, and the tests of that command cover them.
    (Reason::PlaintextToStrict, Some(Cause::InitContainer)),
    (Reason::SourceUncaptured, Some(Cause::InitContainer)),
    (Reason::SidecarAddressDialled, None),
    (Reason::SidecarAddressDialled, Some(Cause::RedisPort)),
    (Reason::SidecarAddressDialled, Some(Cause::SentinelPort)),
    (Reason::SidecarAddressDialled, Some(Cause::NatsPort)),
    (Reason::SidecarAddressDialled, Some(Cause::HdfsPort)),
    (Reason::PlaintextToStrict, Some(Cause::ConnectionTooOld)),
    (Reason::NoVirtualHost, Some(Cause::ConnectionTooOld)),
    (Reason::PlaintextToStrict, Some(Cause::MtlsNotPushed)),
    (Reason::Refused, Some(Cause::NoReadyEndpoint)),
    (Reason::Refused, Some(Cause::IcmpPortUnreachable)),
    (Reason::KeepAliveRace, None),
    (Reason::ServerTerminating, Some(Cause::AppExitedFirst)),
    (Reason::ServerTerminating, Some(Cause::SidecarExitedFirst)),
    (Reason::ServerCrashed, Some(Cause::OomKilled)),
    (Reason::ListenerDrained, None),
    (Reason::CircuitBreakerOpen, None),
    (Reason::RouteTimeout, None),
    (Reason::ProxyIdleTimeout, None),
    (Reason::MeshHandshakeFailed, None),
    (Reason::ConnectionStateLost, None),
    (Reason::PacketsLost, Some(Cause::LargePacketsOnly)),
    (Reason::PacketsLost, Some(Cause::PeerSilent)),
    (Reason::NoAnswer, Some(Cause::RequestUnread)),
    (Reason::NoAnswer, Some(Cause::RequestRead)),
    (Reason::AnswerCut, Some(Cause::AppEndedAnswer)),
    (Reason::AppClosedConnection, None),
    (Reason::SessionRefused, None),
    (Reason::TlsHandshakeFailed, Some(Cause::ClientAlert)),
    (Reason::TlsHandshakeFailed, Some(Cause::ServerAlert)),
    (Reason::TlsHandshakeFailed, Some(Cause::ClosedByClient)),
    (Reason::TlsHandshakeFailed, Some(Cause::ClosedByServer)),
    (Reason::SessionRefused, Some(Cause::TooManyConnections)),
    (Reason::SessionRefused, Some(Cause::HostBlocked)),
    (Reason::SessionRefused, Some(Cause::ProtectedMode)),
    (Reason::SessionRefused, Some(Cause::LoginRefused)),
    (Reason::SessionRefused, Some(Cause::ServerNotReady)),
    (Reason::IdleStreamCut, Some(Cause::ClosedByClient)),
    (Reason::IdleStreamCut, Some(Cause::ClosedByServer)),
    (Reason::NoHealthyUpstream, Some(Cause::OutliersEjected)),
    (Reason::NoHealthyUpstream, Some(Cause::EndpointUnresolved)),
    (Reason::StalePodIp, Some(Cause::ProxyOutOfDate)),
    (Reason::Dropped, Some(Cause::ConntrackFull)),
];

/// The reasons and causes that `tests/flow/requests/replies.rs` of the engine covers.
const TESTED_WITH_REPLIES: &[(Reason, Option<Cause>)] = &[
    (Reason::PlaintextToStrict, Some(Cause::Http10)),
    (Reason::Blackhole, Some(Cause::Http10)),
    (Reason::RequestTooLarge, Some(Cause::HeadersTooLarge)),
    (Reason::RequestTooLarge, Some(Cause::BodyTooLarge)),
    (Reason::TokenRefused, Some(Cause::TokenExpired)),
    (Reason::TokenRefused, Some(Cause::TokenNotYetValid)),
    (Reason::TokenRefused, Some(Cause::TokenMissing)),
    (Reason::TokenRefused, Some(Cause::TokenMalformed)),
    (Reason::TokenRefused, Some(Cause::IssuerUnknown)),
    (Reason::TokenRefused, Some(Cause::AudienceRefused)),
    (Reason::TokenRefused, Some(Cause::SignatureUnverified)),
    (Reason::AuthorizationDenied, Some(Cause::ExternalService)),
    (Reason::RateLimited, Some(Cause::LocalLimit)),
    (Reason::RateLimited, Some(Cause::GlobalLimit)),
    (Reason::CircuitBreakerOpen, Some(Cause::LoadShed)),
    (Reason::RouteTimeout, Some(Cause::StreamDuration)),
    (Reason::RouteTimeout, Some(Cause::RequestUnfinished)),
    (Reason::TlsToPlaintextPort, Some(Cause::DestinationRule)),
    (Reason::TlsToPlaintextPort, Some(Cause::AppTls)),
    (Reason::TlsOriginationFailed, Some(Cause::CertificateRefused)),
    (Reason::AnsweredByFilter, None),
    (Reason::InvalidResponse, None),
];

/// The causes that `tests/commands/gaps/plugins.rs` of the client or `tests/flow/network_policy.rs` of the engine covers.
const TESTED_WITH_PLUGINS: &[(Reason, Option<Cause>)] = &[
    (Reason::PlaintextToStrict, Some(Cause::SocketLoadBalancing)),
    (Reason::Passthrough, Some(Cause::SocketLoadBalancing)),
    (Reason::Blackhole, Some(Cause::SocketLoadBalancing)),
    (Reason::NoVirtualHost, Some(Cause::SocketLoadBalancing)),
    (Reason::AuthorizationDenied, Some(Cause::SocketLoadBalancing)),
    (Reason::AmbientPolicyDenied, Some(Cause::SocketLoadBalancing)),
    (Reason::Refused, Some(Cause::SocketLoadBalancing)),
    (Reason::NetworkPolicyDenied, Some(Cause::PolicyHttpRule)),
    (Reason::Refused, Some(Cause::PortNotInService)),
    (Reason::Dropped, Some(Cause::PortNotInService)),
];

/// The causes of ambient mode that `tests/commands/ambient.rs` of the client or `tests/flow/ambient.rs` of the engine covers.
const TESTED_IN_AMBIENT_MODE: &[(Reason, Option<Cause>)] = &[
    (Reason::AmbientPolicyDenied, Some(Cause::HttpRuleAtZtunnel)),
    (Reason::AmbientPolicyDenied, Some(Cause::PrincipalWithScheme)),
    (Reason::AmbientPolicyDenied, Some(Cause::PeerIsWaypoint)),
    (Reason::AmbientPolicyDenied, Some(Cause::PeerIsGateway)),
    (Reason::AmbientPolicyDenied, Some(Cause::WaypointBypassed)),
    (Reason::AmbientPolicyDenied, Some(Cause::GatewaySkipsWaypoint)),
    (Reason::ZtunnelNotServing, Some(Cause::ZtunnelDown)),
    (Reason::ZtunnelNotServing, Some(Cause::EnrolmentPending)),
    (Reason::ZtunnelNotServing, Some(Cause::RedirectionLost)),
    (Reason::NetworkPolicyDenied, Some(Cause::ProbeAddress)),
];

const POD: &str = "10.0.0.2:9000";
const IP: &str = "10.0.0.2";
const NODE_PORT: &str = "192.0.2.1:30080";

type ReasonRow = (Reason, Option<Cause>, fn() -> Vec<Outcome>);

/// Applies `change` to the mesh [`Mesh::strict`], and simulates a call by `app/client`.
fn walk_changed(change: impl FnOnce(&mut Mesh), to: &str, sends: ClientBytes) -> Vec<Outcome> {
    walk_changed_from("app/client", change, to, sends)
}

fn walk_changed_from(from: &str, change: impl FnOnce(&mut Mesh), to: &str, sends: ClientBytes) -> Vec<Outcome> {
    let mut mesh = Mesh::strict();
    change(&mut mesh);
    mesh.walk(from, to, sends)
}

fn headless(name: &'static str) -> impl Fn(&mut Mesh) {
    move |mesh| {
        mesh.headless("app/db", &[(name, 9000)], &["app/db-0"]);
    }
}

fn permissive(mesh: &mut Mesh) {
    mesh.mtls_mode("istio-system", MtlsMode::Permissive);
}

fn gateway(mesh: &mut Mesh) {
    mesh.pod_with("edge/gateway", "10.0.0.30", |pod| pod.enrolment = Enrolment::Gateway.into());
}

/// Adds an unrelated HTTP Service on port 9000, the port in [`POD`]. The client's proxy then has the listener
/// `0.0.0.0:9000`, which matches every address. So this listener also gets the calls to [`POD`].
fn shared_http_listener(mesh: &mut Mesh) {
    mesh.cluster_ip("other/any", "10.96.0.9", &[("http", 9000)], &[]);
}

/// Simulates a call with the uid of the proxy.
fn walk_by_proxy_uid(change: impl FnOnce(&mut Mesh)) -> Vec<Outcome> {
    let mut mesh = Mesh::strict();
    change(&mut mesh);
    walk(&mesh.index, &Call { uid: Some(1337), ..call("app/client", POD, ClientBytes::Other) }, Ktime(2))
}

/// Simulates a request with these headers to a port that is declared as `http`.
fn walk_request(http2: bool, is_http10: bool, headers: &[(&str, &str)]) -> Vec<Outcome> {
    let mut mesh = Mesh::strict();
    headless("http")(&mut mesh);
    let headers = headers.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    let mut call = call("app/client", POD, http("db"));
    if let ClientBytes::Http { http2: own, .. } = &mut call.sends {
        *own = http2;
    }
    call.request = Some(Arc::new(RequestHead { headers, is_http10, ..RequestHead::default() }));
    walk(&mesh.index, &call, Ktime(2))
}

/// Adds a Service of `legacy/plain`, and a DestinationRule that asks for TLS to it.
fn tls_to_plain_pod(mesh: &mut Mesh, needs_secret: bool) {
    mesh.headless("legacy/plain", &[("tcp", 9000)], &["legacy/plain"]);
    mesh.destination_rule_with("app/plain", "plain.legacy.svc.cluster.local", |rule| {
        let tls = Some(ClientTls { needs_secret, ..tls(ClientTlsMode::Simple) });
        rule.traffic_policy = Some(TrafficPolicy { tls, ..TrafficPolicy::default() });
    });
}

/// Adds a NodePort Service whose endpoint is [`POD`].
fn node_port(mesh: &mut Mesh) {
    mesh.upsert(Fact::Node(Node {
        name: "node".into(),
        addresses: [addr("192.0.2.1")].into_iter().collect(),
        pod_cidrs: [].into_iter().collect(),
        kubelet_minor: None,
        locality: None,
    }));
    let vip = ServiceKind::ClusterIp([addr("10.96.0.1")].into_iter().collect());
    mesh.service("app/web", vip, &[("http", 80, 9000)], &["app/db-0"], |service| {
        service.ports[0].node_port = Some(30080);
    });
}

fn hidden_service(mesh: &mut Mesh) {
    mesh.pod("data/db-0", "10.0.0.3");
    mesh.service("data/db", ServiceKind::Headless, &[("tcp", 9000)], &["data/db-0"], |service| {
        service.export_to = Some(ExportTo::OwnNamespace);
    });
}

/// Adds a pod that is so new that the client's proxy may not know it yet.
fn new_pod(mesh: &mut Mesh) {
    mesh.index.apply(Ktime(1), &Delta::Synced(Kind::Pod));
    mesh.pod("app/new-0", "10.0.0.4").headless("app/new", &[("x", 9000)], &["app/new-0"]);
}

/// Keeps only the outcomes in which the client's proxy does not know the new pod.
fn by_outdated_proxy(outcomes: Vec<Outcome>) -> Vec<Outcome> {
    let all = outcomes.len();
    let outdated: Vec<_> = outcomes.into_iter().filter(|o| o.causes.contains(&Cause::EndpointTooNew)).collect();
    assert!(!outdated.is_empty() && outdated.len() < all, "some, but not all, outcomes must have EndpointTooNew");
    outdated
}

/// Simulates a call through a ztunnel that does not know that the destination is in ambient mode.
fn walk_by_outdated_ztunnel() -> Vec<Outcome> {
    let mut mesh = Mesh::strict();
    ambient(&mut mesh);
    let circumstances = Circumstances { outdated_ztunnel: true, ..Circumstances::default() };
    walk(&mesh.index, &Call { circumstances, ..call("amb/a-0", "10.0.0.21:9000", ClientBytes::Other) }, Ktime(2))
}

/// Adds [`ambient`], and a pod that is labelled for ambient mode but not captured.
fn labelled(mesh: &mut Mesh) {
    ambient(mesh);
    mesh.pod_with("amb/late-0", "10.0.0.22", |pod| {
        (pod.enrolment, pod.tls_mode_istio) = (Enrolment::None.into(), false);
        pod.labels = [("istio.io/dataplane-mode".into(), "ambient".into())].into_iter().collect();
    });
}

/// Simulates a call of a pod in ambient mode that has bypassed its ztunnel.
fn walk_without_redirection(mode: MtlsMode, to: &str) -> Vec<Outcome> {
    let mut mesh = Mesh::strict();
    ambient(mesh.mtls_mode("istio-system", mode));
    let circumstances = Circumstances { lost_at_source: true, ..Circumstances::default() };
    walk(&mesh.index, &Call { circumstances, ..call("amb/a-0", to, ClientBytes::Other) }, Ktime(2))
}

fn rule(mesh: &mut Mesh, mode: ClientTlsMode) {
    headless("tcp")(mesh);
    mesh.destination_rule("app/db", "db", mode);
}

fn service_entry_none(mesh: &mut Mesh) {
    mesh.service_entry("app/none", (9000, "TCP"), |entry| {
        (entry.resolution, entry.endpoints) = (ServiceEntryResolution::None, Vec::new());
    });
}

/// Adds two ambient pods, and a headless Service for the second pod.
fn ambient(mesh: &mut Mesh) {
    mesh.ambient_pod("amb/a-0", "10.0.0.20").ambient_pod("amb/b-0", "10.0.0.21");
    mesh.headless("amb/b", &[("tcp", 9000)], &["amb/b-0"]);
}

/// All reasons and causes that the configuration can lead to.
#[rustfmt::skip]
const ROWS: &[ReasonRow] = {
    use Cause as C;
    use Reason as R;
    &[
        (R::NetworkPolicyDenied, Some(C::PolicyEgress), || walk_changed(|m| { m.upsert(deny("app/deny", PolicyDirection::Egress)); }, POD, ClientBytes::Other)),
        (R::NetworkPolicyDenied, Some(C::PolicyIngress), || walk_changed(|m| { m.upsert(deny("app/deny", PolicyDirection::Ingress)); }, POD, ClientBytes::Other)),
        (R::AnyHost, None, || walk_changed(headless("x"), POD, http("whatever"))),
        (R::HostMatched, None, || walk_changed(headless("http"), POD, http("db-0.db.app"))),
        (R::HostBalanced, None, || walk_changed(|m| { m.cluster_ip("app/web", "10.96.0.1", &[("http", 9000)], &["app/db-0"]); }, POD, http("web"))),
        (R::ServiceVip, None, || walk_changed(|m| { m.cluster_ip("app/web", "10.96.0.1", &[("http", 80, 8080)], &["app/db-0"]); }, "10.96.0.1:80", http("web"))),
        (R::ServiceEntryTakeover, None, || walk_changed(|m| { m.service_entry("app/out", (9000, "TCP"), |_| {}); }, POD, ClientBytes::Other)),
        (R::HeadlessTcp, None, || walk_changed(headless("tcp"), POD, ClientBytes::Nothing)),
        (R::HeadlessTcpBalanced, None, || walk_changed(|m| {
            headless("tcp")(m);
            m.change_config(|_| {}).upsert(Fact::ControlPlane(ControlPlane { balances_headless: true, ..ControlPlane::with_defaults("default".into()) }));
        }, POD, ClientBytes::Other)),
        (R::ServiceVipTcp, None, || walk_changed(|m| { m.cluster_ip("app/web", "10.96.0.1", &[("x", 80)], &["app/db-0"]); }, "10.96.0.1:80", ClientBytes::Other)),
        (R::VirtualServiceTcp, None, || walk_changed(|m| {
            m.pod("app/r-0", "10.0.0.5").headless("app/r", &[("tcp", 9000)], &["app/r-0"]);
            headless("tcp")(m);
            m.virtual_service("app/db", &["db"], |v| v.tcp = vec![L4Route { matches: vec![], route: vec![destination("r", Some(9000))] }]);
        }, "10.0.0.2:9000", ClientBytes::Other)),
        (R::AmbientHbone, None, || walk_changed_from("amb/a-0", ambient, "10.0.0.21:7777", ClientBytes::Other)),

        (R::DnsProxy, None, || walk_changed_from("amb/a-0", ambient, "10.0.0.21:53", ClientBytes::Other)),
        (R::PlaintextToStrict, None, || walk_changed(|m| { m.headless("app/none", &[("http", 9000)], &[]); }, POD, http("none"))),
        (R::PlaintextToStrict, Some(C::ProxyUid), || walk_by_proxy_uid(|_| {})),
        (R::PlaintextToStrict, Some(C::SourcePortExcluded), || walk_changed(|m| { m.change_capture("app/client", |c| c.exclude_outbound_ports.push(9000)); }, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::SourceRangeExcluded), || walk_changed(|m| { m.change_capture("app/client", |c| c.include_outbound_ranges = Selection::Only(vec![])); }, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::SourceNotInMesh), || walk_changed_from("legacy/plain", |_| {}, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::WorkloadPolicyIgnoredByClient), || walk_changed(|m| {
            headless("tcp")(m);
            m.mtls_mode("app", MtlsMode::Disable).peer_authentication("app/own", Some("db"), MtlsMode::Strict, &[]);
        }, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::DestinationRuleDisable), || walk_changed(|m| rule(m, ClientTlsMode::Disable), POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::AutoMtlsOff), || walk_changed(|m| { headless("tcp")(m); m.change_config(|c| c.auto_mtls = false); }, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::ServiceEntryNone), || walk_changed(service_entry_none, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::MixedHeadlessEndpoints), || walk_changed(|m| {
            m.plain_pod("app/db-1", "10.0.0.3").headless("app/db", &[("tcp", 9000)], &["app/db-0", "app/db-1"]);
        }, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::EndpointWithoutLabel), || walk_changed(|m| {
            m.pod_with("app/db-0", IP, |p| p.tls_mode_istio = false).cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
        }, "10.96.0.1:80", http("web"))),
        (R::PlaintextToStrict, Some(C::NonHttpOnHttpNamedPort), || walk_changed(headless("http"), POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::HttpNamedHeadlessPort), || walk_changed(headless("http"), POD, http(IP))),
        (R::PlaintextToStrict, Some(C::TargetPortDialled), || walk_changed(|m| { m.headless("app/db", &[("tcp", 80, 9000)], &["app/db-0"]); }, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::NodePortDialled), || walk_changed(node_port, NODE_PORT, http("web.app"))),
        (R::PlaintextToStrict, Some(C::ServiceNotVisible), || walk_changed(hidden_service, "10.0.0.3:9000", ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::HostIsPodIp), || walk_changed(shared_http_listener, POD, http(IP))),
        (R::PlaintextToStrict, Some(C::HostUnknown), || walk_changed(shared_http_listener, POD, http("x"))),
        (R::PlaintextToStrict, Some(C::PortUndeclared), || walk_changed(|_| {}, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::AmbientToSidecar), || walk_changed_from("amb/a-0", ambient, POD, ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::EndpointTooNew), || by_outdated_proxy(walk_changed(new_pod, "10.0.0.4:9000", ClientBytes::Other))),
        (R::PlaintextToStrict, Some(C::EndpointTooNew), || by_outdated_proxy(walk_changed(|m| {
            new_pod(m);
            m.change_config(|_| {}).upsert(Fact::ControlPlane(ControlPlane { shares_headless_listeners: true, ..ControlPlane::with_defaults("default".into()) }));
        }, "10.0.0.4:9000", ClientBytes::Other))),

        (R::TlsWithoutMeshCertificate, Some(C::AppTls), || walk_changed(|_| {}, POD, client_hello("a"))),
        (R::TlsWithoutMeshCertificate, Some(C::DestinationRule), || walk_changed(|m| rule(m, ClientTlsMode::Simple), POD, ClientBytes::Other)),
        (R::TlsToHttpPort, None, || walk_changed(|m| { headless("http")(m); permissive(m); }, POD, client_hello("a"))),
        (R::NotHttpOnHttpPort, Some(C::InvalidRequest), || walk_changed(headless("http"), POD, http("a b"))),
        (R::NotHttpOnHttpPort, None, || walk_changed(|m| { headless("http")(m); permissive(m); }, POD, ClientBytes::Other)),
        (R::NotHttpOnHttpPort, Some(C::Http10), || walk_request(false, true, &[])),
        (R::UpgradeRefused, None, || walk_request(false, false, &[("connection", "Upgrade"), ("upgrade", "TLS/1.2")])),
        (R::GrpcOverHttp1, None, || walk_request(true, false, &[("content-type", "application/grpc")])),
        (R::TlsInTls, None, || walk_changed(|m| tls_to_plain_pod(m, false), "10.0.0.9:9000", client_hello("a"))),
        (R::TlsNotAdded, Some(C::CredentialIgnored), || walk_changed(|m| tls_to_plain_pod(m, true), "10.0.0.9:9000", ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::CredentialIgnored), || walk_changed(|m| {
            headless("tcp")(m);
            let tls = Some(ClientTls { needs_secret: true, ..tls(ClientTlsMode::Mutual) });
            m.destination_rule_with("app/db", "db", |rule| rule.traffic_policy = Some(TrafficPolicy { tls, ..TrafficPolicy::default() }));
        }, POD, ClientBytes::Other)),
        (R::AnsweredByRoute, Some(C::FaultInjected), || walk_changed(|m| {
            headless("x")(m);
            let abort = Some(FaultAbort { status: 503, per_million: 1_000_000 });
            m.virtual_service("app/db", &["db"], |v| v.http = vec![HttpRoute { abort, ..route(destination("db", None)) }]);
        }, POD, http("x"))),
        (R::IdentityMismatch, None, || walk_changed(|m| {
            m.pod_with("app/other-0", "10.0.0.5", |p| Arc::make_mut(&mut p.template).service_account = "other".into()).headless("app/other", &[("http", 9000)], &["app/other-0"]);
        }, POD, http("other"))),
        (R::MtlsNotTerminated, None, || walk_changed(|m| {
            m.plain_pod("app/db-1", "10.0.0.3").headless("app/db", &[("http", 9000)], &["app/db-0"]);
        }, "10.0.0.3:9000", http("db"))),
        (R::MtlsNotTerminated, Some(C::WorkloadPolicyIgnoredByClient), || walk_changed(|m| { headless("tcp")(m); m.peer_authentication("app/own", Some("db"), MtlsMode::Disable, &[]); }, POD, ClientBytes::Other)),
        (R::MtlsNotTerminated, Some(C::InboundPortExcluded), || walk_changed(|m| { headless("tcp")(m); m.change_capture("app/db-0", |c| c.exclude_inbound_ports.push(9000)); }, POD, ClientBytes::Other)),
        (R::MtlsNotTerminated, Some(C::LabelWithoutSidecar), || walk_changed(|m| {
            m.pod_with("app/db-0", IP, |p| p.enrolment = Enrolment::None.into());
            headless("tcp")(m);
        }, POD, ClientBytes::Other)),
        (R::MtlsNotTerminated, Some(C::DestinationRule), || walk_changed(|m| {
            m.headless("legacy/plain", &[("tcp", 9000)], &["legacy/plain"]).destination_rule("app/plain", "plain.legacy.svc.cluster.local", ClientTlsMode::IstioMutual);
        }, "10.0.0.9:9000", ClientBytes::Other)),

        (R::NoVirtualHost, Some(C::HttpNamedHeadlessPort), || walk_changed(|m| { headless("http")(m); m.registry_only(); }, POD, http(IP))),
        (R::NoVirtualHost, Some(C::TargetPortDialled), || walk_changed(|m| {
            shared_http_listener(m);
            m.headless("app/db", &[("tcp", 80, 9000)], &["app/db-0"]).registry_only();
        }, POD, http("x"))),
        (R::NoVirtualHost, Some(C::NodePortDialled), || walk_changed(|m| {
            node_port(m);
            m.cluster_ip("other/any", "10.96.0.9", &[("http", 30080)], &[]).registry_only();
        }, NODE_PORT, http("web.app"))),
        (R::NoVirtualHost, Some(C::ServiceNotVisible), || walk_changed(|m| { hidden_service(m); shared_http_listener(m); m.registry_only(); }, "10.0.0.3:9000", http("x"))),
        (R::NoVirtualHost, Some(C::HostIsPodIp), || walk_changed(|m| { shared_http_listener(m); m.registry_only(); }, POD, http(IP))),
        (R::NoVirtualHost, Some(C::HostUnknown), || walk_changed(|m| { shared_http_listener(m); m.registry_only(); }, POD, http("x"))),
        (R::NoVirtualHost, Some(C::EndpointTooNew), || by_outdated_proxy(walk_changed(|m| { new_pod(m); shared_http_listener(m); m.registry_only(); }, "10.0.0.4:9000", http("x")))),
        (R::NoRoute, None, || walk_changed(|m| {
            headless("x")(m);
            m.virtual_service("app/db", &["db"], |v| {
                let never = HttpMatch { uri: Some(StringMatch::Exact("/never".into())), ..HttpMatch::default() };
                v.http = vec![HttpRoute { matches: vec![never], ..route(destination("db", None)) }];
            });
        }, POD, http("x"))),
        (R::AnsweredByRoute, None, || walk_changed(|m| {
            headless("x")(m);
            m.virtual_service("app/db", &["db"], |v| v.http = vec![HttpRoute { response: Some(301), ..route(destination("db", None)) }]);
        }, POD, http("x"))),
        (R::NoHealthyUpstream, Some(C::BackendMissing), || walk_changed(|m| {
            headless("x")(m);
            m.virtual_service("app/db", &["db"], |v| v.http = vec![route(destination("gone", None))]);
        }, POD, http("x"))),
        (R::NoHealthyUpstream, Some(C::HostUnknown), || walk_changed(|m| { m.change_config(|c| c.outbound = OutboundPolicy::AllowAnyDynamicDns); }, POD, http("gone.app.svc.cluster.local"))),
        (R::NoHealthyUpstream, None, || walk_changed(|m| { m.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &[]); }, "10.96.0.1:80", http("web"))),
        (R::Blackhole, Some(C::NonHttpOnHttpNamedPort), || walk_changed(|m| { headless("http")(m); m.registry_only(); }, POD, ClientBytes::Other)),
        (R::Blackhole, Some(C::TargetPortDialled), || walk_changed(|m| { m.headless("app/db", &[("tcp", 80, 9000)], &["app/db-0"]).registry_only(); }, POD, ClientBytes::Other)),
        (R::Blackhole, Some(C::NodePortDialled), || walk_changed(|m| { node_port(m); m.registry_only(); }, NODE_PORT, http("web.app"))),
        (R::Blackhole, Some(C::ServiceNotVisible), || walk_changed(|m| { hidden_service(m); m.registry_only(); }, "10.0.0.3:9000", ClientBytes::Other)),
        (R::Blackhole, Some(C::PortUndeclared), || walk_changed(|m| { m.registry_only(); }, POD, ClientBytes::Other)),
        (R::Blackhole, Some(C::EndpointTooNew), || by_outdated_proxy(walk_changed(|m| { new_pod(m); m.registry_only(); }, "10.0.0.4:9000", ClientBytes::Other))),

        (R::ServerFirstStall, Some(C::SourceSniffs), || walk_changed(headless("x"), POD, ClientBytes::Nothing)),
        (R::ServerFirstStall, Some(C::DestinationSniffs), || walk_changed(|_| {}, POD, ClientBytes::Nothing)),
        (R::ServerFirstStall, Some(C::HttpCodec), || walk_changed_from("legacy/plain", |m| { headless("http")(m); m.mtls_mode("istio-system", MtlsMode::Disable); }, POD, ClientBytes::Nothing)),
        (R::AmbientPolicyDenied, None, || walk_changed(ambient, "10.0.0.21:7777", ClientBytes::Other)),
        (R::AmbientPolicyDenied, Some(C::SourceNotInMesh), || walk_changed_from("legacy/plain", ambient, "10.0.0.21:9000", ClientBytes::Other)),
        (R::AmbientPolicyDenied, Some(C::NotCaptured), || walk_changed_from("amb/late-0", labelled, "10.0.0.21:9000", ClientBytes::Other)),
        (R::PlaintextToStrict, Some(C::NotCaptured), || walk_changed_from("amb/late-0", labelled, POD, ClientBytes::Other)),
        (R::SourceUncaptured, Some(C::NotCaptured), || walk_changed_from("amb/late-0", |m| { labelled(m); permissive(m); }, POD, ClientBytes::Other)),
        (R::Passthrough, Some(C::NotCaptured), || walk_changed_from("amb/a-0", labelled, "10.0.0.22:9000", ClientBytes::Other)),
        (R::AmbientPolicyDenied, Some(C::RedirectionLost), || walk_without_redirection(MtlsMode::Strict, "10.0.0.21:9000")),
        (R::PlaintextToStrict, Some(C::RedirectionLost), || walk_without_redirection(MtlsMode::Strict, POD)),
        (R::SourceUncaptured, Some(C::RedirectionLost), || walk_without_redirection(MtlsMode::Permissive, POD)),
        (R::AmbientPolicyDenied, Some(C::EndpointTooNew), walk_by_outdated_ztunnel),
        (R::AmbientPolicyDenied, Some(C::SidecarToAmbient), || walk_changed(ambient, "10.0.0.21:9000", ClientBytes::Other)),
        (R::AuthorizationDenied, None, || walk_changed(|m| {
            headless("tcp")(m);
            m.upsert(authorization("app/deny", AuthorizationAction::Deny, None));
        }, POD, ClientBytes::Other)),
        (R::TokenRefused, None, || {
            let mut mesh = Mesh::strict();
            headless("http")(&mut mesh);
            let rule = JwtRule { issuer: "shop".into(), audiences: vec![], keys: None, from_headers: vec![], from_params: vec![], from_cookies: vec![], space_delimited_claims: vec![], is_required: false };
            mesh.upsert(Fact::RequestAuthentication(RequestAuthentication { key: key("app/jwt"), selector: None, targets: Vec::new(), rules: vec![rule] }));
            let headers = vec![("authorization".into(), "Bearer nonsense".into())];
            let request = RequestHead { headers, ..RequestHead::default() };
            walk(&mesh.index, &Call { request: Some(request.into()), ..call("app/client", POD, http("db")) }, Ktime(2))
        }),
        (R::ServerFirstStall, Some(C::WaypointSniffs), || waypoint::mesh().walk(waypoint::CLIENT, "10.96.0.7:8000", ClientBytes::Nothing)),
        (R::NoHealthyUpstream, Some(C::WaypointNotReady), || waypoint::walk_without_ready_pod()[..1].to_vec()),
        (R::StalePodIp, Some(C::WaypointNotReady), waypoint::walk_to_gone_pod),
        (R::StalePodIp, None, || walk_changed(|m| { m.pod_with("app/old", "10.0.0.7", |p| p.gone = true); }, "10.0.0.7:9000", ClientBytes::Other)),

        (R::Passthrough, Some(C::ServiceEntryNone), || walk_changed(|m| { service_entry_none(m); permissive(m); }, POD, ClientBytes::Other)),
        (R::Passthrough, Some(C::NonHttpOnHttpNamedPort), || walk_changed(|m| { shared_http_listener(m); permissive(m); }, POD, ClientBytes::Other)),
        (R::Passthrough, Some(C::HttpNamedHeadlessPort), || walk_changed(|m| { headless("http")(m); permissive(m); }, POD, http(IP))),
        (R::Passthrough, Some(C::TargetPortDialled), || walk_changed(|m| { m.headless("app/db", &[("tcp", 80, 9000)], &["app/db-0"]); permissive(m); }, POD, ClientBytes::Other)),
        (R::Passthrough, Some(C::NodePortDialled), || walk_changed(|m| { node_port(m); permissive(m); }, NODE_PORT, http("web.app"))),
        (R::Passthrough, Some(C::ServiceNotVisible), || walk_changed(|m| { hidden_service(m); permissive(m); }, "10.0.0.3:9000", ClientBytes::Other)),
        (R::Passthrough, Some(C::HostIsPodIp), || walk_changed(|m| { shared_http_listener(m); permissive(m); }, POD, http(IP))),
        (R::Passthrough, Some(C::HostUnknown), || walk_changed(|m| { shared_http_listener(m); permissive(m); }, POD, http("x"))),
        (R::Passthrough, Some(C::PortUndeclared), || walk_changed(permissive, POD, ClientBytes::Other)),
        (R::Passthrough, Some(C::AmbientToSidecar), || walk_changed_from("amb/a-0", |m| { ambient(m); permissive(m); }, POD, ClientBytes::Other)),
        (R::Passthrough, Some(C::EndpointTooNew), || by_outdated_proxy(walk_changed(|m| { new_pod(m); permissive(m); }, "10.0.0.4:9000", ClientBytes::Other))),
        (R::SourceUncaptured, Some(C::ProxyUid), || walk_by_proxy_uid(permissive)),
        (R::SourceUncaptured, Some(C::SourcePortExcluded), || walk_changed(|m| { permissive(m); m.change_capture("app/client", |c| c.exclude_outbound_ports.push(9000)); }, POD, ClientBytes::Other)),
        (R::SourceUncaptured, Some(C::SourceRangeExcluded), || walk_changed(|m| { permissive(m); m.change_capture("app/client", |c| c.exclude_outbound_ranges.push("10.0.0.0/8".parse().expect("a range"))); }, POD, ClientBytes::Other)),
        (R::SourceUncaptured, Some(C::SourceNotInMesh), || walk_changed_from("legacy/plain", permissive, POD, ClientBytes::Other)),
        (R::ToGateway, None, || walk_changed_from("legacy/plain", gateway, "10.0.0.30:8443", http("shop.example"))),
        (R::FromGateway, None, || walk_changed_from("edge/gateway", gateway, POD, http("shop.example"))),
        (R::SelfCall, None, || walk_changed(|_| {}, "10.0.0.1:9000", ClientBytes::Other)),
        (R::NotInMesh, None, || walk_changed_from("legacy/plain", |m| { m.plain_pod("legacy/other", "10.0.0.10"); }, "10.0.0.10:9000", ClientBytes::Other)),
    ]
};

#[test]
fn leads_to_the_reason_and_cause_of_each_row() {
    for (reason, cause, outcomes) in ROWS {
        let outcomes = outcomes();
        assert!(!outcomes.is_empty(), "{reason} {cause:?}");
        for outcome in outcomes {
            let found = (outcome.reason, outcome.causes.first().copied());
            let generic = cause.is_none() && outcome.reason == *reason;
            assert!(found == (*reason, *cause) || generic, "{reason} {cause:?}: {found:?} {:?}", outcome.causes);
        }
    }
}

#[test]
fn covers_every_reason_and_cause() {
    let covered: BTreeSet<(Reason, Option<Cause>)> = ROWS
        .iter()
        .map(|(reason, cause, _)| (*reason, *cause))
        .chain(TESTED_WITH_EVENTS)
        .chain(TESTED_WITH_REPLIES.iter().chain(TESTED_IN_AMBIENT_MODE).chain(TESTED_WITH_PLUGINS).copied())
        .collect();
    // `walk` never returns the cause `ConfigurationTooNew`. `tests/flow/late_facts.rs` tests this cause.
    // The tests of `explain` cover the reasons and causes of gateways, and demand a case for each of them.
    // `tests/flow/lookups.rs` of tracer-engine does the same for failed DNS look-ups.
    let is_here = |reason: Reason, cause: Option<Cause>| {
        cause != Some(Cause::ConfigurationTooNew)
            && cause < Some(Cause::GatewaySelectsNoPod)
            && !reason.code().starts_with("gateway-")
            && !matches!(reason, Reason::DnsNameNotFound | Reason::DnsNoAnswer | Reason::DnsServerError)
    };
    for (reason, cause, _) in reason_rows().filter(|(reason, cause, _)| is_here(*reason, *cause)) {
        // `reason_rows` has a row without a cause for every reason, even if the reason never occurs alone. Any test of
        // the reason covers that row.
        let by_cause = cause.is_none() && covered.iter().any(|(own, _)| *own == reason);
        assert!(covered.contains(&(reason, cause)) || by_cause, "{reason} {cause:?} has no scenario");
    }
    for (reason, cause) in covered {
        assert!(
            cause.is_none() || reason_rows().any(|(r, c, _)| (r, c) == (reason, cause)),
            "{reason} {cause:?} has no text"
        );
    }
}

#[test]
fn finds_why_the_called_address_has_no_route() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("http", 9200), ("tcp", 7000)], &["app/db-0"]);
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80, 8080), ("http-b", 81, 81)], &["app/db-0"]);
    mesh.cluster_ip("other/any", "10.96.0.2", &[("http", 9999)], &[]);
    use Cause::*;
    let rows: [(&str, u16, ClientBytes, &[Cause]); 8] = [
        ("http-named headless, Host is the ip", 9200, http("10.0.0.2:9200"), &[HttpNamedHeadlessPort, HostIsPodIp]),
        ("http-named headless, other Host", 9200, http("x"), &[HttpNamedHeadlessPort, HostUnknown]),
        (
            "http-named headless, other bytes",
            9200,
            ClientBytes::Other,
            &[NonHttpOnHttpNamedPort, HttpNamedHeadlessPort],
        ),
        ("targetPort of a ClusterIP Service", 8080, ClientBytes::Other, &[TargetPortDialled]),
        (
            "a port that only a ClusterIP Service declares",
            81,
            ClientBytes::Other,
            &[NonHttpOnHttpNamedPort, PortUndeclared],
        ),
        ("another Service's HTTP port", 9999, http("10.0.0.2"), &[HostIsPodIp, PortUndeclared]),
        ("an undeclared port", 7777, ClientBytes::Other, &[PortUndeclared]),
        ("an undeclared port, HTTP", 7777, http("10.0.0.2"), &[PortUndeclared]),
    ];
    for (row, port, sends, expected) in rows {
        let (reason, causes) = mesh.causes("app/client", &format!("10.0.0.2:{port}"), sends);
        assert_eq!((reason, &causes[..]), (Reason::PlaintextToStrict, expected), "{row}");
    }
}

/// Service ports 80 and 8080 both have the target port 8080. The client calls port 8080 of the pod.
#[test]
fn treats_a_declared_port_that_is_also_a_target_port_as_declared() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80, 8080), ("http-direct", 8080, 8080)], &["app/db-0"]);
    for (host, cause) in [("10.0.0.2:8080", Cause::HostIsPodIp), ("example.com", Cause::HostUnknown)] {
        let (_, causes) = mesh.causes("app/client", "10.0.0.2:8080", http(host));
        assert_eq!(causes, [cause], "{host}");
    }
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80, 8080)], &["app/db-0"]);
    mesh.cluster_ip("other/any", "10.96.0.2", &[("http", 8080)], &[]);
    let (_, causes) = mesh.causes("app/client", "10.0.0.2:8080", http("10.0.0.2:8080"));
    assert_eq!(causes, [Cause::TargetPortDialled, Cause::HostIsPodIp], "the Service declares only port 80");
}

/// Every node accepts connections to a node port. kube-proxy forwards them to the pods of the Service.
#[test]
fn follows_a_node_port_to_the_pods_of_its_service() {
    let mut mesh = Mesh::strict();
    node_port(&mut mesh);
    let (reason, causes) = mesh.causes("legacy/plain", NODE_PORT, http("web.app"));
    assert_eq!((reason, causes), (Reason::PlaintextToStrict, vec![Cause::SourceNotInMesh]));
    assert_eq!(mesh.reason("legacy/plain", "192.0.2.1:30081", http("web.app")), Reason::NotInMesh, "no such node port");
    let from_the_node = mesh.causes("192.0.2.1", NODE_PORT, http("web.app"));
    assert_eq!(from_the_node, (Reason::PlaintextToStrict, vec![Cause::SourceNotInMesh]));
    // ztunnel sends plaintext to a node, because it does not know which pods are behind the node port.
    mesh.ambient_pod("amb/a-0", "10.0.0.20");
    assert_eq!(mesh.reason("amb/a-0", NODE_PORT, http("web.app")), Reason::PlaintextToStrict);
    mesh.service("app/web", ServiceKind::Headless, &[("http", 80, 9000)], &["app/db-0"], |_| {});
    assert_eq!(mesh.reason("legacy/plain", NODE_PORT, http("web.app")), Reason::NotInMesh, "headless: no node port");
}

#[test]
fn ignores_udp_ports() {
    let mut mesh = Mesh::strict();
    mesh.service("app/db", ServiceKind::Headless, &[("udp-x", 9012), ("tcp", 53)], &["app/db-0"], |service| {
        service.ports[1].transport = Transport::Udp;
    });
    for port in [9012, 53] {
        let (_, causes) = mesh.causes("app/client", &format!("10.0.0.2:{port}"), ClientBytes::Other);
        assert_eq!(causes, [Cause::PortUndeclared], "{port}");
    }
}

#[test]
fn finds_the_same_causes_for_delivered_and_blocked_calls() {
    let causes_of = |change: fn(&mut Mesh)| {
        let mut mesh = Mesh::strict();
        change(&mut mesh);
        mesh.causes("app/client", "10.0.0.2:7777", ClientBytes::Other)
    };
    let permissive = |mesh: &mut Mesh| {
        mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    };
    assert_eq!(causes_of(permissive), (Reason::Passthrough, vec![Cause::PortUndeclared]));
    assert_eq!(
        causes_of(|mesh| {
            mesh.registry_only();
        }),
        (Reason::Blackhole, vec![Cause::PortUndeclared])
    );
    let mut mesh = Mesh::strict();
    mesh.registry_only().cluster_ip("other/any", "10.96.0.2", &[("http", 9999)], &[]);
    let expected = (Reason::NoVirtualHost, vec![Cause::HostUnknown, Cause::PortUndeclared]);
    assert_eq!(mesh.causes("app/client", "10.0.0.2:9999", http("x")), expected);
}

#[test]
fn gives_tls_causes_only_for_plaintext_to_strict() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]).destination_rule("app/db", "db", ClientTlsMode::Disable);
    assert_eq!(
        mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other),
        (Reason::PlaintextToStrict, vec![Cause::DestinationRuleDisable])
    );
    mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    assert_eq!(mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other), (Reason::HeadlessTcp, vec![]));
}

#[test]
fn gives_service_entry_none_as_cause_of_a_delivered_call() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/none", (9000, "TCP"), |entry| {
        (entry.resolution, entry.endpoints) = (ServiceEntryResolution::None, Vec::new());
    });
    assert_eq!(
        mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other),
        (Reason::PlaintextToStrict, vec![Cause::ServiceEntryNone])
    );
    mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    assert_eq!(
        mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other),
        (Reason::Passthrough, vec![Cause::ServiceEntryNone])
    );
}

#[test]
fn distinguishes_the_origin_of_tls_and_of_stalls() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/db", "10.96.0.1", &[("http", 9200), ("x", 9300)], &["app/db-0"]);
    for (from, to, sends, expected) in [
        ("app/client", "10.0.0.2:7777", client_hello("a"), (Reason::TlsWithoutMeshCertificate, Cause::AppTls)),
        ("app/client", "10.0.0.2:9200", ClientBytes::Nothing, (Reason::ServerFirstStall, Cause::SourceSniffs)),
        ("app/client", "10.0.0.2:7777", ClientBytes::Nothing, (Reason::ServerFirstStall, Cause::DestinationSniffs)),
        ("legacy/plain", "10.0.0.2:9200", ClientBytes::Nothing, (Reason::ServerFirstStall, Cause::DestinationSniffs)),
    ] {
        let (reason, causes) = mesh.causes(from, to, sends);
        assert_eq!((reason, causes), (expected.0, vec![expected.1]), "{from} {to}");
    }
    mesh.peer_authentication("app/off", Some("db"), MtlsMode::Disable, &[]);
    let (reason, causes) = mesh.causes("legacy/plain", "10.0.0.2:9200", ClientBytes::Nothing);
    assert_eq!((reason, causes), (Reason::ServerFirstStall, vec![Cause::HttpCodec]));
    mesh.destination_rule("app/db", "db", ClientTlsMode::Simple).peer_authentication(
        "app/off",
        Some("db"),
        MtlsMode::Strict,
        &[],
    );
    let (reason, causes) = mesh.causes("app/client", "10.96.0.1:9300", ClientBytes::Other);
    assert_eq!((reason, causes), (Reason::TlsWithoutMeshCertificate, vec![Cause::DestinationRule]));
}

#[test]
fn finds_why_mesh_mtls_was_not_terminated() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    mesh.change_capture("app/db-0", |capture| capture.exclude_inbound_ports.push(9000));
    assert_eq!(
        mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other),
        (Reason::MtlsNotTerminated, vec![Cause::InboundPortExcluded])
    );
    mesh.headless("legacy/plain", &[("tcp", 9000)], &["legacy/plain"]).destination_rule(
        "app/plain",
        "*.legacy.svc.cluster.local",
        ClientTlsMode::IstioMutual,
    );
    assert_eq!(
        mesh.causes("app/client", "10.0.0.9:9000", ClientBytes::Other),
        (Reason::MtlsNotTerminated, vec![Cause::DestinationRule])
    );
}
