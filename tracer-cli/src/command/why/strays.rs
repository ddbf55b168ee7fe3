//! Applies the marks of stray clients, which the daemon on the gateway's node sets, to the reports of an answer.

use super::series::{Report, Series};
use crate::command::text::count;
use crate::records::RecordStanding::{Failed, Stray};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::Problem;

/// The time before a recognized outage in which equal failures belong to it.
const ONSET: SignedDuration = SignedDuration::from_mins(5);

/// Takes the mark from the first failures of an outage, and from the series that the user has asked about.
pub(super) fn judge_strays(series: &[Series], reports: &mut Vec<Report>, is_asked: impl Fn(&Series) -> bool) {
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

/// Returns the line of a text answer, if there are stray clients.
pub(super) fn describe_strays(strays: &[Problem]) -> Option<String> {
    let calls = count(strays.iter().map(|own| own.count).reduce(u64::saturating_add)?, "failed call");
    let gateways: BTreeSet<_> = strays.iter().filter_map(|own| Some(own.gateway.as_ref()?.full_name())).collect();
    let only = gateways.first().filter(|_| gateways.len() == 1);
    let place = only.map_or("gateways", String::as_str);
    Some(format!("not counted: {calls} of scanners or broken outside clients at {place}; show them with --all"))
}
