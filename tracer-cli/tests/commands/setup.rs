//! Tests the answers for Istio as people install it. The objects are added to a mesh of the lab. The expected values
//! are model-labelled.

mod clusters;
mod control_plane;
mod impact;
mod workloads;

use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

/// What a command printed.
#[derive(Debug)]
struct Printed {
    status: Option<i32>,
    /// The standard output, with single spaces in place of line breaks.
    out: String,
    errors: String,
}

/// Runs the program with the facts of a lab's mesh and `objects`. The files in `files` are in its working directory.
fn run(mesh: &str, objects: &[Value], files: &[(&str, &str)], args: &str) -> Printed {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing");
    let folder = tempfile::tempdir().unwrap();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
    for (name, text) in files.iter().chain(&[("objects.json", &*list)]) {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let tape = root.join(format!("data/tapes/{mesh}/input.jsonl"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.args(args.split(' ').map(|word| if word == "TAPE" { tape.as_os_str() } else { word.as_ref() }));
    command.arg("--facts").arg(root.join(format!("lab/meshes/{mesh}/cluster.yaml"))).args(["--facts", "objects.json"]);
    let output = command.current_dir(folder.path()).env_remove("RUST_LOG").output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).split_whitespace().collect::<Vec<_>>().join(" ");
    Printed { status: output.status.code(), out: text(&output.stdout), errors: text(&output.stderr) }
}

/// Returns the JSON answer of `explain` for a call such as `--from shop/cart-0 --to 10.96.0.70:8080`.
fn explain(mesh: &str, objects: &[Value], call: &str) -> Value {
    let printed = run(mesh, objects, &[], &format!("explain -o json {call}"));
    serde_json::from_str(&printed.out).unwrap_or_else(|_| panic!("{printed:?}"))
}

fn has_caveat(answer: &Value, text: &str) -> bool {
    answer["caveats"].as_array().unwrap().iter().any(|caveat| caveat.as_str().unwrap().contains(text))
}

/// Returns an object with the name `namespace/name`. `rest` is YAML with its other fields.
fn object(api_version: &str, kind: &str, name: &str, rest: &str) -> Value {
    let mut object: Value = serde_saphyr::from_str(&format!("{{{rest}}}")).unwrap();
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    (object["apiVersion"], object["kind"]) = (json!(api_version), json!(kind));
    (object["metadata"]["namespace"], object["metadata"]["name"]) = (json!(namespace), json!(name));
    object
}

fn config_map(name: &str, mesh: &str) -> Value {
    object("v1", "ConfigMap", name, &format!("data: {{mesh: {}}}", json!(mesh)))
}

/// Returns a Deployment of istiod. `container` is YAML with more fields of its container.
fn istiod(name: &str, container: &str) -> Value {
    let container = format!("{{name: discovery, image: 'istio/pilot:1.30.3', {container}}}");
    object("apps/v1", "Deployment", name, &format!("spec: {{template: {{spec: {{containers: [{container}]}}}}}}"))
}

/// Returns a running pod. `metadata` and `spec` are YAML with the fields of these two.
fn pod(name: &str, ip: &str, metadata: &str, spec: &str) -> Value {
    let status = format!("status: {{phase: Running, podIP: {ip}, conditions: [{{type: Ready, status: 'True'}}]}}");
    object(
        "v1",
        "Pod",
        name,
        &format!("metadata: {{uid: '{name}', {metadata}}}, spec: {{nodeName: node-1, {spec}}}, {status}"),
    )
}

/// Returns a pod with a sidecar. `annotations` is YAML with more of them.
fn sidecar_pod(name: &str, ip: &str, revision: &str, annotations: &str) -> Value {
    let metadata =
        format!(r#"annotations: {{sidecar.istio.io/status: '{{"revision": "{revision}"}}', {annotations}}}"#);
    pod(name, ip, &metadata, "containers: [{name: istio-proxy}], initContainers: [{name: istio-init}]")
}

const REGISTRY_ONLY: &str = "outboundTrafficPolicy: {mode: REGISTRY_ONLY}";
const SHARED: &str = "env: [{name: SHARED_MESH_CONFIG, value: shared}]";
