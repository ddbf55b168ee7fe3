//! The call to repair, the pods that it concerns, and the names of new objects.

use super::CallEvidence;
use crate::mesh::facts::{Enrolment, Kind, ObjectKey, Pod, Timestamp};
use crate::mesh::index::Index;
use crate::mesh::port_hints::PodPort;
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::net::{Endpoint, Ktime, Name};
use crate::walk::outcome::{Call, CallSource, ClientBytes, Hop, HopTarget, Outcome};
use std::sync::Arc;

/// The call to repair and the pods that it concerns.
pub(super) struct FixContext<'a> {
    pub(super) index: &'a Index,
    pub(super) call: &'a Call,
    pub(super) outcome: &'a Outcome,
    pub(super) as_of: Ktime,
    pub(super) evidence: CallEvidence,
    pub(super) source: Option<&'a Arc<Pod>>,
    /// The live pod with the called address.
    pub(super) called_pod: Option<&'a Arc<Pod>>,
    /// The pod and port that receive the connection.
    pub(super) destination: Option<(&'a Arc<Pod>, u16)>,
}

pub(super) fn find_source<'a>(index: &'a Index, call: &Call, as_of: Ktime) -> Option<&'a Arc<Pod>> {
    match &call.from {
        CallSource::Pod(key) => index.pod(key),
        CallSource::Ip(ip) => index.pod_at(ip.to_canonical(), as_of),
    }
}

/// Returns where a connection to the address `to` arrives. If `to` is the cluster IP or a node port of a Service, the
/// result is the Service's first ready endpoint, or `None` if there is none. Any other address is returned unchanged.
fn first_endpoint(index: &Index, to: Endpoint, as_of: Ktime) -> Option<Endpoint> {
    let Some((service, port)) = index.forwarded_port(index.address_owner(to.ip, as_of), to.port) else {
        return Some(to);
    };
    let endpoints = index.kube_proxy_endpoints(service, port, as_of);
    endpoints.iter().find(|endpoint| endpoint.ready).map(|endpoint| Endpoint::new(endpoint.ip, endpoint.port))
}

/// The creation time of proposed objects: the latest possible time. Istio prefers older objects, so a proposed object
/// never takes precedence over an existing one.
pub(super) const PROPOSAL_TIME: Timestamp = Timestamp(u32::MAX);

/// The maximum length of a Service's name.
const MAX_NAME_LENGTH: usize = 63;

impl<'a> FixContext<'a> {
    pub(super) fn new(index: &'a Index, call: &'a Call, outcome: &'a Outcome, as_of: Ktime) -> Self {
        let destination = outcome.path.hop.as_ref().and_then(|hop| match &hop.to {
            HopTarget::OriginalDst(address) => first_endpoint(index, *address, as_of),
            HopTarget::OneOf(addresses) => addresses.first().copied(),
            HopTarget::Unknown => None,
        });
        Self {
            index,
            call,
            outcome,
            as_of,
            evidence: CallEvidence::default(),
            source: find_source(index, call, as_of),
            called_pod: index.pod_at(call.to.ip, as_of),
            destination: destination.and_then(|address| Some((index.pod_at(address.ip, as_of)?, address.port))),
        }
    }

    /// Returns the configuration that the client's proxy sees, or `None` if the client is not a pod.
    pub(super) fn client_scope(&self) -> Option<ProxyScope<'a>> {
        self.source.map(|pod| ProxyScope::new(self.index, pod, self.as_of))
    }

    /// Returns the proxy that makes the last connection of the call, with that connection.
    pub(super) fn last_hop(&self) -> Option<(ProxyScope<'a>, &'a Hop)> {
        match self.outcome.gateways.last() {
            Some(own) => Some((ProxyScope::new(self.index, self.index.pod(&own.pod)?, self.as_of), own.hop.as_ref()?)),
            None => self.client_scope().zip(self.outcome.path.hop.as_ref()),
        }
    }

    pub(super) fn sends_http(&self) -> bool {
        matches!(self.call.sends, ClientBytes::Http { .. })
    }

    /// Returns the port that receives the connection, or would receive it if the client's proxy forwarded it.
    pub(super) fn server_port(&self) -> Option<PodPort<'a>> {
        let (pod, number) = self.destination.or_else(|| {
            let to = first_endpoint(self.index, self.call.to, self.as_of)?;
            Some((self.index.pod_at(to.ip, self.as_of)?, to.port))
        })?;
        Some(PodPort::new(self.index, pod, number))
    }

    /// Returns whether the client sends plain HTTP to a host outside the mesh that expects TLS.
    pub(super) fn needs_added_tls(&self, service: &RegistryService, port: &RegistryPort) -> bool {
        self.sends_http() && service.mesh_external && port.target.unwrap_or(port.number) == 443
    }

    /// Returns whether the client calls another pod of its own workload by IP.
    pub(super) fn calls_peer(&self) -> bool {
        let pods = self.source.zip(self.called_pod);
        pods.is_some_and(|(client, server)| {
            client.key.namespace == server.key.namespace && client.workload == server.workload
        })
    }

    /// Returns whether a Service port with this number and target port can affect the call.
    pub(super) fn concerns_port(&self, port: u16, target: u16) -> bool {
        let destination_port = self.destination.map(|(_, port)| port);
        port == self.call.to.port || target == self.call.to.port || Some(target) == destination_port
    }

    /// Returns whether the client or the destination is an ingress or egress gateway.
    pub(super) fn has_gateway(&self) -> bool {
        let pods = self.source.into_iter().chain(self.destination.map(|(pod, _)| pod));
        pods.into_iter().any(|pod| matches!(*pod.enrolment, Enrolment::Gateway))
    }

    /// Returns an unused key for a new object: `web-headless`, or `web-headless-2` if `web-headless` exists.
    pub(super) fn unused_key(&self, kind: Kind, namespace: &Name, stem: &str, suffix: &str) -> Option<ObjectKey> {
        find_unused_key(self.index, kind, namespace, stem, suffix)
    }
}

/// Returns whether a port with this protocol cannot carry the client's bytes.
pub(super) fn is_wrong_protocol(context: &FixContext<'_>, protocol: Protocol) -> bool {
    match context.call.sends {
        ClientBytes::Nothing => protocol.is_http_or_sniffed(),
        ClientBytes::Tls { .. } | ClientBytes::Other => protocol.is_http(),
        ClientBytes::Unknown | ClientBytes::Http { .. } => false,
    }
}

/// Returns the first of `STEM-SUFFIX`, `STEM-SUFFIX-2` and so on that no object of this kind has.
pub(super) fn find_unused_key(
    index: &Index,
    kind: Kind,
    namespace: &Name,
    stem: &str,
    suffix: &str,
) -> Option<ObjectKey> {
    let numbered = (2..10).map(|number| format!("{suffix}-{number}"));
    let mut keys = [suffix.to_owned()].into_iter().chain(numbered).map(|suffix| object_key(namespace, stem, &suffix));
    keys.find(|key| !index.has_object(kind, key))
}

/// Returns a key whose name is valid for every kind: it has only lower case letters, digits and dashes.
fn object_key(namespace: &Name, stem: &str, suffix: &str) -> ObjectKey {
    let stem: String = stem.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let stem = stem.to_ascii_lowercase();
    let stem = if stem.starts_with(|c: char| c.is_ascii_lowercase()) { stem } else { format!("s-{stem}") };
    let stem: String = stem.chars().take(MAX_NAME_LENGTH - suffix.len() - 1).collect();
    ObjectKey { namespace: namespace.clone(), name: format!("{}-{suffix}", stem.trim_end_matches('-')).into() }
}
