//! The same meshes on other platforms (`tracer_lab::Platform`), and on nodes that lack something. A platform must give
//! the verdicts of the plain lab, and no further record. A node that lacks something must give no wrong verdict.

use crate::mesh_run::{
    CALL_INTERVAL, MeshRun, TestedCall, build_unfolded, replay_pod, start_daemon, start_mesh, stop_and_read,
    wait_until_closed,
};
use crate::score::Score;
use crate::{assert_none_wrong, check_calls};
use serde_json::Value;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use tracer_api::Record;
use tracer_harness::processes::{Daemon, Deviation};
use tracer_lab::refusal::{BpfCommand, BpfRefusal};
use tracer_lab::{Call, CallOrigin, Mesh, MeshNode, MeshOptions, Platform, Pod};

const SIDECAR_MESHES: [&str; 3] = ["basic", "strict", "registry-only"];

/// What shows a daemon the sockets of its node.
#[derive(Clone, Copy, Debug)]
enum NodeScope {
    /// It gets only its node's part of cgroup2, as in kind.
    OwnCgroups,
    AllCgroups,
    /// It gets the addresses of its pods, so the probes ignore the cgroups.
    Addresses,
}

/// The ordinary tests replay the tape of this test.
#[test]
#[ignore = "full: 10 s"]
fn tproxy() {
    check_platform("demo", Platform::Tproxy).keep_tape("demo-tproxy");
}

#[test]
#[ignore = "full: 45 s"]
fn tproxy_in_other_meshes() {
    for mesh in SIDECAR_MESHES.into_iter().chain(["ambient"]) {
        check_platform(mesh, Platform::Tproxy);
    }
}

#[test]
fn ipv6() {
    check_platform("demo", Platform::Ipv6);
}

#[test]
#[ignore = "full: 45 s"]
fn ipv6_in_other_meshes() {
    for mesh in SIDECAR_MESHES.into_iter().chain(["unanswered"]) {
        check_platform(mesh, Platform::Ipv6);
    }
}

/// The mesh has calls of an application with the proxy's user, which must not pass for the proxy.
#[test]
fn trap_28_user_namespaces() {
    check_platform("basic", Platform::UserNamespaces);
}

/// Only the group shows such a sidecar.
#[test]
#[ignore = "full: 10 s"]
fn user_namespaces_with_tproxy() {
    check_platform("demo", Platform::UserNamespacesTproxy);
}

#[test]
fn two_nodes() {
    check_two_nodes("demo", NodeScope::OwnCgroups);
}

#[test]
fn two_nodes_that_trace_by_address() {
    check_two_nodes("demo", NodeScope::Addresses);
}

#[test]
#[ignore = "full: 70 s"]
fn two_nodes_that_trace_by_address_in_other_meshes() {
    for mesh in SIDECAR_MESHES.into_iter().chain(["ambient"]) {
        check_two_nodes(mesh, NodeScope::Addresses);
    }
}

/// A node without pods has no address and no cgroup to trace by, so its probes report every connection of the kernel.
#[test]
fn a_node_without_pods_is_ready_and_reports_no_pod_of_another_node() {
    let mesh = start_two_nodes("demo");
    let node = serde_json::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node-3"}});
    let facts = Path::new(env!("CARGO_TARGET_TMPDIR")).join("node-without-pods.yaml");
    let others = fs::read_to_string(mesh.facts()).expect("facts are text");
    fs::write(&facts, format!("{others}\n---\n{node}\n")).expect("facts can be written");
    let daemon = start_daemon(build_unfolded("node-without-pods", &mesh, &facts).env("NODE_NAME", "node-3"));
    let calls = make_calls(&mesh, mesh.calls());
    let (_, journal) = stop_and_read(&daemon);
    let strays: Vec<_> = journal.iter().filter(|record| calls.iter().any(|tested| tested.has_record(record))).collect();
    assert!(strays.is_empty(), "{strays:#?}");
}

#[test]
#[ignore = "full: 70 s"]
fn two_nodes_in_other_meshes() {
    for mesh in SIDECAR_MESHES.into_iter().chain(["unanswered", "ambient"]) {
        check_two_nodes(mesh, NodeScope::OwnCgroups);
    }
}

#[test]
#[ignore = "full: 10 s"]
fn two_nodes_that_see_each_others_cgroups() {
    check_two_nodes("demo", NodeScope::AllCgroups);
}

#[test]
fn late_address() {
    check_late_address("demo", "shop/cart-0");
}

/// The dropped SYN has no socket, and neither of its addresses is known to be on this node.
#[test]
fn late_address_with_unanswered_calls() {
    check_late_address("unanswered", "shop/client");
}

#[test]
#[ignore = "full: 25 s"]
fn late_address_in_other_meshes() {
    check_late_address("strict", "shop/nomesh");
    check_late_address("ambient", "amb/open-0");
}

#[test]
fn no_cgroup2() {
    check_without_cgroup2("basic");
}

#[test]
#[ignore = "full: 50 s"]
fn no_cgroup2_in_other_meshes() {
    for mesh in ["demo", "strict", "registry-only", "unanswered", "ambient"] {
        check_without_cgroup2(mesh);
    }
}

/// Linux 5.15 has no drop reasons. A dropped call then looks like any unanswered call.
#[test]
fn hooks_of_linux_5_15() {
    let mut log = String::new();
    let run = MeshRun::on("unanswered", "unanswered-5.15", Platform::Plain, |builder| {
        let command = BpfCommand::LoadPrograms(&["kfree_skb"]);
        let daemon = BpfRefusal { command, errno: libc::EINVAL }.during(|| start_daemon(builder));
        log = daemon.log();
        daemon
    });
    for missing in ["kfree_skb is not attached", "not reported: dropped packets"] {
        assert!(log.contains(missing), "{missing}: {log}");
    }
    let mut score = Score::new("unanswered", "the hooks of Linux 5.15");
    for tested in &run.calls {
        let record = run.record_of(tested);
        if tested.call.truth.reason == "dropped" {
            let verdict = record.map(|record| (&*record.class, record.reason.as_deref()));
            assert_eq!(verdict, Some(("rejected", Some("abandoned"))), "{record:?}");
        } else {
            score.check(tested, record);
        }
    }
    assert_none_wrong([score], &run);
    assert_eq!(run.unexpected_records().len(), 0, "{:#?}", run.unexpected_records());
}

fn check_platform(mesh: &str, platform: Platform) -> MeshRun {
    let title = format!("{mesh}-{platform:?}");
    let run = MeshRun::on(mesh, &title, platform, start_daemon);
    check_calls(&title, &run);
    run
}

/// Without cgroup2, the probes see no payload. A verdict that needs the payload must be undetermined.
fn check_without_cgroup2(mesh: &str) {
    let run = MeshRun::on(mesh, &format!("{mesh}-no-cgroup2"), Platform::Plain, |builder| {
        let daemon = start_daemon(builder.deviate(Deviation::Flag("--cgroup=/proc"), "the node has no cgroup2"));
        assert!(daemon.log().contains("/proc is not a cgroup2 file system"), "{}", daemon.log());
        daemon
    });
    let mut score = Score::new(mesh, "without cgroup2");
    for tested in &run.calls {
        let record = run.record_of(tested).unwrap_or_else(|| panic!("no record of {:?}", tested.result));
        score.check_not_wrong(tested, record);
        let has_reason = record.evidence.iter().any(|seen| seen.says.starts_with("this node reads no first bytes"));
        assert_eq!(has_reason, record.class == "undetermined", "{record:?}");
    }
    let mut source = Score::new(mesh, "the source alone, without cgroup2");
    for pod in &run.pods {
        let records = replay_pod(&run.tape, pod, &run.pods);
        for tested in run.calls.iter().filter(|tested| tested.is_from(pod)) {
            let record = records.iter().find(|record| tested.has_record(record));
            source.check_not_wrong(tested, record.unwrap_or_else(|| panic!("no record of {:?}", tested.result)));
        }
    }
    assert_none_wrong([score, source], &run);
}

/// Runs a daemon for each node.
fn check_two_nodes(name: &str, scope: NodeScope) {
    let mesh = start_two_nodes(name);
    let start = |node| start_on_node(&format!("{name}-{scope:?}"), &mesh, node, &mesh.facts(), scope);
    let daemons: Vec<Daemon> = mesh.nodes().iter().map(start).collect();
    let calls = make_calls(&mesh, mesh.calls());
    let journals: Vec<Vec<Record>> = daemons.into_iter().map(|daemon| stop_and_read(&daemon).1).collect();
    let all: Vec<&Record> = journals.iter().flatten().collect();
    let mut wrong = Vec::new();
    for (node, journal) in mesh.nodes().iter().zip(&journals) {
        wrong.extend(check_sources(&mesh, node, &calls, journal));
        wrong.extend(check_destinations(&mesh, node, &calls, journal, &all));
    }
    assert!(all.iter().any(|record| record.reporter == "destination"), "no call went from one node to the other");
    assert!(wrong.is_empty(), "{name}: {} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

/// The pod `late` makes all its calls before the facts have its address. Only its own node has a daemon.
fn check_late_address(name: &str, late: &str) {
    let mesh = start_two_nodes(name);
    let pod = mesh.pod(&late.parse().expect("a pod's name")).expect("a pod of the mesh");
    let node = mesh.nodes().iter().find(|node| node.name == pod.node()).expect("the pod's node");
    let reported = fs::read_to_string(mesh.facts()).expect("facts are text");
    let facts = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("late-{name}.yaml"));
    fs::write(&facts, without_address(&reported, pod)).expect("facts can be written");
    let daemon = start_on_node(&format!("{name}-late"), &mesh, node, &facts, NodeScope::OwnCgroups);
    let own = mesh.calls().iter().filter(|call| call.from == CallOrigin::Pod(pod.name().clone()));
    // The daemon waits ten seconds for an address, and a stall would take most of this time.
    let own = own.filter(|call| call.truth.reason != "server-first-stall");
    let calls = make_calls(&mesh, &own.cloned().collect::<Vec<_>>());
    fs::write(&facts, reported).and_then(|()| fs::rename(&facts, daemon.path(Daemon::FACTS))).expect("new facts");
    daemon.wait_for_log("facts changed").expect("a line");
    let (_, journal) = stop_and_read(&daemon);
    let wrong = check_sources(&mesh, node, &calls, &journal);
    assert!(!calls.is_empty() && wrong.is_empty(), "{name}: {} wrong:\n{}", wrong.len(), wrong.join("\n"));
    let strays: Vec<_> = journal.iter().filter(|record| record.reporter != "source").collect();
    assert!(strays.is_empty(), "{strays:#?}");
}

/// Returns the facts as they are before the kubelet has reported the pod's address. Each object is one line of JSON.
fn without_address(facts: &str, pod: &Pod) -> String {
    let edit = |mut object: Value| {
        if object["metadata"]["uid"] == pod.uid() {
            object["status"] = serde_json::json!({"phase": "Pending"});
        }
        if let Some(endpoints) = object.get_mut("endpoints").and_then(Value::as_array_mut) {
            endpoints.retain(|endpoint| endpoint["addresses"][0] != pod.ip().to_string());
        }
        object.to_string()
    };
    let lines = facts.lines().map(|line| serde_json::from_str(line).map_or_else(|_| line.to_owned(), edit));
    lines.collect::<Vec<_>>().join("\n")
}

fn start_two_nodes(name: &str) -> Mesh {
    let options = MeshOptions { platform: Platform::TwoNodes, ..MeshOptions::default() };
    start_mesh(name, &options)
}

fn start_on_node(title: &str, mesh: &Mesh, node: &MeshNode, facts: &Path, scope: NodeScope) -> Daemon {
    let own_pods = mesh.pods().iter().filter(|pod| pod.node() == node.name);
    let ranges: Vec<String> = own_pods.map(|pod| format!("--pod-cidr={}/32", pod.ip())).collect();
    let builder = build_unfolded(&format!("{title}-{}", node.name), mesh, facts).env("NODE_NAME", &node.name);
    start_daemon(match scope {
        NodeScope::OwnCgroups => builder.node_cgroup(&node.cgroup),
        NodeScope::AllCgroups => builder,
        NodeScope::Addresses => builder.args(&ranges.iter().map(String::as_str).collect::<Vec<_>>()),
    })
}

pub(crate) fn make_calls(mesh: &Mesh, calls: &[Call]) -> Vec<TestedCall> {
    let results = mesh.call_in_turn(calls, CALL_INTERVAL).unwrap_or_else(|error| panic!("{error:#}"));
    wait_until_closed(mesh, &results);
    calls.iter().cloned().zip(results).map(|(call, result)| TestedCall { call, result }).collect()
}

fn is_on(mesh: &Mesh, node: &MeshNode, ip: IpAddr) -> bool {
    mesh.pods().iter().any(|pod| pod.ip() == ip && pod.node() == node.name)
}

/// Checks that the node reports each call of its own clients with the right pod and verdict, and no other client.
fn check_sources(mesh: &Mesh, node: &MeshNode, calls: &[TestedCall], journal: &[Record]) -> Vec<String> {
    let mut score = Score::new(&node.name, "as the source");
    let mut wrong = Vec::new();
    let own: Vec<_> =
        calls.iter().filter(|tested| tested.result.local.is_some_and(|local| is_on(mesh, node, local.ip()))).collect();
    let records: Vec<_> = journal.iter().filter(|record| record.reporter == "source").collect();
    for tested in &own {
        let record = records.iter().copied().find(|record| tested.has_record(record));
        match record {
            // The source's kernel cannot show a refusal inside a tunnel (see the module `ambient`).
            Some(record) if record.client.mesh == "ambient" && tested.call.truth.reason == "app-not-listening" => {
                score.check_not_wrong(tested, record);
            }
            record => score.check(tested, record),
        }
        if let (CallOrigin::Pod(name), Some(record)) = (&tested.call.from, record)
            && record.client.pod.as_deref() != Some(name.pod())
        {
            wrong.push(format!("{}: not from {name}: {record:?}", tested.call.id));
        }
    }
    let strays = records.iter().filter(|record| !own.iter().any(|tested| tested.has_record(record)));
    wrong.extend(strays.map(|record| format!("{} has no such client: {record:?}", node.name)));
    println!("{score}");
    wrong.extend(score.into_wrong());
    wrong
}

/// Checks that each record of the node as a destination is about a call from the other node to one of its own pods.
/// `all` has the records of both nodes.
fn check_destinations(
    mesh: &Mesh,
    node: &MeshNode,
    calls: &[TestedCall],
    journal: &[Record],
    all: &[&Record],
) -> Vec<String> {
    let mut score = Score::new(&node.name, "as the destination");
    let mut wrong = Vec::new();
    for record in journal.iter().filter(|record| record.reporter == "destination") {
        let is_source = |other: &&&Record| other.reporter == "source" && other.handshake == record.handshake;
        let source = all.iter().find(is_source).filter(|_| record.handshake.is_some());
        let same_connection = source.and_then(|source| calls.iter().find(|tested| tested.has_record(source)));
        // A refused SYN, a call in a tunnel and a proxy's retry have no handshake in common with the source's record.
        let may_be_call = |tested: &TestedCall| {
            let reason = &tested.call.truth.reason;
            tested.result.local.is_some_and(|local| local.ip() == record.client.ip)
                && (record.reason.as_deref() == Some(reason)
                    || record.candidates.iter().any(|open| open.reason == *reason))
        };
        match same_connection {
            _ if !is_on(mesh, node, record.server.ip) || is_on(mesh, node, record.client.ip) => {
                wrong.push(format!("{} is not the destination alone: {record:?}", node.name));
            }
            Some(tested) if record.scope != "failure" => score.check_at_destination(tested, record),
            _ if calls.iter().any(may_be_call) => {}
            _ => wrong.push(format!("no call has this verdict: {record:?}")),
        }
    }
    println!("{score}");
    wrong.extend(score.into_wrong());
    wrong
}
