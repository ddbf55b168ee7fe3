//! Explains failed requests (`docs/failures.md`).
//!
//! A failure is what the client's socket saw: an error answer, an end while a request was open, or no answer. [`sign`] reads this
//! from an event. The proxies' sockets serve many flows, so their events become [`clues`] instead. Equal signs are
//! collected for a second ([`groups`]). Then [`judge`] joins them with the clues and the facts of that time.

mod added_tls;
mod answers;
mod app_signs;
mod case;
mod clues;
mod configuration;
mod connects;
mod cut_answer;
mod cuts;
mod far_end;
mod finding;
mod first_request;
mod gateway;
mod groups;
mod hanging;
mod judge;
mod lifecycle;
mod local_reply;
mod network;
mod no_answer;
mod old_route;
mod patience;
mod relay_header;
mod report;
mod shapes;
mod sign;
mod unread_reply;
mod unrecognized;
mod unseen_hop;

pub(crate) use far_end::name_far_end;

use crate::classify::Classification;
use crate::flow::{FlowTable, FlowView, SocketRole, SocketView};
use crate::record::{FlowId, FlowRecord};
use crate::socket::{ConntrackFull, DroppedSegment, SocketChange, SocketEvent};
use app_signs::AppSigns;
use case::Knowledge;
use clues::{ClueTable, EventContext};
use first_request::FirstRequests;
use gateway::Gateways;
use groups::{Group, GroupTable};
use local_reply::Disguises;
use patience::PatienceTable;
use shapes::ShapeTable;
use sign::{Sighting, Sign};
use std::time::Duration;
use tracer_istio::mesh::facts::Delta;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::timeline::Timeline;

/// How long a failure can wait for facts that would explain it. The kubelet needs a few seconds to report that a
/// container has exited.
const PATIENCE: Duration = Duration::from_secs(7);

/// How often old clues are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The failures that have no record yet, and what is known of their surroundings.
#[derive(Debug, Default)]
pub(crate) struct FailureTracker {
    timeline: Timeline,
    clues: ClueTable,
    apps: AppSigns,
    patience: PatienceTable,
    shapes: ShapeTable,
    groups: GroupTable,
    first_requests: FirstRequests,
    gateways: Gateways,
    swept: Ktime,
    disguises: Disguises,
}

impl FailureTracker {
    /// Notes a change of the facts. Call this before the index applies it.
    pub(crate) fn note_facts(&mut self, index: &Index, at: Ktime, delta: &Delta) {
        self.timeline.record(index, at, delta);
        self.gateways.note_facts(delta);
        if let Some(fact) = delta.fact() {
            self.disguises.note_fact(fact);
        }
    }

    pub(crate) fn note_drop(&mut self, flows: &FlowTable, dropped: &DroppedSegment) {
        self.clues.note_drop(dropped, flows.has_proxy_for(dropped.source.ip));
    }

    /// Shrinks the tables that grow with the open sockets.
    pub(crate) fn trim(&mut self) {
        self.clues.shrink();
        self.groups.shrink();
        self.first_requests.shrink();
        self.patience.shrink();
        self.shapes.shrink();
    }

    pub(crate) fn note_conntrack(&mut self, full: ConntrackFull) {
        self.clues.conntrack = Some(full);
    }

    /// Adds the cause `conntrack-full` to a dropped flow, if the table was full at that time.
    pub(crate) fn explain_drop(&self, record: &mut FlowRecord) {
        connects::explain_drop(record, self.clues.conntrack);
    }

    pub(crate) fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    pub(crate) fn rule_out_failed_connects(&self, flow: &FlowView<'_>, result: &mut Classification, now: Ktime) {
        unseen_hop::rule_out_failed_connects(&self.clues, flow, result, now);
    }

    /// Follows a flow through the gateway that it reaches, if there is one.
    pub(crate) fn judge_gateway(&self, index: &Index, flow: &FlowView<'_>, result: &mut Classification) {
        if result.gateway_pod.is_some() {
            gateway::connections::judge_flow(&self.gateways, index, flow, result, self.has_error_answer(flow));
        }
    }

    /// Returns whether the first request of a flow without a verdict has got an error answer.
    pub(crate) fn has_error_answer(&self, flow: &FlowView<'_>) -> bool {
        self.first_requests.holds_answer(FlowId(flow.root.key().serial()))
    }

    /// Names the reason of a connect that a gateway has refused.
    pub(crate) fn judge_refusal(&self, index: &Index, record: &mut FlowRecord) {
        gateway::connections::judge_refusal(&self.gateways, index, record);
    }

    /// Notes the event of a socket. `view` is the socket's place in its flow.
    pub(crate) fn note_socket(&mut self, index: &Index, flows: &FlowTable, event: &SocketEvent, view: &SocketView) {
        if event.at.since(self.swept) >= SWEEP_INTERVAL {
            self.swept = event.at;
            self.clues.sweep(event.at);
            self.first_requests.sweep(event.at);
            self.apps.sweep(event.at);
            self.patience.sweep(event.at);
            self.shapes.sweep(event.at);
        }
        let is_of_gateway = self.gateways.has_address(event.socket.local.ip);
        let is_plaintext_answer =
            added_tls::is_plaintext_answer(event, view, || flows.first_payload(event.socket.cookie));
        self.clues.note_socket(
            event,
            view,
            EventContext { is_of_gateway, is_plaintext_answer, disguises: self.disguises },
        );
        self.note_relay_header(index, flows, event, view);
        let is_refused = self.note_shape(flows, event, view);
        if !is_of_gateway {
            self.apps.note(event, view);
        }
        let is_counted = match &event.change {
            SocketChange::Stalled(stall) => self.groups.update_stall(event, *stall),
            SocketChange::Closed(close) => self.groups.end_stall(event, Some(close)),
            SocketChange::Gone => self.groups.end_stall(event, None),
            SocketChange::ConnectFailed { .. } if view.role == SocketRole::Local => self.clues.is_local_retry(event),
            _ => false,
        };
        let timeout = is_of_gateway.then(|| Sighting::of_timeout(event, view, || self.gateways.timeouts(index)));
        let seen = timeout.flatten().or_else(|| Sighting::of(event, view, self.disguises));
        let seen = seen.or_else(|| unrecognized::find_gap(index, event, view));
        let not_tls = || Sighting { is_first: true, ..Sighting::new(event, view, Sign::NotTls) };
        let seen =
            seen.or_else(|| (is_plaintext_answer && view.is_primary && view.role != SocketRole::Proxy).then(not_tls));
        let seen = seen.or_else(|| {
            let wait =
                no_answer::find_wait(event, view.side).filter(|_| !self.groups.is_stalled(event.socket.cookie))?;
            self.note_wait(index, (event, view), wait, flows.first_payload(event.socket.cookie))
        });
        if matches!(event.change, SocketChange::Closed(_) | SocketChange::Gone) {
            self.patience.note_close(event.socket.cookie);
        }
        let Some(mut seen) = seen.filter(|seen| !(is_counted || is_refused && matches!(seen.sign, Sign::Cut { .. })))
        else {
            return;
        };
        if matches!(seen.sign, Sign::Unknown(gap) if !self.patience.is_gap_due(&seen, gap)) {
            return;
        }
        if view.role == SocketRole::Capture && seen.sign != Sign::StateLost {
            return;
        }
        let first_payload = flows.first_payload(event.socket.cookie);
        seen.host = first_payload.and_then(gateway::named_host).cloned();
        seen.is_at_gateway = is_of_gateway && view.role == SocketRole::Accepted;
        self.clues.note_sighting(&seen);
        // A flow that was seen only in part is never rejected, so its record cannot stand for the failure.
        let awaits_verdict = view.is_primary && view.verdict.is_none() && !view.is_adopted;
        if seen.is_first && awaits_verdict && !matches!(seen.sign, Sign::Hung) {
            self.first_requests.hold(seen, first_payload);
        } else if !seen.is_reported_by_its_flow() {
            self.groups.add(seen, || first_payload.cloned());
        }
    }

    /// Frees the entries of a socket that has ended after the flow table evicted or forgot it.
    pub(crate) fn forget_socket(&mut self, end: &SocketEvent) {
        self.clues.note_end_of_inbound(end);
        self.groups.end_stall(end, None);
        self.patience.note_close(end.socket.cookie);
        self.shapes.forget_socket(end.socket.cookie);
    }

    fn knowledge<'a>(&'a self, index: &'a Index) -> Knowledge<'a> {
        Knowledge { index, timeline: &self.timeline, clues: &self.clues, apps: &self.apps, gateways: &self.gateways }
    }

    pub(crate) fn next_due(&self) -> Option<Ktime> {
        self.groups.next_due()
    }

    /// Takes the next group of failures that is due at `now`, and returns it with the time at which it was due.
    pub(crate) fn pop_due(&mut self, now: Ktime) -> Option<(Ktime, Group)> {
        self.groups.pop_due(now)
    }

    /// Returns the record of a group, unless the group is no failure or waits for more facts. With `is_last`, no group
    /// waits.
    pub(crate) fn judge(
        &mut self,
        index: &Index,
        flows: &FlowTable,
        group: Group,
        at: Ktime,
        is_last: bool,
    ) -> Option<FlowRecord> {
        let knowledge = self.knowledge(index);
        let misses = index.count_misses();
        let case = knowledge.case(&group.seen, group.first_payload.as_ref(), group.last);
        let finding = judge::judge(&case);
        report::request_client(&case);
        let is_final = finding.as_ref().is_some_and(|finding| finding.is_final) && index.count_misses() == misses;
        let deadline = group.began + PATIENCE;
        if !is_final && !is_last && at < deadline {
            drop(case);
            self.groups.postpone(group, deadline);
            return None;
        }
        let finding = finding?;
        let new_gap = finding.gap.filter(|_| matches!(group.seen.sign, Sign::Answer(_)));
        let record = report::failure_record(&case, flows, &group, finding);
        record.filter(|_| new_gap.is_none_or(|gap| self.patience.is_gap_due(&group.seen, gap)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::socket::{Millis, Stall};
    use crate::test_events::{ACCEPTED, INBOUND_VIEW, address, inbound_event, second};
    use crate::{Engine, EngineConfig, Input};

    #[test]
    fn an_evicted_socket_frees_its_entries_at_its_end() {
        const CLIENTS: std::ops::Range<usize> = 10..20;
        let stall = Stall { lasted: Millis(3000), unacknowledged: 1, retransmits: 4, heard: 0, dialogue: None };
        let event = |client, at, change| inbound_event(second(at), 1, client, change);
        let play = |engine: &mut Engine, at, change: SocketChange| {
            for client in CLIENTS {
                engine.handle(Input::Socket(event(client, at, change.clone())), &mut drop);
            }
            engine.handle(Input::Tick(second(at + 50)), &mut drop);
        };
        let count_entries = |Engine { failures, .. }: &Engine| {
            let cookies = || CLIENTS.map(|client| event(client, 0, ACCEPTED).socket.cookie);
            [
                failures.clues.inbound_clients(address(1), second(1000)).count(),
                cookies().filter(|cookie| failures.groups.is_stalled(*cookie)).count(),
                cookies().filter(|cookie| failures.patience.is_counted(*cookie)).count(),
            ]
        };
        let mut engine = Engine::new(EngineConfig::default());
        play(&mut engine, 100, ACCEPTED);
        play(&mut engine, 200, SocketChange::Stalled(stall));
        for client in CLIENTS {
            let seen = Sighting::new(&event(client, 250, ACCEPTED), &INBOUND_VIEW, Sign::Hung);
            engine.failures.patience.note_counted(&seen);
        }
        engine.handle(Input::Trim { flow_memory: 0 }, &mut drop);
        assert_eq!(count_entries(&engine), [CLIENTS.len(); 3]);
        play(&mut engine, 300, SocketChange::Gone);
        assert_eq!(count_entries(&engine), [0; 3]);
    }
}
