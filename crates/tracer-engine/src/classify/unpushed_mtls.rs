//! Recognizes a sidecar that sends plaintext although a headless Service calls for mutual TLS (`mtls-not-pushed`).
//!
//! istiod decides on automatic mutual TLS for a headless Service when it builds the Service's cluster. Without endpoints,
//! it chooses plaintext (`BestEffortInferServiceMTLSMode`). If the endpoints appear later, istiod pushes listeners but no
//! clusters (`cdsNeedsPush`), so running sidecars keep the plaintext. The facts cannot show this order of events.

use super::Classification;
use crate::evidence::{Evidence, EvidenceList, HopSecurity};
use crate::flow::FlowView;
use crate::record::Failure;
use tracer_istio::explain::destination_mtls_mode;
use tracer_istio::mesh::facts::{MtlsMode, ObjectKey, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::push::MAX_PUSH_DELAY;
use tracer_istio::net::Ktime;
use tracer_istio::party::chosen_service;
use tracer_istio::timeline::{ListenerSide, Timeline};
use tracer_istio::verdict::{Basis, Cause, Causes, Class, Reason, Security, Verdict};
use tracer_istio::walk::outcome::{Component, Hop, HopBytes, HopTarget, Outcome};

/// Returns the headless Service by which all outcomes use mutual TLS, if their destination rejects plaintext.
pub(crate) fn find_headless_mtls(index: &Index, outcomes: &[Outcome], as_of: Ktime) -> Option<ObjectKey> {
    let needs_mtls = |outcome: &Outcome| match outcome.path.hop {
        Some(Hop { begins: HopBytes::MeshTls { .. }, to: HopTarget::OriginalDst(to), .. }) => {
            destination_mtls_mode(index, to, as_of) == Some(MtlsMode::Strict)
        }
        _ => false,
    };
    let is_headless = |key: &ObjectKey| index.service(key).is_some_and(|service| service.is_headless());
    chosen_service(index, outcomes.iter()).filter(|key| is_headless(key) && outcomes.iter().all(needs_mtls))
}

/// Returns whether the source's proxy sent plaintext, and got a reset instead of an answer.
pub(super) fn is_plaintext_reset(evidence: &EvidenceList<'_>) -> bool {
    let shown =
        [Evidence::Captured, Evidence::HopSecurity(HopSecurity::Plaintext), Evidence::HopReset { answered_tls: false }];
    shown.iter().all(|piece| evidence.contains(piece))
}

/// Returns the cause of plaintext that `client` sent at `at` despite this Service. Shortly after a change of the
/// client's listeners, the push may still be on its way.
pub(crate) fn find_plaintext_cause(
    index: &Index,
    timeline: &Timeline,
    client: &Pod,
    service: &ObjectKey,
    at: Ktime,
) -> Cause {
    let side = ListenerSide::Outbound { services: std::slice::from_ref(service) };
    let changes = timeline.listener_changes(index, client, side, at.before(MAX_PUSH_DELAY), Ktime(u64::MAX));
    if changes.is_empty() { Cause::MtlsNotPushed } else { Cause::ConfigurationTooNew }
}

pub(crate) fn describe_unpushed(service: &ObjectKey) -> String {
    format!("The headless Service is {service}.")
}

impl Classification {
    /// Replaces a contradiction by `plaintext-to-strict`, if the client's sidecar lacks a headless Service's mutual TLS.
    pub(crate) fn explain_by_unpushed_mtls(&mut self, index: &Index, timeline: &Timeline, flow: &FlowView<'_>) {
        let Some(service) = self.unpushed_mtls.take().filter(|_| self.is_contradiction()) else { return };
        let since = flow.root.started_at();
        let client = flow.root.client.as_ref().and_then(|client| index.pod_at(client.socket.local.ip, since));
        let Some(cause) = client.map(|pod| find_plaintext_cause(index, timeline, pod, &service, since)) else { return };
        self.verdict = Verdict {
            class: Class::Rejected,
            reason: Some(Reason::PlaintextToStrict),
            causes: Causes::from([cause]),
            kernel: None,
            security: Security::None,
            basis: Basis::Observed,
            candidates: Vec::new(),
        };
        self.ended_at = Some(Component::DestinationProxy);
        if cause == Cause::MtlsNotPushed {
            let (details, push_again) = (describe_unpushed(&service), Some(service.clone()));
            self.failure = Some(Box::new(Failure { details, push_again, ..Failure::without_answer(since) }));
        }
        self.service = Some(service);
    }
}
