//! What the probes see of a connection after its first bytes: error answers, waits, stalls, and who spoke when.

use super::{Direction, HttpResponse};
use std::time::Duration;

/// A summary of the payload of one socket, up to its end or its stall. A *turn* is a run of payload in one direction.
///
/// The *end* is the first FIN, or the close of the socket if there was no FIN. The kernel's coarse clock measures the
/// durations, so they can be wrong by a few milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dialogue {
    pub protocol: Protocol,
    /// The direction of the client's payload, if the probes know it.
    pub client: Option<Direction>,
    /// The direction of the last turn.
    pub speaker: Direction,
    /// The number of turns. This count and the byte counts saturate.
    pub turns: u8,
    pub turn_bytes: u16,
    /// The bytes of the first turn that the socket sent, and of the first that it received. Once a TLS server has sent
    /// a second hello, all payload up to it counts as the first two turns.
    pub first_sent: u16,
    pub first_received: u16,
    /// The number of HTTP requests without a complete answer. In HTTP/1, the status line counts as the answer.
    pub open_requests: u16,
    /// Whether an HTTP request was answered before, or the connection is older than the probes.
    pub has_answered: bool,
    /// The silence before the last turn.
    pub pause: Millis,
    /// The time from the start of the last turn to the end; 0 if the turn began later.
    pub waited: Millis,
    /// The silence before the end.
    pub quiet: Millis,
    /// The time from the end to this event.
    pub since_end: Millis,
    pub crossing: Option<Crossing>,
    /// The source port of sent packets after NAT. For a socket that a proxy accepted, the client called this port.
    pub wire_port: u16,
    /// Whether the ports of sent packets changed during the connection: conntrack no longer translated them.
    pub ports_changed: bool,
    /// How often the peer has repeated its last payload.
    pub repeats: u8,
    /// Set if a successful HTTP/1 response has begun, and has not reached the end that its head announced.
    pub unfinished: Option<Unfinished>,
}

/// What an open socket shows of its past.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct History {
    /// The direction of the client's payload.
    pub client: Direction,
    /// `None` until a segment has shown HTTP or TLS.
    pub protocol: Option<Protocol>,
    pub has_sent: bool,
    pub has_received: bool,
}

/// The part of an HTTP/1 response that is not complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfinished {
    Head,
    /// This many bytes of the `content-length` are missing. The count saturates.
    Body(u32),
    Chunks,
}

/// Requests that have waited for the start of their answer. Both sockets of a connection report them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    pub stage: WaitStage,
    /// Without HTTP, all that the client sent since the last answer counts as one request.
    pub requests: u16,
    pub waited: Millis,
    /// Whether the process that owns a server's socket has read the requests.
    pub is_read: Option<bool>,
    pub dialogue: Dialogue,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitStage {
    /// A server has left the requests unread for seconds. A client's socket reports this while any server of the node
    /// does, or when an HTTP/1 request has waited for two minutes.
    Waiting,
    /// The same, for requests that were reported before. It repeats every 20 seconds.
    StillWaiting,
    /// The client has closed the connection, or has reset the stream.
    GivenUp,
    /// An answer without an error has begun after seconds.
    Answered,
}

/// A duration in milliseconds, which keeps the events small.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Millis(pub u32);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Protocol {
    /// Neither TLS nor HTTP. A connection also counts as opaque after a WebSocket upgrade or CONNECT.
    Opaque,
    Tls,
    Http1,
    Http2,
}

/// The way in which payload missed a side that closed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Crossing {
    /// The FIN did not acknowledge the payload, so the two crossed on the way.
    Unacknowledged,
    /// The payload was sent after the FIN had arrived.
    AfterFin,
}

/// An answer on a plaintext HTTP connection that may be an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Answer {
    /// `Received` on the client's socket.
    pub direction: Direction,
    /// `None` if the answer turned out to be no error, or cannot be read.
    pub error: Option<AnswerError>,
    /// The time since the request began.
    pub waited: Option<Millis>,
    /// The number of requests that waited for an answer.
    pub open_requests: u16,
    /// Whether this answers the connection's first request.
    pub is_first: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum AnswerError {
    /// A response with a status of 400 or more, or a gRPC response that consists of an error. For the latter,
    /// `head.status` is the HTTP status that corresponds to `grpc_status`.
    Response { head: HttpResponse, grpc_status: Option<u8> },
    /// The trailers of a gRPC response that had begun well.
    Trailers { grpc_status: u8 },
    /// RST_STREAM with this error code, on a stream that had not ended.
    StreamReset(u32),
    /// The same, if the response is known to have begun.
    StreamCut(u32),
    /// GOAWAY with this error code.
    GoAway(u32),
    /// A gRPC answer without a message, whose status is in an unknown part of HPACK's table.
    UnreadReply(ReplyForm),
    /// The client has reset an answer with `ENHANCE_YOUR_CALM`, as gRPC's C library does if a message is too large.
    TooLarge,
}

/// The reply of Envoy to which the order of an answer's headers fits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ReplyForm {
    /// That of the nearest Envoy. An application's status without a text looks the same.
    Own,
    /// That of an Envoy behind the nearest one.
    Forwarded,
    /// The same, or the status of an application that sends a date.
    MaybeForwarded,
}

/// An established socket has retransmitted the same payload for seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stall {
    /// The time since the first retransmission.
    pub lasted: Millis,
    pub unacknowledged: u32,
    pub retransmits: u32,
    /// The number of segments that arrived from the peer in this time.
    pub heard: u32,
    /// `None` if the probes read no payload.
    pub dialogue: Option<Dialogue>,
}

impl AnswerError {
    /// Returns whether this is UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE or DATA_LOSS, which are the
    /// server's errors in OpenTelemetry's conventions for gRPC. The other statuses blame the call, like a 4xx.
    pub(crate) fn is_grpc_server_error(self) -> bool {
        let (Self::Trailers { grpc_status } | Self::Response { grpc_status: Some(grpc_status), .. }) = self else {
            return false;
        };
        matches!(grpc_status, 2 | 4 | 12..=15)
    }
}

impl Protocol {
    pub fn is_http(self) -> bool {
        matches!(self, Self::Http1 | Self::Http2)
    }
}

impl From<Millis> for Duration {
    fn from(millis: Millis) -> Self {
        Duration::from_millis(millis.0.into())
    }
}
