//! The texts for what NetworkPolicies decide: the policies that select a pod, and the rule that comes nearest.

use super::{PolicyDoubt, RuleMatch, SideCheck, SideDecision, WireCheck, WireConnection, WireEnd};
use crate::mesh::facts::{
    LabelOperator, LabelSelector, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule, PolicyDirection, PortSelection,
    Transport,
};
use crate::mesh::index::Index;
use crate::net::HBONE_PORT;
use std::cmp::Reverse;
use std::fmt::{self, Display};

/// The number of items of a list that a text names.
const MAX_NAMED: usize = 5;

/// Joins the first items of a list, and counts the others.
fn join_first(items: impl ExactSizeIterator<Item = impl Display>, separator: &str) -> String {
    let more = items.len().saturating_sub(MAX_NAMED);
    let named = items.take(MAX_NAMED).map(|item| item.to_string()).collect::<Vec<_>>().join(separator);
    if more == 0 { named } else { format!("{named} and {more} more") }
}

impl WireCheck<'_> {
    /// Describes the connection from one side, such as `ingress of shop/db-0 from shop/web-0 on port 5432`.
    pub fn describe_side(&self, side: &SideCheck<'_>) -> String {
        let WireConnection { from, to, port, transport, .. } = &self.connection;
        let protocol = if *transport == Transport::Tcp { String::new() } else { format!("{transport} ") };
        let tunnel = if *port == HBONE_PORT { " (HBONE)" } else { "" };
        match side.direction {
            PolicyDirection::Egress => format!("egress of {from} to {to} on {protocol}port {port}{tunnel}"),
            PolicyDirection::Ingress => format!("ingress of {to} from {from} on {protocol}port {port}{tunnel}"),
        }
    }

    /// Returns whether the policies deny the tunnel of ambient mode by its port. A rule that admits this port for other
    /// peers shows that the denial is intended.
    pub fn has_closed_tunnel(&self, index: &Index) -> bool {
        let is_for_others = |side| matches!(self.find_nearest_rule(index, side), Some((false, true, ..)));
        self.connection.port == HBONE_PORT && self.denial().is_some_and(|side| !is_for_others(side))
    }

    /// Returns whether the nearest rule admits the peer and the port, and its policy, its position and itself.
    fn find_nearest_rule<'p>(
        &self,
        index: &Index,
        side: &SideCheck<'p>,
    ) -> Option<(bool, bool, &'p NetworkPolicy, usize, &'p NetworkRule)> {
        let (connection, direction) = (&self.connection, side.direction);
        let probe = connection.find_probe_address().filter(|_| side.misses_probes()).map(WireEnd::Outside);
        let peer = probe.as_ref().unwrap_or(connection.subject_and_peer(direction).1);
        let rules = side.policies.iter().flat_map(|policy| {
            let rules = policy.rules(direction).unwrap_or_default().iter().enumerate();
            rules.map(move |(position, rule)| (*policy, position, rule))
        });
        let with_matches = rules.map(|(policy, position, rule)| {
            let has_peer = connection.match_peers(index, policy, rule, peer) != RuleMatch::No;
            let has_port = connection.match_ports(rule) != RuleMatch::No;
            (has_peer, has_port, policy, position, rule)
        });
        // A rule for DNS often admits every peer, but has nothing to do with a TCP connection to another port.
        let is_related = |rule: &NetworkRule| {
            rule.ports.is_empty() || rule.ports.iter().any(|port| port.ports != PortSelection::Range(53, 53))
        };
        with_matches.min_by_key(|(has_peer, has_port, _, _, rule)| {
            Reverse((*has_port || is_related(rule), *has_peer, *has_port))
        })
    }

    /// Names the policies that select the pod, and the rule that comes nearest to admitting the connection.
    pub fn describe_denial(&self, index: &Index, side: &SideCheck<'_>) -> String {
        let (selecting, field) = (side.describe_policies(), side.direction.field());
        let Some((has_peer, has_port, policy, position, rule)) = self.find_nearest_rule(index, side) else {
            return format!("{selecting}, without any {field} rule");
        };
        let (peers, ports) = (describe_peers(policy, rule), describe_ports(rule));
        let gap = match (has_peer, has_port) {
            (true, true) => format!("is for {peers} on {ports}"),
            (true, false) => format!("admits this peer only on {ports}"),
            (false, true) => format!("admits this port only for {peers}"),
            (false, false) => format!("admits only {peers} on {ports}"),
        };
        format!("{selecting}; the nearest rule, {field}[{position}] of {}, {gap}", policy.key)
    }

    /// Returns a sentence for each reason why the result of this check may be wrong.
    pub fn describe_doubts(&self) -> Vec<String> {
        let mut doubts = Vec::new();
        // A certain denial on one side makes the other side irrelevant.
        for side in self.sides.iter().filter(|_| self.denial().is_none()) {
            let host_peer = || self.connection.from.pod().map(|pod| PolicyDoubt::HostNetwork(pod.key.clone()));
            let doubt = match &side.decision {
                SideDecision::Doubtful(PolicyDoubt::PluginPolicy) => None,
                SideDecision::Doubtful(doubt) => Some(doubt.clone()),
                SideDecision::FromOwnNode => host_peer(),
                _ => None,
            };
            doubts.extend(doubt.map(|doubt| format!("{} and may deny the call: {doubt}", side.describe_policies())));
            doubts.extend(side.plugin_policies.iter().map(|(kind, key)| {
                format!("{} {key} may allow or deny connections of {} and is not simulated", kind.name(), side.pod.key)
            }));
        }
        doubts
    }
}

impl SideCheck<'_> {
    /// Returns a text such as `NetworkPolicy shop/db selects shop/db-0`.
    pub fn describe_policies(&self) -> String {
        let names = join_first(self.policies.iter().map(|policy| &policy.key), ", ");
        match self.policies.len() {
            1 => format!("NetworkPolicy {names} selects {}", self.pod.key),
            _ => format!("NetworkPolicies {names} select {}", self.pod.key),
        }
    }
}

fn describe_ports(rule: &NetworkRule) -> String {
    if rule.ports.is_empty() { "all ports".to_owned() } else { join_first(rule.ports.iter(), ", ") }
}

fn describe_peers(policy: &NetworkPolicy, rule: &NetworkRule) -> String {
    if rule.peers.is_empty() {
        return "all peers".to_owned();
    }
    let describe = |peer: &NetworkPeer| match peer {
        NetworkPeer::Block { cidr, except } if except.is_empty() => cidr.to_string(),
        NetworkPeer::Block { cidr, except } => format!("{cidr} except {}", join_first(except.iter(), ", ")),
        NetworkPeer::Pods { namespaces, pods } => {
            let pods =
                if pods.is_empty() { "all pods".to_owned() } else { format!("pods {}", describe_selector(pods)) };
            match namespaces {
                None => format!("{pods} in {}", policy.key.namespace),
                Some(selector) if selector.is_empty() => format!("{pods} in all namespaces"),
                Some(selector) => format!("{pods} in namespaces {}", describe_selector(selector)),
            }
        }
    };
    join_first(rule.peers.iter().map(describe), " or ")
}

/// Writes a selector as `kubectl -l` takes it.
fn describe_selector(LabelSelector { match_labels, match_expressions }: &LabelSelector) -> String {
    let labels = match_labels.iter().map(|(key, value)| format!("{key}={value}"));
    let expressions = match_expressions.iter().map(|expression| {
        let (key, values) = (&expression.key, join_first(expression.values.iter(), ","));
        match expression.operator {
            LabelOperator::In => format!("{key} in ({values})"),
            LabelOperator::NotIn => format!("{key} notin ({values})"),
            LabelOperator::Exists => key.to_string(),
            LabelOperator::DoesNotExist => format!("!{key}"),
        }
    });
    join_first(labels.chain(expressions).collect::<Vec<_>>().iter(), ",")
}

impl Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Transport::Tcp => "TCP",
            Transport::Udp => "UDP",
            Transport::Sctp => "SCTP",
        })
    }
}

impl Display for NetworkPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = self.transport;
        match &self.ports {
            PortSelection::All => write!(f, "all {transport} ports"),
            PortSelection::Range(first, last) if first == last => write!(f, "{transport} {first}"),
            PortSelection::Range(first, last) => write!(f, "{transport} {first}-{last}"),
            PortSelection::Named(name) => write!(f, "the {transport} port named {name}"),
        }
    }
}

impl Display for WireEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WireEnd::Pod(pod, _) => pod.key.fmt(f),
            WireEnd::Node(node, _) => write!(f, "node {node}"),
            WireEnd::Outside(ip) | WireEnd::Unknown { ip: Some(ip), .. } => ip.fmt(f),
            WireEnd::Unresolved => f.write_str("an address from DNS"),
            WireEnd::Unknown { namespace: Some(namespace), .. } => write!(f, "a pod in {namespace}"),
            WireEnd::Unknown { .. } => f.write_str("an unknown address"),
        }
    }
}

impl Display for PolicyDoubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PolicyDoubt::HostNetwork(pod) => {
                write!(f, "{pod} has hostNetwork, and network plugins differ in how they apply policies to such a pod")
            }
            PolicyDoubt::Node(node) => {
                write!(f, "the peer is node {node}, and network plugins differ in how they treat the traffic of nodes")
            }
            PolicyDoubt::NodePort => f.write_str(
                "the call goes to a node port, and the network plugin may see the node's address instead of the peer's",
            ),
            PolicyDoubt::BlockCoversPod(cidr) => write!(
                f,
                "only the ipBlock {cidr} covers the peer, and some network plugins, such as Cilium, never match a pod with an ipBlock"
            ),
            PolicyDoubt::ProbeAddress(ip) => write!(
                f,
                "in ambient mode, the node's own connections come from {ip}, which no rule admits, and some network plugins drop them"
            ),
            PolicyDoubt::UnknownPeer => f.write_str("that depends on the peer's address or labels, which are unknown"),
            PolicyDoubt::UnknownNamespace(name) => {
                write!(f, "that depends on the labels of Namespace {name}, which is not among the facts")
            }
            PolicyDoubt::PartialPolicy(policy) => write!(f, "a value of {policy} cannot be read"),
            PolicyDoubt::PluginPolicy => f.write_str("a policy of another kind is not simulated"),
        }
    }
}
