//! Tests mesh-tracer with a real Istio: istiod, injected sidecars, and calls between them. `cargo xtask cluster` starts
//! the cluster, and then this program.

mod calls;
mod fixes;
mod installation;
mod mesh;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Parser};
use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;

use crate::mesh::{Installation, IstioMesh};

/// Test mesh-tracer with a real Istio. Start this program with `cargo xtask test --only istio`
#[derive(Parser)]
enum IstioStep {
    /// Install DNS, Istio, mesh-tracer and the workloads
    Install {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Leave out the workloads, and the parts of Istio that only they need
        #[arg(long)]
        bare: bool,
    },
    /// Make the calls, and check their verdicts and fixes
    Test(ClusterArgs),
    /// Run only the part of `test` that checks NetworkPolicies
    NetworkPolicies(ClusterArgs),
    /// Check restarts, policies and socket load balancing on two nodes with Cilium
    Cilium(ClusterArgs),
}

#[derive(Args)]
struct ClusterArgs {
    kubeconfig: PathBuf,
    /// Use Istio's default profile as a named revision, in another namespace and with another domain
    #[arg(long)]
    custom: bool,
    /// Use Istio's ambient profile, without workloads
    #[arg(long, conflicts_with = "custom")]
    ambient: bool,
}

impl ClusterArgs {
    fn open(self, workspace: &Workspace) -> Result<IstioMesh<'_>> {
        let installation = match (self.custom, self.ambient) {
            (true, _) => Installation::Custom,
            (_, true) => Installation::Ambient,
            _ => Installation::Plain,
        };
        IstioMesh::new(workspace, &self.kubeconfig, installation)
    }
}

fn run_step(step: IstioStep, workspace: &Workspace) -> Result<bool> {
    match step {
        IstioStep::Install { cluster, bare } => installation::install(&cluster.open(workspace)?, bare).map(|()| true),
        IstioStep::NetworkPolicies(cluster) => calls::check_network_policies(&cluster.open(workspace)?).map(|_| true),
        IstioStep::Test(cluster) => calls::check_calls(&cluster.open(workspace)?).map(report_tally),
        IstioStep::Cilium(cluster) => calls::check_cilium(&cluster.open(workspace)?).map(report_tally),
    }
}

fn report_tally(tally: Tally) -> bool {
    println!("{tally}");
    tally.is_success()
}

fn main() -> ExitCode {
    tracer_harness::shell::exit_code(run_step(IstioStep::parse(), &Workspace::current()))
}
