//! `cargo xtask bench engine`: measures the speed of the engine and of the commands `explain` and `impact`. Also
//! measures the memory of an open flow, and the cost of recording a tape.
//!
//! Times are processor time, so that other processes do not affect them. The exception is the cost of a tape, which is
//! a ratio of two connection rates.

pub(crate) mod network_policy;
pub(crate) mod plugin_policy;
pub(crate) mod pods;

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

use crate::environment::{BenchEnvironment, wait_until_settled};
use crate::report::{BenchReport, Bound, Figure};

const PODS: u32 = 100_000;
/// The pods are distributed evenly among the Services.
const SERVICES: u32 = 20_000;
const CALLS: u32 = 100_000;
/// The number of the port `tcp` in the generated Services. The generated calls to this port use mutual TLS. The calls
/// to other ports are plaintext. `explain` needs more time for a plaintext call, because it also searches for a fix
/// that gives the call mutual TLS.
const TCP_PORT: u16 = 9000;
const STORM_CONNECTIONS: u32 = 100_000;
/// The file with the output of the last command, in the folder of the benchmark.
const ANSWER: &str = "answer.json";
/// The folder of the benchmark, below `target`.
const FOLDER: &str = "bench-engine";

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_engine_bench(workspace: &Workspace, rounds: usize, json: Option<&Path>) -> Result<bool> {
    let bench = ["bench", "-p", "tracer-engine", "--bench", "engine"];
    shell::run(workspace.cargo(&bench).arg("--no-run"))?;
    workspace.build_programs(Profile::Release, &["mesh-tracer"])?;
    let target = workspace.target_folder()?;
    let explain_bench = ExplainBench::prepare(&target)?;
    let (mut outputs, mut rates, mut fix_rates, mut impacts) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        let output: Value = serde_json::from_str(shell::read_output(&mut workspace.cargo(&bench))?.trim())
            .context("the output of the benchmark is not JSON")?;
        outputs.push(output);
        rates.push(explain_bench.measure_calls_per_second("working.jsonl")?);
        fix_rates.push(explain_bench.measure_calls_per_second("fixable.jsonl")?);
        impacts.push(explain_bench.measure_impact()?);
    }
    let mut report = build_report(&outputs)?;
    let explain = "explain --batch, 100,000 pods";
    report.add_with_bound(format!("{explain}, no fix needed"), "calls/s", Figure::new(rates), Bound::AtLeast(20_000.0));
    report.add_with_bound(
        format!("{explain}, with fixes"),
        "calls/s",
        Figure::new(fix_rates),
        Bound::AtLeast(20_000.0),
    );
    let impact = "impact of STRICT on 100,000 connections, 100,000 pods";
    report.add_with_bound(impact, "s", Figure::new(impacts), Bound::AtMost(5.0));
    let environment = BenchEnvironment::prepare(workspace, FOLDER)?;
    measure_tape(&environment, rounds, &mut report)?;
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    // This benchmark prints its own table, and fails if the cost of an event grows with the number of flows.
    shell::run(&mut workspace.cargo(&["bench", "-p", "tracer-engine", "--bench", "scaling"]))?;
    Ok(report.meets_bounds())
}

fn build_report(outputs: &[Value]) -> Result<BenchReport> {
    let values_of = |name: &str| {
        let values = outputs
            .iter()
            .map(|output| output[name].as_f64().with_context(|| format!("the benchmark reports no {name}")));
        values.collect::<Result<Vec<f64>>>()
    };
    let figure = |name: &str| values_of(name).map(Figure::new);
    let mut report = BenchReport::default();
    report.add_with_bound("events, with first payloads", "/s", figure("events_per_second")?, Bound::AtLeast(2e6));
    let bare_rates = values_of("bare_events_per_second")?;
    report.add("for comparison: only a hash map of sockets", "/s", Figure::new(bare_rates.iter().copied()));
    let ratio = Figure::from_pairs(&bare_rates, &values_of("events_per_second")?, |bare_rate, rate| bare_rate / rate);
    report.add("time per event, relative to the hash map", "times", ratio);
    report.add_with_bound(
        "choose the verdict, with a cached simulation",
        "ns",
        figure("rule_out_ns")?,
        Bound::AtMost(250.0),
    );
    report.add("the row above, plus the time to collect evidence and look up endpoints", "ns", figure("collect_ns")?);
    report.add("the row above, plus the time to describe the evidence for the record", "ns", figure("verdict_ns")?);
    let bytes = "memory per open flow, with 1,000,000 open";
    report.add_with_bound(
        format!("{bytes}, source's node"),
        "B",
        figure("bytes_per_flow_source")?,
        Bound::AtMost(400.0),
    );
    report.add_with_bound(
        format!("{bytes}, both pods on this node"),
        "B",
        figure("bytes_per_flow_both")?,
        Bound::AtMost(400.0),
    );
    report.add("longest time for one input while opening a million flows", "ms", figure("longest_open_ms")?);
    report.add("longest time for one input while closing a million flows", "ms", figure("longest_close_ms")?);
    report.add("longest time for one input with 400,000 deadlines at once", "ms", figure("longest_expiry_ms")?);
    Ok(report)
}

/// Measures how fast `tracer-lab storm` can open and close connections while a daemon traces them. Compares a daemon
/// that records a tape with a daemon that does not.
fn measure_tape(environment: &BenchEnvironment, rounds: usize, report: &mut BenchReport) -> Result<()> {
    let measure_storm = |flags: &[&str]| -> Result<f64> {
        let daemon = environment.start_daemon(&[&["--scope", "all"], flags].concat())?;
        let wall = &environment.run_lab(&["storm", "--connections", &STORM_CONNECTIONS.to_string()])?["wall"];
        wait_until_settled(&daemon)?;
        let part = |name: &str| wall[name].as_f64().with_context(|| format!("the workload reports no {name}"));
        Ok(f64::from(STORM_CONNECTIONS) / (part("secs")? + part("nanos")? / 1e9))
    };
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        eprintln!("tape, round {} of {rounds}", round + 1);
        without.push(measure_storm(&[])?);
        with.push(measure_storm(&["--tape", "storm.tape"])?);
    }
    let ratio = Figure::from_pairs(&with, &without, |with, without| with / without);
    report.add_with_bound(
        "connection rate with run --tape, divided by the rate without it",
        "",
        ratio,
        Bound::AtLeast(0.95),
    );
    Ok(())
}

/// A generated cluster, questions for `mesh-tracer explain --batch`, and an inventory for `mesh-tracer impact`.
struct ExplainBench {
    program: PathBuf,
    folder: PathBuf,
}

impl ExplainBench {
    fn prepare(target: &Path) -> Result<Self> {
        let folder = target.join(FOLDER);
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let this = Self { program: target.join("release/mesh-tracer"), folder };
        this.write("cluster.json", |out| {
            for service in 0..SERVICES {
                writeln!(
                    out,
                    "{}\n---",
                    json!({"apiVersion": "v1", "kind": "List", "items": service_objects(service)})
                )?;
            }
            Ok(())
        })?;
        for (name, need_fix) in [("working.jsonl", false), ("fixable.jsonl", true)] {
            let mut calls = (0..).filter(|number| (connection(*number).2 != TCP_PORT) == need_fix).take(CALLS as usize);
            this.write(name, |out| calls.try_for_each(|number| writeln!(out, "{}", explain_question(number))))?;
        }
        this.write("none.jsonl", |_| Ok(()))?;
        this.write("strict.json", |out| writeln!(out, "{}", strict_policy()))?;
        this.write("connections.jsonl", |out| write_inventory(CALLS, out))?;
        this.write("no-connections.jsonl", |out| write_inventory(0, out))?;
        Ok(this)
    }

    fn write(&self, name: &str, lines: impl FnOnce(&mut BufWriter<File>) -> std::io::Result<()>) -> Result<()> {
        let path = self.folder.join(name);
        let written = File::create(&path).and_then(|file| {
            let mut out = BufWriter::new(file);
            lines(&mut out)?;
            out.flush()
        });
        written.with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns how many questions `explain` answers in a second. Each run of `explain` first reads the facts, which
    /// takes longer than answering all questions. To exclude this time, the duration of a run without questions is
    /// subtracted.
    fn measure_calls_per_second(&self, calls: &str) -> Result<f64> {
        let seconds = |calls| self.processor_seconds(&["explain", "--batch", calls]);
        let without = seconds("none.jsonl")?;
        Ok(f64::from(CALLS) / (seconds(calls)? - without))
    }

    /// Returns how many seconds `impact` needs for `CALLS` connections, without the time to read the facts.
    fn measure_impact(&self) -> Result<f64> {
        let seconds = |inventory| self.processor_seconds(&["impact", "-f", "strict.json", "--inventory", inventory]);
        let without = seconds("no-connections.jsonl")?;
        let with = seconds("connections.jsonl")?;
        let answer = fs::read_to_string(self.folder.join(ANSWER)).context("impact has no answer")?;
        ensure!(
            answer.contains(r#""breaks":"#),
            "STRICT breaks none of the generated connections, so nothing was measured"
        );
        Ok(with - without)
    }

    fn processor_seconds(&self, args: &[&str]) -> Result<f64> {
        // The shell's `times` prints the processor time of its children. Exit status 1 is not a failure: `impact`
        // returns it if the change breaks connections.
        let script = format!(r#""$0" "$@" >{ANSWER}; status=$?; times; [ $status -le 1 ]"#);
        let mut timed = Command::new("bash");
        timed.args(["-c", &script]).arg(&self.program).args(args);
        timed
            .args(["--log", "error", "-o", "json", "--facts", "cluster.json"])
            .current_dir(&self.folder)
            .stderr(Stdio::inherit());
        let output = shell::read_output(&mut timed)?;
        let children = output.lines().last().context("`times` prints nothing")?;
        children.split_whitespace().map(parse_minutes).sum()
    }
}

/// Converts a time such as `1m2.345s` into seconds.
fn parse_minutes(text: &str) -> Result<f64> {
    let Some((minutes, seconds)) = text.trim_end_matches('s').split_once('m') else { bail!("{text:?} is not a time") };
    let number = |text: &str| text.parse::<f64>().with_context(|| format!("{text:?} is not a number"));
    Ok(number(minutes)? * 60.0 + number(seconds)?)
}

/// The arguments of the container `istio-init`. If a pod had a proxy but lacked this container, mesh-tracer would treat
/// the pod as a gateway.
const CAPTURE_RULES: [&str; 13] =
    ["istio-iptables", "-p", "15001", "-z", "15006", "-u", "1337", "-m", "REDIRECT", "-i", "*", "-b", "*"];

/// Returns a headless Service and its pods, all with sidecars.
fn service_objects(service: u32) -> Vec<Value> {
    let (namespace, app) = (namespace(service), format!("app-{service}"));
    let labels = json!({"app": app, "security.istio.io/tlsMode": "istio"});
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": app, "uid": app, "controller": true});
    let pods: Vec<u32> = (service..PODS).step_by(SERVICES as usize).collect();
    let mut all = vec![
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": app, "namespace": namespace},
               "spec": {"clusterIP": "None", "selector": {"app": app},
                        "ports": [{"name": "http", "port": 8080}, {"name": "tcp", "port": TCP_PORT}]}}),
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
               "metadata": {"name": app, "namespace": namespace, "labels": {"kubernetes.io/service-name": app}},
               "ports": [{"name": "http", "port": 8080}, {"name": "tcp", "port": TCP_PORT}],
               "endpoints": pods.iter().map(|pod| json!({"addresses": [pod_ip(*pod)], "targetRef": {"kind": "Pod", "name": format!("pod-{pod}"), "namespace": namespace}})).collect::<Vec<_>>()}),
    ];
    all.extend(pods.iter().map(|pod| {
        json!({"apiVersion": "v1", "kind": "Pod",
               "metadata": {"name": format!("pod-{pod}"), "namespace": namespace, "uid": format!("u{pod}"), "labels": labels,
                            "ownerReferences": [owner],
                            "annotations": {"sidecar.istio.io/status": r#"{"containers": ["istio-proxy"]}"#}},
               "spec": {"containers": [{"name": "app"}, {"name": "istio-proxy"}],
                        "initContainers": [{"name": "istio-init", "args": CAPTURE_RULES}]},
               "status": {"phase": "Running", "podIP": pod_ip(*pod), "podIPs": [{"ip": pod_ip(*pod)}]}})
    }));
    all
}

/// Returns the input line for `explain --batch` that asks about the generated connection with this number.
fn explain_question(number: u32) -> Value {
    let (from, to, port, send, host) = connection(number);
    json!({"id": number, "from": format!("{}/pod-{from}", namespace(from % SERVICES)),
           "to": format!("{}:{port}", pod_ip(to)), "send": send, "host": host})
}

/// Generates a connection between two pods. Returns the number of the source pod, the number of the destination pod,
/// the port, the kind of payload, and the Host. The Services declare the ports 8080 and `TCP_PORT`, but not 9999. The
/// Host is the IP of the destination pod, or the name of that pod's Service.
fn connection(number: u32) -> (u32, u32, u16, &'static str, String) {
    let pod = |factor: u32| number.wrapping_mul(factor) % PODS;
    let (from, to) = (pod(7919), pod(104_729));
    let port = [8080, TCP_PORT, 9999][number as usize % 3];
    let host = if number.is_multiple_of(2) { pod_ip(to) } else { format!("app-{}", to % SERVICES) };
    let send = if port == TCP_PORT { "tcp" } else { "http" };
    (from, to, port, send, host)
}

/// Returns a policy that rejects plaintext to every pod.
fn strict_policy() -> Value {
    json!({"apiVersion": "security.istio.io/v1", "kind": "PeerAuthentication",
           "metadata": {"name": "default", "namespace": "istio-system"}, "spec": {"mtls": {"mode": "STRICT"}}})
}

/// Writes an inventory with this number of generated connections, in the format of `run --inventory`.
fn write_inventory(connections: u32, out: &mut impl Write) -> std::io::Result<()> {
    let (since, until) = ("2026-11-01T00:00:00Z", "2026-12-01T00:00:00Z");
    let header = json!({"version": "v1", "node": "n1", "since": since, "until": until, "evicted": 0});
    writeln!(out, "{}", json!({"inventory": header}))?;
    for number in 0..connections {
        let (from, to, port, send, host) = connection(number);
        let workload = |pod: u32| {
            json!({"namespace": namespace(pod % SERVICES), "workload": format!("app-{}", pod % SERVICES), "workload_kind": "StatefulSet",
                   "mesh": "sidecar"})
        };
        let seen = json!({"to": workload(to), "address": pod_ip(to), "port": port, "send": send, "host": host,
                          "reporter": "source", "count": 1, "first": since, "last": until, "class": "unmeshed",
                          "reason": null, "cause": null, "security": "none"});
        writeln!(out, "{}", json!({"client": {"from": workload(from), "connections": [seen]}}))?;
    }
    writeln!(out, "{}", json!({"end": {"connections": connections}}))
}

fn namespace(service: u32) -> String {
    format!("team-{}", service % 200)
}

fn pod_ip(pod: u32) -> String {
    format!("10.{}.{}.{}", 64 + (pod >> 16), pod >> 8 & 255, pod & 255)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// If the questions were about only a few pods, all their data would fit into the processor's caches. The answers
    /// would then be faster than on a real cluster.
    #[test]
    fn questions_cover_most_pods() {
        let calls: Vec<Value> = (0..CALLS).map(explain_question).collect();
        for end in ["from", "to"] {
            let pods: BTreeSet<_> = calls.iter().map(|question| question[end].to_string()).collect();
            assert!(pods.len() > PODS as usize / 2, "{end}: {}", pods.len());
        }
    }

    #[test]
    fn parses_the_shells_times() {
        assert!((parse_minutes("1m2.5s").expect("a time") - 62.5).abs() < 1e-9);
        assert!(parse_minutes("soon").is_err());
    }
}
