//! `cargo xtask bench kernel`: the cost of DNS look-ups, and the daemon's start, stop and idle time. `cargo xtask bench
//! storm` has the cost of connections and packets.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tracer_harness::processes::{Daemon, pause};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use crate::cpu_time::read_cpu_time;
use crate::environment::{BenchEnvironment, read_seconds, wait_until_settled};
use crate::report::{BenchReport, Bound, Figure};

/// The size of the benchmark: how often each measurement is repeated (`pairs`), and how many connections a run opens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KernelBenchPlan {
    pub(crate) pairs: usize,
    pub(crate) connections: u32,
}

const STEADY_RATE: u32 = 20_000;
const STEADY_DURATION: Duration = Duration::from_secs(30);
const IDLE_DURATION: Duration = Duration::from_secs(10);
const IDLE_MEASUREMENTS: usize = 3;

/// The cost of one run of a `tracer-lab` command, which is called the *work*.
#[derive(Clone, Copy, Default, Debug)]
struct RunCost {
    /// Seconds of processor time of the work, including the probes.
    work: f64,
    tracer: f64,
}

/// The cost of a run with mesh-tracer, and its estimated cost without any probes.
///
/// The speed of a machine drifts slowly, and over many runs this drift can exceed the cost of the probes. To cancel the
/// drift, `without` is the mean of two runs without probes: one right before `with`, and one right after it.
#[derive(Clone, Copy, Debug)]
struct CostPair {
    with: RunCost,
    without: RunCost,
}

impl RunCost {
    fn mean(self, other: Self) -> Self {
        let mean = |a: f64, b: f64| f64::midpoint(a, b);
        Self { work: mean(self.work, other.work), tracer: mean(self.tracer, other.tracer) }
    }
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_kernel_bench(workspace: &Workspace, plan: KernelBenchPlan, json: Option<&Path>) -> Result<bool> {
    let environment = BenchEnvironment::prepare(workspace, "bench-kernel")?;
    let mut report = BenchReport::default();
    measure_lookups(&environment, plan, &mut report)?;
    measure_steady_load(&environment, &mut report)?;
    measure_start_and_idle(&environment, plan, &mut report)?;
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Measures a successful DNS look-up, and beside it a connect. Both costs are those of the kernel and the daemon together.
///
/// The client and the server of a look-up are on this node, so it is compared with both ends of a connection.
fn measure_lookups(environment: &BenchEnvironment, plan: KernelBenchPlan, report: &mut BenchReport) -> Result<()> {
    let count = plan.connections.to_string();
    let measure = |name, work: &[&str]| {
        let pairs = run_rounds(environment, plan.pairs, name, work)?;
        let cost = |pair: &CostPair| {
            (pair.with.work + pair.with.tracer - pair.without.work) * 1e6 / f64::from(plan.connections)
        };
        anyhow::Ok((
            pairs.iter().map(cost).collect::<Vec<_>>(),
            figure_of(&pairs, |with, _| with.tracer * 1e6 / f64::from(plan.connections)),
        ))
    };
    let (connects, _) = measure("connections beside look-ups", &["storm", "--connections", &count])?;
    let connect = connects.iter().sum::<f64>() / connects.len() as f64;
    report.add("kernel and daemon time, connect and close, both ends", "us", Figure::new(connects));
    let (service, _) = measure("look-ups of a Service", &["lookups", "--lookups", &count])?;
    let what = "kernel and daemon time, successful look-up of a Service (A and AAAA)";
    report.add_with_bound(what, "us", Figure::new(service), Bound::AtMost(connect));
    let (outside, daemon) = measure("look-ups of an outside name", &["lookups", "--lookups", &count, "--outside"])?;
    report.add("kernel and daemon time, successful look-up after three search domains", "us", Figure::new(outside));
    // Only the first second's misses reach the daemon.
    report.add_with_bound("daemon time of such a look-up", "us", daemon, Bound::AtMost(0.1));
    Ok(())
}

/// Measures the daemon at a constant connection rate, as on a busy node. No event may be lost.
fn measure_steady_load(environment: &BenchEnvironment, report: &mut BenchReport) -> Result<()> {
    eprintln!("{STEADY_RATE} connections/s for {} s", STEADY_DURATION.as_secs());
    let tracer = environment.start_daemon(&["--scope", "all"])?;
    let connections = STEADY_RATE * u32::try_from(STEADY_DURATION.as_secs()).context("STEADY_DURATION is too long")?;
    let rate = STEADY_RATE.to_string();
    let before = read_cpu_time(tracer.pid())?;
    let output = environment.run_lab(&["storm", "--connections", &connections.to_string(), "--rate", &rate])?;
    let status = wait_until_settled(&tracer)?;
    let cpu_seconds = read_cpu_time(tracer.pid())?.saturating_sub(before).as_secs_f64();
    let wall = read_seconds(&output, "wall")?;
    report.add("constant connection rate", "connections/s", Figure::new([f64::from(connections) / wall]));
    report.add_with_bound(
        "lost events at this rate",
        "",
        Figure::new([lost_events(&status) as f64]),
        Bound::AtMost(0.0),
    );
    report.add("load of the daemon at this rate", "% of a core", Figure::new([cpu_seconds / wall * 100.0]));
    report.add("anonymous memory afterwards", "MB", Figure::new([tracer.rss_anon()? as f64 / 1e6]));
    let stop = Figure::new([milliseconds_to_stop(environment, &tracer, &rate)?]);
    report.add_with_bound("SIGTERM to exit, at the same rate", "ms", stop, Bound::AtMost(2000.0));
    Ok(())
}

/// Measures the time from SIGTERM to the daemon's exit, while `tracer-lab storm` is opening connections.
fn milliseconds_to_stop(environment: &BenchEnvironment, tracer: &Daemon, rate: &str) -> Result<f64> {
    let connections = (STEADY_RATE * 3).to_string();
    thread::scope(|scope| {
        let storm = scope.spawn(|| environment.run_lab(&["storm", "--connections", &connections, "--rate", rate]));
        pause();
        pause();
        let elapsed = shell::start_stopwatch();
        tracer.stop()?;
        let elapsed = elapsed() * 1e3;
        match storm.join() {
            Ok(done) => done.map(|_| elapsed),
            Err(_) => bail!("the storm's thread panicked"),
        }
    })
}

/// Measures the start time and the memory of a daemon, and its processor time while it is idle.
fn measure_start_and_idle(
    environment: &BenchEnvironment,
    plan: KernelBenchPlan,
    report: &mut BenchReport,
) -> Result<()> {
    let mut starts = Vec::new();
    let (mut peaks, mut memory, mut idle) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..plan.pairs.min(5) {
        let elapsed = shell::start_stopwatch();
        let tracer = environment.start_daemon_without_facts()?;
        starts.push(elapsed() * 1e3);
        memory.push(tracer.rss_anon()? as f64 / 1e6);
        peaks.push(peak_memory(tracer.pid())? as f64 / 1e6);
        if idle.len() < IDLE_MEASUREMENTS {
            let before = read_cpu_time(tracer.pid())?;
            #[expect(clippy::disallowed_methods, reason = "this measures an idle daemon")]
            thread::sleep(IDLE_DURATION);
            let cpu_time = read_cpu_time(tracer.pid())?.saturating_sub(before);
            idle.push(cpu_time.as_secs_f64() / IDLE_DURATION.as_secs_f64() * 100.0);
        }
    }
    report.add_with_bound("start until events are read", "ms", Figure::new(starts), Bound::AtMost(300.0));
    report.add_with_bound("load of an idle daemon", "% of a core", Figure::new(idle), Bound::AtMost(0.1));
    report.add_with_bound("anonymous memory without facts", "MB", Figure::new(memory), Bound::AtMost(25.0));
    report.add("peak memory at start (VmHWM, with mapped files)", "MB", Figure::new(peaks));
    Ok(())
}

/// Runs the work beside mesh-tracer for `rounds` rounds, and without it before and after each.
fn run_rounds(environment: &BenchEnvironment, rounds: usize, name: &str, work: &[&str]) -> Result<Vec<CostPair>> {
    let run_bare = || run_cost(&environment.run_lab(work)?, Duration::ZERO);
    // The first run only warms up the caches, so its result is discarded.
    run_bare()?;
    let (mut before, mut pairs) = (run_bare()?, Vec::new());
    for round in 0..rounds {
        eprintln!("{name}: round {} of {rounds}", round + 1);
        let tracer = environment.start_daemon(&["--scope", "all"])?;
        let started = read_cpu_time(tracer.pid())?;
        let with = run_cost(&environment.run_lab(work)?, read_cpu_time(tracer.pid())?.saturating_sub(started))?;
        drop(tracer);
        let after = run_bare()?;
        pairs.push(CostPair { with, without: before.mean(after) });
        before = after;
    }
    Ok(pairs)
}

fn run_cost(output: &Value, tracer: Duration) -> Result<RunCost> {
    Ok(RunCost { work: read_seconds(output, "cpu")?, tracer: tracer.as_secs_f64() })
}

fn figure_of(pairs: &[CostPair], combine: impl Fn(&RunCost, &RunCost) -> f64) -> Figure {
    Figure::new(pairs.iter().map(|pair| combine(&pair.with, &pair.without)))
}

fn lost_events(status: &Value) -> u64 {
    let kinds = status["events"].as_array().into_iter().flatten();
    kinds.filter_map(|kind| Some(kind["lost"].as_u64()? + kind["malformed"].as_u64()?)).sum()
}

/// Returns the peak of a process's memory in bytes.
fn peak_memory(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).context("the tracer has ended")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    let kilobytes: u64 = line.trim().trim_end_matches(" kB").parse().context("cannot parse VmHWM")?;
    Ok(kilobytes * 1024)
}
