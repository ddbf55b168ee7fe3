//! The wire format of what happens on a connection after its first bytes: error answers, stalls, and the summary that
//! the close of a socket carries.

/// Times in this module are *ticks*: the kernel's monotonic time in nanoseconds, shifted right by this many bits and cut
/// to 32 bits. A tick is about a millisecond, and the count wraps after 52 days. The time 0 means "never".
pub const TICK_SHIFT: u32 = 20;

/// A duration in ticks that is not known.
pub const UNKNOWN_TICKS: u32 = u32::MAX;

/// Who spoke when on a connection. It holds times and counts, but no payload.
///
/// A *turn* is a run of payload in one direction. Arrays are indexed by [`crate::direction`]. A field that names a
/// direction holds the direction plus one, so that 0 can mean "none".
#[repr(C, align(8))]
#[derive(Clone, Copy)]
pub struct Dialogue {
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
    /// Bytes of the first turn in each direction. Counts saturate.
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
    pub padding: [u8; 5],
}

impl Dialogue {
    /// The dialogue of a socket whose packets were not seen.
    // SAFETY: every field is a number.
    pub const EMPTY: Self = unsafe { core::mem::zeroed() };
}

/// Values of `Dialogue::protocol`.
pub mod protocol {
    /// No payload was seen yet, or only payload from the middle of a connection that fits no protocol.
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

/// Body of [`crate::kind::ANSWER`]. It is followed by `length` bytes: the start of an HTTP/1 response with a status of
/// 400 or more, or HTTP/2 frames whose first one may be an error.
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
    /// 1 if this answers the connection's first request.
    pub is_first: u32,
    pub padding: u32,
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

const _: () = assert!(size_of::<Dialogue>() == 48);
