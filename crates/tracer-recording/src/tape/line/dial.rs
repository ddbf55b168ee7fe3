//! The line of a connect that was translated, or that failed before its SYN.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use tracer_engine::socket::{DialEvent, SocketOwner};
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, NetNs};

#[derive(Serialize, Deserialize)]
pub(in crate::tape) struct DialLine {
    at: u64,
    cookie: u64,
    netns: u32,
    uid: u32,
    mark: u32,
    cgroup: u64,
    dialled: SocketAddr,
    replacement: Option<SocketAddr>,
}

impl From<&DialEvent> for DialLine {
    fn from(&DialEvent { at, cookie, owner, dialled, replacement }: &DialEvent) -> Self {
        // The engine reads no other field of a dial's owner.
        let SocketOwner { netns, uid, mark, cgroup, .. } = owner;
        let address = |endpoint: Endpoint| SocketAddr::new(endpoint.ip, endpoint.port);
        let (dialled, replacement) = (address(dialled), replacement.map(address));
        Self { at: at.0, cookie: cookie.0, netns: netns.0, uid, mark, cgroup: cgroup.0, dialled, replacement }
    }
}

impl From<DialLine> for DialEvent {
    fn from(DialLine { at, cookie, netns, uid, mark, cgroup, dialled, replacement }: DialLine) -> Self {
        let owner = SocketOwner { netns: NetNs(netns), uid, mark, cgroup: CgroupId(cgroup), ..SocketOwner::default() };
        let endpoint = |address: SocketAddr| Endpoint::new(address.ip(), address.port());
        let (dialled, replacement) = (endpoint(dialled), replacement.map(endpoint));
        Self { at: Ktime(at), cookie: Cookie(cookie), owner, dialled, replacement }
    }
}
