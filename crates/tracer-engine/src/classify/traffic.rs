//! The purpose of a flow: a call of an application, a health check, a scrape, or a call of the control plane.

use crate::flow::{FlowView, SocketRole};
use crate::record::{Attribution, DataplaneMode, Party, Traffic};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_istio::net::Endpoint;
use tracer_istio::verdict::{Reason, Verdict};

/// The port of a sidecar's health checks.
pub(super) const HEALTH_PORT: u16 = 15021;
/// The port at which a sidecar's agent serves merged metrics and forwards the kubelet's probes.
pub(super) const AGENT_PORT: u16 = 15020;
/// The port of Envoy's metrics.
pub(super) const METRICS_PORT: u16 = 15090;
/// istiod's ports. istiod serves configuration and certificates on 15010 in plaintext, and on 15012 by TLS. The API
/// server calls istiod's webhooks on 15017.
const ISTIOD_PORTS: [u16; 3] = [15010, 15012, 15017];
/// The address of a cloud's metadata service. When a proxy starts, its agent calls this address, mostly without
/// success.
const CLOUD_METADATA: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254));
/// The name of this program's DaemonSet.
const TRACER: &str = "mesh-tracer";
/// The port of the DaemonSet's metrics and health checks.
const TRACER_PORT: u16 = 9464;
/// A client that closes within this time without any payload has only checked the port.
const PORT_CHECK: Duration = Duration::from_secs(2);

/// Returns whether a proxy's agent calls this address on its own.
pub(super) fn is_called_by_agent(to: Endpoint) -> bool {
    ISTIOD_PORTS.contains(&to.port) || to.ip.to_canonical() == CLOUD_METADATA
}

/// Returns the purpose of a flow with sockets on this node.
pub(super) fn traffic_of_flow(flow: &FlowView<'_>, verdict: &Verdict, client: &Party, server: &Party) -> Traffic {
    let has_proxy_uid = flow.root.client.as_ref().is_some_and(|client| client.role == SocketRole::Proxy);
    let is_gateway = matches!(&client.identity, Attribution::Pod(pod) if pod.mesh == DataplaneMode::Gateway);
    if (has_proxy_uid || is_gateway) && server.ip.to_canonical() == CLOUD_METADATA {
        return Traffic::ControlPlane;
    }
    let is_brief = || {
        flow.root.closed_at().zip(flow.root.established_at()).is_some_and(|(end, start)| end.since(start) < PORT_CHECK)
    };
    match traffic_of_connection(client, server, flow.root.client.is_some()) {
        Traffic::App if verdict.reason == Some(Reason::NoPayload) && is_brief() => Traffic::Probe,
        traffic => traffic,
    }
}

/// Returns the purpose of a connection, given whether this node has seen the client's socket.
pub(crate) fn traffic_of_connection(client: &Party, server: &Party, has_client_socket: bool) -> Traffic {
    // The kubelet's socket is on this node. Without it, the node may have forwarded the connection, as from a NodePort.
    // But that socket is traced only once the pod's address is known, and the tracer is probed before it has any facts.
    let may_serve_users = server.port != HEALTH_PORT && !is_tracer_port(server);
    match traffic_between(client, server) {
        Traffic::Probe if !has_client_socket && may_serve_users => Traffic::App,
        traffic => traffic,
    }
}

/// Returns the purpose of a flow, judged by its client and server alone.
pub(super) fn traffic_between(client: &Party, server: &Party) -> Traffic {
    match server.port {
        METRICS_PORT => return Traffic::Scrape,
        HEALTH_PORT => return Traffic::Probe,
        port if ISTIOD_PORTS.contains(&port) && is_istiod(server) => return Traffic::ControlPlane,
        _ => {}
    }
    match (&client.identity, &server.identity) {
        // The kubelet probes a pod from the address of the pod's own node.
        (Attribution::Node(node), Attribution::Pod(pod)) if *node == pod.node => Traffic::Probe,
        _ if server.port == AGENT_PORT || is_tracer_port(server) => Traffic::Scrape,
        _ if is_tracer(client) && is_api_server(server) => Traffic::ControlPlane,
        _ => Traffic::App,
    }
}

/// Returns whether this is istiod. Only the start of the name is compared, because a revision adds a suffix, as in
/// `istiod-canary`.
fn is_istiod(server: &Party) -> bool {
    let has_name = |name: &str| name.starts_with("istiod");
    let by_service = server.service.as_ref().is_some_and(|service| has_name(&service.name));
    let by_workload =
        matches!(&server.identity, Attribution::Pod(pod) | Attribution::Tombstone(pod) if has_name(&pod.workload.name));
    by_service || by_workload
}

/// A call to another port of the tracer's pod is meant for an earlier owner of the address.
fn is_tracer_port(server: &Party) -> bool {
    // A new daemon does not know the pod that it has replaced, which Prometheus scrapes for a few more seconds.
    let has_no_owner = matches!(server.identity, Attribution::Unknown(_) | Attribution::External);
    server.port == TRACER_PORT && (is_tracer(server) || has_no_owner && server.service.is_none())
}

fn is_tracer(party: &Party) -> bool {
    let (Attribution::Pod(pod) | Attribution::Tombstone(pod)) = &party.identity else { return false };
    *pod.workload.kind == *"DaemonSet" && *pod.workload.name == *TRACER
}

fn is_api_server(server: &Party) -> bool {
    let is_service = |name: &str, namespace: &str| name == "kubernetes" && namespace == "default";
    server.service.as_ref().is_some_and(|service| is_service(&service.name, &service.namespace))
}
