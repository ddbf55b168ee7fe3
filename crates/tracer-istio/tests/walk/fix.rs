//! Fixes for a single rejected call, and for several calls together.
//!
//! `tracer-cli/tests/commands/explain/fix.rs` tests the shell commands of the fixes. For each test cluster, it applies the
//! commands to the cluster's objects, and checks that the rejected calls work afterwards.

use crate::mesh::{Mesh, addr, app_label, authorization, call, client_hello, http, key, tls};
use tracer_istio::fix::{CallEvidence, Fix, ObjectChange, RejectedCall, find_fix};
use tracer_istio::mesh::facts::*;
use tracer_istio::net::Ktime;
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Cause, Class, Reason, Security, Verdict};
use tracer_istio::walk::explain;
use tracer_istio::walk::outcome::{Call, ClientBytes};

/// A call: source, destination and first bytes.
type TestCall<'a> = (&'a str, &'a str, ClientBytes);

fn fix_calls(mesh: &mut Mesh, calls: &[TestCall<'_>]) -> Fix {
    let calls: Vec<_> = calls.iter().map(|(from, to, sends)| call(from, to, sends.clone())).collect();
    let verdicts: Vec<_> = calls.iter().map(|call| predict(&mesh.index, call, Ktime(2))).collect();
    let rejected = calls.iter().zip(&verdicts).filter_map(|(call, verdict)| RejectedCall::new(call, verdict, Ktime(2)));
    find_fix(&mut mesh.index, &rejected.collect::<Vec<_>>())
}

/// Returns the changes that fix a call, and the verdict on the call after these changes.
pub(crate) fn fix_call(
    mesh: &mut Mesh,
    from: &str,
    to: &str,
    sends: ClientBytes,
) -> Option<(Vec<ObjectChange>, Verdict)> {
    let Fix { changes, repairs, .. } = fix_calls(mesh, &[(from, to, sends)]);
    assert!(repairs.len() <= 1 && repairs.iter().flatten().count() == usize::from(!changes.is_empty()), "{repairs:?}");
    repairs.into_iter().next()?.map(|repair| (changes, repair.then))
}

#[track_caller]
fn only_change(changes: &[ObjectChange]) -> &ObjectChange {
    assert_eq!(changes.len(), 1, "{changes:?}");
    &changes[0]
}

#[track_caller]
fn service(changes: &[ObjectChange]) -> &Service {
    match &only_change(changes).after {
        Fact::Service(service) => service,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn policy(changes: &[ObjectChange]) -> &PeerAuthentication {
    match &only_change(changes).after {
        Fact::PeerAuthentication(policy) => policy,
        other => panic!("{other:?}"),
    }
}

fn ports(service: &Service) -> Vec<(&str, u16)> {
    service.ports.iter().map(|port| (&*port.name, port.port)).collect()
}

fn weakenings(changes: &[ObjectChange]) -> Vec<String> {
    changes.iter().flat_map(|change| &change.weakens).map(ToString::to_string).collect()
}

#[test]
fn declares_a_port_in_a_new_headless_service() {
    let mut mesh = Mesh::strict();
    let (changes, then) = fix_call(&mut mesh, "app/client", "10.0.0.2:7777", http("10.0.0.2")).expect("a fix");
    assert_eq!((then.reason, then.security), (Some(Reason::AnyHost), Security::MutualTls));
    let new = service(&changes);
    assert_eq!((&new.key, &new.kind), (&key("app/db-0-headless"), &ServiceKind::Headless));
    assert_eq!(ports(new), [("port-7777", 7777)], "for HTTP, the port's name declares no protocol");
    assert_eq!((&only_change(&changes).before, weakenings(&changes)), (&None, Vec::new()));
    let (changes, then) = fix_call(&mut mesh, "app/client", "10.0.0.2:7777", ClientBytes::Other).expect("a fix");
    assert_eq!(ports(service(&changes)), [("tcp-7777", 7777)]);
    assert_eq!(then.reason, Some(Reason::HeadlessTcp));
}

#[test]
fn adds_a_port_to_an_existing_headless_service() {
    let mut mesh = Mesh::strict();
    mesh.service("app/db", ServiceKind::Headless, &[("tcp-a", 9000)], &["app/db-0"], |service| {
        service.selector = app_label("db");
    });
    let (changes, _) = fix_call(&mut mesh, "app/client", "10.0.0.2:7777", ClientBytes::Other).expect("a fix");
    let Some(Fact::Service(before)) = &only_change(&changes).before else { panic!("{changes:?}") };
    assert_eq!(ports(before), [("tcp-a", 9000)]);
    assert_eq!(ports(service(&changes)), [("tcp-a", 9000), ("tcp-7777", 7777)]);
}

#[test]
fn gives_new_objects_unused_names() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/db-0-headless", "10.96.0.1", &[("http", 80)], &["app/client"]);
    mesh.peer_authentication("app/db-0-port-mtls", Some("other"), MtlsMode::Strict, &[]);
    let (changes, _) = fix_call(&mut mesh, "app/client", "10.0.0.2:7777", ClientBytes::Other).expect("a fix");
    assert_eq!(service(&changes).key, key("app/db-0-headless-2"));
    let (changes, _) = fix_call(&mut mesh, "legacy/plain", "10.0.0.2:7777", ClientBytes::Other).expect("a fix");
    assert_eq!(policy(&changes).key, key("app/db-0-port-mtls-2"));
}

#[test]
fn does_not_mix_pods_with_and_without_sidecar_in_a_service() {
    let mut mesh = Mesh::strict();
    mesh.plain_pod("app/db-1", "10.0.0.3");
    let call = |mesh: &mut Mesh| fix_call(mesh, "app/client", "10.0.0.2:7777", ClientBytes::Other);
    assert_eq!(call(&mut mesh), None, "a Service with both pods would make clients send plaintext to both");
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
        pod.labels = [("app", "db"), ("statefulset.kubernetes.io/pod-name", "db-0")]
            .map(|(key, value)| (key.into(), value.into()))
            .into_iter()
            .collect();
    });
    let (changes, _) = call(&mut mesh).expect("the pod can be selected by its name");
    let selector = &service(&changes).selector;
    assert_eq!(selector.get("statefulset.kubernetes.io/pod-name").map(|name| &**name), Some("db-0"));
}

#[test]
fn accepts_plaintext_on_one_port_for_a_client_outside_the_mesh() {
    let mut mesh = Mesh::strict();
    let (changes, then) = fix_call(&mut mesh, "legacy/plain", "10.0.0.2:9000", ClientBytes::Other).expect("a fix");
    assert_eq!(then.reason, Some(Reason::SourceUncaptured));
    let new = policy(&changes);
    assert_eq!((new.mode, &new.port_level[..]), (MtlsMode::Unset, &[(9000, MtlsMode::Permissive)][..]));
    assert_eq!(weakenings(&changes), ["port 9000 of app/db-0 will accept plaintext"]);
    mesh.peer_authentication(
        "app/own",
        Some("db"),
        MtlsMode::Strict,
        &[(9000, MtlsMode::Strict), (80, MtlsMode::Disable)],
    );
    let (changes, _) = fix_call(&mut mesh, "legacy/plain", "10.0.0.2:9000", ClientBytes::Other).expect("a fix");
    assert!(
        only_change(&changes).before.is_some(),
        "the existing policy must change, because Istio honours only the oldest policy that selects a pod"
    );
    assert_eq!(policy(&changes).port_level, [(80, MtlsMode::Disable), (9000, MtlsMode::Permissive)]);
}

#[test]
fn prefers_a_selector_for_one_workload() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
        pod.labels =
            [("app", "db"), ("tier", "primary")].map(|(key, value)| (key.into(), value.into())).into_iter().collect();
    });
    mesh.pod("app/db-9", "10.0.0.3");
    mesh.service("app/db", ServiceKind::Headless, &[("tcp", 9000)], &["app/db-0", "app/db-9"], |service| {
        service.selector = app_label("db");
    });
    let (changes, _) = fix_call(&mut mesh, "legacy/plain", "10.0.0.2:9000", ClientBytes::Other).expect("a fix");
    let selector = policy(&changes).selector.as_ref().expect("a selector");
    assert_eq!(selector.get("tier").map(|tier| &**tier), Some("primary"));
    mesh.peer_authentication("app/own", Some("db"), MtlsMode::Strict, &[]);
    let (changes, _) = fix_call(&mut mesh, "legacy/plain", "10.0.0.2:9000", ClientBytes::Other).expect("a fix");
    let both = "port 9000 of app/db-0 and of other workloads with the same labels will accept plaintext";
    assert_eq!(weakenings(&changes), [both], "the policy that applies to the pod selects both workloads");
}

/// In the root namespace, Istio ignores PeerAuthentications with a selector.
#[test]
fn proposes_no_workload_policy_in_the_root_namespace() {
    let mut mesh = Mesh::strict();
    mesh.pod("istio-system/gw-0", "10.0.0.30");
    assert_eq!(fix_call(&mut mesh, "legacy/plain", "10.0.0.30:9000", ClientBytes::Other), None);
}

/// If the client or the destination is a gateway, a fix must never make a port accept plaintext. As a destination, a
/// gateway takes its TLS settings from its Gateway object. As a client, a gateway can use mutual TLS.
#[test]
fn does_not_accept_plaintext_for_a_gateway() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("edge/ingress", "10.0.0.40", |pod| pod.enrolment = Enrolment::Gateway.into());
    // This call stands for an HTTP request that left the gateway as plaintext. `uid` must be `Some`, or the simulation
    // would let the gateway encrypt the request (see `Call::uid`).
    let call = Call { uid: Some(1337), ..call("edge/ingress", "10.0.0.2:9000", http("shop.example.com")) };
    let verdict = predict(&mesh.index, &call, Ktime(2));
    let rejected = RejectedCall::new(&call, &verdict, Ktime(2)).expect("STRICT rejects plaintext");
    let Fix { changes, .. } = find_fix(&mut mesh.index, &[rejected]);
    assert_eq!(weakenings(&changes), [""; 0]);
}

#[test]
fn accepts_plaintext_at_an_ambient_destination() {
    let mut mesh = Mesh::strict();
    mesh.ambient_pod("amb/a-0", "10.0.0.20");
    let (changes, then) = fix_call(&mut mesh, "legacy/plain", "10.0.0.20:9000", ClientBytes::Other).expect("a fix");
    assert_eq!((&*policy(&changes).key.namespace, then.class), ("amb", Class::Unmeshed));
}

#[test]
fn proposes_no_destination_rule_that_breaks_other_endpoints() {
    let mut mesh = Mesh::strict();
    mesh.pod("app/db-1", "10.0.0.3").headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    mesh.change_capture("app/db-0", |capture| capture.exclude_inbound_ports.push(9000));
    let (changes, _) = fix_call(&mut mesh, "app/client", "10.0.0.2:9000", ClientBytes::Other).expect("a fix");
    let Fact::DestinationRule(rule) = &only_change(&changes).after else { panic!("{changes:?}") };
    assert_eq!(&*rule.host, "db.app.svc.cluster.local");
    assert_eq!(weakenings(&changes), ["clients will send plaintext to db.app.svc.cluster.local:9000"]);
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0", "app/db-1"]);
    assert_eq!(fix_call(&mut mesh, "app/client", "10.0.0.2:9000", ClientBytes::Other), None, "db-1 demands mutual TLS");
}

/// Only port 9000 needs plaintext, but the fix sets the DestinationRule's top-level TLS mode to DISABLE. Port 9002 has
/// a TLS mode of its own. Port 9003 has settings without a TLS mode. In a ClusterIP Service, Istio applies the
/// top-level mode to port 9003. In a headless Service, Istio does not.
#[test]
fn warns_about_every_port_that_loses_mutual_tls() {
    let ports = [("tcp-a", 9000), ("tcp-b", 9001), ("tcp-c", 9002), ("tcp-d", 9003)];
    for (kind, to, affected) in [
        (ServiceKind::Headless, "10.0.0.2:9000", "9000, 9001"),
        (ServiceKind::ClusterIp([addr("10.96.0.1")].into()), "10.96.0.1:9000", "9000, 9001, 9003"),
    ] {
        let mut mesh = Mesh::strict();
        mesh.mtls_mode("istio-system", MtlsMode::Permissive);
        mesh.service("app/db", kind, &ports, &["app/db-0"], |_| {});
        mesh.change_capture("app/db-0", |capture| capture.exclude_inbound_ports.push(9000));
        let mutual = || TrafficPolicy { tls: Some(tls(ClientTlsMode::IstioMutual)), ..TrafficPolicy::default() };
        mesh.destination_rule_with("app/db", "db", |rule| {
            let port_level = vec![(9002, mutual()), (9003, TrafficPolicy::default())];
            rule.traffic_policy = Some(TrafficPolicy { port_level, ..mutual() });
        });
        let (changes, _) = fix_call(&mut mesh, "app/client", to, ClientBytes::Other).expect("a fix");
        let warning = format!("clients will send plaintext to ports {affected} of db.app.svc.cluster.local");
        assert_eq!(weakenings(&changes), [warning]);
        mesh.peer_authentication("app/own", Some("db"), MtlsMode::Permissive, &[(9003, MtlsMode::Strict)]);
        let has_fix = fix_call(&mut mesh, "app/client", to, ClientBytes::Other).is_some();
        assert_eq!(has_fix, !affected.contains("9003"), "{to}: 9003 requires mutual TLS");
    }
}

/// A top-level ISTIO_MUTUAL would also apply to port 9001, whose sidecar accepts only plaintext.
#[test]
fn does_not_turn_on_mutual_tls_for_a_port_that_disables_it() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/db", "10.96.0.1", &[("tcp-a", 9000), ("tcp-b", 9001)], &["app/db-0"]);
    mesh.destination_rule_with("app/db", "db", |rule| {
        let (tls, port_level) = (Some(tls(ClientTlsMode::Disable)), vec![(9001, TrafficPolicy::default())]);
        rule.traffic_policy = Some(TrafficPolicy { tls, port_level, ..TrafficPolicy::default() });
    });
    let mut changes_the_rule = |mode| {
        mesh.peer_authentication("app/own", Some("db"), MtlsMode::Strict, &[(9001, mode)]);
        let fix = fix_call(&mut mesh, "app/client", "10.96.0.1:9000", ClientBytes::Other);
        fix.iter().flat_map(|(changes, _)| changes).any(|change| matches!(change.after, Fact::DestinationRule(_)))
    };
    assert!(changes_the_rule(MtlsMode::Permissive));
    assert!(!changes_the_rule(MtlsMode::Disable));
}

#[test]
fn changes_the_port_settings_of_a_destination_rule() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp-a", 9000), ("tcp-b", 9001)], &["app/db-0"]);
    let by_port = |mode| TrafficPolicy { tls: Some(tls(mode)), ..TrafficPolicy::default() };
    mesh.destination_rule_with("app/db", "db", |rule| {
        let port_level = vec![(9000, by_port(ClientTlsMode::Disable))];
        rule.traffic_policy = Some(TrafficPolicy { port_level, ..by_port(ClientTlsMode::Simple) });
    });
    let (changes, then) = fix_call(&mut mesh, "app/client", "10.0.0.2:9000", ClientBytes::Other).expect("a fix");
    assert_eq!(then.security, Security::MutualTls);
    let Fact::DestinationRule(rule) = &only_change(&changes).after else { panic!("{changes:?}") };
    let policy = rule.traffic_policy.as_ref().expect("a policy");
    assert_eq!(policy.tls, Some(tls(ClientTlsMode::Simple)), "the other port keeps its mode");
    assert_eq!(policy.port_level, [(9000, by_port(ClientTlsMode::IstioMutual))]);
}

#[test]
fn does_not_change_a_wildcard_destination_rule() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]).destination_rule(
        "app/all",
        "*.local",
        ClientTlsMode::Disable,
    );
    assert_eq!(fix_call(&mut mesh, "app/client", "10.0.0.2:9000", ClientBytes::Other), None);
}

#[test]
fn labels_the_pods_of_a_service_only_if_all_have_sidecars() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| pod.tls_mode_istio = false);
    mesh.pod_with("app/db-1", "10.0.0.3", |pod| pod.tls_mode_istio = false);
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0", "app/db-1"]);
    let (changes, then) = fix_call(&mut mesh, "app/client", "10.0.0.2:9000", ClientBytes::Other).expect("a fix");
    assert_eq!((changes.len(), then.security), (2, Security::MutualTls));
    mesh.plain_pod("app/db-1", "10.0.0.3");
    assert_eq!(fix_call(&mut mesh, "app/client", "10.0.0.2:9000", ClientBytes::Other), None, "db-1 has no sidecar");
}

#[test]
fn declares_an_external_address_in_a_service_entry() {
    let mut mesh = Mesh::strict();
    for kind in [Kind::Pod, Kind::Service, Kind::Node] {
        mesh.index.apply(Ktime(1), &Delta::Synced(kind));
    }
    mesh.registry_only();
    let (changes, then) = fix_call(&mut mesh, "app/client", "203.0.113.7:443", client_hello("x")).expect("a fix");
    let Fact::ServiceEntry(entry) = &only_change(&changes).after else { panic!("{changes:?}") };
    assert_eq!((&entry.addresses[0].addr(), &entry.export_to), (&addr("203.0.113.7"), &Some(ExportTo::OwnNamespace)));
    assert_eq!(then.reason, Some(Reason::Passthrough));
    assert_eq!(
        weakenings(&changes),
        ["pods of namespace app will be allowed to call 203.0.113.7:443 outside the mesh"]
    );
}

#[test]
fn has_no_fix_for_delivered_or_undetermined_calls() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/db", &[("tcp", 9000)], &["app/db-0"]);
    for (to, sends) in
        [("10.0.0.2:9000", ClientBytes::Other), ("10.0.0.1:80", http("x")), ("10.0.0.2:9000", ClientBytes::Unknown)]
    {
        assert_eq!(fix_call(&mut mesh, "app/client", to, sends), None, "{to}");
    }
}

/// If each call were fixed alone, several fixes would create objects with the same name but different ports. Applied
/// together, these objects would overwrite each other.
#[test]
fn shares_objects_between_the_fixes_of_several_calls() {
    let mut mesh = Mesh::strict();
    let calls = [
        ("app/client", "10.0.0.2:7777", http("10.0.0.2")),
        ("legacy/plain", "10.0.0.2:9000", ClientBytes::Other),
        ("app/client", "10.0.0.2:8888", ClientBytes::Other),
        ("app/client", "10.0.0.2:7777", http("db")),
        ("legacy/plain", "10.0.0.2:9001", ClientBytes::Other),
    ];
    let Fix { changes, repairs, .. } = fix_calls(&mut mesh, &calls);
    let [service, policy] = &changes[..] else { panic!("{changes:?}") };
    let Fact::Service(service) = &service.after else { panic!("{service:?}") };
    assert_eq!(ports(service), [("port-7777", 7777), ("tcp-8888", 8888)]);
    let Fact::PeerAuthentication(policy) = &policy.after else { panic!("{policy:?}") };
    assert_eq!(policy.port_level, [(9000, MtlsMode::Permissive), (9001, MtlsMode::Permissive)]);
    let by: Vec<_> = repairs.iter().map(|repair| repair.as_ref().map(|repair| &repair.by[..])).collect();
    assert_eq!(by, [Some(&[0][..]), Some(&[1]), Some(&[0]), Some(&[0]), Some(&[1])]);
    for change in &changes {
        mesh.upsert(change.after.clone());
    }
    mesh.endpoint_slice(
        "app/db-0-headless",
        vec![mesh.endpoint("app/db-0")],
        &[("port-7777", 7777).into(), ("tcp-8888", 8888).into()],
    );
    for ((from, to, sends), repair) in calls.into_iter().zip(repairs) {
        let verdict = predict(&mesh.index, &call(from, to, sends), Ktime(2));
        assert_eq!(Some(&verdict), repair.as_ref().map(|repair| &repair.then), "{from} to {to}");
        assert_ne!(verdict.class, Class::Rejected, "{from} to {to}");
    }
}

/// The call stalls: the client waits for the server's first bytes, but the server's proxy waits for the client's first
/// bytes, to detect mTLS. The fix is a PeerAuthentication for the workload that disables mTLS on the port, so that the
/// proxy no longer waits. But for a headless Service, a client's sidecar ignores the workload's PeerAuthentication, and
/// considers only the mTLS mode of the namespace. Clients with sidecars would still send mTLS, and their calls would
/// break. So the fix is proposed only if there is no such client.
#[test]
fn does_not_break_calls_that_work() {
    let mut mesh = Mesh::new();
    mesh.pod("app/db-0", "10.0.0.2").plain_pod("legacy/plain", "10.0.0.9").headless(
        "app/db",
        &[("tcp", 9000)],
        &["app/db-0"],
    );
    let call = |mesh: &mut Mesh| fix_call(mesh, "legacy/plain", "10.0.0.2:9000", ClientBytes::Nothing);
    let (changes, _) = call(&mut mesh).expect("no client has a sidecar");
    assert_eq!(weakenings(&changes), ["port 9000 of app/db-0 will accept only plaintext"]);
    mesh.pod("app/client", "10.0.0.1");
    assert_eq!(call(&mut mesh), None);
}

/// The search for a fix tries changes on the index, and must undo them all. Afterwards, every call must have the same
/// outcomes as before. `Index::generation` must also be unchanged, because a new generation invalidates the cached
/// simulations.
#[test]
fn restores_the_index_after_a_trial() {
    let mut mesh = Mesh::strict();
    mesh.service("app/db", ServiceKind::Headless, &[("http-es", 9200)], &["app/db-0"], |service| {
        service.selector = app_label("db");
    });
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80, 8080)], &["app/db-0"]).destination_rule(
        "app/db",
        "db",
        ClientTlsMode::Disable,
    );
    mesh.peer_authentication("app/own", Some("db"), MtlsMode::Strict, &[]);
    mesh.pod_with("app/bare-0", "10.0.0.4", |pod| pod.tls_mode_istio = false);
    mesh.headless("app/bare", &[("tcp", 9000)], &["app/bare-0"]);
    let calls_to_fix = [
        ("app/client", "10.0.0.2:9200", http("10.0.0.2")),
        ("app/client", "10.0.0.2:9200", http("db")),
        ("app/client", "10.0.0.2:7777", ClientBytes::Other),
        ("app/client", "10.0.0.4:9000", ClientBytes::Other),
        ("app/client", "10.96.0.1:80", http("web")),
        ("legacy/plain", "10.0.0.2:9200", ClientBytes::Nothing),
    ];
    let state = |mesh: &Mesh| {
        let answers =
            calls_to_fix.iter().map(|(from, to, sends)| explain(&mesh.index, &call(from, to, sends.clone()), Ktime(2)));
        (answers.collect::<Vec<_>>(), mesh.index.generation(), mesh.index.count_objects(Kind::EndpointSlice))
    };
    let before = state(&mesh);
    let Fix { repairs, .. } = fix_calls(&mut mesh, &calls_to_fix);
    assert!(repairs.iter().flatten().count() >= 4, "{repairs:?}");
    assert_eq!(state(&mesh), before);
}

/// A PeerAuthentication sets the port's mTLS mode to DISABLE, but the client's sidecar sends mutual TLS. Changing the
/// mode to PERMISSIVE repairs this call. But with PERMISSIVE, the destination's proxy waits for the first bytes, to
/// detect mTLS. A MySQL client outside the mesh sends nothing until the server has sent its greeting, so this client
/// would stall. If such a client exists, no fix may be proposed.
#[test]
fn checks_a_plaintext_client_even_if_other_pods_without_a_sidecar_come_first() {
    for other in [Enrolment::Gateway, Enrolment::Ambient(AmbientCapture::default())] {
        let mut mesh = Mesh::new();
        mesh.pod("app/client", "10.0.0.1")
            .pod_with("app/a-other", "10.0.0.3", |pod| pod.enrolment = other.clone().into());
        mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
            let tunnel = ("networking.istio.io/tunnel".into(), "http".into());
            pod.labels = pod.labels.iter().cloned().chain([tunnel]).collect();
        });
        mesh.headless("app/db", &[("mysql", 3306)], &["app/db-0"]);
        mesh.peer_authentication("app/db", Some("db"), MtlsMode::Permissive, &[(3306, MtlsMode::Disable)]);
        let fix = |mesh: &mut Mesh| fix_call(mesh, "app/client", "10.0.0.2:3306", ClientBytes::Other);
        let (changes, _) = fix(&mut mesh).expect("a fix, as long as no client is outside the mesh");
        assert_eq!(policy(&changes).port_level, [(3306, MtlsMode::Permissive)]);
        mesh.plain_pod("app/plain", "10.0.0.9");
        assert_eq!(fix(&mut mesh), None, "{other:?}");
    }
}

/// Returns the fix for a call from `app/client` to `app/db-0`, which was observed with this reason and evidence.
fn fix_observed(mesh: &mut Mesh, call: &Call, cause: Cause, evidence: CallEvidence) -> Fix {
    let rejected =
        RejectedCall { call, reason: Reason::PlaintextToStrict, cause: Some(cause), as_of: Ktime(2), evidence };
    find_fix(&mut mesh.index, &[rejected])
}

#[test]
fn follows_the_evidence_on_whether_a_process_listens() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
        pod.template = PodTemplate { container_ports: Some([80].into()), ..PodTemplate::default() }.into();
    });
    for (port, listens, has_patch) in
        [(80, None, true), (80, Some(false), false), (9999, None, false), (9999, Some(true), true)]
    {
        let call = call("app/client", &format!("10.0.0.2:{port}"), ClientBytes::Other);
        let fix =
            fix_observed(&mut mesh, &call, Cause::PortUndeclared, CallEvidence { listens, ..CallEvidence::default() });
        assert_eq!(!fix.changes.is_empty(), has_patch, "port {port}, {listens:?}");
    }
}

#[test]
fn restarts_only_a_client_that_still_has_its_connection() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]);
    let call = call("app/client", "10.0.0.2:80", http("10.0.0.2"));
    let open = CallEvidence { client_ip: Some(addr("10.0.0.1")), ..CallEvidence::default() };
    let closed = CallEvidence { stays_open: Some(false), ..open };
    let replaced = CallEvidence { client_ip: Some(addr("10.0.0.77")), ..open };
    let restarts = |fix: &Fix| fix.repairs.iter().flatten().any(|repair| repair.restart.is_some());
    for (evidence, expected) in [(open, true), (closed, false), (replaced, false)] {
        let fix = fix_observed(&mut mesh, &call, Cause::HostIsPodIp, evidence);
        assert_eq!((fix.changes.len(), restarts(&fix)), (1, expected), "{evidence:?}");
    }
    mesh.headless("app/db", &[("any", 80)], &["app/db-0"]);
    let fix = fix_observed(&mut mesh, &call, Cause::ConnectionTooOld, open);
    assert!(fix.changes.is_empty() && restarts(&fix), "only the restart is missing: {fix:?}");
    assert_eq!(fix_observed(&mut mesh, &call, Cause::ConnectionTooOld, replaced).repairs, [None]);
}

#[test]
fn offers_no_patch_after_which_a_policy_denies_an_observed_call() {
    use AuthorizationAction::{Allow, Deny};
    let fix_observed = |policies: &[Fact], from: &str, sends: ClientBytes| {
        let mut mesh = Mesh::strict();
        for policy in policies {
            mesh.upsert(policy.clone());
        }
        let observed = Call { request: None, ..call(from, "10.0.0.2:7777", sends) };
        let verdict = predict(&mesh.index, &observed, Ktime(2));
        let rejected = RejectedCall::new(&observed, &verdict, Ktime(2)).expect("a rejected call");
        let Fix { changes, mut advice, .. } = find_fix(&mut mesh.index, &[rejected]);
        (changes.len(), advice.remove(0).remedy.expect("a remedy"))
    };
    for (action, namespace, from, is_denied) in [
        (Allow, "app", "app/client", false),
        (Deny, "other", "app/client", false),
        (Allow, "other", "app/client", true),
        (Deny, "app", "app/client", true),
        // PERMISSIVE would lower the protection, and plaintext has no namespace.
        (Allow, "legacy", "legacy/plain", true),
        (Deny, "other", "legacy/plain", false),
    ] {
        for sends in [http("10.0.0.2"), ClientBytes::Other] {
            let (changes, remedy) =
                fix_observed(&[authorization("app/guard", action.clone(), Some(namespace))], from, sends);
            let names_policy = remedy.contains("would then be denied") && remedy.contains("app/guard");
            assert_eq!((changes == 0, names_policy), (is_denied, is_denied), "{action:?} {namespace} {from}: {remedy}");
        }
    }
    // The path of an observed request is unknown, so these policies may allow it.
    let on_path = |action| {
        let Fact::AuthorizationPolicy(mut policy) = authorization("app/paths", action, None) else { unreachable!() };
        let path = AttributeMatch { attribute: Attribute::Path, values: vec!["/api".into()], not_values: Vec::new() };
        policy.rules[0].to = vec![vec![path]];
        Fact::AuthorizationPolicy(policy)
    };
    for action in [Allow, Deny] {
        assert_eq!(fix_observed(&[on_path(action)], "app/client", http("10.0.0.2")).0, 1);
    }
    let both = [on_path(Deny), authorization("app/guard", Allow, Some("other"))];
    let (changes, remedy) = fix_observed(&both, "app/client", http("10.0.0.2"));
    assert!(changes == 0 && remedy.contains("app/guard") && !remedy.contains("app/paths"), "{remedy}");
    // This rule also needs a token, so mutual TLS alone would not help.
    let Fact::AuthorizationPolicy(mut policy) = authorization("app/guard", Allow, Some("legacy")) else {
        unreachable!()
    };
    let any =
        AttributeMatch { attribute: Attribute::RequestPrincipal, values: vec!["*".into()], not_values: Vec::new() };
    policy.rules[0].from[0].push(any);
    let (changes, remedy) = fix_observed(&[Fact::AuthorizationPolicy(policy)], "legacy/plain", http("10.0.0.2"));
    assert!(changes == 0 && remedy.contains("denied. No rule of AuthorizationPolicy app/guard allows"), "{remedy}");
    let custom = authorization("app/guard", AuthorizationAction::Custom { provider: "missing".into() }, None);
    let (changes, remedy) = fix_observed(&[custom], "app/client", http("10.0.0.2"));
    assert!(changes == 0 && remedy.contains("app/guard") && remedy.contains("a provider"), "{remedy}");
}
