//! Explains a request that was cut off: a connection on its way ended before the answer.

use super::case::{Case, Related, SLACK, has_sidecar};
use super::clues::ClueKind;
use super::configuration::by_configuration;
use super::finding::{Finding, Time};
use super::old_route::by_unpushed_mtls;
use super::sign::{Doubt, Ending, Sign, Vantage};
use super::{connects, lifecycle, network};
use crate::flow::{Side, SocketRole};
use crate::record::LegKind;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::fix::shorten_idle_timeout;
use tracer_istio::limits::{self, Setting};
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::mesh::push::MAX_PUSH_DELAY;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::timeline::ListenerSide;
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::Component;

/// Envoy closes a connection after this idle time, unless another one is set.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_hours(1);
/// How much earlier than this daemon a proxy can get a change of the configuration.
const PUSH_EARLIER: Duration = Duration::from_secs(2);
/// If a client has waited longer than this on an opaque connection, it probably expected no answer.
const MAX_OPAQUE_WAIT: Duration = Duration::from_secs(30);

/// Explains the end of the client's own connection. Returns `None` for a doubtful sign that no reason explains.
pub(super) fn explain_close(case: &Case<'_>) -> Option<Finding> {
    let (Sign::Cut { doubt, .. }, Some(ending)) = (case.seen.sign, case.seen.ending) else { return None };
    let finding = match doubt {
        Doubt::None => explain_unanswered(case, None),
        Doubt::SpokeLast => {
            let is_waiting = ending.waited < MAX_OPAQUE_WAIT;
            let ended = || lifecycle::explain(case, None).filter(|_| is_waiting);
            let unconnected = || connects::by_upstream(case).filter(|_| case.seen.is_first);
            connects::by_handshake(case)
                .or_else(unconnected)
                .or_else(ended)
                .or_else(|| drained(case))
                .or_else(|| idle_timeout(case))?
        }
        Doubt::InUse => drained(case)?,
    };
    let response_flag = (case.seen.vantage == Vantage::Local && ending.is_http()).then_some("UC");
    Some(Finding { response_flag, ..finding })
}

/// Explains the phrase `disconnect/reset before headers`, which `writer` wrote. Also returns Envoy's flag.
pub(super) fn explain_answer(case: &Case<'_>, writer: Option<Component>) -> (Option<&'static str>, Finding) {
    // The reset reason of a failed connect can be cut off, and older tapes lack that of a timeout.
    let is_cut = [LegKind::Upstream, LegKind::Local].into_iter().any(|leg| case.closes(leg).any(is_unanswered));
    let leg = if writer == Some(Component::SourceProxy) { LegKind::Upstream } else { LegKind::Local };
    if !is_cut && case.find(leg, |kind| matches!(kind, ClueKind::ConnectFailed(_))).is_some() {
        return (Some("UF"), connects::explain(case, writer));
    }
    (Some("UC"), explain_unanswered(case, writer))
}

fn is_unanswered(related: Related<'_>) -> bool {
    related.clue.kind == ClueKind::Ended { by: Side::Server, is_open: true }
}

/// Explains a request that got no answer from the server.
pub(super) fn explain_unanswered(case: &Case<'_>, writer: Option<Component>) -> Finding {
    let is_relayed = writer == Some(Component::DestinationProxy);
    let on_the_way = || {
        let handshake = || connects::by_handshake(case);
        by_configuration(case)
            .or_else(|| by_unpushed_mtls(case))
            .or_else(handshake)
            .or_else(|| network::by_network(case))
            .filter(|_| !is_relayed)
    };
    on_the_way()
        .or_else(|| lifecycle::explain(case, writer))
        .or_else(|| drained(case))
        .or_else(|| idle_timeout(case))
        .or_else(|| keep_alive_race(case))
        .unwrap_or_else(|| unexplained(case, writer))
}

/// Returns whether a timer of this length explains an end after `elapsed`.
pub(super) fn has_expired(timeout: Duration, elapsed: Duration) -> bool {
    /// The error of the kernel's coarse clock.
    const EARLY: Duration = Duration::from_millis(25);
    !timeout.is_zero() && elapsed + EARLY >= timeout && elapsed <= timeout + (timeout / 50).max(SLACK)
}

/// Returns the close of the server's application, if it closed before its proxy.
fn closed_by_app<'a>(case: &Case<'a>) -> Option<Related<'a>> {
    let first = case.closes(LegKind::Local).next()?;
    matches!(first.clue.kind, ClueKind::Ended { by: Side::Server, .. }).then_some(first)
}

pub(super) fn drained(case: &Case<'_>) -> Option<Finding> {
    if closed_by_app(case).is_some() || case.seen.vantage == Vantage::Local {
        return None;
    }
    // The first FIN of a stream does not show who ended it, and a due timer is better evidence than a change.
    if is_stream(case) && idle_timeout(case).is_some() {
        return None;
    }
    let opened = |ending: Option<Ending>| ending?.opened;
    // A change drains only the connections that were open when the proxy got it.
    let find = |pod: &Arc<Pod>, side: ListenerSide<'_>, ended_at: Component, opened: Option<Ktime>| {
        let drain = limits::drain_duration(case.known.index, pod);
        let began = case.seen.at.before(drain);
        let (since, until) = (began.before(MAX_PUSH_DELAY), began + PUSH_EARLIER);
        if opened.is_some_and(|opened| opened > until) {
            return None;
        }
        let changes = case.known.timeline.listener_changes(case.known.index, pod, side, since, until);
        let change = changes.iter().min_by_key(|change| change.at.0.abs_diff(began.0)).filter(|_| has_sidecar(pod))?;
        let (object, before) = (format!("{} {}", change.kind.name(), change.key), Time(case.seen.at.since(change.at)));
        let others = (changes.len() > 1)
            .then(|| format!("{} other changes at that time can have the same effect.", changes.len() - 1));
        let sentence = format!(
            "{object} changed {before} before, and the sidecar of {} has a `drainDuration` of {}.",
            pod.key,
            Time(drain)
        );
        Some(Finding::new(Reason::ListenerDrained, ended_at).say(sentence).say(others))
    };
    let upstream = |by: Side| {
        case.closes(LegKind::Upstream)
            .filter(move |related| matches!(related.clue.kind, ClueKind::Ended { by: side, .. } if side == by))
    };
    let at_server = |pod: Option<&Arc<Pod>>, opened| {
        Some(find(pod?, ListenerSide::Inbound, Component::DestinationProxy, opened)?.at_pod(pod))
    };
    // Without a close of the client's own, the proxy's connection shows the age of the one that ended.
    let ending = case.seen.ending.or_else(|| upstream(Side::Server).next()?.clue.ending);
    let outbound = ListenerSide::Outbound { services: &case.limits.services };
    let behind =
        |related: Related<'_>| Some(at_server(related.server, opened(related.clue.ending))?.shown_by(Some(related)));
    upstream(Side::Server)
        .chain(case.closes(LegKind::Local))
        .find_map(behind)
        .or_else(|| at_server(case.called_pod, opened(ending)))
        .or_else(|| {
            let own = upstream(Side::Client).next()?;
            Some(find(case.client?, outbound, Component::SourceProxy, opened(case.seen.ending))?.shown_by(Some(own)))
        })
        // A busy proxy sends its FIN well after its `close_notify`, so the FIN of the client's proxy can be the first.
        .or_else(|| upstream(Side::Client).filter(|_| is_stream(case)).find_map(behind))
}

fn is_stream(case: &Case<'_>) -> bool {
    case.seen.ending.is_some_and(|ending| !ending.is_http())
}

pub(super) fn idle_timeout(case: &Case<'_>) -> Option<Finding> {
    if closed_by_app(case).is_some() {
        return None;
    }
    let upstream = case.closes(LegKind::Upstream).next();
    let ending = case.seen.ending.or_else(|| upstream?.clue.ending)?;
    let has_far_envoy = case.seen.role == SocketRole::Inbound
        || case.outcomes.iter().any(|outcome| outcome.path.reaches_envoy() || outcome.path.enters_waypoint());
    if !case.is_by_sidecar() && !has_far_envoy {
        return None;
    }
    let server = upstream.and_then(|related| related.server).or(case.called_pod);
    let at_server = server.and_then(|pod| limits::proxy_idle_timeout(case.known.index, pod));
    let is_due = |setting: &&Setting<Duration>| has_expired(setting.value, ending.idle);
    let of_http = case.limits.http_idle_timeout.as_ref().filter(|_| !is_stream(case));
    let at_client = case.limits.tcp_idle_timeout.iter().chain(of_http).find(is_due);
    let setting = match at_client.or(at_server.as_ref().filter(is_due)) {
        Some(Setting { value, source }) => format!("An `idleTimeout` of {} is set in {source}.", Time(*value)),
        None if has_expired(DEFAULT_IDLE_TIMEOUT, ending.idle) => "That is Envoy's default of one hour.".to_owned(),
        None => return None,
    };
    // On a stream, the server's FIN can overtake that of the client's proxy, in answer to its `close_notify`.
    let is_by_server = !(is_stream(case) && at_client.is_some())
        && upstream.is_some_and(|related| matches!(related.clue.kind, ClueKind::Ended { by: Side::Server, .. }));
    let by = if case.is_by_sidecar() && !is_by_server { Component::SourceProxy } else { Component::DestinationProxy };
    let idle = format!("The connection had been idle for {}.", Time(ending.idle));
    Some(Finding::new(Reason::ProxyIdleTimeout, by).shown_by(upstream).say(idle).say(setting))
}

/// A close that a keep-alive race can explain: the server ended a connection that had been idle, and did not answer the
/// request that came at that moment.
struct IdleClose<'a> {
    server: Endpoint,
    pod: Option<&'a Arc<Pod>>,
    idle: Duration,
    related: Option<Related<'a>>,
}

fn idle_closes<'a>(case: &Case<'a>) -> Vec<IdleClose<'a>> {
    // Behind a tunnel or a TCP proxy, the client's request counts as read although the application never saw it.
    let idle_time = |ending: Ending| {
        let is_race = ending.by == Side::Server && ending.is_reused && !ending.may_cut_answer();
        let idle = if ending.is_unread || !ending.is_open {
            Some(ending.idle)
        } else {
            (ending.waited < SLACK).then_some(ending.pause)
        };
        idle.filter(|_| is_race)
    };
    let of_clue = |related: Related<'a>| {
        let ending = related.clue.ending.filter(|ending| ending.is_open || case.seen.ending.is_some())?;
        Some(IdleClose {
            server: related.clue.peer,
            pod: related.server,
            idle: idle_time(ending)?,
            related: Some(related),
        })
    };
    let own = case.seen.ending.and_then(idle_time);
    let own = own.map(|idle| IdleClose { server: case.seen.server, pod: case.called_pod, idle, related: None });
    case.closes(LegKind::Local).chain(case.closes(LegKind::Upstream)).filter_map(of_clue).chain(own).collect()
}

fn keep_alive_race(case: &Case<'_>) -> Option<Finding> {
    idle_closes(case).into_iter().find_map(|IdleClose { server, pod, idle, related }| {
        let (timeout, samples) = case.known.clues.idle_timeout(server, idle)?;
        let name = pod.map_or_else(|| server.to_string(), |pod| format!("Port {} of {}", server.port, pod.key));
        let measured =
            format!("{name} closes connections after an idle time of {}, as {samples} closes showed.", Time(timeout));
        // A DestinationRule helps only if an Envoy pools the connections.
        let is_pooled = matches!(case.seen.sign, Sign::Answer(_)) || case.seen.vantage == Vantage::Local;
        let is_http =
            related.and_then(|related| related.clue.ending).or(case.seen.ending).is_some_and(|ending| ending.is_http());
        let fix = pod
            .filter(|_| is_pooled && is_http)
            .and_then(|pod| shorten_idle_timeout(case.known.index, pod, server.port, timeout));
        let finding = Finding::new(Reason::KeepAliveRace, Component::Application).at_pod(pod).shown_by(related);
        Some(Finding { fix, ..finding.say(measured) }.tentative())
    })
}

/// Returns a finding if the application's own socket closed with an HTTP request open, which a race with its idle timer
/// cannot explain: it had read the request, or the connection was new.
fn closed_after_reading(case: &Case<'_>) -> Option<Finding> {
    let is_dropped = |ending: &Ending| {
        ending.by == Side::Server && ending.is_http() && ending.is_open && !(ending.is_unread && ending.is_reused)
    };
    let has_no_proxy = |pod: &Arc<Pod>| *pod.enrolment == Enrolment::None;
    // Without a sidecar, a reset can also come from the network, or from a pod that has replaced the server.
    let is_direct = |ending: &Ending| is_dropped(ending) && !ending.reset;
    let direct = || {
        let is_own = |related: &Related<'_>| related.server.is_some_and(has_no_proxy);
        case.closes(LegKind::Upstream)
            .filter(is_own)
            .find(|related| related.clue.ending.as_ref().is_some_and(is_direct))
    };
    let related =
        closed_by_app(case).filter(|related| related.clue.ending.as_ref().is_some_and(is_dropped)).or_else(direct);
    let is_unproxied = case.client.is_some_and(has_no_proxy)
        && case.called_pod.is_some_and(has_no_proxy)
        && case.seen.ending.as_ref().is_some_and(is_direct);
    // The kubelet reports an exit late.
    let finding = Finding::new(Reason::AppClosedConnection, Component::Application).tentative();
    (related.is_some() || is_unproxied).then(|| finding.at_pod(case.called_pod).shown_by(related))
}

/// Describes a cut that fits no reason, or too few of them to be sure.
fn unexplained(case: &Case<'_>, writer: Option<Component>) -> Finding {
    let related = case.closes(LegKind::Local).chain(case.closes(LegKind::Upstream)).next();
    if let Some(sentence) =
        lifecycle::describe_client(case).filter(|_| writer.is_none() && closed_by_app(case).is_none())
    {
        return Finding { ended_at: Some(Component::SourceProxy), ..Finding::default() }.say(sentence);
    }
    if let Some(finding) = closed_after_reading(case) {
        return finding;
    }
    if let Some(IdleClose { idle, related, .. }) = idle_closes(case).into_iter().next() {
        let sentence = format!(
            "The server closed after an idle time of {}; too few such closes were seen to show a timer.",
            Time(idle)
        );
        return Finding::one_of(&[Reason::KeepAliveRace, Reason::ServerCrashed]).shown_by(related).say(sentence);
    }
    let is_prompt = case.seen.waited.is_some_and(|waited| waited < Duration::from_secs(1));
    let is_relayed = writer == Some(Component::DestinationProxy);
    match (closed_by_app(case), case.seen.sign) {
        (Some(_), _) => {
            let sentence = "The application closed the connection without an answer, and its container did not exit.";
            Finding { ended_at: Some(Component::Application), ..Finding::default() }
                .shown_by(related)
                .say(sentence.to_owned())
        }
        (None, _) if is_relayed && related.is_none() => {
            let reasons = [Reason::AppClosedConnection, Reason::ServerCrashed, Reason::KeepAliveRace];
            let sentence = "The server's side lost the request. Only a record of the server's node can show how.";
            Finding::one_of(&reasons[..2 + usize::from(is_prompt)]).say(sentence.to_owned())
        }
        (None, Sign::Cut { reset: true, .. }) if related.is_none() => {
            Finding::one_of(&[Reason::ConnectionStateLost, Reason::ServerCrashed])
        }
        _ => Finding::default().shown_by(related),
    }
}
