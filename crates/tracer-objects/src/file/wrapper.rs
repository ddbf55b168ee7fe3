//! Objects that contain or deploy other objects, such as an OpenShift Template or an Argo CD Application.
//!
//! The inner objects are never evaluated. A controller decides whether, where and with which parameters it creates them.

use super::SourceObject;
use super::manifest::{is_unsimulated_group, may_be_policy};
use super::source_object::describe_object;
use crate::derive;
use crate::installation::is_object_name;
use crate::object::ObjectKind;
use crate::object::is_injector;
use crate::schema::group_of;
use crate::yaml::{self, AliasBudget, Content, Entry, Node};
use serde_json::json;
use std::collections::BTreeSet;
use std::fmt;
use tracer_istio::net::Name;
use tracer_text::object_name;

/// The number of inner objects that a text names.
const MAX_NAMED: usize = 3;
/// How often a text within a text is parsed.
const MAX_EMBEDDINGS: usize = 2;
/// The pointer of an object's own namespace.
const OWN: &str = "/metadata/namespace";

/// The kinds that deploy objects from elsewhere: their group, their name, and the pointers of the namespace that they
/// deploy to. The first pointer with a value counts.
const DEPLOYERS: [(&str, &str, &[&str]); 22] = [
    ("addons.cluster.x-k8s.io", "ClusterResourceSet", &[]),
    ("addons.cluster.x-k8s.io", "HelmChartProxy", &["/spec/namespace"]),
    ("apps.open-cluster-management.io", "Subscription", &[]),
    ("argoproj.io", "Application", &["/spec/destination/namespace"]),
    ("argoproj.io", "ApplicationSet", &["/spec/template/spec/destination/namespace"]),
    ("config.projectsveltos.io", "ClusterProfile", &[]),
    ("config.projectsveltos.io", "Profile", &[]),
    ("configsync.gke.io", "RepoSync", &[OWN]),
    ("configsync.gke.io", "RootSync", &[]),
    ("fleet.cattle.io", "Bundle", &["/spec/namespace"]),
    ("fleet.cattle.io", "GitRepo", &["/spec/targetNamespace"]),
    ("fleet.cattle.io", "HelmOp", &["/spec/namespace"]),
    ("fluxcd.controlplane.io", "ResourceSet", &[]),
    ("helm.cattle.io", "HelmChart", &["/spec/targetNamespace"]),
    ("helm.crossplane.io", "Release", &["/spec/forProvider/namespace"]),
    ("helm.fluxcd.io", "HelmRelease", &["/spec/targetNamespace", OWN]),
    ("helm.k0sproject.io", "Chart", &["/spec/namespace"]),
    ("helm.m.crossplane.io", "Release", &["/spec/forProvider/namespace", OWN]),
    ("helm.toolkit.fluxcd.io", "HelmRelease", &["/spec/targetNamespace", OWN]),
    ("kappctrl.k14s.io", "App", &[]),
    ("kustomize.toolkit.fluxcd.io", "Kustomization", &["/spec/targetNamespace"]),
    ("packaging.carvel.dev", "PackageInstall", &[]),
];

/// The extensions of programs whose objects are those of a controller, as if it were compiled into an image.
const PROGRAM_EXTENSIONS: [&str; 5] = ["go", "js", "py", "rb", "ts"];

/// Returns whether a file is the source of a controller that writes Kubernetes objects.
pub fn is_controller_source(name: &str, text: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, end)| PROGRAM_EXTENSIONS.contains(&end))
        && ["apiVersion", "kind", "metadata", "namespace"].iter().all(|field| text.contains(field))
        && !text.contains("kubectl")
}

/// An object that contains or deploys others. All texts are clean.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wrapper {
    /// The namespace whose calls the inner objects can affect. `None` stands for all namespaces.
    pub namespace: Option<Name>,
    object: String,
    place: String,
    inner: BTreeSet<String>,
}

/// Collects the objects within one object.
struct InnerSearch {
    /// Whether the outer object is a ConfigMap, a Secret or a workload. Applications keep the templates of their own
    /// pods and Services there, so only policies and routes count.
    is_application: bool,
    found: BTreeSet<String>,
    namespaces: BTreeSet<Option<Name>>,
}

impl Wrapper {
    /// `tree` is the object as it is written.
    pub(super) fn find(object: &SourceObject, tree: &Node) -> Option<Self> {
        // A schema describes objects, and the templates of the injector are for the pods of gateways.
        if object.kind() == "CustomResourceDefinition" || is_injector(object.name()) {
            return None;
        }
        let is_application = object.group().is_empty() || derive::find_template_pointer(&object.value).is_some();
        let mut search = InnerSearch { is_application, found: BTreeSet::new(), namespaces: BTreeSet::new() };
        for (_, field) in tree.entries().iter().filter(|(key, _)| !matches!(&**key, "metadata" | "status")) {
            search.visit(field, 0);
        }
        if let Some(pointers) = find_deployer(object.group(), object.kind()) {
            let target = pointers.iter().find_map(|pointer| object.value.pointer(pointer)?.as_str());
            search.namespaces.insert(target.and_then(to_namespace));
        }
        let namespace = search.namespaces.pop_first()?.filter(|_| search.namespaces.is_empty());
        if object.kind() == "Secret" {
            // The names of the inner objects are a part of its data.
            search.found.clear();
        }
        Some(Self { namespace, object: object.describe(), place: object.describe_place(), inner: search.found })
    }
}

fn find_deployer(group: &str, kind: &str) -> Option<&'static [&'static str]> {
    DEPLOYERS.iter().find(|known| (known.0, known.1) == (group, kind)).map(|(.., pointers)| *pointers)
}

/// Returns `None` for an empty text, and for a template such as `${NAMESPACE}`.
fn to_namespace(text: &str) -> Option<Name> {
    is_object_name(text).then(|| object_name(text))
}

impl InnerSearch {
    /// `embeddings` is the number of texts that contain the node.
    fn visit(&mut self, node: &Node, embeddings: usize) {
        match &node.content {
            Content::Plain(text) | Content::Text(text) => self.visit_text(text, embeddings),
            Content::List(items) => items.iter().for_each(|item| self.visit(item, embeddings)),
            Content::Map(entries) => {
                // A reference, such as `scaleTargetRef`, has none of these keys. Kyverno writes `data` or `clone`.
                let has_body = ["metadata", "spec", "data", "clone"].iter().any(|key| node.get(key).is_some());
                let head = node.get("metadata").unwrap_or(node);
                let (namespace, name) = (head.text_of("namespace"), head.text_of("name"));
                if !(has_body && self.add(node.text_of("apiVersion"), node.text_of("kind"), namespace, name)) {
                    let is_source =
                        |(key, value): &&Entry| value.text().is_some_and(|text| is_controller_source(key, text));
                    entries
                        .iter()
                        .filter(|entry| !is_source(entry))
                        .for_each(|(_, value)| self.visit(value, embeddings));
                }
            }
        }
    }

    fn visit_text(&mut self, text: &str, embeddings: usize) {
        if !text.contains("apiVersion") {
            return;
        }
        for document in text.split("\n---") {
            let parse = || yaml::parse(document, 1, &mut AliasBudget::for_text(document)).ok();
            match (embeddings < MAX_EMBEDDINGS).then(parse).flatten() {
                Some(node) if node.text().is_none() => self.visit(&node, embeddings + 1),
                _ => self.scan_words(document),
            }
        }
    }

    /// Finds the objects in a template or a script, which is not valid YAML.
    fn scan_words(&mut self, text: &str) {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"./-".contains(c));
        let (mut previous, mut api_version, mut kind) = ("", None, None);
        for word in words.filter(|word| !word.is_empty()) {
            match previous {
                "apiVersion" => api_version = Some(word),
                "kind" => kind = Some(word),
                _ => {}
            }
            if let (Some(api_version), Some(kind), "apiVersion" | "kind") = (api_version, kind, previous) {
                self.add(api_version, kind, "", "");
            }
            previous = word;
        }
    }

    /// Adds an object if it can affect a call, and returns whether it can.
    fn add(&mut self, api_version: &str, kind: &str, namespace: &str, name: &str) -> bool {
        let group = group_of(api_version);
        let can_affect = match ObjectKind::from_api(api_version, kind) {
            Some(ObjectKind::ConfigMap) => name.starts_with("istio"),
            _ if self.is_application && matches!(group, "" | "apps" | "batch" | "argoproj.io") => false,
            Some(_) => true,
            None => {
                is_unsimulated_group(group) && kind != "Telemetry"
                    || may_be_policy(group, kind)
                    || find_deployer(group, kind).is_some()
                    || derive::is_needed(&json!({"apiVersion": api_version, "kind": kind}))
            }
        };
        if can_affect {
            self.found.insert(describe_object(kind, namespace, name).trim_end().to_owned());
            self.namespaces.insert(to_namespace(namespace).filter(|_| !super::can_route_anywhere(kind)));
        }
        can_affect
    }
}

impl fmt::Display for Wrapper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { object, place, inner, namespace: _ } = self;
        let named = inner.iter().take(MAX_NAMED).map(String::as_str).collect::<Vec<_>>().join(", ");
        match inner.len() {
            0 => write!(f, "{object} at {place} deploys other objects, which are not simulated"),
            1 => write!(f, "{object} at {place} contains {named}, which is not simulated"),
            2..=MAX_NAMED => write!(f, "{object} at {place} contains {named}, which are not simulated"),
            all => {
                write!(f, "{object} at {place} contains {named} and {} more, which are not simulated", all - MAX_NAMED)
            }
        }
    }
}
