//! The parts of the control plane that the facts do not show.

use super::Index;
use crate::mesh::facts::Kind;

impl Index {
    /// Returns a sentence for each reason why the mesh configuration is unknown, or known only in part.
    pub fn mesh_config_gaps(&self) -> Vec<String> {
        let others = self.revisions().iter().skip(1);
        let gaps = [self.main_revision()].into_iter().chain(others).flat_map(|revision| {
            let unread = self.unread_of(Kind::ControlPlane, &revision.istiod.key);
            let unread = unread.map(|unread| format!("a setting of istiod is unknown: {unread}"));
            revision.gaps.iter().cloned().chain(unread)
        });
        gaps.collect()
    }

    /// Returns the gaps of [`mesh_config_gaps`](Self::mesh_config_gaps), and the other reasons why any answer may be
    /// wrong.
    pub fn mesh_doubts(&self) -> Vec<String> {
        let mut doubts = self.mesh_config_gaps();
        doubts.extend(self.revisions.remote_istiod.iter().map(|service| {
            format!(
                "istiod runs outside this cluster (Service {service}), so it may apply policies and routes that are not among the facts"
            )
        }));
        if self.is_withheld(Kind::ControlPlane) {
            let text = "the Deployment of istiod may not be read, so its cluster domain and its shared mesh configuration are \
                        unknown; grant the permissions of `mesh-tracer rbac`";
            doubts.push(text.to_owned());
        }
        doubts
    }

    /// Returns whether the API server forbids reading this kind.
    pub fn is_withheld(&self, kind: Kind) -> bool {
        self.withheld & (1 << kind as u32) != 0
    }

    /// Returns whether the facts show a control plane. If they do not, they may be only the manifests of an application.
    pub fn has_control_plane(&self) -> bool {
        !self.revisions().is_empty()
            || !self.revisions.services.is_empty()
            || self.count_missing_revisions() > 0
            || self.is_withheld(Kind::MeshConfig)
            || self.is_withheld(Kind::ControlPlane)
    }
}
