//! Learns from successful answers that something removes `x-envoy-upstream-service-time`, such as an EnvoyFilter. The
//! header then no longer tells a proxy's own error from a forwarded one.

use super::FailureTracker;
use super::case::{Case, Knowledge};
use super::gateway::GatewayCall;
use super::sign::{Sighting, Sign};
use crate::flow::{FlowTable, SocketRole, SocketView};
use crate::socket::{AnswerError, Direction, HttpResponse, Payload, SocketChange, SocketEvent};
use crate::writer::shows_hidden_service_time;
use tracer_istio::mesh::index::Index;

impl FailureTracker {
    /// Notes a success that lacks the header, unless the proxy may have written it itself.
    pub(super) fn note_relay_header(
        &mut self,
        index: &Index,
        flows: &FlowTable,
        event: &SocketEvent,
        view: &SocketView,
    ) {
        let SocketChange::FirstBytes { direction, payload: Payload::HttpResponse(head) } = event.change else { return };
        let own = event.socket.local.ip;
        let is_to_client = || view.role == SocketRole::Accepted && self.gateways.has_address(own);
        // A proxy's connection to the next one shows nothing about the answers that its own clients get.
        let is_of_client = direction == Direction::Received && view.role == SocketRole::App;
        if !shows_hidden_service_time(head) || !(is_of_client || is_to_client()) {
            return;
        }
        if !self.clues.lacks_service_time(own) {
            let seen = Sighting::new(event, view, Sign::Answer(AnswerError::Response { head, grpc_status: None }));
            let known = Knowledge {
                index,
                timeline: &self.timeline,
                clues: &self.clues,
                apps: &self.apps,
                gateways: &self.gateways,
            };
            if !is_forwarded(&known.case(&seen, flows.first_payload(event.socket.cookie), event.at), head) {
                return;
            }
        }
        self.clues.note_hidden_service_time(own, event.at);
    }
}

/// Returns whether an Envoy of the mesh has read the request, and none can have written this success itself.
fn is_forwarded(case: &Case<'_>, head: HttpResponse) -> bool {
    let is_read = match &case.gateway {
        Some(gateway) => !gateway.outcomes().is_empty(),
        None => case.outcomes.iter().any(|outcome| outcome.path.http_chain || outcome.path.reaches_envoy()),
    };
    let mut outcomes = case.outcomes.iter().chain(case.gateway.iter().flat_map(GatewayCall::outcomes));
    is_read && outcomes.all(|outcome| outcome.path.proxy_answers != Some(head.status))
}
