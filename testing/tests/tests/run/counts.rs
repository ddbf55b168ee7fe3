//! The daemon's wakeups and system calls follow the clock, and not the number of connections.

use std::fs;
use std::time::Instant;

use crate::pods::TestPods;
use crate::wait_for_complete_counts;
use tracer_harness::processes::Daemon;

/// Adds up the numbers with these names in a file of each thread.
fn add_up(daemon: &Daemon, file: &str, names: &[&str]) -> u64 {
    let threads = fs::read_dir(format!("/proc/{}/task", daemon.pid())).unwrap();
    let text: String = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join(file)).ok()).collect();
    let values = text.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| names.contains(name));
    values.map(|(_, value)| value.trim().parse::<u64>().unwrap()).sum()
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a longer run only raises the bounds")]
fn a_connection_costs_no_wakeup_read_or_write_of_its_own() {
    const CALLS: u64 = 4000;
    const PER_SECOND: u64 = 200;
    let (pods, daemon) = TestPods::with_daemon(&["--pod-budget=off"]);
    let count =
        || [add_up(&daemon, "status", &["voluntary_ctxt_switches"]), add_up(&daemon, "io", &["syscr", "syscw"])];
    let (start, before) = (Instant::now(), count());
    pods.repeat_call(CALLS as usize);
    assert_eq!(wait_for_complete_counts(&daemon), 0);
    let (after, seconds) = (count(), start.elapsed().as_secs() + 1);
    for (name, (before, after)) in ["wakeups", "reads and writes"].into_iter().zip(before.into_iter().zip(after)) {
        assert!(before > 0, "the kernel counts no {name}");
        let added = after.saturating_sub(before);
        assert!(added < CALLS / 10 + PER_SECOND * seconds, "{added} {name} for {CALLS} connections in {seconds} s");
        println!("{added} {name} in {seconds} s");
    }
}
