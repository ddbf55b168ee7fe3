//! Tests how the probes recover a change of a socket's state that they missed at first. They miss a change if the
//! kernel skips the eBPF program that handles the change, or if the kernel closes a socket without any event (trap 20
//! in `docs/kernel.md`).
//!
//! The kernel skips a program if an interrupt or another task triggers it while it is running on the same CPU. The
//! next hook that sees the socket then reports the missed change.
//!
//! The probes track each socket in a map, under the socket's cookie (the kernel's ID of the socket). The tests imitate
//! a missed change by editing this map. A socket's "opening" is its `Connected` or `Accepted` event.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tracer_engine::socket::{ConnectError, Direction, FinSender, Reset, SocketChange, SocketEvent, Unreachable};
use tracer_istio::net::Cookie;
use tracer_probes::{EventCounts, EventKind, ProbeConfig};

use crate::harness::{Namespace, Trace, address, assert_conserved, handshake, isolated_trace, set_option, sh, tcp4};
use crate::socket_map::{SocketMapEntry, skip_state_changes};

/// A traced connection. `entry` is a copy of one entry of the probes' socket map: a test can load it, edit it and store
/// it again.
struct TracedConnection {
    trace: Trace,
    entry: SocketMapEntry,
    client: TcpStream,
    server: TcpStream,
    /// The `Connected` and the `Accepted` event.
    opened: (SocketEvent, SocketEvent),
    /// Number of events in `trace` at the last call of `clear_opened`.
    events_before: usize,
}

impl TracedConnection {
    /// Opens a connection in the network `127.8.{net}.0/24`. The probes track it in a socket map with `1 << net` slots.
    /// Each test must use a different `net`, because `SocketMapEntry::open` finds the map by its number of slots.
    async fn new(net: u8) -> Self {
        loop {
            let mut connection = Self::open(net).await;
            let (client, server) = connection.cookies();
            // Try again if the map lacks one of the sockets. This happens if the low bits of both cookies are the same,
            // because both sockets then have the same slot.
            if connection.entry.load(client.0) && connection.entry.load(server.0) {
                return connection;
            }
        }
    }

    async fn open(net: u8) -> Self {
        let (namespace, mut trace) = isolated_trace(net, 1 << net);
        let entry = SocketMapEntry::open(1 << net);
        // Only a socket from a later jiffy than the probes' first event is known to be newer than the probes.
        namespace.run(move || drop(TcpStream::connect(format!("127.8.{net}.1:1"))));
        trace.wait_for_ends(0, 1).await;
        trace.events.clear();
        tokio::time::sleep(Duration::from_millis(30)).await;
        let (client, server) = namespace.run(move || {
            let listener = TcpListener::bind(format!("127.8.{net}.1:0")).expect("a listener");
            let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
            (client, listener.accept().expect("a connection").0)
        });
        trace.wait_for("a connection", |events| events.len() == 2).await;
        let (client_event, server_event) = trace.only_connection();
        let opened = (client_event.clone(), server_event.clone());
        assert!(handshake(&opened.0).is_some() && handshake(&opened.0) == handshake(&opened.1));
        Self { trace, entry, client, server, opened, events_before: 0 }
    }

    /// Sends five bytes from the client.
    async fn send_payload(&mut self) {
        self.client.write_all(b"hello").expect("a write");
        self.server.read_exact(&mut [0; 5]).expect("a read");
        self.trace.wait_for("payload at both ends", |events| events.len() == 4).await;
    }

    fn cookies(&self) -> (Cookie, Cookie) {
        (self.opened.0.socket.cookie, self.opened.1.socket.cookie)
    }

    /// Makes the probes forget that a socket is open, as if the kernel had skipped the program for its opening.
    fn clear_opened(&mut self, cookie: Cookie) {
        assert!(self.entry.load(cookie.0), "the socket is not tracked");
        if cookie == self.cookies().1 {
            self.entry.remove(cookie.0);
        } else {
            self.entry.clear_opened();
            self.entry.store(cookie.0);
        }
        self.events_before = self.trace.events.len();
    }

    /// Waits until the socket has had `count` new events since the call of `clear_opened`, and returns them.
    async fn wait_for_recovered(&mut self, cookie: Cookie, count: usize) -> Vec<SocketEvent> {
        let of_socket = |events: &[SocketEvent], before: usize| -> Vec<SocketEvent> {
            events[before..].iter().filter(|event| event.socket.cookie == cookie).cloned().collect()
        };
        let before = self.events_before;
        self.trace.wait_for("the skipped events", |events| of_socket(events, before).len() >= count).await;
        of_socket(&self.trace.events, before)
    }

    /// Closes both sockets and checks the counters.
    async fn close(mut self) {
        drop((self.client, self.server));
        self.trace.wait_for_ends(2, 0).await;
        self.trace.detach();
        assert_conserved(&self.trace.probes.read_counts().expect("counts"));
    }
}

/// Asserts that there are exactly two events. The first is the recovered `Connected` or `Accepted` event, with the same
/// handshake as the original event `opened`. The second has the first bytes, and its direction is `wanted`.
fn assert_open_then_first_bytes(events: &[SocketEvent], opened: &SocketEvent, wanted: Direction) {
    let [open, payload] = events else { panic!("{events:?}") };
    assert_eq!(handshake(open), handshake(opened));
    let is_wanted = matches!(payload.change, SocketChange::FirstBytes { direction, .. } if direction == wanted);
    assert!(is_wanted, "{payload:?}");
}

#[tokio::test]
async fn recovers_a_clients_opening_when_it_sends() {
    let mut connection = TracedConnection::new(11).await;
    let (client, _) = connection.cookies();
    connection.clear_opened(client);
    connection.client.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("a write");
    let recovered = connection.wait_for_recovered(client, 2).await;
    assert_open_then_first_bytes(&recovered, &connection.opened.0, Direction::Sent);
    let SocketChange::Connected { since, .. } = recovered[0].change else { panic!("{recovered:?}") };
    assert_eq!(since, recovered[0].at, "the time of the opening is unknown, so `since` must be the time of the event");
    connection.close().await;
}

#[tokio::test]
async fn recovers_a_servers_opening_when_it_receives() {
    let mut connection = TracedConnection::new(9).await;
    let (_, server) = connection.cookies();
    connection.clear_opened(server);
    connection.client.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("a write");
    let recovered = connection.wait_for_recovered(server, 2).await;
    assert_open_then_first_bytes(&recovered, &connection.opened.1, Direction::Received);
    connection.close().await;
}

#[tokio::test]
async fn recovers_a_servers_opening_when_it_sends_first() {
    let mut connection = TracedConnection::new(8).await;
    let (_, server) = connection.cookies();
    connection.clear_opened(server);
    connection.server.write_all(b"220 ready\r\n").expect("a write");
    let recovered = connection.wait_for_recovered(server, 2).await;
    assert_open_then_first_bytes(&recovered, &connection.opened.1, Direction::Sent);
    connection.close().await;
}

#[tokio::test]
async fn recovers_a_servers_opening_at_a_fin_but_not_after_payload() {
    let mut connection = TracedConnection::new(15).await;
    let (_, server) = connection.cookies();
    connection.clear_opened(server);
    connection.client.shutdown(Shutdown::Write).expect("a FIN");
    let recovered = connection.wait_for_recovered(server, 1).await;
    assert_eq!(handshake(&recovered[0]), handshake(&connection.opened.1));
    connection.close().await;

    // After payload, the probes cannot know whether they have missed only the accept.
    let mut connection = TracedConnection::new(15).await;
    let (_, server) = connection.cookies();
    connection.send_payload().await;
    connection.clear_opened(server);
    connection.server.write_all(b"hello").expect("a write");
    assert!(matches!(connection.wait_for_recovered(server, 1).await[0].change, SocketChange::Found(_)));
}

/// No packet after `clear_opened` triggers the recovery, so the probes report the client's opening only at the close.
/// Both sequence numbers have advanced by then, and the probes must calculate the initial ones.
#[tokio::test]
async fn recovers_an_opening_at_the_close() {
    let mut connection = TracedConnection::new(7).await;
    let (client, _) = connection.cookies();
    connection.send_payload().await;
    connection.clear_opened(client);
    SockRef::from(&connection.client).set_linger(Some(Duration::ZERO)).expect("an option");
    let TracedConnection { mut trace, opened, server: _open, client: closing, .. } = connection;
    drop(closing);
    trace.wait_for_ends(2, 0).await;
    let connects: Vec<_> = trace.connected().into_iter().map(handshake).collect();
    assert_eq!(connects, [handshake(&opened.0); 2]);
    let close = trace.close_of(client);
    assert_eq!((close.opened, close.sent, close.reset), (None, 5, Some(Reset::Sent)));
}

#[tokio::test]
async fn a_scan_recovers_a_close_from_the_packets() {
    let mut connection = TracedConnection::new(6).await;
    let (cookie, _) = connection.cookies();
    connection.send_payload().await;
    let TracedConnection { mut trace, mut entry, client, mut server, .. } = connection;
    server.write_all(b"bye").and_then(|()| server.shutdown(Shutdown::Write)).expect("a FIN");
    assert_eq!((&client).read_to_end(&mut Vec::new()).expect("the end"), 3);
    assert!(entry.load(cookie.0), "the socket is not tracked");
    drop((client, server));
    trace.wait_for_ends(2, 0).await;
    let exact = trace.close_of(cookie);
    // Restore the entry, as if the kernel had skipped the program for the close.
    entry.store(cookie.0);
    let first_new = trace.events.len();
    trace.scan_for_late_events();
    let recovered = &trace.events[first_new..];
    let [SocketEvent { socket, change: SocketChange::Closed(close), .. }] = recovered else { panic!("{recovered:?}") };
    assert_eq!((socket.cookie, close.sent, close.received, close.opened), (cookie, 5, 3, exact.opened));
    assert_eq!((close.reset, close.first_fin), (None, Some(FinSender::Peer)));
    entry.mark_reset();
    entry.store(cookie.0);
    trace.scan_for_late_events();
    let reset = &trace.events[first_new + 1..];
    let is_reset = |event: &SocketEvent| matches!(event.change, SocketChange::Closed(close) if close.reset == Some(Reset::Received));
    assert!(reset.len() == 1 && is_reset(&reset[0]), "{reset:?}");
    assert!(!entry.load(cookie.0), "the socket's slot is still occupied");
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert!(counts.recovered >= 1, "{counts:?}");
    assert_eq!(counts.missed, 0, "{counts:?}");
}

/// Lets a connect fail, which removes the socket's entry from the map. Puts the entry back, as if the kernel had
/// skipped the program for the failure. Returns the event that a stop recovers, and the event counts. `before` and
/// `after` are shell commands, which run before and after the SYN is sent.
async fn recover_failed_connect(net: u8, before: &'static str, after: &'static str) -> (SocketEvent, EventCounts) {
    let (namespace, mut trace) = isolated_trace(net, 1 << net);
    let mut entry = SocketMapEntry::open(1 << net);
    namespace.run(move || sh(before));
    let mut tries = 0..5;
    let (client, cookie) = loop {
        tries.next().expect("a tracked socket");
        let client = namespace.run(move || {
            let client = tcp4();
            client.set_nonblocking(true).expect("an option");
            client.connect(&address(&format!("127.8.{net}.1:9")).into()).expect_err("in progress");
            client
        });
        let cookie = client.cookie().expect("a cookie");
        namespace.flush_loopback();
        if entry.load(cookie) {
            break (client, cookie);
        }
        // An ICMP error that arrives after connect(2) has returned ends the connect at once.
        trace.wait_for_ends(0, 1).await;
        trace.events.clear();
    };
    namespace.run(move || sh(after));
    trace.wait_for_ends(0, 1).await;
    // This second connect(2) returns the error of the first, and clears the socket's addresses. The recovered event
    // must still contain the addresses.
    let to = address(&format!("127.8.{net}.1:9")).into();
    client.connect(&to).expect_err("the error of the failed connect");
    entry.store(cookie);
    let first_new = trace.events.len();
    trace.probes.flush_late_events().expect("a scan");
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    let [event] = &trace.events[first_new..] else { panic!("{}", trace.list()) };
    assert_eq!(event.socket.remote.to_string(), format!("127.8.{net}.1:9"));
    assert_ne!(event.socket.local.port, 0);
    (event.clone(), counts)
}

#[tokio::test]
async fn recovers_a_failed_connect_with_its_error() {
    const REJECT: &str = "iptables -A INPUT -p tcp --dport 9 -j REJECT --reject-with icmp-host-unreachable";
    let (recovered, counts) = recover_failed_connect(2, REJECT, "true").await;
    let SocketChange::ConnectFailed { error, .. } = recovered.change else { panic!("{recovered:?}") };
    assert_eq!(error, ConnectError::Unreachable(Unreachable::Host));
    assert_eq!(counts.lost(), 0, "{counts:?}");

    // A timeout leaves nothing in the socket. The wrong address hides its close, and its memory from the scan.
    let (namespace, mut trace, mut entry) = trace_with_map(2);
    let client = namespace.run(|| {
        sh("iptables -A INPUT -p tcp --dport 9 -j DROP");
        let client = tcp4();
        client.set_nonblocking(true).expect("an option");
        client.connect(&address("127.8.2.1:9").into()).expect_err("in progress");
        client
    });
    let cookie = client.cookie().expect("a cookie");
    assert!(entry.load(cookie), "the socket is not tracked");
    entry.change_address();
    entry.store(cookie);
    set_option(&client, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, 1);
    client.set_nonblocking(false).expect("an option");
    assert_eq!(client.send(b"x").expect_err("a timeout").raw_os_error(), Some(libc::ETIMEDOUT));
    trace.probes.flush_late_events().expect("a scan");
    trace.detach();
    let last = trace.events.last().map(|event| &event.change);
    assert!(matches!(last, Some(SocketChange::ConnectFailed { error: ConnectError::TimedOut, .. })), "{last:?}");
    let counts = trace.probes.read_counts().expect("counts");
    assert_eq!((counts.recovered, counts.lost()), (1, 0), "{counts:?}");
}

#[tokio::test]
async fn reports_a_recovered_failure_without_an_error_as_gone() {
    const DROP: &str = "iptables -A INPUT -p tcp --dport 9 -j DROP";
    let (recovered, counts) = recover_failed_connect(4, DROP, "iptables -F").await;
    // After `iptables -F`, a retransmitted SYN got through, and was answered with a reset. But `recover_failed_connect`
    // had copied the socket's entry before the reset, and later restored this old copy. So the probes do not know the
    // result of the connect, and count its `connect` event as lost.
    assert_eq!(recovered.change, SocketChange::Gone);
    assert_eq!(counts.of(EventKind::Connect).lost, 1, "{counts:?}");
}

#[tokio::test]
async fn trap_31_recovers_connects_of_which_every_state_change_was_skipped() {
    const RING_BYTES: u32 = 1 << 22;
    let (namespace, scope) = (Namespace::new(), vec!["127.8.31.0/24".parse().expect("a network")]);
    let mut trace = Trace::with(&namespace, &ProbeConfig { ring_bytes: RING_BYTES, scope, ..ProbeConfig::default() });
    skip_state_changes(RING_BYTES);
    let (cookies, thread) = namespace.run(|| {
        let (listener, to) = (TcpListener::bind("127.8.31.1:80").expect("a listener"), address("127.8.31.1:80").into());
        TcpStream::connect("127.9.31.1:1").expect_err("no listener outside of the scope");
        let [plain, fast, retrying] = [(); 3].map(|()| tcp4());
        plain.connect(&to).expect("a connection");
        plain.send(b"hello").expect("a write");
        // With Fast Open, the SYN has payload.
        set_option(&fast, libc::IPPROTO_TCP, libc::TCP_FASTOPEN_NO_COOKIE, 1);
        fast.send_to_with_flags(b"hello", &to, libc::MSG_FASTOPEN).expect("a connection");
        let refusing = address("127.8.31.1:1").into();
        retrying.connect(&refusing).expect_err("no listener");
        set_option(&retrying, libc::IPPROTO_TCP, libc::TCP_FASTOPEN_NO_COOKIE, 1);
        retrying.send_to_with_flags(b"hello", &refusing, libc::MSG_FASTOPEN).expect_err("no listener");
        retrying.connect(&to).expect("a connection");
        retrying.send(b"hello").expect("a write");
        for server in listener.incoming().take(3) {
            server.expect("a connection").read_exact(&mut [0; 5]).expect("a read");
        }
        let cookies = [plain, fast, retrying].map(|mut client| {
            assert_eq!(client.read(&mut [0]).expect("the server's FIN"), 0);
            Cookie(client.cookie().expect("a cookie"))
        });
        // SAFETY: a system call without arguments.
        (cookies, u32::try_from(unsafe { libc::gettid() }).expect("a thread's ID"))
    });
    let is_closed = |events: &[SocketEvent], cookie: Cookie| {
        events.iter().any(|event| event.socket.cookie == cookie && matches!(event.change, SocketChange::Closed(_)))
    };
    trace.wait_for("the closes", |events| cookies.iter().all(|cookie| is_closed(events, *cookie))).await;
    trace.detach();
    for cookie in cookies {
        let connected = trace.connected().into_iter().filter(|event| event.socket.cookie == cookie);
        let connected: Vec<_> = connected.map(|event| (event.socket.remote.port, event.socket.owner.tid)).collect();
        assert_eq!(connected, [(80, thread)], "{}", trace.list());
        assert_eq!(trace.close_of(cookie).first_fin, Some(FinSender::Peer));
    }
    assert_eq!(trace.payloads(cookies[0], Direction::Sent).len(), 1, "{}", trace.list());
    assert_eq!(trace.connect_errors(), [ConnectError::Refused; 2], "{}", trace.list());
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert!(counts.recovered >= 8 && counts.lost() == 0, "{counts:?}");
}

/// A client becomes ESTABLISHED before it sends the last ACK of the handshake. If the probes miss this change of state
/// and the client stays idle, the recovery relies on that ACK. The test has to imitate the ACK, because the client
/// sends the real one before the test can call `clear_opened`. So the test makes the server send a TCP keep-alive. The
/// client answers with an ACK that looks like the last ACK of the handshake.
#[tokio::test]
async fn recovers_a_clients_opening_when_it_acknowledges() {
    let mut connection = TracedConnection::new(12).await;
    let (client, _) = connection.cookies();
    connection.clear_opened(client);
    let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(1)).with_interval(Duration::from_secs(1));
    SockRef::from(&connection.server).set_tcp_keepalive(&keepalive).expect("an option");
    let recovered = connection.wait_for_recovered(client, 1).await;
    assert_eq!(handshake(&recovered[0]), handshake(&connection.opened.0));
    let since =
        |event: &SocketEvent| if let SocketChange::Connected { since, .. } = event.change { Some(since) } else { None };
    assert_eq!(
        since(&recovered[0]),
        since(&connection.opened.0),
        "the packet looks like the last ACK of the handshake, so `since` must be the start of the connect"
    );
    connection.close().await;
}

/// After a failed connect, an application can connect again with the same socket, and thus with the same cookie. If the
/// kernel skipped the program for the failure, the entry of the first connect still exists.
#[tokio::test]
async fn distinguishes_a_second_connect_from_an_unfinished_first() {
    const NET: u8 = 1;
    let (namespace, mut trace) = isolated_trace(NET, 1 << NET);
    let mut entry = SocketMapEntry::open(1 << NET);
    let (client, listener) = namespace.run(|| {
        sh("iptables -A INPUT -p tcp --dport 9 -j DROP");
        let client = tcp4();
        client.set_nonblocking(true).expect("an option");
        client.connect(&address(&format!("127.8.{NET}.1:9")).into()).expect_err("in progress");
        (client, TcpListener::bind(format!("127.8.{NET}.2:0")).expect("a listener"))
    });
    let cookie = client.cookie().expect("a cookie");
    assert!(entry.load(cookie), "the socket is not tracked");
    namespace.run(|| sh("iptables -F"));
    trace.wait_for_ends(0, 1).await;
    let first_target = address(&format!("127.8.{NET}.1:9")).into();
    client.connect(&first_target).expect_err("the error of the first connect");
    entry.store(cookie);
    let before = trace.events.len();
    let to = listener.local_addr().expect("an address");
    client.connect(&to.into()).expect_err("in progress");
    trace.wait_for("the second connection", |events| events.len() == before + 3).await;
    let recovered: Vec<_> = trace.events[before..].iter().filter(|event| event.socket.cookie.0 == cookie).collect();
    let [gone, open] = recovered[..] else { panic!("{}", trace.list()) };
    assert_eq!((&gone.change, gone.socket.remote.to_string()), (&SocketChange::Gone, format!("127.8.{NET}.1:9")));
    let SocketChange::Connected { since, .. } = open.change else { panic!("{open:?}") };
    assert!(since >= gone.at, "the second connect started later: {open:?}");
    assert_eq!(open.socket.remote.to_string(), to.to_string());
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert_eq!(counts.of(EventKind::Connect).lost, 1, "the result of the first connect is lost: {counts:?}");
}

/// With Fast Open, the kernel creates the accepted socket as soon as the SYN arrives. In this test, the socket stays in
/// SYN_RECV, because a firewall rule drops the last ACK of the handshake.
#[tokio::test]
async fn reports_a_socket_of_fast_open_once_when_it_is_open() {
    const NET: u8 = 23;
    let (namespace, mut trace) = isolated_trace(NET, 1024);
    let (client, child) = namespace.run(|| {
        // Enables Fast Open for clients and servers, and lets both use it without a Fast Open cookie.
        std::fs::write("/proc/sys/net/ipv4/tcp_fastopen", "1539").expect("a sysctl");
        let to = address(&format!("127.8.{NET}.1:8080"));
        let listener = tcp4();
        listener.bind(&to.into()).expect("an address");
        set_option(&listener, libc::IPPROTO_TCP, libc::TCP_FASTOPEN, 5);
        listener.listen(5).expect("a listener");
        sh("iptables -A INPUT -p tcp --dport 8080 --tcp-flags SYN,ACK ACK -j DROP");
        let client = tcp4();
        client.send_to_with_flags(b"hello", &to.into(), libc::MSG_FASTOPEN).expect("data on the SYN");
        (client, listener.accept().expect("a child").0)
    });
    let cookie = child.cookie().expect("a cookie");
    trace.drain();
    assert!(trace.accepted().is_empty(), "{}", trace.list());
    namespace.run(|| sh("iptables -F"));
    trace.wait_for("an accepted socket", |events| events.iter().any(|event| event.socket.cookie.0 == cookie)).await;
    assert_eq!(trace.accepted().len(), 1, "{}", trace.list());
    drop((client, child));
    trace.wait_for_ends(2, 0).await;
}

/// Returns a namespace, the probes that trace it, and an entry of their socket map. The map has 2 to the power of `net`
/// slots.
fn trace_with_map(net: u8) -> (Namespace, Trace, SocketMapEntry) {
    let (namespace, trace) = isolated_trace(net, 1 << net);
    (namespace, trace, SocketMapEntry::open(1 << net))
}

/// Scans the tracked sockets once, and returns the cookies of those that the scan reports as gone.
fn scan(trace: &mut Trace) -> Vec<u64> {
    let before = trace.events.len();
    trace.scan_for_gone_sockets();
    let gone = &trace.events[before..];
    assert!(gone.iter().all(|event| event.change == SocketChange::Gone), "{}", trace.list());
    gone.iter().map(|event| event.socket.cookie.0).collect()
}

fn open_connection(namespace: &Namespace, net: u8) -> (TcpStream, TcpStream) {
    namespace.run(move || {
        let listener = TcpListener::bind(format!("127.8.{net}.1:0")).expect("a listener");
        let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        (client, listener.accept().expect("a connection").0)
    })
}

#[tokio::test]
async fn trap_20_reports_a_socket_without_a_close_event_as_gone() {
    const NET: u8 = 16;
    let (namespace, mut trace, mut entry) = trace_with_map(NET);
    let held = open_connection(&namespace, NET);
    let closed = open_connection(&namespace, NET);
    trace.wait_for("both connections", |events| events.len() == 4).await;
    let port = closed.0.local_addr().expect("an address").port();
    let is_closed_one = |event: &&SocketEvent| event.socket.local.port == port;
    let cookie = trace.connected().into_iter().find(is_closed_one).expect("the client").socket.cookie.0;
    assert!(entry.load(cookie), "the socket is not tracked");

    drop(closed);
    trace.wait_for_ends(2, 0).await;
    let mut closed_entry = SocketMapEntry::open(1 << NET);
    assert!(!closed_entry.load(cookie), "the closed socket is still tracked");
    // Restore the entry, as if the close had not been reported.
    entry.store(cookie);
    assert_eq!(scan(&mut trace), [0; 0], "a socket is reported only after two scans");
    assert_eq!(scan(&mut trace), [cookie]);
    assert!(!closed_entry.load(cookie), "the scan must free the socket's slot");
    assert_eq!(scan(&mut trace), [0; 0], "no socket is reported twice");

    // The sockets in `held` are still tracked.
    drop(held);
    trace.wait_for_ends(4, 0).await;
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert!(counts.of(EventKind::Close).decoded >= 5, "{counts:?}");
}

#[tokio::test]
async fn trap_20_notices_another_socket_at_the_same_memory_address() {
    let (namespace, mut trace, mut entry) = trace_with_map(14);
    let held = open_connection(&namespace, 14);
    trace.wait_for("a connection", |events| events.len() == 2).await;
    let cookie = trace.connected()[0].socket.cookie.0;
    assert!(entry.load(cookie), "the socket is not tracked");
    // Store the entry under another cookie. This imitates an earlier socket that closed without an event, and whose
    // memory the kernel then reused for the client's socket.
    let previous = 1 << 60;
    entry.store(previous);
    assert_eq!((scan(&mut trace), scan(&mut trace)), (vec![], vec![previous]));
    drop(held);
    trace.wait_for_ends(2, 0).await;
}

/// If the kernel creates two sockets for one handshake, both have the same cookie. The probes distinguish the two
/// sockets by their memory addresses.
#[tokio::test]
async fn ignores_the_close_of_another_socket_with_the_same_cookie() {
    const NET: u8 = 3;
    let (namespace, mut trace, mut entry) = trace_with_map(NET);
    let (client, server) = open_connection(&namespace, NET);
    trace.wait_for("a connection", |events| events.len() == 2).await;
    let cookie = trace.connected()[0].socket.cookie.0;
    assert!(entry.load(cookie), "the socket is not tracked");
    entry.change_address();
    entry.store(cookie);
    drop((client, server));
    // The entry for the client's cookie now has a different memory address, and seems to belong to another socket. So
    // the probes ignore the client's close, and report only the server's.
    trace.wait_for_ends(1, 0).await;
    assert!(entry.load(cookie), "the close must not remove the entry of another socket");
    trace.scan_for_gone_sockets();
    assert!(!entry.load(cookie) && trace.close_of(Cookie(cookie)).first_fin == Some(FinSender::This));
}

#[tokio::test]
async fn trap_31_a_reset_before_the_last_ack_of_a_skipped_connect_is_no_refusal() {
    const RING_BYTES: u32 = 1 << 24;
    let (namespace, scope) = (Namespace::new(), vec!["127.8.32.0/24".parse().expect("a network")]);
    let mut trace = Trace::with(&namespace, &ProbeConfig { ring_bytes: RING_BYTES, scope, ..ProbeConfig::default() });
    skip_state_changes(RING_BYTES);
    let cookie = namespace.run(|| {
        // Every listener accepts Fast Open without a cookie, so the server has its socket before the client's ACK.
        sh("echo 0x603 > /proc/sys/net/ipv4/tcp_fastopen");
        let (listener, mut client) = (TcpListener::bind("127.8.32.1:80").expect("a listener"), tcp4());
        set_option(&client, libc::IPPROTO_TCP, libc::TCP_FASTOPEN_NO_COOKIE, 1);
        set_option(&client, libc::IPPROTO_TCP, libc::TCP_QUICKACK, 0);
        client
            .send_to_with_flags(b"hello", &address("127.8.32.1:80").into(), libc::MSG_FASTOPEN)
            .expect("a connection");
        // The unread payload turns the close into a reset.
        drop(listener.accept().expect("a connection"));
        assert_eq!(client.read(&mut [0]).expect_err("a reset").kind(), std::io::ErrorKind::ConnectionReset);
        Cookie(client.cookie().expect("a cookie"))
    });
    let has_ended = |event: &SocketEvent| {
        event.socket.cookie == cookie
            && matches!(event.change, SocketChange::Closed(_) | SocketChange::ConnectFailed { .. })
    };
    trace.wait_for("the client's end", |events| events.iter().any(has_ended)).await;
    assert_eq!(trace.connect_errors(), [], "{}", trace.list());
    assert_eq!(trace.close_of(cookie).reset, Some(Reset::Received));
}
