//! Tests what the daemon still knows after healthy traffic has filled its backlog and its journal.

use super::{END, Served, next};
use crate::sample::{application_error, epoch, failure, gap, healthy, origin, pod, rejected};
use jiff::Timestamp;
use serde_json::json;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tracer_api::{Line, Loss, Outage, OutageCause, SearchTexts};
use tracer_daemon::config::JournalTarget;
use tracer_daemon::sink::RecordHub;
use tracer_daemon::sink::journal::Journal;
use tracer_engine::record::{FlowId, FlowRecord, VerdictScope};
use tracer_istio::net::Ktime;
use tracer_recording::aggregate::FlowAggregator;
use tracer_recording::journal::{failure_journal, predecessor, state_file};
use tracer_recording::output::OutputRecord;
use tracer_recording::waiting::WaitingProblems;

/// Room for a few hundred records.
const SMALL: u64 = 400_000;

fn time(second: u64) -> Timestamp {
    epoch().at(Ktime(0) + Duration::from_secs(second))
}

/// Returns a record whose id is its time in seconds.
fn at(second: u64, record: FlowRecord) -> Arc<OutputRecord> {
    let record = FlowRecord { at: Ktime(0) + Duration::from_secs(second), id: FlowId(second), ..record };
    OutputRecord::from_flow(Box::new(record), None, &origin(), epoch())
}

fn open(path: &Path, size: u64) -> (Journal, Arc<RecordHub>) {
    let journal = Journal::open(JournalTarget::File(path.to_owned()), size).unwrap().with_failure_journal(size);
    let hub = RecordHub::with_journal(origin(), journal.files());
    (journal, hub)
}

/// Passes records to the hub and the journal, as the daemon does, and waits until they are written.
fn run_daemon(path: &Path, size: u64, records: &[Arc<OutputRecord>]) -> Arc<RecordHub> {
    let (journal, hub) = open(path, size);
    let (mut queue, thread) = journal.start(|| ()).unwrap();
    hub.publish(records);
    for record in records {
        queue.push(record);
    }
    drop(queue);
    thread.join().unwrap();
    hub
}

/// Returns the ids of the records since this second. Notices of loss are `Err`.
async fn ask_since(served: &Served, second: u64, texts: &[&[&str]]) -> Vec<Result<u64, Loss>> {
    let request = json!({"observe": {"backlog": "all", "follow": false, "since": time(second), "texts": texts}});
    let mut lines = served.ask(&request.to_string()).await;
    let mut ids = Vec::new();
    while let Some(id) = next(&mut lines).await {
        ids.push(id);
    }
    assert_eq!(ids.pop(), END);
    ids
}

#[tokio::test]
async fn failures_outlast_healthy_traffic_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let record = |second| match second {
        1 | 3590 => at(second, failure(3)),
        2 => at(second, rejected()),
        3 => at(second, application_error(1)),
        _ => at(second, healthy()),
    };
    run_daemon(&path, SMALL, &(1..=3600).map(record).collect::<Vec<_>>());
    let (_journal, hub) = open(&path, SMALL);
    let complete = hub.journal().journal_since().unwrap();
    assert!(time(3000) < complete && complete < time(3590), "{complete}");
    assert!(hub.failures_since() <= time(1), "{}", hub.failures_since());

    let served = Served::with_hub(hub);
    let ids: Vec<_> = ask_since(&served, 0, &[]).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(ids[..3], [1, 2, 3]);
    assert!(time(ids[3]) <= complete);
    assert_eq!(ids[3..], (ids[3]..=3600).collect::<Vec<_>>());
    assert_eq!(ask_since(&served, 2, &[&["keep-alive-race", "application-error"], &["es-2"]]).await, [Ok(3), Ok(3590)]);
}

/// Returns the number of failures since this second, and the times whose gaps are missing.
fn search_gaps(hub: &RecordHub, second: u64) -> (usize, Vec<(Timestamp, Timestamp)>) {
    let text =
        String::from_utf8(hub.search(time(second), &SearchTexts::default(), false).0.next_chunk(usize::MAX)).unwrap();
    let outages = text.lines().filter_map(|line| Outage::from_line(line.as_bytes()));
    let evicted = outages.filter(|outage| outage.cause == OutageCause::GapsEvicted);
    (
        text.lines().filter(|line| line.contains("keep-alive-race")).count(),
        evicted.map(|outage| (outage.since, outage.time)).collect(),
    )
}

#[test]
fn gaps_evict_no_failure_and_their_own_eviction_is_admitted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let lost = |second| {
        OutputRecord::from_loss(
            Ktime(0) + Duration::from_secs(second),
            Loss { events: 1, records: 0 },
            &origin(),
            epoch(),
        )
    };
    let record = |second| match second {
        1 => at(1, failure(1)),
        2..100 => lost(second),
        _ => at(second, gap()),
    };
    let records: Vec<_> = (1..=3000).map(record).collect();
    let in_memory = RecordHub::new(origin());
    in_memory.publish(&records);
    assert_eq!(
        search_gaps(&in_memory, 0),
        (1, vec![(gap().failure.map(|own| epoch().at(own.since)).unwrap(), time(952))])
    );
    assert_eq!(search_gaps(&in_memory, 953), (0, vec![]));
    let sent = in_memory.search(time(0), &SearchTexts::default(), false).0.next_chunk(usize::MAX);
    let for_older_readers = r#""cause":"failures-unwritten","gaps_evicted":true}"#;
    assert!(String::from_utf8(sent).unwrap().contains(for_older_readers));

    let run = |records: &[Arc<OutputRecord>], second| {
        let (mut journal, hub) = open(&path, SMALL);
        journal.resume(&origin().node, time(second), Duration::ZERO);
        let (mut queue, thread) = journal.start(|| ()).unwrap();
        for record in records {
            queue.push(record);
        }
        queue.finish(Vec::new(), time(3001));
        thread.join().unwrap();
        hub
    };
    run(&records, 0);
    let kept = fs::read_to_string(failure_journal(&path)).unwrap();
    let (notices, others): (Vec<_>, Vec<_>) = kept.lines().partition(|line| line.ends_with(for_older_readers));
    assert_eq!(others.len(), 99, "the failure and the notices of lost events");
    let admitted = Outage::from_line(notices.last().unwrap().as_bytes()).unwrap();
    for _restart in 0..2 {
        let hub = run(&[], 3001);
        let (failures, missing) = search_gaps(&hub, 0);
        assert_eq!((failures, Some(missing[0].1)), (1, hub.journal().journal_since()));
        assert_eq!(missing, [(admitted.since, admitted.time)]);
        assert_eq!(search_gaps(&hub, 2990), (0, vec![]));
        assert!(fs::read_to_string(state_file(&path)).unwrap().contains("gaps-written"));
    }
}

#[test]
fn pods_that_ended_long_ago_leave_the_backlogs_to_a_new_incident() {
    let hub = RecordHub::new(origin());
    for minute in 0..3000 {
        let mut of_job = rejected();
        of_job.client.identity = pod("shop", &format!("job-{minute}"), "job");
        hub.publish(&[at(60 * minute, of_job)]);
    }
    hub.publish(&(180_000..180_100).map(|second| at(second, failure(1))).collect::<Vec<_>>());
    assert_eq!(search_gaps(&hub, 180_000).0, 100);
    assert!(hub.failures_since() < time(90_000) && hub.complete_since() < Some(time(90_000)));
}

#[tokio::test]
async fn sends_each_record_once_whether_it_is_in_a_file_or_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let record = |second: u64| at(second, if second.is_multiple_of(7) { failure(1) } else { healthy() });
    // The journal has several steps of the search for its first relevant line.
    let hub = run_daemon(&dir.path().join("flows.jsonl"), 64 << 20, &(1..=4000).map(record).collect::<Vec<_>>());
    // These records still wait for the journal.
    hub.publish(&[record(4001), record(4004)]);
    let served = Served::with_hub(hub);
    for since in [1, 1900, 3999] {
        let expected: Vec<_> = (since..=4001).chain([4004]).map(Ok).collect();
        assert_eq!(ask_since(&served, since, &[]).await, expected);
    }

    let request = json!({"observe": {"backlog": "all", "follow": true, "since": time(4004)}});
    let mut lines = served.ask(&request.to_string()).await;
    assert_eq!([next(&mut lines).await, next(&mut lines).await], [Some(Ok(4004)), END]);
    served.publish([5000]);
    assert_eq!(next(&mut lines).await, Some(Ok(5000)));
}

#[tokio::test]
async fn keeps_failures_in_memory_without_a_journal() {
    let served = Served::start();
    let flow = OutputRecord::from_flow(Box::new(FlowRecord { id: FlowId(1), ..healthy() }), None, &origin(), epoch());
    served.hub.publish(&[at(1, failure(2)), flow, at(2, rejected())]);
    let is_failure = |record: &FlowRecord| record.scope == VerdictScope::Failure;
    assert!(served.hub.find(&origin().record_id(FlowId(1)), is_failure).unwrap().flow().is_some_and(is_failure));

    served.hub.publish(&(3..3000).map(|second| at(second, healthy())).collect::<Vec<_>>());
    assert_eq!(ask_since(&served, 0, &[&["rejected"]]).await, [Ok(1), Ok(2)]);
    assert_eq!((served.hub.journal().journal_since(), served.hub.failures_since()), (None, origin().started));
    for (id, expected) in [(1, r#"{"explained":1}"#), (2, r#"{"explained":2}"#), (3, "no longer")] {
        let request = json!({"explain": origin().record_id(FlowId(id))});
        let answer = served.ask(&request.to_string()).await.next_line().await.unwrap().unwrap();
        assert!(answer.contains(expected), "{answer}");
    }
}

#[test]
fn a_flood_of_failures_keeps_the_size_limit_and_moves_the_time_of_completeness() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let hub = run_daemon(&path, SMALL, &(1..=3000).map(|second| at(second, failure(1))).collect::<Vec<_>>());
    let size = |path: &Path| fs::metadata(path).unwrap().len();
    assert!(size(&failure_journal(&path)) + size(&predecessor(&failure_journal(&path))) <= SMALL / 4);
    assert_eq!(hub.failures_since(), time(3000 - 2048), "the memory reaches further back than these small files");
    assert!(hub.journal().failures_since() > Some(time(2500)));
}

#[test]
fn skips_damaged_lines_and_removes_control_characters() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let line = |second| at(second, healthy()).line().to_string();
    let long = line(2).replace("es-2", &"x".repeat(3 << 20));
    fs::write(predecessor(&path), [line(1), long, line(3)[..200].to_owned()].concat()).unwrap();
    let forged = line(5).replace("es-2", "\u{1b}[2J");
    fs::write(&path, [line(4), "\0\0garbage\n\n".to_owned(), forged, line(6)[..200].to_owned()].concat()).unwrap();
    let (mut search, _) = open(&path, 64 << 20).1.search(Timestamp::MIN, &SearchTexts::default(), false);
    let found = String::from_utf8(search.next_chunk(usize::MAX)).unwrap();
    assert_eq!(found, [line(1), line(4), line(5).replace("es-2", " [2J")].concat());
}

/// Returns the parsed lines of a search for all records.
fn search_all(hub: &RecordHub) -> Vec<Line> {
    let (mut search, _) = hub.search(time(0), &SearchTexts::default(), false);
    let text = String::from_utf8(search.next_chunk(usize::MAX)).unwrap();
    text.lines().map(|line| tracer_api::read_line(line).unwrap()).collect()
}

#[test]
fn a_search_has_each_flow_once_whether_its_fold_is_written_queued_or_open() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, hub) = open(&dir.path().join("flows.jsonl"), 64 << 20);
    hub.set_fold(Some(Duration::from_mins(5)));
    let flows: Vec<_> = (1..=3000).map(|second| at(second, FlowRecord { drops: Vec::new(), ..healthy() })).collect();
    let stored = hub.publish(&flows);
    let written: Vec<_> = stored[..stored.len() - 3].iter().map(|record| record.line().clone()).collect();
    journal.write(&written).unwrap();
    let count = |line: &Line| if let Line::Record(record) = line { record.flow_count() } else { panic!("{line:?}") };
    assert!(hub.folded_since().is_some() && stored.len() < 200);
    assert_eq!(search_all(&hub).iter().map(count).sum::<u64>(), 3000);
    assert!(hub.subscribe().0.iter().all(|record| record.count_repeats() == 0), "the backlog has single flows");
}

#[test]
fn a_search_admits_what_neither_a_full_disk_nor_the_backlog_has() {
    for (flows, is_lost) in [(100, false), (3000, true)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows.jsonl");
        // The rotation fails, because a folder has the name of the rotated file.
        fs::create_dir(predecessor(&path)).unwrap();
        let size = 6 * at(1, healthy()).line().len() as u64;
        let hub = run_daemon(&path, size, &(1..=flows).map(|second| at(second, healthy())).collect::<Vec<_>>());
        let notices: Vec<_> = search_all(&hub).into_iter().filter(|line| matches!(line, Line::Lost(_))).collect();
        assert_eq!(notices, Vec::from_iter(is_lost.then_some(Line::Lost(Loss { events: 0, records: flows - 3 }))));
    }
}

#[test]
fn each_daemon_admits_the_time_since_its_predecessor_held_records() {
    let dir = tempfile::tempdir().unwrap();
    let (path, node) = (dir.path().join("flows.jsonl"), "n".repeat(253).into());
    let ktime = |second| Ktime(0) + Duration::from_secs(second);
    let mut restarts = Vec::new();
    // Each daemon runs for 100 seconds. The second and the third one are killed.
    for run in 0..10 {
        let (mut journal, _) = open(&path, SMALL);
        journal.resume(&node, time(run * 1000), Duration::from_secs(5));
        restarts = journal.counts().restarts();
        let (mut queue, thread) = journal.start(|| ()).unwrap();
        queue.report_progress(ktime(run * 1000 + 100), epoch(), || ((run == 2).then(|| ktime(2010)), None));
        if matches!(run, 1 | 2) {
            drop(queue);
        } else {
            queue.finish(Vec::new(), time(run * 1000 + 100));
        }
        thread.join().unwrap();
    }
    let times = |outage: &Outage| (outage.cause, outage.since, outage.time);
    for file in [failure_journal(&path), path] {
        let text = fs::read_to_string(file).unwrap();
        let notices: Vec<_> = text.lines().map(|line| times(&Outage::from_line(line.as_bytes()).unwrap())).collect();
        assert_eq!(
            notices,
            [(1070, 2000), (2010, 3000)].map(|(since, end)| (OutageCause::Killed, time(since), time(end)))
        );
    }
    let wanted = [(100, 5000), (5100, 6000), (6100, 7000), (7100, 8000), (8100, 9000)];
    let wanted = wanted.map(|(since, until)| (OutageCause::Restart, time(since), time(until)));
    assert_eq!(restarts.iter().map(times).collect::<Vec<_>>(), wanted);
}

#[test]
fn a_search_has_each_rejection_of_a_busy_pod_at_once() {
    let (hub, mut aggregator, mut waiting) =
        (RecordHub::new(origin()), FlowAggregator::new(), WaitingProblems::default());
    let search = |is_following| {
        let lines = hub.search(time(0), &SearchTexts::default(), is_following).0.next_chunk(usize::MAX);
        let lines = String::from_utf8(lines).unwrap();
        let count = |line| match tracer_api::read_line(line) {
            Ok(Line::Record(record)) => record.repeated.map_or(1, |repeated| repeated.count),
            other => panic!("{other:?}"),
        };
        lines.lines().map(count).sum::<u64>()
    };
    for second in 1..=35 {
        let (at, mut batch) = (Ktime(0) + Duration::from_secs(second), Vec::new());
        // The healthy flows use up the pod's allowance.
        let healthy = FlowRecord { at, verdict: healthy().verdict, ..rejected() };
        let healthy = std::iter::repeat_n(healthy, if second == 1 { 2100 } else { 2 });
        for record in healthy.chain([FlowRecord { at, id: FlowId(1000 + second), ..rejected() }]) {
            aggregator.take_flow(Box::new(record), &mut |flow, repeated| {
                batch.push(OutputRecord::from_flow(flow, repeated, &origin(), epoch()));
            });
        }
        batch.retain(|record| record.is_kept_apart());
        hub.publish_with_waiting(&batch, waiting.refresh(&aggregator, &origin(), epoch()));
        assert_eq!(search(false), second);
    }
    assert!(search(true) < 35, "a reader that follows would get the waiting flows twice");
    assert!(hub.find(&origin().record_id(FlowId(1034)), |_| true).is_ok());
}
