//! `explain --kube` reads the cluster once, and gives the same answers as with files.

use crate::{account, cluster_watch, connect, pod, shared_server, start_server, write_file, write_kubeconfig};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tracer_istio::mesh::facts::{Delta, Kind, ObjectKey};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_kube::watch::{ClusterReadError, ClusterWatch};
use tracer_lab::kubernetes::{
    ApiServerOptions, Etcd, Fault, FaultProxy, ServiceAccount, parse_objects, render_kubeconfig,
};
use tracer_objects::{IstioInstallation, read_facts};

const TO: &str = "10.8.0.2:8080";

/// Runs `explain`. Returns the exit status, the standard output and the error output.
async fn run_explain(kubeconfig: &Path, from: &str, more: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command.args(["explain", "--from", from, "--to", TO, "--send", "tcp"]).args(more);
    command.env("KUBECONFIG", kubeconfig).env_remove("KUBERNETES_SERVICE_HOST").env_remove("RUST_LOG");
    // In some tests, `explain` connects to a `FaultProxy` that runs on this thread, so this thread must not block.
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[tokio::test]
async fn answers_for_the_cluster_of_the_context_and_reports_a_missing_pod() {
    let server = shared_server().await;
    let pods = [pod("explain", "a", "10.8.0.1"), pod("explain", "b", "10.8.0.2")];
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    let file = write_kubeconfig(server, &account(), &server.url()).await;
    let (status, answer, errors) = run_explain(&file, "explain/a", &["--kube=test"]).await;
    assert_eq!(status, Some(0), "{errors}");
    assert!(answer.starts_with("UNMESHED  not-in-mesh") && answer.contains("explain/b"), "{answer}");
    assert!(!answer.contains("not considered"), "{answer}");
    let (status, _, errors) = run_explain(&file, "explain/c", &["--kube"]).await;
    assert_eq!(status, Some(2));
    assert!(errors.contains("pod explain/c is not among the facts; did you mean explain/a"), "{errors}");
    for pod in &pods {
        server.etcd().delete(pod).await.unwrap();
    }
}

#[tokio::test]
async fn every_answer_names_the_kinds_that_are_forbidden() {
    let server = shared_server().await;
    let unprivileged = ServiceAccount::new("mesh-tracer", "no-role");
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": "no-role", "namespace": "mesh-tracer" },
    });
    server.admin().apply(&account).await.unwrap();
    let file = write_kubeconfig(server, &unprivileged, &server.url()).await;
    let (status, answer, errors) = run_explain(&file, "10.8.0.1", &["--kube", "-o", "json"]).await;
    assert_eq!(status, Some(0), "{errors}");
    let answer: Value = serde_json::from_str(&answer).unwrap();
    let caveats: Vec<_> = answer["caveats"].as_array().unwrap().iter().map(|caveat| caveat.as_str().unwrap()).collect();
    for kind in ["Pod", "ConfigMap istio-system/istio", "PeerAuthentication"] {
        let words = format!("not considered: all objects of kind {kind}: cannot be read: 403 ");
        let caveat = caveats.iter().find(|caveat| caveat.starts_with(&words));
        assert!(caveat.is_some_and(|caveat| caveat.contains("add this rule to the role: ")), "{kind} in {caveats:#?}");
    }
    // Only the one kind that the answer lacks is on stderr.
    let webhooks = "MutatingWebhookConfiguration";
    let refusals: Vec<_> = errors.lines().filter(|line| line.contains("403")).collect();
    assert!(matches!(refusals[..], [only] if only.contains(webhooks)), "{errors}");
    assert!(!answer.to_string().contains(webhooks), "{answer}");
    assert_eq!(answer["to"]["pod_unknown"], "facts-not-synced", "{answer}");
    assert_eq!(answer["class"], "undetermined", "no verdict without facts: {answer}");
    let (status, _, errors) = run_explain(&file, "shop/cart", &["--kube"]).await;
    assert!(status == Some(2) && errors.contains("you need the right to list pods"), "{errors}");
}

#[tokio::test]
async fn describes_the_problem_if_no_api_server_answers() {
    let server = shared_server().await;
    let ca = server.ca();
    let unreachable = write_file(server, &render_kubeconfig("https://127.0.0.1:9", Some(&ca), "{token: admin-token}"));
    for (file, more, status, words) in [
        (Path::new("/nonexistent/config"), "--kube", 2, "cannot read kubeconfig /nonexistent/config"),
        (&unreachable, "--kube=other", 2, "has no context \"other\"; available: test"),
        (&unreachable, "--kube", 3, "cannot reach the API server at https://127.0.0.1:9"),
    ] {
        let (ended, answer, errors) = run_explain(file, "10.8.0.1", &[more]).await;
        assert!(ended == Some(status) && errors.contains(words) && answer.is_empty(), "{ended:?} {errors}");
        assert_eq!(errors.lines().count(), 1, "{errors}");
    }
    let file = write_kubeconfig(server, &account(), &server.url()).await;
    let (status, _, errors) = run_explain(&file, "10.8.0.1", &["--kube", "--facts", "x.yaml"]).await;
    assert!(status == Some(2) && errors.contains("--facts cannot be used with --kube"), "{errors}");
}

#[tokio::test]
async fn reports_the_progress_of_a_long_read() {
    let server = shared_server().await;
    let pods: Vec<_> = (0..100).map(|n| pod("explain-slow", &format!("pod-{n}"), &format!("10.8.1.{n}"))).collect();
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    proxy.set_fault(Fault::Throttle { bytes: 25_000 });
    let file = write_kubeconfig(server, &account(), &proxy.url()).await;
    let (status, _, errors) = run_explain(&file, "explain-slow/pod-0", &["--kube"]).await;
    assert_eq!(status, Some(0), "{errors}");
    let is_progress =
        |line: &str| line.contains("reading the cluster: ") && line.contains(" objects so far, incomplete: ");
    assert!(errors.lines().any(is_progress), "{errors}");
    for pod in &pods {
        server.etcd().delete(pod).await.unwrap();
    }
}

#[tokio::test]
async fn gives_up_without_progress_and_names_the_missing_kinds() {
    let server = shared_server().await;
    let pods: Vec<_> = (0..20).map(|n| pod("explain-cut", &format!("pod-{n}"), &format!("10.8.2.{n}"))).collect();
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    // Each response is cut after 2,000 bytes. This is enough for `/version`, but not for the list of pods.
    proxy.set_fault(Fault::Cut { after: 2000 });
    let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
    let error = cluster_watch().read_once(&connection, Duration::from_secs(5)).await.unwrap_err();
    let ClusterReadError::Stalled { missing, .. } = &error else { panic!("{error}") };
    assert!(missing.contains("Pod: failing, known objects may be stale: "), "{missing}");
    assert!(error.to_string().contains("no progress for 5s"), "{error}");
    for pod in &pods {
        server.etcd().delete(pod).await.unwrap();
    }
}

const READ_TIMEOUT: Duration = Duration::from_mins(1);

/// The objects that every API server creates, and the namespaces that `start_server` adds.
const SERVER_OBJECTS: [&str; 7] =
    ["default", "default/kubernetes", "istio-system", "kube-node-lease", "kube-public", "kube-system", "mesh-tracer"];

#[tokio::test]
async fn files_and_the_api_server_have_the_same_facts_and_answers() {
    let server = start_server(ApiServerOptions::default()).await;
    let kubeconfig = write_kubeconfig(&server, &account(), &server.url()).await;
    let connection = connect(kubeconfig.clone()).await;
    let (mut compared, mut answered, clusters) = (0, 0, cluster_folders());
    for folder in &clusters {
        let file = folder.join("cluster.yaml");
        let from_file = read_facts(std::slice::from_ref(&file), &IstioInstallation::default()).unwrap();
        assert_eq!(from_file.skipped, [], "{}", file.display());
        let objects = parse_objects(&fs::read_to_string(&file).unwrap()).unwrap();
        server.etcd().clear().await.unwrap();
        server.etcd().seed(objects.iter().cloned()).await.unwrap();
        // Half of the clusters are read with streaming lists, and the other half page by page.
        let watch = ClusterWatch { streaming: compared % 2 == 0, ..cluster_watch() };
        let from_api = watch.read_once(&connection, READ_TIMEOUT).await.unwrap();
        assert!(from_api.unreadable.is_empty() && from_api.withheld.is_empty(), "{:?}", from_api.unreadable);
        // Only files have the names of Secrets, because the role has no right to them.
        let mut expected = by_name(&from_file.deltas);
        assert!(expected.remove("synced Secret").is_some());
        assert_eq!(by_name(&from_api.deltas), expected, "{}", file.display());
        assert_eq!(seniority(&from_api.deltas), seniority(&from_file.deltas), "{}", file.display());
        let questions = folder.join("calls.jsonl");
        let [by_api, by_file] = [&["--kube".into()][..], &["--facts".into(), file.clone().into_os_string()]]
            .map(|facts| explain_batch(facts, &kubeconfig, &questions));
        assert!(by_api == by_file, "{}: {}", file.display(), first_difference(&by_api, &by_file));
        answered += by_api.lines().count();
        for namespace in objects.iter().filter(|object| object["kind"] == "Namespace") {
            delete_namespace(&server.etcd(), namespace).await;
        }
        compared += 1;
    }
    assert!(compared >= 40 && compared == clusters.len(), "{compared} clusters");
    assert_eq!(answered, 4484);
}

/// Returns the answers of `explain --batch`.
fn explain_batch(facts: &[OsString], kubeconfig: &Path, questions: &Path) -> String {
    let mut command = Command::new(tracer_tests::mesh_tracer());
    command.arg("explain").args(facts).arg("--batch").arg(questions).args(["-o", "json", "--log", "warn"]);
    command.env("KUBECONFIG", kubeconfig).env_remove("KUBERNETES_SERVICE_HOST");
    let output = command.output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{facts:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

fn first_difference(one: &str, other: &str) -> String {
    let different = one.lines().zip(other.lines()).find(|(one, other)| one != other);
    different.map_or_else(|| "one has more answers".to_owned(), |(one, other)| format!("\n{one}\n{other}"))
}

/// Deletes a namespace, unless the API server has had it from its start. `Etcd::clear` does not delete namespaces.
async fn delete_namespace(etcd: &Etcd, namespace: &Value) {
    if !SERVER_OBJECTS.contains(&namespace["metadata"]["name"].as_str().unwrap()) {
        etcd.delete(namespace).await.unwrap();
    }
}

fn cluster_folders() -> Vec<PathBuf> {
    let truth = Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/truth");
    let folders = fs::read_dir(truth).unwrap().map(|entry| entry.unwrap().path());
    let mut folders: Vec<_> = folders.filter(|path| path.join("cluster.yaml").is_file()).collect();
    folders.sort();
    folders
}

/// Returns the deltas by kind and name. Leaves out the objects in `SERVER_OBJECTS`.
fn by_name(deltas: &[Delta]) -> BTreeMap<String, &Delta> {
    let named = deltas.iter().map(|delta| match delta {
        Delta::Upsert(fact) | Delta::UpsertPartly(fact, _) => (format!("{:?} {}", fact.kind(), name(delta)), delta),
        Delta::Remove(kind, key) => (format!("remove {kind:?} {key}"), delta),
        Delta::Synced(kind) => (format!("synced {kind:?}"), delta),
        Delta::Withheld(kind) => (format!("withheld {kind:?}"), delta),
        Delta::OnDemand(change) => (format!("{change:?}"), delta),
    });
    named.filter(|(_, delta)| !SERVER_OBJECTS.contains(&&*name(delta))).collect()
}

/// Returns the name of the object that a delta adds.
fn name(delta: &Delta) -> String {
    let mut index = Index::new();
    index.apply(Ktime(1), delta);
    let kinds = Kind::ALL.iter();
    kinds.flat_map(|kind| index.keys(*kind)).map(|key: ObjectKey| key.to_string()).collect()
}

/// Returns the Services with their creation times, the oldest first. If Services conflict, Istio prefers the oldest.
fn seniority(deltas: &[Delta]) -> Vec<String> {
    let mut index = Index::new();
    for delta in deltas.iter().filter(|delta| !SERVER_OBJECTS.contains(&&*name(delta))) {
        index.apply(Ktime(1), delta);
    }
    let mut services: Vec<_> = index.keys(Kind::Service).iter().filter_map(|key| index.service(key).cloned()).collect();
    services.sort_by(|a, b| a.creation_order().cmp(&b.creation_order()));
    services.iter().map(|service| format!("{:?} {}", service.created, service.hostname)).collect()
}
