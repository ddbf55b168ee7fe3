//! `mesh-tracer install` and `check --kube`, on API servers that imitate the platforms. No pod runs here:
//! `tests/cluster` starts the same manifests on real kubelets.

mod check;
mod platforms;
mod roles;

use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, parse_objects};
use tracer_system::clock;

/// The result of a script.
#[derive(Debug)]
pub(crate) struct ScriptOutput {
    pub(crate) status: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs a script in the root of the repository, as the administrator and with `mesh-tracer` on the PATH.
pub(crate) fn run_script(server: &ApiServer, script: &str) -> ScriptOutput {
    let folder = tracer_tests::mesh_tracer().parent().unwrap();
    let mut shell = server.shell(&format!("PATH=\"$PROGRAMS:$PATH\"\n{script}")).unwrap();
    let output = shell.env("PROGRAMS", folder).env_remove("RUST_LOG").current_dir(checkout()).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    ScriptOutput { status: output.status.code().unwrap(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// An API server without Istio, and without the namespace of mesh-tracer.
struct EmptyCluster(ApiServer);

impl EmptyCluster {
    async fn start(flags: &[&str]) -> Self {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let cluster = Self(ApiServer::start(ApiServerOptions { flags }).await.unwrap());
        // The API server creates these objects shortly after it is ready.
        cluster.wait_for("kubectl get namespace/default namespace/kube-system service/kubernetes", 0, &[]);
        cluster
    }

    /// Runs a script that must succeed.
    #[track_caller]
    fn run(&self, script: &str) -> ScriptOutput {
        let output = run_script(&self.0, script);
        assert_eq!(output.status, 0, "{script}:\n{}{}", output.stdout, output.stderr);
        output
    }

    /// Repeats a script until it ends with this status and prints all these texts, because the API server's caches
    /// follow a change with a delay. Runs of spaces count as one.
    #[track_caller]
    fn wait_for(&self, script: &str, status: i32, texts: &[&str]) -> String {
        let mut last = (0, String::new());
        let start = clock::ktime();
        while clock::ktime().since(start) < crate::TIMEOUT {
            let ScriptOutput { status: actual, stdout, stderr } = run_script(&self.0, script);
            let text = (stdout + &stderr).split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
            if actual == status && texts.iter().all(|wanted| text.contains(wanted)) {
                return text;
            }
            last = (actual, text);
        }
        panic!("{script}: expected status {status} and {texts:#?}, but got {}:\n{}", last.0, last.1)
    }

    /// Applies YAML or JSON with kubectl.
    #[track_caller]
    fn apply(&self, text: &str) {
        let file = self.0.folder().join("objects.yaml");
        fs::write(&file, text).unwrap();
        self.run(&format!("kubectl apply -f {}", file.display()));
    }

    /// Applies the output of `install`. Returns its objects and its notes.
    #[track_caller]
    fn install(&self, flags: &str) -> (Vec<Value>, String) {
        let ScriptOutput { stdout, stderr, .. } = self.run(&format!("mesh-tracer install {flags}"));
        self.apply(&stdout);
        (parse_objects(&stdout).unwrap(), stderr)
    }

    /// Returns a script that creates a pod of the installed DaemonSet in a dry run, as its controller would.
    async fn create_pod_script(&self) -> String {
        let set = self.0.admin().get("/apis/apps/v1/namespaces/mesh-tracer/daemonsets/mesh-tracer").await.unwrap();
        let mut pod = set.object().unwrap()["spec"]["template"].take();
        (pod["apiVersion"], pod["kind"], pod["metadata"]["name"]) = (json!("v1"), json!("Pod"), json!("mesh-tracer-0"));
        let file = self.0.folder().join("pod.json");
        fs::write(&file, pod.to_string()).unwrap();
        format!("kubectl create --namespace=mesh-tracer --dry-run=server -f {}", file.display())
    }

    /// Creates a node without addresses, so the API server never connects to a kubelet.
    async fn add_node(&self, name: &str, mut labels: Value, spec: Value, system: Value) {
        if labels["kubernetes.io/os"].is_null() {
            labels["kubernetes.io/os"] = json!("linux");
        }
        let node =
            json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": labels }, "spec": spec });
        self.0.admin().apply(&node).await.unwrap();
        for system in [json!({ "kernelVersion": "6.12.40", "architecture": "amd64" }), system] {
            self.0.admin().patch(&node, "/status", &json!({ "status": { "nodeInfo": system } })).await.unwrap();
        }
    }

    /// Creates a namespace with the Deployment of an istiod.
    fn add_istiod(&self, namespace: &str, revision: &str) {
        let name = if revision == "default" { "istiod".to_owned() } else { format!("istiod-{revision}") };
        let labels = json!({ "app": "istiod", "istio.io/rev": revision });
        let container = json!({ "name": "discovery", "image": "istio/pilot:1.30.3", "env": [{ "name": "REVISION", "value": revision }] });
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name, "namespace": namespace, "labels": labels },
            "spec": {
                "selector": { "matchLabels": labels },
                "template": { "metadata": { "labels": labels }, "spec": { "containers": [container] } },
            },
        });
        self.apply(&format!("{}\n{deployment}", crate::namespace(namespace)));
    }

    /// Returns the prefix of a script that runs as a new ServiceAccount of the namespace `default`.
    fn log_in(&self, account: &str) -> String {
        let file = self.0.folder().join(format!("{account}.conf")).display().to_string();
        self.run(&format!(
            "kubectl create serviceaccount {account}
             cp $KUBECONFIG {file}
             kubectl config --kubeconfig={file} set-credentials test --token=$(kubectl create token {account})"
        ));
        format!("export KUBECONFIG={file};")
    }
}

/// Returns each object as `Kind namespace/name`.
fn list_names(objects: &[Value]) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let describe = |object: &Value| {
        format!(
            "{} {}/{}",
            text(&object["kind"]),
            text(&object["metadata"]["namespace"]),
            text(&object["metadata"]["name"])
        )
    };
    objects.iter().map(describe).collect()
}

fn find_kind<'o>(objects: &'o [Value], kind: &str) -> &'o Value {
    objects
        .iter()
        .find(|object| object["kind"] == kind)
        .unwrap_or_else(|| panic!("no {kind}: {:?}", list_names(objects)))
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "expected {parts:#?} in:\n{text}");
}
