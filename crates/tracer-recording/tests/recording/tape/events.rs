//! Kernel events for the tests of tapes: examples of most kinds, and random ones.

use proptest::option;
use proptest::prelude::*;
use std::net::IpAddr;
use tracer_engine::socket::{
    Answer, AnswerError, ClientHello, Close, ConnectError, ConntrackFull, Crossing, DialEvent, Dialogue, Direction,
    DropCount, DroppedSegment, FinSender, Handshake, History, HttpResponse, KernelEvent, Lookup, LookupEvent,
    LookupResult, MAX_PROTOCOLS, Millis, Payload, Protocol, Reset, ResponseBody, Segment, ShedCounts, ShedEvent,
    Socket, SocketChange, SocketEvent, SocketOwner, Stall, Transparency, Unfinished, Unreachable, Wait, WaitStage,
};
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, Name, NetNs};

/// Returns each kind of event about dropped packets.
pub(crate) fn drops() -> impl Iterator<Item = KernelEvent> {
    let segments = [Segment::Syn { client_isn: 7 }, Segment::SynAnswer { client_isn: u32::MAX }, Segment::Other];
    let dropped = segments.into_iter().map(|segment| {
        KernelEvent::Dropped(DroppedSegment {
            at: Ktime(9),
            reason: "NETFILTER_DROP".into(),
            source: Endpoint::new([10, 244, 0, 2].into(), 57_282),
            destination: Endpoint::new("fd00::3".parse().expect("an address"), 9090),
            cookie: (segment == Segment::Other).then_some(Cookie(77)),
            netns: NetNs(4_026_531_833),
            segment,
        })
    });
    let between = [None, Some(([10, 244, 0, 2].into(), "fd00::3".parse().expect("an address")))];
    let counts = between.into_iter().map(|between| {
        KernelEvent::DropCount(DropCount { at: Ktime(9), reason: "NO_SOCKET".into(), between, count: 3 })
    });
    let lookups = LookupResult::ALL.into_iter().map(|result| {
        let (flag, server) = (result.is_denial(), Endpoint::new("fd00::a".parse().expect("an address"), 53));
        let owner = SocketOwner { netns: NetNs(3), uid: 4, mark: 5, has_proxy_group: flag, ..SocketOwner::default() };
        let socket =
            Socket { cookie: Cookie(0), local: Endpoint::new([10, 244, 0, 2].into(), 4000), remote: server, owner };
        let lookup = Lookup { name: "sevrer".into(), result, other_names: flag, is_tcp: !flag, has_worked: flag };
        KernelEvent::Lookup(LookupEvent {
            at: Ktime(9),
            since: Ktime(8),
            socket,
            lookup,
            count: 2,
            has_denial: flag,
            stopped_at: flag.then(|| "sevrer.corp".into()),
        })
    });
    let shed = [0, 1].map(|n| {
        let counts = ShedCounts {
            connects: n,
            accepts: 2 * n,
            failed_connects: 3 * n,
            error_answers: 4 * n,
            other_failures: 5 * n,
            unread: 6 * n,
            untracked: 7 * n,
        };
        let (netns, cgroup, ip) = (NetNs(3), CgroupId(4), [127, 0, 0, 6].into());
        KernelEvent::Shed(ShedEvent {
            at: Ktime(9),
            netns,
            cgroup,
            ip,
            counts,
            casts_doubt: n == 0,
            hides_peers: n == 1,
        })
    });
    let dials = [None, Some(Endpoint::new([10, 244, 0, 3].into(), 8080))].map(|replacement| {
        let owner = SocketOwner { netns: NetNs(3), uid: 4, mark: 5, cgroup: CgroupId(6), ..SocketOwner::default() };
        let dialled = Endpoint::new("fd00::a".parse().expect("an address"), 80);
        KernelEvent::Dial(DialEvent { at: Ktime(9), cookie: Cookie(7), owner, dialled, replacement })
    });
    dropped
        .chain(shed)
        .chain(dials)
        .chain(counts)
        .chain(lookups)
        .chain([KernelEvent::ConntrackFull(ConntrackFull { at: Ktime(9), size: 262_144 })])
}

/// Returns socket events with every kind of change, connect error, payload and response body.
pub(crate) fn one_of_each() -> Vec<SocketEvent> {
    let since = Ktime(1);
    let handshake = Some(Handshake { client_isn: u32::MAX, server_isn: 0 });
    let close = |reset, first_fin| Close {
        opened: Some(since),
        sent: 1,
        received: 2,
        reset,
        first_fin,
        unread: true,
        timed_out: false,
        dialogue: None,
    };
    let dialogue = Dialogue {
        protocol: Protocol::Http1,
        client: Some(Direction::Sent),
        speaker: Direction::Received,
        turns: 1,
        turn_bytes: 2,
        first_sent: 3,
        first_received: 4,
        open_requests: 5,
        has_answered: true,
        pause: Millis(6),
        waited: Millis(7),
        quiet: Millis(8),
        since_end: Millis(9),
        crossing: Some(Crossing::AfterFin),
        wire_port: 10,
        ports_changed: true,
        repeats: 11,
        unfinished: Some(Unfinished::Body(12)),
    };
    let mut changes = vec![
        SocketChange::SynRetransmitted { since, count: 3, client_isn: Some(7) },
        SocketChange::Connected { since, handshake },
        SocketChange::Connected { since, handshake: None },
        SocketChange::Accepted { handshake },
        SocketChange::Closed(close(Some(Reset::Sent), Some(FinSender::This))),
        SocketChange::Closed(close(Some(Reset::Received), Some(FinSender::Peer))),
        SocketChange::Closed(Close { opened: None, ..close(None, None) }),
        SocketChange::Closed(Close { timed_out: true, dialogue: Some(dialogue), ..close(None, None) }),
        SocketChange::StatusUnknown,
        SocketChange::Unrecognized { client: Direction::Received },
        SocketChange::Waited(Wait {
            stage: WaitStage::GivenUp,
            requests: 2,
            waited: Millis(3),
            is_read: Some(false),
            dialogue,
        }),
        SocketChange::Stalled(Stall {
            lasted: Millis(1),
            unacknowledged: 2,
            retransmits: 3,
            heard: 4,
            dialogue: Some(dialogue),
        }),
    ];
    let body = Some(ResponseBody::Overflow);
    let head = HttpResponse { status: 503, upstream_service_time: None, envoy: true, empty_body: Some(false), body };
    let answers = [
        AnswerError::Response { head, grpc_status: Some(14) },
        AnswerError::Trailers { grpc_status: 2 },
        AnswerError::StreamCut(0),
        AnswerError::StreamReset(2),
        AnswerError::GoAway(11),
    ];
    changes.extend(answers.map(Some).into_iter().chain([None]).map(|error| {
        SocketChange::Answered(Answer {
            direction: Direction::Received,
            error,
            waited: Some(Millis(1)),
            open_requests: 2,
            is_first: true,
        })
    }));
    let errors = [
        ConnectError::Refused,
        ConnectError::TimedOut,
        ConnectError::RefusedByIcmp,
        ConnectError::Unreachable(Unreachable::Network),
        ConnectError::Abandoned,
        ConnectError::NoLocalPort,
        ConnectError::Other(71),
    ];
    changes.extend(errors.map(|error| SocketChange::ConnectFailed { since, error, client_isn: Some(8) }));
    let (client, protocol) = (Direction::Received, Some(Protocol::Http2));
    changes.push(SocketChange::Found(Some(History { client, protocol, has_sent: true, has_received: false })));
    changes.extend([SocketChange::Found(None), SocketChange::Listening, SocketChange::Gone]);
    let bodies = [
        None,
        Some(ResponseBody::UpstreamConnectionFailure),
        Some(ResponseBody::UpstreamConnectError),
        Some(ResponseBody::NoHealthyUpstream),
        Some(ResponseBody::AccessDenied),
        Some(ResponseBody::Other),
    ];
    let mut payloads = vec![
        Payload::Http1 { host: Some("es.search:9200".into()) },
        Payload::Http2 { authority: None },
        Payload::ClientHello(ClientHello {
            sni: Some("outbound_.9200_._.es.search.svc.cluster.local".into()),
            alpn: ["istio-peer-exchange", "istio"].map(Name::from).into_iter().collect(),
            complete: true,
        }),
        Payload::TlsAnswer { alert: true, length: 7 },
        Payload::Http2Response { status: Some(200) },
        Payload::Greeting(tracer_engine::socket::Greeting::TooManyConnections),
        Payload::Other,
    ];
    payloads.extend(bodies.map(|body| {
        let upstream_service_time = Some(false);
        Payload::HttpResponse(HttpResponse { status: 503, upstream_service_time, envoy: true, empty_body: None, body })
    }));
    let directions = [Direction::Sent, Direction::Received].into_iter().cycle();
    changes.extend(
        payloads
            .into_iter()
            .zip(directions)
            .map(|(payload, direction)| SocketChange::FirstBytes { direction, payload }),
    );
    let socket = Socket {
        cookie: Cookie(9),
        local: Endpoint::new(IpAddr::from([10, 0, 0, 1]), 50_000),
        remote: Endpoint::new("fd00::2".parse().expect("an ip"), 9300),
        owner: SocketOwner {
            netns: NetNs(4_026_531_840),
            uid: 1337,
            tid: 7,
            mark: 0x539,
            cgroup: CgroupId(1 << 60),
            ..SocketOwner::default()
        },
    };
    changes.into_iter().map(|change| SocketEvent { at: Ktime(2), socket, change }).collect()
}

pub(crate) fn any_event() -> impl Strategy<Value = SocketEvent> {
    (any::<u64>(), any_socket(), any_change()).prop_map(|(at, socket, change)| SocketEvent {
        at: Ktime(at),
        socket,
        change,
    })
}

fn any_socket() -> impl Strategy<Value = Socket> {
    let owner = (any::<u32>(), any::<u32>(), any::<u32>(), any::<u32>(), any::<u64>(), any::<[bool; 3]>()).prop_map(
        |(netns, uid, tid, mark, cgroup, [has_proxy_group, is_transparent, is_as_dialled])| SocketOwner {
            netns: NetNs(netns),
            uid,
            tid,
            mark,
            cgroup: CgroupId(cgroup),
            has_proxy_group,
            is_as_dialled,
            transparency: if is_transparent { Transparency::On } else { Transparency::Off },
        },
    );
    (any::<u64>(), any_endpoint(), any_endpoint(), owner).prop_map(|(cookie, local, remote, owner)| Socket {
        cookie: Cookie(cookie),
        local,
        remote,
        owner,
    })
}

fn any_endpoint() -> impl Strategy<Value = Endpoint> {
    (any::<IpAddr>(), any::<u16>()).prop_map(|(ip, port)| Endpoint::new(ip, port))
}

fn any_change() -> impl Strategy<Value = SocketChange> {
    let since = || any::<u64>().prop_map(Ktime);
    let handshake = || {
        option::of(
            (any::<u32>(), any::<u32>()).prop_map(|(client_isn, server_isn)| Handshake { client_isn, server_isn }),
        )
    };
    let error = prop_oneof![
        Just(ConnectError::Refused),
        Just(ConnectError::Abandoned),
        any::<u16>().prop_map(ConnectError::Other)
    ];
    let direction = prop_oneof![Just(Direction::Sent), Just(Direction::Received)];
    let reset = prop_oneof![Just(Reset::Sent), Just(Reset::Received)];
    let end = prop_oneof![Just(FinSender::This), Just(FinSender::Peer)];
    let close = (option::of(since()), any::<u64>(), any::<u64>(), option::of(reset), option::of(end), any::<bool>())
        .prop_map(|(opened, sent, received, reset, first_fin, unread)| Close {
            opened,
            sent,
            received,
            reset,
            first_fin,
            unread,
            timed_out: false,
            dialogue: None,
        });
    prop_oneof![
        (since(), any::<u8>(), any::<Option<u32>>())
            .prop_map(|(since, count, client_isn)| SocketChange::SynRetransmitted { since, count, client_isn }),
        (since(), handshake()).prop_map(|(since, handshake)| SocketChange::Connected { since, handshake }),
        (since(), error, any::<Option<u32>>()).prop_map(|(since, error, client_isn)| SocketChange::ConnectFailed {
            since,
            error,
            client_isn
        }),
        handshake().prop_map(|handshake| SocketChange::Accepted { handshake }),
        (direction, any_payload()).prop_map(|(direction, payload)| SocketChange::FirstBytes { direction, payload }),
        close.prop_map(SocketChange::Closed),
        Just(SocketChange::Gone),
    ]
}

fn any_payload() -> impl Strategy<Value = Payload> {
    // The tape's reader sanitizes hosts and protocol names with `tracer_text`. The random names must already be
    // sanitized, like the names in real events. Otherwise, a name could change when it is written to a tape and read
    // back.
    let name = || any::<String>().prop_map(|name| tracer_text::host(&name));
    let protocol = any::<String>().prop_map(|name| Name::from(tracer_text::phrase(&name)));
    let protocols = prop::collection::vec(protocol, 0..=MAX_PROTOCOLS);
    let hello = (option::of(name()), protocols, any::<bool>()).prop_map(|(sni, alpn, complete)| {
        Payload::ClientHello(ClientHello { sni, alpn: alpn.into_iter().collect(), complete })
    });
    let body = prop_oneof![Just(ResponseBody::AccessDenied), Just(ResponseBody::Other)];
    let some = || option::of(any::<bool>());
    let response = (any::<u16>(), some(), any::<bool>(), some(), option::of(body)).prop_map(
        |(status, upstream_service_time, envoy, empty_body, body)| {
            Payload::HttpResponse(HttpResponse { status, upstream_service_time, envoy, empty_body, body })
        },
    );
    prop_oneof![
        option::of(name()).prop_map(|host| Payload::Http1 { host }),
        option::of(name()).prop_map(|authority| Payload::Http2 { authority }),
        hello,
        any::<(bool, u16)>().prop_map(|(alert, length)| Payload::TlsAnswer { alert, length }),
        response,
        option::of(any::<u16>()).prop_map(|status| Payload::Http2Response { status }),
        Just(Payload::Other),
    ]
}
