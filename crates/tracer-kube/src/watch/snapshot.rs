//! Reads the current state of the cluster once: watches until all initial lists are complete.

use super::connection::{ApiConnection, ConnectError};
use super::watcher::WatcherSettings;
use super::{ClusterWatch, WAITING_UPDATES, WatchState, WatchUpdate, WatchedCollection, new_activity};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::channel;
use tracer_istio::mesh::facts::Delta;
use tracer_objects::ClusterChange;
use tracer_objects::object::{ClusterEvent, ObjectKind, ObjectRef, is_injector};
use tracing::info;

/// The number of times that `read_once` checks for progress within the duration of its parameter `patience`.
const CHECKS: u32 = 15;

/// The facts of the whole cluster.
#[derive(Default, Debug)]
pub struct ClusterFacts {
    /// All objects, and then a `Delta::Synced` for each kind whose list is complete.
    pub deltas: Vec<Delta>,
    /// Objects that cannot be read, with the reason.
    pub unreadable: BTreeMap<ObjectRef, String>,
    /// The collections that the account is not allowed to watch, each with the missing permission. A collection is a
    /// set of objects of one kind that a single request watches.
    pub withheld: Vec<(WatchedCollection, String)>,
}

#[derive(Debug, thiserror::Error)]
pub enum ClusterReadError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(
        "cannot read the cluster: no progress for {patience:?}, still missing: {missing}; check the API server, or use \
         --facts FILE"
    )]
    Stalled { patience: Duration, missing: String },
}

impl ClusterWatch {
    /// Reads all objects. Fails if there is no progress for the duration `patience`.
    pub async fn read_once(
        &self,
        connection: &Arc<ApiConnection>,
        patience: Duration,
    ) -> Result<ClusterFacts, ClusterReadError> {
        connection.check_access().await?;
        let (sender, mut updates) = channel(WAITING_UPDATES);
        let settings = WatcherSettings::new(connection, &new_activity(), &self.timing, self.streaming);
        let mut snapshot = Snapshot { incomplete: ObjectKind::ALL.into(), ..Snapshot::default() };
        let (_, no_demands) = channel(1);
        let settings = WatcherSettings { reads_injectors: true, logs_refusals: false, ..settings };
        let watching = self.run_with(settings, sender, no_demands);
        tokio::pin!(watching);
        let mut check = tokio::time::interval(patience / CHECKS);
        let (mut progress, mut checks_without_progress) = (snapshot.progress(), 0);
        while !snapshot.incomplete.is_empty() {
            tokio::select! {
                () = &mut watching => {}
                update = updates.recv() => update.into_iter().for_each(|update| snapshot.apply(update, self)),
                _ = check.tick() => {
                    let previous = std::mem::replace(&mut progress, snapshot.progress());
                    checks_without_progress = if progress == previous { checks_without_progress + 1 } else { 0 };
                    if checks_without_progress > CHECKS {
                        return Err(ClusterReadError::Stalled { patience, missing: snapshot.describe_missing() });
                    }
                    if progress != previous {
                        info!(
                            "reading the cluster: {} objects so far, incomplete: {}",
                            snapshot.object_count(),
                            snapshot.incomplete_kinds()
                        );
                    }
                }
            }
        }
        Ok(snapshot.into_facts())
    }
}

/// The part of the cluster that has been read.
#[derive(Default)]
struct Snapshot {
    /// The kinds whose initial list `read_once` is still waiting for. It does not wait for forbidden kinds.
    incomplete: BTreeSet<ObjectKind>,
    synced: Vec<ObjectKind>,
    objects: BTreeMap<ObjectRef, Delta>,
    states: BTreeMap<WatchedCollection, WatchState>,
    facts: ClusterFacts,
}

impl Snapshot {
    fn apply(&mut self, update: WatchUpdate, watch: &ClusterWatch) {
        match update {
            WatchUpdate::State(watched, state) => {
                if watched.prevents_sync(&state) {
                    self.incomplete.remove(&watched.kind);
                }
                self.states.insert(watched, state);
            }
            WatchUpdate::Malformed { object, why } => {
                let why = format!("cannot read {object}: {why}");
                self.facts.unreadable.insert(object, why);
            }
            WatchUpdate::Relisted(relist) => {
                let is_deleted = |object: &ObjectRef| {
                    object.kind == relist.kind && !relist.keys.contains(&object.namespace, &object.name)
                };
                self.objects.retain(|object, _| !is_deleted(object));
                self.facts.unreadable.retain(|object, _| !is_deleted(object));
            }
            WatchUpdate::Event(ClusterEvent::Synced(kind)) => {
                self.incomplete.remove(&kind);
                self.synced.push(kind);
            }
            // These events occur only if facts are read on demand, but a snapshot reads all objects.
            WatchUpdate::Event(
                ClusterEvent::NamespaceKnown(_)
                | ClusterEvent::NamespaceForgotten(_)
                | ClusterEvent::AddressResolved(_)
                | ClusterEvent::GatewayRoutesKept(_),
            ) => {}
            WatchUpdate::Event(ClusterEvent::Withheld(kind)) => {
                self.facts.deltas.push(Delta::Withheld(kind.fact_kind()));
            }
            WatchUpdate::Event(ClusterEvent::Deleted { object, .. }) => {
                self.facts.unreadable.remove(&object);
                self.objects.remove(&object);
            }
            WatchUpdate::Event(event @ ClusterEvent::Applied(_)) => {
                match ClusterChange::from_event(event, &watch.istio) {
                    Ok(Some(ClusterChange { event: ClusterEvent::Applied(object), delta })) => {
                        let object = object.reference();
                        self.facts.unreadable.remove(&object);
                        self.objects.insert(object, delta);
                    }
                    Ok(_) => {}
                    Err(error) => drop(self.facts.unreadable.insert(error.object.clone(), error.to_string())),
                }
            }
        }
    }

    fn object_count(&self) -> usize {
        self.objects.len() + self.facts.unreadable.len()
    }

    /// Returns the number of objects that were read, and the number of kinds that are finished. An object that the
    /// server sends twice counts once.
    fn progress(&self) -> (usize, usize) {
        (self.object_count(), ObjectKind::ALL.len() - self.incomplete.len())
    }

    fn incomplete_kinds(&self) -> String {
        let kinds: Vec<_> = self.incomplete.iter().map(ToString::to_string).collect();
        kinds.join(", ")
    }

    /// Describes the incomplete kinds, with the state of their watches.
    fn describe_missing(&self) -> String {
        let describe = |kind: &ObjectKind| {
            let is_missing = |state: &WatchState| matches!(state, WatchState::Listing | WatchState::Failing { .. });
            let state = self.states.iter().find(|(watched, state)| watched.kind == *kind && is_missing(state));
            state.map_or_else(|| kind.to_string(), |(watched, state)| format!("{watched}: {state}"))
        };
        self.incomplete.iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    fn into_facts(self) -> ClusterFacts {
        let Self { incomplete: _, mut synced, objects, states, mut facts } = self;
        synced.sort_unstable();
        // Other ConfigMaps are guessed. That they are forbidden matters only if no mesh configuration was found.
        let mut lacks_mesh_config =
            objects.keys().all(|object| object.kind != ObjectKind::ConfigMap || is_injector(&object.name));
        facts.deltas.extend(objects.into_values());
        facts.deltas.extend(synced.into_iter().map(|kind| Delta::Synced(kind.fact_kind())));
        let forbidden = |(watched, state): (WatchedCollection, WatchState)| match &state {
            WatchState::Forbidden { .. } => Some((watched, state.to_string())),
            WatchState::Withheld { .. } if watched.kind == ObjectKind::ConfigMap => {
                std::mem::take(&mut lacks_mesh_config).then(|| (watched, state.to_string()))
            }
            _ => None,
        };
        facts.withheld = states.into_iter().filter_map(forbidden).collect();
        facts
    }
}
