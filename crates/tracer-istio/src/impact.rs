//! The impact of a change on calls: what Istio does with each call before and after the change.
//!
//! 1. The module `change` applies the change to the facts, as `kubectl apply` and Kubernetes' controllers would.
//! 2. [`CallPrediction`] has the verdict on a call, and [`Effect`] compares two predictions.
//! 3. The module `connection` describes a connection by its workloads instead of its pods, so that it can still be
//!    evaluated after the pods are gone.
//! 4. The module `strict` finds the policies with which a namespace can require mutual TLS.

mod change;
mod connection;
mod strict;

pub use change::{ChangedObject, InvalidChange, ObjectAction};
pub use connection::{DistinctConnection, Peer, SentBytes, SentKind, UnresolvedPeer, WorkloadPods, restore_ended_pods};
pub use strict::{PredictedCall, StrictPlan, find_strict_plan};

use crate::fix::{Fix, RejectedCall, find_fix_in};
use crate::mesh::facts::Delta;
use crate::mesh::index::{AddressOwner, Index, Trial};
use crate::net::{Endpoint, Ktime, Name};
use crate::predict::predict_from;
use crate::verdict::{Basis, CandidateReason, Causes, Class, Reason, Security, Verdict};
use crate::walk::outcome::{Call, HopTarget, Outcome};
use crate::walk::walk;
use rustc_hash::{FxHashSet as HashSet, FxHasher};
use smallvec::SmallVec;
use std::hash::{Hash, Hasher};
use std::net::IpAddr;

/// The facts as they are after a change. Dropping this value undoes the change.
#[derive(Debug)]
pub struct ChangedFacts<'i> {
    trial: Trial<'i>,
    as_of: Ktime,
    objects: Vec<ChangedObject>,
    /// Addresses of the Services that the change replaces or deletes.
    released: HashSet<IpAddr>,
}

/// The predicted verdict on a call, with the values that [`Effect::between`] needs to compare two predictions.
#[derive(Clone, PartialEq, Debug)]
pub struct CallPrediction {
    pub verdict: Verdict,
    /// The namespaces of the pods and Services that the connection may reach.
    pub namespaces: SmallVec<[Name; 1]>,
    /// Hash of the addresses to which the connection may lead.
    destinations: u64,
    /// Hash of all outcomes.
    outcomes: u64,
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
        let mut changed = Self { trial: index.trial(), as_of, objects: Vec::new(), released: HashSet::default() };
        changed.apply(change)?;
        Ok(changed)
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
            return CallPrediction::unanswered(&outcomes);
        }
        CallPrediction::from_outcomes(&self.trial, call, self.as_of, &outcomes)
    }

    /// Finds objects that repair calls which the change breaks. These objects can be applied together with the change.
    pub fn fix(&mut self, calls: &[RejectedCall<'_>]) -> Fix {
        find_fix_in(self.trial.nested(), calls)
    }

    /// Returns whether the call goes to the address of a Service that the change has removed, and no proxy routes the
    /// call elsewhere.
    fn leads_nowhere(&self, call: &Call, outcomes: &[Outcome]) -> bool {
        let goes_on = |outcome: &Outcome| {
            outcome
                .path
                .hop
                .as_ref()
                .is_some_and(|hop| hop.to == HopTarget::OriginalDst(call.to) && hop.cluster.is_none())
        };
        self.released.contains(&call.to.ip)
            && !matches!(
                self.trial.address_owner(call.to.ip, self.as_of),
                AddressOwner::Service(_) | AddressOwner::Pod(_)
            )
            && outcomes.iter().any(goes_on)
    }
}

impl CallPrediction {
    pub fn new(index: &Index, call: &Call, as_of: Ktime) -> Self {
        Self::from_outcomes(index, call, as_of, &walk(index, call, as_of))
    }

    fn from_outcomes(index: &Index, call: &Call, as_of: Ktime, outcomes: &[Outcome]) -> Self {
        Self {
            verdict: predict_from(index, call, as_of, outcomes),
            namespaces: find_namespaces(index, outcomes, as_of),
            destinations: hash_destinations(outcomes),
            outcomes: hash_outcomes(outcomes),
        }
    }

    /// Returns the prediction for a call to an address that no longer exists. Depending on the network, the connection
    /// times out or the address is reported as unreachable.
    fn unanswered(outcomes: &[Outcome]) -> Self {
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
        Self { verdict, namespaces: SmallVec::new(), destinations: 0, outcomes: !hash_outcomes(outcomes) }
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
        let (old, new) = (&before.verdict, &after.verdict);
        let is_open = |verdict: &Verdict| verdict.class == Class::Undetermined;
        if is_open(old) || is_open(new) {
            return Effect::Unknown;
        }
        let is_same_verdict = old.reason == new.reason && old.candidates == new.candidates;
        match (old.class == Class::Rejected, new.class == Class::Rejected) {
            (false, true) => Effect::Breaks,
            (true, false) => Effect::Mends,
            (true, true) if is_same_verdict => Effect::None,
            (true, true) => Effect::Reroutes,
            (false, false) => match (old.security, new.security) {
                (Security::MutualTls, Security::MutualTls) => Self::reroutes_if(!is_same_verdict, before, after),
                // `Security::Unknown` means that the possible outcomes differ in their security.
                (old, new) if (old == Security::Unknown) != (new == Security::Unknown) => Effect::Unknown,
                (_, Security::MutualTls) => Effect::Encrypts,
                (Security::MutualTls, _) => Effect::Decrypts,
                _ => Self::reroutes_if(!is_same_verdict, before, after),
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

    fn reroutes_if(has_other_verdict: bool, before: &CallPrediction, after: &CallPrediction) -> Self {
        if has_other_verdict || before.destinations != after.destinations { Effect::Reroutes } else { Effect::None }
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

/// Returns the namespaces of the pods and Services to which these outcomes lead.
fn find_namespaces(index: &Index, outcomes: &[Outcome], as_of: Ktime) -> SmallVec<[Name; 1]> {
    let mut namespaces = SmallVec::new();
    let mut add = |namespace: &Name| {
        if !namespaces.contains(namespace) {
            namespaces.push(namespace.clone());
        }
    };
    for hop in outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref()) {
        let services = hop.cluster.iter().flat_map(|cluster| index.services_named(&cluster.host));
        services.for_each(|service| add(&service.key.namespace));
        let addresses = match &hop.to {
            HopTarget::OriginalDst(address) => std::slice::from_ref(address),
            HopTarget::OneOf(addresses) => addresses,
            HopTarget::Unknown => &[],
        };
        for address in addresses {
            match index.address_owner(address.ip, as_of) {
                AddressOwner::Pod(pod) => add(&pod.key.namespace),
                AddressOwner::Service(service) => add(&service.key.namespace),
                owner @ AddressOwner::Node(_) => {
                    index
                        .forwarded_port(owner, address.port)
                        .iter()
                        .for_each(|(service, _)| add(&service.key.namespace));
                }
                _ => {}
            }
        }
    }
    namespaces
}

/// Hashes the addresses to which the outcomes lead. The order of the outcomes does not change the hash.
fn hash_destinations(outcomes: &[Outcome]) -> u64 {
    let mut addresses: Vec<Endpoint> = Vec::new();
    for hop in outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref()) {
        match &hop.to {
            HopTarget::OriginalDst(address) => addresses.push(*address),
            HopTarget::OneOf(endpoints) => addresses.extend(endpoints),
            HopTarget::Unknown => {}
        }
    }
    addresses.sort_unstable();
    addresses.dedup();
    hash(&addresses)
}

/// Hashes the parts of the outcomes that [`Effect::between`] compares, such as the reason, the security and the
/// destinations. Other parts, such as the steps for `explain`, do not count. The order of the outcomes does not change
/// the hash.
fn hash_outcomes(outcomes: &[Outcome]) -> u64 {
    let mut hashes: Vec<u64> = outcomes
        .iter()
        .map(|Outcome { reason, causes, security, sends, path, .. }| {
            let cluster = path.hop.as_ref().and_then(|hop| hop.cluster.as_ref());
            hash(&(reason, &causes[..], security, sends, cluster, path.arrival))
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
