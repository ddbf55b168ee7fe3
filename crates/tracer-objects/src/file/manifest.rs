//! A change that `impact` evaluates without applying it: manifests as for `kubectl apply`, and deletions as for
//! `kubectl delete`.

use super::document::{self, Document};
use super::{FactsError, FactsLocation, FactsLocations};
use crate::IstioInstallation;
use crate::lower::{LowerError, ROUTE_IGNORED, lower};
use crate::object::{ClusterEvent, Object, ObjectKind, ObjectRef, TOO_LARGE};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use tracer_istio::mesh::facts::{Delta, UnreadObject, UnreadValue};

/// The objects of a change.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Manifests {
    pub deltas: Vec<Delta>,
    /// The number of objects that are not evaluated, by kind.
    pub ignored: BTreeMap<String, usize>,
    /// Objects that are evaluated only in part. If a value is too large, only its beginning is evaluated. If one rule
    /// of a Gateway API route uses an unsupported feature, none of the route's rules is evaluated, because istiod
    /// ignores them all.
    pub partly_read: Vec<UnreadObject>,
}

/// The reason why a manifest cannot be evaluated.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("cannot read the manifest {place}: {error}; -f takes a file, a directory or -")]
    Unreadable { place: FactsLocation, error: io::Error },
    #[error("cannot read manifests from directory {}: it has no .yaml, .yml or .json file", .0.display())]
    EmptyDirectory(PathBuf),
    #[error("the manifest {place} is larger than {limit} bytes")]
    TooLarge { place: FactsLocation, limit: u64 },
    #[error("the manifest {place} is not text: byte {offset} is not UTF-8")]
    NotText { place: FactsLocation, offset: usize },
    #[error("{place}: document {document}, line {line}, column {column}: {why}")]
    Malformed { place: FactsLocation, document: usize, line: usize, column: usize, why: String },
    #[error("-f - is given twice: standard input can be read only once")]
    StdinTwice,
    #[error("{place}: cannot evaluate {object}; correct the manifest")]
    InvalidValue { place: FactsLocation, object: UnreadObject },
    #[error("{place}: {error}")]
    Unnamed { place: FactsLocation, error: LowerError },
}

/// The short names that kubectl accepts for kinds.
const SHORT_NAMES: [(&str, ObjectKind); 12] = [
    ("ap", ObjectKind::AuthorizationPolicy),
    ("cm", ObjectKind::ConfigMap),
    ("dr", ObjectKind::DestinationRule),
    ("no", ObjectKind::Node),
    ("ns", ObjectKind::Namespace),
    ("pa", ObjectKind::PeerAuthentication),
    ("po", ObjectKind::Pod),
    ("ra", ObjectKind::RequestAuthentication),
    ("se", ObjectKind::ServiceEntry),
    ("svc", ObjectKind::Service),
    ("vs", ObjectKind::VirtualService),
    ("we", ObjectKind::WorkloadEntry),
];

impl Manifests {
    /// Adds the objects of files, directories and standard input (`-`). The parameter `namespace` is the default for
    /// objects that have no namespace.
    pub fn read(&mut self, paths: &[PathBuf], namespace: &str, istio: &IstioInstallation) -> Result<(), ManifestError> {
        let mut texts = Vec::new();
        FactsLocations::new(paths)?.read(|location, text| {
            texts.push((location.clone(), text.to_owned()));
            Ok(())
        })?;
        texts.iter().try_for_each(|(location, text)| self.add_text(location, text, namespace, istio))
    }

    /// Adds the objects of a YAML or JSON text. `location` is used only in error messages.
    pub fn add_text(
        &mut self,
        location: &FactsLocation,
        text: &str,
        namespace: &str,
        istio: &IstioInstallation,
    ) -> Result<(), ManifestError> {
        for section in document::split_documents(text) {
            let Document { objects, unknown_kinds } =
                document::decode(&section, namespace, istio).map_err(|error| error.at(location.clone(), &section))?;
            for kind in unknown_kinds {
                *self.ignored.entry(kind).or_default() += 1;
            }
            for object in objects {
                self.add_object(location, object, namespace, istio)?;
            }
        }
        Ok(())
    }

    fn add_object(
        &mut self,
        location: &FactsLocation,
        mut object: Object,
        namespace: &str,
        istio: &IstioInstallation,
    ) -> Result<(), ManifestError> {
        let kind = object.kind();
        let metadata = object.metadata_mut();
        if kind.is_namespaced() && metadata.namespace.is_empty() {
            namespace.clone_into(&mut metadata.namespace);
        }
        match lower(&ClusterEvent::Applied(Box::new(object)), istio) {
            Ok(Some(Delta::UpsertPartly(_, object))) if object.values.iter().any(is_invalid) => {
                Err(ManifestError::InvalidValue { place: location.clone(), object })
            }
            Ok(Some(delta)) => {
                self.partly_read.extend(delta.unread().cloned());
                self.deltas.push(delta);
                Ok(())
            }
            Ok(None) => {
                *self.ignored.entry(kind.name().to_owned()).or_default() += 1;
                Ok(())
            }
            Err(error) => Err(ManifestError::Unnamed { place: location.clone(), error }),
        }
    }

    /// Adds a deletion. `kind` is written as for kubectl: `Service`, `services` or `svc`. `object` is written as
    /// `shop/web` or `web`. In the second form, the parameter `namespace` supplies the namespace.
    pub fn delete(&mut self, kind: &str, object: &str, namespace: &str, istio: &IstioInstallation) {
        let known = find_kind(kind);
        let Some(known) = known else {
            *self.ignored.entry(tracer_text::phrase(kind).into_owned()).or_default() += 1;
            return;
        };
        let (namespace, name) = object.split_once('/').unwrap_or((namespace, object));
        let namespace = if known.is_namespaced() { namespace.to_owned() } else { String::new() };
        let object = ObjectRef { kind: known, namespace, name: name.to_owned() };
        // The facts lack the ConfigMaps and Deployments of applications, so their deletion would count as not found.
        let is_foreign =
            known.is_of_control_plane() && !name.starts_with("istio") && !istio.trusts_namespace(&object.namespace);
        match lower(&ClusterEvent::deleted(object), istio) {
            Ok(Some(delta)) if !is_foreign => self.deltas.push(delta),
            _ => *self.ignored.entry(known.name().to_owned()).or_default() += 1,
        }
    }
}

/// Returns whether an unreadable value is a mistake in the manifest. Two cases are not mistakes, because the API server
/// may accept them. One is a value that exceeds mesh-tracer's size limits. The other is a Gateway API route that istiod
/// ignores, for example because the route has an `ExtensionRef` filter.
fn is_invalid(value: &UnreadValue) -> bool {
    *value.why != *TOO_LARGE && *value.why != *ROUTE_IGNORED
}

fn find_kind(text: &str) -> Option<ObjectKind> {
    let short = || SHORT_NAMES.iter().find(|(short, _)| short.eq_ignore_ascii_case(text)).map(|(_, kind)| *kind);
    let is_named = |kind: &ObjectKind| [kind.name(), kind.plural()].iter().any(|name| name.eq_ignore_ascii_case(text));
    ObjectKind::ALL.into_iter().find(is_named).or_else(short)
}

impl From<FactsError> for ManifestError {
    fn from(error: FactsError) -> Self {
        match error {
            FactsError::Unreadable { place, error } => Self::Unreadable { place, error },
            FactsError::EmptyDirectory(path) => Self::EmptyDirectory(path),
            FactsError::TooLarge { place, limit } => Self::TooLarge { place, limit },
            FactsError::NotText { place, offset } => Self::NotText { place, offset },
            FactsError::Malformed { place, document, line, column, why } => {
                Self::Malformed { place, document, line, column, why }
            }
            FactsError::StdinTwice => Self::StdinTwice,
        }
    }
}
