//! Finds the objects and restarts that keep calls working through a change, and checks that they can come first.

use super::reach::Reach;
use super::{CallChange, ChangedFacts, ChangedObject, Effect, OldRoute, TrackedCall};
use crate::fix::{
    Advice, CallEvidence, ObjectChange, RejectedCall, Restart, RestartMethod, accept_plaintext, find_fix_in,
};
use crate::mesh::endpoint_controller::change_slices;
use crate::mesh::facts::{Fact, Pod, Workload};
use crate::mesh::index::Index;
use crate::net::{Endpoint, Ktime, Name};
use crate::verdict::{Cause, Class, Reason, Verdict};
use crate::walk::outcome::{Call, CallSource};
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The largest number of calls in one search for a fix, whose time grows with the square of this number.
const BATCH: usize = 64;
/// How often the calls of one kind get a search. The fix for one client may leave out another one.
const MAX_PASSES: usize = 8;
/// The largest number of simulations that check the states between the objects of a plan.
const MAX_STEP_CHECKS: usize = 100_000;

/// The means that a plan may use.
#[derive(Clone, Copy, Debug)]
pub struct RepairMeans {
    /// The largest number of calls for which a fix is searched.
    pub searches: usize,
    /// Whether the remaining calls get a port that accepts plaintext, if that is allowed and helps.
    pub exceptions: bool,
}

/// The objects and restarts that repair the calls which a change breaks. Each `usize` of a call is its position among
/// the calls.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RepairPlan {
    /// In the order in which they must be applied.
    pub changes: Vec<ObjectChange>,
    /// The repair of each call that the change or the plan would break.
    pub repairs: BTreeMap<usize, CallRepair>,
    /// The calls that break in spite of the objects and of all restarts that a command can make.
    pub unsolved: Vec<usize>,
    /// The calls for which the effect of the change with the plan is unknown.
    pub undecided: Vec<usize>,
}

/// The part of a plan that concerns one call.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct CallRepair {
    /// Indexes of [`RepairPlan::changes`].
    pub changes: BTreeSet<usize>,
    pub restart: Option<Restart>,
    /// The verdict with the whole plan. `None` if the call still breaks.
    pub then: Option<Verdict>,
    pub advice: Advice,
}

/// The calls that one fix is likely to repair together.
#[derive(Clone, PartialEq, Eq, Hash)]
struct FailureKind {
    reach: Reach,
    /// The address is unspecified if `reach` identifies the destination.
    to: Endpoint,
    reason: Reason,
    cause: Option<Cause>,
}

/// A call that stands for its kind in a search, and the other calls of that kind.
struct Example {
    kind: FailureKind,
    position: usize,
    others: Vec<usize>,
}

impl ChangedFacts<'_> {
    /// Finds a plan for the calls, the most important first. `effects` has what the change does to each of them. The
    /// objects of the plan stay applied to these facts.
    pub fn repair(&mut self, calls: &[&TrackedCall], effects: &[&CallChange], means: RepairMeans) -> RepairPlan {
        let mut plan = RepairPlan::default();
        let positions = |is_wanted: fn(&CallChange) -> bool| (0..calls.len()).filter(move |at| is_wanted(effects[*at]));
        let fails = |change: &CallChange| change.effect == Effect::Breaks || change.old_route == Some(OldRoute::Fails);
        plan.repairs = positions(fails).map(|position| (position, CallRepair::default())).collect();
        let broken: Vec<usize> =
            positions(|change| change.effect == Effect::Breaks && change.old_route.is_none()).collect();
        self.search_fixes(calls, broken.clone(), means.searches, &mut plan);
        let members = self.find_members(calls);
        if means.exceptions {
            for position in broken {
                if calls[position].evaluate_new_connection(self).effect == Effect::Breaks {
                    self.add_exception(&calls[position].call, position, &mut plan);
                }
            }
            // A client that no command restarts keeps its open connections.
            for position in plan.repairs.keys().copied().collect::<Vec<_>>() {
                let tracked = calls[position];
                if let Some(kept) = &tracked.kept
                    && let Some(restart) = self.find_restart(tracked, &tracked.evaluate(self), &members)
                    && restart.method != RestartMethod::Rollout
                {
                    self.add_exception(kept.connection.requests(), position, &mut plan);
                    plan.repairs.entry(position).or_default().restart = Some(restart);
                }
            }
        }
        for (position, tracked) in calls.iter().enumerate() {
            let mut change = if plan.changes.is_empty() { effects[position].clone() } else { tracked.evaluate(self) };
            if let Some(restart) = self.find_restart(tracked, &change, &members) {
                if restart.method == RestartMethod::Rollout {
                    change = tracked.evaluate_new_connection(self);
                }
                plan.repairs.entry(position).or_default().restart = Some(restart);
            }
            match change.effect {
                Effect::Breaks => plan.unsolved.push(position),
                Effect::Unknown => plan.undecided.push(position),
                _ => {}
            }
            if let Some(repair) = plan.repairs.get_mut(&position).filter(|_| change.effect != Effect::Breaks) {
                // The objects for other calls have repaired this one.
                if repair.changes.is_empty() && effects[position].old_route.is_none() {
                    repair.changes.extend(0..plan.changes.len());
                }
                repair.then = Some(change.after.verdict);
            }
        }
        plan
    }

    /// Searches fixes for one call of each kind, then for the calls that are still rejected.
    fn search_fixes(&mut self, calls: &[&TrackedCall], mut left: Vec<usize>, mut limit: usize, plan: &mut RepairPlan) {
        let mut hopeless: HashMap<FailureKind, Advice> = HashMap::default();
        for _ in 0..MAX_PASSES {
            let (mut batch, mut deferred): (Vec<Example>, Vec<usize>) = (Vec::new(), Vec::new());
            for position in left {
                if limit == 0 && batch.is_empty() {
                    return;
                }
                let Some(kind) = self.classify_failure(calls[position]) else { continue };
                if let Some(advice) = hopeless.get(&kind) {
                    plan.repairs.entry(position).or_default().advice = advice.clone();
                } else if let Some(example) = batch.iter_mut().find(|example| example.kind == kind) {
                    example.others.push(position);
                    deferred.push(position);
                } else if limit > 0 {
                    limit -= 1;
                    batch.push(Example { kind, position, others: Vec::new() });
                    if batch.len() == BATCH {
                        hopeless.extend(self.search_batch(calls, std::mem::take(&mut batch), plan));
                    }
                }
            }
            hopeless.extend(self.search_batch(calls, batch, plan));
            left = deferred;
        }
    }

    /// Returns `None` unless a new connection is rejected for a known reason.
    fn classify_failure(&self, tracked: &TrackedCall) -> Option<FailureKind> {
        let verdict = self.predict(&tracked.call).verdict;
        let reason = verdict.reason.filter(|_| verdict.class == Class::Rejected)?;
        let reach = tracked.before.reach.clone();
        let ip = if reach.has_owner() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { tracked.call.to.ip };
        Some(FailureKind { reach, to: Endpoint::new(ip, tracked.call.to.port), reason, cause: verdict.cause() })
    }

    /// Adds the fix for these examples to the plan and to the facts. Returns the kinds that have no fix.
    fn search_batch(
        &mut self,
        calls: &[&TrackedCall],
        batch: Vec<Example>,
        plan: &mut RepairPlan,
    ) -> Vec<(FailureKind, Advice)> {
        let as_of = self.as_of;
        let to_rejected = |Example { kind, position, .. }: &Example| {
            let TrackedCall { call, listens, .. } = calls[*position];
            // The plan finds the restarts itself, for all clients.
            let evidence = CallEvidence { listens: *listens, stays_open: Some(false), client_ip: None };
            RejectedCall { call, reason: kind.reason, cause: kind.cause, as_of, evidence }
        };
        let fix = find_fix_in(self.trial.nested(), &batch.iter().map(to_rejected).collect::<Vec<_>>());
        fix.changes.iter().for_each(|change| self.apply_fix(&change.after));
        let indexes: Vec<usize> = fix.changes.into_iter().map(|change| plan.add_change(change)).collect();
        let mut hopeless = Vec::new();
        for ((example, repair), advice) in batch.into_iter().zip(fix.repairs).zip(fix.advice) {
            for position in example.others.into_iter().chain([example.position]) {
                let own = plan.repairs.entry(position).or_default();
                own.changes.extend(repair.iter().flat_map(|repair| &repair.by).map(|change| indexes[*change]));
                own.advice = advice.clone();
            }
            if repair.is_none() {
                hopeless.push((example.kind, advice));
            }
        }
        hopeless
    }

    fn apply_fix(&mut self, object: &Fact) {
        let slices = if let Fact::Service(service) = object { change_slices(&self.trial, service) } else { Vec::new() };
        self.trial.apply(self.as_of, object);
        for slice in slices {
            self.trial.apply(self.as_of, &Fact::EndpointSlice(slice));
        }
    }

    /// Lets the port that rejects the call accept plaintext, if that is allowed and helps.
    fn add_exception(&mut self, call: &Call, position: usize, plan: &mut RepairPlan) {
        let changes = accept_plaintext(&mut self.trial.nested(), call, self.as_of);
        for change in changes {
            self.apply_fix(&change.after);
            let index = plan.add_change(change);
            plan.repairs.entry(position).or_default().changes.insert(index);
        }
    }

    fn find_client(&self, call: &Call) -> Option<&Arc<Pod>> {
        match &call.from {
            CallSource::Pod(key) => self.trial.pod(key),
            CallSource::Ip(ip) => self.trial.pod_at(*ip, self.as_of),
        }
    }

    /// Returns the workloads whose pods call each other.
    fn find_members(&self, calls: &[&TrackedCall]) -> HashSet<(Name, Workload)> {
        let find = |tracked: &&TrackedCall| {
            let (client, server) =
                (self.find_client(&tracked.call)?, self.trial.pod_at(tracked.call.to.ip, self.as_of)?);
            let is_peer = client.key.namespace == server.key.namespace && client.workload == server.workload;
            is_peer.then(|| (client.key.namespace.clone(), client.workload.clone()))
        };
        calls.iter().filter_map(find).collect()
    }

    /// Returns the restart that the call needs. A restart of one of `members` is risky, whichever call needs it.
    fn find_restart(
        &self,
        tracked: &TrackedCall,
        change: &CallChange,
        members: &HashSet<(Name, Workload)>,
    ) -> Option<Restart> {
        let client: &Pod = self.find_client(&tracked.call).filter(|_| change.old_route == Some(OldRoute::Fails))?;
        let is_member = members.contains(&(client.key.namespace.clone(), client.workload.clone()));
        Some(Restart::new(client, is_member.then_some(client)))
    }
}

impl RepairPlan {
    /// Returns the clients to restart.
    pub fn restarts(&self) -> Vec<Restart> {
        let restarts: BTreeSet<&Restart> = self.repairs.values().filter_map(|repair| repair.restart.as_ref()).collect();
        restarts.into_iter().cloned().collect()
    }

    /// Adds a change, or a later version of its object. Returns its index.
    fn add_change(&mut self, change: ObjectChange) -> usize {
        let (kind, key) = (change.after.kind(), change.after.key());
        let Some(index) = self.changes.iter().position(|own| own.after.kind() == kind && own.after.key() == key) else {
            self.changes.push(change);
            return self.changes.len() - 1;
        };
        let known = &mut self.changes[index];
        known.after = change.after;
        for weakening in change.weakens {
            if !known.weakens.contains(&weakening) {
                known.weakens.push(weakening);
            }
        }
        index
    }

    /// Returns whether the plan can be carried out before the change, whose objects are `change`. `index` has the
    /// facts without the change. This requires that:
    /// - the change does not overwrite an object of the plan
    /// - no call breaks while the objects are applied one by one
    /// - a restarted client gets its new route from these objects alone
    pub fn can_precede(
        &self,
        change: &[ChangedObject],
        index: &mut Index,
        calls: &[&TrackedCall],
        as_of: Ktime,
    ) -> bool {
        let objects: HashSet<_> = self.changes.iter().map(|own| (own.after.kind(), own.after.key())).collect();
        if change.iter().any(|object| objects.contains(&(object.kind, object.key.clone()))) {
            return false;
        }
        let mut facts = ChangedFacts::unchanged(index, as_of);
        let checks = MAX_STEP_CHECKS / self.changes.len().max(1);
        let others = (0..calls.len()).filter(|position| !self.repairs.contains_key(position));
        let watched: Vec<usize> = self.repairs.keys().copied().chain(others).collect();
        for (step, object) in (1..).zip(&self.changes) {
            facts.apply_fix(&object.after);
            let count = if step == self.changes.len() { watched.len() } else { checks };
            if watched.iter().take(count).any(|position| calls[*position].evaluate(&facts).effect == Effect::Breaks) {
                return false;
            }
        }
        let mut restarted = self.repairs.iter().filter(|(_, repair)| repair.restart.is_some());
        restarted.all(|(position, _)| {
            calls[*position].kept.as_ref().is_some_and(|kept| kept.connection.is_left_behind(facts.index(), as_of))
        })
    }
}
