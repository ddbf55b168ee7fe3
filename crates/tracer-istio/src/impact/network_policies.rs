//! Finds NetworkPolicies that deny by default in a namespace, and keep its known calls working.

use super::SentBytes;
use crate::fix::ObjectChange;
use crate::fix::network_policy::{
    WorkloadSelector, find_intended_connections, find_policy_key, select_label, select_namespace,
};
use crate::mesh::facts::{
    Enrolment, Fact, LabelSelector, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule, ObjectKey, Pod,
    PolicyDirection, Transport, Workload,
};
use crate::mesh::index::Index;
use crate::mesh::network_policy::{
    Lifeline, SideCheck, WireConnection, WireEnd, XDS_PORT, find_lifelines, has_dns_cache,
};
use crate::mesh::xds::cluster::UNKNOWN_PORT;
use crate::net::{Ktime, Name, PROBE_ADDRESSES};
use crate::walk::find_wire_connections;
use crate::walk::outcome::{Call, ClientBytes, MaybeKnown};
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// A default deny for one namespace. Each `usize` is an index into the argument `calls` of [`find_policy_plan`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PolicyPlan {
    /// The new policies. No call breaks between two of them, if they are applied in this order.
    pub policies: Vec<ObjectChange>,
    /// The calls with a connection from or to the namespace.
    pub concerned: Vec<usize>,
    /// The calls that the policies deny.
    pub unsolved: Vec<usize>,
    /// The calls that the policies may deny.
    pub undecided: Vec<usize>,
    /// The calls that leave the namespace for an address that only a proxy knows, such as one in another cluster.
    pub to_unknown_address: Vec<usize>,
    /// A sentence for each rule that admits more than a workload or an address.
    pub wide_rules: Vec<String>,
    /// The workloads of the namespace without a known call. They keep only DNS, istiod and their probes.
    pub silent_workloads: Vec<Name>,
}

/// The ranges that a rule for the internet leaves out.
const PRIVATE_RANGES: [&str; 5] = ["10.0.0.0/8", "100.64.0.0/10", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16"];
const DNS_PORT: u16 = 53;

/// The ports of each peer of one workload in one direction. The peers are keyed by their description.
type PeerPorts = BTreeMap<String, (Vec<NetworkPeer>, BTreeSet<u16>)>;

struct PlanBuilder<'a> {
    index: &'a Index,
    namespace: &'a Name,
    selectors: BTreeMap<(Name, Workload), Option<WorkloadSelector>>,
    rules: BTreeMap<Workload, (Arc<Pod>, BTreeMap<PolicyDirection, PeerPorts>)>,
    wide_rules: BTreeSet<String>,
}

/// Finds the policies for `namespace`. `calls` are the calls that work today. The facts stay unchanged.
pub fn find_policy_plan(index: &mut Index, namespace: &Name, calls: &[&Call], as_of: Ktime) -> PolicyPlan {
    let is_inside = |end: &WireEnd| end.pod().is_some_and(|pod| pod.key.namespace == *namespace && !pod.host_network);
    let connections = calls.iter().enumerate().filter_map(|(position, call)| {
        let mut connections = find_intended_connections(index, call, as_of);
        connections.extend(find_remote_connections(index, call, as_of));
        connections.retain(|connection| is_inside(&connection.from) || is_inside(&connection.to));
        (!connections.is_empty()).then_some((position, connections))
    });
    let connections: Vec<(usize, Vec<WireConnection>)> = connections.collect();
    let (selectors, rules, wide_rules) = Default::default();
    let mut builder = PlanBuilder { index, namespace, selectors, rules, wide_rules };
    for connection in connections.iter().flat_map(|(_, connections)| connections) {
        for direction in PolicyDirection::ALL {
            builder.add(connection, direction);
        }
        if let Some(to_node) = connection.before_translation() {
            builder.add(&to_node, PolicyDirection::Egress);
        }
    }
    let mut plan = PolicyPlan { silent_workloads: builder.find_silent_workloads(), ..PolicyPlan::default() };
    let policies = builder.take_policies();
    plan.wide_rules = builder.wide_rules.into_iter().collect();
    let mut trial = index.trial();
    for (stem, suffix, mut policy) in policies {
        let Some(key) = find_policy_key(&trial, namespace, &stem, suffix) else { continue };
        policy.key = key;
        let after = Fact::NetworkPolicy(policy);
        trial.apply(as_of, &after);
        plan.policies.push(ObjectChange { before: None, after, weakens: Vec::new() });
    }
    for (position, connections) in connections {
        plan.concerned.push(position);
        plan.to_unknown_address.extend(connections.iter().any(|own| own.to == WireEnd::Unresolved).then_some(position));
        let checks: Vec<_> = connections.into_iter().map(|connection| connection.check(&trial)).collect();
        let sides = checks.iter().flat_map(|check| &check.sides);
        let mut own = sides.filter(|side| side.pod.key.namespace == *namespace && !side.pod.host_network);
        if own.clone().any(SideCheck::is_denied) {
            plan.unsolved.push(position);
        } else if own.any(SideCheck::may_deny) {
            plan.undecided.push(position);
        }
    }
    plan
}

/// Returns the connections to other clusters of a call to a Service, if its Host or server name is unknown.
fn find_remote_connections(index: &Index, call: &Call, as_of: Ktime) -> Vec<WireConnection> {
    let is_needed = index.may_span_clusters() && !SentBytes::new(&call.sends, None).is_known();
    let Some(service) = index.address_owner(call.to.ip, as_of).kubernetes_service().filter(|_| is_needed) else {
        return Vec::new();
    };
    let sends = ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(service.hostname.clone())) };
    let mut connections = find_wire_connections(index, &Call { sends, ..call.clone() }, as_of);
    connections.retain(|connection| connection.to == WireEnd::Unresolved);
    connections
}

impl PlanBuilder<'_> {
    fn selector(&mut self, pod: &Pod) -> Option<WorkloadSelector> {
        let key = (pod.key.namespace.clone(), pod.workload.clone());
        self.selectors.entry(key).or_insert_with(|| WorkloadSelector::find(self.index, pod)).clone()
    }

    /// Adds the rule for one side of a connection, if that side is in the namespace.
    fn add(&mut self, connection: &WireConnection, direction: PolicyDirection) {
        let (own, other) = connection.subject_and_peer(direction);
        let Some(pod) = own.pod().filter(|pod| pod.key.namespace == *self.namespace && !pod.host_network) else {
            return;
        };
        let (port, is_ingress) = (connection.port, direction == PolicyDirection::Ingress);
        let is_probe = is_ingress
            && connection.node_port.is_none()
            && matches!(other, WireEnd::Node(node, _) if *node == pod.node);
        if is_probe || port == UNKNOWN_PORT || other.pod().is_some_and(|other| other.key == pod.key) {
            return;
        }
        let mut widen = |whom: &str, why: &str| {
            let verb = if is_ingress { "accepts connections from" } else { "may connect to" };
            self.wide_rules.insert(format!("{} {verb} {whom} on port {port}, because {why}", pod.workload.name));
        };
        let (name, peers) = match other {
            _ if connection.node_port.is_some() || other.node().is_some() => {
                widen("every address", "no narrower rule for the traffic of nodes works with all network plugins");
                (String::new(), Vec::new())
            }
            WireEnd::Pod(other, _) => {
                let all = || NetworkPeer::Pods {
                    namespaces: Some(select_namespace(&other.key.namespace)),
                    pods: LabelSelector::default(),
                };
                let peer = self.selector(other).map(|selector| selector.to_peer(other, self.namespace));
                if peer.is_none() {
                    let (own, other) = (&pod.workload.name, &other.key);
                    let text =
                        format!("the rule of {own} for {other} admits its whole namespace, because it has no labels");
                    self.wide_rules.insert(text);
                }
                (
                    format!("{}/{}/{}", other.key.namespace, other.workload.kind, other.workload.name),
                    vec![peer.unwrap_or_else(all)],
                )
            }
            WireEnd::Outside(_) | WireEnd::Unresolved if is_ingress => {
                widen("every address", "the addresses of clients outside the cluster are not kept");
                (String::new(), Vec::new())
            }
            WireEnd::Outside(ip) if is_private(*ip) => (ip.to_string(), vec![block((*ip).into(), Vec::new())]),
            WireEnd::Outside(IpAddr::V4(_)) => {
                widen("every public address", "the addresses behind a name can change");
                ("public".to_owned(), vec![block(IpNet::default(), private_ranges().collect())])
            }
            WireEnd::Outside(_) | WireEnd::Unresolved | WireEnd::Node(..) | WireEnd::Unknown { .. } => {
                widen("every address", "the peer's addresses are unknown or can change");
                (String::new(), Vec::new())
            }
        };
        let (_, rules) = self.rules.entry(pod.workload.clone()).or_insert_with(|| (Arc::clone(pod), BTreeMap::new()));
        rules.entry(direction).or_default().entry(name).or_insert((peers, BTreeSet::new())).1.insert(port);
    }

    fn live_pods(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.index.pods_in(self.namespace).filter(|pod| !pod.gone && !pod.host_network)
    }

    fn find_silent_workloads(&self) -> Vec<Name> {
        let silent = self.live_pods().filter(|pod| !self.rules.contains_key(&pod.workload));
        silent.map(|pod| pod.workload.name.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the rules of each selector, with the name of its first workload. A selector can match other workloads
    /// too, which need their own rules first. So the narrowest selectors come first.
    fn take_rules_by_selector(&mut self) -> Vec<(Name, LabelSelector, BTreeMap<PolicyDirection, PeerPorts>)> {
        let mut merged: Vec<(Name, LabelSelector, BTreeMap<PolicyDirection, PeerPorts>)> = Vec::new();
        for (pod, rules) in std::mem::take(&mut self.rules).into_values() {
            let (own, name) = (self.selector(&pod), pod.workload.name.clone());
            let is_shared = own.as_ref().is_none_or(|own| own.selects_others);
            if is_shared {
                self.wide_rules
                    .insert(format!("the rules of {name} apply to other workloads too; give it its own label"));
            }
            let selector = own.map_or_default(|own| own.selector);
            let Some((_, _, known)) = merged.iter_mut().find(|(_, known, _)| is_shared && *known == selector) else {
                merged.push((name, selector, rules));
                continue;
            };
            for (direction, by_peer) in rules {
                for (peer, (peers, ports)) in by_peer {
                    let known = known.entry(direction).or_default().entry(peer);
                    known.or_insert((peers, BTreeSet::new())).1.extend(ports);
                }
            }
        }
        merged.sort_by_key(|(_, selector, _)| Reverse(selector.match_labels.iter().count()));
        merged
    }

    /// Returns the policies, each with the stem and the suffix of its name.
    ///
    /// The policy of a workload isolates it at once, so it repeats the rules that all pods need. The policies for all
    /// pods come last for the same reason.
    fn take_policies(&mut self) -> Vec<(String, &'static str, NetworkPolicy)> {
        let namespace = self.namespace.clone();
        let policy = |pods, ingress, egress| {
            let key = ObjectKey { namespace: namespace.clone(), name: Name::default() };
            NetworkPolicy::new(key, pods, ingress, egress)
        };
        let mut pods: Vec<_> = self.live_pods().chain(self.rules.values().map(|(pod, _)| pod)).cloned().collect();
        pods.sort_by(|a, b| a.key.cmp(&b.key));
        let (common_ingress, common_egress) = (probe_rules(&pods), lifeline_rules(self.index, &pods));
        let mut policies = Vec::new();
        for (name, selector, rules) in self.take_rules_by_selector() {
            let to_rules = |direction, common: &[NetworkRule]| {
                let seen = rules.get(&direction)?.values().map(|(peers, ports)| {
                    NetworkRule::new(
                        peers.clone(),
                        ports.iter().map(|port| NetworkPort::single(Transport::Tcp, *port)).collect(),
                    )
                });
                Some(seen.chain(common.iter().cloned()).collect())
            };
            let ingress = to_rules(PolicyDirection::Ingress, &common_ingress);
            let egress = to_rules(PolicyDirection::Egress, &common_egress);
            policies.push((name.to_string(), "allow", policy(selector, ingress, egress)));
        }
        let ingress = Some(common_ingress).filter(|rules| !rules.is_empty());
        policies.push(("platform".to_owned(), "allow", policy(LabelSelector::default(), ingress, Some(common_egress))));
        policies.push((
            "default".to_owned(),
            "deny",
            policy(LabelSelector::default(), Some(Vec::new()), Some(Vec::new())),
        ));
        policies
    }
}

/// Returns the rule for the probes of ambient pods. All other probes come from the pod's node, which no policy denies.
fn probe_rules(pods: &[Arc<Pod>]) -> Vec<NetworkRule> {
    let peers = PROBE_ADDRESSES.map(|ip| block(ip.into(), Vec::new())).into();
    let has_ambient = pods.iter().any(|pod| matches!(*pod.enrolment, Enrolment::Ambient(_)));
    has_ambient.then(|| NetworkRule::new(peers, Vec::new())).into_iter().collect()
}

/// Returns the egress rules for DNS and istiod. A rule admits every address if its servers are not ordinary pods.
fn lifeline_rules(index: &Index, pods: &[Arc<Pod>]) -> Vec<NetworkRule> {
    let find = |pod: &Arc<Pod>, lifeline| {
        let connection = find_lifelines(index, pod, lifeline).into_iter().next()?;
        let server = connection.to.pod().filter(|server| !server.host_network)?;
        let (key, value) = lifeline.server_label(server)?;
        let (namespaces, pods) = (Some(select_namespace(&server.key.namespace)), select_label(key, value));
        Some((NetworkPeer::Pods { namespaces, pods }, connection.port))
    };
    // NodeLocal DNSCache answers from an address of the node, which no selector matches.
    let dns = pods.first().and_then(|pod| find(pod, Lifeline::Dns)).filter(|_| !has_dns_cache(index));
    let (peers, port) = dns.map_or((Vec::new(), DNS_PORT), |(peer, port)| (vec![peer], port));
    let ports = [Transport::Udp, Transport::Tcp].map(|transport| NetworkPort::single(transport, port)).into();
    let mut rules = vec![NetworkRule::new(peers, ports)];
    for pod in pods.iter().filter(|pod| matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Gateway)) {
        let peers = find(pod, Lifeline::Istiod).map(|(peer, _)| peer).into_iter().collect();
        let port = find_lifelines(index, pod, Lifeline::Istiod).first().map_or(XDS_PORT, |own| own.port);
        let rule = NetworkRule::new(peers, vec![NetworkPort::single(Transport::Tcp, port)]);
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    rules
}

fn block(cidr: IpNet, except: Vec<IpNet>) -> NetworkPeer {
    NetworkPeer::Block { cidr, except }
}

fn private_ranges() -> impl Iterator<Item = IpNet> {
    PRIVATE_RANGES.into_iter().filter_map(|range| range.parse().ok())
}

fn is_private(ip: IpAddr) -> bool {
    private_ranges().any(|range| range.contains(&ip)) || matches!(ip, IpAddr::V6(ip) if ip.is_unique_local())
}
