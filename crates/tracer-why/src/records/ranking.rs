//! Chooses between the two reports of one connection.

use tracer_api::{GatewayVisit, PublicCode, Record};
use tracer_engine::record::{FlowOutcome, Reporter};
use tracer_istio::verdict::Class;

/// Returns the handshake that both reports of a connection have, or `None` for a line that must never be dropped as a
/// duplicate:
///
/// - a record with a revised verdict, because it corrects an earlier record that may have been returned already,
/// - a failure, because it has the handshake of its flow,
/// - a record for many flows, because its handshake identifies only the last of these flows,
/// - a `still-connecting` record (an unanswered SYN), because the same node later reports the result with the same
///   handshake.
pub fn shared_handshake(record: &Record) -> Option<&str> {
    let is_final = record.revises.is_none()
        && !record.is_failure()
        && record.repeated.is_none()
        && record.outcome != FlowOutcome::StillConnecting.code();
    record.handshake.as_deref().filter(|_| is_final)
}

/// The parts of a record that decide between the two reports of a connection.
#[derive(Debug, Default)]
pub struct ReportTraits<'r> {
    pub class: &'r str,
    pub reason: Option<&'r str>,
    /// The reasons of the candidates.
    pub candidates: Vec<&'r str>,
    pub by_source: bool,
    pub has_failure: bool,
    /// The result of `rank_gateway`.
    pub gateway_rank: u8,
}

/// Ranks what a record knows of a failure at a gateway. Only the gateway's node knows the field that ends the calls, and
/// the backends that they missed. The client's node may have the observed end of their path.
pub fn rank_gateway(class: &str, gateway: Option<&GatewayVisit>) -> u8 {
    match gateway {
        Some(own) if own.ended_by.is_some() || class == Class::Rejected.code() && !own.backends.is_empty() => 2,
        Some(own) => u8::from(!own.path.is_empty()),
        None => 0,
    }
}

impl ReportTraits<'_> {
    /// Returns whether this is the better of two reports of one connection. The best report has a reason that the other
    /// one lacks or lists only as a candidate, or else the path through a gateway. A report of a failed request is
    /// better than one of success, and a report with a verdict is better than an `undetermined` one. In a tie, the
    /// source's report is better, because only the source knows the address that the client connected to.
    pub fn outranks(&self, other: &Self) -> bool {
        let rank = |own: &Self, other: &Self| {
            let is_rejected = own.class == Class::Rejected.code();
            let is_candidate = own.reason.is_some_and(|reason| other.candidates.contains(&reason));
            // The gateway's node has no reason if the head of an error and its body were in different segments.
            let fills_path = own.reason.is_some() && other.gateway_rank > 0 && other.candidates.is_empty();
            let explains_other = is_rejected && other.reason.is_none() && (is_candidate || fills_path);
            let has_failed = is_rejected && (own.by_source || own.has_failure);
            let has_verdict = is_rejected || own.class != Class::Undetermined.code() && own.reason.is_some();
            (explains_other, own.gateway_rank, has_failed, has_verdict, own.by_source)
        };
        rank(self, other) > rank(other, self)
    }
}

impl<'r> From<&'r Record> for ReportTraits<'r> {
    fn from(record: &'r Record) -> Self {
        Self {
            class: &record.class,
            reason: record.reason.as_deref(),
            candidates: record.candidates.iter().map(|candidate| &*candidate.reason).collect(),
            by_source: record.reporter == Reporter::Source.code(),
            has_failure: record.failure.is_some(),
            gateway_rank: rank_gateway(&record.class, record.gateway.as_deref()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_outranks_the_path_through_a_gateway_unless_that_report_has_its_own() {
        let rejected = |reason, candidates: &[&'static str], gateway_rank| ReportTraits {
            class: "rejected",
            reason,
            candidates: candidates.to_vec(),
            by_source: gateway_rank == 1,
            has_failure: true,
            gateway_rank,
        };
        let at_client = rejected(Some("authorization-denied"), &[], 1);
        for (at_gateway, is_better) in [
            (rejected(None, &[], 2), false),
            (rejected(None, &["authorization-denied", "no-route"], 2), false),
            (rejected(None, &["no-route", "token-refused"], 2), true),
            (rejected(Some("authorization-denied"), &[], 2), true),
        ] {
            assert_eq!(at_gateway.outranks(&at_client), is_better, "{at_gateway:?}");
            assert_eq!(at_client.outranks(&at_gateway), !is_better, "{at_gateway:?}");
        }
    }
}
