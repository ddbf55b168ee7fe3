//! The terms by which the policies of plugins go beyond a NetworkPolicy: order, denials and further conditions.

use super::{Kind, LabelExpression, NetworkPort, ObjectKey, PolicyDirection};
use crate::net::Name;
use ipnet::IpNet;

/// The place of a policy among the others, and the limits of its subject.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PolicyTerms {
    pub kind: Kind,
    /// The position in Cilium's list `specs`.
    pub spec: Option<u16>,
    pub tier: PolicyTier,
    pub order: PolicyOrder,
    /// For egress and for ingress: whether the tier denies a connection that none of its rules decides.
    pub isolates: [bool; 2],
    /// The direction that has rules although `policyTypes` lacks it. Only Cilium enforces such rules.
    pub unlisted: Option<PolicyDirection>,
    /// The conditions that a selected pod meets besides its labels.
    pub subject: Box<[PeerCondition]>,
    /// A hash of the spec of a plugin's policy. It shows a change of the parts that are not simulated.
    pub digest: u32,
    /// Whether a rule of the object selects nodes by their labels.
    pub names_nodes: bool,
    /// Whether the object has Cilium's rules on HTTP or DNS.
    pub needs_proxy: bool,
    /// Whether Cilium has no earlier version to keep if it refuses the object for one of these two reasons.
    pub is_first_version: bool,
}

/// A group of policies that decides a connection, or passes it to the next group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum PolicyTier {
    Admin,
    /// The tier of NetworkPolicies, of Cilium's policies, and of Calico's without a tier.
    Default,
    Baseline,
    /// A Tier of Calico.
    Named(Name),
}

/// An `order` or `priority`, in millionths. The lowest comes first.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct PolicyOrder(i64);

/// The effect of a rule, and its place in its object.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RuleTerms {
    pub action: RuleAction,
    /// The position in the object's list, if it can differ from that in the fact.
    pub position: Option<u16>,
    pub inspection: Option<Box<Inspection>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RuleAction {
    #[default]
    Allow,
    Deny,
    /// Skips the rest of the tier.
    Pass,
}

/// A check that the plugin makes after it has admitted the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Inspection {
    /// A proxy between the pods parses HTTP. `digest` is a hash of the rules, which are not kept.
    Http { admits_all: bool, digest: u32 },
    /// A proxy refuses the DNS questions that match none of these patterns.
    Dns(Vec<Name>),
    /// This field asks for another check. The number is a hash of its value.
    Other(&'static str, u32),
}

/// A condition on one end of a connection.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum PeerCondition {
    All(Vec<Self>),
    Any(Vec<Self>),
    Not(Box<Self>),
    Is(PeerClass),
    /// The end is a pod that meets all conditions. Another end may be in a NetworkSet of Calico that does.
    PodOrSet(Vec<Self>),
    /// The end is a pod with such a label.
    Label(LabelOwner, LabelExpression),
    /// The end is a pod, and the label with the first name has the second name in this place of its value.
    LabelPart(LabelOwner, Name, TextPlace, Name),
    Range(IpNet),
    /// The selector of this Service selects the end. An empty namespace stands for all.
    SelectedBy(ObjectKey),
    /// The end is an endpoint of this Service. If it is the server, the port must be the endpoint's.
    EndpointOf(ObjectKey),
    /// The connection has this destination port.
    Port(NetworkPort),
    /// The pod that the policy selects meets the condition.
    Subject(Box<Self>),
    /// The result depends on the named thing, which is not simulated. The number is a hash of its text in the policy.
    Unknown(Name, u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PeerClass {
    /// A pod without `hostNetwork`.
    Pod,
    /// The node of the selected pod, including its pods with `hostNetwork`.
    OwnNode,
    OtherNode,
    ApiServer,
    /// An address outside the cluster.
    World,
    /// A pod of another cluster in Cilium's Cluster Mesh.
    OtherCluster,
    /// If Cilium enforces the policy: any end but a pod, and possibly a pod.
    AnyForCilium,
    Ipv4,
}

/// The origin of a label by which a policy selects a pod.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LabelOwner {
    Pod,
    Namespace,
    /// The value is the name of the pod's ServiceAccount, whatever the key is.
    Account,
    /// The value is Cilium's name for the cluster, whatever the key is.
    Cluster,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum TextPlace {
    Start,
    End,
    Anywhere,
}

impl PolicyOrder {
    pub const LAST: Self = Self(i64::MAX);

    pub const fn new(order: f64) -> Self {
        Self((order * 1e6) as i64)
    }
}

impl PolicyTerms {
    /// Returns the terms of a NetworkPolicy for this kind. Calico gives each NetworkPolicy the order 1000.
    pub fn of_kind(kind: Kind) -> Self {
        let (tier, order) = (PolicyTier::Default, PolicyOrder::new(1000.0));
        Self {
            kind,
            spec: None,
            tier,
            order,
            isolates: [true; 2],
            unlisted: None,
            subject: Box::default(),
            digest: 0,
            names_nodes: false,
            needs_proxy: false,
            is_first_version: false,
        }
    }

    pub fn is_isolating(&self, direction: PolicyDirection) -> bool {
        self.isolates[direction as usize]
    }

    pub fn is_of_cilium(&self) -> bool {
        matches!(self.kind, Kind::CiliumNetworkPolicy | Kind::CiliumClusterwideNetworkPolicy | Kind::CiliumConfig)
    }
}

impl PeerCondition {
    pub const ALWAYS: Self = Self::All(Vec::new());
    pub const NEVER: Self = Self::Any(Vec::new());

    #[must_use]
    pub fn negate(self) -> Self {
        Self::Not(Box::new(self))
    }

    /// Returns whether all pods of one namespace have the same result.
    pub(crate) fn is_about_namespace(&self) -> bool {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().all(Self::is_about_namespace),
            Self::Not(part) => part.is_about_namespace(),
            Self::Label(owner, _) | Self::LabelPart(owner, ..) => *owner == LabelOwner::Namespace,
            _ => false,
        }
    }
}
