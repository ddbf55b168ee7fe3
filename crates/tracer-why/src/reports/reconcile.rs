//! Matches the reports that the client's node and the server's node make of the same failed requests.
//!
//! The two reports share no id: the proxies pool their connections, and each node combines repeated failures on its
//! own. So reports match by their endpoints, their verdicts and their times. A matched request counts once, with the
//! verdict of the node that knows more.

use super::series::{NO_ANSWER, ProblemKey, Report, ReportKind, Series};
use jiff::SignedDuration;
use std::collections::{BTreeSet, HashMap};
use tracer_istio::verdict::{Cause, Class, Reason};
use tracer_istio::walk::outcome::Component;

/// The longest time between two reports of one request. A verdict may take 12 seconds, and the clocks of nodes differ.
pub(crate) const MAX_DISTANCE: SignedDuration = SignedDuration::from_secs(15);

/// The relation of a destination's series to a source's series that may have the same requests.
#[derive(Clone, Copy, Debug)]
struct Counterpart {
    destination: usize,
    /// The one of the two series that knows more.
    explained_by: usize,
    /// Whether that verdict also applies to the requests that only one node counted.
    explains_all: bool,
    /// Whether the verdicts differ, so that only the client, the server and the time connect the two series.
    is_by_time: bool,
}

/// Returns the reports with their final verdicts and counts. A request that both nodes reported stays in the source's
/// report, because that report names the client.
pub(crate) fn reconcile(series: &[Series], mut reports: Vec<Report>) -> Vec<Report> {
    reports.sort_by_key(|report| (report.time, report.series));
    let mut sources = Vec::new();
    let mut destinations: Vec<Vec<Report>> = vec![Vec::new(); series.len()];
    for report in reports {
        if series[report.series].key.by_source { &mut sources } else { &mut destinations[report.series] }.push(report);
    }
    let counterparts = find_counterparts(series);
    let mut result = Vec::new();
    for by_time in [false, true] {
        for source in &mut sources {
            for counterpart in counterparts[source.series].iter().filter(|own| own.is_by_time == by_time) {
                let Counterpart { destination, explained_by, explains_all, .. } = *counterpart;
                // One node reports each request only once, unless it cannot match the two sockets of an older connection.
                let is_same_client = series[destination].client_ip == series[source.series].client_ip;
                let is_other_node = series[destination].key.node != series[source.series].key.node;
                for other in find_near(&mut destinations[destination], source) {
                    let is_free = source.paired_with.is_none() && other.paired_with.is_none();
                    let is_twice = is_other_node || is_same_client && source.is_older && other.is_older;
                    let both = if is_twice && is_free { source.count.min(other.count) } else { 0 };
                    if both > 0 {
                        let standing =
                            source.standing.join(other.standing, !series[destination].client_ip.is_unspecified());
                        result.push(Report {
                            explained_by,
                            standing,
                            count: both,
                            served_by: Some(destination),
                            ..*source
                        });
                        source.count -= both;
                        other.count -= both;
                        if other.kind == ReportKind::RepeatedFlows {
                            // The rest is known to be missing from the source's count.
                            other.kind = ReportKind::Flow;
                        }
                    }
                    other.route = other.route.or(source.route.filter(|_| explains_all));
                    for report in [&mut *source, other] {
                        if (explains_all || report.is_reminder) && report.explained_by == report.series {
                            report.explained_by = explained_by;
                        }
                    }
                }
            }
        }
    }
    result.extend(sources.into_iter().chain(destinations.into_iter().flatten()));
    result.retain(|report| (report.count > 0 || report.is_reminder) && report.kind != ReportKind::Related);
    result
}

/// Returns those of the sorted `reports` that are close in time to `source`.
fn find_near<'r>(reports: &'r mut [Report], source: &Report) -> impl Iterator<Item = &'r mut Report> + use<'r> {
    let Report { since, time, .. } = *source;
    let first = reports.partition_point(|report| since.duration_since(report.time) > MAX_DISTANCE);
    reports[first..].iter_mut().take_while(move |report| report.since.duration_since(time) <= MAX_DISTANCE)
}

/// Returns the counterparts of each series, the most certain ones first. A destination's series has none.
fn find_counterparts(series: &[Series]) -> Vec<Vec<Counterpart>> {
    let mut by_server: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, destination) in series.iter().enumerate().filter(|(_, series)| !series.key.by_source) {
        for name in &destination.server_names {
            by_server.entry(name).or_default().push(index);
        }
    }
    let find = |(index, source): (usize, &Series)| {
        let names = source.server_names.iter().filter(|_| source.key.by_source);
        let same_server = names.filter_map(|name| by_server.get(&**name)).flatten().copied();
        let same_call: BTreeSet<usize> = same_server.filter(|other| is_same_call(source, &series[*other])).collect();
        let mut found: Vec<_> = same_call
            .into_iter()
            .filter_map(|other| compare(series, index, other).or_else(|| join_by_time(series, index, other)))
            .collect();
        found.sort_by_key(|found| {
            let other = &series[found.destination];
            (!found.explains_all, other.key.problem.reason.is_none(), other.client_ip.is_unspecified())
        });
        found
    };
    series.iter().enumerate().map(find).collect()
}

/// Returns whether two series about one server can have the same requests. Two reports of a flow without failed
/// requests are left alone: they are matched exactly by their handshake, unless the connect failed or a tunnel hides
/// it.
pub(crate) fn is_same_call(source: &Series, destination: &Series) -> bool {
    let client = destination.client_ip;
    let is_tunnelled = destination.key.problem.reason.as_deref() == Some(Reason::AmbientHbone.code());
    let called_pod = source.server_pod.as_ref().filter(|_| !names_pod_behind(source, destination));
    (source.key.has_failure || destination.key.has_failure || destination.is_only_syn || is_tunnelled)
        && (client.is_unspecified() || client == source.client_ip)
        && !is_other_answer(source, destination)
        && source.key.problem.traffic == destination.key.problem.traffic
        && called_pod.zip(destination.server_pod.as_ref()).is_none_or(|(one, other)| one == other)
        && source.key.host.as_ref().zip(destination.key.host.as_ref()).is_none_or(|(one, other)| one == other)
        && source.pod_port.zip(destination.pod_port).is_none_or(|(one, other)| one == other)
}

/// Returns whether `source` has called the Service of the gateway that reports `destination`, and names its backend's pod.
fn names_pod_behind(source: &Series, destination: &Series) -> bool {
    let [Some(called), Some(reporter)] = [source, destination].map(|own| own.newest.gateway.as_ref()) else {
        return false;
    };
    let failed = source.newest.failure.as_ref().and_then(|failure| failure.server.as_ref());
    source.pod_port.is_none()
        && called.full_name() == reporter.full_name()
        && failed.is_some_and(|pod| *pod.namespace != *called.namespace || *pod.workload != *called.workload)
}

/// Returns whether the server's side sent a 4xx or a denial, and the client got something else. A proxy forwards both.
pub(crate) fn is_other_answer(source: &Series, destination: &Series) -> bool {
    let status = |series: &Series| series.statuses()?.0;
    if source.statuses().is_some_and(|(_, grpc_status)| grpc_status.is_some()) {
        return destination.is_denial() && !source.is_denial();
    }
    if destination.is_denial() && !source.is_denial() && status(source) >= Some(400) {
        return true;
    }
    status(source).zip(status(destination)).is_some_and(|(got, sent)| got != sent && sent / 100 == 4)
}

/// Compares the verdicts of two series. Returns `None` if they cannot describe the same request.
fn compare(series: &[Series], source: usize, destination: usize) -> Option<Counterpart> {
    let found =
        |explained_by, explains_all| Some(Counterpart { destination, explained_by, explains_all, is_by_time: false });
    let [client_side, server_side] = [source, destination].map(|index| &series[index]);
    let (ours, theirs) = (&client_side.key.problem, &server_side.key.problem);
    let more_detailed = if rank_details(server_side) > rank_details(client_side) { destination } else { source };
    let is_same_status = client_side.statuses() == server_side.statuses();
    if theirs.symptom.is_some() {
        let failure = client_side.newest.failure.as_ref();
        let is_local =
            failure.is_some_and(|failure| failure.written_by.as_deref() == Some(Component::SourceProxy.code()));
        return match (&ours.symptom, &ours.reason) {
            _ if !is_same_status || is_local => None,
            (Some(_), _) if ours.symptom == theirs.symptom => found(source, true),
            (None, None) => found(destination, false),
            _ => None,
        };
    }
    if ours.class != Class::Rejected.code() || theirs.class != Class::Rejected.code() {
        return None;
    }
    match (&ours.reason, &theirs.reason) {
        (Some(one), Some(other)) if one == other => found(more_detailed, true),
        (None, Some(reason)) if has_candidate(ours, reason) => found(destination, true),
        (Some(reason), None) if has_candidate(theirs, reason) => found(source, true),
        (None, _) if ours.candidates.is_empty() => found(destination, false),
        (_, None) if theirs.candidates.is_empty() => found(source, false),
        (None, None) if theirs.candidates.iter().any(|(_, reason, _)| has_candidate(ours, reason)) => {
            found(source, false)
        }
        _ => None,
    }
}

/// Joins two rejections with different verdicts, if the server's node names the client. The client's node decides, unless
/// it saw only that no answer came, or the application has not even read the request.
fn join_by_time(series: &[Series], source: usize, destination: usize) -> Option<Counterpart> {
    let [client_side, server_side] = [source, destination].map(|index| &series[index]);
    let (ours, theirs) = (&client_side.key.problem, &server_side.key.problem);
    let can_be_same = ours.class == Class::Rejected.code()
        && theirs.class == Class::Rejected.code()
        && client_side.was_forwarded()
        && !server_side.client_ip.is_unspecified();
    let is_frozen = theirs.cause.as_deref() == Some(Cause::RequestUnread.code());
    let knows_less = is_frozen || ours.reason.as_deref() == Some(NO_ANSWER) && theirs.reason.is_some();
    let explained_by = if knows_less { destination } else { source };
    can_be_same.then_some(Counterpart { destination, explained_by, explains_all: false, is_by_time: true })
}

fn has_candidate(problem: &ProblemKey, wanted: &str) -> bool {
    problem.candidates.iter().any(|(_, reason, _)| reason == wanted)
}

/// Ranks two series with the same reason: the path through a gateway counts most, then a cause, then a patch.
fn rank_details(series: &Series) -> (u8, bool, bool) {
    let has_patch = series.newest.failure.as_ref().is_some_and(|failure| failure.fix.is_some());
    (series.rank_gateway(), series.key.problem.cause.is_some(), has_patch)
}
