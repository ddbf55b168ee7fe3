//! Explains failures on a route that the facts no longer have. A change of the configuration can leave a kept-alive
//! connection behind (`tracer_istio::open_connection`), or fail to reach the client's sidecar. A simulation of a new
//! connection shows neither.

use super::case::Case;
use super::finding::Finding;
use super::sign::Sign;
use crate::classify::{describe_unpushed, find_headless_mtls, find_plaintext_cause};
use crate::flow::Side;
use crate::record::LegKind;
use crate::socket::AnswerError;
use tracer_istio::fix::{Fix, Repair, Restart};
use tracer_istio::open_connection::OpenConnection;
use tracer_istio::predict::predict_from;
use tracer_istio::verdict::{Cause, Class, Reason, Verdict};
use tracer_istio::walk::outcome::{Component, HopBytes, Outcome};
use tracer_istio::walk::walk;

/// Replaces the case's call by the requests on the old route, if the evidence shows that the connection still takes it.
/// That is so if the flow's own verdict has that route, or if the proxy sent plain HTTP where the new route has none.
pub(super) fn follow_old_route(case: &mut Case<'_>) {
    let (seen, index) = (case.seen, case.known.index);
    let (Sign::Answer(AnswerError::Response { .. }), Some(call), false) = (seen.sign, &case.call, seen.is_first) else {
        return;
    };
    let Some(connection) = OpenConnection::opened_earlier(index, call, seen.at) else { return };
    let mut outcomes = walk(index, connection.requests(), seen.at);
    let has_reason = |outcomes: &[Outcome], reason| outcomes.iter().any(|outcome| outcome.reason == reason);
    // A flow that passed through is rejected on the same route as soon as its destination requires mutual TLS.
    let began_on_old_route = seen.verdict.and_then(|verdict| verdict.reason).is_some_and(|reason| {
        !has_reason(&case.outcomes, reason) && (reason == Reason::Passthrough || has_reason(&outcomes, reason))
    });
    let sent_plain_http = !case.outcomes.iter().any(is_sent_unchanged) && has_lost_plain_request(case);
    if sent_plain_http {
        outcomes.retain(is_sent_unchanged);
    }
    if (began_on_old_route || sent_plain_http) && !outcomes.is_empty() {
        case.new_route = Some(predict_from(index, call, seen.at, &case.outcomes));
        (case.call, case.outcomes) = (Some(connection.requests().clone()), outcomes);
    }
}

fn is_sent_unchanged(outcome: &Outcome) -> bool {
    outcome.path.hop.as_ref().is_some_and(|hop| hop.begins == HopBytes::AsSent)
}

/// Returns whether the client's proxy sent HTTP without TLS, and the server's side closed without any answer.
fn has_lost_plain_request(case: &Case<'_>) -> bool {
    let mut endings = case.closes(LegKind::Upstream).filter_map(|related| related.clue.ending);
    endings.any(|ending| ending.is_http() && ending.by == Side::Server && !ending.is_reused)
}

/// Adds the cause and the client's restart to a finding, if only the old route rejects the requests.
pub(super) fn blame_old_route(case: &Case<'_>, finding: Finding) -> Finding {
    let is_working = |verdict: &&Verdict| !matches!(verdict.class, Class::Rejected | Class::Undetermined);
    let is_route_rejection =
        finding.is_simulated && matches!(finding.reason, Some(Reason::PlaintextToStrict | Reason::NoVirtualHost));
    let Some(then) = case.new_route.as_ref().filter(|verdict| is_route_rejection && is_working(verdict)) else {
        return finding;
    };
    let fix = case.client.map(|client| {
        let restart = Some(Restart::new(client, case.called_pod.map(AsRef::as_ref)));
        Fix { repairs: vec![Some(Repair { then: then.clone(), by: Vec::new(), restart })], ..Fix::default() }
    });
    // The facts no longer lead a new connection to this reason.
    Finding { fix, is_simulated: false, ..finding.cause(Cause::ConnectionTooOld) }
}

/// Explains a request that the client's sidecar sent in plaintext, although a headless Service calls for mutual TLS.
pub(super) fn by_unpushed_mtls(case: &Case<'_>) -> Option<Finding> {
    let (index, at) = (case.known.index, case.seen.at);
    let service = find_headless_mtls(index, &case.outcomes, at).filter(|_| has_lost_plain_request(case))?;
    let cause = find_plaintext_cause(index, case.known.timeline, case.client?, &service, at);
    let push_again = (cause == Cause::MtlsNotPushed).then_some(service);
    let finding = Finding::new(Reason::PlaintextToStrict, Component::DestinationProxy).cause(cause);
    let finding =
        finding.shown_by(case.closes(LegKind::Upstream).next()).say(push_again.as_ref().map(describe_unpushed));
    Some(Finding { push_again, ..finding })
}
