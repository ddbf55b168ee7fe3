//! The part of the status that describes optional kinds that may not be read, and network policies without effect.

use std::collections::BTreeMap;
use tracer_api::FactsStatus;
use tracer_engine::UnenforcedPolicies;
use tracer_istio::mesh::facts::Kind;
use tracer_kube::watch::{WatchState, WatchedCollection};

/// Adds the notes for an optional kind. They are no problems of the daemon, so `status` still exits with 0.
pub(super) fn describe(
    kind: Kind,
    status: &mut FactsStatus,
    watches: &BTreeMap<WatchedCollection, WatchState>,
    unenforced: Option<&UnenforcedPolicies>,
) {
    let is_withheld = |(watched, state): &(&WatchedCollection, &WatchState)| {
        watched.kind.fact_kind() == kind
            && watched.kind.is_missed_if_withheld()
            && matches!(state, WatchState::Withheld { .. })
    };
    if let Some((watched, state)) = watches.iter().find(is_withheld) {
        status.notes.push(format!("verdicts ignore the kind {}, which {state}", kind.name()));
        status.commands = watched.grant_commands(state);
    }
    if let Some(UnenforcedPolicies { count, at: _, example }) = unenforced.filter(|_| kind == Kind::NetworkPolicy) {
        let connections = if *count == 1 { "connection" } else { "connections" };
        status.notes.push(format!(
            "the network plugin seems not to enforce NetworkPolicies: {count} denied {connections} worked; the latest: {example}"
        ));
    }
}
