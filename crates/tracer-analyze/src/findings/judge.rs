//! Decides whether a call fails, and whether that is an error, a hint or a guess.

use crate::NOW;
use crate::analyzers::{has_address_rules, routes};
use crate::call::{CallDetail, CallWay, Certainty, ImpliedCall, MESHED_CLIENT, assumed_client};
use crate::check::FindingCheck;
use crate::report::AnalysisReport;
use tracer_api::{Gap, Severity};
use tracer_apps::FirstBytes;
use tracer_istio::explain::{Explanation, explain};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::mesh::index::{AddressOwner, Attribution, Index};
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Cause, Class, Reason, ReasonTrait, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource, Caveat, Circumstances, ClientBytes};
use tracer_istio::walk::{find_wire_connections, walk};

/// A way of a call that fails, or whose verdict is unknown.
pub(super) struct FailedWay<'c> {
    pub(super) way: &'c CallWay,
    pub(super) verdict: Verdict,
    /// The object that decides, as the last step of the simulation names it.
    pub(super) decision: String,
}

/// Simulates each way of a call. Returns `None` if all of them work.
pub(super) fn judge<'c>(
    index: &Index,
    call: &'c ImpliedCall,
    report: &mut AnalysisReport,
) -> Option<(Severity, Vec<FailedWay<'c>>)> {
    let (mut failed, mut is_sure) = (Vec::new(), call.is_sure());
    for way in &call.ways {
        let Ok(explanation) = explain(index, &way.call, NOW) else {
            let says = format!("the calls of {} are not checked, because it has no pod", way.client.name);
            report.add_caveat(call.is_sure(), &Caveat::Missing(says));
            is_sure = false;
            continue;
        };
        for caveat in explanation.caveats.iter().filter(|caveat| !matches!(caveat, Caveat::CutLifeline(_))) {
            report.add_caveat(is_gap(caveat, call, way, &explanation.verdict), caveat);
        }
        if explanation.verdict.class != Class::Rejected
            && let Some(setting) = index.socket_balancer()
            && explanation.caveats.contains(&Caveat::Note(GapKind::NetworkPlugin, setting.describe()))
        {
            let says = format!("calls to Services lose mutual TLS or their routes: {}", setting.describe_effect());
            let gap = Gap::new(GapKind::NetworkPlugin, says).with_remedy(format!("set {}", setting.repair));
            report.add_gap_for(Vec::new(), gap);
            if explanation.verdict.candidates.iter().all(|own| own.reason.class() != Class::Rejected) {
                is_sure = false;
                continue;
            }
        }
        if let Some(rule) = call.rule() {
            let outcomes = walk(index, &way.call, NOW);
            if outcomes.iter().all(|outcome| routes::is_intended(rule, outcome)) {
                is_sure = false;
                continue;
            }
            is_sure &= outcomes.iter().any(|outcome| routes::is_sure_failure(index, rule, outcome, report));
        } else if only_invented_request_fails(index, way, &explanation.verdict) {
            if !way.client.is_assumed {
                report.add_note(
                    "policies or routes admit only some requests, and the manifests do not show those to",
                    &way.host,
                );
            }
            is_sure = false;
            continue;
        } else {
            is_sure &= is_sure_failure(index, way, &explanation, report.has_mesh);
        }
        is_sure &= !(report.doubts_strict && needs_assumed_strict(index, &explanation));
        let Explanation { verdict, steps, .. } = explanation;
        // In ambient mode, a policy that admits no client to the port of the tunnel keeps out the whole mesh.
        let lacks_tunnel = || {
            let mut connections = find_wire_connections(index, &way.call, NOW).into_iter();
            verdict.reason == Some(Reason::NetworkPolicyDenied)
                && connections.any(|connection| connection.check(index).has_closed_tunnel(index))
        };
        let is_intended = is_intended(call, &verdict) && !lacks_tunnel();
        // The shares of a split between Services have different reasons.
        let is_routed = !verdict.candidates.is_empty()
            && verdict.candidates.iter().all(|candidate| candidate.reason.class() == Class::MeshRouted);
        if matches!(verdict.class, Class::Rejected | Class::Undetermined) && !is_intended && !is_routed {
            let decision = steps.last().map(|step| format!("{}: {} [{}]", step.at.code(), step.decision, step.because));
            failed.push(FailedWay { way, verdict, decision: decision.unwrap_or_default() });
        }
    }
    let is_by_route = |cause| matches!(cause, Some(Cause::BackendMissing | Cause::FaultInjected));
    let has_failing_route = |FailedWay { way, verdict, .. }: &&FailedWay<'_>| {
        !way.client.is_assumed
            && (is_by_route(verdict.cause()) || verdict.candidates.iter().any(|own| is_by_route(own.cause)))
    };
    if let Some(FailedWay { way, .. }) = failed.iter().find(has_failing_route).filter(|_| call.is_sure() && !is_sure) {
        let says = format!("a route may reject the requests of {} to {}", way.client.name, way.host);
        report.add_gap_for(
            Vec::new(),
            Gap::new(GapKind::OpenOutcome, says).with_remedy("correct the route, or add its backend to the input"),
        );
    }
    failed.sort_by_key(|way| way.verdict.class != Class::Rejected);
    (!failed.is_empty()).then(|| (if is_sure { Severity::Error } else { weigh_doubtful(call, &failed) }, failed))
}

/// Returns whether a policy or a route refuses the request `/`, which stands for an unknown one, but takes others.
fn only_invented_request_fails(index: &Index, way: &CallWay, verdict: &Verdict) -> bool {
    matches!(verdict.reason, Some(Reason::AuthorizationDenied | Reason::NoRoute | Reason::TokenRefused))
        && way.call.request.as_ref().is_some_and(|head| head.path == "/")
        && predict(index, &way.with_any_request(), NOW).class != Class::Rejected
}

/// Returns whether the call fails because of a STRICT that no policy of its server's namespace asks for.
fn needs_assumed_strict(index: &Index, Explanation { verdict, outcomes, .. }: &Explanation) -> bool {
    let hops =
        outcomes.iter().filter_map(|outcome| outcome.gateways.last().map_or(&outcome.hop, |(_, hop)| hop).as_ref());
    let namespaces = hops.flat_map(|hop| &hop.to).filter_map(|(to, _)| match index.address_owner(to.ip, NOW) {
        AddressOwner::Pod(pod) => Some(&pod.key.namespace),
        AddressOwner::Service(service) => Some(&service.key.namespace),
        _ => None,
    });
    let mut policies = namespaces.flat_map(|namespace| index.peer_authentications(namespace));
    matches!(verdict.reason, Some(Reason::PlaintextToStrict | Reason::TlsWithoutMeshCertificate))
        && matches!(verdict.cause(), Some(Cause::SourceNotInMesh | Cause::AppTls))
        && !policies.any(|policy| policy.mode == MtlsMode::Strict)
}

/// Returns the severity for a call that is not surely made, or that does not fail in every way.
fn weigh_doubtful(call: &ImpliedCall, failed: &[FailedWay<'_>]) -> Severity {
    let fails = |way: &CallWay| failed.iter().any(|own| std::ptr::eq(own.way, way));
    let has_working_port =
        call.ways.iter().any(|way| failed.iter().all(|own| own.way.call.to.port != way.call.to.port));
    // A policy that denies a port is evidence that no peer calls it.
    let is_denied = failed[0].verdict.reason == Some(Reason::NetworkPolicyDenied);
    let is_only_named = call.check == FindingCheck::Peers && !matches!(call.detail, CallDetail::KnownPort);
    match call.certainty {
        Certainty::Sure if !has_working_port => Severity::Hint,
        Certainty::Likely if fails(&call.ways[0]) && !(is_denied && is_only_named) => Severity::Hint,
        _ => Severity::Guess,
    }
}

/// Returns whether a caveat of this way is a gap, provided that it can hide a failure.
///
/// An object that was read only in part is a gap for every call. What depends on the client or on its bytes can hide an
/// error only if the manifests show both. Otherwise, it can hide at most a hint.
fn is_gap(caveat: &Caveat, call: &ImpliedCall, way: &CallWay, verdict: &Verdict) -> bool {
    let can_hide_error = call.is_sure() && !way.client.is_assumed && verdict.class != Class::Rejected;
    match caveat.kind() {
        _ if caveat.is_about_source_ranges() => false,
        GapKind::ServerFirst => can_hide_error && call.ways.iter().all(|own| own.wire != FirstBytes::ServerFirst),
        GapKind::Gateway | GapKind::NetworkPolicy | GapKind::Policies | GapKind::Server | GapKind::Unsimulated => {
            can_hide_error
        }
        _ => true,
    }
}

/// Returns whether the verdict may only show that a policy or a route keeps out an arbitrary client.
fn is_intended(call: &ImpliedCall, verdict: &Verdict) -> bool {
    let is_filter = |reason: Reason| reason.has_trait(ReasonTrait::Filter);
    let is_injected = |cause| cause == Some(Cause::FaultInjected);
    match (call.check, verdict.reason) {
        _ if is_injected(verdict.cause()) || verdict.candidates.iter().any(|own| is_injected(own.cause)) => false,
        (FindingCheck::Service, Some(reason)) => is_filter(reason) || reason == Reason::AmbientPolicyDenied,
        (FindingCheck::Ingress, Some(reason)) => is_filter(reason),
        (FindingCheck::Service | FindingCheck::Ingress, None) => {
            verdict.candidates.iter().any(|own| is_filter(own.reason))
        }
        _ => false,
    }
}

/// Returns whether the call fails regardless of what the manifests leave open.
fn is_sure_failure(
    index: &Index,
    way: &CallWay,
    Explanation { verdict, outcomes, to, .. }: &Explanation,
    has_mesh: bool,
) -> bool {
    let depends_on_request = matches!(way.call.sends, ClientBytes::Http { .. }) && !way.has_known_request;
    let fails_for_any_request = || predict(index, &way.with_any_request(), NOW).class == Class::Rejected;
    let is_sure = |reason: Reason, cause: Option<Cause>| match reason {
        Reason::AnsweredByRoute if cause == Some(Cause::FaultInjected) && depends_on_request => fails_for_any_request(),
        Reason::NoRoute | Reason::AnsweredByRoute | Reason::TokenRefused => !depends_on_request,
        Reason::AuthorizationDenied => {
            let circumstances = Circumstances { any_request: true, ..way.call.circumstances };
            let any = Call { request: None, circumstances, ..way.call.clone() };
            let namespace = match &to.identity {
                Attribution::Pod(pod) => Some(&pod.pod.namespace),
                _ => to.service.as_ref().map(|service| &service.namespace),
            };
            !way.client.is_assumed
                && namespace.is_some_and(|name| !has_address_rules(index, name))
                && predict(index, &any, NOW).class == Class::Rejected
        }
        // kube-proxy refuses the calls to a Service without pods.
        Reason::Refused if index.address_owner(way.call.to.ip, NOW).kubernetes_service().is_some() => false,
        Reason::AmbientPolicyDenied => way.call.from != CallSource::Pod(assumed_client(MESHED_CLIENT)),
        // The pods may come from an operator, and without the facts of the mesh, a backend may come from other manifests.
        Reason::NoHealthyUpstream => {
            has_mesh && cause == Some(Cause::BackendMissing) && (!depends_on_request || fails_for_any_request())
        }
        Reason::NetworkPolicyDenied => !way.client.is_assumed,
        _ => cause != Some(Cause::NoReadyEndpoint),
    };
    verdict.class == Class::Rejected && outcomes.iter().all(|own| is_sure(own.reason, own.causes.first().copied()))
}
