//! Records and journals for the tests, and functions that run `mesh-tracer why`.

use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The fields of a record that the tests set. All others are constant.
pub(crate) struct Flow {
    /// Seconds after ten o'clock.
    pub(crate) second: u32,
    pub(crate) id: u32,
    pub(crate) client: &'static str,
    pub(crate) server: &'static str,
    pub(crate) service: Option<&'static str>,
    pub(crate) class: &'static str,
    pub(crate) reason: Option<&'static str>,
    pub(crate) cause: Option<&'static str>,
    pub(crate) traffic: &'static str,
    pub(crate) outcome: &'static str,
    pub(crate) revises: bool,
    pub(crate) ended_at: Option<&'static str>,
    /// Whether the record has the symptom `answer-not-http`.
    pub(crate) symptom: bool,
}

/// A rejected call from `cart` to the pod IP of `web`.
pub(crate) const REJECTED: Flow = Flow {
    second: 1,
    id: 1,
    client: "shop/cart-0",
    server: "shop/web-0",
    service: None,
    class: "rejected",
    reason: Some("plaintext-to-strict"),
    cause: Some("host-is-pod-ip"),
    traffic: "app",
    outcome: "reset",
    revises: false,
    ended_at: Some("destination-proxy"),
    symptom: false,
};

/// A call that got through.
pub(crate) const ROUTED: Flow = Flow { class: "mesh-routed", reason: Some("host-balanced"), cause: None, ..REJECTED };

/// Returns a record's `client` or `server` object for a pod whose name has the form `namespace/workload-0`.
fn endpoint(name: &str) -> Value {
    let (namespace, pod) = name.split_once('/').unwrap();
    let workload = pod.rsplit_once('-').unwrap().0;
    json!({"ip": "10.244.0.5", "port": 8080, "namespace": namespace, "pod": pod, "workload": workload,
           "workload_kind": "StatefulSet", "mesh": "sidecar"})
}

pub(crate) fn record(flow: &Flow) -> String {
    let Flow { second, id, client, server, service, class, reason, cause, traffic, outcome, .. } = flow;
    let mut server = endpoint(server);
    server["service"] = json!(service);
    let symptom = json!({"code": "answer-not-http", "explanation": "It was not HTTP.", "remedy": "Check the port."});
    let symptom = flow.symptom.then_some(symptom);
    let revises = flow.revises.then(|| json!({"class": "rejected", "reason": "server-first-stall"}));
    // Put the version and the time first, as the daemon does. `why` can then read the time without parsing all the
    // JSON.
    let rest = json!({
        "node": "n1", "id": format!("n1-1-{id}"), "reporter": "source", "client": endpoint(client), "server": server,
        "class": class, "reason": reason, "cause": cause, "security": "none", "basis": "observed", "candidates": [],
        "ended_at": flow.ended_at, "symptom": symptom, "scope": "first-request", "handshake": null, "seen_from": "start", "traffic": traffic, "legs_ambiguous": false,
        "revises": revises, "outcome": outcome, "connect_us": 410, "bytes_sent": 78, "bytes_received": 0, "legs": [],
        "evidence": [], "drops": [], "explanation": format!("It is {class}."), "remedy": "Do what helps.",
        "events_lost": 0, "reads_dns": true
    });
    format!(r#"{{"version":"v1","time":"{}",{}"#, time(*second), &rest.to_string()[1..])
}

pub(crate) fn time(second: u32) -> String {
    format!("2026-11-23T10:{:02}:{:02}.000000000Z", second / 60, second % 60)
}

/// Returns a line that reports how many kernel events and records were lost. If `events` and `records` are both 0,
/// nothing was lost, and the line marks the end of the backlog or of the whole stream.
pub(crate) fn lost(second: u32, events: u64, records: u64) -> String {
    let time = time(second);
    format!(r#"{{"version":"v1","time":"{time}","node":"n1","lost":{{"events":{events},"records":{records}}}}}"#)
}

/// A journal in a temporary folder.
pub(crate) struct Journal {
    path: PathBuf,
    _folder: tempfile::TempDir,
}

impl Journal {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns a journal with these lines. Like a daemon, it creates a failure journal beside it.
pub(crate) fn journal(lines: &[String]) -> Journal {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("flows.jsonl");
    let mut file = File::create(&path).unwrap();
    for line in lines {
        writeln!(file, "{line}").unwrap();
    }
    File::create(folder.path().join("flows.jsonl.failures")).unwrap();
    Journal { path, _folder: folder }
}

pub(crate) fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.arg("why").args(args).env_remove("NO_COLOR").env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

/// Runs `why` on a journal. The time range ends at 10:15. It begins at 9:00, unless `args` contains `--since`.
pub(crate) fn why(journal: &Path, args: &[&str]) -> Output {
    let path = journal.to_str().unwrap();
    let mut command = command(&["--journal", path, "--until", "2026-11-23T10:15:00Z"]);
    if !args.contains(&"--since") {
        command.args(["--since", "2026-11-23T09:00:00Z"]);
    }
    command.args(args).output().unwrap()
}

/// Runs `why` on a journal, for the time at its end.
pub(crate) fn why_at_end(journal: &Path, args: &[&str]) -> Output {
    command(args).arg("--journal").arg(journal).output().unwrap()
}

pub(crate) fn stdout(output: &Output) -> String {
    assert!(output.status.code().is_some_and(|code| code < 2), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

pub(crate) fn answer(output: &Output) -> Value {
    serde_json::from_str(&stdout(output)).unwrap()
}

/// Returns the codes of the answer's limitations: the reasons why the answer may be incomplete.
pub(crate) fn limitation_codes(answer: &Value) -> Vec<&str> {
    answer["unknown"].as_array().unwrap().iter().map(|limitation| limitation["code"].as_str().unwrap()).collect()
}

/// Returns the class, reason, destination and count of each problem.
pub(crate) fn problems(answer: &Value) -> Vec<String> {
    let describe = |problem: &Value| {
        let text = |key: &str| problem[key].as_str().unwrap_or("-").to_owned();
        format!("{} {} {} {}", text("class"), text("reason"), text("to"), problem["count"])
    };
    answer["troubles"].as_array().unwrap().iter().map(describe).collect()
}
