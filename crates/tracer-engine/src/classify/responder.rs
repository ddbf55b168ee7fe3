//! Finds the writer of a flow's first response, by the rules in `writer`.
//!
//! Evidence must be able to contradict the facts. So this module assumes an Envoy at every place that can have one, and
//! `rule_out` compares the result with the path of each candidate.

use crate::evidence::{Evidence, EvidenceList, NearestProxy, Responder, nearest_proxy};
use crate::flow::FlowView;
use crate::socket::ResponseBody;
use crate::writer::{Marks, Proxy, possible_writers};
use std::sync::Arc;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::Ktime;
use tracer_istio::proxy_headers::HiddenHeaders;
use tracer_istio::walk::outcome::{Component, Outcome};

/// Sets the `Responder` of a response whose headers were read.
pub(super) fn name_responder(
    index: &Index,
    flow: &FlowView<'_>,
    outcomes: &[Arc<[Outcome]>],
    as_of: Ktime,
    evidence: &mut EvidenceList<'_>,
) {
    let response = evidence.iter().enumerate().find_map(|(position, piece)| match piece {
        Evidence::Response { head, .. } if head.upstream_service_time.is_some() => Some((position, *head)),
        _ => None,
    });
    let Some((position, head)) = response else { return };
    let outcomes = outcomes.iter().flat_map(|outcomes| outcomes.iter());
    let place = nearest_proxy(flow);
    let has_forwarded = evidence.iter().any(|piece| match place {
        NearestProxy::Source => matches!(piece, Evidence::UpstreamConnect { .. }),
        NearestProxy::AfterZtunnel => false,
        NearestProxy::Destination => matches!(piece, Evidence::LocalLeg { payload: Some(_) }),
    });
    let nearest = match place {
        NearestProxy::Destination => Proxy::at(place.component()),
        _ => Proxy::on_route(place.component(), outcomes.clone(), head),
    };
    let client = flow.root.client.as_ref().map(|client| &client.socket);
    let mut hidden = HiddenHeaders::default();
    // Most responses are marked as forwarded, and need no look-up.
    if head.upstream_service_time == Some(false) {
        let pod = client.filter(|_| place == NearestProxy::Source).and_then(|own| index.pod_at(own.local.ip, as_of));
        hidden = HiddenHeaders::of_call(index, pod.map(AsRef::as_ref), outcomes, as_of);
        // If the called pod is gone, the facts do not show whether its successor has a proxy, nor its settings.
        let is_to_successor =
            matches!(client.map(|own| index.address_owner(own.remote.ip, as_of)), Some(AddressOwner::Tombstone(_)));
        if is_to_successor && !head.envoy && !hidden.server && head.body.is_some_and(ResponseBody::is_phrase) {
            hidden = HiddenHeaders::ALL;
        }
    }
    let proxies = [Proxy { has_forwarded, ..nearest }, Proxy::at(Component::DestinationProxy)];
    let writers = possible_writers(head, &proxies, hidden);
    let from = match writers.nearest {
        Some(_) if writers.may_be_forwarded() => Responder::Undisclosed(place),
        Some(_) => place.responder(),
        None if writers.marks == Marks::Absent => Responder::Application,
        None => Responder::Upstream,
    };
    evidence[position] = Evidence::Response { from, head };
}
