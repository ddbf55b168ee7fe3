//! Ambient mode: what the ztunnels of the client and of the server do with a connection.

use crate::mesh::{Mesh, addr, call, client_hello, http};
use tracer_engine::mesh::facts::{
    AmbientCapture, ClientTlsMode, Enrolment, Fact, MtlsMode, Namespace, Node, ServiceEntryVisibility, Visibility,
};
use tracer_engine::net::{Endpoint, Ktime};
use tracer_engine::verdict::{Cause, Reason, Security};
use tracer_engine::walk::outcome::{Call, Caveat, Circumstances, ClientBytes, HopBytes, HopTarget};
use tracer_engine::walk::walk;

fn mesh() -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.ambient_pod("amb/a-0", "10.0.0.20").ambient_pod("amb/b-0", "10.0.0.21");
    mesh
}

fn addresses(endpoints: &[Endpoint]) -> Vec<String> {
    endpoints.iter().map(ToString::to_string).collect()
}

#[test]
fn uses_hbone_between_ambient_pods_on_any_port() {
    let mesh = mesh();
    for sends in [ClientBytes::Nothing, ClientBytes::Other, http("x"), client_hello("a")] {
        let outcome = mesh.walk_one("amb/a-0", "10.0.0.21:7777", sends);
        assert_eq!((outcome.reason, outcome.security), (Reason::AmbientHbone, Security::MutualTls));
        assert_eq!(outcome.caveats, []);
        let hop = outcome.path.hop.expect("a hop");
        assert_eq!((hop.begins, addresses(&hop.via)), (HopBytes::Hbone, vec!["10.0.0.21:15008".to_owned()]));
        assert!(matches!(&hop.to, HopTarget::OneOf(at) if addresses(at) == ["10.0.0.21:7777"]), "{:?}", hop.to);
    }
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.20:80", http("x")), Reason::SelfCall);
}

#[test]
fn sends_plaintext_to_a_sidecar_without_hbone() {
    let mut mesh = mesh();
    let (reason, causes) = mesh.causes("amb/a-0", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!((reason, causes), (Reason::PlaintextToStrict, vec![Cause::AmbientToSidecar]));
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
        let tunnel = ("networking.istio.io/tunnel".into(), "http".into());
        pod.labels = pod.labels.iter().cloned().chain([tunnel]).collect();
    });
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.2:9000", ClientBytes::Other), Reason::AmbientHbone);
}

#[test]
fn denies_clients_without_identity_if_strict() {
    let mut mesh = mesh();
    for (from, cause) in [("legacy/plain", Cause::SourceNotInMesh), ("app/client", Cause::PortUndeclared)] {
        for sends in [ClientBytes::Nothing, http("x"), client_hello("a")] {
            let (reason, causes) = mesh.causes(from, "10.0.0.21:7777", sends);
            assert_eq!((reason, causes[0]), (Reason::AmbientPolicyDenied, cause), "{from}");
            assert_eq!(causes.contains(&Cause::SidecarToAmbient), from == "app/client");
        }
    }
    mesh.mtls_mode("amb", MtlsMode::Permissive);
    assert_eq!(
        mesh.reason("legacy/plain", "10.0.0.21:7777", ClientBytes::Nothing),
        Reason::SourceUncaptured,
        "ztunnel does not wait for the first bytes"
    );
}

#[test]
fn passes_calls_to_pods_outside_the_mesh_through() {
    let mesh = mesh();
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.9:80", http("x")), Reason::Passthrough);
}

#[test]
fn sends_cluster_ip_calls_to_endpoints() {
    let mut mesh = mesh();
    mesh.cluster_ip("amb/b", "10.96.0.7", &[("http", 80, 8080)], &["amb/b-0"]);
    let outcome = mesh.walk_one("amb/a-0", "10.96.0.7:80", http("b"));
    assert_eq!(outcome.reason, Reason::AmbientHbone);
}

#[test]
fn has_one_reason_for_any_first_bytes() {
    let outcomes = mesh().walk("amb/a-0", "10.0.0.21:7777", ClientBytes::Unknown);
    assert_eq!(outcomes.len(), 4);
    assert!(outcomes.iter().all(|outcome| outcome.reason == Reason::AmbientHbone));
}

/// A waypoint's label `istio.io/waypoint-for` decides which calls the waypoint serves:
/// - `workload`: calls to pod addresses
/// - `all`: calls to pod addresses and to Services
/// - `none`: no calls
/// - without the label: calls to Services
#[test]
fn uses_a_waypoint_for_its_traffic_type() {
    let labels = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
    for (traffic, for_pod_ip, for_service) in
        [(Some("workload"), true, false), (Some("all"), true, true), (Some("none"), false, false), (None, false, true)]
    {
        let mut mesh = mesh();
        mesh.upsert(Fact::Namespace(Namespace {
            name: "amb".into(),
            labels: labels(&[("istio.io/use-waypoint", "way")]),
        }));
        mesh.cluster_ip("amb/b", "10.96.0.7", &[("tcp", 80)], &["amb/b-0"]);
        mesh.pod_with("amb/way-0", "10.0.0.25", |pod| {
            pod.enrolment = Enrolment::None.into();
            let gateway_name = ("gateway.networking.k8s.io/gateway-name", "way");
            pod.labels = traffic.map_or_else(
                || labels(&[gateway_name]),
                |traffic| labels(&[gateway_name, ("istio.io/waypoint-for", traffic)]),
            );
        });
        let via = |to| {
            let outcome = mesh.walk_one("amb/a-0", to, ClientBytes::Other);
            let has_caveat = outcome.caveats.contains(&Caveat::Waypoint("way".into()));
            (addresses(&outcome.path.hop.expect("a hop").via), has_caveat)
        };
        let expected =
            |waypoint| (vec![if waypoint { "10.0.0.25:15008" } else { "10.0.0.21:15008" }.to_owned()], waypoint);
        assert_eq!(via("10.0.0.21:7777"), expected(for_pod_ip), "{traffic:?}");
        assert_eq!(via("10.96.0.7:80"), expected(for_service), "{traffic:?}");
    }
}

#[test]
fn a_waypoint_accepts_calls_to_a_service_without_endpoints() {
    let mut mesh = mesh();
    mesh.upsert(Fact::Namespace(Namespace {
        name: "amb".into(),
        labels: [("istio.io/use-waypoint".into(), "way".into())].into_iter().collect(),
    }));
    mesh.cluster_ip("amb/b", "10.96.0.7", &[("tcp", 80)], &[]);
    let outcome = mesh.walk_one("amb/a-0", "10.96.0.7:80", ClientBytes::Other);
    assert!(outcome.caveats.iter().any(|caveat| caveat.to_string().contains("waypoint way")), "{outcome:?}");
}

#[test]
fn leaves_the_address_of_a_missing_waypoint_unknown() {
    let mut mesh = mesh();
    mesh.pod_with("amb/b-0", "10.0.0.21", |pod| {
        pod.enrolment = Enrolment::Ambient(AmbientCapture::default()).into();
        pod.labels = [("istio.io/use-waypoint".into(), "way".into())].into_iter().collect();
    });
    let outcome = mesh.walk_one("amb/a-0", "10.0.0.21:7777", ClientBytes::Other);
    assert_eq!((outcome.reason, outcome.path.hop.map(|hop| hop.to)), (Reason::AmbientHbone, Some(HopTarget::Unknown)));
    assert!(outcome.caveats.iter().any(|caveat| caveat.to_string().contains("waypoint way")), "{:?}", outcome.caveats);
    mesh.pod_with("amb/b-0", "10.0.0.21", |pod| {
        pod.enrolment = Enrolment::Ambient(AmbientCapture::default()).into();
        pod.labels = [("istio.io/use-waypoint".into(), "none".into())].into_iter().collect();
    });
    assert_eq!(mesh.walk_one("amb/a-0", "10.0.0.21:7777", ClientBytes::Other).caveats, []);
}

#[test]
fn uses_hbone_from_a_sidecar_to_ambient_endpoints_of_a_service() {
    let mut mesh = mesh();
    mesh.cluster_ip("amb/b", "10.96.0.7", &[("http", 80, 8080)], &["amb/b-0"]);
    let outcome = mesh.walk_one("app/client", "10.96.0.7:80", http("b.amb"));
    assert_eq!((outcome.reason, outcome.security), (Reason::ServiceVip, Security::MutualTls));
    let hop = outcome.path.hop.expect("a hop");
    assert_eq!(hop.begins, HopBytes::Hbone);
    assert_eq!(addresses(&hop.via), ["10.0.0.21:15008"]);
    mesh.destination_rule("amb/b", "b.amb.svc.cluster.local", ClientTlsMode::Disable);
    assert_eq!(mesh.reason("app/client", "10.96.0.7:80", http("b.amb")), Reason::AmbientPolicyDenied);
}

/// ztunnel itself chooses an endpoint of the Service. If the Service has no endpoint for the called port, ztunnel
/// closes the connection.
#[test]
fn sends_service_calls_to_endpoints_or_nowhere() {
    let mut mesh = mesh();
    mesh.cluster_ip("legacy/plain", "10.96.0.8", &[("http", 80, 8080)], &["legacy/plain"]);
    mesh.cluster_ip::<(&str, u16)>("amb/empty", "10.96.0.9", &[("http", 80)], &[]);
    let outcome = mesh.walk_one("amb/a-0", "10.96.0.8:80", http("plain"));
    let hop = outcome.path.hop.expect("a hop");
    assert_eq!((outcome.reason, hop.via), (Reason::Passthrough, vec![]));
    assert!(matches!(&hop.to, HopTarget::OneOf(at) if addresses(at) == ["10.0.0.9:8080"]), "{:?}", hop.to);
    for to in ["10.96.0.9:80", "10.96.0.8:81"] {
        assert_eq!(mesh.reason("amb/a-0", to, http("x")), Reason::NoHealthyUpstream, "{to}");
    }
    mesh.service_entry("amb/outside", (443, "TLS"), |entry| {
        entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
    });
    let hop = mesh.walk_one("amb/a-0", "192.0.2.7:443", client_hello("x")).path.hop.expect("a hop");
    assert!(matches!(&hop.to, HopTarget::OneOf(at) if addresses(at) == ["10.9.9.9:443"]), "{:?}", hop.to);
}

#[test]
fn ztunnel_ignores_a_hidden_service_entry() {
    for (entry, default, is_used) in [
        ("app/outside", Visibility::Public, true),
        ("app/outside", Visibility::Namespace, false),
        ("amb/outside", Visibility::Namespace, true),
        ("amb/outside", Visibility::None, false),
    ] {
        let mut mesh = mesh();
        let limit = ServiceEntryVisibility { default, policies: Vec::new(), applies_to_sidecars: false };
        mesh.change_config(|config| config.service_entry_visibility = Some(limit));
        mesh.service_entry(entry, (443, "TLS"), |entry| {
            entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
        });
        let hop = mesh.walk_one("amb/a-0", "192.0.2.7:443", client_hello("x")).path.hop.expect("a hop");
        assert_eq!(matches!(hop.to, HopTarget::OneOf(_)), is_used, "{entry} {default:?}");
    }
}

/// The kubelet and pods with `hostNetwork` bypass ztunnel if they call a pod on their own node.
#[test]
fn exempts_clients_on_the_pods_own_node() {
    let mut mesh = mesh();
    for (name, address) in [("node", "192.0.2.1"), ("other", "192.0.2.2")] {
        mesh.upsert(Fact::Node(Node {
            name: name.into(),
            addresses: [addr(address)].into_iter().collect(),
            pod_cidrs: [].into_iter().collect(),
        }));
        mesh.pod_with(&format!("host/{name}"), address, |pod| {
            (pod.host_network, pod.node, pod.enrolment) = (true, name.into(), Enrolment::None.into());
        });
    }
    for from in ["192.0.2.1", "host/node"] {
        assert_eq!(mesh.reason(from, "10.0.0.21:80", http("x")), Reason::SourceUncaptured, "{from}");
    }
    for from in ["192.0.2.2", "host/other"] {
        assert_eq!(mesh.reason(from, "10.0.0.21:80", http("x")), Reason::AmbientPolicyDenied, "{from}");
    }
    let forwarded = Circumstances { forwarded_by_node: true, ..Circumstances::default() };
    let call = Call { circumstances: forwarded, ..call("192.0.2.1", "10.0.0.21:80", http("x")) };
    assert_eq!(
        walk(&mesh.index, &call, Ktime(2))[0].reason,
        Reason::AmbientPolicyDenied,
        "a connection that the node only forwards, for a NodePort, does not bypass ztunnel"
    );
}

/// The annotations of a pod limit what ztunnel captures.
#[test]
fn captures_dns_and_inbound_connections_by_default() {
    let mut mesh = mesh();
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.21:53", ClientBytes::Other), Reason::DnsProxy);
    assert_eq!(mesh.reason("legacy/plain", "10.0.0.20:80", http("x")), Reason::AmbientPolicyDenied);
    let capture = AmbientCapture { inbound: false, dns: false };
    mesh.pod_with("amb/a-0", "10.0.0.20", |pod| pod.enrolment = Enrolment::Ambient(capture).into());
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.21:53", ClientBytes::Other), Reason::AmbientHbone);
    assert_eq!(mesh.reason("legacy/plain", "10.0.0.20:80", http("x")), Reason::SourceUncaptured);
    assert_eq!(mesh.reason("amb/b-0", "10.0.0.20:80", http("x")), Reason::AmbientHbone);
}
