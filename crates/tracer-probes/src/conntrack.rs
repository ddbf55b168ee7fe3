//! Finds out whether the node's conntrack table is full.
//!
//! If the table is full, the kernel drops the first packet of a new connection with the reason `NETFILTER_DROP`, just
//! as for a firewall rule. Only conntrack's own statistics show the difference. Each network namespace has its own
//! statistics, and the limit `nf_conntrack_max` is the same for all of them.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tracer_engine::socket::KernelEvent;
use tracer_istio::net::Ktime;
use tracer_system::clock;

const TABLE_SIZE: &str = "/proc/sys/net/netfilter/nf_conntrack_max";

/// The shortest time between two checks that dropped segments cause.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The share of the table, in percent, from which it counts as full. Entries can expire between a drop and the check.
const FULL_PERCENT: u64 = 90;

/// A reader of conntrack's statistics. It needs no capability.
#[derive(Debug)]
pub struct ConntrackWatch {
    statistics: PathBuf,
    table_size: PathBuf,
    /// The number of drops at the last check. `None` if the statistics were unreadable, as on a node without conntrack.
    drops: Option<u64>,
    checked: Option<Ktime>,
}

/// The values of one network namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ConntrackStatistics {
    entries: u64,
    /// The packets that conntrack itself dropped.
    drops: u64,
}

impl ConntrackWatch {
    /// Starts to watch. `statistics` is the node's `/proc/net/stat/nf_conntrack`.
    pub fn new(statistics: PathBuf) -> Self {
        let mut watch = Self { statistics, table_size: TABLE_SIZE.into(), drops: None, checked: None };
        watch.drops = watch.read_statistics().map(|statistics| statistics.drops);
        watch
    }

    /// Returns the table's size if the table is full, and conntrack has dropped a packet since the last check. Call
    /// this about once a second, so that old drops never count.
    ///
    /// Both conditions are needed: conntrack also counts a drop if two packets race for one entry, and a full table
    /// drops nothing while it can evict connections that never completed their handshake.
    pub fn check(&mut self) -> Option<u64> {
        let current = self.read_statistics();
        let before = std::mem::replace(&mut self.drops, current.map(|statistics| statistics.drops))?;
        let ConntrackStatistics { entries, .. } = current.filter(|statistics| statistics.drops != before)?;
        let size: u64 = fs::read_to_string(&self.table_size).ok()?.trim().parse().ok()?;
        // The size 0 means that there is no limit.
        (size > 0 && entries.saturating_mul(100) >= size.saturating_mul(FULL_PERCENT)).then_some(size)
    }

    /// Checks the table if netfilter dropped one of these segments. If the table is full, returns the position and the
    /// time of the first such segment, and the table's size.
    pub fn check_after_drop(&mut self, events: &[KernelEvent]) -> Option<(usize, Ktime, u64)> {
        let (position, at) = events.iter().enumerate().find_map(|(position, event)| match event {
            KernelEvent::Dropped(dropped) if dropped.reason == "NETFILTER_DROP" => Some((position, dropped.at)),
            _ => None,
        })?;
        let now = clock::ktime();
        if self.checked.is_some_and(|checked| now.since(checked) < MIN_INTERVAL) {
            return None;
        }
        self.checked = Some(now);
        Some((position, at, self.check()?))
    }

    fn read_statistics(&self) -> Option<ConntrackStatistics> {
        parse_statistics(&fs::read_to_string(&self.statistics).ok()?)
    }
}

/// Parses a line of column names, and a line of hexadecimal numbers for each CPU. The columns differ between kernels.
/// Every line repeats the number of entries.
fn parse_statistics(text: &str) -> Option<ConntrackStatistics> {
    let (names, cpus) = text.split_once('\n')?;
    let column = |name| {
        let position = names.split_whitespace().position(|known| known == name)?;
        Some(cpus.lines().map(move |line| u32::from_str_radix(line.split_whitespace().nth(position)?, 16).ok()))
    };
    let drops = column("drop")?.map(|drops| drops.map(u64::from)).sum::<Option<u64>>()?;
    Some(ConntrackStatistics { entries: column("entries")?.next()??.into(), drops })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statistics(entries: u32, drops: [u32; 2]) -> String {
        let cpus = drops.map(|drops| format!("{entries:08x}  00000007 {drops:08x} 00000009\n"));
        format!("entries  insert_failed drop early_drop\n{}", cpus.concat())
    }

    #[test]
    fn sums_the_drops_of_all_cpus_and_rejects_other_text() {
        let expected = ConntrackStatistics { entries: 300, drops: 27 };
        assert_eq!(parse_statistics(&statistics(300, [10, 17])), Some(expected));
        for text in ["", "entries drop\n", "entries\n1\n", "entries drop\n1\n", "entries drop\n1 x\n"] {
            assert_eq!(parse_statistics(text), None, "{text:?}");
        }
    }

    #[test]
    fn needs_both_a_new_drop_and_a_full_table() {
        let folder = tempfile::tempdir().expect("a folder");
        let [file, table_size] = ["statistics", "size"].map(|name| folder.path().join(name));
        fs::write(&table_size, "1000\n").expect("a file");
        let mut watch = ConntrackWatch { table_size: table_size.clone(), ..ConntrackWatch::new(file.clone()) };
        assert_eq!(watch.check(), None, "a node without conntrack");
        let mut check = |entries, drops| {
            fs::write(&file, statistics(entries, [drops, 1])).expect("a file");
            watch.check()
        };
        assert_eq!(check(1000, 5), None, "these drops may be old");
        assert_eq!(check(1000, 5), None, "a full table without a drop");
        assert_eq!(check(500, 6), None, "a drop with room in the table");
        assert_eq!(check(990, 7), Some(1000));
        assert_eq!([u32::MAX, 0].map(|drops| check(990, drops)), [Some(1000); 2], "the counter wraps");
        fs::write(&table_size, "0\n").expect("a file");
        assert_eq!(check(990, 8), None, "a table without a limit");
    }
}
