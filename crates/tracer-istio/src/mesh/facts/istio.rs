//! Istio's networking kinds.

use super::{ConnectionPool, ExportTo, Labels, Manager, ObjectKey, OutboundPolicy, RouteTimeouts, Timestamp};
use super::{RouteEffects, WaypointLabels};
use crate::net::Name;
use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::Arc;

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
    pub manager: Option<Manager>,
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
    /// Whether `credentialName` names a Secret.
    pub needs_secret: bool,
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
    /// `status.addresses`: the addresses that istiod has allocated, each with its host. `None` if istiod allocates none
    /// for this ServiceEntry.
    pub allocated: Option<Vec<(Name, IpAddr)>>,
    pub ports: Vec<IstioPort>,
    pub resolution: ServiceEntryResolution,
    pub location: ServiceEntryLocation,
    pub endpoints: Vec<WorkloadEntry>,
    pub workload_selector: Option<Labels>,
    pub export_to: Option<ExportTo>,
    pub subject_alt_names: Vec<Name>,
    pub waypoint: Option<Box<WaypointLabels>>,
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
    pub manager: Option<Manager>,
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
    pub manager: Option<Manager>,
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
    pub abort: Option<FaultAbort>,
    pub effects: Option<Arc<RouteEffects>>,
    pub timeouts: RouteTimeouts,
    /// The VirtualService whose routes replace this route.
    pub delegate: Option<ObjectKey>,
}

/// `fault.abort` of a route: the proxy answers requests itself instead of routing them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FaultAbort {
    /// The HTTP status, or the one that stands for the status of gRPC.
    pub status: u16,
    /// How many of a million requests it aborts.
    pub per_million: u32,
}

impl FaultAbort {
    pub(crate) fn is_certain(self) -> bool {
        self.per_million >= 1_000_000
    }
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
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteDestination {
    pub host: Name,
    /// If `None`, the route uses the port of the listener. The exception is a `tcp` or `tls` route to a Service with a
    /// single port: such a route uses the Service's port.
    pub port: Option<u16>,
    pub subset: Option<Name>,
    pub weight: u32,
}

impl IngressListener {
    /// Returns the port of `default_endpoint`, if it is not the listener's own.
    pub(crate) fn forwarded_port(&self) -> Option<u16> {
        self.default_endpoint.as_ref()?.rsplit_once(':')?.1.parse().ok().filter(|port| *port != self.port.number)
    }
}
