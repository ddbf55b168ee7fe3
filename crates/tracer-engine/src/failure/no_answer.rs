//! Requests that get no answer: reads them from the events of waits, and explains them.

use super::app_signs::{AppConduct, AppSign};
use super::case::{Case, SLACK};
use super::finding::{Finding, Time};
use super::patience::IDLE_STREAM;
use super::sign::{Ending, Sighting, Sign, Unanswered, has_request_size};
use super::{FailureTracker, connects, cuts, lifecycle, network};
use crate::flow::{Side, SocketRole, SocketView};
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use crate::socket::{Payload, Protocol, SocketChange, SocketEvent, Wait, WaitStage};
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Pod;
use tracer_istio::mesh::index::Index;
use tracer_istio::verdict::{Cause, Reason};
use tracer_istio::walk::outcome::Component;

/// A request that has waited this long is a gap, unless its client is known for long polls.
const VERY_LONG: Duration = Duration::from_secs(110);
/// How long a proxy can hold a request before the application gets it.
const ON_THE_WAY: Duration = Duration::from_secs(2);
/// The longest time between two reports of a socket that hangs.
const REPORT_INTERVAL: Duration = Duration::from_secs(23);

/// Returns the wait that this event shows. A client that aborts sends no FIN, so only its close shows the wait.
pub(super) fn find_wait(event: &SocketEvent, side: Side) -> Option<Wait> {
    match &event.change {
        SocketChange::Waited(wait) => Some(*wait),
        SocketChange::Closed(close) if close.first_fin.is_none() => {
            let dialogue = close.dialogue.filter(|dialogue| dialogue.protocol == Protocol::Http1)?;
            let ending = Ending::of(event.at, close, side)?;
            let (requests, waited) = (dialogue.open_requests, dialogue.quiet);
            (ending.by == Side::Client && ending.is_open && ending.unfinished.is_none()).then_some(Wait {
                stage: WaitStage::GivenUp,
                requests,
                waited,
                is_read: None,
                dialogue,
            })
        }
        _ => None,
    }
}

impl FailureTracker {
    /// Returns the failure or the gap that a wait shows, if it shows one.
    pub(super) fn note_wait(
        &mut self,
        index: &Index,
        (event, view): (&SocketEvent, &SocketView),
        wait: Wait,
        payload: Option<&Payload>,
    ) -> Option<Sighting> {
        let Wait { stage, requests, dialogue, .. } = wait;
        let (waited, is_http) = (Duration::from(wait.waited), dialogue.protocol.is_http());
        // The sidecar's socket to the application stands for the same requests as its inbound socket.
        if !Sighting::speaks_for_client(event, view) || view.role == SocketRole::Inbound || !has_request_size(&dialogue)
        {
            return None;
        }
        let new = |sign, count| Sighting { count, waited: Some(waited), ..Sighting::new(event, view, sign) };
        let kind = match stage {
            WaitStage::GivenUp if is_http => Unanswered::GivenUp,
            WaitStage::GivenUp => Unanswered::Left,
            _ => Unanswered::Hanging,
        };
        let seen = new(Sign::Unanswered(kind), requests.into());
        match stage {
            WaitStage::Answered => {
                self.patience.note_answer(&seen, waited);
                None
            }
            WaitStage::GivenUp => {
                let seen = Sighting { is_first: is_http && !dialogue.has_answered && !view.is_adopted, ..seen };
                // A gateway gives up for the timeout of a route, which is a reason of its own.
                let is_gateway = view.role == SocketRole::App && self.gateways.has_address(event.socket.local.ip);
                let is_timeout = is_gateway
                    && self.gateways.timeouts(index).iter().any(|timeout| cuts::has_expired(*timeout, waited));
                if is_timeout || seen.is_reported_by_its_flow() {
                    return None;
                }
                if let Some(count) = self.patience.note_give_up(&seen, waited, dialogue.protocol) {
                    return Some(Sighting { count, ..seen });
                }
                let is_gap = dialogue.protocol == Protocol::Http2 && waited >= IDLE_STREAM;
                (is_gap && !self.patience.has_long_polls(&seen)).then(|| new(Sign::Unknown(GapKind::LongWait), 0))
            }
            WaitStage::Waiting | WaitStage::StillWaiting => {
                if find_reading(&self.knowledge(index).case(&seen, payload, seen.at), AppConduct::LeftUnread).is_some()
                {
                    let is_counted = stage == WaitStage::StillWaiting && self.patience.is_counted(event.socket.cookie);
                    let seen = Sighting { count: if is_counted { 0 } else { seen.count }, ..seen };
                    self.patience.note_counted(&seen);
                    return Some(seen);
                }
                let is_gap = is_http && waited >= VERY_LONG;
                (is_gap && !self.patience.has_long_polls(&seen)).then(|| new(Sign::Unknown(GapKind::LongWait), 0))
            }
        }
    }
}

/// Returns the sign of an application that has treated one of the case's requests in this way.
fn find_reading<'a>(case: &Case<'a>, conduct: AppConduct) -> Option<(AppSign, Option<&'a Arc<Pod>>)> {
    let earliest = if conduct == AppConduct::LeftUnread { REPORT_INTERVAL } else { SLACK };
    let (since, until) = (case.seen.at.before(earliest).max(case.asked), case.until + ON_THE_WAY);
    let arrival = case.asked.before(SLACK)..=case.asked + ON_THE_WAY;
    case.known.apps.find(case, |sign| {
        sign.conduct == conduct
            && (since..=until).contains(&sign.at)
            && sign.asked.is_none_or(|asked| arrival.contains(&asked))
    })
}

/// Returns a sentence if the application had not read a request that a proxy has ended.
pub(super) fn describe_unread(case: &Case<'_>) -> Option<String> {
    let (sign, pod) = find_reading(case, AppConduct::LeftUnread)?;
    let name = pod.map_or_else(|| sign.server.to_string(), |pod| pod.key.to_string());
    Some(format!("The application in {name} had not even read the request, so its process may be stopped."))
}

/// Returns `None` if the requests have not failed, or if another record has them.
pub(super) fn explain(case: &Case<'_>, kind: Unanswered) -> Option<Finding> {
    // The connection that lost its packets has a record of its own. A client that is being stopped has not given up.
    if network::by_network(case).is_some() || kind != Unanswered::Hanging && lifecycle::is_client_ending(case) {
        return None;
    }
    let waited = Time(case.seen.waited.unwrap_or_default());
    let who = if case.seen.role == SocketRole::Local { "The caller" } else { "The client" };
    let wait = match kind {
        Unanswered::Hanging => format!("{who} had waited {waited}, and was still waiting."),
        Unanswered::GivenUp | Unanswered::Left => format!("{who} gave up after {waited}."),
    };
    let found = find_reading(case, AppConduct::LeftUnread)
        .or_else(|| find_reading(case, AppConduct::HadRead).filter(|_| kind == Unanswered::GivenUp));
    let Some((sign, pod)) = found else {
        if kind != Unanswered::GivenUp {
            return None;
        }
        let unseen = "Only the daemon on the server's node can see whether the application had read the request.";
        let unknown = || Finding { ended_at: None, ..Finding::new(Reason::NoAnswer, Component::Application) };
        return Some(connects::by_upstream(case).unwrap_or_else(|| unknown().say(wait).say(unseen.to_owned())));
    };
    let (cause, text) = match sign.conduct {
        AppConduct::LeftUnread => (Cause::RequestUnread, "had not read"),
        _ => (Cause::RequestRead, "had read"),
    };
    let mut finding = Finding::new(Reason::NoAnswer, Component::Application).cause(cause).at_pod(pod).say(wait);
    let text = format!("{}: the application {text} the request", sign.server).into();
    finding.evidence.push(EvidenceLine { kind: EvidenceKind::Answer, leg: LegKind::Local, text });
    Some(finding)
}
