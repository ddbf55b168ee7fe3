//! What the sockets around a failure showed. A proxy's connection to another pod or to its application can serve many
//! flows, so it belongs to a failure only by its pod and its time.

use super::local_reply::Disguises;
use super::sign::{Ending, Sighting, Sign, Vantage, failed_handshake};
use crate::evidence::NO_SOCKET;
use crate::flow::{Side, SocketRole, SocketView};
use crate::record::LegKind;
use crate::socket::{
    AnswerError, Close, ConnectError, ConntrackFull, Direction, DroppedSegment, HttpResponse, Protocol, ReplyForm,
    ResponseBody, Segment, SocketChange, SocketEvent,
};
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::net::{Cookie, Endpoint, Ktime, Name};

/// Equal events of one pod, at most a second apart.
#[derive(Clone, Debug)]
pub(super) struct Clue {
    pub first: Ktime,
    pub last: Ktime,
    /// The time of the first event. A close can be reported long after its FIN.
    noted: Ktime,
    pub count: u64,
    pub leg: LegKind,
    /// The server of the leg. For an inbound leg, it is the client, without its port.
    pub peer: Endpoint,
    pub kind: ClueKind,
    /// The story of the last close.
    pub ending: Option<Ending>,
    /// The kernel's reason for [`ClueKind::SynDropped`], and for `Hung` if a network plugin drops the packets.
    pub drop_reason: Option<Name>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClueKind {
    ConnectFailed(ConnectError),
    /// The kernel dropped a SYN from this pod. A redirect may already have changed the port.
    SynDropped,
    /// This side ended the TLS handshake.
    HandshakeFailed(Side),
    /// The server answered a ClientHello with something else than TLS.
    AnsweredInPlaintext,
    /// The server closed without any answer to a ClientHello.
    HelloUnanswered,
    Ended {
        by: Side,
        is_open: bool,
    },
    Hung,
    StateLost,
    /// The application gave its sidecar this answer.
    AppAnswered {
        status: u16,
        body: Option<ResponseBody>,
    },
    /// A gateway answered 504 in plaintext.
    GatewayTimedOut,
    /// A client on this node got an answer of this form, whose status is unknown.
    UnreadReply(ReplyForm),
    /// A client on this node saw a failure. `is_ejection` is set for `no healthy upstream`.
    Failed {
        is_ejection: bool,
        is_4xx: bool,
    },
}

/// A client with connections to a sidecar on this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct InboundClient {
    pub address: Endpoint,
    /// The client's latest flow.
    pub flow: u64,
    /// Whether the client's pod is on this node too.
    pub is_on_this_node: bool,
    open: u32,
    closed_at: Ktime,
}

/// What the facts and the flow add to the event of a socket.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventContext {
    pub is_of_gateway: bool,
    /// Whether the event is a plaintext answer to a ClientHello.
    pub is_plaintext_answer: bool,
    pub disguises: Disguises,
}

#[derive(Debug, Default)]
pub(super) struct ClueTable {
    /// The clues of each pod, oldest first. The map is ordered, so that equal inputs give equal records.
    by_pod: BTreeMap<IpAddr, VecDeque<Clue>>,
    /// The time and the idle time of the last connections that each server closed.
    idle_closes: HashMap<Endpoint, VecDeque<(Ktime, Duration)>>,
    /// When the connections of each pod to istiod began to fail, and when one last did.
    without_istiod: HashMap<IpAddr, (Ktime, Ktime)>,
    inbound_clients: HashMap<IpAddr, BTreeMap<IpAddr, InboundClient>>,
    /// The number of clients in `inbound_clients`.
    inbound_client_count: usize,
    /// The sockets that `inbound_clients` counts.
    inbound_sockets: HashSet<Cookie>,
    /// When a connection with each address last opened, while any connection hangs.
    alive: HashMap<IpAddr, Ktime>,
    last_stall: Option<Ktime>,
    /// The latest drop by a network plugin on an open connection, by each of its two addresses.
    plugin_drops: HashMap<Endpoint, (Ktime, Name)>,
    /// Clients whose sidecar removes the header `x-envoy-upstream-service-time` from the answers that it forwards.
    without_relay_header: HashMap<IpAddr, Ktime>,
    /// The time and the number of the last attempt of each sidecar's thread that its application refused.
    refusals: HashMap<(Endpoint, u32), (Ktime, u8)>,
    pub conntrack: Option<ConntrackFull>,
}

/// How often a proxy tries to connect for one request, by default.
pub(super) const ATTEMPTS: u8 = 3;
/// The longest time that one clue covers.
const SPAN: Duration = Duration::from_secs(1);
/// A pod can have half as many healthy closes and unread replies beyond this number.
const MAX_CLUES_PER_POD: usize = 192;
/// The largest number of keys in each map, and of clients for each pod.
const MAX_KEYS: usize = 4096;
/// While more pods than this have clues, each keeps a proportionally smaller number.
const MANY_PODS: usize = 512;
/// The limit for the clients of all pods together. One pod can fill half of what the others leave.
const MAX_INBOUND_CLIENTS: usize = 65_536;
const MAX_INBOUND_SOCKETS: usize = 400_000;
const IDLE_SAMPLES: usize = 16;
const RETENTION: Duration = Duration::from_mins(5);
/// A server can have an idle timeout of many minutes, so its closes are kept longer than the other clues.
const IDLE_RETENTION: Duration = Duration::from_hours(2);
/// istiod's ports for configuration and certificates.
const ISTIOD_PORTS: [u16; 2] = [15010, 15012];

impl ClueTable {
    pub(super) fn note_socket(&mut self, event: &SocketEvent, view: &SocketView, context: EventContext) {
        let EventContext { is_of_gateway, is_plaintext_answer, disguises } = context;
        let SocketEvent { at, socket, change } = event;
        if ISTIOD_PORTS.contains(&socket.remote.port) {
            return self.note_istiod(event);
        }
        // A gateway's connections to its backends are flows, and also the upstream legs of its clients' requests.
        let as_proxy = SocketView { role: SocketRole::Proxy, ..*view };
        let view = if is_of_gateway && view.role == SocketRole::App { &as_proxy } else { view };
        let is_to_client = is_of_gateway && view.role == SocketRole::Accepted;
        match change {
            SocketChange::Connected { .. } | SocketChange::Accepted { .. } | SocketChange::Found(_) => {
                self.note_opening(event, view);
            }
            SocketChange::Answered(answer) if is_to_client => {
                if let Some(AnswerError::Response { head: HttpResponse { status: 504, .. }, .. }) = answer.error {
                    self.add_of_leg(event, view, ClueKind::GatewayTimedOut, None);
                }
            }
            SocketChange::FirstBytes { .. } if is_plaintext_answer && view.role == SocketRole::Proxy => {
                self.add_of_leg(event, view, ClueKind::AnsweredInPlaintext, None);
            }
            SocketChange::ConnectFailed { error, .. } => {
                self.add_of_leg(event, view, ClueKind::ConnectFailed(*error), None);
            }
            SocketChange::Stalled(_) => {
                self.last_stall = Some(*at);
                self.add_of_leg(event, view, ClueKind::Hung, None);
            }
            SocketChange::Answered(answer) if view.role == SocketRole::Local => {
                if let Some(AnswerError::Response { head, .. }) = answer.error
                    && (head.status >= 500
                        || head.body.is_some_and(ResponseBody::is_phrase)
                        || disguises.may_be_relayed(head.status))
                {
                    self.add_of_leg(event, view, ClueKind::AppAnswered { status: head.status, body: head.body }, None);
                }
            }
            SocketChange::Closed(close) => {
                self.note_end_of_inbound(event);
                self.note_close(event, view, close);
            }
            SocketChange::Gone => self.note_end_of_inbound(event),
            _ => {}
        }
    }

    /// Notes a failed connect of a sidecar to its application. Returns whether it looks like a retry: Istio repeats such
    /// a connect twice, from the same thread and within 75 ms.
    pub(super) fn is_local_retry(&mut self, SocketEvent { at, socket, .. }: &SocketEvent) -> bool {
        const BACKOFF: Duration = Duration::from_millis(100);
        let key = (socket.remote, socket.owner.tid);
        let earlier =
            self.refusals.get(&key).filter(|(last, attempt)| at.since(*last) < BACKOFF && *attempt < ATTEMPTS);
        let attempt = earlier.map_or(1, |(_, attempt)| attempt + 1);
        insert_bounded(&mut self.refusals, key, (*at, attempt));
        attempt > 1
    }

    /// Notes a failure that a client on this node saw.
    pub(super) fn note_sighting(&mut self, seen: &Sighting) {
        let is_ejection = matches!(
            seen.sign,
            Sign::Answer(AnswerError::Response { head, .. }) if head.body == Some(ResponseBody::NoHealthyUpstream)
        );
        let is_4xx = matches!(seen.sign, Sign::Answer(AnswerError::Response { head, .. }) if head.status / 100 == 4);
        let failed =
            (seen.vantage != Vantage::Local && !seen.is_doubtful()).then_some(ClueKind::Failed { is_ejection, is_4xx });
        let reply = match seen.sign {
            Sign::Answer(AnswerError::UnreadReply(form)) => Some(ClueKind::UnreadReply(form)),
            _ => None,
        };
        for kind in failed.into_iter().chain(reply) {
            let (leg, peer) = (LegKind::App, seen.server);
            self.add(
                seen.own_ip(),
                Clue {
                    first: seen.at,
                    last: seen.at,
                    noted: seen.noticed,
                    count: seen.count,
                    leg,
                    peer,
                    kind,
                    ending: None,
                    drop_reason: None,
                },
            );
        }
    }

    /// `is_from_this_node` shows whether the segment is from a pod with a proxy on this node.
    pub(super) fn note_drop(&mut self, dropped: &DroppedSegment, is_from_this_node: bool) {
        let DroppedSegment { at, source, destination, reason, segment, .. } = dropped;
        if matches!(segment, Segment::Syn { .. }) && **reason != *NO_SOCKET && is_from_this_node {
            let (leg, kind, drop_reason) = (LegKind::Upstream, ClueKind::SynDropped, Some(reason.clone()));
            let clue = Clue {
                first: *at,
                last: *at,
                noted: *at,
                count: 1,
                leg,
                peer: *destination,
                kind,
                ending: None,
                drop_reason,
            };
            self.add(source.ip, clue);
        }
        let is_by_plugin = reason.starts_with("TC_") || reason.starts_with("OVS_DROP");
        for (client, server) in [(source, destination), (destination, source)] {
            if is_by_plugin && *segment == Segment::Other {
                insert_bounded(&mut self.plugin_drops, *client, (*at, reason.clone()));
            }
            if ISTIOD_PORTS.contains(&server.port) && **reason == *"NETFILTER_DROP" {
                self.note_lost_istiod(client.ip, *at);
            }
        }
    }

    /// Returns the kernel's reason if a network plugin has dropped a packet of this client's connection since `since`. NAT can
    /// change the server's address.
    pub(super) fn find_plugin_drop(&self, client: Endpoint, since: Ktime) -> Option<Name> {
        self.plugin_drops.get(&client).filter(|(at, _)| *at >= since).map(|(_, reason)| reason.clone())
    }

    fn note_istiod(&mut self, SocketEvent { at, socket, change }: &SocketEvent) {
        match change {
            SocketChange::SynRetransmitted { .. } | SocketChange::ConnectFailed { .. } | SocketChange::Stalled(_) => {
                self.note_lost_istiod(socket.local.ip, *at);
            }
            SocketChange::FirstBytes { direction: Direction::Received, .. } => {
                self.without_istiod.remove(&socket.local.ip);
            }
            _ => {}
        }
    }

    fn note_lost_istiod(&mut self, pod: IpAddr, at: Ktime) {
        let since = self.without_istiod.get(&pod).map_or(at, |(since, _)| *since);
        insert_bounded(&mut self.without_istiod, pod, (since, at));
    }

    fn note_opening(&mut self, event: &SocketEvent, view: &SocketView) {
        let (local, remote) = (event.socket.local, event.socket.remote);
        // The client's own proxy accepts a captured connection, so only the proxies' sockets prove that a peer is alive.
        // An older socket is also found by what it sends.
        if self.last_stall.is_some()
            && !matches!(event.change, SocketChange::Found(_))
            && matches!(view.role, SocketRole::Proxy | SocketRole::Inbound | SocketRole::Accepted)
        {
            insert_bounded(&mut self.alive, remote.ip, event.at);
        }
        let has_room = self.inbound_sockets.len() < MAX_INBOUND_SOCKETS && has_room(&self.inbound_clients, &local.ip);
        if view.role != SocketRole::Inbound || !has_room {
            return;
        }
        let clients = self.inbound_clients.entry(local.ip).or_default();
        let is_known = clients.contains_key(&remote.ip);
        let has_room = clients.len() < MAX_KEYS && clients.len() + self.inbound_client_count < MAX_INBOUND_CLIENTS;
        if (is_known || has_room) && self.inbound_sockets.insert(event.socket.cookie) {
            self.inbound_client_count += usize::from(!is_known);
            let open = clients.get(&remote.ip).map_or(0, |client| client.open) + 1;
            let (flow, is_on_this_node) = (view.flow, !view.is_alone);
            clients
                .insert(remote.ip, InboundClient { address: remote, flow, is_on_this_node, open, closed_at: event.at });
        }
    }

    pub(super) fn note_end_of_inbound(&mut self, SocketEvent { at, socket, .. }: &SocketEvent) {
        if !self.inbound_sockets.is_empty()
            && self.inbound_sockets.remove(&socket.cookie)
            && let Some(client) =
                self.inbound_clients.get_mut(&socket.local.ip).and_then(|all| all.get_mut(&socket.remote.ip))
        {
            client.open = client.open.saturating_sub(1);
            client.closed_at = *at;
        }
    }

    fn note_close(&mut self, event: &SocketEvent, view: &SocketView, close: &Close) {
        if close.dialogue.is_some_and(|dialogue| dialogue.ports_changed) {
            return self.add_of_leg(event, view, ClueKind::StateLost, None);
        }
        if let Some(side) = failed_handshake(close, view.side).filter(|_| view.role == SocketRole::Proxy) {
            return self.add_of_leg(event, view, ClueKind::HandshakeFailed(side), None);
        }
        let Some(ending) = Ending::of(event.at, close, view.side) else { return };
        let is_at_client = view.side == Side::Client;
        if view.role == SocketRole::Proxy
            && ending.by == Side::Server
            && ending.protocol == Protocol::Tls
            && close.dialogue.is_some_and(|dialogue| dialogue.first_received == 0)
            && close.opened.is_some()
        {
            self.add_of_leg(event, view, ClueKind::HelloUnanswered, None);
        }
        if ending.by == Side::Server
            && ending.is_reused
            && (!ending.is_open || ending.is_unread)
            && (is_at_client || view.is_primary)
        {
            let server = if is_at_client { event.socket.remote } else { event.socket.local };
            self.note_idle_close(server, &ending);
        }
        if is_at_client && (ending.by == Side::Server || ending.is_open || !ending.is_http()) {
            self.add_of_leg(event, view, ClueKind::Ended { by: ending.by, is_open: ending.is_open }, Some(ending));
        }
    }

    fn note_idle_close(&mut self, server: Endpoint, ending: &Ending) {
        /// A server that closes sooner does so because of its last answer, and not because of a timer.
        const MIN_IDLE: Duration = Duration::from_millis(15);
        /// Closes that are closer together can have one cause, such as an exit, and count as one.
        const SAME_MOMENT: Duration = Duration::from_millis(20);
        if ending.idle < MIN_IDLE || !has_room(&self.idle_closes, &server) {
            return;
        }
        let closes = self.idle_closes.entry(server).or_default();
        if closes.back().is_some_and(|(at, _)| ending.at.since(*at) < SAME_MOMENT && at.since(ending.at) < SAME_MOMENT)
        {
            return;
        }
        if closes.len() == IDLE_SAMPLES {
            closes.pop_front();
        }
        closes.push_back((ending.at, ending.idle));
    }

    /// Adds a clue if the socket belongs to a proxy.
    fn add_of_leg(&mut self, event: &SocketEvent, view: &SocketView, kind: ClueKind, ending: Option<Ending>) {
        let (local, remote) = (event.socket.local, event.socket.remote);
        let (pod, leg, peer) = match view.role {
            SocketRole::Proxy => (local.ip, LegKind::Upstream, remote),
            SocketRole::Local => (remote.ip, LegKind::Local, remote),
            SocketRole::Inbound => (local.ip, LegKind::Inbound, Endpoint { port: 0, ..remote }),
            SocketRole::Capture => (remote.ip, LegKind::Capture, local),
            SocketRole::Accepted if kind == ClueKind::GatewayTimedOut => (local.ip, LegKind::App, local),
            SocketRole::App | SocketRole::Dns | SocketRole::Accepted => return,
        };
        let at = ending.map_or(event.at, |ending| ending.at);
        let client = if view.side == Side::Client { local } else { remote };
        let is_cut = matches!(event.change, SocketChange::Stalled(stall) if stall.heard == 0);
        let drop_reason = is_cut.then(|| self.find_plugin_drop(client, at.before(SPAN))).flatten();
        self.add(pod, Clue { first: at, last: at, noted: event.at, count: 1, leg, peer, kind, ending, drop_reason });
    }

    fn add(&mut self, pod: IpAddr, clue: Clue) {
        /// How many of the latest clues can absorb a new one.
        const NEARBY: usize = 16;
        if self.by_pod.len() >= MAX_KEYS && !self.by_pod.contains_key(&pod) {
            return;
        }
        let max_clues = MAX_CLUES_PER_POD * MANY_PODS / self.by_pod.len().max(MANY_PODS);
        let clues = self.by_pod.entry(pod).or_default();
        let is_same = |other: &&mut Clue| {
            (other.kind, other.leg, other.peer) == (clue.kind, clue.leg, clue.peer)
                && clue.last >= other.first
                && clue.last.since(other.first) < SPAN
        };
        if let Some(same) = clues.iter_mut().rev().take(NEARBY).find(is_same) {
            (same.last, same.ending) = (same.last.max(clue.last), clue.ending);
            same.count += clue.count;
            return;
        }
        clues.push_back(clue);
        if clues.len() > max_clues {
            // Healthy closes and unread replies are the most frequent clues, and go first. They also explain failures,
            // so the latest ones have room of their own beside the other clues.
            let is_dull =
                |clue: &Clue| matches!(clue.kind, ClueKind::Ended { is_open: false, .. } | ClueKind::UnreadReply(_));
            let dull = clues.iter().filter(|clue| is_dull(clue)).count();
            let evicts_dull = dull > max_clues / 2;
            if evicts_dull || clues.len() - dull > max_clues {
                clues.remove(clues.iter().position(|clue| is_dull(clue) == evicts_dull).unwrap_or(0));
            }
        }
    }

    pub(super) fn sweep(&mut self, now: Ktime) {
        let is_recent = |at: Ktime| now.since(at) < RETENTION;
        self.by_pod.retain(|_, clues| {
            clues.retain(|clue| is_recent(clue.last));
            clues.shrink_to(2 * clues.len());
            !clues.is_empty()
        });
        let retention = if self.idle_closes.len() < MAX_KEYS / 2 { IDLE_RETENTION } else { RETENTION };
        self.idle_closes.retain(|_, closes| closes.back().is_some_and(|(at, _)| now.since(*at) < retention));
        self.without_istiod.retain(|_, (_, last)| is_recent(*last));
        self.without_relay_header.retain(|_, at| now.since(*at) < IDLE_RETENTION);
        self.inbound_clients.retain(|_, clients| {
            clients.retain(|_, client| client.open > 0 || now.since(client.closed_at) < RETENTION / 10);
            !clients.is_empty()
        });
        self.inbound_client_count = self.inbound_clients.values().map(BTreeMap::len).sum();
        self.refusals.clear();
        self.plugin_drops.retain(|_, (at, _)| now.since(*at) < RETENTION / 10);
        self.last_stall = self.last_stall.filter(|at| is_recent(*at));
        self.alive.retain(|_, at| now.since(*at) < RETENTION / 10);
    }

    pub(super) fn shrink(&mut self) {
        self.inbound_sockets.shrink_to_fit();
    }

    /// Returns the clues of all pods that overlap the time from `since` to `until`.
    pub(super) fn between(&self, since: Ktime, until: Ktime) -> impl Iterator<Item = (IpAddr, &Clue)> {
        self.by_pod.iter().flat_map(move |(pod, clues)| overlapping(clues, since, until).map(|clue| (*pod, clue)))
    }

    /// Returns the clues of one pod that overlap the time from `since` to `until`.
    pub(super) fn of_pod(&self, pod: IpAddr, since: Ktime, until: Ktime) -> impl Iterator<Item = &Clue> {
        self.by_pod.get(&pod).into_iter().flat_map(move |clues| overlapping(clues, since, until))
    }

    /// Returns the server's idle timeout, if it has closed at least three connections after about this idle time.
    pub(super) fn idle_timeout(&self, server: Endpoint, idle: Duration) -> Option<(Duration, usize)> {
        const MIN_SAMPLES: usize = 3;
        let tolerance = (idle / 10).max(Duration::from_millis(25));
        let closes = self.idle_closes.get(&server)?.iter().map(|(_, idle)| *idle);
        let mut similar: Vec<Duration> = closes.filter(|other| other.abs_diff(idle) <= tolerance).collect();
        similar.sort_unstable();
        (similar.len() >= MIN_SAMPLES).then(|| (similar[similar.len() / 2], similar.len()))
    }

    /// Returns since when the connections of this pod to istiod have been failing.
    pub(super) fn lost_istiod(&self, pod: IpAddr) -> Option<Ktime> {
        self.without_istiod.get(&pod).map(|(since, _)| *since)
    }

    /// Returns the clients that had a connection to this pod at the time `at`, or later.
    pub(super) fn inbound_clients(&self, pod: IpAddr, at: Ktime) -> impl Iterator<Item = &InboundClient> {
        let clients = self.inbound_clients.get(&pod).into_iter().flat_map(BTreeMap::values);
        clients.filter(move |client| client.open > 0 || client.closed_at >= at)
    }

    /// Notes that this address has got a forwarded answer without `x-envoy-upstream-service-time`.
    pub(super) fn note_hidden_service_time(&mut self, client: IpAddr, at: Ktime) {
        insert_bounded(&mut self.without_relay_header, client, at);
    }

    /// Returns whether this client has got a forwarded answer without `x-envoy-upstream-service-time`.
    pub(super) fn lacks_service_time(&self, client: IpAddr) -> bool {
        self.without_relay_header.contains_key(&client)
    }

    pub(super) fn has_connected_since(&self, peer: IpAddr, since: Ktime) -> bool {
        self.alive.get(&peer).is_some_and(|at| *at >= since)
    }
}

fn overlapping(clues: &VecDeque<Clue>, since: Ktime, until: Ktime) -> impl Iterator<Item = &Clue> {
    let recent = clues.iter().rev().take_while(move |clue| clue.noted + SPAN >= since);
    recent.filter(move |clue| clue.last >= since && clue.first <= until)
}

fn has_room<K: std::hash::Hash + Eq, V>(map: &HashMap<K, V>, key: &K) -> bool {
    map.len() < MAX_KEYS || map.contains_key(key)
}

fn insert_bounded<K: std::hash::Hash + Eq, V>(map: &mut HashMap<K, V>, key: K, value: V) {
    if has_room(map, &key) {
        map.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{ACCEPTED, INBOUND_VIEW, address, inbound_event, second};

    const HEALTHY: ClueKind = ClueKind::Ended { by: Side::Server, is_open: false };

    /// Adds a clue of `pod` for each of these peers.
    fn add(table: &mut ClueTable, pod: usize, kind: ClueKind, peers: std::ops::Range<usize>) {
        for peer in peers {
            table.add_of_leg(&inbound_event(second(0), pod, peer, ACCEPTED), &INBOUND_VIEW, kind, None);
        }
    }

    fn has_only(table: &ClueTable, pod: usize, kind: ClueKind, peers: std::ops::Range<usize>) -> bool {
        let clues = table.of_pod(address(pod), second(0), second(0));
        clues.filter(|clue| clue.kind == kind).map(|clue| clue.peer.ip).eq(peers.rev().map(address))
    }

    #[test]
    fn clues_have_a_limit_for_each_pod_and_for_pods_and_expire() {
        let mut table = ClueTable::default();
        add(&mut table, 0, ClueKind::Hung, 0..200);
        assert!(has_only(&table, 0, ClueKind::Hung, 8..200));
        for pod in 1..=MAX_KEYS {
            add(&mut table, pod, ClueKind::Hung, 0..1);
        }
        add(&mut table, 1, ClueKind::Hung, 1..200);
        table.sweep(second(299));
        assert!(has_only(&table, 1, ClueKind::Hung, 176..200), "each of many pods keeps fewer");
        assert!(table.by_pod.len() == MAX_KEYS && has_only(&table, MAX_KEYS, ClueKind::Hung, 0..0));
        table.sweep(second(300));
        add(&mut table, MAX_KEYS, ClueKind::Hung, 0..1);
        assert!(table.by_pod.keys().eq([&address(MAX_KEYS)]));
    }

    #[test]
    fn healthy_closes_evict_no_clue_of_a_failure() {
        for (failures, kept_closes) in [(100, 96), (192, 96), (1, 191)] {
            let mut table = ClueTable::default();
            add(&mut table, 0, ClueKind::Hung, 0..failures);
            add(&mut table, 0, HEALTHY, 0..1000);
            assert!(has_only(&table, 0, ClueKind::Hung, 0..failures), "{failures}");
            assert!(has_only(&table, 0, HEALTHY, 1000 - kept_closes..1000), "{failures}");
            add(&mut table, 0, ClueKind::Hung, failures..1000);
            assert!(has_only(&table, 0, ClueKind::Hung, 808..1000) && has_only(&table, 0, HEALTHY, 904..1000));
        }
    }

    /// Lets this many clients of `pod` open or close a connection. Returns how many clients the table has for the pod.
    fn note_clients(table: &mut ClueTable, pod: usize, clients: usize, change: &SocketChange) -> usize {
        let context =
            EventContext { is_of_gateway: false, is_plaintext_answer: false, disguises: Disguises::default() };
        for client in 0..clients {
            table.note_socket(&inbound_event(second(1000), pod, client, change.clone()), &INBOUND_VIEW, context);
        }
        table.inbound_clients(address(pod), second(0)).count()
    }

    #[test]
    fn clients_of_sidecars_share_a_limit_and_go_after_their_close() {
        let mut table = ClueTable::default();
        let noted: Vec<_> = (0..18).map(|pod| note_clients(&mut table, pod, MAX_KEYS + 1, &ACCEPTED)).collect();
        assert_eq!((&noted[..15], &noted[15..]), (&[MAX_KEYS; 15][..], &[2048, 1024, 512][..]));
        note_clients(&mut table, 0, MAX_KEYS + 1, &SocketChange::Gone);
        table.sweep(second(1029));
        assert_eq!(table.inbound_client_count, MAX_INBOUND_CLIENTS - 512);
        table.sweep(second(1030));
        assert_eq!(
            [table.inbound_client_count, table.inbound_sockets.len()],
            [MAX_INBOUND_CLIENTS - 512 - MAX_KEYS; 2]
        );
        assert_eq!(note_clients(&mut table, 18, MAX_KEYS, &ACCEPTED), 2304, "half of the free room");
    }

    #[test]
    fn no_client_is_noted_beyond_the_limits_for_sidecars_and_sockets() {
        let mut table = ClueTable::default();
        assert_eq!((0..=MAX_KEYS).map(|pod| note_clients(&mut table, pod, 1, &ACCEPTED)).sum::<usize>(), MAX_KEYS);
        table.inbound_sockets.extend((MAX_KEYS..MAX_INBOUND_SOCKETS).map(|number| Cookie(number as u64)));
        assert_eq!(note_clients(&mut table, 0, 2, &ACCEPTED), 1);
        note_clients(&mut table, 1, 1, &SocketChange::Gone);
        assert_eq!(note_clients(&mut table, 0, 2, &ACCEPTED), 2);
    }

    #[test]
    fn refusals_and_live_peers_have_a_limit_and_expire() {
        let mut table = ClueTable { last_stall: Some(second(0)), ..ClueTable::default() };
        // Returns whether the table has noted the peer's refusal, and its connection.
        let note = |table: &mut ClueTable, peer, at| {
            let event = inbound_event(second(at), 0, peer, ACCEPTED);
            table.is_local_retry(&event);
            table.note_opening(&event, &INBOUND_VIEW);
            [table.is_local_retry(&event), table.has_connected_since(address(peer), second(at))]
        };
        assert!((0..MAX_KEYS).all(|peer| note(&mut table, peer, 0) == [true; 2]));
        assert_eq!(note(&mut table, MAX_KEYS, 0), [false; 2]);
        table.sweep(second(30));
        assert_eq!(note(&mut table, MAX_KEYS, 30), [true; 2]);
    }
}
