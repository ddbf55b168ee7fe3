//! Follows a connection after its first bytes: who spoke when, who closed first, and whether payload missed a closing
//! peer. This runs for every packet with payload, so it reads payload only where a protocol or a message can begin.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::generated::bpf_jiffies64;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::{Dialogue, crossing, protocol};
use tracer_common::direction::{RECEIVED, SENT};

use crate::answers::{Payload, ticks_since, to_ticks};
use crate::live_sockets::{TrackedSocket, argument};
use crate::packet::{PayloadSpan, RawPacket, TcpSegment, is_method, read_words, starts_http2};
use crate::ring::{self, SharedWord};
use crate::{http1, http2, late_http2, missed_frames, older, tls, waits};

/// The largest distance of `turn_start` from the latest segment, so that sequence numbers can be compared with it. It is
/// TCP's largest window, so a process has read all that is further back.
const MAX_TURN: u32 = 1 << 30;

/// The last reading of the clock: the time in ticks in the upper half, and its jiffy in the lower half.
static CLOCK: SharedWord = SharedWord::new(0);

/// Returns the time in ticks, never 0. It lags by up to one jiffy, because the clock is read once per jiffy. Even the
/// kernel's coarse clock needs a call for each packet, whereas the verifier replaces `bpf_jiffies64` by a load.
#[inline(always)]
fn coarse_ticks() -> u32 {
    // SAFETY: a helper without arguments.
    let (jiffy, last) = (unsafe { bpf_jiffies64() } as u32, CLOCK.read());
    if last as u32 == jiffy && last != 0 {
        return (last >> 32) as u32;
    }
    let now = to_ticks(ring::now());
    CLOCK.write(u64::from(now) << 32 | u64::from(jiffy));
    now
}

/// Notes a segment with payload.
#[inline(always)]
pub fn follow_payload(ctx: &SkBuffContext, socket: &mut TrackedSocket, segment: TcpSegment, direction: u32) {
    let index = (direction & 1) as usize;
    let end = segment.sequence.wrapping_add(segment.length);
    let expected = socket.reader.expected[index];
    let is_first = socket.dialogue.first_turns[index] == 0;
    if !is_first && end.wrapping_sub(expected) as i32 <= 0 {
        if direction == RECEIVED {
            socket.dialogue.repeats = socket.dialogue.repeats.saturating_add(1);
        }
        if socket.dialogue.protocol == protocol::HTTP2 && socket.dialogue.client != direction as u8 + 1 {
            missed_frames::fill_hole(ctx.raw(), socket, segment.sequence, segment.offset, segment.length);
        }
        return;
    }
    let new_bytes = if is_first { segment.length } else { end.wrapping_sub(expected) };
    let Some(begins_turn) = note_payload(ctx, socket, segment.payload(), direction, (new_bytes, is_first)) else {
        return;
    };
    if socket.dialogue.protocol == protocol::UNKNOWN {
        if begins_turn && socket.dialogue.has_answered == 0 {
            detect_protocol(ctx, socket, segment, direction);
        }
        if socket.dialogue.protocol == protocol::UNKNOWN {
            late_http2::detect_late_http2(ctx.raw(), socket, segment.sequence, segment.offset, segment.length);
        }
        if socket.opened == 0 && socket.dialogue.protocol != protocol::UNKNOWN {
            older::report_older(socket);
        } else if socket.opened == 0 && begins_turn {
            older::detect_websocket(ctx.raw(), socket, segment.offset, segment.length);
        }
    }
    if socket.dialogue.protocol >= protocol::HTTP1 {
        let is_in_order = is_first || segment.sequence == expected;
        let flags = u32::from(is_in_order) * IN_ORDER + u32::from(is_first) * FIRST;
        call_http(ctx, socket, segment.payload(), direction, flags + u32::from(begins_turn) * BEGINS_TURN);
    }
}

/// Same as `follow_payload`, for a segment that is in order and not the first one, and whose protocol is known.
#[inline(always)]
pub fn follow_next_payload(ctx: &SkBuffContext, socket: &mut TrackedSocket, segment: PayloadSpan, direction: u32) {
    let Some(begins_turn) = note_payload(ctx, socket, segment, direction, (segment.length, false)) else { return };
    let (protocol, now) = (socket.dialogue.protocol, socket.dialogue.spoke_at);
    let mut payload = Payload { ctx: SkBuffContext::from_raw(ctx.raw()), socket, segment, direction, now, begins_turn };
    if protocol > protocol::HTTP1 || protocol == protocol::HTTP1 && !http1::follow_usual(&mut payload, true) {
        call_http(
            ctx,
            payload.socket,
            segment,
            direction,
            IS_UNUSUAL + IN_ORDER + u32::from(begins_turn) * BEGINS_TURN,
        );
    }
}

/// Notes new payload, and returns whether it begins a turn. Returns `None` if it is no part of a turn.
#[inline(always)]
fn note_payload(
    ctx: &SkBuffContext,
    socket: &mut TrackedSocket,
    segment: PayloadSpan,
    direction: u32,
    (new_bytes, is_first): (u32, bool),
) -> Option<bool> {
    let index = (direction & 1) as usize;
    socket.reader.expected[index] = segment.sequence.wrapping_add(segment.length);
    socket.reader.bytes[index] += u64::from(new_bytes);
    if socket.dialogue.protocol == protocol::TLS && !is_first && is_tls_alert(segment.length) {
        return None;
    }
    let begins_turn = note_turn(&mut socket.dialogue, segment.length, direction, coarse_ticks());
    if begins_turn {
        socket.reader.turn_start = segment.sequence;
    } else if segment.sequence.wrapping_sub(socket.reader.turn_start) as i32 > MAX_TURN as i32 {
        socket.reader.turn_start = segment.sequence.wrapping_sub(MAX_TURN);
    }
    if socket.dialogue.protocol == protocol::TLS && tls::may_be_second_hello(&socket.dialogue, segment.length) {
        tls::join_tls_hellos(ctx.raw(), socket, segment.offset);
    }
    Some(begins_turn)
}

#[inline(always)]
fn call_http(ctx: &SkBuffContext, socket: &mut TrackedSocket, segment: PayloadSpan, direction: u32, flags: u32) {
    let place = u64::from(segment.offset) << 32 | u64::from(segment.length);
    let follow = if direction == SENT { follow_sent_http } else { follow_received_http };
    follow(ctx.raw(), socket, segment.sequence, place, flags);
}

const BEGINS_TURN: u32 = 1;
const IN_ORDER: u32 = 2;
const FIRST: u32 = 4;
/// `http1::follow_usual` has had the segment already.
const IS_UNUSUAL: u32 = 8;

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn follow_sent_http(
    packet: *mut __sk_buff,
    socket: *mut TrackedSocket,
    sequence: u32,
    place: u64,
    flags: u32,
) -> u32 {
    argument(socket)
        .map_or(0, |socket| follow_http(SkBuffContext::from_raw(packet), socket, (sequence, place, flags), SENT))
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn follow_received_http(
    packet: *mut __sk_buff,
    socket: *mut TrackedSocket,
    sequence: u32,
    place: u64,
    flags: u32,
) -> u32 {
    argument(socket)
        .map_or(0, |socket| follow_http(SkBuffContext::from_raw(packet), socket, (sequence, place, flags), RECEIVED))
}

/// `place` has the payload's offset in its upper half, and its length in the lower one.
#[inline(always)]
fn follow_http(
    ctx: SkBuffContext,
    socket: &mut TrackedSocket,
    (sequence, place, flags): (u32, u64, u32),
    direction: u32,
) -> u32 {
    let segment = PayloadSpan { sequence, offset: (place >> 32) as u32, length: place as u32 };
    let (now, protocol) = (socket.dialogue.spoke_at, socket.dialogue.protocol);
    let mut payload = Payload { ctx, socket, segment, direction, now, begins_turn: flags & BEGINS_TURN != 0 };
    if protocol == protocol::HTTP1
        && (flags & IS_UNUSUAL != 0 || !http1::follow_usual(&mut payload, flags & IN_ORDER != 0))
    {
        http1::follow(&mut payload, flags & IN_ORDER != 0);
    }
    // After the status 101, one segment can have both protocols.
    if payload.socket.dialogue.protocol == protocol::HTTP2 {
        http2::follow(&mut payload, flags & IN_ORDER != 0, flags & FIRST != 0);
    }
    payload.socket.dialogue.answer_part.into()
}

/// Returns whether a segment has the length of one encrypted alert, in TLS 1.3 or with the usual ciphers of TLS 1.2. The
/// alert `close_notify` is neither a request nor an answer.
#[inline(always)]
fn is_tls_alert(length: u32) -> bool {
    matches!(length, 23 | 24 | 31)
}

/// Adds payload to the current turn, or begins a turn. Returns whether it began one.
#[inline(always)]
fn note_turn(dialogue: &mut Dialogue, length: u32, direction: u32, now: u32) -> bool {
    let (index, speaker) = ((direction & 1) as usize, direction as u8 + 1);
    let begins_turn = dialogue.speaker != speaker;
    if begins_turn {
        dialogue.pause = if dialogue.spoke_at == 0 { 0 } else { ticks_since(dialogue.spoke_at, now) };
        dialogue.speaker = speaker;
        dialogue.turn_at = now;
        dialogue.turn_bytes = 0;
        dialogue.turns = dialogue.turns.saturating_add(1);
    }
    dialogue.spoke_at = now;
    let add_length = |bytes: u16| (u32::from(bytes) + length.min(0xffff)).min(0xffff) as u16;
    dialogue.turn_bytes = add_length(dialogue.turn_bytes);
    if dialogue.turns <= 2 {
        dialogue.first_turns[index] = add_length(dialogue.first_turns[index]);
    }
    if direction == RECEIVED {
        dialogue.repeats = 0;
    }
    if dialogue.fin_direction != 0 && dialogue.fin_direction != speaker && dialogue.crossing == 0 {
        dialogue.crossing = crossing::AFTER_FIN;
    }
    begins_turn
}

/// Recognizes the protocol at the start of a turn. On a connection that is older than the probes, any turn can reveal
/// the protocol, and a request also shows which side is the client.
#[inline(always)]
fn detect_protocol(ctx: &SkBuffContext, socket: &mut TrackedSocket, segment: TcpSegment, direction: u32) {
    // The programs can be attached to the cgroup of an unread socket at any time.
    let is_from_start = socket.opened != 0 && !(socket.is_unread() && socket.payload_state == [0; 2]);
    let [first, second] = if segment.length >= 10 {
        read_words(ctx, segment.offset, 10).unwrap_or([0; 2])
    } else if segment.length == 9 && is_from_start {
        read_words(ctx, segment.offset, 9).filter(|words| starts_http2(*words)).unwrap_or([0; 2])
    } else {
        [0; 2]
    };
    let is_http2_start = is_from_start && starts_http2([first, second]);
    let found = match first.to_le_bytes() {
        _ if is_http2_start => protocol::HTTP2,
        [0x16 | 0x17, 3, 0..=4, ..] => protocol::TLS,
        _ if is_method(first as u32) => protocol::HTTP1,
        // The request arrived before the socket existed (trap 18).
        _ if is_from_start && first as u32 == u32::from_le_bytes(*b"HTTP") => protocol::HTTP1,
        _ if is_from_start => protocol::OPAQUE,
        // The error's request is older than the probes.
        [b'H', b'T', b'T', b'P', b'/', ..]
            if (second >> 8) as u8 >= b'4' && socket.dialogue.client == 2 - direction as u8 =>
        {
            let dialogue = &mut socket.dialogue;
            (dialogue.protocol, dialogue.has_answered, dialogue.requests) = (protocol::HTTP1, 1, 1);
            return;
        }
        _ => return,
    };
    socket.dialogue.protocol = found;
    if is_from_start {
        socket.dialogue.client = 1 + if socket.from_listener == 0 { SENT } else { RECEIVED } as u8;
    } else {
        socket.dialogue.has_answered = 1;
        if found != protocol::TLS {
            socket.dialogue.client = direction as u8 + 1;
        }
    }
}

/// Notes a FIN, if it is the first one.
#[inline(always)]
pub fn follow_fin(socket: &mut TrackedSocket, segment: TcpSegment, direction: u32) {
    let dialogue = &mut socket.dialogue;
    if dialogue.fin_direction != 0 {
        return;
    }
    let now = coarse_ticks();
    dialogue.fin_direction = direction as u8 + 1;
    dialogue.fin_at = now;
    dialogue.pause_before_fin = if dialogue.spoke_at == 0 { 0 } else { ticks_since(dialogue.spoke_at, now) };
    let unacknowledged = socket.reader.expected[SENT as usize].wrapping_sub(segment.acknowledgement) as i32;
    if direction == RECEIVED && dialogue.speaker == SENT as u8 + 1 && unacknowledged > 0 {
        dialogue.crossing = crossing::UNACKNOWLEDGED;
    }
    if dialogue.client == dialogue.fin_direction {
        waits::note_client_close(socket, now);
    }
}

/// Compares the ports of a sent segment with those of the first one. The cgroup program runs after NAT, so the ports
/// change if conntrack forgets the connection (trap 24 in `docs/kernel.md`).
#[inline(always)]
pub fn follow_ports(dialogue: &mut Dialogue, segment: TcpSegment) {
    let ports = segment.ports();
    if dialogue.wire_ports == 0 {
        dialogue.wire_ports = ports;
    } else if dialogue.wire_ports != ports {
        dialogue.ports_changed = 1;
    }
}
