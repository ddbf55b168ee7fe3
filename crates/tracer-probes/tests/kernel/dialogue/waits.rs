//! Tests the events of requests that wait for their answer.

use super::{GET, OK, Pair, call, frame, stay_silent};
use crate::harness::{Namespace, Trace};
use std::io::{Read, Write};
use std::net::Shutdown;
use tracer_engine::socket::{Direction, SocketChange, WaitStage};

/// Returns the stage of each wait on this connection, whether the server's socket reported it, and whether it was read.
fn waits(trace: &Trace, pair: &Pair) -> Vec<(WaitStage, bool, Option<bool>)> {
    let port = pair.server.local_addr().expect("an address").port();
    let own = trace.events.iter().filter(|event| [event.socket.local.port, event.socket.remote.port].contains(&port));
    own.filter_map(|event| match event.change {
        SocketChange::Waited(wait) => {
            assert_eq!(wait.requests, 1);
            Some((wait.stage, wait.dialogue.client == Some(Direction::Received), wait.is_read))
        }
        _ => None,
    })
    .collect()
}

#[tokio::test]
async fn a_client_that_gives_up_shows_whether_its_request_was_read() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let [mut read, mut unread, mut answered, mut streams] = namespace.run(|| [(); 4].map(|()| Pair::open()));
    read.ask(GET);
    unread.client.write_all(GET).expect("a write");
    answered.ask(GET).answer(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n");
    // Only the first stream waits. The second has begun its answer, and the client of the third still sends.
    streams.start_http2().ask(&[call(1), call(3), frame(1, 4, 5, b"\x83")].concat()).answer(&frame(1, 4, 3, b"\x88"));
    stay_silent(100);
    for pair in [&read, &unread, &answered] {
        pair.client.shutdown(Shutdown::Write).expect("a FIN");
    }
    streams.ask(&[1, 3, 5].map(|stream| frame(3, 0, stream, &[0, 0, 0, 8])).concat());
    trace.detach();
    let given_up = |is_read| [(WaitStage::GivenUp, false, None), (WaitStage::GivenUp, true, Some(is_read))];
    assert_eq!(waits(&trace, &read), given_up(true));
    assert_eq!(waits(&trace, &unread), given_up(false));
    assert_eq!(waits(&trace, &streams), given_up(true));
    assert_eq!(waits(&trace, &answered), []);
}

#[tokio::test]
#[ignore = "full: 2 minutes"]
async fn the_scan_reports_one_call_that_hangs_among_calls_that_work() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let [mut hanging, mut working] = namespace.run(|| [(); 2].map(|()| Pair::open()));
    hanging.start_http2().ask(&call(1));
    working.start_http2().ask(&call(1));
    for stream in (3..128).step_by(2) {
        hanging.ask(&call(stream)).answer(&frame(1, 5, stream, b"\x88"));
        // This connection has a waiting call at each scan too, but never the same one.
        working.ask(&call(stream)).answer(&frame(1, 5, stream - 2, b"\x88"));
        trace.scan_for_late_events();
        stay_silent(2000);
    }
    trace.detach();
    assert_eq!(waits(&trace, &hanging), [(WaitStage::Waiting, false, None)]);
    assert_eq!(waits(&trace, &working), []);
}

#[tokio::test]
async fn the_scan_reports_a_server_that_does_not_read() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let [mut frozen, mut opaque, mut busy, mut idle] = namespace.run(|| [(); 4].map(|()| Pair::open()));
    frozen.ask(GET).answer(OK).client.write_all(GET).expect("a write");
    opaque.client.write_all(b"PING\r\n").expect("a write");
    // This server works on one query, and leaves the next one unread.
    busy.ask(b"a query").client.write_all(b"another").expect("a write");
    idle.ask(GET).answer(OK);
    trace.probes.find_waiting_requests().expect("a scan");
    stay_silent(4200);
    for _ in 0..2 {
        trace.probes.find_waiting_requests().expect("a scan");
    }
    frozen.answer(OK);
    trace.detach();
    let hang = [(WaitStage::Waiting, true, Some(false)), (WaitStage::Waiting, false, None)];
    let late = [(WaitStage::Answered, true, None), (WaitStage::Answered, false, None)];
    assert_eq!(waits(&trace, &frozen), [hang, late].concat());
    assert_eq!(waits(&trace, &opaque), hang);
    assert_eq!(waits(&trace, &busy), hang[1..]);
    assert_eq!(waits(&trace, &idle), []);
}

#[tokio::test]
#[ignore = "full: 10 seconds"]
async fn a_server_that_has_read_gigabytes_of_one_turn_does_not_hang() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    let mut pair = namespace.run(Pair::open);
    let mut piece = vec![b'x'; 1 << 15];
    for _ in 0..70_000 {
        pair.client.write_all(&piece).and_then(|()| pair.server.read_exact(&mut piece)).expect("a piece");
    }
    stay_silent(4200);
    pair.client.write_all(b"the next piece").expect("a write");
    pair.server.peek(&mut [0]).expect("the next piece");
    trace.probes.find_waiting_requests().expect("a scan");
    trace.detach();
    assert!(waits(&trace, &pair).iter().all(|(_, is_of_server, _)| !is_of_server), "{}", trace.list());
}
