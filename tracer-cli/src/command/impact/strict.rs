//! `impact --strict`: whether each namespace, and the whole mesh, can require mutual TLS today.

use super::ImpactInput;
use super::connections::note_unseen;
use super::coverage::UnknownEffects;
use super::fixes::{add_repairs, is_applicable};
use super::groups::{EvaluatedConnection, group_connections, name_some};
use super::guard::ImpactGuard;
use super::review::ReviewedCall;
use std::collections::{BTreeSet, HashMap};
use tracer_api::{
    AllClear, ClusterFlags, Conclusion, Coverage, Fix, Gap, GuardStatus, StrictAnswer, StrictScope, VERSION,
};
use tracer_istio::fix::ObjectChange;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{Effect, RepairPlan, StrictPlan, TrackedCall, UnresolvedPeer, find_strict_plan};
use tracer_istio::mesh::facts::{Enrolment, Fact, Kind, MtlsMode, PeerAuthentication};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::peer_authentication::{MtlsModeSource, namespace_mtls_mode};
use tracer_istio::net::{Ktime, Name};
use tracer_objects::derive::Assumptions;

/// The answer, and what its text may promise.
pub(super) struct StrictReport {
    pub(super) answer: StrictAnswer,
    pub(super) coverage: Coverage,
    /// The conclusion on the plan of each namespace. `None` stands for the whole mesh.
    plans: HashMap<Option<Name>, Conclusion>,
    pub(super) is_mesh_assumed: bool,
}

impl StrictReport {
    /// Returns the proof that the plan of this scope is complete, and has no gap.
    pub(super) fn find_all_clear(&self, scope: &StrictScope) -> Option<AllClear> {
        match self.plans.get(&scope.namespace)? {
            Conclusion::Clear(all_clear) => Some(*all_clear),
            Conclusion::Problems | Conclusion::Incomplete => None,
        }
    }
}

/// The inputs that the answers for all namespaces share.
struct StrictSearch {
    index: Index,
    as_of: Ktime,
    assumed: Assumptions,
    cluster: ClusterFlags,
    connections: Vec<EvaluatedConnection>,
    /// Whether no policy can be proposed: without the mesh configuration, even the root namespace is unknown, and
    /// without any connection, so are the clients.
    is_blind: bool,
    lacks_mesh_config: bool,
}

/// Returns the answer. The guard passes if STRICT can be set everywhere without any preparation.
pub(super) fn find_strict_answer(input: ImpactInput, guard: &ImpactGuard) -> (StrictReport, GuardStatus) {
    let ImpactInput { index, as_of, limits, assumed, seen, cluster } = input;
    let mut connections = EvaluatedConnection::predict_all(&index, &seen, as_of);
    for connection in &mut connections {
        connection.open(&index, as_of);
    }
    let root = index.mesh_config(None).root_namespace.clone();
    let names = find_mesh_namespaces(&index);
    let (lacks_calls, lacks_mesh_config) =
        (connections.iter().all(|own| own.call.is_err()), limits.lacks_mesh_config());
    let lack = || Gap::new(GapKind::NoEvidence, "no working connection was seen that can be simulated");
    let mut coverage = limits.cover(lacks_calls.then(lack), |_| true);
    note_unseen(&mut coverage);
    seen.cover(&mut coverage, |record| !record.has_mutual_tls && record.namespaces().any(|own| names.contains(own)));
    let notes =
        find_other_roots(&index, &root).chain(find_own_policies(&index, &root)).chain(describe_strays(&connections));
    notes.for_each(|says| coverage.add_note(GapKind::Policies, says));
    let is_blind = lacks_calls || lacks_mesh_config;
    let mut search = StrictSearch { index, as_of, assumed, cluster, connections, is_blind, lacks_mesh_config };
    let (of_input, mut plans, mut has_problems) = (coverage.conclude(false), HashMap::new(), false);
    let mut find_scope = |name: Option<&Name>| {
        let (scope, unknown) = search.find_scope(name, name.unwrap_or(&root));
        let is_unseen = name.is_none() && scope.strict == "unknown" && !lacks_mesh_config;
        let mut own = Coverage::new(is_unseen.then(lack));
        own.extend(unknown.into_gaps());
        let of_plan = own.conclude(scope.unsolved > 0);
        plans.insert(name.cloned(), if matches!(of_input, Conclusion::Clear(_)) { of_plan } else { of_input });
        // The mesh-wide policy stands for all other namespaces.
        if name.is_none() || scope.own_policy {
            coverage.extend(own.gaps());
            has_problems |= !scope.blockers.is_empty();
        }
        scope
    };
    let namespaces = names.iter().filter(|namespace| **namespace != root).map(|name| find_scope(Some(name))).collect();
    let mesh = find_scope(None);
    let answer = StrictAnswer {
        version: VERSION.into(),
        basis: seen.basis(&search.connections),
        namespaces,
        mesh,
        unknown: coverage.limitations().cloned().collect(),
        gaps: coverage.gaps(),
        conclusion: coverage.conclude(has_problems).code(),
    };
    let status = guard.judge(&coverage, has_problems);
    (StrictReport { answer, coverage, plans, is_mesh_assumed: limits.is_mesh_assumed() }, status)
}

impl StrictSearch {
    /// Finds out whether the namespace `name` can be STRICT. If `name` is `None`, checks the whole mesh. The proposed
    /// STRICT PeerAuthentication is placed in `policy_namespace`.
    fn find_scope(&mut self, name: Option<&Name>, policy_namespace: &Name) -> (StrictScope, UnknownEffects) {
        let Self { index, as_of, assumed, cluster, connections, is_blind, lacks_mesh_config } = self;
        let concerned = connections.iter().enumerate().filter_map(|(position, connection)| {
            let call = connection.call.as_ref().ok().filter(|call| call.works && !connection.is_stray)?;
            name.is_none_or(|name| call.before.namespaces().contains(name)).then_some((position, call))
        });
        let (positions, calls): (Vec<usize>, Vec<&TrackedCall>) = concerned.unzip();
        let StrictPlan { policy, mut repairs, blockers, doubts } =
            find_strict_plan(index, policy_namespace, &calls, *as_of);
        let mut fix = Fix::with_restarts(&repairs.changes, &repairs.restarts(), cluster);
        if !is_applicable(&repairs, &fix, assumed) {
            repairs = RepairPlan { unsolved: repairs.repairs.into_keys().collect(), ..RepairPlan::default() };
        }
        let strict = match &policy {
            _ if *lacks_mesh_config && repairs.unsolved.is_empty() => "unknown",
            None => "already",
            Some(_) if calls.is_empty() => "unknown",
            Some(_) if !repairs.unsolved.is_empty() => "no",
            Some(_) => name_plan(&repairs),
        };
        let later: Option<Vec<ObjectChange>> = (policy.clone().filter(|_| strict == "no" && !*is_blind))
            .map(|policy| repairs.changes.iter().cloned().chain([policy]).collect());
        let strict_if_solved = later.as_ref().map(|_| name_plan(&repairs).into());
        let patch_if_solved = later.and_then(|changes| Fix::for_changes(&changes).patch);
        match policy.filter(|_| repairs.unsolved.is_empty() && !*is_blind) {
            Some(policy) => append_policy(&mut fix, &repairs, policy, cluster),
            None => fix = Fix::default(),
        }
        // A connection cannot be simulated if one of its pods is missing from the facts: the client, or the second of
        // two replicas. The policies may then lack an exception for it, as they do for a stray connection.
        let is_unresolved = |connection: &&EvaluatedConnection| {
            (connection.is_stray
                || matches!(connection.call, Err(UnresolvedPeer::Client(_) | UnresolvedPeer::Replica(_))))
                && !connection.has_failed()
                && name.is_none_or(|name| connection.server_namespace.as_ref() == Some(name))
        };
        let unresolved = connections.iter().filter(is_unresolved).count();
        let count = (calls.len() + unresolved) as u64;
        let undecided = if strict == "already" { 0 } else { repairs.undecided.len() + unresolved };
        let mut unknown = UnknownEffects::default();
        for (call, doubts) in &doubts {
            connections[positions[*call]].add_unknown_effect(doubts, &mut unknown);
        }
        for connection in connections.iter().filter(is_unresolved).filter(|_| strict != "already") {
            connection.add_unknown_effect(&[], &mut unknown);
        }
        for connection in &mut *connections {
            connection.effect = Effect::None;
        }
        for (blocker, change) in blockers {
            let (connection, effect) = (&mut connections[positions[blocker]], change.effect);
            connection.set_change(Some(ReviewedCall { change, awaits_restart: false }));
            connection.effect = effect;
        }
        let (mut blockers, members) = group_connections(connections);
        add_repairs(&mut blockers, &members, &positions, &repairs, cluster);
        let unsolved: BTreeSet<usize> = repairs.unsolved.iter().map(|call| positions[*call]).collect();
        for (group, members) in blockers.iter_mut().zip(&members) {
            if members.iter().any(|member| unsolved.contains(member)) {
                let text = "No safe patch keeps this call working, so it blocks STRICT.";
                group.why = Some(group.why.as_ref().map_or(text.to_owned(), |why| format!("{why}. {text}")));
            }
        }
        let Fix { patch, commands, lowers_protection, warnings, .. } = fix;
        let scope = StrictScope {
            namespace: name.cloned(),
            strict: strict.into(),
            own_policy: name.is_some_and(|name| has_weaker_policy(index, name)),
            connections: count,
            blockers,
            undecided: undecided as u64,
            unsolved: unsolved.len() as u64,
            patch: patch.filter(|patch| !patch.is_empty()),
            commands,
            lowers_protection,
            warnings,
            strict_if_solved,
            patch_if_solved,
        };
        (scope, unknown)
    }
}

/// Returns the value of `StrictScope::strict` for a plan, apart from the calls that it leaves unsolved.
fn name_plan(plan: &RepairPlan) -> &'static str {
    if plan.changes.iter().any(|change| !change.weakens.is_empty()) {
        "with-exceptions"
    } else if plan.changes.is_empty() && plan.restarts().is_empty() {
        "yes"
    } else {
        "with-changes"
    }
}

/// Names the destinations of the stray connections, for which the plans have no exception.
fn describe_strays(connections: &[EvaluatedConnection]) -> Option<String> {
    let servers = connections.iter().filter(|own| own.is_stray).map(EvaluatedConnection::describe_server).collect();
    Some(format!("no port is opened for a single flow without a verdict: {}", name_some(&servers)?))
}

/// Appends the STRICT policy to the objects and restarts that prepare it.
fn append_policy(fix: &mut Fix, repairs: &RepairPlan, policy: ObjectChange, cluster: &ClusterFlags) {
    let last = Fix::for_changes(&[policy]);
    fix.plan
        .append(last.plan, repairs.changes.iter().any(|change| !matches!(change.after, Fact::PeerAuthentication(_))));
    fix.commands = fix.plan.commands(cluster);
    let documents: Vec<String> = fix.patch.take().into_iter().chain(last.patch).collect();
    fix.patch = Some(documents.join("---\n"));
    fix.warnings.extend(last.warnings);
}

/// Returns a note for each revision that ignores the mesh-wide policy in `root`.
fn find_other_roots<'a>(index: &'a Index, root: &'a Name) -> impl Iterator<Item = String> + 'a {
    index.revisions().iter().filter(move |revision| revision.mesh.root_namespace != *root).map(move |revision| {
        format!(
            "revision {} has the root namespace {}, so a mesh-wide policy in {root} does not apply to its pods",
            revision.istiod.revision, revision.mesh.root_namespace
        )
    })
}

/// Returns whether the namespace has a policy that overrides STRICT for the whole mesh.
fn has_weaker_policy(index: &Index, namespace: &Name) -> bool {
    let mode = namespace_mtls_mode(index, index.mesh_config(None), namespace);
    matches!(mode.source, MtlsModeSource::Namespace(_)) && mode.mode != MtlsMode::Strict
}

/// Returns notes that list the policies of namespaces and of workloads which are weaker than STRICT. Making the
/// whole mesh STRICT does not change their pods.
fn find_own_policies(index: &Index, root: &Name) -> impl Iterator<Item = String> + use<> {
    let policies = index.keys(Kind::PeerAuthentication);
    let namespaces: BTreeSet<&Name> = policies.iter().map(|key| &key.namespace).filter(|own| *own != root).collect();
    let weaker: Vec<&str> =
        namespaces.iter().filter(|namespace| has_weaker_policy(index, namespace)).map(|own| own.as_str()).collect();
    let weaker = (!weaker.is_empty()).then(|| {
        let names = weaker.join(", ");
        format!(
            "these namespaces have a weaker policy of their own, which overrides STRICT for the whole mesh: {names}"
        )
    });
    let accepts_plaintext = |policy: &PeerAuthentication| {
        let mut modes = policy.port_level.iter().map(|(_, mode)| *mode).chain([policy.mode]);
        policy.selector.as_ref().is_some_and(|selector| !selector.is_empty())
            && modes.any(|mode| matches!(mode, MtlsMode::Permissive | MtlsMode::Disable))
    };
    let policies = namespaces.iter().flat_map(|namespace| index.peer_authentications(namespace));
    let exceptions = policies.filter(|policy| accepts_plaintext(policy)).map(|policy| policy.key.to_string()).collect();
    let exceptions = name_some(&exceptions)
        .map(|names| format!("these PeerAuthentications of workloads go on accepting plaintext: {names}"));
    weaker.into_iter().chain(exceptions)
}

/// Returns the namespaces that have a pod with a sidecar or in ambient mode.
fn find_mesh_namespaces(index: &Index) -> BTreeSet<Name> {
    let pods = index.keys(Kind::Pod);
    let in_mesh = pods.iter().filter_map(|key| index.pod(key)).filter(|pod| {
        !pod.gone && !pod.host_network && matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_))
    });
    in_mesh.map(|pod| pod.key.namespace.clone()).collect()
}
