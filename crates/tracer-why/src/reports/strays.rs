//! Applies the marks of stray clients, which the daemon on the gateway's node sets, to the reports of an answer.

use super::series::{Report, Series};
use super::state::REPORT_DELAY;
use super::tries::ClientWatch;
use crate::phrases::count;
use crate::records::RecordStanding::{Failed, Stray};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::Problem;
use tracer_istio::verdict::Class;

/// The time before a recognized outage in which equal failures belong to it.
const ONSET: SignedDuration = SignedDuration::from_mins(5);
/// No daemon recognizes an outage by fewer failures.
const MIN_JUDGED: u64 = 3;

/// Takes the mark from the first failures of an outage, and from the series that the user has asked about.
pub(crate) fn judge_strays(
    series: &[Series],
    watch: &ClientWatch<'_>,
    reports: &mut Vec<Report>,
    is_asked: impl Fn(&Series) -> bool,
) {
    let client_of = |report: &Report| (series[report.series].client_ip, &series[report.series].key.host);
    let clients: HashSet<_> = reports.iter().filter(|report| report.standing == Stray).map(client_of).collect();
    if clients.is_empty() {
        return;
    }
    // A client with `hostNetwork` is also seen by its own node, as a request that ends without an answer or a reason.
    reports.retain(|report| {
        let Series { key, newest, .. } = &series[report.explained_by];
        let is_unexplained = key.problem.reason.is_none() && key.response.is_none() && newest.gateway.is_some();
        let is_alone = key.by_source && report.standing == Failed && !report.is_confirmed;
        !(is_alone && key.has_failure && is_unexplained && clients.contains(&client_of(report)))
    });
    let fault_of = |report: &Report| (&series[report.explained_by].key.problem, &series[report.series].key.host);
    let reason_of = |report: &Report| &series[report.explained_by].key.problem.reason;
    let (mut reasons, mut judged) = (HashSet::new(), HashMap::<_, HashMap<_, u64>>::new());
    let mut marking = HashSet::new();
    for report in reports.iter().filter(|report| report.standing == Stray) {
        marking.insert(find_daemon(report));
        reasons.extend([reason_of(report), &None].map(|reason| (client_of(report), reason)));
        if report.since >= watch.asked_since {
            let count = judged.entry(fault_of(report)).or_default().entry(find_daemon(report)).or_default();
            *count = count.saturating_add(report.count);
        }
    }
    for report in reports.iter_mut().filter(|report| report.standing == Failed) {
        let own = &series[report.series];
        let is_known_stray = own.newest.gateway.is_some()
            && own.key.problem.class == Class::Rejected.code()
            && reasons.contains(&(client_of(report), reason_of(report)));
        // The gateway's node may still be judging the latest calls.
        let is_pending =
            own.key.by_source && !report.is_confirmed && watch.now.duration_since(report.since) < REPORT_DELAY;
        // Older releases mark nothing. Their failures before the question do not remain if equal ones are stray now.
        let is_overruled = report.time < watch.asked_since
            && judged.get(&fault_of(report)).is_some_and(|daemons| {
                !marking.contains(&find_daemon(report)) && daemons.values().any(|count| *count >= MIN_JUDGED)
            });
        if is_known_stray && is_pending || is_overruled && (is_known_stray || own.has_outside_client) {
            report.standing = Stray;
        }
    }
    let mut outages: HashMap<_, (Timestamp, Timestamp)> = HashMap::new();
    for report in reports.iter().filter(|report| report.standing == Failed) {
        let (first, last) = outages.entry(fault_of(report)).or_insert((report.since, report.time));
        (*first, *last) = (report.since.min(*first), report.time.max(*last));
    }
    for report in reports.iter_mut().filter(|report| report.standing == Stray) {
        let outage = outages.get(&fault_of(report));
        if outage.is_some_and(|(first, last)| first.duration_since(report.time) <= ONSET && report.since <= *last)
            || is_asked(&series[report.series])
        {
            report.standing = Failed;
        }
    }
}

fn find_daemon(report: &Report) -> Option<u32> {
    report.order.map(|order| order.daemon)
}

/// Returns the line of a text answer, if there are stray clients.
pub fn describe_strays(strays: &[Problem]) -> Option<String> {
    let calls = count(strays.iter().map(|own| own.count).reduce(u64::saturating_add)?, "failed call");
    let gateways: BTreeSet<_> = strays.iter().filter_map(|own| Some(own.gateway.as_ref()?.full_name())).collect();
    let only = gateways.first().filter(|_| gateways.len() == 1);
    let place = only.map_or("gateways", String::as_str);
    Some(format!("not counted: {calls} of scanners or broken outside clients at {place}; show them with --all"))
}
