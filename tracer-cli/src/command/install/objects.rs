//! Makes the objects of an installation from the manifests in `manifests.yaml`.
//!
//! Settings are put into the parsed objects, never into their text. So a value from the cluster always stays one
//! string.

use super::plan::{ISTIO_NAMESPACE, InstallPlan};
use super::platform::Platform;
use super::prometheus::MonitorPlacement;
use super::selector::Labels;
use super::survey::{NAME, items};
use serde_json::{Value, json};
use tracer_kube::watch::Rbac;
use tracer_objects::IstioInstallation;

const MANIFESTS: &str = include_str!("manifests.yaml");

/// Returns the objects in the order in which to create them.
pub(crate) fn make_objects(plan: &InstallPlan) -> Vec<Value> {
    let rbac = |istio_namespace: &str| Rbac {
        namespace: plan.namespace.clone(),
        istio: IstioInstallation { namespace: istio_namespace.to_owned(), revisions: plan.flags.revisions.clone() },
        events: plan.flags.events,
    };
    let mut objects = parse_manifest(&rbac(ISTIO_NAMESPACE).cluster_manifest());
    objects.extend(plan.istio_namespaces.iter().flat_map(|name| parse_manifest(&rbac(name).istio_manifest())));
    objects.extend(parse_manifest(MANIFESTS).into_iter().filter_map(|object| adapt_object(object, plan)));
    // The pods start as soon as the DaemonSet exists, so their roles and their quota come before it.
    objects.sort_by_key(|object| match object["kind"].as_str() {
        Some("Namespace") => 0,
        Some("DaemonSet") => 2,
        Some("PodMonitor" | "PrometheusRule") => 3,
        _ => 1,
    });
    objects
}

pub(super) fn to_yaml(objects: &[Value]) -> String {
    let to_document = |object: &Value| {
        let mut object = object.clone();
        object.sort_all_objects();
        let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
        format!("---\n{}", serde_saphyr::to_string_with_options(&object, options).expect("JSON can be written as YAML"))
    };
    objects.iter().map(to_document).collect()
}

/// Returns the names of the flags and variables that an installed DaemonSet has, and the new one lacks. Their values
/// may be credentials.
pub(super) fn find_dropped_settings<'a>(installed: &'a Value, objects: &'a [Value]) -> Vec<&'a str> {
    let settings_of = |daemon_set: &'a Value| {
        let container = &daemon_set["spec"]["template"]["spec"]["containers"][0];
        let flags = items(&container["args"]).filter_map(Value::as_str).filter(|word| word.starts_with("--"));
        let variables = items(&container["env"]).filter_map(|variable| variable["name"].as_str());
        flags.filter_map(|flag| flag.split('=').next()).chain(variables)
    };
    let kept: Vec<&str> = objects.iter().flat_map(settings_of).collect();
    settings_of(installed).filter(|name| !kept.contains(name)).collect()
}

pub(super) fn default_namespace_labels() -> Labels {
    let namespace = parse_manifest(MANIFESTS).into_iter().find(|object| object["kind"] == "Namespace");
    let labels =
        namespace.and_then(|mut namespace| serde_json::from_value(namespace["metadata"]["labels"].take()).ok());
    labels.expect("the manifests have a Namespace with labels")
}

fn parse_manifest(text: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(text).expect("the program's own manifests are YAML")
}

/// Applies the settings to an object of `MANIFESTS`. Returns `None` if the installation does without the object.
fn adapt_object(mut object: Value, plan: &InstallPlan) -> Option<Value> {
    let is_openshift = plan.platform == Platform::Openshift;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (kind, name) = (text(&object["kind"]), text(&object["metadata"]["name"]));
    if kind == "Namespace" {
        object["metadata"] = json!({ "name": plan.namespace, "labels": plan.namespace_labels });
        if is_openshift {
            object["metadata"]["annotations"] = json!({ "openshift.io/node-selector": "" });
        }
        return plan.owns_namespace.then_some(object);
    }
    object["metadata"]["namespace"] = json!(plan.namespace);
    match &*kind {
        _ if name == "mesh-tracer-scc" && !is_openshift => return None,
        "RoleBinding" => object["subjects"][0]["namespace"] = json!(plan.namespace),
        "ResourceQuota" if !plan.has_quota => return None,
        "ResourceQuota" => {
            object["spec"]["scopeSelector"]["matchExpressions"][0]["values"] = json!([plan.priority_class]);
        }
        "NetworkPolicy" => {
            let labels = &mut object["spec"]["ingress"][0]["from"][0]["namespaceSelector"]["matchLabels"];
            labels["kubernetes.io/metadata.name"] = json!(plan.prometheus_namespace);
        }
        "DaemonSet" => adapt_pod(&mut object["spec"]["template"]["spec"], plan),
        "PodMonitor" => {
            let placement = plan.pod_monitor.as_ref()?;
            place_object(&mut object, placement);
            if placement.namespace.is_some() {
                object["spec"]["namespaceSelector"] = json!({ "matchNames": [plan.namespace] });
            }
        }
        "PrometheusRule" => {
            place_object(&mut object, plan.rules.as_ref()?);
            adapt_why_commands(&mut object, &plan.namespace);
        }
        _ => {}
    }
    Some(object)
}

/// Adds mesh-tracer's namespace to the command of each alert, unless it is the default.
fn adapt_why_commands(object: &mut Value, namespace: &str) {
    const COMMAND: &str = "mesh-tracer why -A";
    if namespace == NAME {
        return;
    }
    for rule in object["spec"]["groups"][0]["rules"].as_array_mut().into_iter().flatten() {
        if let Some(Value::String(why)) = rule.pointer_mut("/annotations/why") {
            *why = why.replace(COMMAND, &format!("{COMMAND} --tracer-namespace={namespace}"));
        }
    }
}

fn place_object(object: &mut Value, MonitorPlacement { namespace, labels }: &MonitorPlacement) {
    if let Some(namespace) = namespace {
        object["metadata"]["namespace"] = json!(namespace);
    }
    if !labels.is_empty() {
        object["metadata"]["labels"] = json!(labels);
    }
}

fn adapt_pod(pod: &mut Value, plan: &InstallPlan) {
    let flags = &plan.flags;
    pod["priorityClassName"] = json!(plan.priority_class);
    if plan.priority_class.is_empty() {
        remove_field(pod, "priorityClassName");
    }
    if !plan.image_pull_secrets.is_empty() {
        pod["imagePullSecrets"] = plan.image_pull_secrets.iter().map(|name| json!({ "name": name })).collect();
    }
    let container = &mut pod["containers"][0];
    container["image"] = json!(plan.image);
    if !plan.selinux_type.is_empty() {
        container["securityContext"]["seLinuxOptions"] = json!({ "type": plan.selinux_type });
    }
    // The daemon gets only the flags that the user gave. Without them, it finds later revisions too.
    let istio_namespace = flags.istio_namespace.as_ref().filter(|name| *name != ISTIO_NAMESPACE);
    let revisions = flags.revisions.join(",");
    let more = [
        flags.events.then(|| "--events".to_owned()),
        istio_namespace.map(|name| format!("--istio-namespace={name}")),
        (!revisions.is_empty()).then(|| format!("--revisions={revisions}")),
    ];
    if let Some(args) = container["args"].as_array_mut() {
        args.extend(more.into_iter().flatten().map(Value::from));
    }
}

pub(crate) fn remove_field(object: &mut Value, key: &str) {
    if let Some(fields) = object.as_object_mut() {
        fields.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_alerts_name_a_namespace_that_is_not_the_default() {
        let mut rules =
            parse_manifest(MANIFESTS).into_iter().find(|object| object["kind"] == "PrometheusRule").unwrap();
        adapt_why_commands(&mut rules, NAME);
        assert!(!rules.to_string().contains("--tracer-namespace"));
        adapt_why_commands(&mut rules, "obs");
        assert!(rules.to_string().contains("mesh-tracer why -A --tracer-namespace=obs"));
    }
}
