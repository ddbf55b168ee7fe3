//! Names what lies at the far end of a connection that fails on its way: another cluster, or another node.

use super::case::Case;
use super::clues::ClueKind;
use super::finding::Finding;
use crate::record::{Attribution, Failure, FlowRecord, LegKind, Reporter};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::xds::cluster::EAST_WEST_PORT;
use tracer_istio::net::{Endpoint, HBONE_PORT, Ktime, Name};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::{Caveat, Component, EnvoyCluster, HopBytes, Outcome};
use tracer_istio::walk::walk_mesh;

/// Explains a failure by a gateway or a pod of another cluster that closed the proxy's connection without a ServerHello.
pub(super) fn by_other_cluster(case: &Case<'_>) -> Option<Finding> {
    let related = case.find(LegKind::Upstream, |kind| kind == ClueKind::HelloUnanswered)?;
    let mut hops = case.outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
    let cluster = hops.find(|hop| matches!(hop.begins, HopBytes::MeshTls { .. }))?.cluster.as_ref()?;
    let (peer, host) = (related.clue.peer, &cluster.host);
    let is_remote = is_in_other_cluster(case.known.index, &case.outcomes, peer, case.seen.at);
    let is_gateway = peer.port == EAST_WEST_PORT || is_remote && has_other_target(case.known.index, cluster, peer);
    let finding = match related.server {
        None if is_gateway => Finding::new(Reason::GatewayHandshakeFailed, Component::Gateway).say(format!(
            "By its port, {peer} is the east-west gateway of another network. It did not pass the call on. In its \
             cluster, check that a Gateway with AUTO_PASSTHROUGH exposes {host}, and that this Service has the same port \
             and subset, and a ready pod."
        )),
        None if is_remote => Finding::one_of(&[Reason::MtlsNotTerminated, Reason::MeshHandshakeFailed]).say(format!(
            "The proxy chose {peer}, which is outside this cluster, and got no answer to its ClientHello. Ask the \
             cluster of that address about {host}."
        )),
        _ => return None,
    };
    Some(finding.shown_by(Some(related)))
}

/// Returns whether a proxy with these outcomes can have got the address only from another cluster.
fn is_in_other_cluster(index: &Index, outcomes: &[Outcome], peer: Endpoint, at: Ktime) -> bool {
    outcomes.iter().flat_map(|own| &own.caveats).any(Caveat::is_about_other_clusters)
        && index.address_owner(peer.ip, at) == AddressOwner::External
        && index.services_with_endpoint(peer.ip).next().is_none()
}

/// Returns whether the Service's pods have another port than the peer. A gateway can be behind a node port.
fn has_other_target(index: &Index, cluster: &EnvoyCluster, peer: Endpoint) -> bool {
    let port = index.services_named(&cluster.host).first().and_then(|service| service.port(cluster.port));
    port.and_then(|port| port.target).is_some_and(|target| target != peer.port)
}

/// Adds to the record of a failed connect which cluster's or node's border it had to cross.
pub(crate) fn name_far_end(index: &Index, record: &mut FlowRecord) {
    let is_unconnected = matches!(
        record.verdict.reason,
        Some(Reason::TimedOut | Reason::Abandoned | Reason::Unreachable | Reason::Dropped | Reason::Refused)
    );
    if !is_unconnected || record.reporter != Reporter::Source {
        return;
    }
    let (peer, at) = (find_peer(record), record.simulation.as_of);
    let nodes = find_nodes(index, record, peer);
    if let Some(text) = describe_cluster(index, record, peer).or_else(|| nodes.as_ref().map(describe_nodes)) {
        let failure = record.failure.get_or_insert_with(|| Box::new(Failure::without_answer(at)));
        failure.details.extend([if failure.details.is_empty() { "" } else { " " }, &text]);
        failure.server_node = nodes.map(|[_, node]| node);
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
    let outcomes = walk_mesh(index, record.simulation.calls.first().filter(|_| peer.ip != record.server.ip)?, at);
    is_in_other_cluster(index, &outcomes, peer, at).then(|| {
        format!(
            "The proxy chose {peer}, which is outside this cluster. Check the routes and firewalls to the other \
             cluster, and that it has an east-west gateway if it is on another network."
        )
    })
}

/// Returns the nodes of the client and of the server, if the connect has timed out between two.
fn find_nodes(index: &Index, record: &FlowRecord, peer: Endpoint) -> Option<[Name; 2]> {
    let Attribution::Pod(client) = &record.client.identity else { return None };
    let is_lost = matches!(record.verdict.reason, Some(Reason::TimedOut | Reason::Abandoned))
        && record.ended_at == Some(Component::Network);
    let node = is_lost.then(|| find_node(index, peer, record.simulation.as_of))??;
    (*node != client.node).then(|| [client.node.clone(), node.clone()])
}

fn describe_nodes([from, to]: &[Name; 2]) -> String {
    format!(
        "The connect went from node {from} to node {to}. If other calls between them fail too, check their firewalls, \
         and the routes or the tunnel of the network plugin."
    )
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
