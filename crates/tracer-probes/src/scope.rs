//! The addresses and cgroups whose traffic the probes trace. The probes report nothing about other traffic. The rules
//! are in `scope.rs` of tracer-ebpf.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use aya::maps::lpm_trie::Key;
use aya::maps::{LpmTrie, MapData};
use ipnet::IpNet;
use tracer_istio::verdict::sidecar_address::SIDECAR_ADDRESSES;

use super::traced_cgroups::SharedCgroups;
use super::{NodeCgroups, ProbeConfig};

/// A handle to the probes' address ranges and cgroups. While there are neither, everything is traced.
pub struct TraceScope {
    trie: LpmTrie<MapData, [u8; 16], u8>,
    ranges: BTreeSet<IpNet>,
    cgroups: SharedCgroups,
    /// Whether `trie` has the key `EVERYTHING`.
    has_everything: bool,
}

/// The prefix `::/0`, which contains all addresses.
const EVERYTHING: Key<[u8; 16]> = Key::new(0, [0; 16]);

impl TraceScope {
    pub(super) fn open(
        trie: LpmTrie<MapData, [u8; 16], u8>,
        cgroups: SharedCgroups,
        config: &ProbeConfig,
    ) -> io::Result<Self> {
        let mut scope = Self { trie, ranges: BTreeSet::new(), cgroups, has_everything: false };
        for range in &config.scope {
            scope.add(*range)?;
        }
        scope.set_cgroups(config.node_cgroups.as_ref())?;
        Ok(scope)
    }

    /// Adds a range. After an error, the probes trace at least the same traffic as before.
    pub fn add(&mut self, range: IpNet) -> io::Result<()> {
        if !self.ranges.contains(&range) && !is_everything(range) {
            self.set_key(&trie_key(range), true)?;
        }
        self.ranges.insert(range);
        self.update_everything()
    }

    pub fn remove(&mut self, range: IpNet) -> io::Result<()> {
        let is_kept = self.cgroups.lock().is_enabled() && SIDECAR_ADDRESSES.map(IpNet::from).contains(&range);
        let is_in_trie = self.ranges.remove(&range) && !is_everything(range) && !is_kept;
        self.update_everything()?;
        if is_in_trie { self.set_key(&trie_key(range), false) } else { Ok(()) }
    }

    /// Replaces the cgroups. With `None`, the addresses alone decide.
    pub fn set_cgroups(&mut self, cgroups: Option<&NodeCgroups>) -> io::Result<()> {
        let (was_enabled, is_enabled) = {
            let mut traced = self.cgroups.lock();
            let was_enabled = traced.is_enabled();
            traced.set_node(cgroups)?;
            (was_enabled, traced.is_enabled())
        };
        // An application's call to a sidecar's address has two loopback addresses, so only this entry traces it. Without
        // cgroups, the entry would also trace the sidecars of other nodes on the same kernel.
        for range in SIDECAR_ADDRESSES.map(IpNet::from) {
            if (is_enabled || was_enabled) && !self.ranges.contains(&range) {
                self.set_key(&trie_key(range), is_enabled)?;
            }
        }
        self.update_everything()
    }

    fn update_everything(&mut self) -> io::Result<()> {
        let is_unlimited = self.ranges.is_empty() && !self.cgroups.lock().is_enabled();
        let is_wanted = is_unlimited || self.ranges.iter().copied().any(is_everything);
        if self.has_everything != is_wanted {
            self.set_key(&EVERYTHING, is_wanted)?;
        }
        self.has_everything = is_wanted;
        Ok(())
    }

    fn set_key(&mut self, key: &Key<[u8; 16]>, is_wanted: bool) -> io::Result<()> {
        if is_wanted { self.trie.insert(key, &1, 0) } else { self.trie.remove(key) }.map_err(io::Error::other)?;
        self.cgroups.lock().forget_verdicts()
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
