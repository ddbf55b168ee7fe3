//! `cargo xtask bench pods`: the processor time to read 100,000 pods, beside a released version.

use std::path::Path;

use anyhow::Result;
use tracer_harness::processes::{ApiServerProcess, FactsSource};
use tracer_harness::workspace::Workspace;

use super::{ExplainBench, FOLDER, PODS};
use crate::cpu_time::read_cpu_time;
use crate::report::BenchReport;
use crate::versions::{ComparisonArgs, VersionPair, add_ratio};

/// Runs the benchmark. Returns whether this version is no slower.
pub(crate) fn run_pods_bench(workspace: &Workspace, args: &ComparisonArgs) -> Result<bool> {
    let versions = VersionPair::prepare(workspace, FOLDER, args)?;
    let folder = ExplainBench::prepare(&workspace.target_folder()?)?.folder;
    let mut report = BenchReport::default();

    let results = versions.compare("file", args.pairs, |programs| {
        let bench = ExplainBench { program: programs.join("mesh-tracer"), folder: folder.clone() };
        Ok([bench.processor_seconds(&["explain", "--batch", "none.jsonl"])?])
    })?;
    add_ratio(&mut report, ("explain, from a file", "s", 1.0), &results, 0);

    let mut server =
        ApiServerProcess::start(workspace, &versions.environment.programs, &["--pods", &PODS.to_string()])?;
    server.send_command("catch-up")?;
    let measure = |programs: &Path| {
        let builder = versions.environment.prepare_version(programs, FactsSource::Kube(&server.kubeconfig))?;
        let daemon = builder.args(&["--pods", "all"]).start()?;
        Ok([read_cpu_time(daemon.pid())?.as_secs_f64()])
    };
    // This first run only fills the API server's caches.
    measure(&versions.folders[0])?;
    let results = versions.compare("API server", args.pairs, measure)?;
    add_ratio(&mut report, ("the daemon with --pods all, until it is ready", "s", 1.0), &results, 0);
    args.print(&report)
}
