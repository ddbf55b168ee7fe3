//! Generates the kernel events of connections: connect, accept, send, close. Both sockets of a connection have events.
//! A test that simulates one node keeps only the events of that node's network namespaces.

use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::socket::{
    Close, ConnectError, Direction, FinSender, Handshake, Payload, Reset, Socket, SocketChange, SocketEvent,
    SocketOwner,
};
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, NetNs};

/// The simulated network, with all kernel events so far.
pub(crate) struct Wire {
    pub(crate) now: Ktime,
    cookie: u64,
    port: u16,
    isn: u32,
    pub(crate) events: Vec<SocketEvent>,
}

/// A process in a network namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pub(crate) netns: u32,
    pub(crate) ip: IpAddr,
    pub(crate) uid: u32,
    pub(crate) tid: u32,
}

/// A connection with its two sockets.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) client: Socket,
    pub(crate) server: Option<Socket>,
    since: Ktime,
    pub(crate) handshake: Option<Handshake>,
    sent: u64,
    received: u64,
    client_has_sent: bool,
    server_has_sent: bool,
    opened: Ktime,
}

/// The side that sends a payload, a FIN or a RST.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sender {
    Client,
    Server,
}

impl Connection {
    fn isn(&self) -> Option<u32> {
        self.handshake.map(|handshake| handshake.client_isn)
    }
}

impl Wire {
    pub(crate) fn new() -> Self {
        Self { now: Ktime(1_000_000_000), cookie: 100, port: 40_000, isn: 7, events: Vec::new() }
    }

    pub(crate) fn advance(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    pub(crate) fn connect(&mut self, from: Process, to: Endpoint) -> Connection {
        self.port = self.port.checked_add(1).unwrap_or(32_768);
        self.connect_from(from, Endpoint::new(from.ip, self.port), to)
    }

    pub(crate) fn connect_from(&mut self, from: Process, local: Endpoint, to: Endpoint) -> Connection {
        self.tick();
        self.isn = self.isn.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let handshake = Handshake { client_isn: self.isn, server_isn: self.isn.rotate_left(11) };
        let client = self.socket(from, local, to, from.tid);
        Connection {
            client,
            server: None,
            since: self.now,
            handshake: Some(handshake),
            sent: 0,
            received: 0,
            client_has_sent: false,
            server_has_sent: false,
            opened: self.now,
        }
    }

    /// Accepts a connection. `at` is the server's process. `local` and `remote` are the addresses of the server's
    /// socket, after any iptables REDIRECT to a proxy.
    pub(crate) fn accept(&mut self, conn: &mut Connection, at: Process, local: Endpoint, remote: Endpoint) {
        self.establish(conn);
        let server = self.socket(at, local, remote, 0);
        conn.server = Some(server);
        self.tick();
        self.emit(server, SocketChange::Accepted { handshake: conn.handshake });
    }

    pub(crate) fn establish(&mut self, conn: &mut Connection) {
        self.tick();
        conn.opened = self.now;
        let change = SocketChange::Connected { since: conn.since, handshake: conn.handshake };
        self.emit(conn.client, change);
    }

    pub(crate) fn fail(&mut self, conn: &Connection, error: ConnectError) {
        self.tick();
        self.emit(conn.client, SocketChange::ConnectFailed { since: conn.since, error, client_isn: conn.isn() });
    }

    pub(crate) fn retransmit(&mut self, conn: &Connection, count: u8) {
        self.emit(conn.client, SocketChange::SynRetransmitted { since: conn.since, count, client_isn: conn.isn() });
    }

    pub(crate) fn send(&mut self, conn: &mut Connection, by: Sender, payload: &Payload) {
        self.tick();
        let (first, ends) = match by {
            Sender::Client => (
                !std::mem::replace(&mut conn.client_has_sent, true),
                [(Some(conn.client), Direction::Sent), (conn.server, Direction::Received)],
            ),
            Sender::Server => (
                !std::mem::replace(&mut conn.server_has_sent, true),
                [(conn.server, Direction::Sent), (Some(conn.client), Direction::Received)],
            ),
        };
        *(if by == Sender::Client { &mut conn.sent } else { &mut conn.received }) += 100;
        for (socket, direction) in ends {
            if let (Some(socket), true) = (socket, first) {
                self.emit(socket, SocketChange::FirstBytes { direction, payload: payload.clone() });
            }
        }
    }

    /// Sends an HTTP/2 answer in two segments: first the SETTINGS frame, then the response headers. `head` is the
    /// payload with these headers.
    pub(crate) fn send_http2_answer(&mut self, conn: &mut Connection, head: &Payload) {
        self.send(conn, Sender::Server, &Payload::Http2Response { status: None });
        conn.server_has_sent = false;
        self.send(conn, Sender::Server, head);
    }

    /// Closes the connection. `by` is the side that sends the first FIN.
    pub(crate) fn close(&mut self, conn: &Connection, by: Sender) {
        let first = |end: Sender| Some(if end == by { FinSender::This } else { FinSender::Peer });
        self.emit_closes(conn, None, None, first(Sender::Client), first(Sender::Server));
    }

    /// Closes the connection with a RST. `by` is the side that sends the RST.
    pub(crate) fn reset(&mut self, conn: &Connection, by: Sender) {
        let reset = |end: Sender| Some(if end == by { Reset::Sent } else { Reset::Received });
        self.emit_closes(conn, reset(Sender::Client), reset(Sender::Server), None, None);
    }

    /// Frees the client's socket without a close event.
    pub(crate) fn vanish(&mut self, conn: &Connection) {
        self.tick();
        self.emit(conn.client, SocketChange::Gone);
    }

    fn emit_closes(
        &mut self,
        conn: &Connection,
        client_reset: Option<Reset>,
        server_reset: Option<Reset>,
        client_fin: Option<FinSender>,
        server_fin: Option<FinSender>,
    ) {
        self.tick();
        let opened = Some(conn.opened);
        let unread = client_reset == Some(Reset::Received) && conn.client_has_sent && !conn.server_has_sent;
        let client = Close {
            opened,
            sent: conn.sent,
            received: conn.received,
            reset: client_reset,
            first_fin: client_fin,
            unread: false,
            timed_out: false,
            dialogue: None,
        };
        let server = Close {
            opened,
            sent: conn.received,
            received: conn.sent,
            reset: server_reset,
            first_fin: server_fin,
            unread,
            timed_out: false,
            dialogue: None,
        };
        if let Some(socket) = conn.server {
            self.emit(socket, SocketChange::Closed(server));
        }
        self.emit(conn.client, SocketChange::Closed(client));
    }

    fn socket(&mut self, process: Process, local: Endpoint, remote: Endpoint, tid: u32) -> Socket {
        self.cookie += 1;
        let Process { netns, uid, .. } = process;
        let owner = SocketOwner {
            netns: NetNs(netns),
            uid,
            tid,
            mark: 0,
            cgroup: CgroupId(u64::from(netns)),
            ..SocketOwner::default()
        };
        Socket { cookie: Cookie(self.cookie), local, remote, owner }
    }

    fn emit(&mut self, socket: Socket, change: SocketChange) {
        self.events.push(SocketEvent { at: self.now, socket, change });
    }

    fn tick(&mut self) {
        self.advance(Duration::from_micros(40));
    }
}

/// First payloads as real clients and proxies send them.
pub(crate) mod payloads {
    use tracer_engine::socket::{ClientHello, HttpResponse, Payload, ResponseBody};
    use tracer_istio::net::Name;

    pub(crate) fn http(host: &str) -> Payload {
        Payload::Http1 { host: Some(host.into()) }
    }

    pub(crate) fn http2(authority: &str) -> Payload {
        Payload::Http2 { authority: Some(authority.into()) }
    }

    pub(crate) fn tls(sni: &str) -> Payload {
        Payload::ClientHello(ClientHello {
            sni: Some(sni.into()),
            alpn: [Name::from("h2")].into_iter().collect(),
            complete: true,
        })
    }

    /// Returns the ClientHello of a proxy that connects to this Service port.
    pub(crate) fn mesh_tls(host: &str, port: u16) -> Payload {
        Payload::ClientHello(ClientHello {
            sni: Some(format!("outbound_.{port}_._.{host}").into()),
            alpn: ["istio-peer-exchange", "istio"].map(Name::from).into_iter().collect(),
            complete: true,
        })
    }

    pub(crate) const OTHER: Payload = Payload::Other;
    pub(crate) const SERVER_HELLO: Payload = Payload::TlsAnswer { alert: false, length: 100 };

    /// Returns the application's response as the source's proxy forwards it.
    pub(crate) fn app_response(status: u16) -> Payload {
        response(status, Some(true), Some(ResponseBody::Other))
    }

    /// Returns a response that the source's proxy creates itself.
    pub(crate) fn source_proxy_response(status: u16) -> Payload {
        let body = (status == 503).then_some(ResponseBody::UpstreamConnectError);
        response(status, Some(false), body)
    }

    /// Returns a response that the destination's proxy has created itself, in the form in which the source's proxy
    /// forwards it.
    pub(crate) fn destination_proxy_response(status: u16, body: ResponseBody) -> Payload {
        response(status, Some(true), Some(body))
    }

    pub(crate) fn response(status: u16, upstream_service_time: Option<bool>, body: Option<ResponseBody>) -> Payload {
        Payload::HttpResponse(HttpResponse { status, upstream_service_time, envoy: true, empty_body: None, body })
    }

    /// Returns the application's response without any proxy in between.
    pub(crate) fn direct_response(status: u16) -> Payload {
        Payload::HttpResponse(HttpResponse {
            status,
            upstream_service_time: Some(false),
            envoy: false,
            empty_body: None,
            body: Some(ResponseBody::Other),
        })
    }
}
