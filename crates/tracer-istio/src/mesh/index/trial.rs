//! Temporary changes of the index (see [`Trial`]), and the recent changes that a trial can take back.

use super::Index;
use crate::mesh::facts::{Delta, Fact, GatewayRoute, Kind, ObjectKey, UnreadObject};
use crate::mesh::hosts::SharedObjects;
use crate::mesh::push::MAX_PUSH_DELAY;
use crate::mesh::registry::RegistryService;
use crate::net::Ktime;
use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

/// An index with temporary changes, which are taken back when the `Trial` is dropped. Dropping it also restores the
/// index's change counter, `generation`, because a different value would invalidate all cached simulations.
#[derive(Debug)]
pub struct Trial<'i> {
    index: &'i mut Index,
    generation: u64,
    /// Restored too, because a tape lacks the questions that start trials, and must replay to the same records.
    latest_change: Ktime,
    /// For each change of the trial, how to take it back. The last entry is applied first.
    undo: Vec<Undo>,
}

/// A change that takes back another one.
#[derive(Debug)]
enum Undo {
    Delta(Ktime, Delta),
    /// Restores a ServiceEntry from its [`RegistryService`]s, because the index does not keep the original
    /// `Fact::ServiceEntry`.
    ServiceEntry(ObjectKey, SharedObjects<RegistryService>, Option<UnreadObject>),
}

impl Index {
    pub(crate) fn trial(&mut self) -> Trial<'_> {
        Trial { generation: self.generation, latest_change: self.latest_change, index: self, undo: Vec::new() }
    }
}

impl Trial<'_> {
    /// Adds or replaces an object. The caller must not change the uid or the addresses of a pod, because a trial cannot
    /// undo such a change. The index keeps a history of the pods that have had each address, and a new entry would stay
    /// in this history after the trial.
    ///
    /// Like a patch, the new fact leaves alone the parts of the object that facts lack.
    pub(crate) fn apply(&mut self, at: Ktime, fact: &Fact) {
        self.remember(at, fact.kind(), &fact.key());
        self.index.upsert(at, fact);
    }

    /// Replaces the parts that the fact of an object lacks. The trial must have applied the fact.
    pub(crate) fn set_left_out(&mut self, kind: Kind, key: &ObjectKey, left_out: Option<&UnreadObject>) {
        match left_out {
            Some(left_out) => self.index.unread.set(kind, key.clone(), left_out),
            None => self.index.unread.clear(kind, || key.clone()),
        };
    }

    /// Removes an object. Returns whether it existed.
    pub(crate) fn remove(&mut self, at: Ktime, kind: Kind, key: &ObjectKey) -> bool {
        self.remember(at, kind, key);
        self.index.unread.clear(kind, || key.clone());
        self.index.remove(at, kind, key)
    }

    /// Starts a trial on top of this one.
    pub(crate) fn nested(&mut self) -> Trial<'_> {
        self.index.trial()
    }

    /// Takes back a permanent change for the duration of the trial. `at` is the time of that change, and `undo` is the
    /// delta that reverses it.
    fn undo_change(&mut self, at: Ktime, undo: &Delta) {
        match undo {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => self.remember(at, fact.kind(), &fact.key()),
            Delta::Remove(kind, key) => self.remember(at, *kind, key),
            Delta::Synced(_) | Delta::Withheld(_) | Delta::OnDemand(_) => return,
        }
        self.index.apply(at, undo);
    }

    /// Records how to restore the current state of an object.
    fn remember(&mut self, at: Ktime, kind: Kind, key: &ObjectKey) {
        let entry = (kind == Kind::ServiceEntry).then(|| self.index.services.entry(key).cloned()).flatten();
        self.undo.push(match entry {
            Some(entry) => Undo::ServiceEntry(key.clone(), entry, self.index.left_out_of(kind, key).cloned()),
            None => Undo::Delta(at, self.index.undo_delta(kind, key)),
        });
    }

    /// Returns the number of changes so far. Pass it to `revert_to` to return to the current state later.
    pub(crate) fn change_count(&self) -> usize {
        self.undo.len()
    }

    /// Takes back all changes that were made since `change_count` returned `point`.
    pub(crate) fn revert_to(&mut self, point: usize) {
        for undo in self.undo.drain(point..).rev() {
            match undo {
                Undo::ServiceEntry(key, entry, unread) => {
                    if let Some(unread) = &unread {
                        self.index.unread.set(Kind::ServiceEntry, key.clone(), unread);
                    }
                    self.index.services.restore_entry(&key, entry);
                    self.index.relink_gateway_routes(&key);
                }
                Undo::Delta(at, delta) => {
                    self.index.apply(at, &delta);
                    if let Some(Fact::Pod(pod)) = delta.fact() {
                        self.index.addresses.undo_release(pod);
                    }
                }
            }
        }
    }

    /// Returns an object as it was before the trial. Returns `None` if the object is new, or if the trial did not
    /// change it. For a ServiceEntry, the result is always `None`.
    pub(crate) fn original(&self, object: &Fact) -> Option<Fact> {
        let (kind, key) = (object.kind(), object.key());
        let first = self.undo.iter().find_map(|undo| match undo {
            Undo::Delta(_, Delta::Remove(removed, removed_key)) if *removed == kind && *removed_key == key => {
                Some(None)
            }
            Undo::Delta(_, delta) => {
                delta.fact().filter(|fact| fact.kind() == kind && fact.key() == key).map(|fact| Some(Fact::clone(fact)))
            }
            Undo::ServiceEntry(..) => None,
        });
        first.flatten()
    }
}

impl Deref for Trial<'_> {
    type Target = Index;

    fn deref(&self) -> &Index {
        self.index
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        self.revert_to(0);
        self.index.generation = self.generation;
        self.index.latest_change = self.latest_change;
    }
}

impl Index {
    /// Returns a delta that, if applied later, puts an object back into its current state.
    pub(crate) fn undo_delta(&self, kind: Kind, key: &ObjectKey) -> Delta {
        let known = match kind {
            Kind::Namespace => self.namespaces.get(&key.name).cloned().map(Fact::Namespace),
            Kind::Node => self.nodes.get(&key.name).cloned().map(Fact::Node),
            Kind::Pod => self.known_pod(key).map(|pod| Fact::Pod(clone_object(pod))),
            Kind::Service => self.service(key).and_then(|service| service.to_service()).map(Fact::Service),
            Kind::EndpointSlice => self.slices.get(key).map(|slice| Fact::EndpointSlice(clone_object(slice))),
            Kind::MeshConfig => self.revisions.config_maps.get(key).cloned().map(Fact::MeshConfig),
            Kind::PeerAuthentication => {
                self.peer_authentications.get(key).map(|policy| Fact::PeerAuthentication(clone_object(policy)))
            }
            Kind::DestinationRule => {
                self.destination_rules.get(key).map(|rule| Fact::DestinationRule(clone_object(rule)))
            }
            Kind::Sidecar => self.sidecars.get(key).map(|sidecar| Fact::Sidecar(clone_object(sidecar))),
            Kind::VirtualService => {
                self.virtual_services.get(key).map(|service| Fact::VirtualService(clone_object(service)))
            }
            Kind::AuthorizationPolicy => {
                self.authorization_policies.get(key).map(|policy| Fact::AuthorizationPolicy(clone_object(policy)))
            }
            Kind::ControlPlane => self.revisions.deployments.get(key).cloned().map(Fact::ControlPlane),
            Kind::WorkloadEntry => {
                self.external_workloads.get(key).map(|workload| Fact::WorkloadEntry(clone_object(workload)))
            }
            Kind::RequestAuthentication => {
                self.request_authentications.get(key).map(|policy| Fact::RequestAuthentication(clone_object(policy)))
            }
            Kind::EnvoyFilter => self.envoy_filters.get(key).map(|filter| Fact::EnvoyFilter(clone_object(filter))),
            Kind::WasmPlugin => self.wasm_plugins.get(key).map(|plugin| Fact::WasmPlugin(clone_object(plugin))),
            Kind::TrafficExtension => {
                self.traffic_extensions.get(key).map(|plugin| Fact::TrafficExtension(clone_object(plugin)))
            }
            Kind::BackendTLSPolicy => {
                self.backend_tls_policies.get(key).map(|policy| Fact::BackendTLSPolicy(clone_object(policy)))
            }
            Kind::ProxyConfig => self.proxy_configs.get(key).map(|config| Fact::ProxyConfig(clone_object(config))),
            Kind::NetworkPolicy | crate::plugin_policy!(Kind) => self.network_policies.to_fact(kind, key),
            crate::plugin_config!(Kind) => self.plugins.to_fact(kind, key),
            crate::gateway_kind!(Kind) => self.gateways.to_fact(kind, key),
            Kind::RevisionTag => self.revisions.webhooks.get(&key.name).cloned().map(Fact::RevisionTag),
            Kind::HTTPRoute => self.gateway_route(kind, key).map(Fact::HTTPRoute),
            Kind::GRPCRoute => self.gateway_route(kind, key).map(Fact::GRPCRoute),
            Kind::TCPRoute => self.gateway_route(kind, key).map(Fact::TCPRoute),
            Kind::TLSRoute => self.gateway_route(kind, key).map(Fact::TLSRoute),
            // The index does not keep the original `Fact::ServiceEntry`, only the `RegistryService`s made from it.
            // `Trial` restores a ServiceEntry from these services instead.
            Kind::ServiceEntry => None,
        };
        match (known.map(Box::new), self.left_out_of(kind, key)) {
            (None, _) => Delta::Remove(kind, key.clone()),
            (Some(fact), None) => Delta::Upsert(fact),
            (Some(fact), Some(unread)) => Delta::UpsertPartly(fact, unread.clone()),
        }
    }

    fn gateway_route(&self, kind: Kind, key: &ObjectKey) -> Option<GatewayRoute> {
        self.virtual_services.gateway_route(kind, key).map(clone_object)
    }
}

fn clone_object<T: Clone>(shared: &Arc<T>) -> T {
    T::clone(shared)
}

/// The latest changes of Istio's configuration. Until istiod has pushed a change, proxies use the previous
/// configuration.
#[derive(Debug, Default)]
pub struct ConfigHistory {
    /// The time of each change, and the delta that reverses the change. The entries are in chronological order.
    changes: VecDeque<(Ktime, Delta)>,
}

/// The largest number of changes that a `ConfigHistory` keeps. This limit bounds the memory use if a controller
/// rewrites objects all the time.
const MAX_CHANGES: usize = 256;
/// How long a change is kept: for its push, and for the longest wait of a flow that began before the push.
const HISTORY_LENGTH: std::time::Duration = MAX_PUSH_DELAY.saturating_mul(3);

impl ConfigHistory {
    /// Records a change that is about to be applied. Ignores the objects that mesh-tracer gets when it first lists a
    /// kind. They existed before mesh-tracer started, so the proxies already have them.
    pub fn record(&mut self, index: &Index, at: Ktime, delta: &Delta) {
        let (kind, key) = match delta {
            Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => (fact.kind(), fact.key()),
            Delta::Remove(kind, key) => (*kind, key.clone()),
            Delta::Synced(_) | Delta::Withheld(_) | Delta::OnDemand(_) => return,
        };
        if !is_configuration(kind) || !index.is_synced(kind) {
            return;
        }
        let is_outdated = |(changed, _): &(Ktime, Delta)| at.since(*changed) > HISTORY_LENGTH;
        while self.changes.len() >= MAX_CHANGES || self.changes.front().is_some_and(is_outdated) {
            self.changes.pop_front();
        }
        self.changes.push_back((at, index.undo_delta(kind, &key)));
    }

    /// Returns the index with the configuration that proxies may still have had at the time `since`. This takes back
    /// all changes after `since`. It also takes back the changes made less than `MAX_PUSH_DELAY` before `since`,
    /// because istiod may not have pushed them by then. Returns `None` if there is nothing to take back.
    pub fn before<'i>(&self, index: &'i mut Index, since: Ktime) -> Option<Trial<'i>> {
        let is_recent = |changed: Ktime| changed >= since || since.since(changed) < MAX_PUSH_DELAY;
        let mut recent = self.changes.iter().rev().take_while(|(changed, _)| is_recent(*changed)).peekable();
        recent.peek()?;
        let mut trial = index.trial();
        recent.for_each(|(changed, undo)| trial.undo_change(*changed, undo));
        Some(trial)
    }
}

/// Returns whether `ConfigHistory` records changes of this kind. It records the kinds from which istiod builds the
/// routes and policies of proxies, with these exceptions:
///
/// - Endpoints: istiod pushes them separately and faster.
/// - ServiceEntries: `undo_delta` cannot restore them.
/// - Extensions such as EnvoyFilters: their effect is not simulated.
fn is_configuration(kind: Kind) -> bool {
    match kind {
        Kind::Service
        | Kind::MeshConfig
        | Kind::PeerAuthentication
        | Kind::DestinationRule
        | Kind::Sidecar
        | Kind::VirtualService
        | Kind::HTTPRoute
        | Kind::GRPCRoute
        | Kind::TCPRoute
        | Kind::TLSRoute
        | Kind::IstioGateway
        | Kind::Gateway
        | Kind::ListenerSet
        | Kind::BackendTLSPolicy
        | Kind::ReferenceGrant
        | Kind::RequestAuthentication
        | Kind::AuthorizationPolicy => true,
        Kind::Namespace
        | Kind::Node
        | Kind::Pod
        | Kind::EndpointSlice
        | Kind::ControlPlane
        | Kind::ServiceEntry
        | Kind::WorkloadEntry
        | Kind::EnvoyFilter
        | Kind::WasmPlugin
        | Kind::TrafficExtension
        | Kind::ProxyConfig
        | Kind::GatewayClass
        | Kind::Ingress
        | Kind::Secret
        | Kind::NetworkPolicy
        | crate::plugin_policy!(Kind)
        | crate::plugin_config!(Kind)
        | Kind::RevisionTag => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_does_not_advance_the_time_of_the_index() {
        let mut index = Index::default();
        let key = ObjectKey { namespace: "shop".into(), name: "web".into() };
        index.trial().remove(Ktime(7), Kind::Service, &key);
        assert_eq!(index.latest_change, Ktime(0));
    }

    #[test]
    fn keeps_the_latest_changes_while_a_verdict_can_need_them() {
        let (mut index, mut history) = (Index::default(), ConfigHistory::default());
        index.apply(Ktime(0), &Delta::Synced(Kind::Sidecar));
        let change = Delta::Remove(Kind::Sidecar, ObjectKey { namespace: "shop".into(), name: "web".into() });
        let last = MAX_CHANGES as u64;
        for at in 0..=last {
            history.record(&index, Ktime(at), &change);
        }
        assert!(history.changes.iter().map(|(at, _)| at.0).eq(1..=last));
        let later = Ktime(last) + HISTORY_LENGTH;
        assert!(history.before(&mut index, later).is_none());
        history.record(&index, later, &change);
        assert!(history.changes.iter().map(|(at, _)| *at).eq([Ktime(last), later]));
    }
}
