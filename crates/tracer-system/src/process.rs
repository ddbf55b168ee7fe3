//! The memory, file descriptors and CPU time of this process, and the names of the host and its kernel.

use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::fs;
use std::io;
use std::time::Duration;

/// The resources that this process uses, for `status` and the `process_*` metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProcessUsage {
    /// Private memory in bytes (`RssAnon`), without mapped files and the ring buffer of the probes.
    pub rss_anon: u64,
    /// Resident memory in bytes (`VmRSS`).
    pub rss: u64,
    pub open_fds: u64,
    pub cpu: Duration,
}

impl ProcessUsage {
    pub fn now() -> io::Result<Self> {
        let status = fs::read_to_string("/proc/self/status")?;
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        Ok(Self {
            rss_anon: parse_kibibytes(&status, "RssAnon:"),
            rss: parse_kibibytes(&status, "VmRSS:"),
            // Subtract the descriptor that `read_dir` itself has open.
            open_fds: (fs::read_dir("/proc/self/fd")?.count() as u64).saturating_sub(1),
            cpu: Duration::new(cpu.tv_sec.try_into().unwrap_or_default(), cpu.tv_nsec.try_into().unwrap_or_default()),
        })
    }
}

/// Returns [`ProcessUsage::rss_anon`], at a fraction of the cost of [`ProcessUsage::now`].
pub fn read_rss_anon() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = statm.split(' ').skip(1).map(str::parse::<u64>);
    let (resident, shared) = (pages.next()?.ok()?, pages.next()?.ok()?);
    // SAFETY: this function takes a number and no pointer.
    let page_size = u64::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).ok()?;
    Some(resident.saturating_sub(shared) * page_size)
}

/// Returns the kernel memory of this process's eBPF maps. Before Linux 6.4, each map counts as if it were full.
pub fn read_map_bytes() -> u64 {
    let files = fs::read_dir("/proc/self/fdinfo").into_iter().flatten().flatten();
    // Several descriptors can refer to one map.
    let maps: HashMap<_, _> = files.filter_map(|file| parse_map(&fs::read_to_string(file.path()).ok()?)).collect();
    maps.values().sum()
}

/// Returns the id and the bytes of the map that a file in `fdinfo` describes.
fn parse_map(fdinfo: &str) -> Option<(u64, u64)> {
    let find = |key| fdinfo.lines().find_map(|line| line.strip_prefix(key)?.trim().parse().ok());
    find("map_id:").zip(find("memlock:"))
}

/// Keeps the kernel from writing a core file of this process. `RLIMIT_CORE` would not apply to a handler behind a pipe.
pub fn forbid_core_files() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Returns the name of the host, which is usually also the name of the Kubernetes node.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the release of the running kernel, such as `6.18.0-1-amd64`.
pub fn kernel_release() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

/// Returns a value of `/proc/self/status` in bytes, or zero if it is missing.
fn parse_kibibytes(status: &str, key: &str) -> u64 {
    status
        .lines()
        .find_map(|line| line.strip_prefix(key))
        .and_then(|rest| rest.trim().strip_suffix(" kB"))
        .and_then(|number| number.trim().parse::<u64>().ok())
        .map_or(0, |number| number * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_maps_but_no_programs() {
        assert_eq!(parse_map("pos:\t0\nmap_type:\t1\nmemlock:\t4096\nmap_id:\t7\n"), Some((7, 4096)));
        assert_eq!(parse_map("pos:\t0\nmemlock:\t4096\nprog_id:\t7\n"), None);
    }

    #[test]
    fn reads_the_usage_of_a_process_without_core_files() {
        forbid_core_files().unwrap();
        assert_eq!(rustix::process::dumpable_behavior(), Ok(DumpableBehavior::NotDumpable));
        let usage = ProcessUsage::now().unwrap();
        assert!(usage.rss >= usage.rss_anon && usage.rss_anon > 0, "{usage:?}");
        assert!(read_rss_anon().is_some_and(|bytes| bytes > 0));
        assert!(usage.open_fds >= 3 && usage.cpu > Duration::ZERO, "{usage:?}");
    }
}
