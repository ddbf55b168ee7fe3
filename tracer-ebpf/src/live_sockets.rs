//! The sockets that the probes track: one entry per socket, from its connect or accept to its close.
//!
//! A cookie is the kernel's unique ID of a socket. Cookies are mostly consecutive numbers: each CPU reserves a block of
//! 4096 numbers, and assigns them in ascending order. Consecutive numbers differ in their low bits, so two open sockets
//! rarely have the same low bits. So the entries are in an array, with these low bits as the index. Unlike a hash map,
//! an array needs neither a call of an eBPF helper nor a lock. If the slot of a new socket is already occupied, the
//! socket goes to an overflow map.
//!
//! The overflow map also holds the *older* sockets, which were opened before the probes started and had no cookie when the
//! probes found them. Their key is the address of the `struct sock`, which is never a cookie.
//!
//! The kernel assigns a cookie only on request, for example when a program passes the socket to the helper
//! `bpf_get_socket_cookie`. But on some kernels, `socket_scan::open_sockets` must not pass the sockets that it finds to
//! a helper (trap 22). So the probes assign cookies of their own. The address cannot serve as the cookie, because
//! events would then reveal kernel addresses.

use core::ffi::c_void;
use core::intrinsics::{AtomicOrdering, atomic_cxchg};
use core::mem::MaybeUninit;

use aya_ebpf::bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST};
use aya_ebpf::helpers::generated::{bpf_for_each_map_elem, bpf_get_socket_cookie};
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap, LruHashMap, PerCpuArray};
use aya_ebpf::{EbpfContext, Global};
use aya_log_ebpf::warn;
use tracer_common::dialogue::Dialogue;
use tracer_common::{ASSIGNED_COOKIE, NO_SOCKET_ARRAY, SocketInfo, counter, socket_flags};

use crate::SIZED_BY_DAEMON;
use crate::kernel_structs::{Sock, TcpSock};
use crate::ring::{self, SharedWord};
use crate::scope;

/// The tracked sockets, by the low bits of their cookies. The daemon sets the size, a power of two.
#[map]
static LIVE: Array<TrackedSocket> = Array::with_max_entries(8192, 0);

/// Length of `LIVE` minus one, or `NO_SOCKET_ARRAY` on kernels whose JIT has no compare-and-swap. On those kernels,
/// `LIVE` is unused.
#[unsafe(no_mangle)]
static LIVE_MASK: Global<u32> = Global::new(NO_SOCKET_ARRAY);

/// The overflow map: sockets whose slot in `LIVE` was already occupied, and older sockets.
///
/// The daemon sets the size so that one network namespace has room for `ProbeConfig::max_sockets`. The map allocates memory
/// only for existing entries.
#[map]
static OVERFLOW: HashMap<u64, TrackedSocket> = HashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC);

/// The keys of `OVERFLOW`, as far as they fit, and the number of the others. A pass over a hash map also takes time for each
/// empty bucket, so the scans use this small map while it is complete.
#[map]
static OVERFLOW_KEYS: HashMap<u64, u8> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);
static MISSING_KEYS: SharedWord = SharedWord::new(0);

/// Capacity of `OVERFLOW`.
#[unsafe(no_mangle)]
static MAX_OVERFLOW: Global<u32> = Global::new(0);

/// Number of entries in `OVERFLOW` per network namespace.
///
/// A namespace gets an entry only while it has fewer than `MAX_SHARE` times the free ones. This leaves room for further
/// namespaces.
#[map]
static OVERFLOW_BY_NS: LruHashMap<u32, u64> = LruHashMap::with_max_entries(SIZED_BY_DAEMON, 0);

const MAX_SHARE: u64 = 4;

/// Number of entries in `OVERFLOW` whose key is a cookie, and of those whose key is an address. While a count is 0, lookups
/// by such a key skip `OVERFLOW`.
static OVERFLOW_COUNT: SharedWord = SharedWord::new(0);
static OLDER_COUNT: SharedWord = SharedWord::new(0);

/// State of a tracked socket.
///
/// Several programs may write flags such as `reset_sent` at the same time. Each flag is a byte of its own, so that
/// plain stores do not overwrite each other. The fields that each packet needs come first, so they share cache lines.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct TrackedSocket {
    /// 0 if the slot is free.
    pub cookie: u64,
    /// Time at which the socket became ESTABLISHED. If the probes were already tracking the socket but missed this
    /// state change, the field has the time at which a later hook noticed it. 0 if the socket is not open yet, or if
    /// the probes began to track it only after it was open.
    pub opened: u64,
    /// Progress in reading the first payload, for each direction. 0 if nothing was read yet. The constants
    /// `PAYLOAD_DONE` and `HTTP2_PREFACE_READ` below describe the other values.
    pub payload_state: [u8; 2],
    /// 1 if a packet had a RST. TCP may have ignored a received one.
    pub reset_received: u8,
    pub reset_sent: u8,
    pub syn_retransmits: u8,
    /// 1 if the last scan for closed sockets (`socket_scan`) did not find the socket in memory.
    pub missing: u8,
    /// 1 if a listener created the socket.
    pub from_listener: u8,
    /// 1 while the socket has no events (`budget`).
    pub is_quiet: u8,
    pub dialogue: Dialogue,
    pub reader: PayloadReader,
    pub info: SocketInfo,
    /// Time at which the socket entered SYN_SENT; 0 for accepted and adopted sockets.
    pub since: u64,
    /// Sequence number of the next payload byte to report, for each direction. The index is `SENT` or `RECEIVED`
    /// (`tracer_common::direction`).
    pub next_sequence: [u32; 2],
    /// Address of the `struct sock`.
    pub address: u64,
    pub stall: Stall,
    /// The time of the close, if its event is still to come, or else of the last RST.
    pub closed_at: u64,
    /// `DEFERRED` and the bits of `close_flags`, if the event of the close is still to come.
    pub close_flags: u32,
    /// 1 if the probes have seen the handshake at the other socket too.
    pub has_local_peer: u8,
    /// For how many further turns of its client an older socket counts as a WebSocket.
    pub websocket_turns: u8,
    /// The errno that the kernel has reported to the application during the connect, or 0.
    pub connect_error: u16,
}

/// A bit of `TrackedSocket::close_flags`.
pub const DEFERRED: u32 = 1 << 31;

/// The position of the probes in the payload of a socket. Arrays are indexed by direction.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct PayloadReader {
    /// The bytes of payload so far.
    pub bytes: [u64; 2],
    /// The sequence number after the last new payload.
    pub expected: [u32; 2],
    /// The sequence number of the next HTTP/2 frame, or of the next byte to read of an HTTP/1 response.
    pub next_frame: [u32; 2],
    /// The sequence number at which the current turn began, or a later one in a very long turn.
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
    /// Counts the complete HTTP/2 requests, and those of them whose response has begun. The index is their `epoch`.
    pub asked: [u16; 2],
    pub begun: [u16; 2],
    /// The digits so far of a status line that is split, and the number of its bytes so far. In HTTP/2, `status` has the
    /// bits of `missed_frames`.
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
    /// The bytes so far of an HTTP/2 frame header that is split.
    pub split_header: [u64; 2],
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
    /// The time at which the current epoch of HTTP/2 requests began. Its lowest bit is the epoch's index. A scan starts a
    /// new epoch when all requests of the last one have their answer, so the last epoch's requests are at least this old.
    /// While the protocol is unknown, this is the time at which that was last reported, or 0.
    pub epoch: u32,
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

/// Zeros, from which a new entry of a hash map is copied.
#[map]
static BLANK_SOCKET: Array<TrackedSocket> = Array::with_max_entries(1, 0);

/// The entry of a socket that the program on state changes handles without tracking it. That program never interrupts
/// itself.
#[map]
static SPARE_SOCKET: PerCpuArray<TrackedSocket> = PerCpuArray::with_max_entries(1, 0);

/// Returns the value that a global function has got by a pointer.
#[inline(always)]
pub fn argument<T>(pointer: *mut T) -> Option<&'static mut T> {
    // SAFETY: the verifier has checked that the pointer is null or valid.
    unsafe { pointer.as_mut() }
}

/// Where the entry of a socket comes from at a state change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    Known,
    New,
    /// The socket is not tracked, because there is no room or because it closes.
    Spare,
}

/// What a new entry starts with.
pub struct NewSocket {
    pub info: SocketInfo,
    pub address: u64,
}

impl NewSocket {
    /// Reads the addresses and the owner of a socket. The owner stays empty, and the result is false, if the socket is out
    /// of scope.
    #[inline(always)]
    pub fn read(place: &mut MaybeUninit<Self>, sk: Sock, local_port: u16) -> (&mut Self, bool) {
        // SAFETY: every field is a number.
        let new = unsafe {
            ring::clear_words(place.as_mut_ptr(), 0);
            place.assume_init_mut()
        };
        new.address = sk.address();
        sk.read_addresses(local_port, &mut new.info);
        let verdict = scope::judge(sk, &new.info.local, &new.info.remote);
        if verdict != scope::OUTSIDE {
            sk.read_owner(&mut new.info);
            new.info.flags |= if verdict == scope::UNREAD { socket_flags::UNREAD } else { 0 };
        }
        (new, verdict != scope::OUTSIDE)
    }

    /// Fills an empty entry. The cookie comes last, because lookups find the entry by it.
    ///
    /// # Safety
    /// `entry` must be memory of a map.
    #[inline(always)]
    unsafe fn fill(&self, entry: *mut TrackedSocket, cookie: u64) -> &'static mut TrackedSocket {
        // SAFETY: the caller's promise.
        unsafe {
            ring::copy_words(&self.info, &raw mut (*entry).info);
            (&raw mut (*entry).address).write_volatile(self.address);
            (&raw mut (*entry).cookie).write_volatile(cookie);
            &mut *entry
        }
    }

    /// Starts to track the socket. Returns `None` if there is no room.
    #[inline(always)]
    pub fn insert(&self, cookie: u64) -> Option<&'static mut TrackedSocket> {
        // SAFETY: memory of maps. A slot is ours once it has the cookie `BUSY`. This uses the intrinsic because `core`
        // offers no compare-and-swap for this target, although BPF has the instruction.
        unsafe {
            const RELAXED: AtomicOrdering = AtomicOrdering::Relaxed;
            if let Some(slot) = slot(cookie)
                && atomic_cxchg::<u64, RELAXED, RELAXED>(&raw mut (*slot).cookie, 0, BUSY).1
            {
                ring::clear_words(slot, 1);
                return Some(self.fill(slot, cookie));
            }
        }
        self.insert_hashed(cookie, cookie, &OVERFLOW_COUNT)
    }

    /// Inserts an older socket. If there is no room, the socket's close is still reported, but with a different cookie,
    /// which the kernel assigns.
    #[inline(always)]
    pub fn insert_older(&self, cookie: u64) -> Option<&'static mut TrackedSocket> {
        self.insert_hashed(self.address, cookie, &OLDER_COUNT)
    }

    #[inline(always)]
    fn insert_hashed(&self, mut key: u64, cookie: u64, count: &SharedWord) -> Option<&'static mut TrackedSocket> {
        if insert_overflow(&raw mut key, self.info.netns) == 0 {
            return None;
        }
        count.add(1);
        // SAFETY: an entry of a map.
        Some(unsafe { self.fill(OVERFLOW.get_ptr_mut(&key)?, cookie) })
    }

    /// Returns an entry that no lookup finds. Only the program on state changes may call this.
    #[inline(always)]
    pub fn spare(&self, cookie: u64) -> Option<&'static mut TrackedSocket> {
        let entry = SPARE_SOCKET.get_ptr_mut(0)?;
        // SAFETY: an entry of a map.
        unsafe {
            ring::clear_words(entry, 0);
            Some(self.fill(entry, cookie))
        }
    }
}

impl TrackedSocket {
    #[inline(always)]
    pub fn is_unread(&self) -> bool {
        self.info.flags & socket_flags::UNREAD != 0
    }

    /// Returns whether the probes have tracked the socket since its connect began, but have not reported it as open
    /// yet. The read is volatile, because another CPU may report the socket at the same time.
    #[inline(always)]
    pub fn is_opening(&self) -> bool {
        // SAFETY: a reference is valid.
        let opened = unsafe { (&raw const self.opened).read_volatile() };
        opened == 0 && self.since != 0
    }

    /// Records that the socket is ESTABLISHED, and where its payload begins. Returns whether both initial sequence
    /// numbers can be derived from the current sequence numbers. This is impossible if the SYN carried data.
    #[inline(always)]
    pub fn mark_open(&mut self, now: u64, tcp: TcpSock) -> bool {
        self.opened = now;
        self.next_sequence = [tcp.snd_una(), tcp.rcv_nxt()];
        self.payload_state = [u8::from(tcp.bytes_sent() != 0), u8::from(tcp.bytes_received() != 0)];
        let has_handshake = self.payload_state[0] == 0 && self.payload_state[1] == 0;
        if self.is_quiet != 0 {
            self.payload_state = [PAYLOAD_DONE; 2];
        }
        has_handshake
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
fn find_in_array(cookie: u64) -> Option<&'static mut TrackedSocket> {
    let slot = slot(cookie)?;
    // SAFETY: memory of a map. Another program may write it at the same time, but a write to one field never changes
    // another field.
    unsafe { ((&raw const (*slot).cookie).read_volatile() == cookie).then(|| &mut *slot) }
}

#[inline(always)]
pub fn find(cookie: u64) -> Option<&'static mut TrackedSocket> {
    if let Some(socket) = find_in_array(cookie) {
        return Some(socket);
    }
    // SAFETY: as in `find_in_array`.
    unsafe {
        let entry = if OVERFLOW_COUNT.read() == 0 { None } else { OVERFLOW.get_ptr_mut(&cookie) }?;
        ((&raw const (*entry).cookie).read_volatile() == cookie).then(|| &mut *entry)
    }
}

/// Returns whether the socket has an entry, or one that may be its own is being written.
#[inline(always)]
pub fn may_have_entry(cookie: u64) -> bool {
    // SAFETY: as in `find_in_array`.
    let own = slot(cookie).map_or(0, |slot| unsafe { (&raw const (*slot).cookie).read_volatile() });
    own == cookie || own == BUSY || OVERFLOW.get_ptr(&cookie).is_some()
}

/// Returns the entry of a socket, without making the kernel assign a cookie.
#[inline(always)]
pub fn find_socket(sk: Sock) -> Option<&'static mut TrackedSocket> {
    let cookie = sk.existing_cookie();
    if cookie == 0 { None } else { find(cookie) }.or_else(|| find_older(sk.address()))
}

/// Returns the array slot of a cookie, or `None` if this kernel does not use the array.
#[inline(always)]
fn slot(cookie: u64) -> Option<*mut TrackedSocket> {
    let mask = LIVE_MASK.load();
    if mask == NO_SOCKET_ARRAY { None } else { LIVE.get_ptr_mut(cookie as u32 & mask) }
}

/// Counts a socket for which there was no room. Each CPU logs only the first one, so that a flood of sockets does not flood
/// the log.
#[inline(always)]
pub fn count_untracked(ctx: &impl EbpfContext) {
    if ring::read_counter(counter::UNTRACKED) == 0 {
        warn!(ctx, "no room to track more sockets of a pod: their first bytes and opening times will be missing");
    }
    ring::increment(counter::UNTRACKED);
}

/// Adds an empty entry to `OVERFLOW`. Returns 0 if there is no room. The verifier would refuse an address as a number, so
/// the key comes by a pointer.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn insert_overflow(key: *mut u64, netns: u32) -> u32 {
    let (Some(key), Some(blank)) = (argument(key), BLANK_SOCKET.get(0)) else { return 0 };
    // SAFETY: a reference is valid. Linux 6.1 takes a key only from the stack.
    let key = unsafe { (&raw const *key).read_volatile() };
    // SAFETY: an aligned word of a map.
    let own = OVERFLOW_BY_NS.get_ptr(&netns).map_or(0, |own| unsafe { own.read_volatile() });
    // The count can fall below 0. When `OVERFLOW_BY_NS` is full, it evicts a namespace, whose count later starts again
    // from 0. Sockets that were inserted before the eviction still subtract one when they close.
    let own = own.cast_signed().max(0).cast_unsigned();
    let has_room = own < MAX_SHARE * u64::from(MAX_OVERFLOW.load()).saturating_sub(count_hashed());
    if !has_room || OVERFLOW.insert(&key, blank, u64::from(BPF_NOEXIST)).is_err() {
        return 0;
    }
    add_to_share(1, netns);
    if OVERFLOW_KEYS.insert(&key, &0, u64::from(BPF_NOEXIST)).is_err() {
        MISSING_KEYS.add(1);
    }
    1
}

/// Removes a socket if it is in the maps.
#[inline(always)]
pub fn remove(cookie: u64) {
    if let Some(slot) = slot(cookie) {
        // SAFETY: as in `find`.
        unsafe {
            if (&raw const (*slot).cookie).read_volatile() == cookie {
                return (&raw mut (*slot).cookie).write_volatile(0);
            }
        }
    }
    if OVERFLOW_COUNT.read() != 0 {
        remove_hashed(cookie, &OVERFLOW_COUNT);
    }
}

#[inline(always)]
fn remove_hashed(key: u64, count: &SharedWord) {
    let Some(socket) = OVERFLOW.get_ptr(&key) else { return };
    // SAFETY: memory of a map, as in `find`.
    let netns = unsafe { (&raw const (*socket).info.netns).read_volatile() };
    if OVERFLOW.remove(&key).is_ok() {
        count.add(u64::MAX);
        add_to_share(u64::MAX, netns);
        if OVERFLOW_KEYS.remove(&key).is_err() {
            MISSING_KEYS.add(u64::MAX);
        }
    }
}

/// Adds `by` to a network namespace's number of overflow entries. `u64::MAX` subtracts one.
#[inline(always)]
fn add_to_share(by: u64, netns: u32) {
    if let Some(own) = OVERFLOW_BY_NS.get_ptr_mut(&netns) {
        // SAFETY: an aligned word of a map's value.
        unsafe { ring::atomic_add(own, by) };
    } else if by == 1 {
        let _ = OVERFLOW_BY_NS.insert(&netns, &1, u64::from(BPF_NOEXIST));
    }
}

/// Number of cookies that `assign_cookie` has returned.
static ASSIGNED_COOKIES: SharedWord = SharedWord::new(0);

/// Returns a new cookie that no socket of the kernel has. Only the iterator calls this, for one socket at a time.
#[inline(always)]
pub fn assign_cookie() -> u64 {
    ASSIGNED_COOKIES.add(1);
    ASSIGNED_COOKIE | ASSIGNED_COOKIES.read()
}

/// Returns the entry of the older socket at this address. Without older sockets, this costs only one read.
#[inline(always)]
pub fn find_older(address: u64) -> Option<&'static mut TrackedSocket> {
    if OLDER_COUNT.read() == 0 {
        return None;
    }
    // SAFETY: memory of a map, as in `find`.
    OVERFLOW.get_ptr_mut(&address).and_then(|socket| unsafe { socket.as_mut() }).filter(|socket| socket.cookie != 0)
}

/// Removes an entry from whichever map has it.
#[inline(always)]
pub fn forget(socket: &TrackedSocket) {
    if socket.cookie & ASSIGNED_COOKIE == 0 {
        remove(socket.cookie);
    } else {
        remove_hashed(socket.address, &OLDER_COUNT);
    }
}

#[inline(always)]
fn count_hashed() -> u64 {
    OVERFLOW_COUNT.read().wrapping_add(OLDER_COUNT.read())
}

/// A scan of the tracked sockets.
pub trait Scan {
    /// Also gets the free slots of the array.
    fn visit(&mut self, socket: &mut TrackedSocket);
}

#[inline(always)]
pub fn visit_all<S: Scan>(scan: &mut S) {
    let mut pass = |map: *const c_void, callback: *mut c_void| {
        // SAFETY: the callback fits the map, and `scan` lives during the call.
        unsafe { bpf_for_each_map_elem(map.cast_mut(), callback, (&raw mut *scan).cast(), 0) };
    };
    pass((&raw const LIVE).cast(), visit_entry::<S> as *mut c_void);
    let has_all_keys = MISSING_KEYS.read() == 0;
    // SAFETY: a local value. LLVM would otherwise join the two calls, and Linux 6.1 refuses one call for two maps.
    let has_all_keys = || unsafe { (&raw const has_all_keys).read_volatile() };
    if has_all_keys() {
        pass((&raw const OVERFLOW_KEYS).cast(), visit_key::<S> as *mut c_void);
    }
    if !has_all_keys() {
        pass((&raw const OVERFLOW).cast(), visit_entry::<S> as *mut c_void);
    }
}

/// The result 0 continues the pass.
extern "C" fn visit_entry<S: Scan>(
    _: *const c_void,
    _: *const c_void,
    socket: &mut TrackedSocket,
    scan: &mut S,
) -> i64 {
    scan.visit(socket);
    0
}

extern "C" fn visit_key<S: Scan>(_: *const c_void, key: &u64, _: *const c_void, scan: &mut S) -> i64 {
    if let Some(socket) = OVERFLOW.get_ptr_mut(key).and_then(argument) {
        scan.visit(socket);
    }
    0
}

/// Recent sockets that `connection::adopt_open` found out of scope, by the low bits of their cookies. Their later packets cost one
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
