//! Failures that only the shape of a connection shows (`docs/failures.md#shapes`): who sent how much, and who closed when.
//!
//! [`read`] reads the shape from a socket's close. Healthy connections can have some of these shapes too, so [`history`]
//! compares them with the client's other connections. [`explain`] names the reason.

mod explain;
mod history;
mod read;

pub(super) use explain::{describe_shape, explain_shape};
pub(super) use read::{MIN_IDLE, Shape};

use super::hanging::HangingSockets;
use super::sign::{Sighting, Sign, Vantage};
use super::{FailureTracker, gateway};
use crate::classify::Classification;
use crate::flow::{FlowTable, FlowView, SocketRole, SocketView};
use crate::record::{EvidenceKind, EvidenceLine, FlowId, LegKind};
use crate::socket::{Direction, Payload, SocketChange, SocketEvent};
use history::ShapeHistory;
use read::{Opening, Proof, Reading};
use rustc_hash::FxHashMap;
use std::time::Duration;
use tracer_istio::net::{Cookie, Ktime};
use tracer_istio::verdict::Class;

#[derive(Debug, Default)]
pub(super) struct ShapeTable {
    /// The open sockets whose first bytes bear on their shape, with the time of these bytes.
    openings: HangingSockets<(Ktime, Opening)>,
    /// The closes that wait for the verdict on their flow.
    held: FxHashMap<FlowId, Box<Suspect>>,
    history: ShapeHistory,
}

/// A closed connection that may have failed.
#[derive(Debug)]
struct Suspect {
    seen: Sighting,
    proof: Proof,
    first_payload: Option<Payload>,
}

const MAX_HELD: usize = 16_384;
/// A refusal ends its connection, and its flow has a verdict, well within this time.
const RETENTION: Duration = Duration::from_secs(30);

impl ShapeTable {
    pub(super) fn sweep(&mut self, now: Ktime) {
        self.openings.retain(|(at, opening)| opening.is_upgraded || now.since(*at) < RETENTION);
        self.held.retain(|_, suspect| now.since(suspect.seen.noticed) < RETENTION);
        self.history.sweep(now);
    }

    pub(super) fn shrink(&mut self) {
        self.openings.shrink_to_fit();
        self.held.shrink_to_fit();
    }

    pub(super) fn forget_socket(&mut self, cookie: Cookie) -> Opening {
        self.openings.remove(cookie).map_or_default(|(_, opening)| opening)
    }

    fn hold(&mut self, suspect: Suspect) {
        if self.held.len() < MAX_HELD {
            self.held.insert(FlowId(suspect.seen.flow), Box::new(suspect));
        }
    }

    fn note_first_bytes(&mut self, event: &SocketEvent, direction: Direction, payload: &Payload) {
        const SWITCHING_PROTOCOLS: u16 = 101;
        let known = || self.openings.get(event.socket.cookie).map_or_default(|(_, opening)| *opening);
        let opening = match (direction, payload) {
            (Direction::Sent, Payload::Greeting(greeting)) => Opening { client: Some(*greeting), ..known() },
            (Direction::Received, Payload::Greeting(greeting)) => Opening { server: Some(*greeting), ..known() },
            (Direction::Received, Payload::HttpResponse(head)) if head.status == SWITCHING_PROTOCOLS => {
                Opening { is_upgraded: true, ..known() }
            }
            _ => return,
        };
        self.openings.insert(event.socket.owner.netns, event.socket.cookie, (event.at, opening));
    }
}

impl FailureTracker {
    /// Notes the first bytes or the end of an application's client socket, or of a sidecar's socket to its application.
    /// Returns whether an alert or a refusal explains this end, so that a reset after it is no cut.
    pub(super) fn note_shape(&mut self, flows: &FlowTable, event: &SocketEvent, view: &SocketView) -> bool {
        let is_local = view.role == SocketRole::Local && !view.is_primary && Sighting::speaks_for_client(event, view);
        let is_watched = is_local || view.role == SocketRole::App && view.is_primary;
        let (opening, close) = match &event.change {
            SocketChange::FirstBytes { direction, payload } if is_watched => {
                self.shapes.note_first_bytes(event, *direction, payload);
                return false;
            }
            SocketChange::Closed(close) => (self.shapes.forget_socket(event.socket.cookie), close),
            SocketChange::Gone => {
                self.shapes.forget_socket(event.socket.cookie);
                return false;
            }
            _ => return false,
        };
        let is_http = close.dialogue.is_none_or(|dialogue| dialogue.protocol.is_http());
        if is_http || !is_watched || view.is_adopted {
            return false;
        }
        let first_payload = flows.first_payload(event.socket.cookie);
        let Some((reading, ending)) = read::read_close(event.at, close, opening, first_payload) else { return false };
        // A gateway and a sidecar pass on the handshakes and logins of any client, also those of a scanner.
        let is_relayed = is_local || self.gateways.has_address(event.socket.local.ip);
        let (shape, proof) = match reading {
            Reading::Worked => {
                let host = first_payload.and_then(gateway::named_host);
                self.shapes.history.note_success(&event.socket, host, &ending);
                return false;
            }
            Reading::Suspect(shape, _) if is_relayed && !shape.is_judged_at_proxy(is_local) => return false,
            Reading::Suspect(shape, proof) => (shape, proof),
        };
        let seen = Sighting {
            at: ending.at,
            ending: Some(ending),
            host: first_payload.and_then(gateway::named_host).cloned(),
            ..Sighting::new(event, view, Sign::Shape(shape))
        };
        let suspect = Suspect { seen, proof, first_payload: first_payload.cloned() };
        if is_local || view.verdict.is_some() {
            self.judge_suspect(suspect);
        } else {
            self.shapes.hold(suspect);
        }
        matches!(shape, Shape::Alert(_) | Shape::Refusal(_))
    }

    /// Judges the shape of a flow that closed before its verdict. If it has failed, the flow's record shows no success.
    pub(crate) fn judge_shape(&mut self, flow: &FlowView<'_>, result: &mut Classification, now: Ktime) {
        if self.shapes.held.is_empty() {
            return;
        }
        let Some(mut suspect) = self.shapes.held.remove(&FlowId(flow.root.key().serial())) else { return };
        (suspect.seen.noticed, suspect.seen.verdict) = (now, Some(result.reported_verdict()));
        if self.judge_suspect(*suspect) {
            let text = "the connection ended before it was of use".into();
            result.evidence.push(EvidenceLine { kind: EvidenceKind::NoSuccess, leg: LegKind::App, text });
        }
    }

    /// Returns whether the connection has failed, and gets a record for its shape.
    fn judge_suspect(&mut self, Suspect { seen, proof, first_payload }: Suspect) -> bool {
        let Sign::Shape(shape) = seen.sign else { return false };
        // The flow's own record stands for it. A proxy that rejects a call closes without an answer too.
        let is_of_flow = |class| class == Class::Rejected || class == Class::Undetermined && shape.is_unanswered();
        if seen.vantage == Vantage::Source && seen.verdict.is_some_and(|verdict| is_of_flow(verdict.class)) {
            return false;
        }
        let Some(count) = self.shapes.history.count_failures(&seen, proof) else { return false };
        let seen = Sighting { count, ..seen };
        self.clues.note_sighting(&seen);
        self.groups.add(seen, || first_payload);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::Side;
    use crate::test_events::{ACCEPTED, INBOUND_VIEW, inbound_event, second};

    #[test]
    fn held_shapes_have_a_limit_and_expire_with_all_first_bytes_but_upgrades() {
        let (mut table, event) = (ShapeTable::default(), inbound_event(second(0), 1, 2, ACCEPTED));
        let seen = Sighting::new(&event, &INBOUND_VIEW, Sign::Shape(Shape::Alert(Side::Client)));
        for flow in 0..=MAX_HELD as u64 {
            table.hold(Suspect { seen: Sighting { flow, ..seen.clone() }, proof: Proof::Shape, first_payload: None });
        }
        for is_upgraded in [false, true] {
            let opening = Opening { is_upgraded, ..Opening::default() };
            table.openings.insert(event.socket.owner.netns, Cookie(is_upgraded.into()), (second(0), opening));
        }
        let mut sweep = |at| {
            table.sweep(second(at));
            (table.held.len(), [0, 1].map(|cookie| table.openings.get(Cookie(cookie)).is_some()))
        };
        assert_eq!([sweep(29), sweep(30)], [(MAX_HELD, [true, true]), (0, [false, true])]);
    }
}
