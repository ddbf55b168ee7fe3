//! Fuzzes the ClientHello parser with two payloads for each input. The first is the type and version of a TLS record,
//! followed by the input. The second has complete record and handshake headers, so the input is the body of a
//! ClientHello.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_probes::payload;

fuzz_target!(|bytes: &[u8]| {
    let _ = payload::parse(&[b"\x16\x03\x01", bytes].concat());
    let record = (bytes.len() as u16).saturating_add(4).to_be_bytes();
    let handshake = (bytes.len() as u32).to_be_bytes();
    let _ = payload::parse(&[&b"\x16\x03\x01"[..], &record, b"\x01", &handshake[1..], bytes].concat());
});
