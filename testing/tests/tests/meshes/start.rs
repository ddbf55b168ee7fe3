//! A daemon that starts while calls are under way sees only a part of each call. It must still report no false record.

use crate::mesh_run::{MeshRun, TestedCall, read_tape, replay_inputs};
use crate::score::{Score, client_address};
use crate::{assert_none_wrong, find_call};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tracer_api::{Evidence, Record};
use tracer_engine::socket::{KernelEvent, SocketChange, SocketEvent};
use tracer_istio::net::{Cookie, Ktime};
use tracer_lab::{Mesh, MeshOptions, Platform};
use tracer_recording::tape::TapeInput;

const SIDECAR_CALLS: [&str; 7] =
    ["auto-http-podip", "tcp-tcp", "http-svc", "undeclared-http", "undeclared-tcp", "tcp-off", "n-tcp"];
const ZTUNNEL_CALLS: [&str; 6] =
    ["amb-http", "amb-tcp-pooled", "amb-to-permissive", "amb-off", "plain-to-permissive", "plain-to-strict"];

/// In a simulated start, the time from the first event until the last probe is attached.
const ATTACHING: Duration = Duration::from_secs(1);

#[test]
fn starts_during_sidecar_traffic_without_false_records() {
    check_restarts("basic", &SIDECAR_CALLS);
}

#[test]
fn starts_during_ztunnel_traffic_without_false_records() {
    check_restarts("ambient", &ZTUNNEL_CALLS);
}

#[test]
fn starts_at_any_event_of_a_sidecar_call_without_false_records() {
    check_simulated_starts("basic", Platform::Plain, &SIDECAR_CALLS);
}

#[test]
#[ignore = "full: 20 s"]
fn starts_at_any_event_of_a_tproxy_call_without_false_records() {
    check_simulated_starts("basic", Platform::Tproxy, &SIDECAR_CALLS);
}

#[test]
fn starts_at_any_event_of_a_ztunnel_call_without_false_records() {
    check_simulated_starts("ambient", Platform::Plain, &ZTUNNEL_CALLS);
}

/// Starts a real daemon twenty times.
fn check_restarts(mesh: &str, calls: &[&str]) {
    let run = MeshRun::with_restarts(mesh, calls, 20);
    let mut score = Score::new(mesh, "twenty starts");
    let checked = check_records(&run.calls, run.records(), &mut score);
    println!("{checked} records of {} calls", run.calls.len());
    assert!(checked > 0, "no daemon reported a call, so nothing was checked");
    assert_none_wrong([score], &run);
}

/// Records the calls on a tape, and simulates a start at each event of this tape.
///
/// Some events are only microseconds apart, such as the client's and the server's end of a handshake. Twenty real
/// starts rarely fall between two such events. The simulation starts between any two events of the tape. It assumes
/// that the daemon lists either all open sockets or none, although a real daemon can miss some of them.
fn check_simulated_starts(mesh: &str, platform: Platform, calls: &[&str]) {
    let choose = |mesh: &Mesh| calls.iter().map(|id| find_call(mesh.calls(), id)).collect();
    let folder = format!("simulated-starts-{mesh}-{platform:?}");
    let run = MeshRun::with(
        mesh,
        &folder,
        &MeshOptions { platform, ..MeshOptions::default() },
        Duration::from_millis(4),
        choose,
    );
    let (mut header, inputs) = read_tape(&run.tape);
    let mut score = Score::new(mesh, "a start at each event");
    let mut checked = 0;
    for start in socket_events(&inputs).map(|event| event.at).collect::<BTreeSet<_>>() {
        header.engine.attached = Some(start + ATTACHING);
        // In a pod without hostPID, the daemon cannot list the sockets that are open at its start.
        for found in [Vec::new(), list_open_sockets(&inputs, start)] {
            let records = replay_inputs(&header, inputs_after(&inputs, start, found));
            checked += check_records(&run.calls, &records, &mut score);
        }
    }
    assert!(checked > 0, "no simulated daemon reported a call, so nothing was checked");
    assert_none_wrong([score], &run);
}

/// Checks that each record belongs to one call, and adds its verdict to `score`. Returns the number of connections that
/// have a record. The oldest record must be first.
///
/// A daemon must not report a call twice, except to revise its verdict. A call that is open during a restart may still
/// have two records: one from the old daemon, and one from the new daemon.
fn check_records(calls: &[TestedCall], records: &[Record], score: &mut Score) -> usize {
    let mut checked = BTreeMap::new();
    let mut invented = Vec::new();
    // Skip records of connections whose SYN is still unanswered, because they have no verdict yet.
    for record in records.iter().filter(|record| record.traffic == "app" && record.outcome != "still-connecting") {
        // Skip connections that the kernel did not redirect to the proxy. This happens if a client gets a source port
        // that a proxy has used before: the kernel mistakes the client's new connection for the proxy's old connection.
        let uncaptured = |seen: &Evidence| seen.says == "not captured by a proxy";
        if record.reason.as_deref() == Some("facts-contradict-evidence") && record.evidence.iter().any(uncaptured) {
            continue;
        }
        // A daemon that has missed the start of a call can still see its failure, on the connections of the proxies.
        let has_failed = |tested: &TestedCall| {
            tested.call.request.to == (record.server.ip, record.server.port).into()
                && (record.reason.as_deref() == Some(&tested.call.truth.reason)
                    || record.candidates.iter().any(|open| open.reason == tested.call.truth.reason))
        };
        if record.scope == "failure" && calls.iter().any(has_failed) {
            continue;
        }
        let Some(tested) = calls.iter().find(|tested| tested.has_record(record)) else {
            invented.push(format!("no call: {record:?}"));
            continue;
        };
        // Successive calls to one destination can have the same source port. Only `handshake` (the initial sequence
        // numbers) distinguishes these calls.
        let connection = (client_address(record), record.server.ip, record.server.port, &record.handshake);
        let connection = (connection, daemon_of(record));
        let earlier = checked.insert(connection, record).filter(|_| record.revises.is_none());
        // If the daemon has missed the handshakes, the records of two calls with the same port look alike.
        let is_port_reused = || calls.iter().filter(|tested| tested.has_record(record)).count() > 1;
        let earlier = earlier.filter(|_| record.handshake.is_some() || !is_port_reused());
        match earlier {
            Some(earlier) => invented.push(format!("the same call twice: {earlier:?}\nand {record:?}")),
            None => score.check_not_wrong(tested, record),
        }
    }
    assert!(invented.is_empty(), "records without a call, or of a call reported before:\n{}", invented.join("\n"));
    checked.len()
}

/// Returns the part of a record's id that identifies the daemon: the node and the start time.
fn daemon_of(record: &Record) -> &str {
    record.id.rsplit_once('-').map_or(&*record.id, |(daemon, _)| daemon)
}

fn socket_events(inputs: &[TapeInput]) -> impl Iterator<Item = &SocketEvent> {
    inputs.iter().filter_map(|input| match input {
        TapeInput::Kernel(KernelEvent::Socket(event)) => Some(event),
        _ => None,
    })
}

/// Returns the events with which the probes list the sockets that are open at `start`, listeners first.
fn list_open_sockets(inputs: &[TapeInput], start: Ktime) -> Vec<SocketEvent> {
    let mut open = BTreeMap::new();
    for event in socket_events(inputs).filter(|event| event.at < start) {
        let mut socket = event.socket;
        socket.owner.tid = 0;
        let listed = |change| SocketEvent { at: start, socket, change };
        match event.change {
            SocketChange::Listening => open.insert(socket.cookie, listed(SocketChange::Listening)),
            SocketChange::Connected { .. } | SocketChange::Accepted { .. } | SocketChange::Found(_) => {
                open.insert(socket.cookie, listed(SocketChange::Found(None)))
            }
            SocketChange::Closed(_) | SocketChange::Gone => open.remove(&socket.cookie),
            _ => None,
        };
    }
    let mut open: Vec<_> = open.into_values().collect();
    open.sort_by_key(|event| event.change != SocketChange::Listening);
    open
}

/// Returns the inputs of a daemon whose probes see nothing before `start`. The events in `found` precede all other
/// socket events.
fn inputs_after(inputs: &[TapeInput], start: Ktime, mut found: Vec<SocketEvent>) -> Vec<TapeInput> {
    let older: BTreeSet<Cookie> = list_open_sockets(inputs, start).iter().map(|event| event.socket.cookie).collect();
    let mut kept = Vec::new();
    for input in inputs {
        match input {
            TapeInput::Kernel(KernelEvent::Socket(event)) if event.at >= start => {
                let seen = seen_after(start, event, older.contains(&event.socket.cookie));
                kept.extend(found.drain(..).chain(seen).map(|event| TapeInput::Kernel(KernelEvent::Socket(event))));
            }
            TapeInput::Kernel(KernelEvent::Socket(_)) => {}
            TapeInput::Kernel(KernelEvent::Dropped(dropped)) if dropped.at < start => {}
            TapeInput::Tick(at) if *at < start => {}
            other => kept.push(other.clone()),
        }
    }
    kept
}

/// Returns what remains of an event if the probes see nothing before `start`. `is_older` means that the socket was
/// already open at `start`.
fn seen_after(start: Ktime, event: &SocketEvent, is_older: bool) -> Option<SocketEvent> {
    let mut seen = event.clone();
    match &mut seen.change {
        SocketChange::FirstBytes { .. } if is_older => return None,
        SocketChange::SynRetransmitted { since, .. } if *since < start => return None,
        SocketChange::Closed(close) if is_older => (close.opened, seen.socket.owner.tid) = (None, 0),
        SocketChange::Connected { since, .. } | SocketChange::ConnectFailed { since, .. } if *since < start => {
            (*since, seen.socket.owner.tid) = (event.at, 0);
        }
        _ => {}
    }
    Some(seen)
}
