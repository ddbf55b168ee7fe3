//! Replays recorded tapes as if their proxies hid the headers `server` and `x-envoy-upstream-service-time`.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use tracer_api::{Line, Record};
use tracer_recording::replay::Replay;
use tracer_recording::tape::TapeReader;

const SERVER: (&str, &str) = ("server", "envoy");
const SERVICE_TIME: (&str, &str) = ("envoyDebugHeaders", "upstream-service-time");

/// Returns the last record of each flow. `hidden` has the names of the settings, and the keys of their headers in a tape.
/// With `is_declared`, the mesh configuration has the settings.
fn replay(mesh: &str, hidden: &[(&str, &str)], is_declared: bool) -> BTreeMap<String, Record> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../testing/data/tapes/{mesh}/input.jsonl"));
    let mut text = fs::read_to_string(path).unwrap();
    for (_, key) in hidden {
        text = text.replace(&format!("\"{key}\":true"), &format!("\"{key}\":false"));
    }
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    if is_declared {
        let position = lines.iter().rposition(|line| line.contains("\"ConfigMap\"")).unwrap();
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
            Line::Record(record) if !record.is_failure() => Some((record.id.to_string(), *record)),
            _ => None,
        }
    });
    records.collect()
}

#[test]
fn verdicts_stay_right_or_become_undetermined() {
    let mut wrong = Vec::new();
    let (mut all, mut open) = (0, 0);
    for mesh in ["demo", "basic", "strict", "registry-only"] {
        let truths = replay(mesh, &[], false);
        for hidden in [&[SERVER][..], &[SERVICE_TIME], &[SERVER, SERVICE_TIME]] {
            // An EnvoyFilter hides the headers without a trace in the mesh configuration.
            for is_declared in [true, false] {
                let records = replay(mesh, hidden, is_declared);
                assert!(records.keys().eq(truths.keys()), "{mesh} {hidden:?}");
                for (record, truth) in records.values().zip(truths.values()) {
                    let is_same = (&record.class, &record.reason) == (&truth.class, &truth.reason);
                    let is_open = record.reason.is_none()
                        && record.candidates.iter().any(|candidate| Some(&candidate.reason) == truth.reason.as_ref());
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
