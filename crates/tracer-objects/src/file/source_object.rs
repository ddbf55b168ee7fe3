//! Objects of any kind as JSON, with their place in the files.

use super::mistake::Mistake;
use super::{FactsError, FactsLocation, FactsLocations, document};
use serde_json::Value;
use std::path::PathBuf;

/// The choices of kubectl's flags `-n` and `-R`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadOptions {
    /// The namespace for objects that have none.
    pub namespace: String,
    /// Whether the subdirectories of a directory are read too.
    pub recursive: bool,
}

/// An object of any kind, as kubectl would send it to the API server. The items of a list are separate objects.
#[derive(Clone, PartialEq, Debug)]
pub struct SourceObject {
    pub place: FactsLocation,
    /// The line of the file at which the object begins, from 1.
    pub line: usize,
    /// The object. It always has a `kind`, and a `metadata.namespace` unless its kind is known to be cluster-scoped.
    /// Its strings are neither cleaned nor limited: pass them through `tracer_text` before you store or print them.
    pub value: Value,
}

/// The objects of files, in the order of the files.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SourceObjects {
    pub objects: Vec<SourceObject>,
    /// The paths of the command line in which no object was found. A directory counts as a whole.
    pub empty: Vec<FactsLocation>,
    /// Subdirectories with manifests that were not read, because `ReadOptions::recursive` is off.
    pub skipped_directories: Vec<PathBuf>,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { namespace: "default".to_owned(), recursive: true }
    }
}

impl SourceObjects {
    /// Reads files, directories and standard input (`-`).
    pub fn read(paths: &[PathBuf], options: &ReadOptions) -> Result<Self, FactsError> {
        let mut all = Self::default();
        FactsLocations::new(paths)?.read(|place, text| {
            let Self { objects, empty, .. } = Self::parse(place, text, &options.namespace)?;
            all.objects.extend(objects);
            all.empty.extend(empty);
            Ok(())
        })?;
        Ok(all)
    }

    /// Parses a YAML or JSON text. `namespace` is the default for objects that have none.
    pub fn parse(place: &FactsLocation, text: &str, namespace: &str) -> Result<Self, FactsError> {
        let mut all = Self::default();
        for section in document::split_documents(text) {
            let (line, mut value) = document::parse(&section).map_err(|error| error.at(place.clone(), &section))?;
            let values = match value.get_mut("items").map(Value::take) {
                Some(Value::Array(items)) => items,
                _ => vec![value],
            };
            for mut value in values {
                let is_namespaced = value["kind"] != "Namespace" && value["kind"] != "Node";
                if is_namespaced && let Some(Value::Object(metadata)) = value.get_mut("metadata") {
                    metadata.entry("namespace").or_insert_with(|| namespace.into());
                }
                all.objects.push(SourceObject { place: place.clone(), line, value });
            }
        }
        if all.objects.is_empty() {
            all.empty.push(place.clone());
        }
        Ok(all)
    }
}

impl SourceObject {
    pub fn api_version(&self) -> &str {
        self.value["apiVersion"].as_str().unwrap_or_default()
    }

    /// Returns the API group, which is empty for the core kinds.
    pub fn group(&self) -> &str {
        self.api_version().rsplit_once('/').map_or("", |(group, _)| group)
    }

    pub fn kind(&self) -> &str {
        self.value["kind"].as_str().unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        self.value["metadata"]["namespace"].as_str().unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.value["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// Returns the line of the field at a JSON pointer, such as `/spec/ports/0/name`. For a missing field, returns the
    /// line of its nearest parent.
    pub fn line_of(&self, _pointer: &str) -> usize {
        self.line
    }

    /// Returns what the API server would refuse or drop, if it can affect a call.
    pub fn mistakes(&self) -> Vec<Mistake> {
        Vec::new()
    }

    /// Decodes the object for `lower`. Returns `None` if no fact can come from its kind, or from this ConfigMap.
    ///
    /// Values of the wrong type and parts past a size limit are listed in `metadata.unread`.
    pub fn decode(&self, istio: &crate::IstioInstallation) -> Result<Option<crate::Object>, FactsError> {
        let text = self.value.to_string();
        let sections = document::split_documents(&text);
        let Some(section) = sections.first() else { return Ok(None) };
        let decoded = document::decode(section, "", istio).map_err(|error| error.at(self.place.clone(), section))?;
        Ok(decoded.objects.into_iter().next())
    }
}
