//! Decides whether the network policies of single namespaces are watched.
//!
//! The daemon's role may lack these kinds, and most clusters lack some of them. One watch for each kind finds out. It
//! selects no object, so it costs the same in every cluster. The watches of the namespaces run only while it works.

use super::WatchState;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch::Sender;
use tracer_objects::object::ObjectKind;

/// Whether the objects of a kind can be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PolicyAccess {
    Unknown,
    /// The kind is forbidden, or the server lacks it.
    Closed,
    /// The kind can be read in this API version.
    Open(&'static str),
}

/// The access to each kind of [`namespaced_policy_kinds`].
#[derive(Clone, Debug)]
pub(super) struct PolicyGates(Arc<BTreeMap<ObjectKind, Sender<PolicyAccess>>>);

/// Returns the kinds of network policies that are read by namespace, if facts are read on demand.
pub(super) fn namespaced_policy_kinds() -> impl Iterator<Item = ObjectKind> {
    ObjectKind::ALL.into_iter().filter(|kind| kind.fact_kind().is_network_policy() && kind.is_namespaced())
}

impl Default for PolicyGates {
    fn default() -> Self {
        Self(Arc::new(namespaced_policy_kinds().map(|kind| (kind, Sender::new(PolicyAccess::Unknown))).collect()))
    }
}

impl PolicyGates {
    /// Records the state of the watch that tests a kind. An error that may pass changes nothing.
    pub(super) fn note_state(&self, kind: ObjectKind, state: &WatchState, version: &'static str) {
        let access = match state {
            WatchState::Watching => PolicyAccess::Open(version),
            WatchState::NotServed | WatchState::Withheld { .. } | WatchState::Forbidden { .. } => PolicyAccess::Closed,
            WatchState::Listing | WatchState::Failing { .. } | WatchState::Ended => return,
        };
        if let Some(gate) = self.0.get(&kind) {
            gate.send_if_modified(|known| std::mem::replace(known, access) != access);
        }
    }

    /// Waits until the access to a kind meets a condition. Returns the API version if the kind can be read.
    pub(super) async fn wait_for(&self, kind: ObjectKind, is_met: fn(&PolicyAccess) -> bool) -> Option<&'static str> {
        match *self.0.get(&kind)?.subscribe().wait_for(is_met).await.ok()? {
            PolicyAccess::Open(version) => Some(version),
            PolicyAccess::Unknown | PolicyAccess::Closed => None,
        }
    }
}
