//! Finds what the events miss: sockets that were open before the probes started, and sockets whose close the kernel did
//! not report.

use core::ffi::c_void;
use core::mem::MaybeUninit;
use core::ptr::read_volatile;

use aya_ebpf::helpers::generated::{bpf_seq_write, bpf_sock_from_file};
use aya_ebpf::macros::raw_tracepoint;
use aya_ebpf::programs::RawTracePointContext;
use tracer_common::dialogue::protocol;
use tracer_common::{ASSIGNED_COOKIE, Event, OpenBody, counter, kind};

use crate::kernel_structs::tcp_state::{CLOSE, LISTEN, SYN_RECV, SYN_SENT};
use crate::kernel_structs::{Sock, is_socket_alive, is_socket_alive_by_ports};
use crate::live_sockets::{self, NewSocket, Scan, TrackedSocket, argument};
use crate::ring::{self, EventContext};
use crate::untracked::{self, note_untracked};
use crate::{budget, closing, is_idle, older};

/// `struct bpf_iter_meta`, which is part of the kernel's ABI.
#[repr(C)]
pub struct IteratorMeta {
    seq: *mut c_void,
}

/// `struct bpf_iter__task_file`, which is part of the kernel's ABI.
#[repr(C)]
pub struct TaskFileContext {
    meta: *const IteratorMeta,
    task: *const c_void,
    fd: u32,
    file: *mut c_void,
}

/// Iterates over the open files of all processes and reports their TCP sockets (trap 19 in `docs/kernel.md`).
///
/// A node may have 100,000 open sockets, and the ring buffer cannot hold so many events. So the events go to a file
/// that the daemon reads. This program never passes a socket to a BPF helper, because some kernels forbid that for a
/// socket that was found through an open file (trap 22).
#[unsafe(no_mangle)]
#[unsafe(link_section = "iter/task_file")]
pub extern "C" fn open_sockets(ctx: *const TaskFileContext) -> i32 {
    // SAFETY: the verifier knows the context's type, and that `file` may be NULL. The kernel passes a NULL `file` in
    // its last call of the program.
    let (meta, file) = unsafe { (read_volatile(&raw const (*ctx).meta), read_volatile(&raw const (*ctx).file)) };
    if file.is_null() {
        return 0;
    }
    // SAFETY: the helper returns NULL if the file is no socket.
    let socket: *const c_void = unsafe { bpf_sock_from_file(file.cast()) }.cast();
    if let Some(sk) = Sock::from_struct_socket(socket)
        && sk.is_tcp()
    {
        report_open_socket(meta, sk);
    }
    0
}

#[inline(always)]
fn report_open_socket(meta: *const IteratorMeta, sk: Sock) {
    let state = i32::from(sk.state());
    // A socket that is still in its handshake will soon cause an event of its own, and a closed socket has no
    // connection.
    if matches!(state, CLOSE | SYN_SENT | SYN_RECV) {
        return;
    }
    let existing_cookie = sk.existing_cookie();
    // Skip a socket that is already tracked: it was opened after the probes were attached, or the iterator has already
    // found it in another process.
    if (existing_cookie != 0 && live_sockets::find(existing_cookie).is_some())
        || live_sockets::find_older(sk.address()).is_some()
    {
        return;
    }
    let mut place = MaybeUninit::uninit();
    let (socket, in_scope) = NewSocket::read(&mut place, sk, sk.local_port());
    if state == LISTEN {
        // Listeners are reported even if they are out of scope. Their ports show which side of a connection is the
        // server.
        sk.read_owner(&mut socket.info);
    } else if !in_scope {
        return;
    }
    // The kernel assigns a socket's cookie (its unique ID) only on request. That request needs a BPF helper, and this
    // socket must not be passed to a helper (trap 22). So if the socket has no cookie yet, the probes assign their own.
    let cookie = if existing_cookie == 0 { live_sockets::assign_cookie() } else { existing_cookie };
    let context = EventContext { at: ring::now(), cookie, socket: &socket.info };
    let body = older::describe(socket.address, state, older::find_client(socket.address), protocol::UNKNOWN);
    if !write_to_iterator(meta, &context, body) || state == LISTEN {
        return;
    }
    if let Some(entry) = if existing_cookie == 0 { socket.insert_older(cookie) } else { socket.insert(cookie) } {
        entry.dialogue.client = body.client;
    } else {
        ring::increment(counter::UNTRACKED);
        note_untracked(&raw mut socket.info, untracked::OPENED);
    }
}

/// Writes an event into the iterator's file. Returns false if the file's buffer is full. Nothing is lost then: the
/// kernel calls the program again for the same socket.
#[inline(always)]
fn write_to_iterator(meta: *const IteratorMeta, context: &EventContext<'_>, body: OpenBody) -> bool {
    let event = Event { header: context.header(kind::OPEN), body };
    // SAFETY: the verifier knows the type of what `meta` points at; the event lives during the call.
    let status = unsafe {
        let seq = read_volatile(&raw const (*meta).seq);
        bpf_seq_write(seq.cast(), (&raw const event).cast(), size_of::<Event<OpenBody>>() as u32)
    };
    if status == 0 {
        ring::increment(counter::EMITTED + kind::OPEN);
    }
    status == 0
}

/// Arguments and result of one run of `gone_sockets`.
#[repr(C)]
struct ScanSlice {
    /// The run checks only the sockets with `cookie & mask == number`. These sockets are one slice.
    mask: u64,
    number: u64,
    /// Number of sockets that were reported as gone.
    gone: u64,
}

/// Scans one slice of the tracked sockets, and reports those that are gone although the kernel reported no close (trap
/// 20). The program's two arguments are `ScanSlice::number` and `ScanSlice::mask`. Returns how many sockets were gone.
///
/// This program is not attached to a hook. The daemon runs it by `BPF_PROG_RUN` (since Linux 5.10), one slice at a
/// time, so that it does not occupy a CPU for long. An iterator over map elements would do the same, but hardened
/// kernels refuse such iterators (trap 21).
#[raw_tracepoint]
pub fn gone_sockets(ctx: RawTracePointContext) -> i32 {
    if is_idle() {
        return 0;
    }
    let mut slice = ScanSlice { number: ctx.arg(0), mask: ctx.arg(1), gone: 0 };
    live_sockets::visit_all(&mut slice);
    slice.gone as i32
}

impl Scan for ScanSlice {
    #[inline(always)]
    fn visit(&mut self, socket: &mut TrackedSocket) {
        // SAFETY: a reference is valid.
        let cookie = unsafe { read_volatile(&raw const socket.cookie) };
        if cookie != 0 && cookie != live_sockets::BUSY && cookie & self.mask == self.number {
            self.gone += u64::from(check_closed(socket));
        }
    }
}

/// Reports the close of a socket that is gone, and returns 1 if it did. For a live socket, this costs only two or three
/// reads of the kernel's memory.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn check_closed(entry: *mut TrackedSocket) -> u32 {
    let Some(entry) = argument(entry) else { return 0 };
    // SAFETY: a reference is valid. Another CPU may reuse the entry.
    let (cookie, address) =
        unsafe { (read_volatile(&raw const entry.cookie), read_volatile(&raw const entry.address)) };
    let is_older = cookie & ASSIGNED_COOKIE != 0;
    let is_alive =
        if is_older { is_socket_alive_by_ports(address, &entry.info) } else { is_socket_alive(address, cookie) };
    if cookie == 0 || is_alive && entry.missing == 0 {
        return 0;
    }
    // Look the socket up again: by now, the element may have been removed from the map and reused.
    let found = if is_older { live_sockets::find_older(address) } else { live_sockets::find(cookie) };
    let Some(socket) = found else { return 0 };
    // A live socket can look gone for a moment: at the beginning of a connect, when its state is still CLOSE. So without
    // a sign of its end, it must look gone in the next scan too.
    if is_alive || socket.missing == 0 && !closing::is_ending(socket) {
        socket.missing = u8::from(!is_alive);
        return 0;
    }
    let is_reported = !budget::is_ring_tight() && closing::report_late(socket) != 0;
    if is_reported {
        live_sockets::forget(socket);
    }
    u32::from(is_reported)
}
