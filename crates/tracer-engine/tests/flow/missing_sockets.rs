//! Runs a scene without some of its sockets, as the probes leave them out for a pod that is past its budget.

use super::{Lab, flows};
use std::collections::BTreeSet;
use tracer_engine::record::Record;
use tracer_engine::socket::{ShedCounts, ShedEvent, Socket, SocketChange, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::net::{Cookie, Ktime};
use tracer_istio::verdict::{Class, Reason};

pub(crate) fn marker(socket: &Socket, at: Ktime) -> ShedEvent {
    let (netns, cgroup, ip, counts) = (socket.owner.netns, socket.owner.cgroup, socket.local.ip, ShedCounts::default());
    ShedEvent { at, netns, cgroup, ip, counts, casts_doubt: true, hides_peers: false }
}

/// Returns the records of a node whose probes leave out the `quiet` sockets, and also report `more`.
pub(crate) fn run_without(lab: &Lab, quiet: &BTreeSet<Cookie>, more: &[ShedEvent]) -> Vec<Record> {
    let mut marked = BTreeSet::new();
    let to_input = |event: &SocketEvent| match event.socket.cookie {
        cookie if !quiet.contains(&cookie) => Some((event.at, Input::Socket(event.clone()))),
        cookie => marked.insert(cookie).then(|| (event.at, Input::Shed(marker(&event.socket, event.at)))),
    };
    let mut events = lab.wire.events.clone();
    events.sort_by_key(|event| event.at);
    let mut inputs: Vec<_> = events.iter().filter_map(to_input).collect();
    inputs.extend(more.iter().map(|event| (event.at, Input::Shed(*event))));
    inputs.sort_by_key(|(at, _)| *at);
    let facts = lab.cluster.deltas().into_iter().map(|delta| Input::Facts { at: Ktime(1), delta });
    let (mut engine, mut records) = (Engine::new(EngineConfig::default()), Vec::new());
    for input in facts.chain(inputs.into_iter().map(|(_, input)| input)) {
        engine.handle(input, &mut |record| records.push(record));
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut |record| records.push(record));
    }
    records
}

/// Returns whether the records have a failure or a contradiction, and whether they have a flow outside the mesh.
fn find_claims(records: &[Record]) -> [bool; 2] {
    let has_failure = records.iter().any(|record| match record {
        Record::Flow(flow) => {
            flow.verdict.class == Class::Rejected
                || flow.symptom.is_some()
                || flow.verdict.reason == Some(Reason::FactsContradictEvidence)
        }
        record => matches!(record, Record::Failure(_)),
    });
    [has_failure, flows(records).iter().any(|flow| flow.verdict.class == Class::Unmeshed)]
}

/// Checks that a scene makes no new claim without any set of its sockets. `whole` are its records with all sockets. It
/// tries all sets of up to six sockets, and otherwise seeded ones. `Lab::records_of_all` runs it on most scenes.
pub(crate) fn check_missing_sockets(lab: &Lab, whole: &[Record]) {
    let ([has_failure, is_unmeshed], events) = (find_claims(whole), &lab.wire.events);
    let cookies: BTreeSet<Cookie> = events.iter().map(|event| event.socket.cookie).collect();
    // The probes leave out only sockets that open while they run, and announce those that fail.
    let is_older = events.iter().any(|event| matches!(event.change, SocketChange::Found(_)));
    if has_failure || is_older || flows(whole).iter().any(|flow| flow.verdict.class == Class::Undetermined) {
        return;
    }
    let mut random = 48_u64;
    for round in 1..(1_u64 << cookies.len().min(6)).min(2 + 20_000 / events.len().max(1) as u64) {
        let mut is_quiet = |position: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            if cookies.len() <= 6 { (round >> position) & 1 == 1 } else { (random >> 33).is_multiple_of(2 + round % 3) }
        };
        let quiet =
            cookies.iter().enumerate().filter(|(position, _)| is_quiet(*position)).map(|(_, own)| *own).collect();
        let records = run_without(lab, &quiet, &[]);
        let [claims_failure, claims_unmeshed] = find_claims(&records);
        let flows = flows(&records);
        assert!(!claims_failure && (is_unmeshed || !claims_unmeshed), "without {quiet:?} of {cookies:?}: {flows:#?}");
        assert!(flows.iter().all(|flow| flow.events_lost == 0), "no event was lost: {flows:#?}");
    }
}
