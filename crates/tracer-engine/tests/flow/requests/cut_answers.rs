//! Responses that begin well, and end before their body is complete.

use super::{CLIENT, IDLE, PLAIN_SERVER, SECOND, SERVER, Scene, count, details};
use crate::wire::payloads;
use tracer_engine::record::Reporter;
use tracer_engine::socket::{
    Answer, AnswerError, Close, Dialogue, Direction, FinSender, Millis, Reset, SocketChange, Unfinished,
};
use tracer_istio::mesh::facts::{ContainerExit, PodLifecycle};
use tracer_istio::verdict::{Cause, Reason};

const CUT: Dialogue = Dialogue { unfinished: Some(Unfinished::Body(300)), ..IDLE };

#[test]
fn the_servers_node_knows_that_the_application_cut_a_body() {
    let mut scene = Scene::new();
    let (app, local) = scene.kept_alive_call();
    scene.end(&local, FinSender::Peer, CUT);
    scene.lab.wire.advance(SECOND);
    scene.end(&app, FinSender::Peer, Dialogue { waited: Millis(1050), ..CUT });
    let by_app = Some(Cause::AppEndedAnswer);
    for (pods, cause) in [(&[CLIENT, SERVER][..], by_app), (&[SERVER], by_app), (&[CLIENT], None)] {
        let record = scene.only_failure(pods);
        assert_eq!(
            (record.verdict.reason, record.verdict.cause(), count(&record)),
            (Some(Reason::AnswerCut), cause, 1)
        );
        assert!(details(&record).contains("300 bytes before the end"), "{record:?}");
    }
}

#[test]
fn each_sidecar_can_delay_the_end_of_a_cut_body() {
    for (seconds, cause) in [(2, Some(Cause::AppEndedAnswer)), (3, None)] {
        let mut scene = Scene::new();
        let (app, local) = scene.kept_alive_call();
        scene.end(&local, FinSender::Peer, CUT);
        scene.lab.wire.advance(seconds * SECOND);
        scene.end(&app, FinSender::Peer, Dialogue { waited: Millis(seconds * 1000 + 50), ..CUT });
        let failures = scene.failures(&[CLIENT, SERVER]);
        let of_client = failures.iter().find(|own| own.reporter == Reporter::Source).unwrap();
        assert_eq!(of_client.verdict.cause(), cause, "{failures:#?}");
    }
}

#[test]
fn a_crash_can_be_known_before_the_sidecars_end_the_body() {
    for (waited, reason) in [(2050, Reason::ServerCrashed), (100, Reason::AnswerCut)] {
        let mut scene = Scene::new();
        let (app, local) = scene.kept_alive_call();
        scene.end(&local, FinSender::Peer, CUT);
        let exits = vec![ContainerExit { container: "app".into(), code: 1, ..Default::default() }];
        scene.change_pod(SECOND, SERVER, PodLifecycle { terminating: false, exits, initializing: None });
        scene.lab.wire.advance(2 * SECOND);
        scene.end(&app, FinSender::Peer, Dialogue { waited: Millis(waited), ..CUT });
        assert_eq!(scene.only_failure(&[CLIENT]).verdict.reason, Some(reason));
    }
}

#[test]
fn a_client_that_stops_a_download_has_not_failed() {
    let mut scene = Scene::new();
    let (app, local) = scene.kept_alive_call();
    scene.end(&app, FinSender::This, CUT);
    scene.end(&local, FinSender::This, CUT);
    assert_eq!(scene.failures(&[CLIENT, SERVER]), []);
}

#[test]
fn a_stream_that_is_reset_within_its_answer_is_cut() {
    let mut scene = Scene::new();
    let (app, local) = scene.kept_alive_call();
    for socket in [local.client, app.client] {
        let (error, waited) = (Some(AnswerError::StreamCut(0)), Some(Millis(500)));
        let answer = Answer { direction: Direction::Received, error, waited, open_requests: 1, is_first: false };
        scene.emit(socket, SocketChange::Answered(answer));
    }
    let verdict = scene.only_failure(&[CLIENT, SERVER]).verdict;
    assert_eq!((verdict.reason, verdict.cause()), (Some(Reason::AnswerCut), Some(Cause::AppEndedAnswer)));
}

#[test]
fn a_server_whose_last_bytes_the_client_refuses_has_cut_nothing() {
    for (reset, expected) in [(None, 1), (Some(Reset::Received), 0)] {
        let mut scene = Scene::new();
        let conn = scene.plain_call(&payloads::http("old"), &payloads::direct_response(200));
        let dialogue = Some(Dialogue { client: Some(Direction::Received), speaker: Direction::Sent, ..CUT });
        let first_fin = Some(FinSender::This);
        let close = Close {
            opened: None,
            sent: 900,
            received: 100,
            reset,
            first_fin,
            unread: false,
            timed_out: false,
            dialogue,
        };
        scene.emit(conn.server.expect("an accepted socket"), SocketChange::Closed(close));
        assert_eq!(scene.failures(&[PLAIN_SERVER]).len(), expected);
    }
}
