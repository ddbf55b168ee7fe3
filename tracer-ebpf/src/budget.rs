//! Decides which sockets and failures of a container get events, and counts the others (`docs/kernel.md#budgets`).
//!
//! A *quiet* socket is tracked and followed like any other, but has no events until one of its failures is sampled.

use aya_ebpf::Global;
use aya_ebpf::bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST};
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap};
use tracer_common::budget::{Budget, MAX_OWNERS, OwnerKey, PEER_SLOTS, SAVED_SECONDS, shed};
use tracer_common::{SocketInfo, counter, kind, socket_flags};

use crate::live_sockets::{TrackedSocket, argument};
use crate::ring::{self, EventContext};

#[map]
static BUDGETS: HashMap<OwnerKey, Budget> = HashMap::with_max_entries(MAX_OWNERS, BPF_F_NO_PREALLOC);

/// Zeros, from which a new budget is copied. The stack has no room for one.
#[map]
static BLANK_BUDGET: Array<Budget> = Array::with_max_entries(1, 0);

/// The connections a second that a container gets described, or 0 for no fixed limit.
#[unsafe(no_mangle)]
static POD_BUDGET: Global<u32> = Global::new(0);

/// A sixteenth of the ring in bytes.
#[unsafe(no_mangle)]
static BACKLOG_STEP: Global<u32> = Global::new(0);

/// The limit while the daemon is seconds behind, or 0. The daemon sets it, because the ring's backlog does not show how
/// fast the daemon reads.
#[map]
static LAG_LIMIT: Array<u32> = Array::with_max_entries(1, 0);

const UNLIMITED: u32 = u32::MAX;
/// The connections, and as many failures, that a container gets each second whatever the backlog.
const LEAST: u32 = 10;
/// The limit at which a healthy close waits in the kernel.
const DEFERRING: u32 = 50;
/// A header block costs the daemon about a twentieth of a connection.
const BLOCKS_PER_CONNECTION: u32 = 20;
/// The failures a second of quiet sockets that are sampled. Beyond them, each of `MAX_PEERS` remote addresses gets
/// `PEER_SAMPLES`, so that a flood does not hide a rare failure to another server.
const SAMPLES: u32 = 100;
const PEER_SAMPLES: u32 = 3;
const MAX_PEERS: u32 = 20;
/// `SHED_MARKER_PERIOD` of the engine.
const MARKER_PERIOD_NS: u64 = 100_000_000;
const SECOND_NS: u64 = 1_000_000_000;

/// Returns the events a second that one container gets with the daemon's current backlog.
#[inline(always)]
fn backlog_limit() -> u32 {
    let for_ring = ring_limit();
    LAG_LIMIT.get(0).filter(|limit| **limit != 0).map_or(for_ring, |limit| for_ring.min(*limit))
}

#[inline(always)]
fn ring_limit() -> u32 {
    let (backlog, step) = (ring::backlog(), u64::from(BACKLOG_STEP.load()));
    match () {
        () if backlog < 8 * step => UNLIMITED,
        () if backlog < 11 * step => 500,
        () if backlog < 13 * step => DEFERRING,
        () => LEAST,
    }
}

/// Returns whether the rest of the ring is kept for events that cannot wait.
#[inline(always)]
pub fn is_ring_tight() -> bool {
    ring_limit() <= DEFERRING
}

#[inline(always)]
pub fn find(socket: &SocketInfo) -> Option<&'static mut Budget> {
    let key = OwnerKey { cgroup: socket.cgroup, netns: socket.netns, padding: 0 };
    // SAFETY: an entry of a map.
    unsafe {
        if let Some(budget) = BUDGETS.get_ptr_mut(&key) {
            return Some(&mut *budget);
        }
        let _ = BUDGETS.insert(&key, BLANK_BUDGET.get(0)?, u64::from(BPF_NOEXIST));
        let budget = &mut *BUDGETS.get_ptr_mut(&key)?;
        ring::copy_words(&socket.local, &raw mut budget.address);
        Some(budget)
    }
}

/// Starts a new second. A container's first events of each second are described, so most of its flows stay whole.
#[inline(always)]
fn renew(budget: &mut Budget, at: u64) {
    let second = (at / SECOND_NS) as u32 + SAVED_SECONDS;
    if second > budget.second {
        let gain = (second - budget.second).min(SAVED_SECONDS) * POD_BUDGET.load();
        budget.credit = (budget.credit + gain as i32).min((SAVED_SECONDS * POD_BUDGET.load()) as i32);
        budget.second = second;
        (budget.connections, budget.failures, budget.blocks, budget.new_peers) = (0, 0, 0, 0);
    }
}

/// Tells the engine that events of this network namespace are missing from now on.
#[inline(always)]
fn mark(budget: &mut Budget, socket: &SocketInfo, at: u64) {
    if at >= budget.marked_at + MARKER_PERIOD_NS {
        budget.marked_at = at;
        EventContext { at, cookie: 0, socket }.emit(kind::SHED, ());
    }
}

#[inline(always)]
pub fn add(budget: &mut Budget, count: usize) {
    // SAFETY: an aligned word of a map.
    unsafe { ring::atomic_add(&raw mut budget.counts[count % shed::COUNT], 1) };
    ring::increment(counter::SHED);
}

/// Charges a new socket to its container. Past the budget, the socket becomes quiet.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn charge_connection(socket: *mut TrackedSocket, at: u64) -> u32 {
    let Some(socket) = argument(socket) else { return 0 };
    let Some(budget) = find(&socket.info) else { return 0 };
    if budget.second == 0 {
        socket.info.flags |= socket_flags::FIRST_OF_CONTAINER;
    }
    renew(budget, at);
    let has_credit = budget.credit > 0 || POD_BUDGET.load() == 0;
    if has_credit && (budget.connections < LEAST || budget.connections < backlog_limit()) {
        (budget.credit, budget.connections) = (budget.credit - 1, budget.connections + 1);
    } else {
        socket.is_quiet = 1;
        mark(budget, &socket.info, at);
    }
    socket.is_quiet.into()
}

/// Returns whether a connect that has failed before its SYN gets its event. If not, counts it.
///
/// Such connects are cheap, so a loop makes very many. They are always sampled, and leave the credit to the container's
/// other connections. They are part of no other flow, so the engine needs no marker.
#[inline(always)]
pub fn admit_failed_dial(socket: &SocketInfo) -> bool {
    let Some(budget) = find(socket) else { return true };
    renew(budget, ring::now());
    budget.failures += 1;
    let is_admitted = budget.failures <= backlog_limit().min(SAMPLES) || take_peer_sample(budget, socket);
    if !is_admitted {
        // A healthy client tries the public IPv6 addresses of a name (2000::/3), and falls back to IPv4.
        let may_fall_back = socket.remote[0] & 0xe0 == 0x20;
        add(budget, if may_fall_back { shed::CONNECTS } else { shed::FAILED_CONNECTS });
    }
    is_admitted
}

/// Adds a quiet socket to a count of `shed`.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn count_quiet(socket: *mut TrackedSocket, count: usize, at: u64) -> u32 {
    let Some(budget) = argument(socket).and_then(|socket| find(&socket.info)) else { return 0 };
    renew(budget, at);
    add(budget, count);
    1
}

/// Returns whether a failure or a header block gets its event. If not, adds it to the `count` of `shed`. If the socket is
/// open and was quiet, announces it first.
#[inline(always)]
pub fn admit(socket: &mut TrackedSocket, count: usize) -> bool {
    sample(socket, count) != 0
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn sample(socket: *mut TrackedSocket, count: usize) -> u32 {
    let Some(socket) = argument(socket) else { return 0 };
    if socket.is_quiet == 0 && backlog_limit() == UNLIMITED {
        return 1;
    }
    // The client's socket stands for both ends.
    let has_local_client = socket.from_listener != 0 && socket.has_local_peer != 0;
    if has_local_client && socket.is_quiet != 0 {
        return 0;
    }
    let at = ring::now();
    if let Some(budget) = find(&socket.info) {
        renew(budget, at);
        let limit = backlog_limit().min(if socket.is_quiet == 0 { UNLIMITED } else { SAMPLES });
        let is_admitted = if count == shed::UNREAD {
            budget.blocks += 1;
            budget.blocks / BLOCKS_PER_CONNECTION < limit
        } else {
            budget.failures += 1;
            budget.failures <= limit || take_peer_sample(budget, &socket.info)
        };
        if !is_admitted {
            if !has_local_client {
                add(budget, count);
            }
            mark(budget, &socket.info, at);
            return 0;
        }
    }
    if socket.is_quiet != 0 && !socket.is_opening() {
        EventContext { at, cookie: socket.cookie, socket: &socket.info }.emit_open();
    }
    socket.is_quiet = 0;
    1
}

#[inline(always)]
fn take_peer_sample(budget: &mut Budget, socket: &SocketInfo) -> bool {
    let [high, low] = ring::words_of(&socket.remote);
    let hash = (ring::mix(ring::mix(high ^ u64::from(budget.second), low), 0) >> 32) as u32;
    let (slot, tag) = (&mut budget.peers[hash as usize % PEER_SLOTS], hash & !0xff);
    if *slot & !0xff != tag {
        if budget.new_peers >= MAX_PEERS {
            add(budget, shed::HIDDEN);
            return false;
        }
        (*slot, budget.new_peers) = (tag, budget.new_peers + 1);
    }
    let is_sampled = *slot & 0xff < PEER_SAMPLES;
    *slot += u32::from(is_sampled);
    is_sampled
}
