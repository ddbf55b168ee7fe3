//! The restart of a client whose open connections a fix does not reach.

use crate::mesh::facts::{ObjectKey, Pod, Workload};
use crate::net::Name;

/// A client that must open its connections again after a change, because they keep their old route.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Restart {
    pub namespace: Name,
    pub workload: Workload,
    pub method: RestartMethod,
}

/// The way in which a client can be restarted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RestartMethod {
    /// `kubectl rollout restart` replaces the pods.
    Rollout,
    /// The same command works, but the pods are the members of a StatefulSet that call each other by IP. New pods have
    /// new IPs, which can break the cluster, so the user must decide.
    RolloutOfMembers,
    /// The workload has no rollout, and its controller replaces this pod if it is deleted.
    DeletePod(Name),
    /// The pod belongs to a Job. A deletion would lose its work, and the next pod has new connections anyway.
    NextRun,
    /// No controller is known to replace this pod.
    Recreate(Name),
}

impl Restart {
    /// Returns the restart of `client`. `server` is the pod that it calls by IP.
    pub fn new(client: &Pod, server: Option<&Pod>) -> Self {
        let ObjectKey { namespace, name } = client.key.clone();
        let calls_peer =
            server.is_some_and(|server| server.key.namespace == namespace && server.workload == client.workload);
        let method = match &*client.workload.kind {
            "StatefulSet" if calls_peer => RestartMethod::RolloutOfMembers,
            "Deployment" | "StatefulSet" | "DaemonSet" => RestartMethod::Rollout,
            "Job" | "CronJob" => RestartMethod::NextRun,
            "Pod" | "Node" => RestartMethod::Recreate(name),
            _ => RestartMethod::DeletePod(name),
        };
        Self { namespace, workload: client.workload.clone(), method }
    }
}
