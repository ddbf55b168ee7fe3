//! Reads the counts of what the probes left out for containers past their budget (`docs/kernel.md#budgets`).

use std::collections::HashMap as StdHashMap;
use std::time::Duration;

use aya::Pod;
use aya::maps::{Array, HashMap, MapData, MapError};
use tracer_common::budget::{Budget, OwnerKey, SAVED_SECONDS, shed};
use tracer_engine::socket::{ShedCounts, ShedEvent};
use tracer_istio::net::{CgroupId, Ktime, NetNs};

use super::scope::parse_address;

#[repr(transparent)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct BudgetKey(OwnerKey);

#[repr(transparent)]
#[derive(Clone, Copy)]
pub(super) struct BudgetValue(Budget);

// SAFETY: both consist of integers without implicit padding (`tracer_common` asserts their sizes).
unsafe impl Pod for BudgetKey {}
// SAFETY: as above.
unsafe impl Pod for BudgetValue {}

pub(super) type BudgetMap = HashMap<MapData, BudgetKey, BudgetValue>;

/// The budget of a container that has used none for this long is removed. By then it has saved up as much as a new one.
const IDLE: Duration = Duration::from_mins(1);

/// The kernel can skip the close of an untracked socket. So a container's untracked sockets count as closed once none has had a
/// packet for this long. It is the idle timeout of Envoy.
const UNTRACKED_LIFETIME: Duration = Duration::from_hours(1);

/// From which lag on a container gets how many connections a second, and as many failures.
const LAG_LIMITS: [(Duration, u32); 2] = [(Duration::from_secs(10), 10), (Duration::from_secs(2), 50)];

/// Lowers the budgets while the daemon is behind the kernel.
pub struct LagLimit {
    map: Array<MapData, u32>,
    current: u32,
}

impl LagLimit {
    pub(super) fn new(map: Array<MapData, u32>) -> Self {
        Self { map, current: 0 }
    }

    /// `lag` is the age of the events that the daemon handles now.
    pub fn set_lag(&mut self, lag: Duration) -> Result<(), MapError> {
        let limit = LAG_LIMITS.iter().find(|(from, _)| lag >= *from).map_or(0, |(_, limit)| *limit);
        if limit == std::mem::replace(&mut self.current, limit) { Ok(()) } else { self.map.set(0, &limit, 0) }
    }
}

impl std::fmt::Debug for LagLimit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LagLimit").field("current", &self.current).finish_non_exhaustive()
    }
}

pub(super) struct BudgetReader {
    map: BudgetMap,
    /// The counts that were reported so far.
    reported: StdHashMap<BudgetKey, [u64; shed::COUNT]>,
    /// The containers with untracked sockets, and the time at which one of these last had a packet.
    untracked: StdHashMap<BudgetKey, Ktime>,
    /// The probes' counter `SHED` at the last reading, and the time of this reading.
    last: (u64, Ktime),
}

impl BudgetReader {
    pub(super) fn new(map: BudgetMap) -> Self {
        Self { map, reported: StdHashMap::new(), untracked: StdHashMap::new(), last: (0, Ktime(0)) }
    }

    /// Returns the new counts. `changes` is the probes' counter `SHED`. While it stays the same, this reads the map only
    /// once in `IDLE`.
    pub(super) fn take_events(&mut self, at: Ktime, changes: u64) -> Vec<ShedEvent> {
        if changes == self.last.0 && at.since(self.last.1) < IDLE && self.untracked.is_empty() {
            return Vec::new();
        }
        self.last = (changes, at);
        let second = Duration::from_nanos(at.0).as_secs() + u64::from(SAVED_SECONDS);
        let (mut events, mut idle) = (Vec::new(), Vec::new());
        // Only this reader removes entries, so none can vanish during the loop.
        for (key, BudgetValue(budget)) in self.map.iter().flatten() {
            let before = self.reported.insert(key, budget.counts).unwrap_or_default();
            let new = |index: usize| budget.counts[index].saturating_sub(before[index]);
            let used_at = self.untracked.remove(&key).filter(|used_at| at.since(*used_at) < UNTRACKED_LIFETIME);
            let used_at = if new(shed::UNTRACKED) > 0 { Some(at) } else { used_at };
            let open = u64::try_from(budget.untracked.cast_signed()).unwrap_or(0);
            self.untracked.extend(used_at.filter(|_| open > 0).map(|used_at| (key, used_at)));
            let counts = ShedCounts {
                connects: new(shed::CONNECTS),
                accepts: new(shed::ACCEPTS),
                failed_connects: new(shed::FAILED_CONNECTS),
                error_answers: new(shed::ERROR_ANSWERS),
                other_failures: new(shed::OTHER_FAILURES),
                unread: new(shed::UNREAD),
                untracked: used_at.map_or(0, |_| open.max(1)),
            };
            if budget.counts != before || used_at.is_some() {
                let (netns, cgroup, ip) = (NetNs(key.0.netns), CgroupId(key.0.cgroup), parse_address(budget.address));
                let hides_peers = new(shed::HIDDEN) > 0;
                events.push(ShedEvent { at, netns, cgroup, ip, counts, casts_doubt: false, hides_peers });
            } else if second > u64::from(budget.second) + IDLE.as_secs() {
                idle.push(key);
            }
        }
        for key in idle {
            if self.map.remove(&key).is_ok() {
                self.reported.remove(&key);
            }
        }
        events
    }
}

impl std::fmt::Debug for BudgetReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BudgetReader").field("owners", &self.reported.len()).finish_non_exhaustive()
    }
}
