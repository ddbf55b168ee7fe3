//! Finds Istio's control planes, and watches their objects while they come and go.
//!
//! One watch searches all namespaces for the Deployments with istiod's label. Each ConfigMap that they name has a watch
//! of its own, so the daemon needs no permission for the ConfigMaps of other namespaces. If the search is forbidden,
//! the Deployments are watched by name too. The `Index` decides which of the reported objects count.

mod find;
mod plan;

pub use find::{FindError, FoundControlPlane, find_control_planes};
pub(super) use plan::{RevisionSightings, is_dns_label};

use super::collection::ApiCollection;
use super::request_limits::{Rate, TokenBucket};
use super::sync_counter::SyncCounter;
use super::timing::sleep_until;
use super::watcher::{ReceiverDropped, WatcherSettings};
use super::{WatchState, WatchUpdate};
use plan::{ConfigMapRole, FoundIstiod, FoundIstiods};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tracer_objects::IstioInstallation;
use tracer_objects::object::{ClusterEvent, Object, ObjectKind, ObjectRef};
use tracer_system::clock;
use tracing::{debug, warn};

/// The rate limit of new watches. A user who keeps replacing a Deployment would otherwise cause requests on every node.
const NEW_WATCHES: Rate = Rate { burst: 100, interval: Duration::from_secs(2) };

/// Watches the Deployments and ConfigMaps of all control planes.
pub(super) struct ControlPlaneWatch {
    istio: IstioInstallation,
    settings: WatcherSettings,
    updates: Sender<WatchUpdate>,
    istiods: FoundIstiods,
    /// The watches by name. The key of the search by label is `None`.
    watches: BTreeMap<Option<ObjectRef>, ObjectWatch>,
    new_watches: TokenBucket,
    /// Whether a planned watch waits for `new_watches`.
    is_limited: bool,
    /// The kinds whose initial watches have all ended their lists, or are forbidden.
    settled: BTreeSet<ObjectKind>,
    /// The last event that reported whether Deployments can be read at all.
    deployment_access: Option<ClusterEvent>,
    has_warned: bool,
}

/// A running watch. It ends when this value is dropped.
struct ObjectWatch {
    collection: ApiCollection,
    updates: Receiver<WatchUpdate>,
    is_listed: bool,
    state: Option<WatchState>,
    reported_state: Option<WatchState>,
    /// `None` for Deployments.
    role: Option<ConfigMapRole>,
    sent: SentConfigMap,
}

/// The last report about a ConfigMap.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SentConfigMap {
    Nothing,
    /// The object, or the placeholder of an object that cannot be decoded.
    Existing,
    Forbidden,
    Absent,
}

impl ObjectWatch {
    fn is_forbidden(&self) -> bool {
        matches!(self.state, Some(WatchState::Withheld { .. }))
    }

    fn is_settled(&self) -> bool {
        self.is_listed || self.is_forbidden()
    }

    /// Returns the event that reports what the lack of this ConfigMap means, if that has changed.
    fn take_placeholder(&mut self, object: &ObjectRef) -> Option<ClusterEvent> {
        let role = self.role.filter(|_| self.sent != SentConfigMap::Existing)?;
        let (sent, event) = match (&self.state, role) {
            (Some(WatchState::Withheld { rule, .. }), ConfigMapRole::Own | ConfigMapRole::Shared) => {
                let why = format!("access is forbidden; add {rule} to a role in the namespace {}", object.namespace);
                (SentConfigMap::Forbidden, ClusterEvent::unreadable_config_map(object, &why))
            }
            (Some(WatchState::Watching), ConfigMapRole::Shared) => {
                (SentConfigMap::Absent, ClusterEvent::absent_shared_config_map(object))
            }
            (Some(WatchState::Watching), _) | (_, ConfigMapRole::Guessed) => {
                (SentConfigMap::Nothing, ClusterEvent::deleted(object.clone()))
            }
            _ => return None,
        };
        (std::mem::replace(&mut self.sent, sent) != sent).then_some(event)
    }
}

impl ControlPlaneWatch {
    pub(super) fn new(istio: IstioInstallation, settings: WatcherSettings, updates: Sender<WatchUpdate>) -> Self {
        Self {
            istio,
            settings,
            updates,
            istiods: FoundIstiods::default(),
            watches: BTreeMap::new(),
            new_watches: TokenBucket::new(NEW_WATCHES),
            is_limited: false,
            settled: BTreeSet::new(),
            deployment_access: None,
            has_warned: false,
        }
    }

    /// Runs until the receiver of the updates is dropped. `Synced(ConfigMap)` is the last event of the initial sync.
    pub(super) async fn run(mut self) {
        let Err(ReceiverDropped) = self.follow().await;
    }

    async fn follow(&mut self) -> Result<std::convert::Infallible, ReceiverDropped> {
        let mut revisions = self.settings.revisions.subscribe();
        self.start_watch(None, None);
        loop {
            let next_start = self.is_limited.then(|| self.new_watches.available_at());
            tokio::select! {
                (key, update) = receive_any(&mut self.watches) => self.apply(key, update).await?,
                Ok(()) = revisions.changed() => {}
                () = sleep_until(next_start) => {}
                () = self.updates.closed() => return Err(ReceiverDropped),
            }
            self.reconcile().await?;
        }
    }

    async fn apply(&mut self, key: Option<ObjectRef>, update: WatchUpdate) -> Result<(), ReceiverDropped> {
        let Some(watch) = self.watches.get_mut(&key) else { return Ok(()) };
        let is_config_map = watch.role.is_some();
        match update {
            WatchUpdate::State(_, state) => watch.state = Some(state),
            WatchUpdate::Event(ClusterEvent::Synced(_)) => watch.is_listed = true,
            WatchUpdate::Event(event @ ClusterEvent::Applied(_)) if is_config_map => {
                watch.sent = SentConfigMap::Existing;
                self.send(event).await?;
            }
            WatchUpdate::Malformed { object, why } if is_config_map => {
                watch.sent = SentConfigMap::Existing;
                self.send(ClusterEvent::unreadable_config_map(&object, &why)).await?;
            }
            WatchUpdate::Event(event @ ClusterEvent::Deleted { .. }) if is_config_map => {
                watch.sent = SentConfigMap::Nothing;
                self.send(event).await?;
            }
            WatchUpdate::Event(ClusterEvent::Applied(object)) => self.add_deployment(object, key.is_none()).await?,
            WatchUpdate::Event(ClusterEvent::Deleted { object, .. }) => {
                self.remove_deployments(|other, _| *other == object).await?;
            }
            WatchUpdate::Relisted(relist) => {
                let is_listed = |object: &ObjectRef| relist.keys.contains(&object.namespace, &object.name);
                self.remove_deployments(|object, found| found.is_labelled && !is_listed(object)).await?;
            }
            other => self.updates.send(other).await.map_err(|_| ReceiverDropped)?,
        }
        Ok(())
    }

    async fn add_deployment(&mut self, object: Box<Object>, is_from_search: bool) -> Result<(), ReceiverDropped> {
        let deployment = object.reference();
        let Some(istiod) = self.istio.find_istiod(&object) else {
            return self.remove_deployments(|other, _| *other == deployment).await;
        };
        let created = object.metadata().creation_timestamp.clone();
        let is_labelled = is_from_search || self.istiods.is_labelled(&deployment);
        let evicted = self.istiods.insert(deployment.clone(), FoundIstiod { istiod, created, is_labelled });
        if evicted.as_ref() != Some(&deployment) {
            self.send(ClusterEvent::Applied(object)).await?;
        }
        let Some(evicted) = evicted else { return Ok(()) };
        if !std::mem::replace(&mut self.has_warned, true) {
            warn!(
                "the cluster has too many Deployments of istiod, so {evicted} is ignored; choose the control planes \
                 with --istio-namespace or --revisions"
            );
        }
        self.send(ClusterEvent::deleted(evicted)).await
    }

    async fn remove_deployments(
        &mut self,
        is_gone: impl Fn(&ObjectRef, &FoundIstiod) -> bool,
    ) -> Result<(), ReceiverDropped> {
        for deployment in self.istiods.remove_all(is_gone) {
            self.send(ClusterEvent::deleted(deployment)).await?;
        }
        Ok(())
    }

    /// Starts and ends watches as the known objects demand, and reports what has changed.
    async fn reconcile(&mut self) -> Result<(), ReceiverDropped> {
        self.is_limited = false;
        let search = self.watches.get(&None);
        let can_search = search.is_some_and(|search| search.is_listed && !search.is_forbidden());
        if search.is_some_and(ObjectWatch::is_settled) {
            let planned = self.istiods.plan_deployments(&self.istio, can_search);
            self.set_watches(ObjectKind::Deployment, planned.into_iter().map(|object| (object, None)).collect())
                .await?;
        }
        if self.is_settled(ObjectKind::Deployment) {
            self.settled.insert(ObjectKind::Deployment);
            self.report_deployment_access().await?;
        }
        let seen = self.settings.revisions.subscribe().borrow().clone();
        if self.settled.contains(&ObjectKind::Deployment) {
            let is_confirmed = |watch: &ObjectWatch| {
                watch.role == Some(ConfigMapRole::Guessed) && watch.sent == SentConfigMap::Existing
            };
            let confirmed = self.watches.iter().filter(|(_, watch)| is_confirmed(watch)).flat_map(|(key, _)| key);
            let mut planned = self.istiods.plan_config_maps(&self.istio, &seen, confirmed);
            if self.settings.reads_injectors {
                planned.extend(self.istiods.plan_injectors());
            }
            let planned = planned.into_iter().map(|(object, role)| (object, Some(role))).collect();
            self.set_watches(ObjectKind::ConfigMap, planned).await?;
        }
        let placeholder = |(key, watch): (&Option<ObjectRef>, &mut ObjectWatch)| watch.take_placeholder(key.as_ref()?);
        for event in self.watches.iter_mut().filter_map(placeholder).collect::<Vec<_>>() {
            self.send(event).await?;
        }
        self.report_states().await?;
        let is_planned = self.settled.contains(&ObjectKind::Deployment) && seen.is_complete;
        if is_planned && self.is_settled(ObjectKind::ConfigMap) && self.settled.insert(ObjectKind::ConfigMap) {
            self.send(ClusterEvent::Synced(ObjectKind::ConfigMap)).await?;
        }
        Ok(())
    }

    fn watches_of(&self, kind: ObjectKind) -> impl Iterator<Item = &ObjectWatch> {
        self.watches.values().filter(move |watch| watch.collection.kind == kind)
    }

    fn is_settled(&self, kind: ObjectKind) -> bool {
        !self.is_limited && self.watches_of(kind).all(ObjectWatch::is_settled)
    }

    /// Makes `planned` the set of the watches by name of one kind.
    async fn set_watches(
        &mut self,
        kind: ObjectKind,
        planned: BTreeMap<ObjectRef, Option<ConfigMapRole>>,
    ) -> Result<(), ReceiverDropped> {
        let is_needless = |object: &ObjectRef| object.kind == kind && !planned.contains_key(object);
        let ended: Vec<_> = self.watches.extract_if(.., |key, _| key.as_ref().is_some_and(is_needless)).collect();
        for (object, watch) in ended.into_iter().filter_map(|(key, watch)| Some((key?, watch))) {
            debug!("no longer watching {object}");
            self.remove_deployments(|other, found| *other == object && !found.is_labelled).await?;
            if watch.sent != SentConfigMap::Nothing {
                self.send(ClusterEvent::deleted(object)).await?;
            }
            let ended = WatchUpdate::State(watch.collection.watched(), WatchState::Ended);
            self.updates.send(ended).await.map_err(|_| ReceiverDropped)?;
        }
        for (object, role) in planned {
            let key = Some(object);
            match self.watches.get_mut(&key) {
                Some(watch) => watch.role = role,
                None if self.new_watches.available_at() > clock::ktime() => self.is_limited = true,
                None => self.start_watch(key, role),
            }
        }
        Ok(())
    }

    fn start_watch(&mut self, key: Option<ObjectRef>, role: Option<ConfigMapRole>) {
        self.new_watches.take(clock::ktime());
        let collection = key.clone().map_or_else(ApiCollection::of_istiods, ApiCollection::of_one_object);
        let (sender, updates) = channel(1);
        let listed = SyncCounter::new(1, ClusterEvent::Synced(collection.kind), Arc::default());
        tokio::spawn(self.settings.create_watcher(collection.clone(), sender, listed).run());
        let sent = SentConfigMap::Nothing;
        let watch =
            ObjectWatch { collection, updates, is_listed: false, state: None, reported_state: None, role, sent };
        self.watches.insert(key, watch);
    }

    async fn report_deployment_access(&mut self) -> Result<(), ReceiverDropped> {
        let kind = ObjectKind::Deployment;
        let can_read = self.watches_of(kind).any(|watch| !watch.is_forbidden());
        let event = if can_read { ClusterEvent::Synced(kind) } else { ClusterEvent::Withheld(kind) };
        if self.deployment_access.replace(event.clone()).as_ref() != Some(&event) {
            self.send(event).await?;
        }
        Ok(())
    }

    /// Reports the new states of the watches. A forbidden search is no problem as long as the Deployments can be read by
    /// name. Whether a forbidden ConfigMap is a problem depends on the pods, so the index decides that.
    async fn report_states(&mut self) -> Result<(), ReceiverDropped> {
        let mut updates = Vec::new();
        for (key, watch) in &mut self.watches {
            let is_required = key.as_ref().is_some_and(|object| object.kind == ObjectKind::Deployment);
            let state = match watch.state.clone() {
                Some(WatchState::Withheld { rule, why }) if is_required => WatchState::Forbidden { rule, why },
                Some(state) => state,
                None => continue,
            };
            if watch.reported_state.replace(state.clone()).as_ref() != Some(&state) {
                if self.settings.logs_refusals && matches!(state, WatchState::Forbidden { .. }) {
                    warn!("{}: {state}", watch.collection.watched());
                }
                updates.push(WatchUpdate::State(watch.collection.watched(), state));
            }
        }
        for update in updates {
            self.updates.send(update).await.map_err(|_| ReceiverDropped)?;
        }
        Ok(())
    }

    async fn send(&self, event: ClusterEvent) -> Result<(), ReceiverDropped> {
        self.updates.send(WatchUpdate::Event(event)).await.map_err(|_| ReceiverDropped)
    }
}

/// Returns the next update of any watch. The search comes last, so that a flood of Deployments cannot delay the others.
async fn receive_any(watches: &mut BTreeMap<Option<ObjectRef>, ObjectWatch>) -> (Option<ObjectRef>, WatchUpdate) {
    std::future::poll_fn(|context| {
        let ready = watches.iter_mut().rev().find_map(|(key, watch)| match watch.updates.poll_recv(context) {
            Poll::Ready(Some(update)) => Some((key.clone(), update)),
            _ => None,
        });
        ready.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}
