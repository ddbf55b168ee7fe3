//! The kinds of events that the probes emit.

use tracer_engine::socket::{KernelEvent, SocketChange};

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
    /// A socket that is older than the probes, or that did not fit into their maps.
    Open,
    /// An answer that may be an error.
    Answer,
    /// A retransmission of a socket that hangs.
    Stall,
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
        }
    }

    /// Returns the kind of an event, or `None` if the event does not come from a probe.
    pub(super) fn of(event: &KernelEvent) -> Option<Self> {
        match event {
            KernelEvent::Socket(event) => Some(Self::of_change(&event.change)),
            KernelEvent::Dropped(_) | KernelEvent::DropCount(_) => Some(Self::Drop),
            KernelEvent::CgroupOwner(_) | KernelEvent::ConntrackFull(_) => None,
        }
    }

    fn of_change(change: &SocketChange) -> Self {
        match change {
            SocketChange::Connected { .. } | SocketChange::ConnectFailed { .. } => Self::Connect,
            SocketChange::SynRetransmitted { .. } => Self::SynRetransmit,
            SocketChange::Accepted { .. } => Self::Accept,
            SocketChange::FirstBytes { .. } => Self::FirstBytes,
            SocketChange::Answered(_) => Self::Answer,
            SocketChange::Stalled(_) => Self::Stall,
            SocketChange::Closed(_) | SocketChange::Gone => Self::Close,
            SocketChange::Found | SocketChange::Listening => Self::Open,
        }
    }
}
