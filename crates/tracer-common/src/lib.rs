//! The wire format between the kernel and user space: `tracer-ebpf` writes it and `tracer-probes` decodes it.
//!
//! Every event is an [`EventHeader`] and a body whose type follows from [`EventHeader::kind`]. The structures hold only
//! integers in native byte order, with explicit padding, so that they have the same layout in both crates. The
//! assertions at the end of this file check the size of each structure. If you change a structure, adapt both crates.
#![no_std]

pub mod budget;
pub mod dialogue;
pub mod dns;
mod kernel_fields;

use dialogue::{AnswerBody, Dialogue, StallBody, WaitBody};
pub use kernel_fields::{KERNEL_FIELDS, KernelField};

/// The beginning of every event. It repeats the socket's addresses and owner, so that each event can be understood
/// without earlier events.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct EventHeader {
    /// Time of the event, from `bpf_ktime_get_ns`.
    pub at: u64,
    /// The socket's cookie (its unique id in the kernel), from `bpf_get_socket_cookie`.
    pub cookie: u64,
    /// A value of [`kind`].
    pub kind: u32,
    pub padding: u32,
    pub socket: SocketInfo,
}

/// Addresses and owner of a TCP socket, as the kernel of its node sees them.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct SocketInfo {
    /// Id of the socket's cgroup2 directory; 0 if the probes cannot read it on this kernel.
    pub cgroup: u64,
    pub netns: u32,
    pub uid: u32,
    /// Id of the thread that called connect(2); 0 if the probes saw no such call, as for accepted sockets.
    pub tid: u32,
    pub mark: u32,
    /// IPv4 addresses have the form `::ffff:a.b.c.d`.
    pub local: [u8; 16],
    pub remote: [u8; 16],
    /// Ports are in host byte order.
    pub local_port: u16,
    pub remote_port: u16,
    /// Bits of [`socket_flags`].
    pub flags: u32,
}

/// Body of [`kind::CONNECT`]: a connect succeeded or failed, so the socket left SYN_SENT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ConnectBody {
    /// Time at which the socket entered SYN_SENT; 0 if unknown.
    pub since: u64,
    /// The client's initial sequence number (ISN). Also set for a failed connect.
    pub client_isn: u32,
    pub server_isn: u32,
    /// Bits of [`connect_flags`].
    pub flags: u32,
    /// The errno of a failed connect; 0 if the kernel recorded none.
    pub error: u32,
}

/// Body of [`kind::DIAL`]: the address that an application gave to connect(2).
#[repr(C)]
#[derive(Clone, Copy)]
pub struct DialBody {
    /// The address as in [`SocketInfo`], as two words in memory order.
    pub address: [u64; 2],
    pub port: u32,
    /// 1 if the connect failed before SYN_SENT. Otherwise, the socket has got another remote address than this one.
    pub has_failed: u32,
}

/// Body of [`kind::SYN_RETRANSMIT`].
#[repr(C)]
#[derive(Clone, Copy)]
pub struct SynRetransmitBody {
    /// Time at which the socket entered SYN_SENT.
    pub since: u64,
    /// Retransmissions so far, without the first SYN.
    pub count: u32,
    pub client_isn: u32,
}

/// Body of [`kind::ACCEPT`]: the child socket of a listener went from SYN_RECV to ESTABLISHED.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct AcceptBody {
    pub client_isn: u32,
    pub server_isn: u32,
    /// `connect_flags::HANDSHAKE` or 0.
    pub flags: u32,
    pub padding: u32,
}

/// Body of [`kind::FIRST_BYTES`]. This body is followed by `length` bytes of payload. The event's entry in the ring
/// buffer may have unused space after the payload.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct FirstBytesBody {
    /// A value of [`direction`], possibly with `direction::CONTINUED`.
    pub direction: u32,
    pub length: u32,
}

/// Body of [`kind::CLOSE`].
#[repr(C)]
#[derive(Clone, Copy)]
pub struct CloseBody {
    /// Time at which the socket became ESTABLISHED; 0 if unknown.
    pub opened: u64,
    pub sent: u64,
    pub received: u64,
    /// Bits of [`close_flags`].
    pub flags: u32,
    pub padding: u32,
    pub dialogue: Dialogue,
}

/// Body of [`kind::DROP`]: the kernel dropped a TCP segment.
///
/// `EventHeader::socket` has the addresses of the segment: `local` is its source, and `remote` its destination.
/// REDIRECT and DNAT may already have changed them. The cookie is 0 if the segment's socket is unknown. An unknown
/// socket is common for incoming segments, because they are usually dropped before the kernel looks up the socket
/// (`docs/kernel.md#trap-6`).
#[repr(C)]
#[derive(Clone, Copy)]
pub struct DropBody {
    /// The number of the reason in this kernel's `enum skb_drop_reason`, or `drop_reason::LISTEN_OVERFLOW`.
    pub reason: u32,
    pub sequence: u32,
    pub acknowledgement: u32,
    /// Bits of [`tcp_flags`].
    pub flags: u32,
}

/// Body of [`kind::OPEN`]. This event reports a socket whose earlier or later events may be missing: it is older than
/// the probes, was past its budget, is unread, or found no room in the maps.
///
/// At the start, the event bypasses the ring buffer: the daemon reads it from the output of the eBPF iterator
/// `open_sockets`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct OpenBody {
    /// TCP state as in `include/net/tcp_states.h`, possibly [`TCP_LISTEN`].
    pub state: u32,
    /// This field and the next are as in [`dialogue::Dialogue`].
    pub client: u8,
    pub protocol: u8,
    /// For each direction, 1 if the socket has had payload. Only a socket that opened without an entry reports this.
    pub has_payload: [u8; 2],
}

/// `TCP_LISTEN` of `include/net/tcp_states.h`.
pub const TCP_LISTEN: u32 = 10;

/// Key of the map that counts dropped segments.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct DropKey {
    pub reason: u32,
    pub padding: u32,
    pub source: [u8; 16],
    pub destination: [u8; 16],
}

/// The layout of an event in the ring buffer.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Event<B> {
    pub header: EventHeader,
    pub body: B,
}

/// Values of `EventHeader::kind`. `counter::EMITTED` and `counter::LOST` have one slot for each of them.
pub mod kind {
    pub const CONNECT: u32 = 0;
    pub const SYN_RETRANSMIT: u32 = 1;
    pub const ACCEPT: u32 = 2;
    pub const FIRST_BYTES: u32 = 3;
    pub const CLOSE: u32 = 4;
    pub const DROP: u32 = 5;
    pub const OPEN: u32 = 6;
    pub const ANSWER: u32 = 7;
    pub const STALL: u32 = 8;
    pub const WAIT: u32 = 9;
    /// The socket's container is past its budget. The body is empty.
    pub const SHED: u32 = 10;
    pub const DIAL: u32 = 11;
    pub const COUNT: u32 = 12;
}

/// Bits of `SocketInfo::flags`.
pub mod socket_flags {
    /// The socket has the option `IP_TRANSPARENT`. An accepted socket inherits it from the listener.
    pub const TRANSPARENT: u32 = 1;
    /// A process with the group [`PROXY_GID`](crate::PROXY_GID) created the socket.
    pub const PROXY_GROUP: u32 = 2;
    /// The socket is the node's own, and the programs on packets are not attached to its cgroup yet.
    pub const UNREAD: u32 = 4;
    /// The probes saw the address that the application gave to connect(2), and it is the remote address.
    pub const AS_DIALLED: u32 = 8;
    /// The first socket of its container. The daemon must find the container's cgroup before it ends, so the socket's connect
    /// or accept wakes the daemon at once.
    pub const FIRST_OF_CONTAINER: u32 = 16;
}

/// The group of Istio's proxies. In the interception mode TPROXY, a sidecar runs as root, and always with this group.
pub const PROXY_GID: u32 = 1337;

/// Values of the map `CGROUPS`: the owner of a cgroup and of its descendants.
pub mod cgroup_scope {
    /// The value of a cgroup that is not in the map.
    pub const UNKNOWN: u8 = 0;
    /// This node's own processes. The programs on packets are not attached there.
    pub const NODE: u8 = 1;
    /// This node's pods.
    pub const PODS: u8 = 2;
    /// Another node on the same kernel, or the machine that runs these nodes.
    pub const OTHER_NODE: u8 = 3;
    /// Processes of this node that have talked to a pod. The programs on packets are attached there.
    pub const CALLERS: u8 = 4;

    /// A key that is no cgroup's id. The probes use the map only while it has this key.
    pub const ENABLED: u64 = u64::MAX;
    pub const MAX_ENTRIES: u32 = 512;
}

/// Bits of `ConnectBody::flags` and `AcceptBody::flags`.
pub mod connect_flags {
    /// Set if `client_isn` and `server_isn` are both valid. The probes cannot always determine these numbers, for
    /// example if the SYN carried data.
    pub const HANDSHAKE: u32 = 1;
    /// The connect failed: the socket went from SYN_SENT to CLOSE.
    pub const FAILED: u32 = 2;
    /// A RST answered the SYN. A connect can also be refused by an ICMP error, and then this flag is not set. If the
    /// probes did not see the start of the connect, they cannot distinguish a RST from an ICMP error, and assume a RST.
    pub const RESET_RECEIVED: u32 = 4;
}

/// Values of `FirstBytesBody::direction`.
pub mod direction {
    pub const SENT: u32 = 0;
    pub const RECEIVED: u32 = 1;
    /// Bit that is set together with `SENT` or `RECEIVED`. It marks a segment that follows the first payload of an
    /// HTTP/2 connection. Such a segment may contain the HEADERS frame.
    pub const CONTINUED: u32 = 2;
}

/// Bits of `CloseBody::flags`.
pub mod close_flags {
    pub const RESET_RECEIVED: u32 = 1;
    pub const RESET_SENT: u32 = 2;
    /// The application closed the socket with received bytes still unread.
    pub const UNREAD: u32 = 4;
    /// This side sent its FIN before it received one.
    pub const FIRST_FIN_SENT: u32 = 8;
    /// This side received a FIN before it sent one.
    pub const FIRST_FIN_RECEIVED: u32 = 16;
    /// The probes missed the close, and noticed later that the socket was gone (`docs/kernel.md#trap-20`). They do not
    /// know how the socket ended, or whether its connect succeeded. All other fields of the body are then meaningless,
    /// including `sent` and `received`.
    pub const UNSEEN: u32 = 32;
    /// The kernel gave up, because the peer answered neither retransmissions nor keep-alive probes.
    pub const TIMED_OUT: u32 = 64;
}

/// Bits of byte 13 of a TCP header.
pub mod tcp_flags {
    pub const FIN: u32 = 1;
    pub const SYN: u32 = 2;
    pub const RST: u32 = 4;
    pub const ACK: u32 = 16;
}

/// Drop reasons, and the array that counts them.
pub mod drop_reason {
    /// Our own reason: a full accept queue rejected a SYN. The kernel reports no drop for such a SYN
    /// (`docs/kernel.md#trap-8`).
    pub const LISTEN_OVERFLOW: u32 = u32::MAX;

    /// Length of the array that counts drops by reason.
    pub const SLOTS: u32 = 256;
    /// The slot that all kernel reasons from number 254 upwards share. Only subsystems of the kernel, such as Open
    /// vSwitch, use such high numbers.
    pub const OTHER: u32 = SLOTS - 2;

    /// Returns the slot that counts this reason.
    #[inline(always)]
    pub const fn slot(reason: u32) -> u32 {
        match reason {
            LISTEN_OVERFLOW => SLOTS - 1,
            0..OTHER => reason,
            _ => OTHER,
        }
    }
}

/// Slots of the per-CPU counters. `EMITTED` counts every attempt to emit an event, even a failed one. So it is the sum
/// of the lost events, the events that `tracer-probes` decodes, and the events that `tracer-probes` rejects as
/// malformed.
pub mod counter {
    use crate::kind;

    /// Events that the probes tried to emit, in one slot per kind.
    pub const EMITTED: u32 = 0;
    /// Events that did not get into the ring, in one slot per kind.
    pub const LOST: u32 = EMITTED + kind::COUNT;
    /// Sockets that are not tracked because the socket maps were full.
    pub const UNTRACKED: u32 = LOST + kind::COUNT;
    /// State changes that were reported late: the kernel skipped the probe that normally reports them, and another
    /// probe reported them afterwards.
    pub const RECOVERED: u32 = UNTRACKED + 1;
    /// Drops that were counted but not emitted as events, because of the rate limit.
    pub const RATE_LIMITED: u32 = RECOVERED + 1;
    /// Changes whenever a count of a budget does.
    pub const SHED: u32 = RATE_LIMITED + 1;
    pub const COUNT: u32 = SHED + 1;

    /// All slots are one value of a map, so that one system call reads them.
    pub type Counters = [u64; COUNT as usize];
}

/// Bit that is set in a socket cookie if the probes assigned the cookie themselves. They assign cookies to sockets that
/// were opened before the probes started and have no cookie from the kernel. The kernel's own cookies never grow large
/// enough to have this bit.
pub const ASSIGNED_COOKIE: u64 = 1 << 62;

/// An event wakes the daemon if the last wakeup is this long ago. After each wakeup, the daemon looks for the events that
/// had none.
pub const WAKEUP_PERIOD_NS: u64 = 250_000_000;

/// Placeholder for the offset of a structure field that the running kernel does not have.
pub const ABSENT: u32 = u32::MAX;

/// A value for the global `LIVE_MASK` in `tracer-ebpf`. It makes the probes keep tracked sockets in a hash map instead
/// of an array. The array needs atomic compare-and-swap, which some kernels do not support in eBPF. With this value,
/// the code for the array is unreachable, and the verifier removes it.
pub const NO_SOCKET_ARRAY: u32 = u32::MAX;

/// The largest payload of one event. A longer payload, such as a large ClientHello, is truncated
/// (`docs/kernel.md#trap-15`).
pub const MAX_FIRST_BYTES: usize = 2048;

const _: () = {
    assert!(size_of::<SocketInfo>() == 64);
    assert!(size_of::<EventHeader>() == 88);
    assert!(size_of::<Event<ConnectBody>>() == 112);
    assert!(size_of::<Event<DialBody>>() == 112);
    assert!(size_of::<Event<SynRetransmitBody>>() == 104);
    assert!(size_of::<Event<AcceptBody>>() == 104);
    assert!(size_of::<Event<FirstBytesBody>>() == 96);
    assert!(size_of::<Event<CloseBody>>() == 176);
    assert!(size_of::<Event<AnswerBody>>() == 120);
    assert!(size_of::<Event<StallBody>>() == 160);
    assert!(size_of::<Event<WaitBody>>() == 152);
    assert!(size_of::<Event<DropBody>>() == 104);
    assert!(size_of::<Event<OpenBody>>() == 96);
    assert!(size_of::<DropKey>() == 40);
    assert!(align_of::<Event<CloseBody>>() == 8);
};
