//! The sockets that the probes track: one entry per socket, from its connect or accept to its close.
//!
//! A cookie is the kernel's unique ID of a socket. Cookies are mostly consecutive numbers: each CPU reserves a block of
//! 4096 numbers, and assigns them in ascending order. Consecutive numbers differ in their low bits, so two open sockets
//! rarely have the same low bits. So the entries are in an array, with these low bits as the index. Unlike a hash map,
//! an array needs neither a call of an eBPF helper nor a lock. If the slot of a new socket is already occupied, the
//! socket goes to an overflow map.
//!
//! A third map holds sockets that were opened before the probes started, and that had no cookie when the probes found
//! them.

use core::ffi::c_void;
use core::intrinsics::{AtomicOrdering, atomic_cxchg};
use core::mem::MaybeUninit;

use aya_ebpf::bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST};
use aya_ebpf::helpers::generated::bpf_get_socket_cookie;
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap, LruHashMap, PerCpuArray};
use aya_ebpf::{EbpfContext, Global};
use aya_log_ebpf::warn;
use tracer_common::dialogue::Dialogue;
use tracer_common::{ASSIGNED_COOKIE, NO_SOCKET_ARRAY, SocketInfo, counter};

use crate::kernel_structs::{Sock, TcpSock};
use crate::ring::{self, SharedWord};
use crate::scope;

/// The tracked sockets, by the low bits of their cookies. The daemon sets the size: `ProbeConfig::max_sockets`, rounded
/// up to a power of two.
#[map]
static LIVE: Array<TrackedSocket> = Array::with_max_entries(65_536, 0);

/// Length of `LIVE` minus one, or `NO_SOCKET_ARRAY` on kernels whose JIT has no compare-and-swap. On those kernels,
/// `LIVE` is unused.
#[unsafe(no_mangle)]
static LIVE_MASK: Global<u32> = Global::new(NO_SOCKET_ARRAY);

/// The overflow map: sockets whose slot in `LIVE` was already occupied.
///
/// The daemon sets the size to twice `ProbeConfig::max_sockets`, because one network namespace can use only half of the
/// map (see `OVERFLOW_BY_NS`). So there is room for `max_sockets` sockets of one namespace, even if all their slots in
/// `LIVE` are occupied. The map allocates memory only for existing entries.
#[map]
static OVERFLOW: HashMap<u64, TrackedSocket> = HashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC);

/// Capacity of `OVERFLOW`.
#[unsafe(no_mangle)]
static MAX_OVERFLOW: Global<u32> = Global::new(0);

/// Number of entries in `OVERFLOW` per network namespace.
///
/// One namespace alone can fill half of `OVERFLOW`. A second namespace can fill half of the rest, and so on. This
/// leaves room for further namespaces.
#[map]
static OVERFLOW_BY_NS: LruHashMap<u32, u64> = LruHashMap::with_max_entries(4096, 0);

/// Number of entries in `OVERFLOW`. While it is 0, which is the usual case, lookups skip `OVERFLOW`.
static OVERFLOW_COUNT: SharedWord = SharedWord::new(0);

/// State of a tracked socket.
///
/// Several programs may write flags such as `reset_sent` at the same time. Each flag is a byte of its own, so that
/// plain stores do not overwrite each other.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct TrackedSocket {
    /// 0 if the slot is free.
    pub cookie: u64,
    pub info: SocketInfo,
    /// Time at which the socket entered SYN_SENT; 0 for accepted and adopted sockets.
    pub since: u64,
    /// Time at which the socket became ESTABLISHED. If the probes were already tracking the socket but missed this
    /// state change, the field has the time at which a later hook noticed it. 0 if the socket is not open yet, or if
    /// the probes began to track it only after it was open.
    pub opened: u64,
    /// Sequence number of the next payload byte to report, for each direction. The index is `SENT` or `RECEIVED`
    /// (`tracer_common::direction`).
    pub next_sequence: [u32; 2],
    /// Progress in reading the first payload, for each direction. 0 if nothing was read yet. The constants
    /// `PAYLOAD_DONE` and `HTTP2_PREFACE_READ` below describe the other values.
    pub payload_state: [u8; 2],
    pub reset_received: u8,
    pub reset_sent: u8,
    pub syn_retransmits: u8,
    /// 1 if the socket seems to be closed, but its close has not been reported. Either the last scan for closed sockets
    /// (`socket_scan`) did not find the socket in memory, or the ring buffer had no room for its `close` event.
    pub missing: u8,
    /// 1 if a listener created the socket.
    pub from_listener: u8,
    /// Errno of the ICMP error that answered the SYN, or 0.
    pub icmp_error: u8,
    /// Address of the `struct sock`.
    pub address: u64,
    pub dialogue: Dialogue,
    pub reader: PayloadReader,
    pub stall: Stall,
}

/// The position of the probes in the payload of a socket. Arrays are indexed by direction.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct PayloadReader {
    /// The bytes so far of an HTTP/2 frame header that is split.
    pub split_header: [u64; 2],
    /// The sequence number after the last new payload.
    pub expected: [u32; 2],
    /// The sequence number of the next HTTP/2 frame, or of the next byte to read of an HTTP/1 response.
    pub next_frame: [u32; 2],
    /// The sequence number at which the current turn began.
    pub turn_start: u32,
    /// The number of the client's latest HTTP/2 stream, and of the stream that ended last.
    pub last_stream: u32,
    pub last_ended: u32,
    /// Time of the latest HTTP/1 request, in ticks. In HTTP/2, the time since which no waiting stream got an answer.
    pub asked_at: u32,
    /// The bytes at the end of the server's current frame that the daemon still needs.
    pub unsent: u32,
    /// The next `AnswerBody::serial`.
    pub serial: u32,
    /// Counts the complete HTTP/2 requests, and those of them whose response has begun.
    pub asked: u16,
    pub begun: u16,
    /// The digits so far of a status line that is split, and the number of its bytes so far.
    pub status: u16,
    pub status_length: u8,
    /// 1 if no further request follows: the HTTP/1 request is CONNECT, or the HTTP/2 server has sent GOAWAY.
    pub is_ending: u8,
    /// 1 if `next_frame` is unknown.
    pub has_lost_frames: [u8; 2],
    /// 1 if a waiting HTTP/1 request is HEAD.
    pub has_head_request: u8,
    /// What follows the current HTTP/1 head: a value of `answer_part`.
    pub after_head: u8,
    pub watch: Watch,
}

/// What the scans for waiting requests remember of a socket. Times are in ticks.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Watch {
    /// The sequence number up to which the process had read at the last scan.
    pub read_to: u32,
    /// Since when the process has left payload unread without reading any, or 0.
    pub unread_since: u32,
    /// Time of the last report, or 0.
    pub reported_at: u32,
}

/// The retransmissions of the oldest unacknowledged byte.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Stall {
    pub sequence: u32,
    /// Time of the first retransmission in ticks, or 0.
    pub since: u32,
    /// The socket's count of received segments at that time.
    pub segments_received: u32,
    pub retransmits: u32,
}

/// Value of `TrackedSocket::payload_state`: the first payload was read, or can no longer be read.
pub const PAYLOAD_DONE: u8 = 1;

/// Value of `TrackedSocket::payload_state`: the beginning of an HTTP/2 connection was read, but maybe not its first
/// HEADERS frame. Each further segment adds one to the value.
pub const HTTP2_PREFACE_READ: u8 = 2;

/// Placeholder cookie of a slot that is being written. No socket has it.
pub const BUSY: u64 = 1 << 63;

const WORDS: usize = size_of::<TrackedSocket>() / size_of::<u64>();

impl TrackedSocket {
    /// Returns an entry that is all zeros.
    ///
    /// The volatile writes stop LLVM from replacing the loop by a call of `memset`. In an eBPF program, `memset` is a
    /// slower loop over single bytes.
    #[inline(always)]
    pub fn zeroed(place: &mut MaybeUninit<Self>) -> &mut Self {
        let words = place.as_mut_ptr().cast::<u64>();
        let mut at = 0;
        while at < WORDS {
            // SAFETY: the word is within `place`, which is aligned to words and consists of whole words.
            unsafe { words.add(at).write_volatile(0) };
            at += 1;
        }
        // SAFETY: all words were set to 0, and every field is a number.
        unsafe { place.assume_init_mut() }
    }

    /// Copies the entry word by word. The volatile writes stop LLVM from calling the slower `memcpy`. The cookie is
    /// written last, because lookups find the entry as soon as it has its cookie.
    ///
    /// # Safety
    /// `place` must be valid for writes.
    #[inline(always)]
    unsafe fn copy_to(&self, place: *mut Self) {
        let (from, to) = ((&raw const *self).cast::<u64>(), place.cast::<u64>());
        let mut at = WORDS;
        while at > 0 {
            at -= 1;
            // SAFETY: both entries are aligned to words and consist of whole words.
            unsafe { to.add(at).write_volatile(from.add(at).read()) };
        }
    }

    /// Reads addresses and owner of a socket. If the socket is out of scope, reads only the addresses and returns
    /// false.
    ///
    /// This is for sockets without an entry. Such a socket is new, or older than the probes (trap 19 in
    /// `docs/kernel.md`), or the maps had no room for it.
    #[inline(always)]
    pub fn adopt(&mut self, sk: Sock, local_port: u16) -> bool {
        self.address = sk.address();
        sk.read_addresses(local_port, &mut self.info);
        let in_scope = scope::has_socket(sk, &self.info.local, &self.info.remote);
        if in_scope {
            sk.read_owner(&mut self.info);
        }
        in_scope
    }

    /// Returns whether the probes have tracked the socket since its handshake began, but have not reported it as open
    /// yet. The read is volatile, because another CPU may report the socket at the same time.
    #[inline(always)]
    pub fn is_opening(&self) -> bool {
        // SAFETY: a reference is valid.
        let opened = unsafe { (&raw const self.opened).read_volatile() };
        opened == 0 && (self.since != 0 || self.from_listener != 0)
    }

    /// Records that the socket is ESTABLISHED, and where its payload begins. Returns whether both initial sequence
    /// numbers can be derived from the current sequence numbers. This is impossible if the SYN carried data.
    #[inline(always)]
    pub fn mark_open(&mut self, now: u64, tcp: TcpSock) -> bool {
        self.opened = now;
        self.next_sequence = [tcp.snd_una(), tcp.rcv_nxt()];
        self.payload_state = [u8::from(tcp.bytes_sent() != 0), u8::from(tcp.bytes_received() != 0)];
        self.payload_state[0] == 0 && self.payload_state[1] == 0
    }
}

/// Returns the socket's cookie. The kernel assigns one if necessary.
#[inline(always)]
pub fn cookie_of(sk: Sock) -> u64 {
    let existing = sk.existing_cookie();
    if existing != 0 {
        return existing;
    }
    // SAFETY: `sk` is a socket that the verifier knows.
    unsafe { bpf_get_socket_cookie(sk.as_ptr()) }
}

#[inline(always)]
pub fn find(cookie: u64) -> Option<&'static mut TrackedSocket> {
    // SAFETY: memory of a map. Another program may write it at the same time, but a write to one field never changes
    // another field.
    unsafe {
        if let Some(slot) = slot(cookie)
            && (&raw const (*slot).cookie).read_volatile() == cookie
        {
            return slot.as_mut();
        }
        if OVERFLOW_COUNT.read() != 0 { OVERFLOW.get_ptr_mut(cookie).and_then(|socket| socket.as_mut()) } else { None }
    }
}

/// Returns the array slot of a cookie, or `None` if this kernel does not use the array.
#[inline(always)]
fn slot(cookie: u64) -> Option<*mut TrackedSocket> {
    let mask = LIVE_MASK.load();
    if mask == NO_SOCKET_ARRAY { None } else { LIVE.get_ptr_mut(cookie as u32 & mask) }
}

/// Inserts a socket. If there is no room, counts it as untracked and returns false.
///
/// Each CPU logs only the first such socket, so that a flood of sockets does not flood the log.
#[inline(always)]
pub fn track(ctx: &impl EbpfContext, cookie: u64, socket: &mut TrackedSocket) -> bool {
    let is_tracked = insert(cookie, socket).is_ok();
    if !is_tracked {
        if ring::read_counter(counter::UNTRACKED) == 0 {
            warn!(ctx, "no room to track more sockets of a pod: their first bytes and opening times will be missing");
        }
        ring::increment(counter::UNTRACKED);
    }
    is_tracked
}

/// The error of `insert` if there is no room.
pub struct SocketMapFull;

/// Inserts a socket that is not in the maps yet.
#[inline(always)]
pub fn insert(cookie: u64, socket: &mut TrackedSocket) -> Result<(), SocketMapFull> {
    socket.cookie = cookie;
    if let Some(slot) = slot(cookie) {
        // SAFETY: an aligned word of a map. This uses the intrinsic because `core` offers no compare-and-swap for this
        // target, although BPF has the instruction.
        let (_, is_ours) = unsafe {
            let owner = &raw mut (*slot).cookie;
            atomic_cxchg::<u64, { AtomicOrdering::Relaxed }, { AtomicOrdering::Relaxed }>(owner, 0, BUSY)
        };
        if is_ours {
            // SAFETY: the slot is ours now.
            unsafe { socket.copy_to(slot) };
            return Ok(());
        }
    }
    let netns = socket.info.netns;
    // SAFETY: an aligned word of a map.
    let own = OVERFLOW_BY_NS.get_ptr(netns).map_or(0, |own| unsafe { own.read_volatile() });
    // The count can fall below 0. When `OVERFLOW_BY_NS` is full, it evicts a namespace, whose count later starts again
    // from 0. Sockets that were inserted before the eviction still subtract one when they close.
    let own = own.cast_signed().max(0).cast_unsigned();
    if own >= u64::from(MAX_OVERFLOW.load()).saturating_sub(OVERFLOW_COUNT.read()) {
        return Err(SocketMapFull);
    }
    OVERFLOW.insert(cookie, socket, u64::from(BPF_NOEXIST)).map_err(|_| SocketMapFull)?;
    add_to_overflow_counts(1, netns);
    Ok(())
}

/// Removes a socket if it is in the maps.
#[inline(always)]
pub fn remove(cookie: u64) {
    if let Some(slot) = slot(cookie) {
        // SAFETY: as in `find`.
        unsafe {
            if (&raw const (*slot).cookie).read_volatile() == cookie {
                (*slot).missing = 0;
                return (&raw mut (*slot).cookie).write_volatile(0);
            }
        }
    }
    if OVERFLOW_COUNT.read() != 0
        && let Some(socket) = OVERFLOW.get_ptr(cookie)
    {
        // SAFETY: memory of a map, as in `find`.
        let netns = unsafe { (&raw const (*socket).info.netns).read_volatile() };
        if OVERFLOW.remove(cookie).is_ok() {
            add_to_overflow_counts(u64::MAX, netns);
        }
    }
}

/// Adds `by` to the number of overflow entries, in total and for this network namespace. `u64::MAX` subtracts one.
#[inline(always)]
fn add_to_overflow_counts(by: u64, netns: u32) {
    OVERFLOW_COUNT.add(by);
    if let Some(own) = OVERFLOW_BY_NS.get_ptr_mut(netns) {
        // SAFETY: an aligned word of a map's value.
        unsafe { ring::atomic_add(own, by) };
    } else if by == 1 {
        let _ = OVERFLOW_BY_NS.insert(netns, 1, u64::from(BPF_NOEXIST));
    }
}

/// Sockets that are older than the probes and had no cookie when they were found. The key is the address of the `struct
/// sock`.
///
/// The kernel assigns a cookie only on request, for example when a program passes the socket to the helper
/// `bpf_get_socket_cookie`. But on some kernels, `socket_scan::open_sockets` must not pass the sockets that it finds to
/// a helper (trap 22). So the probes assign cookies of their own. The address cannot serve as the cookie, because
/// events would then reveal kernel addresses.
///
/// The daemon sets the size to `ProbeConfig::max_sockets`. The map allocates memory only for existing entries.
#[map]
static OLDER_SOCKETS: HashMap<u64, TrackedSocket> = HashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC);

/// Number of cookies that `assign_cookie` has returned.
static ASSIGNED_COOKIES: SharedWord = SharedWord::new(0);

/// Number of entries in `OLDER_SOCKETS`.
static OLDER_COUNT: SharedWord = SharedWord::new(0);

/// Returns a new cookie that no socket of the kernel has.
#[inline(always)]
pub fn assign_cookie() -> u64 {
    ASSIGNED_COOKIE | ASSIGNED_COOKIES.add(1)
}

/// Inserts a socket into `OLDER_SOCKETS`. If there is no room, `cookie` is not stored. The socket's close is still
/// reported, but with a different cookie, which the kernel assigns.
#[inline(always)]
pub fn insert_older(cookie: u64, socket: &mut TrackedSocket) {
    socket.cookie = cookie;
    if OLDER_SOCKETS.insert(socket.address, socket, u64::from(BPF_NOEXIST)).is_ok() {
        OLDER_COUNT.add(1);
    }
}

/// Returns the entry in `OLDER_SOCKETS` for this address. If the map is empty, this costs only one read.
#[inline(always)]
pub fn find_older(address: u64) -> Option<&'static mut TrackedSocket> {
    if OLDER_COUNT.read() == 0 {
        return None;
    }
    // SAFETY: memory of a map, as in `find`.
    OLDER_SOCKETS.get_ptr_mut(address).and_then(|socket| unsafe { socket.as_mut() })
}

#[inline(always)]
pub fn remove_older(address: u64) {
    if OLDER_SOCKETS.remove(address).is_ok() {
        OLDER_COUNT.add(u64::MAX);
    }
}

/// Returns pointers to the three socket maps, for helpers that take a map.
#[inline(always)]
pub fn map_pointers() -> [*mut c_void; 3] {
    [
        (&raw const LIVE).cast_mut().cast(),
        (&raw const OVERFLOW).cast_mut().cast(),
        (&raw const OLDER_SOCKETS).cast_mut().cast(),
    ]
}

/// Returns whether `OVERFLOW` and `OLDER_SOCKETS` have entries. Iterating over an empty hash map still costs time.
#[inline(always)]
pub fn has_hashed_sockets() -> [bool; 2] {
    [OVERFLOW_COUNT.read() != 0, OLDER_COUNT.read() != 0]
}

/// Recent sockets that `connection::adopt_sender` could not track, by the low bits of their cookies. Their later packets cost one
/// lookup here, instead of several in the maps of the module `scope`.
#[map]
static SKIPPED: Array<u64> = Array::with_max_entries(SKIPPED_SLOTS, 0);
const SKIPPED_SLOTS: u32 = 4096;

#[inline(always)]
pub fn is_skipped(cookie: u64) -> bool {
    SKIPPED.get(cookie as u32 & (SKIPPED_SLOTS - 1)).is_some_and(|skipped| *skipped == cookie)
}

#[inline(always)]
pub fn skip(cookie: u64) {
    if let Some(slot) = SKIPPED.get_ptr_mut(cookie as u32 & (SKIPPED_SLOTS - 1)) {
        // SAFETY: an aligned word of a map.
        unsafe { slot.write_volatile(cookie) };
    }
}

/// Cookie of the last out-of-scope socket that a listener created on this CPU. The socket becomes ESTABLISHED in the
/// same softirq. `report_accept` then recognizes the cookie, and need not look up the socket's addresses again.
#[map]
static OUT_OF_SCOPE: PerCpuArray<u64> = PerCpuArray::with_max_entries(1, 0);

#[inline(always)]
pub fn remember_out_of_scope(cookie: u64) {
    if let Some(last) = OUT_OF_SCOPE.get_ptr_mut(0) {
        // SAFETY: memory of a per-cpu array.
        unsafe { last.write_volatile(cookie) };
    }
}

#[inline(always)]
pub fn is_known_out_of_scope(cookie: u64) -> bool {
    // SAFETY: memory of a per-cpu array.
    OUT_OF_SCOPE.get_ptr(0).is_some_and(|last| unsafe { last.read_volatile() } == cookie)
}
