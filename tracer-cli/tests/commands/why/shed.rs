//! Tests the answers about a pod that was past its budget, and about the pods beside it.

use super::flow_records::*;
use serde_json::{Value, json};
use std::process::Command;

const CALM: Flow = Flow { client: "data/calm-0", server: "data/db-0", id: 900, ..ROUTED };

/// Returns the notice of `shop/cart-0` for the five seconds before `second`. `counts` replaces keys of it.
pub(crate) fn notice(second: u32, counts: &Value) -> String {
    let mut shed = json!({"ip": "10.244.0.9", "namespace": "shop", "pod": "cart-0", "workload": "cart", "since": time(second - 5),
        "until": time(second), "connects": 0, "accepts": 0, "failed_connects": 0, "error_answers": 0, "other_failures": 0, "unread": 0});
    shed.as_object_mut().unwrap().extend(counts.as_object().unwrap().clone());
    format!(r#"{},"shed":{shed}}}"#, lost(second, 7, 0).strip_suffix('}').unwrap())
}

fn healthy(notices: &[String]) -> Journal {
    let last = [record(&Flow { id: 2, second: 100, ..ROUTED }), record(&Flow { id: 901, second: 100, ..CALM })];
    journal(&[&[record(&ROUTED), record(&CALM)], notices, &last].concat())
}

fn list_codes(gaps: &Value) -> String {
    gaps.as_array().unwrap().iter().map(|gap| gap["code"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

fn ask(file: &Journal, args: &str) -> Value {
    let args: Vec<&str> =
        args.split_whitespace().chain(["-o", "json", "--journal", file.path().to_str().unwrap()]).collect();
    answer(&command(&args).output().unwrap())
}

#[test]
fn counts_are_a_gap_only_of_their_pod_and_their_time() {
    let first = notice(20, &json!({"connects": 900, "error_answers": 1}));
    let file = healthy(&[first.clone(), first, notice(25, &json!({"connects": 100, "accepts": 1}))]);
    for subject in ["shop/cart-0", "shop/cart", "10.244.0.9", "-n shop", ""] {
        let answer = ask(&file, subject);
        assert!(list_codes(&answer["gaps"]).ends_with("failures-sampled over-budget"), "{subject}: {answer}");
        assert!(
            answer["gaps"].to_string().contains("1000 connects and 1 accept"),
            "a repeated line counts once: {answer}"
        );
        assert_eq!(answer["conclusion"], "incomplete");
    }
    let text = stdout(&why(file.path(), &["shop/cart"]));
    assert!(
        text.starts_with("shop/cart: possible failures were only counted") && text.contains("shop/cart-0"),
        "{text}"
    );
    for args in ["data/calm", "-n data", "shop/web", "shop/cart --since 2026-11-23T10:00:30Z"] {
        let (answer, without) = (ask(&file, args), ask(&healthy(&[]), args));
        assert_eq!((&answer["conclusion"], &answer["unknown"]), (&json!("clear"), &without["unknown"]), "{args}");
    }
}

#[test]
fn a_late_notice_is_a_gap_of_the_time_that_it_counts() {
    let file = healthy(&[notice(90, &json!({"connects": 5, "since": time(10)}))]);
    assert_eq!(list_codes(&ask(&file, "shop/cart --until 2026-11-23T10:00:20Z")["gaps"]), "over-budget");
}

#[test]
fn counts_concern_every_pod_if_they_hide_their_peers_or_lack_a_name() {
    let hiding = json!({"connects": 5, "failed_connects": 900, "hides_peers": true});
    let unnamed =
        json!({"connects": 5, "namespace": null, "pod": null, "workload": null, "pod_unknown": "pod-not-seen-yet"});
    for (counts, code) in [(hiding, "failures-sampled"), (unnamed, "over-budget")] {
        assert_eq!(list_codes(&ask(&healthy(&[notice(20, &counts)]), "data/calm")["gaps"]), code);
    }
}

#[test]
fn a_sampled_problem_has_a_lower_bound_and_ends_only_after_the_counts() {
    let flow = |flow: &Flow, second| record(&Flow { second, id: second, ..*flow });
    let failed = [1, 6, 11].map(|second| flow(&REJECTED, second));
    let counted = || notice(300, &json!({"other_failures": 50}));
    for (later, state, works_since) in [
        (vec![flow(&ROUTED, 20), flow(&CALM, 310)], "fixed", json!("2026-11-23T10:00:20Z")),
        (vec![flow(&ROUTED, 20), counted(), flow(&CALM, 310)], "failing", Value::Null),
        (vec![flow(&ROUTED, 20), counted(), flow(&CALM, 400)], "stopped", Value::Null),
        (vec![flow(&ROUTED, 20), counted(), flow(&ROUTED, 320)], "fixed", json!("2026-11-23T10:05:20Z")),
    ] {
        let file = journal(&[&failed[..], &later].concat());
        // The server's answer has no gap, but it shows the same problem.
        for subject in ["shop/cart", "shop/web"] {
            let problem = &ask(&file, subject)["troubles"][0];
            assert_eq!((&problem["state"], &problem["works_since"]), (&json!(state), &works_since), "{later:?}");
            let text = stdout(&why(file.path(), &[subject]));
            let is_sampled = later.len() == 3;
            assert_eq!(
                (problem["sampled"] == true, text.contains("at least 3 flows")),
                (is_sampled, is_sampled),
                "{text}"
            );
        }
    }
}

#[test]
fn observe_has_the_gap_if_its_filters_name_the_pod_or_no_pod() {
    let file = healthy(&[notice(20, &json!({"connects": 900}))]);
    let cases = [
        ("", true),
        ("-n shop", true),
        ("--from-pod shop/cart --port 8080", true),
        ("--class rejected", true),
        ("-n data", false),
        ("-n shop --pod web-0", false),
        ("--not --workload cart", false),
    ];
    for (filters, has_gap) in cases {
        let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        command
            .args(["observe", "-o", "json", "--summary", "--journal"])
            .arg(file.path())
            .args(filters.split_whitespace());
        let output = command.output().unwrap();
        let summary: Value =
            serde_json::from_str(stdout(&output).lines().last().unwrap_or_else(|| panic!("{output:?}"))).unwrap();
        let codes = list_codes(&summary["gaps"]);
        assert_eq!((codes.contains("over-budget"), codes.contains("events-lost")), (has_gap, false), "{filters}");
    }
}

#[test]
fn a_full_socket_table_is_a_gap_only_of_its_pod_and_its_time() {
    let file = healthy(&[20, 25].map(|second| notice(second, &json!({"untracked": 40}))));
    let gaps = &ask(&file, "shop/cart")["gaps"];
    assert!(list_codes(gaps) == "sockets-untracked" && gaps.to_string().contains(" 40 untracked sockets"), "{gaps}");
    for args in ["data/calm", "shop/cart --since 2026-11-23T10:00:30Z"] {
        assert_eq!(ask(&file, args)["conclusion"], "clear", "{args}");
    }
    let used = healthy(&[notice(20, &json!({"untracked": 1, "hides_peers": true}))]);
    assert_eq!(list_codes(&ask(&used, "data/db")["gaps"]), "sockets-untracked");
}
