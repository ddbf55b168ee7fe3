//! Reads the processor time of a process and of its eBPF programs.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

/// A guard that makes the kernel measure the run time of eBPF programs (`kernel.bpf_stats_enabled`). It holds the
/// previous setting, and restores it when dropped.
pub(crate) struct ProgramStatistics(String);

impl ProgramStatistics {
    const SYSCTL: &str = "/proc/sys/kernel/bpf_stats_enabled";

    pub(crate) fn enable() -> Result<Self> {
        let before = fs::read_to_string(Self::SYSCTL).with_context(|| format!("cannot read {}", Self::SYSCTL))?;
        fs::write(Self::SYSCTL, "1").with_context(|| format!("cannot write {}; try again as root", Self::SYSCTL))?;
        Ok(Self(before))
    }
}

impl Drop for ProgramStatistics {
    fn drop(&mut self) {
        // Ignore a failure, which cannot be corrected here. At worst, the statistics stay enabled until the next boot,
        // and add some nanoseconds to each run of an eBPF program.
        let _ = fs::write(Self::SYSCTL, self.0.trim());
    }
}

/// Returns the nanoseconds for which a process's `cgroup_skb` programs have run. These eBPF programs run on packets.
pub(crate) fn read_packet_time(pid: u32) -> Result<u64> {
    const CGROUP_SKB: u64 = 8;
    read_program_time(pid, |program_type| program_type == CGROUP_SKB)
}

/// Returns the nanoseconds for which a process's eBPF programs of the chosen types have run.
pub(crate) fn read_program_time(pid: u32, is_chosen: fn(u64) -> bool) -> Result<u64> {
    // A program can have several descriptors.
    let mut times = BTreeMap::new();
    for file in fs::read_dir(format!("/proc/{pid}/fdinfo")).context("the tracer has ended")?.flatten() {
        let Ok(info) = fs::read_to_string(file.path()) else { continue };
        let number = |key: &str| info.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<u64>().ok());
        if number("prog_type:").is_some_and(is_chosen) {
            times.insert(number("prog_id:"), number("run_time_ns:").unwrap_or_default());
        }
    }
    Ok(times.values().sum())
}

/// Returns the processor time of all threads of a process.
///
/// The harness starts programs through the wrapper `setpriv`. The wrapper's process ID works as `pid`, because
/// `setpriv` replaces itself with the program (`exec`).
pub(crate) fn read_cpu_time(pid: u32) -> Result<Duration> {
    let mut total = Duration::ZERO;
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).context("the tracer has ended")?;
    for task in tasks.flatten() {
        let Ok(stat) = fs::read_to_string(task.path().join("schedstat")) else { continue };
        let on_cpu = stat.split_whitespace().next().and_then(|nanos| nanos.parse().ok());
        total += Duration::from_nanos(on_cpu.context("cannot parse /proc/PID/task/TID/schedstat")?);
    }
    Ok(total)
}

/// Returns how often the threads of a process have slept and were woken.
pub(crate) fn count_wakeups(pid: u32) -> Result<u64> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).context("the tracer has ended")?;
    let of_thread = |task: fs::DirEntry| {
        let status = fs::read_to_string(task.path().join("status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    Ok(tasks.flatten().filter_map(of_thread).sum())
}
