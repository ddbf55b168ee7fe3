//! Finds the differences between releases of Istio that touch a path. `mesh::release` has their table.
//!
//! A gateway or a waypoint is the source of its own part of a call, so each proxy that routes is judged here.

use crate::mesh::facts::{
    Attribute, AuthorizationPolicy, DEFAULT_REVISION, ExportTo, Gateway, Kind, ObjectKey, PolicyTarget,
};
use crate::mesh::gateway::server::{AnyServer, find_servers, find_service_targets};
use crate::mesh::gateway_api::HostRoutes;
use crate::mesh::index::AddressOwner;
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceResolution};
use crate::mesh::release::ReleaseDifference;
use crate::mesh::waypoint::{WaypointScope, find_gateway_waypoint, find_service_waypoint};
use crate::mesh::xds::routes::normalize_host;
use crate::net::Name;
use crate::walk::context::{CallContext, SourceCapture, SourceDecisions};
use crate::walk::first_bytes::sni_of;
use crate::walk::outcome::{Caveat, ClientBytes};

const REVISION_LABEL: &str = "istio.io/rev";

/// The object through which a difference touches a call.
type TouchedObject<'p> = Option<(Kind, &'p ObjectKey)>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum RoutingProxy {
    Sidecar,
    Ztunnel,
    Waypoint,
    Gateway,
}

/// The decisions of one proxy about a call.
struct ReleaseCall<'p> {
    context: &'p CallContext<'p>,
    scope: ProxyScope<'p>,
    proxy: RoutingProxy,
    sends: &'p ClientBytes,
    decisions: &'p SourceDecisions<'p>,
}

/// Returns a caveat for each difference that touches the decisions of the source's proxy.
pub(super) fn find_route_caveats(
    context: &CallContext<'_>,
    sends: &ClientBytes,
    decisions: &SourceDecisions<'_>,
) -> Vec<Caveat> {
    let Some(pod) = context.source else { return Vec::new() };
    let proxy = match decisions.capture {
        SourceCapture::None(_) => return Vec::new(),
        _ if pod.is_waypoint() => RoutingProxy::Waypoint,
        SourceCapture::Sidecar => RoutingProxy::Sidecar,
        SourceCapture::Ztunnel => RoutingProxy::Ztunnel,
        SourceCapture::Gateway => RoutingProxy::Gateway,
    };
    let scope = ProxyScope::new(context.index, pod, context.as_of);
    let (istiod, release) = (scope.control_plane(), scope.release());
    let call = ReleaseCall { context, scope, proxy, sends, decisions };
    let present = ReleaseDifference::ALL.iter().copied().filter(|difference| difference.may_apply(istiod, release));
    let is_hidden = release.is_hidden(istiod);
    let to_caveat = |difference| {
        call.find_touched(difference).map(|(kind, key)| Caveat::Release {
            difference,
            kind,
            key: key.clone(),
            is_hidden,
        })
    };
    present.filter_map(to_caveat).collect()
}

/// Returns a caveat for each of a proxy's policies with a condition that its istiod lacks.
pub(in crate::walk) fn find_policy_caveats(scope: &ProxyScope<'_>, policies: &[&AuthorizationPolicy]) -> Vec<Caveat> {
    let (istiod, release) = (scope.control_plane(), scope.release());
    let is_hidden = release.is_hidden(istiod);
    let find = |policy: &&AuthorizationPolicy| {
        let conditions = policy.rules.iter().flat_map(|rule| rule.from.iter().flatten().chain(&rule.when));
        let mut needed = conditions.filter_map(|condition| match condition.attribute {
            Attribute::SourceServiceAccount => Some(ReleaseDifference::NoServiceAccounts),
            Attribute::SourceTrustDomain => Some(ReleaseDifference::NoTrustDomains),
            _ => None,
        });
        let difference = needed.find(|difference| difference.may_apply(istiod, release))?;
        Some(Caveat::Release { difference, kind: Kind::AuthorizationPolicy, key: policy.key.clone(), is_hidden })
    };
    policies.iter().filter_map(find).collect()
}

fn to_object(service: &RegistryService) -> (Kind, &ObjectKey) {
    (if service.entry.is_some() { Kind::ServiceEntry } else { Kind::Service }, &service.key)
}

impl<'p> ReleaseCall<'p> {
    fn find_touched(&self, difference: ReleaseDifference) -> TouchedObject<'p> {
        use ReleaseDifference as D;
        use RoutingProxy::{Gateway, Sidecar, Waypoint, Ztunnel};
        let SourceDecisions { routes, route, cluster, took_http_chain: is_http, .. } = self.decisions;
        let (index, cluster) = (self.scope.index, cluster.as_ref());
        let route_of_kind = |wanted: Kind| (*routes)?.objects().find(|(kind, _)| *kind == wanted);
        match (difference, self.proxy) {
            (D::NoAmbientDns, Ztunnel) => self.called_service().filter(|called| called.entry.is_some()).map(to_object),
            (D::NoAllocatedAddress, Ztunnel) => self.find_entry_without_address(),
            (D::NoAllocatedAddress, Sidecar) if self.scope.uses_allocated => self.find_entry_without_address(),
            (D::NoClassTarget, Waypoint) => self.find_class_policy(),
            (D::NoIngressLabelOnNamespace, Gateway) => {
                let service = self.backend()?;
                let has_label = service.waypoint.as_ref().is_some_and(|labels| labels.for_gateways.is_some());
                (!has_label && find_gateway_waypoint(index, service).is_some()).then(|| to_object(service))
            }
            (D::WaypointDowngradesHttp2, Waypoint) if matches!(self.sends, ClientBytes::Http { http2: true, .. }) => {
                let detected =
                    cluster.filter(|to| to.port.protocol.outbound_listener() == Some(ListenerProtocol::Auto));
                Some(to_object(detected?.service))
            }
            (D::NoWaypointTcpRoutes, Waypoint) if !is_http => routes.map(HostRoutes::object),
            (D::NoFinalDot, Sidecar) if *is_http && cluster.is_none() => {
                Some(to_object(index.services_named(self.called_name()?.strip_suffix('.')?).first()?))
            }
            (D::NoCapitalsInHosts, Sidecar) if *is_http => {
                let has_capitals = |host: &Name| host.bytes().any(|byte| byte.is_ascii_uppercase());
                routes.filter(|routes| routes.hosts.iter().any(has_capitals)).map(HostRoutes::object)
            }
            (D::UnlabelledGateway, Gateway | Waypoint) => self.find_unlabelled_gateway(),
            (D::NoAmbientPassthrough, Ztunnel) => {
                let entry =
                    self.called_service().filter(|called| called.resolution == ServiceResolution::Passthrough)?;
                find_service_waypoint(index, entry).is_none().then(|| to_object(entry))
            }
            (D::OneWaypointRouteObject, Waypoint) if *is_http => {
                let used = (*routes)?.object();
                let all = WaypointScope::new(&self.gateway_key()?, self.scope).find_routes(self.called_service()?);
                (all.iter().find(|routes| !routes.http.is_empty())?.object() != used).then_some(used)
            }
            (D::LastGrantedName, Gateway) => self.find_backend_grant().or_else(|| self.find_certificate_grant()),
            (D::HttpBesideGrpc, Gateway) => self.find_route_of_other_kind(),
            (D::HttpBesideGrpc, _) => {
                route_of_kind(Kind::GRPCRoute).filter(|_| route_of_kind(Kind::HTTPRoute).is_some())
            }
            (D::NoCorsFilter, _) if (*route)?.effects.as_ref()?.cors.is_some() => route_of_kind(Kind::HTTPRoute),
            (D::NoBackendTls, _) => Some((Kind::BackendTLSPolicy, &cluster?.backend_tls?.key)),
            (D::NoListenerSets, Gateway) if index.count_objects(Kind::ListenerSet) > 0 => self
                .find_called_servers()
                .into_iter()
                .map(AnyServer::gateway)
                .find(|(kind, _)| *kind == Kind::ListenerSet),
            (D::NoTlsRoutes, _) if !is_http => route_of_kind(Kind::TLSRoute),
            (D::NoTcpRoutes, _) if !is_http => route_of_kind(Kind::TCPRoute),
            (D::NarrowDefaultExport, Sidecar | Gateway | Waypoint) if cluster.is_none() => {
                let mesh = self.scope.mesh;
                let defaults = [&mesh.default_service_export_to, &mesh.default_virtual_service_export_to];
                let names_proxy = |export: &ExportTo| matches!(export, ExportTo::Namespaces(names) if names.contains(&self.scope.proxy.key.namespace));
                defaults.into_iter().any(names_proxy).then(|| (Kind::ControlPlane, &self.scope.control_plane().key))
            }
            (D::NotFoundWithoutBackends, _) if (*route)?.response == Some(500) => route_of_kind(Kind::HTTPRoute),
            (D::ZtunnelRanges, Ztunnel) if self.context.is_predicted() => self.find_entry_with_range(),
            (D::MergesForeignGateways, Gateway) => self.find_foreign_gateway(),
            _ => None,
        }
    }

    /// Returns the Service or ServiceEntry that has the called address.
    fn called_service(&self) -> Option<&'p RegistryService> {
        match self.context.destination {
            AddressOwner::Service(service) => Some(service),
            _ => self.scope.index.services_with_ip(self.context.to.ip).first().map(AsRef::as_ref),
        }
    }

    /// Returns the backend of a gateway's route. On the way to a waypoint, it is the called Service.
    fn backend(&self) -> Option<&'p RegistryService> {
        self.decisions.cluster.as_ref().map(|cluster| &**cluster.service).or_else(|| self.called_service())
    }

    /// Returns the Host without its port, or the server name.
    fn called_name(&self) -> Option<Name> {
        self.sends.host().map(|host| Name::from(&*normalize_host(host))).or_else(|| sni_of(self.sends))
    }

    fn gateway_key(&self) -> Option<ObjectKey> {
        let pod = self.scope.proxy;
        Some(ObjectKey { namespace: pod.key.namespace.clone(), name: pod.gateway_name()?.clone() })
    }

    fn gateway(&self) -> Option<&'p Gateway> {
        self.scope.index.gateway(&self.gateway_key()?)
    }

    /// Returns whether a ServiceEntry leads its calls elsewhere than to the called address.
    fn diverts(&self, service: &RegistryService) -> bool {
        service.entry.as_ref().is_some_and(|entry| {
            !entry.endpoints.is_empty()
                || !service.selector.is_empty()
                || self.proxy == RoutingProxy::Ztunnel && find_service_waypoint(self.scope.index, service).is_some()
        })
    }

    fn find_entry_without_address(&self) -> TouchedObject<'p> {
        let mut named = self.scope.index.services_named(&self.called_name()?).iter().map(AsRef::as_ref);
        let lacks_address =
            |entry: &RegistryService| entry.addresses.is_empty() && entry.allocated_addresses().is_empty();
        named.find(|entry| lacks_address(entry) && self.diverts(entry)).map(to_object)
    }

    fn find_entry_with_range(&self) -> TouchedObject<'p> {
        let to = self.context.to;
        let is_outside = self.called_service().is_none() && self.context.destination_pod().is_none();
        let on_port = self.scope.index.services_on_port(to.port).filter(|_| is_outside)?;
        let services = on_port.by_namespace.values().flatten().map(AsRef::as_ref);
        let has_range = |entry: &RegistryService| entry.addresses.iter().any(|range| range.contains(&to.ip));
        services.filter(|entry| has_range(entry) && self.diverts(entry)).map(to_object).min()
    }

    fn find_class_policy(&self) -> TouchedObject<'p> {
        let (index, root) = (self.scope.index, &self.scope.mesh.root_namespace);
        let has_class = |targets: &[PolicyTarget]| targets.iter().any(|to| matches!(to, PolicyTarget::GatewayClass(_)));
        let policy = index.authorization_policies(root).iter().find(|policy| has_class(&policy.targets));
        let tokens = index.request_authentications(root).iter().find(|policy| has_class(&policy.targets));
        let policy = policy.map(|policy| (Kind::AuthorizationPolicy, &policy.key));
        policy.or(tokens.map(|policy| (Kind::RequestAuthentication, &policy.key)))
    }

    /// Returns the proxy's Gateway if istiod takes it for one of another revision (`tagWatcher.IsMine`).
    fn find_unlabelled_gateway(&self) -> TouchedObject<'p> {
        let (index, key) = (self.scope.index, &self.gateway()?.key);
        let has_default = self.scope.control_plane().revision == DEFAULT_REVISION
            || index.revision_tags().any(|(tag, _)| tag == DEFAULT_REVISION);
        let mut fields = index.left_out_of(Kind::Gateway, key).into_iter().flat_map(|object| &object.unsimulated);
        let is_labelled = fields.any(|field| field.path.contains(REVISION_LABEL))
            || index.namespace(&key.namespace).is_some_and(|namespace| namespace.labels.get(REVISION_LABEL).is_some());
        (!has_default && !is_labelled).then_some((Kind::Gateway, key))
    }

    /// Returns an Istio Gateway of another namespace that adds a server to the called port.
    fn find_foreign_gateway(&self) -> TouchedObject<'p> {
        let home = &self.gateway().filter(|gateway| gateway.is_managed)?.key.namespace;
        let name = self.called_name();
        let selecting = self.scope.index.istio_gateways().filter(|gateway| {
            gateway.key.namespace != *home
                && !self.scope.control_plane().scopes_gateways
                && gateway.selector.selects(&self.scope.proxy.labels)
        });
        let servers = selecting.flat_map(AnyServer::of_istio).filter(|server| server.port() == self.context.to.port);
        servers.filter(|server| name.as_ref().is_none_or(|name| server.has_host(name))).map(AnyServer::gateway).min()
    }

    fn find_backend_grant(&self) -> TouchedObject<'p> {
        let backend = to_object(self.backend()?);
        self.find_shadowed_grant(self.decisions.routes?.object(), backend)
    }

    /// Returns the servers of the gateway that have the called port and name.
    fn find_called_servers(&self) -> Vec<AnyServer<'p>> {
        let (index, name) = (self.scope.index, self.called_name());
        let targets = find_service_targets(index, self.scope.proxy);
        let is_called = |server: &AnyServer<'_>| {
            name.as_ref().is_none_or(|name| server.has_host(name))
                && server.target_ports(index, &targets).contains(&self.context.to.port)
        };
        find_servers(&self.scope, &targets).into_iter().filter(is_called).collect()
    }

    fn find_certificate_grant(&self) -> TouchedObject<'p> {
        if self.scope.index.count_objects(Kind::ReferenceGrant) == 0 {
            return None;
        }
        self.find_called_servers().into_iter().find_map(|server| {
            let mut secrets = server.as_listener()?.tls.as_ref()?.certificates.iter();
            secrets.find_map(|secret| self.find_shadowed_grant(server.gateway(), (Kind::Secret, secret)))
        })
    }

    /// Returns a ReferenceGrant that allows a reference, unless a grant does so with its last entry of the kind.
    fn find_shadowed_grant(
        &self,
        (from_kind, from): (Kind, &ObjectKey),
        (to_kind, to): (Kind, &ObjectKey),
    ) -> TouchedObject<'p> {
        let (mut shadowed, referrer) = (None, (from_kind, from.namespace.clone()));
        let grants = self.scope.index.reference_grants(&to.namespace).iter();
        for grant in grants.filter(|grant| from.namespace != to.namespace && grant.from.contains(&referrer)) {
            let mut entries = grant.to.iter().rev().filter(|(kind, _)| *kind == to_kind);
            match entries.position(|(_, name)| name.as_ref().is_none_or(|name| *name == to.name)) {
                Some(0) => return None,
                Some(_) => shadowed = Some((Kind::ReferenceGrant, &grant.key)),
                None => {}
            }
        }
        shadowed
    }

    /// Returns a GRPCRoute that shares the Host and a listener with the call's HTTPRoute, or the reverse.
    fn find_route_of_other_kind(&self) -> TouchedObject<'p> {
        let (index, used) = (self.scope.index, self.decisions.routes?);
        let (kind, key) = used.object();
        let other_kind = match kind {
            Kind::HTTPRoute if index.count_objects(Kind::GRPCRoute) > 0 => Kind::GRPCRoute,
            Kind::GRPCRoute => Kind::HTTPRoute,
            _ => return None,
        };
        let (parents, host) = (&index.route_of_gateway_api(kind, key)?.gateways, self.called_name()?);
        let shares_listener = |(kind, key): &(Kind, &ObjectKey)| {
            index.route_of_gateway_api(*kind, key).iter().flat_map(|route| &route.gateways).any(|other| {
                let mut same = parents.iter().filter(|parent| parent.key == other.key);
                same.any(|parent| parent.section.as_ref().zip(other.section.as_ref()).is_none_or(|(a, b)| a == b))
            })
        };
        let objects = index.routes_for_gateway_host(&host).flat_map(|(_, routes)| routes).map(|routes| routes.object());
        objects.filter(|(kind, _)| *kind == other_kind).find(shares_listener)
    }
}
