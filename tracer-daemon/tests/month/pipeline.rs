//! The engine and the sinks that keep state, joined as on the daemon's thread, but with time as an input.

use crate::allocator::ALLOCATED;
use jiff::Timestamp;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tracer_api::{Origin, Outage, SearchTexts};
use tracer_daemon::sink::RecordHub;
use tracer_daemon::sink::metrics::{self, Exposition, ExpositionFormat, FlowMetrics, MetricsOptions};
use tracer_engine::record::Record;
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::impact::Peer;
use tracer_istio::mesh::facts::{Delta, ObjectKey, OnDemandChange};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::Ktime;
use tracer_recording::aggregate::FlowAggregator;
use tracer_recording::fold::RecordFolder;
use tracer_recording::inventory::{Inventory, MAX_CONNECTIONS, SharedInventory};
use tracer_recording::output::OutputRecord;
use tracer_system::clock::Epoch;

const NODE: &str = "node-1";
const KIB: u64 = 1024;

pub(crate) struct Pipeline {
    engine: Engine,
    metrics: (FlowMetrics, Arc<Exposition>),
    inventory: SharedInventory,
    aggregator: FlowAggregator,
    folder: RecordFolder,
    hub: Arc<RecordHub>,
    origin: Arc<Origin>,
    verdicts: BTreeMap<String, u64>,
}

/// The state at the end of a day.
pub(crate) struct DayReport {
    /// The records that a search returns for the day's incident, without their times, ids and client ports.
    pub(crate) incident: Vec<String>,
    /// The number of flows and failures that the journal has got, by their verdict.
    pub(crate) verdicts: BTreeMap<String, u64>,
    /// The names and labels of all series, and the numbers of open flows.
    pub(crate) series: BTreeSet<String>,
    pub(crate) flow_bytes: u64,
    pub(crate) connections: usize,
    /// The pod with which `impact` would simulate the CronJob.
    pub(crate) example_job: Option<ObjectKey>,
}

fn epoch() -> Epoch {
    Epoch::from_boot(Timestamp::constant(1_795_000_000, 0))
}

impl Pipeline {
    pub(crate) fn new() -> Self {
        let started = epoch().at(Ktime(0));
        let origin = Arc::new(Origin { node: NODE.into(), started });
        let options = MetricsOptions {
            max_series: MetricsOptions::MAX_SERIES,
            started,
            kernel: "6.1".to_owned(),
            node: NODE.into(),
        };
        let (flows, _, exposition) = metrics::register(&options);
        Self {
            engine: Engine::on_demand(EngineConfig { dns: true, ..EngineConfig::default() }, NODE.into()),
            metrics: (flows, exposition),
            inventory: SharedInventory::new(Inventory::new(MAX_CONNECTIONS, started)),
            aggregator: FlowAggregator::new(),
            folder: RecordFolder::new(Duration::from_mins(5)),
            hub: RecordHub::new(Arc::clone(&origin)),
            origin,
            verdicts: BTreeMap::new(),
        }
    }

    /// Applies the ticks that are due by `at`, and then the input.
    pub(crate) fn handle(&mut self, at: Ktime, input: Input) {
        while let Some(due) = self.next_tick().filter(|due| *due <= at) {
            self.apply(due, Input::Tick(due));
        }
        self.apply(at, input);
    }

    fn next_tick(&self) -> Option<Ktime> {
        [self.engine.next_tick(), self.aggregator.next_tick(), self.folder.next_tick()].into_iter().flatten().min()
    }

    fn apply(&mut self, at: Ktime, input: Input) {
        let (mut records, mut batch, mut answers, mut journal) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        self.engine.handle(input, &mut |record| records.push(record));
        let emit = &mut |flow, repeated| batch.push(OutputRecord::from_flow(flow, repeated, &self.origin, epoch()));
        self.metrics.0.tick(at);
        for record in records {
            self.metrics.0.record(&record);
            match record {
                Record::Flow(flow) => {
                    let example = self.inventory.add_flow(&flow, epoch().at(flow.at));
                    if let Some(pod) = example.and_then(|pod| self.engine.index().pod(&pod)) {
                        self.inventory.set_client_pod(&Peer::new(flow.client.ip, &flow.client.identity), pod);
                    }
                    self.aggregator.take_flow(flow, emit);
                }
                Record::Connecting(flow) => self.aggregator.take_interim(flow, emit),
                Record::Failure(failure) => self.aggregator.take_failure(failure, emit),
                Record::Request { request, .. } => answers.push(match request {
                    FactRequest::Namespace(name) => OnDemandChange::NamespaceKnown(name),
                    FactRequest::Address { ip, .. } | FactRequest::Recheck(ip) => OnDemandChange::AddressResolved(ip),
                }),
                Record::Shed(shed) => panic!("this traffic is too sparse to be shed: {shed:?}"),
                Record::End(_) | Record::Drops(_) | Record::Facts(_) => {}
            }
        }
        self.aggregator.tick(at, emit);
        for record in self.hub.publish(&batch) {
            self.folder.take(&record, &mut journal);
        }
        self.folder.tick(at, &mut journal);
        for record in journal {
            let flow = record.flow().unwrap();
            let verdict = format!("{:?} {:?} {:?}", flow.scope, flow.verdict.class, flow.verdict.reason);
            *self.verdicts.entry(verdict).or_default() += 1 + record.count_repeats();
        }
        for answer in answers {
            self.apply(at, Input::Facts { at, delta: Delta::OnDemand(answer) });
        }
    }

    pub(crate) fn end_day(&mut self, incident: Ktime, now: Ktime) -> DayReport {
        self.handle(now, Input::Tick(now));
        let since = epoch().at(incident);
        assert!(self.hub.failures_since() < since && self.hub.complete_since() < Some(since), "{since}");
        let found = self.hub.search(since, &SearchTexts::default(), false).0.next_chunk(usize::MAX);
        let scrape = self.metrics.1.encode(ExpositionFormat::Classic).unwrap();
        let to_series = |line: &str| {
            if line.starts_with("meshtracer_open_flows") { line } else { line.rsplit_once(' ').unwrap().0 }.to_owned()
        };
        let mut inventory = self.inventory.lock();
        inventory.expire(epoch().at(now));
        let example_job = inventory.client_pods().find(|pod| pod.workload.name == "job").map(|pod| pod.key.clone());
        DayReport {
            incident: str::from_utf8(&found).unwrap().lines().map(remove_identity).collect(),
            verdicts: std::mem::take(&mut self.verdicts),
            series: scrape.lines().filter(|line| line.starts_with("meshtracer_")).map(to_series).collect(),
            flow_bytes: self.engine.count_flow_bytes(),
            connections: inventory.len(),
            example_job,
        }
    }

    /// Returns whether a search from the first day has a notice of evicted gaps.
    pub(crate) fn admits_evicted_gaps(&self) -> bool {
        let found = self.hub.search(self.origin.started, &SearchTexts::default(), false).0.next_chunk(usize::MAX);
        found.split(|byte| *byte == b'\n').any(Outage::is_line_of_evicted_gaps)
    }

    /// Returns the bytes of each part, and by how many it may grow after the first day.
    pub(crate) fn measure(mut self) -> [(&'static str, u64, u64); 6] {
        fn free<T>(part: T) -> u64 {
            let before = ALLOCATED.get();
            drop(part);
            before.wrapping_sub(ALLOCATED.get())
        }
        self.engine.handle(Input::Trim { flow_memory: 256 << 20 }, &mut drop);
        [
            // The three backlogs fill up to 2,048 records each.
            ("backlogs", free(self.hub), 3 * 2048 * 4 * KIB),
            // Each day has a namespace of its own.
            ("inventory", free(self.inventory), 30 * 2 * KIB),
            // The allowances of ended pods are removed at 256 entries.
            ("aggregator", free(self.aggregator), 64 * KIB),
            ("folds", free(self.folder), 2 * KIB),
            ("metrics", free(self.metrics), 4 * KIB),
            // Unused names are removed at 1,024 entries.
            ("engine", free(self.engine), 16 * KIB),
        ]
    }
}

fn remove_identity(line: &str) -> String {
    let mut record: Value = serde_json::from_str(line).unwrap();
    let legs = (0..5).map(|leg| format!("/legs/{leg}/client"));
    for key in legs.chain(["/time", "/id", "/handshake", "/client/port", "/repeated/since"].map(str::to_owned)) {
        if let Some(value) = record.pointer_mut(&key) {
            *value = Value::Null;
        }
    }
    record.to_string()
}
