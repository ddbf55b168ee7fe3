//! Parses the input as HTTP/2 frames, and as the HPACK header block of a HEADERS frame.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_probes::payload;

fuzz_target!(|bytes: &[u8]| {
    let _ = payload::parse(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", bytes].concat());
    let _ = payload::parse_continuation(bytes);
    // A HEADERS frame of stream 1. The input is its header block.
    let length = (bytes.len() as u32).to_be_bytes();
    let headers = [&length[1..], b"\x01\x05\0\0\0\x01", bytes].concat();
    let _ = payload::parse_continuation(&headers);
    let _ = (payload::parse_error(bytes, 0), payload::parse_error(&headers, 0));
});
