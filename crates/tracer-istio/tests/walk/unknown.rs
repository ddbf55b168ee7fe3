//! Calls and objects with unknown parts: `walk` returns every possible outcome.

use crate::mesh::{Mesh, app_label, call, config_map, destination, http, key, route, tls};
use std::collections::BTreeSet;
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Reason;
use tracer_istio::walk::explain;
use tracer_istio::walk::outcome::{Caveat, ClientBytes, Component, MaybeKnown};

fn reasons(mesh: &Mesh, to: &str, sends: ClientBytes) -> BTreeSet<&'static str> {
    mesh.walk("app/client", to, sends).iter().map(|outcome| outcome.reason.code()).collect()
}

#[test]
fn returns_every_outcome_for_unknown_first_bytes() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("x", 9300), ("http", 9200)], &["app/db-0"]);
    assert_eq!(
        reasons(&mesh, "10.0.0.2:9300", ClientBytes::Unknown),
        ["any-host", "headless-tcp", "server-first-stall"].into()
    );
    let expected = ["host-matched", "plaintext-to-strict", "server-first-stall", "tls-without-mesh-certificate"];
    assert_eq!(reasons(&mesh, "10.0.0.2:9200", ClientBytes::Unknown), expected.into());
    mesh.registry_only();
    assert_eq!(reasons(&mesh, "10.0.0.2:7777", ClientBytes::Unknown), ["blackhole"].into());
}

#[test]
fn names_the_assumed_first_bytes_of_each_outcome() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("http", 9200)], &["app/db-0"]);
    for to in ["10.0.0.2:9200", "10.0.0.2:7777", "10.0.0.1:80"] {
        let outcomes = mesh.walk("app/client", to, ClientBytes::Unknown);
        assert!(outcomes.iter().all(|outcome| outcome.sends != ClientBytes::Unknown), "{to}");
    }
}

#[test]
fn tries_every_relevant_host() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("http", 9200)], &["app/db-0"]);
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9200)], &["app/db-0"]);
    mesh.virtual_service("app/web", &["web", "web.example.com"], |service| {
        service.http = vec![route(destination("web", None))];
    });
    let unread = ClientBytes::Http { http2: false, host: MaybeKnown::Unknown };
    let outcomes = mesh.walk("app/client", "10.0.0.2:9200", unread);
    let hosts: BTreeSet<String> = outcomes
        .iter()
        .filter_map(|outcome| match &outcome.sends {
            ClientBytes::Http { host: MaybeKnown::Known(Some(host)), .. } => Some(host.to_string()),
            _ => None,
        })
        .collect();
    for host in ["10.0.0.2", "db.app.svc.cluster.local", "web.app.svc.cluster.local", "web.example.com"] {
        assert!(hosts.contains(host), "{host} is not in {hosts:?}");
    }
    let reasons: BTreeSet<_> = outcomes.iter().map(|outcome| outcome.reason.code()).collect();
    assert_eq!(reasons, ["host-balanced", "host-matched", "plaintext-to-strict"].into());
}

#[test]
fn tries_every_relevant_sni() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/tls", (8443, "TLS"), |_| {});
    let unread = ClientBytes::Tls { sni: MaybeKnown::Unknown, alpn: smallvec::SmallVec::new() };
    assert_eq!(
        reasons(&mesh, "10.0.0.2:8443", unread),
        ["service-entry-takeover", "tls-without-mesh-certificate"].into()
    );
}

#[test]
fn explains_each_step_by_an_object() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("http", 9200)], &["app/db-0"]);
    let call = call("app/client", "10.0.0.2:9200", http("10.0.0.2"));
    let explained = explain(&mesh.index, &call, Ktime(2));
    let mut walked = mesh.walk("app/client", "10.0.0.2:9200", http("10.0.0.2"));
    assert!(walked.iter().all(|outcome| outcome.steps.is_empty()));
    for (outcome, explained) in walked.iter_mut().zip(&explained) {
        outcome.steps.clone_from(&explained.steps);
    }
    assert_eq!(walked, explained);
    let steps: Vec<_> = explained[0].steps.iter().map(|step| (step.at, step.because.as_str())).collect();
    assert_eq!(
        steps,
        [
            (Component::Source, "capture rules of Pod app/client"),
            (Component::SourceProxy, "HTTP port 9200 of Service app/db"),
            (Component::SourceProxy, "ALLOW_ANY (mesh config)"),
            (Component::DestinationProxy, "PeerAuthentication istio-system/default"),
        ]
    );
    assert_eq!(explained[0].reason, Reason::PlaintextToStrict);
}

/// Several ServiceEntries can share a listener. In the output of `explain`, the listener's step names the ServiceEntry
/// whose range contains the called address.
#[test]
fn explains_a_listener_by_the_service_entry_for_the_address() {
    let mut mesh = Mesh::strict();
    for (name, range) in [("app/one", "192.0.2.0/24"), ("app/two", "198.51.100.0/24")] {
        mesh.service_entry(name, (7000, "TCP"), |entry| entry.addresses = vec![range.parse().expect("a range")]);
    }
    for (to, expected) in [("192.0.2.7:7000", "app/one"), ("198.51.100.7:7000", "app/two")] {
        let call = call("app/client", to, ClientBytes::Other);
        let step = &explain(&mesh.index, &call, Ktime(2))[0].steps[1];
        assert_eq!((&*step.because, step.at), (&*format!("ServiceEntry {expected}"), Component::SourceProxy));
    }
}

fn unread(object: &str, field: &str) -> UnreadObject {
    let value = UnreadValue { field: field.into(), value: "NEW".into(), why: "is none of the known ones".into() };
    UnreadObject { object: object.into(), values: vec![value], ..UnreadObject::default() }
}

impl Mesh {
    fn upsert_partly(&mut self, fact: Fact, object: &str, field: &str) -> &mut Self {
        self.index.apply(Ktime(1), &Delta::UpsertPartly(Box::new(fact), unread(object, field)));
        self
    }

    fn upsert_policy_partly(&mut self, app: Option<&str>, mode: MtlsMode, ports: &[(u16, MtlsMode)], field: &str) {
        let policy = PeerAuthentication {
            key: key("app/new"),
            manager: None,
            created: Timestamp(9),
            selector: app.map(app_label),
            mode,
            port_level: ports.to_vec(),
        };
        self.upsert_partly(Fact::PeerAuthentication(policy), "PeerAuthentication app/new", field);
    }

    /// Returns the reason and the security of each possible outcome, and the unread fields that the caveats name.
    fn possible_results(&self, from: &str, to: &str, sends: ClientBytes) -> (BTreeSet<String>, BTreeSet<String>) {
        let outcomes = self.walk(from, to, sends);
        let ends = outcomes.iter().map(|outcome| format!("{} {:?}", outcome.reason, outcome.security));
        let caveats = outcomes.iter().flat_map(|outcome| &outcome.caveats);
        let fields = caveats.filter_map(|caveat| match caveat {
            Caveat::Unread { object, value } => Some(format!("{object}: {}", value.field)),
            _ => None,
        });
        (ends.collect(), fields.collect())
    }

    #[track_caller]
    fn assert_results(&self, (from, to, sends): (&str, &str, ClientBytes), ends: &[&str], fields: &[&str]) {
        let owned = |of: &[&str]| of.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
        assert_eq!(self.possible_results(from, to, sends), (owned(ends), owned(fields)), "{from} -> {to}");
    }
}

#[test]
fn returns_both_outcomes_for_an_unknown_outbound_policy() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000), ("http", 9200)], &["app/db-0"]);
    let config = MeshConfig { outbound: OutboundPolicy::Unknown, auto_mtls: false, ..MeshConfig::default() };
    mesh.upsert_partly(config_map("default", config), "ConfigMap istio-system/istio", "outboundTrafficPolicy.mode");
    let field = &["ConfigMap istio-system/istio: outboundTrafficPolicy.mode"];
    mesh.assert_results(
        ("app/client", "10.0.0.9:7000", ClientBytes::Other),
        &["passthrough None", "blackhole Unknown"],
        field,
    );
    let unknown_host = ("app/client", "10.0.0.9:9200", http("x"));
    mesh.assert_results(unknown_host, &["passthrough None", "no-virtual-host Unknown"], field);
    // Only the outbound policy is unknown. The other fields of the mesh configuration still apply: automatic mTLS is
    // off, so the proxy sends plaintext.
    mesh.assert_results(("app/client", "10.0.0.2:9000", ClientBytes::Other), &["plaintext-to-strict None"], &[]);
    mesh.assert_results(("legacy/plain", "10.0.0.2:7000", ClientBytes::Other), &["plaintext-to-strict None"], &[]);
}

#[test]
fn limits_an_unknown_outbound_policy_to_the_workloads_of_its_sidecar() {
    let mut mesh = Mesh::strict();
    mesh.pod("other/client", "10.0.0.3");
    let sidecar = Sidecar {
        key: key("app/default"),
        manager: None,
        created: Timestamp(9),
        workload_selector: None,
        ingress: Vec::new(),
        inbound_pools: Vec::new(),
        egress: Vec::new(),
        outbound: Some(OutboundPolicy::Unknown),
    };
    mesh.upsert_partly(Fact::Sidecar(sidecar), "Sidecar app/default", "spec.outboundTrafficPolicy.mode");
    let field = &["Sidecar app/default: spec.outboundTrafficPolicy.mode"];
    mesh.assert_results(
        ("app/client", "10.0.0.9:7000", ClientBytes::Other),
        &["passthrough None", "blackhole Unknown"],
        field,
    );
    mesh.assert_results(("other/client", "10.0.0.9:7000", ClientBytes::Other), &["passthrough None"], &[]);
}

#[test]
fn assumes_one_mode_of_a_namespace_for_client_and_server() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    mesh.cluster_ip("app/vip", "10.96.0.1", &[("tcp", 9001)], &["app/db-0"]);
    mesh.upsert_policy_partly(None, MtlsMode::Unknown, &[], "spec.mtls.mode");
    let field = &["PeerAuthentication app/new: spec.mtls.mode"];
    // The namespace's mTLS mode is unknown, so the simulation tries each mode. It always assumes the same mode for the
    // client and the server. For example, with DISABLE, the client sends plaintext, and the server accepts plaintext.
    // The two sides always agree, so the call works with every mode.
    let both = ["headless-tcp MutualTls", "headless-tcp None"];
    mesh.assert_results(("app/client", "10.0.0.2:9000", ClientBytes::Other), &both, field);
    let both = ["service-vip-tcp MutualTls", "service-vip-tcp None"];
    mesh.assert_results(("app/client", "10.96.0.1:9001", ClientBytes::Other), &both, field);
    let either = ["plaintext-to-strict None", "source-uncaptured None"];
    mesh.assert_results(("legacy/plain", "10.0.0.2:9000", http("x")), &either, field);
    mesh.pod("other/db-0", "10.0.0.3").headless("other/db", &[("tcp", 9000)], &["other/db-0"]);
    mesh.assert_results(("legacy/plain", "10.0.0.3:9000", http("x")), &["plaintext-to-strict None"], &[]);
}

#[test]
fn the_client_ignores_an_unknown_mode_of_the_servers_workload() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000), ("tcp-b", 9001)], &["app/db-0"]);
    mesh.upsert_policy_partly(
        Some("db"),
        MtlsMode::Unset,
        &[(9000, MtlsMode::Unknown)],
        "spec.portLevelMtls[9000].mode",
    );
    let field = &["PeerAuthentication app/new: spec.portLevelMtls[9000].mode"];
    let either = ["headless-tcp MutualTls", "mtls-not-terminated MutualTls"];
    mesh.assert_results(("app/client", "10.0.0.2:9000", ClientBytes::Other), &either, field);
    mesh.assert_results(("app/client", "10.0.0.2:9001", ClientBytes::Other), &["headless-tcp MutualTls"], &[]);
}

#[test]
fn returns_every_outcome_for_an_unknown_client_tls_mode() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    mesh.headless("app/other", &[("tcp", 9001)], &["app/db-0"]);
    let policy = TrafficPolicy { tls: Some(tls(ClientTlsMode::Unknown)), ..TrafficPolicy::default() };
    let rule = DestinationRule {
        key: key("app/rule"),
        manager: None,
        created: Timestamp(9),
        host: "db.app.svc.cluster.local".into(),
        export_to: None,
        workload_selector: None,
        traffic_policy: Some(policy),
        subsets: Vec::new(),
    };
    mesh.upsert_partly(Fact::DestinationRule(rule), "DestinationRule app/rule", "spec.trafficPolicy.tls.mode");
    let any = ["headless-tcp MutualTls", "plaintext-to-strict None", "tls-without-mesh-certificate Tls"];
    let field = &["DestinationRule app/rule: spec.trafficPolicy.tls.mode"];
    mesh.assert_results(("app/client", "10.0.0.2:9000", ClientBytes::Other), &any, field);
    mesh.assert_results(("app/client", "10.0.0.2:9001", ClientBytes::Other), &["headless-tcp MutualTls"], &[]);
}

#[test]
fn names_unread_values_of_all_relevant_objects() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]).headless("app/x", &[("tcp", 9001)], &["app/db-0"]);
    mesh.virtual_service("app/routes", &["db.app.svc.cluster.local"], |routes| {
        routes.tcp = vec![L4Route { matches: Vec::new(), route: vec![destination("db", Some(9000))] }];
    });
    mesh.service_entry("app/entry", (7070, "TCP"), |entry| {
        entry.addresses = vec!["10.9.0.1/32".parse().expect("a range")];
    });
    // Apply each object again, now with an unread value.
    for fact in mesh.facts.clone() {
        let object = format!("{:?} {}", fact.kind(), fact.key());
        mesh.upsert_partly(fact, &object, "spec.x");
    }
    let (_, fields) = mesh.possible_results("app/client", "10.0.0.2:9000", ClientBytes::Other);
    let expected = [
        "EndpointSlice app/db-slice",
        "PeerAuthentication istio-system/default",
        "Pod app/client",
        "Pod app/db-0",
        "Service app/db",
        "VirtualService app/routes",
    ];
    assert_eq!(fields, expected.map(|object| format!("{object}: spec.x")).into());
    let (_, fields) = mesh.possible_results("app/client", "10.9.0.1:7070", ClientBytes::Other);
    assert_eq!(fields, ["Pod app/client", "ServiceEntry app/entry"].map(|object| format!("{object}: spec.x")).into());
}

/// The index uses at most 256 routes per Service (`MAX_ROUTES_PER_PARENT`). Here, valid routes reach this limit. One
/// more route has an unread value, and comes after all valid routes in alphabetical order. A caveat must name this
/// route although it is beyond the limit.
#[test]
fn names_an_ignored_route_beside_many_valid_routes() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000), ("http", 9200)], &["app/db-0"]);
    let http_route = |name: &str, rules| {
        Fact::HTTPRoute(GatewayRoute {
            key: key(name),
            created: Timestamp(9),
            parents: vec![RouteParent { kind: RouteParentKind::Service, key: key("app/db"), port: None }],
            gateways: Vec::new(),
            hostnames: Vec::new(),
            manager: None,
            rules: GatewayRouteRules::Http(rules),
        })
    };
    for number in 0..256 {
        mesh.upsert(http_route(&format!("app/a-{number}"), vec![GatewayHttpRule::default()]));
    }
    mesh.upsert_partly(http_route("app/ignored", Vec::new()), "HTTPRoute app/ignored", "spec.rules");
    let outcomes = mesh.walk("app/client", "10.0.0.2:9000", ClientBytes::Other);
    let caveats: Vec<_> = outcomes.iter().flat_map(|outcome| &outcome.caveats).map(ToString::to_string).collect();
    assert!(caveats.len() == 1 && caveats[0].starts_with("HTTPRoute app/ignored: spec.rules"), "{caveats:?}");
}

#[test]
fn removes_unread_values_with_the_next_version_of_an_object() {
    let fact = || Box::new(config_map("default", MeshConfig::default()));
    let partly = Delta::UpsertPartly(fact(), unread("ConfigMap istio-system/istio", "trustDomain"));
    let whole = Delta::Upsert(fact());
    let gone = Delta::Remove(Kind::MeshConfig, fact().key());
    let mut index = Index::new();
    for (delta, values) in [(&partly, 1), (&whole, 0), (&partly, 1), (&gone, 0)] {
        let generation = index.generation();
        assert!(!index.is_applied(delta), "{delta:?}");
        index.apply(Ktime(1), delta);
        assert!(index.is_applied(delta) && index.generation() > generation, "{delta:?}");
        assert_eq!(index.unread_objects(Kind::MeshConfig).len(), values, "{delta:?}");
        let generation = index.generation();
        index.apply(Ktime(1), delta);
        assert_eq!(index.generation(), generation, "the same delta has no second effect: {delta:?}");
    }
}

#[test]
fn proposes_no_fix_that_changes_a_partly_read_object() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    let rule = DestinationRule {
        key: key("app/rule"),
        manager: None,
        created: Timestamp(9),
        host: "db.app.svc.cluster.local".into(),
        export_to: None,
        workload_selector: None,
        traffic_policy: Some(TrafficPolicy { tls: Some(tls(ClientTlsMode::Disable)), ..TrafficPolicy::default() }),
        subsets: Vec::new(),
    };
    let (from, to) = ("app/client", "10.0.0.2:9000");
    mesh.upsert(Fact::DestinationRule(rule.clone()));
    assert!(crate::fix::fix_call(&mut mesh, from, to, ClientBytes::Other).is_some(), "the rule can be corrected");
    mesh.upsert_partly(Fact::DestinationRule(rule), "DestinationRule app/rule", "spec.subsets");
    assert_eq!(crate::fix::fix_call(&mut mesh, from, to, ClientBytes::Other), None);
}

/// If a pod's revision has no mesh configuration, the simulation uses the configuration of the default revision, with a
/// caveat. But the outbound policy counts as unknown, so a call to an undeclared port may pass through or be blocked.
#[test]
fn names_a_revision_without_mesh_configuration() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/canary-0", "10.0.0.8", |pod| {
        if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
            proxy.revision = Some("canary".into());
        }
    });
    let caveats = |mesh: &Mesh| {
        let outcomes = mesh.walk("app/canary-0", "10.0.0.2:9000", ClientBytes::Other);
        let caveats: BTreeSet<_> =
            outcomes.iter().flat_map(|outcome| &outcome.caveats).map(ToString::to_string).collect();
        caveats.iter().filter(|caveat| caveat.contains("revision canary")).count()
    };
    let reasons = |mesh: &Mesh| {
        let outcomes = mesh.walk("app/canary-0", "10.0.0.9:7000", ClientBytes::Other);
        outcomes.iter().map(|outcome| outcome.reason).collect::<Vec<_>>()
    };
    assert_eq!((caveats(&mesh), reasons(&mesh)), (1, vec![Reason::Passthrough, Reason::Blackhole]));
    mesh.upsert(config_map("canary", MeshConfig::default()));
    assert_eq!((caveats(&mesh), reasons(&mesh)), (0, vec![Reason::Passthrough]));
}

#[test]
fn names_a_kind_that_may_not_be_read_until_it_is_listed() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9200)], &["app/db-0"]);
    for kind in [Kind::BackendTLSPolicy, Kind::TrafficExtension] {
        mesh.index.apply(Ktime(1), &Delta::Withheld(kind));
        let is_named = |mesh: &Mesh, from: &str, to: &str| {
            let outcome = mesh.walk_one(from, to, http("web"));
            outcome.caveats.iter().any(|caveat| caveat.to_string().contains(kind.name()))
        };
        assert!(is_named(&mesh, "app/client", "10.96.0.1:9200"), "{kind:?}");
        assert_eq!(mesh.reason("app/client", "10.96.0.1:9200", http("web")), Reason::ServiceVip);
        assert!(!is_named(&mesh, "legacy/plain", "192.0.2.7:9200"), "{kind:?}");
        mesh.index.apply(Ktime(1), &Delta::Synced(kind));
        assert!(!is_named(&mesh, "app/client", "10.96.0.1:9200"), "{kind:?}");
    }
}
