//! The configuration of a network plugin (`docs/plugins.md`).

use super::{Kind, NetworkPolicy, ObjectKey, PolicyOrder};
use crate::net::Name;

/// Cilium's ConfigMap, Calico's FelixConfiguration, or a Tier of Calico.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginConfig {
    pub key: ObjectKey,
    pub conflicts: Vec<PluginSetting>,
    pub enforcement: Enforcement,
}

/// A setting that conflicts with Istio.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginSetting {
    pub conflict: PluginConflict,
    /// The object and its value, such as `ConfigMap kube-system/cilium-config has cni-exclusive: true`.
    pub found: Name,
    /// The value to set, as a sentence without its verb *set* and its full stop.
    pub repair: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PluginConflict {
    /// `connect()` in a pod replaces a Service's address.
    SocketBalancing,
    /// The plugin removes istio-cni from the node's CNI configuration.
    ExclusiveCni,
    /// The answers to the kubelet's probes bypass the node's netfilter.
    BpfMasquerade,
}

/// The part of a [`PluginConfig`] that changes what policies decide.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Enforcement {
    Usual,
    Cilium(Box<CiliumEnforcement>),
    Tier { order: PolicyOrder, passes: bool },
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CiliumEnforcement {
    pub cluster: Name,
    /// Whether `cluster-id` is 0, which rules out a Cluster Mesh.
    pub is_alone: bool,
    /// The kinds of policies by which Cilium drops nothing.
    pub ignored_kinds: Vec<Kind>,
    /// The policy for all pods that `enable-policy: always` stands for.
    pub default_deny: Option<NetworkPolicy>,
    /// Whether ranges of addresses match pods.
    pub ranges_match_pods: bool,
    pub ranges_match_nodes: bool,
    /// Whether a policy may select nodes by their labels.
    pub selects_nodes: bool,
    /// Whether a policy may have rules on HTTP and DNS.
    pub has_proxy: bool,
    /// Whether Cilium translates `connect()`, but only in the network namespace of the node.
    pub balances_only_nodes: bool,
    /// Whether Cilium translates node ports itself, which it does before it applies the client's policies.
    pub replaces_kube_proxy: bool,
    /// Whether a pod's own node needs a rule.
    pub guards_own_node: bool,
    /// The key `labels` may hide a label from policies if its name contains one of these texts.
    pub hidden_labels: Vec<Name>,
    /// If there are any, the key `labels` may hide each label whose name begins with none of these texts.
    pub kept_labels: Vec<Name>,
}

/// Expands to a pattern that matches the kinds whose fact is a [`PluginConfig`], or these facts.
#[macro_export]
macro_rules! plugin_config {
    ($enum:ident $(($config:pat))?) => {
        $enum::CiliumConfig $(($config))? | $enum::FelixConfiguration $(($config))? | $enum::CalicoTier $(($config))?
    };
}

impl Kind {
    /// The kinds that can have a [`PluginSetting`].
    pub const PLUGIN_SETTINGS: [Kind; 2] = [Kind::CiliumConfig, Kind::FelixConfiguration];

    /// Returns whether only some network plugins have objects of this kind.
    pub fn is_of_plugin(self) -> bool {
        matches!(self, plugin_config!(Kind)) || Self::PLUGIN_POLICIES.contains(&self)
    }
}
