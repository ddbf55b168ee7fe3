//! Compares two renders: the objects that differ, and the effect on each call that either of them implies.
//!
//! | module | job |
//! |---|---|
//! | `changes` | the objects that differ, and what they can reach |
//! | `calls` | the effect on a derived call |
//! | `services` | the effect on the unknown clients of a Service |
//! | `unverified` | the changed values that no simulation can try |
//! | `backend_tls` | those of them that decide the TLS of a port |
//! | `gaps` | which gaps bear on the change |

mod backend_tls;
mod calls;
mod changes;
mod gaps;
mod services;
mod unverified;

pub(crate) use changes::{find_changes, list_deleted};

use crate::NOW;
use crate::baseline::{Baseline, CallKey};
use crate::call::MESH_CLIENTS;
use crate::chart::{Chart, describe_object, locate};
use crate::check::FindingCheck;
use crate::merge::merge_findings;
use crate::report::{Analysis, list_names, new_finding};
use crate::subject::name_workload;
use calls::{CallJudge, CallPair, JudgedCall, is_denied};
use changes::{ChangeReach, ChangeRole, ObjectDifference};
use services::{LostPort, ServiceJudge, describe_policies, name_policies};
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::{
    AnalyzeAnswer, Coverage, DerivedCallImpact, Finding, Gap, ObjectImpact, RenderImpact, Severity, VERSION,
};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{AccessLoss, Effect, PolicyVersions, ServerComparison, find_access_losses, hide_policies};
use tracer_istio::mesh::facts::PolicyDirection;
use tracer_istio::mesh::index::Index;

const UNDO: &str = "Undo this part of the change, or move the clients first.";
const CHECK_TRAFFIC: &str = "check them against the real traffic with `impact -f`";

/// The effect of a new render. The conclusion of `answer` counts only breaks as problems.
#[derive(Debug)]
pub struct Comparison {
    pub answer: RenderImpact,
    pub coverage: Coverage,
    /// The effect of each of `answer.calls`.
    pub effects: Vec<Effect>,
}

/// One analyzed render.
pub(crate) struct AnalyzedRender<'o> {
    pub(crate) chart: Chart<'o>,
    pub(crate) index: Index,
    pub(crate) seen: Baseline,
}

/// A call that the change affects.
struct AffectedCall {
    effect: Effect,
    line: DerivedCallImpact,
    /// The object at the place of `line`.
    object: String,
    explanation: &'static str,
    /// Whether the analysis of the new render has an error for it that the base lacks.
    has_error: bool,
}

/// `analysis` is that of the new render, and has only the findings that the base lacks.
pub(crate) fn judge(
    changes: &[ObjectDifference<'_>],
    [mut base, mut new]: [AnalyzedRender<'_>; 2],
    analysis: Analysis,
) -> Comparison {
    let AnalyzeAnswer { mut findings, assumptions, .. } = analysis.answer;
    let change: Vec<_> = changes
        .iter()
        .map(|change| ObjectImpact { object: describe_object(change.object), action: change.action.code().into() })
        .collect();
    let described: HashSet<&String> = change.iter().map(|change| &change.object).collect();
    findings.retain(|finding| {
        finding.check != FindingCheck::Input.code()
            || described.contains(&finding.object)
            || !base.seen.findings.contains_key(&finding.message)
    });
    let indexes = [&base.index, &new.index];
    let (reach, losses) = (ChangeReach::new(changes, indexes), find_access_losses(&base.index, &new.index, NOW));
    let (charts, servers) = ([&base.chart, &new.chart], ServerComparison::new(indexes, NOW));
    let unverified = unverified::find_gaps(changes, charts, &servers);
    let services = ServiceJudge { indexes, charts, reach: &reach, servers };
    let ports = services.find_lost_ports(&losses);
    let unjudged = services.find_unjudged_losses(&ports);
    let pairs = pair_calls(&base.seen, &new.seen);
    let judged = judge_calls(&pairs, [&mut base.index, &mut new.index], &reach, &losses);
    let calls = list_affected(&judged, &ports, &reach, changes);
    let is_empty = pairs.is_empty() && calls.is_empty() && findings.is_empty() && !changes.is_empty();
    let mut coverage = Coverage::new(is_empty.then(|| Gap::new(GapKind::NoEvidence, "the manifests imply no call")));
    gaps::add_gaps([&base.seen, &new.seen], &judged, &reach, &mut coverage);
    coverage.extend(unverified.into_iter().chain(unjudged));
    coverage.extend(changes::find_node_policies(changes, [&base.index, &new.index]));
    coverage.extend(changes::find_border_changes(changes, [&base.index, &new.index]));
    let refused = PolicyVersions::new(&base.index).describe_refused_edits(&new.index);
    coverage.extend(refused.into_iter().map(|says| Gap::new(GapKind::Change, says)));
    coverage.extend(describe_unknown(&calls, &findings));
    coverage.extend(describe_other_losses(&losses, &ports));
    for note in analysis.coverage.notes() {
        coverage.add_note(GapKind::Change, &note.says);
    }
    let findings = add_breaks(findings, &calls);
    let has_problems = findings.iter().any(|finding| finding.severity == Severity::Error)
        || calls.iter().any(|call| call.effect == Effect::Breaks);
    let compared = pairs.len().max(calls.len());
    let (effects, calls) = calls.into_iter().map(|call| (call.effect, call.line)).unzip();
    let answer = RenderImpact {
        version: VERSION.into(),
        change,
        compared,
        calls,
        findings,
        old_errors: new.seen.count_common_errors(&base.seen),
        assumptions,
        caveats: coverage.limitations().map(|limitation| limitation.says.clone()).collect(),
        gaps: coverage.gaps(),
        conclusion: coverage.conclude(has_problems).code(),
    };
    Comparison { answer, coverage, effects }
}

fn pair_calls<'c>(base: &'c Baseline, new: &'c Baseline) -> Vec<CallPair<'c>> {
    let anywhere = |key: &CallKey| CallKey { gateway: String::new(), ..key.clone() };
    let added: HashSet<_> = new.calls.keys().filter(|key| !base.calls.contains_key(key)).map(anywhere).collect();
    let all = new.calls.iter().chain(base.calls.iter().filter(|(key, _)| !new.calls.contains_key(key)));
    let pair = |(key, call)| {
        let (old, new) = (base.calls.get(key), new.calls.get(key));
        CallPair { key, old, new, call, has_moved: new.is_none() && added.contains(&anywhere(key)) }
    };
    all.map(pair).collect()
}

fn judge_calls<'c>(
    pairs: &[CallPair<'c>],
    [before, after]: [&mut Index; 2],
    reach: &ChangeReach,
    losses: &[AccessLoss],
) -> Vec<(CallPair<'c>, JudgedCall)> {
    let narrowing = &losses.iter().flat_map(|loss| loss.policies.iter().cloned()).collect();
    let (mut judged, mut unguarded) = (Vec::new(), Vec::new());
    for pair in pairs {
        let judge = CallJudge { indexes: [before, after], reach, narrowing };
        let call = (pair.key.from != MESH_CLIENTS).then(|| judge.judge(*pair));
        let is_kept_out = |call: &JudgedCall| {
            pair.call.has_unknown_clients
                && matches!(call.effect, Effect::None | Effect::Mends)
                && call.verdicts[0].as_ref().is_some_and(is_denied)
        };
        match call {
            Some(call) if !is_kept_out(&call) => judged.push((*pair, call)),
            call => unguarded.push((*pair, call.filter(|call| call.effect == Effect::Mends && pair.new.is_some()))),
        }
    }
    // A policy that keeps out a stand-in admits the real clients. Without the policies, the stand-in shows the rest of
    // their way. `losses` has what the policies take from them.
    let first_unguarded = judged.len();
    {
        let open = [hide_policies(before, NOW), hide_policies(after, NOW)];
        let judge = CallJudge { indexes: [&open[0], &open[1]], reach, narrowing };
        judged.extend(unguarded.iter().map(|(pair, _)| (*pair, judge.judge(*pair))));
    }
    let servers = ServerComparison::new([before, after], NOW);
    for ((pair, call), (_, mended)) in judged[first_unguarded..].iter_mut().zip(unguarded) {
        call.add_policies(&servers, *pair);
        if let Some(mended) = mended.filter(|_| call.effect == Effect::None) {
            *call = mended;
        }
    }
    judged
}

/// Returns the calls with an effect, the worst first. A lost port replaces the line of its stand-in.
fn list_affected(
    judged: &[(CallPair<'_>, JudgedCall)],
    ports: &[LostPort],
    reach: &ChangeReach,
    changes: &[ObjectDifference<'_>],
) -> Vec<AffectedCall> {
    let of_stand_ins = judged.iter().filter(|(pair, _)| pair.key.from == MESH_CLIENTS && pair.key.path.is_none());
    let of_stand_ins: HashMap<_, _> =
        of_stand_ins.map(|(pair, call)| ((&*pair.key.to, pair.key.port), (pair.key, call))).collect();
    let (mut calls, mut replaced) = (Vec::new(), HashSet::new());
    for lost in ports {
        let derived = of_stand_ins.get(&(&*lost.host, lost.port));
        let of_change =
            || changes.first().map(|change| (locate(change.object, "", None), describe_object(change.object)));
        let Some((place, object)) = lost.place.clone().or_else(of_change) else { continue };
        replaced.extend(derived.filter(|(_, call)| call.effect >= lost.effect).map(|(key, _)| *key));
        let before = derived.filter(|_| lost.is_gone).and_then(|(_, call)| call.verdicts[0].as_ref());
        let line = DerivedCallImpact {
            effect: lost.effect.code().into(),
            from: MESH_CLIENTS.to_owned(),
            to: lost.host.to_string(),
            port: lost.port,
            path: None,
            check: FindingCheck::Service.code().into(),
            place,
            before: before.map(Into::into),
            after: None,
            why: Some(lost.why.clone()),
            about: reach.find_objects(&ChangeRole::ALL, &lost.subjects),
        };
        calls.push(AffectedCall { effect: lost.effect, line, object, explanation: "", has_error: false });
    }
    for (pair, judged) in
        judged.iter().filter(|(pair, call)| call.effect != Effect::None && !replaced.contains(pair.key))
    {
        let (CallKey { from, to, port, path, .. }, JudgedCall { effect, why, verdicts, subjects, .. }) =
            (pair.key.clone(), judged);
        let [before, after] = verdicts.each_ref().map(|verdict| verdict.as_ref().map(Into::into));
        let (check, (place, object)) = (pair.call.check.clone(), pair.call.place.clone());
        let (why, about) =
            ((!why.is_empty()).then(|| (*why).to_owned()), reach.find_objects(&ChangeRole::ALL, subjects));
        calls.push(AffectedCall {
            effect: *effect,
            line: DerivedCallImpact {
                effect: effect.code().into(),
                from,
                to,
                port,
                path,
                check,
                place,
                before,
                after,
                why,
                about,
            },
            object,
            explanation: verdicts[1].as_ref().map_or("", |after| after.verdict.text(false).explanation),
            has_error: [pair.old, pair.new].map(|own| own.is_some_and(|own| own.severity == Some(Severity::Error)))
                == [false, true],
        });
    }
    calls.sort_by_cached_key(|call| (call.effect, call.line.describe()));
    calls
}

fn describe_unknown(calls: &[AffectedCall], findings: &[Finding]) -> Option<Gap> {
    let lines = || calls.iter().filter(|call| call.effect == Effect::Unknown).map(|call| &call.line);
    let hints = findings.iter().filter(|finding| finding.severity == Severity::Hint && finding.calls.is_empty());
    let names: Vec<String> =
        lines().map(DerivedCallImpact::describe).chain(hints.map(|hint| hint.object.clone())).collect();
    let says = format!("the effect on these cannot be predicted: {}", list_names(names.iter()));
    let about: BTreeSet<_> = lines().flat_map(|line| line.about.iter().cloned()).collect();
    (!names.is_empty()).then(|| Gap::new(GapKind::OpenOutcome, says).with_remedy(CHECK_TRAFFIC).about(about))
}

/// Returns a gap for the losses that no line of a Service shows.
fn describe_other_losses(losses: &[AccessLoss], ports: &[LostPort]) -> Option<Gap> {
    let shown: HashSet<_> = ports.iter().map(|lost| name_workload(&lost.server)).collect();
    let is_client = |loss: &AccessLoss| loss.direction == PolicyDirection::Egress;
    let others: Vec<_> = losses
        .iter()
        .filter(|loss| loss.workload.namespace != tracer_objects::derive::STAND_IN_NAMESPACE)
        .filter(|loss| is_client(loss) || !shown.contains(&loss.workload))
        .collect();
    let describe = |loss: &&AccessLoss| {
        format!("{} {} ({})", if is_client(loss) { "from" } else { "to" }, loss.workload, describe_policies(loss))
    };
    let names: Vec<String> = others.iter().map(describe).collect();
    let says =
        format!("fewer calls are admitted {}, and the manifests may not show all calls", list_names(names.iter()));
    let about: BTreeSet<_> = others.iter().flat_map(|loss| name_policies(loss)).collect();
    (!others.is_empty()).then(|| Gap::new(GapKind::OpenOutcome, says).with_remedy(CHECK_TRAFFIC).about(about))
}

/// Gives each call that breaks an error. The new render alone may show only a hint, or nothing.
fn add_breaks(mut findings: Vec<Finding>, calls: &[AffectedCall]) -> Vec<Finding> {
    let mut by_call = HashMap::new();
    for (at, finding) in findings.iter().enumerate() {
        for call in &finding.calls {
            let to = call.server.as_ref().unwrap_or(&call.host);
            by_call.insert((call.from.clone(), to.clone(), call.port, call.path.clone()), at);
        }
    }
    let mut added = Vec::new();
    for AffectedCall { effect, line, object, explanation, has_error } in calls {
        let breaks = *effect == Effect::Breaks;
        if let Some(finding) = by_call
            .get(&(line.from.clone(), line.to.clone(), line.port, line.path.clone()))
            .map(|at| &mut findings[*at])
        {
            finding.severity = if breaks { Severity::Error } else { finding.severity };
            if finding.about.is_empty() {
                finding.about.clone_from(&line.about);
            }
        } else if breaks && !has_error {
            let why = line.why.as_ref().map_or_default(|why| format!(": {why}"));
            let message = format!("The change breaks {}{why}.", line.describe());
            let finding = Finding {
                check: line.check.clone(),
                reason: line.after.as_ref().and_then(|after| after.reason.clone()),
                cause: line.after.as_ref().and_then(|after| after.cause.clone()),
                explanation: (*explanation).to_owned(),
                about: line.about.clone(),
                ..new_finding(
                    Severity::Error,
                    FindingCheck::Service,
                    (line.place.clone(), object.clone()),
                    message,
                    UNDO,
                )
            };
            added.push((format!("{:?}", line.about), finding));
        }
    }
    merge_findings(findings.into_iter().map(|finding| (String::new(), finding)).chain(added).collect())
}
