//! What the probes report of DNS look-ups (`docs/dns.md`). A look-up that works has no event, unless it failed before.

use super::Socket;
use tracer_istio::net::{Ktime, Name};

/// Look-ups of one container that ended in the same way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LookupEvent {
    /// The time of the last of them.
    pub at: Ktime,
    pub since: Ktime,
    /// The socket of one of their questions, without a cookie. `remote` is the server, or the pod's DNS proxy.
    pub socket: Socket,
    pub lookup: Lookup,
    /// The number of look-ups. For [`LookupResult::Unread`], that of the questions and answers.
    pub count: u64,
    /// Whether a server has denied another name of the same search, and so can be reached.
    pub has_denial: bool,
    /// The name with a search domain, if the resolver stopped at its empty answer and never asked for the name itself.
    pub stopped_at: Option<Name>,
}

/// A name, and what became of its look-up.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Lookup {
    /// The name in lower case, without the domains of the search path if the questions show where these begin. It is
    /// empty for [`LookupResult::Unread`].
    pub name: Name,
    pub result: LookupResult,
    /// Whether `name` is only an example, because the container has too many names that fail.
    pub other_names: bool,
    pub is_tcp: bool,
    /// Whether the probes have seen the container get an address for this name.
    pub has_worked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LookupResult {
    /// NXDOMAIN
    NoSuchName,
    /// The name exists, but has no address.
    NoAddress,
    /// SERVFAIL
    ServerFailure,
    /// REFUSED
    Refused,
    /// Any other RCODE.
    OtherError,
    NoAnswer,
    /// A name that failed before has an address now.
    Resolved,
    /// The container has exceeded a limit of the probes, so look-ups may have failed unseen.
    Unread,
}

impl LookupResult {
    pub const ALL: [Self; 8] = [
        Self::NoSuchName,
        Self::NoAddress,
        Self::ServerFailure,
        Self::Refused,
        Self::OtherError,
        Self::NoAnswer,
        Self::Resolved,
        Self::Unread,
    ];

    /// Returns the name of the result in records and tapes.
    pub const fn code(self) -> &'static str {
        match self {
            Self::NoSuchName => "nxdomain",
            Self::NoAddress => "no-address",
            Self::ServerFailure => "servfail",
            Self::Refused => "refused",
            Self::OtherError => "error",
            Self::NoAnswer => "no-answer",
            Self::Resolved => "resolved",
            Self::Unread => "unread",
        }
    }

    pub const fn is_failure(self) -> bool {
        !matches!(self, Self::Resolved | Self::Unread)
    }

    /// Returns whether a server has stated that the name has no address.
    pub const fn is_denial(self) -> bool {
        matches!(self, Self::NoSuchName | Self::NoAddress)
    }
}
