//! Nodes on which the journal cannot be written, or whose kernel calls itself old.

use std::process::Command;

use tracer_harness::processes::{Deviation, poll};

use crate::pods::TestPods;
use crate::{lines_with_port, observe_all};

#[test]
fn traces_without_a_writable_journal_and_inventory() {
    let pods = TestPods::new();
    let daemon = pods
        .daemon()
        .deviate(Deviation::Flag("--journal=/proc/flows.jsonl"), "the journal must be unwritable")
        .deviate(Deviation::Flag("--inventory=/proc/connections.zst"), "the inventory must be unwritable")
        .start()
        .unwrap();
    let port = pods.call();
    poll(|| lines_with_port(&observe_all(&daemon), port).pop().map(drop)).expect("a record");
    assert!(daemon.get("/readyz").unwrap().starts_with("HTTP/1.1 200"));
    let status = daemon.client(&["status"]).output().unwrap();
    assert_eq!(status.status.code(), Some(1), "{status:?}");
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.contains("journal  cannot write the journal /proc/flows.jsonl"), "{status}");
    daemon.stop().unwrap();
    let log = daemon.log();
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
