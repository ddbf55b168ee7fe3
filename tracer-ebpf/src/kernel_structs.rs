//! Reads fields of kernel structures whose layout is known only at load time.
//!
//! Before the daemon loads the programs, it finds the offset of every field in the running kernel's type information
//! (BTF). The daemon writes the offsets into the read-only globals below. (An eBPF program in C would get its offsets
//! from CO-RE relocations instead.)
//!
//! For the kernel's verifier, these offsets are constants. So it can check each read of a field against BTF, and it
//! removes the code for fields that this kernel lacks.

use core::ffi::c_void;
use core::ptr::read_volatile;

use aya_ebpf::Global;
use aya_ebpf::helpers::generated::{bpf_get_current_task, bpf_probe_read_kernel, bpf_skc_to_tcp_sock};
use tracer_common::{ABSENT, PROXY_GID, SocketInfo, socket_flags};

use crate::packet::ReadPacket;

macro_rules! define_offsets {
    ($($global:ident: $structure:literal, $path:literal, $without:expr;)+) => {
        $(#[unsafe(no_mangle)] static $global: Global<u32> = Global::new(ABSENT);)+
    };
}

tracer_common::with_kernel_fields!(define_offsets);

/// The byte of `struct inet_sock` that has the option `IP_TRANSPARENT`, and the option's bit in this byte. The option is
/// a bit field before Linux 6.6, and a bit of `inet_flags` since then.
#[unsafe(no_mangle)]
static TRANSPARENT_BYTE: Global<u32> = Global::new(ABSENT);
#[unsafe(no_mangle)]
static TRANSPARENT_MASK: Global<u32> = Global::new(0);

/// TCP states as in `include/net/tcp_states.h`. They are part of the kernel's ABI.
pub mod tcp_state {
    pub const ESTABLISHED: i32 = 1;
    pub const SYN_SENT: i32 = 2;
    pub const SYN_RECV: i32 = 3;
    pub const FIN_WAIT1: i32 = 4;
    pub const FIN_WAIT2: i32 = 5;
    pub const TIME_WAIT: i32 = 6;
    pub const CLOSE: i32 = 7;
    pub const CLOSE_WAIT: i32 = 8;
    pub const LAST_ACK: i32 = 9;
    pub const LISTEN: i32 = 10;
    pub const CLOSING: i32 = 11;
    pub const NEW_SYN_RECV: i32 = 12;
}

const AF_INET6: u16 = 10;

/// `struct sock`, as a pointer whose type the verifier knows.
#[derive(Clone, Copy)]
pub struct Sock(*const c_void);

/// `struct sk_buff`
#[derive(Clone, Copy)]
pub struct SkBuff(*const c_void);

/// `struct tcp_sock`. It has the same address as its `struct sock`, but another type for the verifier.
#[derive(Clone, Copy)]
pub struct TcpSock(*const c_void);

/// `struct cgroup`
#[derive(Clone, Copy)]
pub struct Cgroup(*const c_void);

impl Cgroup {
    /// Returns the inode of the cgroup's directory.
    #[inline(always)]
    pub fn id(self) -> u64 {
        read_pointer(self.0, &CGROUP__KN).map_or(0, |node| read_field(node, &KERNFS_NODE__ID))
    }

    /// Returns `None` for the kernel's root cgroup.
    #[inline(always)]
    pub fn parent(self) -> Option<Self> {
        follow_pointer(self.0, &CGROUP__PARENT).and_then(|state| read_pointer(state, &CSS__CGROUP)).map(Self)
    }
}

impl Sock {
    /// Wraps the socket argument of a BTF tracepoint. Returns `None` if the kernel passed NULL.
    #[inline(always)]
    pub fn new(sk: *const c_void) -> Option<Self> {
        if sk.is_null() { None } else { Some(Self(sk)) }
    }

    /// Wraps the socket that the kernel passes to an eBPF program attached to a cgroup. Returns `None` if it is not a
    /// TCP socket.
    #[inline(always)]
    pub fn from_cgroup_context(sk: *mut c_void) -> Option<Self> {
        if sk.is_null() {
            return None;
        }
        // SAFETY: the helper takes any socket that the verifier knows, and returns NULL if it is not TCP.
        let tcp: *const c_void = unsafe { bpf_skc_to_tcp_sock(sk) }.cast();
        Self::new(tcp)
    }

    /// Returns the `struct sock` of a `struct socket`. `socket` may be NULL.
    #[inline(always)]
    pub fn from_struct_socket(socket: *const c_void) -> Option<Self> {
        if socket.is_null() { None } else { read_pointer(socket, &SOCKET__SK).and_then(Self::new) }
    }

    /// Returns the socket's cookie (its unique ID), or 0 if the kernel has not assigned one yet. A tracked socket can
    /// lack a cookie only if it was opened before the probes were attached.
    ///
    /// This method reads the cookie directly from the structure, without calling a BPF helper. So it also works for
    /// sockets that the verifier does not accept as a helper's argument (trap 22 in `docs/kernel.md`).
    #[inline(always)]
    pub fn existing_cookie(self) -> u64 {
        read_field(self.0, &SOCK__COOKIE)
    }

    /// Same as the kernel's `sk_acceptq_is_full`.
    #[inline(always)]
    pub fn is_accept_queue_full(self) -> bool {
        read_field::<u32>(self.0, &SOCK__ACK_BACKLOG) > read_field::<u32>(self.0, &SOCK__MAX_ACK_BACKLOG)
    }

    /// Returns the socket's memory address. The probes store it, so that `is_socket_alive` can check the socket later.
    /// It is a plain number, because the verifier does not allow a program to store a pointer.
    #[inline(always)]
    pub fn address(self) -> u64 {
        self.0.addr() as u64
    }

    #[inline(always)]
    pub fn as_ptr(self) -> *mut c_void {
        self.0.cast_mut()
    }

    /// Returns the socket as `struct tcp_sock`, or `None` if it is not a TCP socket. The tracepoints also report
    /// sockets of SCTP, DCCP and MPTCP.
    #[inline(always)]
    pub fn as_tcp(self) -> Option<TcpSock> {
        // SAFETY: the helper checks the socket's protocol and returns NULL if it is not TCP.
        let tcp: *const c_void = unsafe { bpf_skc_to_tcp_sock(self.as_ptr()) }.cast();
        if tcp.is_null() { None } else { Some(TcpSock(tcp)) }
    }

    /// Same as `as_tcp`, for a socket from `from_cgroup_context`, which the verifier knows as TCP already.
    #[inline(always)]
    pub fn into_tcp(self) -> TcpSock {
        TcpSock(self.0)
    }

    /// Returns a value of [`tcp_state`].
    #[inline(always)]
    pub fn state(self) -> u8 {
        read_field(self.0, &SOCK__STATE)
    }

    /// Returns whether the socket received and processed a FIN. The kernel records this in the flag `SOCK_DONE`. The
    /// flag's bit is hard-coded here, because it has never changed in the kernel's git history.
    #[inline(always)]
    pub fn has_received_fin(self) -> bool {
        const SOCK_DONE: u64 = 1 << 1;
        read_field::<u64>(self.0, &SOCK__FLAGS) & SOCK_DONE != 0
    }

    /// Returns `sk_err`, an errno; 0 if the kernel recorded no error.
    #[inline(always)]
    pub fn error(self) -> u32 {
        read_field(self.0, &SOCK__ERR)
    }

    /// Reads the socket's owner: user, mark, network namespace, cgroup and flags. All values come from the socket, and not
    /// from the current process. So they are also right in softirq context, where the current process may be unrelated
    /// to the socket.
    ///
    /// The user and the group are those that the capture rules see (trap 28).
    #[inline(always)]
    pub fn read_owner(self, socket: &mut SocketInfo) {
        socket.uid = read_field(self.0, &SOCK__UID);
        socket.mark = read_field(self.0, &SOCK__MARK);
        socket.netns = read_pointer(self.0, &SOCK__NET).map_or(0, |net| read_field(net, &NET__INUM));
        socket.cgroup = self.cgroup().map_or(0, Cgroup::id);
        let option = read_at_address::<u8>(self.address(), &TRANSPARENT_BYTE).unwrap_or(0);
        let transparent = if u32::from(option) & TRANSPARENT_MASK.load() == 0 { 0 } else { socket_flags::TRANSPARENT };
        let mut gid = self.gid();
        if let Some(users) = self.own_user_namespace() {
            socket.uid = map_id(users, &USER_NS__UID_EXTENTS, &USER_NS__UID_COUNT, socket.uid);
            gid = map_id(users, &USER_NS__GID_EXTENTS, &USER_NS__GID_COUNT, gid);
        }
        socket.flags = transparent | if gid == PROXY_GID { socket_flags::PROXY_GROUP } else { 0 };
    }

    /// Returns the `struct user_namespace` that owns the socket's network namespace, unless it is the machine's own.
    #[inline(always)]
    fn own_user_namespace(self) -> Option<*const c_void> {
        let users = read_pointer(read_pointer(self.0, &SOCK__NET)?, &NET__USER_NS)?;
        (read_field::<i32>(users, &USER_NS__LEVEL) != 0).then_some(users)
    }

    /// Returns the group that iptables compares with `--gid-owner`. Returns 0 for a socket without a file, such as a
    /// listener's child before accept(2).
    #[inline(always)]
    fn gid(self) -> u32 {
        let file = follow_pointer(self.0, &SOCK__SOCKET).and_then(|socket| follow_pointer(socket, &SOCKET__FILE));
        file.and_then(|file| read_pointer(file, &FILE__CRED)).map_or(0, |cred| read_field(cred, &CRED__FSGID))
    }

    #[inline(always)]
    pub fn cgroup(self) -> Option<Cgroup> {
        follow_pointer(self.0, &SOCK__CGROUP).map(Cgroup)
    }

    /// Returns the cookie of the socket's network namespace. Unlike the namespace's inode, it is never reused.
    #[inline(always)]
    pub fn netns_cookie(self) -> u64 {
        read_pointer(self.0, &SOCK__NET).map_or(0, |net| read_field(net, &NET__COOKIE))
    }

    /// Same as the kernel's `sk_fullsock`. A connection request and a socket in TIME_WAIT have no owner.
    #[inline(always)]
    pub fn is_full(self) -> bool {
        !matches!(i32::from(self.state()), tcp_state::TIME_WAIT | tcp_state::NEW_SYN_RECV)
    }

    /// Returns whether this is a TCP socket over IP, judged by its fields alone. Use it instead of `as_tcp` for a
    /// socket that was found among the open files of a process. `as_tcp` calls a BPF helper, and some kernels refuse to
    /// pass such a socket to a helper (trap 22).
    #[inline(always)]
    pub fn is_tcp(self) -> bool {
        const AF_INET: u16 = 2;
        const SOCK_STREAM: u16 = 1;
        const IPPROTO_TCP: u16 = 6;
        let family: u16 = read_field(self.0, &SOCK__FAMILY);
        (family == AF_INET || family == AF_INET6)
            && read_field::<u16>(self.0, &SOCK__TYPE) == SOCK_STREAM
            && read_field::<u16>(self.0, &SOCK__PROTOCOL) == IPPROTO_TCP
    }

    /// Same as `TcpSock::local_port`, for a socket that was found among the open files of a process. Some kernels do
    /// not allow `as_tcp` for such a socket (trap 22).
    #[inline(always)]
    pub fn local_port(self) -> u16 {
        read_at_address(self.address(), &TCP_SOCK__SPORT).map_or(0, u16::from_be)
    }

    /// Returns the local and the remote address, each as two words in memory order.
    #[inline(always)]
    pub fn addresses(self) -> [[u64; 2]; 2] {
        if read_field::<u16>(self.0, &SOCK__FAMILY) == AF_INET6 {
            [read_field(self.0, &SOCK__V6_RCV_SADDR), read_field(self.0, &SOCK__V6_DADDR)]
        } else {
            [ipv4_mapped(read_field(self.0, &SOCK__RCV_SADDR)), ipv4_mapped(read_field(self.0, &SOCK__DADDR))]
        }
    }

    /// Reads the current addresses and the remote port.
    ///
    /// `local_port` must come from the kernel's field `inet_sport`. The field `skc_num` has the local port too, but is
    /// already 0 when the kernel reports CLOSE.
    #[inline(always)]
    pub fn read_addresses(self, local_port: u16, socket: &mut SocketInfo) {
        let [local, remote] = self.addresses();
        write_address(&mut socket.local, local);
        write_address(&mut socket.remote, remote);
        socket.remote_port = u16::from_be(read_field(self.0, &SOCK__DPORT));
        socket.local_port = local_port;
    }
}

impl SkBuff {
    #[inline(always)]
    pub fn new(skb: *const c_void) -> Self {
        Self(skb)
    }

    /// Returns the socket that sent the packet, if the buffer still refers to it.
    #[inline(always)]
    pub fn sock(self) -> Option<Sock> {
        read_pointer(self.0, &SK_BUFF__SK).and_then(Sock::new)
    }

    /// Returns the network namespace of the packet's current device, or 0 if the packet has no device.
    #[inline(always)]
    pub fn netns(self) -> u32 {
        let device = read_pointer(self.0, &SK_BUFF__DEV);
        device.and_then(|device| read_pointer(device, &NET_DEVICE__NET)).map_or(0, |net| read_field(net, &NET__INUM))
    }

    /// Returns the cookie of the same network namespace as `netns`, or 0.
    #[inline(always)]
    pub fn netns_cookie(self) -> u64 {
        let device = read_pointer(self.0, &SK_BUFF__DEV);
        device.and_then(|device| read_pointer(device, &NET_DEVICE__NET)).map_or(0, |net| read_field(net, &NET__COOKIE))
    }
}

impl ReadPacket for SkBuff {
    /// Reads only the linear part of the packet: the first, contiguous piece of its memory. The memory after this part
    /// does not belong to the packet.
    #[inline(always)]
    fn read_bytes<const N: usize>(&self, at: u32) -> Option<[u8; N]> {
        let begins = u32::from(read_field::<u16>(self.0, &SK_BUFF__NETWORK_HEADER)) + at;
        let ends: u32 = read_field(self.0, &SK_BUFF__TAIL);
        if begins + N as u32 > ends {
            return None;
        }
        let head = read_pointer(self.0, &SK_BUFF__HEAD)?;
        let mut bytes = [0; N];
        // SAFETY: N bytes on the stack; the helper turns a fault into an error.
        let status = unsafe {
            bpf_probe_read_kernel(bytes.as_mut_ptr().cast(), N as u32, head.byte_add(begins as usize).cast())
        };
        (status == 0).then_some(bytes)
    }
}

impl TcpSock {
    #[inline(always)]
    pub fn local_port(self) -> u16 {
        u16::from_be(read_field(self.0, &TCP_SOCK__SPORT))
    }

    /// Returns the jiffy of the last received payload. For an accepted socket without any, it is that of its creation.
    #[inline(always)]
    pub fn last_received(self) -> Option<u32> {
        (TCP_SOCK__LRCVTIME.load() != ABSENT).then(|| read_field(self.0, &TCP_SOCK__LRCVTIME))
    }

    #[inline(always)]
    pub fn snd_una(self) -> u32 {
        read_field(self.0, &TCP_SOCK__SND_UNA)
    }

    /// Returns the number of bytes that were sent and not yet acknowledged.
    #[inline(always)]
    pub fn unacknowledged(self) -> u32 {
        if TCP_SOCK__SND_NXT.load() == ABSENT {
            return 0;
        }
        read_field::<u32>(self.0, &TCP_SOCK__SND_NXT).wrapping_sub(self.snd_una())
    }

    #[inline(always)]
    pub fn segments_received(self) -> u32 {
        read_field(self.0, &TCP_SOCK__SEGS_IN)
    }

    /// Includes the segment that is being sent.
    #[inline(always)]
    pub fn segments_sent(self) -> u32 {
        read_field(self.0, &TCP_SOCK__SEGS_OUT)
    }

    #[inline(always)]
    pub fn rcv_nxt(self) -> u32 {
        read_field(self.0, &TCP_SOCK__RCV_NXT)
    }

    #[inline(always)]
    pub fn copied_seq(self) -> u32 {
        read_field(self.0, &TCP_SOCK__COPIED_SEQ)
    }

    /// Returns how far `snd_una`, the oldest unacknowledged sequence number, has advanced since the socket was created.
    #[inline(always)]
    pub fn bytes_acked(self) -> u64 {
        read_field(self.0, &TCP_SOCK__BYTES_ACKED)
    }

    #[inline(always)]
    pub fn bytes_sent(self) -> u64 {
        read_field(self.0, &TCP_SOCK__BYTES_SENT)
    }

    #[inline(always)]
    pub fn bytes_received(self) -> u64 {
        read_field(self.0, &TCP_SOCK__BYTES_RECEIVED)
    }
}

/// Returns whether the socket with this cookie still exists at `address` and is not closed. Also returns true if the
/// memory cannot be read.
///
/// The kernel allocates sockets from a memory pool (slab) that holds only sockets, and gives every new socket a new
/// cookie. So if the memory still contains this cookie, it still contains this socket. The kernel frees a socket only
/// in the state CLOSE, and the freed memory still shows CLOSE until it is reused. So a freed socket never looks alive.
#[inline(always)]
pub fn is_socket_alive(address: u64, cookie: u64) -> bool {
    match (read_at_address::<u64>(address, &SOCK__COOKIE), read_at_address::<u8>(address, &SOCK__STATE)) {
        (Some(there), Some(state)) => there == cookie && i32::from(state) != tcp_state::CLOSE,
        _ => true,
    }
}

/// Returns whether a system call holds the lock of the socket with this cookie, as connect(2) does until SYN_SENT.
#[inline(always)]
pub fn is_socket_locked(address: u64, cookie: u64) -> bool {
    has_cookie_at(address, cookie) && read_at_address::<u32>(address, &SOCK__LOCK_OWNED) != Some(0)
}

/// Same as `is_socket_alive`, for a socket that had no cookie when the probes adopted it. This function identifies the
/// socket by its ports, which stay the same until the socket is closed.
#[inline(always)]
pub fn is_socket_alive_by_ports(address: u64, socket: &SocketInfo) -> bool {
    let local = read_at_address::<u16>(address, &TCP_SOCK__SPORT).map(u16::from_be);
    let remote = read_at_address::<u16>(address, &SOCK__DPORT).map(u16::from_be);
    match (local, remote, read_at_address::<u8>(address, &SOCK__STATE)) {
        (Some(local), Some(remote), Some(state)) => {
            local == socket.local_port && remote == socket.remote_port && i32::from(state) != tcp_state::CLOSE
        }
        _ => true,
    }
}

/// Returns the errno of the failed connect of the socket at `address` or 0, and whether an ICMP error caused it.
///
/// The application may have fetched `sk_err` and `sk_err_soft`, but an ICMP error also stays in the socket's error queue
/// (trap 23 in `docs/kernel.md`).
#[inline(always)]
pub fn read_connect_error(address: u64) -> (u32, bool) {
    let queued = read_queued_error(address).unwrap_or(0);
    let error = match read_at_address(address, &SOCK__ERR).unwrap_or(0) {
        0 if queued != 0 => queued,
        0 => read_at_address(address, &SOCK__ERR_SOFT).unwrap_or(0),
        error => error,
    };
    (error, queued == error)
}

/// Returns the errno of the latest entry in the error queue (`struct sock_exterr_skb`).
#[inline(always)]
fn read_queued_error(address: u64) -> Option<u32> {
    let buffer: u64 = read_at_address(address, &SOCK__ERROR_QUEUE)?;
    // An empty queue points back to its own head.
    let (is_empty, control) = (buffer == address + u64::from(SOCK__ERROR_QUEUE_HEAD.load()), SK_BUFF__CB.load());
    if is_empty || control == ABSENT {
        return None;
    }
    read_at_address(buffer + u64::from(control), &SOCK_EXTERR_SKB__ERRNO)
}

/// Returns the ID of the running thread. Before Linux 6.10, a program on packets cannot call `bpf_get_current_pid_tgid`.
#[inline(always)]
pub fn read_thread_id() -> u32 {
    // SAFETY: a helper without arguments.
    read_at_address(unsafe { bpf_get_current_task() }, &TASK__PID).unwrap_or(0)
}

/// Returns whether the memory at `address` still has the socket with this cookie, open or closed.
#[inline(always)]
pub fn has_cookie_at(address: u64, cookie: u64) -> bool {
    read_at_address(address, &SOCK__COOKIE) == Some(cookie)
}

/// Returns the sequence numbers up to which the TCP socket at `address` has received, and its process has read.
#[inline(always)]
pub fn read_progress(address: u64) -> Option<(u32, u32)> {
    Some((read_at_address(address, &TCP_SOCK__RCV_NXT)?, read_at_address(address, &TCP_SOCK__COPIED_SEQ)?))
}

/// Returns the bytes that the TCP socket at `address` has sent and received.
#[inline(always)]
pub fn read_bytes_at(address: u64) -> [u64; 2] {
    let sent = read_at_address(address, &TCP_SOCK__BYTES_SENT).unwrap_or(0);
    [sent, read_at_address(address, &TCP_SOCK__BYTES_RECEIVED).unwrap_or(0)]
}

/// Returns the network namespace of the socket at `address`. A program on a cgroup gets no typed pointer to a UDP socket.
#[inline(always)]
pub fn read_netns_at(address: u64) -> u32 {
    read_at_address(address, &SOCK__NET).and_then(|net| read_at_address(net, &NET__INUM)).unwrap_or(0)
}

/// Returns the destination that the packet at `address` had before NAT, if conntrack follows it. An IPv4 address is in the
/// first four bytes.
#[inline(always)]
pub fn read_original_destination(address: u64) -> Option<([u64; 2], u16)> {
    // The low bits of `_nfct` are an `enum ip_conntrack_info`.
    const INFO_BITS: u64 = 7;
    const IS_REPLY: u64 = 3;
    let entry: u64 = read_at_address(address, &SK_BUFF__NFCT)?;
    if entry == 0 || entry & INFO_BITS >= IS_REPLY || NF_CONN__TUPLES.load() == ABSENT {
        return None;
    }
    let original = (entry & !INFO_BITS) + u64::from(NF_CONN__TUPLES.load());
    let words = [read_at_address(original, &TUPLE__ADDRESS)?, read_at_address(original + 8, &TUPLE__ADDRESS)?];
    Some((words, u16::from_be(read_at_address(original, &TUPLE__PORT)?)))
}

/// Returns whether a listener has created the socket at `address`. Such a socket inherits the limit of the accept queue.
#[inline(always)]
pub fn is_accepted_at(address: u64) -> Option<bool> {
    read_at_address(address, &SOCK__MAX_ACK_BACKLOG).map(|limit: u32| limit != 0)
}

/// Returns `socket_flags::PROXY_GROUP` if it applies to the socket at `address`, and otherwise 0.
#[inline(always)]
pub fn read_proxy_flag_at(address: u64) -> u32 {
    let file = read_at_address(address, &SOCK__SOCKET).and_then(|socket| read_at_address(socket, &SOCKET__FILE));
    let credentials = file.and_then(|file| read_at_address(file, &FILE__CRED));
    let group = credentials.and_then(|credentials| read_at_address(credentials, &CRED__FSGID));
    if group == Some(PROXY_GID) { socket_flags::PROXY_GROUP } else { 0 }
}

/// Converts the kernel's ID of a user or group to the ID in a user namespace, as the kernel's `from_kuid_munged` does.
/// `extents` and `count` are the fields of a `struct uid_gid_map`. A map with more than five ranges is stored elsewhere,
/// and leaves the ID unchanged.
#[inline(always)]
fn map_id(users: *const c_void, extents: &Global<u32>, count: &Global<u32>, id: u32) -> u32 {
    const MAX_EXTENTS: usize = 5;
    const OVERFLOW_ID: u32 = 65_534;
    let extents = extents.load();
    if extents == ABSENT || read_field::<u32>(users, count) as usize > MAX_EXTENTS {
        return id;
    }
    // A `struct uid_gid_extent` has three words: the first ID inside, the first ID in the kernel, and the count. An unused
    // one has the count 0.
    // SAFETY: as in `read_pointer`.
    let word = |at: usize| unsafe { read_volatile(users.byte_add(extents as usize + 4 * at).cast::<u32>()) };
    for extent in 0..MAX_EXTENTS {
        let position = id.wrapping_sub(word(3 * extent + 1));
        if position < word(3 * extent + 2) {
            return word(3 * extent).wrapping_add(position);
        }
    }
    OVERFLOW_ID
}

/// Reads a field of the structure at `address`. This needs a helper, because the verifier sees a plain number instead
/// of a typed pointer. Returns `None` if this kernel has no such field or the address is invalid.
#[inline(always)]
fn read_at_address<T: Default>(address: u64, offset: &Global<u32>) -> Option<T> {
    let offset = offset.load();
    if address == 0 || offset == ABSENT {
        return None;
    }
    let mut value = T::default();
    let from = (address + u64::from(offset)) as *const c_void;
    // SAFETY: a value on the stack; the helper turns a fault into an error.
    let status = unsafe { bpf_probe_read_kernel((&raw mut value).cast(), size_of::<T>() as u32, from) };
    (status == 0).then_some(value)
}

/// Reads a pointer field. Returns `None` if this kernel has no such field. The pointer may be NULL; reading through it
/// yields zero.
#[inline(always)]
fn read_pointer(base: *const c_void, offset: &Global<u32>) -> Option<*const c_void> {
    let offset = offset.load();
    if offset == ABSENT {
        return None;
    }
    // SAFETY: the verifier knows the type of `base` and checks this load against BTF, and the kernel turns a fault into
    // 0.
    Some(unsafe { read_volatile(base.byte_add(offset as usize).cast()) })
}

/// Same as `read_pointer`, but also returns `None` for NULL.
#[inline(always)]
fn follow_pointer(base: *const c_void, offset: &Global<u32>) -> Option<*const c_void> {
    read_pointer(base, offset).filter(|pointer| !pointer.is_null())
}

/// Reads a scalar field. Returns zero if this kernel has no such field.
#[inline(always)]
fn read_field<T: Default + Copy>(base: *const c_void, offset: &Global<u32>) -> T {
    let offset = offset.load();
    if offset == ABSENT {
        return T::default();
    }
    // SAFETY: as in `read_pointer`.
    unsafe { read_volatile(base.byte_add(offset as usize).cast()) }
}

/// Converts an address in network byte order to `::ffff:a.b.c.d`, as two words in memory order.
#[inline(always)]
pub fn ipv4_mapped(address: u32) -> [u64; 2] {
    [0, u64::from(address) << 32 | 0xffff_0000]
}

#[inline(always)]
#[expect(clippy::cast_ptr_alignment, reason = "`SocketInfo` puts both addresses at a multiple of 8")]
pub fn write_address(to: &mut [u8; 16], words: [u64; 2]) {
    let to = to.as_mut_ptr().cast::<u64>();
    // SAFETY: `SocketInfo::local` and `SocketInfo::remote` lie at offsets 24 and 40 of a structure of alignment 8.
    unsafe {
        to.write(words[0]);
        to.add(1).write(words[1]);
    }
}
