//! `cargo xtask bench kernel`: the cost of the probes. Most figures are based on three runs in a row: without
//! mesh-tracer, with it, and again without it.
//!
//! For comparison, the same runs are repeated with empty eBPF programs on the hooks that the probes use.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tracer_harness::processes::{Daemon, pause};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use crate::cpu_time::{ProgramStatistics, read_cpu_time, read_packet_runs};
use crate::environment::{BenchEnvironment, read_seconds, wait_until_settled};
use crate::report::{BenchReport, Bound, Figure};

/// The size of the benchmark: how often each measurement is repeated (`pairs`), and how many connections a run opens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KernelBenchPlan {
    pub(crate) pairs: usize,
    pub(crate) connections: u32,
}

/// Both ends of each connection are on this node.
const ENDS_PER_CONNECTION: f64 = 2.0;
/// The number of packets that the probes see for each message of `tracer-lab ping-pong`. They see the message and its
/// answer, each of them twice: when it is sent and when it is received. Separate ACKs are not counted.
const PACKETS_PER_MESSAGE: f64 = 4.0;
/// Each packet passes the program for TCP and the one for DNS.
const PROGRAMS_PER_PACKET: f64 = 2.0;
const MESSAGES: u64 = 200_000;
const BULK_BYTES: u64 = 4_000_000_000;
const STEADY_RATE: u32 = 20_000;
const STEADY_DURATION: Duration = Duration::from_secs(30);
const IDLE_DURATION: Duration = Duration::from_secs(10);
const IDLE_MEASUREMENTS: usize = 3;

/// The probes that are attached during a run. Each run measures one `tracer-lab` command. In this module, that command
/// is called the *work*. For example, `tracer-lab storm` opens and closes many connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ProbeSetup {
    Nothing,
    /// Empty eBPF programs on the hooks that mesh-tracer uses.
    IdleProbes,
    MeshTracer,
    /// mesh-tracer, with a scope that does not contain the addresses of the measured connections.
    OutOfScope,
}

/// The cost of one run of the work.
#[derive(Clone, Copy, Default, Debug)]
struct RunCost {
    wall: f64,
    /// Seconds of processor time of the work, including the probes.
    work: f64,
    tracer: f64,
}

/// The cost of a run with a probe setup, and its estimated cost without any probes.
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
        Self {
            wall: mean(self.wall, other.wall),
            work: mean(self.work, other.work),
            tracer: mean(self.tracer, other.tracer),
        }
    }
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_kernel_bench(workspace: &Workspace, plan: KernelBenchPlan, json: Option<&Path>) -> Result<bool> {
    let environment = BenchEnvironment::prepare(workspace, "bench-kernel")?;
    let mut report = BenchReport::default();
    measure_connections(&environment, plan, &mut report)?;
    measure_lookups(&environment, plan, &mut report)?;
    measure_packets(&environment, plan, &mut report)?;
    measure_steady_load(&environment, &mut report)?;
    measure_start_and_idle(&environment, plan, &mut report)?;
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Measures connections that are opened and closed as fast as possible.
fn measure_connections(environment: &BenchEnvironment, plan: KernelBenchPlan, report: &mut BenchReport) -> Result<()> {
    let setups = [ProbeSetup::IdleProbes, ProbeSetup::MeshTracer, ProbeSetup::OutOfScope];
    let work = ["storm", "--connections", &plan.connections.to_string()];
    let pairs = run_rounds(environment, plan.pairs, setups, "storm of connections", &work)?;
    let [idle, traced, out_of_scope] = &pairs;
    let count = f64::from(plan.connections);
    let cost = |pairs: &[CostPair]| {
        figure_of(pairs, |with, without| (with.work - without.work) * 1e6 / count / ENDS_PER_CONNECTION)
    };
    report.add_with_bound("kernel time, connect and close, per end", "us", cost(traced), Bound::AtMost(2.0));
    report.add("empty programs on the same hooks, per end", "us", cost(idle));
    report.add("kernel time, outside the traced addresses, per end", "us", cost(out_of_scope));
    let tracer = figure_of(traced, |with, _| with.tracer * 1e6 / count / ENDS_PER_CONNECTION);
    report.add_with_bound("daemon time, connect and close, per end", "us", tracer, Bound::AtMost(1.0));
    let speed = |pairs: &[CostPair]| figure_of(pairs, |with, without| without.wall / with.wall);
    report.add_with_bound(
        "connection rate with mesh-tracer, divided by the rate without it",
        "",
        speed(traced),
        Bound::AtLeast(0.95),
    );
    report.add("connection rate with empty programs, divided by the rate without them", "", speed(idle));
    report.add("connection rate without probes", "connections/s", figure_of(traced, |_, without| count / without.wall));
    Ok(())
}

/// Measures a successful DNS look-up, and beside it a connect. Both costs are those of the kernel and the daemon together.
///
/// The client and the server of a look-up are on this node, so it is compared with both ends of a connection.
fn measure_lookups(environment: &BenchEnvironment, plan: KernelBenchPlan, report: &mut BenchReport) -> Result<()> {
    let count = plan.connections.to_string();
    let measure = |name, work: &[&str]| {
        let [pairs] = run_rounds(environment, plan.pairs, [ProbeSetup::MeshTracer], name, work)?;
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

/// Measures the cost of later packets, which are the packets after the first bytes of a connection. The probes run on
/// these packets too, but read no payload from them.
fn measure_packets(environment: &BenchEnvironment, plan: KernelBenchPlan, report: &mut BenchReport) -> Result<()> {
    let work = ["ping-pong", "--messages", &MESSAGES.to_string()];
    let [idle, traced] =
        run_rounds(environment, plan.pairs, [ProbeSetup::IdleProbes, ProbeSetup::MeshTracer], "small messages", &work)?;
    let packets = MESSAGES as f64 * PACKETS_PER_MESSAGE;
    let cost = |pairs: &[CostPair]| figure_of(pairs, |with, without| (with.work - without.work) * 1e9 / packets);
    report.add("kernel time, per later packet", "ns", cost(&traced));
    report.add("empty programs, per packet", "ns", cost(&idle));
    measure_packet_programs(environment, plan, report)?;
    let work = ["bulk", "--bytes", &BULK_BYTES.to_string()];
    let [traced] = run_rounds(environment, plan.pairs, [ProbeSetup::MeshTracer], "bulk", &work)?;
    let speed = figure_of(&traced, |with, without| without.wall / with.wall);
    report.add("bulk throughput with mesh-tracer, divided by the throughput without it", "", speed);
    Ok(())
}

/// Measures the cost of a later packet with the kernel's own statistics of eBPF programs. Comparing a run with probes
/// to a run without them is not precise enough: the random variation between two runs exceeds this cost.
///
/// The statistics have an overhead of their own. To exclude it, the run time of an empty program is subtracted.
fn measure_packet_programs(
    environment: &BenchEnvironment,
    plan: KernelBenchPlan,
    report: &mut BenchReport,
) -> Result<()> {
    let _statistics = ProgramStatistics::enable()?;
    let (mut differences, mut totals) = (Vec::new(), Vec::new());
    for _ in 0..plan.pairs {
        let mut elapsed = [0.0; 2];
        for (elapsed, flags) in elapsed.iter_mut().zip([&["--scope", "all"][..], &["--scope", "all", "--idle-probes"]])
        {
            let tracer = environment.start_daemon(flags)?;
            let before = read_packet_runs(tracer.pid())?;
            environment.run_lab(&["ping-pong", "--messages", &MESSAGES.to_string()])?;
            let after = read_packet_runs(tracer.pid())?;
            ensure!(after.runs > before.runs, "no program ran on the packets of {MESSAGES} messages");
            *elapsed = (after.nanoseconds - before.nanoseconds) / (after.runs - before.runs) * PROGRAMS_PER_PACKET;
        }
        totals.push(elapsed[0]);
        differences.push(elapsed[0] - elapsed[1]);
    }
    let what = "run time of the programs on a later packet, minus that of empty programs";
    report.add_with_bound(what, "ns", Figure::new(differences), Bound::AtMost(60.0));
    report.add("run time of the programs on a later packet", "ns", Figure::new(totals));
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
    let stop = Figure::new([milliseconds_to_stop(environment, tracer, &rate)?]);
    report.add_with_bound("SIGTERM to exit, at the same rate", "ms", stop, Bound::AtMost(2000.0));
    Ok(())
}

/// Measures the time from SIGTERM to the daemon's exit, while `tracer-lab storm` is opening connections.
fn milliseconds_to_stop(environment: &BenchEnvironment, tracer: Daemon, rate: &str) -> Result<f64> {
    let connections = (STEADY_RATE * 3).to_string();
    thread::scope(|scope| {
        let storm = scope.spawn(|| environment.run_lab(&["storm", "--connections", &connections, "--rate", rate]));
        pause();
        pause();
        let elapsed = shell::start_stopwatch();
        drop(tracer);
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

/// Runs the work with each setup in turn, for `pairs` rounds. Before and after each of these runs, the work runs once
/// without probes. Returns a list of costs for each setup, in the order of `setups`.
fn run_rounds<const N: usize>(
    environment: &BenchEnvironment,
    pairs: usize,
    setups: [ProbeSetup; N],
    name: &str,
    work: &[&str],
) -> Result<[Vec<CostPair>; N]> {
    let mut pairs_by_setup = setups.map(|_| Vec::new());
    // The first run only warms up the caches, so its result is discarded.
    run_with(environment, ProbeSetup::Nothing, work)?;
    let mut before = run_with(environment, ProbeSetup::Nothing, work)?;
    for round in 0..pairs {
        eprintln!("{name}: round {} of {pairs}", round + 1);
        // Each round begins with a different setup, because the order can affect the result.
        for turn in 0..N {
            let index = (turn + round) % N;
            let with = run_with(environment, setups[index], work)?;
            let after = run_with(environment, ProbeSetup::Nothing, work)?;
            pairs_by_setup[index].push(CostPair { with, without: before.mean(after) });
            before = after;
        }
    }
    Ok(pairs_by_setup)
}

fn run_with(environment: &BenchEnvironment, setup: ProbeSetup, work: &[&str]) -> Result<RunCost> {
    let flags: &[&str] = match setup {
        ProbeSetup::Nothing => return run_cost(&environment.run_lab(work)?, Duration::ZERO),
        ProbeSetup::IdleProbes => &["--scope", "all", "--idle-probes"],
        ProbeSetup::MeshTracer => &["--scope", "all"],
        ProbeSetup::OutOfScope => &["--pod-cidr", "10.244.0.0/16"],
    };
    let tracer: Daemon = environment.start_daemon(flags)?;
    let before = read_cpu_time(tracer.pid())?;
    let output = environment.run_lab(work)?;
    run_cost(&output, read_cpu_time(tracer.pid())?.saturating_sub(before))
}

fn run_cost(output: &Value, tracer: Duration) -> Result<RunCost> {
    Ok(RunCost {
        wall: read_seconds(output, "wall")?,
        work: read_seconds(output, "cpu")?,
        tracer: tracer.as_secs_f64(),
    })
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
