//! Access to the API server: kubeconfigs, tokens that change, and the permissions of the daemon's role.

use crate::{
    TestWatcher, account, cluster_watch, connect, namespace, plugin_crd, plugin_kinds, shared_server, start_server,
    timing, write_file, write_kubeconfig,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracer_istio::mesh::facts::Kind;
use tracer_kube::watch::{ApiConnection, ApiTarget, ApiTiming, ClusterWatch, Rbac, WatchState};
use tracer_lab::kubernetes::{
    ApiServer, ApiServerOptions, FaultProxy, ServiceAccount, parse_objects, render_kubeconfig,
};
use tracer_objects::IstioInstallation;

/// Connects with a kubeconfig that must fail, and returns the error message.
async fn connect_error(file: PathBuf, context: Option<&str>) -> String {
    let target = ApiTarget::Kubeconfig { file: Some(file), context: context.map(str::to_owned) };
    let connection = match ApiConnection::open(target, timing()).await {
        Ok(connection) => connection,
        Err(error) => return error.to_string(),
    };
    connection.check_access().await.expect_err("the kubeconfig has an error").to_string()
}

fn assert_contains(error: &str, words: &[&str]) {
    assert!(words.iter().all(|word| error.contains(word)), "{words:?} in: {error}");
}

#[tokio::test]
async fn describes_each_error_in_a_kubeconfig_and_its_solution() {
    let server = shared_server().await;
    let (url, ca) = (server.url(), server.ca());
    assert_contains(
        &connect_error("/nonexistent/config".into(), None).await,
        &["/nonexistent/config", "KUBECONFIG", "No such file"],
    );
    let unparsable = write_file(server, "clusters: [{name: a, cluster: {server:\nnonsense");
    assert_contains(
        &connect_error(unparsable.clone(), None).await,
        &[unparsable.to_str().unwrap(), "cannot parse kubeconfig"],
    );
    let good = write_file(server, &render_kubeconfig(&url, Some(&ca), "{token: admin-token}"));
    assert_contains(
        &connect_error(good.clone(), Some("production")).await,
        &["no context \"production\"", "available: test"],
    );
    let no_current = fs::read_to_string(&good).unwrap().replace("current-context: test", "current-context: ''");
    assert_contains(
        &connect_error(write_file(server, &no_current), None).await,
        &["no current context", "available: test", "--kube=CONTEXT"],
    );
    let no_contexts = write_file(server, "apiVersion: v1\nkind: Config\n");
    assert_contains(&connect_error(no_contexts, None).await, &["no current context", "available: none"]);
    let no_cluster = fs::read_to_string(&good).unwrap().replace("cluster: test,", "cluster: gone,");
    assert_contains(&connect_error(write_file(server, &no_cluster), None).await, &["gone"]);
    let expired = write_file(server, &render_kubeconfig(&url, Some(&ca), "{token: was-good-yesterday}"));
    assert_contains(&connect_error(expired, None).await, &[&url, "rejected the credentials", "log in again"]);
    let plugin =
        "{exec: {apiVersion: client.authentication.k8s.io/v1, command: no-such-plugin, interactiveMode: Never}}";
    assert_contains(
        &connect_error(write_file(server, &render_kubeconfig(&url, Some(&ca), plugin)), None).await,
        &["no-such-plugin", "install"],
    );
    let plugin = "{exec: {apiVersion: client.authentication.k8s.io/v1, command: 'false', interactiveMode: Never}}";
    assert_contains(
        &connect_error(write_file(server, &render_kubeconfig(&url, Some(&ca), plugin)), None).await,
        &["plugin false"],
    );
    let other_ca = server.folder().join("other-ca.crt");
    fs::write(&other_ca, OTHER_CA).unwrap();
    let wrong_ca = write_file(server, &render_kubeconfig(&url, Some(&other_ca), "{token: admin-token}"));
    assert_contains(&connect_error(wrong_ca, None).await, &[&url, "certificate", "certificate-authority"]);
    let unreachable = write_file(server, &render_kubeconfig("https://127.0.0.1:9", Some(&ca), "{token: admin-token}"));
    assert_contains(
        &connect_error(unreachable, None).await,
        &["cannot reach the API server at https://127.0.0.1:9", "refused"],
    );
    assert_contains(
        &connect_error(write_file(server, &render_kubeconfig(&url, Some(Path::new("/no/ca")), "{token: a}")), None)
            .await,
        &["/no/ca"],
    );
}

#[tokio::test]
async fn continues_when_a_token_file_is_rotated() {
    let server = shared_server().await;
    let [user, successor] = ["rotated", "successor"].map(|name| ServiceAccount::new("mesh-tracer", name));
    bind_roles(&user).await;
    bind_roles(&successor).await;
    let (file, old) = (server.folder().join("rotated.token"), user.token(server).await.unwrap());
    fs::write(&file, &old).unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let kubeconfig = render_kubeconfig(&proxy.url(), None, &format!("{{tokenFile: {:?}}}", file.display().to_string()));
    let mut watcher = TestWatcher::start(cluster_watch(), connect(write_file(server, &kubeconfig)).await);
    watcher.wait_until_synced().await;

    // As in a pod, the file has the new token before the old one ends. Deleting an account invalidates its tokens.
    let next = file.with_extension("next");
    fs::write(&next, successor.token(server).await.unwrap()).unwrap();
    fs::rename(next, &file).unwrap();
    server.admin().delete(&account_object(&user)).await.unwrap();
    server.wait_until_refused(&old).await.unwrap();
    proxy.close_connections();
    server.admin().apply(&namespace("rotated")).await.unwrap();
    watcher.wait_until("the watch continues", |w| w.index.namespace("rotated").is_some()).await;
    assert_eq!(watcher.relists, 0);
    assert!(!watcher.state_history.iter().any(|state| state.contains("401")), "{:?}", watcher.state_history);
    watcher.stop().await;
}

#[tokio::test]
async fn reports_an_invalid_token_and_reads_a_new_one_without_a_restart() {
    let server = shared_server().await;
    let user = ServiceAccount::new("mesh-tracer", "void");
    bind_roles(&user).await;
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let old = user.token(server).await.unwrap();
    let file = write_file(server, &render_kubeconfig(&proxy.url(), None, &format!("{{token: {old}}}")));
    // Absent kinds ask one after another. On a busy machine, quick retries of all other watches would starve them.
    let timing = ApiTiming { min_backoff: Duration::from_secs(1), max_backoff: Duration::from_secs(8), ..timing() };
    let mut watcher = TestWatcher::start(ClusterWatch { timing, ..cluster_watch() }, connect(file.clone()).await);
    watcher.wait_until_synced().await;
    let account = account_object(&user);
    server.admin().delete(&account).await.unwrap();
    server.wait_until_refused(&old).await.unwrap();
    proxy.close_connections();
    let is_refused = |w: &TestWatcher| w.states.values().all(|state| state.to_string().contains("401"));
    watcher.wait_until("all watches report 401", is_refused).await;

    server.admin().apply(&account).await.unwrap();
    let renewed = write_kubeconfig(server, &user, &proxy.url()).await;
    fs::rename(renewed, &file).unwrap();
    server.admin().apply(&namespace("void")).await.unwrap();
    watcher.wait_until("the watch continues", |w| w.index.namespace("void").is_some()).await;
    assert_eq!(watcher.relists, 0);
    watcher.stop().await;
}

fn account_object(account: &ServiceAccount) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": account.name, "namespace": account.namespace },
    })
}

/// Creates an account with the daemon's roles.
async fn bind_roles(user: &ServiceAccount) {
    let server = shared_server().await;
    let (name, namespace) = (&user.name, &user.namespace);
    server.admin().apply(&account_object(user)).await.unwrap();
    let bindings = format!(
        "{{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {{name: {name}}},
 roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: mesh-tracer}},
 subjects: [{{kind: ServiceAccount, name: {name}, namespace: {namespace}}}]}}
---
{{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {{name: {name}, namespace: istio-system}},
 roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: Role, name: mesh-tracer}},
 subjects: [{{kind: ServiceAccount, name: {name}, namespace: {namespace}}}]}}
"
    );
    for object in parse_objects(&bindings).unwrap() {
        server.admin().apply(&object).await.unwrap();
    }
}

/// The certificate of an authority that did not sign the certificate of the API server.
const OTHER_CA: &str = include_str!("other-ca.crt");

/// A verb, a resource (as `group/resource`), a namespace and a name. `*` stands for all namespaces or all names.
type Permission = (String, String, String, String);

#[test]
fn the_shipped_manifest_is_up_to_date() {
    let shipped = concat!(env!("CARGO_MANIFEST_DIR"), "/../../manifests/base/rbac.yaml");
    let rbac = Rbac { namespace: "mesh-tracer".to_owned(), istio: IstioInstallation::default(), events: false };
    assert!(fs::read_to_string(shipped).unwrap().ends_with(&rbac.cluster_manifest()), "run `cargo xtask generate`");
}

#[test]
fn the_manifest_contains_the_revisions_and_namespaces() {
    let istio = IstioInstallation { namespace: "mesh".to_owned(), revisions: vec!["default".into(), "canary".into()] };
    let manifest = Rbac { namespace: "tools".to_owned(), istio, events: false }.manifest();
    assert!(manifest.contains("resourceNames: [istio, istio-canary]"), "{manifest}");
    assert!(manifest.contains("kind: Role\nmetadata:\n  name: mesh-tracer\n  namespace: mesh\n"), "{manifest}");
    assert!(manifest.contains("  name: mesh-tracer\n  namespace: tools\n"), "{manifest}");
}

#[tokio::test]
async fn the_role_has_exactly_the_permissions_that_are_used() {
    // This test has its own server, because the audit log must not contain the requests of other tests.
    let server = start_server(ApiServerOptions::default()).await;
    server.install(plugin_kinds().map(plugin_crd).collect()).await.unwrap();
    for streaming in [true, false] {
        let connection = connect(write_kubeconfig(&server, &account(), &server.url()).await).await;
        let mut watcher = TestWatcher::start(ClusterWatch { streaming, ..cluster_watch() }, connection);
        watcher.wait_until_synced().await;
        // Without streaming lists, a kind is synced as soon as its list is complete, and a separate request opens the
        // watch afterwards. Wait for this request too, so that the audit log shows the use of the permission `watch`.
        let is_watched = |w: &TestWatcher| w.states.values().all(|state| *state == WatchState::Watching);
        watcher.wait_until("everything is watched", is_watched).await;
        server.admin().apply(&namespace(&format!("seen-{streaming}"))).await.unwrap();
        let name = format!("seen-{streaming}");
        watcher.wait_until("a change", |w| w.index.namespace(&name).is_some()).await;
        watcher.stop().await;
    }
    let (granted, used) = (granted_permissions(), used_permissions(&server));
    let missing: Vec<_> = used.iter().filter(|used| !granted.iter().any(|granted| allows(granted, used))).collect();
    let superfluous: Vec<_> = granted.iter().filter(|granted| !used.iter().any(|used| allows(granted, used))).collect();
    assert!(missing.is_empty(), "used and not granted: {missing:#?}");
    assert!(superfluous.is_empty(), "granted and not used: {superfluous:#?}");
}

fn allows(granted: &Permission, used: &Permission) -> bool {
    let covers = |granted: &str, used: &str| granted == "*" || granted == used;
    (&granted.0, &granted.1) == (&used.0, &used.1) && covers(&granted.2, &used.2) && covers(&granted.3, &used.3)
}

/// Returns the permissions of the roles that `mesh-tracer rbac` prints.
fn granted_permissions() -> BTreeSet<Permission> {
    let rbac = Rbac { namespace: "mesh-tracer".to_owned(), istio: IstioInstallation::default(), events: false };
    let mut granted = BTreeSet::new();
    for role in parse_objects(&rbac.manifest()).unwrap() {
        let namespace = role["metadata"]["namespace"].as_str().unwrap_or("*");
        for rule in role["rules"].as_array().into_iter().flatten() {
            let group = rule["apiGroups"][0].as_str().unwrap();
            for resource in words(&rule["resources"]) {
                for verb in words(&rule["verbs"]) {
                    let names =
                        if rule["resourceNames"].is_null() { vec!["*".into()] } else { words(&rule["resourceNames"]) };
                    for name in names {
                        granted.insert((verb.clone(), format!("{group}/{resource}"), namespace.to_owned(), name));
                    }
                }
            }
        }
    }
    granted
}

/// Returns the permissions that the daemon's requests needed. Requests such as `/apis` and `/version` need none.
fn used_permissions(server: &ApiServer) -> BTreeSet<Permission> {
    let log = fs::read_to_string(server.audit_log()).unwrap();
    let events = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let requests =
        events.filter(|event| event["user"]["username"] == json!(account().user()) && event["objectRef"].is_object());
    let word = |value: &Value| value.as_str().map(str::to_owned);
    requests
        .map(|event| {
            let object = &event["objectRef"];
            let resource =
                format!("{}/{}", word(&object["apiGroup"]).unwrap_or_default(), word(&object["resource"]).unwrap());
            let all = || "*".to_owned();
            let (namespace, name) =
                (word(&object["namespace"]).unwrap_or_else(all), word(&object["name"]).unwrap_or_else(all));
            (word(&event["verb"]).unwrap(), resource, namespace, name)
        })
        .collect()
}

fn words(list: &Value) -> Vec<String> {
    list.as_array().unwrap().iter().map(|word| word.as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn names_the_missing_rule_for_a_forbidden_kind() {
    let server = shared_server().await;
    let objects = "\
{apiVersion: v1, kind: ServiceAccount, metadata: {name: halfway, namespace: mesh-tracer}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: halfway},
 rules: [{apiGroups: ['', discovery.k8s.io, networking.istio.io, security.istio.io],
          resources: [namespaces, nodes, pods, endpointslices, sidecars, virtualservices, serviceentries,
                      destinationrules, peerauthentications, authorizationpolicies], verbs: [list, watch]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: halfway},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: halfway},
 subjects: [{kind: ServiceAccount, name: halfway, namespace: mesh-tracer}]}
";
    for object in parse_objects(objects).unwrap() {
        server.admin().apply(&object).await.unwrap();
    }
    let mut account = account();
    "halfway".clone_into(&mut account.name);
    let connection = connect(write_kubeconfig(server, &account, &server.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher
        .wait_until("the rest is there", |w| w.index.is_synced(Kind::Pod) && w.index.is_synced(Kind::MeshConfig))
        .await;
    watcher
        .wait_until("a forbidden kind", |w| matches!(w.states.get("Service"), Some(WatchState::Forbidden { .. })))
        .await;
    let states = [&watcher.states["Service"], &watcher.states["ConfigMap istio-system/istio"]].map(ToString::to_string);
    let rule = r#"add this rule to the role: {apiGroups: [""], resources: [services], verbs: [list, watch]}"#;
    assert!(states[0].contains(rule) && states[0].contains("403"), "{}", states[0]);
    assert!(states[1].contains("resources: [configmaps], resourceNames: [istio]"), "{}", states[1]);
    assert!(!watcher.index.is_synced(Kind::Service));

    // After the missing rule is added, the watch starts without a restart of the daemon.
    let binding = "\
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: halfway-more},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: mesh-tracer},
 subjects: [{kind: ServiceAccount, name: halfway, namespace: mesh-tracer}]}
";
    server.admin().apply(&parse_objects(binding).unwrap()[0]).await.unwrap();
    watcher.wait_until("services are there", |w| w.index.is_synced(Kind::Service)).await;
    assert_eq!(watcher.states["Service"], WatchState::Watching);
    watcher.stop().await;
}

#[tokio::test]
async fn the_role_allows_no_secrets_and_no_config_maps_of_other_namespaces() {
    let server = shared_server().await;
    let api = server.api_with(&account().token(server).await.unwrap());
    for path in [
        "/api/v1/secrets",
        "/api/v1/namespaces/istio-system/secrets",
        "/api/v1/configmaps",
        "/api/v1/namespaces/kube-system/configmaps",
        "/api/v1/namespaces/istio-system/configmaps/istio-ca-root-cert",
        "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3Dother",
    ] {
        assert_eq!(api.get(path).await.unwrap().status, 403, "{path}");
    }
    let own = "/api/v1/namespaces/istio-system/configmaps?fieldSelector=metadata.name%3Distio";
    assert_eq!(api.get(own).await.unwrap().status, 200);
}
