//! Tests that a socket's cgroup decides which node traces it, and the properties that identify a sidecar in the mode
//! TPROXY.

use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;

use tracer_common::cgroup_scope;
use tracer_engine::socket::{SocketChange, SocketEvent, Transparency};
use tracer_probes::{NodeCgroups, ProbeConfig};

use crate::coverage::TestCgroup;
use crate::dialogue::stay_silent;
use crate::full_maps::fill_lru_map;
use crate::harness::{Namespace, Trace, address, set_option, sh, tcp4};

const UID: &str = "7d6f2a3c-0f1e-4c67-9b1d-2c8e5a7f9b10";

/// Connects from a process in this cgroup. Nothing listens, so the kernel also drops the SYN.
fn connect_from(namespace: &Namespace, cgroup: &TestCgroup, ip: &str, port: u16) {
    let procs = cgroup.0.join("cgroup.procs");
    let script = format!("echo $$ > {} && ! (exec 3<>/dev/tcp/{ip}/{port}) 2>/dev/null", procs.display());
    namespace.run(move || assert!(Command::new("bash").args(["-ec", &script]).status().expect("bash").success()));
}

/// Returns a namespace in which the source address of every connection to 10.9.0.0/16 is 10.8.0.1.
fn routed_namespace() -> Namespace {
    let namespace = Namespace::new();
    namespace.run(|| sh("ip address add 10.8.0.1/32 dev lo && ip route add local 10.9.0.0/16 dev lo src 10.8.0.1"));
    namespace
}

/// Traces a node that has only its own cgroups mounted. This process is outside of them, so the listener is like one on
/// another node.
fn trace_callers(node: &TestCgroup) -> (Namespace, Trace, TcpListener) {
    let config = ProbeConfig {
        cgroup2: Some(node.0.clone()),
        node_cgroups: NodeCgroups::find(Some(&node.0), |uid| uid == UID),
        scope: vec!["10.9.1.0/24".parse().expect("a range")],
        ..ProbeConfig::default()
    };
    let namespace = routed_namespace();
    let trace = Trace::with(&namespace, &config);
    let listener = namespace.run(|| TcpListener::bind("10.9.1.1:80").expect("a listener"));
    (namespace, trace, listener)
}

/// Sends a line from each cgroup to the listener of `trace_callers`.
fn call_from(namespace: &Namespace, cgroups: &[TestCgroup]) {
    let call =
        |own: &TestCgroup| format!("echo $$ > {}/cgroup.procs; echo hello >/dev/tcp/10.9.1.1/80", own.0.display());
    let script = cgroups.iter().map(call).collect::<Vec<_>>().join("\n");
    namespace.run(move || assert!(Command::new("bash").args(["-ec", &script]).status().expect("bash").success()));
}

fn remote_ports(events: &[SocketEvent]) -> Vec<u16> {
    events.iter().map(|event| event.socket.remote.port).collect()
}

#[tokio::test]
async fn trap_25_the_cgroup_decides_which_node_traces_a_socket() {
    let (node, other_node) = (TestCgroup::new("node"), TestCgroup::new("other-node"));
    let (kubelet, kubepods) = (node.create_child("kubelet"), node.create_child("kubepods"));
    let pod = kubepods.create_child(&format!("pod{UID}"));
    let container = pod.create_child("5f1c");
    let config = ProbeConfig {
        node_cgroups: NodeCgroups::find(Some(&node.0), |uid| uid == UID),
        scope: vec!["10.9.1.0/24".parse().expect("a range")],
        ..ProbeConfig::default()
    };
    let (namespace, other_namespace) = (routed_namespace(), routed_namespace());
    let mut trace = Trace::with(&namespace, &config);
    // Of these, only the first two are traced: a pod with any address, and the node itself with the address of a pod.
    connect_from(&namespace, &container, "10.9.2.1", 1);
    connect_from(&namespace, &kubelet, "10.9.1.1", 2);
    connect_from(&namespace, &kubelet, "10.9.2.1", 3);
    connect_from(&namespace, &container, "127.0.0.2", 4);
    connect_from(&namespace, &container, "10.8.0.1", 5);
    connect_from(&other_namespace, &other_node, "10.9.1.1", 6);
    connect_from(&namespace, &container, "10.9.2.1", 7);
    trace.wait_for("the last connect", |events| remote_ports(events).contains(&7)).await;
    trace.detach();
    assert_eq!((remote_ports(&trace.events), remote_ports(&trace.events_elsewhere)), (vec![1, 2, 7], Vec::new()));
    let dropped: Vec<u16> = trace.dropped.iter().map(|dropped| dropped.destination.port).collect();
    assert_eq!(dropped, [1, 2, 7]);
    let counts = trace.probes.take_drop_counts(trace.dropped[0].at).expect("counts");
    assert_eq!(counts.iter().map(|count| count.count).sum::<u64>(), 3, "also the other node's drop: {counts:?}");
}

#[tokio::test]
async fn a_full_map_of_namespaces_still_separates_the_drops_of_two_nodes() {
    let (node, other_node) = (TestCgroup::new("full-node"), TestCgroup::new("other-full-node"));
    let kubepods = node.create_child("kubepods");
    let pod = kubepods.create_child(&format!("pod{UID}"));
    let node_cgroups = NodeCgroups::find(Some(&node.0), |uid| uid == UID);
    let scope = vec!["10.9.7.0/24".parse().expect("a range")];
    let (namespace, other_namespace) = (routed_namespace(), routed_namespace());
    let mut trace = Trace::with(&namespace, &ProbeConfig { node_cgroups, scope, ..ProbeConfig::default() });
    fill_lru_map([10, 9, 7, 0], "NAMESPACES", |number| !u64::from(number), cgroup_scope::OTHER_NODE);
    connect_from(&other_namespace, &other_node, "10.9.7.1", 1);
    connect_from(&namespace, &pod, "10.9.7.1", 2);
    trace.wait_for_ends(0, 1).await;
    trace.detach();
    assert_eq!((remote_ports(&trace.events), trace.dropped.len()), (vec![2], 1));
    let counts = trace.probes.take_drop_counts(trace.dropped[0].at).expect("counts");
    assert_eq!(counts.iter().map(|count| count.count).sum::<u64>(), 1, "{counts:?}");
}

#[tokio::test]
async fn traces_a_pods_call_to_the_sidecars_address_and_no_other_loopback() {
    let (node, other_node) = (TestCgroup::new("sidecar-node"), TestCgroup::new("other-sidecar-node"));
    let kubepods = node.create_child("kubepods");
    let pod = kubepods.create_child(&format!("pod{UID}"));
    let container = pod.create_child("5f1c");
    let node_cgroups = NodeCgroups::find(Some(&node.0), |uid| uid == UID);
    let scope = vec!["10.9.1.0/24".parse().expect("a range")];
    let namespace = Namespace::new();
    let mut trace = Trace::with(&namespace, &ProbeConfig { node_cgroups, scope, ..ProbeConfig::default() });
    connect_from(&namespace, &container, "127.0.0.1", 1);
    connect_from(&namespace, &other_node, "127.0.0.6", 2);
    connect_from(&namespace, &container, "127.0.0.6", 3);
    trace.wait_for("the last connect", |events| remote_ports(events).contains(&3)).await;
    trace.detach();
    assert_eq!(remote_ports(&trace.events), [3]);
}

#[tokio::test]
async fn reads_the_packets_of_the_node_only_where_it_has_called_a_pod() {
    let node = TestCgroup::new("caller-node");
    let [kubelet, other, kubepods] = ["kubelet", "other", "kubepods"].map(|name| node.create_child(name));
    let pod = kubepods.create_child(&format!("pod{UID}"));
    let (namespace, mut trace, _listener) = trace_callers(&node);
    let mut call = |cgroup: &TestCgroup| {
        call_from(&namespace, std::slice::from_ref(cgroup));
        // The search for callers has a rate limit.
        stay_silent(110);
        trace.events.clear();
        trace.drain();
        let count = |wanted: fn(&SocketChange) -> bool| trace.filter(wanted).len();
        (
            count(|change| matches!(change, SocketChange::Found(_))),
            count(|change| matches!(change, SocketChange::FirstBytes { .. })),
        )
    };
    let (unread, read) = ((1, 0), (0, 1));
    let calls = [&pod, &kubelet, &kubelet, &other, &node, &node, &other, &pod].map(&mut call);
    assert_eq!(calls, [read, unread, read, unread, unread, read, read, read]);
}

#[tokio::test]
async fn reads_the_whole_node_once_it_has_too_many_callers() {
    let node = TestCgroup::new("many-callers");
    let [late, kubepods] = ["late", "kubepods"].map(|name| node.create_child(name));
    let _pod = kubepods.create_child(&format!("pod{UID}"));
    let callers: Vec<_> = (0..65).map(|number| node.create_child(&format!("caller{number}"))).collect();
    let (namespace, mut trace, _listener) = trace_callers(&node);
    for (cgroups, read) in [(&callers[..], 0), (std::slice::from_ref(&late), 1)] {
        call_from(&namespace, cgroups);
        trace.drain();
        assert_eq!(trace.filter(|change| matches!(change, SocketChange::FirstBytes { .. })).len(), read);
    }
}

#[tokio::test]
async fn trap_26_reports_transparent_sockets_and_the_proxys_group() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let (transparent, ordinary) = (tcp4(), TcpListener::bind("127.0.0.1:81").expect("a listener"));
        set_option(&transparent, libc::SOL_IP, libc::IP_TRANSPARENT, 1);
        transparent.bind(&address("127.0.0.1:80").into()).and_then(|()| transparent.listen(1)).expect("a listener");
        let _client = TcpStream::connect("127.0.0.1:80").expect("a connection");
        let status = Command::new("bash").args(["-ec", "exec 3<>/dev/tcp/127.0.0.1/81"]).gid(1337).status();
        assert!(status.expect("bash").success());
        drop((transparent.accept().expect("a connection"), ordinary.accept().expect("a connection")));
    });
    trace.wait_for_ends(4, 0).await;
    let groups: Vec<_> = trace.connected().iter().map(|event| event.socket.owner.has_proxy_group).collect();
    let options: Vec<_> = trace.accepted().iter().map(|event| event.socket.owner.transparency).collect();
    assert_eq!((groups, options), (vec![false, true], vec![Transparency::On, Transparency::Off]), "{}", trace.list());
}
