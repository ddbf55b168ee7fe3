//! Failures beside more healthy connections than the engine's tables hold.

use super::{CLIENT, IDLE, PLAIN, PLAIN_SERVER, RACE, SECOND, SERVER, Scene, UNANSWERED, candidates, count};
use crate::lab::endpoint;
use crate::loads::{drop_syn, error_answer, open_direct};
use crate::wire::Connection;
use tracer_engine::Input;
use tracer_engine::record::Record;
use tracer_engine::socket::{ConnectError, DroppedSegment, FinSender, Millis, SocketChange, Stall, Wait, WaitStage};
use tracer_istio::verdict::{Cause, Reason};

fn wait(stage: WaitStage, waited: u32) -> SocketChange {
    SocketChange::Waited(Wait { stage, requests: 1, waited: Millis(waited), is_read: None, dialogue: UNANSWERED })
}

/// Lets connections to this many ports report `change` at once. Returns one more connection of their pod, to port 80.
fn fill(ports: u16, change: &SocketChange) -> (Scene, Connection) {
    let mut scene = Scene::new();
    let all: Vec<_> = (0..ports).map(|port| open_direct(&mut scene.lab, PLAIN, 1000 + port)).collect();
    let failing = open_direct(&mut scene.lab, PLAIN, 80);
    scene.lab.wire.advance(200 * SECOND);
    for connection in &all {
        scene.emit(connection.client, change.clone());
    }
    (scene, failing)
}

#[test]
fn gaps_take_no_group_from_a_failure() {
    for change in [SocketChange::StatusUnknown, wait(WaitStage::Waiting, 120_000)] {
        let (mut scene, failing) = fill(1100, &change);
        scene.emit(failing.client, error_answer());
        let (gaps, failures): (Vec<_>, Vec<_>) = scene.failures(&[PLAIN]).into_iter().partition(|own| count(own) == 0);
        assert_eq!(failures.iter().map(|own| (own.server.port, count(own))).collect::<Vec<_>>(), [(80, 1)]);
        assert_eq!(gaps.len(), 1024);
    }
}

#[test]
fn long_polls_take_no_history_from_a_client_that_gives_up() {
    let (mut scene, failing) = fill(1400, &wait(WaitStage::Answered, 30_000));
    for _ in 0..2 {
        scene.lab.wire.advance(3 * SECOND);
        scene.emit(failing.client, wait(WaitStage::GivenUp, 2000));
    }
    assert_eq!(count(&scene.only_failure(&[PLAIN])), 2);
}

#[test]
fn a_failed_connect_hides_drops_with_its_sequence_number_only_for_minutes() {
    for (seconds, flows) in [(5, 1), (3600, 2)] {
        let mut scene = Scene::new();
        let attempt = scene.lab.connect(PLAIN, "10.244.1.31:8080");
        scene.lab.wire.fail(&attempt, ConnectError::Refused);
        scene.lab.wire.advance(seconds * SECOND);
        let dropped = DroppedSegment { source: endpoint("192.0.2.9:4000"), ..drop_syn(&scene.lab, &attempt) };
        scene.changes.push((dropped.at, Input::Dropped(dropped)));
        assert_eq!(scene.records(&[PLAIN]).iter().filter(|record| matches!(record, Record::Flow(_))).count(), flows);
    }
}

#[test]
fn hanging_sockets_of_one_pod_leave_the_stall_of_another_exact() {
    const FLOOD: u64 = 66_000;
    let stall = |lasted, heard| {
        SocketChange::Stalled(Stall {
            lasted: Millis(lasted),
            unacknowledged: 1400,
            retransmits: 4,
            heard,
            dialogue: None,
        })
    };
    let mut scene = Scene::new();
    let other = open_direct(&mut scene.lab, PLAIN_SERVER, 80);
    let mut all = Vec::new();
    for port in 1000..1004 {
        all.extend((0..FLOOD / 4).map(|_| open_direct(&mut scene.lab, PLAIN, port).client));
    }
    scene.lab.wire.advance(30 * SECOND);
    for socket in all {
        scene.emit(socket, stall(3000, 0));
    }
    for (lasted, heard) in [(3000, 0), (6000, 2)] {
        scene.lab.wire.advance(3 * SECOND);
        scene.emit(other.client, stall(lasted, heard));
    }
    let (rest, flood): (Vec<_>, Vec<_>) =
        scene.failures(&[PLAIN, PLAIN_SERVER]).into_iter().partition(|own| own.server.port == 80);
    assert_eq!(flood.iter().map(count).sum::<u64>(), FLOOD);
    let named: Vec<_> = rest.iter().map(|own| (own.verdict.cause(), count(own))).collect();
    assert_eq!(named, [(Some(Cause::LargePacketsOnly), 1)]);
}

#[test]
fn full_or_expired_idle_closes_cost_a_race_only_its_certainty() {
    for (what, servers, flood_age, sample_age, is_named) in [
        ("full", 4096, 1, 1, false),
        ("free again", 4096, 360, 1, true),
        ("kept", 0, 1, 3600, true),
        ("expired", 0, 1, 7300, false),
    ] {
        let mut scene = Scene::new();
        let all: Vec<_> = (0..servers).map(|port| open_direct(&mut scene.lab, PLAIN, 1000 + port)).collect();
        scene.lab.wire.advance(3 * SECOND);
        for connection in &all {
            scene.end(connection, FinSender::Peer, IDLE);
        }
        scene.lab.wire.advance(flood_age * SECOND);
        let (app, local) = scene.kept_alive_call();
        for _ in 0..2 {
            let pooled = scene.lab.connect_local(SERVER, 8080);
            scene.lab.wire.advance(SECOND);
            scene.end(&pooled, FinSender::Peer, IDLE);
        }
        scene.lab.wire.advance(sample_age * SECOND);
        scene.lose_request_at_server(&app, &local, RACE);
        let record = scene.only_failure(&[CLIENT, SERVER, PLAIN]);
        assert_eq!((record.verdict.reason, count(&record)), (is_named.then_some(Reason::KeepAliveRace), 1), "{what}");
        assert_eq!(candidates(&record).contains(&Reason::KeepAliveRace), !is_named, "{what}");
    }
}
