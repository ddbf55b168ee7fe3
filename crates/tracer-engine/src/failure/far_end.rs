//! Names what lies at the far end of a connection that fails on its way: another cluster, or another node.

use super::case::Case;
use super::clues::ClueKind;
use super::finding::Finding;
use crate::record::{Attribution, Failure, FlowRecord, LegKind, Reporter};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::xds::cluster::EAST_WEST_PORT;
use tracer_istio::net::{Endpoint, HBONE_PORT, Ktime, Name};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::{Caveat, Component, HopBytes};
use tracer_istio::walk::walk_mesh;

/// Explains a failure by an east-west gateway that closed the proxy's connection without a ServerHello.
pub(super) fn by_east_west_gateway(case: &Case<'_>) -> Option<Finding> {
    let related = case.find(LegKind::Upstream, |kind| kind == ClueKind::HelloUnanswered)?;
    let gateway = Some(related.clue.peer).filter(|peer| peer.port == EAST_WEST_PORT && related.server.is_none())?;
    let mut hops = case.outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
    let host = &hops.find(|hop| matches!(hop.begins, HopBytes::MeshTls { .. }))?.cluster.as_ref()?.host;
    let details = format!(
        "The east-west gateway {gateway} of another network did not pass the call on. In its cluster, check that a \
         Gateway with AUTO_PASSTHROUGH exposes {host}, and that this Service has the same port and subset, and a ready pod."
    );
    Some(Finding::new(Reason::GatewayHandshakeFailed, Component::Gateway).say(details).shown_by(Some(related)))
}

/// Adds to the record of a failed connect which cluster's or node's border it had to cross.
pub(crate) fn name_far_end(index: &Index, record: &mut FlowRecord) {
    let is_unconnected = matches!(
        record.verdict.reason,
        Some(Reason::TimedOut | Reason::Unreachable | Reason::Dropped | Reason::Refused)
    );
    if !is_unconnected || record.reporter != Reporter::Source {
        return;
    }
    let (peer, at) = (find_peer(record), record.simulation.as_of);
    if let Some(text) = describe_cluster(index, record, peer).or_else(|| describe_node(index, record, peer)) {
        let details = &mut record.failure.get_or_insert_with(|| Box::new(Failure::without_answer(at))).details;
        details.extend([if details.is_empty() { "" } else { " " }, &text]);
    }
}

/// Returns the address to which the client or its proxy has connected. A pooled connection is no leg of the flow, but
/// [`Finding::shown_by`] begins a line with its address.
fn find_peer(record: &FlowRecord) -> Endpoint {
    let leg = record.legs.iter().rfind(|leg| leg.kind == LegKind::Upstream).map(|leg| leg.server);
    let mut lines = record.evidence.iter().rev().filter(|line| line.leg == LegKind::Upstream);
    let shown = lines.find_map(|line| line.text.split_once(": ")?.0.parse::<std::net::SocketAddr>().ok());
    shown
        .map(|own| Endpoint::new(own.ip(), own.port()))
        .or(leg)
        .unwrap_or(Endpoint::new(record.server.ip, record.server.port))
}

fn describe_cluster(index: &Index, record: &FlowRecord, peer: Endpoint) -> Option<String> {
    let at = record.simulation.as_of;
    if !index.may_span_clusters() || index.address_owner(peer.ip, at) != AddressOwner::External {
        return None;
    }
    if [EAST_WEST_PORT, HBONE_PORT].contains(&peer.port) {
        return Some(format!(
            "The connect went to {peer}, by its port the east-west gateway of another network. Check its load balancer, \
             and the firewalls between the clusters."
        ));
    }
    let is_chosen = peer.ip != record.server.ip && index.services_with_endpoint(peer.ip).next().is_none();
    let outcomes = walk_mesh(index, record.simulation.calls.first().filter(|_| is_chosen)?, at);
    outcomes.iter().flat_map(|own| &own.caveats).any(Caveat::is_about_other_clusters).then(|| {
        format!(
            "The proxy chose {peer}, which is outside this cluster. Check the routes and firewalls to the other \
             cluster, and that it has an east-west gateway if it is on another network."
        )
    })
}

fn describe_node(index: &Index, record: &FlowRecord, peer: Endpoint) -> Option<String> {
    let Attribution::Pod(client) = &record.client.identity else { return None };
    let is_lost = record.verdict.reason == Some(Reason::TimedOut) && record.ended_at == Some(Component::Network);
    let node = is_lost.then(|| find_node(index, peer, record.simulation.as_of))??;
    (*node != client.node).then(|| {
        format!(
            "The connect went from node {} to node {node}. If other calls between them fail too, check their firewalls, \
             and the routes or the tunnel of the network plugin.",
            client.node
        )
    })
}

/// Returns the node of all pods to which an address leads.
fn find_node(index: &Index, to: Endpoint, at: Ktime) -> Option<&Name> {
    let (service, port) = match index.address_owner(to.ip, at) {
        AddressOwner::Pod(pod) => return Some(&pod.node),
        owner => index.forwarded_port(owner, to.port)?,
    };
    let endpoints = index.kube_proxy_endpoints(service, port, at);
    let mut nodes = endpoints.iter().filter(|own| own.ready).map(|own| own.pod.map(|pod| &pod.node));
    nodes.next()?.filter(|first| nodes.all(|node| node == Some(*first)))
}
