//! Completes facts as the cluster's controllers would: pods from workloads, sidecars from labels, addresses, and
//! endpoints from selectors. Pods and EndpointSlices that are among the facts are never replaced.
//!
//! | module | job |
//! |---|---|
//! | `workload` | reads the manifest of a workload, and names its pods |
//! | `webhooks` | decides which revision injects a pod, if any does |
//! | `injection` | turns a pod template into a pod, as Istio's webhook and CNI agent do |
//! | `gateway` | the Deployment and the Service that istiod creates for a Gateway |
//! | `endpoints` | EndpointSlices from selectors and from `Endpoints` objects |
//! | `assumptions` | what was assumed, as sentences for an answer |

mod assumptions;
mod endpoints;
mod gateway;
mod injection;
mod webhooks;
mod workload;

pub use assumptions::Assumptions;
pub(crate) use gateway::is_deployed_by_istiod;
pub use gateway::{GatewayDeployment, is_gateway};
pub use injection::{DerivedPod, Injector, STAND_IN_NAMESPACE, has_mesh_label};
pub use workload::{
    InvalidWorkload, MAX_STATEFUL_PODS, WorkloadManifest, find_template_pointer, find_workload_ref,
    lacks_referenced_template,
};

use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use tracer_istio::assumed::{ASSUMED_NODES, AssumedAddresses};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, Node, ObjectKey, Service, ServiceKind, Workload};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Ktime, Name};

/// The kinds of the objects that `complete_facts` can use.
pub const KINDS: &[&str] = &[
    "CloneSet",
    "CronJob",
    "DaemonSet",
    "Deployment",
    "DeploymentConfig",
    "Endpoints",
    "Job",
    "Pod",
    "ReplicaSet",
    "ReplicationController",
    "Rollout",
    "StatefulSet",
];

/// Returns whether `complete_facts` uses this object.
pub fn is_needed(object: &Value) -> bool {
    find_template_pointer(object).is_some() && !workload::is_created_pod(object) || endpoints::is_endpoints(object)
}

/// Adds to `index` what the cluster would make of `objects` and of the Services. Objects for which [`is_needed`]
/// and [`is_gateway`] are false are ignored. If an object occurs twice, the last one counts.
pub fn complete_facts<'o>(index: &mut Index, at: Ktime, objects: impl IntoIterator<Item = &'o Value>) -> Assumptions {
    let mut assumptions = Assumptions::default();
    let (mut workloads, mut listed, mut gateways) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
    for object in objects.into_iter().filter(|object| is_needed(object) || is_gateway(object)) {
        match WorkloadManifest::read(object) {
            _ if is_gateway(object) => {
                gateways.extend(GatewayDeployment::read(object).map(|own| (own.gateway.clone(), own)));
            }
            Ok(Some(manifest)) => drop(workloads.insert((manifest.key.clone(), manifest.kind), manifest)),
            Ok(None) => listed.push(object),
            Err(invalid) => assumptions.invalid.push(invalid),
        }
    }
    for deployment in gateways.into_values() {
        let manifest = deploy_gateway(index, at, deployment, workloads.values());
        workloads.extend(manifest.map(|manifest| ((manifest.key.clone(), manifest.kind), manifest)));
    }
    let mut addresses = AssumedAddresses::default();
    assign_cluster_ips(index, at, &mut addresses, &mut assumptions);
    let has_owner_here = |manifest: &&WorkloadManifest| {
        manifest.owner.as_ref().is_some_and(|Workload { kind, name }| {
            let key = ObjectKey { namespace: manifest.key.namespace.clone(), name: name.clone() };
            KINDS.iter().any(|known| *kind == *known && workloads.contains_key(&(key.clone(), *known)))
        })
    };
    let manifests: Vec<&WorkloadManifest> = workloads.values().filter(|manifest| !has_owner_here(manifest)).collect();
    if !manifests.is_empty() {
        add_pods(index, at, &manifests, &mut addresses, &mut assumptions);
    }
    endpoints::add_slices(index, at, &listed, &mut assumptions);
    assumptions
}

/// Adds the Service of a Gateway if it is missing. Returns its Deployment if its pods are missing.
fn deploy_gateway<'w>(
    index: &mut Index,
    at: Ktime,
    deployment: GatewayDeployment,
    mut workloads: impl Iterator<Item = &'w WorkloadManifest>,
) -> Option<WorkloadManifest> {
    let ObjectKey { namespace, name } = &deployment.gateway;
    // A dump with the pods of a namespace shows what istiod has really deployed there.
    if !deployment.is_deployed(index)
        || deployment.workload.is_from_cluster && index.pods_in(namespace).next().is_some()
    {
        return None;
    }
    if let Some(service) =
        deployment.update_service(index).filter(|_| index.service(&deployment.workload.key).is_none())
    {
        index.apply(at, &service);
    }
    let has_pods = index.pods_in(namespace).any(|pod| pod.gateway_name() == Some(name));
    (!has_pods && !workloads.any(|other| deployment.is_run_by(other))).then_some(deployment.workload)
}

fn assign_cluster_ips(index: &mut Index, at: Ktime, addresses: &mut AssumedAddresses, assumptions: &mut Assumptions) {
    let mut keys = index.keys(Kind::Service);
    keys.retain(|key| index.service(key).is_some_and(|service| service.addresses.is_empty()));
    keys.sort();
    for key in keys {
        let Some(service) = index.service(&key).and_then(|service| service.to_service()) else { continue };
        if !matches!(service.kind, ServiceKind::ClusterIp(_)) {
            continue;
        }
        let kind = ServiceKind::ClusterIp(addresses.next_cluster_ip().into_iter().collect());
        let delta = index.keep_unread(Fact::Service(Service { kind, ..service }));
        index.apply(at, &delta);
        assumptions.has_cluster_ips = true;
    }
}

/// The pods that the facts had before the derivation.
struct KnownPods {
    /// The namespaces in which the facts have a pod that the cluster has created.
    namespaces: HashSet<Name>,
    /// The workloads with a pod that has not ended, and their namespaces.
    workloads: HashSet<(Name, Workload)>,
    /// Pods that are missing from the facts, but that an EndpointSlice lists.
    listed: BTreeMap<ObjectKey, (IpAddr, bool)>,
}

impl KnownPods {
    fn new(index: &Index, manifests: &[&WorkloadManifest]) -> Self {
        let bare: HashSet<&ObjectKey> = manifests.iter().filter(|own| own.kind == "Pod").map(|own| &own.key).collect();
        let keys = index.keys(Kind::Pod);
        let pods = || keys.iter().filter(|key| !bare.contains(key)).filter_map(|key| index.known_pod(key));
        let running = pods().filter(|pod| !pod.gone);
        Self {
            namespaces: pods().map(|pod| pod.key.namespace.clone()).collect(),
            workloads: running.map(|pod| (pod.key.namespace.clone(), pod.workload.clone())).collect(),
            listed: index.find_missing_endpoint_pods(),
        }
    }

    /// Returns whether the facts already show all pods of the workload, even if it has none.
    fn covers(&self, manifest: &WorkloadManifest) -> bool {
        self.workloads.contains(&(manifest.key.namespace.clone(), manifest.workload()))
            || manifest.is_from_cluster && self.namespaces.contains(&manifest.key.namespace)
    }

    /// Returns the names of the workload's pods. An EndpointSlice has their real names, if it lists any.
    fn name_pods(&self, manifest: &WorkloadManifest) -> Vec<Name> {
        let ObjectKey { namespace, name } = &manifest.key;
        let after = self.listed.range(manifest.key.clone()..).map(|(key, _)| key);
        let similar = after.take_while(|key| key.namespace == *namespace && key.name.starts_with(name.as_str()));
        let listed: Vec<Name> = similar.map(|key| key.name.clone()).filter(|pod| manifest.can_name(pod)).collect();
        if listed.is_empty() { manifest.name_pods() } else { listed }
    }
}

fn add_pods(
    index: &mut Index,
    at: Ktime,
    manifests: &[&WorkloadManifest],
    addresses: &mut AssumedAddresses,
    assumptions: &mut Assumptions,
) {
    let (known, injector) = (KnownPods::new(index, manifests), Injector::new(index));
    let nodes = ASSUMED_NODES.map(|name| (tracer_text::object_name(name), addresses.next_node_address()));
    let mut used_nodes = HashMap::new();
    for manifest in manifests.iter().filter(|manifest| !known.covers(manifest)) {
        let namespace = index.namespace(&manifest.key.namespace).map(|namespace| namespace.labels.clone());
        for (name, (node, node_ip)) in known.name_pods(manifest).into_iter().zip(nodes.iter().cycle()) {
            let key = ObjectKey { namespace: manifest.key.namespace.clone(), name };
            if manifest.kind != "Pod" && index.known_pod(&key).is_some() {
                continue;
            }
            let mut derived = injector.create_pod(manifest, &key.name, namespace.as_ref());
            let (ip, ready) = match known.listed.get(&key) {
                Some((ip, ready)) => (Some(*ip), *ready),
                None if derived.pod.host_network => (*node_ip, true),
                None => (addresses.next_pod_ip(), true),
            };
            if ip.is_none() {
                assumptions.invalid.push(manifest.invalid("the manifests have more pods than can be assumed"));
                break;
            }
            (derived.pod.ips, derived.pod.ready, derived.pod.node) = (ip.into_iter().collect(), ready, node.clone());
            used_nodes.insert(node, node_ip);
            assumptions.add_pod(manifest, &derived);
            index.apply(at, &derived.into_delta());
        }
    }
    for (name, ip) in used_nodes {
        let node = Node {
            name: name.clone(),
            addresses: ip.iter().copied().collect(),
            pod_cidrs: [].into_iter().collect(),
            kubelet_minor: None,
            locality: None,
        };
        index.apply(at, &Delta::Upsert(Box::new(Fact::Node(node))));
    }
}
