//! The sizes of the probes' LRU maps, which depend on the number of CPUs.

use std::sync::LazyLock;

/// The free entries that each CPU takes from an LRU map at once (`LOCAL_FREE_TARGET`). Kernels without commit d4adf1c9ee77
/// do so whatever the map's size, and evict fresh entries for it.
const RESERVED_PER_CPU: u32 = 128;

pub(crate) const DROP_PAIRS: u32 = 8192;

/// The LRU maps besides those of DNS, with their sizes on a small node.
pub(crate) const MAPS: [(&str, u32); 4] =
    [("OVERFLOW_BY_NS", 4096), ("NAMESPACES", 4096), ("DROPS", DROP_PAIRS), ("ALLOWANCES", 1024)];

/// Returns the size with which an LRU map keeps at least half of these entries on this node.
pub(crate) fn size_lru_map(entries: u32) -> u32 {
    static CPUS: LazyLock<u32> = LazyLock::new(|| aya::util::online_cpus().map_or(1, |cpus| cpus.len() as u32));
    add_reserve(entries, *CPUS)
}

fn add_reserve(entries: u32, cpus: u32) -> u32 {
    entries.max(entries / 2 + cpus * RESERVED_PER_CPU)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserves_of_the_cpus_leave_half_of_the_entries() {
        assert_eq!([2, 8, 16, 192].map(|cpus| add_reserve(2048, cpus)), [2048, 2048, 3072, 25_600]);
    }
}
