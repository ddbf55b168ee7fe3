//! Nodes on which the journal cannot be written, or whose kernel calls itself old.

use std::io::{BufRead, BufReader};
use std::process::Command;

use crate::daemon::Daemon;

/// Checks that the daemon traces a call. Returns the text of `status`, which must fail.
fn trace_and_read_status(daemon: &Daemon) -> String {
    let port = daemon.pods.call().to_string();
    let mut follower = daemon.observe(&["-f", "--last", "1", "--port", &port]);
    let record =
        BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap).find(|line| line.contains(&port));
    follower.kill().unwrap();
    follower.wait().unwrap();
    assert!(record.is_some());
    assert!(daemon.get("/readyz").starts_with("HTTP/1.1 200"));
    let mut status = Command::new(tracer_tests::mesh_tracer());
    let status = status.args(["status", "--socket"]).arg(daemon.path("flows.sock")).output().unwrap();
    assert_eq!(status.status.code(), Some(1), "{status:?}");
    String::from_utf8(status.stdout).unwrap()
}

#[test]
fn traces_without_a_writable_journal_and_inventory() {
    let daemon =
        Daemon::start_with_mesh_config(&["--journal", "/proc/flows.jsonl", "--inventory", "/proc/connections.zst"]);
    let status = trace_and_read_status(&daemon);
    assert!(status.contains("journal  cannot write the journal /proc/flows.jsonl"), "{status}");
    let (status, _, log, _) = daemon.stop();
    assert_eq!(status.code(), Some(0), "{log}");
    assert!(log.contains("1 not written"), "{log}");
}

#[test]
fn the_version_number_of_the_kernel_does_not_fail_the_check() {
    let mut check = Command::new("setarch");
    let check = check.arg("--uname-2.6").arg(tracer_tests::mesh_tracer()).arg("check").output().unwrap();
    let text = String::from_utf8(check.stdout).unwrap();
    let kernel: Vec<&str> = text.split_whitespace().take(3).collect();
    assert!(kernel[..2] == ["OK", "kernel"] && kernel[2].starts_with("2.6."), "{text}");
    assert!(!text.contains("FAIL"), "{text}");
}
