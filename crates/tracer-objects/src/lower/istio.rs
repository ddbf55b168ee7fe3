//! Lowers Istio's networking kinds.

use super::limits::{lower_pool, lower_route_timeout};
use super::managed_by::find_manager;
use super::route_effects::{lower_istio_effects, parse_string_match};
use super::values::{
    ValueParser, parse_export_to, to_labels, to_name, to_names, to_object_key, to_optional_name, to_patterns,
};
use crate::object;
use std::collections::BTreeMap;
use std::net::IpAddr;
use tracer_istio::mesh::facts::{
    self, ClientTls, ClientTlsMode, FaultAbort, IstioPort, ObjectKey, OutboundPolicy, ServiceEntryLocation,
    ServiceEntryResolution, StringMatch,
};
use tracer_istio::net::Name;

/// The modes of `outboundTrafficPolicy`. A missing mode is `REGISTRY_ONLY`, the zero value of Istio's enumeration.
pub(super) const MESH_OUTBOUND_MODES: [(&str, OutboundPolicy); 4] = [
    ("", OutboundPolicy::RegistryOnly),
    ("REGISTRY_ONLY", OutboundPolicy::RegistryOnly),
    ("ALLOW_ANY", OutboundPolicy::AllowAny),
    ("ALLOW_ANY_DYNAMIC_DNS", OutboundPolicy::AllowAnyDynamicDns),
];
/// The modes that a Sidecar may set: all except `ALLOW_ANY_DYNAMIC_DNS` (`validateSidecarOutboundTrafficPolicy`).
const SIDECAR_OUTBOUND_MODES: &[(&str, OutboundPolicy)] = MESH_OUTBOUND_MODES.split_at(3).0;

/// The statuses of gRPC that stand for another status of HTTP than 500.
const GRPC_STATUSES: [(&str, u16); 13] = [
    ("CANCELLED", 499),
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 409),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 409),
    ("OUT_OF_RANGE", 400),
    ("UNIMPLEMENTED", 501),
    ("UNAVAILABLE", 503),
    ("UNAUTHENTICATED", 401),
];

pub(super) fn parse_outbound_policy(
    field: &str,
    mode: &str,
    known: &[(&str, OutboundPolicy)],
    values: &mut ValueParser,
) -> OutboundPolicy {
    values.parse_enum(field, mode, known).unwrap_or(OutboundPolicy::Unknown)
}

pub(super) fn lower_destination_rule(
    rule: &object::DestinationRule,
    values: &mut ValueParser,
) -> facts::DestinationRule {
    let object::DestinationRule { metadata, spec } = rule;
    let object::DestinationRuleSpec { host, export_to, workload_selector, traffic_policy, subsets } = spec;
    let subsets = subsets.iter().map(|subset| facts::Subset {
        name: to_name(&subset.name),
        labels: to_labels(&subset.labels),
        traffic_policy: subset.traffic_policy.as_ref().map(|policy| lower_traffic_policy(policy, values)),
    });
    facts::DestinationRule {
        key: to_object_key(metadata),
        manager: find_manager(metadata),
        host: to_name(host),
        export_to: parse_export_to(export_to.iter().map(String::as_str), &metadata.namespace),
        workload_selector: workload_selector.as_ref().map(|selector| to_labels(&selector.match_labels)),
        subsets: subsets.collect(),
        traffic_policy: traffic_policy.as_ref().map(|policy| lower_traffic_policy(policy, values)),
        created: values.parse_creation_time(metadata),
    }
}

fn lower_traffic_policy(policy: &object::TrafficPolicy, values: &mut ValueParser) -> facts::TrafficPolicy {
    let object::TrafficPolicy { tls, load_balancer, outlier_detection, connection_pool, port_level_settings } = policy;
    let port_level = port_level_settings.iter().filter_map(|settings| {
        let object::PortTrafficPolicy { port, tls, load_balancer, outlier_detection, connection_pool } = settings;
        let port = values.check_port("spec.trafficPolicy.portLevelSettings[].port.number", port.number)?;
        let policy = facts::TrafficPolicy {
            tls: tls.as_ref().map(|tls| lower_client_tls(tls, values)),
            passthrough: load_balancer.as_ref().map(|settings| parse_passthrough(settings, values)),
            has_outlier_detection: outlier_detection.is_some(),
            pool: connection_pool.as_deref().map(lower_pool).map(Box::new),
            port_level: Vec::new(),
        };
        Some((port, policy))
    });
    facts::TrafficPolicy {
        port_level: port_level.collect(),
        pool: connection_pool.as_deref().map(lower_pool).map(Box::new),
        has_outlier_detection: outlier_detection.is_some(),
        tls: tls.as_ref().map(|tls| lower_client_tls(tls, values)),
        passthrough: load_balancer.as_ref().map(|settings| parse_passthrough(settings, values)),
    }
}

/// Returns whether the load balancer is `PASSTHROUGH`, which connects to the original destination address. All other
/// algorithms choose an endpoint.
fn parse_passthrough(settings: &object::LoadBalancerSettings, values: &mut ValueParser) -> bool {
    let known = [
        ("", false),
        ("UNSPECIFIED", false),
        ("LEAST_CONN", false),
        ("LEAST_REQUEST", false),
        ("RANDOM", false),
        ("ROUND_ROBIN", false),
        ("PASSTHROUGH", true),
    ];
    values.parse_enum("spec.trafficPolicy.loadBalancer.simple", &settings.simple, &known).unwrap_or(false)
}

fn lower_client_tls(settings: &object::ClientTlsSettings, values: &mut ValueParser) -> ClientTls {
    let object::ClientTlsSettings { mode, sni, subject_alt_names, credential_name } = settings;
    ClientTls {
        mode: parse_tls_mode("spec.trafficPolicy.tls.mode", mode, values),
        sni: to_optional_name(sni),
        subject_alt_names: to_patterns(subject_alt_names),
        needs_secret: !credential_name.is_empty() && !credential_name.starts_with("configmap://"),
    }
}

pub(super) fn parse_tls_mode(field: &str, mode: &str, values: &mut ValueParser) -> ClientTlsMode {
    let known = [
        ("", ClientTlsMode::Disable),
        ("DISABLE", ClientTlsMode::Disable),
        ("SIMPLE", ClientTlsMode::Simple),
        ("MUTUAL", ClientTlsMode::Mutual),
        ("ISTIO_MUTUAL", ClientTlsMode::IstioMutual),
    ];
    values.parse_enum(field, mode, &known).unwrap_or(ClientTlsMode::Unknown)
}

pub(super) fn lower_service_entry(entry: &object::ServiceEntry, values: &mut ValueParser) -> facts::ServiceEntry {
    let object::ServiceEntry { metadata, spec, status } = entry;
    let resolutions = [
        ("", ServiceEntryResolution::None),
        ("NONE", ServiceEntryResolution::None),
        ("STATIC", ServiceEntryResolution::Static),
        ("DNS", ServiceEntryResolution::Dns),
        ("DNS_ROUND_ROBIN", ServiceEntryResolution::DnsRoundRobin),
        ("DYNAMIC_DNS", ServiceEntryResolution::DynamicDns),
    ];
    let locations = [
        ("", ServiceEntryLocation::MeshExternal),
        ("MESH_EXTERNAL", ServiceEntryLocation::MeshExternal),
        ("MESH_INTERNAL", ServiceEntryLocation::MeshInternal),
    ];
    let ports = spec.ports.iter().enumerate();
    let ports = ports.filter_map(|(at, port)| lower_port(port, &format!("spec.ports[{at}]"), values)).collect();
    let addresses = values.parse_ranges("spec.addresses", &spec.addresses);
    // istiod ignores the status unless it would allocate addresses itself (`ShouldV2AutoAllocateIP`).
    let label = metadata.labels.get("networking.istio.io/enable-autoallocate-ip");
    let is_allocating = spec.addresses.is_empty()
        && !matches!(&*spec.resolution, "" | "NONE")
        && label.is_none_or(|enabled| !enabled.eq_ignore_ascii_case("false"));
    let allocated =
        status.addresses.iter().filter_map(|address| Some((to_name(&address.host), address.value.parse().ok()?)));
    facts::ServiceEntry {
        allocated: is_allocating.then(|| allocated.collect()),
        key: to_object_key(metadata),
        created: values.parse_creation_time(metadata),
        hosts: to_names(&spec.hosts),
        addresses,
        ports,
        // An unknown resolution is treated as DNS. For DNS, the engine makes the fewest assumptions about where a
        // connection goes.
        resolution: values
            .parse_enum("spec.resolution", &spec.resolution, &resolutions)
            .unwrap_or(ServiceEntryResolution::Dns),
        location: values
            .parse_enum("spec.location", &spec.location, &locations)
            .unwrap_or(ServiceEntryLocation::MeshExternal),
        endpoints: spec.endpoints.iter().map(|endpoint| lower_workload_entry(endpoint, values)).collect(),
        workload_selector: spec.workload_selector.as_ref().map(|selector| to_labels(&selector.labels)),
        waypoint: super::kubernetes::lower_waypoint_label(metadata),
        export_to: parse_export_to(spec.export_to.iter().map(String::as_str), &metadata.namespace),
        subject_alt_names: to_patterns(&spec.subject_alt_names),
    }
}

pub(super) fn lower_external_workload(
    workload: &object::WorkloadEntry,
    values: &mut ValueParser,
) -> facts::ExternalWorkload {
    let object::WorkloadEntry { metadata, spec } = workload;
    // istiod merges `spec.labels` and `metadata.labels`. If both have the same key, the value in `metadata.labels` wins
    // (`ConvertWorkloadEntry`).
    let mut spec = spec.clone();
    spec.labels.extend(metadata.labels.clone());
    facts::ExternalWorkload { key: to_object_key(metadata), entry: lower_workload_entry(&spec, values) }
}

fn lower_workload_entry(entry: &object::WorkloadEntrySpec, values: &mut ValueParser) -> facts::WorkloadEntry {
    let object::WorkloadEntrySpec { address, ports, labels, service_account } = entry;
    let ports = ports.iter().filter_map(|(port, number)| {
        Some((to_name(port), values.check_port(format_args!("spec.endpoints[].ports[{port}]"), *number)?))
    });
    facts::WorkloadEntry {
        address: to_name(address),
        ports: ports.collect(),
        labels: to_labels(labels),
        service_account: to_optional_name(service_account),
    }
}

fn lower_port(port: &object::ServiceEntryPort, field: &str, values: &mut ValueParser) -> Option<IstioPort> {
    let object::ServiceEntryPort { number, protocol, name, target_port } = port;
    let number = values.check_port(format_args!("{field}.number"), *number)?;
    let target = match target_port {
        0 => None,
        target => Some(values.check_port(format_args!("{field}.targetPort"), *target)?),
    };
    Some(IstioPort { number, protocol: to_name(protocol), name: to_name(name), target })
}

pub(super) fn lower_sidecar(sidecar: &object::Sidecar, values: &mut ValueParser) -> facts::Sidecar {
    let object::Sidecar { metadata, spec } = sidecar;
    let object::SidecarSpec { workload_selector, ingress, inbound_connection_pool, egress, outbound_traffic_policy } =
        spec;
    let pools = ingress.iter().filter_map(|listener| {
        Some((Some(u16::try_from(listener.port.number).ok()?), lower_pool(listener.connection_pool.as_ref()?)))
    });
    let inbound_pools = pools.chain(inbound_connection_pool.iter().map(|pool| (None, lower_pool(pool)))).collect();
    let ingress = ingress.iter().enumerate().filter_map(|(at, listener)| {
        let object::IngressListener { port, bind, default_endpoint, connection_pool: _ } = listener;
        let port = lower_port(port, &format!("spec.ingress[{at}].port"), values)?;
        let bind = parse_bind(&format!("spec.ingress[{at}].bind"), bind, values);
        Some(facts::IngressListener { port, default_endpoint: to_optional_name(default_endpoint), bind })
    });
    let ingress = ingress.collect();
    let egress = egress.iter().enumerate().map(|(at, listener)| {
        let object::EgressListener { port, bind, hosts } = listener;
        let port = port.as_ref().and_then(|port| {
            // A listener on a Unix socket has the port number 0, for which `lower_port` would return `None`. But `None`
            // would mean a listener on all ports, so we keep the 0, which matches no call.
            if port.number == 0 && bind.starts_with("unix:") {
                let (protocol, name) = (to_name(&port.protocol), to_name(&port.name));
                return Some(IstioPort { number: 0, protocol, name, target: None });
            }
            lower_port(port, &format!("spec.egress[{at}].port"), values)
        });
        let bind = parse_bind(&format!("spec.egress[{at}].bind"), bind, values);
        facts::EgressListener { port, bind, hosts: to_patterns(hosts) }
    });
    facts::Sidecar {
        key: to_object_key(metadata),
        manager: find_manager(metadata),
        workload_selector: workload_selector.as_ref().map(|selector| to_labels(&selector.labels)),
        ingress,
        inbound_pools,
        egress: egress.collect(),
        outbound: outbound_traffic_policy.as_ref().map(|policy| {
            parse_outbound_policy("spec.outboundTrafficPolicy.mode", &policy.mode, SIDECAR_OUTBOUND_MODES, values)
        }),
        created: values.parse_creation_time(metadata),
    }
}

/// Parses the field `bind` of a listener. Returns `None` if the field is empty or names a Unix socket.
fn parse_bind(field: &str, text: &str, values: &mut ValueParser) -> Option<IpAddr> {
    if text.is_empty() || text.starts_with("unix:") {
        return None;
    }
    values.parse_ip(field, text)
}

pub(super) fn lower_virtual_service(
    service: &object::VirtualService,
    values: &mut ValueParser,
) -> facts::VirtualService {
    let object::VirtualService { metadata, spec } = service;
    let object::VirtualServiceSpec { hosts, gateways, export_to, http, tls, tcp } = spec;
    let namespace = &metadata.namespace;
    facts::VirtualService {
        key: to_object_key(metadata),
        created: values.parse_creation_time(metadata),
        hosts: to_names(hosts),
        gateways: to_names(gateways),
        manager: find_manager(metadata),
        export_to: parse_export_to(export_to.iter().map(String::as_str), namespace),
        http: http.iter().enumerate().map(|(at, route)| lower_http_route(route, at, metadata, values)).collect(),
        tls: tls
            .iter()
            .enumerate()
            .map(|(at, route)| lower_l4_route(route, &format!("spec.tls[{at}]"), values))
            .collect(),
        tcp: tcp
            .iter()
            .enumerate()
            .map(|(at, route)| lower_l4_route(route, &format!("spec.tcp[{at}]"), values))
            .collect(),
    }
}

/// Lowers an HTTP route. `metadata` belongs to its VirtualService.
fn lower_http_route(
    http_route: &object::VirtualServiceHttpRoute,
    at: usize,
    metadata: &object::Metadata,
    values: &mut ValueParser,
) -> facts::HttpRoute {
    let object::VirtualServiceHttpRoute {
        name,
        r#match,
        route,
        redirect,
        direct_response,
        rewrite: _,
        cors_policy: _,
        headers: _,
        delegate,
        timeout,
        retries,
        fault,
    } = http_route;
    let namespace = &metadata.namespace;
    let lower_timeout = |text: &String| {
        let label = if name.is_empty() || text.is_empty() { String::new() } else { format!(" ({})", to_name(name)) };
        lower_route_timeout(text, format_args!("route {}{label} of VirtualService {}", at + 1, to_object_key(metadata)))
    };
    let field = format!("spec.http[{at}]");
    // Istio's default status for a redirect is 301.
    let redirect =
        redirect.as_ref().map(|redirect| u16::try_from(redirect.redirect_code).map_or(301, |code| code.max(301)));
    let response = direct_response.as_ref().map(|response| u16::try_from(response.status).unwrap_or_default());
    facts::HttpRoute {
        name: to_name(name),
        matches: r#match.iter().map(|http_match| lower_http_match(http_match, &field, values)).collect(),
        route: lower_destinations(route, &field, values),
        response: redirect.or(response),
        abort: fault.abort.as_ref().and_then(lower_abort),
        effects: lower_istio_effects(http_route).into_shared(),
        timeouts: facts::RouteTimeouts {
            request: lower_timeout(timeout),
            per_try: lower_timeout(&retries.per_try_timeout),
        },
        delegate: delegate.as_ref().map(|delegate| ObjectKey {
            namespace: to_name(if delegate.namespace.is_empty() { namespace } else { &delegate.namespace }),
            name: to_name(&delegate.name),
        }),
    }
}

/// Returns `None` for a fault that aborts nothing, because it has no percentage or no status (`TranslateFault`).
fn lower_abort(object::FaultAbort { http_status, grpc_status, percentage }: &object::FaultAbort) -> Option<FaultAbort> {
    let status = match &**grpc_status {
        "" => u16::try_from(*http_status).ok().filter(|status| *status > 0)?,
        name => GRPC_STATUSES.iter().find(|(known, _)| *known == name).map_or(500, |(_, status)| *status),
    };
    (percentage.value > 0.0).then_some(FaultAbort { status, per_million: (percentage.value * 1e4) as u32 })
}

fn lower_http_match(http_match: &object::HttpMatch, field: &str, values: &mut ValueParser) -> facts::HttpMatch {
    let object::HttpMatch {
        uri,
        ignore_uri_case,
        authority,
        scheme,
        method,
        headers,
        without_headers,
        query_params,
        port,
        source_labels,
        source_namespace,
        gateways,
    } = http_match;
    let mut has_unread_condition = false;
    let mut lower_string = |name: &str, string_match: &Option<object::StringMatch>| {
        let lowered = lower_string_match(string_match.as_ref()?, &format!("{field}.match[].{name}"), values);
        has_unread_condition |= lowered.is_none();
        lowered
    };
    let [uri, authority, scheme, method] =
        [("uri", uri), ("authority", authority), ("scheme", scheme), ("method", method)]
            .map(|(name, string_match)| lower_string(name, string_match));
    facts::HttpMatch {
        uri,
        ignore_uri_case: *ignore_uri_case,
        authority,
        method,
        scheme,
        headers: lower_conditions(headers, true),
        without_headers: lower_conditions(without_headers, true),
        query_params: lower_conditions(query_params, false),
        port: lower_match_port(*port, field, values),
        source_labels: to_labels(source_labels),
        source_namespace: to_optional_name(source_namespace),
        gateways: to_names(gateways),
        has_unread_condition,
    }
}

/// Lowers the conditions on headers or query parameters. If a condition is empty or has the regex `*`, it only requires
/// the header or parameter to be present (`canBeConvertedToPresentMatch` in istiod).
fn lower_conditions(
    conditions: &BTreeMap<String, Option<object::StringMatch>>,
    ignores_case: bool,
) -> Vec<(Name, StringMatch)> {
    let lower = |(name, condition): (&String, &Option<object::StringMatch>)| {
        let name = if ignores_case { to_name(&name.to_ascii_lowercase()) } else { to_name(name) };
        let known = condition.as_ref().and_then(parse_string_match);
        let known = known.filter(|known| !matches!(known, StringMatch::Regex(regex) if &**regex == "*"));
        (name, known.unwrap_or(StringMatch::Present))
    };
    conditions.iter().map(lower).collect()
}

/// Returns `None` for a kind of match that mesh-tracer does not know.
fn lower_string_match(
    string_match: &object::StringMatch,
    field: &str,
    values: &mut ValueParser,
) -> Option<StringMatch> {
    let known = parse_string_match(string_match);
    if known.is_none() {
        values.add_unread(field, "", "is not exact, prefix or regex");
    }
    known
}

fn lower_l4_route(l4_route: &object::L4Route, field: &str, values: &mut ValueParser) -> facts::L4Route {
    let object::L4Route { r#match, route } = l4_route;
    let matches = r#match.iter().map(|l4_match| {
        let object::L4Match { port, sni_hosts, destination_subnets, source_labels, source_namespace, gateways } =
            l4_match;
        facts::L4Match {
            destination_subnets: values
                .parse_ranges(&format!("{field}.match[].destinationSubnets"), destination_subnets),
            port: lower_match_port(*port, field, values),
            sni_hosts: to_names(sni_hosts),
            source_labels: to_labels(source_labels),
            source_namespace: to_optional_name(source_namespace),
            gateways: to_names(gateways),
        }
    });
    facts::L4Route { matches: matches.collect(), route: lower_destinations(route, field, values) }
}

fn lower_match_port(port: Option<i64>, field: &str, values: &mut ValueParser) -> Option<u16> {
    port.filter(|port| *port != 0).and_then(|port| values.check_port(format_args!("{field}.match[].port"), port))
}

fn lower_destinations(
    destinations: &[object::RouteDestination],
    field: &str,
    values: &mut ValueParser,
) -> Vec<facts::RouteDestination> {
    let mut destinations: Vec<_> =
        destinations.iter().map(|destination| lower_destination(destination, field, values)).collect();
    // If a route has only one destination, that destination gets all requests, whatever its weight.
    if let [only] = &mut *destinations {
        only.weight = 100;
    }
    // Istio's validation rejects such a route. If it is stored anyway, Envoy rejects it and keeps its previous routes,
    // so each destination counts as possible.
    if !destinations.is_empty() && destinations.iter().all(|destination| destination.weight == 0) {
        let why = "is missing or 0 for every destination, which Istio rejects";
        values.add_unread(format!("{field}.route[].weight"), "", why);
        for destination in &mut destinations {
            destination.weight = 1;
        }
    }
    destinations
}

fn lower_destination(
    route_destination: &object::RouteDestination,
    field: &str,
    values: &mut ValueParser,
) -> facts::RouteDestination {
    let object::RouteDestination { destination, weight, headers: _ } = route_destination;
    let object::Destination { host, subset, port } = destination;
    let port = port.as_ref().map(|port| port.number).filter(|number| *number != 0);
    let weight = weight.unwrap_or_default();
    facts::RouteDestination {
        host: to_name(host),
        port: port
            .and_then(|number| values.check_port(format_args!("{field}.route[].destination.port.number"), number)),
        subset: to_optional_name(subset),
        weight: u32::try_from(weight).unwrap_or_else(|_| {
            values.add_unread(format!("{field}.route[].weight"), &weight.to_string(), "is not a weight");
            0
        }),
    }
}
