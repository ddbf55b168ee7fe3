//! What the probes report of a container that is past its budget (`docs/load.md`). They count its sockets instead of
//! describing them.

use std::net::IpAddr;
use std::ops::AddAssign;
use std::time::Duration;
use tracer_istio::net::{CgroupId, Ktime, NetNs};

/// The time after an event with [`ShedEvent::casts_doubt`] in which sockets may be missing without a further event.
pub const SHED_MARKER_PERIOD: Duration = Duration::from_millis(100);

/// The probes have left out sockets or failures of one container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShedEvent {
    pub at: Ktime,
    pub netns: NetNs,
    pub cgroup: CgroupId,
    /// The local address of one of the sockets. It may be a loopback address, such as 127.0.0.6.
    pub ip: IpAddr,
    /// The counts since the container's last event.
    pub counts: ShedCounts,
    /// Whether sockets of `netns` may be missing from `at` on, for [`SHED_MARKER_PERIOD`]. Such an event is in order with
    /// the events of sockets.
    pub casts_doubt: bool,
    /// Whether failures to so many addresses were counted that one of these addresses has no sample.
    pub hides_peers: bool,
}

/// Exact numbers of what the probes did not describe. They count sockets, so a call through two sidecars can add three
/// connects and three accepts. A socket stays counted if the probes describe it later, at a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShedCounts {
    pub connects: u64,
    pub accepts: u64,
    pub failed_connects: u64,
    pub error_answers: u64,
    /// Stalls, waits, resets and retransmitted SYNs.
    pub other_failures: u64,
    /// HTTP/2 header blocks, whose status is therefore unknown.
    pub unread: u64,
    /// Open sockets for which the probes have no room. This is a level, so a sum keeps the highest one.
    pub untracked: u64,
}

impl ShedCounts {
    /// Returns the number of counted events that may be failures.
    pub fn failures(&self) -> u64 {
        self.failed_connects.saturating_add(self.error_answers).saturating_add(self.other_failures)
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl AddAssign for ShedCounts {
    fn add_assign(&mut self, other: Self) {
        let Self { connects, accepts, failed_connects, error_answers, other_failures, unread, untracked } = other;
        self.connects = self.connects.saturating_add(connects);
        self.accepts = self.accepts.saturating_add(accepts);
        self.failed_connects = self.failed_connects.saturating_add(failed_connects);
        self.error_answers = self.error_answers.saturating_add(error_answers);
        self.other_failures = self.other_failures.saturating_add(other_failures);
        self.unread = self.unread.saturating_add(unread);
        self.untracked = self.untracked.max(untracked);
    }
}
