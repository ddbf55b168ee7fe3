//! Reports what a socket shows of its past, if it was open before it got its entry.

use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::protocol;
use tracer_common::direction::{RECEIVED, SENT};
use tracer_common::{OpenBody, kind};

use crate::kernel_structs::tcp_state::ESTABLISHED;
use crate::kernel_structs::{is_accepted_at, read_bytes_at};
use crate::live_sockets::{TrackedSocket, argument};
use crate::packet::{TcpSegment, is_method, read_words};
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
