//! Legs and flows as the kernel showed them. A leg is one TCP connection with its two sockets. A flow is the
//! application's leg, with the legs that proxies opened for it.

use super::correlate::ProxyNetns;
use super::drops::{ConnectionDrops, DropTable};
use super::role::{self, ProxyLookalike, SocketRole};
use super::shed::ShedNamespaces;
use super::tunnels::TunnelTable;
use super::{FlowTable, MAX_WAIT_FOR_FACTS};
use crate::socket::{Close, ConnectError, Handshake, History, Payload, Reset, Socket};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::net::IpAddr;
use tracer_istio::net::{Ktime, NetNs};

/// The key of a leg in the `FlowTable`. `serial` is never reused, so the key of a removed leg finds nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LegKey {
    pub(super) serial: u64,
    pub(super) slot: u32,
}

/// One of the two sides of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Side {
    Client,
    Server,
}

/// One TCP connection, as far as its two sockets were seen.
#[derive(Debug)]
pub struct Leg {
    pub(super) key: LegKey,
    /// The network namespace of the socket that was seen first. The leg counts towards its share of the memory.
    pub(super) netns: NetNs,
    pub client: Option<LegSocket>,
    pub server: Option<LegSocket>,
    pub handshake: Option<Handshake>,
    /// The client's initial sequence number, taken from a SYN retransmission or a failed connect. If neither happened,
    /// this field is `None`, and the number is available only in `handshake`.
    pub(super) syn_isn: Option<u32>,
    /// The accepted leg for which a proxy opened this one.
    pub(super) parent: Option<LegKey>,
    pub(super) children: SmallVec<LegKey, 3>,
    /// Whether this leg's parent or children are uncertain. For example, if a proxy opens a leg that has two possible
    /// parents, all three legs are ambiguous.
    pub ambiguous: bool,
    /// Whether this leg is one of the possible parents of a connect that went wrong: one that the application refused
    /// to its proxy, or one of the source's proxy that got no answer.
    pub may_have_failed: bool,
    /// Whether a proxy accepted this leg and later opened a connection for which no parent was found. That connection
    /// may be a child of this leg. So even if this leg has no known children, the proxy may have forwarded it.
    pub unexplained: bool,
    /// The number of kernel events, of any flow, that were lost before this leg was first seen.
    pub(super) lost_before: u64,
    /// The next time at which to classify the flow, if this is the flow's root leg (see [`FlowView::root`]).
    pub(super) due: Option<Ktime>,
    /// The number of the last SYN retransmission that was reported: 0 (none), 1 or 3. The engine emits a
    /// `Record::Connecting` only at the first and the third retransmission.
    pub(super) retransmits_reported: u8,
    /// When the flow began to wait for missing facts that its verdict needs.
    pub(super) lacks_facts_since: Option<Ktime>,
    /// Set on the root leg as long as the flow's verdict can be revised. The value is the flow's index in
    /// `FlowTable::reported`. During this time, the flow's legs stay in the table. Only the verdict
    /// `server-first-stall` can be revised: the stall ends if the client sends its first bytes after all.
    pub(super) provisional: Option<u32>,
}

/// One socket of a leg.
#[derive(Debug)]
pub struct LegSocket {
    pub socket: Socket,
    pub role: SocketRole,
    pub lookalike: Option<ProxyLookalike>,
    /// When the socket entered SYN_SENT, was accepted, or was first seen.
    pub started_at: Ktime,
    pub established_at: Option<Ktime>,
    pub failure: Option<ConnectFailure>,
    /// The number of SYN retransmissions.
    pub retransmits: u8,
    pub sent: Option<Box<FirstBytes>>,
    pub received: Option<Box<FirstBytes>>,
    pub closed: Option<SocketClosed>,
    /// When the probes found that the socket no longer exists. Set only if its close event was missed.
    pub gone_at: Option<Ktime>,
    /// Whether events of this socket may be missing. Either the socket was already open when it was first seen, or the
    /// probes had no room to track it.
    pub adopted: bool,
    pub history: Option<History>,
}

/// The first payload of one direction, and its time.
#[derive(Debug)]
pub struct FirstBytes {
    pub at: Ktime,
    pub payload: Payload,
}

/// The time and error of a failed connect.
#[derive(Clone, Copy, Debug)]
pub struct ConnectFailure {
    pub at: Ktime,
    pub error: ConnectError,
}

/// The time and final state of a closed socket.
#[derive(Clone, Copy, Debug)]
pub struct SocketClosed {
    pub at: Ktime,
    pub close: Close,
}

/// A whole flow: the application's leg, and the legs that proxies opened for it.
#[derive(Clone, Debug)]
pub struct FlowView<'a> {
    /// The application's leg, or the leg between the pods if only the destination was seen.
    pub root: &'a Leg,
    /// The connections that the source's proxy opened for the flow, in order. If the proxy retries, there are several.
    pub upstream: SmallVec<&'a Leg, 3>,
    /// The connections that the destination's proxy opened for the flow, in order.
    pub local: SmallVec<&'a Leg, 3>,
    /// The number of kernel events, of any flow, that were lost since this flow was first seen.
    pub events_lost: u64,
    /// Whether the flow has a record with a verdict that can be revised.
    pub has_provisional_verdict: bool,
    /// The flow's packets that the kernel dropped, by leg.
    pub dropped: SmallVec<(&'a Leg, &'a ConnectionDrops), 1>,
    /// Whether the proxy opened the root leg for itself, for example for its connection pool. Such a leg is not a flow.
    pub is_proxy_internal: bool,
    /// Whether the root leg comes from the container of a sidecar that is older than the probes.
    pub is_of_older_proxy: bool,
    /// Whether the root leg is ztunnel's connection to the application, for a client on another node.
    pub is_from_tunnel: bool,
    /// Whether the root leg is a new tunnel from another node that has not led to a connection to the application. A
    /// proxy opens a tunnel only when it has a call to send. So an unused tunnel shows that there was a call, and that
    /// this node's ztunnel has not forwarded it.
    pub is_unused_tunnel: bool,
    /// The tunnels into pods of this node, and what ztunnel did with the connections in them.
    pub tunnels: &'a TunnelTable,
    pub(super) shed: &'a ShedNamespaces,
    drops: &'a DropTable,
    proxies: &'a FxHashMap<NetNs, ProxyNetns>,
}

impl LegKey {
    /// Returns a number that is unique during the life of the table.
    pub fn serial(self) -> u64 {
        self.serial
    }
}

impl Side {
    #[must_use]
    pub fn other(self) -> Side {
        match self {
            Side::Client => Side::Server,
            Side::Server => Side::Client,
        }
    }
}

impl Leg {
    pub fn key(&self) -> LegKey {
        self.key
    }

    pub fn socket(&self, side: Side) -> Option<&LegSocket> {
        match side {
            Side::Client => self.client.as_ref(),
            Side::Server => self.server.as_ref(),
        }
    }

    pub(super) fn socket_mut(&mut self, side: Side) -> &mut Option<LegSocket> {
        match side {
            Side::Client => &mut self.client,
            Side::Server => &mut self.server,
        }
    }

    pub(super) fn role(&self, side: Side) -> Option<SocketRole> {
        self.socket(side).map(|socket| socket.role)
    }

    /// Returns the client's initial sequence number.
    pub fn client_isn(&self) -> Option<u32> {
        self.handshake.map(|handshake| handshake.client_isn).or(self.syn_isn)
    }

    /// Returns when the SYN was sent or the connection was first seen.
    pub fn started_at(&self) -> Ktime {
        let started_at = |socket: &LegSocket| socket.started_at;
        self.client.as_ref().map_or_else(|| self.server.as_ref().map_or_default(started_at), started_at)
    }

    /// Returns when the later of the two sockets became ESTABLISHED.
    pub fn established_at(&self) -> Option<Ktime> {
        let established_at = |socket: &Option<LegSocket>| socket.as_ref().and_then(|socket| socket.established_at);
        established_at(&self.client).max(established_at(&self.server))
    }

    /// Returns the error of a failed connect.
    pub fn connect_error(&self) -> Option<ConnectError> {
        self.client.as_ref()?.failure.map(|failure| failure.error)
    }

    /// Returns whether the client still waits for an answer to its SYN.
    pub fn is_connecting(&self) -> bool {
        self.is_unanswered() && self.client.as_ref().is_some_and(|client| !client.has_ended())
    }

    /// Returns whether neither an answer to the SYN nor a failure was seen. Unlike [`Self::is_connecting`], this is
    /// also true if the client's socket no longer exists.
    pub fn is_unanswered(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|client| client.established_at.is_none() && client.failure.is_none() && !client.adopted)
    }

    /// Returns whether every socket that was seen is still open.
    pub fn is_open(&self) -> bool {
        [&self.client, &self.server].into_iter().flatten().all(|socket| !socket.has_ended())
    }

    /// Returns when the first of the two sockets closed.
    pub fn closed_at(&self) -> Option<Ktime> {
        let closed_at =
            |socket: &Option<LegSocket>| socket.as_ref().and_then(|socket| socket.closed).map(|closed| closed.at);
        match (closed_at(&self.client), closed_at(&self.server)) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Returns the first payload from the client, as either socket saw it.
    pub fn first_from_client(&self) -> Option<&FirstBytes> {
        let sent = self.client.as_ref().and_then(|client| client.sent.as_deref());
        sent.or_else(|| self.server.as_ref().and_then(|server| server.received.as_deref()))
    }

    /// Returns the first payload from the server, as either socket saw it.
    pub fn first_from_server(&self) -> Option<&FirstBytes> {
        let received = self.client.as_ref().and_then(|client| client.received.as_deref());
        received.or_else(|| self.server.as_ref().and_then(|server| server.sent.as_deref()))
    }

    /// Returns the client's first payload if it was seen at `time` or earlier.
    pub fn client_payload_by(&self, time: Ktime) -> Option<&Payload> {
        self.first_from_client().filter(|first| first.at <= time).map(|first| &first.payload)
    }

    /// Returns the number of payload bytes from the client, which is known once a socket has closed.
    pub fn bytes_from_client(&self) -> Option<u64> {
        let sent = self.client.as_ref().and_then(|client| client.closed).map(|closed| closed.close.sent);
        sent.or_else(|| self.server.as_ref().and_then(|server| server.closed).map(|closed| closed.close.received))
    }

    /// Returns the number of payload bytes from the server, which is known once a socket has closed.
    pub fn bytes_from_server(&self) -> Option<u64> {
        let received = self.client.as_ref().and_then(|client| client.closed).map(|closed| closed.close.received);
        received.or_else(|| self.server.as_ref().and_then(|server| server.closed).map(|closed| closed.close.sent))
    }

    /// Returns whether the client was seen to send any payload.
    pub fn has_client_payload(&self) -> bool {
        self.first_from_client().is_some()
            || self.bytes_from_client().is_some_and(|n| n > 0)
            || self.had_payload_of(Side::Client)
    }

    /// Returns whether the server was seen to send any payload.
    pub fn has_server_payload(&self) -> bool {
        self.first_from_server().is_some()
            || self.bytes_from_server().is_some_and(|n| n > 0)
            || self.had_payload_of(Side::Server)
    }

    /// Returns whether the server sent more than the SETTINGS with which an HTTP/2 proxy greets its client.
    pub fn has_answer(&self) -> bool {
        let first = self.first_from_server().map(|first| &first.payload);
        self.has_server_payload() && !matches!(first, Some(Payload::Http2Response { status: None }))
    }

    fn had_payload_of(&self, sender: Side) -> bool {
        let history = |side| self.socket(side)?.history;
        history(sender).is_some_and(|own| own.has_sent) || history(sender.other()).is_some_and(|own| own.has_received)
    }

    /// Returns the side whose kernel sent the RST that ended the connection.
    pub fn reset_by(&self) -> Option<Side> {
        let reset_by = |socket: &Option<LegSocket>, this: Side, other: Side| {
            let close = socket.as_ref()?.closed?.close;
            match close.reset {
                Some(Reset::Sent) => Some(this),
                Some(Reset::Received) => Some(other),
                // The kernel sends a RST if a socket closes with unread bytes.
                None => close.unread.then_some(this),
            }
        };
        reset_by(&self.client, Side::Client, Side::Server)
            .or_else(|| reset_by(&self.server, Side::Server, Side::Client))
    }
}

impl LegSocket {
    pub(super) fn new(socket: Socket, role: SocketRole, started_at: Ktime) -> Self {
        Self {
            socket,
            role,
            lookalike: None,
            started_at,
            established_at: None,
            failure: None,
            retransmits: 0,
            sent: None,
            received: None,
            closed: None,
            gone_at: None,
            adopted: false,
            history: None,
        }
    }

    /// Returns the port that the client called, if a sidecar accepted this socket in the mode TPROXY. REDIRECT hides
    /// that port, and such a sidecar still uses REDIRECT for calls to its own pod.
    pub fn tproxy_port(&self) -> Option<u16> {
        let Socket { local, remote, .. } = self.socket;
        let is_tproxy = self.role == SocketRole::Inbound && role::is_accepted_by_tproxy(&self.socket);
        (is_tproxy && local.ip != remote.ip && !local.ip.is_loopback()).then_some(local.port)
    }

    /// Returns whether the socket failed to connect, closed, or no longer exists.
    pub fn has_ended(&self) -> bool {
        self.failure.is_some() || self.closed.is_some() || self.gone_at.is_some()
    }
}

impl<'a> FlowView<'a> {
    pub(super) fn new(table: &'a FlowTable, root: &'a Leg) -> Self {
        let children = |leg: &'a Leg| leg.children.iter().filter_map(|key| table.leg(*key));
        let mut upstream = SmallVec::new();
        let mut local = SmallVec::new();
        for child in children(root) {
            if child.role(Side::Client) == Some(SocketRole::Local) {
                local.push(child);
            } else {
                local.extend(children(child));
                upstream.push(child);
            }
        }
        let events_lost = table.events_lost - root.lost_before;
        let is_proxy_internal = root.role(Side::Client) == Some(SocketRole::Proxy) && table.is_proxy_internal(root);
        let mut view = Self {
            root,
            upstream,
            local,
            events_lost,
            has_provisional_verdict: root.provisional.is_some(),
            dropped: SmallVec::new(),
            is_proxy_internal,
            is_of_older_proxy: table.is_of_older_proxy(root),
            is_from_tunnel: table.is_from_other_node(root),
            is_unused_tunnel: table.is_unused_tunnel(root),
            tunnels: &table.tunnels,
            shed: &table.shed,
            drops: &table.drops,
            proxies: &table.proxies,
        };
        if !table.drops.is_empty() {
            let mut dropped = SmallVec::new();
            view.legs().for_each(|leg| table.drops.visit_leg(leg, |drops| dropped.push((leg, drops))));
            view.dropped = dropped;
        }
        view
    }

    /// Returns the leg that leaves the source's pod. For a captured flow, this is the last upstream leg.
    pub fn hop(&self) -> Option<&'a Leg> {
        if self.is_captured() { self.upstream.last().copied() } else { Some(self.root) }
    }

    /// Returns whether the flow has time left to wait for requested facts.
    pub fn can_wait_for_facts(&self, now: Ktime) -> bool {
        self.root.lacks_facts_since.is_none_or(|since| now.since(since) < MAX_WAIT_FOR_FACTS)
    }

    /// Returns the address that the hop led to, as far as this node sees it.
    pub fn endpoint_address(&self) -> Option<IpAddr> {
        let hop = self.hop()?;
        let accepted = hop.server.as_ref().map(|server| server.socket.local.ip);
        accepted.or_else(|| hop.client.as_ref().map(|client| client.socket.remote.ip))
    }

    /// Returns whether the source's proxy accepted the application's leg.
    pub fn is_captured(&self) -> bool {
        self.root.server.as_ref().is_some_and(|server| server.role == SocketRole::Capture)
    }

    pub fn legs(&self) -> impl Iterator<Item = &'a Leg> {
        [self.root].into_iter().chain(self.upstream.iter().copied()).chain(self.local.iter().copied())
    }

    /// Returns the socket that stands for the flow: the client socket of the root leg, or its server socket if the
    /// client socket was not seen. The flow ends when this socket ends.
    pub fn primary_socket(&self) -> Option<&'a LegSocket> {
        self.root.client.as_ref().or(self.root.server.as_ref())
    }

    /// Returns the side of [`Self::primary_socket`].
    pub fn primary_side(&self) -> Side {
        if self.root.client.is_some() { Side::Client } else { Side::Server }
    }

    /// Returns whether it is uncertain which of a proxy's connections belong to this flow.
    pub fn is_ambiguous(&self) -> bool {
        self.legs().any(|leg| leg.ambiguous)
    }

    /// Returns whether the primary socket is [adopted](LegSocket::adopted).
    pub fn is_adopted(&self) -> bool {
        self.primary_socket().is_some_and(|socket| socket.adopted)
    }

    /// Returns whether everything that the proxies did for this flow was seen. Only then does the absence of something,
    /// such as an upstream leg, count as evidence.
    pub fn is_complete(&self) -> bool {
        self.can_follow_proxies() && !self.root.unexplained
    }

    /// Returns whether a connection that a proxy opens for this flow can still be seen, and be matched with it.
    pub fn can_follow_proxies(&self) -> bool {
        self.sees_proxies() && !self.is_ambiguous()
    }

    /// Returns whether a connection that a proxy opens for this flow can still be seen.
    pub fn sees_proxies(&self) -> bool {
        self.events_lost == 0 && !self.is_adopted() && !self.may_lack_sockets()
    }

    /// Returns whether the application may have refused this flow to its proxy.
    pub fn may_be_refused(&self) -> bool {
        self.legs().any(|leg| leg.may_have_failed && leg.role(Side::Server) != Some(SocketRole::Capture))
    }

    /// Returns whether a connect of the source's proxy that got no answer may be for this flow.
    pub fn may_hang_upstream(&self) -> bool {
        self.root.may_have_failed && self.is_captured() && !self.root.has_answer()
    }

    /// Returns whether a connect in the client's pod has timed out, or has hung for long, since this flow began.
    pub fn has_proxy_timed_out(&self) -> bool {
        let proxy = self.root.client.as_ref().and_then(|client| self.proxies.get(&client.socket.owner.netns));
        proxy.is_none_or(|proxy| proxy.timed_out_at >= self.root.started_at())
    }

    /// Returns whether a SYN of the flow is unanswered.
    pub fn is_connecting(&self) -> bool {
        self.legs().any(Leg::is_connecting)
    }

    /// Returns whether the destination's sidecar may still be connecting to the application, although that socket has had
    /// no event yet.
    pub fn may_have_dropped_local_leg(&self) -> bool {
        let mut accepted = self.legs().filter_map(|leg| leg.server.as_ref());
        self.local.is_empty()
            && accepted.any(|own| self.drops.has_dropped_syn_of_sidecar(own.socket.local.ip, own.started_at))
    }

    /// Returns the latest time at which a leg of the flow became ESTABLISHED.
    pub fn established_at(&self) -> Option<Ktime> {
        self.legs().filter_map(Leg::established_at).max()
    }

    /// Returns the number of SYN retransmissions on all legs.
    pub fn retransmits(&self) -> u32 {
        self.legs().filter_map(|leg| leg.client.as_ref()).map(|client| u32::from(client.retransmits)).sum()
    }
}
