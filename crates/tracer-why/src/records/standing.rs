//! Decides whether a record that may have a problem has evidence of one (`docs/failures.md#no-problem`).

use tracer_api::{Evidence, Gap, PublicCode, Record};
use tracer_engine::record::{EvidenceKind, FlowOutcome, SeenFrom};
use tracer_istio::gap::GapKind;
use tracer_istio::verdict::Class;

const FAILURE_KINDS: [EvidenceKind; 11] = {
    use EvidenceKind as K;
    [
        K::LocalRefused,
        K::Reset,
        K::ClosedUnread,
        K::Dropped,
        K::TimedOut,
        K::Unreachable,
        K::Abandoned,
        K::Refused,
        K::Answer,
        K::Retransmit,
        K::NetworkPolicy,
    ]
};

/// The text of the evidence `no-success` if there was an answer.
const ERROR_ANSWER: &str = "the first answer was an error";

/// What the evidence shows of a record for which `Record::has_problem` holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordStanding {
    Failed,
    /// A stray client has failed at a gateway.
    Stray,
    /// The verdict is open, but the client got an answer.
    Working,
    /// The verdict is open, and the flow shows neither a failure nor an answer.
    Unproven,
}

impl RecordStanding {
    pub fn of(record: &Record) -> Self {
        let Record { class, symptom, failure, gateway, outcome, bytes_sent, bytes_received, evidence, .. } = record;
        let has_kind = |kind: EvidenceKind| evidence.iter().any(|line| line.kind == kind.code());
        if has_kind(EvidenceKind::StrayClient) {
            return Self::Stray;
        }
        let first_bytes = || evidence.iter().filter(|line| line.kind == EvidenceKind::FirstBytes.code());
        let has_ended_badly = if outcome == FlowOutcome::Closed.code() || outcome == FlowOutcome::Reset.code() {
            record.seen_from == SeenFrom::Start.code() && *bytes_sent > 0 && *bytes_received == 0
        } else {
            outcome != FlowOutcome::Established.code()
        };
        if class != Class::Undetermined.code()
            || symptom.is_some()
            || failure.is_some()
            || has_ended_badly
            || gateway.as_ref().is_some_and(|visit| visit.status >= Some(400))
            || FAILURE_KINDS.into_iter().any(has_kind)
            || first_bytes().any(|line| judge_answer(line) == Some(false))
            || evidence.iter().any(|line| line.kind == EvidenceKind::NoSuccess.code() && line.says == ERROR_ANSWER)
        {
            return Self::Failed;
        }
        // At the start of a connection, bytes in both directions may be a mere handshake, or a proxy's error.
        let has_dialogue = record.seen_from == SeenFrom::Middle.code()
            && *bytes_sent > 0
            && *bytes_received > 0
            && !first_bytes().any(|line| line.says.contains("TLS"));
        let has_answer = has_dialogue || first_bytes().any(|line| judge_answer(line) == Some(true));
        // The evidence of a record for many flows is that of only one.
        if has_answer && !has_kind(EvidenceKind::NoSuccess) && record.repeated.is_none() {
            Self::Working
        } else {
            Self::Unproven
        }
    }

    /// Combines the reports of both nodes. If they saw different addresses, the client is a pod behind a NAT, which only
    /// looks like an outside client.
    #[must_use]
    pub fn join(self, other: Self, is_same_address: bool) -> Self {
        let ranked = [Self::Stray, Self::Failed, Self::Working];
        match ranked.into_iter().find(|standing| [self, other].contains(standing)) {
            Some(Self::Stray) if !is_same_address => Self::Failed,
            standing => standing.unwrap_or(Self::Unproven),
        }
    }
}

/// Returns whether the answer in a line is a good one, or `None` if the line shows neither.
fn judge_answer(Evidence { says, .. }: &Evidence) -> Option<bool> {
    match says.strip_prefix("HTTP ").and_then(|rest| rest.get(..3)?.parse::<u16>().ok()) {
        Some(status) => Some(status < 400 || status < 500 && says.contains("from the application")),
        None if says.starts_with("the answer to ") || says == "answered with a TLS alert" => Some(false),
        None => (says == "answered with data").then_some(true),
    }
}

/// Returns the gap of `Unproven` flows, and names one of them.
pub fn describe_unproven(from: &str, to: &str, id: &str) -> Gap {
    let says = format!("an undetermined flow from {from} to {to} shows neither a failure nor an answer");
    Gap::new(GapKind::OpenOutcome, says)
        .with_remedy(format!("ask `mesh-tracer explain` about the flow {}", tracer_text::shell_word(id)))
}
