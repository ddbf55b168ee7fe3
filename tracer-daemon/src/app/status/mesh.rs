//! The part of the status that describes Istio's control planes: which were found, what is unknown of their mesh
//! configuration, and which permissions would help.

use std::collections::BTreeMap;
use tracer_api::FactsStatus;
use tracer_istio::mesh::facts::{Delta, Enrolment, Fact, Kind, ObjectKey, Pod};
use tracer_istio::mesh::index::{Index, Revision};
use tracer_kube::watch::{WatchScope, WatchState, WatchedCollection};
use tracer_objects::{IstioInstallation, ObjectKind};

const DEFAULT_NAMESPACE: &str = IstioInstallation::USUAL_NAMESPACES[0];

#[derive(Debug, Default)]
pub(super) struct MeshStatus {
    /// A description of each known revision.
    revisions: Vec<String>,
    /// A sentence for each reason why the mesh configuration is unknown.
    gaps: Vec<String>,
    /// A pod with a proxy, while no revision is known. Without such a pod, the cluster may have no Istio at all.
    mesh_pod: Option<ObjectKey>,
    /// The last pod with a proxy that the API server has reported. It saves a search through all pods at each change.
    latest_mesh_pod: Option<ObjectKey>,
    /// Whether a search has shown that only later pods can be in a mesh.
    has_searched: bool,
    /// Whether `DEFAULT_NAMESPACE` exists. A role cannot be created in a missing namespace.
    has_default_namespace: bool,
}

fn is_in_mesh(pod: &Pod) -> bool {
    !pod.gone && *pod.enrolment != Enrolment::None
}

impl MeshStatus {
    pub(super) fn note_change(&mut self, delta: &Delta) {
        if let Some(Fact::Pod(pod)) = delta.fact()
            && is_in_mesh(pod)
        {
            self.latest_mesh_pod = Some(pod.key.clone());
        }
    }

    /// Reads the revisions and gaps from the index. Returns whether the gaps have changed.
    ///
    /// Files need no control plane: their author can leave it out to get Istio's defaults.
    pub(super) fn update(&mut self, index: &Index, is_from_files: bool) -> bool {
        if !index.is_synced(Kind::MeshConfig) {
            return false;
        }
        self.has_default_namespace = index.namespace(DEFAULT_NAMESPACE).is_some();
        let describe = |revision: &_| describe_revision(index, revision);
        self.revisions = index.revisions().iter().map(describe).collect();
        let gaps = if self.revisions.is_empty() && is_from_files {
            Vec::new()
        } else if self.revisions.is_empty() {
            let describe = |pod: &ObjectKey| {
                format!(
                    "no control plane of Istio was found, although the pod {pod} is in a mesh; Istio's defaults are \
                     assumed; if istiod runs outside the cluster, name its ConfigMap with --istio-namespace and \
                     --revisions"
                )
            };
            self.find_mesh_pod(index).map(describe).into_iter().collect()
        } else {
            (self.mesh_pod, self.has_searched) = (None, false);
            let missing = index.missing_revisions().map(|missing| {
                format!("pods use a revision whose mesh configuration ({}) was not found", missing.object)
            });
            index.mesh_config_gaps().into_iter().chain(missing).collect()
        };
        let has_changed = self.gaps != gaps;
        self.gaps = gaps;
        has_changed
    }

    fn find_mesh_pod(&mut self, index: &Index) -> Option<&ObjectKey> {
        let is_valid = |key: &ObjectKey| index.known_pod(key).is_some_and(|pod| is_in_mesh(pod));
        if self.mesh_pod.take_if(|key| !is_valid(key)).is_some() {
            self.has_searched = false;
        }
        if self.mesh_pod.is_none() {
            self.mesh_pod = self.latest_mesh_pod.clone().filter(is_valid);
        }
        if self.mesh_pod.is_none() && !std::mem::replace(&mut self.has_searched, true) {
            self.mesh_pod = index.keys(Kind::Pod).into_iter().find(is_valid);
        }
        self.mesh_pod.as_ref()
    }

    pub(super) fn problem(&self) -> Option<String> {
        (!self.gaps.is_empty()).then(|| self.gaps.join("; "))
    }

    /// Adds the revisions, the gaps and their remedy to the status of the kind `MeshConfig`.
    pub(super) fn describe(&self, status: &mut FactsStatus, watches: &BTreeMap<WatchedCollection, WatchState>) {
        status.revisions.clone_from(&self.revisions);
        let problem = self.problem();
        let is_cause = |(watched, state): &(&WatchedCollection, &WatchState)| match (state, &problem) {
            (WatchState::Forbidden { .. }, _) => watched.kind == ObjectKind::Deployment,
            (WatchState::Withheld { .. }, Some(problem)) => self.may_cause(problem, watched),
            _ => false,
        };
        let mut causes: Vec<_> = watches.iter().filter(is_cause).collect();
        // Until istiod is found, the namespace of its ConfigMaps is only a guess.
        if self.revisions.is_empty() && causes.iter().any(|(watched, _)| watched.kind == ObjectKind::Deployment) {
            causes.retain(|(watched, _)| watched.kind == ObjectKind::Deployment);
        }
        for command in causes.iter().flat_map(|(watched, state)| watched.grant_commands(state)) {
            if !status.commands.contains(&command) {
                status.commands.push(command);
            }
        }
        let Some(problem) = problem else { return };
        // A failing watch can be the cause of a gap too.
        let cause = status.why.take().or_else(|| {
            let (watched, state) = causes.first()?;
            status.state = Some("forbidden".to_owned());
            (!problem.contains("forbidden")).then(|| format!("{watched}: {state}"))
        });
        status.why = Some(cause.map_or_else(|| problem.clone(), |cause| format!("{problem}; {cause}")));
    }

    /// Returns whether the objects of this watch could close a gap. Any user can create an istiod, so a ConfigMap that
    /// no pod needs must not lead to the advice to open its namespace.
    fn may_cause(&self, problem: &str, watched: &WatchedCollection) -> bool {
        match (watched.kind, &watched.scope) {
            (_, WatchScope::Object { namespace, .. })
                if namespace == DEFAULT_NAMESPACE && !self.has_default_namespace =>
            {
                false
            }
            (ObjectKind::ConfigMap, WatchScope::Object { namespace, name }) => {
                let is_revision_missing = problem.contains(&format!("/{name}) was not found"));
                self.revisions.is_empty() || is_revision_missing || problem.contains(&format!(" {namespace}/{name})"))
            }
            (kind, _) => kind == ObjectKind::Deployment,
        }
    }
}

fn describe_revision(index: &Index, revision: &Revision) -> String {
    let istiod = &revision.istiod;
    let deployment = if index.control_planes().any(|known| known.key == istiod.key) {
        let version = istiod.version.as_deref().unwrap_or("unknown");
        format!("Deployment {}, version {version}", istiod.key.name)
    } else {
        "no known Deployment".to_owned()
    };
    let shared = istiod.shared_config.as_ref().map_or_default(|name| format!(", shared ConfigMap {name}"));
    format!(
        "revision {} in namespace {}: {deployment}{shared}, root namespace {}",
        istiod.revision, istiod.key.namespace, revision.mesh.root_namespace
    )
}
