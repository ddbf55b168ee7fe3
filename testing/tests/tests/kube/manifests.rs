//! The files in `manifests/`: the API server accepts them, and the daemon accepts the arguments in the DaemonSet.

use crate::{NAMESPACE, namespace, start_server};
use clap::Parser;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use tracer_cli::cli::{self, Cli};
use tracer_lab::kubernetes::{ApiServerOptions, parse_objects};

fn base() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../manifests/base")
}

fn read(file: &str) -> Vec<Value> {
    parse_objects(&fs::read_to_string(base().join(file)).unwrap()).unwrap()
}

fn daemon_set() -> Value {
    read("daemonset.yaml").remove(0)
}

/// Returns the daemon's container.
fn container() -> Value {
    daemon_set()["spec"]["template"]["spec"]["containers"][0].clone()
}

fn words(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect()
}

#[tokio::test]
async fn the_api_server_accepts_every_manifest() {
    let server = start_server(ApiServerOptions::default()).await;
    let kustomization = read("kustomization.yaml").remove(0);
    let mut kinds = Vec::new();
    for file in words(&kustomization["resources"]) {
        for object in read(file) {
            // With server-side apply, an unknown field is an error.
            server.admin().apply(&object).await.unwrap_or_else(|error| panic!("{file}: {error:#}"));
            kinds.push(object["kind"].as_str().unwrap().to_owned());
        }
    }
    for kind in ["Namespace", "ServiceAccount", "ClusterRole", "Role", "DaemonSet", "NetworkPolicy"] {
        assert!(kinds.iter().any(|known| known == kind), "no {kind} in {kinds:?}");
    }

    // The API server admits the DaemonSet's pod in the namespace `mesh-tracer`, and refuses it in a namespace with a
    // stricter Pod Security policy.
    let mut template = daemon_set()["spec"]["template"].clone();
    let pod = |namespace: &str, template: &mut Value| {
        template["metadata"]["name"] = json!("mesh-tracer-0");
        template["metadata"]["namespace"] = json!(namespace);
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"], "spec": template["spec"] })
    };
    let admitted = server.admin().apply(&pod(NAMESPACE, &mut template)).await;
    assert!(admitted.is_ok(), "{admitted:?}");
    let mut strict = namespace("strict");
    strict["metadata"]["labels"] = json!({ "pod-security.kubernetes.io/enforce": "baseline" });
    server.admin().apply(&strict).await.unwrap();
    let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": { "name": "mesh-tracer", "namespace": "strict" } });
    server.admin().apply(&account).await.unwrap();
    let refused = server.admin().apply(&pod("strict", &mut template)).await.unwrap_err().to_string();
    assert!(refused.contains("PodSecurity") && refused.contains("hostPath"), "{refused}");
}

/// A Kustomize component must keep the settings of the other components, whether it is applied before or after them.
#[tokio::test]
async fn components_combine() {
    let server = start_server(ApiServerOptions::default()).await;
    let manifests = base().join("..").canonicalize().unwrap();
    // Kustomize accepts only relative paths, so each absolute path gets the prefix `up`. This prefix has enough `../`
    // to lead from a temporary folder to the root directory.
    let up = "../".repeat(manifests.components().count() + 8);
    let render = |components: &[&str]| {
        let folder = tempfile::tempdir().unwrap();
        let path = |of: &str| format!("{up}{}/{of}", manifests.display().to_string().trim_start_matches('/'));
        let components: Vec<_> = components.iter().map(|name| path(&format!("components/{name}"))).collect();
        let text = json!({ "apiVersion": "kustomize.config.k8s.io/v1beta1", "kind": "Kustomization",
            "resources": [path("base")], "components": components });
        fs::write(folder.path().join("kustomization.yaml"), text.to_string()).unwrap();
        let script = format!("kubectl kustomize {}", folder.path().display());
        let output = server.shell(&script).unwrap().output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let all = ["local", "events", "ambient", "prometheus-operator", "gke", "openshift", "aks", "istio-system"];
    let mut reversed = all;
    reversed.reverse();
    for components in [all, reversed] {
        let rendered = render(&components);
        for set in [
            "image: localhost/mesh-tracer:",
            "- --events",
            "dataplane-mode: none",
            "kind: PodMonitor",
            "kind: ResourceQuota",
            "type: spc_t",
            "namespace: aks-istio-system",
            "namespace: istio-system",
        ] {
            assert!(rendered.contains(set), "{components:?} lack {set}");
        }
    }
}

#[test]
fn the_daemon_accepts_the_arguments_of_the_manifest() {
    let container = container();
    let parse = |address: &str| {
        let arguments = words(&container["args"]).into_iter().map(|argument| argument.replace("$(POD_IP)", address));
        let parsed = Cli::try_parse_from(["mesh-tracer".to_owned()].into_iter().chain(arguments));
        let cli::Command::Run(run) = parsed.unwrap().command else { panic!("not run") };
        run
    };
    for address in ["10.244.0.9", "fd00::5", "fd00:1::", "2600:1f14:aa:bb:cc:dd:ee:ff"] {
        assert_eq!(parse(address).listen, SocketAddr::new(address.parse().unwrap(), 9464));
    }
    let run = parse("10.244.0.9");
    let mounted = |path: &Path| {
        let mounts = container["volumeMounts"].as_array().unwrap();
        mounts.iter().any(|mount| path.starts_with(mount["mountPath"].as_str().unwrap()))
    };
    assert!(mounted(&run.socket) && mounted(&run.journal.unwrap()) && mounted(&run.cgroup.unwrap()));
    let port = container["ports"][0]["containerPort"].as_u64().unwrap();
    assert_eq!(u64::from(run.listen.port()), port);
}

#[test]
fn every_hook_attaches_with_the_capabilities_of_the_manifest() {
    let container = container();
    let context = &container["securityContext"];
    assert_eq!(words(&context["capabilities"]["drop"]), ["ALL"]);
    let added = words(&context["capabilities"]["add"]);
    assert_eq!(added, ["BPF", "PERFMON", "NET_ADMIN"]);
    let bounding = added.iter().fold("-all".to_owned(), |set, name| format!("{set},+{}", name.to_lowercase()));
    let output = Command::new("setpriv")
        .arg(format!("--bounding-set={bounding}"))
        .args(["--inh-caps=-all", "--ambient-caps=-all", "--no-new-privs", "--"])
        .args([tracer_tests::mesh_tracer().to_str().unwrap(), "check"])
        .output()
        .unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(0), "{report}");
    let hooks = report.lines().filter(|line| line.contains(" hook "));
    assert!(hooks.clone().count() >= 8 && hooks.clone().all(|line| line.starts_with("OK")), "{report}");
}
