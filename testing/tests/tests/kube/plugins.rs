//! What a user sees if the settings of a network plugin may not be read, or cannot be parsed. Needs root.

use crate::control_planes::{apply_all, apply_released_roles, config_map, injected_pod, istiod};
use crate::daemon::{build_daemon, read_status, run_printed_commands, start_with_kubeconfig, wait_until};
use crate::install::run_script;
use crate::{account, plugin_crd, pod, start_server, write_file, write_kubeconfig};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use tracer_harness::processes::FactsSource;
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions};
use tracer_objects::ObjectKind;

fn cilium_config(balances_in_connect: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "cilium-config", "namespace": "kube-system" },
        "data": { "bpf-lb-sock": balances_in_connect },
    })
}

/// Starts a server with a mesh of a client and a Service, whose port differs from its target port.
async fn start_mesh() -> ApiServer {
    let server = start_server(ApiServerOptions::default()).await;
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web", "namespace": "default" },
        "spec": { "selector": { "app": "web-default" }, "ports": [{ "name": "http", "port": 80, "targetPort": 8080 }] },
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "name": "web", "namespace": "default", "labels": { "kubernetes.io/service-name": "web" } },
        "ports": [{ "name": "http", "port": 8080 }],
        "endpoints": [{
            "addresses": ["10.9.0.1"], "targetRef": { "kind": "Pod", "namespace": "default", "name": "web-default" },
        }],
    });
    let istio = [istiod("istio-system", "default", None), config_map("istio-system", "istio", "{}")];
    apply_all(&server, istio.into_iter().chain([service, slice])).await;
    let (web, mut client) = (injected_pod("default"), pod("default", "client", "10.9.0.3"));
    (client["spec"], client["metadata"]["annotations"]) = (web["spec"].clone(), web["metadata"]["annotations"].clone());
    server.etcd().seed([web, client]).await.unwrap();
    server
}

/// Returns the answer of `explain --kube` for a call to the Service.
fn explain(kubeconfig: &Path) -> String {
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command.args(["explain", "--kube", "--from", "default/client", "--to", "http://web.default:80/"]);
    let output = command.env("KUBECONFIG", kubeconfig).env_remove("KUBERNETES_SERVICE_HOST").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_missing_right_and_prints_commands_that_grant_it() {
    const WITHHELD: &str = "ConfigMap cilium-config may not be read";
    let server = start_mesh().await;
    apply_released_roles(&server).await;
    apply_all(&server, [cilium_config("true")]).await;
    server.catch_up().await.unwrap();
    let kubeconfig = write_kubeconfig(&server, &account(), &server.url()).await;
    let ask = || explain(&kubeconfig);
    wait_until("a note in a cluster without Cilium's agents", || ask().contains(&format!("note: {WITHHELD}")));

    let mut agent = pod("kube-system", "cilium-0", "10.9.0.2");
    agent["metadata"]["labels"] = json!({ "k8s-app": "cilium" });
    server.etcd().put(&agent).await.unwrap();
    wait_until("a gap beside an agent", || ask().contains(&format!("gap (permission): {WITHHELD}")));

    let daemon = start_with_kubeconfig(&server, &account()).await;
    wait_until("the commands", || {
        read_status(&daemon).1.contains("--resource=configmaps --resource-name=cilium-config")
    });
    run_printed_commands(&server, &daemon);
    daemon.stop().unwrap();
    wait_until("the value to set", || ask().contains(r#"set `bpf-lb-sock-hostns-only: "true"`"#));
    assert!(!ask().contains(WITHHELD));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_running_and_names_a_setting_and_a_policy_that_cannot_be_parsed() {
    let server = start_mesh().await;
    server.install(vec![plugin_crd(ObjectKind::CiliumNetworkPolicy)]).await.unwrap();
    let policy = json!({
        "apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": { "name": "odd", "namespace": "default" },
        "spec": { "endpointSelector": {}, "ingress": 5 },
    });
    let apply = format!("kubectl apply -f {}", write_file(&server, &policy.to_string()).display());
    wait_until("the kind is served", || run_script(&server, &apply).status == 0);
    apply_all(&server, [cilium_config("sometimes")]).await;

    // By default, the daemon reads the policies of a namespace only when a flow needs them.
    let kubeconfig = write_kubeconfig(&server, &account(), &server.url()).await;
    let daemon = build_daemon(FactsSource::Kube(&kubeconfig)).args(&["--pods", "all"]).start().unwrap();
    daemon
        .wait_for_log(r#"kube-system/cilium-config: data.bpf-lb-sock "sometimes" is neither true nor false"#)
        .unwrap();
    daemon.wait_for_log("default/odd: spec.ingress is not a list").unwrap();
    assert!(daemon.get("/readyz").unwrap().starts_with("HTTP/1.1 200"));
    daemon.stop().unwrap();

    server.catch_up().await.unwrap();
    let answer = explain(&kubeconfig);
    for object in ["kube-system/cilium-config", "default/odd"] {
        assert!(answer.lines().any(|line| line.contains(" gap (") && line.contains(object)), "{object}: {answer}");
    }
}
