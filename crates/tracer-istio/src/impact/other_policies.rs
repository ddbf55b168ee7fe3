//! The existing policies beside which new NetworkPolicies of a namespace would stand.

use crate::mesh::facts::{Kind, NetworkPolicy, PolicyDirection, PolicyTier, RuleAction};
use crate::mesh::index::Index;
use crate::mesh::network_policy::{follows_network_policies, is_baseline_of_cilium};
use crate::net::Name;
use std::collections::BTreeSet;

/// The names of the policies that select the pods of a namespace.
#[derive(Debug, Default)]
pub struct OtherPolicies {
    /// Those whose admissions stay in effect.
    pub admitting: BTreeSet<String>,
    /// Those with a denial or a rule on the payload that a new admission can override.
    pub overridden: BTreeSet<String>,
}

impl OtherPolicies {
    pub fn find(index: &Index, namespace: &Name) -> Self {
        let name = |policy: &NetworkPolicy| match policy.terms.kind {
            Kind::NetworkPolicy => policy.key.name.to_string(),
            kind => format!("{} {}", kind.name(), policy.key),
        };
        let mut found = Self { admitting: index.network_policies(namespace).map(name).collect(), ..Self::default() };
        for (pod, direction) in index.pods_in(namespace).flat_map(|pod| PolicyDirection::ALL.map(|own| (pod, own))) {
            for policy in index.selecting_policies(pod, direction) {
                let rules = policy.rules(direction).unwrap_or_default();
                let has = |action| rules.iter().any(|rule| rule.terms.action == action);
                let may_deny = has(RuleAction::Deny) || matches!(policy.terms.tier, PolicyTier::Named(_));
                if may_deny && follows_network_policies(index, policy)
                    || rules.iter().any(|rule| rule.terms.inspection.is_some())
                {
                    found.overridden.insert(name(policy));
                }
                let is_reached = policy.terms.tier != PolicyTier::Baseline
                    || index.cilium().is_some() && is_baseline_of_cilium(index, policy);
                if has(RuleAction::Allow) && is_reached {
                    found.admitting.insert(name(policy));
                }
            }
        }
        found
    }
}
