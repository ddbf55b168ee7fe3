//! The accepted legs that wait for a proxy's onward leg, and the search for the possible parents among them.
//!
//! A few waiting legs are tested one by one. In a burst, they are filed in groups of legs that the proxy must treat
//! alike, so that one test decides for a whole group. A search returns only the legs that still need a mark, and a leg
//! gets at most three marks. So the cost of a search does not grow with the number of waiting legs.

use super::correlate::{has_client_ip, has_same_client, onward_role, was_answered};
use super::leg::{Leg, LegKey, LegSocket};
use super::role::{self, SocketRole};
use super::{FlowTable, RoutePredictor};
use crate::socket::{Payload, Socket, SocketOwner, Transparency};
use rustc_hash::{FxBuildHasher, FxHashMap};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;
use tracer_istio::net::{Endpoint, Ktime, NetNs};

/// The number of groups and legs that one search can rule out. All further legs count as possible parents, which makes
/// them ambiguous. So a search that ends early never names a wrong parent.
const MAX_MISSES: usize = 64;

/// The lane of the legs that any onward leg can belong to.
const ANY_LANE: u64 = 0;
const ALL_LANES: RangeInclusive<u64> = 0..=u64::MAX;
const FIRST_KEY: LegKey = LegKey { serial: 0, slot: 0 };
const LAST_KEY: LegKey = LegKey { serial: u64::MAX, slot: u32::MAX };

/// The waiting legs of all proxies.
#[derive(Debug, Default)]
pub(super) struct WaitingLegs {
    /// The legs that are new, or have changed since they were filed.
    loose: BTreeSet<(ProxyQueue, LegKey)>,
    /// The filed legs, each with the time of its last change.
    groups: BTreeMap<LegGroup, BTreeSet<(Ktime, LegKey)>>,
    places: FxHashMap<LegKey, (LegGroup, Ktime)>,
}

/// One direction of one proxy: its captured legs, or its inbound legs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ProxyQueue {
    netns: NetNs,
    is_inbound: bool,
}

/// What the legs of a group have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct LegGroup {
    queue: ProxyQueue,
    mark: LegMark,
    /// A hash of the only destination or the only client that an onward leg can have, or `ANY_LANE`.
    lane: u64,
    /// A hash of everything apart from times that `FlowTable::may_be_parent` reads.
    kind: u64,
    /// An upper bound for the nanoseconds from the accept of a leg to its last change.
    span: u64,
}

/// The strongest doubt that searches have cast on a leg. Each mark includes the effect of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LegMark {
    Clear,
    Unexplained,
    Ambiguous,
    MayHaveFailed,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(super) struct PossibleParents {
    /// The possible parents. Those that already have the search's mark may be missing.
    pub(super) legs: SmallVec<LegKey, 4>,
    /// Whether one of the possible parents is ambiguous, or was not tested.
    pub(super) is_doubtful: bool,
    /// Whether the search ended early, so that there may in truth be no possible parent.
    pub(super) is_guess: bool,
}

impl ProxyQueue {
    /// Returns the queue with the possible parents of a client socket with this role.
    pub(super) fn new(netns: NetNs, onward_role: SocketRole) -> Self {
        Self { netns, is_inbound: onward_role == SocketRole::Local }
    }

    /// Returns the queue in which an accepted leg waits.
    pub(super) fn of_accepted(leg: &Leg) -> Option<Self> {
        let server = leg.server.as_ref()?;
        Some(Self::new(server.socket.owner.netns, onward_role(server)?))
    }
}

impl LegMark {
    const ALL: [Self; 4] = [Self::Clear, Self::Unexplained, Self::Ambiguous, Self::MayHaveFailed];

    fn of(leg: &Leg) -> Self {
        match leg {
            Leg { may_have_failed: true, .. } => Self::MayHaveFailed,
            Leg { ambiguous: true, .. } => Self::Ambiguous,
            Leg { unexplained: true, .. } => Self::Unexplained,
            _ => Self::Clear,
        }
    }
}

impl PossibleParents {
    fn is_ambiguous(&self) -> bool {
        self.is_doubtful || self.legs.len() > 1
    }
}

impl WaitingLegs {
    pub(super) fn insert(&mut self, queue: ProxyQueue, key: LegKey) {
        self.unfile(key);
        self.loose.insert((queue, key));
    }

    pub(super) fn remove(&mut self, queue: ProxyQueue, key: LegKey) {
        if self.unfile(key).is_none() {
            self.loose.remove(&(queue, key));
        }
    }

    /// Takes a leg out of its group. Call this whenever a leg changes.
    pub(super) fn note_change(&mut self, key: LegKey) {
        if let Some(queue) = self.unfile(key) {
            self.loose.insert((queue, key));
        }
    }

    /// Removes the legs of a proxy that has ended.
    pub(super) fn remove_proxy(&mut self, netns: NetNs) {
        for queue in [false, true].map(|is_inbound| ProxyQueue { netns, is_inbound }) {
            let groups = LegMark::ALL.into_iter().flat_map(|mark| self.find_groups(queue, mark, &ALL_LANES));
            let filed = groups.flat_map(|(_, legs)| legs).map(|(_, key)| *key);
            let keys: Vec<LegKey> = filed.chain(self.list_loose(queue)).collect();
            for key in keys {
                self.remove(queue, key);
            }
        }
    }

    pub(super) fn shrink(&mut self) {
        self.places.shrink_to_fit();
    }

    fn list_loose(&self, queue: ProxyQueue) -> impl Iterator<Item = LegKey> {
        self.loose.range((queue, FIRST_KEY)..=(queue, LAST_KEY)).map(|(_, key)| *key)
    }

    fn find_groups<'a>(
        &'a self,
        queue: ProxyQueue,
        mark: LegMark,
        lanes: &RangeInclusive<u64>,
    ) -> impl Iterator<Item = (&'a LegGroup, &'a BTreeSet<(Ktime, LegKey)>)> + use<'a> {
        let bound = |lane: &u64, rest| LegGroup { queue, mark, lane: *lane, kind: rest, span: rest };
        self.groups.range(bound(lanes.start(), 0)..=bound(lanes.end(), u64::MAX))
    }

    fn file(&mut self, key: LegKey, group: LegGroup, changed_at: Ktime) {
        self.groups.entry(group).or_default().insert((changed_at, key));
        self.places.insert(key, (group, changed_at));
    }

    /// Returns the queue of the leg, if it was filed.
    fn unfile(&mut self, key: LegKey) -> Option<ProxyQueue> {
        if self.places.is_empty() {
            return None;
        }
        let (group, changed_at) = self.places.remove(&key)?;
        let legs = self.groups.get_mut(&group)?;
        legs.remove(&(changed_at, key));
        if legs.is_empty() {
            self.groups.remove(&group);
        }
        Some(group.queue)
    }
}

impl FlowTable {
    /// Files the loose legs of a queue, if they are too many to test one by one.
    pub(super) fn file_waiting(&mut self, queue: ProxyQueue, predictor: &mut impl RoutePredictor) {
        if self.waiting.list_loose(queue).nth(self.limits.max_loose_legs).is_none() {
            return;
        }
        for key in self.waiting.list_loose(queue).collect::<Vec<_>>() {
            self.waiting.loose.remove(&(queue, key));
            if let Some((group, changed_at)) = self.choose_group(queue, key, predictor) {
                self.waiting.file(key, group, changed_at);
            }
        }
    }

    /// Returns the legs for which the proxy may have opened `onward`, the client socket of the leg `child`. If the
    /// result is ambiguous, the caller must give these legs the `mark`.
    pub(super) fn find_possible_parents(
        &self,
        (child, onward): (LegKey, &LegSocket),
        mark: LegMark,
        predictor: &mut impl RoutePredictor,
    ) -> PossibleParents {
        let (queue, syn_at) = (ProxyQueue::new(onward.socket.owner.netns, onward.role), onward.started_at);
        let mut fits = |parent: LegKey| self.may_be_parent(parent, child, predictor);
        let legs: SmallVec<_, _> = self.waiting.list_loose(queue).filter(|parent| fits(*parent)).collect();
        let is_doubtful = legs.iter().any(|parent| self.leg(*parent).is_some_and(|leg| leg.ambiguous));
        let mut found = PossibleParents { legs, is_doubtful, is_guess: false };
        if self.waiting.groups.is_empty() {
            return found;
        }
        let (lanes, mut misses) = (list_lanes(onward), 0);
        let groups = LegMark::ALL
            .iter()
            .flat_map(|own| lanes.iter().flat_map(|lane| self.waiting.find_groups(queue, *own, lane)));
        for (group, legs) in groups {
            // A leg that has the mark matters only until the result is known to be ambiguous.
            let (is_marked, is_ambiguous) = (group.mark >= mark, group.mark >= LegMark::Ambiguous);
            let add =
                |found: &mut PossibleParents, keys: &mut dyn Iterator<Item = &(Ktime, LegKey)>, is_tested: bool| {
                    found.is_doubtful |= is_ambiguous || !is_tested;
                    found.is_guess |= !is_tested;
                    if !is_marked {
                        found.legs.extend(keys.map(|(_, key)| *key));
                    }
                };
            if is_marked && found.is_ambiguous() {
                break;
            }
            misses += 1;
            if misses > MAX_MISSES {
                add(&mut found, &mut legs.iter(), false);
                continue;
            }
            // The legs that have not changed since the SYN are alike, unless their clients matter and may differ.
            let are_alike = !(queue.is_inbound && has_client_ip(&onward.socket) && group.lane == ANY_LANE);
            let alike_until = (if are_alike { syn_at } else { Ktime(0) }, LAST_KEY);
            if legs.range(..=alike_until).next_back().is_some_and(|(_, key)| fits(*key)) {
                add(&mut found, &mut legs.range(..=alike_until), true);
            }
            // A leg that changed more than `span` after the SYN was also accepted after it.
            for entry in legs.range(alike_until..=(Ktime(syn_at.0.saturating_add(group.span)), LAST_KEY)) {
                if is_marked && found.is_ambiguous() {
                    break;
                }
                if misses > MAX_MISSES || fits(entry.1) {
                    add(&mut found, &mut std::iter::once(entry), misses <= MAX_MISSES);
                } else {
                    misses += 1;
                }
            }
        }
        found
    }

    /// Returns the legs that `onward` leaves unexplained, because it has no possible parent. Those that already have a
    /// mark may be missing.
    pub(super) fn find_unexplained(&self, onward: &LegSocket) -> SmallVec<LegKey, 4> {
        let queue = ProxyQueue::new(onward.socket.owner.netns, onward.role);
        let may_fit = |key: &LegKey| {
            self.leg(*key)
                .is_some_and(|leg| has_same_client(leg, &onward.socket) && leg.started_at() <= onward.started_at)
        };
        let lanes = if queue.is_inbound { list_lanes(onward) } else { [ALL_LANES].into() };
        let groups = lanes.iter().flat_map(|lane| self.waiting.find_groups(queue, LegMark::Clear, lane));
        let mut misses = 0;
        let filed = groups.flat_map(|(_, legs)| legs).map(|(_, key)| *key).filter(|key| {
            let is_taken = misses >= MAX_MISSES || may_fit(key);
            misses += usize::from(!is_taken);
            is_taken
        });
        self.waiting.list_loose(queue).filter(may_fit).chain(filed).collect()
    }

    /// A mark shortens the wait for an onward leg, so the leg's flow is classified again by `deadline`.
    pub(super) fn mark_leg(&mut self, key: LegKey, mark: LegMark, deadline: Ktime) {
        let Some(leg) = self.leg_mut(key) else { return };
        leg.unexplained |= mark == LegMark::Unexplained;
        leg.ambiguous |= mark >= LegMark::Ambiguous;
        leg.may_have_failed |= mark == LegMark::MayHaveFailed;
        self.waiting.note_change(key);
        self.schedule(key, deadline);
    }

    /// Returns the group of a waiting leg, and the time of its last change.
    fn choose_group(
        &self,
        queue: ProxyQueue,
        key: LegKey,
        predictor: &mut impl RoutePredictor,
    ) -> Option<(LegGroup, Ktime)> {
        let (leg, flow) = (self.leg(key)?, self.view(self.root_of(key))?);
        let server = leg.server.as_ref()?;
        let answered_at = leg.first_from_server().filter(|first| was_answered(leg, first.at)).map(|first| first.at);
        // A leg can still be the parent of a SYN from the moment of its close.
        let closed_at = leg.closed_at().map(|closed| Ktime(closed.0.saturating_add(1)));
        let over_at = answered_at.into_iter().chain(closed_at).min();
        let sent_at = if queue.is_inbound { leg } else { flow.root }.first_from_client().map(|first| first.at);
        let changed_at = over_at.or(sent_at).unwrap_or_default().max(server.started_at);
        let lane = if queue.is_inbound {
            let keeps_client_ip =
                role::has_ztunnel_mark(&server.socket) || server.socket.owner.transparency != Transparency::Off;
            keeps_client_ip.then(|| hash_lane(Endpoint::new(server.socket.remote.ip, 0)))
        } else {
            over_at.is_none().then(|| predictor.find_sole_destination(&flow)).flatten().map(hash_lane)
        };
        let kind = if over_at.is_some() { 0 } else { self.hash_kind(queue, leg, flow.root) };
        let bits = (changed_at.0 - server.started_at.0).bit_width();
        let span = 1_u64.checked_shl(bits.max(20).next_multiple_of(4)).unwrap_or(u64::MAX);
        Some((LegGroup { queue, mark: LegMark::of(leg), lane: lane.unwrap_or(ANY_LANE), kind, span }, changed_at))
    }

    /// Returns a hash of what decides whether an open and unanswered leg can be the parent of an onward leg.
    fn hash_kind(&self, queue: ProxyQueue, leg: &Leg, root: &Leg) -> u64 {
        let mut hasher = DefaultHasher::new();
        for earlier in leg.children.iter().filter_map(|child| self.leg(*child)) {
            (earlier.is_open(), earlier.client.as_ref().map(|client| client.socket.owner.tid)).hash(&mut hasher);
        }
        leg.client.as_ref().map(|client| client.socket.remote).hash(&mut hasher);
        let payload = if queue.is_inbound { leg } else { root }.first_from_client().map(|first| &first.payload);
        // Behind mesh TLS, a proxy may connect to the application for any client (`RoutePredictor::forwards_to_app`).
        if queue.is_inbound && matches!(payload, Some(Payload::ClientHello(hello)) if hello.is_mesh()) {
            return hasher.finish();
        }
        payload.map(std::mem::discriminant).hash(&mut hasher);
        match payload {
            Some(Payload::Http1 { host } | Payload::Http2 { authority: host }) => host.hash(&mut hasher),
            Some(Payload::ClientHello(hello)) => (&hello.sni, &hello.alpn, hello.complete).hash(&mut hasher),
            _ => {}
        }
        if let Some(LegSocket { socket: Socket { local, remote, owner, .. }, role, lookalike, .. }) = &root.client {
            let SocketOwner { uid, mark, cgroup, has_proxy_group, .. } = owner;
            (local.ip, remote, uid, mark, cgroup, has_proxy_group, *role as u8, lookalike.is_some()).hash(&mut hasher);
        }
        root.server.as_ref().map(|server| (server.socket.local, server.socket.remote.ip)).hash(&mut hasher);
        hasher.finish()
    }
}

/// Returns the lanes with the possible parents of this socket.
fn list_lanes(onward: &LegSocket) -> SmallVec<RangeInclusive<u64>, 3> {
    let Socket { local, remote, .. } = onward.socket;
    let lane = |endpoint| hash_lane(endpoint)..=hash_lane(endpoint);
    match onward.role {
        SocketRole::Local if has_client_ip(&onward.socket) => {
            [ANY_LANE..=ANY_LANE, lane(Endpoint::new(local.ip, 0))].into()
        }
        SocketRole::Local => [ALL_LANES].into(),
        _ => [ANY_LANE..=ANY_LANE, lane(remote), lane(Endpoint::new(remote.ip, 0))].into(),
    }
}

/// Returns the lane for an address. The port 0 stands for all ports. If two addresses collide, a search merely tests
/// the groups of both.
fn hash_lane(endpoint: Endpoint) -> u64 {
    FxBuildHasher.hash_one(endpoint) | 1
}
