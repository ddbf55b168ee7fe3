//! The answer of `analyze` as text for a terminal.

use crate::command::gap_lines::list_gaps;
use crate::command::text::{BOLD, DIM, class_style, count, describe_reason, paint, write_wrapped};
use std::collections::HashMap;
use std::fmt::{self, Write};
use tracer_api::{
    AllClear, AnalyzeAnswer, Conclusion, Coverage, Finding, FindingCall, ManifestChange, ManifestPlace, PatchedVerdict,
    Severity,
};

pub(super) fn full_text(answer: &AnalyzeAnswer, coverage: &Coverage, columns: usize) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = write_answer(answer, coverage, columns, &mut out);
    out
}

fn reassure(_: AllClear) -> String {
    "0 errors".to_owned()
}

fn write_answer(answer: &AnalyzeAnswer, coverage: &Coverage, columns: usize, out: &mut String) -> fmt::Result {
    let AnalyzeAnswer { errors, hints, workloads, calls, findings, assumptions, gaps, .. } = answer;
    let mut shown = HashMap::new();
    for finding in findings {
        write_finding(finding, &mut shown, columns, out)?;
    }
    for sentence in assumptions {
        write_wrapped(sentence, "assumed: ", columns, Some(DIM), out)?;
    }
    coverage.notes().try_for_each(|note| write_wrapped(&note.says, "note: ", columns, None, out))?;
    list_gaps(gaps).iter().try_for_each(|line| writeln!(out, "{line}"))?;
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
    if answer.errors == 0 {
        writeln!(out, "Calls whose addresses are only in an image or in code are not checked.")?;
    }
    Ok(())
}

/// Writes a finding. `shown` has the patches of earlier findings, and the places of these findings.
fn write_finding<'f>(
    finding: &'f Finding,
    shown: &mut HashMap<&'f str, &'f ManifestPlace>,
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    let Finding {
        severity,
        check,
        place,
        object: _,
        message,
        calls,
        reason,
        cause,
        explanation,
        remedy,
        changes,
        patched,
    } = finding;
    let label = match severity {
        Severity::Error => paint("error", class_style("rejected")),
        Severity::Hint => paint("hint", class_style("unmeshed")),
    };
    let title = match reason {
        Some(_) => describe_reason(reason.as_ref(), cause.as_ref(), [], None),
        None if calls.is_empty() => check.to_string(),
        None => calls[0].class.to_string(),
    };
    writeln!(out, "{BOLD}{}:{BOLD:#} {label}: {title}{}", describe_place(place), describe_template(place))?;
    write_wrapped(message, "  ", columns, None, out)?;
    for same in calls
        .chunk_by(|a, b| (&a.from, &a.host, a.port, &a.path, &a.class) == (&b.from, &b.host, b.port, &b.path, &b.class))
    {
        let FindingCall { from, host, port, path, class, .. } = &same[0];
        let path = path.as_deref().unwrap_or_default();
        let sends: Vec<&str> =
            same.iter().map(|call| if call.send == "none" { "server first" } else { &*call.send }).collect();
        let arrow = if class == "rejected" { "--X" } else { "--?" };
        writeln!(out, "    {from} {arrow} {host}:{port}{path} ({})", sends.join(" or "))?;
    }
    if !explanation.is_empty() {
        write_wrapped(explanation, "  ", columns, None, out)?;
    }
    write_wrapped(remedy, "  To do: ", columns, None, out)?;
    for ManifestChange { object, action, place: at, patch, lowers_protection: _ } in changes {
        if let Some(earlier) = shown.get(&**patch) {
            writeln!(out, "  {BOLD}Fix:{BOLD:#} {object}, as for {}.", describe_place(earlier))?;
            continue;
        }
        shown.insert(patch, place);
        match (&**action, at) {
            ("add", _) => writeln!(out, "  {BOLD}Fix:{BOLD:#} add this object to the manifests:")?,
            (_, Some(at)) => {
                let at = format!("{}{}", describe_place(at), describe_template(at));
                writeln!(out, "  {BOLD}Fix:{BOLD:#} merge these fields into {object} at {at}:")?;
            }
            (_, None) => writeln!(out, "  {BOLD}Fix:{BOLD:#} merge these fields into {object} of the mesh:")?,
        }
        patch.lines().try_for_each(|line| writeln!(out, "    {line}"))?;
    }
    if let Some(PatchedVerdict { class, reason, security }) = patched {
        let reason = reason.as_ref().map(|reason| format!(" {reason}")).unwrap_or_default();
        writeln!(out, "  After the fix: {}{reason}, security {security}", paint(class, class_style(class)))?;
    }
    writeln!(out)
}

fn describe_place(ManifestPlace { file, line, .. }: &ManifestPlace) -> String {
    format!("{}:{line}", if file == "-" { "stdin" } else { file })
}

fn describe_template(place: &ManifestPlace) -> String {
    place.template.as_ref().map(|template| format!(" {DIM}[{template}]{DIM:#}")).unwrap_or_default()
}
