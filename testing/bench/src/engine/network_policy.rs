//! `cargo xtask bench network-policy`: the cost of 10,000 NetworkPolicies, beside a released version that ignores them.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tracer_harness::processes::{ApiServerProcess, Daemon, FactsSource, pause};
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

use super::{ANSWER, CALLS, ExplainBench, TCP_PORT, namespace};
use crate::report::{BenchReport, Bound, Figure};

const POLICIES: u32 = 10_000;

#[derive(clap::Args)]
pub(crate) struct PolicyBenchArgs {
    /// Compare with this program of a released version. Its file name must be mesh-tracer
    #[arg(long, value_name = "PROGRAM")]
    released: PathBuf,
    /// Repeat each comparison this many times
    #[arg(long, default_value_t = 6)]
    pairs: usize,
    /// Give the API server this many pods
    #[arg(long, default_value_t = 20_000)]
    pods: u32,
    /// Write all values to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_policy_bench(workspace: &Workspace, args: &PolicyBenchArgs) -> Result<bool> {
    let PolicyBenchArgs { released, pairs, pods, json } = args;
    let released = fs::canonicalize(released).with_context(|| format!("cannot find {}", released.display()))?;
    ensure!(released.ends_with("mesh-tracer"), "cannot use {}: its file name must be mesh-tracer", released.display());
    let programs = workspace.build_programs(Profile::Release, &["mesh-tracer", "tracer-lab"])?;
    let versions = [programs.clone(), released.with_file_name("")];
    let bench = ExplainBench::prepare(&workspace.target_folder()?)?;
    bench
        .write("policies.json", |out| (0..POLICIES).try_for_each(|number| writeln!(out, "{}\n---", policy(number))))?;
    let mut report = BenchReport::default();

    let results = compare(&versions, *pairs, |programs| measure_explain(&bench, programs))?;
    add_figures(&mut report, ("explain --batch, with reading the facts", "s", 1.2), &results, 0);
    add_figures(&mut report, ("explain --batch, for each call", "us", 1.2), &results, 1);

    let seed = bench.folder.join("policies.json").display().to_string();
    let mut server = ApiServerProcess::start(workspace, &programs, &["--pods", &pods.to_string(), "--seed", &seed])?;
    server.send_command("catch-up")?;
    let measure = |programs: &Path| measure_daemon(programs, &bench.folder, &server.kubeconfig);
    // This first run only fills the API server's caches.
    measure(&programs)?;
    let results = compare(&versions, *pairs, measure)?;
    add_figures(&mut report, ("start until the daemon is ready", "s", 1.1), &results, 0);
    add_figures(&mut report, ("anonymous memory afterwards", "MB", 1.1), &results, 1);

    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Returns the values of the new version, and those of the released one. Each round begins with the other version.
fn compare(
    versions: &[PathBuf; 2],
    rounds: usize,
    measure: impl Fn(&Path) -> Result<[f64; 2]>,
) -> Result<[Vec<[f64; 2]>; 2]> {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        for index in [round % 2, 1 - round % 2] {
            results[index].push(measure(&versions[index])?);
        }
    }
    Ok(results)
}

fn add_figures(
    report: &mut BenchReport,
    (name, unit, most): (&str, &'static str, f64),
    results: &[Vec<[f64; 2]>; 2],
    column: usize,
) {
    let [new, released] = results.each_ref().map(|rounds| rounds.iter().map(|all| all[column]).collect::<Vec<_>>());
    let ratio = Figure::from_pairs(&new, &released, |new, released| new / released);
    report.add(name, unit, Figure::new(new));
    report.add("the same, released version", unit, Figure::new(released));
    report.add_with_bound("ratio of the two", "", ratio, Bound::AtMost(most));
}

/// Returns the processor time of a whole run in seconds, and that of one call in microseconds.
fn measure_explain(bench: &ExplainBench, programs: &Path) -> Result<[f64; 2]> {
    let bench = ExplainBench { program: programs.join("mesh-tracer"), folder: bench.folder.clone() };
    let seconds = |calls| bench.processor_seconds(&["explain", "--batch", calls, "--facts", "policies.json"]);
    let (without, with) = (seconds("none.jsonl")?, seconds("working.jsonl")?);
    let answers = fs::read_to_string(bench.folder.join(ANSWER)).context("explain has no answer")?;
    ensure!(!answers.contains("network-policy-denied"), "a policy denies a call, so the versions do different work");
    Ok([with, (with - without) * 1e6 / f64::from(CALLS)])
}

/// Returns the seconds until a daemon is ready, and its memory in megabytes.
fn measure_daemon(programs: &Path, folder: &Path, kubeconfig: &Path) -> Result<[f64; 2]> {
    let elapsed = shell::start_stopwatch();
    crate::environment::remove_daemon_files(folder)?;
    let daemon = Daemon::start(programs, folder, FactsSource::Kube(kubeconfig), &["--pods", "on-demand"])?;
    let start = elapsed();
    // The daemon returns freed memory to the kernel only a moment after the sync.
    pause();
    Ok([start, daemon.rss_anon()? as f64 / 1e6])
}

/// Returns a policy that isolates the pods of one Service in both directions. Its last rules admit the generated calls.
fn policy(service: u32) -> Value {
    let app = |service: u32| json!({"matchLabels": {"app": format!("app-{service}")}});
    let (neighbour, all) = (json!([{"podSelector": app(service + 1)}]), json!([{"namespaceSelector": {}}]));
    let (http, tcp) = (json!([{"port": 8080}]), json!([{"port": 15012}, {"port": TCP_PORT}]));
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
           "metadata": {"name": format!("app-{service}"), "namespace": namespace(service)},
           "spec": {"podSelector": app(service), "policyTypes": ["Ingress", "Egress"],
                    "ingress": [{"from": neighbour, "ports": http}, {"from": all, "ports": tcp}],
                    "egress": [{"ports": [{"port": 53, "protocol": "UDP"}]}, {"to": neighbour, "ports": http},
                               {"to": all, "ports": tcp}]}})
}
