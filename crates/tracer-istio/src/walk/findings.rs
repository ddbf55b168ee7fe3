//! Findings about a call that is delivered, but lacks the protection that ambient mode was meant to give it.

use super::context::{CallContext, HopEndpoint, SourceCapture, SourceDecisions};
use super::outcome::Caveat;
use crate::mesh::enrolment;
use crate::mesh::facts::Pod;
use crate::mesh::index::AddressOwner;
use crate::mesh::waypoint::Bypass;
use crate::verdict::{Cause, Symptom};

/// Returns why the connection to this endpoint has passed no waypoint.
pub(super) fn find_bypass<'a>(
    context: &CallContext<'a>,
    decisions: &SourceDecisions<'a>,
    endpoint: &HopEndpoint<'a>,
) -> Option<Bypass<'a>> {
    let called = match (&decisions.cluster, context.destination) {
        (Some(cluster), _) => Some(&**cluster.service),
        (None, AddressOwner::Service(service)) => Some(&**service),
        _ => None,
    };
    Bypass::find(context.index, context.source.map(AsRef::as_ref), called, (endpoint.pod?, endpoint.address.port))
}

/// Returns the finding about a delivered call. `is_captured` is whether the destination's proxy has accepted it.
pub(super) fn find<'a>(
    context: &CallContext<'a>,
    decisions: &SourceDecisions<'a>,
    endpoint: &HopEndpoint<'a>,
    is_captured: bool,
) -> Option<Caveat> {
    let (index, server) = (context.index, endpoint.pod.map(AsRef::as_ref));
    let has_left_client = matches!(decisions.capture, SourceCapture::None(Cause::NotCaptured | Cause::RedirectionLost));
    let is_left_out =
        |pod: &&Pod| context.call.circumstances.lost_at_destination || enrolment::awaits_capture(index, pod);
    if let Some(pod) = context.source.map(AsRef::as_ref).filter(|_| has_left_client).or(server.filter(is_left_out)) {
        let state = enrolment::describe(index, pod);
        let text = format!("ztunnel does not get the traffic of {}. {}", pod.key, state.trim_end_matches('.'));
        return Some(Caveat::Finding(Symptom::ZtunnelBypassed, text));
    }
    let bypass = find_bypass(context, decisions, endpoint).filter(|_| is_captured)?;
    Some(Caveat::Finding(Symptom::WaypointBypassed, bypass.describe_loss(index)?))
}
