//! A sidecar on another node closes a TCP connection alike if a policy denies it and if its application does not listen.

use super::Classification;
use super::late_facts::lookup_time;
use crate::evidence::was_closed_by_client;
use crate::flow::FlowView;
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use tracer_istio::mesh::index::Index;
use tracer_istio::verdict::{Class, Reason};
use tracer_istio::walk::outcome::{Call, ClientBytes, Component};
use tracer_istio::walk::walk_mesh;

impl Classification {
    /// Names the denial if the policies deny the connection at every endpoint. It then fails whatever the application does.
    pub(crate) fn name_sure_denial(&mut self, index: &Index, flow: &FlowView<'_>) {
        let reasons = || self.verdict.candidates.iter().map(|candidate| candidate.reason);
        let is_closed =
            flow.root.client.as_ref().is_some_and(|own| own.closed.is_some() && !was_closed_by_client(flow.root, own));
        let is_at_server = |reason: Reason| {
            matches!(reason, Reason::AuthorizationDenied | Reason::AppNotListening) || reason.class() != Class::Rejected
        };
        let is_open = (self.verdict.class == Class::Rejected || is_closed && !flow.root.has_server_payload())
            && self.verdict.reason.is_none()
            && reasons().any(|reason| reason == Reason::AuthorizationDenied)
            && reasons().all(is_at_server);
        // The path and the headers of an HTTP request are unknown.
        let is_stream = |call: &&Call| !matches!(call.sends, ClientBytes::Http { .. } | ClientBytes::Unknown);
        let Some(call) = self.only_call().filter(|call| is_open && is_stream(call)) else { return };
        let mut call = call.clone();
        call.circumstances.any_request = true;
        let outcomes = walk_mesh(index, &call, lookup_time(index, flow));
        if !outcomes.is_empty() && outcomes.iter().all(|outcome| outcome.reason == Reason::AuthorizationDenied) {
            (self.verdict.reason, self.verdict.candidates) = (Some(Reason::AuthorizationDenied), Vec::new());
            (self.verdict.class, self.ended_at) = (Class::Rejected, Some(Component::DestinationProxy));
            let text = "the policies deny this connection; whether the application listens was not seen".into();
            self.evidence.push(EvidenceLine { kind: EvidenceKind::Unconfirmed, leg: LegKind::Upstream, text });
        }
    }
}
