//! Reads the input as a compressed file or as UTF-16. The size limit must hold, and UTF-16 must always become UTF-8.
#![no_main]

use std::io::{self, Read};

use libfuzzer_sys::fuzz_target;
use tracer_objects::open_text;

const LIMIT: u64 = 1 << 16;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(size) = open_text(bytes, LIMIT).and_then(|mut text| io::copy(&mut text, &mut io::sink())) {
        // Two bytes of UTF-16 become at most three.
        assert!(size <= 2 * LIMIT);
    }
    for mark in [b"\xff\xfe", b"\xfe\xff"] {
        open_text(mark.chain(bytes), u64::MAX).and_then(io::read_to_string).expect("valid UTF-8");
    }
});
