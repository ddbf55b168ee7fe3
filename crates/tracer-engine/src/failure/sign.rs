//! Reads from one event of a socket whether a request failed. A server that closes while no request is open gives no
//! sign. A client that closes or cancels is left to [`super::no_answer`].

use super::gateway::connections::find_expired_timeout;
use super::local_reply::Disguises;
use super::shapes::Shape;
use crate::flow::{ReportedVerdict, Side, SocketRole, SocketView, is_sidecar_to_app};
use crate::socket::{
    Answer, AnswerError, Close, ConnectError, Crossing, Dialogue, Direction, FinSender, Protocol, ReplyForm, Reset,
    ResponseBody, Socket, SocketChange, SocketEvent, Stall, Unfinished,
};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::time::Duration;
use tracer_istio::gap::GapKind;
use tracer_istio::net::{Endpoint, Ktime, Name, ZTUNNEL_MARK};
use tracer_istio::verdict::{CandidateReason, Cause, Class, Reason};
use tracer_istio::walk::outcome::Outcome;

/// The way in which a request failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Sign {
    Answer(AnswerError),
    /// The server's side ended the connection.
    Cut {
        doubt: Doubt,
        reset: bool,
    },
    /// The server's side ended the connection within an HTTP/1 response.
    CutAnswer {
        reset: bool,
    },
    Unanswered(Unanswered),
    /// It cannot be seen whether requests have failed.
    Unknown(GapKind),
    /// The peer acknowledges nothing.
    Hung,
    /// Conntrack stopped translating the connection's packets.
    StateLost,
    /// The client of an inbound connection ended the TLS handshake with an alert.
    HandshakeFailed,
    /// The answer to the client's ClientHello was not TLS.
    NotTls,
    /// A gateway closed its connection to a backend when this timeout of some route had passed.
    GaveUp(Duration),
    /// A connect failed. This is a sign only on a sidecar's socket to its application, and for a whole flow.
    ConnectFailed(ConnectError),
    /// The turns and the end of a connection without HTTP show that it has failed.
    Shape(Shape),
}

/// The state of requests that got no answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Unanswered {
    Hanging,
    GivenUp,
    /// The client of another protocol than HTTP has closed. It may have expected no answer.
    Left,
}

/// How sure it is that a request was lost when a connection ended. Only HTTP shows what a request is.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Doubt {
    /// An HTTP request was open, or the client's payload was never read.
    None,
    /// The client spoke last, but perhaps expected no answer.
    SpokeLast,
    /// The connection was merely in use.
    InUse,
}

/// The socket that shows a sign.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Vantage {
    /// A socket in the client's pod.
    Source,
    /// A socket in the server's pod that has the client's address.
    Destination,
    /// A sidecar's socket to its application, which serves all clients.
    Local,
}

/// A sign, with the socket that showed it.
#[derive(Clone, Debug)]
pub(super) struct Sighting {
    /// When the request failed. For a connection that ended, this is the time of the first FIN.
    pub at: Ktime,
    /// When the probes reported it.
    pub noticed: Ktime,
    pub sign: Sign,
    pub vantage: Vantage,
    pub socket: Socket,
    pub role: SocketRole,
    /// The client's address is unspecified for [`Vantage::Local`].
    pub client: Endpoint,
    pub server: Endpoint,
    /// The Host or the server name in the first bytes of the connection.
    pub host: Option<Name>,
    /// Whether a gateway has accepted the socket.
    pub is_at_gateway: bool,
    pub flow: u64,
    pub verdict: Option<ReportedVerdict>,
    /// For a first request, the rejections among the candidates of its flow.
    pub rejections: Vec<CandidateReason>,
    pub is_adopted: bool,
    /// Whether the connection's first request failed.
    pub is_first: bool,
    pub count: u64,
    /// The time from the request to its failure.
    pub waited: Option<Duration>,
    pub ending: Option<Ending>,
    pub stall: Option<Stall>,
}

/// The story of a close, the same for the client's and the server's socket.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Ending {
    /// The time of the first FIN, or of the reset.
    pub at: Ktime,
    /// When the connection was established, if that was seen.
    pub opened: Option<Ktime>,
    pub by: Side,
    pub reset: bool,
    /// Whether the client waited for an answer, as far as the protocol shows.
    pub is_open: bool,
    /// The part of an HTTP/1 response that was under way. The request then counts as open.
    pub unfinished: Option<Unfinished>,
    /// Whether the server cannot have read the client's last payload.
    pub is_unread: bool,
    /// Whether the server had answered before.
    pub is_reused: bool,
    /// The time from the client's last request to the end.
    pub waited: Duration,
    /// How long the connection had been idle for the side that ended it. An unread request does not count as activity.
    pub idle: Duration,
    /// The silence before the last request.
    pub pause: Duration,
    pub protocol: Protocol,
}

/// A reset within this time after a request means that the server closed with the request unread.
const UNREAD_RESET: Duration = Duration::from_secs(1);
/// A connection counts as in use if it is this old, and had payload in half of this time.
const IN_USE: Duration = Duration::from_secs(10);
/// The largest farewell of a client, such as PostgreSQL's Terminate, which expects no answer.
const FAREWELL_BYTES: u16 = 5;
/// The same within TLS, where it can also be a control frame of HTTP/2.
const TLS_FAREWELL_BYTES: u16 = 46;
/// The largest TLS alert, with the ChangeCipherSpec before it.
const ALERT_BYTES: u64 = 40;
/// A server's first turn of this size is a HelloRetryRequest. A resumed session of TLS 1.2 with AES-GCM needs more.
const RETRY_REQUEST: RangeInclusive<u16> = 41..=104;
/// An error code of HTTP/2.
const CANCEL: u32 = 8;

impl Ending {
    /// Returns `None` if the probes saw no payload, or if neither side sent a FIN or a reset.
    pub(super) fn of(event_at: Ktime, close: &Close, side: Side) -> Option<Self> {
        let dialogue = close.dialogue?;
        let by = match (close.first_fin, close.reset) {
            _ if close.timed_out => return None,
            (Some(FinSender::This), _) | (None, Some(Reset::Sent)) => side,
            (Some(FinSender::Peer), _) | (None, Some(Reset::Received)) => side.other(),
            (None, None) => return None,
        };
        let is_open = is_request_open(&dialogue, side);
        let (pause, waited) = (Duration::from(dialogue.pause), Duration::from(dialogue.waited));
        let is_reset_at_once = close.first_fin.is_none() && waited < UNREAD_RESET && side == Side::Client;
        let is_unread = is_open && (dialogue.crossing.is_some() || close.unread || is_reset_at_once);
        // A server can close with the whole answer in its send buffer. The client's reset then stops the rest.
        let unfinished = dialogue.unfinished.filter(|_| side == Side::Client || close.reset != Some(Reset::Received));
        let is_late = dialogue.crossing == Some(Crossing::AfterFin);
        Some(Self {
            at: event_at.before(dialogue.since_end.into()),
            opened: close.opened,
            by,
            reset: close.reset.is_some(),
            is_open: is_open || unfinished.is_some(),
            unfinished,
            is_unread,
            is_reused: match dialogue.protocol {
                Protocol::Http1 | Protocol::Http2 => dialogue.has_answered,
                _ if close.opened.is_none() && close.sent.min(close.received) > 0 => true,
                Protocol::Opaque => dialogue.turns >= 2,
                Protocol::Tls => count_tls_turns(&dialogue, side) >= 4,
            },
            waited: if unfinished.is_some() { pause + waited } else { waited },
            idle: if is_unread && !is_late { pause + waited } else { dialogue.quiet.into() },
            pause,
            protocol: dialogue.protocol,
        })
    }

    pub(super) fn is_http(&self) -> bool {
        self.protocol.is_http()
    }

    /// Returns whether a response can have been under way.
    pub(super) fn may_cut_answer(&self) -> bool {
        self.unfinished.is_some() || self.protocol == Protocol::Http2
    }
}

/// Returns the number of turns, without the two that a HelloRetryRequest adds to the handshake. The probes leave them out
/// themselves only if the second ServerHello arrives in order, and those of version 0.1.0 never did.
pub(super) fn count_tls_turns(dialogue: &Dialogue, side: Side) -> u8 {
    let first_answer = if side == Side::Client { dialogue.first_received } else { dialogue.first_sent };
    if RETRY_REQUEST.contains(&first_answer) && dialogue.turns > 3 { dialogue.turns - 2 } else { dialogue.turns }
}

fn is_request_open(dialogue: &Dialogue, side: Side) -> bool {
    let from_client = if side == Side::Client { Direction::Sent } else { Direction::Received };
    let spoke_last = dialogue.speaker == from_client;
    match dialogue.protocol {
        // The side of an adopted socket is a guess, but the direction of its requests is not.
        _ if dialogue.client.is_some_and(|client| client != from_client) => false,
        Protocol::Http1 => dialogue.open_requests > 0 && spoke_last,
        Protocol::Http2 => dialogue.open_requests > 0,
        Protocol::Opaque | Protocol::Tls => spoke_last && has_request_size(dialogue),
    }
}

/// Returns whether the last turn can be a request, as far as its size shows.
pub(super) fn has_request_size(dialogue: &Dialogue) -> bool {
    match dialogue.protocol {
        Protocol::Http1 | Protocol::Http2 => true,
        Protocol::Opaque => dialogue.turn_bytes > FAREWELL_BYTES,
        Protocol::Tls => dialogue.turn_bytes > TLS_FAREWELL_BYTES,
    }
}

/// Returns the side that ended a TLS handshake with an alert. The alert is encrypted, so only its length shows it.
pub(super) fn failed_handshake(close: &Close, side: Side) -> Option<Side> {
    let dialogue = close.dialogue.filter(|dialogue| dialogue.protocol == Protocol::Tls && close.opened.is_some())?;
    let mut counts = [(close.sent, dialogue.first_sent), (close.received, dialogue.first_received)];
    if side == Side::Server {
        counts.reverse();
    }
    let [(from_client, hello), (from_server, answer)] = counts.map(|(total, first)| (total, u64::from(first)));
    let is_alert = |bytes: u64| (1..=ALERT_BYTES).contains(&bytes);
    let (client_rest, server_rest) = (from_client.saturating_sub(hello), from_server.saturating_sub(answer));
    // An alert without ChangeCipherSpec has the length of `close_notify`, which a server also sends at a healthy end.
    let is_at_once = Duration::from(dialogue.quiet) < UNREAD_RESET;
    if is_alert(answer) {
        Some(Side::Server)
    } else if answer > ALERT_BYTES && is_alert(client_rest) {
        Some(Side::Client)
    } else {
        let is_by_server = Ending::of(Ktime(0), close, side).is_some_and(|ending| ending.by == Side::Server);
        (client_rest > ALERT_BYTES && is_alert(server_rest) && is_at_once && is_by_server).then_some(Side::Server)
    }
}

impl Sighting {
    /// Returns the sign that this event shows, if it shows one.
    pub(super) fn of(event: &SocketEvent, view: &SocketView, disguises: Disguises) -> Option<Self> {
        let speaks_for_client = Self::speaks_for_client(event, view);
        let is_local = speaks_for_client && !view.is_primary;
        let new = |sign| Self::new(event, view, sign);
        match &event.change {
            SocketChange::Answered(answer) if speaks_for_client => Self::of_answer(answer, view, disguises, new),
            SocketChange::StatusUnknown if speaks_for_client => {
                Some(Self { count: 0, ..new(Sign::Unknown(GapKind::GrpcStatus)) })
            }
            SocketChange::Stalled(stall) if !is_sidecar_to_app(&event.socket) => {
                let is_lost = stall.dialogue.is_some_and(|dialogue| dialogue.ports_changed);
                let seen = new(if is_lost { Sign::StateLost } else { Sign::Hung }).with_wire_port(stall.dialogue);
                Some(Self { at: event.at.before(stall.lasted.into()), stall: Some(*stall), ..seen })
            }
            SocketChange::Closed(close) => {
                let seen = Self::of_close(event.at, close, view, speaks_for_client, new)?;
                Some(seen.with_wire_port(close.dialogue))
            }
            SocketChange::ConnectFailed { error, .. }
                if is_local && view.is_alone && *error == ConnectError::Refused =>
            {
                Some(new(Sign::ConnectFailed(*error)))
            }
            _ => None,
        }
    }

    /// Returns whether the socket stands for its flow, or is a sidecar's socket to its application.
    pub(super) fn speaks_for_client(event: &SocketEvent, view: &SocketView) -> bool {
        view.is_primary || view.role == SocketRole::Local && event.socket.owner.mark != ZTUNNEL_MARK
    }

    /// Returns a sign if this event of a gateway's socket looks like the end of a request by one of the `timeouts`.
    pub(super) fn of_timeout<'t>(
        event: &SocketEvent,
        view: &SocketView,
        timeouts: impl FnOnce() -> &'t [Duration],
    ) -> Option<Self> {
        let (SocketChange::Closed(close), SocketRole::App) = (&event.change, view.role) else { return None };
        // The backend's FIN can overtake the gateway's own, in answer to its `close_notify`. The gateway does not read it.
        let ending =
            Ending::of(event.at, close, view.side).filter(|ending| ending.by == Side::Client || close.unread)?;
        let (timeout, waited) = find_expired_timeout(&ending, timeouts())?;
        Some(Self { at: ending.at, waited: Some(waited), ..Self::new(event, view, Sign::GaveUp(timeout)) })
    }

    pub(super) fn new(event: &SocketEvent, view: &SocketView, sign: Sign) -> Self {
        let Socket { local, remote, .. } = event.socket;
        let (mut client, server) = if view.side == Side::Client { (local, remote) } else { (remote, local) };
        let vantage = match view.role {
            SocketRole::App | SocketRole::Proxy | SocketRole::Capture | SocketRole::Dns => Vantage::Source,
            SocketRole::Local if !view.is_primary => Vantage::Local,
            SocketRole::Local | SocketRole::Inbound | SocketRole::Accepted => Vantage::Destination,
        };
        if vantage == Vantage::Local {
            client = Endpoint::new(Ipv4Addr::UNSPECIFIED.into(), 0);
        }
        Self {
            at: event.at,
            noticed: event.at,
            sign,
            vantage,
            socket: event.socket,
            role: view.role,
            client,
            server,
            host: None,
            is_at_gateway: false,
            flow: view.flow,
            verdict: view.verdict,
            rejections: Vec::new(),
            is_adopted: view.is_adopted,
            is_first: false,
            count: 1,
            waited: None,
            ending: None,
            stall: None,
        }
    }

    fn of_answer(answer: &Answer, view: &SocketView, disguises: Disguises, new: impl Fn(Sign) -> Self) -> Option<Self> {
        let error =
            answer.error.filter(|_| (answer.direction == Direction::Received) == (view.side == Side::Client))?;
        let count = match error {
            // The sidecar's application is no Envoy of the mesh.
            AnswerError::UnreadReply(_) if !view.is_primary => {
                return Some(Self { count: 0, ..new(Sign::Unknown(GapKind::GrpcStatus)) });
            }
            AnswerError::UnreadReply(_) | AnswerError::TooLarge => 1,
            _ if error.is_grpc_server_error() => 1,
            AnswerError::Response { head, .. } => u64::from(disguises.may_be_failure(head, view.is_primary)),
            AnswerError::Trailers { .. } => 0,
            // gRPC's servers cancel a call when its deadline has passed. The caller's node knows whose deadline it was.
            AnswerError::StreamReset(code) | AnswerError::StreamCut(code) => {
                u64::from(code != CANCEL || view.is_primary)
            }
            AnswerError::GoAway(_) => u64::from(answer.open_requests),
        };
        let waited = answer.waited.map(Duration::from);
        (count > 0).then(|| Self { count, waited, is_first: answer.is_first, ..new(Sign::Answer(error)) })
    }

    fn of_close(
        at: Ktime,
        close: &Close,
        view: &SocketView,
        speaks_for_client: bool,
        new: impl Fn(Sign) -> Self,
    ) -> Option<Self> {
        let dialogue = close.dialogue?;
        if dialogue.ports_changed && close.reset == Some(Reset::Received) {
            // If only a keep-alive probe met the reset, no request has failed yet.
            let is_active = Duration::from(dialogue.quiet) < UNREAD_RESET || is_request_open(&dialogue, view.side);
            return is_active.then(|| new(Sign::StateLost));
        }
        if !speaks_for_client {
            return None;
        }
        if close.timed_out {
            let waited = Some(dialogue.waited.into());
            let is_waiting = view.side == Side::Client && is_request_open(&dialogue, view.side);
            return is_waiting.then(|| Self { waited, ..new(Sign::Hung) });
        }
        let is_mesh_tls = view.role == SocketRole::Inbound && dialogue.protocol == Protocol::Tls;
        if is_mesh_tls && failed_handshake(close, view.side) == Some(Side::Client) {
            return Some(Self { is_first: true, ..new(Sign::HandshakeFailed) });
        }
        let ending = Ending::of(at, close, view.side).filter(|ending| ending.by == Side::Server)?;
        // After an interim response, the request still has no answer.
        if ending.unfinished.is_some_and(|part| part != Unfinished::Head || dialogue.open_requests == 0) {
            let seen = new(Sign::CutAnswer { reset: ending.reset });
            return Some(Self { at: ending.at, waited: Some(ending.waited), ending: Some(ending), ..seen });
        }
        let is_old = close.opened.is_none_or(|opened| ending.at.since(opened) >= IN_USE);
        let doubt = match ending {
            Ending { is_open: true, .. } if ending.is_http() => Doubt::None,
            Ending { is_open: true, is_unread: true, reset: true, is_reused: true, .. } if !is_mesh_tls => Doubt::None,
            Ending { is_open: true, .. } if !is_mesh_tls => Doubt::SpokeLast,
            _ if !ending.is_http() && is_old && ending.idle < IN_USE / 2 => Doubt::InUse,
            _ => return None,
        };
        Some(Self {
            at: ending.at,
            is_first: !ending.is_reused && !view.is_adopted,
            count: if dialogue.protocol == Protocol::Http2 { dialogue.open_requests.into() } else { 1 },
            waited: Some(ending.waited),
            ending: Some(ending),
            ..new(Sign::Cut { doubt, reset: ending.reset })
        })
    }

    /// A proxy's accepted socket has the proxy's own port. Its packets left with the port that the client called.
    fn with_wire_port(mut self, dialogue: Option<Dialogue>) -> Self {
        let port = dialogue.map(|dialogue| dialogue.wire_port).filter(|port| *port != 0);
        if let (Some(port), SocketRole::Inbound | SocketRole::Capture) = (port, self.role) {
            self.server.port = port;
        }
        self
    }

    /// Returns whether this needs no record, because the flow's own record says all that is known: the flow was
    /// rejected with this request, or its client has never had an answer and may expect none.
    pub(super) fn is_reported_by_its_flow(&self) -> bool {
        let is_rejected = self.verdict.is_some_and(|verdict| verdict.has_record && verdict.class == Class::Rejected);
        self.is_first && (is_rejected || self.is_doubtful())
    }

    /// Returns the address of the pod whose socket showed the sign.
    pub(super) fn own_ip(&self) -> IpAddr {
        if self.vantage == Vantage::Source { self.client.ip } else { self.server.ip }
    }

    /// Returns whether this is a failure only if a known reason explains it.
    pub(super) fn is_doubtful(&self) -> bool {
        matches!(
            self.sign,
            Sign::Cut { doubt: Doubt::SpokeLast | Doubt::InUse, .. }
                | Sign::Unanswered(Unanswered::Left)
                | Sign::Unknown(_)
                | Sign::Answer(AnswerError::UnreadReply(ReplyForm::Own | ReplyForm::MaybeForwarded))
        )
    }
}

impl Sign {
    /// Returns the status that this sign has if it is the answer that a simulated route prescribes. For gRPC, Envoy
    /// sends one code for many statuses (`httpToGrpcStatus`).
    pub(super) fn translate_answer(self, outcome: &Outcome) -> Option<u16> {
        let status = outcome.path.proxy_answers?;
        let code = match status {
            400 => 13,
            401 => 16,
            403 => 7,
            404 => 12,
            429 | 502..=504 => 14,
            _ => 2,
        };
        let is_fixed = matches!(outcome.reason, Reason::AnsweredByRoute | Reason::NoVirtualHost)
            && !outcome.causes.contains(&Cause::FaultInjected);
        match self {
            Self::Answer(AnswerError::Response { head, grpc_status })
                if is_fixed && grpc_status == Some(code) && !head.body.is_some_and(ResponseBody::is_phrase) =>
            {
                Some(head.status)
            }
            _ => Some(status),
        }
    }
}
