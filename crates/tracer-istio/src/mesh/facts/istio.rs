//! Istio's networking kinds and its mesh configuration.

use super::{ConnectionPool, ExportTo, LabelSelector, Labels, MeshLimits, ObjectKey, RouteTimeouts, Timestamp};
use crate::net::Name;
use ipnet::IpNet;
use std::net::IpAddr;
use std::time::Duration;

/// The Istio kind `DestinationRule`.
#[derive(Clone, PartialEq, Debug)]
pub struct DestinationRule {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub host: Name,
    pub export_to: Option<ExportTo>,
    /// The clients to which the rule applies. `None`: all.
    pub workload_selector: Option<Labels>,
    pub traffic_policy: Option<TrafficPolicy>,
    pub subsets: Vec<Subset>,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct TrafficPolicy {
    pub tls: Option<ClientTls>,
    /// Whether `loadBalancer.simple` is PASSTHROUGH. `None`: there is no `loadBalancer`.
    pub passthrough: Option<bool>,
    /// Whether the policy has an `outlierDetection`, which replaces the `outlierDetection` of the mesh configuration.
    pub has_outlier_detection: bool,
    /// `connectionPool`, which replaces the `connectionPool` of the mesh configuration.
    pub pool: Option<Box<ConnectionPool>>,
    /// `portLevelSettings`: policies for individual ports. Each replaces the top-level settings completely: nothing is
    /// inherited.
    pub port_level: Vec<(u16, TrafficPolicy)>,
}

/// The `tls` settings of a traffic policy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientTls {
    pub mode: ClientTlsMode,
    pub sni: Option<Name>,
    pub subject_alt_names: Vec<Name>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ClientTlsMode {
    Disable,
    Simple,
    Mutual,
    IstioMutual,
    /// A value that this version of mesh-tracer does not know. The simulation treats each of the known modes as
    /// possible.
    Unknown,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Subset {
    pub name: Name,
    pub labels: Labels,
    pub traffic_policy: Option<TrafficPolicy>,
}

/// The Istio kind `ServiceEntry`.
#[derive(Clone, PartialEq, Debug)]
pub struct ServiceEntry {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub hosts: Vec<Name>,
    pub addresses: Vec<IpNet>,
    pub ports: Vec<IstioPort>,
    pub resolution: ServiceEntryResolution,
    pub location: ServiceEntryLocation,
    pub endpoints: Vec<WorkloadEntry>,
    pub workload_selector: Option<Labels>,
    pub export_to: Option<ExportTo>,
    pub subject_alt_names: Vec<Name>,
    /// The label `istio.io/use-waypoint`, as `name` or `namespace/name`.
    pub waypoint: Option<Name>,
}

/// A port of a ServiceEntry or Sidecar.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IstioPort {
    pub number: u16,
    /// The protocol as written, such as `HTTP`, `TCP` or `TLS`.
    pub protocol: Name,
    pub name: Name,
    pub target: Option<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ServiceEntryResolution {
    None,
    Static,
    Dns,
    DnsRoundRobin,
    DynamicDns,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ServiceEntryLocation {
    MeshExternal,
    MeshInternal,
}

/// An entry in the `endpoints` of a ServiceEntry, or the spec of a WorkloadEntry.
#[derive(Clone, PartialEq, Debug)]
pub struct WorkloadEntry {
    /// An IP address, or a name for DNS resolution.
    pub address: Name,
    /// Port numbers by port name.
    pub ports: Vec<(Name, u16)>,
    pub labels: Labels,
    pub service_account: Option<Name>,
}

/// The Istio kind `WorkloadEntry`: a workload outside of Kubernetes. Services and ServiceEntries select it by its
/// labels.
#[derive(Clone, PartialEq, Debug)]
pub struct ExternalWorkload {
    pub key: ObjectKey,
    pub entry: WorkloadEntry,
}

/// The Istio kind `Sidecar`: the configuration that a workload's proxy imports, and the ports that it serves.
#[derive(Clone, PartialEq, Debug)]
pub struct Sidecar {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub workload_selector: Option<Labels>,
    pub ingress: Vec<IngressListener>,
    /// The `connectionPool` of each `ingress` listener with its port, and `inboundConnectionPool` without a port.
    pub inbound_pools: Vec<(Option<u16>, ConnectionPool)>,
    /// If empty, the proxy imports everything.
    pub egress: Vec<EgressListener>,
    pub outbound: Option<OutboundPolicy>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct IngressListener {
    pub port: IstioPort,
    /// As written: `127.0.0.1:9000`, `0.0.0.0:9000`, `unix://...`.
    pub default_endpoint: Option<Name>,
    pub bind: Option<IpAddr>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct EgressListener {
    /// `None` for a listener on all ports. A listener on a Unix socket has the port number 0, so it matches no call.
    pub port: Option<IstioPort>,
    pub bind: Option<IpAddr>,
    /// Entries `namespace/dnsName`, as written.
    pub hosts: Vec<Name>,
}

/// The Istio kind `VirtualService`.
#[derive(Clone, PartialEq, Debug)]
pub struct VirtualService {
    pub key: ObjectKey,
    pub created: Timestamp,
    /// Empty if this VirtualService is a delegate. A delegate's routes are used only if another VirtualService refers
    /// to the delegate.
    pub hosts: Vec<Name>,
    /// An empty list means `mesh`, Istio's reserved name for all sidecars.
    pub gateways: Vec<Name>,
    pub export_to: Option<ExportTo>,
    pub http: Vec<HttpRoute>,
    pub tls: Vec<L4Route>,
    pub tcp: Vec<L4Route>,
}

/// An `http` route of a VirtualService.
#[derive(Clone, PartialEq, Debug)]
pub struct HttpRoute {
    pub name: Name,
    /// One of these must match. If empty, the route matches every request.
    pub matches: Vec<HttpMatch>,
    pub route: Vec<RouteDestination>,
    /// The HTTP status code, if the proxy itself answers the request (`redirect`, `directResponse`).
    pub response: Option<u16>,
    /// The route can change the Host, the path or headers, so the request that arrives at the destination may differ
    /// from the request that the client sent.
    pub rewrites: bool,
    pub timeouts: RouteTimeouts,
    /// The VirtualService whose routes replace this route.
    pub delegate: Option<ObjectKey>,
}

/// One entry of the `match` list of an `http` route. All conditions in it must match.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HttpMatch {
    pub uri: Option<StringMatch>,
    pub ignore_uri_case: bool,
    pub authority: Option<StringMatch>,
    pub method: Option<StringMatch>,
    pub scheme: Option<StringMatch>,
    /// Headers by their name in lower case.
    pub headers: Vec<(Name, StringMatch)>,
    /// Headers that must not match.
    pub without_headers: Vec<(Name, StringMatch)>,
    pub query_params: Vec<(Name, StringMatch)>,
    pub port: Option<u16>,
    pub source_labels: Labels,
    pub source_namespace: Option<Name>,
    pub gateways: Vec<Name>,
    /// Whether the entry has a condition that this version of mesh-tracer cannot read.
    pub has_unread_condition: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StringMatch {
    Exact(Name),
    Prefix(Name),
    /// A path prefix that matches only whole segments, as in the Gateway API: `/a` matches `/a/b`, but not `/ab`.
    PathPrefix(Name),
    /// A regular expression that must match the whole value.
    Regex(Name),
    /// Matches if the value, such as a header, exists. Its content does not matter.
    Present,
}

/// A `tcp` or `tls` route.
#[derive(Clone, PartialEq, Debug)]
pub struct L4Route {
    /// One of these must match. If empty, the route matches every connection.
    pub matches: Vec<L4Match>,
    pub route: Vec<RouteDestination>,
}

/// One entry of the `match` list of a `tcp` or `tls` route. All conditions in it must match.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct L4Match {
    pub port: Option<u16>,
    pub sni_hosts: Vec<Name>,
    pub destination_subnets: Vec<IpNet>,
    pub source_labels: Labels,
    pub source_namespace: Option<Name>,
    pub gateways: Vec<Name>,
}

/// The destination of a route.
#[derive(Clone, PartialEq, Debug)]
pub struct RouteDestination {
    pub host: Name,
    /// If `None`, the route uses the port of the listener. The exception is a `tcp` or `tls` route to a Service with a
    /// single port: such a route uses the Service's port.
    pub port: Option<u16>,
    pub subset: Option<Name>,
    pub weight: u32,
}

/// The mesh configuration: the key `mesh` of the ConfigMap `istio` or `istio-REVISION` in the root namespace.
#[derive(Clone, PartialEq, Debug)]
pub struct MeshConfig {
    /// The Istio revision. It is `default` for the ConfigMap `istio`.
    pub revision: Name,
    pub root_namespace: Name,
    pub outbound: OutboundPolicy,
    /// `outboundTrafficPolicy.tls`: the TLS mode for requests that a sidecar forwards by resolving their Host header in
    /// DNS (see [`OutboundPolicy::AllowAnyDynamicDns`]).
    pub outbound_tls: Option<ClientTlsMode>,
    pub auto_mtls: bool,
    pub trust_domain: Name,
    pub trust_domain_aliases: Vec<Name>,
    pub default_service_export_to: ExportTo,
    pub default_virtual_service_export_to: ExportTo,
    pub default_destination_rule_export_to: ExportTo,
    /// istiod watches a namespace if one of these selectors matches. If empty, istiod watches all namespaces.
    pub discovery_selectors: Vec<LabelSelector>,
    /// Zero, the default, means no timeout.
    pub protocol_detection_timeout: Duration,
    pub service_entry_visibility: Option<ServiceEntryVisibility>,
    /// `defaultTrafficPolicy.outlierDetection.minHealthPercent`, from 0 to 100.
    pub min_health_percent: u8,
    pub limits: MeshLimits,
    /// The external authorization services that an AuthorizationPolicy with the action CUSTOM can name as its provider.
    pub authorization_providers: Vec<AuthorizationProvider>,
}

/// The setting `serviceEntryVisibility`. It limits which clients can see a ServiceEntry, even if the ServiceEntry's
/// `exportTo` allows more.
#[derive(Clone, PartialEq, Debug)]
pub struct ServiceEntryVisibility {
    /// The visibility of a ServiceEntry that matches no policy.
    pub default: Visibility,
    /// The first policy that matches decides.
    pub policies: Vec<VisibilityPolicy>,
    /// Whether sidecars obey the limit. ztunnel always does.
    pub applies_to_sidecars: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub struct VisibilityPolicy {
    pub visibility: Visibility,
    /// The policy matches a ServiceEntry if all these selectors select the ServiceEntry's namespace.
    pub namespace_selectors: Vec<LabelSelector>,
}

/// The clients that may see a ServiceEntry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visibility {
    Public,
    /// Only the clients in the ServiceEntry's own namespace.
    Namespace,
    None,
}

/// An external authorization service that the mesh configuration declares.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthorizationProvider {
    pub name: Name,
    /// A host, or `namespace/host`.
    pub service: Name,
    /// The service checks HTTP requests, but not TCP connections (`envoyExtAuthzHttp`).
    pub http_only: bool,
}

/// The policy for connections to unknown destinations.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum OutboundPolicy {
    AllowAny,
    /// Like `AllowAny`, but the proxy resolves the Host header of an HTTP request in DNS, and sends the request to that
    /// address. Only the mesh configuration can set this policy.
    AllowAnyDynamicDns,
    RegistryOnly,
    /// The policy is not known, for example because this version of mesh-tracer cannot read the value.
    Unknown,
}

/// The settings of istiod that change the configuration of sidecars. They come from istiod's Deployment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlPlane {
    /// The Istio revision. It is `default` for the Deployment `istiod`.
    pub revision: Name,
    /// The image tag as written, such as `1.30.3`.
    pub version: Option<Name>,
    /// `PILOT_ENABLE_EDS_FOR_HEADLESS_SERVICES`: for a headless Service, the client's proxy chooses a pod instead of
    /// keeping the destination address.
    pub balances_headless: bool,
    /// `PILOT_ENABLE_GATEWAY_API`: routes of the Gateway API are read.
    pub reads_gateway_api: bool,
    /// `PILOT_ENABLE_K8S_SELECT_WORKLOAD_ENTRIES`: Services select WorkloadEntries too.
    pub selects_workload_entries: bool,
    /// `PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS`: the CUSTOM AuthorizationPolicies of one workload may name
    /// different providers.
    pub allows_several_providers: bool,
    /// `PILOT_AUTO_SEND_UNHEALTHY_ENDPOINTS`: proxies also get the endpoints that are not ready, unless a
    /// DestinationRule sets `minHealthPercent`.
    pub sends_unready_by_default: bool,
    /// `PILOT_SEND_UNHEALTHY_ENDPOINTS`: proxies get the endpoints that are not ready, even if a DestinationRule sets
    /// `minHealthPercent`. Proxies never send traffic to them, because this setting also turns off panic mode.
    pub always_sends_unready: bool,
    /// `PILOT_ENABLE_HEADLESS_FILTER_CHAIN_LISTENER`: for a TCP port of a headless Service, each endpoint has a filter
    /// chain in the listener `0.0.0.0:port` instead of a listener of its own.
    pub shares_headless_listeners: bool,
}

impl ControlPlane {
    /// Returns the settings of an istiod whose Deployment sets none of them.
    pub fn with_defaults(revision: Name) -> Self {
        Self {
            revision,
            version: None,
            balances_headless: false,
            reads_gateway_api: true,
            selects_workload_entries: true,
            allows_several_providers: false,
            sends_unready_by_default: true,
            always_sends_unready: false,
            shares_headless_listeners: false,
        }
    }
}
