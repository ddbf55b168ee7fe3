//! Reports that a socket has closed, or that its connect has failed.
//!
//! The event of a close is *late* if the ring was tight, or if the kernel skipped the program on `inet_sock_set_state`.
//! The socket's entry then stays, and a scan reports the close from what the entry has.

use tracer_common::budget::shed;
use tracer_common::close_flags::{
    FIRST_FIN_RECEIVED, FIRST_FIN_SENT, RESET_RECEIVED, RESET_SENT, TIMED_OUT, UNREAD, UNSEEN,
};
use tracer_common::dialogue::{TICK_SHIFT, answer_part};
use tracer_common::direction::{RECEIVED, SENT};
use tracer_common::{ASSIGNED_COOKIE, CloseBody, ConnectBody, Event, connect_flags, counter, kind};

use crate::answers::{open_requests, ticks_since, to_ticks};
use crate::kernel_structs::tcp_state::{
    CLOSE_WAIT, CLOSING, ESTABLISHED, FIN_WAIT1, FIN_WAIT2, LAST_ACK, SYN_RECV, SYN_SENT,
};
use crate::kernel_structs::{Sock, TcpSock, has_cookie_at, read_connect_error};
use crate::live_sockets::{self, DEFERRED, Entry, TrackedSocket, argument};
use crate::ring::{self, EventContext};
use crate::{budget, connection};

const EPIPE: u32 = 32;
const ECONNABORTED: u32 = 103;
const ECONNRESET: u32 = 104;
const ETIMEDOUT: u32 = 110;
const ECONNREFUSED: u32 = 111;
const EHOSTUNREACH: u32 = 113;

/// Handles the change from the state `from` to CLOSE.
#[inline(always)]
pub fn report_close(socket: &mut TrackedSocket, entry: Entry, sk: Sock, tcp: TcpSock, from: i32) {
    if socket.opened == 0 {
        sk.read_addresses(tcp.local_port(), &mut socket.info);
    }
    if matches!(from, SYN_SENT | SYN_RECV) {
        socket.next_sequence[SENT as usize] = tcp.snd_una();
        let (error, is_icmp) = read_connect_error(socket.address);
        report_failed_connect(socket, error, error == ECONNREFUSED && !is_icmp);
    } else {
        if socket.is_opening() {
            // The time of the opening is unknown, so no latency is reported.
            connection::emit_recovered_connect(socket, tcp, ring::now(), 0);
            socket.since = 0;
        }
        let flags = read_close_flags(socket, sk, tcp, from);
        if is_wanted(socket, flags) {
            // A received FIN counts as one byte in `bytes_received`.
            let received = tcp.bytes_received().saturating_sub(u64::from(sk.has_received_fin()));
            (socket.reader.bytes, socket.closed_at) = ([tcp.bytes_sent(), received], ring::now());
            // An entry without the kernel's cookie cannot stay. Its key is an address that the kernel will reuse.
            let can_stay = entry != Entry::Spare && socket.cookie & ASSIGNED_COOKIE == 0;
            let can_wait = can_stay && budget::is_ring_tight();
            if (can_wait || !emit_close(socket, flags)) && can_stay {
                socket.close_flags = flags | DEFERRED;
                return;
            }
        }
    }
    if entry != Entry::Spare {
        live_sockets::forget(socket);
    }
}

#[inline(always)]
fn read_close_flags(socket: &TrackedSocket, sk: Sock, tcp: TcpSock, from: i32) -> u32 {
    // A socket that sends the first FIN enters FIN_WAIT1, and one that receives it enters CLOSE_WAIT. From there, the
    // two paths to CLOSE have no state in common. So `from` shows which side sent the first FIN.
    let fin = match from {
        FIN_WAIT1 | FIN_WAIT2 | CLOSING => FIRST_FIN_SENT,
        CLOSE_WAIT | LAST_ACK => FIRST_FIN_RECEIVED,
        _ => 0,
    };
    let sent = if socket.reset_sent == 0 { 0 } else { RESET_SENT };
    // The kernel sets the error before it changes the state, and wakes the application afterwards.
    fin | match sk.error() {
        ECONNRESET | EPIPE => RESET_RECEIVED,
        ECONNABORTED => RESET_SENT,
        // After an ICMP error, the kernel reports that error instead of the timeout.
        ETIMEDOUT | EHOSTUNREACH => TIMED_OUT | sent,
        // An application that reads at this moment has fetched the error.
        0 if socket.reset_received != 0 && ring::now() - socket.closed_at < 1 << TICK_SHIFT => RESET_RECEIVED,
        // The socket goes straight to CLOSE without an error, so this side aborts the connection. The kernel sends the
        // RST only after this state change. FIN_WAIT2 -> CLOSE is a healthy active close (trap 2).
        0 if sent == 0 && matches!(from, ESTABLISHED | CLOSE_WAIT | FIN_WAIT1) => {
            let unread = tcp.rcv_nxt().wrapping_sub(tcp.copied_seq()).wrapping_sub(sk.has_received_fin().into()) as i32;
            RESET_SENT | if from != FIN_WAIT1 && unread > 0 { UNREAD } else { 0 }
        }
        _ => sent,
    }
}

#[inline(always)]
fn is_wanted(socket: &mut TrackedSocket, flags: u32) -> bool {
    socket.is_quiet == 0 || may_have_failed(socket, flags) && budget::admit(socket, shed::OTHER_FAILURES)
}

/// Returns whether the engine could find a failure in this close. That is a cheap and generous form of its own rules.
#[inline(always)]
fn may_have_failed(socket: &TrackedSocket, flags: u32) -> bool {
    let dialogue = &socket.dialogue;
    let is_unanswered = dialogue.speaker != RECEIVED as u8 + 1 && flags & FIRST_FIN_RECEIVED != 0;
    let is_ended_by_server = socket.from_listener == 0 && (flags & RESET_RECEIVED != 0 || is_unanswered);
    let is_unfinished = dialogue.answer_part != answer_part::NONE || open_requests(dialogue) != 0;
    let is_astray = dialogue.crossing | dialogue.ports_changed != 0;
    flags & TIMED_OUT != 0 || is_ended_by_server || is_unfinished || is_astray
}

/// Returns false if the ring is full.
#[inline(always)]
fn emit_close(socket: &TrackedSocket, flags: u32) -> bool {
    let context = EventContext { at: socket.closed_at, cookie: socket.cookie, socket: &socket.info };
    context.emit_with::<Event<CloseBody>>(kind::CLOSE, |event| {
        // SAFETY: `event` points at a reserved record of this very type.
        unsafe {
            context.write_header(&raw mut (*event).header, kind::CLOSE);
            let (body, [sent, received]) = (&raw mut (*event).body, socket.reader.bytes);
            ((*body).opened, (*body).sent, (*body).received) = (socket.opened, sent, received);
            ((*body).flags, (*body).padding) = (flags, 0);
            ring::copy_words(&socket.dialogue, &raw mut (*body).dialogue);
        }
        true
    })
}

/// `next_sequence` has the sequence number of the SYN.
#[inline(always)]
fn report_failed_connect(socket: &mut TrackedSocket, error: u32, is_reset: bool) {
    // A connect that the budget has paid for is described whole.
    if socket.is_quiet == 0 || budget::admit(socket, shed::FAILED_CONNECTS) {
        let flags = connect_flags::FAILED | if is_reset { connect_flags::RESET_RECEIVED } else { 0 };
        let client_isn = socket.next_sequence[SENT as usize];
        let body = ConnectBody { since: socket.since, client_isn, server_isn: 0, flags, error };
        EventContext { at: ring::now(), cookie: socket.cookie, socket: &socket.info }.emit(kind::CONNECT, body);
    }
}

/// Returns whether a packet or a state change has shown that the socket is about to close.
#[inline(always)]
pub fn is_ending(socket: &TrackedSocket) -> bool {
    socket.close_flags != 0 || socket.dialogue.fin_direction | socket.reset_received | socket.reset_sent != 0
}

/// Reports the end of a socket that is closed but still has its entry. Returns 0 if the ring is full.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn report_late(socket: *mut TrackedSocket) -> u32 {
    let Some(socket) = argument(socket) else { return 0 };
    ring::increment(counter::RECOVERED);
    if socket.close_flags != 0 {
        return emit_close(socket, socket.close_flags & !DEFERRED).into();
    }
    let (now, mut flags) = (ring::now(), UNSEEN);
    if socket.is_opening() {
        let is_there = has_cookie_at(socket.address, socket.cookie);
        let (error, _) = if is_there { read_connect_error(socket.address) } else { (0, false) };
        let error = if error == 0 { socket.connect_error.into() } else { error };
        let is_reset = socket.reset_received != 0;
        // Only the SYN's packet shows its sequence number and the source port.
        if (is_reset || error != 0) && socket.next_sequence[SENT as usize] != 0 {
            report_failed_connect(socket, if is_reset { ECONNREFUSED } else { error }, is_reset);
            return 1;
        }
        ring::count_lost(kind::CONNECT);
    } else if socket.opened != 0 && !socket.is_unread() && is_ending(socket) {
        flags = match u32::from(socket.dialogue.fin_direction).checked_sub(1) {
            None => 0,
            Some(SENT) => FIRST_FIN_SENT,
            Some(_) => FIRST_FIN_RECEIVED,
        };
        flags |= if socket.reset_received != 0 { RESET_RECEIVED } else { u32::from(socket.reset_sent) * RESET_SENT };
    }
    if flags == UNSEEN {
        socket.closed_at = now;
    } else if socket.closed_at == 0 {
        // The close followed the first FIN and the last payload.
        let after_fin = ticks_since(socket.dialogue.fin_at, to_ticks(now));
        let has_spoken = socket.dialogue.spoke_at != 0;
        let last =
            if has_spoken { after_fin.min(ticks_since(socket.dialogue.spoke_at, to_ticks(now))) } else { after_fin };
        socket.closed_at = now - (u64::from(last) << TICK_SHIFT);
    }
    u32::from(!is_wanted(socket, flags) || emit_close(socket, flags))
}
