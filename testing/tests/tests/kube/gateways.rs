//! The kinds of gateways from an API server, and the routes that a node keeps.

use crate::control_planes::{apply_all, apply_released_roles};
use crate::{
    TestWatcher, account, apply_roles, cluster_watch, connect, namespace, pod, start_server, write_kubeconfig,
};
use serde_json::{Value, json};
use tracer_istio::mesh::facts::{Kind, ObjectKey};
use tracer_kube::watch::{ClusterWatch, PodScope, Rbac, WatchState};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, parse_objects};
use tracer_objects::{IstioInstallation, ObjectKind};

const GATEWAYS: &str = "
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: door, namespace: edge},
 spec: {servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: door, namespace: edge},
 spec: {gatewayClassName: own, listeners: [{name: http, port: 8080, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: own}, spec: {controllerName: a.b/c}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {name: door, namespace: edge}, spec: {}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: ListenerSet, metadata: {name: door, namespace: edge},
 spec: {parentRef: {name: door}, listeners: [{name: more, port: 8081, protocol: HTTP}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: door, namespace: edge}, spec: {rules: [{host: a.b}]}}
";

fn gateway_kinds() -> impl Iterator<Item = Kind> {
    ObjectKind::ALL.into_iter().filter(|kind| kind.is_of_gateways()).map(ObjectKind::fact_kind)
}

fn virtual_service(name: &str, spec: &Value) -> Value {
    let metadata = json!({ "name": name, "namespace": "edge" });
    json!({ "apiVersion": "networking.istio.io/v1", "kind": "VirtualService", "metadata": metadata, "spec": spec })
}

fn http_route(name: &str, parent: &Value) -> Value {
    let (metadata, spec) = (json!({ "name": name, "namespace": "edge" }), json!({ "parentRefs": [parent] }));
    json!({ "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": metadata, "spec": spec })
}

fn gateway_pod(node: &str, ip: &str) -> Value {
    let mut gateway = pod("edge", &format!("door-{node}"), ip);
    let env = [json!({ "name": "ISTIO_META_UNPRIVILEGED_POD", "value": "true" })];
    let proxy = json!({ "name": "istio-proxy", "args": ["proxy", "router"], "env": env });
    gateway["spec"] = json!({ "nodeName": node, "containers": [proxy] });
    gateway
}

async fn watch_node(server: &ApiServer, pods: PodScope) -> TestWatcher {
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let watch = ClusterWatch { pods, gateway_node: Some("n1".to_owned()), streaming: false, ..cluster_watch() };
    TestWatcher::start(watch, connection)
}

impl TestWatcher {
    /// Returns whether the routes of gateways are kept, and the numbers of VirtualServices and HTTPRoutes.
    fn count_routes(&self) -> (bool, usize, usize) {
        let count = |kind| self.index.count_objects(kind);
        (!self.index.lacks_gateway_routes(), count(Kind::VirtualService), count(Kind::HTTPRoute))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_the_routes_of_gateways_only_on_their_nodes() {
    const ROUTES: usize = 100;
    let server = start_server(ApiServerOptions::default()).await;
    server.admin().apply(&namespace("edge")).await.unwrap();
    let of_gateway =
        json!({ "hosts": ["a.b"], "gateways": ["door"], "http": [{ "delegate": { "name": "delegate" } }] });
    let mut objects = vec![
        gateway_pod("n2", "10.9.0.2"),
        virtual_service("delegate", &json!({ "http": [{}] })),
        virtual_service("both", &json!({ "hosts": ["web"], "gateways": ["door", "mesh"] })),
        http_route("mesh", &json!({ "group": "", "kind": "Service", "name": "web" })),
    ];
    for name in (0..ROUTES).map(|at| format!("route-{at}")) {
        objects.extend([virtual_service(&name, &of_gateway), http_route(&name, &json!({ "name": "door" }))]);
    }
    server.etcd().seed(objects).await.unwrap();
    let (own, all) = (gateway_pod("n1", "10.9.0.1"), (true, ROUTES + 2, ROUTES + 1));
    for pods in [PodScope::All, PodScope::OnDemand("n1".to_owned())] {
        let mut watcher = watch_node(&server, pods.clone()).await;
        watcher.wait_until("the routes of the mesh", |w| w.count_routes() == (false, 1, 1)).await;
        watcher.wait_until_synced().await;
        assert_eq!(watcher.count_routes(), (false, 1, 1));

        server.etcd().put(&own).await.unwrap();
        watcher.wait_until("the gateway's routes", |w| !w.index.lacks_gateway_routes()).await;
        assert_eq!(watcher.count_routes(), all, "the signal follows the last route");
        let mut later = watch_node(&server, pods).await;
        later.wait_until_synced().await;
        assert_eq!(later.count_routes(), all, "a daemon is ready only with the routes");
        let key = ObjectKey { namespace: "edge".into(), name: "door-n1".into() };
        assert!(later.index.known_pod(&key).unwrap().template.is_unprivileged);
        later.stop().await;

        server.etcd().delete(&own).await.unwrap();
        watcher.wait_until("the end of the gateway", |w| w.index.lacks_gateway_routes()).await;
        assert_eq!(watcher.count_routes(), (false, all.1, all.2), "the signal precedes the first removal");
        watcher.wait_until("the removal", |w| w.count_routes() == (false, 1, 1)).await;
        watcher.stop().await;
    }

    let mut watcher = watch_node(&server, PodScope::Node("n1".to_owned())).await;
    watcher.wait_until_synced().await;
    server.etcd().put(&virtual_service("both", &of_gateway)).await.unwrap();
    watcher.wait_until("a route leaves the mesh", |w| w.count_routes() == (false, 0, 1)).await;
    let of_mesh = json!({ "hosts": ["web"], "http": of_gateway["http"] });
    server.etcd().put(&virtual_service("both", &of_mesh)).await.unwrap();
    watcher.wait_until("the mesh needs the delegate", |w| w.count_routes() == (false, 2, 1)).await;
    watcher.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn works_with_a_released_role_and_reads_the_kinds_once_they_are_granted() {
    let server = start_server(ApiServerOptions::default()).await;
    apply_all(&server, [namespace("edge")].into_iter().chain(parse_objects(GATEWAYS).unwrap())).await;
    apply_released_roles(&server).await;
    let mut watcher = watch_node(&server, PodScope::All).await;
    let is_settled = |w: &TestWatcher| w.index.is_synced(Kind::HTTPRoute) && w.index.is_synced(Kind::Pod);
    watcher.wait_until("the gap", |w| is_settled(w) && gateway_kinds().all(|kind| w.index.is_withheld(kind))).await;
    assert!(watcher.states.values().all(|state| state.problem().is_none()), "{:?}", watcher.states);

    apply_roles(&server).await;
    watcher.wait_until_synced().await;
    assert!(gateway_kinds().all(|kind| watcher.index.count_objects(kind) == 1 && !watcher.index.is_withheld(kind)));
    let key = ObjectKey { namespace: "edge".into(), name: "door".into() };
    assert_eq!(watcher.index.istio_gateway(&key).unwrap().servers[0].port, 80);
    assert_eq!(watcher.index.gateway(&key).unwrap().listeners[0].port, 8080);
    assert!(!watcher.index.is_synced(Kind::Secret) && !watcher.states.contains_key("Secret"));
    let rbac = Rbac { namespace: "a".to_owned(), istio: IstioInstallation::default(), events: true };
    assert!(!rbac.manifest().contains("secrets"));
    watcher.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn works_without_the_definitions_of_gateways_and_routes() {
    let server = ApiServer::start(ApiServerOptions::default()).await.unwrap();
    apply_roles(&server).await;
    let mut watcher = watch_node(&server, PodScope::All).await;
    watcher.wait_until_synced().await;
    assert_eq!([&watcher.states["Gateway"], &watcher.states["IstioGateway"]], [&WatchState::NotServed; 2]);
    assert!(watcher.index.lacks_gateway_routes());
    server.etcd().put(&gateway_pod("n1", "10.9.0.1")).await.unwrap();
    watcher.wait_until("no route is missing", |w| !w.index.lacks_gateway_routes()).await;
    watcher.stop().await;
}
