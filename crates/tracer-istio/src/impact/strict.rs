//! Finds the objects with which a namespace, or the whole mesh, can require mutual TLS without breaking a known call.

use super::{CallChange, ChangedFacts, Effect, EffectDoubt, OldRoute, RepairMeans, RepairPlan, TrackedCall};
use crate::fix::ObjectChange;
use crate::mesh::facts::{Enrolment, Fact, Kind, Labels, MtlsMode, ObjectKey, PeerAuthentication, Pod, Timestamp};
use crate::mesh::index::Index;
use crate::mesh::peer_authentication::namespace_mtls_mode;
use crate::net::{Ktime, Name};
use std::sync::Arc;

/// The largest number of calls for which one plan searches a fix with mutual TLS. The others get an exception.
const MAX_SEARCHES: usize = 512;

/// The result of setting a namespace to STRICT. Each `usize` is an index into the argument `calls` of
/// [`find_strict_plan`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StrictPlan {
    /// The policy of the whole namespace, or `None` if the namespace is STRICT already.
    pub policy: Option<ObjectChange>,
    /// The objects and restarts that must come before `policy`. They give a call mutual TLS where they can. Otherwise,
    /// they keep plaintext allowed on its port.
    pub repairs: RepairPlan,
    /// The calls that `policy` alone would break, or whose open connections it may break.
    pub blockers: Vec<(usize, CallChange)>,
    /// Why the effect is unknown, for each call in [`RepairPlan::undecided`].
    pub doubts: Vec<(usize, Vec<EffectDoubt>)>,
}

/// The creation time of a new policy. The maximum value makes the new policy younger than all existing ones.
const CREATED_NOW: Timestamp = Timestamp(u32::MAX);

/// Finds the policies that make a namespace STRICT and keep `calls` working. If `namespace` is the root namespace, the
/// whole mesh becomes STRICT. The facts stay unchanged.
pub fn find_strict_plan(index: &mut Index, namespace: &Name, calls: &[&TrackedCall], as_of: Ktime) -> StrictPlan {
    let Some(policy) = strict_policy(index, namespace) else { return StrictPlan::default() };
    let after = Fact::PeerAuthentication(policy);
    let before = index.undo_delta(after.kind(), &after.key()).fact().cloned();
    let effects: Vec<CallChange> = {
        let changed = with_policy(index, &after, as_of);
        calls.iter().map(|call| call.evaluate(&changed)).collect()
    };
    let borrowed: Vec<&CallChange> = effects.iter().collect();
    let mut repairs = RepairPlan::default();
    // A fix can depend on the policy, as ISTIO_MUTUAL does for a port whose mode is DISABLE. Exceptions never do.
    for searches in [MAX_SEARCHES, 0] {
        repairs =
            with_policy(index, &after, as_of).repair(calls, &borrowed, RepairMeans { searches, exceptions: true });
        if repairs.can_precede(&[], index, calls, as_of) {
            break;
        }
        repairs = RepairPlan { unsolved: repairs.repairs.into_keys().collect(), ..RepairPlan::default() };
    }
    let blocks = |change: &CallChange| change.effect == Effect::Breaks || change.old_route == Some(OldRoute::Fails);
    let find_doubts = |call: &usize| {
        let mut doubts = effects[*call].doubts.clone();
        // A blocker has no doubts of its own until it is repaired.
        if doubts.is_empty() {
            doubts.extend(calls[*call].before.left_out().cloned().map(EffectDoubt::Caveat));
        }
        (*call, if doubts.is_empty() { vec![EffectDoubt::OpenOutcome] } else { doubts })
    };
    StrictPlan {
        doubts: repairs.undecided.iter().map(find_doubts).collect(),
        policy: Some(ObjectChange { before, after, weakens: Vec::new() }),
        repairs,
        blockers: effects.into_iter().enumerate().filter(|(_, change)| blocks(change)).collect(),
    }
}

fn with_policy<'i>(index: &'i mut Index, policy: &Fact, as_of: Ktime) -> ChangedFacts<'i> {
    let mut changed = ChangedFacts::unchanged(index, as_of);
    changed.trial.apply(as_of, policy);
    changed.changed_namespaces.insert(policy.key().namespace);
    changed
}

/// Returns the namespace's policy with its mode changed to STRICT, or a new policy if the namespace has none. Returns
/// `None` if the namespace is STRICT already, by its own policy or by the mesh-wide policy.
///
/// If a namespace has several policies without a selector, Istio applies only the oldest one. So an existing policy
/// must be changed: adding a second policy would have no effect.
fn strict_policy(index: &Index, namespace: &Name) -> Option<PeerAuthentication> {
    let is_strict = |mesh| namespace_mtls_mode(index, mesh, namespace).mode == MtlsMode::Strict;
    // The pods of a namespace can belong to revisions with different root namespaces.
    let in_mesh = |pod: &&Arc<Pod>| matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_));
    let mut meshes = index.known_pods_in(namespace).filter(in_mesh).map(|pod| index.mesh_config_of(pod)).peekable();
    let is_strict_already =
        if meshes.peek().is_some() { meshes.all(is_strict) } else { is_strict(index.mesh_config(None)) };
    if is_strict_already {
        return None;
    }
    let policies = index.peer_authentications(namespace);
    let current = policies.iter().find(|policy| policy.selector.as_ref().is_none_or(Labels::is_empty));
    if let Some(current) = current {
        return Some(PeerAuthentication { mode: MtlsMode::Strict, ..PeerAuthentication::clone(current) });
    }
    let numbered = (2_u32..).map(|number| format!("default-strict-{number}"));
    let names = ["default".to_owned(), "default-strict".to_owned()].into_iter().chain(numbered);
    let mut keys = names.map(|name| ObjectKey { namespace: namespace.clone(), name: name.into() });
    Some(PeerAuthentication {
        key: keys.find(|key| !index.has_object(Kind::PeerAuthentication, key))?,
        manager: None,
        created: CREATED_NOW,
        selector: None,
        mode: MtlsMode::Strict,
        port_level: Vec::new(),
    })
}
