//! Finds the EnvoyFilters and WasmPlugins that affect a call, because they change a part of the proxy configuration
//! that the call uses. The simulation does not apply these objects, so each of them becomes a caveat.

use super::access;
use super::context::{CallContext, SourceCapture, SourcePath, Trace};
use super::destination::ArrivalDecision;
use super::first_bytes::sni_of;
use super::hop::HopEndpoint;
use super::outcome::{ArrivalEnd, Caveat};
use crate::mesh::extensions::{self, UsedCluster, UsedConfiguration, UsedRoutes};
use crate::mesh::facts::{Enrolment, Kind, PatchContext, Pod};
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::mesh::waypoint::WaypointScope;
use crate::mesh::xds::inbound::DeclaringObject;
use crate::mesh::xds::listener::ListenerBind;

/// Returns a caveat for each EnvoyFilter and WasmPlugin that this path depends on.
pub(super) fn find_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoints: &[&HopEndpoint<'a>],
    arrival: Option<&ArrivalDecision<'a>>,
) -> Vec<Caveat> {
    let mut caveats = Vec::new();
    if !context.index.has_extensions() {
        return caveats;
    }
    if let Some(pod) = context.source.filter(|_| path.decisions.capture == SourceCapture::Sidecar) {
        let opens_connection = !endpoints.is_empty();
        add_caveats(context, pod, &outbound_configuration(context, path, pod, opens_connection), &mut caveats);
    }
    if let Some(arrival) = arrival.filter(|arrival| arrival.arrival.captured) {
        for endpoint in endpoints {
            // ztunnel reads neither EnvoyFilters nor WasmPlugins.
            if let Some(pod) = endpoint.pod.filter(|pod| !matches!(*pod.enrolment, Enrolment::Ambient(_))) {
                add_caveats(context, pod, &inbound_configuration(path, endpoint, pod, arrival), &mut caveats);
            }
        }
    }
    caveats
}

/// Returns a caveat for each EnvoyFilter and WasmPlugin whose `targetRefs` name the waypoint or the called Service.
/// The conditions of their patches are not evaluated, because a waypoint's listeners differ from those of a sidecar.
pub(super) fn find_waypoint_caveats<'a>(
    scope: &WaypointScope<'_, 'a>,
    service: Option<&'a RegistryService>,
) -> Vec<Caveat> {
    let index = scope.proxy.index;
    let attached = scope.policy_namespaces(service).into_iter().flat_map(|namespace| {
        let filters = index.envoy_filters(namespace).iter();
        let filters = filters.map(|filter| (Kind::EnvoyFilter, &filter.key, &filter.targets));
        let plugins = index.wasm_plugins(namespace).iter();
        filters.chain(plugins.map(|plugin| (Kind::WasmPlugin, &plugin.key, &plugin.targets)))
    });
    attached
        .filter(|(_, key, targets)| scope.is_target(key, targets, service))
        .map(|(kind, key, _)| Caveat::WaypointExtension { kind, key: key.clone() })
        .collect()
}

fn add_caveats(context: &CallContext<'_>, pod: &Pod, used: &UsedConfiguration<'_>, caveats: &mut Vec<Caveat>) {
    let index = context.index;
    let root = &ProxyScope::new(index, pod, context.as_of).mesh.root_namespace;
    let own = (*root != pod.key.namespace).then_some(&pod.key.namespace);
    for namespace in [Some(root), own].into_iter().flatten() {
        let filters = index.envoy_filters(namespace).iter().filter(|filter| {
            filter.targets.is_empty()
                && extensions::selects(filter.selector.as_ref(), &pod.labels)
                && extensions::changes_configuration(filter, used)
        });
        let plugins = index.wasm_plugins(namespace).iter().filter(|plugin| {
            plugin.targets.is_empty()
                && extensions::selects(plugin.selector.as_ref(), &pod.labels)
                && extensions::handles_traffic(plugin, used)
        });
        let filters = filters.map(|filter| (Kind::EnvoyFilter, &filter.key));
        for (kind, key) in filters.chain(plugins.map(|plugin| (Kind::WasmPlugin, &plugin.key))) {
            let caveat = Caveat::Extension { kind, key: key.clone(), pod: pod.key.name.clone() };
            if !caveats.contains(&caveat) {
                caveats.push(caveat);
            }
        }
    }
}

fn outbound_configuration<'p, T>(
    context: &CallContext<'_>,
    path: &'p SourcePath<'_, T>,
    pod: &'p Pod,
    opens_connection: bool,
) -> UsedConfiguration<'p> {
    let (to, decisions) = (context.to, &path.decisions);
    let (listener, port) = match decisions.bind {
        Some(ListenerBind::Exact) => (format!("{}_{}", to.ip, to.port), Some(to.port)),
        Some(ListenerBind::Wildcard) => (format!("0.0.0.0_{}", to.port), Some(to.port)),
        Some(ListenerBind::CatchAll) | None => ("virtualOutbound".to_owned(), None),
    };
    let cluster = decisions.cluster.as_ref().map(|cluster| {
        let envoy_cluster = cluster.envoy_cluster();
        UsedCluster {
            name: envoy_cluster.to_string(),
            service: Some(&cluster.service.hostname),
            port: Some(envoy_cluster.port),
            subset: cluster.subset.as_deref().unwrap_or_default(),
        }
    });
    // The outbound policy leads to one of three clusters. If the proxy answers an HTTP request itself, there is no
    // cluster.
    let uses_dynamic_dns = || ProxyScope::new(context.index, pod, context.as_of).uses_dynamic_dns();
    let by_policy = match (opens_connection, decisions.took_http_chain) {
        (true, true) if uses_dynamic_dns() => Some("AllowAnyDynamicDNSCluster"),
        (true, _) => Some("PassthroughCluster"),
        (false, false) => Some("BlackHoleCluster"),
        (false, true) => None,
    };
    let by_policy = by_policy.filter(|_| decisions.by_outbound_policy);
    let cluster =
        cluster.or(by_policy.map(|name| UsedCluster { name: name.to_owned(), service: None, port: None, subset: "" }));
    // With ALLOW_ANY_DYNAMIC_DNS, `virtualOutbound` has HTTP filters too. istiod does not patch its routes, so no route
    // configuration is recorded (`buildAllowAnyDynamicDNSHTTPFilterChain`).
    let is_catch_all_request = decisions.took_http_chain && decisions.by_outbound_policy;
    UsedConfiguration {
        direction: PatchContext::SidecarOutbound,
        proxy_version: proxy_version(pod),
        listener,
        port,
        has_chain: true,
        sni: sni_of(&path.sends),
        has_http_filters: is_catch_all_request || decisions.route_configuration.is_some(),
        routes: decisions.route_configuration.clone(),
        cluster,
    }
}

fn inbound_configuration<'p, T>(
    path: &'p SourcePath<'_, T>,
    endpoint: &HopEndpoint<'_>,
    pod: &'p Pod,
    arrival: &ArrivalDecision<'p>,
) -> UsedConfiguration<'p> {
    let number = endpoint.address.port;
    let port = arrival.port.map(|_| number);
    // All undeclared ports share one cluster and one route configuration (`buildInboundPassthroughChains`).
    let name = if port.is_some() { format!("inbound|{number}||") } else { "InboundPassthroughCluster".to_owned() };
    let has_chain = arrival.arrival.end != ArrivalEnd::NoFilterChain;
    let is_http = has_chain && access::reads_http(path, endpoint.encryption, arrival);
    let service = match arrival.port.map(|port| port.declared_by) {
        Some(DeclaringObject::Service(service)) => Some(&service.hostname),
        Some(DeclaringObject::Sidecar(_)) | None => None,
    };
    UsedConfiguration {
        direction: PatchContext::SidecarInbound,
        proxy_version: proxy_version(pod),
        listener: "virtualInbound".to_owned(),
        port,
        has_chain,
        sni: None,
        has_http_filters: is_http,
        routes: is_http.then(|| UsedRoutes {
            name: name.clone(),
            port,
            virtual_host: format!("inbound|http|{}", port.unwrap_or(0)),
        }),
        cluster: has_chain.then_some(UsedCluster { name, service, port, subset: "" }),
    }
}

fn proxy_version(pod: &Pod) -> Option<&str> {
    match &*pod.enrolment {
        Enrolment::Sidecar(proxy) => proxy.version.as_deref(),
        Enrolment::Gateway | Enrolment::Ambient(_) | Enrolment::None => None,
    }
}
