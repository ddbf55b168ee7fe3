//! The programs that read the DNS questions of pods, and their answers (`docs/dns.md`).
//!
//! A question waits in a map. An answer with an address removes it, and usually causes nothing else. Any other answer
//! is a *miss*, and goes to a ring of its own, which the daemon reads once a second. So does the next success of each
//! name with the same first label, because it may end the search for that name. The daemon then lists the misses of
//! this search as harmless, and later look-ups of the name stay in the kernel. It finds the questions without an answer
//! in the map.

mod message;

use aya_ebpf::bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST, BPF_RB_NO_WAKEUP};
use aya_ebpf::helpers::generated::{
    bpf_get_socket_cookie, bpf_get_socket_uid, bpf_skb_ancestor_cgroup_id, bpf_skb_cgroup_id,
};
use aya_ebpf::macros::{cgroup_skb, map};
use aya_ebpf::maps::{Array, HashMap, LruHashMap, PerCpuArray, ProgramArray, RingBuf};
use aya_ebpf::programs::SkBuffContext;
use aya_ebpf::{EbpfContext, Global};
use tracer_common::direction::SENT;
use tracer_common::dns::{
    DnsClient, DnsTry, LabelState, NAME_BYTES, NameKey, NameState, PROXY_PORT, QUESTION_LIFETIME_NS, QuestionKey,
    SHORT_NAME_BYTES, budget, rcode, total, try_flags,
};
use tracer_common::{SocketInfo, cgroup_scope};

use crate::kernel_structs::tcp_state::ESTABLISHED;
use crate::kernel_structs::{read_netns_at, read_original_destination, read_proxy_flag_at};
use crate::packet::{RawPacket, socket_state};
use crate::ring::{atomic_add, now};
use crate::{is_idle, scope};
use message::{Message, Transport, hide};

/// The misses, and the successes that follow them. The daemon sets the size of this map and of the next five.
#[map]
static DNS_TRIES: RingBuf = RingBuf::with_byte_size(1 << 20, 0);

#[map]
static DNS_QUESTIONS: HashMap<QuestionKey, DnsTry> = HashMap::with_max_entries(1, BPF_F_NO_PREALLOC);

#[map]
static DNS_CLIENTS: LruHashMap<u64, DnsClient> = LruHashMap::with_max_entries(1, 0);

#[map]
static DNS_NAMES: LruHashMap<NameKey, NameState> = LruHashMap::with_max_entries(1, 0);

#[map]
static DNS_LABELS: LruHashMap<NameKey, LabelState> = LruHashMap::with_max_entries(1, 0);

/// The names whose NXDOMAIN was only a step of a search that succeeded. The daemon adds them.
#[map]
static DNS_HARMLESS: LruHashMap<NameKey, u8> = LruHashMap::with_max_entries(1, 0);

#[map]
static DNS_TOTALS: Array<u64> = Array::with_max_entries(total::COUNT, 0);

/// Zeros, from which new entries of the maps are copied. The stack has no room for them.
#[map]
static DNS_BLANK: Array<DnsTry> = Array::with_max_entries(1, 0);

/// The verifier allows no arithmetic on the pointer to a packet or its socket. After a way through this map, it is a number.
#[map]
static DNS_SOCKET: PerCpuArray<u64> = PerCpuArray::with_max_entries(2, 0);

const PASS: i32 = 1;
const DNS_PORT: u16 = 53;
const MDNS_PORT: u16 = 5353;

/// The number of messages that are read of one TCP segment. glibc sends its two questions in one.
const MAX_MESSAGES: usize = 4;
/// The number of levels of cgroups that are searched for the cgroup of the node's pods.
const MAX_LEVELS: i32 = 16;

const SECOND: u64 = 1_000_000_000;
/// A time that fills every budget.
const LONG_IDLE_SECONDS: i64 = 1 << 16;
/// How long a question for A, or an answer with an AAAA record, shows that a client makes do with this family.
const FAMILY_MEMORY: u64 = 60 * SECOND;

/// The two programs below. The programs of `first_bytes` jump to them, so that no other packet pays for a second program.
#[map]
static DNS_SENT: ProgramArray = ProgramArray::with_max_entries(1, 0);
#[map]
static DNS_RECEIVED: ProgramArray = ProgramArray::with_max_entries(1, 0);

/// 0 if DNS is not read, or if this kernel allows no such jump. The two programs are then attached by themselves.
#[unsafe(no_mangle)]
static JUMPS_TO_DNS: Global<u32> = Global::new(0);

/// Returns whether one of the two programs reads a packet with this source and destination port.
#[inline(always)]
pub fn has_ports(direction: u32, (source, destination): (u16, u16)) -> bool {
    if direction == SENT { is_dns_port(destination) } else { is_dns_port(source) || is_server_port(destination) }
}

#[inline(always)]
pub fn may_be_message(ctx: &SkBuffContext, direction: u32) -> bool {
    Transport::parse(ctx).is_some_and(|ports| has_ports(direction, (ports.source_port, ports.destination_port)))
}

#[inline(always)]
pub fn jump_to_sent(ctx: &SkBuffContext) {
    if JUMPS_TO_DNS.load() != 0 {
        // SAFETY: both programs have the same type of context.
        unsafe { DNS_SENT.tail_call(ctx, 0) };
    }
}

#[inline(always)]
pub fn jump_to_received(ctx: &SkBuffContext) {
    if JUMPS_TO_DNS.load() != 0 {
        // SAFETY: as above.
        unsafe { DNS_RECEIVED.tail_call(ctx, 0) };
    }
}

#[cgroup_skb(egress)]
pub fn dns_sent(ctx: SkBuffContext) -> i32 {
    if !is_idle()
        && let Some(transport) = Transport::parse(&ctx)
        && is_dns_port(transport.destination_port)
    {
        let transport = transport.hide_kind();
        visit_messages(&ctx, transport, false, |message| note_question(&ctx, transport, message));
    }
    PASS
}

#[cgroup_skb(ingress)]
pub fn dns_received(ctx: SkBuffContext) -> i32 {
    if is_idle() {
        return PASS;
    }
    let Some(transport) = Transport::parse(&ctx) else { return PASS };
    if is_dns_port(transport.source_port) {
        let transport = transport.hide_kind();
        visit_messages(&ctx, transport, true, |message| note_answer(&ctx, transport, message));
    } else if is_server_port(transport.destination_port) && transport.source_port != MDNS_PORT {
        note_server(&ctx, transport);
    }
    PASS
}

#[inline(always)]
fn is_dns_port(port: u16) -> bool {
    port == DNS_PORT || port == PROXY_PORT
}

/// Returns whether DNS servers listen on the port. Those without privileges have a higher port behind their Service.
#[inline(always)]
fn is_server_port(port: u16) -> bool {
    is_dns_port(port) || matches!(port, 1053 | MDNS_PORT | 8053)
}

#[inline(always)]
fn visit_messages(ctx: &SkBuffContext, transport: Transport, is_answer: bool, visit: impl Fn(&Message) -> Option<()>) {
    let Some(mut at) = transport.payload_offset(ctx) else { return };
    for _ in 0..MAX_MESSAGES {
        let found = if transport.is_tcp { Message::find_in_stream(ctx, at, is_answer) } else { Some((at, ctx.len())) };
        let Some((start, end)) = found else { return };
        let (start, end) = (hide(start), hide(end));
        if let Some(message) = Message::parse(ctx, start).filter(|message| message.is_answer == is_answer) {
            visit(&message);
        }
        if end >= ctx.len() {
            return;
        }
        at = end;
    }
}

/// Marks a client that serves DNS. Its own questions are those of other clients, so they would count twice. This covers
/// a sidecar's DNS proxy, ztunnel, a node-local cache and the cluster's DNS.
#[inline(always)]
fn note_server(ctx: &SkBuffContext, transport: Transport) -> Option<()> {
    let at = transport.payload_offset(ctx)? + if transport.is_tcp { 2 } else { 0 };
    // The header of a query with one question and no answer.
    let [_, _, 0..8, _, 0, 1, 0, 0]: [u8; 8] = ctx.load(at as usize).ok()? else { return None };
    let [source, destination] = transport.addresses(ctx)?.map(to_bytes);
    // A program that asks a server in its own container is still a client.
    if transport.destination_port == PROXY_PORT || !scope::is_internal(&source, &destination) {
        add_client(client_id(ctx, socket_address(ctx, 1)?))?.is_server = 1;
    }
    Some(())
}

#[inline(always)]
fn note_question(ctx: &SkBuffContext, transport: Transport, message: &Message) -> Option<()> {
    let address = socket_address(ctx, 0)?;
    let (id, at) = (client_id(ctx, address), now());
    let client = add_client(id)?;
    refill(ctx, client, at);
    let [source, destination] = transport.addresses(ctx)?;
    if client.is_server != 0 || !scope::has_dns_client(client.place as u8, &to_bytes(source)) {
        return None;
    }
    let key = question_key(ctx, message);
    let server = match to_number(ctx.raw().addr(), 0).and_then(read_original_destination) {
        Some((original, port)) if transport.is_ipv6 => hash_server(original, port),
        Some(([original, _], port)) => hash_server([0, original << 32 | 0xffff_0000], port),
        None => hash_server(destination, transport.destination_port),
    };
    if let Some(known) = DNS_QUESTIONS.get_ptr_mut(&key) {
        // SAFETY: an entry of a map.
        let servers = unsafe { &mut (*known).servers };
        if servers[0] != server && servers[1] != server {
            if servers[1] == 0 { servers[1] = server } else { servers[2] = server }
        }
        return None;
    }
    if message.family == 0 {
        client.asked_ipv4_at = at;
    }
    let blank = DNS_BLANK.get(0)?;
    if !take(client, budget::QUESTIONS) || DNS_QUESTIONS.insert(&key, blank, u64::from(BPF_NOEXIST)).is_err() {
        write_socket(ctx, transport, address, [source, destination], &mut client.socket);
        client.skipped_at = at;
        return count_unread(client, budget::QUESTIONS);
    }
    // SAFETY: an entry of a map.
    let question = unsafe { &mut *DNS_QUESTIONS.get_ptr_mut(&key)? };
    write_socket(ctx, transport, address, [source, destination], &mut question.socket);
    (question.client, question.name_hash, question.label_hash) = (id, message.name_hash, message.label_hash);
    (question.servers[0], question.id) = (server, message.id);
    let needs_ipv6 = transport.is_ipv6 && !is_recent(client.asked_ipv4_at, at, FAMILY_MEMORY);
    question.flags = match message.family {
        0 => 0,
        _ if needs_ipv6 => try_flags::IPV6,
        _ => try_flags::IPV6 | try_flags::OPTIONAL,
    } | if transport.is_tcp { try_flags::TCP } else { 0 };
    // SAFETY: `name` is aligned to eight bytes.
    unsafe {
        message.copy_name(ctx, &raw mut question.name);
        (&raw mut question.asked_at).write_volatile(at);
    }
    Some(())
}

/// Describes the socket of a question. `address` is its place in memory.
#[inline(always)]
fn write_socket(
    ctx: &SkBuffContext,
    transport: Transport,
    address: u64,
    [source, destination]: [[u64; 2]; 2],
    socket: &mut SocketInfo,
) {
    // SAFETY: both helpers take the program's own context.
    (socket.cgroup, socket.uid) = unsafe { (bpf_skb_cgroup_id(ctx.raw()), bpf_get_socket_uid(ctx.raw())) };
    (socket.netns, socket.flags) = (read_netns_at(address), read_proxy_flag_at(address));
    // SAFETY: the verifier rewrites this into a checked load of the context.
    socket.mark = unsafe { (*ctx.raw()).mark };
    // SAFETY: `SocketInfo` has both addresses at a multiple of 8.
    unsafe {
        copy_words(source.as_ptr(), (&raw mut socket.local).cast(), 2);
        copy_words(destination.as_ptr(), (&raw mut socket.remote).cast(), 2);
    }
    (socket.local_port, socket.remote_port) = (transport.source_port, transport.destination_port);
}

#[inline(always)]
fn note_answer(ctx: &SkBuffContext, transport: Transport, message: &Message) -> Option<()> {
    let (key, at) = (question_key(ctx, message), now());
    let is_whole = message.code == rcode::NO_ERROR && !message.is_truncated;
    let target = if is_whole { message.find_bare_alias(ctx).unwrap_or(0) } else { 0 };
    let is_found = message.code == rcode::NO_ERROR && (message.records != 0 && target == 0 || message.is_truncated);
    let id = client_id(ctx, socket_address(ctx, 1)?);
    let Some(question) = DNS_QUESTIONS.get_ptr_mut(&key) else {
        // SAFETY: an entry of a map.
        let client = unsafe { &mut *DNS_CLIENTS.get_ptr_mut(&id)? };
        // If the question found no room, the misses before it must not look like a failure.
        let may_be_asked = is_found && is_recent(client.skipped_at, at, QUESTION_LIFETIME_NS);
        let answer = Answer { ctx, message, question: DNS_BLANK.get(0)?, id, at, target };
        return if may_be_asked { answer.note_success(client, transport) } else { None };
    };
    // SAFETY: an entry of a map.
    let question = unsafe { &mut *question };
    if !is_from_asked_server(ctx, transport, question)? {
        return None;
    }
    question.answered_at = at;
    let client = add_client(id)?;
    if client.refilled_at == 0 {
        // The map has evicted the client since its question. The next question finds its place again.
        add_to_budgets(client, LONG_IDLE_SECONDS);
        client.refilled_at = 1;
    }
    client.answered_at = at;
    let answer = Answer { ctx, message, question, id, at, target };
    if is_found {
        answer.note_success(client, transport);
    } else if question.flags & try_flags::OPTIONAL == 0 {
        answer.note_miss(client);
    }
    // After an error, musl still waits for its other servers.
    if matches!(message.code, rcode::NO_ERROR | rcode::NAME_ERROR) && DNS_QUESTIONS.remove(&key).is_ok() {
        // SAFETY: an aligned word of a map.
        unsafe { atomic_add(&raw mut client.budgets[budget::QUESTIONS], 1) };
    }
    Some(())
}

/// Returns whether an answer can be from a server that the client has asked.
///
/// The probes read a question after NAT, and its answer after the reversal. Unless conntrack has shown the original
/// address, they differ behind a DNS proxy, and for a pod in the node's network, which has no address of a pod.
/// For a connected socket, the kernel has compared them.
#[inline(always)]
fn is_from_asked_server(ctx: &SkBuffContext, transport: Transport, question: &DnsTry) -> Option<bool> {
    let [source, destination] = transport.addresses(ctx)?;
    let (server, [first, second, third]) = (hash_server(source, transport.source_port), question.servers);
    Some(
        first == server
            || second == server
            || third == server
            || question.socket.remote_port == PROXY_PORT
            || socket_state(ctx) == ESTABLISHED
            || !scope::has_prefix_of(&to_bytes(destination)),
    )
}

/// An answer, and the question that it matches.
#[derive(Clone, Copy)]
struct Answer<'a> {
    ctx: &'a SkBuffContext,
    message: &'a Message,
    question: &'a DnsTry,
    /// The client's id.
    id: u64,
    at: u64,
    /// `DnsTry::target_label`.
    target: u64,
}

impl Answer<'_> {
    #[inline(always)]
    fn note_success(&self, client: &mut DnsClient, transport: Transport) -> Option<()> {
        let name = self.key(self.message.name_hash);
        let state = add_name(&name)?;
        // The daemon must know the names that have only IPv6 addresses, because their search for A fails.
        let is_new_ipv6 = self.message.family == 1 && transport.is_ipv6 && state.worked_at[0] | state.worked_at[1] == 0;
        state.worked_at[(self.message.family & 1) as usize] = self.at;
        if self.question.flags & try_flags::OPTIONAL == 0 {
            state.answered_at = self.at;
        }
        if DNS_HARMLESS.get_ptr(&name).is_some() {
            let _ = DNS_HARMLESS.remove(&name);
        }
        // SAFETY: an aligned word of a map.
        let missed_at =
            DNS_LABELS.get_ptr(&self.key(self.message.label_hash)).map_or(0, |label| unsafe { (*label).missed_at });
        let is_due = is_new_ipv6 || missed_at != 0 && missed_at != state.reported_for;
        if is_due && self.report(client, budget::SUCCESSES, try_flags::FOUND) {
            state.reported_for = missed_at;
        }
        Some(())
    }

    #[inline(always)]
    fn note_miss(&self, client: &mut DnsClient) -> Option<()> {
        let name = self.key(self.message.name_hash);
        let is_harmless = match self.message.code {
            rcode::NAME_ERROR => DNS_HARMLESS.get_ptr(&name).is_some(),
            // SAFETY: an entry of a map.
            rcode::NO_ERROR => DNS_NAMES.get_ptr(&name).is_some_and(|state| unsafe {
                let [ipv4, ipv6] = (*state).worked_at;
                is_recent(if self.message.family == 0 { ipv6 } else { ipv4 }, self.at, FAMILY_MEMORY)
            }),
            _ => false,
        };
        if !is_harmless {
            // A flood ends here, so that it cannot evict the entries of other clients.
            if !self.report(client, budget::MISSES, 0) {
                return None;
            }
            // This follows the record, so that each success that it causes is behind the miss in the ring.
            add_entry(&DNS_LABELS, &self.key(self.message.label_hash))?.note_miss(self.at);
            if self.target != 0 {
                add_entry(&DNS_LABELS, &self.key(self.target))?.note_miss(self.at);
            }
        }
        add_name(&name)?.answered_at = self.at;
        Some(())
    }

    #[inline(always)]
    fn key(&self, hash: u64) -> NameKey {
        NameKey { client: self.id, hash }
    }

    /// Writes the answer to the ring, or counts it as unread.
    #[inline(always)]
    fn report(&self, client: &mut DnsClient, budget: usize, flags: u8) -> bool {
        let is_written = take(client, budget)
            && if self.message.has_longer_name_than(SHORT_NAME_BYTES) {
                self.write::<NAME_BYTES>(flags)
            } else {
                self.write::<SHORT_NAME_BYTES>(flags)
            };
        if !is_written {
            if self.question.asked_at != 0 {
                // SAFETY: a reference is valid and aligned.
                unsafe { copy_socket(&self.question.socket, &raw mut client.socket) };
            }
            count_unread(client, budget);
        }
        is_written
    }

    #[inline(always)]
    fn write<const N: usize>(&self, flags: u8) -> bool {
        let Some(mut entry) = DNS_TRIES.reserve::<DnsTry<N>>(0) else { return false };
        let (record, Self { ctx, message, question, id, at, target }) = (entry.as_mut_ptr(), *self);
        // SAFETY: `record` points at a reserved record of this very type, whose `name` is aligned to eight bytes.
        let is_copied = unsafe {
            ((*record).asked_at, (*record).answered_at, (*record).client) = (question.asked_at, at, id);
            ((*record).name_hash, (*record).label_hash) = (message.name_hash, message.label_hash);
            (*record).target_label = target;
            copy_socket(&question.socket, &raw mut (*record).socket);
            ((*record).id, (*record).code) = (message.id, message.code);
            (*record).flags = flags | question.flags | if message.family == 0 { 0 } else { try_flags::IPV6 };
            message.copy_name(ctx, &raw mut (*record).name)
        };
        if is_copied {
            entry.submit(u64::from(BPF_RB_NO_WAKEUP));
        } else {
            entry.discard(u64::from(BPF_RB_NO_WAKEUP));
        }
        is_copied
    }
}

/// Returns the memory address of the packet's socket. Each direction has a slot, because one can interrupt the other.
#[inline(always)]
fn socket_address(ctx: &SkBuffContext, slot: u32) -> Option<u64> {
    // SAFETY: a checked load of the context.
    to_number(unsafe { (*ctx.raw()).__bindgen_anon_2.sk.addr() }, slot)
}

#[inline(always)]
fn to_number(pointer: usize, slot: u32) -> Option<u64> {
    let place = DNS_SOCKET.get_ptr_mut(slot)?;
    // SAFETY: an aligned word of a map.
    unsafe {
        place.write_volatile(pointer as u64);
        Some(place.read_volatile())
    }
}

#[inline(always)]
fn client_id(ctx: &SkBuffContext, socket: u64) -> u64 {
    // SAFETY: the helper takes the program's own context.
    let cgroup = unsafe { bpf_skb_cgroup_id(ctx.raw()) };
    cgroup ^ u64::from(read_netns_at(socket)) << 32
}

#[inline(always)]
fn question_key(ctx: &SkBuffContext, message: &Message) -> QuestionKey {
    // SAFETY: the helper takes the program's own context.
    let cookie = unsafe { bpf_get_socket_cookie(ctx.as_ptr()) };
    QuestionKey { cookie, name: message.name_hash, id: u32::from(message.id), family: message.family }
}

#[inline(always)]
fn add_client(id: u64) -> Option<&'static mut DnsClient> {
    add_entry(&DNS_CLIENTS, &id)
}

#[inline(always)]
fn add_name(key: &NameKey) -> Option<&'static mut NameState> {
    let state = add_entry(&DNS_NAMES, key)?;
    if state.answered_at | state.worked_at[1] == 0 {
        // SAFETY: an aligned word of a map.
        unsafe { atomic_add(DNS_TOTALS.get_ptr_mut(total::NAMES)?, 1) };
    }
    Some(state)
}

/// Returns an entry of a map. A new one has only zeros.
#[inline(always)]
fn add_entry<K, V>(map: &LruHashMap<K, V>, key: &K) -> Option<&'static mut V> {
    const { assert!(size_of::<V>() <= size_of::<DnsTry>()) };
    let entry = map.get_ptr_mut(key).or_else(|| {
        // SAFETY: the values consist of integers, and the blank is large enough.
        let blank = unsafe { &*DNS_BLANK.get_ptr(0)?.cast::<V>() };
        let _ = map.insert(key, blank, u64::from(BPF_NOEXIST));
        map.get_ptr_mut(key)
    });
    // SAFETY: an entry of a map.
    entry.map(|entry| unsafe { &mut *entry })
}

/// Refills the budgets once a second, and finds the client's place again.
#[inline(always)]
fn refill(ctx: &SkBuffContext, client: &mut DnsClient, at: u64) {
    if is_recent(client.refilled_at, at, SECOND) {
        return;
    }
    let seconds = if client.refilled_at == 0 { LONG_IDLE_SECONDS } else { ((at - client.refilled_at) / SECOND) as i64 };
    let mut place = scope::outermost_place();
    for level in 0..MAX_LEVELS {
        // SAFETY: the helper takes the program's own context, and returns 0 beyond the socket's own cgroup.
        let cgroup = unsafe { bpf_skb_ancestor_cgroup_id(ctx.raw(), level) };
        if cgroup == 0 || place == cgroup_scope::UNKNOWN {
            break;
        }
        let own = scope::cgroup_place(cgroup);
        place = if own == cgroup_scope::UNKNOWN { place } else { own };
    }
    client.place = u32::from(place);
    add_to_budgets(client, seconds);
    client.refilled_at = at;
}

#[inline(always)]
fn add_to_budgets(client: &mut DnsClient, seconds: i64) {
    for (left, (size, gain)) in client.budgets.iter_mut().zip(budget::LIMITS) {
        *left = (*left as i64 + seconds * gain).min(size) as u64;
    }
}

/// Takes one from a budget. Returns false if it is used up.
#[inline(always)]
fn take(client: &mut DnsClient, budget: usize) -> bool {
    let has_room = client.budgets[budget] as i64 > 0;
    if has_room {
        // SAFETY: an aligned word of a map.
        unsafe { atomic_add(&raw mut client.budgets[budget], u64::MAX) };
    }
    has_room
}

#[inline(always)]
fn count_unread(client: &mut DnsClient, budget: usize) -> Option<()> {
    // SAFETY: aligned words of maps.
    unsafe {
        atomic_add(&raw mut client.unread[budget], 1);
        atomic_add(DNS_TOTALS.get_ptr_mut(total::UNREAD)?, 1);
    }
    Some(())
}

/// # Safety
/// `to` must be aligned and valid for writes.
#[inline(always)]
unsafe fn copy_socket(from: &SocketInfo, to: *mut SocketInfo) {
    // SAFETY: the caller's promise. The structure is aligned to 8.
    unsafe { copy_words(core::ptr::from_ref(from).cast(), to.cast(), size_of::<SocketInfo>() / 8) }
}

/// Copies word by word. A long assignment would become a call of `memcpy`, with which Linux 6.1 exceeds its limit.
///
/// # Safety
/// Both pointers must be aligned to 8, and valid for `count` words.
#[inline(always)]
unsafe fn copy_words(from: *const u64, to: *mut (), count: usize) {
    for word in 0..count {
        // SAFETY: the caller's promise.
        unsafe { to.cast::<u64>().add(word).write_volatile(from.add(word).read()) };
    }
}

/// Returns whether `time` is at most `limit` before `at`. It can also be later, if another CPU has just written it.
#[inline(always)]
fn is_recent(time: u64, at: u64, limit: u64) -> bool {
    time != 0 && time + limit > at
}

/// Returns a hash that is never 0.
#[inline(always)]
fn hash_server([first, second]: [u64; 2], port: u16) -> u32 {
    const MIX: u64 = 0x9e37_79b9_7f4a_7c15;
    let hash = (first ^ u64::from(port)).wrapping_mul(MIX) ^ second;
    ((hash ^ hash >> 32).wrapping_mul(MIX) >> 32) as u32 | 1
}

#[inline(always)]
fn to_bytes(address: [u64; 2]) -> [u8; 16] {
    // SAFETY: both types have 16 bytes, and every value is valid.
    unsafe { core::mem::transmute(address) }
}
