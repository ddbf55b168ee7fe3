//! What the kernel showed of one flow (`docs/classification.md#evidence`), and the texts that describe it in the
//! record. `classify::rule_out` decides which candidates each piece of evidence excludes.

mod collect;

pub use collect::{
    CollectContext, arrival_port, awaits_http_answer, collect, has_non_http_answer, nearest_proxy, was_closed_by_client,
};

use crate::flow::{ProxyLookalike, TunnelledEnd};
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use crate::socket::{ConnectError, HttpResponse, Payload, ResponseBody, Unreachable};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::net::IpAddr;
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::walk::outcome::Component;

/// The kernel's drop reason for a SYN to a port without a listener. The kernel also answers with a RST, so the flow
/// counts as refused, and not as dropped.
pub(crate) const NO_SOCKET: &str = "NO_SOCKET";

/// One piece of evidence.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Evidence<'a> {
    /// The client's proxy accepted the connection: a socket on port 15001 completed the handshake.
    Captured,
    /// The mesh's DNS server in the client's pod accepted the connection.
    DnsCaptured,
    /// The client's proxy did not accept the connection: a different socket completed the handshake.
    Uncaptured,
    /// The client's proxy tried to connect to this address. The attempt may have failed.
    UpstreamConnect {
        to: Endpoint,
    },
    /// The client's proxy opened no connection, and no event is missing. The proxy may still have forwarded the call:
    /// ztunnel and Envoy's HTTP filter chains can reuse a connection that was already open.
    NoUpstream {
        by_ztunnel: bool,
    },
    /// The first payload of the client's application. The simulation uses it as an input.
    AppSent(&'a Payload),
    /// The security of the leg between the pods, judged by its first payload: mesh TLS, other TLS or plaintext.
    HopSecurity(HopSecurity<'a>),
    /// The server's first payload on the leg between the pods, in answer to a ClientHello.
    HopAnswer {
        tls: bool,
    },
    /// The first answer to the client is an HTTP response. If the client was seen to send something other than HTTP,
    /// the evidence is `Answer` instead.
    Response {
        from: Responder,
        head: HttpResponse,
    },
    /// Any other first answer to the client. `tls` is set for a TLS record, `alert` for a TLS alert, and `http_status`
    /// for an HTTP response to a client that did not send HTTP.
    Answer {
        tls: bool,
        alert: bool,
        http_status: Option<u16>,
    },
    /// The answer to an HTTP request was not HTTP.
    AnswerNotHttp {
        leg: LegKind,
    },
    /// The connection arrived at this address and port of the destination's pod. Only flows whose client was not seen
    /// have this evidence. If the pod's proxy accepted the connection, `port` is `None` until the proxy connects to the
    /// application.
    ArrivedAt {
        ip: IpAddr,
        port: Option<u16>,
    },
    /// The destination's proxy accepted the connection: a socket on port 15006 completed the handshake.
    InboundCaptured,
    /// A waypoint or a sidecar accepted the tunnel on its own port 15008.
    TunnelAccepted,
    /// The destination's application accepted the connection itself, without a proxy.
    InboundUncaptured,
    /// The destination's proxy connected to the application. `payload` describes the first payload that the proxy sent
    /// to the application, and is `None` until a payload is seen.
    LocalLeg {
        payload: Option<LocalPayload>,
    },
    /// The application refused the last connection attempt of the destination's proxy.
    LocalRefused,
    /// The last connection attempt of the destination's proxy failed without a RST, for example by a timeout.
    LocalFailed(LocalFailure<'a>),
    /// The destination's proxy did not connect to the application. The proxy reset the client's connection, or closed
    /// that connection with unread bytes.
    RefusedByProxy {
        by_ztunnel: bool,
    },
    /// The destination reset the leg between the pods before the client's application got an answer. `answered_tls` is
    /// set if the destination had already answered the ClientHello of the client's proxy.
    HopReset {
        answered_tls: bool,
    },
    /// The client got a reset or a FIN instead of an answer.
    EndedUnanswered {
        reset: bool,
    },
    /// The last connection attempt failed.
    ConnectFailed {
        leg: LegKind,
        error: ConnectError,
        to: Endpoint,
        by_proxy: bool,
    },
    SynRetransmitted {
        leg: LegKind,
        count: u32,
    },
    /// The kernel dropped segments of this leg. `in_handshake` is set if the SYN or its answer was among them.
    Dropped {
        leg: LegKind,
        reason: &'a Name,
        count: u64,
        in_handshake: bool,
    },
    /// The connection uses an HBONE tunnel.
    Hbone,
    /// The result of the client's tunnelled calls at the destination: whether ztunnel forwarded them, and whether the
    /// application accepted them.
    Tunnelled(TunnelledEnd),
    /// The connection was established, and neither side sent any payload within [`CollectContext::stall_deadline`].
    Silent,
    /// The client closed the connection before [`CollectContext::stall_deadline`], without any payload.
    NoPayload,
    /// The application's socket looks like a proxy's: it has ztunnel's socket mark (`SO_MARK`), or the proxy's user ID.
    Lookalike(ProxyLookalike),
    /// The application itself sent a ClientHello with ALPN `istio*`, as a mesh proxy does. `continued` shows whether
    /// the server sent data after the handshake, and is `None` if the evidence is unclear.
    AppMeshTls {
        continued: Option<bool>,
    },
}

/// How the leg between the pods is secured, judged by its first payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HopSecurity<'a> {
    /// A ClientHello with ALPN `istio*`.
    MeshTls {
        sni: Option<&'a str>,
    },
    /// Any other ClientHello.
    OtherTls,
    Plaintext,
}

/// The component that wrote an HTTP response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Responder {
    /// The source's proxy. This proxy captured the flow, and the response header `server` names Envoy. The response
    /// lacks the header `x-envoy-upstream-service-time`, which Envoy adds to responses that it only forwards.
    SourceProxy,
    /// A waypoint, or the destination's proxy. The headers are the same as for `SourceProxy`, but ztunnel captured the
    /// flow, and ztunnel writes no responses.
    ProxyAfterZtunnel,
    /// The application or the destination's proxy; the response does not show which of the two. For example, a response
    /// with the header `x-envoy-upstream-service-time` shows only that an Envoy forwarded it.
    Upstream,
    /// The destination's proxy. The headers are the same as for `SourceProxy`, but no proxy was seen to capture the
    /// flow at the source.
    DestinationProxy,
    /// The application: no proxy on the path handled the response as HTTP.
    Application,
    /// The head of the response was cut off, or only an interim response such as `100 Continue` was seen.
    Unknown,
    /// The nearest proxy that reads HTTP, or a component behind it. The proxy hides the headers that show which.
    Undisclosed(NearestProxy),
}

/// The first proxy that can have read a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NearestProxy {
    Source,
    AfterZtunnel,
    Destination,
}

impl NearestProxy {
    pub fn component(self) -> Component {
        match self {
            Self::Source => Component::SourceProxy,
            Self::AfterZtunnel => Component::Waypoint,
            Self::Destination => Component::DestinationProxy,
        }
    }

    /// Returns the responder if this proxy wrote the response.
    pub fn responder(self) -> Responder {
        match self {
            Self::Source => Responder::SourceProxy,
            Self::AfterZtunnel => Responder::ProxyAfterZtunnel,
            Self::Destination => Responder::DestinationProxy,
        }
    }
}

/// The first payload from the destination's proxy to the application.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LocalPayload {
    /// A ClientHello with ALPN `istio*`: the destination's proxy forwarded the mutual TLS without decrypting it.
    MeshTls,
    Other,
    /// The client had sent data, but the proxy forwarded none of it. The proxy closed its connections to the client and
    /// to the application.
    Nothing,
}

/// A failed connect of the destination's proxy to the application.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct LocalFailure<'a> {
    pub error: ConnectError,
    pub to: Endpoint,
    /// Whether the kernel retransmitted the SYN. If the proxy abandons the connect before the first retransmission, the
    /// cause is probably not a timeout. More likely, the proxy's client went away.
    pub has_waited: bool,
    /// The kernel's reason, if it dropped the SYN or its answer.
    pub drop_reason: Option<&'a Name>,
}

impl Responder {
    /// Returns whether the headers of the response suggest that a proxy wrote it.
    pub fn is_proxy(self) -> bool {
        matches!(self, Responder::SourceProxy | Responder::ProxyAfterZtunnel | Responder::DestinationProxy)
    }
}

pub type EvidenceList<'a> = SmallVec<Evidence<'a>, 8>;

impl Evidence<'_> {
    /// Returns whether a verdict can rest on this evidence. If a flow has no decisive evidence, the engine waits for
    /// more evidence until the flow's deadline, and then reports a predicted verdict.
    pub fn is_decisive(&self) -> bool {
        match self {
            Evidence::Response { from, .. } => *from != Responder::Unknown,
            Evidence::LocalLeg { payload } => payload.is_some(),
            Evidence::Answer { .. }
            | Evidence::NoUpstream { by_ztunnel: false }
            | Evidence::Tunnelled(_)
            | Evidence::DnsCaptured
            | Evidence::HopAnswer { tls: false }
            | Evidence::LocalRefused
            | Evidence::LocalFailed(_)
            | Evidence::RefusedByProxy { .. }
            | Evidence::ConnectFailed { .. }
            | Evidence::Silent
            | Evidence::NoPayload
            | Evidence::AppMeshTls { continued: Some(_) } => true,
            Evidence::Captured
            | Evidence::NoUpstream { by_ztunnel: true }
            | Evidence::Uncaptured
            | Evidence::UpstreamConnect { .. }
            | Evidence::AppSent(_)
            | Evidence::AnswerNotHttp { .. }
            | Evidence::HopSecurity(_)
            | Evidence::ArrivedAt { .. }
            | Evidence::HopAnswer { tls: true }
            | Evidence::InboundCaptured
            | Evidence::TunnelAccepted
            | Evidence::InboundUncaptured
            | Evidence::HopReset { .. }
            | Evidence::EndedUnanswered { .. }
            | Evidence::SynRetransmitted { .. }
            | Evidence::Dropped { .. }
            | Evidence::Hbone
            | Evidence::Lookalike(_)
            | Evidence::AppMeshTls { continued: None } => false,
        }
    }

    /// Returns this evidence as the record shows it. `root` is the kind of the flow's first leg: normally `App`, but
    /// `Inbound` or `Local` if the first socket that was seen belongs to the destination's proxy.
    pub fn to_line(&self, root: LegKind) -> EvidenceLine {
        use EvidenceKind as K;
        use LegKind as L;
        let (kind, leg, text): (K, L, Cow<'static, str>) = match self {
            Evidence::Captured => (K::Captured, L::Capture, "accepted by the source's proxy".into()),
            Evidence::DnsCaptured => (K::Captured, L::Capture, "accepted by the mesh's DNS server in the pod".into()),
            Evidence::Uncaptured => (K::Captured, root, "not captured by a proxy".into()),
            Evidence::UpstreamConnect { to } => {
                (K::UpstreamConnect, L::Upstream, format!("the proxy connected to {to}").into())
            }
            Evidence::NoUpstream { by_ztunnel: false } => {
                (K::UpstreamConnect, L::Capture, "the proxy opened no upstream connection".into())
            }
            Evidence::NoUpstream { by_ztunnel: true } => (
                K::UpstreamConnect,
                L::Capture,
                "ztunnel opened no upstream connection, but may have used a tunnel that was already open".into(),
            ),
            Evidence::AppSent(payload) => (K::FirstBytes, root, describe_payload(payload)),
            Evidence::HopSecurity(security) => (K::FirstBytes, hop_kind(root), describe_hop_security(security)),
            Evidence::HopAnswer { tls: true } => (K::FirstBytes, hop_kind(root), "the answer is TLS".into()),
            Evidence::HopAnswer { tls: false } => {
                (K::FirstBytes, hop_kind(root), "the answer to the ClientHello is not TLS".into())
            }
            Evidence::Response { from, head } => (K::FirstBytes, root, describe_response(*from, *head)),
            Evidence::Answer { tls, alert, http_status } => {
                let text: Cow<'static, str> = match (alert, tls, http_status) {
                    (true, ..) => "answered with a TLS alert".into(),
                    (_, true, _) => "answered with TLS".into(),
                    (_, _, Some(status)) => format!("answered HTTP {status}, but the request was not HTTP").into(),
                    _ => "answered with data".into(),
                };
                (K::FirstBytes, root, text)
            }
            Evidence::AnswerNotHttp { leg } => {
                let leg = if *leg == L::App { root } else { *leg };
                (K::FirstBytes, leg, "the answer to the HTTP request was not HTTP".into())
            }
            Evidence::ArrivedAt { ip, port } => {
                let address = port.map_or_else(|| ip.to_string(), |port| Endpoint::new(*ip, port).to_string());
                (K::InboundCaptured, root, format!("arrived at {address}").into())
            }
            Evidence::InboundCaptured => (K::InboundCaptured, L::Inbound, "accepted by the destination's proxy".into()),
            Evidence::TunnelAccepted => (K::Hbone, L::Upstream, "the tunnel was accepted on this node".into()),
            Evidence::InboundUncaptured => {
                (K::InboundCaptured, hop_kind(root), "not captured: accepted by the application itself".into())
            }
            Evidence::LocalLeg { payload } => {
                let text = match payload {
                    None => "connected to the application; no forwarded data was seen",
                    Some(LocalPayload::MeshTls) => "forwarded mutual TLS to the application without decrypting it",
                    Some(LocalPayload::Other) => "forwarded to the application",
                    Some(LocalPayload::Nothing) => "closed both connections and forwarded nothing",
                };
                (K::LocalLeg, L::Local, text.into())
            }
            Evidence::LocalRefused => {
                (K::LocalRefused, L::Local, "the application refused the connection of its proxy".into())
            }
            Evidence::LocalFailed(failure) => describe_local_failure(failure),
            Evidence::RefusedByProxy { by_ztunnel } => {
                let why = if *by_ztunnel { "refused by ztunnel" } else { "no filter chain matched" };
                (K::ClosedUnread, L::Inbound, format!("reset before connecting to the application: {why}").into())
            }
            Evidence::HopReset { answered_tls } => {
                let text =
                    if *answered_tls { "reset after the TLS handshake began" } else { "reset without an answer" };
                (K::Reset, hop_kind(root), text.into())
            }
            Evidence::EndedUnanswered { reset } => {
                (K::Reset, root, if *reset { "reset without an answer" } else { "closed without an answer" }.into())
            }
            Evidence::ConnectFailed { leg, error, to, by_proxy } => {
                let (kind, text) = describe_failure(*error, *by_proxy);
                (kind, *leg, format!("{to}: {text}").into())
            }
            Evidence::SynRetransmitted { leg, count } => {
                (K::SynRetransmit, *leg, format!("SYN retransmissions: {count}").into())
            }
            Evidence::Dropped { leg, reason, count, in_handshake } => {
                let part = if *in_handshake { "handshake" } else { "connection" };
                let leg = if *leg == L::App { root } else { *leg };
                (K::Dropped, leg, format!("dropped packets of the {part}: {count} ({reason})").into())
            }
            Evidence::Hbone => (K::Hbone, hop_kind(root), "uses an HBONE tunnel".into()),
            Evidence::Tunnelled(TunnelledEnd::Accepted) => {
                (K::LocalLeg, L::Local, "the destination's ztunnel connected to the application".into())
            }
            Evidence::Tunnelled(TunnelledEnd::Refused) => {
                (K::LocalRefused, L::Local, "the application refused the destination's ztunnel".into())
            }
            Evidence::Tunnelled(TunnelledEnd::NotForwarded) => {
                (K::ClosedUnread, L::Inbound, "the destination's ztunnel did not connect to the application".into())
            }
            Evidence::Silent => (K::Silent, root, "established, no data from either side".into()),
            Evidence::NoPayload => (K::Silent, root, "closed by the client without any data".into()),
            Evidence::Lookalike(ProxyLookalike::ZtunnelMark) => {
                (K::Unconfirmed, root, "the socket has ztunnel's mark (0x539), but ztunnel did not open it".into())
            }
            Evidence::Lookalike(ProxyLookalike::ProxyUser) => {
                (K::Unconfirmed, root, "the process has the proxy's user ID, but runs in another container".into())
            }
            // The destination's node cannot tell whether the client's application or its proxy sent it.
            Evidence::AppMeshTls { .. } if root == LegKind::Inbound => {
                (K::FirstBytes, root, "the client sent a ClientHello like that of a mesh proxy".into())
            }
            Evidence::AppMeshTls { .. } => {
                (K::FirstBytes, root, "the application itself sent a ClientHello like that of a mesh proxy".into())
            }
        };
        EvidenceLine { kind, leg, text }
    }
}

/// Returns the kind of the leg between the pods.
fn hop_kind(root: LegKind) -> LegKind {
    if root == LegKind::Inbound { LegKind::Inbound } else { LegKind::Upstream }
}

fn describe_payload(payload: &Payload) -> Cow<'static, str> {
    let with_name = |protocol: &'static str, key: &str, name: &Option<Name>| match name {
        Some(name) if name.is_empty() => format!("{protocol} without {key}").into(),
        Some(name) => format!("{protocol}, {key} {name}").into(),
        None => Cow::Borrowed(protocol),
    };
    match payload {
        Payload::Http1 { host } => with_name("HTTP/1.1 request", "Host", host),
        Payload::Http10 { host } => with_name("HTTP/1.0 request", "Host", host),
        Payload::Http2 { authority } => with_name("HTTP/2 preface", "authority", authority),
        Payload::ClientHello(hello) => with_name("TLS ClientHello", "SNI", &hello.sni),
        Payload::TlsAnswer { .. } => "TLS record".into(),
        Payload::HttpResponse(_) | Payload::Http2Response { .. } => "HTTP response".into(),
        Payload::Greeting(_) | Payload::Other => "neither HTTP nor TLS".into(),
    }
}

fn describe_hop_security(security: &HopSecurity<'_>) -> Cow<'static, str> {
    match security {
        HopSecurity::MeshTls { sni: Some(sni) } => format!("mesh mTLS, SNI {sni}").into(),
        HopSecurity::MeshTls { sni: None } => "mesh mTLS".into(),
        HopSecurity::OtherTls => "TLS, but not the mesh's mutual TLS".into(),
        HopSecurity::Plaintext => "plaintext".into(),
    }
}

fn describe_response(from: Responder, head: HttpResponse) -> Cow<'static, str> {
    let sender = match from {
        Responder::SourceProxy => "from the source's proxy",
        Responder::ProxyAfterZtunnel => "from a waypoint or the destination's proxy",
        Responder::Upstream => "from upstream",
        Responder::DestinationProxy => "from the destination's proxy",
        Responder::Application => "from the application",
        Responder::Unknown => "from an unknown component",
        Responder::Undisclosed(_) => "through a proxy that hides who wrote it",
    };
    let body = describe_body(head.body);
    format!("HTTP {} {sender}{body}", head.status).into()
}

/// Returns a colon and the short form of Envoy's phrase, or nothing if the body has none.
pub(crate) fn describe_body(body: Option<ResponseBody>) -> String {
    body.filter(|body| body.is_phrase()).map_or_default(|phrase| format!(": {}", phrase.short_form()))
}

pub(crate) fn describe_failure(error: ConnectError, by_proxy: bool) -> (EvidenceKind, Cow<'static, str>) {
    use EvidenceKind as K;
    match error {
        ConnectError::Refused => (K::Refused, "connection refused".into()),
        ConnectError::TimedOut => (K::TimedOut, "no answer to any SYN".into()),
        ConnectError::RefusedByIcmp => {
            (K::Refused, "refused by an ICMP error (port unreachable) instead of a reset".into())
        }
        ConnectError::Unreachable(kind) => (K::Unreachable, describe_unreachable(kind).into()),
        ConnectError::Abandoned if by_proxy => (K::TimedOut, "the proxy stopped waiting for an answer".into()),
        ConnectError::Abandoned => (K::Abandoned, "the application stopped waiting for an answer".into()),
        ConnectError::NoLocalPort => (K::Abandoned, "no free local port".into()),
        ConnectError::Other(errno) => (K::Unreachable, format!("failed with errno {errno}").into()),
    }
}

fn describe_local_failure(failure: &LocalFailure<'_>) -> (EvidenceKind, LegKind, Cow<'static, str>) {
    let (kind, text) = match failure.error {
        ConnectError::Abandoned if !failure.has_waited => {
            (EvidenceKind::Abandoned, "the proxy closed its socket before the application answered".into())
        }
        error => describe_failure(error, true),
    };
    (kind, LegKind::Local, format!("{}: {text}", failure.to).into())
}

fn describe_unreachable(kind: Unreachable) -> &'static str {
    match kind {
        Unreachable::Host => "host unreachable (EHOSTUNREACH: an ICMP error, or no answer to ARP)",
        Unreachable::Network => "network unreachable (ENETUNREACH)",
        Unreachable::Protocol => "protocol unreachable (ICMP)",
        Unreachable::Prohibited => "administratively prohibited (ICMP)",
        Unreachable::Other => "unreachable (ICMP)",
    }
}
