//! Reads the kernel's statistics of an eBPF program. aya's `ProgramInfo` lacks the skipped runs.

use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use aya::programs::Program;

#[derive(Clone, Copy, Default)]
pub(super) struct RunStats {
    /// Runs that the kernel skipped, because the same program was already running on that CPU.
    pub skipped: u64,
    /// Time spent in the program. The kernel measures it only while kernel.bpf_stats_enabled is 1.
    pub time: Duration,
}

/// The start of `struct bpf_prog_info`. Its zeros ask for no instructions and no symbols.
#[repr(C)]
#[derive(Default)]
struct ProgramInfo {
    earlier_fields: [u64; 24],
    run_time_ns: u64,
    run_cnt: u64,
    recursion_misses: u64,
}

/// The part of `union bpf_attr` for `BPF_OBJ_GET_INFO_BY_FD`.
#[repr(C)]
struct InfoQuery {
    fd: i32,
    length: u32,
    info: u64,
}

/// Returns `None` if the program is not loaded.
pub(super) fn read_run_stats(program: &Program) -> Option<RunStats> {
    const BPF_OBJ_GET_INFO_BY_FD: i32 = 15;
    let (fd, mut info) = (program.fd().ok()?.as_fd().as_raw_fd(), ProgramInfo::default());
    let mut query = InfoQuery { fd, length: size_of::<ProgramInfo>() as u32, info: (&raw mut info) as u64 };
    // SAFETY: the kernel writes only to `query` and `info`, which live during the call.
    let status =
        unsafe { libc::syscall(libc::SYS_bpf, BPF_OBJ_GET_INFO_BY_FD, &raw mut query, size_of::<InfoQuery>()) };
    (status == 0).then_some(RunStats { skipped: info.recursion_misses, time: Duration::from_nanos(info.run_time_ns) })
}
