//! The part of the demo in which connections start well, and a later request fails at a limit of the client's sidecar.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::shell;

/// The longest time to wait for the next record. The daemon reports a failure within about 8 s.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(12);
const CLIENT: &str = "shop/cart-0";

/// Requests of which some fail.
struct FailingSession {
    story: &'static str,
    /// The arguments of `tracer-lab pod-session`.
    args: &'static str,
    /// The line that the client prints for a failed request.
    failure: &'static str,
    reason: &'static str,
}

const SESSIONS: [FailingSession; 3] = [
    FailingSession {
        story: "A Redis client pauses between two queries",
        args: "10.244.1.40:6379 query 3000 query 200",
        failure: "closed",
        reason: "proxy-idle-timeout",
    },
    FailingSession {
        story: "The second request on a connection is slow",
        args: "10.96.0.70:8080 --host web.shop:8080 / /sleep/3000",
        failure: "504",
        reason: "route-timeout",
    },
    FailingSession {
        story: "Eight slow requests at once",
        args: "10.96.0.70:8080 --host web.shop:8080 --clients 8 /sleep/400",
        failure: "503",
        reason: "circuit-breaker-open",
    },
];

/// Copies the mesh to `folder/mesh`, and adds the limits of `objects/limits.yaml` to its objects and to its proxies.
/// Returns the copy.
pub(super) fn copy_mesh_with_limits(mesh: &Path, folder: &Path) -> Result<PathBuf> {
    let copy = folder.join("mesh");
    shell::run(Command::new("cp").arg("-r").arg(mesh).arg(&copy))?;
    let read = |file: &str| fs::read_to_string(mesh.join(file)).with_context(|| format!("cannot read {file}"));
    let objects = format!("{}---\n{}", read("cluster.yaml")?, include_str!("objects/limits.yaml"));
    fs::write(copy.join("cluster.yaml"), objects).context("cannot write the objects of the demo")?;
    let mut proxies: Value = serde_json::from_str(&read("envoy.json")?).context("envoy.json is not JSON")?;
    set_limits(&mut proxies);
    fs::write(copy.join("envoy.json"), proxies.to_string()).context("cannot write the proxies of the demo")?;
    Ok(copy)
}

/// Sets the fields of Envoy's configuration that Istio derives from `objects/limits.yaml`.
fn set_limits(config: &mut Value) {
    const WEB: &str = "outbound|8080||web.shop.svc.cluster.local";
    const REDIS: &str = "outbound|6379||redis.data.svc.cluster.local";
    match config {
        route if route["cluster"] == WEB => route["timeout"] = json!("2s"),
        cluster if cluster["name"] == WEB => {
            cluster["circuit_breakers"]["thresholds"][0]["max_connections"] = json!(2);
            cluster["circuit_breakers"]["thresholds"][0]["max_pending_requests"] = json!(2);
        }
        tcp_proxy if tcp_proxy["cluster"] == REDIS => tcp_proxy["idle_timeout"] = json!("2s"),
        Value::Object(fields) => fields.values_mut().for_each(set_limits),
        Value::Array(items) => items.iter_mut().for_each(set_limits),
        _ => {}
    }
}

/// Sends the requests. Returns a row of the demo's table for each story, and a description of each wrong verdict.
pub(super) fn run_sessions(programs: &Path, records: &Receiver<String>) -> Result<(Vec<[String; 4]>, Vec<String>)> {
    let lab = programs.join("tracer-lab");
    let mut expected = Vec::new();
    for session in &SESSIONS {
        let mut client = Command::new(&lab);
        client.args(["exec", "--uid", "2000", CLIENT, "--"]).arg(&lab).arg("pod-session").args(session.args.split(' '));
        expected.push(shell::read_output(&mut client)?.lines().filter(|line| *line == session.failure).count() as u64);
    }
    let mut reported: Vec<Value> = Vec::new();
    let is_complete = |reported: &[Value]| {
        SESSIONS.iter().zip(&expected).all(|(session, failed)| session.count_requests(reported) >= *failed)
    };
    while !is_complete(&reported) {
        let Ok(line) = records.recv_timeout(FAILURE_TIMEOUT) else { break };
        reported.extend(serde_json::from_str(&line).ok());
    }
    let (mut rows, mut problems) = (Vec::new(), Vec::new());
    for (session, failed) in SESSIONS.iter().zip(expected) {
        let FailingSession { story, reason, .. } = session;
        let count = session.count_requests(&reported);
        if failed == 0 || count != failed {
            problems.push(format!("{story}: {failed} requests failed, and {count} were reported as {reason}"));
        }
        let record = reported.iter().find(|record| record["reason"] == *reason).unwrap_or(&Value::Null);
        let text = |key: &str| record[key].as_str().unwrap_or("no record").to_owned();
        let verdict = format!("{}\n{count} of {failed} failed requests", text("reason"));
        rows.push([(*story).to_owned(), verdict, text("explanation"), text("remedy")]);
    }
    Ok((rows, problems))
}

impl FailingSession {
    /// Returns the number of requests that the records report with this session's reason.
    fn count_requests(&self, records: &[Value]) -> u64 {
        let own = records.iter().filter(|record| record["reason"] == self.reason);
        own.map(|record| record["repeated"]["count"].as_u64().unwrap_or(1)).sum()
    }
}
