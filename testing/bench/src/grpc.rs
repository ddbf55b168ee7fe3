//! `cargo xtask bench grpc`: the count of gRPC's errors and the cost of reading them, through two real sidecars.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;
use tracer_harness::processes::{ChildProcess, Daemon, command_with_death_signal, pause};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use crate::cpu_time::{ProgramStatistics, read_cpu_time, read_packet_time};
use crate::environment::{BenchEnvironment, read_seconds};
use crate::failures::sum_counter;
use crate::report::{BenchReport, Bound, Figure};
use crate::versions::{ComparisonArgs, VersionPair};

const RATE: u32 = 5000;
const PACED_CALLS: u32 = 10 * RATE;
/// The calls of one run at full speed. Short runs follow the machine's changing speed more closely.
const UNPACED_CALLS: u32 = 10_000;
const NAMES: [&str; 2] = ["this version", "the released version"];

/// The lab's mesh `strict`, for as long as this value lives.
struct RunningMesh {
    _process: ChildProcess,
    lab: PathBuf,
    run: String,
    facts: PathBuf,
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_grpc_bench(workspace: &Workspace, args: &ComparisonArgs) -> Result<bool> {
    let versions = VersionPair::prepare(workspace, "bench-grpc", args)?;
    let mesh = RunningMesh::start(workspace, &versions.environment)?;
    let start = |version: usize| mesh.start_daemon(&versions.folders[version], &versions.environment);
    let mut report = BenchReport::default();
    mesh.call(UNPACED_CALLS, None)?;
    for version in [0, 1] {
        measure_paced(&mesh, &start(version)?, version, &mut report)?;
    }
    let rate =
        || Ok::<_, anyhow::Error>(f64::from(UNPACED_CALLS) / read_seconds(&mesh.call(UNPACED_CALLS, None)?, "wall")?);
    let (mut bare, mut ratios) = (vec![rate()?], [Vec::new(), Vec::new()]);
    for version in (0..args.pairs).flat_map(|round| [round % 2, 1 - round % 2]) {
        let daemon = start(version)?;
        let traced = rate()?;
        drop(daemon);
        bare.push(rate()?);
        ratios[version].push(traced / (bare.iter().rev().take(2).sum::<f64>() / 2.0));
    }
    let [new, released] = ratios.map(Figure::new);
    report.add("highest rate without a tracer", "calls/s", Figure::new(bare));
    report.add_with_bound("highest rate with this version, divided by that", "", new, Bound::AtLeast(0.97));
    report.add("highest rate with the released version, divided by that", "", released);
    args.print(&report)
}

fn measure_paced(mesh: &RunningMesh, daemon: &Daemon, version: usize, report: &mut BenchReport) -> Result<()> {
    let _statistics = ProgramStatistics::enable()?;
    let before = read_cpu_time(daemon.pid())?;
    let output = mesh.call(PACED_CALLS, Some(RATE))?;
    let per_call = |seconds: f64| Figure::new([seconds * 1e6 / f64::from(PACED_CALLS)]);
    let own = per_call(read_cpu_time(daemon.pid())?.saturating_sub(before).as_secs_f64());
    let programs = per_call(read_packet_time(daemon.pid())? as f64 / 1e9);
    (0..8).for_each(|_| pause());
    let counted = sum_counter(&daemon.metrics()?, "meshtracer_failures_total");
    let failed = output["failed"].as_f64().context("the client reports no failed calls")?;
    let name = NAMES[version];
    let rate = Figure::new([f64::from(PACED_CALLS) / read_seconds(&output, "wall")?]);
    report.add_with_bound(format!("{name}: rate"), "calls/s", rate, Bound::AtLeast(0.97 * f64::from(RATE)));
    let (error, label) =
        (Figure::new([(counted - failed).abs()]), format!("{name}: error of the count of {failed} failures"));
    match version {
        0 => report.add_with_bound(label, "calls", error, Bound::AtMost(0.0)),
        _ => report.add(label, "calls", error),
    }
    report.add(format!("{name}: time of the daemon per call"), "us", own);
    report.add(format!("{name}: time of its programs on packets per call"), "us", programs);
    Ok(())
}

impl RunningMesh {
    fn start(workspace: &Workspace, environment: &BenchEnvironment) -> Result<Self> {
        let lab = environment.programs.join("tracer-lab");
        let mut command = command_with_death_signal(&lab);
        command.args(["up", "strict"]).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = ChildProcess::start(command)?;
        let stdout = process.child.stdout.take().context("the lab has no output")?;
        let run =
            BufReader::new(stdout).lines().next().context("cannot start the mesh; try `tracer-lab up strict`")??;
        Ok(Self { _process: process, lab, run, facts: workspace.root().join("testing/lab/meshes/strict/cluster.yaml") })
    }

    fn start_daemon(&self, programs: &Path, environment: &BenchEnvironment) -> Result<Daemon> {
        environment.start_version(programs, &self.facts, &[])
    }

    fn call(&self, calls: u32, rate: Option<u32>) -> Result<Value> {
        let mut command = Command::new(&self.lab);
        command.args(["exec", "--run", &self.run, "shop/client", "--"]).arg(&self.lab);
        command.args(["grpc", "--to", "10.244.1.20:9500", "--authority", "db.data.svc.cluster.local:9500"]);
        command.arg(format!("--calls={calls}")).args(rate.map(|rate| format!("--rate={rate}")));
        serde_json::from_str(&shell::read_output(&mut command)?).context("the output of the client is not JSON")
    }
}
