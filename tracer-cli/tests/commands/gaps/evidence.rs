//! Removes random parts of recordings that have a problem. No guard may then pass, if the removal can be noticed.

use super::recordings::{RANGE, gzip, journal_of, parse, read_data, two_tapes, zstd};
use crate::impact::shop::run_command;
use crate::why::flow_records::lost;

const SEEDS: std::ops::Range<u64> = 0..6;

/// A generator of numbers that depend only on its seed (splitmix64).
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    fn truncate(&mut self, bytes: &[u8]) -> Vec<u8> {
        bytes[..self.below(bytes.len())].to_vec()
    }

    /// Overwrites some bytes around `position` with zeros, as a crash of the node may.
    fn erase(&mut self, bytes: &[u8], position: usize) -> Vec<u8> {
        let (start, end) = (position.saturating_sub(self.below(900)), position + 1 + self.below(900));
        let mut erased = bytes.to_vec();
        erased[start..end.min(bytes.len())].fill(0);
        erased
    }
}

/// Checks that `why` and `observe` neither pass nor conclude `clear`.
#[track_caller]
fn assert_no_reassurance(case: &str, recording: &[u8], [why, observe]: [&str; 2]) {
    let files = [("file", recording), ("file.failures", &[])];
    for args in [format!("why {why}"), format!("observe --summary {observe}")] {
        let printed = run_command(&files, &format!("{args} --fail-on rejected -o json"));
        assert!(matches!(printed.status, 1 | 2), "{case}: {args}: {printed:?}");
        assert!(printed.status == 2 || parse(&printed)["conclusion"] != "clear", "{case}: {args}: {printed:?}");
    }
}

#[test]
fn no_removal_from_journals_makes_a_guard_pass() {
    let source = format!("--journal file {RANGE} -n shop");
    let good = journal_of("b", &[]);
    for command in ["why", "observe"] {
        let files = [("file", good.as_bytes()), ("file.failures", &[])];
        run_command(&files, &format!("{command} {source} --fail-on rejected")).assert(0, &[]);
    }
    for seed in SEEDS {
        let random = &mut Random(seed);
        let second = 1 + random.below(58) as u32;
        let bad = journal_of("a", &[second]);
        let line = bad.lines().nth(second as usize).unwrap();
        let (start, bytes) = (bad.find(line).unwrap(), bad.as_bytes());
        let inside = start + 1 + random.below(line.len() - 2);
        let replace = |other: &str| bad.replace(line, other).into_bytes();
        let packed = [gzip, zstd][random.below(2)](bytes);
        let flipped = random.below(packed.len());
        for (name, left) in [
            ("nothing", bytes.to_vec()),
            ("the end, between lines", bytes[..start].to_vec()),
            ("the end, within a line", bytes[..inside].to_vec()),
            ("the beginning, between lines", bytes[start + line.len() + 1..].to_vec()),
            ("the beginning, within a line", bytes[inside..].to_vec()),
            ("a stretch", random.erase(bytes, inside)),
            ("the names", replace(&line.replace("\"client\":", "").replace("shop", ""))),
            ("the record, for lost records", replace(&lost(second, 0, 1).replace("n1", "a"))),
            ("the record, for lost events", replace(&lost(second, 3, 0).replace("n1", "a"))),
            ("the record, for a newer version", replace(&line.replace("\"v1\"", "\"v2\""))),
            (
                "the end of the compressed file",
                random.truncate(&packed[..packed.len() - 1]).into_iter().chain([0]).collect(),
            ),
            ("a stretch of the compressed file", random.erase(&packed, flipped)),
        ] {
            let parts = if random.below(2) == 0 { [&left, good.as_bytes()] } else { [good.as_bytes(), &left] };
            assert_no_reassurance(&format!("seed {seed}, {name}"), &parts.concat(), [&source; 2]);
        }
    }
    let bad = journal_of("a", &[30]);
    assert_no_reassurance("everything", b"", [&source; 2]);
    for question in
        ["-n shpo", "--since 2026-11-23T10:05:00Z --until 2026-11-23T10:09:00Z", "--until 2026-11-23T09:00:00Z"]
    {
        assert_no_reassurance(question, bad.as_bytes(), [&format!("--journal file {question}"); 2]);
    }
}

#[test]
fn no_removal_from_tapes_makes_a_guard_pass() {
    // Only the client's node sees the first of these failures, and both nodes see the second.
    for (scenario, seeds) in [("route-timeout", 0..2), ("bound-to-localhost", 2..4)] {
        let [client, server] = two_tapes(scenario);
        for (name, left) in [("the client's node", &server), ("the server's node", &client)] {
            assert_no_reassurance(&format!("{scenario}, {name}"), left, ["server --tape file", "--tape file"]);
        }
        let plain = zstd::decode_all(&client[..]).unwrap();
        for seed in seeds {
            let random = &mut Random(seed);
            let mut lines: Vec<&[u8]> = plain.split_inclusive(|byte| *byte == b'\n').collect();
            let first = 1 + random.below(lines.len() - 1);
            lines.drain(first..(first + 1 + random.below(200)).min(lines.len()));
            let position = random.below(client.len());
            for (name, left) in [
                ("the end", [&client[..9], &random.truncate(&client[9..client.len() - 9])].concat()),
                ("the end of the text", [&plain[..1], &random.truncate(&plain[1..])].concat()),
                ("a stretch", random.erase(&client, position)),
                ("some lines", lines.concat()),
            ] {
                let parts = if seed % 2 == 0 { [&left[..], &server] } else { [&server[..], &left] };
                let case = format!("{scenario}, seed {seed}, {name}");
                assert_no_reassurance(&case, &parts.concat(), ["server --tape file", "--tape file"]);
            }
        }
    }
}

/// The number of inputs in the tape's last line is corrected, so that the tape itself seems whole.
#[test]
fn no_removal_of_objects_makes_a_guard_pass() {
    let tape = String::from_utf8(read_data("tapes/demo-tproxy/input.jsonl")).unwrap();
    let lines: Vec<&str> = tape.lines().filter(|line| !line.starts_with("{\"end\"")).collect();
    for seed in SEEDS {
        let random = &mut Random(seed);
        let mut is_removed = |line: &str| {
            line.contains("\"applied\"")
                && (random.below(4) == 0 || seed % 2 == 0 && line.contains("\"name\":\"web-0\""))
        };
        let left: Vec<&str> = lines.iter().copied().filter(|line| !is_removed(line)).collect();
        let tape = format!("{}\n{{\"end\":{{\"inputs\":{}}}}}\n", left.join("\n"), left.len() - 1);
        let printed = run_command(&[("file", tape.as_bytes())], "why shop/web --tape file --fail-on rejected -o json");
        assert!(parse(&printed)["conclusion"] != "clear" && printed.status == 1, "seed {seed}: {}", printed.out);
    }
}
