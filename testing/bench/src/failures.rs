//! `cargo xtask bench failures`: the cost of following connections to their end, beside a released version.
//!
//! All connections run between the addresses of pods, so the engine classifies them. The two versions take turns, and
//! each round begins with the other one.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;
use tracer_harness::processes::{ChildProcess, Daemon, pause};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use crate::cpu_time::read_cpu_time;
use crate::environment::{FIRST_POD, NO_BUDGET, read_seconds, wait_until_settled};
use crate::report::{BenchReport, Bound};
use crate::versions::{ComparisonArgs, VersionPair, add_both, add_ratio};

const STORM_RATE: u32 = 20_000;
const STORM_CONNECTIONS: u32 = 4 * STORM_RATE;
/// The connections of one process. Each takes two of its files, and the usual hard limits allow at least 20,000.
const HELD_CONNECTIONS: u32 = 9000;
const FAILURE_RATE: u32 = 20_000;
const FAILURES: u32 = 10 * FAILURE_RATE;
/// The pod with a single failure, beside the pod whose requests all fail.
const QUIET_POD: &str = "10.177.0.3";
const BUSY_POD: &str = "10.177.0.2";

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_failure_bench(workspace: &Workspace, args: &ComparisonArgs) -> Result<bool> {
    let versions = VersionPair::prepare(workspace, "bench-failures", args)?;
    let mut report = BenchReport::default();
    measure_storm(&versions, args.pairs, &mut report)?;
    measure_open_flows(&versions, &mut report)?;
    measure_failures(&versions, &mut report)?;
    args.print(&report)
}

impl VersionPair {
    /// Starts a daemon with an empty journal and without a budget, so that both versions describe every connection.
    fn start_daemon(&self, programs: &Path) -> Result<Daemon> {
        let help = shell::read_output(Command::new(programs.join("mesh-tracer")).args(["run", "--help"]))?;
        let flags: &[&str] = if help.contains("--pod-budget") { &[NO_BUDGET] } else { &[] };
        self.environment.start_version(programs, &self.environment.facts, &[&["--scope", "all"], flags].concat())
    }

    /// Runs `tracer-lab keep-alive` from this pod.
    fn send_requests(&self, client: &str, flags: &[&str]) -> Result<Value> {
        self.environment.run_lab(&keep_alive_args(client, flags))
    }
}

fn keep_alive_args<'a>(client: &'a str, flags: &[&'a str]) -> Vec<&'a str> {
    [&["keep-alive", "--client", client, "--server", FIRST_POD], flags].concat()
}

/// Measures the start of the daemon, and its load while connections are opened and closed at a constant rate.
fn measure_storm(versions: &VersionPair, pairs: usize, report: &mut BenchReport) -> Result<()> {
    let results = versions.compare("connect storm", pairs, |programs| {
        let elapsed = shell::start_stopwatch();
        let daemon = versions.start_daemon(programs)?;
        let start = elapsed() * 1e3;
        let before = read_cpu_time(daemon.pid())?;
        let (count, rate) = (STORM_CONNECTIONS.to_string(), STORM_RATE.to_string());
        let storm = ["storm", "--connections", &count, "--rate", &rate, "--address", FIRST_POD];
        let wall = read_seconds(&versions.environment.run_lab(&storm)?, "wall")?;
        wait_until_settled(&daemon)?;
        let cpu = read_cpu_time(daemon.pid())?.saturating_sub(before).as_secs_f64();
        let flows = sum_counter(&daemon.metrics()?, "meshtracer_flows_total{");
        Ok([f64::from(STORM_CONNECTIONS) / wall, cpu * 1e6 / flows, start])
    })?;
    add_both(report, ("rate of connections", "/s", None), &results, 0);
    add_ratio(report, ("daemon time per connection", "us", 0.5), &results, 1);
    add_both(report, ("start until the daemon is ready", "ms", None), &results, 2);
    Ok(())
}

/// Measures how the daemon's memory grows with idle HTTP/1 connections, both of whose ends are on this node.
fn measure_open_flows(versions: &VersionPair, report: &mut BenchReport) -> Result<()> {
    const MEASURED_CLIENTS: u32 = 4;
    let results = versions.compare("open flows", 1, |programs| {
        let daemon = versions.start_daemon(programs)?;
        let (mut clients, mut memory) = (Vec::new(), Vec::new());
        // The connections of the first client are not counted, because they also fill the daemon's buffers.
        for number in 0..=MEASURED_CLIENTS {
            let (address, count) = (format!("10.177.0.{}", 10 + number), HELD_CONNECTIONS.to_string());
            let flags = keep_alive_args(&address, &["--connections", &count, "--hold"]);
            let mut command = versions.environment.lab_command(&flags);
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut client = ChildProcess::start(command)?;
            let output = client.child.stdout.take().context("a client without a pipe")?;
            ensure!(BufReader::new(output).lines().next().is_some(), "a client has ended; its output is above");
            clients.push(client);
            // Wait for the verdict deadline.
            (0..5).for_each(|_| pause());
            memory.push(daemon.rss_anon()? as f64);
        }
        Ok([(memory[memory.len() - 1] - memory[0]) / f64::from(MEASURED_CLIENTS * HELD_CONNECTIONS)])
    })?;
    add_both(report, ("daemon memory per open flow", "B", Some(Bound::AtMost(512.0))), &results, 0);
    Ok(())
}

/// Measures one pod whose requests all fail, while another pod has a single failure.
fn measure_failures(versions: &VersionPair, report: &mut BenchReport) -> Result<()> {
    let results = versions.compare("failing requests", 1, |programs| {
        let daemon = versions.start_daemon(programs)?;
        let before = read_cpu_time(daemon.pid())?;
        let (count, rate) = (FAILURES.to_string(), FAILURE_RATE.to_string());
        let flags = ["--status", "503", "--connections", "16", "--requests", &count, "--rate", &rate];
        let output = thread::scope(|scope| {
            let busy = scope.spawn(|| versions.send_requests(BUSY_POD, &flags));
            (0..10).for_each(|_| pause());
            versions.send_requests(QUIET_POD, &["--status", "503", "--requests", "1"])?;
            busy.join().map_err(|_| anyhow!("the thread of the requests panicked"))?
        })?;
        let wall = read_seconds(&output, "wall")?;
        let load = read_cpu_time(daemon.pid())?.saturating_sub(before).as_secs_f64() / wall * 100.0;
        // The daemon reports a failure within about 8 s.
        (0..20).for_each(|_| pause());
        let counted = sum_counter(&daemon.metrics()?, "meshtracer_failures_total");
        drop(daemon);
        let reported = count_failures_by_client(&versions.environment.folder.join("flows.jsonl"))?;
        let of = |client: &str| reported.get(client).copied().unwrap_or_default();
        let sent = f64::from(FAILURES);
        Ok([sent / wall, load, (of(BUSY_POD) - sent).abs(), (counted - sent - 1.0).abs(), (of(QUIET_POD) - 1.0).abs()])
    })?;
    let exact = Some(Bound::AtMost(0.0));
    let rows = [
        ("rate of failing HTTP/1 requests", "/s", Some(Bound::AtLeast(0.99 * f64::from(FAILURE_RATE)))),
        ("load of the daemon at this rate", "% of a core", Some(Bound::AtMost(10.0))),
        ("error of their count in the journal", "requests", exact),
        ("error of meshtracer_failures_total", "requests", exact),
        ("error of the count of another pod's single failure", "requests", exact),
    ];
    for (index, row) in rows.into_iter().enumerate() {
        add_both(report, row, &results, index);
    }
    Ok(())
}

pub(crate) fn sum_counter(metrics: &str, name: &str) -> f64 {
    let series = metrics.lines().filter(|line| line.starts_with(name));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// Returns the number of failed requests in a journal, by the address of their client.
fn count_failures_by_client(journal: &Path) -> Result<BTreeMap<String, f64>> {
    let mut counts = BTreeMap::new();
    for line in fs::read_to_string(journal).context("cannot read the journal")?.lines() {
        let record: Value = serde_json::from_str(line).context("a line of the journal is not JSON")?;
        if let Some(client) = record["client"]["ip"].as_str().filter(|_| record["scope"] == "failure") {
            *counts.entry(client.to_owned()).or_default() += record["repeated"]["count"].as_f64().unwrap_or(1.0);
        }
    }
    Ok(counts)
}
