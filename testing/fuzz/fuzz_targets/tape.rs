//! Replays the input as an uncompressed tape, as a compressed one, and as one that follows a cut tape.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_recording::replay::JoinedReplay;
use tracer_recording::tape::TapeReader;

/// The start of a zstd frame. The fuzzer would hardly find these bytes by chance.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

fuzz_target!(|bytes: &[u8]| {
    replay(bytes);
    replay(&[&ZSTD_MAGIC, bytes].concat());
    replay(&[&ZSTD_MAGIC, bytes, b"\x1f\x8b\x08", bytes].concat());
});

fn replay(tape: &[u8]) {
    if let Ok(reader) = TapeReader::open(tape) {
        JoinedReplay::new([(String::new(), reader)]).take(10_000).for_each(drop);
    }
}
