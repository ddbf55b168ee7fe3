//! `tracer-lab fleet`: simulates the daemons of many nodes, and their API server, until stdin closes. The command
//! writes a kubeconfig for this API server, and prints the path of the file.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use tokio::io::AsyncReadExt;
use tracer_lab::kubernetes::{SimulatedDaemons, SimulatedFleet, render_kubeconfig};

#[derive(Args)]
pub(super) struct FleetArgs {
    /// Simulate this many nodes
    #[arg(long, default_value_t = 1000)]
    nodes: u32,
    /// Give the last ten daemons the records of this journal
    #[arg(long, value_name = "FILE")]
    journal: PathBuf,
    /// Delay each exec request to a pod by this many milliseconds
    #[arg(long, default_value_t = 100)]
    exec_milliseconds: u64,
    /// Write the kubeconfig to this file
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
}

impl FleetArgs {
    pub(super) fn run(self) -> Result<bool> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(self.serve())
    }

    async fn serve(self) -> Result<bool> {
        let Self { nodes, journal, exec_milliseconds, kubeconfig } = self;
        let text = fs::read_to_string(&journal).with_context(|| format!("cannot read {}", journal.display()))?;
        let records = text.lines().map(str::to_owned).collect();
        let exec_time = Duration::from_millis(exec_milliseconds);
        let fleet = SimulatedFleet::start(SimulatedDaemons { nodes, records, exec_time }).await?;
        fs::write(&kubeconfig, render_kubeconfig(fleet.url(), None, "{}"))
            .with_context(|| format!("cannot write {}", kubeconfig.display()))?;
        println!("{}", kubeconfig.display());
        tokio::io::stdin().read_to_end(&mut Vec::new()).await.context("cannot read stdin")?;
        Ok(true)
    }
}
