//! Turns a repair plan into the fixes of groups of connections.

use std::borrow::Cow;
use std::collections::BTreeSet;
use tracer_api::{ClusterFlags, Fix, ImpactGroup};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::fix::{ObjectChange, Restart};
use tracer_istio::impact::{CallRepair, RepairPlan};
use tracer_istio::mesh::facts::Fact;
use tracer_objects::derive::Assumptions;

/// Returns whether the commands can run in a cluster: they name no pod or address that is only assumed.
pub(super) fn is_applicable(plan: &RepairPlan, fix: &Fix, assumed: &Assumptions) -> bool {
    let is_assumed = |change: &ObjectChange| matches!(&change.after, Fact::Pod(pod) if assumed.is_derived(&pod.key));
    let has_placeholder = |command: &String| matches!(hide_placeholders(command), Cow::Owned(_));
    !plan.changes.iter().any(is_assumed) && !fix.commands.iter().any(has_placeholder)
}

/// Gives each group its part of the plan, and the advice for its case.
///
/// `members` has the connections of each group, and `positions` the connection of each of the plan's calls, in
/// ascending order.
pub(super) fn add_repairs(
    groups: &mut [ImpactGroup],
    members: &[Vec<usize>],
    positions: &[usize],
    plan: &RepairPlan,
    cluster: &ClusterFlags,
) {
    for (group, members) in groups.iter_mut().zip(members) {
        let find = |member: &usize| plan.repairs.get(&positions.binary_search(member).ok()?);
        let repairs: Vec<&CallRepair> = members.iter().filter_map(find).collect();
        if let Some(CallRepair { advice, .. }) = repairs.first().filter(|_| !group.open_connections) {
            group.explanation = advice.explanation.clone().unwrap_or_else(|| group.explanation.clone());
            group.remedy = advice.remedy.clone().unwrap_or_else(|| group.remedy.clone());
        }
        let helpful = || repairs.iter().filter(|repair| repair.then.is_some() || repair.restart.is_some());
        let indexes: BTreeSet<&usize> = helpful().flat_map(|repair| &repair.changes).collect();
        let changes: Vec<ObjectChange> = indexes.into_iter().map(|index| plan.changes[*index].clone()).collect();
        let restarts: Vec<Restart> = helpful().filter_map(|repair| repair.restart.clone()).collect();
        let fix = Fix::with_restarts(&changes, &restarts, cluster);
        if fix != Fix::default() {
            let patched = repairs.iter().find_map(|repair| repair.then.as_ref()).map(Into::into);
            group.fix = Fix { patched, ..fix };
        }
    }
}
