//! The Role for people, and upgrades from the roles and the DaemonSet of version 0.1.0.

use super::{EmptyCluster, checkout};
use serde_json::json;
use std::fs;
use tracer_lab::kubernetes::parse_objects;

const RELEASED: &str = "testing/tests/tests/kube/install/released.yaml";
const CAN_WATCH: &str = "kubectl auth can-i watch --as=system:serviceaccount:mesh-tracer:mesh-tracer";

#[tokio::test]
async fn the_client_role_allows_all_nodes_and_nothing_else() {
    let cluster = EmptyCluster::start(&[]).await;
    cluster.install("");
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "mesh-tracer-0", "namespace": "mesh-tracer", "labels": { "app.kubernetes.io/name": "mesh-tracer" } },
        "spec": { "nodeName": "gone", "containers": [{ "name": "mesh-tracer", "image": "mesh-tracer" }] },
    });
    cluster.0.admin().apply(&pod).await.unwrap();
    cluster.0.admin().patch(&pod, "/status", &json!({ "status": { "phase": "Running" } })).await.unwrap();
    let person = cluster.log_in("person");
    let status = format!("{person} mesh-tracer status -A");
    cluster.wait_for(&status, 3, &["403"]);

    cluster
        .run("kubectl create rolebinding a -n mesh-tracer --role=mesh-tracer-client --serviceaccount=default:person");
    // The pod's node does not exist. The API server notices that only after it has authorized the exec.
    cluster.wait_for(&status, 1, &["cannot exec into pod mesh-tracer-0", "404"]);
    let exec = format!("{person} kubectl exec -n mesh-tracer daemonset/mesh-tracer -- mesh-tracer status");
    cluster.wait_for(&exec, 1, &["\"gone\" not found"]);
    for other in
        ["create pods -n mesh-tracer", "get secrets -n mesh-tracer", "create pods --subresource=exec -n default"]
    {
        cluster.wait_for(&format!("{person} kubectl auth can-i {other}"), 1, &["no"]);
    }

    // `create` alone is what `kubectl exec` needs with SPDY.
    let patch = json!([{ "op": "replace", "path": "/rules/1/verbs", "value": ["create"] }]);
    cluster.run(&format!("kubectl patch -n mesh-tracer role mesh-tracer-client --type=json -p '{patch}'"));
    cluster.wait_for(&status, 1, &["cannot exec into pod mesh-tracer-0", "403"]);
}

#[tokio::test]
async fn kubectl_upgrades_from_the_released_manifests() {
    let cluster = EmptyCluster::start(&[]).await;
    cluster.add_istiod("istio-system", "default");
    for upgrade in [
        "kubectl apply -k manifests/base",
        "kubectl apply -k manifests/overlays/istio-system",
        "mesh-tracer install | kubectl apply -f -",
        "mesh-tracer rbac | kubectl apply -f -",
    ] {
        cluster.run(&format!("kubectl apply -f {RELEASED}"));
        cluster.wait_for(&format!("{CAN_WATCH} deployments --all-namespaces"), 1, &["no"]);
        cluster.run(upgrade);
        cluster.wait_for(&format!("{CAN_WATCH} deployments --all-namespaces"), 0, &["yes"]);
        cluster.wait_for(&format!("{CAN_WATCH} configmaps/istio --namespace=istio-system"), 0, &["yes"]);
    }
}

#[tokio::test]
async fn helm_installs_without_istio_and_upgrades_from_the_released_chart() {
    let cluster = EmptyCluster::start(&[]).await;
    cluster.run("helm install --dry-run=server mesh-tracer manifests/chart | grep 'no Role in a namespace of Istio'");

    // The released chart, with its default values already rendered.
    let chart = cluster.0.folder().join("released");
    fs::create_dir_all(chart.join("templates")).unwrap();
    fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: mesh-tracer, version: 0.1.0}").unwrap();
    fs::copy(checkout().join(RELEASED), chart.join("templates/all.yaml")).unwrap();
    fs::copy(checkout().join(RELEASED).with_file_name("released-values.yaml"), chart.join("values.yaml")).unwrap();
    cluster.run(&format!("kubectl create namespace istio-system; helm install mesh-tracer {}", chart.display()));
    // The released documentation asked users to create this Role. Helm refuses to take over an object.
    cluster.run("kubectl create role mesh-tracer-user --namespace=mesh-tracer --verb=list --resource=pods");

    let expected = parse_objects(&cluster.run("helm template mesh-tracer manifests/chart").stdout).unwrap();
    for flags in ["--reuse-values", "--reset-values"] {
        cluster.run(&format!("helm upgrade mesh-tracer manifests/chart {flags}"));
        assert_eq!(parse_objects(&cluster.run("helm get manifest mesh-tracer").stdout).unwrap(), expected, "{flags}");
        cluster.wait_for(&format!("{CAN_WATCH} configmaps/istio-canary --namespace=istio-system"), 0, &["yes"]);
    }
}
