//! The flow table. It combines the two sockets of a TCP connection into a leg. A flow is the application's leg together
//! with the legs that proxies opened for it. The table does not know the cluster's configuration. A [`RoutePredictor`]
//! answers all questions about the configuration.

mod correlate;
mod drops;
mod due;
mod leg;
mod reported;
mod role;
mod room;
mod sharded_map;
mod shed;
mod shifted_user;
mod socket_view;
mod timeouts;
mod tproxy;
mod tunnels;
mod update;
mod waiting;

pub use drops::{ConnectionDrops, DropReasons};
pub use leg::{ConnectFailure, FirstBytes, FlowView, Leg, LegKey, LegSocket, Side, SocketClosed};
pub use reported::{EndReason, EndedFlow, ReportedVerdict};
pub use role::{
    PROXY_ID, ProxyLookalike, ProxySettings, SocketRole, is_inbound_passthrough, is_nodes_own_client,
    is_sidecar_to_app, pod_ip,
};
pub use socket_view::SocketView;
pub use tunnels::{TunnelTable, TunnelledEnd};

use crate::socket::{DroppedSegment, Payload, ShedEvent, Socket, SocketChange, SocketEvent};
use correlate::{HalfLegs, ProxyNetns};
use drops::DropTable;
use due::DueQueue;
use reported::ReportedFlow;
use rustc_hash::{FxBuildHasher, FxHashMap};
use sharded_map::ShardedMap;
use shed::ShedNamespaces;
use slab::Slab;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, NetNs};
use waiting::WaitingLegs;

/// Uses the facts to answer questions about proxies and their routes.
pub trait RoutePredictor {
    /// Returns how to recognize the proxy of the pod with this address, or `None` if there is no proxy.
    fn proxy_settings(&mut self, ip: IpAddr, at: Ktime) -> Option<ProxySettings>;
    /// Returns whether a pod opened this socket, although the facts show no pod with its address yet.
    fn is_of_unreported_pod(&mut self, socket: &Socket, at: Ktime) -> bool;
    /// Returns whether a sidecar in the mode TPROXY opened this socket, in the pod that the socket connects to.
    fn is_opened_by_tproxy_sidecar(&mut self, socket: &Socket, at: Ktime) -> bool;
    /// Returns whether a sidecar in the mode TPROXY gets the connections to this address and port.
    fn is_captured_by_tproxy(&mut self, to: Endpoint, at: Ktime) -> bool;
    /// Returns whether ztunnel may have opened this socket. Called only for sockets with ztunnel's socket mark
    /// ([`ZTUNNEL_MARK`]). The mark alone is no proof, because an application can set it too.
    fn may_be_ztunnel(&mut self, socket: &Socket, at: Ktime) -> bool;
    /// Returns whether a pod of another node is known to have this address.
    fn is_on_other_node(&mut self, ip: IpAddr, at: Ktime) -> bool;
    /// Returns whether these cgroups are known to belong to different pods.
    fn are_of_different_pods(&mut self, one: CgroupId, other: CgroupId) -> bool;
    /// Returns whether the proxy that accepted this flow may connect to `to` at `time`, according to its routes.
    fn expects_connection(&mut self, flow: &FlowView<'_>, to: Endpoint, time: Ktime) -> bool;
    /// Returns the called address, if that is the only one to which the proxy may connect for this flow. Its port is 0
    /// if the proxy may also connect to another port.
    fn find_sole_destination(&mut self, flow: &FlowView<'_>) -> Option<Endpoint>;
    /// Returns whether the proxy may send this SNI when it connects to `to` for this flow, according to its routes.
    fn expects_sni(&mut self, flow: &FlowView<'_>, to: Endpoint, sni: &str) -> bool;
    /// Returns whether the destination's proxy connects to the application's `port` for this flow. `payload` is what
    /// the client has sent so far.
    fn forwards_to_app(&mut self, flow: &FlowView<'_>, payload: Option<&Payload>, port: u16) -> bool;
}

/// A change of a flow for which the engine may emit a record.
#[derive(Debug)]
pub enum FlowChange {
    /// The end of a flow that already has a record.
    Ended(EndedFlow),
    /// The SYN of this flow was sent again.
    Retransmitted(LegKey),
    /// The table has only counted an event, because it has no room for the socket.
    Shed(ShedEvent),
}

/// Every open connection, and the flow that it belongs to.
#[derive(Debug)]
pub struct FlowTable {
    limits: FlowLimits,
    sockets: ShardedMap<Cookie, SocketState, FxBuildHasher>,
    /// The legs are boxed, so that a few old legs do not keep the memory of a past burst.
    legs: Slab<Box<Leg>>,
    legs_by_netns: FxHashMap<NetNs, u32>,
    reported: Slab<ReportedFlow>,
    half_legs: HalfLegs,
    waiting: WaitingLegs,
    proxies: FxHashMap<NetNs, ProxyNetns>,
    /// Maps the address of a pod to its network namespace, which is the key in `proxies`.
    pods: FxHashMap<IpAddr, NetNs>,
    /// The cgroup of ztunnel, which is one process for all ambient pods of the node.
    ztunnel: Option<CgroupId>,
    tunnels: TunnelTable,
    due: DueQueue,
    drops: DropTable,
    /// Legs whose SYN was sent again or whose connect failed, by the client's initial sequence number.
    connecting: FxHashMap<u32, LegKey>,
    /// The last serial number that was assigned. Each leg gets one, and so does each flow without a leg.
    last_serial: u64,
    /// The number of kernel events that were lost so far.
    events_lost: u64,
    shed: ShedNamespaces,
    /// The ports of listeners that were open before the tracer started, with the listeners' network namespaces.
    older_listeners: FxHashMap<u16, SmallVec<NetNs, 2>>,
    /// An index into `reported`. The search for the next flow to evict begins there.
    eviction_cursor: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct FlowLimits {
    /// The delay from an event to the classification of its flow. The delay leaves time for events from other CPUs and
    /// from the connection's other socket to arrive.
    pub settle: Duration,
    /// The longest time from the start of a flow to its first classification.
    pub verdict_deadline: Duration,
    /// The bytes that the table may use. Beyond them, it evicts open flows and only counts new sockets.
    pub memory: u64,
    /// The largest number of a proxy's waiting legs that the search for a parent tests one by one.
    pub max_loose_legs: usize,
    /// The end of a short period after the probes were attached. During this period, a proxy may still forward
    /// connections that it accepted before the probes could see them. So every client socket with a proxy's user ID or
    /// with ztunnel's mark counts as a socket of the proxy.
    ///
    /// After the period, ztunnel's mark is not trusted until ztunnel has accepted a connection. A ztunnel that has
    /// accepted nothing has nothing to forward, so the mark would come from an application.
    pub proxies_known_from: Ktime,
}

/// An upper bound for the duration of a connection attempt: the kernel gives up earlier. If an older attempt looks
/// unfinished, its last event was lost.
pub(crate) const MAX_CONNECT_TIME: Duration = Duration::from_mins(5);

/// How long a flow waits for facts on demand. A healthy API server answers in a fraction of a second.
pub(crate) const MAX_WAIT_FOR_FACTS: Duration = Duration::from_secs(5);
/// How often a flow that waits for facts is classified again. Each time, the engine can repeat its request for facts
/// that are still missing. When the facts arrive, the flow is classified at once.
const FACTS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How much longer than `verdict_deadline` the table tries to find the client of a dropped SYN. This applies only if
/// the SYN came from a pod on this node that has a proxy.
///
/// After such a drop, the probes do not report the client's socket until the kernel retransmits the SYN. The
/// retransmission normally comes after one second, but on a busy node it has taken more than two seconds.
const LATE_RETRANSMISSION: Duration = Duration::from_secs(3);

/// The life cycle of a socket. Each socket stays in the table until it closes, so that its end can be judged:
///
/// ```text
/// first event --> Leg --verdict, primary socket--> Reported --close--> (end record)
///     |            |                                  `--evicted--> Shed
///     |            |--verdict, other sockets------> Detached --close--> (removed)
///     |            `--no flow, such as a pool------^
///     `--no room--> Shed --close--> (removed)
/// ```
#[derive(Clone, Copy, Debug)]
enum SocketState {
    /// The flow has no final verdict yet.
    Leg(LegKey, Side),
    /// The [primary socket](FlowView::primary_socket) of a flow that has a record. The number is the flow's index in
    /// `FlowTable::reported`. The flow ends when the socket ends.
    Reported(u32),
    /// A socket that no longer affects the verdict on a flow. `flow` is the serial number of the flow that opened it.
    Detached { role: SocketRole, side: Side, flow: u64, is_adopted: bool },
    /// A socket for which the table has no room. Its failures are only counted.
    Shed,
}

impl FlowTable {
    pub fn new(limits: FlowLimits) -> Self {
        Self {
            limits,
            sockets: ShardedMap::default(),
            legs: Slab::new(),
            legs_by_netns: FxHashMap::default(),
            reported: Slab::new(),
            half_legs: HalfLegs::default(),
            waiting: WaitingLegs::default(),
            proxies: FxHashMap::default(),
            pods: FxHashMap::default(),
            ztunnel: None,
            tunnels: TunnelTable::default(),
            due: DueQueue::default(),
            drops: DropTable::default(),
            connecting: FxHashMap::default(),
            last_serial: 0,
            events_lost: 0,
            shed: ShedNamespaces::default(),
            older_listeners: FxHashMap::default(),
            eviction_cursor: 0,
        }
    }

    /// Applies the event of one socket.
    pub fn apply(&mut self, event: &SocketEvent, predictor: &mut impl RoutePredictor) -> Option<FlowChange> {
        if role::is_loopback_only(&event.socket) {
            return None;
        }
        if event.change == SocketChange::Listening {
            self.older_listeners.entry(event.socket.local.port).or_default().push(event.socket.owner.netns);
            return None;
        }
        self.tunnels.update(event);
        self.note_timeout(event);
        match self.sockets.get(&event.socket.cookie).copied() {
            Some(SocketState::Leg(key, side)) => self.update_socket(key, side, event, predictor),
            Some(SocketState::Reported(index)) => self.end_reported(index, event).map(FlowChange::Ended),
            Some(SocketState::Detached { .. }) => {
                if is_end(&event.change) {
                    self.sockets.remove(&event.socket.cookie);
                }
                None
            }
            Some(SocketState::Shed) => self.shed(event, false),
            None if event.change == SocketChange::Gone => None,
            None => self.add_socket(event, predictor),
        }
    }

    /// Returns whether the table has had an event of this socket, and waits for its end.
    pub fn has_socket(&self, cookie: Cookie) -> bool {
        self.sockets.get(&cookie).is_some()
    }

    /// Returns whether a proxy on this node has accepted a connection for the pod with this address.
    pub fn has_proxy_for(&self, pod: IpAddr) -> bool {
        self.pods.contains_key(&pod)
    }

    /// Adds a segment that the kernel dropped.
    pub fn add_drop(&mut self, dropped: &DroppedSegment) {
        let is_from_this_node = self.has_proxy_for(dropped.source.ip);
        let extra = if is_from_this_node { LATE_RETRANSMISSION } else { Duration::ZERO };
        self.drops.add(dropped, self.limits.verdict_deadline + extra);
    }

    /// Returns the next connection attempt that is known only by its dropped SYN: the table waited for the socket that
    /// sent the SYN, but none appeared on this node. The result has the time at which the table stopped waiting, a new
    /// serial number, and the dropped segments.
    pub fn pop_unmatched_syn(&mut self, now: Ktime) -> Option<(Ktime, u64, ConnectionDrops)> {
        while let Some((at, client_isn)) = self.drops.pop_unmatched_syn(now) {
            let Some(drops) = self.drops.of_handshake(client_isn).cloned() else { continue };
            if self.connecting.contains_key(&client_isn) {
                continue;
            }
            return Some((at, self.take_serial(), drops));
        }
        None
    }

    /// Returns a new serial number, for a flow without a leg.
    pub fn take_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Counts lost kernel events. Each flow that is open now may have lost one of them, so for these flows, the absence
    /// of an event proves nothing.
    pub fn add_lost_events(&mut self, count: u64) {
        self.events_lost = self.events_lost.saturating_add(count);
    }

    pub fn next_due(&self) -> Option<Ktime> {
        self.due.next().into_iter().chain(self.drops.next_due()).min()
    }

    /// Returns the next flow that is due for classification at `now` or earlier, and the time for which it was
    /// scheduled.
    pub fn pop_due(&mut self, now: Ktime) -> Option<(LegKey, Ktime)> {
        while let Some((at, key)) = self.due.pop(now) {
            let Some(leg) = self.leg_mut(key).filter(|leg| leg.due == Some(at)) else { continue };
            leg.due = None;
            if leg.parent.is_none() {
                return Some((key, at));
            }
        }
        None
    }

    /// Schedules the flow of this leg for `at`, unless it is already due earlier.
    pub fn schedule(&mut self, key: LegKey, at: Ktime) {
        let root = self.root_of(key);
        let Some(leg) = self.leg_mut(root) else { return };
        if leg.due.is_none_or(|due| at < due) {
            leg.due = Some(at);
            self.due.push(at, root);
        }
    }

    /// Schedules another classification of a flow that [can wait for facts](FlowView::can_wait_for_facts).
    pub fn wait_for_facts(&mut self, root: LegKey, now: Ktime) {
        let Some(leg) = self.leg_mut(root) else { return };
        let since = *leg.lacks_facts_since.get_or_insert(now);
        self.schedule(root, (now + FACTS_CHECK_INTERVAL).min(since + MAX_WAIT_FOR_FACTS));
    }

    /// Returns the flow whose first leg is `root`.
    pub fn view(&self, root: LegKey) -> Option<FlowView<'_>> {
        self.leg(root).map(|leg| FlowView::new(self, leg))
    }

    /// Returns `true` once after the flow's first SYN retransmission, and once more after its third.
    pub fn take_retransmission(&mut self, root: LegKey) -> bool {
        let Some(count) = self.view(root).map(|flow| flow.retransmits()) else { return false };
        let Some(leg) = self.leg_mut(root) else { return false };
        let reached = if count >= 3 { 3 } else { count.min(1) as u8 };
        let is_new = reached > leg.retransmits_reported;
        leg.retransmits_reported = leg.retransmits_reported.max(reached);
        is_new
    }

    /// Returns four counts: sockets, legs, open flows with a record, and legs with only one socket.
    pub fn sizes(&self) -> [usize; 4] {
        [self.sockets.len(), self.legs.len(), self.reported.len(), self.half_legs.len()]
    }

    fn leg(&self, key: LegKey) -> Option<&Leg> {
        self.legs.get(key.slot as usize).map(Box::as_ref).filter(|leg| leg.key == key)
    }

    fn leg_mut(&mut self, key: LegKey) -> Option<&mut Leg> {
        self.legs.get_mut(key.slot as usize).map(Box::as_mut).filter(|leg| leg.key == key)
    }

    fn root_of(&self, key: LegKey) -> LegKey {
        let mut root = key;
        while let Some(parent) = self.leg(root).and_then(|leg| leg.parent) {
            root = parent;
        }
        root
    }

    /// Adds a socket at its first event, and applies that event.
    fn add_socket(&mut self, event: &SocketEvent, predictor: &mut impl RoutePredictor) -> Option<FlowChange> {
        self.limit_sockets();
        if !self.has_room_for(event) {
            return self.shed(event, true);
        }
        let socket = event.socket;
        let netns = socket.owner.netns;
        let proxy = predictor.proxy_settings(role::pod_ip(&socket), event.at);
        let proxy = proxy.or_else(|| predictor.is_of_unreported_pod(&socket, event.at).then(ProxySettings::default));
        let (side, started_at, adopted) = match &event.change {
            SocketChange::SynRetransmitted { since, .. }
            | SocketChange::Connected { since, .. }
            | SocketChange::ConnectFailed { since, .. } => (Side::Client, *since, false),
            SocketChange::Accepted { .. } => (Side::Server, event.at, false),
            SocketChange::FirstBytes { .. }
            | SocketChange::Answered(_)
            | SocketChange::StatusUnknown
            | SocketChange::Unrecognized { .. }
            | SocketChange::Waited(_)
            | SocketChange::Stalled(_)
            | SocketChange::Closed(_)
            | SocketChange::Found(_) => {
                let side = role::side_of_adopted(&socket, &event.change, proxy.as_ref());
                (side.or_else(|| self.side_by_listeners(&socket))?, event.at, true)
            }
            SocketChange::Listening | SocketChange::Gone => return None,
        };
        let has_sidecar = proxy.as_ref().is_some_and(|proxy| !proxy.is_ztunnel);
        if let Some(proxy_cgroup) = self.proxy_cgroup(netns).filter(|_| has_sidecar)
            && predictor.are_of_different_pods(proxy_cgroup, socket.owner.cgroup)
        {
            // The kernel has reused the number of this network namespace for a new pod. The proxy that the table
            // remembers for this number belongs to a pod that has ended.
            self.forget_proxy(netns);
        }
        let is_marked = side == Side::Client && role::has_ztunnel_mark(&socket);
        let by_ztunnel = is_marked && predictor.may_be_ztunnel(&socket, event.at);
        let lookalike = match side {
            Side::Client if adopted || started_at < self.limits.proxies_known_from => None,
            Side::Client => {
                let ztunnel = self.ztunnel.filter(|ztunnel| *ztunnel == socket.owner.cgroup);
                role::lookalike(&socket, proxy.as_ref(), self.proxy_cgroup(netns).or(ztunnel), by_ztunnel)
            }
            Side::Server => None,
        };
        let is_ztunnel_to_app = by_ztunnel && self.is_ztunnel_to_app(&socket, event.at, predictor);
        let role = match lookalike {
            Some(_) => SocketRole::App,
            None if is_ztunnel_to_app => SocketRole::Local,
            None => role::socket_role(&socket, side, proxy.as_ref()),
        };
        if role == SocketRole::Accepted && self.is_older_leg_behind_tproxy(event, predictor) {
            return None;
        }
        // If nodes share a kernel and the probes trace by address alone, they also see the far end of a connection from
        // another node. They do not see what that proxy accepted, so its socket would look like an application with the
        // proxy's user ID.
        if role == SocketRole::Proxy
            && !is_marked
            && self.proxy_cgroup(netns).is_none()
            && predictor.is_on_other_node(socket.local.ip, event.at)
        {
            return None;
        }
        match role {
            SocketRole::Capture => self.add_proxy(&socket, socket.remote.ip),
            SocketRole::Inbound => self.add_proxy(&socket, socket.local.ip),
            _ => {}
        }
        if adopted && matches!(role, SocketRole::Capture | SocketRole::Proxy) {
            self.proxies.entry(netns).or_default().is_older = true;
        }
        if side == Side::Server && role::has_ztunnel_mark(&socket) && predictor.may_be_ztunnel(&socket, event.at) {
            self.ztunnel = Some(socket.owner.cgroup);
        }
        let mut leg_socket = LegSocket::new(socket, role, started_at);
        (leg_socket.adopted, leg_socket.lookalike) = (adopted, lookalike);
        // Most accepted sockets need no leg of their own. They still take a serial number, as those that do.
        if let Some(key) = self.find_client_leg(event) {
            self.take_serial();
            self.complete_leg(key, LegSocket { established_at: Some(event.at), ..leg_socket }, side, predictor);
            self.expect_onward_leg(key);
            return None;
        }
        let key = self.add_leg(leg_socket, side);
        self.sockets.insert(socket.cookie, SocketState::Leg(key, side));
        self.schedule(key, event.at + self.first_delay(key, side));
        if adopted {
            self.join_sockets(key, side, None, predictor);
        }
        // If the table already had the connection's other socket, `join_sockets` has moved the new socket to the
        // existing leg.
        let Some(SocketState::Leg(key, side)) = self.sockets.get(&socket.cookie).copied() else { return None };
        let change = self.update_socket(key, side, event, predictor);
        // `update_socket` may also have moved the socket to another leg.
        if let Some(SocketState::Leg(key, side)) = self.sockets.get(&socket.cookie).copied()
            && matches!(self.leg(key).and_then(|leg| leg.role(side)), Some(SocketRole::Proxy | SocketRole::Local))
            && !adopted
        {
            self.find_parent(key, predictor);
        }
        change
    }

    /// Returns whether an [adopted](LegSocket::adopted) socket is the client or the server. The listeners that were
    /// open before the tracer started show which port is the server's.
    fn side_by_listeners(&self, socket: &Socket) -> Option<Side> {
        let is_in_netns = |listeners: &SmallVec<NetNs, 2>| listeners.contains(&socket.owner.netns);
        if self.older_listeners.get(&socket.local.port).is_some_and(is_in_netns) {
            return Some(Side::Server);
        }
        self.older_listeners.contains_key(&socket.remote.port).then_some(Side::Client)
    }

    /// Returns the time until a new leg is classified.
    ///
    /// A leg that a proxy opened is normally classified together with its parent, so this delay matters only if the leg
    /// has no parent. The delay for such a leg is short, because waiting cannot reveal a parent: the table looks for
    /// one only at the leg's first event.
    fn first_delay(&self, key: LegKey, side: Side) -> Duration {
        match self.leg(key).and_then(|leg| leg.role(side)) {
            Some(SocketRole::Proxy | SocketRole::Local) => self.limits.settle,
            _ => self.limits.verdict_deadline,
        }
    }

    fn add_leg(&mut self, socket: LegSocket, side: Side) -> LegKey {
        let netns = socket.socket.owner.netns;
        self.count_leg(netns);
        let slot = self.legs.vacant_entry();
        self.last_serial += 1;
        let key = LegKey { serial: self.last_serial, slot: slot.key() as u32 };
        let mut leg = Box::new(Leg {
            key,
            netns,
            client: None,
            server: None,
            handshake: None,
            syn_isn: None,
            parent: None,
            children: SmallVec::new(),
            ambiguous: false,
            may_have_failed: false,
            unexplained: false,
            lost_before: self.events_lost,
            due: None,
            retransmits_reported: 0,
            lacks_facts_since: None,
            provisional: None,
        });
        *leg.socket_mut(side) = Some(socket);
        slot.insert(leg);
        key
    }
}

/// Returns whether this is the last event of a socket.
pub(crate) fn is_end(change: &SocketChange) -> bool {
    matches!(change, SocketChange::Closed(_) | SocketChange::ConnectFailed { .. } | SocketChange::Gone)
}
