//! Exact counts of the TCP segments that the kernel dropped, and the kernel's reasons for dropping them.

use std::collections::HashMap as StdHashMap;
use std::collections::hash_map::Entry;
use std::mem;
use std::sync::Arc;

use aya::Pod;
use aya::maps::{HashMap, MapData, MapError, PerCpuArray};
use tracer_common::{DropKey, drop_reason};
use tracer_engine::socket::DropCount;
use tracer_istio::net::{Ktime, Name};

use super::btf::KernelTypes;
use super::lru::{DROP_PAIRS, size_lru_map};
use super::scope::parse_address;

/// `DropKey` as the key of an aya map.
#[repr(transparent)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct DropMapKey(DropKey);

// SAFETY: `DropKey` consists of integers without implicit padding (`tracer_common` asserts the size), so every bit
// pattern is valid.
unsafe impl Pod for DropMapKey {}

/// The probes' maps of dropped segments.
pub(super) struct DropMaps {
    /// Counts by pair of addresses: one count for each combination of reason, source address and destination address. A
    /// new entry may evict an old one.
    pub pairs: HashMap<MapData, DropMapKey, u64>,
    /// Counts by reason alone, also called totals. They include the drops of evicted pairs.
    pub reasons: PerCpuArray<MapData, u64>,
}

/// One value for each drop reason, at the index `drop_reason::slot(reason)`. The reasons of subsystems such as Open
/// vSwitch share one value.
type PerReason<T> = [T; drop_reason::SLOTS as usize];

/// A reader of the probes' drop counts. `take_counts` returns only the drops since its previous call.
pub(super) struct DropCounter {
    maps: DropMaps,
    /// A copy of `DropMaps::pairs` from the last call of `take_counts`.
    pairs: StdHashMap<DropMapKey, u64>,
    /// A copy of `DropMaps::reasons` from the last call of `take_counts`, summed over all CPUs.
    totals: PerReason<u64>,
    /// For each reason, the number of drops that are in the totals, but have been neither found in a pair nor reported
    /// yet. The number can be negative: the pairs are read after the totals, so the pairs can include newer drops.
    unassigned: PerReason<i64>,
}

impl std::fmt::Debug for DropCounter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DropCounter").field("pairs", &self.pairs.len()).finish_non_exhaustive()
    }
}

impl DropCounter {
    pub(super) fn new(maps: DropMaps) -> Self {
        Self {
            maps,
            pairs: StdHashMap::new(),
            totals: [0; drop_reason::SLOTS as usize],
            unassigned: [0; drop_reason::SLOTS as usize],
        }
    }

    /// Returns whether some drops are unassigned. The next call of `take_counts` can return them, even if no new
    /// segment is dropped.
    pub(super) fn has_unassigned(&self) -> bool {
        self.unassigned.iter().any(|count| *count != 0)
    }

    /// Returns how many segments were dropped since the last call. This costs a system call for each reason, and two
    /// for each pair of addresses.
    pub(super) fn take_counts(&mut self, at: Ktime, names: &DropReasons) -> Result<Vec<DropCount>, MapError> {
        let mut counts = Vec::new();
        let totals = self.read_totals()?;
        let mut found = [0; drop_reason::SLOTS as usize];
        let mut pairs = StdHashMap::with_capacity(self.pairs.len());
        let mut add_growth = |key: DropMapKey, count: u64| {
            let previous = self.pairs.get(&key).copied().filter(|previous| *previous <= count).unwrap_or(0);
            if count > previous {
                let DropMapKey(DropKey { reason, padding: _, source, destination }) = key;
                found[drop_reason::slot(reason) as usize] += count - previous;
                let between = Some((parse_address(source), parse_address(destination)));
                counts.push(DropCount { at, reason: names.name(reason), between, count: count - previous });
            }
        };
        // A flood of new pairs can restart the iteration again and again.
        let (mut entries, limit) = (self.maps.pairs.iter(), 4 * size_lru_map(DROP_PAIRS) as usize);
        for entry in entries.by_ref().take(limit) {
            // Skip an entry that was evicted during this loop. The totals still include its drops.
            let Ok((key, count)) = entry else { continue };
            // If an entry is evicted while it is read, the kernel restarts the iteration at the first entry. So some
            // entries appear twice.
            if let Entry::Vacant(place) = pairs.entry(key) {
                add_growth(key, *place.insert(count));
            }
        }
        if entries.next().is_some() {
            for (key, count) in read_unreached(&self.pairs, &pairs, |key| self.maps.pairs.get(key, 0).ok()) {
                pairs.insert(key, count);
                add_growth(key, count);
            }
        }
        self.pairs = pairs;
        self.count_unassigned(&totals, &found, at, names, &mut counts);
        Ok(counts)
    }

    /// Appends to `counts` the drops whose pair was evicted before it could be read. These drops appear only in the
    /// totals. `found` has, for each reason, the number of new drops that `take_counts` did find in the pairs.
    ///
    /// The probes continue to count while the maps are read, so a drop that is missing from the pairs now may appear
    /// there in the next call. Therefore, a drop is appended only if it is missing in two calls in a row.
    fn count_unassigned(
        &mut self,
        totals: &PerReason<u64>,
        found: &PerReason<u64>,
        at: Ktime,
        names: &DropReasons,
        counts: &mut Vec<DropCount>,
    ) {
        let previous = mem::replace(&mut self.totals, *totals);
        for slot in 0..drop_reason::SLOTS as usize {
            let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
            let missing = self.unassigned[slot] + signed(totals[slot] - previous[slot]) - signed(found[slot]);
            let certain = missing.min(self.unassigned[slot]).max(0);
            self.unassigned[slot] = missing - certain;
            if let Ok(count @ 1..) = u64::try_from(certain) {
                const LISTEN_OVERFLOW_SLOT: u32 = drop_reason::slot(drop_reason::LISTEN_OVERFLOW);
                let reason = match slot as u32 {
                    LISTEN_OVERFLOW_SLOT => names.name(drop_reason::LISTEN_OVERFLOW),
                    // The reasons of subsystems such as Open vSwitch share this slot.
                    drop_reason::OTHER => "OTHER".into(),
                    reason => names.name(reason),
                };
                counts.push(DropCount { at, reason, between: None, count });
            }
        }
    }

    fn read_totals(&self) -> Result<PerReason<u64>, MapError> {
        let mut totals = [0; drop_reason::SLOTS as usize];
        for (slot, total) in (0..).zip(&mut totals) {
            *total = self.maps.reasons.get(&slot, 0)?.iter().sum();
        }
        Ok(totals)
    }
}

/// Returns the current counts of the known pairs that a cut-off iteration has not reached. Otherwise their new drops
/// would count twice: first from the totals, and later with their addresses.
fn read_unreached(
    known: &StdHashMap<DropMapKey, u64>,
    reached: &StdHashMap<DropMapKey, u64>,
    read: impl Fn(&DropMapKey) -> Option<u64>,
) -> Vec<(DropMapKey, u64)> {
    known.keys().filter(|key| !reached.contains_key(*key)).filter_map(|key| Some((*key, read(key)?))).collect()
}

/// The names of the running kernel's drop reasons, by their numbers. The numbers differ between kernels (trap 4 in
/// `docs/kernel.md`), but the names do not.
#[derive(Clone, Debug, Default)]
pub struct DropReasons(Arc<[(u32, Name)]>);

/// The name of `drop_reason::LISTEN_OVERFLOW`: a SYN was dropped because the listener's accept queue was full.
/// mesh-tracer defines this reason itself, because the kernel gives no reason for such a SYN. Newer kernels use the
/// same name for another packet: the last ACK of a handshake.
const LISTEN_OVERFLOW_NAME: &str = "TCP_LISTEN_OVERFLOW";

/// The kernel's enumerations of drop reasons. Some subsystems have their own enumeration, with a separate range of
/// numbers.
const ENUMS: [&str; 3] = ["skb_drop_reason", "ovs_drop_reason", "mac80211_drop_reason"];

/// Prefixes of names in `skb_drop_reason`. Only SKB_CONSUMED and SKB_NOT_DROPPED_YET have the shorter prefix.
const PREFIXES: [&str; 2] = ["SKB_DROP_REASON_", "SKB_"];

/// Drop reasons that also occur in healthy connections. The probes neither count nor report these drops.
///
/// The reasons stand for:
/// - packets that the kernel frees without naming a drop reason, such as the last ACK of a close (trap 5)
/// - segments that repeat bytes already received: TCP keep-alives and unnecessary retransmissions
/// - leftovers in the queue of a closed socket
/// - segments for a socket that its application has closed
/// - packets for another host, which arrive when a network bridge copies a packet to all its ports
const HARMLESS: [&str; 11] = [
    "NOT_DROPPED_YET",
    "CONSUMED",
    "NOT_SPECIFIED",
    "QUEUE_PURGE",
    "TCP_OLD_SEQUENCE",
    "TCP_OLD_DATA",
    "TCP_OLD_ACK",
    "TCP_OFOMERGE",
    "TCP_FASTOPEN",
    "TCP_ABORT_ON_DATA",
    "OTHERHOST",
];

/// The drop reason of a segment without a matching socket. If the segment is a SYN, a connect was refused. If it is not
/// a SYN, it is left over from a closed connection.
const NO_SOCKET: &str = "NO_SOCKET";

impl DropReasons {
    /// Reads the names from the running kernel's types.
    pub(super) fn read(types: &KernelTypes) -> Self {
        let mut names: Vec<(u32, Name)> = Vec::new();
        for enumeration in ENUMS {
            for (name, number) in types.enumerators(enumeration) {
                names.push((number, strip_prefix(&name).into()));
            }
        }
        Self::new(names)
    }

    pub fn new(mut names: Vec<(u32, Name)>) -> Self {
        names.retain(|(number, _)| *number != drop_reason::LISTEN_OVERFLOW);
        names.push((drop_reason::LISTEN_OVERFLOW, LISTEN_OVERFLOW_NAME.into()));
        names.sort_by_key(|(number, _)| *number);
        names.dedup_by_key(|(number, _)| *number);
        Self(names.into())
    }

    /// Returns the name of a reason, or `REASON_` and the number if the kernel does not name it.
    pub fn name(&self, number: u32) -> Name {
        match self.0.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(at) => self.0[at].1.clone(),
            Err(_) => format!("REASON_{number}").into(),
        }
    }

    /// Returns this kernel's number of `NO_SOCKET`, or 0 if it has no such reason.
    pub(super) fn no_socket(&self) -> u32 {
        self.0.iter().find(|(_, name)| **name == *NO_SOCKET).map_or(0, |(number, _)| *number)
    }

    /// Returns a bit set with the numbers of the harmless reasons. Number 0 is harmless on every kernel, whatever its
    /// name.
    pub(super) fn harmless_bits(&self) -> [u64; 4] {
        let mut bits = [1, 0, 0, 0];
        for (number, name) in self.0.iter() {
            if HARMLESS.contains(&&**name)
                && let Some(word) = bits.get_mut(*number as usize / 64)
            {
                *word |= 1 << (number % 64);
            }
        }
        bits
    }
}

/// Removes the prefix from the name of a reason. For example, `SKB_DROP_REASON_NO_SOCKET` becomes `NO_SOCKET`.
fn strip_prefix(name: &str) -> &str {
    PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreached_pair_gets_its_current_count() {
        let keys =
            [1, 2, 3].map(|reason| DropMapKey(DropKey { reason, padding: 0, source: [0; 16], destination: [0; 16] }));
        let [reached, growing, evicted] = keys;
        let known = StdHashMap::from(keys.map(|key| (key, 5)));
        let rest = read_unreached(&known, &StdHashMap::from([(reached, 6)]), |key| (*key != evicted).then_some(9));
        assert_eq!(rest, [(growing, 9)]);
    }

    #[test]
    fn trap_04_reason_names_come_from_the_running_kernel() {
        let reasons = DropReasons::new(vec![(12, "NETFILTER_DROP".into()), (3, "NO_SOCKET".into())]);
        assert_eq!(&*reasons.name(12), "NETFILTER_DROP");
        assert_eq!(&*reasons.name(8), "REASON_8");
        assert_eq!(&*reasons.name(drop_reason::LISTEN_OVERFLOW), LISTEN_OVERFLOW_NAME);
    }

    #[test]
    fn harmless_reasons_are_found_by_name() {
        let bits = |number| {
            DropReasons::new(vec![(number, "TCP_OLD_SEQUENCE".into()), (9, "NO_SOCKET".into())]).harmless_bits()
        };
        assert_eq!(bits(5), [0b10_0001, 0, 0, 0]);
        assert_eq!(bits(64 + 7), [1, 1 << 7, 0, 0]);
        assert_eq!(bits(5 << 16), [1, 0, 0, 0], "the numbers of subsystems have no bits");
    }

    #[test]
    fn reason_one_is_harmless_only_on_some_kernels() {
        let is_harmless =
            |one: &str| DropReasons::new(vec![(1, strip_prefix(one).into())]).harmless_bits()[0] & 0b10 != 0;
        assert!(!is_harmless("SKB_DROP_REASON_NO_SOCKET"), "reason 1 in Linux 5.15 and 5.17");
        assert!(is_harmless("SKB_DROP_REASON_NOT_SPECIFIED"), "reason 1 in Linux 6.1");
        assert!(is_harmless("SKB_CONSUMED"), "reason 1 in Linux 6.3 and later");
    }
}
