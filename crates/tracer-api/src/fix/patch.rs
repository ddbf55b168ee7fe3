//! Converts the Kubernetes objects of a fix to JSON. A new object is written in full. For an existing object, the JSON
//! is a patch with only the changed fields. Replacing the whole object would lose fields, because the facts contain
//! only some of them.

#![allow(clippy::unnested_or_patterns, reason = "the macro `plugin_policy!` is an or-pattern")]

use super::{gateway, waypoint};
use serde_json::{Map, Value, json};
use std::time::Duration;
use tracer_istio::mesh::facts::{
    ClientTls, ClientTlsMode, DestinationRule, ExportTo, Fact, Labels, MtlsMode, PeerAuthentication, Service,
    ServiceEntry, ServiceEntryResolution, ServiceKind, ServicePort, Sidecar, TargetPort, TrafficPolicy, Transport,
};
use tracer_istio::mesh::peer_authentication::mode_name;
use tracer_istio::net::Name;

/// The difference between two versions of an object.
#[derive(Debug, Default)]
pub(super) struct ObjectPatch {
    /// All fields that change, for the user to read.
    pub(super) fields: Value,
    /// The fields of a merge patch. Null if there are none.
    pub(super) merge: Value,
    /// The operations of a JSON patch. A JSON patch can change single items of a list, whereas a merge patch of an
    /// Istio object would replace the whole list. The `test` operations make the JSON patch fail if an item has moved
    /// to another index since mesh-tracer read the object.
    pub(super) operations: Vec<Value>,
}

/// Returns the difference between two versions of an object, or `None` for kinds that no fix changes.
pub(super) fn diff_objects(before: &Fact, after: &Fact) -> Option<ObjectPatch> {
    match (before, after) {
        (Fact::Service(before), Fact::Service(after)) => Some(diff_services(before, after)),
        (Fact::PeerAuthentication(before), Fact::PeerAuthentication(after)) => {
            Some(diff_peer_authentications(before, after))
        }
        (Fact::DestinationRule(before), Fact::DestinationRule(after)) => Some(diff_destination_rules(before, after)),
        (Fact::Sidecar(before), Fact::Sidecar(after)) => Some(diff_sidecars(before, after)),
        (Fact::VirtualService(before), Fact::VirtualService(after)) => {
            Some(gateway::diff_virtual_services(before, after))
        }
        (Fact::HTTPRoute(before), Fact::HTTPRoute(after))
        | (Fact::GRPCRoute(before), Fact::GRPCRoute(after))
        | (Fact::TCPRoute(before), Fact::TCPRoute(after))
        | (Fact::TLSRoute(before), Fact::TLSRoute(after)) => Some(gateway::diff_routes(before, after)),
        (Fact::Pod(before), Fact::Pod(after)) => Some(waypoint::diff_labels(&before.labels, &after.labels)),
        (Fact::Namespace(before), Fact::Namespace(after)) => Some(waypoint::diff_labels(&before.labels, &after.labels)),
        (Fact::AuthorizationPolicy(before), Fact::AuthorizationPolicy(after)) => waypoint::diff_policies(before, after),
        (Fact::RequestAuthentication(_), Fact::RequestAuthentication(after)) => {
            Some(waypoint::attach_authentication(after))
        }
        _ => None,
    }
}

pub(super) fn merge_patch(fields: Value) -> ObjectPatch {
    ObjectPatch { merge: fields.clone(), fields, operations: Vec::new() }
}

/// Returns the patch for a new `spec.exportTo`, which is empty if that stays.
pub(super) fn export_patch(before: Option<&ExportTo>, after: Option<&ExportTo>) -> ObjectPatch {
    let changed = after.filter(|_| before != after);
    changed.map_or_default(|to| merge_patch(json!({"spec": {"exportTo": export_targets(to)}})))
}

/// Compares two Services. A strategic merge patch identifies a port by its number, which is ambiguous if a TCP and a
/// UDP port have the same number. In that case, the result has a JSON patch, which identifies the port by its index.
fn diff_services(before: &Service, after: &Service) -> ObjectPatch {
    let mut metadata = json!({});
    if let (Some(to), true) = (&after.export_to, after.export_to != before.export_to) {
        metadata["metadata"] = export_annotation(to);
    }
    let labels = waypoint::diff_service_labels(before, after);
    if !labels.is_null() {
        metadata["metadata"]["labels"] = labels;
    }
    let (mut ports, mut operations, mut by_index) = (Vec::new(), Vec::new(), false);
    for (index, port) in after.ports.iter().enumerate() {
        let known = before.ports.get(index);
        if known == Some(port) {
            continue;
        }
        let path = format!("/spec/ports/{index}");
        if let Some(known) = known {
            let changed = changed_port_fields(known, port);
            for (field, value) in [("port", port.port.into()), ("protocol", protocol(port.transport).into())] {
                operations.push(test_operation(&format!("{path}/{field}"), &value));
            }
            operations.extend(changed.iter().map(|(field, value)| set_operation(&format!("{path}/{field}"), value)));
            ports.push(Value::Object([("port".to_owned(), port.port.into())].into_iter().chain(changed).collect()));
        } else {
            operations.push(set_operation("/spec/ports/-", &service_port(port)));
            ports.push(service_port(port));
        }
        by_index |= after.ports.iter().filter(|other| other.port == port.port).count() > 1;
    }
    let mut fields = metadata.clone();
    if !ports.is_empty() {
        fields["spec"] = json!({"ports": ports});
    }
    if !by_index {
        return merge_patch(fields);
    }
    let merge = if metadata["metadata"].is_null() { Value::Null } else { metadata };
    ObjectPatch { fields, merge, operations }
}

/// Returns the changed fields of a port. A field that must be removed has the value null.
fn changed_port_fields(before: &ServicePort, after: &ServicePort) -> Map<String, Value> {
    let mut fields = Map::new();
    if after.name != before.name {
        fields.insert("name".to_owned(), after.name.as_str().into());
    }
    if after.app_protocol != before.app_protocol {
        fields.insert("appProtocol".to_owned(), after.app_protocol.as_deref().into());
    }
    fields
}

fn diff_peer_authentications(before: &PeerAuthentication, after: &PeerAuthentication) -> ObjectPatch {
    let changed = after.port_level.iter().filter(|port| !before.port_level.contains(port));
    let ports: Value = changed.map(|(port, mode)| (port.to_string(), json!({"mode": mode_name(*mode)}))).collect();
    let mut spec = Map::new();
    if ports != json!({}) {
        spec.insert("portLevelMtls".to_owned(), ports);
    }
    if after.mode != before.mode {
        spec.insert("mtls".to_owned(), json!({"mode": mode_name(after.mode)}));
    }
    merge_patch(json!({"spec": spec}))
}

fn diff_destination_rules(before: &DestinationRule, after: &DestinationRule) -> ObjectPatch {
    let policy = |rule: &DestinationRule| rule.traffic_policy.clone().unwrap_or_default();
    let mut patch = export_patch(before.export_to.as_ref(), after.export_to.as_ref());
    let (before, after) = (policy(before), policy(after));
    if let (Some(tls), true) = (&after.tls, after.tls != before.tls) {
        for fields in [&mut patch.fields, &mut patch.merge] {
            fields["spec"]["trafficPolicy"]["tls"] = changed_tls_fields(before.tls.as_ref(), tls);
        }
    }
    if let Some(timeout) = http_idle_timeout(&after).filter(|timeout| Some(*timeout) != http_idle_timeout(&before)) {
        for fields in [&mut patch.fields, &mut patch.merge] {
            fields["spec"]["trafficPolicy"]["connectionPool"] = idle_timeout_pool(timeout);
        }
    }
    let mut ports = Vec::new();
    for (index, (known, port)) in before.port_level.iter().zip(&after.port_level).enumerate() {
        let (Some(tls), true) = (&port.1.tls, known != port) else { continue };
        let path = format!("/spec/trafficPolicy/portLevelSettings/{index}");
        let changed = changed_tls_fields(known.1.tls.as_ref(), tls);
        patch.operations.push(test_operation(&format!("{path}/port/number"), &port.0.into()));
        match (&known.1.tls, &changed) {
            (Some(_), Value::Object(fields)) => {
                patch
                    .operations
                    .extend(fields.iter().map(|(field, value)| set_operation(&format!("{path}/tls/{field}"), value)));
            }
            _ => patch.operations.push(set_operation(&format!("{path}/tls"), &changed)),
        }
        ports.push(json!({"port": {"number": port.0}, "tls": changed}));
    }
    if !ports.is_empty() {
        patch.fields["spec"]["trafficPolicy"]["portLevelSettings"] = ports.into();
    }
    patch
}

fn http_idle_timeout(policy: &TrafficPolicy) -> Option<Duration> {
    policy.pool.as_ref()?.http_idle_timeout
}

/// Returns a `connectionPool` with this timeout. It is the only field of a pool that a fix sets.
fn idle_timeout_pool(timeout: Duration) -> Value {
    let text = if timeout.subsec_millis() == 0 {
        format!("{}s", timeout.as_secs())
    } else {
        format!("{}ms", timeout.as_millis())
    };
    json!({"http": {"idleTimeout": text}})
}

/// Returns the changed TLS fields. If the fix removes `subjectAltNames`, the result sets that field to null, which
/// deletes it when the patch is applied.
fn changed_tls_fields(before: Option<&ClientTls>, after: &ClientTls) -> Value {
    let mut tls = json!({"mode": tls_mode(after.mode)});
    if before.is_some_and(|before| before.subject_alt_names != after.subject_alt_names) {
        tls["subjectAltNames"] = Value::Null;
    }
    tls
}

/// Compares two Sidecars. A fix only adds hosts to existing listeners.
fn diff_sidecars(before: &Sidecar, after: &Sidecar) -> ObjectPatch {
    let names = |names: &[Name]| -> Value { names.iter().map(Name::as_str).collect() };
    let mut operations = Vec::new();
    for (index, (known, listener)) in before.egress.iter().zip(&after.egress).enumerate() {
        let path = format!("/spec/egress/{index}/hosts");
        let added = listener.hosts.iter().filter(|host| !known.hosts.contains(host));
        let added: Vec<Value> = added.map(|host| set_operation(&format!("{path}/-"), &host.as_str().into())).collect();
        if !added.is_empty() {
            operations.push(test_operation(&path, &names(&known.hosts)));
        }
        operations.extend(added);
    }
    let egress: Value = after.egress.iter().map(|listener| json!({"hosts": names(&listener.hosts)})).collect();
    ObjectPatch { fields: json!({"spec": {"egress": egress}}), merge: Value::Null, operations }
}

pub(super) fn test_operation(path: &str, value: &Value) -> Value {
    json!({"op": "test", "path": path, "value": value})
}

/// Returns the operation that sets a field. If `value` is null, the operation removes the field.
pub(super) fn set_operation(path: &str, value: &Value) -> Value {
    if value.is_null() {
        json!({"op": "remove", "path": path})
    } else {
        json!({"op": "add", "path": path, "value": value})
    }
}

/// Returns the `spec` of a new object, and its `metadata` without the name. Returns `None` for kinds that no fix
/// creates.
pub(super) fn new_object(fact: &Fact) -> Option<Value> {
    Some(match fact {
        Fact::Service(service) => new_service(service),
        Fact::PeerAuthentication(policy) => new_peer_authentication(policy),
        Fact::DestinationRule(rule) => new_destination_rule(rule),
        Fact::ServiceEntry(entry) => new_service_entry(entry),
        Fact::NetworkPolicy(policy) => super::network_policy::new_network_policy(policy),
        Fact::ReferenceGrant(grant) => gateway::new_reference_grant(grant),
        Fact::Gateway(gateway) => waypoint::new_gateway(gateway),
        Fact::AuthorizationPolicy(policy) => waypoint::new_policy(policy)?,
        Fact::Namespace(_)
        | Fact::Node(_)
        | Fact::Pod(_)
        | Fact::EndpointSlice(_)
        | Fact::MeshConfig(_)
        | Fact::ControlPlane(_)
        | Fact::WorkloadEntry(_)
        | Fact::Sidecar(_)
        | Fact::VirtualService(_)
        | Fact::HTTPRoute(_)
        | Fact::GRPCRoute(_)
        | Fact::TCPRoute(_)
        | Fact::TLSRoute(_)
        | Fact::RequestAuthentication(_)
        | Fact::EnvoyFilter(_)
        | Fact::WasmPlugin(_)
        | Fact::TrafficExtension(_)
        | Fact::BackendTLSPolicy(_)
        | Fact::ListenerSet(_)
        | Fact::ProxyConfig(_)
        | tracer_istio::plugin_policy!(Fact(_))
        | tracer_istio::plugin_config!(Fact(_))
        | Fact::IstioGateway(_)
        | Fact::GatewayClass(_)
        | Fact::Ingress(_)
        | Fact::Secret(_)
        | Fact::RevisionTag(_) => return None,
    })
}

fn new_service(service: &Service) -> Value {
    let Service {
        key: _,
        created: _,
        kind,
        ports,
        selector,
        export_to,
        waypoint: _,
        publish_not_ready,
        prefers_near_endpoints: _,
        manager: _,
    } = service;
    let mut body = json!({"spec": {"selector": labels_to_json(selector), "ports": ports.iter().map(service_port).collect::<Value>()}});
    if *kind == ServiceKind::Headless {
        body["spec"]["clusterIP"] = "None".into();
    }
    if *publish_not_ready {
        body["spec"]["publishNotReadyAddresses"] = true.into();
    }
    if let Some(to) = export_to {
        body["metadata"] = export_annotation(to);
    }
    body
}

fn export_annotation(to: &ExportTo) -> Value {
    json!({"annotations": {"networking.istio.io/exportTo": export_targets(to).join(",")}})
}

fn service_port(port: &ServicePort) -> Value {
    let ServicePort { name, port: number, target, node_port, transport, app_protocol } = port;
    let mut fields = json!({"name": &**name, "port": number, "protocol": protocol(*transport)});
    match target {
        TargetPort::Number(target) if target == number => {}
        TargetPort::Number(target) => fields["targetPort"] = (*target).into(),
        TargetPort::Name(target) => fields["targetPort"] = target.as_str().into(),
    }
    if let Some(node_port) = node_port {
        fields["nodePort"] = (*node_port).into();
    }
    if let Some(protocol) = app_protocol {
        fields["appProtocol"] = protocol.as_str().into();
    }
    fields
}

fn protocol(transport: Transport) -> &'static str {
    match transport {
        Transport::Tcp => "TCP",
        Transport::Udp => "UDP",
        Transport::Sctp => "SCTP",
    }
}

fn new_peer_authentication(policy: &PeerAuthentication) -> Value {
    let PeerAuthentication { key: _, created: _, selector, mode, port_level, manager: _ } = policy;
    let ports: Map<String, Value> =
        port_level.iter().map(|(port, mode)| (port.to_string(), json!({"mode": mode_name(*mode)}))).collect();
    let mut spec = Map::new();
    if let Some(selector) = selector {
        spec.insert("selector".to_owned(), json!({"matchLabels": labels_to_json(selector)}));
    }
    if *mode != MtlsMode::Unset {
        spec.insert("mtls".to_owned(), json!({"mode": mode_name(*mode)}));
    }
    if !ports.is_empty() {
        spec.insert("portLevelMtls".to_owned(), ports.into());
    }
    json!({"spec": spec})
}

fn new_destination_rule(rule: &DestinationRule) -> Value {
    let ports = rule.traffic_policy.iter().flat_map(|policy| &policy.port_level).filter_map(port_settings);
    let (ports, mut policy): (Vec<Value>, _) = (ports.collect(), Map::new());
    if let Some(timeout) = rule.traffic_policy.as_ref().and_then(http_idle_timeout) {
        policy.insert("connectionPool".to_owned(), idle_timeout_pool(timeout));
    }
    if !ports.is_empty() {
        policy.insert("portLevelSettings".to_owned(), ports.into());
    }
    json!({"spec": {"host": &*rule.host, "trafficPolicy": policy}})
}

fn port_settings((port, policy): &(u16, TrafficPolicy)) -> Option<Value> {
    let mode = tls_mode(policy.tls.as_ref()?.mode)?;
    Some(json!({"port": {"number": port}, "tls": {"mode": mode}}))
}

/// Returns `None` for a mode that mesh-tracer does not know.
fn tls_mode(mode: ClientTlsMode) -> Option<&'static str> {
    match mode {
        ClientTlsMode::Disable => Some("DISABLE"),
        ClientTlsMode::Simple => Some("SIMPLE"),
        ClientTlsMode::Mutual => Some("MUTUAL"),
        ClientTlsMode::IstioMutual => Some("ISTIO_MUTUAL"),
        ClientTlsMode::Unknown => None,
    }
}

fn new_service_entry(entry: &ServiceEntry) -> Value {
    let ports =
        entry.ports.iter().map(|port| json!({"number": port.number, "name": &*port.name, "protocol": &*port.protocol}));
    let hosts: Value = entry.hosts.iter().map(Name::as_str).collect();
    let addresses: Value = entry.addresses.iter().map(|net| net.addr().to_string()).collect();
    let mut body = json!({"spec": {
        "hosts": hosts,
        "addresses": addresses,
        "ports": ports.collect::<Value>(),
        "location": "MESH_EXTERNAL",
        "resolution": if entry.resolution == ServiceEntryResolution::None { "NONE" } else { "STATIC" },
    }});
    if let Some(to) = &entry.export_to {
        body["spec"]["exportTo"] = export_targets(to).into();
    }
    body
}

pub(super) fn labels_to_json(labels: &Labels) -> Value {
    labels.iter().map(|(key, value)| (key.to_string(), value.as_str())).collect()
}

fn export_targets(to: &ExportTo) -> Vec<String> {
    match to {
        ExportTo::All => vec!["*".to_owned()],
        ExportTo::OwnNamespace => vec![".".to_owned()],
        ExportTo::NoNamespace => vec!["~".to_owned()],
        ExportTo::Namespaces(named) => named.iter().map(ToString::to_string).collect(),
    }
}
