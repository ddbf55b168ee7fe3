//! Holds the table of fields against the schemas of the real APIs, and lists what is not simulated.

use super::table::{FieldContent, FieldEffect, FieldRow, FieldTable, TABLE};
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};
use tracer_istio::mesh::facts::FieldScope;

/// The types of the table that are not the `spec` of a kind, each with its name in the docs.
const OTHER_ROOTS: [(&str, &str); 9] = [
    ("DefaultConfig", "`defaultConfig` and `proxy.istio.io/config`"),
    ("MeshConfig", "MeshConfig"),
    ("MeshNetworks", "`meshNetworks`"),
    ("IstiodEnvironment", "the variables of istiod"),
    ("Injector", "the injector's ConfigMap"),
    ("InjectionTemplate", "a template of the injector"),
    ("Labels", "labels"),
    ("ConfigurationLabels", "labels of Istio's kinds and of routes"),
    ("Annotations", "annotations"),
];

/// Fields that are not simulated, with the same owner and the same note.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnsimulatedRow {
    /// A kind, or what else contains the fields.
    pub owner: &'static str,
    /// For each field, the shortest path that leads to it. A field of a shared type has other paths too.
    pub paths: Vec<String>,
    pub note: &'static str,
    /// Whether a set field is itself a gap. If not, a gap of another kind covers it.
    pub is_marked: bool,
}

/// Returns the paths of the fields of an OpenAPI schema that the table lacks. `type_name` is the kind if `schema`
/// describes its `spec`.
pub fn find_missing_rows(type_name: &str, schema: &Value) -> Vec<String> {
    find_missing(&TABLE, type_name, schema, type_name)
}

fn find_missing(table: &FieldTable, type_name: &str, schema: &Value, path: &str) -> Vec<String> {
    let mut missing = Vec::new();
    for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{field}");
        let item = schema.get("items").unwrap_or(schema);
        let value = item.get("additionalProperties").filter(|value| value.is_object());
        let has_fields = value.unwrap_or(item)["properties"].is_object();
        match (table.row(type_name, field).map(|row| (row.effect, row.content)), value) {
            (Some((FieldEffect::NotSimulated(_), _) | (_, FieldContent::Opaque)), _) => {}
            // The rows of a map of scalars, such as `proxyMetadata`, can name its keys.
            (Some((_, FieldContent::Plain)), _) | (Some((_, FieldContent::Struct(_))), Some(_)) if !has_fields => {}
            (Some((_, FieldContent::Struct(name))), None) => missing.extend(find_missing(table, name, item, &path)),
            (Some((_, FieldContent::Map(name))), Some(value)) => {
                missing.extend(find_missing(table, name, value, &path));
            }
            _ => missing.push(path),
        }
    }
    missing
}

/// Returns the fields that are not simulated, in the order of their owners.
pub fn list_unsimulated_rows(kinds: &[&'static str]) -> Vec<UnsimulatedRow> {
    let kinds: Vec<_> = kinds.iter().map(|kind| (*kind, *kind, "spec.")).collect();
    let (mut rows, mut seen) = (Vec::<UnsimulatedRow>::new(), HashSet::new());
    let others = OTHER_ROOTS.map(|(name, owner)| (name, owner, ""));
    seen.extend(kinds.iter().chain(&others).map(|(name, ..)| *name));
    for (root, owner, prefix) in kinds.into_iter().chain(others) {
        for (path, FieldRow { effect, note, .. }) in list_fields(root, prefix, &mut seen) {
            let FieldEffect::NotSimulated(scope) = *effect else { continue };
            match rows.iter_mut().find(|row| (row.owner, row.note) == (owner, note)) {
                Some(row) => row.paths.push(path),
                None => rows.push(UnsimulatedRow {
                    owner,
                    paths: vec![path],
                    note,
                    is_marked: scope.is_some_and(|own| own != FieldScope::Border),
                }),
            }
        }
    }
    rows
}

/// Returns the fields in and below a type, breadth first. Skips the types in `seen`, and adds the others.
fn list_fields(root: &'static str, prefix: &str, seen: &mut HashSet<&'static str>) -> Vec<(String, &'static FieldRow)> {
    let (mut types, mut fields) = (std::collections::VecDeque::from([(root, prefix.to_owned())]), Vec::new());
    while let Some((name, prefix)) = types.pop_front() {
        let Some(rows) = TABLE.rows(name) else { continue };
        for field in rows.keys().collect::<BTreeSet<_>>() {
            let row = &rows[field];
            if let FieldContent::Struct(name) | FieldContent::Map(name) = row.content
                && seen.insert(name)
            {
                types.push_back((name, format!("{prefix}{field}.")));
            }
            fields.push((format!("{prefix}{field}"), row));
        }
    }
    fields
}

#[cfg(test)]
mod tests;
