//! Tries every fix: applies its commands to the objects of the cluster, and explains the repaired call again.

mod advice;
mod backends;
mod cluster;
mod protection;
mod workloads;

use super::kubectl_simulator::ClusterObjects;
use super::{answer_batch, crate_path, create_explainer, read};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use tracer_api::{BatchQuestion, ClusterFlags, Fixes};
use tracer_cli::command::explain::CallQuestion;
use tracer_istio::fix::{CallEvidence, RejectedCall, find_fix};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, FixGoal, Reason, reason_text};
use tracer_istio::walk::outcome::Call;
use tracer_objects::{IstioInstallation, read_facts};

/// A question whose answer has a fix.
struct FixedCall {
    question: String,
    answer: Value,
}

/// Returns the folders of all clusters of the tests and of the lab.
fn cluster_folders() -> Vec<PathBuf> {
    let entries_of = |path: &str| fs::read_dir(crate_path(path)).expect("the clusters are there");
    let entries = entries_of("../testing/data/truth").chain(entries_of("../testing/lab/meshes"));
    let mut folders: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry can be read").path()).collect();
    folders.retain(|folder| folder.is_dir());
    folders.sort();
    assert_eq!(folders.len(), 47);
    folders
}

fn to_text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn fix_goal(answer: &Value) -> FixGoal {
    let reason = Reason::from_code(to_text(&answer["reason"])).expect("a reason");
    reason_text(reason, Cause::from_code(to_text(&answer["cause"]))).fix_goal
}

/// Returns whether `answer` shows the result that a fix must achieve: the call is delivered, with mutual TLS if `goal`
/// requires it.
fn is_reached(goal: FixGoal, answer: &Value) -> bool {
    let is_delivered = !["rejected", "undetermined"].contains(&to_text(&answer["class"]));
    match goal {
        FixGoal::Nothing => false,
        FixGoal::Admitted => answer["class"] != "rejected",
        FixGoal::Delivered => is_delivered,
        FixGoal::MutualTls => is_delivered && answer["security"] == "mutual-tls",
    }
}

fn commands(answer: &Value) -> Vec<&str> {
    answer["commands"].as_array().expect("a list").iter().map(to_text).collect()
}

#[test]
fn every_fix_reaches_its_goal() {
    let (mut tried, mut broken, mut rows) = (0, String::new(), BTreeSet::new());
    for folder in cluster_folders() {
        let path = folder.join("cluster.yaml");
        let questions = read(&folder.join("calls.jsonl"));
        let (answers, result) = answer_batch(&mut create_explainer(&path), &questions);
        result.expect("no line is bad");
        let mut by_commands: BTreeMap<String, Vec<FixedCall>> = BTreeMap::new();
        for (question, answer) in questions.lines().zip(answers) {
            let commands = commands(&answer).join("\n");
            assert_eq!([answer["patch"].is_null(), answer["patched"].is_null()], [commands.is_empty(); 2], "{answer}");
            if !commands.is_empty() {
                rows.insert((to_text(&answer["reason"]).to_owned(), to_text(&answer["cause"]).to_owned()));
                by_commands.entry(commands).or_default().push(FixedCall { question: question.to_owned(), answer });
            }
        }
        let objects = ClusterObjects::parse(&read(&path));
        for calls in by_commands.values() {
            let dir = tempfile::tempdir().expect("a folder");
            let file = dir.path().join("cluster.json");
            fs::write(&file, objects.run(&commands(&calls[0].answer)).to_json()).expect("a file");
            let questions: Vec<&str> = calls.iter().map(|call| call.question.as_str()).collect();
            let (new_answers, _) = answer_batch(&mut create_explainer(&file), &questions.join("\n"));
            for (FixedCall { question, answer }, new_answer) in calls.iter().zip(&new_answers) {
                tried += 1;
                let is_as_predicted =
                    ["class", "reason", "security"].iter().all(|field| new_answer[field] == answer["patched"][field]);
                if !is_as_predicted || !is_reached(fix_goal(answer), new_answer) {
                    let _ = writeln!(
                        broken,
                        "{} {question}\n{} {}\n{}\npredicted {}\nactual {} {} {}",
                        folder.display(),
                        answer["reason"],
                        answer["cause"],
                        commands(answer).join("\n"),
                        answer["patched"],
                        new_answer["class"],
                        new_answer["reason"],
                        new_answer["security"]
                    );
                }
            }
        }
    }
    println!("{tried} fixes tried, of {} reasons and causes: {rows:?}", rows.len());
    assert!(broken.is_empty(), "{} of {tried} broken\n{broken}", broken.matches("\npredicted").count());
    assert!(tried > 1000, "{tried}");
}

fn parse_call(question: &str) -> Call {
    let question = BatchQuestion::from_line(question.as_bytes()).expect("a question");
    CallQuestion::from(question).to_call(&Index::new()).expect("a call")
}

/// Finds the fixes for all calls in one search, so that the fixes can be applied together.
fn fix_together(facts: &Path, calls: &[&(&str, Call, Value)]) -> Fixes {
    let facts = read_facts(&[facts.to_owned()], &IstioInstallation::default()).expect("facts");
    let mut index = Index::new();
    facts.deltas.iter().for_each(|delta| index.apply(Ktime(0), delta));
    let rejected_calls = calls.iter().map(|(_, call, answer)| RejectedCall {
        evidence: CallEvidence::default(),
        call,
        reason: Reason::from_code(to_text(&answer["reason"])).expect("a reason"),
        cause: Cause::from_code(to_text(&answer["cause"])),
        as_of: Ktime(0),
    });
    let fix = find_fix(&mut index, &rejected_calls.collect::<Vec<_>>());
    Fixes::new(&fix, vec![Vec::new(); calls.len()])
}

/// Applies the fixes of many calls together, because the command `why` proposes them together.
///
/// Many test clusters have calls with different protocols to the same port. No real application accepts all these
/// protocols, and the fixes of such calls would contradict each other. So the calls of each protocol are tested
/// separately.
#[test]
fn fixes_of_one_answer_fit_together_and_break_no_other_call() {
    let (mut repaired, mut unaffected, mut broken) = (0, 0, String::new());
    for folder in cluster_folders() {
        let path = folder.join("cluster.yaml");
        let questions = read(&folder.join("calls.jsonl"));
        let (answers, _) = answer_batch(&mut create_explainer(&path), &questions);
        let objects = ClusterObjects::parse(&read(&path));
        // Some calls go to the IP of a pod, but their Host names a Service that this pod does not belong to. The
        // client's proxy routes such a call to the Service instead of the pod. The test leaves these calls out.
        let is_reasonable = |answer: &Value| {
            let (service, to) = (&answer["to"]["service"], &answer["to"]);
            to["pod"].is_null() || service.is_null() || objects.has_endpoint(to_text(service), to_text(&to["ip"]))
        };
        let calls = questions.lines().zip(answers).filter(|(_, answer)| is_reasonable(answer));
        let calls: Vec<(&str, Call, Value)> =
            calls.map(|(question, answer)| (question, parse_call(question), answer)).collect();
        for sends in ["http", "tcp", "tls", "none"] {
            let has_protocol = |question: &str| question.contains(&format!(r#""send": "{sends}"#));
            let calls: Vec<_> = calls.iter().filter(|(question, ..)| has_protocol(question)).collect();
            let (fixable, others): (Vec<_>, Vec<_>) =
                calls.into_iter().partition(|(.., answer)| !answer["patch"].is_null());
            let fixes = fix_together(&path, &fixable);
            let fix = fixes.for_calls(&(0..fixable.len()).collect::<Vec<_>>(), &ClusterFlags::default());
            let changed_objects = objects.run(&fix.commands.iter().map(String::as_str).collect::<Vec<_>>());
            let dir = tempfile::tempdir().expect("a folder");
            let file = dir.path().join("cluster.json");
            fs::write(&file, changed_objects.to_json()).expect("a file");
            let questions: Vec<&str> = fixable.iter().chain(&others).map(|(question, ..)| *question).collect();
            let (new_answers, _) = answer_batch(&mut create_explainer(&file), &questions.join("\n"));
            let (new_fixable, new_others) = new_answers.split_at(fixable.len());
            for (((question, _, before), after), repair) in fixable.iter().zip(new_fixable).zip(&fixes.repairs) {
                let Some(patched) = &repair.patched else { continue };
                repaired += 1;
                let is_as_predicted = after["class"] == *patched.class && after["security"] == *patched.security;
                if !is_as_predicted || !is_reached(fix_goal(before), after) {
                    let _ =
                        writeln!(broken, "{} {question}\n{before}\n{after}\npredicted {patched:?}\n", folder.display());
                }
            }
            for ((question, _, before), after) in
                others.iter().zip(new_others).filter(|((.., before), _)| is_reached(FixGoal::Delivered, before))
            {
                unaffected += 1;
                let keeps_mtls = before["security"] != "mutual-tls" || after["security"] == "mutual-tls";
                if !keeps_mtls || !is_reached(FixGoal::Delivered, after) {
                    let _ = writeln!(broken, "{} {question}\n{before}\n{after}\nworked before\n", folder.display());
                }
            }
        }
    }
    println!("{repaired} calls repaired together, {unaffected} others still work");
    assert!(broken.is_empty(), "{} broken\n{broken}", broken.matches("\n\n").count());
    assert!(repaired > 1000 && unaffected > 1000, "{repaired} {unaffected}");
}
