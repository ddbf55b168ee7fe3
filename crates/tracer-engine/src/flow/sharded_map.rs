//! A hash map that consists of many small tables, which grow one at a time. If a single table had millions of sockets,
//! doubling its size would take a third of a second. During this time, the kernel's ring buffer would not be read.

use hashbrown::HashTable;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};

const SHARDS: usize = 256;
/// The shard is selected by bits 40 to 47 of a key's hash. These bits are in the middle of the hash, because
/// `HashTable` itself uses the lowest bits to select the bucket, and the highest ones to compare keys.
const SHARD_SHIFT: u32 = 40;

pub(super) struct ShardedMap<K, V, S> {
    hasher: S,
    shards: Box<[HashTable<(K, V)>]>,
    len: usize,
}

impl<K: Eq + Hash, V, S: BuildHasher> ShardedMap<K, V, S> {
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let hash = self.hasher.hash_one(key);
        self.shards[shard_index(hash)].find(hash, |(known, _)| known == key).map(|(_, value)| value)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        let Self { hasher, shards, len } = self;
        let hash = hasher.hash_one(&key);
        let shard = &mut shards[shard_index(hash)];
        if let Some((_, known)) = shard.find_mut(hash, |(known, _)| *known == key) {
            *known = value;
        } else {
            shard.insert_unique(hash, (key, value), |(key, _)| hasher.hash_one(key));
            *len += 1;
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let hash = self.hasher.hash_one(key);
        let found = self.shards[shard_index(hash)].find_entry(hash, |(known, _)| known == key).ok()?;
        self.len -= 1;
        Some(found.remove().0.1)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&V) -> bool) {
        self.shards.iter_mut().for_each(|shard| shard.retain(|(_, value)| keep(value)));
        self.len = self.shards.iter().map(HashTable::len).sum();
    }

    /// Shrinks the shards that are mostly empty.
    pub(super) fn shrink(&mut self) {
        let Self { hasher, shards, .. } = self;
        for shard in shards {
            shard.shrink_to(2 * shard.len(), |(key, _)| hasher.hash_one(key));
        }
    }
}

impl<K, V, S: Default> Default for ShardedMap<K, V, S> {
    fn default() -> Self {
        Self { hasher: S::default(), shards: (0..SHARDS).map(|_| HashTable::new()).collect(), len: 0 }
    }
}

impl<K, V, S> std::fmt::Debug for ShardedMap<K, V, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardedMap").field("len", &self.len).finish_non_exhaustive()
    }
}

/// A hasher for a few numbers that a remote host can choose. Its keys are random, so the host cannot choose numbers that
/// collide. It takes a fraction of the time of the standard hasher.
#[derive(Clone, Copy)]
pub(super) struct KeyedHasher {
    state: u64,
    factor: u64,
}

impl Default for KeyedHasher {
    fn default() -> Self {
        let random = RandomState::new();
        Self { state: random.hash_one(0), factor: random.hash_one(1) | 1 }
    }
}

impl BuildHasher for KeyedHasher {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for KeyedHasher {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            self.write_u64(chunk.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)));
        }
    }

    fn write_u32(&mut self, number: u32) {
        self.write_u64(number.into());
    }

    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }

    fn write_u64(&mut self, number: u64) {
        let product = u128::from(self.state ^ number) * u128::from(self.factor);
        self.state = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        let mut last = *self;
        last.write_u32(0);
        last.state
    }
}

fn shard_index(hash: u64) -> usize {
    (hash >> SHARD_SHIFT) as usize % SHARDS
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustc_hash::FxBuildHasher;

    #[test]
    fn behaves_like_a_map() {
        let mut map = ShardedMap::<u64, u32, FxBuildHasher>::default();
        for key in 0..10_000 {
            map.insert(key, 1);
            map.insert(key, key as u32);
        }
        assert_eq!(map.len(), 10_000);
        assert_eq!((map.remove(&7), map.remove(&7)), (Some(7), None));
        assert_eq!((map.get(&7), map.get(&8), map.len()), (None, Some(&8), 9_999));
    }

    /// The engine uses cookies as keys. A cookie is the kernel's ID of a socket, and each CPU assigns cookies in
    /// sequence. If consecutive cookies fell into a few shards, these shards would be large and slow to grow.
    #[test]
    fn spreads_consecutive_cookies_over_all_shards() {
        let mut map = ShardedMap::<u64, (), FxBuildHasher>::default();
        (0..256_000).for_each(|cookie| map.insert(cookie * 2, ()));
        let sizes = map.shards.iter().map(HashTable::len);
        assert!(sizes.clone().all(|size| (500..2_000).contains(&size)), "{:?}", sizes.collect::<Vec<_>>());
    }
}
