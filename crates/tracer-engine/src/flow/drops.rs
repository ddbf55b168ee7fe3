//! Dropped segments, kept until the flow that they belong to is classified. The drop of a SYN is often the first event
//! of its flow: the probes report the client's socket only when the SYN is sent again, or when the connect succeeds or
//! fails.

use super::leg::{Leg, LegSocket};
use super::sharded_map::KeyedHasher;
use crate::socket::{DroppedSegment, Segment};
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::net::{Cookie, Endpoint, Ktime, Name};
use tracer_istio::verdict::sidecar_address::is_sidecar_address;

/// The kernel's drop reasons, each with the number of segments.
pub type DropReasons = SmallVec<(Name, u64), 1>;

/// The segments of one connection that the kernel dropped.
#[derive(Clone, Debug)]
pub struct ConnectionDrops {
    /// The time of the first drop.
    pub first: Ktime,
    /// The client's address. Segments after the handshake do not show which side is the client. So if `in_handshake` is
    /// false, `client` is the sender of the first dropped segment.
    pub client: Endpoint,
    /// The server's address in the dropped segment. NAT may have changed it before the drop.
    pub server: Endpoint,
    /// Whether the SYN or its answer was dropped.
    pub in_handshake: bool,
    pub reasons: DropReasons,
}

/// The identity of the connection that a segment belongs to.
///
/// Remote hosts choose the sequence numbers in these keys. So a map with these keys needs a hash with a random seed:
/// otherwise, a host could choose numbers that make the map slow.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum DropKey {
    /// The client's initial sequence number.
    Handshake(u32),
    Socket(Cookie),
    /// The two endpoints, the lower one first.
    Endpoints(Endpoint, Endpoint),
}

#[derive(Debug, Default)]
pub(super) struct DropTable {
    drops: HashMap<DropKey, ConnectionDrops, KeyedHasher>,
    /// The keys of `drops` by age.
    order: VecDeque<(Ktime, DropKey)>,
    /// Dropped SYNs, as the client's initial sequence number, by deadline and serial number. If no socket on this
    /// node matches the SYN by the deadline, the SYN gets a record of its own.
    unmatched_syns: BTreeMap<(Ktime, u64), u32>,
    last_serial: u64,
    /// Unanswered connection attempts that have left the flow table, by the client's initial sequence number. A SYN can wait in a
    /// queue until ARP finds the next hop's MAC address, so the kernel may drop the SYN seconds after the attempt was
    /// reported. The table ignores such late drops.
    finished_attempts: HashMap<u32, Ktime>,
    /// The keys of `finished_attempts` by age.
    finished_order: VecDeque<u32>,
    /// The last few pods in which a SYN of the sidecar to the application was dropped, each with the latest time.
    behind_sidecars: VecDeque<(IpAddr, Ktime)>,
}

/// How long a drop is kept. This time exceeds the kernel's default timeout for a connection attempt.
const RETENTION: Duration = Duration::from_secs(150);
/// How long a SYN may wait in a queue before the kernel drops it.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(10);
const MAX_ENTRIES: usize = 8192;
const MAX_SIDECARS: usize = 32;

impl DropTable {
    /// Adds a dropped segment. `patience` is how long a dropped SYN waits for a matching socket on this node. If no
    /// such socket appears, the SYN gets a record of its own.
    pub(super) fn add(&mut self, dropped: &DroppedSegment, patience: Duration) {
        let DroppedSegment { at, reason, source, destination, cookie, netns: _, segment } = dropped;
        self.expire(*at);
        let (key, client, server) = match (segment, cookie) {
            (Segment::Syn { client_isn }, _) => (DropKey::Handshake(*client_isn), *source, *destination),
            (Segment::SynAnswer { client_isn }, _) => (DropKey::Handshake(*client_isn), *destination, *source),
            (Segment::Other, Some(cookie)) => (DropKey::Socket(*cookie), *source, *destination),
            (Segment::Other, None) => (endpoints_key(*source, *destination), *source, *destination),
        };
        if matches!(key, DropKey::Handshake(client_isn) if self.finished_attempts.contains_key(&client_isn)) {
            return;
        }
        if matches!(segment, Segment::Syn { .. }) && is_sidecar_address(client.ip) {
            self.behind_sidecars.retain(|(pod, _)| *pod != server.ip);
            self.behind_sidecars.truncate(MAX_SIDECARS - 1);
            self.behind_sidecars.push_front((server.ip, *at));
        }
        let in_handshake = matches!(key, DropKey::Handshake(_));
        let entries_before = self.drops.len();
        let drops = self.drops.entry(key).or_insert_with(|| ConnectionDrops {
            first: *at,
            client,
            server,
            in_handshake,
            reasons: DropReasons::new(),
        });
        match drops.reasons.iter_mut().find(|(known, _)| known == reason) {
            Some((_, count)) => *count += 1,
            None => drops.reasons.push((reason.clone(), 1)),
        }
        if self.drops.len() > entries_before {
            self.order.push_back((*at, key));
            if let Segment::Syn { client_isn } = segment {
                self.last_serial += 1;
                self.unmatched_syns.insert((*at + patience, self.last_serial), *client_isn);
            }
        }
    }

    pub(super) fn has_dropped_syn_of_sidecar(&self, pod: IpAddr, since: Ktime) -> bool {
        self.behind_sidecars.iter().any(|(own, at)| *own == pod && *at >= since)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.drops.is_empty()
    }

    /// Calls `visit` with the drops that belong to `leg`. Most nodes always have some drops, so this runs for every leg.
    pub(super) fn visit_leg<'a>(&'a self, leg: &Leg, mut visit: impl FnMut(&'a ConnectionDrops)) {
        // An unrelated connection can have the same 32-bit sequence number, so one of the addresses must match too.
        if let Some(drops) = leg.client_isn().and_then(|client_isn| self.of_handshake(client_isn))
            && sockets(leg).any(|socket| shares_address(drops, socket))
        {
            visit(drops);
        }
        visit_later_keys(leg, |key| {
            if let Some(drops) = self.drops.get(&key).filter(|drops| drops.first >= leg.started_at()) {
                visit(drops);
            }
        });
    }

    /// Removes the drops of a leg whose flow has its verdict.
    pub(super) fn remove_leg(&mut self, leg: &Leg) {
        // A proxy's own attempt leaves the table while it is still unanswered.
        let unanswered = leg.client.as_ref().filter(|client| client.established_at.is_none());
        if let (Some(client), Some(client_isn)) = (unanswered, leg.client_isn()) {
            let ended = client.failure.map_or(client.started_at, |failure| failure.at);
            self.add_finished(client_isn, ended);
        }
        if self.drops.is_empty() {
            return;
        }
        if let Some(client_isn) = leg.client_isn() {
            self.drops.remove(&DropKey::Handshake(client_isn));
        }
        visit_later_keys(leg, |key| drop(self.drops.remove(&key)));
    }

    fn add_finished(&mut self, client_isn: u32, ended: Ktime) {
        self.expire_finished(ended);
        if self.finished_order.len() >= MAX_ENTRIES {
            let Self { finished_attempts, finished_order, .. } = self;
            let is_old = |isn: &mut u32| finished_attempts.get(isn).is_none_or(|at| ended.since(*at) >= MAX_QUEUE_TIME);
            let Some(oldest) = finished_order.pop_front_if(is_old) else { return };
            finished_attempts.remove(&oldest);
        }
        if self.finished_attempts.insert(client_isn, ended).is_none() {
            self.finished_order.push_back(client_isn);
        }
    }

    pub(super) fn shrink(&mut self) {
        self.drops.shrink_to_fit();
        self.order.shrink_to_fit();
    }

    pub(super) fn next_due(&self) -> Option<Ktime> {
        self.unmatched_syns.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes and returns the first entry of `unmatched_syns`, if its deadline has passed. The SYN may have matched a
    /// socket in the meantime, so the caller must check whether the SYN still needs a record.
    pub(super) fn pop_unmatched_syn(&mut self, now: Ktime) -> Option<(Ktime, u32)> {
        let ((at, _), client_isn) =
            self.unmatched_syns.first_entry().filter(|first| first.key().0 <= now)?.remove_entry();
        Some((at, client_isn))
    }

    pub(super) fn of_handshake(&self, client_isn: u32) -> Option<&ConnectionDrops> {
        self.drops.get(&DropKey::Handshake(client_isn))
    }

    /// Removes old attempts, because a later one can have the same sequence number.
    fn expire_finished(&mut self, now: Ktime) {
        let Self { finished_attempts: attempts, finished_order: order, .. } = self;
        while let Some(isn) = order.pop_front_if(|isn| attempts.get(isn).is_none_or(|at| now.since(*at) > RETENTION)) {
            attempts.remove(&isn);
        }
    }

    fn expire(&mut self, now: Ktime) {
        self.expire_finished(now);
        while self.order.front().is_some_and(|(at, _)| now.since(*at) > RETENTION || self.order.len() >= MAX_ENTRIES) {
            let Some((at, key)) = self.order.pop_front() else { return };
            // `remove_leg` removes an entry from `drops`, but leaves its key in `order`. A later drop may have created
            // a new entry with the same key. Compare the times, so that such a new entry stays.
            if self.drops.get(&key).is_some_and(|drops| drops.first == at) {
                self.drops.remove(&key);
            }
        }
    }
}

/// Calls `visit` with the keys of a leg's segments after the handshake.
fn visit_later_keys(leg: &Leg, mut visit: impl FnMut(DropKey)) {
    sockets(leg).for_each(|own| visit(DropKey::Socket(own.socket.cookie)));
    let mut last = None;
    sockets(leg).for_each(|own| {
        let key = endpoints_key(own.socket.local, own.socket.remote);
        // Without NAT, both sockets of a connection have the same two endpoints, and therefore the same key.
        if last.replace(key) != Some(key) {
            visit(key);
        }
    });
}

fn sockets(leg: &Leg) -> impl Iterator<Item = &LegSocket> {
    leg.client.iter().chain(&leg.server)
}

fn shares_address(drops: &ConnectionDrops, socket: &LegSocket) -> bool {
    let addresses = [socket.socket.local.ip, socket.socket.remote.ip];
    addresses.contains(&drops.client.ip) || addresses.contains(&drops.server.ip)
}

fn endpoints_key(a: Endpoint, b: Endpoint) -> DropKey {
    DropKey::Endpoints(a.min(b), a.max(b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_istio::net::NetNs;

    #[test]
    fn keeps_a_later_drop_between_the_same_endpoints() {
        let [source, destination] = [1, 2].map(|number| Endpoint { ip: [10, 0, 0, number].into(), port: 80 });
        let key = endpoints_key(source, destination);
        let mut table = DropTable::default();
        let mut add_drop = |seconds: u64| {
            let dropped = DroppedSegment {
                at: Ktime::default() + Duration::from_secs(seconds),
                reason: "NO_SOCKET".into(),
                source,
                destination,
                cookie: None,
                netns: NetNs(1),
                segment: Segment::Other,
            };
            table.add(&dropped, Duration::from_secs(2));
            // Remove the first drop at once, as `remove_leg` does when a flow gets its verdict.
            if seconds == 0 { table.drops.remove(&key).is_some() } else { table.drops.contains_key(&key) }
        };
        assert!(add_drop(0) && add_drop(100));
        table.expire(Ktime::default() + RETENTION + Duration::from_secs(1));
        assert!(table.drops.contains_key(&key), "only the first drop is too old");
    }
}
