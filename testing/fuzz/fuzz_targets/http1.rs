//! Parses the input three times: alone, after an HTTP/1 request line, and after an HTTP/1 status line. With a valid
//! first line in front, the input reaches the parser of the headers.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_probes::payload;

fuzz_target!(|bytes: &[u8]| {
    let _ = payload::parse(bytes);
    for head in [&b"GET / HTTP/1.1\r\n"[..], b"HTTP/1.1 503 \r\n"] {
        let message = [head, bytes].concat();
        let _ = (payload::parse(&message), payload::parse_error(&message, 503));
    }
});
