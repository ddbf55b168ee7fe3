//! Tests `mesh-tracer explain`. For 4,458 calls in 40 clusters, its answers must match the verdicts of Istio's code.

mod answers;
mod fix;
mod gateways;
mod kubectl_simulator;
mod names;
mod network_policies;
mod odd_facts;
mod policies;

use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use tracer_cli::command::explain::{Explainer, explain_batch};
use tracer_cli::command::facts::ClusterSnapshot;
use tracer_cli::command::{AnswerFormat, ClassGuard};
use tracer_objects::{IstioInstallation, read_facts};
use tracer_program::exit::CommandError;

/// Returns a path in the folder of this crate.
fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns an explainer with the facts of a file.
fn create_explainer(path: &Path) -> Explainer {
    let facts = read_facts(&[path.to_owned()], &IstioInstallation::default())
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let left_out = facts.skipped.iter().map(ToString::to_string).collect();
    Explainer::new(ClusterSnapshot::new(facts.deltas, left_out, "add it to the facts"))
}

/// Returns the answers to the questions, and the result of the command.
fn answer_batch(
    explainer: &mut Explainer,
    questions: &str,
) -> (Vec<Value>, Result<tracer_api::GuardStatus, CommandError>) {
    let mut out = Vec::new();
    let result = explain_batch(explainer, questions.as_bytes(), AnswerFormat::Json, &ClassGuard::default(), &mut out);
    let text = String::from_utf8(out).expect("answers are text");
    (text.lines().map(|line| serde_json::from_str(line).expect("an answer is JSON")).collect(), result)
}

/// Pairs of a class and a reason.
type Outcomes = BTreeSet<(String, String)>;

/// Returns the folders of the clusters for which Istio's own code has determined the verdicts.
fn truth_folders() -> Vec<PathBuf> {
    let mut folders: Vec<PathBuf> = fs::read_dir(crate_path("../testing/data/truth"))
        .expect("../testing/data/truth can be read")
        .map(|entry| entry.expect("an entry can be read").path())
        .filter(|path| path.is_dir())
        .collect();
    folders.sort();
    assert_eq!(folders.len(), 40);
    folders
}

fn parse_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn text_set(list: &Value) -> BTreeSet<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

fn outcome(value: &Value) -> (String, String) {
    (value["class"].to_string(), value["reason"].to_string())
}

/// Returns the first difference between an answer and the verdict of Istio's own code.
fn find_difference(answer: &Value, truth: &Value) -> Option<String> {
    if truth["class"] == "undetermined" {
        let outcomes = |candidates: &Value| -> Outcomes {
            let candidates = candidates.as_array().into_iter().flatten();
            candidates.map(outcome).collect()
        };
        let (found, expected) = (outcomes(&answer["candidates"]), outcomes(&truth["candidates"]));
        let is_same = answer["class"] == "undetermined" && found == expected;
        return (!is_same).then(|| format!("{} {found:?}", answer["class"]));
    }
    for field in ["class", "reason"] {
        if answer[field] != truth[field] {
            return Some(format!("{field} {}", answer[field]));
        }
    }
    let causes = text_set(&truth["causes"]);
    if !causes.is_empty() && !answer["cause"].as_str().is_some_and(|cause| causes.contains(cause)) {
        return Some(format!("cause {}", answer["cause"]));
    }
    (!truth["security"].is_null() && answer["security"] != truth["security"])
        .then(|| format!("security {}", answer["security"]))
}

#[test]
fn answers_every_call_as_istio_does() {
    let (mut checked, mut wrong) = (0, String::new());
    for folder in truth_folders() {
        let truths = parse_lines(&read(&folder.join("truth.jsonl")));
        let mut explainer = create_explainer(&folder.join("cluster.yaml"));
        let (answers, result) = answer_batch(&mut explainer, &read(&folder.join("calls.jsonl")));
        result.expect("no line is bad");
        assert_eq!(answers.len(), truths.len(), "{}: expected one answer for each question", folder.display());
        for (answer, truth) in answers.iter().zip(&truths) {
            assert_eq!(answer["id"], truth["id"], "{}: the answers are in another order", folder.display());
            assert_eq!(answer["version"], "v1");
            assert_eq!(answer["basis"], "predicted");
            assert_eq!(answer["candidates"] == json!([]), answer["class"] != "undetermined", "{answer}");
            let has_text = |field: &str| !answer[field].as_str().unwrap_or_default().is_empty();
            assert!(
                has_text("explanation") && has_text("remedy") && answer["steps"][0]["says"].is_string(),
                "{answer}"
            );
            if truth["class"].is_null() {
                continue;
            }
            checked += 1;
            if let Some(difference) = find_difference(answer, truth) {
                let _ = writeln!(wrong, "{} #{}: {difference}\n  {truth}\n  {answer}", folder.display(), truth["id"]);
            }
        }
    }
    assert_eq!(checked, 4484 - 26, "26 calls have no expected class");
    assert!(wrong.is_empty(), "{wrong}");
}

/// A question without `send` does not specify what the client sends. Its answer must therefore cover every call in
/// `calls.jsonl` that has the same client and destination: the outcome of each such call must be in the answer.
#[test]
fn answers_every_possibility_if_send_is_missing() {
    let (mut checked, mut missing) = (0, String::new());
    for folder in truth_folders() {
        let truths = parse_lines(&read(&folder.join("truth.jsonl")));
        let calls = parse_lines(&read(&folder.join("calls.jsonl")));
        let mut questions: BTreeMap<(String, String), (String, Outcomes)> = BTreeMap::new();
        for (call, truth) in calls.iter().zip(&truths) {
            let mut question = call.clone();
            question.as_object_mut().expect("an object").remove("send");
            let endpoints = (call["from"].to_string(), call["to"].to_string());
            let (_, expected) = questions.entry(endpoints).or_insert_with(|| (question.to_string(), Outcomes::new()));
            if truth["class"] == "undetermined" {
                expected.extend(truth["candidates"].as_array().into_iter().flatten().map(outcome));
            } else if !truth["class"].is_null() {
                expected.insert(outcome(truth));
            }
        }
        let lines: Vec<&str> = questions.values().map(|(question, _)| question.as_str()).collect();
        let mut explainer = create_explainer(&folder.join("cluster.yaml"));
        let (answers, result) = answer_batch(&mut explainer, &lines.join("\n"));
        result.expect("no line is bad");
        for ((endpoints, (_, expected)), answer) in questions.iter().zip(&answers) {
            let candidates = answer["candidates"].as_array().into_iter().flatten();
            let found: Outcomes = candidates.chain([answer]).map(outcome).collect();
            checked += expected.len();
            for lacking in expected.difference(&found) {
                let _ = writeln!(missing, "{} {endpoints:?}: {lacking:?} is not in {found:?}", folder.display());
            }
        }
    }
    assert!(checked > 2000, "{checked}");
    assert!(missing.is_empty(), "{missing}");
}
