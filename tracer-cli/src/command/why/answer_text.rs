//! Answers of `why` as text for a terminal.

use crate::command::text::{
    BOLD, DIM, class_style, count, describe_end, describe_reason, join_endpoints, paint, write_fix, write_wrapped,
};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap};
use std::fmt::{self, Write};
use tracer_api::{Example, Fix, Limitation, Problem, WhyAnswer};

/// The largest width of text, even in a wider terminal. Longer lines are hard to read.
const MAX_WIDTH: usize = 120;
/// The smallest width of text. In a narrower terminal, the lines overflow and the terminal wraps them.
const MIN_WIDTH: usize = 40;
/// The number of examples that are shown for each problem.
const MAX_EXAMPLES: usize = 4;
/// The number of different responses that are shown for each problem.
const MAX_RESPONSES: usize = 4;
/// The number of problems that are shown. The output of `-o json` has all problems.
const MAX_PROBLEMS: usize = 20;

/// Maps each shell command that was already printed to the number of the problem under which it was printed.
type PrintedCommands<'w> = HashMap<&'w str, usize>;

pub(super) fn full_text(answer: &WhyAnswer, columns: usize) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = write_answer(answer, columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut out);
    out
}

fn write_answer(answer: &WhyAnswer, columns: usize, out: &mut String) -> fmt::Result {
    let WhyAnswer { subject, since, until, nodes, hidden, hidden_requests, troubles: problems, unknown, .. } = answer;
    let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    let seen_by = if nodes.is_empty() { String::new() } else { format!(", reported by {}", nodes.join(", ")) };
    // If the time range spans several days, a time without its date would be ambiguous.
    let format: fn(Timestamp) -> String =
        if since.strftime("%F").to_string() == until.strftime("%F").to_string() { format_time } else { format_date };
    write_wrapped(&format!("{subject}: {}", summarize(answer, format)), "", columns, Some(BOLD), out)?;
    let describe_range = |since, until| format!("{} to {} UTC", format_date(since), format(until));
    // The absence of problems holds only for the time that the records cover.
    let range = match answer.covered_since.zip(answer.covered_until) {
        _ if !problems.is_empty() => describe_range(*since, *until),
        Some((since, until)) => describe_range(since, until),
        None => format!("the records do not cover {}", describe_range(*since, *until)),
    };
    write_wrapped(&format!("{range}{seen_by}"), "", columns, Some(DIM), out)?;
    let hidden = [
        (*hidden > 0).then(|| format!("{} with problems", count(*hidden, "flow"))),
        (*hidden_requests > 0).then(|| count(*hidden_requests, "failed request")),
    ];
    let hidden = hidden.into_iter().flatten().collect::<Vec<_>>().join(" and ");
    if !hidden.is_empty() {
        let text =
            format!("not shown: {hidden} (from health checks, scrapes and the control plane; show them with --all)");
        write_wrapped(&text, "", columns, Some(DIM), out)?;
    }
    if problems.is_empty() {
        let unseen: Vec<&str> = answer.unseen.iter().map(|limitation| &*limitation.says).collect();
        write_wrapped(&format!("not visible: {}", unseen.join("; ")), "", columns, Some(DIM), out)?;
    }
    let shared_caveats = shared_caveats(problems);
    let mut printed = PrintedCommands::new();
    for (number, problem) in (1..).zip(problems.iter().take(MAX_PROBLEMS)) {
        writeln!(out)?;
        write_problem(number, problem, &shared_caveats, format, columns, out)?;
        write_new_commands(number, &problem.fix, &mut printed, columns, out)?;
    }
    if problems.len() > MAX_PROBLEMS {
        writeln!(out, "\n{} not shown (-o json shows all)", count((problems.len() - MAX_PROBLEMS) as u64, "cause"))?;
    }
    for caveat in &shared_caveats {
        write_wrapped(&format!("Note for several causes: {caveat}"), "", columns, None, out)?;
    }
    let unknown = unknown
        .iter()
        .map(|Limitation { code: _, says }| says.clone())
        .chain(missing_patches(&problems[..problems.len().min(MAX_PROBLEMS)]));
    for (index, text) in unknown.enumerate() {
        if index == 0 {
            writeln!(out, "\n{BOLD}This answer may be incomplete:{BOLD:#}")?;
        }
        write_wrapped(&text, "  - ", columns, None, out)?;
    }
    Ok(())
}

/// Returns the first line of the answer, such as `62 requests failed, and 2 of 9 flows rejected`.
fn summarize(answer: &WhyAnswer, format: fn(Timestamp) -> String) -> String {
    let WhyAnswer { flows, application_flows, failed_requests, troubles, .. } = answer;
    if troubles.is_empty() {
        return summarize_absence(answer, format);
    }
    let has_other_traffic = troubles.iter().any(|problem| problem.traffic != "app");
    let flows = count(if has_other_traffic { *flows } else { *application_flows }, "flow");
    let sum = |is_counted: &dyn Fn(&str) -> bool| {
        let problems = troubles.iter().filter(|problem| !problem.counts_requests() && is_counted(&problem.class));
        problems.map(|problem| problem.count).fold(0, u64::saturating_add)
    };
    let (rejected, undetermined) = (sum(&|class| class == "rejected"), sum(&|class| class == "undetermined"));
    let with_symptom = sum(&|class| !matches!(class, "rejected" | "undetermined"));
    let symptoms = if with_symptom > 0 { format!(", {with_symptom} with a symptom") } else { String::new() };
    let requests = format!("{} failed", count(*failed_requests, "request"));
    let has_requests = *failed_requests > 0;
    let summary = match (rejected, undetermined) {
        (0, 0) if with_symptom == 0 => return requests,
        (0, 0) if has_requests => format!("{with_symptom} of {flows} with a symptom"),
        (0, 0) => format!("none of {flows} rejected{symptoms}"),
        (_, 0) => format!("{rejected} of {flows} rejected{symptoms}"),
        (0, _) if has_requests => format!("{undetermined} of {flows} undetermined{symptoms}"),
        (0, _) => format!("{undetermined} of {flows} undetermined, none rejected{symptoms}"),
        _ => format!("{rejected} of {flows} rejected, {undetermined} undetermined{symptoms}"),
    };
    if has_requests { format!("{requests}, and {summary}") } else { summary }
}

/// Returns the first line of an answer without problems.
fn summarize_absence(answer: &WhyAnswer, format: fn(Timestamp) -> String) -> String {
    match (answer.flows, answer.application_flows) {
        (0, _) => "no flows were seen".to_owned(),
        (_, 0) => "no application flows were seen".to_owned(),
        (_, flows) => {
            let begin = answer.covered_since.filter(|begin| *begin > answer.since);
            let begin = begin.map(|begin| format!(" since {}", format(begin))).unwrap_or_default();
            // Every recording has the limitation `status`.
            let has_gaps = answer.unknown.iter().any(|limitation| limitation.code != "status");
            let doubt = if has_gaps { ", but this answer may be incomplete" } else { "" };
            format!("no problems in {}{begin}{doubt}", count(flows, "application flow"))
        }
    }
}

/// Returns one line for each reason why a patch is missing, such as `no patch for cause 1, 3: ...`.
fn missing_patches(problems: &[Problem]) -> Vec<String> {
    let mut reasons: Vec<(&str, Vec<String>)> = Vec::new();
    for (number, problem) in (1..).zip(problems) {
        let Some(why) = problem.patch_unknown.as_deref() else { continue };
        match reasons.iter_mut().find(|(reason, _)| *reason == why) {
            Some((_, numbers)) => numbers.push(i32::to_string(&number)),
            None => reasons.push((why, vec![i32::to_string(&number)])),
        }
    }
    let list = |numbers: &[String]| {
        let is_all = numbers.len() == problems.len();
        if is_all { String::new() } else { format!(" for cause {}", numbers.join(", ")) }
    };
    reasons.into_iter().map(|(why, numbers)| format!("no patch{}: {why}", list(&numbers))).collect()
}

/// Returns the caveats that several problems share. Each such caveat is shown once, below the list of problems.
fn shared_caveats(problems: &[Problem]) -> BTreeSet<&str> {
    let mut seen = BTreeSet::new();
    let caveats = problems.iter().take(MAX_PROBLEMS).flat_map(|problem| problem.caveats.iter().map(String::as_str));
    caveats.filter(|caveat| !seen.insert(*caveat)).collect()
}

fn write_problem(
    number: usize,
    problem: &Problem,
    shared_caveats: &BTreeSet<&str>,
    format: fn(Timestamp) -> String,
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    let Problem { class, reason, cause, candidates, ended_at, symptom, connecting, .. } = problem;
    let Problem { traffic, to, count: flows, first, last, .. } = problem;
    let reason = if *connecting {
        "no answer to its SYN yet".to_owned()
    } else {
        let candidates = candidates.iter().map(|candidate| &candidate.reason);
        describe_reason(reason.as_ref(), cause.as_ref(), candidates, symptom.as_ref())
    };
    let heading = paint(&class.to_uppercase(), class_style(class));
    let responses = problem.responses.iter().take(MAX_RESPONSES).map(String::as_str).collect::<Vec<_>>().join(", ");
    let more = if problem.responses.len() > MAX_RESPONSES { " and others" } else { "" };
    let responses = if responses.is_empty() { responses } else { format!(" ({responses}{more})") };
    let amount = count(*flows, if problem.counts_requests() { "request" } else { "flow" });
    let traffic = if traffic == "app" { String::new() } else { format!(", {traffic} traffic") };
    let heading_width = class.chars().count() + reason.chars().count() + 6;
    if heading_width <= columns {
        writeln!(out, "{number}. {heading}  {reason}")?;
    } else {
        writeln!(out, "{number}. {heading}")?;
        write_wrapped(&reason, "   ", columns, None, out)?;
    }
    let time = if first == last { format(*first) } else { format!("{} to {}", format(*first), format(*last)) };
    let end = describe_end(class, ended_at.as_ref());
    write_wrapped(&format!("{amount} to {to}{responses}{traffic}{end}, {time}"), "   ", columns, None, out)?;
    for Example { from, to, pod, count, id, last: _ } in problem.examples.iter().take(MAX_EXAMPLES) {
        let to = pod.as_ref().map_or_else(|| to.clone(), |pod| format!("{to} at {pod}"));
        let prefix = format!("   {count:>5}  ");
        let endpoints = join_endpoints(from, &to, columns.saturating_sub(prefix.len()));
        let line = format!("{prefix}{endpoints}");
        let id = if line.chars().count() + 2 + id.chars().count() <= columns {
            format!("  {DIM}{id}{DIM:#}")
        } else {
            String::new()
        };
        writeln!(out, "{line}{id}")?;
    }
    if problem.examples.len() > MAX_EXAMPLES {
        writeln!(out, "          {DIM}and others (more with -o json){DIM:#}")?;
    }
    write_wrapped(&problem.explanation, "   ", columns, None, out)?;
    write_wrapped(&format!("To do: {}", problem.remedy), "   ", columns, Some(BOLD), out)?;
    for caveat in problem.caveats.iter().filter(|caveat| !shared_caveats.contains(caveat.as_str())) {
        write_wrapped(&format!("Note: {caveat}"), "   ", columns, None, out)?;
    }
    Ok(())
}

/// Writes the shell commands of a fix. If a command was already printed under an earlier problem, refers to that
/// problem by its number instead.
fn write_new_commands<'w>(
    number: usize,
    fix: &'w Fix,
    printed: &mut PrintedCommands<'w>,
    columns: usize,
    out: &mut String,
) -> fmt::Result {
    let earlier: BTreeSet<usize> = fix.commands.iter().filter_map(|command| printed.get(&**command).copied()).collect();
    let new: Vec<&String> = fix.commands.iter().filter(|command| !printed.contains_key(&***command)).collect();
    printed.extend(new.iter().map(|command| (&***command, number)));
    let earlier: Vec<String> = earlier.iter().map(ToString::to_string).collect();
    match (&new[..], &earlier[..]) {
        ([], []) => Ok(()),
        ([], earlier) => {
            let text = format!("The commands of cause {} also repair this.", earlier.join(", "));
            write_wrapped(&text, "   ", columns, None, out)
        }
        (new, []) => write_fix(fix.patched.as_ref(), &fix.lowers_protection, new, out),
        (new, earlier) => {
            let text = format!("This also needs the commands of cause {}.", earlier.join(", "));
            write_wrapped(&text, "   ", columns, None, out)?;
            write_fix(fix.patched.as_ref(), &fix.lowers_protection, new, out)
        }
    }
}

fn format_time(time: Timestamp) -> String {
    time.strftime("%H:%M:%S").to_string()
}

fn format_date(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_every_line_that_is_not_a_command() {
        let time = "2026-11-23T10:00:00Z".parse().unwrap();
        let name = "shop/a-deployment-with-a-long-name-7d4b9c6f58-x7k2p";
        let example = Example {
            from: name.to_owned(),
            to: format!("{name}:8080"),
            pod: None,
            count: 3,
            id: "n1-1-1".to_owned(),
            last: time,
        };
        let problem = Problem {
            class: "rejected".into(),
            reason: Some("tls-without-mesh-certificate".into()),
            cause: Some("workload-policy-ignored-by-client".into()),
            candidates: Vec::new(),
            ended_at: Some("destination-proxy".into()),
            symptom: None,
            connecting: false,
            scope: "failure".into(),
            status: Some(503),
            grpc_status: None,
            response_flag: Some("UC".into()),
            written_by: None,
            responses: vec!["503 UC".to_owned()],
            id: "n1-1-1".to_owned(),
            traffic: "app".into(),
            to: "shop/web:8080".to_owned(),
            count: 3,
            first: time,
            last: time,
            examples: vec![example],
            explanation: "This explanation does not fit into one line of a narrow terminal.".to_owned(),
            remedy: "This remedy does not fit into one line of a narrow terminal.".to_owned(),
            fix: Fix::default(),
            patch_unknown: Some("the daemon no longer has this flow in its backlog of recent records".to_owned()),
            caveats: Vec::new(),
        };
        let answer = WhyAnswer {
            version: "v1".into(),
            subject: "shop/web".to_owned(),
            since: time,
            until: time,
            nodes: vec!["n1".into()],
            flows: 3,
            application_flows: 1,
            failed_requests: 3,
            hidden: 2,
            hidden_requests: 1,
            covered_since: None,
            covered_until: None,
            unseen: Vec::new(),
            troubles: vec![problem],
            unknown: Vec::new(),
        };
        for columns in [40, 80, 120] {
            let text = anstream::adapter::strip_str(&full_text(&answer, columns)).to_string();
            for line in text.lines() {
                assert!(line.chars().count() <= columns, "{columns}: {line}");
            }
            assert!(text.contains("workload-policy-ignored-by-client"), "{text}");
        }
    }
}
