//! The grader of `why`.

use serde_json::{Value, json};
use tracer_generator::judge::Grade;
use tracer_generator::truth::Truth;
use tracer_generator::why::{MAX_OPEN_PERCENT, OpenVerdicts, grade_record};

use crate::judge::make_call;

#[test]
fn a_failure_needs_its_record_and_its_problem() {
    let (call, truth) = make_call("http", false);
    let rejected = |status: u16| json!({ "class": "rejected", "reason": "no-route", "failure": { "status": status } });
    let (listed, silent) = (json!({ "troubles": [{ "reason": "no-route" }] }), json!({}));
    assert_eq!(grade_record(&call, &truth, Some(&rejected(404)), &listed), Grade::Agrees);
    let delivered = json!({ "class": "mesh-routed", "reason": "to-gateway" });
    for (record, answer) in
        [(None, &listed), (Some(rejected(503)), &listed), (Some(delivered), &listed), (Some(rejected(404)), &silent)]
    {
        assert!(matches!(grade_record(&call, &truth, record.as_ref(), answer), Grade::Disagrees(_)), "{record:?}");
    }
}

#[test]
fn only_a_stated_gap_excuses_a_failure_inside_tls() {
    let delivered = json!({ "class": "mesh-routed", "reason": "to-gateway" });
    let stated = json!({ "gaps": [{ "code": "gateway-tls" }] });
    let is_gap = |send: &str, answer: &Value| {
        let (call, mut truth) = make_call(send, false);
        truth.is_secured = send == "tls";
        matches!(grade_record(&call, &truth, Some(&delivered), answer), Grade::Gap(_))
    };
    assert!(is_gap("tls", &stated) && !is_gap("tls", &json!({})) && !is_gap("http", &stated));
}

#[test]
fn bounds_the_open_verdicts_of_calls_that_a_node_can_see() {
    let decided = json!({ "class": "rejected", "reason": "no-route" });
    let candidates = ["service-vip", "host-balanced"].map(|reason| json!({ "reason": reason }));
    let routed = json!({ "class": "mesh-routed", "candidates": candidates });
    for open in [json!({ "class": "undetermined" }), json!({ "class": "rejected" }), routed] {
        let passes = |percent: usize, is_delivered: bool, is_secured: bool| {
            let truth = Truth { is_secured, ..make_call("http", is_delivered).1 };
            let mut verdicts = OpenVerdicts::default();
            (0..100).for_each(|call| verdicts.add(&truth, if call < percent { &open } else { &decided }));
            verdicts.is_within_limit()
        };
        for (is_delivered, is_secured) in [(false, false), (true, false), (true, true)] {
            assert!(passes(MAX_OPEN_PERCENT, is_delivered, is_secured));
            assert!(!passes(MAX_OPEN_PERCENT + 1, is_delivered, is_secured));
        }
        assert!(passes(100, false, true), "a failure inside TLS is hidden");
    }
}
