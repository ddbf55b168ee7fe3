//! Joins the failures that a gateway reports with those that the kernel saw, so that each counts once.

use super::Inquiry;
use super::gateway_log::LoggedFailure;
use super::log_entry::LoggedVerdict;
use crate::names::list_choices;
use crate::records::TimeRange;
use crate::reports::reconcile::MAX_DISTANCE;
use crate::reports::state::{MIN_SILENCE, has_ceased};
use jiff::SignedDuration;
use std::collections::HashMap;
use tracer_api::{FailureTrack, GatewayVisit, Problem, ProblemState, PublicCode, WhyAnswer, Witness};
use tracer_engine::record::Traffic;
use tracer_istio::verdict::{Class, Symptom, reason_text, rejected_text};

pub(super) fn add_failures(inquiry: Inquiry<'_>, failures: Vec<LoggedFailure>, answer: &mut WhyAnswer) {
    let known = [answer.troubles.len(), answer.stray.len()];
    // The logged count of each problem of the kernel, by whether it is stray and by its index.
    let mut counted: HashMap<(bool, usize), u64> = HashMap::new();
    for failure in failures {
        let Some(logged) = to_problem(inquiry, &failure) else { continue };
        let find = |problems: &[Problem]| -> Vec<usize> {
            (0..problems.len()).filter(|index| is_same(&problems[*index], &logged)).collect()
        };
        // Without TLS, the gateway's daemon has seen these answers, and has judged their clients. A line without a
        // server name can be one of TLS too, so the daemon must have counted most of them.
        let among_strays = find(&answer.stray[..known[1]]);
        let judged = among_strays.iter().map(|index| answer.stray[*index].count).fold(0, u64::saturating_add);
        let is_judged = !failure.is_tls && judged > logged.count / 2;
        let is_stray = !among_strays.is_empty() && (failure.is_stray || is_judged);
        let (problems, matches) = if is_stray {
            (&mut answer.stray, among_strays)
        } else {
            let matches = if failure.is_stray && failure.is_tls && !inquiry.all {
                Vec::new()
            } else {
                find(&answer.troubles[..known[0]])
            };
            (&mut answer.troubles, matches)
        };
        let Some(largest) = matches.iter().copied().max_by_key(|index| problems[*index].count) else {
            if failure.is_stray && !inquiry.all { &mut answer.stray } else { &mut answer.troubles }.push(logged);
            continue;
        };
        let others = matches.iter().filter(|index| **index != largest).map(|index| problems[*index].count);
        let sum = counted.entry((is_stray, largest)).or_default();
        *sum += others.fold(logged.count, u64::saturating_sub);
        for index in matches {
            problems[index].witnesses.extend(&logged.witnesses);
        }
        merge(&mut problems[largest], logged, *sum);
    }
}

/// Returns whether a problem of the kernel can have the same requests as one of a log.
fn is_same(seen: &Problem, logged: &Problem) -> bool {
    let (Some(visit), [track]) = (&logged.gateway, &logged.tracks[..]) else { return false };
    let is_at_gateway = seen.gateway.as_ref().is_some_and(|own| {
        own.full_name() == visit.full_name()
            && (seen.hosts.is_empty() || own.other_hosts || seen.hosts.iter().any(|host| logged.hosts.contains(host)))
            && (own.backends.is_empty()
                || visit.backends.is_empty()
                || own.backends.iter().any(|own| visit.backends.contains(own)))
    });
    let is_behind = seen.tracks.iter().any(|own| {
        (own.client == visit.full_name() || own.client == crate::records::UNKNOWN_CLIENT)
            && !own.servers.is_disjoint(&track.servers)
    });
    let is_alike = match (&logged.symptom, &logged.reason) {
        (None, Some(_)) if seen.reason.is_some() && seen.symptom.is_none() => {
            seen.reason == logged.reason
                || seen.status.is_some() && (seen.status, &seen.response_flag) == (logged.status, &logged.response_flag)
        }
        (None, Some(reason)) => {
            seen.symptom.is_none()
                && (seen.candidates.iter().any(|own| own.reason == *reason) || seen.status == logged.status)
        }
        // The gateway's own answer is no application's.
        (None, None) => {
            seen.symptom.is_none()
                && seen.class == Class::Rejected.code()
                && seen.status.is_none_or(|own| Some(own) == logged.status)
        }
        (Some(_), _) => seen.symptom == logged.symptom || seen.status == logged.status,
    };
    let is_near = seen.first.duration_since(logged.last) <= MAX_DISTANCE
        && logged.first.duration_since(seen.last) <= MAX_DISTANCE;
    (is_at_gateway || is_behind)
        && is_alike
        && is_near
        && !seen.is_hidden_by_retries()
        && seen.traffic == Traffic::App.code()
}

/// `count` is the number of logged requests that the problem stands for.
fn merge(seen: &mut Problem, logged: Problem, count: u64) {
    // Connections stand for any number of requests.
    if count > seen.count {
        let gateway = logged.tracks.first().map(|track| track.client.clone());
        if let Some(track) =
            seen.tracks.iter_mut().max_by_key(|track| (Some(&track.client) == gateway.as_ref(), track.count))
        {
            track.count += count - seen.count;
        }
        (seen.count, seen.scope) = (count, logged.scope);
        seen.sampled |= logged.sampled;
    }
    if seen.reason.is_none() && seen.symptom.is_none() && logged.reason.is_some() {
        (seen.class, seen.reason, seen.cause) = (logged.class, logged.reason, logged.cause);
        (seen.explanation, seen.remedy) = (logged.explanation, logged.remedy);
        (seen.candidates, seen.proxy_logs) = (Vec::new(), Vec::new());
    }
    if logged.state == ProblemState::Failing && logged.last.duration_since(seen.last) > SignedDuration::ZERO {
        (seen.state, seen.works_since, seen.idle) = (ProblemState::Failing, None, false);
    }
    (seen.first, seen.last) = (seen.first.min(logged.first), seen.last.max(logged.last));
    // The client got the logged errors, whatever the gateway has retried. Further ones can be tries.
    seen.may_count_tries = count < seen.count && (seen.may_count_tries || seen.hidden_by_retries.is_none());
    seen.hidden_by_retries.get_or_insert(false);
    // Inside TLS, the kernel can infer a flag, but no status.
    let has_flag = |flag: &String| logged.responses.iter().any(|own| own.split([' ', ',']).any(|part| part == flag));
    if seen.responses.is_empty() || seen.status.is_none() && seen.responses.iter().all(has_flag) {
        seen.responses = logged.responses;
    }
    seen.status = seen.status.or(logged.status);
    if seen.hosts.is_empty() {
        seen.hosts = logged.hosts;
    }
}

/// Returns `None` without a failure in the time range.
fn to_problem(inquiry: Inquiry<'_>, failure: &LoggedFailure) -> Option<Problem> {
    let in_range: Vec<_> = failure.times.iter().filter(|(time, _)| inquiry.range.contains(*time)).collect();
    let (first, last) = (in_range.first()?.0, in_range.last()?.0);
    let count = in_range.iter().map(|(_, count)| *count).fold(0, u64::saturating_add);
    let service = failure.service.as_ref().and_then(|(host, _)| inquiry.name_service(host));
    let servers = service.as_ref().map_or_default(|own| inquiry.list_servers(own));
    let to = match (&failure.service, &service) {
        (Some((_, 0)), Some(name)) => format!("svc/{name}"),
        (Some((_, port)), Some(name)) => format!("svc/{name}:{port}"),
        (Some((host, port)), None) => format!("{host}:{port}"),
        (None, _) => match failure.hosts.first() {
            Some(host) if failure.hosts.len() == 1 => host.to_string(),
            _ => failure.gateway.clone(),
        },
    };
    let (namespace, workload) = failure.gateway.split_once('/')?;
    let visit = GatewayVisit {
        namespace: namespace.into(),
        workload: workload.into(),
        host: failure.hosts.first().cloned(),
        unreadable: failure.is_tls,
        backends: servers.iter().cloned().collect(),
        depends_on_request: true,
        ..GatewayVisit::default()
    };
    let spans: Vec<_> = in_range.iter().map(|(time, _)| TimeRange::at(*time)).collect();
    let silence = if failure.works_since.is_some() { SignedDuration::ZERO } else { MIN_SILENCE };
    let is_stopped = has_ceased(&spans, silence, inquiry.range.until);
    let (text, reason, cause) = match failure.verdict {
        LoggedVerdict::Forwarded => (Symptom::ApplicationError.text(), None, None),
        LoggedVerdict::Named(reason, cause) => (reason_text(reason, cause), Some(reason), cause),
        LoggedVerdict::Unexplained => (rejected_text(), None, None),
    };
    let is_forwarded = failure.verdict == LoggedVerdict::Forwarded;
    let writer = if failure.is_by_sidecar { "destination-proxy" } else { "gateway" };
    let (explanation, remedy) = if is_forwarded {
        (
            "The gateway has forwarded an error of the backend's application or of its sidecar.",
            "Read the logs of the backend's pods.",
        )
    } else {
        (text.explanation, text.remedy)
    };
    let track = FailureTrack {
        addresses: std::collections::BTreeSet::new(),
        client: failure.gateway.clone(),
        is_from_gateway: true,
        may_forward: true,
        has_workload: true,
        servers,
        count,
        watched_since: failure.watched_since,
        last_worked: None,
        has_recovered: failure.works_since.is_some(),
        times: failure.times.clone(),
    };
    Some(Problem {
        state: if is_stopped { ProblemState::Stopped } else { ProblemState::Failing },
        works_since: failure.works_since.filter(|_| is_stopped),
        witnesses: [failure.witness].into(),
        tracks: vec![track],
        hidden_by_retries: Some(false),
        class: if is_forwarded { "mesh-routed" } else { "rejected" }.into(),
        reason: reason.map(|own| own.code().into()),
        cause: cause.map(|own| own.code().into()),
        symptom: is_forwarded.then(|| Symptom::ApplicationError.code().into()),
        ended_at: (!is_forwarded).then(|| writer.into()),
        written_by: (!is_forwarded).then(|| writer.into()),
        scope: "failure".into(),
        status: failure.status,
        response_flag: failure.flag.clone().map(Into::into),
        responses: failure.responses.iter().cloned().collect(),
        traffic: "app".into(),
        from: failure.clients.iter().cloned().collect(),
        to,
        hosts: failure.hosts.iter().cloned().collect(),
        gateway: Some(Box::new(visit)),
        count,
        sampled: failure.is_partial,
        first,
        last,
        explanation: format!("{explanation} {}", describe_evidence(failure)),
        remedy: remedy.to_owned(),
        ..Problem::default()
    })
}

fn describe_evidence(LoggedFailure { witness, proxy, details, requests, .. }: &LoggedFailure) -> String {
    if *witness == Witness::Counters {
        return format!("The counter of {proxy} rose between two readings.");
    }
    let named = requests
        .iter()
        .take(3)
        .map(|(host, prefix)| if prefix == "/" { host.to_string() } else { format!("{host}{prefix}") });
    let requests = list_choices(&named.collect::<Vec<_>>());
    let requests = if requests.is_empty() { requests } else { format!(" for {requests}") };
    let details = details.as_ref().map_or_else(|| "these answers".to_owned(), |details| format!("`{details}`"));
    format!("The access log of {proxy} has {details}{requests}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_removes_the_doubt_about_tries_only_if_it_has_all_requests() {
        for (hidden_by_retries, may_count_tries, logged, expected) in [
            (None, false, 10, true),
            (None, false, 30, false),
            (Some(false), true, 10, true),
            (Some(false), true, 40, false),
            (Some(false), false, 10, false),
        ] {
            let mut seen = Problem { count: 30, hidden_by_retries, may_count_tries, ..Problem::default() };
            merge(&mut seen, Problem::default(), logged);
            assert_eq!(seen.may_count_tries, expected, "{hidden_by_retries:?} {may_count_tries} {logged}");
        }
    }
}
