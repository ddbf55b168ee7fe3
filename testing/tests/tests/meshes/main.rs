//! Runs the meshes of `tracer-lab`, with a real kernel, real Envoys and a stand-in for ztunnel. Every call in the
//! `calls.jsonl` of a mesh must get its expected verdict.
//!
//! `check_mesh` runs a mesh with a daemon that sees both endpoints of each call, and checks the daemon's journal.
//! Afterwards, it replays the daemon's tape once for each pod, as if this pod were alone on its node. These replays
//! show the verdicts of a daemon that sees only the source, or only the destination.
//!
//! Needs root, Envoy and the program `tracer-lab` (`cargo build -p tracer-lab`), and fails without them. With
//! `MESH_TRACER_KEEP_TAPES=1`, the new tapes replace the tapes in `testing/data/tapes`, which other tests replay. All
//! meshes then have the same addresses, so add `-- --test-threads=1`.

mod ambient;
mod blind;
mod destination;
mod grpc;
mod score;
#[expect(dead_code, reason = "the tests of `explain` use the rest")]
#[path = "../../../../tracer-cli/tests/commands/explain/kubectl_simulator.rs"]
mod kubectl_simulator;
mod mesh_run;
mod platforms;
mod replies;
mod silence;
mod socket_balancer;
mod start;
mod waypoint;

use kubectl_simulator::ClusterObjects;
use mesh_run::{MeshRun, is_refused_in_tunnel, replay_pod};
use score::Score;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tracer_api::Record;
use tracer_harness::processes::poll;
use tracer_lab::prometheus::Prometheus;
use tracer_lab::{Call, Mesh, MeshOptions};

#[test]
fn demo() {
    check_mesh("demo");
}

#[test]
fn basic() {
    check_mesh("basic");
}

#[test]
fn strict() {
    check_mesh("strict");
}

#[test]
fn registry_only() {
    check_mesh("registry-only");
}

/// Calls to addresses without a pod, to ports without a listener, and to deleted pods.
#[test]
fn unanswered() {
    check_mesh("unanswered");
}

#[test]
fn verdicts_without_first_bytes_are_right_or_undetermined() {
    let run = MeshRun::without_first_bytes("strict");
    let mut both = Score::new("strict", "both ends, without first bytes");
    let mut source = Score::new("strict", "the source alone, without first bytes");
    for tested in &run.calls {
        let record = run.record_of(tested).unwrap_or_else(|| panic!("no record of {:?}", tested.result));
        both.check_not_wrong(tested, record);
    }
    for pod in &run.pods {
        let records = replay_pod(&run.tape, pod, &run.pods);
        for tested in run.calls.iter().filter(|tested| tested.is_from(pod)) {
            let record = records.iter().find(|record| tested.has_record(record));
            source.check_not_wrong(tested, record.unwrap_or_else(|| panic!("no record of {:?}", tested.result)));
        }
    }
    assert_none_wrong([both, source], &run);
}

/// The daemon's facts are stale: they lack port 6379 of the headless Service. These facts predict that the client's
/// proxy sends plaintext. The real proxy knows the port, and uses mutual TLS.
#[test]
fn reports_stale_facts_that_contradict_the_kernel() {
    let before =
        |facts: &str| facts.replace("port: 6379", "port: 6378").replace("targetPort: 6379", "targetPort: 6378");
    let metric = "meshtracer_contradictions_total{";
    let (record, counted) = MeshRun::with_stale_facts("demo", "redis-replica", before, metric);
    let verdict = (&*record.class, record.reason.as_deref());
    assert_eq!(verdict, ("undetermined", Some("facts-contradict-evidence")), "{record:?}");
    let expected: Vec<_> = record.candidates.iter().map(|open| &*open.reason).collect();
    assert_eq!(expected, ["plaintext-to-strict"], "the outcome that the facts predict");
    let seen = record.evidence.iter().find(|seen| seen.kind == "first-bytes" && seen.leg == "upstream");
    let seen = seen.unwrap_or_else(|| panic!("what the kernel showed is not in {record:?}"));
    assert_eq!(seen.says, "mesh mTLS, SNI outbound_.6379_._.redis.data.svc.cluster.local");
    assert_eq!(counted, r#"meshtracer_contradictions_total{reason="plaintext-to-strict"} 1"#);
}

/// A real Prometheus scrapes the daemon, and answers a query like those of a dashboard. The answer must show the
/// rejected call from the pod `prometheus-0`. Despite its name, this pod is only a client in the mesh `demo`, and has
/// nothing to do with the real Prometheus.
#[test]
fn a_real_prometheus_shows_a_rejected_call_with_its_cause() {
    let query = "sum by (source_workload, destination_workload, reason, cause) (meshtracer_flow_rejections_total)";
    let rejected = MeshRun::inspect("demo", "prometheus", &["prometheus-plain"], |daemon| {
        let prometheus =
            Prometheus::start("mesh-tracer", daemon.listen, None, &daemon.folder).expect("Prometheus runs");
        prometheus.wait_for_result(query).expect("Prometheus has scraped a rejection")
    });
    let [one] = &rejected[..] else { panic!("{rejected:?}") };
    let labels = ["source_workload", "destination_workload", "reason", "cause"].map(|label| &one["metric"][label]);
    assert_eq!(labels, ["prometheus", "es", "plaintext-to-strict", "source-not-in-mesh"], "{one}");
    assert_eq!(one["value"][1], "1", "{one}");
}

/// An answer of `why` lists rejected calls, and commands that repair them. If a user runs all these commands, every
/// listed call must be repaired, and no object may be created twice.
#[test]
fn all_commands_of_why_together_repair_its_calls() {
    const CALLS: [&str; 3] = ["prometheus-plain", "prometheus-http-named", "es-transport"];
    let why = MeshRun::inspect("demo", "why", &CALLS, |daemon| {
        let ask = || {
            let mut why = daemon.client(&["why", "search/es", "-o", "json"]);
            serde_json::from_slice::<Value>(&why.output().expect("mesh-tracer runs").stdout).expect("an answer")
        };
        // The daemon reports each verdict a moment after the call, so repeat `why` until its answer has all calls.
        let is_complete =
            |why: &Value| why["troubles"].as_array().is_some_and(|troubles| troubles.len() == CALLS.len());
        let answer = poll(|| Some(ask()).filter(is_complete)).expect("each call has its cause");
        // Only the daemon's facts distinguish an idle workload from a wrong name.
        let since = answer["covered_since"].as_str().expect("a time");
        for (name, gap) in [("data/etcd", None), ("data/ectd", Some("unknown-name"))] {
            let mut why = daemon.client(&["why", name, "--since", since, "-o", "json"]);
            let idle: Value =
                serde_json::from_slice(&why.output().expect("mesh-tracer runs").stdout).expect("an answer");
            // The kernel skips a hook now and then, whatever the test does.
            let mut codes = idle["gaps"].as_array().expect("a list").iter().filter_map(|gap| gap["code"].as_str());
            assert_eq!(codes.find(|code| *code != "hook-off"), gap, "{idle}");
        }
        answer
    });
    let mut commands: Vec<&str> = Vec::new();
    for trouble in why["troubles"].as_array().into_iter().flatten() {
        let new: Vec<&str> = trouble["commands"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        assert!(!new.is_empty() && trouble["patched"]["class"] != "rejected", "{trouble}");
        commands.retain(|command| !new.contains(command));
        commands.extend(new);
    }
    let mesh = Path::new(env!("CARGO_MANIFEST_DIR")).join("../lab/meshes/demo");
    let read = |name: &str| fs::read_to_string(mesh.join(name)).expect("the demo is there");
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        fs::write(&path, text).expect("a file");
        path
    };
    // `ClusterObjects::run` simulates the commands, and fails if they create an object twice.
    let facts = file("cluster.json", &ClusterObjects::parse(&read("cluster.yaml")).run(&commands).to_json());
    let calls = read("calls.jsonl");
    let asked = calls.lines().filter(|line| CALLS.iter().any(|id| line.contains(&format!("{id:?}"))));
    let questions = file("calls.jsonl", &asked.collect::<Vec<_>>().join("\n"));
    let mut explain = Command::new(tracer_tests::mesh_tracer());
    explain.args(["explain", "-o", "json", "--facts"]).arg(facts).arg("--batch").arg(questions);
    let answers = String::from_utf8(explain.output().expect("mesh-tracer runs").stdout).expect("answers are text");
    assert_eq!(answers.lines().count(), CALLS.len());
    for answer in answers.lines() {
        assert!(!answer.contains(r#""class":"rejected""#), "{commands:#?}\n{answer}");
    }
}

/// The iptables target REDIRECT sends an application's connections to its sidecar. In about one of ten connections,
/// REDIRECT also changes the source port (trap 13 in `docs/kernel.md`).
#[test]
fn trap_13_joins_captured_connections_with_changed_ports() {
    let ids = ["tcp-tcp", "auto-tcp", "auto-http-podip", "undeclared-tcp", "undeclared-http"];
    let choose = |mesh: &Mesh| {
        let mut chosen: Vec<_> = ids.iter().map(|id| find_call(mesh.calls(), id)).collect();
        // A client that gives up causes a second record, of a failure, which has no capture.
        for call in &mut chosen {
            call.request.timeout_ms = 60_000;
        }
        chosen.into_iter().cycle().take(25).collect()
    };
    let run = MeshRun::in_rounds("basic", "trap-13", 80, choose);
    let leg =
        |record: &Record, kind: &str| record.legs.iter().find(|leg| leg.kind == kind).map(|leg| leg.client.clone());
    let mut moved = 0;
    for tested in &run.calls {
        let record = run.record_of(tested).unwrap_or_else(|| panic!("no record of {:?}", tested.result));
        let capture = leg(record, "capture").unwrap_or_else(|| panic!("not joined to its capture: {record:?}"));
        moved += usize::from(leg(record, "app") != Some(capture));
    }
    println!("{} joined; NAT had changed the port of {moved}", run.calls.len());
    assert!(moved > 0, "NAT changed no port: this run proves nothing");
}

#[test]
fn fifty_concurrent_calls_are_right_or_undetermined() {
    let opts = MeshOptions { concurrency: 4, ..MeshOptions::default() };
    let choose = |mesh: &Mesh| vec![find_call(mesh.calls(), "tcp-tcp"); 50];
    let run = MeshRun::with("strict", "fifty-at-once", &opts, Duration::ZERO, choose);
    let mut score = Score::new("strict", "fifty at once");
    for tested in &run.calls {
        let record = run.record_of(tested).unwrap_or_else(|| panic!("no record of {:?}", tested.result));
        score.check_not_wrong(tested, record);
    }
    assert_none_wrong([score], &run);
}

fn find_call(calls: &[Call], id: &str) -> Call {
    calls.iter().find(|call| call.id == id).unwrap_or_else(|| panic!("no call {id}")).clone()
}

fn check_mesh(mesh: &str) {
    check_run(mesh, &MeshRun::with_all_calls(mesh));
}

/// Checks the verdicts of a run with all usual calls of a mesh.
fn check_run(mesh: &str, run: &MeshRun) {
    run.keep_tape(mesh);
    check_calls(mesh, run);
}

/// Checks the verdicts of all calls in a run.
fn check_calls(title: &str, run: &MeshRun) {
    let mut both = Score::new(title, "both ends");
    let mut source = Score::new(title, "the source alone");
    let mut destination = Score::new(title, "the destination alone");
    for tested in &run.calls {
        both.check(tested, run.record_of(tested));
    }
    for pod in &run.pods {
        let records = replay_pod(&run.tape, pod, &run.pods);
        for tested in run.calls.iter().filter(|tested| tested.is_from(pod)) {
            match records.iter().find(|record| tested.has_record(record)) {
                // The destination's application refused a call that came through a tunnel. The source's kernel cannot
                // show this refusal. The test `source_cannot_distinguish_a_refusal_in_a_tunnel_from_a_close`
                // demonstrates why.
                Some(record) if run.record_of(tested).is_some_and(is_refused_in_tunnel) => {
                    source.check_not_wrong(tested, record);
                }
                record => source.check(tested, record),
            }
        }
        for tested in run.calls.iter().filter(|tested| !tested.is_from(pod)) {
            let Some(handshake) = run.handshake_of(tested) else { continue };
            for record in records.iter().filter(|record| record.handshake.as_deref() == Some(handshake)) {
                destination.check_at_destination(tested, record);
            }
        }
    }
    destination.count_unseen(&run.calls);
    assert_none_wrong([both, source, destination], run);
    let strays = run.unexpected_records();
    assert!(strays.is_empty(), "no call made these connections: {strays:#?}");
}

fn assert_none_wrong<const N: usize>(scores: [Score; N], run: &MeshRun) {
    for score in &scores {
        println!("{score}");
    }
    let wrong: Vec<_> = scores.into_iter().flat_map(Score::into_wrong).collect();
    let (count, tape) = (wrong.len(), run.tape.display());
    assert!(wrong.is_empty(), "{count} wrong, on the tape {tape}:\n{}", wrong.join("\n"));
}
