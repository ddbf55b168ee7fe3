//! The state of the recent HTTP/2 streams of all sockets.

use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use tracer_common::ASSIGNED_COOKIE;
use tracer_common::dialogue::UNKNOWN_TICKS;

use crate::answers::{Payload, ticks_since};
use crate::live_sockets::{self, TrackedSocket};
use crate::waits;

/// The recent streams, by a hash of their socket and number. An entry has a tag, the bits below, and
/// in its lower half the start time, which becomes 0 when the stream ends. A stream without an entry has an unknown state.
#[map]
static STREAMS: Array<Slot> = Array::with_max_entries(STREAM_SLOTS, 0);
const STREAM_SLOTS: u32 = 1 << 16;
const TAG_SHIFT: u32 = 36;
/// The response has begun its first message.
const MESSAGE: u64 = 1 << 35;
/// The index of the epoch in which the request became complete.
pub const EPOCH: u64 = 1 << 34;
/// The request is complete.
pub const ASKED: u64 = 1 << 33;
/// The response has begun.
pub const BEGUN: u64 = 1 << 32;
/// An open stream that does not wait keeps its slot for this many ticks, even if its connection closes.
const PROTECTED: u32 = 120_000;

#[repr(C)]
struct Slot {
    entry: u64,
    /// The key of the stream's socket in `live_sockets`: its cookie, or its address if the probes assigned the cookie.
    /// Only a stream that waits needs it. With `MESSAGE`, this is the size of the first message minus all DATA so far.
    owner: u64,
}

/// The slot of a stream in `STREAMS`.
pub struct Stream {
    slot: *mut Slot,
    tag: u64,
    pub entry: u64,
}

impl Stream {
    /// The streams of one socket get consecutive slots.
    #[inline(always)]
    pub fn find(payload: &Payload<'_>, number: u32) -> Option<Self> {
        let hash = payload.hash_socket();
        let slot = STREAMS.get_ptr_mut(((hash >> 48) as u32).wrapping_add(number >> 1) & (STREAM_SLOTS - 1))?;
        // SAFETY: an aligned word of a map.
        Some(Self {
            slot,
            tag: u64::from(hash as u32 ^ number) << TAG_SHIFT,
            entry: unsafe { (&raw const (*slot).entry).read_volatile() },
        })
    }

    #[inline(always)]
    pub fn is_known(&self) -> bool {
        (self.entry ^ self.tag) >> TAG_SHIFT == 0
    }

    #[inline(always)]
    pub fn has_ended(&self, payload: &Payload<'_>, number: u32) -> bool {
        if self.is_known() { self.entry as u32 == 0 } else { payload.socket.reader.last_ended == number }
    }

    /// Returns whether the client has sent its whole request, and has heard nothing of it.
    #[inline(always)]
    pub fn is_waiting(&self) -> bool {
        self.is_known() && self.entry & (ASKED | BEGUN) == ASKED
    }

    #[inline(always)]
    pub fn epoch(&self) -> usize {
        ((self.entry / EPOCH) & 1) as usize
    }

    #[inline(always)]
    pub fn age(&self, now: u32) -> u32 {
        if self.is_known() { ticks_since(self.entry as u32, now) } else { UNKNOWN_TICKS }
    }

    #[inline(always)]
    pub fn write(&self, entry: u64) {
        // SAFETY: an aligned word of a map.
        unsafe { (&raw mut (*self.slot).entry).write_volatile(entry) };
    }

    /// Gives the slot to a new stream, unless its last stream needs it. Without its slot, a stream that waits would count
    /// as waiting even after its answer.
    #[inline(always)]
    pub fn claim(&mut self, socket: &TrackedSocket, now: u32) {
        // SAFETY: an aligned word of a map.
        let (owner, began) = (unsafe { &mut (*self.slot).owner }, self.entry as u32);
        let is_free = if self.entry & (ASKED | BEGUN) == ASKED {
            count_waiting_streams(*owner) == 0
        } else {
            began == 0 || ticks_since(began, now) > PROTECTED
        };
        if is_free {
            *owner = if socket.cookie & ASSIGNED_COOKIE == 0 { socket.cookie } else { socket.address };
            self.entry = self.tag | u64::from(now);
            self.write(self.entry);
        }
    }

    /// Counts a DATA frame of the response. `size` is that of the message, if one begins with this frame.
    #[inline(always)]
    pub fn note_data(&self, length: u32, size: u32) {
        if self.is_known() && self.entry & BEGUN != 0 {
            // SAFETY: an aligned word of a map.
            let left = unsafe { &mut (*self.slot).owner };
            let before = if self.entry & MESSAGE == 0 { u64::from(size) } else { *left };
            *left = before.wrapping_sub(length.into());
            self.write(self.entry | MESSAGE);
        }
    }

    #[inline(always)]
    pub fn has_one_message(&self) -> bool {
        // SAFETY: an aligned word of a map.
        self.entry & (ASKED | MESSAGE) == ASKED | MESSAGE && unsafe { (*self.slot).owner } == 0
    }

    #[inline(always)]
    pub fn end(&self, payload: &mut Payload<'_>, number: u32) {
        payload.socket.reader.last_ended = number;
        if self.is_known() {
            self.write(self.tag);
        }
    }
}

#[inline(always)]
fn count_waiting_streams(owner: u64) -> u16 {
    let socket = live_sockets::find(owner).or_else(|| live_sockets::find_older(owner));
    socket.map_or(0, |socket| waits::count_streams(&socket.reader))
}
