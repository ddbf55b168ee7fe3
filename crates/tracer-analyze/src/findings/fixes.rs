//! Plans the fixes of the calls to one server, and writes their findings.

use super::FailureGroup;
use super::judge::FailedWay;
use super::scrapes::{ADVISE_MERGED, ScrapeFix, ScrapePlans};
use crate::NOW;
use crate::call::{BY_IP, CallDetail, MESHED_CLIENT, PLAIN_CLIENT, assumed_client};
use crate::chart::{Chart, locate};
use crate::check::FindingCheck;
use crate::report::{AnalysisReport, new_finding};
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::{Applicability, Finding, FindingCall, ManifestChange, ManifestPatch, Severity};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::explain::explain;
use tracer_istio::fix::{CallEvidence, Fix, ObjectChange, RejectedCall, find_fix};
use tracer_istio::mesh::facts::Fact;
use tracer_istio::mesh::index::Index;
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Cause, Class, Reason, Verdict};

/// The largest number of calls to one server for which a fix is planned. Planning takes quadratic time.
const MAX_PLANNED: usize = 64;

const WITHHELD: &str =
    "Check first whether this call is made and fails. Its patch would lower the protection, so only an error gets it.";

pub(super) struct FixPlanner<'p> {
    pub(super) chart: &'p Chart<'p>,
    pub(super) index: &'p mut Index,
    pub(super) scrapes: ScrapePlans<'p>,
    /// The findings that have the companions of their scrape's fix. Findings that agree in all this become one.
    pub(super) with_companions: HashSet<(usize, String, Severity, Option<Cause>)>,
}

/// The calls for which one fix is planned.
#[derive(Default)]
struct PlannedCalls<'c> {
    rejected: Vec<RejectedCall<'c>>,
    /// For each way of each group, its position in `rejected`.
    positions: Vec<Vec<Option<usize>>>,
}

impl FixPlanner<'_> {
    /// Plans one fix for all groups, and adds the findings of those from the position `start`.
    pub(super) fn add_findings(&mut self, groups: &[FailureGroup<'_>], start: usize, report: &mut AnalysisReport) {
        let correct = |group: &FailureGroup<'_>| match &group.call.detail {
            CallDetail::Correction(call, _) => Some(predict(self.index, call, NOW)),
            _ => None,
        };
        let corrected: Vec<Option<Verdict>> = groups.iter().map(correct).collect();
        let PlannedCalls { rejected, positions } = self.choose_calls(groups, &corrected);
        let fix = find_fix(self.index, &rejected);
        for ((group, positions), corrected) in groups.iter().zip(&positions).zip(&corrected).skip(start) {
            let mut finding = describe_group(self.chart, group, &fix, positions);
            let advice = self.add_client_remedy(group, corrected.as_ref(), &mut finding);
            let topic = self.find_topic(group) + advice;
            let companions = self.scrapes.find_companions(group);
            let key = || (group.call.place.object, topic.clone(), group.severity, group.ways[0].verdict.cause());
            if !companions.is_empty() && !finding.changes.is_empty() && self.with_companions.insert(key()) {
                finding.changes.splice(..0, companions.iter().cloned());
            }
            report.add_simulated(&topic, finding);
        }
    }

    pub(super) fn add_without_fix(&self, group: &FailureGroup<'_>, report: &mut AnalysisReport) {
        report.add_simulated(&self.find_topic(group), describe_group(self.chart, group, &Fix::default(), &[None]));
    }

    /// `corrected` has the verdict of each group after the correction of its client, if there is one.
    fn choose_calls<'c>(&self, groups: &'c [FailureGroup<'_>], corrected: &[Option<Verdict>]) -> PlannedCalls<'c> {
        let (mut calls, mut alike) = (PlannedCalls::default(), HashMap::new());
        for (group, corrected) in groups.iter().zip(corrected) {
            let is_repaired = matches!(self.scrapes.find(group), Some(Ok(_)));
            let listens = matches!(group.call.detail, CallDetail::KnownPort).then_some(true);
            // Of two assumed scrapers, only one exists. The fix is for the more likely one.
            let is_real =
                |failed: &&FailedWay<'_>| !is_scrape(group) || failed.way.client.name == group.ways[0].way.client.name;
            let mut positions = Vec::new();
            for FailedWay { way, verdict, .. } in group.ways.iter().filter(is_real) {
                let (call, verdict) = match (&group.call.detail, corrected) {
                    (CallDetail::Correction(call, _), Some(verdict)) => (&**call, verdict),
                    _ => (&way.call, verdict),
                };
                let is_denied = verdict.reason == Some(Reason::NetworkPolicyDenied);
                // A rule that admits a stand-in would not admit the real client.
                let admits_stand_in = way.client.is_assumed && is_denied;
                let is_planned = !admits_stand_in && !is_repaired && verdict.class == Class::Rejected;
                let Some(planned) = RejectedCall::new(call, verdict, NOW).filter(|_| is_planned) else {
                    positions.push(None);
                    continue;
                };
                // The members of one application lack the same route, so one of them stands for all.
                let client = (listens.is_none() || is_denied).then_some(call);
                positions.push(match alike.entry((client, call.to, &call.sends, planned.reason, planned.cause)) {
                    Entry::Occupied(known) => Some(*known.get()),
                    Entry::Vacant(_) if calls.rejected.len() == MAX_PLANNED => None,
                    Entry::Vacant(entry) => {
                        let evidence = CallEvidence { listens, ..CallEvidence::default() };
                        calls.rejected.push(RejectedCall { evidence, ..planned });
                        Some(*entry.insert(calls.rejected.len() - 1))
                    }
                });
            }
            calls.positions.push(positions);
        }
        calls
    }

    /// Adds what the client's own configuration can repair. Returns the advice for a scrape, which is a part of its topic.
    fn add_client_remedy<'s>(
        &'s self,
        group: &FailureGroup<'s>,
        corrected: Option<&Verdict>,
        finding: &mut Finding,
    ) -> &'s str {
        let needs_mtls =
            matches!(group.ways[0].verdict.reason, Some(Reason::PlaintextToStrict | Reason::TlsWithoutMeshCertificate));
        match (&group.call.detail, corrected) {
            (CallDetail::Correction(_, remedy), Some(verdict)) if verdict.class == Class::Rejected => {
                finding.remedy = format!("{remedy} The call then still fails. {}", finding.remedy);
            }
            (CallDetail::Correction(_, remedy), Some(verdict)) => {
                (finding.remedy, finding.patched) = (remedy.clone(), Some(verdict.into()));
            }
            (CallDetail::WayIntoMesh(advice), _) if needs_mtls => prefer(advice, finding),
            _ => {}
        }
        match self.scrapes.find(group) {
            Some(Ok(ScrapeFix { remedy, changes, .. }))
                if [changes, self.scrapes.find_companions(group)]
                    .iter()
                    .any(|own| is_withheld(group.severity, own)) =>
            {
                finding.remedy = format!("{WITHHELD} {ADVISE_MERGED}");
                remedy
            }
            Some(Ok(ScrapeFix { remedy, changes, patched })) => {
                (finding.remedy, finding.changes, finding.patched) =
                    ((*remedy).to_owned(), changes.clone(), patched.clone());
                remedy
            }
            Some(Err(advice)) => {
                prefer(advice, finding);
                advice
            }
            None => "",
        }
    }

    /// Returns the topic of the call. Denials have that of their policy instead, whichever server it protects.
    fn find_topic(&self, group: &FailureGroup<'_>) -> String {
        let FailedWay { way, verdict, .. } = &group.ways[0];
        let is_denied = matches!(verdict.reason, Some(Reason::AuthorizationDenied | Reason::NetworkPolicyDenied));
        if is_denied
            && !group.call.topic.is_empty()
            && !is_scrape(group)
            && let Some(policy) =
                explain(self.index, &way.call, NOW).ok().and_then(|mut answer| answer.steps.pop()?.object)
        {
            return policy.key.to_string();
        }
        group.call.topic.clone()
    }
}

fn is_scrape(group: &FailureGroup<'_>) -> bool {
    matches!(group.call.detail, CallDetail::Scrape(_))
}

/// Returns whether a finding is too unsure for these changes.
fn is_withheld(severity: Severity, changes: &[ManifestChange]) -> bool {
    severity != Severity::Error && changes.iter().any(|change| !change.lowers_protection.is_empty())
}

/// Makes this advice the remedy, and the patch of the finding its alternative.
fn prefer(advice: &str, finding: &mut Finding) {
    let patch = if finding.changes.is_empty() { "" } else { " As a last resort, apply the patch." };
    finding.remedy = format!("{advice}{patch}");
}

/// Returns the verdict of the requests that fail, if the others of a split work.
fn find_failing_share(verdict: &Verdict) -> Option<Verdict> {
    let mut failing = verdict.candidates.iter().filter(|candidate| candidate.reason.class() == Class::Rejected);
    let only = failing.next().filter(|_| failing.next().is_none())?;
    let (reason, causes) = (Some(only.reason), only.cause.into_iter().collect());
    Some(Verdict { class: Class::Rejected, reason, causes, candidates: Vec::new(), ..verdict.clone() })
}

/// Returns the finding of a group. `positions` has the position of each of its ways in the fix.
fn describe_group(chart: &Chart<'_>, group: &FailureGroup<'_>, fix: &Fix, positions: &[Option<usize>]) -> Finding {
    let FailureGroup { call, severity, ways } = group;
    let FailedWay { verdict, decision, .. } = &ways[0];
    let of_share = find_failing_share(verdict).filter(|_| *severity == Severity::Error && call.rule().is_some());
    let verdict = of_share.as_ref().unwrap_or(verdict);
    let general = verdict.text(false);
    let advice = positions[0].and_then(|position| fix.advice.get(position)).cloned().unwrap_or_default();
    let mut explanation = advice.explanation.unwrap_or_else(|| general.explanation.to_owned());
    if matches!(call.check, FindingCheck::Route | FindingCheck::Egress)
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
    let changes: Option<Vec<_>> =
        needed.iter().map(|change| describe_change(chart, &fix.changes[*change], Applicability::Simulated)).collect();
    let without_patch = advice.without_patch.unwrap_or_else(|| general.remedy.to_owned());
    let is_repaired = positions[0].is_some_and(|position| fix.repairs[position].is_some());
    let (remedy, changes) = match changes.unwrap_or_default() {
        changes if is_withheld(*severity, &changes) => (format!("{WITHHELD} {without_patch}"), Vec::new()),
        changes if changes.is_empty() && is_repaired => (without_patch, changes),
        changes => (advice.remedy.unwrap_or(without_patch), changes),
    };
    let patched = repairs.filter(|_| !changes.is_empty()).map(|repairs| (&repairs[0].then).into());
    let describe_way = |FailedWay { way, verdict, .. }: &FailedWay<'_>| FindingCall {
        from: way.client.name.clone(),
        host: way.host.clone(),
        server: (way.host == BY_IP).then(|| call.server.clone()),
        port: way.call.to.port,
        path: way.path.clone(),
        send: way.send().into(),
        class: verdict.class.code().into(),
    };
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
fn name_assumed_clients(text: &str, check: FindingCheck) -> String {
    let role = match check {
        FindingCheck::Scrape => "the scraper",
        FindingCheck::Ingress => "the ingress controller",
        _ => "the client",
    };
    [PLAIN_CLIENT, MESHED_CLIENT].iter().fold(text.to_owned(), |text, pod| {
        let pod = assumed_client(pod).to_string();
        text.replace(&format!("pod {pod}"), role).replace(&format!("Pod {pod}"), role).replace(&pod, role)
    })
}

/// Returns the change of the manifests for the change of a fact. Returns `None` if it would name a stand-in for a client.
pub(super) fn describe_change(
    chart: &Chart<'_>,
    change: &ObjectChange,
    applicability: Applicability,
) -> Option<ManifestChange> {
    let (kind, key) = (change.after.kind().api_name(), change.after.key());
    let mut patch = ManifestPatch::new(change, applicability)?;
    if let Fact::Pod(pod) = &change.after {
        let workload = &chart.workloads[chart.find_workload(pod)?];
        patch.fields =
            workload.patch_template(serde_json::json!({"metadata": {"labels": patch.fields["metadata"]["labels"]}}));
        chart.omit_implied_namespace(&mut patch.fields, None);
        let (place, object) = chart.describe(&workload.place("/metadata/labels"));
        return Some(patch.into_change(object, "change", Some(place)));
    }
    let object = change.before.as_ref().and_then(|_| chart.find(kind, &key.namespace, &key.name));
    if object.is_some() || change.before.is_none() {
        chart.omit_implied_namespace(&mut patch.fields, Some(&change.after));
    }
    let place =
        object.map(|at| locate(&chart.objects[at], if kind == "Service" { "/spec/ports" } else { "/spec" }, None));
    let change =
        patch.into_change(format!("{kind} {key}"), if change.before.is_some() { "change" } else { "add" }, place);
    (!change.patch.contains(assumed_client(PLAIN_CLIENT).namespace.as_str())).then_some(change)
}
