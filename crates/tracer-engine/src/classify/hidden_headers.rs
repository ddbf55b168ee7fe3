//! Corrects the writer of a response if a proxy hides the headers that show it.
//!
//! The setting `proxyHeaders` is among the facts. An EnvoyFilter can remove the same headers, so some responses also
//! count as evidence that they are hidden.

use crate::evidence::{Evidence, EvidenceList, NearestProxy, Responder, nearest_proxy};
use crate::flow::FlowView;
use crate::socket::{HttpResponse, ResponseBody};
use std::sync::Arc;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::Ktime;
use tracer_istio::proxy_headers::HiddenHeaders;
use tracer_istio::walk::outcome::Outcome;

/// Corrects the `Responder` of a response without the header `x-envoy-upstream-service-time`.
pub(super) fn correct_responder(
    index: &Index,
    flow: &FlowView<'_>,
    outcomes: &[Arc<[Outcome]>],
    as_of: Ktime,
    evidence: &mut EvidenceList<'_>,
) {
    let unmarked = evidence.iter().enumerate().find_map(|(position, piece)| match piece {
        Evidence::Response { head, .. } if head.upstream_service_time == Some(false) => Some((position, *head)),
        _ => None,
    });
    let Some((position, head)) = unmarked else { return };
    let outcomes = || outcomes.iter().flat_map(|outcomes| outcomes.iter());
    let proxy = nearest_proxy(flow);
    let client = flow.root.client.as_ref().filter(|_| proxy == NearestProxy::Source);
    let client = client.and_then(|client| index.pod_at(client.socket.local.ip, as_of));
    let mut hidden = HiddenHeaders::of_call(index, client.map(AsRef::as_ref), outcomes(), as_of);
    let reads_http = |outcome: &Outcome| outcome.path.http_chain;
    let is_read_by_proxy = flow.is_captured() && outcomes().next().is_some() && outcomes().all(reads_http);
    let is_predicted = outcomes().any(|outcome| outcome.path.proxy_answers == Some(head.status));
    // If the called pod is gone, the facts do not show whether its successor has a proxy, nor its settings.
    let called = flow.root.client.as_ref().map(|client| index.address_owner(client.socket.remote.ip, as_of));
    let is_from_successor =
        matches!(called, Some(AddressOwner::Tombstone(_))) && head.body.is_some_and(ResponseBody::is_phrase);
    if (is_read_by_proxy || is_from_successor) && !head.envoy && !hidden.server {
        hidden = HiddenHeaders::ALL;
    } else if head.envoy && !is_predicted && is_forwarded(head, proxy, evidence) {
        hidden.service_time = true;
    }
    let from = match (head.envoy, hidden.server, hidden.service_time) {
        (false, false, _) | (true, _, false) => return,
        (false, true, false) if is_read_by_proxy => proxy.responder(),
        _ => Responder::Undisclosed(proxy),
    };
    evidence[position] = Evidence::Response { from, head };
}

/// Returns whether the response cannot be the proxy's own, whatever its headers are.
fn is_forwarded(head: HttpResponse, proxy: NearestProxy, evidence: &EvidenceList<'_>) -> bool {
    let has_gone_on = evidence.iter().any(|piece| match proxy {
        NearestProxy::Source => matches!(piece, Evidence::UpstreamConnect { .. }),
        NearestProxy::AfterZtunnel => false,
        NearestProxy::Destination => matches!(piece, Evidence::LocalLeg { payload: Some(_) }),
    });
    // After it has forwarded a request, a proxy writes only these statuses, and always with a phrase.
    let may_be_proxy_error = matches!(head.status, 408 | 502..=504) && head.body != Some(ResponseBody::Other);
    let is_denial_behind = proxy == NearestProxy::Source && head.body == Some(ResponseBody::AccessDenied);
    // A proxy's own 404 has no body.
    let is_applications_404 = head.status == 404 && head.empty_body == Some(false);
    head.status < 300 || is_applications_404 || is_denial_behind || has_gone_on && !may_be_proxy_error
}
