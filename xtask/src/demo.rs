//! `cargo xtask demo`: starts a real mesh that makes calls of all kinds. mesh-tracer must reach the right verdict on
//! each call.

mod gateway;
mod later_requests;

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use comfy_table::presets::UTF8_HORIZONTAL_ONLY;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width};
use serde_json::{Value, json};

use crate::processes::{self, ApiServerProcess, ChildProcess, Daemon, FactsSource, pause};
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::{Profile, Workspace};

pub(crate) const MESH_FOLDER: &str = "testing/lab/meshes/demo";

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
    run_with_programs(workspace, &programs, &workspace.target_folder()?, keep, kube)
}

/// Runs the demo with `mesh-tracer` and `tracer-lab` of the folder `programs`. Writes its files to `target/demo`.
pub(crate) fn run_with_programs(
    workspace: &Workspace,
    programs: &Path,
    target: &Path,
    keep: bool,
    kube: bool,
) -> Result<bool> {
    let elapsed = shell::start_stopwatch();
    let folder = create_demo_folder(target)?;
    let mesh = later_requests::copy_mesh_with_limits(&workspace.root().join(MESH_FOLDER), &folder)?;
    gateway::add_gateway(&mesh)?;
    let expected = count_calls(&mesh)?;

    let cluster = mesh.join("cluster.yaml");
    let mut server = kube.then(|| start_api_server(workspace, programs, &cluster)).transpose()?;
    let facts = server.as_ref().map_or(FactsSource::File(&cluster), |server| FactsSource::Kube(&server.kubeconfig));
    let daemon = Daemon::start(programs, &folder, facts, &[])?;
    println!("mesh-tracer is running. Starting the mesh, which makes {expected} calls:\n");
    let _live = daemon.observe(&["--follow"], Stdio::inherit())?;
    let mut records = daemon.observe(&["--follow", "--output", "json"], Stdio::piped())?;
    let records = read_lines(&mut records)?;

    let mut lab = processes::start_lab(programs, &mesh, !keep)?;
    let output = read_lines(&mut lab)?;
    let mut verdicts = CallVerdicts::new(read_calls(&output, expected)?);
    collect_records(&records, &mut verdicts);

    println!("\nReal clients keep their connections open. Now some later requests fail:\n");
    let (later_rows, later_problems) = later_requests::run_sessions(programs, &records)?;

    let mut rows: Vec<_> = verdicts.iter().map(|(call, record)| table_row(call, record.as_ref())).collect();
    rows.extend(later_rows);
    let mut problems = [verdicts.mismatches(), later_problems].concat();
    let total = rows.len();
    println!("\n{}", verdict_table(rows, terminal_width()));
    println!("{} of {total} verdicts are right, after {:.0} s.", total - problems.len(), elapsed());
    if let Some(server) = &mut server {
        let new_problems = run_changes(&daemon, server, &records)?;
        let result = if new_problems.is_empty() { "All" } else { "Not all" };
        println!("\n{result} verdicts before and after these changes are right, after {:.0} s.", elapsed());
        problems.extend(new_problems);
    }
    problems.extend(gateway::call_and_ask(&daemon)?);
    problems.extend(ask_about_healthy_workload(&daemon)?);
    for line in &problems {
        println!("NOT AS EXPECTED: {line}");
    }
    let memory = daemon.rss_anon()?;
    let limit = if memory < MAX_MEMORY { "" } else { ", which is too much" };
    println!("mesh-tracer uses {:.1} MB of memory{limit}.", memory as f64 / 1e6);
    if keep {
        print_instructions(&daemon, programs, workspace);
        lab.child.wait().context("cannot read the exit status of the lab")?;
    }
    Ok(problems.is_empty() && memory < MAX_MEMORY)
}

/// Prints the answer of `why` for a workload whose calls all work. Returns what is wrong with that answer.
fn ask_about_healthy_workload(daemon: &Daemon) -> Result<Option<String>> {
    const WORKLOAD: &str = "data/connect";
    println!("\n$ mesh-tracer why {WORKLOAD}\n{}\n", daemon.why(&[WORKLOAD])?.trim_end());
    let answer: Value = serde_json::from_str(&daemon.why(&[WORKLOAD, "--output", "json"])?)?;
    // The kernel may skip a hook at any time, and the answer must then admit it.
    let gaps = answer["gaps"].as_array().context("the answer of `why` has no key `gaps`")?;
    let is_clear = answer["conclusion"] != "problems" && gaps.iter().all(|gap| gap["code"] == "hook-off");
    Ok((!is_clear).then(|| format!("{WORKLOAD} is not all clear")))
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
fn create_demo_folder(target: &Path) -> Result<PathBuf> {
    let folder = target.join("demo");
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}

/// Reads the lab's output, which has one line for each call. Stops after `expected` lines instead of waiting for the
/// end of the output, because the lab may keep running.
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
fn print_instructions(daemon: &Daemon, programs: &Path, workspace: &Workspace) {
    let from_here = |path: &Path| path.strip_prefix(workspace.root()).unwrap_or(path).display().to_string();
    let (programs, folder) = (from_here(programs), from_here(&daemon.folder));
    println!("\nThe mesh keeps running until Ctrl-C. Try these in another terminal, in this folder:");
    println!("  {programs}/mesh-tracer observe -f --socket {folder}/flows.sock");
    println!("  {programs}/mesh-tracer observe --rejected -o wide --journal {folder}/flows.jsonl");
    println!("  {programs}/mesh-tracer status --socket {folder}/flows.sock");
    println!("  curl http://{}/metrics", daemon.listen);
    println!("  {programs}/tracer-lab exec --uid 2000 shop/cart-0 -- curl -sv http://10.244.1.70:8080/");
}

/// The width of the table if the width of the terminal is unknown.
const DEFAULT_WIDTH: u16 = 160;

fn verdict_table(rows: Vec<[String; 4]>, width: u16) -> Table {
    let mut table = Table::new();
    *table.style_mut() = UTF8_HORIZONTAL_ONLY;
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
    table.set_header(["story", "verdict", "why", "remedy"]);
    table.set_constraints([22, 20, 29, 29].map(|share| ColumnConstraint::UpperBoundary(Width::Percentage(share))));
    table.add_rows(rows);
    table
}

fn terminal_width() -> u16 {
    let size = Command::new("stty").arg("size").stdin(Stdio::inherit()).stderr(Stdio::null()).output();
    let size = size.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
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

/// The id of each call of `testing/lab/meshes/demo`, and the real situation that the call represents.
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

/// A call that the lab has made, with its correct verdict.
#[derive(Debug)]
struct LabCall {
    id: String,
    from: String,
    to: SocketAddr,
    /// The client's address and port.
    local: Option<SocketAddr>,
    truth: Value,
}

/// All calls, each with its latest record. This type matches records to calls, and compares each record's verdict with
/// the correct verdict.
#[derive(Debug)]
struct CallVerdicts {
    pairs: Vec<(LabCall, Option<Value>)>,
}

impl LabCall {
    /// Parses a line that `tracer-lab run --json` printed.
    fn parse(line: &str) -> Result<Self> {
        let value: Value =
            serde_json::from_str(line).with_context(|| format!("the output of the lab is not JSON: {line}"))?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let parse_address = |value: &Value| value.as_str().and_then(|text| text.parse().ok());
        let missing = || format!("a call of the lab has no id, from, to or truth: {line}");
        Ok(Self {
            id: text(&value["id"]).with_context(missing)?,
            from: text(&value["from"]).with_context(missing)?,
            to: parse_address(&value["to"]).with_context(missing)?,
            local: parse_address(&value["result"]["local"]),
            truth: value.get("truth").cloned().with_context(missing)?,
        })
    }

    /// Returns whether the record belongs to this call.
    ///
    /// The addresses and ports of both sides must match. If connect(2) fails at once, for example without a route, the
    /// client's port is unknown. For such a call, the client's pod and the destination must match.
    fn matches_record(&self, record: &Value) -> bool {
        let to = address_of(&record["server"]) == Some(self.to);
        match self.local {
            Some(local) => to && address_of(&record["client"]) == Some(local),
            None => to && pod_name(&record["client"]) == self.from,
        }
    }

    /// Returns the first difference between the record and the correct verdict.
    fn find_mismatch(&self, record: &Value) -> Option<String> {
        let truth = &self.truth;
        for field in ["class", "reason"] {
            if record[field] != truth[field] {
                return Some(format!("{field} is {}, expected {}", record[field], truth[field]));
            }
        }
        let causes = truth["causes"].as_array().map_or(&[][..], Vec::as_slice);
        if !causes.is_empty() && !causes.contains(&record["cause"]) {
            return Some(format!("cause is {}, expected one of {}", record["cause"], truth["causes"]));
        }
        if !truth["security"].is_null() && record["security"] != truth["security"] {
            return Some(format!("security is {}, expected {}", record["security"], truth["security"]));
        }
        None
    }
}

impl CallVerdicts {
    fn new(calls: Vec<LabCall>) -> Self {
        Self { pairs: calls.into_iter().map(|call| (call, None)).collect() }
    }

    fn iter(&self) -> impl Iterator<Item = &(LabCall, Option<Value>)> {
        self.pairs.iter()
    }

    /// Stores a record as the latest record of its call. But a record from the destination never replaces a record from
    /// the source. Records of later requests are ignored.
    fn add_record(&mut self, record: Value) {
        if record["scope"] == "failure" {
            return;
        }
        let Some((_, latest)) = self.pairs.iter_mut().find(|(call, _)| call.matches_record(&record)) else { return };
        let from_source = |record: &Value| record["reporter"] == "source";
        if !latest.as_ref().is_some_and(|latest| from_source(latest) && !from_source(&record)) {
            *latest = Some(record);
        }
    }

    /// Returns whether every call has a record with the correct verdict.
    fn all_correct(&self) -> bool {
        self.mismatches().is_empty()
    }

    /// Describes every call whose record is missing or has a wrong verdict.
    fn mismatches(&self) -> Vec<String> {
        let describe_mismatch = |(call, record): &(LabCall, Option<Value>)| {
            let mismatch = match record {
                Some(record) => call.find_mismatch(record)?,
                None => "no record".to_owned(),
            };
            Some(format!("{} ({} -> {}): {mismatch}", call.id, call.from, call.to))
        };
        self.pairs.iter().filter_map(describe_mismatch).collect()
    }
}

/// Returns `namespace/pod` for one endpoint of a record, or its IP address.
fn pod_name(endpoint: &Value) -> String {
    match (endpoint["namespace"].as_str(), endpoint["pod"].as_str()) {
        (Some(namespace), Some(pod)) => format!("{namespace}/{pod}"),
        _ => endpoint["ip"].as_str().unwrap_or("?").to_owned(),
    }
}

fn address_of(endpoint: &Value) -> Option<SocketAddr> {
    let ip = endpoint["ip"].as_str()?.parse().ok()?;
    let port = endpoint["port"].as_u64()?.try_into().ok()?;
    Some(SocketAddr::new(ip, port))
}

/// An object that `cargo xtask demo --kube` creates and then deletes, and a call whose verdict depends on the object.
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
            object: include_str!("demo/objects/service.yaml"),
            from: "shop/cart-0",
            request: || json!({ "to": "10.244.1.61:7000", "send": "tcp" }),
            without: ("unmeshed", "passthrough"),
            with: ("opaque-tcp", "headless-tcp"),
        },
        ClusterChange {
            story: "A policy allows plaintext, but has not reached the proxies yet",
            kind: "PeerAuthentication",
            object: include_str!("demo/objects/policy.yaml"),
            from: "monitoring/prometheus-0",
            request: || json!({ "to": "10.244.1.20:9114", "send": "http", "host": "10.244.1.20:9114" }),
            without: ("rejected", "plaintext-to-strict"),
            // The policy changes only the verdict's cause, to `configuration-too-new`. `check_call` ignores the cause,
            // so `with` is the same as `without`.
            with: ("rejected", "plaintext-to-strict"),
        },
        ClusterChange {
            story: "A new pod gets the address of a deleted one, and does not answer yet",
            kind: "Pod",
            object: include_str!("demo/objects/pod.yaml"),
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

/// Runs the second part of `cargo xtask demo --kube`. Returns a description of every wrong verdict.
///
/// This part creates and deletes a Service, a policy and a pod while mesh-tracer runs. Before and after each change, it
/// makes a call and checks mesh-tracer's verdict. Only mesh-tracer sees these changes. The lab's proxies keep their
/// configuration, and handle each call as before.
fn run_changes(daemon: &Daemon, server: &mut ApiServerProcess, records: &Receiver<String>) -> Result<Vec<String>> {
    let mut mismatches = Vec::new();
    println!("\nMaking three changes to the cluster, and undoing each one:");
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

/// Makes the call that belongs to `change`, and returns what is wrong with its verdict.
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
    let program = daemon.program.with_file_name("tracer-lab");
    let mut command = Command::new(&program);
    command.args(["exec", "--uid", "2000", from, "--"]).arg(&program).arg("pod-client");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot start a client in a pod")?;
    let order = json!({ "token": 0, "request": request, "certificates": null });
    writeln!(child.stdin.as_ref().context("a client without a pipe")?, "{order}").context("the client has ended")?;
    // The client ends when its stdin closes, so stdin must stay open until the reply.
    let mut answer = String::new();
    let stdout = child.stdout.take().context("a client without a pipe")?;
    BufReader::new(stdout).read_line(&mut answer)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_has_a_story() {
        let file = Workspace::current().root().join("testing/lab/meshes/demo/calls.jsonl");
        let text = fs::read_to_string(file).unwrap();
        let calls = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let ids: Vec<_> = calls.map(|call| call["id"].as_str().unwrap().to_owned()).collect();
        assert_eq!(ids, STORIES.map(|(id, _)| id));
    }

    fn call(local: &str) -> LabCall {
        let line = json!({
            "id": "a", "from": "shop/cart-0", "to": "10.0.0.2:80", "result": { "local": local },
            "truth": { "class": "rejected", "reason": "r", "causes": ["c", "d"], "security": null, "accepted": false },
        });
        LabCall::parse(&line.to_string()).unwrap()
    }

    fn record(client_port: u16, reporter: &str, cause: &str) -> Value {
        json!({
            "reporter": reporter, "class": "rejected", "reason": "r", "cause": cause, "security": "none",
            "client": { "ip": "10.0.0.1", "port": client_port, "namespace": "shop", "pod": "cart-0" },
            "server": { "ip": "10.0.0.2", "port": 80 },
        })
    }

    #[test]
    fn matches_records_by_connection_and_accepts_any_listed_cause() {
        let mut verdicts = CallVerdicts::new(vec![call("10.0.0.1:4000")]);
        verdicts.add_record(record(4001, "source", "c"));
        assert_eq!(verdicts.mismatches(), ["a (shop/cart-0 -> 10.0.0.2:80): no record"]);
        verdicts.add_record(record(4000, "source", "d"));
        assert!(verdicts.all_correct());
    }

    #[test]
    fn keeps_the_latest_record_of_the_source() {
        let mut verdicts = CallVerdicts::new(vec![call("10.0.0.1:4000")]);
        verdicts.add_record(record(4000, "source", "x"));
        assert!(
            verdicts.mismatches()[0].contains("cause is \"x\", expected one of [\"c\",\"d\"]"),
            "{:?}",
            verdicts.mismatches()
        );
        verdicts.add_record(record(4000, "source", "c"));
        verdicts.add_record(record(4000, "destination", "x"));
        assert!(verdicts.all_correct());
    }

    #[test]
    fn matches_a_call_without_connection_by_its_pod() {
        let mut verdicts = CallVerdicts::new(vec![call("")]);
        verdicts.add_record(record(4000, "source", "c"));
        assert!(verdicts.all_correct());
    }
}
