//! Recognizes the events of other nodes that share this kernel, as in kind.
//!
//! The probes leave most of them out by their cgroup. But they judge a socket by its addresses if its cgroup shows no
//! node, and then also report the far end of each connection between two nodes. The facts show whose socket that is.

use ipnet::IpNet;
use std::collections::HashSet;
use std::net::IpAddr;
use tracer_engine::Engine;
use tracer_engine::flow::pod_ip;
use tracer_engine::socket::{KernelEvent, SocketChange, SocketEvent, Transparency};
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::{HBONE_PORT, Name, NetNs, SocketOrigin, ZTUNNEL_MARK};

/// The largest number of remembered network namespaces. Beyond it, they are learned again.
const MAX_NAMESPACES: usize = 4096;

#[derive(Debug)]
pub(super) struct OtherNodes {
    /// The ranges of `--pod-cidr`, which are traced whatever their node is.
    chosen: Vec<IpNet>,
    /// The addresses of this node. Other nodes may have one of them too, such as that of a local bridge.
    pub(super) own_addresses: Vec<IpAddr>,
    /// The network namespaces whose latest socket was another node's.
    namespaces: HashSet<NetNs>,
}

impl OtherNodes {
    pub(super) fn new(chosen: Vec<IpNet>) -> Self {
        Self { chosen, own_addresses: Vec::new(), namespaces: HashSet::new() }
    }

    /// Returns whether the event happened on another node than `own_node`.
    pub(super) fn has_event(&mut self, engine: &Engine, own_node: &Name, event: &KernelEvent) -> bool {
        match event {
            // A socket is judged once, so that a change of the facts cannot take the close from its flow.
            KernelEvent::Socket(event) => {
                !engine.has_socket(&event.socket) && self.has_socket(engine.index(), own_node, event)
            }
            KernelEvent::Lookup(lookup) => {
                let event = SocketEvent { at: lookup.at, socket: lookup.socket, change: SocketChange::Found(None) };
                self.has_socket(engine.index(), own_node, &event)
            }
            KernelEvent::Dropped(dropped) => self.namespaces.contains(&dropped.netns),
            _ => false,
        }
    }

    fn has_socket(&mut self, index: &Index, own_node: &Name, event: &SocketEvent) -> bool {
        let SocketEvent { at, socket, change } = event;
        // ztunnel and a sidecar in the mode TPROXY connect to the application from the client's address.
        let may_have_other_address = (socket.owner.mark == ZTUNNEL_MARK
            || socket.owner.transparency != Transparency::Off)
            && socket.remote.port != HBONE_PORT
            && !matches!(change, SocketChange::Accepted { .. });
        let ip = pod_ip(socket);
        if may_have_other_address || ip.is_unspecified() || ip.is_loopback() {
            return self.namespaces.contains(&socket.owner.netns);
        }
        let is_other = match index.socket_owner(SocketOrigin { ip, ..socket.origin() }, *at) {
            AddressOwner::Pod(pod) => !pod.node.is_empty() && pod.node != *own_node,
            AddressOwner::Node(node) => node != own_node && !self.own_addresses.contains(&ip),
            // With facts on demand, only the pod CIDRs show the node of a pod that was not needed yet.
            AddressOwner::Unknown(_) => index.pod_at(ip, *at).is_none() && index.is_on_other_node(ip, *at),
            _ => false,
        } && !self.chosen.iter().any(|range| range.contains(&ip));
        if is_other {
            if self.namespaces.len() >= MAX_NAMESPACES {
                self.namespaces.clear();
            }
            self.namespaces.insert(socket.owner.netns);
        } else if !self.namespaces.is_empty() {
            self.namespaces.remove(&socket.owner.netns);
        }
        is_other
    }
}
