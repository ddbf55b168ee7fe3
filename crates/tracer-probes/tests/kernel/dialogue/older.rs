//! Tests what the probes report of a connection that is older than they are.

use tracer_engine::socket::{Direction, History, Payload, Protocol, SocketChange};

use super::{GET, OK, OVERFLOW, Pair, errors};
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
