//! The notice of the gaps that a rotation has deleted.

use super::Journal;
use std::sync::PoisonError;
use tracer_api::Outage;

impl Journal {
    pub(super) fn find_evicted_gaps(&self) -> Option<Outage> {
        self.counts.gaps()?.to_evicted_gaps(self.counts.since()?)
    }

    /// Tells the failure journal which gaps were rotated away. Older readers expect all gaps in that file.
    pub(super) fn admit_evicted_gaps(&mut self) {
        let evicted = self.find_evicted_gaps();
        if let Some(counts) = &self.failure_counts
            && evicted != self.admitted_gaps
        {
            counts.evicted_gaps.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&evicted);
            self.admitted_gaps = evicted;
        }
    }
}
