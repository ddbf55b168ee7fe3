//! Decides whether NetworkPolicies admit a connection on the wire (`docs/network-policy.md`).
//!
//! The network plugin enforces the policies, so they see neither Services nor the inside of a tunnel. The rules follow
//! the documentation of `networking.k8s.io/v1`. Where it leaves a case to the plugin, the result is a [`PolicyDoubt`].

mod describe;
mod lifelines;

pub use lifelines::{
    CutLifeline, Lifeline, describe_closed_dns_cache, find_all_cut_lifelines, find_all_cut_off_from_dns_cache,
    find_cut_lifelines, is_cut_off_from_dns_cache,
};
pub(crate) use lifelines::{XDS_PORT, find_lifelines, has_dns_cache};

use super::facts::{
    Enrolment, Kind, LabelSelector, Labels, NamedPort, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule, ObjectKey,
    Pod, PolicyDirection, PortSelection, Transport,
};
use super::index::{AddressOwner, Index, SelectingPolicies};
use crate::net::{Endpoint, Ktime, Name, PROBE_ADDRESSES};
use crate::verdict::Cause;
use ipnet::IpNet;
use smallvec::SmallVec;
use std::net::IpAddr;
use std::sync::Arc;

/// The label with its own name that the API server gives to every namespace.
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// A connection as the network plugin sees it: after kube-proxy's translation, and outside of any tunnel.
#[derive(Clone, PartialEq, Debug)]
pub struct WireConnection {
    pub from: WireEnd,
    pub to: WireEnd,
    pub port: u16,
    pub transport: Transport,
    /// The client called a node port, so the node may replace the client's address with its own.
    pub by_node_port: bool,
}

/// The client or the server of a [`WireConnection`].
#[derive(Clone, PartialEq, Debug)]
pub enum WireEnd {
    /// A pod, with its address on this connection. A pod that has ended has no address.
    Pod(Arc<Pod>, Option<IpAddr>),
    Node(Name, IpAddr),
    Outside(IpAddr),
    /// An address outside the cluster that a proxy looks up in DNS.
    Unresolved,
    /// Possibly a pod that is not among the facts.
    Unknown {
        ip: Option<IpAddr>,
        namespace: Option<Name>,
    },
}

/// What the policies of both ends decide. An end that is not a pod has no check.
#[derive(Clone, Debug)]
pub struct WireCheck<'a> {
    pub connection: WireConnection,
    /// Egress comes first.
    pub sides: SmallVec<[SideCheck<'a>; 2]>,
}

/// What the policies of one end decide.
#[derive(Clone, Debug)]
pub struct SideCheck<'a> {
    pub direction: PolicyDirection,
    pub pod: Arc<Pod>,
    /// The policies that isolate the pod for this direction.
    pub policies: SelectingPolicies<'a>,
    /// The first policies of other kinds that may select the pod.
    pub plugin_policies: SmallVec<[(Kind, &'a ObjectKey); 1]>,
    pub decision: SideDecision<'a>,
}

#[derive(Clone, PartialEq, Debug)]
pub enum SideDecision<'a> {
    NotIsolated,
    /// The rule at this position of the policy admits the connection.
    Admitted(&'a NetworkPolicy, usize),
    /// The pod's own node opens the connection, which no policy can deny.
    FromOwnNode,
    Doubtful(PolicyDoubt),
    Denied,
}

/// The reason why the policies may admit a connection or deny it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PolicyDoubt {
    HostNetwork(ObjectKey),
    Node(Name),
    NodePort,
    BlockCoversPod(IpNet),
    UnknownPeer,
    UnknownNamespace(Name),
    PartialPolicy(ObjectKey),
    /// The node's own connection to a pod in ambient mode has this source address, which no rule admits.
    ProbeAddress(IpAddr),
    /// A policy of another kind may admit what the NetworkPolicies deny.
    PluginPolicy,
}

/// The result of comparing a part of a rule with a connection.
#[derive(Clone, PartialEq, Debug)]
enum RuleMatch {
    No,
    Maybe(PolicyDoubt),
    Yes,
}

/// The number of policies of other kinds that an answer names for one pod.
const MAX_PLUGIN_POLICIES: usize = 3;

impl WireConnection {
    pub fn tcp(from: WireEnd, to: WireEnd, port: u16) -> Self {
        Self { from, to, port, transport: Transport::Tcp, by_node_port: false }
    }

    /// Returns the connections that a connect to `to` may become: one for each endpoint that kube-proxy may choose.
    pub fn find_direct(index: &Index, from: &WireEnd, to: Endpoint, as_of: Ktime) -> Vec<Self> {
        let owner = index.address_owner(to.ip, as_of);
        let Some((service, port)) = index.forwarded_port(owner, to.port) else {
            return vec![Self::tcp(from.clone(), WireEnd::of_address(to.ip, owner), to.port)];
        };
        let endpoints = index.kube_proxy_endpoints(service, port, as_of);
        let connections = endpoints.iter().filter(|endpoint| endpoint.ready).map(|endpoint| {
            let server = endpoint.pod.map_or_else(|| index.address_owner(endpoint.ip, as_of), AddressOwner::Pod);
            let connection = Self::tcp(from.clone(), WireEnd::of_address(endpoint.ip, server), endpoint.port);
            Self { by_node_port: matches!(owner, AddressOwner::Node(_)), ..connection }
        });
        connections.collect()
    }

    /// Returns the end whose policies decide in this direction, and the end that their rules must match.
    pub fn subject_and_peer(&self, direction: PolicyDirection) -> (&WireEnd, &WireEnd) {
        match direction {
            PolicyDirection::Egress => (&self.from, &self.to),
            PolicyDirection::Ingress => (&self.to, &self.from),
        }
    }

    /// Evaluates the policies of both ends.
    pub fn check(self, index: &Index) -> WireCheck<'_> {
        self.check_pods(index, |_| true)
    }

    /// Evaluates the policies that have been read. Unlike [`check`](Self::check), this requests no facts.
    pub fn check_known(self, index: &Index) -> WireCheck<'_> {
        self.check_pods(index, |pod| index.knows_network_policies(&pod.key.namespace))
    }

    fn check_pods(self, index: &Index, is_checked: impl Fn(&Pod) -> bool) -> WireCheck<'_> {
        // A pod cannot block access to itself.
        let is_loop = self.from.pod().zip(self.to.pod()).is_some_and(|(from, to)| from.key == to.key);
        let directions = PolicyDirection::ALL.into_iter().filter(|direction| {
            !is_loop && self.subject_and_peer(*direction).0.pod().is_some_and(|pod| is_checked(pod))
        });
        WireCheck {
            sides: directions.filter_map(|direction| self.check_side(index, direction)).collect(),
            connection: self,
        }
    }

    fn check_side<'a>(&self, index: &'a Index, direction: PolicyDirection) -> Option<SideCheck<'a>> {
        let pod = self.subject_and_peer(direction).0.pod()?;
        let policies = index.selecting_policies(pod, direction);
        let plugin_policies = find_plugin_policies(index, pod);
        let decision = match self.decide(index, direction, pod, &policies) {
            SideDecision::Denied if !plugin_policies.is_empty() => SideDecision::Doubtful(PolicyDoubt::PluginPolicy),
            decision => decision,
        };
        Some(SideCheck { direction, pod: Arc::clone(pod), policies, plugin_policies, decision })
    }

    fn decide<'a>(
        &self,
        index: &Index,
        direction: PolicyDirection,
        pod: &Pod,
        policies: &[&'a NetworkPolicy],
    ) -> SideDecision<'a> {
        if policies.is_empty() {
            return SideDecision::NotIsolated;
        }
        let probe = self.find_probe_address().filter(|_| direction == PolicyDirection::Ingress).map(WireEnd::Outside);
        let peer = probe.as_ref().unwrap_or(self.subject_and_peer(direction).1);
        let mut doubt = None;
        for policy in policies {
            if policy.is_partial {
                doubt.get_or_insert_with(|| PolicyDoubt::PartialPolicy(policy.key.clone()));
                continue;
            }
            for (position, rule) in policy.rules(direction).unwrap_or_default().iter().enumerate() {
                match self.match_ports(rule).and(|| self.match_peers(index, policy, rule, peer)) {
                    RuleMatch::Yes => return SideDecision::Admitted(policy, position),
                    RuleMatch::Maybe(new) => doubt = doubt.or(Some(new)),
                    RuleMatch::No => {}
                }
            }
        }
        if let Some(WireEnd::Outside(ip)) = probe {
            return SideDecision::Doubtful(doubt.unwrap_or(PolicyDoubt::ProbeAddress(ip)));
        }
        let is_ingress = direction == PolicyDirection::Ingress;
        if is_ingress && !self.by_node_port && peer.node().is_some_and(|node| *node == pod.node && !node.is_empty()) {
            return SideDecision::FromOwnNode;
        }
        let own_doubt = pod.host_network.then(|| PolicyDoubt::HostNetwork(pod.key.clone()));
        let doubt = own_doubt.or_else(|| peer.host_doubt()).or(doubt);
        doubt
            .or(self.by_node_port.then_some(PolicyDoubt::NodePort))
            .map_or(SideDecision::Denied, SideDecision::Doubtful)
    }

    /// Returns the source address that istio-cni gives to this connection, if a node opens it to its own ambient pod.
    pub fn find_probe_address(&self) -> Option<IpAddr> {
        let pod = self.to.pod().filter(|pod| matches!(*pod.enrolment, Enrolment::Ambient(_)) && !self.by_node_port)?;
        let is_own = self.from.node().is_some_and(|node| *node == pod.node && !node.is_empty())
            || self.from.ip().is_some_and(|ip| PROBE_ADDRESSES.contains(&ip));
        is_own.then(|| PROBE_ADDRESSES[usize::from(self.to.ip().is_some_and(|ip| ip.is_ipv6()))])
    }

    fn match_ports(&self, rule: &NetworkRule) -> RuleMatch {
        if rule.ports.is_empty() {
            return RuleMatch::Yes;
        }
        RuleMatch::any(rule.ports.iter().map(|port| self.match_port(port)))
    }

    fn match_port(&self, NetworkPort { transport, ports }: &NetworkPort) -> RuleMatch {
        match (ports, &self.to) {
            _ if *transport != self.transport => RuleMatch::No,
            (PortSelection::All, _) => RuleMatch::Yes,
            (PortSelection::Range(first, last), _) => (*first..=*last).contains(&self.port).into(),
            (PortSelection::Named(name), WireEnd::Pod(pod, _)) => {
                let called = NamedPort { name: name.clone(), number: self.port, transport: *transport };
                pod.template.named_ports.contains(&called).into()
            }
            (PortSelection::Named(_), WireEnd::Unknown { .. }) => RuleMatch::Maybe(PolicyDoubt::UnknownPeer),
            (PortSelection::Named(_), _) => RuleMatch::No,
        }
    }

    fn match_peers(&self, index: &Index, policy: &NetworkPolicy, rule: &NetworkRule, end: &WireEnd) -> RuleMatch {
        if rule.peers.is_empty() {
            return RuleMatch::Yes;
        }
        let matched = RuleMatch::any(rule.peers.iter().map(|peer| match peer {
            NetworkPeer::Block { cidr, except } => match_block(*cidr, except, end),
            NetworkPeer::Pods { namespaces, pods } => match_pods(index, policy, namespaces.as_ref(), pods, end),
        }));
        let doubt = || end.host_doubt().or(self.by_node_port.then_some(PolicyDoubt::NodePort));
        matched.and(|| doubt().map_or(RuleMatch::Yes, RuleMatch::Maybe))
    }
}

fn match_block(cidr: IpNet, except: &[IpNet], end: &WireEnd) -> RuleMatch {
    let contains = |ip: &IpAddr| cidr.contains(ip) && !except.iter().any(|range| range.contains(ip));
    match end {
        WireEnd::Node(_, ip) | WireEnd::Pod(_, Some(ip)) if crate::assumed::is_assumed(*ip) => {
            RuleMatch::Maybe(PolicyDoubt::UnknownPeer)
        }
        WireEnd::Outside(ip) | WireEnd::Node(_, ip) => contains(ip).into(),
        WireEnd::Pod(_, Some(ip)) | WireEnd::Unknown { ip: Some(ip), .. } if !contains(ip) => RuleMatch::No,
        WireEnd::Pod(..) => RuleMatch::Maybe(PolicyDoubt::BlockCoversPod(cidr)),
        // Such a block usually means the internet. Its exceptions are the private ranges.
        WireEnd::Unresolved if cidr.prefix_len() == 0 && except.is_empty() => RuleMatch::Yes,
        WireEnd::Unresolved | WireEnd::Unknown { .. } => RuleMatch::Maybe(PolicyDoubt::UnknownPeer),
    }
}

fn match_pods(
    index: &Index,
    policy: &NetworkPolicy,
    namespaces: Option<&LabelSelector>,
    pods: &LabelSelector,
    end: &WireEnd,
) -> RuleMatch {
    let match_scope = |name: &Name| match namespaces {
        None => (*name == policy.key.namespace).into(),
        Some(selector) => match_namespace(index, selector, name),
    };
    match end {
        WireEnd::Pod(pod, _) => RuleMatch::from(pods.selects(&pod.labels)).and(|| match_scope(&pod.key.namespace)),
        WireEnd::Unknown { namespace: Some(name), .. } if pods.is_empty() => match_scope(name),
        WireEnd::Unknown { namespace: Some(name), .. } => {
            match_scope(name).and(|| RuleMatch::Maybe(PolicyDoubt::UnknownPeer))
        }
        WireEnd::Unknown { namespace: None, .. } => RuleMatch::Maybe(PolicyDoubt::UnknownPeer),
        WireEnd::Node(..) | WireEnd::Outside(_) | WireEnd::Unresolved => RuleMatch::No,
    }
}

/// Compares a selector with a namespace. Manifests lack the label with the name, and may lack the whole Namespace.
fn match_namespace(index: &Index, selector: &LabelSelector, name: &Name) -> RuleMatch {
    let labels: Option<&Labels> = index.namespace(name).map(|namespace| &namespace.labels);
    let value_of =
        |key: &str| if key == NAMESPACE_NAME_LABEL { Some(Some(name)) } else { labels.map(|all| all.get(key)) };
    let required = selector.match_labels.iter().map(|(key, value)| value_of(key).map(|found| found == Some(value)));
    let expressions = selector.match_expressions.iter();
    let expressions = expressions.map(|expression| value_of(&expression.key).map(|found| expression.accepts(found)));
    let unknown = || RuleMatch::Maybe(PolicyDoubt::UnknownNamespace(name.clone()));
    required.chain(expressions).fold(RuleMatch::Yes, |all, one| all.and(|| one.map_or_else(unknown, RuleMatch::from)))
}

fn find_plugin_policies<'a>(index: &'a Index, pod: &Pod) -> SmallVec<[(Kind, &'a ObjectKey); 1]> {
    let namespace = &pod.key.namespace;
    let selecting = index.plugin_policies(namespace).filter(|(_, policy)| {
        policy.subjects.iter().any(|subject| {
            subject.pods.selects(&pod.labels) && match_namespace(index, &subject.namespaces, namespace) != RuleMatch::No
        })
    });
    selecting.map(|(kind, policy)| (kind, &policy.key)).take(MAX_PLUGIN_POLICIES).collect()
}

impl WireEnd {
    /// Returns a pod with its address of the same family as `other`.
    pub fn of_pod(pod: &Arc<Pod>, other: Option<IpAddr>) -> Self {
        let same_family = pod.ips.iter().find(|ip| other.is_some_and(|other| other.is_ipv4() == ip.is_ipv4()));
        Self::Pod(Arc::clone(pod), same_family.or(pod.ips.first()).copied())
    }

    pub fn of_address(ip: IpAddr, owner: AddressOwner<'_>) -> Self {
        match owner {
            AddressOwner::Pod(pod) | AddressOwner::Tombstone(pod) => Self::Pod(Arc::clone(pod), Some(ip)),
            AddressOwner::Node(node) => Self::Node(node.clone(), ip),
            AddressOwner::External | AddressOwner::Service(_) => Self::Outside(ip),
            AddressOwner::Unknown(_) => Self::Unknown { ip: Some(ip), namespace: None },
        }
    }

    pub fn pod(&self) -> Option<&Arc<Pod>> {
        match self {
            Self::Pod(pod, _) => Some(pod),
            _ => None,
        }
    }

    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Pod(_, ip) | Self::Unknown { ip, .. } => *ip,
            Self::Node(_, ip) | Self::Outside(ip) => Some(*ip),
            Self::Unresolved => None,
        }
    }

    /// Returns the node whose network this end uses.
    pub(crate) fn node(&self) -> Option<&Name> {
        match self {
            Self::Pod(pod, _) if pod.host_network => Some(&pod.node),
            Self::Node(node, _) => Some(node),
            _ => None,
        }
    }

    fn host_doubt(&self) -> Option<PolicyDoubt> {
        match self {
            Self::Pod(pod, _) if pod.host_network => Some(PolicyDoubt::HostNetwork(pod.key.clone())),
            Self::Node(node, _) => Some(PolicyDoubt::Node(node.clone())),
            _ => None,
        }
    }
}

impl<'a> WireCheck<'a> {
    /// Returns the first side that surely denies the connection.
    pub fn denial(&self) -> Option<&SideCheck<'a>> {
        self.sides.iter().find(|side| side.is_denied())
    }

    /// Returns the side of [`denial`](Self::denial), or else the first side that may deny the connection.
    pub fn possible_denial(&self) -> Option<&SideCheck<'a>> {
        self.denial().or_else(|| self.sides.iter().find(|side| side.may_deny()))
    }
}

impl SideCheck<'_> {
    pub fn is_denied(&self) -> bool {
        self.decision == SideDecision::Denied
    }

    pub fn may_deny(&self) -> bool {
        matches!(self.decision, SideDecision::Denied | SideDecision::Doubtful(_))
    }

    /// Returns whether the policies lack a rule for the address of the kubelet's probes.
    pub fn misses_probes(&self) -> bool {
        matches!(self.decision, SideDecision::Doubtful(PolicyDoubt::ProbeAddress(_)))
    }

    pub fn cause(&self) -> Cause {
        match self.direction {
            PolicyDirection::Egress => Cause::PolicyEgress,
            PolicyDirection::Ingress if self.misses_probes() => Cause::ProbeAddress,
            PolicyDirection::Ingress => Cause::PolicyIngress,
        }
    }
}

impl RuleMatch {
    fn and(self, other: impl FnOnce() -> Self) -> Self {
        match self {
            Self::No => Self::No,
            Self::Yes => other(),
            maybe @ Self::Maybe(_) => match other() {
                Self::No => Self::No,
                _ => maybe,
            },
        }
    }

    fn any(matches: impl Iterator<Item = Self>) -> Self {
        let mut best = Self::No;
        for one in matches {
            match one {
                Self::Yes => return Self::Yes,
                Self::Maybe(_) if best == Self::No => best = one,
                _ => {}
            }
        }
        best
    }
}

impl From<bool> for RuleMatch {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}
