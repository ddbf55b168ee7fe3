//! Reports requests that wait for the start of their answer: when the client gives up, when a late answer comes, and
//! while the server does not read them.
//!
//! A connection that hangs has no packets. So the daemon runs a scan of the tracked sockets every two seconds. The scan also
//! reports the closes that are late (`closing`), and older connections that cannot be read.

use core::ptr::read_volatile;

use aya_ebpf::macros::raw_tracepoint;
use aya_ebpf::programs::RawTracePointContext;
use tracer_common::budget::shed;
use tracer_common::dialogue::{WaitBody, protocol, reading, wait_stage};
use tracer_common::direction::{RECEIVED, SENT};
use tracer_common::{Event, kind};

use crate::answers::{excess, open_requests, ticks_since, to_ticks};
use crate::kernel_structs::read_progress;
use crate::live_sockets::{self, BUSY, PayloadReader, Scan, TrackedSocket};
use crate::ring::{self, EventContext};
use crate::{budget, closing, is_idle, older, socket_scan};

// All times are in ticks, of 1.05 ms.
/// A client that leaves sooner has not waited. Without HTTP, it may expect no answer, so it must wait longer.
const MIN_GIVE_UP: u32 = 40;
const MIN_OPAQUE_GIVE_UP: u32 = 900;
/// A request that is unread for this time hangs, and an answer after this time is late.
const LONG: u32 = 3800;
/// An HTTP request is reported after this time even if its server has read it.
const VERY_LONG: u32 = 114_000;
/// The time between two reports of one wait.
const REPORT_INTERVAL: u32 = 18_000;

#[inline(always)]
pub fn is_long(waited: u32) -> bool {
    waited >= LONG
}

#[inline(always)]
pub fn note_answer(socket: &TrackedSocket, waited: u32) {
    if is_long(waited) && socket.is_quiet == 0 && !budget::is_ring_tight() {
        emit(socket, wait_stage::ANSWERED, 1, waited, reading::UNKNOWN);
    }
}

/// Handles the FIN of a client.
#[inline(always)]
pub fn note_client_close(socket: &mut TrackedSocket, now: u32) {
    let (requests, waited) = find_waiting(socket, now);
    if requests != 0 && (socket.dialogue.protocol >= protocol::HTTP1 || waited >= MIN_OPAQUE_GIVE_UP) {
        note_give_up(socket, requests, waited);
    }
}

#[inline(always)]
pub fn note_give_up(socket: &mut TrackedSocket, requests: u16, waited: u32) {
    if waited < MIN_GIVE_UP || !budget::admit(socket, shed::OTHER_FAILURES) {
        return;
    }
    let progress = if is_server(socket) { read_progress(socket.address) } else { None };
    let reading = match progress {
        Some((received, read)) if received == read => reading::READ,
        Some((_, read)) if has_read_nothing(socket, read) => reading::UNREAD,
        _ => reading::UNKNOWN,
    };
    emit(socket, wait_stage::GIVEN_UP, requests, waited, reading);
}

#[inline(always)]
fn is_server(socket: &TrackedSocket) -> bool {
    socket.dialogue.client == RECEIVED as u8 + 1
}

/// Returns whether the server's process has read nothing of the client's current turn.
#[inline(always)]
fn has_read_nothing(socket: &TrackedSocket, read: u32) -> bool {
    socket.dialogue.speaker == RECEIVED as u8 + 1 && read.wrapping_sub(socket.reader.turn_start) as i32 <= 0
}

/// Returns the number of complete HTTP/2 requests whose response has not begun.
#[inline(always)]
pub fn count_streams(reader: &PayloadReader) -> u16 {
    excess(reader.asked[0], reader.begun[0]).wrapping_add(excess(reader.asked[1], reader.begun[1]))
}

/// Returns the HTTP/2 requests that wait since before the current epoch, and the age of this epoch. Without such requests,
/// starts a new epoch. So a call that hangs is found while the other calls of its connection work.
#[inline(always)]
fn find_old_streams(socket: &mut TrackedSocket, now: u32) -> (u16, u32) {
    let reader = &mut socket.reader;
    let last = !reader.watch.epoch & 1;
    let requests =
        excess(reader.asked[last as usize], reader.begun[last as usize]).min(open_requests(&socket.dialogue));
    if requests == 0 {
        reader.watch.epoch = now & !1 | last;
    }
    (requests, ticks_since(reader.watch.epoch, now))
}

/// Returns the number of requests that wait, and for how long they have waited.
#[inline(always)]
fn find_waiting(socket: &TrackedSocket, now: u32) -> (u16, u32) {
    let (dialogue, reader) = (&socket.dialogue, &socket.reader);
    let requests = match dialogue.protocol {
        protocol::HTTP2 => {
            return (count_streams(reader).min(open_requests(dialogue)), ticks_since(reader.asked_at, now));
        }
        _ if dialogue.speaker != dialogue.client => 0,
        protocol::HTTP1 => open_requests(dialogue),
        _ => 1,
    };
    (requests, ticks_since(dialogue.spoke_at, now))
}

#[inline(always)]
fn emit(socket: &TrackedSocket, stage: u8, requests: u16, waited: u32, reading: u8) {
    let context = EventContext { at: ring::now(), cookie: socket.cookie, socket: &socket.info };
    context.emit_with::<Event<WaitBody>>(kind::WAIT, |event| {
        // SAFETY: `event` points at a reserved record of this very type.
        unsafe {
            context.write_header(&raw mut (*event).header, kind::WAIT);
            let body = &raw mut (*event).body;
            ((*body).waited, (*body).requests, (*body).stage, (*body).reading) = (waited, requests, stage, reading);
            ring::copy_words(&socket.dialogue, &raw mut (*body).dialogue);
        }
        true
    });
}

/// Arguments and result of one run of `waiting_requests`.
#[repr(C)]
struct WaitScan {
    now: u32,
    /// The direction of the client's payload, plus one, on the sockets that are reported after the time `LONG`.
    client: u32,
}

/// Whether the current scan has found a server's socket that hangs.
static HAS_FOUND_HANG: ring::SharedWord = ring::SharedWord::new(0);

/// Reports the servers' sockets whose requests are unread. Only if there is one, it also reports the clients' sockets that
/// have waited as long. So long polls cause no events on a healthy node, until they have lasted for `VERY_LONG`.
///
/// The daemon runs this program by `BPF_PROG_RUN`.
#[raw_tracepoint]
pub fn waiting_requests(_ctx: RawTracePointContext) -> i32 {
    if is_idle() {
        return 0;
    }
    let mut scan = WaitScan { now: to_ticks(ring::now()), client: RECEIVED + 1 };
    HAS_FOUND_HANG.write(0);
    live_sockets::visit_all(&mut scan);
    if HAS_FOUND_HANG.read() != 0 {
        scan.client = SENT + 1;
        live_sockets::visit_all(&mut scan);
    }
    0
}

impl Scan for WaitScan {
    #[inline(always)]
    fn visit(&mut self, socket: &mut TrackedSocket) {
        check_wait(socket, self);
    }
}

#[inline(always)]
fn check_wait(socket: &mut TrackedSocket, scan: &WaitScan) {
    // SAFETY: a reference is valid.
    let cookie = unsafe { read_volatile(&raw const socket.cookie) };
    if cookie == 0 || cookie == BUSY {
        return;
    }
    if closing::is_ending(socket) || socket.is_opening() {
        socket_scan::check_closed(socket);
        return;
    }
    if socket.dialogue.client == 0 {
        return;
    }
    let now = scan.now;
    if older::is_unrecognized(socket) {
        report_unrecognized(socket, now);
    }
    let (mut requests, mut waited) = find_waiting(socket, now);
    if socket.dialogue.protocol == protocol::HTTP2 && !is_server(socket) {
        let (old, age) = find_old_streams(socket, now);
        if old != 0 && age >= VERY_LONG && age > waited {
            (requests, waited) = (old, age);
        }
    }
    let is_wanted = u32::from(socket.dialogue.client) == scan.client;
    let mut reading = reading::UNKNOWN;
    if is_server(socket) {
        let Some(unread_for) = is_wanted.then(|| find_unread_time(socket, now)).flatten() else { return };
        HAS_FOUND_HANG.write(1);
        (waited, reading) = (unread_for, reading::UNREAD);
    } else if waited < LONG || !is_wanted && (waited < VERY_LONG || socket.dialogue.protocol < protocol::HTTP1) {
        return;
    }
    let reported_at = socket.reader.watch.reported_at;
    let since_report = if reported_at == 0 { u32::MAX } else { ticks_since(reported_at, now) };
    let is_repeat = since_report < waited;
    if requests != 0 && socket.missing == 0 && (!is_repeat || since_report >= REPORT_INTERVAL) {
        socket.reader.watch.reported_at = now;
        if budget::admit(socket, shed::OTHER_FAILURES) {
            let stage = if is_repeat { wait_stage::STILL_WAITING } else { wait_stage::WAITING };
            emit(socket, stage, requests, waited, reading);
        }
    }
}

/// Reports an unrecognized socket for as long as it is in use. That is no failure, so it takes nothing of the budget.
#[inline(always)]
fn report_unrecognized(socket: &mut TrackedSocket, now: u32) {
    let reported_at = socket.reader.watch.epoch;
    let since_report = if reported_at == 0 { u32::MAX } else { ticks_since(reported_at, now) };
    let is_in_use = ticks_since(socket.dialogue.spoke_at, now) < since_report;
    if is_in_use && since_report >= REPORT_INTERVAL && !budget::is_ring_tight() {
        socket.reader.watch.epoch = now;
        emit(socket, wait_stage::UNRECOGNIZED, 0, 0, reading::UNKNOWN);
    }
}

/// Returns for how long the server's process has not read its socket, if that is long.
///
/// A server may leave further requests unread while it works on one. So it hangs only if it has read nothing of the turn.
/// A server of HTTP/2 must always read, so it also hangs if it stops within a turn.
#[inline(always)]
fn find_unread_time(socket: &mut TrackedSocket, now: u32) -> Option<u32> {
    let lasted = ticks_since(socket.dialogue.turn_at, now);
    let is_read = socket.reader.watch.read_to == socket.reader.expected[RECEIVED as usize];
    if socket.dialogue.speaker != RECEIVED as u8 + 1 || lasted < MIN_OPAQUE_GIVE_UP || is_read {
        return None;
    }
    let (received, read) = read_progress(socket.address)?;
    let has_read_nothing = has_read_nothing(socket, read);
    let watch = &mut socket.reader.watch;
    if received == read {
        (watch.read_to, watch.unread_since) = (read, 0);
        return None;
    }
    if read != watch.read_to || watch.unread_since == 0 {
        (watch.read_to, watch.unread_since) = (read, now);
    }
    let unread_for = match socket.dialogue.protocol {
        _ if has_read_nothing => lasted,
        protocol::HTTP2 => ticks_since(watch.unread_since, now),
        _ => 0,
    };
    (unread_for >= LONG).then_some(unread_for)
}
