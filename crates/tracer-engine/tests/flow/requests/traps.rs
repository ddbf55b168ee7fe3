//! Calls that never leave their pod: to the sidecar's own address, and from an init container.

use super::{CLIENT, PLAIN, SECOND, SERVER, Scene, VIP};
use crate::lab::{endpoint, flows, ip, key};
use crate::wire::{Process, Sender, payloads};
use std::sync::Arc;
use tracer_engine::record::{Attribution, FlowOutcome, FlowRecord, Record, Traffic};
use tracer_engine::socket::ConnectError;
use tracer_istio::mesh::facts::{Fact, InitContainer, MtlsMode, PodLifecycle};
use tracer_istio::net::Endpoint;
use tracer_istio::verdict::{Cause, Reason};

/// Returns the flows of a pod that calls this address on its loopback interface, after one ordinary connection.
fn call_in_own_pod(pod: &str, from: &str, to: Endpoint, is_accepted: bool) -> Vec<FlowRecord> {
    let mut scene = Scene::new();
    let lab = &mut scene.lab;
    let mut earlier = lab.connect(pod, "192.0.2.1:53");
    lab.wire.establish(&mut earlier);
    let process = Process { ip: ip(from), ..lab.app_process(pod) };
    let mut conn = lab.wire.connect(process, to);
    if is_accepted {
        let client = conn.client.local;
        lab.wire.accept(&mut conn, process, to, client);
    } else {
        lab.wire.fail(&conn, ConnectError::Refused);
    }
    let records = scene.records(&[pod]);
    let own: Vec<_> = flows(&records).into_iter().filter(|flow| flow.server.port != 53).cloned().collect();
    let has_end =
        |flow: &FlowRecord| records.iter().any(|record| matches!(record, Record::End(end) if end.id == flow.id));
    assert!(own.iter().all(has_end));
    own
}

#[test]
fn a_call_to_the_sidecars_address_is_a_problem_of_its_pod() {
    for (from, to, cause) in [
        ("127.0.0.1", "127.0.0.6:16379", Some(Cause::RedisPort)),
        ("127.0.0.1", "127.0.0.6:26379", Some(Cause::SentinelPort)),
        ("127.0.0.1", "127.0.0.6:6222", Some(Cause::NatsPort)),
        ("127.0.0.1", "127.0.0.6:9866", Some(Cause::HdfsPort)),
        ("127.0.0.1", "127.0.0.6:7946", None),
        ("::6", "::6:6379", Some(Cause::RedisPort)),
    ] {
        let [flow] = &call_in_own_pod(CLIENT, from, endpoint(to), true)[..] else { panic!("not one flow to {to}") };
        assert_eq!((flow.verdict.reason, flow.verdict.cause()), (Some(Reason::SidecarAddressDialled), cause));
        assert!(matches!(&flow.client.identity, Attribution::Pod(identity) if identity.pod == key(CLIENT)));
        assert_eq!((flow.traffic, flow.outcome), (Traffic::App, FlowOutcome::Established));
    }
}

#[test]
fn istios_test_of_the_redirection_is_no_call_of_the_application() {
    for (from, to) in [("127.0.0.1", "127.0.0.6"), ("::1", "::6")] {
        for (port, is_accepted, count) in [(15002, true, 0), (15002, false, 0), (15003, true, 1), (15003, false, 1)] {
            let to = Endpoint::new(ip(to), port);
            assert_eq!(call_in_own_pod(CLIENT, from, to, is_accepted).len(), count, "{to}");
        }
    }
}

#[test]
fn a_pod_without_a_sidecar_may_have_a_server_at_that_address() {
    let to = endpoint("127.0.0.6:6379");
    assert_eq!(call_in_own_pod(PLAIN, "127.0.0.1", to, true), []);
    let refused = call_in_own_pod(PLAIN, "127.0.0.1", to, false);
    assert_eq!(
        (refused[0].verdict.reason, refused[0].outcome),
        (Some(Reason::SidecarAddressDialled), FlowOutcome::Refused)
    );
}

#[test]
fn the_sidecars_own_connections_from_that_address_are_no_problem() {
    assert_eq!(call_in_own_pod(CLIENT, "127.0.0.6", endpoint("127.0.0.1:8080"), true), []);
}

/// Gives the client's pod an init container that runs before its sidecar. The pod is not ready.
fn add_init_container(scene: &mut Scene, is_captured: bool, is_running: bool) {
    for fact in &mut scene.lab.cluster.facts {
        if let Fact::Pod(pod) = fact
            && pod.key == key(CLIENT)
        {
            let migrate = InitContainer { name: "migrate".into(), is_captured, uid: None };
            Arc::make_mut(&mut pod.template).early_init_containers = Box::new([migrate]);
            let initializing = is_running.then(|| "migrate".into());
            (pod.ready, pod.lifecycle) =
                (false, Some(Arc::new(PodLifecycle { initializing, ..PodLifecycle::default() })));
        }
    }
}

/// Returns the cause of a refused call from a pod whose status shows an init container. The status shows the end of
/// the container after this many seconds.
fn refuse_while_initializing(seconds: u32) -> Option<Cause> {
    let mut scene = Scene::new();
    add_init_container(&mut scene, true, true);
    let app = scene.lab.connect(CLIENT, VIP);
    scene.lab.wire.fail(&app, ConnectError::Refused);
    scene.change_pod(seconds * SECOND, CLIENT, PodLifecycle::default());
    let records = scene.records(&[CLIENT]);
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(flow.verdict.reason, Some(Reason::Refused));
    flow.verdict.cause()
}

#[test]
fn an_init_container_is_told_from_an_application_that_starts_early() {
    assert_eq!(refuse_while_initializing(60), Some(Cause::InitContainer));
    assert_eq!(refuse_while_initializing(2), Some(Cause::SidecarNotReady));
}

#[test]
fn an_init_container_before_the_capture_rules_sends_plaintext() {
    // A short init container has ended when the pod's first status arrives.
    for is_running in [true, false] {
        let mut scene = Scene::new();
        scene.lab.cluster = scene.lab.cluster.clone().mtls(MtlsMode::Strict);
        add_init_container(&mut scene, false, is_running);
        let mut app = scene.lab.connect(CLIENT, VIP);
        scene.lab.accept_at(&mut app, SERVER);
        scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
        scene.lab.wire.reset(&app, Sender::Server);
        for pods in [&[CLIENT][..], &[CLIENT, SERVER]] {
            let records = scene.records(pods);
            let verdict = &flows(&records)[0].verdict;
            assert_eq!(
                (verdict.reason, verdict.cause()),
                (Some(Reason::PlaintextToStrict), Some(Cause::InitContainer))
            );
        }
    }
}

#[test]
fn a_captured_call_is_not_an_init_containers_although_the_status_is_late() {
    let mut scene = Scene::new();
    add_init_container(&mut scene, false, true);
    scene.kept_alive_call();
    assert_eq!(flows(&scene.records(&[CLIENT]))[0].verdict.reason, Some(Reason::ServiceVip));
}
