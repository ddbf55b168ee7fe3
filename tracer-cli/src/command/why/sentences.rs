//! The sentences about an answer and its problems that both the text and the page show.

use super::repair::needs_commands;
use super::table::is_merely_silent;
use crate::command::text::{count, describe_end};
use crate::names::list_choices;
use jiff::Timestamp;
use tracer_api::{FixLimits, Problem, ProblemState, PublicCode, WhyAnswer};
use tracer_engine::record::Traffic;
use tracer_istio::verdict::Cause;
use tracer_why::answer::ConcludedAnswer;
use tracer_why::phrases::{format_time, is_same_day};
use tracer_why::reports::{describe_strays, may_be_other_requests};

/// The number of different responses that are shown for each problem.
const MAX_RESPONSES: usize = 4;
/// The number of nodes that are named.
const MAX_NODES: usize = 4;

/// Describes the time and the nodes that the records reach.
pub(crate) fn describe_reach(concluded: &ConcludedAnswer) -> String {
    let WhyAnswer { since, until, nodes, .. } = &concluded.answer;
    let describe_range = |since: Timestamp, until: Timestamp| {
        let end = until.strftime(if is_same_day(since, until) { "%T" } else { "%F %T" });
        format!("{} to {end} UTC", since.strftime("%F %T"))
    };
    let range = match concluded.reach {
        Some(reach) => describe_range(reach.since, reach.until),
        None => format!("the records do not cover {}", describe_range(*since, *until)),
    };
    let nodes = match nodes.len() {
        0 => String::new(),
        1..=MAX_NODES => format!(", reported by {}", nodes.join(", ")),
        many => format!(", reported by {many} nodes"),
    };
    let end = if concluded.ends_with_recording { ", the end of the recording" } else { "" };
    format!("{range}{end}{nodes}")
}

pub(crate) fn suggest_names(WhyAnswer { similar_names, .. }: &WhyAnswer) -> Option<String> {
    (!similar_names.is_empty()).then(|| format!("Did you mean {}?", similar_names.join(" or ")))
}

/// Describes the problems of other traffic than that of applications.
pub(crate) fn describe_hidden(WhyAnswer { hidden, hidden_requests, .. }: &WhyAnswer) -> Option<String> {
    let hidden = [
        (*hidden > 0).then(|| format!("{} with problems", count(*hidden, "flow"))),
        (*hidden_requests > 0).then(|| count(*hidden_requests, "failed request")),
    ];
    let hidden = hidden.into_iter().flatten().collect::<Vec<_>>().join(" and ");
    (!hidden.is_empty()).then(|| {
        format!("not shown: {hidden} (from health checks, scrapes and the control plane; show them with --all)")
    })
}

/// Describes what no daemon can see, if the reader may conclude that nothing fails.
pub(crate) fn describe_unseen(answer: &WhyAnswer) -> Option<String> {
    let unseen: Vec<&str> = answer.unseen.iter().map(|limitation| &*limitation.says).collect();
    let is_needed = (answer.application_flows > 0 || answer.gaps.is_empty()) && is_reassuring(answer);
    is_needed.then(|| format!("not visible: {}", unseen.join("; ")))
}

/// Describes the failures of stray clients and of deleted namespaces.
pub(crate) fn describe_uncounted(answer: &WhyAnswer) -> impl Iterator<Item = String> {
    let deleted: Vec<String> = answer.deleted_namespaces.iter().map(ToString::to_string).collect();
    let deleted = (!deleted.is_empty()).then(|| {
        format!("not counted: failures in deleted namespaces ({}); show them with --all", list_choices(&deleted))
    });
    describe_strays(&answer.stray).into_iter().chain(deleted)
}

/// Returns whether the reader may conclude that nothing fails now.
pub(super) fn is_reassuring(answer: &WhyAnswer) -> bool {
    answer.problems().all(|problem| problem.state != ProblemState::Failing)
}

/// Returns the problem's class, or else `proxy` or `predicted`.
pub(crate) fn name_kind(problem: &Problem) -> &str {
    match problem {
        _ if problem.is_proxy_fault() => "proxy",
        _ if problem.is_only_predicted() => "predicted",
        _ => &problem.class,
    }
}

/// Describes how many calls failed, where and when, and names the witnesses. `to` is the destination.
pub(crate) fn describe_calls(answer: &WhyAnswer, problem: &Problem, to: &str) -> String {
    let Problem { class, ended_at, traffic, first, last, responses, .. } = problem;
    let more = if responses.len() > MAX_RESPONSES { " and others" } else { "" };
    let responses = responses[..responses.len().min(MAX_RESPONSES)].join(", ");
    let responses = if responses.is_empty() { responses } else { format!(" ({responses}{more})") };
    let amount = match problem.count {
        1 if problem.is_hidden_by_retries() => "1 try".to_owned(),
        tries if problem.is_hidden_by_retries() => format!("{tries} tries"),
        amount => count(amount, if problem.counts_requests() { "request" } else { "flow" }),
    };
    let amount = if problem.sampled { format!("at least {amount}") } else { amount };
    let traffic = if traffic == Traffic::App.code() { String::new() } else { format!(", {traffic} traffic") };
    let [first, last] = [first, last].map(|time| format_time(answer, *time));
    let time = if first == last { first } else { format!("{first} to {last}") };
    let end = describe_end(class, ended_at.as_ref());
    let witnesses: Vec<_> = problem.witnesses.iter().map(|witness| witness.name()).collect();
    let witnesses = witnesses.join(" and ");
    match problem {
        _ if problem.is_proxy_fault() => format!("{}, by {witnesses}", list_choices(&problem.from)),
        _ if problem.is_only_predicted() => format!("calls to {to}{end}, by {witnesses}"),
        _ => format!("{amount} to {to}{responses}{traffic}{end}, {time}, by {witnesses}"),
    }
}

pub(crate) fn describe_state(answer: &WhyAnswer, problem: &Problem) -> Option<String> {
    let proof = if problem.only_connections_checked { "new connections get through" } else { "the same calls work" };
    Some(match (problem.state, problem.works_since.map(|time| format_time(answer, time))) {
        (ProblemState::Fixed, Some(time)) => format!("A change has fixed this: {proof} since {time}."),
        (_, Some(time)) if may_be_other_requests(problem) => format!(
            "This has stopped, and requests succeed since {time}. No record shows whether they have the same path \
                 and headers."
        ),
        (_, Some(time)) => format!("This has stopped: {proof} since {time}."),
        _ if problem.only_open_connections && problem.cause.as_deref() != Some(Cause::ConnectionTooOld.code()) => {
            "New connections work, but a change does not reach the connections \
                                                   that were already open. Restart the client."
                .to_owned()
        }
        _ if problem.is_only_predicted() => "No such call was seen to fail, but the next one would.".to_owned(),
        _ if problem.idle => "No call has failed lately, but the same call would fail again.".to_owned(),
        _ if !is_merely_silent(problem) => return None,
        _ if problem.others_work_since.is_some() => {
            "No call has failed since. The gateway has accepted other calls, but no record shows whether they were \
                 the same requests."
                .to_owned()
        }
        _ => "No call has failed since, but none was seen to work. The client may have given up, or be waiting."
            .to_owned(),
    })
}

/// Returns a sentence if the client may have seen fewer failures than the server.
pub(crate) fn describe_retries(problem: &Problem) -> Option<String> {
    let doubt = |part: &str| {
        let effect = "If the client's proxy retries or mirrors, the client saw fewer errors.";
        format!("Only the server's node reported {part}. {effect}")
    };
    Some(match (problem.hidden_by_retries, problem.retried) {
        (Some(true), _) => {
            "The client saw none of these errors: its proxy retried the requests, or had only mirrored them. \
                            Retries add load and delay, and a request fails if all its tries do."
                .to_owned()
        }
        (None, _) => doubt("this"),
        (Some(false), 0) => return problem.may_count_tries.then(|| doubt("some of these")),
        (Some(false), retried) => {
            let also = format!("The client's proxy also retried after {}.", count(retried, "further error"));
            if problem.may_count_tries { format!("{} {also}", doubt("some of these")) } else { also }
        }
    })
}

/// Returns whether the limits of the problem's fix still matter.
pub(crate) fn needs_caveats(problem: &Problem) -> bool {
    !problem.is_over() || needs_commands(problem)
}

/// Returns each gap and each caveat of the problem's fix, with its line. A gap comes again as a caveat.
pub(crate) fn list_caveats(problem: &Problem) -> impl Iterator<Item = (&String, String)> {
    let FixLimits { caveats, gaps, changed_facts } = &problem.limits;
    // The state of such a problem already says that the facts have changed.
    let is_stated = problem.is_over() || problem.only_open_connections;
    let notes = caveats.iter().filter(move |caveat| !is_stated || changed_facts.as_ref() != Some(caveat));
    let gaps = gaps.iter().flatten().map(|gap| (&gap.says, gap.to_string()));
    gaps.chain(notes.map(|note| (note, format!("Note: {note}"))))
}
