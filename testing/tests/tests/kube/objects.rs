//! Watched objects: changes, unusual and unreadable objects, reused addresses, missing CRDs, and private values.

use crate::{
    TestWatcher, account, apply_roles, cluster_watch, connect, namespace, peer_authentication, pod, shared_server,
    start_server, write_kubeconfig,
};
use serde_json::{Value, json};
use std::time::Duration;
use tracer_engine::record::Attribution;
use tracer_istio::mesh::facts::{Kind, ObjectKey};
use tracer_istio::net::Ktime;
use tracer_kube::watch::{ClusterWatch, PodScope, WatchState};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, FaultProxy, read_istio_crds};
use tracer_objects::ObjectKind;

#[tokio::test]
async fn reports_existing_objects_and_then_changes() {
    let server = shared_server().await;
    server.admin().apply(&namespace("changes")).await.unwrap();
    server.etcd().put(&pod("changes", "web-0", "10.1.0.1")).await.unwrap();
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    connection.check_access().await.unwrap();
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    assert!(watcher.pods().contains(&"changes/web-0".to_owned()), "{:?}", watcher.pods());
    watcher.wait_until("everything is watched", TestWatcher::is_watching).await;

    server.etcd().put(&pod("changes", "web-1", "10.1.0.2")).await.unwrap();
    watcher.wait_until("a new pod", |w| w.pods().contains(&"changes/web-1".to_owned())).await;
    server.admin().delete(&pod("changes", "web-0", "10.1.0.1")).await.unwrap();
    watcher.wait_until("a deleted pod", |w| !w.pods().contains(&"changes/web-0".to_owned())).await;
    server.admin().apply(&peer_authentication("changes", "STRICT")).await.unwrap();
    let is_strict = |w: &TestWatcher| format!("{:?}", w.changes).contains("Strict");
    watcher.wait_until("a policy", is_strict).await;
    // The test annotates a pod, and then creates the namespace `changes-end`. Only the new namespace may appear in
    // `watcher.changes`, because the engine ignores this annotation. Other tests use the same server, so `own_changes`
    // counts only the changes in the namespaces of this test.
    let own_changes =
        |w: &TestWatcher| w.changes.iter().filter(|change| format!("{change:?}").contains("changes")).count();
    let before = own_changes(&watcher);
    let annotation = json!({ "metadata": { "annotations": { "example.com/note": "x" } } });
    server.admin().patch(&pod("changes", "web-1", ""), "", &annotation).await.unwrap();
    server.admin().apply(&namespace("changes-end")).await.unwrap();
    watcher.wait_until("the end", |w| format!("{:?}", w.changes).contains("changes-end")).await;
    assert_eq!(own_changes(&watcher), before + 1, "{:?}", watcher.changes);
    watcher.stop().await;
}

async fn start_watcher(server: &ApiServer) -> TestWatcher {
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    watcher
}

fn key(namespace: &str, name: &str) -> ObjectKey {
    ObjectKey { namespace: namespace.into(), name: name.into() }
}

fn service(namespace: &str, name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": { "name": name, "namespace": namespace, "uid": name, "creationTimestamp": "2026-08-01T00:00:00Z" },
        "spec": spec,
    })
}

fn slice(namespace: &str, name: &str, service: &str, kind: &str, endpoints: &Value) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": name, "namespace": namespace, "uid": name, "creationTimestamp": "2026-08-01T00:00:00Z",
            "labels": { "kubernetes.io/service-name": service },
        },
        "addressType": kind, "endpoints": endpoints, "ports": [{ "name": "http", "port": 80, "protocol": "TCP" }],
    })
}

#[tokio::test]
async fn reports_an_unreadable_object_and_keeps_its_previous_facts() {
    let server = shared_server().await;
    let good = json!({
        "apiVersion": "networking.istio.io/v1", "kind": "DestinationRule",
        "metadata": { "name": "rule", "namespace": "odd", "creationTimestamp": "2026-08-01T00:00:00Z" },
        "spec": { "host": "web.odd.svc.cluster.local" },
    });
    server.etcd().put(&good).await.unwrap();
    let mut watcher = start_watcher(server).await;
    assert_eq!(watcher.index.count_objects(Kind::DestinationRule), 1);
    watcher.changes.clear();
    // The field `host` is a map instead of a string.
    let mut wrong_type = good.clone();
    wrong_type["spec"]["host"] = json!({ "not": "a name" });
    server.etcd().put(&wrong_type).await.unwrap();
    watcher.wait_until("the malformed object is reported", |w| !w.malformed.is_empty()).await;
    let error = watcher.malformed[0].clone();
    assert!(error.contains("DestinationRule odd/rule") && error.contains("expected a string"), "{error}");
    // The address of this pod is a string, but not an IP address.
    let mut invalid_ip = pod("odd", "senseless", "10.5.0.1");
    invalid_ip["status"]["podIP"] = json!("10.5.0.one");
    invalid_ip["status"]["podIPs"] = json!([{ "ip": "10.5.0.one" }]);
    server.etcd().put(&invalid_ip).await.unwrap();
    watcher.wait_until("the invalid address is reported", |w| w.index.unread_objects(Kind::Pod).len() > 0).await;
    let unread = watcher.index.unread_objects(Kind::Pod).next().unwrap().to_string();
    assert!(unread.contains("Pod odd/senseless: ") && unread.contains("\"10.5.0.one\""), "{unread}");
    assert!(watcher.pods().contains(&"odd/senseless".to_owned()), "the rest of the pod is known");
    assert_eq!(watcher.index.count_objects(Kind::DestinationRule), 1, "the previous facts remain");
    server.etcd().put(&pod("odd", "sensible", "10.5.0.2")).await.unwrap();
    watcher.wait_until("a valid pod", |w| w.pods().contains(&"odd/sensible".to_owned())).await;
    for object in [&good, &invalid_ip, &pod("odd", "sensible", "")] {
        server.etcd().delete(object).await.unwrap();
    }
    watcher.stop().await;
}

#[tokio::test]
async fn reads_unusual_services_slices_and_pods() {
    let server = shared_server().await;
    let ports: Vec<_> =
        (1..=1000).map(|n| json!({ "name": format!("p{n}"), "port": n, "targetPort": n, "protocol": "TCP" })).collect();
    let objects = [
        service(
            "strange",
            "thousand",
            &json!({ "clusterIP": "10.96.77.1", "clusterIPs": ["10.96.77.1"], "ports": ports }),
        ),
        service("strange", "headless", &json!({ "clusterIP": "None", "ports": [{ "name": "http", "port": 80 }] })),
        slice("strange", "fqdn", "headless", "FQDN", &json!([{ "addresses": ["db.example.com"] }])),
        slice(
            "strange",
            "ghosts",
            "headless",
            "IPv4",
            &json!([{ "addresses": ["10.5.1.1"], "targetRef": { "kind": "Pod", "name": "ghost", "namespace": "strange" } }]),
        ),
        pod("strange", "twin-a", "10.5.1.2"),
        pod("strange", "twin-b", "10.5.1.2"),
    ];
    server.etcd().seed(objects.clone()).await.unwrap();
    let watcher = start_watcher(server).await;
    // Other tests create unreadable objects on the same server, so only errors for the namespace `strange` count.
    let errors: Vec<_> = watcher.skipped.iter().map(ToString::to_string).chain(watcher.malformed.clone()).collect();
    assert!(!errors.iter().any(|error| error.contains("strange/")), "{errors:?}");
    let thousand = watcher.index.service(&key("strange", "thousand")).unwrap();
    assert_eq!(thousand.ports.len(), 1000);
    assert!(watcher.index.service(&key("strange", "headless")).unwrap().is_headless());
    let now = Ktime(u64::MAX);
    let owner = |ip: &str| format!("{:?}", watcher.index.resolve(ip.parse().unwrap(), now));
    assert!(owner("10.5.1.1").contains("PodNotSeenYet"), "{}", owner("10.5.1.1"));
    assert!(owner("10.5.1.2").contains("AddressNotUnique"), "{}", owner("10.5.1.2"));
    for object in &objects {
        server.etcd().delete(object).await.unwrap();
    }
    watcher.stop().await;
}

#[tokio::test]
async fn removes_a_deleted_namespace_and_its_pods() {
    let server = shared_server().await;
    server.admin().apply(&namespace("vanishing")).await.unwrap();
    server.etcd().put(&pod("vanishing", "last", "10.5.2.1")).await.unwrap();
    let mut watcher = start_watcher(server).await;
    assert!(watcher.index.namespace("vanishing").is_some());
    // Delete the pod before its namespace, as the namespace controller does.
    server.admin().delete(&pod("vanishing", "last", "")).await.unwrap();
    server.admin().delete_namespace("vanishing").await.unwrap();
    let is_gone =
        |w: &TestWatcher| w.index.namespace("vanishing").is_none() && !w.pods().contains(&"vanishing/last".into());
    watcher.wait_until("the namespace is gone", is_gone).await;
    watcher.stop().await;
}

#[tokio::test]
async fn accepts_creation_times_of_a_wrong_clock() {
    let server = shared_server().await;
    let pod_created_at = |name: &str, ip: &str, time: &str| {
        let mut pod = pod("skew", name, ip);
        pod["metadata"]["creationTimestamp"] = json!(time);
        pod["status"]["startTime"] = json!(time);
        pod
    };
    // The pods `ahead` and `behind` have creation times far in the future and far in the past. The other two pods share
    // an address, which must resolve to the pod that was created later.
    let pods = [
        pod_created_at("ahead", "10.5.3.1", "2105-08-01T00:00:00Z"),
        pod_created_at("behind", "10.5.3.2", "1970-01-01T00:00:00Z"),
        pod_created_at("older", "10.5.3.3", "2105-08-01T00:00:00Z"),
        pod_created_at("younger", "10.5.3.3", "2105-08-01T00:00:01Z"),
    ];
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    let mut watcher = start_watcher(server).await;
    let now = watcher.now();
    for (ip, name) in [("10.5.3.1", "ahead"), ("10.5.3.2", "behind"), ("10.5.3.3", "younger")] {
        let owner = format!("{:?}", watcher.index.resolve(ip.parse().unwrap(), now));
        assert!(owner.contains(name), "{ip}: {owner}");
    }
    server.admin().delete(&pods[0]).await.unwrap();
    watcher.wait_until("the pod is gone", |w| !w.pods().contains(&"skew/ahead".to_owned())).await;
    let owner = format!("{:?}", watcher.index.resolve("10.5.3.1".parse().unwrap(), watcher.now()));
    assert!(owner.contains("Tombstone") && owner.contains("ahead"), "{owner}");
    for pod in &pods[1..] {
        server.etcd().delete(pod).await.unwrap();
    }
    watcher.stop().await;
}

/// The watcher reads a list in pages of 500 objects. With pods of 1.2 MB each, one page would have 600 MB. If a page
/// exceeds 16 MiB, the watcher requests it again with fewer objects.
#[tokio::test]
async fn requests_smaller_pages_for_large_objects() {
    let server = &start_server(ApiServerOptions::default()).await;
    let large = |number: u8| {
        let mut pod = pod("large", &format!("pod-{number:02}"), &format!("10.6.0.{number}"));
        pod["metadata"]["ownerReferences"] = json!([
            { "apiVersion": "v1", "kind": "Node", "name": "x".repeat(1_200_000), "uid": "u", "controller": true }
        ]);
        pod
    };
    let pods: Vec<_> = (0..30).map(large).collect();
    server.etcd().seed(pods).await.unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
    let mut watcher = TestWatcher::start(ClusterWatch { streaming: false, ..cluster_watch() }, connection);
    watcher.wait_until_synced().await;
    assert_eq!(watcher.pods().len(), 30);
    let has_requested =
        |limit| proxy.requests().iter().any(|request| request.contains("/pods?") && request.contains(limit));
    assert!(has_requested("limit=500") && has_requested("limit=7"), "{:?}", proxy.requests());
    let pod = watcher.index.pod(&key("large", "pod-07")).unwrap();
    assert_eq!(pod.workload.name.chars().count(), 253, "a name is cut after 253 characters");
    watcher.stop().await;
}

/// An address that first belongs to one pod, and later to another.
const ADDRESS: &str = "10.9.0.1";

/// Describes the owner of [`ADDRESS`] at the time `at`.
fn address_owner(watcher: &TestWatcher, at: Ktime) -> String {
    match watcher.index.resolve(ADDRESS.parse().unwrap(), at) {
        Attribution::Pod(pod) => format!("pod {}", pod.pod),
        Attribution::Tombstone(pod) => format!("tombstone {}", pod.pod),
        other => format!("{other:?}"),
    }
}

/// The API server compresses responses of more than 128 KiB.
#[tokio::test]
async fn reads_a_compressed_list_to_its_end() {
    let server = shared_server().await;
    let pods = (0..300).map(|n| {
        let mut pod = pod("compressed", &format!("pod-{n}"), &format!("10.11.{}.{}", n / 250, n % 250));
        pod["spec"]["nodeName"] = json!("compressed");
        pod["metadata"]["annotations"] = json!({ "example.com/note": format!("{n:01000}") });
        pod
    });
    let pods: Vec<_> = pods.collect();
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let watch = ClusterWatch { pods: PodScope::Node("compressed".to_owned()), streaming: false, ..cluster_watch() };
    let mut watcher = TestWatcher::start(watch, connection);
    watcher.wait_until_synced().await;
    assert_eq!(watcher.pods().len(), 300);
    let received = watcher.activity[&ObjectKind::Pod].bytes();
    assert!(received < 128 << 10, "{received} bytes are not compressed");
    let failures: Vec<_> = watcher.state_history.iter().filter(|state| state.contains("failing")).collect();
    assert!(failures.is_empty(), "{failures:?}");
    watcher.stop().await;
    for pod in &pods {
        server.etcd().delete(pod).await.unwrap();
    }
}

#[tokio::test]
async fn resolves_a_reused_address_to_its_owner_at_the_time() {
    let server = shared_server().await;
    server.admin().apply(&namespace("hands")).await.unwrap();
    let first = pod("hands", "first", ADDRESS);
    server.etcd().put(&first).await.unwrap();
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    let before = watcher.now();

    watcher.advance(Duration::from_mins(1));
    server.admin().delete(&first).await.unwrap();
    watcher.wait_until("the first pod is gone", |w| !w.pods().contains(&"hands/first".to_owned())).await;
    let gone = watcher.now();
    assert_eq!(address_owner(&watcher, gone), "tombstone hands/first");
    let [soon, late] = [299, 301].map(|seconds| gone + Duration::from_secs(seconds));
    assert_eq!(address_owner(&watcher, soon), "tombstone hands/first");
    assert!(!address_owner(&watcher, late).contains("first"), "{}", address_owner(&watcher, late));

    watcher.advance(Duration::from_mins(1));
    let second = pod("hands", "second", ADDRESS);
    server.etcd().put(&second).await.unwrap();
    watcher.wait_until("the second pod is known", |w| w.pods().contains(&"hands/second".to_owned())).await;
    let now = watcher.now();
    assert_eq!(address_owner(&watcher, now), "pod hands/second");
    assert_eq!(address_owner(&watcher, before), "pod hands/first");
    assert_eq!(address_owner(&watcher, gone), "tombstone hands/first");

    // A completed pod still exists, but its address is free again.
    watcher.advance(Duration::from_mins(1));
    let succeeded = json!({ "status": { "phase": "Succeeded" } });
    server.admin().patch(&second, "/status", &succeeded).await.unwrap();
    watcher.wait_until("the second pod has completed", |w| address_owner(w, w.now()).contains("tombstone")).await;
    assert_eq!(address_owner(&watcher, watcher.now()), "tombstone hands/second");
    server.etcd().delete(&second).await.unwrap();
    watcher.stop().await;
}

#[tokio::test]
async fn notices_when_the_crds_of_istio_are_installed_and_removed() {
    let server = ApiServer::start(ApiServerOptions::default()).await.unwrap();
    apply_roles(&server).await;
    let connection = connect(write_kubeconfig(&server, &account(), &server.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    // Kinds without a CRD count as synced, because they have no objects.
    watcher.wait_until_synced().await;
    for kind in ["PeerAuthentication", "DestinationRule", "ServiceEntry", "Sidecar", "VirtualService"] {
        assert_eq!(watcher.states[kind], WatchState::NotServed, "{kind}");
    }
    assert_eq!(watcher.states["Pod"], WatchState::Watching);

    // An older Istio serves only v1beta1.
    let mut crds = read_istio_crds().unwrap();
    crds.retain(|crd| crd["spec"]["names"]["kind"] == "PeerAuthentication");
    for version in crds[0]["spec"]["versions"].as_array_mut().unwrap() {
        let old = version["name"] == "v1beta1";
        version["served"] = json!(old);
        version["storage"] = json!(old);
    }
    server.install(crds.clone()).await.unwrap();
    let mut policy = peer_authentication("default", "STRICT");
    policy["apiVersion"] = json!("security.istio.io/v1beta1");
    server.admin().apply(&policy).await.unwrap();
    watcher.wait_until("a policy in v1beta1", |w| w.index.count_objects(Kind::PeerAuthentication) == 1).await;
    assert_eq!(watcher.states["Sidecar"], WatchState::NotServed);

    server.install(read_istio_crds().unwrap()).await.unwrap();
    watcher.wait_until("all of Istio", TestWatcher::is_watching).await;
    assert_eq!(watcher.index.count_objects(Kind::PeerAuthentication), 1, "an upgrade loses nothing");

    for crd in read_istio_crds().unwrap() {
        server.admin().delete(&crd).await.unwrap();
    }
    let is_gone = |w: &TestWatcher| {
        w.index.count_objects(Kind::PeerAuthentication) == 0 && w.states["PeerAuthentication"] == WatchState::NotServed
    };
    watcher.wait_until("Istio is gone", is_gone).await;
    assert_eq!(watcher.states["Pod"], WatchState::Watching);
    watcher.stop().await;
}

/// Returns a text that must not appear in any update.
fn secret(number: u32) -> String {
    format!("top-secret-of-test-{number}")
}

#[tokio::test]
async fn updates_contain_no_private_values() {
    let server = shared_server().await;
    let objects = create_secrets(server).await;
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    let changes = format!("{:?}", watcher.changes);
    assert!(changes.contains("secretive") && changes.contains("15001"), "the pod must be reported");
    for number in 1..=9 {
        assert!(!changes.contains(&secret(number)), "secret {number} was reported");
    }
    for object in &objects {
        server.etcd().delete(object).await.unwrap();
    }
    watcher.stop().await;
}

/// Creates a pod, a Secret, and a ConfigMap that does not belong to Istio. All three contain texts from the function
/// `secret`.
async fn create_secrets(server: &ApiServer) -> Vec<Value> {
    let mut secret_pod = pod("secretive", "web", "10.6.0.1");
    secret_pod["metadata"]["annotations"] =
        json!({ "example.com/token": secret(1), "sidecar.istio.io/status": r#"{"revision":"default"}"# });
    secret_pod["spec"]["containers"] = json!([
        {
            "name": "app", "image": "app", "args": [secret(2)], "command": [secret(3)],
            "env": [{ "name": "PASSWORD", "value": secret(4) }],
        },
        { "name": "istio-proxy", "image": "proxyv2:1.30.3", "args": [secret(5)], "env": [{ "name": "X", "value": secret(6) }] },
    ]);
    secret_pod["spec"]["initContainers"] = json!([
        { "name": "istio-init", "image": "proxyv2", "args": ["-p", "15001"], "env": [{ "name": "Y", "value": secret(7) }] },
    ]);
    let secret_object = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "web", "namespace": "secretive" },
        "stringData": { "password": secret(8) },
    });
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "other", "namespace": "istio-system" },
        "data": { "password": secret(9) },
    });
    server.etcd().put(&secret_pod).await.unwrap();
    server.etcd().put(&secret_object).await.unwrap();
    server.etcd().put(&config_map).await.unwrap();
    vec![secret_pod, secret_object, config_map]
}
