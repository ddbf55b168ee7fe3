//! Makes the turns of a TLS handshake the same with and without a `HelloRetryRequest`.
//!
//! The engine reads a handshake from the number of turns, and from the bytes after the first turn in each direction. A
//! `HelloRetryRequest` makes both sides send a second hello. So all payload up to the server's second hello counts as the
//! first turns.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::Dialogue;

use crate::live_sockets::{TrackedSocket, argument};
use crate::packet::{RawPacket, read_words};

/// The size of a `ChangeCipherSpec`, which can follow the `HelloRetryRequest` in a segment of its own.
const CHANGE_CIPHER_SPEC: u32 = 6;

/// Returns whether the latest segment, of `length` bytes, has the place of the server's second hello. That is the fourth
/// turn, or the sixth if the server's `ChangeCipherSpec` came between the client's own and its second hello.
#[inline(always)]
pub fn may_be_second_hello(dialogue: &Dialogue, length: u32) -> bool {
    matches!(dialogue.turns, 4 | 6) && u32::from(dialogue.turn_bytes) <= length + CHANGE_CIPHER_SPEC
}

/// Goes back to the second turn if the payload at `offset` is a `ServerHello`.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn join_tls_hellos(packet: *mut __sk_buff, socket: *mut TrackedSocket, offset: u32) -> u32 {
    let Some(socket) = argument(socket) else { return 0 };
    let Some([first, second]) = read_words(&SkBuffContext::from_raw(packet), offset, 11) else { return 0 };
    // A record of the handshake, the message's type and length, and its version. TLS 1.3 sends the version of TLS 1.2.
    let is_hello = matches!((first.to_le_bytes(), second.to_le_bytes()), ([0x16, 3, 3, _, _, 2, 0, _], [_, 3, 3, ..]));
    if !is_hello {
        return 0;
    }
    let [sent, received] = socket.reader.bytes;
    // `turn_bytes` stays, because the engine compares it with the unacknowledged bytes of a stall.
    (socket.dialogue.turns, socket.dialogue.first_turns) = (2, [sent.min(0xffff) as u16, received.min(0xffff) as u16]);
    1
}
