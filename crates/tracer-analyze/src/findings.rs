//! Simulates the implied calls, and turns those that fail into findings.
//!
//! | module | job |
//! |---|---|
//! | `judge` | whether a call fails, and how sure that is |
//! | `fixes` | the changes of objects that repair the calls to one server |
//! | `scrapes` | the changes that repair a scrape without opening its port |

mod fixes;
mod judge;
mod scrapes;

use crate::NOW;
use crate::call::{BY_IP, CallDetail, Certainty, ImpliedCall};
use crate::chart::{Chart, pod_ip};
use crate::check::FindingCheck;
use crate::report::AnalysisReport;
use fixes::FixPlanner;
use judge::{FailedWay, judge};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use tracer_api::Severity;
use tracer_apps::FirstBytes;
use tracer_istio::mesh::index::Index;

/// The largest number of servers for which the fixes of hints and guesses are planned. Planning takes most of the time.
const MAX_HINTED_SERVERS: usize = 100;

/// The largest number of servers whose fixes are planned together.
const MAX_JOINED: usize = 16;

type FailuresByServer<'c> = BTreeMap<&'c str, Vec<FailureGroup<'c>>>;

/// The failures that one finding reports.
struct FailureGroup<'c> {
    call: &'c ImpliedCall,
    severity: Severity,
    ways: Vec<FailedWay<'c>>,
}

/// Adds the findings about the calls.
pub(crate) fn simulate(chart: &Chart<'_>, index: &mut Index, mut calls: Vec<ImpliedCall>, report: &mut AnalysisReport) {
    calls.retain(|call| !call.ways.is_empty());
    calls.sort_by_key(|call| call.certainty);
    if let Some(base) = &report.base {
        for call in &mut calls {
            base.add_former_wire(index, call);
        }
    }
    let mut by_server = FailuresByServer::new();
    let (mut positions, mut failed_ports, mut failed_addresses) = (HashMap::new(), HashSet::new(), HashMap::new());
    for call in find_distinct(index, &calls) {
        let failure = judge(index, call, report);
        let needs_finding = report.add_call(chart, index, call, failure.as_ref().map(|(severity, _)| *severity));
        let Some((severity, ways)) = failure.filter(|_| needs_finding) else { continue };
        let FailedWay { way, verdict, .. } = &ways[0];
        let port = (&way.client.name, &call.server, (&way.host, &way.path), way.call.to, verdict.reason);
        // Another finding about this address says as much as one about its unknown clients.
        let known = failed_addresses.get(&(way.call.to, verdict.reason)).filter(|known| **known <= severity);
        let has_own_place = call.check == FindingCheck::Scrape || call.rule().is_some();
        if !failed_ports.insert((port, has_own_place.then_some(&call.place)))
            || known.is_some() && call.check == FindingCheck::Service
        {
            continue;
        }
        failed_addresses.insert((way.call.to, verdict.reason), known.copied().unwrap_or(severity));
        let groups = by_server.entry(&call.server).or_default();
        let key = (&call.server, &call.place, &call.message, severity, verdict.reason, verdict.cause());
        let position = *positions.entry(key).or_insert(groups.len());
        if position == groups.len() {
            groups.push(FailureGroup { call, severity, ways: Vec::new() });
        }
        groups[position].ways.extend(ways);
    }
    index.group_pods();
    let scrapes = scrapes::plan_scrapes(chart, index, &calls, by_server.values().flatten());
    let (mut planner, mut hinted_servers) = (FixPlanner { chart, index, scrapes, with_companions: HashSet::new() }, 0);
    for (server, mut groups) in join_servers(chart, planner.index, by_server) {
        groups.sort_by_key(|group| group.severity);
        let shown = groups.partition_point(|group| report.shows_guesses || group.severity != Severity::Guess);
        hinted_servers += usize::from(groups[..shown].iter().any(|group| group.severity != Severity::Error));
        let planned = groups[..shown]
            .partition_point(|group| group.severity == Severity::Error || hinted_servers <= MAX_HINTED_SERVERS);
        // The fix of an error must not contain what only a hint needs.
        let mut start = 0;
        for alike in groups[..planned].chunk_by(|a, b| a.severity == b.severity) {
            planner.add_findings(&groups[..start + alike.len()], start, report);
            start += alike.len();
        }
        for group in &groups[planned..] {
            planner.add_without_fix(group, report);
        }
        if planned < shown {
            report.add_note(
                "there are many hints, so analyze these servers alone to get the fixes of their hints",
                server,
            );
        }
    }
}

/// Joins the failures of the servers behind one headless Service, because their fixes can change that Service.
fn join_servers<'c>(chart: &Chart<'_>, index: &Index, by_server: FailuresByServer<'c>) -> FailuresByServer<'c> {
    let mut sharing: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for workload in &chart.workloads {
        let Some((server, _)) = by_server.get_key_value(&*workload.name) else { continue };
        for (service, ..) in
            index.services_with_endpoint(pod_ip(&workload.pods[0])).filter(|(own, ..)| own.is_headless())
        {
            sharing.entry(&service.key).or_default().insert(server);
        }
    }
    let mut shared: Vec<_> = sharing.into_values().filter(|servers| servers.len() <= MAX_JOINED).collect();
    shared.sort_by_key(BTreeSet::len);
    // The largest set comes last, so it decides.
    let first: HashMap<&str, &str> = shared
        .iter()
        .flat_map(|servers| servers.iter().copied().zip(servers.first().copied().into_iter().cycle()))
        .collect();
    let mut joined = FailuresByServer::new();
    for (server, groups) in by_server {
        joined.entry(first.get(server).copied().unwrap_or(server)).or_default().extend(groups);
    }
    joined
}

/// Returns the first of the calls that a proxy cannot distinguish.
fn find_distinct<'c>(index: &Index, calls: &'c [ImpliedCall]) -> Vec<&'c ImpliedCall> {
    let (mut seen, mut evident) = (HashSet::new(), HashSet::new());
    let mut distinct = Vec::new();
    for call in calls {
        let first = &call.ways[0];
        let port = (&first.client.name, &call.server, first.call.to.port);
        // A guess about the peers adds nothing where the manifests show how they call this port.
        let is_guess = call.check == FindingCheck::Peers && call.certainty != Certainty::Sure;
        let route = match first.wire {
            FirstBytes::Tcp | FirstBytes::ServerFirst if index.pod_at(first.call.to.ip, NOW).is_some() => BY_IP,
            _ => first
                .host
                .split_once('.')
                .filter(|_| call.check == FindingCheck::Peers)
                .map_or(&*first.host, |(_, rest)| rest),
        };
        let has_own_request = call.check == FindingCheck::Route || matches!(call.detail, CallDetail::Correction(..));
        let request = has_own_request.then_some((&first.call.request, &first.call.sends));
        let source = (call.check == FindingCheck::Scrape).then_some(&call.place);
        if !(is_guess && evident.contains(&port))
            && seen.insert((port, route, first.wire, first.call.circumstances, request, source))
        {
            distinct.push(call);
        }
        if call.is_sure() && call.ways.iter().all(|way| way.call.to == first.call.to) {
            evident.insert(port);
        }
    }
    distinct
}
