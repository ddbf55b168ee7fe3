//! Writes findings as SARIF 2.1.0, which code reviews show beside the lines of a change.

mod changes;
mod chart;
mod rules;

pub(super) use changes::{ChangedLines, name_of, place_in, start_of};

use chart::ChartFiles;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rules::{describe_rule, to_message};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use tracer_api::{Finding, FindingCall, Gap, ManifestPlace, ObjectName, Severity};

const SCHEMA: &str = "https://docs.oasis-open.org/sarif/sarif/v2.1.0/errata01/os/schemas/sarif-schema-2.1.0.json";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
/// The largest number of calls and of patches in one message.
const MAX_LISTED: usize = 10;

pub(super) struct SarifLog<'l> {
    chart: Option<ChartFiles<'l>>,
    changes: Option<&'l ChangedLines<'l>>,
    /// The place of the results that have no other. A review shows only results with a place.
    start: ManifestPlace,
    rules: BTreeSet<String>,
    results: Vec<Value>,
}

impl<'l> SarifLog<'l> {
    /// `chart` is the directory with the templates that the manifests name. With `changes`, each result is on one of
    /// those lines, and its evidence is a related location.
    pub(super) fn new(chart: Option<&'l Path>, changes: Option<&'l ChangedLines<'l>>, start: ManifestPlace) -> Self {
        Self { chart: chart.map(ChartFiles::new), changes, start, rules: BTreeSet::new(), results: Vec::new() }
    }

    /// `about` has the changed objects that bear on the result.
    pub(super) fn add(
        &mut self,
        rule: &str,
        severity: Severity,
        evidence: Option<&ManifestPlace>,
        about: &[ObjectName],
        text: &str,
    ) {
        let level = match severity {
            Severity::Error => "error",
            Severity::Hint => "warning",
            Severity::Guess => "note",
        };
        // The files of the base are not in the review.
        let evidence = evidence.filter(|place| self.changes.is_none_or(|changes| changes.has_place(place)));
        let at_evidence = self.locate(&evidence.unwrap_or(&self.start).clone(), None);
        let changed = self.changes.and_then(|changes| changes.find_line(about, evidence));
        let location =
            changed.map_or_else(|| at_evidence.clone(), |line| self.locate(&line.to_place(), Some(line.field)));
        let mut result = json!({"ruleId": rule, "level": level, "message": to_message(text), "locations": [{"physicalLocation": location}]});
        if evidence.is_some() && location != at_evidence {
            result["relatedLocations"] =
                json!([{"id": 1, "physicalLocation": at_evidence, "message": to_message("The evidence")}]);
        }
        self.rules.insert(rule.to_owned());
        self.results.push(result);
    }

    /// Adds one result for each place of the finding.
    pub(super) fn add_finding(&mut self, finding: &Finding) {
        let Finding {
            severity, check, place, message, calls, reason, explanation, remedy, changes, others, about, ..
        } = finding;
        let rule = reason.as_ref().unwrap_or(check);
        let describe = |FindingCall { from, host, port, path, send, .. }: &FindingCall| {
            format!("\n{from} -> {host}:{port}{} ({send})", path.as_deref().unwrap_or_default())
        };
        let calls: String = calls.iter().take(MAX_LISTED).map(describe).collect();
        let patches = changes.iter().take(MAX_LISTED).flat_map(|change| ["\n\n", &change.object, ":\n", &change.patch]);
        let more = if changes.len() > MAX_LISTED { "\nThe JSON of the command has further patches." } else { "" };
        let text = format!("{message}{calls}\n{explanation}\nTo do: {remedy}{}{more}", patches.collect::<String>());
        self.add(rule, *severity, Some(place), about, &text);
        for other in others {
            self.add(
                rule,
                *severity,
                Some(&other.place),
                about,
                &format!("{} The cause is the same as for: {message}", other.message),
            );
        }
    }

    pub(super) fn add_gap(&mut self, gap: &Gap, place: Option<&ManifestPlace>) {
        self.add(&format!("gap-{}", gap.code), Severity::Hint, place, &gap.about, &gap.to_string());
    }

    /// Returns a file and a line of the repository.
    fn locate(
        &mut self,
        ManifestPlace { file, line, template }: &ManifestPlace,
        field: Option<(&str, &Value)>,
    ) -> Value {
        let (file, line) = match (&mut self.chart, template) {
            (Some(chart), Some(template)) => chart.locate(template, field),
            (None, Some(template)) if file == "-" => (template.clone(), 1),
            _ => (if file == "-" { "stdin" } else { file }.to_owned(), *line),
        };
        json!({"artifactLocation": {"uri": to_uri(&file)}, "region": {"startLine": line.max(1)}})
    }

    pub(super) fn finish(self) -> String {
        let rules: Vec<Value> = self.rules.iter().map(|id| describe_rule(id)).collect();
        let driver = json!({"name": "mesh-tracer", "version": env!("CARGO_PKG_VERSION"), "rules": rules});
        let log = json!({"$schema": SCHEMA, "version": "2.1.0", "runs": [{"tool": {"driver": driver}, "results": self.results}]});
        format!("{log}\n")
    }
}

/// Returns a reference from the current directory, which a review takes for the root of the repository.
fn to_uri(file: &str) -> String {
    let directory = std::env::current_dir().unwrap_or_default();
    let path = Path::new(file).strip_prefix(&directory).unwrap_or(Path::new(file));
    let text = path.to_string_lossy().replace(std::path::MAIN_SEPARATOR, "/");
    let encoded = utf8_percent_encode(text.trim_start_matches("./").trim_start_matches('/'), ESCAPED);
    if path.is_absolute() { format!("file:///{encoded}") } else { encoded.to_string() }
}
