//! Combines flows into summaries. In each interval (by default a minute), all flows with the same distinct connection
//! and verdict become one record.
//!
//! A node can have 20,000 flows a second, and the engine's thread counts them here. This is fast, because most flows
//! only update an existing summary.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tracer_engine::record::{Attribution, FlowRecord, Party};
use tracer_istio::net::Ktime;
use tracer_istio::walk::outcome::{ClientBytes, MaybeKnown};
use tracer_recording::aggregate::{DifferingFields, Repetition};
use tracer_recording::fair::RecordOwner;

/// Each distinct connection gets its own summary until the interval has this many summaries. Beyond this limit, new
/// connections share a summary if they have the same verdict and the same `RecordOwner` (usually the client's pod).
const MAX_SUMMARIES: usize = 2048;
/// Like `MAX_SUMMARIES`, but for the summaries of one pod.
const MAX_PER_POD: usize = 256;

#[derive(Debug)]
pub(super) struct FlowSummaries {
    interval: Duration,
    /// The end of the current interval. `None` until a flow starts the interval.
    due: Option<Ktime>,
    summaries: HashMap<u64, FlowSummary>,
    /// The number of summaries by pod.
    owners: HashMap<RecordOwner, usize>,
    hasher: RandomState,
}

/// The number of combined flows, and one of them as an example.
#[derive(Debug)]
struct FlowSummary {
    flow: Box<FlowRecord>,
    last: Ktime,
    count: u64,
    various: DifferingFields,
}

impl FlowSummaries {
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, due: None, summaries: HashMap::new(), owners: HashMap::new(), hasher: RandomState::new() }
    }

    pub(super) fn add(&mut self, flow: &FlowRecord) {
        let key = self.hasher.hash_one(HashedFlow(flow));
        if let Some(summary) = self.summaries.get_mut(&key) {
            return summary.add(flow);
        }
        let owner = RecordOwner::of(flow);
        let has_room =
            self.summaries.len() < MAX_SUMMARIES && self.owners.get(&owner).is_none_or(|count| *count < MAX_PER_POD);
        let key = if has_room {
            key
        } else if self.summaries.len() < 2 * MAX_SUMMARIES {
            self.hasher.hash_one((&owner, VerdictKey(flow)))
        } else {
            // The number of summaries has reached twice `MAX_SUMMARIES`. From now on, all pods share one summary for
            // each verdict. Separate summaries for each pod could use too much memory, because the clients can be any
            // pods of the cluster, not only those of this node.
            self.hasher.hash_one(VerdictKey(flow))
        };
        if let Some(summary) = self.summaries.get_mut(&key) {
            return summary.add(flow);
        }
        self.due.get_or_insert(flow.at + self.interval);
        *self.owners.entry(owner).or_default() += 1;
        let (count, various) = (u64::from(flow.revises.is_none()), DifferingFields::default());
        let summary = FlowSummary { flow: Box::new(flow.clone()), last: flow.at, count, various };
        self.summaries.insert(key, summary);
    }

    pub(super) fn is_due(&self, now: Ktime) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// Returns all summaries and ends the interval.
    pub(super) fn take_all(&mut self) -> Vec<(Box<FlowRecord>, Option<Repetition>)> {
        self.due = None;
        self.owners.clear();
        self.summaries.drain().map(|(_, summary)| summary.into_record()).collect()
    }
}

impl FlowSummary {
    fn add(&mut self, flow: &FlowRecord) {
        if flow.revises.is_none() {
            self.count += 1;
            if self.flow.revises.is_some() {
                // The summary's exported record is made from the example flow, `self.flow`. This example is a revision:
                // it only corrects an earlier verdict. Replace it with the new flow, so that the whole summary does not
                // look like a revision.
                *self.flow = flow.clone();
            }
        }
        self.last = self.last.max(flow.at);
        self.various.compare(&self.flow, flow);
    }

    fn into_record(self) -> (Box<FlowRecord>, Option<Repetition>) {
        let Self { mut flow, last, count, various } = self;
        let since = std::mem::replace(&mut flow.at, last);
        (flow, (count > 1).then_some(Repetition { count, since, various }))
    }
}

/// A flow, hashed by its distinct connection and its verdict.
struct HashedFlow<'f>(&'f FlowRecord);

/// A flow, hashed only by its verdict.
struct VerdictKey<'f>(&'f FlowRecord);

impl Hash for HashedFlow<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let FlowRecord { client, server, simulation, .. } = self.0;
        VerdictKey(self.0).hash(state);
        hash_party(client, state);
        hash_party(server, state);
        server.port.hash(state);
        let has_name = simulation.calls.first().is_some_and(|call| hash_first_bytes(&call.sends, state));
        if server.identity == Attribution::External && !has_name {
            server.ip.hash(state);
        }
    }
}

impl Hash for VerdictKey<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let FlowRecord { reporter, verdict, symptom, traffic, .. } = self.0;
        (*reporter, verdict.class, verdict.reason, verdict.cause(), *traffic, symptom.is_some()).hash(state);
    }
}

fn hash_party(party: &Party, state: &mut impl Hasher) {
    match &party.identity {
        Attribution::Pod(identity) | Attribution::Tombstone(identity) => {
            (&*identity.pod.namespace, &*identity.workload.name).hash(state);
        }
        Attribution::Service(key) => key.hash(state),
        Attribution::Node(name) => name.hash(state),
        Attribution::External => 0_u8.hash(state),
        Attribution::Unknown(_) => party.ip.hash(state),
    }
}

/// Hashes the protocol of the first bytes, and the Host or the SNI. Returns whether a Host or an SNI was hashed. An IP
/// address in these fields is left out, because it differs between the pods of a workload.
fn hash_first_bytes(sends: &ClientBytes, state: &mut impl Hasher) -> bool {
    std::mem::discriminant(sends).hash(state);
    match sends {
        ClientBytes::Http { host: MaybeKnown::Known(Some(name)), .. }
        | ClientBytes::Tls { sni: MaybeKnown::Known(Some(name)), .. }
            if !is_address(name) =>
        {
            name.hash(state);
            true
        }
        _ => false,
    }
}

/// Returns whether a Host is an address, with or without a port.
fn is_address(host: &str) -> bool {
    host.parse::<SocketAddr>().is_ok() || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}
