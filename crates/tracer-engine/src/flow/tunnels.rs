//! HBONE tunnels into pods of this node. One tunnel carries many connections, and the kernel cannot see these inner
//! connections. It shows only the tunnel itself, and the connections that ztunnel opens to the application. When
//! ztunnel connects to the application, it uses the client's address as the source address.

use crate::socket::{SocketChange, SocketEvent};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::net::IpAddr;
use tracer_istio::net::{Endpoint, HBONE_PORT, Ktime};

/// The result of the tunnelled connections from one client pod to one port of a pod on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TunnelledEnd {
    /// The application accepted all of them.
    Accepted,
    /// The application refused all of them.
    Refused,
    /// ztunnel accepted the tunnel, but did not connect to the application.
    NotForwarded,
}

#[derive(Debug, Default)]
pub struct TunnelTable {
    /// The open tunnels, by the address of the pod on this node and then by the client's address.
    open: FxHashMap<IpAddr, FxHashMap<IpAddr, OpenTunnels>>,
    attempts: FxHashMap<(IpAddr, Endpoint), LatestAttempts>,
    /// The time from which the map `attempts` is complete. Earlier attempts may have been removed.
    known_from: Ktime,
}

/// The open tunnels from one pod to another.
#[derive(Debug, Default)]
struct OpenTunnels {
    source_ports: SmallVec<u16, 4>,
    /// When ztunnel last tried to connect to any port of the application for this client.
    last_attempt: Ktime,
}

/// The times of ztunnel's latest attempts to connect to an application for a client, by their result.
#[derive(Clone, Copy, Debug, Default)]
struct LatestAttempts {
    accepted: Ktime,
    refused: Ktime,
    unclear: Ktime,
}

/// The result of ztunnel's attempt to connect to an application.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AttemptEnd {
    Accepted,
    Refused,
    /// Any other result, such as a timeout.
    Unclear,
    /// The SYN has no answer yet.
    Pending,
}

/// The largest number of tunnels to remember for each pair of pods.
const MAX_TUNNELS: usize = 64;
const MAX_ATTEMPTS: usize = 16_384;
/// When the table is full, attempts older than this are removed. The value is one minute, in nanoseconds.
const RETENTION: u64 = 60_000_000_000;

impl TunnelTable {
    /// Adds or removes the tunnel to which this accepted socket belongs.
    pub(super) fn update(&mut self, event: &SocketEvent) {
        let socket = &event.socket;
        if socket.local.port != HBONE_PORT {
            return;
        }
        let (client, pod) = (socket.remote.ip, socket.local.ip);
        match event.change {
            SocketChange::Accepted { .. } | SocketChange::Found(_) => {
                let ports = &mut self.open.entry(pod).or_default().entry(client).or_default().source_ports;
                if !ports.contains(&socket.remote.port) && ports.len() < MAX_TUNNELS {
                    ports.push(socket.remote.port);
                }
            }
            SocketChange::Closed(_) | SocketChange::Gone => {
                let Some(clients) = self.open.get_mut(&pod) else { return };
                let Some(OpenTunnels { source_ports: ports, .. }) = clients.get_mut(&client) else { return };
                ports.retain(|port| *port != socket.remote.port);
                if ports.is_empty() {
                    clients.remove(&client);
                }
                if clients.is_empty() {
                    self.open.remove(&pod);
                }
            }
            _ => {}
        }
    }

    /// Returns whether the clients of all tunnels into `pod` satisfy `is_match`. Returns `false` if no tunnel is open.
    pub(super) fn has_only_clients(&self, pod: IpAddr, is_match: impl FnMut(&IpAddr) -> bool) -> bool {
        self.open.get(&pod).is_some_and(|clients| clients.keys().all(is_match))
    }

    /// Adds an attempt of ztunnel to connect to the application at `to` on behalf of `client`.
    pub(super) fn add_attempt(&mut self, client: IpAddr, to: Endpoint, at: Ktime, end: AttemptEnd) {
        if let Some(tunnels) = self.open.get_mut(&to.ip).and_then(|clients| clients.get_mut(&client)) {
            tunnels.last_attempt = tunnels.last_attempt.max(at);
        }
        if self.attempts.len() >= MAX_ATTEMPTS {
            self.expire(at);
        }
        let latest = self.attempts.entry((client, to)).or_default();
        match end {
            AttemptEnd::Accepted => latest.accepted = at,
            AttemptEnd::Refused => latest.refused = at,
            AttemptEnd::Unclear => latest.unclear = at,
            AttemptEnd::Pending => {}
        }
    }

    /// Returns whether a tunnel from `client` to `pod` is open, and has been unused from `since` on. A tunnel is unused
    /// if ztunnel has not tried to connect to any port of the pod for this client.
    pub(super) fn is_unused_since(&self, client: IpAddr, pod: IpAddr, since: Ktime) -> bool {
        self.find_open(client, pod).is_some_and(|tunnels| tunnels.last_attempt < since)
    }

    fn find_open(&self, client: IpAddr, pod: IpAddr) -> Option<&OpenTunnels> {
        self.open.get(&pod)?.get(&client)
    }

    fn expire(&mut self, now: Ktime) {
        self.known_from = Ktime(now.0.saturating_sub(RETENTION));
        let is_recent = |latest: &LatestAttempts| latest.last() >= self.known_from;
        self.attempts.retain(|_, latest| is_recent(latest));
        if self.attempts.len() >= MAX_ATTEMPTS / 2 {
            self.attempts.clear();
            self.known_from = now;
        }
    }

    /// Returns what happened to the connections from `client` to the application at `to`, from `since` on. Returns
    /// `None` if these connections had different results, or if the result is unknown.
    pub fn end_since(&self, client: IpAddr, to: Endpoint, since: Ktime) -> Option<TunnelledEnd> {
        if since < self.known_from {
            return None;
        }
        let LatestAttempts { accepted, refused, unclear } =
            self.attempts.get(&(client, to)).copied().unwrap_or_default();
        match (accepted >= since, refused >= since, unclear >= since) {
            (true, false, false) => Some(TunnelledEnd::Accepted),
            (false, true, false) => Some(TunnelledEnd::Refused),
            (false, false, false) => self.find_open(client, to.ip).map(|_| TunnelledEnd::NotForwarded),
            _ => None,
        }
    }
}

impl LatestAttempts {
    fn last(&self) -> Ktime {
        self.accepted.max(self.refused).max(self.unclear)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::socket::{Socket, SocketOwner};
    use tracer_istio::net::Cookie;

    fn endpoint(last: u8, port: u16) -> Endpoint {
        Endpoint::new(IpAddr::from([10, 0, 0, last]), port)
    }

    #[test]
    fn returns_none_for_removed_attempts() {
        let (client, to) = (endpoint(1, 0).ip, endpoint(2, 80));
        let mut tunnels = TunnelTable::default();
        let second = |n: u64| Ktime(n * 1_000_000_000);
        tunnels.add_attempt(client, to, second(1), AttemptEnd::Refused);
        assert_eq!(tunnels.end_since(client, to, second(1)), Some(TunnelledEnd::Refused));
        for port in 0..MAX_ATTEMPTS as u16 {
            tunnels.add_attempt(client, endpoint(2, port), second(1), AttemptEnd::Refused);
        }
        tunnels.add_attempt(client, endpoint(3, 7), second(100), AttemptEnd::Accepted);
        assert_eq!(tunnels.attempts.len(), 1);
        assert_eq!(tunnels.end_since(client, to, second(1)), None, "the attempt was removed");
        assert_eq!(tunnels.end_since(client, endpoint(3, 7), second(99)), Some(TunnelledEnd::Accepted));
        for port in 0..=MAX_ATTEMPTS as u16 {
            tunnels.add_attempt(client, endpoint(4, port), second(101), AttemptEnd::Accepted);
        }
        assert!(tunnels.attempts.len() <= MAX_ATTEMPTS, "a burst of attempts must not exceed the limit");
        assert_eq!(tunnels.end_since(client, endpoint(3, 7), second(99)), None);
    }

    #[test]
    fn a_timeout_is_no_refusal() {
        let (client, to) = (endpoint(1, 0).ip, endpoint(2, 80));
        let mut tunnels = TunnelTable::default();
        tunnels.add_attempt(client, to, Ktime(2), AttemptEnd::Unclear);
        assert_eq!(tunnels.end_since(client, to, Ktime(1)), None);
    }

    #[test]
    fn a_closed_tunnel_does_not_hide_another_of_the_same_pods() {
        let (client, to) = (endpoint(1, 0).ip, endpoint(2, 80));
        let mut tunnels = TunnelTable::default();
        let mut change = |port: u16, change| {
            let (cookie, owner) = (Cookie(port.into()), SocketOwner::default());
            let socket = Socket { cookie, local: endpoint(2, HBONE_PORT), remote: endpoint(1, port), owner };
            tunnels.update(&SocketEvent { at: Ktime(1), socket, change });
        };
        change(1001, SocketChange::Found(None));
        change(1002, SocketChange::Found(None));
        change(1001, SocketChange::Gone);
        assert_eq!(tunnels.end_since(client, to, Ktime(1)), Some(TunnelledEnd::NotForwarded));
    }
}
