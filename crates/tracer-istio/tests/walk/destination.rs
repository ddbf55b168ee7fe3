//! Tests step D2 of `docs/classification.md`: the PeerAuthentications, filter chains and authorization policies of the
//! destination. Also tests the caveats of an outcome.

use crate::mesh::{Mesh, app_label, authorization, call, client_hello, http, key, tls};
use MtlsMode::{Disable, Permissive, Strict, Unset};
use std::sync::Arc;
use tracer_istio::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, ClientTlsMode, Enrolment, ExportTo, Fact, IngressListener,
    IstioPort, Labels, MtlsMode, NamedPort, PeerAuthentication, PodTemplate, ServiceEntryResolution, ServiceKind,
    Timestamp, TrafficPolicy, Transport,
};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::{ArrivalEnd, Call, Caveat, ClientBytes, MaybeKnown};
use tracer_istio::walk::walk;

const TCP: u16 = 9000;
const AUTO: u16 = 9300;
const HTTP: u16 = 9200;
const UNDECLARED: u16 = 7777;

/// Returns a mesh in which `app/db-0` enforces `mode`. The pod's ClusterIP Service has the ports `TCP`, `AUTO` and
/// `HTTP`. The name of the port `AUTO` declares no protocol, so the proxy detects the protocol.
fn mesh_with_mode(mode: MtlsMode) -> Mesh {
    let mut mesh = Mesh::new();
    mesh.mtls_mode("istio-system", mode);
    mesh.pod("app/client", "10.0.0.1").pod("app/db-0", "10.0.0.2").plain_pod("legacy/plain", "10.0.0.9");
    mesh.cluster_ip("app/db", "10.96.0.1", &[("tcp", TCP), ("x", AUTO), ("http", HTTP)], &["app/db-0"]);
    mesh
}

#[track_caller]
fn arrival_end(mesh: &Mesh, port: u16, sends: ClientBytes) -> ArrivalEnd {
    mesh.walk_one("legacy/plain", &format!("10.0.0.2:{port}"), sends).path.arrival.expect("it arrives").end
}

#[test]
fn decides_on_plaintext_and_application_tls_by_port_and_mode() {
    use ArrivalEnd::{CodecError, Delivered, HandshakeFails, NoFilterChain, Stalls};
    use MtlsMode::{Disable, Permissive, Strict};
    // Each row has a description, the client's first bytes, the ports to try, and the expected `ArrivalEnd` under
    // STRICT, PERMISSIVE and DISABLE. Some rows repeat a port, only to fill the array.
    let rows: [(&str, ClientBytes, [u16; 4], [ArrivalEnd; 3]); 8] = [
        ("HTTP bytes", http("x"), [TCP, AUTO, HTTP, UNDECLARED], [NoFilterChain, Delivered, Delivered]),
        ("other bytes", ClientBytes::Other, [TCP, AUTO, UNDECLARED, TCP], [NoFilterChain, Delivered, Delivered]),
        ("other bytes, HTTP port", ClientBytes::Other, [HTTP; 4], [NoFilterChain, CodecError, CodecError]),
        ("silent, TCP port", ClientBytes::Nothing, [TCP; 4], [Stalls, Stalls, Delivered]),
        ("silent, sniffed port", ClientBytes::Nothing, [AUTO, UNDECLARED, AUTO, AUTO], [Stalls, Stalls, Stalls]),
        ("silent, HTTP port", ClientBytes::Nothing, [HTTP; 4], [Stalls, Stalls, Stalls]),
        ("own TLS", client_hello("a"), [TCP, AUTO, UNDECLARED, TCP], [HandshakeFails, Delivered, Delivered]),
        ("own TLS, HTTP port", client_hello("a"), [HTTP; 4], [HandshakeFails, NoFilterChain, CodecError]),
    ];
    for (mode, column) in [(Strict, 0), (Permissive, 1), (Disable, 2)] {
        let mesh = mesh_with_mode(mode);
        for (row, sends, ports, expected) in &rows {
            for port in ports {
                assert_eq!(arrival_end(&mesh, *port, sends.clone()), expected[column], "{row}, port {port}, {mode:?}");
            }
        }
    }
}

/// A ServiceEntry selects the pod. The entry's HTTP port is named `p` and has the `targetPort` 7001. The pod's
/// container port 7003 is named `p` too. The name wins, so the proxy expects HTTP on 7003.
#[test]
fn finds_the_inbound_port_of_a_selected_pod_by_its_name() {
    let mut mesh = mesh_with_mode(Permissive);
    // `service_entry` gives the port the name `p`.
    mesh.service_entry("app/outside", (7000, "HTTP"), |entry| {
        entry.endpoints = Vec::new();
        entry.workload_selector = Some(app_label("db"));
        entry.ports[0].target = Some(7001);
    });
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
        let named_ports = [NamedPort { name: "p".into(), number: 7003, transport: Transport::Tcp }].into();
        pod.template = Arc::new(PodTemplate { named_ports, ..PodTemplate::default() });
    });
    let ends = [7001, 7003].map(|port| arrival_end(&mesh, port, ClientBytes::Other));
    assert_eq!(ends, [ArrivalEnd::Delivered, ArrivalEnd::CodecError]);
}

/// For a ServiceEntry with resolution NONE, the proxy connects to the IP that the client called. But the `targetPort`
/// of the ServiceEntry replaces the port (`PassthroughTargetPorts`).
#[test]
fn connects_to_the_target_port_of_a_service_entry_without_endpoints() {
    for (target, expected) in [(None, ArrivalEnd::Delivered), (Some(HTTP), ArrivalEnd::CodecError)] {
        let mut mesh = mesh_with_mode(MtlsMode::Disable);
        mesh.service_entry("app/outside", (7000, "TCP"), |entry| {
            (entry.resolution, entry.endpoints) = (ServiceEntryResolution::None, Vec::new());
            entry.ports[0].target = target;
        });
        let outcome = mesh.walk_one("app/client", "10.0.0.2:7000", ClientBytes::Other);
        assert_eq!(outcome.path.arrival.expect("it arrives").end, expected, "targetPort {target:?}");
    }
}

#[test]
fn requires_a_certificate_for_application_tls_with_istio_alpn() {
    let sends = ClientBytes::Tls { sni: MaybeKnown::Known(None), alpn: ["istio".into()].into() };
    assert_eq!(arrival_end(&mesh_with_mode(MtlsMode::Permissive), TCP, sends), ArrivalEnd::HandshakeFails);
}

/// Returns a mesh in which a DestinationRule makes clients use mesh mTLS for every Service in `app`.
fn mesh_with_client_mtls(mode: MtlsMode) -> Mesh {
    let mut mesh = mesh_with_mode(mode);
    mesh.headless("app/pod", &[("tcp", TCP), ("x", AUTO)], &["app/db-0"]);
    mesh.headless("app/web", &[("tcp", 9201, HTTP)], &["app/db-0"]);
    mesh.destination_rule("app/all", "*.app.svc.cluster.local", ClientTlsMode::IstioMutual);
    mesh
}

#[test]
fn decides_on_mesh_mtls_by_port_and_mode() {
    use ArrivalEnd::{CodecError, Delivered, MtlsNotTerminated, Stalls};
    let arrival_end_at_service = |mesh: &Mesh, port: u16, sends: ClientBytes| {
        let outcome = mesh.walk_one("app/client", &format!("10.96.0.1:{port}"), sends);
        outcome.path.arrival.map(|arrival| arrival.end)
    };
    for mode in [MtlsMode::Strict, MtlsMode::Permissive] {
        let mesh = mesh_with_client_mtls(mode);
        assert_eq!(arrival_end_at_service(&mesh, TCP, ClientBytes::Other), Some(Delivered), "{mode:?}");
        assert_eq!(arrival_end_at_service(&mesh, TCP, ClientBytes::Nothing), Some(Delivered), "{mode:?}");
        assert_eq!(arrival_end_at_service(&mesh, AUTO, ClientBytes::Other), Some(Delivered), "{mode:?}");
        assert_eq!(arrival_end_at_service(&mesh, HTTP, http("db.app")), Some(Delivered), "{mode:?}");
    }
    let mesh = mesh_with_client_mtls(MtlsMode::Disable);
    assert_eq!(arrival_end_at_service(&mesh, TCP, ClientBytes::Other), Some(MtlsNotTerminated));
    assert_eq!(arrival_end_at_service(&mesh, HTTP, http("db.app")), Some(MtlsNotTerminated));

    // An older Service declares the port as HTTP, and a younger Service declares it as TCP. The destination's proxy
    // follows the older Service, so it parses the decrypted bytes as HTTP.
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/old", "10.96.0.1", &[("http", HTTP)], &["app/db-0"]);
    mesh.headless("app/young", &[("tcp", HTTP)], &["app/db-0"]);
    assert_eq!(arrival_end_of_mtls(&mesh, ClientBytes::Other), CodecError);
    assert_eq!(arrival_end_of_mtls(&mesh, ClientBytes::Nothing), Stalls);
    assert_eq!(arrival_end_of_mtls(&mesh, http("x")), Delivered);
}

#[track_caller]
fn arrival_end_of_mtls(mesh: &Mesh, sends: ClientBytes) -> ArrivalEnd {
    mesh.walk_one("app/client", &format!("10.0.0.2:{HTTP}"), sends).path.arrival.expect("it arrives").end
}

#[test]
fn treats_one_way_tls_of_the_proxy_like_application_tls() {
    for (mode, port, expected) in [
        (MtlsMode::Strict, TCP, Reason::TlsWithoutMeshCertificate),
        (MtlsMode::Permissive, TCP, Reason::ServiceVipTcp),
        (MtlsMode::Permissive, HTTP, Reason::TlsToHttpPort),
        (MtlsMode::Disable, HTTP, Reason::TlsToHttpPort),
    ] {
        let mut mesh = mesh_with_mode(mode);
        mesh.destination_rule_with("app/db", "db.app.svc.cluster.local", |rule| {
            rule.traffic_policy = Some(TrafficPolicy { tls: Some(tls(ClientTlsMode::Simple)), ..Default::default() });
        });
        let sends = if port == HTTP { http("db.app") } else { ClientBytes::Other };
        assert_eq!(mesh.reason("app/client", &format!("10.96.0.1:{port}"), sends), expected, "{mode:?} {port}");
    }
}

#[test]
fn ends_protocol_detection_after_its_timeout() {
    let with_timeout = |mode| {
        let mut mesh = mesh_with_mode(mode);
        mesh.change_config(|config| config.protocol_detection_timeout = std::time::Duration::from_secs(5));
        mesh
    };
    assert_eq!(arrival_end(&with_timeout(MtlsMode::Strict), TCP, ClientBytes::Nothing), ArrivalEnd::NoFilterChain);
    assert_eq!(arrival_end(&with_timeout(MtlsMode::Permissive), AUTO, ClientBytes::Nothing), ArrivalEnd::Delivered);
    assert_eq!(arrival_end(&with_timeout(MtlsMode::Permissive), HTTP, ClientBytes::Nothing), ArrivalEnd::Stalls);
}

#[test]
fn declares_target_ports_of_services_in_the_pods_namespace() {
    let mut mesh = Mesh::new();
    mesh.mtls_mode("istio-system", MtlsMode::Disable);
    mesh.pod("app/db-0", "10.0.0.2").plain_pod("legacy/plain", "10.0.0.9");
    mesh.service("app/hidden", ServiceKind::Headless, &[("http", 80, 8080)], &["app/db-0"], |service| {
        service.export_to = Some(ExportTo::NoNamespace);
    });
    mesh.headless("other/foreign", &[("http", 9100)], &["app/db-0"]);
    mesh.service("app/datagrams", ServiceKind::Headless, &[("http", 9400)], &["app/db-0"], |service| {
        service.ports[0].transport = Transport::Udp;
    });
    // An HTTP port rejects bytes that are not HTTP, and an undeclared port accepts them.
    for (port, why, expected) in [
        (8080, "the targetPort of a Service, even if `exportTo` hides the Service", ArrivalEnd::CodecError),
        (80, "the port of the Service, but not of the pod", ArrivalEnd::Delivered),
        (9100, "a Service of another namespace", ArrivalEnd::Delivered),
        (9400, "a UDP port", ArrivalEnd::Delivered),
    ] {
        assert_eq!(arrival_end(&mesh, port, ClientBytes::Other), expected, "{why}");
    }
}

#[test]
fn prefers_the_protocol_of_the_oldest_service() {
    let mut mesh = Mesh::new();
    mesh.mtls_mode("istio-system", MtlsMode::Disable);
    mesh.pod("app/db-0", "10.0.0.2").plain_pod("legacy/plain", "10.0.0.9");
    mesh.headless("app/old", &[("http", 9000)], &["app/db-0"]);
    // The oldest Service decides even if its endpoint is not ready.
    let mut unready = mesh.endpoint("app/db-0");
    unready.ready = false;
    mesh.endpoint_slice("app/old", vec![unready], &[("http", 9000).into()]);
    mesh.headless("app/young", &[("tcp", 9000)], &["app/db-0"]);
    assert_eq!(arrival_end(&mesh, 9000, ClientBytes::Other), ArrivalEnd::CodecError);
}

#[test]
fn declares_only_the_ingress_ports_of_a_sidecar_object() {
    let mut mesh = mesh_with_mode(MtlsMode::Disable);
    mesh.sidecar("app/in", |sidecar| {
        sidecar.ingress = vec![IngressListener {
            port: IstioPort { number: TCP, protocol: "HTTP".into(), name: "http".into(), target: None },
            default_endpoint: None,
            bind: None,
        }];
    });
    assert_eq!(arrival_end(&mesh, TCP, ClientBytes::Other), ArrivalEnd::CodecError, "the ingress port is HTTP");
    assert_eq!(
        arrival_end(&mesh, HTTP, ClientBytes::Other),
        ArrivalEnd::Delivered,
        "the Sidecar object's ingress list replaces the Service's ports"
    );
}

/// Returns whether port 9000 rejects plaintext from outside the mesh.
fn is_strict(build: impl FnOnce(&mut Mesh)) -> bool {
    let mut mesh = Mesh::new();
    mesh.pod("app/db-0", "10.0.0.2").plain_pod("legacy/plain", "10.0.0.9");
    build(&mut mesh);
    match mesh.reason("legacy/plain", "10.0.0.2:9000", http("x")) {
        Reason::PlaintextToStrict => true,
        Reason::SourceUncaptured => false,
        other => panic!("{other}"),
    }
}

#[test]
fn applies_the_most_specific_peer_authentication() {
    type Build = fn(&mut Mesh);
    let rows: [(&str, Build, bool); 14] = [
        ("nothing: PERMISSIVE", |_| {}, false),
        (
            "mesh",
            |m| {
                m.mtls_mode("istio-system", Strict);
            },
            true,
        ),
        (
            "mesh UNSET: PERMISSIVE",
            |m| {
                m.mtls_mode("istio-system", Unset);
            },
            false,
        ),
        (
            "namespace over mesh",
            |m| {
                m.mtls_mode("istio-system", Strict).mtls_mode("app", Permissive);
            },
            false,
        ),
        (
            "namespace UNSET inherits",
            |m| {
                m.mtls_mode("istio-system", Strict).mtls_mode("app", Unset);
            },
            true,
        ),
        (
            "workload over namespace",
            |m| {
                m.mtls_mode("app", Permissive).peer_authentication("app/w", Some("db"), Strict, &[]);
            },
            true,
        ),
        (
            "workload UNSET inherits",
            |m| {
                m.mtls_mode("app", Strict).peer_authentication("app/w", Some("db"), Unset, &[]);
            },
            true,
        ),
        (
            "port over workload",
            |m| {
                m.peer_authentication("app/w", Some("db"), Permissive, &[(9000, Strict)]);
            },
            true,
        ),
        (
            "another port",
            |m| {
                m.peer_authentication("app/w", Some("db"), Permissive, &[(9001, Strict)]);
            },
            false,
        ),
        (
            "port UNSET inherits",
            |m| {
                m.peer_authentication("app/w", Some("db"), Strict, &[(9000, Unset)]);
            },
            true,
        ),
        (
            "ports of a namespace policy do not count",
            |m| {
                m.peer_authentication("app/n", None, Permissive, &[(9000, Strict)]);
            },
            false,
        ),
        (
            "another workload",
            |m| {
                m.peer_authentication("app/w", Some("web"), Strict, &[]);
            },
            false,
        ),
        (
            "a selector in the root namespace is ignored",
            |m| {
                m.peer_authentication("istio-system/w", Some("db"), Strict, &[]);
            },
            false,
        ),
        (
            "another namespace",
            |m| {
                m.mtls_mode("other", Strict);
            },
            false,
        ),
    ];
    for (row, build, expected) in rows {
        assert_eq!(is_strict(build), expected, "{row}");
    }
}

#[test]
fn prefers_the_oldest_peer_authentication_of_a_level() {
    let young_first = |mesh: &mut Mesh| {
        let policy = |name: &str, created, mode| {
            Fact::PeerAuthentication(PeerAuthentication {
                key: key(name),
                manager: None,
                created: Timestamp(created),
                selector: None,
                mode,
                port_level: Vec::new(),
            })
        };
        mesh.upsert(policy("app/young", 20, Permissive)).upsert(policy("app/old", 10, Strict));
    };
    assert!(is_strict(young_first));
}

#[test]
fn treats_an_empty_selector_as_none() {
    assert!(is_strict(|mesh| {
        mesh.upsert(Fact::PeerAuthentication(PeerAuthentication {
            key: key("app/all"),
            manager: None,
            created: Timestamp(1),
            selector: Some(Labels::default()),
            mode: Strict,
            port_level: Vec::new(),
        }));
    }));
}

#[test]
fn applies_port_level_mtls_to_target_ports() {
    let mut mesh = Mesh::new();
    mesh.pod("app/db-0", "10.0.0.2").plain_pod("legacy/plain", "10.0.0.9");
    mesh.headless("app/db", &[("http", 80, 8080)], &["app/db-0"]);
    mesh.peer_authentication("app/w", Some("db"), Permissive, &[(8080, Strict), (80, Disable), (7777, Strict)]);
    for (port, expected) in
        [(8080, Reason::PlaintextToStrict), (80, Reason::SourceUncaptured), (7777, Reason::PlaintextToStrict)]
    {
        assert_eq!(mesh.reason("legacy/plain", &format!("10.0.0.2:{port}"), http("x")), expected, "{port}");
    }
}

#[test]
fn denies_a_call_by_the_policies_of_the_destination() {
    use AuthorizationAction::{Allow, Deny};
    let cases = [
        ("a DENY policy matches", vec![(Deny, Some("app"))], true),
        ("a DENY policy is for others", vec![(Deny, Some("other"))], false),
        ("an ALLOW policy is for others", vec![(Allow, Some("other"))], true),
        ("one of two ALLOW policies matches", vec![(Allow, Some("other")), (Allow, None)], false),
        ("DENY precedes ALLOW", vec![(Allow, None), (Deny, None)], true),
    ];
    for (case, policies, is_denied) in cases {
        let mut mesh = Mesh::strict();
        mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
        for (position, (action, client_namespace)) in policies.into_iter().enumerate() {
            mesh.upsert(authorization(&format!("app/p{position}"), action, client_namespace));
        }
        let expected = if is_denied { Reason::AuthorizationDenied } else { Reason::HeadlessTcp };
        let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
        assert_eq!((outcome.reason, &outcome.caveats[..]), (expected, &[][..]), "{case}");
        let silent = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Nothing);
        assert_eq!(
            silent.caveats.is_empty(),
            !is_denied,
            "{case}: a policy denies a call only after the client has sent data, so a silent call has just a caveat"
        );
    }
}

/// `request: None` marks an observed call. For such a call, the evidence shows whether a policy denied it. So `walk`
/// does not evaluate the policy, and only names it in a caveat.
#[test]
fn names_policies_as_caveats_of_observed_calls() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    mesh.upsert(authorization("app/deny", AuthorizationAction::Deny, None));
    let observed = Call { request: None, ..call("app/client", "10.0.0.2:9000", ClientBytes::Other) };
    let outcomes = walk(&mesh.index, &observed, Ktime(2));
    assert!(outcomes.iter().all(|outcome| outcome.reason == Reason::HeadlessTcp), "{outcomes:?}");
    assert!(matches!(&outcomes[0].caveats[..], [Caveat::AuthorizationPolicy { .. }]), "{outcomes:?}");
}

#[test]
fn names_unchecked_proxy_versions_as_caveats() {
    for (version, untested) in [
        ("1.30.3", false),
        ("1.30.0-distroless", false),
        ("1.32", false),
        ("1.33.0", true),
        ("1.29.1", true),
        ("1.300.1", true),
    ] {
        let mut mesh = Mesh::strict();
        mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
            if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
                proxy.version = Some(version.into());
            }
        });
        let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
        assert_eq!(!outcome.caveats.is_empty(), untested, "{version}");
    }
}

#[test]
fn names_only_one_of_several_unchecked_versions() {
    let mut mesh = Mesh::strict();
    for (name, ip, version) in [("app/client", "10.0.0.1", "1.33.0"), ("app/db-0", "10.0.0.2", "1.34.0")] {
        mesh.pod_with(name, ip, |pod| {
            if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
                proxy.version = Some(version.into());
            }
        });
    }
    let outcome = mesh.walk_one("app/client", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!(outcome.caveats, [Caveat::UncheckedVersion("1.33.0".into())]);
}

#[test]
fn names_an_unknown_source_as_caveat() {
    let mesh = Mesh::strict();
    let outcome = mesh.walk_one("app/nobody", "10.0.0.2:9000", ClientBytes::Other);
    assert!(matches!(&outcome.caveats[..], [Caveat::Missing(what)] if what.contains("app/nobody")), "{outcome:?}");
}

/// With the mTLS mode DISABLE, the destination's proxy has no `tls_inspector` for the port, so it cannot read the
/// server name (`populateListenerFilters` in istiod).
#[test]
fn compares_the_server_name_only_if_the_proxy_reads_it() {
    for (mode, reason) in [(Permissive, Reason::AuthorizationDenied), (Disable, Reason::ServiceVipTcp)] {
        let mut mesh = mesh_with_mode(mode);
        let sni = AttributeMatch { attribute: Attribute::Sni, values: vec!["db".into()], not_values: Vec::new() };
        let Fact::AuthorizationPolicy(mut policy) = authorization("app/deny", AuthorizationAction::Deny, None) else {
            unreachable!("the function returns a policy");
        };
        policy.rules[0].when = vec![sni];
        mesh.upsert(Fact::AuthorizationPolicy(policy));
        // Because of this DestinationRule, the client's proxy does not add mTLS.
        mesh.destination_rule("app/db", "db", ClientTlsMode::Disable);
        assert_eq!(mesh.reason("app/client", "10.96.0.1:9000", client_hello("db")), reason, "{mode:?}");
    }
}

/// With the mode SIMPLE in a DestinationRule, the client's proxy sends TLS without a mesh certificate. The
/// destination's proxy does not decrypt this TLS, so it cannot see the HTTP request. An ALLOW rule with an HTTP
/// condition, such as the Host, therefore never matches.
#[test]
fn reads_no_http_inside_the_tls_of_a_destination_rule() {
    for (mode, reason) in
        [(ClientTlsMode::Disable, Reason::ServiceVip), (ClientTlsMode::Simple, Reason::AuthorizationDenied)]
    {
        let mut mesh = mesh_with_mode(Permissive);
        let host = AttributeMatch { attribute: Attribute::Host, values: vec!["db".into()], not_values: Vec::new() };
        let Fact::AuthorizationPolicy(mut policy) = authorization("app/allow", AuthorizationAction::Allow, None) else {
            unreachable!("the function returns a policy");
        };
        policy.rules[0].to = vec![vec![host]];
        mesh.upsert(Fact::AuthorizationPolicy(policy));
        mesh.destination_rule("app/db", "db", mode);
        assert_eq!(mesh.reason("app/client", "10.96.0.1:9300", http("db")), reason, "{mode:?}");
    }
}
