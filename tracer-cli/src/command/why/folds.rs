//! The subject's flows that folded records list. A day has millions of them, so they are kept more compactly than
//! flows with a record of their own.

use super::call::{FlowOrder, ObservedCall, hash};
use super::state::Success;
use jiff::Timestamp;
use std::collections::{HashMap, HashSet};
use std::num::NonZeroU64;
use tracer_api::Record;

/// The folds by a hash of the id of their first flow.
#[derive(Debug, Default)]
pub(super) struct SubjectFolds(HashMap<u64, SubjectFold>);

/// What the flows of one fold have in common.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoldedCall {
    pub(super) call: ObservedCall,
    pub(super) has_worked: bool,
    pub(super) is_application: bool,
    /// The index of the call in `ClientRoutes`.
    pub(super) route: Option<usize>,
}

#[derive(Debug)]
struct SubjectFold {
    common: FoldedCall,
    /// The id of each flow without its serial number.
    run: String,
    flows: Vec<ListedFlow>,
}

#[derive(Clone, Copy, Debug)]
struct ListedFlow {
    time: Timestamp,
    serial: u64,
    /// A hash of the handshake.
    handshake: Option<NonZeroU64>,
}

/// A flow that has left its fold.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnfoldedFlow {
    /// A hash of the flow's id.
    pub(super) id: u64,
    pub(super) common: FoldedCall,
    pub(super) success: Success,
    pub(super) handshake: Option<u64>,
}

impl SubjectFolds {
    /// Adds the flows of a record whose time `is_in_range`.
    pub(super) fn add(&mut self, record: &Record, common: FoldedCall, is_in_range: impl Fn(Timestamp) -> bool) {
        let flows = record.folded_flows().filter(|flow| is_in_range(flow.time)).map(|flow| ListedFlow {
            time: flow.time,
            serial: flow.serial,
            handshake: flow.handshake.map(hash).and_then(NonZeroU64::new),
        });
        let mut flows: Vec<_> = flows.collect();
        flows.shrink_to_fit();
        let run = record.id.rsplit_once('-').map_or(&*record.id, |(run, _)| run).to_owned();
        let key = hash((&run, flows.first().map(|first| first.serial)));
        // A daemon also sends a fold that is still open, so the same fold can come again with more flows.
        if self.0.get(&key).is_none_or(|known| known.flows.len() < flows.len()) {
            self.0.insert(key, SubjectFold { common, run, flows });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and returns the flows with one of these handshakes.
    pub(super) fn unfold(&mut self, handshakes: &HashSet<u64>) -> Vec<UnfoldedFlow> {
        let mut unfolded = Vec::new();
        for SubjectFold { common, run, flows } in self.0.values_mut() {
            let is_wanted = |flow: &mut ListedFlow| flow.handshake.is_some_and(|own| handshakes.contains(&own.get()));
            unfolded.extend(flows.extract_if(.., is_wanted).map(|flow| flow.unfold(*common, run)));
        }
        unfolded
    }

    /// Returns the number of all flows, and of the applications' flows. A connection that both of its nodes list counts
    /// once.
    pub(super) fn count(&self) -> (u64, u64) {
        let of_side = |by_source: bool| self.0.values().filter(move |fold| fold.common.call.by_source == by_source);
        let mut of_sources = Vec::new();
        let nodes: HashSet<_> = self.0.values().map(|fold| fold.run.rsplit_once('-').map(|(node, _)| node)).collect();
        if nodes.len() > 1 && of_side(false).next().is_some() {
            of_sources.extend(of_side(true).flat_map(|fold| &fold.flows).filter_map(|flow| flow.handshake));
            of_sources.sort_unstable();
        }
        self.0.values().fold((0, 0), |(all, of_applications), SubjectFold { common, flows, .. }| {
            let is_second =
                |flow: &ListedFlow| flow.handshake.is_some_and(|own| of_sources.binary_search(&own).is_ok());
            let count = flows.iter().filter(|flow| common.call.by_source || !is_second(flow)).count() as u64;
            (all + count, of_applications + if common.is_application { count } else { 0 })
        })
    }

    /// Returns the flows that have worked on these routes.
    pub(super) fn find_successes(&self, routes: &HashSet<u64>) -> impl Iterator<Item = UnfoldedFlow> {
        let folds = self.0.values().filter(|fold| fold.common.has_worked && routes.contains(&fold.common.call.route));
        folds.flat_map(|fold| fold.flows.iter().map(|flow| flow.unfold(fold.common, &fold.run)))
    }
}

impl ListedFlow {
    fn unfold(self, common: FoldedCall, run: &str) -> UnfoldedFlow {
        let id = format!("{run}-{}", self.serial);
        let success = Success { call: common.call, time: self.time, order: FlowOrder::of(&id) };
        UnfoldedFlow { id: hash(&*id), common, success, handshake: self.handshake.map(NonZeroU64::get) }
    }
}
