//! The reasons why `impact` cannot call a change or the mesh safe, whatever the simulation finds.

use tracer_api::Limitation;
use tracer_istio::mesh::index::Index;

/// The unknown parts of the mesh configuration.
#[derive(Debug)]
pub(super) struct MeshDoubts {
    texts: Vec<String>,
    /// Whether the facts show a control plane whose settings they lack. Otherwise, the facts may be only the manifests of
    /// an application, for which Istio's defaults are the best guess.
    has_control_plane: bool,
}

impl MeshDoubts {
    pub(super) fn new(index: &Index) -> Self {
        let revisions = index.missing_revisions().map(|revision| revision.to_string());
        Self {
            texts: index.mesh_doubts().into_iter().chain(revisions).collect(),
            has_control_plane: index.has_control_plane(),
        }
    }

    fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// Returns whether a result without broken calls must count as unknown.
    pub(super) fn hides_effects(&self) -> bool {
        self.has_control_plane && !self.is_empty()
    }

    pub(super) fn limitations(&self) -> impl Iterator<Item = Limitation> {
        self.texts.iter().map(|text| Limitation { code: MESH_CONFIG.into(), says: text.clone() })
    }

    /// Adds the doubt to the summary of an answer.
    pub(super) fn qualify(&self, summary: String) -> String {
        if self.is_empty() { summary } else { qualify_summary(&summary) }
    }
}

pub(super) fn qualify_summary(summary: &str) -> String {
    format!("{summary}, if the assumed mesh configuration is right")
}

/// The code of these limitations.
pub(super) const MESH_CONFIG: &str = "mesh-config";
