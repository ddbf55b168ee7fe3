//! Which rejections become Kubernetes Events, and how often.

use crate::metrics::mark;
use crate::sample::{application_error, epoch, failure, healthy, key, pod, rejected};
use std::time::Duration;
use tracer_daemon::sink::kubernetes_events::{EventCorrelator, InvolvedObject, RejectionEvent};
use tracer_engine::record::{
    Attribution, EvidenceKind, FlowOutcome, FlowRecord, LegKind, LegRecord, Traffic, UnknownReason,
};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Class, Reason};

/// Returns the record of a call that is rejected `second` seconds after a fixed start time.
fn rejected_at(second: u64) -> FlowRecord {
    FlowRecord { at: Ktime(0) + Duration::from_secs(100 + second), ..rejected() }
}

/// Returns the Events that the daemon on the destination's node creates for these records.
fn events_of(records: impl IntoIterator<Item = FlowRecord>) -> Vec<RejectionEvent> {
    events_on_node("n1", records)
}

fn events_on_node(node: &str, records: impl IntoIterator<Item = FlowRecord>) -> Vec<RejectionEvent> {
    let mut correlator = EventCorrelator::new(node.into());
    records.into_iter().filter_map(|record| correlator.take(&record, epoch())).collect()
}

#[test]
fn reports_a_repeated_rejection_with_its_remedy() {
    let [event] = &events_of((0..3).map(rejected_at))[..] else { panic!("expected an Event for the third rejection") };
    assert_eq!(event.regarding, InvolvedObject::Pod(key("search", "es-2")));
    assert_eq!((&*event.reason, event.count), ("PlaintextToStrict", 3));
    assert_eq!(event.last.duration_since(event.first).as_secs(), 2);
    let note = &event.note;
    assert!(note.starts_with("shop/web-0 -> search/es-2:9300 plaintext-to-strict (port-undeclared): "), "{note}");
    assert!(note.contains("Add the port to a headless Service") && note.len() <= 1024, "{note}");
}

#[test]
fn needs_three_rejections_without_a_long_pause() {
    assert_eq!(events_of([0, 1].map(rejected_at)), []);
    assert!(events_of([0, 1, 700, 701].map(rejected_at)).is_empty(), "after ten minutes the count starts again");
    let [before, after] = &events_of([0, 1, 2, 700, 701, 702].map(rejected_at))[..] else {
        panic!("expected two Events")
    };
    assert_eq!((before.count, after.count), (3, 3));
    assert_eq!(before.series, after.series);
    assert_eq!(
        events_of([900, 901, 902].map(rejected_at))[0].series,
        before.series,
        "a new daemon continues the Event"
    );
}

#[test]
fn updates_a_continuing_rejection_every_five_minutes() {
    let counts: Vec<u64> = events_of((0..900).map(rejected_at)).iter().map(|event| event.count).collect();
    assert_eq!(counts, [3, 303, 603]);
    let series: Vec<String> = events_of((0..900).map(rejected_at)).into_iter().map(|event| event.series).collect();
    assert!(series.iter().all(|one| *one == series[0]), "one Event");
}

#[test]
fn counts_by_client_workload_and_port() {
    let from = |name: &str, second| {
        let mut record = rejected_at(second);
        record.client.identity = pod("shop", name, "web");
        record
    };
    assert_eq!(events_of([from("web-0", 0), from("web-1", 1), from("web-2", 2)]).len(), 1);
    let to = |port, second| {
        let mut record = rejected_at(second);
        record.server.port = port;
        record
    };
    assert_eq!(events_of([to(1, 0), to(2, 1), to(3, 2)]), []);
}

#[test]
fn reports_on_the_service_if_the_pod_is_unknown() {
    let server = |identity: Attribution| {
        move |second| {
            let mut record = rejected_at(second);
            record.server.identity = identity.clone();
            record
        }
    };
    let service = events_of((0..3).map(server(Attribution::Service(key("search", "es")))));
    assert_eq!(service[0].regarding, InvolvedObject::Service(key("search", "es")));
    assert_eq!(events_of((0..3).map(server(Attribution::External))), []);
    assert_eq!(events_of((0..3).map(server(Attribution::Unknown(UnknownReason::PodNotSeenYet)))), []);
}

#[test]
fn ignores_probes_other_classes_and_unchanged_revisions() {
    let events_with = |change: fn(&mut FlowRecord)| {
        events_of((0..9).map(|second| {
            let mut record = rejected_at(second);
            change(&mut record);
            record
        }))
    };
    assert_eq!(events_with(|record| record.traffic = Traffic::Probe), []);
    assert_eq!(events_with(|record| record.verdict.class = Class::Undetermined), []);
    assert_eq!(events_with(|record| record.revises = Some((Class::Rejected, Some(Reason::PlaintextToStrict)))), []);
    assert_eq!(events_with(|record| record.revises = Some((Class::Undetermined, None))).len(), 1, "a new rejection");
}

/// If the connection reached the destination's pod, the daemon on the destination's node writes the Event. If not, the
/// daemon on the client's node writes it. Here, the facts place the destination's pod on `n1`, and the daemon under
/// test runs on `n2`.
#[test]
fn leaves_the_event_to_the_node_that_the_call_reached() {
    assert!(events_on_node("n2", (0..3).map(rejected_at)).is_empty(), "the connection reached the pod on n1");
    let never_arrived = |second| {
        let mut record = rejected_at(second);
        record.legs[1].outcome = FlowOutcome::Refused;
        record
    };
    assert_eq!(events_on_node("n2", (0..3).map(never_arrived)).len(), 1, "the call has no socket on n1");
    let seen_in_both_pods = |second| {
        let mut record = rejected_at(second);
        let inbound = LegRecord { kind: LegKind::Inbound, ..record.legs[1].clone() };
        record.legs.push(inbound);
        record
    };
    let events = events_on_node("n2", (0..3).map(seen_in_both_pods));
    assert_eq!(events.len(), 1, "n2 saw the sockets of both pods, so both pods run on n2, whatever the facts say");
}

/// Rejected calls from very many addresses must not fill the memory or overload the API server.
#[test]
fn limits_the_number_of_events() {
    let from = |client: u32, second| {
        let mut record = rejected_at(second);
        record.client.identity = Attribution::External;
        record.client.ip = std::net::Ipv4Addr::from(0x0a00_0000 + client).into();
        record
    };
    let once_each = (0..2000).map(|client| from(client, 0));
    let last_again = [0, 0].map(|_| from(1999, 0));
    let first_again = [0, 0].map(|_| from(0, 0));
    let notes: Vec<_> =
        events_of(once_each.chain(last_again).chain(first_again)).into_iter().map(|one| one.note).collect();
    assert!(
        notes.len() == 1 && notes[0].starts_with("10.0.7.207 -> "),
        "only the last thousand clients are counted: {notes:?}"
    );
    let at_once = (0..100_000).flat_map(|client| [0, 0, 0].map(|second| from(client, second)));
    assert_eq!(events_of(at_once).len(), 25);
    let slower = (0..1000).flat_map(|client| [0, 0, 0].map(|_| from(client, u64::from(client))));
    assert_eq!(events_of(slower).len(), 25 + 99, "25 Events are allowed at once, and one more every ten seconds");
}

/// A port scanner tries each port three times, which is enough for one Event per port. These Events use up the rate
/// limit. The rejections of `shop/web-0` must still get their Event.
#[test]
fn leaves_events_for_other_pods_during_a_port_scan() {
    let scan = (0..2000_u16).flat_map(|port| {
        (0..3).map(move |_| {
            let mut record = rejected_at(0);
            record.client.identity = pod("shop", "scanner", "scanner");
            record.server.port = port;
            record
        })
    });
    let notes: Vec<_> = events_of(scan.chain((1..4).map(rejected_at))).into_iter().map(|one| one.note).collect();
    assert_eq!(notes.len(), 26, "{notes:?}");
    assert!(notes[25].starts_with("shop/web-0 -> search/es-2:9300 "), "{}", notes[25]);
}

#[test]
fn names_an_unconfirmed_client_by_its_address() {
    let forged = |second| FlowRecord { client_unconfirmed: true, ..rejected_at(second) };
    let [event] = &events_of((0..3).map(forged))[..] else { panic!("expected an Event for the third rejection") };
    assert!(event.note.starts_with("10.244.0.5 -> search/es-2:9300 "), "{}", event.note);
}

#[test]
fn reports_failed_requests_with_their_flag_and_details() {
    let [event] = &events_on_node("n2", [failure(62)])[..] else { panic!("expected an Event") };
    assert_eq!((&*event.reason, event.count), ("KeepAliveRace", 62));
    let note = &event.note;
    assert!(note.starts_with("shop/web-0 -> search/es-2:9300 keep-alive-race, 503 UC: "), "{note}");
    assert!(note.contains(" It was idle for 50 ms. Make the sender"), "{note}");

    let mut unexplained = failure(3);
    unexplained.verdict.reason = None;
    unexplained.client.ip = std::net::Ipv4Addr::UNSPECIFIED.into();
    let [event] = &events_of([unexplained])[..] else { panic!("expected an Event") };
    assert!(event.reason == "RequestFailed" && event.note.starts_with("unknown client -> "), "{event:?}");
}

#[test]
fn ignores_errors_of_applications_and_failed_probes() {
    assert_eq!(events_of([application_error(100), FlowRecord { traffic: Traffic::Probe, ..failure(100) }]), []);
}

#[test]
fn harmless_records_get_no_event_and_take_no_room() {
    let harmless = (0..2000).flat_map(|port| {
        let marked = [EvidenceKind::StrayClient, EvidenceKind::OptionalName].map(|kind| mark(failure(3), kind));
        marked.into_iter().chain([healthy()]).map(move |mut record| {
            record.server.port = port;
            record
        })
    });
    let events = events_of([0, 1].map(rejected_at).into_iter().chain(harmless).chain([rejected_at(2)]));
    assert!(events.len() == 1 && events[0].reason == "PlaintextToStrict", "{events:?}");
}

#[test]
fn a_full_table_keeps_the_rejection_that_goes_on() {
    let records = (0..3000).map(|number| {
        let mut record = rejected_at(0);
        record.server.port = if number % 1000 == 0 { 9300 } else { number };
        record
    });
    assert_eq!(events_of(records).len(), 1);
}
