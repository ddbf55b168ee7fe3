//! The kinds of events that the probes emit.

/// The kinds of events, in the order of `tracer_common::kind`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum EventKind {
    Connect,
    SynRetransmit,
    Accept,
    FirstBytes,
    Close,
    /// A single dropped segment.
    Drop,
    /// A socket that is older than the probes, or whose events are missing for another reason.
    Open,
    /// An HTTP/1 error, or a piece of an HTTP/2 answer.
    Answer,
    /// A retransmission of a socket that hangs.
    Stall,
    /// Requests that have waited for their answer.
    Wait,
    /// A container is past its budget.
    Shed,
    /// A connect that was translated, or that failed before its SYN.
    Dial,
}

impl EventKind {
    pub const ALL: [Self; tracer_common::kind::COUNT as usize] = [
        Self::Connect,
        Self::SynRetransmit,
        Self::Accept,
        Self::FirstBytes,
        Self::Close,
        Self::Drop,
        Self::Open,
        Self::Answer,
        Self::Stall,
        Self::Wait,
        Self::Shed,
        Self::Dial,
    ];

    /// Returns the name of the kind in metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::SynRetransmit => "syn_retransmit",
            Self::Accept => "accept",
            Self::FirstBytes => "first_bytes",
            Self::Close => "close",
            Self::Drop => "drop",
            Self::Open => "open",
            Self::Answer => "answer",
            Self::Stall => "stall",
            Self::Wait => "wait",
            Self::Shed => "shed",
            Self::Dial => "dial",
        }
    }
}
