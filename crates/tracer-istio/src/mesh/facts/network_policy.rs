//! Kubernetes' NetworkPolicies, and the policies of other kinds that network plugins enforce.

use super::{
    Fact, Kind, LabelExpression, LabelOperator, LabelSelector, Labels, ObjectKey, PeerCondition, PolicyTerms,
    RuleAction, RuleTerms, Transport,
};
use crate::net::Name;
use ipnet::IpNet;

/// A NetworkPolicy of `networking.k8s.io`, with the defaults that the API server applies, or a part of a [`PluginPolicy`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkPolicy {
    pub key: ObjectKey,
    pub pods: LabelSelector,
    /// `None` if the policy does not apply to ingress. An empty list admits nothing.
    pub ingress: Option<Vec<NetworkRule>>,
    /// Like `ingress`, for the connections that the pods open.
    pub egress: Option<Vec<NetworkRule>>,
    /// A value of the spec could not be read. The policy may select fewer pods, and its rules are uncertain.
    pub is_partial: bool,
    pub terms: PolicyTerms,
}

/// The side of a connection that a policy restricts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum PolicyDirection {
    Egress,
    Ingress,
}

/// An item of `ingress` or `egress`. It decides a connection that matches one peer and one port.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NetworkRule {
    /// Empty: all peers.
    pub peers: Vec<NetworkPeer>,
    /// Empty: all ports and protocols.
    pub ports: Vec<NetworkPort>,
    pub terms: RuleTerms,
}

/// An item of `from` or `to`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum NetworkPeer {
    Pods {
        /// `None`: the policy's own namespace.
        namespaces: Option<LabelSelector>,
        pods: LabelSelector,
    },
    Block {
        cidr: IpNet,
        except: Vec<IpNet>,
    },
    /// A peer that only the policy of a plugin can express.
    Matching(PeerCondition),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NetworkPort {
    pub transport: Transport,
    pub ports: PortSelection,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum PortSelection {
    All,
    /// The first and the last port.
    Range(u16, u16),
    /// The name of a container port of the destination pod.
    Named(Name),
}

/// A policy of one of [`Kind::PLUGIN_POLICIES`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginPolicy {
    /// A policy with a namespace applies only there.
    pub key: ObjectKey,
    /// One for each spec. A part that applies to neither direction is a rule for nodes, which is not simulated.
    pub parts: Vec<NetworkPolicy>,
}

impl PluginPolicy {
    /// Returns `None` unless the kind is one of [`Kind::PLUGIN_POLICIES`].
    pub fn into_fact(self, kind: Kind) -> Option<Fact> {
        Some(match kind {
            Kind::AdminNetworkPolicy => Fact::AdminNetworkPolicy(self),
            Kind::BaselineAdminNetworkPolicy => Fact::BaselineAdminNetworkPolicy(self),
            Kind::ClusterNetworkPolicy => Fact::ClusterNetworkPolicy(self),
            Kind::CiliumNetworkPolicy => Fact::CiliumNetworkPolicy(self),
            Kind::CiliumClusterwideNetworkPolicy => Fact::CiliumClusterwideNetworkPolicy(self),
            Kind::CalicoNetworkPolicy => Fact::CalicoNetworkPolicy(self),
            Kind::CalicoGlobalNetworkPolicy => Fact::CalicoGlobalNetworkPolicy(self),
            _ => return None,
        })
    }
}

impl NetworkRule {
    /// Creates a rule of a NetworkPolicy.
    pub fn new(peers: Vec<NetworkPeer>, ports: Vec<NetworkPort>) -> Self {
        Self { peers, ports, terms: RuleTerms::default() }
    }

    /// Returns whether a NetworkPolicy can have this rule.
    pub(crate) fn is_plain(&self) -> bool {
        self.terms.action == RuleAction::Allow
            && self.terms.inspection.is_none()
            && !self.peers.iter().any(|peer| matches!(peer, NetworkPeer::Matching(_)))
    }
}

impl NetworkPolicy {
    /// Creates a policy of the kind NetworkPolicy.
    pub fn new(
        key: ObjectKey,
        pods: LabelSelector,
        ingress: Option<Vec<NetworkRule>>,
        egress: Option<Vec<NetworkRule>>,
    ) -> Self {
        Self { key, pods, ingress, egress, is_partial: false, terms: PolicyTerms::of_kind(Kind::NetworkPolicy) }
    }

    pub(crate) fn is_for_nodes(&self) -> bool {
        self.ingress.is_none() && self.egress.is_none()
    }

    /// Returns the rules for a direction, or `None` if the policy does not apply to it.
    pub fn rules(&self, direction: PolicyDirection) -> Option<&[NetworkRule]> {
        match direction {
            PolicyDirection::Egress => self.egress.as_deref(),
            PolicyDirection::Ingress => self.ingress.as_deref(),
        }
    }
}

impl LabelSelector {
    pub fn is_empty(&self) -> bool {
        self.match_labels.is_empty() && self.match_expressions.is_empty()
    }

    /// Returns whether an object with these labels meets all conditions.
    pub fn selects(&self, labels: &Labels) -> bool {
        let is_met = |expression: &LabelExpression| expression.accepts(labels.get(&expression.key));
        self.match_labels.selects(labels) && self.match_expressions.iter().all(is_met)
    }
}

impl LabelExpression {
    /// Returns whether this value of the label meets the condition. `None` means that the object lacks the label.
    pub(crate) fn accepts(&self, value: Option<&Name>) -> bool {
        match self.operator {
            LabelOperator::In => value.is_some_and(|value| self.values.contains(value)),
            LabelOperator::NotIn => value.is_none_or(|value| !self.values.contains(value)),
            LabelOperator::Exists => value.is_some(),
            LabelOperator::DoesNotExist => value.is_none(),
        }
    }
}

impl NetworkPort {
    pub fn single(transport: Transport, port: u16) -> Self {
        Self { transport, ports: PortSelection::Range(port, port) }
    }
}

impl PolicyDirection {
    pub const ALL: [PolicyDirection; 2] = [PolicyDirection::Egress, PolicyDirection::Ingress];

    /// Returns the name of the field in the policy's spec.
    pub const fn field(self) -> &'static str {
        match self {
            PolicyDirection::Egress => "egress",
            PolicyDirection::Ingress => "ingress",
        }
    }
}

/// Expands to a pattern that matches the kinds in [`Kind::PLUGIN_POLICIES`], or their facts.
#[macro_export]
macro_rules! plugin_policy {
    ($enum:ident $(($policy:pat))?) => {
        $enum::AdminNetworkPolicy $(($policy))?
            | $enum::BaselineAdminNetworkPolicy $(($policy))?
            | $enum::ClusterNetworkPolicy $(($policy))?
            | $enum::CiliumNetworkPolicy $(($policy))?
            | $enum::CiliumClusterwideNetworkPolicy $(($policy))?
            | $enum::CalicoNetworkPolicy $(($policy))?
            | $enum::CalicoGlobalNetworkPolicy $(($policy))?
    };
}

impl Kind {
    /// The kinds of network policies besides NetworkPolicy.
    pub const PLUGIN_POLICIES: [Kind; 7] = [
        Kind::AdminNetworkPolicy,
        Kind::BaselineAdminNetworkPolicy,
        Kind::ClusterNetworkPolicy,
        Kind::CiliumNetworkPolicy,
        Kind::CiliumClusterwideNetworkPolicy,
        Kind::CalicoNetworkPolicy,
        Kind::CalicoGlobalNetworkPolicy,
    ];

    /// Returns whether this is NetworkPolicy or one of [`Self::PLUGIN_POLICIES`].
    pub fn is_network_policy(self) -> bool {
        matches!(self, Kind::NetworkPolicy | plugin_policy!(Kind))
    }
}
