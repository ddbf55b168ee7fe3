//! The table of problems in an answer.

use crate::command::text::{BOLD, DIM, class_style, elide_end, elide_endpoint, paint};
use anstyle::Style;
use jiff::Timestamp;
use std::fmt::{self, Write};
use tracer_api::{Problem, ProblemState};
use tracer_istio::verdict::Class;
use tracer_why::phrases::describe_verdict;
use tracer_why::reports::is_uncertain;

const HEADINGS: [&str; 7] = ["#", "STATE", "LAST", "COUNT", "FROM", "TO", "REASON"];
const STATE: usize = 1;
const LAST: usize = 2;
const COUNT: usize = 3;
const FROM: usize = 4;
const TO: usize = 5;
const REASON: usize = 6;
const MIN_CANDIDATES: usize = 24;
const GAP: &str = "  ";
/// The steps by which a table is made narrower until it fits: a column and its new width. 0 removes the column.
const CUTS: [(usize, usize); 10] = [
    (REASON, 48),
    (FROM, 24),
    (FROM, 16),
    (FROM, 0),
    (TO, 40),
    (REASON, 24),
    (LAST, 0),
    (COUNT, 0),
    (TO, 12),
    (REASON, 0),
];

/// Writes a row for each problem. The rows are numbered from 1.
pub(super) fn write_table(
    problems: &[&Problem],
    format: &dyn Fn(Timestamp) -> String,
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    let rows: Vec<_> = (1..).zip(problems).map(|(number, problem)| to_cells(number, problem, format)).collect();
    let widths = fit_widths(&rows, problems, columns);
    writeln!(out, "{}", paint(&join_cells(&HEADINGS.map(str::to_owned), widths, Style::new()), DIM))?;
    for (cells, problem) in rows.iter().zip(problems) {
        let style = match problem.state {
            ProblemState::Failing => class_style("rejected"),
            ProblemState::Ongoing => class_style("undetermined"),
            ProblemState::Stopped if is_merely_silent(problem) => BOLD,
            ProblemState::Stopped | ProblemState::Fixed => Style::new(),
        };
        writeln!(out, "{}", join_cells(cells, widths, style))?;
    }
    Ok(())
}

/// Returns whether the table marks the problem with `stopped?`.
pub(super) fn is_merely_silent(problem: &Problem) -> bool {
    problem.state == ProblemState::Stopped && !problem.is_over() && !is_uncertain(problem)
}

/// Returns the cells of a problem's row, in the order of `HEADINGS`.
pub(crate) fn to_cells(number: usize, problem: &Problem, format: &dyn Fn(Timestamp) -> String) -> [String; 7] {
    let state = match (problem.state, problem.works_since) {
        (ProblemState::Failing, _) if problem.is_only_predicted() => "predicted".to_owned(),
        (ProblemState::Failing, _) if problem.idle => "failing, idle".to_owned(),
        (ProblemState::Failing, _) if problem.is_hidden_by_retries() => "retried".to_owned(),
        (ProblemState::Failing, _) => "failing".to_owned(),
        (ProblemState::Ongoing, _) => "ongoing".to_owned(),
        (ProblemState::Fixed, Some(time)) => format!("fixed {}", format(time)),
        _ if is_merely_silent(problem) => "stopped?".to_owned(),
        _ => "stopped".to_owned(),
    };
    let from = match &problem.from[..] {
        [] => String::new(),
        [only] => only.clone(),
        [first, ..] => format!("{first}, ..."),
    };
    let verdict = match &problem.symptom {
        Some(symptom) => symptom.to_string(),
        None if problem.class == Class::Undetermined.code() && !problem.is_proxy_fault() => {
            format!("undetermined: {}", describe_verdict(problem))
        }
        None => describe_verdict(problem),
    };
    let count = if problem.is_proxy_fault() || problem.is_only_predicted() {
        "-".to_owned()
    } else {
        format!("{}{}", problem.count, if problem.sampled { "+" } else { "" })
    };
    [number.to_string(), state, format(problem.last), count, from, problem.to.clone(), verdict]
}

fn fit_widths(rows: &[[String; 7]], problems: &[&Problem], columns: usize) -> [usize; 7] {
    let mut widths = HEADINGS.map(str::len);
    for (column, width) in widths.iter_mut().enumerate() {
        *width = rows.iter().map(|cells| cells[column].chars().count()).fold(*width, usize::max);
    }
    let wanted = widths;
    // A list of candidates gets only the room that the other columns leave.
    let needed = rows.iter().zip(problems).map(|(cells, problem)| {
        let width = cells[REASON].chars().count();
        if problem.reason.is_none() && problem.candidates.len() > 1 { width.min(MIN_CANDIDATES) } else { width }
    });
    widths[REASON] = needed.fold(HEADINGS[REASON].len(), usize::max);
    let total = |widths: &[usize; 7]| {
        widths.iter().filter(|width| **width > 0).map(|width| width + GAP.len()).sum::<usize>() - GAP.len()
    };
    for (column, width) in CUTS {
        if total(&widths) > columns {
            widths[column] = widths[column].min(width);
        }
    }
    // A cut may have freed more room than was needed.
    for column in [TO, REASON, FROM] {
        if widths[column] > 0 {
            widths[column] = wanted[column].min(widths[column] + columns.saturating_sub(total(&widths)));
        }
    }
    widths
}

fn join_cells(cells: &[String; 7], widths: [usize; 7], state_style: Style) -> String {
    let shown = cells.iter().zip(widths).enumerate().filter(|(_, (_, width))| *width > 0);
    let shown = shown.map(|(column, (cell, width))| match column {
        STATE => paint(&format!("{cell:width$}"), state_style),
        COUNT => format!("{cell:>width$}"),
        FROM | TO => format!("{:width$}", elide_endpoint(cell, width)),
        _ => format!("{:width$}", elide_end(cell, width)),
    });
    shown.collect::<Vec<_>>().join(GAP).trim_end().to_owned()
}
