//! Tests that the lab's API server is a real one, stores exactly what a test writes, and leaves nothing behind.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::{Mutex, OnceCell};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, ServiceAccount, parse_objects, read_istio_crds};

const PODS: &str = "/api/v1/namespaces/shop/pods";

const READER: &str = "\
{apiVersion: v1, kind: ServiceAccount, metadata: {name: reader, namespace: default}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: reader},
 rules: [{apiGroups: [''], resources: [pods], verbs: [list]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: reader},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reader},
 subjects: [{kind: ServiceAccount, name: reader, namespace: default}]}
";

fn pod(name: &str, created: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": "shop", "uid": format!("uid-of-{name}"), "creationTimestamp": created },
        "spec": { "containers": [{ "name": "app", "image": "app" }], "nodeName": "n1" },
        "status": { "phase": "Running", "podIP": "10.244.0.5", "podIPs": [{ "ip": "10.244.0.5" }] },
    })
}

/// Returns the API server that most tests share. Only the test that kills and restarts a server starts its own server.
/// The shared server ends with this process.
async fn shared_server() -> &'static ApiServer {
    static SERVER: OnceCell<ApiServer> = OnceCell::const_new();
    SERVER.get_or_init(async || ApiServer::start(ApiServerOptions::default()).await.expect("a real API server")).await
}

/// The lock for the objects in the shared server. One test calls `Etcd::clear`, which also deletes the objects of other
/// tests. So each test holds the lock as long as it needs its objects. `Etcd::clear` keeps ServiceAccounts and roles,
/// so a test that creates only these kinds needs no lock.
static OBJECTS: Mutex<()> = Mutex::const_new(());

#[tokio::test]
async fn stores_objects_exactly_as_written() {
    let server = shared_server().await;
    let _objects = OBJECTS.lock().await;
    let pods =
        ["2001-02-03T04:05:06Z", "1999-12-31T23:59:59Z"].map(|created| pod(&format!("web-{}", &created[..4]), created));
    assert_eq!(server.etcd().seed(pods).await.unwrap(), 2);
    let list = server.admin().get(PODS).await.unwrap().object().unwrap();
    let metadata: Vec<_> = list["items"].as_array().unwrap().iter().map(|pod| pod["metadata"].clone()).collect();
    assert_eq!(metadata[0]["creationTimestamp"], "1999-12-31T23:59:59Z");
    assert_eq!(metadata[1]["uid"], "uid-of-web-2001");
    assert_eq!(list["items"][1]["status"]["podIP"], "10.244.0.5");

    server.etcd().delete(&pod("web-2001", "")).await.unwrap();
    server.etcd().clear().await.unwrap();
    let list = server.admin().get(PODS).await.unwrap().object().unwrap();
    assert_eq!(list["items"], json!([]));
}

#[tokio::test]
async fn serves_and_enforces_istios_definitions() {
    let server = shared_server().await;
    let _objects = OBJECTS.lock().await;
    server.install(read_istio_crds().unwrap()).await.unwrap();
    let mode = |mode: &str| {
        json!({
            "apiVersion": "security.istio.io/v1", "kind": "PeerAuthentication",
            "metadata": { "name": "default", "namespace": "default" }, "spec": { "mtls": { "mode": mode } },
        })
    };
    let refused = server.admin().apply(&mode("LOOSE")).await;
    assert!(refused.unwrap_err().to_string().contains("422"));
    server.admin().apply(&mode("STRICT")).await.unwrap();
    // etcd accepts objects that the API server would refuse.
    server.etcd().put(&mode("LOOSE")).await.unwrap();
    let path = "/apis/security.istio.io/v1/namespaces/default/peerauthentications/default";
    let read = server.admin().get(path).await.unwrap().object().unwrap();
    assert_eq!(read["spec"]["mtls"]["mode"], "LOOSE");
}

#[tokio::test]
async fn enforces_roles_and_logs_requests_of_service_accounts() {
    let server = shared_server().await;
    let account = ServiceAccount::new("default", "reader");
    for object in parse_objects(READER).unwrap() {
        server.admin().apply(&object).await.unwrap();
    }
    let api = server.api_with(&account.token(server).await.unwrap());
    assert_eq!(api.get("/api/v1/pods").await.unwrap().status, 200);
    assert_eq!(api.get("/api/v1/secrets").await.unwrap().status, 403);
    assert_eq!(server.api_with("unknown-token").get("/api/v1/pods").await.unwrap().status, 401);
    let audit = std::fs::read_to_string(server.audit_log()).unwrap();
    let events: Vec<Value> = audit.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let logged: Vec<_> =
        events.iter().map(|event| (&event["user"]["username"], &event["objectRef"]["resource"])).collect();
    let user = json!(account.user());
    assert_eq!(logged, [(&user, &json!("pods")), (&user, &json!("secrets"))]);
}

#[tokio::test]
async fn freezes_restarts_compacts_and_leaves_nothing() {
    let mut server = ApiServer::start(ApiServerOptions::default()).await.expect("a real API server");
    let api = server.admin();
    server.freeze(true).unwrap();
    let response = tokio::time::timeout(Duration::from_millis(200), api.get("/readyz")).await;
    assert!(response.is_err(), "a frozen server answered");
    server.freeze(false).unwrap();
    server.etcd().put(&pod("web-0", "2001-02-03T04:05:06Z")).await.unwrap();
    let list = api.get(PODS).await.unwrap().object().unwrap();
    let version = list["metadata"]["resourceVersion"].as_str().unwrap().to_owned();

    server.kill();
    assert!(api.get("/readyz").await.is_err());
    server.etcd().put(&pod("web-1", "2001-02-03T04:05:06Z")).await.unwrap();
    server.etcd().compact().await.unwrap();
    server.restart().await.unwrap();
    let list = api.get(PODS).await.unwrap().object().unwrap();
    assert_eq!(list["items"].as_array().unwrap().len(), 2);
    let gone = api.get(&format!("{PODS}?watch=1&resourceVersion={version}&timeoutSeconds=5")).await.unwrap();
    assert!(gone.body.contains("\"code\":410"), "{}", gone.body);

    let (folder, pids) = (server.folder().to_path_buf(), server.pids());
    assert!(folder.join("etcd").is_dir());
    assert_eq!(pids.len(), 2);
    drop(server);
    assert!(!folder.exists());
    for pid in pids {
        assert!(!Path::new(&format!("/proc/{pid}")).exists(), "{pid} still runs");
    }
}
