//! Tests unknown tables with the blocks of grpcio 1.86 and Envoy 1.40. Dates are shortened.

use super::tests::trailers;
use super::*;

/// The flags of a block, the state of its stream, and its bytes. A block without flags is missed.
type Block = (u8, u8, &'static [u8]);
const MISSED: Block = (0, 0, b"");

const fn head(bytes: &'static [u8]) -> Block {
    (END_HEADERS, 0, bytes)
}

const fn whole(bytes: &'static [u8]) -> Block {
    (END_HEADERS | END_STREAM, 0, bytes)
}

const fn unary(bytes: &'static [u8]) -> Block {
    (END_HEADERS | END_STREAM, BEGUN | ONE_MESSAGE, bytes)
}

const fn stream(bytes: &'static [u8]) -> Block {
    (END_HEADERS | END_STREAM, BEGUN, bytes)
}

/// Compares what the last block of each row shows, after the blocks of `start`.
fn check(start: &[Block], rows: &[(&str, &[Block], &str)]) {
    for (case, blocks, expected) in rows {
        let (mut connection, mut last) = (Connection::default(), Reading::Nothing);
        for (serial, &(flags, state, bytes)) in (0..).zip(start.iter().chain(*blocks)).filter(|own| *own.1 != MISSED) {
            let mut piece = trailers(serial, bytes);
            (piece.start.flags, piece.start.state) = (flags, state);
            piece.start.answer.waited = Some(Millis(1));
            last = connection.read(piece);
        }
        let found = match last {
            Reading::Nothing => "success".to_owned(),
            Reading::Unreadable => "gap".to_owned(),
            Reading::Error(answer) => match answer.error {
                Some(AnswerError::UnreadReply(form)) => format!("{form:?}"),
                Some(
                    AnswerError::Trailers { grpc_status }
                    | AnswerError::Response { grpc_status: Some(grpc_status), .. },
                ) => grpc_status.to_string(),
                other => panic!("{other:?}"),
            },
        };
        assert_eq!(found, *expected, "{case}");
    }
}

#[test]
fn the_order_of_the_fields_shows_a_reply_of_envoy() {
    let denied = whole(b"\x88\xcf\xc2\xc1\xbe\xcb\xc3");
    check(
        &[head(b"\x88\xce\xcd\xc5\x61\x03Thu\xcb")],
        &[
            ("no connection", &[whole(b"\x88\xcf\xc5\xc0\xbe\xcb")], "Own"),
            ("no route", &[whole(b"\x88\xcf\xbf\xbe\xcb")], "Own"),
            ("a denial", &[denied, denied], "MaybeForwarded"),
            ("after another time", &[whole(b"\x88\xcf\xc2\xc1\xbe\xcb\xc6"), denied, denied], "Forwarded"),
            ("with a new time", &[whole(b"\x88\xcf\xc2\xc1\xbe\xcb\x7f\x04\x0225")], "Forwarded"),
            ("NOT_FOUND", &[whole(b"\x88\xcf\xc8\xc7\xc3\xbe\xcb")], "gap"),
            ("a time instead of a message", &[whole(b"\x88\xcf\xc8\x7f\x04\x012\xbf\xcc")], "gap"),
            (
                "an application's date",
                &[whole(b"\x88\xc8\xc7\xcf\xbe\xc3\xcb"), whole(b"\x88\xc8\xc7\xcf\xbe\xc6\xcb")],
                "MaybeForwarded",
            ),
            ("an empty HTTP answer", &[whole(b"\x88\xcf\x0f\x0d\x010\xbe\xcb")], "gap"),
        ],
    );
}

#[test]
fn one_message_shows_the_trailers_of_a_success() {
    let success = unary(b"\xca\xc9");
    check(
        &[],
        &[
            ("Envoy", &[success], "success"),
            ("grpcio", &[unary(b"\xbe\x00\x0cgrpc-message\x00")], "success"),
            ("a new trailer", &[success, unary(b"\xca\xc9\x7e\x02id"), unary(b"\xcb\xca")], "success"),
            ("an evicted status", &[success, unary(b"\x7e\x010\xca")], "success"),
            ("a stream that ends alike", &[success, stream(b"\xca\xc9")], "success"),
            ("only streams", &[stream(b"\xca\xc9")], "gap"),
            ("other entries", &[success, unary(b"\xc5\xc4")], "gap"),
            ("a text", &[unary(b"\xbe\x00\x0cgrpc-message\x07db down")], "gap"),
            ("an unnamed text", &[unary(b"\xc5\x7e\x07db down")], "gap"),
            ("a new number", &[unary(b"\x7e\x0213\xca")], "gap"),
            ("a known success", &[unary(b"\x40\x0bgrpc-status\x010"), success], "gap"),
            ("a text between old entries", &[unary(b"\xc5\x7e\x07db down\xc4")], "gap"),
            ("a zero behind an error", &[success, unary(b"\xc5\xc4\x7e\x010")], "gap"),
            ("a zero behind a success", &[success, unary(b"\xca\xc9\x7e\x010")], "success"),
            ("an unnamed success", &[unary(b"\x7e\x010"), unary(b"\xc5\xc4")], "gap"),
            ("an error came first", &[unary(b"\xc5\xc4"), success, unary(b"\xc5\xc4")], "gap"),
            ("a later text", &[unary(b"\xbe"), stream(b"\xbe\x00\x0cgrpc-message\x02no"), unary(b"\xbe")], "gap"),
            ("after a failed stream", &[success, stream(b"\xc5\xc4"), success], "success"),
            ("a broken block", &[unary(b"\xca\x80")], "gap"),
        ],
    );
}

/// Adds the content type (`c2`), another field (`c1`), and the statuses 0 (`c0`), 5 (`bf`) and 14 (`be`).
const KNOWN: [Block; 4] = [
    head(b"\x88\x40\x0ccontent-type\x10application/grpc\x40\x14grpc-accept-encoding\x04gzip"),
    unary(b"\x40\x0bgrpc-status\x010"),
    whole(b"\x88\xc0\x40\x0bgrpc-status\x015"),
    whole(b"\x88\xc1\x40\x0bgrpc-status\x0214"),
];

#[test]
fn the_content_type_shows_how_far_missed_blocks_have_moved_the_table() {
    let second_type = whole(b"\x88\x5f\x10application/grpc\x40\x0bgrpc-status\x0214");
    let after_second_type = [second_type, MISSED, whole(b"\x88\xc0\xbf")];
    let after_eviction = [&[stream(b"\x40\x01a\x00"); 60][..], &after_second_type].concat();
    let filled = (END_HEADERS | END_STREAM, BEGUN | NOTHING_MISSED, &b"\xbf"[..]);
    check(
        &KNOWN,
        &[
            ("not moved", &[MISSED, whole(b"\x88\xc2\xbe")], "14"),
            ("moved", &[MISSED, whole(b"\x88\xc3\xbf")], "14"),
            ("a missed status", &[MISSED, whole(b"\x88\xc3\xbe")], "gap"),
            ("a head", &[MISSED, head(b"\x88\xc4\xc3"), stream(b"\xc0")], "14"),
            ("an error that may have turned into a success", &[MISSED, head(b"\x88\xc4\xc3"), unary(b"\xc0")], "gap"),
            ("two misses", &[MISSED, unary(b"\x40\x01a\x00"), MISSED, whole(b"\x88\xc4\xc1")], "5"),
            ("before a head", &[MISSED, unary(b"\xbe"), unary(b"\xbe")], "gap"),
            ("an evicted content type", &[MISSED, whole(b"\x88\xbf\xbe")], "gap"),
            ("a content type that was added again", &after_eviction, "14"),
            ("two content types in use", &after_second_type, "gap"),
            ("trailers of a missed head", &[MISSED, whole(b"\xc0"), whole(b"\x88\xc2\xbe")], "14"),
            ("moved too far", &[MISSED, whole(b"\x88\xe2\xde")], "gap"),
            ("a place that varies", &[whole(b"\x88\xbe\xc2"), MISSED, whole(b"\x88\xc2\xbe")], "gap"),
            ("a repeated segment", &[MISSED, unary(b"\x40\x01a\x00"), filled], "14"),
            ("one of two", &[MISSED, unary(b"\xbe"), MISSED, unary(b"\xbe"), filled], "gap"),
        ],
    );
}

#[test]
fn a_table_that_may_have_turned_over_proves_no_success() {
    let (begin, empty, end) = (head(b"\x88\xc2\xc1"), whole(b"\x88\xc2\xc0"), stream(b"\xc0"));
    let moved = head(b"\x88\xc3\xc2");
    check(
        &KNOWN,
        &[
            ("without a miss", &[empty], "success"),
            ("no message", &[MISSED, empty, empty], "gap"),
            ("no message, after a head", &[MISSED, begin, empty], "gap"),
            ("a stream", &[MISSED, begin, end], "gap"),
            ("a text", &[MISSED, begin, unary(b"\xc0\x00\x0cgrpc-message\x02no")], "gap"),
            ("a status in the place of another field", &[MISSED, begin, stream(b"\xc1")], "gap"),
            ("an unnamed text", &[MISSED, moved, unary(b"\xc1\x7e\x07db down")], "gap"),
            ("an unnamed number", &[MISSED, moved, unary(b"\x7e\x0213\xc2")], "gap"),
            ("a newer success", &[MISSED, begin, unary(b"\x7f\x01\x010"), unary(b"\xc1")], "gap"),
            ("a new trailer", &[MISSED, moved, unary(b"\xc1\x00\x0cgrpc-message\x00\x7e\x02id")], "success"),
            ("a unary call", &[MISSED, begin, unary(b"\xc0")], "success"),
            ("a stream after a unary call", &[MISSED, begin, unary(b"\xc0"), end], "success"),
            ("a new success", &[MISSED, begin, stream(b"\x7f\x01\x010")], "success"),
            ("a new error", &[MISSED, begin, stream(b"\x7f\x01\x0213")], "13"),
            ("an old error after a gap", &[MISSED, begin, end, stream(b"\xbe")], "14"),
        ],
    );
}

#[test]
fn trailers_wait_only_for_a_head_that_can_restore_the_table() {
    let (varied, begin, success) = (head(b"\x88\xc1\xc2"), head(b"\x88\xc2\xc1"), unary(b"\xc0"));
    check(
        &KNOWN,
        &[
            ("a fixed place", &[MISSED, success, success], "gap"),
            ("a place that varies", &[varied, MISSED, begin, success], "success"),
            ("other entries", &[varied, MISSED, begin, success, unary(b"\xbe")], "gap"),
            ("a later error", &[varied, MISSED, begin, success, whole(b"\x88\xc2\xbe")], "14"),
        ],
    );
    let error = whole(b"\x88\x5f\x10application/grpc\x40\x0bgrpc-status\x0214");
    check(&[error], &[("no earlier head", &[MISSED, head(b"\x88\xc0"), unary(b"\xbe")], "success")]);
}

#[test]
fn only_a_prompt_call_shows_the_trailers_of_a_success() {
    let mut connection = Connection::default();
    for (serial, waited, is_success) in [(0, 60_000, false), (1, 20, true), (2, 60_000, true)] {
        let mut piece = trailers(serial, b"\xca\xc9");
        (piece.start.state, piece.start.answer.waited) = (BEGUN | ONE_MESSAGE, Some(Millis(waited)));
        assert_eq!(matches!(connection.read(piece), Reading::Nothing), is_success, "{serial}");
    }
}
