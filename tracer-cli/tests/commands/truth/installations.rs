//! Rewrites the clusters with Istio's decisions as if Istio were installed in another way. The verdicts must stay the
//! same.

use super::{Cluster, check_predictions, cluster_folders, read_cluster};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;

#[test]
fn predicts_the_same_with_the_settings_in_a_shared_config_map() {
    check_installation(&[], |objects| {
        let mut shared = find(objects, "ConfigMap").clone();
        shared["metadata"]["name"] = json!("settings-of-the-user");
        find(objects, "ConfigMap")["data"] = json!({"mesh": "accessLogFile: /dev/stdout"});
        push(&mut istiod(objects)["env"], json!({"name": "SHARED_MESH_CONFIG", "value": "settings-of-the-user"}));
        objects.push(shared);
    });
}

#[test]
fn predicts_the_same_with_another_cluster_domain() {
    check_installation(&[("svc.cluster.local", "svc.corp.example")], |objects| {
        istiod(objects)["args"] = json!(["discovery", "--domain", "corp.example"]);
    });
}

#[test]
fn predicts_the_same_with_a_named_revision_in_another_namespace() {
    // The new namespace keeps its place in the alphabet, which breaks ties between objects.
    check_installation(&[("istio-system", "istio-system-blue")], |objects| {
        let config_map = find(objects, "ConfigMap");
        config_map["metadata"]["name"] = json!("istio-blue");
        let settings = config_map["data"]["mesh"].as_str().unwrap();
        let mut settings = serde_saphyr::from_str::<Value>(settings).unwrap();
        if settings["rootNamespace"].is_null() {
            settings["rootNamespace"] = json!("istio-system-blue");
        }
        config_map["data"]["mesh"] = json!(settings.to_string());
        push(&mut istiod(objects)["env"], json!({"name": "REVISION", "value": "blue"}));
        let deployment = &mut find(objects, "Deployment")["metadata"];
        (deployment["name"], deployment["labels"]) = (json!("control-plane"), json!({"app": "istiod"}));
        for object in objects {
            if let Some(status) = object.pointer_mut("/metadata/annotations/sidecar.istio.io~1status") {
                *status = json!(r#"{"revision": "blue"}"#);
            }
        }
    });
}

/// Replaces texts in all files of each cluster, changes its objects, and checks the predictions.
fn check_installation(replacements: &[(&str, &str)], change: impl Fn(&mut Vec<Value>)) {
    let parents = [("truth", 40), ("truth-next", 24), ("truth-releases", 16)];
    let folders = parents.iter().flat_map(|(name, count)| cluster_folders(&format!("../testing/data/{name}"), *count));
    let clusters: Vec<_> = folders.map(|folder| rewrite_cluster(&folder, replacements, &change)).collect();
    assert_eq!(check_predictions(&clusters, |_| false), 5786);
}

fn rewrite_cluster(folder: &Path, replacements: &[(&str, &str)], change: impl Fn(&mut Vec<Value>)) -> Cluster {
    let copy = tempfile::tempdir().unwrap();
    for file in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let text = fs::read_to_string(file.path()).unwrap();
        let mut text = replacements
            .iter()
            .fold(text, |text, (old, new)| text.replace(old, new).replace(&old.to_uppercase(), &new.to_uppercase()));
        if file.file_name() == "cluster.yaml" {
            let parse = |document: &str| serde_saphyr::from_str::<Value>(document).unwrap();
            let mut objects: Vec<_> = text.split("\n---\n").map(parse).filter(Value::is_object).collect();
            change(&mut objects);
            text = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
        }
        fs::write(copy.path().join(file.file_name()), text).unwrap();
    }
    let cluster = read_cluster(copy.path());
    // A watch can report istiod last, when the index already has all Services and rules.
    let mut index = Index::new();
    cluster.facts.iter().rev().for_each(|delta| index.apply(Ktime(0), delta));
    assert_eq!(index.mesh_config_gaps(), [""; 0], "{}", folder.display());
    Cluster { name: folder.display().to_string(), index, ..cluster }
}

/// Returns the ConfigMap `istio` or the Deployment `istiod`. Adds it if the cluster lacks it.
fn find<'o>(objects: &'o mut Vec<Value>, kind: &str) -> &'o mut Value {
    let is_control_plane = |object: &Value| {
        object["kind"] == kind && object["metadata"]["namespace"].as_str().unwrap().starts_with("istio-system")
    };
    let position = objects.iter().position(is_control_plane).unwrap_or_else(|| {
        let namespace = objects.iter().find(|object| object["kind"] == "ConfigMap").expect("a mesh configuration");
        let metadata = json!({"name": "istiod", "namespace": namespace["metadata"]["namespace"]});
        let spec = json!({"template": {"spec": {"containers": [{"name": "discovery"}]}}});
        objects.push(json!({"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": spec}));
        objects.len() - 1
    });
    &mut objects[position]
}

fn istiod(objects: &mut Vec<Value>) -> &mut Value {
    &mut find(objects, "Deployment")["spec"]["template"]["spec"]["containers"][0]
}

fn push(list: &mut Value, item: Value) {
    *list = list.as_array().into_iter().flatten().cloned().chain([item]).collect();
}
