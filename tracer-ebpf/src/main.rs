//! The eBPF programs of mesh-tracer. They read a socket, fill in an event and submit it. User space decides what the
//! event means.
//!
//! The programs ignore some state changes of a socket, such as ESTABLISHED to CLOSE_WAIT. Such a change costs only a
//! few comparisons. The remaining changes need a lookup in the array of tracked sockets. A socket usually has these
//! events: `connect` or `accept`, `first bytes` for each direction, and `close`.
//!
//! - `tracepoints`: the programs on TCP's tracepoints. They notice that a socket connects, opens, hangs or closes.
//! - `connection`, `closing`: build the events for the programs in `tracepoints`. They also recover missed events. An
//!   event is missed if a hook fires while its program is already running on the same CPU.
//! - `dials`: connects that a load balancer in the socket layer translates or refuses.
//! - `budget`: which sockets and failures of a container get events under load.
//! - `first_bytes`: the programs on the cgroup of the pods, which read the first payload of a connection.
//! - `dialogue`: what these programs do with later packets: note who spoke when.
//! - `answers`, `http1`, `http1_head`, `http2`: follow the answers on plaintext HTTP connections, and report errors.
//! - `http2_window`, `last_sent`: spare these modules most copies of payload.
//! - `waits`: requests that wait for their answer.
//! - `dns`: two further programs on packets, which read the DNS questions of pods and their answers.
//! - `drops`: packets that the kernel discards.
//! - `socket_scan`: sockets that were open before the probes started, and sockets whose close the kernel did not
//!   report.
//! - `scope`: which sockets and dropped packets are traced.
//! - `live_sockets`: the maps of the sockets that the probes track.
//! - `kernel_structs`, `packet`, `ring`: access to kernel structures, packets and the event ring.
//!
//! A function with `no_mangle` is *global*: the verifier checks it once, for any arguments, and not again for each path
//! that leads to it. Linux 6.1 would otherwise run out of steps. Its arguments must be numbers, the program's context or
//! pointers to plain structures, which may be null. It must return a number.
//!
//! Comments such as "trap 19" refer to the numbered list of kernel pitfalls in `docs/kernel.md#traps`.
#![no_std]
#![no_main]
#![expect(internal_features, reason = "core_intrinsics: atomics (ring::atomic_add, NewSocket::insert)")]
#![feature(core_intrinsics)]

mod answers;
mod budget;
mod closing;
mod connection;
mod dialogue;
mod dials;
mod dns;
mod drops;
mod first_bytes;
mod http1;
mod http1_head;
mod http2;
mod http2_frame;
mod http2_streams;
mod http2_window;
mod kernel_structs;
mod last_sent;
mod late_http2;
mod live_sockets;
mod missed_frames;
mod older;
mod packet;
mod ring;
mod scope;
mod socket_scan;
mod tls;
mod tracepoints;
mod untracked;
mod waits;

use aya_ebpf::Global;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;

/// If this is 1, every program returns at once, and the verifier removes the rest of the program's code. Benchmarks use
/// this to measure what an empty program costs.
#[unsafe(no_mangle)]
static IDLE: Global<u32> = Global::new(0);

/// 1 from the moment at which all hooks are attached until the first one is detached. With only some of the hooks, the
/// probes would see a request and miss its answer (trap 27).
#[map]
static ACTIVE: Array<u32> = Array::with_max_entries(1, 0);

#[inline(always)]
fn is_idle() -> bool {
    IDLE.load() != 0 || ACTIVE.get(0).is_none_or(|active| *active == 0)
}

/// The license must be GPL-compatible. Otherwise, the kernel would not let the programs call helper functions such as
/// `bpf_probe_read_kernel`.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    // Unreachable: the verifier rejects a program that could get here.
    loop {}
}

/// The size of a map that `lru.rs` of tracer-probes replaces.
const SIZED_BY_DAEMON: u32 = 1;
