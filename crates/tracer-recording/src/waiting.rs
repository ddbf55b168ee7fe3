//! Copies of the problems that wait in the aggregator's groups. Such a record can wait for minutes, and a search must not
//! lack it meanwhile.

use crate::aggregate::FlowAggregator;
use crate::output::OutputRecord;
use rustc_hash::FxHashMap;
use std::sync::Arc;
use tracer_api::Origin;
use tracer_system::clock::Epoch;

#[derive(Debug, Default)]
pub struct WaitingProblems {
    generation: u64,
    copies: FxHashMap<u64, Arc<OutputRecord>>,
}

impl WaitingProblems {
    /// Returns all waiting problems, or `None` if they are those of the last call. Only changed records are copied.
    pub fn refresh(
        &mut self,
        aggregator: &FlowAggregator,
        origin: &Arc<Origin>,
        epoch: Epoch,
    ) -> Option<Vec<Arc<OutputRecord>>> {
        if std::mem::replace(&mut self.generation, aggregator.generation()) == aggregator.generation() {
            return None;
        }
        let mut known = std::mem::take(&mut self.copies);
        for (number, record, repeated) in aggregator.list_waiting_problems() {
            let copy = || OutputRecord::from_flow(Box::new(record.clone()), repeated, origin, epoch);
            self.copies.insert(number, known.remove(&number).unwrap_or_else(copy));
        }
        Some(self.copies.values().cloned().collect())
    }
}
