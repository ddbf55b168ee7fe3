//! The addresses and cgroups whose traffic the probes trace. The probes report nothing about other traffic. The rules
//! are in `scope.rs` of tracer-ebpf.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use aya::maps::lpm_trie::Key;
use aya::maps::{HashMap, LpmTrie, MapData, MapError};
use ipnet::IpNet;
use tracer_common::cgroup_scope;
use tracer_istio::verdict::sidecar_address::SIDECAR_ADDRESSES;

use super::{NodeCgroups, ProbeConfig};

/// A handle to the probes' address ranges and cgroups. While there are neither, everything is traced.
pub struct TraceScope {
    trie: LpmTrie<MapData, [u8; 16], u8>,
    ranges: BTreeSet<IpNet>,
    /// `None` if the probes cannot read cgroups on this kernel.
    cgroup_map: Option<HashMap<MapData, u64, u8>>,
    /// The keys of `cgroup_map`.
    cgroups: Vec<u64>,
    /// Whether `trie` has the key `EVERYTHING`.
    has_everything: bool,
}

/// The prefix `::/0`, which contains all addresses.
const EVERYTHING: Key<[u8; 16]> = Key::new(0, [0; 16]);

impl TraceScope {
    pub(super) fn open(
        trie: LpmTrie<MapData, [u8; 16], u8>,
        cgroup_map: Option<HashMap<MapData, u64, u8>>,
        config: &ProbeConfig,
    ) -> Result<Self, MapError> {
        let mut scope = Self { trie, ranges: BTreeSet::new(), cgroup_map, cgroups: Vec::new(), has_everything: false };
        for range in &config.scope {
            scope.add(*range)?;
        }
        scope.set_cgroups(config.node_cgroups.as_ref())?;
        Ok(scope)
    }

    pub fn ranges(&self) -> &BTreeSet<IpNet> {
        &self.ranges
    }

    /// Adds a range. After an error, the probes trace at least the same traffic as before.
    pub fn add(&mut self, range: IpNet) -> Result<(), MapError> {
        if !self.ranges.contains(&range) && !is_everything(range) {
            self.trie.insert(&trie_key(range), 1, 0)?;
        }
        self.ranges.insert(range);
        self.update_everything()
    }

    pub fn remove(&mut self, range: IpNet) -> Result<(), MapError> {
        let is_kept = !self.cgroups.is_empty() && SIDECAR_ADDRESSES.map(IpNet::from).contains(&range);
        let is_in_trie = self.ranges.remove(&range) && !is_everything(range) && !is_kept;
        self.update_everything()?;
        if is_in_trie { self.trie.remove(&trie_key(range)) } else { Ok(()) }
    }

    /// Replaces the cgroups. With `None`, the addresses alone decide.
    pub fn set_cgroups(&mut self, cgroups: Option<&NodeCgroups>) -> Result<(), MapError> {
        let Some(map) = &mut self.cgroup_map else { return self.update_everything() };
        // The key `ENABLED` is added last and removed first, so that the probes never use an incomplete map.
        let enabled = (cgroup_scope::ENABLED, cgroup_scope::NODE);
        let entries: Vec<_> = cgroups.into_iter().flat_map(|cgroups| cgroups.entries().chain([enabled])).collect();
        for (id, place) in &entries {
            map.insert(id, place, 0)?;
        }
        let before = std::mem::replace(&mut self.cgroups, entries.iter().map(|(id, _)| *id).collect());
        for id in before.iter().rev().filter(|id| !self.cgroups.contains(id)) {
            map.remove(id)?;
        }
        // An application's call to a sidecar's address has two loopback addresses, so only this entry traces it. Without
        // cgroups, the entry would also trace the sidecars of other nodes on the same kernel.
        for range in SIDECAR_ADDRESSES.map(IpNet::from).into_iter().filter(|range| !self.ranges.contains(range)) {
            match (before.is_empty(), self.cgroups.is_empty()) {
                (_, false) => self.trie.insert(&trie_key(range), 1, 0)?,
                (false, true) => self.trie.remove(&trie_key(range))?,
                (true, true) => {}
            }
        }
        self.update_everything()
    }

    fn update_everything(&mut self) -> Result<(), MapError> {
        let is_unlimited = self.ranges.is_empty() && self.cgroups.is_empty();
        let is_wanted = is_unlimited || self.ranges.iter().copied().any(is_everything);
        match (self.has_everything, is_wanted) {
            (false, true) => self.trie.insert(&EVERYTHING, 1, 0)?,
            (true, false) => self.trie.remove(&EVERYTHING)?,
            _ => {}
        }
        self.has_everything = is_wanted;
        Ok(())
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
