//! The maps in which the probes remember whether a socket is in scope.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::{AsFd, AsRawFd};

use aya::maps::{Array, IterableMap, MapData};

pub(super) struct ScopeCaches {
    /// `SCOPE_VERSION`, which is a part of each key of `VERDICTS`.
    pub version: Array<MapData, u64>,
    /// `SKIPPED`: the cookies of open sockets that are out of scope.
    pub skipped: Array<MapData, u64>,
}

/// `union bpf_attr` for the commands on batches.
#[repr(C)]
struct BatchAttr {
    cursors: [u64; 2],
    keys: *const u32,
    values: *const u64,
    count: u32,
    map: i32,
    flags: [u64; 2],
}

const BPF_MAP_UPDATE_BATCH: i32 = 26;

impl ScopeCaches {
    /// Makes the probes judge each untracked socket again.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        // The version comes first, because an old verdict would skip a socket again.
        self.version.set(0, &RandomState::new().hash_one(()), 0).map_err(io::Error::other)?;
        // Each new pod can change the scope, and aya would need a system call for each slot.
        let (count, map) = (self.skipped.len(), self.skipped.map().fd().as_fd().as_raw_fd());
        let keys: Vec<u32> = (0..count).collect();
        let zeros = vec![0_u64; keys.len()];
        let mut batch =
            BatchAttr { cursors: [0; 2], keys: keys.as_ptr(), values: zeros.as_ptr(), count, map, flags: [0; 2] };
        // SAFETY: both vectors live during the call, and have `count` elements of the sizes that aya has checked.
        let status =
            unsafe { libc::syscall(libc::SYS_bpf, BPF_MAP_UPDATE_BATCH, &raw mut batch, size_of::<BatchAttr>()) };
        if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}
