//! Limits the number of records for a pod that opens very many connections: similar flows become one record with a
//! count. A port scan therefore takes only a bounded share of the journal and of the backlog.
//!
//! A full record describes one flow. Each pod has an allowance of full records, which works like a token bucket: it
//! holds up to `at_once` records, and gains one each second. When the allowance is used up, the pod's further flows are
//! grouped by their workloads, port and reason. The first flow of a group is reported immediately. The later flows are
//! counted, and the count is reported at growing intervals.
//!
//! Failures and gaps are limited in the same way, each with allowances and groups of their own. So healthy connections
//! never delay the record of a failure, not even those of the same pod.
//!
//! This module reads no clock. It takes the time from the records and from the argument of `FlowAggregator::tick`, so
//! that the replay of a tape emits the same lines.

use super::fair::RecordOwner;
use super::fair::{FairStore, Ticket};
use super::key_hasher::KeyHasherSeed;
use super::retention::Retention;
use rustc_hash::FxHashMap;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::record::{Attribution, EvidenceKind, FlowRecord, Party, Traffic};
use tracer_engine::socket::LookupResult;
use tracer_istio::gap::GapKind;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Class, Reason, Symptom};

/// The limits for one kind of record.
#[derive(Clone, Copy, Debug)]
struct RecordLimits {
    /// The largest allowance of a pod, in full records. The allowance gains one record per `ONE_MORE`.
    at_once: u32,
    /// The maximum number of groups, for all pods together.
    groups: usize,
    /// The pause between two records of a group starts at `FIRST_PAUSE`. It doubles with each record, up to this time.
    longest_pause: Duration,
}

/// The longest time for which a record waits in its group. In a journal, the time of a line is at most this much older
/// than the times of the lines before it.
pub const LONGEST_DELAY: Duration = Duration::from_mins(10);

const FLOW_LIMITS: RecordLimits = RecordLimits { at_once: 2048, groups: 512, longest_pause: LONGEST_DELAY };
/// The engine has already combined the equal failures of each second, so fewer records are enough.
const FAILURE_LIMITS: RecordLimits = RecordLimits { at_once: 512, groups: 256, longest_pause: Duration::from_mins(1) };
/// The positions in `FlowAggregator::limiters`.
const FLOWS: usize = 0;
const FAILURES: usize = 1;
const GAPS: usize = 2;
const ONE_MORE: Duration = Duration::from_secs(1);
const MIN_SWEEP_SIZE: usize = 256;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The shortest interval between two scans of all groups in `FlowAggregator::tick`.
const STEP: Duration = Duration::from_millis(100);
/// The time that a group waits for another flow after its pause is over. If no flow arrives, the group is removed.
const IDLE: Duration = Duration::from_mins(10);

/// The flows that a record stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Repetition {
    /// The number of flows or failed requests, including the one that the record describes.
    pub count: u64,
    /// Time of the first flow. The record has the time of the last one.
    pub since: Ktime,
    pub various: DifferingFields,
}

/// The fields that differ among the flows of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DifferingFields {
    pub client: bool,
    pub server: bool,
    pub port: bool,
    /// The host that was asked of a gateway, or of DNS.
    pub host: bool,
}

/// A callback for the records that the aggregator emits. The second argument is present if a record stands for several
/// flows.
pub type Emit<'e> = dyn FnMut(Box<FlowRecord>, Option<Repetition>) + 'e;

/// Emits each flow and each failure as a record of its own, or as a part of a group.
#[derive(Debug)]
pub struct FlowAggregator {
    /// The limiters of flows, of failures and of gaps.
    limiters: [RecordLimiter; 3],
}

/// The allowances and groups for one kind of record.
#[derive(Debug)]
struct RecordLimiter {
    limits: RecordLimits,
    /// For each pod, the time at which its allowance is back at `at_once`.
    refilled: HashMap<RecordOwner, Ktime, KeyHasherSeed>,
    /// The size of `refilled` at which it is swept. The table's own capacity depends on its random seed, so a replay
    /// would sweep at other times.
    sweep_size: usize,
    groups: FairStore<RecordOwner, FlowGroup>,
    tickets: FxHashMap<u64, Ticket>,
    hasher: KeyHasherSeed,
    /// The next time at which a group must emit a record or be removed.
    due: Option<Ktime>,
    /// The number of changes to the groups.
    generation: u64,
}

/// A group of similar flows. Its key is a hash of `CoarseKey` and usually also of `FineKey`.
#[derive(Debug)]
struct FlowGroup {
    key: u64,
    /// The value of `RecordLimiter::generation` at the last flow.
    generation: u64,
    /// The record that waits for the end of the pause: the latest flow, and the count of all flows not reported yet.
    held: Option<(Box<FlowRecord>, Repetition)>,
    /// The earliest time for the next record.
    next: Ktime,
    pause: Duration,
    longest_pause: Duration,
}

/// The first part of a group's key. If a pod has too many groups, for example because it scans ports, its new groups
/// use only this part.
#[derive(Hash)]
struct CoarseKey<'r> {
    owner: &'r RecordOwner,
    class: Class,
    reason: Option<Reason>,
    symptom: Option<Symptom>,
    response_flag: Option<&'static str>,
    gap: Option<GapKind>,
    revises: Option<(Class, Option<Reason>)>,
    is_interim: bool,
    /// Whether the client repeated its SYN. The OpenTelemetry export may send flows with a repeated SYN one by one, and
    /// other flows in summaries (`RecordExporter::is_full`). A group must therefore not mix the two kinds.
    repeated_syn: bool,
    /// Whether the first request got an error or no answer. Such a flow must not be counted as one that worked.
    lacks_success: bool,
    /// An outage must not share a record with stray clients.
    noise: Option<EvidenceKind>,
    /// The result of a DNS look-up. Not all results have a reason.
    lookup: Option<LookupResult>,
}

/// The second part of a group's key.
#[derive(Hash)]
struct FineKey<'r> {
    client: PeerKey<'r>,
    server: PeerKey<'r>,
    port: u16,
    cause: Option<&'r str>,
    traffic: Traffic,
    /// The HTTP status and the gRPC status of a failure.
    statuses: Option<(Option<u16>, Option<u8>)>,
    /// The host that was asked of a gateway, if it leads to a backend. Anybody can make up other hosts.
    host: Option<&'r str>,
    /// The field of a network policy that denies the flows.
    denied_by: Option<&'r str>,
    /// The name of a DNS look-up, unless it is only an example.
    name: Option<&'r str>,
}

#[derive(Hash)]
enum PeerKey<'r> {
    Workload(&'r str, &'r str),
    Service(&'r str, &'r str),
    Node(&'r str),
    Address(IpAddr),
    /// All clients outside the cluster count as one.
    External,
}

impl FlowAggregator {
    pub fn new() -> Self {
        Self { limiters: [FLOW_LIMITS, FAILURE_LIMITS, FAILURE_LIMITS].map(RecordLimiter::new) }
    }

    /// Takes a flow with its verdict.
    pub fn take_flow(&mut self, record: Box<FlowRecord>, emit: &mut Emit<'_>) {
        self.limiters[FLOWS].take(record, false, emit);
    }

    /// Takes the interim report of a connect whose SYN is still unanswered. The report is either emitted immediately or
    /// dropped; it never waits in a group. Dropping it is safe, because the flow is reported again with its verdict.
    pub fn take_interim(&mut self, record: Box<FlowRecord>, emit: &mut Emit<'_>) {
        self.limiters[FLOWS].take(record, true, emit);
    }

    /// Takes a failure. If it waits in a group, the group's record has the sum of all failed requests.
    pub fn take_failure(&mut self, record: Box<FlowRecord>, emit: &mut Emit<'_>) {
        let kind = if Retention::of(&record) == Retention::Gap { GAPS } else { FAILURES };
        self.limiters[kind].take(record, false, emit);
    }

    /// Returns when the next `tick` is due.
    pub fn next_tick(&self) -> Option<Ktime> {
        self.limiters.iter().filter_map(|limiter| limiter.due).min()
    }

    /// Emits the records that are due by `now`.
    pub fn tick(&mut self, now: Ktime, emit: &mut Emit<'_>) {
        for limiter in &mut self.limiters {
            limiter.tick(now, emit);
        }
    }

    /// Returns the time of the oldest flow or failure that waits in a group.
    pub fn waiting_since(&self) -> Option<Ktime> {
        let groups = self.limiters.iter().flat_map(|limiter| limiter.groups.iter());
        groups.filter_map(|group| Some(group.held.as_ref()?.1.since)).min()
    }

    /// Returns a number that changes whenever the result of `list_waiting_problems` may.
    pub fn generation(&self) -> u64 {
        self.limiters.iter().map(|limiter| limiter.generation).sum()
    }

    /// Returns the waiting records of failures, and of flows that may have failed. Each has a number that stays the same
    /// for as long as the record does.
    pub fn list_waiting_problems(&self) -> impl Iterator<Item = (u64, &FlowRecord, Option<Repetition>)> {
        self.limiters.iter().enumerate().flat_map(|(kind, limiter)| {
            limiter.groups.iter().filter_map(move |group| {
                let (record, repeated) = group.held.as_ref()?;
                let is_problem = kind != FLOWS || matches!(record.verdict.class, Class::Rejected | Class::Undetermined);
                let number = 3 * group.generation + kind as u64;
                (is_problem || record.symptom.is_some())
                    .then(|| (number, &**record, (repeated.count != 1).then_some(*repeated)))
            })
        })
    }

    /// Emits all records that wait in their groups.
    pub fn drain(&mut self, emit: &mut Emit<'_>) {
        self.limiters[FLOWS].generation += 1;
        for (_, group) in self.limiters.iter_mut().flat_map(|limiter| limiter.groups.iter_mut()) {
            group.emit(emit);
        }
    }
}

impl RecordLimiter {
    fn new(limits: RecordLimits) -> Self {
        Self {
            limits,
            refilled: HashMap::default(),
            sweep_size: MIN_SWEEP_SIZE,
            groups: FairStore::new(limits.groups),
            tickets: FxHashMap::default(),
            hasher: KeyHasherSeed::default(),
            due: None,
            generation: 0,
        }
    }

    fn tick(&mut self, now: Ktime, emit: &mut Emit<'_>) {
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        self.generation += 1;
        let mut ended = Vec::new();
        for (ticket, group) in self.groups.iter_mut().filter(|(_, group)| group.due() <= now) {
            if group.held.is_none() {
                ended.push((group.key, ticket));
            }
            group.emit(emit);
            group.schedule_next(now);
        }
        for (key, ticket) in ended {
            self.groups.remove(ticket);
            self.tickets.remove(&key);
        }
        self.due = self.groups.iter().map(FlowGroup::due).min().map(|due| due.max(now + STEP));
    }

    fn take(&mut self, record: Box<FlowRecord>, is_interim: bool, emit: &mut Emit<'_>) {
        self.tick(record.at, emit);
        let owner = RecordOwner::of(&record);
        if self.charge(&owner, record.at) {
            return emit(record, None);
        }
        self.generation += 1;
        let key = self.group_key(&owner, &record, is_interim);
        let known = self.tickets.get(&key).copied();
        let ticket = known.unwrap_or_else(|| self.add_group(owner, key, emit));
        let Some(group) = self.groups.get_mut(ticket) else { return emit(record, None) };
        group.generation = self.generation;
        group.take(record, is_interim, emit);
        let due = group.due();
        self.due = Some(self.due.map_or(due, |earliest| earliest.min(due)));
    }

    /// Takes one full record from the allowance of a pod. Returns `false` if the allowance is used up.
    fn charge(&mut self, owner: &RecordOwner, at: Ktime) -> bool {
        let Some(refilled) = self.refilled.get_mut(owner) else {
            // Remove the pods whose allowance is back at `at_once`, where a pod without an entry starts too. This
            // matters only for a record that comes late, with a time before `at`.
            if self.refilled.len() >= self.sweep_size {
                self.refilled.retain(|_, refilled| *refilled > at);
                self.sweep_size = MIN_SWEEP_SIZE.max(2 * self.refilled.len());
            }
            self.refilled.insert(owner.clone(), at + ONE_MORE);
            return true;
        };
        let next = (*refilled).max(at) + ONE_MORE;
        let is_allowed = next.since(at) <= ONE_MORE * self.limits.at_once;
        if is_allowed {
            *refilled = next;
        }
        is_allowed
    }

    /// Returns the key of a flow's group. If a pod has too many groups, its further flows are grouped only by
    /// `CoarseKey`.
    fn group_key(&self, owner: &RecordOwner, record: &FlowRecord, is_interim: bool) -> u64 {
        let FlowRecord { client, server, verdict, traffic, revises, symptom, failure, gateway, lookup, .. } = record;
        let coarse = CoarseKey {
            owner,
            class: verdict.class,
            reason: verdict.reason,
            symptom: *symptom,
            response_flag: failure.as_ref().and_then(|failure| failure.response_flag),
            gap: failure.as_ref().and_then(|failure| failure.gap),
            revises: *revises,
            is_interim,
            repeated_syn: record.syn_retransmits > 0,
            lacks_success: record.evidence.iter().any(|line| line.kind == EvidenceKind::NoSuccess),
            noise: record.find_noise(),
            lookup: lookup.as_ref().map(|lookup| lookup.result),
        };
        let fine = FineKey {
            client: PeerKey::of(client).unwrap_or(PeerKey::External),
            server: PeerKey::of(server).unwrap_or(PeerKey::Address(server.ip)),
            port: server.port,
            cause: verdict.cause_codes().next(),
            traffic: *traffic,
            statuses: failure.as_ref().map(|failure| (failure.status, failure.grpc_status)),
            host: gateway.as_ref().filter(|own| !own.backends.is_empty()).and_then(|own| own.host.as_deref()),
            denied_by: failure.as_ref().and_then(|failure| failure.denied_by.as_deref()),
            name: lookup.as_ref().filter(|own| !own.other_names).map(|own| &*own.name),
        };
        let key = self.hasher.hash_one((&coarse, &fine));
        if self.tickets.contains_key(&key) || self.groups.has_room(owner) { key } else { self.hasher.hash_one(coarse) }
    }

    fn add_group(&mut self, owner: RecordOwner, key: u64, emit: &mut Emit<'_>) -> Ticket {
        let longest_pause = self.limits.longest_pause;
        let group = FlowGroup { key, generation: 0, held: None, next: Ktime(0), pause: FIRST_PAUSE, longest_pause };
        let (ticket, evicted) = self.groups.push(owner, group);
        if let Some(mut evicted) = evicted {
            self.tickets.remove(&evicted.key);
            evicted.emit(emit);
        }
        self.tickets.insert(key, ticket);
        ticket
    }
}

impl Default for FlowAggregator {
    fn default() -> Self {
        Self::new()
    }
}

impl FlowGroup {
    fn take(&mut self, record: Box<FlowRecord>, is_interim: bool, emit: &mut Emit<'_>) {
        let (count, since) = record.failure.as_ref().map_or((1, record.at), |failure| (failure.count, failure.since));
        match &mut self.held {
            None if record.at >= self.next => {
                self.schedule_next(record.at);
                emit(record, None);
            }
            _ if is_interim => {}
            None => {
                let repeated = Repetition { count, since, various: DifferingFields::default() };
                self.held = Some((record, repeated));
            }
            Some((last, repeated)) => {
                repeated.count += count;
                repeated.since = repeated.since.min(since);
                repeated.various.compare(last, &record);
                *last = record;
            }
        }
    }

    /// Returns the time at which the group must emit its waiting record. Without such a record, returns the time at
    /// which the group is removed.
    fn due(&self) -> Ktime {
        if self.held.is_some() { self.next } else { self.next + IDLE }
    }

    fn emit(&mut self, emit: &mut Emit<'_>) {
        if let Some((record, repeated)) = self.held.take() {
            emit(record, (repeated.count != 1).then_some(repeated));
        }
    }

    fn schedule_next(&mut self, now: Ktime) {
        self.next = now + self.pause;
        self.pause = (self.pause * 2).min(self.longest_pause);
    }
}

impl DifferingFields {
    pub fn compare(&mut self, one: &FlowRecord, other: &FlowRecord) {
        self.client |= one.client.ip != other.client.ip;
        self.server |= one.server.ip != other.server.ip;
        self.port |= one.server.port != other.server.port;
        self.host |= one.lookup != other.lookup;
        let [one, other] = [one, other].map(|record| record.gateway.as_ref().map(|own| (&own.host, own.other_hosts)));
        self.host |= one != other;
    }
}

impl<'r> PeerKey<'r> {
    /// Returns `None` for an address that does not belong to a known pod, Service or node.
    fn of(party: &'r Party) -> Option<Self> {
        match (&party.identity, &party.service) {
            (Attribution::Pod(identity) | Attribution::Tombstone(identity), _) => {
                Some(Self::Workload(&identity.pod.namespace, &identity.workload.name))
            }
            (Attribution::Service(key), _) | (_, Some(key)) => Some(Self::Service(&key.namespace, &key.name)),
            (Attribution::Node(name), None) => Some(Self::Node(name)),
            (Attribution::External | Attribution::Unknown(_), None) => None,
        }
    }
}
