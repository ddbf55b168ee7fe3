//! Groups reports into the problems of an answer. The flows and requests of one problem have the same destination and
//! failed in the same way (`ProblemKey`).

use super::routes::ClientRoutes;
use super::samples::find_last_counted;
use super::series::{ProblemKey, RecordTexts, Report, ReportKind, Series, SeriesKey};
use super::state::{Successes, judge_by_records, sort_problems};
use super::tracks::find_tracks;
use super::tries::ClientWatch;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tracer_api::{Candidate, Example, Problem, Witness};
use tracer_istio::net::Name;

/// The maximum number of examples for one problem.
pub(crate) const MAX_EXAMPLES: usize = 8;

/// A number of flows or requests. One record may stand for many similar flows, which are called repeated flows. The
/// client's node and the server's node may each write such a record for the same flows. To avoid counting these flows
/// twice, `total` uses only the larger of `repeated_by_source` and `repeated_by_destination`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FlowCount {
    distinct: u64,
    repeated_by_source: u64,
    repeated_by_destination: u64,
}

impl FlowCount {
    pub(crate) fn add(&mut self, count: u64, is_repeated: bool, by_source: bool) {
        let sum = match (is_repeated, by_source) {
            (false, _) => &mut self.distinct,
            (true, true) => &mut self.repeated_by_source,
            (true, false) => &mut self.repeated_by_destination,
        };
        *sum = sum.saturating_add(count);
    }

    pub(crate) fn total(self) -> u64 {
        self.distinct.saturating_add(self.repeated_by_source.max(self.repeated_by_destination))
    }
}

/// Returns the problems, the most important first. `is_in_series` returns whether the flow with an id still has the
/// verdict of the series with an index.
pub(crate) fn group_problems(
    series: &[Series],
    routes: &ClientRoutes,
    reports: &[Report],
    successes: &Successes,
    watch: &ClientWatch<'_>,
    is_in_series: impl Fn(&str, usize) -> bool,
) -> Vec<Problem> {
    let mut parts: BTreeMap<_, Vec<&Report>> = BTreeMap::new();
    for report in reports {
        parts.entry((report.explained_by, report.route)).or_default().push(report);
    }
    let mut groups: HashMap<ProblemKey, Vec<&Report>> = HashMap::new();
    for ((explained_by, route), reports) in parts {
        let mut key = series[explained_by].key.problem.clone();
        if let Some(route) = route.map(|route| routes.get(route)) {
            key.to.clone_from(&route.to);
            if let Some((class, reason)) =
                route.verdict.clone().filter(|_| key.symptom.is_some() && key.reason.is_none())
            {
                (key.class, key.reason, key.candidates) = (class, Some(reason), Vec::new());
            }
        }
        groups.entry(key).or_default().extend(reports);
    }
    let to_problem = |(key, reports): (ProblemKey, Vec<&Report>)| {
        let (retried, seen): (Vec<&Report>, Vec<_>) = reports.into_iter().partition(|report| report.is_retried);
        let counted = if seen.is_empty() { &retried } else { &seen };
        let may_be_hidden = |report: &&Report| {
            let own = &series[report.series];
            let may_have_proxy = own.has_sidecar_client || own.client_ip.is_unspecified();
            !own.key.by_source && !report.is_confirmed && own.can_be_retried && may_have_proxy
        };
        let hidden_by_retries = (seen.is_empty() || !seen.iter().all(may_be_hidden)).then_some(seen.is_empty());
        let sure: Vec<_> = seen.iter().copied().filter(|report| !may_be_hidden(report)).collect();
        let may_count_tries = !sure.is_empty() && count(series, &sure) < count(series, &seen);
        let problem = to_problem(key, series, counted, &is_in_series)?;
        let mut problem = Problem { hidden_by_retries, may_count_tries, retried: count(series, &retried), ..problem };
        let last_counted = find_last_counted(watch.sampled, series, counted);
        problem.tracks = find_tracks(series, counted, successes, watch.watched_since);
        problem.sampled = last_counted.is_some();
        judge_by_records(&mut problem, counted, successes, last_counted, watch.now);
        problem.only_connections_checked = problem.is_over()
            && !counted.iter().any(|report| {
                report.call.is_lookup
                    || series[report.series].is_http
                    || report.route.is_some_and(|route| routes.get(route).is_http)
            });
        Some(problem)
    };
    let mut problems: Vec<Problem> = groups.into_iter().filter_map(to_problem).collect();
    sort_problems(&mut problems);
    problems
}

/// Returns the problem of one group, or `None` if the group is empty.
fn to_problem(
    key: ProblemKey,
    series: &[Series],
    reports: &[&Report],
    is_in_series: impl Fn(&str, usize) -> bool,
) -> Option<Problem> {
    let explaining = reports.iter().map(|report| &series[report.explained_by]);
    let Series { newest, .. } = explaining.max_by_key(|series| (series.key.has_failure, series.newest.time))?;
    let ProblemKey { class, reason, cause, candidates, ended_at, symptom, connecting, traffic, to, .. } = key;
    let RecordTexts { time: _, id, explanation, remedy, failure, gateway, proxy_logs } = newest;
    let failure = failure.as_deref();
    let has_requests = reports.iter().any(|report| report.kind == ReportKind::FailedRequests);
    // Only the client's node knows what the client got. The node that explains it may add Envoy's flag.
    let response = |report: &&Report| {
        let [own, explaining] = [report.series, report.explained_by].map(|index| series[index].key.response.as_ref());
        explaining.filter(|explaining| own.is_none_or(|own| explaining.starts_with(own))).or(own)
    };
    let sources = reports.iter().map(|report| &series[report.series]).filter(|series| series.key.by_source);
    let got =
        sources.filter_map(|own| Some((own.newest.time, own.newest.failure.as_deref()?))).max_by_key(|(time, _)| *time);
    let got = got.map(|(_, failure)| failure).or(failure);
    let answers = || [got, failure].into_iter().flatten().filter(|own| got.is_some_and(|got| got.status == own.status));
    let responses: BTreeSet<&String> = reports.iter().filter_map(response).collect();
    let clients: BTreeSet<&String> = reports.iter().map(|report| &series[report.series].client).collect();
    let hosts: BTreeSet<_> = reports.iter().filter_map(|report| series[report.series].key.host.as_ref()).collect();
    Some(Problem {
        witnesses: [Witness::Kernel].into(),
        class,
        reason,
        cause,
        candidates: candidates.into_iter().map(|(class, reason, cause)| Candidate { class, reason, cause }).collect(),
        ended_at,
        symptom,
        connecting,
        scope: if has_requests { "failure" } else { "flow" }.into(),
        status: got.and_then(|failure| failure.status),
        grpc_status: got.and_then(|failure| failure.grpc_status),
        response_flag: answers().find_map(|failure| failure.response_flag.clone()),
        written_by: answers().find_map(|failure| failure.written_by.clone()),
        responses: responses.into_iter().cloned().collect(),
        traffic,
        from: clients.into_iter().take(MAX_EXAMPLES).cloned().collect(),
        to,
        hosts: hosts.into_iter().take(MAX_EXAMPLES).cloned().collect(),
        gateway: gateway.clone(),
        crossed_nodes: find_crossed_nodes(series, reports),
        count: count(series, reports),
        first: reports.iter().map(|report| report.since).min()?,
        last: reports.iter().map(|report| report.time).max()?,
        examples: find_examples(series, reports, is_in_series),
        id: id.clone(),
        explanation: explanation.clone(),
        remedy: remedy.clone(),
        proxy_logs: proxy_logs.clone(),
        fix: failure.and_then(|failure| failure.fix.clone()).unwrap_or_default(),
        ..Problem::default()
    })
}

/// Returns the nodes that the connects of all reports have left or were meant for.
fn find_crossed_nodes(series: &[Series], reports: &[&Report]) -> BTreeSet<Name> {
    let keys = reports.iter().map(|report| &series[report.series].key).filter(|key| key.by_source);
    let pairs =
        keys.map(|key| key.server_node.iter().flat_map(|far| [far, &key.node]).cloned().collect::<BTreeSet<_>>());
    pairs.reduce(|shared, own| &shared & &own).unwrap_or_default()
}

pub(super) fn count(series: &[Series], reports: &[&Report]) -> u64 {
    let mut count = FlowCount::default();
    for report in reports {
        count.add(report.count, report.kind == ReportKind::RepeatedFlows, series[report.series].key.by_source);
    }
    count.total()
}

/// Returns the most frequent pairs of client and server, each with its newest flow.
fn find_examples(series: &[Series], reports: &[&Report], is_in_series: impl Fn(&str, usize) -> bool) -> Vec<Example> {
    let mut pairs: BTreeMap<_, Vec<&Report>> = BTreeMap::new();
    for report in reports {
        let SeriesKey { from, to, failed_pod, host, .. } = &series[report.series].key;
        pairs.entry((from, to, failed_pod, host)).or_default().push(report);
    }
    let mut examples = Vec::new();
    for ((from, to, pod, host), reports) in pairs {
        let Some(newest) = reports.iter().max_by_key(|report| report.time) else { continue };
        let flows = &series[newest.series].examples;
        let is_example = |(time, id, _): &&(Timestamp, String, bool)| match newest.kind {
            ReportKind::FailedRequests => *time <= newest.time,
            _ => is_in_series(id, newest.series),
        };
        // A proxy can close before the client has sent anything. A fix that needs HTTP cannot be checked with such a flow.
        let example = flows.iter().filter(is_example).min_by_key(|(.., has_bytes)| !has_bytes);
        let id = example.or(flows.first()).map_or_default(|(_, id, _)| id.clone());
        let (from, to, pod, host) = (from.clone(), to.clone(), pod.clone(), host.clone());
        let first = reports.iter().map(|report| report.since).fold(newest.time, Timestamp::min);
        examples.push(Example { from, to, pod, host, count: count(series, &reports), id, first, last: newest.time });
    }
    examples.sort_by_key(|example| Reverse((example.count, example.last)));
    examples.truncate(MAX_EXAMPLES);
    examples
}
