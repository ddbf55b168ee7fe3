//! Failures on sockets that the probes had left out, and announce only when they fail.

use super::*;
use crate::lab::missing_sockets::marker;

impl Scene {
    /// Replaces all events so far by what the probes report of pods that are past their budget.
    fn leave_out_all_but(&mut self, announced: Socket) {
        let events = std::mem::take(&mut self.lab.wire.events);
        self.changes.extend(events.iter().map(|event| (event.at, Input::Shed(marker(&event.socket, event.at)))));
        self.emit(announced, SocketChange::Found(None));
    }
}

#[test]
fn an_announced_flow_has_a_record_only_if_it_ends_without_an_answer() {
    for (is_answered, records) in [(true, 0), (false, 2)] {
        let mut scene = Scene::new();
        let (mut app, _) = scene.begin_call();
        if is_answered {
            scene.lab.wire.send(&mut app, Sender::Server, &payloads::app_response(503));
        }
        scene.leave_out_all_but(app.client);
        scene.lab.wire.reset(&app, Sender::Server);
        scene.lab.wire.events.retain(|event| event.socket == app.client);
        let all = scene.records(&[CLIENT, SERVER]);
        assert_eq!(
            all.iter().filter(|own| matches!(own, Record::Flow(_) | Record::End(_))).count(),
            records,
            "{all:#?}"
        );
    }
}

#[test]
fn blames_no_client_for_an_error_if_the_true_one_may_be_left_out() {
    for (has_shed, client) in [(false, "10.244.1.10"), (true, "0.0.0.0")] {
        let mut scene = Scene::new();
        let (_, local) = scene.kept_alive_call();
        let at = scene.lab.wire.now;
        scene.changes.extend(has_shed.then(|| (at, Input::Shed(marker(&local.client, at)))));
        scene.answer(&local, &payloads::direct_response(503), false);
        assert_eq!(scene.only_failure(&[SERVER]).client.ip, ip(client));
    }
}

#[test]
fn explains_each_error_answer_on_an_announced_socket() {
    let overflow = payloads::response(503, Some(false), Some(ResponseBody::Overflow));
    let unhealthy = payloads::response(503, Some(false), Some(ResponseBody::NoHealthyUpstream));
    let cases = [
        (overflow, Some(Reason::CircuitBreakerOpen)),
        (unhealthy, Some(Reason::NoHealthyUpstream)),
        (payloads::app_response(503), None),
    ];
    for ((response, reason), is_first) in cases.iter().flat_map(|case| [(case, true), (case, false)]) {
        let mut scene = Scene::new();
        let (app, _) = scene.begin_call();
        scene.leave_out_all_but(app.client);
        scene.answer(&app, response, is_first);
        scene.lab.wire.advance(10 * SECOND);
        scene.answer(&app, response, false);
        let failures = scene.failures(&[CLIENT, SERVER]);
        assert_eq!(failures.len(), 2, "{reason:?}, {is_first}: {failures:#?}");
        for record in failures {
            let failure = record.failure.as_ref().expect("a failure");
            assert_eq!((failure.count, failure.status, record.client.ip), (1, Some(503), ip("10.244.1.10")));
            assert_eq!(record.server.service, Some(key("shop/web")));
            assert!(record.verdict.reason == *reason || reason.is_none() && record.symptom.is_some(), "{record:#?}");
        }
    }
}
