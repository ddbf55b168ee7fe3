//! `cargo xtask demo`: starts a real mesh that makes calls of all kinds. mesh-tracer must reach the right verdict on
//! each call.

mod cluster_changes;
mod verdicts;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use comfy_table::presets::UTF8_HORIZONTAL_ONLY;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width};
use serde_json::Value;

use crate::processes::{self, ApiServerProcess, ChildProcess, Daemon, FactsSource};
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::{Profile, Workspace};
use verdicts::{CallVerdicts, LabCall, pod_name};

/// The longest time to wait for the next record. It must exceed 5 s, because the daemon reports a stalled connection
/// only after 5 s without payload.
const RECORD_TIMEOUT: Duration = Duration::from_secs(8);
/// The most memory (RssAnon, in bytes) that the daemon may use for the demo's facts and flows.
const MAX_MEMORY: u64 = 30_000_000;

/// Runs the demo. Returns whether every verdict is correct and the daemon uses less than `MAX_MEMORY`.
///
/// `keep` leaves the mesh running until Ctrl-C. With `kube`, the facts come from a real API server, and the demo
/// changes some of its objects.
pub(crate) fn run_demo(workspace: &Workspace, keep: bool, kube: bool) -> Result<bool> {
    setup::ensure(workspace, &Part::DEMO)?;
    if kube {
        setup::ensure(workspace, &Part::API)?;
    }
    let programs = workspace.build_programs(Profile::Dev, &["mesh-tracer", "tracer-lab"])?;
    let elapsed = shell::start_stopwatch();
    let mesh = workspace.root().join("tracer-lab/meshes/demo");
    let expected = count_calls(&mesh)?;
    let folder = create_demo_folder(workspace)?;

    let cluster = mesh.join("cluster.yaml");
    let mut server = kube.then(|| start_api_server(workspace, &programs, &cluster)).transpose()?;
    let facts = server.as_ref().map_or(FactsSource::File(&cluster), |server| FactsSource::Kube(&server.kubeconfig));
    let daemon = Daemon::start(&programs, &folder, facts, &[])?;
    println!("mesh-tracer is running. Starting the mesh, which makes {expected} calls:\n");
    let _live = daemon.observe(&["--follow"], Stdio::inherit())?;
    let mut records = daemon.observe(&["--follow", "--output", "json"], Stdio::piped())?;
    let records = read_lines(&mut records)?;

    let mut lab = processes::start_lab(&programs, keep || kube)?;
    let output = read_lines(&mut lab)?;
    let mut verdicts = CallVerdicts::new(read_calls(&output, expected)?);
    collect_records(&records, &mut verdicts);

    println!("\n{}", verdict_table(&verdicts, terminal_width()));
    let mut problems = verdicts.mismatches();
    let correct = verdicts.len() - problems.len();
    println!("{correct} of {} verdicts are right, after {:.0} s.", verdicts.len(), elapsed());
    if let Some(server) = &mut server {
        let new_problems = cluster_changes::run_changes(&daemon, server, &records)?;
        let result = if new_problems.is_empty() {
            "and each verdict changed as expected"
        } else {
            "but not all verdicts changed as expected"
        };
        println!("\nThe cluster changed six times, {result}, after {:.0} s.", elapsed());
        problems.extend(new_problems);
    }
    for line in &problems {
        println!("NOT AS EXPECTED: {line}");
    }
    let memory = daemon.rss_anon()?;
    let limit = if memory < MAX_MEMORY { "" } else { ", which is too much" };
    println!("mesh-tracer uses {:.1} MB of memory{limit}.", memory as f64 / 1e6);
    if keep {
        print_instructions(&daemon, workspace);
        lab.child.wait().context("cannot read the exit status of the lab")?;
    }
    Ok(problems.is_empty() && memory < MAX_MEMORY)
}

/// Starts a real API server with the objects of the demo's cluster.
fn start_api_server(workspace: &Workspace, programs: &Path, cluster: &Path) -> Result<ApiServerProcess> {
    println!("Starting a Kubernetes API with the objects of the demo.");
    let cluster = cluster.to_str().context("a path that is not UTF-8")?;
    ApiServerProcess::start(workspace, programs, &["--seed", cluster])
}

/// Returns the number of calls that the mesh makes.
fn count_calls(mesh: &Path) -> Result<usize> {
    let file = mesh.join("calls.jsonl");
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(text.lines().filter(|line| !line.trim().is_empty()).count())
}

/// Creates the empty folder `target/demo` for the daemon's socket, journal and log. The folder remains after the demo.
fn create_demo_folder(workspace: &Workspace) -> Result<PathBuf> {
    let folder = workspace.target_folder()?.join("demo");
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}

/// Reads the results of the calls, one line for each. Stops after `expected` lines instead of waiting for the end of
/// the output, because the lab may keep running.
fn read_calls(output: &Receiver<String>, expected: usize) -> Result<Vec<LabCall>> {
    let calls = output.iter().take(expected).map(|line| LabCall::parse(&line)).collect::<Result<Vec<_>>>()?;
    if calls.len() < expected {
        bail!("the lab ended after {} of {expected} calls; its output is above", calls.len());
    }
    Ok(calls)
}

/// Reads records until every call has the right verdict, or until no record arrives within `RECORD_TIMEOUT`.
fn collect_records(records: &Receiver<String>, verdicts: &mut CallVerdicts) {
    while !verdicts.all_correct() {
        match records.recv_timeout(RECORD_TIMEOUT) {
            Ok(line) => verdicts.add_record(serde_json::from_str(&line).unwrap_or(Value::Null)),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Returns the lines that a process prints.
fn read_lines(process: &mut ChildProcess) -> Result<Receiver<String>> {
    let stdout = process.child.stdout.take().context("a process without a piped stdout")?;
    let (sender, receiver) = sync_channel(1024);
    thread::spawn(move || {
        let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
        while lines.next().is_some_and(|line| sender.send(line).is_ok()) {}
    });
    Ok(receiver)
}

/// Prints what to try while the mesh is running.
fn print_instructions(daemon: &Daemon, workspace: &Workspace) {
    let from_here = |path: &Path| path.strip_prefix(workspace.root()).unwrap_or(path).display().to_string();
    let (programs, folder) = (from_here(&daemon.programs), from_here(&daemon.folder));
    println!("\nThe mesh keeps running until Ctrl-C. Try these in another terminal, in this folder:");
    println!("  {programs}/mesh-tracer observe -f --socket {folder}/flows.sock");
    println!("  {programs}/mesh-tracer observe --rejected -o wide --journal {folder}/flows.jsonl");
    println!("  {programs}/mesh-tracer status --socket {folder}/flows.sock");
    println!("  curl http://{}/metrics", daemon.listen);
    println!("  {programs}/tracer-lab exec --uid 2000 shop/cart-0 -- curl -sv http://10.244.1.70:8080/");
}

/// The width of the table if the width of the terminal is unknown.
const DEFAULT_WIDTH: u16 = 160;

fn verdict_table(verdicts: &CallVerdicts, width: u16) -> Table {
    let mut table = Table::new();
    *table.style_mut() = UTF8_HORIZONTAL_ONLY;
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
    table.set_header(["story", "verdict", "why", "remedy"]);
    table.set_constraints([22, 20, 29, 29].map(|share| ColumnConstraint::UpperBoundary(Width::Percentage(share))));
    for (call, record) in verdicts.iter() {
        table.add_row(table_row(call, record.as_ref()));
    }
    table
}

fn terminal_width() -> u16 {
    let size = Command::new("stty").arg("size").stdin(Stdio::inherit()).stderr(Stdio::null()).output();
    let size = size.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    size.split_whitespace()
        .nth(1)
        .and_then(|columns| columns.parse().ok())
        .filter(|columns| *columns > 0)
        .unwrap_or(DEFAULT_WIDTH)
}

fn table_row(call: &LabCall, record: Option<&Value>) -> [String; 4] {
    let story = story_of(&call.id);
    let Some(record) = record else {
        return [format!("{story}\n{}", call.from), "no record".to_owned(), String::new(), String::new()];
    };
    let text = |key: &str| record[key].as_str().unwrap_or_default().to_owned();
    let server = &record["server"];
    let destination = match server["service"].as_str() {
        Some(service) if server["pod"].is_null() => format!("Service {service}"),
        _ => pod_name(server),
    };
    let endpoints = format!("{} -> {destination}:{}", pod_name(&record["client"]), server["port"]);
    let verdict = [text("class"), text("reason"), text("cause")].into_iter().filter(|word| !word.is_empty());
    let remedy = text("remedy");
    [
        format!("{story}\n{endpoints}"),
        verdict.collect::<Vec<_>>().join("\n"),
        text("explanation"),
        if remedy.is_empty() { "nothing to do".to_owned() } else { remedy },
    ]
}

/// The id of each call of `tracer-lab/meshes/demo`, and the real situation that the call represents.
const STORIES: [(&str, &str); 17] = [
    ("prometheus-plain", "Prometheus without a sidecar scrapes a pod's IP"),
    ("prometheus-declared", "Prometheus with a sidecar scrapes a pod's IP, on a port that a headless Service declares"),
    ("prometheus-http-named", "Prometheus with a sidecar scrapes a pod's IP, on a port named http"),
    ("es-transport", "Elasticsearch peers on a port that no Service declares"),
    ("etcd-peer-by-name", "etcd connects to its peer, with the pod's DNS name as Host"),
    ("etcd-peer-by-ip", "etcd connects to its peer, with the pod's IP as Host"),
    ("redis-replica", "A Redis replica follows its primary, port named tcp"),
    ("connect-forward", "A Kafka Connect worker forwards to a peer's IP"),
    ("mail-banner", "A mail server, which sends first"),
    ("web-by-name-at-pod-ip", "A Service's name as Host, at the IP of one of its pods"),
    ("web-by-vip", "The same Service by its own address"),
    ("web-by-ip", "The same Service by a pod's IP"),
    ("legacy", "A legacy pod outside the mesh, called from outside the mesh"),
    ("legacy-from-mesh", "The same legacy pod, called from inside the mesh"),
    ("debug-port", "A port on which no process listens"),
    ("pod-gone", "A deleted pod, called from a pod with a sidecar"),
    ("pod-gone-plain", "A deleted pod, called from a pod without a sidecar"),
];

/// Returns the story of a call, or its id if it has none.
fn story_of(id: &str) -> &str {
    STORIES.iter().find(|(call, _)| *call == id).map_or(id, |(_, story)| story)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_has_a_story() {
        let file = Workspace::current().root().join("tracer-lab/meshes/demo/calls.jsonl");
        let text = fs::read_to_string(file).unwrap();
        let calls = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let ids: Vec<_> = calls.map(|call| call["id"].as_str().unwrap().to_owned()).collect();
        assert_eq!(ids, STORIES.map(|(id, _)| id));
    }
}
