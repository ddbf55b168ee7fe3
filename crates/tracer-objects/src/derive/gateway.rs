//! The Deployment and the Service that istiod creates for a Gateway of the Gateway API (its templates `kube-gateway` and
//! `waypoint`).

use super::WorkloadManifest;
use crate::IstioInstallation;
use crate::lower::{lower, to_labels};
use crate::object::{self, ClusterEvent, GATEWAY_API, Object, ObjectKind};
use crate::schema::group_of;
use serde_json::{Map, Value, json};
use std::collections::HashSet;
use std::sync::Arc;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{
    Delta, Fact, Gateway, Labels, ObjectKey, Pod, Service, ServicePort, TargetPort, Transport,
};
use tracer_istio::mesh::gateway::is_of_istio;
use tracer_istio::mesh::gateway::listener_set::find_listener_sets;
use tracer_istio::mesh::gateway::orphans::is_waypoint;
use tracer_istio::mesh::index::Index;

/// The label by which the Service selects the pods.
const GATEWAY_NAME: &str = "gateway.networking.k8s.io/gateway-name";
const WAYPOINT_CLASS: &str = "istio-waypoint";
const STATUS_PORT: u16 = 15021;

/// What istiod deploys for a Gateway, if it handles the Gateway's class.
#[derive(Clone, PartialEq, Debug)]
pub struct GatewayDeployment {
    pub gateway: ObjectKey,
    pub workload: WorkloadManifest,
    service: Delta,
}

/// Returns whether the object is a Gateway of the Gateway API.
pub fn is_gateway(object: &Value) -> bool {
    object["kind"] == "Gateway" && object["apiVersion"].as_str().is_some_and(|own| group_of(own) == GATEWAY_API)
}

/// Returns whether istiod creates the pods and the Service of this gateway or waypoint.
pub(crate) fn is_deployed_by_istiod(index: &Index, gateway: &Gateway) -> bool {
    gateway.is_managed
        && (is_of_istio(index, gateway) || gateway.class == WAYPOINT_CLASS && is_waypoint(index, gateway))
}

/// Returns the Service with the ports of the Gateway's ListenerSets, or `None` if it lacks none (`extractServicePorts`).
fn add_set_ports(index: &Index, gateway: &Gateway, mut service: Service) -> Option<Delta> {
    let mut numbers: HashSet<u16> = service.ports.iter().map(|port| port.port).chain([0]).collect();
    let listeners = find_listener_sets(index, gateway).into_iter().flat_map(|set| &set.listeners);
    let before = service.ports.len();
    service.ports.extend(listeners.filter(|listener| numbers.insert(listener.port)).map(|listener| ServicePort {
        name: format!("{}-{}", listener.name, listener.port).into(),
        port: listener.port,
        target: TargetPort::Number(listener.port),
        node_port: None,
        transport: Transport::Tcp,
        app_protocol: Some(listener.protocol.to_ascii_lowercase().into()),
    }));
    (service.ports.len() > before).then(|| index.keep_unread(Fact::Service(service)))
}

impl GatewayDeployment {
    /// Returns the existing Services of gateways that lack the port of a ListenerSet, each with these ports.
    pub fn update_services_for_sets(index: &Index) -> Vec<Delta> {
        let update = |gateway: &Gateway| {
            let key = ObjectKey { namespace: gateway.key.namespace.clone(), name: gateway.services.first()?.clone() };
            add_set_ports(index, gateway, index.service(&key)?.to_service()?)
        };
        index
            .gateways()
            .filter(|gateway| gateway.is_managed && is_of_istio(index, gateway))
            .filter_map(update)
            .collect()
    }

    /// Returns `None` for another kind of object, and for a Gateway that names existing Services.
    pub fn read(object: &Value) -> Option<Self> {
        let decoded = is_gateway(object).then(|| ObjectKind::Gateway.decode_valid_values(object.clone()));
        let Object::Gateway(gateway) = decoded?.ok()? else { return None };
        let object::Metadata { name, namespace, uid, .. } = &gateway.metadata;
        let infrastructure = &object["spec"]["infrastructure"];
        let inherit = |field: &str| {
            infrastructure[field].as_object().or(object["metadata"][field].as_object()).cloned().unwrap_or_default()
        };
        let (mut labels, annotations) = (inherit("labels"), inherit("annotations"));
        labels.insert(GATEWAY_NAME.to_owned(), name.as_str().into());
        let class = gateway.spec.gateway_class_name.as_str();
        labels.insert("gateway.networking.k8s.io/gateway-class-name".to_owned(), class.into());
        let deployed = gateway.deployed_name();
        let metadata = json!({"name": deployed, "namespace": namespace, "labels": labels, "annotations": annotations});
        let spec = json!({"selector": {GATEWAY_NAME: name}, "ports": list_ports(&gateway.spec.listeners)});
        let service = ObjectKind::Service.decode_valid_values(json!({"metadata": metadata, "spec": spec})).ok()?;
        let service = lower(&ClusterEvent::Applied(Box::new(service)), &IstioInstallation::default()).ok()??;
        let account = object["metadata"]["annotations"]["gateway.istio.io/service-account"].as_str();
        let account = account.map_or_else(|| gateway.default_name(), str::to_owned);
        let mut workload = WorkloadManifest::read(&json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": deployed, "namespace": namespace, "uid": uid},
            "spec": {"template": write_template(&deployed, &account, class == WAYPOINT_CLASS, labels, &annotations)},
        }))
        .ok()??;
        let key = ObjectKey { namespace: workload.key.namespace.clone(), name: tracer_text::object_name(name) };
        if !infrastructure["parametersRef"].is_null() {
            let says =
                format!("the parameters of Gateway {key} may change its pods and its Service, and are not simulated");
            workload.doubts.push((GapKind::UnsimulatedField, says));
        }
        gateway.is_managed().then_some(Self { gateway: key, workload, service })
    }

    /// Returns whether istiod handles the Gateway as it is among the facts.
    pub fn is_deployed(&self, index: &Index) -> bool {
        index.gateway(&self.gateway).is_some_and(|gateway| is_deployed_by_istiod(index, gateway))
    }

    /// Returns whether this workload runs the Gateway's pods.
    pub(super) fn is_run_by(&self, other: &WorkloadManifest) -> bool {
        let is_labelled =
            other.template.metadata.labels.get(GATEWAY_NAME).is_some_and(|name| **name == *self.gateway.name);
        other.key.namespace == self.gateway.namespace && (is_labelled || other.key == self.workload.key)
    }

    /// Returns the Service, or the existing one with the ports of new listeners. Returns `None` if nothing is missing.
    pub fn update_service(&self, index: &Index) -> Option<Delta> {
        let updated = self.add_listener_ports(index);
        let service = match updated.as_ref().and_then(Delta::fact) {
            Some(Fact::Service(service)) => service.clone(),
            _ => index.service(&self.workload.key)?.to_service()?,
        };
        index.gateway(&self.gateway).and_then(|gateway| add_set_ports(index, gateway, service)).or(updated)
    }

    fn add_listener_ports(&self, index: &Index) -> Option<Delta> {
        let (Some(current), Some(Fact::Service(wanted))) = (index.service(&self.workload.key), self.service.fact())
        else {
            return Some(self.service.clone());
        };
        let missing = wanted.ports.iter().filter(|port| port.port != STATUS_PORT && current.port(port.port).is_none());
        let missing: Vec<_> = missing.cloned().collect();
        let mut service = current.to_service().filter(|_| !missing.is_empty())?;
        // A listener that moves to another port keeps its name.
        service.ports.retain(|port| missing.iter().all(|new| new.name != port.name));
        service.ports.extend(missing);
        Some(index.keep_unread(Fact::Service(service)))
    }

    /// Returns a running pod of the Gateway with the labels and the service account that it gets from this manifest.
    pub(crate) fn update_pod(&self, running: &Pod) -> Pod {
        let object::Pod { metadata, spec, .. } = &self.workload.template;
        let written = to_labels(&metadata.labels);
        let is_of_controller =
            |key: &str| key == "pod-template-hash" || key.contains("istio.io/") || key.starts_with("topology.");
        let has_patches = !self.workload.doubts.is_empty();
        let kept = running
            .labels
            .iter()
            .filter(|(key, _)| (has_patches || is_of_controller(key)) && written.get(key).is_none());
        let mut pod = Pod { labels: written.iter().chain(kept).cloned().collect::<Labels>(), ..running.clone() };
        if !has_patches {
            Arc::make_mut(&mut pod.template).service_account = tracer_text::object_name(&spec.service_account_name);
        }
        pod
    }
}

fn write_template(
    name: &str,
    account: &str,
    is_waypoint: bool,
    mut labels: Map<String, Value>,
    annotations: &Map<String, Value>,
) -> Value {
    for (key, value) in [
        ("sidecar.istio.io/inject", "false"),
        ("service.istio.io/canonical-name", name),
        ("service.istio.io/canonical-revision", "latest"),
    ] {
        labels.entry(key).or_insert_with(|| value.into());
    }
    let (controller, role) = if is_waypoint { ("mesh", "waypoint") } else { ("gateway", "router") };
    labels.insert("gateway.istio.io/managed".to_owned(), format!("istio.io-{controller}-controller").into());
    let ports = [("metrics", 15020), ("status-port", STATUS_PORT), ("http-envoy-prom", 15090)];
    let ports = ports.map(|(name, port)| json!({"name": name, "containerPort": port}));
    let proxy = json!({"name": object::Container::PROXY, "args": ["proxy", role], "ports": ports});
    json!({
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {"serviceAccountName": account, "containers": [proxy]},
    })
}

/// Returns the ports of the Service: one for the health checks, and one for each port of the listeners.
fn list_ports(listeners: &[object::GatewayListener]) -> Vec<Value> {
    let mut ports = vec![json!({"name": "status-port", "port": STATUS_PORT, "appProtocol": "tcp"})];
    for object::GatewayListener { name, port, protocol, .. } in listeners {
        if ports.iter().all(|known| known["port"] != *port) {
            let name = name.replace('.', "-");
            let is_taken = ports.iter().any(|known| known["name"] == *name);
            let name = if is_taken { format!("{name}-{port}") } else { name };
            ports.push(json!({"name": name, "port": port, "appProtocol": protocol.to_ascii_lowercase()}));
        }
    }
    ports
}
