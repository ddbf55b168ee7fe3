//! Tests connects that a load balancer in the socket layer translates or refuses.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use tracer_engine::socket::KernelEvent;
use tracer_lab::socket_balancer::{Sharing, SocketBalancer};
use tracer_probes::{EventKind, HookState, NodeCgroups, ProbeConfig};

use crate::coverage::TestCgroup;
use crate::harness::{Namespace, Trace, address, assert_conserved, sh};
use crate::socket_map::skip_state_changes;

const SERVICE: &str = "10.96.0.8:80";
const SERVICE6: &str = "[fd96::8]:80";
const EMPTY: &str = "10.96.0.9:80";
const EMPTY6: &str = "[fd96::9]:80";
const BACKEND: &str = "10.9.1.1:8080";
const BACKEND6: &str = "[fd09::1]:8080";
const EPERM: &str = "connect: Operation not permitted";

struct Node {
    namespace: Namespace,
    _listener: TcpListener,
    pod: TestCgroup,
    _kubepods: TestCgroup,
    root: TestCgroup,
}

impl Node {
    fn new(name: &str) -> Self {
        let (namespace, root) = (Namespace::new(), TestCgroup::new(name));
        let listener = namespace.run(|| {
            sh("ip address add 10.9.1.1/32 dev lo && ip address add fd09::1/128 dev lo nodad");
            TcpListener::bind("[::]:8080").expect("a listener")
        });
        let kubepods = root.create_child("kubepods");
        let pod = kubepods.create_child("pod3d6f2a3c-0f1e-4c67-9b1d-2c8e5a7f9b10");
        Self { namespace, _listener: listener, pod, _kubepods: kubepods, root }
    }

    fn config(&self) -> ProbeConfig {
        ProbeConfig {
            cgroup2: Some(self.root.0.clone()),
            node_cgroups: NodeCgroups::find(Some(&self.root.0), |_| true),
            scope: ["10.9.1.0/24", "fd09::/64"].map(|range| range.parse().expect("a range")).into(),
            ..ProbeConfig::default()
        }
    }

    fn balance(&self, sharing: Sharing) -> SocketBalancer {
        let rules = [(SERVICE, Some(BACKEND)), (SERVICE6, Some(BACKEND6)), (EMPTY, None), (EMPTY6, None)];
        let rules = rules.map(|(service, backend)| (address(service), backend.map(address)));
        SocketBalancer::attach(&self.root.0, sharing, &rules).expect("the probes leave room for a load balancer")
    }

    /// Runs a script in the pod, and returns its errors.
    fn run(&self, script: &str) -> String {
        let script = format!("echo $$ > {}/cgroup.procs; {script}", self.pod.0.display());
        let output = self.namespace.run(move || Command::new("bash").args(["-c", &script]).env("LC_ALL", "C").output());
        String::from_utf8(output.expect("bash").stderr).expect("text")
    }

    fn dial(&self, to: &str) -> String {
        self.run(&connect(address(to)))
    }
}

fn connect(to: SocketAddr) -> String {
    format!("true 3<>/dev/tcp/{}/{}", to.ip(), to.port())
}

/// Returns each new dial as its address and that of its socket.
fn take_dials(trace: &mut Trace) -> Vec<(String, Option<String>)> {
    trace.probes.watch_dials().expect("a scan");
    trace.drain();
    trace.dials.drain(..).map(|dial| (dial.dialled.to_string(), dial.replacement.map(|to| to.to_string()))).collect()
}

fn check_dials(node: &Node, trace: &mut Trace) {
    for (to, dialled, backend) in [
        (SERVICE, SERVICE, Some(BACKEND)),
        (SERVICE6, SERVICE6, Some(BACKEND6)),
        ("[::ffff:10.96.0.8]:80", SERVICE, Some(BACKEND)),
        (EMPTY, EMPTY, None),
        (EMPTY6, EMPTY6, None),
    ] {
        let error = node.dial(to);
        assert!(if backend.is_some() { error.is_empty() } else { error.contains(EPERM) }, "{to}: {error}");
        assert_eq!(take_dials(trace), [(dialled.to_owned(), backend.map(str::to_owned))]);
    }
    assert_eq!([BACKEND, BACKEND6, "127.0.0.1:8080", "0.0.0.0:8080"].map(|to| node.dial(to)).concat(), "");
    assert!(node.dial("10.9.1.1:1").contains("Connection refused"));
    assert!(node.run("true 3<>/dev/udp/10.96.0.9/80").contains(EPERM));
    assert_eq!(take_dials(trace), []);
    let as_dialled: Vec<_> = trace.connected().iter().map(|event| event.socket.owner.is_as_dialled).collect();
    assert_eq!(as_dialled, [false, false, false, true, true], "{}", trace.list());
    trace.events.clear();
}

#[tokio::test]
async fn sees_the_dials_beside_an_earlier_load_balancer_also_while_addresses_decide() {
    let node = Node::new("dials-earlier");
    let _balancer = node.balance(Sharing::Shared);
    for config in [node.config(), ProbeConfig { node_cgroups: None, ..node.config() }] {
        check_dials(&node, &mut Trace::with(&node.namespace, &config));
    }
}

#[tokio::test]
async fn watches_the_dials_only_while_a_load_balancer_is_attached() {
    let node = Node::new("dials-later");
    let mut trace = Trace::with(&node.namespace, &node.config());
    for _ in 0..2 {
        take_dials(&mut trace);
        assert!(node.dial(SERVICE).contains("Network is unreachable"));
        let _balancer = node.balance(Sharing::Shared);
        assert_eq!(take_dials(&mut trace), [], "an attached hook would have seen that connect");
        check_dials(&node, &mut trace);
    }
}

#[tokio::test]
async fn trap_30_leaves_a_load_balancer_alone_that_does_not_share_its_hook() {
    let node = Node::new("dials-unshared");
    let mut trace = Trace::with(&node.namespace, &node.config());
    let list_absent = |trace: &mut Trace| {
        assert_eq!(take_dials(trace), []);
        let absent = trace.probes.hooks().iter().filter(|hook| hook.state != HookState::Attached);
        absent.map(|hook| hook.name).collect::<Vec<_>>()
    };
    for sharing in [Sharing::Exclusive, Sharing::Overridable] {
        let balancer = node.balance(sharing);
        for _ in 0..2 {
            assert!(node.dial(SERVICE).is_empty() && node.dial(EMPTY).contains(EPERM), "{sharing:?}");
            assert_eq!(list_absent(&mut trace), ["cgroup/connect4", "cgroup/connect6"]);
        }
        drop(balancer);
        assert_eq!(list_absent(&mut trace), [] as [&str; 0]);
    }
}

#[tokio::test]
async fn trap_31_takes_no_connect_for_a_failed_dial_if_its_state_changes_are_skipped() {
    const RING_BYTES: u32 = 1 << 21;
    let node = Node::new("dials-skipped");
    let _balancer = node.balance(Sharing::Shared);
    let mut trace = Trace::with(&node.namespace, &ProbeConfig { ring_bytes: RING_BYTES, ..node.config() });
    skip_state_changes(RING_BYTES);
    check_dials(&node, &mut trace);
    assert!(trace.probes.read_counts().expect("counts").recovered >= 5, "the program still runs");
}

#[tokio::test]
async fn each_refused_dial_of_a_flood_is_reported_or_counted() {
    let node = Node::new("dials-flood");
    let _balancer = node.balance(Sharing::Shared);
    let mut trace = Trace::with(&node.namespace, &node.config());
    // The connects between the refused ones send a SYN, and must not count.
    let (refused, reset) = (connect(address(EMPTY)), connect(address("10.9.1.1:1")));
    node.run(&format!("flood() {{ for _ in {{1..500}}; do {refused}; {reset}; done; }}; flood & flood; wait"));
    // One scan then finds a full table, which exceeds the samples of two seconds however slow the machine is.
    node.run(&format!("for _ in {{1..600}}; do {refused}; done"));
    node.dial(EMPTY6);
    let dials = take_dials(&mut trace);
    let shed = trace.probes.take_shed_counts(tracer_system::clock::ktime()).expect("counts");
    let count = |event: &KernelEvent| if let KernelEvent::Shed(shed) = event { shed.counts.failed_connects } else { 0 };
    let counted: u64 = shed.iter().map(count).sum();
    assert!(counted > 0 && dials.contains(&(EMPTY6.to_owned(), None)), "{counted}");
    assert_eq!(dials.len() as u64 + counted, 1601);
    trace.probes.flush_late_events().expect("a scan");
    trace.detach();
    assert_eq!(trace.connect_errors().len(), 1000);
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert_eq!(counts.of(EventKind::Dial).lost, 0);
}

#[tokio::test]
async fn a_flood_of_dials_to_a_public_ipv6_address_counts_as_no_failure() {
    let node = Node::new("dials-fallback");
    let _balancer = node.balance(Sharing::Shared);
    let mut trace = Trace::with(&node.namespace, &node.config());
    node.run(&format!("for _ in {{1..600}}; do {}; done", connect(address("[2001:db8::7]:443"))));
    let dials = take_dials(&mut trace).len() as u64;
    let shed = trace.probes.take_shed_counts(tracer_system::clock::ktime()).expect("counts");
    let [KernelEvent::Shed(shed)] = &shed[..] else { panic!("{shed:?}") };
    assert_eq!((dials + shed.counts.connects, shed.counts.failed_connects), (600, 0));
}
