//! First requests that end without an answer, while the flow's own legs leave the reason open.

use super::{CLIENT, IDLE, SERVER, Scene, UNANSWERED, candidates, count};
use crate::lab::{Cluster, Lab, endpoint, flows};
use crate::wire::{Connection, Sender, payloads};
use std::time::Duration;
use tracer_engine::record::{EvidenceKind, FlowRecord};
use tracer_engine::socket::{Close, ConnectError, Dialogue, Millis, Protocol, Reset, SocketChange};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::verdict::{Cause, Class, Reason};

/// The end of a connection whose first request got no answer.
pub(super) const FIRST_UNANSWERED: Dialogue =
    Dialogue { turns: 1, first_received: 0, has_answered: false, pause: IDLE.pause, waited: Millis(1), ..UNANSWERED };

impl Scene {
    pub(super) fn of(cluster: Cluster) -> Self {
        let mut lab = Lab::new(cluster);
        lab.wire.advance(Duration::from_mins(1));
        Self { lab, changes: Vec::new() }
    }

    /// Resets a connection at its client's socket.
    pub(super) fn reset(&mut self, conn: &Connection, dialogue: Dialogue) {
        let (opened, reset, dialogue) = (Some(self.lab.wire.now), Some(Reset::Received), Some(dialogue));
        let close =
            Close { opened, sent: 100, received: 0, reset, first_fin: None, unread: false, timed_out: false, dialogue };
        self.emit(conn.client, SocketChange::Closed(close));
    }
}

/// Returns the flows of two simultaneous calls to a port that no Service declares. The destination resets one of the
/// proxy's two connections, and the other one too unless its connect fails.
fn call_twice_at_once(error: Option<ConnectError>) -> Vec<FlowRecord> {
    const TO: &str = "10.244.1.20:16379";
    let cluster = Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar(SERVER, "10.244.1.20");
    let mut scene = Scene::of(cluster.mtls(MtlsMode::Strict));
    let opaque = Dialogue { protocol: Protocol::Opaque, client: None, open_requests: 0, ..FIRST_UNANSWERED };
    let mut apps = [(); 2].map(|()| scene.lab.connect_captured(CLIENT, TO));
    for app in &mut apps {
        scene.lab.wire.send(app, Sender::Client, &payloads::OTHER);
    }
    for error in [None, error] {
        let mut up = scene.lab.wire.connect(scene.lab.proxy_process(CLIENT, 0), endpoint(TO));
        if let Some(error) = error {
            scene.lab.wire.fail(&up, error);
        } else {
            scene.lab.wire.establish(&mut up);
            scene.lab.wire.send(&mut up, Sender::Client, &payloads::OTHER);
            scene.reset(&up, opaque);
        }
    }
    for app in &apps {
        scene.lab.wire.reset(app, Sender::Server);
    }
    let reported: Vec<_> = flows(&scene.records(&[CLIENT])).into_iter().cloned().collect();
    assert!(reported.len() == 2 && reported.iter().all(|flow| flow.legs_ambiguous), "{reported:#?}");
    reported
}

#[test]
fn the_proxys_other_connections_rule_out_a_failed_connect() {
    for flow in call_twice_at_once(None) {
        assert_eq!(
            (flow.verdict.reason, flow.verdict.cause()),
            (Some(Reason::PlaintextToStrict), Some(Cause::PortUndeclared))
        );
    }
}

#[test]
fn a_flow_that_may_have_failed_to_connect_still_gets_the_fix() {
    for flow in call_twice_at_once(Some(ConnectError::Refused)) {
        assert_eq!((flow.verdict.class, flow.verdict.reason), (Class::Rejected, None));
        assert_eq!(flow.reason_to_repair().map(|failed| failed.reason), Some(Reason::PlaintextToStrict));
    }
}

#[test]
fn a_reset_first_request_counts_although_its_flow_is_undetermined() {
    let cluster = Cluster::new(&["istio-system", "shop"]).ambient(CLIENT, "10.244.1.10").ambient(SERVER, "10.244.1.20");
    let mut scene = Scene::of(cluster);
    let mut app = scene.lab.connect_captured(CLIENT, "10.244.1.20:8080");
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
    scene.reset(&app, FIRST_UNANSWERED);
    let records = scene.records(&[CLIENT]);
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(flow.verdict.class, Class::Undetermined, "{flow:#?}");
    let failure = scene.only_failure(&[CLIENT]);
    assert_eq!((failure.verdict.class, count(&failure)), (Class::Rejected, 1));
    let mut rejections = candidates(flow);
    rejections.retain(|reason| reason.class() == Class::Rejected);
    assert_ne!(rejections, []);
    assert_eq!(candidates(&failure), rejections);
}

#[test]
fn an_undetermined_flow_is_marked_as_no_success_only_after_an_error() {
    for (status, is_error) in [(Some(500), true), (Some(200), false), (None, false)] {
        let mut scene = Scene::new();
        let (mut app, _) = scene.begin_call();
        if let Some(response) = status.map(payloads::app_response) {
            scene.lab.wire.send(&mut app, Sender::Server, &response);
            if is_error {
                scene.answer(&app, &response, true);
            }
        }
        let records = scene.lab.records_on_demand(&[CLIENT], |_| Vec::new());
        let flow = flows(&records)[0];
        let is_marked = flow.evidence.iter().any(|line| line.kind == EvidenceKind::NoSuccess);
        assert_eq!((flow.verdict.class, is_marked), (Class::Undetermined, is_error), "{flow:#?}");
    }
}
