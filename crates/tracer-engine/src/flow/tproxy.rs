//! Sidecars in the interception mode TPROXY (trap 26 in `docs/kernel.md`).
//!
//! Such a sidecar connects to the application just as ztunnel does: from the client's address, and with the same socket
//! mark. The rest of the engine takes this mark for ztunnel's, so this module removes it from the sidecar's sockets.

use super::{FlowTable, RoutePredictor, role};
use crate::socket::{SocketChange, SocketEvent, Transparency};

impl FlowTable {
    /// Marks the socket as [`Transparency::SidecarToApp`] if it is one. Call this for each event before `apply`.
    pub fn recognize_tproxy(&self, event: &mut SocketEvent, predictor: &mut impl RoutePredictor) {
        let owner = event.socket.owner;
        if owner.transparency != Transparency::On || !role::has_ztunnel_mark(&event.socket) {
            return;
        }
        // The sidecar has normally just accepted the client. The facts are needed only if that accept was not seen.
        let has_accepted =
            self.proxies.get(&owner.netns).is_some_and(|proxy| proxy.tproxy_cgroup == Some(owner.cgroup));
        if has_accepted || predictor.is_opened_by_tproxy_sidecar(&event.socket, event.at) {
            (event.socket.owner.transparency, event.socket.owner.mark) = (Transparency::SidecarToApp, 0);
        }
    }

    /// Returns whether the application accepted this socket from its sidecar, whose connect is older than the probes or
    /// was left out.
    /// The socket has the client's address, so it would look like a connection that bypassed the sidecar.
    pub(super) fn is_older_leg_behind_tproxy(&self, event: &SocketEvent, predictor: &mut impl RoutePredictor) -> bool {
        let is_older = match event.change {
            SocketChange::Accepted { handshake } => {
                (event.at < self.limits.proxies_known_from
                    || self.shed.has_shed_since(event.socket.owner.netns, event.at))
                    && handshake.is_some_and(|handshake| self.half_legs.find_by_handshake(handshake).is_none())
            }
            _ => true,
        };
        is_older && predictor.is_captured_by_tproxy(event.socket.local, event.at)
    }
}
