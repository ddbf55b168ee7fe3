//! Flows of a recorded mesh, for unit tests.

use tracer_recording::replay::Replay;

/// Returns flows of a recorded mesh, for tests.
pub(crate) fn recorded_flows(
    is_wanted: impl Fn(&tracer_engine::record::FlowRecord) -> bool,
) -> Vec<tracer_engine::record::FlowRecord> {
    let tape = concat!(env!("CARGO_MANIFEST_DIR"), "/../testing/data/tapes/basic/input.jsonl");
    let tape = std::io::BufReader::new(std::fs::File::open(tape).unwrap());
    let tape = tracer_recording::tape::TapeReader::open(tape).unwrap();
    let header = tape.header().clone();
    let records = Replay::new(&header, tape).map(Result::unwrap);
    let flows: Vec<_> = records.filter_map(|record| record.flow().filter(|flow| is_wanted(flow)).cloned()).collect();
    assert!(flows.len() > 10);
    flows
}
