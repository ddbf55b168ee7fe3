//! Attaches the programs on packets only where they are needed: to the cgroup of the pods, and to each other cgroup of the
//! node whose processes talk to pods (`docs/kernel.md#hooks`).
//!
//! During a change, a packet can pass the programs twice. They take the second time for a retransmission.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use aya::programs::{CgroupSkbAttachType, ProgramFd};

#[derive(Debug, Default)]
pub(super) struct PacketHooks {
    /// Each program with its `enum bpf_attach_type`.
    programs: Vec<(ProgramFd, u32)>,
    /// The links of the programs, by the path and the id of their cgroup.
    links: BTreeMap<(PathBuf, u64), Vec<OwnedFd>>,
}

/// The part of `union bpf_attr` for `BPF_LINK_CREATE`.
#[repr(C)]
struct LinkAttributes {
    program: i32,
    cgroup: i32,
    attach_type: u32,
    flags: u32,
}

impl PacketHooks {
    /// Adds a program, if it can be attached to this cgroup. It stays detached until the next call of `attach_to`.
    pub(super) fn add(&mut self, program: ProgramFd, direction: CgroupSkbAttachType, cgroup: &Path) -> io::Result<()> {
        let direction = match direction {
            CgroupSkbAttachType::Ingress => 0,
            CgroupSkbAttachType::Egress => 1,
        };
        drop(create_link(&program, direction, &File::open(cgroup)?)?);
        self.programs.push((program, direction));
        Ok(())
    }

    /// Attaches the programs to those of these cgroups that are not below another one, and detaches them from all others.
    /// After an error, they stay attached wherever they were.
    pub(super) fn attach_to(&mut self, cgroups: &[(PathBuf, u64)]) -> io::Result<()> {
        let is_outermost =
            |(path, _): &&(PathBuf, u64)| cgroups.iter().all(|(other, _)| other == path || !path.starts_with(other));
        let wanted: Vec<_> = cgroups.iter().filter(is_outermost).collect();
        for key in &wanted {
            if self.programs.is_empty() || self.links.contains_key(key) {
                continue;
            }
            let cgroup = match File::open(&key.0) {
                // The cgroup of a short command may be gone already.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                cgroup => cgroup?,
            };
            let links = self.programs.iter().map(|(program, direction)| create_link(program, *direction, &cgroup));
            self.links.insert((*key).clone(), links.collect::<io::Result<_>>()?);
        }
        self.links.retain(|key, _| wanted.contains(&key));
        Ok(())
    }
}

/// A link leaves the cgroup's other programs in place, and ends with its descriptor. aya would need the program itself
/// for this, which belongs to another thread.
pub(super) fn create_link(program: &ProgramFd, attach_type: u32, cgroup: &File) -> io::Result<OwnedFd> {
    const BPF_LINK_CREATE: i32 = 28;
    let attributes =
        LinkAttributes { program: program.as_fd().as_raw_fd(), cgroup: cgroup.as_raw_fd(), attach_type, flags: 0 };
    // SAFETY: the kernel only reads `attributes`, which lives during the call.
    let link =
        unsafe { libc::syscall(libc::SYS_bpf, BPF_LINK_CREATE, &raw const attributes, size_of_val(&attributes)) };
    // SAFETY: the kernel has just made this descriptor, with `O_CLOEXEC`.
    if link < 0 { Err(io::Error::last_os_error()) } else { Ok(unsafe { OwnedFd::from_raw_fd(link as i32) }) }
}
