//! Answers to the questions that need the facts. A daemon gives them from its facts, and a client from those of a tape.

use std::collections::BTreeSet;
use tracer_api::{ExplainAnswer, FailedCall, Fixes, NameQuery, Origin, PodPlaces, Refusal};
use tracer_engine::explain::explain_flow;
use tracer_engine::record::FlowRecord;
use tracer_istio::explain::{add_new, find_caveats, find_fact_caveats};
use tracer_istio::fix::{CallEvidence, RejectedCall, find_fix};
use tracer_istio::mesh::facts::{Enrolment, Kind, ObjectKey, Pod};
use tracer_istio::mesh::gateway::open_tls::{has_tls_server, list_tls_gateways};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{CandidateReason, Cause, Reason, Symptom};
use tracer_istio::walk;
use tracer_istio::walk::outcome::{Call, Caveat};

/// The maximum number of calls in one question. Further calls are ignored, because a daemon's kernel events have to
/// wait while it looks for fixes.
const FIXABLE_CALLS: usize = 128;
/// The maximum number of names in one question.
pub const MAX_NAMES: usize = 16;

/// Explains a flow or a failure with the current facts.
pub fn explain(index: &mut Index, flow: &FlowRecord, origin: &Origin) -> ExplainAnswer {
    // `explain_flow` reports changed facts if the simulation repeats none of the remaining outcomes. That proves
    // nothing for an outcome that no simulation has.
    let mut flow = flow.clone();
    let has_calls = !flow.simulation.calls.is_empty();
    flow.simulation.remaining.retain(|outcome| has_calls && is_predictable(outcome.reason, outcome.cause));
    let answer = ExplainAnswer::for_flow(&explain_flow(index, &flow), &flow, origin);
    // A change of the route does not repair the application's own error.
    if answer.patch.is_some() || flow.symptom == Some(Symptom::ApplicationError) {
        return answer;
    }
    let rejected = match &flow.simulation.calls[..] {
        [call] => flow.reason_to_repair().map(|CandidateReason { reason, cause }| RejectedCall {
            call,
            reason,
            cause,
            as_of: flow.simulation.as_of,
            evidence: CallEvidence::default(),
        }),
        _ => None,
    };
    let rejected = rejected.map(|rejected| RejectedCall { evidence: FailedCall::find_evidence(&flow), ..rejected });
    answer.with_fix(&find_fix(index, rejected.as_slice()))
}

/// Finds fixes for these calls. The daemon of any node may have reported the calls.
pub fn find_fixes(index: &mut Index, calls: &[FailedCall], as_of: Ktime) -> Result<Fixes, Refusal> {
    let calls = calls.iter().take(FIXABLE_CALLS).cloned().map(FailedCall::into_call).collect::<Option<Vec<_>>>();
    let Some(calls) = calls else {
        let error = "cannot read the reason of a call; use the same version of mesh-tracer as the daemon".to_owned();
        return Err(Refusal { error });
    };
    let rejected = calls.iter().map(|(call, reason, cause, evidence)| RejectedCall {
        call,
        reason: *reason,
        cause: *cause,
        as_of,
        evidence: *evidence,
    });
    let rejected: Vec<_> = rejected.collect();
    let fix = find_fix(index, &rejected);
    let caveats = rejected.iter().map(|&RejectedCall { call, reason, cause, as_of, .. }| {
        if is_predictable(reason, cause) {
            find_caveats(index, call, reason, as_of)
        } else {
            find_route_caveats(index, call, as_of)
        }
    });
    Ok(Fixes::new(&fix, caveats.collect()))
}

/// Returns the caveats of a call, without comparing its simulation with a recorded reason.
fn find_route_caveats(index: &Index, call: &Call, as_of: Ktime) -> Vec<Caveat> {
    let mut caveats = find_fact_caveats(index, call, as_of);
    add_new(&mut caveats, walk::walk(index, call, as_of).into_iter().flat_map(|outcome| outcome.caveats));
    caveats
}

/// Returns whether the facts alone lead to this reason. The other reasons need evidence from the kernel.
fn is_predictable(reason: Reason, cause: Option<Cause>) -> bool {
    reason.is_predictable() && cause.is_none_or(Cause::is_predictable)
}

/// Finds the nodes on which the pods with these names run, and those of their likely clients.
pub fn locate_pods(index: &Index, names: &[NameQuery]) -> PodPlaces {
    let names = &names[..names.len().min(MAX_NAMES)];
    let is_in = |query: &NameQuery, key: &ObjectKey| query.namespace.as_ref().is_none_or(|own| *own == key.namespace);
    let is_service =
        |query: &NameQuery, key| !query.only_pod && is_in(query, key) && query.name == Some(key.name.clone());
    let services = index.keys(Kind::Service);
    let services = services.iter().filter(|key| names.iter().any(|query| is_service(query, key)));
    let services: Vec<_> = services.filter_map(|key| index.service(key)).collect();
    let mut namespaces: BTreeSet<_> = services.iter().map(|service| &service.key.namespace).collect();
    namespaces.extend(names.iter().flat_map(|query| &query.namespace));
    for namespace in &namespaces {
        // A daemon reads the pods of a namespace once a look-up misses one.
        index.pod(&ObjectKey { namespace: (*namespace).clone(), name: "".into() });
    }
    let is_named = |pod: &Pod| {
        let has_name = |query: &NameQuery| {
            query.name.as_ref().is_none_or(|name| {
                !query.only_group && *name == pod.key.name || !query.only_pod && *name == pod.workload.name
            })
        };
        names.iter().any(|query| is_in(query, &pod.key) && has_name(query))
    };
    let is_selected = |pod: &Pod| {
        services.iter().any(|service| {
            service.key.namespace == pod.key.namespace
                && !service.selector.is_empty()
                && service.selector.selects(&pod.labels)
        })
    };
    let keys = index.keys(Kind::Pod);
    let pods = || keys.iter().filter_map(|key| index.known_pod(key)).filter(|pod| !pod.gone && !pod.node.is_empty());
    // A pod that has ended can still have records.
    let selected = keys.iter().filter_map(|key| index.known_pod(key)).filter(|pod| is_selected(pod) && !is_named(pod));
    let selected_workloads = selected.map(|pod| format!("{}/{}", pod.key.namespace, pod.workload.name)).collect();
    let mut places = PodPlaces { has_services: !services.is_empty(), selected_workloads, ..PodPlaces::default() };
    // Files of facts may lack the objects of the kind Namespace.
    if index.is_synced(Kind::Namespace) && !index.keys(Kind::Namespace).is_empty() {
        let is_missing = |name: &&Name| index.namespace(name).is_none() && index.pods_in(name).all(|pod| pod.gone);
        places.missing_namespaces = namespaces.iter().copied().filter(is_missing).cloned().collect();
    }
    for pod in pods().filter(|pod| is_named(pod) || is_selected(pod)) {
        places.namespaces.insert(pod.key.namespace.clone());
        places.nodes.insert(pod.node.clone());
        if has_tls_server(index, pod) {
            places.tls_gateways.insert(format!("{}/{}", pod.key.namespace, pod.workload.name));
        }
    }
    // Every node has pods of DaemonSets, so these alone do not make it part of a question about all pods.
    let is_everything = names.iter().any(|query| query.namespace.is_none() && query.name.is_none());
    if is_everything {
        places.nodes.clear();
        // A daemon may not know the pods of a gateway on another node.
        if places.tls_gateways.is_empty() {
            places.tls_gateways.extend(list_tls_gateways(index).min().map(ObjectKey::to_string));
        }
    }
    let may_call = |pod: &Pod| {
        *pod.enrolment != Enrolment::None || !is_everything && places.namespaces.contains(&pod.key.namespace)
    };
    PodPlaces { client_nodes: pods().filter(|pod| may_call(pod)).map(|pod| pod.node.clone()).collect(), ..places }
}
