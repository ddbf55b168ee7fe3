//! Kubernetes' NetworkPolicy.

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
}
