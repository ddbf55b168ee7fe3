//! The budget of a container in the kernel, and the counts of what the probes left out (`docs/kernel.md#budgets`).

/// The key of a [`Budget`]. Without cgroup2, the cgroup is the same for all pods.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct OwnerKey {
    pub cgroup: u64,
    pub netns: u32,
    pub padding: u32,
}

/// What one container has used in the current second. Only `counts` is changed atomically, so a race between CPUs lets
/// a few more events pass.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Budget {
    pub second: u32,
    /// The connections that the container has saved up.
    pub credit: i32,
    /// The described connections, failures and header blocks.
    pub connections: u32,
    pub failures: u32,
    pub blocks: u32,
    /// The remote addresses that have taken a slot of `peers`.
    pub new_peers: u32,
    /// The time of the last event `shed`.
    pub marked_at: u64,
    /// The totals, by [`shed`].
    pub counts: [u64; shed::COUNT],
    /// The open sockets without an entry. It changes atomically, and a race can take it below 0.
    pub untracked: u64,
    /// The local address of the container's first socket.
    pub address: [u8; 16],
    /// By a hash of a remote address and the second: the rest of that hash, and the sampled failures in the lowest byte.
    pub peers: [u32; PEER_SLOTS],
}

pub const PEER_SLOTS: usize = 64;
/// A container beyond this number has no budget.
pub const MAX_OWNERS: u32 = 4096;
/// The number of seconds of its budget that a container can save up.
pub const SAVED_SECONDS: u32 = 15;

/// Indices of [`Budget::counts`].
pub mod shed {
    pub const CONNECTS: usize = 0;
    pub const ACCEPTS: usize = 1;
    pub const FAILED_CONNECTS: usize = 2;
    pub const ERROR_ANSWERS: usize = 3;
    pub const OTHER_FAILURES: usize = 4;
    /// Pieces of HTTP/2 header blocks.
    pub const UNREAD: usize = 5;
    /// Possible failures to an address that may have no sample. They are also in one of the other counts.
    pub const HIDDEN: usize = 6;
    /// Openings, segments and ends of sockets without an entry.
    pub const UNTRACKED: usize = 7;
    /// A power of two, because the verifier of Linux 6.1 accepts an index only after a mask.
    pub const COUNT: usize = 8;
}

const _: () = assert!(size_of::<OwnerKey>() == 16 && size_of::<Budget>() == 376);
