//! Finds the control planes of a cluster once, for the commands that prepare an installation.

use super::ControlPlaneWatch;
use crate::watch::watcher::WatcherSettings;
use crate::watch::{ApiConnection, WAITING_UPDATES, WatchScope, WatchState, WatchUpdate, new_activity};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc::channel;
use tracer_objects::IstioInstallation;
use tracer_objects::object::{ClusterEvent, ObjectKind};

/// A revision of Istio in a cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FoundControlPlane {
    pub namespace: String,
    /// `default` if the revision has no name.
    pub revision: String,
    /// Whether the cluster has only its ConfigMap, and no Deployment.
    pub is_managed: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot search the cluster for istiod: {0}")]
pub struct FindError(String);

/// Returns the control planes, sorted by namespace and revision. Fails if the account may not search all namespaces,
/// because an empty result must mean that the cluster has no Istio.
pub async fn find_control_planes(connection: &Arc<ApiConnection>) -> Result<Vec<FoundControlPlane>, FindError> {
    let (istio, timing) = (IstioInstallation::default(), connection.timing());
    let (sender, mut updates) = channel(WAITING_UPDATES);
    let settings = WatcherSettings::new(connection, &new_activity(), timing, false);
    // No pods are read, so there are no revisions of pods to wait for.
    settings.revisions.set_complete();
    tokio::spawn(ControlPlaneWatch::new(istio.clone(), settings, sender).run());
    let (mut istiods, mut config_maps) = (BTreeMap::new(), BTreeSet::new());
    let mut problem = format!("no answer within {:?}", timing.idle_timeout);
    let deadline = tokio::time::sleep(timing.idle_timeout);
    tokio::pin!(deadline);
    loop {
        let update = tokio::select! {
            Some(update) = updates.recv() => update,
            () = &mut deadline => return Err(FindError(problem)),
        };
        match update {
            WatchUpdate::Event(ClusterEvent::Synced(ObjectKind::ConfigMap)) => break,
            WatchUpdate::Event(ClusterEvent::Applied(object)) => match istio.find_istiod(&object) {
                Some(istiod) => drop(istiods.insert(object.reference(), istiod)),
                None => drop(config_maps.insert(object.reference())),
            },
            WatchUpdate::Event(ClusterEvent::Deleted { object, .. }) => {
                istiods.remove(&object);
                config_maps.remove(&object);
            }
            WatchUpdate::State(watched, WatchState::Withheld { why, .. }) if watched.scope == WatchScope::All => {
                return Err(FindError(why));
            }
            WatchUpdate::State(_, WatchState::Failing { why }) => problem = why,
            _ => {}
        }
    }
    let mut found = BTreeSet::new();
    for istiod in istiods.into_values() {
        config_maps.retain(|object| istiod.config_maps().all(|own| own != *object));
        found.insert(FoundControlPlane { namespace: istiod.namespace, revision: istiod.revision, is_managed: false });
    }
    for object in config_maps {
        let revision = object.name.strip_prefix("istio-").unwrap_or("default").to_owned();
        found.insert(FoundControlPlane { namespace: object.namespace, revision, is_managed: true });
    }
    Ok(found.into_iter().collect())
}
