//! Submits events to user space: the ring buffer, its counters and the wakeups of the daemon.

use core::cell::UnsafeCell;
use core::intrinsics::{AtomicOrdering, atomic_xadd};
use core::mem::MaybeUninit;

use aya_ebpf::bindings::{BPF_RB_AVAIL_DATA, BPF_RB_FORCE_WAKEUP, BPF_RB_NO_WAKEUP};
use aya_ebpf::helpers::bpf_ktime_get_ns;
use aya_ebpf::macros::map;
use aya_ebpf::maps::{PerCpuArray, RingBuf};
use tracer_common::{Event, EventHeader, OpenBody, SocketInfo, WAKEUP_PERIOD_NS, counter, kind, socket_flags};

/// The events. The daemon sets the size (`ProbeConfig::ring_bytes`).
#[map]
static EVENTS: RingBuf = RingBuf::with_byte_size(1 << 22, 0);

/// The counters of `tracer_common::counter`.
#[map]
static COUNTERS: PerCpuArray<counter::Counters> = PerCpuArray::with_max_entries(1, 0);

/// Time at which a program last woke the daemon. A race between two CPUs is harmless: it causes one extra wakeup.
static LAST_WAKEUP: SharedWord = SharedWord::new(0);

/// A wakeup costs more than hundreds of events. So there is one in `WAKEUP_PERIOD_NS`, and only a backlog of this many
/// bytes causes further ones, at least `LEAST_WAKEUP_PAUSE_NS` apart.
const WAKEUP_BACKLOG: u64 = 512 << 10;
const LEAST_WAKEUP_PAUSE_NS: u64 = 10_000_000;

/// The time and socket of an event: everything except its body.
pub struct EventContext<'a> {
    pub at: u64,
    pub cookie: u64,
    pub socket: &'a SocketInfo,
}

impl EventContext<'_> {
    /// Submits one event. If the ring is full, counts the event as lost and returns false.
    #[inline(always)]
    pub fn emit<B: Copy + 'static>(&self, kind: u32, body: B) -> bool {
        self.emit_with::<Event<B>>(kind, |event| {
            // SAFETY: `event` points at a reserved record of this very type; only its fields are written.
            unsafe {
                self.write_header(&raw mut (*event).header, kind);
                (&raw mut (*event).body).write(body);
            }
            true
        })
    }

    /// Tells the engine that events of this open socket may be missing, so that it concludes nothing from their absence.
    #[inline(always)]
    pub fn emit_open(&self) {
        const ESTABLISHED: u32 = 1;
        self.emit(kind::OPEN, OpenBody { state: ESTABLISHED, client: 0, protocol: 0, has_payload: [0; 2] });
    }

    /// Reserves room for an event of type `R` in the ring, lets `fill` write the event, and submits it. If the ring is
    /// full or `fill` returns false, counts the event as lost and returns false.
    #[inline(always)]
    pub fn emit_with<R: 'static>(&self, kind: u32, fill: impl FnOnce(*mut R) -> bool) -> bool {
        increment(counter::EMITTED + kind);
        let Some(mut record) = EVENTS.reserve::<R>(0) else {
            increment(counter::LOST + kind);
            return false;
        };
        let is_filled = fill(MaybeUninit::as_mut_ptr(&mut record));
        if is_filled {
            let is_opening = kind == kind::CONNECT || kind == kind::ACCEPT;
            let is_urgent = is_opening && self.socket.flags & socket_flags::FIRST_OF_CONTAINER != 0;
            record.submit(if is_urgent { u64::from(BPF_RB_FORCE_WAKEUP) } else { wakeup_flag(self.at) });
        } else {
            increment(counter::LOST + kind);
            record.discard(u64::from(BPF_RB_NO_WAKEUP));
        }
        is_filled
    }

    /// Writes the header of an event without a copy on the stack, which has only 512 bytes for a program and its loops.
    ///
    /// # Safety
    /// `to` must be valid for writes.
    #[inline(always)]
    pub unsafe fn write_header(&self, to: *mut EventHeader, kind: u32) {
        // SAFETY: the caller's promise. The socket is not in the ring.
        unsafe {
            ((*to).at, (*to).cookie, (*to).kind, (*to).padding) = (self.at, self.cookie, kind, 0);
            copy_words(self.socket, &raw mut (*to).socket);
        }
    }

    #[inline(always)]
    pub fn header(&self, kind: u32) -> EventHeader {
        EventHeader { at: self.at, cookie: self.cookie, kind, padding: 0, socket: *self.socket }
    }
}

/// Returns the number of bytes in the ring that the daemon has not read.
#[inline(always)]
pub fn backlog() -> u64 {
    EVENTS.query(u64::from(BPF_RB_AVAIL_DATA))
}

/// Copies a value word by word. The volatile writes stop LLVM from calling `memcpy`, which copies single bytes.
///
/// # Safety
/// `to` must be valid for writes. Both must be aligned to words, and `T` must consist of whole words.
#[inline(always)]
pub unsafe fn copy_words<T>(from: &T, to: *mut T) {
    let (from, to) = ((&raw const *from).cast::<u64>(), to.cast::<u64>());
    let mut at = size_of::<T>() / size_of::<u64>();
    while at > 0 {
        at -= 1;
        // SAFETY: the caller's promise.
        unsafe { to.add(at).write_volatile(from.add(at).read()) };
    }
}

/// Sets the words of a value to 0, from the word `first` on. The volatile writes stop LLVM from calling `memset`.
///
/// # Safety
/// As for `copy_words`.
#[inline(always)]
pub unsafe fn clear_words<T>(to: *mut T, first: usize) {
    for at in first..size_of::<T>() / size_of::<u64>() {
        // SAFETY: the caller's promise.
        unsafe { to.cast::<u64>().add(at).write_volatile(0) };
    }
}

/// Returns an address as two words in memory order.
#[inline(always)]
pub fn words_of(address: &[u8; 16]) -> [u64; 2] {
    // SAFETY: both types have 16 bytes, and every value is valid.
    unsafe { address.as_ptr().cast::<[u64; 2]>().read_unaligned() }
}

/// Adds a word to a hash.
#[inline(always)]
pub fn mix(hash: u64, word: u64) -> u64 {
    let product = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ product >> 32
}

#[inline(always)]
pub fn now() -> u64 {
    // SAFETY: a helper without arguments.
    unsafe { bpf_ktime_get_ns() }
}

/// Counts an event as lost without trying to submit it. Use this if the probes missed a socket's state change, and can
/// no longer find out what happened.
#[inline(always)]
pub fn count_lost(kind: u32) {
    increment(counter::EMITTED + kind);
    increment(counter::LOST + kind);
}

/// Adds one to a slot of `tracer_common::counter`.
///
/// The counters are per CPU, but the addition must still be atomic: a softirq may interrupt a program that runs in
/// process context, and change the same counter. A plain addition could then be lost, and the equation
/// `emitted = decoded + malformed + lost` would not hold exactly.
#[inline(always)]
pub fn increment(slot: u32) {
    if let Some(counters) = COUNTERS.get_ptr_mut(0).filter(|_| slot < counter::COUNT) {
        // SAFETY: the map's values are aligned to 8 and live as long as the program.
        unsafe { atomic_add(counters.cast::<u64>().add(slot as usize), 1) };
    }
}

/// Returns this CPU's value of a slot.
#[inline(always)]
pub fn read_counter(slot: u32) -> u64 {
    COUNTERS.get(0).and_then(|counters| counters.get(slot as usize)).copied().unwrap_or(0)
}

/// Returns the flag for `submit`, which wakes the daemon or not.
#[inline(always)]
fn wakeup_flag(now: u64) -> u64 {
    let pause = now.wrapping_sub(LAST_WAKEUP.read());
    if pause < LEAST_WAKEUP_PAUSE_NS || pause < WAKEUP_PERIOD_NS && backlog() < WAKEUP_BACKLOG {
        return u64::from(BPF_RB_NO_WAKEUP);
    }
    LAST_WAKEUP.write(now);
    u64::from(BPF_RB_FORCE_WAKEUP)
}

/// Adds to a word atomically. The instruction lacks `BPF_FETCH`, so it yields no previous value.
///
/// This uses the intrinsic, because `core` offers no `fetch_add` for this target, although BPF has an atomic addition.
///
/// # Safety
/// `word` must be aligned and valid for reads and writes.
#[inline(always)]
pub unsafe fn atomic_add(word: *mut u64, by: u64) {
    // SAFETY: the caller's promise.
    unsafe { atomic_xadd::<u64, u64, { AtomicOrdering::Relaxed }>(word, by) };
}

/// A global variable that all CPUs read and write. Reads are volatile but not atomic, because LLVM's BPF target has no
/// atomic load.
pub struct SharedWord(UnsafeCell<u64>);

// SAFETY: every access is volatile or atomic, and covers one aligned word.
unsafe impl Sync for SharedWord {}

impl SharedWord {
    pub const fn new(value: u64) -> Self {
        Self(UnsafeCell::new(value))
    }

    #[inline(always)]
    pub fn read(&self) -> u64 {
        // SAFETY: an aligned word that lives as long as the program.
        unsafe { self.0.get().read_volatile() }
    }

    #[inline(always)]
    pub fn write(&self, value: u64) {
        // SAFETY: as in `read`.
        unsafe { self.0.get().write_volatile(value) };
    }

    /// Adds atomically.
    #[inline(always)]
    pub fn add(&self, by: u64) {
        // SAFETY: as in `read`.
        unsafe { atomic_add(self.0.get(), by) }
    }
}
