//! What `why` admits after a daemon was killed, restarted or had a full disk, and what it counts while folds are open.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tracer_harness::processes::{Daemon, Deviation, poll};

use crate::pods::TestPods;

/// A file system of 1 MiB.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"]).arg(folder.path()).status();
        assert!(mount.unwrap().success(), "this test needs root");
        Self(folder)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

fn why(source: &str, path: &Path) -> Value {
    let mut why = Command::new(tracer_tests::mesh_tracer());
    let output = why.args(["why", "shop/caller", "-o", "json", source]).arg(path).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Asks until the answer `is_ready`.
fn wait_for_answer(source: &str, path: &Path, is_ready: impl Fn(&Value) -> bool) -> Value {
    let answer = poll(|| Some(why(source, path)).filter(&is_ready));
    answer.unwrap_or_else(|| panic!("{}", why(source, path)))
}

fn wait_for_flows(daemon: &Daemon, flows: u64) {
    wait_for_answer("--socket", &daemon.path("flows.sock"), |answer| answer["flows"] == flows);
}

fn find_gap<'a>(answer: &'a Value, text: &str) -> &'a str {
    let mut gaps = answer["gaps"].as_array().unwrap().iter().map(|gap| gap["says"].as_str().unwrap());
    gaps.find(|says| says.contains(text)).unwrap_or_else(|| panic!("no gap with {text:?}: {answer}"))
}

/// Returns the notices of a journal that have this cause.
fn find_notices(journal: &Path, cause: &str) -> Vec<Value> {
    let text = fs::read_to_string(journal).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter(|line| line["cause"] == cause).collect()
}

#[test]
fn why_counts_open_folds_and_the_tape_replays_to_the_folded_journal() {
    let (pods, daemon) = TestPods::with_daemon(&["--tape", "tape"]);
    pods.repeat_call(300);
    wait_for_flows(&daemon, 300);
    daemon.stop().unwrap();
    let journal = daemon.journal().unwrap();
    assert!(journal.len() <= 300 * 120, "{journal}");
    assert_eq!(why("--journal", &daemon.path("flows.jsonl"))["flows"], 300);
    let replayed = Command::new(tracer_tests::mesh_tracer()).arg("replay").arg(daemon.path("tape")).output();
    assert_eq!(String::from_utf8(replayed.unwrap().stdout).unwrap(), journal);
}

#[test]
fn admits_the_time_of_the_records_that_a_killed_daemon_held() {
    let (pods, daemon) = TestPods::with_daemon(&[]);
    let journal = daemon.path("flows.jsonl");
    pods.repeat_call(100);
    wait_for_flows(&daemon, 100);
    daemon.kill().unwrap();
    let answer = why("--journal", &journal);
    assert!(answer["flows"].as_u64() < Some(100), "{answer}");
    find_gap(&answer, "the daemon was killed");

    let next = pods.daemon().folder(&daemon.folder).start().unwrap();
    for answer in [why("--journal", &journal), why("--socket", &next.path("flows.sock"))] {
        find_gap(&answer, "are missing: the daemon was killed");
    }
    find_gap(&why("--socket", &next.path("flows.sock")), "nothing was recorded while no daemon ran, between");
    let text = fs::read_to_string(&journal).unwrap();
    let first: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    let [notice] = &find_notices(&journal, "killed")[..] else { panic!("{text}") };
    assert!(notice["since"].as_str() <= first["time"].as_str(), "{text}");
}

#[test]
fn admits_every_record_that_a_full_disk_has_lost() {
    for signal in ["TERM", "KILL"] {
        let disk = SmallDisk::mount();
        let (journal, filler) = (disk.0.path().join("flows.jsonl"), disk.0.path().join("filler"));
        let (pods, flag) = (TestPods::new(), format!("--journal={}", journal.display()));
        let start = || {
            let on_disk = pods.daemon().deviate(Deviation::Flag(&flag), "the disk must be small");
            on_disk.deviate(Deviation::Flag("--journal-fold=off"), "each call must need room").start().unwrap()
        };
        let daemon = start();
        pods.repeat_call(10);
        wait_for_answer("--journal", &journal, |answer| answer["flows"] == 10);
        fs::write(&filler, vec![0; 1 << 20]).unwrap_err();
        pods.repeat_call(520);
        wait_for_flows(&daemon, 530);
        let is_admitted = |answer: &Value| {
            let missing = 530 - answer["flows"].as_u64().unwrap();
            missing > 500 && answer["gaps"].to_string().contains(&format!("the journal lost {missing} records"))
        };
        wait_for_answer("--journal", &journal, is_admitted);
        daemon.signal(signal).unwrap();
        daemon.wait().unwrap();
        assert!(is_admitted(&why("--journal", &journal)));

        fs::remove_file(filler).unwrap();
        let next = start();
        for answer in [why("--journal", &journal), why("--socket", &next.path("flows.sock"))] {
            assert!(is_admitted(&answer), "{answer}");
        }
        assert_eq!(find_notices(&journal, "killed").len(), usize::from(signal == "KILL"));
    }
}
