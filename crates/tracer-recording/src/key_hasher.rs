//! Hashes keys that have many small fields, such as those of similar flows.

use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};

const BUFFER: usize = 256;

/// Creates [`KeyHasher`]s with one random seed, so that a pod cannot choose keys that collide.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyHasherSeed(RandomState);

/// The standard hasher behind a buffer. That hasher is several times faster with one long write than with many short ones.
pub(crate) struct KeyHasher {
    inner: DefaultHasher,
    buffer: [u8; BUFFER],
    len: usize,
}

impl BuildHasher for KeyHasherSeed {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        KeyHasher { inner: self.0.build_hasher(), buffer: [0; BUFFER], len: 0 }
    }
}

impl KeyHasher {
    #[cold]
    fn spill(&mut self, bytes: &[u8]) {
        self.inner.write(&self.buffer[..std::mem::take(&mut self.len)]);
        self.inner.write(bytes);
    }
}

impl Hasher for KeyHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let Some(free) = self.buffer.get_mut(self.len..self.len + bytes.len()) else { return self.spill(bytes) };
        free.copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Writes the variant of an enum. The first variants take one byte instead of eight.
    #[inline]
    fn write_isize(&mut self, variant: isize) {
        let short = u8::try_from(variant).unwrap_or(u8::MAX);
        self.write(&[short]);
        if short == u8::MAX {
            self.write(&variant.to_ne_bytes());
        }
    }

    fn finish(&self) -> u64 {
        let mut inner = self.inner.clone();
        inner.write(&self.buffer[..self.len]);
        inner.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn every_field_counts_whatever_the_length_of_the_key() {
        let (seed, mut hashes) = (KeyHasherSeed::default(), HashSet::new());
        for length in 0..3 * BUFFER {
            for (first, last) in [(None, 1), (Some(0), 1), (None, 2)] {
                let key = (first, "x".repeat(length), last);
                assert_eq!(seed.hash_one(&key), seed.hash_one(&key));
                assert!(hashes.insert(seed.hash_one(&key)), "{key:?}");
            }
        }
    }
}
