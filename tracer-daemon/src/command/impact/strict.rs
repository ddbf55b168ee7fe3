//! `impact --strict`: finds out whether each namespace, and the whole mesh, can require mutual TLS today.

use super::ImpactInput;
use super::groups::{EvaluatedConnection, group_connections};
use std::collections::BTreeSet;
use tracer_api::{Fix, Limitation, StrictAnswer, StrictScope, VERSION};
use tracer_engine::fix::ObjectChange;
use tracer_engine::impact::{CallPrediction, Effect, PredictedCall, StrictPlan, find_strict_plan};
use tracer_engine::mesh::facts::{Enrolment, Kind, MtlsMode};
use tracer_engine::mesh::index::Index;
use tracer_engine::mesh::peer_authentication::{MtlsModeSource, namespace_mtls_mode};
use tracer_engine::net::{Ktime, Name};

pub(super) fn find_answer(input: ImpactInput) -> StrictAnswer {
    let ImpactInput { mut index, as_of, left_out, seen } = input;
    let mut connections = EvaluatedConnection::predict_all(&index, &seen, as_of);
    let root = index.mesh_config(None).root_namespace.clone();
    let namespaces = find_mesh_namespaces(&index);
    let scopes = namespaces.iter().filter(|namespace| **namespace != root);
    let scopes = scopes.map(|namespace| find_scope(&mut index, Some(namespace), namespace, &mut connections, as_of));
    let namespaces = scopes.collect();
    let mut unknown = seen.limitations(&left_out);
    unknown.extend(find_own_policies(&index, &root));
    StrictAnswer {
        version: VERSION.into(),
        basis: seen.basis(&connections),
        namespaces,
        mesh: find_scope(&mut index, None, &root, &mut connections, as_of),
        unknown,
    }
}

/// Returns a limitation that lists the namespaces whose own PeerAuthentication is weaker than STRICT. Such a policy
/// overrides the mesh-wide one, so making the whole mesh STRICT does not change these namespaces.
fn find_own_policies(index: &Index, root: &Name) -> Option<Limitation> {
    let policies = index.keys(Kind::PeerAuthentication);
    let namespaces: BTreeSet<&Name> = policies.iter().map(|key| &key.namespace).filter(|own| *own != root).collect();
    let is_weaker = |namespace: &&Name| {
        let mode = namespace_mtls_mode(index, index.mesh_config(None), namespace);
        matches!(mode.source, MtlsModeSource::Namespace(_)) && mode.mode != MtlsMode::Strict
    };
    let weaker: Vec<&str> = namespaces.into_iter().filter(is_weaker).map(Name::as_str).collect();
    (!weaker.is_empty()).then(|| Limitation {
        code: "policies".into(),
        says: format!(
            "these namespaces have a policy of their own, so a policy of the whole mesh does not change them: {}",
            weaker.join(", ")
        ),
    })
}

/// Returns the namespaces that have a pod with a sidecar or in ambient mode.
fn find_mesh_namespaces(index: &Index) -> BTreeSet<Name> {
    let pods = index.keys(Kind::Pod);
    let in_mesh = pods.iter().filter_map(|key| index.pod(key)).filter(|pod| {
        !pod.gone && !pod.host_network && matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_))
    });
    in_mesh.map(|pod| pod.key.namespace.clone()).collect()
}

/// Evaluates STRICT for the namespace `name`, or for the whole mesh if `name` is `None`. `policy_namespace` is the
/// namespace for the new policy.
fn find_scope(
    index: &mut Index,
    name: Option<&Name>,
    policy_namespace: &Name,
    connections: &mut [EvaluatedConnection],
    as_of: Ktime,
) -> StrictScope {
    let concerns_scope = |before: &CallPrediction| name.is_none_or(|name| before.namespaces.contains(name));
    let concerned = connections.iter().enumerate().filter_map(|(position, connection)| {
        let is_working = !connection.has_failed();
        let before = connection.before.as_ref().filter(|before| is_working && concerns_scope(before))?;
        Some((position, (connection.call.as_ref().ok()?, before)))
    });
    let (positions, calls): (Vec<usize>, Vec<PredictedCall<'_>>) = concerned.unzip();
    let plan = find_strict_plan(index, policy_namespace, &calls, as_of);
    let StrictPlan { policy, exceptions, blockers, unsolved, undecided } = plan;
    let strict = match &policy {
        None => "already",
        Some(_) if calls.is_empty() => "unknown",
        Some(_) if !unsolved.is_empty() => "no",
        Some(_) if !exceptions.is_empty() => "with-exceptions",
        Some(_) => "yes",
    };
    let changes: Vec<ObjectChange> = exceptions.into_iter().chain(policy).filter(|_| unsolved.is_empty()).collect();
    let Fix { patch, commands, .. } = Fix::for_changes(&changes);
    let count = calls.len() as u64;
    for connection in &mut *connections {
        connection.effect = Effect::None;
    }
    for (blocker, after) in blockers {
        let connection = &mut connections[positions[blocker]];
        (connection.effect, connection.after) = (Effect::Breaks, Some(after));
    }
    StrictScope {
        namespace: name.cloned(),
        strict: strict.into(),
        connections: count,
        blockers: group_connections(connections).0,
        undecided: undecided.len() as u64,
        patch: patch.filter(|patch| !patch.is_empty()),
        commands,
    }
}
