//! Tests how the journal folds healthy repeats.

use crate::sample::{application_error, epoch, failure, healthy, ip, origin, pod, rejected};
use std::sync::Arc;
use std::time::Duration;
use tracer_api::{Line, Record};
use tracer_engine::record::{EvidenceKind, EvidenceLine, FlowId, FlowRecord};
use tracer_engine::socket::Handshake;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Class, Symptom, Verdict};
use tracer_recording::fold::RecordFolder;
use tracer_recording::output::OutputRecord;

const INTERVAL: Duration = Duration::from_mins(5);

/// A folder with the records that it has emitted.
struct TestFolder {
    folder: RecordFolder,
    emitted: Vec<Arc<OutputRecord>>,
}

fn at(millis: u64) -> Ktime {
    Ktime(0) + Duration::from_millis(millis)
}

/// Returns a healthy flow whose id is its time.
fn flow(millis: u64, client: u8, port: u16) -> FlowRecord {
    let handshake = Some(Handshake { client_isn: millis as u32, server_isn: client.into() });
    let mut record = FlowRecord { at: at(millis), id: FlowId(millis), handshake, drops: Vec::new(), ..healthy() };
    (record.client.ip, record.client.identity) = (ip(client), pod("shop", &format!("web-{client}"), "web"));
    (record.client.port, record.server.port) = (millis as u16, port);
    record
}

fn output(record: FlowRecord) -> Arc<OutputRecord> {
    OutputRecord::from_flow(Box::new(record), None, &origin(), epoch())
}

fn parse(record: &Arc<OutputRecord>) -> Record {
    let Ok(Line::Record(record)) = tracer_api::read_line(record.line()) else { panic!("{}", record.line()) };
    *record
}

impl TestFolder {
    fn new() -> Self {
        Self { folder: RecordFolder::new(INTERVAL), emitted: Vec::new() }
    }

    /// Takes records, and calls `tick` whenever it is due, as the engine's thread does.
    fn take(&mut self, records: impl IntoIterator<Item = FlowRecord>) {
        for record in records {
            self.tick_until(record.at);
            self.folder.take(&output(record), &mut self.emitted);
        }
    }

    fn tick_until(&mut self, now: Ktime) {
        while let Some(due) = self.folder.next_tick().filter(|due| *due <= now) {
            self.folder.tick(due, &mut self.emitted);
        }
    }

    fn counts(&self) -> Vec<u64> {
        self.emitted.iter().map(|record| parse(record).flow_count()).collect()
    }
}

#[test]
fn lists_the_time_the_id_and_the_handshake_of_each_flow() {
    let mut test = TestFolder::new();
    test.take((1..=4).map(|number| flow(number * 1001, 5, 80)));
    assert_eq!((test.counts(), test.folder.waiting_since()), (vec![1], Some(at(2002))));
    let waiting = test.folder.copy_waiting();
    test.tick_until(at(1001) + INTERVAL);
    assert_eq!((test.counts(), test.folder.waiting_since()), (vec![1, 3], None));
    assert_eq!(waiting.iter().map(|record| record.line()).collect::<Vec<_>>(), [test.emitted[1].line()]);
    let folded = parse(&test.emitted[1]);
    let listed = folded.folded_flows().map(|own| (own.time, own.serial, own.handshake.map(str::to_owned)));
    let single = |millis| parse(&output(flow(millis, 5, 80)));
    let wanted = [2002, 3003, 4004].map(|millis| (single(millis).time, millis, single(millis).handshake));
    assert_eq!(listed.collect::<Vec<_>>(), wanted);
    assert_eq!(Record { repeated: None, ..folded }, single(4004));
    test.tick_until(at(3_600_000));
    assert_eq!((test.emitted.len(), test.folder.next_tick()), (2, None), "an idle fold ends");
}

#[test]
fn a_node_with_100_pods_writes_at_most_120_bytes_for_each_connection() {
    // A record of a call through two sidecars has about 2,200 bytes.
    let padding = "x".repeat(2200 - output(flow(1, 1, 80)).line().len());
    let mut test = TestFolder::new();
    // Each pod has one connection a second, to five Services whose endpoints change from call to call.
    test.take((0..60_000).map(|number: u64| {
        let mut record = flow(number * 10, (number % 100) as u8, 80 + (number / 100 % 5) as u16);
        (record.legs[1].server.ip, record.evidence[0].text) = (ip((number % 7) as u8), padding.clone().into());
        record
    }));
    test.folder.drain(&mut test.emitted);
    assert_eq!(test.counts().iter().sum::<u64>(), 60_000);
    let bytes = test.emitted.iter().map(|record| record.line().len()).sum::<usize>() / 60_000;
    assert!(bytes <= 120, "{bytes}");
}

#[test]
fn passes_every_record_that_is_not_plainly_healthy() {
    let no_success = EvidenceLine { kind: EvidenceKind::NoSuccess, ..healthy().evidence.remove(0) };
    for record in [
        FlowRecord { drops: Vec::new(), ..rejected() },
        failure(1),
        application_error(1),
        FlowRecord { drops: healthy().drops, ..flow(1, 5, 80) },
        FlowRecord { syn_retransmits: 1, ..flow(1, 5, 80) },
        FlowRecord { revises: Some((Class::Rejected, None)), ..flow(1, 5, 80) },
        FlowRecord { evidence: vec![no_success], ..flow(1, 5, 80) },
    ] {
        let mut test = TestFolder::new();
        test.take(vec![record.clone(); 3]);
        let lines: Vec<_> = test.emitted.iter().map(|record| record.line().clone()).collect();
        assert_eq!(lines, vec![output(record).line().clone(); 3]);
    }
}

#[test]
fn an_open_fold_takes_no_problem_of_its_call() {
    let undetermined = Verdict { class: Class::Undetermined, reason: None, ..healthy().verdict };
    for problem in [
        FlowRecord { verdict: undetermined, ..flow(3, 5, 80) },
        FlowRecord { symptom: Some(Symptom::AnswerNotHttp), ..flow(3, 5, 80) },
    ] {
        let mut test = TestFolder::new();
        test.take([flow(1, 5, 80), flow(2, 5, 80), problem.clone(), problem]);
        let problems: Vec<_> = test.emitted.iter().map(|record| parse(record).has_problem()).collect();
        assert_eq!(problems, [false, false, true, true]);
    }
}

#[test]
fn keeps_flows_apart_from_which_a_reader_concludes_differently() {
    let blind = EvidenceLine { kind: EvidenceKind::Blind, ..healthy().evidence.remove(0) };
    for other in [
        flow(2, 6, 80),
        flow(2, 5, 81),
        FlowRecord { bytes_received: 1, ..flow(2, 5, 80) },
        FlowRecord { events_lost: 1, ..flow(2, 5, 80) },
        FlowRecord { evidence: vec![blind], ..flow(2, 5, 80) },
        FlowRecord { legs: Vec::new(), ..flow(2, 5, 80) },
    ] {
        let mut test = TestFolder::new();
        test.take([flow(1, 5, 80), other]);
        assert_eq!(test.counts(), [1, 1]);
    }
}

#[test]
fn writes_the_successes_before_a_failure_and_the_next_one_at_once() {
    let mut test = TestFolder::new();
    test.take((1..=4).flat_map(|millis| [flow(millis, 5, 9300), flow(millis, 6, 9300)]));
    test.take([FlowRecord { at: at(5), ..failure(7) }, flow(6, 5, 9300), flow(7, 5, 9300), flow(8, 6, 9300)]);
    assert_eq!(test.counts(), [1, 1, 3, 7, 1], "the other client's fold stays open");
    assert_eq!(parse(&test.emitted[4]).time, epoch().at(at(6)));
}

#[test]
fn the_newest_line_follows_the_newest_flow_within_20_seconds() {
    let mut test = TestFolder::new();
    for second in 1..400 {
        test.take([flow(second * 1000, 5, 80)]);
        assert!(test.emitted.last().unwrap().time() > epoch().at(at(second * 1000)) - Duration::from_secs(20));
    }
}

#[test]
fn a_pod_with_many_calls_leaves_room_for_the_others() {
    let mut test = TestFolder::new();
    test.take([flow(1, 5, 80), flow(2, 5, 80)]);
    test.take((0..5000).flat_map(|port| [flow(3, 9, port), flow(3, 9, port)]));
    assert_eq!(test.folder.copy_waiting().len(), 4096);
    let before = test.emitted.len();
    test.take((4..100).flat_map(|millis| [flow(millis, 5, 80), flow(millis, 6, 80)]));
    assert_eq!(test.emitted.len() - before, 2, "the new pod's first flow, and the fold that made room for it");
    let due = test.folder.next_tick().unwrap() + Duration::from_secs(1);
    test.folder.tick(due, &mut test.emitted);
    assert_eq!(test.emitted.len() - before, 2 + 128, "one step must fit into the journal's queue");
    test.folder.drain(&mut test.emitted);
    assert_eq!(test.counts().iter().sum::<u64>(), 2 + 10_000 + 2 * 96);
}

#[test]
fn a_fold_has_at_most_256_flows() {
    let mut test = TestFolder::new();
    test.take((0..600).map(|millis| flow(millis, 5, 80)));
    test.folder.drain(&mut test.emitted);
    assert_eq!(test.counts(), [1, 256, 256, 87]);
}
