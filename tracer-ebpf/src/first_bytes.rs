//! The eBPF programs that are attached to the root cgroup. They report the first payload of each socket in each
//! direction, and pass all payload on to the module `dialogue`.
//!
//! Both programs let every packet pass. They see all packets of the node's sockets. So they also notice what other
//! hooks miss: sockets whose opening was not reported (see the module `connection`), and SYNs that a full accept queue
//! rejects (see the module `drops`).

use aya_ebpf::EbpfContext;
use aya_ebpf::bindings::bpf_sock;
use aya_ebpf::helpers::generated::bpf_get_socket_cookie;
use aya_ebpf::macros::cgroup_skb;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::direction::{self, CONTINUED};
use tracer_common::{FirstBytesBody, MAX_FIRST_BYTES, kind, tcp_flags};

use crate::connection::{self, EarlyPayload, TriggerPacket};
use crate::dialogue;
use crate::drops;
use crate::is_idle;
use crate::kernel_structs::Sock;
use crate::kernel_structs::tcp_state::{ESTABLISHED, FIN_WAIT1, LISTEN};
use crate::live_sockets::{self, HTTP2_PREFACE_READ, PAYLOAD_DONE, TrackedSocket};
use crate::packet::{FirstBytesRecord, TcpSegment, starts_http2};
use crate::ring::{self, EventContext};
use crate::scope;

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
    if is_idle() {
        return PASS;
    }
    let Some(segment) = TcpSegment::parse(&ctx) else { return PASS };
    // Most packets of short connections have no payload, and need no lookup. There are three exceptions: the SYN, the
    // first FIN, and the last ACK of a handshake whose `connect` event was not reported.
    if segment.length == 0 {
        if segment.flags & (tcp_flags::SYN | tcp_flags::ACK) == tcp_flags::SYN {
            if live_sockets::find(packet_cookie(&ctx)).is_some() {
                scope::note_syn(segment.sequence);
            }
            return PASS;
        }
        let wanted = if segment.flags & tcp_flags::FIN == 0 { ESTABLISHED } else { FIN_WAIT1 };
        if socket_state(&ctx) != wanted {
            return PASS;
        }
    }
    let cookie = packet_cookie(&ctx);
    let Some(socket) = live_sockets::find(cookie).or_else(|| find_other(&ctx, cookie, segment.length != 0)) else {
        return PASS;
    };
    if socket.is_opening() && (segment.length != 0 || segment.flags & tcp_flags::FIN == 0) {
        let packet = match segment.length {
            0 => TriggerPacket::SentWithoutPayload,
            payload => TriggerPacket::Sent { payload },
        };
        recover_opening(&ctx, cookie, socket, packet);
    }
    dialogue::follow_ports(&mut socket.dialogue, segment);
    follow(&ctx, socket, segment, direction::SENT);
    PASS
}

#[cgroup_skb(ingress)]
pub fn first_bytes_received(ctx: SkBuffContext) -> i32 {
    if is_idle() {
        return PASS;
    }
    let Some(segment) = TcpSegment::parse(&ctx) else { return PASS };
    if segment.length == 0 && segment.flags & (tcp_flags::SYN | tcp_flags::FIN) == 0 {
        return PASS;
    }
    let state = socket_state(&ctx);
    if state == LISTEN {
        drops::report_listen_overflow(&ctx, packet_socket(&ctx).cast());
        if segment.length != 0 {
            EarlyPayload::store(&ctx, segment);
        }
    } else if segment.length != 0 || state == ESTABLISHED {
        let cookie = packet_cookie(&ctx);
        if let Some(socket) = live_sockets::find(cookie).or_else(|| find_other(&ctx, cookie, false)) {
            if socket.is_opening() && segment.length != 0 {
                recover_opening(&ctx, cookie, socket, TriggerPacket::Received);
            }
            follow(&ctx, socket, segment, direction::RECEIVED);
        }
    }
    PASS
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

/// Looks for a socket that has no entry under its cookie, because it is older than the probes. If `may_adopt` is set,
/// the probes start to track an established socket that they do not know at all.
#[inline(always)]
fn find_other(ctx: &SkBuffContext, cookie: u64, may_adopt: bool) -> Option<&'static mut TrackedSocket> {
    if live_sockets::is_skipped(cookie) {
        return None;
    }
    let sk = tcp_socket(ctx)?;
    let older = live_sockets::find_older(sk.address());
    if older.is_some() || !may_adopt || i32::from(sk.state()) != ESTABLISHED {
        return older;
    }
    connection::adopt_sender(cookie, sk);
    live_sockets::find(cookie)
}

/// Returns the TCP state of the packet's socket, or 0 if the packet has no socket.
#[inline(always)]
fn socket_state(ctx: &SkBuffContext) -> i32 {
    let sk = packet_socket(ctx);
    // SAFETY: the socket is not NULL, and the verifier rewrites this into a checked load.
    if sk.is_null() { 0 } else { unsafe { (*sk).state as i32 } }
}

#[inline(always)]
fn packet_socket(ctx: &SkBuffContext) -> *mut bpf_sock {
    // SAFETY: the verifier rewrites this into a checked load of the context.
    unsafe { (*ctx.skb.skb).__bindgen_anon_2.sk }
}

#[inline(always)]
fn packet_cookie(ctx: &SkBuffContext) -> u64 {
    // SAFETY: the helper takes the program's own context.
    unsafe { bpf_get_socket_cookie(ctx.as_ptr()) }
}

#[inline(always)]
fn recover_opening(ctx: &SkBuffContext, cookie: u64, socket: &mut TrackedSocket, packet: TriggerPacket) {
    if let Some(sk) = tcp_socket(ctx) {
        connection::recover_opening(cookie, socket, sk, packet);
    }
}

#[inline(always)]
fn tcp_socket(ctx: &SkBuffContext) -> Option<Sock> {
    let sk = packet_socket(ctx);
    if sk.is_null() { None } else { Sock::from_cgroup_context(sk.cast()) }
}

/// Reports the payload of a packet if it is the first payload in this direction, or may contain the first HEADERS frame
/// of HTTP/2. For all later packets, the function returns after one comparison.
#[inline(always)]
fn report_payload(ctx: &SkBuffContext, socket: &mut TrackedSocket, segment: TcpSegment, direction: u32) {
    let index = (direction & 1) as usize;
    let state = socket.payload_state[index];
    if state == PAYLOAD_DONE || socket.opened == 0 {
        return;
    }
    // Skip TCP keep-alives, and segments that are repeated or out of order.
    if segment.sequence != socket.next_sequence[index] {
        return;
    }
    socket.payload_state[index] = match state {
        0 if ctx.load(segment.offset as usize).is_ok_and(|bytes: [u8; 9]| starts_http2(&bytes)) => HTTP2_PREFACE_READ,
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
            match segment.copy::<N>(ctx, (&raw mut (*record).bytes).cast()) {
                Some(length) => {
                    (&raw mut (*record).event.body).write(FirstBytesBody { direction, length });
                    true
                }
                None => false,
            }
        }
    });
}
