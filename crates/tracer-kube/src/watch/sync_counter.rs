//! Counts the lists that several watches must complete before one event is sent.

use std::sync::Arc;
use std::sync::atomic::{
    AtomicUsize,
    Ordering::{AcqRel, Acquire},
};
use tokio::sync::Notify;
use tracer_objects::object::ClusterEvent;

/// Counts the collections whose initial lists are not complete.
#[derive(Clone)]
pub(super) struct SyncCounter {
    remaining: Arc<AtomicUsize>,
    /// The event to send when all lists are complete.
    event: ClusterEvent,
    /// Notified after `event` was sent.
    pub(super) reported: Arc<Notify>,
}

impl SyncCounter {
    pub(super) fn new(collections: usize, event: ClusterEvent, reported: Arc<Notify>) -> Self {
        Self { remaining: Arc::new(AtomicUsize::new(collections)), event, reported }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.remaining.load(Acquire) == 0
    }

    /// Counts one complete list. Returns `event` if all lists are complete now.
    pub(super) fn complete_one(&self) -> Option<ClusterEvent> {
        (self.remaining.fetch_sub(1, AcqRel) == 1).then(|| self.event.clone())
    }
}
