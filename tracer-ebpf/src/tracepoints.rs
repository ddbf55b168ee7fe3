//! The programs on the tracepoints of TCP sockets. The program on `kfree_skb` is in `drops`.

use core::mem::MaybeUninit;

use aya_ebpf::helpers::bpf_get_current_pid_tgid;
use aya_ebpf::macros::btf_tracepoint;
use aya_ebpf::programs::BtfTracePointContext;
use tracer_common::dialogue::StallBody;
use tracer_common::{SynRetransmitBody, kind};

use crate::answers::to_ticks;
use crate::connection;
use crate::is_idle;
use crate::kernel_structs::tcp_state::{CLOSE, ESTABLISHED, LISTEN, SYN_RECV, SYN_SENT};
use crate::kernel_structs::{Sock, TcpSock};
use crate::live_sockets::{self, Stall, TrackedSocket};
use crate::ring::{self, EventContext};
use crate::scope;

/// Runs for every state change of a TCP socket. This program reports that connections open, fail or close.
#[btf_tracepoint(function = "inet_sock_set_state")]
pub fn inet_sock_set_state(ctx: BtfTracePointContext) -> i32 {
    if !is_idle()
        && let Some(change) = relevant_change(&ctx)
    {
        change.handle(&ctx);
    }
    0
}

/// A state change that the probes handle.
#[derive(Clone, Copy)]
enum StateChange {
    Connecting,
    Connected,
    Accepted,
    Closed { from: i32 },
}

#[inline(always)]
fn relevant_change(ctx: &BtfTracePointContext) -> Option<StateChange> {
    let from: i32 = ctx.arg(1);
    let to: i32 = ctx.arg(2);
    match to {
        SYN_SENT => Some(StateChange::Connecting),
        ESTABLISHED if from == SYN_SENT => Some(StateChange::Connected),
        ESTABLISHED if from == SYN_RECV => Some(StateChange::Accepted),
        CLOSE if from != LISTEN && from != CLOSE => Some(StateChange::Closed { from }),
        _ => None,
    }
}

impl StateChange {
    /// Calls the function that handles this change. Each of these functions is called in one place only: they are
    /// inlined, so a second call would give the verifier a second copy to check.
    #[inline(always)]
    fn handle(self, ctx: &BtfTracePointContext) {
        let Some(sk) = Sock::new(ctx.arg(0)) else { return };
        let Some(tcp) = sk.as_tcp() else { return };
        let cookie = live_sockets::cookie_of(sk);
        match self {
            Self::Connecting => track_connecting(ctx, cookie, sk, tcp),
            Self::Accepted if connection::report_accept(ctx, cookie, sk, tcp) => {}
            // A connect can look like an accept: the socket goes from SYN_SENT to SYN_RECV to ESTABLISHED if both sides
            // connect at the same time, or if the socket connects to itself. `report_accept` then returns false,
            // because no listener created the socket.
            Self::Connected | Self::Accepted => connection::report_connect(cookie, sk, tcp),
            Self::Closed { from } => connection::report_close(cookie, sk, tcp, from),
        }
    }
}

/// Starts to track a socket that connects.
///
/// This runs in the thread that called connect(2). Later hooks cannot find out which thread it was, so the thread is
/// recorded here. The source port is not chosen yet (trap 1 in `docs/kernel.md`).
#[inline(always)]
fn track_connecting(ctx: &BtfTracePointContext, cookie: u64, sk: Sock, tcp: TcpSock) {
    let mut place = MaybeUninit::uninit();
    let socket = TrackedSocket::zeroed(&mut place);
    if !socket.adopt(sk, tcp.local_port()) {
        return;
    }
    socket.since = ring::now();
    socket.info.tid = bpf_get_current_pid_tgid() as u32;
    if let Some(previous) = live_sockets::find(cookie) {
        // This is the second connect(2) on this socket. The socket was in CLOSE between the two calls, but its close
        // was not reported: the kernel skipped the program, or the ring was full.
        let context = EventContext { at: socket.since, cookie, socket: &previous.info };
        connection::emit_unseen_close(&context, previous.is_opening());
        live_sockets::remove(cookie);
    }
    live_sockets::track(ctx, cookie, socket);
}

/// Starts to track the child socket that a listener creates for a new connection.
///
/// This program runs whenever the kernel sets a socket's congestion state. The kernel first does so right after it has
/// created the child (`tcp_ca_openreq_child`). The child is then in SYN_RECV, and both addresses are known.
///
/// The child is tracked from here on, and is reported when it becomes ESTABLISHED. Tracking must begin this early,
/// because the kernel sometimes skips the program `inet_sock_set_state` for that state change. If the child were not
/// tracked yet, later hooks would mistake it for a socket that was opened before the probes started.
#[btf_tracepoint(function = "tcp_cong_state_set")]
pub fn tcp_cong_state_set(ctx: BtfTracePointContext) -> i32 {
    if is_idle() {
        return 0;
    }
    let Some(sk) = Sock::new(ctx.arg(0)) else { return 0 };
    if i32::from(sk.state()) != SYN_RECV {
        return 0;
    }
    let Some(tcp) = sk.as_tcp() else { return 0 };
    let cookie = live_sockets::cookie_of(sk);
    // Skip a socket that is already tracked: it comes from connect(2), or has reached this tracepoint before.
    if live_sockets::find(cookie).is_some() {
        return 0;
    }
    let mut place = MaybeUninit::uninit();
    let socket = TrackedSocket::zeroed(&mut place);
    if socket.adopt(sk, tcp.local_port()) {
        socket.from_listener = 1;
        // If the maps of tracked sockets have no room, `report_accept` tries again. If that fails too, `report_accept`
        // counts the socket as untracked.
        let _ = live_sockets::insert(cookie, socket);
    } else {
        live_sockets::remember_out_of_scope(cookie);
    }
    0
}

/// Runs when a socket is destroyed. If the socket is still tracked, its close was not reported: the kernel skipped
/// `inet_sock_set_state`, or the ring was full.
#[btf_tracepoint(function = "tcp_destroy_sock")]
pub fn tcp_destroy_sock(ctx: BtfTracePointContext) -> i32 {
    if is_idle() {
        return 0;
    }
    let Some(sk) = Sock::new(ctx.arg(0)) else { return 0 };
    let cookie = sk.existing_cookie();
    if cookie == 0 || live_sockets::find(cookie).is_none() {
        return 0;
    }
    let Some(tcp) = sk.as_tcp() else { return 0 };
    connection::report_close(cookie, sk, tcp, connection::CLOSE_WAS_SKIPPED);
    0
}

#[btf_tracepoint(function = "tcp_receive_reset")]
pub fn tcp_receive_reset(ctx: BtfTracePointContext) -> i32 {
    mark_reset(&ctx, |socket| socket.reset_received = 1);
    0
}

/// Runs when the kernel sends a RST. The socket argument is NULL if the RST answers a segment that matches no socket.
#[btf_tracepoint(function = "tcp_send_reset")]
pub fn tcp_send_reset(ctx: BtfTracePointContext) -> i32 {
    mark_reset(&ctx, |socket| socket.reset_sent = 1);
    0
}

/// Records a reset in the socket's entry in `live_sockets`, where `report_close` later reads it. A socket without an
/// entry is adopted first.
#[inline(always)]
fn mark_reset(ctx: &BtfTracePointContext, mark: impl Fn(&mut TrackedSocket)) {
    if is_idle() {
        return;
    }
    let Some(sk) = Sock::new(ctx.arg(0)) else { return };
    let state = i32::from(sk.state());
    let cookie = live_sockets::cookie_of(sk);
    if let Some(socket) = live_sockets::find(cookie).or_else(|| live_sockets::find_older(sk.address())) {
        return mark(socket);
    }
    // Do not adopt a socket in one of these states. A socket in LISTEN sends a RST only to answer a stray segment, and
    // stays open. A socket in CLOSE was already reported as closed. In SYN_SENT, a socket without an entry is normally
    // out of scope.
    if state == LISTEN || state == CLOSE || state == SYN_SENT {
        return;
    }
    let Some(tcp) = sk.as_tcp() else { return };
    let mut place = MaybeUninit::uninit();
    let socket = TrackedSocket::zeroed(&mut place);
    if socket.adopt(sk, tcp.local_port()) {
        mark(socket);
        live_sockets::track(ctx, cookie, socket);
    }
}

/// Reports an unanswered SYN while the connect is still pending: at the first retransmission (after 1 s) and at the
/// third (after 3 s, or after 7 s on kernels older than 6.5). The other retransmissions would add no information.
///
/// Also reports an established socket that hangs.
#[btf_tracepoint(function = "tcp_retransmit_skb")]
pub fn tcp_retransmit_skb(ctx: BtfTracePointContext) -> i32 {
    if is_idle() {
        return 0;
    }
    let Some(sk) = Sock::new(ctx.arg(0)) else { return 0 };
    let state = i32::from(sk.state());
    if state != SYN_SENT && state != ESTABLISHED {
        return 0;
    }
    let cookie = live_sockets::cookie_of(sk);
    let Some(tcp) = sk.as_tcp() else { return 0 };
    let Some(socket) = live_sockets::find(cookie).or_else(|| live_sockets::find_older(sk.address())) else { return 0 };
    if state == ESTABLISHED {
        report_stall(socket, tcp);
        return 0;
    }
    // The cgroup program `first_bytes_sent` has noted the first SYN, unless it is not attached.
    scope::note_syn(tcp.snd_una());
    socket.syn_retransmits = socket.syn_retransmits.saturating_add(1);
    if socket.syn_retransmits == 1 || socket.syn_retransmits == 3 {
        sk.read_addresses(tcp.local_port(), &mut socket.info);
        let at = ring::now();
        let (count, client_isn) = (u32::from(socket.syn_retransmits), tcp.snd_una());
        let body = SynRetransmitBody { since: socket.since, count, client_isn };
        EventContext { at, cookie, socket: &socket.info }.emit(kind::SYN_RETRANSMIT, body);
    }
    0
}

/// Reports a retransmission if the peer has acknowledged nothing for two seconds. With the usual timers, the first such
/// retransmission comes three seconds after the payload. The intervals double, so a stall causes about ten events.
#[inline(always)]
fn report_stall(socket: &mut TrackedSocket, tcp: TcpSock) {
    const MIN_TICKS: u32 = 1900;
    const MAX_RETRANSMITS: u32 = 64;
    let at = ring::now();
    let (now, sequence) = (to_ticks(at), tcp.snd_una());
    if socket.stall.since == 0 || socket.stall.sequence != sequence {
        socket.stall = Stall { sequence, since: now, segments_received: tcp.segments_received(), retransmits: 0 };
    }
    let Stall { since, segments_received, retransmits, .. } = socket.stall;
    socket.stall.retransmits = retransmits.saturating_add(1);
    let lasted = now.wrapping_sub(since);
    if lasted >= MIN_TICKS && retransmits < MAX_RETRANSMITS {
        let heard = tcp.segments_received().wrapping_sub(segments_received);
        let (unacknowledged, retransmits) = (tcp.unacknowledged(), retransmits + 1);
        let body = StallBody { lasted, unacknowledged, retransmits, heard, dialogue: socket.dialogue };
        EventContext { at, cookie: socket.cookie, socket: &socket.info }.emit(kind::STALL, body);
    }
}

/// Records the ICMP error that answers a SYN (trap 23).
///
/// If the error arrives while connect(2) holds the socket's lock, the kernel stores the error only in `sk_err_soft` and
/// in the error queue. When the application later fetches the error by SO_ERROR and closes the socket, no trace of the
/// error is left. So this program reads the errno from the queue at once.
#[btf_tracepoint(function = "inet_sk_error_report")]
pub fn inet_sk_error_report(ctx: BtfTracePointContext) -> i32 {
    if is_idle() {
        return 0;
    }
    let Some(sk) = Sock::new(ctx.arg(0)) else { return 0 };
    if i32::from(sk.state()) != SYN_SENT {
        return 0;
    }
    let cookie = sk.existing_cookie();
    if cookie != 0
        && let Some(socket) = live_sockets::find(cookie)
    {
        socket.icmp_error = sk.queued_error() as u8;
    }
    0
}
