//! Keeps the routes that only gateways use away from a node without a gateway's pod.
//!
//! The API server cannot select these routes, so their watches drop them. When the node's first gateway arrives, or
//! some time after its last one has gone, the watches list their objects again.

use super::WatchUpdate;
use super::sync_counter::SyncCounter;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tracer_istio::mesh::facts::Fact;
use tracer_objects::object::{ClusterEvent, Object, ObjectKind, ObjectRef};
use tracer_objects::{IstioInstallation, to_fact};

const ROUTE_KINDS: [ObjectKind; 5] = [
    ObjectKind::VirtualService,
    ObjectKind::HTTPRoute,
    ObjectKind::GRPCRoute,
    ObjectKind::TCPRoute,
    ObjectKind::TLSRoute,
];

/// The link between the watch of the node's pods and the watches of routes.
#[derive(Clone)]
pub(super) struct RouteGate {
    node: Arc<str>,
    /// Whether the node has a gateway's pod. `None` until the first list of pods has ended.
    has_gateway: watch::Sender<Option<bool>>,
    mode: watch::Sender<GateMode>,
}

#[derive(Clone)]
enum GateMode {
    Undecided,
    Drop,
    /// The counter has the kinds that are not listed in this mode yet.
    Keep(SyncCounter),
}

/// The gateways' pods on the node, as the watch of pods reports them.
pub(super) struct GatewayPods {
    gate: RouteGate,
    pods: BTreeSet<ObjectRef>,
    is_listing: bool,
}

/// The part of the gate in the watch of one kind of routes.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct RouteFilter {
    modes: watch::Receiver<GateMode>,
    has_mode: bool,
    keeps_all: bool,
    /// Set until this watch has a complete list with all routes.
    pending: Option<SyncCounter>,
    /// Whether a VirtualService of the mesh has delegates. A delegate does not name its roots, so all are then kept.
    keeps_delegates: bool,
    has_dropped_delegate: bool,
}

/// What a [`RouteFilter`] decides about an object.
pub(super) enum RouteFate {
    Kept,
    Dropped,
    /// The object needs others that were dropped.
    NeedsList,
}

impl RouteGate {
    pub(super) fn new(node: &str) -> Self {
        Self { node: node.into(), has_gateway: watch::Sender::new(None), mode: watch::Sender::new(GateMode::Undecided) }
    }

    /// Returns `None` for a kind that is no route.
    pub(super) fn create_filter(&self, kind: ObjectKind) -> Option<RouteFilter> {
        ROUTE_KINDS.contains(&kind).then(|| RouteFilter {
            modes: self.mode.subscribe(),
            has_mode: false,
            keeps_all: false,
            pending: None,
            keeps_delegates: false,
            has_dropped_delegate: false,
        })
    }

    pub(super) fn track_pods(&self) -> GatewayPods {
        GatewayPods { gate: self.clone(), pods: BTreeSet::new(), is_listing: false }
    }

    /// Switches the mode until the receiver of `updates` is dropped. The routes stay for `linger` after the last
    /// gateway, so that its last flows get their verdicts, and a restarting pod causes no lists.
    pub(super) async fn run(self, updates: mpsc::Sender<WatchUpdate>, linger: Duration) {
        tokio::select! {
            () = updates.closed() => {}
            _ = self.switch_modes(&updates, linger) => {}
        }
    }

    async fn switch_modes(&self, updates: &mpsc::Sender<WatchUpdate>, linger: Duration) -> Option<()> {
        let mut has_gateway = self.has_gateway.subscribe();
        loop {
            updates.send(WatchUpdate::Event(ClusterEvent::GatewayRoutesKept(false))).await.ok()?;
            if *has_gateway.wait_for(Option::is_some).await.ok()? == Some(false) {
                self.mode.send_replace(GateMode::Drop);
                has_gateway.wait_for(|has| *has == Some(true)).await.ok()?;
            }
            let listed = Arc::new(Notify::new());
            let counter =
                SyncCounter::new(ROUTE_KINDS.len(), ClusterEvent::GatewayRoutesKept(true), Arc::clone(&listed));
            self.mode.send_replace(GateMode::Keep(counter));
            listed.notified().await;
            loop {
                has_gateway.wait_for(|has| *has == Some(false)).await.ok()?;
                if tokio::time::timeout(linger, has_gateway.wait_for(|has| *has == Some(true))).await.is_err() {
                    break;
                }
            }
        }
    }
}

impl GatewayPods {
    pub(super) fn start_list(&mut self) {
        self.is_listing = true;
        self.pods.clear();
    }

    pub(super) fn end_list(&mut self) {
        self.is_listing = false;
        self.publish();
    }

    /// Lets the watches of routes start, although the pods cannot be listed.
    pub(super) fn note_failure(&self) {
        if self.gate.has_gateway.borrow().is_none() {
            self.gate.has_gateway.send_replace(Some(false));
        }
    }

    pub(super) fn update(&mut self, object: &Object) {
        if !matches!(object, Object::Pod(pod) if pod.spec.node_name == *self.gate.node) {
            return;
        }
        match to_fact(object, &IstioInstallation::default()) {
            Some(Fact::Pod(pod)) if pod.is_gateway() && !pod.gone => self.pods.insert(object.reference()),
            _ => self.pods.remove(&object.reference()),
        };
        self.publish();
    }

    pub(super) fn remove(&mut self, pod: &ObjectRef) {
        self.pods.remove(pod);
        self.publish();
    }

    fn publish(&self) {
        let has_gateway = Some(!self.pods.is_empty());
        if !self.is_listing {
            self.gate.has_gateway.send_if_modified(|known| std::mem::replace(known, has_gateway) != has_gateway);
        }
    }
}

impl RouteFilter {
    /// Takes the gate's mode for a new list. Waits until there is one.
    pub(super) async fn take_mode(&mut self) {
        let is_new = !std::mem::replace(&mut self.has_mode, true) || self.modes.has_changed().unwrap_or(false);
        if is_new && let Ok(mode) = self.modes.wait_for(|mode| !matches!(mode, GateMode::Undecided)).await {
            self.pending = if let GateMode::Keep(counter) = &*mode { Some(counter.clone()) } else { None };
            self.keeps_all = self.pending.is_some();
        }
    }

    /// Waits until the gate has another mode than this filter. Without a filter, waits forever.
    pub(super) async fn wait_for_switch(filter: Option<&Self>) {
        let Some(filter) = filter else { return std::future::pending().await };
        if filter.modes.clone().changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the counter that waits for this watch's list, once.
    pub(super) fn take_pending(&mut self) -> Option<SyncCounter> {
        self.pending.take()
    }

    pub(super) fn judge(&mut self, object: &Object) -> RouteFate {
        if self.keeps_all {
            return RouteFate::Kept;
        }
        match to_fact(object, &IstioInstallation::default()) {
            Some(fact) if fact.is_only_for_gateways() => RouteFate::Dropped,
            Some(Fact::VirtualService(delegate)) if delegate.hosts.is_empty() && !self.keeps_delegates => {
                self.has_dropped_delegate = true;
                RouteFate::Dropped
            }
            Some(Fact::VirtualService(root)) if root.http.iter().any(|route| route.delegate.is_some()) => {
                self.keeps_delegates = true;
                if std::mem::take(&mut self.has_dropped_delegate) { RouteFate::NeedsList } else { RouteFate::Kept }
            }
            _ => RouteFate::Kept,
        }
    }
}
