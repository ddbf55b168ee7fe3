//! Finds the mistakes that can keep an object off the path of a call. The simulation reports only the fields of the
//! objects on that path, so these mistakes are gaps of their own.

use super::mistake::HidingScope;
use super::source_object::SourceObject;
use crate::derive;
use crate::schema::is_similar;
use serde_json::Value;

/// Returns the calls from whose path a mistake in this field can keep the object, or a pod's sidecar.
pub(super) fn find_hiding_scope(object: &SourceObject, field: &str) -> Option<HidingScope> {
    let inside = |namespace: &str| HidingScope::Namespace(tracer_text::object_name(namespace));
    match object.kind() {
        "Namespace" => can_hide_enrolment(field).then(|| inside(object.name())),
        kind if is_endpoint_source(kind) && lacks_namespace(object, field) => Some(HidingScope::Anywhere),
        kind if derive::KINDS.contains(&kind) => can_hide_pod_metadata(kind, field).then(|| inside(object.namespace())),
        _ if !object.group().ends_with("istio.io") && !object.group().ends_with("networking.k8s.io") => None,
        // The object may be meant for another namespace.
        _ if is_in_bare_metadata(field) || is_similar(field.trim_start_matches("spec."), "namespace") => {
            Some(HidingScope::Anywhere)
        }
        _ if field.starts_with("spec.parentRefs") && ends_like(field, &["namespace"]) => Some(HidingScope::Anywhere),
        _ if field.starts_with("spec.") && !lacks_target(object, field) => None,
        _ if is_remark(field) && !has_key_of_istio(object, field) && !lacks_target(object, field) => {
            Some(inside(object.namespace()))
        }
        _ if is_exported(object, field) => Some(HidingScope::Anywhere),
        _ => Some(inside(object.namespace())),
    }
}

/// Returns whether objects of this kind give a call its pods or its Service.
fn is_endpoint_source(kind: &str) -> bool {
    derive::KINDS.contains(&kind) || ["Service", "Endpoints", "EndpointSlice"].contains(&kind)
}

/// Returns whether the object is in the default namespace only because its own is misspelt or misindented.
fn lacks_namespace(object: &SourceObject, field: &str) -> bool {
    let key = field.strip_prefix("metadata.").or_else(|| field.strip_prefix("spec.")).unwrap_or(field);
    is_similar(key, "namespace") && !object.states_namespace()
}

/// Returns whether the field is a map with a label or an annotation of Istio.
fn has_key_of_istio(object: &SourceObject, field: &str) -> bool {
    let map = field.split('.').fold(&object.value, |value, key| &value[key]).as_object();
    map.is_some_and(|map| map.keys().any(|key| key.contains("istio")))
}

/// Returns whether the field is among the labels or annotations, in their place or not, and is none of Istio's.
fn is_remark(field: &str) -> bool {
    let first = field.strip_prefix("metadata.").unwrap_or(field).split('.').next();
    !field.contains("istio") && first.is_some_and(|key| ends_like(key, &["annotations", "labels"]))
}

/// Returns whether the field is in `metadata` and no remark: a name, a namespace, or a label without its indentation.
fn is_in_bare_metadata(field: &str) -> bool {
    field.starts_with("metadata.") && !is_remark(field)
}

/// Returns whether a Namespace may have lost a label that enrols its pods, or by which a selector finds it.
fn can_hide_enrolment(field: &str) -> bool {
    field.contains("istio") || ends_like(field, &["labels", "metadata"]) || is_in_bare_metadata(field)
}

/// Returns whether a pod may have lost its labels or annotations.
fn can_hide_pod_metadata(kind: &str, field: &str) -> bool {
    let in_pod = if kind == "Pod" { Some(field) } else { field.split_once("spec.template.").map(|(_, rest)| rest) };
    in_pod.is_some_and(|path| match path {
        // The simulation reports the flaws of what is in its place.
        "metadata.labels" | "metadata.annotations" => false,
        _ if ends_like(path, &["annotations", "labels", "metadata"]) => true,
        _ if path.starts_with("metadata.labels.") || path.starts_with("metadata.annotations.") => false,
        _ => path.contains("istio") || is_in_bare_metadata(path),
    })
}

/// Returns whether a route, a policy or an extension may have lost its target or all of its effect.
fn lacks_target(object: &SourceObject, field: &str) -> bool {
    let spec = &object.value["spec"];
    let lacks = |name: &str| spec[name].is_null() && !field.contains('[');
    // The decoder skips a list or an item of the wrong type, as when a dash is missing.
    let list = field.strip_prefix("spec.").filter(|rest| !rest.contains('.')).and_then(|rest| rest.split('[').next());
    let skips = |lists: &[&str]| list.is_some_and(|list| lists.contains(&list));
    let loses = |name: &str| lacks(name) || skips(&[name]);
    let loses_port = || field.starts_with("spec.ports[") && items(&spec["ports"]).any(|port| !port["number"].is_u64());
    match object.kind() {
        _ if field.starts_with("spec.parentRefs") || field.starts_with("spec.targetRef") => true,
        "DestinationRule" => lacks("host"),
        "EnvoyFilter" => loses("configPatches"),
        "ServiceEntry" => lacks("hosts") || loses("ports") || loses_port() || skips(&["addresses"]),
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
    }
}

/// Returns whether the object may be meant for a call between two other namespaces.
fn is_exported(object: &SourceObject, field: &str) -> bool {
    let spec = &object.value["spec"];
    let is_other = |namespace: &Value| namespace.as_str().is_some_and(|name| name != "." && name != object.namespace());
    let may_be_hosts =
        ends_like(field, &["hosts"]) || field.rsplit('.').next().is_some_and(|key| key.starts_with("host"));
    let is_delegate = spec.is_object() && spec["hosts"].is_null() && spec["gateways"].is_null() && !may_be_hosts;
    let is_short = |host: &Value| host.as_str().is_some_and(|host| !host.contains(['.', '*']));
    let is_local = spec["hosts"].as_array().is_some_and(|hosts| hosts.iter().all(is_short))
        && spec["gateways"].is_null()
        && !may_be_hosts
        && !ends_like(field, &["gateways"]);
    match object.kind() {
        "VirtualService" if is_delegate || is_local => false,
        kind if kind.ends_with("Route") && !spec["parentRefs"].is_array() => true,
        "ServiceEntry" | "VirtualService" => spec["exportTo"][0].is_null() || items(&spec["exportTo"]).any(is_other),
        _ => items(&spec["parentRefs"]).any(|parent| is_other(&parent["namespace"]) && parent["kind"] != "Service"),
    }
}

/// Returns whether the last key of a path is one of these names, or a misspelling of one.
fn ends_like(path: &str, names: &[&str]) -> bool {
    path.rsplit('.').next().is_some_and(|key| names.iter().any(|name| is_similar(key, name)))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
