//! Explains an observed flow: repeats its simulation, and keeps the outcomes that the evidence left.

use crate::failed_dials::is_failed_dial;
use crate::network_policy::find_istiod_caveats;
use crate::record::{FlowRecord, Simulation};
use crate::socket_balancing::list_translated_calls;
use tracer_istio::explain::{
    Caller, Explanation, PossibleOutcome, add_new, destination_mtls_mode, find_fact_caveats, merge_outcomes,
    remove_answered_doubts,
};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Endpoint;
use tracer_istio::verdict::{CandidateReason, Causes, Reason, Verdict};
use tracer_istio::walk;
use tracer_istio::walk::outcome::{Caveat, Outcome};

/// Explains an observed flow with the current facts. If these facts no longer lead to the recorded outcome, a caveat
/// reports the change.
pub fn explain_flow(index: &Index, flow: &FlowRecord) -> Explanation {
    let FlowRecord { client, server, verdict, ended_at, simulation: Simulation { as_of, remaining, .. }, .. } = flow;
    // A connect that failed before its SYN has taken none of the simulated steps.
    let calls = if is_failed_dial(flow) { Vec::new() } else { list_translated_calls(flow) };
    let is_remaining = |outcome: &Outcome| {
        let cause = outcome.causes.first().copied();
        remaining.iter().any(|known| known.reason == outcome.reason && known.cause == cause)
    };
    let is_denied = verdict.reason == Some(Reason::NetworkPolicyDenied);
    let explain = if is_denied { walk::explain } else { walk::explain_mesh };
    let mut found: Vec<_> = calls.iter().map(|call| (call, explain(index, call, *as_of))).collect();
    let has_remaining = found.iter().any(|(_, outcomes)| outcomes.iter().any(is_remaining));
    if has_remaining {
        for (_, outcomes) in &mut found {
            outcomes.retain(is_remaining);
        }
        found.retain(|(_, outcomes)| !outcomes.is_empty());
    }
    let is_outdated = !remaining.is_empty() && !has_remaining && !calls.is_empty();
    let mut caveats = find_istiod_caveats(index, flow);
    for (call, _) in &found {
        add_new(&mut caveats, find_fact_caveats(index, call, *as_of));
    }
    let found: Vec<_> = found.iter().map(|(call, outcomes)| (*call, &outcomes[..])).collect();
    let (steps, mut possible_outcomes) = merge_outcomes(index, verdict, &found, *as_of, &mut caveats);
    if !verdict.candidates.is_empty() && !is_outdated {
        possible_outcomes = list_recorded_outcomes(verdict, &possible_outcomes);
    }
    remove_answered_doubts(&mut caveats, verdict.reason);
    if is_outdated {
        let what =
            "the facts have changed since this flow: the steps below use the current facts, and lead to another result";
        caveats.insert(0, Caveat::Missing(what.to_owned()));
    }
    Explanation {
        from: Caller { ip: Some(client.ip), identity: client.identity.clone() },
        to: server.clone(),
        mtls: destination_mtls_mode(index, Endpoint::new(server.ip, server.port), *as_of),
        verdict: verdict.clone(),
        ended_at: *ended_at,
        steps,
        outcomes: possible_outcomes,
        caveats,
    }
}

/// Returns the outcomes for the candidates of an observed flow, in the order of `verdict.candidates`. A candidate can
/// be a deviation, such as an application that does not listen. `simulated` has no outcome for a deviation, so this
/// function creates an outcome without steps.
fn list_recorded_outcomes(verdict: &Verdict, simulated: &[PossibleOutcome]) -> Vec<PossibleOutcome> {
    let first_hop = simulated.first().and_then(|outcome| outcome.hop.as_ref());
    let shared_hop = first_hop.filter(|_| simulated.iter().all(|outcome| outcome.hop.as_ref() == first_hop));
    // Usually, a simulated outcome belongs to a candidate if both have the same reason and the same first cause. If the
    // verdict has only one candidate, the same reason is enough.
    let is_single = verdict.candidates.len() == 1;
    let mut outcomes = Vec::new();
    for &CandidateReason { reason, cause } in &verdict.candidates {
        let causes = Causes::from_iter(cause);
        let is_candidate = |outcome: &&PossibleOutcome| {
            outcome.reason == reason && (is_single || outcome.causes.first() == causes.first())
        };
        let mut matching = simulated.iter().filter(is_candidate).peekable();
        if matching.peek().is_some() {
            outcomes.extend(matching.map(|outcome| PossibleOutcome { causes: causes.clone(), ..outcome.clone() }));
        } else {
            let when = describe_deviation(reason);
            outcomes.push(PossibleOutcome {
                reason,
                causes,
                security: verdict.security,
                when: when.into_iter().map(str::to_owned).collect(),
                steps: Vec::new(),
                hop: shared_hop.filter(|_| when.is_some()).cloned(),
                status: None,
                gateways: Vec::new(),
            });
        }
    }
    outcomes
}

/// Describes the deviation that leads to this reason, as a condition for [`PossibleOutcome::when`]. Returns `None` if
/// no deviation leads to the reason.
fn describe_deviation(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::AppNotListening => "the application does not listen on the port",
        Reason::AuthorizationDenied | Reason::AmbientPolicyDenied => "a policy denies the call",
        Reason::TokenRefused => "a RequestAuthentication rejects the token",
        Reason::FromOutsideProxy => "the client is a proxy with a mesh certificate",
        Reason::AppMtls => "the client uses TLS with its own mesh certificate",
        Reason::TlsWithoutMeshCertificate => "the client uses TLS without a mesh certificate",
        Reason::NoPayload => "neither side sends a payload",
        Reason::NotHttpOnHttpPort => "a proxy rejects the request as invalid",
        Reason::NoHealthyUpstream => "the proxy finds no address to connect to",
        Reason::Refused => "the connect is refused",
        Reason::TimedOut => "the connect times out",
        Reason::Unreachable => "the address is unreachable",
        Reason::Abandoned => "the connect is abandoned",
        Reason::Dropped => "the kernel drops packets of the connection",
        Reason::NetworkPolicyDenied => "the network plugin enforces the NetworkPolicies that deny the call",
        Reason::StalePodIp => "the address belongs to a pod that no longer exists",
        _ => return None,
    })
}
