//! Finds the gateway that a call reaches.

use super::traffic::{AGENT_PORT, HEALTH_PORT, METRICS_PORT};
use crate::socket::Socket;
use std::sync::Arc;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Pod;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::{Endpoint, HBONE_PORT, Ktime};
use tracer_istio::walk::outcome::{Caveat, HopTarget, Outcome};

fn has_routes(pod: &Pod, port: u16) -> bool {
    pod.is_gateway() && ![AGENT_PORT, HEALTH_PORT, METRICS_PORT, HBONE_PORT].contains(&port)
}

/// Returns the gateway that has accepted this socket.
pub(crate) fn find_accepting_gateway<'a>(index: &'a Index, socket: &Socket, at: Ktime) -> Option<&'a Arc<Pod>> {
    let AddressOwner::Pod(pod) = index.socket_owner(socket.origin(), at) else { return None };
    has_routes(pod, socket.local.port).then_some(pod)
}

/// Returns a gateway behind this address of a pod, a Service or a load balancer.
pub(crate) fn find_gateway(index: &Index, to: Endpoint, at: Ktime) -> Option<&Arc<Pod>> {
    match index.address_owner(to.ip, at) {
        AddressOwner::Pod(pod) => has_routes(pod, to.port).then_some(pod),
        owner => {
            let (service, port) = index.forwarded_port(owner, to.port).or_else(|| {
                let service = index.find_balanced_gateway(to)?;
                Some((service, service.port(to.port)?))
            })?;
            let mut endpoints = index.kube_proxy_endpoints(service, port, at).into_iter();
            endpoints.find_map(|endpoint| endpoint.pod.filter(|pod| has_routes(pod, endpoint.port)))
        }
    }
}

/// Returns the gateway at which all of these outcomes stop.
pub(crate) fn find_called_gateway<'a, 'o>(
    index: &'a Index,
    mut outcomes: impl Iterator<Item = &'o Outcome> + Clone,
    at: Ktime,
) -> Option<&'a Arc<Pod>> {
    let stops = |outcome: &Outcome| outcome.caveats.iter().any(|one| matches!(one, Caveat::Gap(GapKind::Gateway, _)));
    // The simulation of an observed call takes a load balancer for any address outside the cluster.
    let is_balanced = |outcome: &Outcome| {
        let target = outcome.path.hop.as_ref().map(|hop| &hop.to);
        matches!(target, Some(HopTarget::OriginalDst(to)) if index.find_balanced_gateway(*to).is_some())
    };
    if !outcomes.clone().all(|outcome| stops(outcome) || is_balanced(outcome)) {
        return None;
    }
    outcomes.find_map(|outcome| match &outcome.path.hop.as_ref()?.to {
        HopTarget::OriginalDst(to) => find_gateway(index, *to, at),
        HopTarget::OneOf(all) => all.iter().find_map(|to| find_gateway(index, *to, at)),
        HopTarget::Unknown => None,
    })
}
