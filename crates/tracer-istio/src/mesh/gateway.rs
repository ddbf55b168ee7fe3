//! The configuration that istiod builds for an ingress or egress gateway (`docs/gateways.md`).
//!
//! | module | rule |
//! |---|---|
//! | `server` | the servers of Istio's Gateways and the listeners of the Gateway API's, and which of them a pod gets |
//! | `listener_set` | the ListenerSets that a Gateway admits |
//! | `certificate` | whether a server has its certificate |
//! | `attachment` | which routes attach to a server, and which backends they may use |
//! | `listener` | G1 and G2: the filter chains of a port, and the servers that istiod skips |
//! | `virtual_host` | G4: the routes for a request |
//! | `diagnosis` | the object and the field that explain a missing listener, filter chain or virtual host |
//! | `backend` | the same for a missing cluster |
//! | `open_tls` | the servers that can have accepted a TLS connection whose handshake was not seen |
//! | `orphans` | the routes that attach nowhere, and the Gateways without a pod |

pub(crate) mod attachment;
pub(crate) mod backend;
pub(crate) mod certificate;
pub(crate) mod diagnosis;
pub(crate) mod listener;
pub mod listener_set;
pub mod open_tls;
pub mod orphans;
pub(crate) mod server;
pub(crate) mod virtual_host;

pub use server::{find_gateways, is_of_istio};

use super::authorization::matches_pattern;
use super::facts::{
    Attribute, AuthorizationPolicy, Kind, Labels, ObjectKey, Pod, PolicyTarget, RequestAuthentication, RouteDestination,
};
use super::gateway_api::HostRoutes;
use super::index::Index;
use super::proxy_scope::{ProxyScope, is_discovered};
use crate::net::{Ktime, Name};
use std::fmt;

/// A field of an object, such as `spec.gateways` of a VirtualService.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ObjectField {
    pub kind: Kind,
    pub key: ObjectKey,
    /// Empty if the whole object is meant.
    pub path: Name,
}

/// An object with routes, and where they lead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteSummary {
    pub object: ObjectField,
    /// The hosts of the first destinations that the call may be meant for.
    pub backends: Vec<Name>,
}

const MAX_BACKENDS: usize = 8;

impl RouteSummary {
    /// Summarizes routes. Without a chosen `destination`, all of theirs count.
    pub(crate) fn new(index: &Index, routes: &HostRoutes, destination: Option<&RouteDestination>) -> Self {
        let (kind, key) = routes.object();
        let all = routes.destinations().take_while(|_| destination.is_none());
        let hosts = destination.into_iter().chain(all).take(MAX_BACKENDS).filter(|own| !own.host.is_empty());
        let mut backends: Vec<_> =
            hosts.map(|own| index.domain().resolve_short_name(&own.host, &key.namespace)).collect();
        backends.sort_unstable();
        backends.dedup();
        Self { object: ObjectField::new(kind, key, ""), backends }
    }
}

impl ObjectField {
    pub(crate) fn new(kind: Kind, key: &ObjectKey, path: impl Into<Name>) -> Self {
        Self { kind, key: key.clone(), path: path.into() }
    }

    /// Returns the kind as manifests have it.
    pub fn kind_name(&self) -> &'static str {
        self.kind.api_name()
    }
}

impl fmt::Display for ObjectField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.path.is_empty() { "" } else { ", " };
        write!(f, "{} {}{separator}{}", self.kind_name(), self.key, self.path)
    }
}

/// Returns whether a policy or extension of the pod's namespace or of the root namespace applies to the pod
/// (`ShouldAttachPolicy`).
pub(crate) fn is_attached_policy(
    pod: &Pod,
    key: &ObjectKey,
    selector: Option<&Labels>,
    targets: &[PolicyTarget],
) -> bool {
    if targets.is_empty() {
        return selector.is_none_or(|selector| selector.selects(&pod.labels));
    }
    let is_own =
        |target: &PolicyTarget| matches!(target, PolicyTarget::Gateway(name) if pod.gateway_name() == Some(name));
    pod.is_gateway() && key.namespace == pod.key.namespace && targets.iter().any(is_own)
}

/// Returns the policies that a gateway enforces.
pub(crate) fn find_gateway_policies<'a>(
    scope: &ProxyScope<'a>,
) -> (Vec<&'a AuthorizationPolicy>, Vec<&'a RequestAuthentication>) {
    let ProxyScope { index, proxy: pod, mesh, .. } = *scope;
    let own = Some(&pod.key.namespace).filter(|own| **own != mesh.root_namespace);
    let namespaces =
        || [Some(&mesh.root_namespace), own].into_iter().flatten().filter(|own| is_discovered(index, mesh, own));
    let policies = namespaces().flat_map(|own| index.authorization_policies_for(own, &pod.labels));
    let rules = namespaces().flat_map(|own| index.request_authentications_for(own, &pod.labels));
    (
        policies
            .filter(|own| !own.dry_run && is_attached_policy(pod, &own.key, own.selector.as_ref(), &own.targets))
            .collect(),
        rules.filter(|own| is_attached_policy(pod, &own.key, own.selector.as_ref(), &own.targets)).collect(),
    )
}

/// Returns whether a policy of a gateway can treat a Host with a port differently from `host` alone. Routes ignore the port.
pub fn checks_port_of_host(index: &Index, pod: &Pod, host: &str, as_of: Ktime) -> bool {
    let (policies, _) = find_gateway_policies(&ProxyScope::new(index, pod, as_of));
    let rules = policies.iter().flat_map(|policy| &policy.rules);
    let of_host =
        rules.flat_map(|rule| rule.to.iter().flatten()).filter(|condition| condition.attribute == Attribute::Host);
    let with_port = format!("{host}:0");
    let has =
        |values: &[Name], host: &str| values.iter().any(|value| matches_pattern(&value.to_ascii_lowercase(), host));
    of_host
        .flat_map(|condition| [&condition.values, &condition.not_values])
        .any(|values| has(values, host) != has(values, &with_port))
}
