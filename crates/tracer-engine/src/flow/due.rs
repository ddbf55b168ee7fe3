//! The queue of flows that wait for their classification.

use super::leg::LegKey;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use tracer_istio::net::Ktime;

/// A slice covers 2^20 ns, about a millisecond.
const SLICE_BITS: u32 = 20;

type Slice = BinaryHeap<Reverse<(Ktime, LegKey)>>;

/// The times at which to classify flows. Entries of flows that are gone or were rescheduled stay in the queue and are
/// skipped when they are due.
///
/// Each slice of time has a heap of its own. One heap with all entries of a storm would not fit into the CPU's cache.
#[derive(Debug, Default)]
pub(super) struct DueQueue {
    slices: BTreeMap<u64, Slice>,
    next: Option<Ktime>,
    /// An empty heap, whose memory the next slice gets.
    spare: Slice,
}

impl DueQueue {
    pub(super) fn push(&mut self, at: Ktime, leg: LegKey) {
        let slice = self.slices.entry(at.0 >> SLICE_BITS).or_insert_with(|| std::mem::take(&mut self.spare));
        slice.push(Reverse((at, leg)));
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    pub(super) fn next(&self) -> Option<Ktime> {
        self.next
    }

    pub(super) fn pop(&mut self, now: Ktime) -> Option<(Ktime, LegKey)> {
        if self.next? > now {
            return None;
        }
        let mut first = self.slices.first_entry()?;
        let Reverse(entry) = first.get_mut().pop()?;
        if first.get().is_empty() {
            self.spare = first.remove();
        }
        self.next = self.slices.first_key_value().and_then(|(_, slice)| slice.peek()).map(|Reverse((at, _))| *at);
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_the_due_entries_in_order() {
        let entry = |serial: u64| (Ktime(serial * 7_654_321 % 50_000_000), LegKey { serial, slot: 0 });
        let (mut queue, now) = (DueQueue::default(), Ktime(30_000_000));
        let mut all: Vec<_> = (0..1000).map(entry).collect();
        for (at, leg) in &all {
            queue.push(*at, *leg);
        }
        all.sort_unstable();
        let due = all.partition_point(|(at, _)| *at <= now);
        assert_eq!(std::iter::from_fn(|| queue.pop(now)).collect::<Vec<_>>(), all[..due]);
        assert_eq!(queue.next(), Some(all[due].0));
    }
}
