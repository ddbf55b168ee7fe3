//! The core of mesh-tracer: an [`Engine`] takes kernel events and cluster facts, and emits records.
//!
//! Rules for this crate:
//! - It has no clock, no I/O and no lock. Even the current time and the loss of events arrive as inputs, so the same
//!   inputs give the same records.
//! - Contradictory or missing inputs cause no errors. The records show such problems, for example as the reason
//!   `facts-contradict-evidence` or as a number of lost events. If a value is unknown, the record shows why, for
//!   example `Attribution::Unknown(PodNotSeenYet)`.
//! - It does not use serde, Kubernetes types or a wire format, so its types can change while the public JSON stays the
//!   same.
//! - [`flow`] does not know the facts, and `tracer_istio` does not know the flows. [`classify`] combines both.
//!   `failure` does the same for requests that fail on a flow. `conclude` turns their verdicts into records.

pub mod replies;
pub mod socket;
pub mod flow;
pub mod evidence;
pub mod classify;
mod failure;
mod ambient;
mod conclude;
pub mod explain;
pub mod record;
mod failed_dials;
mod lookups;
mod missing_facts;
mod network_policy;
mod noise;
mod proxy_logs;
mod shedding;
mod sidecar_address;
mod socket_balancing;
mod stale_address;
mod writer;

pub use network_policy::UnenforcedPolicies;

use classify::{Classifier, ClassifierConfig};
use conclude::Occasion;
use failure::FailureTracker;
use flow::{EndReason, EndedFlow, FlowChange, FlowLimits, FlowTable, ReportedVerdict};
use lookups::{LookupJudge, WaitingLookup};
use missing_facts::MissingFacts;
use network_policy::PolicyJudge;
use record::{DropsRecord, FactsRecord, FlowEnd, FlowId, FlowOutcome, Record};
use shedding::ShedTallies;
use sidecar_address::{NetnsAddresses, is_call_to_sidecar_address};
use socket::{
    CgroupOwner, ConntrackFull, DialEvent, DropCount, DroppedSegment, KernelEvent, LookupEvent, ShedEvent, Socket,
    SocketChange, SocketEvent,
};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_istio::former_endpoints::FormerEndpoints;
use tracer_istio::mesh::facts::{Delta, Kind};
use tracer_istio::mesh::index::{ConfigHistory, FactRequest, Index};
use tracer_istio::net::{Ktime, Name};

/// The state machine that computes records from inputs.
#[derive(Debug)]
pub struct Engine {
    index: Index,
    config_history: ConfigHistory,
    former_endpoints: FormerEndpoints,
    netns_addresses: NetnsAddresses,
    flows: FlowTable,
    classifier: Classifier,
    failures: FailureTracker,
    lookups: LookupJudge,
    failed_dials: failed_dials::FailedDials,
    balancing: socket_balancing::SocketBalancing,
    shed_tallies: ShedTallies,
    missing_facts: MissingFacts,
    policies: PolicyJudge,
    stray_clients: noise::StrayClients,
    /// The value of [`EngineConfig::first_bytes`].
    reads_payload: bool,
    /// The value of [`EngineConfig::dns`].
    reads_dns: bool,
    /// The value of the latest [`Input::Blind`].
    is_blind: bool,
    /// The engine's current time: the latest timestamp among its inputs. Timestamps of facts do not count, because a
    /// fact can arrive before kernel events that are older than the fact.
    now: Ktime,
    /// When outdated owners of addresses were last removed from `index` (see `OWNER_LIFETIME`).
    expired: Ktime,
}

/// An input of the engine. The current time and the loss of events are inputs too.
#[derive(Clone, Debug)]
pub enum Input {
    /// A socket changed its state, or sent or received its first payload.
    Socket(SocketEvent),
    /// The kernel dropped a segment.
    Dropped(DroppedSegment),
    /// The number of segments that the kernel dropped for one reason. The number is exact, even if there were too many
    /// drops to report each as `Input::Dropped`.
    DropCount(DropCount),
    /// The pod that a cgroup of this node belongs to.
    CgroupOwner(CgroupOwner),
    ConntrackFull(ConntrackFull),
    /// DNS look-ups have failed, or work again. The event comes seconds after them.
    Lookup(LookupEvent),
    /// A container is past its budget, so some of its sockets or failures have no events.
    Shed(ShedEvent),
    /// A connect was translated, or has failed before its SYN.
    Dial(DialEvent),
    /// A change of the cluster that became known at `at`.
    Facts {
        at: Ktime,
        delta: Delta,
    },
    /// The current time. `Engine::next_tick` returns the time at which the engine needs the next tick.
    Tick(Ktime),
    /// Kernel events were lost. `count` is the number of new losses. Each flow that is open at `at` may have lost an
    /// event, so the absence of an event proves nothing about these flows.
    Lost {
        at: Ktime,
        count: u64,
    },
    /// Whether the cgroup to which the probes are attached lacks pods of this node from now on. The probes see no payload
    /// of such a pod.
    Blind(bool),
    /// The engine frees the memory that it no longer needs. From now on, its flows take at most `flow_memory` bytes. It
    /// sheds what does not fit, and reports this like [`Input::Shed`].
    Trim {
        flow_memory: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EngineConfig {
    /// The usual time limit for a verdict, counted from the moment at which the flow's last leg became ESTABLISHED. The
    /// engine waits longer while it expects another leg, bytes or facts.
    pub verdict_deadline: Duration,
    /// How long an established connection must be without any payload until it counts as stalled.
    pub stall_deadline: Duration,
    /// The delay from an event to the classification of its flow. The delay leaves time for events from other CPUs and
    /// from the connection's other socket to arrive.
    pub settle: Duration,
    /// Whether the probes read first payloads. They do not with `--first-bytes off`, or if their hooks are missing.
    pub first_bytes: bool,
    /// Whether the probes read the DNS look-ups of pods. The default is that of a daemon from before this setting.
    pub dns: bool,
    /// Whether mesh-tracer reads the pods of other nodes. If not, the engine does not wait for facts about them.
    pub pods_of_all_nodes: bool,
    /// The time at which the probes were attached, if known. Normally, the engine recognizes a proxy by the connections
    /// that the proxy accepts. But just after this time, a proxy may still forward connections that it accepted before
    /// the probes could see them. So for a short period (`PROXY_DISCOVERY`), the engine assumes that every socket with
    /// a proxy's user ID or with ztunnel's socket mark belongs to a proxy.
    ///
    /// The classifier uses this time too (see [`ClassifierConfig::attached`]).
    pub attached: Option<Ktime>,
}

/// The largest number of flows that [`Engine::handle`] classifies for one input. Further flows wait for the next input,
/// so that `handle` returns quickly.
const MAX_FLOWS_PER_CALL: usize = 512;

/// The memory for flows before the first [`Input::Trim`]. It holds all flows on the tapes of daemons without that input.
const DEFAULT_FLOW_MEMORY: u64 = 4 << 30;

/// The value of [`FlowLimits::max_loose_legs`]. For fewer legs, an index costs more than it saves.
const MAX_LOOSE_LEGS: usize = 16;

/// How long the index remembers that a pod had an address, after the pod gave it up. `explain` needs this history to
/// simulate earlier flows again. A shorter limit applies to new flows: a new flow is attributed to a deleted pod only
/// if the pod was deleted, or a connect to it failed, in the last five minutes (`TOMBSTONE_LIFETIME`).
const OWNER_LIFETIME: Duration = Duration::from_hours(1);

/// The largest number of objects with unreadable values that one record names.
const MAX_UNREAD_EXAMPLES: usize = 20;

/// The length of the period that begins at [`EngineConfig::attached`]. In this period, every socket with a proxy's user
/// ID or with ztunnel's socket mark counts as a proxy's socket.
const PROXY_DISCOVERY: Duration = Duration::from_secs(2);

impl Default for EngineConfig {
    fn default() -> Self {
        Self {
            verdict_deadline: Duration::from_secs(2),
            stall_deadline: Duration::from_secs(5),
            settle: Duration::from_millis(50),
            first_bytes: true,
            dns: false,
            pods_of_all_nodes: true,
            attached: None,
        }
    }
}

impl From<KernelEvent> for Input {
    fn from(event: KernelEvent) -> Self {
        match event {
            KernelEvent::Socket(event) => Input::Socket(event),
            KernelEvent::Dropped(dropped) => Input::Dropped(dropped),
            KernelEvent::DropCount(count) => Input::DropCount(count),
            KernelEvent::CgroupOwner(owner) => Input::CgroupOwner(owner),
            KernelEvent::ConntrackFull(full) => Input::ConntrackFull(full),
            KernelEvent::Lookup(event) => Input::Lookup(event),
            KernelEvent::Shed(event) => Input::Shed(event),
            KernelEvent::Dial(event) => Input::Dial(event),
        }
    }
}

impl Engine {
    pub fn new(config: EngineConfig) -> Self {
        let EngineConfig { verdict_deadline, stall_deadline, settle, first_bytes, dns, pods_of_all_nodes, attached } =
            config;
        let proxies_known_from = attached.map_or(Ktime(0), |attached| attached + PROXY_DISCOVERY);
        Self {
            index: Index::new(),
            config_history: ConfigHistory::default(),
            former_endpoints: FormerEndpoints::default(),
            netns_addresses: NetnsAddresses::default(),
            flows: FlowTable::new(FlowLimits {
                settle,
                verdict_deadline,
                memory: DEFAULT_FLOW_MEMORY,
                max_loose_legs: MAX_LOOSE_LEGS,
                proxies_known_from,
            }),
            classifier: Classifier::new(ClassifierConfig {
                verdict_deadline,
                attached: attached.unwrap_or_default(),
                stall_deadline,
                first_bytes,
                pods_of_all_nodes,
            }),
            failures: FailureTracker::default(),
            lookups: LookupJudge::default(),
            failed_dials: failed_dials::FailedDials::default(),
            balancing: socket_balancing::SocketBalancing::default(),
            shed_tallies: ShedTallies::default(),
            missing_facts: MissingFacts::default(),
            policies: PolicyJudge::default(),
            stray_clients: noise::StrayClients::default(),
            reads_payload: first_bytes,
            reads_dns: dns,
            is_blind: false,
            now: Ktime::default(),
            expired: Ktime::default(),
        }
    }

    /// Returns an engine that knows the pods of `own_node`, and requests the pods of other nodes when a verdict needs
    /// them ([`Record::Request`]).
    pub fn on_demand(config: EngineConfig, own_node: Name) -> Self {
        let mut engine = Self::new(config);
        engine.index.read_on_demand(own_node);
        engine
    }

    /// Applies an input and emits the records that result from it.
    pub fn handle(&mut self, input: Input, emit: &mut impl FnMut(Record)) {
        // Between two inputs, the daemon reads the index too, for example to answer a question. A tape lacks these
        // look-ups, so they must neither add to the engine's requests nor take any away.
        if self.index.has_requests() {
            self.index.take_requests();
        }
        self.apply_input(input, emit);
        if self.index.has_requests() {
            self.missing_facts.defer(self.index.take_requests());
        }
    }

    #[inline]
    fn apply_input(&mut self, input: Input, emit: &mut impl FnMut(Record)) {
        match input {
            Input::Socket(mut event) => {
                // First classify the flows whose verdict was due before this event, so that the event cannot affect
                // them.
                self.advance(event.at, emit);
                self.flows.recognize_tproxy(&mut event, &mut self.classifier.predictor(&self.index));
                self.flows.recognize_shifted_user(&mut event, &mut self.classifier.predictor(&self.index));
                self.apply_socket_event(&event, emit);
            }
            Input::Dropped(dropped) => {
                self.advance(dropped.at, emit);
                self.flows.add_drop(&dropped);
                self.failures.note_drop(&self.flows, &dropped);
                if network_policy::request_for_drop(&self.index, &dropped) {
                    self.request_facts(dropped.destination.ip, dropped.at, emit);
                }
            }
            Input::ConntrackFull(full) => self.failures.note_conntrack(full),
            Input::Lookup(event) => {
                self.advance(event.at, emit);
                self.judge_lookup(event.into(), self.now, false, emit);
            }
            Input::Shed(event) => self.apply_shed_event(event, emit),
            Input::Dial(event) if event.replacement.is_some() => self.balancing.note_translation(&event),
            Input::Dial(event) => {
                self.advance(event.at, emit);
                self.judge_failed_dial(&event, self.now, false, emit);
            }
            Input::DropCount(DropCount { at, reason, between, count }) => {
                self.advance(at, emit);
                let identity = |ip| self.index.resolve(ip, at);
                let between = between.map(|(source, destination)| (identity(source), identity(destination)));
                emit(Record::Drops(DropsRecord { at, reason, between, count }));
            }
            Input::CgroupOwner(owner) => {
                self.advance(owner.at, emit);
                self.index.set_cgroup_owner(&owner);
            }
            // Facts do not advance the time. Kernel events reach the engine by another path than facts, so events from
            // before `at` may still arrive.
            Input::Facts { at, delta } => self.apply_facts(at, &delta, emit),
            Input::Tick(now) => self.advance(now, emit),
            Input::Lost { at, count } => {
                self.advance(at, emit);
                self.flows.add_lost_events(count);
            }
            Input::Blind(is_blind) => {
                self.is_blind = is_blind;
                self.classifier.set_first_bytes(self.reads_payload && !is_blind);
            }
            Input::Trim { flow_memory } => {
                self.flows.trim(flow_memory, |ended| emit_end(ended, emit));
                self.classifier.trim();
                self.failures.trim();
            }
        }
    }

    /// Classifies all flows that have no record yet. Call this when no more inputs will come. For a flow that is still
    /// open, the next events are unknown, so missing evidence proves nothing. For example, an unanswered SYN does not
    /// count as a failure.
    pub fn drain(&mut self, emit: &mut impl FnMut(Record)) {
        while let Some((key, _)) = self.flows.pop_due(Ktime(u64::MAX)) {
            self.conclude_flow(key, Occasion::Drain, self.now, emit);
        }
        self.judge_failures(Ktime(u64::MAX), true, emit);
        while let Some((at, lookup)) = self.lookups.pop_due(Ktime(u64::MAX)) {
            self.judge_lookup(lookup, at, true, emit);
        }
        self.judge_waiting_dials(self.now, true, emit);
        self.report_shedding(Ktime(u64::MAX), emit);
    }

    /// Returns when the engine needs the next `Input::Tick`.
    pub fn next_tick(&self) -> Option<Ktime> {
        let due = [
            self.flows.next_due(),
            self.failures.next_due(),
            self.lookups.next_due(),
            self.failed_dials.next_due(),
            self.shed_tallies.next_due(),
        ];
        due.into_iter().flatten().min()
    }

    /// Returns the facts, for example for an answer of `explain`.
    pub fn index(&self) -> &Index {
        &self.index
    }

    /// Returns whether the engine has had an event of this socket, and waits for its end.
    pub fn has_socket(&self, socket: &Socket) -> bool {
        self.flows.has_socket(socket.cookie)
    }

    /// Returns the bytes that the flows take of their memory (see [`Input::Trim`]).
    pub fn count_flow_bytes(&self) -> u64 {
        self.flows.count_bytes()
    }

    /// Returns the recent connections that worked although NetworkPolicies deny them.
    pub fn unenforced_policies(&self) -> Option<&UnenforcedPolicies> {
        self.policies.unenforced(self.now)
    }

    /// Returns the facts and the engine's current time.
    pub fn into_facts(self) -> (Index, Ktime) {
        (self.index, self.now)
    }

    /// Returns the facts for a simulation that tries changes. It must leave them as they were.
    pub fn index_mut(&mut self) -> &mut Index {
        &mut self.index
    }

    /// Returns the latest changes of the facts.
    pub fn changes(&self) -> &tracer_istio::timeline::ChangeLog {
        &self.failures.timeline().log
    }

    fn apply_socket_event(&mut self, event: &SocketEvent, emit: &mut impl FnMut(Record)) {
        if is_call_to_sidecar_address(event) {
            if let Some(record) = self.netns_addresses.call_record(&self.index, &mut self.flows, event) {
                self.conclude_record(record, Occasion::SidecarAddress, emit);
            }
            return;
        }
        self.netns_addresses.note_socket(event);
        // The verdict on a connection is usually due seconds after it opens. Request any missing facts as soon as the
        // connection opens, so that they can arrive before the verdict is due.
        let Socket { local, remote, .. } = &event.socket;
        let is_missing = match event.change {
            _ if remote.ip.is_loopback() || flow::is_inbound_passthrough(remote.ip) => false,
            // A refusal shows that the address is in use again.
            SocketChange::ConnectFailed { error, .. }
                if error != socket::ConnectError::Refused && self.index.note_failed_connect(remote.ip, event.at) =>
            {
                true
            }
            SocketChange::Connected { .. }
            | SocketChange::ConnectFailed { .. }
            | SocketChange::Found(Some(socket::History { client: socket::Direction::Sent, .. })) => {
                self.index.need_destination(remote.ip, event.at)
            }
            SocketChange::Accepted { .. } => self.index.need_client(remote.ip, event.at),
            _ => false,
        };
        if is_missing {
            self.request_facts(local.ip, event.at, emit);
        }
        // The table forgets a socket at its close, and learns of it at its first event.
        let cookie = event.socket.cookie;
        let before = if flow::is_end(&event.change) { self.flows.socket_view(cookie) } else { None };
        if let Some(view) = &before {
            self.failures.note_socket(&self.index, &self.flows, event, view);
        }
        let change = self.flows.apply(event, &mut self.classifier.predictor(&self.index));
        if before.is_none() {
            match self.flows.socket_view(cookie) {
                Some(view) => self.failures.note_socket(&self.index, &self.flows, event, &view),
                None if flow::is_end(&event.change) => self.failures.forget_socket(event),
                None => {}
            }
        }
        match change {
            Some(FlowChange::Ended(ended)) => emit_end(ended, emit),
            Some(FlowChange::Retransmitted(key)) if self.flows.take_retransmission(key) => {
                self.conclude_flow(key, Occasion::Connecting, event.at, emit);
            }
            Some(FlowChange::Shed(shed)) => self.apply_shed_event(shed, emit),
            Some(FlowChange::Retransmitted(_)) | None => {}
        }
    }

    fn apply_facts(&mut self, at: Ktime, delta: &Delta, emit: &mut impl FnMut(Record)) {
        let missing_revisions = self.index.count_missing_revisions();
        self.config_history.record(&self.index, at, delta);
        self.former_endpoints.record(&self.index, at, delta);
        self.failures.note_facts(&self.index, at, delta);
        self.policies.note_facts(&self.index, at, delta);
        self.stray_clients.note_facts(delta);
        self.index.apply(at, delta);
        if let Delta::OnDemand(change) = delta {
            let has_pod = |ip| self.index.pod_at(ip, at).is_some();
            for flow in self.missing_facts.take_waiting(change, has_pod) {
                self.flows.schedule(flow, at);
            }
        }
        if at.since(self.expired) >= OWNER_LIFETIME / 10 {
            self.expired = at;
            self.missing_facts.expire(at.before(OWNER_LIFETIME));
            self.index.expire(Ktime(at.0.saturating_sub(OWNER_LIFETIME.as_nanos() as u64)));
        }
        self.classifier.refresh(&self.index, at);
        let kind = delta_kind(delta);
        emit(Record::Facts(self.facts_record(kind, at)));
        // The change may have added a pod with an Istio revision whose mesh configuration is missing. The `FactsRecord`
        // for `Kind::MeshConfig` lists such revisions. If their number changed, emit that record again.
        if kind != Kind::MeshConfig && self.index.count_missing_revisions() != missing_revisions {
            emit(Record::Facts(self.facts_record(Kind::MeshConfig, at)));
        }
    }

    /// Returns how many objects of this kind are known, and which of them cannot be read in full.
    fn facts_record(&self, kind: Kind, at: Ktime) -> FactsRecord {
        let missing_revisions = || self.index.missing_revisions().filter(|_| kind == Kind::MeshConfig);
        let (objects, synced, unread) =
            (self.index.count_objects(kind), self.index.is_synced(kind), self.index.unread_objects(kind));
        let missing_count = if kind == Kind::MeshConfig { self.index.count_missing_revisions() } else { 0 };
        let unread_count = unread.len() + missing_count;
        let unread_first = unread.cloned().chain(missing_revisions()).take(MAX_UNREAD_EXAMPLES).collect();
        FactsRecord { kind, objects, synced, unread: unread_count, unread_first, at }
    }

    fn advance(&mut self, to: Ktime, emit: &mut impl FnMut(Record)) {
        self.now = self.now.max(to);
        for _ in 0..MAX_FLOWS_PER_CALL {
            // Each flow is classified as of the time when it was due, so records do not depend on how often the engine
            // gets an `Input::Tick`.
            let Some((key, at)) = self.flows.pop_due(self.now) else { break };
            self.conclude_flow(key, Occasion::Due, at, emit);
        }
        let misses = self.index.count_misses();
        self.judge_failures(self.now, false, emit);
        if self.index.count_misses() != misses {
            self.request_facts(IpAddr::V4(Ipv4Addr::UNSPECIFIED), self.now, emit);
        }
        while let Some((at, lookup)) = self.lookups.pop_due(self.now) {
            self.judge_lookup(lookup, at, false, emit);
        }
        self.judge_waiting_dials(self.now, false, emit);
        self.report_shedding(self.now, emit);
        // If the kernel drops a SYN from another node, this node has no socket of the connection. Such an attempt also
        // gets a record.
        while let Some((at, serial, drops)) = self.flows.pop_unmatched_syn(self.now) {
            if let Some(record) = classify::unmatched_syn_record(&self.index, serial, &drops, at) {
                self.conclude_record(record, Occasion::UnmatchedSyn, emit);
            }
        }
    }

    /// Emits the failures that are due at `now`. With `is_last`, none waits for more facts or for the next input.
    fn judge_failures(&mut self, now: Ktime, is_last: bool, emit: &mut impl FnMut(Record)) {
        for _ in 0..if is_last { usize::MAX } else { MAX_FLOWS_PER_CALL } {
            let Some((at, group)) = self.failures.pop_due(now) else { break };
            if let Some(record) = self.failures.judge(&self.index, &self.flows, group, at, is_last) {
                self.conclude_record(record, Occasion::Failure, emit);
            }
        }
    }

    /// Emits the record of a look-up, or requests the facts for which it waits.
    fn judge_lookup(&mut self, mut lookup: WaitingLookup, now: Ktime, is_last: bool, emit: &mut impl FnMut(Record)) {
        lookup.replace_loopback(|cgroup| self.failed_dials.find_addresses(&self.index, cgroup, now).first().copied());
        let (misses, client) = (self.index.count_misses(), lookup.client());
        if let Some(record) = self.lookups.judge(&self.index, lookup, now, is_last) {
            let id = FlowId(self.flows.take_serial());
            self.conclude_record(record::FlowRecord { id, ..record }, Occasion::Lookup, emit);
        } else if self.index.count_misses() != misses {
            self.request_facts(client, now, emit);
        }
    }

    /// Takes the list of missing facts from the index, and returns it. Emits a request for each fact that was not
    /// requested recently. `pod` is the address of the pod whose connection needs the facts.
    fn request_facts(&mut self, pod: IpAddr, now: Ktime, emit: &mut impl FnMut(Record)) -> BTreeSet<FactRequest> {
        let mut missing = self.missing_facts.take_deferred();
        missing.extend(self.index.take_requests());
        for request in self.missing_facts.add(&missing, now) {
            emit(Record::Request { request, pod });
        }
        missing
    }
}

fn emit_end(ended: EndedFlow, emit: &mut impl FnMut(Record)) {
    if ended.verdict.has_record {
        emit(Record::End(flow_end(ended)));
    }
}

fn flow_end(ended: EndedFlow) -> FlowEnd {
    let EndedFlow { serial, verdict, at, reason: end_reason, bytes_sent, bytes_received, duration } = ended;
    let ReportedVerdict { reporter, class, reason, has_record: _ } = verdict;
    let outcome = match end_reason {
        EndReason::Closed => FlowOutcome::Closed,
        EndReason::Reset => FlowOutcome::Reset,
        // The real end is unknown, so the record has the last known state.
        EndReason::Evicted | EndReason::CloseMissed { was_open: true } => FlowOutcome::Established,
        EndReason::CloseMissed { was_open: false } => FlowOutcome::StillConnecting,
        EndReason::Failed(error) => classify::connect_outcome(error, false),
    };
    FlowEnd { at, id: FlowId(serial), reporter, class, reason, outcome, bytes_sent, bytes_received, duration }
}

fn delta_kind(delta: &Delta) -> Kind {
    match delta {
        Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => fact.kind(),
        Delta::Remove(kind, _) | Delta::Synced(kind) | Delta::Withheld(kind) => *kind,
        Delta::OnDemand(_) => Kind::Pod,
    }
}

#[cfg(test)]
mod test_events;
