//! Decodes what the probes report after the first bytes: answers, stalls, and the summary of a socket's payload.

use std::mem::{offset_of, size_of};

use tracer_common::dialogue::{self as wire, AnswerBody, StallBody, TICK_SHIFT, UNKNOWN_TICKS, crossing, protocol};
use tracer_common::direction;
use tracer_engine::socket::{Answer, Crossing, Dialogue, Direction, Millis, Protocol, Stall};
use tracer_istio::net::Ktime;

use super::{DecodeError, WireBytes};
use crate::event_kind::EventKind;
use crate::payload;

pub(super) fn decode_answer(body: &WireBytes<'_>, record_length: usize) -> Result<Answer, DecodeError> {
    let raw_direction = body.u32(offset_of!(AnswerBody, direction));
    let direction = parse_direction(raw_direction).ok_or(DecodeError::Direction(raw_direction))?;
    let start = size_of::<AnswerBody>();
    let end = start.checked_add(body.u32(offset_of!(AnswerBody, length)) as usize);
    let bytes = end.and_then(|end| body.0.get(start..end));
    let bytes = bytes.ok_or(DecodeError::Body { kind: EventKind::Answer, length: record_length })?;
    Ok(Answer {
        direction,
        error: payload::parse_error(bytes, body.u16(offset_of!(AnswerBody, status))),
        waited: Some(body.u32(offset_of!(AnswerBody, waited))).filter(|ticks| *ticks != UNKNOWN_TICKS).map(millis),
        open_requests: body.u16(offset_of!(AnswerBody, open_requests)),
        is_first: body.u32(offset_of!(AnswerBody, is_first)) != 0,
    })
}

pub(super) fn decode_stall(body: &WireBytes<'_>, at: Ktime) -> Stall {
    Stall {
        lasted: millis(body.u32(offset_of!(StallBody, lasted))),
        unacknowledged: body.u32(offset_of!(StallBody, unacknowledged)),
        retransmits: body.u32(offset_of!(StallBody, retransmits)),
        heard: body.u32(offset_of!(StallBody, heard)),
        dialogue: decode_dialogue(body, offset_of!(StallBody, dialogue), at),
    }
}

/// Decodes the dialogue that begins at `start` in the body of an event of the time `at`.
pub(super) fn decode_dialogue(body: &WireBytes<'_>, start: usize, at: Ktime) -> Option<Dialogue> {
    let wire = WireBytes(body.0.get(start..)?);
    let byte = |at: usize| wire.array::<1>(at)[0];
    let direction_at = |at: usize| parse_direction(u32::from(byte(at)).checked_sub(1)?);
    let speaker = direction_at(offset_of!(wire::Dialogue, speaker))?;
    let now = (at.0 >> TICK_SHIFT) as u32;
    let fin_at = Some(wire.u32(offset_of!(wire::Dialogue, fin_at))).filter(|fin_at| *fin_at != 0);
    let end = fin_at.unwrap_or(now);
    let quiet = match fin_at {
        Some(_) => millis(wire.u32(offset_of!(wire::Dialogue, pause_before_fin))),
        None => between(wire.u32(offset_of!(wire::Dialogue, spoke_at)), now),
    };
    let (requests, answers) = (offset_of!(wire::Dialogue, requests), offset_of!(wire::Dialogue, answers));
    let first_turns = offset_of!(wire::Dialogue, first_turns);
    Some(Dialogue {
        protocol: match byte(offset_of!(wire::Dialogue, protocol)) {
            protocol::TLS => Protocol::Tls,
            protocol::HTTP1 => Protocol::Http1,
            protocol::HTTP2 => Protocol::Http2,
            _ => Protocol::Opaque,
        },
        client: direction_at(offset_of!(wire::Dialogue, client)),
        speaker,
        turns: byte(offset_of!(wire::Dialogue, turns)),
        turn_bytes: wire.u16(offset_of!(wire::Dialogue, turn_bytes)),
        first_sent: wire.u16(first_turns),
        first_received: wire.u16(first_turns + size_of::<u16>()),
        open_requests: wire.u16(requests).wrapping_sub(wire.u16(answers)).cast_signed().max(0).cast_unsigned(),
        has_answered: byte(offset_of!(wire::Dialogue, has_answered)) != 0,
        pause: millis(wire.u32(offset_of!(wire::Dialogue, pause))),
        waited: between(wire.u32(offset_of!(wire::Dialogue, turn_at)), end),
        quiet,
        since_end: between(end, now),
        crossing: match byte(offset_of!(wire::Dialogue, crossing)) {
            crossing::UNACKNOWLEDGED => Some(Crossing::Unacknowledged),
            crossing::AFTER_FIN => Some(Crossing::AfterFin),
            _ => None,
        },
        wire_port: (wire.u32(offset_of!(wire::Dialogue, wire_ports)) >> 16) as u16,
        ports_changed: byte(offset_of!(wire::Dialogue, ports_changed)) != 0,
        repeats: byte(offset_of!(wire::Dialogue, repeats)),
    })
}

fn parse_direction(raw: u32) -> Option<Direction> {
    match raw {
        direction::SENT => Some(Direction::Sent),
        direction::RECEIVED => Some(Direction::Received),
        _ => None,
    }
}

/// Converts a duration in ticks. A negative duration becomes 0: it can arise between the clocks of two CPUs.
fn millis(ticks: u32) -> Millis {
    let ticks = u64::from(ticks.cast_signed().max(0).cast_unsigned());
    Millis(((ticks << TICK_SHIFT) / 1_000_000) as u32)
}

fn between(earlier: u32, later: u32) -> Millis {
    millis(later.wrapping_sub(earlier))
}
