//! Connections without any payload: a stall, or an unused connection of a pool.

use crate::lab::{Cluster, Lab, endpoint, flows, key, run, run_with};
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::record::{FlowOutcome, FlowRecord};
use tracer_engine::socket::{ConnectError, Payload, Reset, SocketChange};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Fact, L4Route, MtlsMode, RouteDestination, Timestamp, VirtualService};
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{CandidateReason, Cause, Class, Reason, Verdict};

const CLIENT: &str = "shop/cart-0";

/// Returns a mesh with a Service whose port names no protocol.
fn mesh(port: u16, target_port: u16) -> Lab {
    let cluster =
        Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar("shop/db-0", "10.244.1.20");
    Lab::new(cluster.vip("shop/db", "10.96.0.5", &[("db-0", "10.244.1.20")], &[("db", port, target_port)]))
}

/// Returns a mesh with a Service on port 7000 whose pod has no sidecar.
fn plain_server(port_name: &'static str) -> Lab {
    let cluster =
        Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").plain("shop/db-0", "10.244.1.20");
    Lab::new(cluster.vip("shop/db", "10.96.0.5", &[("db-0", "10.244.1.20")], &[(port_name, 7000, 7000)]))
}

/// Returns the record of a silent connection that its client closes after this many seconds.
fn stay_silent(mut lab: Lab, port: u16, seconds: u64) -> FlowRecord {
    let app = lab.connect_captured(CLIENT, &format!("10.96.0.5:{port}"));
    lab.wire.advance(Duration::from_secs(seconds));
    lab.wire.close(&app, Sender::Client);
    let records = lab.records_of_all();
    let mut own = flows(&records).into_iter().filter(|flow| flow.client.port == app.client.local.port);
    let flow = own.next().expect("a record").clone();
    assert_eq!(own.next(), None);
    flow
}

#[test]
fn the_port_shows_whether_the_client_waits_for_a_greeting() {
    use Reason::{NoPayload, ServerFirstStall};
    let rows =
        [(6379, 6379, NoPayload), (7000, 5432, NoPayload), (3307, 3306, ServerFirstStall), (80, 25, ServerFirstStall)];
    for (port, target_port, reason) in rows {
        for (seconds, reason) in [(8, ServerFirstStall), (12, reason), (600, reason)] {
            let flow = stay_silent(mesh(port, target_port), port, seconds);
            assert_eq!(flow.verdict.reason, Some(reason), "{port} for {seconds} s");
        }
    }
}

#[test]
fn a_client_that_gives_up_on_an_unknown_port_has_stalled() {
    let flow = stay_silent(mesh(7000, 7000), 7000, 10);
    assert_eq!((flow.verdict.class, flow.verdict.reason), (Class::Rejected, Some(Reason::ServerFirstStall)));
}

#[test]
fn a_connection_to_a_web_port_is_unused_unless_its_client_gives_up() {
    for (seconds, reason) in [(8, Reason::ServerFirstStall), (60, Reason::NoPayload)] {
        assert_eq!(stay_silent(mesh(80, 8080), 80, seconds).verdict.reason, Some(reason));
    }
}

#[test]
fn a_patient_client_on_an_unknown_port_is_undetermined_and_gets_the_fix() {
    let flow = stay_silent(mesh(7000, 7000), 7000, 60);
    let reasons: Vec<_> = flow.verdict.candidates.iter().map(|candidate| candidate.reason).collect();
    assert_eq!((flow.verdict.class, reasons), (Class::Undetermined, vec![Reason::ServerFirstStall, Reason::NoPayload]));
    let stall = CandidateReason { reason: Reason::ServerFirstStall, cause: Some(Cause::SourceSniffs) };
    assert_eq!(flow.reason_to_repair(), Some(stall));
}

/// Opens a connection on which the client speaks after this many seconds, and gets an answer.
fn speak_after(lab: &mut Lab, target_port: u16, seconds: u64) {
    let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
    lab.wire.advance(Duration::from_secs(seconds));
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(CLIENT, &format!("10.244.1.20:{target_port}"), "shop/db-0");
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("db.shop.svc.cluster.local", 7000));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.advance(Duration::from_secs(3));
}

#[test]
fn a_client_that_speaks_late_is_never_rejected() {
    let delivered = Some(Reason::ServiceVipTcp);
    for (seconds, expected) in [(8, vec![delivered]), (60, vec![None, delivered])] {
        let mut lab = mesh(7000, 7000);
        speak_after(&mut lab, 7000, seconds);
        let reasons: Vec<_> = flows(&lab.records_of_all()).iter().map(|flow| flow.verdict.reason).collect();
        assert_eq!(reasons, expected);
    }
}

#[test]
fn a_client_that_speaks_first_on_another_connection_waits_for_nothing() {
    let mut lab = mesh(7000, 7000);
    speak_after(&mut lab, 7000, 0);
    assert_eq!(stay_silent(lab, 7000, 8).verdict.reason, Some(Reason::NoPayload));
}

#[test]
fn a_first_speaker_needs_room_and_is_known_for_an_hour() {
    let mut lab = mesh(7000, 7000);
    for port in 20_000..20_000 + 16_384 {
        let mut app = lab.connect_captured(CLIENT, &format!("192.0.2.7:{port}"));
        lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
        lab.wire.close(&app, Sender::Client);
    }
    // The table is full, then free again, and then keeps the speaker until it expires.
    for (pause, speaks) in [(1, true), (6, true), (58, false), (3, false)] {
        lab.wire.advance(Duration::from_mins(pause));
        if speaks {
            speak_after(&mut lab, 7000, 0);
        }
        let app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
        lab.wire.advance(Duration::from_secs(8));
        lab.wire.close(&app, Sender::Client);
    }
    let records = run(&lab.cluster, lab.wire.events);
    let (stall, unused) = (Reason::ServerFirstStall, Reason::NoPayload);
    let reasons = flows(&records).into_iter().filter_map(|flow| flow.verdict.reason);
    assert_eq!(reasons.filter(|own| [stall, unused].contains(own)).collect::<Vec<_>>(), [stall, unused, unused, stall]);
}

/// Without the proof of silence, the client may have sent anything, and each kind of bytes has its own outcome.
#[test]
fn a_client_that_gives_up_at_the_destination_has_stalled_even_if_events_were_lost() {
    for (port, mode) in [(6379, MtlsMode::Strict), (3306, MtlsMode::Strict), (3306, MtlsMode::Permissive)] {
        for (is_reset, lost) in [(false, 0), (true, 0), (false, 1), (true, 1)] {
            let cluster = Cluster::new(&["istio-system", "shop"]).plain(CLIENT, "10.244.1.10");
            let mut lab = Lab::new(cluster.sidecar("shop/db-0", "10.244.1.20").mtls(mode));
            let mut call = lab.connect(CLIENT, &format!("10.244.1.20:{port}"));
            lab.accept_at(&mut call, "shop/db-0");
            let facts = lab.cluster.deltas().into_iter().map(|delta| Input::Facts { at: Ktime(1), delta });
            let mut inputs: Vec<_> = facts.chain(lab.wire.events.drain(..).map(Input::Socket)).collect();
            inputs.push(Input::Lost { at: lab.wire.now, count: lost });
            lab.wire.advance(Duration::from_secs(6));
            if is_reset {
                lab.wire.reset(&call, Sender::Client);
            } else {
                lab.wire.close(&call, Sender::Client);
            }
            inputs.extend(lab.wire.events.drain(..).map(Input::Socket));
            inputs.push(Input::Tick(lab.wire.now + Duration::from_mins(1)));
            let (mut engine, mut records) = (Engine::new(EngineConfig::default()), Vec::new());
            for input in inputs {
                engine.handle(input, &mut |record| records.push(record));
            }
            let verdicts: Vec<_> =
                flows(&records).iter().map(|own| (own.verdict.reason, own.verdict.cause())).collect();
            let stall = (Some(Reason::ServerFirstStall), Some(Cause::DestinationSniffs));
            assert_eq!(verdicts, [stall], "{port} {mode:?}, reset: {is_reset}, lost: {lost}: {records:#?}");
        }
    }
}

#[test]
fn a_client_that_gives_up_on_a_server_first_port_has_stalled_although_it_once_spoke_first() {
    for (seconds, reason) in [(6, Reason::ServerFirstStall), (60, Reason::NoPayload)] {
        let mut lab = mesh(7000, 3306);
        speak_after(&mut lab, 3306, 0);
        assert_eq!(stay_silent(lab, 7000, seconds).verdict.reason, Some(reason));
    }
}

/// The destination's node must guess the port. For each port of a Service, the client's sidecar would have begun TLS.
#[test]
fn the_destination_alone_names_the_stall_of_a_client_with_a_sidecar() {
    let cluster = Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10");
    let (cluster, endpoints) = (cluster.sidecar("shop/db-0", "10.244.1.20"), [("db-0", "10.244.1.20")]);
    let cluster = cluster.vip("shop/db", "10.96.0.5", &endpoints, &[("tcp", 7000, 7000)]);
    let mut lab = Lab::new(cluster.headless("shop/peers", &endpoints, &[("tcp", 7001, 7001)]));
    let app = lab.connect_captured(CLIENT, "10.244.1.20:3306");
    let up = lab.connect_upstream(CLIENT, "10.244.1.20:3306", "shop/db-0");
    lab.wire.advance(Duration::from_secs(6));
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&up, Sender::Client);
    for pod in [CLIENT, "shop/db-0"] {
        let verdicts: Vec<_> =
            flows(&lab.records_of(&[pod])).iter().map(|own| (own.verdict.reason, own.verdict.cause())).collect();
        assert_eq!(verdicts, [(Some(Reason::ServerFirstStall), Some(Cause::DestinationSniffs))], "{pod}");
    }
}

/// The first event of a connect is its first retransmission, which the kernel may hide from the probes.
#[test]
fn trap_31_a_call_waits_for_a_proxys_connect_that_shows_late() {
    for (first_bytes, port_name) in [(true, "db"), (true, "tcp"), (false, "db"), (false, "tcp")] {
        let cases = [(1, false, false), (7, false, false), (3, false, true), (3, true, false), (3, true, true)];
        for (first_seen, is_answered, has_own_connection) in cases {
            let mut lab = plain_server(port_name);
            let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
            if first_bytes {
                lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
            }
            let mut upstream = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:7000"));
            if has_own_connection {
                let mut own = lab.wire.connect(lab.proxy_process(CLIENT, 1), endpoint("192.0.2.1:15012"));
                lab.wire.establish(&mut own);
            }
            lab.wire.advance(Duration::from_secs(first_seen));
            lab.wire.retransmit(&upstream, 1);
            if is_answered {
                lab.accept_at(&mut upstream, "shop/db-0");
            } else {
                lab.wire.advance(Duration::from_secs(10 - first_seen));
                lab.wire.fail(&upstream, ConnectError::Abandoned);
                lab.wire.reset(&app, Sender::Server);
            }
            let engine = Engine::new(EngineConfig { first_bytes, ..EngineConfig::default() });
            let records = run_with(engine, &lab.cluster, lab.wire.events);
            let mut calls = flows(&records);
            calls.retain(|flow| flow.server.port != 15012);
            let case = format!("{first_bytes} {port_name} {first_seen} {has_own_connection}: {calls:#?}");
            let [flow] = calls[..] else { panic!("not one flow: {case}") };
            assert_eq!(flow.verdict.reason == Some(Reason::TimedOut), !is_answered, "{case}");
            assert_eq!(flow.verdict.class == Class::Rejected, !is_answered, "{case}");
        }
    }
}

#[test]
fn a_client_that_gives_up_before_its_proxy_retransmits_gets_the_verdict_of_the_connect() {
    let (http, other) = (Some(payloads::http("db")), Some(payloads::OTHER));
    for (port_name, payload) in [("db", &other), ("tcp", &other), ("tcp", &None), ("http", &http), ("db", &http)] {
        for (first_seen, is_answered) in [(1000, false), (3000, false), (1000, true)] {
            let mut lab = plain_server(port_name);
            let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
            if let Some(payload) = payload {
                lab.wire.send(&mut app, Sender::Client, payload);
            }
            let mut upstream = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:7000"));
            lab.wire.advance(Duration::from_millis(500));
            lab.wire.close(&app, Sender::Client);
            lab.wire.advance(Duration::from_millis(first_seen - 500));
            lab.wire.retransmit(&upstream, 1);
            if is_answered {
                lab.accept_at(&mut upstream, "shop/db-0");
            } else {
                lab.wire.advance(Duration::from_millis(10_000 - first_seen));
                lab.wire.fail(&upstream, ConnectError::Abandoned);
            }
            let records = run(&lab.cluster, lab.wire.events);
            let case = format!("{port_name} {payload:?} {first_seen} {is_answered}: {records:#?}");
            let [flow] = flows(&records)[..] else { panic!("not one flow: {case}") };
            assert_eq!(flow.verdict.reason == Some(Reason::TimedOut), !is_answered, "{case}");
            assert_eq!(flow.verdict.class == Class::Rejected, !is_answered, "{case}");
            assert_ne!(flow.verdict.reason, Some(Reason::FactsContradictEvidence), "{case}");
        }
    }
}

#[test]
fn the_wait_for_a_proxys_connect_counts_from_late_first_bytes() {
    let (http, other) = (payloads::http("db"), payloads::OTHER);
    let cases =
        [("db", &other, 4, true), ("db", &other, 10, true), ("db", &other, 10, false), ("http", &http, 1, true)];
    for (port_name, payload, pause, client_leaves) in cases {
        for is_answered in [false, true] {
            let mut lab = plain_server(port_name);
            let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
            lab.wire.advance(Duration::from_secs(pause));
            lab.wire.send(&mut app, Sender::Client, payload);
            let mut upstream = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:7000"));
            lab.wire.advance(Duration::from_millis(500));
            if client_leaves {
                lab.wire.close(&app, Sender::Client);
            }
            lab.wire.advance(Duration::from_millis(2500));
            lab.wire.retransmit(&upstream, 2);
            if is_answered {
                lab.accept_at(&mut upstream, "shop/db-0");
            } else {
                lab.wire.advance(Duration::from_secs(7));
                lab.wire.fail(&upstream, ConnectError::Abandoned);
            }
            let records = run(&lab.cluster, lab.wire.events);
            let case = format!("{port_name} {pause} {client_leaves} {is_answered}: {records:#?}");
            let [flow] = flows(&records)[..] else { panic!("not one flow: {case}") };
            assert_eq!(flow.verdict.reason == Some(Reason::TimedOut), !is_answered, "{case}");
            assert_eq!(matches!(flow.verdict.class, Class::MeshRouted | Class::OpaqueTcp), is_answered, "{case}");
        }
    }
}

#[test]
fn a_broken_arm_of_a_split_is_blamed_only_if_the_proxy_does_not_connect() {
    for port_name in ["tcp", "db"] {
        for (connects, reason) in [(true, Reason::TimedOut), (false, Reason::NoHealthyUpstream)] {
            let cluster = plain_server(port_name).cluster;
            let mut lab = Lab::new(cluster.vip("shop/empty", "10.96.0.6", &[], &[(port_name, 7000, 7000)]));
            let arm = |host: &str| RouteDestination { host: host.into(), port: None, subset: None, weight: 50 };
            lab.cluster.facts.push(Fact::VirtualService(VirtualService {
                key: key("shop/db"),
                created: Timestamp(0),
                hosts: vec!["db".into()],
                gateways: Vec::new(),
                export_to: None,
                http: Vec::new(),
                tls: Vec::new(),
                tcp: vec![L4Route { matches: Vec::new(), route: vec![arm("db"), arm("empty")] }],
                manager: None,
            }));
            let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
            lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
            let upstream =
                connects.then(|| lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:7000")));
            lab.wire.advance(Duration::from_millis(500));
            lab.wire.close(&app, Sender::Client);
            if let Some(upstream) = upstream {
                lab.wire.advance(Duration::from_millis(500));
                lab.wire.retransmit(&upstream, 1);
                lab.wire.advance(Duration::from_secs(9));
                lab.wire.fail(&upstream, ConnectError::Abandoned);
            }
            let records = run(&lab.cluster, lab.wire.events);
            let reasons: Vec<_> = flows(&records).iter().map(|flow| flow.verdict.reason).collect();
            assert_eq!(reasons, [Some(reason)], "{port_name} {connects}");
        }
    }
}

#[test]
fn parallel_silent_clients_that_leave_hide_no_timeout_and_invent_none() {
    for times_out in [true, false] {
        let mut lab = plain_server("tcp");
        let apps = [(); 2].map(|()| lab.connect_captured(CLIENT, "10.96.0.5:7000"));
        let mut upstreams =
            [0, 1].map(|worker| lab.wire.connect(lab.proxy_process(CLIENT, worker), endpoint("10.244.1.20:7000")));
        lab.wire.advance(Duration::from_secs(1));
        for upstream in &mut upstreams {
            lab.wire.retransmit(upstream, 1);
            if !times_out {
                lab.accept_at(upstream, "shop/db-0");
            }
        }
        lab.wire.advance(Duration::from_millis(500));
        for app in &apps {
            lab.wire.close(app, Sender::Client);
        }
        lab.wire.advance(Duration::from_millis(8500));
        for upstream in upstreams.iter().filter(|_| times_out) {
            lab.wire.fail(upstream, ConnectError::Abandoned);
        }
        let records = lab.records_of(&[CLIENT]);
        let names_timeout = |flow: &&FlowRecord| {
            let mut reasons = flow.verdict.candidates.iter().map(|own| own.reason).chain(flow.verdict.reason);
            reasons.any(|reason| reason == Reason::TimedOut)
        };
        assert_eq!(flows(&records).iter().map(names_timeout).collect::<Vec<_>>(), [times_out; 2], "{records:#?}");
    }
}

#[test]
fn a_lost_syn_casts_no_doubt_on_a_spare_http_connection() {
    let mut lab = plain_server("http");
    let [mut used, spare] = [(); 2].map(|()| lab.connect_captured(CLIENT, "10.96.0.5:7000"));
    lab.wire.send(&mut used, Sender::Client, &payloads::http("db"));
    let mut upstream = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:7000"));
    lab.wire.advance(Duration::from_secs(1));
    lab.wire.retransmit(&upstream, 1);
    lab.accept_at(&mut upstream, "shop/db-0");
    lab.wire.advance(Duration::from_millis(500));
    lab.wire.close(&spare, Sender::Client);
    let records = lab.records_of(&[CLIENT]);
    let flow = flows(&records).into_iter().find(|flow| flow.client.port == spare.client.local.port).unwrap();
    assert_eq!(flow.verdict.reason, Some(Reason::NoPayload), "{flow:#?}");
}

#[test]
fn a_reset_after_the_close_of_a_silent_client_suggests_no_timeout() {
    let mut lab = plain_server("tcp");
    let [app, _] = [(); 2].map(|()| lab.connect_captured(CLIENT, "10.96.0.5:7000"));
    for worker in [0, 1] {
        lab.connect_upstream_by(CLIENT, "10.244.1.20:7000", "shop/db-0", worker);
    }
    lab.wire.close(&app, Sender::Client);
    for event in &mut lab.wire.events {
        if let SocketChange::Closed(close) = &mut event.change {
            close.reset = Some(if event.socket.local == app.client.local { Reset::Received } else { Reset::Sent });
        }
    }
    let records = lab.records_of(&[CLIENT]);
    let flow = flows(&records).into_iter().find(|flow| flow.client.port == app.client.local.port).unwrap();
    assert_eq!((flow.verdict.reason, flow.legs_ambiguous), (Some(Reason::NoPayload), true), "{flow:#?}");
}

#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum SlowConnect {
    TimesOut,
    OutlastsTheWait,
    IsRefusedLate,
    EndsInLostEvents,
    Works,
}

/// Makes two calls at once. The proxy's connect for the second loses its SYN, and so does the first if `both_hang`.
fn call_in_parallel(port_name: &'static str, both_hang: bool, client_leaves: bool, slow: SlowConnect) -> Verdict {
    let mut lab = plain_server(port_name);
    let mut apps = [(); 2].map(|()| lab.connect_captured(CLIENT, "10.96.0.5:7000"));
    for app in &mut apps {
        match port_name {
            "tcp" => lab.wire.send(app, Sender::Client, &payloads::OTHER),
            "http" => lab.wire.send(app, Sender::Client, &payloads::http("db")),
            _ => {
                lab.wire.send(app, Sender::Client, &payloads::http2("db"));
                lab.wire.send(app, Sender::Server, &Payload::Http2Response { status: None });
            }
        }
    }
    let mut upstreams =
        [0, 1].map(|worker| lab.wire.connect(lab.proxy_process(CLIENT, worker), endpoint("10.244.1.20:7000")));
    let (working, hanging) = upstreams.split_at_mut(usize::from(!both_hang));
    for upstream in working {
        lab.accept_at(upstream, "shop/db-0");
    }
    lab.wire.advance(Duration::from_millis(500));
    if client_leaves {
        lab.wire.close(&apps[1], Sender::Client);
    }
    let retransmissions = if slow >= SlowConnect::IsRefusedLate { &[500][..] } else { &[500, 2000, 4000] };
    for (count, pause) in (1..).zip(retransmissions) {
        lab.wire.advance(Duration::from_millis(*pause));
        for upstream in &*hanging {
            lab.wire.retransmit(upstream, count);
        }
    }
    for upstream in hanging {
        match slow {
            SlowConnect::Works => lab.accept_at(upstream, "shop/db-0"),
            SlowConnect::TimesOut => lab.wire.fail(upstream, ConnectError::Abandoned),
            SlowConnect::IsRefusedLate => lab.wire.fail(upstream, ConnectError::Refused),
            SlowConnect::OutlastsTheWait | SlowConnect::EndsInLostEvents => {}
        }
    }
    let facts = lab.cluster.deltas().into_iter().map(|delta| Input::Facts { at: Ktime(1), delta });
    let at_source = lab.wire.events.iter().filter(|event| event.socket.owner.netns == apps[0].client.owner.netns);
    let lost = Input::Lost { at: lab.wire.now, count: (slow == SlowConnect::EndsInLostEvents).into() };
    let end = [lost, Input::Tick(lab.wire.now + Duration::from_mins(1))];
    let (mut engine, mut records) = (Engine::new(EngineConfig::default()), Vec::new());
    for input in facts.chain(at_source.cloned().map(Input::Socket)).chain(end) {
        engine.handle(input, &mut |record| records.push(record));
    }
    assert_eq!(flows(&records).len(), 2, "{records:#?}");
    flows(&records)
        .into_iter()
        .find(|flow| flow.client.port == apps[1].client.local.port)
        .expect("a flow")
        .verdict
        .clone()
}

#[test]
fn parallel_calls_get_a_working_route_only_if_no_connect_times_out() {
    for port_name in ["tcp", "http", "grpc"] {
        for (both_hang, client_leaves) in [(true, false), (true, true), (false, false), (false, true)] {
            for slow in [
                SlowConnect::TimesOut,
                SlowConnect::OutlastsTheWait,
                SlowConnect::IsRefusedLate,
                SlowConnect::EndsInLostEvents,
                SlowConnect::Works,
            ] {
                let verdict = call_in_parallel(port_name, both_hang, client_leaves, slow);
                let case = format!("{port_name} {both_hang} {client_leaves} {slow:?}: {verdict:?}");
                let mut reasons = verdict.candidates.iter().map(|own| own.reason).chain(verdict.reason);
                let works = slow == SlowConnect::Works;
                assert_eq!(reasons.any(|reason| reason == Reason::TimedOut), !works, "{case}");
                assert_eq!(matches!(verdict.class, Class::MeshRouted | Class::OpaqueTcp), works, "{case}");
            }
        }
    }
}

#[test]
fn one_lost_syn_casts_no_doubt_on_an_idle_pool() {
    let mut lab = plain_server("tcp");
    for (count, loses_syn) in [(2, true), (1, false)] {
        for _ in 0..count {
            lab.connect_captured(CLIENT, "10.96.0.5:7000");
        }
        for worker in 0..count {
            let mut upstream = lab.wire.connect(lab.proxy_process(CLIENT, worker), endpoint("10.244.1.20:7000"));
            if loses_syn && worker == 1 {
                lab.wire.advance(Duration::from_secs(1));
                lab.wire.retransmit(&upstream, 1);
            }
            lab.accept_at(&mut upstream, "shop/db-0");
        }
        lab.wire.advance(Duration::from_secs(3));
    }
    let classes: Vec<_> = flows(&lab.records_of(&[CLIENT])).iter().map(|flow| flow.verdict.class).collect();
    assert_eq!(classes, [Class::OpaqueTcp; 3]);
}

#[test]
fn a_silent_client_hides_no_failed_connect_of_its_proxy_and_causes_none() {
    for (millis, error, reason, outcome) in [
        (0, ConnectError::Refused, Reason::Refused, FlowOutcome::Refused),
        (0, ConnectError::Abandoned, Reason::NoPayload, FlowOutcome::Reset),
        (40, ConnectError::Abandoned, Reason::NoPayload, FlowOutcome::Reset),
        (400, ConnectError::Abandoned, Reason::TimedOut, FlowOutcome::TimedOut),
    ] {
        let mut lab = mesh(3306, 3306);
        let app = lab.connect_captured(CLIENT, "10.96.0.5:3306");
        let upstream = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:3306"));
        lab.wire.advance(Duration::from_millis(millis));
        lab.wire.reset(&app, Sender::Client);
        lab.wire.fail(&upstream, error);
        let records = run(&lab.cluster, lab.wire.events);
        let reasons: Vec<_> = flows(&records).iter().map(|flow| (flow.verdict.reason, flow.outcome)).collect();
        assert_eq!(reasons, [(Some(reason), outcome)], "{records:#?}");
    }
}

#[test]
fn only_a_call_that_its_client_left_unanswered_waits_after_its_close() {
    let cases = [(Sender::Client, false, 3), (Sender::Client, true, 0), (Sender::Server, false, 0)];
    for (closed_by, is_answered, seconds) in cases {
        let mut lab = mesh(7000, 7000);
        let start = lab.wire.now;
        let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
        lab.wire.send(&mut app, Sender::Client, &payloads::http("db"));
        if is_answered {
            lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
        }
        lab.wire.close(&app, closed_by);
        let records = run(&lab.cluster, lab.wire.events);
        assert_eq!(flows(&records)[0].at.since(start).as_secs(), seconds, "{closed_by:?} {is_answered}");
    }
}

#[test]
fn a_call_to_an_unknown_endpoint_does_not_keep_a_later_call_from_its_upstream_leg() {
    for connect_millis in [0, 100] {
        let mut lab = mesh(7000, 7000);
        let mut first = lab.connect_captured(CLIENT, "10.96.0.5:7000");
        lab.wire.send(&mut first, Sender::Client, &payloads::OTHER);
        let mut unmatched = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.21:7000"));
        lab.wire.advance(Duration::from_millis(connect_millis));
        lab.wire.establish(&mut unmatched);
        lab.wire.advance(Duration::from_secs(4));
        let mut later = lab.connect_captured(CLIENT, "10.96.0.5:7000");
        lab.wire.send(&mut later, Sender::Client, &payloads::OTHER);
        let upstream = lab.wire.connect(lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:7000"));
        lab.wire.fail(&upstream, ConnectError::Refused);
        lab.wire.reset(&later, Sender::Server);
        let records = run(&lab.cluster, lab.wire.events);
        let flow = flows(&records).into_iter().find(|flow| flow.client.port == later.client.local.port).unwrap();
        assert_eq!((flow.verdict.class, flow.legs_ambiguous), (Class::Rejected, false), "{flow:#?}");
    }
}
