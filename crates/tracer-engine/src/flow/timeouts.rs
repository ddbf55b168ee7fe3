//! The connects that time out in a pod with a proxy. They decide whether an ambiguous flow may have timed out too.

use super::{FlowTable, Leg};
use crate::socket::{ConnectError, SocketChange, SocketEvent};
use std::time::Duration;

/// A connect that is given up sooner has not timed out: its client has left, as a check of a port does.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_millis(50);
/// A little less than the time after which a SYN is first sent again.
const FIRST_RETRANSMISSION: Duration = Duration::from_millis(900);
/// A connect that hangs for this long has lost more than a single SYN.
const LONG_CONNECT: Duration = Duration::from_secs(5);

impl FlowTable {
    /// Remembers a connect that times out, also one that belongs to no known flow.
    pub(super) fn note_timeout(&mut self, event: &SocketEvent) {
        let has_timed_out = match event.change {
            SocketChange::ConnectFailed { since, error, .. } => is_timeout(error, event.at.since(since)),
            SocketChange::SynRetransmitted { since, .. } => event.at.since(since) >= LONG_CONNECT,
            _ => false,
        };
        if has_timed_out && let Some(proxy) = self.proxies.get_mut(&event.socket.owner.netns) {
            proxy.timed_out_at = proxy.timed_out_at.max(event.at);
        }
    }
}

impl Leg {
    /// Returns whether the connect has failed, and its first SYN got no answer.
    pub fn has_timed_out(&self) -> bool {
        let Some(client) = &self.client else { return false };
        client
            .failure
            .is_some_and(|own| client.retransmits > 0 || is_timeout(own.error, own.at.since(client.started_at)))
    }
}

/// Returns whether a connect that failed after this time got no answer to its first SYN.
fn is_timeout(error: ConnectError, waited: Duration) -> bool {
    match error {
        ConnectError::TimedOut => true,
        ConnectError::Refused => waited >= FIRST_RETRANSMISSION,
        _ => waited >= MIN_CONNECT_TIMEOUT,
    }
}
