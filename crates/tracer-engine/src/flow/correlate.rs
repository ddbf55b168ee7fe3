//! Correlates sockets in two steps. First, the two sockets of a connection become one leg. Both have the same initial
//! sequence numbers (their `Handshake`). If these numbers are unknown, the addresses are compared instead
//! (`docs/kernel.md#trap-13`, `docs/kernel.md#trap-14`).
//!
//! Second, a connection that a proxy opened (an onward leg) gets a parent: the accepted leg that caused it. The kernel
//! does not show this relation. If exactly one accepted leg can be the cause, it becomes the parent. If several can,
//! the onward leg gets no parent. The onward leg and all its possible parents are then marked as ambiguous.

use super::leg::{FirstBytes, Leg, LegKey, LegSocket, Side};
use super::role::{self, SocketRole};
use super::sharded_map::{KeyedHasher, ShardedMap};
use super::tunnels::AttemptEnd;
use super::waiting::{LegMark, ProxyQueue};
use super::{FlowTable, MAX_CONNECT_TIME, RoutePredictor, SocketState};
use crate::socket::{ConnectError, Handshake, Payload, Socket, SocketChange, SocketEvent, Transparency};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::net::{CgroupId, Endpoint, HBONE_PORT, Ktime, NetNs};

/// The largest difference between the opening times of a connection's two sockets. Usually, the difference is shorter
/// than a round trip.
const MAX_SKEW: Duration = Duration::from_secs(5);

/// The largest number of threads that are remembered for one proxy. By default, Envoy has at most one worker thread per
/// CPU.
const MAX_WORKERS: usize = 256;

/// Legs of which only one socket was seen.
#[derive(Debug, Default)]
pub(super) struct HalfLegs {
    /// Legs by their handshake. A remote host chooses one of the handshake's two sequence numbers.
    by_handshake: ShardedMap<Handshake, LegKey, KeyedHasher>,
    /// Legs whose handshake is unknown, by the client's address. `None` if several legs have the same address.
    by_client: FxHashMap<Endpoint, Option<LegKey>>,
}

/// The state of a network namespace that contains a proxy.
#[derive(Debug, Default)]
pub(super) struct ProxyNetns {
    /// The IDs of the proxy's threads. The user ID does not prove that a thread belongs to the proxy, because an
    /// application can have the same user ID. So a thread is added only when it seems to forward a connection that the
    /// proxy has accepted.
    ///
    /// In the first seconds after the probes start, the user ID alone is enough (see `FlowLimits::proxies_known_from`).
    workers: SmallVec<u32, 4>,
    /// Whether the proxy had outbound connections before the probes followed them. `workers` lacks their threads.
    pub(super) is_older: bool,
    /// The proxy's cgroup, from the sockets that it accepted. `None` if it has accepted none.
    cgroup: Option<CgroupId>,
    /// The kernel's user ID of the sockets that the proxy accepted.
    pub(super) uid: u32,
    /// The proxy's cgroup, if it has accepted a connection in the mode TPROXY.
    pub(super) tproxy_cgroup: Option<CgroupId>,
    /// The last time at which a connect in the pod timed out, or had hung for long.
    pub(super) timed_out_at: Ktime,
    /// The pod's addresses, one of each family.
    ips: SmallVec<IpAddr, 2>,
    /// The number of open flows to each address that the application called through this proxy. A flow counts only
    /// after its record was emitted. The proxy may connect to these addresses again for later requests.
    open_destinations: FxHashMap<Endpoint, u32>,
}

impl HalfLegs {
    pub(super) fn find_by_handshake(&self, handshake: Handshake) -> Option<LegKey> {
        self.by_handshake.get(&handshake).copied()
    }

    fn find_by_client(&self, socket: &LegSocket, side: Side) -> Option<LegKey> {
        self.by_client.get(&client_address(socket, side)).copied().flatten()
    }

    /// Adds `leg`, whose only socket is `socket`.
    fn insert(&mut self, leg: &Leg, socket: &LegSocket, side: Side) {
        if let Some(handshake) = leg.handshake {
            self.by_handshake.insert(handshake, leg.key);
            return;
        }
        let entry = self.by_client.entry(client_address(socket, side)).or_insert(Some(leg.key));
        if *entry != Some(leg.key) {
            *entry = None;
        }
    }

    /// Removes a leg that now has both sockets, or that leaves the flow table.
    pub(super) fn remove(&mut self, leg: &Leg) {
        if let Some(handshake) = leg.handshake {
            if self.by_handshake.get(&handshake) == Some(&leg.key) {
                self.by_handshake.remove(&handshake);
            }
            return;
        }
        for side in [Side::Client, Side::Server] {
            let Some(socket) = leg.socket(side) else { continue };
            let address = client_address(socket, side);
            if self.by_client.get(&address).is_some_and(|entry| entry.is_none_or(|key| key == leg.key)) {
                self.by_client.remove(&address);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_handshake.len() + self.by_client.len()
    }

    pub(super) fn shrink(&mut self) {
        self.by_handshake.shrink();
        self.by_client.shrink_to_fit();
    }
}

impl ProxyNetns {
    pub(super) fn shrink(&mut self) {
        self.open_destinations.shrink_to_fit();
    }

    pub(super) fn add_open_destination(&mut self, destination: Endpoint) {
        *self.open_destinations.entry(destination).or_default() += 1;
    }

    pub(super) fn remove_open_destination(&mut self, destination: Endpoint) {
        if let Some(count) = self.open_destinations.get_mut(&destination) {
            *count -= 1;
            if *count == 0 {
                self.open_destinations.remove(&destination);
            }
        }
    }

    fn add_worker(&mut self, tid: u32) {
        if tid != 0 && !self.workers.contains(&tid) {
            if self.workers.len() == MAX_WORKERS {
                self.workers.remove(0);
            }
            self.workers.push(tid);
        }
    }
}

/// Step one: two sockets become one leg.
impl FlowTable {
    /// Looks for the leg with the connection's other socket, and merges the leg `key` into that leg. If the other
    /// socket was not seen yet, adds the leg `key` to `half_legs`, where the other socket can find it later.
    pub(super) fn join_sockets(
        &mut self,
        key: LegKey,
        side: Side,
        handshake: Option<Handshake>,
        predictor: &mut impl RoutePredictor,
    ) {
        if let Some(leg) = self.leg_mut(key) {
            leg.handshake = handshake;
        }
        let Some(leg) = self.leg(key) else { return };
        let Some(socket) = leg.socket(side) else { return };
        let other = match handshake {
            Some(handshake) => self.half_legs.find_by_handshake(handshake),
            None => self.half_legs.find_by_client(socket, side),
        };
        let Some(other) = other.filter(|other| *other != key && self.can_merge(key, *other, side)) else {
            if let Some((leg, socket)) = self.legs.get(key.slot as usize).and_then(|leg| Some((leg, leg.socket(side)?)))
            {
                self.half_legs.insert(leg, socket, side);
            }
            return self.expect_onward_leg(key);
        };
        self.merge_legs(key, other, side, predictor);
        self.expect_onward_leg(other);
    }

    /// Returns the leg that waits for this socket, if the event is the accept of a connection from this node.
    pub(super) fn find_client_leg(&self, event: &SocketEvent) -> Option<LegKey> {
        let SocketChange::Accepted { handshake: Some(handshake) } = event.change else { return None };
        let leg = self.leg(self.half_legs.find_by_handshake(handshake)?)?;
        (leg.server.is_none() && leg.provisional.is_none()).then_some(leg.key)
    }

    /// Returns whether the legs `key` and `other`, which have one socket each, can be the same connection.
    fn can_merge(&self, key: LegKey, other: LegKey, side: Side) -> bool {
        let (Some(leg), Some(other)) = (self.leg(key), self.leg(other)) else { return false };
        let (Some(this), None, Some(that)) = (leg.socket(side), other.socket(side), other.socket(side.other())) else {
            return false;
        };
        let are_related = self.root_of(leg.key) == self.root_of(other.key);
        let have_verdict = leg.provisional.is_some() || other.provisional.is_some();
        if leg.socket(side.other()).is_some() || have_verdict || are_related {
            return false;
        }
        let (client, server) = if side == Side::Client { (this, that) } else { (that, this) };
        leg.handshake.is_some() || have_matching_addresses(client, server)
    }

    /// Moves the only socket of the leg `key` into the leg `other`, and removes the leg `key`.
    fn merge_legs(&mut self, key: LegKey, other: LegKey, side: Side, predictor: &mut impl RoutePredictor) {
        self.stop_expecting(key);
        let Leg {
            client,
            server,
            syn_isn,
            parent,
            children,
            ambiguous,
            may_have_failed,
            unexplained,
            lost_before,
            retransmits_reported,
            ..
        } = *self.take_leg(key);
        let Some(socket) = (if side == Side::Client { client } else { server }) else { return };
        self.connecting.extend(syn_isn.map(|client_isn| (client_isn, other)));
        let Some(into) = self.leg_mut(other) else { return };
        into.syn_isn = into.syn_isn.or(syn_isn);
        into.ambiguous |= ambiguous;
        into.may_have_failed |= may_have_failed;
        into.unexplained |= unexplained;
        into.lost_before = into.lost_before.min(lost_before);
        into.retransmits_reported = into.retransmits_reported.max(retransmits_reported);
        into.children.extend(children.iter().copied());
        into.parent = into.parent.or(parent);
        for child in children {
            if let Some(leg) = self.leg_mut(child) {
                leg.parent = Some(other);
            }
        }
        if let Some(leg) = parent.and_then(|parent| self.leg_mut(parent)) {
            leg.children.iter_mut().filter(|child| **child == key).for_each(|child| *child = other);
        }
        self.complete_leg(other, socket, side, predictor);
    }

    /// Gives a leg its second socket.
    pub(super) fn complete_leg(
        &mut self,
        key: LegKey,
        socket: LegSocket,
        side: Side,
        predictor: &mut impl RoutePredictor,
    ) {
        self.waiting.note_change(key);
        self.sockets.insert(socket.socket.cookie, SocketState::Leg(key, side));
        let Some(into) = self.leg_mut(key) else { return };
        *into.socket_mut(side) = Some(socket);
        // The capture rules exempt the proxy, so a captured client is an application, whatever its user seemed to be.
        if let (Some(client), Some(server), None) = (&mut into.client, &into.server, into.parent)
            && (client.role, server.role) == (SocketRole::Proxy, SocketRole::Capture)
        {
            client.role = SocketRole::App;
        }
        if let Some(leg) = self.legs.get(key.slot as usize) {
            self.half_legs.remove(leg);
        }
        self.verify_parent(key, predictor);
    }
}

/// Step two: connections of a proxy get a parent.
impl FlowTable {
    pub(super) fn proxy_cgroup(&self, netns: NetNs) -> Option<CgroupId> {
        self.proxies.get(&netns)?.cgroup
    }

    /// Remembers the proxy that accepted this socket. `pod_ip` is the address of the pod that the proxy serves.
    pub(super) fn add_proxy(&mut self, accepted: &Socket, pod_ip: IpAddr) {
        let netns = accepted.owner.netns;
        let proxy = self.proxies.entry(netns).or_default();
        proxy.is_older &= proxy.cgroup.is_none_or(|cgroup| cgroup == accepted.owner.cgroup);
        (proxy.cgroup, proxy.uid) = (Some(accepted.owner.cgroup), accepted.owner.uid);
        if role::is_accepted_by_tproxy(accepted) {
            proxy.tproxy_cgroup = proxy.cgroup;
        }
        if !proxy.ips.contains(&pod_ip) {
            let is_outdated = |ip: &IpAddr| ip.is_ipv4() == pod_ip.is_ipv4();
            let outdated = proxy.ips.iter().copied().find(is_outdated);
            proxy.ips.retain(|ip| !is_outdated(ip));
            proxy.ips.push(pod_ip);
            if let Some(ip) = outdated.filter(|ip| self.pods.get(ip) == Some(&netns)) {
                self.pods.remove(&ip);
            }
        }
        self.pods.insert(pod_ip, netns);
    }

    /// Forgets the proxy of a network namespace that belongs to another pod now.
    pub(super) fn forget_proxy(&mut self, netns: NetNs) {
        let Some(proxy) = self.proxies.remove(&netns) else { return };
        self.waiting.remove_proxy(netns);
        for ip in proxy.ips {
            if self.pods.get(&ip) == Some(&netns) {
                self.pods.remove(&ip);
            }
        }
    }

    /// Returns whether ztunnel opened this socket to deliver a connection to the application of a pod on this node.
    /// Such a socket is in the network namespace of the pod that it connects to. For a connection that leaves a pod,
    /// ztunnel's socket is in the namespace of the client's pod instead.
    pub(super) fn is_ztunnel_to_app(&self, socket: &Socket, at: Ktime, predictor: &mut impl RoutePredictor) -> bool {
        let netns = socket.owner.netns;
        let is_known = |netns| self.proxies.get(netns).is_some_and(|proxy| !proxy.ips.is_empty());
        socket.remote.port != HBONE_PORT
            && match self.pods.get(&socket.remote.ip) {
                Some(of_pod) => *of_pod == netns,
                None if is_known(&netns) => false,
                None => predictor.proxy_settings(socket.remote.ip, at).is_some_and(|proxy| proxy.is_ztunnel),
            }
    }

    /// Returns whether ztunnel opened this leg to the application for a client on another node. The connection came
    /// through a tunnel, so this leg is all that this node sees of the connection.
    ///
    /// ztunnel normally uses the client's IP as the source address of this leg, which shows whether the client is on
    /// this node. For a call through a waypoint, the source address is the waypoint's IP instead. The engine must then
    /// guess. It assumes that the client is on this node only if the waypoint is on this node and all open tunnels to
    /// the waypoint come from this node.
    pub(super) fn is_from_other_node(&self, leg: &Leg) -> bool {
        let is_on_this_node = |ip: &IpAddr| self.pods.contains_key(ip);
        leg.client.as_ref().is_some_and(|client| {
            client.role == SocketRole::Local
                && role::has_ztunnel_mark(&client.socket)
                && !leg.ambiguous
                && !client.adopted
                && client.started_at >= self.limits.proxies_known_from
                && !is_on_this_node(&client.socket.local.ip)
                && !self.tunnels.has_only_clients(client.socket.local.ip, is_on_this_node)
        })
    }

    /// Returns whether this leg is a new tunnel from another node that has not led to a connection to the application.
    pub(super) fn is_unused_tunnel(&self, leg: &Leg) -> bool {
        let (None, Some(server)) = (&leg.client, &leg.server) else { return false };
        let Socket { local, remote, .. } = server.socket;
        local.port == HBONE_PORT
            && role::has_ztunnel_mark(&server.socket)
            && !server.adopted
            && !server.has_ended()
            && server.started_at >= self.limits.proxies_known_from
            && self.tunnels.is_unused_since(remote.ip, local.ip, server.started_at)
    }

    /// If the leg `key` is ztunnel's connection to an application, adds the result of its connect to `tunnels`.
    pub(super) fn add_tunnelled_attempt(&mut self, key: LegKey, at: Ktime, end: AttemptEnd) {
        let Some(client) = self.leg(key).and_then(|leg| leg.client.as_ref()) else { return };
        let Socket { local, remote, .. } = client.socket;
        if client.role == SocketRole::Local && role::has_ztunnel_mark(&client.socket) {
            self.tunnels.add_attempt(local.ip, remote, at, end);
        }
    }

    /// Returns whether a leg without a parent was opened by the proxy itself, and not by an application with the
    /// proxy's user ID. A proxy opens legs without a parent in three cases: for a later request on a kept-alive
    /// connection, for a connection pool, and to retry a flow that already has its verdict.
    pub(super) fn is_proxy_internal(&self, leg: &Leg) -> bool {
        let Some(client) = &leg.client else { return false };
        // If the socket has no thread ID, the probes saw only the end of its connect, and `started_at` is that time.
        // The connect may have begun before the probes started. The margin must be limited, because a pod can also
        // cause a missing thread ID by filling its share of the probes' maps.
        let margin = if client.socket.owner.tid == 0 { MAX_CONNECT_TIME } else { Duration::ZERO };
        if role::has_ztunnel_mark(&client.socket) || client.started_at < self.limits.proxies_known_from + margin {
            return true;
        }
        let is_mesh_tls = |first: &FirstBytes| matches!(&first.payload, Payload::ClientHello(hello) if hello.is_mesh());
        let begins_mesh_tls = leg.first_from_client().is_some_and(is_mesh_tls);
        self.proxies.get(&client.socket.owner.netns).is_some_and(|proxy| {
            // `cgroup` is `None` until the proxy has accepted a connection. Until then, the proxy has nothing to
            // forward, so the leg must come from an application.
            proxy.cgroup.is_some() && (begins_mesh_tls || proxy.workers.contains(&client.socket.owner.tid))
                || proxy.open_destinations.contains_key(&client.socket.remote)
        })
    }

    /// Returns whether this leg comes from the container of a proxy whose threads are not all known.
    pub(super) fn is_of_older_proxy(&self, leg: &Leg) -> bool {
        leg.client.as_ref().filter(|client| client.role == SocketRole::Proxy).is_some_and(|client| {
            let owner = client.socket.owner;
            role::is_readable(owner.cgroup)
                && self
                    .proxies
                    .get(&owner.netns)
                    .is_some_and(|proxy| proxy.is_older && proxy.cgroup == Some(owner.cgroup))
        })
    }

    /// Adds an accepted leg to the possible parents of the proxy's next connections.
    pub(super) fn expect_onward_leg(&mut self, key: LegKey) {
        let is_new = |leg: &&Leg| leg.server.as_ref().is_some_and(|server| !server.adopted);
        if let Some(queue) = self.leg(key).filter(is_new).and_then(ProxyQueue::of_accepted) {
            self.waiting.insert(queue, key);
        }
    }

    /// Finds the accepted leg for which a proxy opened the leg `key`, and makes it the parent of `key`.
    pub(super) fn find_parent(&mut self, key: LegKey, predictor: &mut impl RoutePredictor) {
        let Some(client) = self.leg(key).and_then(|leg| leg.client.as_ref()) else { return };
        let (owner, role, started_at) = (client.socket.owner, client.role, client.started_at);
        self.file_waiting(ProxyQueue::new(owner.netns, role), predictor);
        let Some((leg, client)) = self.leg(key).and_then(|leg| Some((leg, leg.client.as_ref()?))) else { return };
        // If a connect of the source's proxy fails at once, the close of its true parent shows the failure.
        let is_failing = match role {
            SocketRole::Local => leg.connect_error() == Some(ConnectError::Refused),
            _ => leg.has_timed_out() || leg.is_unanswered(),
        };
        let (mark, is_open) = (if is_failing { LegMark::MayHaveFailed } else { LegMark::Ambiguous }, leg.is_open());
        let found = self.find_possible_parents((key, client), mark, predictor);
        let is_orphan = found.legs.is_empty() && !found.is_doubtful;
        let unexplained = if is_orphan || found.is_guess { self.find_unexplained(client) } else { SmallVec::new() };
        let proxy = self.proxies.entry(owner.netns).or_default();
        if !is_orphan || started_at < self.limits.proxies_known_from {
            proxy.add_worker(owner.tid);
        }
        let deadline = started_at + self.limits.verdict_deadline;
        for leg in unexplained {
            self.mark_leg(leg, LegMark::Unexplained, deadline);
        }
        // The probes may have left out the true parent.
        let has_hidden_rival =
            |parent| self.leg(parent).is_some_and(|leg| self.shed.has_shed_since(owner.netns, leg.started_at()));
        match found.legs[..] {
            // An accepted leg that is marked as ambiguous does not become the parent, even if it is the only candidate.
            // The mark means that the accepted leg may be the true parent of an earlier onward leg. In that case the
            // proxy has already forwarded the accepted leg, and the new leg `key` belongs to another flow.
            [parent] if !found.is_doubtful && !has_hidden_rival(parent) => {
                if is_open {
                    self.stop_expecting(parent);
                }
                if let Some(parent) = self.leg_mut(parent) {
                    parent.children.push(key);
                }
                if let Some(leg) = self.leg_mut(key) {
                    leg.parent = Some(parent);
                }
                self.waiting.note_change(parent);
                self.verify_parent(key, predictor);
                self.schedule(key, deadline);
            }
            _ if is_orphan => {}
            _ => found.legs.into_iter().chain([key]).for_each(|leg| self.mark_leg(leg, mark, deadline)),
        }
    }

    /// Checks the SNI that the proxy sent on the leg `key`. If no simulated route of the parent's flow would send this
    /// SNI, `find_parent` chose the wrong parent, and the two legs are separated.
    pub(super) fn verify_parent(&mut self, key: LegKey, predictor: &mut impl RoutePredictor) {
        let Some(leg) = self.leg(key) else { return };
        let (Some(parent), Some(client)) = (leg.parent, &leg.client) else { return };
        let Some(Payload::ClientHello(hello)) = leg.first_from_client().map(|first| &first.payload) else { return };
        if client.role != SocketRole::Proxy || !hello.is_mesh() {
            return;
        }
        let Some(sni) = hello.sni.clone() else { return };
        let (to, deadline) = (client.socket.remote, client.started_at + self.limits.verdict_deadline);
        let is_expected = self.view(self.root_of(key)).is_none_or(|flow| predictor.expects_sni(&flow, to, &sni));
        if is_expected {
            return;
        }
        if let Some(parent) = self.leg_mut(parent) {
            parent.children.retain(|child| *child != key);
        }
        if let Some(leg) = self.leg_mut(key) {
            leg.parent = None;
        }
        self.mark_leg(parent, LegMark::Ambiguous, deadline);
        self.mark_leg(key, LegMark::Ambiguous, deadline);
    }

    /// Adds the parent of the ended leg `key` to the possible parents again, because the proxy may retry with a new
    /// connection.
    pub(super) fn expect_retry(&mut self, key: LegKey) {
        if let Some(parent) = self.leg(key).and_then(|leg| leg.parent) {
            self.expect_onward_leg(parent);
        }
    }

    /// Reverts [`Self::expect_onward_leg`].
    pub(super) fn stop_expecting(&mut self, key: LegKey) {
        if let Some(queue) = self.leg(key).and_then(ProxyQueue::of_accepted) {
            self.waiting.remove(queue, key);
        }
    }

    /// Returns whether the proxy may have opened the leg `child` in order to forward the accepted leg `parent`.
    ///
    /// In a burst, one answer stands for a group of legs. So `FlowTable::hash_kind` must cover all that this reads.
    pub(super) fn may_be_parent(&self, parent: LegKey, child: LegKey, predictor: &mut impl RoutePredictor) -> bool {
        if self.root_of(parent) == child {
            return false;
        }
        let (Some(parent), Some(child)) = (self.leg(parent), self.leg(child)) else { return false };
        let (Some(server), Some(client)) = (&parent.server, &child.client) else { return false };
        let syn_at = client.started_at;
        if server.started_at > syn_at
            || parent.closed_at().is_some_and(|closed| closed < syn_at)
            || was_answered(parent, syn_at)
        {
            return false;
        }
        if !self.is_free_for(parent, client) || !has_same_client(parent, &client.socket) {
            return false;
        }
        let Some(flow) = self.view(self.root_of(parent.key)) else { return false };
        match client.role {
            SocketRole::Local => {
                let port_fits = parent.client.as_ref().is_none_or(|accepted_from| {
                    let destination = accepted_from.socket.remote;
                    destination.ip != client.socket.remote.ip || destination.port == client.socket.remote.port
                });
                // ztunnel connects to the application without looking at what the client sends.
                port_fits
                    && (role::has_ztunnel_mark(&client.socket)
                        || predictor.forwards_to_app(
                            &flow,
                            parent.client_payload_by(syn_at),
                            client.socket.remote.port,
                        ))
            }
            _ => predictor.expects_connection(&flow, client.socket.remote, syn_at),
        }
    }

    /// Returns whether `parent` can get another child. A further child can only be a retry, so all earlier children
    /// must have ended. They must also come from the same thread as the new socket `client`, because Envoy handles an
    /// accepted connection on one worker thread.
    fn is_free_for(&self, parent: &Leg, client: &LegSocket) -> bool {
        parent.children.iter().filter_map(|child| self.leg(*child)).all(|earlier| {
            let is_same_worker = earlier.client.as_ref().is_none_or(|earlier| {
                earlier.socket.owner.tid == client.socket.owner.tid || earlier.socket.owner.tid == 0
            });
            !earlier.is_open() && is_same_worker
        })
    }
}

/// Returns the role of the socket that a proxy opens to forward the `accepted` connection. Returns `None` if the proxy
/// opens none, or if the accepted connection is a tunnel, which carries many connections.
pub(super) fn onward_role(accepted: &LegSocket) -> Option<SocketRole> {
    match accepted.role {
        SocketRole::Capture => Some(SocketRole::Proxy),
        SocketRole::Inbound if accepted.socket.local.port != HBONE_PORT => Some(SocketRole::Local),
        _ => None,
    }
}

/// Returns whether a proxy can have opened the socket `onward` for the client of this accepted leg. ztunnel and a sidecar
/// in the mode TPROXY connect to the application from the client's address. For all other sockets, returns `true`.
pub(super) fn has_same_client(accepted: &Leg, onward: &Socket) -> bool {
    let is_local = |server: &LegSocket| server.role == SocketRole::Inbound && has_client_ip(onward);
    accepted.server.as_ref().is_none_or(|server| !is_local(server) || server.socket.remote.ip == onward.local.ip)
}

/// Returns whether a proxy's socket to the application has the address of the client.
pub(super) fn has_client_ip(onward: &Socket) -> bool {
    role::has_ztunnel_mark(onward) || onward.owner.transparency == Transparency::SidecarToApp
}

/// Returns whether the proxy had answered this accepted leg by `time`. If so, the proxy had already handled the
/// request, and a connection that it opens at `time` is for another request.
pub(super) fn was_answered(parent: &Leg, time: Ktime) -> bool {
    // A proxy sends its part of the TLS handshake and its HTTP/2 SETTINGS before it opens the onward leg, so these
    // payloads do not count as an answer.
    let is_greeting =
        |payload: &Payload| matches!(payload, Payload::TlsAnswer { .. } | Payload::Http2Response { status: None });
    parent.first_from_server().is_some_and(|first| first.at <= time && !is_greeting(&first.payload))
}

/// Returns whether two sockets whose handshake is unknown can belong to one connection. The sockets must have started
/// at about the same time, and must show the same client address and the same server address.
///
/// If a proxy accepted the connection, the server address may differ, because the iptables target REDIRECT changes it.
/// For adopted sockets, the server address must always match. Their real opening times are unknown, and the client
/// address alone is not enough for a match.
fn have_matching_addresses(client: &LegSocket, server: &LegSocket) -> bool {
    let adopted = client.adopted || server.adopted;
    let is_redirected = !adopted && matches!(server.role, SocketRole::Capture | SocketRole::Inbound);
    let has_same_server = server.socket.local == client.socket.remote || is_redirected;
    server.socket.remote == client.socket.local && has_same_server && is_close(client.started_at, server.started_at)
}

fn is_close(a: Ktime, b: Ktime) -> bool {
    a.since(b) < MAX_SKEW && b.since(a) < MAX_SKEW
}

/// Returns the client's address as this socket sees it.
fn client_address(socket: &LegSocket, side: Side) -> Endpoint {
    match side {
        Side::Client => socket.socket.local,
        Side::Server => socket.socket.remote,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{ACCEPTED, address, inbound_event, second};
    use crate::{Engine, EngineConfig};

    #[test]
    fn a_new_worker_replaces_the_oldest_of_a_full_proxy() {
        let mut proxy = ProxyNetns::default();
        let last = MAX_WORKERS as u32 + 1;
        for tid in (1..=last).chain([0, last]) {
            proxy.add_worker(tid);
        }
        assert!(proxy.workers.iter().copied().eq(2..=last));
    }

    #[test]
    fn proxies_take_one_entry_for_each_number_of_a_namespace() {
        let mut table = Engine::new(EngineConfig::default()).flows;
        for pod in 0..1000 {
            table.add_proxy(&inbound_event(second(0), pod % 8, 0, ACCEPTED).socket, address(pod));
        }
        assert_eq!((table.proxies.len(), table.pods.len()), (8, 8));
        assert!(table.has_proxy_for(address(992)) && !table.has_proxy_for(address(991)));
        for netns in 0..8 {
            table.forget_proxy(NetNs(netns));
        }
        assert!(table.proxies.is_empty() && table.pods.is_empty());
    }
}
