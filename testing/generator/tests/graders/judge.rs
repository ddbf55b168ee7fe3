//! The grader of `explain`.

use serde_json::{Value, json};
use tracer_generator::case::{Call, replace_value};
use tracer_generator::judge::{Grade, grade_answer};
use tracer_generator::truth::Truth;

/// Returns a call that the gateway answered with 404, or else delivered.
pub(crate) fn make_call(send: &str, is_delivered: bool) -> (Call, Truth) {
    let truth = if is_delivered {
        json!({ "got": "answer", "status": 200, "signature": "shop/web HTTP/1.1", "log": [{ "role": "gateway",
            "pod": "edge/gw", "port": 8080, "status": 200, "cluster": "web", "upstream": "10.0.0.1:80" }] })
    } else {
        json!({ "got": "answer", "status": 404, "log": [{ "role": "gateway",
            "pod": "edge/gw", "port": 8080, "status": 404, "flags": "NR", "details": "route_not_found" }] })
    };
    serde_json::from_value(json!([{ "from": "out/visitor", "to": "10.0.0.2:80", "send": send }, truth])).unwrap()
}

fn make_answer(is_delivered: bool) -> Value {
    if is_delivered {
        json!({ "class": "mesh-routed", "reason": "to-gateway", "gateways": [{ "pod": "edge/gw", "port": 8080,
            "hop": { "cluster": "web", "to": [{ "address": "10.0.0.1:80", "pod": "shop/web" }] } }] })
    } else {
        json!({ "class": "rejected", "reason": "no-route", "ended_at": "gateway",
            "reply": { "status": 404, "flag": "NR" }, "gateways": [{ "pod": "edge/gw", "port": 8080 }] })
    }
}

#[test]
fn each_wrong_detail_is_a_disagreement() {
    for (is_delivered, pointer, wrong) in [
        (true, "/class", json!("rejected")),
        (true, "/gateways", Value::Null),
        (true, "/gateways/0/port", json!(80)),
        (true, "/gateways/0/hop/cluster", json!("other")),
        (true, "/gateways/0/hop/to/0/address", json!("10.0.0.1:81")),
        (true, "/gateways/0/hop/to/0/pod", json!("shop/other")),
        (false, "/class", json!("mesh-routed")),
        (false, "/reason", json!("no-healthy-upstream")),
        (false, "/ended_at", json!("source-proxy")),
        (false, "/reply", Value::Null),
        (false, "/reply/status", json!(503)),
        (false, "/reply/flag", json!("NC")),
        (false, "/reply/flag", Value::Null),
        (false, "/gateways/0/hop", json!({ "to": [{ "address": "10.0.0.1:80" }] })),
    ] {
        let ((call, truth), mut answer) = (make_call("http", is_delivered), make_answer(is_delivered));
        assert_eq!(grade_answer(&call, &truth, &answer), Grade::Agrees);
        replace_value(&mut answer, pointer, wrong);
        assert!(matches!(grade_answer(&call, &truth, &answer), Grade::Disagrees(_)), "{answer}");
    }
}

#[test]
fn a_gap_or_a_true_candidate_is_a_gap() {
    let (call, truth) = make_call("http", false);
    let grade = |answer: Value| grade_answer(&call, &truth, &answer);
    let [right, wrong] = [false, true].map(make_answer);
    assert!(matches!(grade(json!({ "candidates": [wrong, right] })), Grade::Gap(_)));
    assert!(matches!(grade(json!({ "candidates": [wrong, wrong] })), Grade::Disagrees(_)));
    assert!(matches!(grade(json!({ "candidates": [right], "gaps": [{ "code": "facts" }] })), Grade::Gap(_)));
}

#[test]
fn only_a_gap_about_the_mistake_excuses_it() {
    let (call, unrouted) = make_call("http", false);
    let (_, delivered) = make_call("http", true);
    let mut denied = unrouted.clone();
    denied.log[0].details = Some("rbac_access_denied".to_owned());
    let mut denied_later = delivered.clone();
    denied_later.signature = None;
    let denial = json!({ "role": "destination-proxy", "pod": "shop/web", "port": 80, "status": 403,
        "details": "rbac_access_denied" });
    denied_later.log.push(serde_json::from_value(denial).unwrap());
    let mut misrouted = make_answer(true);
    replace_value(&mut misrouted, "/gateways/0/hop/cluster", json!("other"));
    let rejected = |reason: &str| json!({ "class": "rejected", "reason": reason });
    let stopped = |pod: &str| json!({ "class": "mesh-routed", "gateways": [{ "pod": pod, "port": 8080 }] });
    for (truth, mut answer, excuse) in [
        (&denied, make_answer(true), Some("policies")),
        (&denied_later, make_answer(true), Some("policies")),
        (&denied_later, make_answer(false), None),
        (&denied_later, misrouted, None),
        (&delivered, rejected("authorization-denied"), Some("policies")),
        (&delivered, rejected("gateway-handshake-failed"), Some("facts")),
        (&delivered, rejected("grpc-over-http1"), Some("server")),
        (&delivered, json!({ "steps": [{ "at": "waypoint" }] }), Some("waypoint")),
        (&unrouted, stopped("edge/gw"), Some("gateway")),
        (&unrouted, stopped("edge/other"), None),
        (&unrouted, make_answer(true), None),
        (&delivered, make_answer(false), None),
        // The policy's decision is right, but the reply is missing.
        (&denied, rejected("authorization-denied"), None),
    ] {
        for code in
            ["policies", "facts", "server", "waypoint", "gateway", "limit", "open-outcome", "version", "extension"]
        {
            answer["gaps"] = json!([{ "code": code }]);
            let grade = grade_answer(&call, truth, &answer);
            assert_ne!(grade, Grade::Agrees);
            let kind = if matches!(code, "limit" | "open-outcome") { "gateway" } else { code };
            assert_eq!(matches!(grade, Grade::Gap(_)), excuse == Some(kind), "{answer}: {grade:?}");
        }
    }
}
