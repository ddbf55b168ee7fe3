//! Judges a connection that straddles the start or the end of the daemon.
//!
//! The daemon has missed a part of such a connection: its first bytes, a leg of a proxy, or the answer. What remains can
//! fit only rejections although the call worked. For example, a proxy's connection without its parent and before its
//! ClientHello looks like an application that bypasses the sidecar.

use super::Classification;
use crate::flow::FlowView;
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use tracer_istio::verdict::{Basis, CandidateReason, Causes, Class, Verdict};

impl Classification {
    /// Turns a rejection into a candidate, if the flow was seen only in part. `is_last` is set if no more events come.
    pub(crate) fn doubt_partial_view(&mut self, flow: &FlowView<'_>, is_last: bool) {
        if self.verdict.class != Class::Rejected {
            return;
        }
        // An error answer has ended the request, even if its connection stays open for another one.
        let is_answered = self.failure.as_ref().is_some_and(|failure| failure.status.is_some());
        let text = if flow.is_adopted() {
            "the beginning of this connection was not seen, so it may have worked"
        } else if is_last && !is_answered && flow.root.is_open() {
            "the daemon stopped while this connection was open, so it may have worked"
        } else {
            return;
        };
        let mut candidates = std::mem::take(&mut self.verdict.candidates);
        candidates.extend(self.verdict.reason.map(|reason| CandidateReason { reason, cause: self.verdict.cause() }));
        let Verdict { security, .. } = self.verdict;
        let (class, basis, causes) = (Class::Undetermined, Basis::Predicted, Causes::new());
        self.verdict = Verdict { class, reason: None, causes, kernel: None, security, basis, candidates };
        (self.ended_at, self.failure) = (None, None);
        self.evidence.push(EvidenceLine { kind: EvidenceKind::Unconfirmed, leg: LegKind::App, text: text.into() });
    }
}
