//! Caveats: reasons why a simulated outcome may be wrong, such as a missing mesh configuration, an unchecked version of
//! Istio, or an EnvoyFilter.

pub(super) mod releases;

use super::access;
use super::context::{ArrivalDecision, CallContext, HopEndpoint, SourceCapture, SourcePath, Trace};
use super::first_bytes::sni_of;
use super::outcome::{ArrivalEnd, Caveat};
use crate::mesh::extensions::{self, UsedCluster, UsedConfiguration, UsedRoutes};
use crate::mesh::facts::{Enrolment, Kind, PatchContext, Pod};
use crate::mesh::gateway::is_attached_policy;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::mesh::release;
use crate::mesh::waypoint::WaypointScope;
use crate::mesh::xds::inbound::DeclaringObject;
use crate::mesh::xds::listener::ListenerBind;
use std::sync::Arc;

/// Adds caveats about the source's pod and about `pods`, the possible destinations of the call. A pod causes a caveat
/// if the facts lack the mesh configuration of its revision, or if the simulation was not checked against its version
/// of Istio. The differences between releases that touch the path are caveats too.
pub(super) fn add_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'_, T>,
    pods: impl Iterator<Item = &'a Arc<Pod>> + Clone,
) {
    for pod in context.source.into_iter().chain(pods) {
        let revision = context.index.missing_revision(pod);
        let missing_revision = revision.map(|revision| Caveat::missing_revision(&pod.key, revision));
        path.caveats.extend(missing_revision.filter(|caveat| !path.caveats.contains(caveat)));
        if *pod.enrolment == Enrolment::None {
            continue;
        }
        let istiod = &context.index.revision_of(pod).istiod.version;
        // istiod writes the configuration, also for an older proxy.
        let proxy = release::proxy_version(pod).filter(|tag| istiod.is_none() || !release::is_too_old(tag));
        let versions = istiod.iter().chain(proxy);
        for version in versions.filter(|version| !release::is_checked(version)) {
            let caveat = Caveat::UncheckedVersion(version.clone());
            if !path.caveats.iter().any(|known| caveat.repeats(known)) {
                path.caveats.push(caveat);
            }
        }
    }
    let mut differences = releases::find_route_caveats(context, &path.sends, &path.decisions);
    differences.retain(|caveat| !path.caveats.contains(caveat));
    path.caveats.extend(differences);
}

/// Returns a caveat for each EnvoyFilter and WasmPlugin that this path depends on. Such an object changes a part of the
/// proxy configuration that the call uses, but the simulation ignores this change.
pub(super) fn find_extension_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    endpoints: &[&HopEndpoint<'a>],
    arrival: Option<&ArrivalDecision<'a>>,
) -> Vec<Caveat> {
    let mut caveats = Vec::new();
    if !context.index.has_extensions() {
        return caveats;
    }
    if let Some(pod) = context.source.filter(|_| path.decisions.capture.is_envoy()) {
        let opens_connection = !endpoints.is_empty();
        add_pod_extensions(context, pod, &outbound_configuration(context, path, pod, opens_connection), &mut caveats);
    }
    if let Some(arrival) = arrival.filter(|arrival| arrival.arrival.captured) {
        for endpoint in endpoints {
            // ztunnel reads neither EnvoyFilters nor WasmPlugins.
            if let Some(pod) = endpoint.pod.filter(|pod| !matches!(*pod.enrolment, Enrolment::Ambient(_))) {
                add_pod_extensions(context, pod, &inbound_configuration(path, endpoint, pod, arrival), &mut caveats);
            }
        }
    }
    let mut known = rustc_hash::FxHashSet::default();
    caveats.retain(|caveat| known.insert(caveat.clone()));
    caveats
}

/// Returns a caveat for each EnvoyFilter and WasmPlugin whose `targetRefs` name the waypoint or the called Service. The
/// `match` conditions of these objects are not evaluated, because a waypoint's listeners differ from those of a
/// sidecar.
pub(super) fn find_waypoint_extension_caveats<'a>(
    scope: &WaypointScope<'_, 'a>,
    service: Option<&'a RegistryService>,
) -> Vec<Caveat> {
    let index = scope.proxy.index;
    let attached = scope.policy_namespaces(service).into_iter().flat_map(|namespace| {
        let filters = index.envoy_filters(namespace).iter().filter(|filter| !filter.is_passive());
        let filters = filters.map(|filter| (Kind::EnvoyFilter, &filter.key, &filter.targets));
        filters.chain(index.plugins(namespace).map(|(kind, plugin)| (kind, &plugin.key, &plugin.targets)))
    });
    attached
        .filter(|(_, key, targets)| scope.is_target(key, targets, service))
        .map(|(kind, key, _)| Caveat::WaypointExtension { kind, key: key.clone() })
        .collect()
}

fn add_pod_extensions(context: &CallContext<'_>, pod: &Pod, used: &UsedConfiguration<'_>, caveats: &mut Vec<Caveat>) {
    let index = context.index;
    let root = &ProxyScope::new(index, pod, context.as_of).mesh.root_namespace;
    let own = (*root != pod.key.namespace).then_some(&pod.key.namespace);
    for namespace in [Some(root), own].into_iter().flatten() {
        let filters = index.envoy_filters(namespace).iter().filter(|filter| {
            is_attached_policy(pod, &filter.key, filter.selector.as_ref(), &filter.targets)
                && extensions::changes_configuration(filter, used)
        });
        let plugins = index.plugins(namespace).filter(|(_, plugin)| {
            is_attached_policy(pod, &plugin.key, plugin.selector.as_ref(), &plugin.targets)
                && extensions::handles_traffic(plugin, used)
        });
        let filters = filters.map(|filter| (Kind::EnvoyFilter, &filter.key));
        for (kind, key) in filters.chain(plugins.map(|(kind, plugin)| (kind, &plugin.key))) {
            caveats.push(Caveat::Extension { kind, key: key.clone(), pod: pod.key.name.clone() });
        }
    }
}

fn outbound_configuration<'p, T>(
    context: &CallContext<'p>,
    path: &'p SourcePath<'_, T>,
    pod: &'p Pod,
    opens_connection: bool,
) -> UsedConfiguration<'p> {
    let (to, decisions) = (context.to, &path.decisions);
    let is_gateway = decisions.capture == SourceCapture::Gateway;
    let (listener, port) = match decisions.bind.or(is_gateway.then_some(ListenerBind::Wildcard)) {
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
    // If no listener or virtual host matches, `outboundTrafficPolicy` selects one of three Envoy clusters. If the
    // policy blocks an HTTP request, the proxy answers the request itself and uses no cluster.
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
    // With ALLOW_ANY_DYNAMIC_DNS, the listener `virtualOutbound` handles requests as HTTP. Such a request passes
    // through HTTP filters, although `decisions.route_configuration` is `None`. The simulation leaves this field empty
    // because istiod applies no route patches to that listener (`buildAllowAnyDynamicDNSHTTPFilterChain`).
    let is_catch_all_request = decisions.took_http_chain && decisions.by_outbound_policy;
    UsedConfiguration {
        direction: if is_gateway { PatchContext::Gateway } else { PatchContext::SidecarOutbound },
        // The facts lack the version of a gateway, which usually is that of its istiod.
        proxy_version: if is_gateway {
            context.index.revision_of(pod).istiod.version.as_deref()
        } else {
            proxy_version(pod)
        },
        listener,
        port,
        has_chain: true,
        sni: sni_of(&path.sends),
        has_http_filters: is_catch_all_request
            || is_gateway && decisions.took_http_chain
            || decisions.route_configuration.is_some(),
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
