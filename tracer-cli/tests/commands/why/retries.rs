//! Tests how `why` joins the records of the client's node and of the server's node, and what it takes for a success.

use super::failures::{ask, call_service, failure, report_by_server};
use super::flow_records::*;
use super::{join_lines, serve, status};
use serde_json::{Value, json};

const APP_ERROR: Flow = Flow { class: "undetermined", reason: None, symptom: true, second: 10, ..ROUTED };
const HANDSHAKE: Flow = Flow { reason: Some("mesh-handshake-failed"), cause: None, second: 10, ..REJECTED };

pub(super) fn changed(flow: &Flow, change: impl FnOnce(&mut Value)) -> String {
    let mut value: Value = serde_json::from_str(&record(flow)).unwrap();
    change(&mut value);
    value.to_string()
}

/// Makes the record that of the server's node, which knows the client.
fn at_server(value: &mut Value) {
    let id = value["id"].as_str().unwrap_or_default().replace("n1", "n2");
    (value["node"], value["id"], value["reporter"]) = (json!("n2"), json!(id), json!("destination"));
}

/// Returns records of other pods, which show that both nodes were watched from second 0 to second 100.
fn watched() -> Vec<String> {
    let other = |second| Flow { client: "other/a-0", server: "other/b-0", second, id: 900 + second, ..ROUTED };
    [0, 100].into_iter().flat_map(|second| [record(&other(second)), changed(&other(second), at_server)]).collect()
}

fn ask_watched(lines: &[String]) -> Value {
    ask(&[lines, &watched()].concat(), "shop/cart")
}

fn candidates(classes: [&str; 2]) -> Value {
    let reason = |class| if class == "rejected" { "authorization-denied" } else { "service-vip" };
    json!(classes.map(|class| json!({"class": class, "reason": reason(class), "cause": null})))
}

#[test]
fn a_flow_whose_candidates_all_work_is_no_problem() {
    for (classes, outcome, count) in [
        (["mesh-routed", "opaque-tcp"], "established", 0),
        (["mesh-routed", "opaque-tcp"], "still-connecting", 1),
        (["mesh-routed", "rejected"], "reset", 1),
    ] {
        let open = Flow { class: "undetermined", reason: None, outcome, ..ROUTED };
        let line = changed(&open, |value| value["candidates"] = candidates(classes));
        assert_eq!(problems(&ask(&[line], "shop/web")).len(), count, "{classes:?}, {outcome}");
    }
}

#[test]
fn the_node_of_the_client_judges_the_connections_of_its_proxy() {
    let pooled = changed(&Flow { class: "undetermined", reason: None, id: 2, ..ROUTED }, |value| {
        at_server(value);
        (value["candidates"], value["server"]["port"]) = (candidates(["mesh-routed", "rejected"]), json!(15006));
    });
    assert_eq!(problems(&ask_watched(std::slice::from_ref(&pooled))), ["undetermined - shop/web:? 1"]);
    assert_eq!(problems(&ask_watched(&[changed(&ROUTED, call_service), pooled])), [""; 0]);
}

#[test]
fn shows_errors_that_retries_hid_as_that() {
    let lines = [changed(&ROUTED, call_service), failure(&APP_ERROR, 20, at_server)];
    let answer = ask_watched(&lines);
    assert_eq!(problems(&answer), ["mesh-routed host-balanced svc/shop/web:80 20"]);
    assert_eq!((&answer["failed_requests"], &answer["troubles"][0]["hidden_by_retries"]), (&json!(0), &json!(true)));
    let text = stdout(&why(journal(&[&lines[..], &watched()].concat()).path(), &["shop/cart"]));
    assert!(
        text.starts_with("shop/cart: retries hid 20 errors from the clients\n") && text.contains("20 tries"),
        "{text}"
    );
}

#[test]
fn claims_no_retry_unless_the_client_was_watched() {
    let (flow, errors) = (changed(&ROUTED, call_service), failure(&APP_ERROR, 20, at_server));
    let over_tcp = changed(&ROUTED, |value| value["scope"] = json!("connection"));
    let stalled = failure(&Flow { reason: Some("packets-lost"), ..HANDSHAKE }, 20, at_server);
    for lines in [
        vec![errors.clone()],
        vec![over_tcp, errors.clone()],
        vec![flow.clone(), errors, lost(11, 1, 0)],
        vec![flow.clone(), failure(&APP_ERROR, 20, report_by_server)],
        vec![flow, stalled],
    ] {
        let answer = ask(&[lines, watched()].concat(), "shop/web");
        assert!(answer["failed_requests"] == 20 && answer["troubles"][0]["hidden_by_retries"] != true, "{answer:#}");
    }
}

#[test]
fn admits_that_a_count_may_include_tries_if_the_client_was_not_watched() {
    let both = [failure(&HANDSHAKE, 10, |_| ()), failure(&Flow { id: 2, ..HANDSHAKE }, 30, at_server)];
    for (loss, count, has_doubt) in [(None, 10, false), (Some(lost(11, 1, 0)), 30, true)] {
        let lines = [&both[..], loss.as_slice(), &watched()].concat();
        let problem = &ask(&lines, "shop/cart")["troubles"][0];
        assert_eq!((&problem["count"], problem["may_count_tries"] == true), (&json!(count), has_doubt));
        let text = stdout(&why(journal(&lines).path(), &["shop/cart"]));
        assert_eq!(text.contains("Only the server's node reported some of these"), has_doubt, "{text}");
    }
}

#[test]
fn a_skipped_hook_for_drops_turns_no_try_into_a_request() {
    for (name, failed) in [("kfree_skb", 10), ("tcp_retransmit_skb", 30)] {
        let mut status = status();
        status["hooks"]
            .as_array_mut()
            .unwrap()
            .push(json!({"name": name, "required": false, "attached": true, "missed": 1}));
        let tries = failure(&Flow { id: 2, ..HANDSHAKE }, 30, at_server);
        let lines = [status.to_string(), failure(&HANDSHAKE, 10, |_| ()), tries, lost(100, 0, 0)];
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("flows.sock");
        let server = serve(&path, vec![join_lines(&lines)]);
        let args = ["shop/cart", "-o", "json", "--since", "2026-11-23T10:00:01Z", "--socket", path.to_str().unwrap()];
        let answer = answer(&command(&args).output().unwrap());
        server.join().unwrap();
        assert_eq!(answer["failed_requests"], failed, "{answer:#}");
    }
}

#[test]
fn takes_no_final_answer_for_a_try() {
    let denied = Flow { reason: Some("authorization-denied"), ..HANDSHAKE };
    for (status, grpc_status, failed) in
        [(403, None, 20), (401, None, 20), (200, Some(7), 20), (429, None, 0), (503, None, 0), (200, Some(14), 0)]
    {
        let errors = failure(&denied, 20, |value| {
            at_server(value);
            value["failure"] = json!({"status": status, "grpc_status": grpc_status, "response_flag": null});
        });
        let answer = ask_watched(&[changed(&ROUTED, call_service), errors]);
        assert_eq!(answer["failed_requests"], failed, "{status}: {answer:#}");
    }
}

#[test]
fn takes_no_denial_for_a_try_of_another_failure() {
    let denials = failure(&Flow { reason: Some("authorization-denied"), id: 2, ..HANDSHAKE }, 20, |value| {
        at_server(value);
        value["failure"] = json!({"status": 200, "grpc_status": 7, "response_flag": null});
    });
    // A failure without a status may be one of the denied requests.
    for (status, grpc_status, failed) in [(Some(200), Some(14), 21), (Some(503), None, 21), (None, None, 20)] {
        let other = failure(&HANDSHAKE, 1, |value| {
            value["failure"] = json!({"status": status, "grpc_status": grpc_status, "response_flag": null});
        });
        let answer = ask_watched(&[changed(&ROUTED, call_service), other, denials.clone()]);
        assert!(answer["failed_requests"] == failed && problems(&answer).len() == 2, "{answer:#}");
    }
}

/// Makes the record that of a request to the gateway `shop/edge`.
fn call_gateway(value: &mut Value, backends: &[&str]) {
    (value["server"]["pod"], value["server"]["workload"]) = (json!("edge-0"), json!("edge"));
    value["gateway"] = json!({"namespace": "shop", "workload": "edge", "backends": backends});
}

/// Returns the record of a call from that gateway to `shop/web`.
fn try_of_gateway(reason: Option<&'static str>, status: u16) -> String {
    failure(&Flow { client: "shop/edge-0", id: 2, reason, ..HANDSHAKE }, 1, |value| {
        at_server(value);
        (value["client"]["ip"], value["client"]["mesh"]) = (json!("10.244.9.9"), json!("gateway"));
        value["failure"]["status"] = json!(status);
    })
}

#[test]
fn a_request_at_a_gateway_stands_only_for_tries_that_fit_its_status() {
    for (got, grpc_status, status, failed) in [
        (Some(503), None, 503, 1),
        (Some(503), None, 429, 1),
        (Some(403), None, 403, 1),
        (Some(503), None, 403, 2),
        (Some(200), Some(14), 403, 2),
        (None, None, 403, 2),
    ] {
        let request = failure(&HANDSHAKE, 1, |value| {
            call_gateway(value, &["shop/web"]);
            value["failure"] = json!({"status": got, "grpc_status": grpc_status, "response_flag": null});
        });
        let answer = ask(&[request, try_of_gateway(Some("authorization-denied"), status)], "shop/edge");
        assert_eq!(answer["failed_requests"], failed, "{status}: {answer:#}");
    }
}

#[test]
fn a_request_stands_for_its_try_if_one_node_knows_the_reason_and_the_other_the_backend() {
    let pair = |value: &mut Value, backends: &[&str]| {
        call_gateway(value, backends);
        (value["scope"], value["handshake"]) = (json!("first-request"), json!("37d1600eb25ae155"));
    };
    for (backend, count) in [("shop/web", 1), ("shop/stock", 2)] {
        let at_gateway = failure(&Flow { reason: None, ..HANDSHAKE }, 1, |value| {
            at_server(value);
            pair(value, &[backend]);
        });
        let lines = [failure(&HANDSHAKE, 1, |value| pair(value, &[])), at_gateway, try_of_gateway(None, 503)];
        let listed = problems(&ask(&lines, "shop/edge"));
        assert!(listed.len() == count && listed.concat().contains("mesh-handshake-failed"), "{listed:?}");
    }
}

#[test]
fn counts_the_tries_of_a_failed_request_once() {
    let tries = (0..9).map(|id| changed(&Flow { id: 10 + id, ..HANDSHAKE }, at_server));
    let answer = ask_watched(&tries.chain([failure(&HANDSHAKE, 3, call_service)]).collect::<Vec<_>>());
    assert_eq!(problems(&answer), ["rejected mesh-handshake-failed svc/shop/web:80 3"]);
    assert_eq!(answer["troubles"][0]["retried"], 6);
}

#[test]
fn a_missing_answer_gives_way_to_the_reason_that_the_other_node_knows() {
    let with = |reason| Flow { reason: Some(reason), ..HANDSHAKE };
    for (at_client, at_other, wanted) in
        [("route-timeout", "no-answer", "route-timeout"), ("no-answer", "packets-lost", "packets-lost")]
    {
        let answer = ask_watched(&[failure(&with(at_client), 3, call_service), failure(&with(at_other), 3, at_server)]);
        assert_eq!(problems(&answer), [format!("rejected {wanted} svc/shop/web:80 3")]);
    }
}

#[test]
fn works_again_only_after_a_request_that_succeeded() {
    let failed = |second| record(&Flow { second, id: second, ..REJECTED });
    let works_again = |success: String| {
        let answer = ask_watched(&[failed(2), failed(4), failed(6), success]);
        !answer["troubles"][0]["works_since"].is_null()
    };
    let later = Flow { second: 8, id: 8, ..ROUTED };
    assert!(works_again(record(&later)));
    let evidence = json!([{"kind": "no-success", "leg": "app", "says": "the first answer was an error"}]);
    assert!(!works_again(changed(&later, |value| value["evidence"] = evidence)));
    assert!(!works_again(record(&Flow { second: 5, id: 5, ..ROUTED })), "the last request failed");
    assert!(works_again(record(&Flow { second: 5, id: 7, ..ROUTED })), "the verdict on the last failure was slower");
}

#[test]
fn the_calls_below_errors_that_retries_hid_count_only_for_their_own_client() {
    let as_error = |value: &mut Value| value["symptom"]["code"] = json!("application-error");
    let hidden = failure(&APP_ERROR, 20, |value| {
        at_server(value);
        as_error(value);
    });
    let below = failure(&Flow { client: "shop/web-0", server: "shop/mid-0", id: 7, ..APP_ERROR }, 5, |value| {
        as_error(value);
        value["client"]["ip"] = json!("10.244.0.6");
    });
    let mut lines = [vec![changed(&ROUTED, call_service), hidden, below], watched()].concat();
    let [client, both] = ["shop/cart", "--namespace=shop"].map(|subject| ask(&lines, subject));
    assert_eq!((problems(&client).len(), &client["summary"]), (2, &json!("retries hid 20 errors from the clients")));
    assert_eq!(both["summary"], "5 requests failed; retries hid 20 errors");
    let back = Flow { client: "shop/mid-0", server: "shop/cart-0", id: 8, second: 10, ..REJECTED };
    lines.push(failure(&back, 3, |value| value["client"]["ip"] = json!("10.244.0.7")));
    assert_eq!(ask(&lines, "shop/cart")["summary"], "3 requests failed; retries hid 20 errors");
}
