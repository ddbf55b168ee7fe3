//! `cargo xtask bench cluster`: measures the resources that one daemon needs in a large cluster. It uses a real API
//! server.
//!
//! Measures the time of the initial sync, memory, received bytes, and the processor time of the daemon and the API
//! server. The daemon runs three times: it watches all pods (`--pods all`), watches only the pods of its node
//! (`--pods node`), or reads facts on demand (`--pods on-demand`). Only the last mode, which is the default, has targets.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tracer_harness::processes::{ApiServerProcess, Daemon, FactsSource, pause};
use tracer_harness::shell;
use tracer_harness::workspace::{Profile, Workspace};

use crate::cpu_time::read_cpu_time;
use crate::report::{BenchReport, Bound, Figure};

/// The default value of `--pods`.
const DEFAULT_SCOPE: &str = "on-demand";
/// The number of pod changes that the benchmark makes per second.
const CHANGES_PER_SECOND: u32 = 1000;
/// The total number of pod changes while one daemon is measured.
pub(crate) const CHANGES: u32 = 20_000;

/// The measured cost of one daemon. Times are in seconds, memory and data in bytes.
pub(crate) struct ClusterCost {
    synced: f64,
    pub(crate) anon: f64,
    peak: f64,
    bytes: f64,
    /// Processor time as a percentage of one core while the pods change.
    busy: f64,
    /// Changes of pods per second.
    changes: f64,
    /// Processor time of etcd and the API server until the daemon was ready.
    server: f64,
    /// Data from the API server while the pods changed.
    pub(crate) bytes_of_changes: f64,
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_cluster_bench(workspace: &Workspace, pods: u32, json: Option<&Path>) -> Result<bool> {
    let programs = workspace.build_programs(Profile::Release, &["mesh-tracer", "tracer-lab"])?;
    let folder = workspace.target_folder()?.join("bench-cluster");
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;

    println!("Only the index of facts:\n");
    shell::run(&mut workspace.cargo(&["bench", "--locked", "-p", "tracer-istio", "--bench", "index"]))?;
    println!("\nStarting a Kubernetes API with {pods} pods and {} Services.", pods / 5);
    let mut server = ApiServerProcess::start(workspace, &programs, &["--pods", &pods.to_string()])?;
    // This first run only fills the API server's caches, so it is not part of the result.
    measure_daemon(&programs, &folder, &mut server, "all", 0)?;
    let mut report = BenchReport::default();
    for scope in ["all", "node", DEFAULT_SCOPE] {
        add_figures(&mut report, scope, &measure_daemon(&programs, &folder, &mut server, scope, CHANGES)?);
    }
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Measures a daemon in two phases: from its start to the end of the initial sync, and then while pods change.
/// `changes` is the number of pod changes, and `scope` is the value for `--pods`.
pub(crate) fn measure_daemon(
    programs: &Path,
    folder: &Path,
    server: &mut ApiServerProcess,
    scope: &str,
    changes: u32,
) -> Result<ClusterCost> {
    println!("--pods {scope}: starting a daemon, and making {changes} changes");
    // After many changes, the API server lags behind etcd. Until it catches up, it refuses to list the current state.
    server.send_command("catch-up")?;
    let server_time = |server: &ApiServerProcess| -> Result<f64> {
        let times = server.pids.iter().map(|pid| read_cpu_time(*pid)).collect::<Result<Vec<_>>>()?;
        Ok(times.iter().map(Duration::as_secs_f64).sum())
    };
    crate::environment::remove_daemon_files(folder)?;
    let server_before = server_time(server)?;
    let elapsed = shell::start_stopwatch();
    let daemon = Daemon::start(programs, folder, FactsSource::Kube(&server.kubeconfig), &["--pods", scope])?;
    let synced = elapsed();
    let server_cpu = server_time(server)? - server_before;
    let peak = peak_anonymous_memory(daemon.pid())?;
    let settled_memory = || -> Result<f64> {
        // Wait, because the daemon returns freed memory to the kernel only a moment after the sync.
        pause();
        Ok(daemon.rss_anon()? as f64)
    };
    let (anon, bytes) = (settled_memory()?, received_bytes(&daemon)?);
    let before = read_cpu_time(daemon.pid())?;
    let elapsed = shell::start_stopwatch();
    if changes > 0 {
        server.send_command(&format!("churn {CHANGES_PER_SECOND} {changes}"))?;
    }
    let wall = elapsed();
    let busy = read_cpu_time(daemon.pid())?.saturating_sub(before).as_secs_f64();
    let per_second = if changes > 0 { f64::from(changes) / wall } else { f64::NAN };
    Ok(ClusterCost {
        synced,
        anon,
        peak,
        bytes,
        busy: 100.0 * busy / wall.max(Duration::from_millis(1).as_secs_f64()),
        changes: per_second,
        server: server_cpu,
        bytes_of_changes: received_bytes(&daemon)? - bytes,
    })
}

fn add_figures(report: &mut BenchReport, scope: &str, cost: &ClusterCost) {
    let ClusterCost { synced, anon, peak, bytes, busy, changes, server, bytes_of_changes } = *cost;
    let rows = [
        ("initial sync", "s", synced, Some(15.0)),
        ("anonymous memory afterwards", "MB", anon / 1e6, Some(60.0)),
        ("peak of anonymous memory", "MB", peak / 1e6, Some(120.0)),
        ("data from the API server", "MB", bytes / 1e6, None),
        ("load while pods change", "% of a core", busy, Some(10.0)),
        ("pod changes per second", "/s", changes, None),
        ("data from the API server while pods change", "MB", bytes_of_changes / 1e6, None),
        ("processor time of the API server until the sync", "s", server, None),
    ];
    for (what, unit, value, most) in rows {
        let (name, figure) = (format!("--pods {scope}: {what}"), Figure::new([value]));
        match most.filter(|_| scope == DEFAULT_SCOPE) {
            Some(most) => report.add_with_bound(name, unit, figure, Bound::AtMost(most)),
            None => report.add(name, unit, figure),
        }
    }
}

/// Estimates the peak of a process's anonymous memory. The kernel reports only the peak of all resident memory. So this
/// function takes that peak, and subtracts the current size of mapped files and shared memory.
fn peak_anonymous_memory(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).context("the daemon has ended")?;
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok());
        kilobytes.map(|kilobytes| kilobytes * 1024.0).with_context(|| format!("no {name} in /proc/PID/status"))
    };
    Ok(bytes("VmHWM")? - bytes("RssFile")? - bytes("RssShmem")?)
}

/// Returns the number of bytes that the daemon has received from the API server.
fn received_bytes(daemon: &Daemon) -> Result<f64> {
    let metrics = daemon.metrics()?;
    let value_of = |line: &str| line.rsplit_once(' ')?.1.parse::<f64>().ok();
    let lines = metrics.lines().filter(|line| line.starts_with("meshtracer_facts_received_bytes_total{"));
    Ok(lines.filter_map(value_of).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_mode_can_miss_a_target() {
        let slow = ClusterCost {
            synced: 100.0,
            anon: 1e9,
            peak: 1e9,
            bytes: 0.0,
            busy: 100.0,
            changes: 0.0,
            server: 0.0,
            bytes_of_changes: 0.0,
        };
        for (scope, is_met) in [("all", true), ("node", true), ("on-demand", false)] {
            let mut report = BenchReport::default();
            add_figures(&mut report, scope, &slow);
            assert_eq!(report.meets_bounds(), is_met, "{scope}");
        }
    }
}
