//! Imitates a load balancer in the socket layer, such as Cilium's: programs on `connect4` and `connect6` that replace some
//! addresses, and refuse others with EPERM. Attach it only to a cgroup that the test has made.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use anyhow::{Context, Result};

/// The address of a Service, and its backend if it has one.
pub type BalancerRule = (SocketAddr, Option<SocketAddr>);

/// The flags of `BPF_PROG_ATTACH`: what becomes of a program if a lower cgroup has one too.
#[derive(Clone, Copy, Debug)]
pub enum Sharing {
    Exclusive = 0,
    Overridable = 1,
    Shared = 2,
}

/// The attached programs. Dropping this detaches them.
#[derive(Debug)]
pub struct SocketBalancer {
    cgroup: File,
    programs: Vec<(OwnedFd, u32)>,
}

// `enum bpf_cmd`
const PROG_LOAD: i32 = 5;
const PROG_ATTACH: i32 = 8;
const PROG_DETACH: i32 = 9;
// `enum bpf_attach_type`
const CONNECT4: u32 = 10;
const CONNECT6: u32 = 11;

impl SocketBalancer {
    pub fn attach(cgroup: &Path, sharing: Sharing, rules: &[BalancerRule]) -> Result<Self> {
        let mut balancer = Self { cgroup: File::open(cgroup)?, programs: Vec::new() };
        for hook in [CONNECT4, CONNECT6] {
            let program = load(&assemble(hook, rules), hook).context("cannot load the load balancer")?;
            bpf(PROG_ATTACH, &[number(&balancer.cgroup), number(&program), hook, sharing as u32])
                .context("cannot attach the load balancer")?;
            balancer.programs.push((program, hook));
        }
        Ok(balancer)
    }
}

impl Drop for SocketBalancer {
    fn drop(&mut self) {
        for (program, hook) in &self.programs {
            // The removal of the cgroup detaches the program too.
            let _ = bpf(PROG_DETACH, &[number(&self.cgroup), number(program), *hook]);
        }
    }
}

/// Returns the words of `struct bpf_sock_addr` that hold this address, each with its offset.
fn list_fields(hook: u32, address: SocketAddr) -> Vec<(usize, u32)> {
    let (first, bytes) = match address.ip() {
        IpAddr::V4(ip) if hook == CONNECT4 => (4, ip.octets().to_vec()),
        IpAddr::V4(ip) => (8, ip.to_ipv6_mapped().octets().to_vec()),
        IpAddr::V6(ip) => (8, ip.octets().to_vec()),
    };
    let words = bytes.as_chunks().0.iter().map(|word| u32::from_ne_bytes(*word));
    (first..).step_by(4).zip(words).chain([(24, address.port().to_be().into())]).collect()
}

fn assemble(hook: u32, rules: &[BalancerRule]) -> Vec<u64> {
    // Each constant is an opcode with its registers. r1 has the context.
    const LOAD_R2: u64 = 0x1261;
    const SKIP_UNLESS_R2_IS: u64 = 0x0256;
    const SET_R2: u64 = 0x02b4;
    const STORE_R2: u64 = 0x2163;
    const SET_RESULT: u64 = 0x00b7;
    const EXIT: u64 = 0x0095;
    let encode = |operation: u64, offset: usize, value: u32| operation | (offset as u64) << 16 | u64::from(value) << 32;
    let mut program = Vec::new();
    for (service, backend) in rules.iter().filter(|(service, _)| hook == CONNECT6 || service.is_ipv4()) {
        let fields = backend.iter().flat_map(|backend| list_fields(hook, *backend));
        let mut rule: Vec<_> =
            fields.flat_map(|(at, word)| [encode(SET_R2, 0, word), encode(STORE_R2, at, 0)]).collect();
        rule.extend([encode(SET_RESULT, 0, backend.is_some().into()), EXIT]);
        for (at, word) in list_fields(hook, *service) {
            rule.splice(0..0, [encode(LOAD_R2, at, 0), encode(SKIP_UNLESS_R2_IS, rule.len(), word)]);
        }
        program.extend(rule);
    }
    program.extend([encode(SET_RESULT, 0, 1), EXIT]);
    program
}

fn load(program: &[u64], hook: u32) -> io::Result<OwnedFd> {
    const CGROUP_SOCK_ADDR: u64 = 18;
    let (code, license) = (program.as_ptr() as u64, c"Apache-2.0".as_ptr() as u64);
    let attributes =
        [CGROUP_SOCK_ADDR | (program.len() as u64) << 32, code, license, 0, 0, 0, 0, 0, u64::from(hook) << 32];
    // SAFETY: the kernel has just made this descriptor.
    bpf(PROG_LOAD, &attributes).map(|program| unsafe { OwnedFd::from_raw_fd(program) })
}

fn number(file: &impl AsRawFd) -> u32 {
    file.as_raw_fd().cast_unsigned()
}

/// `attributes` is the beginning of a `union bpf_attr`.
fn bpf<T>(command: i32, attributes: &[T]) -> io::Result<i32> {
    // SAFETY: these commands only read the attributes and what they point to, which lives during the call.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_ptr(), size_of_val(attributes)) };
    i32::try_from(result).ok().filter(|result| *result >= 0).ok_or_else(io::Error::last_os_error)
}
