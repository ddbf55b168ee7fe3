//! The role of a socket in a flow, such as the application's client socket or a socket that a proxy accepted.
//!
//! A socket belongs to a proxy only if the proxy's container opened it. The socket's cgroup ID shows the container,
//! unless the probes could not read this ID. The socket's mark (`SO_MARK`), the user ID and the ALPN are not enough,
//! because an application can use the same values as a proxy ([`ProxyLookalike`]).

use super::leg::Side;
use crate::socket::{Direction, Payload, Socket, SocketChange, SocketOwner, Transparency};
use smallvec::SmallVec;
use std::net::IpAddr;
use tracer_istio::net::ZTUNNEL_MARK;
use tracer_istio::net::{CgroupId, DNS_PROXY_PORT, HBONE_PORT, INBOUND_PORT, OUTBOUND_PORT};
use tracer_istio::verdict::sidecar_address::SIDECAR_ADDRESSES;

/// The purpose of a socket, judged by owner, ports and addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SocketRole {
    /// A client socket of an application.
    App,
    /// A client socket of a proxy, to a destination outside its pod.
    Proxy,
    /// A client socket of a proxy, to the application beside it.
    Local,
    /// A server socket on the proxy's outbound port.
    Capture,
    /// A server socket on the port of the proxy's DNS server.
    Dns,
    /// A server socket of the proxy's inbound listener.
    Inbound,
    /// Any other server socket.
    Accepted,
}

/// The way in which an application's socket resembles a proxy's socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProxyLookalike {
    /// The socket has ztunnel's mark, but ztunnel did not open it.
    ZtunnelMark,
    /// The process has the proxy's user ID or group ID, but runs in another container.
    ProxyUser,
}

/// How to recognize the sockets of a pod's proxy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProxySettings {
    pub outbound_port: u16,
    pub inbound_ports: SmallVec<u16, 2>,
    pub uids: SmallVec<u32, 1>,
    /// Whether the proxy is ztunnel, which connects to the application from the client's address.
    pub is_ztunnel: bool,
    /// Whether the proxy may be a sidecar in the interception mode TPROXY. Such a sidecar accepts on the called port,
    /// and connects to the application from the client's address. Other sidecars use 127.0.0.6.
    pub may_use_tproxy: bool,
}

/// Istio's default for the proxy's user ID and group ID.
pub const PROXY_ID: u32 = 1337;

/// The first port of the kernel's default ephemeral range. If a connection was open before the tracer started, the side
/// with an ephemeral port is usually the client.
const FIRST_EPHEMERAL: u16 = 32_768;

impl Default for ProxySettings {
    /// Returns Istio's defaults, for pods that are not among the facts yet.
    fn default() -> Self {
        Self {
            outbound_port: OUTBOUND_PORT,
            inbound_ports: SmallVec::from([INBOUND_PORT, HBONE_PORT]),
            uids: SmallVec::from([PROXY_ID]),
            is_ztunnel: false,
            may_use_tproxy: true,
        }
    }
}

impl ProxySettings {
    /// Returns whether the capture rules take this owner for the proxy. They exempt a user, and the group with the same
    /// number.
    fn is_proxy_user(&self, owner: &SocketOwner) -> bool {
        self.uids.contains(&owner.uid) || owner.has_proxy_group && self.uids.contains(&PROXY_ID)
    }
}

/// Returns the address of the pod that a socket belongs to. If the socket's own address is a loopback address, such as
/// 127.0.0.6, both ends are in the same pod and `remote` has the pod's address. The same holds if a sidecar has
/// bound the socket to the client's address.
pub fn pod_ip(socket: &Socket) -> IpAddr {
    if is_loopback(socket.local.ip) || is_sidecar_to_app(socket) { socket.remote.ip } else { socket.local.ip }
}

/// Returns whether both addresses are loopback addresses. Such connections stay within the pod and are not flows.
pub(super) fn is_loopback_only(socket: &Socket) -> bool {
    is_loopback(socket.local.ip) && is_loopback(socket.remote.ip)
}

/// Returns whether a sidecar opened this socket to the application beside it.
pub fn is_sidecar_to_app(socket: &Socket) -> bool {
    is_inbound_passthrough(socket.local.ip) || socket.owner.transparency == Transparency::SidecarToApp
}

/// Returns whether this accepted socket comes from the inbound listener of a sidecar in the mode TPROXY.
pub(super) fn is_accepted_by_tproxy(socket: &Socket) -> bool {
    socket.owner.transparency == Transparency::On && !has_ztunnel_mark(socket)
}

pub(super) fn has_ztunnel_mark(socket: &Socket) -> bool {
    socket.owner.mark == ZTUNNEL_MARK
}

pub(super) fn socket_role(socket: &Socket, side: Side, proxy: Option<&ProxySettings>) -> SocketRole {
    match side {
        Side::Client => client_role(socket, proxy),
        Side::Server => server_role(socket, proxy),
    }
}

/// Returns how an application's socket resembles a proxy's socket, if it does. `proxy_cgroup` is the cgroup of the
/// pod's proxy, or `None` if the proxy has accepted no connection yet. Before its first accept, a proxy has nothing to
/// forward and opens no client sockets. So if `proxy_cgroup` is `None`, a socket with ztunnel's mark belongs to an
/// application.
pub(super) fn lookalike(
    socket: &Socket,
    proxy: Option<&ProxySettings>,
    proxy_cgroup: Option<CgroupId>,
    may_be_ztunnel: bool,
) -> Option<ProxyLookalike> {
    if is_sidecar_to_app(socket) {
        return None;
    }
    let own_cgroup = socket.owner.cgroup;
    let in_other_container = proxy_cgroup
        .is_some_and(|proxy_cgroup| is_readable(proxy_cgroup) && is_readable(own_cgroup) && proxy_cgroup != own_cgroup);
    if has_ztunnel_mark(socket) && (in_other_container || proxy_cgroup.is_none() || !may_be_ztunnel) {
        Some(ProxyLookalike::ZtunnelMark)
    } else if in_other_container && proxy.is_some_and(|proxy| proxy.is_proxy_user(&socket.owner)) {
        Some(ProxyLookalike::ProxyUser)
    } else {
        None
    }
}

/// Returns whether the probes could read this cgroup's ID. If not, the ID is 0.
pub(super) fn is_readable(cgroup: CgroupId) -> bool {
    cgroup != CgroupId::default()
}

fn client_role(socket: &Socket, proxy: Option<&ProxySettings>) -> SocketRole {
    if is_sidecar_to_app(socket) {
        return SocketRole::Local;
    }
    if has_ztunnel_mark(socket) {
        return SocketRole::Proxy;
    }
    if proxy.is_some_and(|proxy| proxy.is_proxy_user(&socket.owner)) { SocketRole::Proxy } else { SocketRole::App }
}

fn server_role(socket: &Socket, proxy: Option<&ProxySettings>) -> SocketRole {
    match proxy {
        Some(proxy) if socket.local.port == proxy.outbound_port && is_loopback(socket.local.ip) => SocketRole::Capture,
        Some(_) if socket.local.port == DNS_PROXY_PORT && is_loopback(socket.local.ip) => SocketRole::Dns,
        Some(proxy) if proxy.inbound_ports.contains(&socket.local.port) => SocketRole::Inbound,
        Some(proxy) if proxy.may_use_tproxy && is_accepted_by_tproxy(socket) => SocketRole::Inbound,
        _ => SocketRole::Accepted,
    }
}

/// Returns the side of a socket that was already open when the probes first saw it. Returns `None` if neither the
/// address, the payload nor the ports show the side.
pub(super) fn side_of_adopted(socket: &Socket, change: &SocketChange, proxy: Option<&ProxySettings>) -> Option<Side> {
    if is_sidecar_to_app(socket) {
        return Some(Side::Client);
    }
    if is_inbound_passthrough(socket.remote.ip) || server_role(socket, proxy) != SocketRole::Accepted {
        return Some(Side::Server);
    }
    if let SocketChange::FirstBytes { direction, payload } = change {
        let is_request = match payload {
            Payload::Http1 { .. } | Payload::Http10 { .. } | Payload::Http2 { .. } | Payload::ClientHello(_) => {
                Some(true)
            }
            Payload::TlsAnswer { .. } | Payload::HttpResponse(_) | Payload::Http2Response { .. } => Some(false),
            Payload::Greeting(_) | Payload::Other => None,
        };
        match (is_request, direction) {
            (Some(true), Direction::Sent) | (Some(false), Direction::Received) => return Some(Side::Client),
            (Some(true), Direction::Received) | (Some(false), Direction::Sent) => return Some(Side::Server),
            (None, _) => {}
        }
    }
    let requests = match change {
        SocketChange::Answered(answer) if answer.direction == Direction::Received => Some(Direction::Sent),
        SocketChange::Answered(_) => Some(Direction::Received),
        SocketChange::Found(history) => history.map(|history| history.client),
        SocketChange::Unrecognized { client } => Some(*client),
        SocketChange::Closed(close) => close.dialogue.and_then(|dialogue| dialogue.client),
        _ => None,
    };
    if let Some(direction) = requests {
        return Some(if direction == Direction::Sent { Side::Client } else { Side::Server });
    }
    match (socket.local.port >= FIRST_EPHEMERAL, socket.remote.port >= FIRST_EPHEMERAL) {
        (true, false) => Some(Side::Client),
        (false, true) => Some(Side::Server),
        _ => None,
    }
}

/// Returns whether this is an address from which a proxy connects to the application beside it.
pub fn is_inbound_passthrough(ip: IpAddr) -> bool {
    SIDECAR_ADDRESSES.contains(&ip)
}

/// Returns whether this is the client address that an ambient pod sees when the pod's own node connects to the pod.
pub fn is_nodes_own_client(ip: IpAddr) -> bool {
    tracer_istio::net::PROBE_ADDRESSES.contains(&ip)
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.is_loopback() || is_inbound_passthrough(ip)
}
