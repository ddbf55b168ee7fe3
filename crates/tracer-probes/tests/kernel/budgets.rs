//! Tests that a container past its budget is counted exactly, and that no other one loses an event.
//!
//! A flood must be faster than the limit that it tests: over 10 calls a second, or over 120 if they fail.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use tracer_common::budget::{Budget, MAX_OWNERS};
use tracer_engine::socket::{KernelEvent, ShedCounts, SocketChange, SocketEvent};
use tracer_probes::{EventKind, ProbeConfig};
use tracer_system::clock;

use crate::harness::{Namespace, Trace, assert_conserved, sh};
use crate::socket_map::open_hash_maps;

const OK: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
const UNAVAILABLE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n";

/// A client and a server in one namespace.
struct Pair(TcpStream, TcpStream);

impl Pair {
    fn open(listener: &TcpListener) -> Self {
        let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        Self(client, listener.accept().expect("a connection").0)
    }

    fn call(&mut self, answer: &[u8]) {
        const REQUEST: &[u8] = b"GET / HTTP/1.1\r\n\r\n";
        self.0.write_all(REQUEST).and_then(|()| self.1.read_exact(&mut [0; REQUEST.len()])).expect("a request");
        self.1.write_all(answer).and_then(|()| self.0.read_exact(&mut vec![0; answer.len()])).expect("an answer");
    }
}

/// A child process of another test can hold a copy of the descriptors for a moment, which would delay a plain close.
impl Drop for Pair {
    fn drop(&mut self) {
        for socket in [&self.0, &self.1] {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

fn listen(net: u8, host: u8) -> TcpListener {
    TcpListener::bind(format!("10.8.{net}.{host}:0")).expect("a listener")
}

/// Makes calls on a connection each.
fn call(namespace: &Namespace, (net, host): (u8, u8), calls: u64, answer: &'static [u8]) {
    namespace.run(move || {
        let listener = listen(net, host);
        (0..calls).for_each(|_| Pair::open(&listener).call(answer));
    });
}

fn add_namespace(net: u8) -> Namespace {
    let namespace = Namespace::new();
    namespace.run(move || sh(&format!("ip address add 10.8.{net}.1/24 dev lo")));
    namespace
}

/// Returns a namespace with the addresses `10.8.<net>.0/24`, and probes that trace only these.
fn trace_with(net: u8, config: ProbeConfig) -> (Namespace, Trace) {
    let (namespace, scope) = (add_namespace(net), vec![format!("10.8.{net}.0/24").parse().expect("a network")]);
    let trace = Trace::with(&namespace, &ProbeConfig { scope, ..config });
    (namespace, trace)
}

fn with_budget(net: u8) -> (Namespace, Trace) {
    trace_with(net, ProbeConfig { pod_budget: Some(2), ..ProbeConfig::default() })
}

/// Ends the trace. Returns what was counted, which must all be of this namespace, and whether peers are hidden.
fn finish(trace: &mut Trace, namespace: &Namespace) -> (ShedCounts, bool) {
    namespace.flush_loopback();
    (0..2).for_each(|_| trace.scan_for_late_events());
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert_eq!(counts.lost(), 0, "{counts:?}");
    assert!(!trace.markers.is_empty() && trace.markers.iter().all(|marker| marker.netns == namespace.id));
    let (mut sum, mut hides_peers) = (ShedCounts::default(), false);
    for event in trace.probes.take_shed_counts(clock::ktime()).expect("counts") {
        if let KernelEvent::Shed(event) = event {
            assert_eq!(event.netns, namespace.id);
            sum += event.counts;
            hides_peers |= event.hides_peers;
        }
    }
    assert_eq!(trace.probes.take_shed_counts(clock::ktime()).expect("counts"), [], "a count is reported once");
    (sum, hides_peers)
}

/// Returns the error answers that clients have received.
fn errors(events: &[SocketEvent]) -> Vec<&SocketEvent> {
    let is_received = |event: &&SocketEvent| matches!(&event.change, SocketChange::Answered(answer) if answer.direction == tracer_engine::socket::Direction::Received);
    events.iter().filter(is_received).collect()
}

fn count(events: &[SocketEvent], wanted: fn(&SocketChange) -> bool) -> u64 {
    events.iter().filter(|event| wanted(&event.change)).count() as u64
}

fn is_connect(change: &SocketChange) -> bool {
    matches!(change, SocketChange::Connected { .. })
}

#[tokio::test]
async fn counts_the_healthy_connections_of_a_flood_and_describes_those_of_others() {
    let ((busy, mut trace), other) = (with_budget(40), add_namespace(40));
    call(&busy, (40, 1), 500, OK);
    call(&other, (40, 1), 20, UNAVAILABLE);
    let (counted, _) = finish(&mut trace, &busy);
    let described = count(&trace.events, is_connect);
    assert!((30..250).contains(&described), "{described}");
    let rest = 500 - described;
    assert_eq!(counted, ShedCounts { connects: rest, accepts: rest, ..ShedCounts::default() });
    assert_eq!(trace.events.len() as u64, 8 * described, "a connection has all its events or none");
    assert_eq!((count(&trace.events_elsewhere, is_connect), errors(&trace.events_elsewhere).len()), (20, 20));
}

#[tokio::test]
async fn samples_a_flood_of_errors_and_keeps_the_rare_error_of_another_server() {
    let (busy, mut trace) = with_budget(41);
    call(&busy, (41, 1), 1000, UNAVAILABLE);
    call(&busy, (41, 2), 2, UNAVAILABLE);
    let (counted, hides_peers) = finish(&mut trace, &busy);
    let errors = errors(&trace.events);
    assert!(counted.error_answers > 0 && !hides_peers, "{counted:?}");
    assert_eq!((errors.len() as u64 + counted.error_answers, counted.other_failures), (1002, 0));
    assert_eq!(errors.iter().filter(|event| event.socket.remote.ip.to_string() == "10.8.41.2").count(), 2);
    for error in errors {
        let mut own = trace.events.iter().filter(|event| event.socket.cookie == error.socket.cookie);
        let (first, last) = (&own.next().expect("an event").change, &own.next_back().expect("an event").change);
        assert!(is_connect(first) || matches!(first, SocketChange::Found(_)), "{first:?}");
        assert!(matches!(last, SocketChange::Closed(_)), "{last:?}");
    }
}

#[tokio::test]
async fn counts_refused_connects_and_admits_that_a_scan_hides_addresses() {
    let (busy, mut trace) = with_budget(42);
    busy.run(|| (0..1000).for_each(|call| drop(TcpStream::connect(format!("10.8.42.{}:1", 1 + call % 250)))));
    let (counted, hides_peers) = finish(&mut trace, &busy);
    assert!(counted.failed_connects > 0 && hides_peers, "{counted:?}");
    assert_eq!((trace.connect_errors().len() as u64 + counted.failed_connects, counted.connects), (1000, 0));
    assert!(trace.dropped.len() <= trace.connect_errors().len(), "a counted connect has no drop event");
}

#[tokio::test]
async fn a_quiet_connection_reports_its_later_error_and_its_cut_answer() {
    let (busy, mut trace) = with_budget(43);
    let mut held: Vec<Pair> = busy.run(|| {
        let listener = listen(43, 1);
        (0..200).map(|_| Pair::open(&listener)).collect()
    });
    trace.drain();
    let described: Vec<u16> = trace.connected().iter().map(|event| event.socket.local.port).collect();
    held.retain(|pair| !described.contains(&pair.0.local_addr().expect("an address").port()));
    let [mut failing, mut cut] = [(); 2].map(|()| held.pop().expect("a quiet connection"));
    trace.drain();
    trace.events.clear();
    failing.call(OK);
    failing.call(UNAVAILABLE);
    cut.call(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf");
    cut.1.shutdown(Shutdown::Write).expect("a FIN");
    assert_eq!(cut.0.read(&mut [0]).expect("the end"), 0);
    drop(cut);
    finish(&mut trace, &busy);
    assert_eq!(
        (count(&trace.events, |change| matches!(change, SocketChange::Found(_))), errors(&trace.events).len()),
        (2, 1)
    );
    let is_cut = |change: &SocketChange| matches!(change, SocketChange::Closed(close) if close.dialogue.is_some_and(|dialogue| dialogue.unfinished.is_some()));
    assert_eq!(count(&trace.events, is_cut), 1, "{}", trace.list());
}

/// Nothing reads the ring during the flood, as if the daemon had no CPU. Even then a container gets ten connections a
/// second, which fill the last 3/16 of this ring in eight seconds. So the flood ends three seconds after shedding begins.
#[tokio::test]
async fn a_backlog_sheds_the_busy_container_before_anything_is_lost() {
    let (busy, mut trace) =
        trace_with(44, ProbeConfig { ring_bytes: 512 << 10, pod_budget: None, ..ProbeConfig::default() });
    let other = add_namespace(44);
    let (mut calls, mut end) = (0, None);
    while calls < 1000 && end.is_none_or(|end| clock::ktime() < end) {
        call(&busy, (44, 1), 10, OK);
        calls += 10;
        if trace.probes.read_counts().expect("counts").of(EventKind::Shed).emitted > 0 {
            end.get_or_insert(clock::ktime() + Duration::from_secs(3));
        }
    }
    call(&other, (44, 1), 5, UNAVAILABLE);
    trace.drain();
    let (counted, _) = finish(&mut trace, &busy);
    let described = count(&trace.events, is_connect);
    assert!(counted.connects > 0 && described + counted.connects == calls, "{described} {counted:?}");
    assert_eq!(trace.events.len() as u64, 8 * described);
    assert_eq!(errors(&trace.events_elsewhere).len(), 5);
}

#[tokio::test]
async fn a_daemon_that_is_seconds_behind_lowers_the_budgets_until_it_has_caught_up() {
    let (busy, mut trace) = trace_with(46, ProbeConfig::default());
    let mut limit = trace.probes.take_lag_limit().expect("a handle");
    let mut describe = |lag| {
        limit.set_lag(Duration::from_secs(lag)).expect("a map");
        call(&busy, (46, 1), 200, OK);
        trace.events.clear();
        trace.drain();
        count(&trace.events, is_connect)
    };
    let (behind, caught_up) = (describe(10), describe(1));
    assert!((10..200).contains(&behind) && caught_up == 200, "{behind} {caught_up}");
}

#[tokio::test]
async fn closes_wait_in_the_kernel_while_the_ring_is_tight() {
    let (busy, mut trace) = trace_with(45, ProbeConfig { ring_bytes: 32 << 10, ..ProbeConfig::default() });
    let mut held = Vec::new();
    for _ in 0..10 {
        held.extend(busy.run(|| {
            let listener = listen(45, 1);
            [(); 20].map(|()| Pair::open(&listener))
        }));
        trace.drain();
    }
    drop(held);
    busy.flush_loopback();
    trace.drain();
    let is_close = |change: &SocketChange| matches!(change, SocketChange::Closed(close) if close.opened.is_some());
    let (at_once, closed_at) = (count(&trace.events, is_close), clock::ktime());
    let first_late = trace.events.len();
    (0..3).for_each(|_| trace.scan_for_late_events());
    trace.wait_for_ends(400, 0).await;
    let has_true_time = trace.events[first_late..].iter().any(|event| event.at < closed_at);
    assert!(at_once < 400 && has_true_time, "{at_once}");
    assert_eq!((count(&trace.events, is_close), trace.probes.read_counts().expect("counts").lost()), (400, 0));
}

#[tokio::test]
async fn a_container_without_room_for_a_budget_is_described_until_idle_budgets_expire() {
    let ((busy, mut trace), first) = (with_budget(58), add_namespace(58));
    call(&first, (58, 1), 1, OK);
    let own_address = std::net::Ipv4Addr::new(10, 8, 58, 1).to_ipv6_mapped().octets();
    for mut map in open_hash_maps::<[u64; 2], { size_of::<Budget>() }>("BUDGETS") {
        if map
            .iter()
            .flatten()
            .any(|(_, value)| value[std::mem::offset_of!(Budget, address)..].starts_with(&own_address))
        {
            assert!((0..MAX_OWNERS).any(|id| map.insert(&[id.into(), 0], &[0; size_of::<Budget>()], 0).is_err()));
        }
    }
    call(&busy, (58, 1), 200, UNAVAILABLE);
    trace.drain();
    assert_eq!((errors(&trace.events).len(), trace.markers.len()), (200, 0));
    assert_eq!(trace.probes.take_shed_counts(clock::ktime() + Duration::from_mins(2)).expect("counts"), []);
    call(&busy, (58, 1), 500, OK);
    let (counted, _) = finish(&mut trace, &busy);
    assert_eq!(counted.connects + count(&trace.events, is_connect), 700);
}
