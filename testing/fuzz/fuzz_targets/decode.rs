//! Decodes the input as an event from the kernel's ring buffer.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_probes::decode::Decoder;

fuzz_target!(|bytes: &[u8]| {
    let _ = Decoder::default().decode(bytes);
});
