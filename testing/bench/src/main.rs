//! Measures the speed and the cost of mesh-tracer. `cargo xtask bench` installs the tools and starts this program. Its
//! exit status is 1 if a figure misses its target.
//!
//! For comparison, some benchmarks repeat the same work without mesh-tracer or with another tracer. The speed of a
//! machine changes over time. To keep a comparison fair, runs with and without mesh-tracer alternate.

mod ambient;
mod build_time;
mod cluster;
mod cpu_time;
mod engine;
mod environment;
mod export;
mod failures;
mod fleet;
mod gateway;
mod grpc;
mod kernel;
mod load;
mod mesh;
mod report;
mod running_mesh;
mod versions;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

/// Measure speed and memory. Compare ratios, because absolute numbers depend on the machine
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench", disable_help_subcommand = true)]
enum Benchmark {
    /// Measure what a connection and a packet cost beside mesh-tracer, a released version and tcplife
    Storm(load::LoadBenchArgs),
    /// Measure the engine (event rate, time per verdict, memory per flow), `explain`, `impact`, and the cost of a tape
    Engine {
        /// Repeat each measurement this many times
        #[arg(long, default_value_t = 10)]
        rounds: usize,
        /// Write all values to this file
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Measure the first build of the demo, and the build after a change
    Build {
        /// Write all values to this file
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Measure the cost of exporting records to an OpenTelemetry collector
    Export {
        #[command(flatten)]
        figures: FigureArgs,
    },
    /// Measure what a large cluster costs one daemon, with a real API server
    Cluster {
        /// Create this many pods, and one Service for every five pods
        #[arg(long, default_value_t = 100_000)]
        pods: u32,
        /// Write all values to this file
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Measure the time to read 100,000 pods from a file and from an API server, beside a released version
    Pods(versions::ComparisonArgs),
    /// Measure what the daemons of many nodes cost the API server, and how long `why` takes with 1,000 nodes
    Fleet {
        /// Write all values to this file
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Measure the cost of DNS look-ups, and the daemon's start, stop and idle time
    Kernel {
        /// Open this many connections in each run
        #[arg(long, default_value_t = 200_000)]
        connections: u32,
        #[command(flatten)]
        figures: FigureArgs,
    },
    /// Check the daemon under an incident's load: bursts, floods, open connections, memory and the journal
    Load(load::LoadBenchArgs),
    /// Measure the daemon's time for connections and failing requests, and its memory, beside a released version
    Failures(versions::ComparisonArgs),
    /// Measure what requests through two real sidecars cost, beside a released version and the sidecars themselves
    Mesh(mesh::MeshBenchArgs),
    /// Measure the count of gRPC's errors and the highest rate of calls through two real sidecars, beside a released version
    Grpc(versions::ComparisonArgs),
    /// Measure what an ingress gateway with 5,000 requests a second costs the daemon
    Gateway(gateway::GatewayBenchArgs),
    /// Measure what a connection through a real ztunnel costs the daemons, beside one through sidecars
    Ambient(ambient::AmbientBenchArgs),
    /// Measure the daemon and `explain` with 10,000 NetworkPolicies, beside a released version
    NetworkPolicy(engine::network_policy::PolicyBenchArgs),
    /// Measure `explain` with 10,000 policies of Cilium and of Calico, beside as many NetworkPolicies
    PluginPolicy(engine::plugin_policy::PluginBenchArgs),
}

#[derive(clap::Args)]
struct FigureArgs {
    /// Repeat each comparison this many times
    #[arg(long, default_value_t = 10)]
    pairs: usize,
    /// Write all values to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn main() -> ExitCode {
    let workspace = Workspace::current();
    shell::exit_code(match Benchmark::parse() {
        Benchmark::Storm(args) => load::run_script(&workspace, "cost.py", &args),
        Benchmark::Engine { rounds, json } => engine::run_engine_bench(&workspace, rounds, json.as_deref()),
        Benchmark::Build { json } => build_time::run_build_bench(&workspace, json.as_deref()),
        Benchmark::Export { figures: FigureArgs { pairs, json } } => {
            export::run_export_bench(&workspace, pairs, json.as_deref())
        }
        Benchmark::Cluster { pods, json } => cluster::run_cluster_bench(&workspace, pods, json.as_deref()),
        Benchmark::Pods(args) => engine::pods::run_pods_bench(&workspace, &args),
        Benchmark::Load(args) => load::run_script(&workspace, "run.py", &args),
        Benchmark::Failures(args) => failures::run_failure_bench(&workspace, &args),
        Benchmark::Mesh(args) => mesh::run_mesh_bench(&workspace, &args),
        Benchmark::Grpc(args) => grpc::run_grpc_bench(&workspace, &args),
        Benchmark::Gateway(args) => gateway::run_gateway_bench(&workspace, &args),
        Benchmark::Ambient(args) => ambient::run_ambient_bench(&workspace, &args),
        Benchmark::NetworkPolicy(args) => engine::network_policy::run_policy_bench(&workspace, &args),
        Benchmark::PluginPolicy(args) => engine::plugin_policy::run_plugin_bench(&workspace, &args),
        Benchmark::Fleet { json } => fleet::run_fleet_bench(&workspace, json.as_deref()),
        Benchmark::Kernel { connections, figures: FigureArgs { pairs, json } } => {
            kernel::run_kernel_bench(&workspace, kernel::KernelBenchPlan { pairs, connections }, json.as_deref())
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// xtask passes on the flags of a benchmark without reading them, so its test of the documentation accepts any.
    #[test]
    fn documented_benchmarks_have_valid_flags() {
        let root = Workspace::current().root().to_owned();
        let mut found = 0;
        for page in ["README.md", "CONTRIBUTING.md", "docs/performance.md"] {
            let text = fs::read_to_string(root.join(page)).expect("the page");
            for rest in text.split("cargo xtask bench ").skip(1) {
                let line = rest.split(['#', '`', '\n']).next().unwrap_or_default().trim_end();
                // A placeholder such as NAME stands for any benchmark. `guard` is another program, and is named without flags.
                if line == "guard" || !line.starts_with(|first: char| first.is_ascii_lowercase()) {
                    continue;
                }
                if let Err(error) = Benchmark::try_parse_from(["bench"].into_iter().chain(line.split_whitespace())) {
                    panic!("{page}: {line}: {error}");
                }
                found += 1;
            }
        }
        assert!(found > 0);
    }
}
