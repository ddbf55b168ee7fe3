//! Recognizes the objects of Istio's control plane, and applies the user's choice of a namespace and of revisions.

use crate::object::{Deployment, IstiodContainer, Object, ObjectKind, ObjectRef};
use tracer_istio::mesh::facts::{DEFAULT_REVISION, USUAL_ISTIO_NAMESPACES, name_for_revision};

/// The user's choice among the installations of Istio. The default accepts all of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IstioInstallation {
    /// Namespace of istiod and of its ConfigMaps. With `istio-system`, the default, istiod is found in any namespace.
    pub namespace: String,
    /// The revisions that are read. Empty means all revisions.
    pub revisions: Vec<String>,
}

/// An istiod, with the names of the ConfigMaps that it reads. Every text is a valid name of an object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Istiod {
    pub namespace: String,
    pub revision: String,
    pub config_map: String,
    /// The value of `SHARED_MESH_CONFIG`.
    pub shared_config_map: Option<String>,
}

impl Default for IstioInstallation {
    fn default() -> Self {
        Self { namespace: Self::USUAL_NAMESPACES[0].to_owned(), revisions: Vec::new() }
    }
}

impl IstioInstallation {
    /// The namespaces in which a ConfigMap with the name `istio` or `istio-REVISION` counts even without an istiod.
    pub const USUAL_NAMESPACES: [&str; 2] = USUAL_ISTIO_NAMESPACES;

    /// Returns the only namespace that counts, or `None` if istiod may be in any namespace.
    pub fn chosen_namespace(&self) -> Option<&str> {
        (self.namespace != Self::USUAL_NAMESPACES[0]).then_some(&self.namespace)
    }

    pub fn reads_revision(&self, revision: &str) -> bool {
        self.revisions.is_empty() || self.revisions.iter().any(|chosen| chosen == revision)
    }

    pub(crate) fn reads_namespace(&self, namespace: &str) -> bool {
        self.chosen_namespace().is_none_or(|chosen| chosen == namespace)
    }

    /// Returns whether the name alone shows that an object in this namespace belongs to Istio.
    pub(crate) fn trusts_namespace(&self, namespace: &str) -> bool {
        self.chosen_namespace().map_or(Self::USUAL_NAMESPACES.contains(&namespace), |chosen| chosen == namespace)
    }

    /// Returns the revision that the name of a ConfigMap stands for: `istio-1-30` → `1-30`. The name alone does not
    /// prove that the ConfigMap contains a mesh configuration.
    pub(crate) fn config_map_revision<'n>(&self, config_map: &'n str) -> Option<&'n str> {
        revision_in(config_map, "istio").filter(|revision| self.reads_revision(revision))
    }

    /// Returns whether the name and namespace of a ConfigMap or Deployment are those that Istio's charts use.
    pub(crate) fn has_usual_name(&self, kind: ObjectKind, namespace: &str, name: &str) -> bool {
        let prefix = if kind == ObjectKind::Deployment { "istiod" } else { "istio" };
        self.trusts_namespace(namespace) && revision_in(name, prefix).is_some_and(|own| self.reads_revision(own))
    }

    /// Returns the istiod that this object runs. Returns `None` for any other object, and for an istiod that the user
    /// has excluded.
    pub fn find_istiod(&self, object: &Object) -> Option<Istiod> {
        let Object::Deployment(deployment) = object else { return None };
        let Deployment { metadata, .. } = deployment;
        let container = deployment.istiod_container()?;
        let label = |key: &str| metadata.labels.get(key).map(String::as_str);
        let by_name = revision_in(&metadata.name, "istiod");
        let image = container.image.as_deref().unwrap_or_default();
        let is_istiod = by_name.is_some()
            || label("app") == Some("istiod")
            || image.rsplit('/').next().is_some_and(|name| name.contains("pilot"))
            || container.args.iter().any(|argument| argument == IstiodContainer::NAME);
        let name_in = |variable| container.variable(variable).filter(|value| is_object_name(value));
        let by_label = label("istio.io/rev").filter(|value| is_object_name(value));
        let revision = name_in(IstiodContainer::REVISION).or(by_label).or(by_name).unwrap_or(DEFAULT_REVISION);
        let is_valid = is_object_name(revision) && is_object_name(&metadata.namespace);
        let is_chosen = self.reads_namespace(&metadata.namespace) && self.reads_revision(revision);
        (is_istiod && is_valid && is_chosen).then(|| Istiod {
            namespace: metadata.namespace.clone(),
            revision: revision.to_owned(),
            config_map: Istiod::config_map_name(revision),
            shared_config_map: name_in(IstiodContainer::SHARED_MESH_CONFIG).map(str::to_owned),
        })
    }
}

impl Istiod {
    /// The selector for the Deployments that Istio's charts create.
    pub const LABEL_SELECTOR: &str = "app=istiod";

    /// Returns the name of the ConfigMap with the mesh configuration of a revision (`getMeshConfigMapName`).
    pub fn config_map_name(revision: &str) -> String {
        name_for_revision("istio", revision).to_string()
    }

    pub fn config_maps(&self) -> impl Iterator<Item = ObjectRef> {
        [&self.config_map].into_iter().chain(&self.shared_config_map).map(|name| ObjectRef {
            kind: ObjectKind::ConfigMap,
            namespace: self.namespace.clone(),
            name: name.clone(),
        })
    }
}

/// Returns the revision in a name: `istio-1-30` → `1-30`, and `istio` → `default`.
fn revision_in<'n>(name: &'n str, prefix: &str) -> Option<&'n str> {
    match name.strip_prefix(prefix)? {
        "" => Some(DEFAULT_REVISION),
        rest => rest.strip_prefix('-').filter(|revision| !revision.is_empty()),
    }
}

/// Returns whether the text has the characters and the length of a DNS name.
pub(crate) fn is_object_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    text.len() <= 253 && text.starts_with(|first: char| first.is_ascii_alphanumeric()) && text.bytes().all(is_allowed)
}
