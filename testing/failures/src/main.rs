//! Provokes failed requests on a cluster with a real Istio, and checks what `mesh-tracer why` reports. `README.md`
//! describes the scenarios. `cargo xtask cluster test-failures` starts the cluster, and then this program.

mod cluster;
mod grade;
mod scenario;
mod tapes;
mod trial;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Result, anyhow};
use clap::Parser;
use tracer_harness::shell;
use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;

use crate::cluster::TestCluster;
use crate::scenario::Scenario;
use crate::trial::{Trial, TrialOutcome};

/// Provoke failed requests, and check what `why` reports
#[derive(Parser)]
#[command(bin_name = "cargo xtask cluster test-failures")]
struct Options {
    /// Run only these scenarios of testing/failures/scenarios.yaml [default: all]
    scenarios: Vec<String>,
    /// Use the running cluster of this kubeconfig, which must be the first flag [default: start a cluster]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Put the client and the server on the same node
    #[arg(long)]
    same_node: bool,
    /// Run the scenario `healthy-rollouts` for this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    healthy: u32,
    /// Run this many scenarios at a time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    lanes: u8,
    /// Write logs, answers and tapes to this folder [default: target/failures]
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// Record the tape of each node, and cut out the part of each scenario
    #[arg(long)]
    tapes: bool,
    /// Record tapes, and copy those of the reproduced scenarios to testing/data/failures
    #[arg(long)]
    keep_tapes: bool,
}

fn main() -> ExitCode {
    shell::exit_code(run(&Workspace::current(), &Options::parse()).map(|tally| {
        println!("{tally}");
        tally.is_success()
    }))
}

fn run(workspace: &Workspace, options: &Options) -> Result<Tally> {
    let mut scenarios = scenario::read_scenarios(workspace, &options.scenarios)?;
    let kubeconfig = options.kubeconfig.as_ref().ok_or_else(|| anyhow!("no cluster; add --kubeconfig FILE"))?;
    let cluster = TestCluster::prepare(workspace, kubeconfig, options.out.as_deref(), options.same_node)?;
    if !cluster::can_limit_memory() {
        for scenario in scenarios.extract_if(.., |scenario| scenario.has_memory_limit()) {
            println!("not run {}: this machine's cgroup2 cannot limit the memory of a pod", scenario.name);
        }
    }
    let has_tapes = options.tapes || options.keep_tapes;
    cluster.replace_daemons(has_tapes)?;
    let (mut tally, outcomes) = run_in_lanes(&cluster, &scenarios, options);
    tally.run_item("the daemons kept running", || cluster.check_daemons().map(|()| String::new()));
    if has_tapes {
        tally.run_item("tapes", || {
            // A daemon completes its tape when it exits.
            cluster.replace_daemons(false)?;
            tapes::cut_tapes(&cluster, &outcomes)?;
            if options.keep_tapes {
                tapes::keep_tapes(&cluster, &outcomes)?;
            }
            Ok(String::new())
        });
    }
    println!("logs and answers are in {}", cluster.out.display());
    Ok(tally)
}

/// Runs the scenarios, several at a time, and prints a line for each.
fn run_in_lanes(cluster: &TestCluster<'_>, scenarios: &[Scenario], options: &Options) -> (Tally, Vec<TrialOutcome>) {
    let waiting = Mutex::new(scenarios.iter());
    let take_next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run_lane = || {
        let (mut tally, mut outcomes) = (Tally::default(), Vec::new());
        while let Some(scenario) = take_next() {
            tally.run_item(&scenario.name, || {
                let trial = Trial::new(cluster, scenario, options.healthy)?;
                let outcome = trial.run()?;
                let failed = outcome.failed_requests;
                outcomes.push(outcome);
                grade::grade_answers(scenario, failed, &trial.ask_why()?)
            });
        }
        (tally, outcomes)
    };
    let (mut tally, mut outcomes) = (Tally::default(), Vec::new());
    thread::scope(|scope| {
        for lane in (0..options.lanes).map(|_| scope.spawn(run_lane)).collect::<Vec<_>>() {
            let (lane_tally, lane_outcomes) = lane.join().unwrap_or((Tally { passed: 0, failed: 1 }, Vec::new()));
            tally += lane_tally;
            outcomes.extend(lane_outcomes);
        }
    });
    (tally, outcomes)
}
