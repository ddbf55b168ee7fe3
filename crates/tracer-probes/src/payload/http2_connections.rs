//! Follows the answers of each HTTP/2 connection: joins the pieces of the server's frames, and keeps HPACK's table.

use std::collections::HashMap;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tracer_common::dialogue::answer_state::{BEGUN, DRAINING, ENDED, NOTHING_MISSED, ONE_MESSAGE};
use tracer_common::dialogue::frame::{
    CONTINUATION, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PUSH_PROMISE, REFUSAL, REST, RST_STREAM,
};
use tracer_engine::socket::{Answer, AnswerError, Millis, Socket, SocketChange};
use tracer_istio::net::{Cookie, Ktime, NetNs};
use zeroize::Zeroizing;

use super::hpack::{BlockKind, DynamicTable};
use super::http2::{Frame, find_error};

/// The memory of all connections. A network namespace can use half of what the others leave.
const BUDGET: usize = 16 << 20;
/// The largest header block that is read. Envoy's default limit is 60 KiB.
const MAX_BLOCK: usize = 64 << 10;
/// How often a connection reports that it has statuses that cannot be read.
const GAP_INTERVAL: Duration = Duration::from_secs(20);
/// A longer call with one message may be a watch that has failed after its first result.
const MAX_UNARY: Millis = Millis(5000);
const REFUSED_STREAM: u32 = 7;

/// A piece of a server's frame, with the fields of `tracer_common::dialogue::AnswerBody`.
#[derive(Clone, Copy, Debug)]
pub struct FramePiece<'a> {
    pub serial: u32,
    pub start: FrameStart,
    pub frame_left: usize,
    /// The piece, and perhaps some of the next frames.
    pub bytes: &'a [u8],
}

/// What the probes knew when a frame began.
#[derive(Clone, Copy, Debug)]
pub struct FrameStart {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub state: u8,
    /// The event for this frame, if it turns out to be an error.
    pub answer: Answer,
}

#[derive(Clone, Debug, Default)]
pub struct Http2Connections {
    connections: FxHashMap<Cookie, Connection>,
    used_by_netns: HashMap<NetNs, usize>,
    used: usize,
    swept: Option<Ktime>,
}

#[derive(Clone, Debug, Default)]
struct Connection {
    netns: NetNs,
    next_serial: u32,
    table: DynamicTable,
    partial: Option<Box<PartialFrames>>,
    gap_reported: Option<Ktime>,
    last_read: Option<Ktime>,
}

/// A frame that is not complete, or a header block that goes on in a CONTINUATION frame.
#[derive(Clone, Debug)]
struct PartialFrames {
    first: FrameStart,
    /// The header block of the complete frames.
    block: Zeroizing<Vec<u8>>,
    current: FrameStart,
    payload: Zeroizing<Vec<u8>>,
}

/// What a piece shows of an answer.
enum Reading {
    Nothing,
    Error(Answer),
    Unreadable,
}

impl Http2Connections {
    /// Returns the event that this piece completes, if there is one.
    pub fn read(&mut self, at: Ktime, socket: &Socket, piece: FramePiece<'_>) -> Option<SocketChange> {
        if piece.start.kind == REFUSAL {
            return Some(SocketChange::Answered(Answer { error: Some(AnswerError::TooLarge), ..piece.start.answer }));
        }
        let netns = socket.owner.netns;
        if !self.has_room(netns) {
            self.remove_idle(at);
        }
        let has_room = self.has_room(netns);
        let (new, mut unkept) = (|| Connection { netns, next_serial: piece.serial, ..Connection::default() }, None);
        let (connection, before) = match self.connections.get_mut(&socket.cookie) {
            Some(connection) => {
                let before = connection.size();
                (connection, before)
            }
            None if has_room => (self.connections.entry(socket.cookie).or_insert_with(new), 0),
            None => (unkept.insert(new()), size_of::<Connection>()),
        };
        connection.last_read = Some(at);
        let mut reading = connection.read(piece);
        if !has_room && connection.size() > before {
            let has_lost_block = connection.partial.take().is_some();
            connection.table.forget();
            reading = if has_lost_block { Reading::Unreadable } else { reading };
        }
        let change = match reading {
            Reading::Error(answer) => Some(SocketChange::Answered(answer)),
            Reading::Unreadable if connection.gap_reported.is_none_or(|last| at.since(last) >= GAP_INTERVAL) => {
                connection.gap_reported = Some(at);
                Some(SocketChange::StatusUnknown)
            }
            Reading::Unreadable | Reading::Nothing => None,
        };
        let (netns, after) = (connection.netns, connection.size());
        self.account(netns, before, after);
        change
    }

    /// Takes whole trailers in place of `read` if they are the next piece and a known success, as those of most calls are.
    pub fn take_success(&mut self, at: Ktime, cookie: Cookie, serial: u32, trailers: &[u8]) -> bool {
        let Some(own) = self.connections.get_mut(&cookie) else { return false };
        let is_success = own.next_serial == serial && own.partial.is_none() && own.table.is_known_success(trailers);
        if is_success {
            (own.next_serial, own.last_read) = (serial.wrapping_add(1), Some(at));
        }
        is_success
    }

    pub fn close(&mut self, cookie: Cookie) {
        if !self.connections.is_empty()
            && let Some(connection) = self.connections.remove(&cookie)
        {
            self.account(connection.netns, connection.size(), 0);
        }
    }

    fn has_room(&self, netns: NetNs) -> bool {
        self.used < BUDGET / 2 || self.used_by_netns.get(&netns).copied().unwrap_or(0) + self.used < BUDGET
    }

    /// Removes the connections whose close may have been lost. One that is still open then has an unknown table.
    fn remove_idle(&mut self, now: Ktime) {
        let is_past = |at: Option<Ktime>, age: Duration| at.is_none_or(|at| now.since(at) >= age);
        if is_past(self.swept, Duration::from_mins(1)) {
            self.swept = Some(now);
            let idle = self.connections.iter().filter(|(_, own)| is_past(own.last_read, Duration::from_hours(1)));
            for cookie in idle.map(|(cookie, _)| *cookie).collect::<Vec<_>>() {
                self.close(cookie);
            }
        }
    }

    fn account(&mut self, netns: NetNs, before: usize, after: usize) {
        if before == after {
            return;
        }
        self.used = self.used + after - before;
        let own = self.used_by_netns.entry(netns).or_default();
        *own = *own + after - before;
        if *own == 0 {
            self.used_by_netns.remove(&netns);
        }
    }
}

impl Connection {
    fn size(&self) -> usize {
        let of_partial = |partial: &PartialFrames| {
            size_of::<PartialFrames>() + partial.block.capacity() + partial.payload.capacity()
        };
        size_of::<Self>() + self.table.heap_bytes() + self.partial.as_deref().map_or(0, of_partial)
    }

    fn read(&mut self, piece: FramePiece<'_>) -> Reading {
        let is_continued = matches!(piece.start.kind, REST | CONTINUATION);
        let (has_skipped, is_filled) = (piece.serial != self.next_serial, piece.start.state & NOTHING_MISSED != 0);
        let has_missed = has_skipped && !is_filled || !is_continued && self.partial.is_some();
        self.next_serial = piece.serial.wrapping_add(1);
        if has_missed {
            self.partial = None;
            self.table.note_miss();
        } else if is_filled && !has_skipped {
            self.table.cancel_miss();
        }
        match self.join(piece, is_continued) {
            // A server also resets a stream without an error after its trailers, which may be among the missed frames.
            Reading::Nothing
            | Reading::Error(Answer { error: Some(AnswerError::StreamCut(0) | AnswerError::StreamReset(0)), .. })
                if has_missed =>
            {
                Reading::Unreadable
            }
            reading => reading,
        }
    }

    fn join(&mut self, piece: FramePiece<'_>, is_continued: bool) -> Reading {
        let (bytes, rest) = piece.bytes.split_at(piece.frame_left.min(piece.bytes.len()));
        // Almost all blocks come in one piece, and need no buffers, which take time to clear even if they are empty.
        let is_whole = piece.start.kind == HEADERS && piece.start.flags & END_HEADERS != 0 && self.partial.is_none();
        if is_whole
            && piece.frame_left <= bytes.len().min(MAX_BLOCK)
            && let Some(block) = piece.start.frame(bytes).header_block()
        {
            return self.read_block(block, piece.start, rest);
        }
        let mut frames = match self.partial.take() {
            Some(partial) => *partial,
            // The start was missed, so the table is forgotten already.
            None if is_continued => return Reading::Nothing,
            None => PartialFrames {
                first: piece.start,
                block: Zeroizing::default(),
                current: piece.start,
                payload: Zeroizing::default(),
            },
        };
        if piece.start.kind == CONTINUATION {
            frames.current = piece.start;
        }
        if frames.block.len() + frames.payload.len() + piece.frame_left > MAX_BLOCK {
            self.table.note_miss();
            return Reading::Unreadable;
        }
        if bytes.len() < piece.frame_left {
            append(&mut frames.payload, bytes);
            self.partial = Some(Box::new(frames));
            return Reading::Nothing;
        }
        let mut earlier = std::mem::take(&mut frames.payload);
        let payload = if earlier.is_empty() { bytes } else { append(&mut earlier, bytes) };
        let (first, current) = (frames.first, frames.current.frame(payload));
        if !matches!(first.kind, HEADERS | PUSH_PROMISE) {
            return first.reading(first.find_reset(payload));
        }
        let Some(part) = current.header_block() else {
            self.table.forget();
            return Reading::Unreadable;
        };
        if current.flags & END_HEADERS == 0 {
            append(&mut frames.block, part);
            self.partial = Some(Box::new(frames));
            return Reading::Nothing;
        }
        let block = if frames.block.is_empty() { part } else { append(&mut frames.block, part) };
        self.read_block(block, first, rest)
    }

    fn read_block(&mut self, block: &[u8], first: FrameStart, rest: &[u8]) -> Reading {
        let is_last = first.flags & END_STREAM != 0;
        let kind = match (is_last, first.state & BEGUN != 0) {
            (false, _) => BlockKind::Head,
            (true, false) => BlockKind::Whole,
            (true, true) => BlockKind::Trailers,
        };
        let mut head = self.table.read(block, kind);
        if is_last && head.grpc_status.is_none() {
            head.grpc_status = head.unnamed_status.find(first.state & BEGUN != 0);
        }
        if first.kind == PUSH_PROMISE || first.state & ENDED != 0 {
            return Reading::Nothing;
        }
        if first.looks_unary() && self.table.is_former_error(&head) {
            return Reading::Unreadable;
        }
        let error = find_error(&head, &first.frame(&[]), rest);
        let lacks_status =
            if is_last { head.grpc_status.is_none() } else { head.status.is_none() && first.state & BEGUN == 0 };
        if error.is_some() || !head.has_unknown || !lacks_status {
            first.reading(error)
        } else if is_last && self.table.shows_success(&head, first.looks_unary()) {
            Reading::Nothing
        } else if is_last && let Some(form) = self.table.find_reply_form(&head) {
            first.reading(Some(AnswerError::UnreadReply(form)))
        } else {
            Reading::Unreadable
        }
    }
}

/// Appends bytes that can hold a secret, and returns all. A vector that grows by itself would leave a copy behind.
fn append<'b>(buffer: &'b mut Zeroizing<Vec<u8>>, bytes: &[u8]) -> &'b [u8] {
    let needed = buffer.len() + bytes.len();
    if needed > buffer.capacity() {
        let old = std::mem::replace(buffer, Zeroizing::new(Vec::with_capacity(needed.max(2 * buffer.len()))));
        buffer.extend_from_slice(&old);
    }
    buffer.extend_from_slice(bytes);
    buffer
}

impl FrameStart {
    fn looks_unary(&self) -> bool {
        self.state & ONE_MESSAGE != 0 && self.answer.waited.is_some_and(|waited| waited <= MAX_UNARY)
    }

    fn frame<'a>(&self, payload: &'a [u8]) -> Frame<'a> {
        Frame { kind: self.kind, flags: self.flags, stream: self.stream, length: payload.len(), payload }
    }

    fn reading(&self, error: Option<AnswerError>) -> Reading {
        if error.is_some() { Reading::Error(Answer { error, ..self.answer }) } else { Reading::Nothing }
    }

    /// A stream that is reset before its end has failed, whatever the code: Envoy up to 1.36 sends `NO_ERROR`. Only a
    /// stream that is refused after a GOAWAY has not, because the client repeats it on another connection.
    fn find_reset(&self, payload: &[u8]) -> Option<AnswerError> {
        let code_at = |at: usize| payload.get(at..)?.first_chunk().copied().map(u32::from_be_bytes);
        match self.kind {
            GOAWAY => code_at(4).filter(|code| *code != 0).map(AnswerError::GoAway),
            RST_STREAM if self.state & ENDED != 0 || payload.len() != 4 => None,
            RST_STREAM if self.state & BEGUN != 0 => code_at(0).map(AnswerError::StreamCut),
            RST_STREAM => code_at(0)
                .filter(|code| *code != REFUSED_STREAM || self.state & DRAINING == 0)
                .map(AnswerError::StreamReset),
            _ => None,
        }
    }
}

#[cfg(test)]
mod real_blocks;

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_engine::socket::{Direction, SocketOwner};
    use tracer_istio::net::Endpoint;

    const INTERNAL: &[u8] = b"\x40\x0bgrpc-status\x0213";
    const FAILED: Option<AnswerError> = Some(AnswerError::Trailers { grpc_status: 13 });

    fn socket(netns: u32, cookie: u64) -> Socket {
        let address = Endpoint::new([10, 0, 0, 1].into(), 80);
        let owner = SocketOwner { netns: NetNs(netns), ..SocketOwner::default() };
        Socket { cookie: Cookie(cookie), local: address, remote: address, owner }
    }

    pub(super) fn trailers(serial: u32, bytes: &[u8]) -> FramePiece<'_> {
        let answer =
            Answer { direction: Direction::Received, error: None, waited: None, open_requests: 1, is_first: false };
        let start = FrameStart { kind: HEADERS, flags: END_HEADERS | END_STREAM, stream: 1, state: BEGUN, answer };
        FramePiece { serial, start, frame_left: bytes.len(), bytes }
    }

    fn error_of(change: Option<&SocketChange>) -> Option<AnswerError> {
        if let Some(SocketChange::Answered(answer)) = change { answer.error } else { None }
    }

    #[test]
    fn a_block_that_is_missed_or_broken_makes_the_table_unknown() {
        let oversized = FramePiece { frame_left: MAX_BLOCK + 1, ..trailers(1, b"") };
        let cut = FramePiece { frame_left: 9, ..trailers(1, b"\x88") };
        let invalid = [&b"\x80"[..], b"\x40\x7f\xff\xff\xff\xff\xff", b"\x40\x05a"].map(|block| trailers(1, block));
        for between in [None, Some(oversized), Some(cut)].into_iter().chain(invalid.map(Some)) {
            let (mut all, socket) = (Http2Connections::default(), socket(1, 1));
            assert_eq!(error_of(all.read(Ktime(0), &socket, trailers(0, INTERNAL)).as_ref()), FAILED);
            let pieces = between.into_iter().chain([trailers(2, b"\xbe"), trailers(3, b"\xbe")]);
            let changes: Vec<_> = pieces.filter_map(|piece| all.read(Ktime(0), &socket, piece)).collect();
            assert_eq!(changes, [SocketChange::StatusUnknown], "{between:?}");
        }
    }

    #[test]
    fn a_reset_without_an_error_is_a_gap_after_missed_frames() {
        for (serial, code, expected) in [(1, 0, Some(0)), (2, 0, None), (2, 8, Some(8))] {
            let (mut all, socket, payload) = (Http2Connections::default(), socket(1, 1), [0, 0, 0, code]);
            all.read(Ktime(0), &socket, trailers(0, INTERNAL));
            let mut reset = trailers(serial, &payload);
            (reset.start.kind, reset.start.flags) = (RST_STREAM, 0);
            let change = all.read(Ktime(0), &socket, reset);
            assert_eq!(error_of(change.as_ref()), expected.map(AnswerError::StreamCut));
            assert_eq!(change == Some(SocketChange::StatusUnknown), expected.is_none());
        }
    }

    #[test]
    fn only_a_known_success_in_its_turn_is_taken_without_reading() {
        let (mut all, socket) = (Http2Connections::default(), socket(1, 1));
        assert!(!all.take_success(Ktime(0), socket.cookie, 0, b"\xbe"));
        // From the newest entry on, the table has a success, an empty message, another field, a message and an error.
        let fields = [INTERNAL, b"\x40\x0cgrpc-message\x02no\x40\x01a\x00\x7f\x00\x00\x7f\x02\x010"].concat();
        all.read(Ktime(0), &socket, trailers(0, &fields));
        let take = |serial, block: &[u8]| all.clone().take_success(Ktime(0), socket.cookie, serial, block);
        assert!(take(1, b"\xbe") && take(1, b"\xc0\xbe\xbf") && !take(2, b"\xbe"));
        for block in [&b""[..], b"\xbf", b"\xc2", b"\xc2\xbe", b"\xbe\xc1", b"\xbe\xc3", b"\x8e\xbe", b"\xbe\x7e\x012"]
        {
            assert!(!take(1, block), "{block:x?}");
        }
        assert!(all.take_success(Ktime(0), socket.cookie, 1, b"\xbe"));
        assert_eq!(error_of(all.read(Ktime(0), &socket, trailers(2, b"\xc2")).as_ref()), FAILED);
    }

    #[test]
    fn a_status_with_a_huffman_error_is_a_gap_and_keeps_the_table() {
        let (mut all, socket) = (Http2Connections::default(), socket(1, 1));
        all.read(Ktime(0), &socket, trailers(0, INTERNAL));
        let broken = all.read(Ktime(0), &socket, trailers(1, b"\x7e\x84\xff\xff\xff\xff"));
        assert_eq!(broken, Some(SocketChange::StatusUnknown));
        assert_eq!(error_of(all.read(Ktime(0), &socket, trailers(2, b"\xbf")).as_ref()), FAILED);
    }

    #[test]
    fn the_serial_wraps_the_table_fills_and_the_gap_repeats() {
        let (mut all, socket) = (Http2Connections::default(), socket(1, 1));
        all.read(Ktime(0), &socket, trailers(u32::MAX, &[INTERNAL, &b"\x40\x01a\x00".repeat(127)].concat()));
        assert_eq!(error_of(all.read(Ktime(0), &socket, trailers(0, b"\xff\x3e")).as_ref()), FAILED);
        all.read(Ktime(0), &socket, trailers(1, b"\x7e\x00"));
        let gaps = [(2, 0), (3, 19), (4, 20)].map(|(serial, second)| {
            all.read(Ktime(0) + Duration::from_secs(second), &socket, trailers(serial, b"\xff\x3f"))
        });
        assert_eq!(gaps, [Some(SocketChange::StatusUnknown), None, Some(SocketChange::StatusUnknown)]);
    }

    #[test]
    fn one_namespace_leaves_room_for_the_others() {
        let mut all = Http2Connections::default();
        let bytes = vec![0; 30_000];
        for cookie in 0..2000 {
            all.read(Ktime(0), &socket(1, cookie), FramePiece { frame_left: 60_000, ..trailers(0, &bytes) });
        }
        assert!(all.used < BUDGET / 2 + MAX_BLOCK, "{}", all.used);
        let other = socket(2, 5000);
        all.read(Ktime(0), &other, trailers(0, INTERNAL));
        assert_eq!(error_of(all.read(Ktime(0), &other, trailers(1, b"\xbe")).as_ref()), FAILED);
        (0..2000).chain([5000]).for_each(|cookie| all.close(Cookie(cookie)));
        assert_eq!((all.used, all.used_by_netns.len()), (0, 0));
    }

    #[test]
    fn connections_whose_close_was_lost_give_up_their_room() {
        let (mut all, bytes) = (Http2Connections::default(), vec![0; 30_000]);
        for cookie in 0..2000 {
            all.read(Ktime(0), &socket(1, cookie), FramePiece { frame_left: 60_000, ..trailers(0, &bytes) });
        }
        all.read(Ktime(0) + Duration::from_mins(30), &socket(2, 5000), trailers(0, INTERNAL));
        all.read(Ktime(0) + Duration::from_hours(1), &socket(1, 5001), trailers(0, INTERNAL));
        assert_eq!((all.connections.len(), all.used_by_netns.len()), (2, 2));
    }

    /// Returns the error of the last block, or `Err` for a gap. A block with the status 200 is a whole answer.
    fn read_last(blocks: &[&[u8]]) -> Result<Option<AnswerError>, ()> {
        let mut connection = Connection::default();
        let mut result = Err(());
        for (serial, block) in (0..).zip(blocks) {
            let mut piece = trailers(serial, block);
            piece.start.state = if block[0] == 0x88 { 0 } else { BEGUN };
            result = match connection.read(piece) {
                Reading::Nothing => Ok(None),
                Reading::Error(answer) => Ok(answer.error),
                Reading::Unreadable => Err(()),
            };
        }
        result
    }

    #[test]
    fn finds_a_status_whose_name_is_older_than_the_daemon() {
        type Row<'a> = (&'a str, &'a [&'a [u8]], Result<u8, ()>);
        let rows: &[Row<'_>] = &[
            ("the only field of trailers", &[b"\x7e\x0213"], Ok(13)),
            ("a reference to that field", &[b"\x7e\x0213", b"\xbe"], Ok(13)),
            ("a success", &[b"\x7e\x010"], Ok(0)),
            ("trailers with a message", &[b"\x7f\x00\x012\x7f\x00\x03bad"], Ok(2)),
            ("before a named message", &[b"\x88\xc5\x7e\x017\x40\x0cgrpc-message\x02no\xc9"], Ok(7)),
            ("before a phrase", &[b"\x88\xc5\x7e\x0216\x7f\x05\x0eJwt is expired\xc9"], Ok(16)),
            ("any number and a text", &[b"\x88\xc5\x7e\x0214\x7f\x05\x03bad"], Err(())),
            ("a trailer behind an old status", &[b"\xbf\xbe", b"\x88\xc5\xc4\x7e\x012"], Err(())),
            ("a name of earlier trailers", &[b"\xbe", b"\x88\xc5\x7e\x0214\x7f\x05\x012\xc9"], Ok(14)),
            ("an unknown value", &[b"\xbe"], Err(())),
            ("a number beside an unknown value", &[b"\xbe\x7f\x05\x012"], Err(())),
            ("a number that is no status", &[b"\x7e\x0217"], Err(())),
            ("Envoy's service time", &[b"\xbe", b"\x88\xc5\x7f\x05\x012\x7f\x07\x02id\xc9"], Err(())),
            ("a number beside a known success", &[b"\x7e\x012\x40\x0bgrpc-status\x010"], Ok(0)),
        ];
        for (case, blocks, expected) in rows {
            let status = read_last(blocks).map(|error| match error {
                Some(AnswerError::Trailers { grpc_status }) => grpc_status,
                Some(AnswerError::Response { grpc_status, .. }) => grpc_status.expect("a status"),
                _ => 0,
            });
            assert_eq!(status, *expected, "{case}");
        }
    }

    #[test]
    fn a_message_that_is_too_large_is_an_error_unlike_a_quota() {
        for (message, expected) in [
            ("grpc: received message larger than max (5242885 vs. 4194304)", 500),
            ("gRPC message exceeds maximum size 4194304: 5242885", 500),
            ("grpc: received message after decompression larger than max 4194304", 500),
            ("Received%20message%20larger%20than%20max%20(5242885%20vs%204194304)", 500),
            ("Received%20message%20that%20decompresses%20to%20a%20size%20larger%20than%204194304", 500),
            ("Received message exceeds the maximum configured message size.", 500),
            ("rate%20larger%20than%20maximum", 400),
            ("quota exceeded", 400),
            ("rate larger than maximum of your plan", 400),
        ] {
            let start = b"\x88\x40\x0bgrpc-status\x018\x40\x0cgrpc-message";
            let block = [start, &[message.len() as u8][..], message.as_bytes()].concat();
            let error = read_last(&[&block, b"\x88\xbf\xbe"]);
            assert!(
                matches!(error, Ok(Some(AnswerError::Response { head, .. })) if head.status == expected),
                "{error:?}"
            );
        }
    }
}
