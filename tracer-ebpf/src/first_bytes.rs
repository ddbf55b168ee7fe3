//! The eBPF programs that are attached to the root cgroup. They report the first payload of each socket in each
//! direction.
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
use crate::drops;
use crate::is_idle;
use crate::kernel_structs::Sock;
use crate::kernel_structs::tcp_state::{ESTABLISHED, LISTEN};
use crate::live_sockets::{self, HTTP2_PREFACE_READ, PAYLOAD_DONE, TrackedSocket};
use crate::packet::{FirstBytesRecord, SegmentPayload, flags_without_payload, starts_http2};
use crate::ring::{self, EventContext};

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

/// What a packet may contain, according to its headers alone. Most packets of short connections have no payload, so
/// checking the headers first avoids many socket lookups.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PacketContent {
    Payload,
    /// A SYN without payload.
    Syn,
    Nothing,
}

#[cgroup_skb(egress)]
pub fn first_bytes_sent(ctx: SkBuffContext) -> i32 {
    if is_idle() {
        return PASS;
    }
    let content = packet_content(&ctx);
    // A packet without payload matters only if its socket is ESTABLISHED. Such a packet may be the last ACK of a
    // handshake whose `connect` event was not reported.
    if content == PacketContent::Payload || (content == PacketContent::Nothing && socket_state(&ctx) == ESTABLISHED) {
        let cookie = packet_cookie(&ctx);
        if let Some(socket) = live_sockets::find(cookie) {
            if socket.is_opening() {
                let packet = match content {
                    PacketContent::Payload => {
                        TriggerPacket::Sent { payload: SegmentPayload::parse(&ctx).map_or(0, |segment| segment.length) }
                    }
                    _ => TriggerPacket::SentWithoutPayload,
                };
                recover_opening(&ctx, cookie, socket, packet);
            }
            if content == PacketContent::Payload {
                report_payload(&ctx, cookie, socket, direction::SENT);
            }
        }
    }
    PASS
}

#[cgroup_skb(ingress)]
pub fn first_bytes_received(ctx: SkBuffContext) -> i32 {
    if is_idle() {
        return PASS;
    }
    match packet_content(&ctx) {
        PacketContent::Payload => {
            let cookie = packet_cookie(&ctx);
            match live_sockets::find(cookie) {
                Some(socket) => {
                    if socket.is_opening() {
                        recover_opening(&ctx, cookie, socket, TriggerPacket::Received);
                    }
                    report_payload(&ctx, cookie, socket, direction::RECEIVED);
                }
                None => handle_listener_packet(&ctx),
            }
        }
        PacketContent::Syn => handle_listener_packet(&ctx),
        PacketContent::Nothing => {}
    }
    PASS
}

#[inline(always)]
fn packet_content(ctx: &SkBuffContext) -> PacketContent {
    match flags_without_payload(ctx) {
        Some(flags) if flags & (tcp_flags::SYN | tcp_flags::ACK) == tcp_flags::SYN => PacketContent::Syn,
        Some(_) => PacketContent::Nothing,
        None => PacketContent::Payload,
    }
}

/// Handles a packet that arrives at a listener. Does nothing for any other socket.
#[inline(always)]
fn handle_listener_packet(ctx: &SkBuffContext) {
    if socket_state(ctx) == LISTEN {
        drops::report_listen_overflow(ctx, packet_socket(ctx).cast());
        EarlyPayload::store(ctx);
    }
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
    let sk = packet_socket(ctx);
    if !sk.is_null()
        && let Some(sk) = Sock::from_cgroup_context(sk.cast())
    {
        connection::recover_opening(cookie, socket, sk, packet);
    }
}

/// Reports the payload of a packet if it is the first payload in this direction, or may contain the first HEADERS frame
/// of HTTP/2. For all later packets, the function returns after one comparison.
#[inline(always)]
fn report_payload(ctx: &SkBuffContext, cookie: u64, socket: &mut TrackedSocket, direction: u32) {
    let index = (direction & 1) as usize;
    let state = socket.payload_state[index];
    if state == PAYLOAD_DONE || socket.opened == 0 {
        return;
    }
    let Some(segment) = SegmentPayload::parse(ctx) else { return };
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
    let context = EventContext { at: ring::now(), cookie, socket: &socket.info };
    if segment.length <= SMALL as u32 {
        emit_payload::<SMALL>(ctx, &context, segment, direction);
    } else if segment.length <= MEDIUM as u32 {
        emit_payload::<MEDIUM>(ctx, &context, segment, direction);
    } else {
        emit_payload::<MAX_FIRST_BYTES>(ctx, &context, segment, direction);
    }
}

#[inline(always)]
fn emit_payload<const N: usize>(
    ctx: &SkBuffContext,
    context: &EventContext<'_>,
    segment: SegmentPayload,
    direction: u32,
) {
    context.emit_with::<FirstBytesRecord<N>>(kind::FIRST_BYTES, |record| {
        // SAFETY: `record` points at a reserved record of this very type; `copy` writes at most N bytes into `bytes`.
        unsafe {
            (&raw mut (*record).event.header).write(context.header(kind::FIRST_BYTES));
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
