//! Examples of the calls that a proposal could break.

use super::context::{FixContext, is_wrong_protocol};
use crate::mesh::facts::{Fact, Pod, Service};
use crate::mesh::index::{ClientKind, Index};
use crate::mesh::protocol::{ListenerProtocol, Protocol};
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::net::Endpoint;
use crate::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use std::net::IpAddr;
use std::sync::Arc;

/// `find_typical_calls` collects calls pod by pod, and stops once it has at least this many.
const MAX_TYPICAL_CALLS: usize = 256;
/// The largest number of workloads that `affected_pods` covers in addition to the destination of the call.
const MAX_OTHER_WORKLOADS: usize = 8;

/// Returns calls that the proposal could break. For each affected pod, the result has a call like the rejected one. It
/// also has calls to the pod's Services, with typical first bytes. Each of these calls is made from several clients.
///
/// `siblings` are the other ports that the proposal declares or changes. They get calls with any first bytes.
pub(super) fn find_typical_calls(context: &FixContext<'_>, proposal: &[&Fact], siblings: &[u16]) -> Vec<Call> {
    let changes_pods = proposal.iter().any(|fact| matches!(fact, Fact::Pod(_)));
    let mut typical: Vec<Call> = Vec::new();
    for pod in affected_pods(context, proposal) {
        let Some(ip) = pod.ips.first().map(IpAddr::to_canonical) else { continue };
        let called_ip = if context.called_pod.is_some() { ip } else { context.call.to.ip };
        let mut requests = vec![(Endpoint::new(called_ip, context.call.to.port), context.call.sends.clone())];
        for to in siblings.iter().map(|port| Endpoint::new(ip, *port)) {
            let http = ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(to.to_string().into())) };
            requests.extend([http, ClientBytes::Other, ClientBytes::Nothing].map(|sends| (to, sends)));
        }
        for (service, port, target) in context.index.services_with_endpoint(ip) {
            if !changes_pods && !context.concerns_port(port.number, target) && !siblings.contains(&port.number) {
                continue;
            }
            let vip = service.addresses.first().map(|address| Endpoint::new(address.addr(), port.number));
            // If the call shows that the port is not HTTP, no client reaches it by IP with the Service's name as Host.
            let is_misnamed = vip.is_some()
                && context.concerns_port(port.number, target)
                && is_wrong_protocol(context, port.protocol);
            for to in vip.into_iter().chain((!is_misnamed).then(|| Endpoint::new(ip, target))) {
                requests.extend(typical_first_bytes(service, port).into_iter().map(|sends| (to, sends)));
            }
        }
        for client in likely_clients(context, pod) {
            let from = CallSource::Pod(client.key.clone());
            typical.extend(requests.iter().map(|(to, sends)| Call {
                from: from.clone(),
                to: *to,
                sends: sends.clone(),
                uid: None,
                request: Some(Arc::default()),
                circumstances: Circumstances::default(),
            }));
        }
        if typical.len() >= MAX_TYPICAL_CALLS {
            break;
        }
    }
    typical
}

/// Returns the numbers of the Service ports that these objects add or change.
pub(super) fn find_changed_ports(index: &Index, proposal: &[&Fact]) -> Vec<u16> {
    let mut numbers = Vec::new();
    for fact in proposal {
        let Fact::Service(Service { key, ports, .. }) = fact else { continue };
        let old = index.service(key).and_then(|old| old.to_service()).map_or_default(|old| old.ports);
        numbers.extend(ports.iter().filter(|port| !old.contains(port)).map(|port| port.port));
    }
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

/// Returns the pod with the called address, and the pod that receives the connection if that is another one. Also
/// returns one pod of every further workload that the proposal's objects select.
fn affected_pods<'a>(context: &FixContext<'a>, proposal: &[&Fact]) -> Vec<&'a Arc<Pod>> {
    let mut pods: Vec<&Arc<Pod>> = context.called_pod.into_iter().collect();
    pods.extend(context.destination.map(|(pod, _)| pod).filter(|pod| context.called_pod != Some(pod)));
    let called_pods = pods.len();
    for pod in proposal.iter().flat_map(|fact| selected_pods(context, fact)) {
        let is_new =
            !pods.iter().any(|known| known.key.namespace == pod.key.namespace && known.workload == pod.workload);
        if is_new && has_own_address(pod) && pods.len() < called_pods + MAX_OTHER_WORKLOADS {
            pods.push(pod);
        }
    }
    pods
}

pub(super) fn selected_pods<'a>(context: &FixContext<'a>, fact: &Fact) -> Vec<&'a Arc<Pod>> {
    match fact {
        Fact::Pod(pod) => context.index.pod(&pod.key).into_iter().collect(),
        Fact::EndpointSlice(slice) => {
            let keys = slice.endpoints.iter().filter_map(|endpoint| slice.pod_of(endpoint));
            keys.filter_map(|key| context.index.pod(&key)).collect()
        }
        Fact::PeerAuthentication(policy) => {
            let Some(selector) = &policy.selector else { return Vec::new() };
            let mut pods = context.index.pods_matching(&policy.key.namespace, selector);
            pods.sort_by_key(|pod| &pod.key);
            pods
        }
        _ => Vec::new(),
    }
}

/// Returns the client of the rejected call, and one pod of each [`ClientKind`]: with a sidecar, in ambient mode, and
/// outside the mesh. For each kind, the function looks first in the destination's namespace, then in the client's
/// namespace, then in all others.
pub(super) fn likely_clients<'a>(context: &FixContext<'a>, destination: &Pod) -> Vec<&'a Arc<Pod>> {
    let client_namespace = context.source.map(|pod| &pod.key.namespace);
    let nearest = || [Some(&destination.key.namespace), client_namespace].into_iter().flatten();
    let find_client = |kind: ClientKind| {
        nearest()
            .find_map(|namespace| context.index.typical_client(Some(namespace), kind, &destination.key))
            .or_else(|| context.index.typical_client(None, kind, &destination.key))
    };
    let mut clients: Vec<&Arc<Pod>> = context.source.into_iter().collect();
    for pod in ClientKind::ALL.into_iter().filter_map(find_client) {
        if clients.iter().all(|known| known.key != pod.key) {
            clients.push(pod);
        }
    }
    clients
}

/// Returns whether the pod is live and does not share the node's address.
fn has_own_address(pod: &Pod) -> bool {
    !pod.gone && !pod.host_network
}

/// Returns the first bytes that clients usually send to a port of this protocol.
pub(super) fn typical_first_bytes(service: &RegistryService, port: &RegistryPort) -> Vec<ClientBytes> {
    let http = || ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(service.hostname.clone())) };
    match (port.protocol, port.protocol.outbound_listener()) {
        // The server sends the first bytes.
        (Protocol::MySql, _) => vec![ClientBytes::Nothing],
        (_, Some(ListenerProtocol::Http)) => vec![http()],
        (_, Some(ListenerProtocol::Auto)) => vec![http(), ClientBytes::Other],
        (_, Some(ListenerProtocol::Tcp)) => vec![ClientBytes::Other],
        (_, None) => Vec::new(),
    }
}
