//! Kubernetes' NetworkPolicy, and the selectors of the policies that network plugins define.

use super::kubernetes::api_structs;
use super::{IntOrString, LabelSelector, Metadata};

api_structs! {
    NetworkPolicy {
        metadata: Metadata,
        spec: NetworkPolicySpec,
    }
    NetworkPolicySpec {
        pod_selector: LabelSelector,
        policy_types: Vec<String>,
        // The API server stores an item that is null as an empty rule.
        ingress: Vec<Option<NetworkPolicyRule>>,
        egress: Vec<Option<NetworkPolicyRule>>,
    }
    /// An item of `ingress`, which has `from`, or of `egress`, which has `to`.
    NetworkPolicyRule {
        from: Vec<NetworkPolicyPeer>,
        to: Vec<NetworkPolicyPeer>,
        ports: Vec<NetworkPolicyPort>,
    }
    NetworkPolicyPeer {
        pod_selector: Option<LabelSelector>,
        namespace_selector: Option<LabelSelector>,
        ip_block: Option<IpBlock>,
    }
    IpBlock {
        cidr: String,
        except: Vec<String>,
    }
    NetworkPolicyPort {
        protocol: String,
        port: Option<IntOrString>,
        end_port: Option<i64>,
    }

    /// A policy of Cilium, of Calico or of the group `policy.networking.k8s.io`.
    PluginPolicy {
        metadata: Metadata,
        spec: Option<PluginPolicySpec>,
        /// Cilium's alternative to `spec`.
        specs: Vec<PluginPolicySpec>,
    }
    PluginPolicySpec {
        /// The pods of a policy of `policy.networking.k8s.io`.
        subject: AdminPolicySubject,
        /// The pods of a policy of Cilium.
        endpoint_selector: Option<LabelSelector>,
        /// The nodes of a policy of Cilium that is not for pods.
        node_selector: Option<LabelSelector>,
        /// The pods of a policy of Calico, as an expression.
        selector: String,
    }
    AdminPolicySubject {
        namespaces: Option<LabelSelector>,
        pods: NetworkPolicyPeer,
    }
}

pub type AdminNetworkPolicy = PluginPolicy;
pub type BaselineAdminNetworkPolicy = PluginPolicy;
pub type ClusterNetworkPolicy = PluginPolicy;
pub type CiliumNetworkPolicy = PluginPolicy;
pub type CiliumClusterwideNetworkPolicy = PluginPolicy;
pub type CalicoNetworkPolicy = PluginPolicy;
pub type CalicoGlobalNetworkPolicy = PluginPolicy;
