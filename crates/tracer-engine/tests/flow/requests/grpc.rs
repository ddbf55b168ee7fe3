//! The statuses of gRPC that an application sends, and those that cannot be read.

use super::{CLIENT, PLAIN, PLAIN_SERVER, SECOND, SERVER, Scene, UNANSWERED, candidates, count};
use crate::lab::{Cluster, endpoint, key};
use crate::wire::{Connection, Sender, payloads};
use tracer_engine::Input;
use tracer_engine::record::FlowRecord;
use tracer_engine::socket::{
    Answer, AnswerError, ConnectError, Dialogue, Direction, HttpResponse, Millis, Payload, Protocol, ReplyForm,
    SocketChange, Wait, WaitStage,
};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{Attribute, AttributeMatch, AuthorizationRule, Delta, Fact, FaultAbort, Kind};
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

#[test]
fn a_fixed_response_is_named_by_its_equivalent_status() {
    for (fixed, (status, code), is_forwarded, is_by_route) in [
        (200, (500, 2), false, true),
        (429, (503, 14), false, true),
        (429, (500, 2), false, false),
        (200, (500, 2), true, false),
    ] {
        let mut scene = Scene::new();
        scene.lab.cluster.facts.push(super::replies::routes(Some(fixed), None));
        let (app, _) = scene.kept_alive_call();
        let (upstream_service_time, empty_body) = (Some(is_forwarded), Some(true));
        let head = HttpResponse { status, upstream_service_time, envoy: true, empty_body, body: None };
        let error = Some(AnswerError::Response { head, grpc_status: Some(code) });
        let answer = Answer { direction: Direction::Received, error, waited: None, open_requests: 1, is_first: false };
        scene.emit(app.client, SocketChange::Answered(answer));
        let record = scene.only_failure(&[CLIENT]);
        assert_eq!(record.verdict.reason == Some(Reason::AnsweredByRoute), is_by_route, "{fixed}: {record:#?}");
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
        event.change = SocketChange::Found(None);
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
        reply(&mut scene, &app, *form);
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

fn reply(scene: &mut Scene, app: &Connection, form: ReplyForm) {
    let (error, waited) = (Some(AnswerError::UnreadReply(form)), Some(Millis(1)));
    let answer = Answer { direction: Direction::Received, error, waited, open_requests: 1, is_first: false };
    scene.emit(app.client, SocketChange::Answered(answer));
}

fn is_gap(record: &FlowRecord) -> bool {
    record.failure.as_ref().is_some_and(|failure| failure.gap == Some(GapKind::GrpcStatus))
}

fn call_plain_server(scene: &mut Scene) -> Connection {
    let mut app = scene.lab.connect_captured(CLIENT, "10.244.1.31:80");
    scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("old"));
    scene.lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    scene.lab.wire.advance(5 * SECOND);
    app
}

fn fail_upstream(scene: &mut Scene, to: &str) {
    let attempt = scene.lab.wire.connect(scene.lab.proxy_process(CLIENT, 0), endpoint(to));
    scene.lab.wire.fail(&attempt, ConnectError::Refused);
}

#[test]
fn a_forwarded_form_needs_a_second_envoy_that_adds_its_time() {
    for (has_sidecar, hides) in [(true, false), (true, true), (false, false)] {
        let mut scene = Scene::new();
        for fact in &mut scene.lab.cluster.facts {
            if let Fact::Pod(pod) = fact
                && pod.key == key(SERVER)
            {
                let mut template = (*pod.template).clone();
                template.proxy.hides_service_time = Some(hides);
                pod.template = template.into();
            }
        }
        let app = if has_sidecar { scene.kept_alive_call().0 } else { call_plain_server(&mut scene) };
        reply(&mut scene, &app, ReplyForm::Forwarded);
        assert_eq!(is_gap(&scene.only_failure(&[CLIENT])), hides || !has_sidecar);
    }
}

#[test]
fn only_a_fault_for_all_requests_explains_an_unread_reply() {
    for is_for_one_path in [false, true] {
        let abort = FaultAbort { status: 429, per_million: 500_000 };
        let Fact::VirtualService(mut routes) = super::replies::routes(None, Some(abort)) else { panic!() };
        routes.http[0].matches.retain(|_| is_for_one_path);
        let mut scene = Scene::new();
        scene.lab.cluster.facts.push(Fact::VirtualService(routes));
        let (app, _) = scene.kept_alive_call();
        reply(&mut scene, &app, ReplyForm::Own);
        let record = scene.only_failure(&[CLIENT]);
        assert_eq!(
            (is_gap(&record), record.verdict.reason == Some(Reason::AnsweredByRoute)),
            (is_for_one_path, !is_for_one_path)
        );
    }
}

#[test]
fn a_connect_that_was_retried_explains_no_unread_reply() {
    for attempts in [1, 3] {
        let mut scene = Scene::new();
        let (app, _) = scene.kept_alive_call();
        (0..attempts).for_each(|_| fail_upstream(&mut scene, "10.244.1.20:8080"));
        reply(&mut scene, &app, ReplyForm::Own);
        assert_eq!(is_gap(&scene.only_failure(&[CLIENT])), attempts == 1);
    }
}

#[test]
fn one_connect_to_a_deleted_pod_explains_an_unread_reply() {
    let mut scene = Scene::new();
    let app = call_plain_server(&mut scene);
    let at = scene.lab.wire.now;
    scene.changes.push((at, Input::Facts { at, delta: Delta::Remove(Kind::Pod, key(PLAIN_SERVER)) }));
    scene.lab.wire.advance(60 * SECOND);
    fail_upstream(&mut scene, "10.244.1.31:80");
    reply(&mut scene, &app, ReplyForm::Own);
    assert_eq!(scene.only_failure(&[CLIENT]).verdict.reason, Some(Reason::StalePodIp));
}

#[test]
fn the_refusal_behind_an_unread_reply_counts_for_no_remote_client() {
    for (form, expected) in [(ReplyForm::MaybeForwarded, "10.244.1.10"), (ReplyForm::Own, "10.244.1.30")] {
        let mut scene = Scene::new();
        let (app, _) = scene.kept_alive_call();
        let mut remote = scene.lab.connect(PLAIN, "10.244.1.20:8080");
        scene.lab.accept_at(&mut remote, SERVER);
        scene.lab.wire.send(&mut remote, Sender::Client, &payloads::http("web"));
        scene.lab.wire.send(&mut remote, Sender::Server, &payloads::app_response(200));
        scene.lab.wire.advance(30 * SECOND);
        (0..3).for_each(|_| scene.lab.refuse_local(SERVER, 8080));
        reply(&mut scene, &app, form);
        let records = scene.failures(&[CLIENT, SERVER]);
        let clients: Vec<_> = records.iter().filter(|own| !is_gap(own)).map(|own| own.client.ip.to_string()).collect();
        assert_eq!(clients, [expected], "{form:?}");
    }
}

#[test]
fn healthy_closes_take_no_group_from_an_unread_reply() {
    let mut scene = Scene::new();
    let (app, _) = scene.kept_alive_call();
    let open = |port| {
        let mut other = scene.lab.connect_captured(CLIENT, &format!("10.244.1.31:{port}"));
        scene.lab.wire.send(&mut other, Sender::Client, &payloads::http("old"));
        scene.lab.wire.send(&mut other, Sender::Server, &payloads::app_response(200));
        other
    };
    let others: Vec<_> = (1000..1100).map(open).collect();
    scene.lab.wire.advance(200 * SECOND);
    let dialogue = Dialogue { protocol: Protocol::Opaque, turn_bytes: 100, ..UNANSWERED };
    for other in &others {
        let left = Wait { stage: WaitStage::GivenUp, requests: 1, waited: Millis(30_000), is_read: None, dialogue };
        scene.emit(other.client, SocketChange::Waited(left));
    }
    reply(&mut scene, &app, ReplyForm::Own);
    assert!(scene.failures(&[CLIENT]).iter().any(is_gap));
}
