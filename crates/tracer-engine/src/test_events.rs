//! Times, addresses and events for the unit tests that fill a table.

use crate::flow::{Side, SocketRole, SocketView};
use crate::socket::{Lookup, LookupEvent, LookupResult, Socket, SocketChange, SocketEvent, SocketOwner};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_istio::net::{Cookie, Endpoint, Ktime, NetNs};

pub(crate) fn second(seconds: usize) -> Ktime {
    Ktime::default() + Duration::from_secs(seconds as u64)
}

pub(crate) fn address(number: usize) -> IpAddr {
    Ipv4Addr::from_bits((10 << 24) + number as u32).into()
}

pub(crate) const ACCEPTED: SocketChange = SocketChange::Accepted { handshake: None };

/// Returns an event of the socket on which the sidecar of `pod` serves `client`. Both are arguments of [`address`], and
/// `pod` is also the number of the network namespace.
pub(crate) fn inbound_event(at: Ktime, pod: usize, client: usize, change: SocketChange) -> SocketEvent {
    let socket = Socket {
        cookie: Cookie((pod as u64) << 32 | client as u64),
        local: Endpoint::new(address(pod), 15006),
        remote: Endpoint::new(address(client), 40_000),
        owner: SocketOwner { netns: NetNs(pod as u32), uid: 1337, ..SocketOwner::default() },
    };
    SocketEvent { at, socket, change }
}

/// Returns a look-up from `address(1)`.
pub(crate) fn lookup_event(at: Ktime, name: &str, result: LookupResult) -> LookupEvent {
    let socket = inbound_event(at, 1, 2, ACCEPTED).socket;
    let lookup = Lookup { name: name.into(), result, other_names: false, is_tcp: false, has_worked: false };
    LookupEvent { at, since: at, socket, lookup, count: 1, has_denial: result.is_denial(), stopped_at: None }
}

pub(crate) const INBOUND_VIEW: SocketView = SocketView {
    role: SocketRole::Inbound,
    side: Side::Server,
    flow: 1,
    verdict: None,
    is_primary: true,
    is_alone: true,
    is_adopted: false,
};
