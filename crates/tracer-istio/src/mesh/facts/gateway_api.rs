//! Routes of the Gateway API whose `parentRefs` name a Service or ServiceEntry instead of a Gateway.

use super::{HttpMatch, ObjectKey, RouteTimeouts, Timestamp};
use crate::net::Name;

/// An HTTPRoute, GRPCRoute, TCPRoute or TLSRoute.
#[derive(Clone, PartialEq, Debug)]
pub struct GatewayRoute {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub parents: Vec<RouteParent>,
    pub rules: GatewayRouteRules,
}

/// The Service or ServiceEntry to which a route applies.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct RouteParent {
    pub kind: RouteParentKind,
    pub key: ObjectKey,
    /// `None`: all ports.
    pub port: Option<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum RouteParentKind {
    Service,
    ServiceEntry,
}

/// The rules of a route. HTTPRoutes and GRPCRoutes both use the variant `Http`.
#[derive(Clone, PartialEq, Debug)]
pub enum GatewayRouteRules {
    Http(Vec<GatewayHttpRule>),
    /// The backends of each rule.
    Tcp(Vec<Vec<RouteBackend>>),
    Tls {
        /// If empty, the hosts of the parent apply.
        hostnames: Vec<Name>,
        /// The backends of each rule.
        rules: Vec<Vec<RouteBackend>>,
    },
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct GatewayHttpRule {
    /// One of these must match. If empty, the rule matches every request.
    pub matches: Vec<HttpMatch>,
    pub backends: Vec<RouteBackend>,
    /// The HTTP status code of the rule's `RequestRedirect` filter.
    pub redirect: Option<u16>,
    /// The rule changes the Host, the path or headers.
    pub rewrites: bool,
    pub timeouts: RouteTimeouts,
}

/// A destination of a route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteBackend {
    pub host: BackendHost,
    pub port: u16,
    pub weight: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackendHost {
    Service(ObjectKey),
    /// A backend of the kind `Hostname`, which Istio adds to the Gateway API.
    Hostname(Name),
    /// A kind that Istio does not support as a backend.
    Unsupported,
}
