//! Step S4 of `docs/classification.md`: virtual hosts and the routes of VirtualServices.

use crate::mesh::{Mesh, app_label, authorization, call, destination, http, key, route};
use proptest::prelude::*;
use tracer_istio::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, Delta, ExportTo, Fact, GatewayHttpRule, GatewayRoute,
    GatewayRouteRules, HttpMatch, HttpRoute, Kind, MtlsMode, RouteDestination, RouteEffects, RouteParent,
    RouteParentKind, ServiceKind, StringMatch, Timestamp, VirtualService,
};
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::{Call, Caveat, ClientBytes, MaybeKnown};
use tracer_istio::walk::walk;

/// Returns a mesh with three Services on port 9200: `app/es` is headless, `app/web` and `other/web` have a ClusterIP.
/// All three Services have the same single pod, `app/db-0` (10.0.0.2).
fn mesh_with_shared_port() -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.headless("app/es", &[("http", 9200)], &["app/db-0"]);
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9200)], &["app/db-0"]);
    mesh.cluster_ip("other/web", "10.96.0.2", &[("x", 9200)], &["app/db-0"]);
    mesh
}

#[test]
fn matches_a_service_by_its_names_and_cluster_ip() {
    let mesh = mesh_with_shared_port();
    let cluster = |host: &str| {
        mesh.walk("app/client", "10.0.0.2:9200", http(host)).remove(0).path.hop.and_then(|hop| hop.cluster)
    };
    for (sent, service) in [
        ("es", "es.app"),
        ("es.app", "es.app"),
        ("es.app.svc", "es.app"),
        ("es.app.svc.cluster.local", "es.app"),
        ("es.app.svc.cluster.local.", "es.app"),
        ("ES.App:9200", "es.app"),
        ("es:1", "es.app"),
        ("es-0.es", "es.app"),
        ("es-7.es.app", "es.app"),
        ("a.b.es.app.svc.cluster.local", "es.app"),
        ("x.es.app.svc.cluster.local.", "es.app"),
        ("web", "web.app"),
        ("web.other", "web.other"),
        ("10.96.0.2", "web.other"),
        ("10.96.0.1:9200", "web.app"),
    ] {
        assert_eq!(cluster(sent).map(|c| c.host.to_string()), Some(format!("{service}.svc.cluster.local")), "{sent}");
    }
    for unknown in
        [".es.app", "es.app.", "web-0.web.app", "es.other", "es.app.svc.cluster", "10.0.0.2", "x", "es.app.svc."]
    {
        assert_eq!(cluster(unknown), None, "{unknown}");
    }
}

#[test]
fn derives_the_reason_from_the_cluster_of_the_matched_host() {
    let mesh = mesh_with_shared_port();
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("es.app")), Reason::HostMatched);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("web.app")), Reason::HostBalanced);
    assert_eq!(mesh.reason("app/client", "10.96.0.1:9200", http("web.app")), Reason::ServiceVip);
    assert_eq!(mesh.reason("app/client", "10.96.0.1:9200", http("web.other")), Reason::HostBalanced);
}

#[test]
fn uses_the_catch_all_for_an_unknown_host() {
    let mut mesh = mesh_with_shared_port();
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("x")), Reason::PlaintextToStrict);
    mesh.registry_only();
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9200", http("x"));
    assert_eq!((outcome.reason, outcome.path.proxy_answers), (Reason::NoVirtualHost, Some(502)));
    assert!(outcome.path.hop.is_none());
}

#[test]
fn matches_every_host_of_a_virtual_service_if_one_belongs_to_a_service_on_the_port() {
    let mut mesh = mesh_with_shared_port();
    mesh.virtual_service("app/web", &["web", "web.example.com", "10.0.0.2", "*.wild.org", "*-api.org"], |service| {
        service.http = vec![route(destination("web", None))];
    });
    for host in ["web.example.com", "10.0.0.2:9200", "a.b.wild.org", "web-api.org", "web.app"] {
        assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http(host)), Reason::HostBalanced, "{host}");
    }
    mesh.virtual_service("app/alone", &["alone.org"], |service| {
        service.http = vec![route(destination("web", Some(9200)))];
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("alone.org")), Reason::PlaintextToStrict);
    // On port 80, the proxy knows the hosts of every VirtualService.
    mesh.cluster_ip("app/eighty", "10.96.0.8", &[("http", 80)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:80", http("alone.org")), Reason::HostBalanced);
}

#[test]
fn a_virtual_service_replaces_the_routes_of_a_headless_listener() {
    let mut mesh = mesh_with_shared_port();
    mesh.headless("app/auto", &[("x", 9300)], &["app/db-0"]);
    mesh.virtual_service("app/auto", &["auto"], |service| service.http = vec![route(destination("web", Some(9200)))]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9300", http("anything")), Reason::HostBalanced);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9300", ClientBytes::Other), Reason::HeadlessTcp);
}

fn route_with_prefix(path: &str) -> HttpRoute {
    let uri = Some(StringMatch::Prefix(path.into()));
    HttpRoute { matches: vec![HttpMatch { uri, ..HttpMatch::default() }], ..route(destination("web", None)) }
}

#[test]
fn answers_404_if_no_route_matches() {
    let mut mesh = mesh_with_shared_port();
    mesh.virtual_service("app/web", &["web"], |service| service.http = vec![route_with_prefix("/never")]);
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9200", http("web"));
    assert_eq!((outcome.reason, outcome.path.proxy_answers), (Reason::NoRoute, Some(404)));
}

#[test]
fn returns_both_outcomes_for_an_unknown_path() {
    let mut mesh = mesh_with_shared_port();
    mesh.virtual_service("app/web", &["web"], |service| service.http = vec![route_with_prefix("/some")]);
    let call = Call { request: None, ..call("app/client", "10.0.0.2:9200", http("web")) };
    let outcomes = walk(&mesh.index, &call, Ktime(2));
    let reasons: Vec<Reason> = outcomes.iter().map(|outcome| outcome.reason).collect();
    assert_eq!(reasons, [Reason::HostBalanced, Reason::NoRoute]);
    assert!(outcomes.iter().all(|o| matches!(o.caveats[..], [Caveat::UnseenMatch { .. }])), "{outcomes:#?}");
}

#[test]
fn ignores_routes_for_other_sources_or_ports() {
    let mut mesh = mesh_with_shared_port();
    for matched in [
        HttpMatch { source_namespace: Some("other".into()), ..HttpMatch::default() },
        HttpMatch { gateways: vec!["ingress".into()], ..HttpMatch::default() },
        HttpMatch { port: Some(1), ..HttpMatch::default() },
        HttpMatch { source_labels: app_label("other"), ..HttpMatch::default() },
    ] {
        mesh.virtual_service("app/web", &["web"], |service| {
            service.http = vec![HttpRoute { matches: vec![matched], ..route(destination("es", None)) }];
        });
        assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("web")), Reason::HostBalanced);
    }
}

#[test]
fn ignores_virtual_services_that_are_hidden_or_for_other_gateways() {
    let changes: [fn(&mut VirtualService); 3] = [
        |service| service.gateways = vec!["app/ingress".into()],
        |service| service.export_to = Some(ExportTo::NoNamespace),
        |service| service.export_to = Some(ExportTo::Namespaces(vec!["other".into()])),
    ];
    for change in changes {
        let mut mesh = mesh_with_shared_port();
        mesh.virtual_service("app/web", &["web", "web.org"], |service| {
            service.http = vec![route(destination("web", None))];
            change(service);
        });
        assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("web.org")), Reason::PlaintextToStrict);
    }
}

#[test]
fn answers_redirects_at_the_source_proxy() {
    let mut mesh = mesh_with_shared_port();
    mesh.virtual_service("app/web", &["web"], |service| {
        service.http = vec![HttpRoute { response: Some(302), route: Vec::new(), ..route(destination("web", None)) }];
    });
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9200", http("web"));
    assert_eq!((outcome.reason, outcome.path.proxy_answers), (Reason::AnsweredByRoute, Some(302)));
}

#[test]
fn answers_503_if_the_route_has_no_cluster() {
    let mut mesh = mesh_with_shared_port();
    for target in [
        destination("gone", None),
        destination("web", Some(1)),
        RouteDestination { subset: Some("v9".into()), ..destination("web", None) },
    ] {
        mesh.virtual_service("app/web", &["web"], |service| service.http = vec![route(target)]);
        let outcome = mesh.walk_one("app/client", "10.0.0.2:9200", http("web"));
        assert_eq!((outcome.reason, outcome.path.proxy_answers), (Reason::NoHealthyUpstream, Some(503)));
    }
}

#[test]
fn returns_an_outcome_per_weighted_destination() {
    let mut mesh = mesh_with_shared_port();
    let weighted = |host: &str, weight| RouteDestination { weight, ..destination(host, None) };
    mesh.virtual_service("app/web", &["web"], |service| {
        service.http = vec![HttpRoute {
            route: vec![weighted("web", 90), weighted("es", 10), weighted("gone", 0)],
            ..route(destination("x", None))
        }];
    });
    let outcomes = mesh.walk("app/client", "10.0.0.2:9200", http("web"));
    let reasons: Vec<Reason> = outcomes.iter().map(|outcome| outcome.reason).collect();
    assert_eq!(reasons, [Reason::HostBalanced, Reason::HostMatched]);
}

#[test]
fn compares_the_authority_of_a_match_with_the_host() {
    let mut mesh = mesh_with_shared_port();
    let authority = Some(StringMatch::Exact("web.app".into()));
    mesh.virtual_service("app/web", &["web"], |service| {
        service.http = vec![HttpRoute {
            matches: vec![HttpMatch { authority, ..HttpMatch::default() }],
            ..route(destination("web", None))
        }];
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("web.app")), Reason::HostBalanced);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("web")), Reason::NoRoute);
}

#[test]
fn resolves_an_external_name_service_to_its_host() {
    let mut mesh = mesh_with_shared_port();
    mesh.service(
        "app/alias",
        ServiceKind::ExternalName("web.app.svc.cluster.local".into()),
        &[("http", 9200)],
        &[],
        |_| {},
    );
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("alias.app")), Reason::HostBalanced);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("alias")), Reason::HostBalanced);
    mesh.virtual_service("app/alias", &["alias"], |service| service.http = vec![route(destination("es", None))]);
    assert_eq!(
        mesh.reason("app/client", "10.0.0.2:9200", http("alias")),
        Reason::HostMatched,
        "the alias has its own routes"
    );
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("web")), Reason::HostBalanced);
}

#[test]
fn handles_invalid_hosts() {
    let mesh = mesh_with_shared_port();
    for host in ["", ".", "..", ":", "*", "*.es.app", "[::", "[fd00::1]:x", "a:b:c", "\u{130}.app", "999999999999.1"] {
        assert_eq!(mesh.walk("app/client", "10.0.0.2:9200", http(host)).len(), 1, "{host:?}");
    }
}

proptest! {
    /// Any `Host` has exactly one outcome, even if it is invalid or belongs to no Service.
    #[test]
    fn returns_one_outcome_for_any_host(
        host in prop_oneof![
            any::<String>(),
            "([a.:*%@\\[\\]-]|es|web|app|svc|cluster|local|wild|org|10\\.96\\.0\\.1|\\.){0,60}",
        ],
    ) {
        let mut mesh = mesh_with_shared_port();
        mesh.virtual_service("app/web", &["web", "*.wild.org", "*"], |service| service.http = vec![route(destination("web", None))]);
        prop_assert_eq!(mesh.walk("app/client", "10.0.0.2:9200", http(&host)).len(), 1);
    }
}

/// The test has three lists of Hosts. Under `REGISTRY_ONLY`, Envoy 1.40 forwards a request if its Host is in the first
/// list. It answers 502 for the second list, and 400 for the third.
#[test]
fn parses_unusual_hosts_like_envoy() {
    let mut mesh = mesh_with_shared_port();
    mesh.registry_only();
    let answer = |sends: ClientBytes| mesh.walk_one("app/client", "10.0.0.2:9200", sends).path.proxy_answers;
    for routed in ["es.app:", "es.app:http", "es.app:99999", "ES.APP:9200", "es.app.svc.cluster.local.:9200"] {
        assert_eq!(answer(http(routed)), None, "{routed:?}");
    }
    for unknown in [
        "es.app.svc.cluster.local..",
        "es.app.",
        "[fd00::1]:9200",
        "fd00::1",
        "es.app,es.app",
        "user@es.app",
        "a_b",
        "*",
        "%65s.app",
        ":80",
        "@",
        ".",
        "[]",
        "[fd00::1",
    ] {
        assert_eq!(answer(http(unknown)), Some(502), "{unknown:?}");
    }
    let invalid =
        ["a b", "es.app/x", "es.app\0", "caf\u{e9}", "es.app\u{fffd}", "es#", "a<b", "a\\b", "{es}", "es`", "\"es\""];
    for invalid in invalid
        .map(http)
        .into_iter()
        .chain([http(""), ClientBytes::Http { http2: true, host: MaybeKnown::Known(None) }])
    {
        let outcome = mesh.walk_one("app/client", "10.0.0.2:9200", invalid.clone());
        let result = (outcome.reason, outcome.causes[..].to_vec(), outcome.path.proxy_answers);
        assert_eq!(result, (Reason::NotHttpOnHttpPort, vec![Cause::InvalidRequest], Some(400)), "{invalid:?}");
    }
}

/// The client has no proxy, so the invalid Host reaches the destination's proxy. On an HTTP port, this proxy rejects
/// the request. On a TCP port, it accepts any bytes.
#[test]
fn rejects_an_invalid_host_at_the_destination_without_a_source_proxy() {
    let mut mesh = mesh_with_shared_port();
    mesh.mtls_mode("istio-system", MtlsMode::Permissive);
    let result = |mesh: &Mesh| mesh.causes("legacy/plain", "10.0.0.2:9200", http("a b"));
    assert_eq!(result(&mesh), (Reason::NotHttpOnHttpPort, vec![Cause::InvalidRequest]));
    mesh.mtls_mode("istio-system", MtlsMode::Strict);
    assert_eq!(result(&mesh).0, Reason::PlaintextToStrict);
    mesh.mtls_mode("istio-system", MtlsMode::Permissive);
    mesh.headless("app/es", &[("tcp", 9200)], &["app/db-0"]);
    mesh.cluster_ip("app/web", "10.96.0.1", &[("tcp", 9200)], &["app/db-0"]);
    assert_eq!(result(&mesh).0, Reason::SourceUncaptured);
}

/// Returns a mesh with the ClusterIP Services `app/web`, `app/es` and `other/db` on port 9200.
fn mesh_for_delegates() -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9200)], &["app/db-0"]);
    mesh.cluster_ip("app/es", "10.96.0.2", &[("http", 9200)], &["app/db-0"]);
    mesh.cluster_ip("other/db", "10.96.0.3", &[("http", 9200)], &["app/db-0"]);
    mesh
}

fn with_uri(uri: StringMatch, route: HttpRoute) -> HttpRoute {
    HttpRoute { matches: vec![HttpMatch { uri: Some(uri), ..HttpMatch::default() }], ..route }
}

fn prefix(path: &str) -> StringMatch {
    StringMatch::Prefix(path.into())
}

fn delegate_route(delegate: &str) -> HttpRoute {
    HttpRoute { route: Vec::new(), delegate: Some(key(delegate)), ..route(destination("x", None)) }
}

/// Returns the host of the Service that gets a request to `web` with this path. If the proxy itself answers the
/// request, returns the HTTP status of the answer instead.
fn destination_of(mesh: &Mesh, path: &str) -> String {
    let request = RequestHead { path: path.into(), ..RequestHead::default() };
    let call = Call { request: Some(request.into()), ..call("app/client", "10.96.0.1:9200", http("web")) };
    let [outcome] = &walk(&mesh.index, &call, Ktime(2))[..] else { panic!("not one outcome for {path}") };
    let cluster = outcome.path.hop.as_ref().and_then(|hop| hop.cluster.as_ref());
    cluster.map_or_else(|| format!("{:?}", outcome.path.proxy_answers), |cluster| cluster.host.to_string())
}

fn add_root(mesh: &mut Mesh, delegate: &str) {
    let routes =
        vec![with_uri(prefix("/a"), delegate_route(delegate)), with_uri(prefix("/"), route(destination("web", None)))];
    mesh.virtual_service("app/root", &["web"], |service| service.http = routes);
}

#[test]
fn replaces_a_delegating_route_by_the_routes_of_its_delegate() {
    let mut mesh = mesh_for_delegates();
    add_root(&mut mesh, "other/leaf");
    assert_eq!(destination_of(&mesh, "/a/b"), "web.app.svc.cluster.local", "there is no such delegate yet");
    mesh.virtual_service("other/leaf", &[], |leaf| {
        let elsewhere = with_uri(StringMatch::Exact("/x".into()), route(destination("es.app.svc.cluster.local", None)));
        leaf.http = vec![with_uri(prefix("/a/b"), route(destination("db", None))), elsewhere];
    });
    assert_eq!(
        destination_of(&mesh, "/a/b/c"),
        "db.other.svc.cluster.local",
        "short names belong to the delegate's namespace"
    );
    assert_eq!(destination_of(&mesh, "/a/z"), "web.app.svc.cluster.local");
    assert_eq!(destination_of(&mesh, "/x"), "web.app.svc.cluster.local", "outside the delegated prefix");

    mesh.virtual_service("other/leaf", &[], |leaf| {
        leaf.http = vec![route(destination("es.app.svc.cluster.local", None))];
    });
    assert_eq!(destination_of(&mesh, "/a/z"), "es.app.svc.cluster.local", "the delegate gets the whole prefix");
    assert_eq!(destination_of(&mesh, "/b"), "web.app.svc.cluster.local");
    mesh.index.apply(Ktime(1), &Delta::Remove(Kind::VirtualService, key("other/leaf")));
    assert_eq!(destination_of(&mesh, "/a/z"), "web.app.svc.cluster.local");
}

/// The VirtualService `app/root` has one route, which rewrites the request and delegates it to `other/leaf`. After a
/// rewrite, the destination may get a different path than the client sent. So the simulation can no longer conclude
/// that the DENY policy for `/a/*` matches.
#[test]
fn a_delegate_inherits_the_rewrite_of_the_root() {
    let reason = |rewrites: bool| {
        let mut mesh = mesh_for_delegates();
        let mut policy = authorization("app/deny", AuthorizationAction::Deny, None);
        if let Fact::AuthorizationPolicy(policy) = &mut policy {
            let path =
                AttributeMatch { attribute: Attribute::Path, values: vec!["/a/*".into()], not_values: Vec::new() };
            policy.rules[0].to = vec![vec![path]];
        }
        mesh.upsert(policy);
        mesh.virtual_service("other/leaf", &[], |leaf| {
            leaf.http = vec![route(destination("es.app.svc.cluster.local", None))];
        });
        mesh.virtual_service("app/root", &["web"], |root| {
            let effects = RouteEffects { is_opaque: rewrites, ..RouteEffects::default() }.into_shared();
            root.http = vec![HttpRoute { effects, ..delegate_route("other/leaf") }];
        });
        let request = RequestHead { path: "/a/b".into(), ..RequestHead::default() };
        let call = Call { request: Some(request.into()), ..call("app/client", "10.96.0.1:9200", http("web")) };
        walk(&mesh.index, &call, Ktime(2)).iter().map(|outcome| outcome.reason).collect::<Vec<_>>()
    };
    assert_eq!(reason(false), [Reason::AuthorizationDenied]);
    assert!(!reason(true).contains(&Reason::AuthorizationDenied), "{:?}", reason(true));
}

#[test]
fn ignores_delegates_that_are_hidden_or_have_hosts() {
    let mut mesh = mesh_for_delegates();
    add_root(&mut mesh, "other/leaf");
    let leaf = |mesh: &mut Mesh, hosts: &[&str], shown: Option<ExportTo>| {
        mesh.virtual_service("other/leaf", hosts, |leaf| {
            leaf.export_to = shown;
            leaf.http = vec![route(destination("db", None))];
        });
        destination_of(mesh, "/a")
    };
    for (shown, host) in [
        (ExportTo::OwnNamespace, "web.app"),
        (ExportTo::NoNamespace, "web.app"),
        (ExportTo::Namespaces(vec!["app".into()]), "db.other"),
        (ExportTo::All, "db.other"),
    ] {
        assert_eq!(leaf(&mut mesh, &[], Some(shown)), format!("{host}.svc.cluster.local"));
    }
    assert_eq!(leaf(&mut mesh, &["x.org"], None), "web.app.svc.cluster.local", "a delegate must have no hosts");
    assert_eq!(leaf(&mut mesh, &[], None), "db.other.svc.cluster.local");
    mesh.change_config(|config| config.default_virtual_service_export_to = ExportTo::OwnNamespace);
    assert_eq!(destination_of(&mesh, "/a"), "web.app.svc.cluster.local", "the default exportTo applies");
}

#[test]
fn ignores_delegates_of_delegates() {
    let mut mesh = mesh_for_delegates();
    add_root(&mut mesh, "app/one");
    mesh.virtual_service("app/one", &[], |one| one.http = vec![delegate_route("app/two")]);
    mesh.virtual_service("app/two", &[], |two| two.http = vec![delegate_route("app/one")]);
    assert_eq!(destination_of(&mesh, "/a"), "Some(404)", "app/two is ignored, so the route in app/one leads nowhere");
    mesh.virtual_service("app/self", &["web"], |own| own.http = vec![delegate_route("app/self")]);
    mesh.index.apply(Ktime(1), &Delta::Remove(Kind::VirtualService, key("app/root")));
    assert_eq!(
        destination_of(&mesh, "/a"),
        "web.app.svc.cluster.local",
        "app/self has hosts, so it is no delegate, and the Service keeps its default route"
    );
}

/// Returns a mesh with the Service `app/web` (10.96.0.1), and an ExternalName Service for each pair of name and target.
fn mesh_with_aliases(aliases: &[(&str, &str)]) -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    for (name, target) in aliases {
        let kind = ServiceKind::ExternalName(format!("{target}.svc.cluster.local").into());
        mesh.service(name, kind, &[("http", 80)], &[], |_| {});
    }
    mesh
}

#[test]
fn follows_a_chain_of_external_names() {
    let mesh =
        mesh_with_aliases(&[("app/one", "web.app"), ("app/two", "one.app"), ("app/a", "b.app"), ("app/b", "a.app")]);
    let reason = |host: &str| mesh.reason("app/client", "10.96.0.1:80", http(host));
    assert_eq!(["one", "two"].map(reason), [Reason::ServiceVip; 2]);
    assert_eq!(reason("a"), Reason::PlaintextToStrict, "no virtual host has this name");
}

/// If the destination of a route is an ExternalName Service, istiod replaces it by the host that the Service points to
/// (`GetDestinationCluster`). istiod does this only if the client can see the Service. It does this only once, so a
/// chain of ExternalName Services is not resolved.
#[test]
fn a_route_follows_one_visible_external_name() {
    for (target, export_to, reason) in [
        ("one", None, Reason::ServiceVip),
        ("two", None, Reason::NoHealthyUpstream),
        ("one", Some(ExportTo::OwnNamespace), Reason::NoHealthyUpstream),
    ] {
        let mut mesh = mesh_with_aliases(&[("other/two", "one.other")]);
        let kind = ServiceKind::ExternalName("web.app.svc.cluster.local".into());
        mesh.service("other/one", kind, &[("http", 80)], &[], |service| service.export_to = export_to.clone());
        let target = format!("{target}.other.svc.cluster.local");
        mesh.virtual_service("app/web", &["web"], |service| service.http = vec![route(destination(&target, None))]);
        assert_eq!(mesh.reason("app/client", "10.96.0.1:80", http("web")), reason, "{target} {export_to:?}");
    }
}

/// In an HTTP route, istiod resolves an ExternalName Service only if this Service declares the port that the client
/// called (`BuildSidecarOutboundVirtualHosts`).
#[test]
fn an_http_route_follows_an_external_name_with_the_same_port() {
    for (port, reason) in [(80, Reason::ServiceVip), (8080, Reason::NoHealthyUpstream)] {
        let mut mesh = mesh_with_aliases(&[]);
        let kind = ServiceKind::ExternalName("web.app.svc.cluster.local".into());
        mesh.service("app/one", kind, &[("http", port)], &[], |_| {});
        mesh.virtual_service("app/web", &["web"], |service| service.http = vec![route(destination("one", Some(80)))]);
        assert_eq!(mesh.reason("app/client", "10.96.0.1:80", http("web")), reason, "{port}");
    }
}

#[test]
fn ignored_routes_of_the_gateway_api_do_not_count_towards_the_limit() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/api", (8080, "HTTP"), |_| {});
    let http_route = |number: u32, rules| {
        Fact::HTTPRoute(GatewayRoute {
            key: key(&format!("app/route-{number}")),
            created: Timestamp(number),
            parents: vec![RouteParent { kind: RouteParentKind::ServiceEntry, key: key("app/api"), port: None }],
            gateways: Vec::new(),
            hostnames: Vec::new(),
            manager: None,
            rules: GatewayRouteRules::Http(rules),
        })
    };
    for number in 0..256 {
        mesh.upsert(http_route(number, Vec::new()));
    }
    assert_eq!(mesh.reason("app/client", "192.0.2.7:8080", http("api.ext")), Reason::HostBalanced);
    // This route has no backend, so the proxy answers the request itself.
    mesh.upsert(http_route(256, vec![GatewayHttpRule::default()]));
    assert_eq!(mesh.reason("app/client", "192.0.2.7:8080", http("api.ext")), Reason::AnsweredByRoute);
}

/// Istio applies a route of the Gateway API to a ServiceEntry only if the ServiceEntry has at least one exact host
/// (`separateVSHostsAndServices`). The route then applies to the ServiceEntry's wildcard hosts too.
#[test]
fn routes_of_the_gateway_api_apply_to_exact_hosts() {
    for (hosts, applies) in
        [(&["api.ext"][..], true), (&["*.ext"], false), (&["*.ext", "other.com"], true), (&["*.ext", "*.com"], false)]
    {
        let mut mesh = Mesh::strict();
        mesh.service_entry("app/api", (8080, "HTTP"), |entry| {
            entry.hosts = hosts.iter().map(|host| (*host).into()).collect();
        });
        let reason = |mesh: &Mesh| mesh.reason("app/client", "192.0.2.7:8080", http("api.ext"));
        assert_eq!(reason(&mesh), Reason::HostBalanced);
        let parent = RouteParent { kind: RouteParentKind::ServiceEntry, key: key("app/api"), port: None };
        mesh.upsert(Fact::HTTPRoute(GatewayRoute {
            key: key("app/route"),
            created: Timestamp(9),
            parents: vec![parent],
            gateways: Vec::new(),
            hostnames: Vec::new(),
            manager: None,
            rules: GatewayRouteRules::Http(vec![GatewayHttpRule::default()]),
        }));
        // The route has no backend. If the route applies, the proxy answers the request itself, and the reason changes.
        assert_eq!(reason(&mesh) != Reason::HostBalanced, applies, "{hosts:?}");
    }
}
