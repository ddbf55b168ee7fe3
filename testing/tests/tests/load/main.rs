//! Runs the checks of `testing/load` with small sizes. They judge only counts here, and no times.
//!
//! These tests need root, Python, a C compiler and Envoy.

use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// The checks take turns, because two floods at once could exceed the machine's limits of sockets. Under
/// nextest, `.config/nextest.toml` does this.
static ALONE: Mutex<()> = Mutex::new(());

fn check(arguments: &str) {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut python = Command::new("python3");
    python.env("RUN_DAEMON", tracer_tests::mesh_tracer().with_file_name("run-daemon"));
    python.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../load/run.py")).arg(tracer_tests::mesh_tracer());
    let output =
        python.args(["--only-counts=1", "--time-limit=300"]).args(arguments.split(' ')).output().expect("python3");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.trim_end().ends_with(" ok"), "{text}");
    print!("{text}");
}

#[test]
fn flows_and_counts_add_up_past_the_budget_and_other_pods_lose_nothing() {
    check("budget");
}

#[test]
fn a_flood_of_failures_beside_a_stopped_daemon_is_counted_and_hides_no_other_pod() {
    check("stopped");
}

#[test]
fn a_burst_through_sidecars_loses_no_flow() {
    check("burst --burst-size=40");
}

#[test]
fn a_pod_with_more_connections_than_the_table_has_its_later_failures_reported() {
    check("open --open-connections=70000");
}

#[test]
fn healthy_connections_take_little_room_in_the_journal() {
    check("journal --journal-seconds=5");
}

#[test]
fn a_process_outside_of_pods_causes_no_event() {
    check("bystander --bystander-rounds=2 --bystander-connections=500");
}

#[test]
#[ignore = "full: 50 s"]
fn memory_comes_back_after_a_flood() {
    check("memory");
}
