//! Calls to the address of a deleted pod.

use super::{CLIENT, PLAIN, PLAIN_SERVER, SECOND, SERVER, Scene, details};
use crate::lab::{Cluster, Lab, endpoint, flows, key};
use crate::wire::{Sender, payloads};
use tracer_engine::Input;
use tracer_engine::socket::{ConnectError, ResponseBody, Unreachable};
use tracer_istio::mesh::facts::{Delta, Kind, PodLifecycle};
use tracer_istio::verdict::Reason;

#[test]
fn keeps_the_reason_for_as_long_as_the_calls_go_on() {
    let mut scene = Scene::new();
    let at = scene.lab.wire.now;
    scene.changes.push((at, Input::Facts { at, delta: Delta::Remove(Kind::Pod, key(PLAIN_SERVER)) }));
    for pause in [240; 50].into_iter().chain([360]) {
        // A change of the facts makes the engine remove old owners.
        scene.change_pod(SECOND, SERVER, PodLifecycle::default());
        scene.lab.wire.advance(pause * SECOND);
        let call = scene.lab.connect(PLAIN, "10.244.1.31:8080");
        scene.lab.wire.fail(&call, ConnectError::Unreachable(Unreachable::Host));
    }
    let reasons: Vec<_> = flows(&scene.records(&[PLAIN])).iter().filter_map(|flow| flow.verdict.reason).collect();
    assert_eq!(reasons, [&[Reason::StalePodIp; 50][..], &[Reason::Unreachable]].concat());
}

#[test]
fn explains_why_a_client_with_a_sidecar_does_not_notice() {
    let mut scene = Scene::new();
    let mut app = scene.lab.connect_captured(CLIENT, "10.244.1.31:80");
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("old"));
    scene.lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    let at = scene.lab.wire.now + 5 * SECOND;
    scene.changes.push((at, Input::Facts { at, delta: Delta::Remove(Kind::Pod, key(PLAIN_SERVER)) }));
    scene.lab.wire.advance(60 * SECOND);
    let proxy = scene.lab.proxy_process(CLIENT, 1);
    let upstream = scene.lab.wire.connect(proxy, endpoint("10.244.1.31:80"));
    scene.lab.wire.fail(&upstream, ConnectError::Abandoned);
    scene.answer(&app, &payloads::response(503, Some(false), Some(ResponseBody::ConnectTimeout)), false);
    let failure = scene.only_failure(&[CLIENT]);
    assert_eq!(failure.verdict.reason, Some(Reason::StalePodIp));
    assert!(details(&failure).contains("never resolves the name again"), "{failure:#?}");
}

#[test]
fn a_headless_service_shows_a_pod_that_was_deleted_before_the_start() {
    for (host, to, reason) in [
        ("web", "10.244.1.99:80", Reason::StalePodIp),
        ("web", "10.244.1.20:80", Reason::Unreachable),
        ("web", "203.0.113.9:80", Reason::Unreachable),
        ("other.example", "10.244.1.99:80", Reason::Unreachable),
    ] {
        let cluster =
            Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar(SERVER, "10.244.1.20");
        let mut lab = Lab::new(cluster.headless("shop/web", &[("web-0", "10.244.1.20")], &[("http", 80, 80)]));
        let mut app = lab.connect_captured(CLIENT, to);
        lab.wire.send(&mut app, Sender::Client, &payloads::http(host));
        let proxy = lab.proxy_process(CLIENT, 1);
        let upstream = lab.wire.connect(proxy, endpoint(to));
        lab.wire.fail(&upstream, ConnectError::Unreachable(Unreachable::Host));
        let error = payloads::response(503, Some(false), Some(ResponseBody::UpstreamConnectionFailure));
        lab.wire.send(&mut app, Sender::Server, &error);
        let records = Scene { lab, changes: Vec::new() }.records(&[CLIENT]);
        assert_eq!(flows(&records)[0].verdict.reason, Some(reason), "{host} at {to}");
    }
}
