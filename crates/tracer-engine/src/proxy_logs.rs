//! Finds the Envoys whose access logs can explain a failure that has no reason.

use crate::record::{Attribution, FlowRecord, ProxyLog};
use std::sync::Arc;
use tracer_istio::mesh::facts::{Enrolment, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::{Component, HopTarget};
use tracer_istio::walk::walk_mesh;

/// The largest number of pods in one place of the path, such as the endpoints of a Service.
const MAX_REPLICAS: usize = 3;

/// Names the proxy that wrote the answer, or all proxies on the path if no proxy is known to have written one.
pub(crate) fn add_proxy_logs(index: &Index, record: &mut FlowRecord) {
    if record.verdict.class != Class::Rejected || record.verdict.reason.is_some() {
        return;
    }
    let mut logs: Vec<ProxyLog> = Vec::new();
    for (at, pod) in find_pods(index, record) {
        let has_envoy = matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Gateway) && !pod.gone;
        let has_room = logs.iter().filter(|log| log.at == at).count() < MAX_REPLICAS;
        if has_envoy && has_room && logs.iter().all(|log| log.pod != pod.key) {
            let is_enabled = index.mesh_config_of(pod).limits.has_access_log;
            logs.push(ProxyLog { at, pod: pod.key.clone(), is_enabled });
        }
    }
    let writer = record.failure.as_ref().and_then(|failure| failure.written_by);
    if logs.iter().any(|log| Some(log.at) == writer) {
        logs.retain(|log| Some(log.at) == writer);
    }
    record.proxy_logs = logs;
}

/// Returns the pods on the path of the call, from the client on.
fn find_pods<'i>(index: &'i Index, record: &FlowRecord) -> Vec<(Component, &'i Arc<Pod>)> {
    let as_of = record.simulation.as_of;
    let of_party =
        |identity: &Attribution| if let Attribution::Pod(own) = identity { index.known_pod(&own.pod) } else { None };
    let place = |usual, pod: &'i Arc<Pod>| match *pod.enrolment {
        Enrolment::Gateway if pod.is_waypoint() => (Component::Waypoint, pod),
        Enrolment::Gateway => (Component::Gateway, pod),
        _ => (usual, pod),
    };
    let mut behind: Vec<_> = record.gateway.iter().filter_map(|visit| index.known_pod(&visit.pod.pod)).collect();
    let failed = record.failure.as_ref().and_then(|failure| index.known_pod(&failure.server_pod.as_ref()?.pod));
    let known = failed.or_else(|| of_party(&record.server.identity).filter(|_| record.gateway.is_none()));
    for outcome in record.simulation.calls.iter().take(1).flat_map(|call| walk_mesh(index, call, as_of)) {
        let Some(hop) = outcome.gateways.last().map_or(&outcome.path.hop, |passage| &passage.hop) else { continue };
        let endpoints = match &hop.to {
            HopTarget::OneOf(all) if known.is_none() => &all[..],
            _ => &[],
        };
        let addresses =
            hop.via.iter().filter(|_| outcome.path.enters_waypoint()).chain(endpoints.iter().take(MAX_REPLICAS));
        behind.extend(addresses.filter_map(|to| index.pod_at(to.ip, as_of)));
    }
    let client = of_party(&record.client.identity).map(|pod| place(Component::SourceProxy, pod));
    client
        .into_iter()
        .chain(behind.into_iter().chain(known).map(|pod| place(Component::DestinationProxy, pod)))
        .collect()
}
