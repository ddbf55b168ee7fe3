//! Caveats: reasons why a simulated outcome may be wrong, such as a missing mesh configuration, an unchecked version of
//! Istio, or a value that could not be read.

use super::context::{CallContext, SourceCapture, SourceDecisions, SourcePath, Trace};
use super::destination::ArrivalDecision;
use super::hop::HopEndpoint;
use super::outcome::{Caveat, ClientBytes};
use crate::mesh::facts::{Enrolment, Kind, ObjectKey, Pod};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::peer_authentication::MtlsModeSource;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::mesh::release;
use crate::mesh::xds::inbound::DeclaringObject;
use std::sync::Arc;

/// Adds the caveats about the source's pod and about `pods`. These are the pods at which the path may end.
pub(super) fn add_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'_, T>,
    pods: impl Iterator<Item = &'a Arc<Pod>> + Clone,
) {
    for pod in context.source.into_iter().chain(pods) {
        let revision = context.index.missing_revision(pod);
        let missing_revision = revision.map(|revision| Caveat::missing_revision(&pod.key, revision));
        path.caveats.extend(missing_revision.filter(|caveat| !path.caveats.contains(caveat)));
        let (revision, sidecar_version) = match &*pod.enrolment {
            Enrolment::Sidecar(proxy) => (proxy.revision.as_deref(), proxy.version.as_ref()),
            Enrolment::Ambient(_) => (None, None),
            _ => continue,
        };
        let istiod = context.index.control_plane(revision.unwrap_or("default"));
        let unchecked = istiod.version.iter().chain(sidecar_version).find(|version| !release::is_checked(version));
        let caveat = unchecked.cloned().map(Caveat::UncheckedVersion);
        path.caveats.extend(caveat.filter(|caveat| !path.caveats.iter().any(|known| caveat.repeats(known))));
    }
}

/// Adds a caveat for each unreadable value that the path depends on.
///
/// The path may end at any of `endpoints`, and `arrival` describes what happens to the connection there.
pub(super) fn add_unread_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    endpoints: &[&HopEndpoint<'a>],
    arrival: Option<&ArrivalDecision<'a>>,
) {
    if !context.index.has_unread() {
        return;
    }
    let mut caveats = UnreadCaveats { context, found: std::mem::take(&mut path.caveats) };
    let (decisions, sends) = (&path.decisions, &path.sends);
    if let Some(source) = context.source {
        caveats.add_pod(source);
        if decisions.capture == SourceCapture::Sidecar {
            caveats.add_source_proxy(source, decisions, sends);
        }
    }
    for pod in endpoints.iter().filter_map(|endpoint| endpoint.pod) {
        caveats.add_pod(pod);
        if arrival.is_some_and(|arrival| arrival.arrival.captured) {
            caveats.add_destination_proxy(pod, sends);
        }
    }
    if let Some(cluster) = &decisions.cluster {
        caveats.add_service(cluster.service);
        caveats.add_object(Kind::DestinationRule, cluster.rule);
        caveats.add_ignored_routes(cluster.service);
    }
    for (kind, key) in decisions.routes.into_iter().flat_map(HostRoutes::objects) {
        caveats.add(kind, key, |_| true);
    }
    let tls_choice = endpoints.first().and_then(|endpoint| endpoint.tls_choice);
    let client_modes = tls_choice.into_iter().flat_map(|choice| [choice.namespace_mode, choice.endpoint_mode]);
    for mode in client_modes.chain([arrival.and_then(|arrival| arrival.mode)]).flatten() {
        caveats.add_peer_authentication(mode.source, endpoints.first().map(|endpoint| endpoint.address.port));
    }
    if let Some(DeclaringObject::Service(service)) =
        arrival.and_then(|arrival| arrival.port).map(|port| port.declared_by)
    {
        caveats.add_service(service);
    }
    path.caveats = caveats.found;
}

struct UnreadCaveats<'c, 'a> {
    context: &'c CallContext<'a>,
    found: Vec<Caveat>,
}

impl UnreadCaveats<'_, '_> {
    /// Adds the unreadable values of one object, if their field is relevant to this path.
    fn add(&mut self, kind: Kind, key: &ObjectKey, is_relevant: impl Fn(&str) -> bool) {
        let Some(unread) = self.context.index.unread_of(kind, key) else { return };
        for value in unread.values.iter().filter(|value| is_relevant(&value.field)) {
            let caveat = Caveat::Unread { object: unread.object.clone(), value: value.clone() };
            if !self.found.contains(&caveat) {
                self.found.push(caveat);
            }
        }
    }

    fn add_object(&mut self, kind: Kind, key: Option<&ObjectKey>) {
        if let Some(key) = key {
            self.add(kind, key, |_| true);
        }
    }

    fn add_pod(&mut self, pod: &Pod) {
        self.add(Kind::Pod, &pod.key, |_| true);
        let namespace = ObjectKey { namespace: "".into(), name: pod.key.namespace.clone() };
        let uses_namespace = matches!(*pod.enrolment, Enrolment::Ambient(_))
            || !ProxyScope::new(self.context.index, pod, self.context.as_of).mesh.discovery_selectors.is_empty();
        self.add(Kind::Namespace, &namespace, |_| uses_namespace);
    }

    fn add_source_proxy(&mut self, pod: &Pod, decisions: &SourceDecisions<'_>, sends: &ClientBytes) {
        let scope = ProxyScope::new(self.context.index, pod, self.context.as_of);
        let is_mesh_policy = scope.outbound_policy().sidecar.is_none();
        self.add_mesh_config(&scope, |field| match field {
            _ if field.starts_with("outboundTrafficPolicy") => decisions.by_outbound_policy && is_mesh_policy,
            _ if field.starts_with("trustDomain") || field == "enableAutoMtls" => decisions.cluster.is_some(),
            _ => concerns_both_proxies(field, sends),
        });
        if let Some(sidecar) = scope.sidecar {
            self.add(Kind::Sidecar, &sidecar.key, |field| match field {
                _ if field.starts_with("spec.outboundTrafficPolicy") => decisions.by_outbound_policy,
                _ => !field.starts_with("spec.ingress"),
            });
        }
    }

    fn add_destination_proxy(&mut self, pod: &Pod, sends: &ClientBytes) {
        let scope = ProxyScope::new(self.context.index, pod, self.context.as_of);
        let source_fields = ["outboundTrafficPolicy", "trustDomain", "enableAutoMtls"];
        self.add_mesh_config(&scope, |field| {
            !source_fields.iter().any(|prefix| field.starts_with(prefix)) && concerns_both_proxies(field, sends)
        });
        if let Some(sidecar) = scope.sidecar {
            self.add(Kind::Sidecar, &sidecar.key, |field| field.starts_with("spec.ingress"));
        }
    }

    fn add_mesh_config(&mut self, scope: &ProxyScope<'_>, is_relevant: impl Fn(&str) -> bool) {
        let key = ObjectKey { namespace: "".into(), name: scope.mesh.revision.clone() };
        self.add(Kind::MeshConfig, &key, is_relevant);
    }

    fn add_service(&mut self, service: &RegistryService) {
        match service.registry {
            ServiceRegistry::ServiceEntry => self.add(Kind::ServiceEntry, &service.key, |_| true),
            ServiceRegistry::Kubernetes => {
                self.add(Kind::Service, &service.key, |_| true);
                for slice in self.context.index.endpoint_slices(&service.key) {
                    self.add(Kind::EndpointSlice, &slice.key, |_| true);
                }
            }
        }
    }

    /// Adds a caveat for each route of the Gateway API that is ignored because its rules are not valid. Only the routes
    /// for `service` count, and only if they are in the namespace of the Service or of the client.
    fn add_ignored_routes(&mut self, service: &RegistryService) {
        let client_namespace = self.context.source.map(|pod| &pod.key.namespace);
        for (kind, key) in self.context.index.gateway_routes_of(service) {
            if key.namespace == service.key.namespace || client_namespace == Some(&key.namespace) {
                self.add(*kind, key, |field| field == "spec.rules");
            }
        }
    }

    /// Adds the unreadable values of the PeerAuthentication that sets the mTLS mode. `port` is the destination pod's
    /// port, not the Service port.
    fn add_peer_authentication(&mut self, source: MtlsModeSource<'_>, port: Option<u16>) {
        const PORTS: &str = "spec.portLevelMtls";
        match source {
            MtlsModeSource::Port(key) => {
                let prefix = port.map(|port| format!("{PORTS}[{port}]"));
                self.add(Kind::PeerAuthentication, key, |field| {
                    prefix.as_ref().is_some_and(|prefix| field.starts_with(prefix))
                });
            }
            MtlsModeSource::Workload(key) | MtlsModeSource::Namespace(key) | MtlsModeSource::Mesh(key) => {
                self.add(Kind::PeerAuthentication, key, |field| !field.starts_with(PORTS));
            }
            MtlsModeSource::Default => {}
        }
    }
}

/// Returns whether this connection depends on `field`, a field of the mesh configuration that both proxies use. The
/// detection timeout matters only if the client sends nothing. All other fields always matter.
fn concerns_both_proxies(field: &str, sends: &ClientBytes) -> bool {
    field != "protocolDetectionTimeout" || *sends == ClientBytes::Nothing
}
