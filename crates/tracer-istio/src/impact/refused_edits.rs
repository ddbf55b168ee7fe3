//! Finds the edits of network policies that Cilium refuses. It then keeps the earlier version, which may select other pods.

use super::hash;
use crate::mesh::facts::{Fact, Kind, NetworkPolicy, ObjectKey};
use crate::mesh::index::Index;
use crate::mesh::network_policy::{find_enforcement, is_refused};
use rustc_hash::FxHashMap as HashMap;
use std::collections::BTreeSet;

/// A digest of each policy of a network plugin.
pub struct PolicyVersions(HashMap<(Kind, ObjectKey), u64>);

impl PolicyVersions {
    pub fn new(index: &Index) -> Self {
        let mut digests = HashMap::default();
        for part in index.all_network_policies().filter(|part| part.terms.kind.is_of_plugin()) {
            let digest: &mut u64 = digests.entry((part.terms.kind, part.key.clone())).or_default();
            *digest = hash(&(*digest, part.terms.digest));
        }
        Self(digests)
    }

    /// Returns a text for each of these policies that has another version in `after`, which Cilium may refuse.
    pub fn describe_refused_edits(&self, after: &Index) -> Vec<String> {
        let refused = after.all_network_policies().filter(|part| may_refuse(after, part));
        let refused: BTreeSet<_> = refused.map(|part| (part.terms.kind, part.key.clone())).collect();
        if refused.is_empty() {
            return Vec::new();
        }
        let new = Self::new(after);
        let edited = refused.iter().filter(|id| self.0.get(id).is_some_and(|old| Some(old) != new.0.get(id)));
        let describe = |(kind, key): &(Kind, ObjectKey)| {
            format!(
                "the effect of {} {key} is not simulated: Cilium may refuse the edit and keep the old version",
                kind.name()
            )
        };
        edited.map(describe).collect()
    }
}

/// Returns whether Cilium lacks a setting for a policy, or may find it invalid.
fn may_refuse(index: &Index, policy: &NetworkPolicy) -> bool {
    is_refused(index, policy) || policy.is_partial && policy.terms.is_of_cilium() && !find_enforcement(index, policy).1
}

/// Returns whether Cilium may refuse the current version of an object.
pub(super) fn may_refuse_object(index: &Index, kind: Kind, key: &ObjectKey) -> bool {
    kind.is_of_plugin()
        && matches!(
            index.undo_delta(kind, key).fact(),
            Some(crate::plugin_policy!(Fact(policy))) if policy.parts.iter().any(|part| may_refuse(index, part))
        )
}
