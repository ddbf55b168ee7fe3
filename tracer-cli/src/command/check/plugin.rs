//! The settings of the network plugin that conflict with Istio.

use super::finding::{Finding, FindingState};
use crate::command::install::survey::ClusterSurvey;
use serde::de::IgnoredAny;
use serde_json::Value;
use tracer_istio::mesh::facts::Fact;
use tracer_istio::mesh::plugin::{CILIUM_NAMESPACES, PluginConflict};
use tracer_kube::inspect::ClusterInspector;
use tracer_objects::{ClusterEvent, IstioInstallation, ObjectKind, lower};

const NAME: &str = "network plugin";
const FELIX_PATH: &str = "/apis/crd.projectcalico.org/v1/felixconfigurations/default";

/// Returns no finding for a cluster without Cilium and Calico.
pub(super) async fn check_plugin(cluster: &ClusterInspector, survey: &ClusterSurvey) -> Vec<Finding> {
    let of_cilium = CILIUM_NAMESPACES.map(|name| format!("/api/v1/namespaces/{name}/configmaps/cilium-config"));
    let mut findings = Vec::new();
    for (kind, group, paths) in [
        (ObjectKind::CiliumConfig, "cilium.io", &of_cilium[..]),
        (ObjectKind::FelixConfiguration, "crd.projectcalico.org", &[FELIX_PATH.to_owned()]),
    ] {
        let mut found = Vec::new();
        for path in paths {
            match cluster.get::<Value>(path).await {
                Ok(Some(object)) => {
                    let agents =
                        cluster.list::<IgnoredAny>("/apis/apps/v1/daemonsets", "k8s-app=istio-cni-node", "").await;
                    found =
                        judge(kind, &object, survey.has_ztunnel.clone().ok(), agents.ok().map(|all| !all.is_empty()));
                    break;
                }
                Err(why) if found.is_empty() && survey.api_groups.contains(group) => {
                    found.push(FindingState::Unknown.of(NAME, format!("cannot read its settings: {why}")));
                }
                _ => {}
            }
        }
        findings.append(&mut found);
    }
    findings
}

/// Judges one object. `None` means that it is unknown whether the cluster has that agent of Istio.
fn judge(kind: ObjectKind, object: &Value, has_ztunnel: Option<bool>, has_cni: Option<bool>) -> Vec<Finding> {
    let event = kind.decode(object).map(|object| ClusterEvent::Applied(Box::new(object)));
    let delta = event.ok().and_then(|event| lower(&event, &IstioInstallation::default()).ok()?);
    let Some(Fact::CiliumConfig(config) | Fact::FelixConfiguration(config)) = delta.as_ref().and_then(|own| own.fact())
    else {
        return vec![FindingState::Unknown.of(NAME, format!("cannot read its {}", kind.api_name()))];
    };
    let unread = delta.as_ref().and_then(|own| own.unread());
    let mut findings = Vec::from_iter(unread.map(|unread| FindingState::Unknown.of(NAME, unread.to_string())));
    for setting in &config.conflicts {
        let applies = match setting.conflict {
            PluginConflict::SocketBalancing => Some(true),
            PluginConflict::ExclusiveCni => has_ztunnel.filter(|has| *has).or(has_cni),
            PluginConflict::BpfMasquerade => has_ztunnel,
        };
        let state = if applies.is_some() { FindingState::Degraded } else { FindingState::Unknown };
        findings.extend((applies != Some(false)).then(|| state.of(NAME, setting.describe())));
    }
    if findings.is_empty() {
        let details = format!("{} {} has no known conflict with this Istio", kind.api_name(), config.key);
        findings.push(FindingState::Met.of(NAME, details));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use FindingState::{Degraded, Met, Unknown};
    use serde_json::json;

    #[test]
    fn warns_only_of_a_setting_that_this_istio_needs() {
        let (yes, no) = (Some(true), Some(false));
        for (key, value, has_ztunnel, has_cni, state) in [
            ("bpf-lb-sock", "true", no, no, Degraded),
            ("bpf-lb-sock", "false", yes, yes, Met),
            ("bpf-lb-sock", "maybe", no, no, Unknown),
            ("cni-exclusive", "true", no, no, Met),
            ("cni-exclusive", "true", no, yes, Degraded),
            ("cni-exclusive", "true", None, None, Unknown),
            ("enable-bpf-masquerade", "true", no, yes, Met),
            ("enable-bpf-masquerade", "true", yes, yes, Degraded),
        ] {
            let object =
                json!({"metadata": {"namespace": "kube-system", "name": "cilium-config"}, "data": {key: value}});
            let [finding] = &judge(ObjectKind::CiliumConfig, &object, has_ztunnel, has_cni)[..] else {
                panic!("{key}")
            };
            assert_eq!((finding.state, finding.details.contains(key)), (state, state != Met), "{finding:?}");
        }
    }
}
