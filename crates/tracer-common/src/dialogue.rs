//! The wire format of what happens on a connection after its first bytes: error answers, waits, stalls, and the summary
//! that the close of a socket carries.

/// Times in this module are *ticks*: the kernel's monotonic time in nanoseconds, shifted right by this many bits and cut
/// to 32 bits. A tick is about a millisecond, and the count wraps after 52 days. The time 0 means "never".
pub const TICK_SHIFT: u32 = 20;

/// A duration in ticks that is not known.
pub const UNKNOWN_TICKS: u32 = u32::MAX;

/// Returns the ticks between two times that are less than 52 days apart. If `now` is up to a minute before `earlier`,
/// another CPU has read the clock meanwhile, and the result is 0.
#[inline]
pub const fn ticks_since(earlier: u32, now: u32) -> u32 {
    let ticks = now.wrapping_sub(earlier);
    if ticks >> 16 == 0xffff { 0 } else { ticks }
}

/// Who spoke when on a connection. It holds times and counts, but no payload.
///
/// A *turn* is a run of payload in one direction. Arrays are indexed by [`crate::direction`]. A field that names a
/// direction holds the direction plus one, so that 0 can mean "none".
#[repr(C, align(8))]
#[derive(Clone, Copy)]
pub struct Dialogue {
    /// The bytes that remain of an HTTP/1 body or of its current chunk. In HTTP/2, the range of the frames that were missed.
    pub body_left: u64,
    /// Time of the last new payload.
    pub spoke_at: u32,
    /// Time at which the current turn began.
    pub turn_at: u32,
    /// The silence before the current turn.
    pub pause: u32,
    /// Time of the first FIN.
    pub fin_at: u32,
    /// The silence before the first FIN.
    pub pause_before_fin: u32,
    /// The ports of the first sent payload, as they were on the wire: the source port in the upper half.
    pub wire_ports: u32,
    /// Bytes of the first turn in each direction, with the second hellos of TLS. Counts saturate.
    pub first_turns: [u16; 2],
    pub turn_bytes: u16,
    /// Both counts wrap. Their difference is the number of HTTP requests without an answer. The two directions can run
    /// on two CPUs at once, so each has a count of its own.
    pub requests: u16,
    pub answers: u16,
    pub turns: u8,
    /// A value of [`protocol`].
    pub protocol: u8,
    /// The direction of the current turn.
    pub speaker: u8,
    /// The direction of the client's payload.
    pub client: u8,
    /// The direction of the first FIN.
    pub fin_direction: u8,
    /// A value of [`crossing`], or 0.
    pub crossing: u8,
    /// 1 if a later packet had other ports on the wire than `wire_ports`.
    pub ports_changed: u8,
    /// How often the peer has repeated payload since its last new payload.
    pub repeats: u8,
    /// 1 if the first HTTP request has its answer.
    pub has_answered: u8,
    /// A value of [`answer_part`].
    pub answer_part: u8,
    pub padding: [u8; 4],
}

impl Dialogue {
    /// The dialogue of a socket whose packets were not seen.
    // SAFETY: every field is a number.
    pub const EMPTY: Self = unsafe { core::mem::zeroed() };
}

/// Values of `Dialogue::protocol`.
pub mod protocol {
    /// No payload was seen yet, or only payload from the middle of a connection that fits no protocol. A
    /// connection also has this value from the status 101 to the server's SETTINGS or the client's next payload.
    pub const UNKNOWN: u8 = 0;
    pub const OPAQUE: u8 = 1;
    pub const TLS: u8 = 2;
    pub const HTTP1: u8 = 3;
    pub const HTTP2: u8 = 4;
}

/// Values of `Dialogue::crossing`: the ways in which payload can miss a peer that closes.
pub mod crossing {
    /// The peer's FIN did not acknowledge all payload.
    pub const UNACKNOWLEDGED: u8 = 1;
    /// Payload went to the side that had already sent its FIN.
    pub const AFTER_FIN: u8 = 2;
}

/// Values of `Dialogue::answer_part`: the part of an HTTP/1 response that the next byte belongs to.
pub mod answer_part {
    /// The last response is complete, or its end cannot be known.
    pub const NONE: u8 = 0;
    pub const STATUS: u8 = 1;
    pub const LINE_START: u8 = 2;
    /// The value of `content-length`.
    pub const LENGTH: u8 = 3;
    pub const LINE_REST: u8 = 4;
    pub const BODY: u8 = 5;
    pub const CHUNK_SIZE: u8 = 6;
    pub const CHUNK_EXTENSION: u8 = 7;
    pub const CHUNK: u8 = 8;
}

/// The types and flags of HTTP/2 frames (RFC 9113, section 6).
pub mod frame {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
    /// No type of HTTP/2. It marks further bytes of the frame in the previous event.
    pub const REST: u8 = 0xff;
    /// No type of HTTP/2. The client has reset an answer with `ENHANCE_YOUR_CALM`. The event has no bytes and no serial.
    pub const REFUSAL: u8 = 0xfe;

    pub const END_STREAM: u8 = 0x01;
    pub const END_HEADERS: u8 = 0x04;
    pub const PADDED: u8 = 0x08;
    pub const PRIORITY: u8 = 0x20;
}

/// Bits of `AnswerBody::state`. They describe the time before the answer.
pub mod answer_state {
    /// The connection has had no answer.
    pub const FIRST: u8 = 1;
    /// The stream has had the head of its response.
    pub const BEGUN: u8 = 2;
    /// The stream has ended, so nobody waits for this frame.
    pub const ENDED: u8 = 4;
    /// The server has sent GOAWAY.
    pub const DRAINING: u8 = 8;
    /// The request was complete before the response, whose DATA was exactly one message of gRPC, as in a unary call.
    pub const ONE_MESSAGE: u8 = 16;
    /// The frames for which the serial last skipped a number were repeated, and had no header block.
    pub const NOTHING_MISSED: u8 = 32;
}

/// Body of [`crate::kind::ANSWER`]. It is followed by `length` bytes: the start of an HTTP/1 response with a status of
/// 400 or more, or a piece of a server's HTTP/2 frame without its header.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct AnswerBody {
    /// A value of [`crate::direction`].
    pub direction: u32,
    pub length: u32,
    /// Ticks since the request began, or [`UNKNOWN_TICKS`].
    pub waited: u32,
    /// The HTTP/1 status, or 0 for HTTP/2. If the status line was split, the bytes do not contain it.
    pub status: u16,
    /// The number of requests that waited for an answer.
    pub open_requests: u16,
    /// Counts the socket's pieces of frames. It skips a number if the probes may have missed a header block.
    pub serial: u32,
    pub stream: u32,
    /// The number of bytes from the start of this piece to the end of its frame. Bytes beyond that are the next frames.
    pub frame_left: u32,
    /// A type of [`frame`].
    pub frame_kind: u8,
    pub frame_flags: u8,
    /// Bits of [`answer_state`].
    pub state: u8,
    pub padding: u8,
}

/// Values of `WaitBody::stage`.
pub mod wait_stage {
    /// The requests are still waiting.
    pub const WAITING: u8 = 0;
    /// The same, for requests that were reported before.
    pub const STILL_WAITING: u8 = 1;
    pub const GIVEN_UP: u8 = 2;
    pub const ANSWERED: u8 = 3;
    /// No wait: an older connection is in use, and its payload shows no known protocol.
    pub const UNRECOGNIZED: u8 = 4;
}

/// Values of `WaitBody::reading`: whether the process that owns a server's socket has read the request.
pub mod reading {
    pub const UNKNOWN: u8 = 0;
    pub const READ: u8 = 1;
    pub const UNREAD: u8 = 2;
}

/// Body of [`crate::kind::WAIT`]: requests have waited for the start of their answer.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct WaitBody {
    /// Ticks since the requests were sent.
    pub waited: u32,
    pub requests: u16,
    /// A value of [`wait_stage`].
    pub stage: u8,
    /// A value of [`reading`].
    pub reading: u8,
    pub dialogue: Dialogue,
}

/// Body of [`crate::kind::STALL`]: an established socket keeps retransmitting the same payload.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct StallBody {
    /// Ticks since the first retransmission.
    pub lasted: u32,
    pub unacknowledged: u32,
    pub retransmits: u32,
    /// Segments of any kind that arrived since the first retransmission.
    pub heard: u32,
    pub dialogue: Dialogue,
}

const _: () = assert!(size_of::<Dialogue>() == 56);
