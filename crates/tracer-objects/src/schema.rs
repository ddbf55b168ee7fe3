//! The fields that Kubernetes and Istio define, including those that no fact needs.
//!
//! `examples/schema.rs` generates `schema/fields.txt`. Its lines are `kind GROUP KIND VERSIONS SHAPE` and
//! `struct NAME FIELD:SHAPE...`. A shape is a scalar type, `any`, the name of a struct, `[SHAPE]` or `{SHAPE}`.

mod check;
mod near_kind;

pub(crate) use check::{Finding, check_object, is_similar};
pub(crate) use near_kind::is_misspelt_kind;

use crate::yaml::{self, Content, Node};
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::parse(include_str!("schema/fields.txt")));

struct Schema {
    kinds: Vec<ApiKind>,
    structs: HashMap<&'static str, Fields>,
}

struct ApiKind {
    group: &'static str,
    name: &'static str,
    /// The versions, separated by commas. The first one is the best.
    versions: &'static str,
    shape: Shape,
}

type Fields = BTreeMap<&'static str, Shape>;

/// The type of a value, in the notation of `fields.txt`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Shape(&'static str);

/// How the names of fields are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Naming {
    /// As in the API server: only `trafficPolicy`.
    Exact,
    /// As in istiod's own settings: also `traffic_policy`.
    Protobuf,
}

impl Schema {
    fn parse(text: &'static str) -> Self {
        let mut schema = Self { kinds: Vec::new(), structs: HashMap::new() };
        for line in text.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["kind", group, name, versions, shape] => {
                    schema.kinds.push(ApiKind { group: group.trim_matches('-'), name, versions, shape: Shape(shape) });
                }
                ["struct", name, ref fields @ ..] => {
                    let fields = fields.iter().filter_map(|field| field.split_once(':'));
                    schema.structs.insert(name, fields.map(|(name, shape)| (name, Shape(shape))).collect());
                }
                _ => {}
            }
        }
        schema
    }

    fn find_kind(&self, group: &str, kind: &str) -> Option<&ApiKind> {
        self.kinds.iter().find(|known| known.name == kind && known.group == group)
    }
}

/// Returns the API group of an `apiVersion`. It is empty for the core kinds.
pub(crate) fn group_of(api_version: &str) -> &str {
    api_version.rsplit_once('/').map_or("", |(group, _)| group)
}

/// Converts an object to JSON. A scalar gets the type of its field, so the label `version: 1.10` stays `"1.10"`.
pub(crate) fn convert_object(object: &Node) -> Value {
    let known = SCHEMA.find_kind(group_of(object.text_of("apiVersion")), object.text_of("kind"));
    known
        .map(|kind| kind.shape)
        .filter(|shape| *shape != Shape::ANY)
        .unwrap_or(Shape::OTHER)
        .convert(object, Naming::Exact)
}

/// Returns the OpenAPI schema of a struct.
#[cfg(test)]
pub(crate) fn to_open_api(name: &'static str) -> Value {
    let shape = Shape(name);
    match (shape.item(), shape.map_value(), shape.fields()) {
        (Some(item), ..) => serde_json::json!({ "items": to_open_api(item.0) }),
        (_, Some(value), _) => serde_json::json!({ "additionalProperties": to_open_api(value.0) }),
        (.., Some(fields)) => {
            let fields: Map<_, _> =
                fields.iter().map(|(name, shape)| ((*name).to_owned(), to_open_api(shape.0))).collect();
            serde_json::json!({ "properties": fields })
        }
        _ => serde_json::json!({ "type": name }),
    }
}

impl Shape {
    pub(crate) const MESH_CONFIG: Self = Self("MeshConfig");
    pub(crate) const PROXY_CONFIG: Self = Self("DefaultConfig");
    pub(crate) const INJECTOR_CONFIG: Self = Self("InjectorConfig");
    pub(crate) const INJECTOR_VALUES: Self = Self("InjectorValues");
    pub(crate) const ANY: Self = Self("any");
    const STRING: Self = Self("string");
    /// The shape for objects of unknown kinds. It has little more than the metadata.
    const OTHER: Self = Self("Namespace");

    /// Converts the settings of Istio to JSON with names in camelCase.
    pub(crate) fn convert_settings(self, settings: &Node) -> Value {
        self.convert(settings, Naming::Protobuf)
    }

    fn item(self) -> Option<Self> {
        self.0.strip_prefix('[')?.strip_suffix(']').map(Self)
    }

    /// Returns the shape of the values of a map with arbitrary keys.
    fn map_value(self) -> Option<Self> {
        self.0.strip_prefix('{')?.strip_suffix('}').map(Self)
    }

    fn fields(self) -> Option<&'static Fields> {
        SCHEMA.structs.get(self.0)
    }

    fn convert(self, node: &Node, naming: Naming) -> Value {
        match &node.content {
            Content::List(items) => {
                items.iter().map(|item| self.item().unwrap_or(Self::ANY).convert(item, naming)).collect()
            }
            Content::Map(entries) => {
                let (fields, map_value) = (self.fields(), self.map_value());
                let mut map = Map::new();
                for (key, child) in entries.iter() {
                    let (key, shape) = match fields.and_then(|fields| naming.find_field(fields, key)) {
                        Some((key, shape)) => (key, shape),
                        None => (&**key, map_value.unwrap_or(Self::ANY)),
                    };
                    // Kubernetes reads a label without a value as an empty one.
                    let is_empty_text = map_value == Some(Self::STRING) && child.is_null();
                    map.insert(key.to_owned(), if is_empty_text { "".into() } else { shape.convert(child, naming) });
                }
                Value::Object(map)
            }
            Content::Plain(_) if node.is_null() => Value::Null,
            Content::Plain(text) if self != Self::STRING => {
                let number = || yaml::parse_number(text).map(Value::Number);
                yaml::parse_boolean(text).map(Value::Bool).or_else(number).unwrap_or_else(|| (**text).into())
            }
            Content::Plain(text) | Content::Text(text) => self.parse_scalar(text).unwrap_or_else(|| (**text).into()),
        }
    }

    /// Parses a text if this shape is a number or a boolean.
    fn parse_scalar(self, text: &str) -> Option<Value> {
        match self.0 {
            "number" => yaml::parse_number(text).map(Value::Number),
            "boolean" => yaml::parse_boolean(text).map(Value::Bool),
            _ => None,
        }
    }
}

impl Naming {
    fn find_field(self, fields: &Fields, key: &str) -> Option<(&'static str, Shape)> {
        // istiod looks `defaultConfig` up by this very name, and drops `default_config` (`ApplyMeshConfig`).
        let is_converted = self == Self::Protobuf && key.contains('_') && key != "default_config";
        let key = if is_converted { Cow::Owned(to_camel_case(key)) } else { Cow::Borrowed(key) };
        fields.get_key_value(&*key).map(|(name, shape)| (*name, *shape))
    }
}

fn to_camel_case(key: &str) -> String {
    let mut words = key.split('_');
    let mut name = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.extend(letters);
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defines_every_shape_that_it_uses() {
        let fields = SCHEMA.structs.values().flat_map(|fields| fields.values().copied());
        let roots =
            [Shape::MESH_CONFIG, Shape::PROXY_CONFIG, Shape::INJECTOR_CONFIG, Shape::INJECTOR_VALUES, Shape::OTHER];
        for shape in fields.chain(SCHEMA.kinds.iter().map(|kind| kind.shape)).chain(roots) {
            let name = shape.0.trim_matches(['[', ']', '{', '}']);
            let is_scalar = ["any", "boolean", "number", "scalar", "string"].contains(&name);
            assert!(is_scalar || SCHEMA.structs.contains_key(name), "{name}");
        }
    }
}
