//! The memory of the flow table, and what the table sheds to stay within it.
//!
//! The table counts fixed sizes for its entries instead of measuring them, so that the same inputs give the same
//! records on every machine. Open flows can take half of the memory, sockets a quarter, and legs all that is left.

use super::leg::{Leg, LegKey};
use super::reported::EndedFlow;
use super::{FlowChange, FlowTable, SocketState, role};
use crate::socket::{Answer, AnswerError, ShedCounts, ShedEvent, SocketChange, SocketEvent, WaitStage};
use tracer_istio::net::NetNs;

/// A leg with its first payloads, its entries in the indexes, and the failure of its first request.
const LEG_BYTES: u64 = 2048;
/// An open flow with its first payload and its entry in the metrics.
const OPEN_FLOW_BYTES: u64 = 448;
/// An entry of `FlowTable::sockets`, in a table that has just grown.
const SOCKET_BYTES: u64 = 72;
/// The legs of one network namespace can take this many times the memory that remains free. So one pod can fill three
/// quarters of what the other pods leave, and a pod with few legs always finds room.
const SHARE: u64 = 3;

impl FlowTable {
    /// Returns the bytes that the entries of the table count as.
    pub fn count_bytes(&self) -> u64 {
        self.legs.len() as u64 * LEG_BYTES
            + self.reported.len() as u64 * OPEN_FLOW_BYTES
            + self.sockets.len() as u64 * SOCKET_BYTES
    }

    /// Changes [`super::FlowLimits::memory`], and frees the memory that the table no longer uses. Calls `on_evicted` for
    /// each open flow that no longer fits.
    pub fn trim(&mut self, memory: u64, mut on_evicted: impl FnMut(EndedFlow)) {
        self.limits.memory = memory;
        while self.reported.len() > self.max_open_flows()
            && let Some(ended) = self.evict()
        {
            on_evicted(ended);
        }
        self.compact_reported();
        self.legs.shrink_to_fit();
        self.sockets.shrink();
        self.half_legs.shrink();
        self.waiting.shrink();
        self.drops.shrink();
        self.connecting.shrink_to_fit();
        self.proxies.values_mut().for_each(super::ProxyNetns::shrink);
    }

    pub(super) fn max_open_flows(&self) -> usize {
        (self.limits.memory / 2 / OPEN_FLOW_BYTES).max(1) as usize
    }

    /// Returns whether a new socket can get a leg. An accepted socket can also join the leg of its client.
    pub(super) fn has_room_for(&self, event: &SocketEvent) -> bool {
        let free = self.limits.memory.saturating_sub(self.count_bytes());
        let own = || self.legs_by_netns.get(&event.socket.owner.netns).map_or(0, |legs| u64::from(*legs) * LEG_BYTES);
        free > self.limits.memory / 2 || own() < free.saturating_mul(SHARE) || self.find_client_leg(event).is_some()
    }

    /// Forgets the sockets that belong to no leg and stand for no flow, if the table has too many sockets. Most of them
    /// are then long closed, and their close events were lost. The table adopts the others at their next event.
    pub(super) fn limit_sockets(&mut self) {
        let essential = 2 * self.legs.len() + self.reported.len();
        if self.sockets.len() as u64 * SOCKET_BYTES > self.limits.memory / 4 && self.sockets.len() > essential * 5 / 4 {
            self.sockets.retain(|state| matches!(state, SocketState::Leg(..) | SocketState::Reported(_)));
        }
    }

    /// Counts an event of a socket for which the table has no room. `is_new` is set for the socket's first event.
    pub(super) fn shed(&mut self, event: &SocketEvent, is_new: bool) -> Option<FlowChange> {
        let SocketEvent { at, socket, change } = event;
        let mut counts = ShedCounts::default();
        match change {
            SocketChange::Connected { .. } => counts.connects = 1,
            SocketChange::Accepted { .. } => counts.accepts = 1,
            SocketChange::ConnectFailed { .. } => counts.failed_connects = 1,
            SocketChange::StatusUnknown
            | SocketChange::Answered(Answer { error: Some(AnswerError::UnreadReply(_)), .. }) => counts.unread = 1,
            SocketChange::Answered(answer) => counts.error_answers = answer.error.is_some().into(),
            SocketChange::SynRetransmitted { .. } | SocketChange::Stalled(_) => counts.other_failures = 1,
            SocketChange::Waited(wait) => counts.other_failures = (wait.stage != WaitStage::Answered).into(),
            SocketChange::Closed(close) => {
                let is_cut = close.dialogue.is_some_and(|own| own.open_requests > 0 || own.unfinished.is_some());
                counts.other_failures = (is_cut || close.reset.is_some() || close.unread || close.timed_out).into();
            }
            SocketChange::FirstBytes { .. }
            | SocketChange::Unrecognized { .. }
            | SocketChange::Found(_)
            | SocketChange::Listening
            | SocketChange::Gone => {}
        }
        if super::is_end(change) {
            self.sockets.remove(&socket.cookie);
        } else if is_new {
            self.sockets.insert(socket.cookie, SocketState::Shed);
        }
        let (netns, cgroup, ip) = (socket.owner.netns, socket.owner.cgroup, role::pod_ip(socket));
        let event =
            ShedEvent { at: *at, netns, cgroup, ip, counts, casts_doubt: is_new, hides_peers: counts.failures() > 0 };
        (is_new || !counts.is_empty()).then_some(FlowChange::Shed(event))
    }

    pub(super) fn count_leg(&mut self, netns: NetNs) {
        *self.legs_by_netns.entry(netns).or_default() += 1;
    }

    /// Removes a leg from `legs`.
    pub(super) fn take_leg(&mut self, key: LegKey) -> Box<Leg> {
        let leg = self.legs.remove(key.slot as usize);
        match self.legs_by_netns.get_mut(&leg.netns) {
            Some(legs @ 2..) => *legs -= 1,
            _ => drop(self.legs_by_netns.remove(&leg.netns)),
        }
        leg
    }
}
