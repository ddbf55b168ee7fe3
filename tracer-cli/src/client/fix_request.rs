//! Turns groups of flows into one request for fixes, and its answer into one fix for each group.

use std::collections::HashMap;
use tracer_api::{CallLookup, ClusterFlags, FailedCall, FixReport, Fixes};

/// The largest number of calls that one fix repairs.
const MAX_FIXED_CALLS: usize = 128;

#[derive(Debug)]
pub(crate) struct FixRequest<'g> {
    groups: &'g [Vec<String>],
    /// For each selected flow: the index of its call, or the reason why it is unknown. The value is `None` if the flow
    /// does not show exactly what the client called, or why the call failed.
    flows: HashMap<&'g str, Option<Result<usize, String>>>,
}

/// Selects up to `MAX_FIXED_CALLS` flows to fix: the first flow of every group, then the second flow of every group,
/// and so on.
pub(crate) fn select_flows(groups: &[Vec<String>]) -> Vec<&str> {
    let longest = groups.iter().map(Vec::len).max().unwrap_or_default();
    let ids = (0..longest).flat_map(|index| groups.iter().filter_map(move |group| group.get(index)));
    ids.map(String::as_str).take(MAX_FIXED_CALLS).collect()
}

impl<'g> FixRequest<'g> {
    /// Returns the request and its calls. `lookups` has one entry for each flow of `select_flows`.
    pub(crate) fn new(groups: &'g [Vec<String>], lookups: Vec<CallLookup>) -> (Self, Vec<FailedCall>) {
        let mut calls = Vec::new();
        let to_entry = |lookup| match lookup {
            CallLookup::Call(call) => {
                calls.push(call);
                Some(Ok(calls.len() - 1))
            }
            CallLookup::Open => None,
            CallLookup::Unknown(why) => Some(Err(why)),
        };
        let flows = select_flows(groups).into_iter().zip(lookups.into_iter().map(to_entry)).collect();
        (Self { groups, flows }, calls)
    }

    /// Returns one report for each group. `fixes` is `None` if the request has no call.
    pub(crate) fn report(&self, fixes: Option<&Result<Fixes, String>>, cluster: &ClusterFlags) -> Vec<FixReport> {
        let report = |group: &Vec<String>| {
            let entries = || group.iter().filter_map(|id| self.flows.get(&**id)?.clone());
            let calls: Vec<usize> = entries().flatten().collect();
            match fixes {
                Some(Ok(fixes)) if !calls.is_empty() => return report_fix(fixes, &calls, cluster),
                Some(Err(why)) if !calls.is_empty() => return FixReport::unknown(why.clone()),
                _ => {}
            }
            let left_out = group.first().filter(|id| !self.flows.contains_key(id.as_str())).map(|_| {
                format!("a patch covers at most {MAX_FIXED_CALLS} flows; run `mesh-tracer explain` for this one")
            });
            entries().find_map(Result::err).or(left_out).map_or_else(FixReport::default, FixReport::unknown)
        };
        self.groups.iter().map(report).collect()
    }
}

/// Returns the part of the fixes that repairs the calls with these indexes.
fn report_fix(fixes: &Fixes, calls: &[usize], cluster: &ClusterFlags) -> FixReport {
    let repairs = || calls.iter().filter_map(|call| fixes.repairs.get(*call));
    let mut limits = repairs().next().map_or_default(|repair| repair.limits.clone());
    // A call that no longer fails in this way needs no repair.
    let left = repairs().filter(|repair| repair.patched.is_none() && repair.limits.changed_facts.is_none());
    let (all, left) = (repairs().count(), left.count());
    if left > 0 && repairs().any(|repair| repair.patched.is_some()) {
        limits.caveats.push(format!(
            "the patch does not repair {left} of the {all} listed calls; run `mesh-tracer explain` for them"
        ));
    }
    let fix = fixes.for_calls(calls, cluster);
    // The failure itself was observed, so only a patch can have gaps.
    limits.gaps.take_if(|_| fix.commands.is_empty());
    FixReport { fix, advice: fixes.advice_for_calls(calls), limits, unknown: None }
}
