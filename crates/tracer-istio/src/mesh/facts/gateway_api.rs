//! Routes and policies of the Gateway API.

use super::{AuthorityRef, ClientTls, HttpMatch, Kind, Manager, ObjectKey, RouteEffects, RouteTimeouts, Timestamp};
use crate::net::Name;
use std::sync::Arc;

/// An HTTPRoute, GRPCRoute, TCPRoute or TLSRoute.
#[derive(Clone, PartialEq, Debug)]
pub struct GatewayRoute {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub parents: Vec<RouteParent>,
    pub gateways: Vec<GatewayParent>,
    /// If empty, the hosts of the parent apply. For a parent in `parents`, only a TLSRoute uses them.
    pub hostnames: Vec<Name>,
    pub rules: GatewayRouteRules,
    pub manager: Option<Manager>,
}

/// A Gateway or a ListenerSet in the `parentRefs` of a route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayParent {
    /// The position in `parentRefs`.
    pub position: usize,
    /// `Kind::Gateway` or `Kind::ListenerSet`.
    pub kind: Kind,
    pub key: ObjectKey,
    /// The name of a listener. `None`: all listeners.
    pub section: Option<Name>,
    /// `None`: all ports.
    pub port: Option<u16>,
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
    /// The backends of each rule.
    Tls(Vec<Vec<RouteBackend>>),
}

impl GatewayRouteRules {
    /// Returns whether istiod ignores the route, because it has no valid rules.
    pub fn is_ignored(&self) -> bool {
        matches!(self, Self::Http(rules) if rules.is_empty())
    }

    /// Returns the backends of all rules.
    pub fn backends(&self) -> impl Iterator<Item = &RouteBackend> {
        let (http, streams): (&[_], &[_]) = match self {
            Self::Http(rules) => (rules, &[]),
            Self::Tcp(rules) | Self::Tls(rules) => (&[], rules),
        };
        http.iter().flat_map(|rule| &rule.backends).chain(streams.iter().flatten())
    }
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct GatewayHttpRule {
    /// One of these must match. If empty, the rule matches every request.
    pub matches: Vec<HttpMatch>,
    pub backends: Vec<RouteBackend>,
    /// The HTTP status code of the rule's `RequestRedirect` filter.
    pub redirect: Option<u16>,
    pub effects: Option<Arc<RouteEffects>>,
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
    /// A backend that Istio supports and that is not simulated, as `KIND/NAME`.
    Unsimulated(Name),
    /// A kind that Istio does not support as a backend.
    Unsupported,
}

/// The kind `BackendTLSPolicy` of the Gateway API. istiod turns it into a DestinationRule with the TLS mode SIMPLE.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackendTlsPolicy {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub targets: Vec<BackendTlsTarget>,
    /// The `tls` of that DestinationRule.
    pub tls: ClientTls,
    /// `None`: the authorities of the system.
    pub authority: Option<AuthorityRef>,
    /// Whether the status shows that istiod cannot resolve `authority`.
    pub is_unresolved: bool,
}

/// A Service or ServiceEntry in the namespace of a [`BackendTlsPolicy`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackendTlsTarget {
    pub kind: Name,
    pub name: Name,
    /// The name of a port. `None`: all ports.
    pub port: Option<Name>,
}
