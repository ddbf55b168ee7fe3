//! The inventory: the distinct connections of the last 30 days, which `mesh-tracer impact` evaluates.
//!
//! All connections with the same client workload, destination, port and first bytes are one distinct connection. A
//! distinct connection has one entry, no matter how often the client connects. Frequent connections therefore cannot
//! evict rare ones, such as those of a weekly job. If the inventory is full, the clients with the most entries lose
//! some of their entries.

pub mod file;
mod recent;
mod interned;
mod shed;

use interned::Shared;
use jiff::{SignedDuration, Timestamp};
use recent::RecentConnections;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tracer_api::{OwnerKind, PublicCode, Record};
use tracer_engine::record::{
    Attribution, EvidenceKind, FlowOutcome, FlowRecord, Reporter, SEEN_TRANSLATION, Traffic, VerdictScope,
};
use tracer_istio::impact::{DistinctConnection, Peer, SentBytes};
use tracer_istio::mesh::facts::{ObjectKey, Pod};
use tracer_istio::net::HBONE_PORT;
use tracer_istio::verdict::{Cause, Class, Reason, ReasonTrait, Security, Verdict};
use tracer_istio::walk::outcome::Call;

/// The number of distinct connections that a daemon keeps. They take up to 10 MB.
pub const MAX_CONNECTIONS: usize = 50_000;
/// The first bytes of all connections together may use `capacity * SENT_BYTES_SIZE` bytes of memory. Connections with
/// equal first bytes share one copy.
const SENT_BYTES_SIZE: usize = 64;
/// A connection leaves the inventory if it had no flow for this long.
const LIFETIME: SignedDuration = SignedDuration::from_hours(30 * 24);

/// Distinct connections, each with the time and the verdict of its last flow.
#[derive(Debug)]
pub struct Inventory {
    clients: HashMap<Peer, InventoryClient>,
    servers: HashSet<Arc<Peer>>,
    sends: HashSet<Arc<SentBytes>>,
    /// The number of all connections.
    len: usize,
    /// The memory that `sends` takes, in bytes.
    sends_size: usize,
    capacity: usize,
    since: Timestamp,
    evicted: u64,
    last_evicted: Timestamp,
    /// Whether the daemon's cgroup mount lacks pods of its node now.
    is_blind: bool,
    shed: tracer_api::ShedTable,
}

/// An inventory that several threads use. In the daemon, the engine adds connections, and the socket and
/// `InventoryWriter` read them.
#[derive(Clone, Debug)]
pub struct SharedInventory(Arc<Mutex<CountedInventory>>);

/// An inventory, and counters for recent flows that were not added to it yet.
#[derive(Debug)]
struct CountedInventory {
    inventory: Inventory,
    recent: RecentConnections,
}

/// A lock guard for the inventory. Taking the lock adds the pending counts from `RecentConnections`, so the inventory
/// is up to date.
#[derive(Debug)]
pub struct LockedInventory<'i>(MutexGuard<'i, CountedInventory>);

/// The statistics of a distinct connection.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ConnectionStats {
    /// The destination IP of the last flow. An IPv4 address is stored as an IPv4-mapped IPv6 address.
    address: [u8; 16],
    pub count: u32,
    first: u32,
    last: u32,
    /// The time of the last flow without mutual TLS, or 0.
    last_plaintext: u32,
    pub verdict: LastVerdict,
    /// Whether a network plugin has replaced the address of the last flow in `connect()`.
    pub is_translated: bool,
}

/// The verdict on the last flow of a distinct connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastVerdict {
    pub class: Class,
    pub reason: Option<Reason>,
    pub cause: Option<Cause>,
    pub security: Security,
}

/// The key of a connection among the connections of one client. It has the `reporter`, and all fields of
/// [`DistinctConnection`] except the client.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ConnectionKey {
    server: Shared<Peer>,
    sends: Shared<SentBytes>,
    uid: Option<u32>,
    port: u16,
    reporter: Reporter,
}

#[derive(Clone, Debug, Default)]
struct InventoryClient {
    connections: HashMap<ConnectionKey, ConnectionStats>,
    /// The example pod: one of the pods of the client's workload. `impact` uses it if the workload has no pods left.
    pod: Option<Arc<Pod>>,
}

impl Inventory {
    /// Creates an empty inventory. `since` is the beginning of the period that it covers.
    pub fn new(capacity: usize, since: Timestamp) -> Self {
        Self {
            clients: HashMap::new(),
            servers: HashSet::new(),
            sends: HashSet::new(),
            len: 0,
            sends_size: 0,
            capacity,
            since,
            evicted: 0,
            last_evicted: Timestamp::MIN,
            is_blind: false,
            shed: tracer_api::ShedTable::default(),
        }
    }

    /// Takes over the start time and the number of evictions from an earlier inventory, which covered the period from
    /// `since` to `until`. The caller must add the connections of the earlier inventory separately.
    pub fn resume(&mut self, since: Timestamp, evicted: u64, until: Timestamp) {
        self.since = self.since.min(since);
        self.count_evicted(evicted, until);
    }

    /// Sets whether the daemon's cgroup mount lacks pods of its node, so that their connections may be missing.
    pub fn set_blind(&mut self, is_blind: bool) {
        self.is_blind = is_blind;
    }

    pub fn since(&self) -> Timestamp {
        self.since
    }

    /// Returns the number of connections that are missing because the inventory was full.
    pub fn evicted(&self) -> u64 {
        self.evicted
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds the connection of a flow. If the inventory still needs an example pod for this client, returns the key of
    /// the client's pod. Look up that pod and pass it to `set_client_pod`.
    pub fn add_flow(&mut self, flow: &FlowRecord, at: Timestamp) -> Option<ObjectKey> {
        let call = relevant_call(flow)?;
        let needs_pod = self.add(connection_of(flow, call), flow.reporter, ConnectionStats::of(flow, call, at));
        needs_pod.then(|| find_client_pod(flow)).flatten()
    }

    /// Counts further flows like one that was added.
    pub fn add_repeats(&mut self, flow: &FlowRecord, at: Timestamp, count: u64) {
        if let Some(call) = relevant_call(flow) {
            let stats =
                ConnectionStats { count: count.try_into().unwrap_or(u32::MAX), ..ConnectionStats::of(flow, call, at) };
            self.add(connection_of(flow, call), flow.reporter, stats);
        }
    }

    /// Adds the connection of a record. Returns `false` if the record is relevant to the inventory but cannot be added,
    /// because it has no first bytes.
    pub fn add_record(&mut self, record: &Record) -> bool {
        let reason = record.reason.as_deref().and_then(Reason::from_code);
        let is_connecting = record.outcome == FlowOutcome::StillConnecting.code();
        let is_relevant = is_decided_by_istio(reason) && record.traffic != Traffic::ControlPlane.code();
        let is_unowned =
            record.client.pod.is_none() && record.client.pod_unknown.as_deref() != Some(OwnerKind::Node.code());
        let is_probe =
            is_unowned && record.reporter == Reporter::Source.code() && AGENT_PORTS.contains(&record.server.port);
        if !is_relevant || is_probe || record.client.unconfirmed || is_connecting || record.is_failure() {
            return true;
        }
        let Some(connection) = record.to_connection() else { return false };
        let verdict = LastVerdict {
            class: Class::from_code(&record.class).unwrap_or(Class::Undetermined),
            reason,
            cause: record.cause.as_deref().and_then(Cause::from_code),
            security: Security::from_code(&record.security).unwrap_or(Security::Unknown),
        };
        // A revised verdict does not count as another flow.
        let count = if record.revises.is_some() { 0 } else { record.flow_count().try_into().unwrap_or(u32::MAX) };
        let first = record.repeated.as_ref().map_or(record.time, |repeated| repeated.since);
        let mut translations =
            record.evidence.iter().filter(|line| line.kind == EvidenceKind::ServiceTranslated.code());
        let is_translated = translations.any(|line| line.says.starts_with(SEEN_TRANSLATION));
        let stats = ConnectionStats::new(record.server.ip, count, first, record.time, verdict);
        self.add(connection, Reporter::Source, ConnectionStats { is_translated, ..stats });
        true
    }

    /// Adds a distinct connection, for example from another inventory. Returns whether the inventory still needs an
    /// example pod for this client (see `set_client_pod`).
    pub fn add(&mut self, connection: DistinctConnection, reporter: Reporter, stats: ConnectionStats) -> bool {
        let DistinctConnection { client, server, port, sends, uid } = connection;
        let (server, sends) = (Shared::new(server, &mut self.servers), Shared::new(sends, &mut self.sends));
        let key = ConnectionKey { server, sends, uid, port, reporter };
        // Only the daemon on the client's node keeps an example pod.
        let needs_pod = |client: &InventoryClient| reporter == Reporter::Source && client.pod.is_none();
        if let Some(client) = self.clients.get_mut(&client)
            && let Some(known) = client.connections.get_mut(&key)
        {
            known.merge(&stats);
            return needs_pod(client);
        }
        let is_full = |inventory: &Self| {
            inventory.len >= inventory.capacity
                || inventory.sends_size > inventory.capacity.saturating_mul(SENT_BYTES_SIZE)
        };
        // A reference count of 2 means that only `key` and `self.sends` refer to these first bytes. No other connection
        // uses them, so `sends_size` does not include them yet.
        if Arc::strong_count(&key.sends.0) == 2 {
            self.sends_size += memory_size(&key.sends.0);
        }
        while self.len > 0 && is_full(self) {
            let evicted = self.evict_some();
            self.count_evicted(evicted, stats.last());
        }
        self.len += 1;
        let client = self.clients.entry(client).or_default();
        client.connections.insert(key, stats);
        needs_pod(client)
    }

    /// Remembers `pod` as an example of the pods of `client`.
    pub fn set_client_pod(&mut self, client: &Peer, pod: &Arc<Pod>) {
        if let Some(client) = self.clients.get_mut(client) {
            client.pod = Some(Arc::clone(pod));
        }
    }

    /// Adds the connections of another inventory that `is_wanted` accepts, and the example pods that this one lacks.
    pub fn add_inventory(&mut self, other: &Self, mut is_wanted: impl FnMut(&DistinctConnection, Reporter) -> bool) {
        for (connection, reporter, stats) in other.iter().filter(|(own, reporter, _)| is_wanted(own, *reporter)) {
            self.add(connection, reporter, *stats);
        }
        for (peer, client) in &other.clients {
            if let Some(own) = self.clients.get_mut(peer).filter(|own| own.pod.is_none()) {
                own.pod.clone_from(&client.pod);
            }
        }
    }

    /// Removes connections whose last flow was more than 30 days before `now`.
    pub fn expire(&mut self, now: Timestamp) {
        let begin = now.checked_sub(LIFETIME).unwrap_or(Timestamp::MIN);
        self.since = self.since.max(begin);
        self.shed.expire(begin);
        if self.last_evicted < begin {
            self.evicted = 0;
        }
        let oldest = seconds(begin);
        for client in self.clients.values_mut() {
            client.connections.retain(|_, stats| stats.last >= oldest);
        }
        self.remove_unused();
    }

    fn count_evicted(&mut self, connections: u64, at: Timestamp) {
        if connections > 0 {
            self.evicted += connections;
            self.last_evicted = self.last_evicted.max(at);
        }
    }

    /// Returns each connection together with its reporter and its statistics.
    pub fn iter(&self) -> impl Iterator<Item = (DistinctConnection, Reporter, &ConnectionStats)> {
        self.clients.iter().flat_map(|(client, InventoryClient { connections, .. })| {
            connections.iter().map(|(key, stats)| (key.to_connection(client), key.reporter, stats))
        })
    }

    /// Returns the example pod of each client that has one.
    pub fn client_pods(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.clients.values().filter_map(|client| client.pod.as_ref())
    }

    /// Evicts one or more connections, and returns their number. Computes one limit for the number of connections per
    /// client. Only the clients above this limit lose connections.
    ///
    /// Choosing the connections requires a scan of all clients. To keep these scans rare, each call evicts about 1/64
    /// of the inventory.
    fn evict_some(&mut self) -> u64 {
        let before = self.len;
        // The clients in the list `sharing` below are treated as a single client: their connections are added up.
        // Clients that are known only by an address always go into this list. Otherwise each new address could keep as
        // many connections as a workload, and a flood of such addresses could evict the connections of workloads.
        //
        // A limit per client is too coarse if most clients have only one connection: a limit of 1 then evicts almost
        // nothing, and a limit of 0 evicts everything. So if there are fewer than two connections per client on average
        // (`shares_limit`), all clients go into `sharing`. In this average, the address-only clients count as one
        // client.
        let addresses = self.clients.keys().filter(|peer| matches!(peer, Peer::Address(_))).count();
        let shares_limit = self.clients.len() - addresses.saturating_sub(1) > before / 2;
        let (mut clients, mut sharing) = (Vec::new(), Vec::new());
        for (peer, client) in &mut self.clients {
            if shares_limit || matches!(peer, Peer::Address(_)) {
                sharing.push(client);
            } else {
                clients.push(vec![client]);
            }
        }
        clients.push(sharing);
        let count = |clients: &Vec<&mut InventoryClient>| clients.iter().map(|client| client.connections.len()).sum();
        let limit = find_limit(clients.iter().map(count).collect(), before - before / 64 - 1);
        for clients in &mut clients {
            let excess = count(clients).saturating_sub(limit);
            evict_newest(clients, excess);
        }
        self.remove_unused();
        (before - self.len) as u64
    }

    /// Removes the clients, servers and first bytes that no connection uses any more. Recomputes `len` and
    /// `sends_size`.
    fn remove_unused(&mut self) {
        self.clients.retain(|_, client| !client.connections.is_empty());
        self.servers.retain(|server| Arc::strong_count(server) > 1);
        self.sends.retain(|sends| Arc::strong_count(sends) > 1);
        self.len = self.clients.values().map(|client| client.connections.len()).sum();
        self.sends_size = self.sends.iter().map(|sends| memory_size(sends)).sum();
    }
}

/// Returns the pod that opened a flow, if it runs on the reporting node.
fn find_client_pod(flow: &FlowRecord) -> Option<ObjectKey> {
    match &flow.client.identity {
        Attribution::Pod(identity) if flow.reporter == Reporter::Source => Some(identity.pod.clone()),
        _ => None,
    }
}

/// Returns the largest limit per client at which all clients together keep at most `total` connections.
fn find_limit(mut sizes: Vec<usize>, total: usize) -> usize {
    sizes.sort_unstable();
    let mut left = total;
    for (position, size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - position);
        if *size > share {
            return share;
        }
        left -= size;
    }
    usize::MAX
}

/// Evicts `count` connections: those with the shortest time between their first and their last flow. In a tie, the
/// newest connection is evicted first. The connections of a port scan occur only once, so they are evicted before a
/// connection that recurs every week. The number of flows does not matter.
fn evict_newest(clients: &mut [&mut InventoryClient], count: usize) {
    if count == 0 {
        return;
    }
    let rank = |stats: &ConnectionStats| (stats.last.saturating_sub(stats.first), Reverse(stats.first));
    let mut ranks: Vec<_> = clients.iter().flat_map(|client| client.connections.values().map(rank)).collect();
    let (lower, &mut limit, _) = ranks.select_nth_unstable(count - 1);
    // Every connection with a rank below `limit` is evicted. Several connections may have exactly the rank `limit`.
    // Only `at_limit` of them are evicted, so that the total is `count`.
    let mut at_limit = count - lower.iter().filter(|rank| **rank < limit).count();
    for client in clients {
        client.connections.retain(|_, stats| {
            let is_evicted_at_limit = at_limit > 0 && rank(stats) == limit;
            at_limit -= usize::from(is_evicted_at_limit);
            rank(stats) >= limit && !is_evicted_at_limit
        });
    }
}

/// Returns the `Call` that the engine simulated for a flow, or `None` if the inventory does not keep such flows.
fn relevant_call(flow: &FlowRecord) -> Option<&Call> {
    // If ztunnel denies a call in a tunnel, the destination's node cannot always infer which port the client called.
    // The record then has the tunnel's port instead.
    let has_unknown_port = flow.reporter == Reporter::Destination && flow.server.port == HBONE_PORT;
    // An unconfirmed client has not completed a handshake, so its address may be forged.
    let is_relevant = is_decided_by_istio(flow.verdict.reason)
        && !has_unknown_port
        && flow.traffic != Traffic::ControlPlane
        && !is_unattributed_probe(flow)
        && !flow.client_unconfirmed
        && flow.outcome != FlowOutcome::StillConnecting;
    flow.simulation.calls.first().filter(|_| is_relevant && flow.scope != VerdictScope::Failure)
}

/// The ports of a sidecar's agent, which the kubelet probes.
const AGENT_PORTS: [u16; 2] = [15020, 15021];

/// Returns whether a flow is the kubelet's probe from an address that the facts do not show as the node's. Its socket
/// is on this node, but in no pod. No policy can deny it, although it looks like a client outside the cluster.
fn is_unattributed_probe(flow: &FlowRecord) -> bool {
    flow.reporter == Reporter::Source
        && AGENT_PORTS.contains(&flow.server.port)
        && matches!(flow.client.identity, Attribution::External | Attribution::Unknown(_))
}

fn connection_of(FlowRecord { client, server, .. }: &FlowRecord, call: &Call) -> DistinctConnection {
    let (client, server) = (Peer::new(client.ip, &client.identity), Peer::new(server.ip, &server.identity));
    DistinctConnection::new(client, server, call.to, &call.sends, call.uid)
}

/// Returns whether Istio decided the outcome of a flow with this reason. For example, this is false for a connection
/// that was refused or timed out.
fn is_decided_by_istio(reason: Option<Reason>) -> bool {
    reason.is_none_or(|reason| !reason.has_trait(ReasonTrait::OutsideIstio))
}

impl SharedInventory {
    pub fn new(inventory: Inventory) -> Self {
        Self(Arc::new(Mutex::new(CountedInventory { inventory, recent: RecentConnections::default() })))
    }

    pub fn lock(&self) -> LockedInventory<'_> {
        let mut counted = self.lock_counted();
        counted.add_recent();
        LockedInventory(counted)
    }

    /// Adds the connection of a flow, as [`Inventory::add_flow`] does, but faster if the connection is already in
    /// `RecentConnections`. Otherwise it also returns a client that has an example pod, which a rollout may have outdated.
    pub fn add_flow(&self, flow: &FlowRecord, at: Timestamp) -> Option<ObjectKey> {
        let call = relevant_call(flow)?;
        let stats = ConnectionStats::of(flow, call, at);
        let mut counted = self.lock_counted();
        if counted.recent.count(flow, call, &stats) {
            return None;
        }
        if counted.recent.is_full() {
            counted.add_recent();
        }
        let connection = connection_of(flow, call);
        counted.recent.add(flow, call, connection.clone());
        counted.inventory.add(connection, flow.reporter, stats);
        find_client_pod(flow)
    }

    /// Remembers `pod` as an example of the pods of `client`.
    pub fn set_client_pod(&self, client: &Peer, pod: &Arc<Pod>) {
        self.lock_counted().inventory.set_client_pod(client, pod);
    }

    fn lock_counted(&self) -> MutexGuard<'_, CountedInventory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CountedInventory {
    /// Moves the pending counts from `self.recent` into the inventory.
    fn add_recent(&mut self) {
        for recent in self.recent.drain() {
            if let Some(flows) = recent.flows {
                self.inventory.add(recent.connection, recent.reporter, flows);
            }
        }
    }
}

impl Deref for LockedInventory<'_> {
    type Target = Inventory;

    fn deref(&self) -> &Inventory {
        &self.0.inventory
    }
}

impl DerefMut for LockedInventory<'_> {
    fn deref_mut(&mut self) -> &mut Inventory {
        &mut self.0.inventory
    }
}

impl ConnectionStats {
    pub fn new(address: IpAddr, count: u32, first: Timestamp, last: Timestamp, verdict: LastVerdict) -> Self {
        let address = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let (first, last) = (seconds(first), seconds(last));
        let last_plaintext = if verdict.security == Security::MutualTls { 0 } else { last };
        Self { address: address.octets(), count, first, last, last_plaintext, verdict, is_translated: false }
    }

    /// Describes one flow. A revised verdict does not count as another flow.
    fn of(flow: &FlowRecord, call: &Call, at: Timestamp) -> Self {
        let mut translations = flow.evidence.iter().filter(|line| line.kind == EvidenceKind::ServiceTranslated);
        Self {
            is_translated: translations.any(|line| line.text.starts_with(SEEN_TRANSLATION)),
            ..Self::new(call.to.ip, u32::from(flow.revises.is_none()), at, at, (&flow.verdict).into())
        }
    }

    /// Returns the destination IP of the last flow.
    pub fn address(&self) -> IpAddr {
        Ipv6Addr::from(self.address).to_canonical()
    }

    pub fn first(&self) -> Timestamp {
        timestamp(self.first)
    }

    pub fn last(&self) -> Timestamp {
        timestamp(self.last)
    }

    /// Returns the time of the last flow without mutual TLS. Its connection may still be open on its old route.
    pub fn last_plaintext(&self) -> Option<Timestamp> {
        (self.last_plaintext > 0).then(|| timestamp(self.last_plaintext))
    }

    pub fn merge(&mut self, other: &Self) {
        let latest = if other.last >= self.last { other } else { &*self };
        *self = Self {
            count: self.count.saturating_add(other.count),
            first: self.first.min(other.first),
            last_plaintext: self.last_plaintext.max(other.last_plaintext),
            ..*latest
        };
    }
}

fn seconds(time: Timestamp) -> u32 {
    time.as_second().clamp(0, u32::MAX.into()) as u32
}

fn timestamp(seconds: u32) -> Timestamp {
    Timestamp::from_second(seconds.into()).unwrap_or_default()
}

impl From<&Verdict> for LastVerdict {
    fn from(verdict: &Verdict) -> Self {
        Self { class: verdict.class, reason: verdict.reason, cause: verdict.cause(), security: verdict.security }
    }
}

impl ConnectionKey {
    fn to_connection(&self, client: &Peer) -> DistinctConnection {
        let Self { server, sends, uid, port, reporter: _ } = self;
        let (server, sends) = (Peer::clone(&server.0), SentBytes::clone(&sends.0));
        DistinctConnection { client: client.clone(), server, port: *port, sends, uid: *uid }
    }
}

/// Returns the number of bytes that `sends` takes in memory, including the strings in `name` and `alpn`.
fn memory_size(sends: &SentBytes) -> usize {
    const ALLOCATION: usize = 2 * size_of::<usize>();
    let names = sends.name.iter().chain(&sends.alpn);
    ALLOCATION + size_of::<SentBytes>() + names.map(|name| ALLOCATION + name.len()).sum::<usize>()
}
