//! Finds PeerAuthentications that make a namespace, or the whole mesh, require mutual TLS without breaking a known
//! call.

use super::{CallPrediction, Effect};
use crate::fix::{ObjectChange, accept_plaintext};
use crate::mesh::facts::{Enrolment, Fact, Kind, Labels, MtlsMode, ObjectKey, PeerAuthentication, Pod, Timestamp};
use crate::mesh::index::Index;
use crate::mesh::peer_authentication::namespace_mtls_mode;
use crate::net::{Ktime, Name};
use crate::walk::outcome::Call;
use std::sync::Arc;

/// A call, and its prediction from the current facts.
pub type PredictedCall<'a> = (&'a Call, &'a CallPrediction);

/// The result of setting a namespace to STRICT. Each `usize` is an index into the argument `calls` of
/// [`find_strict_plan`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StrictPlan {
    /// The policy of the whole namespace, or `None` if the namespace is STRICT already.
    pub policy: Option<ObjectChange>,
    /// Policies that keep plaintext allowed on individual ports of workloads. These exceptions must be applied before
    /// `policy`, so that no call breaks in between.
    pub exceptions: Vec<ObjectChange>,
    /// The calls that break without the exceptions, with the verdict that each of them would get.
    pub blockers: Vec<(usize, CallPrediction)>,
    /// The calls that break even with the exceptions.
    pub unsolved: Vec<usize>,
    /// The calls for which the facts are not enough to predict what happens.
    pub undecided: Vec<usize>,
}

/// The creation time of a new policy. The maximum value makes the new policy younger than all existing ones.
const CREATED_NOW: Timestamp = Timestamp(u32::MAX);

/// Finds the policies that make a namespace STRICT and keep `calls` working. If `namespace` is the root namespace, the
/// whole mesh becomes STRICT. The facts stay unchanged.
pub fn find_strict_plan(index: &mut Index, namespace: &Name, calls: &[PredictedCall<'_>], as_of: Ktime) -> StrictPlan {
    let Some(policy) = strict_policy(index, namespace) else { return StrictPlan::default() };
    let policy = Fact::PeerAuthentication(policy);
    let mut trial = index.trial();
    trial.apply(as_of, &policy);
    let effect = |facts: &Index, (call, before): &PredictedCall<'_>| {
        Effect::on_working_call(before, &CallPrediction::new(facts, call, as_of))
    };
    let find_calls = |effects: &[Effect], effect: Effect| {
        effects.iter().enumerate().filter(|(_, known)| **known == effect).map(|(position, _)| position).collect()
    };
    let effects: Vec<Effect> = calls.iter().map(|call| effect(&trial, call)).collect();
    let broken: Vec<usize> = find_calls(&effects, Effect::Breaks);
    let predict = |position: usize| (position, CallPrediction::new(&trial, calls[position].0, as_of));
    let blockers = broken.iter().copied().map(predict).collect();
    let mut exceptions: Vec<Fact> = Vec::new();
    for position in &broken {
        let call = &calls[*position];
        // An earlier exception, for another client of the same port, may already cover this call.
        if effect(&trial, call) != Effect::Breaks {
            continue;
        }
        for exception in accept_plaintext(&mut trial, call.0, as_of) {
            exceptions.retain(|known| known.key() != exception.key());
            exceptions.push(exception);
        }
    }
    let with_exceptions: Vec<Effect> =
        if exceptions.is_empty() { effects } else { calls.iter().map(|call| effect(&trial, call)).collect() };
    let change = |after: Fact| ObjectChange { before: trial.original(&after), after, weakens: Vec::new() };
    StrictPlan {
        exceptions: exceptions.into_iter().map(change).collect(),
        policy: Some(change(policy)),
        blockers,
        unsolved: find_calls(&with_exceptions, Effect::Breaks),
        undecided: find_calls(&with_exceptions, Effect::Unknown),
    }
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
