//! Decides which records can evict each other.

use tracer_engine::record::{FlowRecord, ShedRecord, VerdictScope};
use tracer_engine::socket::LookupResult;
use tracer_istio::verdict::Class;

/// The records that share a bounded store. Healthy traffic can cause any number of the first two kinds, so they never
/// take the room of a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retention {
    /// A flow that is not rejected.
    Flow,
    /// A record or notice which only shows that something was not seen.
    Gap,
    /// A failure, a rejected flow, a record that ends one of these, or a notice of lost events or counted failures.
    Failure,
}

impl Retention {
    /// Unread header blocks and untracked sockets are gaps, because a healthy pod has them for as long as it is busy.
    pub(crate) fn of_shed(record: &ShedRecord) -> Self {
        if record.counts.failures() > 0 { Self::Failure } else { Self::Gap }
    }

    pub fn of(record: &FlowRecord) -> Self {
        let FlowRecord { scope, verdict, revises, failure, lookup, .. } = record;
        let is_gap = *scope == VerdictScope::Failure && failure.as_ref().is_some_and(|failure| failure.gap.is_some())
            || lookup.as_ref().is_some_and(|lookup| lookup.result == LookupResult::Unread);
        if is_gap {
            Self::Gap
        } else if matches!(scope, VerdictScope::Failure | VerdictScope::Lookup)
            || verdict.class == Class::Rejected
            || matches!(revises, Some((Class::Rejected, _)))
        {
            Self::Failure
        } else {
            Self::Flow
        }
    }
}
