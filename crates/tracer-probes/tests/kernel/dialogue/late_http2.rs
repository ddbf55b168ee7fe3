//! Tests HTTP/2 whose start the probes have not followed.

use super::{GET, PREFACE, Pair, call, dialogue, errors, frame, literal, statuses, trace};
use crate::harness::{Namespace, Trace};
use std::collections::BTreeSet;
use tracer_engine::socket::{AnswerError, Direction, Protocol, SocketChange};

fn unavailable(stream: u32) -> Vec<u8> {
    frame(1, 5, stream, &[&b"\x88"[..], &literal("grpc-status", "14")].concat())
}

#[tokio::test]
async fn reads_an_older_connection_whichever_frame_comes_first() {
    let data = frame(0, 1, 7, &[0; 5]);
    let requests = [
        [frame(1, 4, 7, b"\xc1\xc0\x83\x86"), data.clone()].concat(),
        [frame(1, 0x24, 7, b"\0\0\0\0\x0f\xc1\x83"), data.clone()].concat(),
        [frame(8, 0, 0, &[0, 0, 0, 5]), call(7)].concat(),
        frame(1, 5, 7, &literal(":path", "/a")),
        frame(6, 0, 0, &[1; 8]),
        // The call itself is older than the probes, so only the server's frame shows the protocol.
        data,
    ];
    let namespace = Namespace::new();
    let mut pairs = namespace.run(|| [(); 6].map(|()| Pair::open()));
    for pair in &mut pairs {
        pair.start_http2();
    }
    let mut trace = Trace::of(&namespace);
    for (pair, request) in pairs.iter_mut().zip(&requests) {
        pair.ask(b"the end of a long frame").ask(request).answer(&unavailable(7));
    }
    trace.detach();
    assert_eq!(statuses(&errors(&trace)), [(503, None); 6]);
    assert!(errors(&trace).iter().all(|answer| answer.direction == Direction::Received));
}

#[tokio::test]
async fn reads_the_end_of_an_older_stream_that_was_idle() {
    let reset = |stream, code| frame(3, 0, stream, &[0, 0, 0, code]);
    let last = |status| [frame(0, 0, 7, &[0; 5]), frame(1, 5, 7, &literal("grpc-status", status))].concat();
    let ends = [reset(7, 2), [reset(7, 2), reset(9, 2)].concat(), last("14"), reset(7, 0), last("0")];
    let namespace = Namespace::new();
    let mut pairs = namespace.run(|| [(); 5].map(|()| Pair::open()));
    for pair in &mut pairs {
        pair.start_http2();
    }
    let mut trace = Trace::of(&namespace);
    for (pair, end) in pairs.iter_mut().zip(&ends) {
        pair.answer(end);
    }
    trace.detach();
    let found: Vec<_> = errors(&trace).iter().filter_map(|answer| answer.error).collect();
    let internal = AnswerError::StreamReset(2);
    assert_eq!(found, [internal, internal, internal, AnswerError::Trailers { grpc_status: 14 }]);
}

#[tokio::test]
async fn reads_an_older_stream_of_grpc_by_its_messages() {
    let message = frame(0, 0, 7, b"\0\0\0\0\x02hi");
    let end = frame(1, 5, 7, &literal("grpc-status", "14"));
    let namespace = Namespace::new();
    let [mut at_once, mut later] = namespace.run(|| [(); 2].map(|()| Pair::open()));
    at_once.start_http2();
    later.start_http2();
    let mut trace = Trace::of(&namespace);
    at_once.answer(&[&message[..], &message, &message, &end].concat());
    later.answer(&message).answer(&[frame(0, 0, 7, b"\0\0\0"), frame(0, 0, 7, b"\0\x02hi"), end].concat());
    trace.detach();
    let found: Vec<_> = errors(&trace).iter().filter_map(|answer| answer.error).collect();
    assert_eq!(found, [AnswerError::Trailers { grpc_status: 14 }; 2]);
}

#[tokio::test]
async fn takes_no_other_protocol_for_http2() {
    let namespace = Namespace::new();
    let mut pair = namespace.run(Pair::open);
    pair.ask(b"hello").answer(b"hello");
    let mut trace = Trace::of(&namespace);
    // A length of four bytes begins the messages of Kafka, ZooKeeper and Thrift.
    for length in [0x0100_u32, 0x0101, 0x0403, 0x0408, 0x0806] {
        for fill in [0, 1, 4, 5] {
            let message = [&length.to_be_bytes()[..], &vec![fill; length as usize]].concat();
            pair.ask(&message).answer(&message);
        }
    }
    // None of these is a message of gRPC: the length is wrong, the flag is unknown, or the message is empty.
    for data in [&b"\0\0\0\0\x03hi"[..], b"\x02\0\0\0\x02hi", &[0; 5]] {
        pair.ask(&frame(0, 0, 7, data)).answer(&frame(0, 0, 7, data));
    }
    // These numbers look like WINDOW_UPDATE and an empty DATA frame.
    pair.answer(&[&[0, 0, 4, 8, 0, 0, 0x12, 0x34][..], &[0; 13], &[1], &[7; 1014]].concat());
    drop(pair.close_server());
    trace.wait_for_ends(2, 0).await;
    for event in trace.filter(|change| matches!(change, SocketChange::Closed(_))) {
        assert_eq!(dialogue(&trace.close_of(event.socket.cookie)).protocol, Protocol::Opaque);
    }
}

#[tokio::test]
async fn each_older_socket_gets_its_own_cookie() {
    let namespace = Namespace::new();
    let _open = namespace.run(|| [(); 5].map(|()| Pair::open()));
    let (mut trace, mut found) = (Trace::of(&namespace), Vec::new());
    trace.probes.read_open_sockets(&mut found).expect("the open sockets");
    trace.add(found);
    let sockets = trace.filter(|change| matches!(change, SocketChange::Found(_)));
    assert_eq!(sockets.iter().map(|event| event.socket.cookie).collect::<BTreeSet<_>>().len(), 10);
}

#[tokio::test]
async fn an_unreadable_status_shows_which_side_is_the_client() {
    let namespace = Namespace::new();
    let mut pair = namespace.run(Pair::open);
    pair.start_http2();
    let mut trace = Trace::of(&namespace);
    pair.ask(&call(7)).answer(&frame(1, 5, 7, b"\x88\xbe"));
    trace.detach();
    let changes: Vec<_> = trace.events.iter().map(|event| &event.change).collect();
    let [.., SocketChange::Answered(answer), SocketChange::StatusUnknown] = changes[..] else { panic!("{changes:?}") };
    assert_eq!((answer.direction, answer.error), (Direction::Received, None));
}

#[tokio::test]
async fn follows_an_upgrade_to_h2c() {
    let (answers, close) = trace(|pair| {
        pair.ask(GET).answer(b"HTTP/1.1 101 Switching Protocols\r\nupgrade: h2c\r\n\r\n").answer(&frame(4, 0, 0, &[]));
        pair.ask(PREFACE).ask(&frame(4, 0, 0, &[])).answer(&unavailable(1));
        for stream in (3..40).step_by(2) {
            pair.ask(&call(stream)).answer(&frame(1, 5, stream, b"\x88\xbe"));
        }
    })
    .await;
    assert_eq!(statuses(&answers), [(503, None); 20]);
    assert_eq!((dialogue(&close).protocol, dialogue(&close).open_requests), (Protocol::Http2, 0));
}

#[tokio::test]
async fn reads_the_answer_to_an_upgrade_before_the_clients_preface() {
    const SWITCH: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nconnection: Upgrade\r\nupgrade: h2c\r\n\r\n";
    for size in [SWITCH.len(), SWITCH.len() + 9, 1000] {
        let (answers, close) = trace(move |pair| {
            pair.ask(GET);
            for segment in [SWITCH, &frame(4, 0, 0, &[]), &unavailable(1)].concat().chunks(size) {
                pair.answer(segment);
            }
            pair.ask(PREFACE).ask(&frame(4, 0, 0, &[]));
            for stream in (3..40).step_by(2) {
                pair.ask(&call(stream)).answer(&frame(1, 5, stream, b"\x88\xbe"));
            }
        })
        .await;
        assert_eq!(statuses(&answers), [(503, None); 20], "{size}");
        assert!(answers[1].waited.is_some());
        assert_eq!((dialogue(&close).unfinished, dialogue(&close).open_requests), (None, 0));
    }
}
