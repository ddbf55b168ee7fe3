//! Decides whether a problem still fails, has stopped or is fixed, and sorts the problems by that.
//!
//! Silence alone proves nothing: the client may have given up, or wait before its next try. So a problem is over only
//! if each of its calls has worked afterwards. `docs/failures.md` has the rules.

use super::call::{FlowOrder, ObservedCall};
use super::reconcile::MAX_DISTANCE;
use super::series::{Report, ReportKind};
use crate::records::TimeRange;
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use tracer_api::{Example, Problem, ProblemState, PublicCode};
use tracer_engine::record::Traffic;
use tracer_istio::verdict::{Cause, Class, Origin, Reason, ReasonTrait};

/// The time by which the record of a failure may follow the failure itself.
pub(crate) const REPORT_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// The shortest silence that ends a problem if no call has worked since, or if it has too few failures for an interval.
/// Prometheus scrapes once a minute by default.
pub(crate) const MIN_SILENCE: SignedDuration = SignedDuration::from_secs(70);
/// The longest silence that is awaited. The kubelet restarts a failing container after at most five minutes.
const MAX_SILENCE: SignedDuration = SignedDuration::from_mins(11);
/// The number of failures from which they have an interval, and are no accident of load balancing.
const MIN_SERIES: usize = 3;

/// A flow whose first request succeeded. Without HTTP, a flow that got through.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Success {
    pub(crate) call: ObservedCall,
    pub(crate) time: Timestamp,
    pub(crate) order: Option<FlowOrder>,
}

/// The times of the successful flows, on the routes that have a problem.
#[derive(Debug, Default)]
pub(crate) struct Successes {
    /// The sorted times of each call. A flow is listed under its own call, and under the less exact forms of that call.
    times: HashMap<ObservedCall, Vec<Timestamp>>,
    /// The newest flow of each call in `times`.
    newest: HashMap<ObservedCall, Success>,
    /// The sorted times at which a pair of pods worked for the first time, by the keys of `without_pods`.
    first_times: HashMap<ObservedCall, Vec<Timestamp>>,
}

/// The evidence that a failed call works again.
#[derive(Clone, Copy, Debug)]
struct Recovery {
    since: Timestamp,
    /// Whether the call never worked between its failures.
    is_clear_cut: bool,
}

/// The failures of one call, sorted by time. There is at least one.
struct FailedCall<'r> {
    call: ObservedCall,
    reports: Vec<&'r Report>,
}

impl Successes {
    pub(crate) fn new(reports: &[Report], flows: impl Iterator<Item = Success>) -> Self {
        let routes: HashSet<u64> = reports.iter().map(|report| report.call.route).collect();
        let mut successes = Self::default();
        for success @ Success { call, time, .. } in flows.filter(|success| routes.contains(&success.call.route)) {
            let any_payload = ObservedCall { payload: None, ..call };
            let forms = [call, any_payload, ObservedCall { by_source: false, ..any_payload }];
            // A gateway can end a call before it has seen a host.
            let without_host = forms.map(|form| form.host.map(|_| ObservedCall { host: None, ..form }));
            for form in forms.into_iter().chain(without_host.into_iter().flatten()) {
                successes.times.entry(form).or_default().push(time);
                let newest = successes.newest.entry(form).or_insert(success);
                if newest.time < time {
                    *newest = success;
                }
            }
        }
        for (call, times) in &mut successes.times {
            times.sort_unstable();
            times.dedup();
            for any_server in [false, true] {
                successes.first_times.entry(without_pods(*call, any_server)).or_default().extend(times.first());
            }
        }
        successes.first_times.values_mut().for_each(|times| times.sort_unstable());
        successes
    }

    /// Returns the first time after `time` at which the call worked.
    fn find_after(&self, call: ObservedCall, time: Timestamp) -> Option<Timestamp> {
        first_after(self.times.get(&call)?, time)
    }

    /// Returns the last time before `last` at which the call worked. Other pods of its workloads count before `first`.
    pub(crate) fn find_last_before(&self, call: ObservedCall, first: Timestamp, last: Timestamp) -> Option<Timestamp> {
        let call = ObservedCall { payload: None, by_source: false, ..call };
        let find =
            |times: Option<&Vec<Timestamp>>, end| times?[..times?.partition_point(|time| *time < end)].last().copied();
        find(self.times.get(&call), last).max(find(self.first_times.get(&without_pods(call, true)), first))
    }

    /// Returns whether the call has worked after `time`, also from a new pod of its client.
    pub(crate) fn has_worked_after(&self, call: ObservedCall, time: Timestamp) -> bool {
        let call = ObservedCall { payload: None, by_source: false, ..call };
        self.find_after(call, time).or_else(|| self.find_successor(call, false, time)).is_some()
    }

    /// Returns the first time after `time` at which the call began to work between other pods of the same workloads.
    fn find_successor(&self, call: ObservedCall, any_server: bool, time: Timestamp) -> Option<Timestamp> {
        first_after(self.first_times.get(&without_pods(call, any_server))?, time)
    }
}

fn without_pods(call: ObservedCall, any_server: bool) -> ObservedCall {
    ObservedCall { client: 0, server: if any_server { 0 } else { call.server }, ..call }
}

fn first_after(times: &[Timestamp], time: Timestamp) -> Option<Timestamp> {
    times.get(times.partition_point(|other| *other <= time)).copied()
}

/// Sets the state of a problem from its reports. `now` is the end of the time that the records cover. Until
/// `last_counted`, the problem may have failed without a record, so only a later silence or success counts.
pub(crate) fn judge_by_records(
    problem: &mut Problem,
    reports: &[&Report],
    successes: &Successes,
    last_counted: Option<Timestamp>,
    now: Timestamp,
) {
    let origin = origin_of(problem);
    // The pod's own state is the reason in most other cases, so a call to another pod proves nothing there.
    let any_server = origin != Origin::Runtime || has_trait(problem, ReasonTrait::DepartedPod);
    let (mut recoveries, mut open, mut is_failing) = (Vec::new(), Vec::<&Report>::new(), false);
    let mut only_open_connections = origin == Origin::Configuration;
    // Where a gateway ends TLS, a flow shows only that the handshake works.
    let is_before_request =
        matches!(reason_of(problem), Some(Reason::GatewayHandshakeFailed | Reason::GatewayNotListening));
    let depends_on_request = problem
        .gateway
        .as_ref()
        .is_some_and(|gateway| gateway.depends_on_request || gateway.unreadable && !is_before_request);
    let mut other_recoveries = Vec::new();
    for failed in group_by_call(reports, origin) {
        let recovery = failed.find_recovery(successes, any_server, now).and_then(|recovery| match last_counted {
            Some(last) if last >= recovery.since => {
                let since =
                    successes.find_after(failed.call, last).filter(|_| now.duration_since(last) > REPORT_DELAY)?;
                Some(Recovery { since, ..recovery })
            }
            _ => Some(recovery),
        });
        if depends_on_request {
            other_recoveries.push(recovery.map(|recovery| recovery.since));
        } else if let Some(recovery) = recovery {
            // A Service has several endpoints, so a single success may be luck.
            let is_one_server = failed.call.by_source && !problem.to.starts_with("svc/");
            let is_clear_cut = recovery.is_clear_cut && (is_one_server || count(&failed.reports) >= MIN_SERIES as u64);
            recoveries.push(Recovery { is_clear_cut, ..recovery });
            continue;
        }
        is_failing |= !is_overdue(&failed.reports, MIN_SILENCE, now);
        only_open_connections &= !depends_on_request && failed.has_only_open_connections(successes);
        open.extend(failed.reports);
    }
    if open.is_empty() {
        let is_fixed = origin == Origin::Configuration && recoveries.iter().all(|recovery| recovery.is_clear_cut);
        problem.state = if is_fixed { ProblemState::Fixed } else { ProblemState::Stopped };
        problem.works_since = recoveries.iter().map(|recovery| recovery.since).max();
        return;
    }
    let other_recoveries: Option<Vec<_>> = other_recoveries.into_iter().collect();
    problem.others_work_since = other_recoveries.into_iter().flatten().max();
    // Each pod of a CronJob fails only once, so the interval may show only in the reports of all clients.
    open.sort_by_key(|report| report.time);
    is_failing |= !is_overdue(&open, MIN_SILENCE, now);
    is_failing |= last_counted.is_some_and(|last| now.duration_since(last) <= MIN_SILENCE);
    problem.only_open_connections = only_open_connections && is_failing;
    problem.state = match is_failing {
        true if is_uncertain(problem) => ProblemState::Ongoing,
        true => ProblemState::Failing,
        false => ProblemState::Stopped,
    };
}

/// Corrects the state of a problem by a daemon's simulation of its calls, which is in `fix` and `limits`.
pub(crate) fn judge_by_simulation(problem: &mut Problem) {
    if has_changed_facts(problem) {
        // No route of the gateway fails in this way any more, so the path of the calls that work does not matter.
        let is_readable = problem.gateway.as_ref().is_some_and(|gateway| !gateway.unreadable);
        if let Some(since) = problem.others_work_since.take_if(|_| is_readable) {
            (problem.state, problem.works_since) = (ProblemState::Stopped, Some(since));
        }
        if problem.works_since.is_some() && origin_of(problem) != Origin::Runtime {
            problem.state = ProblemState::Fixed;
        }
    } else if problem.fix.patch.is_some() || has_fault_still(problem) {
        problem.idle = matches!(problem.state, ProblemState::Stopped | ProblemState::Fixed);
        (problem.state, problem.works_since, problem.only_open_connections) = (ProblemState::Failing, None, false);
    }
}

/// Returns whether a simulation has found the injected fault still in its route. A fault can spare some requests, so a
/// success proves nothing.
fn has_fault_still(problem: &Problem) -> bool {
    problem.cause.as_deref() == Some(Cause::FaultInjected.code()) && problem.patch_unknown.is_none()
}

/// Returns whether a problem still fails, and is more than the probes and scrapes that fail while any pod starts or
/// ends, such as a daemon's own.
pub(crate) fn is_lasting_failure(problem: &Problem) -> bool {
    // In a long rollout, the probes of one pod after another fail.
    let is_brief = |pod: &Example| pod.last.duration_since(pod.first) < MIN_SILENCE;
    let is_of_restart = problem.traffic == Traffic::Probe.code()
        || problem.traffic == Traffic::Scrape.code()
            && (origin_of(problem) == Origin::Runtime || has_trait(problem, ReasonTrait::DepartedPod));
    let is_brief_probe = is_of_restart && problem.examples.iter().all(is_brief);
    // A probe's connection can time out minutes after its pod has ended.
    let is_last_probe =
        problem.traffic == Traffic::Probe.code() && reason_of(problem) == Some(Reason::ServerTerminating);
    problem.state == ProblemState::Failing && !is_brief_probe && !is_last_probe
}

/// Returns whether the requests that succeeded after a problem can differ from the failed ones, for example in their path.
pub fn may_be_other_requests(problem: &Problem) -> bool {
    let depends_on_request = origin_of(problem) == Origin::Request || problem.symptom.is_some();
    depends_on_request && problem.state == ProblemState::Stopped && !problem.only_connections_checked
}

/// Returns whether the problem's flows may just as well have worked.
pub fn is_uncertain(problem: &Problem) -> bool {
    problem.class == Class::Undetermined.code()
        && problem.symptom.is_none()
        && !problem.connecting
        && !problem.is_proxy_fault()
}

/// Returns whether a problem from before the time range probably still exists.
pub(crate) fn may_remain(problem: &Problem) -> bool {
    let is_configured = (origin_of(problem) != Origin::Runtime && !has_changed_facts(problem))
        || has_trait(problem, ReasonTrait::Lasting);
    !problem.is_over() && (problem.state == ProblemState::Failing || is_configured)
}

fn has_changed_facts(problem: &Problem) -> bool {
    problem.limits.changed_facts.is_some()
}

/// Sorts the problems, the one to look at first in front.
pub(crate) fn sort_problems(problems: &mut [Problem]) {
    problems.sort_by_cached_key(|problem| {
        let Problem { class, traffic, count, last, to, id, fix, .. } = problem;
        // A wrong configuration often causes further problems, so it comes before them. One stray call must not make
        // the user open a port, though.
        let is_stray = *count == 1 && !fix.lowers_protection.is_empty();
        let can_be_repaired = !fix.commands.is_empty() && !has_working_route(problem) && !is_stray;
        // The user can do little about these, and most of them pass by themselves.
        let is_passing = has_changed_facts(problem)
            || reason_of(problem).is_none_or(|reason| reason.has_trait(ReasonTrait::Passing));
        let urgency = match problem.state {
            ProblemState::Failing if problem.is_hidden_by_retries() => 4,
            ProblemState::Failing if problem.idle => 2,
            ProblemState::Failing | ProblemState::Ongoing if can_be_repaired => 0,
            ProblemState::Failing if !is_passing && class == Class::Rejected.code() => 1,
            ProblemState::Failing => 3,
            ProblemState::Ongoing => 4,
            ProblemState::Stopped if is_uncertain(problem) => 8,
            ProblemState::Stopped if !problem.is_over() => 5,
            ProblemState::Stopped => 6,
            ProblemState::Fixed => 7,
        };
        (
            urgency,
            class != Class::Rejected.code(),
            traffic != Traffic::App.code(),
            is_passing,
            Reverse((*count, *last)),
            to.clone(),
            id.clone(),
        )
    });
}

/// Returns whether no route of the mesh is at fault, so that a simulation cannot show the problem.
pub(crate) fn has_working_route(problem: &Problem) -> bool {
    has_trait(problem, ReasonTrait::WorkingRoute)
        || problem.cause.as_deref().and_then(Cause::from_code).is_some_and(Cause::has_working_route)
}

pub(crate) fn reason_of(problem: &Problem) -> Option<Reason> {
    problem.reason.as_deref().and_then(Reason::from_code)
}

pub(crate) fn has_trait(problem: &Problem, property: ReasonTrait) -> bool {
    reason_of(problem).is_some_and(|reason| reason.has_trait(property))
}

fn origin_of(problem: &Problem) -> Origin {
    reason_of(problem)
        .map_or(Origin::Runtime, |reason| reason.origin_with(problem.cause.as_deref().and_then(Cause::from_code)))
}

fn group_by_call<'r>(reports: &[&'r Report], origin: Origin) -> impl Iterator<Item = FailedCall<'r>> {
    let mut calls: HashMap<ObservedCall, Vec<&Report>> = HashMap::new();
    for report in reports {
        let call = match origin {
            Origin::Runtime => ObservedCall { payload: None, by_source: false, ..report.call },
            Origin::Configuration | Origin::Request => report.call,
        };
        calls.entry(call).or_default().push(report);
    }
    calls.into_iter().map(|(call, mut reports)| {
        reports.sort_by_key(|report| report.time);
        FailedCall { call, reports }
    })
}

impl FailedCall<'_> {
    fn find_recovery(&self, successes: &Successes, any_server: bool, now: Timestamp) -> Option<Recovery> {
        let Self { call, reports } = self;
        let (first, last) = (reports.iter().map(|report| report.since).min()?, reports.last()?.time);
        let has_ceased = is_overdue(reports, SignedDuration::ZERO, now);
        if call.is_lookup {
            // A look-up has no connection that could stay open. If it has worked between its failures, it may fail again.
            let since = successes.find_after(*call, last)?;
            let is_clear_cut = successes.find_after(*call, first) == Some(since);
            return (is_clear_cut || has_ceased).then_some(Recovery { since, is_clear_cut });
        }
        let Some(first_success) = successes.find_after(*call, first) else {
            // In a rollout, the new pod works while the old one still fails.
            let successor = successes.find_successor(*call, any_server, first).filter(|_| has_ceased)?;
            return Some(Recovery { since: successor.max(last), is_clear_cut: true });
        };
        // A change does not reach an open connection, so a new connection that works says nothing about it.
        let was_kept_open = reports.last()?.kind == ReportKind::FailedRequests;
        if first_success > last && !was_kept_open {
            return Some(Recovery { since: first_success, is_clear_cut: true });
        }
        // The verdict on a rejected flow can take longer than that on the next, successful one.
        let precedes = |report: &Report, success: &Success| {
            let began_before = success.order.zip(report.order).is_some_and(|(own, other)| own.is_after(other));
            report.time < success.time || report.kind == ReportKind::Flow && began_before
        };
        let newest = successes.newest.get(call).filter(|_| has_ceased);
        newest.filter(|success| reports.iter().all(|report| precedes(report, success)))?;
        let since = successes.find_after(*call, last).unwrap_or(last);
        let near_end = last.checked_sub(MAX_DISTANCE).unwrap_or(last).max(first);
        Some(Recovery { since, is_clear_cut: first_success > last || (first_success > near_end && near_end > first) })
    }

    /// Returns whether a new connection has worked, and all failures after it were on connections that stayed open.
    fn has_only_open_connections(&self, successes: &Successes) -> bool {
        let Some((first, last)) = self.reports.first().zip(self.reports.last()) else { return false };
        let last_flow = self.reports.iter().rfind(|report| report.kind != ReportKind::FailedRequests);
        let success = successes.find_after(self.call, last_flow.map_or(first.since, |report| report.time));
        success.is_some_and(|success| success < last.time)
    }
}

fn count(reports: &[&Report]) -> u64 {
    reports.iter().map(|report| report.count).fold(0, u64::saturating_add)
}

/// Returns whether the next failure should have been reported by `now`. It waits for twice the longest interval between
/// the sorted `reports`, because a client in back-off doubles its interval.
fn is_overdue(reports: &[&Report], min_silence: SignedDuration, now: Timestamp) -> bool {
    let spans: Vec<_> = reports.iter().map(|report| TimeRange { since: report.since, until: report.time }).collect();
    has_ceased(&spans, min_silence, now)
}

/// Like `is_overdue`, for the times of the failures.
pub(crate) fn has_ceased(failures: &[TimeRange], min_silence: SignedDuration, now: Timestamp) -> bool {
    let Some(last) = failures.last() else { return true };
    let gaps = failures.windows(2).map(|pair| pair[1].until.duration_since(pair[0].until));
    let spans = failures.iter().map(|own| own.until.duration_since(own.since));
    let interval = gaps.chain(spans).max().unwrap_or_default().min(MAX_SILENCE);
    let min_silence = if failures.len() < MIN_SERIES { MIN_SILENCE } else { min_silence };
    now.duration_since(last.until) > (interval * 2 + REPORT_DELAY).clamp(min_silence, MAX_SILENCE)
}
