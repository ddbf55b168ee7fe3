//! `cargo xtask bench grpc`: the count of gRPC's errors and the highest rate of calls, through two real sidecars.

use anyhow::{Context, Result};
use serde_json::Value;
use tracer_harness::processes::{Daemon, pause};
use tracer_harness::workspace::Workspace;

use crate::environment::read_seconds;
use crate::failures::sum_counter;
use crate::report::{BenchReport, Bound, Figure};
use crate::running_mesh::{GRPC, RunningMesh};
use crate::versions::{ComparisonArgs, VersionPair};

const RATE: u32 = 5000;
const PACED_CALLS: u32 = 10 * RATE;
/// The calls of one run at full speed. Short runs follow the machine's changing speed more closely.
const UNPACED_CALLS: u32 = 10_000;
const NAMES: [&str; 2] = ["this version", "the released version"];

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_grpc_bench(workspace: &Workspace, args: &ComparisonArgs) -> Result<bool> {
    let versions = VersionPair::prepare(workspace, "bench-grpc", args)?;
    let mesh = RunningMesh::start(workspace, &versions.environment)?;
    let start = |version: usize| mesh.start_daemon(&versions.folders[version], &versions.environment);
    let mut report = BenchReport::default();
    call(&mesh, UNPACED_CALLS, None)?;
    for version in [0, 1] {
        measure_paced(&mesh, &start(version)?, version, &mut report)?;
    }
    let rate =
        || Ok::<_, anyhow::Error>(f64::from(UNPACED_CALLS) / read_seconds(&call(&mesh, UNPACED_CALLS, None)?, "wall")?);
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
    let output = call(mesh, PACED_CALLS, Some(RATE))?;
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
    Ok(())
}

fn call(mesh: &RunningMesh, calls: u32, rate: Option<u32>) -> Result<Value> {
    let rate = rate.map_or_default(|rate| format!(" --rate={rate}"));
    mesh.call(GRPC, &format!("--calls={calls}{rate}"))
}
