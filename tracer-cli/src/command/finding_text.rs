//! The findings about manifests, as text for a terminal.

use super::gap_lines::list_gaps;
use super::text::{BOLD, DIM, class_style, count, describe_reason, paint, write_wrapped};
use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Write};
use tracer_api::{Coverage, Finding, FindingCall, Gap, ManifestChange, ManifestPlace, PatchedVerdict, Severity};
use tracer_istio::verdict::Class;

/// The largest number of further places, and of calls, that the text shows for one finding. JSON has all.
const MAX_PLACES: usize = 4;
const MAX_CALLS: usize = 8;
/// The number of lines above which an answer begins with a summary.
const LONG_ANSWER: usize = 60;
/// The number of lines above which the findings are shortened.
const LONG_FINDINGS: usize = 200;
/// What the shortened text has for each cause: the patches of its first finding, and the places of the next findings.
const MAX_PATCHES: usize = 3;
const MAX_ALIKE: usize = 10;

/// Returns the findings of each severity and cause, in the order of their first ones.
fn group_by_cause(findings: &[Finding]) -> Vec<Vec<&Finding>> {
    let (mut groups, mut positions) = (Vec::new(), HashMap::new());
    for finding in findings {
        let position = *positions.entry(describe_cause(finding)).or_insert(groups.len());
        groups.resize(positions.len(), Vec::new());
        groups[position].push(finding);
    }
    groups
}

/// Puts one line for each cause and each kind of gap before a long or shortened answer.
pub(super) fn prepend_summary(
    findings: &[Finding],
    gaps: &[Gap],
    is_shortened: bool,
    answer: &mut String,
) -> fmt::Result {
    if !is_shortened && answer.lines().count() <= LONG_ANSWER || findings.is_empty() && gaps.is_empty() {
        return Ok(());
    }
    let mut out = format!("{BOLD}Summary by cause:{BOLD:#}\n");
    for group in group_by_cause(findings) {
        let places = count(group.iter().map(|finding| 1 + finding.others.len() as u64).sum(), "place");
        let (cause, first) = (describe_cause(group[0]), describe_place(&group[0].place));
        writeln!(out, "{:>5} {cause} in {places}, from {first}", group.len())?;
    }
    let mut codes: BTreeMap<&str, usize> = BTreeMap::new();
    for gap in gaps {
        *codes.entry(&gap.code).or_default() += 1;
    }
    codes.iter().try_for_each(|(code, number)| writeln!(out, "{number:>5} gap: {code}"))?;
    answer.insert_str(0, &(out + "\n"));
    Ok(())
}

/// Writes all findings in full if they fit into `LONG_FINDINGS` lines, and otherwise only the first of each cause.
/// Returns whether they are shortened.
pub(super) fn write_findings(findings: &[Finding], columns: usize, out: &mut String) -> Result<bool, fmt::Error> {
    let (mut whole, mut shown) = (String::new(), HashMap::new());
    for finding in findings.iter().take(LONG_FINDINGS) {
        write_finding(finding, &mut shown, LONG_FINDINGS, columns, &mut whole)?;
    }
    if whole.lines().count() <= LONG_FINDINGS {
        return out.write_str(&whole).map(|()| false);
    }
    shown.clear();
    for group in group_by_cause(findings) {
        write_finding(group[0], &mut shown, MAX_PATCHES, columns, out)?;
        let alike @ [_, ..] = &group[1..] else { continue };
        writeln!(
            out,
            "  {} with this cause; -o json has all calls and fixes:",
            count(alike.len() as u64, "more finding")
        )?;
        for Finding { place, message, .. } in alike.iter().take(MAX_ALIKE) {
            write_wrapped(&format!("{}: {message}", describe_place(place)), "  - ", columns, None, out)?;
        }
        if alike.len() > MAX_ALIKE {
            writeln!(out, "  - and {} more", alike.len() - MAX_ALIKE)?;
        }
        writeln!(out)?;
    }
    Ok(true)
}

/// Writes what was assumed, the notes and the gaps.
pub(super) fn write_limits(
    assumptions: &[String],
    coverage: &Coverage,
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    for sentence in assumptions {
        write_wrapped(sentence, "assumed: ", columns, Some(DIM), out)?;
    }
    coverage.notes().try_for_each(|note| write_wrapped(&note.says, "note: ", columns, None, out))?;
    list_gaps(&coverage.gaps()).iter().try_for_each(|line| writeln!(out, "{line}"))
}

/// Returns a text such as `error: no-route`.
fn describe_cause(Finding { severity, check, calls, reason, cause, .. }: &Finding) -> String {
    let label = match severity {
        Severity::Error => paint("error", class_style("rejected")),
        Severity::Hint => paint("hint", class_style("unmeshed")),
        Severity::Guess => paint("guess", DIM),
    };
    let title = match reason {
        Some(_) => describe_reason(reason.as_ref(), cause.as_ref(), [], None),
        None if calls.is_empty() => check.to_string(),
        None => calls[0].class.to_string(),
    };
    format!("{label}: {title}")
}

/// Writes a finding. `shown` has the patches of earlier findings, and the places of these findings.
fn write_finding<'f>(
    finding: &'f Finding,
    shown: &mut HashMap<&'f str, &'f ManifestPlace>,
    max_patches: usize,
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    let Finding {
        severity: _,
        check: _,
        place,
        object: _,
        message,
        calls,
        reason: _,
        cause: _,
        explanation,
        remedy,
        changes,
        patched,
        others,
        about: _,
    } = finding;
    writeln!(out, "{BOLD}{}:{BOLD:#} {}{}", describe_place(place), describe_cause(finding), describe_template(place))?;
    write_wrapped(message, "  ", columns, None, out)?;
    for other in others.iter().take(MAX_PLACES) {
        write_wrapped(&format!("{}: {}", describe_place(&other.place), other.message), "  Also ", columns, None, out)?;
    }
    if others.len() > MAX_PLACES {
        writeln!(out, "  Also in {}; see -o json.", count((others.len() - MAX_PLACES) as u64, "more place"))?;
    }
    let is_same = |a: &FindingCall, b: &FindingCall| {
        (&a.from, &a.host, &a.server, a.port, &a.path, &a.class)
            == (&b.from, &b.host, &b.server, b.port, &b.path, &b.class)
    };
    let lines: Vec<&[FindingCall]> = calls.chunk_by(is_same).collect();
    for same in lines.iter().take(MAX_CALLS) {
        let FindingCall { from, host, server, port, path, class, .. } = &same[0];
        let path = path.as_deref().unwrap_or_default();
        let sends: Vec<&str> =
            same.iter().map(|call| if call.send == "none" { "server first" } else { &*call.send }).collect();
        let arrow = if class == Class::Rejected.code() { "--X" } else { "--?" };
        let server = server.as_ref().filter(|own| *own != from).map_or_default(|own| format!(" of {own}"));
        writeln!(out, "    {from} {arrow} {host}:{port}{path}{server} ({})", sends.join(" or "))?;
    }
    if lines.len() > MAX_CALLS {
        writeln!(out, "    and {}", count((lines.len() - MAX_CALLS) as u64, "more call"))?;
    }
    if !explanation.is_empty() {
        write_wrapped(explanation, "  ", columns, None, out)?;
    }
    write_wrapped(remedy, "  To do: ", columns, None, out)?;
    // A part of a fix can break what works.
    let is_whole = changes.len() <= max_patches;
    for ManifestChange { object, action, place: at, patch, lowers_protection: _ } in changes.iter().filter(|_| is_whole)
    {
        if let Some(earlier) = shown.get(&**patch) {
            writeln!(out, "  {BOLD}Fix:{BOLD:#} {object}, as for {}.", describe_place(earlier))?;
            continue;
        }
        shown.insert(patch, place);
        match (&**action, at) {
            ("add", _) => writeln!(out, "  {BOLD}Fix:{BOLD:#} add this object to the manifests:")?,
            ("append", Some(at)) => {
                writeln!(
                    out,
                    "  {BOLD}Fix:{BOLD:#} append these rules to those of the job at {}:",
                    describe_place(at)
                )?;
            }
            (_, Some(at)) => {
                let at = format!("{}{}", describe_place(at), describe_template(at));
                writeln!(out, "  {BOLD}Fix:{BOLD:#} merge these fields into {object} at {at}:")?;
            }
            (_, None) => writeln!(out, "  {BOLD}Fix:{BOLD:#} merge these fields into {object} of the mesh:")?,
        }
        patch.lines().try_for_each(|line| writeln!(out, "    {line}"))?;
    }
    if !is_whole {
        let (number, first) = (changes.len(), &changes[0].object);
        writeln!(out, "  {BOLD}Fix:{BOLD:#} {number} patches, from {first}. -o json has them; apply them together.")?;
    }
    if let Some(PatchedVerdict { class, reason, security }) = patched {
        let reason = reason.as_ref().map_or_default(|reason| format!(" {reason}"));
        writeln!(out, "  After the fix: {}{reason}, security {security}", paint(class, class_style(class)))?;
    }
    writeln!(out)
}

pub(super) fn describe_place(ManifestPlace { file, line, .. }: &ManifestPlace) -> String {
    format!("{}:{line}", if file == "-" { "stdin" } else { file })
}

fn describe_template(place: &ManifestPlace) -> String {
    place.template.as_ref().map_or_default(|template| format!(" {DIM}[{template}]{DIM:#}"))
}
