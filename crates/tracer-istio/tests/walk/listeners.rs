//! Capture and listeners: the steps S1 to S3 and D1 of `docs/classification.md`.
//!
//! In `Mesh::strict`, `app/client` (10.0.0.1) and `app/db-0` (10.0.0.2) have sidecars, and `legacy/plain` (10.0.0.9)
//! has none.

use crate::mesh::{Mesh, addr, call, client_hello, destination, http, key};
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::index::AddressOwner;
use tracer_istio::mesh::proxy_scope::ProxyScope;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::{Call, ClientBytes, HopBytes, HopTarget};
use tracer_istio::walk::walk;

/// A change of a pod's capture rules. The tests describe most changes by the equivalent options of `istio-iptables`.
/// For example, `-o 9000` excludes the outbound port 9000.
type CaptureChange = fn(&mut CaptureRules);

#[test]
fn bypasses_the_source_proxy_for_excluded_traffic() {
    let rows: [(&str, CaptureChange, Option<Cause>); 8] = [
        ("-o 9000", |c| c.exclude_outbound_ports = vec![9000], Some(Cause::SourcePortExcluded)),
        ("-o 9001", |c| c.exclude_outbound_ports = vec![9001], None),
        ("-x 10.0.0.0/8", |c| c.exclude_outbound_ranges = vec![cidr("10.0.0.0/8")], Some(Cause::SourceRangeExcluded)),
        ("-i 172.16.0.0/12", |c| c.include_outbound_ranges = private_ranges(), Some(Cause::SourceRangeExcluded)),
        (
            "-i 172.16.0.0/12 -q 9000",
            |c| {
                c.include_outbound_ranges = private_ranges();
                c.include_outbound_ports = vec![9000];
            },
            None,
        ),
        (
            "-x has priority over -q",
            |c| {
                c.exclude_outbound_ranges = vec![cidr("10.0.0.2/32")];
                c.include_outbound_ports = vec![9000];
            },
            Some(Cause::SourceRangeExcluded),
        ),
        (
            "-o has priority over -x",
            |c| {
                c.exclude_outbound_ports = vec![9000];
                c.exclude_outbound_ranges = vec![cidr("10.0.0.0/8")];
            },
            Some(Cause::SourcePortExcluded),
        ),
        ("interceptionMode NONE", |c| c.mode = InterceptionMode::None, Some(Cause::SourceNotInMesh)),
    ];
    for (row, change, expected) in rows {
        let mut mesh = Mesh::strict();
        mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]).change_capture("app/client", change);
        let (reason, causes) = mesh.causes("app/client", "10.0.0.2:9000", ClientBytes::Other);
        match expected {
            Some(cause) => assert_eq!((reason, causes), (Reason::PlaintextToStrict, vec![cause]), "{row}"),
            None => assert_eq!(reason, Reason::HeadlessTcp, "{row}"),
        }
    }
}

#[test]
fn does_not_capture_the_proxys_own_uid() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    let call = Call { uid: Some(1337), ..call("app/client", "10.0.0.2:9000", ClientBytes::Other) };
    let outcome = walk(&mesh.index, &call, Ktime(2)).remove(0);
    assert_eq!((outcome.reason, outcome.causes[0]), (Reason::PlaintextToStrict, Cause::ProxyUid));
    assert!(!outcome.path.captured);
}

#[test]
fn does_not_capture_calls_to_the_pods_own_address() {
    let mut mesh = Mesh::strict();
    mesh.registry_only();
    mesh.change_capture("app/client", |c| c.exclude_outbound_ports = vec![80]);
    assert_eq!(mesh.reason("app/client", "10.0.0.1:80", http("x")), Reason::SelfCall);
    assert_eq!(mesh.reason("legacy/plain", "10.0.0.9:80", http("x")), Reason::SelfCall);
}

#[test]
fn does_not_capture_host_network_pods_and_gateways() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/on-node", "192.168.0.1", |pod| pod.host_network = true);
    mesh.pod_with("app/gateway", "10.0.0.7", |pod| pod.enrolment = Enrolment::Gateway.into());
    let outcome = mesh.walk_one("app/gateway", "10.0.0.2:9000", http("x"));
    assert_eq!((outcome.reason, outcome.path.captured), (Reason::FromGateway, false), "a gateway uses mutual TLS");
    for from in ["app/on-node", "legacy/plain", "172.31.0.1"] {
        let (reason, causes) = mesh.causes(from, "10.0.0.2:9000", ClientBytes::Other);
        assert_eq!((reason, causes), (Reason::PlaintextToStrict, vec![Cause::SourceNotInMesh]), "{from}");
    }
    // As destinations, host-network pods and gateways accept plaintext.
    for to in ["192.168.0.1:80", "10.0.0.7:80"] {
        assert_eq!(mesh.reason("app/client", to, http("x")), Reason::Passthrough, "{to}");
    }
}

#[test]
fn bypasses_the_destination_proxy_for_excluded_ports() {
    let rows: [(&str, CaptureChange, u16, bool); 8] = [
        ("-d 9000", |c| c.exclude_inbound_ports.push(9000), 9000, false),
        ("-b *", |_| {}, 9000, true),
        ("-b 80", |c| c.include_inbound_ports = Selection::Only(vec![80]), 9000, false),
        (
            "-b 9000 -d 9000: -d has an effect only with -b *",
            |c| {
                c.include_inbound_ports = Selection::Only(vec![9000]);
                c.exclude_inbound_ports = vec![9000];
            },
            9000,
            true,
        ),
        // These ports are never captured, even if `-d` does not contain them.
        ("15090", |_| {}, 15090, false),
        ("15021", |_| {}, 15021, false),
        ("15020", |c| c.exclude_inbound_ports.clear(), 15020, false),
        ("15008", |_| {}, 15008, false),
    ];
    for (row, change, port, captured) in rows {
        let mut mesh = Mesh::strict();
        mesh.change_capture("app/db-0", change);
        let outcome = mesh.walk_one("legacy/plain", &format!("10.0.0.2:{port}"), http("x"));
        assert_eq!(outcome.path.arrival.map(|arrival| arrival.captured), Some(captured), "{row}");
        let expected = if captured { Reason::PlaintextToStrict } else { Reason::SourceUncaptured };
        assert_eq!(outcome.reason, expected, "{row}");
    }
}

#[test]
fn distinguishes_calls_outside_the_mesh_from_uncaptured_calls() {
    let mut mesh = Mesh::strict();
    mesh.plain_pod("legacy/other", "10.0.0.10");
    assert_eq!(mesh.reason("legacy/plain", "10.0.0.10:80", http("x")), Reason::NotInMesh);
    mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    assert_eq!(mesh.reason("legacy/plain", "10.0.0.2:80", http("x")), Reason::SourceUncaptured);
}

#[test]
fn handles_ipv6_like_ipv4() {
    let mut mesh = Mesh::new();
    mesh.mtls_mode("istio-system", MtlsMode::Strict);
    mesh.pod("app/client", "fd00::1").pod("app/db-0", "fd00::2").headless("app/db", &[("x", 9300)], &["app/db-0"]);
    mesh.cluster_ip("app/web", "fd01::1", &[("http", 80)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "[fd00::2]:9300", http("any")), Reason::AnyHost);
    assert_eq!(mesh.reason("app/client", "[fd00::2]:80", http("[fd00::2]:80")), Reason::PlaintextToStrict);
    assert_eq!(mesh.causes("app/client", "[fd00::2]:80", http("[fd00::2]")).1[0], Cause::HostIsPodIp);
    assert_eq!(mesh.reason("app/client", "[fd01::1]:80", http("[fd01::1]")), Reason::ServiceVip);
    mesh.change_capture("app/client", |c| c.exclude_outbound_ranges = vec![cidr("fd00::/64")]);
    assert_eq!(mesh.causes("app/client", "[fd00::2]:9300", http("x")).1, [Cause::SourceRangeExcluded]);
}

fn cidr(range: &str) -> ipnet::IpNet {
    range.parse().expect("a range")
}

fn private_ranges() -> Selection<ipnet::IpNet> {
    Selection::Only(vec![cidr("172.16.0.0/12")])
}

#[test]
fn matches_listeners_of_headless_endpoints() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000), ("x", 9300)], &["app/db-0"]);
    for (port, sends, expected) in [
        (9000, ClientBytes::Other, Reason::HeadlessTcp),
        (9000, http("x"), Reason::HeadlessTcp),
        (9000, ClientBytes::Nothing, Reason::HeadlessTcp),
        (9300, http("x"), Reason::AnyHost),
        (9300, ClientBytes::Other, Reason::HeadlessTcp),
        (9300, client_hello("a"), Reason::HeadlessTcp),
        (9300, ClientBytes::Nothing, Reason::ServerFirstStall),
    ] {
        assert_eq!(mesh.reason("app/client", &format!("10.0.0.2:{port}"), sends), expected, "{port}");
    }
}

#[test]
fn keeps_listeners_of_endpoints_that_are_not_ready() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    let mut unready = mesh.endpoint("app/db-0");
    unready.ready = false;
    mesh.endpoint_slice("app/db", vec![unready], &[("tcp", 9000).into()]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::HeadlessTcp);
}

#[test]
fn matches_the_service_port_and_not_the_target_port() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 7000, 7001)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:7000", ClientBytes::Other), Reason::HeadlessTcp);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:7001", ClientBytes::Other), Reason::PlaintextToStrict);
}

#[test]
fn binds_tcp_and_detected_ports_to_the_cluster_ip() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/db", "10.96.0.1", &[("tcp", 9000), ("x", 9300)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "10.96.0.1:9000", ClientBytes::Other), Reason::ServiceVipTcp);
    assert_eq!(mesh.reason("app/client", "10.96.0.1:9300", ClientBytes::Other), Reason::ServiceVipTcp);
    assert_eq!(mesh.reason("app/client", "10.96.0.1:9300", http("anything")), Reason::ServiceVip);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::PlaintextToStrict);
}

#[test]
fn shares_the_listener_of_an_http_port_between_all_addresses() {
    let mut mesh = Mesh::strict();
    mesh.pod("other/web-0", "10.0.0.3").cluster_ip("other/web", "10.96.0.9", &[("http", 9000)], &["other/web-0"]);
    // `db-0` is not an endpoint of `other/web`. But this Service's HTTP port creates a listener for port 9000 of all
    // addresses. The listener waits for the client's first bytes to detect the protocol, so a silent client stalls.
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Nothing), Reason::ServerFirstStall);
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
    assert!(outcome.path.source_sniffs && !outcome.path.http_chain);
}

#[test]
fn applies_the_outbound_policy_without_a_listener() {
    let mut mesh = Mesh::strict();
    mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:7777", ClientBytes::Other), Reason::Passthrough);
    mesh.registry_only();
    for sends in [ClientBytes::Other, ClientBytes::Nothing, http("x"), client_hello("a")] {
        assert_eq!(mesh.reason("app/client", "10.0.0.2:7777", sends), Reason::Blackhole);
    }
}

#[test]
fn matches_any_address_for_a_tcp_service_entry_without_addresses() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/db", (9000, "TCP"), |_| {});
    for sends in [ClientBytes::Other, ClientBytes::Nothing, http("x")] {
        let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", sends);
        assert_eq!(outcome.reason, Reason::ServiceEntryTakeover);
        let hop = outcome.path.hop.expect("a hop");
        assert!(matches!(&hop.to, HopTarget::OneOf(at) if at[0].to_string() == "10.9.9.9:9000"), "{hop:?}");
    }
}

#[test]
fn keeps_the_address_for_resolution_none() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/none", (9000, "TCP"), |entry| {
        entry.resolution = ServiceEntryResolution::None;
        entry.endpoints.clear();
    });
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!(outcome.reason, Reason::PlaintextToStrict);
    let hop = outcome.path.hop.expect("a hop");
    assert_eq!(hop.begins, HopBytes::AsSent);
    assert_eq!(hop.cluster.expect("a cluster").host, "none.ext");
    mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::Passthrough);
}

#[test]
fn prefers_a_headless_listener_to_wider_service_entries() {
    for addresses in [vec![], vec!["10.0.0.0/24".parse().unwrap()]] {
        let mut mesh = Mesh::strict();
        mesh.service_entry("app/wide", (9000, "TCP"), |entry| entry.addresses.clone_from(&addresses));
        assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::ServiceEntryTakeover);
        mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
        assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::HeadlessTcp);
    }
}

#[test]
fn matches_a_service_entry_with_the_pods_address() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/addr", (9000, "TCP"), |entry| entry.addresses = vec!["10.0.0.2/32".parse().unwrap()]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::ServiceEntryTakeover);
    assert_eq!(mesh.reason("app/client", "10.0.0.1:9000", ClientBytes::Other), Reason::SelfCall);
}

#[test]
fn detects_the_protocol_if_http_and_tcp_share_a_listener() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/both", (9000, "TCP"), |_| {});
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9000)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::ServiceEntryTakeover);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Nothing), Reason::ServerFirstStall);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", http("web.app")), Reason::HostBalanced);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", http("x")), Reason::PlaintextToStrict);
}

#[test]
fn does_not_share_the_listener_of_a_mongo_port() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/first", (9000, "MONGO"), |_| {});
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9000)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Nothing), Reason::ServiceEntryTakeover);
}

#[test]
fn matches_a_tls_service_entry_by_sni() {
    let mut mesh = Mesh::strict();
    mesh.service_entry("app/tls", (8443, "TLS"), |_| {});
    for name in ["tls.ext", "TLS.Ext"] {
        assert_eq!(mesh.reason("app/client", "10.0.0.2:8443", client_hello(name)), Reason::ServiceEntryTakeover);
    }
    assert_eq!(
        mesh.reason("app/client", "10.0.0.2:8443", client_hello("other.ext")),
        Reason::TlsWithoutMeshCertificate
    );
    assert_eq!(mesh.reason("app/client", "10.0.0.2:8443", ClientBytes::Other), Reason::PlaintextToStrict);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:8443", ClientBytes::Nothing), Reason::ServerFirstStall);
}

#[test]
fn merges_listeners_of_two_services_on_one_address() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/old", &[("tcp", 9000)], &["app/db-0"]).headless("app/auto", &[("x", 9000)], &["app/db-0"]);
    let chosen = |sends| {
        mesh.walk_one("app/client", "10.0.0.2:9000", sends).path.hop.and_then(|hop| hop.cluster).map(|c| c.host)
    };
    assert_eq!(chosen(ClientBytes::Other).as_deref(), Some("old.app.svc.cluster.local"));
    assert_eq!(chosen(http("x")).as_deref(), Some("auto.app.svc.cluster.local"));
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9000)], &["app/db-0"]);
    assert_eq!(
        mesh.reason("app/client", "10.0.0.2:9000", http("web.app")),
        Reason::AnyHost,
        "the listener for exactly this address has priority"
    );
}

#[test]
fn does_not_detect_the_protocol_of_an_http_proxy_port() {
    let mut mesh = Mesh::strict();
    mesh.service("app/db", ServiceKind::Headless, &[("x", 9028)], &["app/db-0"], |service| {
        service.ports[0].app_protocol = Some("http_proxy".into());
    });
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9028", ClientBytes::Other);
    assert_eq!((outcome.reason, outcome.path.proxy_answers), (Reason::NotHttpOnHttpPort, Some(400)));
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9028", ClientBytes::Nothing), Reason::ServerFirstStall);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9028", http("db.app")), Reason::HostMatched);
}

#[test]
fn treats_a_silent_client_as_tcp_after_the_detection_timeout() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("x", 9300)], &["app/db-0"]);
    mesh.change_config(|config| config.protocol_detection_timeout = std::time::Duration::from_secs(1));
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9300", ClientBytes::Nothing), Reason::HeadlessTcp);
}

#[test]
fn ignores_services_on_reserved_ports() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 15021)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:15021", ClientBytes::Nothing), Reason::Passthrough);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:15001", ClientBytes::Other), Reason::Blackhole);
}

#[test]
fn follows_tcp_routes_of_a_virtual_service() {
    let mut mesh = Mesh::strict();
    mesh.pod("app/c-0", "10.0.0.3").cluster_ip("app/c", "10.96.0.3", &[("tcp", 8090)], &["app/c-0"]);
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    let tcp_route = |matches| L4Route { matches, route: vec![destination("c", Some(8090))] };
    mesh.virtual_service("app/db", &["db.app.svc.cluster.local"], |service| service.tcp = vec![tcp_route(Vec::new())]);
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!(outcome.reason, Reason::VirtualServiceTcp);
    assert!(
        matches!(outcome.path.hop.expect("a hop").to, HopTarget::OneOf(at) if at[0].to_string() == "10.0.0.3:8090")
    );
    // A match for another port, source namespace or gateway has no effect.
    for matched in [
        L4Match { port: Some(1), ..L4Match::default() },
        L4Match { source_namespace: Some("other".into()), ..L4Match::default() },
        L4Match { gateways: vec!["ingress".into()], ..L4Match::default() },
    ] {
        mesh.virtual_service("app/db", &["db.app.svc.cluster.local"], |service| {
            service.tcp = vec![tcp_route(vec![matched])];
        });
        assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::HeadlessTcp);
    }
}

#[test]
fn follows_tls_routes_by_sni() {
    let mut mesh = Mesh::strict();
    mesh.pod("app/c-0", "10.0.0.3").cluster_ip("app/c", "10.96.0.3", &[("tcp", 8443)], &["app/c-0"]);
    mesh.headless("app/db", &[("tls", 8443)], &["app/db-0"]);
    let matched = L4Match { sni_hosts: vec!["*.example.com".into()], ..L4Match::default() };
    mesh.virtual_service("app/db", &["db"], |service| {
        service.tls = vec![L4Route { matches: vec![matched], route: vec![destination("c", None)] }];
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.2:8443", client_hello("a.example.com")), Reason::VirtualServiceTcp);
    // The TLS route's filter chain replaces the Service's filter chain, and matches only `*.example.com`. So no filter
    // chain matches the server name `b.org`, and the outbound policy applies: `ALLOW_ANY` lets the client's TLS pass
    // unchanged.
    assert_eq!(mesh.reason("app/client", "10.0.0.2:8443", client_hello("b.org")), Reason::TlsWithoutMeshCertificate);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:8443", ClientBytes::Nothing), Reason::ServerFirstStall);
}

#[test]
fn prefers_the_egress_listener_with_the_port() {
    let mut mesh = Mesh::strict();
    mesh.pod("app/c-0", "10.0.0.3").headless("app/c", &[("tcp", 9000)], &["app/c-0"]);
    let listener = |port: Option<u16>, hosts: &[&str]| EgressListener {
        port: port.map(|number| IstioPort { number, protocol: "TCP".into(), name: "p".into(), target: None }),
        bind: None,
        hosts: hosts.iter().map(|host| (*host).into()).collect(),
    };
    mesh.sidecar("app/out", |sidecar| {
        sidecar.key = key("app/out");
        sidecar.egress = vec![listener(Some(9000), &["./c.app.svc.cluster.local"])];
    });
    // The Sidecar object's egress listener has the port 9000 and imports only the headless Service `app/c`. For this
    // combination, istiod creates the listener `0.0.0.0:9000`. So a call to any address on port 9000 uses the Envoy
    // cluster of `app/c`, even a call to 10.0.0.2, which is not an endpoint of `app/c`. Because the Service is
    // headless, the proxy still connects to the address that the client called.
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!(
        outcome.path.hop.and_then(|hop| hop.cluster).map(|c| c.host).as_deref(),
        Some("c.app.svc.cluster.local")
    );
    assert_eq!(mesh.reason("app/client", "10.0.0.3:9001", ClientBytes::Other), Reason::PlaintextToStrict);
}

#[test]
fn has_no_routes_if_the_egress_listener_of_the_port_does_not_import_the_service() {
    let mut mesh = Mesh::strict();
    mesh.pod("app/c-0", "10.0.0.3").cluster_ip("app/c", "10.96.0.3", &[("tcp", 9300)], &["app/c-0"]);
    mesh.headless("app/db", &[("x", 9300)], &["app/db-0"]);
    let egress = |port: Option<u16>, host: &str| EgressListener {
        port: port.map(|number| IstioPort { number, protocol: "TCP".into(), name: "p".into(), target: None }),
        bind: None,
        hosts: vec![host.into()],
    };
    mesh.sidecar("app/out", |sidecar| {
        sidecar.egress = vec![egress(Some(9300), "./c.app.svc.cluster.local"), egress(None, "./*")];
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9300", http("x")), Reason::NoRoute);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9300", ClientBytes::Other), Reason::HeadlessTcp);
}

#[test]
fn skips_an_egress_listener_on_a_unix_socket() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 8080)], &["app/db-0"]);
    mesh.sidecar("app/out", |sidecar| {
        let socket = IstioPort { number: 0, protocol: "HTTP".into(), name: "uds".into(), target: None };
        sidecar.egress = vec![
            EgressListener { port: Some(socket), bind: None, hosts: vec!["other/*".into()] },
            EgressListener { port: None, bind: None, hosts: vec!["*/*".into()] },
        ];
    });
    assert_eq!(mesh.reason("app/client", "10.96.0.1:8080", http("web")), Reason::ServiceVip);
}

/// An egress listener with a port imports only the Services that have this port. But a listener on a Unix socket has
/// the port 0, and for port 0, istiod does not compare the ports (`needsPortMatch`).
#[test]
fn an_egress_listener_on_a_unix_socket_imports_all_ports() {
    for (number, is_imported) in [(0, true), (9000, false)] {
        let mut mesh = Mesh::strict();
        mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 8080)], &["app/db-0"]);
        mesh.sidecar("app/out", |sidecar| {
            let port = IstioPort { number, protocol: "HTTP".into(), name: "p".into(), target: None };
            sidecar.egress = vec![EgressListener { port: Some(port), bind: None, hosts: vec!["./*".into()] }];
        });
        let (index, now) = (&mesh.index, Ktime(2));
        let client = index.pod(&key("app/client")).expect("a pod");
        let AddressOwner::Service(web) = index.address_owner(addr("10.96.0.1"), now) else { panic!("no Service") };
        assert_eq!(ProxyScope::new(index, client, now).can_see(web), is_imported, "port {number}");
    }
}

/// For a ServiceEntry with an address range, istiod creates the listener `0.0.0.0:port`, which accepts calls to all
/// addresses. Only the filter chain is limited to the range (`buildSidecarOutboundListener`).
#[test]
fn an_address_range_creates_a_listener_for_all_addresses() {
    let mesh = |protocol: &str| {
        let mut mesh = Mesh::strict();
        mesh.registry_only();
        mesh.service_entry("app/range", (8080, protocol), |entry| entry.addresses = vec![cidr("192.0.2.0/24")]);
        mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 8080)], &["app/db-0"]);
        mesh
    };
    let outside = "203.0.113.7:8080";
    assert_eq!(mesh("TCP").reason("app/client", outside, ClientBytes::Other), Reason::Blackhole);
    assert_eq!(mesh("TCP").reason("app/client", "10.96.0.1:8080", http("web")), Reason::ServiceVip);
    // Mongo cannot share a listener with HTTP, so the older service gets the listener for itself. Here, that is the
    // ServiceEntry, and the HTTP port of `app/web` has no listener.
    assert_eq!(mesh("MONGO").reason("app/client", "10.96.0.1:8080", http("web")), Reason::Blackhole);

    let mut mesh = Mesh::strict();
    assert_eq!(mesh.reason("app/client", outside, ClientBytes::Nothing), Reason::Passthrough);
    // A TLS ServiceEntry makes the listener wait for the client's SNI, even for an address outside the range. So a call
    // stalls if the client waits for the server's first bytes.
    mesh.service_entry("app/range", (8080, "TLS"), |entry| entry.addresses = vec![cidr("192.0.2.0/24")]);
    assert_eq!(mesh.reason("app/client", outside, ClientBytes::Nothing), Reason::ServerFirstStall);
    assert_eq!(mesh.reason("app/client", outside, ClientBytes::Other), Reason::Passthrough);
}

/// The egress listener declares the port as TCP, so the proxy accepts the connection. But the Service declares the port
/// as UDP, and istiod creates no Envoy cluster for a UDP port.
#[test]
fn an_egress_listener_for_a_udp_port_leads_nowhere() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("udp-x", 9000)], &["app/db-0"]);
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::PlaintextToStrict);
    mesh.sidecar("app/out", |sidecar| {
        let port = IstioPort { number: 9000, protocol: "TCP".into(), name: "p".into(), target: None };
        sidecar.egress = vec![EgressListener { port: Some(port), bind: None, hosts: vec!["*/*".into()] }];
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.2:9000", ClientBytes::Other), Reason::NoHealthyUpstream);
}

/// For a port with the protocol `http_proxy`, the listener has an HTTP filter chain that matches every connection. But
/// istiod also adds TCP filter chains that have a condition, such as a server name (`mergeTCPFilterChains`). If such a
/// condition matches, Envoy prefers the TCP chain to the HTTP chain.
#[test]
fn a_server_name_precedes_an_http_proxy() {
    let mut mesh = Mesh::strict();
    mesh.service("app/proxy", ServiceKind::Headless, &[("x", 9000)], &["app/db-0"], |service| {
        service.ports[0].app_protocol = Some("http_proxy".into());
    });
    let reason = |mesh: &Mesh, sends| mesh.reason("app/client", "203.0.113.7:9000", sends);
    assert_eq!(reason(&mesh, client_hello("tls.ext")), Reason::NotHttpOnHttpPort);
    mesh.service_entry("app/tls", (9000, "TLS"), |_| {});
    assert_eq!(reason(&mesh, client_hello("tls.ext")), Reason::ServiceEntryTakeover);
    assert_eq!(reason(&mesh, client_hello("other.ext")), Reason::NotHttpOnHttpPort);
}
