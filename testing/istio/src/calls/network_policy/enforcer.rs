//! Enforces the NetworkPolicies of one namespace between its own pods, with iptables rules on their nodes.
//!
//! The lab's network plugin ignores policies, and kind's enforcer needs nftables' `queue`, which not all kernels have.
//! This code shares nothing with mesh-tracer and knows neither Services nor proxies: the kernel sees the real packets.

use std::collections::BTreeSet;
use std::fmt::Write;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::mesh::IstioMesh;

const CHAIN: &str = "LAB-NETWORK-POLICY";

/// The admitted TCP ports. `None` stands for all.
type Ports = Option<BTreeSet<u64>>;

pub(super) struct Enforcer<'m> {
    mesh: &'m IstioMesh<'m>,
    namespace: &'m str,
    /// The nodes whose chain `FORWARD` leads to `CHAIN`.
    nodes: BTreeSet<String>,
}

impl<'m> Enforcer<'m> {
    pub(super) fn new(mesh: &'m IstioMesh<'m>, namespace: &'m str) -> Self {
        Self { mesh, namespace, nodes: BTreeSet::new() }
    }

    /// Replaces the rules with those for the current policies.
    pub(super) fn enforce(&mut self) -> Result<()> {
        let (pods, policies) = (self.list("pods")?, self.list("networkpolicies")?);
        let pods: Vec<&Value> = pods.iter().filter(|pod| pod["spec"]["hostNetwork"] != true).collect();
        let rules = to_rules(&pods, &policies)?;
        for node in pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect::<BTreeSet<_>>() {
            let jump = if self.nodes.contains(node) { String::new() } else { format!("-I FORWARD -j {CHAIN}\n") };
            self.restore(node, &format!("{jump}{rules}"))?;
            self.nodes.insert(node.to_owned());
        }
        Ok(())
    }

    /// Removes all rules. Call this before the pods end, because other pods get their addresses.
    pub(super) fn stop(&mut self) -> Result<()> {
        let nodes = std::mem::take(&mut self.nodes);
        nodes.iter().try_for_each(|node| self.restore(node, &format!("-D FORWARD -j {CHAIN}\n-X {CHAIN}\n")))
    }

    fn list(&self, kind: &str) -> Result<Vec<Value>> {
        let list: Value =
            serde_json::from_str(&self.mesh.kubectl.run(&["get", kind, "-n", self.namespace, "-o=json"])?)?;
        Ok(items(&list["items"]).to_vec())
    }

    /// Empties `CHAIN` on a node, and runs these lines of `iptables-restore` there.
    fn restore(&self, node: &str, lines: &str) -> Result<()> {
        let image = ["get", "pods", "-n", self.namespace, "-o=jsonpath={..image}"];
        let images = self.mesh.kubectl.run(&image)?;
        let image =
            images.split_whitespace().find(|image| image.contains("proxyv2")).context("no pod has a sidecar")?;
        let file = json!({"path": "rules", "fieldRef": {"fieldPath": "metadata.annotations['rules']"}});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {
                "name": "enforcer", "namespace": self.namespace, "labels": {"sidecar.istio.io/inject": "false"},
                "annotations": {"rules": format!("*filter\n:{CHAIN} - [0:0]\n{lines}COMMIT\n")},
            },
            "spec": {
                "nodeName": node, "hostNetwork": true, "restartPolicy": "Never",
                "volumes": [{"name": "rules", "downwardAPI": {"items": [file]}}],
                "containers": [{
                    "name": "iptables", "image": image,
                    "command": ["/usr/sbin/iptables-nft-restore", "--noflush", "/lab/rules"],
                    "volumeMounts": [{"name": "rules", "mountPath": "/lab"}],
                    "securityContext": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}},
                }],
            },
        });
        self.mesh.kubectl.apply_text(&pod.to_string())?;
        let kubectl = |args: &[&str]| self.mesh.kubectl.run(&[args, &["pod/enforcer", "-n", self.namespace]].concat());
        let result = kubectl(&["wait", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=120s"]);
        let result = result.with_context(|| format!("iptables failed: {}", kubectl(&["logs"]).unwrap_or_default()));
        kubectl(&["delete"]).and(result).map(drop)
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn to_rules(pods: &[&Value], policies: &[Value]) -> Result<String> {
    let mut rules = String::new();
    for (from, to) in pods.iter().flat_map(|from| pods.iter().map(move |to| (from, to))).filter(|(a, b)| a != b) {
        let egress = find_ports(policies, from, to, ["Egress", "egress", "to"])?;
        let ports = match (egress, find_ports(policies, to, from, ["Ingress", "ingress", "from"])?) {
            (None, None) => continue,
            (Some(ports), None) | (None, Some(ports)) => ports,
            (Some(egress), Some(ingress)) => &egress & &ingress,
        };
        let ip = |pod: &Value| pod["status"]["podIP"].as_str().map(str::to_owned).context("a pod has no address");
        let pair = format!("-A {CHAIN} -s {} -d {} -p tcp", ip(from)?, ip(to)?);
        for port in ports {
            writeln!(rules, "{pair} --dport {port} -j RETURN")?;
        }
        writeln!(rules, "{pair} --syn -j DROP")?;
    }
    Ok(rules)
}

/// Returns the ports on which the policies of `pod` admit `peer` in one direction.
fn find_ports(policies: &[Value], pod: &Value, peer: &Value, [direction, rules, peers]: [&str; 3]) -> Result<Ports> {
    let namespace = json!({"kubernetes.io/metadata.name": peer["metadata"]["namespace"]});
    let mut ports = None;
    for spec in policies.iter().map(|policy| &policy["spec"]) {
        let has_direction = items(&spec["policyTypes"]).iter().any(|own| own == direction);
        if !has_direction || !selects(&spec["podSelector"], &pod["metadata"]["labels"])? {
            continue;
        }
        let ports = ports.get_or_insert_with(BTreeSet::new);
        for rule in items(&spec[rules]) {
            let mut has_peer = items(&rule[peers]).is_empty();
            for entry in items(&rule[peers]) {
                ensure!(entry["ipBlock"].is_null(), "the lab cannot enforce {entry}");
                has_peer |= selects(&entry["namespaceSelector"], &namespace)?
                    && selects(&entry["podSelector"], &peer["metadata"]["labels"])?;
            }
            if has_peer && items(&rule["ports"]).is_empty() {
                return Ok(None);
            }
            for port in items(&rule["ports"]).iter().filter(|port| has_peer && port["protocol"] == "TCP") {
                let number = port["port"].as_u64().filter(|_| port["endPort"].is_null());
                ports.insert(number.with_context(|| format!("the lab cannot enforce {port}"))?);
            }
        }
    }
    Ok(ports)
}

fn selects(selector: &Value, labels: &Value) -> Result<bool> {
    ensure!(selector["matchExpressions"].is_null(), "the lab cannot enforce {selector}");
    Ok(selector["matchLabels"].as_object().into_iter().flatten().all(|(key, value)| labels[key] == *value))
}
