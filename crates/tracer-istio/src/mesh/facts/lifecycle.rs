//! How pods and their containers start and end.

use super::Timestamp;
use crate::net::Name;
use std::time::Duration;

/// The deletion of a pod, and the exits of its containers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PodLifecycle {
    /// The pod has a `deletionTimestamp`.
    pub terminating: bool,
    /// The last two exits of each container, the older one first. Init containers count only if they are native
    /// sidecars.
    pub exits: Vec<ContainerExit>,
    /// The one of [`super::PodTemplate::early_init_containers`] that the pod is waiting for.
    pub initializing: Option<Name>,
}

/// An init container of the application that runs before the pod's sidecar has started.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct InitContainer {
    pub name: Name,
    /// Whether the capture rules exist when the container runs. If so, they redirect its connections to a closed port.
    /// Otherwise, its connections leave the pod in plaintext.
    pub is_captured: bool,
    /// `runAsUser` of the container. The capture rules exempt the proxy's user ID.
    pub uid: Option<u32>,
}

/// The end of one run of a container: `state.terminated` or `lastState.terminated` in its status.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerExit {
    pub container: Name,
    /// The exit status. For a process that a signal ended, it is 128 plus the signal's number.
    pub code: i32,
    /// The container runtime's reason, such as `Error`, `Completed` or `OOMKilled`.
    pub reason: Name,
    /// `finishedAt`
    pub finished: Option<Timestamp>,
    /// The number of restarts before this run.
    pub restarts: u32,
}

/// The fields of a pod's spec that decide how it shuts down.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ShutdownSettings {
    /// Whether a container of the application has a `preStop` hook.
    pub has_pre_stop: bool,
    /// `terminationGracePeriodSeconds`
    pub grace: Duration,
    /// Whether `istio-proxy` is an init container. The kubelet stops such a sidecar after the application.
    pub native_sidecar: bool,
}

impl Default for ShutdownSettings {
    fn default() -> Self {
        Self { has_pre_stop: false, grace: Duration::from_secs(30), native_sidecar: false }
    }
}

impl ContainerExit {
    pub fn is_proxy(&self) -> bool {
        self.container == "istio-proxy"
    }

    pub fn is_oom_killed(&self) -> bool {
        self.reason == "OOMKilled"
    }

    /// Returns whether both values describe the same exit. The time decides if both have one, because the kubelet moves
    /// an exit to `lastState` before it counts the restart.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.container == other.container
            && self.finished.zip(other.finished).map_or(self.restarts == other.restarts, |(own, other)| own == other)
    }
}
