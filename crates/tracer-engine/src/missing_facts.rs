//! Facts that a verdict needs but the engine does not have yet (`--pods on-demand`). This module tracks when each fact
//! was requested, and which flows wait for it.

use crate::flow::{LegKey, MAX_WAIT_FOR_FACTS};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::mesh::facts::OnDemandChange;
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::Ktime;

/// The shortest time between two requests for the same fact. A request may have to be repeated, because the API server
/// may not know the address of a new pod yet.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// The limit for the number of stored requests. Above it, the requests older than `MAX_WAIT_FOR_FACTS` are evicted. If
/// the table is still more than half full after that, it is cleared.
const MAX_REQUESTS: usize = 4096;
/// The largest number of requests in `MissingFacts::deferred`.
const MAX_DEFERRED: usize = 1024;

/// The facts that were requested, with the flows that wait for them.
#[derive(Default, Debug)]
pub(crate) struct MissingFacts {
    requested: BTreeMap<FactRequest, RequestedFact>,
    /// The facts that earlier inputs missed without waiting for them. They go out with the next request.
    deferred: BTreeSet<FactRequest>,
}

#[derive(Debug)]
struct RequestedFact {
    /// When the fact was last requested. One request is enough for all flows that need the fact.
    requested_at: Ktime,
    /// The waiting flows, each with the time at which it began to wait. A flow is identified by its root leg, which is
    /// the leg without a parent.
    waiting: VecDeque<(Ktime, LegKey)>,
}

impl MissingFacts {
    pub(crate) fn defer(&mut self, missing: BTreeSet<FactRequest>) {
        self.deferred.extend(missing.into_iter().take(MAX_DEFERRED - self.deferred.len()));
    }

    pub(crate) fn take_deferred(&mut self) -> BTreeSet<FactRequest> {
        std::mem::take(&mut self.deferred)
    }

    /// Removes the requests that were last made before this time.
    pub(crate) fn expire(&mut self, before: Ktime) {
        self.requested.retain(|_, fact| fact.requested_at >= before);
    }

    /// Adds missing facts. Returns the facts to request now: all that were not requested within `REQUEST_INTERVAL`.
    pub(crate) fn add(&mut self, missing: &BTreeSet<FactRequest>, now: Ktime) -> Vec<FactRequest> {
        if self.requested.len() > MAX_REQUESTS {
            self.requested.retain(|_, fact| now.since(fact.requested_at) < MAX_WAIT_FOR_FACTS);
            if self.requested.len() > MAX_REQUESTS / 2 {
                self.requested.clear();
            }
        }
        let mut due = Vec::new();
        for request in missing {
            match self.requested.get_mut(request) {
                Some(fact) if now.since(fact.requested_at) < REQUEST_INTERVAL => continue,
                Some(fact) => fact.requested_at = now,
                None => {
                    let fact = RequestedFact { requested_at: now, waiting: VecDeque::new() };
                    self.requested.insert(request.clone(), fact);
                }
            }
            due.push(request.clone());
        }
        due
    }

    /// Records that a flow waits for all these facts.
    pub(crate) fn add_waiting(&mut self, flow: LegKey, missing: &BTreeSet<FactRequest>, now: Ktime) {
        for request in missing {
            let Some(RequestedFact { waiting, .. }) = self.requested.get_mut(request) else { continue };
            while waiting.front().is_some_and(|(since, _)| now.since(*since) >= MAX_WAIT_FOR_FACTS) {
                waiting.pop_front();
            }
            if waiting.back().is_none_or(|(_, last)| *last != flow) {
                waiting.push_back((now, flow));
            }
        }
    }

    /// Removes and returns the flows that wait for a fact that `change` delivers.
    ///
    /// `OnDemandChange::NamespaceKnown` delivers all pods of a namespace, so it also answers requests for the addresses
    /// of these pods. `has_pod` returns whether a known pod has a given address now.
    pub(crate) fn take_waiting(&mut self, change: &OnDemandChange, has_pod: impl Fn(IpAddr) -> bool) -> Vec<LegKey> {
        let is_answered = |request: &FactRequest| match (change, request) {
            (OnDemandChange::NamespaceKnown(known), FactRequest::Namespace(namespace)) => known == namespace,
            (OnDemandChange::NamespaceKnown(_), FactRequest::Address { ip, .. } | FactRequest::Recheck(ip)) => {
                has_pod(*ip)
            }
            (OnDemandChange::AddressResolved(resolved), FactRequest::Address { ip, .. } | FactRequest::Recheck(ip)) => {
                resolved == ip
            }
            _ => false,
        };
        let waited_for = self.requested.iter_mut().filter(|(_, fact)| !fact.waiting.is_empty());
        let answered = waited_for.filter(|(request, _)| is_answered(request));
        answered.flat_map(|(_, fact)| std::mem::take(&mut fact.waiting)).map(|(_, flow)| flow).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{address, second};

    fn requests(numbers: std::ops::Range<usize>) -> BTreeSet<FactRequest> {
        numbers.map(|number| FactRequest::Address { ip: address(number), node: None }).collect()
    }

    #[test]
    fn requests_beyond_the_limit_are_made_again() {
        let mut facts = MissingFacts::default();
        for number in 0..=MAX_REQUESTS {
            assert_eq!(facts.add(&requests(0..1), second(0)).len(), usize::from(number == 0));
            facts.add(&requests(number..number + 1), second(0));
        }
        assert_eq!((facts.add(&requests(0..1), second(0)).len(), facts.requested.len()), (1, 1));
    }

    #[test]
    fn old_requests_go_before_those_that_a_flow_can_wait_for() {
        let mut facts = MissingFacts::default();
        facts.add(&requests(1..MAX_REQUESTS + 1), second(0));
        facts.add(&requests(0..1), second(4));
        assert_eq!((facts.add(&requests(0..1), second(5)).len(), facts.requested.len()), (0, 1));
        facts.expire(second(4));
        assert_eq!(facts.requested.len(), 1);
        facts.expire(second(5));
        assert!(facts.requested.is_empty());
    }

    #[test]
    fn deferred_requests_have_room_again_once_they_are_taken() {
        let mut facts = MissingFacts::default();
        let further = || requests(MAX_DEFERRED..MAX_DEFERRED + 9);
        facts.defer(requests(0..MAX_DEFERRED + 1));
        facts.defer(further());
        assert_eq!(facts.take_deferred(), requests(0..MAX_DEFERRED));
        facts.defer(further());
        assert_eq!(facts.take_deferred(), further());
    }
}
