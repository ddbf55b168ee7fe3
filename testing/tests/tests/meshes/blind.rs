//! A daemon whose cgroup mount lacks pods of its node. It sees their sockets, but not their payload.

use crate::find_call;
use crate::mesh_run::{build_unfolded, start_mesh, stop_and_read, wait_for_metric};
use crate::platforms::make_calls;
use crate::score::Score;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use tracer_harness::processes::{Daemon, Deviation};
use tracer_lab::{Mesh, MeshOptions};

const CALLS: [&str; 5] = ["http-svc", "auto-http-podip", "tcp-tcp", "undeclared-http", "n-tcp"];

#[test]
fn trap_29_an_empty_cgroup_is_loud() {
    check_blind("empty", |mesh| {
        let empty = mesh.nodes()[0].cgroup.join("empty");
        fs::create_dir(&empty).expect("a cgroup");
        empty.display().to_string()
    });
}

#[test]
#[ignore = "full: 12 s"]
fn the_cgroup_of_one_pod_is_loud() {
    let client = "shop/client".parse().expect("a pod's name");
    check_blind("one-pod", |mesh| mesh.pod(&client).expect("a pod").cgroup().display().to_string());
}

fn check_blind(title: &str, choose_mount: impl FnOnce(&Mesh) -> String) {
    let mesh = start_mesh("basic", &MeshOptions::default());
    let (mount, facts) = (choose_mount(&mesh), mesh.facts().display().to_string());
    let whole = mesh.nodes()[0].cgroup.display().to_string();
    for with_facts in [&[][..], &["--facts", &facts, "--node-name", "node-1"]] {
        for (mount, state) in [(&mount, "FAIL"), (&whole, "OK")] {
            let check = run(Path::new("."), &[&["check", "--cgroup", mount], with_facts].concat());
            let text = String::from_utf8_lossy(&check.stdout);
            assert!(text.lines().any(|line| line.split_whitespace().take(2).eq([state, "cgroup2"])), "{text}");
            assert_eq!(check.status.success(), state == "OK", "{text}");
        }
    }

    let daemon = build_unfolded(&format!("blind-{title}"), &mesh, &mesh.facts())
        .deviate(Deviation::Flag(&format!("--cgroup={mount}")), "a wrong mount is the subject")
        .start_unready()
        .expect("a daemon");
    let folder = daemon.folder.clone();
    daemon.wait_for_log("not ready yet").expect("a line");
    assert!(daemon.log().contains(&format!("WARN the cgroup mount {mount} lacks")), "{}", daemon.log());
    assert!(
        !daemon.log().contains("INFO ready") && daemon.get("/readyz").expect("an answer").starts_with("HTTP/1.1 503")
    );
    assert_eq!(wait_for_metric(&daemon, "meshtracer_cgroup_blind "), "meshtracer_cgroup_blind 1");
    let status = run(&folder, &["status", "--socket", "flows.sock"]);
    assert!(!status.status.success() && String::from_utf8_lossy(&status.stdout).contains(&mount), "{status:?}");
    let calls = make_calls(&mesh, &CALLS.map(|id| find_call(mesh.calls(), id)));
    let assert_gap = |args: &[&str]| {
        let output = run(&folder, &[args, &["-o", "json"]].concat());
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        let has_gap = answer["gaps"].as_array().expect("a list").iter().any(|gap| gap["code"] == "cgroup");
        assert!(has_gap && answer["conclusion"] != "clear", "{args:?}: {answer}");
    };
    assert_gap(&["why", "shop/client", "--socket", "flows.sock"]);
    assert_gap(&["impact", "--strict", "--facts", &facts, "--socket", "flows.sock"]);
    let (_, journal) = stop_and_read(&daemon);
    for source in [["--journal", "flows.jsonl"], ["--tape", "tape"]] {
        assert_gap(&[&["why", "shop/client"], &source[..]].concat());
        assert_gap(&[&["impact", "--strict", "--facts", &facts], &source[..]].concat());
    }
    assert_gap(&["impact", "--strict", "--facts", &facts, "--inventory", Daemon::INVENTORY]);

    let mut score = Score::new("basic", title);
    for tested in &calls {
        let record = journal.iter().find(|record| tested.has_record(record));
        score.check_not_wrong(tested, record.unwrap_or_else(|| panic!("no record of {:?}", tested.result)));
    }
    let wrong = score.into_wrong();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let blames_user = |record: &&tracer_api::Record| record.cause.as_deref() == Some("proxy-uid");
    assert_eq!(journal.iter().find(blames_user), None);
}

fn run(folder: &Path, args: &[&str]) -> Output {
    Command::new(tracer_tests::mesh_tracer()).args(args).current_dir(folder).output().expect("mesh-tracer runs")
}
