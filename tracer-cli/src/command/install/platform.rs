//! The platforms, and the marks by which a cluster shows its platform.

use super::survey::{ClusterNode, ClusterSurvey, OPENSHIFT_GROUP};
use clap::ValueEnum;
use std::fmt;

// The values of `--platform`, and of the chart's `platform`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Platform {
    Generic,
    Eks,
    Gke,
    GkeAutopilot,
    Aks,
    AksAutomatic,
    Openshift,
    Kind,
    K3s,
    Rke2,
    Talos,
    Minikube,
    DockerDesktop,
}

/// A property of a cluster that only one platform has.
#[derive(Clone, Copy)]
enum PlatformMark {
    ApiGroup(&'static str),
    /// A part of the version of the API server or of a kubelet.
    Version(&'static str),
    /// The beginning of the key of a node's label.
    NodeLabel(&'static str),
    NodeName(&'static str),
    Provider(&'static str),
    OsImage(&'static str),
    Namespace(&'static str),
}

/// The first mark that a cluster has decides. OpenShift comes first, because it also runs on the machines of the
/// clouds.
const MARKS: [(Platform, PlatformMark); 19] = {
    use PlatformMark::{ApiGroup, Namespace, NodeLabel, NodeName, OsImage, Provider, Version};
    [
        (Platform::Openshift, ApiGroup(OPENSHIFT_GROUP)),
        (Platform::Openshift, NodeLabel("node.openshift.io/")),
        (Platform::GkeAutopilot, NodeName("gk3-")),
        // Standard clusters can have this group too, so their nodes come first.
        (Platform::Gke, NodeName("gke-")),
        (Platform::GkeAutopilot, ApiGroup("auto.gke.io")),
        (Platform::Gke, Version("-gke.")),
        (Platform::Gke, NodeLabel("cloud.google.com/gke-")),
        (Platform::Eks, Version("-eks-")),
        (Platform::Eks, NodeLabel("eks.amazonaws.com/")),
        (Platform::Eks, ApiGroup("vpcresources.k8s.aws")),
        (Platform::Aks, NodeLabel("kubernetes.azure.com/")),
        (Platform::Aks, Namespace("aks-istio-system")),
        (Platform::Kind, Provider("kind://")),
        (Platform::K3s, Version("+k3s")),
        (Platform::Rke2, Version("+rke2")),
        (Platform::Talos, OsImage("Talos")),
        (Platform::Minikube, NodeLabel("minikube.k8s.io/")),
        (Platform::DockerDesktop, OsImage("Docker Desktop")),
        (Platform::Gke, ApiGroup("nodemanagement.gke.io")),
    ]
};

/// The systems that enforce SELinux with container-selinux by default, as the start of a node's `osImage`.
const SELINUX_SYSTEMS: [&str; 8] = [
    "Red Hat",
    "CentOS",
    "Rocky",
    "AlmaLinux",
    "Oracle Linux",
    "Fedora",
    "SUSE Linux Micro",
    "SUSE Linux Enterprise Micro",
];

impl Platform {
    /// Returns the platform of a cluster and a description of its mark, or `None` if the cluster has no known mark.
    pub(super) fn detect(survey: &ClusterSurvey) -> Option<(Self, String)> {
        MARKS.iter().find_map(|(platform, mark)| Some((*platform, mark.find(survey)?)))
    }

    /// Returns the reason why the platform does not run the daemon.
    pub(crate) fn describe_refusal(self) -> Option<String> {
        let (name, exemption, plain) = match self {
            Self::GkeAutopilot => ("GKE Autopilot", "an allowlist of the cluster admits the daemon", Self::Gke),
            Self::AksAutomatic => ("AKS Automatic", "its safeguards exclude mesh-tracer's namespace", Self::Aks),
            _ => return None,
        };
        Some(format!(
            "cannot install on {name}: it refuses the daemon's hostPath volumes and capabilities; if {exemption}, try \
             --platform={plain}"
        ))
    }
}

/// Returns the system of a node on which the daemon needs the SELinux type `spc_t`.
pub(super) fn find_selinux_system(nodes: &[ClusterNode]) -> Option<&str> {
    let mut systems = nodes.iter().map(|node| node.status.node_info.os_image.as_str());
    // Bottlerocket has a policy of its own, with other types.
    if systems.clone().any(|system| system.starts_with("Bottlerocket")) {
        return None;
    }
    systems.find(|system| SELINUX_SYSTEMS.iter().any(|name| system.starts_with(name)))
}

impl PlatformMark {
    /// Returns a description of the mark, if the cluster has it.
    fn find(self, survey: &ClusterSurvey) -> Option<String> {
        let any_node = |has_mark: &dyn Fn(&ClusterNode) -> bool| survey.known_nodes().iter().any(has_mark);
        match self {
            Self::ApiGroup(group) => survey.api_groups.contains(group).then(|| format!("the API group {group}")),
            Self::Version(part) => (survey.version.contains(part)
                || any_node(&|node| node.status.node_info.kubelet_version.contains(part)))
            .then(|| format!("a version with {part}")),
            Self::NodeLabel(start) => any_node(&|node| node.metadata.labels.keys().any(|key| key.starts_with(start)))
                .then(|| format!("node labels {start}*")),
            Self::NodeName(start) => {
                any_node(&|node| node.metadata.name.starts_with(start)).then(|| format!("nodes named {start}*"))
            }
            Self::Provider(start) => {
                any_node(&|node| node.spec.provider_id.starts_with(start)).then(|| format!("the provider {start}"))
            }
            Self::OsImage(start) => any_node(&|node| node.status.node_info.os_image.starts_with(start))
                .then(|| format!("nodes that run {start}")),
            Self::Namespace(name) => survey.namespace_labels(name).map(|_| format!("the namespace {name}")),
        }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn detects_each_platform() {
        let named = |name: &str| json!([{ "metadata": { "name": name } }]);
        let labelled = |key: &str| json!([{}, { "metadata": { "labels": { key: "a" } } }]);
        let system = |key: &str, value: &str| json!([{ "status": { "nodeInfo": { key: value } } }]);
        let cases: [(Value, &str, &str, Option<&str>); 15] = [
            (json!([{ "spec": { "providerID": "aws:///a/i-1" } }]), "v1.37.2", "", None),
            (json!([]), "v1.34.1-eks-113cf36", "", Some("eks")),
            (labelled("eks.amazonaws.com/compute-type"), "", "", Some("eks")),
            (json!([]), "v1.34.1-gke.100", "", Some("gke")),
            (labelled("cloud.google.com/gke-nodepool"), "", "", Some("gke")),
            (named("gke-a-pool-1"), "v1.34.1-gke.100", "auto.gke.io", Some("gke")),
            (named("gk3-a-pool-1"), "v1.34.1-gke.100", "", Some("gke-autopilot")),
            (json!([]), "v1.34.1-gke.100", "auto.gke.io", Some("gke-autopilot")),
            (labelled("kubernetes.azure.com/cluster"), "", "", Some("aks")),
            (labelled("kubernetes.azure.com/cluster"), "", "security.openshift.io", Some("openshift")),
            (json!([{ "spec": { "providerID": "kind://docker/kind/a" } }]), "", "", Some("kind")),
            (system("kubeletVersion", "v1.34.1+k3s1"), "", "", Some("k3s")),
            (json!([]), "v1.34.1+rke2r1", "", Some("rke2")),
            (system("osImage", "Talos (v1.14.0)"), "", "", Some("talos")),
            (labelled("minikube.k8s.io/name"), "", "", Some("minikube")),
        ];
        for (nodes, version, group, expected) in cases {
            let mut survey = ClusterSurvey::with_nodes(nodes.clone());
            survey.version = version.to_owned();
            survey.api_groups.insert(group.to_owned());
            let found = Platform::detect(&survey).map(|(platform, _)| platform.to_string());
            assert_eq!(found.as_deref(), expected, "{nodes} {version} {group}");
        }
    }
}
