//! Counts the TCP segments that the kernel discards, and emits an event for each of them, up to a rate limit. Ignores
//! harmless drops, and segments that are out of scope (see the module `scope`).

use core::ffi::c_void;

use aya_ebpf::Global;
use aya_ebpf::bindings::{__sk_buff, BPF_ANY, BPF_NOEXIST};
use aya_ebpf::macros::{btf_tracepoint, map};
use aya_ebpf::maps::{LruHashMap, PerCpuArray};
use aya_ebpf::programs::{BtfTracePointContext, SkBuffContext};
use tracer_common::{ABSENT, DropBody, DropKey, SocketInfo, counter, drop_reason, kind, tcp_flags};

use crate::SIZED_BY_DAEMON;
use crate::is_idle;
use crate::kernel_structs::{SkBuff, Sock};
use crate::packet::{RawPacket, SegmentHeader};
use crate::ring::{self, EventContext};
use crate::scope;

/// Bit N is 1 if drop reason N also occurs in healthy connections. Such reasons are ignored. The daemon sets the bits
/// from its list `HARMLESS` (`drops.rs` in tracer-probes).
#[unsafe(no_mangle)]
static HARMLESS_REASONS: Global<[u64; 4]> = Global::new([0; 4]);

/// This kernel's drop reason for a segment without a matching socket; 0 if the kernel has no such reason.
#[unsafe(no_mangle)]
static NO_SOCKET_REASON: Global<u32> = Global::new(0);

/// Number of arguments that `kfree_skb` has on this kernel.
#[unsafe(no_mangle)]
static KFREE_SKB__ARGUMENTS: Global<u32> = Global::new(ABSENT);

/// Runs for every discarded packet of any protocol. For most packets, this costs only two comparisons.
#[btf_tracepoint(function = "kfree_skb")]
pub fn kfree_skb(ctx: BtfTracePointContext) -> i32 {
    let reason: u32 = ctx.arg(2);
    // Harmless drops include the last ACK of a healthy close (trap 5 in `docs/kernel.md`).
    if is_harmless(reason) || is_idle() {
        return 0;
    }
    let skb = SkBuff::new(ctx.arg(0));
    let Some(header) = SegmentHeader::parse(&skb) else { return 0 };
    if is_late_segment(reason, u32::from(header.flags) & tcp_flags::SYN != 0) {
        return 0;
    }
    // Attribute the drop to the receiving socket, which the kernel passes since Linux 6.11. If there is no receiving
    // socket, use the sending socket.
    let receiver = if has_receiver_argument() { Sock::new(ctx.arg(3)) } else { None };
    let sk = receiver.or_else(|| skb.sock());
    let is_in_scope = match sk.filter(|sk| sk.is_full()) {
        Some(sk) => scope::has_socket(sk, &header.source, &header.destination),
        None => scope::has_segment(skb, &header),
    };
    if !is_in_scope {
        return 0;
    }
    match sk {
        Some(sk) => report_drop(&header, reason, sk.existing_cookie(), |socket| sk.read_owner(socket)),
        None => report_drop(&header, reason, 0, |socket| socket.netns = skb.netns()),
    }
    0
}

#[inline(always)]
fn is_harmless(reason: u32) -> bool {
    reason < 256 && HARMLESS_REASONS.load()[(reason >> 6) as usize] >> (reason & 63) & 1 == 1
}

/// Returns whether the segment arrived after its connection was closed: no socket matches it, and it is not a SYN. A
/// SYN without a matching socket is a refused connect, and its drop is reported.
#[inline(always)]
fn is_late_segment(reason: u32, is_syn: bool) -> bool {
    !is_syn && reason == NO_SOCKET_REASON.load()
}

/// Returns whether `kfree_skb` passes the receiving socket, as it does since Linux 6.11.
#[inline(always)]
fn has_receiver_argument() -> bool {
    const WITH_RX_SK: u32 = 4;
    let arguments = KFREE_SKB__ARGUMENTS.load();
    arguments != ABSENT && arguments >= WITH_RX_SK
}

/// Reports a SYN that arrives while the listener's accept queue is full (trap 8).
///
/// The kernel reports no drop for such a SYN: `tcp_conn_request` only counts it, and the kernel then frees it like a
/// processed packet. But the cgroup program `first_bytes_received` sees the SYN before TCP does, and can read the
/// length of the listener's queue.
#[inline(always)]
pub fn report_listen_overflow(ctx: &SkBuffContext, sk: *mut c_void) {
    let Some(listener) = Sock::from_cgroup_context(sk) else { return };
    if listener.is_accept_queue_full() {
        report_rejected_syn(ctx.raw(), listener);
    }
}

/// It has a stack frame of its own, so that it does not take the room of the loops in `http1` and `http2`.
#[inline(never)]
fn report_rejected_syn(packet: *mut __sk_buff, listener: Sock) {
    let ctx = &SkBuffContext::from_raw(packet);
    let Some(header) = SegmentHeader::parse(ctx) else { return };
    let syn = u32::from(header.flags) & (tcp_flags::SYN | tcp_flags::ACK | tcp_flags::RST) == tcp_flags::SYN;
    if syn && scope::has_socket(listener, &header.source, &header.destination) {
        // The event has no cookie (the kernel's ID of a socket), because the listener's cookie would be the same for
        // many flows. The addresses of the SYN identify the flow.
        report_drop(&header, drop_reason::LISTEN_OVERFLOW, 0, |socket| listener.read_owner(socket));
    }
}

/// Number of dropped segments, by reason and both addresses.
///
/// If the map is full, a new entry evicts the least recently used one. The totals stay exact, because the map `REASONS`
/// below counts every drop too, and never evicts.
#[map]
static DROPS: LruHashMap<DropKey, u64> = LruHashMap::with_max_entries(SIZED_BY_DAEMON, 0);

/// Number of dropped segments, by reason alone. The index is `drop_reason::slot(reason)`.
#[map]
static REASONS: PerCpuArray<u64> = PerCpuArray::with_max_entries(drop_reason::SLOTS, 0);

/// Number of drop events in the current second, by network namespace.
#[map]
static ALLOWANCES: LruHashMap<u32, DropAllowance> = LruHashMap::with_max_entries(SIZED_BY_DAEMON, 0);

#[repr(C)]
#[derive(Clone, Copy)]
struct DropAllowance {
    second: u64,
    emitted: u64,
}

/// The largest number of drop events per second and network namespace. Further drops are only counted, because no user
/// would inspect so many flows.
const MAX_EVENTS_PER_SECOND: u64 = 200;
const SECOND_NS: u64 = 1_000_000_000;

/// Counts a dropped segment, and emits an event if the rate limit allows it.
///
/// `cookie` is 0 if the connection's own socket is unknown. `read_owner` fills in what is known of the socket's owner,
/// such as the network namespace.
#[inline(always)]
fn report_drop(header: &SegmentHeader, reason: u32, cookie: u64, read_owner: impl FnOnce(&mut SocketInfo)) {
    count_drop(header, reason);
    // A quiet connect is counted or sampled as a whole. Its drop would get a record of its own.
    if scope::find_connect(header) & scope::syn::QUIET != 0 {
        return ring::increment(counter::RATE_LIMITED);
    }
    let mut socket = SocketInfo {
        cgroup: 0,
        netns: 0,
        uid: 0,
        tid: 0,
        mark: 0,
        local: header.source,
        remote: header.destination,
        local_port: header.source_port,
        remote_port: header.destination_port,
        flags: 0,
    };
    read_owner(&mut socket);
    let at = ring::now();
    if !take_allowance(socket.netns, at) {
        return ring::increment(counter::RATE_LIMITED);
    }
    let SegmentHeader { sequence, acknowledgement, flags, .. } = *header;
    let body = DropBody { reason, sequence, acknowledgement, flags: u32::from(flags) };
    EventContext { at, cookie, socket: &socket }.emit(kind::DROP, body);
}

#[inline(always)]
fn count_drop(header: &SegmentHeader, reason: u32) {
    if let Some(total) = REASONS.get_ptr_mut(drop_reason::slot(reason)) {
        add_one(total);
    }
    let key = DropKey { reason, padding: 0, source: header.source, destination: header.destination };
    if let Some(count) = DROPS.get_ptr_mut(&key) {
        return add_one(count);
    }
    // The insertion fails if another CPU has just inserted the same key.
    if DROPS.insert(&key, &1, u64::from(BPF_NOEXIST)).is_err()
        && let Some(count) = DROPS.get_ptr_mut(&key)
    {
        add_one(count);
    }
}

/// Counts one event against the limit for the current second, and returns whether the event may be emitted. If two CPUs
/// race at the start of a second, a few more events pass.
#[inline(always)]
fn take_allowance(netns: u32, now: u64) -> bool {
    let second = now / SECOND_NS;
    if let Some(allowance) = ALLOWANCES.get_ptr_mut(&netns) {
        // SAFETY: `allowance` points to an entry of a map. Each field is one machine word, so a race between CPUs
        // cannot leave a field half written.
        unsafe {
            if (*allowance).second != second {
                (*allowance).second = second;
                (*allowance).emitted = 0;
            }
            (*allowance).emitted += 1;
            return (*allowance).emitted <= MAX_EVENTS_PER_SECOND;
        }
    }
    let _ = ALLOWANCES.insert(&netns, &DropAllowance { second, emitted: 1 }, u64::from(BPF_ANY));
    true
}

#[inline(always)]
fn add_one(count: *mut u64) {
    // SAFETY: an aligned word of a map's value.
    unsafe { ring::atomic_add(count, 1) };
}
