//! Dropped segments, their reasons and their counts.
//!
//! Some tests have the number of a trap in their name. `docs/kernel.md#traps` describes the traps.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

use socket2::{SockRef, Socket, TcpKeepalive};
use tracer_engine::socket::{ConnectError, DropCount, DroppedSegment, Segment, SocketChange};
use tracer_istio::net::Ktime;

use crate::harness::{Namespace, Trace, address, assert_since, black_hole, isolated_trace, sh, tcp4};
use crate::socket_map::open_hash_maps;

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Tries to connect to an address that does not answer, with a short timeout.
fn connect_in_vain(to: SocketAddr) {
    let client = tcp4();
    let error = client.connect_timeout(&to.into(), Duration::from_millis(100)).expect_err("no answer");
    assert_eq!(error.kind(), ErrorKind::TimedOut);
}

/// Returns the number of segments that were dropped for this reason.
fn sum_of<'a>(counts: impl IntoIterator<Item = &'a DropCount>, reason: &str) -> u64 {
    counts.into_iter().filter(|count| &*count.reason == reason).map(|count| count.count).sum()
}

/// Calls `take_drop_counts` twice and returns both results. The probes count the drops for each pair of addresses, in a
/// map that evicts pairs when it is full. The drops of an evicted pair may appear only in the second result.
fn read_drop_counts(trace: &mut Trace) -> Vec<DropCount> {
    let mut all = trace.probes.take_drop_counts(Ktime(1)).expect("counts");
    all.extend(trace.probes.take_drop_counts(Ktime(2)).expect("counts"));
    all
}

#[tokio::test]
async fn trap_06_reports_a_syn_that_a_firewall_drops_on_arrival() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| connect_in_vain(black_hole()));
    trace.wait_for_ends(0, 1).await;
    let [DroppedSegment { reason, source, destination, cookie, netns, segment, .. }] = &trace.dropped[..] else {
        panic!("not exactly one drop: {:?}", trace.dropped);
    };
    assert_eq!((&**reason, *netns, *cookie), ("NETFILTER_DROP", namespace.id, None));
    assert_eq!((source.ip, destination.ip, destination.port), (LOCALHOST, LOCALHOST, 9));
    assert_eq!(source.port, trace.events[0].socket.local.port);
    // The failed connect and the dropped SYN have the same initial sequence number.
    let isn = trace.isn_of_failed_connect();
    assert_eq!(*segment, Segment::Syn { client_isn: isn.expect("an ISN") });
    let counts = read_drop_counts(&mut trace);
    let ours = counts.iter().filter(|count| count.between == Some((LOCALHOST, LOCALHOST)));
    assert!(sum_of(ours, "NETFILTER_DROP") >= 1, "{counts:?}");
}

#[tokio::test]
async fn an_egress_drop_has_the_cookie_of_its_sender() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        sh("iptables -A OUTPUT -p tcp --dport 9 -j DROP");
        connect_in_vain(address("127.0.0.1:9"));
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.dropped.len(), 1, "{:?}", trace.dropped);
    assert_eq!(trace.dropped[0].cookie, Some(trace.events[0].socket.cookie));
}

#[tokio::test]
async fn trap_07_a_firewalls_reject_is_a_drop_and_an_error() {
    for (with, expected) in
        [("tcp-reset", ConnectError::Refused), ("icmp-port-unreachable", ConnectError::RefusedByIcmp)]
    {
        let namespace = Namespace::new();
        let mut trace = Trace::of(&namespace);
        namespace.run(move || {
            sh(&format!("iptables -A INPUT -p tcp --dport 9 -j REJECT --reject-with {with}"));
            TcpStream::connect("127.0.0.1:9").expect_err("rejected");
        });
        trace.wait_for_ends(0, 1).await;
        assert_eq!(trace.connect_errors(), [expected], "{with}");
        let reasons: Vec<&str> = trace.dropped.iter().map(|dropped| &*dropped.reason).collect();
        // If the ICMP error arrives while connect(2) still holds the socket's lock, the connect does not fail yet. The
        // kernel sends the SYN again, and the firewall rejects it again. So there may be several drops.
        assert!(!reasons.is_empty() && reasons.iter().all(|reason| *reason == "NETFILTER_DROP"), "{with}: {reasons:?}");
    }
}

#[tokio::test]
async fn a_refused_syn_has_the_reason_no_socket() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| drop(TcpStream::connect("127.0.0.1:9").expect_err("no listener")));
    trace.wait_for_ends(0, 1).await;
    let reasons: Vec<&str> = trace.dropped.iter().map(|dropped| &*dropped.reason).collect();
    assert_eq!((trace.connect_errors(), reasons), (vec![ConnectError::Refused], vec!["NO_SOCKET"]));
}

/// If a client closes its socket before the response arrives, its kernel answers the response with a reset. Any later
/// segments of the server are dropped, because the client's socket no longer exists.
#[tokio::test]
async fn does_not_report_late_segments_of_a_closed_connection() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let mut server = listener.accept().expect("a connection").0;
        client.shutdown(std::net::Shutdown::Write).expect("a FIN");
        drop(client);
        for _ in 0..3 {
            // The first write is answered with a reset, the others fail.
            let _written = server.write_all(b"too late");
        }
    });
    trace.wait_for_ends(1, 0).await;
    assert!(trace.dropped.is_empty(), "{:?}", trace.dropped);
}

#[tokio::test]
async fn reports_dropped_ipv6_segments() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| drop(TcpStream::connect("[::1]:9").expect_err("no listener")));
    trace.wait_for_ends(0, 1).await;
    let destinations: Vec<String> = trace.dropped.iter().map(|dropped| dropped.destination.to_string()).collect();
    assert_since((5, 18), !destinations.is_empty(), "tcp_v6_rcv gives a reason");
    assert!(destinations.iter().all(|destination| destination == "[::1]:9"), "{destinations:?}");
}

/// Kernels before 6.11 report only the addresses of the segment, not the receiving socket.
#[tokio::test]
async fn an_ingress_drop_has_the_cookie_of_its_receiver() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let server = listener.accept().expect("a connection").0;
        reject_all_packets(&server);
        (&client).write_all(b"hello").expect("a write");
        // A normal close would wait for an ACK, which never comes because the server's socket rejects all packets. With
        // SO_LINGER 0, the client's socket closes at once.
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).expect("an option");
    });
    namespace.flush_loopback();
    trace.wait_for_ends(1, 0).await;
    let server = trace.accepted()[0].socket;
    let mut filtered = trace.dropped.iter().filter(|dropped| &*dropped.reason == "SOCKET_FILTER").peekable();
    assert!(filtered.peek().is_some(), "{:?}", trace.dropped);
    for DroppedSegment { source, destination, cookie, netns, .. } in filtered {
        assert_eq!((*source, *destination, *netns), (server.remote, server.local, namespace.id));
        assert_since((6, 11), *cookie == Some(server.cookie), "kfree_skb names the receiver");
    }
}

/// Attaches a socket filter that rejects every packet (`SO_ATTACH_FILTER` with one instruction: return 0).
fn reject_all_packets(socket: &TcpStream) {
    let mut instruction = libc::sock_filter { code: 6, jt: 0, jf: 0, k: 0 };
    let filter = libc::sock_fprog { len: 1, filter: &raw mut instruction };
    let size = libc::socklen_t::try_from(size_of_val(&filter)).expect("a size");
    // SAFETY: both structures live during the call and their sizes are right.
    let status = unsafe {
        let (level, option) = (libc::SOL_SOCKET, libc::SO_ATTACH_FILTER);
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const filter).cast(), size)
    };
    assert_eq!(status, 0, "setsockopt: {}", std::io::Error::last_os_error());
}

/// The last segments of client and server must not appear as drops (traps 2 and 5 in `docs/kernel.md`).
#[tokio::test]
async fn trap_05_a_healthy_close_reports_no_drop() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        for client_closes_first in [true, false] {
            let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
            let mut server = listener.accept().expect("a connection").0;
            client.write_all(b"hello").expect("a write");
            server.read_exact(&mut [0; 5]).expect("a read");
            let (first, second) =
                if client_closes_first { (&mut client, &mut server) } else { (&mut server, &mut client) };
            first.shutdown(Shutdown::Write).expect("a FIN");
            second.read_to_end(&mut Vec::new()).expect("an end");
            second.shutdown(Shutdown::Write).expect("a FIN");
            first.read_to_end(&mut Vec::new()).expect("an end");
        }
    });
    trace.wait_for_ends(4, 0).await;
    assert_eq!(trace.dropped, []);
}

/// If a full accept queue rejects a SYN, the kernel reports no drop. The probes detect such a SYN by the length of the
/// listener's queue.
#[tokio::test]
async fn trap_08_reports_a_syn_that_a_full_accept_queue_rejects() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let port = namespace.run(|| {
        let listener = tcp4();
        listener.bind(&address("127.0.0.1:0").into()).expect("a port");
        listener.listen(1).expect("a queue of one");
        let to = listener.local_addr().expect("an address").as_socket().expect("an IP address");
        // The queue accepts one connection more than its configured length.
        let waiting = [TcpStream::connect(to).expect("the first"), TcpStream::connect(to).expect("the second")];
        connect_in_vain(to);
        drop((listener, waiting));
        to.port()
    });
    trace
        .wait_for("a rejected SYN", |events| {
            events.iter().any(|event| matches!(event.change, SocketChange::ConnectFailed { .. }))
        })
        .await;
    let overflows: Vec<&DroppedSegment> =
        trace.dropped.iter().filter(|dropped| &*dropped.reason == "TCP_LISTEN_OVERFLOW").collect();
    let [overflow] = overflows[..] else { panic!("not exactly one overflow: {:?}", trace.dropped) };
    assert_eq!((overflow.destination.port, overflow.cookie), (port, None));
    assert_eq!(overflow.segment, Segment::Syn { client_isn: trace.isn_of_failed_connect().expect("an ISN") });
    let counts = read_drop_counts(&mut trace);
    assert!(sum_of(&counts, "TCP_LISTEN_OVERFLOW") >= 1, "{counts:?}");
}

/// The drop counts include every drop, but the events for individual drops are rate-limited.
#[tokio::test]
async fn counts_all_drops_but_limits_their_events() {
    const SYNS: usize = 3000;
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let by_netfilter: u64 = namespace.run(|| {
        // The drop counts include the drops of other tests, which run in other network namespaces. So this test uses
        // its own address, by which it recognizes its drops.
        let to = address("127.66.0.1:9");
        sh("iptables -A INPUT -p tcp -d 127.66.0.1 -j DROP");
        let clients: Vec<Socket> = (0..SYNS).map(|_| start_connect(to)).collect();
        drop(clients);
        let output = std::process::Command::new("iptables").args(["-nvxL", "INPUT"]).output().expect("iptables");
        let output = String::from_utf8(output.stdout).expect("text");
        let rule = output.lines().find(|line| line.contains("DROP")).expect("the rule");
        rule.split_whitespace().next().expect("a counter").parse().expect("a number")
    });
    trace.wait_for_ends(0, SYNS).await;
    let counts = read_drop_counts(&mut trace);
    let target = IpAddr::V4(Ipv4Addr::new(127, 66, 0, 1));
    let ours = counts.iter().filter(|count| count.between.is_some_and(|(_, to)| to == target));
    assert_eq!(sum_of(ours, "NETFILTER_DROP"), by_netfilter, "{counts:?}");
    assert!(by_netfilter >= SYNS as u64);
    let event_counts = trace.probes.read_counts().expect("counts");
    let events = trace.dropped.len() as u64;
    assert!((100..by_netfilter).contains(&events), "{events} of {by_netfilter}");
    assert!(event_counts.rate_limited >= by_netfilter - events, "{event_counts:?}");
    assert_eq!(event_counts.lost(), 0, "rate-limited drops must not count as lost: {event_counts:?}");
}

/// Thousands of pairs would also fill the maps of other tests, so this test removes the entry itself.
#[tokio::test]
async fn counts_the_drops_of_an_evicted_pair_without_its_addresses() {
    let (namespace, mut trace) = isolated_trace(59, 1000);
    let target = Ipv4Addr::new(127, 8, 59, 1);
    let refuse = |times| namespace.run(move || assert!((0..times).all(|_| TcpStream::connect((target, 9)).is_err())));
    refuse(5);
    assert_eq!(sum_of(&read_drop_counts(&mut trace), "NO_SOCKET"), 5);
    refuse(3);
    for mut map in open_hash_maps::<[u8; size_of::<tracer_common::DropKey>()], 8>("DROPS") {
        let own = map.keys().flatten().find(|key| key.ends_with(&target.octets()));
        if let Some(key) = &own {
            map.remove(key).expect("a removed pair");
        }
    }
    refuse(2);
    let counts: Vec<_> = read_drop_counts(&mut trace).iter().map(|one| (one.between.is_some(), one.count)).collect();
    assert_eq!(counts, [(true, 2), (false, 3)]);
}

/// Starts a connect and does not wait for it.
fn start_connect(to: SocketAddr) -> Socket {
    let client = tcp4();
    client.set_nonblocking(true).expect("an option");
    let pending = client.connect(&to.into()).expect_err("no answer yet");
    assert_eq!(pending.raw_os_error(), Some(libc::EINPROGRESS));
    client
}

/// TCP's keep-alive probe repeats a byte that the peer has already received. The peer answers the keep-alive, and this
/// must not appear as a drop.
#[tokio::test]
async fn a_healthy_idle_connection_reports_no_drop() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let client = tcp4();
        let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(1)).with_interval(Duration::from_secs(1));
        client.set_tcp_keepalive(&keepalive).expect("an option");
        client.connect(&listener.local_addr().expect("an address").into()).expect("a connection");
        let mut server = listener.accept().expect("a connection").0;
        // Block for the time of two keep-alive probes.
        server.set_read_timeout(Some(Duration::from_millis(2500))).expect("an option");
        let waited = server.read(&mut [0; 1]).expect_err("nothing is sent");
        assert_eq!(waited.kind(), ErrorKind::WouldBlock);
    });
    trace.wait_for_ends(2, 0).await;
    assert_eq!(trace.dropped, []);
}
