//! Finds out why a call through an HBONE tunnel ended without an answer. The source's sockets show only the tunnel. If
//! the destination's pod is on this node too, ztunnel's connections to the application show whether the application
//! accepted the call.

use super::calls::UNDECLARED_PORT;
use super::candidates::Candidates;
use crate::evidence::{Evidence, EvidenceList, NearestProxy, Responder};
use crate::flow::{FlowView, TunnelledEnd};
use crate::socket::ResponseBody;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::sync::Arc;
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::walk::outcome::{ArrivalEnd, Caveat, HopBytes, HopTarget, Outcome};

/// Returns what ztunnel at the destination did with this flow, if that is certain. `by_server` is set if the server's
/// side ended the connection.
pub(super) fn find_end(
    index: &Index,
    flow: &FlowView<'_>,
    outcomes: &[Arc<[Outcome]>],
    as_of: Ktime,
    by_server: bool,
) -> Option<TunnelledEnd> {
    let client = flow.root.client.as_ref()?;
    if !flow.is_captured() || flow.events_lost > 0 || flow.may_lack_sockets() || flow.is_adopted() {
        return None;
    }
    let outcomes = || outcomes.iter().flat_map(|outcomes| outcomes.iter());
    let outcomes = || outcomes().filter(|outcome| !outcome.path.ends_at_waypoint());
    let ends = outcomes().flat_map(|outcome| {
        let clients = tunnel_clients(outcome, client.socket.local.ip);
        tunnelled_endpoints(index, outcome, as_of).flat_map(move |endpoint| {
            let is_same_family = move |ip: &IpAddr| endpoint.is_none_or(|to| to.ip.is_ipv4() == ip.is_ipv4());
            let clients = clients.clone().into_iter().filter(is_same_family);
            let endpoint = endpoint.filter(|to| !flow.may_lack_sockets_of(to.ip));
            clients.map(move |ip| flow.tunnels.end_since(ip, endpoint?, flow.root.started_at()))
        })
    });
    let ends: SmallVec<TunnelledEnd, 4> = ends.collect::<Option<_>>()?;
    let has = |end| ends.contains(&end);
    match (has(TunnelledEnd::Accepted), has(TunnelledEnd::Refused)) {
        (true, false) => Some(TunnelledEnd::Accepted),
        (false, true) => Some(TunnelledEnd::Refused),
        // ztunnel did not try to connect to the application. This counts as a denial only if a policy can deny the
        // call. Without such a policy, ztunnel failed for another reason, such as missing configuration.
        (false, false) if by_server && !ends.is_empty() && outcomes().any(may_be_denied) => {
            Some(TunnelledEnd::NotForwarded)
        }
        _ => None,
    }
}

/// Returns the called port if all remaining candidates are denials by ztunnel on the same port. For a denied call,
/// ztunnel does not connect to the application, so the destination's node sees only the tunnel's port. That node has to
/// infer the called port from the candidates.
pub(super) fn find_denied_port(remaining: &Candidates<'_>) -> Option<u16> {
    let mut ports = remaining.iter().map(|candidate| {
        let hop = candidate.outcome.path.hop.as_ref().filter(|_| candidate.ends_with(ArrivalEnd::PolicyDenied))?;
        match &hop.to {
            HopTarget::OriginalDst(address) => Some(address.port),
            HopTarget::OneOf(addresses) => addresses.first().map(|address| address.port),
            HopTarget::Unknown => None,
        }
    });
    let first = ports.next()??;
    (first != UNDECLARED_PORT && ports.all(|port| port == Some(first))).then_some(first)
}

/// Returns the possible source addresses of the tunnel that arrives at the destination. If the call passes through a
/// waypoint, these are the addresses of the waypoint's pods. Otherwise, the only address is `client`.
fn tunnel_clients(outcome: &Outcome, client: IpAddr) -> SmallVec<IpAddr, 2> {
    let Some(hop) = outcome.path.hop.as_ref().filter(|_| outcome.path.enters_waypoint()) else {
        return [client].into();
    };
    hop.via.iter().map(|waypoint| waypoint.ip).collect()
}

/// Returns whether a waypoint answered that its connection to an endpoint failed. The answer does not show why: the
/// application may have refused the connection, or a policy of the destination may have denied it.
pub(super) fn is_failure_behind_waypoint(evidence: &EvidenceList<'_>, outcomes: &[Arc<[Outcome]>]) -> bool {
    let is_connect_error = |piece: &Evidence<'_>| match piece {
        Evidence::Response {
            from: Responder::ProxyAfterZtunnel | Responder::Undisclosed(NearestProxy::AfterZtunnel),
            head,
        } => head.status == 503 && head.body != Some(ResponseBody::NoHealthyUpstream),
        _ => false,
    };
    let mut outcomes = outcomes.iter().flat_map(|outcomes| outcomes.iter());
    evidence.iter().any(is_connect_error)
        && outcomes.all(|outcome| outcome.path.enters_waypoint() && outcome.path.http_chain)
}

fn may_be_denied(outcome: &Outcome) -> bool {
    let has_policy = outcome.caveats.iter().any(|caveat| matches!(caveat, Caveat::AuthorizationPolicy { .. }));
    has_policy || outcome.path.arrival.is_some_and(|arrival| arrival.end == ArrivalEnd::PolicyDenied)
}

/// Returns the endpoints at which a ztunnel accepts the tunnel of this outcome.
///
/// The iterator yields `None` for each endpoint that is not a pod in ambient mode. It yields a single `None` if the
/// outcome has no HBONE hop to known endpoints. In both cases, the call might end without reaching a ztunnel at the
/// destination, so `find_end` has no certain result.
fn tunnelled_endpoints<'a>(
    index: &'a Index,
    outcome: &'a Outcome,
    as_of: Ktime,
) -> impl Iterator<Item = Option<Endpoint>> + use<'a> {
    let hop = outcome.path.hop.as_ref();
    let endpoints = match hop.map(|hop| (&hop.to, &hop.begins)) {
        Some((HopTarget::OneOf(endpoints), HopBytes::Hbone)) => &endpoints[..],
        _ => &[],
    };
    let is_ambient = move |endpoint: &Endpoint| {
        index.pod_at(endpoint.ip, as_of).is_some_and(|pod| matches!(*pod.enrolment, Enrolment::Ambient(_)))
    };
    let without_tunnel = endpoints.is_empty().then_some(None);
    without_tunnel.into_iter().chain(endpoints.iter().map(move |endpoint| Some(*endpoint).filter(is_ambient)))
}
