//! The states in which a pod joins ambient mode, and the two agents on its node that take it through them
//! (`docs/ambient.md#enrolment`).

use super::facts::{AmbientCapture, Enrolment, Labels, Pod};
use super::index::Index;
use crate::verdict::Cause;
use std::fmt;

/// The label by which a namespace or a pod joins the mesh in ambient mode.
pub const DATAPLANE_MODE: &str = "istio.io/dataplane-mode";

/// A DaemonSet that ambient mode needs on each node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeAgent {
    Ztunnel,
    Cni,
}

/// The state of an agent on one node.
#[derive(Clone, Copy, Debug)]
pub enum AgentState<'a> {
    Ready(&'a Pod),
    /// None of the node's pods of this agent is ready.
    Unready(&'a Pod),
    Absent,
    Unknown,
}

impl NodeAgent {
    /// Returns the agent that a pod looks like.
    pub fn of(pod: &Pod) -> Option<Self> {
        let has = |key, value: &str| pod.labels.get(key).is_some_and(|own| own == value);
        match () {
            () if *pod.enrolment != Enrolment::None => None,
            () if has("app", "ztunnel") => Some(Self::Ztunnel),
            () => has("k8s-app", "istio-cni-node").then_some(Self::Cni),
        }
    }

    /// Returns a sentence on the agent of this node, or `None` if its state is unknown.
    pub fn describe(self, index: &Index, node: &str) -> Option<String> {
        Some(match index.find_agent(self, node) {
            AgentState::Ready(pod) => format!("The {self} of node {node} ({}) is ready.", pod.key),
            AgentState::Unready(pod) => format!("The {self} of node {node} ({}) is not ready.", pod.key),
            AgentState::Absent => format!("Node {node} has no {self}."),
            AgentState::Unknown => return None,
        })
    }
}

/// Returns whether the labels of a pod and its namespace request ambient mode, by the default settings of istio-cni
/// (`ambient.enablementSelectors`).
pub fn requests_ambient(pod: &Labels, namespace: &Labels) -> bool {
    match pod.get(DATAPLANE_MODE).map(|mode| &**mode) {
        Some("ambient") => true,
        Some("none") => false,
        _ => namespace.get(DATAPLANE_MODE).is_some_and(|mode| mode == "ambient"),
    }
}

/// Returns whether the pod or its namespace has the label for ambient mode.
pub fn is_labelled(index: &Index, pod: &Pod) -> bool {
    match index.namespace(&pod.key.namespace) {
        Some(namespace) => requests_ambient(&pod.labels, &namespace.labels),
        None => requests_ambient(&pod.labels, &Labels::default()),
    }
}

/// Returns whether a running pod is labelled for ambient mode, but istio-cni has not captured it.
pub fn awaits_capture(index: &Index, pod: &Pod) -> bool {
    *pod.enrolment == Enrolment::None
        && !(pod.host_network || pod.gone || pod.ips.is_empty() || pod.template.is_proxyless_grpc)
        && is_labelled(index, pod)
}

/// Returns why no ztunnel takes the redirected connections of a pod, if the objects show it.
pub fn find_fault(index: &Index, pod: &Pod) -> Option<Cause> {
    match *pod.enrolment {
        Enrolment::Ambient(AmbientCapture { is_pending: true, .. }) => Some(Cause::EnrolmentPending),
        Enrolment::Ambient(_) => match index.find_agent(NodeAgent::Ztunnel, &pod.node) {
            AgentState::Unready(_) if may_serve_unready(index, &pod.node) => None,
            AgentState::Unready(_) | AgentState::Absent => Some(Cause::ZtunnelDown),
            AgentState::Ready(_) | AgentState::Unknown => None,
        },
        _ => None,
    }
}

/// Returns whether the node's ztunnel may be unready only because it has lost istio-cni. It then keeps its pods.
pub fn may_serve_unready(index: &Index, node: &str) -> bool {
    matches!(index.find_agent(NodeAgent::Ztunnel, node), AgentState::Unready(pod) if pod.exits().is_empty())
        && matches!(index.find_agent(NodeAgent::Cni, node), AgentState::Unready(_) | AgentState::Absent)
}

/// Returns sentences on the pod's annotation and on the agents of its node.
pub fn describe(index: &Index, pod: &Pod) -> String {
    let annotation = match *pod.enrolment {
        Enrolment::Ambient(AmbientCapture { is_pending: true, .. }) => "has `ambient.istio.io/redirection: pending`",
        Enrolment::Ambient(_) => "has `ambient.istio.io/redirection: enabled`",
        _ => "lacks the annotation `ambient.istio.io/redirection`",
    };
    let agents = [NodeAgent::Ztunnel, NodeAgent::Cni].into_iter().filter_map(|own| own.describe(index, &pod.node));
    let settings = index.plugin_conflicts().filter(|own| own.conflict == super::facts::PluginConflict::ExclusiveCni);
    let settings = settings.map(|own| format!("{}.", own.describe()));
    [format!("Pod {} {annotation}.", pod.key)].into_iter().chain(agents).chain(settings).collect::<Vec<_>>().join(" ")
}

impl fmt::Display for NodeAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Ztunnel { "ztunnel" } else { "CNI agent of Istio" })
    }
}
