//! Tests how similar flows are combined into one record if a pod opens too many connections.

use crate::sample::{ip, key, pod, rejected};
use std::time::Duration;
use tracer_engine::record::{Attribution, FlowOutcome, FlowRecord, GatewayVisit};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::Class;
use tracer_recording::aggregate::{DifferingFields, FlowAggregator, Repetition};

const HOUR: u64 = 3600;
const PORTS: u64 = 16_384;

/// An aggregator with the records that it has emitted.
#[derive(Default)]
struct TestAggregator {
    aggregator: FlowAggregator,
    emitted: Vec<(Box<FlowRecord>, Option<Repetition>)>,
}

fn at(millis: u64) -> Ktime {
    Ktime(0) + Duration::from_secs(HOUR) + Duration::from_millis(millis)
}

fn flow(millis: u64, client: &str, port: u16) -> FlowRecord {
    let mut record = FlowRecord { at: at(millis), ..rejected() };
    record.client.identity = pod("shop", client, client);
    record.server.port = port;
    record
}

impl TestAggregator {
    fn take(&mut self, records: impl IntoIterator<Item = FlowRecord>) {
        for record in records {
            self.aggregator.take_flow(Box::new(record), &mut |flow, repeated| self.emitted.push((flow, repeated)));
        }
    }

    /// Calls `tick` whenever it is due, as the engine's thread does.
    fn tick_until(&mut self, millis: u64) {
        while let Some(due) = self.aggregator.next_tick().filter(|due| *due <= at(millis)) {
            self.aggregator.tick(due, &mut |flow, repeated| self.emitted.push((flow, repeated)));
        }
    }

    fn drain(&mut self) {
        self.aggregator.drain(&mut |flow, repeated| self.emitted.push((flow, repeated)));
    }

    fn of_client(&self, client: &str) -> Vec<&(Box<FlowRecord>, Option<Repetition>)> {
        let is_client = |identity: &Attribution| matches!(identity, Attribution::Pod(pod) if *pod.pod.name == *client);
        self.emitted.iter().filter(|(flow, _)| is_client(&flow.client.identity)).collect()
    }

    fn count_flows(&self, client: &str) -> u64 {
        self.of_client(client).iter().map(|(_, repeated)| repeated.map_or(1, |repeated| repeated.count)).sum()
    }
}

#[test]
fn bounds_the_records_of_port_scans_without_losing_flows() {
    let mut aggregated = TestAggregator::default();
    let scans = (0..4 * PORTS).map(|number| flow(number / 4, "scanner", (number % PORTS) as u16));
    aggregated.take(scans);
    // Another pod opens connections right after the scan.
    aggregated.take((0..200).map(|number| flow(PORTS + number, "good", 9300)));
    aggregated.tick_until(20_000);
    aggregated.drain();
    assert_eq!(aggregated.count_flows("scanner"), 4 * PORTS);
    let lines = aggregated.of_client("scanner").len();
    assert!(lines < 5000, "{lines} records");
    let good = aggregated.of_client("good");
    assert!(good.len() == 200 && good.iter().all(|(_, repeated)| repeated.is_none()), "{}", good.len());
}

#[test]
fn emits_fewer_and_fewer_records_of_a_long_scan() {
    let mut aggregated = TestAggregator::default();
    // Ten ports a second, each only once.
    for second in 0..HOUR {
        aggregated.take((0..10).map(|number| flow(second * 1000, "scanner", (second * 10 + number) as u16)));
    }
    let lines = aggregated.of_client("scanner").len() as u64;
    assert!(lines < 2048 + 2 * HOUR, "{lines} records of {} flows", 10 * HOUR);
}

#[test]
fn aggregated_records_have_time_count_and_differences() {
    // Each of a pod's first 2048 flows gets a record of its own. This uses up the pod's allowance of records, so its
    // further flows are grouped.
    let mut aggregated = TestAggregator::default();
    aggregated.take((0..2048).map(|_| flow(0, "busy", 80)));
    assert_eq!(aggregated.emitted.len(), 2048, "every record is emitted in full");
    aggregated.emitted.clear();
    aggregated.take([flow(1, "busy", 80)]);
    assert_eq!(aggregated.emitted.len(), 1, "the first record of a group is emitted at once");
    aggregated.take((2..12).map(|millis| flow(millis, "busy", 80)));
    assert_eq!(aggregated.emitted.len(), 1);
    aggregated.tick_until(1001);
    let (last, repeated) = aggregated.emitted.pop().unwrap();
    assert_eq!(
        (last.at, repeated),
        (at(11), Some(Repetition { count: 10, since: at(2), various: DifferingFields::default() }))
    );
    // The allowance grows by one each second. The group's record at 1001 ms did not reduce the allowance. So the
    // allowance is two records at 2000 ms. Three flows arrive at this time, and the first two are emitted immediately.
    // The third flow waits for the group's next record. The pause between a group's records doubles each time: the
    // group emitted at 1 ms and at 1001 ms, so its next record is due at 3001 ms.
    aggregated.take((0..3).map(|_| flow(2000, "busy", 80)));
    aggregated.tick_until(3000);
    assert_eq!(aggregated.emitted.len(), 3);
    aggregated.tick_until(3001);
    assert_eq!(aggregated.emitted.len(), 4);
    assert_eq!(aggregated.emitted.pop().unwrap().1, None, "a single record is no repetition");
}

#[test]
fn flows_over_the_group_limit_share_one_group() {
    let mut aggregated = TestAggregator::default();
    aggregated.take((0..2048).map(|_| flow(0, "scanner", 80)));
    aggregated.take((0..10_000).map(|number| flow(1, "scanner", number)));
    aggregated.emitted.clear();
    aggregated.take((0..2).map(|number| {
        let mut record = flow(2, "scanner", 20_000 + u16::from(number));
        record.server.ip = ip(number);
        record
    }));
    aggregated.drain();
    let largest = aggregated.emitted.iter().filter_map(|(_, repeated)| *repeated).max_by_key(|repeated| repeated.count);
    let Some(Repetition { count, various, .. }) = largest else { panic!("nothing was aggregated") };
    assert!(
        count > 9000 && various == DifferingFields { client: false, server: true, port: true, host: false },
        "{count} {various:?}"
    );
}

/// An interim report is an early record of a connect whose SYN is still unanswered. If the pod has used up its
/// allowance of records, only the first interim report of a group is emitted. The others can be dropped, because each
/// flow is reported again with its verdict.
#[test]
fn drops_interim_reports_over_the_limit() {
    let mut aggregated = TestAggregator::default();
    aggregated.take((0..2048).map(|_| flow(0, "busy", 80)));
    aggregated.emitted.clear();
    for _ in 0..100 {
        let mut record = flow(1, "busy", 80);
        record.verdict.class = Class::Undetermined;
        record.outcome = FlowOutcome::StillConnecting;
        aggregated
            .aggregator
            .take_interim(Box::new(record), &mut |flow, repeated| aggregated.emitted.push((flow, repeated)));
    }
    aggregated.drain();
    assert_eq!(aggregated.count_flows("busy"), 1);
}

/// On the destination's node, only a completed TCP handshake proves that the client's address is real. A flow with a
/// handshake counts towards the client's allowance of records. Without a handshake, the address may be forged, so the
/// flow counts towards the server's allowance.
#[test]
fn charges_a_flood_to_the_pod_with_a_proven_identity() {
    use tracer_engine::record::Reporter;
    let mut aggregated = TestAggregator::default();
    let arrived = |client: &str| {
        let mut record = flow(0, client, 9300);
        record.reporter = Reporter::Destination;
        record
    };
    aggregated.take((0..5000).map(|_| arrived("flood")));
    aggregated.take((0..100).map(|_| arrived("good")));
    assert_eq!(aggregated.of_client("good").len(), 100, "the flood must not use up the limit of the shared server");
    let forged = |number: u32| {
        let mut record = arrived(&format!("forged-{number}"));
        record.handshake = None;
        record
    };
    aggregated.take((0..5000).map(forged));
    let forged_records =
        aggregated.emitted.len() - aggregated.of_client("flood").len() - aggregated.of_client("good").len();
    assert!(forged_records < 3000, "{forged_records}");
}

#[test]
fn bounds_the_records_of_made_up_hosts_and_keeps_a_real_one_apart() {
    const FLOWS: u64 = 20_000;
    let Attribution::Pod(gateway) = pod("edge", "ingress-0", "ingress") else { unreachable!() };
    let visit = |number: u64| {
        let is_real = number % 1000 == 999;
        GatewayVisit {
            pod: gateway.clone(),
            host: Some(if is_real { "shop.example".into() } else { format!("{number}.example").into() }),
            other_hosts: false,
            status: Some(404),
            unreadable: false,
            backends: is_real.then(|| key("shop", "web")).into_iter().collect(),
            depends_on_request: false,
            ended_by: None,
            path: Vec::new(),
        }
    };
    let mut aggregated = TestAggregator::default();
    let call = |number| FlowRecord { gateway: Some(Box::new(visit(number))), ..flow(number / 4, "scanner", 80) };
    aggregated.take((0..FLOWS).map(call));
    aggregated.drain();
    assert_eq!(aggregated.count_flows("scanner"), FLOWS);
    let mut without_hosts = TestAggregator::default();
    without_hosts.take((0..FLOWS).map(|number| flow(number / 4, "scanner", 80)));
    without_hosts.drain();
    let lines = aggregated.emitted.len();
    assert!(lines <= without_hosts.emitted.len() + (FLOWS / 1000) as usize, "{lines} records");
    let mut real = 0;
    for (flow, repeated) in &aggregated.emitted {
        let is_real = flow.gateway.as_ref().unwrap().host.as_deref() == Some("shop.example");
        assert!(
            repeated.is_none_or(|repeated| repeated.count == 1 || repeated.various.host != is_real),
            "{repeated:?}"
        );
        real += u64::from(is_real) * repeated.map_or(1, |repeated| repeated.count);
    }
    assert_eq!(real, FLOWS / 1000);
}

/// Each aggregator has its own hash seed, as the daemon and its replay have.
#[test]
fn late_records_are_combined_alike_with_every_seed() {
    let run = || {
        let mut aggregated = TestAggregator::default();
        // Pods come and go, and leave deleted entries in the table of allowances.
        aggregated.take((0..500).map(|pod| flow(pod * 20, &format!("early-{pod}"), 80)));
        aggregated.take(vec![flow(10_000, "busy", 80); 2100]);
        (0..300).position(|pod| {
            aggregated.take([flow(1000 * HOUR, &format!("later-{pod}"), 80)]);
            aggregated.emitted.clear();
            aggregated.take(vec![flow(10_000, "busy", 80); 2]);
            aggregated.emitted.len() == 2
        })
    };
    let forgotten_after = [(); 8].map(|()| run().expect("the busy pod's entry is removed"));
    assert_eq!(forgotten_after, [forgotten_after[0]; 8]);
}
