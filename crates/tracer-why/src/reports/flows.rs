//! Collects the flows and the failed requests of the subject, which is the pod, workload or Service that the user asks
//! about.
//!
//! Records may arrive in any order, and more than once. If a flow has several records, the newest one counts. Failures
//! have the id of their flow, but each of them counts on its own.

use super::call::{FlowOrder, NO_SUCCESS, ObservedCall, hash, read_handshake, shows_success};
use super::folds::{FoldedCall, SubjectFolds, UnfoldedFlow, add_to_kinds};
use super::gateways::SeenGateways;
use super::problems::{FlowCount, group_problems};
use super::reconcile::reconcile;
use super::routes::ClientRoutes;
use super::series::{Report, ReportKind, Series, SeriesTable, is_http};
use super::state::{Success, Successes};
use super::strays::judge_strays;
use super::subject::{NameMatches, Subject};
use super::tries::{ClientWatch, judge_tries};
use crate::guard::ClassGuard;
use crate::records::names::RecordNames;
use crate::records::{
    ClientCalls, RecordStanding, RecordedGaps, ReportTraits, SourceLine, SourceState, TimeRange, UnreadLookups,
    describe_unproven, shared_handshake,
};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::{Candidate, Code, Gap, Line, PodPlaces, Problem, PublicCode, Record};
use tracer_engine::record::{DataplaneMode, EvidenceKind, Reporter, SeenFrom, Traffic};
use tracer_istio::impact::SentKind;
use tracer_istio::net::Name;
use tracer_istio::verdict::Class;
use tracer_recording::record_cache::RecordShape;

/// The largest number of assumptions that an answer lists.
const MAX_ASSUMPTIONS: usize = 3;
/// The largest number of shapes whose role is remembered.
const MAX_SHAPES: usize = 100_000;

/// The flows that were found in the time range, and the reasons why some may be missing.
#[derive(Debug, Default)]
pub struct SearchResult {
    pub(crate) flows: SubjectFlows,
    pub state: SourceState,
    /// Where the facts have the subject's pods. `None` if the source has no facts, or was not asked.
    pub places: Option<PodPlaces>,
    /// The number of nodes in the facts of tapes.
    pub tape_nodes: Option<u64>,
    /// The number of records of problems that may belong to the subject, but lack the name of a pod.
    pub(crate) unnamed_problems: u64,
    /// The number of the subject's flows during which kernel events were lost.
    pub(crate) flow_losses: u64,
    /// The first few assumptions on which the verdicts of the subject's records rest.
    pub(crate) assumptions: BTreeSet<String>,
    pub(crate) gaps: RecordedGaps,
    pub(crate) unread_lookups: UnreadLookups,
    pub(crate) roles: HashMap<RecordShape, RecordRole>,
}

/// What the records of one shape mean for the question.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RecordRole {
    Uncounted,
    /// A problem that may belong to the subject, but lacks the name of a pod.
    UnnamedProblem,
    OfSubject(CallTraits),
}

/// The call of a record, and its places in the tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTraits {
    call: ObservedCall,
    /// The index of the call in `ClientRoutes`.
    route: Option<usize>,
    /// Whether this is an application's flow whose answers no rule reads.
    is_opaque: bool,
    /// The index in `SeriesTable`, for a failure or a flow with a problem.
    series: Option<usize>,
}

/// The flows and the failed requests of the subject.
#[derive(Debug, Default)]
pub(crate) struct SubjectFlows {
    /// The data from the newest record of each flow. The key is a hash of the flow's id, because the id itself would
    /// take more memory.
    flows: HashMap<u64, LatestReport>,
    folds: SubjectFolds,
    /// The failures and the related records, by a hash of their id, their time and their series.
    failures: HashMap<u64, Report>,
    /// The hashes of the ids of the flows that had a failed request.
    flows_with_failures: HashSet<u64>,
    /// The DNS look-ups that worked after they had failed, and the second reports of flows that worked.
    other_successes: Vec<Success>,
    table: SeriesTable,
    routes: ClientRoutes,
    calls: ClientCalls,
    matches: NameMatches,
    nodes: BTreeSet<Name>,
    backing_workloads: BTreeSet<(String, String)>,
    pub(crate) gateways: SeenGateways,
    /// Whether a gateway has routed a call for the host that is the subject.
    has_served_host: bool,
}

/// The subject's reports, sorted by their standing.
#[derive(Debug)]
pub(crate) struct SubjectFindings {
    pub(crate) problems: Vec<Problem>,
    pub(crate) strays: Vec<Problem>,
    /// Present if an application's flow is `RecordStanding::Unproven`. For a guard, a possible outcome must fail it.
    pub(crate) gap: Option<Gap>,
}

#[derive(Clone, Copy, Debug)]
struct LatestReport {
    time: Timestamp,
    is_application: bool,
    is_opaque: bool,
    /// Present if the flow has a problem.
    problem: Option<Report>,
    /// Present if the record shows that the call worked.
    success: Option<Success>,
    /// The index of the call in `ClientRoutes`.
    route: Option<usize>,
    /// Present if the record stands for many flows: their number, and whether the source reported them.
    repeated: Option<(u64, bool)>,
    /// Present if the other node may report the same flow: the handshake as a number, and whether this is the source's.
    handshake: Option<(u64, bool)>,
}

impl SearchResult {
    /// Adds a line if it is a record.
    pub fn add_line(&mut self, line: &SourceLine, subject: &Subject, range: TimeRange) {
        if let Ok(Line::Record(record)) = &line.parsed {
            self.add_record(record, None, subject, range);
        }
    }

    /// Adds a record. With its `shape`, the next record of that shape takes less time.
    pub fn add_record(&mut self, record: &Record, shape: Option<RecordShape>, subject: &Subject, range: TimeRange) {
        let in_range = range.count_flows(record);
        if in_range == 0 {
            return;
        }
        let role = shape.and_then(|shape| self.roles.get(&shape).copied()).unwrap_or_else(|| {
            let role = self.find_role(record, subject);
            if self.roles.len() == MAX_SHAPES {
                self.roles.clear();
            }
            self.roles.extend(shape.map(|shape| (shape, role)));
            role
        });
        match role {
            RecordRole::Uncounted => {}
            RecordRole::UnnamedProblem => self.unnamed_problems += 1,
            RecordRole::OfSubject(traits) => {
                self.flows.add(record, traits, range);
                self.flow_losses += if record.events_lost > 0 { in_range } else { 0 };
            }
        }
    }

    /// Notes all that a record has in common with the others of its shape. The record is in the time range.
    fn find_role(&mut self, record: &Record, subject: &Subject) -> RecordRole {
        let names = RecordNames::from(record);
        let has_leg = |kind: &str| record.legs.iter().any(|leg| leg.kind == kind);
        if subject.is_in(&names) {
            if self.gaps.add(record) {
                return RecordRole::Uncounted;
            }
            self.flows.add_names(subject, &names, &record.node);
            self.state
                .peers
                .add_record(record, TimeRange::ALL, |server| server.is_none_or(|own| subject.includes(own)));
            self.unread_lookups.add_record(record);
            self.flows.has_served_host |=
                subject.is_host_of(&names) && names.backends().next().is_some() && !record.has_problem();
            let assumed = record.evidence.iter().filter(|line| line.kind == EvidenceKind::Assumed.code());
            let room = MAX_ASSUMPTIONS.saturating_sub(self.assumptions.len());
            self.assumptions.extend(assumed.take(room).map(|line| line.says.clone()));
            return RecordRole::OfSubject(self.flows.find_traits(record));
        }
        if RecordStanding::of(record) == RecordStanding::Stray {
            return RecordRole::Uncounted;
        }
        if let Some(gateway) = names.gateway.filter(|own| own.other_hosts && record.has_problem()) {
            self.flows.gateways.add_unnamed_failure(gateway);
            return RecordRole::Uncounted;
        }
        if let Some(gateway) =
            names.gateway.filter(|own| own.other_hosts && own.unreadable && record.seen_from == SeenFrom::Middle.code())
        {
            self.flows.gateways.add_older_tls(gateway);
        }
        // A server's address may just be unused, unless a sidecar accepted the call.
        let lacks_pod = names.client.lacks_pod() || names.server.lacks_pod() && has_leg("inbound");
        if lacks_pod && subject.needs_pod_names() && record.traffic == Traffic::App.code() && may_be_rejected(record) {
            RecordRole::UnnamedProblem
        } else {
            RecordRole::Uncounted
        }
    }

    /// Returns the number of nodes in the facts, or `None` if the source has no facts.
    pub(crate) fn count_cluster_nodes(&self) -> Option<u64> {
        self.state.count_cluster_nodes().or(self.tape_nodes)
    }
}

fn has_worked(record: &Record) -> bool {
    !record.has_problem()
        && record.class != Class::Undetermined.code()
        && shows_success(&record.basis, record.bytes_received, record.gateway.as_deref())
        && record.evidence.iter().all(|line| line.kind != NO_SUCCESS)
}

/// A gateway's TLS does not count: it is a gap unless a witness covers it.
pub(super) fn is_opaque(record: &Record) -> bool {
    let is_unread = record
        .first_bytes
        .as_ref()
        .map_or(record.class == Class::OpaqueTcp.code(), |own| own.send != SentKind::Unknown.code());
    record.traffic == Traffic::App.code()
        && record.gateway.is_none()
        && record.client.mesh != DataplaneMode::Gateway.code()
        && is_unread
        && !is_http(record)
}

fn may_be_rejected(record: &Record) -> bool {
    record.class == Class::Rejected.code()
        || record.has_problem() && record.candidates.iter().any(|own| own.class == Class::Rejected.code())
}

impl SubjectFlows {
    fn find_traits(&mut self, record: &Record) -> CallTraits {
        let call = record.into();
        if record.is_lookup_notice() {
            return CallTraits { call, route: None, series: None, is_opaque: false };
        }
        self.calls.add(record);
        let route = self.routes.add(call, &record.into(), (&record.class, record.reason.as_deref()), is_http(record));
        let series = (record.is_failure() || record.has_problem()).then(|| self.table.find_series(record));
        CallTraits { call, route, series, is_opaque: is_opaque(record) }
    }

    fn add(&mut self, record: &Record, traits: CallTraits, range: TimeRange) {
        let CallTraits { call, route, series, is_opaque } = traits;
        self.gateways.add_use(record, range);
        if record.is_lookup_notice() {
            let is_resolved = record.lookup.as_ref().is_some_and(|lookup| lookup.is_resolved() && !lookup.other_names);
            return self.other_successes.extend(is_resolved.then(|| Success {
                call,
                time: record.time,
                order: FlowOrder::of(&record.id),
            }));
        }
        if record.is_folded() {
            let is_application = record.traffic == Traffic::App.code();
            let common = FoldedCall { call, has_worked: has_worked(record), is_application, is_opaque, route };
            return self.folds.add(record, common, |time| range.contains(time));
        }
        let flow = hash(&*record.id);
        if record.is_failure() {
            self.flows_with_failures.insert(flow);
            return self.add_failure(record, traits, ReportKind::FailedRequests);
        }
        // If two records of a flow have the same time, keep the stored one, unless the new one corrects an earlier
        // verdict.
        let is_current =
            |last: &LatestReport| last.time > record.time || (last.time == record.time && record.revises.is_none());
        if self.flows.get(&flow).is_some_and(is_current) {
            return;
        }
        let repeated =
            record.repeated.as_ref().map(|repeated| (repeated.count, record.reporter == Reporter::Source.code()));
        let kind = if repeated.is_some() { ReportKind::RepeatedFlows } else { ReportKind::Flow };
        let problem = series.map(|series| self.table.add(series, record, kind, call, route));
        let is_application = record.traffic == Traffic::App.code();
        // If the flows of a record differ, its time may be that of another call than the one it describes.
        let is_anonymous = |field: &Code| field == "client" && record.gateway.is_some() && record.client.pod.is_none();
        let is_one_call = record.repeated.as_ref().is_none_or(|repeated| repeated.various.iter().all(is_anonymous));
        let (time, order) = (record.time, FlowOrder::of(&record.id));
        let success = (has_worked(record) && is_one_call).then_some(Success { call, time, order });
        let handshake = shared_handshake(record)
            .map(|handshake| (read_handshake(handshake), record.reporter == Reporter::Source.code()));
        self.flows.insert(
            flow,
            LatestReport { time, is_application, is_opaque, problem, success, route, repeated, handshake },
        );
    }

    /// Moves a flow out of its fold if its connection also has a record of its own, so that the two can be merged.
    fn unfold_shared_flows(&mut self) {
        if self.folds.is_empty() {
            return;
        }
        let handshakes = self.flows.values().filter_map(|flow| Some(flow.handshake?.0)).collect();
        for UnfoldedFlow { id, common, success, handshake } in self.folds.unfold(&handshakes) {
            let FoldedCall { call, has_worked, is_application, is_opaque, route } = common;
            self.flows.entry(id).or_insert(LatestReport {
                time: success.time,
                is_application,
                is_opaque,
                problem: None,
                success: has_worked.then_some(success),
                route,
                repeated: None,
                handshake: handshake.map(|handshake| (handshake, call.by_source)),
            });
        }
    }

    /// Keeps one of the two reports of each connection between nodes. A rejection gives way only to another one. The
    /// destination's report gets the route of the source's.
    pub(crate) fn merge_reports(&mut self) {
        self.unfold_shared_flows();
        // Nodes that share a kernel can report the same side of one connection. The first node's report counts.
        let series = &self.table.series;
        let find_side = |flow: &LatestReport| Some((flow.handshake?, &series[flow.problem?.series].key.node));
        let mut first_nodes = HashMap::new();
        for (side, node) in self.flows.values().filter_map(find_side) {
            let first = first_nodes.entry(side).or_insert(node);
            *first = node.min(*first);
        }
        self.flows.retain(|_, flow| find_side(flow).is_none_or(|(side, node)| first_nodes[&side] == node));
        let of_side = |by_source: bool| {
            let flows = self.flows.iter().filter_map(|(id, flow)| Some((flow.handshake?, id)));
            flows.filter(move |((_, side), _)| *side == by_source).map(|((handshake, _), id)| (handshake, *id))
        };
        let traits = |id: u64, by_source: bool| {
            let Some(report) = self.flows[&id].problem else {
                return ReportTraits { by_source, ..ReportTraits::default() };
            };
            let series @ Series { key, .. } = &self.table.series[report.series];
            let candidates = key.problem.candidates.iter().map(|(_, reason, _)| &**reason).collect();
            let (class, reason) = (&key.problem.class, key.problem.reason.as_deref());
            ReportTraits {
                class,
                reason,
                candidates,
                by_source,
                has_failure: key.has_failure,
                gateway_rank: series.rank_gateway(),
            }
        };
        let destinations: HashMap<u64, u64> = of_side(false).collect();
        let pairs = of_side(true).filter_map(|(handshake, id)| Some((id, *destinations.get(&handshake)?)));
        let ranked = pairs.map(|(source, destination)| {
            let (own, other) = (traits(source, true), traits(destination, false));
            let is_better = match [&own, &other].map(|report| report.class == Class::Rejected.code()) {
                [is_rejected, is_other_rejected] if is_rejected != is_other_rejected => is_rejected,
                _ => own.outranks(&other),
            };
            if is_better { (source, destination) } else { (destination, source) }
        });
        for (better, worse) in ranked.collect::<Vec<_>>() {
            let Some(removed) = self.flows.remove(&worse) else { continue };
            // A failure that the gateway's node explains is compared with the successes of that node.
            let has_worked = self.flows.get(&better).is_some_and(|flow| flow.success.is_some())
                && [better, worse].iter().all(|id| !self.flows_with_failures.contains(id));
            self.other_successes.extend(removed.success.filter(|_| has_worked));
            if let Some(report) = self.flows.get_mut(&better).and_then(|flow| flow.problem.as_mut()) {
                report.route = report.route.or(removed.route);
                if let Some(other) = removed.problem {
                    let [own_ip, other_ip] = [report.series, other.series].map(|at| self.table.series[at].client_ip);
                    report.standing = report.standing.join(other.standing, own_ip == other_ip);
                }
                report.is_confirmed |= removed.problem.is_some();
                let failed = removed.problem.map(|own| own.series).filter(|at| self.table.series[*at].key.has_failure);
                report.paired_with = report.paired_with.or(failed);
            }
        }
    }

    /// Notes the names of a record of the subject.
    fn add_names(&mut self, subject: &Subject, names: &RecordNames<'_>, node: &str) {
        self.matches.extend(subject.matches_in(names).map(|(index, namespace)| (index, namespace.to_owned())));
        self.backing_workloads.extend(subject.backing_workload(names));
        self.gateways.add(subject, names, node);
        if !self.nodes.contains(node) {
            self.nodes.insert(node.into());
        }
    }

    fn add_failure(&mut self, record: &Record, CallTraits { call, route, series, .. }: CallTraits, kind: ReportKind) {
        let series = series.unwrap_or_else(|| self.table.find_series(record));
        let report = self.table.add(series, record, kind, call, route);
        self.failures.entry(hash((&record.id, report.time, report.series, report.count))).or_insert(report);
    }

    /// Adds a record of a server's node that may explain a failure of the subject, although it does not name the
    /// client.
    pub(crate) fn add_related(&mut self, subject: &Subject, record: &Record) {
        let is_unnamed = record.reporter == Reporter::Destination.code() && !subject.is_in(&record.into());
        if is_unnamed && (record.class == Class::Rejected.code() || record.symptom.is_some()) {
            let traits = self.find_traits(record);
            self.add_failure(record, traits, ReportKind::Related);
        }
    }

    /// Returns the servers of the failures that only a client's node has reported, and without a reason. Also returns
    /// the time of the first of these failures. The result is `None` if there is no such failure.
    pub(crate) fn unexplained_servers(&self, subject: &Subject) -> Option<(BTreeSet<&str>, Timestamp)> {
        let (mut servers, mut first) = (BTreeSet::new(), None::<Timestamp>);
        for report in self.reconciled_reports() {
            let series = &self.table.series[report.explained_by];
            let is_open = series.key.by_source && series.key.has_failure && series.key.problem.reason.is_none();
            if is_open && !series.server_names.iter().any(|name| subject.includes(name)) {
                servers.extend(series.server_names.iter().map(String::as_str));
                first = Some(first.map_or(report.since, |first| first.min(report.since)));
            }
        }
        Some((servers, first?))
    }

    fn reconciled_reports(&self) -> Vec<Report> {
        let reports = self.flows.values().filter_map(|flow| flow.problem).chain(self.failures.values().copied());
        reconcile(&self.table.series, reports.collect())
    }

    /// Returns the number of all flows, including those without a problem, the number of the applications' flows
    /// among them, and that of the opaque ones among these.
    ///
    /// Each problem gets its own `FlowCount`, and so do the flows without a problem. A single `FlowCount` could give a
    /// total that is too small. For example, the source reports 10 repeated flows of one problem, and the destination
    /// reports 7 of another. The answer lists 17 flows, but a single `FlowCount` would keep only the larger number, 10.
    pub(crate) fn count(&self) -> [u64; 3] {
        let mut counts: HashMap<_, FlowCount> = HashMap::new();
        for &LatestReport { is_application, is_opaque, problem, repeated, .. } in self.flows.values() {
            let problem = problem.map(|report| &self.table.series[report.series].key.problem);
            let (count, by_source) = repeated.unwrap_or((1, true));
            counts.entry(([true, is_application, is_opaque], problem)).or_default().add(
                count,
                repeated.is_some(),
                by_source,
            );
        }
        let mut sums = self.folds.count();
        for ((kinds, _), count) in counts {
            add_to_kinds(&mut sums, kinds, count.total());
        }
        sums
    }

    pub(crate) fn matches(&self) -> &NameMatches {
        &self.matches
    }

    pub(crate) fn nodes(&self) -> Vec<Name> {
        self.nodes.iter().cloned().collect()
    }

    /// If the subject is a Service, returns the workloads behind it, so that `why` can search for their flows too.
    /// Leaves out a workload that has the same namespace and name as the Service, because the search for the Service's
    /// name already finds that workload.
    pub(crate) fn backing_workloads(&self) -> BTreeSet<(String, String)> {
        self.backing_workloads.clone()
    }

    /// Returns the problems, the most important first. `is_listed` selects the reports that belong to them.
    pub(crate) fn find_problems(
        &self,
        watch: &ClientWatch<'_>,
        guard: &ClassGuard,
        is_listed: impl Fn(RecordStanding) -> bool,
    ) -> SubjectFindings {
        let is_in_series = |id: &str, series| {
            self.flows.get(&hash(id)).and_then(|flow| flow.problem).is_some_and(|report| report.series == series)
        };
        let mut reports = self.reconciled_reports();
        judge_strays(&self.table.series, watch, &mut reports, |own| {
            let is_own_host = own.key.host.as_ref().is_some_and(|host| watch.subject.is_host(host));
            is_own_host && !self.has_served_host || watch.subject.is_address(own.client_ip)
        });
        judge_tries(&self.table.series, &self.routes, &self.calls, watch, &mut reports);
        let healthy = self.flows.iter().filter(|(id, _)| !self.flows_with_failures.contains(id));
        let folded = self.folds.find_successes(&reports, watch.sampled, &self.flows_with_failures);
        let others = folded.into_iter().chain(self.other_successes.iter().copied());
        let successes = Successes::new(&reports, healthy.filter_map(|(_, flow)| flow.success).chain(others));
        let group = |reports: &[Report]| {
            group_problems(&self.table.series, &self.routes, reports, &successes, watch, is_in_series)
        };
        let mut others: Vec<_> = reports.extract_if(.., |report| !is_listed(report.standing)).collect();
        let unproven = others.iter().filter(|report| report.standing == RecordStanding::Unproven);
        let unproven = unproven.map(|report| &self.table.series[report.series]).filter(|own| {
            let codes = own.key.problem.candidates.iter().cloned();
            let candidates: Vec<_> = codes.map(|(class, reason, cause)| Candidate { class, reason, cause }).collect();
            guard.fail_on.is_empty()
                || guard.find_open_outcome(own.key.problem.reason.as_deref(), &candidates, false).is_some()
        });
        let newest = unproven
            .filter(|own| own.key.problem.traffic == Traffic::App.code())
            .max_by_key(|own| (own.newest.time, &own.newest.id));
        let gap = newest.map(|own| describe_unproven(&own.client, &own.key.problem.to, &own.newest.id));
        others.retain(|report| report.standing == RecordStanding::Stray);
        SubjectFindings { problems: group(&reports), strays: group(&others), gap }
    }
}
