//! The Helm chart: it renders the same objects as kustomize, and a real Helm installs and removes all of them.

use crate::{shared_server, start_server};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use tracer_kube::watch::Rbac;
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, parse_objects};
use tracer_objects::IstioInstallation;

type Objects = BTreeMap<[String; 3], Value>;

/// Runs a script in the folder of the manifests. Returns the standard output, or the error output if the script fails.
fn run(server: &ApiServer, script: &str) -> Result<String, String> {
    let manifests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../manifests");
    let output = server.shell(script).unwrap().current_dir(manifests).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Returns the objects that a script prints, by kind, namespace and name.
fn objects(server: &ApiServer, script: &str) -> Objects {
    let text = run(server, script).unwrap_or_else(|error| panic!("{script}: {error}"));
    let key = |object: &Value| {
        let metadata = &object["metadata"];
        [&object["kind"], &metadata["namespace"], &metadata["name"]].map(|part| part.as_str().unwrap_or("").to_owned())
    };
    parse_objects(&text).unwrap().into_iter().map(|object| (key(&object), object)).collect()
}

#[tokio::test]
async fn helm_and_kustomize_render_the_same_objects() {
    let server = shared_server().await;
    for (values, overlay) in [
        ("", "base"),
        ("--set events=true", "overlays/events"),
        ("--set ambient=true", "overlays/ambient"),
        ("--set prometheus.operator=true", "overlays/prometheus-operator"),
        ("--set image.repository=localhost/mesh-tracer", "overlays/local"),
    ] {
        let rendered = objects(server, &format!("helm template mesh-tracer chart {values}"));
        let expected = objects(server, &format!("kubectl kustomize {overlay}"));
        assert!(expected.len() >= 8, "{expected:#?}");
        assert_eq!(rendered.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>(), "{overlay}");
        for (key, object) in &expected {
            assert_eq!(rendered[key], *object, "{overlay}");
        }
    }
}

/// The chart renders the daemon's roles from a template. The rendered roles must be equal to the output of
/// `mesh-tracer rbac`.
#[tokio::test]
async fn the_chart_supports_another_namespace_and_revisions_of_istio() {
    let server = shared_server().await;
    let istio =
        IstioInstallation { namespace: "mesh".to_owned(), revisions: vec!["default".to_owned(), "canary".to_owned()] };
    let rbac = Rbac { namespace: "tracing".to_owned(), istio, events: true };
    let values = "--set namespace=tracing,istio.namespace=mesh,events=true --set 'istio.revisions={default,canary}'";
    let rendered = objects(server, &format!("helm template mesh-tracer chart {values}"));
    for object in parse_objects(&rbac.manifest()).unwrap() {
        assert!(rendered.values().any(|rendered| *rendered == object), "{object:#} is not in {rendered:#?}");
    }
    let set = &rendered[&["DaemonSet", "tracing", "mesh-tracer"].map(str::to_owned)];
    let args = set["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
    assert!(args.contains("--istio-namespace=mesh") && args.contains("--revisions=default,canary"), "{args}");
}

#[tokio::test]
async fn the_schema_names_an_invalid_value() {
    let server = shared_server().await;
    for (value, error) in [
        ("events=1", "at '/events': got number, want boolean"),
        ("image.tag=5", "at '/image/tag': got number, want string"),
        ("extraArgs=--pods", "at '/extraArgs': got string, want array"),
        ("istio.revisions=canary", "at '/istio/revisions': got string, want array"),
        ("prometheus.operator=yes", "at '/prometheus/operator': got string, want boolean"),
        ("resources=1", "at '/resources': got number, want object"),
        ("namespace=A", "at '/namespace': 'A' does not match"),
        ("event=true", "additional properties 'event' not allowed"),
    ] {
        let message = run(server, &format!("helm template mesh-tracer chart --set {value}")).unwrap_err();
        assert!(message.contains(error), "{value}: {message}");
    }
}

/// The test server has no controllers, so no pod starts. `tests/cluster` installs the chart in a whole cluster.
#[tokio::test]
async fn helm_installs_upgrades_rolls_back_and_uninstalls() {
    let server = start_server(ApiServerOptions::default()).await;
    let run = |script: &str| run(&server, script).unwrap_or_else(|error| panic!("{script}: {error}"));
    // The test server already has the roles of the daemon. Delete them, because the chart must create them.
    run("kubectl delete clusterrole,clusterrolebinding mesh-tracer
         kubectl delete --namespace=istio-system role,rolebinding mesh-tracer
         kubectl delete --namespace=mesh-tracer serviceaccount mesh-tracer");
    let everything = "kubectl get --all-namespaces --output=name clusterroles,clusterrolebindings,roles,rolebindings,\
                      serviceaccounts,daemonsets,networkpolicies,secrets,configmaps,controllerrevisions";
    let before = run(everything);
    let daemon_set = || {
        let set = run("kubectl get --namespace=mesh-tracer daemonset mesh-tracer --output=json");
        serde_json::from_str::<Value>(&set).unwrap()["spec"]["template"]["spec"]["containers"][0].clone()
    };

    // Install the chart with an older version number, and without `--events`.
    let older = server.folder().join("older");
    fs::create_dir_all(&older).unwrap();
    run(&format!("helm package chart --version=0.0.1 --app-version=0.0.1 --destination={}", older.display()));
    run(&format!("helm install mesh-tracer {}/mesh-tracer-0.0.1.tgz --namespace=mesh-tracer", older.display()));
    assert_eq!(daemon_set()["image"], "mesh-tracer:0.0.1");

    run("helm upgrade mesh-tracer chart --namespace=mesh-tracer --set events=true");
    let upgraded = daemon_set();
    assert_eq!(upgraded["image"], json!(concat!("mesh-tracer:", env!("CARGO_PKG_VERSION"))));
    assert!(upgraded["args"].as_array().unwrap().contains(&json!("--events")), "{upgraded}");

    run("helm rollback mesh-tracer 1 --namespace=mesh-tracer");
    let restored = daemon_set();
    assert_eq!(restored["image"], "mesh-tracer:0.0.1");
    assert!(!restored["args"].as_array().unwrap().contains(&json!("--events")), "{restored}");

    run("helm uninstall mesh-tracer --namespace=mesh-tracer");
    assert_eq!(run(everything), before);
}
