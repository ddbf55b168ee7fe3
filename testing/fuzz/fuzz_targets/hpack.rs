//! Parses the input as HTTP/2 frames, as the HPACK header block of a HEADERS frame, and as the pieces of a connection.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_engine::socket::{Answer, Direction, Socket, SocketOwner};
use tracer_istio::net::{Cookie, Endpoint, Ktime};
use tracer_probes::payload::{self, FramePiece, FrameStart, Http2Connections};

fuzz_target!(|bytes: &[u8]| {
    let _ = payload::parse(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", bytes].concat());
    let _ = payload::parse_continuation(bytes);
    // A HEADERS frame of stream 1. The input is its header block.
    let length = (bytes.len() as u32).to_be_bytes();
    let _ = payload::parse_continuation(&[&length[1..], b"\x01\x05\0\0\0\x01", bytes].concat());
    read_pieces(bytes);
});

/// Each piece has five bytes that describe it, and then its own.
fn read_pieces(mut bytes: &[u8]) {
    let mut connections = Http2Connections::default();
    let address = Endpoint::new([10, 0, 0, 1].into(), 80);
    let answer =
        Answer { direction: Direction::Received, error: None, waited: None, open_requests: 1, is_first: false };
    let mut serial = 0;
    while let Some((&[kind, flags, state, length, frame_left], rest)) = bytes.split_first_chunk() {
        let (own, rest) = rest.split_at(usize::from(length).min(rest.len()));
        bytes = rest;
        serial += 1 + u32::from(state >> 7);
        let cookie = Cookie(u64::from(state >> 6 & 1));
        let socket = Socket { cookie, local: address, remote: address, owner: SocketOwner::default() };
        let start = FrameStart { kind, flags, stream: 1, state, answer };
        let piece = FramePiece { serial, start, frame_left: frame_left.into(), bytes: own };
        let _ = connections.read(Ktime(0), &socket, piece);
        if state & 0x30 == 0x30 {
            connections.close(cookie);
        }
    }
}
