//! Requests that get no answer, and the waits that are no failure.

use super::{CLIENT, SECOND, SERVER, Scene, UNANSWERED, VIP, count, details};
use crate::lab::flows;
use crate::wire::{Connection, Sender, payloads};
use std::time::Duration;
use tracer_engine::socket::{
    Close, Dialogue, Direction, FinSender, Millis, Protocol, Reset, Socket, SocketChange, Wait, WaitStage,
};
use tracer_istio::gap::GapKind;
use tracer_istio::verdict::{Cause, Class, Reason};

const BOTH: [&str; 2] = [CLIENT, SERVER];

struct Waits {
    scene: Scene,
    app: Connection,
    local: Connection,
    protocol: Protocol,
}

impl Waits {
    fn new(protocol: Protocol) -> Self {
        let mut scene = Scene::new();
        let (app, local) = scene.kept_alive_call();
        Self { scene, app, local, protocol }
    }

    fn report(&mut self, socket: Socket, stage: WaitStage, waited: u32, is_read: Option<bool>) {
        let side = if is_read.is_some() { Direction::Received } else { Direction::Sent };
        let dialogue = Dialogue { protocol: self.protocol, client: Some(side), speaker: side, ..UNANSWERED };
        let wait = Wait { stage, requests: 1, waited: Millis(waited), is_read, dialogue };
        self.scene.emit(socket, SocketChange::Waited(wait));
    }

    /// Lets `later` milliseconds pass. Then the three sockets report that one request has waited.
    fn after(&mut self, later: u32, stage: WaitStage, waited: u32, is_read: bool) -> &mut Self {
        self.scene.lab.wire.advance(Duration::from_millis(later.into()));
        self.report(self.local.server.expect("an accepted socket"), stage, waited, Some(is_read));
        self.report(self.app.client, stage, waited, None);
        self.report(self.local.client, stage, waited, None);
        self
    }

    fn give_up(&mut self, waits: &[u32]) -> &mut Self {
        for waited in waits {
            self.after(*waited + 100, WaitStage::GivenUp, *waited, true);
        }
        self
    }

    fn failed(&self, pods: &[&str]) -> u64 {
        self.scene.failures(pods).iter().map(count).sum()
    }
}

#[test]
fn giving_up_is_a_failure_if_it_repeats_or_lasts() {
    let cases: [(Protocol, &[u32], u64); 13] = [
        (Protocol::Http1, &[300], 0),
        (Protocol::Http1, &[5000], 0),
        (Protocol::Http1, &[300, 300], 0),
        (Protocol::Http1, &[100, 400, 250, 700], 0),
        (Protocol::Http1, &[50, 50, 50, 50], 0),
        (Protocol::Http1, &[300, 300, 300, 120], 4),
        (Protocol::Http1, &[1000, 1000], 0),
        (Protocol::Http1, &[1000, 1000, 1000], 3),
        (Protocol::Http1, &[2000, 2000], 2),
        (Protocol::Http1, &[1500, 4000, 2500], 3),
        (Protocol::Http1, &[10_000], 1),
        (Protocol::Http2, &[2000, 2000, 2000], 3),
        // These are streams whose server has had nothing to say.
        (Protocol::Http2, &[30_000, 60_000, 60_000, 60_000], 0),
    ];
    for (protocol, waited, expected) in cases {
        let mut waits = Waits::new(protocol);
        waits.give_up(waited);
        for pods in [&BOTH[..], &[CLIENT], &[SERVER]] {
            assert_eq!(waits.failed(pods), expected, "{protocol:?} {waited:?} {pods:?}");
        }
    }
}

#[test]
fn only_the_servers_node_knows_whether_the_request_was_read() {
    let mut waits = Waits::new(Protocol::Http1);
    waits.give_up(&[12_000]);
    for (pods, cause) in
        [(&BOTH[..], Some(Cause::RequestRead)), (&[SERVER], Some(Cause::RequestRead)), (&[CLIENT], None)]
    {
        let record = waits.scene.only_failure(pods);
        assert_eq!((record.verdict.reason, record.verdict.cause()), (Some(Reason::NoAnswer), cause));
        assert!(details(&record).contains("gave up after 12.0 s"), "{record:?}");
    }
}

#[test]
fn a_long_poll_that_its_client_ends_is_no_failure() {
    let mut waits = Waits::new(Protocol::Http1);
    waits.after(30_000, WaitStage::Answered, 30_000, true).give_up(&[20_000, 12_000]);
    assert_eq!(waits.scene.failures(&BOTH), []);
    // A timeout that is as long as the slowest answers still shows by its repetition.
    assert_eq!(waits.give_up(&[31_000, 31_000, 31_000]).failed(&BOTH), 5);
}

#[test]
fn an_unread_request_is_reported_while_it_hangs_and_counts_once() {
    for protocol in [Protocol::Http1, Protocol::Http2, Protocol::Opaque] {
        let mut waits = Waits::new(protocol);
        waits.after(5000, WaitStage::Waiting, 5000, false);
        for pods in [&BOTH[..], &[SERVER]] {
            let record = waits.scene.only_failure(pods);
            assert_eq!((record.verdict.cause(), count(&record)), (Some(Cause::RequestUnread), 1));
            assert!(details(&record).contains("still waiting"), "{record:?}");
        }
        assert_eq!(waits.scene.failures(&[CLIENT]), []);
        waits.after(20_000, WaitStage::StillWaiting, 25_000, false).after(5000, WaitStage::GivenUp, 30_000, false);
        for pods in [&BOTH[..], &[SERVER]] {
            assert_eq!(waits.scene.failures(pods).iter().map(count).collect::<Vec<_>>(), [1, 0, 0], "{protocol:?}");
        }
    }
}

#[test]
fn without_http_only_an_unread_request_has_failed() {
    for (is_read, expected) in [(true, 0), (false, 3)] {
        let mut waits = Waits::new(Protocol::Opaque);
        for _ in 0..3 {
            waits.after(2100, WaitStage::GivenUp, 2000, is_read);
        }
        assert_eq!((waits.failed(&BOTH), waits.failed(&[CLIENT])), (expected, 0));
    }
}

#[test]
fn a_very_long_wait_is_a_gap_unless_such_waits_get_answers() {
    let mut waits = Waits::new(Protocol::Http1);
    waits.scene.lab.wire.advance(120 * SECOND);
    waits.report(waits.app.client, WaitStage::Waiting, 120_000, None);
    let record = waits.scene.only_failure(&BOTH);
    let gap = record.failure.as_ref().and_then(|failure| failure.gap);
    assert_eq!((gap, count(&record), record.verdict.class), (Some(GapKind::LongWait), 0, Class::MeshRouted));
    waits.after(180_000, WaitStage::Answered, 300_000, true).scene.lab.wire.advance(120 * SECOND);
    waits.report(waits.app.client, WaitStage::Waiting, 120_000, None);
    assert_eq!(waits.scene.failures(&BOTH), [record]);
}

#[test]
fn a_grpc_call_that_waits_for_minutes_or_ends_after_one_is_a_gap() {
    for (stage, waited) in [(WaitStage::Waiting, 120_000), (WaitStage::GivenUp, 60_000)] {
        let mut waits = Waits::new(Protocol::Http2);
        waits.scene.lab.wire.advance(120 * SECOND);
        waits.report(waits.app.client, stage, waited, None);
        let record = waits.scene.only_failure(&BOTH);
        let gap = record.failure.as_ref().and_then(|failure| failure.gap);
        assert_eq!((gap, count(&record)), (Some(GapKind::LongWait), 0), "{stage:?}");
    }
}

#[test]
fn statuses_that_cannot_be_read_are_a_gap() {
    let mut waits = Waits::new(Protocol::Http2);
    for _ in 0..5 {
        waits.scene.emit(waits.app.client, SocketChange::StatusUnknown);
        waits.scene.lab.wire.advance(2 * SECOND);
    }
    let record = waits.scene.only_failure(&BOTH);
    let gap = record.failure.as_ref().and_then(|failure| failure.gap);
    assert_eq!((gap, count(&record), record.symptom), (Some(GapKind::GrpcStatus), 0, None));
}

/// The server's sidecar resets the connection that the client's sidecar has closed.
#[test]
fn a_reset_after_the_client_has_given_up_rejects_nothing() {
    for (waited, class) in [(1, Class::Rejected), (1500, Class::MeshRouted)] {
        let mut scene = Scene::new();
        let mut app = scene.lab.connect_captured(CLIENT, VIP);
        scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
        let mut upstream = scene.lab.connect_upstream(CLIENT, "10.244.1.20:8080", SERVER);
        scene.lab.wire.send(&mut upstream, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 80));
        scene.lab.wire.send(&mut upstream, Sender::Server, &payloads::SERVER_HELLO);
        scene.lab.wire.advance(Duration::from_millis(waited.into()));
        let dialogue = Some(Dialogue { protocol: Protocol::Tls, quiet: Millis(waited), ..UNANSWERED });
        let (reset, first_fin) = (Some(Reset::Received), Some(FinSender::This));
        let close = Close {
            opened: None,
            sent: 3906,
            received: 3265,
            reset,
            first_fin,
            unread: false,
            timed_out: false,
            dialogue,
        };
        scene.emit(upstream.client, SocketChange::Closed(close));
        assert_eq!(flows(&scene.records(&[CLIENT]))[0].verdict.class, class);
    }
}
