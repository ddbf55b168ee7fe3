//! Finds the errors among the answers on plaintext HTTP connections, and counts the requests that wait for an answer.
//!
//! In HTTP/1, a status is read only at the start of a segment, and only while a request waits. So a body that looks like
//! a response is not mistaken for one. In HTTP/2, the frames' lengths lead from one frame header to the next.

use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::{AnswerBody, Dialogue, UNKNOWN_TICKS, protocol};
use tracer_common::{Event, MAX_FIRST_BYTES, direction, kind};

use crate::live_sockets::TrackedSocket;
use crate::packet::{ReadPacket, TcpSegment};
use crate::ring::{self, EventContext};

/// A segment with new payload.
pub struct Payload<'a> {
    pub ctx: &'a SkBuffContext,
    pub segment: TcpSegment,
    pub direction: u32,
    /// The time in ticks.
    pub now: u32,
    pub begins_turn: bool,
    /// Whether the segment follows directly on the previous one.
    pub is_in_order: bool,
    /// Whether this is the first payload that was seen in this direction.
    pub is_first: bool,
}

/// An `answer` event as it is stored in the ring, with room for N bytes of payload.
#[repr(C)]
struct AnswerRecord<const N: usize> {
    event: Event<AnswerBody>,
    bytes: [u8; N],
}

/// Room for the head and the body of an answer that Envoy writes itself.
const SHORT_ANSWER: usize = 512;

/// The length of `HTTP/1.1 200`.
const STATUS_LINE: u8 = 12;
const HTTP1_PREFIX: u64 = u64::from_le_bytes(*b"HTTP/1.\0");

/// Returns the ticks between two times. If two CPUs read the clock in the same jiffy, `now` can be the earlier one.
#[inline(always)]
pub fn ticks_since(earlier: u32, now: u32) -> u32 {
    now.wrapping_sub(earlier).cast_signed().max(0).cast_unsigned()
}

/// Returns whether these four bytes begin a request.
#[inline(always)]
pub fn is_method(start: [u8; 4]) -> bool {
    const fn word(bytes: [u8; 4]) -> u32 {
        u32::from_ne_bytes(bytes)
    }
    let start = u32::from_ne_bytes(start);
    start == word(*b"GET ")
        || start == word(*b"POST")
        || start == word(*b"PUT ")
        || start == word(*b"DELE")
        || start == word(*b"HEAD")
        || start == word(*b"OPTI")
        || start == word(*b"PATC")
        || start == word(*b"CONN")
}

#[inline(always)]
fn open_requests(dialogue: &Dialogue) -> u16 {
    (dialogue.requests.wrapping_sub(dialogue.answers) as i16).max(0) as u16
}

impl Payload<'_> {
    #[inline(always)]
    fn is_from_client(&self, dialogue: &Dialogue) -> bool {
        dialogue.client == self.direction as u8 + 1
    }

    /// Emits an answer that begins `at` bytes into the payload. A server's socket on a loopback address emits none,
    /// because the client's socket is in the same pod and emits the same answer.
    #[inline(always)]
    fn emit<const N: usize>(&self, socket: &TrackedSocket, at: u32, status: u16, waited: u32) {
        let info = &socket.info;
        if self.direction == direction::SENT && (is_loopback(&info.local) || is_loopback(&info.remote)) {
            return;
        }
        let rest = TcpSegment { offset: self.segment.offset + at, length: self.segment.length - at, ..self.segment };
        let context = EventContext { at: ring::now(), cookie: socket.cookie, socket: info };
        context.emit_with::<AnswerRecord<N>>(kind::ANSWER, |record| {
            // SAFETY: `record` points at a reserved record of this very type; `copy` writes at most N bytes.
            unsafe {
                (&raw mut (*record).event.header).write(context.header(kind::ANSWER));
                let Some(length) = rest.copy::<N>(self.ctx, (&raw mut (*record).bytes).cast()) else { return false };
                (&raw mut (*record).event.body).write(AnswerBody {
                    direction: self.direction,
                    length,
                    waited,
                    status,
                    open_requests: open_requests(&socket.dialogue),
                    is_first: u32::from(socket.dialogue.has_answered == 0),
                    padding: 0,
                });
            }
            true
        });
    }
}

/// Returns whether the address is in 127.0.0.0/8, or is an IPv6 address such as `::1` and `::6`.
#[inline(always)]
fn is_loopback(address: &[u8; 16]) -> bool {
    address[0] == 0 && (address[10] == 0 || address[12] == 127)
}

#[inline(always)]
pub fn follow_http1(payload: &Payload<'_>, socket: &mut TrackedSocket) {
    if payload.is_from_client(&socket.dialogue) {
        return note_request(payload, socket);
    }
    if open_requests(&socket.dialogue) == 0 {
        return;
    }
    let is_split = socket.reader.status_length != 0;
    let status = if !payload.is_in_order {
        Some(0)
    } else if is_split || payload.begins_turn && payload.segment.length < u32::from(STATUS_LINE) {
        read_split_status(payload, socket)
    } else {
        Some(read_status(payload))
    };
    let Some(status) = status else { return };
    socket.reader.status_length = 0;
    match status {
        // With pipelining, this is the body of an earlier response.
        0 if !payload.begins_turn && !is_split => {}
        0 => {
            socket.dialogue.answers = socket.dialogue.requests;
            if socket.dialogue.has_answered == 0 && payload.is_in_order {
                socket.dialogue.protocol = protocol::OPAQUE;
            }
        }
        100 | 102..200 => {}
        _ => {
            if status >= 400 {
                let waited = ticks_since(socket.reader.asked_at, payload.now);
                if payload.segment.length <= SHORT_ANSWER as u32 {
                    payload.emit::<SHORT_ANSWER>(socket, 0, status, waited);
                } else {
                    payload.emit::<MAX_FIRST_BYTES>(socket, 0, status, waited);
                }
            } else if status == 101 || socket.reader.is_ending != 0 {
                socket.dialogue.protocol = protocol::OPAQUE;
            }
            socket.dialogue.answers = socket.dialogue.answers.wrapping_add(1);
            socket.dialogue.has_answered = 1;
        }
    }
}

#[inline(always)]
fn note_request(payload: &Payload<'_>, socket: &mut TrackedSocket) {
    let Some(start) = payload.ctx.read_bytes::<4>(payload.segment.offset) else { return };
    if !payload.is_in_order || !is_method(start) {
        return;
    }
    // A request at the start of a turn resets the count. Two responses in one segment would otherwise leave one request
    // open forever.
    let before = if payload.begins_turn { socket.dialogue.answers } else { socket.dialogue.requests };
    socket.dialogue.requests = before.wrapping_add(1);
    socket.reader.asked_at = payload.now;
    socket.reader.is_ending = u8::from(start == *b"CONN");
}

/// Returns the status at the start of the payload, or 0 if no status line begins there.
#[expect(clippy::many_single_char_names, reason = "each name is one byte of the status line")]
#[inline(always)]
fn read_status(payload: &Payload<'_>) -> u16 {
    let Some([a, b, c, d, e, f, g, _, space, x, y, z]) = payload.ctx.read_bytes::<12>(payload.segment.offset) else {
        return 0;
    };
    let [x, y, z] = [x, y, z].map(|digit| u16::from(digit.wrapping_sub(b'0')));
    let is_status = u64::from_le_bytes([a, b, c, d, e, f, g, 0]) == HTTP1_PREFIX && space == b' ';
    if is_status && x < 10 && y < 10 && z < 10 { x * 100 + y * 10 + z } else { 0 }
}

/// Reads a part of a status line that is spread over several segments. Returns `None` until the line is complete.
#[inline(always)]
fn read_split_status(payload: &Payload<'_>, socket: &mut TrackedSocket) -> Option<u16> {
    let seen = u32::from(socket.reader.status_length);
    let length = payload.segment.length;
    let byte_at = |position: u32| {
        let at = position.checked_sub(seen).filter(|at| *at < length)?;
        payload.ctx.read_bytes::<1>(payload.segment.offset + at).map(|[byte]| byte)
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

const PREFACE_LENGTH: u32 = 24;
const FRAME_HEADER: u32 = 9;
/// The largest number of frames that are read in one segment. The verifier checks the loop once for each.
const MAX_FRAMES: u32 = 16;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;

/// The start of each recent HTTP/2 stream, by a hash of its socket and number. An entry has the rest of the hash in its
/// upper half, and the start time in its lower half, which becomes 0 when the stream ends. A newer stream can take the
/// place of an older one, whose age is then unknown.
#[map]
static STREAMS: Array<u64> = Array::with_max_entries(STREAM_SLOTS, 0);
const STREAM_SLOTS: u32 = 1 << 16;

#[derive(Clone, Copy)]
struct Frame {
    length: u32,
    kind: u8,
    flags: u8,
    stream: u32,
}

#[inline(always)]
pub fn follow_http2(payload: &Payload<'_>, socket: &mut TrackedSocket) {
    let index = (payload.direction & 1) as usize;
    let is_from_client = payload.is_from_client(&socket.dialogue);
    let mut at = socket.reader.next_frame[index].wrapping_sub(payload.segment.sequence);
    if socket.reader.has_lost_frames[index] != 0 || !payload.is_first && (at as i32) < 0 {
        // Most segments begin with a frame, so try the start of this one.
        socket.reader.has_lost_frames[index] = 1;
        at = 0;
    } else if payload.is_first {
        at = if is_from_client { PREFACE_LENGTH } else { 0 };
    }
    for _ in 0..MAX_FRAMES {
        if at >= payload.segment.length {
            break;
        }
        let Some(frame) = read_frame(payload, socket, at, index) else { break };
        socket.reader.has_lost_frames[index] = 0;
        if payload.is_from_client(&socket.dialogue) {
            note_client_frame(payload, socket, frame);
        } else {
            note_server_frame(payload, socket, frame, at);
        }
        at += FRAME_HEADER + frame.length;
    }
    socket.reader.next_frame[index] = payload.segment.sequence.wrapping_add(at);
    if at < payload.segment.length {
        // The unread frames may end any stream, so none counts as open any more.
        socket.reader.has_lost_frames[index] = 1;
        if payload.is_from_client(&socket.dialogue) {
            socket.dialogue.requests = socket.dialogue.answers;
        } else {
            socket.dialogue.answers = socket.dialogue.requests;
        }
    }
}

/// Reads a frame header. If the frames' boundaries were lost, only a header that fits the connection well counts.
#[inline(always)]
fn read_frame(payload: &Payload<'_>, socket: &TrackedSocket, at: u32, index: usize) -> Option<Frame> {
    /// How far a stream's number may be from the latest known one.
    const NEAR: u32 = 4096;
    let [a, b, c, kind, flags, s0, s1, s2, s3] = payload.ctx.read_bytes(payload.segment.offset + at)?;
    let frame =
        Frame { length: u32::from_be_bytes([0, a, b, c]), kind, flags, stream: u32::from_be_bytes([s0, s1, s2, s3]) };
    if socket.reader.has_lost_frames[index] == 0 {
        return (s0 < 0x80).then_some(frame);
    }
    let last = socket.reader.last_stream;
    let is_near = last == 0 || frame.stream.wrapping_sub(last).wrapping_add(NEAR) < 2 * NEAR;
    let fits = match kind {
        DATA | HEADERS | RST_STREAM => frame.stream & 1 == 1 && is_near,
        SETTINGS | PING | GOAWAY => frame.stream == 0,
        WINDOW_UPDATE => frame.length == 4,
        _ => false,
    };
    (a == 0 && fits).then_some(frame)
}

#[inline(always)]
fn note_client_frame(payload: &Payload<'_>, socket: &mut TrackedSocket, frame: Frame) {
    if frame.kind == HEADERS && frame.stream > socket.reader.last_stream {
        socket.reader.last_stream = frame.stream;
        // After a GOAWAY, the server ignores new streams, and the client repeats them on another connection.
        if socket.reader.is_ending == 0 {
            socket.dialogue.requests = socket.dialogue.requests.wrapping_add(1);
            let (slot, tag) = stream_slot(socket.cookie, frame.stream);
            if let Some(entry) = STREAMS.get_ptr_mut(slot) {
                // SAFETY: an aligned word of a map.
                unsafe { entry.write_volatile(tag | u64::from(payload.now)) };
            }
        }
    } else if frame.kind == RST_STREAM
        && stream_age(payload, socket.cookie, frame.stream, true).is_some()
        && open_requests(&socket.dialogue) != 0
    {
        socket.dialogue.requests = socket.dialogue.requests.wrapping_sub(1);
    }
}

#[inline(always)]
fn note_server_frame(payload: &Payload<'_>, socket: &mut TrackedSocket, frame: Frame, at: u32) {
    let ends = frame.kind == RST_STREAM || frame.kind <= HEADERS && frame.flags & END_STREAM != 0;
    if !ends && frame.kind != HEADERS && frame.kind != GOAWAY {
        return;
    }
    let body = payload.segment.offset + at + FRAME_HEADER;
    let read_word = |at: u32| payload.ctx.read_bytes::<4>(at).map_or(0, u32::from_be_bytes);
    let mut ended = u16::from(ends);
    let (is_suspect, waited) = if frame.kind == GOAWAY {
        let has_error = read_word(body + 4) != 0;
        let ignored = socket.reader.last_stream.saturating_sub(read_word(body)) / 2;
        ended = if has_error { u16::MAX } else { ignored.min(0xffff) as u16 };
        socket.reader.is_ending = 1;
        (has_error, UNKNOWN_TICKS)
    } else {
        let Some(age) = stream_age(payload, socket.cookie, frame.stream, ends) else { return };
        let is_suspect = match frame.kind {
            RST_STREAM => frame.length == 4 && read_word(body) != 0,
            HEADERS => may_be_error(payload, frame, body),
            _ => false,
        };
        (is_suspect, age)
    };
    if is_suspect {
        payload.emit::<SHORT_ANSWER>(socket, at, 0, waited);
    }
    socket.dialogue.answers = socket.dialogue.answers.wrapping_add(ended.min(open_requests(&socket.dialogue)));
    socket.dialogue.has_answered = 1;
}

/// Returns whether a server's HEADERS frame may show an error. References to HPACK's dynamic table cannot be read, so a
/// frame that begins with one is skipped. The trailers of nearly all successful gRPC calls begin like that.
#[inline(always)]
fn may_be_error(payload: &Payload<'_>, frame: Frame, body: u32) -> bool {
    /// A response of gRPC that has only references and a literal date is shorter than this.
    const WITH_LITERALS: u32 = 16;
    match payload.ctx.read_bytes::<1>(body) {
        // The static entry `:status: 200`. If gRPC ends a stream with its first frame, the call has usually failed.
        Some([0x88]) => frame.flags & END_STREAM != 0 && frame.length >= WITH_LITERALS,
        // The static entries for 204, 206 and 304, and the dynamic table.
        Some([0x89..=0x8b | 0xbe..]) | None => false,
        Some(_) => true,
    }
}

/// Returns the index in `STREAMS` and the tag of a stream. The streams of one socket get consecutive slots.
#[inline(always)]
fn stream_slot(cookie: u64, stream: u32) -> (u32, u64) {
    let hash = cookie.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (((hash >> 48) as u32).wrapping_add(stream >> 1) & (STREAM_SLOTS - 1), u64::from(hash as u32 ^ stream) << 32)
}

/// Returns the age of a stream in ticks, or `None` if the stream has already ended. `ends` marks it as ended.
#[inline(always)]
fn stream_age(payload: &Payload<'_>, cookie: u64, stream: u32, ends: bool) -> Option<u32> {
    let (slot, tag) = stream_slot(cookie, stream);
    let entry = STREAMS.get_ptr_mut(slot)?;
    // SAFETY: an aligned word of a map.
    let value = unsafe { entry.read_volatile() };
    if value >> 32 != tag >> 32 {
        return Some(UNKNOWN_TICKS);
    }
    if ends {
        // SAFETY: as above.
        unsafe { entry.write_volatile(tag) };
    }
    (value as u32 != 0).then(|| ticks_since(value as u32, payload.now))
}
