//! Lowers the kinds whose effect is not simulated, such as EnvoyFilter.

use super::security::{lower_selector, lower_targets};
use super::values::{to_labels, to_object_key, to_pattern};
use crate::object::{self, PatchValue};
use tracer_istio::mesh::facts::{self, PatchContext, PatchTarget, TrafficSelector};
use tracer_istio::net::Name;

pub(super) fn lower_envoy_filter(filter: &object::EnvoyFilter) -> facts::EnvoyFilter {
    let object::EnvoyFilter { metadata, spec } = filter;
    let object::EnvoyFilterSpec { workload_selector, target_refs, config_patches } = spec;
    facts::EnvoyFilter {
        key: to_object_key(metadata),
        selector: workload_selector.as_ref().map(|selector| to_labels(&selector.labels)),
        targets: lower_targets(None, target_refs),
        patches: config_patches.iter().map(lower_patch).collect(),
    }
}

fn lower_patch(patch: &object::EnvoyPatch) -> facts::EnvoyPatch {
    let object::EnvoyPatch { apply_to, r#match, patch } = patch;
    let object::EnvoyMatch { context, proxy, listener, route_configuration, cluster } = r#match;
    let neighbour = &*listener.filter_chain.filter.sub_filter.name;
    let target = match &**apply_to {
        _ if is_passive(apply_to, patch, neighbour) => PatchTarget::Passive,
        "HTTP_FILTER" if patch.value == PatchValue::LoginFilter => {
            PatchTarget::LoginFilter { is_late: is_after_policies(&patch.operation, neighbour) }
        }
        "LISTENER" | "LISTENER_FILTER" | "FILTER_CHAIN" => PatchTarget::Listener,
        "NETWORK_FILTER" => PatchTarget::NetworkFilter,
        "HTTP_FILTER" => PatchTarget::HttpFilter,
        "ROUTE_CONFIGURATION" | "VIRTUAL_HOST" | "HTTP_ROUTE" => PatchTarget::Route,
        "CLUSTER" if patch.operation != "ADD" => PatchTarget::Cluster,
        // By themselves, these patches affect no call: they add an Envoy cluster, define configuration for other
        // patches, or change settings of the proxy process.
        "CLUSTER" | "EXTENSION_CONFIG" | "BOOTSTRAP" => PatchTarget::Unused,
        _ => PatchTarget::Other,
    };
    let context = match &**context {
        "SIDECAR_INBOUND" => PatchContext::SidecarInbound,
        "SIDECAR_OUTBOUND" => PatchContext::SidecarOutbound,
        "GATEWAY" | "WAYPOINT" => PatchContext::Gateway,
        _ => PatchContext::Any,
    };
    let (name, port) = match target {
        PatchTarget::Route => (&route_configuration.name, route_configuration.port_number),
        PatchTarget::Cluster => (&cluster.name, cluster.port_number),
        _ => (&listener.name, listener.port_number),
    };
    facts::EnvoyPatch {
        target,
        context,
        proxy_version: to_optional_pattern(&proxy.proxy_version),
        port: to_optional_port(port),
        name: to_optional_pattern(name),
        chain_port: to_optional_port(listener.filter_chain.destination_port),
        chain_sni: to_optional_pattern(&listener.filter_chain.sni),
        virtual_host: to_optional_pattern(&route_configuration.vhost.name),
        service: to_optional_pattern(&cluster.service),
        subset: to_optional_pattern(&cluster.subset),
    }
}

/// Returns whether a patch leaves the outcome of every call as it is. `neighbour` is the HTTP filter that it matches.
fn is_passive(apply_to: &str, patch: &object::PatchOperation, neighbour: &str) -> bool {
    let is_filter = matches!(apply_to, "HTTP_FILTER" | "NETWORK_FILTER");
    let fits = patch.value == PatchValue::PassiveHttpFilter && apply_to == "HTTP_FILTER";
    match (if fits { PatchValue::PassiveFilter } else { patch.value }, &*patch.operation) {
        (PatchValue::PassiveFields, "MERGE") => true,
        (PatchValue::PassiveSettings, "MERGE")
        | (PatchValue::PassiveFilter, "MERGE" | "INSERT_BEFORE" | "INSERT_FIRST") => is_filter,
        // The router must stay the last filter.
        (PatchValue::PassiveFilter, "INSERT_AFTER") => {
            is_filter && !neighbour.is_empty() && !neighbour.ends_with("router")
        }
        (PatchValue::PassiveFilter, "REPLACE") => is_filter && neighbour == "istio.stats",
        _ => false,
    }
}

/// Returns whether an inserted HTTP filter surely runs after the proxy's policies (`buildHTTPConnectionManager`).
fn is_after_policies(operation: &str, neighbour: &str) -> bool {
    matches!(operation, "INSERT_BEFORE" | "INSERT_AFTER")
        && matches!(neighbour.rsplit('.').next(), Some("grpc_stats" | "fault" | "cors" | "stats" | "router"))
}

pub(super) fn lower_wasm_plugin(plugin: &object::WasmPlugin) -> facts::WasmPlugin {
    let object::WasmPlugin { metadata, spec } = plugin;
    let object::WasmPluginSpec { selector, target_ref, target_refs, r#type, phase, r#match } = spec;
    facts::WasmPlugin {
        key: to_object_key(metadata),
        selector: lower_selector(selector.as_ref()),
        targets: lower_targets(target_ref.as_ref(), target_refs),
        is_network_filter: r#type == "NETWORK",
        is_before_policies: is_early_phase(phase),
        traffic: lower_traffic(r#match),
    }
}

pub(super) fn lower_traffic_extension(extension: &object::TrafficExtension) -> facts::WasmPlugin {
    let object::TrafficExtension { metadata, spec } = extension;
    let object::TrafficExtensionSpec { selector, target_refs, wasm, phase, r#match } = spec;
    facts::WasmPlugin {
        key: to_object_key(metadata),
        selector: lower_selector(selector.as_ref()),
        targets: lower_targets(None, target_refs),
        is_network_filter: wasm.r#type == "NETWORK",
        is_before_policies: is_early_phase(phase),
        traffic: lower_traffic(r#match),
    }
}

/// Returns whether a plugin runs before the proxy's AuthorizationPolicies (`buildHTTPConnectionManager`).
fn is_early_phase(phase: &str) -> bool {
    matches!(phase, "AUTHN" | "AUTHZ")
}

fn lower_traffic(matches: &[object::WasmTraffic]) -> Vec<TrafficSelector> {
    let traffic = matches.iter().map(|traffic| TrafficSelector {
        context: match &*traffic.mode {
            "CLIENT" => PatchContext::SidecarOutbound,
            "SERVER" => PatchContext::SidecarInbound,
            _ => PatchContext::Any,
        },
        ports: traffic.ports.iter().filter_map(|port| to_optional_port(port.number)).collect(),
    });
    traffic.collect()
}

fn to_optional_pattern(text: &str) -> Option<Name> {
    (!text.is_empty()).then(|| to_pattern(text))
}

/// Returns `None` if `number` is 0 or is not a valid port. A missing field has the value 0.
fn to_optional_port(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|port| *port != 0)
}

pub(super) fn lower_proxy_config(object::ProxyConfig { metadata, spec }: &object::ProxyConfig) -> facts::ProxyConfig {
    facts::ProxyConfig { key: to_object_key(metadata), selector: lower_selector(spec.selector.as_ref()) }
}
