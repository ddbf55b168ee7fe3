//! Parses the input as lines of a journal. The cache must return what the whole parser does.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_api::{Line, Outage, read_line};
use tracer_recording::record_cache::RecordCache;

fuzz_target!(|text: &str| {
    let mut cache = RecordCache::default();
    for line in text.lines() {
        let _ = Outage::from_line(line.as_bytes());
        let cached = cache.read(line.as_bytes(), |record, _| record.clone());
        let Ok(Line::Record(mut record)) = read_line(line) else {
            assert_eq!(cached, None);
            continue;
        };
        let _ = record.select_flows(|flow| flow.serial % 2 == 0);
        for leg in &mut record.legs {
            (leg.client, leg.server) = Default::default();
        }
        assert!(cached.is_none_or(|cached| cached == *record));
    }
});
