//! Tests mesh-tracer with a real Istio: istiod, injected sidecars, and calls between them. `cargo xtask cluster` starts
//! the cluster, and then this program.

mod calls;
mod fixes;
mod mesh;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use tracer_harness::workspace::Workspace;

use crate::mesh::IstioMesh;

/// Test mesh-tracer with a real Istio. Start this program with `cargo xtask test --only istio`
#[derive(Parser)]
enum IstioStep {
    /// Install DNS, Istio, mesh-tracer and the workloads
    Install {
        kubeconfig: PathBuf,
        /// Leave out the workloads, and the parts of Istio that only they need
        #[arg(long)]
        bare: bool,
    },
    /// Make the calls, and check their verdicts and fixes
    Test { kubeconfig: PathBuf },
}

fn main() -> ExitCode {
    let workspace = Workspace::current();
    let done = match IstioStep::parse() {
        IstioStep::Install { kubeconfig, bare } => IstioMesh::install(&workspace, &kubeconfig, bare).map(|()| true),
        IstioStep::Test { kubeconfig } => calls::check_calls(&IstioMesh::new(&workspace, kubeconfig)).map(|tally| {
            println!("{tally}");
            tally.is_success()
        }),
    };
    tracer_harness::shell::exit_code(done)
}
