//! Tests how failures are counted, combined and distinguished from flows.

use crate::sample::{application_error, epoch, failure, gap, healthy, key, origin, pod, rejected};
use jiff::Timestamp;
use std::sync::Arc;
use std::time::Duration;
use tracer_engine::record::{FlowRecord, Reporter, ShedRecord};
use tracer_engine::socket::ShedCounts;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::verdict::{CandidateReason, Class, Reason};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes};
use tracer_recording::aggregate::FlowAggregator;
use tracer_recording::fair::RecordOwner;
use tracer_recording::inventory::Inventory;
use tracer_recording::output::{KEPT_APART_TEXTS, OutputRecord};
use tracer_recording::retention::Retention;

fn output(record: FlowRecord) -> Arc<OutputRecord> {
    OutputRecord::from_flow(Box::new(record), None, &origin(), epoch())
}

fn sent_by(client: &str, second: u64, mut record: FlowRecord) -> Box<FlowRecord> {
    record.client.identity = pod("shop", client, client);
    record.at = Ktime(0) + Duration::from_secs(second);
    Box::new(record)
}

#[test]
fn a_flood_keeps_exact_counts_and_delays_no_other_failure() {
    let mut aggregator = FlowAggregator::new();
    let mut records = Vec::new();
    let emit = &mut |flow, repeated| {
        records.extend(OutputRecord::from_flow(flow, repeated, &origin(), epoch()).to_public());
    };
    for second in 1..=100 {
        for port in 0..100 {
            for mut record in [failure(200), application_error(3)] {
                record.server.port = port + 100 * (second % 5) as u16;
                aggregator.take_failure(sent_by("flood", second, record), emit);
            }
            aggregator.take_flow(sent_by("busy", second, healthy()), emit);
            aggregator.take_failure(sent_by("busy", second, gap()), emit);
        }
        for _ in 0..2 {
            aggregator.take_failure(sent_by("busy", second, failure(5)), emit);
        }
    }
    aggregator.drain(emit);
    let counts = |client: &str, reason: &str| -> Vec<u64> {
        let is_wanted = |record: &&tracer_api::Record| {
            record.client.pod.as_deref() == Some(client) && record.reason.as_deref() == Some(reason)
        };
        records.iter().filter(is_wanted).map(tracer_api::Record::flow_count).collect()
    };
    let flood = counts("flood", "keep-alive-race");
    assert_eq!(flood.iter().sum::<u64>(), 100 * 100 * 200);
    assert!(flood.len() < 1500, "{} records", flood.len());
    assert_eq!(counts("flood", "service-vip").iter().sum::<u64>(), 100 * 100 * 3);
    assert_eq!(counts("busy", "keep-alive-race"), [5; 200]);
    assert_eq!(counts("busy", "service-vip").iter().sum::<u64>(), 100 * 100);
}

#[test]
fn a_failure_at_the_destination_is_charged_to_its_client() {
    let arrived = FlowRecord { reporter: Reporter::Destination, handshake: None, ..failure(1) };
    assert_eq!(RecordOwner::of(&arrived), RecordOwner::Pod(key("shop", "web-0")));
}

#[test]
fn the_inventory_ignores_failures() {
    let with_call = |mut record: FlowRecord| {
        record.simulation.calls.push(Call {
            from: CallSource::Ip(record.client.ip),
            to: Endpoint::new(record.server.ip, record.server.port),
            sends: ClientBytes::Other,
            uid: None,
            request: None,
            circumstances: Circumstances::default(),
        });
        record
    };
    for (record, connections) in [(with_call(application_error(9)), 0), (with_call(healthy()), 1)] {
        let mut of_flows = Inventory::new(10, Timestamp::UNIX_EPOCH);
        of_flows.add_flow(&record, Timestamp::UNIX_EPOCH);
        let mut of_journal = Inventory::new(10, Timestamp::UNIX_EPOCH);
        assert!(of_journal.add_record(&output(record).to_public().unwrap()));
        assert_eq!((of_flows.len(), of_journal.len()), (connections, connections));
    }
}

#[test]
fn the_text_of_a_line_shows_whether_its_record_is_kept_apart() {
    let withdrawn = FlowRecord { revises: Some((Class::Rejected, None)), ..healthy() };
    let mut uncertain = healthy();
    uncertain.verdict.candidates = vec![CandidateReason { reason: Reason::Refused, cause: None }; 2];
    let records = [(rejected(), true), (application_error(1), true), (withdrawn, true), (uncertain, false)];
    for (record, is_kept) in records {
        let record = output(record);
        let has_text = KEPT_APART_TEXTS.iter().any(|text| record.line().contains(text));
        assert_eq!((record.is_kept_apart(), has_text), (is_kept, is_kept), "{}", record.line());
    }
}

#[test]
fn a_service_that_istiod_must_push_again_gets_a_new_label() {
    let mut record = failure(1);
    record.failure.as_mut().unwrap().push_again = Some(key("shop", "db"));
    let fix = output(record).to_public().unwrap().failure.unwrap().fix.unwrap();
    assert_eq!(
        fix.commands,
        [r#"kubectl label service db --namespace shop --overwrite mesh-tracer/pushed="$(date +%s)""#]
    );
}

#[test]
fn a_shed_notice_is_kept_apart_only_if_it_counts_failures() {
    let busy = ShedCounts { connects: 9, accepts: 9, unread: 9, untracked: 9, ..ShedCounts::default() };
    for (counts, expected) in [
        (busy, Retention::Gap),
        (ShedCounts { failed_connects: 1, ..busy }, Retention::Failure),
        (ShedCounts { error_answers: 1, ..busy }, Retention::Failure),
        (ShedCounts { other_failures: 1, ..busy }, Retention::Failure),
    ] {
        let FlowRecord { at, client, .. } = healthy();
        let shed = ShedRecord { at, since: at, ip: client.ip, owner: client.identity, counts, hides_peers: false };
        assert_eq!(OutputRecord::from_shed(Box::new(shed), &origin(), epoch()).retention(), expected);
    }
}
