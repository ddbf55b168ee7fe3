//! The input of a simulation and its outcomes: plain data without rules.

mod caveat;

pub use caveat::Caveat;

use crate::mesh::facts::{ObjectKey, RouteDestination, RouteTimeouts, ServerTlsMode};
use crate::mesh::gateway::{ObjectField, RouteSummary};
use crate::mesh::request::RequestHead;
use crate::mesh::request::effects::RewrittenRequest;
use crate::mesh::xds::routes::is_valid_authority;
use crate::net::{Endpoint, Name};
use crate::verdict::{Causes, Reason, Security, Symptom};
use smallvec::SmallVec;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// A call to simulate.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Call {
    pub from: CallSource,
    pub to: Endpoint,
    /// The first bytes that the client sends.
    pub sends: ClientBytes,
    /// The user ID of the client's socket. `None`: the pod's `runAsUser`, or else any user except the proxy's.
    ///
    /// For a call from a gateway, this field has a different meaning:
    /// - `Some`: `sends` has the bytes as they left the gateway, after any encryption.
    /// - `None`: `sends` has the request before encryption, and the simulation decides how the gateway encrypts it.
    pub uid: Option<u32>,
    /// The head of the request, with details such as its path and headers. It is set only for a call that was not
    /// observed, such as a question to `explain`. It is `None` for observed flows, because mesh-tracer reads only the
    /// Host of their requests.
    ///
    /// Without the head, the simulation follows every route that the request may take. It also evaluates only two kinds
    /// of AuthorizationPolicies: those of ztunnel, and those of a waypoint that handles the call as TCP. All other
    /// AuthorizationPolicies become caveats, and the evidence of the flow shows whether they denied the call.
    pub request: Option<Arc<RequestHead>>,
    pub circumstances: Circumstances,
}

impl Call {
    /// Returns whether the call is only predicted. For an observed flow, the evidence shows what the application did.
    pub(crate) fn is_predicted(&self) -> bool {
        self.request.is_some() || self.circumstances.any_request
    }
}

/// Details of an observed flow's path that the facts do not contain. For a call that was not observed, all fields have
/// their defaults.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Circumstances {
    /// ztunnel connected in plaintext to a pod in ambient mode, because it did not know yet that the pod accepts HBONE.
    pub outdated_ztunnel: bool,
    /// The client is annotated as in ambient mode, but its connection was not redirected to ztunnel.
    pub lost_at_source: bool,
    /// The same for the destination: its application accepted a connection that ztunnel should have got.
    pub lost_at_destination: bool,
    /// Whether the mesh's DNS server in the client's pod accepted the connection. `None` if the kernel events do not
    /// show this. For `None`, the simulation uses the pod's configuration.
    pub by_dns_proxy: Option<bool>,
    /// The client's address belongs to a node, but the node only forwarded the connection, for example from a node
    /// port.
    pub forwarded_by_node: bool,
    /// ztunnel tried to open a tunnel to this address, whose pod no longer exists.
    pub tunnel_to_gone_pod: Option<IpAddr>,
    /// The connection is already open, and this filter chain of the client's sidecar has accepted it. It has no effect
    /// once the sidecar lacks the chain (see `crate::open_connection`).
    pub kept_on: Option<SharedChain>,
    /// The call has no request head and no evidence, as in `impact`. AuthorizationPolicies then decide where they do
    /// so for every request.
    pub any_request: bool,
    /// An init container made the call before the capture rules of its pod existed.
    pub before_capture: bool,
    /// The simulation of an observed call goes on behind a gateway, with one outcome for each route.
    pub through_gateways: bool,
}

/// An HTTP filter chain of a sidecar that accepts connections to every address.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum SharedChain {
    /// The chain of the listener `0.0.0.0:port`.
    Wildcard,
    /// The chain of `virtualOutbound`, with the outbound policy `ALLOW_ANY_DYNAMIC_DNS`.
    CatchAll,
}

/// The client of a call.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum CallSource {
    Pod(ObjectKey),
    /// The pod with this address, or else a node or a host outside the cluster.
    Ip(IpAddr),
}

/// The first bytes of a client, as far as they are known.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ClientBytes {
    /// Not observed. The simulation tries all other variants.
    Unknown,
    /// No bytes: the client waits for the server.
    Nothing,
    Http {
        http2: bool,
        host: MaybeKnown<Option<Name>>,
    },
    Tls {
        sni: MaybeKnown<Option<Name>>,
        alpn: SmallVec<Name, 4>,
    },
    /// Bytes that are neither HTTP nor TLS.
    Other,
}

/// A value that can be unknown. `MaybeKnown<Option<T>>` distinguishes an absent value from an unknown one.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum MaybeKnown<T> {
    Known(T),
    Unknown,
}

/// Every outcome that the facts allow for one call.
pub type Outcomes = Vec<Outcome>;

/// The end of one simulated path. It includes what the kernel would show on this path, so that the evidence of a flow
/// can rule the path out.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    pub reason: Reason,
    pub causes: Causes,
    /// `Security::Unknown` if no connection reaches the destination. Exception: if a waypoint ends the call, the value
    /// is `MutualTls`, because of the tunnel to the waypoint.
    pub security: Security,
    /// The first bytes that this path assumes. Never `Unknown`.
    pub sends: ClientBytes,
    pub path: ExpectedPath,
    pub routing: Routing,
    /// The gateways on the way, in order. `path.hop` leads to the first, and `routing` has the choices of the last.
    pub gateways: Vec<GatewayPassage>,
    pub steps: Vec<Step>,
    pub caveats: Vec<Caveat>,
}

/// What a gateway does with a call.
#[derive(Clone, PartialEq, Debug)]
pub struct GatewayPassage {
    pub pod: ObjectKey,
    /// The port of the pod.
    pub port: u16,
    pub reads_http: bool,
    /// The bytes as the gateway reads them, inside any TLS that it ends.
    pub sends: ClientBytes,
    /// The server or listener that takes the call, or would take it without the fault in `decided_by`.
    pub server: Option<ObjectField>,
    /// How `server` handles TLS. `None` for plaintext, and if no server takes the call.
    pub tls: Option<ServerTlsMode>,
    /// The object with the call's route. If no route attaches, the one that was probably meant.
    pub route: Option<RouteSummary>,
    /// The field that ends the call, or else the route that forwards it.
    pub decided_by: Option<ObjectField>,
    /// What is wrong with that field.
    pub detail: Option<String>,
    /// The connection that leaves the gateway. `None` if the gateway ends the call.
    pub hop: Option<Hop>,
    /// The security of `hop`.
    pub security: Security,
}

/// The choices of the Envoy that routes a call: the client's sidecar, a gateway or a waypoint.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Routing {
    /// The chosen cluster. Unlike [`Hop::cluster`], it is also set for a waypoint and for a cluster without endpoints.
    pub cluster: Option<EnvoyCluster>,
    pub timeouts: RouteTimeouts,
    /// The request that the backend gets, if the route changes it in a known way.
    pub forwarded: Option<Arc<RewrittenRequest>>,
    /// The field of a route that forwards or ends the call.
    pub decided_by: Option<ObjectField>,
}

/// The connections and decisions that the kernel would show for an outcome. S1 to D3 are the steps of
/// `docs/classification.md`.
#[derive(Clone, PartialEq, Debug)]
pub struct ExpectedPath {
    /// The source's proxy accepts the application's connection on port 15001 (S1).
    pub captured: bool,
    /// The source's proxy waits for the first bytes before it opens an upstream connection (S3).
    pub source_sniffs: bool,
    /// The source's proxy closes the connection, because it has waited too long for the first bytes (S3).
    pub source_gives_up: bool,
    /// The connection took the HTTP filter chain (S3). The proxy may then send the request over an upstream connection
    /// that was already open. So this path stays possible even if the kernel shows no new upstream connection.
    pub http_chain: bool,
    /// The waypoints and gateways that the call is sent to, in order.
    pub proxies: PassedProxies,
    /// The HTTP status if the source's proxy itself answers, such as 404, or 301 for a redirect.
    pub proxy_answers: Option<u16>,
    /// The connection that leaves the source (S5, S6). `None` if the source's proxy opens no connection, for example
    /// because no route matches under REGISTRY_ONLY.
    pub hop: Option<Hop>,
    /// The result at the destination, or at the waypoint if the waypoint ends the call. `None` if the call ends at the
    /// source's proxy, or if the connect fails.
    pub arrival: Option<DestinationArrival>,
}

pub type PassedProxies = SmallVec<Component, 8>;

/// The connection between the source and the destination.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hop {
    pub to: HopTarget,
    /// The addresses of the tunnels or waypoints that lead to `to`. The proxy connects to one of them, so the source's
    /// kernel shows that address instead of `to`. Empty if the connection leads to `to` directly.
    pub via: Vec<Endpoint>,
    pub begins: HopBytes,
    /// The cluster that the source's Envoy chose, if it is known. `None` for PassthroughCluster.
    pub cluster: Option<EnvoyCluster>,
}

/// A cluster of Envoy: `outbound|port|subset|host`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct EnvoyCluster {
    pub host: Name,
    pub port: u16,
    pub subset: Option<Name>,
}

/// The address that the hop leads to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HopTarget {
    /// The address that the client called, as for an Envoy cluster of type ORIGINAL_DST. With the outbound policy
    /// `ALLOW_ANY_DYNAMIC_DNS`, it can also be the address that the request's Host resolves to.
    OriginalDst(Endpoint),
    /// One of these endpoints, which all lead to the same outcome.
    OneOf(Vec<Endpoint>),
    /// An address that the facts do not contain, for example behind a DNS name.
    Unknown,
}

/// The first bytes on the hop.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HopBytes {
    /// A ClientHello with an ALPN `istio*` and this SNI. `http` is set if the source's proxy handled the connection in
    /// its HTTP filter chain.
    MeshTls { sni: Name, http: bool },
    /// TLS that the proxy adds without a mesh certificate, as for a DestinationRule with the mode SIMPLE or MUTUAL.
    Tls,
    /// HBONE to port 15008 of the pod or its waypoint. ztunnel sends a ClientHello with ALPN `h2` and without SNI.
    /// ztunnel's socket has the mark 0x539.
    Hbone,
    /// The bytes of the application, unchanged.
    AsSent,
}

/// The result of the connection at the destination.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct DestinationArrival {
    /// A proxy at the destination captures the connection (D1). If `false`, the application or a gateway accepts the
    /// connection directly.
    pub captured: bool,
    /// The capturing proxy is ztunnel, which reads neither TLS nor HTTP.
    pub by_ztunnel: bool,
    pub end: ArrivalEnd,
    /// The component that accepts or rejects the bytes.
    pub at: Component,
}

/// The end of a connection at the destination (D2, D3).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ArrivalEnd {
    /// The application gets the bytes, provided that it listens on the port.
    Delivered,
    /// No filter chain matches: the proxy resets the connection without reading.
    NoFilterChain,
    /// The client has no mesh certificate. The destination's proxy answers the ClientHello and then sends a TLS alert.
    HandshakeFails,
    /// The HTTP codec answers 400 and closes the connection.
    CodecError,
    /// The listener waits for bytes that never come.
    Stalls,
    /// A ClientHello of mesh mTLS reaches a component that cannot terminate it.
    MtlsNotTerminated,
    /// The source does not accept the destination's certificate.
    IdentityMismatch,
    /// ztunnel closes the connection, because of an AuthorizationPolicy or a STRICT PeerAuthentication.
    PolicyDenied,
    /// The destination's sidecar denies the call, because of an AuthorizationPolicy.
    AccessDenied,
    /// The proxy answers 401, because a JSON Web Token in the request is not valid.
    TokenRefused,
    /// A waypoint or a gateway ends the call itself, and does not forward it. The outcome's reason shows why.
    NotForwarded,
}

/// One step of `explain`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    pub at: Component,
    /// The decision, such as `no listener for 10.244.1.7:9300`.
    pub decision: String,
    /// The object or default behind the decision, such as `ALLOW_ANY (mesh config)` or
    /// `PeerAuthentication search/default`.
    pub because: String,
    /// The route, the server or the denying policy that `because` names.
    pub object: Option<ObjectField>,
    pub route: Option<Box<RouteResult>>,
}

/// What a route does besides sending the request unchanged to one backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RouteResult {
    /// The destinations that get a share of the calls.
    Split(Vec<RouteDestination>),
    /// The `Location` of the answer.
    Redirect(String),
    /// The parts of the request that change.
    Rewrite { host: Option<Name>, path: Option<Name> },
}

impl Step {
    /// Creates a step without an object.
    pub fn new(at: Component, decision: String, because: String) -> Self {
        Self { at, decision, because, object: None, route: None }
    }
}

/// A component on the path of a call. For a pod in ambient mode, the proxy is ztunnel.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Component {
    /// The application that opens the connection.
    Source,
    SourceProxy,
    Network,
    Waypoint,
    Gateway,
    DestinationProxy,
    /// The application that is called.
    Application,
}

impl Outcome {
    /// Returns whether a gateway ends the call itself.
    pub fn ends_at_gateway(&self) -> bool {
        self.gateways.last().is_some_and(|passage| passage.hop.is_none())
    }

    /// Returns the finding about a call that is delivered.
    pub fn finding(&self) -> Option<(Symptom, &str)> {
        self.caveats.iter().find_map(Caveat::as_finding)
    }

    /// Returns the component at which the call ends.
    pub fn ended_at(&self) -> Component {
        match (&self.path.hop, self.path.arrival) {
            (None, _) => Component::SourceProxy,
            (Some(_), None) if self.reason == Reason::ZtunnelNotServing => Component::DestinationProxy,
            (Some(_), None) => Component::Network,
            (Some(_), Some(arrival)) => arrival.at,
        }
    }
}

impl DestinationArrival {
    /// Creates the result for a connection that no proxy captures at the destination.
    pub(super) fn at_application(end: ArrivalEnd) -> Self {
        Self { captured: false, by_ztunnel: false, end, at: Component::Application }
    }

    /// Creates the result for a connection that the destination's proxy accepts.
    pub(super) fn at_proxy(end: ArrivalEnd) -> Self {
        let at = match end {
            // A proxy that does not terminate mesh mTLS forwards it to the application.
            ArrivalEnd::Delivered | ArrivalEnd::MtlsNotTerminated => Component::Application,
            ArrivalEnd::IdentityMismatch => Component::SourceProxy,
            ArrivalEnd::NoFilterChain
            | ArrivalEnd::HandshakeFails
            | ArrivalEnd::CodecError
            | ArrivalEnd::Stalls
            | ArrivalEnd::PolicyDenied
            | ArrivalEnd::AccessDenied
            | ArrivalEnd::TokenRefused
            | ArrivalEnd::NotForwarded => Component::DestinationProxy,
        };
        Self { captured: true, by_ztunnel: false, end, at }
    }

    /// Creates the result for a connection that ztunnel accepts at the destination.
    pub(super) fn at_ztunnel(end: ArrivalEnd) -> Self {
        Self { by_ztunnel: true, ..Self::at_proxy(end) }
    }

    /// Returns whether the connection gets far enough to be checked against the destination's AuthorizationPolicies.
    ///
    /// The result is also `true` if a client's sidecar sends mutual TLS to ztunnel. ztunnel cannot terminate this TLS,
    /// but it still checks the policies. If they allow the connection, the application gets the encrypted bytes.
    pub(super) fn meets_policies(self) -> bool {
        self.end == ArrivalEnd::Delivered || self.by_ztunnel && self.end == ArrivalEnd::MtlsNotTerminated
    }
}

impl ExpectedPath {
    /// Returns whether the source's proxy sends the connection to a waypoint. The fields `http_chain` and
    /// `proxy_answers` then describe the waypoint instead of the source's proxy.
    pub fn enters_waypoint(&self) -> bool {
        self.proxies.first() == Some(&Component::Waypoint)
    }

    /// Returns whether a proxy accepts the connection that leaves the source: a waypoint, or the destination's proxy.
    pub fn reaches_proxy(&self) -> bool {
        self.arrival.is_some_and(|arrival| arrival.captured || self.enters_waypoint())
    }

    /// Returns whether a waypoint ends the call itself.
    pub fn ends_at_waypoint(&self) -> bool {
        self.arrival.is_some_and(|arrival| arrival.end == ArrivalEnd::NotForwarded && arrival.at == Component::Waypoint)
    }

    pub fn reaches_ztunnel(&self) -> bool {
        self.arrival.is_some_and(|arrival| arrival.by_ztunnel)
    }

    /// Returns whether an Envoy captures the connection at the destination. Unlike ztunnel, Envoy reads TLS and HTTP.
    pub fn reaches_envoy(&self) -> bool {
        self.arrival.is_some_and(|arrival| arrival.captured && !arrival.by_ztunnel)
    }
}

impl ClientBytes {
    /// Creates a ClientHello with this server name, or without one.
    pub fn hello(sni: Option<Name>) -> Self {
        Self::Tls { sni: MaybeKnown::Known(sni), alpn: SmallVec::new() }
    }

    /// Returns the Host of a request, if it is known.
    pub fn host(&self) -> Option<&str> {
        match self {
            ClientBytes::Http { host: MaybeKnown::Known(Some(host)), .. } => Some(host),
            _ => None,
        }
    }

    /// Returns whether this is HTTP without a Host, or with one that Envoy rejects.
    pub(super) fn is_invalid_request(&self) -> bool {
        match self {
            ClientBytes::Http { host: MaybeKnown::Known(host), .. } => !host.as_deref().is_some_and(is_valid_authority),
            _ => false,
        }
    }
}

impl fmt::Display for EnvoyCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "outbound|{}|{}|{}", self.port, self.subset.as_deref().unwrap_or_default(), self.host)
    }
}

impl Component {
    /// Returns the component's name in the JSON output, as in the fields `steps[].at` and `ended_at`.
    pub const fn code(self) -> &'static str {
        match self {
            Component::Source => "source",
            Component::SourceProxy => "source-proxy",
            Component::Network => "network",
            Component::Waypoint => "waypoint",
            Component::Gateway => "gateway",
            Component::DestinationProxy => "destination-proxy",
            Component::Application => "application",
        }
    }
}
