//! The failure of a flow's first request. It belongs in the flow's own record if that is `rejected`, and in a failure's
//! record otherwise, so that each failed request counts once.
//!
//! The classifier knows only the flow's own legs and the configuration. Where these leave the reason open, or show only
//! that a connect failed, the rules for failures can name the reason.

use super::added_tls::has_dropped_plaintext_answer;
use super::case::{Case, Knowledge};
use super::clues::ClueKind;
use super::finding::Finding;
use super::gateway::Passage;
use super::groups::GroupKey;
use super::sign::{Sighting, Sign};
use super::{FailureTracker, PATIENCE, connects, judge, lifecycle, report};
use crate::classify::Classification;
use crate::flow::{FlowView, SocketRole, SocketView};
use crate::record::{EvidenceKind, Failure, FlowId, GatewayVisit, LegKind};
use crate::socket::{ConnectError, Payload, SocketChange, SocketEvent};
use rustc_hash::FxHashMap;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::verdict::{CandidateReason, Cause, Class, Reason, Verdict};
use tracer_istio::walk::outcome::Component;

#[derive(Debug, Default)]
pub(super) struct FirstRequests {
    /// The failures that wait for the verdict on their flow.
    held: FxHashMap<FlowId, Box<(Sighting, Option<Payload>)>>,
    /// Recent judgements with the time of their failure. A client that opens a connection for each request needs the
    /// same one many times.
    recent: HashMap<GroupKey, (Ktime, Judgement)>,
    /// When each client last spoke first to each address, and got an answer.
    client_first: HashMap<(IpAddr, Endpoint), Ktime>,
}

#[derive(Clone, Debug)]
struct Judgement {
    finding: Option<Finding>,
    /// The verdict according to the finding.
    verdict: Verdict,
}

const MAX_ENTRIES: usize = 16_384;
const MAX_RECENT: usize = 1024;
/// How long a judgement is reused.
const REUSE: Duration = Duration::from_millis(100);
/// No flow waits longer than this for its verdict, unless it is evicted.
const MAX_HELD: Duration = Duration::from_mins(5);

/// The reasons that show only that a connect failed.
const CONNECT_REASONS: [Reason; 5] =
    [Reason::AppNotListening, Reason::Refused, Reason::TimedOut, Reason::Unreachable, Reason::StalePodIp];

impl FirstRequests {
    pub(super) fn hold(&mut self, seen: Sighting, first_payload: Option<&Payload>) {
        match self.held.get_mut(&FlowId(seen.flow)) {
            Some(held) => held.0.count += seen.count,
            None => drop(self.held.insert(FlowId(seen.flow), Box::new((seen, first_payload.cloned())))),
        }
    }

    pub(super) fn holds_answer(&self, flow: FlowId) -> bool {
        self.held.get(&flow).is_some_and(|held| matches!(held.0.sign, Sign::Answer(_)))
    }

    pub(super) fn shrink(&mut self) {
        self.held.shrink_to_fit();
    }

    pub(super) fn sweep(&mut self, now: Ktime) {
        self.held.retain(|_, held| now.since(held.0.noticed) < MAX_HELD);
        self.recent.clear();
        let lifetime = if self.client_first.len() < MAX_ENTRIES / 2 { MAX_HELD * 12 } else { MAX_HELD };
        self.client_first.retain(|_, at| now.since(*at) < lifetime);
    }

    fn judge(
        &mut self,
        known: Knowledge<'_>,
        seen: &Sighting,
        payload: Option<&Payload>,
        rules: fn(&Case<'_>) -> Option<Finding>,
        is_due: bool,
    ) -> Judgement {
        let is_from_outside = seen.is_at_gateway && known.pod_with(seen.client.ip, seen.at).is_none();
        let key = if is_from_outside { GroupKey::of_any_client(seen) } else { GroupKey::of(seen) };
        let is_usable = |(at, judgement): &&(Ktime, Judgement)| {
            let is_final = judgement.finding.as_ref().is_none_or(|finding| finding.is_final);
            at.0.abs_diff(seen.at.0) < REUSE.as_nanos() as u64 && (is_final || !is_due)
        };
        if let Some((_, judgement)) = self.recent.get(&key).filter(is_usable) {
            return judgement.clone();
        }
        let case = known.case(seen, payload, seen.at);
        let finding = rules(&case).map(|finding| Finding { is_final: finding.is_final || is_due, ..finding });
        let verdict = match &finding {
            Some(finding) if !finding.is_app_error => report::verdict(&case, finding),
            _ => report::route_verdict(&case),
        };
        if self.recent.len() >= MAX_RECENT {
            self.recent.clear();
        }
        self.recent.insert(key, (seen.at, Judgement { finding: finding.clone(), verdict: verdict.clone() }));
        Judgement { finding, verdict }
    }
}

impl FailureTracker {
    /// Corrects the classification of a flow by what is known of its first request. Returns when to classify the flow
    /// again, if facts that explain its failure may still arrive.
    pub(crate) fn judge_first_request(
        &mut self,
        index: &Index,
        flow: &FlowView<'_>,
        result: &mut Classification,
        now: Ktime,
        may_wait: bool,
    ) -> Option<Ktime> {
        let id = FlowId(flow.root.key().serial());
        blame_http10(flow, result);
        let known = Knowledge {
            index,
            timeline: &self.timeline,
            clues: &self.clues,
            apps: &self.apps,
            gateways: &self.gateways,
        };
        let held = if self.first_requests.held.is_empty() { None } else { self.first_requests.held.remove(&id) };
        let Some(mut held) = held else {
            if let Some(seen) = failed_connect(flow, result, now) {
                let payload = flow.root.first_from_client().map(|first| &first.payload);
                let judgement = self.first_requests.judge(known, &seen, payload, behind_failed_connect, true);
                adopt(result, &seen, judgement);
            }
            return None;
        };
        if matches!(held.0.sign, Sign::Cut { .. }) && has_dropped_plaintext_answer(flow) {
            held.0.sign = Sign::NotTls;
        }
        let (seen, payload) = &*held;
        let deadline = seen.noticed + PATIENCE;
        let judgement =
            self.first_requests.judge(known, seen, payload.as_ref(), judge::judge, now >= deadline || !may_wait);
        let is_answer = matches!(seen.sign, Sign::Answer(_));
        let is_open = is_open(result, judgement.finding.as_ref());
        match &judgement.finding {
            // The application imitated a proxy.
            None | Some(Finding { is_app_error: true, .. })
                if is_answer && (is_open || is_by_phrase(result, &judgement)) =>
            {
                (result.verdict, result.ended_at) = (judgement.verdict.clone(), Some(Component::Application));
            }
            None | Some(Finding { is_app_error: true, .. }) => {}
            Some(finding) if is_open && is_answer && !finding.is_final => {
                self.first_requests.held.insert(id, held);
                return Some(deadline);
            }
            Some(finding) if replaces(result, seen, finding, is_open) => {
                adopt(result, seen, judgement);
                return None;
            }
            Some(_) => {}
        }
        if result.verdict.class == Class::Rejected {
            // The flow's verdict stands. The finding still knows the status and its writer, and perhaps the same reason.
            if let Some(finding) = judgement.finding.filter(|_| is_answer) {
                let is_same = finding.reason.is_some() && finding.reason == result.verdict.reason;
                let details = if is_same { finding.details.clone() } else { Vec::new() };
                let finding = Finding { reason: Some(Reason::Refused), details, fix: None, ..finding };
                let mut failure = Failure { push_again: None, ..report::describe(seen, &finding) };
                if let Some(own) = result.failure.take() {
                    (failure.details, failure.push_again) = (own.details, own.push_again);
                }
                result.failure = Some(Box::new(failure));
            }
        } else if result.symptom.is_none() && !seen.is_doubtful() && seen.sign != Sign::HandshakeFailed {
            let (mut seen, payload) = *held;
            (seen.noticed, seen.verdict) = (now, Some(result.reported_verdict()));
            if !is_answer {
                let is_rejection = |candidate: &&CandidateReason| candidate.reason.class() == Class::Rejected;
                seen.rejections = result.verdict.candidates.iter().filter(is_rejection).cloned().collect();
            }
            self.groups.add(seen, || payload);
        }
        None
    }

    /// Forgets the failure of legs that turned out to be no flow.
    pub(crate) fn discard(&mut self, flow: FlowId) {
        if !self.first_requests.held.is_empty() {
            self.first_requests.held.remove(&flow);
        }
    }

    /// Notes whether the client spoke first and got an answer. For a stalled flow, returns whether the same client did so
    /// on another connection to that address.
    pub(crate) fn note_first_speaker(&mut self, flow: &FlowView<'_>, result: &Classification, now: Ktime) -> bool {
        let Some(client) = &flow.root.client else { return false };
        let key = (client.socket.local.ip, client.socket.remote);
        let known = &mut self.first_requests.client_first;
        if result.is_stall() {
            return known.contains_key(&key);
        }
        if let (Some(request), Some(answer)) = (flow.root.first_from_client(), flow.root.first_from_server())
            && flow.is_captured()
            && request.at < answer.at
            && result.verdict.class != Class::Rejected
            // A server that speaks first also greets a client of another protocol.
            && result.symptom.is_none()
            && known.len() < MAX_ENTRIES
        {
            known.insert(key, now);
        }
        false
    }
}

/// Names HTTP/1.0 as the cause of a call that a sidecar did not route as HTTP. The simulation sees only other bytes.
fn blame_http10(flow: &FlowView<'_>, result: &mut Classification) {
    let verdict = &mut result.verdict;
    if matches!(verdict.reason, Some(Reason::PlaintextToStrict | Reason::Blackhole))
        && verdict.cause() == Some(Cause::NonHttpOnHttpNamedPort)
        && flow.root.first_from_client().is_some_and(|first| matches!(first.payload, Payload::Http10 { .. }))
    {
        verdict.causes[0] = Cause::Http10;
    }
}

/// Returns whether the classifier's verdict leaves open why the request failed.
fn is_open(result: &Classification, finding: Option<&Finding>) -> bool {
    let has = |kind: EvidenceKind| result.evidence.iter().any(|line| line.kind == kind);
    let is_by_server = finding.is_some_and(|finding| finding.written_by != Some(Component::SourceProxy));
    match result.verdict.reason {
        // The classifier does not look behind a gateway.
        _ if finding.is_some_and(|finding| finding.passage.is_some() && !finding.is_app_error) => true,
        None => result.verdict.candidates.iter().any(|candidate| CONNECT_REASONS.contains(&candidate.reason)),
        Some(Reason::FactsContradictEvidence) => true,
        Some(Reason::AppNotListening) => {
            let is_by_phrase = is_by_server && finding.is_some_and(|finding| finding.response_flag == Some("UF"));
            !has(EvidenceKind::LocalRefused)
                && !has(EvidenceKind::Refused)
                && !is_by_phrase
                && finding.is_some_and(|finding| finding.written_by.is_some())
        }
        Some(_) => false,
    }
}

/// Returns whether the verdict rests on a phrase that the application itself was seen to write.
fn is_by_phrase(result: &Classification, judgement: &Judgement) -> bool {
    let is_seen = judgement.finding.as_ref().is_none_or(|finding| !finding.evidence.is_empty());
    is_seen
        && judgement.verdict.reason.is_some()
        && matches!(result.verdict.reason, Some(Reason::AppNotListening | Reason::AuthorizationDenied))
}

/// Returns whether the finding knows more than the classifier.
fn replaces(result: &Classification, seen: &Sighting, finding: &Finding, is_open: bool) -> bool {
    let is_deeper = matches!(
        finding.reason,
        Some(
            Reason::ServerTerminating
                | Reason::ServerCrashed
                | Reason::MeshHandshakeFailed
                | Reason::GatewayHandshakeFailed
        )
    ) || finding.cause == Some(Cause::ProxyOutOfDate);
    let verdict = &result.verdict;
    if seen.sign == Sign::HandshakeFailed {
        // A client also gives up if the server has another identity than it expects.
        let is_possible =
            |reason| verdict.reason == Some(reason) || verdict.candidates.iter().any(|one| one.reason == reason);
        return (is_open || verdict.class != Class::Rejected) && !is_possible(Reason::IdentityMismatch);
    }
    match verdict.reason {
        // That a client gave up does not show how far its request came.
        _ if matches!(seen.sign, Sign::Unanswered(_)) => false,
        _ if is_open && finding.reason.is_some() => true,
        // A simulated rejection of the TLS knows where it ends.
        _ if finding.is_decisive && verdict.class == Class::Rejected && !matches!(seen.sign, Sign::Answer(_)) => false,
        reason if finding.is_decisive => {
            reason != finding.reason || finding.cause.is_some() && finding.cause != verdict.cause()
        }
        // Behind a waypoint, this node sees nothing that would be better than the classifier's candidates.
        _ if is_open => matches!(seen.sign, Sign::Answer(_)) && finding.written_by != Some(Component::Waypoint),
        Some(reason) if CONNECT_REASONS.contains(&reason) => is_deeper,
        _ => seen.is_doubtful() && is_deeper && verdict.class != Class::Rejected,
    }
}

fn adopt(result: &mut Classification, seen: &Sighting, Judgement { finding, mut verdict }: Judgement) {
    let Some(finding) = finding else { return };
    if let Some(Passage { call, visit }) = finding.passage.as_deref().cloned() {
        let predicted = finding.reason.filter(|_| finding.is_simulated);
        result.replace_simulation(call, predicted.map(|reason| CandidateReason { reason, cause: finding.cause }));
        let status = result.gateway.as_ref().and_then(|visit| visit.status);
        (result.gateway, verdict.security) =
            (Some(Box::new(GatewayVisit { status, ..visit })), result.verdict.security);
    } else if verdict.reason.is_none() {
        // The simulation's own rejections are still possible, but a proxy that has connected had an endpoint.
        let has_endpoint = finding.evidence.iter().any(|line| line.leg == LegKind::Upstream);
        let is_simulated = |reason: Reason| match reason {
            Reason::NoHealthyUpstream => !has_endpoint,
            _ => reason.class() == Class::Rejected && !CONNECT_REASONS.contains(&reason),
        };
        verdict.candidates.extend(result.verdict.candidates.iter().filter(|one| is_simulated(one.reason)).cloned());
    }
    if seen.sign == Sign::NotTls {
        verdict.security = result.verdict.security;
    }
    result.verdict = verdict;
    result.ended_at = finding.ended_at;
    result.failure = Some(Box::new(report::describe(seen, &finding)));
    result.evidence.extend(finding.evidence);
}

/// Returns a sighting for a flow whose verdict is that a connect failed.
fn failed_connect(flow: &FlowView<'_>, result: &Classification, now: Ktime) -> Option<Sighting> {
    let is_plain = result.verdict.causes.is_empty();
    let is_refused = || result.evidence.iter().any(|line| line.kind == EvidenceKind::LocalRefused);
    if !result.verdict.reason.map_or_else(is_refused, |reason| is_plain && CONNECT_REASONS.contains(&reason)) {
        return None;
    }
    let socket = flow.primary_socket()?;
    let failed_at = flow.legs().filter_map(|leg| leg.client.as_ref()?.failure).map(|failure| failure.at).max();
    let event = SocketEvent { at: failed_at.unwrap_or(now), socket: socket.socket, change: SocketChange::Found(None) };
    let view = SocketView {
        role: socket.role,
        side: flow.primary_side(),
        flow: flow.root.key().serial(),
        verdict: None,
        is_primary: true,
        is_alone: false,
        is_adopted: socket.adopted,
    };
    let seen = Sighting::new(&event, &view, Sign::ConnectFailed(ConnectError::Refused));
    (socket.role != SocketRole::Proxy)
        .then(|| Sighting { waited: Some(event.at.since(flow.root.started_at())), ..seen })
}

/// Returns why a connect failed, if the server's pod or the client's proxy shows more than the connect itself.
fn behind_failed_connect(case: &Case<'_>) -> Option<Finding> {
    let upstream = case.find(LegKind::Upstream, |kind| matches!(kind, ClueKind::ConnectFailed(_)));
    lifecycle::explain_connect(case, None, upstream)
        .or_else(|| connects::by_stale_endpoint(case, upstream.filter(|_| case.is_by_sidecar())?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{ACCEPTED, INBOUND_VIEW, inbound_event, second};

    #[test]
    fn each_flow_holds_one_failed_first_request_until_its_end() {
        const FLOWS: u64 = 2 * MAX_ENTRIES as u64;
        let mut tracker = FailureTracker::default();
        let seen = Sighting::new(&inbound_event(second(0), 1, 2, ACCEPTED), &INBOUND_VIEW, Sign::NotTls);
        for flow in (0..FLOWS).chain(0..FLOWS) {
            tracker.first_requests.hold(Sighting { flow, ..seen.clone() }, None);
        }
        tracker.discard(FlowId(0));
        let requests = &mut tracker.first_requests;
        requests.sweep(second(299));
        assert!(requests.held.len() as u64 == FLOWS - 1 && requests.held.values().all(|held| held.0.count == 2));
        requests.sweep(second(300));
        assert!(requests.held.is_empty());
    }

    #[test]
    fn cached_judgements_have_a_limit_and_expire() {
        let (index, mut tracker) = (Index::new(), FailureTracker::default());
        let FailureTracker { first_requests, timeline, clues, apps, gateways, .. } = &mut tracker;
        let known = Knowledge { index: &index, timeline, clues, apps, gateways };
        let refuse = |_: &Case<'_>| Some(Finding::new(Reason::Refused, Component::Network));
        let time_out = |_: &Case<'_>| Some(Finding::new(Reason::TimedOut, Component::Network));
        let mut judge = |millis, client, rules: fn(&Case<'_>) -> Option<Finding>| {
            let event = inbound_event(second(0) + Duration::from_millis(millis), 1, client + 2, ACCEPTED);
            let seen = Sighting::new(&event, &INBOUND_VIEW, Sign::NotTls);
            (first_requests.judge(known, &seen, None, rules, true).verdict.reason, first_requests.recent.len())
        };
        for client in 0..=MAX_RECENT {
            assert_eq!(judge(0, client, refuse), (Some(Reason::Refused), client % MAX_RECENT + 1));
        }
        assert_eq!(judge(99, MAX_RECENT, time_out), (Some(Reason::Refused), 1));
        assert_eq!(judge(100, MAX_RECENT, time_out), (Some(Reason::TimedOut), 1));
        first_requests.sweep(second(1));
        assert!(first_requests.recent.is_empty());
    }
}
