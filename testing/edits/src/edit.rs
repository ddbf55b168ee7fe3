//! One edit of a platform.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::{Value, json};
use tracer_generator::case::{full_name, text};

use crate::platform::{Manifest, Platform, write_document};
use crate::usage::Usage;

/// A port on which no application is taken to listen.
pub(crate) const UNUSED_PORT: u16 = 18_473;

/// The name of a kind of edit, and the function that returns each such edit whose label is sure.
pub(crate) type EditKind = (&'static str, fn(&Usage<'_>) -> Vec<Edit>);

#[derive(Clone, PartialEq, Default, Debug)]
pub struct Edit {
    /// The first object and field that the edit changes.
    pub subject: String,
    /// The new objects by their position in the platform. Null deletes an object.
    pub changed: BTreeMap<usize, Value>,
    pub added: Vec<Value>,
}

impl Edit {
    /// Sets the value at a JSON pointer, and creates missing maps. The key `-` appends to a list.
    pub(crate) fn and_set(mut self, object: &Manifest, pointer: &str, value: impl Into<Value>) -> Self {
        if self.subject.is_empty() {
            format!("{} {pointer}", object.describe()).trim_end().clone_into(&mut self.subject);
        }
        let mut place = self.changed.entry(object.position).or_insert_with(|| object.value.clone());
        for key in pointer.split('/').skip(1) {
            if key == "-" && place.is_null() {
                *place = json!([]);
            }
            place = match place {
                Value::Array(list) => {
                    let index = key.parse().unwrap_or(list.len());
                    list.resize(list.len().max(index + 1), Value::Null);
                    &mut list[index]
                }
                map => &mut map[key.replace("~1", "/")],
            };
        }
        *place = value.into();
        self
    }

    pub(crate) fn and_add(mut self, object: Value) -> Self {
        if self.subject.is_empty() {
            self.subject = format!("new {} {}", text(&object["kind"]), full_name(&object));
        }
        self.added.push(object);
        self
    }

    /// Returns the manifests of the edited platform.
    pub fn to_yaml(&self, platform: &Platform) -> Result<String> {
        let old = platform.objects.iter().map(|object| match self.changed.get(&object.position) {
            None => Ok(object.document.clone()),
            Some(Value::Null) => Ok(String::new()),
            Some(value) => write_document(value),
        });
        old.chain(self.added.iter().map(write_document)).collect()
    }
}

pub(crate) fn set(object: &Manifest, pointer: &str, value: impl Into<Value>) -> Edit {
    Edit::default().and_set(object, pointer, value)
}

pub(crate) fn delete(object: &Manifest) -> Edit {
    set(object, "", Value::Null)
}

pub(crate) fn add(object: Value) -> Edit {
    Edit::default().and_add(object)
}

/// Returns a new object in the namespace of `beside`, with a name that is made from its name.
pub(crate) fn create_object(kind: &str, beside: &Manifest, spec: Value) -> Value {
    let version = match kind {
        "Service" | "ServiceAccount" | "ConfigMap" => "v1",
        "Deployment" => "apps/v1",
        "NetworkPolicy" => "networking.k8s.io/v1",
        "HTTPRoute" => "gateway.networking.k8s.io/v1",
        "AuthorizationPolicy" | "PeerAuthentication" => "security.istio.io/v1",
        _ => "networking.istio.io/v1",
    };
    let metadata = json!({"name": format!("{:.55}-added", beside.name()), "namespace": beside.namespace()});
    let mut object = json!({"apiVersion": version, "kind": kind, "metadata": metadata});
    if !spec.is_null() {
        object[if kind == "ConfigMap" { "data" } else { "spec" }] = spec;
    }
    object
}
