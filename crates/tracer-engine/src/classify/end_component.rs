//! Finds the component at which a flow ended.

use super::candidates::{CandidateOutcome, Candidates, Deviation};
use crate::evidence::{Evidence, EvidenceList, LocalPayload};
use crate::socket::ConnectError;
use tracer_istio::predict::common_component;
use tracer_istio::verdict::naming::has_unknown_endpoint;
use tracer_istio::verdict::{Reason, Verdict};
use tracer_istio::walk::outcome::Component;

/// Returns the component where the flow ended, if all remaining candidates agree on it. Without any candidate, the
/// evidence alone decides.
pub(super) fn end_component(
    verdict: &Verdict,
    evidence: &EvidenceList<'_>,
    remaining: &Candidates<'_>,
) -> Option<Component> {
    if remaining.is_empty() {
        return evidence.iter().find_map(component_by_evidence);
    }
    let components = remaining.iter().map(|candidate| component_of_candidate(candidate, evidence));
    common_component(components).filter(|_| !has_unknown_endpoint(verdict))
}

fn component_of_candidate(candidate: &CandidateOutcome<'_>, evidence: &EvidenceList<'_>) -> Option<Component> {
    let path = &candidate.outcome.path;
    match candidate.deviation {
        Deviation::None => Some(candidate.outcome.ended_at()),
        Deviation::NoPayload => None,
        Deviation::AppNotListening | Deviation::AppNotReached(_) | Deviation::AppMtls => Some(Component::Application),
        Deviation::RefusedByWaypoint(_) => Some(Component::Waypoint),
        Deviation::InvalidRequest(..) if path.http_chain && path.enters_waypoint() => Some(Component::Waypoint),
        Deviation::InvalidRequest(..) if path.http_chain => Some(Component::SourceProxy),
        Deviation::AuthorizationDenied
        | Deviation::TokenRefused
        | Deviation::NoCertificate
        | Deviation::InvalidRequest(..) => Some(Component::DestinationProxy),
        Deviation::ConnectFailed(reason) => {
            match component_of_failed_connect(reason, evidence, path.captured, path.reaches_proxy()) {
                Component::DestinationProxy if path.enters_waypoint() => Some(Component::Waypoint),
                component => Some(component),
            }
        }
    }
}

/// Returns the component where a connect failed. If a RST refused the connect, returns the sender of the RST. If no
/// local port was free, returns the source. If a DNS lookup failed, returns the source's proxy. In all other cases,
/// returns the network.
fn component_of_failed_connect(
    reason: Reason,
    evidence: &EvidenceList<'_>,
    is_captured: bool,
    at_proxy: bool,
) -> Component {
    let failed = evidence.iter().find_map(|piece| match piece {
        Evidence::ConnectFailed { error, by_proxy, .. } => Some((*error, *by_proxy)),
        _ => None,
    });
    match (reason, failed) {
        (_, Some((ConnectError::NoLocalPort, _))) => Component::Source,
        // The connect did not leave the client's pod, because the pod's sidecar was not listening.
        (Reason::Refused, Some((ConnectError::Refused, false))) if is_captured => Component::SourceProxy,
        // DNS had no address for the request's Host, so the proxy did not try to connect.
        (Reason::NoHealthyUpstream, _) => Component::SourceProxy,
        (Reason::Refused, Some((ConnectError::Refused, _))) if at_proxy => Component::DestinationProxy,
        (Reason::AppNotListening, _) | (Reason::Refused, Some((ConnectError::Refused, _))) => Component::Application,
        _ => Component::Network,
    }
}

/// Returns the component where the flow ended, if this evidence shows it independently of the facts.
fn component_by_evidence(piece: &Evidence<'_>) -> Option<Component> {
    match piece {
        Evidence::RefusedByProxy { .. } => Some(Component::DestinationProxy),
        Evidence::LocalRefused | Evidence::LocalLeg { payload: Some(LocalPayload::MeshTls | LocalPayload::Other) } => {
            Some(Component::Application)
        }
        _ => None,
    }
}
