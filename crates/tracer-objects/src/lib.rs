//! Decodes the cluster's objects and turns them into facts. The bytes come from YAML files, or through `tracer-kube`
//! from the API server.
//!
//! When an object is decoded, only the fields that the engine needs are kept. For example, most annotations are
//! dropped, and so are the environment variables and arguments of applications. Dropped values do not stay in memory,
//! and `run --tape` does not record them.

pub mod object;

mod file;
mod lower;

pub use file::{
    FactFiles, Facts, FactsError, FactsLocation, FactsRemark, FactsReport, ManifestError, Manifests, read_facts,
};
pub use lower::{ClusterChange, KeySet, LowerError, Relist, lower, raise_ended_pod};
pub use object::{ClusterEvent, Object, ObjectKind, ObjectRef};

/// The installation of Istio whose configuration is read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IstioInstallation {
    /// Namespace of istiod and of its ConfigMaps.
    pub namespace: String,
    /// The revisions whose ConfigMap is read. The meaning of an empty list depends on where the objects come from. For
    /// YAML files, it means all revisions. For the API server, it means only the revision `default`.
    pub revisions: Vec<String>,
}

impl Default for IstioInstallation {
    fn default() -> Self {
        Self { namespace: "istio-system".to_owned(), revisions: Vec::new() }
    }
}

impl IstioInstallation {
    /// Returns the revision that the name of a ConfigMap stands for: `istio-1-30` → `1-30`. The name alone does not
    /// prove that the ConfigMap contains a mesh configuration.
    pub(crate) fn config_map_revision<'n>(&self, namespace: &str, config_map: &'n str) -> Option<&'n str> {
        self.revision_in(namespace, config_map, "istio")
    }

    /// Returns the revision of the istiod that a Deployment of this name runs: `istiod-1-30` → `1-30`.
    pub(crate) fn deployment_revision<'n>(&self, namespace: &str, deployment: &'n str) -> Option<&'n str> {
        self.revision_in(namespace, deployment, "istiod")
    }

    /// Returns the revision in a name: `istio-1-30` → `1-30`, and `istio` → `default`. Returns `None` for a name of
    /// another form, for a namespace other than Istio's, and for a revision that `revisions` excludes.
    fn revision_in<'n>(&self, namespace: &str, name: &'n str, prefix: &str) -> Option<&'n str> {
        if namespace != self.namespace {
            return None;
        }
        let revision = match name.strip_prefix(prefix)? {
            "" => "default",
            rest => rest.strip_prefix('-').filter(|revision| !revision.is_empty())?,
        };
        let is_read = self.revisions.is_empty() || self.revisions.iter().any(|r| r == revision);
        is_read.then_some(revision)
    }
}
