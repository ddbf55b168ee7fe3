//! The search for changes that repair several calls together, and break no other call.

use super::advice::explain_denial;
use super::context::FixContext;
use super::gateway::find_last_leg;
use super::network_policy;
use super::proposals::propose;
use super::restart::KeptConnection;
use super::side_effects::{SideEffect, find_side_effects};
use super::typical_calls::{find_changed_ports, find_typical_calls};
use super::{ObjectChange, Proposal, ProposedObject, RejectedCall, Repair, Weakening, choose_outcome};
use crate::mesh::facts::{Fact, Kind};
use crate::mesh::index::{Index, Trial};
use crate::net::Ktime;
use crate::predict::{predict, predict_from};
use crate::verdict::{Class, FixGoal, Reason, Security, Verdict};
use crate::walk::outcome::{Call, Circumstances, Outcome, Outcomes};
use crate::walk::walk;
use rustc_hash::FxHashMap as HashMap;

/// The largest number of proposals that repair a call and are compared by their side effects.
const MAX_COMPARED: usize = 6;

/// The state of the search for a fix. It has the changes that were accepted so far, for any of the rejected calls. A
/// proposal is accepted only if the calls that work without it still work with it.
#[derive(Debug)]
pub(super) struct FixPlan<'i> {
    /// The facts with all accepted objects.
    trial: Trial<'i>,
    objects: Vec<AcceptedObject>,
    repaired: Vec<RepairedCall>,
    /// The calls that no later proposal may break.
    requirements: HashMap<Call, Requirement>,
    repairs_several: bool,
    /// For the position of an observed call, why a policy would deny it after its first proposal that gets so far.
    denials: HashMap<usize, String>,
}

/// An object in its latest accepted version.
#[derive(Debug)]
struct AcceptedObject {
    fact: Fact,
    /// The objects that controllers will write for it.
    companions: Vec<Fact>,
    weakens: Vec<Weakening>,
}

impl AcceptedObject {
    fn new(index: &Index, object: ProposedObject, as_of: Ktime) -> Self {
        let companions = object.find_companions(index, as_of);
        Self { fact: object.fact, companions, weakens: object.weakens.into_iter().collect() }
    }

    fn facts(&self) -> impl Iterator<Item = &Fact> {
        [&self.fact].into_iter().chain(&self.companions)
    }
}

/// A proposal that repairs its call, and breaks no typical call.
struct WorkingProposal {
    objects: Vec<AcceptedObject>,
    verdict: Verdict,
    requirements: Vec<(Call, Requirement)>,
    effects: Vec<SideEffect>,
}

/// A call that the plan repairs.
#[derive(Debug)]
struct RepairedCall {
    /// The position of the call in the list of rejected calls.
    position: usize,
    /// The objects that were accepted for this call, as indexes into `FixPlan::objects`. `None` if objects that were
    /// accepted for other calls already repair this call.
    objects: Option<Vec<usize>>,
    /// The verdict after the repair.
    verdict: Verdict,
    /// The value of `Trial::change_count` when `verdict` was computed. If the plan changes more facts later, `finish`
    /// computes the verdict again.
    changes: usize,
}

/// The goal that a call must still meet after each later proposal, for example that it uses mutual TLS.
#[derive(Clone, Copy, Debug)]
struct Requirement {
    as_of: Ktime,
    goal: FixGoal,
}

impl<'i> FixPlan<'i> {
    /// Creates a plan without accepted objects. `repairs_several` is set if there is more than one call to repair.
    pub(super) fn new(trial: Trial<'i>, repairs_several: bool) -> Self {
        let (objects, repaired, requirements, denials) = Default::default();
        Self { trial, objects, repaired, requirements, repairs_several, denials }
    }

    /// Returns why the call at this position has no patch, if a policy would deny it once its route works.
    pub(super) fn take_denial(&mut self, position: usize) -> Option<String> {
        self.denials.remove(&position)
    }

    /// Returns whether a policy denies an observed call with the present objects, whatever its request is. The simulation
    /// of such a call leaves a sidecar's policies to the evidence, but the call has not reached them yet.
    fn note_denial(&mut self, position: usize, rejected: &RejectedCall<'_>) -> bool {
        let RejectedCall { call, as_of, .. } = *rejected;
        if call.is_predicted() || self.trial.count_objects(Kind::AuthorizationPolicy) == 0 {
            return false;
        }
        let call = Call { circumstances: Circumstances { any_request: true, ..call.circumstances }, ..call.clone() };
        let outcomes = walk(&self.trial, &call, as_of);
        let is_denied = outcomes.iter().all(|outcome| outcome.reason == Reason::AuthorizationDenied);
        let Some(outcome) = outcomes.first().filter(|_| is_denied) else { return false };
        let leg = find_last_leg(&self.trial, &call, outcome);
        let (call, outcome) = leg.as_ref().map_or((&call, outcome), |(call, outcome)| (call, outcome));
        let context = FixContext::new(&self.trial, call, outcome, as_of);
        self.denials.entry(position).or_insert_with(|| explain_denial(&context));
        true
    }

    /// Adds objects that repair this call, unless the accepted objects already repair it. The parameter `before` has
    /// the call's outcomes with the original facts.
    pub(super) fn repair(&mut self, position: usize, rejected: &RejectedCall<'_>, before: Outcomes) {
        let RejectedCall { call, reason, cause, as_of, .. } = *rejected;
        let goal = rejected.goal();
        let outcomes = if self.trial.change_count() == 0 { before } else { walk(&self.trial, call, as_of) };
        let verdict = predict_from(&self.trial, call, as_of, &outcomes);
        if goal.is_met_by(&verdict) && self.note_denial(position, rejected) {
            return;
        } else if goal.is_met_by(&verdict) {
            self.requirements.insert(call.clone(), Requirement { as_of, goal });
            self.repaired.push(RepairedCall { position, objects: None, verdict, changes: self.trial.change_count() });
            return;
        }
        let (outcomes, verdict) = network_policy::look_past_denials(&self.trial, rejected, outcomes, verdict);
        let Some(outcome) = choose_outcome(&outcomes, verdict.reason.unwrap_or(reason)) else { return };
        let leg = find_last_leg(&self.trial, call, outcome);
        let (last_call, outcome) = leg.as_ref().map_or((call, outcome), |(call, outcome)| (call, outcome));
        // Prefer the observed cause, which may be more specific than the predicted one. But if the accepted objects
        // have changed the call's reason, the observed cause no longer applies.
        let cause = if verdict.reason == Some(reason) { cause } else { verdict.cause() };
        let context =
            FixContext { evidence: rejected.evidence, ..FixContext::new(&self.trial, last_call, outcome, as_of) };
        let mut proposals = propose(&context, cause);
        // Drop proposals that change an object with values that mesh-tracer cannot read. The new version of the object
        // would lack these values.
        let is_unread =
            |object: &ProposedObject| self.trial.unread_of(object.fact.kind(), &object.fact.key()).is_some();
        proposals.retain(|proposal| !proposal.iter().any(is_unread));
        let only_policies = (reason == Reason::NetworkPolicyDenied).then(Proposal::new);
        // The best proposal weakens nothing by itself, and has the fewest side effects. Among equal ones, the first wins.
        let mut best: Option<((bool, usize), WorkingProposal)> = None;
        let mut compared = 0;
        for proposal in only_policies.into_iter().chain(proposals) {
            let weakens = proposal.iter().any(|object| object.weakens.is_some());
            if compared == MAX_COMPARED || best.as_ref().is_some_and(|(cost, _)| *cost <= (weakens, 0)) {
                break;
            }
            let enough = best.as_ref().map_or(usize::MAX, |((_, weight), _)| *weight);
            let proposal = network_policy::complete(&mut self.trial, proposal, call, as_of);
            let Some(working) =
                proposal.and_then(|own| self.try_proposal(own, (position, rejected), (last_call, outcome), enough))
            else {
                continue;
            };
            let cost = (weakens, working.effects.iter().map(SideEffect::weight).sum());
            compared += 1;
            if best.as_ref().is_none_or(|(lowest, _)| cost < *lowest) {
                best = Some((cost, working));
            }
        }
        if let Some((_, working)) = best {
            self.accept(position, working, as_of);
        }
    }

    /// Records a call that fails only on an old connection, if a new connection gets through.
    pub(super) fn keep_working(&mut self, position: usize, rejected: &RejectedCall<'_>) {
        let RejectedCall { call, as_of, .. } = *rejected;
        let verdict = predict(&self.trial, call, as_of);
        if FixGoal::Delivered.is_met_by(&verdict) && !self.note_denial(position, rejected) {
            self.requirements.entry(call.clone()).or_insert(Requirement { as_of, goal: FixGoal::Delivered });
            let changes = self.trial.change_count();
            self.repaired.push(RepairedCall { position, objects: Some(Vec::new()), verdict, changes });
        }
    }

    /// Returns the changes and the repair of each call, and reverts all changes of the facts. `connections` has the
    /// open connection of each call.
    pub(super) fn finish(
        mut self,
        rejected: &[RejectedCall<'_>],
        connections: &[Option<KeptConnection>],
    ) -> (Vec<ObjectChange>, Vec<Option<Repair>>) {
        let changes = self.objects.iter().map(|AcceptedObject { fact, companions: _, weakens }| ObjectChange {
            before: self.trial.original(fact),
            after: fact.clone(),
            weakens: weakens.clone(),
        });
        let changes = changes.collect();
        for repaired in self.repaired.iter_mut().filter(|repaired| repaired.changes != self.trial.change_count()) {
            let RejectedCall { call, as_of, .. } = rejected[repaired.position];
            repaired.verdict = predict(&self.trial, call, as_of);
        }
        let mut repairs = vec![None; rejected.len()];
        let groups: Vec<Vec<usize>> = self.repaired.iter().filter_map(|repaired| repaired.objects.clone()).collect();
        let find_restart = |RepairedCall { position, .. }: &RepairedCall| {
            connections[*position].as_ref()?.find_restart(&self.trial, &rejected[*position])
        };
        let restarts: Vec<_> = self.repaired.iter().map(find_restart).collect();
        for (RepairedCall { position, objects, verdict: then, .. }, restart) in
            std::mem::take(&mut self.repaired).into_iter().zip(restarts)
        {
            let by = objects.unwrap_or_else(|| self.find_sufficient_objects(&groups, &rejected[position]));
            repairs[position] = (!by.is_empty() || restart.is_some()).then_some(Repair { then, by, restart });
        }
        (changes, repairs)
    }

    /// Returns `None` unless the proposal repairs the rejected call and meets all requirements. Leaves the facts
    /// unchanged. `enough` is the weight of side effects with which the proposal is no better than an earlier one.
    /// `last_call` is the rejected call, or that of its last gateway.
    fn try_proposal(
        &mut self,
        proposal: Proposal,
        (position, rejected): (usize, &RejectedCall<'_>),
        (last_call, outcome): (&Call, &Outcome),
        enough: usize,
    ) -> Option<WorkingProposal> {
        let RejectedCall { call, as_of, .. } = *rejected;
        let context = FixContext::new(&self.trial, last_call, outcome, as_of);
        let objects: Vec<AcceptedObject> =
            proposal.into_iter().map(|object| AcceptedObject::new(&self.trial, object, as_of)).collect();
        // Typical calls are examples of other calls that the proposal could break.
        let facts: Vec<&Fact> = objects.iter().flat_map(AcceptedObject::facts).collect();
        let mut siblings = find_changed_ports(&self.trial, &facts);
        siblings.retain(|port| !context.concerns_port(*port, *port));
        let typical_calls = find_typical_calls(&context, &facts, &siblings);
        let before = self.trial.change_count();
        self.apply(&objects, as_of);
        let is_met = |(call, requirement): (&Call, &Requirement)| {
            requirement.goal.is_met_by(&predict(&self.trial, call, requirement.as_of))
        };
        let own_requirement = Requirement { as_of, goal: rejected.goal() };
        let verdict = predict(&self.trial, call, as_of);
        // The requirement of the rejected call is checked first, because most unsuitable proposals already fail there.
        if !own_requirement.goal.is_met_by(&verdict)
            || !self.requirements.iter().all(is_met)
            || self.note_denial(position, rejected)
        {
            self.trial.revert_to(before);
            return None;
        }
        let verdicts = typical_calls.into_iter().map(|call| (predict(&self.trial, &call, as_of), call));
        // Below, `find_working_calls` simulates each typical call without the proposal, to see whether the proposal
        // makes the call worse. A call that succeeds with mutual TLS under the proposal cannot have become worse, so
        // the `filter` below normally removes it.
        //
        // With `repairs_several`, `find_working_calls` has a second job: it turns each working call into a requirement
        // for later proposals. It needs all calls for that, so the filter removes nothing.
        let verdicts = verdicts.filter(|(verdict, _)| self.repairs_several || !FixGoal::MutualTls.is_met_by(verdict));
        let verdicts: Vec<(Verdict, Call)> = verdicts.collect();
        self.trial.revert_to(before);
        let mut requirements = find_working_calls(&self.trial, verdicts, as_of)?;
        // Every later proposal checks all requirements, so the many calls to sibling ports are not kept.
        requirements.retain(|(call, _)| !siblings.contains(&call.to.port));
        requirements.push((call.clone(), own_requirement));
        let intended: Vec<&Weakening> = objects.iter().flat_map(|object| &object.weakens).collect();
        let effects = find_side_effects(&mut self.trial, (last_call, outcome, as_of), &facts, &intended, enough);
        Some(WorkingProposal { objects, verdict, requirements, effects })
    }

    /// Applies the proposal for the call at this position.
    fn accept(&mut self, position: usize, proposal: WorkingProposal, as_of: Ktime) {
        let WorkingProposal { mut objects, verdict, requirements, effects } = proposal;
        self.apply(&objects, as_of);
        self.requirements.extend(requirements);
        // The fix of another call may contain only one of these objects, so each of them carries the effects.
        for object in objects.iter_mut().filter(|object| !matches!(object.fact, Fact::NetworkPolicy(_))) {
            object.weakens.extend(effects.iter().cloned().map(Weakening::SideEffect));
        }
        let objects = Some(objects.into_iter().map(|object| self.accept_object(object)).collect());
        self.repaired.push(RepairedCall { position, objects, verdict, changes: self.trial.change_count() });
    }

    fn apply(&mut self, objects: &[AcceptedObject], as_of: Ktime) {
        for fact in objects.iter().flat_map(AcceptedObject::facts) {
            self.trial.apply(as_of, fact);
        }
    }

    /// Records an accepted object and returns its index. The object replaces an earlier version of itself that was
    /// accepted for another call.
    fn accept_object(&mut self, object: AcceptedObject) -> usize {
        let is_same = |accepted: &AcceptedObject| {
            accepted.fact.kind() == object.fact.kind() && accepted.fact.key() == object.fact.key()
        };
        let Some(index) = self.objects.iter().position(is_same) else {
            self.objects.push(object);
            return self.objects.len() - 1;
        };
        let accepted = &mut self.objects[index];
        accepted.fact = object.fact;
        if !object.companions.is_empty() {
            accepted.companions = object.companions;
        }
        let new = object.weakens.into_iter().filter(|weakening| !accepted.weakens.contains(weakening));
        let new: Vec<Weakening> = new.collect();
        accepted.weakens.extend(new);
        index
    }

    /// Finds the objects that `rejected` needs. This call has no proposal of its own: the objects for other calls
    /// already repair it. Each entry of `groups` has the objects that were accepted for one other call. Returns the
    /// first group that is enough to repair `rejected`. If there is no such group, returns all accepted objects.
    fn find_sufficient_objects(&mut self, groups: &[Vec<usize>], rejected: &RejectedCall<'_>) -> Vec<usize> {
        let is_sufficient = |group: &&Vec<usize>| {
            self.trial.revert_to(0);
            for object in *group {
                for fact in self.objects[*object].facts() {
                    self.trial.apply(rejected.as_of, fact);
                }
            }
            rejected.goal().is_met_by(&predict(&self.trial, rejected.call, rejected.as_of))
        };
        groups.iter().find(is_sufficient).cloned().unwrap_or_else(|| (0..self.objects.len()).collect())
    }
}

/// Returns the calls that work without the proposal, each with its `Requirement`. Returns `None` if the proposal breaks
/// one of these calls. `index` has the facts without the proposal. `verdicts` has the verdict that each call gets if
/// the proposal is applied.
fn find_working_calls(index: &Index, verdicts: Vec<(Verdict, Call)>, as_of: Ktime) -> Option<Vec<(Call, Requirement)>> {
    let mut working = Vec::new();
    for (changed, call) in verdicts {
        let current = predict(index, &call, as_of);
        let goal = match (current.class, current.security) {
            (Class::Rejected | Class::Undetermined, _) => continue,
            (_, Security::MutualTls) => FixGoal::MutualTls,
            _ => FixGoal::Delivered,
        };
        if !goal.is_met_by(&changed) {
            return None;
        }
        working.push((call, Requirement { as_of, goal }));
    }
    Some(working)
}
