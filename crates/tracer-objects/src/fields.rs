//! Finds the fields of objects that are unknown or not simulated (`docs/gaps.md#fields`).
//!
//! The decoder drops every field that its structs lack. So each field needs a row in the module `table`, which states
//! whether dropping it is safe. The decoder leaves a [`FieldMark`] for every other field, and `lower` turns the marks
//! into facts. A field without a row is unknown, and is never taken for harmless.

mod audit;
mod search;
mod table;

pub use audit::{UnsimulatedRow, find_missing_rows, list_unsimulated_rows};
pub use search::FieldMark;
pub(crate) use search::digest;

use crate::any_format::with_any_format;
use crate::schema::Shape;
use search::FieldSearch;
use table::{FieldEffect, FieldRow, TABLE};
use tracer_istio::mesh::facts::{FieldScope, UnsimulatedField};

/// Returns the marks for the `spec` of an object.
pub(crate) fn mark_spec<'de>(kind: &'static str, object: impl serde::Deserializer<'de>) -> Vec<FieldMark> {
    if !has_rows(kind) {
        return Vec::new();
    }
    with_any_format(object, |object| FieldSearch::in_spec(kind, object)).marks
}

/// Returns the marks for the settings in a ConfigMap.
pub(crate) fn mark_settings(type_name: &'static str, settings: &serde_json::Value) -> Vec<FieldMark> {
    FieldSearch::in_settings(type_name, "", settings).marks
}

/// Returns the marks for the text of the key `meshNetworks`. The default has an empty map of networks.
pub(crate) fn mark_networks(text: &str) -> Vec<FieldMark> {
    let networks = match crate::yaml::parse_embedded(text) {
        Ok(tree) => Shape::ANY.convert_settings(&tree)["networks"].clone(),
        Err(_) => text.into(),
    };
    let is_empty = networks.as_object().is_some_and(serde_json::Map::is_empty);
    let settings = serde_json::json!({"networks": if is_empty { serde_json::Value::Null } else { networks }});
    FieldSearch::in_settings("MeshNetworks", "meshNetworks", &settings).marks
}

pub(crate) fn is_known_field(type_name: &str, field: &str) -> bool {
    TABLE.row(type_name, field).is_some()
}

/// Returns whether this annotation can change a call, be it simulated or not.
pub(crate) fn can_annotation_matter(key: &str) -> bool {
    is_istio_key(key) && TABLE.row("Annotations", key).is_none_or(|row| row.effect != FieldEffect::NoEffect)
}

/// Returns the marks for the content of the annotation `proxy.istio.io/config`.
pub(crate) fn mark_proxy_config(settings: &serde_json::Value) -> Vec<FieldMark> {
    FieldSearch::in_settings("DefaultConfig", &metadata_path("annotations", "proxy.istio.io/config"), settings).marks
}

/// Returns the mark for a value of `proxy.istio.io/config` that cannot be read.
pub(crate) fn mark_unread_proxy_config(text: &str) -> FieldMark {
    let path = metadata_path("annotations", "proxy.istio.io/config");
    FieldMark { path, row: String::new(), digest: search::digest(text) }
}

/// Returns whether some values of this variable of istiod are a gap.
pub(crate) fn is_marked_variable(name: &str) -> bool {
    TABLE.row("IstiodEnvironment", name).is_some()
}

/// Returns the marks for the variables of istiod. A value is `None` if it comes from another object.
pub(crate) fn mark_variables<'v>(variables: impl Iterator<Item = (&'v str, Option<&'v str>)>) -> Vec<FieldMark> {
    let mut found = FieldSearch::default();
    for (name, value) in variables {
        if TABLE.row("IstiodEnvironment", name).is_some_and(|row| !value.is_some_and(|value| row.is_harmless(value))) {
            found.add(name, &format!("IstiodEnvironment.{name}"), search::digest(value.unwrap_or_default()));
        }
    }
    found.marks
}

fn has_rows(kind: &str) -> bool {
    TABLE.rows(kind).is_some()
}

/// Returns whether this is the key of a label or annotation of Istio.
fn is_istio_key(key: &str) -> bool {
    key.split_once('/').is_some_and(|(prefix, _)| prefix == "istio.io" || prefix.ends_with(".istio.io"))
}

/// Returns whether some values of this annotation are a gap.
pub(crate) fn is_marked_annotation(key: &str) -> bool {
    is_istio_key(key) && TABLE.row("Annotations", key).is_none_or(FieldRow::is_gap)
}

/// Returns what is kept of an annotation of Istio that is unknown or not simulated: `#` and the digest of its value.
/// Returns `None` for all other annotations.
pub(crate) fn reduce_annotation(key: &str, value: &str) -> Option<String> {
    find_gap_digest("Annotations", key, value).map(|digest| format!("#{digest:08x}"))
}

/// Returns the digest of a label or annotation of Istio, if it is unknown or not simulated.
fn find_gap_digest(type_name: &str, key: &str, value: &str) -> Option<u32> {
    let is_gap = |row: &FieldRow| row.is_gap() && !row.is_harmless(value);
    // A tape has the result of `reduce_annotation` in place of the value.
    let reduced = value.strip_prefix('#').filter(|digits| digits.len() == 8);
    let digest =
        || reduced.and_then(|digits| u32::from_str_radix(digits, 16).ok()).unwrap_or_else(|| search::digest(value));
    (is_istio_key(key) && TABLE.row(type_name, key).is_none_or(is_gap)).then(digest)
}

fn metadata_path(map: &str, key: &str) -> String {
    format!("metadata.{map}[{key}]")
}

/// Returns the marks for the labels and annotations of an object.
pub(crate) fn mark_metadata<'m>(
    kind: &str,
    labels: impl Iterator<Item = (&'m String, &'m String)>,
    annotations: impl Iterator<Item = (&'m String, &'m String)>,
) -> Vec<FieldMark> {
    let mut found = FieldSearch::default();
    let is_configuration = || !matches!(kind, "NetworkPolicy" | "Service") && has_rows(kind);
    let labels = labels.filter(|(key, _)| is_istio_key(key)).map(|(key, value)| {
        let has_own_row = is_configuration() && TABLE.row("ConfigurationLabels", key).is_some();
        ("labels", if has_own_row { "ConfigurationLabels" } else { "Labels" }, key, value)
    });
    let annotations = annotations.map(|(key, value)| ("annotations", "Annotations", key, value));
    for (map, type_name, key, value) in labels.chain(annotations) {
        if let Some(digest) = find_gap_digest(type_name, key, value) {
            found.add(&metadata_path(map, key), &format!("{type_name}.{key}"), digest);
        }
    }
    found.marks
}

/// Returns the facts about marks.
pub(crate) fn lower_marks(marks: &[FieldMark]) -> impl Iterator<Item = UnsimulatedField> {
    // A manifest can contain `metadata.unsimulated` itself, with any number of entries.
    marks.iter().take(search::MAX_MARKS + 1).filter_map(lower_mark)
}

/// Returns `None` for a field that was unknown when a tape was recorded, and that has no effect.
fn lower_mark(FieldMark { path, row, digest }: &FieldMark) -> Option<UnsimulatedField> {
    let row = row.split_once('.').and_then(|(type_name, field)| TABLE.row(type_name, field));
    let scope = match row.map(|row| row.effect) {
        Some(FieldEffect::NoEffect) => return None,
        Some(FieldEffect::NotSimulated(scope)) => scope?,
        // The tape lacks the value of a field that this version would simulate.
        Some(FieldEffect::Simulated) | None => FieldScope::All,
    };
    Some(UnsimulatedField {
        path: tracer_text::label_key(path),
        is_known: row.is_some(),
        scope,
        digest: *digest,
        subject: None,
    })
}
