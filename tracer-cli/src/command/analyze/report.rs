//! Collects the findings, assumptions, gaps and notes of an analysis.

use super::Analysis;
use super::chart::{Chart, describe_object, locate};
use crate::command::text::count;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use tracer_api::{AnalyzeAnswer, Coverage, Finding, Gap, ManifestPlace, Severity, VERSION};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::index::Index;
use tracer_istio::walk::outcome::Caveat;
use tracer_objects::SourceObject;
use tracer_objects::derive::{Assumptions, Injector, WorkloadManifest};

/// The largest number of names in one sentence, and half the largest number of other notes.
const MAX_LISTED: usize = 5;

pub(super) struct AnalysisReport {
    findings: Vec<Finding>,
    assumptions: Vec<String>,
    /// For the start of each note, the names that complete it.
    lists: BTreeMap<&'static str, BTreeSet<String>>,
    coverage: Coverage,
    /// The subjects of the gaps that each pod of a workload would repeat.
    subjects: HashSet<String>,
    /// The namespaces whose injection the sentence about the assumed mesh covers.
    pub(super) injected_namespaces: HashSet<String>,
    /// Whether the user's own mesh is among the facts.
    pub(super) has_mesh: bool,
    /// Whether the manifests or the facts have istiod, and so probably its gateways too.
    pub(super) has_control_plane: bool,
    pub(super) has_assumed_gateway: bool,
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

impl Default for AnalysisReport {
    fn default() -> Self {
        let (findings, assumptions, lists, subjects, injected_namespaces) = Default::default();
        // Manifests without a workload and a call are refused, so every answer has evidence.
        Self {
            findings,
            assumptions,
            lists,
            coverage: Coverage::new(None),
            subjects,
            injected_namespaces,
            has_mesh: false,
            has_control_plane: false,
            has_assumed_gateway: false,
        }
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

    pub(super) fn has_gap(&self, kind: GapKind) -> bool {
        self.coverage.gaps().iter().any(|gap| gap.code == kind.code())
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

    /// Adds a name to the note that begins with `sentence`.
    pub(super) fn add_note(&mut self, sentence: &'static str, name: &str) {
        self.lists.entry(sentence).or_default().insert(tracer_text::message(name).into_owned());
    }

    /// Adds a gap if it can hide an error, and otherwise a note.
    pub(super) fn add_gap_if(&mut self, bears: bool, gap: Gap) {
        self.coverage.add_if(bears, Gap { says: hide_placeholders(&gap.says).into_owned(), ..gap });
    }

    pub(super) fn add_caveat(&mut self, bears: bool, caveat: &Caveat) {
        let bears = bears && caveat.can_hide_failure();
        if !bears || caveat.shared_subject().is_none_or(|subject| self.subjects.insert(subject)) {
            self.add_gap_if(bears, Gap::new(caveat.kind(), caveat.to_string()));
        }
    }

    /// Adds how the pods take part in the mesh. Workloads with the same reason share a sentence.
    pub(super) fn describe_workloads(&mut self, chart: &Chart<'_>, index: &Index, assumed: &Assumptions) {
        let (injector, mut by_reason) = (Injector::new(index), BTreeMap::<String, Vec<&String>>::new());
        for workload in &chart.workloads {
            let (pod, namespace) = (&workload.pods[0], workload.namespace());
            // The first sentence has the enrolment.
            let Some((_, others)) = assumed.describe_pod(&pod.key).split_first() else { continue };
            for sentence in others {
                self.coverage.add_note(GapKind::Facts, sentence);
            }
            let is_usual =
                matches!(*pod.enrolment, Enrolment::Sidecar(_)) && self.injected_namespaces.contains(&**namespace);
            if !is_usual && let Ok(Some(manifest)) = WorkloadManifest::read(&chart.objects[workload.object].value) {
                let labels = index.namespace(namespace).map(|own| &own.labels);
                let reason = injector.create_pod(&manifest, &pod.key.name, labels).enrolment;
                by_reason.entry(reason).or_default().push(&workload.name);
            }
        }
        for (reason, names) in by_reason {
            let each = if names.len() == 1 { "" } else { "each of " };
            self.assumptions.push(format!("{each}{} runs with {reason}", list_names(names.into_iter())));
        }
        if !chart.workloads.is_empty() && chart.workloads.iter().all(|own| *own.pods[0].enrolment == Enrolment::None) {
            let says = "no pod of the manifests is in the mesh, so the findings do not show how they work in it";
            self.coverage.add_note(GapKind::Change, says);
        }
    }

    pub(super) fn into_analysis(self, workloads: usize, calls: usize) -> Analysis {
        let Self { mut findings, assumptions, lists, coverage: collected, .. } = self;
        findings.sort_by(|a, b| (a.severity, &a.place).cmp(&(b.severity, &b.place)));
        let errors = findings.iter().filter(|finding| finding.severity == Severity::Error).count();
        let listed = lists.iter().map(|(sentence, names)| format!("{sentence}: {}", list_names(names.iter())));
        let others = collected.notes().take(2 * MAX_LISTED).map(|note| note.says.clone());
        let more = collected.notes().skip(2 * MAX_LISTED).count() as u64;
        let more = (more > 0).then(|| format!("{}; `explain` shows those of a call", count(more, "more note")));
        let mut coverage = Coverage::new(None);
        listed.chain(others).chain(more).for_each(|says| coverage.add_note(GapKind::Change, says));
        coverage.extend(collected.gaps());
        let answer = AnalyzeAnswer {
            version: VERSION.into(),
            errors,
            hints: findings.len() - errors,
            workloads,
            calls,
            findings,
            assumptions,
            caveats: coverage.limitations().map(|limitation| limitation.says.clone()).collect(),
            gaps: coverage.gaps(),
            conclusion: coverage.conclude(errors > 0).code(),
        };
        Analysis { answer, coverage }
    }
}

/// Returns `a, b, c and 2 more`.
pub(super) fn list_names<'n>(names: impl ExactSizeIterator<Item = &'n String>) -> String {
    let more = names.len().saturating_sub(MAX_LISTED);
    let listed = names.take(MAX_LISTED).map(String::as_str).collect::<Vec<_>>().join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}
