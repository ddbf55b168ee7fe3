//! The result of judging a failure.

use super::case::Related;
use super::clues::ClueKind;
use super::gateway::Passage;
use super::sign::Ending;
use crate::evidence::describe_failure;
use crate::flow::Side;
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::fix::Fix;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{ObjectKey, Pod};
use tracer_istio::net::Name;
use tracer_istio::verdict::{CandidateReason, Cause, Reason};
use tracer_istio::walk::outcome::Component;

#[derive(Clone, Debug, Default)]
pub(super) struct Finding {
    pub reason: Option<Reason>,
    pub cause: Option<Cause>,
    /// The kernel's reason for dropping the SYN.
    pub kernel: Option<Name>,
    /// The possible reasons, if `reason` is `None`.
    pub candidates: Vec<CandidateReason>,
    /// Whether the application itself wrote the error.
    pub is_app_error: bool,
    /// Set if it cannot be seen whether the requests have failed.
    pub gap: Option<GapKind>,
    /// Whether the simulation of the call predicts the reason.
    pub is_simulated: bool,
    /// Whether only the time connects the failure with its reason.
    pub is_inferred: bool,
    /// Whether the evidence shows the reason so directly that it replaces the verdict on a first request's flow.
    pub is_decisive: bool,
    /// Whether later facts cannot change the finding.
    pub is_final: bool,
    pub ended_at: Option<Component>,
    pub written_by: Option<Component>,
    pub response_flag: Option<&'static str>,
    pub details: Vec<String>,
    pub evidence: Vec<EvidenceLine>,
    pub server: Option<Arc<Pod>>,
    pub fix: Option<Fix>,
    pub push_again: Option<ObjectKey>,
    /// Set if a gateway's routes were part of the judgement.
    pub passage: Option<Box<Passage>>,
}

impl Finding {
    pub(super) fn new(reason: Reason, ended_at: Component) -> Self {
        Self { reason: Some(reason), ended_at: Some(ended_at), is_final: true, ..Self::default() }
    }

    pub(super) fn one_of(reasons: &[Reason]) -> Self {
        let candidates = reasons.iter().map(|reason| CandidateReason { reason: *reason, cause: None }).collect();
        Self { candidates, ..Self::default() }
    }

    pub(super) fn cause(self, cause: impl Into<Option<Cause>>) -> Self {
        Self { cause: cause.into(), ..self }
    }

    /// Marks the finding as one that the next facts can overturn.
    pub(super) fn tentative(self) -> Self {
        Self { is_final: false, ..self }
    }

    /// Adds a sentence about this case.
    pub(super) fn say(mut self, sentence: impl Into<Option<String>>) -> Self {
        self.details.extend(sentence.into());
        self
    }

    pub(super) fn at_pod(self, pod: Option<&Arc<Pod>>) -> Self {
        Self { server: pod.cloned().or(self.server), ..self }
    }

    /// Adds a clue as evidence, and its pod as the server.
    pub(super) fn shown_by(mut self, related: Option<Related<'_>>) -> Self {
        let Some(Related { clue, server }) = related else { return self };
        let peer = clue.peer;
        let (kind, text) = match clue.kind {
            ClueKind::ConnectFailed(error) => {
                let (kind, text) = describe_failure(error, true);
                (kind, format!("{peer}: {text}"))
            }
            ClueKind::SynDropped => {
                let reason = clue.drop_reason.as_deref().unwrap_or_default();
                (EvidenceKind::Dropped, format!("{peer}: the kernel dropped the SYN ({reason})"))
            }
            ClueKind::HandshakeFailed(side) => {
                let side = if side == Side::Client { "the client's" } else { "the server's" };
                (EvidenceKind::Closed, format!("{peer}: {side} proxy ended the TLS handshake with an alert"))
            }
            ClueKind::AnsweredInPlaintext => {
                (EvidenceKind::Answer, format!("{peer}: the answer to the proxy's ClientHello was not TLS"))
            }
            ClueKind::HelloUnanswered => (
                EvidenceKind::Closed,
                format!("{peer}: the server closed without an answer to the proxy's ClientHello"),
            ),
            ClueKind::Ended { by, is_open } => {
                let who = match (by, clue.leg) {
                    (Side::Client, _) => "the proxy",
                    (Side::Server, LegKind::Local) => "the application",
                    (Side::Server, _) => "the server's side",
                };
                let state = match clue.ending {
                    Some(ending) if ending.is_unread => {
                        format!("with a request unread, after {} idle", Time(ending.idle))
                    }
                    Some(Ending { unfinished: Some(_), .. }) => "within an answer".to_owned(),
                    Some(ending) if is_open => format!("{} after a request, without an answer", Time(ending.waited)),
                    ending => {
                        format!("{} after the last payload", Time(ending.map_or_default(|ending| ending.idle)))
                    }
                };
                (EvidenceKind::Closed, format!("{peer}: {who} closed first, {state}"))
            }
            ClueKind::Hung => (EvidenceKind::Retransmit, format!("{}: no acknowledgement for seconds", peer.ip)),
            ClueKind::StateLost => (EvidenceKind::Reset, "packets left without address translation".to_owned()),
            ClueKind::AppAnswered { status, .. } => {
                (EvidenceKind::Answer, format!("{peer}: the application answered {status}"))
            }
            ClueKind::Failed { .. } | ClueKind::GatewayTimedOut | ClueKind::UnreadReply(_) => {
                (EvidenceKind::Answer, format!("{peer}: a request failed"))
            }
        };
        self.evidence.push(EvidenceLine { kind, leg: clue.leg, text: text.into() });
        self.at_pod(server)
    }
}

/// A duration as people write it: `50 ms`, `2.0 s`, `60 min`.
pub(super) struct Time(pub Duration);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs() {
            0 => write!(f, "{} ms", self.0.as_millis()),
            1..600 => write!(f, "{:.1} s", self.0.as_secs_f64()),
            seconds => write!(f, "{} min", (seconds + 30) / 60),
        }
    }
}
