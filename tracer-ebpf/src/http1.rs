//! Follows plaintext HTTP/1: counts the requests that wait, reports errors, and knows whether a response is complete.
//!
//! A status is read only while a request waits, and only at the start of a segment or at the known end of a response. So
//! a body that looks like a response is not mistaken for one. Of a head, only the headers that frame the body are read.

use tracer_common::dialogue::answer_part::{
    BODY, CHUNK, CHUNK_EXTENSION, CHUNK_SIZE, LENGTH, LINE_REST, LINE_START, NONE, STATUS,
};
use tracer_common::dialogue::{AnswerBody, UNKNOWN_TICKS, protocol};

use crate::answers::{DONE, MORE, Payload, Step, open_requests, ticks_since};
use crate::http1_head::{self, SuccessHead, is_content_length, is_transfer_encoding, parse_status, spread};
use crate::last_sent::read_once;
use crate::live_sockets::TrackedSocket;
use crate::packet::{PayloadSpan, RawPacket, is_method};
use crate::{late_http2, waits};

/// The length of `HTTP/1.1 200`.
const STATUS_LINE: u8 = 12;
/// A larger body or chunk is taken for a misread one.
const MAX_LENGTH: u64 = 1 << 48;

/// Handles a request, and a segment that has only the usual head of a success, a piece of a body, or both. Those need no
/// loop. Returns false if `follow` must read the segment, or the rest of it.
#[inline(always)]
pub fn follow_usual(payload: &mut Payload<'_>, is_in_order: bool) -> bool {
    if payload.is_from_client() {
        note_request(payload, is_in_order);
        return true;
    }
    let PayloadSpan { sequence, offset, length } = payload.segment;
    let TrackedSocket { dialogue, reader, .. } = &*payload.socket;
    if dialogue.answer_part == NONE {
        let is_usual = reader.status_length | reader.is_ending | reader.has_head_request == 0;
        if open_requests(dialogue) == 0 {
            return true;
        } else if !is_in_order || !is_usual || waits::is_long(ticks_since(reader.asked_at, payload.now)) {
            return false;
        }
        let read = |own: &mut Payload<'_>| {
            let waiting = open_requests(&own.socket.dialogue).into();
            http1_head::read_success(own.ctx.raw(), own.socket.cookie, offset, length, waiting)
        };
        let Some(head) = SuccessHead::unpack(read_once(payload, read)) else { return false };
        let emits_answers = payload.emits_answers();
        let TrackedSocket { dialogue, reader, .. } = &mut *payload.socket;
        (dialogue.answers, dialogue.has_answered) = (dialogue.answers.wrapping_add(1), 1);
        reader.next_frame[0] = sequence.wrapping_add(head.length);
        if !emits_answers || head.next_part == NONE {
            dialogue.body_left = 0;
            return true;
        }
        (dialogue.answer_part, dialogue.body_left) = (head.next_part, head.body);
    }
    let at = position(payload);
    if payload.socket.dialogue.answer_part == BODY && at < length {
        let (skipped, next) = skip_body(payload, at, BODY);
        advance(payload, skipped);
        payload.socket.dialogue.answer_part = next;
    }
    let is_done = position(payload) == length;
    if is_done && payload.socket.dialogue.answer_part == STATUS {
        payload.socket.dialogue.answer_part = NONE;
    }
    is_done
}

/// Reads a server's segment in steps.
#[inline(always)]
pub fn follow(payload: &mut Payload<'_>, is_in_order: bool) {
    if payload.socket.dialogue.answer_part != NONE {
        skip_missed_bytes(payload);
    } else if !expect_status(payload, is_in_order) {
        return;
    }
    payload.repeat::<ResponsePart>();
    if payload.socket.dialogue.protocol == protocol::UNKNOWN {
        payload.socket.dialogue.answer_part = NONE;
        let (PayloadSpan { sequence, offset, length }, at) = (payload.segment, position(payload));
        let (packet, rest) = (payload.ctx.raw(), length.wrapping_sub(at));
        late_http2::detect_late_http2(packet, payload.socket, sequence.wrapping_add(at), offset + at, rest);
    } else if payload.socket.dialogue.answer_part == STATUS || position(payload) < payload.segment.length {
        payload.socket.dialogue.answer_part = NONE;
    }
}

#[inline(always)]
fn note_request(payload: &mut Payload<'_>, is_in_order: bool) {
    let start = read_once(payload, |own| own.read(0, 4).map_or(0, |[word, _]| word)) as u32;
    if !is_in_order || !is_method(start) {
        return;
    }
    let socket = &mut *payload.socket;
    // A request at the start of a turn resets the count. A response that was not recognized would otherwise leave one
    // request open forever.
    if payload.begins_turn {
        socket.dialogue.requests = socket.dialogue.answers;
        socket.dialogue.answer_part = NONE;
        socket.reader.has_head_request = 0;
    }
    socket.dialogue.requests = socket.dialogue.requests.wrapping_add(1);
    socket.reader.asked_at = payload.now;
    socket.reader.is_ending = u8::from(start == u32::from_ne_bytes(*b"CONN"));
    socket.reader.has_head_request |= u8::from(start == u32::from_ne_bytes(*b"HEAD"));
}

/// Returns whether a status can be read at the start of this segment, or has just been completed by it.
#[inline(always)]
fn expect_status(payload: &mut Payload<'_>, is_in_order: bool) -> bool {
    if open_requests(&payload.socket.dialogue) == 0 {
        return false;
    }
    let is_split = payload.socket.reader.status_length != 0;
    if !is_in_order {
        payload.socket.reader.status_length = 0;
        if payload.begins_turn || is_split {
            payload.socket.dialogue.answers = payload.socket.dialogue.requests;
        }
        return false;
    }
    if is_split || payload.begins_turn && payload.segment.length < u32::from(STATUS_LINE) {
        let Some(status) = read_split_status(payload) else { return false };
        (payload.socket.reader.status, payload.socket.reader.status_length) = (status, STATUS_LINE);
    }
    payload.socket.dialogue.answer_part = STATUS;
    payload.socket.reader.next_frame[0] = payload.segment.sequence;
    true
}

/// A segment can overtake another one. That does no harm within a body or a chunk.
#[inline(always)]
fn skip_missed_bytes(payload: &mut Payload<'_>) {
    let missed = (position(payload) as i32).min(0).unsigned_abs();
    let dialogue = &mut payload.socket.dialogue;
    if missed == 0 {
        return;
    }
    if matches!(dialogue.answer_part, BODY | CHUNK) && u64::from(missed) <= dialogue.body_left {
        dialogue.body_left -= u64::from(missed);
        advance(payload, missed);
    } else {
        dialogue.answer_part = NONE;
    }
}

/// Returns the position in the payload of the next byte to read.
#[inline(always)]
fn position(payload: &Payload<'_>) -> u32 {
    payload.socket.reader.next_frame[0].wrapping_sub(payload.segment.sequence)
}

#[inline(always)]
fn advance(payload: &mut Payload<'_>, by: u32) {
    payload.socket.reader.next_frame[0] = payload.socket.reader.next_frame[0].wrapping_add(by);
}

struct ResponsePart;

impl Step for ResponsePart {
    #[inline(always)]
    fn take(payload: &mut Payload<'_>) -> bool {
        read_part(payload)
    }
}

#[inline(always)]
fn read_part(payload: &mut Payload<'_>) -> bool {
    let at = position(payload);
    if at >= payload.segment.length {
        return DONE;
    }
    let part = payload.socket.dialogue.answer_part;
    let (length, next) = match part {
        NONE => return DONE,
        STATUS => (0, read_status_line(payload, at)),
        LINE_START => read_header_name(payload, at),
        LINE_REST => find_line_end(payload, at),
        BODY | CHUNK => skip_body(payload, at, part),
        _ => (1, read_digit(payload, at, part)),
    };
    advance(payload, length);
    payload.socket.dialogue.answer_part = next;
    MORE
}

/// Handles the status of a response, and returns the next part.
#[inline(always)]
fn read_status_line(payload: &mut Payload<'_>, at: u32) -> u8 {
    let is_split = payload.socket.reader.status_length != 0;
    let status = if is_split { payload.socket.reader.status } else { read_status(payload, at) };
    payload.socket.reader.status_length = 0;
    if open_requests(&payload.socket.dialogue) == 0 {
        return NONE;
    }
    if status == 0 {
        // Otherwise, this is the body of an earlier response to pipelined requests.
        if is_split || payload.begins_turn && at == 0 {
            let dialogue = &mut payload.socket.dialogue;
            dialogue.answers = dialogue.requests;
            if dialogue.has_answered == 0 {
                dialogue.protocol = protocol::OPAQUE;
            }
        }
        return NONE;
    }
    if matches!(status, 100 | 102..200) {
        payload.socket.reader.after_head = STATUS;
        return LINE_REST;
    }
    let waited = ticks_since(payload.socket.reader.asked_at, payload.now);
    if status < 400 {
        waits::note_answer(payload.socket, waited);
    } else if payload.emits_answers() {
        let waited = if payload.socket.reader.asked_at == 0 { UNKNOWN_TICKS } else { waited };
        let (body, length) = (AnswerBody { status, ..payload.describe(waited) }, payload.segment.length - at);
        payload.emit(&body, at, length);
    }
    let has_body = payload.emits_answers() && !matches!(status, 204 | 304 | 400..);
    let socket = &mut *payload.socket;
    socket.dialogue.answers = socket.dialogue.answers.wrapping_add(1);
    socket.dialogue.has_answered = 1;
    if status == 101 {
        // The new protocol begins at the end of this head.
        (socket.dialogue.protocol, socket.reader.after_head) = (protocol::UNKNOWN, STATUS);
        return LINE_REST;
    } else if status < 400 && socket.reader.is_ending != 0 {
        socket.dialogue.protocol = protocol::OPAQUE;
        return NONE;
    }
    // Without a header that frames it, the body ends with the connection.
    socket.reader.after_head = NONE;
    socket.dialogue.body_left = 0;
    // An error has failed already, so its end does not matter.
    if has_body && socket.reader.has_head_request == 0 { LINE_REST } else { NONE }
}

/// Returns the status at this position, or 0 if no status line begins there.
#[inline(always)]
fn read_status(payload: &Payload<'_>, at: u32) -> u16 {
    payload.read(at, STATUS_LINE.into()).map_or(0, parse_status)
}

/// Reads a part of a status line that is spread over several segments. Returns `None` until the line is complete.
#[inline(always)]
fn read_split_status(payload: &mut Payload<'_>) -> Option<u16> {
    let Payload { ctx, socket, segment, .. } = payload;
    let seen = u32::from(socket.reader.status_length);
    let length = segment.length;
    let byte_at = |position: u32| {
        let at = position.checked_sub(seen).filter(|at| *at < length)?;
        ctx.load::<u8>((segment.offset + at) as usize).ok()
    };
    if seen == 0 {
        socket.reader.status = 0;
    }
    if byte_at(0).is_some_and(|byte| byte != b'H') || byte_at(8).is_some_and(|byte| byte != b' ') {
        return Some(0);
    }
    for position in [9, 10, 11] {
        if let Some(digit) = byte_at(position) {
            socket.reader.status = socket.reader.status.wrapping_mul(10).wrapping_add(u16::from(digit & 0xf));
        }
    }
    if seen + length >= u32::from(STATUS_LINE) {
        return Some(socket.reader.status);
    }
    socket.reader.status_length = (seen + length) as u8;
    None
}

/// Reads the start of a line of the head. Returns the number of bytes to skip, and the next part.
#[inline(always)]
fn read_header_name(payload: &mut Payload<'_>, at: u32) -> (u32, u8) {
    let words = payload.ctx.load::<[u64; 2]>((payload.segment.offset + at) as usize);
    // Near the end of the segment, only the end of the head can be recognized.
    let [first, second] = words.unwrap_or_else(|_| [payload.read_byte(at).map_or(0, u64::from), 0]);
    let socket = &mut *payload.socket;
    let after_head = socket.reader.after_head;
    match first as u8 {
        b'\r' => (1, LINE_START),
        b'\n' if after_head == BODY && socket.dialogue.body_left == 0 => (1, STATUS),
        b'\n' => {
            if after_head == CHUNK_SIZE {
                socket.dialogue.body_left = 0;
            }
            (1, after_head)
        }
        _ if after_head == NONE && is_content_length([first, second]) => {
            socket.reader.after_head = BODY;
            (15, LENGTH)
        }
        _ if after_head != STATUS && is_transfer_encoding([first, second]) => {
            socket.reader.after_head = CHUNK_SIZE;
            (16, LINE_REST)
        }
        _ => (1, LINE_REST),
    }
}

/// Searches up to 32 bytes for the end of the line. Returns the number of bytes to skip, and the next part.
#[inline(always)]
fn find_line_end(payload: &Payload<'_>, at: u32) -> (u32, u8) {
    const WINDOW: u32 = 32;
    // At the end of the segment, the window begins before `at`. The headers of IP and TCP leave room for that.
    let length = (payload.segment.length - at).min(WINDOW);
    let start = (payload.segment.offset + at + length).wrapping_sub(WINDOW);
    let Ok([a, b, c, d]) = payload.ctx.load::<[u64; 4]>(start as usize) else { return (0, NONE) };
    let found = find_newlines(a) | find_newlines(b) << 8 | find_newlines(c) << 16 | find_newlines(d) << 24;
    let found = found >> ((WINDOW - length) & 31);
    // The bits up to the lowest set one. BPF has no instruction for `trailing_zeros`.
    if found == 0 { (length, LINE_REST) } else { ((found ^ (found - 1)).count_ones(), LINE_START) }
}

/// Returns one bit for each byte of the word. It is set if the byte is a line feed.
#[inline(always)]
fn find_newlines(word: u64) -> u32 {
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let other = word ^ spread(b'\n');
    let is_zero = !((other & spread(0x7f)).wrapping_add(spread(0x7f)) | other) & spread(0x80);
    ((is_zero >> 7).wrapping_mul(GATHER) >> 56) as u32
}

/// Reads one byte of a body's length or of the line before a chunk, and returns the next part.
#[inline(always)]
fn read_digit(payload: &mut Payload<'_>, at: u32, part: u8) -> u8 {
    let Some(byte) = payload.read_byte(at) else { return NONE };
    let left = &mut payload.socket.dialogue.body_left;
    match (part, byte) {
        _ if *left > MAX_LENGTH => return NONE,
        (LENGTH, b'0'..=b'9') => *left = *left * 10 + u64::from(byte & 0xf),
        (LENGTH, b' ' | b'\t') | (CHUNK_EXTENSION, ..b'\n' | 0x0b..) => {}
        (LENGTH, b'\n') => return LINE_START,
        (LENGTH, _) => return LINE_REST,
        // The last chunk. Trailers are not followed.
        (_, b'\n') if *left == 0 => return NONE,
        (_, b'\n') => {
            *left += 2;
            return CHUNK;
        }
        (_, b'0'..=b'9') => *left = *left * 16 + u64::from(byte & 0xf),
        (_, b'a'..=b'f' | b'A'..=b'F') => *left = *left * 16 + u64::from(byte & 0xf) + 9,
        (_, b'\r' | b';' | b' ' | b'\t') => return CHUNK_EXTENSION,
        _ => return NONE,
    }
    part
}

/// Returns the number of bytes of a body or a chunk in this segment, and the next part.
#[inline(always)]
fn skip_body(payload: &mut Payload<'_>, at: u32, part: u8) -> (u32, u8) {
    let left = &mut payload.socket.dialogue.body_left;
    let length = (*left).min(u64::from(payload.segment.length - at));
    *left -= length;
    let next = match part {
        _ if *left != 0 => part,
        BODY => STATUS,
        _ => CHUNK_SIZE,
    };
    (length as u32, next)
}
