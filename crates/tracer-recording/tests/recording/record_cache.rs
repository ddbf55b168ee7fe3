//! Tests that the cache of parsed records returns what the whole parser does.

use proptest::prelude::*;
use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;
use tracer_api::{Line, Record, read_line};
use tracer_recording::record_cache::RecordCache;

const REPEATED: &str = r#""syn_retransmits":0,"repeated":{"count":2,"since":"2026-11-24T04:57:00.000000000Z","various":[],"each":{"ms":[0,9],"serials":[1,2],"handshakes":[null,"ab"]}}"#;

/// The records of all golden tapes, and a folded copy of the first one.
static LINES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let tapes = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/data/tapes")).unwrap();
    let mut files: Vec<_> = tapes.map(|tape| tape.unwrap().path().join("expected.jsonl")).collect();
    files.sort();
    let text: String =
        files.iter().filter(|file| file.exists()).map(|file| fs::read_to_string(file).unwrap()).collect();
    let mut lines: Vec<_> = text.lines().filter(|line| parse(line).is_some()).map(str::to_owned).collect();
    lines.insert(0, lines[0].replace(r#""syn_retransmits":0"#, REPEATED));
    lines
});

fn parse(line: &str) -> Option<Record> {
    let Ok(Line::Record(mut record)) = read_line(line) else { return None };
    for leg in &mut record.legs {
        (leg.client, leg.server) = Default::default();
    }
    Some(*record)
}

#[test]
fn reads_every_golden_record_and_finds_those_that_are_alike() {
    let (mut cache, mut classes) = (RecordCache::default(), HashMap::new());
    for line in LINES.iter().chain(&*LINES) {
        let (record, shape) = cache.read(line.as_bytes(), |record, shape| (record.clone(), shape)).expect(line);
        let common = (record.class.clone(), record.server.clone(), record.evidence.clone());
        assert_eq!(Some(record), parse(line));
        assert_eq!(*classes.entry(shape).or_insert_with(|| common.clone()), common);
    }
    assert!((100..LINES.len()).contains(&classes.len()), "{} of {}", classes.len(), LINES.len());
}

#[test]
fn takes_no_key_of_an_inner_object_for_that_of_the_record() {
    for inner in [r#"{"a":0,"handshake":"ab"}"#, r#"{"a":0,"legs":[]}"#] {
        let line = LINES[1].replacen(r#","class":"#, &format!(r#","new":{inner},"class":"#), 1);
        let cached = RecordCache::default().read(line.as_bytes(), |record, _| record.clone());
        assert!(parse(&line).is_some() && (cached.is_none() || cached == parse(&line)), "{line}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn accepts_no_damage_that_the_whole_parser_refuses(line in 0..20_usize, at in 0..2200_usize, by in "[\\\\\"{},0 a\\x1b]?") {
        let (mut cache, whole) = (RecordCache::default(), &LINES[line]);
        prop_assert!(cache.read(whole.as_bytes(), |_, _| ()).is_some());
        let at = at % whole.len();
        let damaged = [&whole.as_bytes()[..at], by.as_bytes(), &whole.as_bytes()[at + 1..]].concat();
        if let Some(cached) = cache.read(&damaged, |record, _| record.clone()) {
            prop_assert_eq!(Some(cached), parse(&String::from_utf8_lossy(&damaged)));
        }
    }
}
