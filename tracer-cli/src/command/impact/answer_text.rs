//! Answers of `impact` as text for a terminal.

use super::groups::MAX_CALLERS;
use crate::command::batch::id_prefix;
use crate::command::gap_lines::list_gaps;
use crate::command::text::{BOLD, DIM, class_style, count, describe_reason, paint, write_wrapped};
use anstyle::{AnsiColor, Style};
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::{self, Write};
use tracer_api::{
    AllClear, CallImpact, Conclusion, Coverage, ImpactAnswer, ImpactBasis, ImpactCaller, ImpactFixes, ImpactGroup,
    ImpactMigration, ImpactVerdict, MigrationLoss, ObjectImpact, RouteImpact,
};
use tracer_istio::impact::Effect;

/// The largest width of text, even in a wider terminal. Longer lines are hard to read.
pub(super) const MAX_WIDTH: usize = 120;
/// The smallest width of text. If the terminal is narrower, it wraps the lines itself.
pub(super) const MIN_WIDTH: usize = 40;
/// The largest number of causes that the text shows. JSON has all of them.
pub(super) const MAX_CAUSES: usize = 20;
/// The largest number of clients that the text shows for each cause. JSON has more of them.
const MAX_CLIENTS: usize = 6;

/// The section of the connections that are diverted and do not break.
const DIVERTS: &str = "diverts";
/// The heading of each effect. The text lists the effects in this order.
const HEADINGS: [(&str, &str); 7] = [
    ("breaks", "would be REJECTED"),
    (DIVERTS, "would be DIVERTED to another destination"),
    ("decrypts", "would lose mutual TLS"),
    ("unknown", "cannot be predicted"),
    ("mends", "would work again"),
    ("encrypts", "would get mutual TLS"),
    ("reroutes", "would take another route, or be rejected for another reason"),
];

pub(super) fn full_text(answer: &ImpactAnswer, coverage: &Coverage, columns: usize) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = write_answer(answer, coverage, columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut out);
    out
}

/// Returns the line of one call: its id, the effect, its ends, the verdicts before and after, and the codes of its gaps.
pub(super) fn call_line(impact: &CallImpact) -> String {
    let CallImpact { id, call, before, after, effect, diverted_to, why, gaps, ignored: _, conclusion: _ } = impact;
    let effect = paint(&format!("{effect:<8}"), effect_style(effect));
    let mut line =
        format!("{}{effect}  {call}  {} -> {}", id_prefix(id), describe_verdict(before), describe_verdict(after));
    line.extend(
        diverted_to.iter().map(|to| format!("  {}", paint(&format!("DIVERTED to {to}"), effect_style(DIVERTS)))),
    );
    line.extend(why.iter().map(|why| format!(": {why}")));
    let codes: BTreeSet<&str> = gaps.iter().map(|gap| &*gap.code).collect();
    line.extend(codes.into_iter().map(|code| format!("  [gap ({code})]")));
    line + "\n"
}

fn write_answer(answer: &ImpactAnswer, coverage: &Coverage, columns: usize, out: &mut String) -> fmt::Result {
    let ImpactAnswer { summary, change, cut_off, basis, groups, routes, fixes, .. } = answer;
    for ObjectImpact { object, action } in change {
        writeln!(out, "{object} {action}")?;
    }
    write_wrapped(summary, "", columns, Some(BOLD), out)?;
    write_basis(basis, columns, out)?;
    if !cut_off.is_empty() {
        writeln!(out, "\n{}", paint("CUT OFF:", effect_style("breaks")))?;
        cut_off.iter().try_for_each(|text| write_wrapped(text, "  - ", columns, None, out))?;
    }
    let mut number = 0;
    for (effect, heading) in HEADINGS {
        let of_effect: Vec<&ImpactGroup> = groups.iter().filter(|group| find_section(group) == effect).collect();
        if of_effect.is_empty() {
            continue;
        }
        let connections = of_effect.iter().map(|group| group.connections).sum();
        let heading = format!("{} {heading}", count(connections, "connection"));
        writeln!(out, "\n{}", paint(&heading, effect_style(effect)))?;
        for groups in group_by_cause(&of_effect) {
            number += 1;
            if number <= MAX_CAUSES {
                write_cause(number, &groups, columns, out)?;
            }
        }
    }
    if number > MAX_CAUSES {
        writeln!(out, "\n{} more: -o json has them all", count((number - MAX_CAUSES) as u64, "cause"))?;
    }
    if !routes.is_empty() {
        writeln!(out, "\n{BOLD}Routes of gateways{BOLD:#}, by calls from outside that are derived from them:")?;
        list_routes(routes).iter().try_for_each(|line| write_wrapped(line, "  - ", columns, None, out))?;
    }
    if let Some(fixes) = fixes {
        let breaks_routes = routes.iter().any(|route| route.effect == Effect::Breaks.code());
        write_fixes(fixes, coverage.conclude(!cut_off.is_empty() || breaks_routes), columns, out)?;
    }
    if let Some(migration) = &answer.migration {
        write_migration(migration, columns, out)?;
    }
    write_coverage(coverage, columns, out)
}

/// Returns a line for each of the first derived calls, and one that counts the others.
pub(super) fn list_routes(routes: &[RouteImpact]) -> Vec<String> {
    let describe =
        |RouteImpact { effect, url, method, before, after, decided_by, diverted_to, route, .. }: &RouteImpact| {
            let method = method.as_ref().filter(|own| **own != "GET").map_or_default(|own| format!("{own} "));
            let change = match &**effect {
                "breaks" if after.reason.is_none() && decided_by.is_none() => {
                    "no gateway has this address and port any more".to_owned()
                }
                "breaks" => describe_reason(after.reason.as_ref(), after.cause.as_ref(), [], None),
                _ => format!("{} -> {}", describe_verdict(before), describe_verdict(after)),
            };
            let diversion = diverted_to.as_ref().map_or_default(|to| format!(", DIVERTED to {to}"));
            format!("{effect}: {method}{url}: {change}{diversion} [{}]", decided_by.as_ref().unwrap_or(route))
        };
    let more = routes.len().saturating_sub(MAX_CAUSES);
    let more = (more > 0).then(|| format!("and {more} more"));
    routes.iter().take(MAX_CAUSES).map(describe).chain(more).collect()
}

fn find_section(group: &ImpactGroup) -> &str {
    if group.diverted_to.is_some() && group.effect != Effect::Breaks.code() { DIVERTS } else { &group.effect }
}

pub(super) fn write_basis(basis: &ImpactBasis, columns: usize, out: &mut String) -> fmt::Result {
    let ImpactBasis { nodes, since, until, connections, flows, payload_read, evicted: _ } = basis;
    let (Some(since), Some(until)) = (since, until) else { return Ok(()) };
    let nodes = match &nodes[..] {
        [] => String::new(),
        [node] => format!(" by {node}"),
        nodes => format!(" by {} nodes", nodes.len()),
    };
    let share = (payload_read * 100).checked_div(*connections).unwrap_or_default();
    let text = format!(
        "seen{nodes} from {} to {}: {}; the first bytes are known for {share} % of connections",
        format_minute(*since),
        format_minute(*until),
        count(*flows, "flow")
    );
    write_wrapped(&text, "", columns, Some(DIM), out)
}

/// Combines groups with the same cause, so that their common explanation is printed only once.
pub(super) fn group_by_cause<'a>(groups: &[&'a ImpactGroup]) -> Vec<Vec<&'a ImpactGroup>> {
    let mut causes: Vec<(String, Vec<&ImpactGroup>)> = Vec::new();
    for group in groups {
        let title = describe_effect(group);
        let is_same = |known: &ImpactGroup| {
            (&known.why, &known.explanation, &known.remedy) == (&group.why, &group.explanation, &group.remedy)
        };
        match causes.iter_mut().find(|(known, groups)| *known == title && is_same(groups[0])) {
            Some((_, known)) => known.push(group),
            None => causes.push((title, vec![group])),
        }
    }
    causes.into_iter().map(|(_, groups)| groups).collect()
}

fn describe_effect(ImpactGroup { effect, before, after, diverted_to, .. }: &ImpactGroup) -> String {
    let change = match (&**effect, &after.reason) {
        ("breaks", Some(_)) => describe_reason(after.reason.as_ref(), after.cause.as_ref(), [], None),
        // The connection breaks, but its verdict has no reason. This happens if the change removes the destination's
        // address or port: how the connection fails then depends only on the network.
        ("breaks", None) if after.security == "unknown" => {
            "no pod or Service has this address and port any more".to_owned()
        }
        _ => format!("{} -> {}", describe_verdict(before), describe_verdict(after)),
    };
    match diverted_to {
        Some(to) if effect == Effect::Decrypts.code() => format!("to {to}, without mutual TLS: {change}"),
        Some(to) => format!("to {to}: {change}"),
        None => change,
    }
}

pub(super) fn write_cause(number: usize, groups: &[&ImpactGroup], columns: usize, out: &mut String) -> fmt::Result {
    let ImpactGroup { effect, why, explanation, remedy, after, open_connections, .. } = groups[0];
    write_wrapped(&describe_effect(groups[0]), &format!("{number}. "), columns, Some(BOLD), out)?;
    if let Some(why) = why {
        write_wrapped(why, "   ", columns, None, out)?;
    }
    if *open_connections || matches!(&**effect, "breaks" | "decrypts") && after.reason.is_some() {
        write_wrapped(explanation, "   ", columns, None, out)?;
        write_wrapped(&format!("To do: {remedy}"), "   ", columns, None, out)?;
    }
    write_clients(groups, out)
}

/// Writes a table of the clients and servers, the most frequent first.
fn write_clients(groups: &[&ImpactGroup], out: &mut String) -> fmt::Result {
    let mut rows: Vec<(&ImpactCaller, &ImpactGroup)> =
        groups.iter().flat_map(|group| group.callers.iter().map(move |caller| (caller, *group))).collect();
    rows.sort_by_key(|(caller, _)| Reverse(caller.flows));
    let left_out = rows.len().saturating_sub(MAX_CLIENTS);
    // The list of clients in a group is truncated to `MAX_CALLERS`. If a list has this length, some clients may be
    // missing from it.
    let is_cut = groups.iter().any(|group| group.callers.len() == MAX_CALLERS);
    rows.truncate(MAX_CLIENTS);
    let width =
        rows.iter().map(|(caller, _)| caller.from.chars().count()).max().unwrap_or_default().max("CLIENT".len());
    writeln!(out, "   {DIM}{:>7}  {:16}  {:width$}  SERVER{DIM:#}", "FLOWS", "LAST", "CLIENT")?;
    for (ImpactCaller { from, connections: _, flows, last }, ImpactGroup { to, .. }) in rows {
        writeln!(out, "   {flows:>7}  {}  {from:width$}  {to}", format_minute(*last))?;
    }
    if left_out > 0 {
        writeln!(out, "            {DIM}and {}{left_out} more{DIM:#}", if is_cut { "at least " } else { "" })?;
    }
    Ok(())
}

fn promise_repair(_: AllClear) -> String {
    "the change breaks no connection that was seen".to_owned()
}

/// Writes the commands that keep the connections working. `conclusion` leaves out the connections that they repair.
fn write_fixes(fixes: &ImpactFixes, conclusion: Conclusion, columns: usize, out: &mut String) -> fmt::Result {
    let ImpactFixes { breaks, undecided, before_change, fix } = fixes;
    let result = match (breaks, undecided) {
        (0, 0) => match conclusion {
            Conclusion::Clear(all_clear) => promise_repair(all_clear),
            Conclusion::Problems => "the pods or routes above are still affected".to_owned(),
            Conclusion::Incomplete => "the gaps below remain to be checked".to_owned(),
        },
        (0, left) => format!("the effect on {} is still unknown", count(*left, "connection")),
        (left, _) => format!("the change still breaks {}", count(*left, "connection")),
    };
    let heading = match (before_change, &fix.patch) {
        (true, _) if fix.commands.is_empty() => "Restart these clients before the change:".to_owned(),
        (true, _) => {
            format!("Run these commands in this order, and apply the change only after they succeed. Then {result}:")
        }
        (false, Some(_)) => format!(
            "No command is safe before the change, so add these objects and fields to its manifests. Then {result}:"
        ),
        (false, None) => "No command is safe before the change.".to_owned(),
    };
    writeln!(out)?;
    write_wrapped(&heading, "", columns, Some(BOLD), out)?;
    writeln!(out)?;
    if *before_change {
        return write_commands(&fix.lowers_protection, &fix.warnings, &fix.commands, columns, out);
    }
    write_commands(&fix.lowers_protection, &[], &[], columns, out)?;
    write!(out, "{}", fix.patch.as_deref().unwrap_or_default())?;
    if fix.restarts.is_empty() {
        return Ok(());
    }
    let text = format!(
        "Open connections of {} fail until these clients restart, and they get the new route only from the change. \
         Split the change: apply its Services and routes, restart these clients, and apply its policies last. Check \
         each part with `impact`.",
        fix.restarts.join(", ")
    );
    write_wrapped(&text, "Warning: ", columns, None, out)
}

fn write_migration(migration: &ImpactMigration, columns: usize, out: &mut String) -> fmt::Result {
    let ImpactMigration { namespace, losses, breaks, breaks_until_restart, undecided, fix } = migration;
    if !losses.is_empty() {
        writeln!(out, "\n{BOLD}Without sidecars:{BOLD:#}")?;
    }
    for MigrationLoss { says, kept_by_waypoint, .. } in losses {
        let way = if *kept_by_waypoint { "The waypoint below keeps it." } else { "The commands do not keep it." };
        write_wrapped(&format!("{says} {way}"), "  - ", columns, None, out)?;
    }
    let results = [
        (breaks, "would still break"),
        (breaks_until_restart, "would fail until the restarts end"),
        (undecided, "cannot be predicted"),
    ];
    let results = results.into_iter().filter(|(number, _)| **number > 0);
    let results: Vec<String> = results.map(|(number, what)| format!("{} {what}", count(*number, "call"))).collect();
    let result = if results.is_empty() { String::new() } else { format!(" With them, {}.", results.join(", and ")) };
    if fix.commands.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    let heading = format!("These commands move namespace {namespace}, in this order.{result}");
    write_wrapped(&heading, "", columns, Some(BOLD), out)?;
    writeln!(out)?;
    write_commands(&fix.lowers_protection, &fix.warnings, &fix.commands, columns, out)
}

/// Writes commands, and above them what to know before running them.
pub(super) fn write_commands(
    lowers_protection: &[String],
    warnings: &[String],
    commands: &[String],
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    warnings.iter().try_for_each(|warning| write_wrapped(warning, "Warning: ", columns, None, out))?;
    lowers_protection.iter().try_for_each(|sentence| writeln!(out, "# Lowers protection: {sentence}"))?;
    commands.iter().try_for_each(|command| writeln!(out, "{command}"))
}

/// Writes the notes, and then the gaps.
pub(super) fn write_coverage(coverage: &Coverage, columns: usize, out: &mut String) -> fmt::Result {
    writeln!(out, "\n{BOLD}Not known:{BOLD:#}")?;
    coverage.notes().try_for_each(|note| write_wrapped(&note.says, "  - ", columns, None, out))?;
    list_gaps(&coverage.gaps()).iter().try_for_each(|line| writeln!(out, "  {line}"))
}

pub(super) fn describe_verdict(ImpactVerdict { class, reason, cause, security: _ }: &ImpactVerdict) -> String {
    let reason = match reason {
        Some(_) => format!(" {}", describe_reason(reason.as_ref(), cause.as_ref(), [], None)),
        None => String::new(),
    };
    format!("{}{reason}", paint(class, class_style(class)))
}

pub(super) fn effect_style(effect: &str) -> Style {
    match effect {
        "breaks" => AnsiColor::Red.on_default().bold(),
        DIVERTS => AnsiColor::Yellow.on_default().bold(),
        "decrypts" | "unknown" => AnsiColor::Yellow.on_default(),
        "mends" | "encrypts" => AnsiColor::Green.on_default(),
        _ => Style::new(),
    }
}

fn format_minute(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M").to_string()
}
