//! `impact --base`: the impact of a new render of manifests on the calls that the manifests imply.

use super::answer_text::{MAX_WIDTH, MIN_WIDTH, describe_verdict, effect_style};
use super::guard::ImpactGuard;
use crate::command::analyze::find_start;
use crate::command::facts::FactsWarnings;
use crate::command::finding_text::{describe_place, prepend_summary, write_findings, write_limits};
use crate::command::sarif::{ChangedLines, SarifLog};
use crate::command::text::{BOLD, count, paint};
use crate::command::{ReviewFormat, ReviewOutput};
use std::fmt::{self, Write as _};
use std::io::Write;
use tracer_analyze::{AnalysisOptions, Comparison, compare};
use tracer_api::{
    AllClear, Conclusion, Coverage, DerivedCallImpact, GuardStatus, ObjectImpact, RenderImpact, Severity,
};
use tracer_istio::impact::Effect;
use tracer_objects::SourceObjects;
use tracer_program::exit::{CommandError, keep_result};

/// The largest number of objects and of calls that the text lists. JSON has all.
const MAX_OBJECTS: usize = 20;
const MAX_CALLS: usize = 50;

pub fn impact_of_render(
    [base, new]: [&SourceObjects; 2],
    options: &AnalysisOptions<'_>,
    guard: &ImpactGuard,
    mut warnings: FactsWarnings,
    output: &ReviewOutput,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let Comparison { mut answer, coverage, effects } = compare(base, new, options).map_err(CommandError::input)?;
    warnings.remove_shown(&coverage.gaps());
    let has_problems = answer.findings.iter().any(|own| own.severity == Severity::Error)
        || effects.iter().any(|effect| guard.includes(*effect, false));
    let conclusion = coverage.conclude(has_problems);
    answer.conclusion = conclusion.code();
    let mut text = String::new();
    match output.format {
        ReviewFormat::Json => text.push_str(&answer.to_line()),
        // Writing into a String cannot fail.
        ReviewFormat::Text => {
            _ = write_text(&answer, (&coverage, conclusion), output.columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut text);
        }
        ReviewFormat::Sarif => {
            let changes = ChangedLines::new(base, new);
            let mut log = SarifLog::new(output.chart.as_deref(), Some(&changes), find_start(new));
            for finding in &answer.findings {
                log.add_finding(finding);
            }
            // Each call that breaks has a finding.
            for (call, effect) in answer.calls.iter().zip(effects).filter(|(_, effect)| *effect != Effect::Breaks) {
                let severity = match effect {
                    _ if guard.includes(effect, false) => Severity::Error,
                    Effect::Decrypts | Effect::Unknown => Severity::Hint,
                    _ => continue,
                };
                let text = format!("{}: {}. {}", call.effect, call.describe(), call.why.as_deref().unwrap_or_default());
                log.add(&call.effect, severity, Some(&call.place), &call.about, text.trim_end());
            }
            for gap in &answer.gaps {
                log.add_gap(gap, None);
            }
            text = log.finish();
        }
    }
    keep_result(guard.judge(&coverage, has_problems), out.write_all(text.as_bytes()).and_then(|()| out.flush()))
}

fn reassure(_: AllClear, calls: &str) -> String {
    format!("None of {calls} would break")
}

fn write_text(
    answer: &RenderImpact,
    (coverage, conclusion): (&Coverage, Conclusion),
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    let RenderImpact { change, compared, calls, findings, old_errors, assumptions, gaps, .. } = answer;
    let write_rest = |all: usize, shown: usize, noun: &str, out: &mut String| {
        if all > shown { writeln!(out, "and {}; see -o json", count((all - shown) as u64, noun)) } else { Ok(()) }
    };
    for ObjectImpact { object, action } in change.iter().take(MAX_OBJECTS) {
        writeln!(out, "{object} {action}")?;
    }
    write_rest(change.len(), MAX_OBJECTS, "more object", out)?;
    writeln!(out, "{}", if change.is_empty() { "Both renders have the same objects." } else { "" })?;
    for call @ DerivedCallImpact { effect, place, before, after, why, .. } in calls.iter().take(MAX_CALLS) {
        let verdicts = match [before, after].map(|own| own.as_ref().map(describe_verdict)) {
            [None, None] => "lost".to_owned(),
            [before, after] => {
                format!("{} -> {}", before.as_deref().unwrap_or("new"), after.as_deref().unwrap_or("gone"))
            }
        };
        let (effect, why) =
            (paint(&format!("{effect:<8}"), effect_style(effect)), why.as_ref().map(|why| format!(": {why}")));
        writeln!(
            out,
            "{effect}  {}  {verdicts}{}  [{}]",
            call.describe(),
            why.unwrap_or_default(),
            describe_place(place)
        )?;
    }
    write_rest(calls.len(), MAX_CALLS, "more call", out)?;
    out.push_str(if calls.is_empty() { "" } else { "\n" });
    let is_shortened = write_findings(findings, columns, out)?;
    write_limits(assumptions, coverage, columns, out)?;
    let broken = calls.iter().filter(|own| own.effect == Effect::Breaks.code()).count();
    let errors = count(findings.iter().filter(|own| own.severity == Severity::Error).count() as u64, "new error");
    let compared = count(*compared as u64, "derived call");
    let result = match conclusion {
        Conclusion::Clear(all_clear) => reassure(all_clear, &compared),
        Conclusion::Incomplete => format!("Incomplete: {} for {compared}", count(gaps.len() as u64, "gap")),
        Conclusion::Problems if broken > 0 => format!("{errors}: {broken} of {compared} would break"),
        Conclusion::Problems => format!("{errors}, and {} of {compared} would change", calls.len()),
    };
    writeln!(out, "{BOLD}{result}.{BOLD:#} Calls that the manifests do not show are not checked.")?;
    if *old_errors > 0 {
        writeln!(
            out,
            "Both renders have the same error for {}; `mesh-tracer analyze` shows them.",
            count(*old_errors as u64, "more call")
        )?;
    }
    prepend_summary(findings, gaps, is_shortened, out)
}
