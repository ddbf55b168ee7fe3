//! `mesh-tracer why`: shows what went wrong with the flows of a pod, a workload or a Service.
//!
//! The answer groups the failed flows and requests into problems, each with its state and a remedy. If the answer may
//! be incomplete, it also lists the reasons.

mod answer_text;
mod call;
mod flows;
mod headline;
mod journal_search;
mod limitations;
mod outline;
mod problems;
mod reconcile;
mod repair;
mod search;
mod series;
mod state;
mod subject;
mod table;

pub use answer_text::Detail;
pub use subject::Subject;

use super::AnswerFormat;
use super::text::count;
use crate::client::DaemonClient;
use crate::records::RecordSource;
use anyhow::anyhow;
use flows::TimeRange;
use jiff::{SignedDuration, Timestamp};
use limitations::Doubt;
use std::cmp::Reverse;
use std::io::Write;
use tracer_api::{ClusterFlags, FixReport, Problem, ProblemState, VERSION, WhyAnswer};
use tracer_program::exit::{CommandAnswer, CommandError};

/// How far before the time range `why` searches for problems that may remain.
const LOOK_BACK: SignedDuration = SignedDuration::from_mins(15);

#[derive(Debug)]
pub struct WhyOptions {
    pub subject: Subject,
    pub source: RecordSource,
    pub since: Timestamp,
    pub until: Timestamp,
    /// Whether to include the kubelet's probes, metric scrapes and control plane traffic.
    pub all: bool,
    pub format: AnswerFormat,
    pub detail: Detail,
    /// The maximum width of text output.
    pub columns: usize,
    /// The verdict classes, such as `rejected`, that make the command return `CommandAnswer::No`.
    pub fail_on: Vec<String>,
}

/// Writes the answer to `out`. Returns `CommandAnswer::No` if a flow or a failure has a class in `fail_on`.
pub async fn why(options: WhyOptions, out: &mut (impl Write + ?Sized)) -> Result<CommandAnswer, CommandError> {
    let (answer, doubts) = find_answer(&options).await?;
    let problems = answer.problems().count();
    if let Detail::Problem(number) = options.detail
        && number.get() > problems
    {
        let problems = count(problems as u64, "problem");
        return Err(CommandError::input(anyhow!(
            "cannot show problem {number}: the answer has {problems}; try without --problem"
        )));
    }
    match options.format {
        AnswerFormat::Json => out.write_all(answer.to_line().as_bytes()),
        AnswerFormat::Text => {
            let cluster = options.source.cluster_flags();
            out.write_all(answer_text::full_text(&answer, &doubts, options.detail, options.columns, cluster).as_bytes())
        }
    }
    .and_then(|()| out.flush())
    .map_err(CommandError::output)?;
    let has_failed = answer.troubles.iter().any(|problem| options.fail_on.iter().any(|class| *class == problem.class));
    Ok(if has_failed { CommandAnswer::No } else { CommandAnswer::Yes })
}

async fn find_answer(options: &WhyOptions) -> Result<(WhyAnswer, Vec<Doubt>), CommandError> {
    let WhyOptions { subject, source, since, until, all, .. } = options;
    let range = TimeRange { since: *since, until: *until };
    let mut subject = subject.clone();
    let result = search::read_subject(source, &mut subject, range).await?;
    let name = subject.full_name(result.flows.matches())?;
    let covered = limitations::covered_range(&result, source, range);
    let mut now = covered.map_or(*until, |covered| covered.until);
    if result.early_end.is_some() {
        // The silence after the last record may be that of the source.
        now = now.min(result.newest.unwrap_or(now));
    }
    let is_shown = |problem: &Problem| *all || problem.traffic == "app";
    let (troubles, hidden): (Vec<_>, Vec<_>) = result.flows.problems(now).into_iter().partition(is_shown);
    let (flows, application_flows) = result.flows.count();
    let mut answer = WhyAnswer {
        version: VERSION.into(),
        subject: name,
        since: *since,
        until: *until,
        covered_since: covered.map(|covered| covered.since),
        covered_until: covered.map(|covered| covered.until),
        nodes: result.flows.nodes(),
        flows,
        application_flows,
        failed_requests: sum_counts(&troubles, true),
        hidden: sum_counts(&hidden, false),
        hidden_requests: sum_counts(&hidden, true),
        hidden_failing: hidden.iter().filter(|problem| state::is_lasting_failure(problem)).count() as u64,
        troubles,
        earlier: Vec::new(),
        similar_names: Vec::new(),
        unknown: Vec::new(),
        unseen: limitations::blind_spots(),
    };
    let (daemons, cluster) = (source.daemons().await?, source.cluster_flags());
    add_fixes(daemons.as_ref(), &cluster, &mut answer.troubles).await;
    // A client in back-off, or with a connection that hangs, has no record in a short time range.
    let before = TimeRange { since: since.checked_sub(LOOK_BACK).unwrap_or(*since), until: *since };
    let has_earlier_records = covered.is_some_and(|covered| covered.since <= *since);
    if has_earlier_records
        && answer.troubles.iter().all(|problem| problem.state != ProblemState::Failing)
        && search::has_rejection(source, &subject, before).await
    {
        let wider = search::read_subject(source, &mut subject, TimeRange { since: before.since, ..range }).await?;
        answer.subject = subject.full_name(wider.flows.matches()).unwrap_or(answer.subject);
        answer.earlier = wider.flows.problems(now);
        answer.earlier.retain(|problem| {
            is_shown(problem) && problem.class == "rejected" && problem.last < *since && !problem.is_over()
        });
        add_fixes(daemons.as_ref(), &cluster, &mut answer.earlier).await;
        answer.earlier.retain(state::may_remain);
    }
    if let Some(name) = subject.name().filter(|_| answer.nodes.is_empty() && answer.earlier.is_empty()) {
        answer.similar_names = search::find_similar_names(source, name, range).await;
    }
    let doubts = limitations::find_limitations(&result, &answer, source, range);
    answer.unknown = doubts.iter().map(|doubt| doubt.limitation.clone()).collect();
    Ok((answer, doubts))
}

/// Returns the number of the requests in these problems, or of the flows if `of_requests` is `false`.
fn sum_counts(problems: &[Problem], of_requests: bool) -> u64 {
    let problems = problems.iter().filter(|problem| problem.counts_requests() == of_requests);
    problems.map(|problem| problem.count).fold(0, u64::saturating_add)
}

/// Adds a fix to each problem, and sorts the problems again. The daemons compute the fixes, because that requires the
/// facts of the cluster. `daemons` is `None` if the records come from a recording (a journal, a tape or a store).
async fn add_fixes(daemons: Option<&DaemonClient>, cluster: &ClusterFlags, problems: &mut [Problem]) {
    let mut fixable: Vec<_> = problems.iter_mut().filter(|problem| needs_simulated_fix(problem)).collect();
    let Some(daemons) = daemons else {
        let why =
            "a recording has no facts; ask the running daemon, or use `mesh-tracer explain` with --facts or --kube";
        for problem in fixable {
            problem.patch_unknown = Some(why.to_owned());
        }
        return;
    };
    let groups: Vec<_> = fixable.iter().map(|problem| newest_first(problem)).collect();
    let reports = daemons.fix_flows(&groups, cluster).await;
    for (problem, FixReport { fix, advice, caveats, unknown }) in fixable.iter_mut().zip(reports) {
        (problem.fix, problem.caveats, problem.patch_unknown) = (fix, caveats, unknown);
        state::judge_by_simulation(problem);
        if let Some(explanation) = advice.explanation {
            problem.explanation = explanation;
        }
        if let Some(remedy) = advice.remedy {
            problem.remedy = remedy;
        }
    }
    state::sort_problems(problems);
}

/// Returns whether a daemon may find a fix for the problem by simulating its calls.
fn needs_simulated_fix(problem: &Problem) -> bool {
    let is_unexplained = problem.counts_requests() && problem.reason.is_none();
    // A flow with a symptom, such as an answer that is not HTTP, has reached the application. If a patch helps a
    // failure on a working route, its record has that patch.
    problem.symptom.is_none()
        && problem.fix.commands.is_empty()
        && !state::has_working_route(problem)
        && !is_unexplained
}

/// Returns the ids of the problem's example flows, the newest first.
fn newest_first(problem: &Problem) -> Vec<String> {
    let mut examples: Vec<_> = problem.examples.iter().collect();
    examples.sort_by_key(|example| Reverse(example.last));
    examples.into_iter().map(|example| example.id.clone()).collect()
}
