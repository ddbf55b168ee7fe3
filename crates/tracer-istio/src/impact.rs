//! The impact of a change on calls: what Istio does with each call before and after the change.
//!
//! 1. The module `change` applies the change to the facts, as `kubectl apply` and Kubernetes' controllers would.
//! 2. [`CallPrediction`] has the verdict on a call, and [`Effect`] compares two predictions.
//! 3. The module `tracked` adds what these two leave out: open connections, diversions (`reach`), and doubts.
//! 4. The module `connection` describes a connection by its workloads instead of its pods, so that it can still be
//!    evaluated after the pods are gone.
//! 5. The module `repair` finds the objects and restarts that keep the calls working.
//! 6. The module `strict` finds the policies with which a namespace can require mutual TLS.
//! 7. The module `istiod` finds the proxies that lose their control plane.
//! 8. The module `routes` judges the routes of gateways by derived calls.
//! 9. The module `migration` reviews the move of a namespace to ambient mode.
//! 10. The module `access` compares policies for the clients that no call shows.
//! 11. The module `border` compares what other clusters depend on.

mod access;
mod blame;
mod applied;
mod border;
mod change;
mod connection;
mod istiod;
mod migration;
mod network_policies;
mod other_policies;
mod peers;
mod reach;
mod refused_edits;
mod repair;
mod routes;
mod strict;
mod tracked;

pub use access::{AccessLoss, ServerComparison, find_access_losses, hide_policies};
pub use blame::describe_network_cause;
pub use border::BorderState;
pub use change::{ChangedObject, InvalidChange, ObjectAction, is_unsimulated};
pub use connection::{
    DistinctConnection, Peer, SentBytes, SentKind, UnresolvedPeer, WorkloadPods, restore_ended_pods, restore_replicas,
};
pub use istiod::{LostIstiod, UsedIstiod};
pub use migration::{LossKind, Migration, MigrationLoss, label_for_ambient, review_migration};
pub use network_policies::{PolicyPlan, find_policy_plan};
pub use other_policies::OtherPolicies;
pub use reach::{Diversion, Listener};
pub use refused_edits::PolicyVersions;
pub use repair::{CallRepair, RepairMeans, RepairPlan};
pub use routes::{GatewayState, RouteChange, TrackedRoutes};
pub use strict::{StrictPlan, find_strict_plan};
pub use tracked::{CallChange, EffectDoubt, OldRoute, TrackedCall, find_caveat_object, find_caveats};

use crate::mesh::facts::{Delta, Kind, ObjectKey, Pod, ServerTlsMode};
use crate::mesh::gateway::ObjectField;
use crate::mesh::index::{AddressOwner, Index, Trial};
use crate::net::{Endpoint, Ktime, Name};
use crate::predict::predict_from;
use crate::verdict::{Basis, CandidateReason, Causes, Class, Reason, Security, Verdict};
use crate::walk::outcome::{Call, CallSource, Caveat, HopTarget, Outcome};
use crate::walk::walk;
use reach::Reach;
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet, FxHasher};
use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

/// The user and group ID of a sidecar. The capture rules exempt both.
pub const PROXY_USER: u32 = 1337;

/// The facts as they are after a change. Dropping this value undoes the change.
#[derive(Debug)]
pub struct ChangedFacts<'i> {
    trial: Trial<'i>,
    as_of: Ktime,
    objects: Vec<ChangedObject>,
    /// The objects that the change creates, configures or deletes.
    changed: HashSet<(Kind, ObjectKey)>,
    /// The namespaces of these objects. A Namespace counts as being in itself.
    changed_namespaces: HashSet<Name>,
    /// The addresses of the Services that the change replaces or deletes, with their Service and its TCP ports.
    released: HashMap<IpAddr, (ObjectKey, Vec<u16>)>,
    /// The node ports of these Services.
    released_node_ports: HashSet<u16>,
    /// The pods that the change deletes.
    deleted_pods: HashMap<ObjectKey, Arc<Pod>>,
    /// The pods whose application has the proxy's user or group ID after the change.
    proxy_users: HashSet<ObjectKey>,
}

/// The predicted verdict on a call, with the values that [`Effect::between`] needs to compare two predictions.
#[derive(Clone, PartialEq, Debug)]
pub struct CallPrediction {
    pub verdict: Verdict,
    reach: Reach,
    /// The caveats by which the call may be rejected, whatever the verdict is, and the findings about it.
    caveats: Vec<Caveat>,
    /// The ends of the call as a network policy sees them. Empty unless the decision of such a policy is unknown.
    peers: Vec<peers::PeerView>,
    /// How the call passes gateways. `None` unless it reaches one whose routes are simulated.
    gateway: Option<Box<GatewayPrediction>>,
    /// Hash of the addresses to which the connection may lead.
    destinations: u64,
    /// Hash of all outcomes.
    outcomes: u64,
}

/// The part of a prediction that lies at and behind gateways.
#[derive(Clone, PartialEq, Debug)]
struct GatewayPrediction {
    /// Whether every connection that a gateway opens has mutual TLS. `None` if no gateway opens one.
    has_mutual_tls: Option<bool>,
    /// The field at which a gateway ends or forwards the call. A rejection takes precedence.
    decided_by: Option<ObjectField>,
    /// A hash of the way to the gateway, if derived calls cover all that the gateway does with this one.
    covered_way: Option<u64>,
}

/// The difference that a change makes to a call.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Effect {
    /// The call gets through before the change, and is rejected after it.
    Breaks,
    /// The call loses mutual TLS.
    Decrypts,
    /// The facts are not enough to predict what happens.
    Unknown,
    /// The call is rejected before the change, and gets through after it.
    Mends,
    /// The call gets mutual TLS.
    Encrypts,
    /// The call takes another route, reaches another destination, or is rejected for another reason.
    Reroutes,
    None,
}

impl<'i> ChangedFacts<'i> {
    /// Applies manifests and deletions, in their order. Fails for an object that the API server would reject.
    pub fn new(index: &'i mut Index, change: &[Delta], as_of: Ktime) -> Result<Self, InvalidChange> {
        let mut changed = Self::unchanged(index, as_of);
        changed.apply(change)?;
        Ok(changed)
    }

    fn unchanged(index: &'i mut Index, as_of: Ktime) -> Self {
        Self {
            trial: index.trial(),
            as_of,
            objects: Vec::new(),
            changed: HashSet::default(),
            changed_namespaces: HashSet::default(),
            released: HashMap::default(),
            released_node_ports: HashSet::default(),
            deleted_pods: HashMap::default(),
            proxy_users: HashSet::default(),
        }
    }

    /// Returns what happened to each object of the change.
    pub fn objects(&self) -> &[ChangedObject] {
        &self.objects
    }

    /// Returns the facts after the change.
    pub fn index(&self) -> &Index {
        &self.trial
    }

    /// Predicts a call after the change.
    pub fn predict(&self, call: &Call) -> CallPrediction {
        let outcomes = walk(&self.trial, call, self.as_of);
        if self.leads_nowhere(call, &outcomes) {
            return CallPrediction::unanswered(hash_outcomes(&outcomes));
        }
        CallPrediction::from_outcomes(&self.trial, call, self.as_of, &outcomes)
    }

    /// Lets the application of these pods run with the ID [`PROXY_USER`].
    pub fn run_as_proxy(&mut self, pods: Vec<ObjectKey>) {
        self.proxy_users.extend(pods);
    }

    fn has_changed(&self, kind: Kind, key: &ObjectKey) -> bool {
        self.changed.contains(&(kind, key.clone()))
    }

    /// Returns whether the change creates, configures or deletes an object in one of these namespaces, or one for the
    /// whole mesh.
    fn has_changed_in<'n>(&self, mut namespaces: impl Iterator<Item = &'n Name>) -> bool {
        self.changed_namespaces.contains(&self.trial.mesh_config(None).root_namespace)
            || namespaces.any(|namespace| self.changed_namespaces.contains(namespace))
    }

    /// Returns the objects of the change that are not known to stay the same.
    fn touched_objects(&self) -> impl Iterator<Item = &ChangedObject> {
        self.objects.iter().filter(|object| object.action != ObjectAction::Unchanged)
    }

    /// Returns the call as it is made after the change. If the change deletes the client, another pod of its workload
    /// makes the call. Returns `None` if no such pod is left, or if the call is a probe of a deleted pod.
    fn find_remaining_call<'c>(&self, call: &'c Call) -> Option<Cow<'c, Call>> {
        if matches!(&call.from, CallSource::Pod(key) if self.proxy_users.contains(key)) {
            return Some(Cow::Owned(Call { uid: Some(PROXY_USER), ..call.clone() }));
        }
        let deleted = match &call.from {
            _ if self.deleted_pods.is_empty() => None,
            _ if self.find_probed_pod(call).is_some_and(|pod| self.trial.known_pod(&pod.key).is_none()) => return None,
            CallSource::Pod(key) => self.deleted_pods.get(key).filter(|_| self.trial.known_pod(key).is_none()),
            CallSource::Ip(ip) => match self.trial.address_owner(*ip, self.as_of) {
                AddressOwner::Tombstone(pod) => self.deleted_pods.get(&pod.key),
                _ => None,
            },
        };
        let Some(deleted) = deleted else { return Some(Cow::Borrowed(call)) };
        let pods = self.trial.pods_in(&deleted.key.namespace);
        let siblings = pods.filter(|pod| pod.workload == deleted.workload && !pod.ips.contains(&call.to.ip));
        let sibling = siblings.map(|pod| &pod.key).min()?;
        Some(Cow::Owned(Call { from: CallSource::Pod(sibling.clone()), ..call.clone() }))
    }

    /// Returns the called pod if the client is its node. The kubelet's probes follow the pod's spec, and end with it.
    fn find_probed_pod(&self, call: &Call) -> Option<&Arc<Pod>> {
        let CallSource::Ip(from) = call.from else { return None };
        match [from, call.to.ip].map(|ip| self.trial.address_owner(ip, self.as_of)) {
            [AddressOwner::Node(node), AddressOwner::Pod(pod) | AddressOwner::Tombstone(pod)] if pod.node == *node => {
                Some(pod)
            }
            _ => None,
        }
    }

    /// Returns the host to which DNS leads the clients, if the change turns the called Service into an ExternalName.
    fn find_new_alias(&self, call: &Call) -> Option<Diversion> {
        let (service, _) = self.released.get(&call.to.ip)?;
        let host = self.trial.service(service)?.alias_of.clone()?;
        let mut services = self.trial.services_named(host.trim_end_matches('.')).iter();
        Some(Diversion { leaves_cluster: services.all(|service| service.mesh_external), host: Some(host) })
    }

    /// Returns whether the change has removed the address or the port of the called Service, and no proxy routes the
    /// call elsewhere.
    fn leads_nowhere(&self, call: &Call, outcomes: &[Outcome]) -> bool {
        let goes_on = |outcome: &Outcome| {
            outcome
                .path
                .hop
                .as_ref()
                .is_some_and(|hop| hop.to == HopTarget::OriginalDst(call.to) && hop.cluster.is_none())
        };
        if self.released.is_empty() && self.released_node_ports.is_empty() {
            return false;
        }
        let owner = self.trial.address_owner(call.to.ip, self.as_of);
        let was_forwarded = match (owner, self.released.get(&call.to.ip)) {
            (AddressOwner::Node(_), _) => self.released_node_ports.contains(&call.to.port),
            (AddressOwner::Pod(_), _) | (_, None) => false,
            (AddressOwner::Service(_), Some((_, ports))) => ports.contains(&call.to.port),
            (_, Some(_)) => true,
        };
        was_forwarded
            && self.trial.forwarded_port(owner, call.to.port).is_none_or(|(_, port)| port.is_datagram())
            && outcomes.iter().any(goes_on)
    }
}

impl CallPrediction {
    pub fn new(index: &Index, call: &Call, as_of: Ktime) -> Self {
        Self::from_outcomes(index, call, as_of, &walk(index, call, as_of))
    }

    /// Returns the namespaces of the pods and Services that the connection may reach.
    pub fn namespaces(&self) -> &[Name] {
        &self.reach.namespaces
    }

    /// Returns the hosts of the Services that choose the endpoint.
    pub fn hosts(&self) -> &[Name] {
        &self.reach.hosts
    }

    /// Returns the namespace and the name of each workload that the call may reach.
    pub fn workloads(&self) -> &[ObjectKey] {
        &self.reach.workloads
    }

    /// Returns the caveats by which the call may be rejected, and the findings about it.
    pub fn caveats(&self) -> &[Caveat] {
        &self.caveats
    }

    /// Returns whether the call reaches a port that no container declares, and that `before` did not reach.
    pub fn has_lost_port(&self, before: &Self) -> bool {
        self.reach.undeclared_listener().is_some_and(|own| before.reach.undeclared_listener() != Some(own))
    }

    /// Returns the caveats for the fields and values that the facts lack of the objects on the call's path.
    pub fn left_out(&self) -> impl Iterator<Item = &Caveat> {
        self.caveats.iter().filter(|caveat| {
            matches!(
                caveat,
                Caveat::Field { .. } | Caveat::Unread { .. } | Caveat::Injection(..) | Caveat::UncheckedVersion(_)
            )
        })
    }

    pub fn from_outcomes(index: &Index, call: &Call, as_of: Ktime, outcomes: &[Outcome]) -> Self {
        let (mut caveats, mut listed) = (Vec::new(), HashSet::default());
        for caveat in outcomes.iter().flat_map(|outcome| &outcome.caveats) {
            let matters = caveat.can_hide_failure() || matches!(caveat, Caveat::Finding(..));
            if matters && !matches!(caveat, Caveat::CutLifeline(_)) && listed.insert(caveat) {
                caveats.push(caveat.clone());
            }
        }
        Self {
            verdict: predict_from(index, call, as_of, outcomes),
            reach: Reach::new(index, outcomes, as_of),
            peers: if caveats.iter().any(peers::is_about_peers) {
                peers::find_views(index, call, as_of)
            } else {
                Vec::new()
            },
            caveats,
            gateway: GatewayPrediction::new(outcomes).map(Box::new),
            destinations: hash_destinations(outcomes),
            outcomes: hash_outcomes(outcomes),
        }
    }

    /// Returns the prediction for a call to an address or a Service port that no longer exists. Depending on the
    /// network, the connection times out or the address is reported as unreachable.
    fn unanswered(outcomes: u64) -> Self {
        let candidate = |reason| CandidateReason { reason, cause: None };
        let verdict = Verdict {
            class: Class::Rejected,
            reason: None,
            causes: Causes::new(),
            kernel: None,
            security: Security::Unknown,
            basis: Basis::Predicted,
            candidates: [Reason::TimedOut, Reason::Unreachable].map(candidate).into(),
        };
        // Although the change removes the address, the simulated outcomes may be the same as before the change.
        // `Effect::between` would then find equal hashes and report no effect. Inverting the hash (`!`) prevents this.
        Self {
            verdict,
            reach: Reach::default(),
            caveats: Vec::new(),
            peers: Vec::new(),
            gateway: None,
            destinations: 0,
            outcomes: !outcomes,
        }
    }

    /// Returns the field at which a gateway ends or forwards the call.
    pub fn gateway_decision(&self) -> Option<&ObjectField> {
        self.gateway.as_ref()?.decided_by.as_ref()
    }
}

impl GatewayPrediction {
    fn new(outcomes: &[Outcome]) -> Option<Self> {
        let ends =
            outcomes.iter().filter_map(|own| Some((own.reason.class() != Class::Rejected, own.gateways.last()?)));
        let decided_by = ends.min_by_key(|(is_delivered, _)| *is_delivered)?.1.decided_by.clone();
        let opened = outcomes.iter().flat_map(|own| &own.gateways).filter(|passage| passage.hop.is_some());
        let is_covered = |own: &Outcome| {
            own.gateways.first().is_some_and(|first| first.reads_http && first.tls != Some(ServerTlsMode::IstioMutual))
        };
        let way = || {
            let mut ways: Vec<_> = outcomes.iter().map(|own| hash(&(own.security, &own.gateways[0].pod))).collect();
            ways.sort_unstable();
            ways.dedup();
            hash(&ways)
        };
        Some(Self {
            has_mutual_tls: opened.map(|passage| passage.security == Security::MutualTls).min(),
            decided_by,
            covered_way: outcomes.iter().all(is_covered).then(way),
        })
    }
}

impl Effect {
    pub const ALL: [Effect; 7] = [
        Effect::Breaks,
        Effect::Decrypts,
        Effect::Unknown,
        Effect::Mends,
        Effect::Encrypts,
        Effect::Reroutes,
        Effect::None,
    ];

    /// Returns the effect of a change on one call.
    pub fn between(before: &CallPrediction, after: &CallPrediction) -> Self {
        if before.outcomes == after.outcomes {
            return Effect::None;
        }
        Self::between_verdicts(before, after, before.destinations != after.destinations)
    }

    /// Like [`Self::between`], for predictions with facts whose addresses cannot be compared.
    pub fn between_meshes(before: &CallPrediction, after: &CallPrediction) -> Self {
        Self::between_verdicts(before, after, false)
    }

    fn between_verdicts(before: &CallPrediction, after: &CallPrediction, has_other_destinations: bool) -> Self {
        let (old, new) = (&before.verdict, &after.verdict);
        let is_open = |verdict: &Verdict| verdict.class == Class::Undetermined;
        if is_open(old) || is_open(new) {
            return Effect::Unknown;
        }
        let is_same_verdict = old.reason == new.reason && old.candidates == new.candidates;
        let on_route = if is_same_verdict && !has_other_destinations { Effect::None } else { Effect::Reroutes };
        let behind = [before, after].map(|own| own.gateway.as_ref().and_then(|gateway| gateway.has_mutual_tls));
        match (old.class == Class::Rejected, new.class == Class::Rejected) {
            (false, true) => Effect::Breaks,
            (true, false) => Effect::Mends,
            (true, true) if is_same_verdict => Effect::None,
            (true, true) => Effect::Reroutes,
            (false, false) if behind == [Some(true), Some(false)] => Effect::Decrypts,
            (false, false) if behind == [Some(false), Some(true)] && old.security == new.security => Effect::Encrypts,
            (false, false) => match (old.security, new.security) {
                (Security::MutualTls, Security::MutualTls) => on_route,
                // `Security::Unknown` means that the possible outcomes differ in their security.
                (old, new) if (old == Security::Unknown) != (new == Security::Unknown) => Effect::Unknown,
                (_, Security::MutualTls) => Effect::Encrypts,
                (Security::MutualTls, _) => Effect::Decrypts,
                _ => on_route,
            },
        }
    }

    /// Like [`Self::between`], but for a call whose last observed connection worked. If the call is rejected after the
    /// change, the result is `Breaks`, even if the facts are not enough for a verdict before the change.
    pub fn on_working_call(before: &CallPrediction, after: &CallPrediction) -> Self {
        match Self::between(before, after) {
            Effect::Unknown if after.verdict.class == Class::Rejected => Effect::Breaks,
            effect => effect,
        }
    }

    /// Returns the name of the effect in the output, such as `breaks`.
    pub const fn code(self) -> &'static str {
        match self {
            Effect::Breaks => "breaks",
            Effect::Decrypts => "decrypts",
            Effect::Unknown => "unknown",
            Effect::Mends => "mends",
            Effect::Encrypts => "encrypts",
            Effect::Reroutes => "reroutes",
            Effect::None => "none",
        }
    }
}

/// Hashes the addresses to which the outcomes lead. The order of the outcomes does not change the hash.
fn hash_destinations(outcomes: &[Outcome]) -> u64 {
    let mut addresses: Vec<Endpoint> = Vec::new();
    let mut has_unknown = false;
    let onward = outcomes.iter().flat_map(|outcome| &outcome.gateways).filter_map(|passage| passage.hop.as_ref());
    for hop in outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref()).chain(onward) {
        match &hop.to {
            HopTarget::OriginalDst(address) => addresses.push(*address),
            HopTarget::OneOf(endpoints) => addresses.extend(endpoints),
            HopTarget::Unknown => has_unknown = true,
        }
    }
    addresses.sort_unstable();
    addresses.dedup();
    hash(&(addresses, has_unknown))
}

/// Hashes the parts of the outcomes that [`Effect::between`] compares, such as the reason, the security and the
/// destinations. Other parts, such as the steps for `explain`, do not count. The order of the outcomes does not change
/// the hash.
fn hash_outcomes(outcomes: &[Outcome]) -> u64 {
    let mut hashes: Vec<u64> = outcomes
        .iter()
        .map(|Outcome { reason, causes, security, sends, path, gateways, .. }| {
            let cluster = path.hop.as_ref().and_then(|hop| hop.cluster.as_ref());
            let onward: Vec<_> = gateways
                .iter()
                .map(|own| (own.security, own.hop.as_ref().and_then(|hop| hop.cluster.as_ref())))
                .collect();
            hash(&(reason, &causes[..], security, sends, cluster, path.arrival, onward))
        })
        .collect();
    hashes.sort_unstable();
    hash(&(hashes, hash_destinations(outcomes)))
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = FxHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}
