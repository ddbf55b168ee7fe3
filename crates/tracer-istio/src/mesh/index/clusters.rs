//! The place of this cluster in the mesh (`docs/clusters.md`): whether there may be others, which Services they share,
//! and the labels with which istiod marks where a workload runs.

use super::Index;
use crate::assumed::ASSUMED_NODES;
use crate::mesh::facts::{Labels, MeshConfig, Pod};
use crate::mesh::hosts::is_subset_of;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::net::Name;

/// The label with the network of a workload. On istiod's namespace, it is the default of the cluster.
const NETWORK_LABEL: &str = "topology.istio.io/network";
const CLUSTER_LABEL: &str = "topology.istio.io/cluster";
const NODE_LABEL: &str = "kubernetes.io/hostname";
/// The labels for the three parts of a locality.
const LOCALITY_LABELS: [&str; 3] =
    ["topology.kubernetes.io/region", "topology.kubernetes.io/zone", "topology.istio.io/subzone"];

impl Index {
    pub(crate) fn is_remote_cluster(&self) -> bool {
        self.revisions.remote_istiod.is_some()
    }

    /// Returns whether the control plane is set up for several clusters. Only its Secrets show whether there are any.
    pub fn may_span_clusters(&self) -> bool {
        self.main_revision().istiod.may_span_clusters || self.is_remote_cluster() || self.network().is_some()
    }

    /// Returns the default network of this cluster's pods.
    pub(crate) fn network(&self) -> Option<&Name> {
        self.namespace(&self.main_revision().istiod.key.namespace)?.labels.get(NETWORK_LABEL)
    }

    pub(crate) fn cluster_id(&self) -> Option<&Name> {
        self.main_revision().istiod.cluster_id.as_ref()
    }

    /// Returns whether a proxy may get endpoints of other clusters for a Service, or for its subset with these labels.
    pub(crate) fn may_have_remote_endpoints(
        &self,
        mesh: &MeshConfig,
        service: &RegistryService,
        subset: Option<&Labels>,
    ) -> bool {
        let cluster = subset.and_then(|labels| labels.get(CLUSTER_LABEL));
        self.may_span_clusters()
            && service.registry == ServiceRegistry::Kubernetes
            && cluster.is_none_or(|cluster| Some(cluster) != self.cluster_id())
            && !self.is_cluster_local(mesh, service)
    }

    /// Returns whether the endpoints of a subset are on this cluster's network, or `None` if they may be on any.
    pub(crate) fn is_on_own_network(&self, subset: Option<&Labels>) -> Option<bool> {
        Some(subset?.get(NETWORK_LABEL)? == self.network()?)
    }

    /// Returns whether the most specific host of `serviceSettings`, or of istiod's defaults, has `clusterLocal`
    /// (`ClusterLocalHosts`).
    pub(crate) fn is_cluster_local(&self, mesh: &MeshConfig, service: &RegistryService) -> bool {
        let (key, host) = (&service.key, &*service.hostname);
        let default = match (&*key.namespace, &*key.name) {
            _ if *key == self.main_revision().istiod.key => Some(host.to_owned()),
            ("default", "kubernetes") => Some(host.to_owned()),
            ("kube-system", _) => Some(format!("*.kube-system{}", self.domain().suffix())),
            _ => None,
        };
        let written = mesh.cluster_local.iter().map(|(own, is_local)| (&**own, *is_local));
        // One exception within a default removes that whole default.
        let is_kept = |default: &&str| written.clone().all(|(own, is_local)| is_local || !is_subset_of(own, default));
        let default = default.as_deref().filter(is_kept).map(|own| (own, true));
        let matching = written.chain(default).filter(|(own, _)| is_subset_of(host, own));
        matching.max_by_key(|(own, _)| (*own == host, own.len())).is_some_and(|(_, is_local)| is_local)
    }

    /// Compares a selector with a workload's own `labels`, and with those that istiod adds (`AugmentLabels`). The error
    /// is the key of a label that decides, and whose value the facts do not show.
    pub(crate) fn selects_workload<'s>(
        &self,
        selector: &'s Labels,
        pod: Option<&Pod>,
        labels: Option<&Labels>,
    ) -> Result<bool, &'s Name> {
        let mut result = Ok(true);
        for (key, wanted) in selector.iter() {
            let own = labels.and_then(|labels| labels.get(key));
            let added = if key == NETWORK_LABEL && own.is_some() { Some("") } else { self.find_added_label(key, pod) };
            match added {
                None if own.is_none() => result = Err(key),
                None | Some("") if own == Some(wanted) => {}
                Some(added) if !added.is_empty() && wanted == added => {}
                _ => return Ok(false),
            }
        }
        result
    }

    /// Returns whether the `sourceLabels` of a route are known to select a proxy.
    pub(crate) fn selects_proxy(&self, selector: &Labels, pod: &Pod) -> bool {
        self.selects_workload(selector, Some(pod), Some(&pod.labels)) == Ok(true)
    }

    /// Returns the value that istiod sets for a label. It is empty if istiod sets none, and `None` if it is unknown.
    fn find_added_label<'a>(&'a self, key: &str, pod: Option<&'a Pod>) -> Option<&'a str> {
        if let Some(part) = LOCALITY_LABELS.iter().position(|own| *own == key) {
            let Pod { labels, node, .. } = pod?;
            let own = labels.get("topology.istio.io/locality").or_else(|| labels.get("istio-locality"));
            let mut parts = match own.filter(|own| !own.is_empty()) {
                Some(own) => own.split('.'),
                None => self.nodes.get(node)?.locality.as_ref()?.split('/'),
            };
            return Some(parts.nth(part).unwrap_or_default());
        }
        match (key, pod) {
            (CLUSTER_LABEL, _) => self.cluster_id().map(Name::as_str),
            // `meshNetworks` and the field `network` of a WorkloadEntry are not read.
            (NETWORK_LABEL, _) => pod.and(self.network()).map(Name::as_str),
            (NODE_LABEL, Some(pod)) => {
                Some(&*pod.node).filter(|node| !node.is_empty() && !ASSUMED_NODES.contains(node))
            }
            _ => Some(""),
        }
    }
}
