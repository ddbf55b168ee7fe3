//! The kernel structure fields that the probes read, in one list for `tracer-ebpf` and `tracer-probes`.
//!
//! Field offsets differ between kernels. `tracer-ebpf` defines a global variable for the offset of each field, and
//! `tracer-probes` sets these globals from the running kernel's BTF before it loads the programs.

/// One field of a kernel structure.
pub struct KernelField {
    /// Name of the global variable in `tracer-ebpf` that holds the offset: `STRUCTURE__FIELD`.
    pub global: &'static str,
    pub structure: &'static str,
    /// Path from the structure to the field, as in C.
    pub path: &'static str,
    /// What is missing from the events if the running kernel lacks the field. `None` if the probes require the field.
    pub without: Option<&'static str>,
}

const REQUIRED: Option<&str> = None;
const NO_CGROUP: Option<&str> = Some("the pod that owns a socket in the host's network namespace");
const NO_ANCESTORS: Option<&str> = Some("the first connections of a pod whose address is not reported yet");
const NO_GROUP: Option<&str> = Some("which sockets belong to a sidecar in the interception mode TPROXY");
const NO_USERNS: Option<&str> = Some("the users and groups of a pod with `hostUsers: false`");
const NO_ICMP: Option<&str> =
    Some("whether a RST or an ICMP error refused a connect, and an ICMP error that the application has fetched");
const NO_OPEN_SOCKETS: Option<&str> = Some("sockets that were open before the daemon started");
const NO_ACCEPT_QUEUE: Option<&str> = Some("SYNs that a full accept queue drops");
const NO_NAT: Option<&str> = Some("the address of a DNS server before NAT");
const NO_DROPS: Option<&str> = Some("dropped packets");
const NO_NETNS: Option<&str> = Some("the pod in which a packet without a socket was dropped");

/// Calls the macro `$callback` with the whole list. Each entry has the form `GLOBAL: structure, path, without;`, whose
/// four parts are the fields of [`KernelField`].
#[macro_export]
macro_rules! with_kernel_fields {
    ($callback:ident) => {
        $callback! {
            SOCK__DADDR: "sock", "__sk_common.skc_daddr", REQUIRED;
            SOCK__RCV_SADDR: "sock", "__sk_common.skc_rcv_saddr", REQUIRED;
            SOCK__DPORT: "sock", "__sk_common.skc_dport", REQUIRED;
            SOCK__FAMILY: "sock", "__sk_common.skc_family", REQUIRED;
            SOCK__FLAGS: "sock", "__sk_common.skc_flags", Some("the exact number of received bytes (without this field, a received FIN counts as one byte)");
            SOCK__STATE: "sock", "__sk_common.skc_state", REQUIRED;
            SOCK__TYPE: "sock", "sk_type", NO_OPEN_SOCKETS;
            SOCK__PROTOCOL: "sock", "sk_protocol", NO_OPEN_SOCKETS;
            SOCK__NET: "sock", "__sk_common.skc_net.net", REQUIRED;
            SOCK__V6_DADDR: "sock", "__sk_common.skc_v6_daddr", Some("addresses of IPv6 sockets");
            SOCK__V6_RCV_SADDR: "sock", "__sk_common.skc_v6_rcv_saddr", Some("addresses of IPv6 sockets");
            SOCK__UID: "sock", "sk_uid", REQUIRED;
            SOCK__MARK: "sock", "sk_mark", Some("which sockets belong to ztunnel");
            SOCK__ERR: "sock", "sk_err", REQUIRED;
            SOCK__LOCK_OWNED: "sock", "sk_lock.owned", Some("a connect that fails before its SYN, until the kernel reuses its socket");
            SOCK__CGROUP: "sock", "sk_cgrp_data.cgroup", NO_CGROUP;
            SOCK__ERR_SOFT: "sock", "sk_err_soft", Some("the error of a failed connect, if the kernel skipped the probe that reports the failure");
            SOCK__ERROR_QUEUE_HEAD: "sock", "sk_error_queue", NO_ICMP;
            SOCK__ERROR_QUEUE: "sock", "sk_error_queue.prev", NO_ICMP;
            NET__INUM: "net", "ns.inum", REQUIRED;
            NET__USER_NS: "net", "user_ns", NO_USERNS;
            USER_NS__LEVEL: "user_namespace", "level", NO_USERNS;
            USER_NS__UID_EXTENTS: "user_namespace", "uid_map.extent", NO_USERNS;
            USER_NS__UID_COUNT: "user_namespace", "uid_map.nr_extents", NO_USERNS;
            USER_NS__GID_EXTENTS: "user_namespace", "gid_map.extent", NO_USERNS;
            USER_NS__GID_COUNT: "user_namespace", "gid_map.nr_extents", NO_USERNS;
            CGROUP__KN: "cgroup", "kn", NO_CGROUP;
            KERNFS_NODE__ID: "kernfs_node", "id", NO_CGROUP;
            CGROUP__PARENT: "cgroup", "self.parent", NO_ANCESTORS;
            CSS__CGROUP: "cgroup_subsys_state", "cgroup", NO_ANCESTORS;
            NET__COOKIE: "net", "net_cookie", Some("the node that dropped a packet, if several nodes share this kernel");
            SOCK__SOCKET: "sock", "sk_socket", NO_GROUP;
            SOCKET__FILE: "socket", "file", NO_GROUP;
            FILE__CRED: "file", "f_cred", NO_GROUP;
            CRED__FSGID: "cred", "fsgid.val", NO_GROUP;
            SOCK__COOKIE: "sock", "__sk_common.skc_cookie.counter", Some("the socket that a dropped packet was for");
            SOCK__ACK_BACKLOG: "sock", "sk_ack_backlog", NO_ACCEPT_QUEUE;
            SOCK__MAX_ACK_BACKLOG: "sock", "sk_max_ack_backlog", Some("full accept queues, and errors on older HTTP/2 connections");
            SOCKET__SK: "socket", "sk", NO_OPEN_SOCKETS;
            SK_BUFF__HEAD: "sk_buff", "head", NO_DROPS;
            SK_BUFF__NETWORK_HEADER: "sk_buff", "network_header", NO_DROPS;
            SK_BUFF__TAIL: "sk_buff", "tail", NO_DROPS;
            SK_BUFF__SK: "sk_buff", "sk", Some("the socket that sent a dropped packet");
            SK_BUFF__DEV: "sk_buff", "dev", NO_NETNS;
            SK_BUFF__NFCT: "sk_buff", "_nfct", NO_NAT;
            NF_CONN__TUPLES: "nf_conn", "tuplehash", NO_NAT;
            TUPLE__ADDRESS: "nf_conntrack_tuple_hash", "tuple.dst.u3", NO_NAT;
            TUPLE__PORT: "nf_conntrack_tuple_hash", "tuple.dst.u", NO_NAT;
            SK_BUFF__CB: "sk_buff", "cb", NO_ICMP;
            SOCK_EXTERR_SKB__ERRNO: "sock_exterr_skb", "ee.ee_errno", NO_ICMP;
            NET_DEVICE__NET: "net_device", "nd_net.net", NO_NETNS;
            TCP_SOCK__SPORT: "tcp_sock", "inet_conn.icsk_inet.inet_sport", REQUIRED;
            TCP_SOCK__LRCVTIME: "tcp_sock", "inet_conn.icsk_ack.lrcvtime", Some("an accept that the kernel did not report on a busy CPU");
            TCP_SOCK__SND_UNA: "tcp_sock", "snd_una", REQUIRED;
            TCP_SOCK__SND_NXT: "tcp_sock", "snd_nxt", Some("the size of the payload on which a connection hangs");
            TCP_SOCK__SEGS_IN: "tcp_sock", "segs_in", Some("whether the peer of a hanging connection is alive");
            TCP_SOCK__SEGS_OUT: "tcp_sock", "segs_out", Some("a connect that the kernel did not report on a busy CPU");
            TCP_SOCK__RCV_NXT: "tcp_sock", "rcv_nxt", REQUIRED;
            TCP_SOCK__COPIED_SEQ: "tcp_sock", "copied_seq", Some("whether an application has read a request");
            TCP_SOCK__BYTES_ACKED: "tcp_sock", "bytes_acked", REQUIRED;
            TCP_SOCK__BYTES_SENT: "tcp_sock", "bytes_sent", Some("bytes sent");
            TCP_SOCK__BYTES_RECEIVED: "tcp_sock", "bytes_received", Some("bytes received");
            TASK__PID: "task_struct", "pid", Some("the thread of a connect that the kernel did not report on a busy CPU");
        }
    };
}

macro_rules! define_table {
    ($($global:ident: $structure:literal, $path:literal, $without:expr;)+) => {
        /// All fields that the probes read.
        pub const KERNEL_FIELDS: &[KernelField] =
            &[$(KernelField { global: stringify!($global), structure: $structure, path: $path, without: $without }),+];
    };
}

with_kernel_fields!(define_table);
