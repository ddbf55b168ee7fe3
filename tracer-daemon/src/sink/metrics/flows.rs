//! Metrics of flows and failures. The engine's thread updates them with every record.

use super::budget::{BoundedFamily, KnownSeries, SeriesBudget, USED_PRECISION};
use super::jobs::JobMetrics;
use super::labels::{
    self, AttributionLabels, ByteLabels, DropLabels, FailureLabels, FlowLabels, LabelValue, MetricLabels,
    OverflowLabels, PeerLabels, ReasonLabels, RejectionLabels, ResetLabels, RevisionLabels, RouteLabels, ShedLabels,
};
use super::shortcuts::{RecentSeries, SeriesList};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use rustc_hash::FxHashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tracer_api::PublicCode;
use tracer_engine::record::{
    Attribution, DropsRecord, FlowEnd, FlowId, FlowOutcome, FlowRecord, Record, Reporter, ShedRecord,
};
use tracer_engine::socket::ShedCounts;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{self, Class};
use tracer_recording::fair::RecordOwner;

/// A series without an update for this long expires.
const IDLE: Duration = Duration::from_mins(15);
const EXPIRE_INTERVAL: Duration = Duration::from_mins(1);
/// The kernel's drop reason for a full accept queue.
const LISTEN_OVERFLOW: &str = "TCP_LISTEN_OVERFLOW";
/// The upper limits of the histogram buckets. The first buckets are for connections within the node, the last ones for
/// connections whose SYN had to be repeated.
const CONNECT_SECONDS: [f64; 12] =
    [0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.05, 0.25, 1.0, 3.0, 10.0];

/// The name, the full name and the help text of the families for pods that are past their budget.
const SHED_FAMILIES: [(&str, &str, &str); 2] = [
    (
        "shed_sockets",
        "meshtracer_shed_sockets_total",
        "Sockets that were only counted, because their pod was past its budget or the daemon short of memory. The metrics of flows lack at most this many flows",
    ),
    (
        "shed_failures",
        "meshtracer_shed_failures_total",
        "Possible failures that were only counted, because their pod was past its budget. The metrics of failures and rejections lack them",
    ),
];

#[derive(Debug)]
pub struct FlowMetrics {
    node: Name,
    budget: SeriesBudget,
    jobs: JobMetrics,
    flows: BoundedFamily<FlowLabels>,
    rejections: BoundedFamily<RejectionLabels>,
    failures: BoundedFamily<FailureLabels>,
    drops: BoundedFamily<DropLabels>,
    overflows: BoundedFamily<OverflowLabels>,
    syn_retransmits: BoundedFamily<PeerLabels>,
    shed_sockets: BoundedFamily<ShedLabels>,
    shed_failures: BoundedFamily<ShedLabels>,
    connect: Family<RouteLabels, Histogram, fn() -> Histogram>,
    bytes: Family<ByteLabels, Counter>,
    open: Family<RouteLabels, Gauge>,
    resets: Family<ResetLabels, Counter>,
    attributions: Family<AttributionLabels, Counter>,
    contradictions: Family<ReasonLabels, Counter>,
    revised: Family<RevisionLabels, Counter>,
    open_flows: FxHashMap<FlowId, OpenFlowGuard>,
    recent: RecentSeries,
    known_connect: SeriesList<(Reporter, Class), Histogram>,
    known_open: SeriesList<(Reporter, Class), Gauge>,
    known_resets: SeriesList<ResetLabels, Counter>,
    /// The counters of sent and of received bytes.
    known_bytes: SeriesList<(Reporter, Class), [Counter; 2]>,
    /// The key is the number of the end, and the result.
    known_attributions: SeriesList<(usize, &'static str), Counter>,
    /// Time of the last removal of idle series.
    expired: Ktime,
}

/// An open flow. `meshtracer_open_flows` counts it until this guard is dropped.
#[derive(Debug)]
struct OpenFlowGuard(Gauge);

impl FlowMetrics {
    pub(super) fn register(registry: &mut Registry, max_series: usize, node: &Name, scraped: Arc<AtomicU64>) -> Self {
        let limited = Family::<MetricLabels, Counter>::default();
        registry.register(
            "series_limited",
            "Updates that were counted under the workload `other`, because there was no room for a series of their own",
            limited.clone(),
        );
        let limit = |metric| limited.get_or_create_owned(&MetricLabels { metric });
        let flows = BoundedFamily::register(registry, "flows", "Flows by verdict", limit("meshtracer_flows_total"));
        let rejections = BoundedFamily::register(
            registry,
            "flow_rejections",
            "Rejected flows",
            limit("meshtracer_flow_rejections_total"),
        );
        let failures =
            BoundedFamily::register(registry, "failures", "Failed requests", limit("meshtracer_failures_total"));
        let drops = BoundedFamily::register(
            registry,
            "drops",
            "Dropped TCP packets from or to pods, by the kernel's drop reason",
            limit("meshtracer_drops_total"),
        );
        let overflows = BoundedFamily::register(
            registry,
            "listen_overflows",
            "Connection attempts that were dropped because of a full accept queue",
            limit("meshtracer_listen_overflows_total"),
        );
        let syn_retransmits = BoundedFamily::register(
            registry,
            "syn_retransmits",
            "Repeated SYNs",
            limit("meshtracer_syn_retransmits_total"),
        );
        let [shed_sockets, shed_failures] = SHED_FAMILIES
            .map(|(name, full_name, help)| BoundedFamily::register(registry, name, help, limit(full_name)));
        let histogram: fn() -> Histogram = || Histogram::new(CONNECT_SECONDS);
        let connect = Family::new_with_constructor(histogram);
        registry.register_with_unit(
            "connect_duration",
            "Time from the SYN to the established connection of the application",
            Unit::Seconds,
            connect.clone(),
        );
        let bytes = Family::default();
        registry.register_with_unit("flow", "Payload of closed flows", Unit::Bytes, bytes.clone());
        let open = Family::default();
        registry.register("open_flows", "Flows with a verdict that are still open", open.clone());
        let resets = Family::default();
        registry.register(
            "resets",
            "TCP connections that ended with a reset, by the side that sent it",
            resets.clone(),
        );
        let attributions = Family::default();
        registry.register(
            "attributions",
            "Clients and servers of flows, by the owner of their address, such as a pod, a Service or a node",
            attributions.clone(),
        );
        let contradictions = Family::default();
        registry.register("contradictions", "Flows whose evidence contradicts the facts", contradictions.clone());
        let revised = Family::default();
        registry.register("verdicts_revised", "Verdicts that changed because of later evidence", revised.clone());
        Self {
            node: node.clone(),
            budget: SeriesBudget::new(max_series, scraped),
            jobs: JobMetrics::register(registry),
            flows,
            rejections,
            failures,
            drops,
            overflows,
            syn_retransmits,
            shed_sockets,
            shed_failures,
            connect,
            bytes,
            open,
            resets,
            attributions,
            contradictions,
            revised,
            open_flows: FxHashMap::default(),
            recent: RecentSeries::default(),
            known_connect: SeriesList::default(),
            known_open: SeriesList::default(),
            known_resets: SeriesList::default(),
            known_bytes: SeriesList::default(),
            known_attributions: SeriesList::default(),
            expired: Ktime::default(),
        }
    }

    pub fn record(&mut self, record: &Record) {
        if let Record::Flow(call) | Record::Failure(call) = record {
            self.jobs.record(call);
        }
        match record {
            Record::Flow(flow) => self.count_flow(flow),
            Record::Failure(failure) => self.count_failure(failure),
            Record::Shed(shed) => self.count_shedding(shed),
            Record::End(end) => self.count_end(end),
            Record::Drops(drops) => self.count_drops(drops),
            // A connection attempt is counted when it ends. The metrics of facts are in `DaemonMetrics`.
            Record::Connecting(_) | Record::Facts(_) | Record::Request { .. } => {}
        }
    }

    /// Removes the evicted series from their families.
    fn evict(&mut self, at: Ktime) {
        if self.budget.evicted.is_empty() {
            return;
        }
        self.recent.clear();
        let Self {
            budget,
            flows,
            rejections,
            failures,
            drops,
            overflows,
            syn_retransmits,
            shed_sockets,
            shed_failures,
            ..
        } = self;
        for labels in budget.take_evicted() {
            flows.evict(&labels, at, budget);
            rejections.evict(&labels, at, budget);
            failures.evict(&labels, at, budget);
            drops.evict(&labels, at, budget);
            overflows.evict(&labels, at, budget);
            syn_retransmits.evict(&labels, at, budget);
            shed_sockets.evict(&labels, at, budget);
            shed_failures.evict(&labels, at, budget);
        }
    }

    /// Frees the memory of flows that have ended.
    pub fn shrink(&mut self) {
        self.open_flows.shrink_to(2 * self.open_flows.len());
    }

    /// Removes idle series once a minute.
    pub fn tick(&mut self, now: Ktime) {
        if now.since(self.expired) < EXPIRE_INTERVAL {
            return;
        }
        self.expired = now;
        self.recent.clear();
        let before = Ktime(now.0.saturating_sub(IDLE.as_nanos() as u64));
        self.jobs.expire(before);
        self.flows.expire(before, &mut self.budget);
        self.rejections.expire(before, &mut self.budget);
        self.failures.expire(before, &mut self.budget);
        self.drops.expire(before, &mut self.budget);
        self.overflows.expire(before, &mut self.budget);
        self.syn_retransmits.expire(before, &mut self.budget);
        self.shed_sockets.expire(before, &mut self.budget);
        self.shed_failures.expire(before, &mut self.budget);
    }

    fn count_flow(&mut self, record: &FlowRecord) {
        let verdict = &record.verdict;
        let class = verdict.class.code();
        let reason = verdict.reason.map_or(labels::UNKNOWN, verdict::Reason::code);
        let route = RouteLabels { reporter: record.reporter.code(), class };
        self.update_open_flows(record, &route);
        // If the flow was already rejected, its failed request is counted.
        if !matches!(record.revises, Some((Class::Rejected, _))) {
            self.count_failure(record);
        }
        if let Some((class, reason)) = record.revises {
            let from = reason.map_or(class.code(), verdict::Reason::code);
            let to = verdict.reason.map_or(verdict.class.code(), verdict::Reason::code);
            self.revised.get_or_create(&RevisionLabels { from, to }).inc();
            // A flow is counted once, with its first verdict.
            return;
        }
        // The shortcut saves the owner and the labels, which rejections and repeated SYNs need anyway.
        if verdict.class == Class::Rejected || record.syn_retransmits > 0 || !self.recent.count(record) {
            self.count_by_workloads(record);
        }
        if let Some(connect) = record.connect {
            let create = || self.connect.get_or_create_owned(&route);
            self.known_connect.find_or_add((record.reporter, verdict.class), create).observe(connect.as_secs_f64());
        }
        for leg in &record.legs {
            if let Some(by) = leg.reset_by {
                let labels = ResetLabels { direction: by.code(), leg: leg.kind.code(), reason };
                self.known_resets.find_or_add(labels.clone(), || self.resets.get_or_create_owned(&labels)).inc();
            }
        }
        for (number, (end, party)) in
            [("source", &record.client), ("destination", &record.server)].into_iter().enumerate()
        {
            let result = labels::attribution_code(&party.identity);
            let create = || self.attributions.get_or_create_owned(&AttributionLabels { end, result });
            self.known_attributions.find_or_add((number, result), create).inc();
        }
        if verdict.reason == Some(verdict::Reason::FactsContradictEvidence) {
            let expected = verdict.candidates.first().map_or(labels::UNKNOWN, |candidate| candidate.reason.code());
            self.contradictions.get_or_create(&ReasonLabels { reason: expected }).inc();
        }
    }

    /// Counts a flow in the families with workload names.
    fn count_by_workloads(&mut self, record: &FlowRecord) {
        let (at, owner, labels) = (record.at, &RecordOwner::of(record), FlowLabels::of(record));
        if record.verdict.class == Class::Rejected {
            self.rejections.add(RejectionLabels::of(record), 1, at, owner, &mut self.budget);
        }
        if record.syn_retransmits > 0 {
            let count = u64::from(record.syn_retransmits);
            self.syn_retransmits.add(labels.peers.clone(), count, at, owner, &mut self.budget);
        }
        self.flows.add(labels.clone(), 1, at, owner, &mut self.budget);
        self.evict(at);
        if record.verdict.class != Class::Rejected
            && let Some(KnownSeries { counter, used, .. }) = self.flows.known.get(&labels)
        {
            self.recent.add(record, labels, counter.clone(), *used + USED_PRECISION);
        }
    }

    /// Counts the failed requests of a record, if it has any.
    fn count_failure(&mut self, record: &FlowRecord) {
        let Some(failure) = record.failure.as_ref().filter(|failure| failure.count > 0) else { return };
        let labels = FailureLabels::of(record, failure);
        self.failures.add(labels, failure.count, record.at, &RecordOwner::of(record), &mut self.budget);
        self.evict(record.at);
    }

    /// Counts dropped packets. The label `reporter` is `source` if a pod on this node sent the packets, and
    /// `destination` for any other sender. If the record has no addresses, the label is `unknown`.
    fn count_drops(&mut self, DropsRecord { at, reason, between, count }: &DropsRecord) {
        let is_here = |identity: &Attribution| matches!(identity, Attribution::Pod(pod) if pod.node == self.node);
        let reporter = match between {
            Some((source, _)) if is_here(source) => Reporter::Source.code(),
            Some(_) => Reporter::Destination.code(),
            None => labels::UNKNOWN,
        };
        let peers = PeerLabels::between(reporter, between.as_ref());
        // The series for dropped packets are not charged to a pod. Otherwise, packets with forged addresses could use
        // up another pod's share of the series.
        let owner = &RecordOwner::Unknown;
        if **reason == *LISTEN_OVERFLOW {
            self.overflows.add(OverflowLabels::of(&peers), *count, *at, owner, &mut self.budget);
        }
        self.drops.add(DropLabels { reason: LabelValue(reason.clone()), peers }, *count, *at, owner, &mut self.budget);
        self.evict(*at);
    }

    fn count_shedding(&mut self, ShedRecord { at, owner: pod, counts, .. }: &ShedRecord) {
        let ShedCounts { connects, accepts, failed_connects, error_answers, other_failures, unread, .. } = *counts;
        let sockets = [("connect", connects), ("accept", accepts)];
        let failures = [
            ("failed-connect", failed_connects),
            ("error-answer", error_answers),
            ("other-failure", other_failures),
            ("unread", unread),
        ];
        let owner = &RecordOwner::from_identity(pod).unwrap_or(RecordOwner::Unknown);
        for (family, counts) in [(&mut self.shed_sockets, &sockets[..]), (&mut self.shed_failures, &failures[..])] {
            for (kind, count) in counts.iter().filter(|(_, count)| *count > 0) {
                family.add(ShedLabels::of(pod, kind), *count, *at, owner, &mut self.budget);
            }
        }
        self.evict(*at);
    }

    fn update_open_flows(&mut self, record: &FlowRecord, route: &RouteLabels) {
        if matches!(record.outcome, FlowOutcome::Established | FlowOutcome::StillConnecting) {
            let create = || self.open.get_or_create_owned(route);
            let gauge = self.known_open.find_or_add((record.reporter, record.verdict.class), create).clone();
            gauge.inc();
            self.open_flows.insert(record.id, OpenFlowGuard(gauge));
        } else {
            self.open_flows.remove(&record.id);
        }
    }

    fn count_end(&mut self, end: &FlowEnd) {
        self.open_flows.remove(&end.id);
        let (reporter, class) = (end.reporter.code(), end.class.code());
        let of = |direction| self.bytes.get_or_create_owned(&ByteLabels { reporter, class, direction });
        let [sent, received] = self.known_bytes.find_or_add((end.reporter, end.class), || ["sent", "received"].map(of));
        sent.inc_by(end.bytes_sent);
        received.inc_by(end.bytes_received);
    }
}

impl Drop for OpenFlowGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
