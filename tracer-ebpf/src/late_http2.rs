//! Recognizes HTTP/2 after the start of a connection: on a socket that is older than the probes, and after `Upgrade: h2c`.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::frame::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PADDED, PING, PRIORITY, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use tracer_common::dialogue::protocol;
use tracer_common::direction::{RECEIVED, SENT};

use crate::http2::{MESSAGE_PREFIX, PREFACE_LENGTH};
use crate::http2_frame::{FRAME_HEADER, Frame};
use crate::kernel_structs::is_accepted_at;
use crate::live_sockets::{TrackedSocket, argument};
use crate::packet::{RawPacket, read_words};

/// Sets the socket's protocol if this payload shows it, and returns the protocol.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn detect_late_http2(
    packet: *mut __sk_buff,
    socket: *mut TrackedSocket,
    sequence: u32,
    offset: u32,
    length: u32,
) -> u32 {
    let (ctx, Some(socket)) = (&SkBuffContext::from_raw(packet), argument(socket)) else { return 0 };
    let TrackedSocket { dialogue, reader, address, .. } = socket;
    if dialogue.has_answered == 0 {
        if begins_with_frames(ctx, offset, length)
            && let Some(is_accepted) = is_accepted_at(*address)
        {
            dialogue.client = 1 + if is_accepted { RECEIVED } else { SENT } as u8;
            (dialogue.protocol, dialogue.has_answered, reader.has_lost_frames) = (protocol::HTTP2, 1, [1, 1]);
        }
    } else if dialogue.speaker == dialogue.client {
        let is_preface = read_words(ctx, offset, 8).is_some_and(|[word, _]| word == u64::from_ne_bytes(*b"PRI * HT"));
        dialogue.protocol = if is_preface { protocol::HTTP2 } else { protocol::OPAQUE };
        reader.next_frame = [sequence.wrapping_add(PREFACE_LENGTH); 2];
        // The server's first frames were not followed.
        reader.has_lost_frames = if dialogue.client == SENT as u8 + 1 { [0, 1] } else { [1, 0] };
        reader.status = 0;
    } else if read_usual_frame(ctx, offset).is_some_and(|frame| frame.kind == SETTINGS) {
        let [sent, received] = reader.expected.map(|preface| preface.wrapping_add(PREFACE_LENGTH));
        reader.next_frame = if dialogue.client == SENT as u8 + 1 { [sent, sequence] } else { [sequence, received] };
        // The request with `Upgrade` becomes stream 1.
        (dialogue.protocol, dialogue.requests) = (protocol::HTTP2, dialogue.answers.wrapping_add(1));
        (reader.last_stream, reader.status) = (1, 0);
    }
    dialogue.protocol.into()
}

const _: () = assert!(SENT == 0 && RECEIVED == 1);

/// Returns whether the payload is one frame, or begins with two. Lengths and small numbers in a binary protocol such as
/// Kafka's can look like frames without flags, so one of two frames must be HEADERS or PING, or both a reset, or the
/// first a message of gRPC.
#[inline(always)]
fn begins_with_frames(ctx: &SkBuffContext, offset: u32, length: u32) -> bool {
    let is_distinct = |frame: Frame| matches!(frame.kind, HEADERS | PING);
    read_usual_frame(ctx, offset).is_some_and(|first| {
        let end = FRAME_HEADER + first.length;
        // A reset without an error follows trailers, which may have been missed.
        let is_reset = first.kind == RST_STREAM
            && first.stream & 1 == 1
            && read_words(ctx, offset + FRAME_HEADER, 4).is_some_and(|[code, _]| code as u32 != 0);
        let is_message = first.kind == DATA && is_one_message(ctx, offset + FRAME_HEADER, first.length);
        let can_be_alone = is_distinct(first) || is_message || is_reset || first.kind == WINDOW_UPDATE;
        if end == length {
            return can_be_alone;
        }
        read_usual_frame(ctx, offset + end).is_some_and(|second| match first.kind {
            DATA if is_message => true,
            DATA => second.kind == HEADERS && second.stream == first.stream && second.flags & END_STREAM != 0,
            _ => can_be_alone && (is_distinct(first) || is_distinct(second) || is_reset && second.kind == RST_STREAM),
        })
    })
}

/// Returns whether these bytes are exactly one message of gRPC that is not empty.
#[inline(always)]
fn is_one_message(ctx: &SkBuffContext, at: u32, length: u32) -> bool {
    length > MESSAGE_PREFIX
        && read_words(ctx, at, MESSAGE_PREFIX).is_some_and(|[word, _]| {
            let prefix = u64::from_be(word);
            prefix >> 56 <= 1 && (prefix >> 24) as u32 == length - MESSAGE_PREFIX
        })
}

/// Reads a frame header whose length, flags and stream fit its type.
#[inline(always)]
fn read_usual_frame(ctx: &SkBuffContext, at: u32) -> Option<Frame> {
    let [start, last] = read_words(ctx, at, FRAME_HEADER)?;
    let frame @ Frame { length, kind, flags, stream } = Frame::parse(u64::from_be(start), last as u8);
    let fits = match kind {
        DATA => stream & 1 == 1 && flags & !(END_STREAM | PADDED) == 0,
        HEADERS => stream & 1 == 1 && flags & !(END_STREAM | PADDED | PRIORITY) == END_HEADERS && length >> 16 == 0,
        RST_STREAM | WINDOW_UPDATE => length == 4 && flags == 0,
        SETTINGS => stream == 0 && flags <= 1 && length >> 8 == 0,
        PING => stream == 0 && flags <= 1 && length == 8,
        _ => false,
    };
    (fits && stream >> 31 == 0 && length >> 23 == 0).then_some(frame)
}
