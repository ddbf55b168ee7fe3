//! Flows whose record has been emitted. The `FlowTable` keeps only a few values of each such flow, so that it can hold
//! a million open flows.
//!
//! A flow is identified by its *root leg*: the application's leg, or the leg between the pods if only the destination
//! was seen. A verdict is usually final. Only `server-first-stall` can be *revised* by a later record, because the
//! client may still send its first bytes.

use super::leg::{FlowView, Leg, LegKey, LegSocket, Side};
use super::{FlowTable, SocketRole, SocketState, SocketView};
use crate::record::Reporter;
use crate::socket::{Close, ConnectError, Payload, Reset, SocketChange, SocketEvent};
use smallvec::SmallVec;
use std::time::Duration;
use tracer_istio::net::{Cookie, Endpoint, Ktime, NetNs};
use tracer_istio::verdict::{Class, Reason};

/// The part of a verdict that the table remembers until the flow ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportedVerdict {
    pub reporter: Reporter,
    pub class: Class,
    pub reason: Option<Reason>,
    /// `false` for a flow that is [only counted](FlowView::is_only_counted). Its end gets no record either.
    pub has_record: bool,
}

#[derive(Debug)]
pub(super) struct ReportedFlow {
    serial: u64,
    /// The kernel's ID of the flow's primary socket. This is the client socket of the root leg, or its server socket if
    /// the client socket was not seen. The flow ends when this socket ends.
    cookie: Cookie,
    verdict: ReportedVerdict,
    opened_at: Ktime,
    /// The side of the primary socket.
    side: Side,
    role: SocketRole,
    is_adopted: bool,
    /// What the client sent first, for the simulation of its later requests.
    pub(super) first_payload: Option<Box<Payload>>,
    /// The client's network namespace and the original destination, if the source's proxy captured the flow.
    captured: Option<(NetNs, Endpoint)>,
    /// The root leg, if the verdict can be revised.
    root: Option<LegKey>,
}

/// The end of a flow that has a record.
#[derive(Clone, Copy, Debug)]
pub struct EndedFlow {
    /// The ID of the flow.
    pub serial: u64,
    pub verdict: ReportedVerdict,
    pub at: Ktime,
    pub reason: EndReason,
    /// Payload bytes from the client to the server.
    pub bytes_sent: u64,
    pub bytes_received: u64,
    pub duration: Duration,
}

/// Why a flow ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndReason {
    Closed,
    Reset,
    /// The connection was never established.
    Failed(ConnectError),
    /// The table evicted the flow while it was open, because too many flows were open.
    Evicted,
    /// The socket no longer exists, and its close event was missed.
    CloseMissed {
        was_open: bool,
    },
}

impl FlowTable {
    /// Returns the verdict in the last record of this flow, if it can be revised.
    pub fn provisional_verdict(&self, root: LegKey) -> Option<ReportedVerdict> {
        let index = self.leg(root)?.provisional?;
        self.reported.get(index as usize).map(|reported| reported.verdict)
    }

    /// Stores the verdict of a flow. If `revisable` is set, the legs of the flow stay in the table.
    ///
    /// Returns a list of ended flows, which is usually empty. The list contains this flow if it has already ended. If
    /// another flow was evicted to make room, the list contains the evicted flow.
    pub fn set_verdict(&mut self, root: LegKey, verdict: ReportedVerdict, revisable: bool) -> SmallVec<EndedFlow, 1> {
        let mut ended = SmallVec::new();
        let Some((reported, end, provisional)) = self.view(root).and_then(|view| {
            let socket = view.primary_socket()?;
            // For an adopted socket, `is_captured` can be wrongly false, because the socket cannot always be matched
            // with the proxy's socket: the probes may have missed the handshake, and iptables has rewritten the
            // destination address. So also count an adopted socket as captured if a proxy has accepted any connection
            // in its network namespace.
            let may_be_captured = || socket.adopted && self.proxy_cgroup(socket.socket.owner.netns).is_some();
            let reported = ReportedFlow::new(&view, socket, verdict, view.is_captured() || may_be_captured());
            Some((reported, socket.end(), view.root.provisional))
        }) else {
            return ended;
        };
        if let Some((at, reason, close)) = end {
            if let Some(index) = provisional {
                self.remove_reported(index);
            }
            ended.push(reported.end(at, reason, close));
            self.remove_legs(root, None);
            return ended;
        }
        let index = if let Some(index) = provisional {
            self.reported[index as usize].verdict = verdict;
            index
        } else {
            if self.reported.len() >= self.max_open_flows() {
                ended.extend(self.evict());
            }
            if let Some((netns, destination)) = reported.captured {
                self.proxies.entry(netns).or_default().add_open_destination(destination);
            }
            self.reported.insert(reported) as u32
        };
        if revisable {
            self.stop_expecting(root);
            self.reported[index as usize].root = Some(root);
            if let Some(leg) = self.leg_mut(root) {
                leg.provisional = Some(index);
            }
        } else {
            self.reported[index as usize].root = None;
            self.remove_legs(root, Some(index));
        }
        ended
    }

    /// Removes legs that turned out not to be a flow.
    pub fn discard(&mut self, root: LegKey) {
        self.remove_legs(root, None);
    }

    /// Applies an event of a reported flow's primary socket.
    pub(super) fn end_reported(&mut self, index: u32, event: &SocketEvent) -> Option<EndedFlow> {
        let (reason, close) = match &event.change {
            SocketChange::Closed(close) => (EndReason::of(close), Some(*close)),
            // `set_verdict` is never called for a flow that is still connecting, so this connection was established.
            SocketChange::Gone => (EndReason::CloseMissed { was_open: true }, None),
            SocketChange::FirstBytes { payload: request @ Payload::Http1 { .. }, .. } => {
                let older = self.reported.get_mut(index as usize).filter(|flow| flow.is_adopted)?;
                older.first_payload.get_or_insert_with(|| Box::new(request.clone()));
                return None;
            }
            _ => return None,
        };
        self.sockets.remove(&event.socket.cookie);
        let reported = self.remove_reported(index);
        Some(reported.end(event.at, reason, close))
    }

    fn remove_reported(&mut self, index: u32) -> ReportedFlow {
        let reported = self.reported.remove(index as usize);
        if let Some((netns, destination)) = reported.captured {
            self.proxies.entry(netns).or_default().remove_open_destination(destination);
        }
        reported
    }

    /// Moves the open flows together if they fill only a small part of their table, which frees the rest of it.
    pub(super) fn compact_reported(&mut self) {
        if self.reported.len() > self.reported.capacity() / 4 {
            return;
        }
        let Self { reported, sockets, legs, .. } = self;
        reported.compact(|flow, _, index| {
            match flow.root.and_then(|root| legs.get_mut(root.slot as usize)) {
                Some(root) => root.provisional = Some(index as u32),
                None => sockets.insert(flow.cookie, SocketState::Reported(index as u32)),
            }
            true
        });
        self.eviction_cursor = 0;
    }

    /// Evicts one open flow. Without eviction, flows whose close event was lost could stay in the table forever.
    pub(super) fn evict(&mut self) -> Option<EndedFlow> {
        let indexes = (self.eviction_cursor..self.eviction_cursor + self.reported.capacity())
            .map(|i| i % self.reported.capacity().max(1));
        let index = indexes.into_iter().find(|index| self.reported.contains(*index))?;
        self.eviction_cursor = index + 1;
        let reported = self.remove_reported(index as u32);
        if let Some(root) = reported.root {
            self.remove_legs(root, None);
        }
        if reported.root.is_none() || self.has_socket(reported.cookie) {
            self.sockets.insert(reported.cookie, SocketState::Shed);
        }
        Some(reported.end(reported.opened_at, EndReason::Evicted, None))
    }

    /// Removes the legs of a flow. Their open sockets stay in `FlowTable::sockets` as `Detached`, so that a later event
    /// does not start a new flow.
    ///
    /// If the flow is open and has a record, the last argument must be the index of the flow's `ReportedFlow`. The
    /// primary socket then becomes `Reported` instead, so that its close event ends the flow.
    fn remove_legs(&mut self, root: LegKey, reported: Option<u32>) {
        let mut keys: SmallVec<LegKey, 8> = SmallVec::from([root]);
        let mut next = 0;
        while let Some(key) = keys.get(next).copied() {
            next += 1;
            self.stop_expecting(key);
            let Some(_) = self.leg(key) else { continue };
            let leg = self.take_leg(key);
            self.drops.remove_leg(&leg);
            if let Some(client_isn) = leg.syn_isn.filter(|client_isn| self.connecting.get(client_isn) == Some(&key)) {
                self.connecting.remove(&client_isn);
            }
            if leg.client.is_none() || leg.server.is_none() || leg.handshake.is_none() {
                self.half_legs.remove(&leg);
            }
            keys.extend(leg.children.iter().copied());
            self.release_sockets(&leg, root.serial, reported.filter(|_| key == root));
        }
    }

    fn release_sockets(&mut self, leg: &Leg, flow: u64, reported: Option<u32>) {
        let primary = if leg.client.is_some() { Side::Client } else { Side::Server };
        for side in [Side::Client, Side::Server] {
            let Some(socket) = leg.socket(side) else { continue };
            let cookie = socket.socket.cookie;
            match reported {
                _ if socket.has_ended() => drop(self.sockets.remove(&cookie)),
                Some(index) if side == primary => self.sockets.insert(cookie, SocketState::Reported(index)),
                _ => {
                    let (role, is_adopted) = (socket.role, socket.adopted);
                    self.sockets.insert(cookie, SocketState::Detached { role, side, flow, is_adopted });
                }
            }
        }
    }
}

impl EndReason {
    fn of(close: &Close) -> Self {
        let reset = matches!(close.reset, Some(Reset::Received | Reset::Sent)) || close.unread;
        if reset { EndReason::Reset } else { EndReason::Closed }
    }
}

impl LegSocket {
    /// Returns when and why this socket ended, with its final state.
    fn end(&self) -> Option<(Ktime, EndReason, Option<Close>)> {
        let failed = self.failure.map(|failure| (failure.at, EndReason::Failed(failure.error), None));
        let closed = self.closed.map(|closed| (closed.at, EndReason::of(&closed.close), Some(closed.close)));
        let was_open = self.established_at.is_some() || self.adopted;
        failed.or(closed).or(self.gone_at.map(|at| (at, EndReason::CloseMissed { was_open }, None)))
    }
}

impl ReportedFlow {
    fn new(flow: &FlowView<'_>, socket: &LegSocket, verdict: ReportedVerdict, is_captured: bool) -> Self {
        let side = flow.primary_side();
        let is_captured = is_captured && side == Side::Client;
        Self {
            serial: flow.root.key.serial,
            cookie: socket.socket.cookie,
            verdict,
            opened_at: flow.root.established_at().unwrap_or(flow.root.started_at()),
            side,
            role: socket.role,
            is_adopted: socket.adopted,
            first_payload: flow
                .root
                .first_from_client()
                .filter(|_| !socket.has_ended())
                .map(|first| Box::new(first.payload.clone())),
            captured: is_captured.then_some((socket.socket.owner.netns, socket.socket.remote)),
            root: None,
        }
    }

    pub(super) fn view(&self) -> SocketView {
        let Self { serial: flow, verdict, side, role, is_adopted, .. } = *self;
        SocketView { role, side, flow, verdict: Some(verdict), is_primary: true, is_alone: false, is_adopted }
    }

    fn end(&self, at: Ktime, reason: EndReason, close: Option<Close>) -> EndedFlow {
        let (sent, received) = close.map_or((0, 0), |close| (close.sent, close.received));
        let (bytes_sent, bytes_received) = if self.side == Side::Client { (sent, received) } else { (received, sent) };
        EndedFlow {
            serial: self.serial,
            verdict: self.verdict,
            at,
            reason,
            bytes_sent,
            bytes_received,
            duration: at.since(self.opened_at),
        }
    }
}
