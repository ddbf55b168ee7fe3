//! The connections that a pod needs besides its calls: to istiod and to the cluster's DNS. A policy that denies one of
//! them breaks the pod's calls later, or before the first SYN.

use super::{WireConnection, WireEnd};
use crate::mesh::facts::{Enrolment, Kind, ObjectKey, Pod, PolicyDirection, Transport};
use crate::mesh::index::Index;
use crate::net::Name;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The port on which istiod serves configuration and certificates.
pub(crate) const XDS_PORT: u16 = 15012;

/// The usual pods of the cluster's DNS: their namespace, a label, and their port.
const DNS_SERVERS: [(&str, &str, &str, u16); 2] = [
    ("kube-system", "k8s-app", "kube-dns", 53),
    ("openshift-dns", "dns.operator.openshift.io/daemonset-dns", "default", 5353),
];

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Lifeline {
    Istiod,
    Dns,
}

/// A pod that NetworkPolicies surely cut off from all pods of istiod, or of the cluster's DNS.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct CutLifeline {
    pub pod: ObjectKey,
    pub lifeline: Lifeline,
    pub port: u16,
    /// The policies that select the denying side, as text.
    pub policies: String,
}

impl CutLifeline {
    pub fn is_of_istiod(&self) -> bool {
        self.lifeline == Lifeline::Istiod
    }
}

impl Lifeline {
    pub(crate) const ALL: [Lifeline; 2] = [Lifeline::Istiod, Lifeline::Dns];

    /// Returns the label by which a server of this lifeline was found.
    pub(crate) fn server_label(self, server: &Pod) -> Option<(&'static str, &'static str)> {
        let dns = DNS_SERVERS.iter().find(|(namespace, ..)| server.key.namespace == *namespace);
        if self == Lifeline::Istiod { Some(("app", "istiod")) } else { dns.map(|(_, key, value, _)| (*key, *value)) }
    }
}

/// Returns the connections of a pod to each server of a lifeline. One working connection is enough.
///
/// If the facts lack the servers, the connections lead to unknown pods in their usual namespaces.
pub(crate) fn find_lifelines(index: &Index, pod: &Arc<Pod>, lifeline: Lifeline) -> Vec<WireConnection> {
    let (servers, namespace, port, transport) = match lifeline {
        _ if pod.host_network => return Vec::new(),
        Lifeline::Istiod if !matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Gateway) => return Vec::new(),
        Lifeline::Istiod => {
            let istiod = &index.revision_of(pod).istiod;
            let mut servers = find_pods(index, &istiod.key.namespace, "app", "istiod");
            let has_revision = |server: &&Arc<Pod>| server.labels.get("istio.io/rev") == Some(&istiod.revision);
            if servers.iter().any(has_revision) {
                servers.retain(has_revision);
            }
            // A managed or remote istiod runs outside the cluster, perhaps on another port.
            if servers.is_empty() && !index.has_object(Kind::ControlPlane, &istiod.key) {
                return Vec::new();
            }
            (servers, Some(istiod.key.namespace.clone()), XDS_PORT, Transport::Tcp)
        }
        Lifeline::Dns => {
            let mut found = DNS_SERVERS
                .iter()
                .map(|(name, key, value, port)| (find_pods(index, &(*name).into(), key, value), *port));
            let Some((servers, port)) = found.find(|(servers, _)| !servers.is_empty()) else {
                let guesses = DNS_SERVERS.iter().map(|(namespace, _, _, port)| {
                    let to = WireEnd::Unknown { ip: None, namespace: Some((*namespace).into()) };
                    let connection = WireConnection::tcp(WireEnd::of_pod(pod, None), to, *port);
                    WireConnection { transport: Transport::Udp, ..connection }
                });
                return guesses.collect();
            };
            (servers, None, port, Transport::Udp)
        }
    };
    let own_ip = pod.ips.first().copied();
    let mut ends: Vec<_> = servers.into_iter().map(|server| WireEnd::of_pod(server, own_ip)).collect();
    if ends.is_empty() {
        ends.push(WireEnd::Unknown { ip: None, namespace });
    }
    let from = WireEnd::of_pod(pod, None);
    ends.into_iter().map(|to| WireConnection { from: from.clone(), to, port, transport, by_node_port: false }).collect()
}

fn find_pods<'a>(index: &'a Index, namespace: &Name, key: &str, value: &str) -> Vec<&'a Arc<Pod>> {
    let is_server = |pod: &&Arc<Pod>| !pod.gone && pod.labels.get(key).is_some_and(|found| found == value);
    let mut pods: Vec<_> = index.pods_in(namespace).filter(is_server).collect();
    pods.sort_unstable_by(|a, b| a.key.name.cmp(&b.key.name));
    pods
}

/// Returns the lifelines of a pod that NetworkPolicies surely deny.
pub fn find_cut_lifelines(index: &Index, pod: &Arc<Pod>) -> Vec<CutLifeline> {
    let is_isolated = !index.selecting_policies(pod, PolicyDirection::Egress).is_empty();
    let find = |lifeline| {
        // Without egress policies, only the policies of istiod's namespace are worth a search for the servers.
        let istiod_namespace = &index.revision_of(pod).istiod.key.namespace;
        let is_guarded = || lifeline == Lifeline::Istiod && index.network_policies(istiod_namespace).next().is_some();
        if !is_isolated && !is_guarded() {
            return None;
        }
        let mut checks = find_lifelines(index, pod, lifeline).into_iter().map(|connection| connection.check(index));
        let first = checks.next()?;
        let side = first.denial().filter(|_| checks.all(|check| check.denial().is_some()))?;
        let (port, policies) = (first.connection.port, side.describe_policies());
        Some(CutLifeline { pod: pod.key.clone(), lifeline, port, policies })
    };
    Lifeline::ALL.into_iter().filter_map(find).collect()
}

/// Returns the cut lifelines of all known pods, for one pod of each workload.
pub fn find_all_cut_lifelines(index: &Index) -> Vec<CutLifeline> {
    if !index.has_network_policies() {
        return Vec::new();
    }
    let mut keys = index.keys(Kind::Pod);
    keys.sort_unstable();
    let mut seen = BTreeSet::new();
    let pods = keys.iter().filter_map(|key| index.known_pod(key)).filter(|pod| !pod.gone);
    let firsts = pods.filter(|pod| seen.insert((&pod.key.namespace, &pod.workload)));
    firsts.flat_map(|pod| find_cut_lifelines(index, pod)).collect()
}

impl fmt::Display for CutLifeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pod, lifeline, port, policies } = self;
        match lifeline {
            Lifeline::Istiod => write!(
                f,
                "the proxy of {pod} is cut off from istiod, so it gets no new configuration or certificate: {policies}, and no rule admits TCP port {port}"
            ),
            Lifeline::Dns => write!(
                f,
                "{pod} is cut off from the cluster's DNS, so its calls by name fail: {policies}, and no rule admits UDP port {port}"
            ),
        }
    }
}
