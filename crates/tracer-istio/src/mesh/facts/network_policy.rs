//! Kubernetes' NetworkPolicies, and the policies of other kinds that network plugins enforce.

use super::{Kind, LabelExpression, LabelOperator, LabelSelector, Labels, ObjectKey, Transport};
use crate::net::Name;
use ipnet::IpNet;

/// A NetworkPolicy of `networking.k8s.io`, with the defaults that the API server applies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkPolicy {
    pub key: ObjectKey,
    pub pods: LabelSelector,
    /// `None` if the policy does not isolate its pods for ingress. An empty list admits nothing.
    pub ingress: Option<Vec<NetworkRule>>,
    /// Like `ingress`, for the connections that the pods open.
    pub egress: Option<Vec<NetworkRule>>,
    /// A value of the spec could not be read. The policy may select fewer pods, and its rules are uncertain.
    pub is_partial: bool,
}

/// The side of a connection that a policy restricts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum PolicyDirection {
    Egress,
    Ingress,
}

/// An item of `ingress` or `egress`. It admits a connection that matches one peer and one port.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NetworkRule {
    /// Empty: all peers.
    pub peers: Vec<NetworkPeer>,
    /// Empty: all ports and protocols.
    pub ports: Vec<NetworkPort>,
}

/// An item of `from` or `to`.
#[derive(Clone, PartialEq, Eq, Debug)]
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
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkPort {
    pub transport: Transport,
    pub ports: PortSelection,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PortSelection {
    All,
    /// The first and the last port.
    Range(u16, u16),
    /// The name of a container port of the destination pod.
    Named(Name),
}

/// A policy of one of [`Kind::PLUGIN_POLICIES`]. Its rules are not read, only the pods to which they may apply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginPolicy {
    /// A policy with a namespace applies only there.
    pub key: ObjectKey,
    pub subjects: Vec<PolicySubject>,
}

/// A set of pods that includes all pods which a [`PluginPolicy`] selects.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PolicySubject {
    pub namespaces: LabelSelector,
    pub pods: LabelSelector,
}

impl NetworkPolicy {
    /// Returns the rules for a direction, or `None` if the policy does not isolate its pods for it.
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
    /// The kinds of network policies that are read, but not simulated.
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
