//! Caveats: reasons why a simulated outcome may be wrong, such as a missing mesh configuration, an unchecked version of
//! Istio, a value that could not be read, or an EnvoyFilter.

use super::access;
use super::context::{CallContext, SourceCapture, SourceDecisions, SourcePath, Trace};
use super::destination::ArrivalDecision;
use super::first_bytes::sni_of;
use super::hop::HopEndpoint;
use super::outcome::{ArrivalEnd, Caveat, ClientBytes};
use crate::mesh::extensions::{self, UsedCluster, UsedConfiguration, UsedRoutes};
use crate::mesh::facts::{Enrolment, Kind, ObjectKey, PatchContext, Pod};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::peer_authentication::MtlsModeSource;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::mesh::release;
use crate::mesh::waypoint::WaypointScope;
use crate::mesh::xds::inbound::DeclaringObject;
use crate::mesh::xds::listener::ListenerBind;
use std::sync::Arc;

/// Adds caveats about the source's pod and about `pods`, the possible destinations of the call. A pod causes a caveat
/// if the facts lack the mesh configuration of its revision, or if the simulation was not checked against its version
/// of Istio.
pub(super) fn add_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'_, T>,
    pods: impl Iterator<Item = &'a Arc<Pod>> + Clone,
) {
    for pod in context.source.into_iter().chain(pods) {
        let revision = context.index.missing_revision(pod);
        let missing_revision = revision.map(|revision| Caveat::missing_revision(&pod.key, revision));
        path.caveats.extend(missing_revision.filter(|caveat| !path.caveats.contains(caveat)));
        let sidecar_version = match &*pod.enrolment {
            Enrolment::Sidecar(proxy) => proxy.version.as_ref(),
            Enrolment::Ambient(_) => None,
            _ => continue,
        };
        let istiod = &context.index.revision_of(pod).istiod;
        let unchecked = istiod.version.iter().chain(sidecar_version).find(|version| !release::is_checked(version));
        let caveat = unchecked.cloned().map(Caveat::UncheckedVersion);
        path.caveats.extend(caveat.filter(|caveat| !path.caveats.iter().any(|known| caveat.repeats(known))));
    }
}

/// Adds a caveat for each unreadable value that `path` depends on. A path is one way through Istio's decisions for the
/// simulated call.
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
        for key in &scope.index.revision_of(scope.proxy).config_maps {
            self.add(Kind::MeshConfig, key, &is_relevant);
        }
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

/// Returns whether this connection depends on `field`, a field of the mesh configuration that both proxies use.
/// `protocolDetectionTimeout` matters only if the client sends nothing. All other fields always matter.
fn concerns_both_proxies(field: &str, sends: &ClientBytes) -> bool {
    field != "protocolDetectionTimeout" || *sends == ClientBytes::Nothing
}

/// Returns a caveat for each EnvoyFilter and WasmPlugin that this path depends on. Such an object changes a part of the
/// proxy configuration that the call uses, but the simulation ignores this change.
pub(super) fn find_extension_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoints: &[&HopEndpoint<'a>],
    arrival: Option<&ArrivalDecision<'a>>,
) -> Vec<Caveat> {
    let mut caveats = Vec::new();
    if !context.index.has_extensions() {
        return caveats;
    }
    if let Some(pod) = context.source.filter(|_| path.decisions.capture == SourceCapture::Sidecar) {
        let opens_connection = !endpoints.is_empty();
        add_pod_extensions(context, pod, &outbound_configuration(context, path, pod, opens_connection), &mut caveats);
    }
    if let Some(arrival) = arrival.filter(|arrival| arrival.arrival.captured) {
        for endpoint in endpoints {
            // ztunnel reads neither EnvoyFilters nor WasmPlugins.
            if let Some(pod) = endpoint.pod.filter(|pod| !matches!(*pod.enrolment, Enrolment::Ambient(_))) {
                add_pod_extensions(context, pod, &inbound_configuration(path, endpoint, pod, arrival), &mut caveats);
            }
        }
    }
    let mut known = rustc_hash::FxHashSet::default();
    caveats.retain(|caveat| known.insert(caveat.clone()));
    caveats
}

/// Returns a caveat for each EnvoyFilter and WasmPlugin whose `targetRefs` name the waypoint or the called Service. The
/// `match` conditions of these objects are not evaluated, because a waypoint's listeners differ from those of a
/// sidecar.
pub(super) fn find_waypoint_extension_caveats<'a>(
    scope: &WaypointScope<'_, 'a>,
    service: Option<&'a RegistryService>,
) -> Vec<Caveat> {
    let index = scope.proxy.index;
    let attached = scope.policy_namespaces(service).into_iter().flat_map(|namespace| {
        let filters = index.envoy_filters(namespace).iter();
        let filters = filters.map(|filter| (Kind::EnvoyFilter, &filter.key, &filter.targets));
        filters.chain(index.plugins(namespace).map(|(kind, plugin)| (kind, &plugin.key, &plugin.targets)))
    });
    attached
        .filter(|(_, key, targets)| scope.is_target(key, targets, service))
        .map(|(kind, key, _)| Caveat::WaypointExtension { kind, key: key.clone() })
        .collect()
}

fn add_pod_extensions(context: &CallContext<'_>, pod: &Pod, used: &UsedConfiguration<'_>, caveats: &mut Vec<Caveat>) {
    let index = context.index;
    let root = &ProxyScope::new(index, pod, context.as_of).mesh.root_namespace;
    let own = (*root != pod.key.namespace).then_some(&pod.key.namespace);
    for namespace in [Some(root), own].into_iter().flatten() {
        let filters = index.envoy_filters(namespace).iter().filter(|filter| {
            filter.targets.is_empty()
                && extensions::selects(filter.selector.as_ref(), &pod.labels)
                && extensions::changes_configuration(filter, used)
        });
        let plugins = index.plugins(namespace).filter(|(_, plugin)| {
            plugin.targets.is_empty()
                && extensions::selects(plugin.selector.as_ref(), &pod.labels)
                && extensions::handles_traffic(plugin, used)
        });
        let filters = filters.map(|filter| (Kind::EnvoyFilter, &filter.key));
        for (kind, key) in filters.chain(plugins.map(|(kind, plugin)| (kind, &plugin.key))) {
            caveats.push(Caveat::Extension { kind, key: key.clone(), pod: pod.key.name.clone() });
        }
    }
}

fn outbound_configuration<'p, T>(
    context: &CallContext<'_>,
    path: &'p SourcePath<'_, T>,
    pod: &'p Pod,
    opens_connection: bool,
) -> UsedConfiguration<'p> {
    let (to, decisions) = (context.to, &path.decisions);
    let (listener, port) = match decisions.bind {
        Some(ListenerBind::Exact) => (format!("{}_{}", to.ip, to.port), Some(to.port)),
        Some(ListenerBind::Wildcard) => (format!("0.0.0.0_{}", to.port), Some(to.port)),
        Some(ListenerBind::CatchAll) | None => ("virtualOutbound".to_owned(), None),
    };
    let cluster = decisions.cluster.as_ref().map(|cluster| {
        let envoy_cluster = cluster.envoy_cluster();
        UsedCluster {
            name: envoy_cluster.to_string(),
            service: Some(&cluster.service.hostname),
            port: Some(envoy_cluster.port),
            subset: cluster.subset.as_deref().unwrap_or_default(),
        }
    });
    // If no listener or virtual host matches, `outboundTrafficPolicy` selects one of three Envoy clusters. If the
    // policy blocks an HTTP request, the proxy answers the request itself and uses no cluster.
    let uses_dynamic_dns = || ProxyScope::new(context.index, pod, context.as_of).uses_dynamic_dns();
    let by_policy = match (opens_connection, decisions.took_http_chain) {
        (true, true) if uses_dynamic_dns() => Some("AllowAnyDynamicDNSCluster"),
        (true, _) => Some("PassthroughCluster"),
        (false, false) => Some("BlackHoleCluster"),
        (false, true) => None,
    };
    let by_policy = by_policy.filter(|_| decisions.by_outbound_policy);
    let cluster =
        cluster.or(by_policy.map(|name| UsedCluster { name: name.to_owned(), service: None, port: None, subset: "" }));
    // With ALLOW_ANY_DYNAMIC_DNS, the listener `virtualOutbound` handles requests as HTTP. Such a request passes
    // through HTTP filters, although `decisions.route_configuration` is `None`. The simulation leaves this field empty
    // because istiod applies no route patches to that listener (`buildAllowAnyDynamicDNSHTTPFilterChain`).
    let is_catch_all_request = decisions.took_http_chain && decisions.by_outbound_policy;
    UsedConfiguration {
        direction: PatchContext::SidecarOutbound,
        proxy_version: proxy_version(pod),
        listener,
        port,
        has_chain: true,
        sni: sni_of(&path.sends),
        has_http_filters: is_catch_all_request || decisions.route_configuration.is_some(),
        routes: decisions.route_configuration.clone(),
        cluster,
    }
}

fn inbound_configuration<'p, T>(
    path: &'p SourcePath<'_, T>,
    endpoint: &HopEndpoint<'_>,
    pod: &'p Pod,
    arrival: &ArrivalDecision<'p>,
) -> UsedConfiguration<'p> {
    let number = endpoint.address.port;
    let port = arrival.port.map(|_| number);
    // All undeclared ports share one cluster and one route configuration (`buildInboundPassthroughChains`).
    let name = if port.is_some() { format!("inbound|{number}||") } else { "InboundPassthroughCluster".to_owned() };
    let has_chain = arrival.arrival.end != ArrivalEnd::NoFilterChain;
    let is_http = has_chain && access::reads_http(path, endpoint.encryption, arrival);
    let service = match arrival.port.map(|port| port.declared_by) {
        Some(DeclaringObject::Service(service)) => Some(&service.hostname),
        Some(DeclaringObject::Sidecar(_)) | None => None,
    };
    UsedConfiguration {
        direction: PatchContext::SidecarInbound,
        proxy_version: proxy_version(pod),
        listener: "virtualInbound".to_owned(),
        port,
        has_chain,
        sni: None,
        has_http_filters: is_http,
        routes: is_http.then(|| UsedRoutes {
            name: name.clone(),
            port,
            virtual_host: format!("inbound|http|{}", port.unwrap_or(0)),
        }),
        cluster: has_chain.then_some(UsedCluster { name, service, port, subset: "" }),
    }
}

fn proxy_version(pod: &Pod) -> Option<&str> {
    match &*pod.enrolment {
        Enrolment::Sidecar(proxy) => proxy.version.as_deref(),
        Enrolment::Gateway | Enrolment::Ambient(_) | Enrolment::None => None,
    }
}
