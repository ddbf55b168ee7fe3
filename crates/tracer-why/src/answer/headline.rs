//! The first line of an answer.

use super::ConcludedAnswer;
use crate::phrases::count;
use crate::reports::state::may_be_other_requests;
use jiff::Timestamp;
use tracer_api::{AllClear, Conclusion, Problem, PublicCode, WhyAnswer, Witness};
use tracer_engine::record::Traffic;
use tracer_istio::gap::GapKind;
use tracer_istio::verdict::Class;

/// Returns a text such as `62 requests failed, and 2 of 9 flows rejected`.
pub(super) fn summarize(concluded: &ConcludedAnswer, format: &dyn Fn(Timestamp) -> String) -> String {
    let answer @ WhyAnswer { troubles, earlier, .. } = &concluded.answer;
    let begin = concluded.reach.map(|reach| reach.since).filter(|begin| begin.as_second() > answer.since.as_second());
    let begin = begin.map_or_default(|begin| format!(" since {}", format(begin)));
    let flows = format!("{}{begin}", count_flows(answer, answer.application_flows, "application flow"));
    let is_unseen = |problem: &&Problem| problem.is_proxy_fault() || problem.is_only_predicted();
    let (unseen, troubles): (Vec<&Problem>, Vec<_>) = troubles.iter().partition(is_unseen);
    let summary = match concluded.conclusion() {
        Conclusion::Clear(clear) => reassure(clear, answer, &begin),
        _ if troubles.is_empty() && !unseen.is_empty() => {
            return format!("{}; no failure was seen", describe_unseen(&unseen));
        }
        _ if troubles.is_empty() => summarize_absence(answer, &flows),
        _ => count_problems(answer),
    };
    let tries = troubles.iter().filter(|problem| problem.is_hidden_by_retries()).map(|problem| problem.count);
    let errors = count(tries.fold(0, u64::saturating_add), "error");
    let further = troubles.iter().filter(|problem| problem.downstream && problem.first_hop_count == 0).count();
    let summary = match troubles.iter().filter(|problem| problem.is_hidden_by_retries()).count() {
        0 => summary,
        hidden if hidden + further == troubles.len() => format!("retries hid {errors} from the clients"),
        _ => format!("{summary}; retries hid {errors}"),
    };
    if !unseen.is_empty() {
        return format!("{summary}; {}", describe_unseen(&unseen));
    }
    let summary = match troubles.iter().find(|problem| problem.sampled) {
        Some(own) if own.witnesses.contains(&Witness::AccessLog) => format!("{summary}, and more may have failed"),
        Some(_) => format!("{summary}, and more failures were only counted"),
        None => summary,
    };
    let last = troubles.iter().map(|problem| problem.last).max().filter(|_| troubles.iter().all(|own| own.is_over()));
    match last {
        _ if !earlier.is_empty() => {
            format!("{summary}, but {} may remain", count(earlier.len() as u64, "earlier problem"))
        }
        Some(last) if troubles.iter().any(|problem| problem.only_connections_checked) => {
            format!("{summary}, the last at {}; new connections get through again", format(last))
        }
        Some(last) if troubles.iter().any(|own| may_be_other_requests(own)) => {
            format!("{summary}, the last at {}; later requests succeeded, but may have been other ones", format(last))
        }
        Some(last) => format!("{summary}, the last at {}; these calls work again", format(last)),
        None => summary,
    }
}

/// Describes the problems that no failure shows.
fn describe_unseen(problems: &[&Problem]) -> String {
    let faults = problems.iter().filter(|problem| problem.is_proxy_fault()).count() as u64;
    let routes = problems.len() as u64 - faults;
    let parts = [
        (routes > 0).then(|| format!("{} cannot work (predicted)", count(routes, "route"))),
        (faults > 0).then(|| format!("proxies report {}", count(faults, "fault"))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", and ")
}

fn count_flows(answer: &WhyAnswer, flows: u64, noun: &str) -> String {
    format!("{}{}", if answer.more_flows { "at least " } else { "" }, count(flows, noun))
}

fn count_problems(answer: &WhyAnswer) -> String {
    let WhyAnswer { flows, application_flows, failed_requests, troubles, .. } = answer;
    let has_other_traffic = troubles.iter().any(|problem| problem.traffic != Traffic::App.code());
    let flows = count_flows(answer, if has_other_traffic { *flows } else { *application_flows }, "flow");
    let sum = |is_counted: &dyn Fn(&str) -> bool| {
        let problems = troubles.iter().filter(|problem| !problem.counts_requests() && is_counted(&problem.class));
        problems.map(|problem| problem.first_hop_count).fold(0, u64::saturating_add)
    };
    let (rejected, undetermined) =
        (sum(&|class| class == Class::Rejected.code()), sum(&|class| class == Class::Undetermined.code()));
    let with_symptom = sum(&|class| !matches!(Class::from_code(class), Some(Class::Rejected | Class::Undetermined)));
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

fn reassure(_: AllClear, answer: &WhyAnswer, begin: &str) -> String {
    let judged = answer.application_flows.saturating_sub(answer.opaque_flows);
    let [flows, opaque] = [(judged, "application flow"), (answer.opaque_flows, "opaque flow")]
        .map(|(flows, noun)| count_flows(answer, flows, noun));
    match judged {
        0 if answer.opaque_flows > 0 => {
            format!("the connections work in {opaque}{begin}; their answers are not judged")
        }
        _ if answer.opaque_flows > 0 => format!("no problems in {flows}{begin}, and the connections work in {opaque}"),
        0 if answer.more_flows => "no problems; healthy application flows may wait in folds".to_owned(),
        0 => "no problems, and no new application flows".to_owned(),
        _ => format!("no problems in {flows}{begin}"),
    }
}

/// Describes an answer that has no problem of an application in the time range, but is not all clear.
fn summarize_absence(answer: &WhyAnswer, flows: &str) -> String {
    let is_of_later_requests =
        |code: &str| [GapKind::LaterRequests, GapKind::FirstBytes].map(GapKind::code).contains(&code);
    match (answer.flows, answer.application_flows) {
        _ if answer.gaps.iter().any(|gap| gap.code == GapKind::FailuresSampled.code()) => {
            format!("possible failures were only counted; none has a record among {flows}")
        }
        (_, 0) if answer.more_flows => "no failures were seen; healthy flows may wait in folds".to_owned(),
        (0, _) if answer.hidden_requests == 0 => "no flows were seen".to_owned(),
        (_, 0) => "no application flows were seen".to_owned(),
        _ if !answer.earlier.is_empty() => format!("no new failures seen in {flows}"),
        _ if answer.hidden_failing > 0 => format!("no failures seen in {flows}, but other traffic fails"),
        _ if answer.gaps.iter().all(|gap| is_of_later_requests(&gap.code)) => {
            format!("none of {flows} rejected; later requests may have failed")
        }
        _ => format!("no failures seen in {flows}, but this answer has {}", count(answer.gaps.len() as u64, "gap")),
    }
}
