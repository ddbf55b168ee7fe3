//! The task that watches one collection. A collection is a set of objects that one request can list, such as the pods
//! of one node. The task finds the collection's API version, lists and watches the objects, and retries after errors.

use super::address_search::PodSightings;
use super::collection::{ApiCollection, ApiDiscovery};
use super::connection::{ApiConnection, ApiError, ApiErrorKind};
use super::control_planes::RevisionSightings;
use super::gateway_routes::{GatewayPods, RouteFate, RouteFilter, RouteGate};
use super::list_watch::{ListWatch, ListWatchEvent, ReceivedObject};
use super::network_policy_gate::{PolicyAccess, PolicyGates};
use super::rbac::RbacRule;
use super::sync_counter::SyncCounter;
use super::timing::{ApiTiming, Backoff, add_jitter};
use super::{ActivityByKind, WatchScope, WatchState, WatchUpdate};
use kube::Client;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Sender;
use tracer_objects::object::{ClusterEvent, Object, ObjectKind};
use tracer_objects::{KeySet, Relist};
use tracing::{debug, info, warn};

/// The values that the watchers of one cluster share.
#[derive(Clone)]
pub(super) struct WatcherSettings {
    pub(super) connection: Arc<ApiConnection>,
    pub(super) activity: ActivityByKind,
    pub(super) discovery: ApiDiscovery,
    pub(super) timing: ApiTiming,
    pub(super) streaming: bool,
    /// Gets the addresses of all received pods, if facts are read on demand.
    pub(super) addresses: Option<PodSightings>,
    /// Gets the revisions of all received pods.
    pub(super) revisions: RevisionSightings,
    pub(super) policy_gates: PolicyGates,
    /// `None` if all routes are kept.
    pub(super) route_gate: Option<RouteGate>,
    /// Whether the injectors' ConfigMaps are read. They are large, and matter only for pods that do not exist yet.
    pub(super) reads_injectors: bool,
    /// Whether missing permissions are logged. A snapshot returns them instead, and they become gaps of an answer.
    pub(super) logs_refusals: bool,
}

/// Watches one collection and sends its updates.
pub(super) struct CollectionWatcher {
    collection: ApiCollection,
    settings: WatcherSettings,
    updates: Sender<WatchUpdate>,
    unsynced: SyncCounter,
    /// Whether the initial list of this collection is complete.
    synced: bool,
    /// Whether this watcher has sent any object to `updates`. If so, the next list must also report which objects were
    /// deleted.
    has_sent_objects: bool,
    /// Whether `ClusterEvent::Withheld` is in effect for the kind.
    is_withheld: bool,
    state: Option<WatchState>,
    /// The API version of the latest requests.
    version: &'static str,
    backoff: Backoff,
    /// Set in the watch of the node's pods, if there is a `RouteGate`.
    gateway_pods: Option<GatewayPods>,
    /// Set in the watches of routes, if there is a `RouteGate`.
    routes: Option<RouteFilter>,
}

/// The receiver of the updates was dropped, so the watcher ends.
pub(super) struct ReceiverDropped;

/// The reason why the watcher stopped listing and watching its collection.
enum FollowEnd {
    ReceiverDropped,
    /// The server no longer serves the collection in this API version.
    NotFound,
}

impl WatcherSettings {
    pub(super) fn new(
        connection: &Arc<ApiConnection>,
        activity: &ActivityByKind,
        timing: &ApiTiming,
        streaming: bool,
    ) -> Self {
        Self {
            connection: Arc::clone(connection),
            activity: activity.clone(),
            discovery: ApiDiscovery::new(connection, timing),
            timing: timing.clone(),
            streaming,
            addresses: None,
            revisions: RevisionSightings::default(),
            policy_gates: PolicyGates::default(),
            route_gate: None,
            reads_injectors: false,
            logs_refusals: true,
        }
    }

    /// Returns a client that counts its responses as activity of this kind.
    pub(super) fn client(&self, kind: ObjectKind) -> Client {
        self.connection.client(self.activity.get(&kind).map_or_default(Arc::clone))
    }

    pub(super) fn create_watcher(
        &self,
        collection: ApiCollection,
        updates: Sender<WatchUpdate>,
        unsynced: SyncCounter,
    ) -> CollectionWatcher {
        let has_node_pods = collection.kind == ObjectKind::Pod && collection.namespace.is_none();
        CollectionWatcher {
            gateway_pods: self.route_gate.as_ref().filter(|_| has_node_pods).map(RouteGate::track_pods),
            routes: self.route_gate.as_ref().and_then(|gate| gate.create_filter(collection.kind)),
            collection,
            settings: self.clone(),
            updates,
            unsynced,
            synced: false,
            has_sent_objects: false,
            is_withheld: false,
            state: None,
            version: "v1",
            backoff: Backoff::new(self.timing.clone()),
        }
    }
}

impl CollectionWatcher {
    /// Watches the collection until the receiver is dropped.
    pub(super) async fn run(mut self) {
        while let Err(FollowEnd::NotFound) | Ok(()) = self.find_and_follow().await {}
    }

    /// Finds the API version of the collection, and watches the collection as long as the server serves that version.
    async fn find_and_follow(&mut self) -> Result<(), FollowEnd> {
        if let Some(routes) = &mut self.routes {
            tokio::select! {
                () = routes.take_mode() => {}
                () = self.updates.closed() => return Err(FollowEnd::ReceiverDropped),
            }
        }
        self.version = if self.collection.is_behind_gate() {
            self.pass_gate().await?
        } else if self.collection.is_custom() {
            match self.settings.discovery.find_version(self.collection.kind).await {
                Ok(Some(version)) => version,
                Ok(None) => {
                    self.report_not_served().await?;
                    return self.wait(add_jitter(self.settings.timing.absent_retry)).await;
                }
                Err(error) => return self.handle_error(&error).await,
            }
        } else {
            "v1"
        };
        let list_watch = ListWatch::new(
            self.settings.client(self.collection.kind),
            &self.collection,
            self.version,
            self.settings.timing.clone(),
            self.settings.streaming,
        );
        self.follow(list_watch).await
    }

    /// Waits until the policies of a namespace can be read, and returns their API version. The namespace does not wait
    /// for a kind that is forbidden or missing.
    async fn pass_gate(&mut self) -> Result<&'static str, FollowEnd> {
        let (gates, kind) = (self.settings.policy_gates.clone(), self.collection.kind);
        if let Some(version) = gates.wait_for(kind, |access| *access != PolicyAccess::Unknown).await {
            return Ok(version);
        }
        if std::mem::take(&mut self.has_sent_objects) {
            self.finish_list(Some(KeySet::default())).await?;
        }
        self.set_synced().await?;
        gates.wait_for(kind, |access| matches!(access, PolicyAccess::Open(_))).await.ok_or(FollowEnd::ReceiverDropped)
    }

    /// Returns `Ok` if the collection must be listed again, because other routes are kept.
    async fn follow(&mut self, mut list_watch: ListWatch) -> Result<(), FollowEnd> {
        // The names of the listed objects. The receiver of the updates uses the names to find deleted objects: it
        // removes every object of this collection that the list lacks. The first list needs no names, because the
        // receiver has no objects yet.
        let mut keys = None;
        let mut is_listing = false;
        loop {
            let event = tokio::select! {
                event = list_watch.next() => event,
                () = RouteFilter::wait_for_switch(self.routes.as_ref()) => return Ok(()),
                () = self.updates.closed() => return Err(FollowEnd::ReceiverDropped),
            };
            self.track_gateway_pods(event.as_ref().ok());
            let fate = match (&mut self.routes, &event) {
                (
                    Some(routes),
                    Ok(
                        ListWatchEvent::Listed(ReceivedObject::Valid(object))
                        | ListWatchEvent::Changed(ReceivedObject::Valid(object)),
                    ),
                ) => routes.judge(object),
                _ => RouteFate::Kept,
            };
            let event = match (fate, event) {
                (RouteFate::NeedsList, _) => return Ok(()),
                // The previous version of the route may have been kept.
                (RouteFate::Dropped, Ok(ListWatchEvent::Changed(object))) => {
                    Ok(ListWatchEvent::Deleted(ClusterEvent::deleted(object.reference())))
                }
                (RouteFate::Dropped, _) => continue,
                (RouteFate::Kept, event) => event,
            };
            match event {
                Ok(ListWatchEvent::ListStarted) => {
                    is_listing = true;
                    self.set_state(WatchState::Listing).await?;
                    keys = self.has_sent_objects.then(KeySet::default);
                }
                Ok(ListWatchEvent::Listed(object)) => {
                    if let Some(keys) = &mut keys {
                        let reference = object.reference();
                        keys.insert(&reference.namespace, &reference.name);
                    }
                    self.send_object(object).await?;
                }
                Ok(ListWatchEvent::ListComplete) => {
                    is_listing = false;
                    if !list_watch.was_watch_lost() {
                        self.backoff.reset();
                    }
                    self.finish_list(keys.take()).await?;
                }
                Ok(ListWatchEvent::Alive) => self.confirm_watch().await?,
                Ok(ListWatchEvent::Changed(object)) => {
                    self.confirm_watch().await?;
                    self.send_object(object).await?;
                }
                Ok(ListWatchEvent::Deleted(deletion)) => {
                    // A deletion can arrive in the middle of a streaming list. In that case, the state must remain
                    // `Listing`.
                    if !is_listing {
                        self.confirm_watch().await?;
                    }
                    self.send(WatchUpdate::Event(deletion)).await?;
                }
                Err(error) if error.kind == ApiErrorKind::NotFound && self.collection.is_custom() => {
                    // While a CRD is created or deleted, the discovery API may name a kind that the server does not
                    // serve.
                    let delay = self.backoff.next_delay();
                    self.wait(delay).await?;
                    return Err(FollowEnd::NotFound);
                }
                Err(error) => self.handle_error(&error).await?,
            }
        }
    }

    /// `event` is `None` for an error.
    fn track_gateway_pods(&mut self, event: Option<&ListWatchEvent>) {
        let Some(pods) = &mut self.gateway_pods else { return };
        match event {
            None => pods.note_failure(),
            Some(ListWatchEvent::ListStarted) => pods.start_list(),
            Some(ListWatchEvent::ListComplete) => pods.end_list(),
            Some(
                ListWatchEvent::Listed(ReceivedObject::Valid(pod))
                | ListWatchEvent::Changed(ReceivedObject::Valid(pod)),
            ) => {
                pods.update(pod);
            }
            Some(ListWatchEvent::Deleted(ClusterEvent::Deleted { object, .. })) => pods.remove(object),
            Some(_) => {}
        }
    }

    async fn send_object(&mut self, object: ReceivedObject) -> Result<(), ReceiverDropped> {
        if let ReceivedObject::Valid(object) = &object
            && let Object::Pod(pod) = &**object
        {
            self.settings.addresses.iter().for_each(|addresses| addresses.add(pod));
            self.settings.revisions.add(pod);
        }
        let update = match object {
            ReceivedObject::Valid(object) => WatchUpdate::Event(ClusterEvent::Applied(object)),
            ReceivedObject::Malformed { object, why } => WatchUpdate::Malformed { object, why },
        };
        self.has_sent_objects = true;
        self.send(update).await
    }

    /// Reports that the watch works, or that it works again after an error.
    async fn confirm_watch(&mut self) -> Result<(), ReceiverDropped> {
        self.backoff.reset();
        self.set_state(WatchState::Watching).await
    }

    /// Reports the objects that were deleted since the previous list. Then reports that the new list is complete.
    async fn finish_list(&mut self, keys: Option<KeySet>) -> Result<(), ReceiverDropped> {
        if let Some(keys) = keys {
            let ApiCollection { kind, node, namespace, .. } = self.collection.clone();
            match self.collection.single_object() {
                Some(object) if keys.contains(&object.namespace, &object.name) => {}
                Some(object) => self.send(WatchUpdate::Event(ClusterEvent::deleted(object))).await?,
                None => self.send(WatchUpdate::Relisted(Relist { kind, node, namespace, keys })).await?,
            }
        }
        self.set_state(WatchState::Watching).await?;
        self.set_synced().await
    }

    /// Reports that the server lacks the kind. If objects were sent earlier, an empty relist removes them.
    async fn report_not_served(&mut self) -> Result<(), ReceiverDropped> {
        self.backoff.reset();
        if std::mem::take(&mut self.has_sent_objects) {
            let relist = Relist { kind: self.collection.kind, node: None, namespace: None, keys: KeySet::default() };
            self.send(WatchUpdate::Relisted(relist)).await?;
        }
        self.set_state(WatchState::NotServed).await?;
        self.set_synced().await
    }

    /// Records that the initial list of this collection is complete.
    ///
    /// The collections of a namespace that is watched on demand share a `SyncCounter`. The watcher that
    /// completes its list last reports the namespace as synced.
    async fn set_synced(&mut self) -> Result<(), ReceiverDropped> {
        self.report_all_routes().await?;
        if std::mem::replace(&mut self.synced, true) { Ok(()) } else { self.count_list(&self.unsynced.clone()).await }
    }

    /// Records that this watch has reported all routes that it can read.
    async fn report_all_routes(&mut self) -> Result<(), ReceiverDropped> {
        match self.routes.as_mut().and_then(RouteFilter::take_pending) {
            Some(counter) => self.count_list(&counter).await,
            None => Ok(()),
        }
    }

    async fn count_list(&self, counter: &SyncCounter) -> Result<(), ReceiverDropped> {
        if let Some(event) = counter.complete_one() {
            self.send(WatchUpdate::Event(event)).await?;
            counter.reported.notify_one();
        }
        Ok(())
    }

    /// Reports an error, and waits before the next attempt.
    async fn handle_error(&mut self, error: &ApiError) -> Result<(), FollowEnd> {
        let why = error.why.clone();
        let delay = if error.kind == ApiErrorKind::Forbidden {
            let rule = RbacRule::for_collection(&self.collection).to_string();
            let is_required = !self.collection.is_of_control_plane() && !self.collection.kind.is_optional();
            let state =
                if is_required { WatchState::Forbidden { rule, why } } else { WatchState::Withheld { rule, why } };
            self.set_state(state).await?;
            self.report_all_routes().await?;
            if self.collection.is_behind_gate() {
                self.set_synced().await?;
            }
            add_jitter(self.settings.timing.absent_retry)
        } else {
            self.set_state(WatchState::Failing { why }).await?;
            self.backoff.next_delay().max(error.retry_after())
        };
        self.wait(delay).await
    }

    async fn wait(&self, delay: Duration) -> Result<(), FollowEnd> {
        tokio::select! {
            () = tokio::time::sleep(delay) => Ok(()),
            () = RouteFilter::wait_for_switch(self.routes.as_ref()) => Ok(()),
            () = self.updates.closed() => Err(FollowEnd::ReceiverDropped),
        }
    }

    /// Reports a new state, and logs it if it is relevant for the user. A repeated state is ignored.
    async fn set_state(&mut self, state: WatchState) -> Result<(), ReceiverDropped> {
        if self.state.as_ref() == Some(&state) {
            return Ok(());
        }
        let watched = self.collection.watched();
        match &state {
            WatchState::Watching | WatchState::Listing | WatchState::Ended => {}
            // No answer has a gap for this kind.
            WatchState::Withheld { .. } if watched.kind == ObjectKind::MutatingWebhookConfiguration => {
                info!("{watched}: {state}");
            }
            WatchState::Forbidden { .. } | WatchState::Withheld { .. } if !self.settings.logs_refusals => {
                debug!("{watched}: {state}");
            }
            // Most clusters lack the kinds of the network plugins.
            WatchState::NotServed if watched.kind.fact_kind().is_of_plugin() => debug!("{watched}: {state}"),
            WatchState::Withheld { .. } if watched.kind.is_optional() => info!("{watched}: {state}"),
            WatchState::Withheld { .. } => debug!("{watched}: {state}"),
            WatchState::NotServed => info!("{watched}: {state}"),
            WatchState::Forbidden { .. } | WatchState::Failing { .. } => warn!("{watched}: {state}"),
        }
        if watched.kind == ObjectKind::Pod && matches!(state, WatchState::Watching | WatchState::Forbidden { .. }) {
            self.settings.revisions.set_complete();
        }
        if watched.scope == WatchScope::All && !self.collection.is_of_control_plane() {
            self.report_access(&state).await?;
        }
        if self.collection.is_gate {
            self.settings.policy_gates.note_state(watched.kind, &state, self.version);
        }
        self.state = Some(state.clone());
        self.send(WatchUpdate::State(watched, state)).await
    }

    /// Reports that the whole kind is forbidden, or that it no longer is.
    async fn report_access(&mut self, state: &WatchState) -> Result<(), ReceiverDropped> {
        let is_withheld = match state {
            WatchState::Forbidden { .. } | WatchState::Withheld { .. } => true,
            WatchState::Watching | WatchState::NotServed => false,
            _ => return Ok(()),
        };
        let kind = self.collection.kind;
        match (std::mem::replace(&mut self.is_withheld, is_withheld), is_withheld) {
            (false, true) => self.send(WatchUpdate::Event(ClusterEvent::Withheld(kind))).await,
            // Before the initial list, `set_synced` sends this event.
            (true, false) if self.synced => self.send(WatchUpdate::Event(ClusterEvent::Synced(kind))).await,
            _ => Ok(()),
        }
    }

    async fn send(&self, update: WatchUpdate) -> Result<(), ReceiverDropped> {
        self.updates.send(update).await.map_err(|_| ReceiverDropped)
    }
}

impl From<ReceiverDropped> for FollowEnd {
    fn from(ReceiverDropped: ReceiverDropped) -> Self {
        FollowEnd::ReceiverDropped
    }
}
