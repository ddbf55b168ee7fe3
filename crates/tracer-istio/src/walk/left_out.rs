//! The objects that a path touches, and the caveats for the parts of these objects that their facts lack: values that
//! cannot be read, and fields that are unknown or not simulated.

use super::context::{
    ArrivalDecision, CallContext, ChosenCluster, HopEndpoint, SourceCapture, SourceDecisions, SourcePath,
};
use super::outcome::{Caveat, ClientBytes, MaybeKnown};
use crate::gap::GapKind;
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{
    Attribute, Enrolment, FieldScope, Kind, ObjectKey, Pod, PolicyDirection, TrafficPolicy, UnsimulatedField,
};
use crate::mesh::gateway::find_gateway_policies;
use crate::mesh::gateway::server::{AnyServer, ServiceTarget};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::AddressOwner;
use crate::mesh::peer_authentication::MtlsModeSource;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::mesh::waypoint::WaypointScope;
use crate::mesh::xds::client_tls::HopEncryption;
use crate::mesh::xds::inbound::DeclaringObject;
use crate::mesh::xds::routes::find_matching_routes;
use crate::mesh::{authorization, request_authentication};
use rustc_hash::FxHashSet as HashSet;

/// Collects the caveats of one path.
struct LeftOutParts<'c, 'a> {
    context: &'c CallContext<'a>,
    decisions: &'c SourceDecisions<'a>,
    sends: &'c ClientBytes,
    /// Whether the client's proxy adds TLS without a mesh certificate.
    adds_tls: bool,
    /// Whether the objects that are being added configure the server's side of the call.
    is_server: bool,
    /// The pod that these objects configure.
    pod: Option<&'a Pod>,
    found: Vec<Caveat>,
    listed: HashSet<Caveat>,
}

/// Adds the caveats of a path that may end at any of `endpoints`. `arrival` describes what happens to the connection
/// there.
pub(super) fn add_caveats<'a, T>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    endpoints: &[&HopEndpoint<'a>],
    arrival: Option<&ArrivalDecision<'a>>,
) {
    collect(context, path, |parts| {
        parts.adds_tls = endpoints.iter().any(|endpoint| endpoint.encryption == HopEncryption::ForeignTls);
        parts.add_client();
        parts.is_server = true;
        for endpoint in endpoints {
            parts.add_server(endpoint, arrival.is_some_and(|arrival| arrival.arrival.captured));
        }
        let tls_choice = endpoints.first().and_then(|endpoint| endpoint.tls_choice);
        let client_modes = tls_choice.into_iter().flat_map(|choice| [choice.namespace_mode, choice.endpoint_mode]);
        for mode in client_modes.chain([arrival.and_then(|arrival| arrival.mode)]).flatten() {
            parts.add_peer_authentication(mode.source, endpoints.first().map(|endpoint| endpoint.address.port));
        }
        if let Some(DeclaringObject::Service(service)) = arrival.and_then(|arrival| Some(arrival.port?.declared_by)) {
            // This Service only lends the port its protocol. Its other settings concern the calls that go through it.
            parts.add_service(service, |field| !field.is_known);
        }
    });
}

/// Adds the caveats for the policies of a waypoint, and for the routes that it may have.
pub(super) fn add_waypoint_caveats<'a, T>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    scope: &WaypointScope<'_, 'a>,
    service: Option<&'a RegistryService>,
) {
    collect(context, path, |parts| {
        parts.add_lost_routes(|_| service.map(|service| scope.find_routes(service)));
        for namespace in scope.policy_namespaces(service) {
            let policies = context.index.authorization_policies(namespace).iter().filter(|policy| !policy.dry_run);
            let policies = policies.map(|policy| (Kind::AuthorizationPolicy, &policy.key, &policy.targets));
            let rules = context.index.request_authentications(namespace).iter();
            let rules = rules.map(|rule| (Kind::RequestAuthentication, &rule.key, &rule.targets));
            for (kind, key, _) in
                policies.chain(rules).filter(|(_, key, targets)| scope.is_target(key, targets, service))
            {
                parts.add(kind, key, |_| true);
            }
        }
    });
}

/// Adds the caveats for the policies of the gateway that is the source, and for the Gateways of these servers.
pub(super) fn add_gateway_caveats<'a, T>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    servers: &[AnyServer<'_>],
    targets: &[ServiceTarget<'_>],
) {
    collect(context, path, |parts| {
        parts.pod = context.source.map(AsRef::as_ref);
        let istiod = parts.pod.map(|pod| (Kind::ControlPlane, &context.index.revision_of(pod).istiod.key));
        for (kind, key) in targets.iter().map(|own| (Kind::Service, &own.service.key)).chain(istiod) {
            parts.add_fields(kind, key, |field| field.scope == FieldScope::Gateway);
        }
        for server in servers {
            let ((kind, key), own) = (server.gateway(), server.path());
            let list = own.split('[').next().unwrap_or_default();
            parts.add(kind, key, |path| find_item(path, list).is_none() || path.starts_with(&own));
            if let AnyServer::Set(gateway, ..) = server {
                parts.add(Kind::Gateway, &gateway.key, |path| find_item(path, list).is_none());
            }
        }
        let Some((policies, rules)) = parts.pod.map(|pod| find_gateway_policies(&parts.scope_of(pod))) else { return };
        let policies = policies.into_iter().map(|policy| (Kind::AuthorizationPolicy, &policy.key));
        for (kind, key) in policies.chain(rules.into_iter().map(|rule| (Kind::RequestAuthentication, &rule.key))) {
            parts.add(kind, key, |_| true);
        }
    });
}

fn collect<'a, T>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    add: impl FnOnce(&mut LeftOutParts<'_, 'a>),
) {
    if context.index.has_left_out() {
        let SourcePath { sends, decisions, caveats, .. } = path;
        let (found, listed) = (Vec::new(), HashSet::default());
        let mut parts =
            LeftOutParts { context, decisions, sends, adds_tls: false, is_server: false, pod: None, found, listed };
        add(&mut parts);
        let mut found = parts.found;
        found.retain(|caveat| !caveats.contains(caveat));
        caveats.append(&mut found);
    }
}

impl<'a> LeftOutParts<'_, 'a> {
    /// Adds the parts that the fact of an object lacks, if their path is relevant to the call.
    fn add(&mut self, kind: Kind, key: &ObjectKey, is_relevant: impl Fn(&str) -> bool) {
        self.add_values(kind, key, &is_relevant);
        self.add_fields(kind, key, |field| is_relevant(&field.path));
    }

    fn add_values(&mut self, kind: Kind, key: &ObjectKey, is_relevant: impl Fn(&str) -> bool) {
        let Some(unread) = self.context.index.unread_of(kind, key) else { return };
        for value in unread.values.iter().filter(|value| is_relevant(&value.field)) {
            self.push(Caveat::Unread { object: unread.object.clone(), value: value.clone() });
        }
    }

    fn add_fields(&mut self, kind: Kind, key: &ObjectKey, is_relevant: impl Fn(&UnsimulatedField) -> bool) {
        let Some(left_out) = self.context.index.left_out_of(kind, key) else { return };
        for field in &left_out.unsimulated {
            if field.path.is_empty() || is_relevant(field) && self.is_in_scope(field) {
                self.push(Caveat::Field { object: left_out.object.clone(), field: field.clone() });
            }
        }
    }

    fn push(&mut self, caveat: Caveat) {
        if self.listed.insert(caveat.clone()) {
            self.found.push(caveat);
        }
    }

    fn is_in_scope(&self, field: &UnsimulatedField) -> bool {
        let (call, destination) = (self.context.call, self.context.destination);
        let is_http = matches!(self.sends, ClientBytes::Http { .. });
        match field.scope {
            // The simulation follows the load balancer of a gateway, but not its filter on clients.
            FieldScope::Address if self.context.is_through_load_balancer => {
                field.path == "spec.loadBalancerSourceRanges"
            }
            FieldScope::Address => self.decisions.cluster.is_none() && field.address() == Some(call.to.ip),
            // The module `plugin` describes it.
            FieldScope::PluginBalancer | FieldScope::Border => false,
            FieldScope::OtherRevision => {
                field.subject.as_ref().is_none_or(|name| !self.context.index.has_revision(self.pod, name))
            }
            FieldScope::All | FieldScope::Unenrolled => true,
            FieldScope::Client => !self.is_server,
            FieldScope::Server => self.is_server,
            FieldScope::Http => is_http,
            FieldScope::Tls => self.adds_tls && !self.is_server,
            FieldScope::Token => is_http && call.request.as_ref().is_none_or(|head| !head.tokens.is_empty()),
            FieldScope::Ambient => self.decisions.capture == SourceCapture::Ztunnel,
            FieldScope::Outside => {
                let is_inside = matches!(destination, AddressOwner::Pod(_) | AddressOwner::Node(_));
                !self.is_server && !is_inside && destination.kubernetes_service().is_none()
            }
            FieldScope::Gateway => self.decisions.capture == SourceCapture::Gateway,
            FieldScope::ClientAddress => self.context.source.filter(|pod| pod.is_gateway()).is_some_and(|pod| {
                let rules = find_gateway_policies(&self.scope_of(pod)).0.into_iter().flat_map(|policy| &policy.rules);
                let mut conditions = rules.flat_map(|rule| rule.from.iter().flatten().chain(&rule.when));
                self.context.has_replaced_scheme
                    || conditions.any(|condition| condition.attribute == Attribute::RemoteIp)
            }),
            FieldScope::NodePort => matches!(destination, AddressOwner::Node(_)),
        }
    }

    fn scope_of(&self, pod: &'a Pod) -> ProxyScope<'a> {
        ProxyScope::new(self.context.index, pod, self.context.as_of)
    }

    fn add_client(&mut self) {
        let (context, decisions) = (self.context, self.decisions);
        if let Some(source) = context.source {
            self.add_pod(source);
            match decisions.capture {
                SourceCapture::Sidecar | SourceCapture::Gateway => self.add_source_proxy(source),
                SourceCapture::Ztunnel => self.add_receiving_proxy(source),
                SourceCapture::None(_) => {}
            }
        }
        if let Some(cluster) = &decisions.cluster {
            self.add_service(cluster.service, |_| true);
            if decisions.capture == SourceCapture::Gateway {
                let namespace = ObjectKey { namespace: "".into(), name: cluster.service.key.namespace.clone() };
                self.add_fields(Kind::Namespace, &namespace, |field| field.scope == FieldScope::Gateway);
            }
            self.add_destination_rules(cluster);
            if let Some(policy) = cluster.backend_tls {
                self.add(Kind::BackendTLSPolicy, &policy.key, |_| true);
            }
            self.add_ignored_routes(cluster.service);
        }
        self.add_lost_routes(Self::find_sidecar_routes);
        // Without a cluster, kube-proxy or ztunnel chooses the endpoint.
        match (context.forwarded_port(), context.destination) {
            _ if decisions.cluster.is_some() => {}
            (Some((service, _)), _) | (None, AddressOwner::Service(service)) => self.add_service(service, |_| true),
            _ => {}
        }
        if let Some(service) = context.index.find_exposed_service(context.to) {
            self.add_fields(Kind::Service, service, |field| field.scope == FieldScope::Address);
        }
        if let Some(routes) = decisions.routes {
            self.add_routes(routes);
        }
    }

    fn add_server(&mut self, endpoint: &HopEndpoint<'a>, is_captured: bool) {
        let index = self.context.index;
        let Some(pod) = endpoint.pod else {
            for key in index.workload_entries_at(endpoint.address.ip) {
                self.add(Kind::WorkloadEntry, key, |_| true);
            }
            return;
        };
        self.add_pod(pod);
        if !is_captured {
            return;
        }
        self.add_receiving_proxy(pod);
        let ProxyScope { mesh, sidecar, .. } = self.scope_of(pod);
        let namespace = &pod.key.namespace;
        if let Some(sidecar) = sidecar {
            let is_called =
                |at: usize| sidecar.ingress.get(at).is_none_or(|own| own.port.number == endpoint.address.port);
            self.add_values(Kind::Sidecar, &sidecar.key, |path| path.starts_with("spec.ingress"));
            self.add_fields(Kind::Sidecar, &sidecar.key, |UnsimulatedField { path, .. }| {
                !path.starts_with("spec.egress")
                    && !path.starts_with("spec.outboundTrafficPolicy")
                    && find_item(path, "spec.ingress").is_none_or(|(at, _)| is_called(at))
            });
        }
        if index.has_left_out_kind(Kind::PeerAuthentication) {
            let policies =
                [&mesh.root_namespace, namespace].into_iter().flat_map(|own| index.peer_authentications(own));
            for policy in policies.filter(|own| own.selector.as_ref().is_none_or(|labels| labels.selects(&pod.labels)))
            {
                self.add_fields(Kind::PeerAuthentication, &policy.key, |_| true);
            }
        }
        if index.has_left_out_kind(Kind::AuthorizationPolicy) {
            for policy in authorization::find_policies(index, mesh, namespace, &pod.labels) {
                self.add(Kind::AuthorizationPolicy, &policy.key, |_| true);
            }
        }
        if index.has_left_out_kind(Kind::RequestAuthentication) && matches!(self.sends, ClientBytes::Http { .. }) {
            for policy in request_authentication::find_policies(index, mesh, namespace, &pod.labels) {
                self.add(Kind::RequestAuthentication, &policy.key, |_| true);
            }
        }
    }

    fn add_pod(&mut self, pod: &'a Pod) {
        self.pod = Some(pod);
        let namespace = ObjectKey { namespace: "".into(), name: pod.key.namespace.clone() };
        let uses_namespace =
            matches!(*pod.enrolment, Enrolment::Ambient(_)) || !self.scope_of(pod).mesh.discovery_selectors.is_empty();
        self.add_values(Kind::Pod, &pod.key, |_| true);
        self.add_values(Kind::Namespace, &namespace, |_| uses_namespace);
        for (kind, says) in self.context.index.left_out_of(Kind::Pod, &pod.key).iter().flat_map(|own| &own.injection) {
            self.push(Caveat::Injection(*kind, says.clone()));
        }
        let (index, is_enrolled) = (self.context.index, *pod.enrolment != Enrolment::None);
        self.add_fields(Kind::Pod, &pod.key, |field| is_enrolled || field.scope == FieldScope::Unenrolled);
        if is_enrolled {
            self.add_fields(Kind::Namespace, &namespace, |_| true);
        }
        if index.has_left_out_kind(Kind::NetworkPolicy) {
            let direction = if self.is_server { PolicyDirection::Ingress } else { PolicyDirection::Egress };
            for policy in index.selecting_policies(pod, direction) {
                self.add_fields(policy.terms.kind, &policy.key, |_| true);
            }
        }
        if index.has_left_out_kind(Kind::ProxyConfig)
            && matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Gateway)
        {
            let of_mesh = index
                .proxy_configs(&self.scope_of(pod).mesh.root_namespace)
                .iter()
                .filter(|own| own.selector.is_none());
            let configs = index.proxy_configs(&pod.key.namespace).iter().chain(of_mesh);
            for config in configs.filter(|own| own.selector.as_ref().is_none_or(|labels| labels.selects(&pod.labels))) {
                self.add(Kind::ProxyConfig, &config.key, |_| true);
            }
        }
    }

    fn add_source_proxy(&mut self, pod: &'a Pod) {
        let (scope, decisions, sends) = (self.scope_of(pod), self.decisions, self.sends);
        let is_mesh_policy = scope.outbound_policy().sidecar.is_none();
        self.add_mesh_config(pod, |path| match path {
            _ if path.starts_with("outboundTrafficPolicy") => decisions.by_outbound_policy && is_mesh_policy,
            _ if path.starts_with("trustDomain") || path == "enableAutoMtls" => decisions.cluster.is_some(),
            _ => concerns_both_proxies(path, sends),
        });
        if let Some(sidecar) = scope.sidecar {
            let port = self.context.to.port;
            let is_used = |at: usize| {
                sidecar.egress.get(at).and_then(|own| own.port.as_ref()).is_none_or(|own| own.number == port)
            };
            self.add(Kind::Sidecar, &sidecar.key, |path| match path {
                _ if path.starts_with("spec.outboundTrafficPolicy") => decisions.by_outbound_policy,
                _ => {
                    !path.starts_with("spec.ingress")
                        && find_item(path, "spec.egress").is_none_or(|(at, _)| is_used(at))
                }
            });
        }
    }

    /// Adds the mesh configuration of a proxy that is not a client's sidecar.
    fn add_receiving_proxy(&mut self, pod: &'a Pod) {
        let (source_fields, sends) = (["outboundTrafficPolicy", "trustDomain", "enableAutoMtls"], self.sends);
        // ztunnel reads no ProxyConfig.
        let is_ztunnel = matches!(*pod.enrolment, Enrolment::Ambient(_));
        self.add_mesh_config(pod, |path| {
            !(source_fields.iter().any(|prefix| path.starts_with(prefix))
                || is_ztunnel && path.starts_with("defaultConfig"))
                && concerns_both_proxies(path, sends)
        });
    }

    fn add_mesh_config(&mut self, pod: &Pod, is_relevant: impl Fn(&str) -> bool) {
        for key in &self.context.index.revision_of(pod).config_maps {
            self.add_values(Kind::MeshConfig, key, &is_relevant);
            // Only a CUSTOM policy hands a call to a provider, and such a policy is a caveat of its own.
            self.add_fields(Kind::MeshConfig, key, |field| {
                !field.path.starts_with("extensionProviders") && is_relevant(&field.path)
            });
        }
    }

    fn add_service(&mut self, service: &RegistryService, is_relevant: impl Fn(&UnsimulatedField) -> bool) {
        let kind = match service.registry {
            ServiceRegistry::ServiceEntry => Kind::ServiceEntry,
            ServiceRegistry::Kubernetes => Kind::Service,
        };
        self.add_values(kind, &service.key, |_| true);
        self.add_fields(kind, &service.key, is_relevant);
        if kind == Kind::Service {
            for slice in self.context.index.endpoint_slices(&service.key) {
                self.add_values(Kind::EndpointSlice, &slice.key, |_| true);
            }
        }
    }

    /// Adds the DestinationRules of a cluster, without the policies for other subsets and ports.
    fn add_destination_rules(&mut self, cluster: &ChosenCluster<'a>) {
        let source = self.context.source.filter(|_| self.context.index.has_left_out_kind(Kind::DestinationRule));
        let merged = source.and_then(|pod| MergedDestinationRule::find(&self.scope_of(pod), cluster.service));
        let is_for_port = |policy: Option<&TrafficPolicy>, path: &str| {
            let Some((at, _)) = find_item(path, ".trafficPolicy.portLevelSettings") else { return true };
            policy.and_then(|policy| policy.port_level.get(at)).is_none_or(|(port, _)| *port == cluster.port.number)
        };
        for rule in merged.iter().flat_map(MergedDestinationRule::rules) {
            self.add(Kind::DestinationRule, &rule.key, |path| match find_item(path, "spec.subsets") {
                Some((at, rest)) => rule.subsets.get(at).is_none_or(|subset| {
                    Some(&subset.name) == cluster.subset.as_ref() && is_for_port(subset.traffic_policy.as_ref(), rest)
                }),
                None => is_for_port(rule.traffic_policy.as_ref(), path.trim_start_matches("spec")),
            });
        }
    }

    /// Adds the objects that the routes come from. Of a VirtualService, only the chosen route counts, and the conditions
    /// of the routes before it.
    fn add_routes(&mut self, routes: &HostRoutes) {
        let SourceDecisions { route, took_http_chain, .. } = *self.decisions;
        let delegates = self.context.index.delegates_of(&routes.key);
        let has_own_order = !routes.is_gateway_api() && delegates.is_empty();
        let chosen = route.and_then(|route| routes.http.iter().position(|own| std::ptr::eq(own, route)));
        let is_relevant = |path: &str| match find_item(path, "spec.http") {
            Some((at, rest)) => {
                let is_condition = rest.starts_with(".match") && chosen.is_none_or(|chosen| at < chosen);
                took_http_chain && (!has_own_order || Some(at) == chosen || is_condition)
            }
            None => !(took_http_chain && is_stream_route(path)),
        };
        for (kind, key) in routes.objects().chain(delegates.iter().map(|key| (Kind::VirtualService, key))) {
            self.add_values(kind, key, |_| true);
            self.add_fields(kind, key, |field| is_relevant(&field.path));
        }
    }

    /// Adds the whole routes that the VirtualServices of the called host may have lost, as by a misspelt list or a
    /// missing dash. Without its routes, such an object is not on the path.
    fn add_lost_routes(&mut self, find_candidates: impl FnOnce(&Self) -> Option<Vec<&'a HostRoutes>>) {
        if !self.context.index.has_left_out_kind(Kind::VirtualService) {
            return;
        }
        let is_http = self.decisions.took_http_chain;
        let may_be_route = |path: &str| {
            let list = path.strip_prefix("spec.").filter(|rest| !rest.contains('.'));
            list.and_then(|list| list.split('[').next()).is_some_and(|list| match list {
                "http" => is_http,
                "tcp" | "tls" => !is_http,
                _ => true,
            })
        };
        // Without its destinations or its conditions, a route for TCP or TLS is off the path too.
        let is_in_stream_route = |path: &str| !is_http && is_stream_route(path);
        let index = self.context.index;
        for routes in find_candidates(self).into_iter().flatten().filter(|routes| !routes.is_gateway_api()) {
            for key in std::iter::once(&routes.key).chain(index.delegates_of(&routes.key)) {
                self.add_values(Kind::VirtualService, key, |path| may_be_route(path) || is_in_stream_route(path));
                self.add_fields(Kind::VirtualService, key, |UnsimulatedField { path, is_known, .. }| {
                    may_be_route(path) || !is_known && is_in_stream_route(path)
                });
            }
        }
    }

    /// Returns the routes that the client's sidecar imports for the called Service, or for the request's Host.
    fn find_sidecar_routes(&self) -> Option<Vec<&'a HostRoutes>> {
        let (context, decisions) = (self.context, self.decisions);
        let scope = self.scope_of(context.source.filter(|_| decisions.capture == SourceCapture::Sidecar)?);
        let egress = scope.egress_listener_for(context.to.port)?;
        // After a route, the cluster is that of the route's destination.
        let unrouted = decisions.cluster.as_ref().filter(|_| decisions.routes.is_none()).map(|cluster| cluster.service);
        let service = unrouted.or(context.destination.kubernetes_service());
        let host = match (service, self.sends) {
            (Some(service), _) => service.hostname.as_str(),
            (None, ClientBytes::Http { host: MaybeKnown::Known(Some(host)), .. }) => host.split(':').next()?,
            _ => return None,
        };
        Some(find_matching_routes(&scope, egress, host))
    }

    /// Adds a note for each route of the Gateway API that is ignored because its rules are not valid. Only the routes
    /// for `service` count, and only if they are in the namespace of the Service or of the client.
    fn add_ignored_routes(&mut self, service: &RegistryService) {
        let client_namespace = self.context.source.map(|pod| &pod.key.namespace);
        for (kind, key) in self.context.index.gateway_routes_of(service) {
            if key.namespace == service.key.namespace || client_namespace == Some(&key.namespace) {
                let Some(unread) = self.context.index.unread_of(*kind, key) else { continue };
                for value in unread.values.iter().filter(|value| value.field == "spec.rules") {
                    self.push(Caveat::Note(GapKind::UnreadValue, format!("{}: {value}", unread.object)));
                    // The route may seem invalid only because a part of it was not read.
                    self.add(*kind, key, |path| path != "spec.rules");
                }
            }
        }
    }

    /// Adds the unreadable values of the PeerAuthentication that sets the mTLS mode. `port` is the destination pod's
    /// port, not the Service port.
    fn add_peer_authentication(&mut self, source: MtlsModeSource<'_>, port: Option<u16>) {
        const PORTS: &str = "spec.portLevelMtls";
        match source {
            MtlsModeSource::Port(key) => self.add(Kind::PeerAuthentication, key, |path| {
                find_item(path, PORTS).is_some_and(|(number, _)| port.is_some_and(|port| usize::from(port) == number))
            }),
            MtlsModeSource::Workload(key) | MtlsModeSource::Namespace(key) | MtlsModeSource::Mesh(key) => {
                self.add(Kind::PeerAuthentication, key, |path| !path.starts_with(PORTS));
            }
            MtlsModeSource::Default => {}
        }
    }
}

/// Returns whether a path is within a VirtualService's route for TCP or TLS.
fn is_stream_route(path: &str) -> bool {
    path.starts_with("spec.tcp[") || path.starts_with("spec.tls[")
}

/// Splits `spec.http[2].fault` into 2 and `.fault`, if `list` is `spec.http`.
fn find_item<'p>(path: &'p str, list: &str) -> Option<(usize, &'p str)> {
    let (index, rest) = path.strip_prefix(list)?.strip_prefix('[')?.split_once(']')?;
    Some((index.parse().ok()?, rest))
}

/// Returns whether this connection depends on a field of the mesh configuration that both proxies use.
/// `protocolDetectionTimeout` matters only if the client sends nothing. All other fields always matter.
fn concerns_both_proxies(path: &str, sends: &ClientBytes) -> bool {
    path != "protocolDetectionTimeout" || *sends == ClientBytes::Nothing
}
