//! Waypoints: the proxies in front of pods and Services in ambient mode. This module finds the waypoint of an address
//! (`serviceregistry/ambient/waypoints.go`), and the routes and policies that the waypoint applies
//! (`networking/core/listener_waypoint.go`).
//!
//! A waypoint's `Gateway` decides which addresses it serves. If the facts lack the Gateway, as old tapes do, the labels
//! of the waypoint's pods stand in for it.

mod bypass;

pub use bypass::Bypass;
pub(crate) use bypass::BypassReason;

use super::facts::{
    AuthorizationPolicy, Kind, L4Match, L4Route, Labels, MeshConfig, ObjectKey, Pod, PolicyTarget,
    RequestAuthentication, RouteDestination,
};
use super::gateway::attachment::admits_namespace;
use super::gateway::orphans::is_waypoint;
use super::gateway_api::HostRoutes;
use super::index::Index;
use super::protocol::{ListenerProtocol, Protocol};
use super::proxy_scope::{EgressScope, ProxyScope, is_discovered};
use super::registry::{RegistryPort, RegistryService, ServiceRegistry};
use super::xds::routes::{self, HttpRequest, PossibleRoute, RouteAction};
use crate::assumed::is_assumed;
use crate::net::{HBONE_PORT, Name};
use smallvec::SmallVec;
use std::sync::Arc;

/// The kind of address that a client connects to. A waypoint can serve one of the two kinds, both or neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TrafficType {
    Workload,
    Service,
}

/// The waypoint that the label `istio.io/use-waypoint` requests for an address.
#[derive(Clone, Debug)]
pub(crate) struct Waypoint<'a> {
    /// The namespace and name of the waypoint's `Gateway`.
    pub(crate) key: ObjectKey,
    pub(crate) state: WaypointState<'a>,
}

/// Whether a waypoint can take calls.
#[derive(Clone, Debug)]
pub(crate) enum WaypointState<'a> {
    /// The ready pods, at least one. ztunnel chooses one of them.
    Ready(SmallVec<&'a Arc<Pod>, 2>),
    /// The waypoint's Service has a ready endpoint, but that endpoint's pod is not among the facts. This is normal for
    /// a waypoint on another node if the daemon runs with `--pods node`.
    PodUnknown,
    /// The waypoint's Gateway has an address, but no pod is ready. ztunnel closes the connection.
    NotReady,
    /// No pod is ready, and the Gateway is not among the facts. So it is unknown whether istiod ignores the waypoint.
    Doubtful,
    /// istiod ignores the label that requests the waypoint (`fetchWaypointForTarget`).
    Ignored(BypassReason),
}

/// The configuration of one waypoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaypointScope<'w, 'a> {
    pub(crate) key: &'w ObjectKey,
    /// The objects that the waypoint can see.
    pub(crate) proxy: ProxyScope<'a>,
}

const USE_WAYPOINT: &str = "istio.io/use-waypoint";
const USE_WAYPOINT_NAMESPACE: &str = "istio.io/use-waypoint-namespace";
const WAYPOINT_FOR: &str = "istio.io/waypoint-for";
const INGRESS_USE_WAYPOINT: &str = "istio.io/ingress-use-waypoint";
pub const GATEWAY_NAME: &str = "gateway.networking.k8s.io/gateway-name";
/// The GatewayClass of Istio's waypoints.
pub(crate) const WAYPOINT_CLASS: &str = "istio-waypoint";

/// Returns the waypoint for connections to the pod's own address (`fetchWaypointForWorkload`). The pod of a gateway or
/// waypoint never has one.
pub(crate) fn find_pod_waypoint<'a>(index: &'a Index, pod: &Pod) -> Option<Waypoint<'a>> {
    Some(find_waypoint(index, &requested_by_pod(index, pod)?, &pod.key.namespace, TrafficType::Workload))
}

/// Returns the waypoint for connections to the address of a Service (`fetchWaypointForService`).
pub(crate) fn find_service_waypoint<'a>(index: &'a Index, service: &RegistryService) -> Option<Waypoint<'a>> {
    Some(find_waypoint(index, &requested_by_service(index, service)?, &service.key.namespace, TrafficType::Service))
}

/// Returns the waypoint through which an ingress gateway calls a Service (`ingressUseWaypointFromLabels`).
pub(crate) fn find_gateway_waypoint<'a>(index: &'a Index, service: &RegistryService) -> Option<Waypoint<'a>> {
    let by_namespace = || Some(index.namespace(&service.key.namespace)?.labels.get(INGRESS_USE_WAYPOINT)? == "true");
    let is_wanted = service.waypoint.as_ref().and_then(|labels| labels.for_gateways).or_else(by_namespace)?;
    is_wanted.then(|| find_service_waypoint(index, service))?
}

/// Returns a waypoint of the namespace that can take calls to its Services.
pub(crate) fn find_own_waypoint<'a>(index: &'a Index, namespace: &Name) -> Option<Waypoint<'a>> {
    let gateways = index.gateways().filter(|own| own.key.namespace == *namespace && is_waypoint(index, own));
    let waypoints = gateways.map(|own| find_waypoint(index, &own.key, namespace, TrafficType::Service));
    waypoints.filter(|own| matches!(own.state, WaypointState::Ready(_))).min_by_key(|own| own.key.clone())
}

fn requested_by_pod(index: &Index, pod: &Pod) -> Option<ObjectKey> {
    let namespace = &pod.key.namespace;
    let requested = requested_by_labels(&pod.labels, namespace).or_else(|| requested_by_namespace(index, namespace));
    requested.filter(|key| &*key.name != "none" && pod.labels.get(GATEWAY_NAME).is_none())
}

fn requested_by_service(index: &Index, service: &RegistryService) -> Option<ObjectKey> {
    let namespace = &service.key.namespace;
    let own = service.waypoint.as_ref().and_then(|labels| labels.name.as_ref()).map(|waypoint| {
        match waypoint.split_once('/') {
            Some((namespace, name)) => ObjectKey { namespace: namespace.into(), name: name.into() },
            None => ObjectKey { namespace: namespace.clone(), name: waypoint.clone() },
        }
    });
    let key = own.or_else(|| requested_by_namespace(index, namespace)).filter(|key| &*key.name != "none")?;
    // A waypoint's own Service has the waypoint's name. Calls to this Service do not go through the waypoint, even if
    // the namespace's label `istio.io/use-waypoint` requests it.
    let is_waypoint_itself = key == service.key && service.selector.get(GATEWAY_NAME).is_some();
    // If the mesh setting `serviceEntryVisibility` hides a ServiceEntry from a namespace, the ServiceEntry cannot use a
    // waypoint in that namespace.
    let visibility = index.mesh_config(None).service_entry_visibility.as_ref();
    let is_visible = visibility.is_none_or(|visibility| visibility.shows(index, service, &key.namespace));
    (is_visible && !is_waypoint_itself).then_some(key)
}

fn requested_by_namespace(index: &Index, namespace: &Name) -> Option<ObjectKey> {
    requested_by_labels(&index.namespace(namespace)?.labels, namespace)
}

/// Returns the waypoint that these labels request. `namespace` is the namespace of the object with the labels.
fn requested_by_labels(labels: &Labels, namespace: &Name) -> Option<ObjectKey> {
    let name = labels.get(USE_WAYPOINT)?.clone();
    Some(ObjectKey { namespace: labels.get(USE_WAYPOINT_NAMESPACE).unwrap_or(namespace).clone(), name })
}

/// Returns the waypoint `key`, as an address in `namespace` requests it.
fn find_waypoint<'a>(index: &'a Index, key: &ObjectKey, namespace: &Name, traffic: TrafficType) -> Waypoint<'a> {
    let with_state = |state| Waypoint { key: key.clone(), state };
    let gateway = index.gateway(key);
    if let Some(reason) = gateway.and_then(|_| find_refusal(index, key, None, namespace, traffic)) {
        return with_state(WaypointState::Ignored(reason));
    }
    let pods: SmallVec<_, 2> = index.pods_in(&key.namespace).filter(|pod| is_pod_of(pod, key)).collect();
    let is_ready = |pod: &&Arc<Pod>| pod.ready && !pod.gone && !pod.ips.is_empty();
    let ready: SmallVec<_, 2> = pods.iter().copied().filter(is_ready).collect();
    let example = ready.first().or(pods.first()).map(|pod| &***pod);
    if let Some(reason) = find_refusal(index, key, example, namespace, traffic) {
        return with_state(WaypointState::Ignored(reason));
    }
    // istiod writes the address when the waypoint gets its first pod, and keeps it (`reportGatewayStatus`). The pod of
    // a manifest stands for a waypoint that will get one.
    let is_planned = ready.iter().any(|pod| pod.ips.iter().any(|ip| is_assumed(*ip)));
    if gateway.is_some_and(|gateway| gateway.addresses.is_empty()) && !is_planned {
        return with_state(WaypointState::Ignored(BypassReason::NoAddress));
    }
    if !ready.is_empty() {
        return with_state(WaypointState::Ready(ready));
    }
    let services = index.services_named(&index.domain().service_host(key));
    let service = services.iter().find(|service| service.selector.get(GATEWAY_NAME) == Some(&key.name));
    let slices = service.into_iter().flat_map(|service| index.endpoint_slices(&service.key));
    let mut ready_endpoints = slices.flat_map(|slice| &slice.endpoints).filter(|endpoint| endpoint.ready);
    with_state(match gateway {
        _ if ready_endpoints.any(|endpoint| pods.iter().all(|pod| !pod.ips.contains(&endpoint.address))) => {
            WaypointState::PodUnknown
        }
        Some(gateway) if gateway.is_managed => WaypointState::NotReady,
        Some(_) => WaypointState::PodUnknown,
        None if !pods.is_empty() || service.is_some() => WaypointState::Doubtful,
        None => WaypointState::Ignored(BypassReason::Missing),
    })
}

/// Returns why the waypoint does not serve this kind of address in `namespace` (`makeWaypointSelector`). `pod` is one
/// of its pods.
fn find_refusal(
    index: &Index,
    key: &ObjectKey,
    pod: Option<&Pod>,
    namespace: &Name,
    traffic: TrafficType,
) -> Option<BypassReason> {
    let Some(gateway) = index.gateway(key) else {
        return (!serves(pod?.labels.get(WAYPOINT_FOR), traffic)).then_some(BypassReason::WaypointFor);
    };
    let listener = gateway.listeners.iter().find(|own| own.protocol == "HBONE" && own.port == HBONE_PORT);
    if !listener.map_or(key.namespace == *namespace, |own| admits_namespace(index, own, &key.namespace, namespace)) {
        return Some(BypassReason::AllowedRoutes);
    }
    let of_class = || index.gateway_classes().iter().find(|own| own.key.name == gateway.class)?.waypoint_for.as_ref();
    (!serves(gateway.waypoint_for.as_ref().or_else(of_class), traffic)).then_some(BypassReason::WaypointFor)
}

/// Returns whether the facts show that a waypoint without a Gateway does not exist.
pub(crate) fn knows_gateways(index: &Index) -> bool {
    index.count_objects(Kind::Gateway) > 0
}

/// Returns the policies with rules that are attached to a waypoint for calls to `service`, or else to the address of a
/// pod (`ListAuthorizationPolicies`). Without a waypoint, these are the policies that name the Service.
pub(crate) fn find_attached<'a>(
    index: &'a Index,
    mesh: &MeshConfig,
    waypoint: Option<&ObjectKey>,
    service: Option<&RegistryService>,
) -> (Vec<&'a AuthorizationPolicy>, Vec<&'a RequestAuthentication>) {
    let namespaces = find_policy_namespaces(index, mesh, waypoint, service);
    let is_own = |key, targets| is_target(mesh, waypoint, (key, targets), service);
    let policies = namespaces.iter().flat_map(|namespace| index.authorization_policies(namespace));
    let policies = policies.filter(|policy| !policy.dry_run && is_own(&policy.key, &policy.targets));
    let tokens = namespaces.iter().flat_map(|namespace| index.request_authentications(namespace));
    let tokens = tokens.filter(|policy| !policy.rules.is_empty() && is_own(&policy.key, &policy.targets));
    (policies.map(AsRef::as_ref).collect(), tokens.map(AsRef::as_ref).collect())
}

fn find_policy_namespaces<'n>(
    index: &Index,
    mesh: &'n MeshConfig,
    waypoint: Option<&'n ObjectKey>,
    service: Option<&'n RegistryService>,
) -> SmallVec<&'n Name, 3> {
    let mut namespaces = SmallVec::new();
    let keys = waypoint.into_iter().chain(service.map(|service| &service.key));
    for namespace in [&mesh.root_namespace].into_iter().chain(keys.map(|key| &key.namespace)) {
        if !namespaces.contains(&namespace) && is_discovered(index, mesh, namespace) {
            namespaces.push(namespace);
        }
    }
    namespaces
}

/// Returns whether a policy with these `targetRefs` applies to a call (`ShouldAttachPolicy`). A policy without
/// `targetRefs` never applies to a waypoint.
fn is_target(
    mesh: &MeshConfig,
    waypoint: Option<&ObjectKey>,
    (policy, targets): (&ObjectKey, &[PolicyTarget]),
    service: Option<&RegistryService>,
) -> bool {
    let names = |key: &ObjectKey, name: &Name| key.namespace == policy.namespace && key.name == *name;
    let names_service = |registry: ServiceRegistry, name: &Name| {
        service.is_some_and(|service| service.registry == registry && names(&service.key, name))
    };
    targets.iter().any(|target| match target {
        PolicyTarget::Service(name) => names_service(ServiceRegistry::Kubernetes, name),
        PolicyTarget::ServiceEntry(name) => names_service(ServiceRegistry::ServiceEntry, name),
        PolicyTarget::Gateway(name) => waypoint.is_some_and(|key| names(key, name)),
        PolicyTarget::GatewayClass(name) => {
            waypoint.is_some() && policy.namespace == mesh.root_namespace && **name == *WAYPOINT_CLASS
        }
        PolicyTarget::Other => false,
    })
}

impl Waypoint<'_> {
    /// Returns the service account of the waypoint's pods. istiod names it after the Gateway.
    pub(crate) fn account(&self) -> &Name {
        match &self.state {
            WaypointState::Ready(pods) => pods.first().map_or(&self.key.name, |pod| &pod.template.service_account),
            _ => &self.key.name,
        }
    }
}

/// Returns whether this pod belongs to the waypoint `key`.
pub(crate) fn is_pod_of(pod: &Pod, key: &ObjectKey) -> bool {
    pod.key.namespace == key.namespace && pod.labels.get(GATEWAY_NAME) == Some(&key.name)
}

/// Returns whether this value of `istio.io/waypoint-for` includes the kind of traffic.
fn serves(label: Option<&Name>, traffic: TrafficType) -> bool {
    match label.map(|traffic| &**traffic) {
        Some("all") => true,
        Some("workload") => traffic == TrafficType::Workload,
        Some("service") | None => traffic == TrafficType::Service,
        Some(_) => false,
    }
}

impl<'w, 'a> WaypointScope<'w, 'a> {
    /// Creates the scope of the waypoint `key`. `proxy` is the scope of one of its pods. `Sidecar` objects do not apply
    /// to a waypoint (`DefaultSidecarScopeForGateway`).
    pub(crate) fn new(key: &'w ObjectKey, proxy: ProxyScope<'a>) -> Self {
        Self { key, proxy: ProxyScope { sidecar: None, ..proxy } }
    }

    /// Returns whether calls to the Service's address go through this waypoint.
    pub(crate) fn serves_service(&self, service: &RegistryService) -> bool {
        requested_by_service(self.proxy.index, service).as_ref() == Some(self.key)
            && self.serves(&service.key.namespace, TrafficType::Service)
    }

    fn serves(&self, namespace: &Name, traffic: TrafficType) -> bool {
        find_refusal(self.proxy.index, self.key, Some(self.proxy.proxy), namespace, traffic).is_none()
    }

    /// Returns whether the waypoint waits for the client's first bytes on a TCP port with this number
    /// (`buildWaypointInternal`).
    ///
    /// A waypoint needs the first bytes to recognize HTTP or TLS. All its Services share one listener, which decides by
    /// the port number alone whether to wait. For example, suppose that one Service has HTTP on port 9000, and another
    /// Service has TCP on port 9000. The waypoint then waits for the first bytes of calls to the TCP Service too.
    ///
    /// If the waypoint also serves calls to the IP of at least one pod, it waits for the first bytes on every port.
    /// This function looks for such a pod in only two namespaces: the waypoint's and the called Service's.
    pub(crate) fn inspects_tcp_port(&self, called: &RegistryService, number: u16) -> bool {
        let index = self.proxy.index;
        let needs_bytes = |port: &RegistryPort| {
            port.protocol == Protocol::Tls
                || port.protocol.outbound_listener().is_some_and(|protocol| protocol != ListenerProtocol::Tcp)
        };
        let on_port = index.services_on_port(number);
        let mut services = on_port.into_iter().flat_map(|on_port| on_port.by_namespace.values().flatten());
        let is_served = |pod: &Arc<Pod>| !pod.gone && requested_by_pod(index, pod).as_ref() == Some(self.key);
        let namespaces = [&self.key.namespace, &called.key.namespace];
        let serves_pod = |own: &&Name| self.serves(own, TrafficType::Workload) && index.pods_in(own).any(is_served);
        services.any(|service| service.port(number).is_some_and(needs_bytes) && self.serves_service(service))
            || namespaces.iter().any(serves_pod)
    }

    /// Returns the namespaces whose policies can apply to a call (`ListAuthorizationPolicies`). `service` is the called
    /// Service, or `None` for a call to the address of a pod.
    pub(crate) fn policy_namespaces(&self, service: Option<&'a RegistryService>) -> SmallVec<&'a Name, 3> {
        find_policy_namespaces(self.proxy.index, self.proxy.mesh, Some(&self.proxy.proxy.key), service)
    }

    /// Returns whether a policy with these `targetRefs` applies to a call.
    pub(crate) fn is_target(
        &self,
        policy: &ObjectKey,
        targets: &[PolicyTarget],
        service: Option<&RegistryService>,
    ) -> bool {
        is_target(self.proxy.mesh, Some(self.key), (policy, targets), service)
    }

    /// Returns the objects that define routes for a Service, such as VirtualServices. They are in the order in which
    /// the waypoint tries them (`getVirtualServiceForWaypoint`). Only objects in the namespace of the waypoint or of
    /// the Service count. The client's namespace does not matter.
    pub(crate) fn find_routes(&self, service: &RegistryService) -> Vec<&'a HostRoutes> {
        let mut found = routes::find_matching_routes(&self.proxy, EgressScope { listener: None }, &service.hostname);
        found.retain(|routes| [&self.key.namespace, &service.key.namespace].contains(&&routes.key.namespace));
        found
    }

    /// Returns the routes that a request to a Service may take, each with the object that defines it. The result is
    /// empty if the Service has only the default route, which leads to its own endpoints.
    ///
    /// A sidecar uses the routes of only one object. A waypoint tries the routes of all objects, one object after the
    /// other (`buildWaypointInboundHTTPRouteConfig`).
    pub(crate) fn find_http_routes(
        &self,
        service: &RegistryService,
        request: &HttpRequest<'_>,
    ) -> Vec<(&'a HostRoutes, PossibleRoute<'a>)> {
        let mut possible: Vec<(&HostRoutes, PossibleRoute<'_>)> = Vec::new();
        for routes in self.find_routes(service) {
            if !routes::has_routes(&self.proxy, routes, request.port) {
                continue;
            }
            // The next object gets only the requests that no earlier route matches.
            let unmatched = possible.pop_if(|(_, last)| matches!(last.action, RouteAction::NotFound));
            if unmatched.is_none() && !possible.is_empty() {
                break;
            }
            let is_uncertain = unmatched.is_some_and(|(_, last)| last.depends_on_unseen);
            possible.extend(routes::find_possible_routes(&self.proxy, routes, request).into_iter().map(|route| {
                (routes, PossibleRoute { depends_on_unseen: route.depends_on_unseen || is_uncertain, ..route })
            }));
        }
        possible
    }

    /// Returns the route of a TCP connection to a Service, if there is one (`getWaypointTCPRoutes`).
    ///
    /// The waypoint ignores the SNI that the client sends. A `tls` route matches every connection if its `sniHosts` has
    /// only the Service's host. A `match` entry with `sourceLabels` or `sourceNamespace` matches no connection.
    pub(crate) fn find_tcp_route(
        &self,
        service: &RegistryService,
        port: u16,
    ) -> Option<(&'a HostRoutes, &'a [RouteDestination])> {
        let matches_tcp = |matched: &L4Match| {
            (matched.gateways.is_empty() || matched.gateways.iter().any(|gateway| &**gateway == "mesh"))
                && matched.port.is_none_or(|own| own == port)
                && matched.source_labels.is_empty()
                && matched.source_namespace.is_none()
        };
        let matches_tls = |matched: &L4Match| {
            matches!(&matched.sni_hosts[..], [only] if *only == service.hostname) && matches_tcp(matched)
        };
        let found = self.find_routes(service);
        let first = |list: fn(&'a HostRoutes) -> &'a [L4Route], is_match: &dyn Fn(&L4Match) -> bool| {
            found.iter().find_map(|routes| {
                let applies = |route: &&L4Route| route.matches.is_empty() || route.matches.iter().any(is_match);
                Some((*routes, &list(routes).iter().find(applies)?.route[..]))
            })
        };
        first(|routes| &routes.tls, &matches_tls).or_else(|| first(|routes| &routes.tcp, &matches_tcp))
    }
}
