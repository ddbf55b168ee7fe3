//! The restart of a client whose open connections a fix does not reach.

use super::RejectedCall;
use super::context::find_source;
use crate::mesh::capture::is_own_address;
use crate::mesh::facts::{ObjectKey, Pod, Workload};
use crate::mesh::index::Index;
use crate::net::Name;
use crate::open_connection::OpenConnection;
use crate::predict::predict;
use crate::verdict::{Cause, FixGoal};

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

/// The connection of a rejected call, which the client may keep after the fix.
#[derive(Debug)]
pub(super) struct KeptConnection {
    connection: OpenConnection,
    /// Whether an earlier change has left the connection behind.
    pub(super) is_outdated: bool,
}

impl KeptConnection {
    /// Finds the connection with the facts before the fix. Returns `None` if every change reaches it.
    pub(super) fn find(index: &Index, rejected: &RejectedCall<'_>) -> Option<Self> {
        let RejectedCall { call, cause, as_of, evidence, .. } = *rejected;
        let is_too_old = cause == Some(Cause::ConnectionTooOld);
        if evidence.stays_open == Some(false) || rejected.goal() == FixGoal::Nothing {
            return None;
        }
        let connection = if is_too_old && call.circumstances.kept_on.is_none() {
            OpenConnection::opened_earlier(index, call, as_of)
        } else {
            OpenConnection::open(index, call, as_of)
        };
        Some(Self { connection: connection?, is_outdated: is_too_old || call.circumstances.kept_on.is_some() })
    }

    /// Returns the restart that the client needs. `index` has the facts after the fix.
    pub(super) fn find_restart(&self, index: &Index, rejected: &RejectedCall<'_>) -> Option<Restart> {
        let RejectedCall { call, as_of, evidence, .. } = *rejected;
        let client = find_source(index, call, as_of).filter(|pod| !pod.gone && !pod.is_terminating())?;
        let is_replaced = evidence.client_ip.is_some_and(|ip| !is_own_address(client, ip.to_canonical()));
        if is_replaced
            || !self.connection.is_left_behind(index, as_of)
            || rejected.goal().is_met_by(&predict(index, self.connection.requests(), as_of))
        {
            return None;
        }
        Some(Restart::new(client, index.pod_at(call.to.ip, as_of).map(AsRef::as_ref)))
    }
}
