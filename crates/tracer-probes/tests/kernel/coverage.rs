//! Tests which sockets the probes report: those in the scope, including sockets that were opened before the probes
//! started. Also tests the owner that is reported for a socket, such as its thread and cgroup.
//!
//! `trap_19` in the name of a test is trap 19 in `docs/kernel.md`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::linux::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use ipnet::IpNet;
use tracer_engine::socket::{SocketChange, SocketOwner};
use tracer_istio::net::{CgroupId, Ktime};
use tracer_probes::{EventKind, ProbeConfig};

use crate::harness::{Namespace, Trace, set_option, sh, tcp4};

/// Opens a connection to each address and sends a payload, so that there are first bytes to report.
fn connect_to(addresses: &'static [&'static str]) {
    for address in addresses {
        let listener = TcpListener::bind(SocketAddr::new(address.parse().expect("an address"), 0)).expect("a listener");
        let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        std::io::Write::write_all(&mut client, b"GET / HTTP/1.1\r\n\r\n").expect("a write");
        // Wait until the bytes have arrived. On a busy machine, the server could otherwise close before it sees them.
        let (server, _) = listener.accept().expect("a connection");
        server.peek(&mut [0]).expect("the first bytes");
    }
}

fn connected_addresses(trace: &Trace) -> BTreeSet<String> {
    trace.connected().iter().map(|event| event.socket.remote.ip.to_string()).collect()
}

fn range(text: &str) -> IpNet {
    text.parse().expect("a range")
}

#[tokio::test]
async fn does_not_report_sockets_out_of_scope() {
    let namespace = Namespace::new();
    let config = ProbeConfig { scope: vec![range("127.77.0.0/16"), range("fd77::/64")], ..ProbeConfig::default() };
    let mut trace = Trace::with(&namespace, &config);
    namespace.run(|| {
        sh("ip -6 address add fd77::1/128 dev lo nodad && ip -6 address add fd78::1/128 dev lo nodad");
        // The kernel adds the routes to these addresses a moment later.
        sh("timeout 10 sh -c 'until ip -6 route get fd77::1 && ip -6 route get fd78::1; do :; done'");
        connect_to(&["127.0.0.1", "127.77.0.1", "::1", "fd78::1", "fd77::1", "127.78.0.1"]);
    });
    trace.wait_for_ends(4, 0).await;
    trace.detach();
    assert_eq!(connected_addresses(&trace), BTreeSet::from(["127.77.0.1".to_owned(), "fd77::1".to_owned()]));
    assert_eq!((trace.connected().len(), trace.accepted().len()), (2, 2), "{}", trace.list());
    let counts = trace.probes.read_counts().expect("counts");
    assert_eq!(counts.of(EventKind::Close).emitted, 4, "{counts:?}");
    assert_eq!((counts.of(EventKind::FirstBytes).emitted, counts.untracked), (4, 0), "{counts:?}");
}

#[tokio::test]
async fn the_scope_can_change_while_the_probes_run() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let mut scope = trace.probes.take_scope().expect("the scope, at the first call");
    assert!(trace.probes.take_scope().is_none());
    namespace.run(|| connect_to(&["127.1.0.1"]));
    scope.add(range("127.2.0.0/16")).expect("room");
    namespace.run(|| connect_to(&["127.3.0.1", "127.2.0.1"]));
    scope.add(range("127.4.0.1/32")).expect("room");
    scope.remove(range("127.2.0.0/16")).expect("a range that was there");
    namespace.run(|| connect_to(&["127.2.0.1", "127.4.0.1"]));
    scope.remove(range("127.4.0.1/32")).expect("a range that was there");
    // An empty scope means that everything is traced.
    namespace.run(|| connect_to(&["127.5.0.1"]));
    scope.add(range("::/0")).expect("room");
    namespace.run(|| connect_to(&["127.6.0.1"]));
    scope.remove(range("::/0")).expect("a range that was there");
    namespace.run(|| connect_to(&["127.7.0.1"]));
    trace.wait_for_ends(12, 0).await;
    let addresses: Vec<String> = trace.connected().iter().map(|event| event.socket.remote.ip.to_string()).collect();
    assert_eq!(addresses, ["127.1.0.1", "127.2.0.1", "127.4.0.1", "127.5.0.1", "127.6.0.1", "127.7.0.1"]);
}

#[tokio::test]
async fn does_not_report_or_count_drops_out_of_scope() {
    let namespace = Namespace::new();
    let config = ProbeConfig { scope: vec![range("127.79.0.1/32")], ..ProbeConfig::default() };
    let mut trace = Trace::with(&namespace, &config);
    namespace.run(|| {
        for address in ["127.80.0.1:9", "127.79.0.1:9"] {
            TcpStream::connect(address).expect_err("no listener");
        }
    });
    trace.wait_for_ends(0, 1).await;
    let destinations: Vec<String> = trace.dropped.iter().map(|dropped| dropped.destination.to_string()).collect();
    assert_eq!(destinations, ["127.79.0.1:9"]);
    let counts = trace.probes.take_drop_counts(Ktime(1)).expect("counts");
    let (_, to) = counts.iter().find_map(|count| count.between).expect("a pair of addresses");
    assert_eq!((counts.len(), to.to_string()), (1, "127.79.0.1".to_owned()), "{counts:?}");
}

/// Returns the local and the remote port of each open socket that was found.
fn found_ports(trace: &Trace) -> Vec<(u16, u16)> {
    let all = trace.filter(|change| matches!(change, SocketChange::Found(_)));
    all.iter().map(|event| (event.socket.local.port, event.socket.remote.port)).collect()
}

#[tokio::test]
async fn trap_19_finds_open_sockets_of_every_namespace_once() {
    let namespace = Namespace::new();
    let (port, held) = namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let to = listener.local_addr().expect("an address");
        let client = TcpStream::connect(to).expect("a connection");
        let server = listener.accept().expect("a connection").0;
        // A second descriptor of a socket must not be reported as a second socket.
        let twice = client.try_clone().expect("a descriptor");
        (to.port(), (listener, client, server, twice))
    });
    let mut trace = Trace::of(&namespace);
    let mut open = Vec::new();
    trace.probes.read_open_sockets(&mut open).expect("the open files");
    trace.add(open);
    let ephemeral = held.1.local_addr().expect("an address").port();
    let mut ports = found_ports(&trace);
    ports.sort_unstable();
    let mut expected = vec![(port, ephemeral), (ephemeral, port)];
    expected.sort_unstable();
    assert_eq!(ports, expected, "not exactly the two ends of the connection:{}", trace.list());

    // The sockets are tracked from now on, so the probes report their next request and their closes.
    let (_, mut client, mut server, twice) = held;
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("a write");
    server.read_exact(&mut [0; 4]).expect("a read");
    drop((client, twice, server));
    trace.wait_for_ends(2, 0).await;
    assert_eq!(
        trace.filter(|change| matches!(change, SocketChange::FirstBytes { .. })).len(),
        2,
        "the request, at both ends"
    );
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts").of(EventKind::Open);
    assert_eq!(counts.emitted, counts.decoded + counts.malformed + counts.lost, "{counts:?}");
    assert!(counts.decoded >= 2, "{counts:?}");
}

#[tokio::test]
async fn finds_more_open_sockets_than_fit_into_the_kernels_buffer() {
    const PAIRS: usize = 2000;
    let namespace = Namespace::new();
    let held = namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let to = listener.local_addr().expect("an address");
        let pair = |_| (TcpStream::connect(to).expect("a connection"), listener.accept().expect("a connection").0);
        (0..PAIRS).map(pair).collect::<Vec<_>>()
    });
    let mut trace = Trace::with(&namespace, &ProbeConfig::default());
    let mut open = Vec::new();
    trace.probes.read_open_sockets(&mut open).expect("the open files");
    trace.add(open);
    assert_eq!(found_ports(&trace).len(), 2 * PAIRS);
    drop(held);
}

/// A new cgroup. Dropping this value removes the cgroup.
pub(crate) struct TestCgroup(pub(crate) PathBuf);

impl TestCgroup {
    /// Creates a cgroup below the root. The name must be unique among the tests.
    pub(crate) fn new(name: &str) -> Self {
        let mounts = fs::read_to_string("/proc/self/mounts").expect("mounts");
        let root = mounts.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
            [_, root, "cgroup2", ..] => Some(PathBuf::from(root)),
            _ => None,
        });
        let path = root.expect("cgroup2 is mounted").join(name);
        fs::create_dir(&path).expect("a cgroup: these tests need root");
        Self(path)
    }

    pub(crate) fn create_child(&self, name: &str) -> Self {
        let path = self.0.join(name);
        fs::create_dir(&path).expect("a cgroup within");
        Self(path)
    }
}

impl Drop for TestCgroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.0).expect("an empty cgroup");
    }
}

#[tokio::test]
async fn reports_the_thread_that_called_connect() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let tid = namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let client = tcp4();
        set_option(&client, libc::SOL_SOCKET, libc::SO_MARK, 0x539);
        // SAFETY: the call changes only the owner of the file, and with it the uid of the socket.
        let status = unsafe { libc::fchown(std::os::fd::AsRawFd::as_raw_fd(&client), 1337, 1337) };
        assert_eq!(status, 0);
        client.connect(&listener.local_addr().expect("an address").into()).expect("a connection");
        let _server = listener.accept().expect("a connection");
        // SAFETY: no arguments.
        u32::try_from(unsafe { libc::gettid() }).expect("a tid")
    });
    trace.wait_for_ends(2, 0).await;

    let (client, server) = trace.only_connection();
    let SocketOwner { netns, uid, tid: caller, mark, cgroup, .. } = client.socket.owner;
    assert_eq!((netns, uid, caller, mark), (namespace.id, 1337, tid, 0x539));
    assert_ne!(cgroup, CgroupId(0));
    assert_eq!((server.socket.owner.uid, server.socket.owner.tid), (0, 0));
}

#[tokio::test]
async fn trap_16_reports_the_cgroup_of_a_socket_and_its_pod() {
    const UID: &str = "4d6f2a3c-0f1e-4c67-9b1d-2c8e5a7f9b10";
    // Like the kubelet, this test creates a cgroup for the pod, and in it a cgroup for a container. Both must exist
    // before the first event. At that event, `Probes::read` scans the cgroup directories to find the pod of each
    // cgroup. It does not scan again for a while, so it could miss a cgroup that is created later.
    let pod = TestCgroup::new(&format!("pod{UID}"));
    let container = pod.create_child("5f1c");
    let id = CgroupId(fs::metadata(&container.0).expect("a cgroup").st_ino());
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let procs = container.0.join("cgroup.procs");
    namespace.run(move || {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let port = listener.local_addr().expect("an address").port();
        let script = format!("echo $$ > {} && exec 3<>/dev/tcp/127.0.0.1/{port}", procs.display());
        let status = Command::new("bash").args(["-ec", &script]).status().expect("bash");
        assert!(status.success());
        // A second connection, from this test's own cgroup.
        TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    });
    trace.wait_for_ends(2, 0).await;

    let cgroups: Vec<bool> = trace.connected().iter().map(|event| event.socket.owner.cgroup == id).collect();
    assert_eq!(cgroups, [true, false]);
    let pods = |ours: bool| -> Vec<Option<&str>> {
        let owners = trace.owners.iter().filter(move |owner| (owner.cgroup == id) == ours);
        owners.map(|owner| owner.pod.as_deref()).collect()
    };
    assert_eq!(pods(true), [Some(UID)]);
    // This test's own cgroup belongs to no pod. It is still reported, because one of its sockets had an event.
    assert!(pods(false).contains(&None), "{:?}", trace.owners);
}
