//! Simulates the connections of one call. The files `truth.jsonl` in `testing/data/truth` contain the decisions of both
//! proxies for each call. This module turns each decision into kernel events, modelled on the events that real Envoys
//! caused.

use super::wire::{Connection, Process, Sender, Wire, payloads};
use super::{CallLine, Cluster, DestinationPath, Hop, SourcePath, TruthLine};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_engine::socket::{ClientHello, Payload, SocketEvent};
use tracer_istio::net::{Endpoint, Name};

/// The kernel events of one call.
pub(super) struct SimulatedCall {
    pub(super) events: Vec<SocketEvent>,
    /// The network namespace of the client's pod.
    pub(super) source: u32,
    /// The network namespace of the destination.
    pub(super) destination: u32,
}

struct Simulation<'a> {
    cluster: &'a Cluster,
    call: &'a CallLine,
    expected: &'a TruthLine,
    wire: Wire,
    app: Process,
}

/// The outcome of the connection to the destination.
enum HopOutcome {
    /// The application answers. If `http` is true, the response passes through an HTTP filter chain of the
    /// destination's proxy.
    Answered {
        http: bool,
    },
    /// Reset before an answer.
    Reset,
    /// The server sends its part of the TLS handshake and closes the connection.
    AlertAfterHello,
    /// The HTTP codec of the destination's proxy answers 400 and closes the connection.
    BadRequest,
    /// The application answers a ClientHello of the mesh with bytes that are not TLS.
    NotTls,
    /// The handshake works, but the source does not accept the certificate.
    WrongIdentity,
    Stall,
}

pub(super) fn simulate(cluster: &Cluster, call: &CallLine, expected: &TruthLine) -> SimulatedCall {
    let from = cluster.pod(&call.from);
    let app = Process { netns: netns(from.ips[0]), ip: from.ips[0], uid: 2000, tid: 50 };
    let mut simulation = Simulation { cluster, call, expected, wire: Wire::new(), app };
    match &expected.source {
        Some(source) => simulation.simulate_captured(source),
        None => simulation.simulate_uncaptured(),
    }
    let to = expected.hop.as_ref().map_or(call.to.ip(), |hop| hop.ip);
    SimulatedCall { events: simulation.wire.events, source: app.netns, destination: netns(to) }
}

/// Returns the network namespace of an address. Each address has its own.
fn netns(ip: IpAddr) -> u32 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits(),
        IpAddr::V6(ip) => ip.to_bits() as u32,
    }
}

impl Simulation<'_> {
    /// Simulates a call that the source's proxy captures.
    fn simulate_captured(&mut self, source: &SourcePath) {
        let SourcePath { listener, chain_kind, outcome } = source;
        let http = chain_kind.as_deref() == Some("http");
        let mut app = self.wire.connect(self.app, self.destination());
        // The iptables target REDIRECT can change the source port (trap 13 in `docs/kernel.md`).
        let seen_as = Endpoint::new(self.app.ip, app.client.local.port ^ 1);
        let capture = Endpoint::new(Ipv4Addr::LOCALHOST.into(), 15001);
        let proxy = Self::proxy(self.app.ip);
        self.wire.accept(&mut app, proxy, capture, seen_as);
        let client_bytes = self.client_bytes();
        match (outcome.as_str(), &self.expected.hop) {
            ("stall", _) => self.close_after_silence(&[&app]),
            ("cluster", Some(hop)) => {
                let waits = !self.cluster.connects_at_once(listener);
                self.simulate_hop(app, waits, http, client_bytes.as_ref(), hop);
            }
            (outcome, _) => {
                if let Some(client_bytes) = &client_bytes {
                    self.wire.send(&mut app, Sender::Client, client_bytes);
                }
                let status = match outcome {
                    "direct_response:502" => Some(502),
                    "no_route" => Some(404),
                    "codec_error" => Some(400),
                    "cluster" if http => Some(503),
                    _ => None,
                };
                match status {
                    Some(status) => self.respond_at_source(&mut app, status),
                    None if client_bytes.is_some() => self.wire.reset(&app, Sender::Server),
                    None => self.wire.close(&app, Sender::Server),
                }
            }
        }
    }

    /// Simulates the connection that the source's proxy opens for the application. If `waits` is true, the proxy opens
    /// this connection only after the first bytes of the application.
    fn simulate_hop(
        &mut self,
        mut app: Connection,
        waits: bool,
        http: bool,
        client_bytes: Option<&Payload>,
        hop: &Hop,
    ) {
        if let (true, Some(client_bytes)) = (waits, client_bytes) {
            self.wire.send(&mut app, Sender::Client, client_bytes);
        }
        let proxy = Self::proxy(self.app.ip);
        let mut up = self.wire.connect(proxy, Endpoint::new(hop.ip, hop.port));
        self.accept_at_destination(&mut up, hop.ip);
        if let (false, Some(client_bytes)) = (waits, client_bytes) {
            self.wire.send(&mut app, Sender::Client, client_bytes);
        }
        let hop_bytes = self.hop_bytes(hop, client_bytes);
        if let Some(hop_bytes) = &hop_bytes {
            self.wire.send(&mut up, Sender::Client, hop_bytes);
        }
        let proxy_adds_tls = hop_bytes.is_some() && hop_bytes.as_ref() != client_bytes;
        match self.hop_outcome() {
            HopOutcome::Answered { http: at_http } => {
                let mut local = self.forward_to_app(hop, client_bytes);
                if proxy_adds_tls {
                    self.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
                }
                let answer = self.response(http, at_http);
                if let Some(local) = &mut local {
                    let bare = self.response(false, false);
                    self.wire.send(local, Sender::Server, &bare);
                }
                if !proxy_adds_tls {
                    let on_hop = self.response(false, at_http);
                    self.wire.send(&mut up, Sender::Server, &on_hop);
                }
                self.wire.send(&mut app, Sender::Server, &answer);
                self.wire.close(&app, Sender::Client);
                if !http {
                    self.wire.close(&up, Sender::Client);
                }
            }
            HopOutcome::Stall => self.close_after_silence(&[&app, &up]),
            HopOutcome::BadRequest if !http => {
                if proxy_adds_tls {
                    self.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
                } else {
                    self.wire.send(&mut up, Sender::Server, &payloads::response(400, Some(false), None));
                }
                self.wire.send(&mut app, Sender::Server, &payloads::response(400, Some(false), None));
                self.wire.close(&up, Sender::Server);
                self.wire.close(&app, Sender::Server);
            }
            outcome => {
                self.fail_hop(&mut up, hop, &outcome, hop_bytes.as_ref());
                let is_app_tls = !proxy_adds_tls && matches!(outcome, HopOutcome::AlertAfterHello);
                if http {
                    self.respond_at_source(&mut app, 503);
                } else if is_app_tls {
                    self.wire.send(&mut app, Sender::Server, &payloads::SERVER_HELLO);
                    self.wire.close(&app, Sender::Server);
                } else if matches!(outcome, HopOutcome::Reset) {
                    self.wire.reset(&app, Sender::Server);
                } else {
                    self.wire.close(&app, Sender::Server);
                }
            }
        }
    }

    fn simulate_uncaptured(&mut self) {
        let to = self.destination();
        let mut app = self.wire.connect(self.app, to);
        let hop = Hop { ip: to.ip, port: to.port, sni: None, alpn: Vec::new() };
        let hop = self.expected.hop.as_ref().unwrap_or(&hop);
        self.accept_at_destination(&mut app, hop.ip);
        let client_bytes = self.client_bytes();
        if let Some(client_bytes) = &client_bytes {
            self.wire.send(&mut app, Sender::Client, client_bytes);
        }
        match self.hop_outcome() {
            HopOutcome::Answered { http } => {
                let mut local = self.forward_to_app(hop, client_bytes.as_ref());
                if let Some(local) = &mut local {
                    let bare = self.response(false, false);
                    self.wire.send(local, Sender::Server, &bare);
                }
                let answer = self.response(false, http);
                self.wire.send(&mut app, Sender::Server, &answer);
                self.wire.close(&app, Sender::Client);
            }
            HopOutcome::Stall => self.close_after_silence(&[&app]),
            HopOutcome::BadRequest => {
                self.wire.send(&mut app, Sender::Server, &payloads::response(400, Some(false), None));
                self.wire.close(&app, Sender::Server);
            }
            outcome => self.fail_hop(&mut app, hop, &outcome, client_bytes.as_ref()),
        }
    }

    /// Simulates the failure of the connection to the destination.
    fn fail_hop(&mut self, up: &mut Connection, hop: &Hop, outcome: &HopOutcome, hop_bytes: Option<&Payload>) {
        match outcome {
            HopOutcome::Reset => self.wire.reset(up, Sender::Server),
            HopOutcome::AlertAfterHello => {
                // For this outcome, `truth.jsonl` does not show whether the destination's filter chain is TCP or HTTP.
                // Assume TCP. With a TCP chain, the destination's proxy first connects to its application, and the TLS
                // handshake fails afterwards.
                let local = self.connect_local(hop);
                self.wire.send(up, Sender::Server, &payloads::SERVER_HELLO);
                if let Some(local) = local {
                    self.wire.close(&local, Sender::Client);
                }
                self.wire.close(up, Sender::Server);
            }
            HopOutcome::NotTls => {
                if let Some(mut local) = self.connect_local(hop) {
                    if let Some(hop_bytes) = hop_bytes {
                        self.wire.send(&mut local, Sender::Client, hop_bytes);
                    }
                    self.wire.send(&mut local, Sender::Server, &payloads::OTHER);
                }
                self.wire.send(up, Sender::Server, &payloads::OTHER);
                self.wire.close(up, Sender::Client);
            }
            HopOutcome::BadRequest => {
                self.wire.send(up, Sender::Server, &payloads::response(400, Some(false), None));
                self.wire.close(up, Sender::Server);
            }
            HopOutcome::WrongIdentity => {
                self.wire.send(up, Sender::Server, &payloads::SERVER_HELLO);
                self.wire.close(up, Sender::Client);
            }
            HopOutcome::Answered { .. } | HopOutcome::Stall => {}
        }
    }

    /// Returns the outcome that `truth.jsonl` contains for this call.
    fn hop_outcome(&self) -> HopOutcome {
        let reason = self.expected.reason.as_deref().unwrap_or_default();
        match (reason, &self.expected.destination) {
            ("identity-mismatch", _) => HopOutcome::WrongIdentity,
            ("mtls-not-terminated", Some(DestinationPath { outcome, .. })) if outcome == "codec_error" => {
                HopOutcome::BadRequest
            }
            ("mtls-not-terminated", _) => HopOutcome::NotTls,
            (_, Some(DestinationPath { outcome, chain_kind })) => match outcome.as_str() {
                "no_filter_chain" => HopOutcome::Reset,
                "tls_handshake_failed" => HopOutcome::AlertAfterHello,
                "codec_error" => HopOutcome::BadRequest,
                "stall" => HopOutcome::Stall,
                _ => HopOutcome::Answered { http: chain_kind.as_deref() == Some("http") },
            },
            _ => HopOutcome::Answered { http: false },
        }
    }

    /// Opens the local leg and sends the client's bytes to the application.
    fn forward_to_app(&mut self, hop: &Hop, client_bytes: Option<&Payload>) -> Option<Connection> {
        let mut local = self.connect_local(hop)?;
        if let Some(client_bytes) = client_bytes {
            self.wire.send(&mut local, Sender::Client, client_bytes);
        }
        Some(local)
    }

    /// Connects the destination's proxy to its application. Returns `None` if the destination has no proxy.
    fn connect_local(&mut self, hop: &Hop) -> Option<Connection> {
        self.expected.destination.as_ref()?;
        let proxy = Self::proxy(hop.ip);
        let bind = Process { ip: Ipv4Addr::new(127, 0, 0, 6).into(), ..proxy };
        let to = Endpoint::new(hop.ip, hop.port);
        let mut local = self.wire.connect(bind, to);
        let from = local.client.local;
        self.wire.accept(&mut local, Process { uid: 2001, ..proxy }, to, from);
        Some(local)
    }

    /// Establishes a connection to the destination. If `ip` is the address of a pod, this pod accepts the connection.
    fn accept_at_destination(&mut self, conn: &mut Connection, ip: IpAddr) {
        let Some(_) = self.cluster.pod_at(ip) else { return self.wire.establish(conn) };
        let port = if self.expected.destination.is_some() { 15006 } else { conn.client.remote.port };
        let (proxy, from) = (Self::proxy(ip), conn.client.local);
        self.wire.accept(conn, proxy, Endpoint::new(ip, port), from);
    }

    /// Simulates a response that the source's proxy generates itself.
    fn respond_at_source(&mut self, app: &mut Connection, status: u16) {
        let answer = match self.call.send.as_str() {
            "http2" => Payload::Http2Response { status: None },
            _ => payloads::source_proxy_response(status),
        };
        self.wire.send(app, Sender::Server, &answer);
        self.wire.close(app, Sender::Client);
    }

    /// Returns a response of the application. `at_source` is true if the response has passed through an HTTP filter
    /// chain of the source's proxy. `at_destination` is true if it has passed through such a chain of the destination's
    /// proxy.
    fn response(&self, at_source: bool, at_destination: bool) -> Payload {
        match self.call.send.as_str() {
            "http" if at_source || at_destination => payloads::app_response(200),
            "http" => payloads::direct_response(200),
            "http2" => Payload::Http2Response { status: None },
            "tls" => payloads::SERVER_HELLO,
            _ => payloads::OTHER,
        }
    }

    /// Returns the first bytes of the client.
    fn client_bytes(&self) -> Option<Payload> {
        let CallLine { send, host, sni, alpn, .. } = self.call;
        let some = |text: &String| (!text.is_empty()).then(|| Name::from(text.as_str()));
        match send.as_str() {
            "http" => Some(Payload::Http1 { host: some(host) }),
            "http2" => Some(Payload::Http2 { authority: some(host) }),
            "tls" => {
                let alpn = alpn.split(',').filter(|name| !name.is_empty()).map(Name::from).collect();
                Some(Payload::ClientHello(ClientHello { sni: some(sni), alpn, complete: true }))
            }
            "tcp" => Some(payloads::OTHER),
            _ => None,
        }
    }

    /// Returns the first payload to the destination: a ClientHello of the proxy, or the unchanged bytes of the
    /// application.
    fn hop_bytes(&self, hop: &Hop, client_bytes: Option<&Payload>) -> Option<Payload> {
        if hop.sni.is_some() || !hop.alpn.is_empty() || self.expected.security.as_deref() == Some("tls") {
            return Some(Payload::ClientHello(ClientHello {
                sni: hop.sni.as_deref().map(Name::from),
                alpn: hop.alpn.iter().map(|name| Name::from(name.as_str())).collect(),
                complete: true,
            }));
        }
        client_bytes.cloned()
    }

    /// Closes the connections after a period without data.
    fn close_after_silence(&mut self, conns: &[&Connection]) {
        self.wire.advance(Duration::from_secs(6));
        for conn in conns {
            self.wire.close(conn, Sender::Client);
        }
    }

    fn destination(&self) -> Endpoint {
        Endpoint::new(self.call.to.ip(), self.call.to.port())
    }

    fn proxy(ip: IpAddr) -> Process {
        Process { netns: netns(ip), ip, uid: 1337, tid: 9000 }
    }
}
