//! Objects of any kind as JSON, with their place in the files.

use super::document::{RawObject, split_objects};
use super::foreign::ForeignFile;
use super::hiding::find_hiding_scope;
use super::kustomization::RenderedOverlay;
use super::location::{Input, InputText};
use super::mistake::Mistake;
use super::{FactsError, FactsLocation, Wrapper};
use crate::IstioInstallation;
use crate::derive::{find_workload_ref, lacks_referenced_template};
use crate::object::{ConfigMap, Object, ObjectKind, Secret, is_injector};
use crate::schema::{self, Finding};
use crate::yaml::{AliasBudget, Content, Node, SyntaxError};
use serde_json::Value;
use serde_path_to_error::Track;
use std::collections::HashMap;
use std::path::PathBuf;
use tracer_istio::mesh::facts::Kind;

/// Common kinds without a namespace that become no facts.
const CLUSTER_SCOPED: [&str; 7] = [
    "APIService",
    "CustomResourceDefinition",
    "IngressClass",
    "PersistentVolume",
    "PriorityClass",
    "StorageClass",
    "ValidatingWebhookConfiguration",
];

/// The choices of kubectl's flags `-n`, `-R` and `-k`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadOptions {
    /// The namespace for objects that have none.
    pub namespace: String,
    /// Whether the subdirectories of a directory are read too.
    pub recursive: bool,
    /// The output of kustomize, which is read in place of the paths that it was rendered from.
    pub overlays: Vec<RenderedOverlay>,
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
    /// The API version, the kind, the namespace and the name. With them, a pass over all objects need not touch `value`.
    head: [Box<str>; 4],
    /// `None` for a kind that becomes no fact.
    known_kind: Option<ObjectKind>,
    /// The object as it is written.
    tree: Node,
    document: usize,
    is_appended: bool,
    template: Option<String>,
}

/// The objects of files, in the order of the files.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SourceObjects {
    pub objects: Vec<SourceObject>,
    /// The paths of the command line in which no object was found, and the blank files of directories.
    pub empty: Vec<FactsLocation>,
    /// Subdirectories with manifests that were not read, because `ReadOptions::recursive` is off.
    pub skipped_directories: Vec<PathBuf>,
    /// The files of directories that are no manifests.
    pub foreign: Vec<ForeignFile>,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { namespace: "default".to_owned(), recursive: true, overlays: Vec::new() }
    }
}

impl SourceObjects {
    /// Reads files, directories, archives and standard input (`-`).
    pub fn read(paths: &[PathBuf], options: &ReadOptions) -> Result<Self, FactsError> {
        let (mut all, mut budget) = (Self::default(), AliasBudget::default());
        for mut input in Input::from_paths(paths, options)? {
            let before = (all.objects.len(), all.empty.len());
            let skipped = input.read(&mut |input @ InputText { place, text, .. }| {
                // A command that fails leaves an empty file. Comments alone are normal for some files of a directory.
                if text.trim().is_empty() {
                    all.empty.push(place.clone());
                }
                let added = all.add_text(place, text, &options.namespace, &mut budget);
                added.or_else(|error| ForeignFile::recognize(input, error).map(|file| all.foreign.push(file)))
            })?;
            if let Some(overlay) = options.overlays.iter().find(|own| input.location == own.location()) {
                overlay.trace_objects(&mut all.objects[before.0..]);
            }
            if (all.objects.len(), all.empty.len()) == before && skipped.is_empty() {
                all.empty.push(input.location);
            }
            all.skipped_directories.extend(skipped);
        }
        resolve_workload_refs(&mut all.objects);
        Ok(all)
    }

    /// Parses a YAML or JSON text. `namespace` is the default for objects that have none.
    pub fn parse(place: &FactsLocation, text: &str, namespace: &str) -> Result<Self, FactsError> {
        let mut all = Self::default();
        all.add_text(place, text.trim_start_matches('\u{feff}'), namespace, &mut AliasBudget::default())?;
        if all.objects.is_empty() {
            all.empty.push(place.clone());
        }
        resolve_workload_refs(&mut all.objects);
        Ok(all)
    }

    /// Replaces the first IstioOperator of each render by the objects that it installs. If those of one render are
    /// unknown, all renders stay as they are, so that a comparison finds no false deletions.
    pub fn expand_operators(renders: &mut [&mut Self]) {
        let mut all = Vec::new();
        for (number, Self { objects, .. }) in renders.iter().map(|render| &**render).enumerate() {
            let Some(at) = objects.iter().position(|object| object.kind() == "IstioOperator") else { continue };
            let exists = |kind: &str, namespace: &str, name: &str| {
                objects
                    .iter()
                    .any(|object| (object.kind(), object.namespace(), object.name()) == (kind, namespace, name))
            };
            let Some(made) = super::operator::expand(&objects[at], &exists) else { return };
            all.push((number, at, made));
        }
        for (number, at, made) in all {
            renders[number].objects.splice(at..=at, made);
        }
    }

    fn add_text(
        &mut self,
        place: &FactsLocation,
        text: &str,
        namespace: &str,
        budget: &mut AliasBudget,
    ) -> Result<(), FactsError> {
        let mut add = |raw: RawObject<'_>| SourceObject::new(place, raw, true).map(|object| self.objects.push(object));
        split_objects(place, text, namespace, budget, &mut add).map(drop)
    }
}

/// Returns a clean text such as `Service shop/web`.
pub(super) fn describe_object(kind: &str, namespace: &str, name: &str) -> String {
    let separator = if namespace.is_empty() { "" } else { "/" };
    let [namespace, name] = [namespace, name].map(tracer_text::object_name);
    format!("{} {namespace}{separator}{name}", tracer_text::phrase(kind))
}

fn read_head(value: &Value) -> [Box<str>; 4] {
    let fields = [&value["apiVersion"], &value["kind"], &value["metadata"]["namespace"], &value["metadata"]["name"]];
    fields.map(|field| field.as_str().unwrap_or_default().into())
}

impl SourceObject {
    pub(super) fn new(place: &FactsLocation, raw: RawObject<'_>, with_lines: bool) -> Result<Self, FactsError> {
        let RawObject { content, document, default_namespace, is_appended, template } = raw;
        let template = template.map(|path| tracer_text::object_name(path.trim()).to_string());
        let tree = content.into_tree(with_lines).map_err(|SyntaxError { line, column, why }| {
            FactsError::Malformed { place: place.clone(), document, line, column, why }
        })?;
        let mut value = schema::convert_object(&tree);
        let [api_version, kind, _, name] = read_head(&value);
        let known_kind = ObjectKind::from_api(&api_version, &kind).map(|kind| kind.for_name(&name));
        let is_cluster_scoped = match known_kind {
            Some(kind) => !kind.is_namespaced(),
            None => kind.starts_with("Cluster") || CLUSTER_SCOPED.contains(&&*kind),
        };
        if let Some(Value::Object(metadata)) = value.get_mut("metadata") {
            if is_cluster_scoped {
                metadata.remove("namespace");
            } else if metadata.get("namespace").is_none_or(|own| own.is_null() || own == "") {
                metadata.insert("namespace".to_owned(), default_namespace.into());
            }
        }
        let (place, head) = (place.clone(), read_head(&value));
        Ok(Self { place, line: tree.line, value, head, known_kind, tree, document, is_appended, template })
    }

    /// Returns an object that a tool makes of this one, with this one's place.
    pub(super) fn derive_object(&self, value: &Value) -> Self {
        let (tree, template) = (Node::from_json(value, self.line), self.template.clone());
        let value = schema::convert_object(&tree);
        let head = read_head(&value);
        let known_kind = ObjectKind::from_api(&head[0], &head[1]);
        Self { place: self.place.clone(), head, known_kind, value, tree, template, is_appended: false, ..*self }
    }

    /// Frees the memory that only `line_of` and `mistakes` need.
    pub(super) fn without_tree(mut self) -> Self {
        self.tree.content = Content::from_entries(Vec::new());
        self
    }

    /// Takes the file and the lines of the object from which kustomize has made this one.
    pub(super) fn take_place_of(&mut self, place: &FactsLocation, source: Option<&Self>) {
        self.tree = self.tree.with_lines_of(source.map(|own| &own.tree), 1);
        (self.place, self.line) = (place.clone(), self.tree.line);
    }

    pub fn api_version(&self) -> &str {
        &self.head[0]
    }

    /// Returns the API group, which is empty for the core kinds.
    pub fn group(&self) -> &str {
        schema::group_of(self.api_version())
    }

    pub fn kind(&self) -> &str {
        &self.head[1]
    }

    pub fn namespace(&self) -> &str {
        &self.head[2]
    }

    /// Returns whether the namespace is written in the object, rather than filled in.
    pub fn states_namespace(&self) -> bool {
        self.tree.get("metadata").is_some_and(|metadata| !metadata.text_of("namespace").is_empty())
    }

    pub fn name(&self) -> &str {
        &self.head[3]
    }

    /// Returns whether the objects of this kind can become facts.
    pub fn is_fact(&self) -> bool {
        self.known_kind.is_some()
    }

    /// Returns the kind of the object's fact.
    pub fn fact_kind(&self) -> Option<Kind> {
        self.known_kind.map(ObjectKind::fact_kind)
    }

    /// Returns a clean text such as `Service shop/web`.
    pub(super) fn describe(&self) -> String {
        describe_object(self.kind(), self.namespace(), self.name())
    }

    pub(super) fn describe_place(&self) -> String {
        format!("{}:{}", self.place, self.line)
    }

    /// Returns what this object contains or deploys, if that can affect a call.
    pub fn to_wrapper(&self) -> Option<Wrapper> {
        Wrapper::find(self, &self.tree)
    }

    /// Returns the line of the field at a JSON pointer, such as `/spec/ports/0/name`. For a missing field, returns the
    /// line of its nearest parent.
    pub fn line_of(&self, pointer: &str) -> usize {
        self.find_nearest(pointer).line
    }

    /// Returns the line of the file for line `index`, from 0, of the string at `pointer`. Only the lines of a block
    /// scalar (`|`) are known. For other strings, returns the line of the field.
    pub fn line_in_text(&self, pointer: &str, index: usize) -> usize {
        let node = self.find_nearest(pointer);
        node.block_line.map_or(node.line, |first| first.get() + index)
    }

    /// Returns the template from which Helm rendered the object, such as `web/templates/service.yaml`. It is clean.
    pub fn template(&self) -> Option<&str> {
        self.template.as_deref()
    }

    fn find_nearest(&self, pointer: &str) -> &Node {
        self.tree.find_nearest(pointer.split('/').skip(1).map(|key| key.replace("~1", "/").replace("~0", "~")))
    }

    /// Returns what the API server would refuse or drop, if it can affect a call.
    pub fn mistakes(&self) -> Vec<Mistake> {
        let appended = self.is_appended.then(|| Finding {
            line: self.line,
            field: String::new(),
            why: "its document has other objects before it, which kubectl drops".to_owned(),
            fix: "separate them with a line ---".to_owned(),
        });
        appended.into_iter().chain(schema::check_object(&self.tree)).map(|finding| self.to_mistake(finding)).collect()
    }

    /// Returns the mistakes within the object itself.
    pub(super) fn field_mistakes(&self) -> impl Iterator<Item = Mistake> {
        schema::check_object(&self.tree).into_iter().map(|finding| self.to_mistake(finding))
    }

    fn to_mistake(&self, Finding { line, field, why, fix }: Finding) -> Mistake {
        let is_unnamed = self.name().is_empty();
        let object =
            if is_unnamed { format!("{} without a name", tracer_text::phrase(self.kind())) } else { self.describe() };
        let hides_in = find_hiding_scope(self, &field);
        Mistake { place: self.place.clone(), line, object, field, why, fix, hides_in }
    }

    /// Decodes the object for `lower`. Returns `None` if no fact can come from its kind, or from this ConfigMap.
    ///
    /// Values of the wrong type and parts past a size limit are listed in `metadata.unread`.
    pub fn decode(&self, istio: &IstioInstallation) -> Result<Option<Object>, FactsError> {
        let Some(kind) = self.known_kind else {
            return Ok(Secret::find_announced(self.group(), self.kind(), &self.value).map(Object::Secret));
        };
        // istiod's variable `SHARED_MESH_CONFIG` can name any ConfigMap. But it may be an application's, so its content
        // is never an error.
        let may_be_foreign =
            kind == ObjectKind::ConfigMap && !istio.has_usual_name(kind, self.namespace(), self.name());
        if may_be_foreign && !is_injector(self.name()) && self.value.pointer("/data/mesh").is_none() {
            return Ok(Secret::find_authority(&self.value).map(Object::Secret));
        }
        // Tracking the path takes time, and only an error needs it.
        if let Ok(object) = kind.decode(&self.value) {
            return Ok(Some(object));
        }
        let mut track = Track::new();
        let error = match kind.decode_struct(serde_path_to_error::Deserializer::new(&self.value, &mut track)) {
            Ok(object) => return Ok(Some(object.with_marks(&self.value))),
            Err(error) => error,
        };
        match kind.decode_valid_values(self.value.clone()) {
            Ok(object) => Ok(Some(object)),
            Err(_) if may_be_foreign => {
                let [namespace, name] = [self.namespace(), self.name()].map(tracer_text::object_name);
                let why = "its key mesh is not a mesh configuration";
                Ok(Some(Object::ConfigMap(ConfigMap::unreadable(&namespace, &name, why))))
            }
            Err(of_required_field) => {
                // Both texts begin with the path of the value.
                let why = match kind {
                    ObjectKind::ConfigMap => format!("{} is invalid: {error}", track.path()),
                    _ => of_required_field.to_string(),
                };
                let path = why.split(' ').next().unwrap_or_default().split(['.', '[', ']']);
                let Node { line, column, .. } = *self.tree.find_nearest(path.filter(|key| !key.is_empty()));
                let why = tracer_text::message(&why).into_owned();
                Err(FactsError::Malformed { place: self.place.clone(), document: self.document, line, column, why })
            }
        }
    }
}

/// Copies the pod template that each `workloadRef` names into its Rollout, as Argo's controller does.
pub(super) fn resolve_workload_refs(objects: &mut [SourceObject]) {
    let rollouts: Vec<usize> = (0..objects.len()).filter(|at| lacks_referenced_template(&objects[*at].value)).collect();
    if rollouts.is_empty() {
        return;
    }
    let positions: HashMap<_, _> =
        objects.iter().enumerate().map(|(at, own)| ((own.kind(), own.namespace(), own.name()), at)).collect();
    let find = |at: usize| {
        let (kind, name) = find_workload_ref(&objects[at].value)?;
        let source = &objects[*positions.get(&(kind, objects[at].namespace(), name))?].value;
        Some((at, source.pointer(if kind == "PodTemplate" { "/template" } else { "/spec/template" })?.clone()))
    };
    for (at, template) in rollouts.into_iter().filter_map(find).collect::<Vec<_>>() {
        objects[at].value["spec"]["template"] = template;
    }
}
