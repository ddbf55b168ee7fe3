//! Follows plaintext HTTP/2 from one frame header to the next, and keeps the state of each stream.
//!
//! The daemon follows HPACK's dynamic table. So it gets every header block of the server that can change this table or
//! show an error, in pieces if the block spans segments.

use core::mem::MaybeUninit;

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::MAX_FIRST_BYTES;
use tracer_common::dialogue::frame::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, PUSH_PROMISE, REFUSAL, REST, RST_STREAM,
    SETTINGS, WINDOW_UPDATE,
};
use tracer_common::dialogue::{AnswerBody, UNKNOWN_TICKS, answer_state};

use crate::answers::{AGAIN, Payload, SHORT_ANSWER, Step, excess, open_requests, take_four};
use crate::http2_frame::{FRAME_HEADER, Frame};
use crate::http2_streams::{ASKED, BEGUN, EPOCH, Stream};
use crate::http2_window::{Window, is_constant_block};
use crate::live_sockets::{TrackedSocket, argument};
use crate::packet::{PayloadSpan, RawPacket};
use crate::{missed_frames, ring, waits};

pub const PREFACE_LENGTH: u32 = 24;
/// HPACK's reference to `:status: 200`.
const STATUS_OK: u8 = 0x88;
/// A message of gRPC begins with a flag and four bytes of length.
pub const MESSAGE_PREFIX: u32 = 5;
const ENHANCE_YOUR_CALM: u32 = 11;

#[inline(always)]
fn index(payload: &Payload<'_>) -> usize {
    (payload.direction & 1) as usize
}

/// Returns the position in the payload of the next frame. It is negative if an earlier segment began its header.
#[inline(always)]
fn position(payload: &Payload<'_>) -> i32 {
    payload.socket.reader.next_frame[index(payload)].wrapping_sub(payload.segment.sequence) as i32
}

#[inline(always)]
pub fn follow(payload: &mut Payload<'_>, is_in_order: bool, is_first: bool) {
    find_first_frame(payload, is_in_order, is_first);
    payload.repeat::<NextFrame>();
    let (index, length) = (index(payload), payload.segment.length);
    let at = position(payload);
    let unread = (length as i32).wrapping_sub(at);
    if unread <= 0 {
        return;
    }
    if unread >= FRAME_HEADER as i32 || payload.socket.reader.has_lost_frames[index] != 0 {
        return lose_frames(payload);
    }
    let bits = 8 * (unread as u32).min(length);
    let last = payload.read(length.wrapping_sub(8), 8).map_or(0, |[word, _]| u64::from_be(word));
    let split = &mut payload.socket.reader.split_header[index];
    *split = if at < 0 { split.wrapping_shl(bits) } else { 0 } | last & u64::MAX.wrapping_shr(64 - bits);
}

#[inline(always)]
fn find_first_frame(payload: &mut Payload<'_>, is_in_order: bool, is_first: bool) {
    let (index, at, sequence) = (index(payload), position(payload), payload.segment.sequence);
    let is_from_client = payload.is_from_client();
    // After an upgrade, the connection has had an answer, and the first frame is known.
    let is_upgraded = !is_from_client && payload.socket.dialogue.has_answered != 0;
    if is_first && !is_upgraded && payload.socket.reader.has_lost_frames[index] == 0 {
        // The preface is missing if it arrived before the socket existed (trap 18).
        let has_preface =
            is_from_client && payload.read(0, 4).is_some_and(|[word, _]| word as u32 == u32::from_ne_bytes(*b"PRI "));
        payload.socket.reader.next_frame[index] = sequence.wrapping_add(if has_preface { PREFACE_LENGTH } else { 0 });
        return;
    }
    if at < 0 && !is_in_order {
        lose_frames(payload);
    }
    let reader = &mut payload.socket.reader;
    if reader.has_lost_frames[index] != 0 {
        // Most segments begin with a frame, so try the start of this one.
        reader.next_frame[index] = sequence;
    } else if !is_from_client && reader.unsent != 0 && at < reader.unsent as i32 {
        (reader.unsent, reader.serial) = (0, reader.serial.wrapping_add(1));
        missed_frames::note_missed_piece(payload.socket);
    }
}

/// Notes that frames were not read. They may have ended any stream, so none counts as open any more.
#[inline(always)]
fn lose_frames(payload: &mut Payload<'_>) {
    let (index, is_from_client) = (index(payload), payload.is_from_client());
    let socket = &mut *payload.socket;
    if !is_from_client && socket.reader.has_lost_frames[index] == 0 {
        missed_frames::begin_hole(socket, socket.reader.next_frame[index]);
    }
    socket.reader.has_lost_frames[index] = 1;
    if is_from_client {
        (socket.dialogue.requests, socket.reader.asked) = (socket.dialogue.answers, socket.reader.begun);
    } else {
        (socket.dialogue.answers, socket.reader.begun) = (socket.dialogue.requests, socket.reader.asked);
        (socket.reader.unsent, socket.reader.serial) = (0, socket.reader.serial.wrapping_add(1));
    }
}

struct NextFrame;

impl Step for NextFrame {
    #[inline(always)]
    fn take(payload: &mut Payload<'_>) -> bool {
        let mut piece = MaybeUninit::<FramePiece>::uninit();
        // SAFETY: the piece consists of integers, which are cleared first.
        let piece = unsafe {
            ring::clear_words(piece.as_mut_ptr(), 0);
            piece.assume_init_mut()
        };
        piece.segment = payload.segment;
        // A step costs as much as a frame, so it takes the frames of a whole call.
        let found = take_four(
            #[inline(always)]
            || match read_http2(payload.ctx.raw(), payload.socket, piece, payload.direction, payload.now) {
                HEAD => check_head(payload.ctx.raw(), payload.socket, piece),
                found => found,
            },
        );
        if found == PIECE {
            let is_emitted = emit_http2(payload.ctx.raw(), payload.socket, piece);
            finish_piece(payload.ctx.raw(), payload.socket, piece, is_emitted);
        } else if found == GIVEN_UP {
            give_up_stream(payload.socket, piece.body.waited);
        }
        // Without bytes left, a further step would only cost a call.
        found == NOTHING || position(payload) >= payload.segment.length as i32 && payload.socket.reader.unsent == 0
    }
}

/// The part of a frame that the daemon needs. It begins `start` bytes into the segment.
#[repr(C, align(8))]
struct FramePiece {
    segment: PayloadSpan,
    start: u32,
    body: AnswerBody,
}

/// The results of `read_next`.
const NOTHING: u32 = 1;
/// A frame was read, or must be read again.
const FRAME: u32 = AGAIN;
const PIECE: u32 = 2;
/// The client has cancelled a stream that waited. Of the piece, only `body.waited` is set.
const GIVEN_UP: u32 = 3;
/// A piece that is the whole head of a response, which the daemon may not need.
const HEAD: u32 = 4;

/// This function and the next four are global, so that the verifier checks them once and outside of the loop
/// (`docs/kernel.md#later-packets`). As one function, they would need too much of the stack.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn read_http2(
    packet: *mut __sk_buff,
    socket: *mut TrackedSocket,
    piece: *mut FramePiece,
    direction: u32,
    now: u32,
) -> u32 {
    let (Some(socket), Some(piece)) = (argument(socket), argument(piece)) else { return NOTHING };
    let (ctx, segment) = (SkBuffContext::from_raw(packet), piece.segment);
    read_next(&mut Payload { ctx, socket, segment, direction, now, begins_turn: false }, piece)
}

/// Skips a head with the status 200 that leaves HPACK's table as it is, as most heads of a busy connection do.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn check_head(packet: *mut __sk_buff, socket: *mut TrackedSocket, piece: *mut FramePiece) -> u32 {
    let (Some(socket), Some(piece)) = (argument(socket), argument(piece)) else { return NOTHING };
    let (ctx, segment, direction) = (SkBuffContext::from_raw(packet), piece.segment, piece.body.direction);
    let payload = Payload { ctx, socket, segment, direction, now: 0, begins_turn: false };
    if is_constant_block(&payload, piece.start, piece.body.frame_left, |first| first == STATUS_OK) {
        FRAME
    } else {
        PIECE
    }
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn emit_http2(packet: *mut __sk_buff, socket: *mut TrackedSocket, piece: *mut FramePiece) -> u32 {
    let (Some(socket), Some(piece)) = (argument(socket), argument(piece)) else { return 0 };
    let (ctx, segment, direction) = (SkBuffContext::from_raw(packet), piece.segment, piece.body.direction);
    let mut payload = Payload { ctx, socket, segment, direction, now: 0, begins_turn: false };
    emit_piece(&mut payload, &piece.body, piece.start).into()
}

/// Moves on to the next piece.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn finish_piece(
    packet: *mut __sk_buff,
    socket: *mut TrackedSocket,
    piece: *mut FramePiece,
    is_emitted: u32,
) -> u32 {
    let (Some(socket), Some(FramePiece { segment, start, body })) = (argument(socket), argument(piece)) else {
        return 0;
    };
    if body.frame_kind == REFUSAL {
        return 0;
    }
    let (ctx, direction) = (SkBuffContext::from_raw(packet), body.direction);
    let payload = Payload { ctx, socket, segment: *segment, direction, now: 0, begins_turn: false };
    payload.socket.reader.unsent = body.frame_left - measure_piece(&payload, body, *start);
    let is_block = body.frame_kind == HEADERS && body.frame_flags & !END_STREAM == END_HEADERS;
    if is_emitted != 0 {
        missed_frames::note_emitted_piece(payload.socket, body.state, is_block && body.frame_flags == END_HEADERS);
    } else if is_block && is_constant_block(&payload, *start, body.frame_left, |_| true) {
        // This block is counted, and the daemon's table is still right.
        return 0;
    } else {
        missed_frames::note_missed_piece(payload.socket);
    }
    payload.socket.reader.serial = body.serial.wrapping_add(1);
    1
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn give_up_stream(socket: *mut TrackedSocket, waited: u32) -> u32 {
    let Some(socket) = argument(socket) else { return 0 };
    waits::note_give_up(socket, 1, waited);
    1
}

/// Reads one frame header, or finds one more piece of a frame.
#[inline(always)]
fn read_next(payload: &mut Payload<'_>, piece: &mut FramePiece) -> u32 {
    let (at, length) = (position(payload) as u32, payload.segment.length);
    let (is_from_client, unsent) = (payload.is_from_client(), payload.socket.reader.unsent);
    (piece.start, piece.body) = if !is_from_client && unsent != 0 {
        let start = at.wrapping_sub(unsent);
        if start >= length {
            return NOTHING;
        }
        (start, AnswerBody { frame_kind: REST, frame_left: unsent, ..payload.describe(UNKNOWN_TICKS) })
    } else {
        let start = at.wrapping_add(FRAME_HEADER);
        if start > length {
            return NOTHING;
        }
        let Some(window) = Window::open(payload, at) else { return NOTHING };
        let (frame, message) = read_frame(payload, &window, at);
        if !window.is_intact() {
            return FRAME;
        } else if !fits_connection(payload, frame) {
            return NOTHING;
        }
        let index = index(payload);
        payload.socket.reader.has_lost_frames[index] = 0;
        payload.socket.reader.next_frame[index] = payload.segment.sequence.wrapping_add(start + frame.length);
        if is_from_client && frame.kind == RST_STREAM {
            let Some(waited) = note_cancel(payload, frame.stream) else { return find_refusal(payload, piece, start) };
            piece.body.waited = waited;
            return GIVEN_UP;
        } else if is_from_client {
            note_client_frame(payload, frame);
            return FRAME;
        }
        missed_frames::end_hole(payload.socket, payload.segment.sequence.wrapping_add(at));
        let Some(body) = note_server_frame(payload, frame, start, message) else { return FRAME };
        (start, body)
    };
    piece.body.serial = payload.socket.reader.serial;
    piece.body.state |= missed_frames::describe(payload.socket);
    let is_head = piece.body.frame_kind == HEADERS && piece.body.frame_flags == END_HEADERS;
    if is_head && !missed_frames::needs_head(payload.socket) { HEAD } else { PIECE }
}

/// Reads the error code of a client's RST_STREAM. The event counts as a part of the answer, so it has that direction.
#[inline(always)]
fn find_refusal(payload: &mut Payload<'_>, piece: &mut FramePiece, start: u32) -> u32 {
    payload.direction ^= 1;
    // SAFETY: the body consists of integers, and is aligned to words in a piece.
    unsafe { ring::clear_words(&raw mut piece.body, 0) };
    (piece.body.direction, piece.body.frame_kind, piece.body.waited) = (payload.direction, REFUSAL, UNKNOWN_TICKS);
    let is_refusal = payload.read(start, 4).is_some_and(|[word, _]| u32::from_be(word as u32) == ENHANCE_YOUR_CALM);
    if is_refusal && payload.emits_answers() { PIECE } else { FRAME }
}

#[inline(always)]
fn measure_piece(payload: &Payload<'_>, body: &AnswerBody, start: u32) -> u32 {
    body.frame_left.min(payload.segment.length - start).min(MAX_FIRST_BYTES as u32)
}

#[inline(always)]
fn emit_piece(payload: &mut Payload<'_>, body: &AnswerBody, start: u32) -> bool {
    let available = payload.segment.length - start;
    let piece = measure_piece(payload, body, start);
    // The body of an error is in a later frame.
    let may_have_body =
        body.frame_kind == HEADERS && body.frame_flags & END_STREAM == 0 && payload.read_byte(start) != Some(STATUS_OK);
    let length = if may_have_body { available.min(SHORT_ANSWER as u32).max(piece) } else { piece };
    payload.emit(body, start, length)
}

/// Returns a frame's header, and the size of the message of gRPC that would begin after it, or 0.
#[inline(always)]
fn read_frame(payload: &Payload<'_>, window: &Window, at: u32) -> (Frame, u32) {
    let (mut word, next) = (u64::from_be(window.read(0)), window.read(8));
    if (at as i32) < 0 {
        let bits = 8 * at.wrapping_neg();
        let rest = (u64::MAX >> 1).wrapping_shr(bits - 1);
        word = payload.socket.reader.split_header[index(payload)].wrapping_shl(64 - bits) | word & rest;
    }
    let message = u32::from_be((next >> 16) as u32).wrapping_add(MESSAGE_PREFIX);
    (Frame::parse(word, next as u8), if window.has(FRAME_HEADER + MESSAGE_PREFIX) { message } else { 0 })
}

/// If the frames' boundaries were lost, only a header that fits the connection well counts.
#[inline(always)]
fn fits_connection(payload: &Payload<'_>, frame @ Frame { kind, stream, .. }: Frame) -> bool {
    /// How far a stream's number may be from the latest known one.
    const NEAR: u32 = 4096;
    let reader = &payload.socket.reader;
    if reader.has_lost_frames[index(payload)] == 0 {
        return stream >> 31 == 0;
    }
    let is_near = reader.last_stream == 0 || stream.wrapping_sub(reader.last_stream).wrapping_add(NEAR) < 2 * NEAR;
    let fits = match kind {
        DATA | HEADERS | RST_STREAM => stream & 1 == 1 && is_near,
        SETTINGS | PING | GOAWAY => stream == 0,
        WINDOW_UPDATE => frame.length == 4,
        _ => false,
    };
    frame.length >> 16 == 0 && fits
}

#[inline(always)]
fn note_client_frame(payload: &mut Payload<'_>, frame: Frame) {
    let is_new = frame.kind == HEADERS && frame.stream > payload.socket.reader.last_stream;
    let is_complete = frame.kind <= HEADERS && frame.flags & END_STREAM != 0;
    if !is_new && !is_complete {
        return;
    }
    let Some(mut stream) = Stream::find(payload, frame.stream) else { return };
    let socket = &mut *payload.socket;
    if is_new {
        socket.reader.last_stream = frame.stream;
        // After a GOAWAY, the server ignores new streams, and the client repeats them on another connection.
        if socket.reader.is_ending != 0 {
            return;
        }
        socket.dialogue.requests = socket.dialogue.requests.wrapping_add(1);
        stream.claim(socket, payload.now);
    }
    if is_complete && stream.is_known() && stream.entry as u32 != 0 && stream.entry & (ASKED | BEGUN) == 0 {
        let epoch = socket.reader.watch.epoch & 1;
        stream.write(stream.entry | ASKED | (u64::from(epoch) * EPOCH));
        if waits::count_streams(&socket.reader) == 0 {
            socket.reader.asked_at = payload.now;
        }
        socket.reader.asked[epoch as usize] = socket.reader.asked[epoch as usize].wrapping_add(1);
    }
}

/// Returns for how long the stream has waited, if it has.
#[inline(always)]
fn note_cancel(payload: &mut Payload<'_>, number: u32) -> Option<u32> {
    let stream = Stream::find(payload, number)?;
    if stream.has_ended(payload, number) {
        return None;
    }
    stream.end(payload, number);
    let socket = &mut *payload.socket;
    if open_requests(&socket.dialogue) != 0 {
        socket.dialogue.requests = socket.dialogue.requests.wrapping_sub(1);
    }
    if stream.is_waiting() {
        let (asked, begun) = (&mut socket.reader.asked[stream.epoch()], socket.reader.begun[stream.epoch()]);
        *asked = asked.wrapping_sub(excess(*asked, begun).min(1));
        return Some(stream.age(payload.now));
    }
    None
}

/// Returns the event for the frame, if the daemon needs it. `start` is the position after its header.
#[inline(always)]
fn note_server_frame(payload: &mut Payload<'_>, frame: Frame, start: u32, message: u32) -> Option<AnswerBody> {
    let Frame { length, kind, flags, stream } = frame;
    let ends = kind == RST_STREAM || kind <= HEADERS && flags & END_STREAM != 0;
    if !ends && !matches!(kind, HEADERS | CONTINUATION | PUSH_PROMISE | GOAWAY) {
        if kind == DATA && length != 0 {
            Stream::find(payload, stream)?.note_data(length, message);
        }
        return None;
    }
    let mut body = payload.describe(UNKNOWN_TICKS);
    (body.stream, body.frame_left, body.frame_kind, body.frame_flags) = (stream, length, kind, flags);
    if payload.socket.reader.is_ending != 0 {
        body.state |= answer_state::DRAINING;
    }
    if kind == GOAWAY {
        note_goaway(payload, start);
    } else if ends || kind == HEADERS {
        note_answer(payload, &mut body, ends);
    }
    let is_needed = match kind {
        DATA => false,
        RST_STREAM => body.state & answer_state::ENDED == 0,
        _ => true,
    };
    (is_needed && payload.emits_answers()).then_some(body)
}

/// Updates the state of a stream, and adds its former state to the event.
#[inline(always)]
fn note_answer(payload: &mut Payload<'_>, body: &mut AnswerBody, ends: bool) {
    let number = body.stream;
    let Some(stream) = Stream::find(payload, number) else { return };
    // The server pushes the streams with even numbers.
    if stream.has_ended(payload, number) || number & 1 == 0 {
        body.state |= answer_state::ENDED;
        return;
    }
    body.waited = stream.age(payload.now);
    if stream.is_known() && stream.entry & BEGUN != 0 {
        body.state |= answer_state::BEGUN;
        if stream.has_one_message() {
            body.state |= answer_state::ONE_MESSAGE;
        }
    }
    if ends {
        stream.end(payload, number);
    } else if stream.is_known() {
        stream.write(stream.entry | BEGUN);
    }
    let socket = &mut *payload.socket;
    if ends && open_requests(&socket.dialogue) != 0 {
        socket.dialogue.answers = socket.dialogue.answers.wrapping_add(1);
    }
    if stream.is_waiting() {
        let (asked, begun) = (socket.reader.asked[stream.epoch()], &mut socket.reader.begun[stream.epoch()]);
        *begun = begun.wrapping_add(excess(asked, *begun).min(1));
        socket.reader.asked_at = payload.now;
        if !ends {
            waits::note_answer(socket, body.waited);
        }
    }
    socket.dialogue.has_answered = 1;
}

#[inline(always)]
fn note_goaway(payload: &mut Payload<'_>, start: u32) {
    let [last_stream, code] =
        [0, 4].map(|at| payload.read(start + at, 4).map_or(0, |[word, _]| u32::from_be(word as u32)));
    let socket = &mut *payload.socket;
    let ignored = if code == 0 { socket.reader.last_stream.saturating_sub(last_stream) / 2 } else { u32::MAX };
    let ended = ignored.min(open_requests(&socket.dialogue).into()) as u16;
    socket.dialogue.answers = socket.dialogue.answers.wrapping_add(ended);
    socket.dialogue.has_answered = 1;
    socket.reader.is_ending = 1;
}
