//! Replays the tapes of the scenarios in `testing/failures/scenarios.yaml`, which were recorded on a real Istio.
//!
//! Some node must name the scenario's reason and cause, and no node may name a false one. The client's node must report
//! exactly as many requests as the client saw fail. `testing/data/failures/README.md` describes how to record the tapes.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use tracer_api::{Line, Record};
use tracer_recording::replay::Replay;
use tracer_recording::tape::TapeReader;

/// The scenarios that only some machines can record.
const WITHOUT_TAPE: [&str; 1] = ["oom-kill"];

/// The scenarios in which the client's node sees only a client that gives up. The server's node must count them.
const ONLY_AT_THE_SERVER: [&str; 3] = ["conntrack-lost", "frozen-tcp-server", "mtu-black-hole"];

/// The scenarios in which the client's proxy makes three attempts. The server's node cannot recognize a retry.
const RETRIED: [&str; 4] =
    ["certificate-expired", "stale-endpoints", "tls-to-plaintext-port", "tls-to-one-plaintext-port"];

/// The scenario in which the gateway's one connection to the server is a rejected flow too.
const WITH_REJECTED_BACKEND_FLOW: &str = "gateway-server-refuses";

#[test]
fn each_node_of_two_reports_the_truth() {
    for scenario in read_scenarios().iter().filter(|scenario| !WITHOUT_TAPE.contains(&&*scenario.name)) {
        check_tapes("two-nodes", scenario, &["client-node.tape", "server-node.tape"]);
    }
}

#[test]
fn one_node_with_both_pods_reports_the_truth() {
    let (scenarios, mut checked) = (read_scenarios(), 0);
    for folder in fs::read_dir(testing_folder().join("data/failures/one-node")).unwrap() {
        let name = folder.unwrap().file_name();
        check_tapes("one-node", scenarios.iter().find(|scenario| name == *scenario.name).unwrap(), &["node.tape"]);
        checked += 1;
    }
    assert!(checked >= 39, "only {checked} scenarios have the tape of one node");
}

#[derive(Deserialize)]
struct Scenario {
    name: String,
    /// `REASON`, `REASON/CAUSE` or a symptom. `None` if nothing is wrong.
    expect: Option<String>,
    /// Other reasons and symptoms that are true.
    #[serde(default)]
    also: Vec<String>,
    /// Whether retries hide the failure from the client.
    #[serde(default)]
    hidden: bool,
}

fn testing_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing")
}

fn read_scenarios() -> Vec<Scenario> {
    serde_saphyr::from_str(&fs::read_to_string(testing_folder().join("failures/scenarios.yaml")).unwrap()).unwrap()
}

/// Checks the tapes of one run of a scenario. The first tape is that of the client's node.
fn check_tapes(placement: &str, scenario: &Scenario, tapes: &[&str]) {
    let name = &*scenario.name;
    let folder = testing_folder().join("data/failures").join(placement).join(name);
    let nodes: Vec<_> = tapes.iter().map(|tape| replay_problems(&folder.join(tape))).collect();
    let counts: Vec<_> = nodes.iter().map(|problems| count_by_name(problems)).collect();
    let failed = count_failed_requests(&folder) + u64::from(name == WITH_REJECTED_BACKEND_FLOW);
    let summary = format!("{name}: {failed} requests failed, and {tapes:?} have {counts:?}");
    let problems = || nodes.iter().flatten();
    let Some(expected) = &scenario.expect else {
        return assert!(problems().next().is_none(), "false alarm: {summary}");
    };
    let truths: Vec<_> = scenario.also.iter().chain([expected]).collect();
    let agrees = |name: &String| truths.iter().any(|truth| is_within(name, truth) || is_within(truth, name));
    // A node that sees only a part of a call may list candidates, or report the failure without a reason.
    let can_be_true = |record: &Record| names_of(record).is_empty() || names_of(record).iter().any(agrees);
    assert!(problems().all(can_be_true), "wrong: {summary}");
    let is_named = |record: &Record| matches!(&names_of(record)[..], [name] if is_within(name, expected));
    assert!(problems().any(is_named), "{expected} is not named: {summary}");
    if scenario.hidden {
        return assert!(problems().all(|record| record.reporter == "destination"), "the client saw none: {summary}");
    }
    let totals: Vec<u64> = counts.iter().map(|node| node.values().sum()).collect();
    // A gateway runs on the server's node, and only that node has its routes and its connections to the backend.
    let witness = if ONLY_AT_THE_SERVER.contains(&name) || name.starts_with("gateway-") { totals.len() - 1 } else { 0 };
    assert_eq!(totals[witness], failed, "{} miscounts: {summary}", tapes[witness]);
    let attempts = if RETRIED.contains(&name) { 3 } else { 1 };
    assert!(totals.iter().all(|total| *total <= attempts * failed), "a node counts too many: {summary}");
}

/// Returns the records of application traffic that `why` would list. A flow's last record replaces its earlier ones.
fn replay_problems(path: &Path) -> Vec<Record> {
    let file = File::open(path).unwrap_or_else(|error| panic!("no tape {}: {error}", path.display()));
    let mut tape = TapeReader::open(BufReader::new(file)).unwrap();
    let header = tape.header().clone();
    let (mut records, mut flows) = (Vec::new(), BTreeMap::new());
    for output in Replay::new(&header, &mut tape) {
        let Line::Record(record) = tracer_api::read_line(output.unwrap().line()).unwrap() else { continue };
        if record.is_failure() {
            records.push(*record);
        } else {
            flows.insert(record.id.clone(), *record);
        }
    }
    assert_eq!(tape.cut(), None);
    assert!(!flows.is_empty(), "{} has no flow", path.display());
    records.extend(flows.into_values().filter(|flow| flow.class == "rejected" || flow.symptom.is_some()));
    records.retain(|record| record.traffic == "app");
    records
}

/// Returns the record's symptom, its `REASON` or `REASON/CAUSE`, or those of its candidates.
fn names_of(record: &Record) -> Vec<String> {
    let join = |reason: &str, cause: Option<&str>| cause.map_or(reason.to_owned(), |cause| format!("{reason}/{cause}"));
    match (&record.symptom, &record.reason) {
        (Some(symptom), _) => vec![symptom.code.to_string()],
        (None, Some(reason)) => vec![join(reason, record.cause.as_deref())],
        (None, None) => record.candidates.iter().map(|one| join(&one.reason, one.cause.as_deref())).collect(),
    }
}

/// Returns whether `name` is `general`, or adds a cause to it.
fn is_within(name: &str, general: &str) -> bool {
    name == general || name.split('/').next() == Some(general)
}

fn count_by_name(records: &[Record]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for record in records {
        *counts.entry(names_of(record).join(" | ")).or_default() += record.flow_count();
    }
    counts
}

fn count_failed_requests(folder: &Path) -> u64 {
    let output = fs::read_to_string(folder.join("client.txt")).unwrap();
    output.split_whitespace().filter_map(|word| word.strip_prefix("failed=")?.parse::<u64>().ok()).sum()
}
