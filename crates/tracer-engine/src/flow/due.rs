//! The queue of flows that wait for their classification.

use super::leg::LegKey;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use tracer_istio::net::Ktime;

/// The times at which to classify flows. Entries of flows that are gone or were rescheduled stay in the queue and are
/// skipped when they are due.
#[derive(Debug, Default)]
pub(super) struct DueQueue {
    heap: BinaryHeap<Reverse<(Ktime, LegKey)>>,
}

impl DueQueue {
    pub(super) fn push(&mut self, at: Ktime, leg: LegKey) {
        self.heap.push(Reverse((at, leg)));
    }

    pub(super) fn next(&self) -> Option<Ktime> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }

    pub(super) fn pop(&mut self, now: Ktime) -> Option<(Ktime, LegKey)> {
        if self.next()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse(entry)| entry)
    }
}
