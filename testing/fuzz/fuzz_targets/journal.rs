//! Parses the input as a line of a journal.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|line: &str| {
    let _ = tracer_api::read_line(line);
});
