//! The platforms on which a mesh can run. A platform rewrites the files of the mesh, and the lab builds what the
//! rewritten files describe. The calls and their verdicts stay the same.

mod ipv6;

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde_json::{Value, json};

use crate::call::{Call, CallOrigin};

/// A property of the cluster that should not change any verdict. No platform has pod CIDRs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Platform {
    /// One node, IPv4 and the interception mode REDIRECT
    #[default]
    Plain,
    /// Two nodes on one kernel, each with its own network namespace and cgroup, as in kind
    TwoNodes,
    /// Sidecars in the interception mode TPROXY. The clients run as root, like these sidecars
    Tproxy,
    /// Only IPv6 addresses
    Ipv6,
    /// Pods with `hostUsers: false`, each in a user namespace of its own
    UserNamespaces,
    /// Both `user-namespaces` and `tproxy`
    UserNamespacesTproxy,
}

/// The parsed files of a mesh.
pub(crate) struct MeshFiles {
    pub(crate) objects: Vec<Value>,
    pub(crate) apps: Value,
    pub(crate) envoy: Value,
    pub(crate) calls: Vec<Call>,
}

/// The node of all pods in the files.
pub(crate) const FIRST_NODE: &str = "node-1";
const SECOND_NODE: &str = "node-2";

impl Platform {
    pub(crate) fn rewrite(self, files: &mut MeshFiles) -> Result<()> {
        match self {
            Platform::Plain => {}
            Platform::TwoNodes => add_second_node(files)?,
            Platform::Tproxy => use_tproxy(files),
            Platform::Ipv6 => ipv6::rewrite(files),
            Platform::UserNamespaces => use_own_users(files),
            Platform::UserNamespacesTproxy => {
                use_own_users(files);
                use_tproxy(files);
            }
        }
        Ok(())
    }
}

/// Moves every other pod to a second node, which gets a ztunnel of its own. The node's own clients stay beside the pods
/// that they call, because Istio treats a pod's own node specially.
fn add_second_node(MeshFiles { objects, calls, .. }: &mut MeshFiles) -> Result<()> {
    let is_host_network = |pod: &Value| pod["spec"]["hostNetwork"] == true;
    let is_ztunnel = |pod: &Value| pod["kind"] == "Pod" && pod["metadata"]["labels"]["app"] == "ztunnel";
    let is_from_node = |call: &&Call| match &call.from {
        CallOrigin::Node(_) => true,
        CallOrigin::Pod(name) => {
            objects.iter().any(|pod| pod["metadata"]["name"] == name.pod() && is_host_network(pod))
        }
    };
    let called: BTreeSet<String> =
        calls.iter().filter(is_from_node).map(|call| call.request.to.ip().to_string()).collect();
    let can_move = |pod: &&mut Value| {
        let is_called = pod["status"]["podIP"].as_str().is_some_and(|ip| called.contains(ip));
        pod["kind"] == "Pod"
            && pod["status"]["phase"] == "Running"
            && !is_called
            && !is_host_network(pod)
            && !is_ztunnel(pod)
    };
    for pod in objects.iter_mut().filter(can_move).skip(1).step_by(2) {
        (pod["spec"]["nodeName"], pod["status"]["hostIP"]) = (json!(SECOND_NODE), json!("192.0.2.2"));
    }
    let mut node = objects.iter().find(|object| object["kind"] == "Node").context("the mesh has no Node")?.clone();
    node["metadata"] = json!({"name": SECOND_NODE, "uid": "b3682839-8e51-3ae8-08e0-000000000002"});
    node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.2"}]);
    objects.push(node);
    if let Some(mut pod) = objects.iter().find(|pod| is_ztunnel(pod)).cloned() {
        pod["metadata"]["name"] = json!("ztunnel-second");
        pod["metadata"]["uid"] = json!("6a1c2f0e-3a38-4f7a-9d39-000000000002");
        pod["spec"]["nodeName"] = json!(SECOND_NODE);
        pod["status"] = json!({"phase": "Running", "podIP": "10.244.2.90", "podIPs": [{"ip": "10.244.2.90"}]});
        objects.push(pod);
    }
    Ok(())
}

/// Kubernetes forbids `hostUsers: false` together with `hostNetwork`.
fn use_own_users(files: &mut MeshFiles) {
    for pod in files.objects.iter_mut().filter(|pod| pod["kind"] == "Pod" && pod["spec"]["hostNetwork"] != true) {
        pod["spec"]["hostUsers"] = json!(false);
    }
}

/// Changes the pods as Istio's injection template does for TPROXY, and the inbound listener as istiod does
/// (`listener_inbound.go`).
fn use_tproxy(MeshFiles { objects, envoy, calls, .. }: &mut MeshFiles) {
    for spec in objects.iter_mut().filter(|object| object["kind"] == "Pod").map(|pod| &mut pod["spec"]) {
        for list in ["containers", "initContainers"] {
            for container in items(spec, list) {
                items(container, "args").filter(|arg| **arg == "REDIRECT").for_each(|arg| *arg = json!("TPROXY"));
                if container["name"] == "istio-proxy" {
                    container["securityContext"] = json!({"runAsUser": 0, "runAsGroup": 1337});
                }
            }
        }
    }
    let listeners = envoy["listeners"].as_object_mut().into_iter().flat_map(|listeners| listeners.values_mut());
    for listener in listeners.filter(|listener| listener["name"] == "virtualInbound") {
        listener["transparent"] = json!(true);
        let config = "type.googleapis.com/envoy.extensions.filters.listener.original_src.v3.OriginalSrc";
        let filter =
            json!({"name": "envoy.filters.listener.original_src", "typed_config": {"@type": config, "mark": 1337}});
        if let Some(filters) = listener["listener_filters"].as_array_mut() {
            filters.insert(1, filter);
        }
    }
    for call in calls.iter_mut().filter(|call| call.request.uid != 1337) {
        call.request.uid = 0;
    }
}

fn items<'a>(object: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}
