//! Folds the healthy repeats of a call into one record for the journal (`docs/records.md#folds`).
//!
//! The first flow of a call is emitted at once, and opens a fold. The fold collects the later flows for one interval.
//! Its record lists the time, the id and the handshake of each, so a reader can count any time range, and can join the
//! reports of two nodes. All other records pass unchanged, and so does a flow for which there is no room.
//!
//! This module reads no clock, so the replay of a tape emits the same lines.

use crate::fair::{FairStore, RecordOwner, Ticket};
use crate::key_hasher::KeyHasherSeed;
use crate::output::{FoldMember, OutputRecord};
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, Hasher};
use std::mem;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tracer_api::{PublicCode, Record};
use tracer_engine::record::{EvidenceKind, FlowOutcome, FlowRecord, GatewayVisit, LegKind, Reporter};
use tracer_istio::net::Ktime;

/// The maximum number of folds, for all pods together.
const MAX_FOLDS: usize = 4096;
/// The maximum number of flows in one fold.
const MAX_FLOWS: usize = 256;
/// The maximum number of records of one `tick`, and the pause after them. More could overflow the journal's queue.
const RECORDS_PER_STEP: usize = 128;
const STEP: Duration = Duration::from_millis(100);
/// The longest time by which the newest line may lag behind the newest flow. A reader takes the newest line for the end
/// of a journal, and lets the ends of several nodes differ by 30 seconds.
const LONGEST_SILENCE: Duration = Duration::from_secs(20);
/// The kinds of evidence that qualify a verdict. The other kinds only describe the connection.
const CAVEATS: [&str; 6] = ["assumed", "blind", "unconfirmed", "masqueraded", "service-translated", "network-policy"];

/// Turns the daemon's records into those of its journal.
#[derive(Debug)]
pub struct RecordFolder {
    interval: Duration,
    /// The folds in the order in which they were opened, which is the order in which they are due.
    folds: FairStore<RecordOwner, Fold>,
    by_call: FxHashMap<u64, Ticket>,
    by_place: BTreeMap<FoldPlace, Ticket>,
    hasher: KeyHasherSeed,
    opened_count: u64,
    now: Ktime,
    /// The time of the newest flow that was emitted.
    newest_emitted: Ktime,
    /// The earliest time for the next `tick`.
    next_step: Ktime,
}

/// The server's address, the client's address, and a number that makes the value unique.
type FoldPlace = (IpAddr, IpAddr, u64);

#[derive(Debug)]
struct Fold {
    call: u64,
    place: FoldPlace,
    opened: Ktime,
    /// The record of the last item of `flows`.
    last: Option<Arc<OutputRecord>>,
    flows: Vec<FoldMember>,
}

impl RecordFolder {
    /// `interval` is the longest time for which a flow waits. Readers expect at most `aggregate::LONGEST_DELAY`.
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            folds: FairStore::new(MAX_FOLDS),
            by_call: FxHashMap::default(),
            by_place: BTreeMap::new(),
            hasher: KeyHasherSeed::default(),
            opened_count: 0,
            now: Ktime(0),
            newest_emitted: Ktime(0),
            next_step: Ktime(0),
        }
    }

    /// Takes a record, and appends the records that are now ready to `out`.
    pub fn take(&mut self, record: &Arc<OutputRecord>, out: &mut Vec<Arc<OutputRecord>>) {
        let Some(flow) = record.flow() else { return out.push(Arc::clone(record)) };
        self.now = self.now.max(flow.at);
        let can_fold = record.count_repeats() == 0 && is_usual(flow) && !record.is_kept_apart();
        let call = can_fold.then(|| self.hash_call(flow));
        // A fold shows that its call has no problem, which spares the public record.
        if let Some(ticket) = call.and_then(|call| self.by_call.get(&call).copied()) {
            if self.try_add(ticket, record, flow, out) {
                return;
            }
        } else if let Some(problem) = record.to_public().filter(Record::has_problem) {
            self.close_failed_calls(&problem, out);
        } else if let Some(call) = call.filter(|_| self.folds.has_room(&record.owner())) {
            self.open(call, flow, out);
        }
        self.newest_emitted = self.newest_emitted.max(flow.at);
        out.push(Arc::clone(record));
    }

    /// Returns when the next `tick` is due.
    pub fn next_tick(&self) -> Option<Ktime> {
        self.folds.iter().next().map(|fold| (fold.opened + self.interval).max(self.next_step))
    }

    /// Emits the folds that are due by `now`. A fold without flows ends.
    pub fn tick(&mut self, now: Ktime, out: &mut Vec<Arc<OutputRecord>>) {
        self.now = self.now.max(now);
        let limit = out.len() + RECORDS_PER_STEP;
        while self.next_tick().is_some_and(|due| due <= now) {
            let Some(ticket) = self.folds.iter_mut().next().map(|(ticket, _)| ticket) else { return };
            self.reopen(ticket, out);
            if out.len() >= limit {
                self.next_step = now + STEP;
            }
        }
    }

    /// Emits all flows that wait.
    pub fn drain(&mut self, out: &mut Vec<Arc<OutputRecord>>) {
        while let Some(fold) = self.folds.pop_oldest() {
            self.close(fold, out);
        }
    }

    /// Returns the records that `drain` would emit now.
    pub fn copy_waiting(&self) -> Vec<Arc<OutputRecord>> {
        self.folds.iter().filter_map(|fold| Some(fold.last.as_ref()?.fold(fold.flows.clone()))).collect()
    }

    /// Returns the time of the oldest flow that waits.
    pub fn waiting_since(&self) -> Option<Ktime> {
        self.folds.iter().filter_map(|fold| Some(fold.flows.first()?.at)).min()
    }

    /// Adds a flow to a fold. Returns `false` for a flow that comes out of order, because it has waited elsewhere.
    fn try_add(
        &mut self,
        ticket: Ticket,
        record: &Arc<OutputRecord>,
        flow: &FlowRecord,
        out: &mut Vec<Arc<OutputRecord>>,
    ) -> bool {
        let is_in_order = |fold: &&mut Fold| flow.at >= fold.flows.last().map_or(fold.opened, |last| last.at);
        let Some(fold) = self.folds.get_mut(ticket).filter(is_in_order) else { return false };
        fold.flows.push(FoldMember { at: flow.at, id: flow.id, handshake: flow.handshake });
        fold.last = Some(Arc::clone(record));
        let is_due = flow.at.since(fold.opened) >= self.interval || flow.at >= self.newest_emitted + LONGEST_SILENCE;
        if is_due || fold.flows.len() >= MAX_FLOWS {
            self.reopen(ticket, out);
        }
        true
    }

    fn open(&mut self, call: u64, flow: &FlowRecord, out: &mut Vec<Arc<OutputRecord>>) {
        self.opened_count += 1;
        let place = (flow.server.ip, flow.client.ip, self.opened_count);
        let fold = Fold { call, place, opened: self.now, last: None, flows: Vec::new() };
        let (ticket, evicted) = self.folds.push(RecordOwner::of(flow), fold);
        if let Some(evicted) = evicted {
            self.close(evicted, out);
        }
        self.by_call.insert(call, ticket);
        self.by_place.insert(place, ticket);
    }

    /// Closes a fold. If it had flows, opens another one for the same call.
    fn reopen(&mut self, ticket: Ticket, out: &mut Vec<Arc<OutputRecord>>) {
        let Some(fold) = self.folds.remove(ticket) else { return };
        let (call, last) = (fold.call, fold.last.clone());
        self.close(fold, out);
        if let Some(flow) = last.as_deref().and_then(OutputRecord::flow) {
            self.open(call, flow, out);
        }
    }

    /// Emits a fold that has left `self.folds`.
    fn close(&mut self, mut fold: Fold, out: &mut Vec<Arc<OutputRecord>>) {
        self.by_call.remove(&fold.call);
        self.by_place.remove(&fold.place);
        if let Some((last, member)) = fold.last.zip(fold.flows.last().copied()) {
            self.newest_emitted = self.newest_emitted.max(member.at);
            out.push(last.fold(mem::take(&mut fold.flows)));
        }
    }

    /// Closes the folds between the two ends of a problem. The journal thus has the successes before the problem, and
    /// gets the next one at once.
    fn close_failed_calls(&mut self, problem: &Record, out: &mut Vec<Arc<OutputRecord>>) {
        // For `why`, the clients of a gateway that are no pods count as one.
        let is_anonymous = problem.gateway.is_some() && problem.client.pod.is_none();
        let (server, client) = (problem.server.ip, problem.client.ip);
        let first = (server, if is_anonymous { Ipv4Addr::UNSPECIFIED.into() } else { client }, 0);
        let is_affected = |(to, from, _): &FoldPlace| *to == server && (is_anonymous || *from == client);
        while let Some((_, ticket)) = self.by_place.range(first..).next().filter(|(place, _)| is_affected(place)) {
            let Some(fold) = self.folds.remove(*ticket) else { return };
            self.close(fold, out);
        }
    }

    /// Returns a hash of all that a reader concludes from, in a flow that [`is_usual`]. Flows with the same hash share a fold.
    fn hash_call(&self, flow: &FlowRecord) -> u64 {
        let FlowRecord { reporter, client, client_unconfirmed, server, verdict, ended_at, scope, .. } = flow;
        let FlowRecord { seen_from, traffic, gateway, reads_dns, evidence, simulation, .. } = flow;
        let to = &mut self.hasher.build_hasher();
        (reporter, verdict, ended_at, scope, seen_from, traffic, reads_dns).hash(to);
        (client.ip, &client.identity, client_unconfirmed, server).hash(to);
        if let (Reporter::Source, [call]) = (reporter, &simulation.calls[..]) {
            call.sends.hash(to);
        }
        if let Some(GatewayVisit { pod, host, other_hosts, status, unreadable, backends, .. }) = gateway.as_deref() {
            (&pod.pod.namespace, &pod.workload.name, host, other_hosts, status, unreadable, backends).hash(to);
        }
        for line in evidence.iter().filter(|line| CAVEATS.contains(&line.kind.code())) {
            (line.kind, (line.kind == EvidenceKind::Assumed).then_some(&line.text)).hash(to);
        }
        // These two legs show a reader whether the server runs on another node.
        let legs = [LegKind::Upstream, LegKind::Inbound].map(|kind| flow.legs.iter().any(|leg| leg.kind == kind));
        (legs, flow.bytes_received > 0, flow.events_lost > 0).hash(to);
        to.finish()
    }
}

/// Returns whether a record is the only one of its flow, and has at most the problem that its verdict shows.
fn is_usual(flow: &FlowRecord) -> bool {
    let FlowRecord { failure, lookup, revises, symptom, syn_retransmits, drops, evidence, outcome, .. } = flow;
    let is_single_flow = failure.is_none() && lookup.is_none() && revises.is_none();
    is_single_flow
        && symptom.is_none()
        && *syn_retransmits == 0
        && *outcome != FlowOutcome::StillConnecting
        && drops.is_empty()
        && evidence.iter().all(|line| line.kind != EvidenceKind::NoSuccess)
}
