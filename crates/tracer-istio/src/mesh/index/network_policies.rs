//! The network policies of the index, and the look-up of those that select a pod.

use super::Index;
use crate::mesh::facts::{
    Delta, Fact, Inspection, Kind, LabelOperator, LabelOwner, NetworkPolicy, ObjectKey, PeerCondition, PluginPolicy,
    Pod, PolicyDirection,
};
use crate::mesh::network_policy::{NAMESPACE_NAME_LABEL, is_refused, may_select, sort_by_rank};
use crate::net::Name;
use rustc_hash::FxHashMap as HashMap;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// The policies that may apply to one pod for one direction, in the order in which they decide.
pub(crate) type SelectingPolicies<'a> = SmallVec<&'a NetworkPolicy, 4>;

/// The largest number of policies in a namespace for which a scan is faster than a look-up of each label.
const MAX_SCANNED: usize = 16;

#[derive(Debug, Default)]
pub(super) struct NetworkPolicies {
    /// The namespace is empty for cluster-scoped kinds.
    by_namespace: HashMap<Name, NamespacePolicies>,
    counts: BTreeMap<Kind, usize>,
    /// Whether a rule on look-ups was ever added. Without one, no call needs their check.
    had_dns_filter: bool,
}

#[derive(Debug, Default)]
struct NamespacePolicies {
    /// The parts of each object.
    by_name: BTreeMap<(Name, Kind), Box<[NetworkPolicy]>>,
    /// The key and value of one label that each part requires of a pod or of its namespace, and the part's object. Key
    /// and value are empty if it requires none.
    by_label: BTreeSet<(Name, Name, (Name, Kind))>,
}

fn label_entry(policy: &NetworkPolicy) -> (Name, Name, (Name, Kind)) {
    let mut of_namespace = policy.terms.subject.iter().filter(|_| policy.key.namespace.is_empty()).filter_map(
        |condition| match condition {
            PeerCondition::Label(LabelOwner::Namespace, label)
                if label.operator == LabelOperator::In && label.values.len() == 1 =>
            {
                Some((label.key.clone(), label.values[0].clone()))
            }
            _ => None,
        },
    );
    let (key, value) =
        policy.pods.match_labels.iter().next().cloned().or_else(|| of_namespace.next()).unwrap_or_default();
    (key, value, (policy.key.name.clone(), policy.terms.kind))
}

impl NetworkPolicies {
    pub(super) fn get(&self, kind: Kind, key: &ObjectKey) -> Option<&[NetworkPolicy]> {
        self.by_namespace.get(&key.namespace)?.by_name.get(&(key.name.clone(), kind)).map(AsRef::as_ref)
    }

    /// Adds or replaces an object. Returns whether anything changed.
    pub(super) fn upsert(&mut self, kind: Kind, key: &ObjectKey, parts: &[NetworkPolicy]) -> bool {
        if self.get(kind, key) == Some(parts) {
            return false;
        }
        self.remove(kind, key);
        let mut rules = parts.iter().flat_map(|part| part.egress.iter().flatten());
        self.had_dns_filter |= rules.any(|rule| matches!(rule.terms.inspection.as_deref(), Some(Inspection::Dns(_))));
        let policies = self.by_namespace.entry(key.namespace.clone()).or_default();
        policies.by_label.extend(parts.iter().map(label_entry));
        policies.by_name.insert((key.name.clone(), kind), parts.into());
        *self.counts.entry(kind).or_default() += 1;
        true
    }

    /// Removes an object. Returns whether it existed.
    pub(super) fn remove(&mut self, kind: Kind, key: &ObjectKey) -> bool {
        let Some(policies) = self.by_namespace.get_mut(&key.namespace) else { return false };
        let Some(removed) = policies.by_name.remove(&(key.name.clone(), kind)) else { return false };
        for part in &removed {
            policies.by_label.remove(&label_entry(part));
        }
        if policies.by_name.is_empty() {
            self.by_namespace.remove(&key.namespace);
        }
        *self.counts.entry(kind).or_default() -= 1;
        true
    }

    /// Removes all policies of a namespace, and returns their kinds and keys.
    pub(super) fn forget_namespace(&mut self, namespace: &Name) -> Vec<(Kind, ObjectKey)> {
        let names = self.by_namespace.remove(namespace).into_iter().flat_map(|policies| policies.by_name.into_keys());
        let forget = |(name, kind)| {
            *self.counts.entry(kind).or_default() -= 1;
            (kind, ObjectKey { namespace: namespace.clone(), name })
        };
        names.map(forget).collect()
    }

    pub(super) fn count(&self, kind: Kind) -> usize {
        self.counts.get(&kind).copied().unwrap_or_default()
    }

    pub(super) fn keys(&self, kind: Kind) -> Vec<ObjectKey> {
        let mut keys = Vec::new();
        for (namespace, policies) in &self.by_namespace {
            let names = policies.by_name.keys().filter(|(_, known)| *known == kind);
            keys.extend(names.map(|(name, _)| ObjectKey { namespace: namespace.clone(), name: name.clone() }));
        }
        keys
    }

    /// Returns a copy of an object.
    pub(super) fn to_fact(&self, kind: Kind, key: &ObjectKey) -> Option<Fact> {
        let parts = self.get(kind, key)?;
        let of_plugin = PluginPolicy { key: key.clone(), parts: parts.to_vec() }.into_fact(kind);
        of_plugin.or_else(|| parts.first().cloned().map(Fact::NetworkPolicy))
    }
}

impl NamespacePolicies {
    /// Returns the objects that may select a pod with these labels.
    fn find_candidates(&self, labels: &mut dyn Iterator<Item = &(Name, Name)>) -> SmallVec<&(Name, Kind), 8> {
        let mut names = SmallVec::new();
        let mut add = |(key, value): &(Name, Name)| {
            let following = self.by_label.range((key.clone(), value.clone(), (Name::default(), Kind::ALL[0]))..);
            let equal = following.take_while(|(other_key, other_value, _)| other_key == key && other_value == value);
            names.extend(equal.map(|(_, _, name)| name));
        };
        labels.for_each(&mut add);
        add(&Default::default());
        names.sort_unstable();
        names.dedup();
        names
    }
}

impl Index {
    /// Returns whether a network policy of any kind is known, or may arrive on demand.
    pub fn may_have_network_policies(&self) -> bool {
        self.has_network_policies() || self.known_part.is_some() && self.is_synced(Kind::NetworkPolicy)
    }

    /// Returns whether a network policy of any kind is known.
    pub fn has_network_policies(&self) -> bool {
        !self.network_policies.by_namespace.is_empty()
            || self.cilium().is_some_and(|cilium| cilium.default_deny.is_some())
    }

    pub(crate) fn may_filter_dns(&self) -> bool {
        self.network_policies.had_dns_filter
    }

    /// Returns the kinds of network policies that may not be read.
    pub fn withheld_network_policies(&self) -> impl Iterator<Item = Kind> {
        [Kind::NetworkPolicy].into_iter().chain(Kind::PLUGIN_POLICIES).filter(|kind| self.is_withheld(*kind))
    }

    /// Returns whether the policies of this namespace have been read. Unlike the look-ups, this requests nothing.
    pub fn knows_network_policies(&self, namespace: &Name) -> bool {
        self.is_namespace_known(namespace)
    }

    /// Requests the policies of a namespace if they are unknown.
    pub fn need_network_policies(&self, namespace: &Name) {
        self.need_namespace(namespace);
    }

    /// Returns the policies of all kinds in a namespace, sorted by name.
    pub fn network_policies(&self, namespace: &Name) -> impl Iterator<Item = &NetworkPolicy> + use<'_> {
        self.need_namespace(namespace);
        let policies = self.network_policies.by_namespace.get(namespace).into_iter();
        policies.flat_map(|policies| policies.by_name.values()).flatten()
    }

    /// Returns the change with the name of the existing object, if Calico has stored it with the prefix of its tier.
    pub(crate) fn use_stored_name(&self, change: &Delta) -> Option<Delta> {
        let find = |kind, key: &ObjectKey| {
            let stored = ObjectKey { name: format!("default.{}", key.name).into(), ..key.clone() };
            (!self.has_object(kind, key) && self.has_object(kind, &stored)).then_some(stored)
        };
        if let Delta::Remove(kind @ (Kind::CalicoNetworkPolicy | Kind::CalicoGlobalNetworkPolicy), key) = change {
            return Some(Delta::Remove(*kind, find(*kind, key)?));
        }
        let fact = change.fact()?;
        let (Fact::CalicoNetworkPolicy(policy) | Fact::CalicoGlobalNetworkPolicy(policy)) = fact else { return None };
        let key = find(fact.kind(), &policy.key)?;
        let parts = policy.parts.iter().map(|part| NetworkPolicy { key: key.clone(), ..part.clone() }).collect();
        let fact = Box::new(PluginPolicy { key, parts }.into_fact(fact.kind())?);
        Some(match change.left_out() {
            Some(left_out) => Delta::UpsertPartly(fact, left_out.clone()),
            None => Delta::Upsert(fact),
        })
    }

    pub fn is_policy_for_nodes(&self, kind: Kind, key: &ObjectKey) -> bool {
        self.network_policies.get(kind, key).is_some_and(|parts| parts.iter().any(NetworkPolicy::is_for_nodes))
    }

    /// Returns the known policies of all kinds and namespaces.
    pub(crate) fn all_network_policies(&self) -> impl Iterator<Item = &NetworkPolicy> {
        self.network_policies.by_namespace.values().flat_map(|policies| policies.by_name.values()).flatten()
    }

    /// Returns whether the network plugin applies a policy to this direction. It may apply an earlier version of a
    /// refused one to both.
    pub(crate) fn applies_to(&self, policy: &NetworkPolicy, direction: PolicyDirection) -> bool {
        policy.rules(direction).is_some() && (policy.terms.unlisted != Some(direction) || self.cilium().is_some())
            || !policy.terms.is_first_version && is_refused(self, policy)
    }

    /// Returns whether a policy may select a pod of this namespace.
    pub fn has_policies_for(&self, namespace: &Name) -> bool {
        self.network_policies(namespace).next().is_some()
            || self.network_policies.by_namespace.contains_key("")
            || self.cilium().is_some_and(|cilium| cilium.default_deny.is_some())
    }

    /// Returns the policies of all kinds that may apply to a pod for this direction.
    pub fn selecting_policies(&self, pod: &Pod, direction: PolicyDirection) -> SelectingPolicies<'_> {
        self.split_selecting_policies(pod, direction).0
    }

    /// Returns these policies, and one that would be among them if Cilium had not refused its first version.
    pub(crate) fn split_selecting_policies(
        &self,
        pod: &Pod,
        direction: PolicyDirection,
    ) -> (SelectingPolicies<'_>, Option<&NetworkPolicy>) {
        let home = &pod.key.namespace;
        self.need_namespace(home);
        let selects = |policy: &&NetworkPolicy| self.applies_to(policy, direction) && may_select(self, policy, pod);
        let mut found = SelectingPolicies::new();
        found.extend(self.cilium().and_then(|cilium| cilium.default_deny.as_ref()).filter(selects));
        for scope in [home.as_str(), ""] {
            let Some(policies) = self.network_policies.by_namespace.get(scope) else { continue };
            let namespace = self.namespace(home);
            if policies.by_name.len() <= MAX_SCANNED || scope.is_empty() && namespace.is_none() {
                found.extend(policies.by_name.values().flatten().filter(selects));
                continue;
            }
            let name = (arcstr::literal!(NAMESPACE_NAME_LABEL), home.clone());
            let of_namespace = namespace.into_iter().flat_map(|own| own.labels.iter()).chain([&name]);
            let mut labels = pod.labels.iter().chain(of_namespace.take_while(|_| scope.is_empty()));
            for name in policies.find_candidates(&mut labels) {
                found.extend(policies.by_name.get(name).into_iter().flatten().filter(selects));
            }
        }
        sort_by_rank(self, &mut found);
        let has_no_effect = |policy: &NetworkPolicy| policy.terms.is_first_version && is_refused(self, policy);
        let refused = found.iter().copied().find(|policy| has_no_effect(policy));
        if refused.is_some() {
            found.retain(|policy| !has_no_effect(policy));
        }
        (found, refused)
    }
}
