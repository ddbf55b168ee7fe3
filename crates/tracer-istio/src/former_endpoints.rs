//! The endpoints that Services have lost in the last seconds.
//!
//! The index has only the current EndpointSlices. During a rollout, a proxy can choose a pod that is no ready endpoint
//! any more when the flow gets its verdict: the verdict takes seconds, and so can istiod's push.

use crate::mesh::facts::{Delta, EndpointSlice, Fact, Kind};
use crate::mesh::index::Index;
use crate::mesh::push::MAX_PUSH_DELAY;
use crate::net::Ktime;
use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

/// The push delay, and the longest wait for a verdict.
const LIFETIME: Duration = Duration::from_secs(30);
const MAX_REMOVALS: usize = 256;

/// The latest removals of ready endpoints, in chronological order.
#[derive(Debug, Default)]
pub struct FormerEndpoints(VecDeque<Removal>);

#[derive(Debug)]
struct Removal {
    at: Ktime,
    /// The addresses that are no ready endpoints of the slice any more.
    addresses: BTreeSet<IpAddr>,
    /// The slice before the change.
    slice: Box<Fact>,
}

impl FormerEndpoints {
    /// Records a change that is about to be applied to `index`.
    pub fn record(&mut self, index: &Index, at: Ktime, delta: &Delta) {
        while self.0.front().is_some_and(|removal| at.since(removal.at) > LIFETIME) {
            self.0.pop_front();
        }
        let (key, next) = match (delta, delta.fact()) {
            (_, Some(Fact::EndpointSlice(next))) => (&next.key, Some(next)),
            (Delta::Remove(Kind::EndpointSlice, key), _) => (key, None),
            _ => return,
        };
        let (Delta::Upsert(slice) | Delta::UpsertPartly(slice, _)) = index.undo_delta(Kind::EndpointSlice, key) else {
            return;
        };
        let Fact::EndpointSlice(known) = &*slice else { return };
        let addresses = &ready_addresses(known) - &next.map_or_default(ready_addresses);
        if !addresses.is_empty() {
            if self.0.len() >= MAX_REMOVALS {
                self.0.pop_front();
            }
            self.0.push_back(Removal { at, addresses, slice });
        }
    }

    /// Calls `simulate` with the EndpointSlices in which `address` was still ready, for a flow that began at `since`.
    /// Returns `None` if no slice has lost this address at about that time or later.
    pub fn with_endpoint<T>(
        &self,
        index: &mut Index,
        address: IpAddr,
        since: Ktime,
        simulate: impl FnOnce(&Index) -> T,
    ) -> Option<T> {
        let is_relevant =
            |removal: &&Removal| since.since(removal.at) < MAX_PUSH_DELAY && removal.addresses.contains(&address);
        let mut removals = self.0.iter().filter(is_relevant).peekable();
        removals.peek()?;
        let mut trial = index.trial();
        removals.for_each(|removal| trial.apply(removal.at, &removal.slice));
        Some(simulate(&trial))
    }
}

fn ready_addresses(slice: &EndpointSlice) -> BTreeSet<IpAddr> {
    slice.endpoints.iter().filter(|endpoint| endpoint.ready).map(|endpoint| endpoint.address.to_canonical()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::facts::{ObjectKey, SliceEndpoint};
    use std::net::Ipv4Addr;

    #[test]
    fn keeps_the_latest_former_endpoints_for_half_a_minute() {
        let address = |number: usize| IpAddr::from(Ipv4Addr::from_bits((10 << 24) + number as u32));
        let (mut index, mut former) = (Index::new(), FormerEndpoints::default());
        for address in (0..=MAX_REMOVALS + 1).map(address) {
            let delta = Delta::Upsert(Box::new(Fact::EndpointSlice(EndpointSlice {
                key: ObjectKey { namespace: "shop".into(), name: "web-1".into() },
                service: Some("web".into()),
                endpoints: [SliceEndpoint { address, ready: true, terminating: false, is_draining: false, pod: None }]
                    .into(),
                ports: [].into(),
            })));
            former.record(&index, Ktime(0), &delta);
            index.apply(Ktime(0), &delta);
        }
        let is_kept = |number| former.with_endpoint(&mut index, address(number), Ktime(0), |_| ()).is_some();
        assert_eq!([0, 1, MAX_REMOVALS].map(is_kept), [false, true, true]);
        for (seconds, kept) in [(30, MAX_REMOVALS), (31, 0)] {
            former.record(&index, Ktime(0) + Duration::from_secs(seconds), &Delta::Synced(Kind::Pod));
            assert_eq!(former.0.len(), kept);
        }
    }
}
