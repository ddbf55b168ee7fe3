//! Finding Istio's control planes without flags, with the shipped roles and with those of version 0.1.0.

use crate::{TestWatcher, account, cluster_watch, connect, namespace, pod, start_server, write_kubeconfig};
use serde_json::{Value, json};
use std::time::Duration;
use tracer_istio::mesh::facts::{Delta, InjectionPolicy, OutboundPolicy};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_kube::watch::{ApiTiming, ClusterWatch, FoundControlPlane, WatchState, find_control_planes};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, FaultProxy, parse_objects};
use tracer_objects::{IstioInstallation, ObjectKind};

pub(crate) fn istiod(namespace: &str, revision: &str, shared: Option<&str>) -> Value {
    let name = if revision == "default" { "istiod".to_owned() } else { format!("istiod-{revision}") };
    let labels = json!({ "app": "istiod", "istio.io/rev": revision });
    let variables = [("REVISION", revision)].into_iter().chain(shared.map(|name| ("SHARED_MESH_CONFIG", name)));
    let env: Vec<_> = variables.map(|(name, value)| json!({ "name": name, "value": value })).collect();
    let container = json!({ "name": "discovery", "image": "registry.example/pilot:1.30.3", "env": env });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": { "name": name, "namespace": namespace, "labels": labels },
        "spec": {
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": { "containers": [container] } },
        },
    })
}

pub(crate) fn config_map(namespace: &str, name: &str, mesh: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "namespace": namespace },
        "data": { "mesh": mesh },
    })
}

pub(crate) fn injected_pod(revision: &str) -> Value {
    let mut pod = pod("default", &format!("web-{revision}"), "10.9.0.1");
    let status = json!({ "initContainers": ["istio-init"], "containers": ["istio-proxy"], "revision": revision });
    pod["metadata"]["annotations"] = json!({ "sidecar.istio.io/status": status.to_string() });
    pod["spec"]["initContainers"] = json!([{ "name": "istio-init", "image": "proxyv2" }]);
    pod["spec"]["containers"] =
        json!([{ "name": "app", "image": "app" }, { "name": "istio-proxy", "image": "proxyv2" }]);
    pod
}

pub(crate) async fn apply_all(server: &ApiServer, objects: impl IntoIterator<Item = Value>) {
    for object in objects {
        server.admin().apply(&object).await.unwrap();
    }
}

/// Returns a Role of the daemon with these rules, and its binding.
fn role(namespace: &str, rules: &str) -> Vec<Value> {
    let head =
        format!("apiVersion: rbac.authorization.k8s.io/v1, metadata: {{name: mesh-tracer, namespace: {namespace}}}");
    let objects = format!(
        "{{{head}, kind: Role, rules: [{rules}]}}
---
{{{head}, kind: RoleBinding, roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: Role, name: mesh-tracer}},
 subjects: [{{kind: ServiceAccount, name: mesh-tracer, namespace: mesh-tracer}}]}}"
    );
    parse_objects(&objects).unwrap()
}

async fn create_readable_namespace(server: &ApiServer, name: &str) {
    let role = role(name, "{apiGroups: [''], resources: [configmaps], verbs: [list, watch]}");
    apply_all(server, [namespace(name)].into_iter().chain(role)).await;
}

/// Limits the daemon to the Deployment `istiod` and the ConfigMap `istio` in `istio-system`, as version 0.1.0 did.
pub(crate) async fn apply_released_roles(server: &ApiServer) {
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles/mesh-tracer";
    let mut rules = server.admin().get(path).await.unwrap().object().unwrap()["rules"].take();
    let mut new_kinds = vec![ObjectKind::Deployment, ObjectKind::ConfigMap];
    new_kinds.extend(ObjectKind::ALL.into_iter().filter(|kind| kind.is_optional()));
    rules.as_array_mut().unwrap().retain_mut(|rule| {
        let resources = rule["resources"].as_array_mut().unwrap();
        resources.retain(|resource| new_kinds.iter().all(|kind| resource != kind.plural()));
        !resources.is_empty()
    });
    let cluster_role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": { "name": "mesh-tracer" },
        "rules": rules,
    });
    let rules = "{apiGroups: [''], resources: [configmaps], resourceNames: [istio], verbs: [list, watch]}, \
                 {apiGroups: [apps], resources: [deployments], resourceNames: [istiod], verbs: [list, watch]}";
    apply_all(server, [cluster_role].into_iter().chain(role("istio-system", rules))).await;
}

async fn start_watcher(server: &ApiServer, istio: IstioInstallation) -> TestWatcher {
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let mut watcher = TestWatcher::start(ClusterWatch { istio, ..cluster_watch() }, connection);
    let required = || ObjectKind::ALL.into_iter().filter(|kind| !kind.is_optional());
    watcher.wait_until("the sync", |w| required().all(|kind| w.index.is_synced(kind.fact_kind()))).await;
    watcher
}

async fn read_once(server: &ApiServer, istio: IstioInstallation) -> Index {
    let connection = connect(write_kubeconfig(server, &account(), &server.url()).await).await;
    let watch = ClusterWatch { istio, ..cluster_watch() };
    let mut index = Index::new();
    for delta in watch.read_once(&connection, Duration::from_mins(1)).await.unwrap().deltas {
        index.apply(Ktime(0), &delta);
    }
    index
}

/// Returns `NAMESPACE/REVISION:ROOT_NAMESPACE` for each revision.
fn revisions(index: &Index) -> Vec<String> {
    let mut revisions = Vec::new();
    for known in index.revisions() {
        revisions
            .push(format!("{}/{}:{}", known.istiod.key.namespace, known.istiod.revision, known.mesh.root_namespace));
    }
    revisions.sort();
    revisions
}

impl TestWatcher {
    /// Returns the watches of ConfigMaps and Deployments.
    fn control_plane_watches(&self) -> Vec<&str> {
        let watches = self.states.keys().map(String::as_str);
        watches.filter(|name| name.starts_with("ConfigMap") || name.starts_with("Deployment")).collect()
    }

    fn has_problem(&self) -> bool {
        self.states.values().any(|state| state.problem().is_some())
    }
}

#[tokio::test]
async fn follows_a_canary_upgrade_in_another_namespace() {
    let server = start_server(ApiServerOptions::default()).await;
    create_readable_namespace(&server, "mesh").await;
    let [old, new] = ["1-29", "1-30"].map(|revision| {
        [
            istiod("mesh", revision, None),
            config_map("mesh", &format!("istio-{revision}"), &format!("rootNamespace: r{revision}")),
        ]
    });
    apply_all(&server, old.clone()).await;
    let mut watcher = start_watcher(&server, IstioInstallation::default()).await;
    assert_eq!(revisions(&watcher.index), ["mesh/1-29:r1-29"]);

    apply_all(&server, new).await;
    let both = ["mesh/1-29:r1-29", "mesh/1-30:r1-30"];
    watcher.wait_until("the canary", |w| revisions(&w.index) == both).await;
    assert_eq!(revisions(&read_once(&server, IstioInstallation::default()).await), both);
    let chosen = IstioInstallation { namespace: "mesh".to_owned(), revisions: vec!["1-30".to_owned()] };
    assert_eq!(revisions(&read_once(&server, chosen).await), both[1..]);

    let tag = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "istiod-revision-tag-default", "namespace": "mesh" },
        "spec": { "selector": { "app": "istiod", "istio.io/rev": "1-30" }, "ports": [{ "port": 15012 }] },
    });
    apply_all(&server, [tag]).await;
    watcher.wait_until("the tag", |w| w.index.main_revision().istiod.revision == "1-30").await;

    server.admin().delete(&old[0]).await.unwrap();
    let has_ended = |w: &TestWatcher| !w.states.contains_key("ConfigMap mesh/istio-1-29");
    watcher.wait_until("the end of the old revision", has_ended).await;
    assert_eq!(revisions(&watcher.index), both[1..]);
    assert!(watcher.index.mesh_config_gaps().is_empty() && !watcher.has_problem());
    watcher.stop().await;
}

#[tokio::test]
async fn reads_the_shared_config_map_and_knows_when_it_is_absent() {
    const AKS: &str = "aks-istio-system";
    let server = start_server(ApiServerOptions::default()).await;
    let deployment = istiod(AKS, "asm-1-30", Some("istio-shared-configmap-asm-1-30"));
    let own = config_map(AKS, "istio-asm-1-30", "rootNamespace: aks-istio-system");
    apply_all(&server, [namespace(AKS), deployment, own]).await;
    let mut watcher = start_watcher(&server, IstioInstallation::default()).await;
    for gaps in
        [watcher.index.mesh_config_gaps(), read_once(&server, IstioInstallation::default()).await.mesh_config_gaps()]
    {
        assert_eq!(gaps.len(), 2, "{gaps:?}");
        assert!(
            gaps.iter().all(|gap| gap.contains("forbidden") && gap.contains("resources: [configmaps]")),
            "{gaps:?}"
        );
    }

    create_readable_namespace(&server, AKS).await;
    watcher.wait_until("the permission", |w| w.index.mesh_config_gaps().is_empty()).await;
    let outbound = |w: &TestWatcher| w.index.mesh_config(None).outbound;
    assert_eq!(outbound(&watcher), OutboundPolicy::AllowAny);

    let shared = config_map(AKS, "istio-shared-configmap-asm-1-30", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}");
    apply_all(&server, [shared.clone()]).await;
    watcher.wait_until("the shared settings", |w| outbound(w) == OutboundPolicy::RegistryOnly).await;
    assert_eq!(revisions(&watcher.index), ["aks-istio-system/asm-1-30:aks-istio-system"]);
    server.admin().delete(&shared).await.unwrap();
    watcher.wait_until("their removal", |w| outbound(w) == OutboundPolicy::AllowAny).await;
    let expected = [
        "ConfigMap aks-istio-system/istio-asm-1-30",
        "ConfigMap aks-istio-system/istio-shared-configmap-asm-1-30",
        "Deployment",
    ];
    assert_eq!(watcher.control_plane_watches(), expected);
    watcher.stop().await;
}

#[tokio::test]
async fn finds_control_planes_that_have_no_deployment() {
    let server = start_server(ApiServerOptions::default()).await;
    let connection = connect(write_kubeconfig(&server, &account(), &server.url()).await).await;
    assert_eq!(find_control_planes(&connection).await.unwrap(), []);
    let managed = ["asm-managed", "remote"]
        .map(|name| config_map("istio-system", &format!("istio-{name}"), "rootNamespace: root"));
    apply_all(&server, managed).await;
    let (namespace, revision) = ("istio-system".to_owned(), "asm-managed".to_owned());
    let expected = FoundControlPlane { namespace, revision, is_managed: true };
    assert_eq!(find_control_planes(&connection).await.unwrap(), [expected]);
    let mut watcher = start_watcher(&server, IstioInstallation::default()).await;
    let both = ["istio-system/asm-managed:root", "istio-system/remote:root"];
    assert_eq!(revisions(&watcher.index), both[..1]);

    // Only a pod reveals the name of any other revision.
    server.etcd().put(&injected_pod("remote")).await.unwrap();
    watcher.wait_until("the revision of the pod", |w| revisions(&w.index) == both).await;
    assert_eq!(revisions(&read_once(&server, IstioInstallation::default()).await), both);
    watcher.stop().await;
}

#[tokio::test]
async fn works_with_the_roles_of_the_released_version() {
    let server = start_server(ApiServerOptions::default()).await;
    apply_released_roles(&server).await;
    let own = [istiod("istio-system", "default", None), config_map("istio-system", "istio", "rootNamespace: root")];
    apply_all(&server, own).await;
    let mut watcher = start_watcher(&server, IstioInstallation::default()).await;
    assert_eq!(revisions(&watcher.index), ["istio-system/default:root"]);
    assert_eq!(watcher.index.control_planes().count(), 1);
    assert!(matches!(watcher.states["Deployment"], WatchState::Withheld { .. }));
    assert!(watcher.index.mesh_config_gaps().is_empty() && !watcher.has_problem());
    assert_eq!(read_once(&server, IstioInstallation::default()).await.control_planes().count(), 1);
    let connection = connect(write_kubeconfig(&server, &account(), &server.url()).await).await;
    assert!(find_control_planes(&connection).await.unwrap_err().to_string().contains("403"));

    // With the current roles, the search takes over without a gap.
    watcher.changes.clear();
    crate::apply_roles(&server).await;
    watcher
        .wait_until("the search", |w| w.control_plane_watches() == ["ConfigMap istio-system/istio", "Deployment"])
        .await;
    watcher.wait_until_synced().await;
    let is_access = |delta: &Delta| matches!(delta, Delta::Synced(_) | Delta::Withheld(_));
    assert!(watcher.changes.iter().all(is_access), "{:?}", watcher.changes);
    watcher.stop().await;
}

#[tokio::test]
async fn a_user_with_many_istiods_causes_few_watches_and_does_not_hide_the_mesh() {
    let server = start_server(ApiServerOptions::default()).await;
    let forged = (0..100).map(|number| istiod("a-tenant", &format!("r{number}"), Some(&format!("shared-{number}"))));
    let own = [istiod("istio-system", "default", None), config_map("istio-system", "istio", "rootNamespace: root")];
    apply_all(
        &server,
        [namespace("a-tenant"), istiod("a-tenant", "default", None)].into_iter().chain(forged).chain(own),
    )
    .await;
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let connection = connect(write_kubeconfig(&server, &account(), &proxy.url()).await).await;
    // With the short delays of other tests, the retries of 30 forbidden watches would keep the proxy busy.
    let mut watcher = TestWatcher::start(ClusterWatch { timing: ApiTiming::default(), ..cluster_watch() }, connection);
    watcher.wait_until_synced().await;
    assert_eq!(revisions(&watcher.index), ["istio-system/default:root"]);
    assert!(watcher.index.mesh_config_gaps().is_empty() && !watcher.has_problem());
    assert!(watcher.control_plane_watches().len() <= 1 + 2 * 16, "{:?}", watcher.control_plane_watches());
    assert_eq!(watcher.index.count_objects(ObjectKind::Deployment.fact_kind()), 16);
    for path in proxy.requests() {
        assert!(!path.contains("/deployments") || path.contains("labelSelector=app%3Distiod"), "{path}");
        assert!(!path.contains("/configmaps") || path.contains("fieldSelector=metadata.name%3D"), "{path}");
    }
    watcher.stop().await;
}

#[tokio::test]
async fn a_snapshot_has_the_injector_or_the_reason_for_its_lack() {
    let server = start_server(ApiServerOptions::default()).await;
    let objects = "
apiVersion: v1
kind: ConfigMap
metadata: {name: istio-sidecar-injector, namespace: istio-system}
data: {config: \"# A comment\\npolicy: disabled\\n\"}
---
apiVersion: v1
kind: Node
metadata: {name: old}
status: {nodeInfo: {kubeletVersion: v1.31.4}}";
    apply_all(&server, [istiod("istio-system", "default", None), config_map("istio-system", "istio", "")]).await;
    apply_all(&server, parse_objects(objects).unwrap()).await;
    let index = read_once(&server, IstioInstallation::default()).await;
    let settings = index.injector_config_map(index.main_revision()).unwrap().injector.as_ref().unwrap();
    assert_eq!(
        (settings.policy, index.oldest_kubelet(), index.revisions().len()),
        (InjectionPolicy::Disabled, Some(31), 1)
    );

    apply_released_roles(&server).await;
    let index = read_once(&server, IstioInstallation::default()).await;
    assert!(index.injector_config_map(index.main_revision()).unwrap().unreadable.is_some());
    assert_eq!(index.mesh_config_gaps(), [""; 0]);
}
