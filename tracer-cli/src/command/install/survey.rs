//! Reads the parts of a cluster on which the installation depends.

use super::flags::is_dns_label;
use super::prometheus::Prometheus;
use super::selector::Labels;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tracer_kube::inspect::{ClusterInspector, InspectError};
use tracer_kube::watch::{FoundControlPlane, find_control_planes};

/// The name of the DaemonSet, of its ServiceAccount and of its roles, and the default for the namespace.
pub(crate) const NAME: &str = "mesh-tracer";
const PROMETHEUS_GROUP: &str = "monitoring.coreos.com";
pub(crate) const OPENSHIFT_GROUP: &str = "security.openshift.io";

/// A part of the cluster, or the reason why it is unreadable.
pub(crate) type Reading<T> = Result<T, String>;

/// The state of a cluster. The user may lack the permission for any of its parts.
pub(crate) struct ClusterSurvey {
    /// The API server's version, such as `v1.34.1-gke.100`.
    pub(crate) version: String,
    pub(crate) api_groups: BTreeSet<String>,
    pub(crate) nodes: Reading<Vec<ClusterNode>>,
    pub(crate) namespaces: Reading<BTreeMap<String, Labels>>,
    pub(crate) control_planes: Reading<Vec<FoundControlPlane>>,
    pub(crate) has_ztunnel: Reading<bool>,
    /// The address of the Service `kubernetes`, which has the cluster's first address family.
    pub(crate) service_address: Option<String>,
    /// The kinds of the Prometheus operator. Other monitoring systems install only some of them.
    pub(super) monitoring_kinds: BTreeSet<String>,
    pub(super) prometheuses: Reading<Vec<Prometheus>>,
    /// The namespace of the ServiceAccount that mesh-tracer's ClusterRole is bound to.
    pub(crate) bound_namespace: Option<String>,
    /// The namespace of the installation, whether it exists or not.
    pub(crate) namespace: String,
    /// The DaemonSet in `namespace`.
    pub(crate) daemon_set: Reading<Option<Value>>,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct ObjectMetadata {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) labels: Labels,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterNode {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: NodeSpec,
    pub(crate) status: NodeStatus,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct NodeSpec {
    #[serde(rename = "providerID")]
    pub(crate) provider_id: String,
    #[serde(rename = "podCIDRs")]
    pub(crate) pod_cidrs: Vec<String>,
    pub(crate) taints: Vec<NodeTaint>,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct NodeTaint {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) effect: String,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeStatus {
    pub(crate) node_info: NodeSystem,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeSystem {
    pub(crate) architecture: String,
    pub(crate) kernel_version: String,
    pub(crate) kubelet_version: String,
    pub(crate) os_image: String,
}

#[derive(Deserialize)]
struct NamedObject {
    metadata: ObjectMetadata,
}

impl ClusterSurvey {
    /// Reads the cluster. Fails only if discovery fails, which every user may read.
    pub(super) async fn read(cluster: &ClusterInspector, namespace: Option<&str>) -> Result<Self, InspectError> {
        let get = async |path: &str| cluster.get::<Value>(path).await.map(Option::unwrap_or_default);
        let (version, groups, nodes, namespaces, control_planes, ztunnels, service, binding) = tokio::join!(
            get("/version"),
            get("/apis"),
            cluster.list("/api/v1/nodes", "", ""),
            cluster.list::<NamedObject>("/api/v1/namespaces", "", ""),
            find_control_planes(cluster.connection()),
            cluster.list::<IgnoredAny>("/apis/apps/v1/daemonsets", "", "metadata.name=ztunnel"),
            get("/api/v1/namespaces/default/services/kubernetes"),
            get("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/mesh-tracer"),
        );
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let groups = groups?;
        let api_groups: BTreeSet<_> = items(&groups["groups"]).filter_map(|group| text(&group["name"])).collect();
        let binding = binding.unwrap_or_default();
        let account = items(&binding["subjects"]).find(|subject| subject["name"] == NAME);
        let bound_namespace = account.and_then(|account| text(&account["namespace"])).filter(|name| is_dns_label(name));
        let namespace = namespace.or(bound_namespace.as_deref()).unwrap_or(NAME).to_owned();
        let daemon_set = cluster.get(&format!("/apis/apps/v1/namespaces/{namespace}/daemonsets/{NAME}")).await;
        let monitoring = if api_groups.contains(PROMETHEUS_GROUP) {
            get(&format!("/apis/{PROMETHEUS_GROUP}/v1")).await?
        } else {
            Value::Null
        };
        let monitoring_kinds: BTreeSet<_> =
            items(&monitoring["resources"]).filter_map(|item| text(&item["kind"])).collect();
        let prometheuses = if monitoring_kinds.contains("Prometheus") {
            cluster.list(&format!("/apis/{PROMETHEUS_GROUP}/v1/prometheuses"), "", "").await
        } else {
            Ok(Vec::new())
        };
        let by_name = |NamedObject { metadata }| (metadata.name, metadata.labels);
        Ok(Self {
            version: text(&version?["gitVersion"]).unwrap_or_default(),
            api_groups,
            nodes: nodes.map_err(|error| format!("cannot list the nodes: {error}")),
            namespaces: namespaces
                .map(|all| all.into_iter().map(by_name).collect())
                .map_err(|error| format!("cannot list the namespaces: {error}")),
            control_planes: control_planes.map_err(|error| error.to_string()),
            has_ztunnel: ztunnels
                .map(|all| !all.is_empty())
                .map_err(|error| format!("cannot look for ztunnel: {error}")),
            service_address: service.ok().and_then(|service| text(&service["spec"]["clusterIP"])),
            monitoring_kinds,
            prometheuses: prometheuses.map_err(|error| format!("cannot list the Prometheus objects: {error}")),
            bound_namespace,
            namespace,
            daemon_set: daemon_set.map_err(|error| format!("cannot read the DaemonSet: {error}")),
        })
    }

    /// Returns the nodes, or none if they are unreadable.
    pub(crate) fn known_nodes(&self) -> &[ClusterNode] {
        self.nodes.as_deref().unwrap_or_default()
    }

    /// Returns the labels of a namespace that is known to exist.
    pub(crate) fn namespace_labels(&self, name: &str) -> Option<&Labels> {
        self.namespaces.as_ref().ok()?.get(name)
    }
}

#[cfg(test)]
impl ClusterSurvey {
    /// Returns a cluster that has only these nodes.
    pub(crate) fn with_nodes(nodes: Value) -> Self {
        Self {
            version: "v1.37.2".to_owned(),
            api_groups: BTreeSet::new(),
            nodes: Ok(serde_json::from_value(nodes).unwrap()),
            namespaces: Ok(BTreeMap::new()),
            control_planes: Ok(Vec::new()),
            has_ztunnel: Ok(false),
            service_address: None,
            monitoring_kinds: BTreeSet::new(),
            prometheuses: Ok(Vec::new()),
            bound_namespace: None,
            namespace: NAME.to_owned(),
            daemon_set: Ok(None),
        }
    }
}

impl ClusterNode {
    /// Returns the reason why no daemon can run on this kind of node. The DaemonSet's default node selector and
    /// affinity exclude the same nodes.
    pub(crate) fn find_exclusion(&self) -> Option<String> {
        let label = |key| self.metadata.labels.get(key).map(String::as_str);
        match (label("eks.amazonaws.com/compute-type"), label("type"), label("kubernetes.io/os")) {
            (Some("fargate"), ..) => Some("Fargate runs no DaemonSets".to_owned()),
            (_, Some("virtual-kubelet"), _) => Some("a virtual node runs no DaemonSets".to_owned()),
            (.., Some(system)) if system != "linux" => Some(format!("it runs {system}, and the daemon needs Linux")),
            _ => None,
        }
    }
}

/// Returns the items of a JSON array. Any other value has none.
pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
