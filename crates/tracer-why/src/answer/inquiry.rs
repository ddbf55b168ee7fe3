//! Completes an answer by the other witnesses, and sorts its problems by their causes.

use super::{WhyQuestion, follow};
use crate::chain::changes::{add_changes, list_names, read_metadata};
use crate::chain::timeline::count_over_time;
use crate::chain::{Ranking, arrange};
use crate::records::{TimeQuestion, TimeRange};
use crate::reports::state::sort_problems;
use crate::reports::{ALL_PODS, SearchResult, Subject};
use crate::source::WhySource;
use crate::witness::{Hearing, Inquiry, add_testimony, hear_proxies};
use futures_util::future::join;
use jiff::Timestamp;
use std::collections::BTreeSet;
use tracer_api::{Gap, PathSurvey, ProblemState, PublicCode, SurveyQuery, WhyAnswer};
use tracer_engine::record::Traffic;
use tracer_istio::net::Name;

/// The largest number of daemons that are asked for the facts of a path, apart from those of its gateways.
const MAX_NODES: usize = 2;

/// The times of an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct AnswerTime {
    pub(super) question: TimeQuestion,
    /// The end of the time that the records cover.
    pub(super) now: Timestamp,
    /// Whether the question is about the present, or about the end of a recording.
    pub(super) is_latest: bool,
}

/// Returns the nodes whose daemons know most about the subject's path. The set is empty if all must be asked.
pub(super) fn choose_nodes(result: &SearchResult) -> BTreeSet<Name> {
    result.flows.gateways.nodes.iter().cloned().chain(result.flows.nodes().into_iter().take(MAX_NODES)).collect()
}

/// Returns the gaps that the witnesses add, and closes those that they cover in `result`.
pub(super) async fn complete(
    options: &WhyQuestion,
    source: &impl WhySource,
    (subject, result): (&Subject, &mut SearchResult),
    AnswerTime { question, now, is_latest }: AnswerTime,
    answer: &mut WhyAnswer,
) -> Vec<Gap> {
    let reach = result.state.reach(source.origin(), question.range).unwrap_or(question.range);
    // The kernel's records may end a moment before the question was asked.
    let range = TimeRange { until: if source.has_cluster() { question.range.until } else { reach.until }, ..reach };
    let (nodes, names) = (choose_nodes(result), list_path(subject, answer));
    let seen = &mut result.flows.gateways;
    let site = subject.site.as_deref().cloned().unwrap_or_default();
    seen.unreadable.extend(site.routes.iter().filter(|own| own.gateway.unreadable).map(|own| own.gateway.full_name()));
    let of_problems = answer.troubles.iter().flat_map(|problem| &problem.hosts);
    let mut hosts: Vec<Name> = Vec::new();
    for host in
        site.routes.iter().filter_map(|route| route.gateway.host.as_ref()).chain(of_problems).chain(&seen.tls_hosts)
    {
        if hosts.len() < SurveyQuery::MAX_HOSTS && !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
    let asks_proxies = options.asks_proxies && source.has_cluster();
    let has_failures = answer.troubles.iter().any(|problem| problem.traffic == Traffic::App.code());
    let query =
        SurveyQuery { hosts, paths: Vec::new(), names: names.iter().take(SurveyQuery::MAX_NAMES).cloned().collect() };
    let gateways = seen.unreadable.names().clone();
    let ask_cluster = async {
        let is_needed = has_failures || !query.hosts.is_empty() || asks_proxies && !query.names.is_empty();
        let mut survey =
            if is_needed { source.survey(&query, &nodes).await.unwrap_or_default() } else { PathSurvey::default() };
        survey.merge(site);
        // Predictions are about the present.
        survey.routes.retain(|_| is_latest);
        let mut changes = survey.changes.clone();
        let backends = survey.routes.iter().flat_map(|route| &route.gateway.backends);
        let mut path = names.clone();
        path.extend(backends.filter(|own| !names.contains(own)).cloned().collect::<BTreeSet<_>>());
        let hear = async {
            if asks_proxies {
                hear_proxies(source, (&gateways, &path), (&survey, subject.host()), (range, is_latest)).await
            } else {
                Hearing::default()
            }
        };
        // The other witnesses may add failures.
        let may_fail = asks_proxies && !gateways.is_empty() || survey.routes.iter().any(|route| route.fault.is_some());
        let is_wanted = source.has_cluster() && (has_failures || may_fail || !changes.is_empty());
        let read = async { if is_wanted { read_metadata(source, &mut changes, &path).await } else { None } };
        let (hearing, note) = join(hear, read).await;
        (survey, hearing, changes, note)
    };
    let ((survey, hearing, changes, note), history) =
        join(ask_cluster, follow::read_history(source, &answer.troubles, question, now)).await;
    follow::add_history(&mut answer.troubles, &history);
    let present = (is_latest && source.has_cluster()).then_some(range.until);
    let namespace = subject.namespace().or(answer.subject.split_once('/').map(|(own, _)| own)).map(str::to_owned);
    let inquiry = Inquiry {
        subject,
        namespace: namespace.as_deref(),
        range,
        present,
        all: options.all,
        tls_gateways: &gateways,
        in_use: &seen.in_use,
        tls_hosts: &seen.tls_hosts,
        clients: &seen.clients,
        nodes: &nodes,
        survey: &survey,
    };
    let testimony = add_testimony(source, inquiry, &hearing, answer).await;
    seen.close_gaps(&testimony.witnessed);

    sort_problems(&mut answer.troubles);
    let ranking = match subject {
        _ if subject.is_wide() => Ranking::Harm,
        _ if !subject.site_backends().is_empty() => Ranking::Site,
        _ => Ranking::Given,
    };
    let services = if is_latest { &survey.services[..] } else { &[] };
    let arranged = arrange(std::mem::take(&mut answer.troubles), services, ranking, answer.earlier.len());
    (answer.troubles, answer.failed_requests) = (arranged.troubles, arranged.failed_requests);
    answer.timeline = count_over_time(&arranged.failures, range);
    let mut causes = arranged.causes;
    add_changes(&mut causes, &answer.problems().collect::<Vec<_>>(), &changes, range);
    answer
        .witnesses
        .extend(note.filter(|_| causes.iter().any(|cause| cause.began.is_some() || !cause.changes.is_empty())));
    answer.causes = causes;
    testimony.gaps
}

/// Returns the workloads and Services on the subject's path as `namespace/name`, the most important first.
fn list_path(subject: &Subject, answer: &WhyAnswer) -> Vec<String> {
    let failing = |is_failing: bool| {
        let own = answer.troubles.iter().filter(move |own| {
            (own.state == ProblemState::Failing) == is_failing && own.traffic == Traffic::App.code()
        });
        own.flat_map(list_names)
    };
    let own = Some(answer.subject.clone()).filter(|name| name != ALL_PODS);
    let all = own.into_iter().chain(failing(true)).chain(subject.site_backends().iter().cloned()).chain(failing(false));
    let mut seen = BTreeSet::new();
    all.filter(|name| name.contains('/') && seen.insert(name.clone())).take(SurveyQuery::MAX_NAMES).collect()
}
