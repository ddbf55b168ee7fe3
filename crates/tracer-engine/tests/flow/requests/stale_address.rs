//! Calls to the address of a deleted pod.

use super::{PLAIN, PLAIN_SERVER, SECOND, SERVER, Scene};
use crate::lab::{flows, key};
use tracer_engine::Input;
use tracer_engine::socket::{ConnectError, Unreachable};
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
