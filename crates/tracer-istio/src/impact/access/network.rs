//! Compares the network policies of one workload in two states of the facts.

use super::cover::covers_connections;
use super::{Narrowing, ScopePair, conclude, list_different};
use crate::mesh::facts::{Kind, NetworkPolicy, NetworkRule, PolicyDirection, PolicyTerms, PolicyTier, RuleAction};
use crate::mesh::index::Index;
use crate::mesh::network_policy::{find_enforcement, is_refused};
use rustc_hash::FxHashMap as HashMap;

pub(super) fn compare_network(scopes: ScopePair<'_>, direction: PolicyDirection) -> Option<Narrowing> {
    let [old, new] = scopes.map(|scope| scope.index.selecting_policies(scope.proxy, direction));
    let is_stricter = |policy: &&&NetworkPolicy| {
        let [(old_tier, was_ignored, was_refused), (tier, is_ignored, is_refused)] =
            scopes.map(|scope| find_enforcement(scope.index, policy));
        old_tier.is_some() && old_tier != tier || was_ignored && !is_ignored || was_refused != is_refused
    };
    // The rules of a refused version say nothing about what Cilium enforced until now.
    let replaced =
        old.iter().filter(|policy| is_refused(scopes[0].index, policy) && !new.is_empty() && !new.contains(policy));
    let unsure = new.iter().filter(is_stricter).chain(replaced);
    if let loss @ Some(_) = conclude(false, unsure.map(|own| (own.terms.kind, own.key.clone())).collect()) {
        return loss;
    }
    // Only a rule shows that a pod makes calls which the manifests lack, but a Service invites calls.
    if old == new
        || new.is_empty()
        || scopes[1].proxy.host_network
        || old.is_empty() && direction == PolicyDirection::Egress
    {
        return None;
    }
    may_admit_less(&old, &new, direction).then_some(())?;
    let [admitted, admits] = [&old, &new].map(|policies| list_admissions(policies, direction));
    let is_total = admits.is_empty() && !admitted.is_empty() && decide_alone(scopes[1].index, &new);
    conclude(is_total, list_different(&old, &new).map(|policy| (policy.terms.kind, policy.key.clone())).collect())
}

pub(in crate::impact) fn may_admit_less(
    old: &[&NetworkPolicy],
    new: &[&NetworkPolicy],
    direction: PolicyDirection,
) -> bool {
    let [admitted, admits] = [old, new].map(|policies| list_admissions(policies, direction));
    let wide: Vec<_> = admits.iter().collect();
    admitted.iter().any(|rule| !covers_connections(&wide, rule)) || may_deny_more(old, new, direction)
}

/// Returns whether the policies are read in full, and surely deny all that they do not admit.
pub(super) fn decide_alone(index: &Index, policies: &[&NetworkPolicy]) -> bool {
    policies.iter().all(|policy @ NetworkPolicy { is_partial, terms, .. }| {
        !is_partial
            && terms.tier == PolicyTier::Default
            && terms.subject.is_empty()
            && matches!(find_enforcement(index, policy), (_, false, false))
    })
}

/// Returns the rules that admit, or one for all connections if no policy isolates the pod.
pub(super) fn list_admissions(policies: &[&NetworkPolicy], direction: PolicyDirection) -> Vec<NetworkRule> {
    let last_tier =
        policies.iter().rfind(|policy| policy.terms.is_isolating(direction)).map(|policy| &policy.terms.tier);
    let rules = policies.iter().flat_map(|policy| {
        let is_last = last_tier == Some(&policy.terms.tier);
        let rules = policy.rules(direction).into_iter().flatten();
        rules.filter(move |rule| {
            rule.terms.action == RuleAction::Allow || is_last && rule.terms.action == RuleAction::Pass
        })
    });
    if last_tier.is_some() { rules.cloned().collect() } else { vec![NetworkRule::default()] }
}

/// Returns whether a change of policies may refuse more by denials, by their order, or by reading the payload.
fn may_deny_more(old: &[&NetworkPolicy], new: &[&NetworkPolicy], direction: PolicyDirection) -> bool {
    let is_special = |rule: &&NetworkRule| rule.terms.action != RuleAction::Allow || rule.terms.inspection.is_some();
    let [list_old, list_new] = [old, new]
        .map(|all| all.iter().map(|own| ((own.terms.kind, &own.key, own.terms.spec), *own)).collect::<HashMap<_, _>>());
    let is_in_own_tier = |policy: &NetworkPolicy| matches!(policy.terms.tier, PolicyTier::Named(_));
    let has_special = |policy: &NetworkPolicy| list_rules(policy, direction).iter().any(is_special);
    let has_order = old.iter().any(|policy| policy.terms.tier == PolicyTier::Admin && !has_special(policy))
        || new.iter().any(|policy| {
            !policy.terms.is_of_cilium() && (policy.terms.tier != PolicyTier::Default || has_special(policy))
        });
    let is_as_wide = |was: &NetworkPolicy, is: &NetworkPolicy| {
        let (narrow, wide) = (list_rules(was, direction), list_rules(is, direction));
        (&was.terms.tier, was.terms.order, was.is_partial) == (&is.terms.tier, is.terms.order, is.is_partial)
            && (narrow == wide
                || !has_special(was) && !has_special(is) && narrow.iter().all(|rule| covers_connections(&wide, rule)))
    };
    let known: Vec<_> = old.iter().flat_map(|policy| list_rules(policy, direction)).filter(is_special).collect();
    let mut added = list_new.iter().filter(|(id, is)| list_old.get(*id).is_none_or(|was| !is_as_wide(was, is)));
    // NetworkPolicies share one place in the order, so their rules may move between them. A policy of Calico in that
    // place is sorted among them by its name.
    let is_among_plain = |policy: &&NetworkPolicy| {
        let plain = PolicyTerms::of_kind(Kind::NetworkPolicy);
        !policy.terms.is_of_cilium() && (&policy.terms.tier, policy.terms.order) == (&plain.tier, plain.order)
    };
    let is_by_name = new.iter().any(|policy| is_among_plain(policy) && has_special(policy));
    let is_plain = |policy: &NetworkPolicy| policy.terms.kind == Kind::NetworkPolicy && !policy.is_partial;
    let plain: Vec<_> = new.iter().filter(|own| is_plain(own)).flat_map(|own| list_rules(own, direction)).collect();
    let has_moved = |was: &NetworkPolicy| {
        is_plain(was)
            && !is_by_name
            && !plain.is_empty()
            && list_rules(was, direction).iter().all(|rule| covers_connections(&plain, rule))
    };
    has_order
        && list_old.iter().any(|(id, was)| list_new.get(id).is_none_or(|is| !is_as_wide(was, is)) && !has_moved(was))
        || added.any(|(_, policy)| {
            let mut special = list_rules(policy, direction).into_iter().filter(is_special);
            policy.is_partial || is_in_own_tier(policy) || special.any(|rule| has_order || !known.contains(&rule))
        })
}

fn list_rules(policy: &NetworkPolicy, direction: PolicyDirection) -> Vec<&NetworkRule> {
    policy.rules(direction).into_iter().flatten().collect()
}
