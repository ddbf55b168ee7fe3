//! The configured limits and timeouts that can make a request fail, each with the object that sets it.

use crate::mesh::connection_pool::{SettingOwner, find_inbound_pool};
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{
    ConnectionPool, Enrolment, MeshConfig, ObjectKey, Pod, ProxySettings, RouteTimeouts, ShutdownSettings, Transport,
};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService, ServiceRegistry};
use crate::net::{Endpoint, Ktime, Name};
use crate::walk::outcome::{Call, CallSource, EnvoyCluster, Outcome};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

/// Istio's default `drainDuration`.
const DEFAULT_DRAIN: Duration = Duration::from_secs(45);
/// Istio's default `terminationDrainDuration`.
const DEFAULT_TERMINATION_DRAIN: Duration = Duration::from_secs(5);

/// The limits that the client's sidecar, a gateway or a waypoint applies to a call. If the call can reach several Envoy
/// clusters, each `Option` has the value of the first cluster that sets one.
#[derive(Clone, Debug, Default)]
pub struct CallLimits {
    /// The Kubernetes Services to which the call may be routed.
    pub services: Vec<ObjectKey>,
    /// The limits of the `connectionPool`, such as `tcp.maxConnections: 2, http.http1MaxPendingRequests: 1`.
    pub pool: Option<Setting<String>>,
    pub outlier_detection: Option<Setting<()>>,
    /// The timeouts of every route that the call may take, including those for each attempt.
    pub route_timeouts: Vec<Setting<Duration>>,
    /// `None`: Envoy's default of one hour. Zero: no timeout.
    pub tcp_idle_timeout: Option<Setting<Duration>>,
    /// `None`: Envoy's default of one hour. Zero: no timeout.
    pub http_idle_timeout: Option<Setting<Duration>>,
}

/// A configured value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setting<T> {
    pub value: T,
    /// The place of the value, such as `DestinationRule shop/web` or `the mesh configuration`.
    pub source: String,
}

/// The settings that decide in which order a pod's application and sidecar stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shutdown {
    /// Whether a container of the application has a `preStop` hook.
    pub has_pre_stop: bool,
    /// `terminationGracePeriodSeconds`
    pub grace: Duration,
    pub native_sidecar: bool,
    /// `terminationDrainDuration`: the time from the sidecar's SIGTERM to its exit.
    pub termination_drain: Duration,
}

/// Returns the limits of a call. `outcomes` is the result of [`walk`](crate::walk::walk) for this call. With
/// `through_gateways`, the call's source is a gateway, and `outcomes` has what its routes do with a request.
pub fn call_limits(index: &Index, call: &Call, outcomes: &[Outcome], as_of: Ktime) -> CallLimits {
    let mut limits = CallLimits::default();
    let is_routed = call.circumstances.through_gateways;
    let called = index.forwarded_port(index.address_owner(call.to.ip.to_canonical(), as_of), call.to.port);
    limits.services.extend(called.filter(|_| !is_routed).map(|(service, _)| service.key.clone()));
    let client = match &call.from {
        CallSource::Pod(key) => index.known_pod(key),
        CallSource::Ip(ip) => index.pod_at(ip.to_canonical(), as_of),
    };
    let mut idle_timeout = None;
    for Outcome { path, routing, .. } in outcomes {
        limits.add_timeouts(&routing.timeouts);
        let cluster = routing.cluster.as_ref();
        for service in cluster.into_iter().flat_map(|cluster| index.services_named(&cluster.host)) {
            if service.registry == ServiceRegistry::Kubernetes && !limits.services.contains(&service.key) {
                limits.services.push(service.key.clone());
            }
        }
        let proxy = if path.enters_waypoint() {
            path.hop.iter().flat_map(|hop| &hop.via).find_map(|waypoint| index.pod_at(waypoint.ip, as_of))
        } else {
            client.filter(|pod| match *pod.enrolment {
                Enrolment::Sidecar(_) => path.captured,
                Enrolment::Gateway => true,
                Enrolment::Ambient(_) | Enrolment::None => false,
            })
        };
        let Some(proxy) = proxy else { continue };
        let scope = ProxyScope::new(index, proxy, as_of);
        match cluster {
            Some(cluster) => limits.add_cluster(&scope, cluster),
            // PassthroughCluster has the mesh's pool.
            None if path.hop.is_some() => limits.add_mesh_pool(scope.mesh),
            None => {}
        }
        if *proxy.enrolment == Enrolment::Gateway && !path.enters_waypoint() && !is_routed {
            match cluster {
                Some(cluster) => limits.add_gateway_timeouts(index, &cluster.host),
                None => limits.add_gateway_backend(index, call.to),
            }
        }
        idle_timeout = idle_timeout.or_else(|| proxy_idle_timeout(index, proxy));
    }
    limits.tcp_idle_timeout = limits.tcp_idle_timeout.or_else(|| idle_timeout.clone());
    limits.http_idle_timeout = limits.http_idle_timeout.or(idle_timeout);
    limits
}

/// Returns the different timeouts that the gateways' routes have for a whole request.
pub fn gateway_timeouts(index: &Index) -> Vec<Duration> {
    let routes = index.routes_of_gateways().flat_map(|routes| &routes.http);
    let timeouts: BTreeSet<_> = routes.filter_map(|route| Some(route.timeouts.request.as_ref()?.duration)).collect();
    timeouts.into_iter().collect()
}

impl CallLimits {
    fn add_timeouts(&mut self, RouteTimeouts { request, per_try }: &RouteTimeouts) {
        for (timeout, prefix) in [(request, ""), (per_try, "each attempt of ")] {
            let Some(timeout) = timeout.as_ref().filter(|timeout| !timeout.duration.is_zero()) else { continue };
            let setting = Setting::new(timeout.duration, format_args!("{prefix}{}", timeout.route));
            if !self.route_timeouts.contains(&setting) {
                self.route_timeouts.push(setting);
            }
        }
    }

    /// Adds the Services with this endpoint, and their timeouts. Only the handshake of mutual TLS shows the cluster.
    fn add_gateway_backend(&mut self, index: &Index, to: Endpoint) {
        for (service, ..) in index.services_with_endpoint(to.ip.to_canonical()).filter(|own| own.2 == to.port) {
            if service.registry == ServiceRegistry::Kubernetes && !self.services.contains(&service.key) {
                self.services.push(service.key.clone());
            }
            self.add_gateway_timeouts(index, &service.hostname);
        }
    }

    /// Adds the timeouts of all gateways' routes to this host. A gateway's connection to a backend serves all of
    /// them.
    fn add_gateway_timeouts(&mut self, index: &Index, backend: &Name) {
        for routes in index.routes_of_gateways() {
            for route in routes.http.iter().filter(|route| route.timeouts != RouteTimeouts::default()) {
                let mut hosts =
                    route.route.iter().map(|to| index.domain().resolve_short_name(&to.host, &routes.key.namespace));
                if hosts.any(|host| host == *backend) {
                    self.add_timeouts(&route.timeouts);
                }
            }
        }
    }

    fn add_cluster(&mut self, scope: &ProxyScope<'_>, EnvoyCluster { host, port, subset }: &EnvoyCluster) {
        let rule = scope.find_route_target(host).and_then(|service| MergedDestinationRule::find(scope, service.first));
        let (rule, subset) = (rule.as_ref(), subset.as_deref());
        match rule.and_then(|rule| rule.find_setting(*port, subset, |policy| policy.pool.as_deref())) {
            Some((key, pool)) => self.add_pool(SettingOwner::DestinationRule(key), pool),
            None => self.add_mesh_pool(scope.mesh),
        }
        if self.outlier_detection.is_none() {
            let by_rule = rule
                .and_then(|rule| rule.find_setting(*port, subset, |policy| policy.has_outlier_detection.then_some(())))
                .map(|(key, ())| SettingOwner::DestinationRule(key));
            let owner = by_rule.or(scope.mesh.limits.has_outlier_detection.then_some(SettingOwner::Mesh));
            self.outlier_detection = owner.map(|owner| Setting::new((), owner));
        }
        // Envoy's TCP proxy gets its idle timeout only from the top level of the rule (`networkfilter.go`).
        if self.tcp_idle_timeout.is_none() {
            self.tcp_idle_timeout = rule.and_then(MergedDestinationRule::host_rule).and_then(|rule| {
                let timeout = rule.traffic_policy.as_ref()?.pool.as_ref()?.tcp_idle_timeout?;
                Some(Setting::new(timeout, SettingOwner::DestinationRule(&rule.key)))
            });
        }
    }

    fn add_mesh_pool(&mut self, mesh: &MeshConfig) {
        if let Some(pool) = &mesh.limits.pool {
            self.add_pool(SettingOwner::Mesh, pool);
        }
    }

    fn add_pool(&mut self, owner: SettingOwner<'_>, pool: &ConnectionPool) {
        if self.pool.is_none() {
            self.pool = describe_pool(owner, pool);
        }
        if self.http_idle_timeout.is_none() {
            self.http_idle_timeout = pool.pooled_idle_timeout().map(|timeout| Setting::new(timeout, owner));
        }
    }
}

impl<T> Setting<T> {
    fn new(value: T, source: impl Display) -> Self {
        Self { value, source: source.to_string() }
    }
}

/// Lists the limits of Envoy's circuit breaker. Returns `None` if the pool sets none.
fn describe_pool(owner: SettingOwner<'_>, pool: &ConnectionPool) -> Option<Setting<String>> {
    let limits = [
        ("tcp.maxConnections", pool.max_connections),
        ("http.http1MaxPendingRequests", pool.max_pending_requests),
        ("http.http2MaxRequests", pool.max_requests),
        ("http.maxRetries", pool.max_retries),
    ];
    let set: Vec<String> = limits.into_iter().filter_map(|(name, limit)| Some(format!("{name}: {}", limit?))).collect();
    (!set.is_empty()).then(|| Setting::new(set.join(", "), owner))
}

/// Returns the limits that the pod's sidecar applies to its connections to this container port.
pub fn inbound_pool(index: &Index, pod: &Pod, port: u16) -> Option<Setting<String>> {
    let Enrolment::Sidecar(_) = *pod.enrolment else { return None };
    let (owner, pool) = find_inbound_pool(&ProxyScope::new(index, pod, Ktime(u64::MAX)), port)?;
    describe_pool(owner, pool)
}

/// Returns `ISTIO_META_IDLE_TIMEOUT` of the pod's proxy. It applies to inbound and outbound connections.
pub fn proxy_idle_timeout(index: &Index, pod: &Pod) -> Option<Setting<Duration>> {
    const NAME: &str = "ISTIO_META_IDLE_TIMEOUT";
    match (pod.template.proxy.idle_timeout, mesh_proxy_settings(index, pod).idle_timeout) {
        (Some(timeout), _) => Some(Setting::new(timeout, format_args!("{NAME} of Pod {}", pod.key))),
        (None, timeout) => Some(Setting::new(timeout?, format_args!("{NAME} in {}", SettingOwner::Mesh))),
    }
}

/// Returns whether one of the Services selects the pod, or lists it in an EndpointSlice. The selector also matches a
/// pod that is terminating or deleted.
pub fn serves(index: &Index, services: &[ObjectKey], pod: &Pod) -> bool {
    services.iter().filter_map(|key| index.service(key)).any(|service| is_served_by(index, service, pod))
}

fn is_served_by(index: &Index, service: &RegistryService, pod: &Pod) -> bool {
    if !service.selector.is_empty()
        && service.key.namespace == pod.key.namespace
        && service.selector.selects(&pod.labels)
    {
        return true;
    }
    // A slice that names another pod shows a reused address.
    index.endpoint_slices(&service.key).into_iter().any(|slice| {
        let mut endpoints = slice.endpoints.iter().filter(|endpoint| pod.ips.contains(&endpoint.address));
        endpoints.any(|endpoint| slice.pod_of(endpoint).is_none_or(|key| key == pod.key))
    })
}

/// Returns the pod's ports to which this port or node port of the Services leads. The result is empty if the facts do
/// not show them.
pub fn target_ports(index: &Index, services: &[ObjectKey], service_port: u16, pod: &Pod) -> SmallVec<u16, 2> {
    let mut targets = SmallVec::new();
    for service in services.iter().filter_map(|key| index.service(key)) {
        let by_node_port = || service.ports.iter().find(|port| port.node_port == Some(service_port));
        let port = service.port(service_port).or_else(by_node_port).filter(|_| is_served_by(index, service, pod));
        let target = port.and_then(|port| find_target_port(index, service, port, pod));
        targets.extend(target.filter(|target| !targets.contains(target)));
    }
    targets
}

fn find_target_port(index: &Index, service: &RegistryService, port: &RegistryPort, pod: &Pod) -> Option<u16> {
    if service.selector.is_empty() {
        let mut all = pod.ips.iter().flat_map(|ip| index.services_with_endpoint(*ip));
        return all.find(|(other, own, _)| other.key == service.key && *own == port).map(|(_, _, target)| target);
    }
    port.target.or_else(|| {
        let mut named = pod.template.named_ports.iter().filter(|named| named.transport == Transport::Tcp);
        named.find(|named| Some(&named.name) == port.target_name.as_ref()).map(|named| named.number)
    })
}

/// Returns how the pod shuts down.
pub fn shutdown(index: &Index, pod: &Pod) -> Shutdown {
    let ShutdownSettings { has_pre_stop, grace, native_sidecar } = pod.template.shutdown;
    let drain = pod.template.proxy.termination_drain.or(mesh_proxy_settings(index, pod).termination_drain);
    Shutdown { has_pre_stop, grace, native_sidecar, termination_drain: drain.unwrap_or(DEFAULT_TERMINATION_DRAIN) }
}

/// Returns how long the pod's proxy keeps the connections of a replaced listener or filter chain.
pub fn drain_duration(index: &Index, pod: &Pod) -> Duration {
    pod.template.proxy.drain.or(mesh_proxy_settings(index, pod).drain).unwrap_or(DEFAULT_DRAIN)
}

fn mesh_proxy_settings(index: &Index, pod: &Pod) -> ProxySettings {
    index.mesh_config_of(pod).limits.proxy
}
