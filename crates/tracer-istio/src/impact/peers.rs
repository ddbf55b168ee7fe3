//! What a network policy can know about the ends of a call. If the rules of a policy are not read, only a call whose
//! ends and whose policies stay the same is known to keep its decision.

use super::applied::is_managed;
use super::hash;
use crate::mesh::facts::{Labels, Pod, PolicyDirection};
use crate::mesh::index::Index;
use crate::mesh::network_policy::{DenialRisk, WireConnection, WireEnd, find_enforcement};
use crate::net::Ktime;
use crate::walk::find_wire_connections;
use crate::walk::outcome::{Call, Caveat};
use std::cmp::Ordering;

pub(super) fn is_about_peers(caveat: &Caveat) -> bool {
    matches!(caveat, Caveat::NetworkPolicy(_))
}

/// One side of a connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PeerView {
    /// A hash of what the policies can know about it, but for the addresses of pods.
    kind: u64,
    /// A hash of the names of its pods.
    pods: u64,
    risk: DenialRisk,
}

/// Returns whether `after` has a kind of connection, or a way to a denial, that `before` lacks. A new pod is compared
/// with all pods of its kind.
pub(super) fn has_new_view(before: &[PeerView], after: &[PeerView]) -> bool {
    after.iter().any(|new| {
        let alike = find_equal(before, |old| old.kind.cmp(&new.kind));
        let same = find_equal(alike, |old| old.pods.cmp(&new.pods));
        let earlier = if same.is_empty() { alike } else { same };
        !earlier.iter().any(|old| new.risk.is_within(&old.risk))
    })
}

fn find_equal(views: &[PeerView], compare: impl Fn(&PeerView) -> Ordering) -> &[PeerView] {
    &views[views.partition_point(|own| compare(own).is_lt())..views.partition_point(|own| compare(own).is_le())]
}

/// Returns the views of each connection that the call may need, in ascending order.
pub(super) fn find_views(index: &Index, call: &Call, as_of: Ktime) -> Vec<PeerView> {
    let hash_end = |end: &WireEnd| end.pod().map_or_else(|| hash(&end.ip()), |pod| hash_pod(index, pod));
    let hash_policies = |connection: &WireConnection| {
        PolicyDirection::ALL.map(|direction| {
            let pods = connection.subject_and_peer(direction).0.pod().into_iter();
            let policies = pods.flat_map(|pod| index.selecting_policies(pod, direction));
            let of_plugins = policies.filter(|policy| policy.terms.kind.is_of_plugin());
            of_plugins
                .map(|policy| hash(&(policy.terms.digest, find_enforcement(index, policy))))
                .fold(0, u64::wrapping_add)
        })
    };
    // A plugin may see a call to a node port before or after its translation, so a change of either decision counts.
    let check_views = |connection: &WireConnection| {
        let views = [connection.before_translation()?, WireConnection { node_port: None, ..connection.clone() }];
        Some(views.map(|view| {
            let check = view.check(index);
            let denials = check.sides.iter().filter(|side| side.may_deny());
            denials.map(|side| (side.direction, side.is_denied())).collect::<Vec<_>>()
        }))
    };
    let mut found = Vec::new();
    for own in find_wire_connections(index, call, as_of) {
        let ends = hash(&(hash_end(&own.from), hash_end(&own.to), own.port, hash_policies(&own), check_views(&own)));
        let pods = hash(&[&own.from, &own.to].map(|end| end.pod().map(|pod| &pod.key)));
        // Unknown rules keep a decision open whatever the NetworkPolicies say, so the decision does not show a cut.
        let sides = own.check(index).sides;
        found.extend(PolicyDirection::ALL.map(|direction| {
            let side = sides.iter().find(|side| side.direction == direction && side.may_deny());
            PeerView { kind: hash(&(ends, direction)), pods, risk: side.map_or_default(|own| own.risk.clone()) }
        }));
    }
    found.sort_unstable();
    found.dedup();
    found
}

fn hash_pod(index: &Index, pod: &Pod) -> u64 {
    let hash_labels = |labels: &Labels| {
        let is_users = |key: &str| !is_managed(key) && !key.contains("istio.io/") && !key.starts_with("topology.");
        labels.iter().filter(|(key, _)| is_users(key)).map(hash).fold(0, u64::wrapping_add)
    };
    let of_namespace = index.namespace(&pod.key.namespace).map_or(0, |namespace| hash_labels(&namespace.labels));
    hash(&(&pod.key.namespace, of_namespace, hash_labels(&pod.labels), &pod.template.service_account))
}
