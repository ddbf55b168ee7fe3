//! The texts for what NetworkPolicies decide: the policies that select a pod, and the rule that comes nearest.

use super::matching::{RuleMatch, SideView, find_refusal};
use super::{PlacedRule, PolicyDoubt, PolicyRefusal, SideCheck, SideDecision, WireCheck, WireConnection, WireEnd};
use crate::mesh::facts::{
    Kind, LabelExpression, LabelOperator, LabelOwner, LabelSelector, NetworkPeer, NetworkPolicy, NetworkPort,
    NetworkRule, PeerClass, PeerCondition, PolicyDirection, PortSelection, RuleAction, TextPlace, Transport,
};
use crate::mesh::gateway::ObjectField;
use crate::mesh::index::Index;
use crate::net::HBONE_PORT;
use std::cmp::Reverse;
use std::fmt::{self, Display};

/// The number of items of a list that a text names.
const MAX_NAMED: usize = 5;
/// The number of characters at which the text of a nested condition is cut.
const MAX_CONDITION: usize = 300;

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
        self.connection.port == HBONE_PORT
            && self.denial().is_some_and(|side| side.denying_rule.is_none() && !is_for_others(side))
    }

    /// Returns whether the nearest rule admits the peer and the port, and that rule.
    fn find_nearest_rule<'p>(&self, index: &Index, side: &SideCheck<'p>) -> Option<(bool, bool, PlacedRule<'p>)> {
        let (connection, direction) = (&self.connection, side.direction);
        let probe = connection.find_probe_address().filter(|_| side.misses_probes()).map(WireEnd::Outside);
        let view = SideView::new(index, connection, direction, probe.as_ref(), &side.policies);
        let rules = side.policies.iter().flat_map(|policy| PlacedRule::list(policy, direction));
        let with_matches = rules.filter(|own| own.rule.terms.action != RuleAction::Deny).map(|own| {
            (view.match_peers(own) != RuleMatch::No, connection.match_ports(own.rule) != RuleMatch::No, own)
        });
        // A rule for DNS often admits every peer, but has nothing to do with a TCP connection to another port.
        let is_related = |rule: &NetworkRule| {
            rule.ports.is_empty() || rule.ports.iter().any(|port| port.ports != PortSelection::Range(53, 53))
        };
        with_matches.min_by_key(|(has_peer, has_port, PlacedRule { rule, .. })| {
            Reverse((*has_port || is_related(rule), *has_peer, *has_port))
        })
    }

    /// Names the rule that denies the connection. Without one, names the policies that select the pod, and the rule
    /// that comes nearest to admitting it. Adds a policy that Cilium has refused, because it may be meant to admit it.
    pub fn describe_denial(&self, index: &Index, side: &SideCheck<'_>) -> String {
        let denial = self.describe_rules(index, side);
        match side.refused.and_then(|policy| Some((policy, find_refusal(index, policy)?))) {
            Some((own, refusal)) => format!("{denial}; {} {} has no effect: {refusal}", own.terms.kind.name(), own.key),
            None => denial,
        }
    }

    fn describe_rules(&self, index: &Index, side: &SideCheck<'_>) -> String {
        let (selecting, field) = (side.describe_policies(), side.direction.field());
        if let Some(own @ PlacedRule { policy, rule, .. }) = side.denying_rule {
            let ports = describe_ports(rule);
            if rule.terms.inspection.is_some() {
                return format!("{own} has rules.http, so Cilium's proxy accepts only plaintext HTTP on {ports}");
            }
            return format!("{own} denies {} on {ports}", describe_peers(policy, rule));
        }
        let Some((has_peer, has_port, nearest @ PlacedRule { policy, rule, .. })) = self.find_nearest_rule(index, side)
        else {
            return match side.policies.iter().find(|policy| policy.terms.kind != Kind::NetworkPolicy) {
                Some(policy) if policy.is_partial => selecting,
                Some(_) => format!("{selecting}, and no {field} rule admits a connection"),
                None => format!("{selecting}, without any {field} rule"),
            };
        };
        let (peers, ports) = (describe_peers(policy, rule), describe_ports(rule));
        let gap = match (has_peer, has_port) {
            (true, true) => format!("is for {peers} on {ports}"),
            (true, false) => format!("admits this peer only on {ports}"),
            (false, true) => format!("admits this port only for {peers}"),
            (false, false) => format!("admits only {peers} on {ports}"),
        };
        format!("{selecting}; the nearest rule, {} of {}, {gap}", nearest.describe_place(), policy.key)
    }

    /// Returns a sentence for each reason why the result of this check may be wrong.
    pub fn describe_doubts(&self, index: &Index) -> Vec<String> {
        let mut doubts = Vec::new();
        // A certain denial on one side makes the other side irrelevant.
        for side in self.sides.iter().filter(|_| self.denial().is_none()) {
            let host_peer = || self.connection.from.pod().map(|pod| PolicyDoubt::HostNetwork(pod.key.clone()));
            let doubt = match &side.decision {
                SideDecision::Doubtful(doubt) => Some(doubt.clone()),
                SideDecision::FromOwnNode if index.cilium().is_none() => host_peer(),
                _ => None,
            };
            let unread = match &doubt {
                Some(PolicyDoubt::PartialPolicy(kind, key)) => {
                    index.unread_of(*kind, key).and_then(|own| own.values.first())
                }
                _ => None,
            };
            let is_named = |own: &NetworkPolicy| side.policies.iter().any(|named| std::ptr::eq(*named, own));
            let other = side.doubted.filter(|own| !is_named(own));
            let value = (unread.map(|value| format!(" ({value})")))
                .or_else(|| other.map(|own| format!(" (see {} {})", own.terms.kind.name(), own.key)))
                .unwrap_or_default();
            doubts.extend(
                doubt.map(|doubt| format!("{} and may deny the call: {doubt}{value}", side.describe_policies())),
            );
            doubts.extend(side.inspection.map(|found| found.describe_doubt()));
        }
        doubts
    }
}

impl SideCheck<'_> {
    /// Returns a text such as `NetworkPolicy shop/db selects shop/db-0`.
    pub fn describe_policies(&self) -> String {
        let mut objects: Vec<_> = self.policies.iter().map(|policy| (policy.terms.kind, &policy.key)).collect();
        objects.dedup();
        let are_plain = objects.len() > 1 && objects.iter().all(|(kind, _)| *kind == Kind::NetworkPolicy);
        let names = objects.iter().map(|(kind, key)| match kind {
            _ if are_plain => key.to_string(),
            Kind::CiliumConfig => format!("`enable-policy: always` in ConfigMap {key}"),
            _ => format!("{} {key}", kind.name()),
        });
        let (kinds, verb) =
            (if are_plain { "NetworkPolicies " } else { "" }, if objects.len() == 1 { "selects" } else { "select" });
        format!("{kinds}{} {verb} {}", join_first(names, ", "), self.pod.key)
    }

    /// Returns the rule that denies the connection, or else the list that lacks a rule for it.
    pub fn find_denying_field(&self) -> Option<ObjectField> {
        let (policy, place) = match self.denying_rule {
            Some(own) => (own.policy, own.describe_place()),
            None => self.policies.first().map(|policy| (*policy, describe_list(policy, self.direction)))?,
        };
        let path = match policy.terms.kind {
            Kind::CiliumConfig => "data.enable-policy".to_owned(),
            _ if policy.terms.spec.is_some() => place,
            _ => format!("spec.{place}"),
        };
        Some(ObjectField::new(policy.terms.kind, &policy.key, path))
    }
}

impl PlacedRule<'_> {
    /// Returns a text such as `ingressDeny[0]`.
    fn describe_place(&self) -> String {
        let is_apart = self.policy.terms.is_of_cilium() && self.rule.terms.action == RuleAction::Deny;
        format!(
            "{}{}[{}]",
            describe_list(self.policy, self.direction),
            if is_apart { "Deny" } else { "" },
            self.position
        )
    }
}

fn describe_list(policy: &NetworkPolicy, direction: PolicyDirection) -> String {
    policy.terms.spec.map_or_default(|position| format!("specs[{position}].")) + direction.field()
}

fn describe_ports(rule: &NetworkRule) -> String {
    if rule.ports.is_empty() { "all ports".to_owned() } else { join_first(rule.ports.iter(), ", ") }
}

fn describe_peers(policy: &NetworkPolicy, rule: &NetworkRule) -> String {
    if rule.peers.is_empty() {
        return "all peers".to_owned();
    }
    let describe = |peer: &NetworkPeer| match peer {
        NetworkPeer::Matching(condition) => format!("{:.MAX_CONDITION$}", condition.to_string()),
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
    join_first(labels.chain(match_expressions.iter().map(describe_expression)).collect::<Vec<_>>().iter(), ",")
}

fn describe_expression(LabelExpression { key, operator, values }: &LabelExpression) -> String {
    let values = join_first(values.iter(), ",");
    match operator {
        LabelOperator::In => format!("{key} in ({values})"),
        LabelOperator::NotIn => format!("{key} notin ({values})"),
        LabelOperator::Exists => key.to_string(),
        LabelOperator::DoesNotExist => format!("!{key}"),
    }
}

impl Display for PlacedRule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} {}", self.describe_place(), self.policy.terms.kind.name(), self.policy.key)
    }
}

impl Display for PeerCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = |owner: &LabelOwner| if *owner == LabelOwner::Namespace { "namespace " } else { "" };
        match self {
            Self::All(parts) | Self::Any(parts) if parts.len() == 1 => parts[0].fmt(f),
            Self::All(parts) if parts.is_empty() => f.write_str("all peers"),
            Self::Any(parts) if parts.is_empty() => f.write_str("no peer"),
            Self::All(parts) => write!(f, "({})", join_first(parts.iter(), " and ")),
            Self::Any(parts) => write!(f, "({})", join_first(parts.iter(), " or ")),
            Self::PodOrSet(parts) if parts.is_empty() => f.write_str("all pods"),
            Self::PodOrSet(parts) => write!(f, "pods with {}", join_first(parts.iter(), " and ")),
            Self::Not(part) => write!(f, "not {part}"),
            Self::Is(class) => f.write_str(match class {
                PeerClass::Pod => "pods",
                PeerClass::OwnNode => "the own node",
                PeerClass::OtherNode => "other nodes",
                PeerClass::ApiServer => "the API server",
                PeerClass::World => "outside addresses",
                PeerClass::OtherCluster => "the pods of other clusters",
                PeerClass::AnyForCilium => "(with Cilium) other peers",
                PeerClass::Ipv4 => "IPv4",
            }),
            Self::Label(owner, expression) => write!(f, "{}{}", prefix(owner), describe_expression(expression)),
            Self::LabelPart(owner, key, place, part) => {
                let verb = match place {
                    TextPlace::Start => "starts with",
                    TextPlace::End => "ends with",
                    TextPlace::Anywhere => "contains",
                };
                write!(f, "{}{key} {verb} {part}", prefix(owner))
            }
            Self::Range(range) => range.fmt(f),
            Self::SelectedBy(key) | Self::EndpointOf(key) => write!(f, "the endpoints of Service {key}"),
            Self::Port(port) => port.fmt(f),
            Self::Subject(part) => write!(f, "{part} on its own side"),
            Self::Unknown(what, _) => what.fmt(f),
        }
    }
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
            PolicyDoubt::PartialPolicy(kind, policy) => write!(f, "a value of {} {policy} cannot be read", kind.name()),
            PolicyDoubt::Unsimulated(what) => write!(f, "that depends on {what}, which the simulation lacks"),
            PolicyDoubt::UnknownTier(name) => {
                write!(f, "that depends on Calico's Tier {name}, which is not among the facts")
            }
            PolicyDoubt::SamePriority => {
                f.write_str("several policies have its priority, and the plugin may apply any")
            }
            PolicyDoubt::IgnoredKind(kind) => {
                write!(f, "with its ConfigMap, Cilium enforces no {}, but another plugin may", kind.name())
            }
            PolicyDoubt::CiliumDiffers(what) => write!(f, "in a ClusterNetworkPolicy, Cilium can {what}"),
            PolicyDoubt::Refused(refusal) => write!(f, "{refusal}, and keeps any earlier version"),
            PolicyDoubt::HiddenLabel(key) => write!(f, "Cilium may leave the label {key} out of a pod's identity"),
        }
    }
}

impl Display for PolicyRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "without {}, Cilium refuses a policy with {}", self.setting, self.feature)
    }
}
