//! Breaks ztunnel and istio-cni on one node of the lab, and brings them back.

use std::fs;
use std::process::Command;

use crate::cluster::{TestCluster, poll};
use anyhow::{Context, Result, bail};
use serde_json::Value;

const NAMESPACE: &str = "istio-system";
/// Each agent with its DaemonSet and the label of its pods.
const AGENTS: [(&str, &str, &str); 2] =
    [("ztunnel", "ztunnel", "app=ztunnel"), ("istio-cni", "istio-cni-node", "k8s-app=istio-cni-node")];

/// The agents of one node.
pub(crate) struct NodeAgents<'a> {
    pub(crate) cluster: &'a TestCluster<'a>,
    pub(crate) node: &'a str,
}

/// Replaces the pods of an agent on all nodes, by a rolling update.
pub(crate) fn roll_out(cluster: &TestCluster<'_>, agent: &str) -> Result<()> {
    let (_, daemon_set, _) = find_agent(agent)?;
    cluster.kubectl.in_namespace(NAMESPACE).run(&["rollout", "restart", "daemonset", daemon_set])?;
    cluster
        .kubectl
        .in_namespace(NAMESPACE)
        .run(&["rollout", "status", "daemonset", daemon_set, "--timeout=180s"])
        .map(drop)
}

fn find_agent(name: &str) -> Result<(&'static str, &'static str, &'static str)> {
    AGENTS.into_iter().find(|(own, ..)| *own == name).with_context(|| format!("{name} is no agent of a node"))
}

impl NodeAgents<'_> {
    fn list_pods(&self, agent: &str) -> Result<Vec<Value>> {
        let (selector, node) = (find_agent(agent)?.2, format!("--field-selector=spec.nodeName={}", self.node));
        let list = self.cluster.kubectl.in_namespace(NAMESPACE).run(&[
            "get",
            "pods",
            "--selector",
            selector,
            &node,
            "--output=json",
        ])?;
        Ok(serde_json::from_str::<Value>(&list)?["items"].as_array().cloned().unwrap_or_default())
    }

    /// Kills the agent until the kubelet waits 20 seconds before its next start.
    pub(crate) fn kill(&self, agent: &str) -> Result<()> {
        let mut killed = Vec::new();
        poll(&format!("three starts of {agent}"), || {
            let pods = self.list_pods(agent)?;
            let status = &pods.first().context("the agent has no pod")?["status"]["containerStatuses"][0];
            let id = status["containerID"].as_str().and_then(|id| id.rsplit('/').next()).unwrap_or_default();
            if status["state"]["running"].is_object() && !killed.iter().any(|own| own == id) {
                kill_processes(id)?;
                killed.push(id.to_owned());
            }
            Ok(killed.len() == 3)
        })
    }

    /// Takes the agent's pod off the node. `ambient.yaml` of the lab keeps it off a node with this label.
    pub(crate) fn remove(&self, agent: &str) -> Result<()> {
        self.cluster.kubectl.in_namespace(NAMESPACE).run(&[
            "label",
            "node",
            self.node,
            &format!("without-{agent}=true"),
        ])?;
        poll(&format!("the end of {agent}"), || Ok(self.list_pods(agent)?.is_empty()))
    }

    /// Gives a pod a new network namespace while the node's network configuration lacks istio-cni. That happens if a
    /// node restarts, and its network plugin writes its configuration before istio-cni runs.
    pub(crate) fn restart_without_cni(&self, pod_uid: &str) -> Result<()> {
        self.remove("istio-cni")?;
        let file = self.cluster.node_folder(self.node).join("cni/10-pods.conflist");
        let mut config: Value = serde_json::from_str(&fs::read_to_string(&file)?)?;
        let plugins = config["plugins"].as_array_mut().context("the network configuration has no plugins")?;
        plugins.retain(|plugin| plugin["type"] != "istio-cni");
        fs::write(&file, config.to_string())?;
        kill_processes(&format!("pod{pod_uid}"))
    }

    /// Brings back each agent that is missing or has been killed. ztunnel is ready only with istio-cni.
    pub(crate) fn restore(&self) -> Result<()> {
        for (agent, ..) in AGENTS.into_iter().rev() {
            self.cluster.kubectl.in_namespace(NAMESPACE).run(&[
                "label",
                "node",
                self.node,
                &format!("without-{agent}-"),
            ])?;
            for pod in self.list_pods(agent)? {
                if pod["status"]["containerStatuses"][0]["lastState"]["terminated"].is_object() {
                    self.cluster.kubectl.in_namespace(NAMESPACE).run(&[
                        "delete",
                        "pod",
                        pod["metadata"]["name"].as_str().unwrap_or_default(),
                    ])?;
                }
            }
            let is_ready = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true;
            poll(&format!("the start of {agent}"), || Ok(self.list_pods(agent)?.iter().any(is_ready)))?;
        }
        Ok(())
    }
}

/// Kills the processes whose cgroup has this ID of a container or a pod. The lab's nodes share the machine's kernel.
fn kill_processes(id: &str) -> Result<()> {
    if id.len() < 32 {
        bail!("`{id}` is no ID of a container or a pod");
    }
    let processes = fs::read_dir("/proc")?.flatten();
    let own = processes.filter(|own| fs::read_to_string(own.path().join("cgroup")).is_ok_and(|own| own.contains(id)));
    // A process may end with the first one of its container.
    Command::new("kill").arg("-KILL").args(own.map(|own| own.file_name())).output().context("cannot run kill").map(drop)
}
