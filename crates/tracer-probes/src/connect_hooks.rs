//! Attaches the programs on connect(2) to the cgroup of the pods, while a cgroup above it has such a program too
//! (`docs/kernel.md#dials`).
//!
//! The kernel runs the programs of a lower cgroup first, so ours see the address before a load balancer replaces it. But
//! they would turn off a higher program that lacks `BPF_F_ALLOW_MULTI` (trap 30), so they wait until its flags are known.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use aya::programs::ProgramFd;

use super::packet_hooks::create_link;
use super::{HookState, NodeCgroups};

/// The path and the id of a cgroup.
type Cgroup = (PathBuf, u64);

pub(super) struct ConnectHook {
    pub name: &'static str,
    /// `Attached` unless the program is needed and cannot be attached.
    pub state: HookState,
    program: ProgramFd,
    attach_type: u32,
    links: Vec<(Cgroup, OwnedFd)>,
}

/// The part of `union bpf_attr` for `BPF_PROG_QUERY`.
#[repr(C)]
#[derive(Default)]
struct ProgramQuery {
    cgroup: i32,
    attach_type: u32,
    query_flags: u32,
    attach_flags: u32,
    ids: u64,
    count: u32,
    /// Newer kernels write further results.
    rest: [u32; 9],
}

/// Cilium attaches by a link since 1.14, unless the node still has the program of an older release.
const UNSHARED: &str = "another program has this hook without BPF_F_ALLOW_MULTI (Cilium 1.14 and later share it after a reboot of the node)";

const BPF_F_ALLOW_MULTI: u32 = 2;
const BPF_F_QUERY_EFFECTIVE: u32 = 1;

impl ConnectHook {
    pub(super) fn new(name: &'static str, program: ProgramFd, attach_type: u32) -> Self {
        Self { name, state: HookState::Attached, program, attach_type, links: Vec::new() }
    }

    /// Attaches or detaches the program, as the other programs on this hook now require.
    pub(super) fn update(&mut self, mount: &Path, node: Option<&NodeCgroups>) {
        self.state = match self.attach(mount, node) {
            Ok(()) => HookState::Attached,
            Err(error) => {
                self.links.clear();
                HookState::Absent { why: error.to_string() }
            }
        };
    }

    fn attach(&mut self, mount: &Path, node: Option<&NodeCgroups>) -> io::Result<()> {
        let mut wanted = Vec::new();
        for pods in self.find_pods(mount, node)? {
            if pods.0.exists() && self.has_shared_program(pods.0.parent().unwrap_or(mount), mount)? {
                wanted.push(pods);
            }
        }
        self.links.retain(|(pods, _)| wanted.contains(pods));
        for pods in wanted {
            if self.links.iter().all(|(linked, _)| *linked != pods) {
                let link = create_link(&self.program, self.attach_type, &File::open(&pods.0)?)?;
                tracing::info!("hook {} now watches the pods, because another program is attached there", self.name);
                self.links.push((pods, link));
            }
        }
        Ok(())
    }

    /// Returns this node's `kubepods`. While the addresses decide, it searches for them only if the mount has a program.
    fn find_pods(&self, mount: &Path, node: Option<&NodeCgroups>) -> io::Result<Vec<Cgroup>> {
        Ok(match node {
            Some(node) => node.own_kubepods().collect(),
            None if !self.links.is_empty() => self.links.iter().map(|(pods, _)| pods.clone()).collect(),
            None if !self.has_shared_program(mount, mount)? => Vec::new(),
            None => NodeCgroups::find(Some(mount), |_| true).iter().flat_map(NodeCgroups::own_kubepods).collect(),
        })
    }

    /// Returns whether `parent` or a cgroup above it has a program. Fails if one below `parent` could turn it off.
    fn has_shared_program(&self, parent: &Path, mount: &Path) -> io::Result<bool> {
        for cgroup in parent.ancestors().take_while(|cgroup| cgroup.starts_with(mount)) {
            match self.query(cgroup, 0)? {
                ProgramQuery { count: 0, .. } => {}
                ProgramQuery { attach_flags, .. } if attach_flags & BPF_F_ALLOW_MULTI != 0 => return Ok(true),
                _ => return Err(io::Error::other(UNSHARED)),
            }
        }
        // The mount may have got its own program since the loop.
        if self.query(mount, BPF_F_QUERY_EFFECTIVE)?.count > self.query(mount, 0)?.count {
            return Err(io::Error::other("another program has this hook above --cgroup, and may not share it"));
        }
        Ok(false)
    }

    fn query(&self, cgroup: &Path, query_flags: u32) -> io::Result<ProgramQuery> {
        const BPF_PROG_QUERY: i32 = 16;
        let (folder, attach_type) = (File::open(cgroup)?, self.attach_type);
        let mut query =
            ProgramQuery { cgroup: folder.as_raw_fd(), attach_type, query_flags, ..ProgramQuery::default() };
        // SAFETY: the kernel writes only to `query`, which lives during the call.
        let status = unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_QUERY, &raw mut query, size_of::<ProgramQuery>()) };
        if status < 0 { Err(io::Error::last_os_error()) } else { Ok(query) }
    }
}
