//! Simulates the implied calls, turns those that fail into findings, and plans their fixes.

use super::call::{CallWay, ImpliedCall, WireProtocol};
use super::chart::{Chart, Place, locate};
use super::deploy::{MESHED_CLIENT, PLAIN_CLIENT, assumed_client};
use super::policies::has_open_rules;
use super::report::{AnalysisReport, new_finding};
use super::routes;
use crate::command::facts::NOW;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use tracer_api::{Finding, FindingCall, Gap, ManifestChange, Severity};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::explain::{Explanation, explain};
use tracer_istio::fix::{Fix, ObjectChange, RejectedCall, find_fix};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Fact;
use tracer_istio::mesh::index::{Attribution, Index};
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Cause, Class, Reason, ReasonTrait, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource, Caveat, Circumstances, ClientBytes};
use tracer_istio::walk::{find_wire_connections, walk};

/// The largest number of calls to one server for which a fix is planned. Planning takes quadratic time.
const MAX_PLANNED: usize = 64;

/// The largest number of servers for which the fixes of hints are planned. Planning takes most of the time.
const MAX_HINTED_SERVERS: usize = 100;

/// A way of a call that fails, or whose verdict is unknown.
struct FailedWay<'c> {
    way: &'c CallWay,
    verdict: Verdict,
    /// The object that decides, as the last step of the simulation names it.
    decision: String,
}

/// The failures that one finding reports.
struct FailureGroup<'c> {
    call: &'c ImpliedCall,
    severity: Severity,
    ways: Vec<FailedWay<'c>>,
}

/// Adds the findings about the calls. Returns the number of distinct calls.
pub(super) fn simulate(
    chart: &Chart<'_>,
    index: &mut Index,
    mut calls: Vec<ImpliedCall>,
    report: &mut AnalysisReport,
) -> usize {
    calls.retain(|call| !call.ways.is_empty());
    calls.sort_by_key(|call| !call.is_certain);
    let mut seen = HashSet::new();
    let mut distinct = Vec::new();
    let mut evident = HashSet::new();
    for call in &calls {
        let first = &call.ways[0];
        let port = (&first.client.name, &call.server, first.call.to.port);
        // A guess about the peers adds nothing where the manifests show how they call this port.
        let is_guess = call.check == "peers" && call.ways.iter().any(|way| way.host != first.host);
        let route = first.host.split_once('.').filter(|_| call.check == "peers").map_or(&*first.host, |(_, rest)| rest);
        let request = first.call.request.as_ref().filter(|_| call.check == routes::CHECK);
        if !(is_guess && evident.contains(&port))
            && seen.insert((port, route, first.wire, first.call.circumstances, request))
        {
            distinct.push(call);
        }
        if call.is_certain && call.ways.iter().all(|way| way.call.to == first.call.to) {
            evident.insert(port);
        }
    }
    let mut by_server: BTreeMap<&str, Vec<FailureGroup<'_>>> = BTreeMap::new();
    let mut positions = HashMap::new();
    let (mut failed_ports, mut failed_addresses) = (HashSet::new(), HashSet::new());
    for call in &distinct {
        let Some((severity, ways)) = judge(index, call, report) else { continue };
        let first = &ways[0];
        if !failed_ports.insert((
            &first.way.client.name,
            &call.server,
            (&first.way.host, &first.way.path),
            first.way.call.to,
            first.verdict.reason,
        )) {
            continue;
        }
        if !failed_addresses.insert((first.way.call.to, first.verdict.reason)) && call.check == "service" {
            continue;
        }
        let groups = by_server.entry(&call.server).or_default();
        let key = (&call.server, &call.place, &call.message, severity, first.verdict.reason, first.verdict.cause());
        let position = *positions.entry(key).or_insert(groups.len());
        if position == groups.len() {
            groups.push(FailureGroup { call, severity, ways: Vec::new() });
        }
        groups[position].ways.extend(ways);
    }
    let mut hinted_servers = 0;
    for (server, mut groups) in by_server {
        groups.sort_by_key(|group| group.severity);
        // The fix of an error must not contain what only a hint needs.
        let errors = groups.partition_point(|group| group.severity == Severity::Error);
        plan_findings(chart, index, &groups[..errors], 0, report);
        hinted_servers += usize::from(errors < groups.len());
        if hinted_servers <= MAX_HINTED_SERVERS {
            plan_findings(chart, index, &groups, errors, report);
            continue;
        }
        for group in &groups[errors..] {
            report.add(describe_group(chart, group, &Fix::default(), &[None]));
            report.add_note(
                "there are many hints, so analyze these servers alone to get the fixes of their hints",
                server,
            );
        }
    }
    distinct.len()
}

/// Simulates each way of a call. Returns `None` if all of them work.
fn judge<'c>(
    index: &Index,
    call: &'c ImpliedCall,
    report: &mut AnalysisReport,
) -> Option<(Severity, Vec<FailedWay<'c>>)> {
    let (mut failed, mut is_sure) = (Vec::new(), call.is_certain);
    for way in &call.ways {
        let Ok(explanation) = explain(index, &way.call, NOW) else {
            let says = format!("the calls of {} are not checked, because it has no pod", way.client.name);
            report.add_gap_if(call.is_certain, Gap::new(GapKind::Facts, says));
            is_sure = false;
            continue;
        };
        for caveat in explanation.caveats.iter().filter(|caveat| !matches!(caveat, Caveat::CutLifeline(_))) {
            report.add_caveat(is_gap(caveat, call, way, &explanation.verdict), caveat);
        }
        if call.check == routes::CHECK {
            let outcomes = walk(index, &way.call, NOW);
            if outcomes.iter().all(routes::is_intended) {
                continue;
            }
            is_sure &= outcomes.iter().any(|outcome| routes::is_sure_failure(index, outcome, report));
        } else {
            is_sure &= is_sure_failure(index, way, &explanation, report.has_mesh);
        }
        let Explanation { verdict, steps, .. } = explanation;
        // In ambient mode, a policy that admits no client to the port of the tunnel keeps out the whole mesh.
        let lacks_tunnel = || {
            let mut connections = find_wire_connections(index, &way.call, NOW).into_iter();
            verdict.reason == Some(Reason::NetworkPolicyDenied)
                && connections.any(|connection| connection.check(index).has_closed_tunnel(index))
        };
        let is_intended = is_intended(call, &verdict) && !lacks_tunnel();
        if matches!(verdict.class, Class::Rejected | Class::Undetermined) && !is_intended {
            let decision = steps.last().map(|step| format!("{}: {} [{}]", step.at.code(), step.decision, step.because));
            failed.push(FailedWay { way, verdict, decision: decision.unwrap_or_default() });
        }
    }
    let is_by_route = |cause| matches!(cause, Some(Cause::BackendMissing | Cause::FaultInjected));
    let has_failing_route = |FailedWay { way, verdict, .. }: &&FailedWay<'_>| {
        !way.client.is_assumed
            && (is_by_route(verdict.cause()) || verdict.candidates.iter().any(|own| is_by_route(own.cause)))
    };
    if let Some(FailedWay { way, .. }) = failed.iter().find(has_failing_route).filter(|_| call.is_certain && !is_sure) {
        let says = format!("a route may reject the requests of {} to {}", way.client.name, way.host);
        report.add_gap_if(
            true,
            Gap::new(GapKind::OpenOutcome, says).with_remedy("correct the route, or add its backend to the input"),
        );
    }
    failed.sort_by_key(|way| way.verdict.class != Class::Rejected);
    (!failed.is_empty()).then_some((if is_sure { Severity::Error } else { Severity::Hint }, failed))
}

/// Returns whether a caveat of this way is a gap, provided that it can hide a failure.
///
/// An object that was read only in part is a gap for every call. What depends on the client or on its bytes can hide an
/// error only if the manifests show both. Otherwise, it can hide at most a hint.
fn is_gap(caveat: &Caveat, call: &ImpliedCall, way: &CallWay, verdict: &Verdict) -> bool {
    let can_hide_error = call.is_certain && !way.client.is_assumed && verdict.class != Class::Rejected;
    match caveat.kind() {
        _ if caveat.is_about_source_ranges() => false,
        GapKind::ServerFirst => can_hide_error && call.ways.iter().all(|own| own.wire != WireProtocol::ServerFirst),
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
        ("service", Some(reason)) => is_filter(reason) || reason == Reason::AmbientPolicyDenied,
        ("ingress", Some(reason)) => is_filter(reason),
        ("service" | "ingress", None) => verdict.candidates.iter().any(|own| is_filter(own.reason)),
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
    let fails_for_any_request = || {
        let circumstances = Circumstances { any_request: true, ..way.call.circumstances };
        predict(index, &Call { request: None, circumstances, ..way.call.clone() }, NOW).class == Class::Rejected
    };
    let is_sure = |reason: Reason, cause: Option<Cause>| match reason {
        Reason::AnsweredByRoute if cause == Some(Cause::FaultInjected) && depends_on_request => fails_for_any_request(),
        Reason::NoRoute | Reason::AnsweredByRoute | Reason::TokenRefused => !depends_on_request,
        Reason::AuthorizationDenied => {
            let namespace = match &to.identity {
                Attribution::Pod(pod) => Some(&pod.pod.namespace),
                _ => to.service.as_ref().map(|service| &service.namespace),
            };
            let has_rules = || namespace.is_none_or(|namespace| has_open_rules(index, namespace));
            !way.client.is_assumed && !has_rules()
        }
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

/// Plans one fix for all groups, and adds the findings of those from the position `start`.
fn plan_findings(
    chart: &Chart<'_>,
    index: &mut Index,
    groups: &[FailureGroup<'_>],
    start: usize,
    report: &mut AnalysisReport,
) {
    if start == groups.len() {
        return;
    }
    let mut rejected = Vec::new();
    let mut positions: Vec<Vec<Option<usize>>> = Vec::new();
    for group in groups {
        let mut own = Vec::new();
        // Of two assumed clients, only one exists. The fix is for the more likely one.
        let client = &group.ways[0].way.client.name;
        for FailedWay { way, verdict, .. } in group.ways.iter().filter(|own| own.way.client.name == *client) {
            // A rule that admits a stand-in would not admit the real client.
            let admits_stand_in = way.client.is_assumed && verdict.reason == Some(Reason::NetworkPolicyDenied);
            let is_planned = !admits_stand_in && verdict.class == Class::Rejected && rejected.len() < MAX_PLANNED;
            let call = RejectedCall::new(&way.call, verdict, NOW).filter(|_| is_planned);
            own.push(call.is_some().then_some(rejected.len()));
            rejected.extend(call);
        }
        positions.push(own);
    }
    let fix = find_fix(index, &rejected);
    for (group, positions) in groups.iter().zip(&positions).skip(start) {
        report.add(describe_group(chart, group, &fix, positions));
    }
}

/// Returns the finding of a group. `positions` has the position of each of its ways in the fix.
fn describe_group(chart: &Chart<'_>, group: &FailureGroup<'_>, fix: &Fix, positions: &[Option<usize>]) -> Finding {
    let FailureGroup { call, severity, ways } = group;
    let FailedWay { verdict, decision, .. } = &ways[0];
    let general = verdict.text(false);
    let advice = positions[0].and_then(|position| fix.advice.get(position)).cloned().unwrap_or_default();
    let mut explanation = advice.explanation.unwrap_or_else(|| general.explanation.to_owned());
    if matches!(call.check, routes::CHECK | "egress")
        || matches!(
            verdict.reason,
            Some(Reason::AmbientPolicyDenied | Reason::AuthorizationDenied | Reason::NetworkPolicyDenied)
        )
    {
        explanation = format!("{explanation} ({decision})");
    }
    if !verdict.candidates.is_empty() {
        let reasons: BTreeSet<&str> = verdict.candidates.iter().map(|own| own.reason.code()).collect();
        explanation = format!("{explanation} Candidates: {}.", Vec::from_iter(reasons).join(", "));
    }
    let repairs: Option<Vec<_>> = positions.iter().map(|position| fix.repairs[(*position)?].as_ref()).collect();
    let needed: BTreeSet<usize> = repairs.iter().flatten().flat_map(|repair| &repair.by).copied().collect();
    let changes: Option<Vec<_>> = needed.iter().map(|change| describe_change(chart, &fix.changes[*change])).collect();
    let changes = changes.unwrap_or_default();
    let patched = repairs.filter(|_| !changes.is_empty()).map(|repairs| (&repairs[0].then).into());
    let describe_way = |FailedWay { way, verdict, .. }: &FailedWay<'_>| FindingCall {
        from: way.client.name.clone(),
        host: way.host.clone(),
        port: way.call.to.port,
        path: way.path.clone(),
        send: way.wire.code().into(),
        class: verdict.class.code().into(),
    };
    let remedy = advice.remedy.unwrap_or_else(|| general.remedy.to_owned());
    let show = |text: &str| hide_placeholders(&name_assumed_clients(text, call.check)).into_owned();
    Finding {
        calls: ways.iter().map(describe_way).collect(),
        reason: verdict.reason.map(|reason| reason.code().into()),
        cause: verdict.cause().map(|cause| cause.code().into()),
        explanation: show(&explanation),
        changes,
        patched,
        ..new_finding(*severity, call.check, chart.describe(&call.place), call.message.clone(), &show(&remedy))
    }
}

/// Replaces the names of the pods that stand for unknown clients.
fn name_assumed_clients(text: &str, check: &str) -> String {
    let role = match check {
        "scrape" => "the scraper",
        "ingress" => "the ingress controller",
        _ => "the client",
    };
    [PLAIN_CLIENT, MESHED_CLIENT].iter().fold(text.to_owned(), |text, pod| {
        let pod = assumed_client(pod).to_string();
        text.replace(&format!("pod {pod}"), role).replace(&format!("Pod {pod}"), role).replace(&pod, role)
    })
}

/// Returns the change of the manifests for the change of a fact. Returns `None` if it would contain a placeholder.
fn describe_change(chart: &Chart<'_>, change: &ObjectChange) -> Option<ManifestChange> {
    let (kind, key) = (change.after.kind().api_name(), change.after.key());
    let fix = tracer_api::Fix::for_changes(std::slice::from_ref(change));
    let lowers_protection = fix.lowers_protection;
    if let (Some(Fact::Pod(before)), Fact::Pod(after)) = (&change.before, &change.after) {
        let workload = &chart.workloads[chart.find_workload(after)?];
        let added = after.labels.iter().filter(|(key, value)| before.labels.get(key) != Some(value));
        let labels: BTreeMap<&str, &str> = added.map(|(key, value)| (key.as_str(), value.as_str())).collect();
        let fields = workload.pointer.rsplit('/').filter(|field| !field.is_empty());
        let body = fields.fold(
            serde_json::json!({"metadata": {"labels": labels}}),
            |inner, field| serde_json::json!({field: inner}),
        );
        let (place, object) = chart.describe(&workload.place("/metadata/labels"));
        let patch = tracer_api::Fix::write_comments(change) + &serde_saphyr::to_string(&body).ok()?;
        return Some(ManifestChange { object, action: "change".into(), place: Some(place), patch, lowers_protection });
    }
    let stand_ins = assumed_client(PLAIN_CLIENT).namespace;
    let patch = fix.patch.filter(|patch| {
        !patch.is_empty() && !patch.contains(stand_ins.as_str()) && matches!(hide_placeholders(patch), Cow::Borrowed(_))
    })?;
    // Objects without a namespace are read into `default`, but installed in the namespace of the release.
    let patch = patch.replacen("\n  namespace: default\n", "\n", 1);
    let object = change.before.as_ref().and_then(|_| chart.find(kind, &key.namespace, &key.name));
    let place = object.map(|at| Place::new(at, if kind == "Service" { "/spec/ports" } else { "/spec" }));
    Some(ManifestChange {
        object: format!("{kind} {key}"),
        action: if change.before.is_some() { "change" } else { "add" }.into(),
        place: place.map(|place| locate(&chart.objects[place.object], &place.pointer, None)),
        patch,
        lowers_protection,
    })
}
