//! Helps the daemon to get HPACK's table back after it has missed frames of a server (`docs/failures.md#missed-blocks`).
//!
//! A *hole* reaches from the first frame that a later segment has overtaken to the next frame that was read. Its two
//! sequence numbers are the halves of `Dialogue::body_left`, and the bits below are in `PayloadReader::status`.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::answer_state;
use tracer_common::dialogue::frame::{DATA, PING, SETTINGS, WINDOW_UPDATE};

use crate::http2_frame::{FRAME_HEADER, Frame};
use crate::live_sockets::{TrackedSocket, argument};
use crate::packet::{RawPacket, read_words};

const HOLE_BEGUN: u16 = 1;
const HOLE_ENDED: u16 = 2;
/// Since its last piece, the daemon has missed something that no repeated segment can make up for.
const MISSED: u16 = 4;
/// The daemon needs the next head, even if that has only references.
const NEEDS_HEAD: u16 = 8;

/// Notes that frames from the sequence number `start` on were not read.
#[inline(always)]
pub fn begin_hole(socket: &mut TrackedSocket, start: u32) {
    let is_only_loss = socket.reader.status & !NEEDS_HEAD == 0 && socket.reader.unsent == 0;
    socket.reader.status = NEEDS_HEAD | if is_only_loss { HOLE_BEGUN } else { MISSED };
    socket.dialogue.body_left = start.into();
}

/// Notes a frame that is read at this sequence number.
#[inline(always)]
pub fn end_hole(socket: &mut TrackedSocket, end: u32) {
    if socket.reader.status & HOLE_BEGUN != 0 {
        socket.reader.status ^= HOLE_BEGUN | HOLE_ENDED;
        socket.dialogue.body_left |= u64::from(end) << 32;
    }
}

#[inline(always)]
pub fn note_missed_piece(socket: &mut TrackedSocket) {
    socket.reader.status = NEEDS_HEAD | MISSED;
}

#[inline(always)]
pub fn needs_head(socket: &TrackedSocket) -> bool {
    socket.reader.status & NEEDS_HEAD != 0
}

/// Returns the bit of `answer_state` for the next piece.
#[inline(always)]
pub fn describe(socket: &TrackedSocket) -> u8 {
    let hole = socket.dialogue.body_left;
    let is_filled = socket.reader.status & HOLE_ENDED != 0 && hole as u32 == (hole >> 32) as u32;
    if is_filled { answer_state::NOTHING_MISSED } else { 0 }
}

#[inline(always)]
pub fn note_emitted_piece(socket: &mut TrackedSocket, state: u8, is_head: bool) {
    let filled = if state & answer_state::NOTHING_MISSED == 0 { 0 } else { HOLE_ENDED };
    socket.reader.status &= !(MISSED | filled | if is_head { NEEDS_HEAD } else { 0 });
}

/// Shortens the hole by the frames of a server's repeated segment, as long as the daemon does not need them.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn fill_hole(
    packet: *mut __sk_buff,
    socket: *mut TrackedSocket,
    sequence: u32,
    offset: u32,
    length: u32,
) -> u32 {
    /// A segment of 64 KiB has this many DATA frames of the usual size.
    const MAX_FRAMES: u32 = 5;
    let (ctx, Some(socket)) = (&SkBuffContext::from_raw(packet), argument(socket)) else { return 0 };
    for _ in 0..MAX_FRAMES {
        let hole = socket.dialogue.body_left;
        let at = (hole as u32).wrapping_sub(sequence);
        if socket.reader.status & (HOLE_BEGUN | HOLE_ENDED) == 0 || at >= length || describe(socket) != 0 {
            break;
        }
        let Some([word, last]) = read_words(ctx, offset + at, FRAME_HEADER) else { break };
        let frame = Frame::parse(u64::from_be(word), last as u8);
        if !matches!(frame.kind, DATA | SETTINGS | PING | WINDOW_UPDATE) {
            break;
        }
        let start = (hole as u32).wrapping_add(FRAME_HEADER + frame.length);
        socket.dialogue.body_left = hole >> 32 << 32 | u64::from(start);
    }
    socket.reader.status.into()
}
