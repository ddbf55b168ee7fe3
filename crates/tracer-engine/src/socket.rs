//! Kernel events: what happened to sockets, segments and cgroups. They come from `tracer_probes`, or from a tape.

mod dialogue;
mod greeting;
mod lookup;
mod shed;

pub use crate::replies::ResponseBody;
pub use dialogue::{
    Answer, AnswerError, Crossing, Dialogue, History, Millis, Protocol, ReplyForm, Stall, Unfinished, Wait, WaitStage,
};
pub use greeting::Greeting;
pub use lookup::{Lookup, LookupEvent, LookupResult};
pub use shed::{SHED_MARKER_PERIOD, ShedCounts, ShedEvent};
pub use tracer_istio::net::CgroupOwner;

use smallvec::SmallVec;
use std::net::IpAddr;
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, Name, NetNs, SocketOrigin};

/// Any event that the probes report.
#[derive(Clone, PartialEq, Debug)]
pub enum KernelEvent {
    Socket(SocketEvent),
    Dropped(DroppedSegment),
    DropCount(DropCount),
    CgroupOwner(CgroupOwner),
    ConntrackFull(ConntrackFull),
    Lookup(LookupEvent),
    Shed(ShedEvent),
    Dial(DialEvent),
}

/// A connect that did not go to the address that the application dialled (`docs/kernel.md#dials`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DialEvent {
    pub at: Ktime,
    pub cookie: Cookie,
    pub owner: SocketOwner,
    pub dialled: Endpoint,
    /// The address that the socket got instead. Its other events follow. `None` if the connect failed before its SYN, which
    /// the probes notice up to a second later.
    pub replacement: Option<Endpoint>,
}

/// The node's conntrack table has just dropped packets, because it was full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConntrackFull {
    pub at: Ktime,
    /// The largest number of entries (`nf_conntrack_max`).
    pub size: u64,
}

/// One change of one socket. Every event has the socket's addresses and owner, so the engine can *adopt* a socket: it
/// can start to follow the socket at any event. This is necessary if the socket's connect or accept was not reported,
/// for example because the tracer started later (trap 19 in `docs/kernel.md`).
#[derive(Clone, PartialEq, Debug)]
pub struct SocketEvent {
    pub at: Ktime,
    pub socket: Socket,
    pub change: SocketChange,
}

impl KernelEvent {
    pub fn at(&self) -> Ktime {
        match self {
            KernelEvent::Socket(event) => event.at,
            KernelEvent::Dropped(dropped) => dropped.at,
            KernelEvent::DropCount(count) => count.at,
            KernelEvent::CgroupOwner(owner) => owner.at,
            KernelEvent::ConntrackFull(full) => full.at,
            KernelEvent::Lookup(event) => event.at,
            KernelEvent::Shed(event) => event.at,
            KernelEvent::Dial(event) => event.at,
        }
    }
}

/// A TCP socket as the kernel of its node sees it. If a sidecar captures a connection, the two sockets disagree about
/// the server's address. The client's `remote` is the original destination, but the sidecar's `local` is
/// 127.0.0.1:15001 or podIP:15006.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Socket {
    pub cookie: Cookie,
    pub local: Endpoint,
    pub remote: Endpoint,
    pub owner: SocketOwner,
}

impl Socket {
    pub fn origin(&self) -> SocketOrigin {
        SocketOrigin { ip: self.local.ip, mark: self.owner.mark, cgroup: self.owner.cgroup }
    }
}

/// The process and network namespace that a socket belongs to. The probes read these values when a thread calls
/// connect(2). An accepted socket inherits them from the listening socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SocketOwner {
    pub netns: NetNs,
    /// `sk->sk_uid`, as the user namespace of the socket's pod numbers it.
    pub uid: u32,
    /// Thread that called connect(2); 0 for accepted and adopted sockets.
    pub tid: u32,
    /// `sk->sk_mark`; ztunnel sets 0x539 on its own sockets. So does a sidecar in the mode TPROXY.
    pub mark: u32,
    pub cgroup: CgroupId,
    /// Whether a process with the group 1337 created the socket. Istio does not capture this group's connections. A
    /// sidecar in the interception mode TPROXY runs as root, so only the group identifies it.
    pub has_proxy_group: bool,
    pub transparency: Transparency,
    /// Whether the probes saw that the application itself dialled the remote address.
    pub is_as_dialled: bool,
}

/// The option `IP_TRANSPARENT`, with which a socket can use an address or port that is not its process's own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Transparency {
    #[default]
    Off,
    On,
    /// The socket of a sidecar in the mode TPROXY that connects to the application, from the client's address. The
    /// probes report `On`, and the engine sets this value (`FlowTable::recognize_tproxy`).
    SidecarToApp,
}

/// The two initial sequence numbers of a connection. Both sockets of the connection see the same pair, even on two
/// nodes or behind REDIRECT, DNAT or SNAT. So the pair identifies the connection (`docs/kernel.md#trap-13`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Handshake {
    pub client_isn: u32,
    pub server_isn: u32,
}

/// A change of a socket's state, or its first payload.
#[derive(Clone, PartialEq, Debug)]
pub enum SocketChange {
    /// The SYN was sent again and is unanswered. `count` is the number of retransmissions so far, without the first
    /// SYN.
    SynRetransmitted {
        since: Ktime,
        count: u8,
        client_isn: Option<u32>,
    },
    /// SYN_SENT -> ESTABLISHED. `since` is the start of SYN_SENT, or the event's own time if the start was not seen.
    /// `handshake` is `None` if the SYN carried data, because the probes then cannot derive the initial sequence
    /// numbers.
    Connected {
        since: Ktime,
        handshake: Option<Handshake>,
    },
    /// SYN_SENT -> CLOSE.
    ConnectFailed {
        since: Ktime,
        error: ConnectError,
        client_isn: Option<u32>,
    },
    /// SYN_RECV -> ESTABLISHED.
    Accepted {
        handshake: Option<Handshake>,
    },
    /// The first payload of one direction. For HTTP/2, up to four more such events follow, because the HEADERS may be
    /// in a later segment. On an older socket, this is the next HTTP/1 request.
    FirstBytes {
        direction: Direction,
        payload: Payload,
    },
    /// An answer that may be an error. If it is the first payload, a `FirstBytes` event precedes it.
    Answered(Answer),
    /// An HTTP/2 answer may be an error, but its status is in a part of HPACK's table that was not seen.
    StatusUnknown,
    /// Both sides of an older connection speak, and show neither HTTP, TLS nor WebSocket. It repeats every 20 seconds
    /// while the connection is in use. `client` is the direction of the client's payload.
    Unrecognized {
        client: Direction,
    },
    Waited(Wait),
    /// The socket hangs. The event repeats at each further retransmission.
    Stalled(Stall),
    /// Any state -> CLOSE, for a socket that was ESTABLISHED before.
    Closed(Close),
    /// Events of this open socket are missing. With a history, it is older than the probes, which follow it from now on, and
    /// repeat this event when they know its protocol.
    Found(Option<History>),
    /// A listening socket that the tracer found at its start. If a connection was already open at that time, no accept
    /// event shows which side is the server. The engine then takes the side with a listening port as the server.
    Listening,
    /// The socket no longer exists and its close was not reported (trap 20 in `docs/kernel.md`). When and how it ended
    /// is unknown.
    Gone,
}

/// A TCP segment that the kernel dropped, with the kernel's reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DroppedSegment {
    pub at: Ktime,
    /// The name of the reason in the running kernel, such as `NETFILTER_DROP`.
    pub reason: Name,
    /// The segment's addresses at the place of the drop: REDIRECT and DNAT may already have changed them.
    pub source: Endpoint,
    pub destination: Endpoint,
    /// The socket that sent or would have received the segment, if the kernel knows it.
    pub cookie: Option<Cookie>,
    pub netns: NetNs,
    pub segment: Segment,
}

/// The role of a segment in its connection. `client_isn` is the client's initial sequence number. It identifies the
/// connection, because NAT leaves sequence numbers unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Segment {
    Syn {
        client_isn: u32,
    },
    /// The answer to a SYN: a SYN-ACK or a RST.
    SynAnswer {
        client_isn: u32,
    },
    Other,
}

/// The number of dropped segments since the last report, for one reason and between two addresses. The number is exact,
/// even if there were too many drops to report each as a [`DroppedSegment`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DropCount {
    pub at: Ktime,
    pub reason: Name,
    /// Source and destination; `None` if they are unknown or if the probes had no room to count this pair separately.
    pub between: Option<(IpAddr, IpAddr)>,
    pub count: u64,
}

/// The reason why a connect failed. Most variants stand for an errno that the kernel stored in the socket's field
/// `sk_err`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ConnectError {
    /// ECONNREFUSED: a RST answered the SYN.
    Refused,
    /// ECONNREFUSED: an ICMP error (port unreachable) answered the SYN, for example from a firewall rule with `reject`.
    RefusedByIcmp,
    /// ETIMEDOUT
    TimedOut,
    /// An ICMP error, a neighbour that did not answer, or a missing route.
    Unreachable(Unreachable),
    /// `sk_err` 0: the process closed the socket before the kernel saw an error (trap 3).
    Abandoned,
    /// `sk_err` 0 and source port 0: no ephemeral port was left (trap 17).
    NoLocalPort,
    /// Any other errno.
    Other(u16),
}

/// The kind of an ICMP error. The kernel converts the error to an errno (`icmp_err_convert`, `icmpv6_err_convert`), so
/// errors with the same errno cannot be distinguished.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Unreachable {
    /// EHOSTUNREACH: host unreachable, administratively prohibited, or the neighbour did not answer.
    Host,
    /// ENETUNREACH: network unreachable.
    Network,
    /// ENOPROTOOPT, EPROTO: protocol unreachable, or a parameter problem.
    Protocol,
    /// EACCES: communication administratively prohibited (ICMPv6).
    Prohibited,
    /// Another errno that only ICMP sets: EHOSTDOWN, ENONET, EMSGSIZE, EOPNOTSUPP, ENETDOWN.
    Other,
}

/// The direction of a payload, as seen from the socket that reports it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Direction {
    Sent,
    Received,
}

/// The final state of a socket that was ESTABLISHED.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Close {
    /// When the socket became ESTABLISHED, if that was seen.
    pub opened: Option<Ktime>,
    /// `tcp_sock.bytes_sent`: payload bytes, including retransmissions.
    pub sent: u64,
    /// `tcp_sock.bytes_received`
    pub received: u64,
    pub reset: Option<Reset>,
    /// The side that closed first. `This`: the socket entered FIN_WAIT1 before it received a FIN. `Peer`: the socket
    /// entered CLOSE_WAIT before it sent a FIN. `None` after a reset, or if the socket was adopted while it was
    /// closing.
    pub first_fin: Option<FinSender>,
    /// Whether the socket went directly from ESTABLISHED or CLOSE_WAIT to CLOSE with unread bytes. In this case, the
    /// kernel sends a RST (`tcp_close`).
    pub unread: bool,
    /// Whether the kernel gave up, because the peer answered neither retransmissions nor keep-alive probes.
    pub timed_out: bool,
    /// `None` if the probes saw no payload of the socket.
    pub dialogue: Option<Dialogue>,
}

/// The sender of the first FIN, as seen from the socket that reports it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum FinSender {
    This,
    Peer,
}

/// The direction of the RST that ended the connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reset {
    /// This socket received the RST.
    Received,
    /// This socket's kernel sent the RST.
    Sent,
}

/// The kind of the first payload of one direction. For privacy, only the fields below are kept, and never paths or
/// bodies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Payload {
    /// An HTTP/1.1 request. `host` is `None` if the head was cut off before the Host header.
    Http1 { host: Option<Name> },
    /// An HTTP/1.0 request. Envoy treats it like any bytes that are not HTTP/1.1, but its `host` shows which site of a
    /// gateway the client wanted.
    Http10 { host: Option<Name> },
    /// The start of a client's HTTP/2 stream. `authority` is `None` until the first HEADERS are seen.
    Http2 { authority: Option<Name> },
    /// A TLS ClientHello. The SNI and ALPN are missing if the bytes that the probes read end before these extensions.
    ClientHello(ClientHello),
    /// The TLS record that answers a ClientHello: a ServerHello (content type 22) or an alert (21). `length` is the
    /// number of payload bytes that were read.
    TlsAnswer { alert: bool, length: u16 },
    /// The head of an HTTP response of any version. For gRPC clients, Envoy converts the HTTP status of its own errors
    /// to a gRPC status. `tracer-probes` converts this gRPC status back to the HTTP status.
    HttpResponse(HttpResponse),
    /// HTTP/2 frames from the server before the head of a response, such as SETTINGS. `status` is set only in events
    /// from old tapes.
    Http2Response { status: Option<u16> },
    /// A known first message of a database or of its client.
    Greeting(Greeting),
    /// Anything else.
    Other,
}

/// The maximum number of ALPN protocols that are kept from a ClientHello.
pub const MAX_PROTOCOLS: usize = 4;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientHello {
    pub sni: Option<Name>,
    pub alpn: SmallVec<Name, MAX_PROTOCOLS>,
    /// Whether the bytes that the probes read contained all extensions, and the server name (if any) was readable. If
    /// `true`, an empty `sni` or `alpn` means that the client did not send that extension.
    pub complete: bool,
}

/// The parts of an HTTP response that show whether a proxy or the application wrote it
/// (`docs/classification.md#evidence`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// Whether the header `x-envoy-upstream-service-time` is present. The source's proxy adds it to responses that it
    /// forwards, but not to responses that it creates itself. `None` if the head was cut off.
    pub upstream_service_time: Option<bool>,
    /// Whether the header `server` is `envoy` or `istio-envoy`.
    pub envoy: bool,
    /// Whether the header `content-length` is 0. `None` if it was not seen.
    pub empty_body: Option<bool>,
    /// The kind of the body. `None` if the bytes that the probes read end before the body.
    pub body: Option<ResponseBody>,
}

impl ClientHello {
    /// Returns whether this ClientHello starts mutual TLS between Istio's proxies. They offer the ALPN protocols
    /// `istio`, `istio-peer-exchange`, `istio-http/1.1` or `istio-h2`.
    pub fn is_mesh(&self) -> bool {
        self.alpn.iter().any(|p| p.starts_with("istio"))
    }
}

/// Returns whether a server name is none of the mesh's mutual TLS. A proxy can offer Istio's ALPN protocols in other TLS
/// too, such as that of a DestinationRule with the mode SIMPLE.
pub(crate) fn is_foreign_name(sni: &str) -> bool {
    !sni.starts_with("outbound_")
}
