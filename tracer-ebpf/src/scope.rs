//! Decides which sockets and dropped packets are traced. A socket is judged once, when the probes first see it.
//!
//! The socket's cgroup decides first (trap 25 in `docs/kernel.md`). A pod's socket is traced whatever its address, and
//! a socket of another node on the same kernel never. For the node's own processes, the addresses decide. They also
//! decide for all sockets while the daemon has not found the cgroups of this node's pods.

use aya_ebpf::bindings::{BPF_ANY, BPF_NOEXIST};
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::Key;
use aya_ebpf::maps::{Array, HashMap, LpmTrie, LruHashMap};
use tracer_common::{cgroup_scope, tcp_flags};

use crate::SIZED_BY_DAEMON;
use crate::kernel_structs::{Cgroup, SkBuff, Sock};
use crate::packet::SegmentHeader;
use crate::ring::{SharedWord, mix, words_of};

/// The addresses to trace: pod CIDRs and addresses of local pods. IPv4 addresses are stored as `::ffff:a.b.c.d`. The
/// daemon keeps the map up to date. While the map contains the prefix `::/0`, every address is traced.
#[map]
static SCOPE: LpmTrie<[u8; 16], u8> = LpmTrie::with_max_entries(65_536, 0);

/// Values of `cgroup_scope`, by the id of a cgroup. The value of the nearest ancestor applies to a socket.
#[map]
static CGROUPS: HashMap<u64, u8> = HashMap::with_max_entries(cgroup_scope::MAX_ENTRIES, 0);

/// The largest number of ancestors that are searched. A container is about three levels below the cgroup of all pods.
/// For a deeper cgroup, the addresses decide.
const MAX_ANCESTORS: u32 = 10;

/// `NODE` or `OTHER_NODE` of `cgroup_scope`, by the cookie of a network namespace. A dropped packet often has no
/// socket, so the sockets that were seen in its namespace show the node.
#[map]
static NAMESPACES: LruHashMap<u64, u8> = LruHashMap::with_max_entries(SIZED_BY_DAEMON, 0);

/// 1 once a socket of another node was seen. On a kernel with only one node, `NAMESPACES` stays unused.
static IS_KERNEL_SHARED: SharedWord = SharedWord::new(0);

/// A random-looking number that the daemon changes after each change of `SCOPE` or `CGROUPS`.
#[map]
static SCOPE_VERSION: Array<u64> = Array::with_max_entries(1, 0);

/// Recent verdicts, by a hash of all that they depend on. The two lowest bits are the verdict, and the rest is the hash.
/// So a socket outside of the scope usually costs no helper call.
#[map]
static VERDICTS: Array<u64> = Array::with_max_entries(VERDICT_SLOTS, 0);
const VERDICT_SLOTS: u32 = 1024;

pub const OUTSIDE: u64 = 1;
const TRACED: u64 = 2;
/// Traced, but the programs on packets are not attached to the socket's cgroup.
pub const UNREAD: u64 = 3;
const VERDICT_BITS: u64 = 3;

/// The sequence numbers of recent SYNs, by their low bits, and with the bits of `syn`.
#[map]
static SYNS: Array<u64> = Array::with_max_entries(SYN_SLOTS, 0);
const SYN_SLOTS: u32 = 4096;

/// What the probes know of a SYN.
pub mod syn {
    /// A tracked socket sent it. That identifies the dropped SYNs of a pod whose address is not in `SCOPE` yet.
    pub const SENT: u64 = 1 << 32;
    /// That socket is quiet.
    pub const QUIET: u64 = 1 << 33;
    /// It reached a listener whose packets are read.
    pub const HEARD: u64 = 1 << 34;
}

/// Returns whether a socket is traced, or a segment that this socket sends or receives.
#[inline(always)]
pub fn has_socket(sk: Sock, one: &[u8; 16], other: &[u8; 16]) -> bool {
    judge(sk, one, other) != OUTSIDE
}

/// Returns `OUTSIDE`, `TRACED` or `UNREAD`.
#[inline(always)]
pub fn judge(sk: Sock, one: &[u8; 16], other: &[u8; 16]) -> u64 {
    let Some((slot, hash)) = find_verdict(sk, [words_of(one), words_of(other)]) else { return OUTSIDE };
    // SAFETY: an aligned word of a map.
    let known = unsafe { slot.read_volatile() };
    if known & !VERDICT_BITS == hash {
        return known & VERDICT_BITS;
    }
    let place = find_place(sk);
    note_namespace(sk, place);
    let verdict = match place {
        cgroup_scope::OTHER_NODE => OUTSIDE,
        cgroup_scope::PODS if !is_internal(one, other) => TRACED,
        _ if !has_address(one, other) => OUTSIDE,
        cgroup_scope::NODE => UNREAD,
        _ => TRACED,
    };
    // SAFETY: as above.
    unsafe { slot.write_volatile(hash | verdict) };
    verdict
}

/// Returns whether a socket like this one was recently found to be outside of the scope.
#[inline(always)]
pub fn is_known_outside(sk: Sock) -> bool {
    // SAFETY: an aligned word of a map.
    find_verdict(sk, sk.addresses()).is_some_and(|(slot, hash)| unsafe { slot.read_volatile() } == hash | OUTSIDE)
}

#[inline(always)]
fn find_verdict(sk: Sock, [one, other]: [[u64; 2]; 2]) -> Option<(*mut u64, u64)> {
    // The processor computes the three parts at the same time. Nearby addresses differ in the same few bits of their
    // parts, which a plain XOR would cancel.
    let version = *SCOPE_VERSION.get(0)?;
    let part = |turn, [first, second]: [u64; 2]| mix(mix(version.rotate_left(turn), first), second);
    let owner = part(0, [sk.cgroup().map_or(0, Cgroup::id), sk.netns_cookie()]);
    let hash = mix(mix(owner, part(21, one)), part(42, other));
    Some((VERDICTS.get_ptr_mut((hash >> 32) as u32 & (VERDICT_SLOTS - 1))?, hash & !VERDICT_BITS))
}

/// Returns whether the DNS questions from this place and address are read. Those of the node's own processes are not.
#[inline(always)]
pub fn has_dns_client(place: u8, address: &[u8; 16]) -> bool {
    place == cgroup_scope::PODS || place == cgroup_scope::UNKNOWN && has_prefix_of(address)
}

/// Returns the place of a cgroup that has no ancestor in `CGROUPS`. It is unknown while the addresses decide.
#[inline(always)]
pub fn outermost_place() -> u8 {
    if cgroup_place(cgroup_scope::ENABLED) == cgroup_scope::UNKNOWN {
        cgroup_scope::UNKNOWN
    } else {
        cgroup_scope::OTHER_NODE
    }
}

/// Returns whether a dropped segment without a socket is traced.
#[inline(always)]
pub fn has_segment(skb: SkBuff, header: &SegmentHeader) -> bool {
    let is_on_other_node =
        IS_KERNEL_SHARED.read() != 0 && namespace_place(skb.netns_cookie()) == cgroup_scope::OTHER_NODE;
    !is_on_other_node && (has_address(&header.source, &header.destination) || find_connect(header) & syn::SENT != 0)
}

/// Remembers the SYN of a tracked socket.
#[inline(always)]
pub fn note_sent_syn(sequence: u32, is_quiet: u8) {
    write_syn(sequence, find_syn(sequence) & syn::HEARD | syn::SENT | (u64::from(is_quiet) * syn::QUIET));
}

#[inline(always)]
pub fn note_heard_syn(sequence: u32) {
    write_syn(sequence, find_syn(sequence) | syn::HEARD);
}

#[inline(always)]
fn write_syn(sequence: u32, bits: u64) {
    if let Some(slot) = SYNS.get_ptr_mut(sequence & (SYN_SLOTS - 1)) {
        // SAFETY: an aligned word of a map.
        unsafe { slot.write_volatile(bits | u64::from(sequence)) };
    }
}

/// Returns the bits of `syn` for a sequence number.
#[inline(always)]
pub fn find_syn(sequence: u32) -> u64 {
    let entry = SYNS.get(sequence & (SYN_SLOTS - 1)).copied().unwrap_or(0);
    if entry as u32 == sequence { entry >> 32 << 32 } else { 0 }
}

/// Returns the bits of `syn` if the segment is a SYN or the answer to one.
#[inline(always)]
pub fn find_connect(header: &SegmentHeader) -> u64 {
    let flags = u32::from(header.flags);
    let sequence = if flags & tcp_flags::ACK == 0 { header.sequence } else { header.acknowledgement.wrapping_sub(1) };
    if flags & (tcp_flags::SYN | tcp_flags::RST) == 0 { 0 } else { find_syn(sequence) }
}

/// Returns the value of `cgroup_scope` for a socket.
#[inline(always)]
fn find_place(sk: Sock) -> u8 {
    if cgroup_place(cgroup_scope::ENABLED) == cgroup_scope::UNKNOWN {
        return cgroup_scope::UNKNOWN;
    }
    let Some(mut cgroup) = sk.cgroup() else { return cgroup_scope::UNKNOWN };
    for _ in 0..MAX_ANCESTORS {
        let place = cgroup_place(cgroup.id());
        if place != cgroup_scope::UNKNOWN {
            return place;
        }
        // The node's own root is in the map, so only the cgroups outside of this node lead to the kernel's root.
        let Some(parent) = cgroup.parent() else { return cgroup_scope::OTHER_NODE };
        cgroup = parent;
    }
    cgroup_scope::UNKNOWN
}

#[inline(always)]
pub fn cgroup_place(id: u64) -> u8 {
    // SAFETY: a byte of a map.
    CGROUPS.get_ptr(&id).map_or(cgroup_scope::UNKNOWN, |place| unsafe { place.read_volatile() })
}

#[inline(always)]
fn namespace_place(cookie: u64) -> u8 {
    // SAFETY: a byte of a map.
    NAMESPACES.get_ptr(&cookie).map_or(cgroup_scope::UNKNOWN, |place| unsafe { place.read_volatile() })
}

/// Remembers the node of the socket's network namespace. One socket of this node outweighs all others, because a
/// process of the machine can enter any namespace.
#[inline(always)]
fn note_namespace(sk: Sock, place: u8) {
    let is_other = place == cgroup_scope::OTHER_NODE;
    if IS_KERNEL_SHARED.read() == 0 {
        if !is_other {
            return;
        }
        IS_KERNEL_SHARED.write(1);
    }
    let cookie = sk.netns_cookie();
    if cookie == 0 || place == cgroup_scope::UNKNOWN {
        return;
    }
    let known = namespace_place(cookie);
    if is_other && known == cgroup_scope::UNKNOWN {
        let _ = NAMESPACES.insert(&cookie, &cgroup_scope::OTHER_NODE, u64::from(BPF_NOEXIST));
    } else if !is_other && known != cgroup_scope::NODE {
        let _ = NAMESPACES.insert(&cookie, &cgroup_scope::NODE, u64::from(BPF_ANY));
    }
}

/// Returns whether the connection stays in its network namespace, and has no address that shows a pod. Examples are
/// connections over loopback, and the kubelet's probes of a pod with `hostNetwork`.
#[inline(always)]
pub fn is_internal(one: &[u8; 16], other: &[u8; 16]) -> bool {
    let (one, other) = (words_of(one), words_of(other));
    (one[0] ^ other[0]) | (one[1] ^ other[1]) == 0 || is_loopback(one) && is_loopback(other)
}

/// Returns whether the address is in 127.0.0.0/8 or in `::/120`, which has `::1` and the `::6` of Istio's proxies.
#[inline(always)]
pub fn is_loopback([first, second]: [u64; 2]) -> bool {
    first == 0 && (second << 24 == 0x7fff_ff00_0000_0000 || second << 8 == 0)
}

/// Returns whether either address is in `SCOPE`. If the first one is, this costs one lookup.
#[inline(always)]
fn has_address(one: &[u8; 16], other: &[u8; 16]) -> bool {
    has_prefix_of(one) || has_prefix_of(other)
}

#[inline(always)]
pub fn has_prefix_of(address: &[u8; 16]) -> bool {
    const WHOLE_ADDRESS: u32 = 128;
    SCOPE.get(&Key::new(WHOLE_ADDRESS, *address)).is_some()
}
