//! `cargo xtask bench network-policy`: the cost of 10,000 NetworkPolicies, beside a released version.

use std::fs;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tracer_harness::processes::{ApiServerProcess, DaemonBuilder, FactsSource, pause};
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

use super::{ANSWER, CALLS, ExplainBench, FOLDER, TCP_PORT, namespace};
use crate::report::BenchReport;
use crate::versions::{ComparisonArgs, VersionPair, add_ratio};

pub(super) const POLICIES: u32 = 10_000;

#[derive(clap::Args)]
pub(crate) struct PolicyBenchArgs {
    #[command(flatten)]
    comparison: ComparisonArgs,
    /// Give the API server this many pods
    #[arg(long, default_value_t = 20_000)]
    pods: u32,
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_policy_bench(workspace: &Workspace, args: &PolicyBenchArgs) -> Result<bool> {
    let PolicyBenchArgs { comparison, pods } = args;
    let versions = VersionPair::prepare(workspace, FOLDER, comparison)?;
    let bench = ExplainBench::prepare(&workspace.target_folder()?)?;
    bench
        .write("policies.json", |out| (0..POLICIES).try_for_each(|number| writeln!(out, "{}\n---", policy(number))))?;
    let mut report = BenchReport::default();

    let results = versions.compare("explain", comparison.pairs, |programs| measure_explain(&bench, programs))?;
    add_ratio(&mut report, ("explain --batch, with reading the facts", "s", 1.2), &results, 0);
    add_ratio(&mut report, ("explain --batch, for each call", "us", 1.2), &results, 1);

    let seed = bench.folder.join("policies.json").display().to_string();
    let mut server = ApiServerProcess::start(
        workspace,
        &versions.environment.programs,
        &["--pods", &pods.to_string(), "--seed", &seed],
    )?;
    server.send_command("catch-up")?;
    let measure = |programs: &Path| {
        measure_daemon(versions.environment.prepare_version(programs, FactsSource::Kube(&server.kubeconfig))?)
    };
    // This first run only fills the API server's caches.
    measure(&versions.folders[0])?;
    let results = versions.compare("daemon", comparison.pairs, measure)?;
    add_ratio(&mut report, ("start until the daemon is ready", "s", 1.1), &results, 0);
    add_ratio(&mut report, ("anonymous memory afterwards", "MB", 1.1), &results, 1);
    comparison.print(&report)
}

/// Returns the processor time of a whole run in seconds, and that of one call in microseconds.
pub(super) fn measure_explain(bench: &ExplainBench, programs: &Path) -> Result<[f64; 2]> {
    let bench = ExplainBench { program: programs.join("mesh-tracer"), folder: bench.folder.clone() };
    let seconds = |calls| bench.processor_seconds(&["explain", "--batch", calls, "--facts", "policies.json"]);
    let (without, with) = (seconds("none.jsonl")?, seconds("working.jsonl")?);
    let answers = fs::read_to_string(bench.folder.join(ANSWER)).context("explain has no answer")?;
    ensure!(!answers.contains("network-policy-denied"), "a policy denies a call, so the versions do different work");
    Ok([with, (with - without) * 1e6 / f64::from(CALLS)])
}

/// Returns the seconds until a daemon is ready, and its memory in megabytes.
fn measure_daemon(builder: DaemonBuilder<'_>) -> Result<[f64; 2]> {
    let elapsed = shell::start_stopwatch();
    let daemon = builder.args(&["--pods", "on-demand"]).start()?;
    let start = elapsed();
    // The daemon returns freed memory to the kernel only a moment after the sync.
    pause();
    Ok([start, daemon.rss_anon()? as f64 / 1e6])
}

/// Returns a policy that isolates the pods of one Service in both directions. Its last rules admit the generated calls.
pub(super) fn policy(service: u32) -> Value {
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
