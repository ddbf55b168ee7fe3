//! Tests of the queue and of the summaries, with the flows of a recorded mesh. The tests of the delivery are in
//! `tests/export`.

use super::*;
use crate::recorded_flows::{recorded_flows, to_failure};
use std::net::{IpAddr, Ipv4Addr};
use tracer_engine::record::{Attribution, FlowId};
use tracer_engine::socket::Handshake;
use tracer_istio::verdict::{Reason, Symptom};
use tracer_istio::walk::outcome::{Call, ClientBytes, MaybeKnown};

fn origin() -> Arc<Origin> {
    Arc::new(Origin { node: "n1".into(), started: "2026-11-23T09:00:00Z".parse().unwrap() })
}

fn builder(limit: usize) -> BatchBuilder {
    let counts = Arc::<ExportCounts>::default();
    BatchBuilder {
        encoder: BatchEncoder::new(&[], &origin()),
        origin: origin(),
        queue: Arc::new(BatchQueue::new(limit, Arc::clone(&counts))),
        counts,
        open: Default::default(),
    }
}

/// Returns a copy of the flow with a different client pod and different ports. Without this variation, the test's flows
/// would compress better than real flows do.
fn vary(flow: &FlowRecord, number: u64) -> FlowRecord {
    let mut flow = flow.clone();
    let random = |salt: u64| (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15 ^ (salt << 7)).rotate_left(23);
    let ip = IpAddr::V4(Ipv4Addr::new(10, 244, 3, random(1) as u8));
    flow.id = FlowId(number);
    flow.at = Ktime(number * 10_000_000 + random(2) % 10_000_000);
    (flow.client.ip, flow.client.port) = (ip, 32_768 + random(3) as u16 % 28_000);
    flow.handshake = Some(Handshake { client_isn: random(4) as u32, server_isn: random(5) as u32 });
    if let Attribution::Pod(pod) = &mut flow.client.identity {
        pod.pod.name = format!("web-{:x}", random(6) as u32 & 0xf_ffff).into();
    }
    for leg in &mut flow.legs {
        (leg.client.ip, leg.client.port) = (ip, 32_768 + random(7) as u16 % 28_000);
    }
    flow
}

/// The collector does not answer for ten minutes. Meanwhile, the node has 100 rejected flows a second, each from a
/// different pod. No flow is lost.
#[test]
fn the_queue_has_room_for_ten_minutes_of_rejected_flows() {
    const LIMIT: usize = 32 << 20;
    const SECONDS: u64 = 600;
    /// The test encodes flows for only this many seconds, as one batch for each second. It then repeats these batches
    /// to fill ten minutes.
    const DIFFERENT: u64 = 20;
    let flows = recorded_flows(|flow| flow.verdict.class == Class::Rejected);
    let mut batches = builder(LIMIT);
    for number in 0..DIFFERENT * 100 {
        let flow = vary(&flows[number as usize * 7 % flows.len()], number);
        let epoch = Epoch::from_boot("2026-11-23T10:00:00Z".parse().unwrap());
        let record = OutputRecord::from_flow(Box::new(flow), None, &origin(), epoch);
        batches.handle(ExportMessage::Record(record));
        if number % 100 == 99 {
            batches.handle(ExportMessage::Flush);
        }
    }
    let encoded = batches.queue.take_all();
    assert_eq!(encoded.len() as u64, DIFFERENT);
    for second in DIFFERENT..SECONDS + DIFFERENT {
        batches.queue.push(encoded[(second % DIFFERENT) as usize].clone());
    }
    let size: usize = batches.queue.take_all().iter().map(|batch| batch.body.len()).sum();
    assert_eq!(batches.counts.lost(), 0);
    println!("{} bytes per flow, {} MB in ten minutes", size as u64 / SECONDS / 100, size / 1_000_000);
    assert!(size > LIMIT / 10, "flows compress too well to be realistic: {size}");
}

#[test]
fn a_full_queue_evicts_summaries_first_and_then_the_oldest_records() {
    let batches = builder(100);
    let add = |content, count| {
        let records = RecordSpan { count, ..RecordSpan::default() };
        batches.queue.push(delivery::Batch {
            content,
            body: vec![0; 30].into(),
            records,
            reported_loss: RecordSpan::default(),
        });
    };
    add(BatchContent::Records, 1);
    add(BatchContent::Summaries, 10);
    add(BatchContent::Records, 2);
    add(BatchContent::Records, 4);
    assert_eq!(batches.counts.lost(), 10);
    add(BatchContent::Records, 8);
    assert_eq!((batches.counts.lost(), batches.counts.status().waiting), (11, 14));
    let left: Vec<_> = batches.queue.take_all().iter().map(|batch| batch.records.count).collect();
    assert_eq!(left, [2, 4, 8]);
}

#[test]
fn gaps_and_undetermined_flows_evict_no_failure_and_their_loss_has_its_time() {
    let mut batches = builder(10_000);
    let mut open = recorded_flows(|flow| flow.revises.is_none()).remove(0);
    open.verdict.class = Class::Undetermined;
    let failure = to_failure(open.clone(), Reason::KeepAliveRace);
    let mut gap = FlowRecord { verdict: open.verdict.clone(), ..failure.clone() };
    gap.failure.as_mut().unwrap().gap = Some(tracer_istio::gap::GapKind::GrpcStatus);
    let (epoch, begin) = (Epoch::from_boot(origin().started), open.at);
    for (minute, flow) in (0..40).zip([&failure].into_iter().chain([&gap, &open].into_iter().cycle())) {
        let flow = Box::new(FlowRecord { at: begin + Duration::from_mins(minute), ..flow.clone() });
        batches.handle(ExportMessage::Record(OutputRecord::from_flow(flow, None, &origin(), epoch)));
        batches.handle(ExportMessage::Flush);
    }
    let left = batches.queue.take_all();
    assert_eq!((left[0].content, left[0].records.until), (BatchContent::Failures, epoch.at(begin)));
    let mut lost = *batches.counts.unreported.lock().unwrap();
    for batch in &left {
        lost.join(batch.reported_loss);
    }
    assert_eq!(lost.count, 40 - left.len() as u64);
    assert_eq!((lost.since, lost.until), (epoch.at(begin), epoch.at(begin + Duration::from_mins(lost.count))));
}

#[test]
fn summaries_count_every_flow_and_their_number_is_bounded() {
    let flows = recorded_flows(|flow| flow.verdict.class != Class::Rejected && flow.revises.is_none());
    let mut summaries = FlowSummaries::new(Duration::from_mins(1));
    for round in 0..3 {
        for flow in &flows {
            summaries.add(&FlowRecord { id: FlowId(round), ..flow.clone() });
        }
    }
    let all = summaries.take_all();
    let count = |(_, repeated): &(_, Option<tracer_recording::aggregate::Repetition>)| repeated.map_or(1, |r| r.count);
    assert!(all.len() <= flows.len() && all.len() > 5, "{}", all.len());
    assert_eq!(all.iter().map(count).sum::<u64>(), 3 * flows.len() as u64);

    // A port scan.
    for port in 0..60_000 {
        let mut flow = flows[0].clone();
        flow.server.port = port;
        summaries.add(&flow);
    }
    let all = summaries.take_all();
    assert_eq!(all.iter().map(count).sum::<u64>(), 60_000);
    assert!(all.len() < 300, "{}", all.len());
    assert!(all.iter().any(|(_, repeated)| repeated.is_some_and(|repeated| repeated.various.port)));
}

#[test]
fn a_revised_verdict_does_not_count_as_another_flow() {
    let flow = recorded_flows(|flow| flow.verdict.class != Class::Rejected && flow.revises.is_none()).remove(0);
    let revision = FlowRecord { revises: Some((Class::OpaqueTcp, None)), ..flow.clone() };
    let mut summaries = FlowSummaries::new(Duration::from_mins(1));
    summaries.add(&revision);
    let all = summaries.take_all();
    assert!(all[0].1.is_none() && all[0].0.revises.is_some(), "{all:?}");
    summaries.add(&revision);
    summaries.add(&flow);
    let all = summaries.take_all();
    assert!(all[0].1.is_none() && all[0].0.revises.is_none(), "expected one flow without a revision: {all:?}");
}

#[test]
fn calls_with_different_hosts_have_summaries_of_their_own() {
    let is_http =
        |flow: &FlowRecord| matches!(flow.simulation.calls[..], [Call { sends: ClientBytes::Http { .. }, .. }]);
    let flow = recorded_flows(is_http).remove(0);
    for (hosts, expected) in [
        (["1.example.com", "2.example.com"], 2),
        (["10.244.1.20", "10.244.1.21:9200"], 1),
        (["[fd00::1]", "[fd00::2]:9200"], 1),
    ] {
        let mut summaries = FlowSummaries::new(Duration::from_mins(1));
        for name in hosts {
            let mut flow = flow.clone();
            flow.simulation.calls[0].sends =
                ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(name.into())) };
            summaries.add(&flow);
        }
        assert_eq!(summaries.take_all().len(), expected, "{hosts:?}");
    }
}

#[test]
fn exports_a_failure_of_any_class_without_counting_a_flow() {
    use opentelemetry_proto::tonic::common::v1::any_value::Value;
    use opentelemetry_proto::tonic::logs::v1::SeverityNumber;
    let mut failure = to_failure(recorded_flows(|_| true).remove(0), Reason::ServiceVip);
    failure.symptom = Some(Symptom::ApplicationError);
    let (sender, receiver) = SinkQueue::new();
    let summaries = FlowSummaries::new(Duration::from_mins(1));
    let mut exporter =
        RecordExporter { sender, full: Vec::new(), summaries, next_flush: Ktime(0), counts: Arc::default() };
    let epoch = Epoch::from_boot("2026-11-23T10:00:00Z".parse().unwrap());
    exporter.push(&OutputRecord::from_flow(Box::new(failure), None, &origin(), epoch));
    let Ok(ExportMessage::Record(record)) = receiver.try_recv().map(|queued| queued.message) else {
        panic!("the failure was not exported")
    };
    let log = to_log_record(&record);
    assert_eq!((&*log.event_name, log.severity_number()), ("mesh_tracer.failure", SeverityNumber::Warn));
    let value = |key: &str| log.attributes.iter().find(|attribute| attribute.key == key)?.value.clone()?.value;
    assert_eq!(value("mesh_tracer.flow.count"), None);
    assert_eq!(value("mesh_tracer.failure.count"), Some(Value::IntValue(7)));
    assert_eq!(value("http.response.status_code"), Some(Value::IntValue(503)));
    assert_eq!(value("mesh_tracer.response_flag"), Some(Value::StringValue("UC".to_owned())));
    assert_eq!(value("mesh_tracer.symptom"), Some(Value::StringValue("application-error".to_owned())));
}
