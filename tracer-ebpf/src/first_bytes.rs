//! The eBPF programs on the packets of pods. They report the first payload of each socket in each direction, and pass all
//! payload on to the module `dialogue`.
//!
//! Both programs let every packet pass. They also notice what other hooks miss: sockets whose opening was not reported
//! (see the module `connection`), and SYNs that a full accept queue rejects (see the module `drops`).
//!
//! The kernel's own work on a packet empties the processor's caches, so each jump to distant code is slow. So a program has
//! only the code for a usual later packet, and calls a function for all others.

use core::mem::MaybeUninit;

use aya_ebpf::EbpfContext;
use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::generated::bpf_get_socket_cookie;
use aya_ebpf::macros::cgroup_skb;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::protocol;
use tracer_common::direction::{self, CONTINUED};
use tracer_common::{DialBody, FirstBytesBody, MAX_FIRST_BYTES, kind, tcp_flags};

use crate::connection::{self, EarlyPayload, TriggerPacket};
use crate::kernel_structs::tcp_state::{CLOSE, ESTABLISHED, FIN_WAIT1, LISTEN, SYN_SENT};
use crate::kernel_structs::{Sock, read_thread_id};
use crate::live_sockets::{self, HTTP2_PREFACE_READ, NewSocket, PAYLOAD_DONE, TrackedSocket};
use crate::packet::{FirstBytesRecord, RawPacket, TcpSegment, packet_socket, read_words, socket_state, starts_http2};
use crate::ring::{self, EventContext};
use crate::{closing, dialogue, dials, dns, drops, is_idle, older, scope};

const PASS: i32 = 1;

/// The `TrackedSocket::payload_state` in which one more HTTP/2 segment will be reported. In all, the probes report the
/// connection preface and up to four further segments.
///
/// The goal is to capture the first HEADERS frame. Up to three segments can come between the preface and this frame:
/// SETTINGS, the acknowledgement of the peer's SETTINGS, and the PING by which a gRPC server measures the bandwidth.
const HTTP2_LAST_SEGMENT: u8 = HTTP2_PREFACE_READ + 3;

/// In the ring buffer, a `first bytes` event has one of three payload sizes: `SMALL`, `MEDIUM` and `MAX_FIRST_BYTES`.
/// The sizes are fixed, because the verifier needs constants. The two smaller sizes save space in the ring: a
/// ClientHello is large, but nearly every HTTP head and plaintext greeting is small.
const SMALL: usize = 128;
const MEDIUM: usize = 640;

#[cgroup_skb(egress)]
pub fn first_bytes_sent(ctx: SkBuffContext) -> i32 {
    if !is_idle() && !follow_usual(&ctx, direction::SENT) && follow_sent(ctx.raw()) != 0 {
        dns::jump_to_sent(&ctx);
    }
    PASS
}

#[cgroup_skb(ingress)]
pub fn first_bytes_received(ctx: SkBuffContext) -> i32 {
    if !is_idle() && !follow_usual(&ctx, direction::RECEIVED) && follow_received(ctx.raw()) != 0 {
        dns::jump_to_received(&ctx);
    }
    PASS
}

/// Handles an acknowledgement, or the next payload of a socket whose first bytes are reported. Returns false, and changes
/// nothing, for any other packet.
#[inline(always)]
fn follow_usual(ctx: &SkBuffContext, direction: u32) -> bool {
    let Some(segment) = TcpSegment::parse_linear(ctx) else { return false };
    let is_control = segment.flags & (tcp_flags::SYN | tcp_flags::FIN | tcp_flags::RST) != 0;
    if is_control || segment.length == 0 && (direction == direction::RECEIVED || socket_state(ctx) != ESTABLISHED) {
        return !is_control;
    }
    if dns::has_ports(direction, (segment.source_port, segment.destination_port)) {
        return false;
    }
    let Some(socket) = live_sockets::find(packet_cookie(ctx)) else { return false };
    let (index, dialogue) = ((direction & 1) as usize, &socket.dialogue);
    if socket.opened == 0 || direction == direction::SENT && dialogue.wire_ports != segment.ports() {
        return false;
    } else if segment.length == 0 {
        return true;
    }
    let is_next = socket.payload_state[index] == PAYLOAD_DONE
        && dialogue.first_turns[index] != 0
        && dialogue.protocol != protocol::UNKNOWN
        && socket.reader.expected[index] == segment.sequence;
    if is_next {
        dialogue::follow_next_payload(ctx, socket, segment.payload(), direction);
    }
    is_next
}

/// Returns 1 if the packet may be a DNS message.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn follow_sent(packet: *mut __sk_buff) -> u32 {
    let ctx = &SkBuffContext::from_raw(packet);
    if let Some(segment) = TcpSegment::parse(ctx) {
        note_sent(ctx, segment);
    }
    dns::may_be_message(ctx, direction::SENT).into()
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn follow_received(packet: *mut __sk_buff) -> u32 {
    let ctx = &SkBuffContext::from_raw(packet);
    if let Some(segment) = TcpSegment::parse(ctx) {
        note_received(ctx, segment);
    }
    dns::may_be_message(ctx, direction::RECEIVED).into()
}

#[inline(always)]
fn note_sent(ctx: &SkBuffContext, segment: TcpSegment) {
    // Most packets of short connections have no payload, and need no lookup. The exceptions are the SYN, the first FIN, a
    // RST before the close, and the last ACK of a handshake whose `connect` event was not reported.
    if segment.flags & (tcp_flags::SYN | tcp_flags::ACK) == tcp_flags::SYN {
        note_syn(ctx, segment);
        if segment.length == 0 {
            return;
        }
    } else if segment.length == 0 {
        let (state, wanted) =
            (socket_state(ctx), if segment.flags & tcp_flags::FIN == 0 { ESTABLISHED } else { FIN_WAIT1 });
        if segment.flags & tcp_flags::RST != 0 {
            return note_reset(ctx, state, direction::SENT);
        }
        if state != wanted {
            return;
        }
    }
    let cookie = packet_cookie(ctx);
    let other = || find_other(ctx, cookie, segment, segment.length);
    let Some(socket) = live_sockets::find(cookie).or_else(other) else { return };
    if socket.is_opening() && (segment.length != 0 || segment.flags & tcp_flags::FIN == 0) {
        let packet = match segment.length {
            0 => TriggerPacket::SentWithoutPayload,
            payload => TriggerPacket::Sent { payload },
        };
        recover_connect(ctx, socket, packet);
    }
    dialogue::follow_ports(&mut socket.dialogue, segment);
    follow(ctx, socket, segment, direction::SENT);
}

#[inline(always)]
fn note_received(ctx: &SkBuffContext, segment: TcpSegment) {
    if segment.length == 0 && segment.flags & (tcp_flags::SYN | tcp_flags::FIN | tcp_flags::RST) == 0 {
        return;
    }
    let state = socket_state(ctx);
    if state == LISTEN {
        if segment.flags & tcp_flags::SYN != 0 {
            scope::note_heard_syn(segment.sequence);
            drops::report_listen_overflow(ctx, packet_socket(ctx).cast());
        }
        if segment.length != 0 {
            EarlyPayload::store(ctx, segment);
        }
    } else if segment.flags & tcp_flags::RST != 0 {
        note_reset(ctx, state, direction::RECEIVED);
    } else if segment.length != 0 || state == ESTABLISHED {
        let cookie = packet_cookie(ctx);
        if let Some(socket) = live_sockets::find(cookie).or_else(|| find_other(ctx, cookie, segment, 0)) {
            if socket.is_opening() && segment.length != 0 {
                recover_connect(ctx, socket, TriggerPacket::Received);
            }
            follow(ctx, socket, segment, direction::RECEIVED);
        }
    }
}

/// Keeps what a late report of a failed connect needs. NAT may have changed the packet's port, but not the socket's.
#[inline(always)]
fn note_syn(ctx: &SkBuffContext, segment: TcpSegment) {
    let cookie = packet_cookie(ctx);
    // An entry with another sequence number is from an earlier connect(2) on this socket.
    let sequence = live_sockets::find(cookie).map(|socket| socket.next_sequence[direction::SENT as usize]);
    if sequence.is_none_or(|known| known != 0 && known != segment.sequence) {
        adopt_connecting(ctx.raw(), cookie);
    }
    if let Some(socket) = live_sockets::find(cookie) {
        if segment.length == 0 {
            scope::note_sent_syn(segment.sequence, socket.is_quiet);
        }
        socket.next_sequence[direction::SENT as usize] = segment.sequence;
        let sk = packet_socket(ctx);
        if !sk.is_null() {
            // SAFETY: the verifier rewrites this into a checked load.
            socket.info.local_port = unsafe { (*sk).src_port } as u16;
        }
    }
}

/// Starts to track the sender of a SYN whose connect has no entry, in case the kernel has skipped its change to SYN_SENT.
/// The kernel may skip all its other changes too, and its dial would then look like a connect that failed before the SYN.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn adopt_connecting(packet: *mut __sk_buff, cookie: u64) -> u32 {
    let Some(sk) = Sock::from_cgroup_context(packet_socket(&SkBuffContext::from_raw(packet)).cast()) else { return 0 };
    let (tcp, mut dialled) = (sk.into_tcp(), DialBody { address: [0; 2], port: 0, has_failed: 0 });
    dials::take_dial(cookie, &raw mut dialled);
    // Only the first SYN has the time and the thread of its connect.
    let is_first = i32::from(sk.state()) == SYN_SENT && tcp.segments_sent() == 1;
    if !is_first || scope::is_known_outside(sk) {
        return 0;
    }
    if let Some(previous) = live_sockets::find_socket(sk) {
        closing::report_late(previous);
        live_sockets::forget(previous);
    }
    let mut place = MaybeUninit::uninit();
    let (new, true) = NewSocket::read(&mut place, sk, tcp.local_port()) else { return 0 };
    let Some(socket) = new.insert(cookie) else { return 0 };
    connection::track_connecting(socket, read_thread_id(), &dialled);
    1
}

#[inline(always)]
fn note_reset(ctx: &SkBuffContext, state: i32, direction: u32) {
    if state == CLOSE {
        return;
    }
    let cookie = packet_cookie(ctx);
    if let Some(socket) = live_sockets::find(cookie) {
        // Without its opening, the reset of an open socket would look like a refusal.
        if direction == direction::RECEIVED && socket.is_opening() {
            recover_connect(ctx, socket, TriggerPacket::Received);
        }
        *if direction == direction::SENT { &mut socket.reset_sent } else { &mut socket.reset_received } = 1;
        socket.closed_at = ring::now();
    }
}

/// Handles a segment of a tracked socket.
#[inline(always)]
fn follow(ctx: &SkBuffContext, socket: &mut TrackedSocket, segment: TcpSegment, direction: u32) {
    if segment.length != 0 {
        report_payload(ctx, socket, segment, direction);
        dialogue::follow_payload(ctx, socket, segment, direction);
    }
    if segment.flags & tcp_flags::FIN != 0 {
        dialogue::follow_fin(socket, segment, direction);
    }
}

/// Looks for a socket that has no entry under its cookie. The probes start to track it if its accept was missed, or if the
/// segment has payload or a FIN. `sending` is the length of a sent segment.
///
/// A received segment comes without the socket's lock, so it can race with the close. The scan for closed sockets then removes
/// the entry.
#[inline(always)]
fn find_other(
    ctx: &SkBuffContext,
    cookie: u64,
    segment: TcpSegment,
    sending: u32,
) -> Option<&'static mut TrackedSocket> {
    if live_sockets::is_skipped(cookie) {
        return None;
    }
    let sk = tcp_socket(ctx)?;
    let older = live_sockets::find_older(sk.address());
    if older.is_some() {
        return older;
    } else if segment.length == 0
        && segment.flags & tcp_flags::FIN == 0
        && !connection::is_fresh_child(sk.into_tcp(), 0)
    {
        return None;
    }
    connection::adopt_open(cookie, sk, sending);
    live_sockets::find(cookie)
}

#[inline(always)]
fn packet_cookie(ctx: &SkBuffContext) -> u64 {
    // SAFETY: the helper takes the program's own context.
    unsafe { bpf_get_socket_cookie(ctx.as_ptr()) }
}

#[inline(always)]
fn recover_connect(ctx: &SkBuffContext, socket: &mut TrackedSocket, packet: TriggerPacket) {
    if let Some(sk) = tcp_socket(ctx) {
        connection::recover_connect(socket, sk, packet);
    }
}

#[inline(always)]
fn tcp_socket(ctx: &SkBuffContext) -> Option<Sock> {
    Sock::from_cgroup_context(packet_socket(ctx).cast())
}

/// Reports the payload of a packet if it is the first payload in this direction, or may contain the first HEADERS frame
/// of HTTP/2. On an older socket, the next HTTP/1 request takes its place. For all later packets, the function returns after one comparison.
#[inline(always)]
fn report_payload(ctx: &SkBuffContext, socket: &mut TrackedSocket, segment: TcpSegment, direction: u32) {
    let index = (direction & 1) as usize;
    let state = socket.payload_state[index];
    if state == PAYLOAD_DONE {
        return;
    }
    let is_wanted = if socket.opened == 0 {
        older::is_request(ctx, socket, segment, direction)
    } else {
        // Skip TCP keep-alives, and segments that are repeated or out of order.
        segment.sequence == socket.next_sequence[index]
    };
    if !is_wanted {
        return;
    }
    socket.payload_state[index] = match state {
        0 if read_words(ctx, segment.offset, 9).is_some_and(starts_http2) => HTTP2_PREFACE_READ,
        HTTP2_PREFACE_READ..HTTP2_LAST_SEGMENT => state + 1,
        _ => PAYLOAD_DONE,
    };
    socket.next_sequence[index] = segment.sequence.wrapping_add(segment.length);
    let direction = if state < HTTP2_PREFACE_READ { direction } else { direction | CONTINUED };
    let context = EventContext { at: ring::now(), cookie: socket.cookie, socket: &socket.info };
    if segment.length <= SMALL as u32 {
        emit_payload::<SMALL>(ctx, &context, segment, direction);
    } else if segment.length <= MEDIUM as u32 {
        emit_payload::<MEDIUM>(ctx, &context, segment, direction);
    } else {
        emit_payload::<MAX_FIRST_BYTES>(ctx, &context, segment, direction);
    }
}

#[inline(always)]
fn emit_payload<const N: usize>(ctx: &SkBuffContext, context: &EventContext<'_>, segment: TcpSegment, direction: u32) {
    context.emit_with::<FirstBytesRecord<N>>(kind::FIRST_BYTES, |record| {
        // SAFETY: `record` points at a reserved record of this very type; `copy` writes at most N bytes into `bytes`.
        unsafe {
            context.write_header(&raw mut (*record).event.header, kind::FIRST_BYTES);
            match segment.payload().copy::<N>(ctx, (&raw mut (*record).bytes).cast()) {
                Some(length) => {
                    (&raw mut (*record).event.body).write(FirstBytesBody { direction, length });
                    true
                }
                None => false,
            }
        }
    });
}
