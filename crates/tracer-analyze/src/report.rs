//! Collects the findings, assumptions, gaps and notes of an analysis.

use crate::baseline::Baseline;
use crate::call::ImpliedCall;
use crate::chart::{Chart, describe_object, locate};
use crate::check::FindingCheck;
use crate::merge::merge_findings;
use crate::subject::{GapReach, Subject, identify_caveat};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use tracer_api::{AnalyzeAnswer, Coverage, Finding, Gap, ManifestPlace, ObjectName, Severity, VERSION};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::index::Index;
use tracer_istio::walk::outcome::Caveat;
use tracer_objects::SourceObject;
use tracer_objects::derive::{Assumptions, Injector, WorkloadManifest};

/// The largest number of names in one sentence, and half the largest number of other notes.
const MAX_LISTED: usize = 5;

/// The findings about a set of manifests, and what they cover.
#[derive(Debug)]
pub struct Analysis {
    pub answer: AnalyzeAnswer,
    pub coverage: Coverage,
}

pub(crate) struct AnalysisReport {
    /// Each finding with its topic, as in `ImpliedCall`.
    findings: Vec<(String, Finding)>,
    pub(crate) shows_guesses: bool,
    pub(crate) workloads: usize,
    /// The number of distinct calls.
    pub(crate) calls: usize,
    /// For a comparison, what this analysis has found so far.
    pub(crate) seen: Option<Baseline>,
    /// What the analysis of the earlier render has found. Only what has become worse is a finding.
    pub(crate) base: Option<Baseline>,
    assumptions: Vec<String>,
    /// For the start of each note, the names that complete it.
    lists: BTreeMap<&'static str, BTreeSet<String>>,
    coverage: Coverage,
    /// The ids of the gaps.
    ids: HashSet<String>,
    /// The namespaces whose injection the sentence about the assumed mesh covers.
    pub(crate) injected_namespaces: HashSet<String>,
    /// Whether the user's own mesh is among the facts.
    pub(crate) has_mesh: bool,
    /// Whether the manifests or the facts have istiod, and so probably its gateways too.
    pub(crate) has_control_plane: bool,
    pub(crate) has_assumed_gateway: bool,
    /// Whether STRICT is assumed for manifests that are written for a mesh, and could have asked for it.
    pub(crate) doubts_strict: bool,
}

/// Returns a finding without a call or a fix.
pub(crate) fn new_finding(
    severity: Severity,
    check: FindingCheck,
    (place, object): (ManifestPlace, String),
    message: String,
    remedy: &str,
) -> Finding {
    Finding {
        severity,
        check: check.code().into(),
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
        others: Vec::new(),
        about: Vec::new(),
    }
}

impl AnalysisReport {
    pub(crate) fn new(shows_guesses: bool) -> Self {
        let (findings, assumptions, lists, ids, injected_namespaces) = Default::default();
        // Manifests without a workload and a call are refused, so every answer has evidence.
        Self {
            findings,
            shows_guesses,
            workloads: 0,
            calls: 0,
            seen: None,
            base: None,
            assumptions,
            lists,
            coverage: Coverage::new(None),
            ids,
            injected_namespaces,
            has_mesh: false,
            has_control_plane: false,
            has_assumed_gateway: false,
            doubts_strict: false,
        }
    }

    /// Returns the report for the earlier render, or with its `base` that for the later one.
    pub(crate) fn for_comparison(base: Option<Baseline>) -> Self {
        Self { seen: Some(Baseline::default()), base, ..Self::new(false) }
    }

    pub(crate) fn add(&mut self, finding: Finding) {
        self.add_about("", finding);
    }

    /// Adds a finding that no simulated call has led to. Findings with the same topic and reason become one.
    pub(crate) fn add_about(&mut self, topic: &str, finding: Finding) {
        if let Some(seen) = &mut self.seen {
            seen.add_finding(&finding);
        }
        if self.base.as_ref().is_none_or(|base| !base.has_finding(&finding)) {
            self.add_simulated(topic, finding);
        }
    }

    pub(crate) fn add_simulated(&mut self, topic: &str, finding: Finding) {
        self.findings.push((topic.to_owned(), finding));
    }

    /// Counts a call. Returns whether its failure, which has this severity, needs a finding.
    pub(crate) fn add_call(
        &mut self,
        chart: &Chart<'_>,
        index: &Index,
        call: &ImpliedCall,
        severity: Option<Severity>,
    ) -> bool {
        self.calls += 1;
        let Some(seen) = &mut self.seen else { return severity.is_some() };
        seen.add_call(chart, index, call, severity);
        self.base.as_ref().zip(severity).is_some_and(|(base, severity)| base.is_worse(index, call, severity))
    }

    /// Notes that a host in the configuration of a workload leads to a Service.
    pub(crate) fn remember_host(&mut self, workload: &str, host: &str) {
        if let Some(seen) = &mut self.seen {
            seen.hosts.insert((workload.to_owned(), host.to_owned()));
        }
    }

    pub(crate) fn had_host(&self, workload: &str, host: &str) -> bool {
        self.base.as_ref().is_some_and(|base| base.hosts.contains(&(workload.to_owned(), host.to_owned())))
    }

    /// Adds an error about an object that was not read, or only in part.
    pub(crate) fn add_unread(&mut self, object: &SourceObject, why: &str) {
        let at = (locate(object, "", None), describe_object(object));
        let remedy = "Correct the manifest. The calls that depend on it are not checked.";
        self.add(new_finding(Severity::Error, FindingCheck::Input, at, format!("Cannot read {why}."), remedy));
    }

    pub(crate) fn has_findings(&self) -> bool {
        !self.findings.is_empty()
    }

    pub(crate) fn has_gap(&self, kind: GapKind) -> bool {
        self.coverage.gaps().iter().any(|gap| gap.code == kind.code())
    }

    pub(crate) fn assume(&mut self, sentence: &str) {
        if !self.assumptions.iter().any(|known| known == sentence) {
            self.assumptions.push(sentence.to_owned());
        }
    }

    /// Notes that a namespace was taken for that of the objects without one.
    pub(crate) fn assume_release_namespace(&mut self, named: &str) {
        let named = tracer_text::object_name(named);
        if self.assumptions.len() < 2 * MAX_LISTED {
            self.assume(&format!(
                "the namespace {named} in the manifests means that of their own objects; pass -n {named}"
            ));
        }
    }

    /// Adds a name to the note that begins with `sentence`.
    pub(crate) fn add_note(&mut self, sentence: &'static str, name: &str) {
        self.lists.entry(sentence).or_default().insert(tracer_text::message(name).into_owned());
    }

    /// Adds a gap if it can hide an error, and otherwise a note. It bears on a change of its objects, or of any rule if it has none.
    pub(crate) fn add_gap_if(&mut self, bears: bool, gap: Gap) {
        if bears {
            let subjects = Vec::from_iter(gap.about.is_empty().then_some(Subject::AnyRule));
            self.add_gap_for(subjects, gap);
        } else {
            self.coverage.add_if(false, hide_addresses(gap));
        }
    }

    /// Adds a gap that bears on a change of its objects, and on one that reaches these subjects.
    pub(crate) fn add_gap_for(&mut self, mut subjects: Vec<Subject>, gap: Gap) {
        let gap = hide_addresses(gap);
        let id = if gap.about.is_empty() { gap.says.clone() } else { format!("{} {:?}", gap.code, gap.about) };
        subjects.extend(gap.about.iter().cloned().map(Subject::Object));
        self.keep_gap(gap, GapReach { id, subjects });
    }

    /// Adds a caveat of the call that `add_call` gets next.
    pub(crate) fn add_caveat(&mut self, bears: bool, caveat: &Caveat) {
        let gap = hide_addresses(Gap::of_caveat(caveat));
        if !bears || !caveat.can_hide_failure() {
            return self.coverage.add_if(false, gap);
        }
        let id = identify_caveat(caveat);
        if let Some(seen) = &mut self.seen {
            seen.gaps_of_call.push((caveat.kind(), id.clone()));
        }
        self.keep_gap(gap, GapReach { id, subjects: Vec::new() });
    }

    fn keep_gap(&mut self, gap: Gap, reach: GapReach) {
        if self.ids.insert(reach.id.clone()) {
            if let Some(seen) = &mut self.seen {
                seen.gaps.push((gap.clone(), reach));
            }
            self.coverage.add(gap);
        }
    }

    /// Adds one gap that lists the texts of several. A comparison keeps them apart, because a change reaches only some.
    pub(crate) fn add_listed_gaps(&mut self, start: &Gap, items: BTreeMap<String, (Vec<ObjectName>, Vec<Subject>)>) {
        let describe = |rest: &str| Gap { says: format!("{} {rest}", start.says), ..start.clone() };
        if self.seen.is_some() {
            for (text, (about, subjects)) in items {
                self.add_gap_for(subjects, describe(&text).about(about));
            }
        } else if !items.is_empty() {
            let about = items.values().take(MAX_LISTED).filter_map(|(about, _)| about.first().cloned());
            self.add_gap_if(true, describe(&list_names(items.keys())).about(about));
        }
    }

    /// Adds how the pods take part in the mesh. Workloads with the same reason share a sentence.
    pub(crate) fn describe_workloads(&mut self, chart: &Chart<'_>, index: &Index, assumed: &Assumptions) {
        self.workloads = chart.workloads.len();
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

    pub(crate) fn into_analysis(self) -> Analysis {
        let Self { findings, shows_guesses, workloads, calls, assumptions, lists, coverage: collected, .. } = self;
        let mut findings = merge_findings(findings);
        let [errors, hints, guesses] = [Severity::Error, Severity::Hint, Severity::Guess]
            .map(|severity| findings.iter().filter(|finding| finding.severity == severity).count());
        findings.retain(|finding| shows_guesses || finding.severity != Severity::Guess);
        let listed = lists.iter().map(|(sentence, names)| format!("{sentence}: {}", list_names(names.iter())));
        let others = collected.notes().take(2 * MAX_LISTED).map(|note| note.says.clone());
        let more = collected.notes().skip(2 * MAX_LISTED).count();
        let noun = if more == 1 { "note" } else { "notes" };
        let more = (more > 0).then(|| format!("{more} more {noun}; `explain` shows those of a call"));
        let mut coverage = Coverage::new(None);
        listed.chain(others).chain(more).for_each(|says| coverage.add_note(GapKind::Change, says));
        coverage.extend(collected.gaps());
        let answer = AnalyzeAnswer {
            version: VERSION.into(),
            errors,
            hints,
            guesses,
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

fn hide_addresses(gap: Gap) -> Gap {
    Gap { says: hide_placeholders(&gap.says).into_owned(), ..gap }
}

/// Returns `a, b, c and 2 more`.
pub(crate) fn list_names<'n>(names: impl ExactSizeIterator<Item = &'n String>) -> String {
    let more = names.len().saturating_sub(MAX_LISTED);
    let listed = names.take(MAX_LISTED).map(String::as_str).collect::<Vec<_>>().join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}
