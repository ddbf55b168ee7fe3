//! `FairStore`, a bounded collection that many pods share. Each value has an owner, such as the pod that caused it.
//!
//! A full store evicts a value of the pod with the most values. A pod that adds many values therefore evicts its own
//! values, and not those of pods that have fewer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use tracer_engine::record::{Attribution, FlowRecord, Reporter, VerdictScope};
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::net::Name;

/// The factor for `FairStore::has_room`. In a full store, an owner may grow to `n` values only if another owner has
/// more than `MANY * n` values. With a smaller factor, two busy owners would evict each other's values all the time.
const MANY: usize = 8;

/// Values of type `T`, kept in the order of arrival. Each has an owner of type `O`.
#[derive(Debug)]
pub struct FairStore<O, T> {
    capacity: usize,
    next: u64,
    values: BTreeMap<Ticket, (O, T)>,
    owners: HashMap<O, BTreeSet<Ticket>>,
    /// One entry for each owner: the number of its values, and the ticket of its oldest value. The set is sorted by
    /// this number, so the last entry holds the ticket of the next value to evict.
    sizes: BTreeSet<(usize, Reverse<Ticket>)>,
}

/// Identifies a value in its store. Tickets ascend in the order of arrival, and each is used once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(u64);

impl<O: Clone + Eq + Hash, T> FairStore<O, T> {
    pub fn new(capacity: usize) -> Self {
        Self { capacity, next: 0, values: BTreeMap::new(), owners: HashMap::new(), sizes: BTreeSet::new() }
    }

    /// Adds a value. If the store is full, evicts and returns the oldest value of the owner with the most values. If
    /// several owners have the most values, evicts the oldest of all their values.
    pub fn push(&mut self, owner: O, value: T) -> (Ticket, Option<T>) {
        let evicted = if self.is_full() { self.evict() } else { None };
        let ticket = Ticket(self.next);
        self.next += 1;
        self.resize(&owner, |tickets| tickets.insert(ticket));
        self.values.insert(ticket, (owner, value));
        (ticket, evicted)
    }

    /// Returns whether there is room for a new value of this owner. In a full store, there is room only if another
    /// owner has far more values.
    pub fn has_room(&self, owner: &O) -> bool {
        let own = self.owners.get(owner).map_or(0, BTreeSet::len);
        let most = self.sizes.last().map_or(0, |(size, _)| *size);
        self.values.len() < self.capacity || most > MANY * (own + 1)
    }

    pub fn is_full(&self) -> bool {
        self.values.len() >= self.capacity
    }

    pub fn get_mut(&mut self, ticket: Ticket) -> Option<&mut T> {
        self.values.get_mut(&ticket).map(|(_, value)| value)
    }

    /// Makes a value the newest in the store, and returns its new ticket. The old ticket becomes invalid.
    pub fn renew(&mut self, ticket: Ticket) -> Option<Ticket> {
        let (owner, value) = self.take(ticket)?;
        Some(self.push(owner, value).0)
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<T> {
        self.take(ticket).map(|(_, value)| value)
    }

    /// Removes the oldest value of all.
    pub fn pop_oldest(&mut self) -> Option<T> {
        let ticket = *self.values.first_key_value()?.0;
        self.remove(ticket)
    }

    /// Returns the values in the order of arrival.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.values.values().map(|(_, value)| value)
    }

    /// Returns the values in the order of arrival.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (Ticket, &mut T)> {
        self.values.iter_mut().map(|(ticket, (_, value))| (*ticket, value))
    }

    fn evict(&mut self) -> Option<T> {
        let (_, Reverse(oldest)) = *self.sizes.last()?;
        self.remove(oldest)
    }

    fn take(&mut self, ticket: Ticket) -> Option<(O, T)> {
        let (owner, value) = self.values.remove(&ticket)?;
        self.resize(&owner, |tickets| tickets.remove(&ticket));
        Some((owner, value))
    }

    fn resize(&mut self, owner: &O, change: impl FnOnce(&mut BTreeSet<Ticket>) -> bool) {
        let size = |tickets: &BTreeSet<Ticket>| Some((tickets.len(), Reverse(*tickets.first()?)));
        let tickets = self.owners.entry(owner.clone()).or_default();
        if let Some(before) = size(tickets) {
            self.sizes.remove(&before);
        }
        change(tickets);
        match size(tickets) {
            Some(after) => drop(self.sizes.insert(after)),
            None => drop(self.owners.remove(owner)),
        }
    }
}

/// The pod or node that owns a record. Stores and rate limits count the records of each owner separately, so that one
/// pod cannot crowd out the others.
///
/// A pod cannot forge this identity. For an endpoint on this node, the socket's cgroup proves the identity. For a
/// remote endpoint, a completed TCP handshake proves it, because the SYN-ACK would not reach a client with a forged
/// address. Other values of a record, such as ports and payloads, do not identify an owner, because a hostile pod could
/// vary them to appear as many owners.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum RecordOwner {
    Pod(ObjectKey),
    Node(Name),
    /// All clients without a proven identity count as one owner.
    Unknown,
}

impl RecordOwner {
    /// Returns the owner of a record. If the client's identity is proven, the owner is the client. Otherwise, if the
    /// destination's node reported the flow, the owner is the server.
    pub fn of(record: &FlowRecord) -> Self {
        let FlowRecord { reporter, client, server, handshake, scope, .. } = record;
        match reporter {
            Reporter::Source => Self::from_identity(&client.identity).unwrap_or(Self::Unknown),
            Reporter::Destination => {
                // A failure has no `handshake`, but its request came on an established connection.
                let is_proven = handshake.is_some() || *scope == VerdictScope::Failure;
                let client = is_proven.then(|| Self::from_identity(&client.identity)).flatten();
                client.or_else(|| Self::from_identity(&server.identity)).unwrap_or(Self::Unknown)
            }
        }
    }

    pub fn from_identity(identity: &Attribution) -> Option<Self> {
        match identity {
            Attribution::Pod(pod) | Attribution::Tombstone(pod) => Some(Self::Pod(pod.pod.clone())),
            Attribution::Node(name) => Some(Self::Node(name.clone())),
            Attribution::Service(_) | Attribution::External | Attribution::Unknown(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(store: &FairStore<&str, u32>) -> Vec<u32> {
        store.iter().copied().collect()
    }

    #[test]
    fn evicts_values_of_the_busiest_owner() {
        let mut store = FairStore::new(8);
        store.push("good", 1);
        store.push("good", 2);
        for number in 100..200 {
            store.push("flood", number);
        }
        store.push("late", 3);
        assert_eq!(values(&store), [1, 2, 195, 196, 197, 198, 199, 3]);
    }

    #[test]
    fn evicts_the_oldest_value_among_equal_owners() {
        let mut store = FairStore::new(3);
        let evicted = ["a", "b", "c", "d", "e"].map(|owner| store.push(owner, 0).1);
        assert_eq!(evicted, [None, None, None, Some(0), Some(0)]);
        assert!(!store.owners.contains_key("a") && !store.owners.contains_key("b"));
    }

    #[test]
    fn makes_room_only_for_owners_with_far_fewer_values() {
        let mut store = FairStore::new(20);
        for number in 0..20 {
            store.push("many", number);
        }
        assert!(!store.has_room(&"many"));
        let mut few = 0;
        while store.has_room(&"few") {
            store.push("few", 100);
            few += 1;
        }
        assert_eq!(few, 2, "a third value needs an owner with more than 8 * 3 values, and `many` has only 18");
    }

    #[test]
    fn evicts_a_renewed_value_last() {
        let mut store = FairStore::new(3);
        let (first, _) = store.push("a", 1);
        store.push("a", 2);
        store.push("a", 3);
        let renewed = store.renew(first).unwrap();
        assert_eq!(store.push("a", 4).1, Some(2));
        assert_eq!(store.get_mut(first), None, "the old ticket must be invalid");
        assert_eq!(store.remove(renewed), Some(1));
        assert_eq!(store.pop_oldest(), Some(3));
        assert_eq!(values(&store), [4]);
    }

    /// Checks the invariants of the store after each of many random pushes, removals and renewals.
    #[test]
    fn keeps_the_sizes_of_all_owners_up_to_date() {
        let mut store = FairStore::new(16);
        let mut tickets = Vec::new();
        let mut random = 1_u64;
        for number in 0..10_000_u32 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let pick = (random >> 33) as usize;
            match (pick % 8, tickets.get(pick / 8 % 16).copied()) {
                (0, Some(ticket)) => drop(store.remove(ticket)),
                (1, Some(ticket)) => tickets.extend(store.renew(ticket)),
                _ => {
                    let largest = store.owners.values().map(BTreeSet::len).max();
                    let (ticket, evicted) = store.push(pick % 5, (pick % 5, number));
                    tickets.push(ticket);
                    if let Some((owner, _)) = evicted {
                        let left = store.owners.get(&owner).map_or(0, BTreeSet::len);
                        assert_eq!(Some(left + usize::from(owner != pick % 5)), largest);
                    }
                }
            }
            tickets.retain(|ticket| store.values.contains_key(ticket));
            let held: usize = store.owners.values().map(BTreeSet::len).sum();
            assert!(held == store.values.len() && held <= 16 && store.sizes.len() == store.owners.len());
        }
    }
}
