//! Reports what happens to a tracked socket: it connects, is accepted, fails or closes.
//!
//! Normally, the program on `inet_sock_set_state` (in the module `tracepoints`) calls the functions of this module. But
//! the kernel skips a tracing program that would interrupt itself on the same CPU. For example, a softirq interrupts
//! the program and closes another connection: the program does not run for that close. The entry of the closed socket
//! in `live_sockets` then lacks this state change. The next hook that sees the socket reports the change.
//!
//! If the opening (the change to ESTABLISHED) was missed, a cgroup program in the module `first_bytes` calls
//! `recover_opening` when it sees a packet of the socket. If the close was missed, the program on `tcp_destroy_sock`
//! calls `report_close`.
//!
//! A *cookie* is the kernel's unique ID of a socket. A *child* is a socket that a listener creates for a new
//! connection.

use core::ffi::c_void;
use core::mem::MaybeUninit;

use aya_ebpf::EbpfContext;
use aya_ebpf::helpers::generated::bpf_probe_read_kernel;
use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::Dialogue;
use tracer_common::{
    ASSIGNED_COOKIE, AcceptBody, CloseBody, ConnectBody, Event, FirstBytesBody, MAX_FIRST_BYTES, OpenBody, close_flags,
    connect_flags, counter, direction, kind,
};

use crate::kernel_structs::tcp_state::{
    CLOSE, CLOSE_WAIT, CLOSING, ESTABLISHED, FIN_WAIT1, FIN_WAIT2, LAST_ACK, SYN_RECV, SYN_SENT,
};
use crate::kernel_structs::{Sock, TcpSock};
use crate::live_sockets::{self, HTTP2_PREFACE_READ, PAYLOAD_DONE, TrackedSocket};
use crate::packet::{FirstBytesRecord, TcpSegment, starts_http2};
use crate::ring::{self, EventContext};

/// A placeholder for the state that a socket had before CLOSE. If the kernel skipped the program for the change to
/// CLOSE, that state is unknown, and `report_close` gets this value instead.
pub const CLOSE_WAS_SKIPPED: i32 = 0;

/// Reports a successful connect. This often runs in softirq, where the current thread is unrelated to the socket. For
/// this reason, the thread that called connect(2) is recorded earlier, in `tracepoints::track_connecting`.
#[inline(always)]
pub fn report_connect(cookie: u64, sk: Sock, tcp: TcpSock) {
    let at = ring::now();
    let mut is_tracked = true;
    let mut place = MaybeUninit::uninit();
    let (socket, has_handshake) = if let Some(socket) = live_sockets::find(cookie) {
        // Read the addresses again, because the source port was not chosen yet when the socket entered SYN_SENT (trap 1
        // in `docs/kernel.md`).
        sk.read_addresses(tcp.local_port(), &mut socket.info);
        let has_handshake = socket.mark_open(at, tcp);
        (socket, has_handshake)
    } else {
        // The connect began before the probes were attached, or the maps were full. If they were full,
        // `track_connecting` has already counted this socket as untracked. `live_sockets::track` would count it again,
        // so use `live_sockets::insert` instead.
        let adopted = TrackedSocket::zeroed(&mut place);
        if !adopted.adopt(sk, tcp.local_port()) {
            return;
        }
        let has_handshake = adopted.mark_open(at, tcp);
        is_tracked = live_sockets::insert(cookie, adopted).is_ok();
        (adopted, has_handshake)
    };
    let flags = if has_handshake { connect_flags::HANDSHAKE } else { 0 };
    let (client_isn, server_isn) = (tcp.snd_una().wrapping_sub(1), tcp.rcv_nxt().wrapping_sub(1));
    let body = ConnectBody { since: socket.since, client_isn, server_isn, flags, error: 0 };
    let context = EventContext { at, cookie, socket: &socket.info };
    context.emit(kind::CONNECT, body);
    if !is_tracked {
        report_untracked(&context);
    }
}

/// Reports that there was no room to track this socket. The probes do not report the first bytes of such a socket. This
/// function emits an `OPEN` event, which makes the engine treat the socket like one that was open before the probes
/// started. Without this event, the engine would conclude from the missing first bytes that nothing was sent.
#[inline(always)]
fn report_untracked(context: &EventContext<'_>) {
    context.emit(kind::OPEN, OpenBody { state: ESTABLISHED as u32, padding: 0 });
}

/// Starts to track an open socket that sends payload and has no entry. It is older than the probes, or the maps were
/// full when it opened. Only the sending side does this, because it holds the socket's lock.
///
/// It has a stack frame of its own, so that the entry does not take the room of the loops in `http1` and `http2`.
#[inline(never)]
pub fn adopt_sender(cookie: u64, sk: Sock) {
    let Some(tcp) = sk.as_tcp() else { return };
    let mut place = MaybeUninit::uninit();
    let socket = TrackedSocket::zeroed(&mut place);
    if socket.adopt(sk, tcp.local_port()) && live_sockets::insert(cookie, socket).is_ok() {
        report_untracked(&EventContext { at: ring::now(), cookie, socket: &socket.info });
    } else {
        live_sockets::skip(cookie);
    }
}

/// Reports an accepted connection. If the socket's entry shows that no listener created the socket, reports nothing and
/// returns false. This happens if two sockets connect to each other at the same time, or if a socket connects to
/// itself.
///
/// The kernel copies the cookie of a connection request (`struct request_sock`) to the new socket. This copy happens
/// before the socket becomes ESTABLISHED, so `cookie` is final and can be the key of the socket's entry.
#[inline(always)]
pub fn report_accept(ctx: &impl EbpfContext, cookie: u64, sk: Sock, tcp: TcpSock) -> bool {
    let at = ring::now();
    if let Some(socket) = live_sockets::find(cookie) {
        if socket.from_listener == 0 {
            return false;
        }
        let flags = if socket.mark_open(at, tcp) { connect_flags::HANDSHAKE } else { 0 };
        emit_accept(cookie, socket, tcp, at, flags);
        return true;
    }
    if live_sockets::is_known_out_of_scope(cookie) {
        return true;
    }
    let mut place = MaybeUninit::uninit();
    let socket = TrackedSocket::zeroed(&mut place);
    if socket.adopt(sk, tcp.local_port()) {
        let flags = if socket.mark_open(at, tcp) { connect_flags::HANDSHAKE } else { 0 };
        socket.from_listener = 1;
        let is_tracked = live_sockets::track(ctx, cookie, socket);
        emit_accept(cookie, socket, tcp, at, flags);
        if !is_tracked {
            report_untracked(&EventContext { at, cookie, socket: &socket.info });
        }
    }
    true
}

#[inline(always)]
fn emit_accept(cookie: u64, socket: &mut TrackedSocket, tcp: TcpSock, at: u64, flags: u32) {
    let early = EarlyPayload::find_for(socket);
    let (client_isn, server_isn) = (tcp.rcv_nxt().wrapping_sub(1), tcp.snd_una().wrapping_sub(1));
    if let Some(early) = early {
        let received = direction::RECEIVED as usize;
        socket.payload_state[received] = if starts_http2(&early.bytes) { HTTP2_PREFACE_READ } else { PAYLOAD_DONE };
        socket.next_sequence[received] = early.sequence.wrapping_add(early.segment_length);
    }
    let context = EventContext { at, cookie, socket: &socket.info };
    context.emit(kind::ACCEPT, AcceptBody { client_isn, server_isn, flags, padding: 0 });
    if let Some(early) = early {
        early.emit(&context);
    }
}

/// The kind of packet that caused a call of `recover_opening`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TriggerPacket {
    /// A sent packet without payload. For a client, this is normally the last packet of the handshake, the ACK.
    SentWithoutPayload,
    Sent {
        payload: u32,
    },
    Received,
}

/// Reports the missed `connect` or `accept` if the socket is open, but its entry still shows it as opening.
///
/// The program on `inet_sock_set_state` normally updates the entry before the kernel changes the socket's state. So an
/// open socket with an outdated entry means that the kernel skipped this program.
///
/// This function must read the socket's state first, and the entry second. In the other order, the socket could open
/// between the two reads, and it would seem that the program was skipped.
///
/// Two CPUs may both report the same socket here, but the engine counts it only once.
#[inline(always)]
pub fn recover_opening(cookie: u64, socket: &mut TrackedSocket, sk: Sock, packet: TriggerPacket) {
    if matches!(i32::from(sk.state()), SYN_SENT | SYN_RECV | CLOSE) || !socket.is_opening() {
        return;
    }
    let Some(tcp) = sk.as_tcp() else { return };
    let at = ring::now();
    let sending = if let TriggerPacket::Sent { payload } = packet { payload } else { 0 };
    socket.next_sequence = [tcp.snd_una(), tcp.rcv_nxt()];
    // If an earlier packet already carried payload, the first payload in that direction can no longer be read.
    // `payload_state` for that direction then becomes 1 (`PAYLOAD_DONE`).
    socket.payload_state = [u8::from(tcp.bytes_sent() > u64::from(sending)), u8::from(tcp.bytes_received() != 0)];
    socket.opened = at;
    sk.read_addresses(tcp.local_port(), &mut socket.info);
    // If this packet is the last one of the handshake, the socket opened just now, and the engine can calculate the
    // latency from `since`, the time at which the connect began. For any other packet, the time of the opening is
    // unknown, so the event's `since` is 0.
    let since = if packet == TriggerPacket::SentWithoutPayload { socket.since } else { 0 };
    emit_recovered_opening(&EventContext { at, cookie, socket: &socket.info }, socket.from_listener != 0, tcp, since);
}

/// Emits the missed `connect` or `accept`. Calculates both initial sequence numbers (ISNs) from the current sequence
/// numbers and the byte counters.
#[inline(always)]
fn emit_recovered_opening(context: &EventContext<'_>, from_listener: bool, tcp: TcpSock, since: u64) {
    ring::increment(counter::RECOVERED);
    let (sent, received) = (tcp.snd_una(), tcp.rcv_nxt());
    // `first_acked` is the sequence number at which `bytes_acked` begins to count. On a client's socket, `bytes_acked`
    // includes the SYN, so `first_acked` is the client's ISN. On a socket that a listener created, `bytes_acked`
    // excludes the SYN-ACK, because the listener sent that packet. There, `first_acked` is the server's ISN plus one.
    let first_acked = sent.wrapping_sub(tcp.bytes_acked() as u32);
    let peer = received.wrapping_sub(tcp.bytes_received() as u32).wrapping_sub(1);
    // The program for received packets runs without the socket's lock, so another CPU may change the numbers meanwhile.
    let is_consistent = sent == tcp.snd_una() && received == tcp.rcv_nxt();
    let flags = if is_consistent { connect_flags::HANDSHAKE } else { 0 };
    if from_listener {
        let server_isn = first_acked.wrapping_sub(1);
        context.emit(kind::ACCEPT, AcceptBody { client_isn: peer, server_isn, flags, padding: 0 });
    } else {
        context.emit(kind::CONNECT, ConnectBody { since, client_isn: first_acked, server_isn: peer, flags, error: 0 });
    }
}

/// Reports that a socket is closed or that its connect failed, and stops tracking it.
///
/// `from` is the state before CLOSE, or `CLOSE_WAS_SKIPPED`.
#[inline(always)]
pub fn report_close(mut cookie: u64, sk: Sock, tcp: TcpSock, from: i32) {
    let mut place = MaybeUninit::uninit();
    let socket = match live_sockets::find(cookie) {
        // The entry is for another `struct sock`. This happens if the kernel creates two children for one handshake,
        // because both inherit the cookie of the connection request. `sk` is the second child, but the entry belongs to
        // the first.
        Some(socket) if socket.address != sk.address() => return,
        Some(socket) => socket,
        // A listener's child that failed before its handshake was complete. It was never reported.
        None if from == SYN_RECV => return,
        None => {
            // The kernel assigns a cookie only on request. If a socket had none yet when the probes started, the key of
            // its entry is the address of its `struct sock`.
            if let Some(older) = live_sockets::find_older(sk.address()) {
                cookie = older.cookie;
                older
            } else {
                let adopted = TrackedSocket::zeroed(&mut place);
                if !adopted.adopt(sk, tcp.local_port()) {
                    return;
                }
                // The socket was not tracked, so we cannot know whether a RST or an ICMP error refused the connect.
                // Assume a RST.
                adopted.reset_received = u8::from(from == SYN_SENT);
                adopted
            }
        }
    };
    let is_opening = socket.is_opening();
    let was_open = match from {
        SYN_SENT | SYN_RECV => false,
        CLOSE_WAS_SKIPPED if !is_opening => true,
        // For a client, `rcv_nxt` is 0 until the connection opens. For a listener's child, `rcv_nxt` is set from the
        // start, so only payload shows that the child was open.
        CLOSE_WAS_SKIPPED if socket.from_listener == 0 => tcp.rcv_nxt() != 0 && tcp.bytes_acked() != 0,
        CLOSE_WAS_SKIPPED => tcp.bytes_received() != 0 || tcp.bytes_sent() != 0,
        _ => true,
    };
    if from == CLOSE_WAS_SKIPPED {
        // Only the port is read again, because the kernel may have cleared the addresses, as it does when a connect(2)
        // fails.
        socket.info.local_port = tcp.local_port();
    } else if socket.opened == 0 {
        sk.read_addresses(tcp.local_port(), &mut socket.info);
    }
    let context = EventContext { at: ring::now(), cookie, socket: &socket.info };
    let is_reported = if was_open {
        if is_opening {
            // The time of the opening is unknown, so no latency is reported.
            emit_recovered_opening(&context, socket.from_listener != 0, tcp, 0);
        }
        context.emit(kind::CLOSE, close_body(socket, sk, tcp, from))
    } else {
        socket.from_listener != 0 || emit_connect_failure(&context, socket, sk, tcp, from)
    };
    let has_own_cookie = cookie & ASSIGNED_COOKIE == 0;
    if !is_reported && has_own_cookie {
        // The ring buffer is full, so the event was not emitted. The socket stays in the maps, so that
        // `tcp_destroy_sock` or the next scan (in the module `socket_scan`) reports the close. A socket without a
        // cookie from the kernel cannot stay: the key of its entry is the address of its `struct sock`, and the kernel
        // may reuse this memory for another socket.
        socket.missing = 1;
        return;
    }
    if from == CLOSE_WAS_SKIPPED {
        ring::increment(counter::RECOVERED);
    }
    if has_own_cookie {
        live_sockets::remove(cookie);
    } else {
        live_sockets::remove_older(sk.address());
    }
}

/// Reports that a connect failed. Returns false if the ring is full.
#[inline(always)]
fn emit_connect_failure(context: &EventContext<'_>, socket: &TrackedSocket, sk: Sock, tcp: TcpSock, from: i32) -> bool {
    const ECONNREFUSED: u32 = 111;
    let reset = socket.reset_received != 0;
    let error = match sk.error() {
        // `sk.error()` is 0 if the application fetched the error or abandoned the connect. The socket's entry or
        // `sk.soft_error()` may still have the error.
        0 if from == CLOSE_WAS_SKIPPED && reset => ECONNREFUSED,
        0 if socket.icmp_error != 0 => u32::from(socket.icmp_error),
        0 => sk.soft_error(),
        error => error,
    };
    if from == CLOSE_WAS_SKIPPED && error == 0 {
        // The connect either timed out or was abandoned, and the two cases look the same here.
        return emit_unseen_close(context, true);
    }
    let flags = connect_flags::FAILED | if reset { connect_flags::RESET_RECEIVED } else { 0 };
    let body = ConnectBody { since: socket.since, client_isn: tcp.snd_una(), server_isn: 0, flags, error };
    context.emit(kind::CONNECT, body)
}

/// Reports that a socket is closed for an unknown reason. If `is_opening` is true, the result of the socket's connect
/// is unknown too, so the `connect` event counts as lost. Returns false if the ring is full.
#[inline(always)]
pub fn emit_unseen_close(context: &EventContext<'_>, is_opening: bool) -> bool {
    if is_opening {
        ring::count_lost(kind::CONNECT);
    }
    context.emit(
        kind::CLOSE,
        CloseBody {
            opened: 0,
            sent: 0,
            received: 0,
            flags: close_flags::UNSEEN,
            padding: 0,
            dialogue: Dialogue::EMPTY,
        },
    )
}

#[inline(always)]
fn close_body(socket: &TrackedSocket, sk: Sock, tcp: TcpSock, from: i32) -> CloseBody {
    // A received FIN counts as one byte in `bytes_received` and in `rcv_nxt`.
    let fin = u32::from(sk.has_received_fin());
    // A socket that sends the first FIN enters FIN_WAIT1, and one that receives it enters CLOSE_WAIT. From there, the
    // two paths to CLOSE have no state in common. So `from` shows which side sent the first FIN.
    let mut flags = match from {
        FIN_WAIT1 | FIN_WAIT2 | CLOSING => close_flags::FIRST_FIN_SENT,
        CLOSE_WAIT | LAST_ACK => close_flags::FIRST_FIN_RECEIVED,
        _ => 0,
    };
    if socket.reset_received != 0 {
        flags |= close_flags::RESET_RECEIVED;
    } else if socket.reset_sent != 0 {
        flags |= close_flags::RESET_SENT;
    } else if sk.error() == 0 && matches!(from, ESTABLISHED | CLOSE_WAIT | FIN_WAIT1) {
        // The socket goes straight to CLOSE without an error or a received RST, so this side aborts the connection. The
        // kernel sends the RST only after this state change, so `reset_sent` is not set yet. FIN_WAIT2 is not in the
        // condition, because FIN_WAIT2 -> CLOSE is a healthy active close (trap 2).
        flags |= close_flags::RESET_SENT;
        let unread = tcp.rcv_nxt().wrapping_sub(tcp.copied_seq()).wrapping_sub(fin) as i32;
        if from != FIN_WAIT1 && unread > 0 {
            flags |= close_flags::UNREAD;
        }
    }
    // ETIMEDOUT, or the EHOSTUNREACH of an earlier ICMP error, which the kernel reports instead.
    if matches!(sk.error(), 110 | 113) {
        flags |= close_flags::TIMED_OUT;
    }
    let received = tcp.bytes_received().saturating_sub(u64::from(fin));
    CloseBody { opened: socket.opened, sent: tcp.bytes_sent(), received, flags, padding: 0, dialogue: socket.dialogue }
}

/// Payload that arrived before its socket was created (trap 18).
///
/// The cgroup program normally sees the first payload on the accepted socket. But with TCP_DEFER_ACCEPT, or if the last
/// ACK of the handshake was lost or carries data, the program sees this payload on the *listener*. The same softirq
/// then creates the child socket and moves it to ESTABLISHED on the same CPU. So the payload is stored per CPU.
///
/// The stored payload belongs to a new child if the ports match and the child expects the payload's sequence number
/// next.
#[repr(C)]
pub struct EarlyPayload {
    sequence: u32,
    local_port: u16,
    remote_port: u16,
    /// The number of stored bytes. 0 if nothing is stored.
    length: u32,
    segment_length: u32,
    bytes: [u8; MAX_FIRST_BYTES],
}

#[map]
static EARLY: PerCpuArray<EarlyPayload> = PerCpuArray::with_max_entries(1, 0);

impl EarlyPayload {
    /// Stores the payload of a packet that the cgroup program sees on a listener.
    #[inline(always)]
    pub fn store(ctx: &SkBuffContext, segment: TcpSegment) {
        let Some(early) = EARLY.get_ptr_mut(0) else { return };
        // SAFETY: memory of a per-CPU array. Only softirqs write it, and a softirq does not interrupt another one.
        unsafe {
            (*early).length = 0;
            (*early).sequence = segment.sequence;
            (*early).local_port = segment.destination_port;
            (*early).remote_port = segment.source_port;
            (*early).segment_length = segment.length;
            let bytes: *mut c_void = (&raw mut (*early).bytes).cast();
            if let Some(length) = segment.copy::<MAX_FIRST_BYTES>(ctx, bytes) {
                (*early).length = length;
            }
        }
    }

    /// Returns the stored payload if it belongs to this new socket.
    #[inline(always)]
    pub fn find_for(socket: &TrackedSocket) -> Option<&'static Self> {
        let early = EARLY.get_ptr_mut(0)?;
        // SAFETY: as in `store`.
        let early = unsafe { &mut *early };
        let belongs = early.length != 0
            && early.sequence == socket.next_sequence[direction::RECEIVED as usize]
            && early.remote_port == socket.info.remote_port
            && early.local_port == socket.info.local_port;
        belongs.then_some(early)
    }

    #[inline(always)]
    pub fn emit(&self, context: &EventContext<'_>) {
        context.emit_with::<FirstBytesRecord<MAX_FIRST_BYTES>>(kind::FIRST_BYTES, |record| {
            // SAFETY: `record` points at a reserved record of this very type, and both arrays have the same size. A
            // helper copies the bytes, because with a loop, the verifier would have to check one iteration per byte.
            unsafe {
                let body = FirstBytesBody { direction: direction::RECEIVED, length: self.length };
                (&raw mut (*record).event).write(Event { header: context.header(kind::FIRST_BYTES), body });
                let to: *mut c_void = (&raw mut (*record).bytes).cast();
                bpf_probe_read_kernel(to, MAX_FIRST_BYTES as u32, (&raw const self.bytes).cast()) == 0
            }
        });
    }
}
