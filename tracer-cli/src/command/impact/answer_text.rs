//! Answers of `impact` as text for a terminal.

use super::doubts::{MESH_CONFIG, qualify_summary};
use super::groups::MAX_CALLERS;
use crate::command::batch::id_prefix;
use crate::command::text::{BOLD, DIM, class_style, count, describe_reason, paint, write_wrapped};
use anstyle::{AnsiColor, Style};
use jiff::Timestamp;
use std::cmp::Reverse;
use std::fmt::{self, Write};
use tracer_api::{
    CallImpact, ImpactAnswer, ImpactBasis, ImpactCaller, ImpactFixes, ImpactGroup, ImpactVerdict, Limitation,
    ObjectImpact, StrictAnswer, StrictScope,
};

/// The largest width of text, even in a wider terminal. Longer lines are hard to read.
const MAX_WIDTH: usize = 120;
/// The smallest width of text. If the terminal is narrower, it wraps the lines itself.
const MIN_WIDTH: usize = 40;
/// The largest number of causes that the text shows. JSON has all of them.
const MAX_CAUSES: usize = 20;
/// The largest number of clients that the text shows for each cause. JSON has more of them.
const MAX_CLIENTS: usize = 6;

/// The heading of each effect. The text lists the effects in this order.
const HEADINGS: [(&str, &str); 6] = [
    ("breaks", "would be REJECTED"),
    ("decrypts", "would lose mutual TLS"),
    ("unknown", "cannot be predicted"),
    ("mends", "would work again"),
    ("encrypts", "would get mutual TLS"),
    ("reroutes", "would take another route, or be rejected for another reason"),
];

pub(super) fn full_text(answer: &ImpactAnswer, columns: usize) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = write_answer(answer, columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut out);
    out
}

pub(super) fn strict_text(answer: &StrictAnswer, columns: usize) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = write_strict(answer, columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut out);
    out
}

/// Returns the line of one call: its id, the effect, and the verdicts before and after.
pub(super) fn call_line(CallImpact { id, before, after, effect, ignored: _ }: &CallImpact) -> String {
    let effect = paint(&format!("{effect:<8}"), effect_style(effect));
    format!("{}{effect}  {} -> {}\n", id_prefix(id), describe_verdict(before), describe_verdict(after))
}

fn write_answer(answer: &ImpactAnswer, columns: usize, out: &mut String) -> fmt::Result {
    let ImpactAnswer { summary, change, basis, effects, groups, fixes, unknown, .. } = answer;
    for ObjectImpact { object, action } in change {
        writeln!(out, "{object} {action}")?;
    }
    write_wrapped(summary, "", columns, Some(BOLD), out)?;
    write_basis(basis, columns, out)?;
    let mut number = 0;
    for (effect, heading) in HEADINGS {
        let of_effect: Vec<&ImpactGroup> = groups.iter().filter(|group| group.effect == effect).collect();
        if of_effect.is_empty() {
            continue;
        }
        let connections = effects.get(effect).copied().unwrap_or_default();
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
    if let Some(fixes) = fixes {
        write_fixes(fixes, out)?;
    }
    write_limitations(unknown, columns, out)
}

fn write_basis(basis: &ImpactBasis, columns: usize, out: &mut String) -> fmt::Result {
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
fn group_by_cause<'a>(groups: &[&'a ImpactGroup]) -> Vec<Vec<&'a ImpactGroup>> {
    let mut causes: Vec<(String, Vec<&ImpactGroup>)> = Vec::new();
    for group in groups {
        let title = describe_effect(group);
        match causes.iter_mut().find(|(known, groups)| *known == title && groups[0].why == group.why) {
            Some((_, known)) => known.push(group),
            None => causes.push((title, vec![group])),
        }
    }
    causes.into_iter().map(|(_, groups)| groups).collect()
}

fn describe_effect(ImpactGroup { effect, before, after, .. }: &ImpactGroup) -> String {
    match (&**effect, &after.reason) {
        ("breaks", Some(_)) => describe_reason(after.reason.as_ref(), after.cause.as_ref(), [], None),
        // The connection breaks, but its verdict has no reason. This happens if the change removes the destination's
        // address: how the connection fails then depends only on the network.
        ("breaks", None) => "no pod or Service has this address any more".to_owned(),
        _ => format!("{} -> {}", describe_verdict(before), describe_verdict(after)),
    }
}

fn write_cause(number: usize, groups: &[&ImpactGroup], columns: usize, out: &mut String) -> fmt::Result {
    let ImpactGroup { effect, why, explanation, remedy, .. } = groups[0];
    write_wrapped(&describe_effect(groups[0]), &format!("{number}. "), columns, Some(BOLD), out)?;
    if let Some(why) = why {
        write_wrapped(why, "   ", columns, None, out)?;
    }
    if matches!(&**effect, "breaks" | "decrypts") {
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

/// Writes the commands that keep the connections working.
fn write_fixes(ImpactFixes { breaks, fix }: &ImpactFixes, out: &mut String) -> fmt::Result {
    let result = match breaks {
        0 => "the change breaks no connection that was seen".to_owned(),
        left => format!("the change still breaks {}", count(*left, "connection")),
    };
    writeln!(out, "\n{BOLD}If you also apply these objects, {result}:{BOLD:#}\n")?;
    for sentence in &fix.lowers_protection {
        writeln!(out, "# Lowers protection: {sentence}")?;
    }
    fix.commands.iter().try_for_each(|command| writeln!(out, "{command}"))
}

fn write_strict(answer: &StrictAnswer, columns: usize, out: &mut String) -> fmt::Result {
    let StrictAnswer { version: _, basis, mesh, namespaces, unknown } = answer;
    let has_doubts = unknown.iter().any(|limitation| limitation.code == MESH_CONFIG);
    let summary = match &*mesh.strict {
        "already" => "the mesh is STRICT",
        "yes" => "the whole mesh can be STRICT today",
        "with-exceptions" => "the whole mesh can be STRICT today, with exceptions",
        "unknown" if has_doubts && mesh.connections > 0 => {
            "the mesh configuration is not fully known, so nothing can be predicted"
        }
        "unknown" if mesh.connections == 0 => "no connection was seen, so nothing can be predicted",
        "unknown" => "no connection can be simulated, so nothing can be predicted",
        _ => "the whole mesh cannot be STRICT today",
    };
    let summary = if has_doubts && mesh.strict != "unknown" { qualify_summary(summary) } else { summary.to_owned() };
    write_wrapped(&summary, "", columns, Some(BOLD), out)?;
    write_basis(basis, columns, out)?;
    let name = |scope: &StrictScope| scope.namespace.as_ref().map_or("whole mesh".to_owned(), ToString::to_string);
    let scopes = || namespaces.iter().chain([mesh]);
    let width = scopes().map(|scope| name(scope).chars().count()).max().unwrap_or_default().max("NAMESPACE".len());
    writeln!(out, "\n{:width$}  {:15}  {:>11}  BLOCKED BY", "NAMESPACE", "STRICT TODAY?", "CONNECTIONS")?;
    for scope in scopes() {
        let blockers: u64 = scope.blockers.iter().map(|blocker| blocker.connections).sum();
        let mut blockers = if blockers == 0 { "-".to_owned() } else { count(blockers, "connection") };
        if scope.undecided > 0 {
            write!(blockers, "; not predictable: {}", scope.undecided)?;
        }
        writeln!(out, "{:width$}  {:15}  {:>11}  {blockers}", name(scope), scope.strict, scope.connections)?;
    }
    write_blockers(&mesh.blockers, columns, out)?;
    // Show the proposed policies for the whole mesh. If there are none, show the proposals for single namespaces.
    let policies: Vec<&StrictScope> = if mesh.commands.is_empty() { namespaces.iter().collect() } else { vec![mesh] };
    let commands: Vec<&String> = policies.iter().flat_map(|scope| &scope.commands).collect();
    if !commands.is_empty() {
        let heading = if policies.iter().any(|scope| scope.undecided > 0) {
            "These policies may break the connections that are not predictable. Check those first, then apply in this order:"
        } else if has_doubts {
            "These policies break nothing that was seen, but only with the assumed mesh configuration. Check it, then apply in this order:"
        } else {
            "These policies break nothing that was seen. Apply them in this order:"
        };
        writeln!(out, "\n{BOLD}{heading}{BOLD:#}\n")?;
        commands.iter().try_for_each(|command| writeln!(out, "{command}"))?;
    }
    write_limitations(unknown, columns, out)
}

/// Writes the clients that STRICT would reject, and how to repair their calls without an exception from STRICT.
fn write_blockers(blockers: &[ImpactGroup], columns: usize, out: &mut String) -> fmt::Result {
    if blockers.is_empty() {
        return Ok(());
    }
    writeln!(out, "\n{BOLD}Without an exception, these clients would be rejected:{BOLD:#}")?;
    let blockers: Vec<&ImpactGroup> = blockers.iter().collect();
    let causes = group_by_cause(&blockers);
    for (position, groups) in causes.iter().enumerate().take(MAX_CAUSES) {
        write_cause(position + 1, groups, columns, out)?;
    }
    if causes.len() > MAX_CAUSES {
        writeln!(out, "{} more: -o json has them all", count((causes.len() - MAX_CAUSES) as u64, "cause"))?;
    }
    Ok(())
}

fn write_limitations(limitations: &[Limitation], columns: usize, out: &mut String) -> fmt::Result {
    writeln!(out, "\n{BOLD}Not known:{BOLD:#}")?;
    limitations.iter().try_for_each(|limitation| write_wrapped(&limitation.says, "  - ", columns, None, out))
}

fn describe_verdict(ImpactVerdict { class, reason, cause, security: _ }: &ImpactVerdict) -> String {
    let reason = match reason {
        Some(_) => format!(" {}", describe_reason(reason.as_ref(), cause.as_ref(), [], None)),
        None => String::new(),
    };
    format!("{}{reason}", paint(class, class_style(class)))
}

fn effect_style(effect: &str) -> Style {
    match effect {
        "breaks" => AnsiColor::Red.on_default().bold(),
        "decrypts" | "unknown" => AnsiColor::Yellow.on_default(),
        "mends" | "encrypts" => AnsiColor::Green.on_default(),
        _ => Style::new(),
    }
}

fn format_minute(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M").to_string()
}
