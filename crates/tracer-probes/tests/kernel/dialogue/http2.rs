//! Tests that every error of an HTTP/2 connection is read, however its frames fall into segments.

use super::{Pair, call, dialogue, errors, frame, literal, trace};
use crate::harness::{Namespace, Trace};
use loona_hpack::Encoder;
use tracer_engine::socket::{Answer, AnswerError, ResponseBody, SocketChange};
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
    pair.ask(&call(3)).answer(&server.reply(3, "13"));
    pair.ask(&call(5)).answer(&frame(1, 5, 5, &literal("grpc-status", "2")));
    pair.ask(&call(7)).answer(&frame(1, 5, 7, b"\xbe"));
    trace.detach();
    assert_eq!(trace.filter(|change| *change == SocketChange::StatusUnknown).len(), 1);
    assert_eq!(grpc_statuses(&errors(&trace)), [2, 2]);
}

#[tokio::test]
async fn a_head_of_references_costs_no_event() {
    let namespace = Namespace::new();
    // The counters must not have the answers of other tests.
    let scope = vec!["127.47.0.1/32".parse().expect("a range")];
    let mut trace = Trace::with(&namespace, &tracer_probes::ProbeConfig { scope, ..Default::default() });
    let mut pair = namespace.run(|| Pair::open_at("127.47.0.1:0"));
    pair.start_http2();
    for (stream, length) in (1..).step_by(2).zip(1..=16) {
        let head = [&[0x88][..], &vec![0x9f; length - 1]].concat();
        pair.ask(&call(stream)).answer(&[frame(1, 4, stream, &head), frame(0, 1, stream, b"ok")].concat());
    }
    // This head ends with a literal, so the daemon needs it.
    pair.ask(&call(99)).answer(&frame(1, 4, 99, b"\x88\x9f\x9f\x9f\x9f\x9f\x9f\x9f\x9f\x5c\x011"));
    trace.detach();
    let emitted = trace.probes.read_counts().expect("the counters").of(EventKind::Answer).emitted;
    assert_eq!((emitted, errors(&trace)), (1, vec![]));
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
