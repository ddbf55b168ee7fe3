//! The addresses whose traffic the probes trace. The probes report nothing about other traffic.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use aya::maps::lpm_trie::Key;
use aya::maps::{LpmTrie, MapData, MapError};
use ipnet::IpNet;

/// A handle to the probes' set of address ranges. While the set is empty, everything is traced.
pub struct TraceScope {
    trie: LpmTrie<MapData, [u8; 16], u8>,
    ranges: BTreeSet<IpNet>,
}

/// The prefix `::/0`, which contains all addresses.
const EVERYTHING: Key<[u8; 16]> = Key::new(0, [0; 16]);

impl TraceScope {
    pub(super) fn open(trie: LpmTrie<MapData, [u8; 16], u8>, ranges: &[IpNet]) -> Result<Self, MapError> {
        let mut scope = Self { trie, ranges: BTreeSet::new() };
        scope.trie.insert(&EVERYTHING, 1, 0)?;
        for range in ranges {
            scope.add(*range)?;
        }
        Ok(scope)
    }

    pub fn ranges(&self) -> &BTreeSet<IpNet> {
        &self.ranges
    }

    /// Adds a range. After an error, the probes trace the same traffic as before.
    pub fn add(&mut self, range: IpNet) -> Result<(), MapError> {
        if self.ranges.contains(&range) {
            return Ok(());
        }
        self.trie.insert(&trie_key(range), 1, 0)?;
        if self.ranges.is_empty() && !is_everything(range) {
            self.trie.remove(&EVERYTHING)?;
        }
        self.ranges.insert(range);
        Ok(())
    }

    pub fn remove(&mut self, range: IpNet) -> Result<(), MapError> {
        if !self.ranges.remove(&range) {
            return Ok(());
        }
        if self.ranges.is_empty() {
            self.trie.insert(&EVERYTHING, 1, 0)?;
            if is_everything(range) {
                return Ok(());
            }
        }
        self.trie.remove(&trie_key(range))
    }
}

impl std::fmt::Debug for TraceScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TraceScope").field("ranges", &self.ranges).finish_non_exhaustive()
    }
}

/// Returns whether the range has the same key as `EVERYTHING`.
fn is_everything(range: IpNet) -> bool {
    matches!(range, IpNet::V6(net) if net.prefix_len() == 0)
}

/// Converts a range to the probes' form of addresses, in which IPv4 is `::ffff:a.b.c.d`.
fn trie_key(range: IpNet) -> Key<[u8; 16]> {
    const MAPPED: u32 = 96;
    match range {
        IpNet::V4(net) => Key::new(MAPPED + u32::from(net.prefix_len()), net.network().to_ipv6_mapped().octets()),
        IpNet::V6(net) => Key::new(u32::from(net.prefix_len()), net.network().octets()),
    }
}

/// Converts an address from the probes' form.
pub(super) fn parse_address(bytes: [u8; 16]) -> IpAddr {
    IpAddr::V6(Ipv6Addr::from(bytes)).to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_ranges_become_mapped_ipv6_ranges() {
        let key = |text: &str| trie_key(text.parse().expect("a range"));
        let v4 = key("10.244.1.7/24");
        assert_eq!(v4.prefix_len(), 120);
        assert_eq!(v4.data(), "::ffff:10.244.1.0".parse::<Ipv6Addr>().expect("an address").octets());
        let v6 = key("fd00:10::/64");
        assert_eq!((v6.prefix_len(), &v6.data()[..2]), (64, &[0xfd, 0][..]));
        assert_eq!(parse_address(v4.data()), "10.244.1.0".parse::<IpAddr>().expect("an address"));
    }
}
