//! The maps and the ring of the probes that read DNS (`docs/dns.md`).
//!
//! A *try* is one question for one name. A look-up has several tries if its resolver walks the search path, or repeats
//! a question. A *client* is a container: a cgroup in a network namespace.

use crate::SocketInfo;

/// The port of the DNS server in a sidecar's agent and in ztunnel.
pub const PROXY_PORT: u16 = 15053;

/// The room for a name in its wire format. The longest name has 255 bytes.
pub const NAME_BYTES: usize = 256;
/// The room for the name in a short record of the ring. Nearly all names fit.
pub const SHORT_NAME_BYTES: usize = 128;

/// The number of servers to which a resolver can send one question (`MAXNS`).
pub const MAX_SERVERS: usize = 3;

/// How long the daemon leaves a question without an answer in the probes' map.
pub const QUESTION_LIFETIME_NS: u64 = 12_000_000_000;

/// A name, or the first label of a name, that one client has asked for.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NameKey {
    pub client: u64,
    pub hash: u64,
}

/// All that an answer must repeat of its question.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct QuestionKey {
    pub cookie: u64,
    pub name: u64,
    pub id: u32,
    /// An index of [`NameState::worked_at`].
    pub family: u32,
}

/// A question that waits for its answer, or a record of the ring. A record ends with the room for its name.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct DnsTry<const N: usize = NAME_BYTES> {
    /// The time of the question. It is 0 while the probes write the other fields.
    pub asked_at: u64,
    /// The time of the answer, or 0.
    pub answered_at: u64,
    pub client: u64,
    pub name_hash: u64,
    pub label_hash: u64,
    /// If the answer has a CNAME and no address, the hash of the first label of its target. Otherwise 0.
    pub target_label: u64,
    /// `remote` is the address on the wire, so it is the DNS proxy if the question was redirected.
    pub socket: SocketInfo,
    /// A hash of each address to which the question was sent, or 0.
    pub servers: [u32; MAX_SERVERS],
    pub id: u16,
    /// Bits of [`try_flags`].
    pub flags: u8,
    /// The answer's RCODE.
    pub code: u8,
    pub name: [u8; N],
}

/// Bits of `DnsTry::flags`.
pub mod try_flags {
    pub const TCP: u8 = 1;
    /// The question is for AAAA, and not for A.
    pub const IPV6: u8 = 2;
    /// The client also asks for A, so a failure of this question is no failure of its look-up.
    pub const OPTIONAL: u8 = 4;
    /// The answer has an address, or was truncated because it has too many.
    pub const FOUND: u8 = 8;
}

/// The RCODEs that have a meaning of their own.
pub mod rcode {
    pub const NO_ERROR: u8 = 0;
    pub const SERVER_FAILURE: u8 = 2;
    pub const NAME_ERROR: u8 = 3;
    pub const REFUSED: u8 = 5;
}

/// The latest answers for one name. All times are 0 for "never".
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct NameState {
    /// The time of the last answer that was not optional.
    pub answered_at: u64,
    /// The times of the last answers with an address, for A and for AAAA.
    pub worked_at: [u64; 2],
    /// The time of the miss after which a success of this name was last reported.
    pub reported_for: u64,
}

/// The misses of the names with one first label. While this entry exists, the successes of these names are reported.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct LabelState {
    /// The time of the first miss. It begins again after an eviction.
    pub since: u64,
    pub missed_at: u64,
}

impl LabelState {
    #[inline(always)]
    pub fn note_miss(&mut self, at: u64) {
        if self.since == 0 || at < self.since {
            self.since = at;
        }
        self.missed_at = at;
    }
}

/// The indexes of the map `DNS_TOTALS`.
pub mod total {
    /// The sum of `DnsClient::unread` of all clients. The daemon reads the clients only if it has changed.
    pub const UNREAD: u32 = 0;
    /// The entries that were added to `DNS_NAMES`.
    pub const NAMES: u32 = 1;
    pub const COUNT: u32 = 2;
}

/// The budgets of one client, and what it has exceeded them by.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct DnsClient {
    pub refilled_at: u64,
    /// What is left of each of [`budget`]. The values are signed.
    pub budgets: [u64; budget::COUNT],
    /// The number of questions and answers that were beyond each budget, or found no room.
    pub unread: [u64; budget::COUNT],
    /// The time of the last question that was not kept.
    pub skipped_at: u64,
    /// The time of the last question for A.
    pub asked_ipv4_at: u64,
    /// The time of the last answer to any question.
    pub answered_at: u64,
    /// The socket of the last question or answer that was not read.
    pub socket: SocketInfo,
    /// A value of [`crate::cgroup_scope`].
    pub place: u32,
    /// 1 once the client has received a question.
    pub is_server: u32,
}

/// The indexes of `DnsClient::budgets`.
pub mod budget {
    /// Questions that wait for an answer.
    pub const QUESTIONS: usize = 0;
    /// Records of answers without an address.
    pub const MISSES: usize = 1;
    /// Records of answers with an address.
    pub const SUCCESSES: usize = 2;
    pub const COUNT: usize = 3;

    /// The size of each budget, and what it gains in a second.
    pub const LIMITS: [(i64, i64); COUNT] = [(256, 32), (1024, 128), (1024, 256)];
}

const _: () = {
    assert!(size_of::<NameKey>() == 16);
    assert!(size_of::<QuestionKey>() == 24);
    assert!(size_of::<DnsTry>() == 128 + NAME_BYTES);
    assert!(size_of::<LabelState>() == 16);
    assert!(size_of::<NameState>() == 32);
    assert!(size_of::<DnsClient>() == 152);
};
