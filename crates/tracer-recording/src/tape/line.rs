//! The JSON of each line of a tape.
//!
//! The engine's types do not derive serde, so this file alone decides how a tape stores kernel events. If a field is
//! added to one of these types, this file does not compile until it handles the field.

mod dial;
mod dialogue;
mod enums;
mod lookup;
mod shed;

use super::TapeInput;
use dial::DialLine;
use dialogue::{Answer, Dialogue, History, Stall, Wait};
use enums::{Crossing, Direction, FinSender, Greeting, Protocol, Reset, ResponseBody, Unreachable};
use jiff::Timestamp;
use lookup::LookupLine;
use serde::{Deserialize, Serialize};
use shed::ShedLine;
use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use tracer_engine::socket::{
    self, CgroupOwner, ConntrackFull, DropCount, DroppedSegment, KernelEvent, Segment, Socket, SocketEvent, SocketOwner,
};
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, Name, NetNs};
use tracer_objects::ClusterEvent;

/// One input, or the end of the tape.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum TapeLine<'a> {
    Socket(SocketLine),
    Dropped(DroppedLine),
    DropCount(DropCountLine),
    Lookup(LookupLine),
    Shed(ShedLine),
    Dial(DialLine),
    CgroupOwner {
        at: u64,
        cgroup: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pod: Option<Name>,
    },
    ConntrackFull {
        at: u64,
        size: u64,
    },
    Cluster {
        at: u64,
        event: Cow<'a, ClusterEvent>,
    },
    Tick(u64),
    Lost {
        at: u64,
        count: u64,
    },
    Blind(bool),
    Trim(u64),
    Clock(Timestamp),
    /// The last line of a complete tape, with the number of inputs before it.
    End {
        inputs: u64,
    },
}

impl<'a> From<&'a TapeInput> for TapeLine<'a> {
    fn from(input: &'a TapeInput) -> Self {
        match input {
            TapeInput::Kernel(KernelEvent::Socket(event)) => TapeLine::Socket(event.into()),
            TapeInput::Kernel(KernelEvent::Dropped(dropped)) => TapeLine::Dropped(dropped.into()),
            TapeInput::Kernel(KernelEvent::DropCount(count)) => TapeLine::DropCount(count.into()),
            TapeInput::Kernel(KernelEvent::Lookup(event)) => TapeLine::Lookup(event.into()),
            TapeInput::Kernel(KernelEvent::Shed(event)) => TapeLine::Shed(event.into()),
            TapeInput::Kernel(KernelEvent::Dial(event)) => TapeLine::Dial(event.into()),
            TapeInput::Kernel(KernelEvent::CgroupOwner(CgroupOwner { at, cgroup, pod })) => {
                TapeLine::CgroupOwner { at: at.0, cgroup: cgroup.0, pod: pod.clone() }
            }
            TapeInput::Kernel(KernelEvent::ConntrackFull(ConntrackFull { at, size })) => {
                TapeLine::ConntrackFull { at: at.0, size: *size }
            }
            TapeInput::Cluster { at, event } => TapeLine::Cluster { at: at.0, event: Cow::Borrowed(event) },
            TapeInput::Tick(at) => TapeLine::Tick(at.0),
            TapeInput::Lost { at, count } => TapeLine::Lost { at: at.0, count: *count },
            TapeInput::Blind(is_blind) => TapeLine::Blind(*is_blind),
            TapeInput::Trim { flow_memory } => TapeLine::Trim(*flow_memory),
            TapeInput::Clock(boot) => TapeLine::Clock(*boot),
        }
    }
}

impl TapeLine<'_> {
    /// Parses a line. Unlike its caller, this function is not generic, so only this crate compiles the decoder.
    #[inline(never)]
    pub(super) fn parse(line: &[u8]) -> serde_json::Result<Self> {
        tracer_text::read_json(line)
    }

    /// Returns the input of the line. For `TapeLine::End`, returns `Err` with the number of inputs on the tape.
    pub(super) fn into_input(self) -> Result<TapeInput, u64> {
        Ok(match self {
            TapeLine::Socket(event) => TapeInput::Kernel(KernelEvent::Socket(event.into())),
            TapeLine::Dropped(dropped) => TapeInput::Kernel(KernelEvent::Dropped(dropped.into())),
            TapeLine::DropCount(count) => TapeInput::Kernel(KernelEvent::DropCount(count.into())),
            TapeLine::Lookup(line) => TapeInput::Kernel(KernelEvent::Lookup(line.into())),
            TapeLine::Shed(line) => TapeInput::Kernel(KernelEvent::Shed(line.into())),
            TapeLine::Dial(line) => TapeInput::Kernel(KernelEvent::Dial(line.into())),
            TapeLine::CgroupOwner { at, cgroup, pod } => {
                let owner = CgroupOwner { at: Ktime(at), cgroup: CgroupId(cgroup), pod };
                TapeInput::Kernel(KernelEvent::CgroupOwner(owner))
            }
            TapeLine::ConntrackFull { at, size } => {
                TapeInput::Kernel(KernelEvent::ConntrackFull(ConntrackFull { at: Ktime(at), size }))
            }
            TapeLine::Cluster { at, event } => TapeInput::Cluster { at: Ktime(at), event: event.into_owned() },
            TapeLine::Tick(at) => TapeInput::Tick(Ktime(at)),
            TapeLine::Lost { at, count } => TapeInput::Lost { at: Ktime(at), count },
            TapeLine::Blind(is_blind) => TapeInput::Blind(is_blind),
            TapeLine::Trim(flow_memory) => TapeInput::Trim { flow_memory },
            TapeLine::Clock(boot) => TapeInput::Clock(boot),
            TapeLine::End { inputs } => return Err(inputs),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct SocketLine {
    at: u64,
    cookie: u64,
    local: SocketAddr,
    remote: SocketAddr,
    netns: u32,
    uid: u32,
    tid: u32,
    mark: u32,
    cgroup: u64,
    #[serde(default, rename = "proxy-group", skip_serializing_if = "std::ops::Not::not")]
    has_proxy_group: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    transparent: bool,
    #[serde(default, rename = "as-dialled", skip_serializing_if = "std::ops::Not::not")]
    is_as_dialled: bool,
    change: SocketChange,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
enum SocketChange {
    SynRetransmitted {
        since: u64,
        count: u8,
        #[serde(default)]
        client_isn: Option<u32>,
    },
    Connected {
        since: u64,
        handshake: Option<Handshake>,
    },
    ConnectFailed {
        since: u64,
        error: ConnectError,
        #[serde(default)]
        client_isn: Option<u32>,
    },
    Accepted {
        handshake: Option<Handshake>,
    },
    FirstBytes {
        direction: Direction,
        payload: Payload,
    },
    Answered(Answer),
    StatusUnknown,
    Unrecognized {
        client: Direction,
    },
    Waited(Wait),
    Stalled(Stall),
    Closed(Close),
    Found,
    Older(History),
    Listening,
    Gone,
}

/// The initial sequence numbers of the client and the server.
#[derive(Serialize, Deserialize)]
struct Handshake(u32, u32);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ConnectError {
    Refused,
    RefusedByIcmp,
    TimedOut,
    /// Only in tapes of the first version, which did not record the ICMP code.
    Unreachable,
    UnreachableBy(Unreachable),
    Abandoned,
    NoLocalPort,
    Other(u16),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Close {
    opened: Option<u64>,
    sent: u64,
    received: u64,
    reset: Option<Reset>,
    first_fin: Option<FinSender>,
    unread: bool,
    /// This field and the next exist since format 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    timed_out: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dialogue: Option<Dialogue>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
enum Payload {
    Http1 {
        host: Option<Name>,
    },
    Http10 {
        host: Option<Name>,
    },
    Http2 {
        authority: Option<Name>,
    },
    ClientHello {
        sni: Option<Name>,
        alpn: Vec<Name>,
        complete: bool,
    },
    TlsAnswer {
        alert: bool,
        length: u16,
    },
    HttpResponse {
        status: u16,
        upstream_service_time: Option<bool>,
        envoy: bool,
        empty_body: Option<bool>,
        body: Option<ResponseBody>,
    },
    Http2Response {
        status: Option<u16>,
    },
    Greeting {
        code: Greeting,
    },
    Other,
}

impl From<&SocketEvent> for SocketLine {
    fn from(event: &SocketEvent) -> Self {
        let SocketEvent { at, socket, change } = event;
        let Socket { cookie, local, remote, owner } = *socket;
        let SocketOwner { netns, uid, tid, mark, cgroup, has_proxy_group, transparency, is_as_dialled } = owner;
        Self {
            at: at.0,
            cookie: cookie.0,
            local: SocketAddr::new(local.ip, local.port),
            remote: SocketAddr::new(remote.ip, remote.port),
            netns: netns.0,
            uid,
            tid,
            mark,
            cgroup: cgroup.0,
            has_proxy_group,
            transparent: transparency != socket::Transparency::Off,
            is_as_dialled,
            change: change.into(),
        }
    }
}

impl From<SocketLine> for SocketEvent {
    fn from(line: SocketLine) -> Self {
        let SocketLine {
            at,
            cookie,
            local,
            remote,
            netns,
            uid,
            tid,
            mark,
            cgroup,
            has_proxy_group,
            transparent,
            is_as_dialled,
            change,
        } = line;
        let transparency = if transparent { socket::Transparency::On } else { socket::Transparency::Off };
        let owner = SocketOwner {
            netns: NetNs(netns),
            uid,
            tid,
            mark,
            cgroup: CgroupId(cgroup),
            has_proxy_group,
            transparency,
            is_as_dialled,
        };
        let endpoint = |address: SocketAddr| Endpoint::new(address.ip(), address.port());
        let socket = Socket { cookie: Cookie(cookie), local: endpoint(local), remote: endpoint(remote), owner };
        Self { at: Ktime(at), socket, change: change.into() }
    }
}

impl From<&socket::SocketChange> for SocketChange {
    fn from(change: &socket::SocketChange) -> Self {
        match change {
            socket::SocketChange::SynRetransmitted { since, count, client_isn } => {
                Self::SynRetransmitted { since: since.0, count: *count, client_isn: *client_isn }
            }
            socket::SocketChange::Connected { since, handshake } => {
                Self::Connected { since: since.0, handshake: handshake.map(Handshake::from) }
            }
            socket::SocketChange::ConnectFailed { since, error, client_isn } => {
                Self::ConnectFailed { since: since.0, error: (*error).into(), client_isn: *client_isn }
            }
            socket::SocketChange::Accepted { handshake } => {
                Self::Accepted { handshake: handshake.map(Handshake::from) }
            }
            socket::SocketChange::FirstBytes { direction, payload } => {
                Self::FirstBytes { direction: (*direction).into(), payload: payload.into() }
            }
            socket::SocketChange::Answered(answer) => Self::Answered((*answer).into()),
            socket::SocketChange::StatusUnknown => Self::StatusUnknown,
            socket::SocketChange::Unrecognized { client } => Self::Unrecognized { client: (*client).into() },
            socket::SocketChange::Waited(wait) => Self::Waited((*wait).into()),
            socket::SocketChange::Stalled(stall) => Self::Stalled((*stall).into()),
            socket::SocketChange::Closed(close) => Self::Closed((*close).into()),
            socket::SocketChange::Found(history) => history.map_or(Self::Found, |history| Self::Older(history.into())),
            socket::SocketChange::Listening => Self::Listening,
            socket::SocketChange::Gone => Self::Gone,
        }
    }
}

impl From<SocketChange> for socket::SocketChange {
    fn from(change: SocketChange) -> Self {
        match change {
            SocketChange::SynRetransmitted { since, count, client_isn } => {
                Self::SynRetransmitted { since: Ktime(since), count, client_isn }
            }
            SocketChange::Connected { since, handshake } => {
                Self::Connected { since: Ktime(since), handshake: handshake.map(Into::into) }
            }
            SocketChange::ConnectFailed { since, error, client_isn } => {
                Self::ConnectFailed { since: Ktime(since), error: error.into(), client_isn }
            }
            SocketChange::Accepted { handshake } => Self::Accepted { handshake: handshake.map(Into::into) },
            SocketChange::FirstBytes { direction, payload } => {
                Self::FirstBytes { direction: direction.into(), payload: payload.into() }
            }
            SocketChange::Answered(answer) => Self::Answered(answer.into()),
            SocketChange::StatusUnknown => Self::StatusUnknown,
            SocketChange::Unrecognized { client } => Self::Unrecognized { client: client.into() },
            SocketChange::Waited(wait) => Self::Waited(wait.into()),
            SocketChange::Stalled(stall) => Self::Stalled(stall.into()),
            SocketChange::Closed(close) => Self::Closed(close.into()),
            SocketChange::Found => Self::Found(None),
            SocketChange::Older(history) => Self::Found(Some(history.into())),
            SocketChange::Listening => Self::Listening,
            SocketChange::Gone => Self::Gone,
        }
    }
}

impl From<socket::Handshake> for Handshake {
    fn from(handshake: socket::Handshake) -> Self {
        let socket::Handshake { client_isn, server_isn } = handshake;
        Self(client_isn, server_isn)
    }
}

impl From<Handshake> for socket::Handshake {
    fn from(handshake: Handshake) -> Self {
        let Handshake(client_isn, server_isn) = handshake;
        Self { client_isn, server_isn }
    }
}

impl From<socket::ConnectError> for ConnectError {
    fn from(error: socket::ConnectError) -> Self {
        match error {
            socket::ConnectError::Refused => Self::Refused,
            socket::ConnectError::RefusedByIcmp => Self::RefusedByIcmp,
            socket::ConnectError::TimedOut => Self::TimedOut,
            socket::ConnectError::Unreachable(which) => Self::UnreachableBy(which.into()),
            socket::ConnectError::Abandoned => Self::Abandoned,
            socket::ConnectError::NoLocalPort => Self::NoLocalPort,
            socket::ConnectError::Other(errno) => Self::Other(errno),
        }
    }
}

impl From<ConnectError> for socket::ConnectError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Refused => Self::Refused,
            ConnectError::RefusedByIcmp => Self::RefusedByIcmp,
            ConnectError::TimedOut => Self::TimedOut,
            ConnectError::Unreachable => Self::Unreachable(socket::Unreachable::Host),
            ConnectError::UnreachableBy(which) => Self::Unreachable(which.into()),
            ConnectError::Abandoned => Self::Abandoned,
            ConnectError::NoLocalPort => Self::NoLocalPort,
            ConnectError::Other(errno) => Self::Other(errno),
        }
    }
}

impl From<socket::Close> for Close {
    fn from(close: socket::Close) -> Self {
        let socket::Close { opened, sent, received, reset, first_fin, unread, timed_out, dialogue } = close;
        Self {
            opened: opened.map(|at| at.0),
            sent,
            received,
            reset: reset.map(Into::into),
            first_fin: first_fin.map(Into::into),
            unread,
            timed_out,
            dialogue: dialogue.map(Into::into),
        }
    }
}

impl From<Close> for socket::Close {
    fn from(close: Close) -> Self {
        let Close { opened, sent, received, reset, first_fin, unread, timed_out, dialogue } = close;
        Self {
            opened: opened.map(Ktime),
            sent,
            received,
            reset: reset.map(Into::into),
            first_fin: first_fin.map(Into::into),
            unread,
            timed_out,
            dialogue: dialogue.map(Into::into),
        }
    }
}

impl From<&socket::Payload> for Payload {
    fn from(payload: &socket::Payload) -> Self {
        match payload {
            socket::Payload::Http1 { host } => Self::Http1 { host: host.clone() },
            socket::Payload::Http10 { host } => Self::Http10 { host: host.clone() },
            socket::Payload::Http2 { authority } => Self::Http2 { authority: authority.clone() },
            socket::Payload::ClientHello(socket::ClientHello { sni, alpn, complete }) => {
                Self::ClientHello { sni: sni.clone(), alpn: alpn.to_vec(), complete: *complete }
            }
            socket::Payload::TlsAnswer { alert, length } => Self::TlsAnswer { alert: *alert, length: *length },
            socket::Payload::HttpResponse(response) => {
                let socket::HttpResponse { status, upstream_service_time, envoy, empty_body, body } = *response;
                Self::HttpResponse { status, upstream_service_time, envoy, empty_body, body: body.map(Into::into) }
            }
            socket::Payload::Http2Response { status } => Self::Http2Response { status: *status },
            socket::Payload::Greeting(code) => Self::Greeting { code: (*code).into() },
            socket::Payload::Other => Self::Other,
        }
    }
}

impl From<Payload> for socket::Payload {
    /// Cleans and shortens names as the probes do, because a tape may come from an untrusted source.
    fn from(payload: Payload) -> Self {
        let host = |name: Option<Name>| name.map(|name| tracer_text::host(&name));
        match payload {
            Payload::Http1 { host: name } => Self::Http1 { host: host(name) },
            Payload::Http10 { host: name } => Self::Http10 { host: host(name) },
            Payload::Http2 { authority } => Self::Http2 { authority: host(authority) },
            Payload::ClientHello { sni, alpn, complete } => {
                let sni = host(sni);
                let alpn =
                    alpn.iter().take(socket::MAX_PROTOCOLS).map(|name| tracer_text::phrase(name).into()).collect();
                Self::ClientHello(socket::ClientHello { sni, alpn, complete })
            }
            Payload::TlsAnswer { alert, length } => Self::TlsAnswer { alert, length },
            Payload::HttpResponse { status, upstream_service_time, envoy, empty_body, body } => {
                let body = body.map(Into::into);
                Self::HttpResponse(socket::HttpResponse { status, upstream_service_time, envoy, empty_body, body })
            }
            Payload::Http2Response { status } => Self::Http2Response { status },
            Payload::Greeting { code } => Self::Greeting(code.into()),
            Payload::Other => Self::Other,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct DroppedLine {
    at: u64,
    reason: Name,
    source: SocketAddr,
    destination: SocketAddr,
    cookie: Option<u64>,
    netns: u32,
    segment: SegmentLine,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum SegmentLine {
    Syn(u32),
    SynAnswer(u32),
    Other,
}

#[derive(Serialize, Deserialize)]
pub(super) struct DropCountLine {
    at: u64,
    reason: Name,
    between: Option<(IpAddr, IpAddr)>,
    count: u64,
}

impl From<&DroppedSegment> for DroppedLine {
    fn from(dropped: &DroppedSegment) -> Self {
        let DroppedSegment { at, reason, source, destination, cookie, netns, segment } = dropped;
        let address = |endpoint: &Endpoint| SocketAddr::new(endpoint.ip, endpoint.port);
        Self {
            at: at.0,
            reason: reason.clone(),
            source: address(source),
            destination: address(destination),
            cookie: cookie.map(|cookie| cookie.0),
            netns: netns.0,
            segment: match segment {
                Segment::Syn { client_isn } => SegmentLine::Syn(*client_isn),
                Segment::SynAnswer { client_isn } => SegmentLine::SynAnswer(*client_isn),
                Segment::Other => SegmentLine::Other,
            },
        }
    }
}

impl From<DroppedLine> for DroppedSegment {
    fn from(line: DroppedLine) -> Self {
        let DroppedLine { at, reason, source, destination, cookie, netns, segment } = line;
        Self {
            at: Ktime(at),
            reason,
            source: Endpoint::new(source.ip(), source.port()),
            destination: Endpoint::new(destination.ip(), destination.port()),
            cookie: cookie.map(Cookie),
            netns: NetNs(netns),
            segment: match segment {
                SegmentLine::Syn(client_isn) => Segment::Syn { client_isn },
                SegmentLine::SynAnswer(client_isn) => Segment::SynAnswer { client_isn },
                SegmentLine::Other => Segment::Other,
            },
        }
    }
}

impl From<&DropCount> for DropCountLine {
    fn from(count: &DropCount) -> Self {
        let DropCount { at, reason, between, count } = count;
        Self { at: at.0, reason: reason.clone(), between: *between, count: *count }
    }
}

impl From<DropCountLine> for DropCount {
    fn from(line: DropCountLine) -> Self {
        let DropCountLine { at, reason, between, count } = line;
        Self { at: Ktime(at), reason, between, count }
    }
}
