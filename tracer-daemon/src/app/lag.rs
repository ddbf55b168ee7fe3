//! How far the engine is behind the kernel. Nothing is lost meanwhile, but an answer lacks the latest calls, and must say so.

use super::status::DaemonStatus;
use std::time::Duration;
use tracer_engine::socket::{KernelEvent, SocketChange};
use tracer_istio::net::Ktime;
use tracer_probes::{LagLimit, RingBacklog};
use tracing::warn;

/// A verdict takes about as long anyway.
const NOTABLE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct LagWatch {
    limit: Option<LagLimit>,
    backlog: RingBacklog,
}

impl LagWatch {
    pub(super) fn new(limit: Option<LagLimit>, backlog: RingBacklog) -> Self {
        Self { limit, backlog }
    }

    /// Notes that the engine has had the events up to `reached`.
    pub(super) fn note(&mut self, reached: Ktime, now: Ktime, status: &DaemonStatus) {
        let reached = self.backlog.reached().map_or(reached, |read| read.min(reached));
        let lag = now.since(reached);
        status.set_behind((lag >= NOTABLE).then_some(reached));
        if let Some(Err(error)) = self.limit.as_mut().map(|limit| limit.set_lag(lag)) {
            warn!("cannot change the budgets of busy pods: {error}");
        }
    }
}

/// Returns the time of the last event that the probes emit at once. The others can be seconds old without a backlog.
pub(super) fn find_progress(events: &[KernelEvent]) -> Option<Ktime> {
    let is_prompt = |event: &&KernelEvent| match event {
        KernelEvent::Socket(event) => !matches!(
            event.change,
            SocketChange::Closed(_) | SocketChange::Gone | SocketChange::Found(_) | SocketChange::Listening
        ),
        KernelEvent::Dropped(_) | KernelEvent::Shed(_) => true,
        _ => false,
    };
    events.iter().rev().find(is_prompt).map(KernelEvent::at)
}
