//! Decides whether the network policies of all kinds admit a connection on the wire (`docs/network-policy.md`).
//!
//! The network plugin enforces the policies, so they see neither Services nor the inside of a tunnel. The rules follow
//! the documentation of `networking.k8s.io/v1`. Where it leaves a case to the plugin, the result is a [`PolicyDoubt`].

mod decide;
mod describe;
mod inspection;
mod lifelines;
mod matching;
mod probes;
mod risk;

pub(crate) use decide::{find_enforcement, follows_network_policies, is_baseline_of_cilium, sort_by_rank};
pub use inspection::WireInspection;
pub(crate) use inspection::describe_dns_filter;
pub use lifelines::{
    CutLifeline, Lifeline, describe_closed_dns_cache, find_all_cut_lifelines, find_all_cut_off_from_dns_cache,
    find_cut_lifelines, is_cut_off_from_dns_cache,
};
pub(crate) use lifelines::{LifelineFault, XDS_PORT, check_lifeline, find_lifelines, has_dns_cache};
pub(crate) use matching::{is_refused, may_name_client, may_select, surely_selects};
pub use probes::{describe_closed_probe, find_closed_probes};
pub(crate) use risk::DenialRisk;

use super::facts::{Enrolment, Kind, NetworkPolicy, NetworkRule, ObjectKey, Pod, PolicyDirection, Transport};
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
    /// The node and its port, if the client called a node port. The node may replace the client's address with its own.
    pub node_port: Option<(Name, Endpoint)>,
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
    pub sides: SmallVec<SideCheck<'a>, 2>,
}

/// What the policies of one end decide.
#[derive(Clone, Debug)]
pub struct SideCheck<'a> {
    pub direction: PolicyDirection,
    pub pod: Arc<Pod>,
    /// The policies that select the pod for this direction. For a denial, only those that take part in it.
    pub policies: SelectingPolicies<'a>,
    pub decision: SideDecision<'a>,
    /// The rule behind a denial or a doubt. `None` if the connection only lacks a rule that admits it.
    pub denying_rule: Option<PlacedRule<'a>>,
    pub inspection: Option<WireInspection<'a>>,
    /// The policy that raises the doubt. Another one may have the denial.
    doubted: Option<&'a NetworkPolicy>,
    /// A policy that would select the pod, if Cilium had not refused its first version.
    refused: Option<&'a NetworkPolicy>,
    pub(crate) risk: DenialRisk,
}

/// A rule with its place.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PlacedRule<'a> {
    pub policy: &'a NetworkPolicy,
    pub rule: &'a NetworkRule,
    direction: PolicyDirection,
    position: usize,
}

#[derive(Clone, PartialEq, Debug)]
pub enum SideDecision<'a> {
    NotIsolated,
    Admitted(PlacedRule<'a>),
    /// The pod's own node opens the connection, which needs no rule.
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
    PartialPolicy(Kind, ObjectKey),
    /// The node's own connection to a pod in ambient mode has this source address, which no rule admits.
    ProbeAddress(IpAddr),
    /// A rule depends on the named thing.
    Unsimulated(Name),
    UnknownTier(Name),
    /// Policies with one priority disagree.
    SamePriority,
    /// Cilium is set not to enforce this kind.
    IgnoredKind(Kind),
    /// Cilium 1.20 can do this, although Kubernetes specifies otherwise.
    CiliumDiffers(&'static str),
    /// Cilium refuses a policy, and may keep an earlier version of it.
    Refused(PolicyRefusal),
    /// Cilium may hide this label from policies.
    HiddenLabel(Name),
}

/// Without this setting, Cilium refuses a policy that has this feature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PolicyRefusal {
    setting: &'static str,
    feature: &'static str,
}

impl WireConnection {
    pub fn tcp(from: WireEnd, to: WireEnd, port: u16) -> Self {
        Self { from, to, port, transport: Transport::Tcp, node_port: None }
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
            connection.translated_from(to, owner)
        });
        connections.collect()
    }

    /// Notes the address that the client called, if it is a node port.
    pub(crate) fn translated_from(self, called: Endpoint, owner: AddressOwner<'_>) -> Self {
        match owner {
            AddressOwner::Node(node) => Self { node_port: Some((node.clone(), called)), ..self },
            _ => self,
        }
    }

    /// Returns the connection to the node port. Beside kube-proxy, Cilium applies the client's policies to this one.
    pub(crate) fn before_translation(&self) -> Option<Self> {
        let (node, called) = self.node_port.as_ref()?;
        Some(Self::tcp(self.from.clone(), WireEnd::Node(node.clone(), called.ip), called.port))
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
            sides: directions.filter_map(|direction| decide::check_side(index, &self, direction)).collect(),
            connection: self,
        }
    }

    /// Returns the source address that istio-cni gives to this connection, if a node opens it to its own ambient pod.
    pub fn find_probe_address(&self) -> Option<IpAddr> {
        let pod =
            self.to.pod().filter(|pod| matches!(*pod.enrolment, Enrolment::Ambient(_)) && self.node_port.is_none())?;
        let is_own = self.from.node().is_some_and(|node| *node == pod.node && !node.is_empty())
            || self.from.ip().is_some_and(|ip| PROBE_ADDRESSES.contains(&ip));
        is_own.then(|| PROBE_ADDRESSES[usize::from(self.to.ip().is_some_and(|ip| ip.is_ipv6()))])
    }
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

    /// Returns whether the decision depends on a part of a plugin's policy that is not simulated.
    fn has_unknown_rule(&self) -> bool {
        match &self.decision {
            SideDecision::Doubtful(PolicyDoubt::PartialPolicy(kind, _)) => *kind != Kind::NetworkPolicy,
            decision => {
                matches!(
                    decision,
                    SideDecision::Doubtful(
                        PolicyDoubt::Unsimulated(_)
                            | PolicyDoubt::UnknownTier(_)
                            | PolicyDoubt::CiliumDiffers(_)
                            | PolicyDoubt::Refused(..)
                            | PolicyDoubt::HiddenLabel(_)
                    )
                )
            }
        }
    }

    /// Returns whether the policies lack a rule for the address of the kubelet's probes.
    pub fn misses_probes(&self) -> bool {
        matches!(self.decision, SideDecision::Doubtful(PolicyDoubt::ProbeAddress(_)))
    }

    pub fn cause(&self) -> Cause {
        match self.direction {
            _ if self.denying_rule.is_some_and(|own| own.rule.terms.inspection.is_some()) => Cause::PolicyHttpRule,
            PolicyDirection::Egress => Cause::PolicyEgress,
            PolicyDirection::Ingress if self.misses_probes() => Cause::ProbeAddress,
            PolicyDirection::Ingress => Cause::PolicyIngress,
        }
    }
}

impl<'a> PlacedRule<'a> {
    fn list(policy: &'a NetworkPolicy, direction: PolicyDirection) -> impl Iterator<Item = Self> {
        let rules = policy.rules(direction).unwrap_or_default().iter().enumerate();
        rules.map(move |(at, rule)| Self {
            policy,
            rule,
            direction,
            position: rule.terms.position.map_or(at, usize::from),
        })
    }
}
