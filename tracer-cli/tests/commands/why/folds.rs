//! Tests that `why` and `observe` answer from folded records as they do from a record for each flow.

use super::flow_records::*;
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

/// Returns a record of the flow at this second, as the client's node `n1` or the server's node `n2` reports it.
fn report(flow: &Flow, node: &str, second: u32) -> Value {
    let mut value: Value = serde_json::from_str(&record(&Flow { second, ..*flow })).unwrap();
    (value["node"], value["id"]) = (json!(node), json!(format!("{node}-1-{second}")));
    value["reporter"] = json!(if node == "n1" { "source" } else { "destination" });
    value["handshake"] = json!(format!("h{second}"));
    value
}

fn singles(flow: &Flow, node: &str, seconds: &[u32]) -> Vec<String> {
    seconds.iter().map(|second| report(flow, node, *second).to_string()).collect()
}

fn folded(flow: &Flow, node: &str, seconds: &[u32]) -> Vec<String> {
    let mut value = report(flow, node, *seconds.last().unwrap());
    let ms: Vec<_> = seconds.iter().map(|second| (second - seconds[0]) * 1000).collect();
    let handshakes: Vec<_> = seconds.iter().map(|second| format!("h{second}")).collect();
    let each = json!({"ms": ms, "serials": seconds, "handshakes": handshakes});
    value["repeated"] = json!({"count": seconds.len(), "since": time(seconds[0]), "various": [], "each": each});
    vec![value.to_string()]
}

fn ask(lines: &[String], since: u32, until: u32) -> Value {
    let (file, since, until) = (journal(lines), time(since), time(until));
    answer(&why_at_end(file.path(), &["shop/web", "--since", &since, "--until", &until, "-o", "json"]))
}

#[test]
fn counts_the_flows_of_a_fold_that_lie_in_the_time_range() {
    // The other records fill more than one block of the journal, so the fold is far from most ranges.
    let other = Flow { client: "other/a-0", server: "other/b-0", ..ROUTED };
    let others = singles(&other, "n1", &(0..590).collect::<Vec<_>>());
    let lines = [others, singles(&ROUTED, "n1", &[590]), folded(&ROUTED, "n1", &[10, 20, 30, 595])].concat();
    let file = journal(&lines);
    for (since, until, flows) in [(0, 595, 5), (15, 595, 4), (15, 30, 2), (0, 10, 1), (31, 589, 0)] {
        assert_eq!(ask(&lines, since, until)["flows"], flows, "{since} to {until}");
        let mut observe = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        observe.args([
            "observe",
            "--pod",
            "shop/web-0",
            "-o",
            "json",
            "--since",
            &time(since),
            "--until",
            &time(until),
        ]);
        let shown = stdout(&observe.arg("--journal").arg(file.path()).output().unwrap());
        let count =
            |line: &str| serde_json::from_str::<Value>(line).unwrap()["repeated"]["count"].as_u64().unwrap_or(1);
        assert_eq!(shown.lines().map(count).sum::<u64>(), flows, "{since} to {until}: {shown}");
    }
}

#[test]
fn counts_a_connection_between_nodes_once_however_each_node_has_folded_it() {
    let open = Flow { class: "undetermined", reason: None, ..ROUTED };
    let lines = [
        singles(&ROUTED, "n1", &[1, 2]),
        folded(&ROUTED, "n1", &[3, 4, 5, 6, 7]),
        folded(&ROUTED, "n2", &[2, 3, 4, 8]),
        singles(&ROUTED, "n2", &[1, 5]),
        // The client's node settles this report.
        singles(&open, "n2", &[6]),
        // A daemon also sends a fold while it is open.
        folded(&ROUTED, "n1", &[3, 4]),
    ];
    let answer = ask(&lines.concat(), 0, 8);
    assert_eq!((&answer["flows"], problems(&answer)), (&json!(8), Vec::new()));
}

#[test]
fn a_call_works_again_from_the_first_flow_of_its_fold() {
    let failed = singles(&REJECTED, "n1", &[1, 6, 11]);
    let [from_fold, from_singles] =
        [folded, singles].map(|write| ask(&[failed.clone(), write(&ROUTED, "n1", &[20, 25, 90])].concat(), 0, 90));
    assert_eq!(from_fold["troubles"][0]["state"], "fixed");
    assert_eq!(from_fold["troubles"], from_singles["troubles"]);
}

#[test]
fn the_successes_between_failures_count_as_they_do_without_folds() {
    // Only the server's node sees these failures, so the client's node does not close its fold for them.
    for (failed, worked) in
        [(&[5, 30][..], &[1, 10, 20, 40, 50, 200][..]), (&[5, 6, 7], &[1, 2, 8, 9]), (&[50], &[1, 2, 3])]
    {
        let failed = singles(&Flow { reason: Some("app-not-listening"), ..REJECTED }, "n2", failed);
        let [from_fold, from_singles] = [folded, singles].map(|write| {
            let edges = ["n1", "n2"].map(|node| singles(&Flow { server: "shop/db-0", ..ROUTED }, node, &[0, 300]));
            ask(&[edges.concat(), failed.clone(), write(&ROUTED, "n1", worked)].concat(), 0, 300)["troubles"].take()
        });
        assert!(from_fold[0].is_object());
        assert_eq!(from_fold, from_singles);
    }
}

#[test]
fn a_subject_whose_flows_may_wait_in_a_fold_is_not_called_idle() {
    let file = journal(
        &[singles(&ROUTED, "n1", &[1]), singles(&Flow { server: "shop/db-0", ..ROUTED }, "n1", &[50])].concat(),
    );
    let ask = || answer(&why_at_end(file.path(), &["shop/web", "--since", &time(30), "-o", "json"]));
    assert!(limitation_codes(&ask()).contains(&"never-seen"));
    fs::write(file.path().with_extension("jsonl.state"), super::outages::outage("folding", 5, 60, 0)).unwrap();
    let answer = ask();
    assert!(!limitation_codes(&answer).contains(&"never-seen"), "{answer}");
    assert!(answer["gaps"][0]["says"].as_str().unwrap().starts_with("healthy flows since 2026-11-23T10:00:05Z"));
}

#[test]
fn notes_that_a_folded_journal_without_its_state_may_lack_its_last_folds() {
    let file = journal(&folded(&ROUTED, "n1", &[1, 2]));
    let has_note = || stdout(&why_at_end(file.path(), &["shop/web"])).contains("in at least 2 application flows");
    assert!(has_note());
    fs::write(file.path().with_extension("jsonl.state"), super::outages::outage("stopped", 3, 3, 0)).unwrap();
    assert!(!has_note());
}

#[test]
#[cfg(target_os = "linux")]
fn all_nodes_together_show_each_folded_connection_once() {
    let lines = [
        singles(&ROUTED, "n1", &[1]),
        folded(&ROUTED, "n1", &[2, 3, 4]),
        folded(&ROUTED, "n2", &[1, 2, 5]),
        folded(&ROUTED, "n2", &[4]),
        singles(&ROUTED, "n2", &[3]),
    ];
    let fleet = super::LargeFleet::with_records(1, lines.concat());
    let mut observe = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    observe.args(["observe", "--all-nodes", "--since", &time(0), "-o", "json"]);
    let shown = stdout(&observe.env("KUBECONFIG", fleet.kubeconfig.path()).output().unwrap());
    let serials = |line| serde_json::from_str::<Value>(line).unwrap()["repeated"]["each"]["serials"].take();
    assert_eq!(shown.lines().map(serials).collect::<Vec<_>>(), [Value::Null, json!([2, 3, 4]), json!([5])]);
}
