//! Basic types: names, endpoints, kernel identifiers and kernel time.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// The default port on which a proxy accepts the connections that its own pod opens (`proxyListenPort`).
pub const OUTBOUND_PORT: u16 = 15001;

/// The default port on which a proxy accepts the connections to its own pod (`proxyInboundListenPort`).
pub const INBOUND_PORT: u16 = 15006;

/// The port on which ztunnel, waypoints and sidecars accept HBONE tunnels. One tunnel carries many connections.
pub const HBONE_PORT: u16 = 15008;
/// The source addresses that istio-cni gives to a node's own connections to its ambient pods, such as the kubelet's
/// probes (`HostProbeSNATIP` and `HostProbeSNATIPV6` of `cni/pkg/config`). These connections bypass ztunnel.
pub const PROBE_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(std::net::Ipv4Addr::new(169, 254, 7, 127)),
    IpAddr::V6(std::net::Ipv6Addr::new(0xfd16, 0x9254, 0x7127, 0x1337, 0xffff, 0xffff, 0xffff, 0xffff)),
];

/// The port of the DNS server in ztunnel, and in a sidecar's agent. A pod's DNS is redirected to it.
pub const DNS_PROXY_PORT: u16 = 15053;

/// The mark of all sockets of ztunnel: listeners, accepted sockets and client sockets.
pub const ZTUNNEL_MARK: u32 = 0x539;

/// A client somewhere outside the cluster. Conditions on its address are unknown.
pub const OUTSIDE_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A shared, immutable string. Every record clones many names, so a clone must be cheap: it only increments a counter.
pub type Name = arcstr::ArcStr;

/// The address and port of one side of a TCP connection. IPv4-mapped IPv6 addresses are stored as IPv4 (trap 11 in
/// `docs/kernel.md`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Endpoint {
    pub ip: IpAddr,
    pub port: u16,
}

/// Nanoseconds of the kernel's monotonic clock (`bpf_ktime_get_ns`), the only clock of the engine.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct Ktime(pub u64);

/// The kernel's identifier of a socket (`bpf_get_socket_cookie`). It is not reused before the next boot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Cookie(pub u64);

/// Inode number of a network namespace (`/proc/PID/ns/net`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct NetNs(pub u32);

/// ID of a cgroup2 directory (its inode number).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct CgroupId(pub u64);

/// The pod that a cgroup belongs to. The kubelet names a pod's cgroup after the pod's UID. Usually, this event precedes
/// all events of the cgroup's sockets. But it can also arrive after them, because the daemon searches for new cgroups
/// only a few times per second.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CgroupOwner {
    pub at: Ktime,
    pub cgroup: CgroupId,
    /// The pod's UID, which is normally its `metadata.uid`. For a static pod, it is the value of the annotation
    /// `kubernetes.io/config.mirror`. `None` if the cgroup belongs to the node and not to a pod.
    pub pod: Option<Name>,
}

/// The properties of a socket that show which pod owns it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SocketOrigin {
    /// The local address.
    pub ip: IpAddr,
    pub mark: u32,
    pub cgroup: CgroupId,
}

impl Endpoint {
    #[inline]
    pub fn new(ip: IpAddr, port: u16) -> Self {
        Self { ip: ip.to_canonical(), port }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            IpAddr::V4(ip) => write!(f, "{ip}:{}", self.port),
            IpAddr::V6(ip) => write!(f, "[{ip}]:{}", self.port),
        }
    }
}

impl Ktime {
    /// Returns the time from `earlier` to `self`, or zero if `self` is before `earlier`. That can happen because the
    /// clocks of two CPUs differ slightly.
    pub fn since(self, earlier: Ktime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time that lies `by` before `self`, but not before 0.
    #[must_use]
    pub fn before(self, by: Duration) -> Ktime {
        Ktime(self.0.saturating_sub(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl std::ops::Add<Duration> for Ktime {
    type Output = Ktime;

    fn add(self, by: Duration) -> Ktime {
        Ktime(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }
}
