//! A month on the engine's clock must leave memory, series and answers as on the first day. This is a program of its own,
//! because it counts allocations.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

#[path = "../../../crates/tracer-engine/tests/flow/allocator.rs"]
mod allocator;
#[expect(dead_code, reason = "the tests of tracer-engine use the rest")]
#[path = "../../../crates/tracer-engine/tests/flow/lab.rs"]
mod lab;
#[expect(dead_code, reason = "the tests of tracer-engine use the rest")]
#[path = "../../../crates/tracer-engine/tests/flow/loads.rs"]
mod loads;
#[expect(dead_code, reason = "the tests of tracer-engine use the rest")]
#[path = "../../../crates/tracer-engine/tests/flow/wire.rs"]
mod wire;

mod pipeline;
mod traffic;

use traffic::SimulatedNode;

/// The inventory keeps a connection for 30 days, so it has its final size before the end.
const DAYS: u64 = 33;

#[test]
fn a_month_leaves_memory_series_and_answers_as_on_the_first_day() {
    let mut young = SimulatedNode::new();
    let first = young.play_day(0);
    for wanted in ["application-error", "refused", "dns-name-not-found", "dropped"] {
        assert!(first.incident.iter().any(|line| line.contains(wanted)), "{wanted}: {:#?}", first.incident);
    }
    assert!(first.series.iter().any(|series| series.starts_with("meshtracer_failures_total")));

    let mut old = SimulatedNode::new();
    let mut connections = Vec::new();
    for day in 0..DAYS {
        let report = old.play_day(day);
        assert_eq!(report.incident.len(), first.incident.len(), "day {day}");
        for (line, expected) in report.incident.iter().zip(&first.incident) {
            assert_eq!(line, expected, "day {day}");
        }
        assert_eq!(report.verdicts, first.verdicts, "day {day}");
        assert_eq!(report.series, first.series, "day {day}");
        assert_eq!(report.flow_bytes, first.flow_bytes, "day {day}");
        assert_eq!(report.example_job, Some(old.last_job()), "day {day}");
        connections.push(report.connections);
    }
    assert_eq!(connections.get(30), connections.last(), "{connections:?}");
    assert!(!young.pipeline.admits_evicted_gaps());
    assert!(old.pipeline.admits_evicted_gaps());

    for ((part, before, _), (_, after, allowance)) in young.pipeline.measure().into_iter().zip(old.pipeline.measure()) {
        println!("{part}: {before} bytes after a day, {after} after {DAYS} days");
        assert!(before > 0 && after <= before + allowance, "{part}: {before} bytes, then {after}");
    }
}
