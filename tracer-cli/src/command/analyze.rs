//! `mesh-tracer analyze`: writes the findings of `tracer-analyze`.

use super::finding_text::{prepend_summary, write_findings, write_limits};
use super::sarif::{SarifLog, name_of, place_in, start_of};
use super::text::{BOLD, count};
use super::{ReviewFormat, ReviewOutput};
use anyhow::{Context, anyhow};
use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::io::Write;
use std::path::PathBuf;
use tracer_analyze::Analysis;
use tracer_api::{AllClear, AnalyzeAnswer, Conclusion, GuardStatus, ManifestPlace, Severity};
use tracer_apps::{Applications, MAX_TABLE_BYTES};
use tracer_istio::gap::GapKind;
use tracer_objects::{FactsLocation, SourceObjects, read_text_file};
use tracer_program::exit::{CommandError, keep_result};

/// Returns the built-in table of applications with the entries of these files.
pub fn read_applications(files: &[PathBuf]) -> Result<Applications, CommandError> {
    let add = |table: Applications, file: &PathBuf| {
        let name = FactsLocation::Path(file.clone());
        let text = read_text_file(file, MAX_TABLE_BYTES as u64)
            .with_context(|| format!("cannot read the applications of {name}"))?;
        table.with_entries(&text).map_err(|error| anyhow!("{name}:{error}; see docs/applications.md"))
    };
    files.iter().try_fold(Applications::built_in().clone(), add).map_err(CommandError::input)
}

/// Returns the place of the first object.
pub(super) fn find_start(manifests: &SourceObjects) -> ManifestPlace {
    manifests.objects.first().map_or_else(|| start_of(&FactsLocation::Stdin), |first| place_in(first, 1))
}

/// Writes the answer. The guard fails for an error, and for a gap whose kind is not in `allowed`.
pub fn write_answer(
    (analysis, manifests): (&Analysis, &SourceObjects),
    allowed: &[GapKind],
    output: &ReviewOutput,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let Analysis { answer, coverage } = analysis;
    let status = coverage.judge(allowed, answer.errors > 0);
    let mut text = String::new();
    match output.format {
        ReviewFormat::Json => text.push_str(&answer.to_line()),
        // Writing into a String cannot fail.
        ReviewFormat::Text => _ = write_text(analysis, output.columns, &mut text),
        ReviewFormat::Sarif => {
            let mut log = SarifLog::new(output.chart.as_deref(), None, find_start(manifests));
            for finding in &answer.findings {
                log.add_finding(finding);
            }
            let positions: HashMap<[&str; 3], usize> = manifests.objects.iter().map(name_of).zip(0..).collect();
            for gap in &answer.gaps {
                let position = gap
                    .about
                    .iter()
                    .find_map(|object| positions.get(&[&*object.kind, &*object.namespace, &*object.name]));
                let object = position.map(|position| &manifests.objects[*position]);
                log.add_gap(gap, object.map(|object| place_in(object, object.line)).as_ref());
            }
            text = log.finish();
        }
    }
    keep_result(status, out.write_all(text.as_bytes()).and_then(|()| out.flush()))
}

fn reassure(_: AllClear) -> String {
    "0 errors".to_owned()
}

fn write_text(Analysis { answer, coverage }: &Analysis, columns: usize, out: &mut String) -> fmt::Result {
    let AnalyzeAnswer { errors, hints, guesses, workloads, calls, findings, assumptions, gaps, .. } = answer;
    let is_shortened = write_findings(findings, columns, out)?;
    write_limits(assumptions, coverage, columns, out)?;
    let [errors, gaps, hints, calls, workloads] =
        [(errors, "error"), (&gaps.len(), "gap"), (hints, "hint"), (calls, "call"), (workloads, "workload")]
            .map(|(number, noun)| count(*number as u64, noun));
    let result = match coverage.conclude(answer.errors > 0) {
        Conclusion::Clear(all_clear) => reassure(all_clear),
        Conclusion::Problems if answer.gaps.is_empty() => errors,
        Conclusion::Problems => format!("{errors}, {gaps}"),
        Conclusion::Incomplete => format!("Incomplete: {gaps}"),
    };
    writeln!(out, "{BOLD}{result}, {hints}{BOLD:#} in {calls} that the manifests of {workloads} imply.")?;
    if *guesses > 0 && findings.iter().all(|own| own.severity != Severity::Guess) {
        writeln!(
            out,
            "--guesses shows {} about calls that are only possible.",
            count(*guesses as u64, "more finding")
        )?;
    }
    if answer.errors == 0 {
        writeln!(
            out,
            "Calls whose addresses are only in code, or in the image of an unknown application, are not checked."
        )?;
    }
    prepend_summary(findings, &answer.gaps, is_shortened, out)
}
