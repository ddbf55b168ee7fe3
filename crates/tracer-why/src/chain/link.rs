//! Decides by times and rates whether a workload's failing calls explain the errors that it answers with.

use crate::reports::reconcile::MAX_DISTANCE;
use crate::reports::state::{MIN_SILENCE, is_uncertain, reason_of};
use jiff::{SignedDuration, Timestamp};
use tracer_api::{FailureTrack, HopLink, Problem, ProblemState, PublicCode, SurveyedService, Witness};
use tracer_engine::record::Traffic;
use tracer_istio::verdict::{Cause, Reason, Symptom};

/// Two starts within this time are one. A verdict may take 12 seconds, and the clocks of nodes differ.
const NEAR: SignedDuration = SignedDuration::from_secs(15);
/// The time by which a failed call can be reported after its caller's error, such as a connect that times out.
pub(super) const MAX_LAG: SignedDuration = SignedDuration::from_secs(30);
/// The longest time for which a pool or a cache is assumed to hide a failing dependency.
const MAX_LEAD: SignedDuration = SignedDuration::from_mins(10);
/// The shortest time, in seconds, over which a rate is taken.
const MIN_SECONDS: f64 = 5.0;
/// The number of usual intervals that make a silence.
const MIN_PAUSES: f64 = 8.0;
/// The number of failed calls that can explain errors without a time.
const MIN_UNDATED: u64 = 3;
/// The factor by which a rate must rise.
const MIN_RISE: f64 = 3.0;
/// The logarithm of how much likelier two rates must be than one: after a silence, and after earlier failures. The second
/// is higher, because any failure can be tried as the start.
const MIN_GAINS: [f64; 2] = [3.0, 6.0];

/// The course of some failures.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Onset {
    /// The time at which they began or rose, or else that of the first one.
    pub(crate) time: Timestamp,
    /// Whether the records reach back far enough to show that.
    pub(crate) is_seen: bool,
    last: Timestamp,
    /// The mean time between the failures from `time` on.
    interval: SignedDuration,
}

/// Returns the onset of the failures since their last relapse, or `None` without a failure.
pub(crate) fn find_onset(tracks: &[FailureTrack]) -> Option<Onset> {
    divide_failures(tracks, true)
}

/// Returns the onset of all failures. A silence may be the back-off of a crashing container, or a lack of clients.
pub(super) fn find_first_onset(tracks: &[FailureTrack]) -> Option<Onset> {
    divide_failures(tracks, false)
}

/// Returns the point that best divides the failures into a low and a high rate.
fn divide_failures(tracks: &[FailureTrack], begins_at_relapse: bool) -> Option<Onset> {
    let mut start = tracks.iter().map(|track| track.watched_since).max()?;
    let mut times: Vec<_> = tracks.iter().flat_map(|track| &track.times).copied().collect();
    times.sort_unstable();
    // A burst is one event: its failures do not come by chance one after the other.
    times.dedup_by_key(|(time, _)| time.as_second());
    if begins_at_relapse && let Some(position) = find_relapse(&times) {
        start = start.max(times[position - 1].0);
        times.drain(..position);
    }
    let (first, last) = (times.first()?.0, times.last()?.0);
    let seconds = |since: Timestamp, until: Timestamp| until.duration_since(since).as_secs_f64().max(0.0);
    let all = times.len() as f64;
    let tail = (seconds(first, last) / all).max(MIN_SECONDS);
    let likelihood = |events: f64, seconds: f64| if events > 0.0 { events * (events / seconds).ln() } else { 0.0 };
    let even = likelihood(all, seconds(start.min(first), last) + tail);
    let mut best = None::<(f64, usize)>;
    for (position, (time, _)) in times.iter().enumerate() {
        let (events, before, after) = (position as f64, seconds(start.min(first), *time), seconds(*time, last) + tail);
        let gain = likelihood(events, before) + likelihood(all - events, after) - even;
        let has_risen = before >= MIN_SECONDS && (all - events) / after >= MIN_RISE * events / before;
        if has_risen && gain >= MIN_GAINS[position.min(1)] && best.is_none_or(|(highest, _)| gain > highest) {
            best = Some((gain, position));
        }
    }
    let position = best.map_or(0, |(_, position)| position);
    let time = times[position].0;
    let interval = SignedDuration::from_secs_f64(seconds(time, last) / (all - position as f64));
    Some(Onset { time, is_seen: best.is_some(), last, interval })
}

/// Returns the position at which the sorted failures last began again, after a repair.
fn find_relapse(times: &[(Timestamp, u64)]) -> Option<usize> {
    let last = times.last()?.0;
    (1..times.len().saturating_sub(2)).rev().find(|position| {
        // A record of many failures also stands for the time before it.
        let ((time, count), before) = (times[*position], times[position - 1].0);
        let (silence, length) = (time.duration_since(before), last.duration_since(time));
        let interval = length.as_secs_f64() / (times.len() - position - 1) as f64;
        count <= 1 && silence > MIN_SILENCE && length >= NEAR && silence.as_secs_f64() > MIN_PAUSES * interval
    })
}

/// Returns whether the failures can be the server's way to pass on those of its own calls.
pub(crate) fn can_relay(problem: &Problem) -> bool {
    problem.symptom.as_deref() == Some(Symptom::ApplicationError.code())
        || matches!(
            reason_of(problem),
            Some(Reason::NoAnswer | Reason::RouteTimeout | Reason::AnswerCut | Reason::AppClosedConnection)
        )
        || lacks_endpoints(problem)
}

pub(super) fn lacks_endpoints(problem: &Problem) -> bool {
    problem.cause.as_deref() == Some(Cause::NoReadyEndpoint.code())
        || reason_of(problem) == Some(Reason::NoHealthyUpstream) && problem.cause.is_none()
}

/// Returns whether the problem's Service lacks endpoints for another cause than unready pods, such as a selector or a subset.
pub(super) fn is_fault_of_service(problem: &Problem, service: &SurveyedService) -> bool {
    // Without a prediction, the pods may have become ready after the failures.
    let has_ready_pods = problem.witnesses.contains(&Witness::Prediction) && service.is_ready;
    lacks_endpoints(problem) && (service.workloads.is_empty() || has_ready_pods)
}

/// Returns whether the client is known to have seen these calls fail.
pub(crate) fn can_be_cause(problem: &Problem) -> bool {
    let is_delivered = [Symptom::WaypointBypassed, Symptom::ZtunnelBypassed].map(Symptom::code);
    problem.traffic == Traffic::App.code()
        && !is_uncertain(problem)
        && !problem.is_hidden_by_retries()
        && problem.symptom.as_deref().is_none_or(|symptom| !is_delivered.contains(&symptom))
}

/// Returns whether a proxy with an old configuration can give these failures, and the objects do not explain them.
pub(super) fn can_be_of_stale_proxy(problem: &Problem) -> bool {
    use Reason as R;
    let is_unpredicted = problem.limits.changed_facts.is_some() || !problem.witnesses.contains(&Witness::Kernel);
    !problem.witnesses.contains(&Witness::Prediction)
        && problem.symptom.is_none()
        && problem.fix.commands.is_empty()
        && match reason_of(problem) {
            _ if problem.cause.as_deref() == Some(Cause::ProxyOutOfDate.code()) => true,
            None | Some(R::FactsContradictEvidence | R::MeshHandshakeFailed) => true,
            Some(reason) => reason.is_predictable() && is_unpredicted,
        }
}

/// Returns whether the kind and the time of a proxy's fault fit these failures.
pub(super) fn can_explain(fault: &Problem, problem: &Problem) -> bool {
    // Failures that began earlier fit only if they have outlasted their repair.
    let is_later = fault.first < fault.last
        && fault.first.duration_since(find_onset(&problem.tracks).map_or(problem.first, |own| own.time)) > MAX_LAG
        && problem.limits.changed_facts.is_none()
        && problem.cause.as_deref() != Some(Cause::ProxyOutOfDate.code());
    fault.hosts.is_empty() && !is_later
}

/// Returns the latest and the first onset of a workload's errors, or `None` if only their presence is known.
pub(super) fn date_errors(problem: &Problem) -> Option<(Onset, Onset)> {
    let has_times = problem.witnesses.iter().any(|own| matches!(own, Witness::Kernel | Witness::AccessLog));
    find_onset(&problem.tracks).zip(find_first_onset(&problem.tracks)).filter(|_| has_times)
}

/// Compares the `errors` of a workload with its own failing calls, which are one track of `problem`.
pub(super) fn judge_link(errors: Option<(Onset, Onset)>, problem: &Problem, track: &FailureTrack) -> Option<HopLink> {
    let tracks = std::slice::from_ref(track);
    let first_calls = find_first_onset(tracks)?;
    let Some((errors, first_errors)) = errors else {
        // Another client can keep the problem failing.
        let has_ceased = track.has_recovered && problem.last.duration_since(first_calls.last) > MAX_LAG;
        let goes_on = problem.state == ProblemState::Failing && track.count >= MIN_UNDATED && !has_ceased;
        return (first_calls.is_seen && goes_on).then_some(HopLink::Undated);
    };
    let link = compare_onsets(errors, find_onset(tracks)?, problem, track);
    Some(match (link, compare_onsets(first_errors, first_calls, problem, track)) {
        (HopLink::Older | HopLink::Later, first @ (HopLink::Together | HopLink::Earlier)) => first,
        // The errors have had no pause, so that of the calls was no repair.
        (HopLink::Later | HopLink::Ended, first) if errors.time == first_errors.time => first,
        _ => link,
    })
}

/// Returns whether the calls have failed without a success from `start` on, or from at most `MAX_LEAD` before it, and
/// had worked until then.
fn has_worked_until(track: &FailureTrack, start: Timestamp) -> bool {
    track.last_worked.is_some_and(|worked| {
        let next = track.times.get(track.times.partition_point(|(time, _)| *time < worked));
        // The verdict on a working flow can come after a later failure.
        worked.duration_since(start) <= MAX_DISTANCE
            && next.is_some_and(|next| start.duration_since(next.0) <= MAX_LEAD)
    })
}

fn compare_onsets(errors: Onset, calls: Onset, problem: &Problem, track: &FailureTrack) -> HopLink {
    let worked_before = has_worked_until(track, calls.time);
    let lead = errors.time.duration_since(calls.time);
    // Another client can keep the problem failing.
    let works_again = track.has_recovered && calls.last.duration_until(errors.last) > MIN_SILENCE;
    let has_ended = calls.last.duration_until(errors.time) > NEAR.max(calls.interval * 2)
        || (problem.state != ProblemState::Failing || works_again)
            && calls.last.duration_until(errors.last) > MAX_LAG.max(calls.interval * 2);
    // A workload that gets few requests shows its first error late.
    let tolerance = NEAR.max(errors.interval * 2);
    // The calls of some replicas can break later than those of the first.
    let has_spread = calls.is_seen && !track.has_recovered && has_worked_until(track, errors.time);
    // A new connection that works would have a record.
    let is_in_back_off = worked_before
        && !track.has_recovered
        && !problem.is_over()
        && !problem.counts_requests()
        && calls.last >= errors.time;
    if has_ended && !is_in_back_off && (!worked_before || track.has_recovered || problem.state != ProblemState::Failing)
    {
        HopLink::Ended
    } else if -lead > MAX_LAG && (calls.is_seen || errors.is_seen) {
        HopLink::Later
    } else if !errors.is_seen && !calls.is_seen {
        HopLink::Throughout
    } else if lead <= tolerance {
        HopLink::Together
    } else if (worked_before || has_spread) && lead <= MAX_LEAD {
        HopLink::Earlier
    } else {
        HopLink::Older
    }
}
