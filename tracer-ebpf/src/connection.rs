//! Reports that a socket opens.
//!
//! Normally, the program on `inet_sock_set_state` (in the module `tracepoints`) calls the functions of this module. But
//! the kernel skips a tracing program that would interrupt itself on the same CPU, as when a softirq accepts a
//! connection while the program handles a connect, or while it is preempted (trap 31). The programs on packets are never
//! skipped. They find a missed connect at its SYN and by `recover_connect`, and a missed accept by `adopt_open`.
//!
//! A *cookie* is the kernel's unique ID of a socket. A *child* is a socket that a listener creates for a new
//! connection.

use core::ffi::c_void;
use core::mem::MaybeUninit;

use aya_ebpf::helpers::generated::{bpf_jiffies64, bpf_probe_read_kernel};
use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::budget::shed;
use tracer_common::{
    AcceptBody, ConnectBody, DialBody, Event, FirstBytesBody, MAX_FIRST_BYTES, connect_flags, counter, direction, kind,
};

use crate::kernel_structs::tcp_state::{CLOSE, ESTABLISHED, FIN_WAIT1, SYN_RECV, SYN_SENT};
use crate::kernel_structs::{Sock, TcpSock};
use crate::live_sockets::{self, Entry, HTTP2_PREFACE_READ, NewSocket, PAYLOAD_DONE, TrackedSocket};
use crate::packet::{FirstBytesRecord, TcpSegment, starts_http2};
use crate::ring::{self, EventContext, SharedWord};
use crate::scope::{self, syn};
use crate::untracked::{self, note_untracked};
use crate::{budget, dials, older};

/// The jiffy in which the probes first handled a state change, or last had no room for a socket. Each socket from a later
/// jiffy has an entry, unless the kernel skipped the program.
static STARTED: SharedWord = SharedWord::new(0);

#[inline(always)]
pub fn note_start(is_out_of_room: bool) {
    if is_out_of_room || STARTED.read() == 0 {
        // SAFETY: a helper without arguments.
        STARTED.write(unsafe { bpf_jiffies64() });
    }
}

/// Starts to track a socket that connects. Later hooks cannot find out which thread has called connect(2).
#[inline(always)]
pub fn track_connecting(socket: &mut TrackedSocket, thread: u32, dialled: &DialBody) {
    let at = ring::now();
    (socket.since, socket.info.tid) = (at, thread);
    budget::charge_connection(socket, at);
    dials::compare(socket, dialled);
}

/// Reports a successful connect. The socket is not known yet if the connect began before the probes were attached, or if
/// the maps were full.
#[inline(always)]
pub fn report_connect(socket: &mut TrackedSocket, entry: Entry, sk: Sock, tcp: TcpSock) {
    let at = ring::now();
    if entry != Entry::Known {
        budget::charge_connection(socket, at);
    }
    // The source port was not chosen yet when the socket entered SYN_SENT (trap 1 in `docs/kernel.md`).
    sk.read_addresses(tcp.local_port(), &mut socket.info);
    let flags = if socket.mark_open(at, tcp) { connect_flags::HANDSHAKE } else { 0 };
    let (client_isn, server_isn) = (tcp.snd_una().wrapping_sub(1), tcp.rcv_nxt().wrapping_sub(1));
    socket.has_local_peer = u8::from(scope::find_syn(client_isn) & syn::HEARD != 0);
    // The server's socket opens next, and is quiet if this one is.
    scope::note_sent_syn(client_isn, socket.is_quiet);
    if socket.is_quiet != 0 {
        budget::count_quiet(socket, shed::CONNECTS, at);
        return;
    }
    let context = EventContext { at, cookie: socket.cookie, socket: &socket.info };
    context.emit(kind::CONNECT, ConnectBody { since: socket.since, client_isn, server_isn, flags, error: 0 });
    if entry == Entry::Spare || is_payload_unseen(socket) {
        context.emit_open();
    }
}

/// Returns whether the packets of neither socket are read.
#[inline(always)]
fn is_payload_unseen(socket: &TrackedSocket) -> bool {
    socket.is_unread() && socket.has_local_peer == 0
}

/// Reports an accepted connection.
///
/// The kernel copies the cookie of a connection request (`struct request_sock`) to the new socket before the socket
/// becomes ESTABLISHED, so the cookie is final.
#[inline(always)]
pub fn report_accept(socket: &mut TrackedSocket, entry: Entry, tcp: TcpSock) {
    let at = ring::now();
    let (client_isn, server_isn) = (tcp.rcv_nxt().wrapping_sub(1), tcp.snd_una().wrapping_sub(1));
    charge_accept(socket, client_isn, at);
    let flags = if socket.mark_open(at, tcp) { connect_flags::HANDSHAKE } else { 0 };
    let early = EarlyPayload::find_for(socket).filter(|_| socket.is_quiet == 0);
    if let Some(early) = early {
        let received = direction::RECEIVED as usize;
        socket.payload_state[received] =
            if starts_http2([early.words[0], early.words[1]]) { HTTP2_PREFACE_READ } else { PAYLOAD_DONE };
        socket.next_sequence[received] = early.sequence.wrapping_add(early.segment_length);
    }
    if socket.is_quiet != 0 {
        return;
    }
    let context = EventContext { at, cookie: socket.cookie, socket: &socket.info };
    context.emit(kind::ACCEPT, AcceptBody { client_isn, server_isn, flags, padding: 0 });
    if let Some(early) = early {
        early.emit(&context);
    }
    if entry == Entry::Spare || is_payload_unseen(socket) {
        context.emit_open();
    }
}

/// A client on this node has paid for both ends of its connection. So its flood costs the server's other clients nothing.
#[inline(always)]
fn charge_accept(socket: &mut TrackedSocket, client_isn: u32, at: u64) {
    let client = scope::find_syn(client_isn);
    (socket.from_listener, socket.has_local_peer) = (1, u8::from(client & syn::SENT != 0));
    if client & syn::SENT == 0 {
        budget::charge_connection(socket, at);
    } else {
        socket.is_quiet = u8::from(client & syn::QUIET != 0);
    }
    if socket.is_quiet != 0 {
        budget::count_quiet(socket, shed::ACCEPTS, at);
    }
}

/// Returns whether a listener has created the socket since `STARTED`, and the socket has had no payload before
/// the `sending` bytes of the current packet.
#[inline(always)]
pub fn is_fresh_child(tcp: TcpSock, sending: u32) -> bool {
    // SAFETY: a helper without arguments.
    let (started, now) = (STARTED.read(), unsafe { bpf_jiffies64() });
    let is_new = |created: u32| u64::from((now as u32).wrapping_sub(created)) < now - started;
    // On a client's socket, `bytes_acked` includes the SYN.
    let is_silent = tcp.bytes_acked() == 0 && tcp.bytes_received() == 0 && tcp.bytes_sent() <= u64::from(sending);
    started != 0 && is_silent && tcp.last_received().is_some_and(is_new)
}

/// Starts to track an open socket without an entry. The kernel skipped the program for its accept, it is older than the
/// probes, or the maps were full when it opened.
///
/// It has a stack frame of its own, so that it does not take the room of the loops in `http1` and `http2`.
#[inline(never)]
pub fn adopt_open(cookie: u64, sk: Sock, sending: u32) {
    let Some(tcp) = sk.as_tcp() else { return };
    let mut place = MaybeUninit::uninit();
    // The accept may have been reported on another CPU since the caller's lookup.
    if !matches!(i32::from(sk.state()), ESTABLISHED | FIN_WAIT1) || live_sockets::find(cookie).is_some() {
        return;
    }
    let (new, is_in_scope) = NewSocket::read(&mut place, sk, tcp.local_port());
    if !is_in_scope {
        return live_sockets::skip(cookie);
    }
    let Some(socket) = new.insert(cookie) else {
        // Another CPU may just have adopted the socket.
        if !live_sockets::may_have_entry(cookie) {
            note_untracked(&raw mut new.info, untracked::USED);
        }
        return;
    };
    let at = ring::now();
    if !is_fresh_child(tcp, sending) {
        budget::charge_connection(socket, at);
        socket.dialogue.client = older::find_client(socket.address);
        older::report_older(socket);
        note_untracked(&raw mut socket.info, untracked::LEFT);
        return;
    }
    let (client_isn, server_isn) = (tcp.rcv_nxt().wrapping_sub(1), tcp.snd_una().wrapping_sub(1));
    charge_accept(socket, client_isn, at);
    socket.mark_open(at, tcp);
    ring::increment(counter::RECOVERED);
    if socket.is_quiet == 0 {
        socket.payload_state = [0; 2];
        let body = AcceptBody { client_isn, server_isn, flags: connect_flags::HANDSHAKE, padding: 0 };
        EventContext { at, cookie, socket: &socket.info }.emit(kind::ACCEPT, body);
    }
}

/// The kind of packet that caused a call of `recover_connect`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TriggerPacket {
    /// A sent packet without payload. This is normally the last packet of the handshake, the ACK.
    SentWithoutPayload,
    Sent {
        payload: u32,
    },
    Received,
}

/// Reports the missed `connect` if the socket is open, but its entry still shows it as opening.
///
/// The program on `inet_sock_set_state` normally updates the entry before the kernel changes the socket's state. So an
/// open socket with an outdated entry means that the kernel skipped this program.
///
/// This function must read the socket's state first, and the entry second. In the other order, the socket could open
/// between the two reads, and it would seem that the program was skipped.
///
/// Two CPUs may both report the same socket here, but the engine counts it only once.
#[inline(always)]
pub fn recover_connect(socket: &mut TrackedSocket, sk: Sock, packet: TriggerPacket) {
    if matches!(i32::from(sk.state()), SYN_SENT | SYN_RECV | CLOSE) || !socket.is_opening() {
        return;
    }
    let Some(tcp) = sk.as_tcp() else { return };
    let at = ring::now();
    let sending = if let TriggerPacket::Sent { payload } = packet { payload } else { 0 };
    socket.mark_open(at, tcp);
    // If an earlier packet already carried payload, the first payload in that direction can no longer be read.
    socket.payload_state[0] = u8::from(tcp.bytes_sent() > u64::from(sending)) | socket.is_quiet;
    sk.read_addresses(tcp.local_port(), &mut socket.info);
    // If this packet is the last one of the handshake, the socket opened just now, and the engine can calculate the
    // latency from `since`, the time at which the connect began. For any other packet, the time of the opening is
    // unknown, so the event's `since` is 0.
    let since = if packet == TriggerPacket::SentWithoutPayload { socket.since } else { 0 };
    emit_recovered_connect(socket, tcp, at, since);
}

/// Emits the missed `connect`. Calculates both initial sequence numbers (ISNs) from the current sequence numbers and the
/// byte counters. `bytes_acked` includes the SYN.
#[inline(always)]
pub fn emit_recovered_connect(socket: &mut TrackedSocket, tcp: TcpSock, at: u64, since: u64) {
    ring::increment(counter::RECOVERED);
    if socket.is_quiet != 0 {
        budget::count_quiet(socket, shed::CONNECTS, at);
        return;
    }
    let (sent, received) = (tcp.snd_una(), tcp.rcv_nxt());
    let client_isn = sent.wrapping_sub(tcp.bytes_acked() as u32);
    let server_isn = received.wrapping_sub(tcp.bytes_received() as u32).wrapping_sub(1);
    // The program for received packets runs without the socket's lock, so another CPU may change the numbers meanwhile.
    let is_consistent = sent == tcp.snd_una() && received == tcp.rcv_nxt();
    let flags = if is_consistent { connect_flags::HANDSHAKE } else { 0 };
    let context = EventContext { at, cookie: socket.cookie, socket: &socket.info };
    context.emit(kind::CONNECT, ConnectBody { since, client_isn, server_isn, flags, error: 0 });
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
    words: [u64; MAX_FIRST_BYTES / 8],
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
            let bytes: *mut c_void = (&raw mut (*early).words).cast();
            if let Some(length) = segment.payload().copy::<MAX_FIRST_BYTES>(ctx, bytes) {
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
                bpf_probe_read_kernel(to, MAX_FIRST_BYTES as u32, (&raw const self.words).cast()) == 0
            }
        });
    }
}
