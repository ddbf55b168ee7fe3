//! `cargo xtask bench fleet`: measures the load that the daemons of many nodes put on the API server, and how long
//! `why` takes with 1,000 nodes.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tracer_harness::processes::ApiServerProcess;
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

use crate::cluster::{CHANGES, measure_daemon};
use crate::report::{BenchReport, Bound, Figure};

/// The number of runs of `why`.
const QUESTIONS: usize = 5;

/// The longest acceptable delay for a call to a pod that the daemon does not know yet. It applies to the 99th
/// percentile of two figures:
/// - the time until the daemon knows the pod
/// - the extra time until the verdict, compared with a typical call to a known pod
const MAX_DELAY_MS: f64 = 1000.0;

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_fleet_bench(workspace: &Workspace, json: Option<&Path>) -> Result<bool> {
    let programs = workspace.build_programs(Profile::Release, &["mesh-tracer", "tracer-lab", "fleet-bench"])?;
    let mut report = BenchReport::default();
    let folder = workspace.target_folder()?.join("bench-fleet");
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    measure_questions(workspace, &programs, &folder, &mut report)?;
    println!("Starting a Kubernetes API with 100,000 pods and 20,000 Services.");
    let mut server = ApiServerProcess::start(workspace, &programs, &["--pods", "100000"])?;
    measure_api_server(&programs, &server, &mut report)?;
    measure_real_daemon(&programs, &folder, &mut server, &mut report)?;
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Measures the load that 100 simulated nodes with facts on demand put on the API server: first while they start, then
/// while they connect to pods all over the cluster. For comparison, two other nodes watch all pods.
fn measure_api_server(programs: &Path, server: &ApiServerProcess, report: &mut BenchReport) -> Result<()> {
    let mut bench = Command::new(programs.join("fleet-bench"));
    bench.arg(&server.kubeconfig).args(server.pids.iter().map(u32::to_string));
    // The benchmark takes minutes, and reports its progress on stderr.
    let output = shell::read_output(bench.stderr(Stdio::inherit()))?;
    let line = output.lines().last().context("the benchmark prints nothing")?;
    let measured: Value = serde_json::from_str(line).with_context(|| format!("not JSON: {line}"))?;
    let value = |key: &str| measured[key].as_f64().with_context(|| format!("the benchmark reports no {key}"));
    let megabytes = |key: &str| Ok::<_, anyhow::Error>(Figure::new([value(key)? / 1e6]));
    let start_data = "data from the API server until a node is ready";
    report.add_with_bound(start_data, "MB", megabytes("start_bytes")?, Bound::AtMost(15.0));
    report.add(format!("{start_data}, with --pods all"), "MB", megabytes("all_bytes")?);
    let (start, all) = (value("start_server_seconds")?, value("all_server_seconds")?);
    report.add("processor time of the API server for the start of a node", "s", Figure::new([start]));
    let share = Figure::new([100.0 * start / all]);
    report.add_with_bound(
        "processor time of the API server for the start, relative to a node that watches all pods",
        "%",
        share,
        Bound::AtMost(10.0),
    );
    report.add("data from the API server for 60 connections to new pods, per node", "MB", megabytes("traffic_bytes")?);
    let traffic = Figure::new([value("traffic_server_seconds")?]);
    report.add("processor time of the API server for these connections, per node", "s", traffic);
    report.add("share of these connections whose pod was unknown", "%", Figure::new([100.0 * value("unknown_share")?]));
    report.add("time until an unknown pod is known, median", "ms", Figure::new([value("known_median_ms")?]));
    let slowest = Figure::new([value("known_p99_ms")?]);
    report.add_with_bound(
        "time until an unknown pod is known, 99th percentile",
        "ms",
        slowest,
        Bound::AtMost(MAX_DELAY_MS),
    );
    // Report the two kinds of calls separately, because their verdicts take different times. After a reset, the verdict
    // is possible at once. If the destination does not answer, the engine waits two seconds (`verdict_deadline`).
    for (kind, call) in [("reset", "a call that was reset"), ("silent", "a call without an answer")] {
        let usual = value(&format!("{kind}_usual_ms"))?;
        report.add(format!("time until the verdict on {call}, known pod, median"), "ms", Figure::new([usual]));
        let median = Figure::new([value(&format!("{kind}_median_ms"))?]);
        report.add(format!("time until the verdict on {call}, unknown pod, median"), "ms", median);
        let slowest = Figure::new([value(&format!("{kind}_p99_ms"))?]);
        let bound = Bound::AtMost(usual + MAX_DELAY_MS);
        let name = format!("time until the verdict on {call}, unknown pod, 99th percentile");
        report.add_with_bound(name, "ms", slowest, bound);
    }
    for request in measured["requests"].as_array().context("the benchmark reports no requests")? {
        let name = request["name"].as_str().unwrap_or_default();
        report.add(
            format!("{name}: processor time of the API server"),
            "ms",
            Figure::new(request["server_ms"].as_f64()),
        );
        report.add(format!("{name}: response"), "kB", Figure::new(request["bytes"].as_f64().map(|bytes| bytes / 1e3)));
    }
    Ok(())
}

/// Measures a real daemon: its memory, and the data that it receives while pods of other nodes change. The simulated
/// nodes all share one process, so they cannot show the memory of one daemon.
fn measure_real_daemon(
    programs: &Path,
    folder: &Path,
    server: &mut ApiServerProcess,
    report: &mut BenchReport,
) -> Result<()> {
    let all = measure_daemon(programs, folder, server, "all", CHANGES)?;
    let on_demand = measure_daemon(programs, folder, server, "on-demand", CHANGES)?;
    let memory = Figure::new([on_demand.anon / 1e6]);
    report.add_with_bound("anonymous memory of a ready daemon", "MB", memory, Bound::AtMost(25.0));
    report.add("anonymous memory of a daemon that watches all pods", "MB", Figure::new([all.anon / 1e6]));
    report.add_with_bound(
        "data while 1,000 pods a second change, relative to a node that watches all pods",
        "%",
        Figure::new([100.0 * on_demand.bytes_of_changes / all.bytes_of_changes]),
        Bound::AtMost(1.0),
    );
    Ok(())
}

/// Measures `why -A` with 1,000 simulated daemons. `why` starts a process in each daemon's pod, and the simulation
/// delays each start by 100 ms.
fn measure_questions(workspace: &Workspace, programs: &Path, folder: &Path, report: &mut BenchReport) -> Result<()> {
    let kubeconfig = folder.join("kubeconfig");
    let journal = workspace.root().join("testing/data/tapes/basic/expected.jsonl");
    let mut fleet = Command::new(programs.join("tracer-lab"));
    fleet.arg("fleet").arg("--journal").arg(journal).arg("--kubeconfig").arg(&kubeconfig);
    let mut fleet = fleet.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot start tracer-lab")?;
    let mut ready = String::new();
    BufReader::new(fleet.stdout.take().context("stdout is not a pipe")?).read_line(&mut ready)?;

    let (mut first, mut complete) = (Vec::new(), Vec::new());
    for _ in 0..QUESTIONS {
        let mut why = Command::new(programs.join("mesh-tracer"));
        why.args(["why", "-A", "data/db", "--since", "2026-11-24T04:00:00Z"]).env("KUBECONFIG", &kubeconfig);
        let elapsed = shell::start_stopwatch();
        let mut why = why.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("cannot start mesh-tracer")?;
        let mut log = BufReader::new(why.stderr.take().context("stderr is not a pipe")?);
        let mut line = String::new();
        log.read_line(&mut line)?;
        ensure!(line.contains("rejected so far"), "`mesh-tracer why` did not report its progress: {line}");
        first.push(elapsed());
        let mut answer = String::new();
        why.stdout.take().context("stdout is not a pipe")?.read_to_string(&mut answer)?;
        ensure!(why.wait()?.success() && answer.contains("REJECTED"), "`mesh-tracer why` failed: {line}{answer}");
        complete.push(elapsed());
    }
    // The simulated daemons end when their stdin closes.
    drop(fleet.stdin.take());
    fleet.wait()?;
    report.add_with_bound("why -A with 1,000 nodes: first rejected flow", "s", Figure::new(first), Bound::AtMost(1.0));
    report.add_with_bound("why -A with 1,000 nodes: complete", "s", Figure::new(complete), Bound::AtMost(5.0));
    Ok(())
}
