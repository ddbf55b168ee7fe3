//! Properties that hold for any events: the engine does not panic, it counts each flow once, and the verdict of a flow
//! does not depend on other flows.

use crate::lab::{Cluster, Lab, flows, run};
use crate::wire::{Sender, payloads};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tracer_engine::record::Record;
use tracer_engine::socket::{
    Answer, AnswerError, Close, ConnectError, Crossing, Dialogue, Direction, DropCount, DroppedSegment, FinSender,
    Handshake, HttpResponse, Millis, Payload, Protocol, Reset, ResponseBody, Segment, Socket, SocketChange,
    SocketEvent, SocketOwner, Stall, Unfinished, Unreachable, Wait, WaitStage,
};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::net::{CgroupId, Cookie, Endpoint, Ktime, NetNs};

/// The number of pod pairs, each with one call.
const PAIRS: usize = 6;

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(&["istio-system", "a", "b"]).mtls(MtlsMode::Strict);
    for i in 0..PAIRS {
        let (from, at) = (format!("10.244.1.{}", 10 + i), format!("10.244.1.{}", 50 + i));
        let pod = format!("s{i}-0");
        cluster = cluster.sidecar(&format!("a/c{i}-0"), &from).sidecar(&format!("b/{pod}"), &at);
        cluster = cluster.headless(&format!("b/s{i}"), &[(&pod, &at)], &[("tcp-x", 9400, 9400), ("any", 9300, 9300)]);
    }
    cluster
}

/// Generates the events of one call between the two pods of pair number `i`. `kind` selects what happens to the call.
fn play(lab: &mut Lab, i: usize, kind: u8) {
    let (from, at) = (format!("a/c{i}-0"), format!("b/s{i}-0"));
    let host = format!("s{i}.b.svc.cluster.local");
    let to = |port: u16| format!("10.244.1.{}:{port}", 50 + i);
    let (from, at) = (&*from, &*at);
    match kind {
        // The application answers.
        0 => {
            let mut app = lab.connect_captured(from, &to(9400));
            let mut up = lab.connect_upstream(from, &to(9400), at);
            lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
            lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(&host, 9400));
            let mut local = lab.connect_local(at, 9400);
            lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
            lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
            lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
            for conn in [&app, &up, &local] {
                lab.wire.close(conn, Sender::Client);
            }
        }
        // No Service declares the port, so the client's proxy sends plaintext. The server's proxy rejects it.
        1 => {
            let mut app = lab.connect_captured(from, &to(9999));
            let mut up = lab.connect_upstream(from, &to(9999), at);
            lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
            lab.wire.reset(&up, Sender::Server);
            lab.wire.reset(&app, Sender::Server);
        }
        // The client sends nothing for six seconds.
        2 => {
            let app = lab.connect_captured(from, &to(9300));
            lab.wire.advance(Duration::from_secs(6));
            lab.wire.close(&app, Sender::Client);
        }
        // The client closes the connection at once.
        3 => {
            let app = lab.connect_captured(from, &to(9300));
            lab.wire.close(&app, Sender::Client);
        }
        // The server's application does not listen.
        4 => {
            let mut app = lab.connect_captured(from, &to(9400));
            let mut up = lab.connect_upstream(from, &to(9400), at);
            lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
            lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls(&host, 9400));
            lab.refuse_local(at, 9400);
            lab.wire.reset(&up, Sender::Server);
            lab.wire.close(&app, Sender::Server);
        }
        // The server's pod does not answer the SYN of the client's proxy.
        _ => {
            let mut app = lab.connect_captured(from, &to(9400));
            let proxy = lab.proxy_process(from, 0);
            let up = lab.wire.connect(proxy, crate::lab::endpoint(&to(9400)));
            lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
            lab.wire.advance(Duration::from_secs(1));
            lab.wire.retransmit(&up, 1);
            lab.wire.advance(Duration::from_secs(9));
            lab.wire.fail(&up, ConnectError::Abandoned);
            lab.wire.reset(&app, Sender::Server);
        }
    }
}

/// Returns a copy of the event in which all times are later. `by` is the delay.
fn delayed(event: &SocketEvent, by: Duration) -> SocketEvent {
    let mut event = event.clone();
    event.at = event.at + by;
    match &mut event.change {
        SocketChange::SynRetransmitted { since, .. }
        | SocketChange::Connected { since, .. }
        | SocketChange::ConnectFailed { since, .. } => *since = *since + by,
        SocketChange::Closed(close) => close.opened = close.opened.map(|opened| opened + by),
        SocketChange::Accepted { .. }
        | SocketChange::FirstBytes { .. }
        | SocketChange::Found(_)
        | SocketChange::Listening
        | SocketChange::Answered(_)
        | SocketChange::StatusUnknown
        | SocketChange::Unrecognized { .. }
        | SocketChange::Waited(_)
        | SocketChange::Stalled(_)
        | SocketChange::Gone => {}
    }
    event
}

/// Returns the verdict and the legs of each flow. The key is the client's address and port.
fn verdicts(records: &[Record]) -> BTreeMap<(IpAddr, u16), String> {
    let reported = flows(records).into_iter();
    reported.map(|flow| ((flow.client.ip, flow.client.port), format!("{:?} {:?}", flow.verdict, flow.legs))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn gives_independent_flows_the_same_verdicts_in_any_order(
        calls in proptest::collection::vec((0u8..6, 0u64..3_000), PAIRS),
    ) {
        let cluster = cluster();
        let mut lab = Lab::new(cluster.clone());
        let (mut alone, mut together) = (BTreeMap::new(), Vec::new());
        for (i, (kind, offset)) in calls.iter().enumerate() {
            lab.wire.events.clear();
            lab.wire.now = Ktime(1_000_000_000);
            play(&mut lab, i, *kind);
            let events = lab.wire.events.clone();
            together.extend(events.iter().map(|event| delayed(event, Duration::from_micros(*offset))));
            alone.extend(verdicts(&run(&cluster, events)));
        }
        let records = run(&cluster, together);
        prop_assert_eq!(verdicts(&records), alone);
        prop_assert_eq!(flows(&records).len(), PAIRS);
        let ended = records.iter().filter(|record| matches!(record, Record::End(_))).count();
        prop_assert_eq!(ended, PAIRS, "every call was closed, so every flow ended");
    }

    #[test]
    fn never_panics_or_reports_a_flow_twice(inputs in proptest::collection::vec(input(), 1..120)) {
        let mut engine = Engine::new(EngineConfig::default());
        let mut records = Vec::new();
        for delta in cluster().deltas() {
            engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |record| records.push(record));
        }
        for input in inputs {
            engine.handle(input, &mut |record| records.push(record));
        }
        let mut ticks = 0;
        while let Some(due) = engine.next_tick() {
            engine.handle(Input::Tick(due), &mut |record| records.push(record));
            ticks += 1;
            prop_assert!(ticks < 10_000, "the engine must stop requesting ticks");
        }
        let mut open = std::collections::BTreeSet::new();
        let mut counted = std::collections::BTreeSet::new();
        for record in &records {
            match record {
                Record::Flow(flow) if flow.revises.is_none() => {
                    prop_assert!(counted.insert(flow.id), "a flow must not be counted twice");
                    open.insert(flow.id);
                }
                Record::Flow(flow) => prop_assert!(open.contains(&flow.id), "only an open flow can be revised"),
                Record::End(end) => prop_assert!(open.remove(&end.id), "only an open flow can end"),
                _ => {}
            }
        }
    }
}

fn input() -> impl Strategy<Value = Input> {
    prop_oneof![
        30 => event().prop_map(Input::Socket),
        3 => (1u64..9_000).prop_map(|ms| Input::Tick(Ktime(ms * 1_000_000))),
        1 => (1u64..9_000, 1u64..9).prop_map(|(ms, count)| Input::Lost { at: Ktime(ms * 1_000_000), count }),
        2 => (0u64..30_000).prop_map(|flow_memory| Input::Trim { flow_memory }),
        4 => dropped().prop_map(Input::Dropped),
        1 => dropped().prop_map(|DroppedSegment { at, reason, source, destination, .. }| {
            Input::DropCount(DropCount { at, reason, between: Some((source.ip, destination.ip)), count: 3 })
        }),
    ]
}

prop_compose! {
    fn dropped()(
        ms in 1u64..9_000, source in endpoint(), destination in endpoint(), isn in 1u32..6, kind in 0u8..3,
        cookie in proptest::option::of(1u64..24),
        reason in proptest::sample::select(&["NETFILTER_DROP", "NO_SOCKET", "SOCKET_RCVBUFF"][..]),
    ) -> DroppedSegment {
        let segment = match kind {
            0 => Segment::Syn { client_isn: isn },
            1 => Segment::SynAnswer { client_isn: isn },
            _ => Segment::Other,
        };
        let at = Ktime(ms * 1_000_000);
        DroppedSegment { at, reason: reason.into(), source, destination, cookie: cookie.map(Cookie), netns: NetNs(1), segment }
    }
}

fn event() -> impl Strategy<Value = SocketEvent> {
    (1u64..9_000, socket(), change()).prop_map(|(ms, socket, change)| SocketEvent {
        at: Ktime(ms * 1_000_000),
        socket,
        change,
    })
}

fn endpoint() -> impl Strategy<Value = Endpoint> {
    let ips = [[10, 244, 1, 10], [10, 244, 1, 50], [127, 0, 0, 1], [127, 0, 0, 6], [192, 0, 2, 1], [8, 8, 8, 8]];
    let ports = [15001, 15006, 9300, 9400, 9999, 40_001, 40_002];
    (proptest::sample::select(ips.to_vec()), proptest::sample::select(ports.to_vec()))
        .prop_map(|(ip, port)| Endpoint::new(Ipv4Addr::from(ip).into(), port))
}

prop_compose! {
    fn socket()(
        cookie in 1u64..24, local in endpoint(), remote in endpoint(), netns in 1u32..4,
        uid in proptest::sample::select(&[0u32, 2000, 1337][..]), tid in 0u32..3,
    ) -> Socket {
        let owner = SocketOwner { netns: NetNs(netns), uid, tid, cgroup: CgroupId(1), ..SocketOwner::default() };
        Socket { cookie: Cookie(cookie), local, remote, owner }
    }
}

fn change() -> impl Strategy<Value = SocketChange> {
    let since = || (1u64..9_000).prop_map(|ms| Ktime(ms * 1_000_000));
    let handshake =
        || proptest::option::of((1u32..6).prop_map(|isn| Handshake { client_isn: isn, server_isn: isn * 3 }));
    let isn = || proptest::option::of(1u32..6);
    let errors = [
        ConnectError::Refused,
        ConnectError::TimedOut,
        ConnectError::RefusedByIcmp,
        ConnectError::Unreachable(Unreachable::Network),
        ConnectError::Abandoned,
        ConnectError::NoLocalPort,
        ConnectError::Other(71),
    ];
    prop_oneof![
        (since(), 1u8..7, isn()).prop_map(|(since, count, client_isn)| SocketChange::SynRetransmitted {
            since,
            count,
            client_isn,
        }),
        (since(), handshake()).prop_map(|(since, handshake)| SocketChange::Connected { since, handshake }),
        (since(), proptest::sample::select(errors.to_vec()), isn())
            .prop_map(|(since, error, client_isn)| SocketChange::ConnectFailed { since, error, client_isn }),
        Just(SocketChange::Found(None)),
        Just(SocketChange::Gone),
        Just(SocketChange::Listening),
        handshake().prop_map(|handshake| SocketChange::Accepted { handshake }),
        (any::<bool>(), payload()).prop_map(|(sent, payload)| SocketChange::FirstBytes {
            direction: if sent { Direction::Sent } else { Direction::Received },
            payload,
        }),
        close().prop_map(SocketChange::Closed),
        answer().prop_map(SocketChange::Answered),
        Just(SocketChange::StatusUnknown),
        prop_oneof![Just(Direction::Sent), Just(Direction::Received)]
            .prop_map(|client| SocketChange::Unrecognized { client }),
        (0usize..4, 0u16..3, millis(), any::<Option<bool>>(), dialogue()).prop_map(
            |(stage, requests, waited, is_read, dialogue)| {
                let stage =
                    [WaitStage::Waiting, WaitStage::StillWaiting, WaitStage::GivenUp, WaitStage::Answered][stage];
                SocketChange::Waited(Wait { stage, requests, waited, is_read, dialogue })
            }
        ),
        (millis(), 0u32..2_000, 0u32..2, proptest::option::of(dialogue())).prop_map(
            |(lasted, unacknowledged, heard, dialogue)| {
                SocketChange::Stalled(Stall { lasted, unacknowledged, retransmits: 4, heard, dialogue })
            }
        ),
    ]
}

fn payload() -> impl Strategy<Value = Payload> {
    proptest::sample::select(vec![
        payloads::http("s0.b:9400"),
        payloads::tls("x"),
        payloads::mesh_tls("s0.b.svc.cluster.local", 9400),
        payloads::mesh_tls("s1.b.svc.cluster.local", 9300),
        payloads::SERVER_HELLO,
        payloads::app_response(200),
        payloads::source_proxy_response(503),
        payloads::OTHER,
    ])
}

prop_compose! {
    fn close()(
        opened in proptest::option::of(1u64..9_000), sent in 0u64..3, received in 0u64..3,
        reset in proptest::sample::select(&[None, Some(Reset::Sent), Some(Reset::Received)][..]),
        first_fin in proptest::sample::select(&[None, Some(FinSender::This), Some(FinSender::Peer)][..]),
        (unread, timed_out) in any::<(bool, bool)>(), dialogue in proptest::option::of(dialogue()),
    ) -> Close {
        Close { opened: opened.map(|ms| Ktime(ms * 1_000_000)), sent, received, reset, first_fin, unread, timed_out, dialogue }
    }
}

fn millis() -> impl Strategy<Value = Millis> {
    proptest::sample::select(&[0, 50, 5_000, u32::MAX][..]).prop_map(Millis)
}

prop_compose! {
    fn dialogue()(
        protocol in proptest::sample::select(&[Protocol::Opaque, Protocol::Tls, Protocol::Http1, Protocol::Http2][..]),
        [pause, waited, quiet, since_end] in [millis(), millis(), millis(), millis()],
        [turn_bytes, first_sent, first_received, open_requests] in [0u16..99, 0u16..99, 0u16..99, 0u16..3],
        crossing in proptest::sample::select(&[None, Some(Crossing::AfterFin), Some(Crossing::Unacknowledged)][..]),
        (has_sent, has_answered, ports_changed) in any::<(bool, bool, bool)>(), turns in 0u8..8,
    ) -> Dialogue {
        let speaker = if has_sent { Direction::Sent } else { Direction::Received };
        Dialogue {
            protocol, client: None, speaker, turns, turn_bytes, first_sent, first_received, open_requests, has_answered,
            pause, waited, quiet, since_end, crossing, wire_port: 9400, ports_changed, repeats: turns,
            unfinished: (turns % 3 == 2).then_some(Unfinished::Chunks),
        }
    }
}

prop_compose! {
    fn answer()(
        status in proptest::sample::select(&[403u16, 404, 503, 504][..]),
        body in proptest::option::of(proptest::sample::select(&[
            ResponseBody::UpstreamConnectionFailure, ResponseBody::UpstreamConnectError, ResponseBody::Overflow,
            ResponseBody::RequestTimeout, ResponseBody::NoHealthyUpstream, ResponseBody::AccessDenied, ResponseBody::Other,
        ][..])),
        (upstream_service_time, envoy, is_first, is_reset) in any::<(Option<bool>, bool, bool, bool)>(),
        waited in proptest::option::of(millis()),
    ) -> Answer {
        let head = HttpResponse { status, upstream_service_time, envoy, empty_body: None, body };
        let error = if is_reset { AnswerError::StreamReset(2) } else { AnswerError::Response { head, grpc_status: None } };
        Answer { direction: Direction::Received, error: Some(error), waited, open_requests: 1, is_first }
    }
}
