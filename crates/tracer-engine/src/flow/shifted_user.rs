//! Pods whose user IDs are shifted in a way that the probes cannot undo (trap 28 in `docs/kernel.md`).
//!
//! The probes convert an ID by the user namespace that owns the pod's network namespace. If the pod's processes are
//! shifted in another way, or the kernel lacks the fields, the proxy has a user that no fact names. The listeners of the
//! proxy show this user.

use super::leg::Side;
use super::role::{self, SocketRole};
use super::{FlowTable, RoutePredictor};
use crate::socket::SocketEvent;

/// Kubernetes gives each pod a range that begins at a multiple of this number.
const IDS_PER_POD: u32 = 65_536;

impl FlowTable {
    /// Gives a socket of a sidecar's shifted user the ID that the sidecar has in its pod. Call this for each event
    /// before `apply`. The sockets that the sidecar accepts keep the kernel's ID.
    pub fn recognize_shifted_user(&self, event: &mut SocketEvent, predictor: &mut impl RoutePredictor) {
        let owner = event.socket.owner;
        if owner.uid < IDS_PER_POD {
            return;
        }
        let Some(settings) = predictor.proxy_settings(role::pod_ip(&event.socket), event.at) else { return };
        let is_accepted = role::socket_role(&event.socket, Side::Server, Some(&settings)) != SocketRole::Accepted;
        if is_accepted || settings.uids.contains(&owner.uid) {
            return;
        }
        let proxy = self.proxies.get(&owner.netns).zip(self.proxy_cgroup(owner.netns));
        let in_pod = match proxy.filter(|(_, cgroup)| !predictor.are_of_different_pods(*cgroup, owner.cgroup)) {
            // A sidecar in the mode TPROXY runs as root, and so may the application.
            Some((proxy, _)) if proxy.uid == owner.uid && !owner.uid.is_multiple_of(IDS_PER_POD) => {
                settings.uids.first()
            }
            Some(_) => None,
            // This is a guess. If the socket is captured after all, `merge_legs` corrects its role.
            None => settings.uids.iter().find(|uid| **uid == owner.uid % IDS_PER_POD),
        };
        event.socket.owner.uid = in_pod.copied().unwrap_or(owner.uid);
    }
}
