//! Reads the records of each node, and checks that no node reports the pods of another. The lab's nodes share a kernel.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{ClientAnswer, client_address, verdict_of};
use crate::mesh::IstioMesh;

/// Returns the records of all daemons, without merging them.
pub(super) fn read_all_records(mesh: &IstioMesh<'_>) -> Result<Vec<Value>> {
    let mut records = Vec::new();
    for pod in mesh.kubectl.run(&["get", "pods", "-n", "mesh-tracer", "-o", "name"])?.lines() {
        let observe =
            ["exec", "-n", "mesh-tracer", pod, "--", "mesh-tracer", "observe", "--all", "--since=1h", "-o=json"];
        for line in mesh.kubectl.run(&observe)?.lines() {
            records.push(serde_json::from_str(line).context("the record of mesh-tracer is not JSON")?);
        }
    }
    Ok(records)
}

/// Checks all records since the start of the daemons: the side that a node reports must be a pod of this node. Also checks
/// that the destination's node does not contradict the source's node about a call.
pub(super) fn check_reporters(mesh: &IstioMesh<'_>, answers: &HashMap<String, ClientAnswer>) -> Result<String> {
    let pods: Value = serde_json::from_str(&mesh.kubectl.run(&["get", "pods", "-A", "-o", "json"])?)?;
    let pods = pods["items"].as_array().context("kubectl lists no pods")?;
    let nodes: Value = serde_json::from_str(&mesh.kubectl.run(&["get", "nodes", "-o", "json"])?)?;
    let nodes = nodes["items"].as_array().context("kubectl lists no nodes")?;
    let records: Vec<Value> = read_all_records(mesh)?.into_iter().filter(|line| line["reporter"].is_string()).collect();
    let mut faults = Vec::new();
    for record in &records {
        let node_of = |end: &Value| {
            let is_end = |pod: &&Value| {
                // A new sidecar calls istiod at once, and a busy kubelet reports the pod's address only later.
                if end["pod_unknown"] == "pod-not-seen-yet" {
                    return pod["status"]["podIP"] == end["ip"];
                }
                pod["metadata"]["namespace"] == end["namespace"] && pod["metadata"]["name"] == end["pod"]
            };
            pods.iter().find(is_end).map(|pod| &pod["spec"]["nodeName"])
        };
        let (own, other) = if record["reporter"] == "source" { ("client", "server") } else { ("server", "client") };
        // The node's own processes, such as the kubelet, have a record if they talk to a pod of this node.
        let pod = if record[own]["pod_unknown"] == "node" { other } else { own };
        // With Cilium, they call the pods of other nodes from an address of this node's pod CIDR, which is traced too.
        let is_own_process = record[own]["pod_unknown"] == "node"
            && record[own]["workload"] == record["node"]
            && nodes.iter().any(|node| {
                node["metadata"]["name"] == record["node"]
                    && contains(&node["spec"]["podCIDR"], &record[own]["ip"]) == Some(true)
            });
        if !is_own_process && node_of(&record[pod]) != Some(&record["node"]) {
            let shown = ["id", "reporter", "client", "server"].map(|key| record[key].to_string());
            faults.push(format!("not about a pod of its node: {}", shown.join(" ")));
        }
    }
    for (id, answer) in answers {
        let last = |reporter: &str| {
            let of_call = |record: &&Value| record["reporter"] == reporter && client_address(record) == answer.local;
            records.iter().rfind(of_call).map(verdict_of)
        };
        if let (Some(source), Some(destination)) = (last("source"), last("destination"))
            && ![source[0], destination[0]].contains(&"undetermined")
            && (source[0] == "rejected") != (destination[0] == "rejected")
        {
            faults.push(format!("{id} is {source:?} at its source, but {destination:?} at its destination"));
        }
    }
    ensure!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults[..faults.len().min(10)].join("\n"));
    Ok(format!("{} records", records.len()))
}

/// Returns whether an IPv4 range has an address, or `None` if one of them is something else.
fn contains(range: &Value, ip: &Value) -> Option<bool> {
    let (first, length) = range.as_str()?.split_once('/')?;
    let difference = first.parse::<Ipv4Addr>().ok()?.to_bits() ^ ip.as_str()?.parse::<Ipv4Addr>().ok()?.to_bits();
    Some(difference.leading_zeros() >= length.parse().ok()?)
}
