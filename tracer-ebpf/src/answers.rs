//! What the modules `http1` and `http2` share: a segment of an HTTP connection, a loop over its parts, and the event
//! `answer`.

use core::ffi::c_void;

use aya_ebpf::helpers::generated::bpf_for_each_map_elem;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::budget::shed;
pub use tracer_common::dialogue::ticks_since;
use tracer_common::dialogue::{AnswerBody, Dialogue, TICK_SHIFT, answer_state};
use tracer_common::{Event, MAX_FIRST_BYTES, direction, kind};

use crate::budget;
use crate::live_sockets::TrackedSocket;
use crate::packet::{PayloadSpan, read_words};
use crate::ring::{self, EventContext};

/// A segment with new payload, and its socket.
pub struct Payload<'a> {
    pub ctx: SkBuffContext,
    pub socket: &'a mut TrackedSocket,
    pub segment: PayloadSpan,
    pub direction: u32,
    /// The time in ticks.
    pub now: u32,
    pub begins_turn: bool,
}

/// An `answer` event as it is stored in the ring, with room for N bytes of payload.
#[repr(C)]
struct AnswerRecord<const N: usize> {
    event: Event<AnswerBody>,
    bytes: [u8; N],
}

/// Room for a header block that consists of references and one or two short values.
const TINY_ANSWER: usize = 32;
/// Room for the head and the body of an answer that Envoy writes itself.
pub const SHORT_ANSWER: usize = 512;

/// `Payload::repeat` iterates over this array, and ignores its contents. `bpf_loop` would need Linux 5.17. A segment of
/// 64 KiB has room for about 7,300 frames.
#[map]
static STEPS: Array<u32> = Array::with_max_entries(8192, 0);

/// One step of a loop. Its position must be in the socket's entry and not on the stack, because the verifier would check
/// the step again for each value on the stack.
pub trait Step {
    /// Returns `MORE` or `DONE`.
    fn take(payload: &mut Payload<'_>) -> bool;
}
pub const MORE: bool = false;
pub const DONE: bool = true;

extern "C" fn take_step<S: Step>(
    _: *const c_void,
    _: *const c_void,
    _: *const c_void,
    payload: &mut Payload<'_>,
) -> i64 {
    let result = i64::from(S::take(payload));
    // The verifier demands 0 or 1. LLVM would leave out the mask, because it knows more about the value.
    // SAFETY: a reference is valid.
    unsafe { (&raw const result).read_volatile() & 1 }
}

/// The result of a step after which `take_four` goes on.
pub const AGAIN: u32 = 0;

/// Takes up to four steps without a loop, which the verifier of Linux 6.1 may refuse, and without a call, which is slow.
#[inline(always)]
pub fn take_four(mut step: impl FnMut() -> u32) -> u32 {
    let mut last = step();
    if last == AGAIN {
        last = step();
    }
    if last == AGAIN {
        last = step();
    }
    if last == AGAIN { step() } else { last }
}

#[inline(always)]
pub fn to_ticks(nanoseconds: u64) -> u32 {
    (nanoseconds >> TICK_SHIFT) as u32 | 1
}

/// Returns by how much one wrapping count exceeds another.
#[inline(always)]
pub fn excess(count: u16, other: u16) -> u16 {
    count.wrapping_sub(other).cast_signed().max(0).cast_unsigned()
}

#[inline(always)]
pub fn open_requests(dialogue: &Dialogue) -> u16 {
    excess(dialogue.requests, dialogue.answers)
}

impl Payload<'_> {
    #[inline(always)]
    pub fn is_from_client(&self) -> bool {
        self.socket.dialogue.client == self.direction as u8 + 1
    }

    /// Returns false for a server's socket on a loopback address. The client's socket is in the same pod, and emits the
    /// same answers.
    #[inline(always)]
    pub fn emits_answers(&self) -> bool {
        let info = &self.socket.info;
        self.direction != direction::SENT || !(is_loopback(&info.local) || is_loopback(&info.remote))
    }

    #[inline(always)]
    pub fn hash_socket(&self) -> u64 {
        self.socket.cookie.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Reads up to 16 bytes that begin `at` bytes into the payload. A position just below 0 is in the TCP header.
    #[inline(always)]
    pub fn read(&self, at: u32, length: u32) -> Option<[u64; 2]> {
        read_words(&self.ctx, self.segment.offset.wrapping_add(at), length)
    }

    #[inline(always)]
    pub fn read_byte(&self, at: u32) -> Option<u8> {
        self.ctx.load(self.segment.offset.wrapping_add(at) as usize).ok()
    }

    #[inline(always)]
    pub fn repeat<S: Step>(&mut self) {
        let step = take_step::<S>;
        // SAFETY: the helper passes `self` to `step`, and `self` lives during the call.
        unsafe {
            bpf_for_each_map_elem((&raw const STEPS).cast_mut().cast(), step as *mut c_void, (&raw mut *self).cast(), 0)
        };
    }

    /// Returns the body of an event, without the fields that depend on the protocol.
    #[inline(always)]
    pub fn describe(&self, waited: u32) -> AnswerBody {
        AnswerBody {
            direction: self.direction,
            length: 0,
            waited,
            status: 0,
            open_requests: open_requests(&self.socket.dialogue),
            serial: 0,
            stream: 0,
            frame_left: 0,
            frame_kind: 0,
            frame_flags: 0,
            state: if self.socket.dialogue.has_answered == 0 { answer_state::FIRST } else { 0 },
            padding: 0,
        }
    }

    /// Emits an answer with `length` bytes from the position `at`, or with the first `MAX_FIRST_BYTES` of them. Returns
    /// false if it was only counted, as shed or as lost.
    #[inline(always)]
    pub fn emit(&mut self, body: &AnswerBody, at: u32, length: u32) -> bool {
        if !budget::admit(self.socket, if body.status == 0 { shed::UNREAD } else { shed::ERROR_ANSWERS }) {
            return false;
        }
        let bytes = PayloadSpan { offset: self.segment.offset + at, length, ..self.segment };
        if length <= TINY_ANSWER as u32 {
            self.emit_sized::<TINY_ANSWER>(body, bytes)
        } else if length <= SHORT_ANSWER as u32 {
            self.emit_sized::<SHORT_ANSWER>(body, bytes)
        } else {
            self.emit_sized::<MAX_FIRST_BYTES>(body, bytes)
        }
    }

    #[inline(always)]
    fn emit_sized<const N: usize>(&self, body: &AnswerBody, bytes: PayloadSpan) -> bool {
        let context = EventContext { at: ring::now(), cookie: self.socket.cookie, socket: &self.socket.info };
        context.emit_with::<AnswerRecord<N>>(kind::ANSWER, |record| {
            // SAFETY: `record` points at a reserved record of this very type; `copy` writes at most N bytes.
            unsafe {
                context.write_header(&raw mut (*record).event.header, kind::ANSWER);
                (&raw mut (*record).event.body).copy_from_nonoverlapping(body, 1);
                let length = bytes.copy::<N>(&self.ctx, (&raw mut (*record).bytes).cast());
                (*record).event.body.length = length.unwrap_or(0);
                length.is_some() || bytes.length == 0
            }
        })
    }
}

/// Returns whether the address is in 127.0.0.0/8, or is an IPv6 address such as `::1` and `::6`.
#[inline(always)]
fn is_loopback(address: &[u8; 16]) -> bool {
    address[0] == 0 && (address[10] == 0 || address[12] == 127)
}
