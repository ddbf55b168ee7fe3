//! How connections begin and end: addresses, handshakes, errors, resets and closes.
//!
//! A test with `trap_13` in its name checks trap 13 of `docs/kernel.md#traps`.

use std::collections::HashMap;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};
use tracer_engine::socket::{Close, ConnectError, FinSender, Reset, SocketChange, Unreachable};
use tracer_istio::net::Endpoint;

use crate::harness::{Namespace, Trace, address, black_hole, handshake, set_option, sh, tcp4};

/// Opens a connection. The client sends five bytes, the server seven, and the client closes first. Returns the client's
/// address.
fn exchange(listener: &TcpListener, to: SocketAddr) -> SocketAddr {
    let mut client = TcpStream::connect(to).expect("a connection");
    let (mut server, _) = listener.accept().expect("a connection");
    client.write_all(b"hello").expect("a write");
    server.read_exact(&mut [0; 5]).expect("a read");
    server.write_all(b"welcome").expect("a write");
    client.read_exact(&mut [0; 7]).expect("a read");
    let from = client.local_addr().expect("an address");
    drop(client);
    assert_eq!(server.read(&mut [0; 1]).expect("the end"), 0);
    from
}

#[tokio::test]
async fn trap_01_both_sockets_report_the_same_addresses_and_handshake() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let (from, to) = namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let to = listener.local_addr().expect("an address");
        (exchange(&listener, to), to)
    });
    // The arguments are the numbers of closed sockets and of failed connects.
    trace.wait_for_ends(2, 0).await;

    let (client, server) = trace.only_connection();
    let (from, to) = (Endpoint::new(from.ip(), from.port()), Endpoint::new(to.ip(), to.port()));
    assert_eq!((client.socket.local, client.socket.remote), (from, to));
    assert_eq!((server.socket.local, server.socket.remote), (to, from));
    assert!(handshake(client).is_some());
    assert_eq!(handshake(client), handshake(server));
}

#[tokio::test]
async fn a_close_reports_payload_bytes_and_the_opening_time() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        exchange(&listener, listener.local_addr().expect("an address"))
    });
    trace.wait_for_ends(2, 0).await;

    let (client, server) = trace.only_connection();
    let client_close = trace.close_of(client.socket.cookie);
    let server_close = trace.close_of(server.socket.cookie);
    let Close { sent, received, opened, first_fin, .. } = client_close;
    assert_eq!((sent, received, opened, first_fin), (5, 7, Some(client.at), Some(FinSender::This)));
    let Close { sent, received, opened, first_fin, .. } = server_close;
    assert_eq!((sent, received, opened, first_fin), (7, 5, Some(server.at), Some(FinSender::Peer)));
    let SocketChange::Connected { since, .. } = client.change else { unreachable!("filtered") };
    assert!(since <= client.at && client.at <= trace.events.last().expect("events").at);
}

#[tokio::test]
async fn trap_11_reports_mapped_addresses_as_ipv4() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).expect("a dual-stack listener");
        let port = listener.local_addr().expect("an address").port();
        exchange(&listener, SocketAddr::from(([127, 0, 0, 1], port)));
        exchange(&listener, address(&format!("[::ffff:127.0.0.1]:{port}")));
        exchange(&listener, address(&format!("[::1]:{port}")));
    });
    trace.wait_for_ends(6, 0).await;

    let families: Vec<(bool, bool)> = trace
        .events
        .iter()
        .filter(|event| handshake(event).is_some())
        .map(|event| (event.socket.local.ip.is_ipv4(), event.socket.remote.ip.is_ipv4()))
        .collect();
    assert_eq!(families, [(true, true), (true, true), (true, true), (true, true), (false, false), (false, false)]);
}

#[tokio::test]
async fn trap_13_the_handshake_identifies_connections_despite_colliding_ports() {
    const CONNECTIONS: usize = 20;
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        // istio-init installs a rule like this one. The rule gives all connections the same destination. The clients
        // below all use source port 45000, so the kernel must change this port for every connection except the first.
        sh("iptables -t nat -A OUTPUT -p tcp ! --dport 15001 -j REDIRECT --to-ports 15001");
        let listener = TcpListener::bind("127.0.0.1:15001").expect("a listener");
        let mut open = Vec::new();
        for last in 0..CONNECTIONS {
            let client = tcp4();
            client.set_reuse_address(true).expect("an option");
            client.bind(&address("127.0.0.1:45000").into()).expect("the same port each time");
            client.connect(&address(&format!("127.0.1.{}:9090", last + 1)).into()).expect("a connection");
            open.push((client, listener.accept().expect("a connection")));
        }
    });
    trace.wait_for_ends(2 * CONNECTIONS, 0).await;

    let accepted: HashMap<_, _> =
        trace.accepted().into_iter().map(|event| (handshake(event).expect("a handshake"), event)).collect();
    assert_eq!(accepted.len(), CONNECTIONS, "handshakes are not unique:{}", trace.list());
    let mut changed_ports = 0;
    for client in trace.connected() {
        let server = accepted.get(&handshake(client).expect("a handshake")).expect("the server's event");
        assert_eq!((client.socket.local.port, server.socket.local.port), (45_000, 15_001));
        changed_ports += usize::from(server.socket.remote.port != 45_000);
    }
    assert_eq!(changed_ports, CONNECTIONS - 1, "the ports did not collide, so this test checks nothing");
}

#[tokio::test]
async fn trap_13_a_syn_with_data_has_no_handshake() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        // Enables Fast Open for client and server, without a Fast Open cookie.
        std::fs::write("/proc/sys/net/ipv4/tcp_fastopen", "519").expect("a sysctl");
        let listener = tcp4();
        listener.bind(&address("127.0.0.1:0").into()).expect("an address");
        set_option(&listener, libc::IPPROTO_TCP, libc::TCP_FASTOPEN, 5);
        listener.listen(5).expect("a listener");
        let client = tcp4();
        set_option(&client, libc::IPPROTO_TCP, libc::TCP_FASTOPEN_CONNECT, 1);
        client.connect(&listener.local_addr().expect("an address")).expect("a deferred connect");
        (&client).write_all(b"hello").expect("data on the SYN");
        let (server, _) = listener.accept().expect("a connection");
        (&server).read_exact(&mut [0; 5]).expect("the data");
    });
    trace.wait_for_ends(2, 0).await;

    let (client, server) = trace.only_connection();
    assert_eq!((handshake(client), handshake(server)), (None, None));
}

#[tokio::test]
async fn a_socket_that_connects_to_itself_reports_only_a_connect() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let itself = address("127.0.0.1:45001").into();
        let socket = tcp4();
        socket.bind(&itself).expect("a port");
        socket.connect(&itself).expect("a simultaneous open");
    });
    trace.wait_for_ends(1, 0).await;
    assert_eq!((trace.connected().len(), trace.accepted().len()), (1, 0), "{}", trace.list());
}

#[tokio::test]
async fn reports_ipv6_connections() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = Socket::new(Domain::IPV6, Type::STREAM, None).expect("a socket");
        listener.set_only_v6(true).expect("an option");
        listener.bind(&address("[::1]:0").into()).expect("an address");
        listener.listen(5).expect("a listener");
        let listener = TcpListener::from(listener);
        exchange(&listener, listener.local_addr().expect("an address"))
    });
    trace.wait_for_ends(2, 0).await;
    let (client, server) = trace.only_connection();
    assert_eq!(client.socket.remote, server.socket.local);
    assert_eq!(handshake(client), handshake(server));
}

/// Opens a connection on loopback and returns both sockets.
fn open_connection() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
    (client, listener.accept().expect("a connection").0)
}

#[tokio::test]
async fn trap_02_a_healthy_active_close_is_not_a_failure() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let (mut client, mut server) = open_connection();
        client.write_all(b"hello").expect("a write");
        client.shutdown(Shutdown::Write).expect("FIN_WAIT1");
        server.read_to_end(&mut Vec::new()).expect("a read");
        server.write_all(b"an answer that is not read before the socket is gone").expect("a write");
        drop(server);
        // The client has now gone from FIN_WAIT2 to CLOSE, as in every healthy close. The probes set `Close::unread`
        // only for an aborted connection. So the flag is false here, although the application has not read the answer.
        client.peek(&mut [0; 1]).expect("the answer");
    });
    trace.wait_for_ends(2, 0).await;
    let (client, server) = trace.only_connection();
    for event in [client, server] {
        let close = trace.close_of(event.socket.cookie);
        assert_eq!((close.reset, close.unread), (None, false), "{}", trace.list());
    }
    assert_eq!(trace.connect_errors(), []);
}

#[tokio::test]
async fn reports_a_refused_connect() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let refused = TcpStream::connect("127.0.0.1:9").expect_err("no listener");
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.connect_errors(), [ConnectError::Refused]);
    assert_ne!(trace.events[0].socket.local.port, 0);
}

#[tokio::test]
async fn trap_03_an_abandoned_connect_is_not_a_success() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let target = black_hole();
        let client = tcp4();
        client.set_nonblocking(true).expect("an option");
        let pending = client.connect(&target.into()).expect_err("no answer");
        assert_eq!(pending.raw_os_error(), Some(libc::EINPROGRESS));
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.connect_errors(), [ConnectError::Abandoned]);
    assert_eq!(trace.connected(), [] as [&tracer_engine::socket::SocketEvent; 0]);
}

#[tokio::test]
async fn trap_17_no_local_port_is_not_an_abandoned_connect() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", "40000 40001").expect("a sysctl");
        let listener = TcpListener::bind("127.0.0.1:30000").expect("a listener");
        let to = listener.local_addr().expect("an address");
        let taken = [TcpStream::connect(to).expect("a port"), TcpStream::connect(to).expect("another")];
        let none = TcpStream::connect(to).expect_err("no port is left");
        assert_eq!(none.kind(), ErrorKind::AddrNotAvailable);
        drop(taken);
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.connect_errors(), [ConnectError::NoLocalPort]);
}

#[tokio::test]
async fn trap_17_a_connect_without_a_route_is_not_seen() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        TcpStream::connect("192.0.2.1:80").expect_err("no route");
        TcpStream::connect("127.0.0.1:9").expect_err("no listener");
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.events.len(), 1, "{}", trace.list());
    assert_eq!(trace.connect_errors(), [ConnectError::Refused]);
}

#[tokio::test]
async fn reports_an_icmp_error_as_unreachable() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        sh("iptables -A INPUT -p tcp --dport 9 -j REJECT --reject-with icmp-host-unreachable");
        TcpStream::connect("127.0.0.1:9").expect_err("a rule rejects");
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.connect_errors(), [ConnectError::Unreachable(Unreachable::Host)]);
}

/// The ICMP error arrives while connect(2) still holds the socket's lock, so the kernel only stores the error and
/// leaves the socket open. The application then reads SO_ERROR, which clears the error, and closes the socket. The
/// probes must report the error, although the socket no longer has it at the close.
#[tokio::test]
async fn trap_23_reports_an_icmp_error_that_the_application_has_fetched() {
    let (client, router) = (Namespace::new(), Namespace::new());
    let mut trace = Trace::of(&client);
    // `ip link` finds the router's namespace by the ID of a thread in it.
    let router_thread = router.run(|| fs::read_link("/proc/thread-self").expect("a thread"));
    client.run(move || {
        let router = router_thread.file_name().and_then(|tid| tid.to_str()).expect("a thread's number").to_owned();
        sh(&format!(
            "ip link add near type veth peer name far netns {router}; ip addr add 10.99.0.1/24 dev near; ip link set near up"
        ));
    });
    router.run(|| {
        sh("ip addr add 10.99.0.2/24 dev far; ip link set far up; ip route add unreachable 10.98.0.9");
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("a sysctl");
    });
    client.run(|| {
        sh("ip route add default via 10.99.0.2");
        let to: SocketAddr = "10.98.0.9:80".parse().expect("an address");
        let error = TcpStream::connect_timeout(&to, Duration::from_secs(5)).expect_err("no route leads there");
        assert_eq!(error.raw_os_error(), Some(libc::EHOSTUNREACH), "{error}");
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.connect_errors(), [ConnectError::Unreachable(Unreachable::Host)]);
}

#[tokio::test]
async fn reports_a_connect_that_timed_out() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let target = black_hole();
        std::fs::write("/proc/sys/net/ipv4/tcp_syn_retries", "1").expect("a sysctl");
        let error = TcpStream::connect(target).expect_err("no answer");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    });
    trace.wait_for_ends(0, 1).await;
    assert_eq!(trace.connect_errors(), [ConnectError::TimedOut]);
}

#[tokio::test]
async fn reports_an_unanswered_syn_while_the_connect_is_pending() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let pending = namespace.run(|| {
        let target = black_hole();
        let client = tcp4();
        client.set_nonblocking(true).expect("an option");
        client.connect(&target.into()).expect_err("no answer");
        client
    });
    let is_retransmission = |change: &SocketChange| matches!(change, SocketChange::SynRetransmitted { .. });
    trace
        .wait_for("two retransmissions", |events| events.iter().filter(|e| is_retransmission(&e.change)).count() == 2)
        .await;
    drop(pending);
    trace.wait_for_ends(0, 1).await;

    let counts: Vec<u8> = trace
        .events
        .iter()
        .filter_map(|event| match event.change {
            SocketChange::SynRetransmitted { count, .. } => Some(count),
            _ => None,
        })
        .collect();
    // The probes report only the first and the third retransmission.
    assert_eq!(counts, [1, 3]);
    let first = &trace.events[0].socket;
    assert_eq!(first.remote.to_string(), "127.0.0.1:9");
    assert_ne!(first.local.port, 0);
}

#[tokio::test]
async fn reports_a_reset_as_sent_and_as_received() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let (mut client, server) = open_connection();
        SockRef::from(&server).set_linger(Some(Duration::ZERO)).expect("an option");
        drop(server);
        let reset = client.read(&mut [0; 1]).expect_err("a reset");
        assert_eq!(reset.kind(), ErrorKind::ConnectionReset);
    });
    trace.wait_for_ends(2, 0).await;
    let (client, server) = trace.only_connection();
    let (client, server) = (trace.close_of(client.socket.cookie), trace.close_of(server.socket.cookie));
    assert_eq!((client.reset, server.reset), (Some(Reset::Received), Some(Reset::Sent)));
    assert!(!client.unread && !server.unread);
}

#[tokio::test]
async fn a_close_with_unread_bytes_is_reported_as_a_sent_reset() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let (mut client, server) = open_connection();
        client.write_all(b"plaintext to a server that wants TLS").expect("a write");
        server.peek(&mut [0; 1]).expect("the client's data");
        drop(server);
        client.read(&mut [0; 1]).expect_err("a reset");
    });
    trace.wait_for_ends(2, 0).await;
    let (client, server) = trace.only_connection();
    // The kernel releases the port before it reports CLOSE. The event must still contain the port.
    let closed = trace.filter(|change| matches!(change, SocketChange::Closed(_)));
    assert!(closed.iter().all(|event| event.socket.local.port != 0), "{}", trace.list());
    let (client, server) = (trace.close_of(client.socket.cookie), trace.close_of(server.socket.cookie));
    assert_eq!((client.reset, client.unread), (Some(Reset::Received), false));
    assert_eq!((server.reset, server.unread), (Some(Reset::Sent), true));
}

#[tokio::test]
async fn reports_the_abort_of_a_half_closed_connection() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let (mut client, server) = open_connection();
        client.write_all(b"unread").expect("a write");
        client.shutdown(Shutdown::Write).expect("a FIN");
        server.peek(&mut [0; 1]).expect("the client's data");
        // This moves the server from CLOSE_WAIT to CLOSE. The six bytes before the FIN are unread. The FIN does not
        // count as a byte.
        drop(server);
        client.read(&mut [0; 1]).expect_err("a reset");
    });
    trace.wait_for_ends(2, 0).await;
    let (_, server) = trace.only_connection();
    let server = trace.close_of(server.socket.cookie);
    assert_eq!((server.reset, server.unread, server.received), (Some(Reset::Sent), true, 6));
}

#[tokio::test]
async fn trap_19_adopts_an_older_socket_at_its_close() {
    let namespace = Namespace::new();
    let (client, server) = namespace.run(open_connection);
    let to = server.local_addr().expect("an address");
    let mut trace = Trace::of(&namespace);
    drop(client);
    drop(server);
    trace.wait_for_ends(2, 0).await;
    let client = trace.events.iter().find(|event| event.socket.remote.port == to.port()).expect("the client's close");
    let close = trace.close_of(client.socket.cookie);
    assert_eq!((close.opened, close.reset), (None, None));
    assert_eq!(client.socket.owner.tid, 0);
}
