//! Tests that a file of joined parts yields the text of each whole part, whatever happened to the others.

use proptest::prelude::*;
use std::io::{self, Read, Write};
use tracer_recording::joined::{JoinedParts, is_broken_end};

/// A reader that returns only a few bytes at a time, as a pipe may.
struct Trickle<'b>(&'b [u8], usize);

impl Read for Trickle<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = into.len().min(self.1);
        self.0.read(&mut into[..count])
    }
}

fn text(part: usize, lines: u64) -> String {
    let line = |number: u64| {
        let noise = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{{\"version\":\"v1\",\"time\":\"{part} ({noise:x})\"}}\n")
    };
    (1..=lines).map(line).collect()
}

/// Returns the text as it is, with gzip or with zstd.
fn pack(text: &str, method: u8) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    match method {
        0 => text.into(),
        1 => gzip.write_all(text.as_bytes()).and_then(|()| gzip.finish()).expect("a write to memory works"),
        _ => zstd::encode_all(text.as_bytes(), 1).expect("a write to memory works"),
    }
}

fn unpack(file: &[u8], piece: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    JoinedParts::new(Trickle(file, piece)).read_to_end(&mut bytes).expect("a read from memory works");
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn reads_the_parts_around_a_cut_one(
        methods in (0..3u8, 1..3u8, 0..3u8),
        lines in 20..200u64,
        cut in any::<prop::sample::Index>(),
        piece in prop::sample::select(vec![1, 7, 1 << 20]),
    ) {
        let texts = [0, 1, 2].map(|part| text(part, lines));
        let [first, second, third] = [(0, methods.0), (1, methods.1), (2, methods.2)].map(|(part, method)| pack(&texts[part], method));
        prop_assert_eq!(unpack(&[&first[..], &second, &third].concat(), piece), texts.concat().into_bytes());

        let left = &second[..32 + cut.index(second.len() - 32)];
        let read = unpack(&[&first[..], left, &third].concat(), piece);
        prop_assert!(read.starts_with(texts[0].as_bytes()) && read.ends_with(texts[2].as_bytes()));
        prop_assert!(read.split(|byte| *byte == b'\n').any(is_broken_end));
    }

    #[test]
    fn ends_whatever_the_bytes_are(pieces in prop::collection::vec((0..4usize, prop::collection::vec(any::<u8>(), 0..24)), 0..24)) {
        let starts: [&[u8]; 4] = [b"\x28\xb5\x2f\xfd", b"\x1f\x8b\x08", b"{\"mesh_tracer_tape\":", b""];
        let file: Vec<u8> = pieces.iter().flat_map(|(start, noise)| [starts[*start], noise].concat()).collect();
        prop_assert_eq!(unpack(&file, 1 << 20).is_empty(), unpack(&file, 1).is_empty());
    }
}
