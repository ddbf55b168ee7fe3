//! Reads the failing calls further down a path, and the time before the range.

use super::{LOOK_BACK, gaps, search};
use crate::chain::{can_be_cause, can_relay, find_onset};
use crate::guard::ClassGuard;
use crate::records::{RecordStanding, TimeQuestion, TimeRange};
use crate::reports::Subject;
use crate::reports::gateways::MAX_NAMES;
use crate::source::WhySource;
use jiff::Timestamp;
use std::collections::BTreeSet;
use tracer_api::{PathSurvey, Problem, ProblemState, PublicCode, SurveyQuery};
use tracer_engine::record::Traffic;
use tracer_istio::net::Name;

/// The largest number of searches, each of which leads one hop further.
const MAX_DEPTH: usize = 8;

/// Adds the problems of the workloads that answer with errors, hop by hop. `nodes` have the facts of their Services.
pub(super) async fn follow_calls(
    source: &impl WhySource,
    subject: &Subject,
    (question, now): (TimeQuestion, Timestamp),
    nodes: &BTreeSet<Name>,
    problems: &mut Vec<Problem>,
) {
    let (mut followed, mut first) = (BTreeSet::new(), 0);
    for _ in 0..MAX_DEPTH {
        find_workloads(source, nodes, &mut problems[first..]).await;
        let tracks = problems[first..].iter().filter(|own| can_relay(own)).flat_map(|own| {
            let gateway = own.gateway.as_ref().map(|visit| visit.full_name());
            own.tracks.iter().flat_map(|track| &track.servers).filter(move |server| Some(*server) != gateway.as_ref())
        });
        let new = tracks.filter(|server| !subject.has_calls_of(server) && followed.insert((*server).clone()));
        let next: BTreeSet<String> = new.take(MAX_NAMES).cloned().collect();
        if next.is_empty() {
            return;
        }
        first = problems.len();
        for found in read_problems(source, Subject::of_workloads(next, false), question, now).await {
            // The subject can be the server of these calls.
            let has_clients =
                |own: &Problem| found.tracks.iter().all(|new| own.tracks.iter().any(|old| old.client == new.client));
            if can_be_cause(&found) && !problems.iter().any(|own| is_alike(own, &found) && has_clients(own)) {
                problems.push(Problem { downstream: true, ..found });
            }
        }
    }
}

/// Adds the workloads behind each Service that answers with errors, if no record names one.
async fn find_workloads(source: &impl WhySource, nodes: &BTreeSet<Name>, problems: &mut [Problem]) {
    let tracks = problems.iter_mut().filter(|own| can_relay(own)).flat_map(|own| &mut own.tracks);
    let tracks: Vec<_> = tracks.filter(|track| !track.has_workload).collect();
    let names: BTreeSet<_> = tracks.iter().flat_map(|track| &track.servers).cloned().collect();
    if names.is_empty() {
        return;
    }
    let query =
        SurveyQuery { names: names.into_iter().take(SurveyQuery::MAX_NAMES).collect(), ..SurveyQuery::default() };
    let PathSurvey { services, .. } = source.survey(&query, nodes).await.unwrap_or_default();
    for track in tracks {
        let own = services.iter().filter(|service| track.servers.contains(&service.name));
        let workloads: Vec<_> = own.flat_map(|service| service.workloads.iter().cloned()).collect();
        track.servers.extend(workloads);
    }
}

/// Returns the problems around the start of the time range, if that does not show when some of `problems` began.
pub(super) async fn read_history(
    source: &impl WhySource,
    problems: &[Problem],
    question: TimeQuestion,
    now: Timestamp,
) -> Vec<Problem> {
    let TimeRange { since, until } = question.range;
    let has_path = problems.iter().any(can_relay);
    let failing =
        problems.iter().filter(|own| own.state == ProblemState::Failing && own.traffic == Traffic::App.code());
    // The calls that worked before a pool ran dry can be older than the range.
    let open = failing.filter(|own| has_path || find_onset(&own.tracks).is_some_and(|onset| !onset.is_seen));
    let tracks = open.flat_map(|own| &own.tracks).filter(|track| track.watched_since <= since);
    let mut names = BTreeSet::new();
    for name in
        tracks.filter_map(|track| if track.client.contains('/') { Some(&track.client) } else { track.servers.first() })
    {
        if names.len() < MAX_NAMES {
            names.insert(name.clone());
        }
    }
    let Some(before) = since.checked_sub(LOOK_BACK).ok().filter(|_| !names.is_empty()) else { return Vec::new() };
    let range = TimeRange { since: before, until: since.checked_add(LOOK_BACK).map_or(until, |end| end.min(until)) };
    read_problems(source, Subject::of_workloads(names, true), TimeQuestion { range, ..question }, now).await
}

/// Extends the tracks of `problems` by the time before the range.
pub(super) fn add_history(problems: &mut [Problem], history: &[Problem]) {
    for problem in problems {
        let earlier: Vec<_> = history.iter().filter(|own| is_alike(own, problem)).flat_map(|own| &own.tracks).collect();
        for track in &mut problem.tracks {
            let Some(old) = earlier.iter().find(|old| old.client == track.client) else { continue };
            let first = track.times.first().map_or(track.watched_since, |(time, _)| track.watched_since.min(*time));
            track.times.splice(..0, old.times.iter().copied().filter(|(time, _)| *time < first));
            track.watched_since = track.watched_since.min(old.watched_since);
            track.last_worked = track.last_worked.max(old.last_worked);
        }
    }
}

/// Returns nothing after an error, which the source keeps among its lapses.
async fn read_problems(
    source: &impl WhySource,
    mut subject: Subject,
    question: TimeQuestion,
    now: Timestamp,
) -> Vec<Problem> {
    let Ok(result) = search::read_subject(source, &mut subject, question.range).await else { return Vec::new() };
    let watch = gaps::watch_clients(&result, &subject, source.origin(), question, now);
    result.flows.find_problems(&watch, &ClassGuard::default(), |standing| standing == RecordStanding::Failed).problems
}

fn is_alike(one: &Problem, other: &Problem) -> bool {
    (&one.to, &one.symptom) == (&other.to, &other.symptom)
        && (one.symptom.is_some() || (&one.reason, &one.cause) == (&other.reason, &other.cause))
}
