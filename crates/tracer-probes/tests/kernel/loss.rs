//! Tests that the probes count lost events and untracked sockets exactly. For each kind of event, the counts must add
//! up: `emitted = decoded + malformed + lost`.

use std::collections::HashSet;
use std::io::Write;
use std::net::{TcpListener, TcpStream};

use tracer_engine::socket::{ConnectError, SocketChange};
use tracer_probes::{BATCH_PERIOD, EventKind, ProbeConfig};

use crate::dialogue::stay_silent;
use crate::harness::{Namespace, TIMEOUT, Trace, assert_conserved, isolated_trace};

/// Opens connections one after the other, with a payload in each direction.
fn open_one_by_one(connections: usize) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let to = listener.local_addr().expect("an address");
    for _ in 0..connections {
        let mut client = TcpStream::connect(to).expect("a connection");
        let (mut server, _) = listener.accept().expect("a connection");
        client.write_all(b"hello").expect("a write");
        server.write_all(b"hello").expect("a write");
    }
}

/// Opens connections and keeps them open. They go to `127.8.<net>.1`. To trace them, pass the same `net` to
/// `isolated_trace`.
fn open_together(net: u8, connections: usize) -> Vec<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind(format!("127.8.{net}.1:0")).expect("a listener");
    let to = listener.local_addr().expect("an address");
    let pair = |_| (TcpStream::connect(to).expect("a connection"), listener.accept().expect("a connection").0);
    (0..connections).map(pair).collect()
}

#[tokio::test]
async fn counts_every_lost_event_of_a_small_ring() {
    let namespace = Namespace::new();
    let config = ProbeConfig { ring_bytes: 4096, sheds_on_backlog: false, ..ProbeConfig::default() };
    let mut trace = Trace::with(&namespace, &config);
    namespace.run(|| open_one_by_one(500));
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert!(counts.of(EventKind::Connect).emitted >= 500, "{counts:?}");
    assert!(counts.of(EventKind::Accept).lost > 400, "{counts:?}");
    assert!(counts.lost() > 2000, "{counts:?}");
}

/// While the ring buffer is full, close events are lost. Later scans of the tracked sockets find the closed ones and
/// report them. Without these reports, the engine would keep the sockets for ever.
#[tokio::test]
async fn reports_later_which_sockets_closed_while_the_ring_was_full() {
    const NET: u8 = 30;
    const CONNECTIONS: usize = 50;
    let namespace = Namespace::new();
    let scope = vec![format!("127.8.{NET}.0/24").parse().expect("a network")];
    let config = ProbeConfig { ring_bytes: 4096, sheds_on_backlog: false, scope, ..ProbeConfig::default() };
    let mut trace = Trace::with(&namespace, &config);
    let mut open = Vec::new();
    while open.len() < CONNECTIONS {
        open.extend(namespace.run(|| open_together(NET, 5)));
        trace.drain();
    }
    assert_eq!((trace.connected().len(), trace.accepted().len()), (CONNECTIONS, CONNECTIONS));
    drop(open);
    namespace.flush_loopback();
    trace.drain();
    assert!(trace.probes.read_counts().expect("counts").of(EventKind::Close).lost > 0, "the ring was not full");
    // Each scan reports only as many sockets as the ring has room for.
    for _ in 0..CONNECTIONS {
        trace.scan_for_gone_sockets();
    }
    let ends = trace.filter(|change| matches!(change, SocketChange::Closed(_)));
    let sockets: HashSet<_> = ends.iter().map(|event| event.socket.cookie).collect();
    assert_eq!((ends.len(), sockets.len()), (2 * CONNECTIONS, 2 * CONNECTIONS), "{}", trace.list());
}

#[tokio::test]
async fn loses_nothing_if_the_ring_has_room() {
    const CONNECTIONS: usize = 3000;
    let namespace = Namespace::new();
    // The ring must have room for all events, because the test reads them only after the last connection.
    let config = ProbeConfig { ring_bytes: 16 << 20, ..ProbeConfig::default() };
    let mut trace = Trace::with(&namespace, &config);
    namespace.run(|| open_one_by_one(CONNECTIONS));
    trace.wait_for_ends(2 * CONNECTIONS, 0).await;
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert_eq!(counts.lost(), 0, "{counts:?}");
    assert_eq!((trace.connected().len(), trace.accepted().len()), (CONNECTIONS, CONNECTIONS));
    let payloads = trace.filter(|change| matches!(change, SocketChange::FirstBytes { .. })).len();
    assert_eq!(payloads, 4 * CONNECTIONS);
}

#[tokio::test]
async fn a_full_socket_map_costs_only_first_bytes() {
    const NET: u8 = 63;
    let (namespace, mut trace) = isolated_trace(NET, 1);
    namespace.run(|| {
        // The last sockets are from a later jiffy than the first, and must still not look like missed accepts.
        let first = open_together(NET, 10);
        stay_silent(30);
        drop((first, open_together(NET, 10)));
    });
    trace.wait_for_ends(40, 0).await;
    assert_eq!((trace.connected().len(), trace.accepted().len()), (20, 20), "{}", trace.list());
    let counts = trace.probes.read_counts().expect("counts");
    // The probes track sockets in an array. If a socket's slot is occupied, they use an overflow map instead. Here, the
    // array and the map each have room for one socket of this namespace, so 38 of the 40 sockets are untracked.
    assert_eq!(counts.untracked, 38, "{counts:?}");
    let reported_untracked = trace.filter(|change| matches!(change, SocketChange::Found(None))).len();
    assert_eq!((counts.lost(), reported_untracked), (0, 38), "each untracked socket is reported as found: {counts:?}");
}

#[tokio::test]
async fn reports_a_refused_connect_of_an_untracked_socket_as_a_reset() {
    const NET: u8 = 19;
    let (namespace, mut trace) = isolated_trace(NET, 1);
    namespace.run(|| {
        let open = open_together(NET, 5);
        TcpStream::connect(format!("127.8.{NET}.1:1")).expect_err("nothing listens on port 1");
        drop(open);
    });
    trace.wait_for_ends(10, 1).await;
    assert_eq!(trace.connect_errors(), [ConnectError::Refused]);
}

/// If a pod opens more sockets than the probes can track, only that pod's connections lose their first bytes.
#[tokio::test]
async fn a_namespace_with_many_sockets_leaves_room_for_others() {
    const NET: u8 = 5;
    // The test opens 400 sockets in the network namespace `busy`. The probes have an array for 32 sockets, and an
    // overflow map for another 40. One namespace may fill only four fifths of this map. So the probes track at most
    // 32 + 32 sockets of `busy`, and another namespace can have six entries.
    //
    // `SLOTS` must differ from the array sizes in `recovery.rs`. Each test in that file finds its eBPF array by size.
    // With equal sizes, it could open this test's array by mistake.
    const SLOTS: u32 = 32;
    let (busy, mut trace) = isolated_trace(NET, SLOTS);
    let quiet = Namespace::new();
    let many = busy.run(|| open_together(NET, 200));
    let few = quiet.run(|| open_together(NET, 3));
    let ports = quiet.run(move || {
        let ports: Vec<u16> = few.iter().map(|(client, _)| client.local_addr().expect("an address").port()).collect();
        for (mut client, mut server) in few {
            client.write_all(b"hello").expect("a write");
            server.write_all(b"hello").expect("a write");
            server.peek(&mut [0]).and_then(|_| client.peek(&mut [0])).expect("the first bytes");
        }
        ports
    });
    drop(many);
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert!(counts.untracked > 200, "{counts:?}");
    assert_eq!(counts.lost(), 0, "{counts:?}");
    let payloads = trace.events_elsewhere.iter().filter(|event| {
        let port =
            if ports.contains(&event.socket.local.port) { event.socket.local.port } else { event.socket.remote.port };
        event.socket.owner.netns == quiet.id
            && ports.contains(&port)
            && matches!(event.change, SocketChange::FirstBytes { .. })
    });
    assert_eq!(payloads.count(), 4 * 3, "both directions at both ends");
}

#[tokio::test]
async fn tracks_sockets_that_share_a_slot() {
    const PAIRS: usize = 500;
    const NET: u8 = 10;
    let (namespace, mut trace) = isolated_trace(NET, 1024);
    // Each socket gets a number from the kernel, its cookie. Two sockets share one of the 1024 slots if their cookies
    // differ by a multiple of 1024. The test keeps one connection open, then opens and closes three others, and does
    // this 500 times. That creates 4000 sockets, two for each connection. So the cookies of the open sockets spread
    // over far more than 1024 numbers, and some of these sockets share a slot.
    let held =
        namespace.run(|| (0..PAIRS).map(|_| (open_together(NET, 1), drop(open_together(NET, 3)))).collect::<Vec<_>>());
    namespace.run(move || {
        for (pair, ()) in held {
            for (mut client, mut server) in pair {
                client.write_all(b"hello").expect("a write");
                server.write_all(b"hello").expect("a write");
            }
        }
    });
    trace.wait_for_ends(2 * 4 * PAIRS, 0).await;
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_eq!(counts.untracked, 0, "{counts:?}");
    // Every socket has all its events.
    let payloads = trace.filter(|change| matches!(change, SocketChange::FirstBytes { .. })).len();
    assert_eq!(payloads, 4 * PAIRS);
    let opened = |change: &SocketChange| matches!(change, SocketChange::Closed(close) if close.opened.is_some());
    assert_eq!(trace.filter(opened).len(), 2 * 4 * PAIRS);
}

#[tokio::test]
async fn reads_events_that_arrive_without_a_wakeup() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    // The probes wake the reader of the ring once in `BATCH_PERIOD`. The second connection follows sooner, so it
    // causes no wakeup.
    namespace.run(|| open_one_by_one(1));
    trace.wait_for_ends(2, 0).await;
    namespace.run(|| open_one_by_one(1));
    trace.wait_for_ends(4, 0).await;
    assert_eq!(trace.connected().len(), 2);
}

/// After a pause, the probes send a wakeup for the first event in the ring buffer. The events of the next period cause
/// no wakeup. The daemon may already be awake, and take the first event before the wakeup arrives. Then epoll finds the
/// ring empty and discards the wakeup. The daemon gets no wakeup at all, but must still find the later events.
#[tokio::test]
async fn an_event_read_before_its_wakeup_does_not_hide_later_ones() {
    const NET: u8 = 22;
    for _ in 0..5 {
        let (namespace, mut trace) = isolated_trace(NET, 1024);
        // The very first event causes a wakeup.
        let held = namespace.run(|| open_together(NET, 1));
        trace.drain();
        assert_eq!(trace.events.len(), 2, "{}", trace.list());
        // Close the connection only after the reader has started to wait. By then, epoll has found the ring empty and
        // has discarded the wakeup.
        let closing = async {
            for _ in 0..500 {
                tokio::task::yield_now().await;
            }
            drop(held);
        };
        tokio::join!(trace.wait_for_ends(2, 0), closing);
    }
}

#[tokio::test]
async fn only_the_first_socket_of_a_container_has_a_wakeup_of_its_own() {
    const NET: u8 = 62;
    let ((first, mut trace), second) = (isolated_trace(NET, 1024), Namespace::new());
    let began = tracer_system::clock::ktime();
    let mut held = first.run(|| open_together(NET, 1));
    trace.wait_for("an accept", |events| events.len() == 2).await;
    for is_first in [true, false] {
        held.extend(second.run(|| open_together(NET, 1)));
        let is_woken = tokio::time::timeout(BATCH_PERIOD / 10, trace.probes.read(&mut Vec::new())).await.is_ok();
        let has_period_ended = tracer_system::clock::ktime().since(began) >= BATCH_PERIOD;
        assert!(is_woken == is_first || is_woken && has_period_ended, "{is_first}");
    }
}

/// A slower machine only gives a longer time, and so a higher limit.
#[tokio::test]
async fn a_steady_load_is_read_in_at_most_two_batches_a_period() {
    const NET: u8 = 61;
    const CONNECTIONS: usize = 200;
    let (namespace, mut trace) = isolated_trace(NET, 1024);
    let began = tracer_system::clock::ktime();
    let load = tokio::task::spawn_blocking(move || {
        for _ in 0..CONNECTIONS {
            drop(namespace.run(|| open_together(NET, 1)));
            #[expect(clippy::disallowed_methods, reason = "spreads the load over several periods")]
            std::thread::sleep(std::time::Duration::from_millis(3));
        }
    });
    let mut batches = 0;
    while trace.accepted().len() < CONNECTIONS {
        let mut batch = Vec::new();
        tokio::time::timeout(TIMEOUT, trace.probes.read(&mut batch)).await.expect("events").expect("the ring");
        batches += 1;
        trace.add(batch);
    }
    let periods = tracer_system::clock::ktime().since(began).as_millis() / BATCH_PERIOD.as_millis();
    assert!(batches <= 2 * (periods + 1), "{batches} batches in {periods} periods");
    load.await.expect("the load");
}

#[tokio::test]
async fn reports_all_sockets_of_a_deleted_namespace() {
    // The kernel gives the number of a deleted namespace to the next one, so only the addresses identify this test.
    let (namespace, mut trace) = isolated_trace(21, 1024);
    let held = namespace.run(|| open_together(21, 10));
    // Dropping `namespace` ends the only thread in the network namespace. After that, only the open sockets keep the
    // namespace alive.
    drop(namespace);
    drop(held);
    trace.wait_for_ends(20, 0).await;
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert_eq!(counts.lost(), 0, "{counts:?}");
    assert_eq!((trace.connected().len(), trace.accepted().len()), (10, 10), "{}", trace.list());
}

/// The probes normally track sockets in an array, which needs the compare-and-swap instruction. If the kernel's eBPF
/// JIT compiler lacks this instruction, the probes use only a hash map (`max_slots: 0`).
#[tokio::test]
async fn tracks_all_sockets_without_the_array() {
    const PAIRS: usize = 50;
    let namespace = Namespace::new();
    let mut trace = Trace::with(&namespace, &ProbeConfig { max_slots: 0, ..ProbeConfig::default() });
    namespace.run(|| open_one_by_one(PAIRS));
    trace.wait_for_ends(2 * PAIRS, 0).await;
    trace.detach();
    let counts = trace.probes.read_counts().expect("counts");
    assert_eq!((counts.untracked, counts.lost()), (0, 0), "{counts:?}");
    let payloads = trace.filter(|change| matches!(change, SocketChange::FirstBytes { .. })).len();
    assert_eq!((trace.connected().len(), trace.accepted().len(), payloads), (PAIRS, PAIRS, 4 * PAIRS));
    let opened = |change: &SocketChange| matches!(change, SocketChange::Closed(close) if close.opened.is_some());
    assert_eq!(trace.filter(opened).len(), 2 * PAIRS);
}

/// The first case has each key of the overflow map in the small map of keys, and the second one has too many.
#[tokio::test]
async fn the_scans_reach_every_socket_of_the_overflow_map() {
    const NET: u8 = 64;
    for (pairs, ring_bytes) in [(10, 4096), (4200, 1 << 20)] {
        let (namespace, scope) = (Namespace::new(), vec![format!("127.8.{NET}.0/24").parse().expect("a network")]);
        let config = ProbeConfig { scope, max_slots: 0, ring_bytes, sheds_on_backlog: false, ..ProbeConfig::default() };
        let mut trace = Trace::with(&namespace, &config);
        drop(namespace.run(move || open_together(NET, pairs)));
        // The ring has lost most closes, and each scan reports as many as fit.
        let count_closes = |trace: &Trace| trace.filter(|change| matches!(change, SocketChange::Closed(_))).len();
        trace.drain();
        assert!(count_closes(&trace) < pairs, "the ring was not full");
        trace.wait_for_ends(2 * pairs, 0).await;
        assert_eq!(count_closes(&trace), 2 * pairs);
    }
}
