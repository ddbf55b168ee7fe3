//! Reports what a socket shows of its past, if it was open before it got its entry.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::protocol;
use tracer_common::direction::{RECEIVED, SENT};
use tracer_common::{OpenBody, kind};

use crate::kernel_structs::tcp_state::ESTABLISHED;
use crate::kernel_structs::{is_accepted_at, read_bytes_at};
use crate::live_sockets::{TrackedSocket, argument};
use crate::packet::{RawPacket, TcpSegment, is_method, read_words};
use crate::ring::{self, EventContext};

/// Returns the value of `Dialogue::client` for the socket at `address`.
#[inline(always)]
pub fn find_client(address: u64) -> u8 {
    is_accepted_at(address).map_or(0, |is_accepted| 1 + if is_accepted { RECEIVED } else { SENT } as u8)
}

#[inline(always)]
pub fn describe(address: u64, state: i32, client: u8, protocol: u8) -> OpenBody {
    let [sent, received] = read_bytes_at(address);
    // A received FIN counts as one byte.
    OpenBody { state: state as u32, client, protocol, has_payload: [u8::from(sent != 0), u8::from(received > 1)] }
}

/// Emits the event `open`: when the socket gets its entry, and again when its payload shows the protocol.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn report_older(socket: *mut TrackedSocket) -> u32 {
    let Some(socket) = argument(socket).filter(|socket| socket.is_quiet == 0) else { return 0 };
    let body = describe(socket.address, ESTABLISHED, socket.dialogue.client, socket.dialogue.protocol);
    EventContext { at: ring::now(), cookie: socket.cookie, socket: &socket.info }.emit(kind::OPEN, body).into()
}

/// Returns whether this segment begins a turn of the client with an HTTP/1 method.
#[inline(always)]
pub fn is_request(ctx: &SkBuffContext, socket: &TrackedSocket, segment: TcpSegment, direction: u32) -> bool {
    let (dialogue, speaker) = (&socket.dialogue, direction as u8 + 1);
    matches!(dialogue.protocol, protocol::UNKNOWN | protocol::HTTP1)
        && (dialogue.client, socket.is_quiet) == (speaker, 0)
        && dialogue.speaker != speaker
        && read_words(ctx, segment.offset, 4).is_some_and(|[word, _]| is_method(word as u32))
}

/// Returns whether an older socket has carried two exchanges that show no known protocol. A single answer, such as a
/// download, belongs to a request from before the probes.
#[inline(always)]
pub fn is_unrecognized(socket: &TrackedSocket) -> bool {
    socket.opened == 0
        && socket.dialogue.protocol == protocol::UNKNOWN
        && socket.dialogue.turns >= 4
        // After the status 101, the protocol is unknown again.
        && socket.dialogue.has_answered == 0
        && (socket.websocket_turns, socket.is_quiet) == (0, 0)
}

/// Notes a segment of the client that is one WebSocket frame, begins with two, or is the start of a large one. The
/// protocol stays unknown, so that a body which looks like such frames cannot end the search for HTTP.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn detect_websocket(
    packet: *mut __sk_buff,
    socket: *mut TrackedSocket,
    offset: u32,
    length: u32,
) -> u32 {
    /// TCP's smallest usual segment.
    const FULL_SEGMENT: u32 = 536;
    /// A turn can begin within a frame. But other payload also looks like a frame once in some hundred turns.
    const TRUSTED_TURNS: u8 = 16;
    let ctx = &SkBuffContext::from_raw(packet);
    let is_client = |socket: &&mut TrackedSocket| socket.dialogue.speaker == socket.dialogue.client;
    let Some(socket) = argument(socket).filter(is_client) else { return 0 };
    let is_frame = read_masked_frame(ctx, offset).is_some_and(|size| {
        size == length || size > length && length >= FULL_SEGMENT || read_masked_frame(ctx, offset + size).is_some()
    });
    socket.websocket_turns = if is_frame { TRUSTED_TURNS } else { socket.websocket_turns.saturating_sub(1) };
    socket.websocket_turns.into()
}

/// Returns the size of the frame of a WebSocket client that begins here (RFC 6455, 5.2). Beyond 64 KiB, it is a minimum.
#[inline(always)]
fn read_masked_frame(ctx: &SkBuffContext, at: u32) -> Option<u32> {
    const FIN_OR_COMPRESSED: u8 = 0xc0;
    const MASKED: u8 = 0x80;
    const MASKED_HEADER: u32 = 6;
    let [first, second, high, low, ..] = read_words(ctx, at, 4)?[0].to_ne_bytes();
    let rest = match (second ^ MASKED, u32::from(u16::from_be_bytes([high, low]))) {
        (short @ 0..=125, _) => u32::from(short),
        (126, long @ 126..) => 2 + long,
        (127, 0) => 8 + (1 << 16),
        _ => return None,
    };
    // A continuation, text, binary data, a ping or a pong.
    matches!(first & !FIN_OR_COMPRESSED, 0..=2 | 9 | 10).then_some(MASKED_HEADER + rest)
}
