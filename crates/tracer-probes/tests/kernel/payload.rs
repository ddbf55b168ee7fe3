//! Tests how the probes capture the first payload in each direction of a connection.
//!
//! A test with `trap_15` in its name checks trap 15 of `docs/kernel.md#traps`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use tracer_engine::socket::{Direction, Payload, SocketChange};
use tracer_probes::{HookState, ProbeConfig};

use crate::harness::{Namespace, Trace, set_option, sh, tcp4};

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: web.shop\r\n\r\n";
const RESPONSE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nserver: envoy\r\ncontent-length: 0\r\n\r\n";

/// Sends `request`, then `response`, then `request` again, each in one write. `prepare` can set options of the
/// listener.
fn exchange(request: &[u8], response: &[u8], prepare: impl FnOnce(&TcpListener)) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    prepare(&listener);
    let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
    client.write_all(request).expect("a write");
    let (mut server, _) = listener.accept().expect("a connection");
    server.read_exact(&mut vec![0; request.len()]).expect("the request");
    server.write_all(response).expect("a write");
    client.read_exact(&mut vec![0; response.len()]).expect("the response");
    client.write_all(request).expect("a write");
    server.read_exact(&mut vec![0; request.len()]).expect("the request");
    drop(client);
    server.read_to_end(&mut Vec::new()).expect("the end");
}

fn is_request(payload: &Payload) -> bool {
    matches!(payload, Payload::Http1 { host: Some(host) } if &**host == "web.shop")
}

/// Returns a ClientHello of `length` bytes: a large key share, then the server name.
fn client_hello(length: usize) -> Vec<u8> {
    let name = b"\x00\x00\x00\x0d\x00\x0b\x00\x00\x08web.shop";
    let share = length - 9 - 2 - 32 - 1 - 4 - 2 - 2 - 4 - name.len();
    let mut extensions = vec![0, 51];
    extensions.extend(u16::try_from(share).expect("a length").to_be_bytes());
    extensions.extend(vec![9; share]);
    extensions.extend(name);
    let mut body = vec![3, 3];
    body.extend([7; 32]);
    body.extend([0, 0, 2, 0x13, 1, 1, 0]);
    body.extend(u16::try_from(extensions.len()).expect("a length").to_be_bytes());
    body.extend(extensions);
    let mut record = vec![22, 3, 1];
    record.extend(u16::try_from(body.len() + 4).expect("a length").to_be_bytes());
    record.extend([1, 0]);
    record.extend(u16::try_from(body.len()).expect("a length").to_be_bytes());
    record.extend(body);
    assert_eq!(record.len(), length);
    record
}

#[tokio::test]
async fn both_sockets_report_each_direction_once() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| exchange(REQUEST, RESPONSE, |_| {}));
    trace.wait_for_ends(2, 0).await;

    let (client, server) = trace.only_connection();
    let (client, server) = (client.socket.cookie, server.socket.cookie);
    for (cookie, direction) in [(client, Direction::Sent), (server, Direction::Received)] {
        let payloads = trace.payloads(cookie, direction);
        assert!(matches!(payloads.as_slice(), [one] if is_request(one)), "{}", trace.list());
    }
    for (cookie, direction) in [(client, Direction::Received), (server, Direction::Sent)] {
        let payloads = trace.payloads(cookie, direction);
        let [Payload::HttpResponse(response)] = payloads.as_slice() else { panic!("{}", trace.list()) };
        assert_eq!((response.status, response.envoy), (503, true));
    }
}

#[tokio::test]
async fn reports_accept_then_first_bytes_then_close() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| exchange(REQUEST, RESPONSE, |_| {}));
    trace.wait_for_ends(2, 0).await;
    let server = trace.accepted()[0].socket.cookie;
    let order: Vec<u8> = trace
        .events
        .iter()
        .filter(|event| event.socket.cookie == server)
        .map(|event| match event.change {
            SocketChange::Accepted { .. } => 0,
            SocketChange::FirstBytes { .. } => 1,
            _ => 2,
        })
        .collect();
    assert_eq!(order, [0, 1, 1, 2]);
}

#[tokio::test]
async fn reports_a_retransmitted_first_segment_once() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        // Drops the request once. So the receiver gets the next segment first, and the sender sends the request twice.
        sh("iptables -A INPUT -p tcp -m string --algo bm --string 'GET /' \
            -m limit --limit 1/hour --limit-burst 1 -j DROP");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        client.set_nodelay(true).expect("an option");
        let (mut server, _) = listener.accept().expect("a connection");
        client.write_all(REQUEST).expect("a write");
        client.write_all(b"the body of it").expect("a write");
        drop(client);
        server.read_to_end(&mut Vec::new()).expect("the request and its body");
    });
    trace.wait_for_ends(2, 0).await;
    let (client, server) = trace.only_connection();
    let [sent, received] = [
        trace.payloads(client.socket.cookie, Direction::Sent),
        trace.payloads(server.socket.cookie, Direction::Received),
    ];
    assert!(matches!(sent.as_slice(), [one] if is_request(one)), "{}", trace.list());
    assert!(matches!(received.as_slice(), [one] if is_request(one)), "{}", trace.list());
    assert!(trace.close_of(client.socket.cookie).sent > (REQUEST.len() + 14) as u64, "the request must be sent twice");
}

#[tokio::test]
async fn trap_15_reads_a_client_hello_of_two_kilobytes() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    // With the usual MTU of 1500 bytes, the ClientHello is split into two segments.
    namespace.run(|| {
        sh("ip link set lo mtu 1500");
        exchange(&client_hello(2000), RESPONSE, |_| {});
    });
    trace.wait_for_ends(2, 0).await;
    let client = trace.only_connection().0.socket.cookie;
    let payloads = trace.payloads(client, Direction::Sent);
    let [Payload::ClientHello(hello)] = payloads.as_slice() else { panic!("{}", trace.list()) };
    assert_eq!((hello.sni.as_deref(), hello.complete), (Some("web.shop"), true));
}

#[tokio::test]
async fn trap_15_a_server_name_beyond_the_captured_bytes_is_missing() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| exchange(&client_hello(3000), RESPONSE, |_| {}));
    trace.wait_for_ends(2, 0).await;
    let client = trace.only_connection().0.socket.cookie;
    let payloads = trace.payloads(client, Direction::Sent);
    let [Payload::ClientHello(hello)] = payloads.as_slice() else { panic!("{}", trace.list()) };
    assert_eq!((hello.sni.as_deref(), hello.complete), (None, false));
}

/// With TCP_DEFER_ACCEPT, the kernel creates the accepted socket only when payload arrives. The probes see this payload
/// before the accepted socket exists, so they see it on the listener.
#[tokio::test]
async fn trap_18_payload_before_a_deferred_accept_belongs_to_the_accepted_socket() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        exchange(REQUEST, RESPONSE, |listener| {
            set_option(listener, libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, 5);
        });
    });
    trace.wait_for_ends(2, 0).await;
    let server = trace.only_connection().1.socket.cookie;
    let payloads = trace.payloads(server, Direction::Received);
    assert!(matches!(payloads.as_slice(), [one] if is_request(one)), "{}", trace.list());
}

#[tokio::test]
async fn trap_18_payload_on_the_last_ack_of_the_handshake_belongs_to_the_accepted_socket() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let client = tcp4();
        // On a client, this option delays the last ACK of the handshake until it can carry data.
        set_option(&client, libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, 5);
        client.connect(&listener.local_addr().expect("an address").into()).expect("a connection");
        (&client).write_all(REQUEST).expect("a write");
        let (mut server, _) = listener.accept().expect("a connection");
        server.read_exact(&mut vec![0; REQUEST.len()]).expect("the request");
    });
    trace.wait_for_ends(2, 0).await;
    let server = trace.only_connection().1.socket.cookie;
    let payloads = trace.payloads(server, Direction::Received);
    assert!(matches!(payloads.as_slice(), [one] if is_request(one)), "{}", trace.list());
}

/// The first bytes of an HTTP/2 client: the preface and empty SETTINGS.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The preface arrives before the accepted socket exists, and the HEADERS frame afterwards.
#[tokio::test]
async fn trap_18_reads_the_http2_headers_after_an_early_preface() {
    /// A HEADERS frame with the method GET, the path `/`, the scheme `http` and the authority `web.shop`.
    const REQUEST_HEADERS: &[u8] = b"\0\0\x0d\x01\x05\0\0\0\x01\x82\x84\x86\x41\x08web.shop";
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        set_option(&listener, libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, 5);
        let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        client.write_all(HTTP2_PREFACE).expect("a write");
        let (mut server, _) = listener.accept().expect("a connection");
        client.write_all(REQUEST_HEADERS).expect("a write");
        server.read_exact(&mut vec![0; HTTP2_PREFACE.len() + REQUEST_HEADERS.len()]).expect("the request");
    });
    trace.wait_for_ends(2, 0).await;
    let server = trace.only_connection().1.socket.cookie;
    let payloads = trace.payloads(server, Direction::Received);
    let [_, Payload::Http2 { authority: Some(authority) }] = payloads.as_slice() else { panic!("{}", trace.list()) };
    assert_eq!(authority, "web.shop");
}

/// The server sends its SETTINGS, the acknowledgement of the client's SETTINGS, and the response in separate segments.
#[tokio::test]
async fn reads_an_http2_response_after_the_settings() {
    const SETTINGS: &[u8] = b"\0\0\x06\x04\0\0\0\0\0\0\x03\0\0\0\x64";
    const ACKNOWLEDGED: &[u8] = b"\0\0\0\x04\x01\0\0\0\0";
    /// A HEADERS frame with `:status: 404`, which is encoded as an index into HPACK's static table.
    const RESPONSE_HEADERS: &[u8] = b"\0\0\x01\x01\x05\0\0\0\x01\x8d";
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        client.write_all(HTTP2_PREFACE).expect("a write");
        let (mut server, _) = listener.accept().expect("a connection");
        server.set_nodelay(true).expect("an option");
        for frame in [SETTINGS, ACKNOWLEDGED, RESPONSE_HEADERS] {
            server.write_all(frame).expect("a write");
            client.read_exact(&mut vec![0; frame.len()]).expect("the frame");
        }
    });
    trace.wait_for_ends(2, 0).await;
    let client = trace.only_connection().0.socket.cookie;
    let payloads = trace.payloads(client, Direction::Received);
    let [Payload::Http2Response { .. }, _, Payload::HttpResponse(response)] = payloads.as_slice() else {
        panic!("{}", trace.list())
    };
    assert_eq!((response.status, response.empty_body), (404, Some(true)));
}

#[tokio::test]
async fn attaches_no_payload_programs_if_first_bytes_are_off() {
    let namespace = Namespace::new();
    let config = ProbeConfig { first_bytes: false, ..ProbeConfig::default() };
    let mut trace = Trace::with(&namespace, &config);
    namespace.run(|| exchange(REQUEST, RESPONSE, |_| {}));
    trace.wait_for_ends(2, 0).await;
    assert!(trace.filter(|change| matches!(change, SocketChange::FirstBytes { .. })).is_empty(), "{}", trace.list());
    let off: Vec<&str> =
        trace.probes.hooks().iter().filter(|hook| hook.state == HookState::Off).map(|hook| hook.name).collect();
    assert_eq!(
        off,
        ["cgroup_skb/egress", "cgroup_skb/ingress", "dns/ingress", "dns/egress", "cgroup/connect4", "cgroup/connect6"]
    );
}
