//! Tests against a real API server with etcd. Most tests share one server. A test that would disturb the others starts
//! its own.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod access;
mod chart;
mod clusters;
mod control_planes;
mod daemon;
mod events;
mod explain;
mod fields;
mod fixes;
mod gateways;
mod install;
mod manifests;
mod network_policy;
mod objects;
mod on_demand;
mod outages;
mod overlays;
mod plugins;
mod scraper;

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinHandle;
use tracer_istio::mesh::facts::{Delta, Kind, ObjectKey};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_kube::watch::{
    ActivityByKind, ApiConnection, ApiTarget, ApiTiming, ClusterWatch, FactDemand, PodScope, Rbac, WatchState,
    WatchUpdate, new_activity,
};
use tracer_lab::kubernetes::{
    ApiServer, ApiServerOptions, ServiceAccount, parse_objects, read_istio_crds, render_kubeconfig,
};
use tracer_objects::{ClusterChange, IstioInstallation, LowerError, ObjectKind};

/// The namespace of the daemon.
const NAMESPACE: &str = "mesh-tracer";
/// The longest time that a test waits for a change. A change normally arrives much sooner.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A watcher of the cluster. Like the daemon, it applies all updates to an `Index` of facts. It also keeps a list of
/// the changes of this index.
struct TestWatcher {
    updates: Receiver<WatchUpdate>,
    demands: Sender<FactDemand>,
    task: JoinHandle<()>,
    istio: IstioInstallation,
    activity: ActivityByKind,
    index: Index,
    /// The changes of the index. Tests may clear them.
    changes: Vec<Delta>,
    states: BTreeMap<String, WatchState>,
    /// Every state that a watch has reported, the oldest first.
    state_history: Vec<String>,
    malformed: Vec<String>,
    skipped: Vec<LowerError>,
    relists: usize,
    now: u64,
}

impl TestWatcher {
    fn start(watch: ClusterWatch, connection: Arc<ApiConnection>) -> Self {
        let (sender, updates) = channel(64);
        let activity = new_activity();
        let istio = watch.istio.clone();
        let task_activity = activity.clone();
        let (demands, demanded) = channel(64);
        let mut index = Index::new();
        if let PodScope::OnDemand(node) = &watch.pods {
            index.read_on_demand(node.as_str().into());
        }
        let task = tokio::spawn(async move { watch.run(&connection, &task_activity, sender, demanded).await });
        Self {
            updates,
            demands,
            task,
            istio,
            activity,
            index,
            changes: Vec::new(),
            states: BTreeMap::new(),
            state_history: Vec::new(),
            malformed: Vec::new(),
            skipped: Vec::new(),
            relists: 0,
            now: 0,
        }
    }

    /// Applies updates until the condition is true. After `TIMEOUT`, panics with a message that begins with `what`.
    async fn wait_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let waiting = tokio::time::timeout(TIMEOUT, async {
            while !condition(self) {
                let update = self.updates.recv().await.expect("the watches go on");
                self.apply_update(update);
            }
        });
        assert!(waiting.await.is_ok(), "{what}: not within {TIMEOUT:?}; states: {:?}", self.states);
    }

    /// Applies updates until a condition is true that no update announces, such as a request to a proxy.
    async fn poll_until(&mut self, what: &str, condition: impl Fn() -> bool) {
        let polling = tokio::time::timeout(TIMEOUT, async {
            while !condition() {
                if let Ok(update) = tokio::time::timeout(Duration::from_millis(20), self.updates.recv()).await {
                    self.apply_update(update.expect("the watches go on"));
                }
            }
        });
        assert!(polling.await.is_ok(), "{what}: not within {TIMEOUT:?}; states: {:?}", self.states);
    }

    async fn wait_until_synced(&mut self) {
        let kinds = ObjectKind::ALL.map(ObjectKind::fact_kind);
        self.wait_until("everything is synced", |w| kinds.iter().all(|kind| w.index.is_synced(*kind))).await;
    }

    /// Returns whether every kind is watched. Only the kinds of network plugins may be absent from the server.
    fn is_watching(&self) -> bool {
        let is_of_plugin = |name: &str| plugin_kinds().any(|kind| kind.name() == name);
        self.states.iter().all(|(name, state)| {
            *state == WatchState::Watching || (*state == WatchState::NotServed && is_of_plugin(name))
        })
    }

    /// Returns the simulated time. Each change of the index and each call of `advance` moves it forward.
    fn now(&self) -> Ktime {
        Ktime(self.now)
    }

    fn advance(&mut self, time: Duration) {
        self.now = (self.now() + time).0;
    }

    /// Returns the names of all pods in the index.
    fn pods(&self) -> Vec<String> {
        let mut pods: Vec<_> = self.index.keys(Kind::Pod).iter().map(ObjectKey::to_string).collect();
        pods.sort();
        pods
    }

    /// Stops the watches and waits for their end.
    async fn stop(self) {
        drop(self.updates);
        self.task.await.expect("the watches end by themselves");
    }

    fn apply_update(&mut self, update: WatchUpdate) {
        match update {
            WatchUpdate::Event(event) => match ClusterChange::from_event(event, &self.istio) {
                Ok(change) => self.apply_changes(change),
                Err(error) => self.skipped.push(error),
            },
            WatchUpdate::Relisted(relist) => {
                self.relists += 1;
                let deletions = ClusterChange::deletions(&relist, &self.index);
                self.apply_changes(deletions);
            }
            WatchUpdate::Malformed { object, why } => self.malformed.push(format!("{object}: {why}")),
            WatchUpdate::State(watched, WatchState::Ended) => drop(self.states.remove(&watched.to_string())),
            WatchUpdate::State(watched, state) => {
                self.state_history.push(format!("{watched}: {state}"));
                self.states.insert(watched.to_string(), state);
            }
        }
    }

    fn apply_changes(&mut self, changes: impl IntoIterator<Item = ClusterChange>) {
        for change in changes {
            if change.is_new_to(&self.index) {
                self.now += 1;
                self.index.apply(Ktime(self.now), &change.delta);
                self.changes.push(change.delta);
            }
        }
    }
}

/// Returns the API server that most tests share. It has Istio's CRDs and the daemon's ServiceAccount. A test that would
/// disturb the others starts its own server.
async fn shared_server() -> &'static ApiServer {
    static SERVER: OnceCell<ApiServer> = OnceCell::const_new();
    let start = async || {
        #[expect(clippy::disallowed_methods, reason = "nextest starts a process for each test, and names their run")]
        let Ok(run) = std::env::var("NEXTEST_RUN_ID") else { return start_server(ApiServerOptions::default()).await };
        let note = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("api-server-{run}"));
        let roles = tempfile::NamedTempFile::new().unwrap();
        fs::write(&roles, render_roles()).unwrap();
        ApiServer::share(&note, std::os::unix::process::parent_id(), roles.path(), &account()).unwrap()
    };
    SERVER.get_or_init(start).await
}

async fn start_server(options: ApiServerOptions) -> ApiServer {
    let server = ApiServer::start(options).await.unwrap();
    server.install(read_istio_crds().unwrap()).await.unwrap();
    apply_roles(&server).await;
    server
}

fn plugin_kinds() -> impl Iterator<Item = ObjectKind> {
    ObjectKind::ALL.into_iter().filter(|kind| kind.fact_kind().is_of_plugin() && !kind.group().is_empty())
}

/// Returns a CRD without a schema for the policies of a network plugin.
fn plugin_crd(kind: ObjectKind) -> Value {
    let version = match kind.group() {
        "cilium.io" => "v2",
        "crd.projectcalico.org" => "v1",
        _ => "v1alpha1",
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{}.{}", kind.plural(), kind.group()),
            "annotations": { "api-approved.kubernetes.io": "unapproved, only for tests" },
        },
        "spec": {
            "group": kind.group(), "scope": if kind.is_namespaced() { "Namespaced" } else { "Cluster" },
            "names": { "kind": kind.api_name(), "plural": kind.plural() },
            "versions": [{
                "name": version, "served": true, "storage": true,
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            }],
        },
    })
}

/// Returns much shorter delays than in production.
fn timing() -> ApiTiming {
    ApiTiming {
        min_backoff: Duration::from_millis(20),
        max_backoff: Duration::from_millis(200),
        absent_retry: Duration::from_millis(100),
        credentials_reload: Duration::from_millis(20),
        ..ApiTiming::default()
    }
}

fn cluster_watch() -> ClusterWatch {
    ClusterWatch {
        istio: IstioInstallation::default(),
        pods: PodScope::All,
        timing: timing(),
        streaming: true,
        gateway_node: None,
    }
}

/// Returns the ServiceAccount of the daemon.
fn account() -> ServiceAccount {
    ServiceAccount::new(NAMESPACE, "mesh-tracer")
}

/// Returns the daemon's ServiceAccount and RBAC roles, with the Role in `istio-system`.
fn render_roles() -> String {
    Rbac { namespace: NAMESPACE.to_owned(), istio: IstioInstallation::default(), events: false }.manifest()
}

async fn apply_roles(server: &ApiServer) {
    for name in [NAMESPACE, "istio-system"] {
        server.admin().apply(&namespace(name)).await.unwrap();
    }
    for object in parse_objects(&render_roles()).unwrap() {
        server.admin().apply(&object).await.unwrap();
    }
}

/// Writes a kubeconfig with the token of a ServiceAccount, for the API server at `url`.
async fn write_kubeconfig(server: &ApiServer, account: &ServiceAccount, url: &str) -> PathBuf {
    let token = account.token(server).await.unwrap();
    let ca = server.ca();
    write_file(
        server,
        &render_kubeconfig(url, url.starts_with("https").then_some(&*ca), &format!("{{token: {token}}}")),
    )
}

/// Writes a file that is deleted together with the server.
fn write_file(server: &ApiServer, text: &str) -> PathBuf {
    use std::sync::atomic::{AtomicU32, Ordering};
    static FILES: AtomicU32 = AtomicU32::new(0);
    let file =
        server.folder().join(format!("kubeconfig-{}-{}", std::process::id(), FILES.fetch_add(1, Ordering::Relaxed)));
    fs::write(&file, text).unwrap();
    file
}

async fn connect(kubeconfig: PathBuf) -> Arc<ApiConnection> {
    ApiConnection::open(ApiTarget::Kubeconfig { file: Some(kubeconfig), context: None }, timing()).await.unwrap()
}

fn namespace(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } })
}

fn pod(namespace: &str, name: &str, ip: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": name, "namespace": namespace, "uid": format!("{namespace}-{name}-{ip}"),
            "creationTimestamp": "2026-08-01T00:00:00Z", "labels": { "app": name },
        },
        "spec": { "containers": [{ "name": "app", "image": "app" }], "nodeName": "n1" },
        "status": { "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }] },
    })
}

fn peer_authentication(namespace: &str, mode: &str) -> Value {
    json!({
        "apiVersion": "security.istio.io/v1", "kind": "PeerAuthentication",
        "metadata": { "name": "default", "namespace": namespace, "creationTimestamp": "2026-08-01T00:00:00Z" },
        "spec": { "mtls": { "mode": mode } },
    })
}
