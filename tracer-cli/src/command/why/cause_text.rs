//! The lines about a cause: the changes before it, and the tree of the hops that lead to it.

use crate::command::text::{BOLD, DIM, elide_end, format_age, join_endpoints, paint, write_wrapped};
use jiff::Timestamp;
use std::fmt::{self, Write};
use tracer_api::{HopLink, PathChange, PathHop, RootCause, WhyAnswer};
use tracer_why::phrases::format_time;

/// The number of changes and of hops that are shown without `--details`.
const MAX_CHANGES: usize = 2;
const MAX_HOPS: usize = 8;

/// Returns the cause that the problem with this number has, or leads to.
pub(crate) fn find_cause(answer: &WhyAnswer, number: usize) -> Option<&RootCause> {
    let own = answer.causes.iter().find(|cause| cause.problems.contains(&number));
    own.or_else(|| answer.causes.iter().find(|cause| cause.path.iter().any(|hop| hop.problem == Some(number))))
}

pub(super) fn write_changes(
    answer: &WhyAnswer,
    cause: &RootCause,
    (columns, is_whole): (usize, bool),
    out: &mut String,
) -> fmt::Result {
    let mut changes = cause.changes.iter().take(if is_whole { usize::MAX } else { MAX_CHANGES });
    changes
        .try_for_each(|change| write_wrapped(&describe_change(answer, change, cause.began), "   ", columns, None, out))
}

pub(crate) fn describe_change(
    answer: &WhyAnswer,
    PathChange { object, action, time, manager, .. }: &PathChange,
    began: Option<Timestamp>,
) -> String {
    let by = manager.as_ref().map_or_default(|manager| format!(" by {manager}"));
    let lead = match began.map(|began| u64::try_from(began.duration_since(*time).as_secs())) {
        None => String::new(),
        Some(Ok(seconds @ 1..)) => format!(", {} before the failures began", format_age(seconds)),
        Some(_) => ", just as the failures began".to_owned(),
    };
    format!("{object} was {action}{by} at {}{lead}.", format_time(answer, *time))
}

pub(crate) fn introduce_tree(cause: &RootCause) -> &'static str {
    let is_inferred = cause.path.iter().any(|hop| hop.link.is_some_and(|link| link != HopLink::Proxy));
    if is_inferred {
        "Failing calls on the path; their links are inferred from times and rates:"
    } else {
        "On the path:"
    }
}

/// Returns whether the hop is where the failures of the tree begin.
pub(crate) fn is_cause(cause: &RootCause, hop: &PathHop) -> bool {
    hop.problem.is_some_and(|own| cause.problems.contains(&own)) && !is_aside(hop)
}

/// Returns whether the hop fails too, but is not taken for a cause of its parent.
pub(crate) fn is_aside(hop: &PathHop) -> bool {
    hop.link.is_some_and(|link| !link.is_causal())
}

/// Draws one line for each hop, with its own count.
pub(super) fn write_tree(cause: &RootCause, (columns, is_whole): (usize, bool), out: &mut String) -> fmt::Result {
    if cause.path.is_empty() {
        return Ok(());
    }
    write_wrapped(introduce_tree(cause), "   ", columns, None, out)?;
    let shown = if is_whole { &cause.path[..] } else { &cause.path[..cause.path.len().min(MAX_HOPS)] };
    for hop in shown {
        let line = describe_hop(hop, columns);
        writeln!(
            out,
            "{}",
            paint(
                &line,
                if is_cause(cause, hop) {
                    BOLD
                } else if is_aside(hop) {
                    DIM
                } else {
                    anstyle::Style::new()
                }
            )
        )?;
    }
    match cause.path.len() - shown.len() {
        0 => Ok(()),
        more => writeln!(out, "   {DIM}and {more} more with --details{DIM:#}"),
    }
}

fn describe_hop(
    PathHop { depth, from, to, count, verdict, problem, link, remark }: &PathHop,
    columns: usize,
) -> String {
    let count = if *link == Some(HopLink::Proxy) { String::new() } else { count.to_string() };
    let branch =
        if *depth == 0 { String::new() } else { format!("{}`- ", "   ".repeat((depth - 1).min(columns / 12))) };
    let start = format!("   {count:>5}  {branch}");
    let notes = [problem.map(|number| format!("problem {number}")), Some(remark.clone()).filter(|own| !own.is_empty())];
    let end = format!("  {verdict} ({})", notes.into_iter().flatten().collect::<Vec<_>>().join(", "));
    let room = columns.saturating_sub(start.len());
    let names = join_endpoints(from, to, room.saturating_sub(end.chars().count()).max(room / 3));
    format!("{start}{}", elide_end(&format!("{names}{end}"), room))
}
