//! Follows a connection after its first bytes: who spoke when, who closed first, and whether payload missed a closing
//! peer. This runs for every packet with payload, so it reads payload only where a protocol or a message can begin.

use aya_ebpf::helpers::generated::bpf_jiffies64;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::{Dialogue, crossing, protocol};
use tracer_common::direction::{RECEIVED, SENT};

use crate::answers::{Payload, ticks_since, to_ticks};
use crate::live_sockets::TrackedSocket;
use crate::packet::{ReadPacket, TcpSegment, starts_http2};
use crate::ring::{self, SharedWord};
use crate::{http1, http2, waits};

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
        return;
    }
    socket.reader.expected[index] = end;
    if socket.dialogue.protocol == protocol::TLS && !is_first && is_tls_alert(segment.length) {
        return;
    }
    let now = coarse_ticks();
    let begins_turn = note_turn(&mut socket.dialogue, segment.length, direction, now);
    let is_in_order = is_first || segment.sequence == expected;
    if begins_turn {
        socket.reader.turn_start = segment.sequence;
        if socket.dialogue.protocol == protocol::UNKNOWN {
            detect_protocol(ctx, socket, segment, direction);
        }
    }
    if socket.dialogue.protocol < protocol::HTTP1 {
        return;
    }
    let flags = hide(u32::from(begins_turn) | u32::from(is_in_order) << 1 | u32::from(is_first) << 2);
    let (sequence, offset, length) = (hide(segment.sequence), hide(segment.offset), hide(segment.length));
    let (segment, now) = (TcpSegment { sequence, offset, length, ..segment }, hide(now));
    let mut payload = Payload { ctx, socket, segment, direction, now, begins_turn: flags & 1 != 0 };
    if payload.socket.dialogue.protocol == protocol::HTTP1 {
        http1::follow(&mut payload, flags & 2 != 0);
    } else {
        http2::follow(&mut payload, flags & 2 != 0, flags & 4 != 0);
    }
}

/// Always 0, which the verifier cannot know.
static ZERO: SharedWord = SharedWord::new(0);

/// Returns the same number, but the verifier forgets what it knew of it. Linux 6.1 would check the loops of HTTP again for
/// each range of each value that the paths before them have found.
#[inline(always)]
fn hide(value: u32) -> u32 {
    value ^ ZERO.read() as u32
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
    dialogue.turn_bytes = (u32::from(dialogue.turn_bytes) + length.min(0xffff)).min(0xffff) as u16;
    if dialogue.turns <= 2 {
        dialogue.first_turns[index] = dialogue.turn_bytes;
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
    let is_from_start = socket.opened != 0;
    let bytes: [u8; 10] =
        if segment.length >= 10 { ctx.read_bytes(segment.offset).unwrap_or([0; 10]) } else { [0; 10] };
    let is_http2_start = is_from_start && segment.length >= 9 && starts_http2_at(ctx, segment.offset);
    let found = match bytes {
        _ if is_http2_start => protocol::HTTP2,
        [0x16 | 0x17, 3, 0..=4, ..] => protocol::TLS,
        [a, b, c, d, ..] if http1::is_method([a, b, c, d]) => protocol::HTTP1,
        // The request arrived before the socket existed (trap 18).
        [b'H', b'T', b'T', b'P', ..] if is_from_start => protocol::HTTP1,
        // HEADERS with END_HEADERS on a client's stream, whose first field is a method or scheme of HPACK's static table.
        [0, _, _, 1, 4 | 5, _, _, _, stream, 0x82 | 0x83 | 0x86] if !is_from_start && stream & 1 == 1 => {
            protocol::HTTP2
        }
        _ if is_from_start => protocol::OPAQUE,
        _ => return,
    };
    socket.dialogue.protocol = found;
    if is_from_start {
        socket.dialogue.client = 1 + if socket.from_listener == 0 { SENT } else { RECEIVED } as u8;
    } else {
        socket.dialogue.has_answered = 1;
        socket.reader.has_lost_frames = [1, 1];
        if found != protocol::TLS {
            socket.dialogue.client = direction as u8 + 1;
        }
    }
}

#[inline(always)]
fn starts_http2_at(ctx: &SkBuffContext, offset: u32) -> bool {
    ctx.read_bytes::<9>(offset).is_some_and(|bytes| starts_http2(&bytes))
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
    let ports = u32::from(segment.source_port) << 16 | u32::from(segment.destination_port);
    if dialogue.wire_ports == 0 {
        dialogue.wire_ports = ports;
    } else if dialogue.wire_ports != ports {
        dialogue.ports_changed = 1;
    }
}
