//! Tests what the probes report of a connection that is older than they are.

use tracer_engine::socket::{Direction, History, Payload, Protocol, SocketChange};

use super::{GET, OK, OVERFLOW, Pair, errors, stay_silent};
use crate::harness::{Namespace, Trace, isolated_trace};

/// Starts the probes between two scripts. Returns the trace, and the events of the client's socket.
fn start_between(before: fn(&mut Pair) -> &mut Pair, after: fn(&mut Pair) -> &mut Pair) -> (Trace, Vec<SocketChange>) {
    let namespace = Namespace::new();
    let mut pair = namespace.run(Pair::open);
    before(&mut pair);
    let mut trace = Trace::of(&namespace);
    let port = after(&mut pair).client.local_addr().expect("an address").port();
    trace.detach();
    let of_client = trace.events.iter().filter(|event| event.socket.local.port == port);
    let changes = of_client.map(|event| event.change.clone()).collect();
    (trace, changes)
}

fn found(protocol: Option<Protocol>, has_received: bool) -> SocketChange {
    SocketChange::Found(Some(History { client: Direction::Sent, protocol, has_sent: true, has_received }))
}

#[tokio::test]
async fn reports_the_host_of_the_next_request_once() {
    let (_, changes) = start_between(|pair| pair.ask(GET).answer(OK), |pair| pair.ask(GET).answer(OK).ask(GET));
    let payload = Payload::Http1 { host: Some("web.shop".into()) };
    let request = SocketChange::FirstBytes { direction: Direction::Sent, payload };
    assert_eq!(changes, [found(None, true), request, found(Some(Protocol::Http1), true)]);
}

#[tokio::test]
async fn reports_a_socket_that_only_receives() {
    let (_, changes) = start_between(|pair| pair.ask(b"SUBSCRIBE news\r\n"), |pair| pair.answer(b"+OK\r\n"));
    assert_eq!(changes, [found(None, false)]);
}

#[tokio::test]
async fn reports_the_error_of_a_request_that_was_under_way() {
    let (trace, _) = start_between(|pair| pair.ask(GET), |pair| pair.answer(OVERFLOW));
    assert_eq!(errors(&trace).iter().map(|answer| answer.waited).collect::<Vec<_>>(), [None]);
    let (trace, _) = start_between(|pair| pair.ask(GET), |pair| pair.answer(OK).answer(OVERFLOW));
    assert_eq!(errors(&trace), []);
}

#[tokio::test]
async fn reads_a_skipped_socket_once_it_is_in_scope() {
    let (namespace, mut trace) = isolated_trace(70, 1000);
    let mut scope = trace.probes.take_scope().expect("the scope");
    let mut pair = namespace.run(|| Pair::open_at("127.8.71.1:0"));
    for (range, expected) in [("127.8.71.2/32", 0), ("127.8.71.1/32", 1)] {
        pair.ask(GET).answer(OK);
        scope.add(range.parse().expect("a range")).expect("room");
        pair.ask(GET).answer(OVERFLOW);
        trace.drain();
        assert_eq!(errors(&trace).len(), expected, "{range}:{}", trace.list());
    }
}

/// Returns how often the scans have reported the client's socket as unrecognized.
fn count_unrecognized(trace: &Trace, pair: &Pair) -> usize {
    let port = pair.client.local_addr().expect("an address").port();
    let reports = trace.filter(|change| *change == SocketChange::Unrecognized { client: Direction::Sent });
    reports.iter().filter(|event| event.socket.local.port == port).count()
}

#[tokio::test]
async fn reports_a_dialogue_that_shows_no_protocol() {
    let long_frame = [&b"\xc2\xfe\x01\x00mask"[..], &[7; 256]].concat();
    let start_of_huge_frame = [&b"\x82\xff\0\0\0\0\0\x02\0\0mask"[..], &[7; 1000]].concat();
    let dialogues: [(&[u8], &[u8], usize); 10] = [
        (b"a question", b"an answer to it", 1),
        // A map of MessagePack begins like a frame, but has another length.
        (b"\x81\xa3key\xa5value", b"an answer to it", 1),
        (GET, OK, 0),
        (b"\x17\x03\x03\0\x05hello", b"\x17\x03\x03\0\x05hello", 0),
        (b"\x81\x82maskhi", b"\x81\x02hi", 0),
        (b"\x8a\x80mask", b"\x89\0", 0),
        (&long_frame, b"\x82\x01a", 0),
        (b"\x01\x81maskh\x80\x81maski", b"\x81\x02hi", 0),
        (&start_of_huge_frame, b"\x81\x02hi", 0),
        (&start_of_huge_frame[..100], b"\x81\x02hi", 1),
    ];
    let namespace = Namespace::new();
    let (mut pairs, mut download) = namespace.run(|| ([(); 10].map(|()| Pair::open()), Pair::open()));
    download.ask(GET);
    let mut trace = Trace::of(&namespace);
    let mut new = namespace.run(Pair::open);
    for _ in 0..4 {
        for (pair, (question, answer, _)) in pairs.iter_mut().zip(dialogues) {
            pair.ask(question).answer(answer);
        }
        download.answer(b"a part of a long body");
        new.ask(b"a question").answer(b"an answer to it");
        trace.scan_for_late_events();
    }
    let counts = pairs.each_ref().map(|pair| count_unrecognized(&trace, pair));
    assert_eq!(counts, dialogues.map(|(.., count)| count));
    assert_eq!([&download, &new].map(|pair| count_unrecognized(&trace, pair)), [0, 0]);
}

#[tokio::test]
async fn one_websocket_frame_does_not_silence_a_dialogue_for_good() {
    let namespace = Namespace::new();
    let mut pair = namespace.run(Pair::open);
    let mut trace = Trace::of(&namespace);
    pair.ask(b"\x81\x82maskhi").answer(b"an answer to it");
    for (turns, reports) in [(15, 0), (1, 1)] {
        for _ in 0..turns {
            pair.ask(b"a question").answer(b"an answer to it");
        }
        trace.scan_for_late_events();
        assert_eq!(count_unrecognized(&trace, &pair), reports);
    }
}

#[tokio::test]
async fn an_older_connection_that_is_upgraded_is_not_unrecognized() {
    let namespace = Namespace::new();
    let mut pair = namespace.run(Pair::open);
    let mut trace = Trace::of(&namespace);
    pair.ask(GET).answer(OK).ask(GET).answer(b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\n\r\n");
    pair.answer(b"\x81\x02hi");
    trace.scan_for_late_events();
    assert_eq!(count_unrecognized(&trace, &pair), 0);
}

#[tokio::test]
#[ignore = "full: 20 seconds"]
async fn repeats_that_report_until_the_connection_is_idle_or_recognized() {
    let namespace = Namespace::new();
    let mut pairs = namespace.run(|| [(); 3].map(|()| Pair::open()));
    let mut trace = Trace::of(&namespace);
    for pair in &mut pairs {
        for _ in 0..3 {
            pair.ask(b"a question").answer(b"an answer to it");
        }
    }
    trace.scan_for_late_events();
    stay_silent(19_500);
    let [used, recognized, _idle] = &mut pairs;
    used.ask(b"a question").answer(b"an answer to it");
    recognized.ask(GET).answer(OK);
    trace.scan_for_late_events();
    assert_eq!(pairs.each_ref().map(|pair| count_unrecognized(&trace, pair)), [2, 1, 1]);
}
