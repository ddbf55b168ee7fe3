//! Tests that the table of fields is complete, and that the decoder keeps what the table calls simulated.

use super::super::table::TEXT;
use super::*;
use crate::object::{Object, ObjectKind};
use crate::schema::to_open_api;
use serde_json::json;

/// Words of the rows that no schema has, because only source code defines their fields.
const WITHOUT_SCHEMA: [&str; 12] = [
    "MeshNetworks ",
    "IstiodEnvironment ",
    "ListenerOptions ",
    "ProxyEnvironment ",
    "InjectionTemplate",
    "VisibilityRule ",
    "ProxyMetadata  ",
    "ConfigurationLabels",
    "mesh-tracer/unsimulated",
    "istio.io/connect-strategy",
    "proxy.istio.io/health-checks-enabled",
    "experimental.istio.io/disable-gateway-port-translation",
];

/// Returns each root of the table with the schema that `schema/fields.txt` has for it.
fn schemas() -> Vec<(&'static str, Value)> {
    let is_listed = |kind: &ObjectKind| {
        let group = kind.group();
        matches!(kind, ObjectKind::NetworkPolicy | ObjectKind::Service)
            || group.ends_with("istio.io")
            || group == "gateway.networking.k8s.io"
    };
    let kinds = ObjectKind::ALL.into_iter().filter(is_listed).map(ObjectKind::name);
    let specs = kinds.map(|kind| (kind, to_open_api(kind)["properties"]["spec"].clone()));
    let others = [
        ("MeshConfig", "MeshConfig"),
        ("Injector", "Injector"),
        ("Labels", "IstioLabels"),
        ("Annotations", "IstioAnnotations"),
    ];
    let all: Vec<_> = specs.chain(others.map(|(root, shape)| (root, to_open_api(shape)))).collect();
    assert!(all.iter().all(|(_, schema)| schema["properties"].is_object()));
    all
}

fn find_all_missing(table: &FieldTable, schemas: &[(&str, Value)]) -> Vec<String> {
    schemas.iter().flat_map(|(root, schema)| find_missing(table, root, schema, root)).collect()
}

fn rows() -> impl Iterator<Item = &'static str> {
    TEXT.lines().filter(|line| !line.starts_with('#') && !line.is_empty())
}

#[test]
fn has_a_row_for_every_field_of_the_schemas() {
    assert_eq!(find_all_missing(&TABLE, &schemas()), [""; 0], "add these fields to fields/table");
}

#[test]
fn misses_every_row_that_is_removed() {
    let schemas = schemas();
    let mut unnoticed = Vec::new();
    for row in rows().filter(|row| !WITHOUT_SCHEMA.iter().any(|name| row.contains(name))) {
        let text = rows().filter(|other| *other != row).collect::<Vec<_>>().join("\n");
        if find_all_missing(&FieldTable::parse(text.leak()), &schemas).is_empty() {
            unnoticed.extend(row.split(" -- ").next().unwrap().split_whitespace().nth(2));
        }
    }
    assert_eq!(unnoticed, [""; 0]);
}

#[test]
fn has_only_valid_rows() {
    let mut seen = OTHER_ROOTS
        .map(|(name, _)| name)
        .into_iter()
        .chain(ObjectKind::ALL.map(ObjectKind::name))
        .collect::<HashSet<_>>();
    let fields: Vec<_> = seen.clone().into_iter().flat_map(|root| list_fields(root, "", &mut seen)).collect();
    let written: usize = rows()
        .map(|row| {
            row.split(" -- ").next().unwrap().split_whitespace().skip(2).count()
                * row.split(' ').next().unwrap().split(',').count()
        })
        .sum();
    assert_eq!(fields.len(), written, "a field occurs twice, has an invalid effect, or belongs to an unused type");
    for (path, row) in fields {
        assert_eq!(matches!(row.effect, FieldEffect::NotSimulated(_)), !row.note.is_empty(), "the note of {path}");
        if let FieldContent::Struct(name) | FieldContent::Map(name) = row.content {
            assert!(TABLE.rows(name).is_some(), "the type of {path}");
        }
    }
}

/// Returns a value in which every field is set whose effect, and that of all its parents, is `simulated`.
fn fill(type_name: &str, schema: &Value) -> Value {
    if let Some(item) = schema.get("items") {
        return json!([fill(type_name, item)]);
    }
    let Some(fields) = schema["properties"].as_object() else {
        return match (schema.get("additionalProperties"), schema["type"].as_str()) {
            (Some(_), _) if type_name == "ProxyMetadata" => json!({ "ISTIO_META_DNS_CAPTURE": "true" }),
            (Some(_), _) if type_name == "ListenerOptions" => {
                json!({ "gateway.istio.io/tls-terminate-mode": "MUTUAL" })
            }
            (Some(value), _) => json!({ "1": fill(type_name, value) }),
            (_, Some("number" | "scalar")) => json!(1),
            (_, Some("boolean")) => json!(true),
            (_, Some("any")) if !type_name.is_empty() => Value::Null,
            _ => json!("a"),
        };
    };
    let simulated = fields.iter().filter_map(|(field, schema)| {
        let row = TABLE.row(type_name, field).filter(|row| row.effect == FieldEffect::Simulated)?;
        let (FieldContent::Struct(name) | FieldContent::Map(name)) = row.content else {
            return Some((field.clone(), fill("", schema)));
        };
        Some((field.clone(), fill(name, schema)))
    });
    Value::Object(simulated.collect())
}

/// Returns the paths of the scalars of `written` that `kept` lacks.
fn find_dropped(written: &Value, kept: &Value, path: &str) -> Vec<String> {
    match written {
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, value)| find_dropped(value, &kept[name], &format!("{path}.{name}")))
            .collect(),
        Value::Array(items) => find_dropped(&items[0], &kept[0], path),
        _ if written == kept
            || written.as_f64().is_some_and(|number| Some(number.to_bits()) == kept.as_f64().map(f64::to_bits))
            || written.is_null() =>
        {
            Vec::new()
        }
        _ => vec![path.to_owned()],
    }
}

#[test]
fn the_decoder_keeps_every_simulated_field() {
    let mut dropped = Vec::new();
    for (root, schema) in schemas() {
        let written = fill(root, &schema);
        let kept = if let Some(kind) = ObjectKind::ALL.into_iter().find(|kind| kind.name() == root) {
            let object = kind.decode(json!({ "spec": written })).unwrap();
            assert_eq!(object.metadata().unsimulated, [], "{root}");
            serde_json::to_value(object).unwrap()["spec"].take()
        } else if root == "MeshConfig" {
            let object = ObjectKind::ConfigMap.decode(json!({ "data": { "mesh": written.to_string() } }));
            let Ok(Object::ConfigMap(object)) = object else { panic!("{object:?}") };
            serde_json::to_value(object.data.mesh).unwrap()
        } else if root == "Injector" {
            let data = json!({ "config": written["config"].to_string(), "values": written["values"].to_string() });
            let object =
                ObjectKind::ConfigMap.decode(json!({ "metadata": { "name": "istio-sidecar-injector" }, "data": data }));
            let Ok(Object::ConfigMap(object)) = object else { panic!("{object:?}") };
            serde_json::to_value(object.data.injector).unwrap()
        } else {
            continue;
        };
        dropped.extend(find_dropped(&written, &kept, root));
    }
    assert_eq!(dropped, [""; 0]);
}
