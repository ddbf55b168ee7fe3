//! The statuses of gRPC that an application sends.

use super::{CLIENT, SERVER, Scene, count};
use crate::wire::payloads;
use tracer_engine::socket::{Answer, AnswerError, Direction, Millis, Payload, SocketChange};
use tracer_istio::verdict::Symptom;

#[test]
fn only_the_errors_of_the_server_are_failures() {
    let whole = |status, grpc_status| {
        let Payload::HttpResponse(head) = payloads::app_response(status) else { panic!("no response") };
        AnswerError::Response { head, grpc_status: Some(grpc_status) }
    };
    let trailers =
        (1..=16).map(|code| (AnswerError::Trailers { grpc_status: code }, [2, 4, 12, 13, 14, 15].contains(&code)));
    let answers = [(whole(404, 12), true), (whole(500, 8), true), (whole(400, 8), false), (whole(400, 5), false)];
    for (error, has_failed) in trailers.chain(answers) {
        let mut scene = Scene::new();
        let (app, local) = scene.kept_alive_call();
        let (direction, waited) = (Direction::Received, Some(Millis(1)));
        let answer = Answer { direction, error: Some(error), waited, open_requests: 1, is_first: false };
        for socket in [local.client, app.client] {
            scene.emit(socket, SocketChange::Answered(answer));
        }
        for pods in [&[CLIENT][..], &[SERVER], &[CLIENT, SERVER]] {
            let found: Vec<_> = scene.failures(pods).iter().map(|record| (record.symptom, count(record))).collect();
            let expected = has_failed.then_some((Some(Symptom::ApplicationError), 1));
            assert_eq!(found, expected.as_slice(), "{error:?} on the node of {pods:?}");
        }
    }
}
