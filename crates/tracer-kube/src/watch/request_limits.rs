//! When the daemon reads facts on demand, a pod's connections can cause requests to the API server. This module limits
//! these requests with a queue in which the pods take turns, and with a rate limit.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::net::Ktime;

/// The number of requests that may wait for each pod.
const MAX_WAITING_PER_POD: usize = 64;
/// The maximum number of pods with waiting requests.
const MAX_PODS: usize = 1024;

/// Waiting requests, grouped by the address of the pod that causes them. The pods take turns, so that a pod with many
/// requests, such as a port scanner, does not delay the other pods.
pub(super) struct FairQueue<T> {
    pods: VecDeque<(IpAddr, Vec<T>)>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { pods: VecDeque::new() }
    }
}

impl<T: PartialEq> FairQueue<T> {
    /// Adds a request, unless an equal request of this pod is already waiting. If the queue is full, the request is
    /// dropped. Dropping is safe, because the engine repeats its requests while it needs the facts.
    pub(super) fn push(&mut self, pod: IpAddr, request: T) {
        let has_room = self.pods.len() < MAX_PODS;
        match self.pods.iter_mut().find(|(known, _)| *known == pod) {
            Some((_, waiting)) if waiting.len() < MAX_WAITING_PER_POD && !waiting.contains(&request) => {
                waiting.push(request);
            }
            None if has_room => self.pods.push_back((pod, vec![request])),
            _ => {}
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pods.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.pods.iter().flat_map(|(_, waiting)| waiting)
    }

    /// Returns whether `pop` would find a request.
    pub(super) fn has_any(&self, is_wanted: impl Fn(IpAddr, &T) -> bool) -> bool {
        self.pods.iter().any(|(pod, waiting)| waiting.iter().any(|request| is_wanted(*pod, request)))
    }

    /// Removes the first request that `is_wanted` accepts, and returns it with its pod. This pod moves to the end of
    /// the queue.
    pub(super) fn pop(&mut self, is_wanted: impl Fn(IpAddr, &T) -> bool) -> Option<(IpAddr, T)> {
        let (turn, position) = self.pods.iter().enumerate().find_map(|(turn, (pod, waiting))| {
            Some((turn, waiting.iter().position(|request| is_wanted(*pod, request))?))
        })?;
        let (pod, mut waiting) = self.pods.remove(turn)?;
        let request = waiting.remove(position);
        if !waiting.is_empty() {
            self.pods.push_back((pod, waiting));
        }
        Some((pod, request))
    }

    /// Removes all requests that `is_wanted` accepts, and returns them with their pods.
    pub(super) fn remove_all(&mut self, is_wanted: impl Fn(&T) -> bool) -> Vec<(IpAddr, T)> {
        let mut removed = Vec::new();
        self.pods.retain_mut(|(pod, waiting)| {
            removed.extend(waiting.extract_if(.., |request| is_wanted(request)).map(|request| (*pod, request)));
            !waiting.is_empty()
        });
        removed
    }
}

/// A rate limit: `burst` requests may start at once. After that, one more request may start in each `interval`.
#[derive(Clone, Copy)]
pub(super) struct Rate {
    pub(super) burst: u32,
    pub(super) interval: Duration,
}

pub(super) struct TokenBucket {
    rate: Rate,
    /// The time at which a whole burst is allowed again, if no further request starts.
    full_at: Ktime,
}

impl TokenBucket {
    pub(super) fn new(rate: Rate) -> Self {
        Self { rate, full_at: Ktime::default() }
    }

    /// Returns the earliest time for the next request.
    pub(super) fn available_at(&self) -> Ktime {
        self.available_for(1)
    }

    /// Returns the earliest time at which this many requests may start at once.
    pub(super) fn available_for(&self, requests: u32) -> Ktime {
        let rest = self.rate.interval * self.rate.burst.saturating_sub(requests);
        Ktime(self.full_at.0.saturating_sub(rest.as_nanos() as u64))
    }

    pub(super) fn take(&mut self, now: Ktime) {
        self.take_many(1, now);
    }

    pub(super) fn take_many(&mut self, requests: u32, now: Ktime) {
        self.full_at = self.full_at.max(now) + self.rate.interval * requests;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_take_turns() {
        let [scanner, good]: [IpAddr; 2] = [[10, 0, 0, 1].into(), [10, 0, 0, 2].into()];
        let mut queue = FairQueue::default();
        (0..1000).for_each(|request| queue.push(scanner, request));
        queue.push(good, 5000);
        queue.push(good, 5000);
        let order: Vec<_> = std::iter::from_fn(|| queue.pop(|_, _| true)).collect();
        assert_eq!(order[..4], [(scanner, 0), (good, 5000), (scanner, 1), (scanner, 2)]);
        assert_eq!(order.len(), MAX_WAITING_PER_POD + 1);
    }

    #[test]
    fn requests_have_a_burst_and_a_rate() {
        let mut bucket = TokenBucket::new(Rate { burst: 3, interval: Duration::from_secs(5) });
        let mut now = Ktime::default() + Duration::from_mins(1);
        let mut starts = Vec::new();
        for _ in 0..5 {
            now = now.max(bucket.available_at());
            bucket.take(now);
            starts.push(now.since(Ktime::default()).as_secs());
        }
        assert_eq!(starts, [60, 60, 60, 65, 70]);
    }
}
