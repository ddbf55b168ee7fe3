//! The network namespaces in which the probes have left out sockets (`docs/load.md`).
//!
//! A flow with a socket in such a namespace can lack any other socket or leg, so their absence proves nothing. The
//! sockets that it has are whole, unlike after a loss of events.

use super::{FlowTable, FlowView};
use crate::socket::SHED_MARKER_PERIOD;
use rustc_hash::FxHashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::net::{Ktime, NetNs};

/// The largest number of entries in each map. A node has far fewer pods.
const MAX_ENTRIES: usize = 4096;
/// How long a connection that was left out is assumed to stay open. Envoy closes an idle one after an hour.
const LIFETIME: Duration = Duration::from_hours(1);

/// The times until which new sockets may be missing.
#[derive(Debug, Default)]
pub(super) struct ShedNamespaces {
    by_netns: FxHashMap<NetNs, Ktime>,
    /// The same times, by the addresses of the pods.
    by_address: FxHashMap<IpAddr, Ktime>,
}

impl ShedNamespaces {
    /// Returns whether a socket that opened in this namespace at `since` or later may be missing.
    pub(super) fn has_shed_since(&self, netns: NetNs, since: Ktime) -> bool {
        self.by_netns.get(&netns).is_some_and(|until| since <= *until)
    }
}

fn extend<K: Eq + Hash + Copy>(times: &mut FxHashMap<K, Ktime>, key: K, until: Ktime) {
    if times.len() >= MAX_ENTRIES && !times.contains_key(&key) {
        let oldest = times.iter().min_by_key(|(_, until)| **until).map(|(key, _)| *key);
        oldest.and_then(|oldest| times.remove(&oldest));
    }
    let known = times.entry(key).or_default();
    *known = until.max(*known);
}

impl FlowTable {
    /// Notes that sockets of this namespace may be missing from `at` on. `addresses` are those of its pod.
    pub fn note_shedding(&mut self, netns: NetNs, addresses: &[IpAddr], at: Ktime) {
        extend(&mut self.shed.by_netns, netns, at + SHED_MARKER_PERIOD);
        for ip in addresses {
            extend(&mut self.shed.by_address, *ip, at + SHED_MARKER_PERIOD);
        }
    }

    /// Returns whether the pod with this address may have a connection or a failure that was left out at `at`.
    pub fn may_hide_connections_of(&self, pod: IpAddr, at: Ktime) -> bool {
        self.shed.by_address.get(&pod).is_some_and(|until| at.before(LIFETIME) <= *until)
    }
}

impl FlowView<'_> {
    /// Returns whether the probes may have left out a socket of this flow, because its pod was past its budget.
    pub fn may_lack_sockets(&self) -> bool {
        self.has_shed_since(self.root.started_at())
    }

    /// Returns whether the connection that caused this flow may have been left out. A proxy can open a connection for
    /// a request on one that is much older.
    pub fn may_lack_parent(&self) -> bool {
        self.has_shed_since(self.root.started_at().before(LIFETIME))
    }

    /// Returns whether the probes have counted this flow, and announced it only for a failure that has its own record.
    /// Without its first bytes, a record of the flow would only list candidates. It has one if it ended without any
    /// answer, because nothing else may show that.
    pub fn is_only_counted(&self) -> bool {
        self.is_adopted()
            && self.root.handshake.is_none()
            && self.root.bytes_from_server() != Some(0)
            && self.may_lack_parent()
    }

    /// Returns whether sockets of the pod with this address may have been left out during this flow.
    pub fn may_lack_sockets_of(&self, pod: IpAddr) -> bool {
        self.shed.by_address.get(&pod).is_some_and(|until| self.root.started_at() <= *until)
    }

    fn has_shed_since(&self, since: Ktime) -> bool {
        let mut sockets = self.legs().flat_map(|leg| [&leg.client, &leg.server]).flatten();
        !self.shed.by_netns.is_empty() && sockets.any(|own| self.shed.has_shed_since(own.socket.owner.netns, since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{address, second};
    use crate::{Engine, EngineConfig};

    #[test]
    fn the_oldest_doubt_goes_beyond_the_limit_and_each_ends_after_an_hour() {
        let mut table = Engine::new(EngineConfig::default()).flows;
        for pod in 0..=MAX_ENTRIES {
            table.note_shedding(NetNs(pod as u32), &[address(pod)], Ktime(pod as u64));
        }
        assert_eq!((table.shed.by_netns.len(), table.shed.by_address.len()), (MAX_ENTRIES, MAX_ENTRIES));
        let is_doubted = |pod, at| table.may_hide_connections_of(address(pod), second(at));
        assert!(
            !is_doubted(0, 1) && is_doubted(1, 1) && is_doubted(MAX_ENTRIES, 3600) && !is_doubted(MAX_ENTRIES, 3601)
        );
    }
}
