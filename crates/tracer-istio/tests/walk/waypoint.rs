//! Waypoints: which calls go through a waypoint, and what it decides. The usual cases are checked with a real Envoy, in
//! the mesh `testing/lab/meshes/waypoint`.

use crate::mesh::*;
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Reason, Security};
use tracer_istio::walk::outcome::{Call, Caveat, Circumstances, ClientBytes, Component, HopTarget, Outcome};
use tracer_istio::walk::{explain, walk};

pub(crate) const CLIENT: &str = "front/client";
const HTTP: &str = "10.96.0.7:80";
const TCP: &str = "10.96.0.7:9000";
const POD: &str = "10.0.0.21:8080";
const WEB: &str = "web.shop.svc.cluster.local";
const WAYPOINT_TUNNEL: &str = "10.0.0.25:15008";
const GATEWAY_NAME: &str = "gateway.networking.k8s.io/gateway-name";

/// Returns a mesh whose namespace `shop` uses the waypoint `shop/way`.
pub(crate) fn mesh() -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.upsert(Fact::Namespace(Namespace {
        name: "shop".into(),
        labels: labels(&[("istio.io/use-waypoint", "way")]),
    }));
    mesh.ambient_pod(CLIENT, "10.0.0.20")
        .ambient_pod("shop/web-0", "10.0.0.21")
        .ambient_pod("shop/next-0", "10.0.0.22");
    mesh.cluster_ip(
        "shop/web",
        "10.96.0.7",
        &[("http", 80, 8080), ("tcp", 9000, 9001), ("auto", 8000, 8080)],
        &["shop/web-0"],
    );
    mesh.cluster_ip("shop/next", "10.96.0.8", &[("http", 81, 8081)], &["shop/next-0"]);
    set_waypoint(&mut mesh, &[], |_| {});
    mesh
}

/// Adds or replaces the pod of the waypoint.
fn set_waypoint(mesh: &mut Mesh, more_labels: &[(&str, &str)], change: impl FnOnce(&mut Pod)) {
    mesh.pod_with("shop/way-0", "10.0.0.25", |pod| {
        let usual = [("gateway.istio.io/managed", "istio.io-mesh-controller"), (GATEWAY_NAME, "way")];
        (pod.enrolment, pod.tls_mode_istio) = (Enrolment::Gateway.into(), false);
        pod.labels = labels(&[&usual, more_labels].concat());
        change(pod);
    });
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

fn istiod(version: &str) -> ControlPlane {
    ControlPlane { version: Some(version.into()), ..ControlPlane::with_defaults("default".into()) }
}

fn via(outcome: &Outcome) -> Vec<String> {
    outcome.path.hop.iter().flat_map(|hop| &hop.via).map(ToString::to_string).collect()
}

fn endpoints(outcome: &Outcome) -> Vec<String> {
    match outcome.path.hop.as_ref().map(|hop| &hop.to) {
        Some(HopTarget::OneOf(endpoints)) => endpoints.iter().map(ToString::to_string).collect(),
        other => panic!("{other:?}"),
    }
}

/// Returns a policy that denies the clients of a namespace.
fn deny(name: &str, client_namespace: &str, targets: Vec<PolicyTarget>) -> Fact {
    let Fact::AuthorizationPolicy(policy) = authorization(name, AuthorizationAction::Deny, Some(client_namespace))
    else {
        panic!("`authorization` returns a policy")
    };
    Fact::AuthorizationPolicy(AuthorizationPolicy { targets, ..policy })
}

fn walk_request(mesh: &Mesh, request: RequestHead) -> Outcome {
    let call = Call { request: Some(request.into()), ..call(CLIENT, HTTP, http("x")) };
    let [outcome] = &walk(&mesh.index, &call, Ktime(2))[..] else { panic!("several outcomes") };
    outcome.clone()
}

#[test]
fn shows_the_waypoint_as_a_step() {
    let outcomes = explain(&mesh().index, &call(CLIENT, HTTP, http("any.example")), Ktime(2));
    let [outcome] = &outcomes[..] else { panic!("{outcomes:#?}") };
    let steps: Vec<_> = outcome.steps.iter().map(|step| format!("{}: {}", step.at.code(), step.decision)).collect();
    let expected = [
        "source: ztunnel captures 10.96.0.7:80",
        "source-proxy: to waypoint shop/way: HBONE",
        "waypoint: shop/way, port 80: handled as HTTP",
        "waypoint: web.shop.svc.cluster.local, port 80: one ready endpoint",
        "waypoint: HBONE: the destination sees the waypoint's identity",
    ];
    assert_eq!(steps[..5], expected);
    assert_eq!((outcome.reason, outcome.security), (Reason::ServiceVip, Security::MutualTls));
    assert_eq!((via(outcome), endpoints(outcome)), (vec![WAYPOINT_TUNNEL.to_owned()], vec![POD.to_owned()]));
    assert_eq!(outcome.caveats, []);
}

#[test]
fn names_only_the_extensions_that_are_attached_to_the_waypoint() {
    for (name, targets, is_named) in [
        ("shop/own", vec![PolicyTarget::Gateway("way".into())], true),
        ("shop/called", vec![PolicyTarget::Service("web".into())], true),
        ("istio-system/all", vec![PolicyTarget::GatewayClass("istio-waypoint".into())], true),
        ("shop/not-called", vec![PolicyTarget::Service("next".into())], false),
        ("front/same-name", vec![PolicyTarget::Gateway("way".into())], false),
        ("shop/for-sidecars", Vec::new(), false),
    ] {
        let key = key(name);
        let filter = EnvoyFilter { key: key.clone(), selector: None, targets: targets.clone(), patches: Vec::new() };
        let plugin = WasmPlugin {
            key: key.clone(),
            selector: None,
            targets,
            is_network_filter: false,
            is_before_policies: false,
            traffic: Vec::new(),
        };
        let mut mesh = mesh();
        mesh.upsert(Fact::EnvoyFilter(filter));
        mesh.upsert(Fact::WasmPlugin(plugin));
        let named =
            [Kind::EnvoyFilter, Kind::WasmPlugin].map(|kind| Caveat::WaypointExtension { kind, key: key.clone() });
        let outcomes = walk(&mesh.index, &call(CLIENT, HTTP, http("x")), Ktime(2));
        assert_eq!(outcomes[0].caveats[..], *if is_named { &named[..] } else { &[] }, "{name}");
        assert!(named[0].to_string().contains("may change the configuration of the waypoint"));
    }
}

#[test]
fn uses_a_waypoint_for_its_traffic_type() {
    for (traffic, for_pod_ip, for_service) in
        [(Some("workload"), true, false), (Some("all"), true, true), (Some("none"), false, false), (None, false, true)]
    {
        let mut mesh = mesh();
        set_waypoint(&mut mesh, traffic.map(|traffic| ("istio.io/waypoint-for", traffic)).as_slice(), |_| {});
        for (to, by_waypoint) in [(POD, for_pod_ip), (TCP, for_service)] {
            let expected = if by_waypoint { WAYPOINT_TUNNEL } else { "10.0.0.21:15008" };
            assert_eq!(via(&mesh.walk_one(CLIENT, to, ClientBytes::Other)), [expected], "{traffic:?} {to}");
        }
    }
}

#[test]
fn is_bypassed_by_sidecars_by_the_label_none_and_by_calls_to_itself() {
    let mut mesh = mesh();
    set_waypoint(&mut mesh, &[("istio.io/waypoint-for", "all")], |_| {});
    assert_eq!(via(&mesh.walk_one("app/client", HTTP, http("web.shop"))), ["10.0.0.21:15008"]);
    assert!(!mesh.walk_one(CLIENT, "10.0.0.25:15020", http("x")).path.enters_waypoint());
    let kind = || ServiceKind::ClusterIp([addr("10.96.0.9")].into_iter().collect());
    mesh.service("shop/way", kind(), &[("http", 15021)], &["shop/way-0"], |service| {
        service.selector = labels(&[(GATEWAY_NAME, "way")]);
    });
    assert!(!mesh.walk_one(CLIENT, "10.96.0.9:15021", http("x")).path.enters_waypoint());
    mesh.service("shop/way", kind(), &[("http", 80)], &["shop/web-0"], |service| {
        service.waypoint = Some("none".into());
    });
    let outcome = mesh.walk_one(CLIENT, "10.96.0.9:80", http("x"));
    assert_eq!((outcome.reason, outcome.caveats), (Reason::AmbientHbone, vec![]));
}

pub(crate) fn walk_without_ready_pod() -> Vec<Outcome> {
    let mut mesh = mesh();
    set_waypoint(&mut mesh, &[], |pod| pod.ready = false);
    mesh.walk(CLIENT, HTTP, http("x"))
}

#[test]
fn may_close_or_bypass_without_a_ready_pod() {
    let outcomes = walk_without_ready_pod();
    let ends: Vec<_> = outcomes.iter().map(|outcome| (outcome.reason, outcome.ended_at())).collect();
    assert_eq!(
        ends,
        [(Reason::NoHealthyUpstream, Component::SourceProxy), (Reason::AmbientHbone, Component::Application)]
    );
    assert!(outcomes.iter().all(|outcome| outcome.caveats[0].to_string().contains("shop/way has no ready pod")));
}

pub(crate) fn walk_to_gone_pod() -> Vec<Outcome> {
    let mut mesh = mesh();
    set_waypoint(&mut mesh, &[], |pod| pod.gone = true);
    let circumstances = Circumstances { tunnel_to_gone_pod: Some(addr("10.0.0.25")), ..Circumstances::default() };
    walk(&mesh.index, &Call { circumstances, ..call(CLIENT, HTTP, http("x")) }, Ktime(2))
}

#[test]
fn leaves_a_waypoint_of_another_vendor_unsimulated() {
    let mut mesh = mesh();
    set_waypoint(&mut mesh, &[], |pod| pod.labels = labels(&[(GATEWAY_NAME, "way")]));
    let outcome = mesh.walk_one(CLIENT, HTTP, ClientBytes::Other);
    assert_eq!((outcome.reason, outcome.security), (Reason::AmbientHbone, Security::Unknown));
    assert_eq!(via(&outcome), [WAYPOINT_TUNNEL]);
    assert!(outcome.caveats[0].to_string().contains("not simulated"), "{:?}", outcome.caveats);
}

#[test]
fn stalls_on_a_tcp_port_only_if_the_listener_inspects_that_port() {
    let stalls = (Reason::ServerFirstStall, vec![Cause::WaypointSniffs]);
    let mut mesh = mesh();
    mesh.cluster_ip("legacy/other", "10.96.0.9", &[("http", 9000)], &[]);
    assert_eq!(mesh.reason(CLIENT, TCP, ClientBytes::Nothing), Reason::ServiceVipTcp);
    set_waypoint(&mut mesh, &[("istio.io/waypoint-for", "all")], |_| {});
    assert_eq!(mesh.causes(CLIENT, TCP, ClientBytes::Nothing), stalls, "the waypoint serves pods");
    set_waypoint(&mut mesh, &[], |_| {});
    for name in ["http", "tls", "auto"] {
        mesh.cluster_ip("shop/other", "10.96.0.10", &[(name, 9000)], &[]);
        assert_eq!(mesh.causes(CLIENT, TCP, ClientBytes::Nothing), stalls, "another Service has a port {name}");
    }
    assert_eq!(mesh.causes(CLIENT, HTTP, ClientBytes::Nothing).1, [Cause::HttpCodec]);
}

#[test]
fn applies_only_policies_that_target_the_service_or_the_waypoint() {
    use PolicyTarget as T;
    let cases = [
        ("shop/p", T::Service("web".into()), true),
        ("shop/p", T::Service("next".into()), false),
        ("shop/p", T::ServiceEntry("web".into()), false),
        ("istio-system/p", T::Service("web".into()), false),
        ("shop/p", T::Gateway("way".into()), true),
        ("istio-system/p", T::Gateway("way".into()), false),
        ("istio-system/p", T::GatewayClass("istio-waypoint".into()), true),
        ("istio-system/p", T::GatewayClass("istio".into()), false),
        ("shop/p", T::GatewayClass("istio-waypoint".into()), false),
        ("shop/p", T::Other, false),
    ];
    for (name, target, is_denied) in cases {
        let mut mesh = mesh();
        mesh.upsert(deny(name, "front", vec![target.clone()]));
        for (to, sends, status) in [(HTTP, http("x"), Some(403)), (TCP, ClientBytes::Other, None)] {
            let outcome = mesh.walk_one(CLIENT, to, sends);
            let end = (outcome.reason, outcome.ended_at(), outcome.path.proxy_answers);
            assert_eq!(
                end == (Reason::AuthorizationDenied, Component::Waypoint, status),
                is_denied,
                "{name} {target:?}"
            );
        }
        let to_pod = mesh.walk_one(CLIENT, POD, http("x"));
        assert_eq!(to_pod.reason, Reason::AmbientHbone, "ztunnel does not enforce such a policy");
        assert_eq!(to_pod.finding().is_some(), is_denied, "{name} {target:?}");
    }
}

#[test]
fn refuses_an_invalid_token() {
    let mut mesh = mesh();
    let rule = JwtRule {
        issuer: "shop".into(),
        audiences: vec![],
        keys: None,
        from_headers: vec![],
        from_params: vec![],
        from_cookies: vec![],
        space_delimited_claims: vec![],
        is_required: false,
    };
    let request = RequestHead { headers: vec![("authorization".into(), "Bearer x".into())], ..RequestHead::default() };
    for (targets, reason) in
        [(vec![], Reason::ServiceVip), (vec![PolicyTarget::Service("web".into())], Reason::TokenRefused)]
    {
        let policy = RequestAuthentication { key: key("shop/jwt"), selector: None, targets, rules: vec![rule.clone()] };
        mesh.upsert(Fact::RequestAuthentication(policy));
        assert_eq!(walk_request(&mesh, request.clone()).reason, reason);
    }
}

/// The client is in the namespace `front`, and the waypoint in `shop`.
#[test]
fn shows_its_own_identity_to_the_destination() {
    for (denied_namespace, reason) in [("front", Reason::ServiceVip), ("shop", Reason::AuthorizationDenied)] {
        let mut mesh = mesh();
        mesh.pod_with("shop/web-0", "10.0.0.21", |pod| pod.labels = labels(&[("networking.istio.io/tunnel", "http")]));
        mesh.upsert(deny("shop/p", denied_namespace, Vec::new()));
        let outcome = mesh.walk_one(CLIENT, HTTP, http("x"));
        assert_eq!(outcome.reason, reason, "{denied_namespace}");
        assert_ne!(outcome.ended_at(), Component::Waypoint);
    }
}

/// The destination's node sees only the waypoint's connection, so the daemon on that node simulates a call with the
/// waypoint as the client.
#[test]
fn opens_a_tunnel_to_an_ambient_pod_as_a_gateway_does() {
    assert_eq!(mesh().security("shop/way-0", POD, http("x")), (Reason::FromGateway, Security::MutualTls));
}

#[test]
fn is_only_as_secure_as_its_own_connection() {
    let mut mesh = mesh();
    mesh.plain_pod("shop/web-0", "10.0.0.21");
    assert_eq!(mesh.security(CLIENT, HTTP, http("x")), (Reason::ServiceVip, Security::None));
    mesh.pod("shop/web-0", "10.0.0.21");
    assert_eq!(mesh.causes(CLIENT, HTTP, http("x")), (Reason::PlaintextToStrict, vec![Cause::AmbientToSidecar]));
    mesh.service_entry("legacy/api", (80, "HTTP"), |entry| {
        (entry.addresses, entry.waypoint) = (vec!["192.0.2.7/32".parse().expect("a network")], Some("shop/way".into()));
    });
    mesh.destination_rule("legacy/api", "api.ext", ClientTlsMode::Simple);
    assert_eq!(mesh.security(CLIENT, "192.0.2.7:80", http("x")), (Reason::ServiceEntryTakeover, Security::Tls));
}

#[test]
fn uses_mesh_mtls_for_a_route_to_a_service_of_sidecars() {
    let mut mesh = mesh();
    mesh.cluster_ip("app/db", "10.96.0.9", &[("http", 80)], &["app/db-0"]);
    mesh.virtual_service("shop/web", &[WEB], |routes| {
        routes.http = vec![route(destination("db.app.svc.cluster.local", None))];
    });
    let outcome = mesh.walk_one(CLIENT, HTTP, http("x"));
    assert_eq!((outcome.reason, outcome.security), (Reason::ServiceVip, Security::MutualTls));
    assert_eq!(
        (via(&outcome), endpoints(&outcome)),
        (vec![WAYPOINT_TUNNEL.to_owned()], vec!["10.0.0.2:80".to_owned()])
    );
}

#[test]
fn tries_the_routes_of_all_objects_in_its_namespace() {
    let mut mesh = mesh();
    let for_path = |path: &str, status| HttpRoute {
        matches: vec![HttpMatch { uri: Some(StringMatch::Exact(path.into())), ..HttpMatch::default() }],
        response: Some(status),
        ..route(destination(WEB, None))
    };
    let mut by_label = for_path("/label", 302);
    by_label.matches[0].source_labels = labels(&[(GATEWAY_NAME, "way")]);
    let mut to_next = for_path("/next", 0);
    (to_next.response, to_next.route) = (None, vec![destination("next", None)]);
    mesh.virtual_service("front/ignored", &[WEB], |routes| routes.http = vec![for_path("/a", 300)]);
    mesh.virtual_service("shop/first", &[WEB], |routes| routes.http = vec![for_path("/a", 301), by_label]);
    mesh.virtual_service("shop/second", &[WEB], |routes| {
        routes.http = vec![for_path("/a", 307), for_path("/b", 308), to_next];
    });
    // This `Sidecar` would hide all these routes from a sidecar, but it does not apply to a waypoint.
    mesh.sidecar("shop/default", |sidecar| {
        sidecar.egress = vec![EgressListener { port: None, bind: None, hosts: Vec::new() }];
    });
    let get = |path: &str| walk_request(&mesh, RequestHead { path: path.into(), ..RequestHead::default() });
    let statuses = ["/a", "/b", "/label", "/other"].map(|path| get(path).path.proxy_answers);
    assert_eq!(statuses, [301, 308, 404, 404].map(Some));
    assert_eq!(
        endpoints(&get("/next")),
        ["10.0.0.22:8081"],
        "the route names no port, so the Service's only port is used"
    );
}

#[test]
fn follows_tcp_routes_and_tls_routes_for_the_services_own_name() {
    let to = |host: &str, sni: &[&str]| L4Route {
        matches: vec![L4Match { sni_hosts: sni.iter().map(|name| (*name).into()).collect(), ..L4Match::default() }],
        route: vec![destination(host, None)],
    };
    let mut mesh = mesh();
    mesh.cluster_ip("shop/next", "10.96.0.8", &[("tcp", 81, 8081)], &["shop/next-0"]);
    mesh.virtual_service("shop/web", &[WEB], |routes| {
        (routes.tls, routes.tcp) = (vec![to("missing", &["a.example"])], vec![to("next", &[])]);
    });
    let outcome = mesh.walk_one(CLIENT, TCP, client_hello("a.example"));
    assert_eq!((outcome.reason, endpoints(&outcome)), (Reason::VirtualServiceTcp, vec!["10.0.0.22:8081".to_owned()]));
    mesh.virtual_service("shop/tls", &[WEB], |routes| routes.tls = vec![to("missing", &[WEB])]);
    assert_eq!(mesh.causes(CLIENT, TCP, ClientBytes::Other), (Reason::NoHealthyUpstream, vec![Cause::BackendMissing]));
}

#[test]
fn cannot_reach_the_address_of_a_pod_outside_the_mesh() {
    let mut mesh = mesh();
    set_waypoint(&mut mesh, &[("istio.io/waypoint-for", "workload")], |_| {});
    mesh.plain_pod("shop/web-0", "10.0.0.21");
    let outcome = mesh.walk_one(CLIENT, POD, http("x"));
    assert_eq!((outcome.reason, outcome.path.proxy_answers), (Reason::Refused, Some(503)));
}

#[test]
fn is_bypassed_by_a_ztunnel_that_does_not_know_the_pod_yet() {
    let mut mesh = mesh();
    set_waypoint(&mut mesh, &[("istio.io/waypoint-for", "all")], |_| {});
    let circumstances = Circumstances { outdated_ztunnel: true, ..Circumstances::default() };
    let outcomes = walk(&mesh.index, &Call { circumstances, ..call(CLIENT, POD, ClientBytes::Other) }, Ktime(2));
    let [outcome] = &outcomes[..] else { panic!("{outcomes:#?}") };
    assert_eq!((outcome.reason, &outcome.causes[..]), (Reason::AmbientPolicyDenied, &[Cause::EndpointTooNew][..]));
}

#[test]
fn has_no_panic_mode() {
    let mut mesh = mesh();
    mesh.change_config(|config| config.min_health_percent = 50);
    mesh.upsert(Fact::ControlPlane(ControlPlane { sends_unready_by_default: true, ..istiod("1.31.3") }));
    let ports = [("http", 80, 8080)];
    mesh.ambient_pod("shop/down-0", "10.0.0.23").cluster_ip("shop/down", "10.96.0.11", &ports, &[]);
    let unready = SliceEndpoint { ready: false, ..mesh.endpoint("shop/down-0") };
    mesh.endpoint_slice("shop/down", vec![unready], &ports.map(Into::into));
    assert_ne!(mesh.reason("app/client", "10.96.0.11:80", http("down.shop")), Reason::NoHealthyUpstream, "a sidecar");
    assert_eq!(mesh.reason(CLIENT, "10.96.0.11:80", http("down.shop")), Reason::NoHealthyUpstream);
}

#[test]
fn serves_no_service_entry_that_is_hidden_from_its_namespace() {
    for (default, by_waypoint) in [(Visibility::Public, true), (Visibility::Namespace, false)] {
        let mut mesh = mesh();
        let limit = ServiceEntryVisibility { default, policies: Vec::new(), applies_to_sidecars: false };
        mesh.change_config(|config| config.service_entry_visibility = Some(limit));
        mesh.service_entry("front/outside", (9100, "TCP"), |entry| {
            entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
            entry.waypoint = Some("shop/way".into());
        });
        let outcome = mesh.walk_one(CLIENT, "192.0.2.7:9100", ClientBytes::Other);
        assert_eq!(outcome.path.enters_waypoint(), by_waypoint, "{default:?}");
    }
}

#[test]
fn stalls_if_it_serves_a_pod_in_the_namespace_of_the_called_service() {
    let mut mesh = mesh();
    set_waypoint(&mut mesh, &[("istio.io/waypoint-for", "all")], |_| {});
    mesh.upsert(Fact::Namespace(Namespace { name: "shop".into(), labels: Labels::default() }));
    let uses_waypoint = labels(&[("istio.io/use-waypoint", "way"), ("istio.io/use-waypoint-namespace", "shop")]);
    mesh.upsert(Fact::Namespace(Namespace { name: "mail".into(), labels: uses_waypoint }));
    mesh.ambient_pod("mail/smtp-0", "10.0.0.24").cluster_ip(
        "mail/smtp",
        "10.96.0.12",
        &[("tcp", 25)],
        &["mail/smtp-0"],
    );
    assert_eq!(mesh.causes(CLIENT, "10.96.0.12:25", ClientBytes::Nothing).1, [Cause::WaypointSniffs]);
}

#[test]
fn names_an_unchecked_istiod_without_any_sidecar() {
    let mut mesh = mesh();
    mesh.upsert(Fact::ControlPlane(istiod("1.24.0")));
    let outcome = mesh.walk_one(CLIENT, TCP, ClientBytes::Other);
    assert!(outcome.caveats.contains(&Caveat::UncheckedVersion("1.24.0".into())), "{:?}", outcome.caveats);
}

/// With `--pods node`, the facts lack the pods of other nodes. If the waypoint runs on another node, only the
/// EndpointSlice of its Service shows that the waypoint has a ready pod.
#[test]
fn is_not_reported_as_unready_if_only_its_pod_is_unknown() {
    let mut mesh = mesh();
    mesh.upsert(Fact::Namespace(Namespace {
        name: "shop".into(),
        labels: labels(&[("istio.io/use-waypoint", "far")]),
    }));
    let ports = [("mesh", 15008, 15008)];
    mesh.service(
        "shop/far",
        ServiceKind::ClusterIp([addr("10.96.0.13")].into_iter().collect()),
        &ports,
        &[],
        |service| {
            service.selector = labels(&[(GATEWAY_NAME, "far")]);
        },
    );
    let endpoint = SliceEndpoint {
        is_draining: false,
        address: addr("10.0.0.26"),
        ready: true,
        terminating: false,
        pod: Some("shop/far-0".into()),
    };
    mesh.endpoint_slice("shop/far", vec![endpoint], &ports.map(Into::into));
    let outcome = mesh.walk_one(CLIENT, TCP, ClientBytes::Other);
    assert_eq!((outcome.reason, outcome.security), (Reason::AmbientHbone, Security::Unknown));
}

#[test]
fn the_pod_may_deny_a_tcp_call_before_the_waypoint_does() {
    let mut mesh = mesh();
    mesh.upsert(deny("shop/at-waypoint", "front", vec![PolicyTarget::Service("web".into())]));
    mesh.upsert(deny("shop/at-pods", "shop", Vec::new()));
    let reasons: Vec<_> = mesh.walk(CLIENT, TCP, ClientBytes::Other).iter().map(|outcome| outcome.reason).collect();
    assert_eq!(reasons, [Reason::AuthorizationDenied, Reason::AmbientPolicyDenied]);
    assert_eq!(mesh.reason(CLIENT, HTTP, http("x")), Reason::AuthorizationDenied);
}
