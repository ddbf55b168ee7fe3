//! Decodes objects in which some values have the wrong type. Only these values are skipped.
//!
//! The API server checks the types of most values, but it does not check the YAML text inside a ConfigMap. Manifests
//! from files may contain anything.

use super::SkippedValue;
use serde_json::{Error, Value};
use serde_path_to_error::{Deserializer, Path, Segment, Track};
use std::collections::HashMap;

/// Controls how much of an invalid object is removed at a time.
///
/// Each failed attempt to decode an object is followed by a repair of the object. In the first 16 attempts, a repair
/// changes only one invalid value. In the next 16, it removes a second-level field, such as `metadata.labels`. After
/// that, it removes a top-level field, such as `spec`. If every repair handled only one value, a hostile object with
/// thousands of invalid values would be decoded thousands of times.
const ATTEMPTS: usize = 16;

/// One step of a path to a value.
enum PathKey<'p> {
    Field(&'p str),
    Item(usize),
}

/// Calls `decode` until it succeeds. After each failure, repairs the value that caused the failure. If this value is a
/// number or a boolean, it becomes a string. Otherwise it is removed.
///
/// Returns the result and the values that were removed. Fails if `value` as a whole has the wrong type, for example if
/// it is a string instead of an object.
pub(super) fn decode_valid_values<T>(
    mut value: Value,
    decode: impl Fn(Deserializer<'_, '_, &Value>) -> Result<T, Error>,
) -> Result<(T, Vec<SkippedValue>), Error> {
    let mut skipped = Vec::new();
    // The number of items that were removed from each list, by the path of the list. Each removal lowers the indexes of
    // the later items by one. `format_path` adds the number back to get an item's index in the original object.
    let mut removed_items: HashMap<String, usize> = HashMap::new();
    let mut attempts = 0;
    loop {
        let mut track = Track::new();
        let error = match decode(Deserializer::new(&value, &mut track)) {
            Ok(decoded) => return Ok((decoded, skipped)),
            Err(error) => error,
        };
        let path = track.path();
        let mut keys = path_keys(&path);
        match attempts / ATTEMPTS {
            0 => {}
            1 => keys.truncate(2),
            _ => keys.truncate(1),
        }
        attempts += 1;
        let Some((last, parents)) = keys.split_last() else { return Err(error) };
        if let Some(scalar @ (Value::Number(_) | Value::Bool(_))) = find(&mut value, &keys) {
            // Where a string is expected, `8080` means `"8080"`.
            *scalar = Value::String(scalar.to_string());
            continue;
        }
        let field = format_path(&keys, &removed_items);
        let is_removed = match (find(&mut value, parents), last) {
            (Some(Value::Object(fields)), PathKey::Field(name)) => fields.remove(*name).is_some(),
            (Some(Value::Array(items)), PathKey::Item(index)) if *index < items.len() => {
                *removed_items.entry(format_path(parents, &removed_items)).or_default() += 1;
                items.remove(*index);
                true
            }
            _ => false,
        };
        if !is_removed {
            return Err(error);
        }
        skipped.push(SkippedValue { field, why: describe_wrong_type(&error) });
    }
}

fn path_keys(path: &Path) -> Vec<PathKey<'_>> {
    let key = |segment| match segment {
        &Segment::Seq { index } => Some(PathKey::Item(index)),
        Segment::Map { key } => Some(PathKey::Field(key)),
        Segment::Enum { .. } | Segment::Unknown => None,
    };
    path.iter().map_while(key).collect()
}

fn find<'v>(value: &'v mut Value, keys: &[PathKey<'_>]) -> Option<&'v mut Value> {
    keys.iter().try_fold(value, |parent, key| match key {
        PathKey::Field(name) => parent.get_mut(*name),
        PathKey::Item(index) => parent.get_mut(*index),
    })
}

/// Formats a path as `spec.ports[1].port`, with the indexes of the original object.
fn format_path(keys: &[PathKey<'_>], removed_items: &HashMap<String, usize>) -> String {
    let mut path = String::new();
    for key in keys {
        match key {
            PathKey::Field(name) => {
                let dot = if path.is_empty() { "" } else { "." };
                path = format!("{path}{dot}{name}");
            }
            PathKey::Item(index) => {
                let removed = removed_items.get(&path).copied().unwrap_or_default();
                path = format!("{path}[{}]", index + removed);
            }
        }
    }
    path
}

/// Turns `invalid type: string "x", expected i64` into `has the wrong type; expected a number`.
fn describe_wrong_type(error: &Error) -> String {
    let text = error.to_string();
    let expected = text.rsplit_once(", expected ").map(|(_, expected)| expected).or(text.strip_prefix("expected "));
    let expected = expected.map_or("another type", |expected| match expected {
        "a sequence" => "a list",
        "i64" | "u64" => "a number",
        "a map" => "an object",
        other if other.starts_with("struct ") => "an object",
        other => other,
    });
    format!("has the wrong type; expected {expected}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Service;
    use serde::Deserialize;
    use serde_json::json;

    fn decode_service(value: Value) -> (Service, Vec<String>) {
        let (service, skipped) = decode_valid_values(value, |from| Service::deserialize(from)).expect("an object");
        (service, skipped.into_iter().map(|SkippedValue { field, why }| format!("{field} {why}")).collect())
    }

    #[test]
    fn skips_only_the_invalid_values() {
        let (service, skipped) = decode_service(json!({
            "metadata": { "name": "web", "labels": ["a"], "unheard": { "of": 1 } },
            "spec": {
                "clusterIP": { "a": 1 },
                "externalName": 7,
                "ports": [{ "port": 80 }, "http", { "port": "no" }, 5, { "port": 81, "name": ["x"] }],
            },
        }));
        assert_eq!((&*service.metadata.name, &*service.spec.external_name), ("web", "7"));
        assert_eq!(service.spec.ports.iter().map(|port| port.port).collect::<Vec<_>>(), [80, 0, 81]);
        assert_eq!(
            skipped,
            [
                "metadata.labels has the wrong type; expected an object",
                "spec.clusterIP has the wrong type; expected a string",
                "spec.ports[1] has the wrong type; expected an object",
                "spec.ports[2].port has the wrong type; expected a number",
                "spec.ports[3] has the wrong type; expected an object",
                "spec.ports[4].name has the wrong type; expected a string",
            ]
        );
    }

    #[test]
    fn limits_the_attempts_for_an_object_with_a_thousand_invalid_values() {
        let ports: Vec<_> = (0..1000).map(|_| json!({ "port": "no" })).collect();
        let (service, skipped) = decode_service(
            json!({ "metadata": { "name": "web" }, "spec": { "ports": ports, "clusterIP": "10.96.0.1" } }),
        );
        assert_eq!((&*service.metadata.name, &*service.spec.cluster_ip), ("web", "10.96.0.1"));
        assert_eq!((service.spec.ports.len(), skipped.len()), (0, ATTEMPTS + 1));
    }

    #[test]
    fn rejects_a_value_that_is_not_an_object() {
        for value in [json!(true), json!("text"), json!(1)] {
            assert!(decode_valid_values(value, |from| Service::deserialize(from)).is_err());
        }
    }
}
