//! Simulates calls whose source is a gateway. The gateway's proxy has already chosen the destination, for a request that
//! is unknown. The simulation therefore covers only what follows: how the connection is secured, and what
//! the destination's proxy does with it. The same holds for a proxy outside the cluster.

use super::ambient::is_ambient;
use super::context::{CallContext, ChosenCluster, HopEndpoint, SourceCapture, SourcePath, Trace, VisibleTarget};
use super::first_bytes::possible_payload_kinds;
use super::outcome::{CallSource, ClientBytes, Component, MaybeKnown, Outcomes};
use super::{hop, waypoint};
use crate::mesh::facts::{ObjectKey, Pod};
use crate::mesh::index::AddressOwner;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::xds::client_tls::HopEncryption;
use crate::mesh::xds::cluster::{ClusterSni, OutboundCluster};
use crate::net::{HBONE_PORT, Name};
use crate::verdict::{Cause, Reason};
use std::sync::Arc;

/// Follows a connection that the gateway's proxy opened.
pub(super) fn simulate<T: Trace>(context: &CallContext<'_>, gateway: &ObjectKey, mut trace: T, out: &mut Outcomes) {
    trace.add_step(
        Component::SourceProxy,
        || format!("the gateway connects to {}", context.to),
        || format!("Pod {gateway}: a gateway has its own routes"),
    );
    let endpoints = hop::destination_endpoints(context, context.to, None);
    for sends in possible_payload_kinds(&context.call.sends) {
        let hello = parse_mesh_hello(&sends);
        let payloads = hello.as_ref().map_or_else(|| vec![sends.clone()], |hello| hello.payloads.clone());
        let uses_mesh_tls = |endpoint: &HopEndpoint<'_>| {
            // If `Call::uid` is set, `sends` has the bytes that left the gateway, so `hello` shows whether the gateway
            // used mesh mTLS. If `uid` is `None`, `sends` has the request before encryption. In that case, we assume
            // mesh mTLS if the destination pod has the label `security.istio.io/tlsMode: istio`.
            let by_auto_mtls = context.call.uid.is_none() && endpoint.pod.is_some_and(|pod| pod.tls_mode_istio);
            hello.is_some() || by_auto_mtls
        };
        let is_behind_ztunnel = |pod: &Arc<Pod>| is_ambient(pod) && !pod.host_network;
        let endpoints: Vec<_> = endpoints
            .iter()
            .cloned()
            .map(|endpoint| {
                let encryption = match endpoint.address.port {
                    HBONE_PORT => HopEncryption::Hbone,
                    // Like a sidecar, a gateway reaches ambient pods over HBONE (`endpoint_builder.go supportTunnel`).
                    _ if context.call.uid.is_none() && endpoint.pod.is_some_and(is_behind_ztunnel) => {
                        HopEncryption::Hbone
                    }
                    _ if uses_mesh_tls(&endpoint) => HopEncryption::MeshTls,
                    _ => endpoint.encryption,
                };
                HopEndpoint { encryption, ..endpoint }
            })
            .collect();
        for sends in payloads {
            let capture = SourceCapture::None(Cause::SourceNotInMesh);
            let mut path = SourcePath::new(context, sends, trace.clone(), capture);
            path.decisions.delivered_reason = Reason::FromGateway;
            path.decisions.cluster =
                hello.as_ref().and_then(|hello| find_chosen_cluster(context, hello.server_name.as_deref()?));
            let is_direct = match context.destination {
                AddressOwner::Service(service) if context.call.uid.is_none() => {
                    waypoint::simulate_from_gateway(context, &path, (service, context.to.port), out)
                }
                _ => true,
            };
            if is_direct {
                hop::end_at_endpoints(context, &path, VisibleTarget::OriginalDst(context.to), &endpoints, out);
            }
        }
    }
}

/// Follows a connection that a proxy outside the cluster opens to a pod. Returns `false` for any other call.
pub(super) fn simulate_outside_proxy<T: Trace>(context: &CallContext<'_>, trace: &T, out: &mut Outcomes) -> bool {
    let is_to_pod = context.destination_pod().is_some_and(|pod| !pod.is_gateway());
    let hello = is_to_pod.then(|| parse_certified_hello(context, &context.call.sends)).flatten();
    // An address without a known owner may be that of a new pod.
    let is_outside = || match context.call.from {
        CallSource::Ip(ip) => {
            matches!(context.owner_of(ip.to_canonical()), AddressOwner::External | AddressOwner::Node(_))
        }
        CallSource::Pod(_) => false,
    };
    let hello = hello.filter(|own| own.server_name.as_deref().and_then(ClusterSni::parse).is_some());
    let Some(hello) = hello.filter(|_| context.is_predicted() || is_outside()) else { return false };
    let mut endpoints = hop::destination_endpoints(context, context.to, None);
    for endpoint in &mut endpoints {
        endpoint.encryption = HopEncryption::MeshTls;
    }
    // For an observed flow, the evidence chooses among the payloads.
    for sends in hello.payloads.into_iter().take(if context.is_predicted() { 1 } else { usize::MAX }) {
        let mut path = SourcePath::new(context, sends, trace.clone(), SourceCapture::None(Cause::SourceNotInMesh));
        path.decisions.delivered_reason = Reason::FromOutsideProxy;
        let decision = || format!("a proxy of the mesh connects to {}: mesh mTLS", context.to);
        path.trace.add_step(Component::SourceProxy, decision, || "its server name and its ALPN");
        hop::end_at_endpoints(context, &path, VisibleTarget::OriginalDst(context.to), &endpoints, out);
    }
    true
}

/// Parses a ClientHello of mesh mTLS, unless the question gives its client no certificate.
pub(super) fn parse_certified_hello(context: &CallContext<'_>, sends: &ClientBytes) -> Option<MeshHello> {
    parse_mesh_hello(sends).filter(|_| context.call.request.as_ref().is_none_or(|head| head.has_client_certificate))
}

/// A ClientHello of mesh mTLS. The request that follows it is encrypted, so its content is unknown.
pub(super) struct MeshHello {
    /// The payloads that the encrypted connection may carry, according to the ALPN. The first is the likeliest.
    pub(super) payloads: Vec<ClientBytes>,
    server_name: Option<Name>,
}

pub(super) fn parse_mesh_hello(sends: &ClientBytes) -> Option<MeshHello> {
    let ClientBytes::Tls { sni, alpn } = sends else { return None };
    let offers = |protocol: &str| alpn.iter().any(|offered| **offered == *protocol);
    let http = |http2: bool| ClientBytes::Http { http2, host: MaybeKnown::Unknown };
    let payloads = if offers("istio-h2") {
        vec![http(true)]
    } else if offers("istio-http/1.1") || offers("istio-http/1.0") {
        vec![http(false)]
    } else if alpn.iter().any(|offered| offered.starts_with("istio")) {
        vec![ClientBytes::Other, http(false)]
    } else {
        return None;
    };
    let server_name = match sni {
        MaybeKnown::Known(name) => name.clone(),
        MaybeKnown::Unknown => None,
    };
    Some(MeshHello { payloads, server_name })
}

/// Returns the Envoy cluster that the gateway chose. The SNI of mesh mTLS contains the port, subset and host of this
/// cluster.
fn find_chosen_cluster<'a>(context: &CallContext<'a>, server_name: &str) -> Option<ChosenCluster<'a>> {
    let ClusterSni { port, host, subset } = ClusterSni::parse(server_name)?;
    let scope = ProxyScope::new(context.index, context.source?, context.as_of);
    let service: &'a Arc<RegistryService> = context.index.services_named(host).first()?;
    let port: &'a RegistryPort = service.port(port)?;
    let mut cluster = ChosenCluster::new(&OutboundCluster::for_service(&scope, service, port)?);
    cluster.subset = (!subset.is_empty()).then(|| subset.into());
    Some(cluster)
}
