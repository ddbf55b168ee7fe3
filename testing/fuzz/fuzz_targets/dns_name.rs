//! Parses the input as the name in a DNS question. Whatever it returns must be printable.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_probes::dns::parse_name;

fuzz_target!(|bytes: &[u8]| {
    if let Some(name) = parse_name(bytes) {
        assert!(!name.is_empty() && name.len() <= 4 * 255 && name.bytes().all(|byte| byte.is_ascii_graphic()));
    }
});
