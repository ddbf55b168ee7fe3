//! Follows the README from the image to the metrics: push, install, trace, scrape, ask `why`, and uninstall.

use std::net::SocketAddr;

use serde_json::Value;
use tracer_harness::workspace::Workspace;
use tracer_lab::Call;
use tracer_lab::cluster::{Cluster, ClusterOptions};
use tracer_lab::prometheus::wait_for_result;
use tracer_lab::stored_mesh::StoredMesh;

use crate::kubectl::{Installation, Kubectl, pushed_image};
use crate::pages::{documented_block, documented_commands};

const WORKLOADS: [&str; 4] = ["shop/cart", "shop/web", "data/connect", "data/redis"];

/// For each class, a call of the mesh `demo` with the workloads of its client and its server.
const CALLS: [[&str; 4]; 4] = [
    ["headless-fallback", "connect-forward", "connect", "connect"],
    ["mesh-routed", "web-by-name-at-pod-ip", "cart", "web"],
    ["opaque-tcp", "redis-replica", "redis", "redis"],
    ["rejected", "web-by-ip", "cart", "web"],
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "daemonset: a Kubernetes of two nodes, three minutes"]
async fn the_readme_leads_to_four_classes_in_prometheus() {
    // The image of mesh-tracer is not among these, so the nodes must pull it.
    let images = ["images/sidecar.tar", "images/prometheus.tar"].map(|file| Workspace::current().tools().join(file));
    assert!(images.iter().all(|image| image.is_file()), "run this test with `cargo xtask test --only daemonset`");
    let options = ClusterOptions::new(2, images.into());
    let cluster = Cluster::up(&options).await.unwrap();
    let kubectl = Kubectl::new(&cluster);
    let mesh = StoredMesh::deploy(&cluster, "demo", &WORKLOADS).await.unwrap();

    let installation = Installation::follow_readme(&kubectl);
    let images = kubectl.run(&["get", "pods", "--namespace=mesh-tracer", "-o=jsonpath={..containerStatuses[*].image}"]);
    assert_eq!(images, format!("{0} {0}", pushed_image()));
    commands_work_in_the_pod(&kubectl);
    let prometheus = start_prometheus(&kubectl);

    for [class, id, client, server] in CALLS {
        let call = mesh.find_call(id).unwrap();
        assert_eq!(call.truth.class, class);
        let output = mesh.call(call).unwrap();
        let is_answered = String::from_utf8_lossy(&output.stdout).contains(StoredMesh::ANSWER);
        assert_eq!(is_answered, call.truth.accepted, "{id}: {output:?}");
        prometheus_counts_the_call(prometheus, call, client, server);
    }
    the_query_of_the_readme_shows_each_class(prometheus);
    why_explains_the_rejected_call(&kubectl, &installation);

    installation.uninstall();
    let kinds = "namespaces,clusterroles,clusterrolebindings,roles,rolebindings,pods";
    let objects = kubectl.run(&["get", kinds, "--all-namespaces", "--output=name"]);
    assert!(!objects.contains("mesh-tracer"), "{objects}");
}

/// Runs the commands that need a node or a daemon with the program of the image.
fn commands_work_in_the_pod(kubectl: &Kubectl<'_>) {
    let pod = kubectl.pod("mesh-tracer", "mesh-tracer", 1);
    for (command, text) in [
        (&["version"][..], env!("CARGO_PKG_VERSION")),
        (&["status"], "node1"),
        (&["check", "--cgroup=/host/cgroup"], " hook "),
    ] {
        let output = kubectl.exec(&pod, &[&["mesh-tracer"], command].concat());
        assert!(output.contains(text), "{command:?}:\n{output}");
    }
}

/// Starts a Prometheus with the rights and the scrape job of the manual. Returns when it scrapes both daemons.
fn start_prometheus(kubectl: &Kubectl<'_>) -> SocketAddr {
    for command in documented_commands("docs/install.md", "Prometheus") {
        kubectl.run_shell(&command);
    }
    let job = documented_block("docs/install.md", "yaml\nscrape_configs:");
    let config = format!("--from-literal=prometheus.yml=global: {{scrape_interval: 2s}}\n{job}");
    kubectl.run(&["create", "configmap", "prometheus", "--namespace=monitoring", &config]);
    kubectl.run_shell("kubectl apply -f testing/tests/tests/cluster/prometheus.yaml");
    kubectl.run(&["wait", "--for=condition=Ready", "--namespace=monitoring", "pod/prometheus", "--timeout=5m"]);
    let address = SocketAddr::new(kubectl.pod("monitoring", "prometheus", 1).ip.parse().unwrap(), 9090);
    for node in ["node1", "node2"] {
        wait_for_result(address, &format!(r#"up{{job="mesh-tracer",instance="{node}"}} == 1"#)).unwrap();
    }
    address
}

fn prometheus_counts_the_call(prometheus: SocketAddr, call: &Call, client: &str, server: &str) {
    let class = &call.truth.class;
    let query = format!(r#"meshtracer_flows_total{{reporter="source",traffic="app",class="{class}"}} > 0"#);
    let series = wait_for_result(prometheus, &query).unwrap_or_else(|error| {
        panic!("{error}; it has {:#?}", wait_for_result(prometheus, "meshtracer_flows_total"));
    });
    let [series] = &series[..] else { panic!("{}: {series:#?}", call.id) };
    let labels = ["source_workload", "destination_workload", "reason"].map(|name| &series["metric"][name]);
    assert_eq!(labels, [client, server, &call.truth.reason], "{series}");
}

fn the_query_of_the_readme_shows_each_class(prometheus: SocketAddr) {
    let result = wait_for_result(prometheus, &documented_block("README.md", "promql")).unwrap();
    let describe = |series: &Value| format!("{} {}", series["metric"]["class"], series["value"][1]);
    assert!(result.iter().all(|series| series["metric"]["destination_workload"] != "mesh-tracer"), "{result:#?}");
    // Prometheus has no sidecar, and connects to the API server.
    let (of_prometheus, calls): (Vec<_>, Vec<_>) =
        result.iter().partition(|series| series["metric"]["source_workload"] == "prometheus");
    assert!(of_prometheus.iter().all(|series| series["metric"]["class"] == "unmeshed"), "{result:#?}");
    let mut counts: Vec<_> = calls.into_iter().map(describe).collect();
    counts.sort();
    assert_eq!(counts, CALLS.map(|[class, ..]| format!(r#""{class}" "1""#)), "{result:#?}");
}

fn why_explains_the_rejected_call(kubectl: &Kubectl<'_>, installation: &Installation<'_>) {
    let answer = kubectl.run_shell(&installation.why_command);
    assert!(!answer.contains("mesh-tracer:9464"), "the daemon's own start is a problem:\n{answer}");
    for text in ["REJECTED  plaintext-to-strict (host-is-pod-ip)", "shop/cart-0 -> shop/web-0:8080", "To do: "] {
        assert!(answer.contains(text), "no {text:?} in:\n{answer}");
    }
}
