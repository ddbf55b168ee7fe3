//! `cargo xtask bench ambient`: what a connection through a real ztunnel costs the daemons of both nodes, beside one
//! through sidecars in the same mesh.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tracer_failure_tests::cluster::{TestCluster, wait_seconds};
use tracer_failure_tests::scenario::Scenario;
use tracer_failure_tests::trial::{Trial, copy_programs};
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

use crate::FigureArgs;
use crate::cpu_time::{ProgramStatistics, read_cpu_time, read_program_time};
use crate::report::{BenchReport, Bound, Figure};

/// The connections of one run. They fit a container's budget, so the daemons describe each of them.
const CONNECTIONS: u32 = 1500;
/// The seconds in which the daemons finish the flows of a run.
const REPORT_SECONDS: u32 = 4;

#[derive(clap::Args)]
pub(crate) struct AmbientBenchArgs {
    /// The kubeconfig of `cargo xtask cluster up --ambient`
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// Measure this build of mesh-tracer [default: a release build of this checkout]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[command(flatten)]
    figures: FigureArgs,
}

/// The microseconds for a connection, with one value for each round.
#[derive(Default)]
struct Costs {
    daemons: Vec<f64>,
    probes: Vec<f64>,
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_ambient_bench(workspace: &Workspace, args: &AmbientBenchArgs) -> Result<bool> {
    workspace.build_programs(Profile::Dev, &["mesh-tracer"])?;
    let program = match &args.program {
        Some(program) => program.clone(),
        None => workspace.build_programs(Profile::Release, &["mesh-tracer"])?.join("mesh-tracer"),
    };
    let out = workspace.target_folder()?.join("bench-ambient");
    let cluster = TestCluster::prepare(workspace, &args.kubeconfig, &out, false)?;
    cluster.copy_program(&program)?;
    copy_programs(&cluster)?;
    cluster.replace_daemons(false)?;
    let scenarios = [Scenario::idle("cost-ztunnel", false), Scenario::idle("cost-sidecars", true)];
    let trials = scenarios.iter().map(|scenario| Trial::new(&cluster, scenario, 0)).collect::<Result<Vec<_>>>()?;
    trials.iter().try_for_each(|trial| trial.start_pods().map(drop))?;
    let daemons = find_processes(&cluster.programs().join("mesh-tracer"))?;
    let _statistics = ProgramStatistics::enable()?;
    let mut report = BenchReport::default();
    for (protocol, [client, flag, step]) in
        [("HTTP", ["call", "-fresh", "x/"]), ("TCP", ["talk", "-renew=1ns", "xquery"])]
    {
        let mut costs = [Costs::default(), Costs::default()];
        for round in 0..args.figures.pairs {
            let idle = measure(&daemons, || Ok(()))?;
            for turn in [round % 2, 1 - round % 2] {
                let call =
                    || trials[turn].run_healthy_client(&[client, flag, "-gap=0", &format!("{CONNECTIONS}{step}")]);
                let busy = measure(&daemons, call)?;
                let above_idle = |part: usize| (busy[part] - idle[part] * busy[2] / idle[2]) / f64::from(CONNECTIONS);
                costs[turn].daemons.push(above_idle(0));
                costs[turn].probes.push(above_idle(1));
            }
        }
        let [ztunnel, sidecars] = &costs;
        let ratio = |a, b| Figure::from_pairs(a, b, |a, b| a / b);
        report.add(format!("{protocol}: daemons, through ztunnel"), "us", Figure::new(ztunnel.daemons.clone()));
        report.add("through sidecars", "us", Figure::new(sidecars.daemons.clone()));
        report.add_with_bound("ratio", "", ratio(&ztunnel.daemons, &sidecars.daemons), Bound::AtMost(1.0));
        report.add("the same ratio for the probes", "", ratio(&ztunnel.probes, &sidecars.probes));
    }
    cluster.check_daemons()?;
    println!("\n{}", report.markdown());
    if let Some(file) = &args.figures.json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Returns the microseconds that the daemons and their probes took during `work`, and the seconds that it lasted.
fn measure(daemons: &[u32], work: impl FnOnce() -> Result<()>) -> Result<[f64; 3]> {
    let read = || {
        daemons.iter().try_fold((0.0, 0.0), |(daemon, probes), pid| {
            let (own, of_probes) = (read_cpu_time(*pid)?.as_secs_f64(), read_program_time(*pid, |_| true)?);
            anyhow::Ok((daemon + own * 1e6, probes + of_probes as f64 / 1e3))
        })
    };
    let (before, elapsed) = (read()?, shell::start_stopwatch());
    work()?;
    wait_seconds(REPORT_SECONDS);
    let after = read()?;
    Ok([after.0 - before.0, after.1 - before.1, elapsed()])
}

/// Returns the processes that run this file. The lab's nodes share the machine's kernel.
fn find_processes(program: &Path) -> Result<Vec<u32>> {
    let identify = |file: &Path| fs::metadata(file).ok().map(|own| (own.dev(), own.ino()));
    let (wanted, processes) = (identify(program), fs::read_dir("/proc").context("cannot list the processes")?);
    let own = processes.flatten().filter(|process| identify(&process.path().join("exe")) == wanted);
    let pids: Vec<u32> = own.filter_map(|process| process.file_name().to_str()?.parse().ok()).collect();
    ensure!(wanted.is_some() && !pids.is_empty(), "no daemon on this machine runs {}", program.display());
    Ok(pids)
}
