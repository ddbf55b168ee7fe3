//! The second part of `cargo xtask demo --kube`. It creates and deletes a Service, a policy and a pod while mesh-tracer
//! runs. Before and after each change, it makes a call and checks mesh-tracer's verdict.
//!
//! Only mesh-tracer sees these changes. The lab's proxies keep their configuration, and handle each call as before.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::mpsc::Receiver;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::collect_records;
use super::verdicts::{CallVerdicts, LabCall};
use crate::processes::{ApiServerProcess, Daemon, pause};

/// An object that is created and deleted, and a call whose verdict depends on it.
struct ClusterChange {
    story: &'static str,
    /// The object's kind, as `mesh-tracer status` names it.
    kind: &'static str,
    object: &'static str,
    from: &'static str,
    request: fn() -> Value,
    /// The expected class and reason without the object, and with it.
    without: (&'static str, &'static str),
    with: (&'static str, &'static str),
}

fn cluster_changes() -> [ClusterChange; 3] {
    [
        ClusterChange {
            story: "A headless Service declares the legacy pod's port",
            kind: "Service",
            object: include_str!("objects/service.yaml"),
            from: "shop/cart-0",
            request: || json!({ "to": "10.244.1.61:7000", "send": "tcp" }),
            without: ("unmeshed", "passthrough"),
            with: ("opaque-tcp", "headless-tcp"),
        },
        ClusterChange {
            story: "A policy allows plaintext, but has not reached the proxies yet",
            kind: "PeerAuthentication",
            object: include_str!("objects/policy.yaml"),
            from: "monitoring/prometheus-0",
            request: || json!({ "to": "10.244.1.20:9114", "send": "http", "host": "10.244.1.20:9114" }),
            without: ("rejected", "plaintext-to-strict"),
            // The policy changes only the verdict's cause, to `configuration-too-new`. `check_call` ignores the cause.
            with: ("rejected", "plaintext-to-strict"),
        },
        ClusterChange {
            story: "A new pod gets the address of a deleted one, and does not answer yet",
            kind: "Pod",
            object: include_str!("objects/pod.yaml"),
            from: "monitoring/prometheus-0",
            request: || {
                let to = "10.244.1.99:8080";
                json!({ "to": to, "send": "http", "host": to, "connect_timeout_ms": 1500 })
            },
            without: ("rejected", "stale-pod-ip"),
            with: ("rejected", "abandoned"),
        },
    ]
}

/// Makes all changes. Returns a description of every wrong verdict.
pub(super) fn run_changes(
    daemon: &Daemon,
    server: &mut ApiServerProcess,
    records: &Receiver<String>,
) -> Result<Vec<String>> {
    let mut mismatches = Vec::new();
    println!("\nChanging the cluster three times, and back:");
    for (number, change) in cluster_changes().iter().enumerate() {
        println!("\n{}", change.story);
        let file = daemon.folder.join(format!("live-{number}.yaml"));
        fs::write(&file, change.object).with_context(|| format!("cannot write {}", file.display()))?;
        let file = file.display();
        let count_before = count_objects(daemon, change.kind)?;
        let steps = [
            (None, 0, "before the change", change.without),
            (Some(format!("put {file}")), 1, "after the change", change.with),
            (Some(format!("delete {file}")), 0, "after undoing the change", change.without),
        ];
        for (command, difference, when, expected) in steps {
            if let Some(command) = command {
                server.send_command(&command)?;
                wait_for_count(daemon, change.kind, count_before + difference)?;
            }
            mismatches.extend(check_call(daemon, change, when, expected, records)?);
        }
    }
    Ok(mismatches)
}

/// Makes the call and returns what is wrong with its verdict.
fn check_call(
    daemon: &Daemon,
    change: &ClusterChange,
    when: &str,
    (class, reason): (&str, &str),
    records: &Receiver<String>,
) -> Result<Vec<String>> {
    let mut line = (change.request)();
    let result = run_client(daemon, change.from, &line)?;
    line["id"] = json!(format!("{}, {when}", change.story));
    line["from"] = json!(change.from);
    line["result"] = result;
    line["truth"] = json!({ "class": class, "reason": reason, "causes": [], "security": null, "accepted": false });
    let mut verdicts = CallVerdicts::new(vec![LabCall::parse(&line.to_string())?]);
    collect_records(records, &mut verdicts);
    Ok(verdicts.mismatches())
}

/// Makes a call from the pod `from` and returns the client's result.
fn run_client(daemon: &Daemon, from: &str, request: &Value) -> Result<Value> {
    let program = daemon.programs.join("tracer-lab");
    let mut command = Command::new(&program);
    command.args(["exec", "--uid", "2000", from, "--"]).arg(&program).arg("pod-client");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot start a client in a pod")?;
    let order = json!({ "token": 0, "request": request, "certificates": null });
    writeln!(child.stdin.as_ref().context("a client without a pipe")?, "{order}").context("the client has ended")?;
    // The client ends when its stdin closes, so stdin must stay open until the reply.
    let mut answer = String::new();
    let stdout = child.stdout.take().context("a client without a pipe")?;
    std::io::BufRead::read_line(&mut std::io::BufReader::new(stdout), &mut answer)?;
    drop(child.stdin.take());
    child.wait().context("cannot read the exit status of the client")?;
    let mut reply: Value =
        serde_json::from_str(&answer).with_context(|| format!("the client of {from}: {answer:?}"))?;
    Ok(reply["result"].take())
}

/// Returns how many objects of this kind mesh-tracer knows.
fn count_objects(daemon: &Daemon, kind: &str) -> Result<u64> {
    let status = daemon.status()?;
    let mut kinds = status["facts"].as_array().into_iter().flatten();
    let facts = kinds.find(|facts| facts["kind"] == kind).with_context(|| format!("no {kind} in the status"))?;
    facts["objects"].as_u64().with_context(|| format!("no number of {kind} objects in the status"))
}

fn wait_for_count(daemon: &Daemon, kind: &str, count: u64) -> Result<()> {
    for _ in 0..20 {
        if count_objects(daemon, kind)? == count {
            return Ok(());
        }
        pause();
    }
    bail!(
        "mesh-tracer did not notice the change of a {kind} within 10 s; see {}",
        daemon.folder.join("mesh-tracer.log").display()
    )
}
