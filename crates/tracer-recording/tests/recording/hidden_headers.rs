//! Replays recorded tapes as if their proxies hid the headers `server` and `x-envoy-upstream-service-time`.

use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use tracer_api::{Line, Record};
use tracer_recording::replay::Replay;
use tracer_recording::tape::TapeReader;

const SERVER: (&str, &str) = ("server", "envoy");
const SERVICE_TIME: (&str, &str) = ("envoyDebugHeaders", "upstream-service-time");
const HIDDEN: [&[(&str, &str)]; 3] = [&[SERVER], &[SERVICE_TIME], &[SERVER, SERVICE_TIME]];

fn data_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/data")
}

/// Returns the records of a tape. `hidden` has the names of the settings, and the keys of their headers in a tape. With
/// `is_declared`, the mesh configuration has the settings.
fn replay(tape: &str, hidden: &[(&str, &str)], is_declared: bool) -> Vec<Record> {
    let mut text = tape.to_owned();
    for (_, key) in hidden {
        text = text.replace(&format!("\"{key}\":true"), &format!("\"{key}\":false"));
    }
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    // The last line has the number of inputs.
    lines.pop();
    if is_declared {
        let position = lines.iter().position(|line| line.contains("\"ConfigMap\"")).unwrap();
        let mut line: Value = serde_json::from_str(&lines[position]).unwrap();
        let mut settings = line["cluster"]["event"]["applied"]["data"]["mesh"].clone();
        for (setting, _) in hidden {
            settings["defaultConfig"]["proxyHeaders"][setting]["disabled"] = json!(true);
        }
        let metadata = json!({"name": "istio", "namespace": "istio-system"});
        line["cluster"]["event"] =
            json!({"applied": {"kind": "ConfigMap", "metadata": metadata, "data": {"mesh": settings}}});
        lines.insert(position + 1, line.to_string());
    }
    let text = lines.join("\n") + "\n";
    let mut tape = TapeReader::open(text.as_bytes()).unwrap();
    let header = tape.header().clone();
    let records = Replay::new(&header, &mut tape).filter_map(|record| {
        match tracer_api::read_line(record.unwrap().line()).unwrap() {
            Line::Record(record) => Some(*record),
            Line::Lost(_) | Line::Shed(_) => None,
        }
    });
    records.collect()
}

/// Returns the last record of each flow.
fn replay_flows(mesh: &str, hidden: &[(&str, &str)], is_declared: bool) -> BTreeMap<String, Record> {
    let tape = fs::read_to_string(data_folder().join(format!("tapes/{mesh}/input.jsonl"))).unwrap();
    let flows = replay(&tape, hidden, is_declared).into_iter().filter(|record| !record.is_failure());
    flows.map(|flow| (flow.id.clone(), flow)).collect()
}

#[test]
fn verdicts_stay_right_or_become_undetermined() {
    let mut wrong = Vec::new();
    let (mut all, mut open) = (0, 0);
    for mesh in ["demo", "basic", "strict", "registry-only"] {
        let truths = replay_flows(mesh, &[], false);
        for hidden in HIDDEN {
            // An EnvoyFilter hides the headers without a trace in the mesh configuration.
            for is_declared in [true, false] {
                let records = replay_flows(mesh, hidden, is_declared);
                assert!(records.keys().eq(truths.keys()), "{mesh} {hidden:?}");
                for (record, truth) in records.values().zip(truths.values()) {
                    let is_same = (&record.class, &record.reason) == (&truth.class, &truth.reason);
                    let is_candidate =
                        record.candidates.iter().any(|candidate| Some(&candidate.reason) == truth.reason.as_ref());
                    // If nothing shows that the header is hidden, an application's 503 looks like its proxy's.
                    let is_503 = truth.evidence.iter().any(|line| line.says.starts_with("HTTP 503"));
                    let is_unknowable = !is_declared && hidden == [SERVICE_TIME] && is_503;
                    let is_open = record.reason.is_none() && (is_candidate || is_unknowable);
                    (all, open) = (all + 1, open + usize::from(!is_same));
                    if !is_same && !is_open {
                        let (found, expected, evidence) = (&record.reason, &truth.reason, &record.evidence);
                        wrong.push(format!(
                            "{mesh} {hidden:?} {is_declared}: {found:?}, not {expected:?}: {evidence:?}"
                        ));
                    }
                }
            }
        }
    }
    println!("{open} of {all} verdicts are open");
    assert!(wrong.is_empty(), "{} wrong\n{}", wrong.len(), wrong.join("\n"));
    assert!(open * 20 < all, "{open} of {all} verdicts are open");
}

/// Returns the number of failed requests, and the reasons and symptoms that the records give for them.
fn count_problems(records: Vec<Record>) -> (u64, BTreeSet<String>) {
    let (failures, flows): (Vec<_>, Vec<_>) = records.into_iter().partition(Record::is_failure);
    let flows: BTreeMap<_, _> = flows.into_iter().map(|flow| (flow.id.clone(), flow)).collect();
    let flows = flows.into_values().filter(|flow| flow.class == "rejected" || flow.symptom.is_some());
    let problems: Vec<_> = failures.into_iter().chain(flows).filter(|record| record.traffic == "app").collect();
    let name = |record: &Record| {
        let symptom = record.symptom.as_ref().map(|symptom| symptom.code.to_string());
        symptom.or_else(|| record.reason.as_ref().map(ToString::to_string))
    };
    (problems.iter().map(Record::flow_count).sum(), problems.iter().filter_map(name).collect())
}

/// These tapes were recorded on a real Istio.
#[test]
fn failed_requests_are_counted_and_get_no_other_reason() {
    let mut wrong = Vec::new();
    for (placement, file) in [("one-node", "node.tape"), ("two-nodes", "client-node.tape")] {
        for scenario in fs::read_dir(data_folder().join("failures").join(placement)).unwrap() {
            let scenario = scenario.unwrap();
            // Without the headers, only the routes show who wrote an empty 404, and only the gateway's node has them.
            let is_at_gateway =
                placement == "two-nodes" && scenario.file_name().to_string_lossy().starts_with("gateway-");
            let file = if is_at_gateway { "server-node.tape" } else { file };
            let tape = zstd::decode_all(fs::File::open(scenario.path().join(file)).unwrap()).unwrap();
            let tape = String::from_utf8(tape).unwrap();
            let truth = count_problems(replay(&tape, &[], false));
            for hidden in HIDDEN {
                let found = count_problems(replay(&tape, hidden, true));
                // Only the missing header tells Envoy's empty 403 from an application's (docs/failures.md#unseen).
                let is_unknowable = scenario.file_name() == "upgrade-refused" && hidden.contains(&SERVICE_TIME);
                if found.0 != if is_unknowable { 0 } else { truth.0 } || !found.1.is_subset(&truth.1) {
                    wrong.push(format!("{placement} {:?} {hidden:?}: {found:?}, not {truth:?}", scenario.file_name()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
