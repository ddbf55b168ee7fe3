//! Decodes what the probes report after the first bytes: answers, stalls, and the summary of a socket's payload.

use std::mem::{offset_of, size_of};

use tracer_common::dialogue::{
    self as wire, AnswerBody, StallBody, TICK_SHIFT, UNKNOWN_TICKS, WaitBody, answer_part, answer_state, crossing,
    frame, protocol, reading, wait_stage,
};
use tracer_common::{OpenBody, direction};
use tracer_engine::socket::{
    Answer, Crossing, Dialogue, Direction, History, Millis, Protocol, Socket, SocketChange, Stall, Unfinished, Wait,
    WaitStage,
};
use tracer_istio::net::{Cookie, Ktime};

use super::{DecodeError, WireBytes};
use crate::event_kind::EventKind;
use crate::payload::{self, FramePiece, FrameStart, Http2Connections};

/// Returns whether the answer is the end of a healthy gRPC call, and needs no decoding.
pub(super) fn take_success(
    body: &WireBytes<'_>,
    at: Ktime,
    cookie: Cookie,
    connections: &mut Http2Connections,
) -> bool {
    let block = body.0.get(size_of::<AnswerBody>()..).unwrap_or_default();
    let length = body.u32(offset_of!(AnswerBody, frame_left));
    let state = body.u8(offset_of!(AnswerBody, state)) & (answer_state::BEGUN | answer_state::NOTHING_MISSED);
    let kind = (body.u8(offset_of!(AnswerBody, frame_kind)), body.u8(offset_of!(AnswerBody, frame_flags)), state);
    kind == (frame::HEADERS, frame::END_HEADERS | frame::END_STREAM, answer_state::BEGUN)
        && length == body.u32(offset_of!(AnswerBody, length))
        && block.get(..length as usize).is_some_and(|trailers| {
            connections.take_success(at, cookie, body.u32(offset_of!(AnswerBody, serial)), trailers)
        })
}

/// Returns the answer without its error, and its event if it needs one.
pub(super) fn decode_answer(
    body: &WireBytes<'_>,
    record_length: usize,
    (at, socket): (Ktime, &Socket),
    connections: &mut Http2Connections,
) -> Result<(Answer, Option<SocketChange>), DecodeError> {
    let raw_direction = body.u32(offset_of!(AnswerBody, direction));
    let direction = parse_direction(raw_direction).ok_or(DecodeError::Direction(raw_direction))?;
    let start = size_of::<AnswerBody>();
    let end = start.checked_add(body.u32(offset_of!(AnswerBody, length)) as usize);
    let bytes = end.and_then(|end| body.0.get(start..end));
    let bytes = bytes.ok_or(DecodeError::Body { kind: EventKind::Answer, length: record_length })?;
    let state = body.u8(offset_of!(AnswerBody, state));
    let answer = Answer {
        direction,
        error: None,
        waited: Some(body.u32(offset_of!(AnswerBody, waited))).filter(|ticks| *ticks != UNKNOWN_TICKS).map(millis),
        open_requests: body.u16(offset_of!(AnswerBody, open_requests)),
        is_first: state & answer_state::FIRST != 0,
    };
    let status = body.u16(offset_of!(AnswerBody, status));
    if status != 0 {
        let error = Some(payload::parse_error(bytes, status));
        return Ok((answer, Some(SocketChange::Answered(Answer { error, ..answer }))));
    }
    let start = FrameStart {
        kind: body.u8(offset_of!(AnswerBody, frame_kind)),
        flags: body.u8(offset_of!(AnswerBody, frame_flags)),
        stream: body.u32(offset_of!(AnswerBody, stream)),
        state,
        answer,
    };
    let (serial, frame_left) = (offset_of!(AnswerBody, serial), offset_of!(AnswerBody, frame_left));
    let piece = FramePiece { serial: body.u32(serial), start, frame_left: body.u32(frame_left) as usize, bytes };
    Ok((answer, connections.read(at, socket, piece)))
}

pub(super) fn decode_wait(body: &WireBytes<'_>, at: Ktime) -> Option<SocketChange> {
    let dialogue = decode_dialogue(body, offset_of!(WaitBody, dialogue), at)?;
    let stage = match body.u8(offset_of!(WaitBody, stage)) {
        wait_stage::WAITING => WaitStage::Waiting,
        wait_stage::STILL_WAITING => WaitStage::StillWaiting,
        wait_stage::GIVEN_UP => WaitStage::GivenUp,
        wait_stage::ANSWERED => WaitStage::Answered,
        wait_stage::UNRECOGNIZED => return dialogue.client.map(|client| SocketChange::Unrecognized { client }),
        _ => return None,
    };
    Some(SocketChange::Waited(Wait {
        stage,
        requests: body.u16(offset_of!(WaitBody, requests)),
        waited: millis(body.u32(offset_of!(WaitBody, waited))),
        is_read: match body.u8(offset_of!(WaitBody, reading)) {
            reading::READ => Some(true),
            reading::UNREAD => Some(false),
            _ => None,
        },
        dialogue,
    }))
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

pub(super) fn decode_history(body: &WireBytes<'_>) -> Option<History> {
    let [has_sent, has_received] = [0, 1].map(|index| body.u8(offset_of!(OpenBody, has_payload) + index) != 0);
    let client = parse_direction(u32::from(body.u8(offset_of!(OpenBody, client))).checked_sub(1)?)?;
    Some(History { client, protocol: parse_protocol(body.u8(offset_of!(OpenBody, protocol))), has_sent, has_received })
}

fn parse_protocol(code: u8) -> Option<Protocol> {
    match code {
        protocol::TLS => Some(Protocol::Tls),
        protocol::HTTP1 => Some(Protocol::Http1),
        protocol::HTTP2 => Some(Protocol::Http2),
        _ => None,
    }
}

/// Decodes the dialogue that begins at `start` in the body of an event of the time `at`.
pub(super) fn decode_dialogue(body: &WireBytes<'_>, start: usize, at: Ktime) -> Option<Dialogue> {
    let wire = WireBytes(body.0.get(start..)?);
    let byte = |at: usize| wire.u8(at);
    let direction_at = |at: usize| parse_direction(u32::from(byte(at)).checked_sub(1)?);
    let speaker = direction_at(offset_of!(wire::Dialogue, speaker))?;
    let now = (at.0 >> TICK_SHIFT) as u32;
    let fin_at = Some(wire.u32(offset_of!(wire::Dialogue, fin_at))).filter(|fin_at| *fin_at != 0);
    let end = fin_at.unwrap_or(now);
    let quiet = match fin_at {
        Some(_) => millis(wire.u32(offset_of!(wire::Dialogue, pause_before_fin))),
        None => millis(wire::ticks_since(wire.u32(offset_of!(wire::Dialogue, spoke_at)), now)),
    };
    let (requests, answers) = (offset_of!(wire::Dialogue, requests), offset_of!(wire::Dialogue, answers));
    let first_turns = offset_of!(wire::Dialogue, first_turns);
    Some(Dialogue {
        protocol: parse_protocol(byte(offset_of!(wire::Dialogue, protocol))).unwrap_or(Protocol::Opaque),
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
        unfinished: match byte(offset_of!(wire::Dialogue, answer_part)) {
            answer_part::LINE_START..=answer_part::LINE_REST => Some(Unfinished::Head),
            answer_part::BODY => {
                Some(Unfinished::Body(wire.u64(offset_of!(wire::Dialogue, body_left)).try_into().unwrap_or(u32::MAX)))
            }
            answer_part::CHUNK_SIZE..=answer_part::CHUNK => Some(Unfinished::Chunks),
            _ => None,
        },
    })
}

fn parse_direction(raw: u32) -> Option<Direction> {
    match raw {
        direction::SENT => Some(Direction::Sent),
        direction::RECEIVED => Some(Direction::Received),
        _ => None,
    }
}

fn millis(ticks: u32) -> Millis {
    Millis(((u64::from(ticks) << TICK_SHIFT) / 1_000_000).try_into().unwrap_or(u32::MAX))
}

/// Returns 0 if the times are in the other order, as for a turn that began long after the first FIN.
fn between(earlier: u32, later: u32) -> Millis {
    millis(later.wrapping_sub(earlier).cast_signed().max(0).cast_unsigned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_weeks_across_the_wrap_of_the_clock() {
        const DAY: u64 = 86_400_000_000_000;
        let ticks = |days: u64| ((days * DAY) >> TICK_SHIFT) as u32;
        for (start, days) in [(0, 1), (0, 30), (50, 3), (50, 45)] {
            let measured = millis(wire::ticks_since(ticks(start), ticks(start + days)));
            assert!(u64::from(measured.0).abs_diff(days * 86_400_000) <= 2, "{start} {days}: {measured:?}");
        }
        assert_eq!(millis(wire::ticks_since(0, ticks(51))), Millis(u32::MAX));
        assert_eq!([wire::ticks_since(9, 5), wire::ticks_since(3, u32::MAX)], [0, 0]);
    }
}
