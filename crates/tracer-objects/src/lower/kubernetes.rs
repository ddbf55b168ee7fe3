//! Lowers Kubernetes' own objects to facts. Pods have their own module, `pod`.

use super::managed_by::find_manager;
use super::values::parse_go_bool;
use super::values::{ValueParser, parse_export_to, to_labels, to_name, to_object_key, to_pattern};
use crate::object::{self, IntOrString};
use smallvec::SmallVec;
use tracer_istio::mesh::facts::WaypointLabels;
use tracer_istio::mesh::facts::{
    EndpointSlice, Namespace, Node, Service, ServiceKind, ServicePort, SliceEndpoint, SlicePort, TargetPort,
};

/// The value of `clusterIP` in a headless Service.
const HEADLESS: &str = "None";
/// The label of an EndpointSlice that names its Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

pub(super) fn lower_namespace(namespace: &object::Namespace) -> Namespace {
    let object::Namespace { metadata } = namespace;
    Namespace { name: to_name(&metadata.name), labels: to_labels(&metadata.labels) }
}

/// The labels with a node's region, zone and subzone, in istiod's order (`getPodLocality`).
const LOCALITY_LABELS: [&[&str]; 3] = [
    &["topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"],
    &["topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"],
    &["topology.istio.io/subzone"],
];

pub(super) fn lower_node(node: &object::Node, values: &mut ValueParser) -> Node {
    let object::Node { metadata, spec, status } = node;
    let addresses = status.addresses.iter().enumerate().filter(|(_, address)| address.r#type.ends_with("IP"));
    let addresses: SmallVec<_, _> = addresses
        .filter_map(|(at, address)| values.parse_ip(format_args!("status.addresses[{at}].address"), &address.address))
        .collect();
    let mut pod_cidrs: SmallVec<_, _> = spec
        .pod_cidrs
        .iter()
        .enumerate()
        .filter_map(|(at, cidr)| values.parse_range(format_args!("spec.podCIDRs[{at}]"), cidr))
        .collect();
    if spec.pod_cidrs.is_empty() && !spec.pod_cidr.is_empty() {
        pod_cidrs.extend(values.parse_range("spec.podCIDR", &spec.pod_cidr));
    }
    let kubelet_minor = status.node_info.kubelet_version.split('.').nth(1).and_then(|minor| minor.parse().ok());
    let label = |keys: &[&str]| keys.iter().find_map(|key| metadata.labels.get(*key)).map_or("", String::as_str);
    let locality = Some(to_name(&LOCALITY_LABELS.map(label).join("/")));
    Node { name: to_name(&metadata.name), addresses, pod_cidrs, kubelet_minor, locality }
}

pub(super) fn lower_service(service: &object::Service, values: &mut ValueParser) -> Service {
    let object::Service { metadata, spec, status: _ } = service;
    let ports = spec.ports.iter().enumerate();
    let ports = ports.filter_map(|(at, port)| lower_service_port(port, at, values)).collect();
    let export_to = metadata.annotations.get("networking.istio.io/exportTo").unwrap_or_default();
    Service {
        key: to_object_key(metadata),
        created: values.parse_creation_time(metadata),
        kind: lower_service_kind(spec, values),
        ports,
        selector: to_labels(&spec.selector),
        export_to: parse_export_to(export_to.split(','), &metadata.namespace),
        waypoint: lower_waypoint_label(metadata),
        publish_not_ready: spec.publish_not_ready_addresses,
        prefers_near_endpoints: prefers_near_endpoints(service),
        manager: find_manager(metadata),
    }
}

/// Returns the labels of a Service or ServiceEntry that concern its waypoint, if it has any.
pub(super) fn lower_waypoint_label(metadata: &object::Metadata) -> Option<Box<WaypointLabels>> {
    let namespace = metadata.labels.get("istio.io/use-waypoint-namespace");
    let name = metadata
        .labels
        .get("istio.io/use-waypoint")
        .map(|name| to_name(&namespace.map_or_else(|| name.clone(), |namespace| format!("{namespace}/{name}"))));
    let for_gateways = metadata.labels.get("istio.io/ingress-use-waypoint").map(|own| parse_go_bool(own) == Some(true));
    (name.is_some() || for_gateways.is_some()).then(|| Box::new(WaypointLabels { name, for_gateways }))
}

/// Returns whether the Service prefers endpoints near the client. The preference is set in the field
/// `trafficDistribution` or in Istio's annotation. Values that istiod does not know are ignored
/// (`GetTrafficDistribution`).
fn prefers_near_endpoints(service: &object::Service) -> bool {
    let annotation = service.metadata.annotations.get("networking.istio.io/traffic-distribution").unwrap_or_default();
    let is_set = |known: &&str| service.spec.traffic_distribution == *known || annotation.eq_ignore_ascii_case(known);
    ["PreferClose", "PreferSameZone", "PreferSameNode"].iter().any(is_set)
}

fn lower_service_kind(spec: &object::ServiceSpec, values: &mut ValueParser) -> ServiceKind {
    // The valid values of `spec.type`. The boolean is true only for ExternalName.
    let types =
        [("", false), ("ClusterIP", false), ("NodePort", false), ("LoadBalancer", false), ("ExternalName", true)];
    if values.parse_enum("spec.type", &spec.r#type, &types) == Some(true) {
        return ServiceKind::ExternalName(to_name(&spec.external_name));
    }
    if spec.cluster_ip == HEADLESS || spec.cluster_ips.iter().any(|ip| ip == HEADLESS) {
        return ServiceKind::Headless;
    }
    let cluster_ips = spec.cluster_ips.iter().enumerate();
    let mut ips: SmallVec<_, _> =
        cluster_ips.filter_map(|(at, ip)| values.parse_ip(format_args!("spec.clusterIPs[{at}]"), ip)).collect();
    if spec.cluster_ips.is_empty() && !spec.cluster_ip.is_empty() {
        ips.extend(values.parse_ip("spec.clusterIP", &spec.cluster_ip));
    }
    ServiceKind::ClusterIp(ips)
}

fn lower_service_port(service_port: &object::ServicePort, at: usize, values: &mut ValueParser) -> Option<ServicePort> {
    let object::ServicePort { name, port, target_port, node_port, protocol, app_protocol } = service_port;
    let transport = values.parse_transport(format_args!("spec.ports[{at}].protocol"), protocol);
    let port = values.check_port(format_args!("spec.ports[{at}].port"), *port)?;
    let field = format_args!("spec.ports[{at}].targetPort");
    let target = match target_port {
        None | Some(IntOrString::Int(0)) => TargetPort::Number(port),
        Some(IntOrString::Int(number)) => TargetPort::Number(values.check_port(field, *number)?),
        Some(IntOrString::String(text)) if text.is_empty() => TargetPort::Number(port),
        // The name of a port has at least one letter. So a text of only digits, such as "8080", is a port number.
        Some(IntOrString::String(text)) if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            TargetPort::Number(values.parse_port(field, text)?)
        }
        Some(IntOrString::String(text)) => TargetPort::Name(to_name(text)),
    };
    // `nodePort: 0` means that no node port has been assigned.
    let node_port = node_port.filter(|number| *number != 0);
    let node_port = node_port.and_then(|number| values.check_port(format_args!("spec.ports[{at}].nodePort"), number));
    Some(ServicePort {
        name: to_name(name),
        port,
        target,
        node_port,
        transport,
        app_protocol: app_protocol.as_deref().map(to_name),
    })
}

pub(super) fn lower_endpoint_slice(slice: &object::EndpointSlice, values: &mut ValueParser) -> EndpointSlice {
    let object::EndpointSlice { metadata, address_type, endpoints, ports } = slice;
    // The endpoints of a slice of type FQDN are host names. Proxies do not resolve these names, so the slice leads to
    // no pod.
    let endpoints = if address_type == "FQDN" { &[][..] } else { endpoints };
    EndpointSlice {
        key: to_object_key(metadata),
        service: metadata.labels.get(SERVICE_NAME).map(|service| to_name(service)),
        endpoints: endpoints
            .iter()
            .enumerate()
            .flat_map(|(at, endpoint)| lower_endpoint(endpoint, at, &metadata.namespace, values))
            .collect(),
        ports: ports.iter().enumerate().filter_map(|(at, port)| lower_endpoint_port(port, at, values)).collect(),
    }
}

/// Returns one `SliceEndpoint` for each address of the endpoint. `namespace` is the namespace of the EndpointSlice.
fn lower_endpoint(
    endpoint: &object::Endpoint,
    at: usize,
    namespace: &str,
    values: &mut ValueParser,
) -> Vec<SliceEndpoint> {
    let object::Endpoint { addresses, conditions, target_ref } = endpoint;
    // According to the API, an endpoint without the condition `ready` counts as ready.
    let ready = conditions.ready.unwrap_or(true);
    // If the endpoint is not ready and lacks the condition `terminating`, istiod treats it as terminating
    // (`endpointHealthStatus`).
    let terminating = !ready && conditions.terminating.unwrap_or(true);
    let pod = target_ref.as_ref().filter(|target| target.kind == "Pod");
    let pod = pod.map(|pod| match &*pod.namespace {
        // To save memory, the pod's namespace is stored only if it differs from the slice's namespace.
        own if own.is_empty() || own == namespace => to_name(&pod.name),
        other => to_pattern(&format!("{other}/{}", pod.name)),
    });
    let addresses = addresses.iter().filter_map(|ip| values.parse_ip(format_args!("endpoints[{at}].addresses"), ip));
    let is_draining = conditions.terminating == Some(true) && conditions.serving.unwrap_or(ready) && !ready;
    addresses.map(|address| SliceEndpoint { address, ready, terminating, is_draining, pod: pod.clone() }).collect()
}

fn lower_endpoint_port(endpoint_port: &object::EndpointPort, at: usize, values: &mut ValueParser) -> Option<SlicePort> {
    let object::EndpointPort { name, port, protocol } = endpoint_port;
    let transport = values.parse_transport(format_args!("ports[{at}].protocol"), protocol);
    let port = match port {
        None => None,
        Some(number) => Some(values.check_port(format_args!("ports[{at}].port"), *number)?),
    };
    Some(SlicePort { name: to_name(name), port, transport })
}
