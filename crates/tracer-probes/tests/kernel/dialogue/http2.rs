//! Tests that every error of an HTTP/2 connection is read, however its frames fall into segments.

use super::{Pair, call, dialogue, errors, frame, literal, stay_silent, trace};
use crate::harness::{Namespace, Trace, sh};
use loona_hpack::Encoder;
use std::io::{Read, Write};
use tracer_engine::socket::{Answer, AnswerError, ResponseBody, SocketChange, WaitStage};
use tracer_probes::EventKind;

/// A server with HPACK's dynamic table.
struct Server(Encoder<'static>);

impl Server {
    fn block(&mut self, fields: &[(&str, &str)]) -> Vec<u8> {
        self.0.encode(fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())))
    }

    fn reply(&mut self, stream: u32, status: &str) -> Vec<u8> {
        let head = self.block(&[(":status", "200"), (&format!("x-{}", stream % 200), "moves the table")]);
        let trailers = self.block(&[("grpc-status", status)]);
        [frame(1, 4, stream, &head), frame(0, 0, stream, &[0; 5]), frame(1, 5, stream, &trailers)].concat()
    }
}

fn grpc_statuses(answers: &[Answer]) -> Vec<u8> {
    let status = |answer: &Answer| match answer.error {
        Some(AnswerError::Trailers { grpc_status } | AnswerError::Response { grpc_status: Some(grpc_status), .. }) => {
            grpc_status
        }
        other => panic!("{other:?}"),
    };
    answers.iter().map(status).collect()
}

#[tokio::test]
async fn counts_each_error_of_many_streams_in_any_segments() {
    let (answers, close) = trace(|pair| {
        let mut server = Server(Encoder::new());
        pair.start_http2();
        for (round, largest) in (0..).zip([30_000, 3, 11, 64, 700, 30_000]) {
            let streams = (0..200).map(|number| 1 + 2 * (200 * round + number));
            pair.ask(&streams.clone().flat_map(call).collect::<Vec<_>>());
            let replies = streams.flat_map(|stream| server.reply(stream, if stream % 20 == 9 { "13" } else { "0" }));
            pair.answer_in_pieces(&replies.collect::<Vec<_>>(), round.into(), largest);
        }
    })
    .await;
    assert_eq!(grpc_statuses(&answers), [13; 120]);
    assert!(answers.iter().all(|answer| answer.waited.is_some()));
    assert_eq!(dialogue(&close).open_requests, 0);
}

#[tokio::test]
async fn follows_the_table_through_continuations_padding_and_new_sizes() {
    let (answers, _) = trace(|pair| {
        pair.start_http2().ask(&(0..6).flat_map(|number| call(1 + 2 * number)).collect::<Vec<_>>());
        let large = [&b"\x00\x01a\x7f\x89\x26"[..], &[b'x'; 5000]].concat();
        let phrase = literal("grpc-message", "no healthy upstream");
        let block = [&b"\x88"[..], &large, &literal("grpc-status", "14"), &phrase].concat();
        pair.answer(
            &[frame(1, 1, 1, &block[..3000]), frame(9, 0, 1, &block[3000..5015]), frame(9, 4, 1, &block[5015..])]
                .concat(),
        );
        // The same fields as references, with padding and priority.
        pair.answer(&frame(1, 0x2d, 3, b"\x02\0\0\0\0\x10\x88\xbf\xbe\0\0"));
        // A promise and the answer to a cancelled stream move the table too.
        pair.answer(&frame(5, 4, 5, &[&[0, 0, 0, 2][..], &literal("a", "b")].concat()));
        pair.ask(&frame(3, 0, 5, &[0, 0, 0, 8])).answer(&frame(1, 5, 5, &literal("grpc-status", "1")));
        pair.answer(&frame(1, 5, 7, b"\x88\xc1\xc0"));
        // The table is emptied and grows again. Then its first entry is a success.
        pair.answer(&frame(1, 5, 9, &[&b"\x20\x3f\xe1\x1f\x88"[..], &literal("grpc-status", "0")].concat()));
        pair.answer(&frame(1, 5, 11, b"\x88\xbe"));
    })
    .await;
    assert_eq!(grpc_statuses(&answers), [14; 3]);
    let is_named = |answer: &Answer| matches!(answer.error, Some(AnswerError::Response { head, .. }) if head.body == Some(ResponseBody::NoHealthyUpstream));
    assert!(answers.iter().all(is_named), "{answers:?}");
}

#[tokio::test]
async fn a_reset_before_the_end_is_an_error_with_any_code() {
    let (answers, _) = trace(|pair| {
        let reset = |stream, code| frame(3, 0, stream, &[0, 0, 0, code]);
        pair.start_http2().ask(&(0..5).flat_map(|number| call(1 + 2 * number)).collect::<Vec<_>>());
        pair.answer(&[frame(1, 4, 1, b"\x88"), reset(1, 0), reset(3, 0), reset(5, 8)].concat());
        // A server that has answered in full tells the client to stop sending.
        pair.answer(&[frame(1, 5, 7, b"\x88"), reset(7, 0)].concat());
        pair.answer(&[frame(7, 0, 0, &[0, 0, 0, 7, 0, 0, 0, 0]), reset(9, 7)].concat());
    })
    .await;
    let expected = [AnswerError::StreamCut(0), AnswerError::StreamReset(0), AnswerError::StreamReset(8)];
    assert_eq!(answers.iter().filter_map(|answer| answer.error).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn the_table_of_an_older_connection_is_a_gap_until_it_has_new_entries() {
    let namespace = Namespace::new();
    let mut pair = namespace.run(Pair::open);
    let mut server = Server(Encoder::new());
    pair.start_http2().ask(&call(1)).answer(&server.reply(1, "13"));
    let mut trace = Trace::of(&namespace);
    pair.ask(&call(3)).answer(&frame(1, 5, 3, &server.block(&[(":status", "200"), ("grpc-status", "13")])));
    pair.ask(&call(5)).answer(&frame(1, 5, 5, &literal("grpc-status", "2")));
    pair.ask(&call(7)).answer(&frame(1, 5, 7, b"\xbe"));
    trace.detach();
    assert_eq!(trace.filter(|change| *change == SocketChange::StatusUnknown).len(), 1);
    assert_eq!(grpc_statuses(&errors(&trace)), [2, 2]);
}

#[tokio::test]
async fn a_head_that_keeps_the_table_costs_no_event() {
    let namespace = Namespace::new();
    // The counters must not have the answers of other tests.
    let scope = vec!["127.47.0.1/32".parse().expect("a range")];
    let mut trace = Trace::with(&namespace, &tracer_probes::ProbeConfig { scope, ..Default::default() });
    let mut pair = namespace.run(|| Pair::open_at("127.47.0.1:0"));
    pair.start_http2();
    let long_value = |length: u8| [&[0x0f, 0x13, length][..], &vec![b'a'; length.into()]].concat();
    let references = (0..=16).map(|count| (vec![0x9f; count], u64::from(count == 16)));
    let others = [
        (&b"\x9f\x0f\x0d\x015\x9f"[..], 0),
        (b"\x1f\x0d\x81\x6f\x0f\x2e\x00", 0),
        (&long_value(60), 0),
        (&long_value(61), 1),
        // A literal for the table, one whose name is in the table, and one with a new name.
        (b"\x9f\x5c\x011", 1),
        (b"\x0f\x2f\x011", 1),
        (b"\x00\x01a\x011", 1),
        // A value that is cut off, a long reference before a literal for the table, and a new size of the table.
        (b"\x0f\x0d\x025", 1),
        (b"\xff\x0f\x2e\x03\x5c\x011", 1),
        (b"\x20", 1),
    ];
    let mut before = 0;
    let heads = references.chain(others.map(|(fields, events)| (fields.to_vec(), events)));
    for (stream, (fields, events)) in (1..).step_by(2).zip(heads) {
        let head = frame(1, 4, stream, &[&[0x88][..], &fields].concat());
        // The PINGs move the head to other places in the probes' copy, and across its end.
        let pings = frame(6, 1, 0, &[0; 8]).repeat(stream as usize % 17);
        pair.ask(&call(stream)).answer(&[pings, head, frame(0, 1, stream, b"ok")].concat());
        let emitted = trace.probes.read_counts().expect("the counters").of(EventKind::Answer).emitted;
        assert_eq!(emitted - std::mem::replace(&mut before, emitted), events, "{fields:x?}");
    }
    trace.detach();
    assert_eq!(errors(&trace), []);
}

#[tokio::test]
async fn a_shed_block_of_references_keeps_the_table() {
    for (shed, expected) in [(&b"\xbe"[..], &[13, 13][..]), (b"\x7e\x010", &[13])] {
        let namespace = Namespace::new();
        let scope = vec!["127.47.0.2/32".parse().expect("a range")];
        let config = tracer_probes::ProbeConfig { scope, ring_bytes: 1 << 18, ..Default::default() };
        let mut trace = Trace::with(&namespace, &config);
        let mut pair = namespace.run(|| Pair::open_at("127.47.0.2:0"));
        pair.start_http2().answer(&frame(1, 5, 1, &literal("grpc-status", "13")));
        pair.answer(&frame(1, 5, 3, &literal("grpc-status", "0")));
        for round in 1..=20 {
            pair.answer(
                &(0..250).flat_map(|number| frame(1, 5, 500 * round + 2 * number + 1, shed)).collect::<Vec<_>>(),
            );
        }
        trace.drain();
        assert_eq!(trace.probes.watch_backlog().reached(), None);
        pair.answer(&frame(1, 5, 20_001, b"\xbf"));
        trace.detach();
        assert!(trace.probes.read_counts().expect("the counters").of(EventKind::Answer).decoded < 5000);
        assert_eq!(grpc_statuses(&errors(&trace)), expected);
    }
}

#[tokio::test]
async fn a_backlog_of_healthy_blocks_shows_without_an_event() {
    let namespace = Namespace::new();
    let scope = vec!["127.47.0.3/32".parse().expect("a range")];
    let mut trace = Trace::with(&namespace, &tracer_probes::ProbeConfig { scope, ..Default::default() });
    let mut pair = namespace.run(|| Pair::open_at("127.47.0.3:0"));
    pair.start_http2().answer(&frame(1, 5, 1, &literal("grpc-status", "0")));
    let (backlog, began) = (trace.probes.watch_backlog(), tracer_system::clock::ktime());
    pair.answer(&(1..2000).flat_map(|number| frame(1, 5, 2 * number + 1, b"\xbe")).collect::<Vec<_>>());
    trace.probes.read(&mut Vec::new()).await.expect("a batch");
    assert!(backlog.reached().is_some_and(|reached| reached >= began));
    trace.drain();
    assert_eq!(backlog.reached(), None);
}

#[tokio::test]
async fn one_message_is_a_success_on_an_older_connection() {
    // The size of the first message with its prefix, those of the frames, and whether the request is complete.
    for (message, sizes, is_asked, gaps) in [
        (5_u32, &[5][..], true, 0),
        (16_389, &[16_384, 5, 0], true, 0),
        (16_384, &[16_384], true, 0),
        (20, &[5, 15], true, 0),
        (5, &[], true, 1),
        (5, &[5, 5], true, 1),
        (5, &[250], true, 1),
        (5, &[16_384, 6], true, 1),
        (20, &[10], true, 1),
        (5, &[5], false, 1),
    ] {
        let namespace = Namespace::new();
        let mut pair = namespace.run(Pair::open);
        pair.start_http2();
        let mut trace = Trace::of(&namespace);
        let request = if is_asked { call(3) } else { frame(1, 4, 3, b"\x83\x86\x84") };
        pair.ask(&request).answer(&frame(1, 4, 3, b"\x88\xc0"));
        let mut data = [0].into_iter().chain((message - 5).to_be_bytes()).chain(std::iter::repeat(0));
        for size in sizes {
            pair.answer(&frame(0, 0, 3, &data.by_ref().take(*size).collect::<Vec<u8>>()));
        }
        pair.answer(&frame(1, 5, 3, b"\xbf\xbe"));
        trace.detach();
        assert_eq!(trace.filter(|change| *change == SocketChange::StatusUnknown).len(), gaps, "{sizes:?}");
    }
}

/// Answers in two segments, of which the first is lost and repeated.
fn answer_out_of_order(pair: &mut Pair, first: &[u8], second: &[u8]) {
    /// The headers of IP and TCP, with timestamps.
    const HEADERS: usize = 52;
    sh("echo 0 > /proc/sys/net/ipv4/tcp_retrans_collapse");
    let rule = format!("INPUT -p tcp -m length --length {} -j DROP", HEADERS + first.len());
    sh(&format!("iptables -A {rule}"));
    for bytes in [first, second] {
        pair.server.write_all(bytes).expect("a write");
    }
    pair.client.set_nonblocking(true).expect("an option");
    pair.client.peek(&mut [0]).expect_err("a lost segment");
    pair.client.set_nonblocking(false).expect("an option");
    sh(&format!("iptables -D {rule}"));
    pair.client.read_exact(&mut vec![0; first.len() + second.len()]).expect("the answer");
}

#[tokio::test]
async fn counts_the_errors_after_a_lost_and_repeated_segment() {
    // The lost segment ends with its frame or within it. Then the trailers, which add an entry, are never read.
    for (content_type, cut, expected) in [("other", 509, 21), ("application/grpc", 400, 21), ("other", 400, 1)] {
        let (answers, _) = trace(move |pair| {
            let head = [&b"\x88"[..], &literal("content-type", content_type)].concat();
            let failed = literal("grpc-status", "14");
            pair.start_http2().ask(&call(1)).answer(&[frame(1, 4, 1, &head), frame(1, 5, 1, &failed)].concat());
            pair.ask(&call(3)).answer(&frame(1, 4, 3, b"\x88\xbf"));
            let rest = [frame(0, 0, 3, &[b'x'; 500]), frame(1, 5, 3, &literal("grpc-status", "0"))].concat();
            answer_out_of_order(pair, &rest[..cut], &rest[cut..]);
            for stream in (5..45).step_by(2) {
                pair.ask(&call(stream))
                    .answer(&[frame(1, 4, stream, b"\x88\xc0"), frame(1, 5, stream, b"\xbf")].concat());
            }
        })
        .await;
        assert_eq!(grpc_statuses(&answers), vec![14; expected], "{content_type} {cut}");
    }
}

#[tokio::test]
async fn counts_the_errors_after_shed_trailers_of_grpcio() {
    let namespace = Namespace::new();
    let scope = vec!["127.47.0.12/32".parse().expect("a range")];
    let mut trace =
        Trace::with(&namespace, &tracer_probes::ProbeConfig { scope, ring_bytes: 1 << 18, ..Default::default() });
    let mut pair = namespace.run(|| Pair::open_at("127.47.0.12:0"));
    let failed = [&b"\x88"[..], &literal("content-type", "application/grpc"), &literal("grpc-status", "14")].concat();
    pair.start_http2().answer(&frame(1, 5, 1, &failed)).answer(&frame(1, 5, 3, &literal("grpc-status", "0")));
    for stream in (5..10_000).step_by(2) {
        pair.answer(&frame(1, 5, stream, b"\xbe\x00\x0cgrpc-message\x00"));
    }
    trace.drain();
    for stream in (10_001..10_041).step_by(2) {
        pair.answer(&frame(1, 5, stream, b"\x88\xc0\xbf"));
    }
    trace.detach();
    assert!(trace.probes.read_counts().expect("the counters").of(EventKind::Answer).decoded < 4900);
    assert_eq!(grpc_statuses(&errors(&trace)), [14; 21]);
}

#[tokio::test]
async fn a_client_refuses_an_answer_only_with_enhance_your_calm() {
    let (answers, _) = trace(|pair| {
        pair.start_http2().ask(&call(1)).answer(&frame(1, 5, 1, &literal("grpc-status", "2")));
        for (stream, code) in [(3, 8), (5, 11), (7, 0)] {
            pair.ask(&call(stream)).answer(&frame(1, 4, stream, b"\x88")).ask(&frame(3, 0, stream, &[0, 0, 0, code]));
        }
        pair.ask(&call(9)).answer(&frame(1, 5, 9, b"\xbe"));
    })
    .await;
    let failed = AnswerError::Trailers { grpc_status: 2 };
    assert_eq!(
        answers.iter().filter_map(|answer| answer.error).collect::<Vec<_>>(),
        [failed, AnswerError::TooLarge, failed]
    );
}

/// The distance of two streams of one socket that have the same slot.
const SAME_SLOT: u32 = 2 << 16;

/// Lets one stream wait while later ones use every slot and wrap every count.
async fn check_waiting_stream(milliseconds: u64) {
    let namespace = Namespace::new();
    let scope = vec!["127.47.0.14/32".parse().expect("a range")];
    let mut trace = Trace::with(&namespace, &tracer_probes::ProbeConfig { scope, ..Default::default() });
    let mut pair = namespace.run(|| Pair::open_at("127.47.0.14:0"));
    pair.start_http2().ask(&call(1));
    stay_silent(milliseconds);
    for first in (3..SAME_SLOT + 1000).step_by(1000) {
        let streams = (first..first + 1000).step_by(2);
        pair.ask(&streams.clone().flat_map(call).collect::<Vec<_>>());
        let replies = streams.flat_map(|stream| [frame(1, 4, stream, b"\x88"), frame(0, 1, stream, b"")].concat());
        pair.answer(&replies.collect::<Vec<_>>());
    }
    let last = u32::MAX >> 1;
    pair.answer(&frame(1, 4, 1, b"\x8e")).ask(&call(last)).answer(&frame(1, 5, last, b"\x8e"));
    stay_silent(100);
    drop(pair);
    trace.wait_for_ends(2, 0).await;
    assert_eq!(errors(&trace).iter().map(|answer| answer.waited.is_some()).collect::<Vec<_>>(), [true; 2]);
    assert_eq!(dialogue(&trace.close_of(trace.only_connection().0.socket.cookie)).open_requests, 1);
    assert_eq!(
        trace.filter(|change| matches!(change, SocketChange::Waited(wait) if wait.stage == WaitStage::GivenUp)),
        [] as [&tracer_engine::socket::SocketEvent; 0]
    );
}

#[tokio::test]
async fn a_waiting_stream_keeps_its_slot_while_the_counts_wrap() {
    check_waiting_stream(0).await;
}

#[tokio::test]
#[ignore = "full: 130 s"]
async fn a_waiting_stream_keeps_its_slot_for_minutes() {
    check_waiting_stream(127_000).await;
}

#[tokio::test]
async fn a_full_table_of_streams_hides_no_error_and_is_free_after_the_close() {
    let namespace = Namespace::new();
    let scope = vec!["127.47.0.13/32".parse().expect("a range")];
    let mut trace = Trace::with(&namespace, &tracer_probes::ProbeConfig { scope, ..Default::default() });
    let [mut greedy, mut other] = namespace.run(|| [(); 2].map(|()| Pair::open_at("127.47.0.13:0")));
    greedy.start_http2();
    for first in (1..SAME_SLOT).step_by(1024) {
        greedy.ask(&(first..first + 1024).step_by(2).flat_map(call).collect::<Vec<_>>());
    }
    other.start_http2().ask(&call(1)).answer(&frame(1, 5, 1, b"\x8e"));
    drop(greedy.close_server());
    trace.wait_for_ends(2, 0).await;
    other.ask(&call(3)).answer(&frame(1, 5, 3, b"\x8e"));
    trace.detach();
    assert!(matches!(errors(&trace)[..], [_, Answer { waited: Some(_), .. }]), "{:?}", errors(&trace));
}
