//! `cargo xtask bench`: installs what a benchmark needs, and starts it. The benchmarks are in `testing/bench`
//! and `testing/edits`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::setup::{self, Part};
use crate::workspace::{Profile, Workspace};

#[derive(clap::Subcommand)]
pub(crate) enum BenchTask {
    /// Measure what a connection and a packet cost beside mesh-tracer, a released version and tcplife
    Storm(BenchFlags),
    /// Measure the engine (event rate, time per verdict, memory per flow), `explain`, `impact`, and the cost of a tape
    Engine(BenchFlags),
    /// Measure the first build of the demo, and the build after a change
    Build(BenchFlags),
    /// Measure the cost of exporting records to an OpenTelemetry collector
    Export(BenchFlags),
    /// Measure what a large cluster costs one daemon, with a real API server
    Cluster(BenchFlags),
    /// Measure the time to read 100,000 pods from a file and from an API server, beside a released version
    Pods(BenchFlags),
    /// Measure what the daemons of many nodes cost the API server, and how long `why` takes with 1,000 nodes
    Fleet(BenchFlags),
    /// Measure the cost of DNS look-ups, and the daemon's start, stop and idle time
    Kernel(BenchFlags),
    /// Check the daemon under an incident's load: bursts, floods, open connections, memory and the journal
    Load(BenchFlags),
    /// Measure the daemon's time for connections and failing requests, and its memory, beside a released version
    Failures(BenchFlags),
    /// Measure what requests through two real sidecars cost, beside a released version and the sidecars themselves
    Mesh(BenchFlags),
    /// Measure the count of gRPC's errors and the highest rate of calls through two real sidecars, beside a released version
    Grpc(BenchFlags),
    /// Measure what an ingress gateway with 5,000 requests a second costs the daemon
    Gateway(BenchFlags),
    /// Measure what a connection through a real ztunnel costs the daemons, beside one through sidecars
    Ambient(BenchFlags),
    /// Measure what 10,000 NetworkPolicies cost the daemon and `explain`, beside a released version
    NetworkPolicy(BenchFlags),
    /// Measure `explain` with 10,000 policies of Cilium and of Calico, beside as many NetworkPolicies
    PluginPolicy(BenchFlags),
    /// Measure how often `impact --base` fails a harmless edit of manifests, or misses a breaking one
    Guard(BenchFlags),
}

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BenchFlags {
    /// The flags of the benchmark. --help lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

/// Replaces this process with the benchmark. Returns only if the benchmark cannot start.
pub(crate) fn start_benchmark(workspace: &Workspace, task: &BenchTask) -> Result<bool> {
    let (name, BenchFlags { flags }, parts): (_, _, &[Part]) = match task {
        BenchTask::Guard(BenchFlags { flags }) => return start_program(workspace, "guard-bench", None, flags),
        BenchTask::Storm(flags) => ("storm", flags, &[Part::MeshPrograms, Part::BenchPrograms]),
        BenchTask::Engine(flags) => ("engine", flags, &[Part::MeshPrograms]),
        BenchTask::Build(flags) => ("build", flags, &[]),
        BenchTask::Export(flags) => ("export", flags, &[Part::MeshPrograms]),
        BenchTask::Cluster(flags) => ("cluster", flags, &[Part::MeshPrograms, Part::KubernetesApi, Part::IstioCrds]),
        BenchTask::Pods(flags) => ("pods", flags, &[Part::MeshPrograms, Part::KubernetesApi, Part::IstioCrds]),
        BenchTask::Fleet(flags) => ("fleet", flags, &[Part::MeshPrograms, Part::KubernetesApi, Part::IstioCrds]),
        BenchTask::Kernel(flags) => ("kernel", flags, &[Part::MeshPrograms]),
        BenchTask::Load(flags) => ("load", flags, &Part::DEMO),
        BenchTask::Failures(flags) => ("failures", flags, &[Part::MeshPrograms]),
        BenchTask::Mesh(flags) => ("mesh", flags, &Part::DEMO),
        BenchTask::Grpc(flags) => ("grpc", flags, &Part::DEMO),
        BenchTask::Gateway(flags) => ("gateway", flags, &[Part::MeshPrograms]),
        BenchTask::Ambient(flags) => ("ambient", flags, &[Part::Nginx, Part::Musl]),
        BenchTask::PluginPolicy(flags) => ("plugin-policy", flags, &[]),
        BenchTask::NetworkPolicy(flags) => {
            ("network-policy", flags, &[Part::MeshPrograms, Part::KubernetesApi, Part::IstioCrds])
        }
    };
    if !flags.iter().any(|flag| flag == "--help" || flag == "-h") {
        setup::ensure(workspace, parts)?;
    }
    start_program(workspace, "tracer-bench", Some(name), flags)
}

fn start_program(workspace: &Workspace, name: &str, subcommand: Option<&str>, flags: &[String]) -> Result<bool> {
    // This program only starts and watches the measured programs, so it needs no optimization.
    let program = workspace.build_programs(Profile::Dev, &[name])?.join(name);
    Err(Command::new(program).args(subcommand).args(flags).exec()).with_context(|| format!("cannot start {name}"))
}
