//! `cargo xtask bench storm`: measures how much tracers slow down new connections.
//!
//! A storm opens connections as fast as possible. The benchmark runs storms without a tracer, and beside each of three
//! tracers in turn: mesh-tracer, tcplife and tcpstates. The last two are eBPF tools from the package `libbpf-tools`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use tracer_harness::processes::{ChildProcess, command_with_death_signal, pause};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use crate::cpu_time::read_cpu_time;
use crate::environment::{BenchEnvironment, read_seconds, wait_until_settled};
use crate::report::{BenchReport, Bound, Figure};

/// The tracer that runs beside a storm.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StormTracer {
    Nothing,
    /// mesh-tracer with the scope `all`. The storm belongs to no pod, so the default scope would omit its connections.
    MeshTracer,
    Tcplife,
    Tcpstates,
}

const TRACERS: [StormTracer; 3] = [StormTracer::MeshTracer, StormTracer::Tcplife, StormTracer::Tcpstates];

/// The speed and cost of one storm.
#[derive(Clone, Copy, Debug)]
struct StormCost {
    per_second: f64,
    /// The processor time that the storm's process uses per connection, in microseconds. It includes kernel time.
    work: f64,
    /// The processor time that the tracer's process uses per connection, in microseconds.
    tracer: f64,
}

/// Two costs to compare: one with a tracer, and one without. The speed of a machine changes over time, so the costs are
/// comparable only if their storms ran right after each other.
#[derive(Clone, Copy, Debug)]
struct StormPair {
    /// The cost of a storm beside a tracer.
    with: StormCost,
    /// The mean cost of two storms without a tracer: the one right before, and the one right after.
    alone: StormCost,
}

impl StormCost {
    fn mean(self, other: Self) -> Self {
        Self {
            per_second: f64::midpoint(self.per_second, other.per_second),
            work: f64::midpoint(self.work, other.work),
            tracer: f64::midpoint(self.tracer, other.tracer),
        }
    }
}

/// Runs the benchmark. Returns whether the storm beside mesh-tracer is fast enough and the daemon's event counts are
/// consistent.
pub(crate) fn run_storm_bench(
    workspace: &Workspace,
    connections: u32,
    rounds: usize,
    json: Option<&Path>,
) -> Result<bool> {
    mount_tracefs()?;
    let environment = BenchEnvironment::prepare(workspace, "bench-storm")?;
    // The first storm warms up the caches.
    run_storm(&environment, StormTracer::Nothing, connections)?;
    let mut pairs = TRACERS.map(|_| Vec::new());
    let mut before = run_storm(&environment, StormTracer::Nothing, connections)?;
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        for at in 0..TRACERS.len() {
            let index = (at + round) % TRACERS.len();
            let with = run_storm(&environment, TRACERS[index], connections)?;
            let after = run_storm(&environment, StormTracer::Nothing, connections)?;
            pairs[index].push(StormPair { with, alone: before.mean(after) });
            before = after;
        }
    }
    let report = build_report(&pairs);
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(check_event_counts(&environment, connections)? && report.meets_bounds())
}

fn build_report(pairs: &[Vec<StormPair>; TRACERS.len()]) -> BenchReport {
    let figure = |pairs: &[StormPair], value: fn(&StormPair) -> f64| Figure::new(pairs.iter().map(value));
    let relative_speed = |pairs: &[StormPair]| figure(pairs, |pair| pair.with.per_second / pair.alone.per_second);
    let [ours, tcplife, tcpstates] = pairs;
    let mut report = BenchReport::default();
    report.add("connection rate without a tracer", "connections/s", figure(ours, |pair| pair.alone.per_second));
    report.add_with_bound(
        "connection rate with mesh-tracer, divided by the rate without it",
        "",
        relative_speed(ours),
        Bound::AtLeast(0.95),
    );
    report.add("connection rate with tcplife, divided by the rate without it", "", relative_speed(tcplife));
    report.add("connection rate with tcpstates, divided by the rate without it", "", relative_speed(tcpstates));
    // The machine's speed may change between the storm beside mesh-tracer and the storm beside tcplife. So do not
    // compare their rates directly: first divide each rate by the `alone` rate of its own pair.
    let [ours_relative, tcplife_relative] = [ours, tcplife]
        .map(|pairs| pairs.iter().map(|pair| pair.with.per_second / pair.alone.per_second).collect::<Vec<_>>());
    let beside_tcplife = Figure::from_pairs(&ours_relative, &tcplife_relative, |ours, tcplife| ours / tcplife);
    report.add_with_bound(
        "connection rate with mesh-tracer, divided by the rate with tcplife",
        "",
        beside_tcplife,
        Bound::AtLeast(1.5),
    );
    for (pairs, beside) in pairs.iter().zip(TRACERS) {
        let kernel = figure(pairs, |pair| pair.with.work - pair.alone.work);
        report.add(format!("kernel time of {}, per connection", tracer_name(beside)), "us", kernel);
    }
    for (pairs, beside) in pairs.iter().zip(TRACERS) {
        report.add(
            format!("processor time of the process {}, per connection", tracer_name(beside)),
            "us",
            figure(pairs, |pair| pair.with.tracer),
        );
    }
    report
}

fn run_storm(environment: &BenchEnvironment, beside: StormTracer, connections: u32) -> Result<StormCost> {
    let count = connections.to_string();
    let work = || environment.run_lab(&["storm", "--connections", &count]);
    let (output, tracer) = match beside {
        StormTracer::Nothing => (work()?, Duration::ZERO),
        StormTracer::MeshTracer => {
            let tracer = environment.start_daemon(&["--scope", "all"])?;
            measure_cpu_time(tracer.pid(), work)?
        }
        StormTracer::Tcplife | StormTracer::Tcpstates => {
            let mut command = command_with_death_signal(Path::new(tracer_name(beside)));
            command.stdout(Stdio::null()).stderr(Stdio::null());
            let peer = ChildProcess::start(command)?;
            wait_until_attached(peer.child.id())?;
            measure_cpu_time(peer.child.id(), work)?
        }
    };
    let count = f64::from(connections);
    Ok(StormCost {
        per_second: count / read_seconds(&output, "wall")?,
        work: read_seconds(&output, "cpu")? * 1e6 / count,
        tracer: tracer.as_secs_f64() * 1e6 / count,
    })
}

fn measure_cpu_time(tracer: u32, work: impl FnOnce() -> Result<Value>) -> Result<(Value, Duration)> {
    let before = read_cpu_time(tracer)?;
    let output = work()?;
    Ok((output, read_cpu_time(tracer)?.saturating_sub(before)))
}

/// Runs one more storm and checks the daemon's event counts: emitted = decoded + malformed + lost.
fn check_event_counts(environment: &BenchEnvironment, connections: u32) -> Result<bool> {
    let tracer = environment.start_daemon(&["--scope", "all"])?;
    environment.run_lab(&["storm", "--connections", &connections.to_string()])?;
    let status = wait_until_settled(&tracer)?;
    let mut conserved = true;
    println!("events of {connections} connections at full speed:");
    for row in status["events"].as_array().into_iter().flatten() {
        let count = |stage: &str| row[stage].as_u64().unwrap_or_default();
        let [emitted, decoded, malformed, lost] = ["emitted", "decoded", "malformed", "lost"].map(count);
        conserved &= emitted == decoded + malformed + lost;
        let kind = row["kind"].as_str().unwrap_or_default();
        println!("{kind:<16} {emitted} emitted = {decoded} decoded + {malformed} malformed + {lost} lost");
    }
    println!("anonymous memory of the daemon afterwards: {:.1} MB", tracer.rss_anon()? as f64 / 1e6);
    Ok(conserved)
}

/// Waits until tcplife or tcpstates has attached its probes. We treat the probes as attached once the process has at
/// least two file descriptors of eBPF objects.
fn wait_until_attached(pid: u32) -> Result<()> {
    for _ in 0..50 {
        pause();
        let files = fs::read_dir(format!("/proc/{pid}/fd")).context("the other tracer has ended")?;
        let probes = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
        if probes.filter(|to| to.to_string_lossy().contains("bpf")).count() > 1 {
            return Ok(());
        }
    }
    anyhow::bail!("the other tracer attached nothing within 25 s")
}

/// Mounts tracefs, which tcplife and tcpstates need.
fn mount_tracefs() -> Result<()> {
    let tracefs = Path::new("/sys/kernel/tracing");
    if tracefs.join("events").exists() {
        return Ok(());
    }
    eprintln!("mounting tracefs at {} for the other tracers", tracefs.display());
    shell::run(Command::new("mount").args(["-t", "tracefs", "tracefs"]).arg(tracefs))
}

fn tracer_name(beside: StormTracer) -> &'static str {
    match beside {
        StormTracer::Nothing => "nothing",
        StormTracer::MeshTracer => "mesh-tracer",
        StormTracer::Tcplife => "tcplife",
        StormTracer::Tcpstates => "tcpstates",
    }
}
