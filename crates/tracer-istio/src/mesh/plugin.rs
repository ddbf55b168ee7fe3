//! The effects of the network plugin's settings on Istio (`docs/plugins.md`).

pub use super::facts::{PluginConflict, PluginSetting};

use super::enrolment::awaits_capture;
use super::facts::{Enrolment, Kind, Pod};
use super::index::Index;
use crate::net::Name;
use std::collections::BTreeMap;

impl PluginSetting {
    /// Names the setting and its effect.
    pub fn describe_effect(&self) -> String {
        let effect = match self.conflict {
            PluginConflict::SocketBalancing => "connect() replaces a Service's address before the mesh's proxy sees it",
            PluginConflict::ExclusiveCni => {
                "Cilium removes istio-cni from each node's CNI configuration, and new pods may not be captured"
            }
            PluginConflict::BpfMasquerade => "the kubelet's probes of pods in ambient mode may get no answer",
        };
        format!("{}, so {effect}", self.found)
    }

    /// Names the setting, its effect and the value to set, without a full stop.
    pub fn describe(&self) -> String {
        format!("{}; set {}", self.describe_effect(), self.repair)
    }
}

/// Returns the settings that can keep such a pod from starting, or from being captured.
pub fn find_pod_conflicts<'i>(index: &'i Index, pod: &Pod) -> impl Iterator<Item = &'i PluginSetting> {
    index.plugin_conflicts().filter(move |setting| match (setting.conflict, &*pod.enrolment) {
        (PluginConflict::BpfMasquerade | PluginConflict::ExclusiveCni, Enrolment::Ambient(_)) => true,
        (PluginConflict::ExclusiveCni, Enrolment::Sidecar(_)) => index.has_istio_cni(),
        (PluginConflict::ExclusiveCni, _) => awaits_capture(index, pod),
        _ => false,
    })
}

/// Returns the results of [`find_pod_conflicts`] for all known and `coming` pods, by their namespace.
pub fn find_all_conflicts(index: &Index, coming: &[Pod]) -> BTreeMap<(PluginConflict, Name), PluginSetting> {
    let keys = if index.plugin_conflicts().next().is_some() { index.keys(Kind::Pod) } else { Vec::new() };
    let mut found = BTreeMap::new();
    for pod in
        keys.iter().filter_map(|key| index.known_pod(key)).map(AsRef::as_ref).chain(coming).filter(|pod| !pod.gone)
    {
        for setting in find_pod_conflicts(index, pod) {
            found.insert((setting.conflict, pod.key.namespace.clone()), setting.clone());
        }
    }
    found
}

/// Returns a sentence for each object with settings that may not be read, and whether its plugin is known to run.
pub fn describe_withheld_settings(index: &Index) -> impl Iterator<Item = (String, bool)> {
    Kind::PLUGIN_SETTINGS.into_iter().filter(|kind| index.is_withheld(*kind)).map(|kind| {
        let is_agent = |pod: &Pod| pod.labels.get("k8s-app").is_some_and(|app| *app == "cilium");
        // Only a cluster with Calico serves the other kind at all.
        let (object, is_installed) = match kind {
            Kind::CiliumConfig => (
                "ConfigMap cilium-config",
                CILIUM_NAMESPACES.iter().any(|name| index.known_pods_in(name).any(|pod| is_agent(pod))),
            ),
            _ => ("FelixConfiguration default", true),
        };
        (format!("{object} may not be read, so the network plugin is assumed to suit Istio"), is_installed)
    })
}

/// The namespaces in which Cilium's ConfigMap counts. Any tenant can create one of that name elsewhere.
pub const CILIUM_NAMESPACES: [&str; 3] = ["kube-system", "cilium-system", "cilium"];
