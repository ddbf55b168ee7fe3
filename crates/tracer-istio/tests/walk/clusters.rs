//! Steps S5 and S6 of `docs/classification.md`: the endpoints of an Envoy cluster, and the TLS settings of the client's
//! proxy.

use crate::mesh::{Mesh, TestPort, addr, app_label, client_hello, destination, http, key, route, tls};
use std::sync::Arc;
use tracer_istio::mesh::facts::*;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::verdict::{Cause, Reason, Security};
use tracer_istio::walk::outcome::{ClientBytes, Hop, HopBytes, HopTarget, MaybeKnown};

#[track_caller]
fn hop(mesh: &Mesh, to: &str, sends: ClientBytes) -> Hop {
    mesh.walk_one("app/client", to, sends).path.hop.expect("a hop")
}

fn endpoint(address: &str) -> Endpoint {
    let address: std::net::SocketAddr = address.parse().expect("an address and a port");
    Endpoint::new(address.ip(), address.port())
}

#[test]
fn does_not_guess_the_address_of_a_foreign_host() {
    let mut mesh = Mesh::strict();
    mesh.change_config(|config| config.outbound = OutboundPolicy::AllowAnyDynamicDns);
    for kind in [Kind::Pod, Kind::Service, Kind::Node] {
        mesh.index.apply(Ktime(1), &Delta::Synced(kind));
    }
    let reasons = |to| {
        let outcomes = mesh.walk("app/client", to, http("api.example.com:9000"));
        assert!(outcomes.iter().all(|outcome| outcome.caveats.len() == 1), "{outcomes:?}");
        outcomes.iter().map(|outcome| outcome.reason).collect::<Vec<_>>()
    };
    assert_eq!(reasons("10.0.0.2:9000"), [Reason::Passthrough, Reason::PlaintextToStrict, Reason::NoHealthyUpstream]);
    assert_eq!(reasons("203.0.113.7:9000"), [Reason::Passthrough]);
    assert_eq!(hop(&mesh, "203.0.113.7:9000", http("api.example.com")).to, HopTarget::Unknown);
}

#[test]
fn resolves_the_host_of_an_external_name() {
    let mut mesh = Mesh::strict();
    mesh.change_config(|config| config.outbound = OutboundPolicy::AllowAnyDynamicDns);
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    for (name, target) in [("app/alias", "db.app.svc.cluster.local"), ("app/circle", "circle.app.svc.cluster.local")] {
        mesh.service::<TestPort>(name, ServiceKind::ExternalName(target.into()), &[], &[], |_| {});
    }
    assert_eq!(hop(&mesh, "203.0.113.7:81", http("alias:82")).to, HopTarget::OriginalDst(endpoint("10.0.0.2:82")));
    let circle = http("circle.app.svc.cluster.local");
    assert_eq!(mesh.reason("app/client", "203.0.113.7:81", circle), Reason::NoHealthyUpstream);
}

#[test]
fn sends_the_sni_of_the_chosen_service() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000), ("x", 9300)], &["app/db-0"]);
    let sni = |port: u16| format!("outbound_.{port}_._.db.app.svc.cluster.local").into();
    assert_eq!(
        hop(&mesh, "10.0.0.2:9000", ClientBytes::Other).begins,
        HopBytes::MeshTls { sni: sni(9000), http: false }
    );
    assert_eq!(hop(&mesh, "10.0.0.2:9300", http("x")).begins, HopBytes::MeshTls { sni: sni(9300), http: true });
    mesh.destination_rule_with("app/db", "db", |rule| {
        let named = ClientTls { sni: Some("own.example".into()), ..tls(ClientTlsMode::IstioMutual) };
        rule.traffic_policy = Some(TrafficPolicy { tls: Some(named), ..TrafficPolicy::default() });
    });
    let own = HopBytes::MeshTls { sni: "own.example".into(), http: false };
    assert_eq!(hop(&mesh, "10.0.0.2:9000", ClientBytes::Other).begins, own);
}

#[test]
fn sends_plaintext_if_one_headless_endpoint_lacks_the_label() {
    let mut mesh = Mesh::strict();
    mesh.plain_pod("app/old-0", "10.0.0.5");
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0", "app/old-0"]);
    let (reason, causes) = mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!((reason, causes), (Reason::PlaintextToStrict, vec![Cause::MixedHeadlessEndpoints]));

    // The pod without a sidecar is an endpoint only for the port `tcp-b`, so clients still use mTLS for `tcp-a`.
    let slice = |name: &str, endpoint, ports: &[TestPort]| {
        Fact::EndpointSlice(EndpointSlice {
            key: key(name),
            service: Some("two".into()),
            endpoints: [endpoint].into(),
            ports: ports
                .iter()
                .map(|p| SlicePort { name: p.0.into(), port: Some(p.2), transport: Transport::Tcp })
                .collect(),
        })
    };
    mesh.headless("app/two", &[("tcp-a", 5672), ("tcp-b", 15672)], &[]);
    let (labelled, plain) = (mesh.endpoint("app/db-0"), mesh.endpoint("app/old-0"));
    mesh.upsert(slice("app/two-1", labelled, &[TestPort("tcp-a", 5672, 5672), TestPort("tcp-b", 15672, 15672)]));
    mesh.upsert(slice("app/two-2", plain, &[TestPort("tcp-b", 15672, 15672)]));
    assert_eq!(mesh.reason("app/client", "10.0.0.2:5672", ClientBytes::Other), Reason::HeadlessTcp);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:15672", ClientBytes::Other), Reason::PlaintextToStrict);
}

#[test]
fn decides_by_the_tls_mode_label_and_not_by_the_sidecar() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/a-0", "10.0.0.5", |pod| pod.tls_mode_istio = false).headless(
        "app/a",
        &[("tcp", 9000)],
        &["app/a-0"],
    );
    assert_eq!(mesh.reason("app/client", "10.0.0.5:9000", ClientBytes::Other), Reason::PlaintextToStrict);
    mesh.pod_with("app/b-0", "10.0.0.6", |pod| pod.enrolment = Enrolment::None.into()).headless(
        "app/b",
        &[("tcp", 9000)],
        &["app/b-0"],
    );
    let (reason, causes) = mesh.causes("app/client", "10.0.0.6:9000", ClientBytes::Other);
    assert_eq!((reason, causes), (Reason::MtlsNotTerminated, vec![Cause::LabelWithoutSidecar]));
}

#[test]
fn considers_unready_endpoints_and_addresses_without_pods() {
    let mut mesh = Mesh::strict();
    mesh.plain_pod("app/old-0", "10.0.0.5");
    let ports = [TestPort("tcp", 9000, 9000)];
    let mut unready = mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]).endpoint("app/old-0");
    unready.ready = false;
    let own = mesh.endpoint("app/db-0");
    let without_pod = SliceEndpoint { pod: None, address: "10.1.1.1".parse().unwrap(), ..own.clone() };
    for other in [unready, without_pod] {
        mesh.endpoint_slice("app/db", vec![own.clone(), other], &ports);
        assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::PlaintextToStrict);
    }
    // If an endpoint names a pod that is missing from the facts, the simulation ignores this endpoint. The only other
    // endpoint has a sidecar, so the client uses mTLS.
    let unknown_pod = SliceEndpoint { pod: Some("new-0".into()), address: "10.1.1.2".parse().unwrap(), ..own.clone() };
    mesh.endpoint_slice("app/db", vec![own, unknown_pod], &ports);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::HeadlessTcp);
}

#[test]
fn returns_both_outcomes_for_a_pod_address_without_target_ref() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &[]);
    let nameless = SliceEndpoint { pod: None, ..mesh.endpoint("app/db-0") };
    mesh.endpoint_slice("app/db", vec![nameless], &[TestPort("tcp", 9000, 9000)]);
    let reasons: Vec<_> =
        mesh.walk("app/client", "10.0.0.2:9000", ClientBytes::Other).iter().map(|o| o.reason).collect();
    assert_eq!(reasons, [Reason::HeadlessTcp, Reason::PlaintextToStrict]);
}

#[test]
fn keeps_the_reason_if_the_destination_accepts_plaintext() {
    let mut mesh = Mesh::strict();
    mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    mesh.plain_pod("app/old-0", "10.0.0.5").headless("app/db", &[("x", 9300)], &["app/db-0", "app/old-0"]);
    assert_eq!(mesh.security("app/client", "10.0.0.2:9300", http("x")), (Reason::AnyHost, Security::None));
    assert_eq!(
        mesh.security("app/client", "10.0.0.2:9300", client_hello("x")),
        (Reason::HeadlessTcp, Security::AppTls)
    );
}

#[test]
fn considers_only_the_namespace_mode_for_headless_services() {
    for (namespace, workload, expected) in [
        (MtlsMode::Disable, MtlsMode::Strict, (Reason::PlaintextToStrict, vec![Cause::WorkloadPolicyIgnoredByClient])),
        (MtlsMode::Strict, MtlsMode::Disable, (Reason::MtlsNotTerminated, vec![Cause::WorkloadPolicyIgnoredByClient])),
        (MtlsMode::Permissive, MtlsMode::Strict, (Reason::HeadlessTcp, vec![])),
    ] {
        let mut mesh = Mesh::strict();
        mesh.mtls_mode("app", namespace).peer_authentication("app/own", Some("db"), workload, &[]);
        mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
        assert_eq!(
            mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other),
            expected,
            "{namespace:?} {workload:?}"
        );
    }
}

#[test]
fn disables_mtls_per_endpoint_of_a_balanced_cluster() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/db", "10.96.0.1", &[("tcp", 9000)], &["app/db-0"]);
    assert_eq!(
        mesh.security("app/client", "10.96.0.1:9000", ClientBytes::Other),
        (Reason::ServiceVipTcp, Security::MutualTls)
    );
    mesh.peer_authentication("app/own", Some("db"), MtlsMode::Disable, &[]);
    assert_eq!(
        mesh.security("app/client", "10.96.0.1:9000", ClientBytes::Other),
        (Reason::ServiceVipTcp, Security::None)
    );
    mesh.peer_authentication("app/own", Some("db"), MtlsMode::Strict, &[(9000, MtlsMode::Disable)]);
    assert_eq!(
        mesh.security("app/client", "10.96.0.1:9000", ClientBytes::Other),
        (Reason::ServiceVipTcp, Security::None)
    );
    mesh.peer_authentication("app/own", Some("db"), MtlsMode::Strict, &[]).mtls_mode("app", MtlsMode::Disable);
    assert_eq!(
        mesh.causes("app/client", "10.96.0.1:9000", ClientBytes::Other),
        (Reason::PlaintextToStrict, vec![Cause::WorkloadPolicyIgnoredByClient])
    );
}

#[test]
fn returns_an_outcome_per_kind_of_endpoint() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/db-1", "10.0.0.3", |pod| pod.tls_mode_istio = false);
    mesh.cluster_ip("app/db", "10.96.0.1", &[("tcp", 9000)], &["app/db-0", "app/db-1"]);
    let outcomes = mesh.walk("app/client", "10.96.0.1:9000", ClientBytes::Other);
    let results: Vec<_> = outcomes.iter().map(|o| (o.reason, o.causes.first().copied())).collect();
    assert_eq!(
        results,
        [(Reason::ServiceVipTcp, None), (Reason::PlaintextToStrict, Some(Cause::EndpointWithoutLabel))]
    );
    let at = |n: usize| match &outcomes[n].path.hop.as_ref().expect("a hop").to {
        HopTarget::OneOf(at) => at.iter().map(|e| e.ip.to_string()).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!((at(0), at(1)), (vec!["10.0.0.2".into()], vec!["10.0.0.3".into()]));
}

#[test]
fn answers_503_without_ready_endpoints() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/db", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    let mut unready = mesh.endpoint("app/db-0");
    unready.ready = false;
    mesh.endpoint_slice("app/db", vec![unready], &[TestPort("http", 80, 80)]);
    let outcome = mesh.walk_one("app/client", "10.96.0.1:80", http("db"));
    assert_eq!((outcome.reason, outcome.path.proxy_answers), (Reason::NoHealthyUpstream, Some(503)));
}

#[test]
fn prefers_the_mode_of_a_destination_rule_to_auto_mtls() {
    for (mode, expected) in [
        (ClientTlsMode::Disable, (Reason::PlaintextToStrict, Security::None)),
        (ClientTlsMode::Simple, (Reason::TlsWithoutMeshCertificate, Security::Tls)),
        (ClientTlsMode::Mutual, (Reason::TlsWithoutMeshCertificate, Security::Tls)),
        (ClientTlsMode::IstioMutual, (Reason::HeadlessTcp, Security::MutualTls)),
    ] {
        let mut mesh = Mesh::strict();
        mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]).destination_rule(
            "app/db",
            "db.app.svc.cluster.local",
            mode,
        );
        assert_eq!(mesh.security("app/client", "10.0.0.2:9000", ClientBytes::Other), expected, "{mode:?}");
    }
}

#[test]
fn replaces_all_host_settings_by_port_settings() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000), ("tcp-b", 9001)], &["app/db-0"]);
    mesh.destination_rule_with("app/db", "db", |rule| {
        let disabled = TrafficPolicy { tls: Some(tls(ClientTlsMode::Disable)), ..TrafficPolicy::default() };
        rule.traffic_policy = Some(TrafficPolicy { port_level: vec![(9000, TrafficPolicy::default())], ..disabled });
    });
    assert_eq!(
        mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other),
        Reason::HeadlessTcp,
        "the port settings have no TLS mode, so auto-mTLS applies"
    );
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9001", ClientBytes::Other), Reason::PlaintextToStrict);
}

#[test]
fn keeps_the_address_for_load_balancer_passthrough() {
    let mut mesh = Mesh::strict();
    mesh.pod("app/other-0", "10.0.0.3").cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    mesh.destination_rule_with("app/web", "web", |rule| {
        rule.traffic_policy = Some(TrafficPolicy { passthrough: Some(true), ..TrafficPolicy::default() });
    });
    let outcome = mesh.walk_one("app/client", "10.0.0.3:80", http("web"));
    assert_eq!(outcome.reason, Reason::HostMatched, "a pod outside the Service gets the request");
    assert!(
        matches!(outcome.path.hop.expect("a hop").to, HopTarget::OriginalDst(at) if at.to_string() == "10.0.0.3:80")
    );
}

#[test]
fn sends_plaintext_without_auto_mtls() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]).change_config(|config| config.auto_mtls = false);
    assert_eq!(mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other).1, [Cause::AutoMtlsOff]);
    mesh.destination_rule("app/db", "db", ClientTlsMode::IstioMutual);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::HeadlessTcp);
}

#[test]
fn requires_an_identity_of_the_chosen_service() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/other-0", "10.0.0.3", |pod| Arc::make_mut(&mut pod.template).service_account = "other".into());
    mesh.headless("app/db", &[("http", 9200)], &["app/db-0"]);
    let to_other = |mesh: &Mesh| mesh.reason("app/client", "10.0.0.3:9200", http("db"));
    assert_eq!(to_other(&mesh), Reason::IdentityMismatch);
    // No proxy captures connections to an excluded port, so there is no certificate to check.
    mesh.change_capture("app/other-0", |capture| capture.exclude_inbound_ports.push(9200));
    assert_eq!(to_other(&mesh), Reason::MtlsNotTerminated);
    mesh.change_capture("app/other-0", |capture| capture.exclude_inbound_ports.clear());
    // `subjectAltNames` of a DestinationRule replace the identities of the endpoints.
    mesh.destination_rule_with("app/db", "db", |rule| {
        let names = vec!["spiffe://cluster.local/ns/app/sa/other".into()];
        let named = ClientTls { subject_alt_names: names, ..tls(ClientTlsMode::IstioMutual) };
        rule.traffic_policy = Some(TrafficPolicy { tls: Some(named), ..TrafficPolicy::default() });
    });
    assert_eq!(to_other(&mesh), Reason::HostMatched);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9200", http("db")), Reason::IdentityMismatch);
}

/// Two checks would fail here. First, the destination's certificate has the wrong identity. Second, the destination
/// expects HTTP on port 9001, but the payload is not HTTP.
#[test]
fn checks_the_identity_before_the_payload() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/other-0", "10.0.0.3", |pod| Arc::make_mut(&mut pod.template).service_account = "other".into());
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9000)], &["app/other-0"]);
    mesh.service_entry("app/none", (9001, "TCP"), |entry| {
        (entry.resolution, entry.location) = (ServiceEntryResolution::None, ServiceEntryLocation::MeshInternal);
        entry.subject_alt_names = vec!["spiffe://cluster.local/ns/app/sa/default".into()];
        entry.endpoints.clear();
    });
    mesh.cluster_ip("app/web2", "10.96.0.2", &[("http", 9001)], &["app/other-0"]);
    mesh.destination_rule("app/none", "none.ext", ClientTlsMode::IstioMutual);
    assert_eq!(mesh.reason("app/client", "10.0.0.3:9001", ClientBytes::Other), Reason::IdentityMismatch);
}

#[test]
fn selects_the_endpoints_of_a_subset_by_label() {
    let mut mesh = Mesh::strict();
    mesh.pod("app/green-0", "10.0.0.3").cluster_ip(
        "app/web",
        "10.96.0.1",
        &[("http", 80)],
        &["app/db-0", "app/green-0"],
    );
    mesh.destination_rule_with("app/web", "web", |rule| {
        rule.subsets = vec![Subset { name: "green".into(), labels: app_label("green"), traffic_policy: None }];
    });
    mesh.virtual_service("app/web", &["web"], |service| {
        let destination = RouteDestination { subset: Some("green".into()), ..destination("web", None) };
        service.http = vec![route(destination)];
    });
    let hop = hop(&mesh, "10.96.0.1:80", http("web"));
    assert!(matches!(&hop.to, HopTarget::OneOf(at) if at.len() == 1 && at[0].ip.to_string() == "10.0.0.3"), "{hop:?}");
    let sni = "outbound_.80_.green_.web.app.svc.cluster.local".into();
    assert_eq!(hop.begins, HopBytes::MeshTls { sni, http: true });
}

/// A gateway sends the name of the chosen Envoy cluster as the SNI. Here, this name contains the subset `green`.
#[test]
fn keeps_the_subset_in_the_sni_of_a_gateway() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/gateway", "10.0.0.7", |pod| pod.enrolment = Enrolment::Gateway.into());
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    let sni = "outbound_.80_.green_.web.app.svc.cluster.local";
    let sends = ClientBytes::Tls { sni: MaybeKnown::Known(Some(sni.into())), alpn: ["istio-http/1.1".into()].into() };
    let hop = mesh.walk_one("app/gateway", "10.0.0.2:80", sends).path.hop.expect("a hop");
    assert!(matches!(&hop.begins, HopBytes::MeshTls { sni: sent, .. } if **sent == *sni), "{hop:?}");
}

/// A DestinationRule has a traffic policy for the whole host, and can have another one for each subset. A setting in
/// the host's policy applies only if the subset's policy lacks this setting. If the subset's policy has
/// `portLevelSettings` for the called port, the host's policy is ignored completely (`MergeSubsetTrafficPolicy` in
/// istiod).
#[test]
fn settings_of_a_subset_replace_those_of_the_host() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    mesh.virtual_service("app/web", &["web"], |service| {
        let destination = RouteDestination { subset: Some("all".into()), ..destination("web", None) };
        service.http = vec![route(destination)];
    });
    let plaintext = || TrafficPolicy { tls: Some(tls(ClientTlsMode::Disable)), ..TrafficPolicy::default() };
    let balanced = || TrafficPolicy { passthrough: Some(false), ..TrafficPolicy::default() };
    let for_port = TrafficPolicy { port_level: vec![(80, balanced())], ..TrafficPolicy::default() };
    for (host, subset, expected) in [
        (plaintext(), balanced(), Reason::PlaintextToStrict),
        (plaintext(), for_port, Reason::ServiceVip),
        (TrafficPolicy { passthrough: Some(true), ..TrafficPolicy::default() }, balanced(), Reason::ServiceVip),
    ] {
        mesh.destination_rule_with("app/web", "web", |rule| {
            rule.traffic_policy = Some(host.clone());
            rule.subsets =
                vec![Subset { name: "all".into(), labels: Labels::default(), traffic_policy: Some(subset.clone()) }];
        });
        let outcome = mesh.walk_one("app/client", "10.96.0.1:80", http("web"));
        assert_eq!(outcome.reason, expected, "{host:?} {subset:?}");
        let hop = outcome.path.hop.expect("a hop");
        assert!(matches!(hop.to, HopTarget::OneOf(_)), "an endpoint is chosen: {hop:?}");
    }
}

#[test]
fn leaves_the_address_of_a_dns_service_entry_unknown() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/dns", (9000, "TCP"), |entry| {
        (entry.resolution, entry.endpoints) = (ServiceEntryResolution::Dns, Vec::new());
    });
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!(outcome.reason, Reason::ServiceEntryTakeover);
    assert_eq!(outcome.path.hop.expect("a hop").to, HopTarget::Unknown);
}

#[test]
fn passes_an_unknown_host_through_to_the_cluster_ip() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80, 8080)], &["app/db-0"]);
    let outcome = mesh.walk_one("app/client", "10.96.0.1:80", http("x"));
    assert_eq!((outcome.reason, &outcome.causes[..]), (Reason::PlaintextToStrict, &[Cause::HostUnknown][..]));
    assert!(
        matches!(outcome.path.hop.expect("a hop").to, HopTarget::OriginalDst(at) if at.to_string() == "10.96.0.1:80")
    );
}

#[test]
fn supports_endpoints_in_other_namespaces() {
    let mut mesh = Mesh::strict();
    mesh.plain_pod("data/db-0", "10.0.0.5");
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    let own = mesh.endpoint("app/db-0");
    let foreign = SliceEndpoint { pod: Some("data/db-0".into()), address: "10.0.0.5".parse().unwrap(), ..own.clone() };
    mesh.endpoint_slice("app/db", vec![own, foreign], &[TestPort("tcp", 9000, 9000)]);
    // The endpoint `data/db-0` counts, although it is outside the Service's namespace. This pod has no sidecar, so
    // clients send plaintext to all endpoints of the headless Service.
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::PlaintextToStrict);
}

/// If a ServiceEntry selects a pod, the proxy connects to the container port that has the same name as the
/// ServiceEntry's port. If the pod has no such container port, the proxy connects to the `targetPort` of the
/// ServiceEntry.
#[test]
fn finds_the_port_of_a_selected_pod_by_its_name() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/outside", (7000, "TCP"), |entry| {
        entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
        entry.endpoints = Vec::new();
        entry.workload_selector = Some(app_label("db"));
        entry.ports[0].target = Some(7001);
    });
    let endpoint = |mesh: &Mesh| match hop(mesh, "192.0.2.7:7000", ClientBytes::Other).to {
        HopTarget::OneOf(addresses) => addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
        to => panic!("{to:?}"),
    };
    assert_eq!(endpoint(&mesh), ["10.0.0.2:7001"]);
    let named = |name: &str, number, transport| NamedPort { name: name.into(), number, transport };
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
        let named_ports = [named("p", 7002, Transport::Udp), named("p", 7003, Transport::Tcp)].into();
        pod.template = Arc::new(PodTemplate { named_ports, ..PodTemplate::default() });
    });
    assert_eq!(endpoint(&mesh), ["10.0.0.2:7003"]);
}

/// Each item in the `endpoints` of a ServiceEntry has the fields of a WorkloadEntry. If the item has a service account
/// or the label `tlsMode: istio`, istiod assumes that the endpoint has a proxy (`getTLSModeFromWorkloadEntry`).
#[test]
fn listed_endpoints_can_have_a_proxy() {
    let tls_mode = || [("security.istio.io/tlsMode".into(), "istio".into())].into_iter().collect();
    for (service_account, labels, security) in [
        (None, Labels::default(), Security::None),
        (Some("vm".into()), Labels::default(), Security::MutualTls),
        (None, tls_mode(), Security::MutualTls),
    ] {
        for (resolution, address) in
            [(ServiceEntryResolution::Static, "10.9.9.9"), (ServiceEntryResolution::Dns, "vm.example.com")]
        {
            let mut mesh = Mesh::strict();
            mesh.service_entry("app/vm", (80, "HTTP"), |entry| {
                (entry.location, entry.resolution) = (ServiceEntryLocation::MeshInternal, resolution);
                let (service_account, labels) = (service_account.clone(), labels.clone());
                entry.endpoints =
                    vec![WorkloadEntry { address: address.into(), ports: vec![], labels, service_account }];
            });
            let delivered = (Reason::HostBalanced, security);
            assert_eq!(mesh.security("app/client", "192.0.2.7:80", http("vm.ext")), delivered, "{address}");
        }
    }
}

#[test]
fn dns_names_and_addresses_can_share_a_cluster() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/vm", (80, "HTTP"), |entry| {
        (entry.location, entry.resolution) = (ServiceEntryLocation::MeshInternal, ServiceEntryResolution::Dns);
        let named = WorkloadEntry { address: "vm.example.com".into(), ..entry.endpoints[0].clone() };
        entry.endpoints.push(WorkloadEntry { service_account: Some("vm".into()), ..named });
    });
    let outcomes = mesh.walk("app/client", "192.0.2.7:80", http("vm.ext"));
    let hops: Vec<_> =
        outcomes.iter().map(|outcome| (outcome.security, outcome.path.hop.clone().map(|hop| hop.to))).collect();
    let address = HopTarget::OneOf(vec![endpoint("10.9.9.9:80")]);
    assert_eq!(hops, [(Security::None, Some(address)), (Security::MutualTls, Some(HopTarget::Unknown))]);
}

/// If a Service selects a WorkloadEntry, proxies use the WorkloadEntry as an endpoint. kube-proxy does not use it,
/// because kube-proxy knows only EndpointSlices.
#[test]
fn only_proxies_know_workload_entries() {
    let mut mesh = Mesh::strict();
    mesh.service("app/vm", ServiceKind::ClusterIp([addr("10.96.0.1")].into()), &[("http", 80)], &[], |service| {
        service.selector = app_label("vm");
    });
    mesh.upsert(Fact::WorkloadEntry(ExternalWorkload {
        key: key("app/vm"),
        entry: WorkloadEntry {
            address: "10.9.0.1".into(),
            ports: Vec::new(),
            labels: app_label("vm"),
            service_account: None,
        },
    }));
    assert_eq!(mesh.reason("app/client", "10.96.0.1:80", http("vm")), Reason::ServiceVip);
    assert_eq!(mesh.reason("app/client", "10.96.0.1:80", http("unknown")), Reason::Refused);
    assert_eq!(mesh.reason("legacy/plain", "10.96.0.1:80", http("vm")), Reason::Refused);
}

/// With the load balancer PASSTHROUGH in a DestinationRule, the proxy connects to the IP and port that the client
/// called. The exception is a ServiceEntry with resolution NONE: its `targetPort` replaces the port
/// (`PassthroughTargetPorts` in istiod).
#[test]
fn only_resolution_none_changes_the_port_of_the_destination() {
    for (resolution, port) in [(ServiceEntryResolution::None, 7001), (ServiceEntryResolution::Static, 7000)] {
        let mut mesh = Mesh::strict();
        mesh.service_entry("app/outside", (7000, "TCP"), |entry| {
            entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
            (entry.resolution, entry.ports[0].target) = (resolution, Some(7001));
        });
        mesh.destination_rule_with("app/outside", "outside.ext", |rule| {
            rule.traffic_policy = Some(TrafficPolicy { passthrough: Some(true), ..TrafficPolicy::default() });
        });
        let HopTarget::OriginalDst(to) = hop(&mesh, "192.0.2.7:7000", ClientBytes::Other).to else { panic!("{port}") };
        assert_eq!(to.port, port);
    }
}

/// A ServiceEntry and a Service in one namespace can have the same host. In that case, proxies still get listeners for
/// the ports of the ServiceEntry. But they get Envoy clusters only for the ports of the Service
/// (`appendSidecarServices` in istiod).
#[test]
fn the_clusters_of_a_service_replace_those_of_a_service_entry() {
    let mut mesh = Mesh::strict();
    let add_entry = |mesh: &mut Mesh, name: &str, port: u16, protocol: &str| {
        mesh.service_entry(name, (port, protocol), |entry| {
            entry.hosts = vec!["web.app.svc.cluster.local".into()];
            entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
        });
    };
    add_entry(&mut mesh, "app/tcp", 7000, "TCP");
    add_entry(&mut mesh, "app/http", 8000, "HTTP");
    let reasons = |mesh: &Mesh| {
        let of_port = |port: u16, sends| mesh.reason("app/client", &format!("192.0.2.7:{port}"), sends);
        [of_port(7000, ClientBytes::Other), of_port(8000, http("web"))]
    };
    assert_eq!(reasons(&mesh), [Reason::ServiceEntryTakeover, Reason::HostBalanced]);
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    assert_eq!(reasons(&mesh), [Reason::NoHealthyUpstream; 2]);
}

/// As in the previous test, a Service and a ServiceEntry have the same host. But here, a `Sidecar` has an egress
/// listener for port 7000. This listener imports only services with port 7000, and only the ServiceEntry has this port.
/// So the proxy does not import the Service, and the ServiceEntry keeps its Envoy cluster.
#[test]
fn only_an_imported_service_replaces_the_clusters_of_a_service_entry() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    mesh.service_entry("app/tcp", (7000, "TCP"), |entry| entry.hosts = vec!["web.app.svc.cluster.local".into()]);
    mesh.sidecar("app/default", |sidecar| {
        let port = IstioPort { number: 7000, protocol: "TCP".into(), name: "p".into(), target: None };
        sidecar.egress = vec![EgressListener { port: Some(port), bind: None, hosts: vec!["*/*".into()] }];
    });
    assert_eq!(mesh.reason("app/client", "192.0.2.7:7000", ClientBytes::Other), Reason::ServiceEntryTakeover);
}

/// If ServiceEntries of one namespace have the same host, they share their endpoints, and the `resolution` of the
/// oldest applies. A younger ServiceEntry can add ports only if it has the same `resolution` and `exportTo` as the
/// oldest (`canMergeServices` in istiod).
#[test]
fn merges_service_entries_with_the_same_host() {
    let missing = Err(Reason::NoHealthyUpstream);
    // istiod finds the endpoints of an Envoy cluster by the name of the port. Both ServiceEntries name their port `p`,
    // so the cluster gets the endpoints of both.
    let merged = || Ok(HopTarget::OneOf(vec![endpoint("10.9.0.1:7000"), endpoint("10.9.0.2:8000")]));
    for (resolution, export_to, expected) in [
        (ServiceEntryResolution::Static, None, merged()),
        (ServiceEntryResolution::Static, Some(ExportTo::All), missing.clone()),
        (ServiceEntryResolution::None, None, missing.clone()),
    ] {
        let mut mesh = Mesh::strict();
        let mut declare = |name: &str, port: u16, address: &str, resolution, export_to| {
            mesh.service_entry(name, (port, "TCP"), |entry| {
                entry.hosts = vec!["api.example.com".into()];
                entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
                entry.endpoints[0].address = address.into();
                (entry.resolution, entry.export_to) = (resolution, export_to);
            });
        };
        declare("app/one", 7000, "10.9.0.1", ServiceEntryResolution::Static, None);
        declare("app/two", 8000, "10.9.0.2", resolution, export_to);
        mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
        mesh.virtual_service("app/web", &["web"], |service| {
            service.http = vec![route(destination("api.example.com", Some(8000)))];
        });
        for (to, sends) in [("192.0.2.7:8000", ClientBytes::Other), ("10.96.0.1:80", http("web"))] {
            let outcome = mesh.walk_one("app/client", to, sends);
            assert_eq!(outcome.path.hop.map(|hop| hop.to).ok_or(outcome.reason), expected, "{to} {resolution:?}");
        }
    }
}
