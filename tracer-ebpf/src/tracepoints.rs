//! The programs on the tracepoints of TCP sockets. The program on `kfree_skb` is in `drops`.

use core::mem::MaybeUninit;

use aya_ebpf::helpers::bpf_get_current_pid_tgid;
use aya_ebpf::macros::btf_tracepoint;
use aya_ebpf::programs::BtfTracePointContext;
use tracer_common::budget::shed;
use tracer_common::dialogue::StallBody;
use tracer_common::{ASSIGNED_COOKIE, DialBody, SynRetransmitBody, kind};

use crate::answers::to_ticks;
use crate::kernel_structs::tcp_state::{CLOSE, ESTABLISHED, LISTEN, SYN_RECV, SYN_SENT};
use crate::kernel_structs::{Sock, TcpSock};
use crate::live_sockets::{self, Entry, NewSocket, Stall, TrackedSocket};
use crate::ring::{self, EventContext};
use crate::untracked::{self, note_untracked};
use crate::{budget, closing, connection, dials, is_idle, scope};

/// Runs for every state change of a TCP socket. This program reports that connections open, fail or close.
#[btf_tracepoint(function = "inet_sock_set_state")]
pub fn inet_sock_set_state(ctx: BtfTracePointContext) -> i32 {
    if let Some(change) = relevant_change(&ctx)
        && !is_idle()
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
    #[inline(always)]
    fn begins_socket(self, known: &TrackedSocket) -> bool {
        matches!(self, Self::Connecting) || matches!(self, Self::Accepted) && known.cookie & ASSIGNED_COOKIE != 0
    }

    /// Calls the function that handles this change. Each of these functions is called in one place only: they are
    /// inlined, so a second call would give the verifier a second copy to check.
    #[inline(always)]
    fn handle(self, ctx: &BtfTracePointContext) {
        let Some(sk) = Sock::new(ctx.arg(0)) else { return };
        let known = live_sockets::find_socket(sk);
        let mut dialled = DialBody { address: [0; 2], port: 0, has_failed: 0 };
        // If the kernel has skipped the change to SYN_SENT and a firewall has dropped the SYN, the dial is still there.
        if (known.is_none() || matches!(self, Self::Connecting)) && sk.existing_cookie() != 0 {
            dials::take_dial(sk.existing_cookie(), &raw mut dialled);
        }
        if known.is_none() && scope::is_known_outside(sk) {
            return;
        }
        let Some(tcp) = sk.as_tcp() else { return };
        connection::note_start(false);
        let socket = match (self, known) {
            // The end of an earlier connect(2) on this socket was not reported, or that of an older socket at this address.
            (_, Some(previous)) if self.begins_socket(previous) => {
                closing::report_late(previous);
                live_sockets::forget(previous);
                None
            }
            // If the kernel creates two sockets for one handshake, both have the cookie of the connection request.
            (_, Some(other)) if other.address != sk.address() => return,
            // A listener's child that failed before its handshake was complete. It was never reported.
            (Self::Closed { from: SYN_RECV }, None) => return,
            (_, known) => known,
        };
        let (socket, entry) = if let Some(socket) = socket {
            (socket, Entry::Known)
        } else {
            let mut place = MaybeUninit::uninit();
            let (new, true) = NewSocket::read(&mut place, sk, tcp.local_port()) else { return };
            // An untracked socket got its cookie at its start. An older one that was idle has none.
            if matches!(self, Self::Closed { from } if from != SYN_SENT) && sk.existing_cookie() != 0 {
                note_untracked(&raw mut new.info, untracked::LEFT);
            }
            let (cookie, is_closed) = (live_sockets::cookie_of(sk), matches!(self, Self::Closed { .. }));
            let inserted = if is_closed { None } else { new.insert(cookie) };
            let entry = if inserted.is_some() { Entry::New } else { Entry::Spare };
            let Some(socket) = inserted.or_else(|| new.spare(cookie)) else { return };
            (socket, entry)
        };
        // A connect is counted when it begins.
        if entry == Entry::Spare && matches!(self, Self::Connecting | Self::Accepted) {
            live_sockets::count_untracked(ctx);
            connection::note_start(true);
        }
        if entry == Entry::Spare && matches!(self, Self::Connected | Self::Accepted) {
            note_untracked(&raw mut socket.info, untracked::OPENED);
        }
        match self {
            Self::Connecting if entry == Entry::Spare => {}
            Self::Connecting => connection::track_connecting(socket, bpf_get_current_pid_tgid() as u32, &dialled),
            Self::Accepted if entry != Entry::Known => connection::report_accept(socket, entry, tcp),
            // A connect looks like an accept if both sides connect at the same time, or if a socket connects to itself.
            Self::Connected | Self::Accepted => connection::report_connect(socket, entry, sk, tcp),
            Self::Closed { from } => closing::report_close(socket, entry, sk, tcp, from),
        }
    }
}

/// Keeps the error of a failed connect for `closing::report_late`. The application fetches it long before a scan.
#[btf_tracepoint(function = "inet_sk_error_report")]
pub fn inet_sk_error_report(ctx: BtfTracePointContext) -> i32 {
    if let Some(sk) = Sock::new(ctx.arg(0))
        && let cookie @ 1.. = sk.existing_cookie()
        && let error @ 1.. = sk.error()
        && !is_idle()
        && let Some(socket) = live_sockets::find(cookie)
        && socket.is_opening()
    {
        socket.connect_error = error as u16;
    }
    0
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
    let Some(socket) = live_sockets::find_socket(sk) else { return 0 };
    let Some(tcp) = sk.as_tcp() else { return 0 };
    if state == ESTABLISHED {
        report_stall(socket, tcp);
        return 0;
    }
    socket.syn_retransmits = socket.syn_retransmits.saturating_add(1);
    sk.read_addresses(tcp.local_port(), &mut socket.info);
    if matches!(socket.syn_retransmits, 1 | 3) && budget::admit(socket, shed::OTHER_FAILURES) {
        let at = ring::now();
        let (count, client_isn) = (u32::from(socket.syn_retransmits), tcp.snd_una());
        let body = SynRetransmitBody { since: socket.since, count, client_isn };
        EventContext { at, cookie: socket.cookie, socket: &socket.info }.emit(kind::SYN_RETRANSMIT, body);
    }
    // The cgroup program `first_bytes_sent` does the same, unless it is not attached.
    scope::note_sent_syn(tcp.snd_una(), socket.is_quiet);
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
    if lasted >= MIN_TICKS && retransmits < MAX_RETRANSMITS && budget::admit(socket, shed::OTHER_FAILURES) {
        let heard = tcp.segments_received().wrapping_sub(segments_received);
        let (unacknowledged, retransmits) = (tcp.unacknowledged(), retransmits + 1);
        let body = StallBody { lasted, unacknowledged, retransmits, heard, dialogue: socket.dialogue };
        EventContext { at, cookie: socket.cookie, socket: &socket.info }.emit(kind::STALL, body);
    }
}
