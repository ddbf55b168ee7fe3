//! A server with the mode AUTO_PASSTHROUGH. It forwards the mesh's own TLS to the Service that the server name encodes,
//! without routes or policies (`builtAutoPassthroughFilterChains`).

use super::{GatewayPath, GatewayProxy};
use crate::mesh::gateway::diagnosis::GatewayFault;
use crate::mesh::gateway::listener::ChainFilter;
use crate::mesh::hosts::is_subset_of;
use crate::mesh::index::ServiceEndpoint;
use crate::mesh::xds::client_tls::{HopEncryption, choose_for_endpoint};
use crate::mesh::xds::cluster::{ClusterEndpoints, ClusterSni, OutboundCluster};
use crate::verdict::{Cause, Reason};
use crate::walk::context::{CallContext, ChosenCluster, HopEndpoint, Trace, VisibleTarget};
use crate::walk::from_gateway::{parse_certified_hello, parse_mesh_hello};
use crate::walk::hop::{self, SourceEnd};
use crate::walk::outcome::{ClientBytes, Component, Outcomes};

impl<'a> GatewayProxy<'_, 'a> {
    /// Adds the outcomes of a connection that is meant for such a server. Returns `false` for any other connection.
    pub(super) fn pass_mesh_tls<T: Trace>(&self, out: &mut Outcomes) -> bool {
        let chains = self.listener.chains.iter().filter(|chain| matches!(chain.filter, ChainFilter::AutoPassthrough));
        let Some(first) = chains.clone().next().filter(|_| self.has_tls()) else { return false };
        let (name, sends) = (self.server_name.as_deref(), &self.arrived.sends);
        let is_mesh = self.encryption == HopEncryption::MeshTls || parse_mesh_hello(sends).is_some();
        let sni = name.and_then(ClusterSni::parse).filter(|_| is_mesh);
        let exposing = sni.and_then(|sni| {
            chains.clone().find(|own| own.server.hosts().any(|(_, host)| is_subset_of(sni.host, host)))
        });
        let server = exposing.unwrap_or(first).server;
        let found = match (sni, exposing) {
            (Some(sni), Some(_)) => self.find_named_cluster(sni),
            (Some(sni), None) => Err(format!("the server does not expose {}", sni.host)),
            (None, _) if chains.count() < self.listener.chains.len() => return false,
            (None, _) => {
                Err("the server takes only the mesh's mutual TLS, with a name outbound_.PORT_.SUBSET_.HOST".to_owned())
            }
        };
        match found {
            Ok(cluster) => {
                let hello =
                    parse_certified_hello(self.client, sends).filter(|_| self.encryption == HopEncryption::AsSent);
                let encryption = if hello.is_some() { HopEncryption::MeshTls } else { self.encryption };
                let payloads = hello.iter().flat_map(|hello| &hello.payloads);
                let fitting = payloads
                    .min_by_key(|own| matches!(own, ClientBytes::Http { .. }) != cluster.port.protocol.is_http());
                self.run::<T>(Some(server), fitting.unwrap_or(sends).clone(), out, |onward, mut path, out| {
                    let (what, field) = ("passes the mesh's TLS on, by its server name", server.hosts_field());
                    path.source.trace.add_field_step(Component::Gateway, &|| self.describe(false, what), &field);
                    path.passage.decided_by = Some(field);
                    self.pass_to_cluster(onward, &cluster, encryption, path, out);
                });
            }
            Err(_) if self.listener.choose_chain(name).is_some() => return false,
            Err(detail) => self.run::<T>(Some(server), sends.clone(), out, |onward, path, out| {
                let fault = GatewayFault::new(Cause::ServerNameUnknown, server.hosts_field(), detail);
                let what = "no filter chain matches, the connection is reset";
                self.end_by_diagnosis(onward, path, (Reason::GatewayHandshakeFailed, None), what, fault, out);
            }),
        }
        true
    }

    /// Returns the cluster with this name, or why the gateway lacks it.
    fn find_named_cluster(
        &self,
        ClusterSni { port, subset, host }: ClusterSni<'_>,
    ) -> Result<OutboundCluster<'a>, String> {
        let service = self.scope.find_imported(host).filter(|own| !own.first.mesh_external);
        let service = service.ok_or_else(|| format!("no Service {host} is exported to the gateway's namespace"))?;
        let whole = service.port(port).and_then(|port| OutboundCluster::for_service(&self.scope, service.first, port));
        let whole = whole.ok_or_else(|| format!("{} has no TCP port {port}", service.first.display_name()))?;
        if subset.is_empty() {
            return Ok(whole);
        }
        let missing = || format!("the gateway has no DestinationRule with the subset {subset} of {host}");
        whole.for_subset(&self.scope, subset).ok_or_else(missing)
    }

    /// Connects to the endpoints that accept mutual TLS (`EndpointsWithMTLSFilter`). `encryption` is the client's.
    fn pass_to_cluster<'o, T: Trace>(
        &self,
        onward: &CallContext<'o>,
        cluster: &OutboundCluster<'o>,
        encryption: HopEncryption,
        GatewayPath { mut source, passage, .. }: GatewayPath<'o, T>,
        out: &mut Outcomes,
    ) where
        'a: 'o,
    {
        let mut ready = match cluster.endpoints(&self.scope, onward.to) {
            ClusterEndpoints::Balanced(all) => all,
            ClusterEndpoints::OriginalDst(_) => Vec::new(),
        };
        ready.retain(|own| {
            choose_for_endpoint(&self.scope, cluster, own).iter().any(|one| one.encryption == HopEncryption::MeshTls)
        });
        let target = if ready.iter().any(ServiceEndpoint::is_dns_name) {
            VisibleTarget::Unknown
        } else {
            VisibleTarget::Endpoints
        };
        let to_hop = |own| HopEndpoint { encryption, has_external_proxy: true, ..HopEndpoint::of_service(onward, own) };
        let endpoints: Vec<_> = ready.iter().map(to_hop).collect();
        source.trace.add_step(
            Component::Gateway,
            || format!("cluster {}: {} with mutual TLS", cluster.name(), ClusterEndpoints::Balanced(ready).describe()),
            || cluster.service.display_name(),
        );
        source.decisions.cluster = Some(ChosenCluster::new(cluster));
        self.join(&passage, out, |ends| {
            if endpoints.is_empty() {
                return hop::end_at_source(onward, source, SourceEnd::closed(Reason::NoHealthyUpstream), ends);
            }
            // The ALPN of the client's proxy reaches the destination.
            source.decisions.took_http_chain = matches!(source.sends, ClientBytes::Http { .. });
            hop::end_at_endpoints(onward, &source, target, &endpoints, ends);
        });
    }
}
