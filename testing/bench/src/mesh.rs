//! `cargo xtask bench mesh`: what requests through two real sidecars cost, beside a released version and beside the
//! sidecars themselves.

use std::thread;

use anyhow::{Result, anyhow, ensure};
use clap::ValueEnum;
use tracer_harness::processes::{Daemon, pause};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use crate::cpu_time::{ProgramStatistics, count_wakeups, read_cpu_time, read_program_time};
use crate::failures::sum_counter;
use crate::report::{BenchReport, Bound, Figure};
use crate::running_mesh::{GRPC, HTTP, RunningMesh, TCP};
use crate::versions::{ComparisonArgs, VersionPair, add_both, add_ratio, column};

#[derive(clap::Args)]
pub(crate) struct MeshBenchArgs {
    /// Measure only these [default: all]
    works: Vec<Work>,
    #[command(flatten)]
    comparison: ComparisonArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Work {
    /// No traffic
    Idle,
    /// Connections with one request of HTTP/1
    Http,
    /// Connections with one exchange of an unknown protocol
    Tcp,
    /// Healthy calls on one connection with 100 streams
    Grpc,
    /// The same calls, of which every hundredth fails
    GrpcErrors,
    /// Equal parts of HTTP/1, gRPC and TCP. HTTP/1 and TCP replace a connection after 100 requests
    Mix,
}

/// The length of each work. Its connections fit a container's budget, and all works together its
/// allowance of full records. So the daemon describes each connection.
const SECONDS: u32 = 4;
/// The half seconds in which a daemon finishes the flows of a work.
const REPORT_PAUSES: usize = 5;

/// The type of the programs that the daemon runs itself. Their time is part of the daemon's.
const SCANS: u64 = 17;

/// The columns of a measurement. The times are in microseconds.
const DAEMON: usize = 0;
const PROBES: usize = 1;
const WAKEUPS: usize = 2;
const EVENTS: usize = 3;
const PROXIES: usize = 4;
const MEMORY: usize = 5;
type Costs = [f64; 6];

impl Work {
    /// Returns its clients, each with its flags and its calls per second.
    fn list_clients(self) -> &'static [(&'static str, &'static str, u32)] {
        match self {
            Self::Idle => &[],
            Self::Http => &[(HTTP, "--per-connection=1", 250)],
            Self::Tcp => &[(TCP, "--per-connection=1", 250)],
            Self::Grpc => &[(GRPC, "--streams=100 --healthy", 5000)],
            Self::GrpcErrors => &[(GRPC, "--streams=100", 5000)],
            Self::Mix => {
                &[(HTTP, "--per-connection=100", 500), (GRPC, "--streams=4", 500), (TCP, "--per-connection=100", 500)]
            }
        }
    }

    fn count_calls(self) -> f64 {
        self.list_clients().iter().map(|(_, _, rate)| f64::from(rate * SECONDS)).sum()
    }

    /// Runs the clients side by side, and returns the number of calls that have failed on purpose.
    fn run(self, mesh: &RunningMesh) -> Result<f64> {
        if self == Self::Idle {
            (0..2 * SECONDS).for_each(|_| pause());
        }
        thread::scope(|scope| {
            let start = |&(client, flags, rate): &(&'static str, &str, u32)| {
                let flags = format!("{flags} --rate={rate} --calls={}", rate * SECONDS);
                scope.spawn(move || Ok(mesh.call(client, &flags)?["failed"].as_f64().unwrap_or(f64::NAN)))
            };
            let clients: Vec<_> = self.list_clients().iter().map(start).collect();
            clients.into_iter().map(|client| client.join().map_err(|_| anyhow!("a client panicked"))?).sum()
        })
    }
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_mesh_bench(workspace: &Workspace, args: &MeshBenchArgs) -> Result<bool> {
    let versions = VersionPair::prepare(workspace, "bench-mesh", &args.comparison)?;
    let (environment, rounds) = (&versions.environment, args.comparison.pairs);
    let mesh = RunningMesh::start(workspace, environment)?;
    let is_chosen = |work: &Work| args.works.is_empty() || args.works.contains(work);
    let works: Vec<_> = Work::value_variants().iter().copied().filter(is_chosen).collect();
    Work::Mix.run(&mesh)?;
    let results = versions.compare("mesh", rounds, |programs| {
        let _statistics = ProgramStatistics::enable()?;
        let daemon = mesh.start_daemon(programs, environment)?;
        (0..2).for_each(|_| pause());
        let idle = measure(&mesh, &daemon, Work::Idle, &Costs::default())?;
        let measure = |work: &Work| if *work == Work::Idle { Ok(idle) } else { measure(&mesh, &daemon, *work, &idle) };
        works.iter().map(measure).collect::<Result<Vec<_>>>()
    })?;
    let mut report = BenchReport::default();
    for (number, work) in works.into_iter().enumerate() {
        let costs = results.each_ref().map(|rounds| rounds.iter().map(|of_works| of_works[number]).collect());
        add_rows(&mut report, work, &costs);
        if work == Work::Mix {
            let logging = RunningMesh::start_with_access_logs(workspace, environment)?;
            compare_with_proxies(&mut report, &costs, measure_access_logs([&mesh, &logging], 2 * rounds)?);
        }
    }
    args.comparison.print(&report)
}

/// Returns the costs of one call above `idle`, or those of one idle second. The mix also pays for `idle` while it runs.
fn measure(mesh: &RunningMesh, daemon: &Daemon, work: Work, idle: &Costs) -> Result<Costs> {
    let read = || {
        let (own, proxies) = (read_cpu_time(daemon.pid())?, mesh.read_proxy_time()?);
        let (probes, wakeups) = (read_program_time(daemon.pid(), |kind| kind != SCANS)?, count_wakeups(daemon.pid())?);
        anyhow::Ok([
            own.as_secs_f64() * 1e6,
            probes as f64 / 1e3,
            wakeups as f64,
            0.0,
            proxies.as_secs_f64() * 1e6,
            0.0,
        ])
    };
    let (metrics_before, before, elapsed) = (daemon.metrics()?, read()?, shell::start_stopwatch());
    let failed = work.run(mesh)?;
    let paid = if work == Work::Mix { elapsed() } else { 0.0 };
    (0..if work == Work::Idle { 0 } else { REPORT_PAUSES }).for_each(|_| pause());
    let (after, seconds, metrics) = (read()?, elapsed(), daemon.metrics()?);
    let growth = |name: &str| sum_counter(&metrics, name) - sum_counter(&metrics_before, name);
    let counted = growth("meshtracer_failures_total");
    ensure!((counted - failed).abs() < 0.5, "the daemon has counted {counted} of {failed} failed calls");
    ensure!(growth("meshtracer_shed_sockets_total") < 0.5, "the daemon has not described all connections");
    let units = if work == Work::Idle { seconds } else { work.count_calls() };
    let mut costs: Costs = std::array::from_fn(|at| (after[at] - before[at] - idle[at] * (seconds - paid)) / units);
    costs[EVENTS] = (count_events(&metrics) - count_events(&metrics_before)) / units;
    costs[MEMORY] = daemon.read_charged_memory()? as f64 / f64::from(1 << 20);
    Ok(costs)
}

fn count_events(metrics: &str) -> f64 {
    let decoded = metrics.lines().filter(|line| line.contains(r#"stage="decoded""#));
    decoded.map(|line| sum_counter(line, "meshtracer_events_total")).sum()
}

fn add_rows(report: &mut BenchReport, work: Work, costs: &[Vec<Costs>; 2]) {
    let (name, most_daemon, most_probes) = match work {
        Work::Idle => ("idle second", None, None),
        Work::Http => ("HTTP/1 connection", Some(0.5), None),
        Work::Tcp => ("TCP connection", Some(0.5), None),
        Work::Grpc => ("healthy gRPC call", Some(0.2), Some(0.6)),
        Work::GrpcErrors => ("gRPC call, of which 1 % fail", None, Some(0.6)),
        Work::Mix => ("request of the mix", None, None),
    };
    for (part, unit, index, most) in [
        ("time of the daemon", "us", DAEMON, most_daemon),
        ("time of the probes", "us", PROBES, most_probes),
        ("wake-ups of the daemon's threads", "", WAKEUPS, None),
        ("events", "", EVENTS, None),
    ] {
        let name = format!("{name}: {part}");
        match most {
            Some(most) => add_ratio(report, (&name, unit, most), costs, index),
            None => add_both(report, (&name, unit, None), costs, index),
        }
    }
    if work == Work::Idle {
        add_both(report, ("memory charged to an idle daemon", "MiB", Some(Bound::AtMost(32.0))), costs, MEMORY);
    }
}

/// The probes run in the processes whose packets they read, so the time of the sidecars is taken without all of theirs.
fn compare_with_proxies(report: &mut BenchReport, costs: &[Vec<Costs>; 2], access_logs: Figure) {
    let of_proxies = |of: &Costs| of[PROXIES] - of[PROBES];
    let share = |of: &Costs| [100.0 * (of[DAEMON] + of[PROBES]) / of_proxies(of)];
    let shares = costs.each_ref().map(|rounds| rounds.iter().map(share).collect::<Vec<_>>());
    report.add("request of the mix: time of both sidecars", "us", Figure::new(costs[0].iter().map(of_proxies)));
    add_both(report, ("daemon and probes, of the sidecars' time", "%", Some(Bound::AtMost(1.0))), &shares, 0);
    let least = Bound::AtLeast(Figure::new(column(&shares[0], 0)).median());
    report.add_with_bound("access logs, of the sidecars' time", "%", access_logs, least);
}

/// Returns the percent that the sidecars of the second mesh need more for the mix.
fn measure_access_logs(meshes: [&RunningMesh; 2], rounds: usize) -> Result<Figure> {
    Work::Mix.run(meshes[1])?;
    let mut times = [Vec::new(), Vec::new()];
    for turn in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
        let before = meshes[turn].read_proxy_time()?;
        Work::Mix.run(meshes[turn])?;
        times[turn].push(meshes[turn].read_proxy_time()?.saturating_sub(before).as_secs_f64());
    }
    Ok(Figure::from_pairs(&times[0], &times[1], |plain, logging| 100.0 * (logging / plain - 1.0)))
}
