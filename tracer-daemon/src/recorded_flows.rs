//! Flows of a recorded mesh, for unit tests.

use tracer_engine::record::{Failure, FlowRecord, VerdictScope};
use tracer_istio::verdict::Reason;
use tracer_recording::replay::Replay;

/// Returns flows of a recorded mesh, for tests.
pub(crate) fn recorded_flows(is_wanted: impl Fn(&FlowRecord) -> bool) -> Vec<FlowRecord> {
    let tape = concat!(env!("CARGO_MANIFEST_DIR"), "/../testing/data/tapes/basic/input.jsonl");
    let tape = std::io::BufReader::new(std::fs::File::open(tape).unwrap());
    let tape = tracer_recording::tape::TapeReader::open(tape).unwrap();
    let header = tape.header().clone();
    let records = Replay::new(&header, tape).map(Result::unwrap);
    let flows: Vec<_> = records.filter_map(|record| record.flow().filter(|flow| is_wanted(flow)).cloned()).collect();
    assert!(flows.len() > 10);
    flows
}

/// Returns a record of seven requests of this flow that got a `503 UC`.
pub(crate) fn to_failure(mut flow: FlowRecord, reason: Reason) -> FlowRecord {
    (flow.verdict.class, flow.verdict.reason) = (reason.class(), Some(reason));
    flow.verdict.causes.clear();
    flow.verdict.candidates.clear();
    let failure = Failure {
        count: 7,
        since: flow.at,
        status: Some(503),
        grpc_status: None,
        written_by: None,
        response_flag: Some("UC"),
        details: "It was idle for 50 ms.".to_owned(),
        server_pod: None,
        push_again: None,
        denied_by: None,
        server_node: None,
        gap: None,
        fix: None,
    };
    FlowRecord { scope: VerdictScope::Failure, revises: None, symptom: None, failure: Some(Box::new(failure)), ..flow }
}
