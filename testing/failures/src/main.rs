//! Provokes failed requests on a cluster with a real Istio, and checks what `mesh-tracer why` reports. `README.md`
//! describes the scenarios. `cargo xtask cluster test-failures` starts the cluster, and then this program.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;

use anyhow::{Result, anyhow, ensure};
use clap::Parser;
use tracer_failure_tests::client_log::CLIENT_OUTPUT;
use tracer_failure_tests::cluster::{self, TestCluster, run_in_lanes};
use tracer_failure_tests::late_daemons::{BatchMember, run_batch};
use tracer_failure_tests::trial::{Trial, copy_programs};
use tracer_failure_tests::{grade, scenario, tapes};
use tracer_harness::shell;
use tracer_harness::tally::Tally;
use tracer_harness::workspace::Workspace;

/// Provoke failed requests, and check what `why` reports
#[derive(Parser)]
#[command(bin_name = "cargo xtask cluster test-failures")]
struct Options {
    /// Run only these scenarios of testing/failures/scenarios.yaml [default: all]
    scenarios: Vec<String>,
    /// Use the running cluster of this kubeconfig, which must be the first flag [default: start a cluster]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Run the scenarios of testing/failures/ambient.yaml. A new cluster needs the program of ztunnel in
    /// `MESH_TRACER_ZTUNNEL`
    #[arg(long)]
    ambient: bool,
    /// Put the client and the server on the same node
    #[arg(long)]
    same_node: bool,
    /// Restart the daemons when the clients have connected, once for each batch of --lanes scenarios
    #[arg(long, conflicts_with_all = ["ambient", "keep_daemons"])]
    late_daemons: bool,
    /// Run the scenario `healthy-rollouts` for this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    healthy: u32,
    /// Run this many scenarios at a time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    lanes: u8,
    /// Write logs, answers and tapes to this folder [default: target/failures]
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// Use the running daemons, instead of restarting them with the program of this checkout
    #[arg(long, conflicts_with_all = ["tapes", "keep_tapes"])]
    keep_daemons: bool,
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
    let mut scenarios = scenario::read_scenarios(options.ambient, &options.scenarios)?;
    let kubeconfig = options.kubeconfig.as_ref().ok_or_else(|| anyhow!("no cluster; add --kubeconfig FILE"))?;
    let out = options.out.clone().unwrap_or(workspace.target_folder()?.join("failures"));
    let cluster = TestCluster::prepare(workspace, kubeconfig, &out, options.same_node)?;
    copy_programs(&cluster)?;
    if !cluster::can_limit_memory() {
        for scenario in scenarios.extract_if(.., |scenario| scenario.has_memory_limit()) {
            println!("not run {}: this machine's cgroup2 cannot limit the memory of a pod", scenario.name);
        }
    }
    for scenario in scenarios.extract_if(.., |own| options.late_daemons && own.no_old_connection.is_some()) {
        println!("not applicable {}: {}", scenario.name, scenario.no_old_connection.unwrap_or_default());
    }
    for scenario in &mut scenarios {
        scenario.is_late = options.late_daemons;
    }
    ensure!(!scenarios.is_empty(), "none of these scenarios can run");
    let has_tapes = options.tapes || options.keep_tapes;
    if !options.keep_daemons {
        cluster.replace_daemons(has_tapes)?;
    }
    let run_scenario =
        |scenario: &scenario::Scenario, batch: Option<&BatchMember<'_>>, tally: &mut Tally, parts: &mut Vec<_>| {
            tally.run_item(&scenario.name, || {
                let trial = Trial::new(&cluster, scenario, options.healthy)?;
                let (part, log) = trial.run(batch)?;
                parts.push(part);
                grade::grade(scenario, &log, |subject| trial.ask_about(subject))
            });
        };
    let alone: Vec<_> = scenarios.extract_if(.., |scenario| scenario.alone).collect();
    let (mut tally, mut parts) = if options.late_daemons {
        let (mut tally, mut parts) = (Tally::default(), Vec::new());
        for (batch, life) in scenarios.chunks(options.lanes.into()).zip(1..) {
            let checked = OnceLock::new();
            let restart = || {
                checked.get_or_init(|| cluster.check_daemons());
                cluster.restart_daemons(has_tapes.then_some(life))
            };
            let (batch_tally, batch_parts) =
                run_batch(batch, &restart, |own, member, tally, parts| run_scenario(own, Some(member), tally, parts));
            tally += batch_tally;
            if let Some(Err(error)) = checked.into_inner() {
                tally.run_item(&format!("the daemons kept running until batch {life}"), || Err(error));
            }
            parts.extend(batch_parts.into_iter().map(|part| tapes::TapePart { life, ..part }));
        }
        (tally, parts)
    } else {
        run_in_lanes(&scenarios, options.lanes, |own, tally, parts| run_scenario(own, None, tally, parts))
    };
    for scenario in &alone {
        run_scenario(scenario, None, &mut tally, &mut parts);
    }
    tally.run_item("the daemons kept running", || cluster.check_daemons().map(|()| String::new()));
    if has_tapes {
        tally.run_item("tapes", || {
            // A daemon completes its tape when it exits.
            cluster.replace_daemons(false)?;
            tapes::cut_tapes(&cluster, &parts)?;
            if options.keep_tapes {
                let placement = if cluster.client_node == cluster.server_node { "one-node" } else { "two-nodes" };
                let mode = if options.ambient {
                    "ambient-"
                } else if options.late_daemons {
                    "late-"
                } else {
                    ""
                };
                let folder = format!("testing/data/failures/{mode}{placement}");
                tapes::keep_tapes(&cluster, &parts, &folder, CLIENT_OUTPUT)?;
            }
            Ok(String::new())
        });
    }
    println!("logs and answers are in {}", cluster.out.display());
    Ok(tally)
}
