//! The answer of `impact --strict` as text for a terminal.

use super::answer_text::{
    MAX_CAUSES, MAX_WIDTH, MIN_WIDTH, group_by_cause, write_basis, write_cause, write_commands, write_coverage,
};
use super::coverage::qualify_summary;
use super::groups::name_some;
use super::strict::StrictReport;
use crate::command::text::{BOLD, count, write_wrapped};
use std::fmt::{self, Write};
use tracer_api::{AllClear, ImpactGroup, StrictAnswer, StrictScope};

pub(super) fn strict_text(report: &StrictReport, columns: usize) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = write_strict(report, columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut out);
    out
}

fn write_strict(report: &StrictReport, columns: usize, out: &mut String) -> fmt::Result {
    let StrictAnswer { basis, mesh, namespaces, .. } = &report.answer;
    let (own, others): (Vec<&StrictScope>, Vec<&StrictScope>) = namespaces.iter().partition(|scope| scope.own_policy);
    write_wrapped(&summarize(report, &own), "", columns, Some(BOLD), out)?;
    write_basis(basis, columns, out)?;
    write_table(report, if own.is_empty() { "whole mesh" } else { "mesh default" }, out)?;
    write_blockers(&mesh.blockers, columns, out)?;
    write_preview(mesh, columns, out)?;
    // If the whole mesh cannot be STRICT, single namespaces may.
    let plans = if mesh.commands.is_empty() { others } else { vec![mesh] };
    for scope in plans {
        write_plan(scope, report, columns, out)?;
    }
    for scope in own {
        let name = scope.namespace.as_deref().unwrap_or_default();
        let heading =
            format!("Namespace {name} has a weaker policy of its own, which the mesh-wide one does not override.");
        writeln!(out)?;
        write_wrapped(&heading, "", columns, Some(BOLD), out)?;
        write_blockers(&scope.blockers, columns, out)?;
        write_preview(scope, columns, out)?;
        write_plan(scope, report, columns, out)?;
    }
    write_coverage(&report.coverage, columns, out)
}

/// Returns the headline for a scope that is STRICT, or has a complete plan.
fn reassure(_: AllClear, strict: &str, subject: &str) -> String {
    match strict {
        "already" => format!("{subject} is STRICT"),
        "with-changes" => format!("{subject} can be STRICT today, after the changes below"),
        "with-exceptions" => format!("{subject} can be STRICT today, with exceptions"),
        _ => format!("{subject} can be STRICT today"),
    }
}

/// Returns the headline. `own` has the namespaces that override the mesh-wide policy.
fn summarize(report: &StrictReport, own: &[&StrictScope]) -> String {
    let StrictReport { answer, is_mesh_assumed, .. } = report;
    let mesh = &answer.mesh;
    let subject = match (own, &*mesh.strict) {
        ([], "already") => "the mesh",
        ([], _) => "the whole mesh",
        _ => "the mesh-wide policy",
    };
    let mut summary = match (&*mesh.strict, report.find_all_clear(mesh)) {
        ("unknown", _) if mesh.connections == 0 => {
            return "no connection was seen, so nothing can be predicted".to_owned();
        }
        ("unknown", _) if *is_mesh_assumed => {
            return "the mesh configuration is not fully known, so nothing can be predicted".to_owned();
        }
        ("unknown", _) => return "no connection can be simulated, so nothing can be predicted".to_owned(),
        ("no", _) => format!("{subject} cannot be STRICT today"),
        (strict, Some(all_clear)) => reassure(all_clear, strict, subject),
        ("already", None) => format!("{subject} seems to be STRICT"),
        _ if mesh.undecided > 0 => format!("STRICT for {subject} may break {}", count(mesh.undecided, "connection")),
        _ => format!("STRICT for {subject} may break connections that this answer does not cover"),
    };
    if let Some(names) =
        name_some(&own.iter().filter_map(|scope| Some(scope.namespace.as_ref()?.to_string())).collect())
    {
        let verb = if own.len() == 1 { "overrides" } else { "override" };
        summary = format!("{summary}, but {} {verb} it: {names}", count(own.len() as u64, "namespace"));
    }
    qualify_summary(&summary, *is_mesh_assumed, answer.gaps.len())
}

fn write_table(report: &StrictReport, mesh_name: &str, out: &mut String) -> fmt::Result {
    let StrictAnswer { namespaces, mesh, .. } = &report.answer;
    let name = |scope: &StrictScope| scope.namespace.as_deref().unwrap_or(mesh_name).to_owned();
    let scopes = || namespaces.iter().chain([mesh]);
    let width = scopes().map(|scope| name(scope).chars().count()).max().unwrap_or_default().max("NAMESPACE".len());
    writeln!(out, "\n{:width$}  {:15}  {:>11}  BLOCKED BY", "NAMESPACE", "STRICT TODAY?", "CONNECTIONS")?;
    for scope in scopes() {
        let blockers: u64 = scope.blockers.iter().map(|blocker| blocker.connections).sum();
        let mut blockers = if blockers == 0 { "-".to_owned() } else { count(blockers, "connection") };
        if scope.unsolved > 0 {
            write!(blockers, "; without a patch: {}", scope.unsolved)?;
        }
        if scope.undecided > 0 {
            write!(blockers, "; not predictable: {}", scope.undecided)?;
        }
        let strict = match (&*scope.strict, report.find_all_clear(scope)) {
            ("yes", None) => "yes, with gaps",
            (strict, _) => strict,
        };
        writeln!(out, "{:width$}  {:15}  {:>11}  {blockers}", name(scope), strict, scope.connections)?;
    }
    Ok(())
}

/// Writes the clients that STRICT would reject. Those without a patch come first.
fn write_blockers(blockers: &[ImpactGroup], columns: usize, out: &mut String) -> fmt::Result {
    if blockers.is_empty() {
        return Ok(());
    }
    writeln!(out, "\n{BOLD}STRICT alone would reject these clients:{BOLD:#}")?;
    let mut blockers: Vec<&ImpactGroup> = blockers.iter().collect();
    blockers.sort_by_key(|group| group.fix.patched.is_some());
    let causes = group_by_cause(&blockers);
    for (position, groups) in causes.iter().enumerate().take(MAX_CAUSES) {
        write_cause(position + 1, groups, columns, out)?;
    }
    if causes.len() > MAX_CAUSES {
        writeln!(out, "{} more: -o json has them all", count((causes.len() - MAX_CAUSES) as u64, "cause"))?;
    }
    Ok(())
}

/// Writes the objects that only the calls without a patch prevent. They are no commands, because they break these calls.
fn write_preview(scope: &StrictScope, columns: usize, out: &mut String) -> fmt::Result {
    let (Some(strict), Some(patch)) = (&scope.strict_if_solved, &scope.patch_if_solved) else { return Ok(()) };
    let heading = format!(
        "Without the {} that no patch keeps working, the answer would be `{strict}`, by the objects below. Do not apply \
         them while these calls matter.",
        count(scope.unsolved, "connection")
    );
    writeln!(out)?;
    write_wrapped(&heading, "", columns, Some(BOLD), out)?;
    write!(out, "\n{patch}")
}

fn promise_safety(_: AllClear, is_mesh_assumed: bool) -> &'static str {
    if is_mesh_assumed {
        "They break nothing that was seen, but only with the assumed mesh configuration. Check it, then run"
    } else {
        "They break nothing that was seen. Run"
    }
}

fn write_plan(scope: &StrictScope, report: &StrictReport, columns: usize, out: &mut String) -> fmt::Result {
    if scope.commands.is_empty() {
        return Ok(());
    }
    let place = scope.namespace.as_ref().map_or("the mesh".to_owned(), |name| format!("namespace {name}"));
    let promise = if scope.undecided > 0 {
        "They may break the connections that are not predictable. Check those first, then run"
    } else if scope.connections == 0 {
        "No connection to it was seen. If it has no clients, run"
    } else if let Some(all_clear) = report.find_all_clear(scope) {
        promise_safety(all_clear, report.is_mesh_assumed)
    } else {
        "They may break connections that this answer does not cover. Close the gaps below first, then run"
    };
    writeln!(out)?;
    let heading = format!("These commands make {place} STRICT. {promise} them in this order:");
    write_wrapped(&heading, "", columns, Some(BOLD), out)?;
    writeln!(out)?;
    write_commands(&scope.lowers_protection, &scope.warnings, &scope.commands, columns, out)
}
