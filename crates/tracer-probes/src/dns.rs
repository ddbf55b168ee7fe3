//! Reads what the probes know of DNS questions and answers, and finds the look-ups that failed (`docs/dns.md`).

mod lookups;
mod name;
mod search;
mod shortcuts;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

use aya::Pod;
use aya::maps::{Array, HashMap, MapData, RingBuf};
use tracer_common::dns::{
    DnsClient, DnsTry, LabelState, NameKey, NameState, QUESTION_LIFETIME_NS, QuestionKey, budget, rcode, total,
    try_flags,
};
use tracer_common::{SocketInfo, socket_flags};
use tracer_engine::socket::{LookupEvent, LookupResult, Socket, SocketOwner};
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, NetNs};

use crate::lru::size_lru_map;
use lookups::{LookupTracker, NameTable};
pub use name::parse_name;
use search::{NameTry, SLOW_ANSWER};

/// Returns the sizes of the probes' maps: with DNS, and without. Only `DNS_QUESTIONS` takes its memory on demand.
pub(super) fn list_map_sizes() -> [(&'static str, u32, u32); 6] {
    [
        ("DNS_TRIES", 1 << 20, 1 << 16),
        ("DNS_QUESTIONS", MAX_QUESTIONS, 1),
        ("DNS_CLIENTS", size_lru_map(MAX_CLIENTS), 1),
        ("DNS_NAMES", size_lru_map(MAX_NAMES), 1),
        ("DNS_LABELS", size_lru_map(4096), 1),
        ("DNS_HARMLESS", size_lru_map(8192), 1),
    ]
}

const MAX_QUESTIONS: u32 = 8192;
const MAX_CLIENTS: u32 = 2048;
const MAX_NAMES: u32 = 8192;
/// More reads than a search waits for its verdict.
const KEPT_READS: usize = 32;
/// More records than the ring can hold. It ends a read while the probes keep writing.
const MAX_TRIES: usize = 8192;

/// A structure of `tracer_common::dns` as a key or value of a map.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub(super) struct InMap<T>(T);

macro_rules! plain_data {
    ($($structure:ty),+) => {$(
        // SAFETY: the structure consists of integers without implicit padding (`tracer_common` asserts its size).
        unsafe impl Pod for InMap<$structure> {}
    )+};
}
plain_data!(LabelState, NameKey, NameState, QuestionKey, DnsTry, DnsClient);

/// The maps of `tracer-ebpf/src/dns.rs`.
pub(super) struct DnsMaps {
    pub tries: RingBuf<MapData>,
    pub questions: HashMap<MapData, InMap<QuestionKey>, InMap<DnsTry>>,
    pub clients: HashMap<MapData, u64, InMap<DnsClient>>,
    pub names: HashMap<MapData, InMap<NameKey>, InMap<NameState>>,
    pub labels: HashMap<MapData, InMap<NameKey>, InMap<LabelState>>,
    pub harmless: HashMap<MapData, InMap<NameKey>, u8>,
    pub totals: Array<MapData, u64>,
    /// `total::NAMES` at the latest reads, the newest first.
    pub name_counts: VecDeque<(Ktime, u64)>,
}

pub(super) struct DnsReader {
    maps: DnsMaps,
    tracker: LookupTracker,
    /// The questions up to this time were passed to the tracker, if they had no answer.
    checked_until: Ktime,
    /// The counts of unread questions and answers at the last read: in all, and by client.
    unread: (u64, BTreeMap<u64, [u64; budget::COUNT]>),
    /// The number of records that were taken from the ring.
    records: u64,
}

impl DnsReader {
    pub(super) fn new(maps: DnsMaps) -> Self {
        let (tracker, checked_until, unread, records) = Default::default();
        Self { maps, tracker, checked_until, unread, records }
    }

    pub(super) fn count_records(&self) -> u64 {
        self.records
    }

    /// Returns the events up to `now`.
    ///
    /// It reads the questions before the ring. In the other order, it could miss a question whose answer arrives between
    /// the two reads.
    pub(super) fn take_events(&mut self, now: Ktime) -> Vec<LookupEvent> {
        self.maps.name_counts.truncate(KEPT_READS);
        self.maps.name_counts.push_front((now, self.maps.count_names()));
        let mut tries = self.take_slow_questions(now);
        for _ in 0..MAX_TRIES {
            let Some(record) = self.maps.tries.next() else { break };
            self.records += 1;
            tries.extend(decode_record(&record));
        }
        tries.sort_by_key(|one| one.ended);
        for one in tries {
            self.tracker.add(one, &mut self.maps);
        }
        self.note_unread(now);
        self.tracker.conclude(now, &self.maps)
    }

    /// Returns the questions that have become slow since the last call, and removes the old ones from the map.
    fn take_slow_questions(&mut self, now: Ktime) -> Vec<NameTry> {
        let (from, until) = (self.checked_until, now.before(SLOW_ANSWER));
        self.checked_until = from.max(until);
        // The kernel begins again with the first entry if the current one was just removed.
        let entries = self.maps.questions.iter().take(2 * MAX_QUESTIONS as usize).flatten();
        let entries = entries.filter(|(_, question)| question.0.asked_at != 0 && Ktime(question.0.asked_at) <= until);
        let (mut slow, mut expired) = (BTreeMap::new(), Vec::new());
        for (key, InMap(question)) in entries {
            let is_needed = question.answered_at == 0 && question.flags & try_flags::OPTIONAL == 0;
            if is_needed && Ktime(question.asked_at) > from {
                slow.extend(to_try(&question).map(|one| ((key.0.cookie, key.0.name, key.0.id, key.0.family), one)));
            }
            expired.extend((question.asked_at + QUESTION_LIFETIME_NS <= now.0).then_some(key));
        }
        // An answer may have removed the question meanwhile, and an LRU map has room for any new entry.
        for key in expired {
            let _ = self.maps.questions.remove(&key);
        }
        for one in slow.values() {
            let key = InMap(NameKey { hash: one.label, ..one.key });
            let mut label = self.maps.labels.get(&key, 0).map_or_default(|label| label.0);
            label.note_miss(one.asked.0);
            let _ = self.maps.labels.insert(&key, &InMap(LabelState { missed_at: now.0, ..label }), 0);
        }
        slow.into_values().collect()
    }

    fn note_unread(&mut self, now: Ktime) {
        let total = self.maps.totals.get(&total::UNREAD, 0).unwrap_or_default();
        if std::mem::replace(&mut self.unread.0, total) == total {
            return;
        }
        let clients = self.maps.clients.iter().take(2 * size_lru_map(MAX_CLIENTS) as usize).flatten();
        let clients: BTreeMap<_, _> = clients.filter(|(_, client)| client.0.unread != [0; budget::COUNT]).collect();
        let known = std::mem::take(&mut self.unread.1);
        for (id, InMap(client)) in clients {
            // The counts begin again if the map has evicted the client.
            let before = known.get(&id).filter(|known| known.iter().zip(client.unread).all(|(old, new)| *old <= new));
            let new = |budget: usize| client.unread[budget] - before.map_or(0, |known| known[budget]);
            let count = (0..budget::COUNT).map(new).sum();
            if count > 0 {
                self.tracker.add_unread(id, to_socket(&client.socket), count, new(budget::SUCCESSES) > 0, now);
            }
            self.unread.1.insert(id, client.unread);
        }
    }
}

impl DnsMaps {
    fn count_names(&self) -> u64 {
        self.totals.get(&total::NAMES, 0).unwrap_or_default()
    }
}

impl NameTable for DnsMaps {
    fn has_lost_label(&self, label: NameKey, since: Ktime) -> bool {
        !self.labels.get(&InMap(label), 0).is_ok_and(|label| label.0.since <= since.0)
    }

    fn may_have_lost_answer(&self, name: NameKey, since: Ktime) -> bool {
        let before = self.name_counts.iter().find(|(at, _)| *at <= since).map_or(0, |(_, count)| *count);
        self.count_names().saturating_sub(before) >= u64::from(MAX_NAMES / 2)
            && self.names.get(&InMap(name), 0).is_err()
            && !self.clients.get(&name.client, 0).is_ok_and(|client| client.0.answered_at < since.0)
    }

    fn state(&self, name: NameKey) -> NameState {
        self.names.get(&InMap(name), 0).map_or_default(|state| state.0)
    }

    fn is_harmless(&self, name: NameKey) -> bool {
        self.harmless.get(&InMap(name), 0).is_ok()
    }

    fn mark_harmless(&mut self, name: NameKey) {
        // Without the entry, the next look-up only costs its records again.
        let _ = self.harmless.insert(&InMap(name), &1, 0);
    }
}

impl std::fmt::Debug for DnsReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DnsReader").field("records", &self.records).finish_non_exhaustive()
    }
}

/// Decodes a record of the ring, whose room for the name can be shorter than that of a `DnsTry`.
fn decode_record(record: &[u8]) -> Option<NameTry> {
    let mut bytes = [0; size_of::<DnsTry>()];
    bytes.get_mut(..record.len())?.copy_from_slice(record);
    // SAFETY: the array has the size of the structure, for which every bit pattern is valid.
    to_try(&unsafe { bytes.as_ptr().cast::<DnsTry>().read_unaligned() })
}

/// Returns `None` if the name is invalid. No resolver sends such a question.
fn to_try(wire: &DnsTry) -> Option<NameTry> {
    let DnsTry {
        asked_at,
        answered_at,
        client,
        name_hash,
        label_hash,
        target_label,
        socket,
        servers: _,
        id,
        flags,
        code,
        name,
    } = wire;
    let result = match *code {
        _ if *answered_at == 0 => LookupResult::NoAnswer,
        _ if flags & try_flags::FOUND != 0 => LookupResult::Resolved,
        rcode::NO_ERROR => LookupResult::NoAddress,
        rcode::NAME_ERROR => LookupResult::NoSuchName,
        rcode::SERVER_FAILURE => LookupResult::ServerFailure,
        rcode::REFUSED => LookupResult::Refused,
        _ => LookupResult::OtherError,
    };
    Some(NameTry {
        name: parse_name(name)?,
        key: NameKey { client: *client, hash: *name_hash },
        label: *label_hash,
        target_label: Some(*target_label).filter(|label| *label != 0),
        target_key: None,
        id: *id,
        result,
        asked: Ktime(if *asked_at == 0 { *answered_at } else { *asked_at }),
        ended: Ktime(*asked_at.max(answered_at)),
        socket: to_socket(socket),
        is_tcp: flags & try_flags::TCP != 0,
        is_ipv6: flags & try_flags::IPV6 != 0,
    })
}

fn to_socket(socket: &SocketInfo) -> Socket {
    let endpoint = |address: [u8; 16], port| Endpoint::new(IpAddr::V6(Ipv6Addr::from(address)), port);
    Socket {
        cookie: Cookie(0),
        local: endpoint(socket.local, socket.local_port),
        remote: endpoint(socket.remote, socket.remote_port),
        owner: SocketOwner {
            netns: NetNs(socket.netns),
            uid: socket.uid,
            mark: socket.mark,
            cgroup: CgroupId(socket.cgroup),
            has_proxy_group: socket.flags & socket_flags::PROXY_GROUP != 0,
            ..SocketOwner::default()
        },
    }
}
