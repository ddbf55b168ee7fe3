//! NetworkPolicies are read on demand by namespace, and only if the daemon's role allows it.

use crate::control_planes::{apply_all, apply_released_roles};
use crate::{TestWatcher, account, cluster_watch, connect, namespace, start_server, write_kubeconfig};
use serde_json::{Value, json};
use tracer_istio::mesh::facts::{Kind, ObjectKey};
use tracer_istio::mesh::index::FactRequest;
use tracer_kube::watch::{ClusterWatch, FactDemand, PodScope, WatchState};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions};

fn policy(namespace: &str, name: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": { "name": name, "namespace": namespace }, "spec": { "podSelector": {} },
    })
}

fn policies(watcher: &TestWatcher) -> Vec<String> {
    watcher.index.keys(Kind::NetworkPolicy).iter().map(ObjectKey::to_string).collect()
}

/// Creates a policy in each of two namespaces. Returns a watcher that has read the namespace `needed`.
async fn read_one_namespace(server: &ApiServer) -> TestWatcher {
    apply_all(server, [namespace("needed"), namespace("other"), policy("needed", "a"), policy("other", "a")]).await;
    server.catch_up().await.unwrap();
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let watch = ClusterWatch { pods: PodScope::OnDemand("own".to_owned()), ..cluster_watch() };
    let mut watcher = TestWatcher::start(watch, connection);
    let is_decided =
        |w: &TestWatcher| w.index.is_synced(Kind::NetworkPolicy) || w.index.is_withheld(Kind::NetworkPolicy);
    watcher.wait_until("the access to policies", is_decided).await;
    assert_eq!(policies(&watcher), [] as [String; 0]);
    let request = FactRequest::Namespace("needed".into());
    watcher.demands.send(FactDemand::Needed { request, pod: "10.3.0.1".parse().unwrap() }).await.unwrap();
    watcher.wait_until("the namespace", |w| w.index.knows_network_policies(&"needed".into())).await;
    watcher
}

#[tokio::test]
async fn reads_only_the_policies_of_needed_namespaces() {
    let server = start_server(ApiServerOptions::default()).await;
    let mut watcher = read_one_namespace(&server).await;
    assert_eq!(policies(&watcher), ["needed/a"]);
    apply_all(&server, [policy("other", "b"), policy("needed", "b")]).await;
    server.admin().delete(&policy("needed", "a")).await.unwrap();
    watcher.wait_until("the changes", |w| policies(w) == ["needed/b"]).await;
    watcher.stop().await;
}

#[tokio::test]
async fn works_without_the_right_and_reads_policies_once_it_is_granted() {
    let server = start_server(ApiServerOptions::default()).await;
    apply_released_roles(&server).await;
    let mut watcher = read_one_namespace(&server).await;
    assert_eq!(policies(&watcher), [] as [String; 0]);
    assert!(matches!(watcher.states["NetworkPolicy"], WatchState::Withheld { .. }));
    assert!(!watcher.states.values().any(|state| matches!(state, WatchState::Forbidden { .. })));
    crate::apply_roles(&server).await;
    let is_read = |w: &TestWatcher| !w.index.is_withheld(Kind::NetworkPolicy) && policies(w) == ["needed/a"];
    watcher.wait_until("the policies", is_read).await;
    watcher.stop().await;
}

#[tokio::test]
async fn reads_the_one_config_map_of_cilium_once_that_is_granted() {
    let config_map = |namespace: &str, name: &str, value: &str| {
        let metadata = json!({ "name": name, "namespace": namespace });
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "bpf-lb-sock": value } })
    };
    let server = start_server(ApiServerOptions::default()).await;
    apply_released_roles(&server).await;
    let mut watcher = read_one_namespace(&server).await;
    let names = [("kube-system", "other"), ("other", "cilium-config"), ("kube-system", "cilium-config")];
    apply_all(&server, names.map(|(namespace, name)| config_map(namespace, name, "true"))).await;
    watcher.wait_until("the refusal", |w| w.index.is_withheld(Kind::CiliumConfig)).await;
    crate::apply_roles(&server).await;
    watcher.wait_until("the setting", |w| w.index.socket_balancer().is_some()).await;
    apply_all(&server, [config_map("kube-system", "cilium-config", "false")]).await;
    watcher.wait_until("its change", |w| w.index.socket_balancer().is_none()).await;
    assert_eq!(watcher.index.count_objects(Kind::CiliumConfig), 1);
    watcher.stop().await;
}
