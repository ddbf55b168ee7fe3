//! The statuses of gRPC that an application sends, and those that cannot be read.

use super::{CLIENT, SECOND, SERVER, Scene, candidates, count};
use crate::lab::Cluster;
use crate::wire::payloads;
use tracer_engine::record::FlowRecord;
use tracer_engine::socket::{Answer, AnswerError, Direction, Millis, Payload, ReplyForm, SocketChange};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{Attribute, AttributeMatch, AuthorizationRule, Fact};
use tracer_istio::verdict::{Reason, Symptom};

#[test]
fn only_the_errors_of_the_server_are_failures() {
    let whole = |status, grpc_status| {
        let Payload::HttpResponse(head) = payloads::app_response(status) else { panic!("no response") };
        AnswerError::Response { head, grpc_status: Some(grpc_status) }
    };
    let trailers =
        (1..=16).map(|code| (AnswerError::Trailers { grpc_status: code }, [2, 4, 12, 13, 14, 15].contains(&code)));
    let answers = [
        (AnswerError::TooLarge, true),
        (whole(404, 12), true),
        (whole(500, 8), true),
        (whole(400, 8), false),
        (whole(400, 5), false),
    ];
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

/// Returns the records of one reply of each form on an older connection. A policy allows only these paths.
fn judge_replies(forms: &[ReplyForm], paths: Option<&[&str]>, pods: &[&str]) -> Vec<FlowRecord> {
    let mut scene = Scene::new();
    let (app, _) = scene.kept_alive_call();
    scene.lab.wire.events.retain(|event| {
        event.socket.cookie == app.client.cookie || event.socket.cookie == app.server.expect("a sidecar").cookie
    });
    for event in &mut scene.lab.wire.events {
        event.change = SocketChange::Found;
    }
    if let (Some(paths), Fact::AuthorizationPolicy(mut policy)) =
        (paths, Cluster::default().authorization("shop/some").facts.remove(0))
    {
        for path in paths {
            let path =
                AttributeMatch { attribute: Attribute::Path, values: vec![(*path).into()], not_values: Vec::new() };
            policy.rules.push(AuthorizationRule { to: vec![vec![path]], ..AuthorizationRule::default() });
        }
        scene.lab.cluster.facts.push(Fact::AuthorizationPolicy(policy));
    }
    for form in forms {
        let (error, waited) = (Some(AnswerError::UnreadReply(*form)), Some(Millis(1)));
        let answer = Answer { direction: Direction::Received, error, waited, open_requests: 1, is_first: false };
        scene.emit(app.client, SocketChange::Answered(answer));
        scene.lab.wire.advance(2 * SECOND);
    }
    scene.failures(pods)
}

#[test]
fn an_unread_reply_that_may_be_the_applications_is_one_gap() {
    for (form, paths) in [(ReplyForm::Own, None), (ReplyForm::MaybeForwarded, Some(&["/a"][..]))] {
        let records = judge_replies(&[form; 5], paths, &[CLIENT, SERVER]);
        let found: Vec<_> = records.iter().flat_map(|record| &record.failure).map(|own| (own.gap, own.count)).collect();
        assert_eq!(found, [(Some(GapKind::GrpcStatus), 0)], "{form:?}");
    }
}

#[test]
fn unread_replies_count_if_the_facts_or_their_form_show_a_proxy() {
    let doubtful = [ReplyForm::MaybeForwarded; 3];
    let certain = [ReplyForm::MaybeForwarded, ReplyForm::MaybeForwarded, ReplyForm::Forwarded];
    for (forms, paths) in [(doubtful, Some(&[][..])), (certain, Some(&["/a"][..])), (certain, None)] {
        let records = judge_replies(&forms, paths, &[CLIENT, SERVER]);
        assert_eq!(records.iter().map(count).sum::<u64>(), 3, "{paths:?}: {records:#?}");
        for record in &records {
            assert_eq!(
                (record.verdict.reason, candidates(record)),
                (paths.map(|_| Reason::AuthorizationDenied), vec![])
            );
        }
    }
}
