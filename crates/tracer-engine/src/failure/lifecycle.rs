//! Explains a failure by what happened to the server's pod at that time: it was being deleted, or a container exited.

use super::PATIENCE;
use super::case::{Case, Related, SLACK, has_sidecar};
use super::clues::ClueKind;
use super::cut_answer::find_delay;
use super::finding::{Finding, Time};
use super::sign::Sign;
use crate::flow::Side;
use crate::record::LegKind;
use crate::socket::{AnswerError, ConnectError, ResponseBody};
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::limits::{self, Shutdown};
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::mesh::network_policy::find_cut_lifelines;
use tracer_istio::mesh::push::MAX_REMOVAL_DELAY;
use tracer_istio::net::{HBONE_PORT, Ktime};
use tracer_istio::timeline::{PodEvent, PodEventKind};
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::Component;

/// How much later than the kubelet this daemon can learn that a pod is being deleted.
const WATCH_DELAY: Duration = Duration::from_secs(3);
/// How long a restarted application is given to listen again.
const RESTART_TIME: Duration = Duration::from_secs(30);

/// `writer` is the proxy that wrote the error, if there was one.
pub(super) fn explain(case: &Case<'_>, writer: Option<Component>) -> Option<Finding> {
    explain_connect(case, writer, None)
}

/// The same. `connect` is the failed connect of the client's proxy, if one has caused the failure.
pub(super) fn explain_connect(
    case: &Case<'_>,
    writer: Option<Component>,
    connect: Option<Related<'_>>,
) -> Option<Finding> {
    terminating_behind(case, writer, connect).or_else(|| crashed(case))
}

pub(super) fn terminating(case: &Case<'_>) -> Option<Finding> {
    terminating_behind(case, None, None)
}

/// Returns the clues of connections that broke with this failure. The most telling ones come first.
fn breaks<'a>(case: &Case<'a>) -> Vec<Related<'a>> {
    let failed = |leg| case.find(leg, |kind| matches!(kind, ClueKind::ConnectFailed(_)));
    let closes = |open: bool| {
        let all = case.closes(LegKind::Local).chain(case.closes(LegKind::Upstream));
        all.filter(move |related| matches!(related.clue.kind, ClueKind::Ended { is_open, .. } if is_open == open))
    };
    // With HTTP, a connection without a request cannot have lost one.
    let is_http = matches!(case.seen.sign, Sign::Answer(_));
    let idle = closes(false).filter(|related| {
        !is_http || related.clue.leg == LegKind::Upstream && related.clue.ending.is_some_and(|ending| !ending.is_http())
    });
    closes(true).chain(failed(LegKind::Local)).chain(failed(LegKind::Upstream)).chain(idle).collect()
}

/// Returns the events of the pods that can have failed. If clues show which pods those are, other pods are left out.
fn events<'c>(case: &'c Case<'_>, since: Ktime) -> impl DoubleEndedIterator<Item = &'c PodEvent> {
    let suspects: Vec<_> = breaks(case).iter().filter_map(|related| related.server).map(|pod| pod.uid).collect();
    let is_suspect =
        move |pod: &Pod| if suspects.is_empty() { case.is_server(pod) } else { suspects.contains(&pod.uid) };
    case.known.timeline.pod_events(since).filter(move |event| is_suspect(&event.pod))
}

/// Returns the events of the time in which the kubelet reports an exit that can have caused the failure.
fn events_of_exit<'c>(case: &'c Case<'_>, is_refused: bool) -> impl Iterator<Item = &'c PodEvent> {
    let delay = find_delay(case).min(case.seen.at.since(case.asked) + SLACK);
    let since = case.seen.at.before(if is_refused { RESTART_TIME } else { delay });
    events(case, since).take_while(|event| event.at <= case.until + PATIENCE + WATCH_DELAY)
}

fn clue_of<'a>(case: &Case<'a>, pod: &Pod) -> Option<Related<'a>> {
    breaks(case).into_iter().find(|related| related.server.is_some_and(|server| server.uid == pod.uid))
}

fn terminating_behind(case: &Case<'_>, writer: Option<Component>, connect: Option<Related<'_>>) -> Option<Finding> {
    // A client that calls a deleted pod by its address needs to resolve the address again.
    if case.called_pod.is_some() && case.known.index.pod_at(case.seen.server.ip, case.asked).is_none() {
        return None;
    }
    let is_chosen = case.is_by_sidecar() && case.called_pod.is_none();
    let is_gone_before = |pod: &Pod| {
        let mut earlier =
            case.known.timeline.pod_events(Ktime(0)).take_while(|event| event.at + MAX_REMOVAL_DELAY < case.asked);
        earlier.any(|event| event.kind == PodEventKind::Gone && event.pod.uid == pod.uid)
    };
    let is_ending = |event: &&PodEvent| event.kind == PodEventKind::Terminating && event.at <= case.until + WATCH_DELAY;
    let Some(event) = events(case, Ktime(0)).rev().filter(is_ending).find(|event| !is_gone_before(&event.pod)) else {
        let pod = find_unseen_deletion(case)?;
        let outdated = lost_istiod(case, case.client).filter(|_| is_chosen);
        // Only a connect shows that the proxy still chooses the pod. An open connection can be older than the deletion.
        if let Some(connect) = connect.filter(|_| outdated.is_some()) {
            let is_to_pod = connect.server.is_some_and(|server| server.uid == pod.uid);
            return is_to_pod.then(|| out_of_date(case, Some(pod)).shown_by(Some(connect)));
        }
        return Some(blame_deletion(case, pod, writer, format!("Pod {} was being deleted.", pod.key)).say(outdated));
    };
    let (pod, clue) = (&event.pod, clue_of(case, &event.pod));
    let is_late = case.asked.since(event.at) > MAX_REMOVAL_DELAY && case.seen.ending.is_none() && clue.is_some();
    if is_chosen && case.asked > event.at + WATCH_DELAY / 3 && (is_late || lost_istiod(case, case.client).is_some()) {
        return Some(out_of_date(case, Some(pod)).shown_by(clue));
    }
    let when = match case.seen.at.since(event.at) {
        Duration::ZERO => "at that moment".to_owned(),
        before => format!("{} before", Time(before)),
    };
    Some(blame_deletion(case, pod, writer, format!("The deletion of pod {} began {when}.", pod.key)))
}

/// Finds a deletion whose start is not in the timeline: the pod was read later, or the event has expired. A pod can be
/// stuck in that state for days, so it must also have ended with the failure.
fn find_unseen_deletion<'c>(case: &'c Case<'_>) -> Option<&'c Arc<Pod>> {
    let has_ended = |event: &&PodEvent| matches!(event.kind, PodEventKind::Exited(_) | PodEventKind::Gone);
    let is_seen = |pod: &Pod| {
        let mut all = case.known.timeline.pod_events(Ktime(0));
        all.any(|event| event.kind == PodEventKind::Terminating && event.pod.uid == pod.uid)
    };
    let mut ended = events_of_exit(case, false).filter(has_ended).map(|event| &event.pod);
    ended.find(|pod| pod.is_terminating() && !is_seen(pod))
}

fn blame_deletion(case: &Case<'_>, pod: &Arc<Pod>, writer: Option<Component>, sentence: String) -> Finding {
    let clue = clue_of(case, pod);
    let cause = first_to_exit(case, pod, clue, writer);
    let ended_at =
        if cause == Some(Cause::SidecarExitedFirst) { Component::DestinationProxy } else { Component::Application };
    let finding = Finding::new(Reason::ServerTerminating, ended_at).cause(cause).at_pod(Some(pod)).shown_by(clue);
    let finding = finding.say(sentence).say(describe_shutdown(case, pod));
    Finding { is_inferred: clue.is_none() && case.called_pod.is_none(), ..finding }
}

fn first_to_exit(case: &Case<'_>, pod: &Pod, clue: Option<Related<'_>>, writer: Option<Component>) -> Option<Cause> {
    let is_http = matches!(case.seen.sign, Sign::Answer(_));
    match clue.map(|related| (related.clue.leg, related.clue.kind)) {
        _ if !has_sidecar(pod) || writer == Some(Component::DestinationProxy) => Some(Cause::AppExitedFirst),
        Some((LegKind::Local, ClueKind::Ended { by: Side::Client, .. })) => Some(Cause::SidecarExitedFirst),
        Some((LegKind::Local, _)) => Some(Cause::AppExitedFirst),
        // A running sidecar would have answered. On a TCP connection, it would only have passed on the close.
        Some((_, ClueKind::Ended { by: Side::Server, .. })) if is_http => Some(Cause::SidecarExitedFirst),
        _ => None,
    }
}

fn describe_shutdown(case: &Case<'_>, pod: &Arc<Pod>) -> String {
    let Shutdown { has_pre_stop, grace, native_sidecar, termination_drain } = limits::shutdown(case.known.index, pod);
    let hook = if has_pre_stop { "a" } else { "no" };
    let sidecar = match (has_sidecar(pod), native_sidecar) {
        (false, _) => String::new(),
        (true, true) => ", and a native sidecar, which outlives the application".to_owned(),
        (true, false) => format!(", and a sidecar with a `terminationDrainDuration` of {}", Time(termination_drain)),
    };
    format!("The pod has {hook} `preStop` hook, a grace period of {}{sidecar}.", Time(grace))
}

fn crashed(case: &Case<'_>) -> Option<Finding> {
    // A pod that had ended before the call, such as that of a Job, does not start again. Its address is stale.
    if case.called_pod.is_some() && case.known.index.pod_at(case.seen.server.ip, case.asked).is_none() {
        return None;
    }
    // A connection breaks at the moment of the exit, but connects are refused until the restart.
    let is_refused = matches!(case.seen.sign, Sign::ConnectFailed(_))
        || case.clues.iter().any(|related| matches!(related.clue.kind, ClueKind::ConnectFailed(_)))
        || matches!(case.seen.sign, Sign::Answer(AnswerError::Response { head, .. }) if head.body == Some(ResponseBody::UpstreamConnectionFailure));
    let (event, exit) = events_of_exit(case, is_refused).find_map(|event| match &event.kind {
        PodEventKind::Exited(exit) if !event.pod.is_terminating() => Some((event, exit)),
        _ => None,
    })?;
    let ended_at = if exit.is_proxy() { Component::DestinationProxy } else { Component::Application };
    let clue = clue_of(case, &event.pod);
    // ztunnel keeps listening in a pod whose containers have exited.
    let is_to_ztunnel = |own: Related<'_>| {
        own.clue.peer.port == HBONE_PORT && own.clue.kind == ClueKind::ConnectFailed(ConnectError::Refused)
    };
    if matches!(*event.pod.enrolment, Enrolment::Ambient(_)) && clue.is_some_and(is_to_ztunnel) {
        return None;
    }
    let finding = Finding::new(Reason::ServerCrashed, ended_at).cause(exit.is_oom_killed().then_some(Cause::OomKilled));
    let finding = finding.at_pod(Some(&event.pod)).shown_by(clue).say(describe_exit(event));
    Some(Finding { is_inferred: clue.is_none() && case.called_pod.is_none(), ..finding })
}

fn describe_exit(event: &PodEvent) -> Option<String> {
    let PodEventKind::Exited(exit) = &event.kind else { return None };
    let reason = if exit.reason.is_empty() { String::new() } else { format!(" ({})", exit.reason) };
    Some(format!("Container {} of pod {} exited with status {}{reason}.", exit.container, event.pod.key, exit.code))
}

/// Returns a sentence on the last crash of a server in the last minutes, which can explain why it is not ready.
pub(super) fn earlier_exit(case: &Case<'_>) -> Option<String> {
    events(case, Ktime(0)).rev().filter(|event| !event.pod.is_terminating()).find_map(describe_exit)
}

/// Returns a sentence if the client's own sidecar may have ended the request: its pod was being deleted, or it crashed.
pub(super) fn describe_client(case: &Case<'_>) -> Option<String> {
    let client = case.client.filter(|_| case.is_by_sidecar())?;
    let own = case.known.timeline.pod_events(Ktime(0)).filter(|event| event.pod.uid == client.uid);
    own.rev().find_map(|event| match &event.kind {
        PodEventKind::Terminating if event.at <= case.until + WATCH_DELAY => {
            Some(format!("The {}'s own pod was being deleted. {}", case.client_noun(), describe_shutdown(case, client)))
        }
        PodEventKind::Exited(exit)
            if exit.is_proxy() && event.at + SLACK >= case.seen.at && !event.pod.is_terminating() =>
        {
            describe_exit(event)
        }
        _ => None,
    })
}

/// Returns whether the client's pod was being deleted.
pub(super) fn is_client_ending(case: &Case<'_>) -> bool {
    let mut events = case.known.timeline.pod_events(Ktime(0)).filter(|event| event.kind == PodEventKind::Terminating);
    case.client.is_some_and(|client| events.any(|event| event.pod.uid == client.uid))
}

/// Returns whether a server's readiness changed so recently that the proxy may have known another state than the facts.
pub(super) fn has_readiness_changed(case: &Case<'_>) -> bool {
    events(case, case.seen.at.before(WATCH_DELAY * 2)).next().is_some()
}

/// Returns a sentence if this pod's connections to istiod are failing.
pub(super) fn lost_istiod(case: &Case<'_>, pod: Option<&Arc<Pod>>) -> Option<String> {
    let pod = pod?;
    let since = pod.ips.iter().find_map(|ip| case.known.clues.lost_istiod(*ip))?;
    let index = case.known.index;
    let cuts = if index.may_have_network_policies() { find_cut_lifelines(index, pod) } else { Vec::new() };
    let cut = cuts.iter().find(|cut| cut.is_of_istiod());
    let why = cut.map_or_default(|cut| format!(" {}, and no rule admits port {}.", cut.policies, cut.port));
    Some(format!("The proxy of {} had not reached istiod for {} or more.{why}", pod.key, Time(case.until.since(since))))
}

pub(super) fn out_of_date(case: &Case<'_>, old: Option<&Arc<Pod>>) -> Finding {
    let chosen =
        old.map_or_else(|| "an address that no pod has".to_owned(), |pod| format!("the deleted pod {}", pod.key));
    let called =
        case.limits.services.first().map(|service| {
            format!("The {} called Service {service}, and its proxy chose {chosen}.", case.client_noun())
        });
    let finding = Finding::new(Reason::StalePodIp, Component::Network).cause(Cause::ProxyOutOfDate);
    finding.at_pod(old).say(called).say(lost_istiod(case, case.client))
}
