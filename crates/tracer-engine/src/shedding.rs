//! Turns the counts of a container that is past its budget into a few records with the name of its pod (`docs/load.md`).

use crate::Engine;
use crate::record::{Record, ShedRecord};
use crate::socket::{ShedCounts, ShedEvent};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::index::{AddressOwner, UnknownReason};
use tracer_istio::net::{CgroupId, Ktime, NetNs, SocketOrigin};
use tracer_istio::verdict::sidecar_address::is_sidecar_address;

/// The shortest time between two records of one container.
const PAUSE: Duration = Duration::from_secs(5);
/// The time that the probes usually count before they report.
const COUNTING_PERIOD: Duration = Duration::from_secs(1);
/// How long the time of a marker is kept for its counts. A daemon that is behind reads them much later.
const MAX_DELAY: Duration = Duration::from_mins(10);
/// Beyond this number of containers, the counts of further ones get a record at once.
const MAX_CONTAINERS: usize = 4096;

type Container = (NetNs, CgroupId);

/// The containers that have shed lately.
#[derive(Debug, Default)]
pub(crate) struct ShedTallies {
    tallies: FxHashMap<Container, ShedTally>,
    /// Each key of `tallies` once, with the end of its pause.
    due: VecDeque<(Ktime, Container)>,
}

#[derive(Debug)]
struct ShedTally {
    /// The sum of the events since the last record, with the time of the last one.
    sum: ShedEvent,
    /// The earliest time that `sum` is about.
    since: Option<Ktime>,
    has_record: bool,
}

impl ShedTallies {
    pub(crate) fn next_due(&self) -> Option<Ktime> {
        self.due.front().map(|(due, _)| *due)
    }

    /// Adds an event. Returns the sum and its start, if its record is due at once.
    fn add(&mut self, event: ShedEvent, now: Ktime) -> Option<(ShedEvent, Ktime)> {
        let key = (event.netns, event.cgroup);
        let since = if event.counts.is_empty() { event.at } else { event.at.before(COUNTING_PERIOD) };
        let Some(tally) = self.tallies.get_mut(&key) else {
            let mut tally = ShedTally { sum: event, since: Some(since), has_record: false };
            let first = tally.take();
            if self.tallies.len() < MAX_CONTAINERS {
                self.tallies.insert(key, tally);
                self.due.push_back((now + PAUSE, key));
            }
            return first;
        };
        tally.since = Some(tally.since.map_or(since, |known| known.min(since)));
        tally.sum.at = tally.sum.at.max(event.at);
        tally.sum.counts += event.counts;
        tally.sum.hides_peers |= event.hides_peers;
        if !event.ip.is_loopback() {
            tally.sum.ip = event.ip;
        }
        if tally.has_record { None } else { tally.take() }
    }

    /// Returns the next sum whose pause has ended, with its start. Forgets the containers that have been quiet.
    fn pop_due(&mut self, now: Ktime) -> Option<(ShedEvent, Ktime)> {
        while let Some((due, key)) = self.due.pop_front_if(|(due, _)| *due <= now) {
            let Some(tally) = self.tallies.get_mut(&key) else { continue };
            let sum = tally.take();
            if sum.is_none() && (tally.since.is_none() || due.since(tally.sum.at) > MAX_DELAY) {
                self.tallies.remove(&key);
                continue;
            }
            let last = self.due.back().map_or(due, |(last, _)| *last);
            self.due.push_back(((due + PAUSE).max(last), key));
            if sum.is_some() {
                return sum;
            }
        }
        None
    }
}

impl ShedTally {
    fn take(&mut self) -> Option<(ShedEvent, Ktime)> {
        let sum = Some(self.sum).filter(|sum| !sum.counts.is_empty())?;
        self.sum = ShedEvent { counts: ShedCounts::default(), hides_peers: false, ..sum };
        self.has_record = true;
        Some((sum, self.since.take().unwrap_or(sum.at)))
    }
}

impl Engine {
    pub(crate) fn apply_shed_event(&mut self, mut event: ShedEvent, emit: &mut impl FnMut(Record)) {
        // A container's first connect may have failed before it got an address.
        if event.ip.is_unspecified() {
            event.ip =
                *self.failed_dials.find_addresses(&self.index, event.cgroup, self.now).first().unwrap_or(&event.ip);
        }
        // Only such an event is in order with those of the sockets. Counts can overtake them.
        if event.casts_doubt {
            self.advance(event.at, emit);
            let addresses = match self.find_shedding_pod(&event) {
                (_, AddressOwner::Pod(pod)) if !pod.host_network => pod.ips.to_vec(),
                // Other clients can have the node's address too.
                _ => Vec::new(),
            };
            self.flows.note_shedding(event.netns, &addresses, event.at);
        }
        if let Some(sum) = self.shed_tallies.add(event, self.now.max(event.at)) {
            emit(self.describe_shedding(sum));
        }
    }

    /// Emits the counts whose pause has ended at `now`.
    pub(crate) fn report_shedding(&mut self, now: Ktime, emit: &mut impl FnMut(Record)) {
        while let Some(sum) = self.shed_tallies.pop_due(now) {
            emit(self.describe_shedding(sum));
        }
    }

    fn describe_shedding(&self, (sum, since): (ShedEvent, Ktime)) -> Record {
        let (ip, owner) = self.find_shedding_pod(&sum);
        let ShedEvent { at, counts, hides_peers, .. } = sum;
        Record::Shed(Box::new(ShedRecord { at, since, ip, owner: owner.attribution(), counts, hides_peers }))
    }

    /// Returns the address and the owner of the event's network namespace. The event's own address can be a loopback
    /// address, or that of a client, which ztunnel and a sidecar in the mode TPROXY use.
    fn find_shedding_pod(&self, event: &ShedEvent) -> (IpAddr, AddressOwner<'_>) {
        let origin = |ip| SocketOrigin { ip, mark: 0, cgroup: event.cgroup };
        let of_netns =
            self.netns_addresses.get(event.netns).filter(|_| !self.index.is_opened_by_its_pod(origin(event.ip)));
        let ip = of_netns.unwrap_or(event.ip);
        let owner = match (self.index.socket_owner(origin(ip), event.at), self.index.address_owner(ip, event.at)) {
            // ztunnel's sockets have its own cgroup.
            (AddressOwner::Unknown(_), AddressOwner::Pod(pod)) if matches!(*pod.enrolment, Enrolment::Ambient(_)) => {
                AddressOwner::Pod(pod)
            }
            (AddressOwner::External, _) if ip.is_loopback() || is_sidecar_address(ip) || ip.is_unspecified() => {
                AddressOwner::Unknown(UnknownReason::PodNotSeenYet)
            }
            (owner, _) => owner,
        };
        (ip, owner)
    }
}
