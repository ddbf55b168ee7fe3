//! Finds out whether an EnvoyFilter or a WasmPlugin changes the part of Envoy's configuration that a call uses (Istio's
//! package `networking/core/envoyfilter`).
//!
//! The effect of these objects is not simulated. An answer of `explain` only names them as caveats.

use super::facts::{ControlPlane, EnvoyFilter, EnvoyPatch, PatchContext, PatchTarget, WasmPlugin};
use super::request::matches_regex;
use crate::net::{INBOUND_PORT, Name, OUTBOUND_PORT};

/// The part of a proxy's configuration that one connection uses.
#[derive(Clone, Debug)]
pub(crate) struct UsedConfiguration<'a> {
    /// `SidecarOutbound` or `SidecarInbound`.
    pub(crate) direction: PatchContext,
    pub(crate) proxy_version: Option<&'a str>,
    pub(crate) listener: String,
    /// The port of the listener. For the listener `virtualInbound`, which serves all ports, this field is the port of
    /// the filter chain.
    pub(crate) port: Option<u16>,
    /// Whether a filter chain of the listener accepts the connection.
    pub(crate) has_chain: bool,
    /// The server name that the client sends.
    pub(crate) sni: Option<Name>,
    /// Whether the connection passes through the HTTP filters.
    pub(crate) has_http_filters: bool,
    /// `None` if the connection uses no route configuration that an EnvoyFilter can change.
    pub(crate) routes: Option<UsedRoutes>,
    /// `None` if the proxy opens no connection.
    pub(crate) cluster: Option<UsedCluster<'a>>,
}

/// The route configuration of an HTTP request.
#[derive(Clone, Debug)]
pub(crate) struct UsedRoutes {
    pub(crate) name: String,
    pub(crate) port: Option<u16>,
    pub(crate) virtual_host: String,
}

#[derive(Clone, Debug)]
pub(crate) struct UsedCluster<'a> {
    pub(crate) name: String,
    pub(crate) service: Option<&'a Name>,
    pub(crate) port: Option<u16>,
    pub(crate) subset: &'a str,
}

/// Returns whether a patch of the EnvoyFilter changes the configuration in `used`.
pub(crate) fn changes_configuration(filter: &EnvoyFilter, used: &UsedConfiguration<'_>) -> bool {
    filter.patches.iter().any(|patch| applies(patch, used))
}

/// Returns whether the plugin handles this connection (`MatchListener` in Istio's `extension.go`).
pub(crate) fn handles_traffic(plugin: &WasmPlugin, used: &UsedConfiguration<'_>) -> bool {
    (plugin.is_network_filter && used.has_chain || used.has_http_filters)
        && selects_traffic(plugin, used.direction, used.port)
}

/// Returns whether the `match` of a plugin covers a listener.
pub(crate) fn selects_traffic(plugin: &WasmPlugin, direction: PatchContext, port: Option<u16>) -> bool {
    // For a plugin, a gateway is a client.
    let mode = if direction == PatchContext::Gateway { PatchContext::SidecarOutbound } else { direction };
    plugin.traffic.is_empty()
        || plugin.traffic.iter().any(|selector| {
            has_direction(selector.context, mode)
                && (selector.ports.is_empty() || port.is_some_and(|port| selector.ports.contains(&port)))
        })
}

fn has_direction(context: PatchContext, direction: PatchContext) -> bool {
    context == PatchContext::Any || context == direction
}

fn applies(patch: &EnvoyPatch, used: &UsedConfiguration<'_>) -> bool {
    // A proxy reports its release to istiod, even if its image hides it.
    let release = used.proxy_version.filter(|tag| ControlPlane::is_release(tag));
    let is_version = |regex: &Name| release.is_none_or(|version| matches_version(regex, version));
    if !has_direction(patch.context, used.direction) || !patch.proxy_version.as_ref().is_none_or(is_version) {
        return false;
    }
    match patch.target {
        PatchTarget::Listener => matches_listener(patch, used),
        PatchTarget::NetworkFilter => used.has_chain && matches_listener(patch, used),
        PatchTarget::HttpFilter | PatchTarget::LoginFilter { .. } => {
            used.has_http_filters && matches_listener(patch, used)
        }
        // The names of a gateway's route configurations are not compared.
        PatchTarget::Route if used.direction == PatchContext::Gateway => used.has_http_filters,
        PatchTarget::Route => used.routes.as_ref().is_some_and(|routes| matches_routes(patch, routes)),
        PatchTarget::Cluster => used.cluster.as_ref().is_some_and(|cluster| matches_cluster(patch, cluster)),
        PatchTarget::Other => true,
        PatchTarget::Unused | PatchTarget::Passive => false,
    }
}

/// Returns whether a regular expression matches a part of the version, as Go's `MatchString` does. An invalid
/// expression counts as a match, so that the EnvoyFilter still appears as a caveat.
fn matches_version(regex: &str, version: &str) -> bool {
    matches_regex(&format!(".*(?:{regex}).*"), version).unwrap_or(true) || matches_regex(regex, version).unwrap_or(true)
}

fn matches_listener(patch: &EnvoyPatch, used: &UsedConfiguration<'_>) -> bool {
    // The filter chains of outbound calls have no destination port, so a patch with a `chain_port` can match only
    // inbound calls.
    let is_inbound = used.direction == PatchContext::SidecarInbound;
    // Normally, the port of a patch must equal `used.port`. A patch that changes the listener itself may instead name
    // the port of the virtual listener, such as 15006 for `virtualInbound` (Istio's `listenerMatch`).
    let own_port = virtual_listener_port(&used.listener).filter(|_| patch.target == PatchTarget::Listener);
    patch.name.as_ref().is_none_or(|name| **name == *used.listener)
        && patch.port.is_none_or(|port| used.port == Some(port) || own_port == Some(port))
        && patch.chain_port.is_none_or(|port| is_inbound && used.port == Some(port))
        && patch.chain_sni.as_ref().is_none_or(|sni| used.sni.as_ref() == Some(sni))
}

/// Returns the default port of a virtual listener, or `None` for any other listener.
fn virtual_listener_port(listener: &str) -> Option<u16> {
    match listener {
        "virtualOutbound" => Some(OUTBOUND_PORT),
        "virtualInbound" => Some(INBOUND_PORT),
        _ => None,
    }
}

fn matches_routes(patch: &EnvoyPatch, routes: &UsedRoutes) -> bool {
    patch.name.as_ref().is_none_or(|name| **name == *routes.name)
        && patch.port.is_none_or(|port| routes.port == Some(port))
        && patch.virtual_host.as_ref().is_none_or(|host| **host == *routes.virtual_host)
}

fn matches_cluster(patch: &EnvoyPatch, cluster: &UsedCluster<'_>) -> bool {
    if let Some(name) = &patch.name {
        return **name == *cluster.name;
    }
    patch.subset.as_ref().is_none_or(|subset| **subset == *cluster.subset)
        && patch.service.as_ref().is_none_or(|service| cluster.service == Some(service))
        && patch.port.is_none_or(|port| cluster.port == Some(port))
}
