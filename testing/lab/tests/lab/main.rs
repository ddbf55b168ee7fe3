//! Tests of whole meshes. They check that each call in a mesh's `calls.jsonl` has the result that is recorded for it.
//! They also check that a program started in a pod runs in the pod's network namespace and cgroup.
//!
//! The tests need root, Envoy (`cargo xtask setup`), `ip` and `iptables`, and fail without them.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod confinement;
mod teardown;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tracer_lab::{Call, CallEnding, CallResult, ClientProtocol, Mesh, MeshOptions, Pod, PodName};

fn start_mesh(name: &str) -> Mesh {
    Mesh::up(name, &mesh_options()).unwrap()
}

fn mesh_options() -> MeshOptions {
    MeshOptions { program: Some(PathBuf::from(env!("CARGO_BIN_EXE_tracer-lab"))), ..MeshOptions::default() }
}

fn check_recorded_calls(name: &str) {
    let mesh = start_mesh(name);
    let results = mesh.call_in_turn(mesh.calls(), Duration::from_millis(60)).unwrap();
    // The lab has two ways to detect that a call reached a server. Each request contains a unique number, which the
    // server reports to the lab. And some servers send a greeting with their pod's name, which the client reports. If
    // client and server both send nothing, neither way works, so the test skips the call.
    let is_silent = |call: &Call, result: &CallResult| {
        call.request.send == ClientProtocol::None && result.ending == CallEnding::TimedOut && result.connected.is_some()
    };
    let pairs = mesh.calls().iter().zip(&results).filter(|(call, result)| !is_silent(call, result));
    let unexpected: Vec<_> = pairs.filter(|(call, result)| result.accepted() != call.truth.accepted).collect();
    assert!(unexpected.is_empty(), "{unexpected:#?}");
}

#[test]
fn demo_calls_end_as_recorded() {
    check_recorded_calls("demo");
}

#[test]
fn basic_calls_end_as_recorded() {
    check_recorded_calls("basic");
}

#[test]
fn strict_calls_end_as_recorded() {
    check_recorded_calls("strict");
}

#[test]
fn registry_only_calls_end_as_recorded() {
    check_recorded_calls("registry-only");
}

#[test]
fn ambient_calls_end_as_recorded() {
    check_recorded_calls("ambient");
}

#[test]
fn unanswered_calls_end_as_recorded() {
    check_recorded_calls("unanswered");
}

#[test]
fn waypoint_calls_end_as_recorded() {
    check_recorded_calls("waypoint");
}

#[test]
fn client_reports_how_a_call_ended() {
    let mesh = start_mesh("basic");
    let call = |id: &str| mesh.call(call_named(&mesh, id)).unwrap();

    let answered = call("http-svc-503");
    assert_eq!((answered.ending, answered.status), (CallEnding::Answered, Some(503)));
    assert_eq!(call("n-to-n-off").ending, CallEnding::Refused);
    assert_eq!(call("n-gone-unreach").ending, CallEnding::Unreachable);
    assert_eq!(call("http-own-tls").ending, CallEnding::Reset);
    assert_eq!(call("tcp-off").ending, CallEnding::Eof);

    let mut gone = call_named(&mesh, "n-gone-drop").clone();
    gone.request.connect_timeout_ms = Some(50);
    let gone = mesh.call(&gone).unwrap();
    assert_eq!((gone.ending, gone.connected), (CallEnding::TimedOut, None));
    let local = gone.local.expect("the local address is known even if the connect failed");
    assert_ne!(local.port(), 0);
}

#[test]
fn strict_port_sends_an_alert_to_a_client_without_certificate() {
    let mesh = start_mesh("strict");
    let result = mesh.call(call_named(&mesh, "n-owntls-auto")).unwrap();
    assert_eq!(result.ending, CallEnding::Failed("received fatal alert: CertificateRequired".to_owned()));
    assert!(result.bytes_received > 700, "the received bytes include the proxy's ServerHello: {result}");
}

#[test]
fn fifty_parallel_calls_have_different_ports() {
    let mesh = Mesh::up("basic", &MeshOptions { concurrency: 4, ..mesh_options() }).unwrap();
    let calls = vec![call_named(&mesh, "tcp-tcp").clone(); 50];
    let results = mesh.call_all(&calls, Duration::ZERO).unwrap();
    let ports: BTreeSet<_> = results.iter().map(|result| result.local.unwrap().port()).collect();
    assert_eq!(ports.len(), 50);
    assert!(results.iter().all(|result| result.receivers == [PodName::new("data", "db-0")]), "{results:#?}");
}

#[test]
fn makes_a_thousand_calls_at_500_per_second() {
    let mesh = start_mesh("basic");
    let ids = ["tcp-tcp", "auto-tcp", "auto-http-podip", "undeclared-tcp", "n-tcp"];
    let mut calls: Vec<_> = ids.iter().cycle().take(1000).map(|id| call_named(&mesh, id).clone()).collect();
    // The proxies may need longer than the calls take to start.
    for call in &mut calls {
        call.request.timeout_ms = 60_000;
    }
    mesh.prioritize(&calls).unwrap();
    // A busy machine can delay the first of these calls, but not move the last one forward.
    let before = mesh.call_all(&calls[..1], Duration::ZERO).unwrap()[0].started;
    let results = mesh.call_all(&calls, Duration::from_millis(2)).unwrap();
    let lost: Vec<_> = calls.iter().zip(&results).filter(|(_, result)| !result.accepted()).collect();
    assert!(lost.is_empty(), "{lost:#?}");
    let took = results[999].started - before;
    assert!(took > 1_900_000_000, "a thousand calls began in only {took} ns");
}

fn call_named<'a>(mesh: &'a Mesh, id: &str) -> &'a Call {
    mesh.calls().iter().find(|call| call.id == id).unwrap_or_else(|| panic!("no call {id}"))
}

#[test]
fn runs_a_program_in_the_pods_network_namespace_and_cgroup() {
    let mesh = start_mesh("basic");
    for pod in mesh.pods() {
        assert_eq!(run_in_pod(pod, 2000, &["readlink", "/proc/self/ns/net"]), format!("net:[{}]", pod.netns_inode()));
        let cgroup = run_in_pod(pod, 2000, &["cat", "/proc/self/cgroup"]);
        let unified = cgroup.lines().find_map(|line| line.strip_prefix("0::")).unwrap();
        assert!(pod.cgroup().ends_with(unified.trim_start_matches('/')), "{unified}");
        assert!(unified.ends_with(&format!("/kubepods/pod{}", pod.uid())), "{unified}");
        assert_eq!(run_in_pod(pod, 2000, &["id", "-u"]), "2000");
        assert_eq!(run_in_pod(pod, 2000, &["id", "-G"]), "2000");
    }
}

#[test]
fn finds_a_pod_of_a_running_mesh() {
    let mesh = start_mesh("basic");
    let pod = &mesh.pods()[0];
    let found = Pod::find(pod.name(), Some(mesh.run())).unwrap();
    assert_eq!((found.netns_inode(), found.ip()), (pod.netns_inode(), pod.ip()));
    let missing = Pod::find(&"shop/missing".parse().unwrap(), None).unwrap_err();
    assert_eq!(missing.to_string(), "no running mesh has a pod shop/missing; start one with `tracer-lab up NAME`");
}

#[test]
fn sidecars_run_as_the_uid_that_is_not_captured() {
    let mesh = start_mesh("basic");
    let sidecars = mesh.pods().iter().filter(|pod| pod.has_sidecar());
    let owners: Vec<_> = sidecars.map(|pod| (pod.name().to_string(), envoy_owner(pod))).collect();
    assert_eq!(owners.len(), 7);
    assert!(owners.iter().all(|(_, owner)| owner.as_deref() == Some("1337")), "{owners:?}");
}

#[test]
fn does_not_change_the_machines_network() {
    let forwarding = || fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap();
    let before = forwarding();
    let mesh = start_mesh("basic");
    assert_eq!(forwarding(), before);
    assert_eq!(teardown::find_remains(mesh.run()).links, Vec::<String>::new());
    let rules = Command::new("iptables-save").output().unwrap().stdout;
    let rules = String::from_utf8(rules).unwrap();
    assert!(!rules.contains("ISTIO_") && !rules.contains("10.96.0.10"), "{rules}");
}

fn run_in_pod(pod: &Pod, uid: u32, command: &[&str]) -> String {
    let output = pod.command(uid, command[0]).args(&command[1..]).output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn envoy_owner(pod: &Pod) -> Option<String> {
    let members = fs::read_to_string(pod.cgroup().join("cgroup.procs")).unwrap();
    members.lines().find_map(|pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        (field("Name:") == Some("envoy")).then(|| field("Uid:").unwrap_or_default().to_owned())
    })
}
