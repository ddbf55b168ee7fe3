//! Calls to the address from which a sidecar connects to its application.
//!
//! A server behind a sidecar sees this address as the address of every client. Some clustered systems take it for the
//! address of a peer, and pass it on. A call to it stays in the caller's pod, so it never reaches that peer.

use super::Cause;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Istio's `InboundPassthroughBindIpv4` and `InboundPassthroughBindIpv6`.
pub const SIDECAR_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(127, 0, 0, 6)), IpAddr::V6(Ipv6Addr::new(0, 0, 0, 0, 0, 0, 0, 6))];

pub fn is_sidecar_address(ip: IpAddr) -> bool {
    SIDECAR_ADDRESSES.contains(&ip.to_canonical())
}

/// Returns the cause of `sidecar-address-dialled` that names the system with this default port. Only systems that take
/// a peer's address from its connection have a cause.
pub const fn cause_by_port(port: u16) -> Option<Cause> {
    match port {
        6379 | 16379 => Some(Cause::RedisPort),
        26379 => Some(Cause::SentinelPort),
        6222 => Some(Cause::NatsPort),
        9864..=9867 | 50010 | 50020 | 50075 => Some(Cause::HdfsPort),
        _ => None,
    }
}
