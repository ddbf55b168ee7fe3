//! Measures how long the engine's thread needs per record to update the metrics, the `FlowAggregator` and the backlog.
//! Each case runs with and without the inventory. There is no journal and no reader, so no JSON is created.

mod flow;

use flow::flow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracer_api::Origin;
use tracer_daemon::sink::RecordHub;
use tracer_daemon::sink::metrics::{self, MetricsOptions};
use tracer_engine::record::Record;
use tracer_istio::net::Ktime;
use tracer_recording::aggregate::FlowAggregator;
use tracer_recording::inventory::{Inventory, MAX_CONNECTIONS, SharedInventory};
use tracer_recording::output::OutputRecord;
use tracer_system::clock::Epoch;

const ROUNDS: usize = 11;
const RECORDS: usize = 200_000;
/// The number of records that are published at once. The engine publishes its records after each batch of events.
const BATCH: usize = 200;
/// Records per second, for all pods together.
const RATE: u64 = 20_000;

fn main() {
    for (name, workloads, has_inventory) in [
        ("one pod", 1, true),
        ("one pod, without the inventory", 1, false),
        ("500 pods", 500, true),
        ("500 pods, without the inventory", 500, false),
    ] {
        let mut times: Vec<Duration> = (0..ROUNDS).map(|_| run_round(workloads, has_inventory)).collect();
        times.sort();
        let per_record = |time: Duration| time.as_nanos() as f64 / RECORDS as f64;
        println!(
            "{name}: {:.0} ns a record ({:.0} to {:.0})",
            per_record(times[ROUNDS / 2]),
            per_record(times[0]),
            per_record(times[ROUNDS - 1])
        );
    }
}

#[expect(clippy::disallowed_methods, reason = "a bench reads a clock")]
fn run_round(workloads: usize, has_inventory: bool) -> Duration {
    let started = "2026-11-23T09:00:00Z".parse().expect("a time");
    let node = "n1".into();
    let options = MetricsOptions { max_series: MetricsOptions::MAX_SERIES, started, kernel: String::new(), node };
    let (mut flow_metrics, _daemon_metrics, _exposition) = metrics::register(&options);
    let origin = Arc::new(Origin { node: "n1".into(), started });
    let hub = RecordHub::new(Arc::clone(&origin));
    let epoch = Epoch::now();
    let mut aggregator = FlowAggregator::new();
    let inventory = SharedInventory::new(Inventory::new(MAX_CONNECTIONS, started));
    let flows: Vec<_> = (0..workloads).map(flow).collect();
    let mut total = Duration::ZERO;
    for batch in 0..RECORDS / BATCH {
        let record = |at: usize| {
            let number = batch * BATCH + at;
            let at = Ktime(1_000_000_000_000 + number as u64 * 1_000_000_000 / RATE);
            Record::Flow(Box::new(tracer_engine::record::FlowRecord { at, ..flows[number % workloads].clone() }))
        };
        let records: Vec<Record> = (0..BATCH).map(record).collect();
        let mut output = Vec::new();
        let started = Instant::now();
        for record in records {
            flow_metrics.record(&record);
            if let Record::Flow(flow) = record {
                if has_inventory {
                    inventory.add_flow(&flow, epoch.at(flow.at));
                }
                aggregator.take_flow(flow, &mut |flow, repeated| {
                    output.push(OutputRecord::from_flow(flow, repeated, &origin, epoch));
                });
            }
        }
        hub.publish(&output);
        drop(output);
        total += started.elapsed();
    }
    total
}
