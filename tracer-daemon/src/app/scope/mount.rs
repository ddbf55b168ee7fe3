//! Watches whether the cgroup mount holds the pods of this node.

use crate::own_pods::OwnPods;
use std::path::Path;
use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_probes::{BlindMount, MountCoverage};

/// The shortest time between two scans of the mount.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct MountWatch {
    coverage: MountCoverage,
    /// Whether the pods have changed since the last scan.
    pub(super) is_due: bool,
    /// The earliest time of the next scan.
    next: Ktime,
}

impl MountWatch {
    pub(super) fn new() -> Self {
        Self { coverage: MountCoverage::Provisional, is_due: true, next: Ktime(0) }
    }

    /// Scans the mount if that is due. Returns whether [`Self::problem`] has changed.
    pub(super) fn refresh(&mut self, mount: Option<&Path>, pods: &OwnPods, now: Ktime) -> bool {
        let is_due = match self.coverage {
            MountCoverage::Whole => false,
            MountCoverage::Provisional => self.is_due,
            // Facts from files can be ahead of the pods, whose cgroups then appear without a change of the facts.
            MountCoverage::Blind(_) => true,
        };
        if !is_due || now < self.next || !pods.is_synced() {
            return false;
        }
        let before = self.problem().cloned();
        *self =
            Self { coverage: MountCoverage::find(mount, &pods.expected()), is_due: false, next: now + SCAN_INTERVAL };
        self.problem() != before.as_ref()
    }

    pub(super) fn problem(&self) -> Option<&BlindMount> {
        if let MountCoverage::Blind(problem) = &self.coverage { Some(problem) } else { None }
    }
}
