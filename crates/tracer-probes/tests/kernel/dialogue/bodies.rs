//! Tests that the probes know where an HTTP/1 response ends.

use super::{GET, OK, OVERFLOW, Pair, dialogue, errors, statuses, trace};
use crate::harness::{Namespace, Trace, sh};
use std::io::{Read, Write};
use tracer_engine::socket::{Direction, ResponseBody, SocketChange, Unfinished};

const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Sends each response on a connection of its own, and returns what was unfinished when the server closed.
async fn find_ends(exchanges: Vec<(&'static [u8], String, u64)>) -> Vec<Option<Unfinished>> {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let count = exchanges.len();
    namespace.run(move || {
        for (seed, (request, response, largest)) in (0..).zip(exchanges) {
            let mut pair = Pair::open();
            let (head, body) = response.split_at(response.find("\r\n\r\n").map_or(response.len(), |end| end + 4));
            match largest {
                0 => pair.ask(request).answer(response.as_bytes()),
                _ => pair.ask(request).answer(head.as_bytes()).answer_in_pieces(body.as_bytes(), seed, largest),
            };
            pair.close_server();
        }
    });
    trace.wait_for_ends(2 * count, 0).await;
    let ends = trace.events.iter().filter_map(|event| match &event.change {
        SocketChange::Closed(close) => Some(dialogue(close)),
        _ => None,
    });
    ends.filter(|end| end.client == Some(Direction::Sent)).map(|end| end.unfinished).collect()
}

#[tokio::test]
async fn a_close_shows_what_a_response_lacks() {
    let cookie = "x".repeat(300);
    let cases = [
        ("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n0123456789".to_owned(), None),
        ("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n012".to_owned(), Some(Unfinished::Body(7))),
        ("HTTP/1.1 206 OK\r\ncontent-length:5\r\n\r\n".to_owned(), Some(Unfinished::Body(5))),
        (
            format!("HTTP/1.0 200 OK\r\nSet-Cookie: {cookie}\r\nCONTENT-LENGTH: 4\r\nA: b\r\n\r\n1"),
            Some(Unfinished::Body(3)),
        ),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9000000000\r\n\r\n1".to_owned(), Some(Unfinished::Body(u32::MAX))),
        ("HTTP/1.1 200 OK\r\nX-Content-Length: 99\r\nContent-Language: 99\r\n\r\nto the close".to_owned(), None),
        ("HTTP/1.1 304 Not Modified\r\nContent-Length: 99\r\n\r\n".to_owned(), None),
        ("HTTP/1.1 500 Error\r\nContent-Length: 99\r\n\r\n".to_owned(), None),
        ("HTTP/1.1 200 OK\r\nContent-Type: text/pl".to_owned(), Some(Unfinished::Head)),
        (format!("{CHUNKED}3\r\nabc\r\n1A;x=1\r\nabcdefghijklmnopqrstuvwxyz\r\n0\r\n\r\n"), None),
        (format!("{CHUNKED}3\r\nabc\r\n0\r\nChecksum: 1\r\n\r\n"), None),
        (format!("{CHUNKED}3\r\nabc\r\n"), Some(Unfinished::Chunks)),
        // The data of this chunk ends like a last chunk.
        (format!("{CHUNKED}5\r\n\r\n0\r\n\r\n"), Some(Unfinished::Chunks)),
        (CHUNKED.to_owned(), Some(Unfinished::Chunks)),
        ("HTTP/1.1 200 OK\r\nContent-Length: 7\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".to_owned(), None),
    ];
    let in_segments = |largest| cases.iter().map(move |(response, _)| (GET, response.clone(), largest));
    let mut exchanges: Vec<_> = [0, 1, 7].into_iter().flat_map(in_segments).collect();
    exchanges.push((b"HEAD / HTTP/1.1\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n".to_owned(), 0));
    let expected = cases.iter().map(|(_, end)| *end).cycle().take(3 * cases.len()).chain([None]);
    assert_eq!(find_ends(exchanges).await, expected.collect::<Vec<_>>());
}

/// The probes read a short head at once, and a longer one in steps. These heads cross both limits, byte by byte.
#[tokio::test]
async fn the_length_of_a_head_does_not_change_what_is_read() {
    let long = (0..520).map(|length| format!("A: {}\r\n", "x".repeat(length)));
    let many = (0..20).map(|lines| "A: b\r\n".repeat(lines));
    let heads = long.chain(many).map(|lines| format!("HTTP/1.1 200 OK\r\n{lines}content-length: 1234\r\n\r\n\r\n\r\n"));
    let ends = find_ends(heads.map(|head| (GET, head, 0)).collect()).await;
    assert_eq!(ends, [Some(Unfinished::Body(1230)); 540]);
}

#[tokio::test]
async fn reads_a_final_status_behind_other_responses_in_one_segment() {
    const HINTS: &[u8] = b"HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n";
    let (answers, close) = trace(|pair| {
        pair.ask(GET).answer(&[HINTS, OVERFLOW].concat());
        pair.ask(GET).answer(&[b"HTTP/1.1 100 Continue\r\n\r\n", HINTS, OK].concat());
        pair.ask(GET).answer(HINTS).answer(b"HTTP/1.1 502 Bad Gateway\r\n\r\n");
        pair.ask(GET).ask(GET).answer(&[b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", OVERFLOW].concat());
    })
    .await;
    let overflow = (503, Some(ResponseBody::Overflow));
    assert_eq!(statuses(&answers), [overflow, (502, None), overflow]);
    assert_eq!((dialogue(&close).open_requests, dialogue(&close).unfinished), (0, None));
}

#[tokio::test]
async fn a_body_that_looks_like_a_pipelined_error_is_none() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(|| {
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", OVERFLOW.len());
        Pair::open().ask(GET).ask(GET).answer(head.as_bytes()).answer(OVERFLOW).answer(OK);
    });
    trace.wait_for_ends(2, 0).await;
    assert_eq!(errors(&trace), []);
}

/// A receiver reuses what was read at the sender. A repeated segment is not read there again, so the last one that was read
/// belongs to another connection.
#[tokio::test]
async fn an_error_is_not_taken_for_the_success_that_was_sent_last() {
    const FAILED: &[u8] = b"HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n";
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    assert_eq!(FAILED.len(), OK.len());
    namespace.run(|| {
        let [mut failing, mut healthy] = [(); 2].map(|()| Pair::open());
        failing.ask(GET).answer(OK).ask(GET);
        healthy.ask(GET).answer(OK).ask(GET);
        let port = failing.server.local_addr().expect("an address").port();
        sh(&format!("iptables -A INPUT -p tcp --sport {port} -j DROP"));
        failing.server.write_all(FAILED).expect("a write");
        healthy.answer(OK);
        sh("iptables -F INPUT");
        failing.client.read_exact(&mut [0; FAILED.len()]).expect("the answer");
    });
    trace.detach();
    assert_eq!(statuses(&errors(&trace)), [(503, None)]);
}
