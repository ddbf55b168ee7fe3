//! Finds the answer to a question: reads the subject's records, and adds fixes and gaps.

mod deleted;
mod follow;
mod gaps;
mod headline;
mod inquiry;
mod search;

use crate::guard::ClassGuard;
use crate::phrases::format_time;
use crate::records::{RecordStanding, SourceKind, TimeQuestion, TimeRange};
use crate::reports::{ALL_PODS, Subject, state, subject, tries};
use crate::source::WhySource;
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use tracer_api::{
    Conclusion, Coverage, FixReport, PodPlaces, Problem, ProblemState, PublicCode, SurveyQuery, VERSION, WhyAnswer,
};
use tracer_engine::record::{INEXACT_COUNT, Traffic};
use tracer_istio::verdict::{Cause, Class};

/// The default length of the time range for `why` and `observe --store`.
pub const DEFAULT_RANGE: SignedDuration = SignedDuration::from_mins(15);
/// How far before the time range `why` searches for problems that may remain.
const LOOK_BACK: SignedDuration = SignedDuration::from_mins(15);

/// What the user asks.
#[derive(Clone, Debug, Default)]
pub struct WhyQuestion {
    pub subject: Subject,
    pub time: AskedTime,
    /// Whether to include the kubelet's probes, metric scrapes, control plane traffic, stray clients and deleted
    /// namespaces.
    pub all: bool,
    pub guard: ClassGuard,
    /// Whether to ask the proxies on the path, if the source is a cluster.
    pub asks_proxies: bool,
}

impl WhyQuestion {
    fn is_listed(&self, standing: RecordStanding) -> bool {
        match standing {
            RecordStanding::Failed => true,
            RecordStanding::Stray => self.all,
            RecordStanding::Working | RecordStanding::Unproven => self.guard.fails_on(Class::Undetermined.code()),
        }
    }
}

/// The values of `--since` and `--until`.
#[derive(Clone, Copy, Debug, Default)]
pub struct AskedTime {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// Whether `since` counts back from now. Without `until`, the question is then about the present.
    pub ends_now: bool,
}

/// An answer with its coverage, from which its keys `gaps`, `unknown` and `conclusion` are filled.
#[derive(Debug)]
pub struct ConcludedAnswer {
    pub answer: WhyAnswer,
    pub coverage: Coverage,
    /// Whether the time range ends where the recording does, because the user chose no end.
    pub ends_with_recording: bool,
    /// The part of the time range that the records reach. Unlike the covered part, it includes outages.
    pub reach: Option<TimeRange>,
}

impl ConcludedAnswer {
    fn new(answer: WhyAnswer, coverage: Coverage, ends_with_recording: bool, reach: Option<TimeRange>) -> Self {
        let answer = WhyAnswer { gaps: coverage.gaps(), unknown: coverage.limitations().cloned().collect(), ..answer };
        let mut concluded = Self { answer, coverage, ends_with_recording, reach };
        concluded.answer.conclusion = concluded.conclusion().code();
        concluded.answer.summary = headline::summarize(&concluded, &|time| format_time(&concluded.answer, time));
        concluded
    }

    fn conclusion(&self) -> Conclusion {
        self.coverage.conclude(self.answer.problems().next().is_some() || self.answer.hidden_failing > 0)
    }
}

/// Answers a question. `asked_at` is the present time.
pub async fn find_answer<S: WhySource>(
    options: &WhyQuestion,
    source: &S,
    asked_at: Timestamp,
) -> Result<ConcludedAnswer, S::Error> {
    answer_about(options, source, choose_time(options, source, asked_at)?, options.subject.clone(), None).await
}

/// Returns the time that the answer is about, and whether it ends with the recording.
fn choose_time<S: WhySource>(
    options: &WhyQuestion,
    source: &S,
    asked_at: Timestamp,
) -> Result<(TimeQuestion, bool), S::Error> {
    let AskedTime { since, until, ends_now } = options.time;
    let end = if until.is_none() && !ends_now { source.find_end()? } else { None };
    let end = end.filter(|end| since.is_none_or(|since| since <= *end));
    let last = until.or(end).unwrap_or(asked_at);
    let first = since.unwrap_or_else(|| last.checked_sub(DEFAULT_RANGE).unwrap_or(Timestamp::MIN));
    let question = TimeQuestion {
        range: TimeRange { since: first, until: last },
        is_since_given: since.is_some(),
        is_until_given: until.is_some(),
        needs_all_records: options.guard.fails_on(Class::Undetermined.code()),
    };
    Ok((question, end.is_some()))
}

/// `located` has the places of the subject's pods, if an earlier search has found them.
async fn answer_about<S: WhySource>(
    options: &WhyQuestion,
    searched: &S,
    time @ (question, ends_with_recording): (TimeQuestion, bool),
    mut subject: Subject,
    located: Option<PodPlaces>,
) -> Result<ConcludedAnswer, S::Error> {
    let (source, all) = (searched.origin(), options.all);
    let range @ TimeRange { since, until } = question.range;
    let mut result = search::read_subject(searched, &mut subject, range).await?;
    let name = subject.full_name(result.flows.matches()).map_err(S::refuse)?;
    let (covered, whole) = (result.state.covered(source, range), result.state.whole(source));
    let mut now = covered.or(whole.and_then(|whole| whole.intersect(range))).map_or(until, |covered| covered.until);
    if !result.state.missing_nodes.is_empty() {
        // The silence after the last record may be that of the source.
        now = now.min(result.state.spans.whole().map_or(now, |read| read.until));
    }
    // Dropped probes take the pod's traffic away, or restart it.
    let is_shown = |problem: &Problem| {
        let mut causes = [&problem.cause].into_iter().chain(problem.candidates.iter().map(|own| &own.cause)).flatten();
        all || problem.traffic == Traffic::App.code() || causes.any(|cause| cause == Cause::ProbeAddress.code())
    };
    let watch = gaps::watch_clients(&result, &subject, source, question, now);
    let found = result.flows.find_problems(&watch, &options.guard, |standing| options.is_listed(standing));
    let (troubles, hidden): (Vec<_>, Vec<_>) = found.problems.into_iter().partition(is_shown);
    let [flows, application_flows, opaque_flows] = result.flows.count();
    let mut answer = WhyAnswer {
        version: VERSION.into(),
        subject: name,
        since,
        until,
        covered_since: covered.map(|covered| covered.since),
        covered_until: covered.map(|covered| covered.until),
        nodes: result.flows.nodes(),
        flows,
        application_flows,
        opaque_flows,
        more_flows: !result.state.check_folds(source, &question).is_empty(),
        hidden: sum_counts(&hidden, false),
        hidden_requests: sum_counts(&hidden, true),
        hidden_failing: hidden.iter().filter(|problem| state::is_lasting_failure(problem)).count() as u64,
        troubles,
        stray: found.strays,
        unseen: gaps::blind_spots(result.unread_lookups.find_gaps(&result.state, source, range).is_empty()),
        ..WhyAnswer::default()
    };
    follow::follow_calls(searched, &subject, (question, now), &inquiry::choose_nodes(&result), &mut answer.troubles)
        .await;
    add_fixes(searched, &mut answer.troubles).await?;
    // A problem that is left out must not prevent the search for earlier ones.
    let omits_deleted = !all && options.time.until.is_none();
    if omits_deleted {
        deleted::remove_problems(searched, &subject, &mut answer).await;
    }
    // A client in back-off, or with a connection that hangs, has no record in a short time range.
    let before = TimeRange { since: since.checked_sub(LOOK_BACK).unwrap_or(since), until: since };
    let has_earlier_records = whole.is_some_and(|whole| whole.since <= since && whole.until >= before.since);
    if has_earlier_records
        && answer.troubles.iter().all(|problem| problem.state != ProblemState::Failing || problem.downstream)
        && search::has_rejection(searched, &subject, before).await
    {
        let wider = search::read_subject(searched, &mut subject, TimeRange { since: before.since, ..range }).await?;
        answer.subject = subject.full_name(wider.flows.matches()).unwrap_or(answer.subject);
        let question = TimeQuestion { range: TimeRange { since: before.since, ..range }, ..question };
        let watch =
            tries::ClientWatch { asked_since: since, ..gaps::watch_clients(&wider, &subject, source, question, now) };
        answer.earlier =
            wider.flows.find_problems(&watch, &options.guard, |standing| options.is_listed(standing)).problems;
        answer.earlier.retain(|problem| {
            is_shown(problem) && problem.class == Class::Rejected.code() && problem.last < since && !problem.is_over()
        });
        add_fixes(searched, &mut answer.earlier).await?;
        answer.earlier.retain(state::may_remain);
        if omits_deleted && !answer.earlier.is_empty() {
            deleted::remove_problems(searched, &subject, &mut answer).await;
        }
    }
    let lacks_nodes = source.kind() == SourceKind::Socket && result.count_cluster_nodes() > Some(1);
    let needs_places = flows == 0 || lacks_nodes || source.is_recording();
    let (names, is_first_search) = (subject.to_queries(), located.is_none());
    let has_failed = answer.troubles.iter().filter(|own| !own.downstream).any(|own| {
        options.guard.fails_on(&own.class) || options.guard.fail_on.is_empty() && own.state == ProblemState::Failing
    });
    let places = if is_first_search
        && !names.is_empty()
        && !source.is_recording()
        && (needs_places || subject.can_be_service() || !has_failed)
    {
        searched.locate_pods(names).await
    } else {
        Ok(located.or(result.places.take()))
    };
    let unlocated = places.as_ref().err().map(|error| gaps::describe_unlocated(error));
    let places = places.unwrap_or_default();
    // The record of a call to a pod's address may name no Service, or another one.
    if is_first_search && places.as_ref().is_some_and(|own| subject.add_selected_workloads(own, result.flows.matches()))
    {
        return Box::pin(answer_about(options, searched, time, subject, places)).await;
    }
    // A load balancer keeps its connections for hours, so the time range may have none of their records.
    let configured = places.iter().flat_map(|own| &own.tls_gateways);
    let configured = configured.filter(|name| subject::is_in_matched_namespace(name, result.flows.matches()));
    let mut configured: BTreeSet<String> = configured.cloned().collect();
    if answer.subject == ALL_PODS && !configured.is_empty() {
        // One daemon may know neither the pods of all gateways, nor that a Gateway has none.
        let survey = searched.survey(&SurveyQuery::default(), &BTreeSet::new()).await;
        configured = survey.filter(|own| !own.tls_gateways.is_empty()).map_or(configured, |own| own.tls_gateways);
    }
    result.flows.gateways.unreadable.extend(configured);
    let time = inquiry::AnswerTime { question, now, is_latest: options.time.until.is_none() };
    let of_witnesses = inquiry::complete(options, searched, (&subject, &mut result), time, &mut answer).await;
    let is_site = subject.site.as_ref().is_some_and(|site| !site.routes.is_empty());
    result.places = places.filter(|_| needs_places);
    let exists = is_site || result.places.as_ref().is_some_and(|places| !places.namespaces.is_empty());
    if let Some(name) = subject.name().filter(|_| answer.nodes.is_empty() && answer.earlier.is_empty() && !exists) {
        answer.similar_names = search::find_similar_names(searched, name, range).await;
    }
    // This search reads the journals again, so an answer that is already negative goes without it.
    if !has_failed {
        searched.search_peers(&subject, range, &mut result.state)?;
    }
    let mut coverage = gaps::find_coverage(&result, &answer, source, question, is_site);
    coverage.extend(of_witnesses);
    let lapses = searched.lapses();
    // A node that the subject's own search lacks has its gap already.
    coverage.extend(
        lapses.first_error.as_deref().filter(|_| result.state.missing_nodes.is_empty()).map(gaps::describe_lapse),
    );
    answer.witnesses.extend(lapses.has_old_daemon.then(gaps::describe_old_daemon));
    if let Some(gap) = unlocated {
        coverage.add_if(!has_failed, gap);
    }
    coverage.extend(result.state.shed.find_gaps(|shed| subject.is_in(&shed.into())));
    coverage.extend(result.flows.gateways.find_gaps(subject.can_be_host() && answer.nodes.is_empty()));
    coverage.extend(gaps::find_open_outcome(&answer, &options.guard).or(found.gap));
    Ok(ConcludedAnswer::new(answer, coverage, ends_with_recording, result.state.reach(source, range)))
}

/// Returns the number of the requests in these problems, or of the flows if `of_requests` is `false`.
fn sum_counts(problems: &[Problem], of_requests: bool) -> u64 {
    let problems = problems.iter().filter(|problem| problem.counts_requests() == of_requests);
    let problems = problems.filter(|problem| !problem.is_hidden_by_retries());
    problems.map(|problem| problem.count).fold(0, u64::saturating_add)
}

/// Adds a fix to each problem, and sorts the problems again. That requires the facts of the cluster, which only daemons
/// and tapes have.
async fn add_fixes<S: WhySource>(source: &S, problems: &mut [Problem]) -> Result<(), S::Error> {
    let mut fixable: Vec<_> = problems.iter_mut().filter(|problem| needs_simulated_fix(problem)).collect();
    let groups: Vec<_> = fixable.iter().map(|problem| newest_first(problem)).collect();
    let reports = source.fix_flows(&groups).await?;
    for (problem, FixReport { fix, advice, limits, unknown }) in fixable.iter_mut().zip(reports) {
        (problem.fix, problem.limits, problem.patch_unknown) = (fix, limits, unknown);
        state::judge_by_simulation(problem);
        if let Some(explanation) = advice.explanation {
            let is_inexact = problem.explanation.contains(INEXACT_COUNT);
            problem.explanation = if is_inexact { format!("{explanation} {INEXACT_COUNT}") } else { explanation };
        }
        if let Some(remedy) = advice.remedy {
            problem.remedy = remedy;
        }
    }
    state::sort_problems(problems);
    Ok(())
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
    let ids = examples.into_iter().map(|example| &example.id);
    // The examples may be records of the clients' nodes, which lack the gateway's routes.
    let at_gateway = problem.gateway.as_ref().map(|_| &problem.id).filter(|id| ids.clone().all(|other| other != *id));
    at_gateway.into_iter().chain(ids).cloned().collect()
}
