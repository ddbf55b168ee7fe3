//! Facts on demand: the daemon always watches the pods of its own node. When it needs a pod of another node, it starts
//! to watch the whole namespace of that pod.

use crate::{
    TestWatcher, account, cluster_watch, connect, namespace, pod, shared_server, start_server, timing, write_kubeconfig,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use tracer_engine::record::Attribution;
use tracer_istio::mesh::facts::{Delta, Kind, OnDemandChange};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::Ktime;
use tracer_kube::watch::{ClusterWatch, FactDemand, PodScope, WatchState};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, Fault, FaultProxy};
use tracer_system::clock;

/// The address of a pod on the daemon's own node. The tests request facts as if this pod's connections needed them.
const CLIENT: &str = "10.3.0.1";
/// The key in `TestWatcher::states` for the state of the look-ups. A look-up asks the API server which pod has an
/// address.
const LOOKUPS: &str = "look-ups of pods by address";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn pod_on(node: &str, namespace: &str, name: &str, ip: &str) -> Value {
    let mut pod = pod(namespace, name, ip);
    pod["spec"]["nodeName"] = json!(node);
    pod
}

async fn start_watcher(server: &ApiServer) -> TestWatcher {
    start_watcher_at(server, &server.url()).await
}

/// Starts a watcher that reaches the server through a proxy.
async fn start_with_proxy(server: &ApiServer) -> (FaultProxy, TestWatcher) {
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let watcher = start_watcher_at(server, &proxy.url()).await;
    (proxy, watcher)
}

/// Returns the number of requests that have looked for pods by their address or node.
fn count_lookups(proxy: &FaultProxy) -> usize {
    proxy.requests().iter().filter(|path| path.starts_with("/api/v1/pods?resourceVersion=0")).count()
}

async fn start_watcher_at(server: &ApiServer, url: &str) -> TestWatcher {
    let connection = connect(write_kubeconfig(server, &account(), url).await).await;
    let pods = PodScope::OnDemand("own".to_owned());
    let mut watcher = TestWatcher::start(ClusterWatch { pods, streaming: false, ..cluster_watch() }, connection);
    watcher.wait_until_synced().await;
    watcher
}

impl TestWatcher {
    /// Looks up the owner of an address. If facts are missing, requests them, as the daemon does.
    async fn find_owner(&mut self, ip: IpAddr) -> Attribution {
        let owner = self.index.resolve(ip, Ktime(u64::MAX / 2));
        for request in self.index.take_requests() {
            self.demands.send(FactDemand::Needed { request, pod: CLIENT.parse().unwrap() }).await.unwrap();
        }
        owner
    }

    /// Requests a look-up of the address `wanted`, as if the pod with the address `client` had connected to `wanted`.
    async fn request_address(&self, client: &str, wanted: IpAddr, node: Option<&str>) {
        let request = FactRequest::Address { ip: wanted, node: node.map(Into::into) };
        self.demands.send(FactDemand::Needed { request, pod: ip(client) }).await.unwrap();
    }

    /// Waits for five times the longest backoff, and applies updates meanwhile. A request that the watcher has not sent
    /// by then is delayed by something other than a backoff, such as `Retry-After`.
    async fn outwait_backoff(&mut self) {
        let _timeout = tokio::time::timeout(timing().max_backoff * 5, self.wait_until("never", |_| false)).await;
    }

    fn is_failing(&self, collection: &str) -> bool {
        matches!(self.states.get(collection), Some(WatchState::Failing { .. }))
    }

    fn is_resolved(&self, ip: IpAddr) -> bool {
        self.changes.contains(&Delta::OnDemand(OnDemandChange::AddressResolved(ip)))
    }

    fn is_known(&self, namespace: &str) -> bool {
        let known = Delta::OnDemand(OnDemandChange::NamespaceKnown(namespace.into()));
        self.changes.contains(&known)
    }
}

#[tokio::test]
async fn reads_a_namespace_when_an_address_of_it_is_needed() {
    let server = shared_server().await;
    for name in ["near", "far", "other"] {
        server.admin().apply(&namespace(name)).await.unwrap();
    }
    let pods = [
        pod_on("own", "near", "client", CLIENT),
        pod_on("far-node", "far", "web-0", "10.3.1.1"),
        pod_on("far-node", "far", "web-1", "10.3.1.2"),
        pod_on("far-node", "other", "db-0", "10.3.1.3"),
    ];
    for pod in &pods {
        server.etcd().put(pod).await.unwrap();
    }
    let mut watcher = start_watcher(server).await;
    assert_eq!(watcher.pods(), ["near/client"]);
    assert_eq!(watcher.index.count_objects(Kind::EndpointSlice), 0);

    assert!(matches!(watcher.find_owner(ip("10.3.1.1")).await, Attribution::Unknown(_)));
    watcher.wait_until("the namespace of the pod", |w| w.is_known("far")).await;
    assert_eq!(watcher.pods(), ["far/web-0", "far/web-1", "near/client"]);
    assert!(matches!(watcher.find_owner(ip("10.3.1.1")).await, Attribution::Pod(pod) if &*pod.pod.name == "web-0"));

    // From now on, the namespace `far` is watched, and `other` is not.
    server.etcd().put(&pod_on("far-node", "other", "db-1", "10.3.1.4")).await.unwrap();
    server.admin().delete(&pods[1]).await.unwrap();
    watcher.wait_until("a deleted pod", |w| !w.pods().contains(&"far/web-0".to_owned())).await;
    assert_eq!(watcher.pods(), ["far/web-1", "near/client"]);
    watcher.stop().await;
}

#[tokio::test]
async fn reports_an_address_that_no_pod_has() {
    let server = shared_server().await;
    server.admin().apply(&namespace("near")).await.unwrap();
    server.etcd().put(&pod_on("own", "near", "client", CLIENT)).await.unwrap();
    let mut watcher = start_watcher(server).await;
    assert!(matches!(watcher.find_owner(ip("10.3.9.9")).await, Attribution::Unknown(_)));
    watcher.wait_until("an answer", |w| w.is_resolved(ip("10.3.9.9"))).await;
    // Call `resolve` with the current time, because the result of a look-up expires. `find_owner` would ask for a time
    // far in the future.
    assert_eq!(watcher.index.resolve(ip("10.3.9.9"), watcher.now()), Attribution::External);
    watcher.stop().await;
}

/// To find the pod with an address, the daemon lists the pods of the node whose pod CIDR contains the address.
#[tokio::test]
async fn finds_pods_by_the_node_whose_pod_cidr_has_the_address() {
    let server = shared_server().await;
    server.admin().apply(&namespace("by-node")).await.unwrap();
    let node = json!({
        "apiVersion": "v1", "kind": "Node", "metadata": { "name": "cidr-node", "uid": "cidr-node" },
        "spec": { "podCIDR": "10.4.1.0/24", "podCIDRs": ["10.4.1.0/24"] },
    });
    server.etcd().put(&node).await.unwrap();
    server.etcd().put(&pod_on("cidr-node", "by-node", "web-0", "10.4.1.1")).await.unwrap();
    let mut watcher = start_watcher(server).await;
    watcher.index.resolve(ip("10.4.1.1"), Ktime(1));
    let requests = watcher.index.take_requests();
    let by_node = FactRequest::Address { ip: ip("10.4.1.1"), node: Some("cidr-node".into()) };
    assert_eq!(requests, BTreeSet::from([by_node.clone()]));
    watcher.demands.send(FactDemand::Needed { request: by_node, pod: ip(CLIENT) }).await.unwrap();
    watcher.wait_until("the namespace of the pod", |w| w.is_known("by-node")).await;
    watcher.stop().await;
}

/// The RBAC role of mesh-tracer has only the verbs `list` and `watch`. The Service in this test has no EndpointSlice.
#[tokio::test]
async fn needs_neither_the_verb_get_nor_endpoint_slices() {
    let server = shared_server().await;
    server.admin().apply(&namespace("no-slices")).await.unwrap();
    server.etcd().put(&pod_on("far-node", "no-slices", "web-0", "10.3.2.1")).await.unwrap();
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web", "namespace": "no-slices" },
        "spec": { "clusterIP": "None", "selector": { "app": "web-0" }, "ports": [{ "port": 80 }] },
    });
    server.admin().apply(&service).await.unwrap();
    let api = server.api_with(&account().token(server).await.unwrap());
    assert_eq!(api.get("/api/v1/namespaces/no-slices/pods/web-0").await.unwrap().status, 403);
    let mut watcher = start_watcher(server).await;
    watcher.request_address(CLIENT, ip("10.3.2.1"), Some("far-node")).await;
    watcher.wait_until("the pod", |w| w.is_resolved(ip("10.3.2.1"))).await;
    assert!(watcher.is_known("no-slices") && watcher.pods().contains(&"no-slices/web-0".to_owned()));
    watcher.stop().await;
}

#[tokio::test]
async fn sends_no_request_while_retry_after_lasts() {
    let (proxy, mut watcher) = start_with_proxy(shared_server().await).await;
    proxy.set_fault(Fault::Status { code: 429, retry_after: Some(3600) });
    watcher.request_address(CLIENT, ip("10.3.3.1"), Some("far-node")).await;
    watcher.wait_until("the refusal", |w| w.is_failing(LOOKUPS)).await;
    watcher.request_address(CLIENT, ip("10.3.3.2"), None).await;
    let request = FactRequest::Namespace("paused".into());
    watcher.demands.send(FactDemand::Needed { request, pod: ip(CLIENT) }).await.unwrap();
    watcher.outwait_backoff().await;
    assert_eq!(count_lookups(&proxy), 1);
    assert!(!proxy.requests().iter().any(|path| path.contains("/paused/")));
    watcher.stop().await;
}

#[tokio::test]
async fn repeats_a_failed_lookup_until_the_server_works_again() {
    let (proxy, mut watcher) = start_with_proxy(shared_server().await).await;
    proxy.set_fault(Fault::Status { code: 500, retry_after: None });
    watcher.request_address(CLIENT, ip("10.3.4.1"), Some("far-node")).await;
    watcher.wait_until("the error", |w| w.is_failing(LOOKUPS)).await;
    proxy.set_fault(Fault::None);
    watcher.wait_until("an answer", |w| w.is_resolved(ip("10.3.4.1"))).await;
    assert!(!watcher.is_failing(LOOKUPS));
    watcher.stop().await;
}

#[tokio::test]
async fn sends_few_requests_to_a_server_that_does_not_answer() {
    let (proxy, mut watcher) = start_with_proxy(shared_server().await).await;
    proxy.set_fault(Fault::Hang);
    for client in 1..=50 {
        watcher.request_address(&format!("10.3.0.{client}"), ip("10.3.5.1"), None).await;
    }
    watcher.poll_until("the first look-up", || count_lookups(&proxy) > 0).await;
    watcher.outwait_backoff().await;
    assert_eq!(count_lookups(&proxy), 1, "all clients need the same address");
    for number in 2..=50 {
        watcher.request_address(CLIENT, ip(&format!("10.3.5.{number}")), Some(&format!("node-{number}"))).await;
        let request = FactRequest::Namespace(format!("slow-{number}").into());
        watcher.demands.send(FactDemand::Needed { request, pod: ip(CLIENT) }).await.unwrap();
    }
    let lists = || proxy.requests().iter().filter(|path| path.contains("/namespaces/slow-")).count();
    watcher.poll_until("the other requests", || count_lookups(&proxy) >= 4 && lists() >= 12).await;
    watcher.outwait_backoff().await;
    assert_eq!((count_lookups(&proxy), lists()), (4, 12), "four look-ups, and three lists for each of four namespaces");
    // Otherwise, the watches end only after each queued request has timed out.
    proxy.set_fault(Fault::None);
    proxy.close_connections();
    watcher.stop().await;
}

/// The look-up finds a pod. Before the namespace of this pod is listed, the pod is deleted, and a pod in another
/// namespace gets its address.
#[tokio::test]
async fn finds_the_new_pod_if_an_address_moves_during_a_lookup() {
    let server = shared_server().await;
    let moved = ip("10.3.6.1");
    let [old, new] = ["before", "after"].map(|namespace| pod_on("far-node", namespace, "web-0", "10.3.6.1"));
    server.etcd().put(&old).await.unwrap();
    server.catch_up().await.unwrap();
    let (proxy, mut watcher) = start_with_proxy(server).await;
    proxy.set_fault(Fault::FailingNamespaces);
    watcher.request_address(CLIENT, moved, Some("far-node")).await;
    watcher.wait_until("the list fails", |w| w.is_failing("Pod in namespace before")).await;
    assert!(!watcher.is_resolved(moved));
    server.etcd().delete(&old).await.unwrap();
    server.etcd().put(&new).await.unwrap();
    server.catch_up().await.unwrap();
    proxy.set_fault(Fault::None);
    watcher.wait_until("the first answer", |w| w.is_resolved(moved)).await;
    assert_eq!(watcher.index.pod_at(moved, watcher.now()), None);
    watcher.find_owner(moved).await;
    watcher.wait_until("the new pod", |w| w.is_known("after")).await;
    assert!(matches!(watcher.find_owner(moved).await, Attribution::Pod(pod) if &*pod.pod.namespace == "after"));
    watcher.stop().await;
}

/// One pod scans 256 nodes with 256 addresses each. Every 64th address belongs to a pod, and each of these pods is in a
/// different namespace.
#[tokio::test]
async fn a_scan_of_65536_addresses_causes_few_requests_and_blocks_no_other_pod() {
    let server = start_server(ApiServerOptions::default()).await;
    let addresses = (0..=u16::MAX).map(|number| {
        let [node, host] = number.to_be_bytes();
        (IpAddr::from([10, 5, node, host]), format!("node-{node}"))
    });
    let scanned = addresses.clone().step_by(64).enumerate();
    let scanned =
        scanned.map(|(number, (ip, node))| pod_on(&node, &format!("scan-{number}"), "web-0", &ip.to_string()));
    server.etcd().seed(scanned.chain([pod_on("far-node", "wanted", "web-0", "10.6.0.1")])).await.unwrap();
    server.catch_up().await.unwrap();
    let (proxy, mut watcher) = start_with_proxy(&server).await;
    let (start, demands) = (clock::ktime(), watcher.demands.clone());
    let scan = addresses.map(|(address, node)| ("10.3.0.2", address, node));
    let requests = scan.chain([(CLIENT, ip("10.6.0.1"), "far-node".to_owned())]);
    tokio::spawn(async move {
        for (client, address, node) in requests {
            let request = FactRequest::Address { ip: address, node: Some(node.into()) };
            demands.send(FactDemand::Needed { request, pod: ip(client) }).await.unwrap();
        }
    });
    watcher.wait_until("the pod that the other client needs", |w| w.is_known("wanted")).await;
    let lists = proxy.requests().iter().filter(|path| path.contains("/scan-") && !path.contains("watch=")).count();
    let lookups = count_lookups(&proxy);
    // The rate limits in the assertions are from `docs/security.md`. A look-up needs up to two requests, and each
    // namespace needs three lists (pods, EndpointSlices and NetworkPolicies).
    let seconds = clock::ktime().since(start).as_secs() as usize + 1;
    assert!(lookups > 0 && lookups <= 2 * (50 + 10 * seconds), "{lookups} look-ups in {seconds} s");
    assert!(lists <= 3 * (100 + 4 * seconds), "{lists} lists in {seconds} s");
    watcher.stop().await;
}
