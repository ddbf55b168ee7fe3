//! Finds the series of a flow without hashing its labels, which would be most of the cost of counting it.

use super::labels::FlowLabels;
use prometheus_client::metrics::counter::Counter;
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;
use tracer_engine::record::FlowRecord;
use tracer_istio::net::Ktime;

const SLOTS: usize = 1024;

/// The series of a family whose labels are a few codes.
#[derive(Debug)]
pub(super) struct SeriesList<K, M>(Vec<(K, M)>);

/// The series of `meshtracer_flows_total` that recent flows were counted in. Each pair of addresses has one slot, which
/// it may share with other pairs.
#[derive(Debug, Default)]
pub(super) struct RecentSeries(Vec<Option<Box<Shortcut>>>);

#[derive(Debug)]
struct Shortcut {
    labels: FlowLabels,
    counter: Counter,
    until: Ktime,
}

impl<K, M> Default for SeriesList<K, M> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: PartialEq, M> SeriesList<K, M> {
    pub(super) fn find_or_add(&mut self, key: K, create: impl FnOnce() -> M) -> &M {
        let position = self.0.iter().position(|(known, _)| *known == key).unwrap_or(self.0.len());
        if position == self.0.len() {
            self.0.push((key, create()));
        }
        &self.0[position].1
    }
}

impl RecentSeries {
    /// Counts the flow if its series is known. Returns whether it did.
    pub(super) fn count(&self, record: &FlowRecord) -> bool {
        let known = self.0.get(choose_slot(record)).and_then(Option::as_ref);
        let own = known.filter(|own| record.at < own.until && own.labels.are_of(record));
        own.map(|own| own.counter.inc()).is_some()
    }

    /// Remembers the series of this flow for the flows before `until`.
    pub(super) fn add(&mut self, record: &FlowRecord, labels: FlowLabels, counter: Counter, until: Ktime) {
        self.0.resize_with(SLOTS, || None);
        self.0[choose_slot(record)] = Some(Box::new(Shortcut { labels, counter, until }));
    }

    /// Forgets all series. Call this when one of them leaves its family.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

fn choose_slot(record: &FlowRecord) -> usize {
    FxBuildHasher.hash_one((record.client.ip, record.server.ip, record.verdict.reason)) as usize % SLOTS
}
