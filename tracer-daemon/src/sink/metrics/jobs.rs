//! The times of the latest calls of Jobs. A Job can end within one scrape, so its counters have no rate.
//!
//! The next pod of a Job may run on another node, so only Prometheus can see whether a success followed a failure.

use super::labels::{PeerLabels, RejectionLabels};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use tracer_engine::record::{Attribution, EvidenceKind, FlowRecord, Reporter, Traffic, VerdictScope};
use tracer_engine::socket::{Lookup, LookupResult};
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{Class, Reason, ReasonTrait, Symptom};
use tracer_istio::walk::outcome::{ClientBytes, MaybeKnown};
use tracer_recording::fair::{FairStore, Ticket};
use tracer_system::clock;

/// The number of series in each family. Beyond it, the namespace with the most series loses its idlest one.
const MAX_SERIES: usize = 256;
/// The number of missed DNS names, and of failed outside calls, that are kept for one Job and server.
const MAX_NAMES: usize = 16;

#[derive(Debug)]
pub(super) struct JobMetrics {
    failures: TimeFamily<RejectionLabels>,
    successes: TimeFamily<PeerLabels>,
    /// The unresolved DNS names of the peers in `failures`, each with its last miss. `None` stands for names that were not kept.
    missed_names: HashMap<PeerLabels, HashMap<Option<Name>, Ktime>>,
    /// The failed calls of the last run of each peer in `failures` whose labels name no server.
    outside_calls: HashMap<PeerLabels, Vec<OutsideCall>>,
    /// The Unix time of `Ktime(0)` in seconds.
    booted: f64,
}

/// The address is left out, because a retry can take another one of the same name.
#[derive(Debug)]
struct OutsideCall {
    at: Ktime,
    pod: Name,
    port: u16,
    host: Option<Name>,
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
            outside_calls: HashMap::new(),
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
        if !is_of_job || (*reporter, *traffic) != (Reporter::Source, Traffic::App) {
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
        let has_succeeded = (verdict.class != Class::Undetermined || record.bytes_received > 0)
            && !record.evidence.iter().any(|line| line.kind == EvidenceKind::NoSuccess);
        if verdict.class == Class::Rejected && !is_excused {
            let labels = RejectionLabels { peers, ..RejectionLabels::of(record) };
            if let Some(lookup) = &record.lookup {
                self.note_missed_name(&labels.peers, lookup, *at);
            } else if is_outside_server(record) {
                self.note_outside_failure(&labels.peers, OutsideCall::of(record, &pod.pod.name));
            }
            self.failures.set(labels, time, *at, &pod.pod.namespace);
        } else if verdict.class != Class::Rejected && !is_later_request && has_succeeded {
            if let Some(failed) = self.outside_calls.get_mut(&peers) {
                let success = OutsideCall::of(record, &pod.pod.name);
                failed.retain(|own| own.outlasts(&success));
                if !failed.is_empty() {
                    return;
                }
            }
            self.outside_calls.remove(&peers);
            self.successes.set(peers, time, *at, &pod.pod.namespace);
        }
    }

    fn note_outside_failure(&mut self, peers: &PeerLabels, call: OutsideCall) {
        if self.outside_calls.len() >= 2 * MAX_SERIES {
            self.outside_calls.retain(|own, _| self.failures.known.keys().any(|labels| labels.peers == *own));
        }
        let failed = self.outside_calls.entry(peers.clone()).or_default();
        failed.retain(|own| own.pod == call.pod && (own.port, &own.host) != (call.port, &call.host));
        if failed.len() < MAX_NAMES {
            failed.push(call);
        }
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
        self.outside_calls.retain(|_, failed| {
            failed.retain(|own| own.at >= before);
            !failed.is_empty()
        });
        self.successes.expire(before);
    }
}

impl OutsideCall {
    fn of(record: &FlowRecord, pod: &Name) -> Self {
        let host = match &record.simulation.calls[..] {
            [call] => match &call.sends {
                ClientBytes::Http { host: MaybeKnown::Known(name), .. }
                | ClientBytes::Tls { sni: MaybeKnown::Known(name), .. } => name.clone(),
                _ => None,
            },
            _ => None,
        };
        Self { at: record.at, pod: pod.clone(), port: record.server.port, host }
    }

    /// Returns whether this failure remains, because the same run has only reached another server.
    fn outlasts(&self, success: &Self) -> bool {
        let is_other_host = self.host.is_some() && success.host.is_some() && self.host != success.host;
        self.pod == success.pod && (self.port != success.port || is_other_host)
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

    fn expire(&mut self, before: Ktime) {
        for (labels, (ticket, _)) in self.known.extract_if(|_, (_, used)| *used < before) {
            self.family.remove(&labels);
            self.series.remove(ticket);
        }
    }
}

/// Leaves out link-local addresses, at which libraries only look for a cloud's metadata service.
fn is_outside_server(FlowRecord { server, .. }: &FlowRecord) -> bool {
    let is_link_local = matches!(server.ip.to_canonical(), IpAddr::V4(ip) if ip.is_link_local());
    server.identity == Attribution::External && server.service.is_none() && !is_link_local
}

fn find_boot_time() -> f64 {
    clock::wall().as_microsecond() as f64 / 1e6 - clock::ktime().0 as f64 / 1e9
}
