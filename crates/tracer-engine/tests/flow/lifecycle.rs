//! The life of a flow: when it gets its record, when the verdict is revised, and what is different after lost events or
//! a late start of the tracer.
//!
//! In the tests `trap_20_...`, the kernel does not report the close of a socket (trap 20 in `docs/kernel.md`).
//! `Wire::vanish` simulates such a missed close.

use crate::lab::{Cluster, Lab, endpoint, flows, run, run_attached_at};
use crate::wire::{Connection, Process, Sender, payloads};
use std::time::Duration;
use tracer_engine::record::{FlowOutcome, Record, Reporter, SeenFrom, Traffic};
use tracer_engine::socket::{ConnectError, SocketChange};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Basis, Cause, Class, Reason};
use tracer_istio::walk::outcome::Component;

const FROM: &str = "search/es-0";
const AT: &str = "search/es-1";
const CART: &str = "shop/cart-0";
const SEARCH: &str = "search/es-0";

fn mesh() -> Lab {
    Lab::new(
        Cluster::new(&["istio-system", "search"])
            .sidecar(FROM, "10.244.1.20")
            .sidecar(AT, "10.244.1.21")
            .plain("search/old-0", "10.244.1.30")
            .headless(
                "search/es",
                &[("es-0", "10.244.1.20"), ("es-1", "10.244.1.21")],
                &[("any", 9300, 9300), ("greeting", 2525, 2525), ("tcp-x", 9400, 9400), ("http-api", 9200, 9200)],
            )
            .mtls(MtlsMode::Strict),
    )
}

fn reasons(records: &[Record]) -> Vec<Option<Reason>> {
    flows(records).into_iter().map(|flow| flow.verdict.reason).collect()
}

#[test]
fn reports_an_unanswered_syn_while_it_hangs_and_when_it_ends() {
    let mut lab = mesh();
    let app = lab.connect("search/old-0", "10.244.1.99:80");
    for (count, after) in [(1, 1), (2, 2), (3, 4), (4, 8)] {
        lab.wire.advance(Duration::from_secs(after));
        lab.wire.retransmit(&app, count);
    }
    let hanging = run(&lab.cluster, lab.wire.events.clone());
    let connecting: Vec<_> = hanging.iter().filter(|record| matches!(record, Record::Connecting(_))).collect();
    assert_eq!(connecting.len(), 2, "at the first and at the third retransmission: {connecting:#?}");
    assert!(flows(&hanging).is_empty(), "a connect that still hangs is not a flow yet");
    assert!(
        connecting.iter()
            .all(|record| matches!(record, Record::Connecting(flow) if flow.outcome == FlowOutcome::StillConnecting && flow.ended_at.is_none()))
    );
    lab.wire.fail(&app, ConnectError::TimedOut);
    let ended = run(&lab.cluster, lab.wire.events);
    assert_eq!(reasons(&ended), [Some(Reason::TimedOut)]);
    assert_eq!(flows(&ended)[0].syn_retransmits, 4);
}

#[test]
fn reports_an_open_flow_at_the_deadline_and_its_end_later() {
    let mut lab = mesh();
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9400");
    let mut up = lab.connect_upstream(FROM, "10.244.1.21:9400", AT);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
    lab.wire.advance(Duration::from_mins(1));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.reset(&app, Sender::Server);
    let records = lab.records_of(&[FROM]);
    let flows = flows(&records);
    assert_eq!(flows.len(), 1);
    assert_eq!(flows[0].verdict.basis, Basis::Predicted);
    assert!(flows[0].at.since(Ktime(1_000_000_000)) < Duration::from_secs(3));
    let end = records.iter().find_map(|record| if let Record::End(end) = record { Some(end) } else { None }).unwrap();
    assert_eq!((end.id, end.outcome, end.class), (flows[0].id, FlowOutcome::Reset, Class::OpaqueTcp));
    assert_eq!((end.bytes_sent, end.bytes_received), (100, 100));
    assert!(end.duration > Duration::from_secs(59));
}

/// Generates the events of a connection on which both sides are silent for 8 seconds, so that the engine reports a
/// stall. After the silence, the client sends data and gets an answer. Returns the lab, the application's connection
/// and the upstream connection. Both connections are still open.
fn exchange_after_a_stall() -> (Lab, Connection, Connection) {
    let mut lab = mesh();
    let mut app = lab.connect_captured(FROM, "10.244.1.21:2525");
    lab.wire.advance(Duration::from_secs(8));
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(FROM, "10.244.1.21:2525", AT);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 2525));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    (lab, app, up)
}

#[test]
fn revises_a_stall_when_data_follows() {
    let (mut lab, app, _) = exchange_after_a_stall();
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.close(&app, Sender::Client);
    let records = lab.records_of(&[FROM]);
    let flows = flows(&records);
    assert_eq!(reasons(&records), [Some(Reason::ServerFirstStall), Some(Reason::HeadlessTcp)]);
    assert_eq!(flows[1].revises, Some((Class::Rejected, Some(Reason::ServerFirstStall))));
    assert_eq!(flows[0].id, flows[1].id);
    let ends: Vec<_> = records.iter().filter_map(|r| if let Record::End(end) = r { Some(end) } else { None }).collect();
    assert_eq!(ends.len(), 1);
    assert_eq!(ends[0].class, Class::OpaqueTcp);
}

#[test]
fn revises_a_stall_when_a_short_exchange_follows() {
    let (mut lab, app, up) = exchange_after_a_stall();
    lab.wire.close(&up, Sender::Client);
    lab.wire.close(&app, Sender::Client);
    let records = lab.records_of(&[FROM]);
    assert_eq!(reasons(&records), [Some(Reason::ServerFirstStall), Some(Reason::HeadlessTcp)]);
}

/// The connect takes 4 seconds, longer than `EngineConfig::verdict_deadline`. After the connect, both sides are silent.
#[test]
fn reports_a_stall_after_a_slow_connect() {
    let mut lab = mesh();
    let mut app = lab.connect(FROM, "10.244.1.21:2525");
    lab.wire.retransmit(&app, 1);
    lab.wire.advance(Duration::from_secs(4));
    let proxy = lab.proxy_process(FROM, 0);
    let seen_as = app.client.local;
    lab.wire.accept(&mut app, proxy, endpoint("127.0.0.1:15001"), seen_as);
    let records = lab.records_of(&[FROM]);
    assert_eq!(reasons(&records), [Some(Reason::ServerFirstStall)]);
}

#[test]
fn keeps_a_stall_that_the_client_closes() {
    let mut lab = mesh();
    let app = lab.connect_captured(FROM, "10.244.1.21:2525");
    lab.wire.advance(Duration::from_secs(30));
    lab.wire.close(&app, Sender::Client);
    let records = lab.records_of(&[FROM]);
    assert_eq!(reasons(&records), [Some(Reason::ServerFirstStall)]);
    assert_eq!(records.iter().filter(|record| matches!(record, Record::End(_))).count(), 1);
}

/// The application has the proxy's user ID, so its connection is not captured. This connection stalls and gets a
/// record. Later, the proxy captures another connection to the same destination. The first connection now looks as if
/// the proxy had opened it, because it has the proxy's user ID and the destination of a captured connection. The engine
/// must still report the end of the first connection.
#[test]
fn ends_a_stall_that_later_looks_like_a_proxys_connection() {
    let mut lab = mesh();
    let process = crate::wire::Process { uid: 1337, ..lab.app_process(FROM) };
    let mut app = lab.wire.connect(process, endpoint("10.244.1.21:2525"));
    lab.accept_at(&mut app, AT);
    lab.wire.advance(Duration::from_secs(30));
    lab.connect_captured(FROM, "10.244.1.21:2525");
    lab.wire.advance(Duration::from_secs(30));
    lab.wire.close(&app, Sender::Client);
    let records = run(&lab.cluster, lab.wire.events.clone());
    let id = flows(&records)[0].id;
    assert_eq!(records.iter().filter(|record| matches!(record, Record::End(end) if end.id == id)).count(), 1);
}

#[test]
fn trap_20_ends_a_flow_with_a_missed_close() {
    let mut lab = mesh();
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9400");
    let mut up = lab.connect_upstream(FROM, "10.244.1.21:9400", AT);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
    lab.wire.advance(Duration::from_mins(2));
    lab.wire.vanish(&app);
    // The first `vanish` made the engine forget the socket, so the second one has no effect.
    lab.wire.vanish(&app);
    let records = lab.records_of(&[FROM]);
    assert_eq!(flows(&records).len(), 1);
    let ends: Vec<_> = records.iter().filter_map(|r| if let Record::End(end) = r { Some(end) } else { None }).collect();
    assert_eq!(ends.len(), 1);
    assert_eq!((ends[0].id, ends[0].class), (flows(&records)[0].id, Class::OpaqueTcp));
    assert_eq!(ends[0].outcome, FlowOutcome::Established, "neither a close nor a reset was seen");
    assert_eq!((ends[0].bytes_sent, ends[0].bytes_received), (0, 0));
}

#[test]
fn trap_20_ends_a_stall_with_a_missed_close() {
    let mut lab = mesh();
    let app = lab.connect_captured(FROM, "10.244.1.21:2525");
    lab.wire.advance(Duration::from_mins(2));
    lab.wire.vanish(&app);
    let records = lab.records_of(&[FROM]);
    assert_eq!(reasons(&records), [Some(Reason::ServerFirstStall)]);
    assert_eq!(flows(&records)[0].outcome, FlowOutcome::Established);
    assert_eq!(records.iter().filter(|record| matches!(record, Record::End(_))).count(), 1);
}

#[test]
fn trap_20_reports_the_last_state_of_a_connect_with_a_missed_failure() {
    let mut lab = mesh();
    let app = lab.connect("search/old-0", "10.244.1.99:80");
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.retransmit(&app, 1);
    lab.wire.advance(Duration::from_mins(10));
    lab.wire.vanish(&app);
    let records = run(&lab.cluster, lab.wire.events);
    assert_eq!(flows(&records).len(), 1, "{records:#?}");
    assert_eq!(flows(&records)[0].outcome, FlowOutcome::StillConnecting, "no answer was seen");
    let ends: Vec<_> =
        records.iter().filter_map(|r| if let Record::End(end) = r { Some(end.outcome) } else { None }).collect();
    assert_eq!(ends, [FlowOutcome::StillConnecting]);
}

#[test]
fn trap_20_keeps_a_flow_whose_upstream_connect_vanished() {
    let mut lab = mesh();
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9400");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let proxy = lab.proxy_process(FROM, 0);
    let up = lab.wire.connect(proxy, crate::lab::endpoint("10.244.1.21:9400"));
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.retransmit(&up, 1);
    lab.wire.advance(Duration::from_mins(10));
    lab.wire.vanish(&up);
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.reset(&app, Sender::Server);
    let records = run(&lab.cluster, lab.wire.events);
    assert_eq!(flows(&records).len(), 1, "{records:#?}");
    assert_eq!(flows(&records)[0].server.port, 9400);
}

#[test]
fn trap_20_ignores_the_end_of_an_unknown_socket() {
    let mut lab = mesh();
    let app = lab.connect_captured(FROM, "10.244.1.21:9300");
    lab.wire.events.clear();
    lab.wire.vanish(&app);
    let records = lab.records_of(&[FROM]);
    assert!(!records.iter().any(|record| matches!(record, Record::Flow(_) | Record::End(_))), "{records:#?}");
}

#[test]
fn reports_no_payload_for_a_port_check() {
    for (seconds, traffic) in [(0, Traffic::Probe), (3, Traffic::App)] {
        let mut lab = mesh();
        let app = lab.connect_captured(FROM, "10.244.1.21:9300");
        lab.wire.advance(Duration::from_secs(seconds));
        lab.wire.close(&app, Sender::Client);
        let records = lab.records_of(&[FROM]);
        assert_eq!(reasons(&records), [Some(Reason::NoPayload)]);
        assert_eq!((flows(&records)[0].verdict.class, flows(&records)[0].traffic), (Class::Undetermined, traffic));
    }
}

#[test]
fn ignores_missing_evidence_after_lost_events() {
    // The proxy resets the application's connection, and no event shows an upstream connection. A proxy behaves like
    // this if it blocks a call under REGISTRY_ONLY. But the outbound policy here is ALLOW_ANY, so the evidence
    // contradicts the facts.
    let mut lab = mesh();
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9400");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let lost_at = lab.wire.now;
    lab.wire.reset(&app, Sender::Server);
    assert_eq!(reasons(&lab.records_of(&[FROM])), [Some(Reason::FactsContradictEvidence)]);

    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    for delta in lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |record| records.push(record));
    }
    for event in lab.wire.events {
        if matches!(event.change, SocketChange::Closed(_)) {
            engine.handle(Input::Lost { at: lost_at, count: 3 }, &mut |record| records.push(record));
        }
        engine.handle(Input::Socket(event), &mut |record| records.push(record));
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut |record| records.push(record));
    }
    let record = flows(&records)[0];
    assert_eq!(record.verdict.class, Class::Undetermined);
    assert!(record.verdict.candidates.iter().any(|candidate| candidate.reason == Reason::HeadlessTcp), "{record:#?}");
    assert!(record.events_lost >= 3);
}

#[test]
fn reports_a_contradiction_with_candidates_and_evidence() {
    // According to the facts, the mode is STRICT, but the application answers a call in plaintext.
    let mut lab = mesh();
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9999");
    let mut up = lab.connect_upstream(FROM, "10.244.1.21:9999", AT);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut up, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    let records = lab.records_of(&[FROM]);
    let record = flows(&records)[0];
    assert_eq!(
        (record.verdict.class, record.verdict.reason),
        (Class::Undetermined, Some(Reason::FactsContradictEvidence))
    );
    assert!(record.verdict.candidates.iter().any(|candidate| candidate.reason == Reason::PlaintextToStrict));
    assert_ne!(record.evidence, []);
}

#[test]
fn adopts_a_socket_that_is_older_than_the_tracer() {
    let mut lab = mesh();
    let mut app = lab.connect("search/old-0", "10.244.1.99:80");
    lab.wire.establish(&mut app);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("x"));
    lab.wire.close(&app, Sender::Client);
    let unseen = |change: &SocketChange| matches!(change, SocketChange::Connected { .. });
    lab.wire.events.retain(|event| !unseen(&event.change));
    let records = run(&lab.cluster, lab.wire.events);
    let flows = flows(&records);
    assert_eq!(flows.len(), 1);
    assert_eq!(flows[0].seen_from, tracer_engine::record::SeenFrom::Middle);
    assert_eq!(flows[0].reporter, Reporter::Source);
}

#[test]
fn reports_no_latency_if_the_start_of_the_connect_was_missed() {
    let mut lab = mesh();
    let mut app = lab.connect("search/old-0", "10.244.1.99:80");
    lab.wire.establish(&mut app);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("x"));
    lab.wire.close(&app, Sender::Client);
    let connect = |events: &[tracer_engine::socket::SocketEvent]| flows(&run(&lab.cluster, events.to_vec()))[0].connect;
    assert!(connect(&lab.wire.events).is_some());
    // `since` is normally the time at which the connect started. If the probes did not see the start, `since` is the
    // time of the `Connected` event itself. This happens if the probes' map of open sockets was full. It also happens
    // if the probes missed the connect, and report it only together with the close.
    for event in &mut lab.wire.events {
        if let SocketChange::Connected { since, .. } = &mut event.change {
            *since = event.at;
        }
    }
    assert_eq!(connect(&lab.wire.events), None);
}

#[test]
fn ignores_later_connections_of_the_proxy() {
    let mut lab = mesh();
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9200");
    lab.wire.send(&mut app, Sender::Client, &payloads::http("es.search"));
    let mut up = lab.connect_upstream(FROM, "10.244.1.21:9200", AT);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9200));
    lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
    lab.wire.advance(Duration::from_secs(10));
    // The application's connection stays open for a second request. The server has closed the first upstream
    // connection, so the proxy opens a new one for this request.
    lab.wire.close(&up, Sender::Server);
    let again = lab.connect_upstream(FROM, "10.244.1.21:9200", AT);
    lab.wire.advance(Duration::from_secs(10));
    lab.wire.close(&again, Sender::Client);
    lab.wire.close(&app, Sender::Client);
    assert_eq!(reasons(&lab.records_of(&[FROM])), [Some(Reason::HostMatched)]);
    assert_eq!(reasons(&lab.records_of_all()), [Some(Reason::HostMatched)]);
}

/// Rewrites all earlier events, as if the tracer had started now and had found their sockets open.
fn start_tracer_now(lab: &mut Lab) {
    let is_opening = |change: &_| matches!(change, SocketChange::Connected { .. } | SocketChange::Accepted { .. });
    lab.wire.events.retain(|event| is_opening(&event.change));
    lab.wire.events.iter_mut().for_each(|event| event.change = SocketChange::Found(None));
}

/// Leaves only threads and addresses to tell a proxy from an application. `requests/older.rs` has the cases with cgroups.
fn hide_cgroups(lab: &mut Lab) {
    lab.wire.events.iter_mut().for_each(|event| event.socket.owner.cgroup = tracer_istio::net::CgroupId::default());
}

fn has_proxy_uid_record(records: &[Record]) -> bool {
    flows(records).iter().any(|flow| flow.verdict.causes.contains(&Cause::ProxyUid))
}

#[test]
fn ignores_a_connection_of_the_proxy_for_a_flow_older_than_the_tracer() {
    for (to, is_for_older_flow) in [("10.244.1.30:8080", true), ("10.244.1.30:8081", false)] {
        let mut lab = mesh();
        lab.connect_captured(FROM, "10.244.1.30:8080");
        start_tracer_now(&mut lab);
        lab.wire.advance(Duration::from_mins(1));
        let mut up = lab.connect_upstream(FROM, to, "search/old-0");
        lab.wire.send(&mut up, Sender::Client, &payloads::http("10.244.1.30"));
        lab.wire.send(&mut up, Sender::Server, &payloads::app_response(200));
        hide_cgroups(&mut lab);
        assert_eq!(has_proxy_uid_record(&lab.records_of(&[FROM])), !is_for_older_flow, "to {to}");
    }
}

/// An overloaded proxy can need many seconds to forward the connections that it accepted before the tracer started. The
/// engine then sees upstream connections without a parent. They look like calls of an application that has the proxy's
/// user ID.
///
/// To distinguish the proxy from an application, the engine remembers which threads with this user ID connect right
/// after the tracer's start. These threads count as the proxy's, and so do their later connections.
///
/// This rule applies only if the proxy has accepted a connection. Otherwise the proxy has nothing to forward, so a
/// thread that connects must belong to an application.
#[test]
fn ignores_late_connections_of_a_thread_that_was_busy_at_the_start() {
    for (has_accepted, worker, is_of_proxy) in [(true, 0, true), (true, 1, false), (false, 0, false)] {
        let mut lab = mesh();
        if has_accepted {
            lab.connect_captured(FROM, "10.244.1.21:9400");
            start_tracer_now(&mut lab);
        }
        let forward = |lab: &mut Lab, worker| {
            let mut up = lab.connect_upstream_by(FROM, "10.244.1.30:8080", "search/old-0", worker);
            lab.wire.send(&mut up, Sender::Client, &payloads::http("10.244.1.30"));
            lab.wire.send(&mut up, Sender::Server, &payloads::app_response(200));
        };
        forward(&mut lab, 0);
        lab.wire.advance(Duration::from_secs(10));
        forward(&mut lab, worker);
        hide_cgroups(&mut lab);
        let records = run_attached_at(lab.wire.events[0].at, lab);
        assert_eq!(has_proxy_uid_record(&records), !is_of_proxy, "worker {worker}, has accepted: {has_accepted}");
    }
}

/// The probes see the accept of a sidecar's upstream connection, but not its connect. During the tracer's start, the
/// probes may have missed that connect. After the start, a missing connect shows that the client is on another node.
#[test]
fn ignores_an_accept_whose_connect_may_be_older_than_the_probes() {
    for (is_attaching, expected) in [(true, 0), (false, 1)] {
        let mut lab = mesh();
        let mut up = lab.connect_upstream(FROM, "10.244.1.21:9200", AT);
        lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9200));
        lab.wire.events.retain(|event| event.socket.cookie != up.client.cookie);
        let attached = if is_attaching { lab.wire.now } else { lab.wire.events[0].at };
        assert_eq!(flows(&run_attached_at(attached, lab)).len(), expected, "is attaching: {is_attaching}");
    }
}

/// A sidecar waits ten seconds for an answer to its SYN. If the tracer starts in this time, it sees only the failure,
/// without a thread ID. Long after the start, a missing thread ID must not hide a connect.
#[test]
fn ignores_a_connect_of_the_proxy_that_began_before_the_tracer() {
    for (has_thread, seconds, expected) in [(false, 5, 0), (true, 5, 1), (false, 600, 1)] {
        let mut lab = mesh();
        let attached = lab.wire.now;
        lab.wire.advance(Duration::from_secs(seconds));
        let proxy = lab.proxy_process(FROM, 0);
        let tid = if has_thread { proxy.tid } else { 0 };
        let up = lab.wire.connect(Process { tid, ..proxy }, endpoint("10.244.1.99:9300"));
        lab.wire.fail(&up, ConnectError::Abandoned);
        assert_eq!(flows(&run_attached_at(attached, lab)).len(), expected, "after {seconds} s, thread {tid}");
    }
}

#[test]
fn ignores_loopback_connections() {
    let mut lab = mesh();
    let process = Process { ip: crate::lab::ip("127.0.0.1"), ..lab.app_process(FROM) };
    let mut app = lab.wire.connect(process, endpoint("127.0.0.1:15000"));
    let (at, from) = (process, app.client.local);
    lab.wire.accept(&mut app, at, endpoint("127.0.0.1:15000"), from);
    lab.wire.close(&app, Sender::Client);
    assert_eq!(flows(&lab.records_of_all()), [] as [&tracer_engine::record::FlowRecord; 0]);
}

#[test]
fn reports_where_a_flow_ended_despite_wrong_facts() {
    // According to the facts, the mode is PERMISSIVE, but the destination's proxy rejects plaintext.
    let mut lab =
        Lab::new(Cluster::new(&["istio-system", "search"]).sidecar(FROM, "10.244.1.20").sidecar(AT, "10.244.1.21"));
    let mut app = lab.connect_captured(FROM, "10.244.1.21:9999");
    let mut up = lab.connect_upstream(FROM, "10.244.1.21:9999", AT);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);
    for records in [lab.records_of_all(), lab.records_of(&[AT])] {
        let record = flows(&records)[0];
        assert_eq!(
            (record.verdict.class, record.ended_at),
            (Class::Undetermined, Some(Component::DestinationProxy)),
            "{record:#?}"
        );
    }
}

#[test]
fn leaves_the_field_ended_at_empty_if_the_end_is_unknown() {
    let mut lab = mesh();
    let app = lab.connect_captured(FROM, "10.244.1.21:9300");
    lab.wire.close(&app, Sender::Client);
    assert_eq!(flows(&lab.records_of(&[FROM]))[0].ended_at, None, "closed without a byte");

    // No fact contains the address, and the server did not answer.
    let mut lab = mesh();
    let mut app = lab.connect("search/old-0", "10.244.1.99:80");
    lab.wire.establish(&mut app);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    let records = run(&lab.cluster, lab.wire.events);
    assert_eq!((flows(&records)[0].verdict.reason, flows(&records)[0].ended_at), (None, None), "{records:#?}");
}

fn cart_mesh() -> Lab {
    Lab::new(Cluster::new(&["shop", "search"]).sidecar(CART, "10.244.1.10").sidecar(SEARCH, "10.244.1.20").headless(
        "search/es",
        &[("es-0", "10.244.1.20")],
        &[("tcp-x", 9400, 9400)],
    ))
}

/// Keeps only the close events, as if the tracer had started right before them.
fn keep_closes(lab: &mut Lab) {
    lab.wire.events.retain(|event| matches!(event.change, SocketChange::Closed(_)));
}

#[test]
fn joins_sockets_that_are_first_seen_at_their_close() {
    let mut lab = Lab::new(Cluster::new(&["shop"]).plain("shop/a", "10.244.1.1").plain("shop/b", "10.244.1.2"));
    let mut conn = lab.connect("shop/a", "10.244.1.2:80");
    lab.accept_at(&mut conn, "shop/b");
    lab.wire.send(&mut conn, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut conn, Sender::Server, &payloads::OTHER);
    lab.wire.close(&conn, Sender::Client);
    keep_closes(&mut lab);
    let records = lab.records_of_all();
    let [flow] = flows(&records)[..] else { panic!("not one flow: {records:#?}") };
    assert_eq!((flow.reporter, flow.seen_from), (Reporter::Source, SeenFrom::Middle));
}

#[test]
fn keeps_candidates_for_an_unanswered_connection_older_than_the_tracer() {
    for answered in [false, true] {
        let mut lab = cart_mesh();
        let mut app = lab.connect_captured(CART, "10.244.1.20:9400");
        lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        if answered {
            lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
        }
        lab.wire.close(&app, Sender::Server);
        keep_closes(&mut lab);
        let netns = lab.app_process(CART).netns;
        // Only the application's own socket is seen, because the proxy's sockets were closed before the tracer started.
        lab.wire.events.retain(|event| event.socket.owner.netns.0 == netns && event.socket.owner.uid == 2000);
        let records = lab.records_of_all();
        let [flow] = flows(&records)[..] else { panic!("not one flow: {records:#?}") };
        let verdict = &flow.verdict;
        if answered {
            assert_eq!(verdict.reason, Some(Reason::HeadlessTcp), "{verdict:?}");
        } else {
            assert_eq!(verdict.class, Class::Undetermined, "{verdict:?}");
            let may_be = |reason| verdict.candidates.iter().any(|candidate| candidate.reason == reason);
            assert!(may_be(Reason::HeadlessTcp) && may_be(Reason::AppNotListening), "{verdict:?}");
        }
    }
}

#[test]
fn an_older_connection_that_its_client_finishes_at_once_has_a_class() {
    for (closer, answered, has_class) in
        [(Sender::Client, true, true), (Sender::Client, false, false), (Sender::Server, true, false)]
    {
        let cluster = Cluster::new(&["istio-system", "search"]).sidecar(FROM, "10.244.1.20").sidecar(AT, "10.244.1.21");
        let cluster = cluster.vip("search/es", "10.96.0.5", &[("es-1", "10.244.1.21")], &[("http", 80, 8080)]);
        let mut lab = Lab::new(cluster.mtls(MtlsMode::Strict));
        let mut app = lab.connect_captured(FROM, "10.96.0.5:80");
        lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        if answered {
            lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
        }
        lab.wire.close(&app, closer);
        keep_closes(&mut lab);
        for event in &mut lab.wire.events {
            if let SocketChange::Closed(close) = &mut event.change {
                close.opened = None;
            }
        }
        let records = run_attached_at(lab.wire.events[0].at, lab);
        let [flow] = flows(&records)[..] else { panic!("not one flow: {records:#?}") };
        assert_eq!(flow.verdict.class != Class::Undetermined, has_class, "{flow:#?}");
    }
}

/// The tracer finds the sockets that were open before it started. The events for these sockets carry the time at which
/// the tracer began to load its probes. Here, loading takes 3 seconds, longer than `EngineConfig::verdict_deadline`.
/// The deadline must count from the end of loading. The connection closes 1 second after the end of loading, which is
/// within the deadline. So the verdict must take the close into account.
#[test]
fn counts_the_deadline_of_an_older_connection_from_the_end_of_a_slow_start() {
    let mut lab = cart_mesh();
    let app = lab.connect_captured(CART, "10.244.1.20:9400");
    start_tracer_now(&mut lab);
    let attached = lab.wire.events[0].at + Duration::from_secs(3);
    lab.wire.advance(Duration::from_secs(4));
    lab.wire.close(&app, Sender::Server);
    let records = run_attached_at(attached, lab);
    let [flow] = flows(&records)[..] else { panic!("not one flow: {records:#?}") };
    let verdict = &flow.verdict;
    assert!(verdict.candidates.iter().any(|candidate| candidate.reason == Reason::AppNotListening), "{verdict:?}");
}

/// When the tracer starts, the ring buffer can contain events that are older than the facts.
#[test]
fn applies_older_events_after_newer_facts() {
    let mut lab = cart_mesh();
    let mut app = lab.connect_captured(CART, "10.244.1.20:9400");
    let mut up = lab.connect_upstream(CART, "10.244.1.20:9400", SEARCH);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&up, Sender::Client);
    let expected = run(&lab.cluster, lab.wire.events.clone());

    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    let mut emit = |record| records.push(record);
    let later = Ktime(1_000_000_000) + Duration::from_mins(1);
    let (mut deltas, mut events) = (lab.cluster.deltas().into_iter(), lab.wire.events.clone());
    events.sort_by_key(|event| event.at);
    // The last delta arrives after the second event, and its time is later than that of every event.
    let last = deltas.next_back().expect("a cluster has facts");
    deltas.for_each(|delta| engine.handle(Input::Facts { at: Ktime(1), delta }, &mut emit));
    for (count, event) in events.into_iter().enumerate() {
        if count == 2 {
            engine.handle(Input::Facts { at: later, delta: last.clone() }, &mut emit);
        }
        engine.handle(Input::Socket(event), &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    let [flow] = flows(&records)[..] else { panic!("not one flow: {records:#?}") };
    assert_eq!(flow.verdict, flows(&expected)[0].verdict);
}
