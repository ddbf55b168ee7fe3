//! The table of hooks: the places in the kernel at which the probes run.
//!
//! The comment of each hook first names the kernel function in which the hook runs. Then it explains why the probes use
//! the hook. "Misses:" lists what the hook cannot see, and "Since" gives the first Linux version that has the hook. The
//! numbers of traps refer to `docs/kernel.md#traps`.
//!
//! A new hook needs its program in `tracer-ebpf/src`, a row in `HOOKS`, and its first kernel version in
//! `tests/kernel/loading.rs`. If the hook reports a new kind of event, add the event's format to
//! `crates/tracer-common/src/lib.rs`, and decode it in `decode.rs`.
//!
//! The probes use BTF tracepoints, iterators, cgroup programs and raw tracepoint programs, because every kernel
//! since 5.15 has them. They use neither kprobes nor fentry, which some kernels lack.

use std::time::Duration;

use aya::programs::CgroupSkbAttachType;

use super::{HookState, HookStatus, ProbeError};

/// A program of `tracer-ebpf` and the place in the kernel at which it runs.
pub(super) struct Hook {
    /// The kernel's own name of the place.
    pub name: &'static str,
    /// The function in `tracer-ebpf`.
    pub program: &'static str,
    pub point: AttachPoint,
    /// Whether the daemon needs this hook to start.
    pub required: bool,
    /// What the probes cannot report without this hook.
    pub without: &'static str,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum AttachPoint {
    Tracepoint(&'static str),
    /// An iterator over kernel objects. It runs once, when the daemon reads the iterator's file descriptor.
    Iterator(&'static str),
    /// Attached to nothing. The daemon runs it by a system call.
    OnDemand,
    Cgroup(CgroupSkbAttachType),
    /// A hook in connect(2), by its `enum bpf_attach_type`. `connect_hooks` decides when the program is attached.
    Connect(u32),
}

/// All hooks. Their programs do nothing until the last one is attached. The target of a jump comes after its source.
pub(super) const HOOKS: [Hook; 14] = [
    RETRANSMIT,
    ERROR_REPORT,
    FIRST_BYTES_SENT,
    FIRST_BYTES_RECEIVED,
    SET_STATE,
    KFREE_SKB,
    OPEN_SOCKETS,
    GONE_SOCKETS,
    WAITING_REQUESTS,
    DNS_RECEIVED,
    DNS_SENT,
    CONNECT4,
    CONNECT6,
    FAILED_DIALS,
];

/// The hook for state changes.
pub(super) const STATE_CHANGES: &str = "inet_sock_set_state";
/// The hooks that recover missed state changes. The kernel sometimes skips the program of `inet_sock_set_state` (see
/// `SET_STATE`). If all hooks in this list are attached, they report the state changes that were skipped.
pub(super) const STATE_RECOVERY: [&str; 3] = [FIRST_BYTES_SENT.name, FIRST_BYTES_RECEIVED.name, WAIT_SCAN];
/// The hook for dropped packets. If the kernel skips its program, that does not count as a missed event, because the
/// engine never draws conclusions from the absence of a drop.
pub(super) const DROPS: &str = "kfree_skb";
/// The hook for the errors of sockets. It has no events, so a skipped run misses none.
pub(super) const ERRORS: &str = "inet_sk_error_report";
/// The hooks that read payload.
pub(super) const FIRST_BYTES: [&str; 2] = [FIRST_BYTES_SENT.name, FIRST_BYTES_RECEIVED.name];
/// The hooks that read DNS.
pub(super) const DNS: [&str; 2] = [DNS_RECEIVED.name, DNS_SENT.name];
/// The scan for sockets whose close was not reported.
pub(super) const GONE_SOCKET_SCAN: &str = "gone_sockets";
/// The scan for requests that hang.
pub(super) const WAIT_SCAN: &str = "waiting_requests";
/// The scan for connects that have failed before their SYN.
pub(super) const DIAL_SCAN: &str = "failed_dials";

/// A program on packets that another one starts, through a map of programs. Each attached program costs every packet.
pub(super) struct Jump {
    pub from: &'static str,
    pub to: &'static str,
    pub map: &'static str,
}

pub(super) const JUMPS: [Jump; 2] = [
    Jump { from: FIRST_BYTES_SENT.name, to: DNS_SENT.name, map: "DNS_SENT" },
    Jump { from: FIRST_BYTES_RECEIVED.name, to: DNS_RECEIVED.name, map: "DNS_RECEIVED" },
];

/// Runs in `inet_sk_state_store`, at every state change of a TCP socket: connect, accept, failure, close.
///
/// The change to SYN_SENT always happens in the thread that calls connect(2), so the probes record the thread's id at
/// that moment. Later changes often happen in a softirq, where the current thread is unrelated to the socket. A
/// connection counts as accepted when its handshake is complete, and not when the application calls accept(2).
///
/// The kernel sets a socket's error before it changes the state, so the close also shows a reset or an ICMP error.
///
/// Linux 6.1 and later skip a tracing program that is already running on the same CPU. For example, the program is handling
/// a connect when a softirq interrupts it and accepts another connection. On a busy CPU, about one in several thousand
/// state changes is skipped, and more from Linux 7.0 on (trap 31). The hooks of `STATE_RECOVERY` report it later.
///
/// Misses: SYNs that a listener drops, and connects that fail before SYN_SENT, for example because there is no route
/// (trap 17). Since 4.16; with BTF since 5.5.
const SET_STATE: Hook = Hook {
    name: STATE_CHANGES,
    program: STATE_CHANGES,
    point: AttachPoint::Tracepoint(STATE_CHANGES),
    required: true,
    without: "everything",
};

/// `__tcp_retransmit_skb`. The program reports only a SYN's first retransmission (after one second) and its third. On
/// an established socket, it reports the retransmissions of a stall.
///
/// A retransmitted SYN shows early that a connect gets no answer. The connect itself times out only after two minutes.
/// Misses: retransmitted SYN-ACKs, which have their own tracepoint. Since 4.15; with BTF since 5.5.
const RETRANSMIT: Hook = Hook {
    name: "tcp_retransmit_skb",
    program: "tcp_retransmit_skb",
    point: AttachPoint::Tracepoint("tcp_retransmit_skb"),
    required: false,
    without: "unanswered connection attempts until they time out, and connections that hang",
};

/// `sk_error_report`, when the kernel wakes an application for an error.
///
/// A connect times out in a softirq, and no packet shows it. If the kernel skips `SET_STATE` there, only this hook sees
/// the error. Misses: an error that the application has already fetched on another CPU. Since 5.14.
const ERROR_REPORT: Hook = Hook {
    name: ERRORS,
    program: ERRORS,
    point: AttachPoint::Tracepoint(ERRORS),
    required: false,
    without: "the end of a few unanswered connects on a busy CPU",
};

/// `kfree_skb_reason`, for every discarded packet buffer, with the kernel's reason.
///
/// A packet can be dropped by netfilter, by routing, because no socket matches, or because the receive queue is full.
/// No other hook sees all four cases. Most discarded buffers are harmless, for example the last ACK of a healthy close
/// (trap 5). The program needs only two comparisons to ignore such a buffer.
///
/// A packet that is dropped on arrival usually has no socket yet, so its connection is identified by the packet's
/// addresses (trap 6). Since 6.11, the kernel also passes the receiving socket.
///
/// Misses: packets that are dropped by XDP, and SYNs that a full accept queue rejects. The kernel does not report
/// such a SYN as a drop. The hook `cgroup_skb/ingress` detects it instead, by the length of the accept queue (trap 8).
/// The kernel passes a drop reason since 5.17.
const KFREE_SKB: Hook = Hook {
    name: DROPS,
    program: "kfree_skb",
    point: AttachPoint::Tracepoint("kfree_skb"),
    required: false,
    without: "dropped packets, and why a connect gets no answer",
};

/// `ip_finish_output` and `ip6_finish_output`, for every packet that a socket sends. Segmentation comes later, so a
/// whole ClientHello is one packet here.
///
/// The first payload shows the protocol, the host and the kind of TLS. `packet_hooks` says where the program is
/// attached. It also sees the last ACK of a client's handshake. If the kernel skipped
/// `inet_sock_set_state` for that connect, this program reports the connect instead. Of later payload, it reports
/// only error answers. Needs CAP_NET_ADMIN and the host's cgroup2. Since 4.10; with `bpf_jiffies64` since 5.6.
const FIRST_BYTES_SENT: Hook = Hook {
    name: "cgroup_skb/egress",
    program: "first_bytes_sent",
    point: AttachPoint::Cgroup(CgroupSkbAttachType::Egress),
    required: false,
    without: "the protocol, Host and TLS of sent data (first bytes), and failed requests",
};

/// `sk_filter_trim_cap`, for every packet that is about to be delivered to a socket.
///
/// For a server, the first received payload is the request. For a client, it is the response, which also shows whether
/// a proxy answered.
///
/// A request can arrive before the server's socket for the connection exists: with TCP_DEFER_ACCEPT, or if the last ACK
/// of the handshake was lost. The program then sees the request on the listening socket. The probes assign this request
/// to the new socket when the connection is accepted (trap 18).
///
/// Misses: segments that the kernel merged into an earlier segment. The first bytes are never missed in this way,
/// because there is no earlier payload to merge them into. Requirements and versions: as for `cgroup_skb/egress`.
const FIRST_BYTES_RECEIVED: Hook = Hook {
    name: "cgroup_skb/ingress",
    program: "first_bytes_received",
    point: AttachPoint::Cgroup(CgroupSkbAttachType::Ingress),
    required: false,
    without: "the protocol, Host and TLS of received data (first bytes), and full accept queues",
};

/// The same place as `cgroup_skb/ingress`, for the answers of DNS servers.
///
/// Misses: DNS over TLS or HTTPS, and servers on other ports than 53. Requirements: as for `cgroup_skb/egress`. Since
/// 5.8, for the helpers that return a packet's cgroup.
const DNS_RECEIVED: Hook = Hook {
    name: "dns/ingress",
    program: "dns_received",
    point: AttachPoint::Cgroup(CgroupSkbAttachType::Ingress),
    required: false,
    without: "failed DNS look-ups",
};

/// The same place as `cgroup_skb/egress`, for DNS questions. It comes after the pod's own iptables, so a question to a
/// DNS proxy already has the port 15053.
///
/// Misses: questions that the pod's own firewall drops, and those without a route.
const DNS_SENT: Hook = Hook {
    name: "dns/egress",
    program: "dns_sent",
    point: AttachPoint::Cgroup(CgroupSkbAttachType::Egress),
    required: false,
    without: "failed DNS look-ups",
};

/// The iterator over the open files of all processes, read once at start. It finds sockets that are older than the
/// probes.
///
/// Without the iterator, these sockets would become known only at their next event, which may be their close. Misses:
/// sockets that no process has open any more, and sockets of processes outside of the daemon's pid namespace. So in a
/// pod without hostPID, the iterator finds only the daemon's own sockets. The probes adopt any other socket at its next
/// event or sent payload (trap 19). Since 5.11.
const OPEN_SOCKETS: Hook = Hook {
    name: "iter/task_file",
    program: "open_sockets",
    point: AttachPoint::Iterator("task_file"),
    required: false,
    without: "sockets that were open before the daemon started, until their next event",
};

/// A scan of the tracked sockets every few minutes. It finds sockets that ended without a reported close (trap 20).
///
/// On 6.18, in some test runs, the kernel did not report the close of one or two of 100,000 sockets. Nor did perf
/// see these closes. The cause is unknown: the kernel had not skipped any program in these
/// runs.
///
/// Each tracked socket has an entry with the address of its `struct sock` in kernel memory. The scan checks whether the
/// socket is still at that address. This works in every network namespace, and a live socket is never reported as
/// closed, even after a long idle time. Misses: how and when the socket ended, and sockets that were not tracked
/// because the maps were full.
///
/// The program is a raw tracepoint program that is attached to nothing. The daemon runs it by BPF_PROG_RUN. An iterator
/// over map elements would do the same, but hardened kernels refuse such iterators (trap 21). Since 5.13.
const GONE_SOCKETS: Hook = Hook {
    name: GONE_SOCKET_SCAN,
    program: GONE_SOCKET_SCAN,
    point: AttachPoint::OnDemand,
    required: false,
    without: "the end of a socket whose close the kernel did not report: its flow stays open",
};

/// Scans the tracked sockets for requests that wait, and for servers that do not read them. The daemon runs it like
/// `GONE_SOCKETS`, because a connection that hangs has no packets. It also reports the closes that are late. Misses: a
/// server that has read the request, which looks like a long poll. Since 5.13.
const WAITING_REQUESTS: Hook = Hook {
    name: WAIT_SCAN,
    program: WAIT_SCAN,
    point: AttachPoint::OnDemand,
    required: false,
    without: "a request that hangs, until its client gives up, and some closes on a busy CPU",
};

/// `tcp_v4_pre_connect`, before the program of a load balancer on a higher cgroup replaces the address or refuses it.
///
/// Misses: the errno, the node's own processes, and the second after the load balancer has attached its program.
/// Requirements: as for `cgroup_skb/egress`. Since 5.12, for compare-and-swap; on arm64 since 5.18.
const CONNECT4: Hook = Hook {
    name: "cgroup/connect4",
    program: "dial4",
    point: AttachPoint::Connect(10),
    required: false,
    without: "IPv4 connects that a network plugin translates or refuses before their SYN",
};

/// The same for `tcp_v6_pre_connect`, which also gets the IPv4 connects of IPv6 sockets.
const CONNECT6: Hook = Hook {
    name: "cgroup/connect6",
    program: "dial6",
    point: AttachPoint::Connect(11),
    required: false,
    without: "connects of IPv6 sockets that a network plugin translates or refuses before their SYN",
};

/// Scans for connects that `CONNECT4` or `CONNECT6` has seen, and that have ended before SYN_SENT. The daemon runs it like
/// `GONE_SOCKETS`. Since 5.13.
const FAILED_DIALS: Hook = Hook {
    name: DIAL_SCAN,
    program: DIAL_SCAN,
    point: AttachPoint::OnDemand,
    required: false,
    without: "connects that a network plugin refuses before their SYN, until 256 further connects have followed",
};

impl HookStatus {
    pub(super) fn is_attached(&self, name: &str) -> bool {
        self.name == name && self.state == HookState::Attached
    }
}

impl Hook {
    /// Returns the hook's status, or an error if it is required and not available.
    pub(super) fn status(&self, state: HookState) -> Result<HookStatus, ProbeError> {
        let Self { name, program: _, point: _, required, without } = *self;
        match state {
            HookState::Absent { why } if required => Err(ProbeError::required_hook(name, why)),
            state => Ok(HookStatus { name, required, state, without, missed: 0, run_time: Duration::ZERO }),
        }
    }
}
