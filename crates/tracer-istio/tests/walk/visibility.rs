//! The configuration that a proxy can see: `exportTo`, `Sidecar`s, discovery selectors, revisions and DestinationRules.

use crate::mesh::{Mesh, app_label, config_map, http, tls};
use tracer_istio::mesh::facts::*;
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::ClientBytes;

fn egress(hosts: &[&str]) -> Vec<EgressListener> {
    vec![EgressListener { port: None, bind: None, hosts: hosts.iter().map(|host| (*host).into()).collect() }]
}

/// Returns whether the client's proxy sees the Service of the pod `data/es-0`. If the Service is hidden, the proxy
/// sends plaintext, which the destination rejects.
#[track_caller]
fn is_visible(mesh: &Mesh) -> bool {
    let (reason, causes) = mesh.causes("app/client", "10.0.0.5:9000", ClientBytes::Other);
    match reason {
        Reason::HeadlessTcp => true,
        Reason::PlaintextToStrict => {
            assert_eq!(causes, [Cause::ServiceNotVisible]);
            false
        }
        other => panic!("{other}"),
    }
}

/// Returns a mesh with the pod `data/es-0` (10.0.0.5) and a headless Service for it.
fn mesh_with_export(export_to: Option<ExportTo>) -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.pod("data/es-0", "10.0.0.5");
    mesh.service("data/es", ServiceKind::Headless, &[("tcp", 9000)], &["data/es-0"], |service| {
        service.export_to = export_to;
    });
    mesh
}

#[test]
fn hides_a_service_by_export_to() {
    for (export_to, visible) in [
        (None, true),
        (Some(ExportTo::All), true),
        (Some(ExportTo::OwnNamespace), false),
        (Some(ExportTo::NoNamespace), false),
        (Some(ExportTo::Namespaces(vec!["app".into()])), true),
        (Some(ExportTo::Namespaces(vec!["other".into()])), false),
    ] {
        assert_eq!(is_visible(&mesh_with_export(export_to.clone())), visible, "{export_to:?}");
    }
    let mut mesh = mesh_with_export(None);
    mesh.change_config(|config| config.default_service_export_to = ExportTo::OwnNamespace);
    assert!(!is_visible(&mesh), "the default exportTo applies");
}

#[test]
fn hides_services_that_a_sidecar_does_not_import() {
    for (hosts, visible) in [
        (&["*/*"][..], true),
        (&["./*", "istio-system/*"], false),
        (&["data/*"], true),
        (&["data/es.data.svc.cluster.local"], true),
        (&["data/other.data.svc.cluster.local"], false),
        (&["*/*.data.svc.cluster.local"], true),
        (&["~/*"], false),
    ] {
        let mut mesh = mesh_with_export(None);
        mesh.sidecar("app/default", |sidecar| sidecar.egress = egress(hosts));
        assert_eq!(is_visible(&mesh), visible, "{hosts:?}");
    }
}

/// Since Istio 1.31, an entry such as `~data/*` in a `Sidecar`'s egress hosts excludes the matching Services. In older
/// versions, `~` has a meaning only in `~/*`, which imports nothing. The cases vary istiod's version, while the
/// client's sidecar stays at 1.30.3.
#[test]
fn hides_services_that_a_sidecar_excludes() {
    for (version, hosts, visible) in [
        ("1.31.0", &["*/*", "~data/*"][..], false),
        ("1.31.0", &["*/*", "~other/*"], true),
        ("1.31.0", &["*/*", "~data/es.data.svc.cluster.local"], false),
        ("1.31.0", &["*/*", "~data/other.data.svc.cluster.local"], true),
        ("1.31.0", &["data/*", "~/*.data.svc.cluster.local"], false),
        ("1.31.0", &["*/*", "~./*"], true),
        ("1.30.3", &["data/*", "~/*.data.svc.cluster.local"], true),
        ("1.30.3", &["~/*"], false),
        ("1.30.3", &["data/*", "~/*"], true),
        ("1.31.0", &["data/*", "~/*"], false),
        // Istio 1.30 would have rejected a `Sidecar` with `~data/*` as invalid. Because the `Sidecar` is in the
        // cluster, the engine assumes that istiod is really 1.31 or later, and applies the exclusion.
        ("1.30.3", &["*/*", "~data/*"], false),
    ] {
        let mut mesh = mesh_with_export(None);
        mesh.change_config(|_| {}).upsert(Fact::ControlPlane(ControlPlane {
            version: Some(version.into()),
            ..ControlPlane::with_defaults("default".into())
        }));
        mesh.sidecar("app/default", |sidecar| sidecar.egress = egress(hosts));
        assert_eq!(is_visible(&mesh), visible, "{version} {hosts:?}");
    }
}

#[test]
fn prefers_the_most_specific_sidecar() {
    let mut mesh = mesh_with_export(None);
    mesh.sidecar("istio-system/default", |sidecar| sidecar.egress = egress(&["./*"]));
    assert!(!is_visible(&mesh));
    mesh.sidecar("app/default", |sidecar| sidecar.egress = egress(&["data/*"]));
    assert!(is_visible(&mesh));
    mesh.sidecar("app/own", |sidecar| {
        sidecar.workload_selector = Some(app_label("client"));
        sidecar.egress = egress(&["./*"]);
    });
    assert!(!is_visible(&mesh));
    mesh.sidecar("app/own", |sidecar| sidecar.workload_selector = Some(app_label("other")));
    assert!(is_visible(&mesh));
}

#[test]
fn prefers_the_outbound_policy_of_a_sidecar() {
    let mut mesh = Mesh::strict();
    mesh.peer_authentication("app/open", Some("db"), MtlsMode::Permissive, &[]);
    let reason = |mesh: &Mesh| mesh.reason("app/client", "10.0.0.2:7777", ClientBytes::Other);
    assert_eq!(reason(&mesh), Reason::Passthrough);
    mesh.registry_only();
    assert_eq!(reason(&mesh), Reason::Blackhole);
    mesh.sidecar("app/default", |sidecar| sidecar.outbound = None);
    assert_eq!(reason(&mesh), Reason::Blackhole);
    mesh.sidecar("app/default", |sidecar| sidecar.outbound = Some(OutboundPolicy::AllowAny));
    assert_eq!(reason(&mesh), Reason::Passthrough);
}

#[test]
fn uses_the_mesh_configuration_of_the_proxys_revision() {
    let mut mesh = Mesh::strict();
    mesh.change_config(|_| {});
    mesh.upsert(config_map("canary", MeshConfig { outbound: OutboundPolicy::RegistryOnly, ..MeshConfig::default() }));
    assert_eq!(mesh.reason("app/client", "10.0.0.2:7777", ClientBytes::Other), Reason::PlaintextToStrict);
    mesh.pod_with("app/client", "10.0.0.1", |pod| {
        if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
            proxy.revision = Some("canary".into());
        }
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.2:7777", ClientBytes::Other), Reason::Blackhole);
}

#[test]
fn ignores_namespaces_that_no_discovery_selector_matches() {
    let mut mesh = mesh_with_export(None);
    let namespace = |name: &str, labels| Fact::Namespace(Namespace { name: name.into(), labels });
    mesh.upsert(namespace("app", app_label("mesh"))).upsert(namespace("data", Labels::default()));
    mesh.upsert(namespace("istio-system", app_label("mesh")));
    let selector = |operator, values: &[&str]| LabelSelector {
        match_labels: Labels::default(),
        match_expressions: vec![LabelExpression {
            key: "app".into(),
            operator,
            values: values.iter().map(|value| (*value).into()).collect(),
        }],
    };
    for (operator, values, visible) in [
        (LabelOperator::In, &["mesh"][..], false),
        (LabelOperator::Exists, &[], false),
        (LabelOperator::NotIn, &["mesh"], true),
        (LabelOperator::DoesNotExist, &[], true),
    ] {
        mesh.change_config(|config| {
            config.discovery_selectors = vec![
                selector(operator, values),
                LabelSelector { match_labels: app_label("other"), match_expressions: Vec::new() },
            ];
        });
        assert_eq!(
            mesh.walk("app/client", "10.0.0.5:9000", ClientBytes::Other)[0].reason == Reason::HeadlessTcp,
            visible,
            "{operator:?}"
        );
    }
}

#[test]
fn prefers_destination_rules_in_the_clients_namespace_then_in_the_services() {
    let disabled =
        |mesh: &Mesh| mesh.reason("app/client", "10.0.0.5:9000", ClientBytes::Other) == Reason::PlaintextToStrict;
    let es = "es.data.svc.cluster.local";
    let mut mesh = mesh_with_export(None);
    mesh.destination_rule("istio-system/all", "*.local", ClientTlsMode::Disable);
    assert!(disabled(&mesh), "the rule of the root namespace applies");
    mesh.destination_rule("data/es", es, ClientTlsMode::IstioMutual);
    assert!(!disabled(&mesh), "the Service's namespace precedes the root namespace");
    mesh.destination_rule("app/es", "*.data.svc.cluster.local", ClientTlsMode::Disable);
    assert!(disabled(&mesh), "the client's namespace precedes the Service's, even with a wildcard host");
    mesh.destination_rule("app/exact", es, ClientTlsMode::IstioMutual);
    assert!(!disabled(&mesh), "within a namespace, the rule with the most specific host applies");
}

#[test]
fn ignores_hidden_destination_rules() {
    for (export_to, applies) in [
        (None, true),
        (Some(ExportTo::OwnNamespace), false),
        (Some(ExportTo::Namespaces(vec!["other".into()])), false),
        (Some(ExportTo::Namespaces(vec!["app".into()])), true),
    ] {
        let mut mesh = mesh_with_export(None);
        mesh.destination_rule("data/es", "es", ClientTlsMode::Disable);
        mesh.destination_rule_with("data/es", "es", |rule| {
            rule.export_to = export_to.clone();
            rule.traffic_policy =
                Some(TrafficPolicy { tls: Some(tls(ClientTlsMode::Disable)), ..TrafficPolicy::default() });
        });
        let disabled = mesh.reason("app/client", "10.0.0.5:9000", ClientBytes::Other) == Reason::PlaintextToStrict;
        assert_eq!(disabled, applies, "{export_to:?}");
    }
}

#[test]
fn a_destination_rule_that_selects_the_client_replaces_all_others() {
    let mut mesh = mesh_with_export(None);
    let policy = |mode| Some(TrafficPolicy { tls: Some(tls(mode)), ..TrafficPolicy::default() });
    let es = "es.data.svc.cluster.local";
    mesh.destination_rule_with("app/some", es, |rule| {
        rule.workload_selector = Some(app_label("client"));
        rule.traffic_policy = policy(ClientTlsMode::Disable);
    });
    mesh.destination_rule("app/all", es, ClientTlsMode::IstioMutual);
    assert_eq!(mesh.reason("app/client", "10.0.0.5:9000", ClientBytes::Other), Reason::PlaintextToStrict);
    mesh.destination_rule_with("app/some", es, |rule| {
        rule.workload_selector = Some(app_label("other"));
        rule.traffic_policy = policy(ClientTlsMode::Disable);
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.5:9000", ClientBytes::Other), Reason::HeadlessTcp);
}

/// A rule with a `workloadSelector` has no effect on clients in other namespaces. These clients get a less specific
/// rule instead (`setDestinationRules` in istiod).
#[test]
fn a_destination_rule_with_a_selector_applies_only_in_its_namespace() {
    let mut mesh = mesh_with_export(None);
    mesh.destination_rule("istio-system/all", "*.local", ClientTlsMode::Disable);
    mesh.destination_rule_with("data/some", "es", |rule| {
        rule.workload_selector = Some(app_label("client"));
        rule.export_to = Some(ExportTo::All);
        rule.traffic_policy =
            Some(TrafficPolicy { tls: Some(tls(ClientTlsMode::IstioMutual)), ..TrafficPolicy::default() });
    });
    assert_eq!(mesh.reason("app/client", "10.0.0.5:9000", ClientBytes::Other), Reason::PlaintextToStrict);
}

#[test]
fn calls_a_hidden_service_through_a_shared_listener() {
    let mut mesh = mesh_with_export(Some(ExportTo::OwnNamespace));
    // The HTTP port of `app/seen` creates the listener `0.0.0.0:9000`, which accepts calls to any address. So this
    // listener also accepts the call to a pod of the hidden Service `data/es`.
    mesh.headless("app/seen", &[("http", 9000)], &["app/db-0"]);
    mesh.pod("data/es-0", "10.0.0.5");
    let (reason, causes) = mesh.causes("app/client", "10.0.0.5:9000", http("10.0.0.5"));
    assert_eq!((reason, causes), (Reason::PlaintextToStrict, vec![Cause::ServiceNotVisible, Cause::HostIsPodIp]));
    // Now `Host` names the visible Service `app/seen`, so the proxy uses mutual TLS and expects the identity of that
    // Service's pods. But the call still goes to `data/es-0`, which has another identity.
    assert_eq!(mesh.reason("app/client", "10.0.0.5:9000", http("seen")), Reason::IdentityMismatch);
}

/// ServiceEntries in two namespaces declare the same host. The client's proxy uses the ServiceEntries of only one of
/// these namespaces (`selectServices` in istiod).
#[test]
fn uses_one_namespace_for_each_host() {
    let mut mesh = Mesh::strict();
    mesh.registry_only();
    let declare = |mesh: &mut Mesh, name: &str, port: u16, host: &str| {
        mesh.service_entry(name, (port, "TCP"), |entry| {
            entry.hosts = vec![host.into()];
            entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
        });
    };
    let reaches = |mesh: &Mesh, port: u16| {
        mesh.reason("app/client", &format!("192.0.2.7:{port}"), ClientBytes::Other) != Reason::Blackhole
    };
    declare(&mut mesh, "one/api", 1001, "api.example.com");
    declare(&mut mesh, "two/api", 1002, "api.example.com");
    assert_eq!([1001, 1002].map(|port| reaches(&mesh, port)), [true, false], "the oldest counts");
    declare(&mut mesh, "one/more", 1004, "api.example.com");
    assert_eq!([1001, 1002, 1004].map(|port| reaches(&mesh, port)), [true, false, true]);
    declare(&mut mesh, "app/api", 1003, "api.example.com");
    assert_eq!([1001, 1002, 1003].map(|port| reaches(&mesh, port)), [false, false, true], "client's namespace wins");

    let host = "web.shop.svc.cluster.local";
    declare(&mut mesh, "one/web", 2001, host);
    assert!(reaches(&mesh, 2001));
    mesh.cluster_ip("shop/web", "10.96.0.1", &[("tcp", 80)], &["app/db-0"]);
    assert!(!reaches(&mesh, 2001), "a Kubernetes Service precedes a ServiceEntry");
    let calls_service = |mesh: &Mesh| mesh.reason("app/client", "10.96.0.1:80", ClientBytes::Other);
    assert_eq!(calls_service(&mesh), Reason::ServiceVipTcp);
    declare(&mut mesh, "app/web", 2002, host);
    assert_eq!(calls_service(&mesh), Reason::Blackhole, "the client's namespace precedes the Kubernetes Service");
}
