//! The connections that a pod needs besides its calls: to istiod and to the cluster's DNS. A policy that denies one of
//! them breaks the pod's calls later, or before the first SYN.

use super::{SideCheck, SideDecision, WireCheck, WireConnection, WireEnd, describe_dns_filter};
use crate::mesh::facts::{Enrolment, Kind, NetworkPeer, ObjectKey, PeerCondition, Pod, PolicyDirection, Transport};
use crate::mesh::index::Index;
use crate::net::Name;
use crate::verdict::Cause;
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The port on which istiod serves configuration and certificates.
pub(crate) const XDS_PORT: u16 = 15012;

const DNS_PORT: u16 = 53;

/// The usual pods of the cluster's DNS: their namespace, a label, and their port.
const DNS_SERVERS: [(&str, &str, &str, u16); 2] = [
    ("kube-system", "k8s-app", "kube-dns", DNS_PORT),
    ("openshift-dns", "dns.operator.openshift.io/daemonset-dns", "default", 5353),
];

/// The usual address of NodeLocal DNSCache.
const DNS_CACHE: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 20, 10));
/// The largest number of link-local addresses in the policies of a pod that are tried as that of the cache.
const MAX_CACHE_ADDRESSES: usize = 16;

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
    /// `PolicyEgress` or `PolicyIngress`, by the denying side.
    pub cause: Cause,
    /// The policies that select the denying side, as text.
    pub policies: String,
}

pub(crate) enum LifelineFault {
    Cut(CutLifeline),
    /// A sentence that names the rule which decides, and is not simulated.
    Doubt(String),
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
            // An istiod that the facts lack may run anywhere. A managed one is outside the cluster, on the port of HTTPS.
            let is_missing = servers.is_empty() && !index.has_object(Kind::ControlPlane, &istiod.key);
            let revision = pod.revision().unwrap_or(&istiod.revision);
            let port = if is_missing && revision.starts_with("asm-managed") { 443 } else { XDS_PORT };
            (servers, (!is_missing).then(|| istiod.key.namespace.clone()), port, Transport::Tcp)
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
            let mut served = servers[0].ips.iter().flat_map(|ip| index.services_with_endpoint(*ip));
            let target = served.find(|(_, own, _)| own.number == DNS_PORT && own.is_datagram());
            (servers, None, target.map_or(port, |(.., target)| target), Transport::Udp)
        }
    };
    let own_ip = pod.ips.first().copied();
    let mut ends: Vec<_> = servers.into_iter().map(|server| WireEnd::of_pod(server, own_ip)).collect();
    if ends.is_empty() {
        ends.push(WireEnd::Unknown { ip: None, namespace });
    }
    let from = WireEnd::of_pod(pod, None);
    ends.into_iter().map(|to| WireConnection { from: from.clone(), to, port, transport, node_port: None }).collect()
}

fn find_pods<'a>(index: &'a Index, namespace: &Name, key: &str, value: &str) -> Vec<&'a Arc<Pod>> {
    let is_server = |pod: &&Arc<Pod>| !pod.gone && pod.labels.get(key).is_some_and(|found| found == value);
    let mut pods: Vec<_> = index.pods_in(namespace).filter(is_server).collect();
    pods.sort_unstable_by(|a, b| a.key.name.cmp(&b.key.name));
    pods
}

/// Returns a pod of NodeLocal DNSCache.
fn find_dns_cache(index: &Index) -> Option<&Arc<Pod>> {
    find_pods(index, &"kube-system".into(), "k8s-app", "node-local-dns").first().copied()
}

pub(crate) fn has_dns_cache(index: &Index) -> bool {
    find_dns_cache(index).is_some()
}

/// Returns whether a policy may admit the pod to NodeLocal DNSCache, or `None` if the cluster has no such cache.
///
/// The cache listens on the pod's node: on a link-local address, which the facts lack, and with kube-proxy's iptables
/// mode also on the address of kube-dns. With Cilium, it is an ordinary pod.
fn may_reach_dns_cache(index: &Index, pod: &Arc<Pod>) -> Option<bool> {
    let cache = find_dns_cache(index)?;
    let policies = index.selecting_policies(pod, PolicyDirection::Egress);
    let rules = policies.iter().flat_map(|policy| policy.egress.iter().flatten());
    let link_local = rules.flat_map(|rule| &rule.peers).filter_map(|peer| match peer {
        NetworkPeer::Block { cidr, .. } | NetworkPeer::Matching(PeerCondition::Range(cidr)) => {
            Some(cidr.addr()).filter(|ip| matches!(ip, IpAddr::V4(ip) if ip.is_link_local()))
        }
        NetworkPeer::Pods { .. } | NetworkPeer::Matching(_) => None,
    });
    let service = index.service(&ObjectKey { namespace: "kube-system".into(), name: "kube-dns".into() });
    let of_service = service.into_iter().flat_map(|service| &service.addresses).map(ipnet::IpNet::addr);
    // The metadata service of a cloud has a link-local address too.
    let link_local = link_local.filter(|ip| *ip != Ipv4Addr::new(169, 254, 169, 254)).take(MAX_CACHE_ADDRESSES);
    let addresses = [DNS_CACHE].into_iter().chain(of_service).chain(link_local).map(WireEnd::Outside);
    let mut ends = addresses.chain((!cache.host_network).then(|| WireEnd::of_pod(cache, None)));
    Some(ends.any(|to| {
        let connection = WireConnection::tcp(WireEnd::of_pod(pod, None), to, DNS_PORT);
        WireConnection { transport: Transport::Udp, ..connection }
            .check(index)
            .sides
            .iter()
            .all(|side| !side.is_denied() && !side.has_unknown_rule())
    }))
}

/// Returns whether the pod may reach NodeLocal DNSCache, and the cache a server of the cluster's DNS.
fn may_resolve_by_cache(index: &Index, pod: &Arc<Pod>) -> bool {
    let is_served = |cache: &Arc<Pod>| {
        find_lifelines(index, pod, Lifeline::Dns).into_iter().any(|own| {
            let from = WireEnd::of_pod(cache, own.to.ip());
            // A node's network is mostly a doubt, which counts only if a rule may admit its address.
            let address = from.ip().filter(|_| cache.host_network).map_or_else(|| from.clone(), WireEnd::Outside);
            [Transport::Tcp, Transport::Udp].into_iter().any(|transport| {
                let check =
                    |from: &WireEnd| WireConnection { from: from.clone(), transport, ..own.clone() }.check(index);
                let is_admitted = |side: &SideCheck<'_>| !side.may_deny() || side.has_unknown_rule();
                let is_local = |side: &SideCheck<'_>| side.decision == SideDecision::FromOwnNode;
                check(&from).sides.iter().all(|side| is_admitted(side) && !is_local(side))
                    || check(&address).denial().is_none()
            })
        })
    };
    may_reach_dns_cache(index, pod) == Some(true) && find_dns_cache(index).is_some_and(is_served)
}

/// Returns whether NetworkPolicies admit a pod to the pods of the cluster's DNS, but not to NodeLocal DNSCache. The
/// network plugin and the kubelet's settings then decide whether it can resolve names.
pub fn is_cut_off_from_dns_cache(index: &Index, pod: &Arc<Pod>) -> bool {
    !pod.host_network
        && !index.selecting_policies(pod, PolicyDirection::Egress).is_empty()
        && may_reach_dns_cache(index, pod) == Some(false)
        && find_cut_lifelines(index, pod).iter().all(CutLifeline::is_of_istiod)
}

pub fn describe_closed_dns_cache(client: &impl fmt::Display) -> String {
    format!(
        "NetworkPolicies admit {client} to the pods of kube-dns, but not to NodeLocal DNSCache, such as {DNS_CACHE}:53"
    )
}

/// Returns whether the pod or the servers may have policies, so that a search for the servers is worth its time.
fn is_guarded(index: &Index, pod: &Pod, lifeline: Lifeline) -> bool {
    !index.selecting_policies(pod, PolicyDirection::Egress).is_empty()
        || match lifeline {
            Lifeline::Istiod => index.has_policies_for(&index.revision_of(pod).istiod.key.namespace),
            // These namespaces have pods on every node, so a daemon does not request them on a mere suspicion.
            Lifeline::Dns => DNS_SERVERS.iter().any(|(namespace, ..)| {
                let namespace = Name::from(*namespace);
                index.knows_network_policies(&namespace) && index.has_policies_for(&namespace)
            }),
        }
}

/// Returns the lifelines of a pod that NetworkPolicies surely deny.
pub fn find_cut_lifelines(index: &Index, pod: &Arc<Pod>) -> Vec<CutLifeline> {
    let find = |lifeline| match check_lifeline(index, pod, lifeline, false)? {
        LifelineFault::Cut(cut) => Some(cut),
        LifelineFault::Doubt(_) => None,
    };
    Lifeline::ALL.into_iter().filter_map(find).collect()
}

pub(crate) fn check_lifeline(
    index: &Index,
    pod: &Arc<Pod>,
    lifeline: Lifeline,
    wants_doubt: bool,
) -> Option<LifelineFault> {
    is_guarded(index, pod, lifeline).then_some(())?;
    let connections = find_lifelines(index, pod, lifeline).into_iter();
    let mut checks = connections.map(|connection| connection.check(index).with_payload(false));
    let first = checks.next()?;
    let open = if first.denial().is_some() { checks.find(|check| check.denial().is_none()) } else { None };
    let has_cache = || lifeline == Lifeline::Dns && may_resolve_by_cache(index, pod);
    if let Some(side) = first.denial().filter(|_| open.is_none()) {
        let (port, policies) = (first.connection.port, side.describe_policies());
        let cut = CutLifeline { pod: pod.key.clone(), lifeline, port, cause: side.cause(), policies };
        return (!has_cache()).then_some(LifelineFault::Cut(cut));
    }
    wants_doubt.then_some(())?;
    if lifeline == Lifeline::Istiod && index.may_filter_dns() {
        let host = index.domain().service_host(&index.revision_of(pod).istiod.key);
        if let Some(filter) = describe_dns_filter(index, pod, Some(&host)) {
            return Some(LifelineFault::Doubt(filter));
        }
    }
    let (open, is_unknown) =
        (open.unwrap_or(first), |check: &WireCheck<'_>| check.sides.iter().any(SideCheck::has_unknown_rule));
    (is_unknown(&open) && checks.all(|check| check.denial().is_some() || is_unknown(&check)) && !has_cache())
        .then_some(())?;
    let server = if lifeline == Lifeline::Istiod { "istiod" } else { "the cluster's DNS" };
    let doubt = open.describe_doubts(index).into_iter().next()?;
    Some(LifelineFault::Doubt(format!("{} may be cut off from {server}: {doubt}", pod.key)))
}

/// Returns the cut lifelines of all known pods, for one pod of each workload.
pub fn find_all_cut_lifelines(index: &Index) -> Vec<CutLifeline> {
    find_example_pods(index).into_iter().flat_map(|pod| find_cut_lifelines(index, pod)).collect()
}

/// Returns one pod of each workload for which [`is_cut_off_from_dns_cache`] holds.
pub fn find_all_cut_off_from_dns_cache(index: &Index) -> BTreeSet<ObjectKey> {
    let pods = has_dns_cache(index).then(|| find_example_pods(index)).into_iter().flatten();
    pods.filter(|pod| is_cut_off_from_dns_cache(index, pod)).map(|pod| pod.key.clone()).collect()
}

/// Returns one pod of each workload, or none if the cluster has no network policies.
fn find_example_pods(index: &Index) -> Vec<&Arc<Pod>> {
    if !index.has_network_policies() {
        return Vec::new();
    }
    let mut keys = index.keys(Kind::Pod);
    keys.sort_unstable();
    let mut seen = BTreeSet::new();
    let pods = keys.iter().filter_map(|key| index.known_pod(key)).filter(|pod| !pod.gone);
    pods.filter(|pod| seen.insert((&pod.key.namespace, &pod.workload))).collect()
}

impl fmt::Display for CutLifeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pod, lifeline, port, policies, .. } = self;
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
