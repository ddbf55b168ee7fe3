//! Finds the mistakes that can keep an object off the path of a call. The simulation reports only the fields of the
//! objects on that path, so these mistakes are gaps of their own.

use super::mistake::HidingScope;
use super::source_object::SourceObject;
use crate::derive;
use serde_json::json;

/// Returns the calls from whose path a mistake in this field can keep the object, or a pod's sidecar.
pub(super) fn find_hiding_scope(object: &SourceObject, field: &str) -> Option<HidingScope> {
    let inside = |namespace: &str| HidingScope::Namespace(tracer_text::object_name(namespace));
    match object.kind() {
        "Namespace" => can_hide_injection(field).then(|| inside(object.name())),
        kind if derive::KINDS.contains(&kind) => can_hide_pod_metadata(kind, field).then(|| inside(object.namespace())),
        _ if !can_hide_rule(object, field) => None,
        _ if field.starts_with("metadata.") || acts_across_namespaces(object) => Some(HidingScope::Anywhere),
        _ => Some(inside(object.namespace())),
    }
}

/// Returns whether a Namespace may have lost a label that enrols its pods.
fn can_hide_injection(field: &str) -> bool {
    match field.strip_prefix("metadata.labels.") {
        Some(label) => label.contains("istio"),
        None => !["spec", "metadata.annotations"].iter().any(|parent| is_within(field, parent)),
    }
}

/// Returns whether a pod may have lost its labels or annotations. The simulation reports the flaws inside them.
fn can_hide_pod_metadata(kind: &str, field: &str) -> bool {
    let in_pod = if kind == "Pod" { Some(field) } else { field.split_once("spec.template.").map(|(_, rest)| rest) };
    let others = ["spec", "metadata.labels", "metadata.annotations"];
    in_pod.is_some_and(|path| !others.iter().any(|parent| is_within(path, parent)))
}

/// Returns whether a route, a policy or an extension may have lost its target or all of its effect.
fn can_hide_rule(object: &SourceObject, field: &str) -> bool {
    let spec = &object.value["spec"];
    let lacks = |name: &str| spec[name].is_null() && !field.contains('[');
    // The decoder skips a list or an item of the wrong type, as when a dash is missing.
    let list = field.strip_prefix("spec.").filter(|rest| !rest.contains('.')).and_then(|rest| rest.split('[').next());
    let skips = |lists: &[&str]| list.is_some_and(|list| lists.contains(&list));
    let loses = |name: &str| lacks(name) || skips(&[name]);
    let lacks_target = match object.kind() {
        _ if !object.group().ends_with("istio.io") && !object.group().ends_with("networking.k8s.io") => return false,
        "DestinationRule" => lacks("host"),
        "EnvoyFilter" => loses("configPatches"),
        "ServiceEntry" => lacks("hosts") || skips(&["addresses", "ports"]),
        // The simulation finds the lost routes of sidecars and waypoints by their host, but not those of gateways.
        "VirtualService" if !spec["gateways"].is_null() => {
            let routes = ["http", "tcp", "tls"];
            lacks("hosts") || routes.into_iter().all(lacks) || skips(&routes) || skips(&["gateways"])
        }
        "VirtualService" => lacks("hosts"),
        "NetworkPolicy" => lacks("policyTypes"),
        // Only an HTTPRoute has a default rule, which keeps it on the path.
        "HTTPRoute" => lacks("parentRefs") || skips(&["hostnames"]),
        kind => kind.ends_with("Route") && (lacks("parentRefs") || skips(&["hostnames"]) || loses("rules")),
    };
    lacks_target
        || field
            .strip_prefix("spec.")
            .is_none_or(|rest| rest.starts_with("parentRefs") || rest.starts_with("targetRef"))
}

/// Returns whether the object can apply to a call between two other namespaces.
fn acts_across_namespaces(object: &SourceObject) -> bool {
    let spec = &object.value["spec"];
    match object.kind() {
        "ServiceEntry" | "VirtualService" => spec["exportTo"] != json!(["."]),
        _ => spec["parentRefs"].as_array().into_iter().flatten().any(|parent| {
            parent["namespace"].as_str().is_some_and(|namespace| namespace != object.namespace())
                && parent["kind"] != "Service"
        }),
    }
}

fn is_within(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}
