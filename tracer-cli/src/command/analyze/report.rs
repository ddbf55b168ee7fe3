//! Collects the findings, assumptions and caveats of an analysis.

use super::chart::{Chart, describe_object, locate};
use crate::command::text::count;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use tracer_api::{AnalyzeAnswer, Finding, ManifestPlace, Severity, VERSION};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::mesh::facts::Enrolment;
use tracer_objects::SourceObject;
use tracer_objects::derive::Assumptions;

/// The largest number of names in one sentence, and of sentences from the simulation.
const MAX_LISTED: usize = 5;

#[derive(Default)]
pub(super) struct AnalysisReport {
    findings: Vec<Finding>,
    assumptions: Vec<String>,
    /// For the start of each sentence, the names that complete it.
    gaps: BTreeMap<&'static str, BTreeSet<String>>,
    caveats: BTreeSet<String>,
    /// The namespaces whose injection the sentence about the assumed mesh covers.
    pub(super) injected_namespaces: HashSet<String>,
}

/// Returns a finding without a call or a fix.
pub(super) fn new_finding(
    severity: Severity,
    check: &'static str,
    (place, object): (ManifestPlace, String),
    message: String,
    remedy: &str,
) -> Finding {
    Finding {
        severity,
        check: check.into(),
        place,
        object,
        message,
        calls: Vec::new(),
        reason: None,
        cause: None,
        explanation: String::new(),
        remedy: remedy.to_owned(),
        changes: Vec::new(),
        patched: None,
    }
}

impl AnalysisReport {
    pub(super) fn add(&mut self, finding: Finding) {
        self.findings.push(finding);
    }

    /// Adds an error about an object that was not read, or only in part.
    pub(super) fn add_unread(&mut self, object: &SourceObject, why: &str) {
        let at = (locate(object, "", None), describe_object(object));
        let remedy = "Correct the manifest. The calls that depend on it are not checked.";
        self.add(new_finding(Severity::Error, "input", at, format!("Cannot read {why}."), remedy));
    }

    pub(super) fn has_findings(&self) -> bool {
        !self.findings.is_empty()
    }

    pub(super) fn assume(&mut self, sentence: &str) {
        if !self.assumptions.iter().any(|known| known == sentence) {
            self.assumptions.push(sentence.to_owned());
        }
    }

    /// Notes that a namespace was taken for that of the objects without one.
    pub(super) fn assume_release_namespace(&mut self, named: &str) {
        let named = tracer_text::object_name(named);
        if self.assumptions.len() < 2 * MAX_LISTED {
            self.assume(&format!(
                "the namespace {named} in the manifests means that of their own objects; pass -n {named}"
            ));
        }
    }

    /// Adds a name to the caveat that begins with `sentence`.
    pub(super) fn add_gap(&mut self, sentence: &'static str, name: &str) {
        self.gaps.entry(sentence).or_default().insert(tracer_text::message(name).into_owned());
    }

    pub(super) fn add_caveat(&mut self, sentence: &str) {
        self.caveats.insert(hide_placeholders(sentence).into_owned());
    }

    /// Adds how the pods take part in the mesh. Workloads with the same reason share a sentence.
    pub(super) fn describe_workloads(&mut self, chart: &Chart<'_>, assumed: &Assumptions) {
        let mut by_reason: BTreeMap<String, Vec<&String>> = BTreeMap::new();
        for workload in &chart.workloads {
            for sentence in assumed.describe_pod(&workload.pods[0].key) {
                match sentence.split_once(" runs with ") {
                    Some((_, reason))
                        if reason.starts_with("a sidecar, because namespace")
                            && self.injected_namespaces.contains(workload.namespace().as_str()) => {}
                    Some((_, reason)) => by_reason.entry(reason.to_owned()).or_default().push(&workload.name),
                    None => self.add_caveat(sentence),
                }
            }
        }
        for (reason, names) in by_reason {
            let (verb, reason) =
                if names.len() == 1 { ("runs", reason) } else { ("run", reason.replace(" it has ", " they have ")) };
            self.assumptions.push(format!("{} {verb} with {reason}", list_names(names.into_iter())));
        }
        if !chart.workloads.is_empty() && chart.workloads.iter().all(|own| *own.pods[0].enrolment == Enrolment::None) {
            self.add_caveat("no pod of the manifests is in the mesh, so the findings do not show how they work in it");
        }
    }

    pub(super) fn into_answer(self, workloads: usize, calls: usize) -> AnalyzeAnswer {
        let Self { mut findings, assumptions, gaps, caveats: simulated, injected_namespaces: _ } = self;
        findings.sort_by(|a, b| (a.severity, &a.place).cmp(&(b.severity, &b.place)));
        let errors = findings.iter().filter(|finding| finding.severity == Severity::Error).count();
        let mut caveats: Vec<String> =
            gaps.iter().map(|(sentence, names)| format!("{sentence}: {}", list_names(names.iter()))).collect();
        let more = simulated.len().saturating_sub(2 * MAX_LISTED);
        caveats.extend(simulated.into_iter().take(2 * MAX_LISTED));
        caveats.extend(
            (more > 0).then(|| format!("{}; `explain` shows those of a call", count(more as u64, "more note"))),
        );
        let hints = findings.len() - errors;
        AnalyzeAnswer { version: VERSION.into(), errors, hints, workloads, calls, findings, assumptions, caveats }
    }
}

/// Returns `a, b, c and 2 more`.
pub(super) fn list_names<'n>(names: impl ExactSizeIterator<Item = &'n String>) -> String {
    let more = names.len().saturating_sub(MAX_LISTED);
    let listed = names.take(MAX_LISTED).map(String::as_str).collect::<Vec<_>>().join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}
