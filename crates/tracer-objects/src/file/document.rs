//! Decodes the objects of a YAML document.
//!
//! Each document is read twice. The first pass reads only the kinds and names of its objects. The second pass decodes
//! each object directly into the struct for its kind, so that every error has a line number. A single pass would have
//! to keep each object as a generic tree of values until its kind is known, and such a tree has no line numbers.
//!
//! `serde-saphyr` was chosen among the YAML crates for serde. It is maintained, has no unsafe code, and limits the
//! expansion of aliases. It reports the line of every error, including type errors. Most other crates use a translation
//! of libyaml into unsafe Rust, and many of them are no longer maintained.

use super::{FactsError, FactsLocation};
use crate::IstioInstallation;
use crate::object::{ConfigMap, Object, ObjectKind, POSITION};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use std::fmt;

/// The text of one YAML document. `split_documents` creates no `Section` for an empty document.
pub(super) struct Section<'t> {
    /// The number of the document in its file, from 1. Empty documents are not counted.
    pub(super) number: usize,
    /// The line of the file at which `text` begins, from 1.
    first_line: usize,
    text: &'t str,
}

/// The decoded objects of a document.
pub(super) struct Document {
    pub(super) objects: Vec<Object>,
    /// The kind of each object that was skipped because its kind is unknown. A kind can occur several times.
    pub(super) unknown_kinds: Vec<String>,
}

/// An error in a document.
pub(super) struct DocumentError {
    /// Line within the section, from 1. Zero means the section as a whole.
    line: usize,
    column: usize,
    why: String,
}

/// The fields that identify an object. For a list, also the identifying fields of its items.
#[derive(Deserialize)]
struct ObjectHead {
    #[serde(default, rename = "apiVersion")]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    metadata: Option<HeadMetadata>,
    #[serde(default)]
    items: Option<Vec<ObjectHead>>,
}

#[derive(Deserialize)]
struct HeadMetadata {
    #[serde(default)]
    name: Option<String>,
    #[serde(default)]
    namespace: Option<String>,
}

/// The action that the second pass takes for an object or a list.
enum DecodePlan {
    Decode(ObjectKind),
    /// A ConfigMap that may be an application's. It is kept only if it has the key `mesh`, and it is never an error.
    OtherConfigMap,
    Skip,
    List(Vec<DecodePlan>),
}

/// Splits a file at the markers `---` and `...`.
///
/// At the start of a line, these markers always separate documents, even within a quoted text or a block scalar.
pub(super) fn split_documents(text: &str) -> Vec<Section<'_>> {
    let mut sections = Vec::new();
    let (mut start, mut first_line, mut at) = (0, 1, 0);
    for (line_number, line) in (1..).zip(text.split_inclusive('\n')) {
        if is_marker(line) {
            push_section(&mut sections, first_line, &text[start..at]);
            (start, first_line) = (at + "---".len(), line_number);
        }
        at += line.len();
    }
    push_section(&mut sections, first_line, &text[start..]);
    sections
}

fn push_section<'t>(sections: &mut Vec<Section<'t>>, first_line: usize, text: &'t str) {
    if !text.trim_start_matches('\u{feff}').lines().all(is_without_content) {
        sections.push(Section { number: sections.len() + 1, first_line, text });
    }
}

/// Returns whether a line is blank, a comment or a directive.
fn is_without_content(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with(['#', '%'])
}

fn is_marker(line: &str) -> bool {
    let rest = line.strip_prefix("---").or_else(|| line.strip_prefix("..."));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n']))
}

/// Decodes the objects of a document. Objects of unknown kinds are skipped, and so are all ConfigMaps that cannot
/// have mesh settings.
///
/// If an object has no namespace, the caller will put it in `default_namespace`. This function needs that namespace
/// only to recognize Istio's ConfigMaps.
pub(super) fn decode(
    section: &Section<'_>,
    default_namespace: &str,
    istio: &IstioInstallation,
) -> Result<Document, DocumentError> {
    let is_mesh_config = |head: &ObjectHead| may_be_mesh_config(head, default_namespace, istio);
    // The YAML parser can read JSON too, but the JSON parser is 20 times faster for a large cluster. If the JSON parser
    // fails, the YAML parser tries the same text: `{a: 1}` begins like JSON, but is only valid as YAML.
    if section.text.trim_start().starts_with('{')
        && let Ok(head) = serde_json::from_str(section.text)
        && let Ok(document) = decode_objects(&head, &is_mesh_config, |decoder| {
            let mut json = serde_json::Deserializer::from_str(section.text);
            decoder.deserialize(&mut json).map_err(|error| DocumentError {
                line: error.line(),
                column: error.column(),
                why: tracer_text::describe_json_error(&error),
            })
        })
    {
        return Ok(document);
    }
    let document_error = |error: serde_saphyr::Error| DocumentError::new(&error);
    let head = serde_saphyr::from_str_with_options(section.text, yaml_options()).map_err(document_error)?;
    decode_objects(&head, &is_mesh_config, |decoder| {
        let decode = |yaml: serde_saphyr::Deserializer<'_, '_>| decoder.deserialize(yaml);
        serde_saphyr::with_deserializer_from_str_with_options(section.text, yaml_options(), decode)
            .map_err(document_error)
    })
}

/// Returns the first line and the value of a document.
pub(super) fn parse(section: &Section<'_>) -> Result<(usize, Value), DocumentError> {
    let value = serde_saphyr::from_str_with_options(section.text, yaml_options());
    Ok((section.first_line, value.map_err(|error| DocumentError::new(&error))?))
}

/// Runs the second pass, which decodes the objects. The first attempt is strict: it fails if a value has the wrong
/// type. After a failure, a second attempt skips such values.
///
/// If both attempts fail, returns the error of the first attempt.
fn decode_objects(
    head: &ObjectHead,
    is_mesh_config: &dyn Fn(&ObjectHead) -> bool,
    decode: impl Fn(PlannedDecoder<'_>) -> Result<(), DocumentError>,
) -> Result<Document, DocumentError> {
    let (mut unknown_kinds, mut objects) = (Vec::new(), Vec::new());
    let plan = plan_decoding(head, None, is_mesh_config, &mut unknown_kinds)?;
    if let Err(error) = decode(PlannedDecoder { plan: &plan, skip_invalid: false, objects: &mut objects }) {
        objects.clear();
        decode(PlannedDecoder { plan: &plan, skip_invalid: true, objects: &mut objects }).map_err(|_| error)?;
    }
    Ok(Document { objects, unknown_kinds })
}

/// Returns what to do with an object. If the object is an item of a list such as a PodList, `list` is that list.
fn plan_decoding(
    head: &ObjectHead,
    list: Option<&ObjectHead>,
    is_mesh_config: &dyn Fn(&ObjectHead) -> bool,
    unknown_kinds: &mut Vec<String>,
) -> Result<DecodePlan, DocumentError> {
    // In a list such as a PodList, the API server omits the kind of the items. They get their kind from the list:
    // `PodList` → `Pod`.
    let inherited = list.and_then(|list| Some((&*list.api_version, list.kind.strip_suffix("List")?)));
    let (api_version, kind) = match (&*head.kind, inherited) {
        ("", Some((api_version, kind))) if !kind.is_empty() => (api_version, kind),
        _ => (&*head.api_version, &*head.kind),
    };
    if kind.is_empty() {
        let why = "not a Kubernetes object: it has no kind".to_owned();
        return Err(DocumentError { line: 0, column: 1, why });
    }
    if kind.ends_with("List") {
        let items =
            head.items.iter().flatten().map(|item| plan_decoding(item, Some(head), is_mesh_config, unknown_kinds));
        return Ok(DecodePlan::List(items.collect::<Result<_, _>>()?));
    }
    match ObjectKind::from_api(api_version, kind) {
        Some(ObjectKind::ConfigMap) if !is_mesh_config(head) => Ok(DecodePlan::OtherConfigMap),
        Some(kind) => Ok(DecodePlan::Decode(kind)),
        None => {
            unknown_kinds.push(tracer_text::phrase(kind).into_owned());
            Ok(DecodePlan::Skip)
        }
    }
}

fn may_be_mesh_config(head: &ObjectHead, default_namespace: &str, istio: &IstioInstallation) -> bool {
    let Some(HeadMetadata { name: Some(name), namespace }) = &head.metadata else { return false };
    let namespace = namespace.as_deref().filter(|namespace| !namespace.is_empty()).unwrap_or(default_namespace);
    istio.has_usual_name(ObjectKind::ConfigMap, namespace, name)
}

/// Decodes a ConfigMap with an unusual name or namespace. istiod's variable `SHARED_MESH_CONFIG` can name any ConfigMap.
fn decode_other_config_map(value: Value) -> Option<Object> {
    value.pointer("/data/mesh")?;
    let text = |field: &str| tracer_text::object_name(value["metadata"][field].as_str().unwrap_or_default());
    let (namespace, name) = (text("namespace"), text("name"));
    let unreadable =
        || Object::ConfigMap(ConfigMap::unreadable(&namespace, &name, "its key mesh is not a mesh configuration"));
    Some(ObjectKind::ConfigMap.decode_valid_values(value).unwrap_or_else(|_| unreadable()))
}

/// Returns options without limits on the size of a document, because the dump of a cluster has millions of YAML nodes.
/// The limits on the expansion of aliases remain.
fn yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: 256,
            max_events: usize::MAX,
            max_nodes: usize::MAX,
            max_total_scalar_bytes: usize::MAX,
        },
    }
}

/// A decoder for one object or list, which does what its `DecodePlan` specifies.
struct PlannedDecoder<'p> {
    plan: &'p DecodePlan,
    /// Whether a value of the wrong type is skipped instead of causing an error.
    skip_invalid: bool,
    objects: &'p mut Vec<Object>,
}

/// A decoder for the items of a list. Each item has its own plan.
struct ListDecoder<'p> {
    plans: &'p [DecodePlan],
    skip_invalid: bool,
    objects: &'p mut Vec<Object>,
}

impl<'de> DeserializeSeed<'de> for PlannedDecoder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        let Self { plan, skip_invalid, objects } = self;
        let kind = match plan {
            DecodePlan::Skip => return IgnoredAny::deserialize(from).map(drop),
            DecodePlan::List(plans) => return from.deserialize_map(ListDecoder { plans, skip_invalid, objects }),
            DecodePlan::OtherConfigMap => {
                objects.extend(decode_other_config_map(Value::deserialize(from)?));
                return Ok(());
            }
            DecodePlan::Decode(kind) => kind,
        };
        objects.push(if skip_invalid {
            kind.decode_valid_values(Value::deserialize(from)?).map_err(D::Error::custom)?
        } else {
            kind.decode(from)?
        });
        Ok(())
    }
}

impl<'de> Visitor<'de> for ListDecoder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of objects")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let ListDecoder { plans, skip_invalid, objects } = self;
        while let Some(key) = list.next_key::<String>()? {
            if key == "items" && !plans.is_empty() {
                list.next_value_seed(ListDecoder { plans, skip_invalid, objects: &mut *objects })?;
            } else {
                list.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let ListDecoder { plans, skip_invalid, objects } = self;
        for plan in plans {
            items.next_element_seed(PlannedDecoder { plan, skip_invalid, objects: &mut *objects })?;
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for ListDecoder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_seq(self)
    }
}

impl DocumentError {
    fn new(error: &serde_saphyr::Error) -> Self {
        let position = |at: serde_saphyr::Location| Some((at.line().try_into().ok()?, at.column().try_into().ok()?));
        let (line, column) = error.location().and_then(position).unwrap_or((0, 1));
        let why = tracer_text::describe_yaml_error(error);
        // The text of the error may end with the position of the invalid value. We prefer this position, because
        // `error.location()` may only point to the object that contains the value.
        let of_value = why.rsplit_once(POSITION).and_then(|(text, position)| {
            let (line, column) = position.split_once(", column ")?;
            Some(Self { line: line.parse().ok()?, column: column.parse().ok()?, why: text.to_owned() })
        });
        of_value.unwrap_or(Self { line, column, why })
    }

    /// Converts the line within the section to a line within the file. An error about the whole section points to the
    /// section's first line with content.
    pub(super) fn at(self, location: FactsLocation, section: &Section<'_>) -> FactsError {
        let Self { line, column, why } = self;
        let first = || section.text.lines().position(|line| !is_without_content(line)).map_or(1, |at| at + 1);
        let line = if line == 0 { first() } else { line };
        FactsError::Malformed {
            place: location,
            document: section.number,
            line: section.first_line + line - 1,
            column,
            why,
        }
    }
}
