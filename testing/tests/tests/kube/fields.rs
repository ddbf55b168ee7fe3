//! The table of fields against Istio's real CRDs, and against objects from a real API server.

use crate::{account, pod, shared_server, write_kubeconfig};
use serde_json::json;
use std::process::Command;
use tracer_lab::kubernetes::read_istio_crds;
use tracer_objects::ObjectKind;
use tracer_objects::fields::find_missing_rows;

#[test]
fn the_table_has_every_field_of_the_installed_crds() {
    let crds = read_istio_crds().unwrap();
    let (mut missing, mut checked) = (Vec::new(), 0);
    for spec in crds.iter().map(|crd| &crd["spec"]).filter(|spec| spec["group"] != "gateway.networking.k8s.io") {
        let is_read = |kind: &ObjectKind| spec["names"]["kind"] == kind.api_name() && spec["group"] == kind.group();
        let Some(kind) = ObjectKind::ALL.into_iter().find(is_read) else { continue };
        for version in spec["versions"].as_array().unwrap() {
            missing.extend(find_missing_rows(kind.name(), &version["schema"]["openAPIV3Schema"]["properties"]["spec"]));
        }
        checked += 1;
    }
    assert_eq!(missing, [""; 0], "add these fields to crates/tracer-objects/src/fields/table");
    assert_eq!(checked, ObjectKind::ALL.iter().filter(|kind| kind.group().ends_with("istio.io")).count());
}

/// Services arrive as protobuf, and DestinationRules as JSON.
#[tokio::test]
async fn names_the_fields_of_objects_in_a_cluster() {
    let server = shared_server().await;
    let mut client = pod("fields", "a", "10.8.3.1");
    client["metadata"]["annotations"] = json!({ "sidecar.istio.io/status": "{}", "sidecar.istio.io/novel": "a" });
    client["spec"]["containers"] = json!([{ "name": "istio-proxy" }, { "name": "istio-init" }]);
    let metadata = json!({ "name": "web", "namespace": "fields" });
    let objects = [
        client,
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": metadata,
            "spec": { "clusterIP": "10.96.3.1", "ports": [{ "port": 80 }], "internalTrafficPolicy": "Novel" },
        }),
        json!({
            "apiVersion": "networking.istio.io/v1", "kind": "DestinationRule", "metadata": metadata,
            "spec": { "host": "web", "trafficPolicy": { "proxyProtocol": {} } },
        }),
    ];
    server.etcd().seed(objects.iter().cloned()).await.unwrap();
    let kubeconfig = write_kubeconfig(server, &account(), &server.url()).await;
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command.args(["explain", "--kube", "--from", "fields/a", "--to", "10.96.3.1:80", "--send", "tcp", "-o", "json"]);
    let output = command.env("KUBECONFIG", kubeconfig).env_remove("KUBERNETES_SERVICE_HOST").output().unwrap();
    let answer = String::from_utf8(output.stdout).unwrap();
    for field in ["[sidecar.istio.io/novel]", "spec.internalTrafficPolicy", "spec.trafficPolicy.proxyProtocol"] {
        assert!(answer.contains(field), "{field}: {answer}{}", String::from_utf8_lossy(&output.stderr));
    }
    for object in &objects {
        server.etcd().delete(object).await.unwrap();
    }
}
