//! Reports the connects that a load balancer in the socket layer translates or refuses (`docs/kernel.md#dials`).
//!
//! A *dial* is a call of connect(2), with the address that the application gave. The programs on `connect4` and `connect6`
//! store it before the load balancer runs, and the change to SYN_SENT takes it. A dial that stays behind has failed.

use core::ffi::c_void;
use core::intrinsics::{AtomicOrdering, atomic_cxchg};
use core::ptr::read_volatile;

use aya_ebpf::bindings::bpf_sock_addr;
use aya_ebpf::helpers::generated::{bpf_for_each_map_elem, bpf_get_socket_cookie};
use aya_ebpf::macros::{cgroup_sock_addr, map, raw_tracepoint};
use aya_ebpf::maps::Array;
use aya_ebpf::programs::{RawTracePointContext, SockAddrContext};
use tracer_common::{DialBody, SocketInfo, kind, socket_flags};

use crate::kernel_structs::{Sock, ipv4_mapped, is_socket_alive, is_socket_locked, write_address};
use crate::live_sockets::{BUSY, TrackedSocket, argument};
use crate::ring::{self, EventContext};
use crate::{budget, is_idle, scope};

/// The result that leaves a connect to the other programs. It does not undo the refusal of another one.
const PROCEED: i32 = 1;

#[map]
static DIALS: Array<Dial> = Array::with_max_entries(SLOTS, 0);
const SLOTS: u32 = 256;
/// The number of slots that a cookie can use. A healthy dial holds its slot for about a microsecond.
const WAYS: u32 = 4;

#[repr(C)]
pub struct Dial {
    /// 0 if the slot is free.
    cookie: u64,
    at: u64,
    /// Address of the `struct sock`.
    address: u64,
    /// The owner, and the dialled address as the remote one. The socket has no local address yet.
    info: SocketInfo,
}

#[cgroup_sock_addr(connect4)]
pub fn dial4(ctx: SockAddrContext) -> i32 {
    // SAFETY: a field of the program's context.
    let address = unsafe { read_volatile(&raw const (*ctx.sock_addr).user_ip4) };
    store(ctx.sock_addr, ipv4_mapped(address));
    PROCEED
}

#[cgroup_sock_addr(connect6)]
pub fn dial6(ctx: SockAddrContext) -> i32 {
    // SAFETY: a field of the program's context.
    let word = |at: usize| u64::from(unsafe { read_volatile(&raw const (*ctx.sock_addr).user_ip6[at]) });
    store(ctx.sock_addr, [word(0) | word(1) << 32, word(2) | word(3) << 32]);
    PROCEED
}

#[inline(always)]
fn store(ctx: *mut bpf_sock_addr, to: [u64; 2]) {
    // The kernel itself replaces 0.0.0.0 with a loopback address.
    if scope::is_loopback(to) || to[0] == 0 && to[1] == ipv4_mapped(0)[1] || is_idle() {
        return;
    }
    // SAFETY: fields of the program's context.
    let (sk, port) = unsafe { ((*ctx).__bindgen_anon_1.sk, read_volatile(&raw const (*ctx).user_port)) };
    let Some(sk) = Sock::from_cgroup_context(sk.cast()) else { return };
    // SAFETY: the helper takes the program's context.
    let cookie = unsafe { bpf_get_socket_cookie(ctx.cast()) };
    let Some(dial) = DIALS.get_ptr_mut(claim_slot(cookie)).and_then(argument) else {
        return ring::count_lost(kind::DIAL);
    };
    (dial.at, dial.address) = (ring::now(), sk.address());
    sk.read_owner(&mut dial.info);
    write_address(&mut dial.info.remote, to);
    dial.info.remote_port = u16::from_be(port as u16);
    // With the address of the previous socket, another CPU would take this dial for a failed one.
    dial.replace_cookie(BUSY, cookie);
}

#[inline(always)]
fn find_slot(cookie: u64, way: u32) -> u32 {
    (cookie as u32).wrapping_add(way * (SLOTS / WAYS)) & (SLOTS - 1)
}

/// Returns the index of a slot that now has the cookie `BUSY`, or `SLOTS`. Reports the failed dial that was there.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn claim_slot(cookie: u64) -> u32 {
    for way in 0..WAYS {
        let slot = find_slot(cookie, way);
        if let Some(dial) = DIALS.get_ptr_mut(slot).and_then(argument)
            && (dial.claim(0) || claim_failed_dial(dial, cookie) != 0)
        {
            return slot;
        }
    }
    SLOTS
}

/// If the dial has failed, reports it, gives its slot the cookie `BUSY`, and returns 1. `dialling` is the cookie of a socket
/// that begins a new connect, or 0.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn claim_failed_dial(dial: *mut Dial, dialling: u64) -> u32 {
    let Some(dial) = argument(dial) else { return 0 };
    let cookie = dial.cookie();
    // The barrier keeps the read of the address behind that of the cookie.
    if cookie == 0 || cookie == BUSY || !dial.replace_cookie(cookie, cookie) {
        return 0;
    }
    // SAFETY: a reference is valid.
    let address = unsafe { read_volatile(&raw const dial.address) };
    // connect(2) takes the dial before it releases the lock, so `claim` fails for a connect that has gone on meanwhile.
    let is_pending = cookie != dialling && (is_socket_locked(address, cookie) || is_socket_alive(address, cookie));
    if is_pending || !dial.claim(cookie) {
        return 0;
    }
    if budget::admit_failed_dial(&dial.info) {
        let body = DialBody { has_failed: 1, ..dial.body() };
        EventContext { at: dial.at, cookie, socket: &dial.info }.emit(kind::DIAL, body);
    }
    1
}

/// Moves the dial of a socket to `to`, if there is one.
#[unsafe(no_mangle)]
#[inline(never)]
#[expect(clippy::cast_ptr_alignment, reason = "`SocketInfo` puts both addresses at a multiple of 8")]
pub extern "C" fn take_dial(cookie: u64, to: *mut DialBody) -> u32 {
    let Some(to) = argument(to) else { return 0 };
    for way in 0..WAYS {
        if let Some(dial) = DIALS.get_ptr_mut(find_slot(cookie, way)).and_then(argument)
            && dial.cookie() == cookie
        {
            // Without the volatile reads, LLVM copies the address byte by byte.
            let words = (&raw const dial.info.remote).cast::<u64>();
            // SAFETY: two words of a map, as `write_address` has written them.
            to.address = unsafe { [read_volatile(words), read_volatile(words.add(1))] };
            to.port = dial.info.remote_port.into();
            dial.set_cookie(0);
            return 1;
        }
    }
    0
}

/// Reports whether a socket in SYN_SENT has the address that was dialled. Without a dial, its port is 0.
#[inline(always)]
pub fn compare(socket: &mut TrackedSocket, dialled: &DialBody) {
    if dialled.port == 0 {
        return;
    }
    let ([high, low], port) = (ring::words_of(&socket.info.remote), u32::from(socket.info.remote_port));
    if high == dialled.address[0] && low == dialled.address[1] && port == dialled.port {
        socket.info.flags |= socket_flags::AS_DIALLED;
    } else if socket.is_quiet == 0 {
        EventContext { at: socket.since, cookie: socket.cookie, socket: &socket.info }.emit(kind::DIAL, *dialled);
    }
}

/// Reports the dials that have failed. No hook runs at that failure, and one on the end of sockets would cost each of them.
#[raw_tracepoint]
pub fn failed_dials(_ctx: RawTracePointContext) -> i32 {
    if !is_idle() {
        let map = (&raw const DIALS).cast_mut().cast();
        // SAFETY: the helper calls `check_dial` for each element.
        unsafe { bpf_for_each_map_elem(map, check_dial as *mut c_void, core::ptr::null_mut(), 0) };
    }
    0
}

extern "C" fn check_dial(_: *const c_void, _: *const c_void, dial: &mut Dial, _: *const c_void) -> i64 {
    if claim_failed_dial(dial, 0) != 0 {
        dial.set_cookie(0);
    }
    0
}

impl Dial {
    #[inline(always)]
    fn cookie(&self) -> u64 {
        // SAFETY: a reference is valid.
        unsafe { read_volatile(&raw const self.cookie) }
    }

    #[inline(always)]
    fn set_cookie(&mut self, cookie: u64) {
        // SAFETY: a reference is valid.
        unsafe { (&raw mut self.cookie).write_volatile(cookie) }
    }

    /// Replaces `cookie` with `BUSY`. Returns false if the slot has another cookie.
    #[inline(always)]
    fn claim(&mut self, cookie: u64) -> bool {
        self.replace_cookie(cookie, BUSY)
    }

    /// The kernel runs a compare-and-swap with a full barrier.
    #[inline(always)]
    fn replace_cookie(&mut self, old: u64, new: u64) -> bool {
        const ORDERED: AtomicOrdering = AtomicOrdering::SeqCst;
        // SAFETY: an aligned word of a map.
        unsafe { atomic_cxchg::<u64, ORDERED, ORDERED>(&raw mut self.cookie, old, new).1 }
    }

    #[inline(always)]
    fn body(&self) -> DialBody {
        DialBody { address: ring::words_of(&self.info.remote), port: self.info.remote_port.into(), has_failed: 0 }
    }
}
