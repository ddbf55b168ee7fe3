//! Pods that are past their budget. The probes leave out any of their sockets, and report counts instead.

use crate::lab::{Cluster, Lab, flows, ip};
use crate::wire::{Sender, payloads};
use std::collections::BTreeSet;
use std::time::Duration;
use tracer_engine::record::{Attribution, Record, ShedRecord};
use tracer_engine::socket::{ShedCounts, ShedEvent, Socket, SocketChange, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::net::{Cookie, Ktime};
use tracer_istio::verdict::{Class, Reason};

pub(crate) fn marker(socket: &Socket, at: Ktime) -> ShedEvent {
    let (netns, cgroup, ip, counts) = (socket.owner.netns, socket.owner.cgroup, socket.local.ip, ShedCounts::default());
    ShedEvent { at, netns, cgroup, ip, counts, casts_doubt: true, hides_peers: false }
}

/// Returns the records of a node whose probes leave out the `quiet` sockets, and also report `more`.
fn run_without(lab: &Lab, quiet: &BTreeSet<Cookie>, more: &[ShedEvent]) -> Vec<Record> {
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
    let is_older = events.iter().any(|event| event.change == SocketChange::Found);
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

fn shop() -> Lab {
    let pods = [("shop/noisy-0", "10.244.1.10"), ("shop/calm-0", "10.244.1.11"), ("shop/web-0", "10.244.1.20")];
    let cluster = Cluster::new(&["istio-system", "shop"]).mtls(MtlsMode::Strict);
    let mut lab = Lab::new(pods.iter().fold(cluster, |cluster, (pod, address)| cluster.sidecar(pod, address)));
    lab.wire.advance(Duration::from_mins(1));
    lab
}

#[test]
fn doubts_only_the_flows_of_that_pod_and_that_time() {
    let mut lab = shop();
    let (noisy, began) = (lab.connect("shop/noisy-0", "10.244.1.20:1").client, lab.wire.now);
    lab.wire.events.clear();
    for (client, pause) in [("shop/noisy-0", 0), ("shop/calm-0", 0), ("shop/noisy-0", 1)] {
        lab.wire.advance(Duration::from_secs(pause));
        let mut app = lab.connect_captured(client, "10.244.1.20:9999");
        let mut upstream = lab.connect_upstream(client, "10.244.1.20:9999", "shop/web-0");
        lab.relay(&mut [&mut app, &mut upstream], Sender::Client, &payloads::OTHER);
        lab.wire.reset(&upstream, Sender::Server);
        lab.wire.reset(&app, Sender::Server);
    }
    let [whole, shed] = [&[][..], &[marker(&noisy, began)]].map(|more| run_without(&lab, &BTreeSet::new(), more));
    let (whole, shed) = (flows(&whole), flows(&shed));
    assert_eq!(whole[1..], shed[1..]);
    assert!(shed.len() == 3 && shed[0].legs_ambiguous && !whole[0].legs_ambiguous, "{shed:#?}");
    assert_eq!(shed[0].verdict.class, Class::Rejected, "the application's own socket shows the failure");
}

#[test]
fn names_the_pod_and_sums_its_counts_into_few_records() {
    let mut lab = shop();
    lab.connect_captured("shop/noisy-0", "10.244.1.20:9999");
    let (socket, began) = (lab.connect_local("shop/noisy-0", 80).client, lab.wire.now);
    assert_eq!(socket.local.ip, ip("127.0.0.6"));
    let count = |tenth: u32| ShedEvent {
        counts: ShedCounts { connects: 100, error_answers: 1, ..ShedCounts::default() },
        hides_peers: tenth == 100,
        ..marker(&socket, began + Duration::from_millis(100) * tenth)
    };
    let records = run_without(&lab, &BTreeSet::new(), &(0..600).map(count).collect::<Vec<_>>());
    let shed = records.iter().filter_map(|record| if let Record::Shed(shed) = record { Some(&**shed) } else { None });
    let shed: Vec<&ShedRecord> = shed.collect();
    assert!((12..=14).contains(&shed.len()) && shed[0].at == began, "one at once, then one in five seconds: {shed:#?}");
    assert_eq!(shed.iter().map(|own| own.counts.connects).sum::<u64>(), 60_000);
    assert_eq!(shed.iter().map(|own| own.counts.failures()).sum::<u64>(), 600);
    assert_eq!(shed.iter().filter(|own| own.hides_peers).count(), 1);
    let is_named = |own: &&ShedRecord| matches!(&own.owner, Attribution::Pod(pod) if pod.pod.name == "noisy-0");
    assert!(shed.iter().all(|own| is_named(own) && own.ip == ip("10.244.1.10")), "{shed:#?}");
}

#[test]
fn counts_that_come_late_begin_at_their_first_marker() {
    let mut lab = shop();
    let (socket, began) = (lab.connect("shop/noisy-0", "10.244.1.20:1").client, lab.wire.now);
    let (counts, at) = (ShedCounts { connects: 7, ..ShedCounts::default() }, began + Duration::from_mins(2));
    let events = [
        marker(&socket, began),
        marker(&socket, began + Duration::from_mins(1)),
        ShedEvent { counts, casts_doubt: false, ..marker(&socket, at) },
    ];
    let times = |record| if let Record::Shed(shed) = record { Some((shed.since, shed.at)) } else { None };
    assert_eq!(
        run_without(&shop(), &BTreeSet::new(), &events).into_iter().filter_map(times).collect::<Vec<_>>(),
        [(began, at)]
    );
}

#[test]
fn keeps_the_counts_of_more_containers_than_it_remembers() {
    let mut lab = shop();
    let (mut socket, at) = (lab.connect("shop/noisy-0", "10.244.1.20:1").client, lab.wire.now);
    let events = (0..10_000).map(|number| {
        socket.owner.netns.0 = number % 5000;
        ShedEvent { counts: ShedCounts { accepts: 1, ..ShedCounts::default() }, ..marker(&socket, at) }
    });
    let records = run_without(&shop(), &BTreeSet::new(), &events.collect::<Vec<_>>());
    let count = |record: &Record| if let Record::Shed(shed) = record { shed.counts.accepts } else { 0 };
    assert_eq!(records.iter().map(count).sum::<u64>(), 10_000);
}
