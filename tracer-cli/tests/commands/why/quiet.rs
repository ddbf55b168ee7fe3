//! Tests what `why` does not count as a problem, and the similar cases that it must count.

use super::flow_records::*;
use super::retries::changed;
use serde_json::{Value, json};
use std::process::Command;

const OPEN: Flow = Flow { class: "undetermined", reason: None, outcome: "established", ..ROUTED };
const REASONS: [&str; 4] = ["app-not-listening", "plaintext-to-strict", "server-first-stall", "authorization-denied"];

pub(crate) fn open_flow(fields: &Value) -> String {
    changed(&OPEN, |value| {
        value["candidates"] =
            json!(REASONS.map(|reason| json!({"class": "rejected", "reason": reason, "cause": null})));
        value.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    })
}

fn evidence(kind: &str, says: &str) -> Value {
    json!([{"kind": kind, "leg": "app", "says": says}])
}

/// Returns the answer of a guard, whose exit status must agree with the conclusion.
fn ask_guard(lines: &[String], args: &[&str]) -> Value {
    let output = why_at_end(
        journal(lines).path(),
        &[args, &["-o", "json", "--fail-on", "rejected", "--allow-gaps", "node"]].concat(),
    );
    let answer = answer(&output);
    let is_clear = problems(&answer).is_empty() && !limitation_codes(&answer).contains(&"open-outcome");
    assert_eq!(output.status.success(), is_clear, "{answer:#}");
    answer
}

#[test]
fn an_open_verdict_is_a_problem_only_with_evidence_of_failure() {
    let answered = |kind, says| json!({"bytes_received": 9, "evidence": evidence(kind, says)});
    for (fields, conclusion) in [
        (json!({"seen_from": "middle", "bytes_received": 9, "outcome": "reset"}), "clear"),
        (answered("first-bytes", "HTTP 200 from upstream"), "clear"),
        (answered("first-bytes", "HTTP 404 from the application"), "clear"),
        (json!({"seen_from": "middle", "bytes_sent": 0}), "incomplete"),
        (answered("first-bytes", "the answer is TLS"), "incomplete"),
        (answered("first-bytes", "HTTP 503 from upstream"), "problems"),
        (json!({"bytes_received": 9}), "incomplete"),
        (answered("no-success", "no answer to a request was seen"), "incomplete"),
        (answered("no-success", "the first answer was an error"), "problems"),
        (answered("first-bytes", "answered with TLS"), "incomplete"),
        (answered("first-bytes", "answered with a TLS alert"), "problems"),
        (answered("local-refused", "refused"), "problems"),
        (json!({"outcome": "closed"}), "problems"),
        (json!({"outcome": "still-connecting"}), "problems"),
    ] {
        let lines = [open_flow(&fields)];
        assert_eq!(ask_guard(&lines, &[])["conclusion"], conclusion, "{fields}");
        assert!(!why_at_end(journal(&lines).path(), &["--fail-on", "undetermined"]).status.success(), "{fields}");
    }
}

#[test]
fn a_long_list_of_candidates_leaves_room_for_the_clients() {
    let far = Flow {
        id: 2,
        client: "accounting/monthly-reports-0",
        server: "accounting/ledger-of-all-the-shops-0",
        ..REJECTED
    };
    let lines = [open_flow(&json!({"outcome": "reset"})), record(&Flow { cause: None, ..far })];
    let text = stdout(&why_at_end(journal(&lines).path(), &[]));
    assert!(text.contains("  FROM  "), "{text}");
}

/// Returns an outside client's call: one that `works`, or one that fails and has this kind of evidence.
pub(crate) fn visit(second: u32, host: &str, kind: &str) -> String {
    let failed = Flow { reason: Some("gateway-handshake-failed"), cause: None, ..REJECTED };
    let flow = Flow { second, id: second, server: "edge/gateway-0", ..if kind == "works" { ROUTED } else { failed } };
    changed(&flow, |value| {
        value["client"] = json!({"ip": "203.0.113.9", "port": 4000, "pod_unknown": "external", "mesh": "none"});
        value["gateway"] = json!({"namespace": "edge", "workload": "gateway", "host": host, "backends": ["shop/web"]});
        (value["reporter"], value["evidence"]) = (json!("destination"), evidence(kind, "seen"));
    })
}

#[test]
fn stray_clients_are_one_line_until_they_become_an_outage() {
    let mut lines = vec![
        visit(1, "shop.example", "works"),
        visit(2, "shop.example", "stray-client"),
        visit(3, "other.example", "stray-client"),
        visit(500, "shop.example", "stray-client"),
    ];
    for args in [&[][..], &["shop/web"], &["-n", "shop"], &["shop.example"], &["edge/gateway"]] {
        let answer = ask_guard(&lines, args);
        assert!(answer["conclusion"] != "problems" && answer["stray"][0]["count"].as_u64() >= Some(2), "{answer:#}");
    }
    let text = stdout(&why_at_end(journal(&lines).path(), &[]));
    assert!(
        text.contains("not counted: 3 failed calls of scanners or broken outside clients at edge/gateway"),
        "{text}"
    );
    for (asked, count) in [("--all", 3), ("203.0.113.9", 3), ("other.example", 1)] {
        assert_eq!(ask_guard(&lines, &[asked])["troubles"][0]["count"], count, "{asked}");
    }
    lines.push(visit(501, "shop.example", "closed"));
    let answer = ask_guard(&lines, &["shop.example"]);
    assert_eq!([&answer["troubles"][0]["count"], &answer["stray"][0]["count"]], [2, 1], "{answer:#}");
}

#[test]
fn an_unmarked_failure_before_the_question_remains_unless_equal_ones_are_stray() {
    for (host, daemons, earlier) in [
        ("shop.example", [2; 3], 0),
        ("shop.example", [2, 2, 3], 1),
        ("shop.example", [1; 3], 1),
        ("other.example", [2; 3], 1),
    ] {
        let mut lines = vec![visit(50, "shop.example", "closed")];
        lines.extend(
            (70..)
                .zip(daemons)
                .map(|(at, daemon)| visit(at, host, "stray-client").replace("n1-1-", &format!("n1-{daemon}-"))),
        );
        let file = journal(&lines);
        let mut why = command(&["edge/gateway", "-o", "json", "--since", "2026-11-23T10:01:00Z", "--journal"]);
        let answer = answer(&why.arg(file.path()).output().unwrap());
        assert_eq!(answer["earlier"].as_array().unwrap().len(), earlier, "{answer:#}");
    }
}

#[test]
fn an_earlier_outage_remains_if_its_daemon_marks_stray_clients() {
    let mut lines = vec![visit(49, "other.example", "stray-client"), visit(50, "shop.example", "closed")];
    lines.extend((70..73).map(|at| visit(at, "shop.example", "stray-client").replace("n1-1-", "n1-2-")));
    let file = journal(&lines);
    let answer = answer(&why_at_end(file.path(), &["edge/gateway", "-o", "json", "--since", "2026-11-23T10:01:00Z"]));
    assert_eq!(answer["earlier"].as_array().unwrap().len(), 1, "{answer:#}");
}

#[test]
fn the_own_node_of_a_stray_client_waits_for_the_gateways_node() {
    let same = "gateway-handshake-failed";
    for (end, reason, count) in [(21, same, 0), (80, same, 1), (21, "no-healthy-upstream", 1)] {
        let own = visit(20, "shop.example", "closed")
            .replace(same, reason)
            .replace(r#""reporter":"destination""#, r#""reporter":"source""#);
        let file = journal(&[visit(1, "shop.example", "stray-client"), own, visit(end, "other.example", "works")]);
        let mut why = command(&["edge/gateway", "-o", "json", "--since", "2026-11-23T10:00:00Z", "--journal"]);
        let answer = answer(&why.arg(file.path()).output().unwrap());
        assert_eq!(problems(&answer).len(), count, "{answer:#}");
    }
}

#[test]
fn an_older_tls_connection_is_a_gap_for_the_hosts_of_its_gateway() {
    for (host, gateway, has_gap) in
        [("shop.example", "gateway", true), ("unseen.example", "gateway", true), ("shop.example", "other", false)]
    {
        let older = changed(&Flow { server: "edge/gateway-0", ..ROUTED }, |value| {
            value["seen_from"] = json!("middle");
            value["gateway"] = json!({"namespace": "edge", "workload": gateway, "host": null, "other_hosts": true, "unreadable": true});
        });
        let file = journal(&[older, visit(9, "shop.example", "works")]);
        let answer = answer(&why_at_end(file.path(), &[host, "-o", "json"]));
        assert_eq!(limitation_codes(&answer).contains(&"gateway-host"), has_gap, "{answer:#}");
    }
}

#[test]
fn a_scrape_of_a_replaced_daemon_is_a_problem_only_if_it_lasts() {
    for (seconds, conclusion) in [([1, 31], "clear"), ([1, 91], "problems")] {
        let stale = Flow { traffic: "scrape", reason: Some("stale-pod-ip"), cause: None, ..REJECTED };
        let [first, last] = seconds.map(|second| record(&Flow { second, id: 1 + second, ..stale }));
        assert_eq!(ask_guard(&[record(&ROUTED), first, last], &[])["conclusion"], conclusion);
    }
}

#[test]
fn working_candidates_pass_a_guard_only_if_they_are_exhaustive() {
    let working =
        ["host-balanced", "service-vip"].map(|own| json!({"class": "mesh-routed", "reason": own, "cause": null}));
    for (reason, count, is_exhaustive) in [
        (None, 2, true),
        (Some("no-payload"), 0, true),
        (None, 1, false),
        (None, 0, false),
        (Some("facts-missing"), 2, false),
        (Some("facts-contradict-evidence"), 2, false),
        (Some("of-a-newer-daemon"), 2, false),
    ] {
        for (mut fields, is_answered) in [
            (json!({}), false),
            (json!({"outcome": "reset", "handshake": "0000000100000002"}), false),
            (json!({"bytes_received": 9, "evidence": evidence("first-bytes", "HTTP 200 from upstream")}), true),
        ] {
            (fields["reason"], fields["candidates"]) = (json!(reason), json!(working[..count]));
            let file = journal(&[open_flow(&fields)]);
            for name in ["why", "observe"] {
                let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
                program.args([name, "--fail-on", "rejected", "--allow-gaps", "node", "--journal"]).arg(file.path());
                let output = program.output().unwrap();
                let (text, passes) = (stdout(&output) + &stderr(&output), is_exhaustive || is_answered);
                let found = (output.status.success(), text.contains("gap (open-outcome)"));
                assert_eq!(found, (passes, !passes), "{name} {fields}: {text}");
            }
        }
    }
}

#[test]
fn working_routes_do_not_pass_a_connect_that_hangs() {
    let routes = ["not-in-mesh", "passthrough"].map(|own| json!({"class": "unmeshed", "reason": own, "cause": null}));
    for (outcome, passes) in [("established", true), ("still-connecting", false)] {
        let file = journal(&[open_flow(&json!({"outcome": outcome, "candidates": routes}))]);
        for name in ["why", "observe"] {
            let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
            program.args([name, "--fail-on", "rejected", "--allow-gaps", "node", "--journal"]).arg(file.path());
            let output = program.output().unwrap();
            assert_eq!(output.status.success(), passes, "{name} {outcome}: {output:?}");
        }
    }
}

#[test]
fn observe_drops_a_doubt_only_for_a_success_of_the_same_flow_or_pool() {
    let connect = open_flow(&json!({"id": "n1-1-7", "outcome": "still-connecting"}));
    let mut pooled: Value = serde_json::from_str(&open_flow(&json!({"reporter": "destination"}))).unwrap();
    pooled["client"]["mesh"] = json!("sidecar");
    let (pooled, later) = (open_flow(&pooled), Flow { second: 30, id: 7, ..ROUTED });
    for (lines, passes) in [
        ([connect.clone(), record(&later)], true),
        ([connect, record(&Flow { id: 8, ..later })], false),
        ([pooled.clone(), record(&later)], true),
        ([pooled, changed(&later, |value| value["client"]["ip"] = json!("10.9.9.9"))], false),
    ] {
        let file = journal(&lines);
        let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        program.args(["observe", "--fail-on", "rejected", "--allow-gaps", "node", "--journal"]).arg(file.path());
        let output = program.output().unwrap();
        let has_gap = (stdout(&output) + &stderr(&output)).contains("gap (open-outcome)");
        assert_eq!((output.status.success(), has_gap), (passes, !passes), "{output:?}");
    }
}

#[test]
fn only_traffic_of_its_own_kind_settles_a_pool_for_observe() {
    let mut pooled: Value = serde_json::from_str(&open_flow(&json!({"reporter": "destination"}))).unwrap();
    pooled["client"]["mesh"] = json!("sidecar");
    let call = record(&Flow { second: 30, id: 7, ..ROUTED });
    let all = Some("--all");
    for (pool, traffic, flag, status) in [
        ("app", "app", None, 0),
        ("app", "scrape", None, 1),
        ("app", "scrape", all, 1),
        ("scrape", "scrape", all, 0),
        ("scrape", "app", all, 1),
    ] {
        pooled["traffic"] = json!(pool);
        let call = call.replace(r#""traffic":"app""#, &format!(r#""traffic":"{traffic}""#));
        let file = journal(&[open_flow(&pooled), call]);
        let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        program.args(["observe", "--fail-on", "rejected", "--allow-gaps", "node"]).args(flag);
        let output = program.arg("--journal").arg(file.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{output:?}");
    }
}

#[test]
fn a_rejected_call_that_a_filter_hides_settles_no_pool() {
    let mut pooled: Value = serde_json::from_str(&open_flow(&json!({"reporter": "destination"}))).unwrap();
    pooled["client"]["mesh"] = json!("sidecar");
    for (call, passes) in [(ROUTED, true), (REJECTED, false)] {
        let file = journal(&[open_flow(&pooled), record(&Flow { second: 30, id: 7, ..call })]);
        let mut program = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        program.args(["observe", "--reporter", "destination", "--fail-on", "rejected", "--allow-gaps", "node"]);
        let output = program.arg("--journal").arg(file.path()).output().unwrap();
        assert_eq!(output.status.success(), passes, "{output:?}");
    }
}
