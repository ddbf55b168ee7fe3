//! Collects equal signs for a second, so that a flood of failures costs one judgement and one record per second.

use super::hanging::HangingSockets;
use super::sign::{Sighting, Sign, Vantage};
use crate::socket::{AnswerError, Close, FinSender, Payload, Reset, SocketEvent, Stall};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_istio::net::{Cookie, Endpoint, Ktime, Name, NetNs};

/// What the failures of a group have in common.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct GroupKey {
    sign: Sign,
    vantage: Vantage,
    client: IpAddr,
    server: Endpoint,
    host: Option<Name>,
}

#[derive(Debug)]
pub(crate) struct Group {
    /// The first of the failures, with the count of all.
    pub(super) seen: Sighting,
    pub(super) first_payload: Option<Payload>,
    /// When the group began to collect.
    pub(super) began: Ktime,
    /// The time of the last failure.
    pub(super) last: Ktime,
    /// The number of failures that differ from the first, but found no room for a group of their own.
    pub(super) others: u64,
}

/// The signs that share their room. A sign without room joins another group, and gets its judgement. Healthy traffic
/// causes gaps and doubtful signs, so a failure must never join these.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum SignKind {
    Gap,
    Doubtful,
    /// A doubtful reply. It ends as a failure or a gap, whereas a doubtful close may get no record.
    UnreadReply,
    Failure,
}

/// A group's due time, and a serial number.
type GroupId = (Ktime, u64);

#[derive(Debug, Default)]
pub(super) struct GroupTable {
    groups: BTreeMap<GroupId, Group>,
    /// The groups that still collect.
    collecting: HashMap<GroupKey, GroupId>,
    /// The number of collecting groups of each network namespace and kind, and the newest of them.
    by_netns: FxHashMap<(NetNs, SignKind), (usize, GroupId)>,
    /// The number of groups of each `SignKind`.
    sizes: [usize; 4],
    /// The sockets whose stall is in a group, with the start of the stall and the latest news of it.
    hanging: HangingSockets<(Ktime, Stall)>,
    /// The groups whose first failure is a stall, by the socket of that failure.
    stalled: BTreeSet<(Cookie, GroupId)>,
    serial: u64,
}

const WINDOW: Duration = Duration::from_secs(1);
/// The largest number of groups that one network namespace can begin in a second. Other pods keep their own share.
const MAX_GROUPS_PER_NETNS: usize = 64;
/// The same for gaps. One scan of the probes reports all long waits at once, and each pair needs its own record.
const MAX_GAPS_PER_NETNS: usize = 1024;
/// A gateway has any number of clients and hosts. Beyond its share, it can begin groups that leave out the client, and
/// then groups that also leave out the host, up to these totals.
const MAX_GROUPS_WITHOUT_CLIENT: usize = 96;
const MAX_GROUPS_WITHOUT_HOST: usize = 128;
/// While the table has this many groups of a kind, a network namespace can begin only `FEW_GROUPS` in a second.
const MANY_GROUPS: usize = 8192;
const FEW_GROUPS: usize = 4;
const ANY_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

impl SignKind {
    fn of(seen: &Sighting) -> Self {
        match seen.sign {
            Sign::Unknown(_) => Self::Gap,
            Sign::Answer(AnswerError::UnreadReply(_)) if seen.is_doubtful() => Self::UnreadReply,
            _ if seen.is_doubtful() => Self::Doubtful,
            _ => Self::Failure,
        }
    }
}

impl GroupKey {
    pub(super) fn of(seen: &Sighting) -> Self {
        Self {
            sign: seen.sign,
            vantage: seen.vantage,
            client: seen.client.ip,
            server: seen.server,
            host: seen.host.clone(),
        }
    }

    pub(super) fn of_any_client(seen: &Sighting) -> Self {
        Self { client: ANY_CLIENT, ..Self::of(seen) }
    }
}

impl GroupTable {
    pub(super) fn add(&mut self, mut seen: Sighting, first_payload: impl FnOnce() -> Option<Payload>) {
        if let Some(stall) = seen.stall {
            self.hanging.insert(seen.socket.owner.netns, seen.socket.cookie, (seen.at, stall));
        }
        let kind = SignKind::of(&seen);
        let share = (seen.socket.owner.netns, kind);
        let (begun, newest) = self.by_netns.get(&share).copied().unwrap_or_default();
        let lacks_room = |seen: &Sighting, limit| begun >= limit && !self.collecting.contains_key(&GroupKey::of(seen));
        let (mut limit, mut has_host) = (MAX_GROUPS_PER_NETNS, true);
        if seen.is_at_gateway && lacks_room(&seen, limit) {
            (seen.client, limit) = (Endpoint::new(ANY_CLIENT, 0), MAX_GROUPS_WITHOUT_CLIENT);
            if lacks_room(&seen, limit) {
                (seen.host, has_host, limit) = (None, false, MAX_GROUPS_WITHOUT_HOST);
            }
        }
        if kind == SignKind::Gap {
            limit = MAX_GAPS_PER_NETNS;
        }
        let limit = if self.sizes[kind as usize] < MANY_GROUPS { limit } else { FEW_GROUPS };
        let key = GroupKey::of(&seen);
        let own = self.collecting.get(&key).copied();
        let full = || (begun >= limit).then_some(newest);
        if let Some(id) = own.or_else(full)
            && let Some(group) = self.groups.get_mut(&id)
        {
            group.seen.count += seen.count;
            if own.is_some() {
                group.last = group.last.max(seen.at);
            } else {
                group.others += seen.count;
            }
            return;
        }
        self.serial += 1;
        let id = (seen.noticed + WINDOW, self.serial);
        let (count, newest) = self.by_netns.entry(share).or_default();
        (*count, *newest) = (*count + 1, id);
        self.collecting.insert(key, id);
        let (began, last) = (seen.noticed, seen.at);
        self.insert(id, Group { seen, first_payload: first_payload().filter(|_| has_host), began, last, others: 0 });
    }

    fn insert(&mut self, id: GroupId, group: Group) {
        if group.seen.stall.is_some() {
            self.stalled.insert((group.seen.socket.cookie, id));
        }
        self.sizes[SignKind::of(&group.seen) as usize] += 1;
        self.groups.insert(id, group);
    }

    pub(super) fn shrink(&mut self) {
        self.hanging.shrink_to_fit();
        self.collecting.shrink_to_fit();
    }

    /// Notes a further retransmission. Returns whether the stall is already in a group.
    pub(super) fn update_stall(&mut self, event: &SocketEvent, stall: Stall) -> bool {
        let since = event.at.before(stall.lasted.into());
        let known = self.hanging.get_mut(event.socket.cookie).filter(|(known, _)| since.since(*known) < WINDOW);
        known.map(|(_, latest)| *latest = stall).is_some()
    }

    pub(super) fn is_stalled(&self, cookie: Cookie) -> bool {
        self.hanging.get(cookie).is_some()
    }

    /// Notes the end of a socket. Returns whether the end belongs to a stall that is already in a group.
    pub(super) fn end_stall(&mut self, event: &SocketEvent, close: Option<&Close>) -> bool {
        let Some((since, mut stall)) = self.hanging.remove(event.socket.cookie) else { return false };
        let is_by_peer =
            |close: &Close| close.first_fin == Some(FinSender::Peer) || close.reset == Some(Reset::Received);
        stall.heard += u32::from(close.is_some_and(is_by_peer));
        let cookie = event.socket.cookie;
        let own = self.stalled.range((cookie, (since, 0))..).next().filter(|(own, _)| *own == cookie);
        if let Some(group) = own.and_then(|(_, id)| self.groups.get_mut(id)) {
            group.seen.stall = Some(stall);
        }
        // If the connection had payload after the stall began, it had recovered.
        close
            .and_then(|close| close.dialogue)
            .is_none_or(|dialogue| Duration::from(dialogue.quiet) + WINDOW >= event.at.since(since))
    }

    pub(super) fn next_due(&self) -> Option<Ktime> {
        self.groups.first_key_value().map(|((due, _), _)| *due)
    }

    /// Returns the next group that is due at `now`, and the time at which it became due.
    pub(super) fn pop_due(&mut self, now: Ktime) -> Option<(Ktime, Group)> {
        let (id, mut group) = self.groups.first_entry().filter(|entry| entry.key().0 <= now)?.remove_entry();
        self.stalled.remove(&(group.seen.socket.cookie, id));
        let (key, kind) = (GroupKey::of(&group.seen), SignKind::of(&group.seen));
        let share = (group.seen.socket.owner.netns, kind);
        self.sizes[kind as usize] -= 1;
        if self.collecting.get(&key) == Some(&id) {
            self.collecting.remove(&key);
            match self.by_netns.get_mut(&share) {
                Some((count @ 2.., _)) => *count -= 1,
                _ => drop(self.by_netns.remove(&share)),
            }
        }
        if let (Some(stall), Some((_, latest))) = (&mut group.seen.stall, self.hanging.get(group.seen.socket.cookie)) {
            *stall = *latest;
        }
        Some((id.0, group))
    }

    pub(super) fn postpone(&mut self, group: Group, until: Ktime) {
        self.serial += 1;
        self.insert((until, self.serial), group);
    }
}
