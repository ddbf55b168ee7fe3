//! Builds small clusters for the tests of fixes and advice. All objects are in the namespace `app` unless they name
//! another. The expected values of these tests are model-labelled.

use crate::explain::kubectl_simulator::ClusterObjects;
use crate::explain::{answer_batch, create_explainer};
use serde_json::{Value, json};
use tracer_cli::command::explain::Explainer;

pub(super) struct TestCluster(ClusterObjects);

impl TestCluster {
    /// Returns a cluster with these objects and the default mesh configuration, unless they have one.
    pub(super) fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        let mut objects: Vec<Value> = objects.into_iter().collect();
        if objects.iter().all(|object| object["kind"] != "ConfigMap") {
            objects.push(mesh_config("{}"));
        }
        Self(ClusterObjects::with_endpoints(objects))
    }

    pub(super) fn strict(objects: impl IntoIterator<Item = Value>) -> Self {
        let policy = istio_object("PeerAuthentication", "istio-system/default", &json!({"mtls": {"mode": "STRICT"}}));
        Self::new(objects.into_iter().chain([policy]))
    }

    pub(super) fn explainer(&self) -> Explainer {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("cluster.json");
        std::fs::write(&file, self.0.to_json()).expect("a file");
        create_explainer(&file)
    }

    /// Explains a call from a pod in `app`. An HTTP request has the address as its Host.
    pub(super) fn ask(&self, from: &str, to: &str, send: &str) -> Value {
        let host = (send == "http").then_some(to);
        self.answer(&json!({"from": format!("app/{from}"), "to": to, "send": send, "host": host}))
    }

    pub(super) fn answer(&self, question: &Value) -> Value {
        let (mut answers, result) = answer_batch(&mut self.explainer(), &question.to_string());
        assert!(result.is_ok(), "{answers:?}");
        answers.remove(0)
    }

    /// Returns the cluster after the commands of an answer.
    pub(super) fn paste(&self, answer: &Value) -> Self {
        Self(self.0.run(&super::commands(answer)))
    }
}

fn metadata(name: &str) -> Value {
    let (namespace, name) = name.split_once('/').unwrap_or(("app", name));
    json!({"name": name, "namespace": namespace, "uid": format!("{namespace}/{name}")})
}

pub(super) fn mesh_config(mesh: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata("istio-system/istio"), "data": {"mesh": mesh}})
}

pub(super) fn istio_object(kind: &str, name: &str, spec: &Value) -> Value {
    let group = if matches!(kind, "PeerAuthentication" | "AuthorizationPolicy" | "RequestAuthentication") {
        "security"
    } else {
        "networking"
    };
    json!({"apiVersion": format!("{group}.istio.io/v1"), "kind": kind, "metadata": metadata(name), "spec": spec})
}

/// Returns a pod without a sidecar at `10.1.0.HOST`. `db-0` belongs to the StatefulSet `db`, and has the label `app: db`.
pub(super) fn plain_pod(name: &str, host: u8, ports: &[u16]) -> Value {
    let mut metadata = metadata(name);
    let workload = metadata["name"].as_str().and_then(|name| name.rsplit_once('-')).expect("a number").0.to_owned();
    metadata["labels"] = json!({"app": workload});
    metadata["ownerReferences"] = json!([{"kind": "StatefulSet", "name": workload, "controller": true}]);
    let ports: Vec<Value> = ports.iter().map(|port| json!({"containerPort": port})).collect();
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": metadata,
        "spec": {"nodeName": "n1", "containers": [{"name": "app", "ports": ports}]},
        "status": {"phase": "Running", "podIP": format!("10.1.0.{host}"), "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

/// Returns a [`plain_pod`] with a sidecar.
pub(super) fn pod(name: &str, host: u8, ports: &[u16]) -> Value {
    let mut pod = plain_pod(name, host, ports);
    pod["metadata"]["labels"]["security.istio.io/tlsMode"] = json!("istio");
    pod["metadata"]["annotations"] = json!({"sidecar.istio.io/status": "{}"});
    pod["spec"]["containers"].as_array_mut().expect("containers").push(json!({"name": "istio-proxy"}));
    pod["spec"]["initContainers"] = json!([{"name": "istio-init"}]);
    pod
}

/// Returns a Service for the pods with this label `app`. `cluster_ip` is `None` for a headless Service.
pub(super) fn service(name: &str, cluster_ip: &str, app: &str, ports: &[(&str, u16)]) -> Value {
    let ports: Vec<Value> = ports.iter().map(|(name, port)| json!({"name": name, "port": port})).collect();
    let spec = json!({"clusterIP": cluster_ip, "selector": {"app": app}, "ports": ports});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata(name), "spec": spec})
}

/// Returns the object with other values in some of its fields. A path such as `metadata labels app` names each field.
pub(super) fn with(mut object: Value, fields: &[(&str, Value)]) -> Value {
    for (path, value) in fields {
        *path.split(' ').fold(&mut object, |parent, key| &mut parent[key]) = value.clone();
    }
    object
}

/// Asserts that a field of the answer has all texts of `has`, and none of `lacks`.
#[track_caller]
pub(super) fn assert_texts(answer: &Value, field: &str, has: &[&str], lacks: &[&str]) {
    let text = answer[field].as_str().map_or_else(|| answer[field].to_string(), str::to_owned);
    assert!(has.iter().all(|part| text.contains(part)), "{field} lacks one of {has:?}: {text}");
    assert!(!lacks.iter().any(|part| text.contains(part)), "{field} has one of {lacks:?}: {text}");
}

/// Returns a [`plain_pod`] in ambient mode.
pub(super) fn ambient_pod(name: &str, host: u8, ports: &[u16]) -> Value {
    with(plain_pod(name, host, ports), &[("metadata annotations ambient.istio.io/redirection", json!("enabled"))])
}

/// Returns the pod of the waypoint `way`, and the namespace `app` that uses it.
pub(super) fn waypoint() -> [Value; 2] {
    let labels = json!({"gateway.istio.io/managed": "istio.io-mesh-controller", "gateway.networking.k8s.io/gateway-name": "way"});
    let containers = json!([{"name": "istio-proxy", "image": "istio/proxyv2:1.30.3"}]);
    let namespace = json!({"name": "app", "labels": {"istio.io/use-waypoint": "way"}});
    [
        with(plain_pod("way-0", 99, &[]), &[("metadata labels", labels), ("spec containers", containers)]),
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": namespace}),
    ]
}
