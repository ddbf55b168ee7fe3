//! The kinds whose effect is not simulated: EnvoyFilter, WasmPlugin, TrafficExtension and ProxyConfig.
//! If such an object may affect a call, `explain` names the object as a caveat.

use super::{Labels, ObjectKey, PolicyTarget};
use crate::net::Name;

/// The Istio kind `EnvoyFilter`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EnvoyFilter {
    pub key: ObjectKey,
    /// If `None` or empty, the object applies to its whole namespace, or to the whole mesh if it is in the root
    /// namespace.
    pub selector: Option<Labels>,
    /// `targetRefs`. If there are any, the object applies to waypoints or gateways, and never to a sidecar.
    pub targets: Vec<PolicyTarget>,
    pub patches: Vec<EnvoyPatch>,
}

impl EnvoyFilter {
    /// Returns whether the object leaves the outcome of every call as it is.
    pub fn is_passive(&self) -> bool {
        !self.patches.is_empty() && self.patches.iter().all(|patch| patch.target == PatchTarget::Passive)
    }
}

/// A patch of an EnvoyFilter, with the conditions under which it applies. A condition that is `None` always holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EnvoyPatch {
    pub target: PatchTarget,
    pub context: PatchContext,
    /// A regular expression for the version of the proxy.
    pub proxy_version: Option<Name>,
    /// The port of the listener, route configuration or cluster.
    pub port: Option<u16>,
    /// The name of the listener, route configuration or cluster.
    pub name: Option<Name>,
    /// `listener.filterChain.destinationPort`
    pub chain_port: Option<u16>,
    /// `listener.filterChain.sni`
    pub chain_sni: Option<Name>,
    pub virtual_host: Option<Name>,
    /// `cluster.service`
    pub service: Option<Name>,
    /// `cluster.subset`
    pub subset: Option<Name>,
}

/// The part of the configuration that a patch changes (`applyTo`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PatchTarget {
    /// A listener, its listener filters or filter chains.
    Listener,
    NetworkFilter,
    HttpFilter,
    /// An HTTP filter that may add a token or other headers to a request, such as `ext_authz`.
    LoginFilter {
        /// Whether it runs after the policies of its own proxy.
        is_late: bool,
    },
    /// A route configuration, virtual host or route.
    Route,
    Cluster,
    /// Any other target. Such a patch may affect any call.
    Other,
    /// A patch that affects no call by itself, such as a patch that adds an Envoy cluster.
    Unused,
    /// A patch that only logs, counts, traces or sets headers of answers.
    Passive,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PatchContext {
    Any,
    SidecarInbound,
    SidecarOutbound,
    /// A gateway or waypoint.
    Gateway,
}

/// The Istio kind `WasmPlugin`, or a `TrafficExtension`, which selects its traffic in the same way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WasmPlugin {
    pub key: ObjectKey,
    /// If `None` or empty, the object applies to its whole namespace, or to the whole mesh if it is in the root
    /// namespace.
    pub selector: Option<Labels>,
    /// `targetRefs`. If there are any, the object applies to waypoints or gateways, and never to a sidecar.
    pub targets: Vec<PolicyTarget>,
    /// Whether the plugin has `type: NETWORK`, which means that it handles whole connections. Plugins of all other
    /// types handle HTTP requests.
    pub is_network_filter: bool,
    /// Whether its `phase` lets the plugin change a request before the proxy's AuthorizationPolicies see it.
    pub is_before_policies: bool,
    /// The plugin handles traffic that matches at least one of these selectors. If the list is empty, the plugin
    /// handles all traffic.
    pub traffic: Vec<TrafficSelector>,
}

/// The traffic that a WasmPlugin handles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrafficSelector {
    pub context: PatchContext,
    /// Empty: all ports.
    pub ports: Vec<u16>,
}

/// The kind `ProxyConfig`. Its variables are among the fields that are unknown or not simulated.
#[derive(Clone, PartialEq, Debug)]
pub struct ProxyConfig {
    pub key: ObjectKey,
    pub selector: Option<Labels>,
}
