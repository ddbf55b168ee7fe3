//! Waits until the agents of a real Cilium enforce the cluster's policies.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::kubectl::Kubectl;
use crate::processes::poll;

/// The kinds of policies that Cilium enforces, as an argument of kubectl.
pub const POLICY_KINDS: &str =
    "networkpolicies,ciliumnetworkpolicies,ciliumclusterwidenetworkpolicies,clusternetworkpolicies";

/// Prints an agent's rules, which end with their revision, and waits until all pods of its node have this revision.
const AGENT_SCRIPT: &str =
    r#"rules=$(cilium-dbg policy get); echo "$rules"; cilium-dbg policy wait "${rules##* }" --max-wait-time 60"#;

/// Returns the agents' pods in `kube-system`. A cluster without Cilium has none.
pub fn list_agents(kubectl: &Kubectl) -> Result<Vec<String>> {
    let agents = kubectl.run(&["get", "pods", "-n=kube-system", "-l=k8s-app=cilium", "-o=name"])?;
    Ok(agents.lines().map(str::to_owned).collect())
}

/// Waits until the agents enforce exactly the valid policies of the cluster, and returns all policies. Policies are
/// compared by their UIDs, so the caller must replace a policy instead of changing it.
pub fn wait_for_policies(kubectl: &Kubectl, agents: &[String]) -> Result<Vec<Value>> {
    poll(|| check_policies(kubectl, agents).ok()).map_or_else(|| check_policies(kubectl, agents), Ok)
}

fn check_policies(kubectl: &Kubectl, agents: &[String]) -> Result<Vec<Value>> {
    let list: Value = serde_json::from_str(&kubectl.run(&["get", POLICY_KINDS, "-A", "-o=json"])?)?;
    let policies = list["items"].as_array().context("kubectl lists no policies")?;
    let mut valid = BTreeSet::new();
    for policy in policies {
        // Cilium's operator reports whether a policy of its own kinds is valid. The agents ignore the invalid ones.
        let status = &policy["status"]["conditions"][0]["status"];
        ensure!(policy["apiVersion"] != "cilium.io/v2" || status.is_string(), "Cilium has not validated {policy}");
        // Without `enable-node-selector-labels`, they also ignore a ClusterNetworkPolicy with a peer `nodes`.
        let has_nodes = policy["spec"]["egress"].to_string().contains(r#""nodes":"#);
        valid.extend(policy["metadata"]["uid"].as_str().filter(|_| status != "False" && !has_nodes));
    }
    for agent in agents {
        let rules = kubectl.run(&["exec", "-n=kube-system", agent, "--", "sh", "-ec", AGENT_SCRIPT])?;
        let words = rules.split(|letter: char| !letter.is_ascii_hexdigit() && letter != '-');
        let loaded: BTreeSet<_> = words.filter(|word| word.split('-').map(str::len).eq([8, 4, 4, 4, 12])).collect();
        ensure!(loaded == valid, "{agent} has the policies {loaded:?} instead of {valid:?}: {list}");
    }
    Ok(policies.clone())
}
