//! Finds the tool or controller that writes an object.

use super::values::to_name;
use crate::object::Metadata;
use tracer_istio::mesh::facts::Manager;

/// Returns the manager that reverts a manual change first. An operator's objects often have Helm's label too, and so do
/// the objects of a chart that Argo CD or Flux installs.
pub(super) fn find_manager(metadata: &Metadata) -> Option<Manager> {
    let Metadata { labels, annotations, owner_references, .. } = metadata;
    // A pod, such as Spark's driver, owns objects only so that they are deleted with it.
    let owners = owner_references.iter().filter(|owner| owner.kind != "Pod");
    if let Some(owner) = owners.min_by_key(|owner| !owner.controller) {
        return Some(Manager::Owner(to_name(&format!("{} {}", owner.kind, owner.name))));
    }
    if annotations.get("argocd.argoproj.io/tracking-id").is_some() || labels.contains_key("argocd.argoproj.io/instance")
    {
        return Some(Manager::ArgoCd);
    }
    if labels.contains_key("kustomize.toolkit.fluxcd.io/name") || labels.contains_key("helm.toolkit.fluxcd.io/name") {
        return Some(Manager::Flux);
    }
    let release = annotations.get("meta.helm.sh/release-name");
    match labels.get("app.kubernetes.io/managed-by").map(String::as_str) {
        Some("Helm") => Some(Manager::Helm(release.map(to_name))),
        _ if release.is_some() || labels.get("heritage").is_some_and(|by| by == "Helm") => {
            Some(Manager::Helm(release.map(to_name)))
        }
        None | Some("" | "kubectl") => None,
        Some(other) => Some(Manager::Other(to_name(other))),
    }
}
