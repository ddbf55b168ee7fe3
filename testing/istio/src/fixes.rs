//! Applies the fix that mesh-tracer prints for each failed call, exactly as printed. With the fix applied, the call
//! must succeed. The fix may change only the objects that its commands name. Afterwards, the test reverts the fix.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tracer_harness::processes::pause;
use tracer_harness::shell;

use crate::mesh::IstioMesh;

/// All kinds that a fix may change.
const KINDS: &str = "services,pods,peerauthentications,destinationrules,sidecars,serviceentries,virtualservices";
/// The maximum number of times that a call is tried while istiod updates the proxies. The pause between two tries is
/// half a second.
const MAX_POLLS: u32 = 40;

/// Kind, namespace and name of an object.
type ObjectKey = [String; 3];
type ObjectMap = BTreeMap<ObjectKey, Value>;

/// Checks the fix that mesh-tracer prints for a flow. The inner `Err` describes what is wrong with the fix. Returns
/// `None` if mesh-tracer prints no fix.
///
/// `call_succeeds` repeats the call, and returns whether it succeeded.
pub(crate) fn check_fix(
    mesh: &IstioMesh<'_>,
    flow: &str,
    mut call_succeeds: impl FnMut() -> Result<bool>,
) -> Result<Option<Result<(), String>>> {
    let answer = shell::read_output(mesh.client()?.args(["explain", "--kube", flow, "-o", "json"]))?;
    let answer: Value = serde_json::from_str(&answer).context("the explanation is not JSON")?;
    let commands: Vec<&str> = answer["commands"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if commands.is_empty() {
        return Ok(None);
    }
    let before = read_objects(mesh)?;
    // Each call opens a new connection, so the test keeps the client's pod.
    for command in
        commands.iter().filter(|command| !command.starts_with("sleep ") && !command.starts_with("kubectl rollout "))
    {
        if let Err(error) = mesh.kubectl.paste(command) {
            restore_objects(mesh, &before, &read_objects(mesh)?)?;
            return Ok(Some(Err(format!("the printed fix cannot be applied: {error:#}"))));
        }
    }
    let mut succeeded = false;
    for _ in 0..MAX_POLLS {
        succeeded = call_succeeds()?;
        if succeeded {
            break;
        }
        pause();
    }
    let after = read_objects(mesh)?;
    let damage = find_damage(&before, &after, &commands);
    restore_objects(mesh, &before, &after)?;
    Ok(Some(match damage {
        _ if !succeeded => Err(format!("the call still fails after the printed fix: {}", commands.join("\n"))),
        Some(damage) => Err(damage),
        None => Ok(()),
    }))
}

/// Describes the first object that the fix damaged. An object is damaged if it was deleted, if it lost a field, or if
/// it changed although no command names it.
fn find_damage(before: &ObjectMap, after: &ObjectMap, commands: &[&str]) -> Option<String> {
    for (key, old) in before {
        let [kind, namespace, name] = key;
        let Some(new) = after.get(key) else { return Some(format!("the fix deleted {kind} {namespace}/{name}")) };
        if old == new {
            continue;
        }
        if !commands.iter().any(|command| command.contains(&**name)) {
            return Some(format!("the fix also changed {kind} {namespace}/{name}"));
        }
        if let Some(field) = find_lost_field(old, new, "") {
            return Some(format!("the fix removed {field} of {kind} {namespace}/{name}"));
        }
    }
    None
}

/// Returns the path of the first field of `old` that is missing in `new` or has a different value there. Correct fixes
/// only add to lists and set missing fields.
fn find_lost_field(old: &Value, new: &Value, path: &str) -> Option<String> {
    match (old, new) {
        (Value::Null, _) => None,
        (Value::Object(old), Value::Object(new)) => old.iter().find_map(|(key, old)| {
            let path = format!("{path}.{key}");
            new.get(key).map_or(Some(path.clone()), |new| find_lost_field(old, new, &path))
        }),
        (Value::Array(old), Value::Array(new)) => {
            let is_present = |old: &Value| new.iter().any(|new| find_lost_field(old, new, "").is_none());
            old.iter().any(|old| !is_present(old)).then(|| path.to_owned())
        }
        _ => (old != new).then(|| path.to_owned()),
    }
}

fn read_objects(mesh: &IstioMesh<'_>) -> Result<ObjectMap> {
    let list: Value = serde_json::from_str(&mesh.kubectl.run(&["get", KINDS, "-A", "-o", "json"])?)?;
    let mut objects = ObjectMap::new();
    for object in list["items"].as_array().context("kubectl lists nothing")? {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (kind, metadata) = (&object["kind"], &object["metadata"]);
        let reduced = serde_json::json!({
            "apiVersion": object["apiVersion"], "kind": kind, "spec": object["spec"],
            "metadata": { "name": metadata["name"], "namespace": metadata["namespace"], "labels": metadata["labels"] },
        });
        objects.insert([text(kind), text(&metadata["namespace"]), text(&metadata["name"])], reduced);
    }
    Ok(objects)
}

/// Reverts a fix, so that it does not affect the next call: deletes the new objects and restores the changed ones.
///
/// Pods are an exception: they keep any labels that the fix added. The copies in `before` have no annotations (see
/// `read_objects`), so replacing a pod with its copy would remove the pod's annotations.
fn restore_objects(mesh: &IstioMesh<'_>, before: &ObjectMap, after: &ObjectMap) -> Result<()> {
    for ([kind, namespace, name], new) in after {
        match before.get(&[kind.clone(), namespace.clone(), name.clone()]) {
            None => drop(mesh.kubectl.run(&["delete", kind, name, "-n", namespace])?),
            Some(old) if old != new && kind != "Pod" => {
                let replaced = mesh.kubectl.run_with_input(&["replace", "-f", "-"], &old.to_string());
                replaced.with_context(|| format!("cannot restore {kind} {namespace}/{name}"))?;
            }
            Some(_) => {}
        }
    }
    if let Some([kind, namespace, name]) = before.keys().find(|key| !after.contains_key(*key)) {
        bail!("a printed fix deleted {kind} {namespace}/{name}, and later calls may need it");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_lost_fields_but_not_added_ones() {
        let before = json!({ "spec": { "selector": { "app": "es" }, "ports": [{ "port": 1 }] } });
        let added =
            json!({ "spec": { "selector": { "app": "es" }, "ports": [{ "port": 2 }, { "port": 1, "name": "x" }] } });
        assert_eq!(find_lost_field(&before, &added, ""), None);
        assert_eq!(find_lost_field(&json!({ "labels": null }), &json!({ "labels": { "a": "b" } }), ""), None);
        let without = json!({ "spec": { "ports": [{ "port": 1 }] } });
        assert_eq!(find_lost_field(&before, &without, "").as_deref(), Some(".spec.selector"));
        let replaced = json!({ "spec": { "selector": { "app": "es" }, "ports": [{ "port": 2 }] } });
        assert!(find_lost_field(&before, &replaced, "").is_some());
    }
}
