//! Divides the container's memory limit between the probes, the flows and the rest of the daemon, and decides when the
//! daemon returns memory to the kernel.

use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_system::process;

/// The limit of the manifests. It also applies to a daemon without a limit.
pub(crate) const DEFAULT_LIMIT: u64 = 512 << 20;
/// The smallest limit that holds the daemon's start and the probes' fixed maps.
pub(crate) const MIN_LIMIT: u64 = 64 << 20;

/// The probes' maps that do not depend on `ProbeConfig::max_sockets`, such as the ring buffer.
const FIXED_MAPS: u64 = 16 << 20;
const BYTES_PER_SOCKET: u64 = 350;
const MIN_SOCKETS: u64 = 8192;
/// The kernel allocates the buckets of a hash map at once, so a larger map would take much memory on an idle node.
const MAX_SOCKETS: u64 = 1 << 20;

/// The memory for flows changes in steps of this part of the limit, and is at least one step.
const STEPS: u64 = 32;
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest time between two trims, unless the daemon is short of memory.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
/// A smaller growth of the process is not worth a trim.
const NOTABLE_GROWTH: u64 = 4 << 20;
/// The same for the flows that have ended.
const NOTABLE_FLOWS: u64 = 1 << 20;

/// The division of a memory limit. The probes' maps get a quarter, and the flows up to a half.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryPlan {
    pub limit: u64,
}

/// Watches the daemon's memory. The facts and the sinks take what they need, and the flows get what is left.
#[derive(Debug)]
pub(crate) struct MemoryGovernor {
    plan: MemoryPlan,
    flow_memory: u64,
    checked: Ktime,
    trimmed: Ktime,
    /// The smallest size of the process since the last trim.
    least_used: u64,
    /// The largest size of the flows since the last trim.
    most_flows: u64,
}

impl MemoryPlan {
    pub(crate) fn max_sockets(self) -> u32 {
        ((self.limit / 4).saturating_sub(FIXED_MAPS) / BYTES_PER_SOCKET).clamp(MIN_SOCKETS, MAX_SOCKETS) as u32
    }

    pub(crate) fn max_flow_memory(self) -> u64 {
        self.limit / 2
    }

    /// Returns the anonymous memory of the process, and what the probes' maps take beyond their quarter. The maps are
    /// measured only while the process is large, because that takes a hundred system calls.
    pub(crate) fn read_used(self) -> Option<u64> {
        let own = process::read_rss_anon()?;
        let maps = if own > self.max_process_memory() / 2 { process::read_map_bytes() } else { 0 };
        Some(own + maps.saturating_sub(self.limit / 4))
    }

    /// Returns the anonymous memory that the process may use. The last eighth of the limit is for its program, its page
    /// tables, and the growth between two checks.
    fn max_process_memory(self) -> u64 {
        self.limit / 8 * 5
    }
}

impl MemoryGovernor {
    pub(crate) fn new(plan: MemoryPlan) -> Self {
        let (checked, trimmed) = Default::default();
        Self { plan, flow_memory: plan.max_flow_memory(), checked, trimmed, least_used: u64::MAX, most_flows: 0 }
    }

    pub(crate) fn flow_memory(&self) -> u64 {
        self.flow_memory
    }

    /// Returns whether the daemon must trim its memory now, with [`Self::flow_memory`] for the flows. `flows` is the size
    /// of the flows, and `read_used` is normally [`MemoryPlan::read_used`].
    pub(crate) fn is_trim_due(
        &mut self,
        now: Ktime,
        flows: u64,
        read_used: impl FnOnce(MemoryPlan) -> Option<u64>,
    ) -> bool {
        self.most_flows = self.most_flows.max(flows);
        if now.since(self.checked) < CHECK_INTERVAL {
            return false;
        }
        self.checked = now;
        let used = read_used(self.plan).unwrap_or(flows);
        self.least_used = self.least_used.min(used);
        let step = (self.plan.limit / STEPS).max(1);
        let left = (self.plan.max_process_memory() + flows).saturating_sub(used);
        let wanted = (left / step * step).min(self.plan.max_flow_memory()).max(step);
        let has_changed = wanted != self.flow_memory
            || used >= self.least_used + NOTABLE_GROWTH
            || flows <= self.most_flows / 2 && self.most_flows >= NOTABLE_FLOWS;
        let is_due = wanted < self.flow_memory || has_changed && now.since(self.trimmed) >= TRIM_INTERVAL;
        if is_due {
            (self.flow_memory, self.trimmed, self.least_used, self.most_flows) = (wanted, now, u64::MAX, flows);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the memory for flows after each check that trims. A check is its second, the flows and the process in MiB.
    fn run(checks: &[(u64, u64, u64)]) -> Vec<Option<u64>> {
        let mut governor = MemoryGovernor::new(MemoryPlan { limit: DEFAULT_LIMIT });
        let check = |&(second, flows, used): &(u64, u64, u64)| {
            let now = Ktime(0) + Duration::from_secs(100 + second);
            governor.is_trim_due(now, flows * MIB, |_| Some(used * MIB)).then(|| governor.flow_memory() / MIB)
        };
        checks.iter().map(check).collect()
    }

    #[test]
    fn no_part_is_larger_than_the_limit_can_hold() {
        assert!(MemoryPlan { limit: DEFAULT_LIMIT }.max_sockets() >= 320_000);
        for limit in [MIN_LIMIT, 100 * MIB, DEFAULT_LIMIT, 64 << 30] {
            let plan = MemoryPlan { limit };
            let maps = FIXED_MAPS + u64::from(plan.max_sockets()) * BYTES_PER_SOCKET;
            assert!(maps + plan.max_process_memory() < limit, "{limit}");
            assert!(plan.max_flow_memory() < plan.max_process_memory(), "{limit}");
        }
    }

    #[test]
    fn a_quiet_daemon_never_trims() {
        assert_eq!(run(&[(0, 0, 5), (10, 0, 6), (1000, 0, 5)]), [None; 3]);
    }

    #[test]
    fn trims_after_a_flood_until_its_flows_are_gone() {
        let trims = run(&[(0, 0, 5), (1, 60, 80), (2, 20, 80), (6, 8, 80), (11, 0, 30), (16, 0, 10)]);
        assert_eq!(trims, [None, Some(256), None, Some(240), Some(256), None]);
    }

    #[test]
    fn large_facts_take_memory_from_the_flows_at_once_and_return_it_later() {
        let trims = run(&[(0, 100, 300), (1, 100, 340), (2, 80, 500), (3, 16, 40), (8, 16, 40)]);
        assert_eq!(trims, [Some(112), Some(80), Some(16), None, Some(256)]);
    }
}
