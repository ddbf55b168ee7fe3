//! Kubernetes Events (`--events`) for rejections that keep happening. `kubectl describe` shows these Events on the
//! destination of the rejected calls, which is a pod or a Service. A failed request counts as a rejection, unless the
//! application itself answered with the error.
//!
//! This module decides which Events are written and how often. `tracer_kube::event` writes them.

use jiff::Timestamp;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::record::{Attribution, FlowOutcome, FlowRecord, LegKind, Party, Reporter, Traffic, VerdictScope};
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{Class, Reason, Symptom, VerdictText};
use tracer_istio::walk::outcome::Component;
use tracer_recording::fair::{FairStore, RecordOwner, Ticket};
use tracer_system::clock::Epoch;

/// How many times the same rejection (the same `RejectionKey`) must happen before its first Event is written. Fewer
/// rejections may be a temporary problem.
const MIN_REJECTIONS: u64 = 3;
/// After this time without a rejection, the count starts again.
const RESET_AFTER: Duration = Duration::from_mins(10);
/// The shortest interval between two Events for the same rejection.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);
/// The rate limit for the Events of all pods together is a token bucket. `AT_ONCE` is its size, and `ONE_MORE` is the
/// time in which it regains one token.
///
/// There is one exception, so that a noisy pod cannot silence the others. If the bucket is empty and one pod took most
/// of the tokens, another pod still gets one or two Events.
const AT_ONCE: usize = 25;
const ONE_MORE: Duration = Duration::from_secs(10);
/// The maximum number of rejection counters. Each `RejectionKey` has its own counter. Each counter has an owner
/// (`RecordOwner`), usually the rejected client's pod. At this limit, the owner with the most counters loses its idlest
/// counter to make room.
const COUNTED: usize = 1024;
/// The length of the longest Event note that the Kubernetes API accepts (`NoteLengthLimit`,
/// pkg/apis/core/validation/events.go).
const NOTE_BYTES: usize = 1024;
/// Takes the place of the reason for a failure that has none.
const UNEXPLAINED: &str = "request-failed";

/// Counts rejections, and decides when to write an Event. It limits both its own memory and the rate of Events.
#[derive(Debug)]
pub struct EventCorrelator {
    node: Name,
    rejections: FairStore<RecordOwner, (RejectionKey, RejectionCount)>,
    tickets: HashMap<RejectionKey, Ticket>,
    /// The tokens that were taken from the bucket (see `AT_ONCE`), one for each recent Event. Each token is stored with
    /// the `RecordOwner` that took it, usually the rejected client's pod.
    recent: FairStore<RecordOwner, ()>,
    refilled: Ktime,
}

/// An Event to write. It describes a repeated rejection and how often it happened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RejectionEvent {
    pub regarding: InvolvedObject,
    /// The key of an Event series. Rejections with the same key update one Event, and its count rises.
    pub series: String,
    /// In CamelCase, as in Kubernetes: `PlaintextToStrict`.
    pub reason: String,
    pub note: String,
    pub first: Timestamp,
    pub last: Timestamp,
    /// The number of rejections since `first`.
    pub count: u64,
}

/// The object that an Event belongs to: the destination of the rejected call.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum InvolvedObject {
    Pod(ObjectKey),
    Service(ObjectKey),
}

/// The values that rejections must share to be counted together.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct RejectionKey {
    regarding: InvolvedObject,
    port: u16,
    client: RejectedClient,
    /// The codes of the reason and the cause.
    reason_and_cause: (&'static str, Option<Name>),
}

/// The client of a rejected call. All pods of a workload count as one client.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum RejectedClient {
    Workload(Name, Name),
    Address(IpAddr),
    /// All outside clients of a gateway. In an outage, each of them may fail only once.
    Outside,
}

#[derive(Clone, Copy, Debug)]
struct RejectionCount {
    first: Ktime,
    last: Ktime,
    count: u64,
    /// Time of the last Event.
    reported: Option<Ktime>,
}

impl EventCorrelator {
    /// `node` is the node of this daemon.
    pub fn new(node: Name) -> Self {
        let (rejections, recent) = (FairStore::new(COUNTED), FairStore::new(AT_ONCE));
        Self { node, rejections, tickets: HashMap::new(), recent, refilled: Ktime(0) }
    }

    /// Counts a record. Returns an Event if one is due.
    pub fn take(&mut self, record: &FlowRecord, epoch: Epoch) -> Option<RejectionEvent> {
        let key = self.rejection_key(record)?;
        let at = record.at;
        let owner = RecordOwner::of(record);
        self.refill(at);
        let (count, first) = record.failure.as_ref().map_or((1, at), |failure| (failure.count, failure.since));
        let begin = RejectionCount { first, last: at, count: 0, reported: None };
        let known = self.tickets.get_mut(&key).and_then(|ticket| {
            *ticket = self.rejections.renew(*ticket)?;
            Some(*ticket)
        });
        let ticket = known.unwrap_or_else(|| self.add(&owner, &key, begin));
        let (_, rejection) = self.rejections.get_mut(ticket)?;
        if at.since(rejection.last) >= RESET_AFTER {
            *rejection = begin;
        }
        rejection.last = at;
        rejection.count += count;
        let is_due = rejection.count >= MIN_REJECTIONS
            && rejection.reported.is_none_or(|reported| at.since(reported) >= REPEAT_INTERVAL);
        if !is_due || !self.recent.has_room(&owner) {
            return None;
        }
        self.recent.push(owner, ());
        rejection.reported = Some(at);
        let RejectionCount { first, last, count, reported: _ } = *rejection;
        // The next daemon on this node must arrive at the same text.
        let series = format!("{key:?}");
        let RejectionKey { regarding, reason_and_cause: (reason, _), .. } = key;
        Some(RejectionEvent {
            regarding,
            series,
            reason: to_camel_case(reason),
            note: describe(record, reason),
            first: epoch.at(first),
            last: epoch.at(last),
            count,
        })
    }

    /// Returns the key under which a record is counted. Only rejected calls of an application have a key, and only if
    /// their destination is a pod or a Service. Also returns `None` if the daemon on another node writes the Event for
    /// this rejection.
    fn rejection_key(&self, record: &FlowRecord) -> Option<RejectionKey> {
        let FlowRecord { client, server, verdict, traffic, revises, symptom, failure, .. } = record;
        if verdict.class != Class::Rejected || *traffic != Traffic::App || *symptom == Some(Symptom::ApplicationError) {
            return None;
        }
        if record.find_noise().is_some() || failure.as_ref().is_some_and(|failure| failure.gap.is_some()) {
            return None;
        }
        let reason = verdict.reason.map(Reason::code).or(failure.is_some().then_some(UNEXPLAINED))?;
        // A record can update an earlier record of the same flow. If both have the same class and reason, the rejection
        // was already counted.
        if *revises == Some((verdict.class, verdict.reason)) || self.is_reported_by_other_node(record) {
            return None;
        }
        // A name that does not resolve is the client's problem, and the DNS server's namespace should not see it.
        let subject = if record.lookup.is_some() { client } else { server };
        let regarding = match (&subject.identity, &subject.service) {
            (Attribution::Pod(pod), _) => InvolvedObject::Pod(pod.pod.clone()),
            (Attribution::Service(service), _) | (_, Some(service)) => InvolvedObject::Service(service.clone()),
            _ => return None,
        };
        let client = match &client.identity {
            Attribution::Pod(pod) if !record.client_unconfirmed => {
                RejectedClient::Workload(pod.pod.namespace.clone(), pod.workload.name.clone())
            }
            Attribution::External | Attribution::Node(_) if record.gateway.is_some() => RejectedClient::Outside,
            _ => RejectedClient::Address(client.ip),
        };
        let cause = verdict.cause_codes().next().map(Name::from);
        Some(RejectionKey { regarding, port: server.port, client, reason_and_cause: (reason, cause) })
    }

    /// Returns whether this daemon leaves the Event to the daemon on the destination's node. This is the case if the
    /// connection reached a pod on another node, because the daemon there sees the rejection too.
    ///
    /// A duplicate Event is better than a missing one, so three kinds of calls can get an Event from both daemons:
    /// - A call to a Service address. This daemon's Event is about the Service, and the other is about the pod.
    /// - A failed connect. The other daemon sees it only if that node's kernel reports the dropped SYN.
    /// - A request that failed after the connection had started, or at the client's proxy. The other daemon may see
    ///   nothing of it, or only a client that has left.
    fn is_reported_by_other_node(&self, record: &FlowRecord) -> bool {
        let FlowRecord { reporter, server, legs, scope, failure, .. } = record;
        let written_by = failure.as_ref().and_then(|failure| failure.written_by);
        if *scope == VerdictScope::Failure || written_by == Some(Component::SourceProxy) {
            return false;
        }
        let has_destination_legs = legs.iter().any(|leg| matches!(leg.kind, LegKind::Inbound | LegKind::Local));
        let is_on_other_node = matches!(&server.identity, Attribution::Pod(pod) if pod.node != self.node);
        if *reporter == Reporter::Destination || has_destination_legs || !is_on_other_node {
            return false;
        }
        let by_proxy = legs.iter().any(|leg| matches!(leg.kind, LegKind::Capture | LegKind::Upstream));
        let between_pods = if by_proxy { LegKind::Upstream } else { LegKind::App };
        let has_arrived =
            |outcome| matches!(outcome, FlowOutcome::Established | FlowOutcome::Closed | FlowOutcome::Reset);
        legs.iter().any(|leg| leg.kind == between_pods && has_arrived(leg.outcome))
    }

    fn add(&mut self, owner: &RecordOwner, key: &RejectionKey, begin: RejectionCount) -> Ticket {
        let (ticket, evicted) = self.rejections.push(owner.clone(), (key.clone(), begin));
        if let Some((evicted, _)) = evicted {
            self.tickets.remove(&evicted);
        }
        self.tickets.insert(key.clone(), ticket);
        ticket
    }

    /// Refills the token bucket of the rate limit for the time that has passed.
    fn refill(&mut self, now: Ktime) {
        let since = now.since(self.refilled).as_nanos();
        let more = since / ONE_MORE.as_nanos();
        if more > 0 {
            (0..more).map_while(|_| self.recent.pop_oldest()).for_each(drop);
            self.refilled = Ktime(now.0 - (since % ONE_MORE.as_nanos()) as u64);
        }
    }
}

/// Returns a note such as `shop/cart-0 -> shop/web-0:8080 plaintext-to-strict (host-is-pod-ip), 503 UC: ...`.
fn describe(record: &FlowRecord, reason: &str) -> String {
    let FlowRecord { client, client_unconfirmed, server, verdict, failure, .. } = record;
    let client = match client.ip {
        ip if ip.is_unspecified() => "unknown client".to_owned(),
        ip if *client_unconfirmed => ip.to_string(),
        _ => display_name(client),
    };
    let VerdictText { explanation, remedy, fix_goal: _ } = verdict.text(server.is_outside());
    let cause = verdict.cause_codes().next().map_or_default(|cause| format!(" ({cause})"));
    let answer = match failure.as_ref().map(|failure| (failure.status, failure.response_flag)) {
        Some((Some(status), Some(flag))) => format!(", {status} {flag}"),
        Some((Some(status), None)) => format!(", {status}"),
        Some((None, Some(flag))) => format!(", {flag}"),
        Some((None, None)) | None => String::new(),
    };
    let details = failure.as_ref().map_or("", |failure| &failure.details);
    let texts: Vec<_> = [explanation, details, remedy].into_iter().filter(|text| !text.is_empty()).collect();
    let mut note =
        format!("{client} -> {}:{} {reason}{cause}{answer}: {}", display_name(server), server.port, texts.join(" "));
    if note.len() > NOTE_BYTES {
        note.truncate(note.floor_char_boundary(NOTE_BYTES));
    }
    note
}

fn display_name(Party { ip, port: _, identity, service }: &Party) -> String {
    match (identity, service) {
        (Attribution::Pod(pod) | Attribution::Tombstone(pod), _) => format!("{}/{}", pod.pod.namespace, pod.pod.name),
        (Attribution::Service(key), _) | (_, Some(key)) => format!("svc/{}/{}", key.namespace, key.name),
        (Attribution::Node(name), None) => format!("node/{name}"),
        (Attribution::External | Attribution::Unknown(_), None) => ip.to_string(),
    }
}

/// Converts `plaintext-to-strict` to `PlaintextToStrict`.
fn to_camel_case(code: &str) -> String {
    code.split('-')
        .flat_map(|word| word.chars().take(1).map(|c| c.to_ascii_uppercase()).chain(word.chars().skip(1)))
        .collect()
}
