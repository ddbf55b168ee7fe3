//! The times of the latest calls of Jobs. A Job can end within one scrape, so its counters have no rate.
//!
//! The next pod of a Job may run on another node, so only Prometheus can see whether a success followed a failure.

mod outside;

use super::labels::{PeerLabels, RejectionLabels};
use outside::{OutsideCall, OutsideRun, is_outside_server};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::AtomicU64;
use tracer_engine::record::{Attribution, DataplaneMode, EvidenceKind, FlowRecord, Reporter, Traffic, VerdictScope};
use tracer_engine::socket::{Lookup, LookupResult};
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{Class, Reason, ReasonTrait, Symptom};
use tracer_recording::fair::{FairStore, Ticket};
use tracer_system::clock;

/// The number of series in each family. Beyond it, the namespace with the most series loses its idlest one.
const MAX_SERIES: usize = 256;
/// The number of missed DNS names that are kept for one Job and server.
const MAX_NAMES: usize = 16;

#[derive(Debug)]
pub(super) struct JobMetrics {
    failures: TimeFamily<RejectionLabels>,
    successes: TimeFamily<PeerLabels>,
    /// The unresolved DNS names of the peers in `failures`, each with its last miss. `None` stands for names that were not kept.
    missed_names: HashMap<PeerLabels, HashMap<Option<Name>, Ktime>>,
    /// The last run of each peer whose labels name no server.
    outside_runs: HashMap<PeerLabels, OutsideRun>,
    /// The Unix time of `Ktime(0)` in seconds.
    booted: f64,
}

#[derive(Debug)]
struct TimeFamily<L> {
    family: Family<L, Gauge<f64, AtomicU64>>,
    series: FairStore<Name, L>,
    /// The time of each series' last update.
    known: HashMap<L, (Ticket, Ktime)>,
}

impl JobMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let (failures, successes) = (TimeFamily::new(), TimeFamily::new());
        let help = "Time of the last failed call of a Job or CronJob";
        registry.register_with_unit("job_last_failure_timestamp", help, Unit::Seconds, failures.family.clone());
        let help = "Time of the last connection of a Job or CronJob that got through";
        registry.register_with_unit("job_last_success_timestamp", help, Unit::Seconds, successes.family.clone());
        Self {
            failures,
            successes,
            missed_names: HashMap::new(),
            outside_runs: HashMap::new(),
            booted: find_boot_time(),
        }
    }

    pub(super) fn record(&mut self, record: &FlowRecord) {
        let FlowRecord { at, reporter, client, verdict, symptom, traffic, scope, failure, .. } = record;
        let (Attribution::Pod(pod) | Attribution::Tombstone(pod)) = &client.identity else { return };
        let is_of_job = matches!(&*pod.workload.kind, "Job" | "CronJob");
        if is_of_job && *scope == VerdictScope::Lookup {
            self.end_failed_lookups(record, &pod.pod.namespace);
            return;
        }
        let ends_wait = is_of_job && pod.mesh == DataplaneMode::None && self.is_awaited_port(record);
        if !is_of_job || *reporter != Reporter::Source || *traffic != Traffic::App && !ends_wait {
            return;
        }
        let is_later_request = *scope == VerdictScope::Failure;
        // The verdict on a rejected connection can take longer than that on its successful retry.
        let time = if is_later_request || record.revises.is_some() { *at } else { record.simulation.as_of };
        let (time, peers) = (self.booted + time.0 as f64 / 1e9, PeerLabels::of(record).prefer_service());
        // A retry on the same connection has no record if it works.
        let is_passing = |reason: Reason| reason.has_trait(ReasonTrait::Passing) || reason == Reason::KeepAliveRace;
        let is_excused = is_later_request && verdict.reason.is_some_and(is_passing)
            || record.find_noise().is_some()
            || *symptom == Some(Symptom::ApplicationError)
            || failure.as_ref().is_some_and(|failure| failure.gap.is_some());
        let has_succeeded = (verdict.class != Class::Undetermined || record.bytes_received > 0 || ends_wait)
            && !record.evidence.iter().any(|line| line.kind == EvidenceKind::NoSuccess);
        if verdict.class == Class::Rejected && !is_excused {
            let labels = RejectionLabels { peers, ..RejectionLabels::of(record) };
            if let Some(lookup) = &record.lookup {
                self.note_missed_name(&labels.peers, lookup, *at);
            } else if is_outside_server(record) {
                let call = OutsideCall::of(record, &pod.pod.name, time);
                if self.find_run(&labels.peers).add_failure(call) {
                    self.successes.keep_before(&labels.peers, time);
                }
            }
            self.failures.set(labels, time, *at, &pod.pod.namespace);
        } else if verdict.class != Class::Rejected && !is_later_request && has_succeeded {
            let latest = if is_outside_server(record) || self.outside_runs.contains_key(&peers) {
                self.find_run(&peers).add_success(OutsideCall::of(record, &pod.pod.name, time))
            } else {
                Some(time)
            };
            if let Some(time) = latest {
                self.successes.set(peers, time, *at, &pod.pod.namespace);
            }
        }
    }

    /// Returns whether this is a check of a port, as by `nc -z`, whose earlier tries have only failed to connect.
    fn is_awaited_port(&self, record: &FlowRecord) -> bool {
        const NO_CONNECTION: [Reason; 7] = [
            Reason::Refused,
            Reason::TimedOut,
            Reason::Abandoned,
            Reason::Dropped,
            Reason::Unreachable,
            Reason::AppNotListening,
            Reason::StalePodIp,
        ];
        record.verdict.reason == Some(Reason::NoPayload) && {
            let peers = PeerLabels::of(record).prefer_service();
            let mut failures = self.failures.known.keys().filter(|labels| labels.peers == peers).peekable();
            failures.peek().is_some() && failures.all(|labels| NO_CONNECTION.map(Reason::code).contains(&labels.reason))
        }
    }

    fn find_run(&mut self, peers: &PeerLabels) -> &mut OutsideRun {
        if self.outside_runs.len() >= 3 * MAX_SERIES {
            self.outside_runs.retain(|own, _| {
                self.successes.known.contains_key(own) || self.failures.known.keys().any(|labels| labels.peers == *own)
            });
        }
        self.outside_runs.entry(peers.clone()).or_default()
    }

    fn note_missed_name(&mut self, peers: &PeerLabels, lookup: &Lookup, at: Ktime) {
        if self.missed_names.len() >= 2 * MAX_SERIES {
            self.missed_names.retain(|own, _| self.failures.known.keys().any(|labels| labels.peers == *own));
        }
        let (names, name) = (self.missed_names.entry(peers.clone()).or_default(), Some(lookup.name.clone()));
        let is_kept = !lookup.other_names && (names.len() < MAX_NAMES || names.contains_key(&name));
        names.insert(name.filter(|_| is_kept), at);
    }

    /// Notes a success once all missed names are resolved. It has the failures' labels, which can be those of the DNS server.
    fn end_failed_lookups(&mut self, record: &FlowRecord, namespace: &Name) {
        let Some(lookup) = record.lookup.as_ref().filter(|lookup| lookup.result == LookupResult::Resolved) else {
            return;
        };
        let (time, own) = (self.booted + record.at.0 as f64 / 1e9, PeerLabels::of(record));
        for (peers, names) in &mut self.missed_names {
            if peers.source_workload == own.source_workload
                && peers.source_workload_namespace == own.source_workload_namespace
                && names.remove(&Some(lookup.name.clone())).is_some()
                && names.is_empty()
            {
                self.successes.set(peers.clone(), time, record.at, namespace);
            }
        }
    }

    /// Removes the series whose last update is older than `before`.
    pub(super) fn expire(&mut self, before: Ktime) {
        self.booted = find_boot_time();
        self.failures.expire(before);
        self.missed_names.retain(|_, names| {
            names.retain(|_, missed| *missed >= before);
            !names.is_empty()
        });
        self.outside_runs.retain(|_, run| run.keep_since(before));
        self.successes.expire(before);
    }
}

impl<L: Clone + Eq + Hash> TimeFamily<L> {
    fn new() -> Self {
        Self { family: Family::default(), series: FairStore::new(MAX_SERIES), known: HashMap::new() }
    }

    fn set(&mut self, labels: L, time: f64, at: Ktime, namespace: &Name) {
        if let Some((ticket, _)) = self.known.get(&labels) {
            self.series.remove(*ticket);
        }
        let (ticket, evicted) = self.series.push(namespace.clone(), labels.clone());
        if let Some(evicted) = evicted {
            self.family.remove(&evicted);
            self.known.remove(&evicted);
        }
        let gauge = self.family.get_or_create_owned(&labels);
        gauge.set(gauge.get().max(time));
        self.known.insert(labels, (ticket, at));
    }

    /// Moves a later time of this series to just before `time`.
    fn keep_before(&self, labels: &L, time: f64) {
        if let Some(gauge) = self.family.get(labels) {
            gauge.set(gauge.get().min(time - 0.001));
        }
    }

    fn expire(&mut self, before: Ktime) {
        for (labels, (ticket, _)) in self.known.extract_if(|_, (_, used)| *used < before) {
            self.family.remove(&labels);
            self.series.remove(ticket);
        }
    }
}

fn find_boot_time() -> f64 {
    clock::wall().as_microsecond() as f64 / 1e6 - clock::ktime().0 as f64 / 1e9
}
