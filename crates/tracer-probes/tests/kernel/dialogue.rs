//! Tests what the probes see after the first bytes: error answers, the story of a close, and stalls.

mod bodies;
mod http2;
mod late_http2;
mod older;
mod tls;
mod waits;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use tracer_engine::socket::{
    Answer, AnswerError, Close, Crossing, Dialogue, FinSender, KernelEvent, Protocol, Reset, ResponseBody,
    SocketChange, SocketEvent,
};
use tracer_probes::ProbeConfig;
use tracer_system::clock;

use crate::harness::{Namespace, Trace, assert_conserved, sh};

const GET: &[u8] = b"GET / HTTP/1.1\r\nHost: web.shop\r\n\r\n";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
const OVERFLOW: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nserver: envoy\r\n\r\n\
    upstream connect error or disconnect/reset before headers. reset reason: overflow";
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Both sockets of a connection. Each write is one segment, and is read before the next one.
struct Pair {
    client: TcpStream,
    server: TcpStream,
}

impl Pair {
    fn open() -> Self {
        Self::open_at("127.0.0.1:0")
    }

    fn open_at(address: &str) -> Self {
        let listener = TcpListener::bind(address).expect("a listener");
        let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let (server, _) = listener.accept().expect("a connection");
        for socket in [&client, &server] {
            socket.set_nodelay(true).expect("an option");
        }
        Self { client, server }
    }

    fn ask(&mut self, bytes: &[u8]) -> &mut Self {
        self.client.write_all(bytes).expect("a write");
        self.server.read_exact(&mut vec![0; bytes.len()]).expect("the request");
        self
    }

    fn answer(&mut self, bytes: &[u8]) -> &mut Self {
        self.server.write_all(bytes).expect("a write");
        self.client.read_exact(&mut vec![0; bytes.len()]).expect("the answer");
        self
    }

    /// Answers in segments whose sizes, up to `largest`, follow from the seed.
    fn answer_in_pieces(&mut self, mut bytes: &[u8], mut seed: u64, largest: u64) -> &mut Self {
        while !bytes.is_empty() {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let size = usize::try_from(1 + (seed >> 33) % largest).expect("a size");
            let (piece, rest) = bytes.split_at(size.min(bytes.len()));
            self.answer(piece);
            bytes = rest;
        }
        self
    }

    fn start_http2(&mut self) -> &mut Self {
        self.ask(&[PREFACE, &frame(4, 0, 0, &[])].concat()).answer(&frame(4, 0, 0, &[]))
    }

    /// Closes the server's socket, and returns the client's after it has seen that.
    fn close_server(mut self) -> TcpStream {
        drop(self.server);
        let _ = self.client.read_to_end(&mut Vec::new());
        self.client
    }
}

#[expect(clippy::disallowed_methods, reason = "the silence itself is what the probes measure")]
pub(crate) fn stay_silent(milliseconds: u64) {
    std::thread::sleep(Duration::from_millis(milliseconds));
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a length").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn call(stream: u32) -> Vec<u8> {
    [frame(1, 4, stream, b"\x83\x86\x84"), frame(0, 1, stream, &[0; 5])].concat()
}

fn literal(name: &str, value: &str) -> Vec<u8> {
    let string = |text: &str| [&[u8::try_from(text.len()).expect("a length")], text.as_bytes()].concat();
    [vec![0x40], string(name), string(value)].concat()
}

/// Runs `script` on one connection, which the server then closes. Returns the errors and the close of the client.
async fn trace(script: impl FnOnce(&mut Pair) + Send + 'static) -> (Vec<Answer>, Close) {
    trace_to_end(|mut pair| {
        script(&mut pair);
        pair.close_server();
    })
    .await
}

async fn trace_to_end(script: impl FnOnce(Pair) + Send + 'static) -> (Vec<Answer>, Close) {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| script(Pair::open()));
    trace.wait_for_ends(2, 0).await;
    trace.detach();
    assert_conserved(&trace.probes.read_counts().expect("the counters"));
    (errors(&trace), trace.close_of(trace.only_connection().0.socket.cookie))
}

fn errors(trace: &Trace) -> Vec<Answer> {
    let answers = trace.events.iter().filter_map(|event| match event.change {
        SocketChange::Answered(answer) => Some(answer),
        _ => None,
    });
    answers.filter(|answer| answer.error.is_some()).collect()
}

fn statuses(answers: &[Answer]) -> Vec<(u16, Option<ResponseBody>)> {
    let status = |answer: &Answer| match answer.error {
        Some(AnswerError::Response { head, .. }) => (head.status, head.body),
        other => panic!("{other:?}"),
    };
    answers.iter().map(status).collect()
}

fn dialogue(close: &Close) -> Dialogue {
    close.dialogue.expect("a connection with payload")
}

#[tokio::test]
async fn reports_each_error_of_a_kept_alive_connection_once() {
    let (answers, close) = trace(|pair| {
        pair.ask(GET).answer(OVERFLOW).ask(GET).answer(OK).ask(GET);
        stay_silent(100);
        pair.answer(b"HTTP/1.1 100 Continue\r\n\r\n").ask(b"a body").answer(b"HTTP/1.1 404 Not Found\r\n\r\n");
    })
    .await;
    assert_eq!(statuses(&answers), [(503, Some(ResponseBody::Overflow)), (404, None)]);
    assert_eq!(answers.iter().map(|answer| answer.is_first).collect::<Vec<_>>(), [true, false]);
    assert!(answers[1].waited.is_some_and(|waited| waited.0 >= 80), "{answers:?}");
    let Dialogue { protocol, open_requests, crossing, .. } = dialogue(&close);
    assert_eq!((protocol, open_requests, crossing), (Protocol::Http1, 0, None));
}

#[tokio::test]
async fn payload_that_looks_like_an_error_is_none() {
    let (answers, close) = trace(|pair| {
        pair.ask(GET).answer(b"HTTP/1.1 200 OK\r\ncontent-length: 999\r\n\r\n").answer(OVERFLOW);
        pair.ask(GET).answer(b"HTTP/1.1 101 Switching Protocols\r\n\r\n").ask(GET).answer(OVERFLOW).ask(GET);
    })
    .await;
    assert_eq!((answers, dialogue(&close).protocol), (vec![], Protocol::Opaque));
}

#[tokio::test]
async fn reads_split_and_pipelined_responses() {
    let (answers, close) = trace(|pair| {
        pair.ask(GET).answer(OK).ask(GET);
        for byte in b"HTTP/1.1 502 Bad Gateway\r\n\r\n" {
            pair.answer(&[*byte]);
        }
        pair.ask(GET).ask(GET).answer(OK).answer(b"a body").answer(OVERFLOW);
        // Two responses in one segment leave no request open.
        pair.ask(GET).ask(GET).answer(&[OK, OK].concat()).ask(GET).answer(OK);
    })
    .await;
    assert_eq!(statuses(&answers), [(502, None), (503, Some(ResponseBody::Overflow))]);
    assert_eq!(dialogue(&close).open_requests, 0);
}

#[tokio::test]
async fn reads_both_responses_of_a_segment_after_a_head_like_the_first() {
    const FAILED: &[u8] = b"HTTP/1.1 500 Failed\r\ncontent-length: 2\r\n\r\nno";
    const WORKED: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
    let (answers, close) = trace(|pair| {
        // Each CPU remembers its last head.
        for _ in 0..10 {
            pair.ask(GET).answer(WORKED);
        }
        pair.ask(GET).ask(GET).answer(&[WORKED, FAILED].concat());
    })
    .await;
    assert_eq!(statuses(&answers).iter().map(|(status, _)| *status).collect::<Vec<_>>(), [500]);
    assert_eq!(dialogue(&close).open_requests, 0);
}

#[tokio::test]
async fn a_close_shows_the_request_that_came_too_late() {
    let (_, close) = trace_to_end(|mut pair| {
        pair.ask(GET).answer(OK);
        stay_silent(200);
        let mut client = pair.close_server();
        stay_silent(100);
        client.write_all(GET).expect("a write");
        while client.take_error().expect("an option").is_none() {
            std::thread::yield_now();
        }
    })
    .await;
    let Dialogue { open_requests, crossing, quiet, since_end, has_answered, .. } = dialogue(&close);
    assert_eq!((close.first_fin, close.reset), (Some(FinSender::Peer), Some(Reset::Received)));
    assert_eq!((open_requests, crossing, has_answered), (1, Some(Crossing::AfterFin), true));
    assert!(quiet.0 >= 180 && since_end.0 >= 80, "{close:?}");
}

#[tokio::test]
async fn finds_the_errors_among_http2_frames() {
    let (answers, close) = trace(|pair| {
        pair.start_http2().ask(&[call(1), call(3), call(5), call(7), call(9)].concat());
        // The second part of this DATA frame looks like RST_STREAM.
        let data = frame(0, 0, 1, &[&[7; 3], &frame(3, 0, 1, &[0, 0, 0, 1])[..]].concat());
        pair.answer(&[&frame(1, 4, 1, b"\x88"), &data[..12]].concat()).answer(&data[12..]);
        pair.answer(&[frame(1, 5, 1, &literal("grpc-status", "0")), frame(3, 0, 3, &[0, 0, 0, 2])].concat());
        let message = literal("grpc-message", "no healthy upstream");
        pair.answer(&frame(1, 5, 5, &[&b"\x88"[..], &literal("grpc-status", "14"), &message].concat()));
        // The client cancels a stream, so the server's reset of it is no error.
        pair.ask(&frame(3, 0, 7, &[0, 0, 0, 8])).answer(&frame(3, 0, 7, &[0, 0, 0, 5]));
    })
    .await;
    assert_eq!(answers[0].error, Some(AnswerError::StreamReset(2)));
    assert!(answers[0].waited.is_some());
    assert_eq!(statuses(&answers[1..]), [(503, Some(ResponseBody::NoHealthyUpstream))]);
    assert_eq!((dialogue(&close).protocol, dialogue(&close).open_requests), (Protocol::Http2, 1));
}

#[tokio::test]
async fn broken_frames_and_a_graceful_goaway_leave_no_request_open() {
    let (answers, close) = trace(|pair| {
        pair.start_http2().ask(&call(1)).answer(&[0xff; 40]).answer(&[0; 40]);
        pair.ask(&[call(3), call(5), call(7)].concat()).answer(&frame(3, 0, 3, &[0, 0, 0, 2]));
        pair.answer(&frame(7, 0, 0, &[0, 0, 0, 5, 0, 0, 0, 0])).ask(&call(9)).answer(&frame(0, 1, 5, &[]));
    })
    .await;
    assert_eq!(answers.iter().map(|answer| answer.error).collect::<Vec<_>>(), [Some(AnswerError::StreamReset(2))]);
    assert_eq!(dialogue(&close).open_requests, 0);
}

#[tokio::test]
async fn reads_connections_that_are_older_than_the_probes() {
    let namespace = Namespace::new();
    let (mut http1, mut http2) = namespace.run(|| (Pair::open(), Pair::open()));
    http1.ask(GET).answer(OK);
    http2.start_http2();
    let mut trace = Trace::of(&namespace);
    http1.ask(GET).answer(OVERFLOW);
    http2.ask(&call(101)).answer(&frame(3, 0, 101, &[0, 0, 0, 2]));
    trace.detach();
    let answers = errors(&trace);
    assert_eq!(statuses(&answers[..1]), [(503, Some(ResponseBody::Overflow))]);
    assert_eq!((answers.len(), answers[0].is_first, answers[1].error), (2, false, Some(AnswerError::StreamReset(2))));
}

#[tokio::test]
async fn reads_no_answers_without_first_bytes() {
    let namespace = Namespace::new();
    let mut trace = Trace::with(&namespace, &ProbeConfig { first_bytes: false, ..ProbeConfig::default() });
    namespace.run(|| {
        Pair::open().ask(GET).answer(OVERFLOW);
    });
    trace.wait_for_ends(2, 0).await;
    assert_eq!((errors(&trace), trace.close_of(trace.only_connection().0.socket.cookie).dialogue), (vec![], None));
}

#[tokio::test]
async fn reports_a_connection_while_it_hangs() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let _open = namespace.run(|| {
        let mut pair = Pair::open();
        pair.ask(GET).answer(OK);
        sh("iptables -A INPUT -p tcp -j DROP");
        pair.client.write_all(GET).expect("a write");
        pair
    });
    let client = |events: &[SocketEvent]| {
        events.iter().find_map(|event| match event.change {
            SocketChange::Stalled(stall) if stall.unacknowledged as usize == GET.len() => Some(stall),
            _ => None,
        })
    };
    trace.wait_for("a stall", |events| client(events).is_some()).await;
    let stall = client(&trace.events).expect("a stall");
    assert_eq!((stall.heard, stall.dialogue.map(|dialogue| dialogue.open_requests)), (0, Some(1)));
    assert!(stall.lasted.0 >= 1900 && stall.retransmits >= 2, "{stall:?}");
}

#[tokio::test]
async fn trap_24_the_ports_change_when_conntrack_forgets_a_connection() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let _client = namespace.run(|| {
        sh("iptables -t nat -A OUTPUT -p tcp --dport 80 -j REDIRECT --to-ports 15001");
        let listener = TcpListener::bind("127.0.0.1:15001").expect("a listener");
        let client = TcpStream::connect("127.0.0.1:80").expect("a connection");
        let mut pair = Pair { client, server: listener.accept().expect("a connection").0 };
        pair.ask(GET).answer(OK);
        std::fs::write("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established", "1").expect("a sysctl");
        pair.ask(GET);
        stay_silent(2500);
        pair.server.write_all(OK).expect("a write");
        pair.server.read(&mut [0]).expect_err("a reset");
        pair.client
    });
    trace.wait_for_ends(1, 0).await;
    let close = trace.close_of(trace.only_connection().1.socket.cookie);
    let Dialogue { wire_port, ports_changed, .. } = dialogue(&close);
    assert_eq!((wire_port, ports_changed, close.reset), (80, true, Some(Reset::Received)));
}

#[tokio::test]
async fn counts_older_sockets_without_room_as_untracked() {
    // A socket has the array's one slot only if the probes of another test have given it a cookie. It counts again if
    // the child of another test has its descriptor.
    for (max_sockets, expected) in [(1, 4..=u64::MAX), (64, 0..=0)] {
        let namespace = Namespace::new();
        let _pairs = namespace.run(|| [(); 3].map(|()| Pair::open_at("127.47.0.44:0")));
        let scope = vec!["127.47.0.44/32".parse().expect("a range")];
        let mut trace = Trace::with(&namespace, &ProbeConfig { scope, max_sockets, ..ProbeConfig::default() });
        trace.probes.read_open_sockets(&mut Vec::new()).expect("the open files");
        let events = trace.probes.take_shed_counts(clock::ktime()).expect("the counts");
        let count = |event| if let KernelEvent::Shed(own) = event { own.counts.untracked } else { 0 };
        let untracked: u64 = events.into_iter().map(count).sum();
        assert!(expected.contains(&untracked), "{untracked} with room for {max_sockets}");
    }
}

#[tokio::test]
async fn counts_untracked_sockets_until_they_close_or_find_room() {
    let namespace = Namespace::new();
    let scope = vec!["127.47.0.4/32".parse().expect("a range")];
    let mut trace = Trace::with(&namespace, &ProbeConfig { scope, max_sockets: 1, ..ProbeConfig::default() });
    let [first, mut second] = namespace.run(|| [(); 2].map(|()| Pair::open_at("127.47.0.4:0")));
    let count_after = |trace: &mut Trace, minutes| {
        let events = trace.probes.take_shed_counts(clock::ktime() + Duration::from_mins(minutes)).expect("the counts");
        let count = |event| if let KernelEvent::Shed(own) = event { own.counts.untracked } else { 0 };
        events.into_iter().map(count).sum::<u64>()
    };
    second.ask(GET).answer(OVERFLOW);
    let third = namespace.run(|| Pair::open_at("127.47.0.4:0"));
    assert_eq!([0, 59].map(|minutes| count_after(&mut trace, minutes)), [4, 4]);
    drop(third.close_server());
    trace.wait_for_ends(2, 0).await;
    assert_eq!([0, 61].map(|minutes| count_after(&mut trace, minutes)), [2, 0]);
    drop(first.close_server());
    trace.wait_for_ends(4, 0).await;
    second.ask(GET).answer(OVERFLOW);
    trace.detach();
    assert_eq!(errors(&trace).len(), 1);
}
