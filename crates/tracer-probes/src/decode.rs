//! Decodes the entries that the probes write into the ring buffer. In this file, a *record* is such an entry, not a
//! line of the journal. Each record becomes a `KernelEvent`. A malformed record gives an error and never a panic.
//!
//! This module and its child are the only ones that read the event structures of `tracer_common`. Payload bytes are parsed here and not
//! passed on.

mod dialogue;

use std::collections::HashSet;
use std::mem::{offset_of, size_of};
use std::net::{IpAddr, Ipv6Addr};

use thiserror::Error;
use tracer_common::dialogue::{AnswerBody, StallBody, WaitBody};
use tracer_common::{
    AcceptBody, CloseBody, ConnectBody, DialBody, DropBody, Event, EventHeader, FirstBytesBody, OpenBody, SocketInfo,
    SynRetransmitBody, TCP_LISTEN, close_flags, connect_flags, direction, kind, tcp_flags,
};
use tracer_engine::socket::{
    Close, ConnectError, DialEvent, Direction, DroppedSegment, FinSender, Handshake, KernelEvent, Reset, Segment,
    ShedCounts, ShedEvent, Socket, SocketChange, SocketEvent, SocketOwner, Transparency, Unreachable,
};
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, NetNs};

use super::drops::DropReasons;
use super::event_kind::EventKind;
use super::payload::{self, Http2Connections};

/// The reason why a record cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum DecodeError {
    #[error("{0} bytes are too few for a header")]
    Header(usize),
    #[error("unknown kind {0}")]
    Kind(u32),
    #[error("{length} bytes are too few for a {} event", .kind.name())]
    Body { kind: EventKind, length: usize },
    #[error("unknown direction {0}")]
    Direction(u32),
}

/// A decoder of records. It must get the records in the order of the ring.
#[derive(Clone, Debug, Default)]
pub struct Decoder {
    /// An event that must precede the last one. It shows the engine which side of an older socket is the client.
    pub(crate) unread_answer: Option<KernelEvent>,
    pub reasons: DropReasons,
    /// The cgroups with sockets whose packets are not read. The caller empties this.
    pub unread: HashSet<CgroupId>,
    pub http2: Http2Connections,
}

/// The bytes of a structure from `tracer_common`, whose fields are read by their offsets. A read beyond the end returns
/// zeros, so the caller must check the length.
struct WireBytes<'a>(&'a [u8]);

// Errnos of failed connects. Most of them come from an ICMP error (`icmp_err_convert`, `icmpv6_err_convert`).
const EACCES: u32 = 13;
const ENONET: u32 = 64;
const EPROTO: u32 = 71;
const EMSGSIZE: u32 = 90;
const ENOPROTOOPT: u32 = 92;
const EOPNOTSUPP: u32 = 95;
const ENETDOWN: u32 = 100;
const ENETUNREACH: u32 = 101;
const ETIMEDOUT: u32 = 110;
const ECONNREFUSED: u32 = 111;
const EHOSTDOWN: u32 = 112;
const EHOSTUNREACH: u32 = 113;

impl Decoder {
    /// Decodes one record. Returns `None` for a piece of an HTTP/2 answer that shows no error.
    pub fn decode(&mut self, bytes: &[u8]) -> Result<Option<KernelEvent>, DecodeError> {
        if bytes.len() < size_of::<EventHeader>() {
            return Err(DecodeError::Header(bytes.len()));
        }
        let header = WireBytes(bytes);
        let kind = parse_kind(header.u32(offset_of!(EventHeader, kind)))?;
        // The body begins at the same offset in events of all kinds.
        let body = offset_of!(Event<FirstBytesBody>, body);
        let body = bytes.get(body..).ok_or(DecodeError::Body { kind, length: bytes.len() })?;
        if body.len() < size_of_body(kind) {
            return Err(DecodeError::Body { kind, length: bytes.len() });
        }
        let at = Ktime(header.u64(offset_of!(EventHeader, at)));
        let (cookie, body) = (Cookie(header.u64(offset_of!(EventHeader, cookie))), WireBytes(body));
        if kind == EventKind::Answer && dialogue::take_success(&body, at, cookie, &mut self.http2) {
            return Ok(None);
        }
        let socket = decode_socket(&header);
        let flags = header.u32(offset_of!(EventHeader, socket) + offset_of!(SocketInfo, flags));
        if flags & tracer_common::socket_flags::UNREAD != 0 && kind != EventKind::Close {
            self.unread.insert(socket.owner.cgroup);
        }
        if kind == EventKind::Close {
            self.http2.close(socket.cookie);
        }
        let change = match kind {
            EventKind::Connect => decode_connect(&body, at, socket.local.port),
            EventKind::SynRetransmit => SocketChange::SynRetransmitted {
                since: body.time(offset_of!(SynRetransmitBody, since)).unwrap_or(at),
                count: u8::try_from(body.u32(offset_of!(SynRetransmitBody, count))).unwrap_or(u8::MAX),
                client_isn: Some(body.u32(offset_of!(SynRetransmitBody, client_isn))),
            },
            EventKind::Accept => {
                let is_known = body.u32(offset_of!(AcceptBody, flags)) & connect_flags::HANDSHAKE != 0;
                let handshake = body.handshake(offset_of!(AcceptBody, client_isn), offset_of!(AcceptBody, server_isn));
                SocketChange::Accepted { handshake: is_known.then_some(handshake) }
            }
            EventKind::FirstBytes => decode_first_bytes(&body, bytes.len())?,
            EventKind::Close if body.u32(offset_of!(CloseBody, flags)) & close_flags::UNSEEN != 0 => SocketChange::Gone,
            EventKind::Close => SocketChange::Closed(decode_close(&body, at)),
            EventKind::Answer => match dialogue::decode_answer(&body, bytes.len(), (at, &socket), &mut self.http2)? {
                (answer, Some(SocketChange::StatusUnknown)) => {
                    let change = SocketChange::Answered(answer);
                    self.unread_answer = Some(KernelEvent::Socket(SocketEvent { at, socket, change }));
                    SocketChange::StatusUnknown
                }
                (_, Some(change)) => change,
                (_, None) => return Ok(None),
            },
            EventKind::Wait => {
                dialogue::decode_wait(&body, at).ok_or(DecodeError::Body { kind, length: bytes.len() })?
            }
            EventKind::Stall => SocketChange::Stalled(dialogue::decode_stall(&body, at)),
            EventKind::Open if body.u32(offset_of!(OpenBody, state)) == TCP_LISTEN => SocketChange::Listening,
            EventKind::Open => SocketChange::Found(dialogue::decode_history(&body)),
            EventKind::Shed => {
                let (SocketOwner { netns, cgroup, .. }, ip) = (socket.owner, socket.local.ip);
                let counts = ShedCounts::default();
                let marker = ShedEvent { at, netns, cgroup, ip, counts, casts_doubt: true, hides_peers: false };
                return Ok(Some(KernelEvent::Shed(marker)));
            }
            EventKind::Dial => {
                let dialled = body.endpoint(offset_of!(DialBody, address), offset_of!(DialBody, port));
                let replacement = (body.u32(offset_of!(DialBody, has_failed)) == 0).then_some(socket.remote);
                let Socket { cookie, owner, .. } = socket;
                return Ok(Some(KernelEvent::Dial(DialEvent { at, cookie, owner, dialled, replacement })));
            }
            EventKind::Drop => return Ok(Some(KernelEvent::Dropped(self.decode_drop(&body, at, &socket)))),
        };
        Ok(Some(KernelEvent::Socket(SocketEvent { at, socket, change })))
    }

    fn decode_drop(&self, body: &WireBytes<'_>, at: Ktime, socket: &Socket) -> DroppedSegment {
        let flags = body.u32(offset_of!(DropBody, flags));
        let has = |flag: u32| flags & flag != 0;
        let acknowledged = body.u32(offset_of!(DropBody, acknowledgement)).wrapping_sub(1);
        DroppedSegment {
            at,
            reason: self.reasons.name(body.u32(offset_of!(DropBody, reason))),
            source: socket.local,
            destination: socket.remote,
            cookie: Some(socket.cookie).filter(|cookie| cookie.0 != 0),
            netns: socket.owner.netns,
            segment: match (has(tcp_flags::SYN), has(tcp_flags::ACK), has(tcp_flags::RST)) {
                (true, false, _) => Segment::Syn { client_isn: body.u32(offset_of!(DropBody, sequence)) },
                (true, true, _) | (false, true, true) => Segment::SynAnswer { client_isn: acknowledged },
                _ => Segment::Other,
            },
        }
    }
}

/// Returns the time of a record that the probes emit at once. A close or a failed connect can be seconds late.
pub(crate) fn find_prompt_time(bytes: &[u8]) -> Option<Ktime> {
    let is_prompt = !matches!(claimed_kind(bytes)?, EventKind::Close | EventKind::Connect | EventKind::Dial);
    is_prompt.then(|| Ktime(WireBytes(bytes).u64(offset_of!(EventHeader, at))))
}

fn decode_connect(body: &WireBytes<'_>, at: Ktime, local_port: u16) -> SocketChange {
    let since = body.time(offset_of!(ConnectBody, since)).unwrap_or(at);
    let flags = body.u32(offset_of!(ConnectBody, flags));
    let handshake = body.handshake(offset_of!(ConnectBody, client_isn), offset_of!(ConnectBody, server_isn));
    if flags & connect_flags::FAILED != 0 {
        let by_icmp = flags & connect_flags::RESET_RECEIVED == 0;
        let error = match connect_error(body.u32(offset_of!(ConnectBody, error)), local_port) {
            ConnectError::Refused if by_icmp => ConnectError::RefusedByIcmp,
            error => error,
        };
        let client_isn = (error != ConnectError::NoLocalPort).then_some(handshake.client_isn);
        return SocketChange::ConnectFailed { since, error, client_isn };
    }
    SocketChange::Connected { since, handshake: (flags & connect_flags::HANDSHAKE != 0).then_some(handshake) }
}

/// Returns the kind in the header of a record, so that the caller can also count malformed records by kind.
pub(super) fn claimed_kind(bytes: &[u8]) -> Option<EventKind> {
    parse_kind(WireBytes(bytes).u32(offset_of!(EventHeader, kind)))
        .ok()
        .filter(|_| bytes.len() >= size_of::<EventHeader>())
}

fn parse_kind(kind: u32) -> Result<EventKind, DecodeError> {
    match kind {
        kind::CONNECT => Ok(EventKind::Connect),
        kind::SYN_RETRANSMIT => Ok(EventKind::SynRetransmit),
        kind::ACCEPT => Ok(EventKind::Accept),
        kind::FIRST_BYTES => Ok(EventKind::FirstBytes),
        kind::CLOSE => Ok(EventKind::Close),
        kind::DROP => Ok(EventKind::Drop),
        kind::OPEN => Ok(EventKind::Open),
        kind::ANSWER => Ok(EventKind::Answer),
        kind::STALL => Ok(EventKind::Stall),
        kind::WAIT => Ok(EventKind::Wait),
        kind::SHED => Ok(EventKind::Shed),
        kind::DIAL => Ok(EventKind::Dial),
        other => Err(DecodeError::Kind(other)),
    }
}

/// Returns the size of a record without payload.
pub(super) fn size_of_record(kind: EventKind) -> usize {
    offset_of!(Event<FirstBytesBody>, body) + size_of_body(kind)
}

fn size_of_body(kind: EventKind) -> usize {
    match kind {
        EventKind::Connect => size_of::<ConnectBody>(),
        EventKind::SynRetransmit => size_of::<SynRetransmitBody>(),
        EventKind::Accept => size_of::<AcceptBody>(),
        EventKind::FirstBytes => size_of::<FirstBytesBody>(),
        EventKind::Close => size_of::<CloseBody>(),
        EventKind::Drop => size_of::<DropBody>(),
        EventKind::Open => size_of::<OpenBody>(),
        EventKind::Answer => size_of::<AnswerBody>(),
        EventKind::Stall => size_of::<StallBody>(),
        EventKind::Wait => size_of::<WaitBody>(),
        EventKind::Dial => size_of::<DialBody>(),
        EventKind::Shed => 0,
    }
}

fn decode_socket(header: &WireBytes<'_>) -> Socket {
    const SOCKET: usize = offset_of!(EventHeader, socket);
    let has_flag = |flag| header.u32(SOCKET + offset_of!(SocketInfo, flags)) & flag != 0;
    Socket {
        cookie: Cookie(header.u64(offset_of!(EventHeader, cookie))),
        local: header.endpoint(SOCKET + offset_of!(SocketInfo, local), SOCKET + offset_of!(SocketInfo, local_port)),
        remote: header.endpoint(SOCKET + offset_of!(SocketInfo, remote), SOCKET + offset_of!(SocketInfo, remote_port)),
        owner: SocketOwner {
            netns: NetNs(header.u32(SOCKET + offset_of!(SocketInfo, netns))),
            uid: header.u32(SOCKET + offset_of!(SocketInfo, uid)),
            tid: header.u32(SOCKET + offset_of!(SocketInfo, tid)),
            mark: header.u32(SOCKET + offset_of!(SocketInfo, mark)),
            cgroup: CgroupId(header.u64(SOCKET + offset_of!(SocketInfo, cgroup))),
            has_proxy_group: has_flag(tracer_common::socket_flags::PROXY_GROUP),
            is_as_dialled: has_flag(tracer_common::socket_flags::AS_DIALLED),
            transparency: if has_flag(tracer_common::socket_flags::TRANSPARENT) {
                Transparency::On
            } else {
                Transparency::Off
            },
        },
    }
}

/// Converts the errno of a failed connect.
///
/// The errno 0 has two meanings. If the local port is 0 too, the kernel found no free port (trap 17 in
/// `docs/kernel.md`). If the socket has a port, the application abandoned the connect (trap 3).
fn connect_error(errno: u32, local_port: u16) -> ConnectError {
    match errno {
        0 if local_port == 0 => ConnectError::NoLocalPort,
        0 => ConnectError::Abandoned,
        ECONNREFUSED => ConnectError::Refused,
        ETIMEDOUT => ConnectError::TimedOut,
        EHOSTUNREACH => ConnectError::Unreachable(Unreachable::Host),
        ENETUNREACH => ConnectError::Unreachable(Unreachable::Network),
        ENOPROTOOPT | EPROTO => ConnectError::Unreachable(Unreachable::Protocol),
        EACCES => ConnectError::Unreachable(Unreachable::Prohibited),
        ENONET | EMSGSIZE | EOPNOTSUPP | ENETDOWN | EHOSTDOWN => ConnectError::Unreachable(Unreachable::Other),
        other => ConnectError::Other(u16::try_from(other).unwrap_or(u16::MAX)),
    }
}

fn decode_first_bytes(body: &WireBytes<'_>, record_length: usize) -> Result<SocketChange, DecodeError> {
    let raw_direction = body.u32(offset_of!(FirstBytesBody, direction));
    let direction = match raw_direction & !direction::CONTINUED {
        direction::SENT => Direction::Sent,
        direction::RECEIVED => Direction::Received,
        _ => return Err(DecodeError::Direction(raw_direction)),
    };
    let start = size_of::<FirstBytesBody>();
    let bytes =
        start.checked_add(body.u32(offset_of!(FirstBytesBody, length)) as usize).and_then(|end| body.0.get(start..end));
    let bytes = bytes.ok_or(DecodeError::Body { kind: EventKind::FirstBytes, length: record_length })?;
    // For HTTP/2, the probes also report a few segments after the first one.
    let is_continuation = raw_direction & direction::CONTINUED != 0;
    let payload = if is_continuation { payload::parse_continuation(bytes) } else { payload::parse(bytes) };
    Ok(SocketChange::FirstBytes { direction, payload })
}

fn decode_close(body: &WireBytes<'_>, at: Ktime) -> Close {
    let flags = body.u32(offset_of!(CloseBody, flags));
    let has = |flag: u32| flags & flag != 0;
    Close {
        opened: body.time(offset_of!(CloseBody, opened)),
        sent: body.u64(offset_of!(CloseBody, sent)),
        received: body.u64(offset_of!(CloseBody, received)),
        reset: match (has(close_flags::RESET_RECEIVED), has(close_flags::RESET_SENT)) {
            (true, _) => Some(Reset::Received),
            (false, true) => Some(Reset::Sent),
            (false, false) => None,
        },
        first_fin: match (has(close_flags::FIRST_FIN_SENT), has(close_flags::FIRST_FIN_RECEIVED)) {
            (true, _) => Some(FinSender::This),
            (false, true) => Some(FinSender::Peer),
            (false, false) => None,
        },
        unread: has(close_flags::UNREAD),
        timed_out: has(close_flags::TIMED_OUT),
        dialogue: dialogue::decode_dialogue(body, offset_of!(CloseBody, dialogue), at),
    }
}

impl WireBytes<'_> {
    fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        self.0.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
    }

    fn u8(&self, at: usize) -> u8 {
        u8::from_ne_bytes(self.array(at))
    }

    fn u16(&self, at: usize) -> u16 {
        u16::from_ne_bytes(self.array(at))
    }

    fn u32(&self, at: usize) -> u32 {
        u32::from_ne_bytes(self.array(at))
    }

    fn u64(&self, at: usize) -> u64 {
        u64::from_ne_bytes(self.array(at))
    }

    /// Reads a time. Returns `None` for 0, which the probes write if the time is unknown.
    fn time(&self, at: usize) -> Option<Ktime> {
        Some(self.u64(at)).filter(|time| *time != 0).map(Ktime)
    }

    fn endpoint(&self, address: usize, port: usize) -> Endpoint {
        Endpoint::new(IpAddr::V6(Ipv6Addr::from(self.array::<16>(address))), self.u16(port))
    }

    fn handshake(&self, client: usize, server: usize) -> Handshake {
        Handshake { client_isn: self.u32(client), server_isn: self.u32(server) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A record under construction. Fields are appended in the order of the `repr(C)` structures.
    #[derive(Clone, Debug)]
    struct RecordBuilder(Vec<u8>);

    impl RecordBuilder {
        fn new(kind: u32) -> Self {
            Self::with_addresses(kind, (mapped([10, 244, 0, 2]), 57_282), (mapped([10, 244, 0, 3]), 9090))
        }

        /// Returns the close of a socket without a dialogue.
        fn close([opened, sent, received]: [u64; 3], flags: u32) -> Self {
            let mut record = Self::new(kind::CLOSE);
            record.u64(opened).u64(sent).u64(received).u32(flags).u32(0);
            record.0.resize(size_of::<EventHeader>() + size_of::<CloseBody>(), 0);
            record
        }

        fn with_addresses(kind: u32, local: (Ipv6Addr, u16), remote: (Ipv6Addr, u16)) -> Self {
            let mut record = Self(Vec::new());
            record.u64(1_000).u64(77).u32(kind).u32(0);
            record.u64(30_026).u32(4_026_531_833).u32(1337).u32(4242).u32(0x539);
            record.0.extend(local.0.octets());
            record.0.extend(remote.0.octets());
            record.0.extend(local.1.to_ne_bytes());
            record.0.extend(remote.1.to_ne_bytes());
            record.u32(0);
            assert_eq!(record.0.len(), size_of::<EventHeader>());
            record
        }

        fn u32(&mut self, value: u32) -> &mut Self {
            self.0.extend(value.to_ne_bytes());
            self
        }

        fn u64(&mut self, value: u64) -> &mut Self {
            self.0.extend(value.to_ne_bytes());
            self
        }

        fn decode(&self) -> SocketEvent {
            match decode(&self.0) {
                Ok(KernelEvent::Socket(event)) => event,
                other => panic!("not a socket event: {other:?}"),
            }
        }

        fn decode_change(&self) -> SocketChange {
            self.decode().change
        }
    }

    /// Decodes a record as if the kernel had only one drop reason and all hooks were attached.
    fn decode(bytes: &[u8]) -> Result<KernelEvent, DecodeError> {
        let reasons = DropReasons::new(vec![(12, "NETFILTER_DROP".into())]);
        let event = Decoder { reasons, ..Decoder::default() }.decode(bytes)?;
        event.ok_or(DecodeError::Body { kind: EventKind::Answer, length: bytes.len() })
    }

    fn mapped(ip: [u8; 4]) -> Ipv6Addr {
        std::net::Ipv4Addr::from(ip).to_ipv6_mapped()
    }

    fn failed_connect(errno: u32, local_port: u16) -> SocketChange {
        let (local, remote) = ((mapped([10, 244, 0, 2]), local_port), (mapped([10, 244, 0, 3]), 9090));
        let mut record = RecordBuilder::with_addresses(kind::CONNECT, local, remote);
        let flags = connect_flags::FAILED | connect_flags::RESET_RECEIVED;
        record.u64(900).u32(7).u32(0).u32(flags).u32(errno).decode_change()
    }

    #[test]
    fn every_event_describes_the_whole_socket() {
        let event = RecordBuilder::close([0, 0, 0], 0).decode();
        let socket = Socket {
            cookie: Cookie(77),
            local: Endpoint::new([10, 244, 0, 2].into(), 57_282),
            remote: Endpoint::new([10, 244, 0, 3].into(), 9090),
            owner: SocketOwner {
                netns: NetNs(4_026_531_833),
                uid: 1337,
                tid: 4242,
                mark: 0x539,
                cgroup: CgroupId(30_026),
                ..SocketOwner::default()
            },
        };
        assert_eq!((event.at, event.socket), (Ktime(1_000), socket));
    }

    #[test]
    fn keeps_ipv6_addresses() {
        let (pod, peer) = ("fd00::2".parse().expect("an address"), "fd00::3".parse().expect("an address"));
        let mut record = RecordBuilder::with_addresses(kind::ACCEPT, (pod, 80), (peer, 4000));
        let event = record.u32(0).u32(0).u32(0).u32(0).decode();
        assert_eq!(event.socket.local.to_string(), "[fd00::2]:80");
        assert_eq!(event.change, SocketChange::Accepted { handshake: None });
    }

    #[test]
    fn trap_03_a_failed_connect_without_an_error_was_abandoned() {
        let (since, error, client_isn) = (Ktime(900), ConnectError::Abandoned, Some(7));
        assert_eq!(failed_connect(0, 40_000), SocketChange::ConnectFailed { since, error, client_isn });
    }

    #[test]
    fn trap_17_a_failed_connect_without_error_and_port_had_no_port_left() {
        let (since, error, client_isn) = (Ktime(900), ConnectError::NoLocalPort, None);
        assert_eq!(failed_connect(0, 0), SocketChange::ConnectFailed { since, error, client_isn });
    }

    #[test]
    fn converts_errnos() {
        let error = |errno| match failed_connect(errno, 40_000) {
            SocketChange::ConnectFailed { error, .. } => error,
            other => panic!("{other:?}"),
        };
        assert_eq!(error(ECONNREFUSED), ConnectError::Refused);
        assert_eq!(error(ETIMEDOUT), ConnectError::TimedOut);
        assert_eq!(error(EHOSTUNREACH), ConnectError::Unreachable(Unreachable::Host));
        assert_eq!(error(ENETUNREACH), ConnectError::Unreachable(Unreachable::Network));
        assert_eq!(error(EACCES), ConnectError::Unreachable(Unreachable::Prohibited));
        assert_eq!(error(103), ConnectError::Other(103));
        assert_eq!(error(70_000), ConnectError::Other(u16::MAX));
    }

    #[test]
    fn a_refusal_without_a_rst_came_by_icmp() {
        let error = |flags| {
            let mut record = RecordBuilder::new(kind::CONNECT);
            match decode(&record.u64(900).u32(7).u32(0).u32(connect_flags::FAILED | flags).u32(ECONNREFUSED).0) {
                Ok(KernelEvent::Socket(SocketEvent { change: SocketChange::ConnectFailed { error, .. }, .. })) => error,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(
            (error(0), error(connect_flags::RESET_RECEIVED)),
            (ConnectError::RefusedByIcmp, ConnectError::Refused)
        );
    }

    /// A packet that a firewall drops on arrival has no socket, so the addresses come from the packet.
    #[test]
    fn trap_06_a_drop_has_the_packets_own_addresses() {
        let dropped = |flags: u32, sequence: u32, acknowledgement: u32| {
            let mut record = RecordBuilder::new(kind::DROP);
            match decode(&record.u32(12).u32(sequence).u32(acknowledgement).u32(flags).0) {
                Ok(KernelEvent::Dropped(dropped)) => dropped,
                other => panic!("{other:?}"),
            }
        };
        let syn = dropped(tcp_flags::SYN, 41, 0);
        assert_eq!((&*syn.reason, syn.segment), ("NETFILTER_DROP", Segment::Syn { client_isn: 41 }));
        assert_eq!((syn.source.port, syn.destination.port), (57_282, 9090));
        for flags in [tcp_flags::SYN | tcp_flags::ACK, tcp_flags::RST | tcp_flags::ACK] {
            assert_eq!(dropped(flags, 9, 42).segment, Segment::SynAnswer { client_isn: 41 });
        }
        assert_eq!(dropped(tcp_flags::ACK, 9, 42).segment, Segment::Other);
    }

    #[test]
    fn a_connect_without_a_known_start_starts_at_the_event() {
        let mut record = RecordBuilder::new(kind::CONNECT);
        let change = record.u64(0).u32(1).u32(2).u32(connect_flags::HANDSHAKE).u32(0).decode_change();
        let handshake = Some(Handshake { client_isn: 1, server_isn: 2 });
        assert_eq!(change, SocketChange::Connected { since: Ktime(1_000), handshake });
    }

    #[test]
    fn a_close_shows_resets_and_the_first_fin() {
        let close = |flags| match RecordBuilder::close([5, 6, 7], flags).decode_change() {
            SocketChange::Closed(close) => close,
            other => panic!("{other:?}"),
        };
        let plain = Close {
            opened: Some(Ktime(5)),
            sent: 6,
            received: 7,
            reset: None,
            first_fin: None,
            unread: false,
            timed_out: false,
            dialogue: None,
        };
        assert_eq!(close(0), plain);
        assert_eq!(close(close_flags::RESET_RECEIVED), Close { reset: Some(Reset::Received), ..plain });
        let aborted = close(close_flags::RESET_SENT | close_flags::UNREAD);
        assert_eq!(aborted, Close { reset: Some(Reset::Sent), unread: true, ..plain });
        assert_eq!(close(close_flags::FIRST_FIN_SENT), Close { first_fin: Some(FinSender::This), ..plain });
        assert_eq!(close(close_flags::FIRST_FIN_RECEIVED), Close { first_fin: Some(FinSender::Peer), ..plain });
    }

    #[test]
    fn trap_20_an_unseen_close_has_no_details() {
        let change = RecordBuilder::close([5, 0, 0], close_flags::UNSEEN).decode_change();
        assert_eq!(change, SocketChange::Gone);
    }

    #[test]
    fn ignores_bytes_after_the_payload() {
        let mut record = RecordBuilder::new(kind::FIRST_BYTES);
        record.u32(direction::SENT).u32(16).0.extend(b"GET / HTTP/1.1\r\nHost: other\r\n\r\n");
        let payload = tracer_engine::socket::Payload::Http1 { host: None };
        assert_eq!(record.decode_change(), SocketChange::FirstBytes { direction: Direction::Sent, payload });
    }

    #[test]
    fn reads_http2_headers_in_a_segment_after_the_preface() {
        let http2 =
            |authority: Option<&str>| tracer_engine::socket::Payload::Http2 { authority: authority.map(Into::into) };
        let mut preface = RecordBuilder::new(kind::FIRST_BYTES);
        preface.u32(direction::SENT).u32(24).0.extend(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        let expected = SocketChange::FirstBytes { direction: Direction::Sent, payload: http2(None) };
        assert_eq!(preface.decode_change(), expected);
        // A HEADERS frame of stream 1 with one header. Its name, `:authority`, is an index into HPACK's static table,
        // and its value is the literal `web.a`.
        let mut headers = RecordBuilder::new(kind::FIRST_BYTES);
        headers
            .u32(direction::SENT | direction::CONTINUED)
            .u32(16)
            .0
            .extend(b"\0\0\x07\x01\x04\0\0\0\x01\x01\x05web.a");
        let expected = SocketChange::FirstBytes { direction: Direction::Sent, payload: http2(Some("web.a")) };
        assert_eq!(headers.decode_change(), expected);
    }

    #[test]
    fn rejects_malformed_records() {
        assert_eq!(decode(&[0; 87]), Err(DecodeError::Header(87)));
        assert_eq!(decode(&RecordBuilder::new(kind::COUNT).0), Err(DecodeError::Kind(kind::COUNT)));
        let short = RecordBuilder::new(kind::CLOSE).u64(0).u64(0).0.clone();
        assert_eq!(decode(&short), Err(DecodeError::Body { kind: EventKind::Close, length: short.len() }));
        let too_long = RecordBuilder::new(kind::FIRST_BYTES).u32(direction::SENT).u32(u32::MAX).0.clone();
        assert_eq!(decode(&too_long), Err(DecodeError::Body { kind: EventKind::FirstBytes, length: too_long.len() }));
        let no_direction = RecordBuilder::new(kind::FIRST_BYTES).u32(4).u32(0).0.clone();
        assert_eq!(decode(&no_direction), Err(DecodeError::Direction(4)));
        assert_eq!((claimed_kind(&no_direction), claimed_kind(&[4; 20])), (Some(EventKind::FirstBytes), None));
    }

    proptest! {
        #[test]
        fn decodes_any_bytes_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode(&bytes);
        }

        #[test]
        fn decodes_any_body_of_any_kind_without_panic(
            kind in 0..kind::COUNT,
            body in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut record = RecordBuilder::new(kind);
            record.0.extend(body);
            let _ = decode(&record.0);
        }

        #[test]
        fn reads_back_any_connect(
            since in 1_u64.., client_isn: u32, server_isn: u32, local: [u8; 16], remote: [u8; 16], ports: (u16, u16),
        ) {
            let (local_end, remote_end) = ((Ipv6Addr::from(local), ports.0), (Ipv6Addr::from(remote), ports.1));
            let mut record = RecordBuilder::with_addresses(kind::CONNECT, local_end, remote_end);
            let event = record.u64(since).u32(client_isn).u32(server_isn).u32(connect_flags::HANDSHAKE).u32(0).decode();
            let handshake = Some(Handshake { client_isn, server_isn });
            prop_assert_eq!(event.change, SocketChange::Connected { since: Ktime(since), handshake });
            prop_assert_eq!(event.socket.local, Endpoint::new(Ipv6Addr::from(local).into(), ports.0));
            prop_assert_eq!(event.socket.remote, Endpoint::new(Ipv6Addr::from(remote).into(), ports.1));
        }
    }
}
